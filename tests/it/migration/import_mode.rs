//! Tests of `import-mode`: expired data is retained and is visible to import sources. All
//! expectations also hold for Valkey 9.1 (run with `TSUBAME_TEST_SERVER`).

use crate::support::commands::{assert_replies, call, info, start};
use crate::support::{Client, wait_until};

/// Runs commands and checks their replies. Commands prefixed with `other: ` are sent by `other`.
fn play_both(source: &mut Client, other: &mut Client, script: &[(&str, &str)]) {
    for (line, expected) in script {
        let reply = match line.strip_prefix("other: ") {
            Some(line) => call(other, line),
            None => call(source, line),
        };
        assert_eq!(reply, *expected, "{line}");
    }
}

#[test]
fn expired_keys_remain_visible_to_an_import_source() {
    let server = start(&[]);
    let (source, other) = (&mut server.client(), &mut server.client());
    let expected_error = "-ERR Server is not in import mode";
    assert_replies(
        source,
        &[("CLIENT IMPORT-SOURCE ON", expected_error), ("CLIENT IMPORT-SOURCE x", expected_error)],
    );
    assert_replies(
        source,
        &[("CLIENT IMPORT-SOURCE OFF", "+OK"), ("CONFIG SET import-mode yes", "+OK")],
    );
    assert_replies(source, &[("CLIENT IMPORT-SOURCE x", "-ERR syntax error")]);
    assert_replies(source, &[("CLIENT IMPORT-SOURCE ON", "+OK")]);
    assert!(call(source, "CLIENT INFO").contains(" flags=I "));
    play_both(
        source,
        other,
        &[
            ("SET k v EXAT 1", "+OK"),
            ("other: EXISTS k", ":0"),
            ("other: GET k", "$-1"),
            ("other: KEYS *", "[]"),
            ("other: SCAN 0", "[\"0\", []]"),
            ("other: RANDOMKEY", "\"k\""),
            ("other: DBSIZE", ":1"),
            ("GET k", "\"v\""),
            ("PTTL k", ":0"),
            ("KEYS *", "[\"k\"]"),
            ("SCAN 0", "[\"0\", [\"k\"]]"),
            ("APPEND k w", ":2"),
            ("EVAL return(redis.call('get','k')) 0", "\"vw\""),
            ("RENAME k l", "+OK"),
            ("other: GETEX l EX 100", "$-1"),
            ("other: COPY l m", ":0"),
            ("GET l", "\"vw\""),
            ("EXPIRE l 100", ":1"),
            ("PEXPIRE l -1", ":1"),
            ("GETEX l EXAT 1", "\"vw\""),
            ("DBSIZE", ":1"),
            // A normal client that writes to an expired key creates a new one.
            ("other: APPEND l x", ":1"),
            ("other: TTL l", ":-1"),
            ("EXPIREAT l 1", ":1"),
            ("other: DEL l", ":1"),
            ("DBSIZE", ":0"),
            ("SET k v EXAT 1", "+OK"),
            ("CONFIG SET import-mode no", "+OK"),
            ("GET k", "$-1"),
            ("CONFIG SET import-mode yes", "+OK"),
            ("SET k v EXAT 1", "+OK"),
            ("EXISTS k", ":1"),
            ("CLIENT IMPORT-SOURCE OFF", "+OK"),
            ("EXISTS k", ":0"),
        ],
    );
}

#[test]
fn expired_fields_remain_visible_to_an_import_source() {
    let server = start(&["--import-mode", "yes"]);
    let (source, other) = (&mut server.client(), &mut server.client());
    play_both(
        source,
        other,
        &[
            ("CLIENT IMPORT-SOURCE ON", "+OK"),
            ("HSET h a 1 b 2 c 3 stays 4", ":4"),
            ("HSETEX h EXAT 0 FIELDS 1 d 5", ":1"),
            ("HPEXPIREAT h 1 FIELDS 1 a", "[:1]"),
            ("HEXPIREAT h 1 FIELDS 1 b", "[:1]"),
            ("HGETEX h EXAT 1 FIELDS 1 c", "[\"3\"]"),
            ("other: HKEYS h", "[\"stays\"]"),
            ("other: HMGET h a b c d", "[$-1, $-1, $-1, $-1]"),
            ("other: HLEN h", ":5"),
            ("HMGET h a b c d", "[\"1\", \"2\", \"3\", \"5\"]"),
            ("HPTTL h FIELDS 1 a", "[:0]"),
            ("HINCRBY h a 1", ":2"),
            ("HTTL h FIELDS 1 a", "[:0]"),
            ("other: HSETNX h b 9", ":1"),
            ("HTTL h FIELDS 1 b", "[:-1]"),
            ("HDEL h c", ":1"),
            ("HLEN h", ":4"),
        ],
    );
    assert_eq!(info(source, "stats", "expired_fields"), "0");
    assert_replies(source, &[("CONFIG SET import-mode no", "+OK")]);
    wait_until("the fields expire", || call(source, "HLEN h") == ":2");
}

#[test]
fn import_mode_suspends_active_expiry_and_eviction() {
    let server = start(&["--import-mode", "yes", "--maxmemory-policy", "allkeys-lru"]);
    let client = &mut server.client();
    assert_replies(
        client,
        &[("SET k v EXAT 1", "+OK"), ("SET l v", "+OK"), ("HSET h a 1 b 2", ":2")],
    );
    assert_replies(client, &[("HEXPIREAT h 1 FIELDS 1 a", "[:1]")]);
    // Active expiry runs several times per second.
    let since = info(client, "server", "uptime_in_seconds");
    wait_until("a second passes", || info(client, "server", "uptime_in_seconds") != since);
    assert_replies(
        client,
        &[("DBSIZE", ":3"), ("HLEN h", ":2"), ("CONFIG SET maxmemory 1", "+OK")],
    );
    wait_until("the limit is noticed", || call(client, "SET m v").starts_with("-OOM "));
    assert_replies(client, &[("CONFIG SET maxmemory 0", "+OK"), ("DBSIZE", ":3")]);
    assert_eq!(info(client, "stats", "evicted_keys"), "0");
    assert_replies(client, &[("CONFIG SET import-mode no", "+OK")]);
    wait_until("the expired key and field are deleted", || {
        call(client, "DBSIZE") == ":2" && call(client, "HLEN h") == ":1"
    });
}
