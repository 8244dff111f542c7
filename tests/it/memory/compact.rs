//! Compact entries: shared field names, compressed strings, and `HIMPORT`.

use super::eviction::counted_memory;
use crate::support::commands::{assert_replies, call, info};
use crate::support::lock_holder::{self, Holder};
use crate::support::{COMPACT_ALL, Client, Reply, Server, UNCOMPRESSED, encode, wait_until};

const OPTIONS: &[&str] = &["--threads", "2", "--enable-debug-command", "yes"];
/// About 2 MB of records, which is enough for a dictionary.
const RECORDS: usize = 4000;

fn start(options: &[&str]) -> Server {
    Server::start(&[OPTIONS, options].concat())
}

fn number(client: &mut Client, field: &str) -> u64 {
    info(client, "everything", field).parse().expect("the field is a number")
}

/// Returns about 500 bytes that compress well only with a dictionary.
pub(crate) fn record(n: usize) -> String {
    let fields = "identifier created_at billing_address shipping_method preferred_language \
        loyalty_points newsletter_opt_in last_login_device referral_source payment_provider \
        currency_code warehouse_region discount_tier support_contact time_zone_offset \
        quarterly_budget verified_phone";
    let field = |(at, name)| format!("\"{name}\": \"value {}\"", (n * 31 + at * 17) % (at + 3));
    format!("{{{n}, {}}}", Vec::from_iter(fields.split(' ').enumerate().map(field)).join(", "))
}

/// Sends a command for each number, in pipelines, and returns the replies.
fn for_each(
    client: &mut Client,
    count: usize,
    command: impl Fn(usize) -> Vec<String>,
) -> Vec<Reply> {
    let mut replies = Vec::new();
    for numbers in Vec::from_iter(0..count).chunks(50) {
        let mut request = Vec::new();
        numbers.iter().for_each(|n| encode(&mut request, &command(*n)));
        client.send_raw(&request).expect("the server is running");
        replies.extend(numbers.iter().map(|_| client.read().expect("the server replies")));
    }
    replies
}

fn set_records(client: &mut Client, count: usize) {
    let replies = for_each(client, count, |n| vec!["SET".into(), format!("k{n}"), record(n)]);
    assert!(replies.iter().all(|reply| reply.to_string() == "+OK"));
}

fn assert_records(client: &mut Client, count: usize) {
    let replies = for_each(client, count, |n| vec!["GET".into(), format!("k{n}")]);
    assert!(replies.into_iter().enumerate().all(|(n, it)| it == Reply::Bulk(record(n).into())));
}

/// Starts a server whose records are all compressed. Under LFU, a key that was never read is idle.
fn start_compressed() -> Server {
    let server = start(&["--maxmemory-policy", "allkeys-lfu"]);
    let client = &mut server.client();
    set_records(client, RECORDS);
    wait_until("all are compressed", || number(client, "compressed_strings") == RECORDS as u64);
    server
}

#[test]
fn hashes_with_the_same_fields_store_the_names_once() {
    let server = start(&[]);
    let client = &mut server.client();
    let set = |n| format!("HSET h{n} first_name Ann family_name Lee number_of_orders {n}");
    for_each(client, 100, |n| set(n).split(' ').map(Into::into).collect());
    for_each(client, 100, |n| {
        format!("HSET u{n} a{n}_unique_name 1 b 2").split(' ').map(Into::into).collect()
    });
    assert_eq!(number(client, "hash_templates"), 1);
    assert_eq!(number(client, "hash_template_keys"), 97);
    assert_eq!(number(client, "hash_template_saved_bytes"), 96 * 40);
    assert_replies(
        client,
        &[
            ("MEMORY USAGE h99", ":35"),
            ("OBJECT ENCODING h99", "\"listpack\""),
            ("HINCRBY h98 number_of_orders 1", ":99"),
            (
                "HGETALL h99",
                r#"["first_name", "Ann", "family_name", "Lee", "number_of_orders", "99"]"#,
            ),
            ("DEBUG RELOAD", "+OK"),
        ],
    );
    wait_until("the old keys are freed", || number(client, "hash_template_keys") <= 100);
    assert!(number(client, "hash_template_keys") >= 90);
    assert_replies(client, &[("FLUSHALL", "+OK")]);
    wait_until("the template is freed", || number(client, "hash_templates") == 0);
}

