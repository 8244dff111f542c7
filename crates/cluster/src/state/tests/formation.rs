//! Tests for cluster formation and convergence.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::Rng;

use super::simulation::Simulation;
use super::with_seeds;
use crate::message::{Body, Extension, Message};
use crate::settings::{AnnounceSettings, ClientAnnounce};
use crate::state::{AdminError, Cluster, Output, SetSlot};

#[test]
fn nodes_converge_and_get_unique_epochs() {
    with_seeds(10, |sim| {
        let sim = sim.form_cluster(5);
        let epochs: BTreeSet<u64> =
            sim.nodes.iter().map(|node| node.cluster.myself().config_epoch).collect();
        assert_eq!(epochs.len(), 5, "config epochs {epochs:?} collide");
        for node in &sim.nodes {
            assert_eq!((node.cluster.nodes().count(), node.cluster.size()), (5, 5));
        }
    });
}

#[test]
fn nodes_converge_despite_broken_connections() {
    with_seeds(10, |mut sim| {
        sim.disconnect_percent = 15;
        for _ in 0..4 {
            sim.add_node(|_| {});
        }
        for node in 1..4 {
            sim.meet(node, node - 1);
        }
        for node in 0..4 {
            sim.add_slots(node, node as u16 * 4096, node as u16 * 4096 + 4095);
        }
        sim.run_until(60_000, |sim| {
            sim.has_converged() && sim.nodes.iter().all(|node| node.cluster.nodes().count() == 4)
        });
        sim.disconnect_percent = 0;
        sim.run(10_000);
        sim.assert_ok(&[0, 1, 2, 3]);
    });
}

#[test]
fn announced_values_reach_all_nodes() {
    with_seeds(2, |mut sim| {
        let client = ClientAnnounce {
            hostname: "one.example".into(),
            human_nodename: "first".into(),
            ipv4: "10.1.2.3".into(),
            ipv6: "::7".into(),
            port: 7777,
            tls_port: 7778,
            availability_zone: "az-1".into(),
        };
        let announce = AnnounceSettings { client: client.clone(), ..AnnounceSettings::default() };
        sim.add_node(|settings| settings.announce = announce.clone());
        sim.add_node(|_| {});
        sim.add_node(|_| {});
        sim.meet(1, 0);
        sim.meet(1, 2);
        sim.run(5000);
        let (id, shard) = {
            let me = sim.nodes[0].cluster.myself();
            (me.id, me.shard)
        };
        for node in &sim.nodes {
            let key = node.cluster.find(&id).expect("all nodes know it");
            let node = node.cluster.node(key);
            assert_eq!((&node.announce, node.shard), (&client, shard));
            assert_eq!(node.address.ip, "127.0.0.1");
        }
    });
}

/// A forgotten node that still knows the others sends them a MEET when they do not connect to it.
/// As in Valkey, a MEET is trusted, so the node is known again until the next ping from a node that
/// has it blacklisted.
#[test]
fn returning_node_is_forgotten_again_while_blacklisted() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(4);
        let id = sim.nodes[3].cluster.myself().id;
        sim.kill(3);
        let now = sim.now;
        sim.nodes[0].cluster.forget(now, id.as_str().as_bytes()).expect("node is known");
        sim.flush(0);
        // The pings of node 0 propagate the blacklist entry.
        sim.run(5000);
        for node in 0..3 {
            assert!(!sim.knows(node, 3), "node {node} still knows it");
        }
        let now = sim.now;
        let again = sim.nodes[1].cluster.forget(now, id.as_str().as_bytes());
        assert_eq!(again, Ok(()), "node is already forgotten");
        sim.restart(3);
        let mut known_since = [None; 3];
        for _ in 0..200 {
            sim.run(100);
            for (node, since) in known_since.iter_mut().enumerate() {
                *since = sim.knows(node, 3).then(|| since.unwrap_or(sim.now));
                let known = sim.now - since.unwrap_or(sim.now);
                assert!(known < 5000, "node {node} has known it for {known} ms");
            }
        }
    });
}

