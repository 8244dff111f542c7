//! When the AOF is fsynced, and which clients wait for it.

use std::fs;
use std::time::Instant;

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Server, preload_faults, wait_until};

/// Starts a server that calls fsync only on request. All its clients share one worker.
fn start(options: &str) -> Server {
    let common = "--appendonly yes --appendfsync no --threads 1 --repl-diskless-sync-delay 0";
    let options = format!("{common} --enable-debug-command yes {options}");
    Server::start_with_env(&options.split_whitespace().collect::<Vec<_>>(), &[preload_faults()])
}

fn start_with_replica() -> [Server; 2] {
    let primary = start("");
    let replica = start(&format!("--replicaof 127.0.0.1 {}", primary.port));
    let client = &mut primary.client();
    wait_until("the replica has an AOF", || {
        call(client, "SET other 1") == "+OK" && call(client, "WAITAOF 1 1 1000") == "[:1, :1]"
    });
    [primary, replica]
}

/// Creates or empties a file that controls `preload.c`.
fn create(server: &Server, name: &str) {
    fs::write(server.dir().join(name), "").expect("the directory exists");
}

fn fsync_count(server: &Server) -> u64 {
    fs::metadata(server.dir().join("fsync-log")).expect("the test has created it").len()
}

/// Redisson sends `WAITAOF 1 1 1000` after each lock script, and gives up if that times out.
#[test]
fn waitaof_prompts_the_fsync_on_each_node_at_a_bounded_rate() {
    const WRITES: u64 = 100;
    let nodes = start_with_replica();
    let (client, started) = (&mut nodes[0].client(), Instant::now());
    nodes.iter().for_each(|node| create(node, "fsync-log"));
    // With only the periodic acknowledgements, this would take longer than the timeout.
    let mut writes = 0;
    wait_until("all writes are confirmed", || {
        for _ in 0..10 {
            assert_replies(client, &[("SET a 1", "+OK"), ("WAITAOF 1 1 0", "[:1, :1]")]);
            writes += 1;
        }
        writes == WRITES
    });
    for node in &nodes {
        let (count, allowed) = (fsync_count(node), started.elapsed().as_millis() as u64 / 10 + 2);
        assert!((WRITES..=allowed).contains(&count), "{count} fsyncs, {allowed} allowed");
    }
}

#[test]
fn wait_prompts_no_fsync() {
    let nodes = start_with_replica();
    let client = &mut nodes[0].client();
    nodes.iter().for_each(|node| create(node, "fsync-log"));
    for _ in 0..200 {
        assert_replies(client, &[("SET a 1", "+OK"), ("WAIT 1 0", ":1")]);
    }
    // One may remain from the start.
    assert!(nodes.iter().all(|node| fsync_count(node) <= 1));
}

/// Leaves each node inside an fsync. The first one is the primary.
fn hang_fsync(nodes: &[Server]) {
    for node in nodes {
        create(node, "fsync-hangs");
        create(node, "fsync-log");
    }
    assert_replies(&mut nodes[0].client(), &[("SET a 1", "+OK"), ("WAITAOF 1 1 1", "[:0, :0]")]);
    wait_until("each fsync has begun", || nodes.iter().all(|node| fsync_count(node) > 0));
}

#[test]
fn writes_are_acknowledged_during_an_fsync_and_survive_a_crash() {
    let mut nodes = [start("")];
    hang_fsync(&nodes);
    let [server] = &mut nodes;
    let client = &mut server.client();
    (1..=100).for_each(|count| assert_eq!(call(client, "INCR n"), format!(":{count}")));
    server.kill();
    fs::remove_file(server.dir().join("fsync-hangs")).expect("the file exists");
    server.start_again(&["--appendonly", "yes"]);
    assert_eq!(call(&mut server.client(), "INCR n"), ":101");
}

#[test]
fn only_writers_wait_while_an_fsync_blocks_the_file() {
    let nodes = start_with_replica();
    let control = &mut nodes[0].client();
    assert_replies(control, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"), ("SET old 1 PX 1", "+OK")]);
    hang_fsync(&nodes);
    nodes.iter().for_each(|node| create(node, "disk-hangs"));
    let mut writers = Vec::new();
    for (requests, command, calls) in [
        ("SADD set a", "sadd", 1),
        ("SADD set a", "sadd", 2),
        ("MSET b 1 c 1", "mset", 1),
        ("MULTI\r\nINCR d\r\nEXEC", "incr", 1),
        ("EVAL \"return redis.call('decr', KEYS[1])\" 1 last", "decr", 1),
    ] {
        let mut writer = nodes[0].client();
        writer.send_raw(format!("{requests}\r\n").as_bytes()).expect("the server is running");
        writers.push(writer);
        wait_until("the write has run", || {
            let stats = info(control, "commandstats", &format!("cmdstat_{command}"));
            stats.starts_with(&format!("calls={calls},"))
        });
    }
    for node in &nodes {
        let reader = &mut node.client();
        wait_until("the node has the writes", || call(reader, "EXISTS last") == ":1");
        wait_until("the key expires", || call(reader, "EXISTS other old") == ":1");
        let script = "EVAL return(redis.call('strlen',KEYS[1])) 1 other";
        assert_replies(reader, &[("STRLEN other", ":1"), (script, ":1"), ("MULTI", "+OK")]);
        assert_replies(reader, &[("STRLEN other", "+QUEUED"), ("EXEC", "[:1]")]);
    }
    assert!(writers.iter().all(|writer| !writer.has_reply()));
    fs::remove_file(nodes[0].dir().join("disk-hangs")).expect("the file exists");
    let replies = writers.iter_mut().map(|writer| writer.read().expect("a reply").to_string());
    assert_eq!(replies.collect::<Vec<_>>(), [":1", ":0", "+OK", "+OK", ":-1"]);
}
