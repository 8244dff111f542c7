//! Active expiry waits for the consumers of a full stream.

use std::time::{Duration, Instant};

use super::{consume, entries, run};
use crate::support::commands::{call, info, start};
use crate::support::feed::stat;
use crate::support::{Client, DEMOTE_ALL, Server, UNCOMPRESSED, in_namespace, wait_until};

const THREADS: &[&str] = &["--threads", "2", "--hz", "100"];

/// Runs `lines` with each number below `count` in place of `#`. What they make volatile then
/// expires at once.
fn expire_together(client: &mut Client, count: usize, lines: &str) {
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    (0..count).for_each(|n| run(client, &lines.replace('#', &n.to_string())));
    run(client, "DEBUG SLEEP 0.002; DEBUG SET-ACTIVE-EXPIRE 1");
}

/// Returns a server with the group `g`, which its cron has seen.
fn start_with_group(options: &[&str]) -> (Server, Client) {
    let server = start(&[THREADS, UNCOMPRESSED, options].concat());
    let mut client = server.client();
    run(&mut client, "XGROUP CREATE feed g $ MKSTREAM; XADD feed * a 1");
    wait_until("the cron has run", || stat(&mut client, "lag") == "1");
    consume(&mut client, "g", 1);
    (server, client)
}

fn wait_until_full(client: &mut Client) {
    wait_until("the stream is full", || stat(client, "status") == "full");
}

#[track_caller]
fn expect_all_expiries(client: &mut Client, count: usize) {
    let mut received = Vec::new();
    wait_until("all have arrived", || {
        received.extend(consume(client, "g", 1000));
        assert!(received.iter().all(|it| it.text("event") != "gap"), "entries were lost");
        received.len() == count
    });
}

