//! Tests for streams: blocking reads, and the options added by Redis 8.2 and later.

use std::collections::BTreeSet;

use crate::execution::blocked_clients::{block_clients, read_reply};
use crate::replication::links;
use crate::scripting::eval::start;
use crate::support::commands::{assert_replies, call, wait_for_blocked};
use crate::support::{Client, Reply, encode, wait_until};

/// An entry is delivered to every XREAD client, and to the longest-waiting consumer of each group.
#[test]
fn entry_serves_all_readers_and_one_consumer_per_group() {
    let server = start("3", &[]);
    let mut writer = server.client();
    assert_replies(
        &mut writer,
        &[
            ("XADD s 1-1 n 1", "\"1-1\""),
            ("XGROUP CREATE s g $", "+OK"),
            ("XGROUP CREATE s h $", "+OK"),
        ],
    );
    let reads = [
        "XREAD BLOCK 0 STREAMS s $",
        "XREAD BLOCK 0 STREAMS t s $ $",
        "XREADGROUP GROUP g a BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP g b BLOCK 0 STREAMS s >",
        "XREADGROUP GROUP h a BLOCK 0 STREAMS s >",
    ];
    let mut clients = block_clients(&server, &reads);
    assert_replies(&mut writer, &[("XDEL s 1-1", ":1"), ("XADD s 2-1 n 2", "\"2-1\"")]);
    let second = "[[\"s\", [[\"2-1\", [\"n\", \"2\"]]]]]";
    for index in [0, 1, 2, 4] {
        assert_eq!(read_reply(&mut clients[index]), second, "{}", reads[index]);
    }
    // `$` is resolved when the command arrives, so no later entry is missed.
    assert_replies(&mut writer, &[("XADD s 3-1 n 3", "\"3-1\"")]);
    assert_eq!(read_reply(&mut clients[3]), "[[\"s\", [[\"3-1\", [\"n\", \"3\"]]]]]");
    assert_replies(
        &mut writer,
        &[("XPENDING s g", "[:2, \"2-1\", \"3-1\", [[\"a\", \"1\"], [\"b\", \"1\"]]]")],
    );
}

/// XREADGROUP is unblocked with an error however its group is removed. XREAD stays blocked.
#[test]
fn blocked_xreadgroup_fails_when_its_group_is_removed() {
    let no_group =
        r"-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    for (command, expected) in [
        ("DEL s", no_group),
        ("XGROUP DESTROY s g", no_group),
        ("RENAME s t", no_group),
        ("MOVE s 1", no_group),
        ("FLUSHALL", no_group),
        ("SWAPDB 0 1", no_group),
        ("PEXPIRE s 1", no_group),
        ("SET s x", wrong_type),
    ] {
        let server = start("3", &[]);
        let mut writer = server.client();
        assert_replies(&mut writer, &[("XGROUP CREATE s g $ MKSTREAM", "+OK")]);
        let reads = ["XREAD BLOCK 0 STREAMS s $", "XREADGROUP GROUP g a BLOCK 0 STREAMS s >"];
        let mut clients = block_clients(&server, &reads);
        call(&mut writer, command);
        assert_eq!(read_reply(&mut clients[1]), expected, "{command}");
        call(&mut writer, "DEL s");
        assert_replies(&mut writer, &[("XADD s 7-7 n v", "\"7-7\"")]);
        assert_eq!(
            read_reply(&mut clients[0]),
            "[[\"s\", [[\"7-7\", [\"n\", \"v\"]]]]]",
            "{command}"
        );
    }
}

#[test]
fn generated_ids_are_strictly_increasing() {
    const ENTRIES: usize = 3000;
    let server = start("2", &[]);
    let mut client = server.client();
    let mut requests = Vec::new();
    (0..ENTRIES).for_each(|_| encode(&mut requests, &["XADD", "s", "*", "name", "value"]));
    client.send_raw(&requests).expect("the server accepts the requests");
    let parse_id = |id: &Reply| {
        let Reply::Bulk(id) = id else { panic!("expected an ID, got {id}") };
        let id = String::from_utf8_lossy(id).into_owned();
        let (ms, seq) = id.split_once('-').expect("an ID has two parts");
        (ms.parse::<u64>().expect("a time"), seq.parse::<u64>().expect("a number"))
    };
    let ids: Vec<_> = (0..ENTRIES).map(|_| parse_id(&client.read().expect("an id"))).collect();
    assert!(ids.is_sorted(), "{ids:?}");
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ENTRIES);
    assert_replies(&mut client, &[("XLEN s", &format!(":{ENTRIES}"))]);
}

