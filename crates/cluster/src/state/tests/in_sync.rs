//! No single fault loses an acknowledged write.

use rand::Rng;

use super::failover::{is_healthy, is_primary, with_replicas};
use super::migration::Step;
use super::{Simulation, with_seeds};
use crate::state::{FailoverMode, SetSlot};

const NODE_TIMEOUT: u64 = 2000;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    /// The process restarts at once, with its journal.
    Restart,
    /// The process restarts at once, without its data.
    RestartEmpty,
    Hang,
    LostHost,
    Partition,
    /// The node is cut off from random others.
    PartialPartition,
    CannotSend,
    CannotReceive,
}

const FAULTS: [Fault; 9] = [
    Fault::Kill,
    Fault::Restart,
    Fault::RestartEmpty,
    Fault::Hang,
    Fault::LostHost,
    Fault::Partition,
    Fault::PartialPartition,
    Fault::CannotSend,
    Fault::CannotReceive,
];

/// Applies a fault for five node timeouts, and then repairs it.
fn run_with_fault(sim: &mut Simulation, node: usize, fault: Fault) {
    let others: Vec<usize> = (0..sim.nodes.len()).filter(|other| *other != node).collect();
    let some: Vec<usize> = others.iter().copied().filter(|_| sim.rng.random()).collect();
    let cut = if sim.rng.random() { &others } else { &some };
    match fault {
        Fault::Kill => sim.kill(node),
        Fault::Restart | Fault::RestartEmpty => {
            sim.kill(node);
            sim.run(50);
            sim.nodes[node].has_aof = matches!(fault, Fault::Restart);
            sim.nodes[node].offset *= u64::from(matches!(fault, Fault::Restart));
            sim.restart(node);
        }
        Fault::Hang => sim.nodes[node].hung_until = sim.now + sim.rng.random_range(500..8000),
        Fault::LostHost => {
            sim.partition = [node].into();
            sim.nodes[node].alive = false;
        }
        Fault::Partition => sim.partition = [node].into(),
        Fault::PartialPartition => {
            sim.blocked_pairs = some.iter().map(|it| (node.min(*it), node.max(*it))).collect();
        }
        Fault::CannotSend => sim.blocked_directions = cut.iter().map(|it| (node, *it)).collect(),
        Fault::CannotReceive => sim.blocked_directions = cut.iter().map(|it| (*it, node)).collect(),
    }
    sim.run(5 * NODE_TIMEOUT);
    sim.partition.clear();
    sim.blocked_pairs.clear();
    sim.blocked_directions.clear();
    if !sim.nodes[node].alive {
        sim.kill(node);
        sim.restart(node);
    }
}

fn copies(sim: &Simulation, node: usize) -> usize {
    sim.nodes[node].cluster.in_sync_replicas().map_or(0, |replicas| 1 + replicas.len())
}

fn first_shard(sim: &Simulation) -> impl Iterator<Item = usize> + use<> {
    (0..sim.nodes.len()).step_by(3)
}

/// Runs until `node` acknowledges a write that it has not begun yet.
#[track_caller]
fn expect_writes(sim: &mut Simulation, node: usize, timeout: u64) {
    let offset = sim.nodes[node].offset;
    sim.run_until(timeout, |sim| sim.nodes[node].writes.acknowledged > offset);
}

fn cut_off_from_primary(sim: &mut Simulation, replica: usize) {
    sim.blocked_pairs.insert((0, replica));
    expect_writes(sim, 0, 1500);
    sim.run(1500);
}

#[test]
fn no_single_fault_loses_an_acknowledged_write() {
    for replicas in [1, 2] {
        with_seeds(3, |sim| {
            let mut sim = with_replicas(sim, replicas);
            for (fault, hits_primary) in FAULTS.into_iter().flat_map(|it| [(it, true), (it, false)])
            {
                let node = first_shard(&sim).find(|node| is_primary(&sim, *node) == hits_primary);
                run_with_fault(&mut sim, node.unwrap(), fault);
                sim.run_until(15 * NODE_TIMEOUT, |sim| {
                    is_healthy(sim) && first_shard(sim).any(|it| copies(sim, it) == 1 + replicas)
                });
                sim.run(2 * NODE_TIMEOUT);
                let primary = first_shard(&sim).find(|node| is_primary(&sim, *node)).unwrap();
                expect_writes(&mut sim, primary, 500);
                assert!(!sim.has_lost_writes, "{fault:?} of node {node:?}");
            }
        });
    }
}

