//! Invariants I9 and I16, in virtual time: whatever the cluster does, every future of the client
//! completes by its deadline, and the requests pending for a node are bounded.

use std::fmt::Debug;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tsubame_client::{Client, Error, Result, Route, Script, Slot, commands};

use crate::server::{Action, Call, MockCluster};

const TIMEOUT: Duration = Duration::from_millis(700);
/// The tolerance for deadlines: the tick of a disconnected connection (10 ms), the pause between
/// failing groups of 50 requests (1 ms), and the timer's rounding of both and of the deadline (3
/// ms).
const SLACK: Duration = Duration::from_millis(10 + 1 + 3);
/// A future that is still pending after this time is considered stuck.
const NEVER: Duration = Duration::from_secs(600);

fn is_handshake(call: &Call) -> bool {
    matches!(&*call.name, "HELLO" | "CLIENT SETINFO" | "CLIENT TRACKING" | "READONLY")
}

fn redirect(call: &Call, code: &str, ports: &[u16]) -> Action {
    let slot = Slot::of(call.args.first().map_or("", |key| key).as_bytes());
    let next = ports[(call.node + 1) % ports.len()];
    Action::Reply(format!("-{code} {slot} 127.0.0.1:{next}\r\n").into_bytes())
}

/// The faults to inject. Once injected, a fault is permanent.
const FAULTS: &[&str] = &[
    "refused",
    "mute",
    "silent",
    "drips",
    "hangs up",
    "truncates",
    "nonsense",
    "loading",
    "tryagain",
    "moved ring",
    "ask ring",
    "moved to nowhere",
    "readonly",
    "mute and ring",
];

fn inject_fault(fault: &'static str, cluster: &mut MockCluster) {
    let ports = cluster.state().ports.clone();
    let nodes = ports.len();
    cluster.script(move |call| {
        let error = |text: &str| Action::Reply(format!("-{text}\r\n").into_bytes());
        match fault {
            "mute" => return Some(Action::Silence),
            _ if is_handshake(call) => return None,
            _ => {}
        }
        Some(match fault {
            "silent" => Action::Silence,
            "drips" => Action::Drip(Duration::from_millis(300)),
            "hangs up" => Action::ExecuteAndHangUp,
            "truncates" => Action::Truncate(2),
            "nonsense" => Action::Reply(b"nonsense\r\n".to_vec()),
            "loading" => error("LOADING for ever"),
            "tryagain" => error("TRYAGAIN for ever"),
            "readonly" => error("READONLY for ever"),
            "moved ring" => redirect(call, "MOVED", &ports),
            "ask ring" if call.name != "ASKING" => redirect(call, "ASK", &ports),
            "moved to nowhere" => error("MOVED 7 127.0.0.1:1"),
            "mute and ring" if call.node == 0 => Action::Silence,
            "mute and ring" => redirect(call, "MOVED", &ports),
            _ => return None,
        })
    });
    match fault {
        "refused" => (0..nodes).for_each(|node| cluster.stop(node)),
        // Close the existing connections, so that the handshake timeout is exercised.
        "mute" => cluster.hang_up(),
        _ => {}
    }
}

type OperationFuture<'c> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'c>>;
type NamedOperation = (&'static str, fn(&Client) -> OperationFuture<'_>);

macro_rules! kinds {
    ($($name:literal: |$client:ident| $body:expr,)*) => {
        &[$(($name, |$client| Box::pin(async move { $body; Ok(()) }))),*]
    };
}

