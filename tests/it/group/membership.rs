//! Forming a group, converting other deployments, and replacing members.

use super::{Group, SECRET};
use crate::cluster::nodes::call_node;
use crate::support::{Server, wait_until};
use crate::tools::cluster::{address, fail, finish, spawn, succeed};

#[test]
fn invalid_settings_are_explained() {
    let valid = format!("--group-name g --cluster-bus-secret {SECRET}");
    for (options, problem) in [
        ("--group-name g".to_owned(), "requires cluster-bus-secret"),
        ("--group-members a:1,b:1,c:1".to_owned(), "requires group-name"),
        (format!("{valid} --group-members a:1,b:1,b:1"), "at least three"),
        (format!("{valid} --cluster-enabled yes"), "not allowed in cluster mode"),
        (format!("{valid} --replicaof a 1"), "elects its primary"),
        (format!("{valid} --port 0 --tls-port 1 --tls-replication yes"), "requires tls-cluster"),
    ] {
        let output = Server::startup_error(&options.split(' ').collect::<Vec<_>>());
        assert!(output.contains(problem), "{options}: {output}");
    }
}

#[test]
#[ignore = "slow"]
fn primary_and_replicas_convert_with_the_newest_data() {
    let nodes = [(); 3].map(|()| Server::start(&["--repl-diskless-sync-delay", "0"]));
    let mut client = nodes[2].client();
    for replica in &nodes[..2] {
        assert_eq!(call_node(replica, &format!("REPLICAOF 127.0.0.1 {}", nodes[2].port)), "+OK");
    }
    client.call(&["SET", "key", "old"]);
    assert_eq!(client.call(&["WAIT", "2", "0"]).to_string(), ":2");
    nodes[..2].iter().for_each(|replica| assert_eq!(call_node(replica, "SAVE"), "+OK"));
    client.call(&["SET", "key", "new"]);
    client.call(&["SAVE"]);
    let group = Group::convert(nodes.into(), "--appendonly yes");
    group.wait_until_in_sync();
    (0..3).for_each(|node| assert_eq!(group.call(node, "GET key"), "\"new\""));
}

