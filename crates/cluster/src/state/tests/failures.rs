//! Tests for node failures and network partitions.

use super::{Simulation, with_seeds};
use crate::message::NodeFlags;
use crate::state::{AdminError, SetSlot};

#[test]
fn dead_node_is_flagged_fail_and_cleared_when_it_returns() {
    with_seeds(5, |sim| {
        let mut sim = sim.form_cluster(5);
        let id = sim.nodes[4].cluster.myself().id;
        sim.kill(4);
        sim.run_until(10_000, |sim| (0..4).all(|node| sim.has_flag(node, 4, NodeFlags::FAIL)));
        sim.run(500);
        for node in 0..4 {
            assert!(!sim.nodes[node].cluster.is_ok(), "some slots are not covered");
        }
        sim.restart(4);
        assert_eq!(sim.nodes[4].cluster.myself().id, id);
        // The FAIL flag of a primary with slots is cleared after two node timeouts at the earliest.
        sim.run_until(15_000, |sim| sim.nodes.iter().all(|node| node.cluster.is_ok()));
        sim.assert_converged();
    });
}

#[test]
fn healthy_nodes_that_lose_both_links_reconnect_at_the_next_tick() {
    with_seeds(1, |mut sim| {
        (0..2).for_each(|_| _ = sim.add_node(|settings| settings.node_timeout = 120_000));
        sim.meet(0, 1);
        sim.run(1000);
        let cluster = &mut sim.nodes[0].cluster;
        let (key, peer) = cluster.nodes().find(|(key, _)| !cluster.is_myself(*key)).unwrap();
        let now = cluster.now;
        for link in [peer.link, peer.inbound] {
            cluster.on_closed(now, link.unwrap());
        }
        cluster.tick(now + 100);
        assert!(cluster.node(key).link.is_some());
    });
}

#[test]
fn single_node_cannot_flag_another_as_failed() {
    with_seeds(5, |sim| {
        let mut sim = sim.form_cluster(3);
        sim.partition.insert(2);
        sim.run_until(10_000, |sim| sim.has_flag(2, 0, NodeFlags::PFAIL));
        sim.run(5000);
        assert!(!sim.has_flag(2, 0, NodeFlags::FAIL) && !sim.has_flag(2, 1, NodeFlags::FAIL));
        assert!(sim.has_flag(0, 2, NodeFlags::FAIL) && sim.has_flag(1, 2, NodeFlags::FAIL));
        sim.partition.clear();
        sim.run_until(20_000, |sim| {
            sim.has_converged() && sim.nodes.iter().all(|node| node.cluster.is_ok())
        });
        for (observer, node) in [(0, 1), (0, 2), (1, 2), (2, 0)] {
            let failing = NodeFlags::FAIL.union(NodeFlags::PFAIL);
            assert!(
                !sim.has_flag(observer, node, failing),
                "{observer} still flags {node} as failing"
            );
        }
    });
}

#[test]
fn only_the_majority_serves_if_full_coverage_is_not_required() {
    with_seeds(5, |mut sim| {
        for _ in 0..5 {
            sim.add_node(|settings| settings.require_full_coverage = false);
        }
        for node in 1..5 {
            sim.meet(0, node);
        }
        sim.run(4000);
        for node in 0..5 {
            sim.add_slots(node, node as u16 * 3000, node as u16 * 3000 + 2999);
        }
        sim.run(8000);
        sim.assert_ok(&[0, 1, 2, 3, 4]);
        sim.partition = [3, 4].into();
        sim.run_until(10_000, |sim| (3..5).all(|node| !sim.nodes[node].cluster.is_ok()));
        sim.run(3000);
        sim.assert_ok(&[0, 1, 2]);
        assert!(!sim.nodes[3].cluster.is_ok());
        sim.partition.clear();
        sim.run_until(20_000, |sim| sim.nodes.iter().all(|node| node.cluster.is_ok()));
    });
}

#[test]
fn primary_does_not_serve_right_after_a_restart() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        sim.kill(0);
        sim.run(200);
        sim.restart(0);
        sim.run(1500);
        assert!(!sim.nodes[0].cluster.is_ok(), "it cannot know yet whether it was replaced");
        sim.run(4000);
        sim.assert_ok(&[0, 1, 2]);
    });
}