#[test]
#[ignore = "slow"]
fn values_become_compact_after_ten_idle_seconds() {
    let server = start(&[]);
    let client = &mut server.client();
    set_records(client, RECORDS);
    for field in ["first_name", "family_name"] {
        for_each(client, 100, |n| vec!["HSET".into(), format!("h{n}"), field.into(), "x".into()]);
    }
    wait_until("the idle values are compact", || {
        assert_eq!(client.call(&["GET", "k0"]), Reply::Bulk(record(0).into()));
        number(client, "compressed_strings") == RECORDS as u64 - 1
            && number(client, "hash_template_keys") >= 90
    });
    assert_records(client, RECORDS);
}

#[test]
fn compressed_strings_are_invisible_and_hot_ones_are_expanded() {
    let (server, plain) = (start_compressed(), start(&["--string-compression", "no"]));
    let client = &mut server.client();
    set_records(&mut plain.client(), RECORDS);
    assert!(number(client, "compression_saved_bytes") > 350 * RECORDS as u64);
    assert_records(client, RECORDS);
    assert_eq!(number(client, "compressed_strings"), RECORDS as u64, "one read expands nothing");
    let lines = "DEBUG DIGEST; DUMP k1; STRLEN k2; OBJECT ENCODING k3; GETRANGE k4 9 40; \
        APPEND k5 !; SETRANGE k6 3 x; SETBIT k7 5 1; INCR k8; RENAME k9 r; COPY k10 c; \
        EXPIRE k11 999; LPUSH k12 a; PFADD k13 a; BITOP AND b k14 k15 k16; LCS k17 k18 LEN; \
        GETSET k19 a; MOVE k20 1; INFO keysizes; DEBUG RELOAD; DEBUG DIGEST";
    for line in lines.split("; ") {
        assert_eq!(call(client, line), call(&mut plain.client(), line), "{line}");
    }
    let usage = |client: &mut Client| call(client, "MEMORY USAGE k99")[1..].parse::<usize>();
    wait_until("the key is compressed again", || usage(client).is_ok_and(|bytes| bytes < 200));
    wait_until("the hot key is expanded", || {
        call(client, "GET k99");
        usage(client).is_ok_and(|bytes| bytes > 500)
    });
    assert_replies(client, &[("FLUSHALL", "+OK")]);
    wait_until("the dictionary is freed", || number(client, "mem_compression_dictionaries") == 0);
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn reads_cause_no_eviction() {
    let server = start_compressed();
    let client = &mut server.client();
    let counted = number(client, "used_memory") - number(client, "mem_not_counted_for_evict");
    // The expanded values would need five times this headroom.
    assert_eq!(call(client, &format!("CONFIG SET maxmemory {}", counted + 300_000)), "+OK");
    let before = number(client, "compressed_strings");
    for_each(client, 3 * RECORDS, |n| vec!["GET".into(), format!("k{}", n / 3)]);
    let keys: Vec<_> = (0..RECORDS).map(|n| format!("k{n}")).collect();
    assert!(matches!(client.call(&[&["MGET".to_owned()], &keys[..]].concat()), Reply::Array(_)));
    assert!(number(client, "compressed_strings") < before, "some values are hot");
    assert_eq!(number(client, "evicted_keys"), 0);
    assert_replies(
        client,
        &[("CONFIG SET maxmemory-policy noeviction", "+OK"), ("SET a 1", "+OK")],
    );
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn hot_values_are_compressed_only_to_avoid_a_refused_write() {
    let server = start(&[]);
    let client = &mut server.client();
    let touch = |client: &mut Client| {
        for_each(client, 400, |n| {
            ["SETBIT", &format!("b{n}"), "250000", "1"].map(Into::into).into()
        })
    };
    (0..2).for_each(|_| drop(touch(client)));
    let used = counted_memory(client);
    assert_eq!(call(client, &format!("CONFIG SET maxmemory {}", used / 94 * 100)), "+OK");
    for _ in 0..5 {
        touch(client);
        // Values that have been taken as samples would be compressed next.
        assert_eq!(
            number(client, "compressed_strings") + number(client, "mem_temporary_compaction"),
            0
        );
    }
    assert_eq!(call(client, &format!("CONFIG SET maxmemory {}", used / 100 * 80)), "+OK");
    assert!(touch(client).iter().all(|reply| *reply == Reply::Int(1)));
    assert!((50..300).contains(&number(client, "compressed_strings")));
}

#[test]
fn nodes_that_are_read_repeatedly_are_expanded() {
    let reads = ["LREM k 1 missing", "LPOS k missing", "LRANGE k 0 -1", "XRANGE k - +"];
    for read in reads {
        let server = start(&["--threads", "1"]);
        let client = &mut server.client();
        let add = if read.starts_with('X') { "XADD k * job" } else { "RPUSH k" };
        for_each(client, 3000, |n| add.split(' ').map(Into::into).chain([record(n)]).collect());
        assert_eq!(call(client, "CONFIG SET maxmemory 1"), "+OK");
        wait_until("nodes are compressed", || number(client, "compressed_nodes") > 120);
        assert_replies(client, &[("CONFIG SET maxmemory 0", "+OK"), ("DEBUG PAUSE-CRON 1", "+OK")]);
        let (nodes, first) = (number(client, "compressed_nodes"), call(client, read));
        assert!(number(client, "compressed_nodes") >= nodes, "one {read} expands nothing");
        (0..8).for_each(|_| assert_eq!(call(client, read), first));
        // A stream also has a cache of nodes.
        assert!(
            number(client, "compressed_nodes") <= if add == "RPUSH k" { 0 } else { 64 },
            "{read}"
        );
    }
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn full_cache_compresses_before_it_evicts_and_its_files_still_fit() {
    for policy in ["allkeys-lru", "noeviction"] {
        let mut server = start(&["--maxmemory-policy", policy]);
        let client = &mut server.client();
        let max = number(client, "used_memory") + (4 << 20);
        assert_eq!(call(client, &format!("CONFIG SET maxmemory {max}")), "+OK");
        // Uncompressed, these take twice the memory.
        set_records(client, 14_000);
        assert_eq!(number(client, "evicted_keys"), 0, "{policy}");
        assert_replies(client, &[("SAVE", "+OK")]);
        server.restart(OPTIONS);
        let client = &mut server.client();
        assert!(number(client, "compressed_strings") > 10_000, "loading compresses");
        assert_records(client, 14_000);
    }
}

/// A cache of records with 2 MB for its data.
struct Cache {
    _server: Server,
    client: Client,
    written: usize,
}

impl Cache {
    fn start(policy: &str) -> Self {
        let server = start(&["--maxmemory-policy", policy]);
        let mut client = server.client();
        let max = number(&mut client, "used_memory") + (2 << 20);
        assert_eq!(call(&mut client, &format!("CONFIG SET maxmemory {max}")), "+OK");
        Self { _server: server, client, written: 0 }
    }

    /// Writes a thousand new keys, and returns the percentage of values that are compressed.
    fn write(&mut self, looks_up: bool) -> u64 {
        let (client, key) = (&mut self.client, |n| format!("k{}", self.written + n));
        for_each(client, 1000, |n| vec!["SETEX".into(), key(n), "1000".into(), record(n)]);
        // A key that is in use anyway gains nothing from a larger cache.
        for_each(client, 100, |n| match looks_up {
            true => vec!["GET".into(), key(n)],
            false => vec!["GETSET".into(), "hot".into(), "1".into()],
        });
        self.written += 1000;
        let keys: u64 = call(client, "DBSIZE")[1..].parse().expect("the reply is a number");
        100 * number(client, "compressed_strings") / keys
    }

    fn start_write_only() -> Self {
        let mut cache = Self::start("allkeys-lru");
        wait_until("most values are compressed", || cache.write(false) > 80);
        wait_until("compression has stopped", || cache.write(false) < 20);
        cache
    }
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn overflowing_cache_compresses_only_while_its_keys_are_looked_up() {
    let mut cache = Cache::start_write_only();
    wait_until("compression has resumed", || cache.write(true) > 70);
    assert!((0..20).all(|_| cache.write(true) > 60));
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn data_fits_again_after_a_write_only_cache_gets_room() {
    for flushes in [true, false] {
        let Cache { _server, mut client, .. } = Cache::start_write_only();
        let larger =
            format!("CONFIG SET maxmemory {}", number(&mut client, "maxmemory") + (2 << 20));
        assert_eq!(call(&mut client, if flushes { "FLUSHALL SYNC" } else { &larger }), "+OK");
        let evicted = number(&mut client, "evicted_keys");
        // Uncompressed, these take over 3 MB.
        set_records(&mut client, 6000);
        assert_eq!(number(&mut client, "evicted_keys"), evicted, "flushes: {flushes}");
    }
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn overflowing_cache_compresses_new_strings_at_once_and_expands_hot_ones() {
    let mut cache = Cache::start("volatile-lru");
    wait_until("keys are evicted", || {
        cache.write(true);
        number(&mut cache.client, "evicted_keys") > 0
    });
    let (client, value) = (&mut cache.client, record(1));
    let is_compressed =
        |client: &mut Client| matches!(client.call(&["MEMORY", "USAGE", "new"]), Reply::Int(..300));
    client.call(&["SET", "new", &value]);
    assert!(is_compressed(client));
    wait_until("reads have expanded it", || {
        assert_eq!(client.call(&["GET", "new"]), Reply::Bulk(value.clone().into()));
        !is_compressed(client)
    });
}

/// Above 8 MB, compression ends in steps, which must not wait for slabs that no pass can empty.
#[test]
#[ignore = "slow"]
fn larger_cache_with_many_workers_stops_compressing_too() {
    let server =
        start(&["--threads", "16", "--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lfu"]);
    let mut cache = Cache { client: server.client(), _server: server, written: 0 };
    assert!((0..200).any(|_| cache.write(false) > 80));
    assert!((0..1000).any(|_| cache.write(false) < 20));
}

/// Uncompressed values without a TTL would displace all others.
#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn cache_with_a_volatile_policy_always_compresses() {
    let mut cache = Cache::start("volatile-lru");
    wait_until("keys are evicted", || {
        cache.write(false);
        number(&mut cache.client, "evicted_keys") > 0
    });
    assert!((0..30).all(|_| cache.write(false) > 60));
}

#[test]
fn fields_of_a_compact_hash_expire() {
    let server = start(COMPACT_ALL);
    let client = &mut server.client();
    assert_replies(
        client,
        &[
            ("HSET h kept 1 brief 2 later 3", ":3"),
            ("HEXPIREAT h 9000000000 FIELDS 1 later", "[:1]"),
            ("HPEXPIRE h 50 FIELDS 1 brief", "[:1]"),
            ("RENAME h moved", "+OK"),
        ],
    );
    wait_until("the field is deleted", || number(client, "expired_subkeys") == 1);
    assert_replies(
        client,
        &[
            ("HMGET moved kept brief later", r#"["1", $-1, "3"]"#),
            ("HEXPIRETIME moved FIELDS 2 kept later", "[:-1, :9000000000]"),
        ],
    );
}

#[test]
fn nodes_are_compressed_only_while_the_setting_is_on() {
    let server = start(&[COMPACT_ALL, UNCOMPRESSED].concat());
    let client = &mut server.client();
    for_each(client, 500, |n| vec!["RPUSH".into(), "queue".into(), record(n)]);
    for_each(client, 500, |n| ["XADD", "events", "*", "data", &record(n)].map(Into::into).into());
    wait_until("the sweep has passed", || number(client, "compression_pending_bytes") == 0);
    assert_eq!(number(client, "compressed_nodes"), 0);
    let digest = call(client, "DEBUG DIGEST");
    assert_replies(client, &[("CONFIG SET string-compression yes", "+OK")]);
    wait_until("both are compressed", || number(client, "compression_saved_bytes") > 270_000);
    assert_eq!(call(client, "DEBUG DIGEST"), digest);
    assert_replies(client, &[("DEL queue events", ":2")]);
    wait_until("the nodes are freed", || number(client, "compressed_nodes") == 0);
}

#[test]
fn failed_writes_and_lengths_expand_nothing() {
    let server = start_compressed();
    let client = &mut server.client();
    assert_replies(client, &[("HSET h a 1 b 2", ":2")]);
    let usage =
        |client: &mut Client| ["k1", "h"].map(|key| call(client, &format!("MEMORY USAGE {key}")));
    wait_until("the hash is compact", || usage(client)[1] == ":24");
    let before = usage(client);
    for line in ["INCR k1", "LPOP k1", "PFADD k1 a", "LPOP h", "INCR h"] {
        assert!(call(client, line).starts_with('-'), "{line}");
    }
    assert_eq!(call(client, "STRLEN k1"), format!(":{}", record(1).len()));
    assert_eq!(usage(client), before);
}

#[test]
fn restarted_script_finds_the_fieldset_that_it_has_discarded() {
    let server = lock_holder::start_server("2", &[]);
    let mut holder = Holder::lock(&server, "locked");
    let client = &mut server.client();
    assert_replies(client, &[("HIMPORT PREPARE f a", "+OK")]);
    let script = "redis.call('HIMPORT', 'SET', KEYS[1], 'f', 1) redis.call('HIMPORT', 'DISCARD', 'f') \
        redis.call('EXISTS', 'locked') return redis.call('HGET', KEYS[1], 'a')";
    client.send(&["EVAL", script, "1", "h"]).expect("the server is running");
    wait_until("the script waits", || lock_holder::parked_count(&mut server.client()) > 0);
    holder.release();
    assert_eq!(lock_holder::read(client), "\"1\"");
}

#[test]
fn himport_replaces_a_hash_and_is_propagated_without_its_fieldset() {
    let server = start(&[COMPACT_ALL, &["--appendonly", "yes"]].concat());
    let client = &mut server.client();
    let no_fieldset = "-ERR no such fieldset";
    assert_replies(
        client,
        &[
            ("HIMPORT PREPARE user name age email", "+OK"),
            ("HIMPORT PREPARE user a b a", "-ERR duplicate field name in fieldset"),
            ("HSETEX u EX 999 FIELDS 2 age 1 other 2", ":1"),
            ("EXPIRE u 999", ":1"),
            ("HIMPORT SET u user Ann 30", "-ERR value count does not match fieldset field count"),
            ("HIMPORT SET u USER Ann 30 a@b", no_fieldset),
            ("HIMPORT SET u user Ann 30 a@b", "+OK"),
            ("HIMPORT SET v user Bo 31 c@d", "+OK"),
            ("SET text 1", "+OK"),
            (
                "HIMPORT SET text none 1",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
        ],
    );
    assert_replies(&mut server.client(), &[("HIMPORT SET w user a b c", no_fieldset)]);
    let script = "redis.call('HIMPORT', 'PREPARE', 's', 'a') \
        return redis.call('HIMPORT', 'SET', KEYS[1], 's', 1)";
    assert_eq!(server.client().call(&["EVAL", script, "1", "s"]).to_string(), "+OK");
    let huge = client.call(&["HIMPORT", "PREPARE", "huge", &"f".repeat(16 << 20)]).to_string();
    assert!(huge.contains("would exceed"), "{huge}");
    for step in ["PING", "DEBUG LOADAOF"] {
        call(client, step);
        assert_replies(
            client,
            &[
                ("HGETALL u", r#"["age", "30", "name", "Ann", "email", "a@b"]"#),
                ("HTTL u FIELDS 1 age", "[:-1]"),
                ("TTL u", ":-1"),
                ("HGET v name", "\"Bo\""),
            ],
        );
    }
    assert_replies(
        client,
        &[
            ("HIMPORT PREPARE a a", "+OK"),
            ("HIMPORT DISCARD a", ":1"),
            ("HIMPORT DISCARD a", ":0"),
            ("HIMPORT DISCARDALL", ":1"),
            ("HIMPORT PREPARE a a", "+OK"),
            ("RESET", "+RESET"),
            ("HIMPORT SET u a 1", no_fieldset),
        ],
    );
}
