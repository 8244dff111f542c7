//! Tests what a cluster node reports about its slots, and how clients are notified when a slot
//! moves.

use std::time::Duration;

use crate::cluster::nodes::{
    call_node, form_cluster, node_text, start_cluster_node, wait_for_cluster,
};
use crate::migration::slots::{OPTIONS, info, ok, replica_of, start_two_nodes};
use crate::support::lock_holder::{Form, Holder, read};
use crate::support::{Client, Reply, Server, wait_until};

/// The slot of `foo`.
const SLOT: u16 = 12182;

/// Starts a node that owns all slots.
pub(crate) fn single_node_cluster(options: &[&str]) -> Server {
    let options = [&["--cluster-enabled", "yes"], options].concat();
    let server = Server::start(&options);
    assert_eq!(call_node(&server, "CLUSTER ADDSLOTSRANGE 0 16383"), "+OK");
    wait_for_cluster("the node is up", &[&server], || {
        node_text(&server, "CLUSTER INFO").contains("cluster_state:ok")
    });
    server
}

/// Returns the key count, bytes in and bytes out of the slot of `foo`, and whether it used CPU
/// time.
fn slot_stats(server: &Server) -> (i64, i64, i64, bool) {
    let slot = SLOT.to_string();
    let reply = server.client().call(&["CLUSTER", "SLOT-STATS", "SLOTSRANGE", &slot, &slot]);
    let Reply::Array(slots) = &reply else { panic!("{reply}") };
    let [Reply::Array(slot)] = &slots[..] else { panic!("{reply}") };
    let Reply::Array(metrics) = &slot[1] else { panic!("{reply}") };
    let value = |name: &str| {
        let at = metrics.iter().position(|m| *m == Reply::Bulk(name.into())).expect("a metric");
        let Reply::Int(value) = metrics[at + 1] else { panic!("{reply}") };
        value
    };
    let time = value("cpu-usec");
    (value("key-count"), value("network-bytes-in"), value("network-bytes-out"), time > 0)
}

fn cpu_usec(server: &Server) -> f64 {
    let reply = call_node(server, "CLUSTER SLOT-STATS SLOTSRANGE 12182 12182");
    let (_, usec) = reply.split_once("\"cpu-usec\", :").expect("cpu-usec should be reported");
    usec.split(',').next().and_then(|usec| usec.parse().ok()).expect("a number")
}

#[track_caller]
fn check_traffic_and_reset(server: &Server, bytes_in: i64, bytes_out: i64) {
    let (_, got_in, got_out, _) = slot_stats(server);
    assert_eq!((got_in, got_out), (bytes_in, bytes_out));
    assert_eq!(call_node(server, "CONFIG RESETSTAT"), "+OK");
    let (_, got_in, got_out, time) = slot_stats(server);
    assert_eq!((got_in, got_out, time), (0, 0, false), "not reset");
}

#[test]
fn slot_stats_count_traffic_and_cpu_time() {
    let server = single_node_cluster(&["--cluster-slot-stats-enabled", "yes"]);
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "foo", "value"]).to_string(), "+OK");
    assert_eq!(client.call(&["GET", "foo"]).to_string(), "\"value\"");
    check_traffic_and_reset(&server, 33 + 22, 5 + 11);

    // Commands without a slot are not counted. Global channels belong to no slot.
    client.call(&["PUBLISH", "foo", "x"]);
    client.call(&["INFO"]);
    client.call(&["GET"]);
    check_traffic_and_reset(&server, 0, 0);

    // A transaction's replies and CPU time are counted at EXEC. MULTI counts towards the same slot.
    client.call(&["MULTI"]);
    client.call(&["SET", "foo", "value"]);
    let (_, bytes_in, bytes_out, time) = slot_stats(&server);
    assert_eq!((bytes_in, bytes_out, time), (33, 0, false), "before EXEC");
    assert_eq!(client.call(&["EXEC"]).to_string(), "[+OK]");
    let (_, bytes_in, bytes_out, _) = slot_stats(&server);
    // Valkey 9.1 counts the replies nested in the EXEC reply twice.
    assert!(bytes_in == 15 + 33 + 14 && bytes_out >= 9, "{bytes_in} {bytes_out}");
    client.call(&["CONFIG", "RESETSTAT"]);

    // A script without declared keys counts towards the single slot that it accesses.
    let script = "#!lua\nfor _ = 1, 5000 do redis.call('set', 'foo', 'x') end";
    assert_eq!(client.call(&["EVAL", script, "0"]).to_string(), "$-1");
    let (keys, _, bytes_out, time) = slot_stats(&server);
    // As above, Valkey counts nested replies twice.
    assert!(keys == 1 && bytes_out >= 5 && time, "{keys} {bytes_out} {time}");
    let across = "#!lua flags=allow-cross-slot-keys\nredis.call('get', 'foo')";
    client.call(&["CONFIG", "RESETSTAT"]);
    client.call(&["EVAL", across, "0"]);
    let (_, bytes_in, _, time) = slot_stats(&server);
    assert_eq!((bytes_in, time), (0, false));
    client.call(&["CONFIG", "RESETSTAT"]);

    let message = ["SPUBLISH", "foo", "hello"];
    let mut subscriber = server.client();
    subscriber.call(&["SSUBSCRIBE", "foo"]);
    check_traffic_and_reset(&server, 30, 34);
    assert_eq!(client.call(&message).to_string(), ":1");
    check_traffic_and_reset(&server, 38, 4 + 38);
}

