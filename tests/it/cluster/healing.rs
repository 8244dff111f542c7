//! A cluster repairs itself after a crash, a lost directory and the removal of a node.

use super::failover::{cluster_with_replicas, is_primary, options};
use super::nodes::{call_node, node_text};
use crate::admin::http::AdminServer;
use crate::support::commands::{assert_replies, call, info};
use crate::support::{Server, free_port, wait_until};

/// Loading the keys of [`prepare_files`] outlasts the test.
const SLOW_LOAD: [&str; 4] =
    ["--key-load-delay", "100000", "--loading-process-events-interval-bytes", "1024"];

/// Gives the first primary files with 10,000 keys, and one later write.
fn prepare_files(primary: &Server, has_aof: bool) {
    let client = &mut primary.client();
    let fill = "for i=1,10000 do redis.call('SET','{b}'..i,i) end";
    client.call(&["EVAL", fill, "1", "b"]);
    assert_eq!(call(client, if has_aof { "CONFIG SET appendonly yes" } else { "SAVE" }), "+OK");
    wait_until("the files are written", || {
        ["aof_rewrite_scheduled", "aof_rewrite_in_progress"]
            .iter()
            .all(|field| info(client, "persistence", field) == "0")
    });
    assert_replies(client, &[("SET b last", "+OK"), ("WAIT 1 0", ":1")]);
}

#[test]
#[ignore = "slow"]
fn replica_takes_over_while_its_crashed_primary_loads() {
    for aof in ["yes", "no"] {
        let mut nodes = cluster_with_replicas();
        prepare_files(&nodes[0], aof == "yes");
        nodes[0].kill();
        nodes[0].spawn_again(&[&options()[..], &SLOW_LOAD, &["--appendonly", aof]].concat());
        wait_until("the replica serves", || call_node(&nodes[3], "GET b") == "\"last\"");
        assert!(node_text(&nodes[0], "INFO persistence").contains("\nloading:1"));
        assert_eq!(call_node(&nodes[3], "SET b newer"), "+OK");
        assert_eq!(call_node(&nodes[0], "CONFIG SET key-load-delay 0"), "+OK");
        let reader = &mut nodes[0].client();
        wait_until("the former primary is a copy", || {
            call(reader, "READONLY") == "+OK" && call(reader, "GET b") == "\"newer\""
        });
    }
}

/// The replica took the new address for a new primary, and accepted its old snapshot.
#[test]
#[ignore = "slow"]
fn primary_that_restarts_at_another_address_does_not_erase_its_replica() {
    for load in [&[][..], &SLOW_LOAD] {
        let mut nodes = cluster_with_replicas();
        prepare_files(&nodes[0], false);
        // Only the rules for a restarted primary can cause a failover.
        for node in &nodes[1..3] {
            assert_eq!(call_node(node, "CONFIG SET cluster-node-timeout 600000"), "+OK");
        }
        nodes[0].kill();
        nodes[0].port = free_port();
        nodes[0].spawn_again(&[&options()[..], load].concat());
        wait_until("the replica serves", || call_node(&nodes[3], "GET b") == "\"last\"");
    }
}

#[test]
#[ignore = "slow"]
fn older_replica_waits_for_its_loading_primary() {
    let mut nodes = cluster_with_replicas();
    prepare_files(&nodes[0], true);
    let client = &mut nodes[0].client();
    assert_replies(
        client,
        &[("ACL SETUSER default -psync -sync", "+OK"), ("CLIENT KILL TYPE replica", ":0")],
    );
    assert_eq!(client.call(&["SET", "b", &"x".repeat(1 << 20)]).to_string(), "+OK");
    // Only the rule for a loading primary can cause a failover.
    for node in &nodes[1..3] {
        assert_eq!(call_node(node, "CONFIG SET cluster-node-timeout 600000"), "+OK");
    }
    nodes[0].kill();
    nodes[0].spawn_again(&[&options()[..], &SLOW_LOAD, &["--appendonly", "yes"]].concat());
    wait_until("the replica knows of the load", || nodes[3].log().contains("waits for it"));
    wait_until("the replica has waited beyond the node timeout", || {
        let seconds = info(&mut nodes[3].client(), "replication", "master_link_down_since_seconds");
        seconds.parse().is_ok_and(|it: i64| it > 5)
    });
    assert_eq!(call_node(&nodes[0], "CONFIG SET key-load-delay 0"), "+OK");
    wait_until("the primary serves", || call_node(&nodes[0], "STRLEN b") == ":1048576");
}

