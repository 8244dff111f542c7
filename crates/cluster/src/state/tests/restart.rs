//! Primaries that restart with less data than their replicas have.

use super::failover::{is_primary, with_replicas};
use super::{Simulation, with_seeds};
use crate::message::NodeFlags;
use crate::state::FailoverMode;

const NODE_TIMEOUT: u64 = 2000;

/// Restarts primaries after `downtime`, with data up to `offset`. Returns the replicas' offsets.
fn restart(sim: &mut Simulation, primaries: &[usize], downtime: u64, offset: u64) -> Vec<u64> {
    primaries.iter().for_each(|node| sim.kill(*node));
    sim.run(downtime);
    for &node in primaries {
        sim.nodes[node].offset = offset;
        sim.restart(node);
    }
    primaries.iter().map(|node| sim.nodes[node + 3].offset).collect()
}

/// Runs until the replicas are promoted, and checks that they keep their data throughout.
#[track_caller]
fn expect_handover(sim: &mut Simulation, primaries: &[usize], offsets: &[u64], timeout: u64) {
    sim.run_until(timeout, |sim| {
        for (node, offset) in primaries.iter().zip(offsets) {
            assert!(*offset > 1 && sim.nodes[node + 3].offset >= *offset);
            assert!(!is_primary(sim, *node) || !sim.nodes[*node].cluster.is_ok());
        }
        primaries.iter().all(|node| is_primary(sim, node + 3))
    });
}

#[test]
fn restarted_primaries_hand_over_within_the_node_timeout() {
    for (primaries, offset) in [(&[0][..], 1), (&[0, 1], 0), (&[0, 1, 2], 0), (&[0, 1, 2], 1)] {
        with_seeds(3, |sim| {
            let mut sim = with_replicas(sim, 1);
            let offsets = restart(&mut sim, primaries, 100, offset);
            expect_handover(&mut sim, primaries, &offsets, NODE_TIMEOUT);
        });
    }
}

/// The primary crashed before it had saved the role of its replica. The other voters are slow, so
/// the failover takes longer than the delay after which the primary would serve.
#[test]
fn primary_does_not_serve_while_a_replica_missing_from_its_file_takes_over() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        sim.add_node(|_| {});
        sim.meet(0, 3);
        sim.run(4000);
        let outdated = sim.nodes[0].saved.clone();
        sim.replicate_from(3, 0);
        sim.run(4000);
        sim.kill(0);
        sim.nodes[0].saved = outdated;
        sim.blocked_pairs = [(1, 3), (3, 1), (2, 3), (3, 2)].into();
        let offset = sim.nodes[3].offset;
        sim.run(100);
        sim.nodes[0].offset = 1;
        sim.restart(0);
        for _ in 0..40 {
            sim.run(100);
            assert!(!sim.nodes[0].cluster.is_ok());
        }
        sim.blocked_pairs.clear();
        expect_handover(&mut sim, &[0], &[offset], 5 * NODE_TIMEOUT);
    });
}

/// A recovery skips a replica that is saved as failed, so such a replica must not receive data.
#[test]
fn failed_replica_is_confirmed_only_after_it_has_answered() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        let id = sim.nodes[3].cluster.myself().id;
        let confirm = |sim: &mut Simulation| sim.nodes[0].cluster.confirm_replica(sim.now, &id);
        assert!(confirm(&mut sim));
        sim.kill(3);
        sim.run(3 * NODE_TIMEOUT);
        sim.restart(3);
        assert!(!confirm(&mut sim));
        sim.run(NODE_TIMEOUT);
        assert!(confirm(&mut sim));
    });
}

/// Without a majority no failover happens, and the replicas exceed their validity period.
#[test]
fn primaries_hand_over_after_a_long_downtime() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        let offsets = restart(&mut sim, &[0, 1], 40_000, 0);
        expect_handover(&mut sim, &[0, 1], &offsets, NODE_TIMEOUT);
    });
}

#[test]
fn empty_primary_waits_for_an_unreachable_replica() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.partition = [3].into();
        let offsets = restart(&mut sim, &[0], 100, 0);
        sim.run(15_000);
        assert!(!sim.nodes[0].cluster.is_ok());
        sim.partition.clear();
        expect_handover(&mut sim, &[0], &offsets, 5 * NODE_TIMEOUT);
    });
}

#[test]
fn empty_primary_serves_once_its_dead_replica_is_forgotten() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(3);
        restart(&mut sim, &[0], 100, 0);
        sim.run(6000);
        assert!(!sim.nodes[0].cluster.is_ok());
        let (now, id) = (sim.now, sim.nodes[3].cluster.myself().id.to_string());
        sim.nodes[0].cluster.forget(now, id.as_bytes()).expect("the node is known");
        sim.run_until(1000, |sim| sim.nodes[0].cluster.is_ok());
    });
}