#[test]
fn blocking_command_is_counted_when_it_unblocks() {
    let server = single_node_cluster(&["--cluster-slot-stats-enabled", "yes"]);
    let mut blocked = server.client();
    blocked.send(&["BLPOP", "foo", "0"]).expect("the request should be sent");
    wait_for_cluster("the client is blocked", &[&server], || {
        node_text(&server, "INFO clients").contains("blocked_clients:1")
    });
    assert_eq!(slot_stats(&server), (0, 0, 0, false));
    assert!(
        !node_text(&server, "INFO commandstats").contains("cmdstat_blpop"),
        "BLPOP was counted while it was blocked"
    );
    assert_eq!(call_node(&server, "LPUSH foo value"), ":1");
    assert_eq!(blocked.read().expect("a reply").to_string(), "[\"foo\", \"value\"]");
    assert!(node_text(&server, "INFO commandstats").contains("cmdstat_blpop:calls=1,"));
    let time = |line: &str| -> f64 {
        let stats = node_text(&server, "INFO commandstats");
        let usec =
            stats.lines().find(|l| l.starts_with(line)).and_then(|l| l.split(['=', ',']).nth(3));
        usec.and_then(|usec| usec.parse().ok()).expect("a number")
    };
    let spent = time("cmdstat_blpop") + time("cmdstat_lpush");
    let slot = cpu_usec(&server);
    assert!((slot - spent).abs() <= 2.0, "{slot} µs of the slot, {spent} µs of its commands");
    check_traffic_and_reset(&server, 31 + 35, 24 + 4);

    assert_eq!(blocked.call(&["BLPOP", "foo", "0.1"]).to_string(), "*-1");
    assert!(node_text(&server, "INFO commandstats").contains("cmdstat_blpop:calls=1,"));
    // A blocking command that times out counts no bytes.
    check_traffic_and_reset(&server, 0, 0);
}

#[test]
fn slot_stats_count_the_replication_stream_once_per_replica() {
    let options = ["--cluster-slot-stats-enabled", "yes", "--repl-diskless-sync-delay", "0"];
    let server = single_node_cluster(&options);
    let mut replicas = vec![server.client(), server.client()];
    for replica in &mut replicas {
        replica.send(&["SYNC"]).expect("the request should be sent");
    }
    wait_until("the replicas are online", || {
        node_text(&server, "INFO replication").matches("state=online").count() == 2
    });
    let mut client = server.client();
    client.call(&["SET", "foo", "value"]);
    client.call(&["GET", "foo"]);
    check_traffic_and_reset(&server, 33 + 22, 5 + 11 + 2 * 33);

    // The propagated command counts, which is `PERSIST foo`.
    client.call(&["EXPIRE", "foo", "1000"]);
    client.call(&["CONFIG", "RESETSTAT"]);
    client.call(&["GETEX", "foo", "PERSIST"]);
    check_traffic_and_reset(&server, 37, 11 + 2 * 26);
    client.call(&["FLUSHALL"]);

    // A served client adds an LPOP, whether or not its writer takes the fast path.
    for is_script in [false, true] {
        let mut blocked = server.client();
        blocked.send(&["BLPOP", "foo", "0"]).expect("the request should be sent");
        wait_until("the client is blocked", || info(&server, "blocked_clients") == 1);
        match is_script {
            true => {
                client.call(&["EVAL", "return redis.call('LPUSH', 'foo', 'value')", "1", "foo"])
            }
            false => client.call(&["LPUSH", "foo", "value"]),
        };
        blocked.read().expect("a reply");
        assert_eq!(slot_stats(&server).2, 4 + 24 + 2 * (35 + 23), "script: {is_script}");
        client.call(&["CONFIG", "RESETSTAT"]);
    }

    replicas.pop();
    wait_until("a replica is gone", || info(&server, "connected_slaves") == 1);
    client.call(&["SET", "foo", "value"]);
    check_traffic_and_reset(&server, 33, 5 + 33);
}

