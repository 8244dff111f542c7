//! Tests for automatic and manual failover.

use std::cell::RefCell;

use rand::Rng;

use super::{Simulation, with_seeds};
use crate::message::NodeFlags;
use crate::role::Role;
use crate::state::{AdminError, FailoverMode, SetSlot};

/// Builds three primaries with the given number of replicas each. Node `n` replicates `n % 3`.
pub(super) fn with_replicas(sim: Simulation, replicas_per_primary: usize) -> Simulation {
    let mut sim = sim.form_cluster(3);
    for node in 3..3 + 3 * replicas_per_primary {
        sim.add_node(|_| {});
        sim.meet(0, node);
    }
    sim.run(4000);
    for node in 3..3 + 3 * replicas_per_primary {
        sim.replicate_from(node, node % 3);
    }
    sim.run(4000);
    sim.assert_converged();
    sim
}

pub(super) fn is_primary(sim: &Simulation, node: usize) -> bool {
    let sim_node = &sim.nodes[node];
    sim_node.cluster.myself().is_voting() && sim_node.primary_port().is_none()
}

pub(super) fn is_healthy(sim: &Simulation) -> bool {
    sim.has_converged() && sim.live_nodes().all(|node| sim.nodes[node].cluster.is_ok())
}

#[test]
fn replica_is_promoted_soon_after_the_node_timeout() {
    let times = RefCell::new(Vec::new());
    with_seeds(20, |sim| {
        let mut sim = with_replicas(sim, 1);
        let (slots, killed) = (sim.nodes[0].cluster.myself().slots.clone(), sim.now);
        sim.kill(0);
        sim.run_until(5000, |sim| is_primary(sim, 3));
        times.borrow_mut().push(sim.now - killed);
        assert_eq!(sim.nodes[3].cluster.myself().slots, slots);
        sim.run_until(3000, is_healthy);
        // The old primary returns and becomes a replica.
        sim.restart(0);
        sim.run_until(10_000, |sim| is_healthy(sim) && !is_primary(sim, 0));
        assert_eq!(sim.nodes[0].primary_port(), Some(7003));
    });
    let mut times = times.into_inner();
    times.sort_unstable();
    // Use the median, because a voter occasionally detects the failure a little later.
    let median = times[times.len() / 2];
    assert!(median <= 2500, "{median} ms with a node timeout of 2000");
}

/// Two nodes have two links, so a newer message can overtake an older one.
#[test]
fn stale_message_from_the_winner_does_not_undo_an_election() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        let before = sim.last_message(1, 3);
        sim.kill(0);
        sim.run_until(5000, |sim| is_primary(sim, 3));
        sim.run_until(3000, is_healthy);
        sim.redeliver(before);
        assert!(sim.has_flag(1, 3, NodeFlags::PRIMARY));
        assert!(is_healthy(&sim));
    });
}

#[test]
fn replica_with_incomplete_data_is_not_elected() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 2);
        sim.nodes[3].is_promotable = false;
        sim.kill(0);
        sim.nodes[3].offset += 1000;
        sim.run_until(10_000, |sim| is_primary(sim, 3) || is_primary(sim, 6));
        assert!(!is_primary(&sim, 3));
        sim.run_until(10_000, is_healthy);
        // It is not elected when it is the last replica either.
        sim.kill(6);
        sim.run(10_000);
        assert!(!is_primary(&sim, 3));
        sim.nodes[3].is_promotable = true;
        sim.run_until(10_000, |sim| is_primary(sim, 3));
    });
}

#[test]
fn replica_with_the_highest_offset_wins() {
    with_seeds(10, |sim| {
        let mut sim = with_replicas(sim, 3);
        // One replica is disconnected from its primary and has less data than the others.
        sim.nodes[3].role = Role::Primary(None);
        sim.nodes[3].offset = 1;
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 6) || is_primary(sim, 9) || is_primary(sim, 3));
        assert!(!is_primary(&sim, 3));
        sim.run_until(10_000, is_healthy);
        let primaries = [3, 6, 9].into_iter().filter(|node| is_primary(&sim, *node)).count();
        assert_eq!(primaries, 1);
    });
}

/// Regression test: a replica that came from another shard with a much higher offset was ranked
/// first, and its promotion lost all keys of the shard.
#[test]
fn replica_that_never_synced_ranks_last() {
    with_seeds(10, |sim| {
        let mut sim = with_replicas(sim, 1);
        let new = sim.add_node(|settings| settings.replica_validity_factor = 0);
        sim.meet(0, new);
        sim.run(4000);
        sim.nodes[new].offset = 1_000_000;
        sim.replicate_from(new, 0);
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 3) || is_primary(sim, new));
        assert!(is_primary(&sim, 3));
    });
}

