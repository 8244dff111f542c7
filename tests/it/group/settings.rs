//! The settings that a failover must not undo.

use super::Group;
use crate::support::{Server, wait_until};
use crate::tools::cluster::{address, fail, finish, spawn, succeed};

const SETTINGS: [(&str, &str); 2] = [("database-limits", "0 evict none"), ("change-feed", "log")];

#[test]
fn limits_and_feeds_change_only_if_shared_and_then_survive_a_failover() {
    let mut group = Group::start("--maxmemory-policy allkeys-lru");
    for (name, value) in SETTINGS {
        let set = |node: usize| group.nodes[node].client().call(&["CONFIG", "SET", name, value]);
        let remedy = format!("CLUSTER SHARE CONFIG {name}");
        for refusal in [set(0), set(1)].map(|reply| reply.to_string()) {
            assert!(refusal.starts_with("-ERR") && refusal.contains(&remedy), "{refusal}");
        }
        assert_eq!(group.call(0, &format!("CONFIG GET {name}")), format!(r#"["{name}", ""]"#));
        assert_eq!(group.call(0, &remedy), "+OK");
        assert_eq!(set(0).to_string(), "+OK");
    }
    // A new member has neither setting until it has joined.
    let new = group.add_node();
    assert_eq!(group.call(new, "CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    let [old, added] = [0, new].map(|node| address(&group.nodes[node]));
    succeed(&format!("add-node {old} {added}"));
    succeed(&format!("failover {old} {old} --to {added}"));
    assert_eq!(group.wait_for_primary(&[1, 2, new]), new);
    assert!(group.call(new, "INFO memory").contains("maxmemory_policy:noeviction"));
    assert_eq!(group.call(new, "SET user Ada"), "+OK");
    wait_until("the feed has the change", || group.call(new, "XRANGE log - +").contains("Ada"));
}

#[test]
fn only_the_tool_refuses_a_failover_to_a_member_without_the_protection() {
    let mut group = Group::start("--maxmemory-policy allkeys-lru --shutdown-on-sigterm failover");
    group.restart_with(1, "--database-limits 0 evict none");
    group.wait_until_in_sync();
    let [first, protected] = [0, 1].map(|node| address(&group.nodes[node]));
    succeed(&format!("failover {first} {first} --to {protected}"));
    for text in ["lacks the protection", "CLUSTER FAILOVER"] {
        fail(&format!("failover {first} {protected}"), text);
    }
    group.wait_until_in_sync();
    group.restart_with(1, "");
    group.wait_for_primary(&[0, 2]);
}

#[test]
fn policy_counts_as_protection_beside_eviction_rules() {
    let mut group = Group::start("--maxmemory-policy allkeys-lru --database-limits 0 evict none");
    let first = address(&group.nodes[0]);
    assert_eq!(group.call(1, "CONFIG SET maxmemory-policy noeviction"), "+OK");
    let problems = finish(spawn(&format!("status {first}")))["problems"].to_string();
    assert!(problems.contains("has the policy"), "{problems}");
    // The shared policy would replace the default of the new member, which evicts nothing.
    assert_eq!(group.call(0, "CLUSTER SHARE CONFIG maxmemory-policy"), "+OK");
    let new = group.add_node();
    fail(&format!("add-node {first} {}", address(&group.nodes[new])), "lacks the protection");
}

/// Regression test: a group never shared its users if a setting had been shared before them.
#[test]
fn setting_is_shared_only_after_the_users() {
    // Different users keep the primary from sharing its own.
    let nodes = [0, 1, 2].map(|number| {
        let node = Server::start(&[]);
        let users = format!("user u{number} off\n");
        std::fs::write(node.dir().join("users.acl"), users).expect("the directory exists");
        node
    });
    let group = Group::convert(nodes.into(), "--aclfile users.acl");
    let primary = group.wait_for_primary(&[0, 1, 2]);
    let share = || group.call(primary, "CLUSTER SHARE CONFIG change-feed");
    wait_until("the cause is reported", || {
        let reply = share();
        assert_ne!(reply, "+OK");
        reply.contains("Sharing would remove")
    });
    (0..3).for_each(|node| _ = group.call(node, "ACL DELUSER u0 u1 u2"));
    wait_until("the setting is shared", || share() == "+OK");
    assert_eq!(group.info(primary, "shared_users"), "1");
}

#[test]
fn replica_accepts_the_settings_that_a_group_checks() {
    let group = Group::start("");
    let replica = (group.wait_for_primary(&[0, 1, 2]) + 1) % 3;
    wait_until("it replicates", || group.call(replica, "ROLE").contains("connected"));
    assert_eq!(group.call(replica, "CONFIG SET cluster-replica-no-failover yes"), "+OK");
    let refusal = group.call(replica, "CONFIG SET cluster-replica-no-failover if-empty");
    assert!(refusal.contains("not supported with group-name"), "{refusal}");
}
