//! A server holds several times its `maxmemory`, and keeps the values in use in memory.

use super::{
    KEYS, MAXMEMORY, VALUE_BYTES, assert_bounded, assert_peak_below, assert_values, call, fill,
    for_each_key, growth, info, key, start_limited,
};
use crate::support::{Reply, wait_until};

#[test]
fn ten_times_maxmemory_is_stored_without_eviction() {
    let server = start_limited("128mb", &["--maxmemory-policy", "allkeys-lru", "--threads", "2"]);
    let keys = 2 * KEYS;
    fill(&server, "key", 0..keys, 0);
    let cold_keys = info(&server, "tiered_cold_keys");
    assert!(cold_keys > keys as u64 - MAXMEMORY / VALUE_BYTES as u64, "{cold_keys} cold keys");
    let read_all = || assert_values(&mut server.client(), "key", 0..keys, 0);
    let fields = ["tiered_reads", "tiered_blocking_reads", "tiered_writes"];
    let [reads, blocking_reads, writes] = growth(&server, fields, read_all);
    assert!((cold_keys..=keys as u64).contains(&reads), "{reads} reads of {cold_keys} cold keys");
    assert_eq!(blocking_reads, 0);
    // An unchanged value is demoted again without a write.
    assert!(writes <= keys as u64 - cold_keys, "{writes} writes");
    assert_bounded(&server);
}

#[test]
fn nothing_is_demoted_while_memory_is_free() {
    let server = start_limited("64mb", &[]);
    fill(&server, "key", 0..100, 0);
    assert_eq!([info(&server, "tiered_writes"), info(&server, "tiered_cold_keys")], [0, 0]);
}

#[test]
fn demotion_leaves_room_for_the_process_and_for_buffers() {
    let server = start_limited("64mb", &["--maxmemory", "88mb"]);
    fill(&server, "key", 0..2 * KEYS, 0);
    wait_until("the reserve is free", || info(&server, "used_memory") < 56 << 20);
}

#[test]
fn values_in_use_stay_in_memory() {
    let server = start_limited("64mb", &[]);
    let client = &mut server.client();
    fill(&server, "hot", 0..5, 0);
    fill(&server, "key", 0..KEYS / 4, 0);
    let work = || {
        for first in (0..KEYS / 4).step_by(5) {
            assert_values(client, "hot", 0..5, 0);
            fill(&server, "new", first..first + 5, 0);
        }
    };
    // A forced revolution also demotes values in use.
    let [reads] = growth(&server, ["tiered_reads"], work);
    assert!(reads < KEYS as u64 / 40, "{reads} of {} accesses needed a read", KEYS / 4);
}

#[test]
fn reading_each_cold_value_once_displaces_no_others() {
    let server = start_limited("64mb", &[]);
    let client = &mut server.client();
    fill(&server, "key", 0..KEYS / 2, 0);
    let [writes] = growth(&server, ["tiered_writes"], || {
        assert_values(client, "key", 0..KEYS / 2, 0);
    });
    // All resident values are dirty, so displacing them would need about 600 writes.
    assert!(writes < 150, "{writes} writes");
}

#[test]
fn a_script_can_read_more_than_one_command_may_load() {
    let server = start_limited("64mb", &[]);
    let client = &mut server.client();
    // The script reads one value at a time, so few large values keep the test short.
    let (keys, value) = (600, "v".repeat(60_000));
    for_each_key(client, 0..keys, |number| vec!["SET".into(), key("key", number), value.clone()]);
    let mget = (0..keys).map(|number| key("key", number));
    let reply = client.call(&Vec::from_iter(["MGET".to_owned()].into_iter().chain(mget)));
    assert!(matches!(&reply, Reply::Error(error) if error.starts_with(b"OOM")), "MGET succeeded");
    let script = "local sum = 0 for n = 0, ARGV[1] - 1 do \
                  sum = sum + redis.call('STRLEN', 'key:' .. n) end return sum";
    let reply = call(client, &format!("EVAL 0 {keys} | {script}"));
    assert_eq!(reply, format!(":{}", keys * value.len()));
    // A script keeps the first 8 MiB that it has loaded.
    assert_peak_below(&server, 2 * MAXMEMORY + (8 << 20));
}

#[test]
fn document_that_only_queries_read_returns_to_memory() {
    let server = start_limited("128mb", &[]);
    let (client, body) = (&mut server.client(), "x".repeat(super::VALUE_BYTES));
    super::run_all(
        client,
        &["FT.CREATE i PREFIX 1 d: SCHEMA g TAG", &format!("HSET d:1 g x body {body}")],
    );
    fill(&server, "other", 0..KEYS, 0);
    let mut reads = || {
        growth(&server, ["tiered_reads"], || assert!(call(client, "FT.SEARCH i *").contains(&body)))
    };
    assert_ne!(reads(), [0]);
    wait_until("the document is in memory", || reads() == [0]);
}
