//! Primaries that restart with less data than their replicas have.

use super::failover::{leads, with_replicas};
use super::{World, with_seeds};
use crate::cluster::message::NodeFlags;
use crate::cluster::state::FailoverOrder;

const NODE_TIMEOUT: u64 = 2000;

/// Restarts primaries after `downtime`, with data up to `offset`. Returns the replicas' offsets.
fn restart(world: &mut World, primaries: &[usize], downtime: u64, offset: u64) -> Vec<u64> {
    primaries.iter().for_each(|node| world.kill(*node));
    world.run(downtime);
    for &node in primaries {
        world.nodes[node].offset = offset;
        world.revive(node);
    }
    primaries.iter().map(|node| world.nodes[node + 3].offset).collect()
}

/// Runs until the replicas lead, and checks that they keep their data on the way.
#[track_caller]
fn expect_handover(world: &mut World, primaries: &[usize], offsets: &[u64], time: u64) {
    world.run_until(time, |world| {
        for (node, offset) in primaries.iter().zip(offsets) {
            assert!(*offset > 1 && world.nodes[node + 3].offset >= *offset);
            assert!(!leads(world, *node) || !world.nodes[*node].cluster.is_ok());
        }
        primaries.iter().all(|node| leads(world, node + 3))
    });
}

#[test]
fn restarted_primaries_hand_over_within_the_node_timeout() {
    for (primaries, offset) in [(&[0][..], 1), (&[0, 1], 0), (&[0, 1, 2], 0), (&[0, 1, 2], 1)] {
        with_seeds(3, |world| {
            let mut world = with_replicas(world, 1);
            let offsets = restart(&mut world, primaries, 100, offset);
            expect_handover(&mut world, primaries, &offsets, NODE_TIMEOUT);
        });
    }
}

/// Without a majority no failover happens, and the replicas exceed their validity period.
#[test]
fn primaries_that_were_down_for_long_hand_over() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        let offsets = restart(&mut world, &[0, 1], 40_000, 0);
        expect_handover(&mut world, &[0, 1], &offsets, NODE_TIMEOUT);
    });
}

#[test]
fn an_empty_primary_waits_for_an_unreachable_replica() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        world.island = [3].into();
        let offsets = restart(&mut world, &[0], 100, 0);
        world.run(15_000);
        assert!(!world.nodes[0].cluster.is_ok());
        world.island.clear();
        expect_handover(&mut world, &[0], &offsets, 5 * NODE_TIMEOUT);
    });
}

#[test]
fn an_empty_primary_serves_once_its_dead_replica_is_forgotten() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        world.kill(3);
        restart(&mut world, &[0], 100, 0);
        world.run(6000);
        assert!(!world.nodes[0].cluster.is_ok());
        let (now, id) = (world.now, world.nodes[3].cluster.myself().id.to_string());
        world.nodes[0].cluster.forget(now, id.as_bytes()).expect("the node is known");
        world.run_until(1000, |world| world.nodes[0].cluster.is_ok());
    });
}

/// Records a clean shutdown of a node and returns its final offset.
fn shut_down(world: &mut World, node: usize) -> u64 {
    let offset = world.nodes[node].offset;
    world.nodes[node].cluster.record_shutdown(offset);
    world.settle(node);
    offset
}

#[test]
fn a_primary_with_all_its_writes_serves_without_its_dead_replica() {
    for has_aof in [true, false] {
        with_seeds(2, |world| {
            let mut world = with_replicas(world, 1);
            world.kill(3);
            world.nodes[0].has_aof = has_aof;
            let offset = if has_aof { world.nodes[0].offset } else { shut_down(&mut world, 0) };
            restart(&mut world, &[0], 100, offset);
            assert_eq!(world.nodes[0].saved.shutdown_offset, None);
            world.run_until(2 * NODE_TIMEOUT, |world| world.nodes[0].cluster.is_ok());
        });
    }
}

#[test]
fn a_primary_with_an_old_snapshot_waits_for_an_unreachable_replica() {
    for is_clean_shutdown in [true, false] {
        with_seeds(2, |world| {
            let mut world = with_replicas(world, 1);
            world.island = [3].into();
            if is_clean_shutdown {
                shut_down(&mut world, 0);
            }
            let offsets = restart(&mut world, &[0], 100, 1);
            world.run(4 * NODE_TIMEOUT);
            assert!(!world.nodes[0].cluster.is_ok());
            world.island.clear();
            expect_handover(&mut world, &[0], &offsets, 5 * NODE_TIMEOUT);
        });
    }
}

/// Keys that expire after the first restart advance the offset in the primary's files.
#[test]
fn a_second_restart_does_not_make_the_primary_look_ahead() {
    with_seeds(2, |world| {
        let mut world = with_replicas(world, 1);
        world.island = [0].into();
        restart(&mut world, &[0], 100, 1);
        world.run(500);
        let offsets = restart(&mut world, &[0], 100, 1_000_000);
        world.island.clear();
        expect_handover(&mut world, &[0], &offsets, 2 * NODE_TIMEOUT);
    });
}

#[test]
fn a_replica_that_restarts_from_its_files_replaces_an_empty_primary() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        world.kill(3);
        let offsets = restart(&mut world, &[0], 100, 0);
        world.revive(3);
        world.nodes[3].cluster.settle_populated([5]);
        expect_handover(&mut world, &[0], &offsets, NODE_TIMEOUT);
    });
}

#[test]
fn a_replica_that_may_not_fail_over_keeps_its_data_for_the_operator() {
    with_seeds(3, |world| {
        let mut world = with_replicas(world, 1);
        let mut settings = (**world.nodes[3].cluster.settings()).clone();
        settings.replica_no_failover = true;
        world.nodes[3].cluster.set_settings(settings.into());
        let offsets = restart(&mut world, &[0], 100, 0);
        world.run(15_000);
        assert!(!leads(&world, 3) && world.flagged(1, 0, NodeFlags::FAIL));
        let now = world.now;
        world.nodes[3].cluster.fail_over(now, FailoverOrder::Force).expect("it is a replica");
        expect_handover(&mut world, &[0], &offsets, NODE_TIMEOUT);
    });
}
