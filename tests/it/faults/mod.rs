//! The cluster fault test: checks the durability guarantees of a cluster of real processes under
//! faults.
//!
//! A seed determines a schedule. Three primaries have one or two replicas each. Clients write and
//! record the replies while slots migrate, manual failovers run and faults are injected one at a
//! time. After each fault, once the cluster has healed, it must have every acknowledged write
//! ([`checker`]).
//!
//! `TSUBAME_FAULTS_SCHEDULES=200` runs 200 schedules of `TSUBAME_FAULTS_SECONDS` (default 20) each,
//! starting at `TSUBAME_FAULTS_SEED`. Each schedule prints its seed. A failing schedule saves the
//! logs of its nodes and prints their directory.

mod checker;
mod fault;
pub(crate) mod network;
mod nodes;
mod writers;

use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, RwLock};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

use self::checker::{Counts, check_list};
use self::fault::Fault;
use self::network::LinkState;
use self::nodes::{ClusterClient, Nodes, OpenSlot, Pair};
use self::writers::{History, Workload, WriteKind, list_key};
use crate::cluster::nodes::wait_for_cluster;
use crate::migration::resharding::crc16;
use crate::support::Reply;

const WRITERS: usize = 5;
const TAGS: usize = 9;

/// The `cluster-node-timeout` for long runs.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs manual failovers and slot migrations one after another, until `is_done` is set.
fn run_admin_commands(
    cluster: &ClusterClient,
    tags: &[String],
    pairs: &[Pair],
    is_done: &AtomicBool,
    seed: u64,
) {
    let rng = &mut StdRng::seed_from_u64(seed);
    while !is_done.load(Ordering::Relaxed) {
        let slot = tag_slot(&tags[rng.random_range(0..tags.len())]);
        let (a, b) = pairs[rng.random_range(0..pairs.len())];
        // One of the two is the primary.
        let is_primary =
            |node: &usize| cluster.call_text(*node, "INFO replication").contains("role:master");
        let target = [a, b].into_iter().find(is_primary).unwrap_or(a);
        match rng.random_range(0..3) {
            0 => {
                let other = if target == a { b } else { a };
                cluster.call(other, "CLUSTER FAILOVER");
            }
            1 => {
                let Some(owner) = cluster.owner(slot).filter(|owner| *owner != target) else {
                    continue;
                };
                let (first, last) = (slot.saturating_sub(20), (slot + 20).min(16383));
                let id = &cluster.ids[target];
                let range = [(first, last), (slot, slot)][rng.random_range(0..2)];
                let command =
                    format!("CLUSTER MIGRATESLOTS SLOTSRANGE {} {} NODE {id}", range.0, range.1);
                cluster.call(owner, &command);
            }
            _ => {
                let Some(owner) = cluster.owner(slot).filter(|owner| *owner != target) else {
                    continue;
                };
                cluster.finish_migration(OpenSlot { slot, from: owner, to: target });
            }
        }
        std::thread::sleep(Duration::from_millis(rng.random_range(0..400)));
    }
}

fn tag_slot(tag: &str) -> u16 {
    crc16(tag.as_bytes()) % 16384
}

/// A manual failover may complete after the cluster already seemed stable, so the check is retried.
const CHECK_RETRIES_MAX: usize = 3;

/// Waits for the cluster to stabilize, then checks the data. The writers must be paused. Returns
/// the current pairs of primary and replica.
fn settle_and_check(cluster: &ClusterClient, workload: &Workload) -> Result<Vec<Pair>, String> {
    let mut retries = 0;
    loop {
        let pairs =
            cluster.settle().map_err(|reason| format!("the cluster does not heal: {reason}"))?;
        match check_data(cluster, workload) {
            Ok(violations) if violations.is_empty() => return Ok(pairs),
            Ok(violations) => return Err(violations),
            Err(_) if retries < CHECK_RETRIES_MAX => retries += 1,
            Err(error) => return Err(error),
        }
    }
}

