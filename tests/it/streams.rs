//! Streams: who is served that waits, and what the options of Redis 8.2 do.

use std::collections::BTreeSet;

use crate::replication;
use crate::scripting::start;
use crate::suite_faults::{call, play, wait_for_blocked};
use crate::support::{Client, Reply, encode, wait_until};
use crate::waiters::{reply, waiting};

/// An entry goes to everybody who reads a stream, and to one consumer of each group, the first that came.
#[test]
fn an_entry_serves_all_readers_and_one_consumer_of_a_group() {
    let server = start("3", &[]);
    let mut writer = server.client();
    play(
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
    let mut clients = waiting(&server, &reads);
    play(&mut writer, &[("XDEL s 1-1", ":1"), ("XADD s 2-1 n 2", "\"2-1\"")]);
    let second = "[[\"s\", [[\"2-1\", [\"n\", \"2\"]]]]]";
    for place in [0, 1, 2, 4] {
        assert_eq!(reply(&mut clients[place]), second, "{}", reads[place]);
    }
    // What `$` stood for when the command came is what it stands for: nothing is missed in between.
    play(&mut writer, &[("XADD s 3-1 n 3", "\"3-1\"")]);
    assert_eq!(reply(&mut clients[3]), "[[\"s\", [[\"3-1\", [\"n\", \"3\"]]]]]");
    play(
        &mut writer,
        &[("XPENDING s g", "[:2, \"2-1\", \"3-1\", [[\"a\", \"1\"], [\"b\", \"1\"]]]")],
    );
}

/// Nobody waits for a group that is no more, however it went; who merely reads goes on waiting.
#[test]
fn who_reads_as_a_group_is_told_when_it_is_gone() {
    let gone = r"-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
    let other = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    for (command, answer) in [
        ("DEL s", gone),
        ("XGROUP DESTROY s g", gone),
        ("RENAME s t", gone),
        ("MOVE s 1", gone),
        ("FLUSHALL", gone),
        ("SWAPDB 0 1", gone),
        ("PEXPIRE s 1", gone),
        ("SET s x", other),
    ] {
        let server = start("3", &[]);
        let mut writer = server.client();
        play(&mut writer, &[("XGROUP CREATE s g $ MKSTREAM", "+OK")]);
        let reads = ["XREAD BLOCK 0 STREAMS s $", "XREADGROUP GROUP g a BLOCK 0 STREAMS s >"];
        let mut clients = waiting(&server, &reads);
        call(&mut writer, command);
        assert_eq!(reply(&mut clients[1]), answer, "{command}");
        call(&mut writer, "DEL s");
        play(&mut writer, &[("XADD s 7-7 n v", "\"7-7\"")]);
        assert_eq!(reply(&mut clients[0]), "[[\"s\", [[\"7-7\", [\"n\", \"v\"]]]]]", "{command}");
    }
}

#[test]
fn the_server_makes_ascending_ids() {
    const ENTRIES: usize = 3000;
    let server = start("2", &[]);
    let mut client = server.client();
    let mut requests = Vec::new();
    (0..ENTRIES).for_each(|_| encode(&mut requests, &["XADD", "s", "*", "name", "value"]));
    client.send_raw(&requests).expect("the server reads");
    let halves = |id: &Reply| {
        let Reply::Bulk(id) = id else { panic!("{id} is no id") };
        let id = String::from_utf8_lossy(id).into_owned();
        let (ms, seq) = id.split_once('-').expect("two halves");
        (ms.parse::<u64>().expect("a time"), seq.parse::<u64>().expect("a number"))
    };
    let ids: Vec<_> = (0..ENTRIES).map(|_| halves(&client.read().expect("an id"))).collect();
    assert!(ids.is_sorted(), "{ids:?}");
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ENTRIES);
    play(&mut client, &[("XLEN s", &format!(":{ENTRIES}"))]);
}

