//! One test for each kind of protocol violation. The caller gets a typed error, the connection is
//! replaced, and no caller receives another caller's reply. To detect that, many tasks share the
//! connection and the mock's `GETRANGE` echoes its second argument.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tsubame_client::{Error, Executed};

use crate::server::{Action, MockCluster, bulk};

const TASKS: usize = 32;

/// Replaces one reply on a busy connection with the action that `corrupt` returns. At least one of
/// the failed requests must have an error that satisfies `is_expected`.
async fn check(label: &str, corrupt: impl Fn(String) -> Action, is_expected: fn(&Error) -> bool) {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    // Warm up first, so that the bad reply arrives while other requests are pending.
    let warm: Vec<_> =
        (0..TASKS).map(|task| client.getrange(format!("k{task}"), task, 0)).collect();
    for call in warm {
        call.await.unwrap();
    }
    let (armed, corrupt) = (Arc::new(AtomicBool::new(false)), corrupt(bulk("wrong caller")));
    cluster.script({
        let armed = armed.clone();
        move |call| {
            let now = call.name == "GETRANGE" && armed.swap(false, Ordering::SeqCst);
            now.then(|| corrupt.clone())
        }
    });
    let failed = Arc::new(std::sync::Mutex::new(Vec::new()));
    let tasks: Vec<_> = (0..TASKS)
        .map(|task| {
            let (client, failed, armed) = (client.clone(), failed.clone(), armed.clone());
            tokio::spawn(async move {
                for n in 0..100 {
                    if (task, n) == (0, 50) {
                        armed.store(true, Ordering::SeqCst);
                    }
                    let id = format!("{task}:{n}");
                    match client.getrange(format!("k{task}"), &id, 0).no_retry().await {
                        Ok(reply) => {
                            assert_eq!(reply, id.as_bytes(), "received another caller's reply")
                        }
                        Err(error) => failed.lock().unwrap().push(error),
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let failed = std::mem::take(&mut *failed.lock().unwrap());
    assert!(!failed.is_empty() && failed.len() <= 2 * TASKS, "{label}: {} failed", failed.len());
    assert!(failed.iter().any(is_expected), "{label}: {failed:?}");
    for error in &failed {
        // Requests queued behind the bad reply fail with the connection and may have been executed.
        let typed = is_expected(error) || matches!(error, Error::MaybeExecuted { .. });
        assert!(typed && error.executed() == Executed::Maybe, "{label}: {error:?}");
    }
    assert_eq!(client.stats().disconnects, 1, "{label}: the connection should be replaced once");
    assert_eq!(client.getrange("k", "after", 0).await.unwrap(), "after");
    assert_eq!(cluster.calls("CLUSTER SLOTS"), 1, "{label}: the topology should not be refreshed");
}

fn is_connection_error(error: &Error) -> bool {
    matches!(error, Error::MaybeExecuted { .. } | Error::Protocol(_))
}

fn reply_with(text: &str) -> impl Fn(String) -> Action {
    let text = text.to_owned();
    move |_| Action::Reply(text.clone().into_bytes())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_reply_is_rejected() {
    for len in [1, 3, 6] {
        check("truncated", move |_| Action::Truncate(len), is_connection_error).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_with_an_invalid_type_is_rejected() {
    for text in ["hello\r\n", "\r\n", "\0\0\0\0\r\n", "$1\nx\r\n", "@1\r\n:1\r\n"] {
        check(text, reply_with(text), is_connection_error).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deeply_nested_reply_is_rejected() {
    for open in ["*1\r\n", "%1\r\n:1\r\n", "|1\r\n:1\r\n", "~1\r\n", ">1\r\n"] {
        check(open, reply_with(&open.repeat(10_000)), is_connection_error).await;
    }
}

/// An excessive length is rejected when it is parsed, before any data arrives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_with_a_huge_length_is_rejected() {
    for text in [
        "$99999999999999999999\r\n",
        "$2147483648\r\n",
        "*4294967296\r\n",
        "%9223372036854775807\r\n",
        "$-7\r\n",
        "*-2\r\n",
    ] {
        check(text, reply_with(text), is_connection_error).await;
    }
}

/// A valid length allocates no memory until the data arrives. If it never does, the connection is
/// replaced as unresponsive.
#[tokio::test(start_paused = true)]
async fn incomplete_reply_times_out() {
    for text in ["*268435456\r\n:1\r\n", "$1000000000\r\nabc"] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client().await;
        let (mut once, reply_bytes) = (false, text.as_bytes().to_vec());
        cluster.script(move |call| {
            let now = call.name == "INCR" && !std::mem::replace(&mut once, true);
            now.then(|| Action::Reply(reply_bytes.clone()))
        });
        let error = client.incr("n").await.unwrap_err();
        assert_eq!(error.executed(), Executed::Maybe, "{error:?}");
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(client.incr("n").await.unwrap(), 1);
        assert_eq!(client.stats().disconnects, 1);
    }
}

/// The excess bytes of a bulk string must not be parsed as the next reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_string_longer_than_its_length_is_rejected() {
    check("longer", reply_with("$2\r\nabcdef\r\n"), is_connection_error).await;
}

/// The server sends two replies to one request. Data that arrives before a request was written must
/// not be taken as its reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsolicited_reply_replaces_the_connection() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    client.getrange("k", "first", 0).await.unwrap();
    let mut once = false;
    cluster.script(move |call| {
        let now = call.name == "GETRANGE" && !std::mem::replace(&mut once, true);
        let two = bulk("own") + &bulk("somebody else's");
        now.then(|| Action::Reply(two.into_bytes()))
    });
    assert_eq!(client.getrange("k", "own", 0).await.unwrap(), "own");
    while client.stats().disconnects == 0 {
        tokio::task::yield_now().await;
    }
    for n in 0..100 {
        let id = n.to_string();
        assert_eq!(client.getrange("k", &id, 0).await.unwrap(), id.as_bytes());
    }
    assert_eq!(client.stats().disconnects, 1);
}

/// A reply of an unexpected type is a conversion error. The framing is intact, so the connection is
/// kept.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_of_the_wrong_type_keeps_the_connection() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    for text in [":1\r\n", "*1\r\n:1\r\n", "%1\r\n+a\r\n_\r\n", "#t\r\n", ",1.5\r\n", "~0\r\n"] {
        cluster.script(move |call| {
            (call.name == "INCR").then(|| Action::Reply(b"%1\r\n+a\r\n*0\r\n".to_vec()))
        });
        let error = client.incr("n").await.unwrap_err();
        assert!(matches!(error, Error::Convert { .. }), "{error:?}");
        assert_eq!(error.executed(), Executed::Yes);
        cluster.script(move |call| {
            (call.name == "HGETALL").then(|| Action::Reply(text.as_bytes().to_vec()))
        });
        let map = client.hgetall("h").as_::<std::collections::HashMap<String, Vec<u8>>>().await;
        if let Err(error) = map {
            assert!(matches!(error, Error::Convert { .. }), "{error:?}");
        }
        assert_eq!(client.getrange("k", "next", 0).await.unwrap(), "next");
    }
    assert_eq!(client.stats().disconnects, 0);
}

/// The client keeps its topology whatever is wrong with the `CLUSTER SLOTS` reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_topology_reply_is_ignored() {
    let nested = "*1\r\n".repeat(10_000);
    for text in [
        "+OK\r\n",
        "_\r\n",
        "*0\r\n",
        "*1\r\n:1\r\n",
        "*1\r\n*0\r\n",
        "*1\r\n*2\r\n:0\r\n:5\r\n",
        "*1\r\n*3\r\n:0\r\n:99999\r\n*0\r\n",
        "*1\r\n*3\r\n:5\r\n:1\r\n*2\r\n+h\r\n:1\r\n",
        "%1\r\n+a\r\n:1\r\n",
        "$5\r\nab",
        &nested,
        "*99999999999\r\n",
    ] {
        let cluster = MockCluster::start(2).await;
        let client = cluster.client().await;
        let before = client.topology();
        let reply_bytes = text.as_bytes().to_vec();
        cluster.script(move |call| {
            (call.name == "CLUSTER SLOTS").then(|| Action::Reply(reply_bytes.clone()))
        });
        client.refresh();
        while cluster.calls("CLUSTER SLOTS") < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for n in 0..20 {
            client.set(format!("k{n}"), n).await.unwrap();
        }
        assert_eq!(client.topology().version(), before.version(), "{text:?}");
        assert_eq!(client.stats().moved, 0);
    }
}