#[test]
#[expect(clippy::print_stdout, reason = "shown when the test fails")]
fn no_single_fault_during_a_slot_migration_loses_an_acknowledged_write() {
    with_seeds(6, |mut sim| {
        let replicas = sim.rng.random_range(1..=2);
        let mut sim = with_replicas(sim, replicas);
        // The shard of the source or the target, and whether the fault hits its primary.
        let victims = [(0, true), (0, false), (1, true), (1, false)];
        let rounds = FAULTS.into_iter().flat_map(|fault| victims.map(|victim| (fault, victim)));
        for (slot, (fault, (shard, hits_primary))) in (1..).zip(rounds) {
            let find = |shard: usize, role: bool| {
                let mut nodes = (shard..sim.nodes.len()).step_by(3);
                nodes.find(|node| is_primary(&sim, *node) == role).unwrap()
            };
            let victim = find(shard, hits_primary);
            let (source, target) = (find(0, true), find(1, true));
            sim.start_migration(source, target, [slot, 0, 9000]);
            let steps = [Step::Replicating, Step::Requested, Step::Granted, Step::Ended];
            let step = steps[sim.rng.random_range(0..steps.len())];
            while sim.migration.as_ref().unwrap().step < step {
                sim.step();
            }
            (0..sim.rng.random_range(0..3) * 4).for_each(|_| sim.step());
            println!("{fault:?} of node {victim} at {step:?} of slot {slot}, {source} to {target}");
            run_with_fault(&mut sim, victim, fault);
            sim.run_until(15 * NODE_TIMEOUT, |sim| {
                let complete = (0..sim.nodes.len()).filter(|it| copies(sim, *it) == 1 + replicas);
                is_healthy(sim)
                    && complete.count() == 3
                    && sim.migration.as_ref().unwrap().are_slots_served()
            });
            sim.run(2 * NODE_TIMEOUT);
            let lost = sim.migration.as_ref().unwrap().lost_writes(&sim);
            assert_eq!(lost.first(), None, "{} writes are lost", lost.len());
        }
    });
}

/// Five primaries, of which node `n` has the replica `n + 5`.
fn five_shards(sim: Simulation) -> Simulation {
    let mut sim = sim.form_cluster(5);
    for node in 5..10 {
        sim.add_node(|_| {});
        sim.meet(0, node);
    }
    sim.run(4000);
    (5..10).for_each(|node| sim.replicate_from(node, node % 5));
    sim.run_until(10_000, |sim| (0..5).all(|node| copies(sim, node) == 2));
    sim
}

/// The majority never hears of the claim. It gives the slot back to the source or its replica, or it
/// replaces the target.
#[test]
#[expect(clippy::print_stdout, reason = "shown when the test fails")]
fn partition_that_hides_a_claim_loses_no_write_and_no_slot() {
    for minority in [&[1, 6][..], &[0, 1, 6], &[0, 1, 5], &[0, 1], &[0, 1, 5, 6]] {
        with_seeds(4, |sim| {
            let mut sim = five_shards(sim);
            sim.start_migration(0, 1, [1, 0, 5000]);
            let step = [Step::Granted, Step::Ended, Step::Ended][sim.rng.random_range(0..3)];
            while sim.migration.as_ref().unwrap().step < step {
                sim.step();
            }
            println!("{minority:?} at {step:?}");
            sim.partition = minority.iter().copied().collect();
            sim.run(5 * NODE_TIMEOUT);
            sim.partition.clear();
            sim.run(5 * NODE_TIMEOUT);
            sim.run_until(10 * NODE_TIMEOUT, |sim| {
                is_healthy(sim)
                    && sim.migration.as_ref().unwrap().are_slots_served()
                    && (0..10).filter(|node| copies(sim, *node) == 2).count() == 5
                    && sim.nodes.iter().all(|node| node.cluster.importing().is_empty())
            });
            assert_eq!(sim.migration.as_ref().unwrap().lost_writes(&sim), []);
        });
    }
}

