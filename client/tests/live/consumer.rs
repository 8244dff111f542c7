//! Invariant I25: at-least-once delivery by a consumer.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tsubame_client::streams::{Consumer, ConsumerEvent, Delivery, Origin};
use tsubame_client::{Client, Error, Mode};

use crate::on_both_servers;
use crate::streams::{id, start_with_entries};
use crate::support::{Cluster, MAX_WAIT, Server};

on_both_servers! {
    pending_then_idle_then_new_entries_are_delivered,
    entries_that_become_idle_are_claimed_while_waiting,
    only_one_batch_is_requested_at_a_time,
    cancelled_next_loses_and_repeats_nothing,
    entries_of_a_lost_reply_are_delivered,
    deleted_group_is_created_again_without_skipping_entries,
    permanent_and_lasting_errors_are_returned,
    consumer_continues_after_a_failover,
}

const HOUR: Duration = Duration::from_secs(3600);

async fn next(consumer: &mut Consumer) -> tsubame_client::Result<ConsumerEvent> {
    timeout(MAX_WAIT, consumer.next()).await.expect("no event arrived")
}

async fn expect_entry(consumer: &mut Consumer, ms: u64, origin: Origin) -> Delivery {
    match next(consumer).await.unwrap() {
        ConsumerEvent::Entry(it) if (it.entry.id, it.origin) == (id(ms), origin) => it,
        other => panic!("expected entry {ms} as {origin:?}, got {other:?}"),
    }
}

async fn expect_deleted(consumer: &mut Consumer, ms: u64) {
    let event = next(consumer).await.unwrap();
    assert!(matches!(event, ConsumerEvent::Deleted(deleted) if deleted == id(ms)), "{event:?}");
}

/// Polls `consumer` until `server` reports a blocked client, and then cancels the call.
async fn poll_until_blocked(consumer: &mut Consumer, server: &Server) {
    let blocked = async {
        while !server.call(&["INFO", "clients"]).contains("\nblocked_clients:1") {
            sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::select! {
        event = next(consumer) => panic!("unexpected {event:?}"),
        () = blocked => {}
    }
}

/// Makes a pending entry look as if `owner` had received it long ago.
async fn make_idle(client: &Client, owner: &str, ms: u64) {
    assert_eq!(client.xclaim("x", "g", owner, 0, id(ms)).time(1).await.unwrap().len(), 1);
}

async fn pending_ids(client: &Client) -> Vec<u64> {
    let pending = client.xpending_range("x", "g", "-", "+", 100).await.unwrap();
    pending.iter().map(|entry| entry.id.ms).collect()
}

async fn pending_then_idle_then_new_entries_are_delivered(binary: &Path) {
    let (_server, client) = start_with_entries(binary, 9).await;
    client.xgroup_create("x", "g", 0).await.unwrap();
    client.xreadgroup("g", "other", ("x", ">")).count(4).await.unwrap();
    client.xreadgroup("g", "me", ("x", ">")).count(4).await.unwrap();
    for ms in [1, 3, 4] {
        make_idle(&client, "other", ms).await;
    }
    client.xdel("x", [id(3), id(5), id(6)]).await.unwrap();

    let builder = client.consumer("x", "g", "me").batch_size(2).claim_idle(HOUR).start_at_end();
    let mut consumer = builder.start().await.unwrap();
    expect_deleted(&mut consumer, 5).await;
    expect_deleted(&mut consumer, 6).await;
    assert_eq!(pending_ids(&client).await, [1, 2, 3, 4, 7, 8]);
    expect_entry(&mut consumer, 7, Origin::Pending).await.ack().await.unwrap();
    expect_entry(&mut consumer, 8, Origin::Pending).await;
    expect_entry(&mut consumer, 1, Origin::Claimed).await;
    expect_deleted(&mut consumer, 3).await;
    expect_entry(&mut consumer, 4, Origin::Claimed).await;
    let delivery = expect_entry(&mut consumer, 9, Origin::New).await;
    assert_eq!(delivery.entry.get("n").unwrap(), "9");
    consumer.ack(&[id(1), id(4)]).await.unwrap();
    assert_eq!(pending_ids(&client).await, [2, 8, 9]);
}

async fn entries_that_become_idle_are_claimed_while_waiting(binary: &Path) {
    let (server, client) = start_with_entries(binary, 1).await;
    let builder = client.consumer("x", "g", "me").claim_idle(HOUR);
    let mut consumer = builder.claim_interval(Duration::from_millis(20)).start().await.unwrap();
    expect_entry(&mut consumer, 1, Origin::New).await;
    poll_until_blocked(&mut consumer, &server).await;
    make_idle(&client, "other", 1).await;
    expect_entry(&mut consumer, 1, Origin::Claimed).await;
}

async fn only_one_batch_is_requested_at_a_time(binary: &Path) {
    let (_server, client) = start_with_entries(binary, 9).await;
    let builder = client.consumer("x", "g", "me").batch_size(3).claim_idle(Duration::MAX);
    let mut consumer = builder.start_after(id(1)).start().await.unwrap();
    for (ms, pending) in [(2, 3), (3, 3), (4, 3), (5, 6)] {
        expect_entry(&mut consumer, ms, Origin::New).await;
        assert_eq!(pending_ids(&client).await.len(), pending);
    }
}

async fn cancelled_next_loses_and_repeats_nothing(binary: &Path) {
    let (server, client) = start_with_entries(binary, 1).await;
    let mut consumer = client.consumer("x", "g", "me").claim_idle(HOUR).start().await.unwrap();
    expect_entry(&mut consumer, 1, Origin::New).await;
    poll_until_blocked(&mut consumer, &server).await;
    client.xadd("x", id(2), ("n", 2)).await.unwrap();
    // The consumer and its futures can be moved to another task.
    let task = async move { expect_entry(&mut consumer, 2, Origin::New).await.ack().await };
    tokio::spawn(task).await.unwrap().unwrap();
}

/// Starts a proxy for `server` that closes a connection instead of forwarding the first reply that
/// contains `!`. Returns its address.
async fn start_lossy_proxy(server: &Server) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, target) = (listener.local_addr().unwrap(), server.addr());
    let has_dropped = Arc::new(AtomicBool::new(false));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(&target).await.unwrap();
            let has_dropped = has_dropped.clone();
            tokio::spawn(async move {
                let (mut from_client, mut to_client) = client.split();
                let (mut from_server, mut to_server) = server.split();
                let replies = async {
                    let mut buffer = [0; 4096];
                    while let Ok(len @ 1..) = from_server.read(&mut buffer).await {
                        let reply = &buffer[..len];
                        if reply.contains(&b'!') && !has_dropped.swap(true, Ordering::Relaxed) {
                            break;
                        }
                        let _ = to_client.write_all(reply).await;
                    }
                };
                tokio::select! {
                    _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
                    () = replies => {}
                }
            });
        }
    });
    addr.to_string()
}

