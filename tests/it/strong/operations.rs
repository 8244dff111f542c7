//! Switching the mode, moving slots and managing voters.

use std::path::Path;

use super::Cluster;
use crate::admin::http::http_request;
use crate::cluster::nodes::{call_node, node_text};
use crate::support::{Server, free_port, valkey, wait_until};

#[test]
fn running_cluster_switches_its_mode_in_both_directions() {
    let cluster = Cluster::form(2, 4, "");
    cluster.wait_for_reply(0, "SET b 1", "+OK");
    assert_eq!(cluster.info(0, "consistency"), "");
    cluster.wait_for_reply(3, "CLUSTER CONSISTENCY STRONG", "+OK");
    cluster.wait_until_in_sync();
    assert_eq!(cluster.call(2, "CLUSTER FAILOVER"), "+OK");
    assert_eq!(cluster.call(cluster.wait_for_primary(&[2]), "INCR b"), ":2");
    assert_eq!(cluster.call(1, "CLUSTER CONSISTENCY ASYNC"), "+OK");
    (0..4).for_each(|node| cluster.wait_for_info(node, "consistency", "async"));
    cluster.nodes[0].while_stopped(|| assert_eq!(cluster.call(2, "INCR b"), ":3"));
    assert_eq!(cluster.call(0, "CLUSTER FAILOVER"), "+OK");
    cluster.wait_for_reply(0, "GET b", "\"3\"");
}

#[test]
#[ignore = "slow"]
fn halted_replicas_synchronize_after_the_switch() {
    let cluster = Cluster::form(1, 3, "");
    cluster.wait_for_reply(0, "SET key 1", "+OK");
    let wait_for_replicas = |text: &str| {
        wait_until(text, || {
            (1..3).all(|node| cluster.call(node, "INFO replication").contains(text))
        });
    };
    wait_for_replicas("master_link_status:up");
    assert_eq!(cluster.call(0, "DEBUG REPLICATE NOSUCH key"), "+OK");
    wait_for_replicas("replica_promotion_blocker:halted");
    cluster.wait_for_reply(0, "CLUSTER CONSISTENCY STRONG", "+OK");
    cluster.wait_until_in_sync();
    assert_eq!(cluster.call(0, "INCR key"), ":2");
}

#[test]
fn unsafe_commands_are_refused_with_a_reason() {
    let cluster = Cluster::start(1, 3, "--replica-read-only no");
    let unsafe_reason = "could lose acknowledged writes";
    for (node, line, reason) in [
        (1, "CLUSTER FAILOVER TAKEOVER", unsafe_reason),
        (0, "CLUSTER SETSLOT 0 STABLE", unsafe_reason),
        (0, "CLUSTER DELSLOTS 0", unsafe_reason),
        (0, "CLUSTER FLUSHSLOTS", unsafe_reason),
        (0, "MIGRATE 127.0.0.1 1 key 0 100", unsafe_reason),
        (1, "DEBUG RELOAD NOSAVE", unsafe_reason),
        (1, "FLUSHALL", "READONLY"),
        (1, "CLUSTER RESET", "is a voter"),
        (0, &format!("CLUSTER FORGET {}", cluster.id(1)), "is a voter"),
        (1, "CLUSTER CONSISTENCY ACCEPT-LOSS", "is running"),
        (1, "CLUSTER CONSISTENCY RESET-VOTERS", "is available"),
        (1, &format!("CLUSTER CONSISTENCY VOTERS {}", cluster.id(1)), "three or five"),
        (1, "CLUSTER CONSISTENCY VOTERS a b c", "Unknown node"),
        (1, "CLUSTER CONSISTENCY COPIES 0", "between 1 and 16"),
    ] {
        cluster.assert_refused(node, line, reason);
    }
}