#[test]
fn slot_stats_of_a_replica_count_the_writes_of_its_primary() {
    let options = [OPTIONS, &["--cluster-slot-stats-enabled", "yes"]].concat();
    let primary = single_node_cluster(&options);
    let replica = replica_of(&primary, &options);
    let mut client = primary.client();
    client.call(&["SET", "foo", "value"]);
    client.call(&["MSET", "foo", "1", "{foo}2", "2"]);
    assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
    assert_eq!(slot_stats(&replica), (2, 33 + 49, 0, true));
}

#[test]
fn slot_stats_can_be_ordered_by_every_enabled_metric() {
    let server = single_node_cluster(&["--cluster-slot-stats-enabled", "yes"]);
    let mut client = server.client();
    for (key, length) in [("foo", 10), ("bar", 3000), ("baz", 200)] {
        client.call(&["SET", key, &"x".repeat(length)]);
    }
    let mut ranked = |metric: &str, order: &str| {
        let args = ["CLUSTER", "SLOT-STATS", "ORDERBY", metric, "LIMIT", "3", order];
        let Reply::Array(slots) = client.call(&args) else { panic!("{metric}") };
        let slot = |reply: &Reply| match reply {
            Reply::Array(parts) => parts[0].to_string(),
            other => panic!("{other}"),
        };
        slots.iter().map(slot).collect::<Vec<_>>().join(" ")
    };
    // `bar` is in slot 5061 and `baz` in slot 4813.
    assert_eq!(ranked("network-bytes-in", "DESC"), ":5061 :4813 :12182");
    assert_eq!(ranked("network-bytes-out", "DESC"), ":4813 :5061 :12182");
    assert_eq!(ranked("key-count", "ASC"), ":0 :1 :2");
    assert_eq!(ranked("cpu-usec", "ASC").split(' ').count(), 3);
    client.call(&["CONFIG", "SET", "cluster-slot-stats-enabled", "no"]);
    assert_eq!(
        call_node(&server, "CLUSTER SLOT-STATS ORDERBY cpu-usec"),
        "-ERR Unrecognized sort metric for ORDERBY."
    );
    assert_eq!(
        call_node(&server, "CLUSTER SLOT-STATS SLOTSRANGE 12182 12182"),
        "[[:12182, [\"key-count\", :1]]]"
    );
}

#[test]
fn slot_stats_are_reset_when_a_slot_is_reassigned() {
    let server = single_node_cluster(&["--cluster-slot-stats-enabled", "yes"]);
    call_node(&server, "SET bar x");
    call_node(&server, "SET foo x");
    assert_eq!(call_node(&server, "CLUSTER DELSLOTS 12182"), "+OK");
    assert_eq!(call_node(&server, "CLUSTER ADDSLOTS 12182"), "+OK");
    let (_, bytes_in, bytes_out, time) = slot_stats(&server);
    assert_eq!((bytes_in, bytes_out, time), (0, 0, false));
}