#[test]
fn replica_is_not_elected_before_its_first_sync_whatever_the_settings() {
    for needs_data in [false, true] {
        with_seeds(2, |sim| {
            let mut sim = with_replicas(sim, 0);
            let new = sim.add_node(|settings| {
                (settings.replica_validity_factor, settings.replica_needs_data) = (0, needs_data);
            });
            sim.meet(0, new);
            sim.run(4000);
            sim.replicate_from(new, 0);
            sim.kill(0);
            sim.run(10_000);
            assert!(!is_primary(&sim, new));
        });
    }
}

/// The other replica has the shard's data, although it has not synchronized with the new primary.
#[test]
fn new_primary_that_fails_immediately_is_replaced() {
    with_seeds(10, |sim| {
        let mut sim = with_replicas(sim, 2);
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 3) || is_primary(sim, 6));
        let (first, second) = if is_primary(&sim, 3) { (3, 6) } else { (6, 3) };
        let port = Some(7000 + first as u16);
        sim.run_until(10_000, |sim| sim.nodes[second].primary_port() == port);
        sim.kill(first);
        sim.run_until(10_000, |sim| is_primary(sim, second));
    });
}

#[test]
fn replica_is_not_promoted_without_a_majority() {
    with_seeds(5, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.partition = [3].into();
        sim.run(20_000);
        assert!(!is_primary(&sim, 3), "promoted without votes");
        // With two of three primaries down, there is no majority.
        sim.partition.clear();
        sim.run_until(10_000, is_healthy);
        sim.kill(0);
        sim.kill(1);
        sim.run(20_000);
        assert!(!is_primary(&sim, 3) && !is_primary(&sim, 4));
    });
}

#[test]
fn manual_failover_loses_no_writes_or_times_out() {
    with_seeds(10, |sim| {
        let mut sim = with_replicas(sim, 1);
        let now = sim.now;
        sim.nodes[3]
            .cluster
            .start_manual_failover(now, FailoverMode::Coordinated)
            .expect("node is a replica");
        sim.flush(3);
        sim.run_until(2000, |sim| is_primary(sim, 3));
        assert!(sim.nodes[3].offset >= sim.nodes[0].offset, "the new primary has all writes");
        sim.run_until(2000, |sim| is_healthy(sim) && sim.nodes[0].primary_port() == Some(7003));
        assert!(!sim.nodes[0].writes_paused);

        // A primary resumes writes if its replica cannot be elected.
        let now = sim.now;
        sim.nodes[4]
            .cluster
            .start_manual_failover(now, FailoverMode::Coordinated)
            .expect("node is a replica");
        sim.flush(4);
        // Stop as soon as writes are paused, before the failover can finish.
        for _ in 0..1000 {
            sim.run(if sim.nodes[1].writes_paused { 0 } else { 1 });
        }
        assert!(sim.nodes[1].writes_paused);
        sim.partition = [4].into();
        sim.run_until(12_000, |sim| !sim.nodes[1].writes_paused);
        assert!(is_primary(&sim, 1));
    });
}

#[test]
fn takeover_needs_no_majority() {
    with_seeds(5, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(0);
        sim.kill(1);
        sim.run(5000);
        let now = sim.now;
        for node in [3, 4] {
            sim.nodes[node]
                .cluster
                .start_manual_failover(now, FailoverMode::Takeover)
                .expect("node is a replica");
            sim.flush(node);
        }
        sim.run_until(10_000, is_healthy);
        assert!(is_primary(&sim, 3) && is_primary(&sim, 4));
    });
}

#[test]
fn replica_migrates_to_an_orphaned_primary() {
    with_seeds(5, |sim| {
        let mut sim = with_replicas(sim, 2);
        sim.kill(4);
        sim.kill(7);
        sim.run_until(30_000, |sim| {
            sim.live_nodes().any(|node| sim.nodes[node].primary_port() == Some(7001))
        });
        sim.run(10_000);
        let replicas =
            sim.live_nodes().filter(|node| sim.nodes[*node].primary_port() == Some(7001));
        assert_eq!(replicas.count(), 1);
    });
}

/// The slots that node 0 takes from node 1.
const TAKEN: std::ops::Range<u16> = 6000..6010;

