//! Tests of the JSON type that a transcript cannot express. `tests/transcripts/json.txt` has the
//! replies and events, and `tests/value_types` covers persistence, migration and rollback.

mod differential;

use crate::support::commands::{assert_replies, call};
use crate::support::{Client, Reply, Server, encode, wait_until};

const TOO_EXPENSIVE: &str = "-ERR the path is too expensive to evaluate on this document";

fn set(client: &mut Client, key: &str, document: &str) {
    assert_eq!(client.call(&["JSON.SET", key, "$", document]).to_string(), "+OK");
}

fn nested(depth: usize) -> String {
    format!("{}{}", "[".repeat(depth), "]".repeat(depth))
}

/// Redis Stack 7.4 wrote this payload for `{"b":[1,2.5],"a":"é"}`.
const PEER_PAYLOAD: &[u8] = b"\x07\x81E\xE2R8\xDF\x91,\x03\x05\x16\
    {\"b\":[1,2.5],\"a\":\"\xC3\xA9\"}\x00\x0C\x00\x05\xD5\xBEs'/\x97X";

#[test]
fn dump_payloads_cross_with_redis_stack() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    assert_eq!(client.call(&[b"RESTORE", &b"k"[..], b"0", PEER_PAYLOAD]).to_string(), "+OK");
    assert_eq!(client.call(&["JSON.GET", "k"]), Reply::Bulk(r#"{"b":[1,2.5],"a":"é"}"#.into()));
    // Only the footer differs: an older RDB version, and the checksum.
    let Reply::Bulk(payload) = client.call(&["DUMP", "k"]) else { panic!("the key exists") };
    let content = &PEER_PAYLOAD[..PEER_PAYLOAD.len() - 10];
    assert_eq!(payload[..payload.len() - 8], [content, &[10, 0]].concat());
}

#[test]
fn only_commands_that_change_a_document_are_logged_and_abort_a_watcher() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let (client, watcher) = (&mut server.client(), &mut server.client());
    set(client, "k", r#"{"a":[],"n":[1,1e308],"z":0}"#);
    server.take_oplog();
    let is_aborted_by = |watcher: &mut Client, client: &mut Client, line: &str| {
        call(watcher, "WATCH k");
        call(client, line);
        call(watcher, "MULTI");
        call(watcher, "EXEC") != "[]"
    };
    for line in [
        "JSON.SET k $.a 1 NX",
        "JSON.SET k $.x.y 1",
        "JSON.DEL k $.x",
        "JSON.CLEAR k $.z",
        "JSON.ARRPOP k $.a",
        "JSON.ARRTRIM k $.n 0 -1",
        "JSON.NUMMULTBY k $.n[*] 10",
        "JSON.MSET k $.z 1 k $.x.y 1",
    ] {
        assert!(!is_aborted_by(watcher, client, line), "{line}");
    }
    assert_eq!(server.take_oplog().len(), 0);
    assert!(is_aborted_by(watcher, client, "JSON.NUMINCRBY k $.z 0.1"));
    assert_eq!(
        server.take_oplog().pop().expect("a command").join(&b' '),
        b"JSON.NUMINCRBY k $.z 0.1"
    );
}

#[test]
fn unsupported_regular_expression_fails_unless_it_is_replayed() {
    let mut server = Server::start(&[]);
    let (client, document) = (&mut server.client(), r#"["tmp","a","^(?!tmp)"]"#);
    set(client, "k", document);
    let paths = [r#"$[?!(@=~"^(?!tmp)")]"#, r#"$[?!match(@,"(a)\\1")]"#, r#"$[?!search(@,$[2])]"#];
    for path in paths {
        let error = "-ERR the regular expression is invalid or not supported";
        assert_eq!(client.call(&["JSON.DEL", "k", path]).to_string(), error, "{path}");
    }
    assert_eq!(client.call(&["JSON.GET", "k"]), Reply::Bulk(document.into()));

    // Redis, or an earlier version, has deleted every element.
    let mut log = Vec::new();
    encode(&mut log, &["JSON.SET", "k", "$", document]);
    encode(&mut log, &["JSON.DEL", "k", paths[0]]);
    std::fs::write(server.dir().join("appendonly.aof"), log).expect("the directory exists");
    server.restart(&["--appendonly", "yes"]);
    assert_replies(&mut server.client(), &[("JSON.GET k", r#""[]""#)]);
}

#[test]
fn write_invalidates_client_caches() {
    let server = Server::start(&[]);
    let (client, reader) = (&mut server.client(), &mut server.client());
    set(client, "k", "[1]");
    for line in ["HELLO 3", "CLIENT TRACKING ON", "JSON.MGET other k $"] {
        call(reader, line);
    }
    call(client, "JSON.ARRAPPEND k $ 2");
    assert_eq!(reader.read().expect("a push").to_string(), r#">["invalidate", ["k"]]"#);
}

#[test]
fn every_key_of_a_command_is_checked() {
    let server = Server::start(&["--cluster-enabled", "yes"]);
    let client = &mut server.client();
    call(client, "CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("the cluster is up", || call(client, "CLUSTER INFO").contains("cluster_state:ok"));
    for line in ["JSON.MGET a b $", "JSON.MSET a $ 1 b $ 1"] {
        assert!(call(client, line).starts_with("-CROSSSLOT"), "{line}");
    }
    call(client, "ACL SETUSER u on nopass ~{a}1 +@json");
    call(client, "AUTH u any");
    assert_replies(client, &[("JSON.SET {a}1 $ 1", "+OK"), ("JSON.MGET {a}1 .", r#"["1"]"#)]);
    for line in ["JSON.MGET {a}1 {a}2 $", "JSON.DEBUG MEMORY {a}2", "GET {a}1"] {
        assert!(call(client, line).starts_with("-NOPERM"), "{line}");
    }
}

/// Scripts run on the stack of a coroutine, and offloaded commands on that of a pool thread.
#[test]
fn deepest_document_can_be_built_read_and_reloaded() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    set(client, "k", "[]");
    let append = |depth: usize, value: &str| {
        format!("JSON.ARRAPPEND k ${} {value}", "[0]".repeat(depth - 1))
    };
    for depth in [1, 128, 255, 382] {
        assert_eq!(call(client, &append(depth, &nested(127))), "[:1]");
    }
    let refusal = "-ERR the document would be nested deeper than 512 levels";
    assert_eq!(call(client, &append(509, &nested(4))), refusal);
    assert_eq!(call(client, &append(509, &nested(3))), "[:1]");
    // A long string turns every level into a tree of pieces.
    assert_eq!(call(client, &append(512, &format!("\"{}\"", "x".repeat(70_000)))), "[:1]");
    let text = call(client, "JSON.GET k");
    assert_eq!(call(client, "DEBUG RELOAD"), "+OK");
    assert_eq!(call(client, "JSON.GET k"), text);
    assert_eq!(call(client, "JSON.ARRLEN k $..[?@==$]"), "[]");
    let script =
        "redis.call('JSON.GET', KEYS[1], 'INDENT', ' ') return #redis.call('JSON.RESP', KEYS[1])";
    let reply = client.call(&["EVAL", script, "1", "k"]).to_string();
    assert_eq!(reply, ":2");
    assert_eq!(call(client, "UNLINK k"), ":1");
}

#[test]
fn expensive_path_is_offloaded_and_then_refused() {
    let server = Server::start(&["--threads", "1"]);
    let client = &mut server.client();
    set(client, "k", &nested(40));
    set(client, "wide", &format!("[{}0]", "1,".repeat(30_000)));
    assert_eq!(call(client, "JSON.GET wide $[30000]"), r#""[0]""#);
    assert_eq!(call(client, "JSON.DEL wide $[?@==1]"), ":30000");
    assert_eq!(call(client, "JSON.GET wide"), r#""[0]""#);
    let exploding = format!("${}", "[0,0,0,0]".repeat(39));
    // The only worker must answer another client while the command runs. A stall of this thread can
    // hide that, so there are several attempts.
    let other = &mut server.client();
    let is_offloaded = (0..5).any(|_| {
        call(client, "PING");
        client.send(&["JSON.SET", "k", &exploding, "1"]).expect("the request is sent");
        wait_until("the command starts", || call(other, "CLIENT LIST").contains("cmd=json.set"));
        call(other, "PING");
        let is_running = !client.has_reply();
        assert_eq!(client.read().expect("a reply").to_string(), TOO_EXPENSIVE);
        is_running
    });
    assert!(is_offloaded);
    assert_eq!(client.call(&["JSON.GET", "k"]), Reply::Bulk(nested(40).into()));
}

#[test]
fn reply_that_repeats_a_long_value_is_refused() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    set(client, "k", &format!("[\"{}\"]", "x".repeat(1 << 20)));
    let reply = call(client, &format!("JSON.GET k $[{}0]", "0,".repeat(600)));
    assert_eq!(reply, "-ERR the JSON text would be longer than 536870912 bytes");
}

#[test]
fn documents_are_evicted_or_refused_at_the_memory_limit() {
    let server = Server::start(&["--maxmemory-policy", "allkeys-lru"]);
    let client = &mut server.client();
    set(client, "k", "[1,2]");
    call(client, "CONFIG SET maxmemory-policy noeviction maxmemory 1");
    assert!(call(client, "JSON.ARRAPPEND k $ 3").starts_with("-OOM"));
    assert_eq!(call(client, "JSON.DEL k $[0]"), ":1");
    call(client, "CONFIG SET maxmemory-policy allkeys-lru");
    wait_until("the document is evicted", || call(client, "EXISTS k") == ":0");
}

#[test]
fn copies_take_the_memory_that_they_need_after_a_restart() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    let used = || crate::migration::slots::info(&server, "used_memory");
    set(client, "k", &format!("[{}0]", "0,".repeat(49)));
    let text = format!("\"{}\"", "x".repeat(100_000));
    assert_eq!(client.call(&["JSON.SET", "k", "$[*]", &text]).to_string(), "+OK");
    assert_eq!(call(client, "COPY k copy"), ":1");
    wait_until("both documents are counted", || used() > 10_000_000);
}