#[test]
fn claim_with_the_higher_epoch_wins_on_all_nodes() {
    with_seeds(5, |sim| {
        let mut sim = sim.form_cluster(3);
        // Node 2 takes a slot from node 1 while node 1 is isolated.
        sim.partition.insert(1);
        sim.run(100);
        let cluster = &mut sim.nodes[2].cluster;
        cluster.del_slots([6000]).expect("node 1 owns the slot");
        cluster.add_slots([6000]).expect("slot is unassigned");
        cluster.bump_epoch_command();
        sim.flush(2);
        sim.run(1000);
        sim.partition.clear();
        sim.run_until(20_000, Simulation::has_converged);
        let owner = sim.nodes[1].cluster.owner(6000).expect("slot has an owner");
        let owner = sim.nodes[1].cluster.node(owner).id;
        assert_eq!(owner, sim.nodes[2].cluster.myself().id);
        let lost = &sim.nodes[1].lost_slots;
        assert_eq!(lost.len(), 1, "node 1 has to drop the keys of the slot it lost");
        assert_eq!(lost[0].ranges(), [(6000, 6000)]);
    });
}

#[test]
fn setslot_moves_a_slot() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        let ids: Vec<String> =
            sim.nodes.iter().map(|node| node.cluster.myself().id.to_string()).collect();
        let id = |node: usize| ids[node].as_bytes();
        let action = |sim: &mut Simulation, node: usize, action, keys| {
            let result = sim.nodes[node].cluster.set_slot(100, action, keys);
            sim.flush(node);
            result
        };
        assert_eq!(
            action(&mut sim, 1, SetSlot::Migrating(id(2)), 0),
            Err(AdminError::NotOwner(100))
        );
        assert_eq!(
            action(&mut sim, 0, SetSlot::Importing(id(1)), 0),
            Err(AdminError::AlreadyOwner(100))
        );
        action(&mut sim, 2, SetSlot::Importing(id(0)), 0).expect("importing");
        action(&mut sim, 0, SetSlot::Migrating(id(2)), 3).expect("migrating");
        assert_eq!(action(&mut sim, 0, SetSlot::Node(id(2)), 3), Err(AdminError::SlotHasKeys(100)));
        let text = sim.nodes[0].cluster.nodes_conf().to_text();
        assert!(text.contains(&format!(" [100->-{}]", ids[2])), "{text}");
        action(&mut sim, 2, SetSlot::Node(id(2)), 3).expect("the target first");
        action(&mut sim, 0, SetSlot::Node(id(2)), 0).expect("then the source");
        sim.run_until(10_000, Simulation::has_converged);
        for node in &sim.nodes {
            let owner = node.cluster.owner(100).expect("slot has an owner");
            assert_eq!(node.cluster.node(owner).id.as_str(), ids[2]);
            assert!(node.cluster.migrating().is_empty() && node.cluster.importing().is_empty());
        }
    });
}

#[test]
fn hard_reset_changes_the_node_id() {
    with_seeds(3, |sim| {
        let mut sim = sim.form_cluster(3);
        let before = sim.nodes[2].cluster.myself().id;
        let now = sim.now;
        sim.nodes[2].cluster.reset(now, true, false).expect("no keys");
        sim.flush(2);
        assert_ne!(sim.nodes[2].cluster.myself().id, before);
        assert_eq!(sim.nodes[2].cluster.nodes().count(), 1);
        sim.run(10_000);
        // The other nodes found a different ID at the known address, so the old node is gone
        // permanently.
        let cluster = &sim.nodes[0].cluster;
        let old = cluster.node(cluster.find(&before).expect("still in the table"));
        assert!(old.has_flag(crate::message::NodeFlags::NOADDR));
        assert!(!cluster.is_ok());
        sim.meet(0, 2);
        sim.run(5000);
        assert!(sim.knows(0, 2) && sim.knows(2, 1));
    });
}

