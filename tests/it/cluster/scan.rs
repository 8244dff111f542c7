//! Tests of `CLUSTERSCAN` and of other commands that depend on slot ownership.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpStream;

use crate::cluster::nodes::{
    call_node, form_cluster, node_text, start_cluster_node, wait_for_cluster,
};
use crate::support::commands::without_script_name;
use crate::support::{Reply, Server, allow_protocol_errors, wait_until};

/// Returns the cursor and the keys from `CLUSTERSCAN`, or its error.
fn scan(server: &Server, args: &[&str]) -> Result<(String, Vec<String>), String> {
    let args = [&["CLUSTERSCAN"], args].concat();
    let bulk = |reply: &Reply| match reply {
        Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        other => panic!("{other}"),
    };
    match server.client().call(&args) {
        Reply::Array(parts) => {
            let [cursor, Reply::Array(names)] = &parts[..] else { panic!("{parts:?}") };
            Ok((bulk(cursor), names.iter().map(bulk).collect()))
        }
        other => Err(other.to_string()),
    }
}

fn two_node_cluster() -> [Server; 2] {
    let nodes = [start_cluster_node(), start_cluster_node()];
    form_cluster(&[&nodes[0], &nodes[1]]);
    nodes
}

/// Runs a complete scan, sending each cursor to the node that owns its slot.
fn scan_all(nodes: &[Server], options: &[&str]) -> Vec<String> {
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for _ in 0..40_000 {
        let args = [&[cursor.as_str()], options].concat();
        let (next, names) = nodes
            .iter()
            .find_map(|node| scan(node, &args).ok())
            .expect("one node should own the slot");
        found.extend(names);
        if next == "0" {
            return found;
        }
        cursor = next;
    }
    panic!("the scan did not terminate, cursor {cursor}");
}

#[test]
fn clusterscan_returns_every_key_once() {
    let nodes = two_node_cluster();
    let mut all = BTreeSet::new();
    for index in 0..300 {
        let name = format!("key:{index}");
        let line = format!("SET {name} v");
        assert!(nodes.iter().any(|node| call_node(node, &line) == "+OK"), "{line}");
        all.insert(name);
    }
    for index in 0..100 {
        let name = format!("{{06S}}{index}");
        assert_eq!(call_node(&nodes[0], &format!("SADD {name} v")), ":1");
        all.insert(name);
    }
    let tagged = |name: &&String| name.starts_with("{06S}");
    for (options, expected) in [
        (&[][..], all.iter().collect::<Vec<_>>()),
        (&["COUNT", "1000"], all.iter().collect()),
        (&["TYPE", "set"], all.iter().filter(tagged).collect()),
        (&["MATCH", "{06S}*", "COUNT", "7"], all.iter().filter(tagged).collect()),
    ] {
        let mut found = scan_all(&nodes, options);
        found.sort();
        assert_eq!(found.iter().collect::<Vec<_>>(), expected, "{options:?}");
    }
}

#[test]
fn cursor_routes_to_the_next_slot_to_scan() {
    let nodes = two_node_cluster();
    let start = |cursor: &str| Ok((cursor.to_owned(), Vec::new()));
    // Cursor "0" only returns the starting cursor. It is routed like a key of that name (slot
    // 13907).
    assert_eq!(scan(&nodes[1], &["0"]), start("0-{06S}-0"));
    assert_eq!(scan(&nodes[1], &["0", "SLOT", "100"]), start("0-{0or}-0"));
    assert_eq!(scan(&nodes[1], &["0", "MATCH", "{Qi}*"]), start("0-{Qi}-0"));
    assert_eq!(scan(&nodes[1], &["0", "MATCH", "{Qi}*", "SLOT", "0"]), start("0"));
    // After a node's slot range, the cursor points to the next node's. After the last, the scan
    // ends.
    let (cursor, _) = scan(&nodes[0], &["0-{06S}-0"]).expect("the node should own the slot");
    assert_eq!(call_node(&nodes[0], &format!("CLUSTER KEYSLOT {cursor}")), ":8192");
    assert_eq!(scan(&nodes[1], &[&cursor]), start("0"));
    assert_eq!(scan(&nodes[0], &["0-{06S}-0", "SLOT", "0"]), start("0"));
    assert_eq!(scan(&nodes[0], &["0-{Qi}-0", "MATCH", "{06S}*"]), start("0"));
    // After a slot is finished, the cursor skips to the next non-empty slot, not to slot 51.
    for name in ["{4ZG}a", "{0or}a"] {
        assert_eq!(call_node(&nodes[0], &format!("SET {name} v")), "+OK");
    }
    let (cursor, names) =
        scan(&nodes[0], &["0-{4ZG}-0", "COUNT", "1"]).expect("the node should own the slot");
    assert_eq!(names, ["{4ZG}a"]);
    assert!(cursor.contains("-{0or}-") && !cursor.starts_with("0-"), "{cursor}");
    // A position from another process is meaningless, so the scan of the slot restarts.
    let (_, names) =
        scan(&nodes[0], &["abc-{0or}-46913927774208"]).expect("the node should own the slot");
    assert_eq!(names, ["{0or}a"]);
    let moved = format!("-MOVED 0 127.0.0.1:{}", nodes[0].port);
    assert_eq!(scan(&nodes[1], &["0-{06S}-0"]), Err(moved));
}