#[test]
fn replica_claims_slots_that_its_primary_did_not_announce() {
    with_seeds(4, |sim| {
        let mut sim = with_replicas(sim, 1);
        let source = sim.nodes[1].cluster.myself().id;
        // The handoff reached the replica through the log, but no heartbeat announced it.
        sim.nodes[0].cluster.claim_slots(TAKEN);
        let offset = sim.nodes[0].offset + 1;
        sim.nodes[3].cluster.record_primary_handoff(&source, TAKEN, offset);
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 3) && is_healthy(sim));
        assert!(TAKEN.into_iter().all(|slot| sim.nodes[3].cluster.myself().slots.contains(slot)));
        assert_eq!(sim.nodes[1].lost_slots.len(), 1, "node 1 must delete the keys of these slots");
    });
}

/// The source acquires other slots at the same moment, or wins an election. It then claims all its
/// slots with an epoch that the new owner has not seen.
#[test]
fn migrated_slot_stays_when_the_source_bumps_its_epoch() {
    with_seeds(20, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.nodes[0].cluster.bump_epoch_command();
        sim.flush(0);
        sim.run(4000);
        let source = sim.nodes[1].cluster.myself().id;
        let action = SetSlot::Importing(source.as_str().as_bytes());
        sim.nodes[0].cluster.set_slot(6500, action, 0).expect("node 1 owns the slot");
        let use_setslot = sim.rng.random();
        sim.nodes[1].cluster.bump_epoch_command();
        let taken: Vec<u16> = if use_setslot {
            let me = sim.nodes[0].cluster.myself().id;
            let action = SetSlot::Node(me.as_str().as_bytes());
            sim.nodes[0].cluster.set_slot(6500, action, 1).expect("assign the slot on the target");
            vec![6500]
        } else {
            sim.nodes[0].cluster.claim_slots(TAKEN);
            TAKEN.collect()
        };
        for node in if sim.rng.random() { [0, 1] } else { [1, 0] } {
            sim.flush(node);
        }
        sim.run_until(5000, |sim| {
            is_healthy(sim)
                && taken.iter().all(|slot| sim.nodes[0].cluster.myself().slots.contains(*slot))
        });
        assert!(sim.nodes[0].lost_slots.is_empty(), "the keys of the slot would be deleted");
        // The slot can be migrated back immediately.
        let slot = taken[0];
        sim.nodes[0].cluster.grant_slots([slot]);
        assert!(!sim.nodes[0].cluster.grants_completed([slot].into_iter()));
        sim.nodes[1].cluster.claim_slots([slot]);
        sim.flush(1);
        sim.run_until(5000, |sim| {
            is_healthy(sim) && sim.nodes[1].cluster.myself().slots.contains(slot)
        });
        assert!(sim.nodes[0].cluster.grants_completed([slot].into_iter()));
    });
}

/// The source had no slots left and therefore became a replica of the target.
#[test]
fn emptied_source_can_fail_over_from_the_target() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        let slots: Vec<u16> = sim.nodes[1].cluster.myself().slots.iter().collect();
        sim.nodes[0].cluster.claim_slots(slots);
        sim.flush(0);
        let is_replica =
            |sim: &Simulation, node: usize| sim.nodes[node].cluster.myself().is_replica();
        sim.run_until(2000, |sim| is_replica(sim, 1));
        sim.run(1000);
        let now = sim.now;
        sim.nodes[1]
            .cluster
            .start_manual_failover(now, FailoverMode::Coordinated)
            .expect("node is a replica");
        sim.flush(1);
        sim.run_until(2000, |sim| is_primary(sim, 1) && is_replica(sim, 0));
    });
}

/// The replication link was down for a while, so the bus has newer information than the log.
#[test]
fn replica_ignores_a_stale_slot_handoff() {
    with_seeds(8, |sim| {
        let mut sim = with_replicas(sim, 1);
        let ids = [0, 1].map(|node| sim.nodes[node].cluster.myself().id);
        let (assign_here, assign_there) =
            (SetSlot::Node(ids[0].as_str().as_bytes()), SetSlot::Node(ids[1].as_str().as_bytes()));
        let use_setslot = sim.rng.random();
        let offset = sim.nodes[0].offset + 1;
        sim.nodes[0].cluster.claim_slots(TAKEN);
        sim.flush(0);
        sim.run_until(5000, Simulation::has_converged);
        sim.nodes[0].cluster.grant_slots(TAKEN);
        sim.nodes[1].cluster.claim_slots(TAKEN);
        sim.flush(1);
        sim.run_until(5000, Simulation::has_converged);
        let later = sim.rng.random_range(0..2000);
        sim.run(later);
        let replica = &mut sim.nodes[3].cluster;
        if use_setslot {
            for slot in TAKEN {
                replica.apply_replicated_set_slot(slot, assign_here, offset);
                // The same holds if the primary has sent no heartbeat since these records.
                replica.apply_replicated_set_slot(slot, assign_here, u64::MAX);
                replica.apply_replicated_set_slot(slot, assign_there, u64::MAX);
            }
        } else {
            replica.record_primary_handoff(&ids[1], TAKEN, offset);
        }
        sim.run(2000);
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 3) && is_healthy(sim));
        assert!(TAKEN.into_iter().all(|slot| sim.nodes[1].cluster.myself().slots.contains(slot)));
    });
}

