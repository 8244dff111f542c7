//! Tests when the client requests the topology and which replies it accepts.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use tsubame_client::{Client, Error, Fetching, NodeAddr, Resolver, SeedSource};

use crate::server::{Action, MockCluster};

/// Sends `GET` from `tasks` tasks for `time`, at most 16 per millisecond. Returns the numbers of
/// successes and errors. The pauses let virtual time advance.
pub async fn run_load(client: &Client, tasks: usize, time: Duration) -> (u64, u64) {
    let counts = Arc::new((AtomicU64::new(0), AtomicU64::new(0)));
    let workers: Vec<_> = (0..tasks)
        .map(|task| {
            let (client, counts) = (client.clone(), counts.clone());
            tokio::spawn(async move {
                let end = Instant::now() + time;
                let mut n = task;
                while Instant::now() < end {
                    n += tasks;
                    let ok = client.get(format!("key{n}")).await.is_ok();
                    if ok { &counts.0 } else { &counts.1 }.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(tasks.div_ceil(16) as u64)).await;
                }
            })
        })
        .collect();
    for worker in workers {
        worker.await.unwrap();
    }
    (counts.0.load(Ordering::Relaxed), counts.1.load(Ordering::Relaxed))
}

/// H3, invariant I6: a reply with extra elements gives the same topology as a normal one.
#[tokio::test]
async fn extra_elements_in_cluster_slots_are_ignored() {
    let cluster = MockCluster::start(3).await;
    let plain = cluster.client().await.topology();
    for junk in ["$3\r\nnew\r\n", "*2\r\n:1\r\n*0\r\n", "%1\r\n$1\r\na\r\n_\r\n", "_\r\n"] {
        cluster.state().extra_elements = Some(junk.to_owned());
        let longer = cluster.client().await.topology();
        assert_eq!(longer.nodes(), plain.nodes(), "{junk:?}");
        assert_eq!(longer.slots_covered(), 16384);
    }
}

/// H4 and H14, invariants I1, I2 and I3: the client keeps working when topology requests are
/// rejected and the slots have moved. The number of topology requests does not depend on the number
/// of tasks.
#[tokio::test(start_paused = true)]
async fn rejected_topology_requests_do_not_scale_with_load() {
    for tasks in [1, 64, 10_000] {
        let cluster = MockCluster::start(3).await;
        let client = cluster.client().await;
        cluster.script(|call| {
            let denied = call.name == "CLUSTER SLOTS";
            denied.then(|| Action::Reply(b"-NOPERM no cluster for you\r\n".to_vec()))
        });
        cluster.state().owner.iter_mut().for_each(|owner| *owner = (*owner + 1) % 3);
        let requests = cluster.calls("CLUSTER SLOTS");
        let (done, failed) = run_load(&client, tasks, Duration::from_secs(2)).await;
        assert!(done > 100 && failed == 0, "{tasks} tasks: {done} done, {failed} failed");
        let requests = cluster.calls("CLUSTER SLOTS") - requests;
        assert!((1..=3).contains(&requests), "{tasks} tasks: {requests} requests");
        // HELLO counts connections: one per node and one per topology request.
        let hello = cluster.calls("HELLO");
        assert!(hello <= 3 + 3 + requests, "{hello} connections");
        assert!(client.stats().topology_in_flight_max <= 3);
    }
}

/// H5: the error includes the reply of each seed, and the seeds are not flooded with requests.
#[tokio::test(start_paused = true)]
async fn connect_error_includes_the_seed_errors() {
    let cluster = MockCluster::start(2).await;
    cluster.script(|call| {
        let denied = call.name == "CLUSTER SLOTS";
        denied.then(|| Action::Reply(b"-NOPERM no cluster for you\r\n".to_vec()))
    });
    let start = Instant::now();
    let error = cluster.builder().boot_timeout(Duration::from_secs(1)).connect().await.unwrap_err();
    assert!(start.elapsed() < Duration::from_millis(2500));
    assert!(matches!(&error, Error::Topology(_)), "{error:?}");
    assert_eq!(error.to_string().matches("NOPERM no cluster for you").count(), 2, "{error}");
    let steps = cluster.calls("CLUSTER SLOTS") / 2;
    assert!((2..=30).contains(&steps), "{steps} attempts in one second");
}

