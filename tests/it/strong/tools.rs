//! `tsubame cluster` and `tsubame backup` with a strongly consistent cluster.

use super::Cluster;
use crate::backup::{Storage, data};
use crate::cluster::nodes::call_node;
use crate::support::{Server, wait_until};
use crate::tools::cluster::{address, addresses, fail, succeed};

#[test]
#[ignore = "slow"]
fn cluster_tool_checks_the_affected_shards_before_any_change() {
    // The first shard has the nodes 0, 2 and 4, and the second one has 1 and 3.
    let cluster = Cluster::start(2, 5, "");
    let nodes = &cluster.nodes;
    fail(&format!("resize --replicas 1 {}", addresses(&nodes[2..4])), "at least 3 nodes");
    fail(&format!("resize --replicas 0 {}", addresses(&nodes[2..])), "needs 2 nodes");
    assert_eq!([0, 1].map(|node| cluster.info(node, "shard_state")), ["serving"; 2]);

    assert_eq!(cluster.call(0, "CLUSTER CONSISTENCY COPIES 3"), "+OK");
    fail(&format!("failover {0} {0}", address(&nodes[1])), "needs 3 nodes");
    succeed(&format!("failover {0} {0}", address(&nodes[0])));
    cluster.wait_for_primary(&[2, 4]);
}

#[test]
fn restored_backup_is_on_every_copy() {
    let source =
        Server::start(&["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"]);
    let storage = Storage::directory();
    for line in ["DEBUG POPULATE 100", "HSET hash field value", "EXPIRE hash 10000"] {
        call_node(&source, line);
    }
    storage.succeed(&format!("create URL --from {}", address(&source)));
    let cluster = Cluster::start(1, 3, "");
    storage.succeed(&format!("restore URL --to {}", address(&cluster.nodes[1])));
    let digest = call_node(&source, "DEBUG DIGEST");
    (0..3).for_each(|node| assert_eq!(cluster.call(node, "DEBUG DIGEST"), digest));
    assert_eq!(data(&[&cluster.nodes[0]]), data(&[&source]));
}

/// The primary cannot list its functions before it has the new replica.
#[test]
#[ignore = "slow"]
fn replica_can_be_added_to_a_shard_that_cannot_commit() {
    let secret = "0123456789abcdef0123456789abcdef";
    let mut cluster = Cluster::start(1, 3, &format!("--cluster-bus-secret {secret}"));
    assert_eq!(cluster.call(0, "CLUSTER SHARE USERS"), "+OK");
    for line in ["DEBUG SET-ACTIVE-EXPIRE 0", "SET key value PX 1", "CLUSTER CONSISTENCY COPIES 4"]
    {
        assert_eq!(cluster.call(0, line), "+OK");
    }
    cluster.wait_for_info(0, "shard_state", "too-few-copies");
    // The deletion of the expired key cannot commit.
    let mut reader = cluster.nodes[0].client();
    reader.send(&["GET", "key"]).expect("sent");
    wait_until("the key is deleted", || cluster.call(0, "INFO stats").contains("expired_keys:1"));
    cluster.nodes.push(Server::start(&[
        "--cluster-enabled",
        "yes",
        "--cluster-bus-secret",
        secret,
    ]));
    let [seed, new] = [0, 3].map(|node| address(&cluster.nodes[node]));
    let plan = succeed(&format!("add-node {seed} {new} --shards 0"));
    assert!(!plan.to_string().contains("\"copy\""), "{plan}");
    assert_eq!(cluster.call(0, "GET key"), "$-1");
}
