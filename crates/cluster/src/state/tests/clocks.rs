//! Tests for clock changes, loss of contact and missing vote state.

use rand::Rng;

use super::failover::{is_primary, with_replicas};
use super::{Simulation, with_seeds};
use crate::message::NodeFlags;

const HOUR: i64 = 3_600_000;

fn sees_any_failure(sim: &Simulation, observer: usize) -> bool {
    let failing = NodeFlags::FAIL.union(NodeFlags::PFAIL);
    sim.nodes[observer].cluster.nodes().any(|(_, node)| node.has_flag(failing))
}

#[test]
fn wall_clock_jumps_do_not_affect_failure_detection() {
    with_seeds(4, |sim| {
        let mut sim = sim.form_cluster(5);
        for _ in 0..20 {
            let node = sim.rng.random_range(0..5);
            sim.nodes[node].wall_clock_offset = sim.rng.random_range(-HOUR..HOUR);
            sim.run(1000);
            assert!(!(0..5).any(|node| sees_any_failure(&sim, node)));
        }
        let ahead = sim.nodes[0].wall_clock_offset;
        let shown =
            sim.nodes[0].cluster.nodes_conf().nodes.iter().map(|node| node.pong_received).max();
        assert!(shown.unwrap_or(0).abs_diff(sim.now.saturating_add_signed(ahead)) < 2000);
        sim.kill(4);
        for _ in 0..4 {
            let node = sim.rng.random_range(0..4);
            sim.nodes[node].wall_clock_offset = sim.rng.random_range(-HOUR..HOUR);
            sim.run(1000);
        }
        assert!((0..4).all(|node| sim.has_flag(node, 4, NodeFlags::FAIL)));
    });
}

#[test]
fn node_with_unknown_vote_epoch_waits_before_voting() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(0);
        sim.kill(1);
        sim.nodes[1].saved.last_vote_epoch = None;
        sim.restart(1);
        // Its vote is needed, and it abstains for the election timeout (twice the node timeout).
        sim.run(3900);
        assert!(!is_primary(&sim, 3));
        assert!(!sim.nodes[1].cluster.nodes_conf().to_text().contains("lastVoteEpoch"));
        sim.run_until(20_000, |sim| is_primary(sim, 3));
        assert!(sim.nodes[1].cluster.nodes_conf().last_vote_epoch.is_some());
    });
}

fn may_write(sim: &Simulation, node: usize) -> bool {
    sim.nodes[node].cluster.writable_until().is_none_or(|until| until > sim.now)
}

#[test]
fn isolated_primary_stops_writes_before_it_can_be_replaced() {
    with_seeds(4, |sim| {
        let mut sim = sim.form_cluster(5);
        for _ in 0..400 {
            sim.run(50);
            assert!((0..5).all(|node| may_write(&sim, node)));
        }
        sim.partition = [3, 4].into();
        let partitioned_at = sim.now;
        while sim.now < partitioned_at + 10_000 {
            sim.run(10);
            for node in 3..5 {
                let is_failed =
                    (0..3).any(|observer| sim.has_flag(observer, node, NodeFlags::FAIL));
                assert!(!(is_failed && may_write(&sim, node)), "{} ms", sim.now - partitioned_at);
            }
        }
        assert!((0..3).all(|node| may_write(&sim, node)) && !may_write(&sim, 3));
        sim.partition.clear();
        sim.run(2000);
        assert!((0..5).all(|node| may_write(&sim, node)));
    });
}

/// The primary regains contact before it learns that it was replaced.
#[test]
fn replaced_primary_neither_serves_nor_imports_after_rejoining() {
    with_seeds(30, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.partition = [0].into();
        let end = sim.now + sim.rng.random_range(1500..6000);
        let mut was_replaced = false;
        while sim.now < end + 8000 {
            if sim.now >= end {
                sim.partition.clear();
            }
            sim.run(1);
            was_replaced |= is_primary(&sim, 3);
            let former = &sim.nodes[0].cluster;
            let serves = former.myself().is_voting() && former.is_ok() && may_write(&sim, 0);
            let elapsed_ms = sim.now.saturating_sub(end);
            assert!(!(was_replaced && serves), "it serves clients {elapsed_ms} ms after rejoining");
            let accepts_slots = former.myself().is_primary() && former.is_view_current(sim.now);
            assert!(
                !(was_replaced && accepts_slots),
                "it would accept a slot {elapsed_ms} ms after rejoining"
            );
        }
        let former = &sim.nodes[0].cluster;
        assert!(former.is_ok() && !former.may_be_replaced() && sim.has_converged());
    });
}
