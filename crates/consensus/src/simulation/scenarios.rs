//! The simulated runs. Each test draws new seeds. `TSUBAME_SIM_SEED` repeats one with a trace, and
//! `TSUBAME_SIM_RUNS` multiplies their number.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use super::deployment::{Deployment, Fault, RECOVERY_MS, Setup, TIMEOUT_MS};
use super::server::Persistence;
use crate::env::{self, DiskState, Port, below};
use crate::{Operation, ShardState};

const GROUP: Setup = Setup {
    nodes: 3,
    is_group: true,
    persistence: Persistence::Always,
    copies_min: 2,
    priority_zero: None,
};

const CLUSTER: Setup = Setup { nodes: 5, is_group: false, ..GROUP };

/// The faults with which a process keeps running, but cannot serve as a primary.
const SICKNESSES: [Fault; 4] = [
    Fault::Disk(DiskState::Hung),
    Fault::Disk(DiskState::Full),
    Fault::Inbound(Port::Client),
    Fault::Outbound(Port::Bus),
];

thread_local! {
    /// Tokio catches the panic of a task.
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|it| it.parse().expect("a number"))
}

/// Runs a scenario with `count` consecutive seeds, on all CPUs.
fn for_seeds(count: u64, scenario: impl Fn(u64) + Sync) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.set(true);
            print(info);
        }));
    });
    let (first, count) = match variable("TSUBAME_SIM_SEED") {
        Some(seed) => (seed, 1),
        None => (rand::random::<u32>().into(), count * variable("TSUBAME_SIM_RUNS").unwrap_or(1)),
    };
    let (next, failed) = (AtomicU64::new(first), parking_lot::Mutex::new(Vec::new()));
    let work = || {
        for seed in std::iter::repeat_with(|| next.fetch_add(1, Relaxed))
            .take_while(|it| *it < first + count)
        {
            env::reset(seed, 5);
            _ = panic::catch_unwind(AssertUnwindSafe(|| scenario(seed)));
            failed.lock().extend(HAS_PANICKED.take().then_some(seed));
        }
    };
    let threads = std::thread::available_parallelism().unwrap().get();
    std::thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));
    assert!(failed.lock().is_empty(), "failed with TSUBAME_SIM_SEED in {:?}", failed.lock());
}

fn form(setup: Setup) -> Deployment {
    Deployment::form(setup, variable("TSUBAME_SIM_SEED").is_some())
}

fn choose<T: Copy>(values: &[T]) -> T {
    values[below(values.len() as u64) as usize]
}

/// Returns a deployment with an append-only file, and a sickness. Eight seeds cover all pairs.
fn form_with_sickness(seed: u64) -> (Deployment, Fault) {
    let persistence = [Persistence::Always, Persistence::EverySec][seed as usize / 4 % 2];
    (
        form(Setup {
            persistence,
            copies_min: choose(&[1, 2, 2]),
            ..choose(&[GROUP, GROUP, CLUSTER])
        }),
        SICKNESSES[seed as usize % 4],
    )
}

