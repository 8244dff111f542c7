//! A standby site: the nodes 6 to 8 replicate the primaries 0 to 2, as do the local nodes 3 to 5.

use rand::Rng;

use super::failover::{is_healthy, is_primary, with_replicas};
use super::{Simulation, with_seeds};
use crate::state::{FailoverMode, SiteRole};

fn with_standby(sim: Simulation) -> Simulation {
    let mut sim = with_replicas(sim, 2);
    for node in 0..9 {
        sim.change_settings(node, |settings| {
            settings.announce.client.availability_zone = if node < 6 { "a" } else { "b" }.into();
            settings.replica_no_failover = node >= 6;
        });
    }
    sim.run(2000);
    sim
}

fn fail_over(sim: &mut Simulation, node: usize, mode: FailoverMode) {
    let now = sim.now;
    sim.nodes[node].cluster.start_manual_failover(now, mode).unwrap();
    sim.flush(node);
    sim.run_until(3000, |sim| is_primary(sim, node));
    sim.run(500);
}

fn saved_role(sim: &Simulation, node: usize) -> Option<SiteRole> {
    sim.nodes[node].saved.site_role
}

#[test]
fn site_that_returns_becomes_the_standby_despite_its_own_elections() {
    with_seeds(30, |sim| {
        let mut sim = with_standby(sim);
        sim.partition = (6..9).collect();
        for node in 6..9 {
            sim.change_settings(node, |settings| settings.replica_no_failover = false);
            fail_over(&mut sim, node, FailoverMode::Takeover);
        }
        for node in [3, 0, 3, 0, 4, 1] {
            fail_over(&mut sim, node, FailoverMode::Coordinated);
        }
        // The link returns at about the time of a further election.
        sim.kill(0);
        let delay = sim.rng.random_range(1500..3500);
        sim.run(delay);
        sim.partition.clear();
        sim.run(3000);
        sim.restart(0);
        sim.run_until(20_000, |sim| is_healthy(sim) && (0..6).all(|it| !is_primary(sim, it)));
        sim.run(2000);
        for node in 0..9 {
            assert_eq!(is_primary(&sim, node), node >= 6);
            assert_eq!(sim.nodes[node].cluster.settings().replica_no_failover, node < 6);
            assert_eq!(saved_role(&sim, node), (node < 6).then_some(SiteRole::Standby));
        }
        sim.change_settings(0, |settings| settings.replica_no_failover = false);
        assert_eq!(saved_role(&sim, 0), None);
    });
}

/// The first shard has no link to the new site. Its voters have the new epochs, but not the claim.
#[test]
fn site_that_returns_over_a_partial_link_wins_no_shard_back() {
    with_seeds(12, |sim| {
        let mut sim = with_standby(sim);
        sim.partition = (6..9).collect();
        sim.change_settings(6, |settings| settings.replica_no_failover = false);
        fail_over(&mut sim, 6, FailoverMode::Takeover);
        let old_site = (0..6).flat_map(|old| (6..9).map(move |new| (old, new)));
        sim.blocked_pairs = old_site.filter(|pair| *pair != (5, 8)).collect();
        sim.partition.clear();
        sim.run(5000);
        assert!(sim.nodes[3].saved.current_epoch > 1 << 20);
        sim.kill(3);
        sim.restart(3);
        sim.run(5000);
        sim.kill(0);
        sim.run(15_000);
        assert!(!is_primary(&sim, 3));
        sim.blocked_pairs.clear();
        sim.restart(0);
        sim.run_until(20_000, |sim| is_healthy(sim) && sim.primary_of(3) == Some(6));
        assert!(is_primary(&sim, 6));
        sim.run(2000);
        assert!(sim.nodes.iter().all(|node| node.saved.unheard_standbys.is_empty()));
    });
}

#[test]
fn delayed_claim_of_the_old_site_does_not_make_the_new_one_the_standby() {
    with_seeds(3, |sim| {
        let mut sim = with_standby(sim);
        let claim = sim.last_message(6, 0);
        sim.change_settings(6, |settings| settings.replica_no_failover = false);
        sim.run(500);
        fail_over(&mut sim, 6, FailoverMode::Coordinated);
        sim.change_settings(0, |settings| settings.replica_no_failover = true);
        sim.run(100);
        sim.redeliver(claim);
        sim.run(500);
        assert_eq!(saved_role(&sim, 6), None);
    });
}

#[test]
fn promotion_of_one_standby_replica_switches_no_site() {
    with_seeds(3, |sim| {
        let mut sim = with_standby(sim);
        fail_over(&mut sim, 6, FailoverMode::Coordinated);
        sim.change_settings(6, |settings| settings.replica_no_failover = false);
        sim.run(2000);
        assert!((0..7).all(|node| !sim.nodes[node].cluster.settings().replica_no_failover));
    });
}

#[test]
fn primary_that_missed_the_end_of_a_maintenance_in_another_zone_stays_promotable() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        for (node, zone) in ["a", "b", "c", "b", "c", "a"].into_iter().enumerate() {
            sim.change_settings(node, |settings| {
                settings.announce.client.availability_zone = zone.into();
                settings.replica_no_failover = node == 3;
            });
        }
        sim.run(2000);
        sim.kill(0);
        sim.change_settings(3, |settings| settings.replica_no_failover = false);
        sim.run_until(10_000, |sim| is_primary(sim, 3));
        sim.restart(0);
        sim.run_until(10_000, |sim| sim.primary_of(0) == Some(3));
        assert_eq!(saved_role(&sim, 0), None);
    });
}

#[test]
fn standby_replica_neither_migrates_nor_frees_a_local_one() {
    with_seeds(3, |sim| {
        let mut sim = with_standby(sim);
        [3, 6].into_iter().for_each(|node| sim.kill(node));
        sim.run(15_000);
        for node in [4, 5, 7, 8] {
            assert_eq!(sim.nodes[node].primary_port(), Some(7000 + node as u16 % 3));
        }
    });
}
