//! Regression tests for bugs found by the test suites of client libraries. All expectations also
//! hold for Valkey 9.1.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Server, wait_until};

/// Checks that the client receives `replies` and then EOF.
fn assert_replies_then_eof(mut client: Client, replies: &[&str], label: &str) {
    for expected in replies {
        assert_eq!(client.read().expect("a reply").to_string(), *expected, "{label}");
    }
    let error = client.read().expect_err("the connection should be closed");
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{label}");
}

/// ioredis: an EOF that arrived in the same event as the last requests was missed. A client blocked
/// in `BLPOP` then stayed forever, and the element served to it was lost.
#[test]
fn eof_that_arrives_with_the_last_requests_closes_the_client() {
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
            client.send_raw(request.as_bytes()).expect("the request should be sent");
            client.shutdown_write().expect("the shutdown should succeed");
        });
        assert_replies_then_eof(client, replies, request);
        wait_until("the client is disconnected", || {
            info(other, "clients", "connected_clients") == "1"
        });
        assert_replies(other, &[("EXISTS k", ":0"), ("LPUSH l 1", ":1"), ("DEL l", ":1")]);
    }
}

/// ioredis: `EVALSHA` of an unknown script.
#[test]
fn monitor_shows_script_calls_that_fail_to_start() {
    let server = Server::start(&[]);
    let (client, monitor) = (&mut server.client(), &mut server.client());
    assert_replies(monitor, &[("MONITOR", "+OK")]);
    let missing = "EVALSHA ffffffffffffffffffffffffffffffffffffffff 0";
    for (line, error) in [
        (missing, "-NOSCRIPT"),
        ("EVALSHA_RO f 0", "-NOSCRIPT"),
        ("EVAL return 1", "-ERR"),
        ("EVALSHA_RO f -1", "-NOSCRIPT"),
        ("EVAL ) 0", "-ERR"),
    ] {
        assert!(call(client, line).starts_with(error), "{line}");
        let output = monitor.read().expect("the monitor should receive the command").to_string();
        assert!(output.replace(['\\', '"'], "").ends_with(line), "{output}");
    }
}

/// go-redis: the serialized length of `bar` is 4.
#[test]
fn debug_object_reports_the_serialized_length_of_strings() {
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
        assert_replies(client, &[(&format!("SET k {value}"), "+OK")]);
        let output = call(client, "DEBUG OBJECT k");
        assert!(output.contains(&format!(" serializedlength:{bytes} ")), "{value}: {output}");
    }
}

/// redis-rs: its harness uses the number after `v=` to decide which options the server supports.
/// RLTest, which tests memtier_benchmark and Redis modules, reads everything up to ` sha=` as the
/// version.
#[test]
fn version_output_can_be_parsed_by_tools() {
    let server = env!("CARGO_BIN_EXE_tsubame");
    for option in ["-v", "--version"] {
        let output = Command::new(server).arg(option).output().expect("the server is built");
        assert!(output.status.success(), "{option}");
        let line = String::from_utf8(output.stdout).expect("valid UTF-8");
        let version = line.split_once(" v=").expect("a version").1;
        assert!(version.starts_with("8.8.0 sha="), "{line}");
        assert_eq!(line.matches('\n').count(), 1, "{line}");
    }
}

/// Returns the minimum latency of 50 calls, which excludes interference from other processes.
fn min_latency(client: &mut Client, line: &str) -> Duration {
    let mut time = || {
        let started = Instant::now();
        call(client, line);
        started.elapsed()
    };
    (0..50).map(|_| time()).min().expect("there should be 50 samples")
}

/// BullMQ and ioredis send `INFO` on every connection, and test suites flush before every test.
/// `INFO` used to scan all shards for blocking keys although no client was blocked, and `FLUSHALL`
/// scanned them for unused databases.
#[test]
fn info_and_flushall_do_not_scan_shards_needlessly() {
    let server = Server::start(&["--threads", "2"]);
    let client = &mut server.client();
    // The last command visits every shard.
    let [clients, keyspace, scan] =
        ["INFO clients", "INFO keyspace", "MEMORY STATS"].map(|line| min_latency(client, line));
    assert!(clients.max(keyspace) < scan, "{clients:?} {keyspace:?} {scan:?}");
    let [all, one] = ["FLUSHALL", "FLUSHDB"].map(|line| min_latency(client, line));
    assert!(all < 5 * one, "{all:?} {one:?}");
}