/// Returns a description of all violations, which is empty if there are none. Returns `Err` if some
/// data cannot be read.
fn check_data(cluster: &ClusterClient, workload: &Workload) -> Result<String, String> {
    let mut violations = String::new();
    for tag in workload.tags {
        let Some(owner) = cluster.owner(tag_slot(tag)) else {
            return Err(format!("no node serves {tag}"));
        };
        let mut transfers = 0;
        for (writer, history) in workload.histories.iter().enumerate() {
            for kind in [WriteKind::Plain, WriteKind::Transfer] {
                let name = list_key(tag, kind, writer);
                let reply = cluster.call(owner, &format!("LRANGE {name} 0 -1"));
                let Some(Reply::Array(found)) = reply else {
                    return Err(format!("{name}: {reply:?}"));
                };
                let number = |item: &Reply| item.to_string().trim_matches('"').parse().ok();
                let found: Vec<usize> = found.iter().filter_map(number).collect();
                transfers += if kind == WriteKind::Transfer { found.len() as i64 } else { 0 };
                let mut history = history.lock().expect("no writer panicked");
                let writes = history.entry((tag.clone(), kind)).or_default();
                violations += &check_list(&name, &found, writes);
            }
        }
        let sums = format!("MGET {{{tag}}}:from {{{tag}}}:to {{{tag}}}:count");
        let reply = cluster.call(owner, &sums);
        let Some(Reply::Array(sums)) = reply else {
            return Err(format!("{tag}: {reply:?}"));
        };
        let number = |item: &Reply| item.to_string().trim_matches('"').parse::<i64>().unwrap_or(0);
        let [from, to, count] = [0, 1, 2].map(|index| number(&sums[index]));
        if from + to != 0 || count != transfers {
            _ = writeln!(
                violations,
                "{tag}: balances {from} and {to}, transfer count {count}, \
                {transfers} transfers listed"
            );
        }
    }
    Ok(violations)
}

/// Injects each fault into a primary and into a replica, in random order. Starts none after `time`.
fn run_schedule(seed: u64, replicas: usize, timeout: Duration, time: Duration) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut faults =
        Vec::from_iter(Fault::ALL.into_iter().flat_map(|it| [(it, true), (it, false)]));
    faults.shuffle(&mut rng);
    let threads = ["1", "2"][rng.random_range(0..2)];
    let (appendonly, backlog) =
        (["no", "yes"][rng.random_range(0..2)], ["16kb", "10mb"][rng.random_range(0..2)]);
    let options =
        ["--threads", threads, "--appendonly", appendonly, "--repl-backlog-size", backlog];
    println!("seed {seed}: {replicas} replica(s), {options:?}");
    let mut nodes = Nodes::start(replicas, timeout, &options);
    let cluster = nodes.cluster.clone();
    let tags: Vec<String> = (0..TAGS).map(|tag| format!("t{tag}")).collect();
    let mut pairs = cluster.settle().expect("the new cluster is stable");
    let started = Instant::now();
    let mut timeline = String::new();
    let histories: Vec<Mutex<History>> = (0..WRITERS).map(|_| Mutex::default()).collect();
    let workload = Workload {
        ports: &cluster.ports,
        tags: &tags,
        seed,
        histories,
        pause: RwLock::new(()),
        is_done: AtomicBool::new(false),
    };
    let mut number = 0;
    let failure = std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let workload = &workload;
            scope.spawn(move || workload.run_writer(writer));
        }
        let mut failure = String::new();
        while failure.is_empty()
            && started.elapsed() < time
            && let Some((fault, hits_primary)) = faults.pop()
        {
            number += 1;
            let pair = pairs[rng.random_range(0..pairs.len())];
            let node = if hits_primary { pair.0 } else { pair.1 };
            let has_admin_commands = rng.random_ratio(2, 3);
            let _ = writeln!(
                timeline,
                "{:?}: {fault:?} of {node} in {pair:?}, admin commands: {has_admin_commands}",
                started.elapsed()
            );
            let is_done = AtomicBool::new(false);
            std::thread::scope(|admin_scope| {
                if has_admin_commands {
                    let (cluster, tags, pairs, is_done, seed) =
                        (&cluster, &tags, &pairs, &is_done, rng.random());
                    admin_scope
                        .spawn(move || run_admin_commands(cluster, tags, pairs, is_done, seed));
                }
                std::thread::sleep(Duration::from_millis(rng.random_range(0..400)));
                fault.inject(&mut nodes, (node, &pairs), timeout, &mut rng);
                std::thread::sleep(Duration::from_millis(rng.random_range(0..400)));
                is_done.store(true, Ordering::Relaxed);
            });
            let _ = writeln!(timeline, "{:?}: fault ended", started.elapsed());
            let _guard = workload.pause.write().expect("no writer panicked");
            match settle_and_check(&cluster, &workload) {
                Ok(healed) => pairs = healed,
                Err(reason) => failure = reason,
            }
        }
        workload.is_done.store(true, Ordering::Relaxed);
        failure
    });
    let mut counts = Counts::default();
    workload
        .histories
        .iter()
        .for_each(|history| counts.add(&history.lock().expect("no writer panicked")));
    println!("seed {seed}: {number} faults in {:?}, {counts:?}", started.elapsed());
    if !failure.is_empty() {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("faults-{seed}"));
        nodes.save_logs(&dir);
        std::fs::write(dir.join("timeline"), format!("{timeline}\n{failure}"))
            .expect("the directory exists");
        let first: Vec<&str> = failure.lines().take(10).collect();
        panic!("seed {seed}, logs are in {}\n{timeline}\n{}", dir.display(), first.join("\n"));
    }
    assert!(counts.kept > 0, "seed {seed}: no write was acknowledged");
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