/// Injects overlapping faults. Returns `true` if some shard served while the last ones lasted.
fn run_random_faults() -> bool {
    let mut it = form(Setup {
        persistence: choose(&[
            Persistence::None,
            Persistence::EverySec,
            Persistence::Always,
            Persistence::Always,
        ]),
        copies_min: choose(&[1, 2, 2, 2, 2]),
        priority_zero: (below(6) == 0).then_some(2),
        ..choose(&[
            GROUP,
            GROUP,
            GROUP,
            Setup { nodes: 4, ..GROUP },
            Setup { nodes: 5, ..GROUP },
            CLUSTER,
        ])
    });
    let Setup { nodes, is_group, .. } = it.setup;
    let (any_node, mut may_wipe) = (|| below(nodes as u64) as usize, is_group);
    let mut faulty = Vec::new();
    for round in 0..=below(4) {
        it.run(round.min(1) * below(choose(&[200, TIMEOUT_MS, 2 * TIMEOUT_MS])));
        faulty.extract_if(.., |_| below(2) == 0).for_each(|node| it.heal(node));
        let node = choose(&[it.primary(), any_node()]);
        if below(4) == 0 {
            it.inject(node, Fault::Stopping);
            faulty.push(node);
            it.run(below(TIMEOUT_MS / 2));
        }
        let fault = match below(16) {
            0..5 => choose(&SICKNESSES),
            5..8 => choose(&[Fault::Kill, Fault::PowerLoss, Fault::Shutdown]),
            8 if std::mem::take(&mut may_wipe) => Fault::Wipe,
            9 => {
                (0..nodes).for_each(|node| it.inject(node, Fault::PowerLoss));
                it.heal_all();
                continue;
            }
            10 => {
                it.process(node)
                    .inspect(|it| it.consensus.run(Operation::Failover, Box::new(drop)));
                continue;
            }
            11 => choose(&[
                Fault::Inbound(Port::Bus),
                Fault::Outbound(Port::Client),
                Fault::StalledProxy,
                Fault::ClosingProxy,
            ]),
            12 => Fault::Disk(DiskState::Slow(100)),
            _ => choose(&[Fault::Suspend, Fault::Isolate, Fault::Separate(any_node())]),
        };
        it.inject(node, fault);
        faulty.push(node);
    }
    let has_served = it.check_progress() > 0;
    it.heal_all();
    it.check_progress();
    has_served
}

#[test]
#[ignore = "slow"]
fn no_write_is_lost_and_service_resumes_under_random_faults() {
    let served = AtomicUsize::new(0);
    for_seeds(200, |_| _ = served.fetch_add(run_random_faults().into(), Relaxed));
    assert!(served.into_inner() > 100 || variable("TSUBAME_SIM_SEED").is_some());
}

#[test]
fn seed_repeats_a_run_exactly() {
    for_seeds(2, |seed| {
        let [first, second, other] = [seed, seed, !seed].map(|seed| {
            env::reset(seed, 5);
            run_random_faults();
            env::world(|it| it.fingerprint)
        });
        assert!(first == second && first != other);
    });
}

#[test]
fn sick_primary_is_replaced_within_three_node_timeouts() {
    for_seeds(8, |seed| {
        let (mut it, fault) = form_with_sickness(seed);
        let old = it.primary();
        it.inject(old, fault);
        it.await_other_primary(old, 3 * TIMEOUT_MS);
        it.heal(old);
        it.await_all_in_sync();
    });
}

#[test]
fn replica_without_heartbeats_does_not_hide_a_closed_client_port() {
    for_seeds(4, |_| {
        let mut it = form(Setup { nodes: 5, ..GROUP });
        let old = it.primary();
        it.inject((old + 1) % 5, Fault::Outbound(Port::Bus));
        it.run(TIMEOUT_MS / 4);
        it.inject(old, Fault::Inbound(Port::Client));
        it.run_until("another node commits", RECOVERY_MS, |it| it.primary() != old);
    });
}

#[test]
fn five_members_survive_any_two_failures() {
    for_seeds(4, |_| {
        let mut it = form(Setup { nodes: 5, ..GROUP });
        let first = choose(&[it.primary(), below(5) as usize]);
        it.inject(first, choose(&[Fault::Kill, Fault::Isolate]));
        it.run(below(2) * below(2 * TIMEOUT_MS));
        it.inject((first + 1 + below(4) as usize) % 5, choose(&[Fault::Kill, Fault::Isolate]));
        it.await_writes(0, 5 * TIMEOUT_MS);
    });
}

#[test]
fn member_with_priority_0_is_not_the_first_primary() {
    for_seeds(8, |_| assert_ne!(form(Setup { priority_zero: Some(0), ..GROUP }).primary(), 0));
}

#[test]
fn sick_replica_leaves_the_in_sync_set() {
    for_seeds(8, |seed| {
        let (mut it, fault) = form_with_sickness(seed);
        let (primary, terms) = (it.primary(), it.terms());
        let copies = |it: &Deployment| {
            it.process(primary).unwrap().call(|it| it.report()).unwrap().members.len()
        };
        it.inject((primary + 2) % it.setup.nodes, fault);
        it.run_until("the replica has left", 3 * TIMEOUT_MS, |it| copies(it) == 2);
        it.await_writes(TIMEOUT_MS / 2, TIMEOUT_MS);
        assert_eq!((copies(&it), it.terms()), (2, terms));
    });
}