/// As seen at Redis 8.2, but that its `~` never removes anything with these options.
#[test]
fn what_groups_still_need_is_heeded_where_that_is_asked_for() {
    let server = start("1", &[]);
    let client = &mut server.client();
    let begin = |client: &mut Client| {
        call(client, "FLUSHALL");
        (1..=6).for_each(|n| drop(call(client, &format!("XADD s {n}-1 n {n}"))));
        for (group, count) in [("g", 4), ("h", 3)] {
            call(client, &format!("XGROUP CREATE s {group} 0"));
            call(client, &format!("XREADGROUP GROUP {group} c COUNT {count} STREAMS s >"));
            call(client, &format!("XACK s {group} 1-1"));
        }
    };
    begin(client);
    play(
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
    begin(client);
    play(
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
    begin(client);
    play(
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

/// Whoever serves a stream after a restart, or in the place of its primary, knows what producers have added.
#[test]
fn what_a_producer_sends_twice_is_added_once() {
    let (primary, replica) = (replication::start("2"), replication::start("2"));
    let client = &mut primary.client();
    play(client, &[("CONFIG SET appendonly yes", "+OK")]);
    let add = |client: &mut Client, words: &str| call(client, &format!("XADD s {words} * f v"));
    let first = add(client, "IDMP p 1");
    play(client, &[("XCFGSET s IDMP-DURATION 1000", "+OK")]);
    let second = add(client, "IDMP p 2");
    replication::follow(&replica, &primary);
    let follower = &mut replica.client();
    wait_until("it is in sync", || replication::info(follower, "master_link_status") == "up");
    let third = add(client, "IDMPAUTO q");
    assert!(first < second && second < third, "{first} {second} {third}");
    let check = |client: &mut Client| {
        play(client, &[("XLEN s", ":3")]);
        assert_eq!([add(client, "IDMP p 2"), add(client, "IDMPAUTO q")], [&*second, &*third]);
        play(client, &[("XLEN s", ":3")]);
    };
    play(client, &[("WAIT 1 10000", ":1")]);
    play(follower, &[("REPLICAOF NO ONE", "+OK")]);
    check(follower);
    for command in ["DEBUG LOADAOF", "DEBUG RELOAD"] {
        play(client, &[(command, "+OK")]);
        check(client);
    }
}

/// MAXCOUNT and MAXSIZE are of the whole reply; a group has not been given what did not fit.
#[test]
fn a_reply_of_several_streams_has_an_end() {
    let server = start("2", &[]);
    let client = &mut server.client();
    for id in 1..=3 {
        for key in ["a", "b"] {
            assert_eq!(call(client, &format!("XADD {key} {id}-0 f v")), format!("\"{id}-0\""));
        }
    }
    let (one, two) = ("[\"1-0\", [\"f\", \"v\"]]", "[\"2-0\", [\"f\", \"v\"]]");
    let whole = format!("[[\"a\", [{one}, {two}]], [\"b\", [{one}]]]");
    let single = format!("[[\"a\", [{one}]]]");
    play(
        client,
        &[
            ("XREAD COUNT 2 MAXCOUNT 3 STREAMS a b 0 0", &*whole),
            ("XREAD MAXSIZE 1 STREAMS a b 0 0", &*single),
            ("XREAD MAXSIZE 1 STREAMS a b 3 0", &*single.replace("\"a\"", "\"b\"")),
            (
                "XREAD MAXCOUNT 1 COUNT 2 STREAMS a 0",
                "-ERR MAXCOUNT must be greater than or equal to COUNT",
            ),
            ("XREAD MAXSIZE 0 STREAMS a 0", "-ERR MAXSIZE must be a positive integer"),
            ("XGROUP CREATE a g 0", "+OK"),
            ("XGROUP CREATE b g 0", "+OK"),
            ("XREADGROUP GROUP g c COUNT 2 MAXCOUNT 3 STREAMS a b > >", &*whole),
            ("XPENDING b g", "[:1, \"1-0\", \"1-0\", [[\"c\", \"1\"]]]"),
            ("XREADGROUP GROUP g c MAXCOUNT 1 STREAMS a b 0 0", &*single),
        ],
    );
}

#[test]
fn who_waits_as_a_group_is_told_at_once_that_a_string_has_replaced_the_stream() {
    let server = start("2", &[]);
    let (mut writer, mut reader) = (server.client(), server.client());
    play(&mut writer, &[("XGROUP CREATE s g $ MKSTREAM", "+OK")]);
    reader.send_raw(b"XREADGROUP GROUP g a BLOCK 0 STREAMS s >\r\n").expect("sent");
    wait_for_blocked(&mut writer, "1");
    writer.send_raw(b"SET s 1\r\nDEL s\r\n").expect("sent");
    let told = reader.read().expect("a reply").to_string();
    assert!(told.starts_with("-WRONGTYPE"), "{told}");
}