#[test]
fn clusterscan_rejects_invalid_arguments() {
    let nodes = two_node_cluster();
    for (args, error) in [
        (&["0-{06S}-0", "SLOT", "1"][..], "Cursor slot mismatch with SLOT argument"),
        (&["0-{06S}-0", "SLOT", "16384"], "Invalid or out of range slot"),
        (&["0-{06S}-0", "SLOT", "0", "SLOT", "0"], "SLOT option can only be specified once"),
        (&["0-{06S}-0", "SLOT"], "syntax error"),
        (&["0-{06S}-0", "COUNT", "0"], "syntax error"),
        (&["0-{06S}-0", "TYPE", "nosuch"], r"unknown type name 'nosuch'"),
        (&["0-{06S}", "COUNT", "5"], "Invalid cursor"),
    ] {
        assert_eq!(scan(&nodes[0], args), Err(format!("-ERR {error}")), "{args:?}");
    }
    let standalone = Server::start(&[]);
    let error = "-ERR This instance has cluster support disabled".to_owned();
    assert_eq!(scan(&standalone, &["abc", "BAD"]), Err(error));
}

/// Regression test: the keys of a script's commands were not checked for slot ownership, so a
/// script could read and write slots of another node.
#[test]
fn script_cannot_access_keys_of_other_nodes() {
    let nodes = two_node_cluster();
    let error = |line: &str| format!("-ERR Script attempted to access a non local key {line}");
    for script in [
        "return redis.call('get', '{6ZJ}')",
        "return redis.call('set', '{6ZJ}', 'x')",
        "return redis.call('spublish', '{6ZJ}', 'x')",
        "return redis.call('clusterscan', '0-{6ZJ}-0')",
        "redis.call('set', '{06S}', 'x') return redis.call('get', '{6ZJ}')",
    ] {
        for keys in [&["0"][..], &["1", "{06S}"]] {
            let args = [&["EVAL", script], keys].concat();
            let reply = without_script_name(nodes[0].client().call(&args));
            let expected = error("in a cluster node script: on @user_script:1.");
            assert!(reply.starts_with(&expected), "{script}: {reply}");
        }
    }
    let script = "redis.call('set', '{06S}', '1') return redis.call('get', '{06S}')";
    assert_eq!(nodes[0].client().call(&["EVAL", script, "0"]).to_string(), "\"1\"");
    assert_eq!(call_node(&nodes[1], "EXISTS {6ZJ}"), ":0");
}

#[test]
fn shutdown_safe_fails_on_a_voting_primary() {
    let mut nodes = two_node_cluster();
    let error = "-ERR Errors trying to SHUTDOWN. Check logs.";
    assert_eq!(call_node(&nodes[0], "SHUTDOWN SAFE"), error);
    assert_eq!(call_node(&nodes[0], "SHUTDOWN NOSAVE NOW SAFE"), error);
    assert!(nodes[0].log().contains("This is a voting primary"));
    assert_eq!(call_node(&nodes[0], "PING"), "+PONG");
    // A node without slots does not vote and may shut down.
    assert_eq!(call_node(&nodes[0], "CLUSTER DELSLOTSRANGE 0 8191"), "+OK");
    let [leaving, _] = &mut nodes;
    leaving.client().send(&["SHUTDOWN", "SAFE"]).expect("the request should be sent");
    wait_until("the node has shut down", || {
        TcpStream::connect(("127.0.0.1", leaving.port)).is_err()
    });
}

