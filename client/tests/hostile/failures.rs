//! Tests with nodes that hang, fail and are replaced. They use virtual time, so the results do not
//! depend on the speed of the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tsubame_client::{CircuitState, Client, Error, Slot};

use crate::server::{Action, MockCluster};

/// Returns a key that `node` owns.
fn key_on_node(cluster: &MockCluster, node: usize) -> String {
    let world = cluster.state();
    let owner = |key: &String| world.owner[usize::from(Slot::of(key.as_bytes()).get())];
    (0..).map(|n| format!("k{n}")).find(|key| owner(key) == node).unwrap()
}

/// Reads a key from several tasks and counts successes and failures per 100 ms window.
struct ThroughputProbe {
    windows: Arc<Vec<(AtomicU64, AtomicU64)>>,
    start: Instant,
    stop: Arc<AtomicBool>,
}

const WINDOW: Duration = Duration::from_millis(100);

impl ThroughputProbe {
    fn start(client: &Client, key: &str, tasks: usize) -> Self {
        let windows: Vec<(AtomicU64, AtomicU64)> = (0..200).map(|_| Default::default()).collect();
        let (windows, start) = (Arc::new(windows), Instant::now());
        let stop = Arc::new(AtomicBool::new(false));
        for _ in 0..tasks {
            let (client, key) = (client.clone(), key.to_owned());
            let (windows, stop) = (windows.clone(), stop.clone());
            tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let ok = client.get(&key).await.is_ok();
                    let at = start.elapsed().as_millis() / WINDOW.as_millis();
                    let Some(window) = windows.get(at as usize) else { return };
                    if ok { &window.0 } else { &window.1 }.fetch_add(1, Ordering::Relaxed);
                    // Pace the requests.
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            });
        }
        Self { windows, start, stop }
    }

    /// Returns the successes in each complete window between `from` and `to`, relative to the
    /// start.
    fn successes(&self, from: Duration, to: Duration) -> Vec<u64> {
        let at = |time: Duration| (time.as_millis() / WINDOW.as_millis()) as usize;
        self.windows[at(from) + 1..at(to)].iter().map(|w| w.0.load(Ordering::Relaxed)).collect()
    }
}

impl Drop for ThroughputProbe {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Asserts that every window in `after` reaches 95% of the median of `before`.
fn assert_unaffected(before: &[u64], after: &[u64], label: &str) {
    let mut sorted = before.to_vec();
    sorted.sort_unstable();
    let median = sorted[sorted.len() / 2];
    assert!(median > 0 && after.len() > 5, "{label}: {before:?}, {after:?}");
    let slow_windows = after.iter().filter(|count| **count * 100 < median * 95).count();
    assert_eq!(slow_windows, 0, "{label}: before {before:?}, after {after:?}");
}

/// H8, invariant I8: one of six nodes hangs with its connections open. The others are unaffected.
#[tokio::test(start_paused = true)]
async fn hung_node_does_not_affect_other_nodes() {
    let cluster = MockCluster::start(6).await;
    let timeout = Duration::from_millis(500);
    let client = cluster.builder().timeout(timeout).connect().await.unwrap();
    let others: Vec<_> = (1..6)
        .map(|node| ThroughputProbe::start(&client, &key_on_node(&cluster, node), 4))
        .collect();
    let victim = ThroughputProbe::start(&client, &key_on_node(&cluster, 0), 4);
    tokio::time::sleep(Duration::from_millis(1000)).await;
    let hung = victim.start.elapsed();
    cluster.script(|call| (call.node == 0).then_some(Action::Silence));
    tokio::time::sleep(Duration::from_millis(2000)).await;
    let end = victim.start.elapsed();
    for (node, other) in others.iter().enumerate() {
        let (before, after) =
            (other.successes(Duration::from_millis(200), hung), other.successes(hung, end));
        assert_unaffected(&before, &after, &format!("node {}", node + 1));
        let failed: u64 = other.windows.iter().map(|w| w.1.load(Ordering::Relaxed)).sum();
        assert_eq!(failed, 0);
    }
    assert!(
        victim.windows.iter().any(|w| w.1.load(Ordering::Relaxed) > 0),
        "the hung node should have caused failures"
    );
}

/// Waking thousands of tasks that wait for a lost node at once would delay the replies of all other
/// nodes. They are woken in small groups, but still promptly.
#[tokio::test(start_paused = true)]
async fn requests_to_a_lost_node_are_failed_in_small_groups() {
    const WAITING: usize = 3000;
    let cluster = MockCluster::start(1).await;
    let silent_for = Duration::from_millis(200);
    let client = cluster.client().await;
    cluster.script(|call| (call.name == "INCR").then_some(Action::Silence));
    let start = Instant::now();
    let tasks: Vec<_> = (0..WAITING)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { (client.incr("k").await, start.elapsed()) })
        })
        .collect();
    tokio::time::sleep(silent_for).await;
    cluster.hang_up();
    let mut wakeups = std::collections::BTreeMap::<Duration, usize>::new();
    for task in tasks {
        let (result, at) = task.await.unwrap();
        assert!(matches!(result, Err(Error::MaybeExecuted { .. })), "{result:?}");
        *wakeups.entry(at).or_default() += 1;
    }
    assert!(wakeups.values().all(|count| *count <= 50), "{wakeups:?}");
    let (first, last) = (*wakeups.keys().next().unwrap(), *wakeups.keys().last().unwrap());
    assert!(first >= silent_for && last - first <= Duration::from_millis(150), "{wakeups:?}");
}