/// Matches Redis 8.2, except that in Redis `~` never removes anything with these options.
#[test]
fn deletion_options_respect_consumer_group_references() {
    let server = start("1", &[]);
    let client = &mut server.client();
    let reset = |client: &mut Client| {
        call(client, "FLUSHALL");
        (1..=6).for_each(|n| drop(call(client, &format!("XADD s {n}-1 n {n}"))));
        for (group, count) in [("g", 4), ("h", 3)] {
            call(client, &format!("XGROUP CREATE s {group} 0"));
            call(client, &format!("XREADGROUP GROUP {group} c COUNT {count} STREAMS s >"));
            call(client, &format!("XACK s {group} 1-1"));
        }
    };
    reset(client);
    assert_replies(
        client,
        &[
            ("XDELEX s IDS 1 1-1", "[:1]"),
            ("XDELEX s ACKED IDS 3 2-1 5-1 9-9", "[:2, :2, :2]"),
            ("XACK s g 2-1", ":1"),
            ("XDELEX s ACKED IDS 1 2-1", "[:2]"),
            ("XACK s h 2-1", ":1"),
            ("XDELEX s IDS 1 2-1 ACKED", "[:1]"),
            ("XDELEX s DELREF IDS 1 3-1", "[:1]"),
            ("XPENDING s h", "[:0, $-1, $-1, *-1]"),
            ("XDELEX s KEEPREF IDS 1 4-1", "[:1]"),
            ("XPENDING s g", "[:1, \"4-1\", \"4-1\", [[\"c\", \"1\"]]]"),
            ("XDELEX s DELREF IDS 1 4-1", "[:-1]"),
            ("XPENDING s g", "[:0, $-1, $-1, *-1]"),
            ("XDELEX nosuch IDS 2 1 2", "[:-1, :-1]"),
            (
                "XDELEX s IDS 2 5-1",
                "-ERR The `numids` parameter must match the number of arguments",
            ),
            ("XDELEX s IDS 0 5-1", "-ERR Number of IDs must be a positive integer"),
            ("XDELEX s KEEPREF DELREF IDS 1 5-1", "-ERR syntax error"),
        ],
    );
    reset(client);
    assert_replies(
        client,
        &[
            ("XACKDEL s g IDS 2 1-1 2-1", "[:-1, :1]"),
            ("XPENDING s h", "[:2, \"2-1\", \"3-1\", [[\"c\", \"2\"]]]"),
            ("XACKDEL s g ACKED IDS 1 3-1", "[:2]"),
            ("XACKDEL s h ACKED IDS 1 3-1", "[:1]"),
            ("XACKDEL s nosuch IDS 1 4-1", "[:-1]"),
            ("XLEN s", ":4"),
        ],
    );
    reset(client);
    assert_replies(
        client,
        &[
            ("XTRIM s MAXLEN 0 ACKED", ":1"),
            ("XADD s ACKED MAXLEN 2 7-1 n 7", "\"7-1\""),
            ("XLEN s", ":6"),
            ("XTRIM s MAXLEN = 3 DELREF", ":3"),
            ("XPENDING s g", "[:0, $-1, $-1, *-1]"),
            ("XTRIM s ACKED MAXLEN ~ 0", ":0"),
            ("XTRIM s DELREF MAXLEN ~ 0", ":3"),
        ],
    );
}