#[test]
fn replica_does_not_claim_a_slot_that_moved_on() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        let source = sim.nodes[1].cluster.myself().id;
        sim.nodes[0].cluster.claim_slots(TAKEN);
        sim.flush(0);
        let offset = sim.nodes[0].offset + 1;
        sim.nodes[3].cluster.record_primary_handoff(&source, TAKEN, offset);
        sim.run_until(5000, Simulation::has_converged);
        sim.nodes[1].cluster.claim_slots(TAKEN);
        sim.flush(1);
        sim.run_until(5000, Simulation::has_converged);
        assert!(
            !sim.nodes[3].lost_slots.is_empty(),
            "the replica must delete these keys if promoted"
        );
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 3) && is_healthy(sim));
        assert!(TAKEN.into_iter().all(|slot| sim.nodes[1].cluster.myself().slots.contains(slot)));
    });
}

/// The import would raise its epoch, and it would take back the slots from its promoted replica.
#[test]
fn restarted_primary_refuses_imports_while_it_may_be_replaced() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 3) && is_healthy(sim));
        sim.restart(0);
        let source = sim.nodes[1].cluster.myself().id;
        let action = SetSlot::Importing(source.as_str().as_bytes());
        let result = sim.nodes[0].cluster.set_slot(6000, action, 0);
        assert_eq!(result, Err(AdminError::MayBeReplaced));
        assert!(!sim.nodes[0].cluster.is_view_current(sim.now));
        sim.run_until(10_000, |sim| is_healthy(sim) && !is_primary(sim, 0));
        assert!(is_primary(&sim, 3));
    });
}

#[test]
fn manual_failover_survives_a_lost_mfstart() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.blocked_pairs = [(0, 3)].into();
        let now = sim.now;
        sim.nodes[3]
            .cluster
            .start_manual_failover(now, FailoverMode::Coordinated)
            .expect("node is a replica");
        sim.flush(3);
        sim.run(100);
        sim.blocked_pairs.clear();
        sim.run_until(4000, |sim| is_primary(sim, 3));
        sim.run_until(5000, is_healthy);
    });
}

#[test]
fn manual_failover_does_not_wait_for_links_that_stall_after_a_partition() {
    with_seeds(5, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.stall_links(0, 3, 10_000);
        let now = sim.now;
        let result = sim.nodes[3].cluster.start_manual_failover(now, FailoverMode::Coordinated);
        result.expect("node is a replica");
        sim.flush(3);
        sim.run_until(1000, |sim| is_primary(sim, 3));
    });
}

/// The primaries keep writes paused until they finish.
#[test]
fn concurrent_manual_failovers_finish_quickly() {
    with_seeds(20, |sim| {
        let mut sim = with_replicas(sim, 1);
        for replica in 3..6 {
            let now = sim.now;
            let result =
                sim.nodes[replica].cluster.start_manual_failover(now, FailoverMode::Coordinated);
            result.expect("node is a replica");
            sim.flush(replica);
        }
        // In about 1 of 300 runs, each replica gets one vote in the same epoch and has to retry.
        sim.run_until(2500, |sim| (3..6).all(|node| is_primary(sim, node)));
        sim.run_until(5000, is_healthy);
    });
}

/// Simultaneous elections could split the votes and delay the failover by seconds.
#[test]
fn simultaneously_failed_primaries_are_replaced_in_turn() {
    with_seeds(30, |sim| {
        let mut sim = sim.form_cluster(5);
        for primary in 0..2 {
            sim.add_node(|_| {});
            sim.meet(0, 5 + primary);
        }
        sim.run(4000);
        (0..2).for_each(|primary| sim.replicate_from(5 + primary, primary));
        sim.run(4000);
        (0..2).for_each(|primary| sim.kill(primary));
        sim.run_until(5000, |sim| is_primary(sim, 5) && is_primary(sim, 6));
    });
}

/// A heartbeat from before the primary gained a slot may arrive late on its other link.
#[test]
fn replica_inherits_all_slots_despite_a_stale_heartbeat() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.nodes[0].cluster.claim_slots([6000]);
        sim.flush(0);
        sim.run_until(5000, Simulation::has_converged);
        sim.run(2000);
        let before = sim.last_message(3, 0);
        // The epoch stays the same.
        sim.nodes[0].cluster.claim_slots([6001]);
        sim.flush(0);
        sim.run_until(5000, Simulation::has_converged);
        sim.redeliver(before);
        sim.run(3000);
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 3) && is_healthy(sim));
        let slots = &sim.nodes[3].cluster.myself().slots;
        assert!(slots.contains(6000) && slots.contains(6001));
    });
}