/// A primary fails and its replica is promoted while topology requests are rejected. The client
/// finds the new primary within 250 ms, and the other shards are unaffected.
#[tokio::test(start_paused = true)]
async fn promoted_replica_is_found_without_a_topology_refresh() {
    let mut cluster = MockCluster::start_with_replicas(3, 1).await;
    let client = cluster.client().await;
    assert_eq!(client.topology().nodes().len(), 6);
    let lost = ThroughputProbe::start(&client, &key_on_node(&cluster, 0), 4);
    let other = ThroughputProbe::start(&client, &key_on_node(&cluster, 1), 4);
    tokio::time::sleep(Duration::from_millis(800)).await;
    cluster.script(|call| {
        let denied = call.name == "CLUSTER SLOTS";
        denied.then(|| Action::Reply(b"-NOPERM no cluster for you\r\n".to_vec()))
    });
    let died = lost.start.elapsed();
    cluster.stop(0);
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(client.stats().promotions, 0);
    cluster.state().owner.iter_mut().filter(|owner| **owner == 0).for_each(|owner| *owner = 3);
    let promoted = Instant::now();
    while client.stats().promotions == 0 {
        let took = promoted.elapsed();
        assert!(took <= Duration::from_millis(250), "{took:?} {:?}", client.stats());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    client.get(key_on_node(&cluster, 3)).await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    let (before, after) = (
        other.successes(Duration::from_millis(200), died),
        other.successes(died, other.start.elapsed()),
    );
    assert_unaffected(&before, &after, "the other shard");
    // The replica was probed about ten times per second, not once per command.
    assert!(client.stats().probes <= 30, "{:?}", client.stats());
    let topology = client.topology();
    let shard = topology.shard_of(Slot::of(key_on_node(&cluster, 3).as_bytes())).unwrap();
    assert_eq!(topology.nodes()[shard.primary].addr.port(), cluster.state().ports[3]);
}

/// The circuit breaker of a node that stays down opens, so that commands fail immediately. It
/// closes when the node is back.
#[tokio::test(start_paused = true)]
async fn the_circuit_of_a_dead_node_opens() {
    let mut cluster = MockCluster::start(2).await;
    let wait = Duration::from_millis(200);
    let client = cluster.builder().unavailable_wait(wait).connect().await.unwrap();
    let key = key_on_node(&cluster, 0);
    client.get(&key).await.unwrap();
    cluster.stop(0);
    let addr = format!("127.0.0.1:{}", cluster.state().ports[0]);
    let circuit = |client: &Client| {
        client.nodes().iter().find(|node| node.addr.to_string() == addr).unwrap().circuit
    };
    let end = Instant::now() + Duration::from_secs(5);
    while circuit(&client) == CircuitState::Closed {
        let error = client.get(&key).await.unwrap_err();
        assert!(matches!(error, Error::Unavailable { .. }), "{error:?}");
        assert!(Instant::now() < end);
    }
    let start = Instant::now();
    for _ in 0..1000 {
        client.get(&key).await.unwrap_err();
    }
    // One command at a time is let through and waits. The others are rejected immediately.
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    assert!(client.stats().circuit_rejected > 900, "{:?}", client.stats());
    cluster.restart(0).await;
    let end = Instant::now() + Duration::from_secs(5);
    while client.get(&key).await.is_err() {
        assert!(Instant::now() < end, "the node was not used again");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(circuit(&client), CircuitState::Closed);
}

/// Invariant I15: a connection keeps reading while its writes are blocked, so it cannot deadlock
/// with a server that writes a reply before it reads more.
#[tokio::test(start_paused = true)]
async fn large_requests_and_large_replies_do_not_block_each_other() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.builder().timeout(Duration::from_secs(20)).connect().await.unwrap();
    let value = "x".repeat(1 << 20);
    // The mock echoes the 1 MB argument of each GETRANGE and does not read while it writes.
    let tasks: Vec<_> = (0..24)
        .map(|n| {
            let (client, value) = (client.clone(), format!("{n}:{value}"));
            tokio::spawn(async move {
                assert_eq!(client.getrange("k", &value, 0).await.unwrap(), value.as_bytes());
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

/// Invariant I18: the client does not wait indefinitely for replies to abandoned requests.
#[tokio::test(start_paused = true)]
async fn connection_with_many_abandoned_requests_is_replaced() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    client.get("k").await.unwrap();
    let mut first = None;
    cluster.script(move |call| {
        let silent = call.name == "GET" && *first.get_or_insert(call.connection) == call.connection;
        silent.then_some(Action::Silence)
    });
    let tasks: Vec<_> = (0..1500)
        .map(|n| {
            let client = client.clone();
            tokio::spawn(async move {
                let call = std::future::IntoFuture::into_future(client.get(format!("k{n}")));
                let _ = tokio::time::timeout(Duration::from_millis(200), call).await;
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    // This is sooner than the connection would be detected as unresponsive.
    let start = Instant::now();
    while client.stats().disconnects == 0 {
        assert!(start.elapsed() < Duration::from_millis(2700), "{:?}", client.stats());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    client.get("k").await.unwrap();
}