/// One operation for each kind of future that an application can await.
const OPERATIONS: &[NamedOperation] = kinds! {
    "a read": |client| client.get("k").await?,
    "a write": |client| client.incr("k").await?,
    "a confirmed write": |client| client.incr("k").timeout(TIMEOUT).wait(1, 0).await?,
    "a raw command": |client| client.cmd("GET").key("k").await?,
    "a large write": |client| client.set("k", "x".repeat(16 << 20)).await?,
    "a split command": |client| client.mget((0..50).map(|n| format!("k{n}"))).await?,
    "a command for all": |client| client.dbsize().await?,
    "a command for all nodes": |client| client.cmd("PING").on(Route::AllNodes).await?,
    "a batch": |client| {
        let mut batch = client.batch();
        (0..50).for_each(|n| { batch.push(commands::incr(format!("k{n}"))); });
        batch.run().await.all::<i64>()?
    },
    "a transaction": |client| {
        let mut atomic = client.atomic();
        atomic.push(commands::incr("k"));
        atomic.run().await?
    },
    "a watch": |client| {
        let mut watch = client.watch(["k"]).await?;
        watch.run(commands::get("k")).await?;
        watch.push(commands::incr("k"));
        watch.exec().await?
    },
    "a blocking command": |client| client.blocking().timeout(TIMEOUT).blpop(["k"], 0).await?,
    "a script": |client| {
        Script::new("return 1").call(client).key("k").run::<i64>().await?
    },
    "a cached read": |client| client.cached(NEVER).get("k").await?,
    "a subscription": |client| client.subscribe(["ch"]).await?,
    "a sharded subscription": |client| client.ssubscribe(["ch"]).await?,
    "a page of a scan": |client| if let Some(key) = client.scan().next().await {
        key?;
    },
};

async fn within<T: Debug>(limit: Duration, what: &str, call: impl IntoFuture<Output = T>) -> T {
    let start = Instant::now();
    let result = tokio::time::timeout(NEVER, call.into_future()).await;
    let elapsed = start.elapsed();
    assert!(elapsed <= limit + SLACK, "{what} took {elapsed:?}: {result:?}");
    result.expect("within the limit")
}

/// Invariant I16.
#[tokio::test(start_paused = true)]
async fn every_future_completes_by_its_deadline() {
    let (mut late, mut succeeded) = (Vec::new(), 0);
    for fault in FAULTS {
        for (name, call) in OPERATIONS {
            let mut cluster = MockCluster::start(2).await;
            let builder = cluster.builder().timeout(TIMEOUT).client_side_cache(1 << 20);
            let client = builder.connect().await.unwrap();
            // Half of the connections are open when the fault starts.
            client.set("warm", 1).await.unwrap();
            inject_fault(fault, &mut cluster);
            let start = Instant::now();
            let result = tokio::time::timeout(NEVER, call(&client)).await;
            let elapsed = start.elapsed();
            if elapsed > TIMEOUT + SLACK {
                late.push(format!("{fault}: {name} took {elapsed:?}: {result:?}"));
            }
            succeeded += usize::from(matches!(result, Ok(Ok(()))));
            // This fault sends ASK to nodes that are not importing the slot, so ignore the
            // violations.
            cluster.state().violations.retain(|_| *fault != "ask ring");
        }
    }
    assert!(late.is_empty(), "{late:#?}");
    // Some faults do not affect some operations.
    let all = FAULTS.len() * OPERATIONS.len();
    assert!(
        succeeded * 3 < all,
        "{succeeded} of {all} succeeded: the faults have too little effect"
    );
}

#[tokio::test(start_paused = true)]
async fn lazy_client_without_servers_fails_every_operation_at_its_deadline() {
    let mut cluster = MockCluster::start(2).await;
    inject_fault("refused", &mut cluster);
    let client = cluster.builder().timeout(TIMEOUT).connect_lazy().unwrap();
    for (name, call) in OPERATIONS {
        let result = within(TIMEOUT, name, call(&client)).await;
        assert!(matches!(result, Err(Error::Topology(_))), "{name}: {result:?}");
    }
}

/// Invariant I26.
#[tokio::test(start_paused = true)]
async fn closed_client_refuses_every_operation() {
    let cluster = MockCluster::start(2).await;
    let client = cluster.builder().client_side_cache(1 << 20).connect().await.unwrap();
    client.cached(NEVER).get("k").await.unwrap();
    client.clone().close().await;
    let connections = cluster.state().connections;
    for (name, call) in OPERATIONS {
        let result = call(&client).await;
        assert!(matches!(result, Err(Error::Closed)), "{name}: {result:?}");
    }
    assert_eq!(cluster.state().connections, connections);
}

