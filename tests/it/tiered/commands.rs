//! Blocking commands work on cold values, and clients cannot observe that a value moves.

use super::{
    KEYS, assert_values, call, fill, growth, info, read, run_all, send_all, start_demoting_all,
    start_limited, wait_for_info,
};

#[test]
fn blocking_commands_pop_from_cold_values() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    run_all(client, &["RPUSH list a b", "ZADD zset 1 a", "XADD stream 1-1 f v"]);
    assert_eq!(call(client, "BLPOP missing list 0"), r#"["list", "a"]"#);
    assert_eq!(call(client, "BZPOPMIN zset 0"), r#"["zset", "a", "1"]"#);
    let entries = r#"[["stream", [["1-1", ["f", "v"]]]]]"#;
    assert_eq!(call(client, "XREAD BLOCK 0 STREAMS stream 0"), entries);
    assert_eq!(info(&server, "tiered_blocking_reads"), 0);
}

#[test]
fn blocked_clients_are_served_from_cold_values() {
    let server = start_demoting_all(&[]);
    let (client, blocked) = (&mut server.client(), &mut server.client());
    let (popped, entries) = (r#"["k", "a"]"#, r#"[["k", [["2-1", ["f", "v"]]]]]"#);
    let cases: [(&[&str], &str, &[&str], &str); 7] = [
        (&["RPUSH done z"], "BLMOVE k done LEFT LEFT 0", &["RPUSH k a"], r#""a""#),
        (&["RPUSH other a"], "BLPOP k 0", &["RENAME other k"], popped),
        (&[], "BLPOP k 0", &["SELECT 1", "RPUSH k a", "MOVE k 0"], popped),
        (&[], "BLPOP k 0", &["SELECT 1", "RPUSH k a", "SWAPDB 0 1"], popped),
        (&["XADD k 1-1 f v"], "XREAD BLOCK 0 STREAMS k $", &["XADD k 2-1 f v"], entries),
        (
            &["XADD k 1-1 f v", "XADD other 1-1 f v"],
            "XREAD BLOCK 0 STREAMS other k $ $",
            &["SELECT 1", "XADD k 2-1 f v", "SWAPDB 0 1"],
            entries,
        ),
        (
            &["XGROUP CREATE k group $ MKSTREAM"],
            "XREADGROUP GROUP group reader BLOCK 0 STREAMS k >",
            &["XADD k 2-1 f v"],
            entries,
        ),
    ];
    for (before, line, after, reply) in cases {
        run_all(client, &["FLUSHALL", "SELECT 0"]);
        run_all(client, before);
        send_all(blocked, &[line]);
        wait_for_info(&server, "blocked_clients", "1");
        run_all(client, after);
        assert_eq!(read(blocked), reply, "{line} after {after:?}");
    }
}

#[test]
fn moving_a_value_is_not_a_write() {
    let server = start_limited("64mb", &["--notify-keyspace-events", "KA"]);
    fill(&server, "watched", 0..1, 0);
    let (client, observer) = (&mut server.client(), &mut server.client());
    run_all(client, &["WATCH watched:0"]);
    run_all(observer, &["HELLO 3", "CLIENT TRACKING ON", "STRLEN watched:0"]);
    run_all(observer, &["SUBSCRIBE __keyspace@0__:watched:0"]);
    fill(&server, "other", 0..KEYS / 2, 0);
    server.take_oplog();
    let load = || assert_values(&mut server.client(), "watched", 0..1, 0);
    assert_eq!(growth(&server, ["tiered_reads"], load), [1]);
    // These reads demote other values.
    assert_values(&mut server.client(), "other", 0..KEYS / 2, 0);
    assert_eq!(server.take_oplog().len(), 0);
    assert_eq!(info(&server, "rdb_changes_since_last_save"), KEYS as u64 / 2 + 1);
    assert_eq!(call(observer, "PING"), "+PONG", "an event or an invalidation came first");
    run_all(client, &["MULTI", "DEL watched:0"]);
    assert_eq!(call(client, "EXEC"), "[:1]");
    let pushed = [read(observer), read(observer)].join(" ");
    assert!(pushed.contains("invalidate") && pushed.contains("del"), "{pushed}");
}

#[test]
fn overwriting_a_cold_value_reports_a_change_of_type() {
    let server = start_demoting_all(&["--notify-keyspace-events", "Kc"]);
    let (mut client, mut subscriber) = (server.client(), server.client());
    for channel in ["__keyspace@0__:k", "end"] {
        subscriber.call(&["SUBSCRIBE", channel]);
    }
    for value in ["x".to_owned(), "x".repeat(100_000)] {
        run_all(&mut client, &["DEL k", "RPUSH k a b c"]);
        assert_eq!(info(&server, "tiered_cold_keys"), 1);
        run_all(&mut client, &[&format!("SET k {value}"), "SET k y", "PUBLISH end now"]);
        assert!(read(&mut subscriber).contains("type_changed"));
        assert!(read(&mut subscriber).contains("now"));
    }
}
