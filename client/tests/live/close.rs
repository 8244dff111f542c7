//! Tests the graceful shutdown of a client (invariant I26).

use std::path::Path;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::timeout;
use tsubame_client::{Client, Error, Route, commands};

use crate::on_both_servers;
use crate::support::{MAX_WAIT, Server, wait_until};

on_both_servers! {
    requests_in_flight_finish_and_nothing_remains,
    blocking_command_without_a_timeout_does_not_prevent_closing,
}

async fn requests_in_flight_finish_and_nothing_remains(binary: &Path) {
    let server = Server::start(binary, &[]);
    let builder = Client::builder().seed(&server.addr()).unwrap();
    let client = builder.timeout(MAX_WAIT).unresponsive_after(MAX_WAIT).connect().await.unwrap();
    let mut news = client.subscribe("news").await.unwrap();
    let mut events = client.topology_events();
    let blocked = tokio::spawn({
        let client = client.clone();
        async move { client.blocking().blpop(["jobs"], 0).await }
    });
    wait_until("BLPOP blocks", async || server.reports("blocked_clients:1")).await;
    // The pause keeps the writes in flight.
    server.call(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    let mut batch = client.batch();
    batch.push(commands::incr("n"));
    let mut atomic = client.atomic();
    atomic.push(commands::incr("n"));
    let release = async {
        let refused = client.ping().on(Route::AnyPrimary).await;
        assert!(matches!(refused, Err(Error::Closed)), "{refused:?}");
        server.call(&["CLIENT", "UNPAUSE"]);
        server.call(&["RPUSH", "jobs", "last"]);
    };
    let single = client.incr("n").into_future();
    let (single, batch, atomic, (), ()) =
        tokio::join!(biased; single, batch.run(), atomic.run(), client.close(), release);
    assert_eq!(single.unwrap(), 1);
    assert_eq!(batch.all::<i64>().unwrap(), [2]);
    assert_eq!(atomic.unwrap().all::<i64>().unwrap(), [3]);
    assert_eq!(blocked.await.unwrap().unwrap().unwrap().1, "last");
    assert_eq!(timeout(MAX_WAIT, news.next()).await.unwrap(), None);
    assert_eq!(timeout(MAX_WAIT, events.next()).await.unwrap(), None);
    // The remaining connection is the one that sends INFO.
    wait_until("the connections are closed", async || server.reports("connected_clients:1")).await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    wait_until("the tasks have ended", async || tasks() == 0).await;
    client.close().await;
}

async fn blocking_command_without_a_timeout_does_not_prevent_closing(binary: &Path) {
    let server = Server::start(binary, &[]);
    let builder = Client::builder().seed(&server.addr()).unwrap();
    let client = builder.timeout(Duration::from_millis(200)).connect().await.unwrap();
    let blocked = tokio::spawn({
        let client = client.clone();
        async move { client.blocking().blpop(["jobs"], 0).await }
    });
    wait_until("BLPOP blocks", async || server.reports("blocked_clients:1")).await;
    timeout(MAX_WAIT, client.close()).await.unwrap();
    let result = timeout(MAX_WAIT, blocked).await.unwrap().unwrap();
    assert!(matches!(result, Err(Error::Timeout { sent: true })), "{result:?}");
    wait_until("the connections are closed", async || server.reports("connected_clients:1")).await;
}