#[test]
fn shard_subscribers_are_unsubscribed_when_their_slot_moves() {
    let nodes = [start_cluster_node(), start_cluster_node()];
    let [other, owner] = &nodes;
    form_cluster(&[other, owner]);
    let subscriber = |hello: &str| {
        let mut client = owner.client();
        client.call(&["HELLO", hello]);
        client.call(&["SSUBSCRIBE", "foo", "{foo}2"]);
        client.read().expect("the second subscription");
        client.call(&["SUBSCRIBE", "news"]);
        client
    };
    let (mut old, mut new) = (subscriber("2"), subscriber("3"));
    let other_id = node_text(other, "CLUSTER MYID");
    assert_eq!(call_node(owner, &format!("CLUSTER SETSLOT 12182 NODE {other_id}")), "+OK");
    let notifications = |client: &mut Client| {
        let mut notifications = [0; 2].map(|_| client.read().expect("a message").to_string());
        for line in &mut notifications {
            *line = line.replace("{foo}2", "foo");
        }
        notifications.sort();
        notifications
    };
    assert_eq!(
        notifications(&mut old),
        [0, 1].map(|n| format!("[\"sunsubscribe\", \"foo\", :{n}]"))
    );
    assert_eq!(
        notifications(&mut new).map(|line| line.starts_with(">[\"sunsubscribe\"")),
        [true; 2]
    );
    assert_eq!(call_node(owner, "PUBSUB SHARDCHANNELS"), "[]");
    // Other subscriptions are unaffected.
    assert_eq!(call_node(owner, "PUBLISH news x"), ":2");
    assert_eq!(old.read().expect("a message").to_string(), "[\"message\", \"news\", \"x\"]");
    assert_eq!(
        call_node(owner, "SSUBSCRIBE foo"),
        format!("-MOVED 12182 127.0.0.1:{}", other.port),
        "new subscribers should be redirected"
    );
}

#[test]
fn slot_lost_through_gossip_unsubscribes_its_shard_channels() {
    let nodes = [start_cluster_node(), start_cluster_node()];
    let [other, owner] = &nodes;
    form_cluster(&[other, owner]);
    let mut subscriber = owner.client();
    subscriber.call(&["SSUBSCRIBE", "foo"]);
    let (owner_id, other_id) = (node_text(owner, "CLUSTER MYID"), node_text(other, "CLUSTER MYID"));
    assert_eq!(call_node(other, &format!("CLUSTER SETSLOT 12182 IMPORTING {owner_id}")), "+OK");
    assert_eq!(call_node(other, &format!("CLUSTER SETSLOT 12182 NODE {other_id}")), "+OK");
    assert_eq!(
        subscriber.read().expect("a message").to_string(),
        "[\"sunsubscribe\", \"foo\", :0]"
    );
    // The client has left subscriber mode and may send any command. Retry, because one of two slot
    // owners briefly reports CLUSTERDOWN if the other is slow to respond.
    let moved = format!("-MOVED 12182 127.0.0.1:{}", other.port);
    wait_until("the slot has moved", || subscriber.call(&["GET", "foo"]).to_string() == moved);
}

/// Regression test: these subscribers used to wait forever.
#[test]
fn replica_that_changes_shard_unsubscribes_its_shard_channels() {
    let nodes = [start_cluster_node(), start_cluster_node(), start_cluster_node()];
    let [other, owner, replica] = &nodes;
    form_cluster(&[other, owner]);
    assert_eq!(call_node(replica, &format!("CLUSTER MEET 127.0.0.1 {}", owner.port)), "+OK");
    wait_for_cluster("all nodes know each other", &[other, owner, replica], || {
        let knows_all =
            |node| node_text(node, "CLUSTER INFO").contains("cluster_known_nodes:3\r\n");
        nodes.iter().all(knows_all)
    });
    let follow = |primary_id: &str| {
        assert_eq!(call_node(replica, &format!("CLUSTER REPLICATE {primary_id}")), "+OK")
    };
    for next in [&node_text(other, "CLUSTER MYID"), "NO ONE"] {
        follow(&node_text(owner, "CLUSTER MYID"));
        let mut subscriber = replica.client();
        let subscribed = "[\"ssubscribe\", \"foo\", :1]";
        wait_until("the subscription is accepted", || {
            subscriber.call(&["SSUBSCRIBE", "foo"]).to_string() == subscribed
        });
        follow(next);
        let notifications = subscriber.read().expect("a message").to_string();
        assert_eq!(notifications, "[\"sunsubscribe\", \"foo\", :0]");
    }
}

