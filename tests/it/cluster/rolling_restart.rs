//! A rolling restart under the Rust client. `redis-compat-tests/restart.py` covers other clients.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::admin::http::AdminServer;
use crate::support::wait_until;
use crate::tools::cluster::{address, succeed};

const OPTIONS: &[&str] =
    &["--cluster-enabled", "yes", "--appendonly", "yes", "--shutdown-on-sigterm", "failover"];

/// Increments a counter until `is_done`. A repeated or a lost increment shows in the next reply.
async fn count(
    client: tsubame_client::Client,
    key: String,
    is_done: &AtomicBool,
    total: &AtomicU64,
) {
    for expected in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        assert_eq!(client.incr(&key).await.expect("no error"), expected, "{key}");
        total.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
#[ignore = "slow"]
fn rolling_restart_fails_no_request() {
    let mut nodes = [(); 6].map(|()| AdminServer::start(OPTIONS));
    let names = nodes.each_ref().map(|node| address(&node.server));
    succeed(&format!("create {}", names.join(" ")));
    let (is_done, total) = (&AtomicBool::new(false), &AtomicU64::new(0));
    let write = async {
        let builder = tsubame_client::Client::builder().seed(&names[0]).expect("an address");
        let client = builder.timeout(crate::support::TEST_TIMEOUT).connect().await;
        let client = client.expect("a connection");
        let writers = (0..12).map(|it| count(client.clone(), format!("key:{it}"), is_done, total));
        futures_util::future::join_all(writers).await;
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| runtime.block_on(write));
        // In this order, a node must take over as soon as it is ready.
        let nodes = &mut nodes;
        let operator = scope.spawn(move || {
            for at in [0, 3, 0, 1, 4, 1, 2, 5, 2] {
                let goal = total.load(Ordering::Relaxed) + 24;
                wait_until("the client writes", || {
                    total.load(Ordering::Relaxed) > goal || writer.is_finished()
                });
                let node = &mut nodes[at];
                node.server.restart(&[&["--admin-port", &node.port.to_string()], OPTIONS].concat());
                wait_until("the node is ready", || node.get("/ready").status == 200);
            }
        });
        let outcome = operator.join();
        is_done.store(true, Ordering::Relaxed);
        outcome.expect("all nodes have restarted");
    });
}
