//! Tests for active defragmentation, and for huge pages after deletions.

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Reply, Server, UNCOMPRESSED, wait_until};

const OPTIONS: &[&str] =
    &["--threads", "2", "--enable-debug-command", "yes", "--busy-reply-threshold", "600000"];

fn start(options: &[&str]) -> Server {
    Server::start(&[OPTIONS, UNCOMPRESSED, &["--active-defrag-cycle-max", "75"], options].concat())
}

fn number(client: &mut Client, field: &str) -> u64 {
    info(client, "everything", field).parse().expect("the field is a number")
}

/// Runs `body` for each `i` from 1 to `count`.
fn repeat(client: &mut Client, count: usize, body: &str) {
    let script = format!("local c = redis.call for i = 1, {count} do {body} end");
    assert_eq!(client.call(&["EVAL", &script, "0"]).to_string(), "$-1", "{body}");
}

/// Waits until forced defragmentation has visited `keys` keys several times.
fn wait_for_passes(client: &mut Client, keys: u64) {
    let target = number(client, "active_defrag_key_hits") + 3 * keys;
    wait_until("several passes end", || number(client, "active_defrag_key_hits") >= target);
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn cron_is_faster_while_a_full_cache_turns_over() {
    let limit = ["--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru"];
    let server = Server::start(&[OPTIONS, UNCOMPRESSED, &limit].concat());
    let (client, value, mut keys) = (&mut server.client(), "x".repeat(100_000), 0..);
    wait_until("the cron is faster", || {
        keys.by_ref().take(20).for_each(|n| _ = client.call(&["SET", &n.to_string(), &value]));
        number(client, "hz") == 30
    });
    assert_eq!(number(client, "configured_hz"), 10);
    wait_until("the cron is normal again", || number(client, "hz") == 10);
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn default_settings_reclaim_memory_after_deletions() {
    let server = Server::start(&[OPTIONS, UNCOMPRESSED].concat());
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG POPULATE 20000 k 3000", "+OK")]);
    repeat(client, 20000, "if i % 10 > 0 then c('DEL', 'k:' .. i) end");
    // Without defragmentation, about 18 MB stay in slabs.
    wait_until("the slabs are released", || {
        number(client, "active_defrag_hits") > 0
            && number(client, "active_defrag_running") == 0
            && number(client, "allocator_frag_bytes") < 6 << 20
    });
    assert!(number(client, "active_defrag_key_hits") > 0);
    assert!(number(client, "total_active_defrag_time") > 0);
    assert_eq!(number(client, "current_active_defrag_time"), 0);
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
#[cfg_attr(feature = "jemalloc", ignore = "slow")]
fn memory_of_every_type_is_reclaimed() {
    // Each body creates element `i` in key `k`. Every eighth element goes to the key that is kept.
    let bodies = [
        "c('HSET', k .. i, 'f', pad)",
        "c('HSET', k, i, pad)",
        "c('SADD', k, i .. pad)",
        "c('ZADD', k, i, i .. pad)",
        "c('RPUSH', k, pad)",
        "c('XADD', k, '*', 'f', pad)",
    ];
    let server = start(&[
        "--activedefrag",
        "no",
        "--active-defrag-ignore-bytes",
        "1",
        "--active-defrag-threshold-lower",
        "0",
        "--active-defrag-threshold-upper",
        "0",
        "--hash-max-listpack-value",
        "1000",
        "--list-max-listpack-size",
        "1",
        "--stream-node-max-entries",
        "1",
    ]);
    let client = &mut server.client();
    for body in bodies {
        assert_replies(client, &[("FLUSHALL SYNC", "+OK"), ("SELECT 9", "+OK")]);
        let key = "local k, pad = i % 8 == 0 and 'kept' or 'deleted', string.rep('x', 770)";
        repeat(client, 8000, &format!("{key} {body}"));
        repeat(client, 1, "for _, k in ipairs(c('KEYS', 'deleted*')) do c('DEL', k) end");
        let (digest, mut before) = (call(client, "DEBUG DIGEST"), 0);
        wait_until("the slabs are sparse", || {
            before = number(client, "allocator_frag_bytes");
            before > 3 << 20 && number(client, "lazyfree_pending_objects") == 0
        });
        assert_replies(client, &[("CONFIG SET activedefrag yes", "+OK")]);
        wait_until(body, || number(client, "allocator_frag_bytes") < before / 2);
        assert_replies(client, &[("CONFIG SET activedefrag no", "+OK"), ("DEBUG DIGEST", &digest)]);
        wait_until("the pass is abandoned", || number(client, "active_defrag_running") == 0);
    }
}

#[test]
fn moving_a_key_is_not_an_access_or_a_write() {
    let server = start(&["--maxmemory-policy", "allkeys-lfu", "--lfu-decay-time", "0"]);
    let (client, watcher) = (&mut server.client(), &mut server.client());
    repeat(
        client,
        300,
        "c('SET', i, string.rep('x', i), 'EX', 9000) \
         c('HSETEX', 'h', 'EX', 9000, 'FIELDS', 1, i, i)",
    );
    assert!(matches!(watcher.call(&["HELLO", "3"]), Reply::Map(_)));
    assert_replies(
        watcher,
        &[("CLIENT TRACKING ON", "+OK"), ("WATCH 1 h", "+OK"), ("HLEN h", ":300")],
    );
    let state = |client: &mut Client| {
        let commands = ["OBJECT FREQ 1", "OBJECT FREQ 300", "SCAN 0 COUNT 100", "DEBUG DIGEST"];
        (commands.map(|line| call(client, line)), number(client, "rdb_changes_since_last_save"))
    };
    let before = state(client);
    server.take_oplog();

    assert_replies(client, &[("DEBUG FORCE-DEFRAG 1", "+OK")]);
    wait_for_passes(client, 301);
    assert_eq!(state(client), before);
    assert!(server.take_oplog().is_empty());
    // An invalidation would precede these replies.
    assert_replies(watcher, &[("MULTI", "+OK"), ("HLEN h", "+QUEUED"), ("EXEC", "[:300]")]);
}

#[test]
#[ignore = "slow"]
fn pass_continues_across_swapdb_and_flushall() {
    let server = start(&["--active-defrag-max-scan-fields", "1", "--hz", "100"]);
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG FORCE-DEFRAG 1", "+OK")]);
    for _ in 0..4 {
        // The same name has another type in each database.
        repeat(
            client,
            2000,
            "c('SELECT', 0) c('ZADD', 'k', i, i) c('SELECT', 1) c('XADD', 'k', '*', i, i)",
        );
        let (digest, target) =
            (call(client, "DEBUG DIGEST"), number(client, "active_defrag_hits") + 3000);
        wait_until("the values are moved", || {
            assert_replies(client, &[("SWAPDB 0 1", "+OK"); 2]);
            number(client, "active_defrag_hits") > target
        });
        assert_replies(client, &[("DEBUG DIGEST", &digest), ("FLUSHALL ASYNC", "+OK")]);
    }
}

/// `khugepaged` needs minutes to fill the holes, so this checks the flag that stops it.
#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn huge_pages_are_suspended_after_deletions() {
    let is_enabled = |pid: &str| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains("THP_enabled:\t1")
    };
    if !is_enabled("self") {
        println!("skipped huge_pages_are_suspended_after_deletions: huge pages are not available");
        return;
    }
    let server = Server::start(
        &[UNCOMPRESSED, &["--threads", "1", "--enable-debug-command", "yes"]].concat(),
    );
    let (client, pid) = (&mut server.client(), server.pid().to_string());
    // Huge pages are enabled while the heap grows.
    let mut keys = 2500;
    for _ in 0..2 {
        wait_until("huge pages are enabled", || {
            keys = 20_000.min(keys + 100);
            assert_replies(client, &[(&format!("DEBUG POPULATE {keys} k 20000"), "+OK")]);
            is_enabled(&pid)
        });
        repeat(client, keys / 4, "c('DEL', 'k:' .. 4 * i)");
        wait_until("huge pages are suspended", || !is_enabled(&pid));
    }
}
