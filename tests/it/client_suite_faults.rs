//! Faults that the test suites of client libraries showed, told again as tests of ours. Every
//! expectation holds for Valkey 9.1 too.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::suite_faults::{call, info, play};
use crate::support::{Client, Server, wait_until};

/// What a client that says nothing more gets after `replies`: the end.
fn assert_ends(mut client: Client, replies: &[&str], story: &str) {
    for expected in replies {
        assert_eq!(client.read().expect("a reply").to_string(), *expected, "{story}");
    }
    let error = client.read().expect_err("the connection has ended");
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{story}");
}

/// ioredis: the end that came in one event with the last requests went unseen, and the client that
/// BLPOP was waiting for stayed for ever, to be given an element that nobody got.
#[test]
fn a_connection_that_ends_together_with_its_last_requests_is_closed() {
    let server = Server::start(&["--threads", "1"]);
    let other = &mut server.client();
    for (request, replies) in [
        ("PING\r\n", ["+PONG"].as_slice()),
        ("PING\r\nPIN", &["+PONG"]),
        ("BLPOP l 0\r\n", &[]),
        ("BLPOP l 0\r\nSET k 1\r\nINCR k\r\n", &[]),
        ("CLIENT REPLY OFF\r\nPING\r\n", &[]),
    ] {
        let mut client = server.client();
        assert_eq!(call(&mut client, "PING"), "+PONG");
        server.while_stopped(|| {
            client.send_raw(request.as_bytes()).expect("the server takes the request");
            client.finish().expect("a connection ends");
        });
        assert_ends(client, replies, request);
        wait_until("the client is gone", || info(other, "clients", "connected_clients") == "1");
        play(other, &[("EXISTS k", ":0"), ("LPUSH l 1", ":1"), ("DEL l", ":1")]);
    }
}

/// ioredis: EVALSHA of a script that is not there.
#[test]
fn monitors_see_calls_of_scripts_that_do_not_begin() {
    let server = Server::start(&[]);
    let (client, monitor) = (&mut server.client(), &mut server.client());
    play(monitor, &[("MONITOR", "+OK")]);
    let missing = "EVALSHA ffffffffffffffffffffffffffffffffffffffff 0";
    for (line, error) in [
        (missing, "-NOSCRIPT"),
        ("EVALSHA_RO f 0", "-NOSCRIPT"),
        ("EVAL return 1", "-ERR"),
        ("EVALSHA_RO f -1", "-NOSCRIPT"),
        ("EVAL ) 0", "-ERR"),
    ] {
        assert!(call(client, line).starts_with(error), "{line}");
        let told = monitor.read().expect("a monitor is told").to_string();
        assert!(told.replace(['\\', '"'], "").ends_with(line), "{told}");
    }
}

/// go-redis: the length of `bar` in a file is 4.
#[test]
fn debug_object_tells_how_long_a_string_is_in_a_file() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    let long: String = ('!'..='`').collect();
    for (value, bytes) in [
        ("bar", 4),
        ("127", 2),
        ("-129", 3),
        ("32768", 5),
        ("2147483648", 11),
        ("01", 3),
        (&long[1..], 64),
        (&long, 66),
    ] {
        play(client, &[(&format!("SET k {value}"), "+OK")]);
        let told = call(client, "DEBUG OBJECT k");
        assert!(told.contains(&format!(" serializedlength:{bytes} ")), "{value}: {told}");
    }
}

/// redis-rs: by the number behind `v=` its harness decides which options a server knows. RLTest, which memtier_benchmark
/// and Redis' modules are tested with, takes all up to ` sha=` for it.
#[test]
fn the_version_is_one_that_tools_know() {
    let server = env!("CARGO_BIN_EXE_tsubame");
    for option in ["-v", "--version"] {
        let told = Command::new(server).arg(option).output().expect("the server is built");
        assert!(told.status.success(), "{option}");
        let line = String::from_utf8(told.stdout).expect("text");
        let version = line.split_once(" v=").expect("a version").1;
        assert!(version.starts_with("9.1.2 sha="), "{line}");
        assert_eq!(line.matches('\n').count(), 1, "{line}");
    }
}

/// The shortest of many calls: what it takes while nobody else has the processor.
fn shortest(client: &mut Client, line: &str) -> Duration {
    let mut time = || {
        let began = Instant::now();
        call(client, line);
        began.elapsed()
    };
    (0..50).map(|_| time()).min().expect("there are 50")
}