#[test]
fn legacy_migration_continues_after_the_target_fails_over() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        let (source, target) = (sim.nodes[1].cluster.myself().id, sim.nodes[0].cluster.myself().id);
        let importing = SetSlot::Importing(source.as_str().as_bytes());
        sim.nodes[0].cluster.set_slot(6000, importing, 0).expect("node 1 owns the slot");
        sim.nodes[3].cluster.apply_replicated_set_slot(6000, importing, u64::MAX);
        let migrating = SetSlot::Migrating(target.as_str().as_bytes());
        sim.nodes[1].cluster.set_slot(6000, migrating, 1).expect("node 1 owns the slot");
        sim.kill(0);
        sim.run_until(10_000, |sim| is_primary(sim, 3) && is_healthy(sim));
        let replica = &sim.nodes[3].cluster;
        assert!(replica.importing().contains_key(&6000));
        let source = &sim.nodes[1].cluster;
        let to = source.migrating().get(&6000).expect("slot is still migrating");
        assert_eq!(source.node(*to).id, replica.myself().id);
    });
}

#[test]
fn a_stale_claim_of_the_source_loses_after_a_long_partition() {
    with_seeds(3, |world| {
        let mut world = world.form_cluster(3);
        let ids = [0, 1].map(|node| world.nodes[node].cluster.myself().id);
        let [target, source] = [&ids[0], &ids[1]].map(|id| id.as_str().as_bytes());
        world.partition = [1].into();
        for order in [SetSlot::Importing(source), SetSlot::Node(target)] {
            world.nodes[0].cluster.set_slot(6000, order, 0).expect("the order is valid");
        }
        world.flush(0);
        // The source gets a higher epoch for an unrelated reason.
        world.nodes[1].cluster.current_epoch += 5;
        assert!(world.nodes[1].cluster.bump_epoch());
        world.run(12_000);
        world.partition.clear();
        world.run(5000);
        world.run_until(5000, Simulation::has_converged);
        assert!(world.nodes[0].cluster.myself().slots.contains(6000));
    });
}

/// Sends CLUSTER SETSLOT to each node in turn.
fn set_slot(sim: &mut Simulation, slot: u16, steps: &[(usize, SetSlot<'_>)]) {
    for &(node, action) in steps {
        sim.nodes[node].cluster.set_slot(slot, action, 0).expect("the action is valid");
        sim.flush(node);
    }
}

/// The operator finalizes the migration only on the source. Node 2 has an abandoned import.
#[test]
fn target_takes_a_slot_as_soon_as_the_source_assigns_it() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        sim.run(3000);
        let ids = [0, 1].map(|node| sim.nodes[node].cluster.myself().id);
        let [target, source] = [&ids[0], &ids[1]].map(|id| id.as_str().as_bytes());
        let (importing, migrating) = (SetSlot::Importing(source), SetSlot::Migrating(target));
        let steps = [(2, importing), (0, importing), (1, migrating), (1, SetSlot::Node(target))];
        set_slot(&mut sim, 6000, &steps);
        sim.run(50);
        assert!(sim.nodes[0].cluster.myself().slots.contains(6000));
        sim.run(5000);
        sim.assert_converged();
        assert!(sim.nodes[0].cluster.myself().slots.contains(6000));
        assert!(sim.nodes.iter().all(|node| node.cluster.importing().is_empty()));
    });
}

/// The slot has moved to node 0 and back, and is being imported again.
#[test]
fn late_handoff_does_not_finish_a_later_import() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        sim.run(3000);
        let ids = [0, 1].map(|node| sim.nodes[node].cluster.myself().id);
        let [first, second] = [&ids[0], &ids[1]].map(|id| id.as_str().as_bytes());
        let open = [(0, SetSlot::Importing(second)), (1, SetSlot::Migrating(first))];
        set_slot(&mut sim, 6000, &open);
        set_slot(&mut sim, 6000, &[(1, SetSlot::Node(first))]);
        while !sim.nodes[0].cluster.myself().slots.contains(6000) {
            sim.step();
        }
        let handoff = sim.last_message(0, 1);
        sim.run(1000);
        set_slot(
            &mut sim,
            6000,
            &[(1, SetSlot::Importing(first)), (0, SetSlot::Migrating(second))],
        );
        set_slot(&mut sim, 6000, &[(1, SetSlot::Node(second))]);
        sim.run(1000);
        set_slot(&mut sim, 6000, &open);
        sim.redeliver(handoff);
        assert!(!sim.nodes[0].cluster.myself().slots.contains(6000));
    });
}