#[test]
fn announce_settings_take_effect_immediately() {
    let server = single_node_cluster(&[]);
    for (directive, value, shown) in [
        ("cluster-announce-port", "1234", ":1234@"),
        ("cluster-announce-bus-port", "4321", "@4321"),
        ("cluster-announce-ip", "10.1.2.3", " 10.1.2.3:1234@4321 "),
        ("cluster-announce-hostname", "me.example", "10.1.2.3:1234@4321,me.example "),
    ] {
        assert_eq!(call_node(&server, &format!("CONFIG SET {directive} {value}")), "+OK");
        let nodes = node_text(&server, "CLUSTER NODES");
        assert!(nodes.contains(shown), "{directive}: {nodes}");
    }
    let first_host = || match server.client().call(&["CLUSTER", "SLOTS"]) {
        Reply::Array(ranges) => ranges[0].to_string(),
        other => panic!("{other}"),
    };
    assert!(first_host().starts_with("[:0, :16383, [\"10.1.2.3\", :1234, "), "{}", first_host());
    call_node(&server, "CONFIG SET cluster-preferred-endpoint-type hostname");
    assert!(first_host().starts_with("[:0, :16383, [\"me.example\", :1234, "), "{}", first_host());
}

#[test]
fn redirections_name_the_preferred_endpoint() {
    let nodes = [start_cluster_node(), start_cluster_node()];
    let [first, owner] = &nodes;
    form_cluster(&[first, owner]);
    call_node(first, "CONFIG SET cluster-preferred-endpoint-type hostname");
    assert_eq!(call_node(first, "GET foo"), format!("-MOVED 12182 ?:{}", owner.port));
    call_node(owner, "CONFIG SET cluster-announce-hostname owner.example");
    wait_for_cluster("the hostname has propagated", &[first, owner], || {
        node_text(first, "CLUSTER NODES").contains("owner.example")
    });
    let moved = format!("-MOVED 12182 owner.example:{}", owner.port);
    let mut client = first.client();
    assert_eq!(client.call(&["GET", "foo"]).to_string(), moved);
    client.call(&["HELLO", "3"]);
    assert_eq!(client.call(&["GET", "foo"]).to_string(), moved);
    call_node(first, "CONFIG SET cluster-preferred-endpoint-type unknown-endpoint");
    assert_eq!(call_node(first, "GET foo"), format!("-MOVED 12182 :{}", owner.port));
}

/// A slot assignment that was acknowledged must survive a crash.
#[test]
fn nodes_conf_is_written_before_the_reply() {
    let server = Server::start(&["--cluster-enabled", "yes"]);
    let conf = server.dir().join("nodes.conf");
    for slot in [1, 3, 5, 7] {
        assert_eq!(call_node(&server, &format!("CLUSTER ADDSLOTS {slot}")), "+OK");
        let content = std::fs::read_to_string(&conf).expect("the file should exist");
        let line = content.lines().next().unwrap_or_default();
        assert!(line.ends_with(&format!(" {slot}")), "{content}");
    }
    assert_eq!(call_node(&server, "CLUSTER BUMPEPOCH"), "+BUMPED 1");
    let content = std::fs::read_to_string(&conf).expect("the file should exist");
    assert!(content.contains("vars currentEpoch 1 "), "{content}");
}

#[test]
fn meet_is_retried_until_it_is_received() {
    let options = ["--cluster-enabled", "yes", "--enable-debug-command", "yes"];
    let (dropping, initiator) = (Server::start(&options), Server::start(&options));
    assert_eq!(call_node(&dropping, "DEBUG DROP-CLUSTER-PACKET-FILTER 2"), "+OK");
    assert_eq!(call_node(&dropping, "DEBUG CLOSE-CLUSTER-LINK-ON-PACKET-DROP 1"), "+OK");
    assert_eq!(call_node(&initiator, &format!("CLUSTER MEET 127.0.0.1 {}", dropping.port)), "+OK");
    let nodes = [&dropping, &initiator];
    let received = || {
        let info = node_text(&dropping, "CLUSTER INFO");
        let line =
            info.lines().find(|line| line.starts_with("cluster_stats_messages_meet_received"));
        line.and_then(|line| line.split(':').nth(1)?.parse::<u32>().ok()).unwrap_or(0)
    };
    wait_for_cluster("MEET is retried", &nodes, || received() >= 3);
    let lines = |server| node_text(server, "CLUSTER NODES").lines().count();
    assert_eq!(lines(&dropping), 1, "a dropped MEET should not add a node");
    assert_eq!(call_node(&dropping, "DEBUG DROP-CLUSTER-PACKET-FILTER -1"), "+OK");
    std::thread::sleep(Duration::from_millis(100));
    // The handshake may have timed out in the meantime.
    wait_for_cluster("both know each other", &nodes, || {
        let known = lines(&dropping) == 2 && lines(&initiator) == 2;
        if !known && lines(&initiator) == 1 {
            call_node(&initiator, &format!("CLUSTER MEET 127.0.0.1 {}", dropping.port));
        }
        known
    });
}