/// All keys have moved, so the shard of the target must own the slot, or still be importing it.
#[test]
fn partition_that_hides_the_end_of_a_key_migration_leaves_the_slot_with_its_keys() {
    for minority in [&[0, 1, 6][..], &[0, 1, 5], &[0, 1]] {
        with_seeds(4, |sim| {
            let mut sim = five_shards(sim);
            let [source, target] = [0, 1].map(|node| sim.nodes[node].cluster.myself().id);
            let (source, target) = (source.as_str().as_bytes(), target.as_str().as_bytes());
            for (node, action) in [(1, SetSlot::Importing(source)), (0, SetSlot::Migrating(target))]
            {
                sim.nodes[node].cluster.set_slot(1, action, 0).unwrap();
                sim.nodes[node + 5].cluster.apply_replicated_set_slot(1, action, 0);
            }
            sim.partition = minority.iter().copied().collect();
            sim.nodes[1].cluster.set_slot(1, SetSlot::Node(target), 0).unwrap();
            sim.run(5 * NODE_TIMEOUT);
            let target = if minority.contains(&6) { 1 } else { 6 };
            sim.partition.clear();
            sim.run(5 * NODE_TIMEOUT);
            assert!(is_healthy(&sim) && (0..10).filter(|it| is_primary(&sim, *it)).count() == 5);
            let node = &sim.nodes[target];
            let is_importing = minority.len() == 2 && node.cluster.importing().contains_key(&1);
            assert!(is_primary(&sim, target) && node.lost_slots.is_empty(), "{minority:?}");
            assert!(is_importing || node.cluster.myself().slots.contains(1), "{minority:?}");
        });
    }
}

#[test]
fn asynchronous_primary_loses_writes_in_a_partition() {
    with_seeds(1, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.change_settings(0, |settings| settings.waits_for_replicas = false);
        sim.run(500);
        assert!(!sim.nodes[3].cluster.must_send_receipts());
        run_with_fault(&mut sim, 0, Fault::Partition);
        assert!(sim.has_lost_writes);
    });
}

#[test]
fn dead_or_silent_replica_costs_a_short_pause() {
    with_seeds(6, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(3);
        expect_writes(&mut sim, 0, 400);
        sim.nodes[4].hung_until = sim.now + 5000;
        let acknowledged = sim.nodes[1].writes.acknowledged;
        sim.run(800);
        assert!(sim.nodes[1].writes.acknowledged <= acknowledged + 1);
        expect_writes(&mut sim, 1, 700);
        assert_eq!([0, 1, 2].map(|node| copies(&sim, node)), [1, 1, 2]);
        sim.run_until(5000, |sim| copies(sim, 1) == 2);
    });
}

#[test]
fn primary_without_a_majority_acknowledges_nothing_that_its_replica_lacks() {
    with_seeds(6, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.partition = [0].into();
        let received = sim.nodes[3].offset;
        sim.run_until(5 * NODE_TIMEOUT, |sim| is_primary(sim, 3));
        assert!(sim.nodes[0].offset > received && sim.nodes[0].writes.acknowledged <= received);
        assert_eq!(sim.nodes[3].cluster.stats().stale_promotions, 0);
    });
}

#[test]
fn stale_replica_is_not_elected_over_one_in_sync() {
    with_seeds(9, |sim| {
        let mut sim = with_replicas(sim, 2);
        cut_off_from_primary(&mut sim, 3);
        sim.kill(0);
        // The stale replica does not learn of the better one, and runs first.
        sim.nodes[3].offset += 1000;
        sim.blocked_pairs = [(3, 6)].into();
        sim.run_until(10 * NODE_TIMEOUT, |sim| is_primary(sim, 3) || is_primary(sim, 6));
        assert!(is_primary(&sim, 6));
    });
}

