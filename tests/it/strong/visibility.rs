//! No output reveals a write before it has committed.

use rustix::process::Signal;

use super::Cluster;
use crate::support::commands::{call, wait_for_blocked};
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
#[ignore = "slow"]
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

const LIBRARY: &str = r##""#!lua name=lib\nredis.register_function('f', function() end)""##;

#[test]
fn administrative_reads_wait_but_monitoring_does_not() {
    let cluster = Cluster::start(1, 3, "--cluster-node-timeout 120000");
    let mut held = Vec::new();
    cluster.nodes[2].while_stopped(|| {
        for (line, reply) in [
            ("SET key new", "+OK"),
            (&format!("FUNCTION LOAD {LIBRARY}"), "lib"),
            ("FUNCTION LIST", "\"lib\""),
            ("FUNCTION DUMP", "lua"),
            ("CLUSTER GETKEYSINSLOT 12539 1", "key"),
            ("CLUSTER COUNTKEYSINSLOT 12539", ":1"),
            ("DEBUG OBJECT key", "encoding"),
            ("DEBUG DIGEST", "+"),
            ("MEMORY USAGE key", ":"),
            ("OBJECT ENCODING key", "embstr"),
            ("TS.CREATE series LABELS a b", "+OK"),
            ("TS.QUERYINDEX a=b", "series"),
        ] {
            held.push((send(&cluster, line), line.to_owned(), reply));
        }
        for line in [
            "PING",
            "INFO",
            "INFO everything",
            "CLUSTER INFO",
            "CLUSTER NODES",
            "MEMORY STATS",
            "FUNCTION STATS",
            "CLUSTER SLOT-MEMORY 0 0",
            "CLUSTER SLOT-STATS SLOTSRANGE 0 0",
            "SLOWLOG GET",
            "DEBUG SET-ACTIVE-EXPIRE 1",
        ] {
            assert!(!cluster.call(0, line).starts_with('-'), "{line}");
        }
        let early = held.iter().filter(|(client, ..)| client.has_reply());
        let early: Vec<_> = early.map(|(_, line, _)| line).collect();
        assert!(early.is_empty(), "replies before the commit: {early:?}");
    });
    for (mut client, line, expected) in held {
        let reply = client.read().expect("a reply").to_string();
        assert!(reply.contains(expected), "{line}: {reply}");
    }
}

fn subscribe(cluster: &Cluster, node: usize) -> Client {
    let mut client = cluster.nodes[node].client();
    call(&mut client, "SUBSCRIBE channel");
    call(&mut client, "SSUBSCRIBE channel");
    client
}

#[track_caller]
fn assert_next_message(subscriber: &mut Client, payload: &str) {
    let message = subscriber.read().expect("a message").to_string();
    assert!(message.ends_with(&format!("\"{payload}\"]")), "{message:.80} instead of {payload}");
}

#[test]
fn messages_wait_for_earlier_writes_on_every_node() {
    let cluster = Cluster::start(1, 3, "--cluster-node-timeout 120000");
    let mut subscribers = [0, 1].map(|node| subscribe(&cluster, node));
    cluster.nodes[2].while_stopped(|| {
        for lines in [
            // CONFIG SET normally delivers the messages before the transaction is logged.
            "MULTI\r\nSET key 1\r\nPUBLISH channel 1\r\nCONFIG SET hz 10\r\nEXEC",
            "MULTI\r\nSET key 3\r\nPUBLISH channel 2\r\nEXEC",
            "EVAL \"redis.call('PUBLISH', 'channel', redis.call('GET', 'key'))\" 1 key",
            "SET key 4\r\nPUBLISH channel 4\r\nSPUBLISH channel 5\r\nPUBLISH channel 6",
        ] {
            let _publisher = send(&cluster, &format!("{lines}\r\nCLIENT SETNAME publisher"));
            let is_listed = || cluster.call(0, "CLIENT LIST").contains("name=publisher");
            wait_until("the pipeline has run", is_listed);
            // The messages must not depend on the connection of their publisher.
            cluster.call(0, "CLIENT KILL NAME publisher");
            for counter in ["stats_messages_publish_sent", "stats_messages_publishshard_sent"] {
                assert_eq!(cluster.info(0, counter), "", "{lines}");
            }
        }
        assert!(!subscribers.iter().any(Client::has_reply));
    });
    for subscriber in &mut subscribers {
        (1..=6).for_each(|payload| assert_next_message(subscriber, &payload.to_string()));
    }
}

/// The `SUBSCRIBE` makes the `PUBLISH` wait for a fence, after the reply of `SET` has been held.
#[test]
fn fence_does_not_make_the_rest_of_a_pipeline_wait_for_a_commit() {
    let cluster = Cluster::start(1, 3, "--cluster-node-timeout 600000");
    let _subscriber = subscribe(&cluster, 0);
    cluster.nodes[2].while_stopped(|| {
        let _client = send(&cluster, "SET key 1\r\nPUBLISH channel 1\r\nSUBSCRIBE last");
        cluster.wait_for_reply(0, "PUBSUB CHANNELS la*", r#"["last"]"#);
    });
}

#[test]
fn subscriber_gets_messages_after_its_held_reply() {
    let cluster = Cluster::start(1, 3, "--cluster-node-timeout 120000");
    let mut clients = Vec::new();
    cluster.nodes[2].while_stopped(|| {
        clients.push(send(&cluster, "SET key new\r\nSUBSCRIBE channel"));
        cluster.wait_for_reply(0, "PUBSUB CHANNELS", r#"["channel"]"#);
        clients.extend(["PUBLISH channel 1", "PUBLISH channel 2"].map(|it| send(&cluster, it)));
        assert!(!clients.iter().any(Client::has_reply));
    });
    for (client, reply) in [(0, "+OK"), (0, r#"["subscribe", "channel", :1]"#), (1, ":1")] {
        assert_eq!(clients[client].read().expect("a reply").to_string(), reply);
    }
    assert_next_message(&mut clients[0], "1");
    assert_next_message(&mut clients[0], "2");
}

#[test]
#[ignore = "slow"]
fn held_messages_are_bounded_and_dropped_on_demotion() {
    let cluster = Cluster::start(1, 4, "--cluster-node-timeout 120000");
    let voters = [0, 1, 2].map(|node| cluster.id(node)).join(" ");
    assert_eq!(cluster.call(0, &format!("CLUSTER CONSISTENCY VOTERS {voters}")), "+OK");
    let mut subscriber = cluster.nodes[2].client();
    call(&mut subscriber, "SUBSCRIBE channel");
    cluster.nodes[3].while_stopped(|| {
        let _writer = send(&cluster, "SET key new");
        let script = "local m = string.rep('x', 2^20) \
                      for i = 1, 70 do redis.call('PUBLISH', 'channel', m) end";
        let mut publisher = send(&cluster, &format!("EVAL \"{script}\" 0"));
        cluster.wait_for_info(0, "stats_messages_publish_dropped", "6");
        cluster.wait_for_reply(1, "DBSIZE", ":1");
        assert_eq!(cluster.call(1, "CLUSTER FAILOVER FORCE"), "+OK");
        assert!(publisher.read().is_err());
        cluster.wait_for_info(0, "stats_messages_publish_dropped", "70");
        cluster.wait_for_reply(0, "PUBLISH channel later", ":0");
        assert_next_message(&mut subscriber, "later");
    });
}
