//! Invariants I29 and I31 in virtual time: slow commands, silent nodes and lazy connection.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tsubame_client::{Client, Error, Event, Mode, ReadFrom, Result, commands};

use crate::server::{Action, MockCluster, bulk};

/// A key of node 0.
const KEY: &str = "b";

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn reply(text: &str) -> Option<Action> {
    Some(Action::Reply(format!("{text}\r\n").into_bytes()))
}

#[tokio::test(start_paused = true)]
async fn slow_command_is_sent_once_and_gets_its_whole_timeout() {
    let cluster = MockCluster::start_with_replicas(2, 1).await;
    let client = cluster.client().await;
    let requests = client.stats().topology_requests;
    cluster.script(|call| (call.name == "GET").then_some(Action::Delay(seconds(15))));
    // Neither abandoned requests nor later ones close the connection.
    let abandoned = (0..1500).map(|_| client.incr(KEY).timeout(seconds(1)).into_future());
    let later = async {
        sleep(seconds(5)).await;
        client.set(KEY, 1).await
    };
    let slow = client.get(KEY).timeout(seconds(20));
    let (slow, _, later) = tokio::join!(slow, futures_util::future::join_all(abandoned), later);
    assert_eq!((slow.unwrap(), cluster.calls("GET")), (None, 1));
    assert!(matches!(later, Err(Error::Timeout { sent: false })), "{later:?}");
    assert!((1..=2).contains(&(client.stats().topology_requests - requests)));
}

/// Returns once `style` has reached the new primary.
async fn reach_successor(client: &Client, style: &str) -> Result<()> {
    match style {
        "write" => client.incr(KEY).timeout(seconds(60)).await.map(drop),
        "read" => client.get(KEY).timeout(seconds(60)).await.map(drop),
        "blpop" => client.blocking().blpop(KEY, 0).await.map(drop),
        "watch" => client.watch(KEY).await.map(drop),
        _ => {
            while client.cached(Duration::MAX).get(KEY).await?.is_none() {
                sleep(Duration::from_millis(10)).await;
            }
            Ok(())
        }
    }
}

