//! Tests how subscriptions, cached values, scans and topology events follow slot moves, and how
//! lagging replicas are handled.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tsubame_client::{Client, Error, Event, NodeAddr, ReadFrom, Slot, Subscription, TopologyEvent};

use crate::server::{Action, MockCluster, bulk};

/// A timeout that only a failing test reaches.
const MAX_WAIT: Duration = Duration::from_secs(60);

async fn next_event(subscription: &mut Subscription) -> Event {
    tokio::time::timeout(MAX_WAIT, subscription.next())
        .await
        .expect("an event")
        .expect("the subscription should be open")
}

fn addr(cluster: &MockCluster, node: usize) -> NodeAddr {
    NodeAddr::new("127.0.0.1", cluster.state().ports[node])
}

fn publish(cluster: &MockCluster, node: usize, payload: &str) {
    let (kind, channel) = (bulk("smessage"), bulk("ch"));
    cluster.push(node, format!(">3\r\n{kind}{channel}{}", bulk(payload)));
}

fn payload(event: Event) -> Bytes {
    match event {
        Event::Message(message) => message.payload,
        other => panic!("{other:?}"),
    }
}

async fn expect_gap_and_move(subscription: &mut Subscription, to: NodeAddr) {
    match next_event(subscription).await {
        Event::Gap { reason } => assert_eq!(&*reason, "the slot moved"),
        other => panic!("{other:?}"),
    }
    assert_eq!(next_event(subscription).await, Event::Moved { to });
}

/// Invariant I19: a subscription follows its slot, whether the old owner announces the move or only
/// the topology shows it. A gap event precedes the first message from the new owner.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_follows_its_slot() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    let slot = Slot::of(b"ch").get();
    let first = cluster.owner("ch");
    let mut messages = client.ssubscribe(["ch"]).await.unwrap();
    publish(&cluster, first, "one");
    assert_eq!(payload(next_event(&mut messages).await), "one");
    // The old owner unsubscribes the client.
    let second = (first + 1) % 3;
    cluster.assign_slot(slot, second);
    cluster.push(first, format!(">3\r\n{}{}:0\r\n", bulk("sunsubscribe"), bulk("ch")));
    expect_gap_and_move(&mut messages, addr(&cluster, second)).await;
    publish(&cluster, second, "two");
    assert_eq!(payload(next_event(&mut messages).await), "two");
    // The old owner sends nothing, but a command is redirected.
    let third = (first + 2) % 3;
    cluster.assign_slot(slot, third);
    client.get("ch").await.unwrap();
    expect_gap_and_move(&mut messages, addr(&cluster, third)).await;
    publish(&cluster, third, "three");
    assert_eq!(payload(next_event(&mut messages).await), "three");
    // Only the next topology refresh shows the move.
    cluster.assign_slot(slot, first);
    client.refresh();
    expect_gap_and_move(&mut messages, addr(&cluster, first)).await;
    publish(&cluster, first, "four");
    assert_eq!(payload(next_event(&mut messages).await), "four");
    drop(client);
    let end =
        tokio::time::timeout(MAX_WAIT, messages.next()).await.expect("the subscription should end");
    assert_eq!(end, None, "a subscription ends with its client");
}

/// The server ends the subscription to a shard channel just before it receives `SUNSUBSCRIBE` for
/// it. The client takes that for the confirmation, so the real reply belongs to no command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slot_move_that_crosses_an_unsubscribe_does_not_affect_other_channels() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let mut messages = client.ssubscribe(["gone", "kept"]).await.unwrap();
    let mut late_reply = format!("-MOVED {} 127.0.0.1:1\r\n", Slot::of(b"gone"));
    cluster.script(move |call| {
        let push = |kind| format!(">3\r\n{}{}:1\r\n", bulk(kind), bulk(&call.args[0]));
        match call.name.as_str() {
            "SUNSUBSCRIBE" => Some(Action::Reply(push("sunsubscribe").into())),
            "SSUBSCRIBE" => {
                Some(Action::Reply((std::mem::take(&mut late_reply) + &push("ssubscribe")).into()))
            }
            _ => None,
        }
    });
    messages.handle().sunsubscribe("gone").await.unwrap();
    messages.handle().ssubscribe("ch").await.unwrap();
    publish(&cluster, 0, "no gap");
    assert_eq!(payload(next_event(&mut messages).await), "no gap");
    assert_eq!(cluster.calls("SSUBSCRIBE"), 3);
}

/// No reply is ever pending on a subscriber connection, so the client detects an unresponsive node
/// with `PING`.
#[tokio::test(start_paused = true)]
async fn unresponsive_subscription_connection_is_replaced() {
    let cluster = MockCluster::start(1).await;
    let client =
        cluster.builder().unresponsive_after(Duration::from_millis(100)).connect().await.unwrap();
    let mut messages = client.subscribe(["ch"]).await.unwrap();
    // The connection is kept as long as the node replies.
    while cluster.calls("PING") < 5 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(cluster.calls("SUBSCRIBE"), 1);
    let mut first = None;
    cluster.script(move |call| {
        let silent =
            call.name == "PING" && *first.get_or_insert(call.connection) == call.connection;
        silent.then_some(Action::Silence)
    });
    match next_event(&mut messages).await {
        Event::Gap { reason } => assert_eq!(&*reason, "the server is not responding"),
        other => panic!("{other:?}"),
    }
    while cluster.calls("SUBSCRIBE") < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let (kind, channel) = (bulk("message"), bulk("ch"));
    cluster.push(0, format!(">3\r\n{kind}{channel}{}", bulk("back")));
    assert_eq!(payload(next_event(&mut messages).await), "back");
}