/// Records a clean shutdown of a node and returns its final offset.
fn shut_down(world: &mut Simulation, node: usize) -> u64 {
    let offset = world.nodes[node].offset;
    world.nodes[node].cluster.record_shutdown(offset);
    world.flush(node);
    offset
}

#[test]
fn a_primary_with_all_its_writes_serves_without_its_dead_replica() {
    for has_aof in [true, false] {
        with_seeds(2, |sim| {
            let mut sim = with_replicas(sim, 1);
            sim.kill(3);
            sim.nodes[0].has_aof = has_aof;
            let offset = if has_aof { sim.nodes[0].offset } else { shut_down(&mut sim, 0) };
            restart(&mut sim, &[0], 100, offset);
            assert_eq!(sim.nodes[0].saved.shutdown_offset, None);
            sim.run_until(2 * NODE_TIMEOUT, |sim| sim.nodes[0].cluster.is_ok());
        });
    }
}

#[test]
fn a_primary_with_an_old_snapshot_waits_for_an_unreachable_replica() {
    for is_clean_shutdown in [true, false] {
        with_seeds(2, |world| {
            let mut world = with_replicas(world, 1);
            world.partition = [3].into();
            if is_clean_shutdown {
                shut_down(&mut world, 0);
            }
            let offsets = restart(&mut world, &[0], 100, 1);
            world.run(4 * NODE_TIMEOUT);
            assert!(!world.nodes[0].cluster.is_ok());
            world.partition.clear();
            expect_handover(&mut world, &[0], &offsets, 5 * NODE_TIMEOUT);
        });
    }
}

/// Keys that expire after the first restart advance the offset in the primary's files.
#[test]
fn a_second_restart_does_not_make_the_primary_look_ahead() {
    with_seeds(2, |world| {
        let mut world = with_replicas(world, 1);
        world.partition = [0].into();
        restart(&mut world, &[0], 100, 1);
        world.run(500);
        let offsets = restart(&mut world, &[0], 100, 1_000_000);
        world.partition.clear();
        expect_handover(&mut world, &[0], &offsets, 2 * NODE_TIMEOUT);
    });
}

#[test]
fn replica_restarted_from_its_files_replaces_an_empty_primary() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(3);
        let offsets = restart(&mut sim, &[0], 100, 0);
        sim.restart(3);
        sim.nodes[3].cluster.verify_slots_with_data([5], None);
        expect_handover(&mut sim, &[0], &offsets, NODE_TIMEOUT);
    });
}

#[test]
fn no_failover_replica_keeps_its_data_for_the_operator() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        let mut settings = (**sim.nodes[3].cluster.settings()).clone();
        settings.replica_no_failover = true;
        sim.nodes[3].cluster.set_settings(settings.into());
        let offsets = restart(&mut sim, &[0], 100, 0);
        sim.run(15_000);
        assert!(!is_primary(&sim, 3) && sim.has_flag(1, 0, NodeFlags::FAIL));
        let now = sim.now;
        sim.nodes[3]
            .cluster
            .start_manual_failover(now, FailoverMode::Force)
            .expect("it is a replica");
        expect_handover(&mut sim, &[0], &offsets, NODE_TIMEOUT);
    });
}

/// The source of a migration crashes before it learns that the target has taken the slot. After
/// its restart, it loses the other slots to its successor first, and then that slot to the target.
#[test]
fn migration_source_that_was_replaced_stays_in_its_shard() {
    for allows_migration in [true, false] {
        with_seeds(3, |sim| {
            let mut sim = with_replicas(sim, 1);
            sim.kill(0);
            sim.nodes[1].cluster.claim_slots([0]);
            sim.flush(1);
            sim.run_until(5 * NODE_TIMEOUT, |sim| is_primary(sim, 3));
            sim.restart(0);
            let mut settings = (**sim.nodes[0].cluster.settings()).clone();
            settings.allow_replica_migration = allows_migration;
            sim.nodes[0].cluster.set_settings(settings.into());
            let [successor, _] = [3, 1].map(|node| {
                let owner = sim.nodes[node].cluster.myself();
                let (id, epoch, slots) = (owner.id, owner.config_epoch, owner.slots.clone());
                let source = &mut sim.nodes[0].cluster;
                let sender = source.find(&id);
                source.handle_update(sender, &id, epoch, &slots);
                sender
            });
            assert_eq!(sim.nodes[0].cluster.myself().replica_of, successor);
            sim.run(NODE_TIMEOUT);
            sim.assert_converged();
        });
    }
}