/// The source stops claiming the slot before the new owner announces it.
#[test]
fn abandoned_import_does_not_claim_a_slot_that_moved_elsewhere() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        let ids = [0, 1, 2].map(|node| sim.nodes[node].cluster.myself().id);
        let [_, source, target] = [&ids[0], &ids[1], &ids[2]].map(|id| id.as_str().as_bytes());
        for node in [0, 2] {
            let action = SetSlot::Importing(source);
            sim.nodes[node].cluster.set_slot(6000, action, 0).expect("node 1 owns the slot");
        }
        // Node 0 hears from the new owner later than from the old one.
        sim.blocked_pairs = [(0, 2)].into();
        for node in [2, 1] {
            let action = SetSlot::Node(target);
            sim.nodes[node].cluster.set_slot(6000, action, 0).expect("assign the slot");
            sim.flush(node);
        }
        sim.run(300);
        sim.blocked_pairs.clear();
        sim.run_until(5000, Simulation::has_converged);
        sim.run(5000);
        for node in &sim.nodes {
            let owner = node.cluster.owner(6000).expect("slot has an owner");
            assert_eq!(node.cluster.node(owner).id, ids[2]);
        }
    });
}

/// The log lags behind the bus, which has already announced the end of both migrations.
#[test]
fn late_setslot_records_leave_no_open_slots_on_a_replica() {
    with_seeds(1, |sim| {
        let mut sim = with_replicas(sim, 1);
        let ids = [0, 1].map(|node| sim.nodes[node].cluster.myself().id);
        let [here, there] = [&ids[0], &ids[1]].map(|id| id.as_str().as_bytes());
        let actions = [
            (6000, SetSlot::Importing(there), SetSlot::Node(here)),
            (5, SetSlot::Migrating(there), SetSlot::Node(there)),
        ];
        let offset = sim.nodes[0].offset + 1;
        for (slot, opens, closes) in actions {
            sim.nodes[0].cluster.set_slot(slot, opens, 0).expect("open the slot");
            sim.nodes[0].cluster.set_slot(slot, closes, 0).expect("assign the slot");
        }
        sim.nodes[1].cluster.claim_slots([5]);
        (0..2).for_each(|node| sim.flush(node));
        sim.run_until(5000, Simulation::has_converged);
        let replica = &mut sim.nodes[3].cluster;
        for (slot, opens, closes) in actions {
            replica.apply_replicated_set_slot(slot, opens, offset);
            replica.apply_replicated_set_slot(slot, closes, offset);
        }
        assert!(replica.importing().is_empty() && replica.migrating().is_empty());
    });
}

#[test]
fn lagging_replica_redirects_reads_of_a_partly_imported_slot() {
    use crate::slot_map::{Access, Route, SlotMap};
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        let (source, target) = (sim.nodes[1].cluster.myself().id, sim.nodes[0].cluster.myself().id);
        let importing = SetSlot::Importing(source.as_str().as_bytes());
        let assigned = SetSlot::Node(target.as_str().as_bytes());
        let is_readable = |sim: &Simulation| {
            let access = Access { readonly: true, ..Access::default() };
            SlotMap::from_cluster(&sim.nodes[3].cluster).route(6000, access) == Route::Mine
        };
        // The stream stalls during the import, and the bus reports its end.
        sim.nodes[3].cluster.apply_replicated_set_slot(6000, importing, 1);
        for action in [importing, assigned] {
            sim.nodes[0].cluster.set_slot(6000, action, 0).expect("import the slot");
        }
        sim.flush(0);
        sim.run_until(5000, Simulation::has_converged);
        assert!(SlotMap::from_cluster(&sim.nodes[3].cluster).is_owned_by_my_shard(6000));
        assert!(!is_readable(&sim));
        sim.nodes[3].cluster.apply_replicated_set_slot(6000, assigned, 2);
        assert!(is_readable(&sim));
    });
}

