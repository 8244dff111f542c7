//! Checks what happens at the limits of a database.

use super::checks::{check_replicas, items};
use super::deployment::{
    Deployment, Router, call_once, command, counted_memory, eventually, expect_ok, set_limits, text,
};
use super::plan::{Feature, Plan, slot_of};
use crate::support::Reply;

/// Takes a job before it adds data, as queues do to finish one.
const FINISH_SCRIPT: &str = "redis.call('LPOP', KEYS[1]) redis.call('RPUSH', KEYS[2], ARGV[1])";
const TOKENS: i64 = 500;

/// Finishes jobs in a database that is far above its quota, and refuses other writes.
pub(super) fn check_full_queue_drains(plan: &Plan, deployment: &Deployment<'_>) {
    let mut router = Router::new(&deployment.addresses());
    let [tokens, done] = ["tokens", "finished"].map(|name| plan.key(0, name));
    router.call(0, [command!["RPUSH", tokens], vec!["t".to_owned(); TOKENS as usize]].concat());
    router.call(0, command!["SETRANGE", plan.key(0, "ballast"), 500_000, "x"]);
    let port = router.owner(0);
    set_limits(port, "0 evict none maxmemory 64kb");
    let mut send = |command| router.send(port, 0, &[command]).map(|replies| text(&replies[0]));
    eventually(|| match send(command!["SET", plan.key(0, "ballast:more"), 1]) {
        Some(reply) if reply.starts_with("-OOM") => Ok(()),
        reply => Err(format!("{reply:?}")),
    });
    (0..50).for_each(|job| _ = send(command!["EVAL", FINISH_SCRIPT, 2, tokens, done, job]));
    set_limits(port, "0 evict volatile");
    let lens = [tokens, done].map(|key| router.call(0, command!["LLEN", key]));
    assert_eq!(lens, [Reply::Int(TOKENS - 50), Reply::Int(50)]);
    check_replicas(deployment);
}

/// Moves a slot with `NOEVICT` to a node that is full of evictable keys.
pub(super) fn check_cache_gives_way(plan: &Plan, deployment: &Deployment<'_>) {
    if !plan.has(Feature::SlotMigration) {
        return;
    }
    let mut router = Router::new(&deployment.addresses());
    let tokens = router.call(0, command!["LLEN", plan.key(0, "tokens")]);
    let source = router.owner(0);
    let mut primaries = deployment.primaries().into_iter();
    let node = primaries.find(|node| deployment.port(*node) != source).expect("two primaries");
    let target = deployment.port(node);
    expect_ok(target, "CONFIG SET string-compression no");
    // The node owns one of these slots, and refuses the keys of the other.
    let pages = ["a", "b"].map(|tag| Vec::from_iter((0..800).map(|n| format!("{{{tag}}}{n}"))));
    for batch in pages.concat().chunks(100) {
        let sets = batch.iter().map(|key| command!["SETRANGE", key, 30_000, "x"]);
        router.send_to(target, &Vec::from_iter(sets));
    }
    set_limits(target, "0 evict all");
    expect_ok(target, &format!("CONFIG SET maxmemory {}", counted_memory(target)));
    let (slot, id) = (slot_of(0), deployment.cluster_id(node));
    expect_ok(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id} NOEVICT"));
    eventually(|| {
        let jobs = items(call_once(source, "CLUSTER GETSLOTMIGRATIONS").expect("the server runs"));
        let job = jobs[0].to_string();
        assert!(!job.contains("\"failed\""), "{job}");
        if job.contains("\"success\"") { Ok(()) } else { Err(job) }
    });
    expect_ok(target, "CONFIG SET maxmemory 0 string-compression yes");
    router.send_to(target, &pages.map(|keys| [command!["DEL"], keys].concat()));
    set_limits(target, "0 evict volatile");
    assert_eq!(router.call(0, command!["LLEN", plan.key(0, "tokens")]), tokens);
    check_replicas(deployment);
}