#[test]
fn broken_links_are_reconnected() {
    let options = ["--cluster-enabled", "yes", "--enable-debug-command", "yes"];
    let nodes = [Server::start(&options), Server::start(&options)];
    let [first, second] = &nodes;
    form_cluster(&[first, second]);
    let id = node_text(second, "CLUSTER MYID");
    let links = || match first.client().call(&["CLUSTER", "LINKS"]) {
        Reply::Array(links) => links.iter().map(Reply::to_string).collect::<Vec<_>>(),
        other => panic!("{other}"),
    };
    wait_for_cluster("both links are established", &[first, second], || links().len() == 2);
    let before = links();
    assert_eq!(call_node(first, &format!("DEBUG CLUSTERLINK KILL all {id}")), "+OK");
    wait_for_cluster("both links are replaced", &[first, second], || {
        let now = links();
        now.len() == 2 && now.iter().all(|link| !before.contains(link))
    });
    let unknown = format!("DEBUG CLUSTERLINK KILL to {}", "0".repeat(40));
    assert_eq!(call_node(first, &unknown), format!("-ERR Unknown node {}", "0".repeat(40)));
    assert_eq!(
        call_node(first, &format!("DEBUG CLUSTERLINK KILL up {id}")),
        "-ERR Unknown direction up"
    );
}

#[test]
fn each_slot_range_is_validated_before_the_next_is_parsed() {
    let server = Server::start(&["--cluster-enabled", "yes"]);
    let mut client = server.client();
    let mut check = |line: &str, expected: &str| {
        let args: Vec<&str> = std::iter::once("CLUSTER").chain(line.split(' ')).collect();
        assert_eq!(client.call(&args).to_string(), expected, "{line}");
    };
    check("ADDSLOTSRANGE 0 5 5 6 9 8", "-ERR Slot 5 specified multiple times");
    check("ADDSLOTSRANGE 0 5 9 8", "-ERR start slot number 9 is greater than end slot number 8");
    check("ADDSLOTSRANGE 0 5", "+OK");
    check("ADDSLOTSRANGE 2 3 x 4", "-ERR Slot 2 is already busy");
    check("ADDSLOTSRANGE 7 8 x 4", "-ERR Invalid or out of range slot");
    check("ADDSLOTS 2 x", "-ERR Invalid or out of range slot");
    check("DELSLOTSRANGE 7 8 3 1", "-ERR Slot 7 is already unassigned");
    check("DELSLOTSRANGE 0 1 3 1", "-ERR start slot number 3 is greater than end slot number 1");
    check("DELSLOTSRANGE 0 1 x 1", "-ERR Invalid or out of range slot");
    check("DELSLOTSRANGE 0 1 2 5", "+OK");
}

/// Returns the first slot, the last slot and the node ports of each range in `CLUSTER SLOTS`.
fn slot_ranges(client: &mut crate::support::Client) -> Vec<(i64, i64, Vec<i64>)> {
    let Reply::Array(ranges) = client.call(&["CLUSTER", "SLOTS"]) else {
        panic!("expected an array")
    };
    let number = |reply: &Reply| match reply {
        Reply::Int(number) => *number,
        other => panic!("{other}"),
    };
    let port = |node: &Reply| match node {
        Reply::Array(node) => number(&node[1]),
        other => panic!("{other}"),
    };
    let range = |range: &Reply| match range {
        Reply::Array(range) => {
            (number(&range[0]), number(&range[1]), range[2..].iter().map(port).collect())
        }
        other => panic!("{other}"),
    };
    ranges.iter().map(range).collect()
}