/// Waits for an event that satisfies `predicate`.
pub(crate) async fn wait_for_event(
    events: &mut tsubame_client::TopologyEvents,
    predicate: impl Fn(&TopologyEvent) -> bool,
) {
    let seen = async {
        while let Some(event) = events.next().await {
            if predicate(&event) {
                return;
            }
        }
        panic!("the event stream ended");
    };
    tokio::time::timeout(MAX_WAIT, seen).await.expect("the event should arrive");
}

/// Invariant I20: cached values are invalidated when their slot moves, even if the old owner sends
/// no invalidation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_value_is_invalidated_when_its_slot_moves() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.builder().client_side_cache(1 << 20).connect().await.unwrap();
    let mut events = client.topology_events();
    let cached = client.cached(MAX_WAIT);
    let slot = Slot::of(b"k");
    client.set("k", 0).await.unwrap();
    client.set("other", 0).await.unwrap();
    for round in 1..10 {
        assert_eq!(cached.get("k").await.unwrap().unwrap(), (round - 1).to_string());
        assert_eq!(cached.get("other").await.unwrap().unwrap(), "0");
        let hits = client.stats().cache_hits;
        cached.get("k").await.unwrap();
        cached.get("other").await.unwrap();
        assert_eq!(client.stats().cache_hits, hits + 2);
        // The slot moves and the key is overwritten. Only a redirection or a refresh reveals the
        // move.
        let next = (cluster.owner("k") + 1 + round % 2) % 3;
        cluster.assign_slot(slot.get(), next);
        cluster.state().data.insert("k".to_owned(), round.to_string());
        if round % 3 == 0 {
            client.refresh();
        } else {
            client.get("{k}2").await.unwrap();
        }
        wait_for_event(
            &mut events,
            |event| matches!(event, TopologyEvent::SlotsMoved(slots) if slots.contains(&slot)),
        )
        .await;
        assert_eq!(cached.get("k").await.unwrap().unwrap(), round.to_string());
        let hits = client.stats().cache_hits;
        cached.get("other").await.unwrap();
        assert_eq!(client.stats().cache_hits, hits + 1, "keys of other slots should stay cached");
    }
}

/// A topology refresh overrides the owner learned from a redirection, even if the new topology
/// equals the previous one.
#[tokio::test(start_paused = true)]
async fn refresh_overrides_a_redirection_when_the_slot_moves_back() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    let mut events = client.topology_events();
    let (slot, original_owner) = (Slot::of(b"k"), cluster.owner("k"));
    let moved = |event: &TopologyEvent| matches!(event, TopologyEvent::SlotsMoved(slots) if slots.contains(&slot));
    cluster.script(|call| {
        let refused = call.name == "CLUSTER SLOTS";
        refused.then(|| crate::server::Action::Reply(b"-ERR not now\r\n".to_vec()))
    });
    cluster.assign_slot(slot.get(), (original_owner + 1) % 3);
    client.set("k", 1).await.unwrap();
    wait_for_event(&mut events, moved).await;
    cluster.assign_slot(slot.get(), original_owner);
    cluster.state().script = None;
    client.refresh();
    wait_for_event(&mut events, moved).await;
    client.get("k").await.unwrap();
    assert_eq!(client.stats().moved, 1, "there should be no second redirection");
}

