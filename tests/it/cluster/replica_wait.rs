//! A primary acknowledges a write when its replicas have it.

use std::time::Duration;

use rustix::process::Signal;

use super::failover::{cluster_with_replicas, is_primary, kill};
use super::nodes::{call_node, node_text};
use crate::migration::slots::{SLOT, await_state, last_migration, migrate, ok};
use crate::support::commands::{assert_replies, call, info, wait_for_blocked};
use crate::support::{Client, Reply, Server, wait_until};

/// The first primary has the slot of this hash tag.
const KEY: &str = "{b}key";

fn copies(primary: &Server) -> String {
    info(&mut primary.client(), "replication", "write_copies")
}

fn cluster_in_sync() -> Vec<Server> {
    let nodes = cluster_with_replicas();
    wait_until("the replicas are in sync", || nodes[..3].iter().all(|it| copies(it) == "2"));
    nodes
}

/// Sends a command, and waits until a reader sees that it has run.
fn start_write(primary: &Server, value: &str) -> Client {
    let mut writer = primary.client();
    writer.send(&["SET", KEY, value]).expect("the primary is running");
    let reader = &mut primary.client();
    wait_until("the write has run", || call(reader, &format!("GET {KEY}")) == format!("{value:?}"));
    writer
}

/// Runs `action` while the first primary can reach neither its replica nor another primary.
fn without_replica_and_majority(nodes: &[Server], action: impl FnOnce()) {
    nodes[1].while_stopped(|| nodes[2].while_stopped(|| nodes[3].while_stopped(action)));
}

#[test]
fn write_waits_for_a_silent_replica_until_a_majority_knows_that_it_is_stale() {
    let nodes = cluster_in_sync();
    for node in &nodes {
        let settings = "CONFIG SET cluster-node-timeout 600000 latency-monitor-threshold 500";
        assert_eq!(call_node(node, settings), "+OK");
    }
    let (primary, client) = (&nodes[0], &mut nodes[0].client());
    let mut popper = primary.client();
    popper.send(&["BLPOP", "{b}list", "0"]).unwrap();
    wait_for_blocked(client, "1");
    nodes[3].while_stopped(|| {
        let mut writers = Vec::new();
        nodes[1].while_stopped(|| {
            nodes[2].while_stopped(|| {
                writers = vec![start_write(primary, "1"), primary.client()];
                writers[1].send(&["RPUSH", "{b}list", "a"]).unwrap();
                wait_until("the primary gives up on it", || copies(primary) == "1");
                std::thread::sleep(Duration::from_millis(300));
                assert!(!writers.iter().chain([&popper]).any(Client::has_reply));
            });
        });
        assert_eq!(writers[0].read().unwrap().to_string(), "+OK");
        assert_eq!(popper.read().unwrap().to_string(), r#"["{b}list", "a"]"#);
        assert_replies(client, &[(&format!("INCR {KEY}"), ":2")]);
    });
    let replica = format!("127.0.0.1:{}", nodes[3].port);
    assert_eq!(info(client, "replication", "last_slow_replica"), replica);
    assert!(info(client, "latencystats", "reply_wait_usec_replicas").starts_with("count="));
    assert!(call(client, "LATENCY LATEST").contains("reply-wait-replicas"));
    wait_until("the replica is in sync again", || copies(primary) == "2");
}

#[test]
fn setting_makes_replication_asynchronous() {
    let nodes = cluster_in_sync();
    without_replica_and_majority(&nodes, || {
        let mut writer = start_write(&nodes[0], "1");
        assert_eq!(call_node(&nodes[0], "CONFIG SET cluster-wait-for-replicas no"), "+OK");
        assert_eq!(writer.read().unwrap().to_string(), "+OK");
    });
    assert_eq!(info(&mut nodes[0].client(), "replication", "wait_for_replicas"), "no");
    assert_eq!(copies(&nodes[0]), "");
}

#[test]
fn write_that_the_successor_lacks_ends_in_a_closed_connection() {
    let nodes = cluster_in_sync();
    let mut writer = None;
    without_replica_and_majority(&nodes, || {
        // The write does not reach the socket of the replica either.
        assert_eq!(call_node(&nodes[0], "CLIENT KILL TYPE replica"), ":1");
        writer = Some(start_write(&nodes[0], "1"));
        nodes[0].signal(Signal::STOP);
        nodes[3].signal(Signal::CONT);
        assert_eq!(call_node(&nodes[3], "CLUSTER FAILOVER TAKEOVER"), "+OK");
        wait_until("the replica is promoted", || is_primary(&nodes[3]));
    });
    let successor = format!(":{}", nodes[3].port);
    wait_until("the voters know the successor", || {
        nodes[1..3].iter().all(|it| call_node(it, &format!("GET {KEY}")).ends_with(&successor))
    });
    nodes[0].signal(Signal::CONT);
    assert!(writer.unwrap().read().is_err());
}

#[test]
fn killed_primary_loses_no_acknowledged_write_after_a_stall_of_its_replica() {
    let nodes = cluster_in_sync();
    let mut writer = nodes[0].client();
    let acknowledged = std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let (mut acknowledged, value) = (0, "x".repeat(10_000));
            while let Ok(reply) = writer.send(&["RPUSH", KEY, &value]).and_then(|()| writer.read())
            {
                if let Reply::Int(len) = reply {
                    acknowledged = len;
                }
            }
            acknowledged
        });
        wait_until("writes arrive", || call_node(&nodes[0], &format!("EXISTS {KEY}")) == ":1");
        // Without voters, a slow test cannot turn the stall into a second fault.
        without_replica_and_majority(&nodes, || {
            std::thread::sleep(Duration::from_millis(300));
            kill(&nodes[0]);
        });
        writing.join().unwrap()
    });
    wait_until("the replica has every acknowledged write", || {
        let len = nodes[3].client().call(&["LLEN", KEY]);
        matches!(len, Reply::Int(len) if len >= acknowledged)
    });
}

