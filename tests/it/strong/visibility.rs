//! No output reveals a write before it has committed.

use rustix::process::Signal;

use super::Cluster;
use crate::compat_regressions::{call, wait_for_blocked};
use crate::support::{Client, wait_until};

/// Sends a command on a new connection to node 0, and waits until it has run.
fn send(cluster: &Cluster, line: &str) -> Client {
    let mut client = cluster.nodes[0].client();
    let id = call(&mut client, "CLIENT ID");
    client.send_raw(format!("{line}\r\n").as_bytes()).expect("sent");
    let list = format!("CLIENT LIST ID {}", &id[1..]);
    wait_until("the reply is written", || {
        client.has_reply()
            || !cluster.call(0, &list).contains(&format!(" tot-net-out={} ", id.len() + 2))
    });
    client
}

#[test]
fn replies_wait_for_the_writes_that_they_reveal() {
    let options = "--cluster-node-timeout 120000 --notify-keyspace-events KA --hash-seed fixed";
    let cluster = Cluster::start(1, 3, options);
    let [mut other, mut subscriber, mut blocked, mut watcher] =
        [(); 4].map(|()| cluster.nodes[0].client());
    for key in ["other", "deleted"] {
        assert_eq!(call(&mut other, &format!("SET {key} old")), "+OK");
    }
    for line in ["XADD s 1 a b", "XADD t 1 a b", "XGROUP CREATE t g 0"] {
        call(&mut other, line);
    }
    call(&mut subscriber, "SUBSCRIBE __keyspace@0__:key");
    call(&mut watcher, "WATCH key");
    call(&mut watcher, "MULTI");
    blocked.send(&["BLPOP", "list", "0"]).expect("sent");
    wait_for_blocked(&mut other, "1");
    let mut held = vec![
        (subscriber, r#"["message", "__keyspace@0__:key", "set"]"#),
        (blocked, r#"["list", "a"]"#),
    ];
    cluster.nodes[2].while_stopped(|| {
        held.push((send(&cluster, "SET key new"), "+OK"));
        watcher.send(&["EXEC"]).expect("sent");
        held.push((watcher, "*-1"));
        for (line, reply) in [
            ("DEL deleted", ":1"),
            ("RPUSH list a", ":1"),
            ("GET key", "\"new\""),
            ("MGET key key", r#"["new", "new"]"#),
            ("GET deleted", "$-1"),
            ("SETNX key newer", ":0"),
            ("LLEN key", "-WRONGTYPE"),
            ("BLPOP list 0.01", "*-1"),
            ("DBSIZE", ":4"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XREADGROUP GROUP g c STREAMS t >", r#"[["t""#),
            ("XPENDING t g", "[:1"),
            ("KEYS k*", r#"["key"]"#),
            ("SCAN 0 MATCH k* COUNT 100000", r#"["0", ["key"]]"#),
            ("EVAL \"return redis.call('GET', 'key')\" 0", "\"new\""),
        ] {
            held.push((send(&cluster, line), reply));
        }
        drop(send(&cluster, "APPEND abandoned x"));
        wait_until("the abandoned connection is closed", || {
            !call(&mut other, "CLIENT LIST").contains("cmd=append")
        });
        assert_eq!(call(&mut other, "GET other"), "\"old\"");
        for (client, reply) in &held {
            assert!(!client.has_reply(), "{reply} was sent before the commit");
        }
    });
    for (mut client, expected) in held {
        let reply = client.read().expect("a reply").to_string();
        assert!(reply.starts_with(expected), "{reply} instead of {expected}");
    }
}

/// The successor has the write, so any error would be wrong.
#[test]
fn demotion_closes_connections_with_held_replies() {
    let cluster = Cluster::start(1, 4, "--cluster-node-timeout 120000");
    let voters = [0, 1, 2].map(|node| cluster.id(node)).join(" ");
    assert_eq!(cluster.call(0, &format!("CLUSTER CONSISTENCY VOTERS {voters}")), "+OK");
    cluster.nodes[3].while_stopped(|| {
        let mut writer = send(&cluster, "INCR counter");
        cluster.wait_for_reply(1, "DBSIZE", ":1");
        assert_eq!(cluster.call(1, "CLUSTER FAILOVER FORCE"), "+OK");
        assert!(writer.read().is_err());
        cluster.wait_for_reply(1, "GET counter", "\"1\"");
    });
}

#[test]
fn suspended_primary_serves_no_stale_read() {
    let cluster = Cluster::start(1, 3, "");
    let mut reader = cluster.nodes[0].client();
    assert_eq!(call(&mut reader, "SET key old"), "+OK");
    cluster.nodes[0].while_stopped(|| {
        assert_eq!(cluster.call(cluster.wait_for_primary(&[1, 2]), "SET key new"), "+OK");
        reader.send(&["GET", "key"]).expect("sent");
        // The old primary cannot learn of its successor, so only the lease protects the read.
        cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::STOP));
    });
    let reply = reader.read().expect("a reply").to_string();
    assert!(reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-MOVED"), "{reply}");
}
