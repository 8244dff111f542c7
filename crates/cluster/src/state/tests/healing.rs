//! Primaries that load for a long time, nodes that return empty, and removed nodes.

use super::failover::{is_healthy, is_primary, with_replicas};
use super::{Simulation, with_seeds};
use crate::NodeId;
use crate::message::NodeFlags;
use crate::nodes_conf::NodesConf;
use crate::slot_map::SlotMap;

const NODE_TIMEOUT: u64 = 2000;

fn id(sim: &Simulation, node: usize) -> NodeId {
    sim.nodes[node].cluster.myself().id
}

fn crash_and_load(sim: &mut Simulation, nodes: &[usize], duration: u64) {
    nodes.iter().for_each(|node| sim.kill(*node));
    sim.run(100);
    for &node in nodes {
        sim.nodes[node].loading_until = sim.now + duration;
        sim.restart(node);
    }
}

#[test]
fn loading_primary_is_replaced_after_the_node_timeout() {
    for (replicas, delay) in [(1, 300), (2, 800)] {
        with_seeds(6, |sim| {
            let mut sim = with_replicas(sim, replicas);
            sim.nodes[0].offset += 1000; // In flight.
            crash_and_load(&mut sim, &[0], 8000);
            sim.run_until(NODE_TIMEOUT + delay, |sim| !is_primary(sim, 0));
            sim.run(8000);
            assert!(is_healthy(&sim));
        });
    }
}

#[test]
fn loading_primaries_vote_for_their_successors() {
    with_seeds(6, |sim| {
        let mut sim = with_replicas(sim, 1);
        crash_and_load(&mut sim, &[0, 1, 2], 60_000);
        sim.run_until(3 * NODE_TIMEOUT, |sim| (3..6).all(|node| is_primary(sim, node)));
    });
}

#[test]
fn primary_that_keeps_crashing_during_its_load_is_replaced() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.nodes[0].offset += 1000;
        for _ in 0..4 {
            crash_and_load(&mut sim, &[0], 60_000);
            sim.run(700);
        }
        assert!(is_primary(&sim, 3));
    });
}

#[test]
fn older_replica_does_not_replace_a_loading_primary() {
    let causes: [fn(&mut Simulation); 3] = [
        |sim| {
            sim.change_settings(0, |settings| settings.waits_for_replicas = false);
            sim.run(200);
            sim.nodes[0].offset += 1;
        },
        |sim| {
            sim.muted = [3].into();
            sim.run(1500);
            sim.muted.clear();
        },
        |sim| {
            sim.kill(3);
            sim.run(100);
            sim.restart(3);
        },
    ];
    for cause in causes {
        with_seeds(3, |sim| {
            let mut sim = with_replicas(sim, 1);
            cause(&mut sim);
            crash_and_load(&mut sim, &[0], 4 * NODE_TIMEOUT);
            sim.run(5 * NODE_TIMEOUT);
            assert!(is_primary(&sim, 0) && is_healthy(&sim));
        });
    }
}

#[test]
fn primary_whose_load_ends_during_the_election_serves_only_if_it_stays() {
    for duration in (NODE_TIMEOUT - 400..NODE_TIMEOUT + 100).step_by(50) {
        with_seeds(3, |sim| {
            let mut sim = with_replicas(sim, 1);
            crash_and_load(&mut sim, &[0], duration);
            let (end, mut has_recovered) = (sim.now + 2 * NODE_TIMEOUT, false);
            while sim.now < end {
                sim.step();
                has_recovered |= is_primary(&sim, 0) && !sim.nodes[0].cluster.is_recovering();
            }
            assert_ne!(has_recovered, is_primary(&sim, 3), "a load of {duration} ms");
        });
    }
}

/// Restarts a node without its files, and lets it join again. With a hostname, it gets a new address.
fn replace_volume(sim: &mut Simulation, node: usize) {
    let has_hostname = !sim.nodes[node].cluster.myself().announce.hostname.is_empty();
    sim.kill(node);
    sim.run(50);
    if has_hostname {
        sim.set_ip(node, &format!("10.0.{node}.{}", sim.now % 250));
    }
    sim.restart_empty(node);
    sim.meet(node, 1);
}

#[test]
fn node_that_returns_empty_takes_the_place_of_its_predecessor() {
    for has_hostnames in [false, true] {
        with_seeds(6, |mut sim| {
            sim.has_hostnames = has_hostnames;
            let mut sim = with_replicas(sim, 1);
            for (node, other) in [(3, 0), (0, 3)] {
                let (old, offset) = (id(&sim, node), sim.nodes[other].offset);
                replace_volume(&mut sim, node);
                sim.run_until(4 * NODE_TIMEOUT, |sim| !sim.nodes[node].cluster.may_replace_node());
                assert!(sim.nodes[node].cluster.myself().is_replica());
                let flags = |sim: &Simulation| {
                    let cluster = &sim.nodes[other].cluster;
                    cluster.find(&old).map(|key| cluster.node(key).flags)
                };
                sim.run_until(2 * NODE_TIMEOUT, |sim| {
                    // A primary that has just started forgets no node.
                    sim.knows(other, node)
                        && sim.nodes[other].cluster.is_ok()
                        && flags(sim).is_none_or(|it| it.contains(NodeFlags::FAIL))
                });
                sim.run_until(300, |sim| flags(sim).is_none());
                sim.run_until(4 * NODE_TIMEOUT, |sim| {
                    is_healthy(sim) && sim.nodes[1].cluster.find(&old).is_none()
                });
                assert_eq!(sim.nodes[node].primary_port(), Some(7000 + other as u16));
                assert!(sim.nodes[node].offset >= offset);
            }
        });
    }
}

