//! Elections, restarts, and the loss of copies.

use rustix::process::Signal;

use super::Cluster;
use crate::support::wait_until;
use crate::tools::cluster::{address, finish, spawn};

#[test]
#[ignore = "slow"]
fn restarted_primary_without_data_does_not_replace_the_replicas() {
    let mut cluster = Cluster::start(1, 3, "");
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    cluster.nodes[0].kill();
    cluster.start_again(0);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[1, 2]), "GET key"), "\"value\"");
    cluster.wait_until_in_sync();
    assert_eq!(cluster.call(0, "CLUSTER FAILOVER"), "+OK");
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0]), "GET key"), "\"value\"");
}

#[test]
fn replicas_get_every_write_and_recover_from_a_command_that_fails() {
    let cluster = Cluster::start(1, 3, "");
    let script = "redis.set_repl(redis.REPL_NONE);redis.call('SET',KEYS[1],1)";
    assert_eq!(cluster.call(0, &format!("EVAL {script} 1 key")), "$-1");
    assert_eq!(cluster.call(1, "DBSIZE"), ":1");
    assert_eq!(cluster.call(0, "DEBUG REPLICATE LPUSH key a"), "+OK");
    cluster.wait_for_reply(0, "SET other 1", "+OK");
    wait_until("the replica logs the failure", || cluster.nodes[1].log().contains("stopped at"));
    assert!(!cluster.nodes[1].log().contains("replica-on-unsupported-command"));
}

/// Writes a key, stops all nodes with `signal`, and starts them again.
fn restart_all(options: &str, signal: Signal) -> Cluster {
    let mut cluster = Cluster::start(1, 3, options);
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    cluster.nodes.iter().for_each(|node| node.signal(signal));
    wait_until("all nodes exit", || cluster.nodes.iter_mut().all(|node| node.has_exited()));
    (0..3).for_each(|node| cluster.start_again(node));
    cluster
}

#[test]
fn shard_survives_a_crash_of_all_nodes_with_fsync() {
    let cluster = restart_all("--appendonly yes --appendfsync always", Signal::KILL);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 1, 2]), "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn shard_survives_a_clean_shutdown_of_all_nodes() {
    let cluster = restart_all("--shutdown-on-sigterm save", Signal::TERM);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 1, 2]), "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn shard_without_a_complete_copy_stays_down_until_the_loss_is_accepted() {
    let cluster = restart_all("--appendonly yes", Signal::KILL);
    cluster.wait_for_info(0, "shard_state", "down");
    cluster.wait_for_info(0, "state", "ok");
    // The command waits for longer than an election would take.
    cluster.assert_refused(0, "GET key", "CLUSTERDOWN The shard has no primary");
    cluster.assert_refused(0, "CLUSTER CONSISTENCY ASYNC", "is down");
    (1..3).for_each(|node| cluster.wait_for_info(node, "shard_state", "out-of-sync"));
    let primary = address(&cluster.nodes[0]);
    let status = finish(spawn(&format!("status {primary}")));
    assert_eq!(status["consistency"]["shards"][0]["in_sync"].to_string(), "[]");
    let problems = status["problems"].to_string();
    assert!(
        problems.contains(&format!("{primary} is degraded: its primary has restarted")),
        "{problems}"
    );
    assert!(!problems.contains(&format!("{primary} is not replicating")), "{problems}");
    assert_eq!(cluster.call(0, "CLUSTER CONSISTENCY ACCEPT-LOSS"), "+OK");
    cluster.wait_until_in_sync();
    assert_eq!(cluster.call(0, "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn too_few_copies_refuse_writes_and_keep_the_last_replica_eligible() {
    let mut cluster = Cluster::start(1, 3, "--cluster-copies-min 3 --appendonly yes");
    assert_eq!(cluster.call(0, "SET key old"), "+OK");
    cluster.nodes[2].signal(Signal::TERM);
    cluster.wait_for_info(0, "shard_state", "too-few-copies");
    // An eviction could not commit, so the reads below would wait for it.
    assert_eq!(cluster.call(0, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), "+OK");
    cluster.assert_refused(0, "SET key new", "NOREPLICAS");
    assert_eq!([cluster.call(0, "GET key"), cluster.call(0, "DBSIZE")], ["\"old\"", ":1"]);
    for node in &mut cluster.nodes[..2] {
        node.kill();
        std::fs::remove_dir_all(node.dir().join("appendonlydir")).expect("the AOF exists");
    }
    wait_until("the replica exits", || cluster.nodes[2].has_exited());
    (0..3).for_each(|node| cluster.start_again(node));
    assert_eq!(cluster.call(cluster.wait_for_primary(&[2]), "GET key"), "\"old\"");
}

#[test]
fn leader_without_a_majority_is_not_reported() {
    let mut cluster = Cluster::start(1, 3, "");
    let mut leader = None;
    wait_until("a node is the leader", || {
        leader = (0..3).find(|node| cluster.info(*node, "metadata_leader") == "1");
        leader.is_some()
    });
    cluster.nodes.swap(0, leader.expect("a leader"));
    cluster.nodes.truncate(1);
    cluster.wait_for_info(0, "metadata_leader", "0");
}

/// Regression test: the refusal was not recognized, so a failover waited twice as long.
#[test]
fn ended_process_is_distinguished_from_a_silent_one() {
    let mut cluster = Cluster::start(1, 3, "--cluster-bus-secret the-bus-secret-of-this-test");
    cluster.nodes[2].kill();
    wait_until("the refusal is reported", || {
        cluster.call(0, "CLUSTER SHARE USERS").contains("refuses connections")
    });
}