/// Returns a deployment in which a replica leads Raft, and that replica.
fn form_with_leading_replica(setup: Setup) -> (Deployment, usize) {
    let mut it = form(setup);
    loop {
        it.run(TIMEOUT_MS);
        it.await_all_in_sync();
        let Some(leader) = it.leader() else { continue };
        if it.state(leader) == ShardState::InSync {
            return (it, leader);
        }
        it.process(leader).unwrap().consensus.run(Operation::Failover, Box::new(drop));
    }
}

#[test]
fn hung_disk_of_the_leading_replica_stops_writes_for_one_node_timeout() {
    for_seeds(8, |seed| {
        let persistence = [Persistence::Always, Persistence::EverySec][seed as usize % 2];
        let setup = [GROUP, Setup { copies_min: 1, ..CLUSTER }][seed as usize / 2 % 2];
        let (mut it, leader) = form_with_leading_replica(Setup { persistence, ..setup });
        let terms = it.terms();
        if seed / 4 % 2 == 1 {
            // After an earlier stall, the primary proposes the removal before the leader has changed.
            for _ in 0..9 {
                it.inject(leader, Fault::Disk(DiskState::Hung));
                it.run(TIMEOUT_MS / 4);
                it.heal(leader);
                it.run(TIMEOUT_MS / 20);
            }
        }
        it.inject(leader, Fault::Disk(DiskState::Hung));
        it.write_to_all_shards();
        it.run(TIMEOUT_MS / 2);
        it.write_to_all_shards();
        // The margin covers the drift of the clocks, and the round trips of the removal.
        it.await_writes(0, TIMEOUT_MS / 2 + 500);
        assert_eq!(it.terms(), terms);
        it.heal(leader);
        it.await_all_in_sync();
    });
}

#[test]
fn slow_disks_do_not_make_the_voters_take_turns() {
    for_seeds(2, |seed| {
        let (mut it, leader) = form_with_leading_replica(choose(&[GROUP, CLUSTER]));
        let (fsync_ms, changes_max) = [(100, 0), (TIMEOUT_MS / 4, 1)][seed as usize % 2];
        (0..it.setup.nodes)
            .for_each(|node| it.inject(node, Fault::Disk(DiskState::Slow(fsync_ms))));
        let mut leaders = vec![leader];
        for _ in 0..100 {
            it.run(TIMEOUT_MS / 10);
            leaders.extend(it.leader());
        }
        leaders.dedup();
        assert!(leaders.len() <= 1 + changes_max, "the leaders were {leaders:?}");
        it.check_progress();
    });
}

#[test]
fn roles_do_not_change_while_all_members_are_equally_sick() {
    for_seeds(8, |seed| {
        let (mut it, fault) = form_with_sickness(seed);
        let terms = it.terms();
        (0..it.setup.nodes).for_each(|node| it.inject(node, fault));
        it.run(5 * TIMEOUT_MS);
        assert_eq!(it.terms(), terms);
        it.heal_all();
        it.check_progress();
    });
}

fn broken_proxy(seed: u64) -> Fault {
    [Fault::StalledProxy, Fault::ClosingProxy][seed as usize / 4 % 2]
}

#[test]
fn primary_behind_a_broken_proxy_is_replaced_within_three_node_timeouts() {
    for_seeds(8, |seed| {
        let (mut it, _) = form_with_sickness(seed);
        let old = it.primary();
        it.inject(old, broken_proxy(seed));
        it.await_other_primary(old, 3 * TIMEOUT_MS);
        it.heal(old);
        it.await_all_in_sync();
    });
}

#[test]
fn roles_change_only_once_one_of_the_broken_proxies_recovers() {
    for_seeds(8, |seed| {
        let mut it = form(GROUP);
        let (old, terms) = (it.primary(), it.terms());
        (0..3).for_each(|node| it.inject(node, broken_proxy(seed)));
        it.run(8 * TIMEOUT_MS);
        assert_eq!(it.terms(), terms);
        (0..3).filter(|node| *node != old).for_each(|node| it.heal(node));
        it.await_other_primary(old, 3 * TIMEOUT_MS);
    });
}