async fn entries_of_a_lost_reply_are_delivered(binary: &Path) {
    let (server, client) = start_with_entries(binary, 0).await;
    let builder = Client::builder().seed(&start_lossy_proxy(&server).await).unwrap();
    let proxied = builder.mode(Mode::Standalone).timeout(MAX_WAIT).connect().await.unwrap();
    let mut consumer = proxied.consumer("x", "g", "me").claim_idle(HOUR).start().await.unwrap();
    client.xadd("x", id(1), ("n", "!")).await.unwrap();
    expect_entry(&mut consumer, 1, Origin::Pending).await;
    client.xadd("x", id(2), ("n", 2)).await.unwrap();
    expect_entry(&mut consumer, 2, Origin::New).await;
}

async fn deleted_group_is_created_again_without_skipping_entries(binary: &Path) {
    let (server, client) = start_with_entries(binary, 1).await;
    let mut consumer = client.consumer("x", "g", "me").start_at_end().start().await.unwrap();
    poll_until_blocked(&mut consumer, &server).await;
    client.xgroup_destroy("x", "g").await.unwrap();
    client.xadd("x", id(2), ("n", 2)).await.unwrap();
    expect_entry(&mut consumer, 2, Origin::New).await;
    poll_until_blocked(&mut consumer, &server).await;
    client.del("x").await.unwrap();
    client.xadd("x", id(3), ("n", 3)).await.unwrap();
    expect_entry(&mut consumer, 3, Origin::New).await;
}

async fn permanent_and_lasting_errors_are_returned(binary: &Path) {
    let (mut server, client) = start_with_entries(binary, 0).await;
    let builder = client.consumer("x", "g", "me").retry_timeout(HOUR);
    for invalid in [builder.clone().batch_size(0), builder.clone().claim_interval(Duration::ZERO)] {
        assert!(matches!(invalid.start().await, Err(Error::Config(_))));
    }
    let mut consumer = builder.clone().start().await.unwrap();
    client.set("x", "text").await.unwrap();
    assert_eq!(builder.clone().start().await.unwrap_err().code(), Some("WRONGTYPE"));
    assert_eq!(next(&mut consumer).await.unwrap_err().code(), Some("WRONGTYPE"));
    client.del("x").await.unwrap();
    client.xadd("x", id(1), ("n", 1)).await.unwrap();
    expect_entry(&mut consumer, 1, Origin::New).await;

    let mut consumer = builder.retry_timeout(Duration::from_millis(1)).start().await.unwrap();
    server.kill();
    assert!(next(&mut consumer).await.unwrap_err().is_retryable());
}

async fn consumer_continues_after_a_failover(binary: &Path) {
    let mut cluster = Cluster::start_with_replicas(binary, 1).expect("no replica started");
    let client = cluster.client().await;
    let mut consumer = client.consumer("x", "g", "me").claim_idle(HOUR).start().await.unwrap();
    client.xadd("x", id(1), ("n", 1)).await.unwrap();
    client.xadd("x", id(2), ("n", 2)).await.unwrap();
    expect_entry(&mut consumer, 1, Origin::New).await.ack().await.unwrap();
    expect_entry(&mut consumer, 2, Origin::New).await;
    // The replica has all earlier writes once it has this one.
    client.set("{x}marker", 1).await.unwrap();
    let replicated = async {
        while !cluster.servers[1].call(&["DBSIZE"]).starts_with(":2") {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(MAX_WAIT, replicated).await.unwrap();

    poll_until_blocked(&mut consumer, &cluster.servers[0]).await;
    cluster.servers[0].kill();
    assert!(cluster.servers[1].call(&["CLUSTER", "FAILOVER", "TAKEOVER"]).starts_with("+OK"));
    expect_entry(&mut consumer, 2, Origin::Pending).await.ack().await.unwrap();
    poll_until_blocked(&mut consumer, &cluster.servers[1]).await;
    client.xadd("x", id(3), ("n", 3)).await.unwrap();
    expect_entry(&mut consumer, 3, Origin::New).await;
    assert_eq!(pending_ids(&client).await, [3]);
}
