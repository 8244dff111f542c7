//! Backups of a cluster while its slots move and its primaries change.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::Value;
use tsubame_base::sys::unix_ms;

use super::{Storage, address, checkpoint, data, info, mark_time, start_target, wait_for_upload};
use crate::cluster::nodes::node_text;
use crate::migration::slots::{ok, run};
use crate::support::{Server, wait_until};
use crate::tools::cluster::{OPTIONS, with_client};

const KEYS: u64 = 200;

fn cluster_tool(line: &str) {
    let output = Command::new(Server::binary()).arg("cluster").args(line.split(' ')).output();
    let output = output.expect("the tool runs");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

fn create_cluster(nodes: &[Server], replicas: usize) {
    let addresses: Vec<_> = nodes.iter().map(address).collect();
    cluster_tool(&format!("create --replicas {replicas} {}", addresses.join(" ")));
}

fn primaries(nodes: &[Server]) -> Vec<&Server> {
    nodes.iter().filter(|node| info(node, "role") == "master").collect()
}

/// Returns the values of the counters that the load increments.
fn counters(server: &Server) -> Vec<u64> {
    let mut client = server.client();
    let value = |n| run(&mut client, &format!("INCRBY key:{n} 0"))[1..].parse().expect("a number");
    (0..KEYS).map(value).collect()
}

/// Adds a shard and replaces a primary under load. Then restores times before, during and after.
pub(super) fn check_migration_and_failover(storage: &Storage) {
    let nodes = [(); 5].map(|()| storage.start_server(OPTIONS));
    create_cluster(&nodes[..4], 1);
    let (seed, is_done, rounds) = (address(&nodes[0]), AtomicBool::new(false), AtomicU64::new(0));
    let mut samples = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            with_client(&nodes[0], async |client| {
                // The limit ends the thread if the test fails.
                for _ in (0..5000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    for n in 0..KEYS {
                        client.incr(format!("key:{n}")).await.expect("no error");
                    }
                    rounds.fetch_add(1, Ordering::SeqCst);
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                }
            });
        });
        wait_until("every key exists", || rounds.load(Ordering::SeqCst) > 0);
        cluster_tool(&format!("add-node {seed} {} --no-rebalance", address(&nodes[4])));
        let at_least = rounds.load(Ordering::SeqCst);
        wait_for_upload(&primaries(&nodes));
        let started_ms = unix_ms();
        cluster_tool(&format!("rebalance {seed}"));
        let (ended_ms, at_most) = (unix_ms(), rounds.load(Ordering::SeqCst) + 1);
        let times = (0..=3).map(|step| started_ms + (ended_ms - started_ms) * step / 3);
        samples.extend(times.map(|time_ms| (at_least, time_ms, at_most)));
        wait_for_upload(&primaries(&nodes));
        cluster_tool(&format!("failover {seed} {seed}"));
        is_done.store(true, Ordering::Relaxed);
    });
    wait_until("the old primary has stopped", || info(&nodes[0], "backup_status") == "standby");
    let primaries = primaries(&nodes);
    let (before, time_ms) = (data(&primaries), mark_time(&primaries));
    primaries.iter().for_each(|node| ok(node, "FLUSHALL"));
    wait_for_upload(&primaries);
    for (at_least, time_ms, at_most) in samples {
        let target = start_target();
        // On a stalled machine, a handover can exceed the tolerance for a gap.
        let line = format!("restore URL --to {} --at {time_ms} --allow-gaps", address(&target));
        storage.succeed(&line);
        let counters = counters(&target);
        assert!(counters.iter().all(|it| (at_least..=at_most).contains(it)), "{counters:?}");
    }
    let target = [(); 2].map(|()| Server::start(OPTIONS));
    create_cluster(&target, 0);
    storage.succeed(&format!("restore URL --to {} --at {time_ms}", address(&target[0])));
    assert_eq!(data(&[&target[0], &target[1]]), before);
    storage.succeed("verify URL");
}