#[test]
fn failure_reports_expire() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(4);
        let id = sim.nodes[3].cluster.myself().id;
        sim.kill(3);
        // The node that declares the failure has reports. The others may only receive its FAIL
        // message.
        let reports = |sim: &Simulation, node: usize, later_ms| {
            let cluster = &sim.nodes[node].cluster;
            let key = cluster.find(&id).expect("known");
            cluster.count_failure_reports(sim.now + later_ms, key)
        };
        sim.run_until(10_000, |sim| (0..3).any(|node| reports(sim, node, 0) > 0));
        assert!((0..3).all(|node| reports(&sim, node, 6000) == 0));
    });
}

/// The survivors may have been replaced, and a new epoch would take the slots back. Only an
/// operator can confirm that no node is left to replace them.
#[test]
fn slots_can_move_once_the_dead_majority_is_forgotten() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(5);
        (2..5).for_each(|node| sim.kill(node));
        sim.run(10_000);
        let ids: Vec<_> =
            sim.nodes.iter().map(|node| node.cluster.myself().id.to_string()).collect();
        let slot = sim.nodes[0].cluster.myself().slots.iter().next().expect("node owns slots");
        let action = SetSlot::Importing(ids[0].as_bytes());
        let mut result = sim.nodes[1].cluster.set_slot(slot, action, 0);
        for dead in &ids[2..4] {
            assert_eq!(result, Err(AdminError::NoMajority));
            for node in 0..2 {
                let now = sim.now;
                sim.nodes[node].cluster.forget(now, dead.as_bytes()).expect("node is known");
                sim.flush(node);
            }
            result = sim.nodes[1].cluster.set_slot(slot, action, 0);
        }
        assert_eq!(result, Ok(()));
        let action = SetSlot::Migrating(ids[1].as_bytes());
        assert_eq!(sim.nodes[0].cluster.set_slot(slot, action, 0), Ok(()));
    });
}

/// The source of a migration used to resume writes after a timeout, although the target had taken
/// the slot. These writes were lost when the target's claim arrived.
#[test]
fn grant_is_revoked_only_if_the_target_cannot_win_the_slot() {
    for (has_taken, is_isolated) in [(false, false), (true, false), (true, true)] {
        with_seeds(3, |sim| {
            let mut sim = sim.form_cluster(3);
            let (target, closed_at) = (sim.nodes[1].cluster.myself().id, sim.now);
            sim.blocked_pairs = match (has_taken, is_isolated) {
                (false, _) => [].into(),
                (true, false) => [(0, 1)].into(),
                (true, true) => [(0, 1), (1, 2)].into(),
            };
            sim.nodes[0].cluster.grant_slots([5]);
            if has_taken {
                sim.nodes[1].cluster.claim_slots([5]);
                sim.flush(1);
            }
            let is_revoked = (0..50).any(|_| {
                sim.run(100);
                let now = sim.now;
                sim.nodes[0].cluster.revoke_grant(now, &target, [5].into_iter(), closed_at)
            });
            assert_eq!(is_revoked, !has_taken || is_isolated);
            // The decision of the source is final.
            sim.run(4000);
            sim.blocked_pairs.clear();
            sim.run_until(10_000, Simulation::has_converged);
            assert_eq!(sim.nodes[0].cluster.myself().slots.contains(5), is_revoked);
        });
    }
}

/// The target may be waiting for the barrier with its claim, and only its link to the source is down.
#[test]
fn source_keeps_waiting_for_a_target_that_no_replica_has_replaced() {
    with_seeds(1, |sim| {
        let mut sim = super::failover::with_replicas(sim, 1);
        let target = sim.nodes[1].cluster.myself().id;
        sim.blocked_pairs = [(0, 1)].into();
        sim.run_until(5000, |sim| sim.has_flag(0, 1, NodeFlags::PFAIL));
        assert!(!sim.nodes[0].cluster.is_target_replaced(&target));
        sim.kill(1);
        sim.run_until(10_000, |sim| sim.nodes[0].cluster.is_target_replaced(&target));
    });
}