#[test]
fn replica_does_not_reclaim_a_slot_its_primary_gave_away() {
    with_seeds(5, |sim| {
        let mut sim = with_replicas(sim, 1);
        let (source, target) = (sim.nodes[1].cluster.myself().id, sim.nodes[0].cluster.myself().id);
        let importing = SetSlot::Importing(source.as_str().as_bytes());
        let given = SetSlot::Node(target.as_str().as_bytes());
        sim.nodes[0].cluster.set_slot(6000, importing, 0).expect("node 1 owns the slot");
        sim.nodes[0].cluster.set_slot(6000, given, 0).expect("assign the slot on the target");
        sim.nodes[4].cluster.apply_replicated_set_slot(6000, given, u64::MAX);
        // The new owner cannot announce the slot yet.
        sim.partition = [0, 3].into();
        sim.nodes[1].cluster.set_slot(6000, given, 0).expect("assign the slot on the source");
        let now = sim.now;
        sim.nodes[4]
            .cluster
            .start_manual_failover(now, FailoverMode::Coordinated)
            .expect("node is a replica");
        sim.flush(4);
        sim.run_until(2000, |sim| is_primary(sim, 4));
        sim.partition.clear();
        sim.run_until(20_000, is_healthy);
        let new_owners = [0, 3].map(|node| sim.nodes[node].cluster.myself().id);
        for node in sim.live_nodes() {
            let cluster = &sim.nodes[node].cluster;
            let owner = cluster.owner(6000).expect("all slots are served");
            assert!(new_owners.contains(&cluster.node(owner).id), "node {node}");
        }
    });
}

#[test]
fn replica_does_not_reclaim_a_slot_its_failed_primary_lost() {
    with_seeds(6, |sim| {
        let mut sim = sim.form_cluster(5);
        sim.add_node(|_| {});
        sim.meet(0, 5);
        sim.run(4000);
        sim.replicate_from(5, 1);
        sim.run(4000);
        assert!(sim.nodes[1].cluster.myself().slots.contains(6000));
        // Only the former owner learns of the claim, and has a moment to tell its replica.
        sim.blocked_pairs = [(0, 2), (0, 3), (0, 4), (0, 5)].into();
        if sim.rng.random() {
            let ids = [0, 1].map(|node| sim.nodes[node].cluster.myself().id);
            let action = SetSlot::Importing(ids[1].as_str().as_bytes());
            sim.nodes[0].cluster.set_slot(6000, action, 0).expect("node 1 owns the slot");
            let action = SetSlot::Node(ids[0].as_str().as_bytes());
            sim.nodes[0].cluster.set_slot(6000, action, 0).expect("assign the slot on the target");
            sim.nodes[1].cluster.set_slot(6000, action, 0).expect("assign the slot on the source");
            sim.flush(1);
        } else {
            sim.nodes[0].cluster.claim_slots([6000]);
        }
        sim.flush(0);
        sim.run_until(1000, |sim| !sim.nodes[1].cluster.myself().slots.contains(6000));
        sim.run(20);
        sim.kill(1);
        sim.run_until(10_000, |sim| is_primary(sim, 5));
        sim.blocked_pairs.clear();
        sim.run_until(20_000, is_healthy);
        assert!(sim.nodes[0].cluster.myself().slots.contains(6000));
    });
}

/// Two nodes have two links, so their messages can be reordered.
#[test]
fn stale_heartbeat_does_not_restore_lost_slots() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(5);
        sim.add_node(|_| {});
        sim.meet(0, 5);
        sim.run(4000);
        sim.replicate_from(5, 1);
        sim.run(4000);
        // Choose a node that has to take a new epoch for the claim.
        let epoch = |node: usize| sim.nodes[node].cluster.myself().config_epoch;
        let new_owner = if epoch(0) < epoch(2) { 0 } else { 2 };
        let others = [0, 2, 3, 4, 5].into_iter().filter(|node| *node != new_owner);
        sim.blocked_pairs = others.map(|node| (new_owner.min(node), new_owner.max(node))).collect();
        let before = sim.last_message(5, 1);
        sim.nodes[new_owner].cluster.claim_slots([6000]);
        sim.flush(new_owner);
        sim.run_until(1000, |sim| !sim.nodes[1].cluster.myself().slots.contains(6000));
        sim.run(100);
        sim.redeliver(before);
        sim.kill(1);
        sim.run_until(10_000, |sim| is_primary(sim, 5));
        assert!(!sim.nodes[5].cluster.myself().slots.contains(6000));
    });
}

#[test]
fn primary_that_restarts_empty_is_replaced_by_the_best_replica() {
    with_seeds(4, |sim| {
        let mut sim = with_replicas(sim, 2);
        sim.nodes[3].role = Role::Primary(None);
        sim.nodes[3].offset = 5;
        sim.nodes[3].last_primary_contact = Some(sim.now);
        let before = sim.nodes[6].offset;
        sim.kill(0);
        sim.run(100);
        sim.nodes[0].offset = 0;
        sim.restart(0);
        sim.run_until(3000, |sim| is_primary(sim, 6));
        assert!(sim.nodes[6].offset >= before);
        sim.run_until(10_000, |sim| is_healthy(sim) && sim.nodes[0].primary_port() == Some(7006));
    });
}