#[test]
fn bus_counters_include_malformed_messages_and_can_be_reset() {
    allow_protocol_errors();
    let nodes = two_node_cluster();
    let field = |text: &str, name: &str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
        line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{name} in {text}"))
    };
    // Even an idle link exceeds a one-byte limit, as in Valkey, where an empty queue takes 48
    // bytes.
    assert_eq!(call_node(&nodes[0], "CONFIG SET cluster-link-sendbuf-limit 1"), "+OK");
    wait_for_cluster("links are closed", &[&nodes[0]], || {
        let info = node_text(&nodes[0], "CLUSTER INFO");
        field(&info, "total_cluster_links_buffer_limit_exceeded") > 0
            && field(&info, "cluster_stats_messages_sent") > 0
    });
    // The bus thread keeps counting during a transaction, so a reset may need another attempt.
    // Without a working reset, the counters never return to zero.
    wait_for_cluster("the counters are reset", &[&nodes[0]], || {
        let mut client = nodes[0].client();
        for line in [&["MULTI"][..], &["CONFIG", "RESETSTAT"], &["CLUSTER", "INFO"]] {
            client.call(line);
        }
        let Reply::Array(replies) = client.call(&["EXEC"]) else {
            panic!("expected an array from EXEC")
        };
        let Some(Reply::Bulk(info) | Reply::Verbatim(info)) = replies.last() else {
            panic!("expected a bulk string")
        };
        let info = String::from_utf8_lossy(info);
        [
            "cluster_stats_messages_sent",
            "cluster_stats_messages_received",
            "total_cluster_links_buffer_limit_exceeded",
        ]
        .iter()
        .all(|name| field(&info, name) == 0)
    });

    // A MEET message that announces 100 gossip entries but contains none.
    let standalone = start_cluster_node();
    let mut packet = b"RCmb\0\0\x08\xd0\0\x01\0\x01\0\x02\0\x64".to_vec();
    packet.resize(0x8d0, 0);
    packet[40..80].fill(b'a');
    let mut bus = TcpStream::connect(("127.0.0.1", standalone.port + 10_000))
        .expect("the server should accept the connection");
    bus.write_all(&packet).expect("the request should be sent");
    wait_for_cluster("the message is counted", &[&standalone], || {
        field(&node_text(&standalone, "CLUSTER INFO"), "cluster_stats_messages_received") == 1
    });
}

#[test]
fn cluster_commands_follow_redis_by_default() {
    let nodes = two_node_cluster();
    let [source, target] = &mut nodes.each_ref().map(Server::client);
    let call = crate::support::commands::call;
    assert_eq!(call(source, "SELECT 1"), "-ERR SELECT is not allowed in cluster mode");
    let Reply::Array(shards) = source.call(&["CLUSTER", "SHARDS"]) else { panic!("not an array") };
    assert!(shards.iter().all(|shard| matches!(shard, Reply::Array(parts) if parts.len() == 4)));

    // The tests of ioredis move a slot with each node as its own peer.
    let [source_id, target_id] =
        [call(source, "CLUSTER MYID"), call(target, "CLUSTER MYID")].map(|id| id.replace('"', ""));
    assert_eq!(call(target, &format!("CLUSTER SETSLOT 0 IMPORTING {target_id}")), "+OK");
    assert!(call(target, "CLUSTER NODES").contains(&format!("[0-<-{source_id}]")));
    assert_eq!(call(source, &format!("CLUSTER SETSLOT 0 MIGRATING {source_id}")), "+OK");
    for node in [&mut *target, &mut *source] {
        assert_eq!(call(node, &format!("CLUSTER SETSLOT 0 NODE {target_id}")), "+OK");
    }
    assert_eq!(call(target, "SET {06S} 1"), "+OK");
}