#[test]
#[ignore = "slow"]
fn slots_move_to_a_new_shard_and_survive_its_failover() {
    let mut cluster = Cluster::start(1, 3, "");
    assert_eq!(cluster.call(0, "SET b value"), "+OK");
    let (target, replica) = (cluster.add_node(), cluster.add_node());
    cluster.replicate(replica, target);
    cluster.wait_for_info(target, "shard_copies", "2");
    let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3310 NODE {}", cluster.id(target));
    cluster.wait_for_reply(0, &line, "+OK");
    cluster.wait_for_reply(0, "GET b", "-MOVED");
    cluster.nodes[target].kill();
    cluster.start_again(target);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[replica]), "GET b"), "\"value\"");
    cluster.wait_for_reply(1, "DBSIZE", ":0");
}

#[test]
#[ignore = "slow"]
fn shard_serves_without_the_voters_and_they_can_be_replaced() {
    let mut cluster = Cluster::start(1, 3, "");
    let lost = [cluster.add_node(), cluster.add_node()].map(|node| cluster.id(node));
    cluster.wait_until_in_sync();
    let line = format!("CLUSTER CONSISTENCY VOTERS {} {}", cluster.id(1), lost.join(" "));
    cluster.wait_for_reply(0, &line, "+OK");
    cluster.nodes.truncate(3);
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    cluster.assert_refused(2, "CLUSTER CONSISTENCY RESET-VOTERS", "CLUSTER FORGET");
    lost.iter().for_each(|id| cluster.wait_for_reply(2, &format!("CLUSTER FORGET {id}"), "+OK"));
    assert_eq!(cluster.call(2, "CLUSTER CONSISTENCY RESET-VOTERS"), "+OK");
    wait_until("the remaining nodes are the voters", || {
        (0..3).all(|node| cluster.info(1, "voters").contains(&cluster.id(node)))
    });
    assert_eq!(cluster.call(1, "CLUSTER FAILOVER"), "+OK");
    assert_eq!(cluster.call(cluster.wait_for_primary(&[1]), "GET key"), "\"value\"");
}

#[test]
#[ignore = "needs valkey-server"]
fn valkey_node_cannot_join() {
    let binary = valkey();
    let cluster = Cluster::start(1, 3, "");
    let valkey = Server::start_binary(Path::new(&binary), &["--cluster-enabled", "yes"]);
    let id = node_text(&valkey, "CLUSTER MYID");
    // In the default mode, this claim would win the slot of the key `b`.
    for line in ["CLUSTER SET-CONFIG-EPOCH 1000", "CLUSTER ADDSLOTS 3300"] {
        assert_eq!(call_node(&valkey, line), "+OK");
    }
    let meet = |from: &Server, to: &Server| {
        assert_eq!(call_node(from, &format!("CLUSTER MEET 127.0.0.1 {}", to.port)), "+OK");
    };
    meet(&valkey, &cluster.nodes[0]);
    meet(&cluster.nodes[1], &valkey);
    for node in &cluster.nodes[..2] {
        wait_until("the node is refused", || node.log().contains(&format!("Refusing node {id}")));
        assert!(!node_text(node, "CLUSTER NODES").contains(&id));
    }
    assert_eq!(cluster.call(0, "SET b 1"), "+OK");
}

/// The nodes have no persistence, so each restart loses one copy.
#[test]
#[ignore = "slow"]
fn rolling_restart_that_waits_for_readiness_keeps_the_data() {
    let mut cluster = Cluster::start(1, 3, "--shutdown-on-sigterm failover");
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    for node in (0..3).rev() {
        let port = free_port();
        let admin = ["--admin-port".to_owned(), port.to_string()];
        let options: Vec<&str> = cluster.options.iter().chain(&admin).map(|it| &**it).collect();
        cluster.nodes[node].restart(&options);
        wait_until("the node is ready", || {
            let response = http_request(port, "GET", "/ready", &[("Host", "localhost")], "");
            response.is_ok_and(|response| response.status == 200)
        });
        assert_eq!(cluster.info(node, "shard_state"), "in-sync");
    }
    assert_eq!(cluster.call(cluster.wait_for_primary(&[1, 2]), "GET key"), "\"value\"");
}
