//! Members that run but cannot commit. The simulation in `crates/consensus` has the network faults
//! and the time limits.

use super::{Group, send};
use crate::support::{preload_faults, wait_until};
use crate::tools::cluster::{address, finish, spawn, succeed};

fn check_disk_fault(fsync: &str, fault: &str, problem: &str) {
    let options = format!("--appendonly yes --appendfsync {fsync}");
    let group = Group::start_with_env(&options, &[preload_faults()]);
    assert_eq!(group.call(0, "SET key value"), "+OK");
    let (path, mut writer) = (group.nodes[0].dir().join(fault), group.nodes[0].client());
    std::fs::write(&path, "").expect("the directory is writable");
    writer.send(&["SET", "other", "unfinished"]).expect("sent");
    let primary = group.wait_for_primary(&[1, 2]);
    assert_eq!(group.call(primary, "APPEND key !"), ":6");
    wait_until("status names the cause", || {
        let status = finish(spawn(&format!("status {}", address(&group.nodes[primary]))));
        assert!(!status["remedies"].to_string().contains("recover"), "{status:#}");
        status["problems"].to_string().contains(&format!("{} {problem}", address(&group.nodes[0])))
    });
    std::fs::remove_file(path).expect("the file exists");
    group.wait_until_in_sync();
}

#[test]
#[ignore = "slow"]
fn primary_with_a_hung_fsync_is_replaced() {
    check_disk_fault("always", "disk-hangs", "has a ");
}

#[test]
#[ignore = "slow"]
fn primary_with_a_full_disk_is_replaced() {
    check_disk_fault("everysec", "disk-is-full", "has a disk that is failing");
}

#[test]
#[ignore = "slow"]
fn long_script_and_pause_are_no_sickness() {
    let group = Group::start("--appendonly yes --appendfsync always --busy-reply-threshold 7000");
    let term = group.info(0, "shard_term");
    let mut client = group.nodes[0].client();
    client.send(&["EVAL", "while true do end", "1", "key"]).expect("sent");
    wait_until("the script has run for 7 s", || group.call(0, "PING").starts_with("-BUSY"));
    assert_eq!(group.call(0, "SCRIPT KILL"), "+OK");
    client.read().expect("a reply");
    assert_eq!(send(&mut client, "CLIENT PAUSE 7000 ALL"), "+OK");
    assert_eq!(send(&mut client, "INCR key"), ":1");
    assert_eq!(group.info(0, "shard_term"), term);
}

#[test]
#[ignore = "slow"]
fn script_on_a_replica_does_not_hold_back_writes() {
    for read in ["GET", "KEYS"] {
        // The test would time out before the replica does.
        let group = Group::start("--cluster-node-timeout 600000 --busy-reply-threshold 10");
        let (mut reader, script) =
            (group.nodes[1].client(), format!("redis.call('{read}', 'key') while true do end"));
        reader.send(&["EVAL_RO", &script, "1", "key"]).expect("sent");
        wait_until("the script runs", || group.call(1, "PING").starts_with("-BUSY"));
        assert_eq!(group.call(0, "SET key value"), "+OK");
        assert_eq!(group.call(1, "SCRIPT KILL"), "+OK");
        group.wait_until_in_sync();
    }
}

#[test]
#[ignore = "slow"]
fn script_on_a_replica_that_commits_need_is_cancelled() {
    let mut group = Group::start("--cluster-node-timeout 600000 --busy-reply-threshold 10");
    group.nodes[2].kill();
    for read in ["GET", "KEYS"] {
        let (mut reader, script) =
            (group.nodes[1].client(), format!("redis.call('{read}', 'key') while true do end"));
        reader.send(&["EVAL_RO", &script, "1", "key"]).expect("sent");
        let reader = std::thread::spawn(move || reader.read().expect("a reply").to_string());
        wait_until("the script ends", || {
            assert_eq!(group.call(0, "SET key value"), "+OK");
            reader.is_finished()
        });
        let reply = reader.join().expect("no panic");
        assert!(reply.contains("delays writes that need this replica"), "{reply}");
    }
}

#[test]
#[ignore = "slow"]
fn group_that_needs_a_recovery_says_so() {
    let mut group = Group::start("--appendonly yes");
    group.nodes.iter_mut().for_each(|node| node.kill());
    (0..3).for_each(|node| group.start_again(node));
    for node in 0..3 {
        wait_until("PING fails", || group.call(node, "PING").starts_with("-MASTERDOWN "));
        wait_until("the remedy is logged", || group.nodes[node].log().contains("cluster recover"));
    }
    succeed(&format!("recover {} --yes", address(&group.nodes[0])));
    group.wait_until_in_sync();
    wait_until("PING succeeds", || (0..3).all(|node| group.call(node, "PING") == "+PONG"));
}
