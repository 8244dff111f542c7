//! Checks that a server evicts no more than the growth of its data explains.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::deployment::{Deployment, Router, command, expect_ok, info, limit_memory};
use super::plan::Plan;
use super::workload;
use crate::support::{Client, wait_until};

/// A value of this many members of 10 KB is twice as large as the headroom of a server.
const MEMBERS: usize = 300;

/// Overwrites a large value during a stalled full synchronization. The data does not grow, so
/// nothing may be evicted.
pub(super) fn check_overwrites(plan: &Plan, deployment: &Deployment<'_>, rng: &mut StdRng) {
    let (mut router, key) = (Router::new(&deployment.addresses()), plan.key(0, "large"));
    let name = *["HSET", "ARSET", "JSON.SET"].choose(rng).expect("some");
    let write = |router: &mut Router, version: &str| {
        for member in 0..MEMBERS {
            let at = if name == "JSON.SET" { format!("$.m{member}") } else { member.to_string() };
            router.call(0, command![name, key, at, format!("{:?}", version.repeat(10_000))]);
        }
    };
    workload::prefill_cache(plan, &deployment.addresses());
    if name == "JSON.SET" {
        router.call(0, command![name, key, "$", "{}"]);
    }
    write(&mut router, "a");
    // These fill the queue of the snapshot, which then pauses.
    let fillers = plan.keys(0, "filler", 30);
    fillers.iter().for_each(|key| _ = router.call(0, command!["SETRANGE", key, 2 << 20, "x"]));
    let port = router.owner(0);
    expect_ok(port, "CONFIG SET rdbcompression no repl-backlog-size 16384");
    let mut replica = Client::connect(port).expect("the server runs");
    replica.call(&["REPLCONF", "capa", "eof"]);
    replica.call(&["REPLCONF", "version", "9.0.0"]);
    replica.send(&["SYNC"]).expect("the server runs");
    wait_until("the synchronization begins", || replica.has_reply());
    let evicted = info(port, "evicted_keys");
    limit_memory(port);
    write(&mut router, "b");
    assert_eq!(info(port, "evicted_keys"), evicted, "{name} has evicted keys");
    expect_ok(port, "CONFIG SET maxmemory 0");
    router.call(0, [command!["DEL", key], fillers].concat());
}
