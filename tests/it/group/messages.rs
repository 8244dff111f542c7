//! Pub/Sub in a group that has replicas which are not members.

use rustix::process::Signal;

use super::{Group, send};
use crate::support::commands::info;
use crate::support::{Server, wait_until};

#[test]
fn messages_reach_members_and_attached_replicas_once_without_a_commit() {
    let group = Group::start("--cluster-node-timeout 120000");
    let attached = [0, 1].map(|node| {
        Server::start(&["--replicaof", "127.0.0.1", &group.nodes[node].port.to_string()])
    });
    wait_until("the replicas are attached", || {
        attached
            .iter()
            .all(|it| info(&mut it.client(), "replication", "master_link_status") == "up")
    });
    // A message of a replica's own client must stay out of the stream that this replica forwards.
    assert_eq!(group.call(1, "PUBLISH unused message"), ":0");
    let servers = || group.nodes.iter().chain(&attached);
    let mut subscribers = Vec::from_iter(servers().map(Server::client));
    for subscriber in &mut subscribers {
        send(subscriber, "SUBSCRIBE news");
        send(subscriber, "SSUBSCRIBE news");
    }
    let client = &mut group.nodes[0].client();
    let script = "EVAL redis.call('SET','k',1)return(redis.call('PUBLISH','news',ARGV[1])) 0";
    for (number, command) in ["PUBLISH news", "SPUBLISH news", script].iter().enumerate() {
        assert_eq!(send(client, &format!("{command} {number}")), ":1");
        for subscriber in &mut subscribers {
            let message = subscriber.read().expect("the message arrives").to_string();
            assert!(message.ends_with(&format!(r#""news", "{number}"]"#)), "{message}");
        }
    }
    wait_until("all servers have the same offset", || {
        let offset = |it: &Server| info(&mut it.client(), "replication", "master_repl_offset");
        servers().all(|it| offset(it) == offset(&group.nodes[0]))
    });
    for subscriber in &mut subscribers {
        assert_eq!(send(subscriber, "PING"), r#"["pong", ""]"#);
    }

    group.nodes[2].signal(Signal::STOP);
    assert_eq!(send(client, "PUBLISH news uncommitted"), ":1");
    assert_eq!(send(client, "DBSIZE"), ":1");
    // A write still waits if a message follows it.
    client.send(&Vec::from_iter(script.split(' ').chain(["held"]))).expect("the server runs");
    for _ in 0..2 {
        subscribers[3].read().expect("the message arrives");
    }
    assert!(!client.has_reply());
    group.nodes[2].signal(Signal::CONT);
    assert_eq!(client.read().expect("the write commits").to_string(), ":1");
}

#[test]
fn messages_are_logged_only_for_a_replica_that_is_not_a_member() {
    let group = Group::start("--cluster-node-timeout 120000");
    let client = &mut group.nodes[0].client();
    send(client, &format!("PUBLISH news {}", "x".repeat(100_000)));
    let offset: u64 = info(client, "replication", "master_repl_offset").parse().expect("a number");
    assert!(offset < 100_000, "{offset}");
    let attached = Server::start(&["--replicaof", "127.0.0.1", &group.nodes[1].port.to_string()]);
    let subscriber = &mut attached.client();
    send(subscriber, "SUBSCRIBE news");
    wait_until("a message arrives", || {
        send(client, "PUBLISH news hello");
        subscriber.has_reply()
    });
    assert_eq!(
        subscriber.read().expect("a message").to_string(),
        r#"["message", "news", "hello"]"#
    );
}