#[test]
fn admin_errors_match_valkey() {
    with_seeds(1, |sim| {
        let mut sim = sim.form_cluster(2);
        let me = sim.nodes[0].cluster.myself().id.to_string();
        let now = sim.now;
        let cluster = &mut sim.nodes[0].cluster;
        let check = |result: Result<(), AdminError>, text: &str| {
            assert_eq!(result.expect_err("refused").to_string(), text);
        };
        check(cluster.add_slots([3]), "ERR Slot 3 is already busy");
        check(cluster.forget(now, me.as_bytes()), "ERR I tried hard but I can't forget myself...");
        check(cluster.forget(now, b"nobody"), "ERR Unknown node nobody");
        check(cluster.set_config_epoch(-1), "ERR Invalid config epoch specified: -1");
        check(
            cluster.set_config_epoch(7),
            "ERR The user can assign a config epoch only when the node does not know any other \
             node.",
        );
        check(
            cluster.reset(now, false, true),
            "ERR CLUSTER RESET can't be called with master nodes containing keys",
        );
        cluster.del_slots([1, 2]).expect("ours");
        check(cluster.del_slots([1]), "ERR Slot 1 is already unassigned");
        check(cluster.add_slots([1, 2, 1]), "ERR Slot 1 specified multiple times");
        assert_eq!(cluster.owner(1), None, "a rejected command changes nothing");
    });
}

/// Random operations break no invariant, and the nodes find each other again afterwards.
#[test]
fn nodes_survive_random_commands_partitions_and_restarts() {
    with_seeds(6, |sim| {
        let mut sim = sim.form_cluster(4);
        for _ in 0..60 {
            sim.disconnect_percent = sim.rng.random_range(0..10);
            let node = sim.rng.random_range(0..4);
            let other = sim.rng.random_range(0..4);
            let slot = sim.rng.random_range(0..16384);
            let now = sim.now;
            let id = sim.nodes[other].cluster.myself().id.to_string();
            let id = id.as_bytes();
            let kind = sim.rng.random_range(0..9);
            if !sim.nodes[node].alive {
                sim.restart(node);
                continue;
            }
            let cluster = &mut sim.nodes[node].cluster;
            // Rejected commands are part of the test.
            let _ = match kind {
                0 => cluster.del_slots([slot]),
                1 => cluster.add_slots([slot]),
                2 => cluster.set_slot(slot, SetSlot::Importing(id), 0),
                3 => cluster.set_slot(slot, SetSlot::Migrating(id), 0),
                4 => cluster.set_slot(slot, SetSlot::Node(id), 0),
                5 => {
                    cluster.bump_epoch_command();
                    Ok(())
                }
                6 => cluster.reset(now, false, false),
                7 if sim.live_nodes().count() > 2 => {
                    sim.kill(node);
                    Ok(())
                }
                _ => {
                    sim.partition =
                        if sim.partition.is_empty() { [node].into() } else { [].into() };
                    Ok(())
                }
            };
            if sim.nodes[node].alive {
                sim.flush(node);
            }
            let first = sim.live_nodes().next().expect("at least two nodes are alive");
            sim.meet(first, other);
            let time = sim.rng.random_range(0..3000);
            sim.run(time);
        }
        sim.disconnect_percent = 0;
        sim.partition.clear();
        for node in 0..4 {
            if !sim.nodes[node].alive {
                sim.restart(node);
            }
        }
        for (from, to) in [(0, 1), (0, 2), (0, 3)] {
            sim.meet(from, to);
        }
        sim.run_until(120_000, |sim| {
            (0..4).all(|observer| (0..4).all(|node| sim.knows(observer, node)))
        });
    });
}

/// A replica advertises the slots of its primary, so no other node would learn of its own.
#[test]
fn replica_cannot_add_slots() {
    with_seeds(1, |sim| {
        let mut sim = sim.form_cluster(2);
        sim.nodes[1].cluster.del_slots(0..16384).expect("assigned");
        sim.replicate_from(1, 0);
        let result = sim.nodes[1].cluster.add_slots([7]);
        assert_eq!(result, Err(AdminError::AddSlotsToReplica));
    });
}

#[test]
fn restart_restores_the_saved_state() {
    with_seeds(2, |sim| {
        let sim = sim.form_cluster(3);
        let before = &sim.nodes[1];
        let conf = before.cluster.nodes_conf();
        let settings = before.cluster.settings().clone();
        let loaded = Cluster::load(&conf, Arc::clone(&settings), 1, sim.now);
        let after = loaded.nodes_conf();
        assert_eq!((after.current_epoch, after.nodes.len()), (conf.current_epoch, 3));
        for (old, new) in conf.nodes.iter().zip(&after.nodes) {
            assert_eq!((old.id, old.shard, &old.slots), (new.id, new.shard, &new.slots));
            assert_eq!(old.address, new.address);
        }
        assert_eq!(loaded.myself().id, before.cluster.myself().id);
    });
}

