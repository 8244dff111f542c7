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