#[test]
fn paused_writes_are_redirected_before_a_primary_exits() {
    let mut nodes = cluster_in_sync();
    assert_eq!(call_node(&nodes[0], "CONFIG SET shutdown-on-sigterm failover"), "+OK");
    let write = |mut client: Client| {
        (0..).find_map(|acknowledged| match client.call(&["INCR", KEY]) {
            Reply::Int(_) => None,
            reply => Some((acknowledged, reply.to_string())),
        })
    };
    let ends: Vec<(u64, String)> = std::thread::scope(|scope| {
        let clients = (0..4).map(|_| nodes[0].client());
        let writers = Vec::from_iter(clients.map(|client| scope.spawn(move || write(client))));
        wait_until("writes arrive", || call_node(&nodes[0], &format!("EXISTS {KEY}")) == ":1");
        nodes[0].signal(Signal::TERM);
        writers.into_iter().filter_map(|writer| writer.join().unwrap()).collect()
    });
    assert!(ends.iter().all(|(_, reply)| reply.starts_with("-MOVED")), "{ends:?}");
    let total: u64 = ends.iter().map(|(acknowledged, _)| acknowledged).sum();
    assert_eq!(node_text(&nodes[3], &format!("GET {KEY}")), total.to_string());
    wait_until("the former primary exits", || nodes[0].has_exited());
}

#[test]
fn shutdown_does_not_promote_a_replica_with_no_failover() {
    let mut nodes = cluster_in_sync();
    assert_eq!(call_node(&nodes[3], "CONFIG SET cluster-replica-no-failover yes"), "+OK");
    wait_until("the primary knows", || copies(&nodes[0]) == "1");
    let blocker = info(&mut nodes[3].client(), "replication", "replica_failover_blocker");
    assert_eq!(blocker, "no_failover");
    nodes[0].client().send(&["SHUTDOWN", "FAILOVER"]).unwrap();
    wait_until("the primary exits", || nodes[0].has_exited());
    assert!(nodes[0].log().contains("Unable to find a replica to perform the auto failover"));
    assert!(!is_primary(&nodes[3]));
}

#[test]
fn slot_assignment_does_not_fail_for_a_silent_replica() {
    let nodes = cluster_in_sync();
    let [source, target] = [0, 1].map(|at| node_text(&nodes[at], "CLUSTER MYID"));
    let steps = [
        (1, format!("IMPORTING {source}")),
        (0, format!("MIGRATING {target}")),
        (1, format!("NODE {target}")),
        (0, format!("NODE {target}")),
        (2, format!("NODE {target}")),
    ];
    nodes[4].while_stopped(|| {
        nodes[5].while_stopped(|| {
            for (node, step) in &steps {
                assert_eq!(call_node(&nodes[*node], &format!("CLUSTER SETSLOT 1 {step}")), "+OK");
            }
        });
    });
}

/// Returns a cluster whose second primary has been granted the slot of [`KEY`], and delays its claim.
fn cluster_with_granted_slot() -> Vec<Server> {
    let nodes = cluster_in_sync();
    for node in &nodes {
        ok(node, "CONFIG SET cluster-node-timeout 600000 cluster-manual-failover-timeout 600000");
    }
    ok(&nodes[0], &format!("SET {KEY} moved"));
    ok(&nodes[1], "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    migrate(&nodes[0], &nodes[1]);
    await_state(&nodes[0], "failover-granted");
    nodes
}

#[test]
fn target_accepts_no_write_until_a_majority_knows_of_its_claim() {
    let nodes = cluster_with_granted_slot();
    let mut writer = nodes[1].client();
    nodes[0].while_stopped(|| {
        nodes[2].while_stopped(|| {
            ok(&nodes[1], "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
            await_state(&nodes[1], "success");
            writer.send(&["SET", KEY, "new"]).unwrap();
            wait_for_blocked(&mut nodes[1].client(), "1");
            assert_eq!(call_node(&nodes[1], &format!("GET {KEY}")), "\"moved\"");
        });
    });
    assert_eq!(writer.read().unwrap().to_string(), "+OK");
    await_state(&nodes[4], "success");
}

#[test]
fn successor_of_the_target_keeps_the_keys_until_the_source_has_decided() {
    for has_given_up in [true, false] {
        let mut nodes = cluster_with_granted_slot();
        nodes[1].kill();
        let (source, successor) = (&nodes[0], &nodes[4]);
        ok(successor, "CLUSTER FAILOVER FORCE");
        wait_until("the slot is open", || {
            node_text(successor, "CLUSTER NODES").contains(&format!("[{SLOT}-<-"))
        });
        assert!(last_migration(successor).contains("occurring-on-primary"));
        if has_given_up {
            ok(source, &format!("CLUSTER DELSLOTS {SLOT}"));
        }
        let grant_ms = if has_given_up { 600_000 } else { 100 };
        ok(successor, &format!("CONFIG SET cluster-manual-failover-timeout {grant_ms}"));
        ok(successor, "CONFIG SET cluster-node-timeout 1000");
        await_state(successor, if has_given_up { "success" } else { "failed" });
        let keys = format!(":{}", u8::from(has_given_up));
        wait_until("the keys are kept or deleted", || call_node(successor, "DBSIZE") == keys);
        assert!(!node_text(successor, "CLUSTER NODES").contains("-<-"));
    }
}