/// This happens when all pods of a cluster are recreated at once.
#[test]
fn nodes_reconnect_by_hostname_after_all_addresses_change() {
    with_seeds(5, |mut sim| {
        for node in 0..4 {
            sim.add_node(|settings| {
                settings.announce.client.hostname = format!("node-{node}.example")
            });
        }
        (1..4).for_each(|node| sim.meet(0, node));
        sim.run(4000);
        for node in 0..4 {
            sim.add_slots(node, node as u16 * 4096, node as u16 * 4096 + 4095);
        }
        sim.run(8000);
        sim.assert_ok(&[0, 1, 2, 3]);
        (0..4).for_each(|node| sim.kill(node));
        for node in 0..4 {
            sim.set_ip(node, &format!("10.0.0.{node}"));
            sim.restart(node);
        }
        sim.run_until(20_000, |sim| {
            let knows = |observer: usize, node: usize| {
                let id = sim.nodes[node].cluster.myself().id;
                let cluster = &sim.nodes[observer].cluster;
                let known = cluster.find(&id).map(|key| cluster.node(key).address.ip.clone());
                observer == node || known == Some(format!("10.0.0.{node}"))
            };
            sim.nodes.iter().all(|node| node.cluster.is_ok())
                && (0..16).all(|pair| knows(pair / 4, pair % 4))
        });
    });
}

#[test]
fn a_sender_cannot_make_others_forget_it() {
    with_seeds(1, |sim| {
        let mut sim = sim.form_cluster(3);
        let ids = [1, 2].map(|node| sim.nodes[node].cluster.myself().id);
        let cluster = &mut sim.nodes[0].cluster;
        let sender = cluster.find(&ids[0]).expect("the node is known");
        let extensions = ids.map(|node| Extension::ForgottenNode { node, ttl: 60 });
        cluster.process_extensions(sender, &extensions);
        assert_eq!(ids.map(|id| cluster.find(&id).is_some()), [true, false]);
    });
}

#[test]
fn primary_lookup_ends_if_the_chain_leads_into_a_cycle() {
    with_seeds(1, |sim| {
        let mut sim = sim.form_cluster(3);
        let cluster = &mut sim.nodes[0].cluster;
        let keys: Vec<_> = cluster.nodes().map(|(key, _)| key).collect();
        for (replica, primary) in [(0, 1), (1, 2), (2, 1)] {
            cluster.node_mut(keys[replica]).replica_of = Some(keys[primary]);
        }
        assert!(keys[1..].contains(&cluster.primary_of(keys[0])));
    });
}

/// Regression test: a new node closed the link, and the publisher lost its queued messages.
#[test]
fn light_message_of_an_unknown_node_leaves_its_link_open() {
    with_seeds(1, |mut sim| {
        let [old, new] = [(); 2].map(|()| sim.add_node(|_| {}));
        let body = Body::Publish { sharded: false, channel: b"c".into(), message: b"m".into() };
        let full = sim.nodes[old].cluster.build_message(body.clone());
        let light = Message { header: None, body };
        let cluster = &mut sim.nodes[new].cluster;
        for (messages, stays_open) in [([&full, &light], true), ([&light, &full], false)] {
            let link = cluster.on_accepted(1, "10.0.0.1".into(), "10.0.0.2".into());
            messages.into_iter().for_each(|message| cluster.on_message(1, link, 0, message));
            assert_eq!(cluster.link(link).is_some(), stays_open);
        }
        assert!(!cluster.outputs.iter().any(|it| matches!(it, Output::Publish { .. })));
    });
}

#[test]
fn repeated_meet_keeps_the_links() {
    with_seeds(5, |sim| {
        let mut sim = sim.form_cluster(3);
        let links = |sim: &Simulation| {
            let peers = sim.nodes.iter().flat_map(|node| node.cluster.nodes());
            Vec::from_iter(peers.map(|(_, peer)| (peer.link, peer.inbound)))
        };
        let before = links(&sim);
        sim.meet(0, 1);
        sim.meet(2, 0);
        sim.run(3000);
        assert_eq!(links(&sim), before);
    });
}
