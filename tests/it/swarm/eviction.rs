//! Checks that a server evicts no more than the growth of its data explains.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::deployment::{
    Deployment, HEADROOM_BYTES, Router, call_once, command, eventually, expect_ok, info,
    set_limits, settled_memory, text,
};
use super::plan::{Feature, Plan};
use super::workload;
use crate::memory::compact::record;
use crate::memory::fits_again::{Mixture, run_all};
use crate::support::{Client, Reply, Server, wait_until};

/// The buffers of a synchronization count up to about a megabyte each.
const SYNC_HEADROOM_BYTES: u64 = 3_000_000;

/// A value of this many members of 10 KB is twice as large as that headroom.
const MEMBERS: usize = 600;

/// Overwrites a large value during a stalled full synchronization. The data does not grow, so
/// nothing may be evicted.
pub(super) fn check_overwrites(plan: &Plan, deployment: &Deployment<'_>, rng: &mut StdRng) {
    let (mut router, key) = (Router::new(&deployment.addresses()), plan.key(0, "large"));
    let name = *["HSET", "ARSET", "JSON.SET"].choose(rng).expect("some");
    let write = |router: &mut Router, version: &str| {
        for member in 0..MEMBERS {
            let at = if name == "JSON.SET" { format!("$.m{member}") } else { member.to_string() };
            router.call(0, command![name, key, at, format!("{:?}", version.repeat(10_000))]);
        }
    };
    if plan.is_tiered() {
        delete_cache(plan, &mut router);
    }
    workload::prefill_cache(plan, &deployment.addresses());
    if name == "JSON.SET" {
        router.call(0, command![name, key, "$", "{}"]);
    }
    write(&mut router, "a");
    let port = router.owner(0);
    expect_ok(port, "CONFIG SET rdbcompression no repl-backlog-size 16384");
    // The fillers stall the snapshot. The server does not count them while a snapshot shares them,
    // so their size is added here.
    let (fillers, mut limit) =
        (plan.keys(0, "filler", 30), settled_memory(port) + SYNC_HEADROOM_BYTES);
    for key in &fillers {
        router.call(0, command!["SETRANGE", key, (2 << 20) - 1, "x"]);
        let usage = router.call(0, command!["MEMORY", "USAGE", key]).to_string();
        limit += usage[1..].parse::<u64>().expect("a number");
    }
    let mut replica = Client::connect(port).expect("the server runs");
    replica.call(&["REPLCONF", "capa", "eof"]);
    replica.call(&["REPLCONF", "version", "9.0.0"]);
    replica.send(&["SYNC"]).expect("the server runs");
    wait_until("the synchronization begins", || replica.has_reply());
    let evicted = evicted_keys(port);
    expect_ok(port, &format!("CONFIG SET maxmemory {limit}"));
    write(&mut router, "b");
    assert_eq!(evicted_keys(port), evicted, "{name} has evicted keys");
    expect_ok(port, "CONFIG SET maxmemory 0");
    router.call(0, [command!["DEL", key], fillers].concat());
}

/// Builds an index again and rewrites its documents, which takes several times the headroom of a
/// server for a moment. The data does not grow, so nothing may be evicted.
pub(super) fn check_indexing(plan: &Plan, deployment: &Deployment<'_>) {
    if !plan.has(Feature::Search) {
        return;
    }
    let (mut router, prefix) = (Router::new(&deployment.addresses()), plan.key(0, "words:"));
    let write = |router: &mut Router, version: &str| {
        router.call(0, command!["FT.CREATE", "words", "PREFIX", 1, prefix, "SCHEMA", "t", "TEXT"]);
        for number in 0..10 {
            let words = String::from_iter((0..5000).map(|it| format!("{it}{version}{number} ")));
            router.call(0, command!["HSET", format!("{prefix}{number}"), "t", words]);
        }
        let found = router.call(0, command!["FT.SEARCH", "words", "*", "LIMIT", 0, 0]);
        assert_eq!(found.to_string(), "[:10]");
    };
    workload::prefill_cache(plan, &deployment.addresses());
    write(&mut router, "a");
    let port = router.owner(0);
    let (evicted, limit) = (evicted_keys(port), settled_memory(port) + HEADROOM_BYTES);
    expect_ok(port, &format!("CONFIG SET maxmemory {limit}"));
    router.call(0, command!["FT.DROPINDEX", "words"]);
    write(&mut router, "b");
    assert_eq!(evicted_keys(port), evicted, "indexing has evicted keys");
    expect_ok(port, "CONFIG SET maxmemory 0");
    router.call(0, command!["FT.DROPINDEX", "words", "DD"]);
}

/// Lets a client exceed the budget for unsent replies. Nothing may be evicted, and it gets them all.
pub(super) fn check_unsent_replies(plan: &Plan, deployment: &Deployment<'_>) {
    const READS: usize = 50;
    let (mut router, key) = (Router::new(&deployment.addresses()), plan.key(0, "backlog"));
    if plan.is_tiered() {
        delete_cache(plan, &mut router);
    }
    workload::prefill_cache(plan, &deployment.addresses());
    (0..20).for_each(|_| _ = router.call(0, command!["RPUSH", key, "x".repeat(50_000)]));
    let port = router.owner(0);
    let (evicted, limit) = (evicted_keys(port), settled_memory(port) + SYNC_HEADROOM_BYTES);
    expect_ok(port, &format!("CONFIG SET maxmemory {limit}"));
    let mut reader = Client::connect(port).expect("the server runs");
    (0..READS).for_each(|_| reader.send(&["LRANGE", &key, "0", "-1"]).expect("the server runs"));
    let number = |name| info(port, name).parse::<u64>().expect("INFO has the field");
    wait_until("the replies pile up", || number("mem_temporary_replies") > 30 << 20);
    router.call(0, command!["LSET", key, 0, "y"]);
    (0..READS)
        .for_each(|_| assert!(matches!(reader.read(), Ok(Reply::Array(it)) if it.len() == 20)));
    assert_eq!(evicted_keys(port), evicted, "replies have evicted keys");
    expect_ok(port, "CONFIG SET maxmemory 0");
    router.call(0, command!["DEL", key]);
}

