//! Invariants I29 and I31 in virtual time: slow commands, silent nodes and lazy connection.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tsubame_client::{Client, Error, Event, ReadFrom, Result};

use crate::server::{Action, MockCluster};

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
