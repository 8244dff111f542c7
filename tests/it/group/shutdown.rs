//! Members that are killed during a shutdown, or after one was cancelled.

use rustix::process::Signal;

use super::{Group, send};
use crate::strong::Cluster;
use crate::support::{Server, wait_until};

const OPTIONS: &str = "--appendonly yes --appendfsync no --shutdown-on-sigterm save";

const LOST_INCARNATION: &str = "The loaded data may lack acknowledged writes";

/// Makes a snapshot take a second for each key, until the node restarts.
fn slow_down_saves(node: &Server) {
    assert_eq!(send(&mut node.client(), "CONFIG SET rdb-key-save-delay 1000000"), "+OK");
}

fn is_marked(node: &Server) -> bool {
    let text = std::fs::read_to_string(node.dir().join("nodes.conf.consensus"));
    text.expect("the state file should exist").contains("LoadsAof")
}

/// Writes 100 keys to the first node, and ends all nodes as after a short grace period.
fn kill_while_saving(nodes: &mut [Server]) {
    let mut client = nodes[0].client();
    (0..100).for_each(|key| assert_eq!(send(&mut client, &format!("SET {key} 1")), "+OK"));
    nodes.iter().for_each(slow_down_saves);
    nodes.iter().for_each(|node| node.signal(Signal::TERM));
    wait_until("all nodes have recorded the stop and are saving", || {
        nodes.iter().all(|node| is_marked(node) && node.log().contains("Saving the final RDB"))
    });
    assert!(nodes.iter_mut().all(|node| !node.has_exited()));
    nodes.iter_mut().for_each(Server::kill);
}

#[test]
fn group_survives_a_kill_during_the_final_snapshot() {
    let mut group = Group::start(OPTIONS);
    kill_while_saving(&mut group.nodes);
    (0..3).for_each(|node| group.start_again(node));
    assert_eq!(group.call(group.wait_for_primary(&[0, 1, 2]), "DBSIZE"), ":100");
}

#[test]
#[ignore = "slow"]
fn strong_cluster_survives_a_kill_during_the_final_snapshot() {
    let mut cluster = Cluster::start(1, 3, OPTIONS);
    kill_while_saving(&mut cluster.nodes);
    (0..3).for_each(|node| cluster.start_again(node));
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 1, 2]), "DBSIZE"), ":100");
}

#[test]
#[ignore = "slow"]
fn clean_stop_also_holds_for_a_start_from_the_snapshot() {
    let mut group = Group::start(OPTIONS);
    assert_eq!(group.call(0, "MSET a 1 b 2"), "+OK");
    slow_down_saves(&group.nodes[1]);
    group.nodes[1].signal(Signal::TERM);
    wait_until("the replica exits", || group.nodes[1].has_exited());
    group.options[1].push_str(" --appendonly no");
    group.start_again(1);
    group.wait_until_in_sync();
    assert!(!group.nodes[1].log().contains(LOST_INCARNATION));
}

/// Asserts that the first write after a cancelled shutdown is not covered by its record.
fn assert_record_is_cleared(mut group: Group) {
    assert_eq!(group.call(0, "SET later 1"), "+OK");
    group.nodes[0].kill();
    assert!(!is_marked(&group.nodes[0]));
    group.start_again(0);
    wait_until("the copy is distrusted", || group.nodes[0].log().contains(LOST_INCARNATION));
}

#[test]
fn failed_snapshot_clears_the_record_before_the_next_write() {
    let group = Group::start(OPTIONS);
    assert_eq!(group.call(0, "MSET a 1 b 2 c 3 d 4 e 5"), "+OK");
    slow_down_saves(&group.nodes[0]);
    let dump = group.nodes[0].dir().join("dump.rdb");
    _ = std::fs::remove_file(&dump);
    std::fs::create_dir(dump).expect("the directory should be created");
    let mut client = group.nodes[0].client();
    client.send(&["SHUTDOWN", "SAVE"]).expect("the request should be sent");
    wait_until("the stop is recorded", || is_marked(&group.nodes[0]));
    assert!(client.read().is_ok_and(|reply| reply.to_string().starts_with("-ERR")));
    assert_record_is_cleared(group);
}

#[test]
#[ignore = "slow"]
fn wait_for_a_replica_is_recorded_and_can_be_aborted() {
    let group = Group::start("--appendonly yes --shutdown-timeout 60");
    group.nodes[2].while_stopped(|| {
        assert_eq!(group.call(0, "SET key 1"), "+OK");
        group.nodes[0].signal(Signal::TERM);
        wait_until("the stop is recorded", || is_marked(&group.nodes[0]));
        assert_eq!(group.call(0, "SHUTDOWN ABORT"), "+OK");
    });
    assert_record_is_cleared(group);
}