/// Idempotency IDs survive a restart and the promotion of a replica.
#[test]
fn idempotent_xadd_deduplicates_after_failover_and_reload() {
    let (primary, replica) = (links::start("2"), links::start("2"));
    let client = &mut primary.client();
    assert_replies(client, &[("CONFIG SET appendonly yes", "+OK")]);
    let add = |client: &mut Client, options: &str| call(client, &format!("XADD s {options} * f v"));
    let first = add(client, "IDMP p 1");
    assert_replies(client, &[("XCFGSET s IDMP-DURATION 1000", "+OK")]);
    let second = add(client, "IDMP p 2");
    links::replicaof(&replica, &primary);
    let replica_client = &mut replica.client();
    wait_until("the replica is in sync", || {
        links::info(replica_client, "master_link_status") == "up"
    });
    let third = add(client, "IDMPAUTO q");
    assert!(first < second && second < third, "{first} {second} {third}");
    let check = |client: &mut Client| {
        assert_replies(client, &[("XLEN s", ":3")]);
        assert_eq!([add(client, "IDMP p 2"), add(client, "IDMPAUTO q")], [&*second, &*third]);
        assert_replies(client, &[("XLEN s", ":3")]);
    };
    assert_replies(client, &[("WAIT 1 10000", ":1")]);
    assert_replies(replica_client, &[("REPLICAOF NO ONE", "+OK")]);
    check(replica_client);
    for command in ["DEBUG LOADAOF", "DEBUG RELOAD"] {
        assert_replies(client, &[(command, "+OK")]);
        check(client);
    }
}

/// MAXCOUNT and MAXSIZE apply to the whole reply. Entries that do not fit are not marked as
/// delivered to the group.
#[test]
fn maxcount_and_maxsize_limit_the_whole_reply() {
    let server = start("2", &[]);
    let client = &mut server.client();
    for id in 1..=3 {
        for key in ["a", "b"] {
            assert_eq!(call(client, &format!("XADD {key} {id}-0 f v")), format!("\"{id}-0\""));
        }
    }
    let (one, two) = ("[\"1-0\", [\"f\", \"v\"]]", "[\"2-0\", [\"f\", \"v\"]]");
    let both_streams = format!("[[\"a\", [{one}, {two}]], [\"b\", [{one}]]]");
    let single = format!("[[\"a\", [{one}]]]");
    assert_replies(
        client,
        &[
            ("XREAD COUNT 2 MAXCOUNT 3 STREAMS a b 0 0", &*both_streams),
            ("XREAD MAXSIZE 1 STREAMS a b 0 0", &*single),
            ("XREAD MAXSIZE 1 STREAMS a b 3 0", &*single.replace("\"a\"", "\"b\"")),
            (
                "XREAD MAXCOUNT 1 COUNT 2 STREAMS a 0",
                "-ERR MAXCOUNT must be greater than or equal to COUNT",
            ),
            ("XREAD MAXSIZE 0 STREAMS a 0", "-ERR MAXSIZE must be a positive integer"),
            ("XGROUP CREATE a g 0", "+OK"),
            ("XGROUP CREATE b g 0", "+OK"),
            ("XREADGROUP GROUP g c COUNT 2 MAXCOUNT 3 STREAMS a b > >", &*both_streams),
            ("XPENDING b g", "[:1, \"1-0\", \"1-0\", [[\"c\", \"1\"]]]"),
            ("XREADGROUP GROUP g c MAXCOUNT 1 STREAMS a b 0 0", &*single),
        ],
    );
}

#[test]
fn blocked_xreadgroup_fails_as_soon_as_the_key_changes_type() {
    let server = start("2", &[]);
    let (mut writer, mut reader) = (server.client(), server.client());
    assert_replies(&mut writer, &[("XGROUP CREATE s g $ MKSTREAM", "+OK")]);
    reader.send_raw(b"XREADGROUP GROUP g a BLOCK 0 STREAMS s >\r\n").expect("sent");
    wait_for_blocked(&mut writer, "1");
    writer.send_raw(b"SET s 1\r\nDEL s\r\n").expect("sent");
    let error = reader.read().expect("a reply").to_string();
    assert!(error.starts_with("-WRONGTYPE"), "{error}");
}

#[test]
fn stream_can_be_reloaded_after_xsetid_reuses_a_deleted_id() {
    let server = start("1", &["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    for id in 1..=3 {
        call(client, &format!("XADD s {id} field old"));
    }
    assert_replies(
        client,
        &[
            ("XDEL s 3", ":1"),
            ("XSETID s 3 MAXDELETEDID 1", "+OK"),
            ("XSETID s 2", "+OK"),
            ("XADD s 3 field new", "\"3-0\""),
            ("DEBUG RELOAD", "+OK"),
            ("XLEN s", ":3"),
            ("XRANGE s 3 +", "[[\"3-0\", [\"field\", \"new\"]]]"),
        ],
    );
}