#[test]
fn matching_keys_wait_invisibly_while_others_expire() {
    let (_server, mut client) =
        start_with_group(&["--change-feed", "feed match=k* events=expired maxlen=80"]);
    let client = &mut client;
    expire_together(client, 500, "SET k# v PX 1");
    wait_until_full(client);
    let count = |client: &mut Client| call(client, "DBSIZE")[1..].parse::<u64>().expect("a number");
    let before = count(client);
    assert!(before > 420, "{before}");
    expire_together(client, 100, "SET other# v PX 1");
    wait_until("other keys have expired", || count(client) <= before);
    assert_eq!(call(client, "SCAN 0 COUNT 10000"), r#"["0", ["feed"]]"#);
    assert_eq!(call(client, "KEYS k*") + &call(client, "EXISTS k7"), "[]:0");
    assert_eq!(call(client, "RANDOMKEY"), r#""feed""#);
    expect_all_expiries(client, 500);
}

/// Regression test: the sweeps of keys and of fields kept each other in the shard of such a hash.
#[test]
fn delayed_hashes_with_expired_fields_do_not_stop_other_keys() {
    let (_server, mut client) =
        start_with_group(&["--change-feed", "feed match=k* events=expired maxlen=8"]);
    let client = &mut client;
    expire_together(client, 100, "HSET k# a 1 b 2; HPEXPIRE k# 1000 FIELDS 1 a; PEXPIRE k# 1000");
    wait_until_full(client);
    run(client, "SELECT 1");
    expire_together(client, 1000, "SET other# v PX 1");
    wait_until("other keys have expired", || call(client, "DBSIZE") == ":0");
    run(client, "SELECT 0");
    expect_all_expiries(client, 100);
}

/// Regression test: the writers waited for a search that was always due again.
#[test]
fn delay_does_not_hold_up_another_database_at_its_quota() {
    let feed = ["--change-feed", "feed events=expired maxlen=8"];
    let limits = ["--database-limits", "1 evict none maxmemory 2mb"];
    let (_server, mut client) = start_with_group(&[feed, limits].concat());
    let client = &mut client;
    expire_together(client, 3000, "SET k# v PX 1");
    wait_until_full(client);
    run(client, "SELECT 1");
    let replies = (0..150).map(|n| call(client, &format!("SETRANGE k{n} 20000 x")));
    assert!(replies.filter(|reply| reply.starts_with("-OOM")).count() > 20);
    run(client, "SELECT 0");
    assert_eq!(stat(client, "gaps"), "0");
}

#[test]
fn expiry_waits_for_each_limit() {
    let (fields, large) =
        ("HSET k# a 1 b 2; HPEXPIRE k# 1 FIELDS 1 a", "SETRANGE k# 9000 x; PEXPIRE k# 1");
    let feed = |limit| ["--change-feed", limit];
    let (_server, mut client) = start_with_group(&feed("feed events=hexpired maxlen=80"));
    expire_together(&mut client, 120, fields);
    wait_until_full(&mut client);
    expect_all_expiries(&mut client, 120);
    let (_server, mut client) = start_with_group(&feed("feed events=expired maxbytes=1mb"));
    expire_together(&mut client, 300, large);
    wait_until_full(&mut client);
    expect_all_expiries(&mut client, 300);
}

#[test]
fn expiry_waits_from_the_start_of_the_server() {
    for tier in [&[], DEMOTE_ALL] {
        let feed = ["--change-feed", "feed events=expired maxlen=80", "--save", "3600 1"];
        let options = [THREADS, &feed, tier].concat();
        let mut server = start(&options);
        let client = &mut server.client();
        run(client, "XGROUP CREATE feed g $ MKSTREAM; DEBUG SET-ACTIVE-EXPIRE 0");
        (0..300).for_each(|n| run(client, &format!("SET k{n} v PX 1")));
        server.restart(&options);
        let client = &mut server.client();
        wait_until_full(client);
        // Regression test: this ended the delay, although memory was not short.
        wait_until("all values are demoted", || {
            tier.is_empty() || info(client, "tiered", "tiered_exhausted") == "1"
        });
        expect_all_expiries(client, 300);
    }
}

/// The keys are compressed to almost nothing, but their entries are not.
#[test]
fn expiry_waits_for_free_memory() {
    for (limit, section, limit_mb) in [
        (["--maxmemory", "16mb"], "memory", 16),
        (["--database-limits", "0 maxmemory 8mb"], "databases", 8),
    ] {
        let feed = ["--change-feed", "feed events=expired"];
        let (_server, mut client) = start_with_group(&[limit, feed].concat());
        let client = &mut client;
        run(client, "CONFIG SET string-compression yes; DEBUG SET-ACTIVE-EXPIRE 0");
        (0..500).for_each(|n| run(client, &format!("SETRANGE k{n} 40000 x; PEXPIRE k{n} 1")));
        // At the limit, the delay would end to make room.
        wait_until("compression has made room", || {
            let text = call(client, &format!("INFO {section}"));
            let used = text.split_once("used_memory").expect("the section has that field").1;
            let used = used[1..].split(|it: char| !it.is_ascii_digit()).next();
            used.and_then(|it| it.parse::<u64>().ok()).expect("a number") < (limit_mb << 20) * 4 / 5
        });
        run(client, "CONFIG SET string-compression no; DEBUG SET-ACTIVE-EXPIRE 1");
        wait_until_full(client);
        expect_all_expiries(client, 500);
    }
}

#[test]
fn delay_causes_no_refused_write_and_no_eviction() {
    for limit in [
        ["--maxmemory", "24mb", "--maxmemory-policy", "noeviction"],
        ["--maxmemory", "24mb", "--maxmemory-policy", "allkeys-lru"],
        ["--database-limits", "0 maxmemory 20mb", "--maxmemory-policy", "noeviction"],
    ] {
        let feed = ["--change-feed", "feed match=k* events=expired maxlen=8"];
        let (_server, mut client) = start_with_group(&[&limit[..], &feed].concat());
        let client = &mut client;
        expire_together(client, 300, "SETRANGE k# 48000 x; PEXPIRE k# 1");
        wait_until_full(client);
        (0..350).for_each(|n| run(client, &format!("SETRANGE other{n} 48000 x")));
        assert_eq!(info(client, "stats", "evicted_keys"), "0", "{limit:?}");
        assert!(entries(client).iter().any(|it| it.text("reason") == "trimmed"), "{limit:?}");
    }
}

/// Regression test: a device lifted the limit, although nothing is demoted without `maxmemory`.
#[test]
#[ignore = "needs unshare, ip and mount namespaces"]
fn delay_ends_at_the_limit_of_the_cgroup_in_a_namespace() {
    // Of 64 MiB, the data may take 16.
    let setup = "mount -t tmpfs none /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory && echo 67108864 \
        | tee /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes";
    if !in_namespace(setup) {
        return;
    }
    for tier in [&[][..], &["--tiered-storage-path", "tier", "--tiered-storage-size", "64mb"]] {
        let feed = ["--change-feed", "feed events=expired maxlen=8"];
        let (_server, mut client) = start_with_group(&[&feed, tier].concat());
        let (client, start) = (&mut client, Instant::now());
        expire_together(client, 600, "SETRANGE k# 48000 x; PEXPIRE k# 1");
        wait_until("the data fits", || {
            info(client, "memory", "used_memory").parse::<u64>().expect("a number") < 20 << 20
        });
        assert!(start.elapsed() < Duration::from_secs(59), "any delay ends after a minute");
    }
}

#[test]
#[ignore = "slow"]
fn expiry_continues_after_a_minute_without_progress() {
    let (_server, mut client) =
        start_with_group(&["--change-feed", "feed events=expired maxlen=8"]);
    let (client, start) = (&mut client, Instant::now());
    expire_together(client, 50, "SET k# v PX 1");
    while call(client, "DBSIZE") != ":1" {
        assert!(start.elapsed() < Duration::from_secs(90), "the keys are still waiting");
        std::thread::sleep(Duration::from_millis(200));
    }
    assert!(start.elapsed() > Duration::from_secs(59));
    assert!(entries(client).iter().any(|it| it.text("reason") == "trimmed"));
}
