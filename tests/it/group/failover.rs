//! What ordinary clients see of a group, before and after a failover.

use rustix::process::Signal;

use super::{Group, send};
use crate::admin::http::http_request;
use crate::support::{Client, free_port, wait_until};
use crate::tools::cluster::{address, succeed};

#[test]
fn group_looks_standalone_and_keeps_everything_through_a_crash() {
    let mut group = Group::start("");
    let mut client = group.nodes[0].client();
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]).to_string(), "\"lib\"");
    for (line, expected) in [
        ("ACL SETUSER app on >secret ~* +@all", "+OK"),
        ("SELECT 9", "+OK"),
        ("MSET a 1 b 2", "+OK"),
        ("EVAL return(redis.call('MGET','a','b')) 0", r#"["1", "2"]"#),
        ("SWAPDB 9 3", "+OK"),
        ("CLUSTER INFO", "-ERR This instance has cluster support disabled"),
        ("READONLY", "-ERR This instance has cluster support disabled"),
        ("CLUSTER NODES", "-ERR This instance has cluster support disabled"),
        ("CLUSTER SLOTS", "-ERR This instance has cluster support disabled"),
        ("REPLICAOF NO ONE", "-ERR REPLICAOF not allowed in a replication group."),
    ] {
        assert_eq!(send(&mut client, line), expected, "{line}");
    }
    assert!(send(&mut client, "HELLO").contains(r#""mode", "standalone""#));
    group.nodes[0].kill();
    let mut client = group.nodes[group.wait_for_primary(&[1, 2])].client();
    for (line, expected) in
        [("AUTH app secret", "+OK"), ("SELECT 3", "+OK"), ("GET b", "\"2\""), ("FCALL one 0", ":1")]
    {
        assert_eq!(send(&mut client, line), expected, "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn clients_of_the_wrong_node_are_disconnected() {
    let mut group = Group::start("");
    assert_eq!(group.call(0, "SET key value"), "+OK");
    for line in ["SET key other", "EVAL return(redis.call('DEL','key')) 0"] {
        let mut client = group.nodes[1].client();
        assert_eq!(send(&mut client, "GET key"), "\"value\"");
        assert!(send(&mut client, line).starts_with("-READONLY "));
        assert!(client.read().is_err());
    }
    let mut idle = group.nodes[0].client();
    assert_eq!(send(&mut idle, "PING"), "+PONG");
    assert_eq!(group.ask(2, "SENTINEL FAILOVER mymaster"), "+OK");
    assert!(idle.read().is_err());
    // A node that has lost its data must not say that the key is missing.
    group.wait_for_primary(&[1, 2]);
    group.wait_until("node 0 is a replica", || group.info(0, "shard_state") == "in-sync");
    group.nodes.iter_mut().for_each(|node| node.kill());
    group.start_again(0);
    assert!(group.call(0, "GET key").starts_with("-MASTERDOWN "));
    for line in ["SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "HELLO 3", "PING"] {
        assert!(group.ask(0, line).starts_with("-LOADING "), "{line}");
    }
    assert!(group.ask(0, "SENTINEL CKQUORUM mymaster").starts_with("-NOQUORUM "));
}

#[test]
#[ignore = "slow"]
fn probe_succeeds_only_on_the_primary() {
    let mut group = Group::start("");
    let port = free_port();
    group.options[1] += &format!(" --admin-port {port}");
    group.nodes[1].kill();
    group.start_again(1);
    group.wait_until_in_sync();
    let probe = || http_request(port, "GET", "/primary", &[("Host", "localhost")], "");
    assert_eq!(probe().expect("a response").status, 503);
    assert_eq!(group.call(1, "CLUSTER FAILOVER"), "+OK");
    group.wait_for_primary(&[1]);
    assert_eq!(probe().expect("a response").status, 200);
    [0, 2].into_iter().for_each(|node| group.nodes[node].kill());
    wait_until("the probe fails without a lease", || probe().is_ok_and(|it| it.status == 503));
}

#[test]
#[ignore = "slow"]
fn asynchronous_group_waits_for_no_replica_and_restarts_by_itself() {
    let mut group = Group::start("--group-consistency async --appendonly yes");
    assert_eq!(group.info(0, "consistency"), "async-group");
    let mut client = group.nodes[0].client();
    group.nodes[2].while_stopped(|| {
        assert_eq!(send(&mut client, "SET key 1"), "+OK");
        assert_eq!(group.info(0, "shard_copies"), "3");
    });
    assert_eq!(send(&mut client, "WAIT 2 0"), ":2");
    group.nodes[0].kill();
    assert_eq!(group.call(group.wait_for_primary(&[1, 2]), "INCR key"), ":2");
    (1..3).for_each(|node| group.nodes[node].kill());
    (0..3).for_each(|node| group.start_again(node));
    let primary = group.wait_for_primary(&[0, 1, 2]);
    assert_eq!(group.call(primary, "GET key"), "\"2\"");
    let report = succeed(&format!("consistency {} strong", address(&group.nodes[primary])));
    assert_eq!(report["consistency"]["copies_min"], 2);
    let report = succeed(&format!("consistency {} async", address(&group.nodes[primary])));
    assert_eq!(report["consistency"]["mode"], "async-group");
}

#[test]
#[ignore = "slow"]
fn sigterm_hands_over_to_a_replica_that_may_be_promoted() {
    let mut group = Group::start("");
    assert_eq!(group.call(1, "CONFIG SET replica-priority 0"), "+OK");
    group.wait_until("the primary knows the priority", || {
        group.ask(0, "SENTINEL REPLICAS mymaster").contains(r#""slave-priority", "0""#)
    });
    assert_eq!(group.call(0, "SET key value"), "+OK");
    group.nodes[0].signal(Signal::TERM);
    wait_until("the primary has exited", || group.nodes[0].has_exited());
    assert!(group.nodes[0].log().contains(&format!("failover to replica {}", group.id(2))));
    assert_eq!(group.wait_for_primary(&[1, 2]), 2);
    assert_eq!(group.call(2, "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn writes_that_another_program_has_appended_do_not_win_an_election() {
    for (options, signal) in [
        ("--appendfsync always", Signal::KILL),
        ("--appendfsync always", Signal::TERM),
        ("--appendfsync everysec", Signal::TERM),
    ] {
        let mut group = Group::start(&format!("--appendonly yes {options}"));
        assert_eq!(group.call(0, "SET key value"), "+OK");
        for node in [2, 1, 0] {
            group.nodes[node].signal(signal);
            wait_until("the member has exited", || group.nodes[node].has_exited());
        }
        // Redis and Valkey append to the last file of the manifest.
        let dir = group.nodes[1].dir().join("appendonlydir");
        let manifest = std::fs::read_to_string(dir.join("appendonly.aof.manifest")).expect("text");
        let name = manifest.lines().last().and_then(|line| line.split(' ').nth(1));
        let path = dir.join(name.expect("a file name"));
        let mut bytes = std::fs::read(&path).expect("the file exists");
        bytes.extend(b"*1\r\n$8\r\nFLUSHALL\r\n".repeat(10));
        std::fs::write(path, bytes).expect("the file is writable");
        (0..3).for_each(|node| group.start_again(node));
        group.wait_until_in_sync();
        (0..3).for_each(|node| assert_eq!(group.call(node, "GET key"), "\"value\"", "{options}"));
    }
}

/// Crashes all members in their first term, and lets node 1 log more writes as a standalone server.
fn crash_and_change_one_copy(options: &str) -> Group {
    let mut group = Group::start(&format!("--appendonly yes {options}"));
    assert_eq!(group.call(0, "SET key value"), "+OK");
    wait_until("all files have the key", || (0..3).all(|node| has_in_aof(&group, node, "value")));
    group.nodes.iter_mut().for_each(|node| node.kill());
    group.nodes[1].start_again(&["--appendonly", "yes", "--cluster-config-file", "other.conf"]);
    assert_eq!(group.call(1, &format!("SET key {}", "x".repeat(10_000))), "+OK");
    group.nodes[1].kill();
    (0..3).for_each(|node| group.start_again(node));
    group
}

fn has_in_aof(group: &Group, node: usize, text: &str) -> bool {
    let files = std::fs::read_dir(group.nodes[node].dir().join("appendonlydir")).expect("an AOF");
    let mut contents = files.flatten().filter_map(|it| std::fs::read(it.path()).ok());
    contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

#[test]
#[ignore = "slow"]
fn recovery_discards_a_copy_that_was_changed_outside_the_group() {
    let group = crash_and_change_one_copy("");
    let report = succeed(&format!("recover {} --yes", address(&group.nodes[1])));
    let loss = format!("1 key(s) on {}, whose history is unknown", address(&group.nodes[1]));
    assert!(report["losses"].to_string().contains(&loss), "{report:#}");
    assert_eq!(group.call(group.wait_for_primary(&[0, 1, 2]), "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn asynchronous_group_discards_a_copy_that_was_changed_outside_it() {
    let group = crash_and_change_one_copy("--group-consistency async");
    assert_eq!(group.call(group.wait_for_primary(&[0, 1, 2]), "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn member_with_priority_0_passes_on_its_longer_log_and_hands_over() {
    let mut group = Group::start("--appendonly yes --appendfsync always");
    assert_eq!(group.call(0, "SET key value"), "+OK");
    let mut writer = group.nodes[0].client();
    group.nodes[1].signal(Signal::STOP);
    writer.send(&["SET", "other", "uncommitted"]).expect("sent");
    wait_until("node 2 has the write", || has_in_aof(&group, 2, "uncommitted"));
    group.nodes.iter_mut().for_each(|node| node.kill());
    group.options[2] += " --replica-priority 0";
    (1..3).for_each(|node| group.start_again(node));
    let values = group.call(group.wait_for_primary(&[1]), "MGET key other");
    assert_eq!(values, r#"["value", "uncommitted"]"#);
}

#[test]
fn members_replicate_whatever_the_users_are() {
    let group = Group::start("");
    let mut client = group.nodes[0].client();
    for (line, expected) in [
        ("ACL SETUSER admin on >secret ~* +@all", "+OK"),
        ("AUTH admin secret", "+OK"),
        ("ACL SETUSER default off -@all", "+OK"),
        ("CLIENT KILL TYPE replica", ":2"),
    ] {
        assert_eq!(send(&mut client, line), expected, "{line}");
    }
    wait_until("a write commits", || send(&mut client, "SET key value") == "+OK");
}

#[test]
#[ignore = "slow"]
fn clients_without_a_password_cannot_fill_the_reserve_for_replicas() {
    let group = Group::start("--requirepass data");
    let mut admin = group.nodes[0].client();
    assert_eq!(send(&mut admin, "AUTH data"), "+OK");
    let id = send(&mut admin, "CLUSTER MYID").replace('"', "");
    assert_eq!(send(&mut admin, "CONFIG SET maxclients 1"), "+OK");
    let greet = |_| {
        let mut client = Client::connect(group.nodes[0].port).expect("the server accepts");
        let reply = send(&mut client, &format!("REPLCONF set-cluster-node-id {id}"));
        assert!(reply.starts_with("-NOAUTH "), "{reply}");
        client
    };
    // Each of these is admitted as far as a replica is before it authenticates.
    let _strangers: Vec<Client> = (0..600).map(greet).collect();
    assert_eq!(send(&mut admin, "CLIENT KILL TYPE replica"), ":2");
    wait_until("a write commits", || send(&mut admin, "SET key value") == "+OK");
}
