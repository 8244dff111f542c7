//! Moves a slot key by key, with the commands that `redis-cli --cluster reshard` sends.

use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;

use super::checks::items;
use super::deployment::{Deployment, call_once, eventually, expect_ok, info, set_quota, text};
use super::plan::slot_of;
use crate::support::{Reply, TEST_TIMEOUT};

/// Moves the slot of a key group to the other primary. If `crashes` is set, the source or the
/// target is killed on the way, and must continue the migration after its restart.
pub(super) fn move_group(
    deployment: &mut Deployment<'_>,
    group: usize,
    crashes: bool,
    rng: &mut StdRng,
) {
    deployment.wait_until_stable();
    let slot = slot_of(group);
    let mut nodes = eventually(|| source_and_target(deployment, group));
    let [source_id, target_id] = nodes.map(|node| deployment.cluster_id(node));
    let [source, target] = nodes.map(|node| deployment.port(node));
    drop(deployment.addresses().redirections.write());
    set_slot(target, slot, &format!("IMPORTING {source_id}"));
    set_slot(source, slot, &format!("MIGRATING {target_id}"));
    if crashes {
        eventually(|| move_batch(source, target, slot, rng.random_range(1..20)));
        nodes = crash_during_batch(deployment, nodes, slot, rng);
    }
    let [source, target] = nodes.map(|node| deployment.port(node));
    let (target_id, batch) = (deployment.cluster_id(nodes[1]), rng.random_range(5..60));
    while !eventually(|| move_batch(source, target, slot, batch)) {}
    for port in [target, source] {
        set_slot(port, slot, &format!("NODE {target_id}"));
    }
    eventually(|| source_and_target(deployment, group));
}

/// The command waits for the replica. With injected faults, that can be slower than its primary for
/// as long as the clients write.
fn set_slot(port: u16, slot: u16, action: &str) {
    let line = format!("CLUSTER SETSLOT {slot} {action} TIMEOUT 5000");
    eventually(|| match call_once(port, &line).map(|reply| text(&reply)) {
        Some(reply) if reply == "OK" => Ok(()),
        reply => {
            if reply.as_ref().is_some_and(|reply| reply.starts_with("-NOREPLICAS")) {
                let_replica_catch_up(port);
            }
            Err(format!("{line} on port {port}: {reply:?}"))
        }
    });
}

/// Pauses the writes to a primary until its replica has all earlier ones.
fn let_replica_catch_up(port: u16) {
    expect_ok(port, &format!("CLIENT PAUSE {} WRITE", TEST_TIMEOUT.as_millis()));
    let end: u64 = info(port, "master_repl_offset").parse().expect("the primary is running");
    eventually(|| {
        let replica = info(port, "slave0");
        let offset = replica.split(',').find_map(|it| it.strip_prefix("offset=")?.parse().ok());
        if offset >= Some(end) { Ok(()) } else { Err(format!("{replica} is behind {end}")) }
    });
    expect_ok(port, "CLIENT UNPAUSE");
}

/// Kills the source or the target at about the time of a MIGRATE, and repeats that MIGRATE after
/// the restart. Returns the source and the target, which a failover may have changed.
fn crash_during_batch(
    deployment: &mut Deployment<'_>,
    nodes: [usize; 2],
    slot: u16,
    rng: &mut StdRng,
) -> [usize; 2] {
    let [source, target] = nodes.map(|node| deployment.port(node));
    let mut keys = eventually(|| keys_in_slot(source, slot, 20));
    // An interrupted MIGRATE can leave a key on both nodes. If a client then empties the list on
    // the source, the old copy on the target becomes visible, as it does in Valkey.
    keys.retain(|key| !key.contains(":list:") && !key.ends_with(":queue"));
    let victim = nodes[rng.random_range(0..2)];
    println!(
        "  crash of port {} in a migration from {source} to {target}",
        deployment.port(victim)
    );
    std::thread::scope(|scope| {
        scope.spawn(|| call_once(source, &migrate_line(target, "KEYS", &keys)));
        // Varies the point of the crash. No check depends on it.
        std::thread::sleep(Duration::from_micros(rng.random_range(0..4000)));
        deployment.servers[victim].kill();
    });
    deployment.crash_and_restart(victim);
    let nodes = nodes.map(|node| deployment.primary_of_shard(node));
    let [source, target] = nodes.map(|node| deployment.port(node));
    if !keys.is_empty() {
        eventually(|| migrate(source, target, "REPLACE KEYS", &keys));
    }
    nodes
}

/// Returns the primary that serves a key group and the other one, once both report the same slots
/// and epochs. A node that took a slot earlier could choose an epoch that is too low.
fn source_and_target(deployment: &Deployment<'_>, group: usize) -> Result<[usize; 2], String> {
    let [first, second] = deployment.primaries()[..] else { panic!("expected two primaries") };
    let reply = |node, line: &str| text(&call_once(deployment.port(node), line).expect("it runs"));
    let view = |node| {
        let nodes = reply(node, "CLUSTER NODES");
        let claim = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            (words.len() > 8).then(|| format!("{} {} {:?}", words[0], words[6], &words[8..]))
        };
        let mut claims: Vec<String> = nodes.lines().filter_map(claim).collect();
        claims.sort_unstable();
        claims
    };
    let views = [first, second].map(view);
    if views[0] != views[1] {
        return Err(format!("the primaries disagree: {views:?}"));
    }
    match &*reply(first, &format!("EXISTS g{group}")) {
        ":0" => Ok([first, second]),
        error if error.starts_with("-MOVED") => Ok([second, first]),
        error => Err(error.to_owned()),
    }
}

/// Migrates some keys. Returns whether the source has none left.
fn move_batch(source: u16, target: u16, slot: u16, batch: usize) -> Result<bool, String> {
    let keys = keys_in_slot(source, slot, batch)?;
    if !keys.is_empty() {
        // Without REPLACE, a duplicate key is an error.
        migrate(source, target, "KEYS", &keys)?;
    }
    Ok(keys.is_empty())
}

fn keys_in_slot(port: u16, slot: u16, count: usize) -> Result<Vec<String>, String> {
    let keys = call(port, &format!("CLUSTER GETKEYSINSLOT {slot} {count}"))?;
    Ok(items(keys).iter().map(text).collect())
}

fn migrate(source: u16, target: u16, options: &str, keys: &[String]) -> Result<Reply, String> {
    call(source, &migrate_line(target, options, keys)).inspect_err(|error| {
        assert!(!error.contains("BUSYKEY"), "a key exists on both nodes: {keys:?}");
        if error.contains("OOM") {
            expect_ok(target, "CONFIG SET maxmemory 0");
            set_quota(target, None);
        }
    })
}

fn migrate_line(target: u16, options: &str, keys: &[String]) -> String {
    let (timeout_ms, keys) = (TEST_TIMEOUT.as_millis(), keys.join(" "));
    // Two spaces enclose the empty key argument.
    format!("MIGRATE 127.0.0.1 {target}  0 {timeout_ms} {options} {keys}")
}

fn call(port: u16, line: &str) -> Result<Reply, String> {
    let reply = call_once(port, line).expect("the source runs");
    if text(&reply).starts_with('-') { Err(text(&reply)) } else { Ok(reply) }
}