/// Topology listeners are notified when slots move and when nodes go down or come up.
#[tokio::test(start_paused = true)]
async fn topology_events_report_slot_moves_and_node_state() {
    let mut cluster = MockCluster::start(2).await;
    let wait = Duration::from_millis(100);
    let client = cluster.builder().unavailable_wait(wait).connect().await.unwrap();
    let mut events = client.topology_events();
    cluster.state().owner[..100].fill(1);
    client.refresh();
    let moved: Vec<Slot> = (0..100).map(|n| Slot::new(n).unwrap()).collect();
    wait_for_event(&mut events, |event| {
        matches!(event, TopologyEvent::Adopted { joined, left, .. }
        if joined.is_empty() && left.is_empty())
    })
    .await;
    assert_eq!(events.next().await, Some(TopologyEvent::SlotsMoved(moved.into())));
    let key = (0..).map(|n| format!("k{n}")).find(|key| cluster.owner(key) == 0).unwrap();
    client.get(&key).await.unwrap();
    cluster.stop(0);
    let node = addr(&cluster, 0);
    let down = |event: &TopologyEvent| matches!(event, TopologyEvent::Down { node: of, .. } if *of == node);
    let reading = tokio::spawn({
        let (client, key) = (client.clone(), key.clone());
        async move {
            loop {
                let _ = client.get(&key).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    });
    wait_for_event(&mut events, down).await;
    cluster.restart(0).await;
    wait_for_event(&mut events, |event| *event == TopologyEvent::Up { node: node.clone() }).await;
    reading.abort();
}

async fn fill(client: &Client) {
    for n in 0..50 {
        client.set(format!("k{n}"), n).await.unwrap();
    }
}

/// A scan that cannot check whether slots have moved returns the keys it found and then an error,
/// instead of ending normally. It can be resumed.
#[tokio::test(start_paused = true)]
async fn scan_is_incomplete_if_the_topology_is_unavailable() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.builder().timeout(Duration::from_millis(500)).connect().await.unwrap();
    fill(&client).await;
    cluster.script(|call| {
        let denied = call.name == "CLUSTER SLOTS";
        denied.then(|| Action::Reply(b"-NOPERM no cluster for you\r\n".to_vec()))
    });
    let mut scan = client.scan();
    let mut found = HashSet::new();
    let error = loop {
        match scan.next().await.expect("an error before the end") {
            Ok(key) => found.insert(key),
            Err(error) => break error,
        };
    };
    assert_eq!(found.len(), 50);
    assert!(matches!(error, Error::ScanIncomplete { .. }) && error.is_retryable(), "{error:?}");
    assert!(matches!(client.scan().all().await, Err(Error::ScanIncomplete { .. })));
    cluster.script(|_| None);
    tokio::time::sleep(MAX_WAIT).await;
    assert!(scan.next().await.is_none(), "the scan should complete once the topology is available");
}

#[tokio::test(start_paused = true)]
async fn scan_is_incomplete_if_slots_keep_moving() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    fill(&client).await;
    let ports = cluster.state().ports.clone();
    let mut requests = 0;
    cluster.script(move |call| {
        if call.name != "CLUSTER SLOTS" {
            return None;
        }
        // Every reply names a different owner for the first slot range.
        requests += 1;
        let range = |(first, last, owner): (u16, u16, usize)| {
            let (port, id) = (ports[owner], bulk(&format!("node-{owner}")));
            format!("*3\r\n:{first}\r\n:{last}\r\n*3\r\n+127.0.0.1\r\n:{port}\r\n{id}")
        };
        let ranges = [(0, 2999, requests % 2), (3000, 9999, 1), (10000, 16383, 2)].map(range);
        Some(Action::Reply(format!("*3\r\n{}", ranges.concat()).into_bytes()))
    });
    let error = client.scan().all().await.unwrap_err();
    let Error::ScanIncomplete { cause } = error else { panic!("{error:?}") };
    assert_eq!(cause, "slots kept moving");
}

/// Reads avoid replicas whose lag is too high or unknown. Lag checks stay within the request
/// budget, regardless of the read load.
#[tokio::test(start_paused = true)]
async fn lagging_replicas_receive_no_reads() {
    let cluster = MockCluster::start_with_replicas(1, 2).await;
    let start = Instant::now();
    cluster.state().lag = [(1, (500, 0)), (2, (50, 1))].into();
    let builder = cluster.builder().read_from(ReadFrom::Replica).replica_lag_max(100);
    let client = builder.connect().await.unwrap();
    client.set("k", 1).await.unwrap();
    // Waits for a new lag check, reads 100 times, and returns the number of reads per node.
    let reads_per_node = async || {
        tokio::time::sleep(Duration::from_secs(20)).await;
        let reads =
            |node| cluster.state().calls_at.get(&(node, "GET".to_owned())).copied().unwrap_or(0);
        let before = [reads(0), reads(1), reads(2)];
        for _ in 0..100 {
            assert_eq!(client.get("k").await.unwrap().unwrap(), "1");
        }
        [reads(0) - before[0], reads(1) - before[1], reads(2) - before[2]]
    };
    assert_eq!(reads_per_node().await, [0, 0, 100], "only one replica is within the lag limit");
    assert!(client.stats().lagging_reads >= 100);
    cluster.state().lag.insert(2, (101, 0));
    assert_eq!(
        reads_per_node().await,
        [100, 0, 0],
        "no replica is within the limit, so the primary serves"
    );
    cluster.state().lag = [(1, (0, 60)), (2, (100, 0))].into();
    assert_eq!(reads_per_node().await, [0, 0, 100], "one replica has stopped acknowledging");
    cluster.state().lag.clear();
    assert_eq!(reads_per_node().await, [0, 50, 50]);
    cluster.script(|call| (call.name == "INFO").then(|| Action::Reply(b"-NOPERM\r\n".to_vec())));
    assert_eq!(reads_per_node().await, [100, 0, 0], "the lag is unknown, so the primary serves");
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    let requests = (cluster.calls("INFO") + cluster.calls("CLUSTER SLOTS")) as f64;
    assert!(requests <= 15.0 * minutes.ceil() + 3.0, "{requests} requests in {minutes} minutes");
    assert_eq!(client.stats().lag_requests, cluster.calls("INFO"));
}