#[test]
fn rolling_restart_without_volumes_waits_for_the_votes() {
    for_seeds(3, |seed| {
        let nodes = 3 + seed as usize % 3;
        let mut it = form(Setup { nodes, persistence: Persistence::None, ..GROUP });
        for node in 0..nodes {
            it.inject(node, Fault::Wipe);
            it.run(below(2) * below(2 * TIMEOUT_MS));
            it.heal(node);
            it.run_until("the member is ready", RECOVERY_MS, |it| it.is_ready(node));
        }
        it.await_all_in_sync();
    });
}

#[test]
fn group_of_four_replaces_a_failed_voter() {
    for_seeds(2, |_| {
        let mut it = form(Setup { nodes: 4, ..GROUP });
        for _ in 0..2 {
            it.inject(it.primary(), Fault::Kill);
            it.await_writes(2 * TIMEOUT_MS, RECOVERY_MS);
            assert_eq!(
                (0..4).find(|node| it.process(*node).is_some() && !it.is_ready(*node)),
                None
            );
        }
    });
}

#[test]
fn only_a_complete_group_without_persistence_resumes_empty() {
    for_seeds(2, |seed| {
        let persistence = [Persistence::None, Persistence::EverySec][seed as usize % 2];
        let mut it = form(Setup { persistence, priority_zero: Some(2), ..GROUP });
        let is_down = |it: &Deployment| it.process(0).unwrap().consensus.is_down();
        (0..3).for_each(|node| it.inject(node, Fault::Kill));
        (0..2).for_each(|node| it.heal(node));
        it.run_until("the outage is reported", RECOVERY_MS, is_down);
        it.heal(2);
        it.run(4 * TIMEOUT_MS);
        let has_resumed = (0..2).any(|node| it.state(node) == ShardState::Serving);
        assert_eq!([has_resumed, !is_down(&it)], [persistence == Persistence::None; 2]);
    });
}

#[test]
fn only_a_complete_shard_without_persistence_resumes_empty() {
    for_seeds(2, |seed| {
        let persistence = [Persistence::None, Persistence::EverySec][seed as usize % 2];
        let mut it = form(Setup { persistence, ..CLUSTER });
        (0..5).for_each(|node| it.inject(node, Fault::Kill));
        for (returning, complete_shards) in [(0..4, 1), (4..5, 2)] {
            returning.for_each(|node| it.heal(node));
            it.run(RECOVERY_MS);
            let serving = (0..5).filter(|node| it.state(*node) == ShardState::Serving).count();
            assert_eq!(serving, if persistence == Persistence::None { complete_shards } else { 0 });
        }
    });
}

/// Returns a deployment with `everysec` in which all nodes have just started a slow shutdown.
fn form_stopping() -> Deployment {
    let mut it = form(Setup { persistence: Persistence::EverySec, ..choose(&[GROUP, CLUSTER]) });
    (0..it.setup.nodes).for_each(|node| it.inject(node, Fault::Stopping));
    it
}

#[test]
fn service_resumes_after_all_nodes_are_killed_during_a_slow_shutdown() {
    for_seeds(8, |_| {
        let mut it = form_stopping();
        it.run(TIMEOUT_MS / 2);
        for node in 0..it.setup.nodes {
            it.inject(node, choose(&[Fault::Kill, Fault::PowerLoss, Fault::Shutdown]));
        }
        it.heal_all();
        it.await_all_in_sync();
    });
}

#[test]
fn power_loss_around_the_start_or_cancellation_of_a_shutdown_loses_no_write() {
    for_seeds(16, |seed| {
        let mut it = form_stopping();
        if seed % 2 == 0 {
            it.run(below(TIMEOUT_MS / 2));
            it.heal_all();
        }
        it.write_to_all_shards();
        it.run(below(choose(&[200, TIMEOUT_MS])));
        (0..it.setup.nodes).for_each(|node| it.inject(node, Fault::PowerLoss));
        it.heal_all();
        it.check_progress();
    });
}