/// BullMQ and ioredis ask for INFO at every connection, and suites flush before every test: INFO looked for awaited
/// keys in a thousand shards though nobody waited, and FLUSHALL went through them for databases that nobody had used.
#[test]
fn info_and_flushall_do_not_go_through_all_shards_for_nothing() {
    let server = Server::start(&["--threads", "2"]);
    let client = &mut server.client();
    let [clients, keyspace] = ["INFO clients", "INFO keyspace"].map(|line| shortest(client, line));
    assert!(clients < keyspace, "{clients:?} {keyspace:?}");
    let [all, one] = ["FLUSHALL", "FLUSHDB"].map(|line| shortest(client, line));
    assert!(all < 5 * one, "{all:?} {one:?}");
}

#[test]
fn flushall_empties_databases_however_they_were_filled() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    play(
        client,
        &[
            ("SET k 1", "+OK"),
            ("COPY k k DB 3", ":1"),
            ("MOVE k 5", ":1"),
            ("SWAPDB 5 7", "+OK"),
            ("SELECT 9", "+OK"),
            ("SET k 1", "+OK"),
            ("FLUSHALL", "+OK"),
            ("DBSIZE", ":0"),
        ],
    );
    for db in 0..16 {
        play(client, &[(&format!("SELECT {db}"), "+OK"), ("EXISTS k", ":0")]);
    }
}

/// miniredis' suite: who had seen QUIT answered still found the client's channels, until its core had closed the connection.
#[test]
fn nobody_listens_any_more_once_quit_is_answered() {
    let server = Server::start(&["--threads", "4"]);
    let other = &mut server.client();
    for round in 0..300 {
        let mut client = server.client();
        play(&mut client, &[("SUBSCRIBE news", r#"["subscribe", "news", :1]"#), ("QUIT", "+OK")]);
        assert_eq!(call(other, "PUBLISH news hello"), ":0", "round {round}");
    }
}

/// Jedis' suite: a small key seemed to take less than it does, as its place among the others was left out.
#[test]
fn memory_usage_counts_what_a_key_takes_beside_its_bytes() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    play(client, &[("SET foo bar", "+OK")]);
    let usage = call(client, "MEMORY USAGE foo");
    let bytes: usize = usage.strip_prefix(':').expect("a number").parse().expect("a number");
    assert!((21..=64).contains(&bytes), "{bytes}");
}

/// libvalkey's suite: a monitor that said QUIT was told of it after the reply, and took that for another command.
#[test]
fn nothing_follows_the_reply_to_quit() {
    let server = Server::start(&[]);
    let mut monitor = server.client();
    play(&mut monitor, &[("MONITOR", "+OK")]);
    monitor.send_raw(b"QUIT\r\n").expect("the server takes the request");
    assert_ends(monitor, &["+OK"], "QUIT of a monitor");
}

/// It asks for no keys and publishes nothing, and nobody becomes one in a transaction.
#[test]
fn a_monitor_does_nothing_but_watch() {
    let server = Server::start(&[]);
    let (client, monitor) = (&mut server.client(), &mut server.client());
    play(
        client,
        &[
            ("MULTI", "+OK"),
            ("MONITOR", "+QUEUED"),
            ("EXEC", "[-ERR MONITOR isn't allowed for DENY BLOCKING client]"),
        ],
    );
    play(monitor, &[("MONITOR", "+OK")]);
    for line in ["GET k", "SET k 1", "DBSIZE", "PUBLISH news hello", "EVAL return(1) 0"] {
        play(monitor, &[(line, "-ERR Replica can't interact with the keyspace")]);
    }
    play(monitor, &[("RESET", "+RESET"), ("GET k", "$-1")]);
}

/// Looked into for Laravel's suite: HSCAN and its like read a cursor as loosely as Valkey does, SCAN did not.
#[test]
fn scan_reads_cursors_as_the_scans_of_values_do() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    play(client, &[("HSET h f v", ":1")]);
    for cursor in ["00", "+0"] {
        let keys = format!("SCAN {cursor}");
        play(client, &[(&keys, r#"["0", ["h"]]"#)]);
        let fields = format!("HSCAN h {cursor}");
        play(client, &[(&fields, r#"["0", ["f", "v"]]"#)]);
    }
}

#[test]
fn the_last_command_of_a_client_may_be_one_that_was_refused_or_queued() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    let list = format!("CLIENT LIST ID {}", &call(&mut client, "CLIENT ID")[1..]);
    for (line, shown) in [("GET", "get"), ("NONE", "NULL"), ("MULTI", "multi"), ("DEL a", "del")] {
        call(&mut client, line);
        let listed = call(&mut other, &list);
        assert!(listed.contains(&format!(" cmd={shown} ")), "{listed}");
    }
}