/// Writes values that fit only if they are compressed. Nothing may be evicted. They stay for the
/// checks of the files.
pub(super) fn check_compression(plan: &Plan, deployment: &Deployment<'_>, rng: &mut StdRng) {
    if plan.is_tiered() {
        return;
    }
    workload::prefill_cache(plan, &deployment.addresses());
    let mut router = Router::new(&deployment.addresses());
    router.call(0, command!["DEL", plan.key(0, "mixed:0")]);
    let (port, mixture) = (router.owner(0), Mixture::random(rng, &plan.key(0, "mixed:"), 12 << 20));
    let (evicted, limit) = (evicted_keys(port), (settled_memory(port) + (6 << 20)) / 4 * 5);
    expect_ok(port, &format!("CONFIG SET maxmemory {limit}"));
    run_all(&mut Client::connect(port).expect("the server runs"), &mixture.writes);
    assert_eq!(evicted_keys(port), evicted, "compressible values have evicted keys");
    expect_ok(port, "CONFIG SET maxmemory 0");
}

/// Turns a node into a cache that overflows: first without lookups, so that it stops compressing,
/// and then with them. Meanwhile it saves and a new replica synchronizes. This deletes the keys of
/// the workload.
pub(super) fn check_full_cache(plan: &Plan, deployment: &mut Deployment<'_>, rng: &mut StdRng) {
    const BATCH: usize = 500;
    if plan.is_tiered() {
        return;
    }
    if plan.is_cluster() {
        // A primary that has restarted waits for its replicas.
        deployment.replicas().into_iter().for_each(|(replica, _)| deployment.start_again(replica));
        deployment.wait_until_stable();
    }
    let (mut router, key) =
        (Router::new(&deployment.addresses()), |n| plan.key(0, &format!("page:{n}")));
    router.call(0, command!["DEL", key(0)]);
    let (port, policy) =
        (router.owner(0), ["allkeys-lru", "allkeys-lfu"].choose(rng).expect("some"));
    expect_ok(port, "FLUSHALL SYNC");
    // A database loses its protection only explicitly.
    set_limits(port, "0 evict all");
    set_limits(port, "");
    expect_ok(port, &format!("CONFIG SET maxmemory-policy {policy} repl-backlog-size 16384"));
    let (evicted, limit) = (evicted_keys(port), settled_memory(port) + (2 << 20));
    expect_ok(port, &format!("CONFIG SET maxmemory {limit}"));
    let (mut written, value) = (0, |n| String::from_iter((n..n + 4).map(record)));
    let mut send = |commands: Vec<_>| {
        eventually(|| {
            let replies = router.send_to(port, &commands).ok_or("no connection")?;
            match replies.iter().find(|it| matches!(it, Reply::Error(_))).map(Reply::to_string) {
                Some(error) if error.starts_with("-OOM") => panic!(
                    "{error} after {} evictions: {:?}",
                    evicted_keys(port),
                    call_once(port, "INFO memory keyspace").map(|it| text(&it))
                ),
                Some(error) => Err(error),
                None => Ok(replies),
            }
        })
    };
    let replica = Server::start(&["--threads", "2", "--enable-debug-command", "yes"]);
    for (goal, looks_up) in [(5000, false), (7000, false), (9000, true)] {
        while evicted_keys(port) < evicted + goal {
            let numbers = written..written + BATCH;
            written = numbers.end;
            assert!(written < 200 * BATCH, "the cache does not overflow");
            send(numbers.clone().map(|n| command!["SET", key(n), value(n)]).collect());
            if looks_up {
                let replies = send(numbers.clone().map(|n| command!["GET", key(n)]).collect());
                let found = Vec::from_iter(
                    numbers.zip(replies).filter(|it| matches!(it.1, Reply::Bulk(_))),
                );
                assert!(
                    !found.is_empty() && found.iter().all(|(n, reply)| text(reply) == value(*n))
                );
            }
        }
        if goal == 5000 {
            call_once(port, "BGSAVE SCHEDULE");
            expect_ok(replica.port, &format!("REPLICAOF 127.0.0.1 {port}"));
        }
    }
    expect_ok(port, "CONFIG SET maxmemory 0");
    // A digest stops the workers, so polling it would starve the snapshot of a slow server.
    wait_until("the replica is linked", || info(replica.port, "master_link_status") == "up");
    let digest = |port| call_once(port, "DEBUG DIGEST").expect("the server runs");
    wait_until("the replica has the same keys", || digest(replica.port) == digest(port));
}

/// The workload can fill the device of tiered storage beyond its fill level, which rightly evicts small
/// values. Those of [`workload::prefill_cache`] are too large for it, so only `maxmemory` evicts them.
fn delete_cache(plan: &Plan, router: &mut Router) {
    for group in 0..plan.groups {
        router.call(
            group,
            [command!["DEL"], plan.keys(group, "cache", workload::CACHE_KEYS)].concat(),
        );
    }
}

fn evicted_keys(port: u16) -> u64 {
    info(port, "evicted_keys").parse().expect("INFO has the counter")
}