#[test]
fn flushall_empties_databases_however_they_were_filled() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    assert_replies(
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
        assert_replies(client, &[(&format!("SELECT {db}"), "+OK"), ("EXISTS k", ":0")]);
    }
}

/// miniredis: a client's subscriptions stayed visible after the reply to `QUIT`, until its worker
/// closed the connection.
#[test]
fn quit_unsubscribes_before_it_replies() {
    let server = Server::start(&["--threads", "4"]);
    let other = &mut server.client();
    for round in 0..300 {
        let mut client = server.client();
        assert_replies(
            &mut client,
            &[("SUBSCRIBE news", r#"["subscribe", "news", :1]"#), ("QUIT", "+OK")],
        );
        assert_eq!(call(other, "PUBLISH news hello"), ":0", "round {round}");
    }
}

/// Jedis: the usage of a small key was too low, because its share of the hash table was omitted.
#[test]
fn memory_usage_includes_per_key_overhead() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    assert_replies(client, &[("SET foo bar", "+OK")]);
    let usage = call(client, "MEMORY USAGE foo");
    let bytes: usize = usage.strip_prefix(':').expect("a number").parse().expect("a number");
    assert!((21..=64).contains(&bytes), "{bytes}");
}

/// libvalkey: a monitor received its own `QUIT` after the reply and mistook it for another command.
#[test]
fn nothing_follows_the_reply_to_quit() {
    let server = Server::start(&[]);
    let mut monitor = server.client();
    assert_replies(&mut monitor, &[("MONITOR", "+OK")]);
    monitor.send_raw(b"QUIT\r\n").expect("the request should be sent");
    assert_replies_then_eof(monitor, &["+OK"], "QUIT of a monitor");
}

/// A monitor can neither access keys nor publish, and `MONITOR` is rejected in a transaction.
#[test]
fn monitor_cannot_access_the_keyspace() {
    let server = Server::start(&[]);
    let (client, monitor) = (&mut server.client(), &mut server.client());
    assert_replies(
        client,
        &[
            ("MULTI", "+OK"),
            ("MONITOR", "+QUEUED"),
            ("EXEC", "[-ERR MONITOR isn't allowed for DENY BLOCKING client]"),
        ],
    );
    assert_replies(monitor, &[("MONITOR", "+OK")]);
    for line in ["GET k", "SET k 1", "DBSIZE", "PUBLISH news hello", "EVAL return(1) 0"] {
        assert_replies(monitor, &[(line, "-ERR Replica can't interact with the keyspace")]);
    }
    assert_replies(monitor, &[("RESET", "+RESET"), ("GET k", "$-1")]);
}

/// Found with Laravel's suite: `HSCAN` and similar commands parsed cursors as leniently as Valkey,
/// but `SCAN` did not.
#[test]
fn scan_parses_cursors_like_hscan() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    assert_replies(client, &[("HSET h f v", ":1")]);
    for cursor in ["00", "+0"] {
        let keys = format!("SCAN {cursor}");
        assert_replies(client, &[(&keys, r#"["0", ["h"]]"#)]);
        let fields = format!("HSCAN h {cursor}");
        assert_replies(client, &[(&fields, r#"["0", ["f", "v"]]"#)]);
    }
}

#[test]
fn client_list_shows_rejected_and_queued_commands() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    let list = format!("CLIENT LIST ID {}", &call(&mut client, "CLIENT ID")[1..]);
    for (line, shown) in [("GET", "get"), ("NONE", "NULL"), ("MULTI", "multi"), ("DEL a", "del")] {
        call(&mut client, line);
        let listed = call(&mut other, &list);
        assert!(listed.contains(&format!(" cmd={shown} ")), "{listed}");
    }
}