#[test]
fn one_time_backup_restores_into_another_number_of_shards() {
    let (storage, nodes) = (Storage::directory(), [(); 5].map(|()| Server::start(OPTIONS)));
    let (source, target) = nodes.split_at(3);
    create_cluster(source, 0);
    create_cluster(target, 0);
    with_client(&source[0], async |client| {
        for n in 0..KEYS {
            client.incr(format!("key:{n}")).await.expect("no error");
        }
    });
    storage.succeed(&format!("create URL --from {}", address(&source[0])));
    storage.succeed(&format!("restore URL --to {}", address(&target[0])));
    assert_eq!(data(&primaries(target)), data(&primaries(source)));
    assert_eq!(data(&primaries(target)).len() as u64, KEYS);
}

/// While `MIGRATE` moves a slot key by key, neither node has all of it.
#[test]
#[ignore = "slow"]
fn slot_that_is_split_between_two_nodes_is_a_gap() {
    let storage = Storage::directory();
    let nodes = [(); 2].map(|()| storage.start_server(OPTIONS));
    create_cluster(&nodes, 0);
    let [source, target] = &nodes;
    let ids = nodes.each_ref().map(|node| node_text(node, "CLUSTER MYID"));
    // The hash tag `b` is in slot 3300.
    ok(source, "MSET {b}1 1 {b}2 2");
    let before = data(&[source]);
    wait_for_upload(&[source, target]);
    ok(target, &format!("CLUSTER SETSLOT 3300 IMPORTING {}", ids[0]));
    ok(source, &format!("CLUSTER SETSLOT 3300 MIGRATING {}", ids[1]));
    let migrate = |key| ok(source, &format!("MIGRATE 127.0.0.1 {} {key} 0 60000", target.port));
    migrate("{b}1");
    for node in &nodes {
        wait_until("the status shows the open slot", || info(node, "backup_status") == "waiting");
    }
    // This is beyond the tolerance for a handover.
    let time_ms = unix_ms() + 1000;
    let is_uploaded = |node: &Server| {
        info(node, "backup_last_upload_time")
            .parse()
            .is_ok_and(|it: u64| it * 1000 > time_ms + 2000)
    };
    wait_until("that time has been uploaded", || nodes.iter().all(is_uploaded));
    let empty = start_target();
    storage.fail(&format!("restore URL --to {} --at {time_ms}", address(&empty)), "(3300-3300)");
    storage.fail(&format!("create URL --from {}", address(source)), "migrating slots");
    assert_eq!(storage.restore(&format!("--at {time_ms} --allow-gaps")), before);
    migrate("{b}2");
    for node in [target, source] {
        ok(node, &format!("CLUSTER SETSLOT 3300 NODE {}", ids[1]));
    }
    // The next upload of the target starts its claim on the slot. The source must get past that time.
    checkpoint(&[source, target]);
    assert_eq!(storage.restore(""), before);
    let list: Value = storage.succeed("list URL");
    assert_eq!(list["windows"].as_array().map(Vec::len), Some(2), "{list:#}");
}

/// The log has `CLUSTER FLUSHSLOT` and `CLUSTER FAILOVER`, and a standalone server replays it.
#[test]
fn cluster_commands_in_the_log_are_replayed() {
    let storage = Storage::directory();
    let mut nodes = [(); 2].map(|()| storage.start_server(OPTIONS));
    create_cluster(&nodes, 1);
    wait_for_upload(&[&nodes[0]]);
    let mut client = nodes[0].client();
    for line in ["SET key value", "SET {b}flushed value", "CLUSTER FLUSHSLOT 3300"] {
        assert_eq!(run(&mut client, line), "+OK");
    }
    assert_eq!(run(&mut client, "WAIT 1 0"), ":1");
    // A timeline ends at its last mark, and the failover can be faster than the next one.
    wait_for_upload(&[&nodes[0]]);
    let (before, list) = (data(&[&nodes[0]]), storage.succeed("list URL"));
    nodes[0].client().send(&["SHUTDOWN", "FAILOVER"]).expect("the request is sent");
    wait_until("the primary has exited", || nodes[0].has_exited());
    let id = list["timelines"][0]["id"].as_str().expect("an ID");
    assert_eq!(storage.restore(&format!("--id {id}")), before);
    wait_for_upload(&[&nodes[1]]);
    assert_eq!(storage.restore(""), before);
}