#[test]
#[ignore = "slow"]
fn shard_survives_the_loss_of_each_directory_in_turn() {
    let mut nodes = cluster_with_replicas();
    assert_replies(&mut nodes[0].client(), &[("SET b kept", "+OK"), ("WAIT 1 0", ":1")]);
    assert_eq!(call_node(&nodes[0], "ACL SETUSER app on >secret (+get ~b)"), "+OK");
    let seed = format!("127.0.0.1:{}", nodes[1].port);
    for index in [3, 0] {
        let (mut server, port) = (nodes.remove(index), free_port());
        let old = node_text(&server, "CLUSTER MYID");
        server.kill();
        for file in std::fs::read_dir(server.dir()).expect("a directory") {
            std::fs::remove_file(file.expect("a file").path()).expect("the directory is writable");
        }
        let added = ["--cluster-join", &seed, "--admin-port", &port.to_string()];
        server.start_again(&[&options()[..], &added].concat());
        let node = AdminServer { server, port };
        wait_until("the node is ready", || node.get("/ready").status == 200);
        assert_eq!(call_node(&node.server, "DBSIZE"), ":1");
        assert_replies(
            &mut node.server.client(),
            &[
                ("AUTH app secret", "+OK"),
                ("EXISTS b", "-NOPERM User app has no permissions to run the 'exists' command"),
            ],
        );
        assert_eq!(call_node(&node.server, "ACL DRYRUN app GET b"), "+OK");
        nodes.insert(index, node.server);
        wait_until("the old ID is forgotten", || {
            nodes.iter().all(|node| !node_text(node, "CLUSTER NODES").contains(&old))
        });
    }
    assert!(is_primary(&nodes[3]) && !is_primary(&nodes[0]));
}

#[test]
fn removed_node_sends_its_clients_to_the_cluster() {
    let nodes = cluster_with_replicas();
    let removed = &nodes[5];
    let subscribers = ["SUBSCRIBE b", "PSUBSCRIBE *"].map(|command| {
        let mut client = removed.client();
        assert!(call(&mut client, command).ends_with(":1]"));
        client
    });
    wait_until("the node knows all owners", || call_node(removed, "GET b").starts_with("-MOVED"));
    let forget = format!("CLUSTER FORGET {}", node_text(removed, "CLUSTER MYID"));
    nodes[..5].iter().for_each(|node| assert_eq!(call_node(node, &forget), "+OK"));
    assert_eq!(call_node(removed, "CLUSTER RESET"), "+OK");
    let moved_to = |node: usize| format!("-MOVED 3300 127.0.0.1:{}", nodes[node].port);
    let mut late = removed.client();
    for command in ["GET b", "PUBLISH b message", "SUBSCRIBE b"] {
        assert_eq!(call(&mut late, command), moved_to(0));
    }
    for mut client in subscribers.into_iter().chain([late]) {
        let error = client.read().expect_err("the connection is closed");
        assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
    }
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
        let lists =
            |node: &Server| call_node(removed, command).contains(&format!(":{},", node.port));
        assert!(lists(&nodes[0]) && !lists(removed), "{command}");
    }
    assert_eq!(call_node(&nodes[3], "CLUSTER FAILOVER"), "+OK");
    wait_until("the removed node follows", || call_node(removed, "GET b") == moved_to(3));
    let first_range = format!("[[:0, :5460, [\"127.0.0.1\", :{},", nodes[3].port);
    assert!(call_node(removed, "CLUSTER SLOTS").starts_with(&first_range));
    assert_eq!(node_text(removed, "CLUSTER NODES").lines().count(), 1);
    assert_replies(&mut removed.client(), &[("CLUSTER RESET", "+OK"), ("CLUSTER SLOTS", "[]")]);
}