/// Topology requests are denied, so only the failure detector can find the successor.
#[tokio::test(start_paused = true)]
async fn every_style_leaves_a_hung_primary() {
    for may_read_any_key in [true, false] {
        for style in ["write", "read", "blpop", "watch", "cached", "ssubscribe"] {
            let cluster = MockCluster::start_with_replicas(2, 1).await;
            let client = cluster.builder().client_side_cache(1 << 20).connect().await.unwrap();
            let mut rooms = client.subscription();
            match style {
                "ssubscribe" => rooms.handle().ssubscribe(KEY).await.unwrap(),
                "blpop" | "watch" => {}
                _ => drop(client.cached(Duration::MAX).get(KEY).await.unwrap()),
            }
            cluster.script(move |call| match (call.node, &*call.name) {
                (_, "CLUSTER SLOTS") => reply("-NOPERM denied"),
                (0, "HELLO" | "CLIENT SETINFO" | "CLIENT TRACKING") => None,
                (0, _) => Some(Action::Silence),
                (_, "MEMORY USAGE") if !may_read_any_key => reply("-NOPERM denied"),
                (_, "BLPOP" | "WATCH") => reply("_"),
                _ => None,
            });
            cluster.state().owner.iter_mut().filter(|it| **it == 0).for_each(|it| *it = 2);
            cluster.state().data.insert(KEY.into(), "1".into());
            let start = Instant::now();
            if style == "ssubscribe" {
                while !matches!(rooms.next().await, Some(Event::Moved { .. })) {}
            } else {
                let result = tokio::time::timeout(seconds(60), reach_successor(&client, style));
                let result = result.await.expect(style);
                if matches!(style, "write" | "blpop") {
                    assert!(matches!(result, Err(Error::MaybeExecuted { .. })), "{result:?}");
                    assert_eq!(cluster.calls("INCR") + cluster.calls("BLPOP"), 1);
                }
                reach_successor(&client, style).await.expect(style);
            }
            assert!(start.elapsed() < seconds(5), "{style}: {:?}", start.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn detector_traffic_depends_only_on_time() {
    let mut cluster = MockCluster::start_with_replicas(2, 1).await;
    let client = cluster.client().await;
    client.get(KEY).await.unwrap();
    sleep(seconds(20)).await;
    assert_eq!(cluster.calls("MEMORY USAGE"), 0, "ordinary commands need no heartbeat");
    cluster.script(|call| (call.name == "BLPOP").then_some(Action::Silence));
    for client in vec![client.clone(); 50] {
        tokio::spawn(async move { client.blocking().blpop(KEY, 0).await });
    }
    sleep(seconds(20)).await;
    assert!((15..=20).contains(&cluster.calls("MEMORY USAGE")));
    cluster.stop(0);
    client.get(KEY).await.unwrap_err();
    sleep(seconds(120)).await;
    assert!((100..300).contains(&client.stats().probes), "{:?}", client.stats());
}

#[tokio::test(start_paused = true)]
async fn replica_that_returns_serves_reads_again() {
    let mut cluster = MockCluster::start_with_replicas(1, 1).await;
    let client = cluster.builder().read_from(ReadFrom::Replica).connect().await.unwrap();
    cluster.stop(1);
    client.get(KEY).await.unwrap();
    cluster.restart(1).await;
    sleep(seconds(2)).await;
    client.get(KEY).await.unwrap();
    assert_eq!(cluster.state().calls_at.get(&(1, "GET".into())), Some(&1));
}

#[tokio::test(start_paused = true)]
async fn lazy_client_waits_for_its_servers_at_a_bounded_rate() {
    let mut cluster = MockCluster::start(1).await;
    cluster.stop(0);
    let client = cluster.builder().connect_lazy().unwrap();
    assert!(matches!(client.get(KEY).await, Err(Error::Topology(_))));
    let (read, ()) = tokio::join!(client.get(KEY), cluster.restart(0));
    assert_eq!(read.unwrap(), None);
    drop(client);

    cluster.script(|call| reply("-ERR not now").filter(|_| call.name == "CLUSTER SLOTS"));
    let _client = cluster.builder().connect_lazy().unwrap();
    sleep(seconds(60)).await;
    assert!((5..=16).contains(&cluster.calls("CLUSTER SLOTS")));
}

/// The client still reaches the old primary, but the rest of the cluster does not.
#[tokio::test(start_paused = true)]
async fn primary_that_is_cut_off_is_left() {
    for style in ["write", "cached"] {
        let cluster = MockCluster::start_with_replicas(2, 1).await;
        let client = cluster.builder().client_side_cache(1 << 20).connect().await.unwrap();
        client.cached(Duration::MAX).get(KEY).await.unwrap();
        cluster.script(|call| reply("-CLUSTERDOWN The cluster is down").filter(|_| call.node == 0));
        cluster.state().owner.iter_mut().filter(|it| **it == 0).for_each(|it| *it = 2);
        cluster.state().data.insert(KEY.into(), "1".into());
        let result = tokio::time::timeout(seconds(3), reach_successor(&client, style)).await;
        result.expect(style).expect(style);
    }
}

#[tokio::test(start_paused = true)]
async fn worker_that_cancels_its_calls_leaves_a_hung_primary() {
    let cluster = MockCluster::start_with_replicas(2, 1).await;
    let client = cluster.client().await;
    cluster.script(|call| match call.node {
        0 => Some(Action::Silence),
        _ => reply("+OK").filter(|_| call.name == "WATCH"),
    });
    cluster.state().owner.iter_mut().filter(|it| **it == 0).for_each(|it| *it = 2);
    let start = Instant::now();
    while tokio::time::timeout(Duration::from_millis(500), client.watch(KEY)).await.is_err() {
        assert!(start.elapsed() < seconds(5));
    }
}

/// Removes node 0, which then behaves like Tsubame if it `redirects`, and otherwise like Valkey.
fn remove_first_node(cluster: &MockCluster, redirects: bool, may_read_any_key: bool) {
    cluster.state().owner.iter_mut().filter(|it| **it == 0).for_each(|it| *it = 1);
    let moved = format!("-MOVED 3300 127.0.0.1:{}", cluster.state().ports[1]);
    cluster.script(move |call| match (call.node, &*call.name) {
        (_, "CLUSTER SLOTS") => reply("-NOPERM denied"),
        (_, "MEMORY USAGE") if !may_read_any_key => reply("-NOPERM denied"),
        (0, "CLUSTER INFO") => reply("+cluster_slots_assigned:0"),
        (0, "PUBLISH" | "SUBSCRIBE" | "PSUBSCRIBE") if redirects => reply(&moved),
        (0, "MEMORY USAGE") if !redirects => reply("-CLUSTERDOWN Hash slot not served"),
        (_, "PSUBSCRIBE") => reply(&format!(">3\r\n{}{}:1", bulk("psubscribe"), bulk("*"))),
        (node, "PUBLISH") => reply(&format!(":{node}")),
        _ => None,
    });
}

#[tokio::test(start_paused = true)]
async fn publisher_avoids_a_removed_node() {
    for (redirects, idle_s) in [(false, 1), (false, 30), (true, 0), (true, 30)] {
        for may_read_any_key in [true, false] {
            let cluster = MockCluster::start(2).await;
            let client = cluster.client().await;
            cluster.script(move |call| match &*call.name {
                "MEMORY USAGE" if !may_read_any_key => reply("-NOPERM denied"),
                name => reply(&format!(":{}", call.node)).filter(|_| name == "PUBLISH"),
            });
            assert_eq!(client.publish(KEY, 1).await.unwrap(), 0);
            sleep(seconds(idle_s)).await;
            remove_first_node(&cluster, redirects, may_read_any_key);
            assert_eq!(client.publish(KEY, 1).await.unwrap(), 1);
        }
    }
}

/// Messages that take different nodes can overtake each other.
#[tokio::test(start_paused = true)]
async fn publisher_keeps_its_node_if_the_slot_of_the_heartbeat_has_moved() {
    let cluster = MockCluster::start(2).await;
    let client = cluster.client().await;
    let moved = format!("-MOVED 0 127.0.0.1:{}", cluster.state().ports[1]);
    cluster.script(move |call| match (call.node, &*call.name) {
        (0, "MEMORY USAGE") => reply(&moved),
        (node, "PUBLISH") => reply(&format!(":{node}")),
        _ => None,
    });
    assert_eq!(client.publish(KEY, 1).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn subscriber_follows_the_redirection_of_a_removed_node() {
    let cluster = MockCluster::start(2).await;
    cluster.state().owner.fill(0);
    let client = cluster.client().await;
    let mut news = client.subscribe("news").await.unwrap();
    remove_first_node(&cluster, true, true);
    cluster.hang_up();
    let moved = async { while !matches!(news.next().await, Some(Event::Moved { .. })) {} };
    tokio::time::timeout(seconds(2), moved).await.unwrap();
    client.psubscribe("*").await.unwrap();
    assert_eq!(cluster.state().calls_at[&(1, "PSUBSCRIBE".into())], 1);
}

#[tokio::test(start_paused = true)]
async fn messages_keep_their_order_and_share_heartbeats() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let mut positions = 0..;
    cluster.script(move |call| match &*call.name {
        "PUBLISH" => reply(&format!(":{}", positions.next().unwrap())),
        _ => Some(Action::Delay(Duration::from_millis(20))),
    });
    let publish = async |n| {
        sleep(Duration::from_millis(5 * n)).await;
        assert_eq!(client.publish(KEY, n).as_::<u64>().await.unwrap(), n);
    };
    futures_util::future::join_all((0..1000).map(publish)).await;
    assert!((5..=6).contains(&cluster.calls("MEMORY USAGE")));
}

/// The mock reports no run ID.
#[tokio::test(start_paused = true)]
async fn anonymous_server_is_left_only_if_it_has_been_replaced() {
    for fault in ["slow command", "pause", "replacement"] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.builder().mode(Mode::Standalone).connect().await.unwrap();
        let (from, until) = (Instant::now() + seconds(5), Instant::now() + seconds(20));
        let mut last_old = 0;
        cluster.script(move |call| match (&*call.name, fault) {
            ("BLPOP", _) => Some(Action::Silence),
            ("GET", _) => Some(Action::Delay(seconds(15))),
            _ if Instant::now() < from => {
                last_old = last_old.max(call.connection);
                None
            }
            (_, "pause") => Some(Action::Delay(until - Instant::now())),
            (_, "replacement") if call.connection <= last_old => Some(Action::Silence),
            _ => None,
        });
        let blocking = client.blocking();
        let (popped, shared, dedicated) = tokio::join!(
            tokio::time::timeout(seconds(30), blocking.blpop(KEY, 0)),
            client.get(KEY).timeout(seconds(20)).no_retry(),
            blocking.run(commands::get(KEY).timeout(seconds(20)).no_retry()),
        );
        assert_eq!(popped.is_ok(), fault == "replacement", "{fault}: {popped:?}");
        assert_eq!((shared.unwrap(), dedicated.unwrap()), (None, None));
    }
}
