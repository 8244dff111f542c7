//! Definitions when nodes join or leave a cluster, and when two clusters meet.

use tsubame_storage::keyspace::key_slot;

use super::cluster::{CREATE, add_primary, form, move_slot_by_keys, wait_for_owner};
use super::{keys, run};
use crate::strong::Cluster;
use crate::support::commands::{assert_replies, call};
use crate::support::wait_until;

const OTHER: &str = "FT.CREATE t SCHEMA g TAG";

/// Returns a node that knows no other one, and serves a range of slots.
fn lone_node(slots: &str) -> Cluster {
    let mut cluster = Cluster::form(0, 0, "--cluster-require-full-coverage no");
    cluster.add_node();
    assert_eq!(cluster.call(0, &format!("CLUSTER ADDSLOTSRANGE {slots}")), "+OK");
    cluster.wait_for_info(0, "state", "ok");
    cluster
}

/// Joins two clusters of one node each.
fn meet(mut cluster: Cluster, other: Cluster) -> Cluster {
    // With equal epochs, the resolution of the collision could overtake a later claim.
    assert_eq!(other.call(0, "CLUSTER SET-CONFIG-EPOCH 1"), "+OK");
    assert_eq!(other.call(0, &format!("CLUSTER MEET 127.0.0.1 {}", cluster.nodes[0].port)), "+OK");
    cluster.nodes.extend(other.nodes);
    for node in 0..2 {
        cluster.wait_for_reply(node, &format!("CLUSTER REPLICAS {}", cluster.id(1 - node)), "[");
        cluster.wait_for_info(node, "slots_assigned", "16384");
    }
    cluster
}

fn start_moving_all_slots(cluster: &Cluster) {
    let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 16383 NODE {}", cluster.id(1));
    cluster.wait_for_reply(0, &line, "+OK");
}