#[test]
#[ignore = "slow"]
fn no_single_fault_loses_an_acknowledged_write() {
    let Some(schedules) = env_number("TSUBAME_FAULTS_SCHEDULES") else {
        let seed = env_number("TSUBAME_FAULTS_SEED").unwrap_or(1);
        // The node timeout is long enough for a machine that also runs other tests.
        let run = |replicas| run_schedule(seed, replicas, Duration::from_secs(2), Duration::MAX);
        return std::thread::scope(|scope| {
            scope.spawn(|| run(2));
            run(1);
        });
    };
    let seconds = env_number("TSUBAME_FAULTS_SECONDS").unwrap_or(20);
    let first = env_number("TSUBAME_FAULTS_SEED").unwrap_or(1);
    let mut failures = 0;
    for seed in first..first + schedules {
        let replicas = 1 + seed as usize % 2;
        let run = || run_schedule(seed, replicas, NODE_TIMEOUT, Duration::from_secs(seconds));
        failures += usize::from(std::panic::catch_unwind(run).is_err());
    }
    assert_eq!(failures, 0, "failures among {schedules} schedules");
}

/// A slot migrates to a node whose replica lags. The target is killed right after it takes over the
/// slot, and no key may be lost.
#[test]
#[ignore = "slow"]
fn slot_ownership_moves_only_after_the_target_replica_has_the_data() {
    const KEYS: usize = 300;
    let mut nodes = Nodes::start(1, Duration::from_secs(2), &["--threads", "2"]);
    let cluster = nodes.cluster.clone();
    let (slot, value) = (tag_slot("t7"), "x".repeat(1000));
    for key in 0..KEYS {
        let set = format!("SET {{t7}}{key} {value}");
        assert_eq!(cluster.call_text(0, &set), "+OK");
    }
    nodes.network.set(LinkState::Slow, |from, to| (from, to) == (1, 4));
    let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", cluster.ids[1]);
    assert_eq!(cluster.call_text(0, &command), "+OK");
    let serves = |node: usize| {
        let count = cluster.call_text(node, &format!("GET {{t7}}{}", KEYS - 1));
        count == value
    };
    wait_for_cluster("the slot has moved", &[], || serves(1));
    // Until it learns of the new owner, the source would keep serving the slot.
    wait_for_cluster("the source redirects", &[], || {
        cluster.call_text(0, &format!("GET {{t7}}{}", KEYS - 1)).starts_with("-MOVED")
    });
    nodes.servers[1].kill();
    wait_for_cluster("the replica is promoted", &[], || serves(4));
    let count = cluster.call_text(4, &format!("CLUSTER COUNTKEYSINSLOT {slot}"));
    assert_eq!(count, format!(":{KEYS}"));
}
