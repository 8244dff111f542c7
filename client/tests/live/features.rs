//! Transactions, blocking commands, scans, replicas, failover and the client-side cache.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tsubame_client::{Client, Error, ReadFrom, Route, ScanOptions, Slot, Value, commands};

use crate::on_both_servers;
use crate::support::{Cluster, MAX_WAIT, Server};

on_both_servers! {
    transaction_is_atomic,
    changed_watched_key_aborts_the_transaction,
    blocking_command_does_not_delay_other_commands,
    scan_returns_every_key,
    replicas_serve_reads_and_take_over,
    cached_value_is_invalidated_when_it_changes,
}

fn b(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

async fn transaction_is_atomic(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let mut atomic = client.atomic();
    let set = atomic.push(commands::set("{a}1", "x"));
    let wrong = atomic.push(commands::incr("{a}1"));
    let length = atomic.push(commands::rpush("{a}2", ["1", "2"]));
    let mut replies = atomic.run().await.unwrap();
    assert_eq!(replies.take(set).unwrap(), Some(b("OK")));
    assert_eq!(replies.take(wrong).unwrap_err().code(), Some("ERR"));
    assert_eq!(replies.take(length).unwrap(), 2);
    // A command that the server rejects while queueing aborts the whole transaction.
    let mut atomic = client.atomic();
    atomic.push(commands::set("{a}3", "x"));
    atomic.push(client.cmd("NOSUCHCOMMAND").key("{a}3"));
    let error = atomic.run().await.unwrap_err();
    assert!(error.to_string().contains("unknown command"), "{error}");
    assert_eq!(client.get("{a}3").await.unwrap(), None);
    // Other tasks share the connection, but their commands never end up inside the transaction.
    let tasks: Vec<_> = (0..32)
        .map(|task| {
            let client = client.clone();
            tokio::spawn(async move {
                for _ in 0..50 {
                    if task % 2 == 0 {
                        let mut atomic = client.atomic();
                        let a = atomic.push(commands::incr("{a}n"));
                        let b = atomic.push(commands::incr("{a}n"));
                        let mut replies = atomic.run().await.unwrap();
                        assert_eq!(replies.take(a).unwrap() + 1, replies.take(b).unwrap());
                    } else {
                        client.incr("{a}n").await.unwrap();
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(client.get("{a}n").as_::<i64>().await.unwrap(), 16 * 50 * 3);
}

async fn changed_watched_key_aborts_the_transaction(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    client.set("stock", 5).await.unwrap();
    let mut watch = client.watch(["stock"]).await.unwrap();
    assert_eq!(watch.run(commands::get("stock").as_::<i64>()).await.unwrap(), 5);
    watch.push(commands::decr("stock"));
    client.set("stock", 100).await.unwrap();
    assert!(matches!(watch.exec().await, Err(Error::Aborted)));
    let mut watch = client.watch(["stock"]).await.unwrap();
    let left = watch.push(commands::decr("stock"));
    assert_eq!(watch.exec().await.unwrap().take(left).unwrap(), 99);
    assert_eq!(client.stats().exclusive_dials, 1, "the connection should be reused");
    // A dropped watch does not affect the next user of the connection.
    drop(client.watch(["stock"]).await.unwrap());
    client.incr("stock").await.unwrap();
    let mut watch = client.watch(["other"]).await.unwrap();
    watch.push(commands::set("other", 1));
    watch.exec().await.unwrap();
    let mut foreign = client.watch(["{a}"]).await.unwrap();
    assert!(matches!(foreign.run(commands::get("{b}")).await, Err(Error::CrossSlot)));
    // With concurrent transactions, each increment is applied exactly once.
    client.set("stock", 0).await.unwrap();
    let tasks: Vec<_> = (0..8)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move {
                for _ in 0..10 {
                    loop {
                        let mut watch = client.watch(["stock"]).await.unwrap();
                        let n: i64 = watch.run(commands::get("stock").as_()).await.unwrap();
                        watch.push(commands::set("stock", n + 1));
                        match watch.exec().await {
                            Ok(_) => break,
                            Err(Error::Aborted) => {}
                            Err(error) => panic!("{error}"),
                        }
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(client.get("stock").as_::<i64>().await.unwrap(), 80);
}

async fn blocking_command_does_not_delay_other_commands(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.blocking().blpop(["{q}a", "{q}b"], 0).await }
    });
    for n in 0..100 {
        client.set(format!("{{q}}{n}"), n).await.unwrap();
    }
    client.rpush("{q}b", ["job"]).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), Some((b("{q}b"), b("job"))));
    let start = Instant::now();
    assert_eq!(client.blocking().blpop(["{q}a"], 0.2).await.unwrap(), None);
    // Servers count whole milliseconds from a cached time, so allow a small margin.
    assert!(start.elapsed() >= Duration::from_millis(195), "{:?}", start.elapsed());
    // On a shared connection, a blocking command is rejected before it is sent.
    assert!(matches!(client.cmd("BLPOP").arg("q").arg(0).await, Err(Error::NoRoute(_))));
    // Dropping the future also unblocks the client on the server.
    let blocking = client.blocking();
    let call = blocking.blpop(["{q}a"], 0);
    assert!(tokio::time::timeout(Duration::from_millis(100), call).await.is_err());
    let blocked = || {
        cluster.servers.iter().any(|s| !s.call(&["INFO", "clients"]).contains("blocked_clients:0"))
    };
    let deadline = Instant::now() + MAX_WAIT;
    while blocked() {
        assert!(Instant::now() < deadline, "the client is still blocked on the server");
    }
    client.rpush("{q}a", ["kept"]).await.unwrap();
    assert_eq!(client.llen("{q}a").await.unwrap(), 1);
    let timeout = client.blocking().timeout(Duration::from_millis(50)).blpop(["{q}c"], 0).await;
    assert!(matches!(timeout, Err(Error::Timeout { sent: true })), "{timeout:?}");
}

async fn scan_returns_every_key(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let mut batch = client.batch();
    for n in 0..2000 {
        batch.push(commands::set(format!("key:{n}"), n));
    }
    batch.run().await.all::<()>().unwrap();
    client.rpush("list", ["x"]).await.unwrap();
    let all: HashSet<Bytes> = client.scan().all().await.unwrap().into_iter().collect();
    assert_eq!(all.len(), 2001);
    let some = ScanOptions::new().matching("key:1*").count(1000);
    let some: HashSet<Bytes> = client.scan_with(some).all().await.unwrap().into_iter().collect();
    assert_eq!(some.len(), 1111);
    let lists = client.scan_with(ScanOptions::new().of_type("list")).all().await.unwrap();
    assert_eq!(lists, [b("list")]);
    let single = Server::start(binary, &[]);
    let client = Client::connect(&single.addr()).await.unwrap();
    client.set("a", 1).await.unwrap();
    assert_eq!(client.scan().all().await.unwrap(), [b("a")]);
}

/// Reads go to replicas if configured. When a primary fails, the client finds the promoted replica.
async fn replicas_serve_reads_and_take_over(binary: &Path) {
    let Some(mut cluster) = Cluster::start_with_replicas(binary, 3) else {
        return eprintln!("skipped: the replicas did not start");
    };
    let client = cluster
        .builder()
        .read_from(ReadFrom::Replica)
        // Exercises the lag parser: if it failed, no replica would be used.
        .replica_lag_max(1 << 20)
        .unavailable_wait(MAX_WAIT)
        .connect()
        .await
        .unwrap();
    assert_eq!(client.topology().nodes().len(), 6);
    client.set("k", 7).await.unwrap();
    let deadline = Instant::now() + MAX_WAIT;
    while client.get("k").await.unwrap() != Some(b("7")) {
        assert!(Instant::now() < deadline, "not replicated");
    }
    let deadline = Instant::now() + MAX_WAIT;
    while client.stats().replica_reads == 0 {
        client.get("k").await.unwrap();
        assert!(
            Instant::now() < deadline,
            "no replica is within the lag limit: {:?}",
            client.stats()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(client.get("k").await.unwrap(), Some(b("7")));
    assert_eq!(client.stats().moved, 0, "the replica connection should have sent READONLY");
    let topology = client.topology();
    let shard = topology.shard_of(Slot::of(b"k")).unwrap();
    let (old, replica) = (shard.primary, shard.replicas[0]);
    let (old, replica) = (topology.nodes()[old].addr.port(), topology.nodes()[replica].addr.port());
    cluster.servers.iter_mut().find(|server| server.port == old).unwrap().kill();
    // The command waits for the promotion. It may be written before the disconnect is detected, so
    // it is marked idempotent to allow a retry.
    client.set("k", 8).idempotent().await.unwrap();
    let now = client.topology();
    let shard = now.shard_of(Slot::of(b"k")).unwrap();
    assert_eq!(now.nodes()[shard.primary].addr.port(), replica);
    let value = client.get("k").read_from(ReadFrom::Primary).await.unwrap();
    assert_eq!(value, Some(b("8")));
    let stats = client.stats();
    assert!(stats.topology_requests <= 3 + 15, "{stats:?}");
}

/// Invariant I20 with real servers: an acknowledged write soon becomes visible through another
/// client's cache.
async fn cached_value_is_invalidated_when_it_changes(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let Some(client) = cluster.caching_client().await else { return };
    let other = cluster.client().await;
    let cached = client.cached(100 * MAX_WAIT);
    for key in ["a", "b", "c"] {
        other.set(key, 0).await.unwrap();
        assert_eq!(cached.get(key).await.unwrap(), Some(b("0")));
        assert_eq!(cached.get(key).await.unwrap(), Some(b("0")));
    }
    assert_eq!((client.stats().cache_misses, client.stats().cache_hits), (3, 3));
    for n in 1..50 {
        for key in ["a", "b", "c"] {
            other.set(key, n).await.unwrap();
            let deadline = Instant::now() + MAX_WAIT;
            while cached.get(key).await.unwrap() != Some(b(&n.to_string())) {
                assert!(Instant::now() < deadline, "{key} stays stale");
                tokio::task::yield_now().await;
            }
        }
    }
    assert!(client.stats().cache_invalidations >= 100, "{:?}", client.stats());
    // A missing key and an error.
    assert_eq!(cached.get("missing").await.unwrap(), None);
    other.rpush("list", ["x"]).await.unwrap();
    for _ in 0..2 {
        assert_eq!(cached.get("list").await.unwrap_err().code(), Some("WRONGTYPE"));
    }
    // Other read commands are cached too, but writes are not.
    other.hset("h", [("f", 1)]).await.unwrap();
    assert_eq!(cached.run(commands::hget("h", "f")).await.unwrap(), Some(b("1")));
    other.del(["h"]).await.unwrap();
    let deadline = Instant::now() + MAX_WAIT;
    while cached.run(commands::hget("h", "f")).await.unwrap().is_some() {
        assert!(Instant::now() < deadline);
    }
    assert_eq!(cached.run(commands::incr("n")).await.unwrap(), 1);
    assert_eq!(cached.run(commands::incr("n")).await.unwrap(), 2);
    // Replies that change without a write are not cached, nor are explicitly routed commands.
    let hits = client.stats().cache_hits;
    for _ in 0..2 {
        assert_eq!(cached.run(commands::ttl("b")).await.unwrap(), -1);
        let anywhere = Route::Slot(Slot::of(b"b"));
        assert_eq!(cached.run(commands::get("b").on(anywhere)).await.unwrap(), Some(b("49")));
    }
    assert_eq!(client.stats().cache_hits, hits);
    // Losing a connection invalidates the values that were read on it.
    let hits = client.stats().cache_hits;
    cluster.servers.iter().for_each(|server| {
        server.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    cached.get("a").await.unwrap();
    assert_eq!(client.stats().cache_hits, hits);
    // A flush invalidates the cache.
    assert!(matches!(client.cmd("GET").arg("b").await.unwrap(), Value::Bulk(_)));
    cached.get("b").await.unwrap();
    other.flushall().await.unwrap();
    let deadline = Instant::now() + MAX_WAIT;
    while cached.get("b").await.unwrap().is_some() {
        assert!(Instant::now() < deadline, "stale after a flush");
    }
}