#[tokio::test(start_paused = true)]
async fn close_does_not_wait_forever_for_a_future_that_is_not_polled() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.builder().timeout(TIMEOUT).connect().await.unwrap();
    cluster.script(|call| (call.name == "INCR").then_some(Action::Silence));
    let mut suspended = client.incr("k").timeout(TIMEOUT * 2).into_future();
    tokio::time::timeout(Duration::ZERO, &mut suspended).await.unwrap_err();
    let start = Instant::now();
    within(TIMEOUT * 2 + Duration::from_millis(100), "close", client.close()).await;
    assert!(start.elapsed() > TIMEOUT, "the command's own timeout applies");
    suspended.await.unwrap_err();
}

/// A blocking command without a timeout may wait on the server forever, but not retry forever.
#[tokio::test(start_paused = true)]
async fn blocking_command_without_a_timeout_stops_retrying() {
    for fault in ["refused", "loading", "tryagain", "readonly"] {
        let mut cluster = MockCluster::start(2).await;
        let client = cluster.builder().timeout(TIMEOUT).connect().await.unwrap();
        inject_fault(fault, &mut cluster);
        let blocking = client.blocking();
        // Round trips do not count towards the timeout, because the command may be blocked.
        within(TIMEOUT * 10, fault, blocking.blpop(["k"], 0)).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn refused_subscription_reports_the_error_of_the_server() {
    let cluster = MockCluster::start(2).await;
    let client = cluster.client().await;
    let refusal = || Action::Reply(b"-NOPERM No permissions to access a channel\r\n".to_vec());
    cluster.script(move |call| call.name.ends_with("SUBSCRIBE").then(refusal));
    for result in [client.subscribe(["ch"]).await, client.ssubscribe(["ch"]).await] {
        let error = result.unwrap_err();
        assert!(matches!(&error, Error::Server(error) if error.code() == "NOPERM"), "{error:?}");
    }
}

/// Invariant I16 for the initial topology request.
#[tokio::test(start_paused = true)]
async fn connect_completes_by_its_deadline() {
    for fault in
        ["refused", "mute", "silent", "drips", "hangs up", "truncates", "nonsense", "loading"]
    {
        let mut cluster = MockCluster::start(4).await;
        inject_fault(fault, &mut cluster);
        let connecting = cluster.builder().boot_timeout(TIMEOUT).connect();
        let error = within(TIMEOUT, fault, connecting).await.unwrap_err();
        assert!(matches!(error, Error::Topology(_)), "{fault}: {error:?}");
    }
}

/// Invariant I9: while a node is unresponsive, its pending requests stay within the connection's
/// count and byte limits. Further requests wait until their timeout, and all capacity is released
/// afterwards.
#[tokio::test(start_paused = true)]
async fn requests_to_an_unresponsive_node_are_bounded() {
    const REQUESTS_MAX: usize = 200;
    const BYTES_MAX: usize = 1 << 20;
    const VALUE_BYTES: usize = 100 << 10;
    let cluster = MockCluster::start(2).await;
    let client = cluster
        .builder()
        .requests_per_connection_max(REQUESTS_MAX)
        .bytes_per_connection_max(BYTES_MAX)
        .timeout(TIMEOUT)
        .connect()
        .await
        .unwrap();
    let key = |node| (0..).map(|n| format!("k{n}")).find(|key| cluster.owner(key) == node).unwrap();
    let (key, other) = (key(0), key(1));
    cluster.script(|call| (call.node == 0 && !is_handshake(call)).then_some(Action::Silence));
    let pending = || {
        let port = cluster.state().ports[0];
        let nodes = client.nodes();
        let node = nodes.iter().find(|node| node.addr.port() == port).unwrap();
        (node.requests, node.bytes)
    };
    for (value, bound) in [(1, "requests"), (VALUE_BYTES, "bytes")] {
        let tasks: Vec<_> = (0..10_000)
            .map(|_| {
                let (client, key) = (client.clone(), key.clone());
                let value = Bytes::from(vec![b'x'; value]);
                tokio::spawn(async move { client.set(&*key, value).await.map(drop) })
            })
            .collect();
        let (mut requests_max, mut bytes_max) = (0, 0);
        for _ in 0..100 {
            let (requests, bytes) = pending();
            (requests_max, bytes_max) = (requests_max.max(requests), bytes_max.max(bytes));
            within(Duration::ZERO, "the other node", client.get(&other)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(requests_max <= REQUESTS_MAX, "{bound}: {requests_max} requests");
        // The limit can be exceeded by one request, because its size is not checked in advance.
        assert!(bytes_max <= BYTES_MAX + VALUE_BYTES + 100, "{bound}: {bytes_max} bytes");
        let is_full = match bound {
            "requests" => requests_max == REQUESTS_MAX,
            _ => bytes_max > BYTES_MAX && requests_max < REQUESTS_MAX,
        };
        assert!(is_full, "{bound}: {requests_max} requests, {bytes_max} bytes");
        let (mut overloaded, mut late) = (0, 0);
        for task in tasks {
            match task.await.unwrap().unwrap_err() {
                Error::Overloaded { .. } => overloaded += 1,
                Error::Timeout { .. } => late += 1,
                other => panic!("{bound}: {other:?}"),
            }
        }
        assert_eq!(late, requests_max, "{bound}");
        assert_eq!(overloaded + late, 10_000, "{bound}");
        // The unresponsive connection is replaced and holds no requests any more.
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(pending(), (0, 0), "{bound}");
    }
    assert_eq!(client.stats().overloaded as usize, 20_000 - client.stats().timeouts as usize);
}

/// Invariant I9.
#[tokio::test(start_paused = true)]
async fn bytes_that_wait_for_a_stalled_node_are_bounded() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.builder().requests_per_connection_max(1).connect().await.unwrap();
    cluster.script(|call| (!is_handshake(call)).then_some(Action::Silence));
    // The second round shows that the first one has released its bytes.
    for _ in 0..2 {
        let mut tasks = Vec::new();
        for client in vec![client.clone(); 100] {
            tasks.push(tokio::spawn(async move { client.set("k", vec![0; 1 << 20]).await }));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(tasks.iter().filter(|task| !task.is_finished()).count(), 1 + 64);
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_that_wait_for_a_dedicated_connection_are_bounded() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.builder().exclusive_connections_max(1).connect().await.unwrap();
    cluster.script(|call| (call.name == "SET").then_some(Action::Silence));
    for _ in 0..2 {
        let mut tasks = Vec::new();
        for client in vec![client.clone(); 100] {
            let write = async move { client.set("k", vec![0; 1 << 20]).wait(1, 10).await };
            tasks.push(tokio::spawn(write));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(tasks.iter().filter(|task| !task.is_finished()).count(), 1 + 64);
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unsent_pieces_of_a_batch_are_reported_as_unsent() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.builder().requests_per_connection_max(4).connect().await.unwrap();
    cluster.script(|call| (call.name == "INCR").then_some(Action::Silence));
    let mut batch = client.batch();
    for key in 0..5 {
        batch.push(commands::incr(key));
    }
    for (at, result) in batch.run().await.into_results().into_iter().enumerate() {
        assert!(matches!(result, Err(Error::Timeout { sent }) if sent == (at < 2)), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn batch_ends_with_the_piece_whose_writes_may_be_lost() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.builder().requests_per_connection_max(4).connect().await.unwrap();
    let mut fault = Some(Action::ExecuteAndHangUp);
    cluster.script(move |call| fault.take_if(|_| call.name == "INCR"));
    let mut batch = client.batch();
    for _ in 0..5 {
        batch.push(commands::incr("n"));
    }
    let results = batch.run().await.into_results();
    assert!(results.iter().all(Result::is_err), "{results:?}");
    assert_eq!(cluster.calls("INCR"), 1);
}