/// Regression test: the timeout of the last attempt replaced the cause in the error.
#[tokio::test(start_paused = true)]
async fn attempt_that_the_boot_timeout_ends_keeps_the_earlier_error() {
    let cluster = MockCluster::start(1).await;
    let mut replies = [Action::Reply(b"-NOPERM no cluster for you\r\n".to_vec())].into_iter();
    cluster.script(move |call| {
        (call.name == "CLUSTER SLOTS").then(|| replies.next().unwrap_or(Action::Silence))
    });
    let error = cluster.builder().boot_timeout(Duration::from_secs(1)).connect().await.unwrap_err();
    assert_eq!(cluster.calls("CLUSTER SLOTS"), 2);
    assert!(error.to_string().contains("NOPERM no cluster for you"), "{error}");
}

/// A wrong port is reported within a second, unless the caller sets a longer `boot_timeout`.
#[tokio::test(start_paused = true)]
async fn refused_connection_fails_fast_without_a_boot_timeout() {
    let mut cluster = MockCluster::start(2).await;
    (0..2).for_each(|node| cluster.stop(node));
    let start = Instant::now();
    let error = cluster.builder().connect().await.unwrap_err().to_string();
    assert!(error.contains("refused"), "{error}");
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    let start = Instant::now();
    let with_long_timeout = cluster.builder().boot_timeout(Duration::from_secs(8)).connect();
    assert!(with_long_timeout.await.is_err());
    assert!(start.elapsed() > Duration::from_secs(4), "{:?}", start.elapsed());
}

/// H6, invariant I7: a wrong topology from one node is rejected if the other nodes disagree.
#[tokio::test(start_paused = true)]
async fn wrong_topology_from_one_node_is_rejected() {
    let wrong_topologies: [Vec<(u16, u16, usize)>; 4] = [
        vec![],
        vec![(0, 16383, 0)],
        vec![(0, 5461, 0), (5462, 8000, 1)],
        vec![(0, 9000, 0), (8000, 16383, 1)],
    ];
    for wrong_ranges in wrong_topologies {
        let cluster = MockCluster::start(3).await;
        let client = cluster.client().await;
        let before = client.topology();
        // One node reports wrong ranges. Whichever node is asked first, two report the right ones.
        cluster.state().reported_slots.insert(0, wrong_ranges.clone());
        for _ in 0..3 {
            client.refresh();
            let (_, failed) = run_load(&client, 4, Duration::from_millis(300)).await;
            assert_eq!(failed, 0);
        }
        let after = client.topology();
        assert_eq!(
            (after.nodes(), after.slots_covered()),
            (before.nodes(), 16384),
            "{wrong_ranges:?}"
        );
        assert_eq!(client.stats().moved, 0, "{wrong_ranges:?}");
        assert_eq!(
            client.stats().disconnects,
            0,
            "healthy connections should be kept: {wrong_ranges:?}"
        );
    }
}

/// A change of any size is accepted if two nodes confirm it.
#[tokio::test(start_paused = true)]
async fn confirmed_topology_change_is_accepted() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    cluster.state().owner.iter_mut().for_each(|owner| *owner = 2);
    client.refresh();
    let end = Instant::now() + Duration::from_secs(5);
    while client.topology().shards().len() != 1 {
        assert!(Instant::now() < end, "{:?}", client.stats());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    run_load(&client, 4, Duration::from_millis(100)).await;
    assert_eq!(client.stats().moved, 0);
}

/// H11: application errors trigger no metadata requests.
#[tokio::test(start_paused = true)]
async fn application_errors_trigger_no_metadata_requests() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    run_load(&client, 8, Duration::from_millis(100)).await;
    let mut n = 0;
    cluster.script(move |call| {
        n += 1;
        let errors = ["-WRONGTYPE x\r\n", "-ERR x\r\n", "-NOSCRIPT x\r\n", "-OOM x\r\n"];
        (call.name == "GET").then(|| Action::Reply(errors[n % errors.len()].into()))
    });
    let meta = |cluster: &MockCluster| -> u64 {
        let world = cluster.state();
        world.calls.iter().filter(|(name, _)| *name != "GET").map(|(_, calls)| *calls).sum()
    };
    let before = meta(&cluster);
    let (done, failed) = run_load(&client, 64, Duration::from_millis(500)).await;
    assert!(done == 0 && failed > 100);
    assert_eq!(meta(&cluster), before);
}