/// Its files may contain data that no replica has.
#[test]
fn restarted_primary_is_not_replaced_during_a_short_load() {
    with_seeds(10, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(0);
        sim.run(100);
        sim.nodes[0].loading_until = sim.now + 1500;
        sim.restart(0);
        sim.run(4000);
        assert!(is_primary(&sim, 0) && is_healthy(&sim));
    });
}

/// Regression test: the replica passed the first reported offset and waited for it until the
/// timeout.
#[test]
fn manual_failover_succeeds_if_the_log_grows_during_the_pause() {
    with_seeds(10, |sim| {
        let mut sim = with_replicas(sim, 1);
        let now = sim.now;
        sim.nodes[0].offset += 100;
        sim.nodes[3]
            .cluster
            .start_manual_failover(now, FailoverMode::Coordinated)
            .expect("node is a replica");
        sim.flush(3);
        for _ in 0..1000 {
            sim.run(if sim.nodes[0].writes_paused { 0 } else { 1 });
        }
        sim.nodes[0].offset += 37;
        sim.run_until(2000, |sim| is_primary(sim, 3));
    });
}

/// Until the former primary has connected to its successor, it has the only other copy of the data.
#[test]
fn new_primary_that_restarts_empty_is_replaced_by_the_old_one() {
    with_seeds(10, |sim| {
        let mut sim = with_replicas(sim, 1);
        let now = sim.now;
        sim.nodes[3]
            .cluster
            .start_manual_failover(now, FailoverMode::Coordinated)
            .expect("node is a replica");
        sim.flush(3);
        let has_handed_over = |sim: &Simulation| sim.nodes[0].cluster.myself().is_replica();
        sim.run_until(2000, |sim| is_primary(sim, 3) && has_handed_over(sim));
        let before = sim.nodes[0].offset;
        sim.kill(3);
        sim.run(100);
        sim.nodes[3].offset = 0;
        sim.restart(3);
        sim.run(20);
        // Meanwhile, the restarted node must not give away a slot without its keys.
        let other = sim.nodes[1].cluster.myself().id;
        let action = SetSlot::Node(other.as_str().as_bytes());
        let result = sim.nodes[3].cluster.set_slot(5, action, 0);
        assert_eq!(result, Err(AdminError::Recovering));
        sim.run_until(3000, |sim| is_primary(sim, 0));
        assert!(before > 0 && sim.nodes[0].offset >= before);
        sim.run_until(10_000, |sim| is_healthy(sim) && sim.nodes[3].primary_port() == Some(7000));
    });
}

/// The primary receives MFSTART and then learns that its replica was promoted. It must not mistake
/// this for a clean handover.
#[test]
fn muted_primary_does_not_replace_a_successor_with_less_data() {
    with_seeds(10, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.muted = [0].into();
        sim.run(1000);
        let now = sim.now;
        sim.nodes[3]
            .cluster
            .start_manual_failover(now, FailoverMode::Coordinated)
            .expect("node is a replica");
        sim.flush(3);
        sim.run_until(5000, |sim| is_primary(sim, 3) && !is_primary(sim, 0));
        assert!(sim.nodes[3].offset < sim.nodes[0].offset, "the successor has less data");
        sim.muted.clear();
        for _ in 0..80 {
            sim.run(100);
            assert!(is_primary(&sim, 3));
        }
        assert!(is_healthy(&sim) && sim.nodes[0].primary_port() == Some(7003));
    });
}

/// The primary is empty because nothing was ever written, not because it lost data.
#[test]
fn new_primary_can_migrate_slots_before_it_serves() {
    with_seeds(3, |mut sim| {
        for _ in 0..3 {
            sim.add_node(|_| {});
        }
        (1..3).for_each(|node| sim.meet(0, node));
        sim.run_until(1500, |sim| sim.knows(0, 1) && sim.knows(0, 2) && sim.knows(2, 0));
        sim.add_slots(0, 0, 16383);
        sim.replicate_from(2, 0);
        let has_replica = |sim: &Simulation| !sim.nodes[0].cluster.myself().replicas.is_empty();
        sim.run_until(400, has_replica);
        assert!(!sim.nodes[0].cluster.is_ok() && sim.nodes[0].offset == 0);
        let other = sim.nodes[1].cluster.myself().id;
        let action = SetSlot::Migrating(other.as_str().as_bytes());
        assert_eq!(sim.nodes[0].cluster.set_slot(5, action, 0), Ok(()));
    });
}