/// Only one voter has the last list. The other would deny the replica that the first one requires.
#[test]
fn voter_that_has_missed_a_list_learns_it_from_the_replicas() {
    with_seeds(6, |sim| {
        let mut sim = with_replicas(sim, 2);
        cut_off_from_primary(&mut sim, 3);
        sim.blocked_pairs = [(0, 2), (0, 6)].into();
        sim.run_until(3000, |sim| {
            sim.nodes[0].cluster.in_sync_replicas() == Some(vec![sim.nodes[3].cluster.myself().id])
        });
        expect_writes(&mut sim, 0, 1500);
        sim.kill(0);
        sim.run_until(10 * NODE_TIMEOUT, |sim| is_primary(sim, 3) || is_primary(sim, 6));
        assert!(is_primary(&sim, 3) && !sim.has_lost_writes);
    });
}

#[test]
fn stale_replica_is_elected_if_it_is_the_last_copy_and_reports_that() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        cut_off_from_primary(&mut sim, 3);
        sim.kill(0);
        sim.run_until(5 * NODE_TIMEOUT, |sim| is_primary(sim, 3));
        assert!(sim.has_lost_writes);
        assert_eq!(sim.nodes[3].cluster.stats().stale_promotions, 1);
    });
}

#[test]
fn loading_primary_is_replaced_only_by_a_replica_in_sync() {
    for is_in_sync in [true, false] {
        with_seeds(3, |sim| {
            let mut sim = with_replicas(sim, 1);
            if !is_in_sync {
                cut_off_from_primary(&mut sim, 3);
            }
            sim.kill(0);
            sim.blocked_pairs.clear();
            sim.run(50);
            // The journal has writes that no replica has received.
            sim.nodes[0].offset += 1_000_000;
            sim.nodes[0].has_aof = true;
            sim.nodes[0].loading_until = sim.now + 5 * NODE_TIMEOUT;
            sim.restart(0);
            sim.run(4 * NODE_TIMEOUT);
            assert_eq!(is_primary(&sim, 3), is_in_sync);
            assert!(!sim.has_lost_writes);
        });
    }
}

#[test]
fn replaced_primary_gets_no_confirmation() {
    with_seeds(9, |sim| {
        let mut sim = with_replicas(sim, 1);
        // No message tells the primary of its successor, and no voter marks it as failing.
        sim.blocked_pairs = [(0, 3)].into();
        sim.drops_updates = true;
        let now = sim.now;
        sim.nodes[3].cluster.start_manual_failover(now, FailoverMode::Force).unwrap();
        sim.flush(3);
        sim.run_until(1000, |sim| is_primary(sim, 3));
        sim.run(NODE_TIMEOUT);
        assert!(!sim.has_lost_writes);
    });
}

#[test]
fn replica_that_may_not_be_promoted_is_not_waited_for() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.change_settings(3, |settings| settings.replica_no_failover = true);
        sim.run(500);
        assert_eq!(sim.nodes[0].cluster.awaited_replicas(), Some(Vec::new()));
        sim.change_settings(3, |settings| settings.replica_no_failover = false);
        sim.run_until(1000, |sim| copies(sim, 0) == 2);
    });
}

#[test]
fn timeout_suffices_with_two_primaries() {
    with_seeds(1, |sim| {
        let mut sim = sim.form_cluster(2);
        let replica = sim.add_node(|_| {});
        sim.meet(0, replica);
        sim.run(4000);
        sim.replicate_from(replica, 0);
        sim.run_until(2000, |sim| copies(sim, 0) == 2);
        sim.partition = [0].into();
        expect_writes(&mut sim, 0, 1500);
    });
}

/// The source has seen a claim of the former primary, and has deleted its keys.
#[test]
fn promoted_replica_takes_imported_slots_only_if_their_source_has_given_them_up() {
    with_seeds(1, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(0);
        sim.nodes[1].cluster.del_slots([9000]).unwrap();
        sim.run_until(5 * NODE_TIMEOUT, |sim| is_primary(sim, 3));
        let cluster = &mut sim.nodes[3].cluster;
        for slot in [9000, 9001] {
            cluster.claim_imported_slots(&[slot].into_iter().collect(), false);
        }
        assert_eq!([9000, 9001].map(|slot| cluster.myself().slots.contains(slot)), [true, false]);
    });
}
