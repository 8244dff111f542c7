//! Moves a slot key by key, with the commands that `redis-cli --cluster reshard` sends.

use super::checks::items;
use super::deployment::{Deployment, call_once, eventually, expect_ok, text};
use super::plan::slot_of;
use crate::support::TEST_TIMEOUT;

/// Moves the slot of a key group to the other primary, `batch` keys at a time.
pub(super) fn move_group(deployment: &mut Deployment<'_>, group: usize, batch: usize) {
    deployment.wait_until_stable();
    let slot = slot_of(group);
    let [source, target] = eventually(|| source_and_target(deployment, group));
    let [source_id, target_id] = [source, target].map(|node| deployment.cluster_id(node));
    let [source, target] = [source, target].map(|node| deployment.port(node));
    drop(deployment.addresses().redirections.write());
    expect_ok(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {source_id}"));
    expect_ok(source, &format!("CLUSTER SETSLOT {slot} MIGRATING {target_id}"));
    while !eventually(|| move_batch(source, target, slot, batch)) {}
    for port in [target, source] {
        expect_ok(port, &format!("CLUSTER SETSLOT {slot} NODE {target_id}"));
    }
    eventually(|| source_and_target(deployment, group));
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
    let call = |line: &str| {
        let reply = call_once(source, line).expect("the source runs");
        if text(&reply).starts_with('-') { Err(text(&reply)) } else { Ok(reply) }
    };
    let keys = items(call(&format!("CLUSTER GETKEYSINSLOT {slot} {batch}"))?);
    if keys.is_empty() {
        return Ok(true);
    }
    let keys = keys.iter().map(text).collect::<Vec<_>>().join(" ");
    // Two spaces enclose the empty key argument. Without REPLACE, a duplicate key is an error.
    let line = format!("MIGRATE 127.0.0.1 {target}  0 {} KEYS {keys}", TEST_TIMEOUT.as_millis());
    call(&line).map(|_| false).inspect_err(|error| {
        assert!(!error.contains("BUSYKEY"), "a key exists on both nodes: {keys}");
        if error.contains("OOM") {
            expect_ok(target, "CONFIG SET maxmemory 0");
        }
    })
}
