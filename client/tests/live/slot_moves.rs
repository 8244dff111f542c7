//! Tests subscriptions and caching while slots move between real servers.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tsubame_client::{Error, Event, Result, Slot};

use crate::on_both_servers;
use tsubame_client_testing::servers::valkey;

use crate::support::{Cluster, MAX_WAIT};

on_both_servers! {
    sharded_subscription_reports_gaps_when_its_slot_moves,
    a_cache_stays_coherent_while_its_slot_moves,
}

/// Returns the ports of the slot's current and next owner in `round`.
fn source_and_target_ports(cluster: &Cluster, round: usize) -> (u16, u16) {
    let port = |n: usize| cluster.servers[n % 3].port;
    (port(round), port(round + 1))
}

/// Returns a hash tag whose slot belongs to the first server.
fn hash_tag_on_first_node(cluster: &Cluster, client: &tsubame_client::Client) -> String {
    let topology = client.topology();
    let is_first = |tag: &String| {
        let owner = topology.primary_of(Slot::of(tag.as_bytes())).unwrap();
        topology.nodes()[owner].addr.port() == cluster.servers[0].port
    };
    (0..).map(|n| format!("{{t{n}}}")).find(is_first).unwrap()
}

/// Invariant I19: numbered messages are published while the channel's slot moves. A gap event
/// precedes any missing numbers, and delivery resumes after each move.
async fn sharded_subscription_reports_gaps_when_its_slot_moves(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let channel = format!("{}news", hash_tag_on_first_node(&cluster, &client));
    let slot = Slot::of(channel.as_bytes());
    let mut messages = client.ssubscribe([&channel]).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let publishing = tokio::spawn({
        let (client, channel, stop) = (client.clone(), channel.clone(), stop.clone());
        async move {
            let mut n = 0u64;
            while !stop.load(Ordering::Relaxed) {
                client.spublish(&*channel, n).await.unwrap();
                n += 1;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    });
    let (mut last, mut gap, mut moves, mut missing) = (None, false, 0, 0);
    for round in 0..6 {
        // Receive enough messages to get past all effects of the previous move.
        let mut received = 0;
        while received < 50 {
            match timeout(MAX_WAIT, messages.next()).await.expect("delivery should resume").unwrap()
            {
                Event::Message(message) => {
                    let n: u64 = std::str::from_utf8(&message.payload).unwrap().parse().unwrap();
                    let lost = last.map_or(0, |last: u64| n - last - 1);
                    assert!(
                        lost == 0 || gap,
                        "{lost} messages were lost without a gap event before {n}"
                    );
                    missing += lost;
                    (last, gap, received) = (Some(n), false, received + 1);
                }
                Event::Gap { .. } => gap = true,
                Event::Moved { to } => {
                    moves += 1;
                    assert!(gap, "a move without a gap");
                    assert_eq!(to.port(), source_and_target_ports(&cluster, round).0);
                }
                other => panic!("{other:?}"),
            }
        }
        let (from, to) = source_and_target_ports(&cluster, round);
        cluster.move_slot(slot, from, to, &[]).unwrap();
        // Read until the move is reported, including the messages published before it.
        received = 0;
        while moves <= round && received < 100_000 {
            match timeout(MAX_WAIT, messages.next())
                .await
                .expect("the move should be reported")
                .unwrap()
            {
                Event::Moved { to: port } => {
                    moves += 1;
                    assert_eq!(port.port(), to);
                }
                Event::Gap { .. } => gap = true,
                Event::Message(message) => {
                    let n: u64 = std::str::from_utf8(&message.payload).unwrap().parse().unwrap();
                    let lost = last.map_or(0, |last: u64| n - last - 1);
                    assert!(
                        lost == 0 || gap,
                        "{lost} messages were lost without a gap event before {n}"
                    );
                    (last, gap, received) = (Some(n), false, received + 1);
                }
                other => panic!("{other:?}"),
            }
        }
    }
    stop.store(true, Ordering::Relaxed);
    publishing.await.unwrap();
    eprintln!("{} messages, {missing} missing, {moves} moves", last.unwrap());
    assert_eq!(moves, 6);
}

/// Invariant I20: an acknowledged write by another client soon becomes visible through the cache,
/// even if the key has moved to another server.
async fn a_cache_stays_coherent_while_its_slot_moves(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let Some(client) = cluster.caching_client().await else { return };
    let other = cluster.client().await;
    let cached = client.cached(Duration::from_secs(3600));
    let tag = hash_tag_on_first_node(&cluster, &client);
    let (key, other_key) = (format!("{tag}k"), "still");
    other.set(other_key, "here").await.unwrap();
    let mut n = 0;
    for round in 0..9 {
        let (from, to) = source_and_target_ports(&cluster, round);
        let settle = || cluster.settle(Slot::of(key.as_bytes()), from);
        for _ in 0..3 {
            n += 1;
            retry_until_settled(settle, async || other.set(&*key, n).await).await;
            let deadline = Instant::now() + MAX_WAIT;
            loop {
                let cached_value =
                    retry_until_settled(settle, async || cached.get(&*key).await).await;
                if cached_value.as_ref().is_some_and(|cached_value| *cached_value == n.to_string())
                {
                    break;
                }
                assert!(
                    Instant::now() < deadline,
                    "round {round}: {cached_value:?} instead of {n}"
                );
                if cached_value.is_none() {
                    // Valkey can lose the key when manual moves outpace gossip (8 of 150 parallel
                    // runs).
                    assert_eq!(valkey().as_deref(), Some(binary), "round {round}: the key is gone");
                    if retry_until_settled(settle, async || other.get(&*key).await).await.is_none()
                    {
                        eprintln!("round {round}: the servers have lost the key");
                        retry_until_settled(settle, async || other.set(&*key, n).await).await;
                    }
                }
                tokio::task::yield_now().await;
            }
            assert_eq!(cached.get(other_key).await.unwrap().unwrap(), "here");
        }
        // Make sure that the key is cached when its slot moves. The invalidation of the last write
        // may still have been in flight.
        let (hits, deadline) = (client.stats().cache_hits, Instant::now() + MAX_WAIT);
        while client.stats().cache_hits == hits {
            retry_until_settled(settle, async || cached.get(&*key).await).await;
            assert!(Instant::now() < deadline, "the key is never cached");
        }
        if let Err(reason) = cluster.move_slot(Slot::of(key.as_bytes()), from, to, &[&key]) {
            return eprintln!("skipped: slots can't be moved key by key: {reason}");
        }
    }
}

/// Runs `request`, and calls `settle` and retries after a redirection loop. When manual moves
/// outpace gossip, a stale claim can arrive after `CLUSTER SETSLOT` and leave the slot without an
/// owner.
async fn retry_until_settled<T: Debug>(
    settle: impl Fn(),
    request: impl AsyncFn() -> Result<T>,
) -> T {
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        match request().await {
            Err(Error::TooManyRedirects { .. }) if Instant::now() < deadline => {
                settle();
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            result => return result.unwrap(),
        }
    }
}