#[test]
#[ignore = "slow"]
fn unrelated_data_is_never_replaced() {
    let nodes = [(); 3].map(|()| Server::start(&[]));
    for line in ["SET key value", "SAVE"] {
        nodes[1..].iter().for_each(|node| assert_eq!(call_node(node, line), "+OK"));
    }
    let mut group = Group::convert(nodes.into(), "");
    wait_until("the conflict is logged", || {
        group.nodes[0].log().contains("Several members have data")
    });
    assert!(group.call(1, "SET key other").starts_with("-MASTERDOWN "));
    let status = finish(spawn(&format!("status {}", address(&group.nodes[0]))));
    assert_eq!(status["problems"].to_string(), r#"["the group has not formed yet"]"#);
    group.nodes[1].kill();
    std::fs::remove_file(group.nodes[1].dir().join("dump.rdb")).expect("the file exists");
    group.start_again(1);
    group.wait_until_in_sync();
    assert_eq!(group.call(0, "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn members_are_added_removed_and_replaced_with_the_tools() {
    let mut group = Group::start("");
    assert_eq!(group.call(0, "SET key value"), "+OK");
    let [first, second] = [0, 1].map(|node| address(&group.nodes[node]));
    fail(&format!("remove-node {second} {first}"), "at least 3 nodes");
    let new = group.add_node();
    assert!(group.call(new, "SET key lost").starts_with("-MASTERDOWN "));
    fail(&format!("add-node {second} {} --shards 1", address(&group.nodes[new])), "one shard");
    succeed(&format!("add-node {second} {}", address(&group.nodes[new])));
    succeed(&format!("remove-node {second} {first}"));
    for command in ["GET key", "PUBLISH news lost", "SUBSCRIBE news"] {
        assert!(group.call(0, command).starts_with("-MASTERDOWN "), "{command}");
    }
    assert_eq!(group.call(group.wait_for_primary(&[1, 2, 3]), "GET key"), "\"value\"");

    // A member that has lost its disk returns by itself, under a new ID.
    let lost = group.id(2);
    group.nodes[2].kill();
    for file in std::fs::read_dir(group.nodes[2].dir()).expect("a directory") {
        std::fs::remove_file(file.expect("a file").path()).expect("the directory is writable");
    }
    group.start_again(2);
    group.wait_until("the new node is in sync", || group.info(2, "shard_state") == "in-sync");
    group.wait_until("the old ID is removed", || {
        (1..4).all(|node| !group.call(node, "CLUSTER MEMBERS").contains(&lost))
    });
    wait_until("the group is healthy", || {
        finish(spawn(&format!("status {second}")))["error"].is_null()
    });
}

#[test]
#[ignore = "slow"]
fn old_id_of_a_member_with_a_hostname_is_removed() {
    let mut group = Group::start("--cluster-announce-hostname localhost");
    let lost = group.id(2);
    group.nodes[2].kill();
    for file in std::fs::read_dir(group.nodes[2].dir()).expect("a directory") {
        std::fs::remove_file(file.expect("a file").path()).expect("the directory is writable");
    }
    group.start_again(2);
    group.wait_until("the old ID is removed", || {
        (0..3).all(|node| !group.call(node, "CLUSTER MEMBERS").contains(&lost))
    });
    group.wait_until_in_sync();
}

#[test]
#[ignore = "slow"]
fn removed_member_stays_out_after_the_blacklist_and_a_restart() {
    let mut group = Group::start("--appendonly yes --appendfsync always");
    let (new, removed) = (group.add_node(), group.id(2));
    let first = address(&group.nodes[0]);
    succeed(&format!("add-node {first} {}", address(&group.nodes[new])));
    group.nodes[2].kill();
    wait_until("the member is removed", || {
        finish(spawn(&format!("remove-node {first} {removed}")))["error"].is_null()
    });
    // A restart empties the blacklist.
    [0, 1, 3].into_iter().for_each(|node| group.nodes[node].kill());
    (0..4).for_each(|node| group.start_again(node));
    group.wait_for_primary(&[0, 1, 3]);
    wait_until("the removed member has introduced itself twice to each node", || {
        let is_known = |node| group.call(node, "CLUSTER MEMBERS").contains(&removed);
        assert!(![0, 1, 3].into_iter().any(is_known));
        group.nodes[2].log().matches("Sending MEET packet").count() >= 6
    });
    assert!(group.call(2, "GET key").starts_with("-MASTERDOWN "));
}

#[test]
#[ignore = "slow"]
fn member_with_unrelated_data_is_reported_and_can_be_removed() {
    let mut group = Group::start("");
    let mut stranger = Server::start(&[]);
    for line in ["SET key own", "SAVE"] {
        assert_eq!(call_node(&stranger, line), "+OK");
    }
    stranger.kill();
    let members: Vec<_> = group.nodes.iter().map(address).collect();
    group.add_options(&format!("--group-members {}", members.join(",")));
    group.nodes.push(stranger);
    group.start_again(3);
    let [first, stranger] = [0, 3].map(|node| address(&group.nodes[node]));
    // `cluster_known_nodes` would count a handshake, which the tool does not see.
    let ids = [0, 1, 2, 3].map(|node| group.id(node));
    group.wait_until("all nodes know each other", || {
        let views = [0, 1, 2, 3].map(|node| group.call(node, "CLUSTER MEMBERS"));
        views.iter().all(|view| ids.iter().all(|id| view.contains(id)))
    });
    assert!(!finish(spawn(&format!("status {first}")))["error"].is_null());
    succeed(&format!("remove-node {first} {stranger}"));
    assert!(group.call(3, "INFO keyspace").contains("keys=1,"));
}

#[test]
#[ignore = "slow"]
fn last_member_is_recovered() {
    let mut group = Group::start("");
    assert_eq!(group.call(0, "SET key value"), "+OK");
    (0..2).for_each(|node| group.nodes[node].kill());
    let survivor = address(&group.nodes[2]);
    let status = finish(spawn(&format!("status {survivor}")));
    let text = format!("{} {}", status["problems"], status["remedies"]);
    assert!(
        text.contains("recover") && !text.contains("shard") && !text.contains("slot"),
        "{text}"
    );
    succeed(&format!("recover {survivor} --yes"));
    let new = [(); 2].map(|()| group.add_node()).map(|node| address(&group.nodes[node]));
    succeed(&format!("add-node {survivor} {}", new.join(" ")));
    assert_eq!(group.call(group.wait_for_primary(&[2]), "APPEND key !"), ":6");
}

#[test]
#[ignore = "slow"]
fn running_server_is_imported_with_all_databases() {
    let (source, group) = (Server::start(&[]), Group::start(""));
    for line in ["MSET a 1 b 2", "MOVE b 15"] {
        call_node(&source, line);
    }
    crate::tools::import::succeed(&group.nodes[1], &source, "");
    let copy = Server::start(&[]);
    crate::tools::import::succeed(&copy, &group.nodes[2], "");
    assert_eq!(call_node(&copy, "INFO keyspace"), call_node(&source, "INFO keyspace"));
    assert_eq!(group.call(1, "INFO keyspace"), call_node(&source, "INFO keyspace"));
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn member_that_returns_empty_at_a_new_address_replaces_the_owner_of_its_name() {
    let env = [crate::support::preload_faults()];
    let nodes = [(); 3].map(|()| Server::start_with_env(&[], &env));
    let resolve = |nodes: &[Server], host: &str| {
        for node in nodes {
            std::fs::write(node.dir().join("member.test"), host)
                .expect("the directory is writable");
        }
    };
    resolve(&nodes, "1");
    let [first, second] = [0, 1].map(|node| address(&nodes[node]));
    let members = format!("--group-members {first},{second},member.test:{}", nodes[2].port);
    let mut group = Group::convert(nodes.into(), &members);
    group.wait_until_in_sync();
    let lost = group.id(2);
    group.nodes[2].kill();
    group.wait_until("the member has failed", || group.call(0, "CLUSTER MEMBERS").contains("fail"));
    for file in std::fs::read_dir(group.nodes[2].dir()).expect("a directory") {
        std::fs::remove_file(file.expect("a file").path()).expect("the directory is writable");
    }
    resolve(&group.nodes, "24");
    let options = format!("{} --bind 127.0.0.24 --bind-source-addr 127.0.0.24", group.options[2]);
    group.nodes[2].spawn_again(&Vec::from_iter(options.split_whitespace()));
    wait_until("the old ID is removed", || !group.call(0, "CLUSTER MEMBERS").contains(&lost));
    wait_until("the group is healthy", || {
        finish(spawn(&format!("status {first}")))["error"].is_null()
    });
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn empty_cache_resumes_after_a_restart_at_new_addresses() {
    let mut group = Group::start("");
    let ip = |node: usize| format!("127.0.0.{}", 21 + node);
    let members = [0, 1, 2].map(|node| format!("{}:{}", ip(node), group.nodes[node].port));
    group.nodes.iter_mut().for_each(|node| node.kill());
    for node in 0..3 {
        let (old, ip, members) = (&group.options[node], ip(node), members.join(","));
        let options =
            format!("{old} --bind {ip} --bind-source-addr {ip} --group-members {members}");
        group.nodes[node].spawn_again(&Vec::from_iter(options.split_whitespace()));
    }
    for member in &members {
        wait_until("the group is healthy", || {
            finish(spawn(&format!("status {member}")))["error"].is_null()
        });
    }
}

#[test]
fn voter_needs_little_memory() {
    let used = |server: &Server| -> u64 {
        crate::support::commands::info(&mut server.client(), "memory", "used_memory")
            .parse()
            .expect("a number")
    };
    let (group, plain) =
        (Group::start(""), Server::start(&["--cluster-enabled", "yes", "--threads", "2"]));
    wait_until("the difference is below 2 MiB", || {
        used(&group.nodes[0]) < used(&plain) + (2 << 20)
    });
}