/// H9, invariant I14: reconnects to a node that refuses connections follow the backoff schedule,
/// regardless of load. The other nodes keep working.
#[tokio::test(start_paused = true)]
async fn reconnects_to_a_dead_node_use_backoff() {
    let mut cluster = MockCluster::start(3).await;
    let wait = Duration::from_millis(100);
    let client = cluster.builder().unavailable_wait(wait).connect().await.unwrap();
    run_load(&client, 8, Duration::from_millis(100)).await;
    cluster.stop(1);
    tokio::time::sleep(Duration::from_millis(50)).await;
    let dials = client.stats().dials;
    let (done, failed) = run_load(&client, 64, Duration::from_secs(2)).await;
    let dials = client.stats().dials - dials;
    // The delays are 50, 100, 200, ... ms, at least half of each, so at most 8 attempts fit in 2 s.
    assert!((2..=8).contains(&dials), "{dials} connection attempts");
    assert!(done > 0 && failed > 0, "{done} done, {failed} failed");
    assert!(client.stats().topology_requests <= 3 + 4, "{:?}", client.stats());
}

/// H10, invariants I14 and I24: all connections are lost at once.
#[tokio::test(start_paused = true)]
async fn client_recovers_from_losing_all_connections_within_a_second() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    run_load(&client, 64, Duration::from_millis(200)).await;
    let (dials, requests) = (client.stats().dials, cluster.calls("CLUSTER SLOTS"));
    let load = tokio::spawn({
        let client = client.clone();
        async move { run_load(&client, 64, Duration::from_secs(2)).await }
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.hang_up();
    let start = Instant::now();
    for shard in ["a", "b", "c"] {
        client.get(shard).await.unwrap();
    }
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    let (done, failed) = load.await.unwrap();
    assert!(done > 100 && failed == 0, "{done} done, {failed} failed: reads should be retried");
    let dials = client.stats().dials - dials;
    assert!((3..=6).contains(&dials), "{dials} connection attempts for three nodes");
    assert!(cluster.calls("CLUSTER SLOTS") - requests <= 3);
}

/// H15: 200 clients that start together and lose the same node spread their topology requests over
/// nodes and over time.
#[tokio::test(start_paused = true)]
async fn clients_spread_topology_requests_over_nodes_and_time() {
    const CLIENTS: u64 = 200;
    let mut cluster = MockCluster::start(6).await;
    let check = |cluster: &MockCluster, before: &[u64], what: &str| -> Vec<u64> {
        let world = cluster.state();
        let at = |node| world.calls_at.get(&(node, "CLUSTER SLOTS".to_owned())).copied();
        let now: Vec<u64> = (0..6).map(|node| at(node).unwrap_or(0)).collect();
        let requests: Vec<u64> = now.iter().zip(before).map(|(now, before)| now - before).collect();
        let queried_nodes = requests.iter().filter(|count| **count > 0).count() as u64;
        let mean = requests.iter().sum::<u64>() as f64 / queried_nodes.max(1) as f64;
        let max = *requests.iter().max().unwrap() as f64;
        assert!(max <= 2.0 * mean, "{what}: {requests:?}");
        assert!(requests.iter().sum::<u64>() <= 3 * CLIENTS, "{what}: {requests:?}");
        now
    };
    let starting: Vec<_> =
        (0..CLIENTS).map(|_| tokio::spawn(cluster.builder().connect())).collect();
    let mut clients = Vec::new();
    for client in starting {
        clients.push(client.await.unwrap().unwrap());
    }
    let before = check(&cluster, &[0; 6], "start");
    let times: Arc<Mutex<Vec<Instant>>> = Arc::default();
    cluster.script({
        let times = times.clone();
        move |call| {
            if call.name == "CLUSTER SLOTS" {
                times.lock().unwrap().push(Instant::now());
            }
            None
        }
    });
    cluster.stop(5);
    let lost = (0..).map(|n| format!("k{n}")).find(|key| {
        cluster.state().owner[usize::from(tsubame_client::Slot::of(key.as_bytes()).get())] == 5
    });
    let lost = lost.unwrap();
    let pending: Vec<_> = clients
        .iter()
        .map(|client| {
            let (client, key) = (client.clone(), lost.clone());
            tokio::spawn(async move { client.get(key).timeout(Duration::from_millis(600)).await })
        })
        .collect();
    for pending in pending {
        pending.await.unwrap().unwrap_err();
    }
    check(&cluster, &before, "loss");
    let times = times.lock().unwrap();
    let spread = *times.iter().max().unwrap() - *times.iter().min().unwrap();
    assert!(spread >= Duration::from_millis(40), "all within {spread:?}");
}

/// A seed source that the test controls.
#[derive(Clone)]
struct FakeSeedSource(Arc<Mutex<Result<Vec<NodeAddr>, String>>>);

impl SeedSource for FakeSeedSource {
    fn seeds<'a>(&'a self, _: &'a Arc<dyn Resolver>) -> Fetching<'a, Vec<NodeAddr>> {
        let seeds = self.0.lock().unwrap().clone();
        Box::pin(async move { seeds })
    }
}

/// Invariant I24: when all nodes are unreachable, the seed source is queried again. The initial
/// seeds are always kept, whatever the source returns later.
#[tokio::test(start_paused = true)]
async fn relocated_cluster_is_found_through_its_seeds() {
    let mut cluster = MockCluster::start(3).await;
    let seed_source = FakeSeedSource(Arc::new(Mutex::new(Err("no seeds yet".to_owned()))));
    let client = cluster.builder().seed_source(seed_source.clone()).connect().await.unwrap();
    client.set("k", 1).await.unwrap();
    let first = cluster.state().ports.clone();
    let wait_for_recovery = async |location: &str| {
        let start = Instant::now();
        while client.get("k").await.is_err() {
            // Allows for two rate-limited topology requests (the second confirms) and reconnect
            // backoff.
            assert!(start.elapsed() < Duration::from_secs(60), "cluster not found {location}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    cluster.change_ports(None).await;
    let second = cluster.state().ports.clone();
    let addrs = second.iter().map(|port| NodeAddr::new("127.0.0.1", *port)).collect();
    *seed_source.0.lock().unwrap() = Ok(addrs);
    wait_for_recovery("at the addresses from the seed source").await;
    let addrs = |ports: &[u16]| -> Vec<u16> {
        client
            .topology()
            .nodes()
            .iter()
            .map(|n| n.addr.port())
            .filter(|p| ports.contains(p))
            .collect()
    };
    assert_eq!(addrs(&second).len(), 3);
    *seed_source.0.lock().unwrap() = Err("no seeds any more".to_owned());
    cluster.change_ports(Some(first.clone())).await;
    wait_for_recovery("at the initial addresses").await;
    assert_eq!(addrs(&first).len(), 3);
}

/// Resolves each port of `db.example` to a local port, and counts lookups.
#[derive(Clone, Default)]
struct FakeResolver {
    ports: Arc<Mutex<HashMap<u16, u16>>>,
    lookups: Arc<AtomicU64>,
}

impl FakeResolver {
    /// Maps port `7000 + n` to node `n`.
    fn set(&self, ports: &[u16]) {
        *self.ports.lock().unwrap() = (7000..).zip(ports.iter().copied()).collect();
    }
}

impl Resolver for FakeResolver {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Fetching<'a, Vec<SocketAddr>> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let real_port = self.ports.lock().unwrap().get(&port).copied();
        Box::pin(async move {
            let real_port = real_port.filter(|_| host == "db.example").ok_or("no such name")?;
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], real_port))])
        })
    }
}

