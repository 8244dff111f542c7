//! The memory that large values keep for a snapshot evicts nothing, and has a limit of its own.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::thread;

use super::eviction::{
    MB, add_idle, call, counted_memory, info, key_names, pipeline, set_maxmemory, start,
};
use crate::replication::links::replicaof;
use crate::support::{Client, Reply, Server, wait_until};

const OPTIONS: &[&str] = &["--rdbcompression", "no", "--repl-diskless-sync-delay", "0"];

const NO_DISK_SPACE: &[&str] = &["--spill-disk-reserve", "1000000gb"];

/// Requests a snapshot and does not read it.
fn start_stalled_sync(server: &Server) -> Client {
    let mut replica = server.client();
    call(&mut replica, "REPLCONF capa eof");
    call(&mut replica, "REPLCONF version 9.0.0");
    replica.send(&["SYNC"]).expect("the command is sent");
    wait_until("the snapshot has begun", || replica.has_reply());
    replica
}

fn run_all(client: &mut Client, lines: impl IntoIterator<Item = String>) {
    let commands = lines.into_iter().map(|line| line.split(' ').map(str::to_owned).collect());
    for reply in pipeline::<String>(client, commands) {
        assert!(!matches!(reply, Reply::Error(_)), "{reply}");
    }
}

/// Returns commands that write about 1 MB of a value. Other versions have the same size.
fn writes(kind: &str, key: &str, version: u64) -> Vec<String> {
    let text = version.to_string().repeat(10_000);
    let write = |n: u64| match kind {
        "json" => format!("JSON.SET {key} $.m{n} \"{text}\""),
        "array" => format!("ARSET {key} {n} {text}"),
        "bloom" => format!("BF.ADD {key} {version}:{n}"),
        "vectorset" => format!("VSETATTR {key} {n} {{\"a\":\"{text}\"}}"),
        _ => unreachable!(),
    };
    (0..100).map(write).collect()
}

#[test]
fn overwriting_a_large_value_of_any_type_evicts_nothing() {
    let server = start("2", "volatile-lru", OPTIONS);
    let client = &mut server.client();
    // The iterators pause after about a quarter of the keys, so most large values remain.
    call(client, "DEBUG POPULATE 100 filler 1000000");
    add_idle(client, &key_names("cache:", 100));
    let kinds = ["json", "array", "bloom", "vectorset"];
    for n in 0..4 {
        let create =
            [format!("JSON.SET json{n} $ {{}}"), format!("BF.RESERVE bloom{n} 0.01 800000")];
        let vectors = (0..100).map(|at| format!("VADD vectorset{n} VALUES 2 1 {at} {at}"));
        run_all(client, create.into_iter().chain(vectors));
        run_all(client, kinds.iter().flat_map(|kind| writes(kind, &format!("{kind}{n}"), 1)));
    }
    // The log for the replica counts up to the size of the backlog.
    call(client, "CONFIG SET repl-backlog-size 16384");
    let max = set_maxmemory(client, 5 * MB / 2);
    let wait_until_exact = |client: &mut Client| {
        wait_until("only copies are excluded", || counted_memory(client) > max - 3 * MB);
    };
    for kind in kinds {
        // The queue would be smaller with the limit.
        call(client, "CONFIG SET maxmemory 0");
        let replica = start_stalled_sync(&server);
        wait_until("the queue is full", || info(client, "mem_not_counted_for_evict") > 20 * MB);
        call(client, &format!("CONFIG SET maxmemory {max}"));
        wait_until_exact(client);
        run_all(client, (0..4).flat_map(|n| writes(kind, &format!("{kind}{n}"), 2)));
        wait_until_exact(client);
        drop(replica);
        wait_until("the snapshot ends", || info(client, "rdb_bgsave_in_progress") == 0);
        assert_eq!(info(client, "evicted_keys"), 0, "{kind}");
    }
}