#[test]
fn node_that_returns_empty_waits_while_its_shard_has_no_primary() {
    with_seeds(3, |mut sim| {
        sim.has_hostnames = true;
        let mut sim = with_replicas(sim, 1);
        sim.partition = [3].into();
        replace_volume(&mut sim, 0);
        sim.run(3 * NODE_TIMEOUT);
        sim.kill(0);
        sim.run(50);
        sim.restart(0);
        for _ in 0..20 {
            assert!(sim.nodes[0].cluster.may_replace_node());
            sim.run(100);
        }
        sim.partition.clear();
        sim.run_until(10 * NODE_TIMEOUT, |sim| sim.nodes[0].primary_port() == Some(7003));
    });
}

/// Regression test: its messages replaced the pings, whose replies clear the flag.
#[test]
fn primary_that_publishes_recovers_from_a_failure() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        sim.nodes.iter_mut().for_each(|node| node.cluster.faults.no_random_ping = true);
        sim.partition = [0].into();
        sim.run_until(3 * NODE_TIMEOUT, |sim| sim.has_flag(1, 0, NodeFlags::FAIL));
        sim.partition.clear();
        for _ in 0..3 * NODE_TIMEOUT / 100 {
            sim.nodes[0].cluster.publish(false, b"channel", b"message");
            sim.flush(0);
            sim.run(100);
        }
        sim.assert_ok(&[0, 1, 2]);
    });
}

#[test]
fn cluster_recovers_quickly_from_the_loss_of_a_third_of_its_nodes() {
    const SHARDS: usize = 15;
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(SHARDS);
        for primary in 0..SHARDS {
            let node = sim.add_node(|_| {});
            sim.meet(node, primary);
        }
        sim.run_until(10_000, Simulation::has_converged);
        (0..SHARDS).for_each(|primary| sim.replicate_from(SHARDS + primary, primary));
        sim.run(1000);
        let lost = || (0..SHARDS).step_by(3);
        lost().flat_map(|shard| [shard, SHARDS + shard + 1]).for_each(|node| sim.kill(node));
        sim.run_until(NODE_TIMEOUT + 1500, |sim| {
            lost().all(|shard| is_primary(sim, SHARDS + shard)) && is_healthy(sim)
        });
    });
}

#[test]
fn predecessor_is_known_after_a_restart_of_the_primaries() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(3);
        sim.run(50);
        sim.restart_empty(3);
        for node in 0..3 {
            sim.run(2 * NODE_TIMEOUT);
            sim.kill(node);
            sim.run(50);
            let text = sim.nodes[node].saved.to_text();
            sim.nodes[node].saved = NodesConf::parse(&text).expect("a valid file");
            sim.restart(node);
        }
        sim.meet(3, 1);
        sim.run_until(4 * NODE_TIMEOUT, |sim| sim.nodes[3].primary_port() == Some(7000));
    });
}

#[test]
fn spare_stays_a_spare_beside_a_failed_node() {
    with_seeds(3, |sim| {
        let mut sim = with_replicas(sim, 1);
        sim.kill(3);
        let spare = sim.add_node(|_| {});
        sim.meet(spare, 4);
        sim.run(4 * NODE_TIMEOUT);
        let cluster = &sim.nodes[spare].cluster;
        assert!(!cluster.may_replace_node() && cluster.myself().is_primary() && sim.knows(0, 3));
    });
}

#[test]
fn removed_node_follows_its_former_cluster_without_joining_it() {
    for is_hard in [false, true] {
        with_seeds(3, |sim| {
            let mut sim = with_replicas(sim, 1);
            let (now, removed) = (sim.now, id(&sim, 5));
            for node in 0..5 {
                sim.nodes[node].cluster.forget(now, removed.as_bytes()).expect("a known node");
            }
            sim.nodes[5].cluster.reset(now, is_hard, false).expect("no keys");
            let owner = |sim: &Simulation| {
                SlotMap::from_cluster(&sim.nodes[5].cluster).former_owner(0).map(|it| it.id)
            };
            assert_eq!(owner(&sim), Some(id(&sim, 0)));
            sim.kill(0);
            sim.run(4 * NODE_TIMEOUT);
            assert_eq!(owner(&sim), Some(id(&sim, 3)));
            assert_eq!([1, 5].map(|node| sim.nodes[node].cluster.nodes().count()), [5, 1]);
            sim.meet(1, 5);
            sim.run_until(NODE_TIMEOUT, |sim| owner(sim).is_none());
        });
    }
}