#[test]
fn clusters_that_meet_keep_their_keys_and_their_older_definitions() {
    for first in 0..2 {
        let ours = lone_node("0 8191");
        let client = &mut ours.nodes[0].client();
        run(client, &["HSET d:{b} g x", CREATE, "FT.CREATE j SCHEMA g TAG", "FT.DICTADD d a"]);
        run(client, &["FT.CREATE k SCHEMA g TAG"]);
        let theirs = lone_node("8192 16383");
        let other = &mut theirs.nodes[0].client();
        run(other, &["HSET d:{a} g x", OTHER, "FT.ALIASADD a t", "FT.CREATE l SCHEMA g TAG"]);
        run(other, &["FT.CREATE i PREFIX 1 e: SCHEMA g TAG", "FT.DICTADD d b", "FT.DICTDEL d b"]);
        run(other, &["FT.CREATE j SCHEMA g TAG"]);
        run(other, &["FT.CREATE k SCHEMA g TAG", "FT.DROPINDEX k"]);
        let cluster = meet(ours, theirs);
        for node in [first, 1 - first] {
            let client = &mut cluster.nodes[node].client();
            assert_replies(
                client,
                &[("FT._LIST", "[+i, +j, +k, +l, +t]"), ("FT.DICTDUMP d", r#"["a"]"#)],
            );
        }
        run(other, &["FT.DROPINDEX j"]);
        assert_eq!(keys(other, "*"), "d:{a} d:{b}");
    }
}

#[test]
fn node_that_takes_all_slots_keeps_the_keys_and_definitions_of_their_owner() {
    for (definition, expected) in [("PING", "[]"), (CREATE, "[+i]")] {
        let (ours, theirs) = (form(1, 1, ""), form(1, 1, ""));
        let (source, target) = (&mut ours.nodes[0].client(), &mut theirs.nodes[0].client());
        // The nodes exchange nothing outside the migration.
        let refuse = "ACL SETUSER default -ft._catalog";
        run(source, &["HSET d:1 g x", definition, refuse]);
        run(target, &[CREATE, "FT.DROPINDEX i", "CLUSTER FLUSHSLOTS", refuse]);
        let cluster = meet(ours, theirs);
        start_moving_all_slots(&cluster);
        wait_for_owner(&cluster, 1);
        assert_replies(target, &[("FT._LIST", expected), ("DBSIZE", ":1")]);
    }
}

#[test]
fn definitions_from_before_and_during_a_migration_reach_the_log_of_its_target() {
    let mut cluster = form(1, 1, "--appendonly yes --appendfsync always");
    let (new, source) = (add_primary(&mut cluster), &mut cluster.nodes[0].client());
    run(source, &[CREATE, "HSET d:1 g x", "DEBUG SLOTMIGRATION PREVENT-PAUSE 1"]);
    start_moving_all_slots(&cluster);
    wait_until("the keys are copied", || {
        call(source, "CLUSTER GETSLOTMIGRATIONS").contains("waiting-to-pause")
    });
    run(source, &[OTHER, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0"]);
    wait_for_owner(&cluster, new);
    for index in ["i", "t"] {
        assert_eq!(cluster.call(new, &format!("FT.SEARCH {index} * LIMIT 0 0")), "[:1]");
    }
    assert_eq!(cluster.call(new, "HSET d:2 g x"), ":1");
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_again(new);
    cluster.wait_for_reply(new, "FT.SEARCH i * LIMIT 0 0", "[:2]");
    cluster.wait_for_reply(new, "FT.DROPINDEX t DD", "+OK");
    assert_eq!(cluster.call(new, "DBSIZE"), ":0");
}

#[test]
fn definition_follows_a_first_slot_that_moves_key_by_key() {
    let mut cluster = form(1, 1, "--cluster-node-timeout 60000");
    let (new, source) = (add_primary(&mut cluster), &mut cluster.nodes[0].client());
    let migrate = format!("MIGRATE 127.0.0.1 {} b 0 60000", cluster.nodes[new].port);
    run(source, &["HSET b g x"]);
    move_slot_by_keys(&cluster, new, || run(source, &[&migrate, OTHER]));
    assert_replies(source, &[("FT.SEARCH t * LIMIT 0 0", "[:1]"), ("FT.DROPINDEX t DD", "+OK")]);
    assert_eq!(cluster.call(new, "DBSIZE"), ":0");
}

#[test]
fn only_slot_takes_the_definitions_along_key_by_key() {
    let mut cluster = lone_node(&format!("{0} {0}", key_slot(b"b")));
    let (new, source) = (add_primary(&mut cluster), &mut cluster.nodes[0].client());
    run(source, &[CREATE, OTHER, "CONFIG SET cluster-allow-replica-migration no"]);
    let target = &mut cluster.nodes[new].client();
    run(target, &["ACL SETUSER default -ft._catalog -ft._merge"]);
    let line = format!("CLUSTER SETSLOT {} MIGRATING {}", key_slot(b"b"), cluster.id(new));
    cluster.wait_for_reply(0, &line, "-ERR Failed to send the search definitions");
    run(target, &["ACL SETUSER default +ft._merge"]);
    run(source, &["MULTI", &line]);
    assert!(call(source, "EXEC").contains("outside MULTI"));
    move_slot_by_keys(&cluster, new, || ());
    assert_eq!(cluster.call(new, "FT._LIST"), "[+i, +t]");
}

#[test]
fn node_brings_no_definitions_or_deletions_to_its_next_cluster() {
    let (mut old, new) = (form(1, 1, "--appendonly yes --appendfsync always"), form(1, 1, ""));
    run(&mut new.nodes[0].client(), &[CREATE]);
    run(&mut old.nodes[0].client(), &[CREATE, "FT.DROPINDEX i", OTHER, "CLUSTER RESET"]);
    old.nodes[0].kill();
    old.start_again(0);
    assert_eq!(old.call(0, &format!("CLUSTER MEET 127.0.0.1 {}", new.nodes[0].port)), "+OK");
    old.wait_for_info(0, "state", "ok");
    assert_eq!([&old, &new].map(|cluster| cluster.call(0, "FT._LIST")), ["[+i]"; 2]);
}

#[test]
fn flush_does_not_count_in_the_next_cluster_of_its_node() {
    for nodes in [1, 2] {
        let (old, new) = (form(1, nodes, ""), form(1, 1, ""));
        run(&mut new.nodes[0].client(), &[CREATE, "FT.CREATE t SCHEMA g TAG"]);
        let client = &mut old.nodes[0].client();
        run(client, &["FLUSHALL", "CLUSTER FLUSHSLOTS"]);
        run(client, &[&format!("CLUSTER MEET 127.0.0.1 {}", new.nodes[0].port)]);
        old.wait_for_info(0, "state", "ok");
        assert_eq!([&old, &new].map(|cluster| cluster.call(0, "FT._LIST")), ["[+i, +t]"; 2]);
    }
}

#[test]
fn reset_node_refuses_the_definitions_of_its_previous_cluster() {
    let cluster = form(2, 2, "");
    run(&mut cluster.nodes[0].client(), &[CREATE, "CLUSTER RESET"]);
    assert_eq!([1, 0].map(|node| cluster.call(node, "FT._LIST")), ["[+i]", "[]"]);
}

#[test]
fn cluster_takes_no_definitions_from_another_node_at_the_address_of_a_primary() {
    for reset in ["CLUSTER RESET HARD", "CLUSTER RESET SOFT"] {
        let cluster = form(2, 2, "");
        let (client, other) = (&mut cluster.nodes[0].client(), &mut cluster.nodes[1].client());
        run(client, &[CREATE]);
        // The command runs before node 0 can notice the reset.
        cluster.nodes[0].while_stopped(|| {
            client.send(&["FT._LIST"]).expect("the connection is open");
            run(other, &[reset, "CLUSTER ADDSLOTSRANGE 0 16383"]);
            cluster.wait_for_info(1, "state", "ok");
            run(other, &[CREATE, "FT.DROPINDEX i"]);
        });
        assert_eq!(client.read().expect("a reply").to_string(), "[+i]", "{reset}");
    }
}