/// The reply is cached until its content changes.
#[test]
#[ignore = "slow"]
fn cached_cluster_slots_reply_is_never_stale() {
    let server = single_node_cluster(&[]);
    let odd = (1..16384).step_by(2).map(|slot| slot.to_string());
    let command: Vec<String> =
        ["CLUSTER".into(), "DELSLOTS".into()].into_iter().chain(odd).collect();
    assert_eq!(server.client().call(&command).to_string(), "+OK");
    let port = i64::from(server.port);
    let mut expected: Vec<_> = (0..16384).step_by(2).map(|slot| (slot, slot, vec![port])).collect();
    let mut clients = [server.client(), server.client()];
    clients[1].call(&["HELLO", "3"]);
    let mut check = |expected: &[(i64, i64, Vec<i64>)]| {
        for attempt in 0..4 {
            let client = &mut clients[attempt % 2];
            assert!(slot_ranges(client) == expected);
            assert_eq!(client.call(&["PING"]).to_string(), "+PONG");
        }
    };
    check(&expected);
    assert_eq!(call_node(&server, "CLUSTER ADDSLOTS 1"), "+OK");
    expected.splice(..2, [(0, 2, vec![port])]);
    check(&expected);

    // A replica is listed once it has data, although nothing else changes at that moment.
    let replica = start_cluster_node();
    assert_eq!(call_node(&replica, &format!("CLUSTER MEET 127.0.0.1 {port}")), "+OK");
    let command = format!("CLUSTER REPLICATE {}", node_text(&server, "CLUSTER MYID"));
    wait_for_cluster("the replica knows the primary", &[&server], || {
        call_node(&replica, &command) == "+OK"
    });
    let shown = vec![port, i64::from(replica.port)];
    wait_for_cluster("the replica is shown", &[&server], || {
        slot_ranges(&mut server.client())[0].2 == shown
    });
    expected.iter_mut().for_each(|range| range.2 = shown.clone());
    check(&expected);
}

/// Sends CLUSTER SETSLOT, and returns when it waits for the replicas.
fn start_set_slot(primary: &Server, client: &mut Client) {
    let offset = || info(primary, "master_repl_offset");
    let before = offset();
    client.send(&["CLUSTER", "SETSLOT", "1", "STABLE", "TIMEOUT", "0"]).expect("sent");
    // A PING in the replication stream has only 14 bytes.
    wait_until("the command is propagated", || offset() > before + 60);
}

/// Regression test: the command started again after each wait for a lock, so it could starve.
#[test]
fn setslot_waits_for_the_replicas_only_once() {
    let primary = single_node_cluster(&[OPTIONS, &["--busy-reply-threshold", "60000"]].concat());
    let replica = replica_of(&primary, OPTIONS);
    let (client, observer) = (&mut primary.client(), &mut primary.client());
    let mut holder = None;
    replica.while_stopped(|| {
        start_set_slot(&primary, client);
        holder =
            Some(Holder::start(&primary, Form::Eval, &["foo"], "redis.call('incr', KEYS[1])", ""));
    });
    // The replica acknowledges this write after the command, which then waits for the script.
    observer.call(&["SET", "bar", "1"]);
    assert_eq!(observer.call(&["WAIT", "1", "0"]), Reply::Int(1));
    replica.while_stopped(|| {
        holder.expect("the script runs").release();
        assert_eq!(read(client), "+OK");
    });
}

/// Regression test: the connection kept its pending reply, and skipped all admission checks.
#[test]
fn permissions_apply_after_setslot_has_failed_during_its_wait() {
    let [primary, target] = &start_two_nodes();
    let (replica, id) = (replica_of(primary, OPTIONS), node_text(target, "CLUSTER MYID"));
    ok(primary, "ACL SETUSER mover on nopass +cluster|setslot");
    let client = &mut primary.client();
    client.call(&["AUTH", "mover", "any"]);
    target.while_stopped(|| {
        replica.while_stopped(|| {
            start_set_slot(primary, client);
            ok(primary, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 2 2 NODE {id}"));
        });
        assert_eq!(read(client), "-ERR Slot export in progress.");
    });
    let reply = client.call(&["MSET", "b", "1"]).to_string();
    assert!(reply.starts_with("-NOPERM"), "{reply}");
}