/// Creates a filter of 240 MB, starts a stalled snapshot, and returns the memory in use before it.
fn start_with_large_filter(options: &[&str]) -> (Server, Client, u64) {
    let server = start("2", "noeviction", &[OPTIONS, options].concat());
    let client = &mut server.client();
    assert_eq!(call(client, "BF.RESERVE filter 0.01 175000000"), "+OK");
    let (used, replica) = (info(client, "used_memory"), start_stalled_sync(&server));
    (server, replica, used)
}

/// Changes nearly every page of the filter.
fn write_everywhere(server: &Server) {
    run_all(&mut server.client(), (0..3000).map(|n| format!("BF.ADD filter {n}")));
}

fn assert_growth_is_limited(server: &Server, used: u64) {
    let growth = info(&mut server.client(), "used_memory_peak") - used;
    assert!(growth < 160 * MB, "{growth}");
}

/// Regression test: `INFO` reported everything that the snapshot had ever copied.
#[test]
fn copies_that_have_been_sent_are_not_reported() {
    let server = start("2", "noeviction", OPTIONS);
    let client = &mut server.client();
    call(client, "DEBUG POPULATE 10000 key 10000");
    let mut replica = TcpStream::connect(("127.0.0.1", server.port)).expect("a connection");
    replica.write_all(b"REPLCONF capa eof\r\nSYNC\r\n").expect("the request is sent");
    io::copy(&mut (&replica).take(60 * MB), &mut io::sink()).expect("the snapshot is sent");
    wait_until("the snapshot has stalled", || info(client, "mem_temporary_snapshots") > 8 * MB);
    let bytes = info(client, "mem_temporary_snapshots");
    assert!(bytes < 40 * MB, "{bytes}");
}

#[test]
#[ignore = "slow"]
fn writers_of_a_large_value_make_its_copy_spill() {
    let (server, _replica, used) = start_with_large_filter(&[]);
    write_everywhere(&server);
    let client = &mut server.client();
    assert_growth_is_limited(&server, used);
    assert_eq!(info(client, "rdb_bgsave_in_progress"), 1, "{}", server.log());
}

#[test]
#[ignore = "slow"]
fn without_disk_space_only_the_writers_of_the_value_wait_until_the_snapshot_fails() {
    let (server, _replica, used) = start_with_large_filter(NO_DISK_SPACE);
    let client = &mut server.client();
    thread::scope(|scope| {
        let writer = scope.spawn(|| write_everywhere(&server));
        wait_until("the queue is full", || info(client, "used_memory") > used + 48 * MB);
        assert_eq!(call(client, "SET other 1"), "+OK");
        assert_eq!(call(client, "BF.EXISTS filter 0"), ":1");
        assert!(!writer.is_finished());
    });
    assert_growth_is_limited(&server, used);
    assert!(server.log().contains("makes no progress"), "{}", server.log());
}

#[test]
#[ignore = "slow"]
fn the_limit_applies_to_undeclared_keys_and_to_the_stream_of_a_primary() {
    let (server, stalled, used) = start_with_large_filter(NO_DISK_SPACE);
    let script =
        |n| format!("EVAL redis.call('EXISTS','filter')redis.call('BF.ADD','filter',{n}) 0");
    let replica = start("2", "noeviction", &[OPTIONS, NO_DISK_SPACE].concat());
    let primary = start("1", "noeviction", OPTIONS);
    replicaof(&replica, &primary);
    let writer = &mut primary.client();
    wait_until("the replica is online", || call(writer, "ROLE").contains("127.0.0.1"));
    call(writer, "BF.RESERVE filter 0.01 175000000");
    assert_eq!(call(writer, "WAIT 1 0"), ":1");
    let replica_used = info(&mut replica.client(), "used_memory");
    let stalled_too = start_stalled_sync(&replica);
    thread::scope(|scope| {
        scope.spawn(|| run_all(&mut server.client(), (0..3000).map(script)));
        for n in 0..3000 {
            call(writer, &format!("BF.ADD filter {n}"));
        }
        assert_eq!(call(writer, "WAIT 1 0"), ":1");
    });
    drop((stalled, stalled_too));
    assert_growth_is_limited(&server, used);
    assert_growth_is_limited(&replica, replica_used);
}