/// Invariant I24: host names are resolved for every connection attempt. The seeds and
/// `CLUSTER SLOTS` both use names. Their addresses change, but the topology does not.
#[tokio::test(start_paused = true)]
async fn host_names_are_resolved_on_every_connect() {
    let mut cluster = MockCluster::start(2).await;
    let resolver = FakeResolver::default();
    resolver.set(&cluster.state().ports);
    let node = |n: u16| format!("*3\r\n$10\r\ndb.example\r\n:{}\r\n$1\r\n{n}\r\n", 7000 + n);
    let slots =
        format!("*2\r\n*3\r\n:0\r\n:8191\r\n{}*3\r\n:8192\r\n:16383\r\n{}", node(0), node(1));
    cluster.script(move |call| {
        (call.name == "CLUSTER SLOTS").then(|| Action::Reply(slots.clone().into_bytes()))
    });
    let builder = Client::builder().seed("db.example:7000").unwrap().resolver(resolver.clone());
    let client = builder.connect().await.unwrap();
    let keys: Vec<String> = (0..10).map(|n| format!("k{n}")).collect();
    for key in &keys {
        client.set(key, 1).await.unwrap();
    }
    let (requests, version) =
        (resolver.lookups.load(Ordering::Relaxed), client.topology().version());
    for key in &keys {
        client.get(key).await.unwrap();
    }
    assert_eq!(
        resolver.lookups.load(Ordering::Relaxed),
        requests,
        "names should only be resolved when connecting"
    );
    cluster.change_ports(None).await;
    resolver.set(&cluster.state().ports);
    let start = Instant::now();
    for key in &keys {
        while client.get(key).await.is_err() {
            assert!(start.elapsed() < Duration::from_secs(5), "{:?}", client.stats());
        }
    }
    assert!(resolver.lookups.load(Ordering::Relaxed) > requests);
    assert_eq!(client.topology().version(), version, "the topology should be unchanged");
}
