//! Tests subscriptions whose channels change while they run (invariant I19).

use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;
use tsubame_client::{Client, Credentials, Error, Event, Slot, Subscription};

use crate::on_both_servers;
use crate::support::{Cluster, MAX_WAIT, Server, wait_until};

on_both_servers! {
    current_set_is_restored_after_a_reconnect,
    shard_channels_of_several_nodes_move_independently,
    failed_or_cancelled_call_adds_nothing,
    concurrent_changes_leave_exactly_the_final_set,
}

async fn connect(server: &Server) -> Client {
    Client::builder().seed(&server.addr()).unwrap().timeout(MAX_WAIT).connect().await.unwrap()
}

async fn next(subscription: &mut Subscription) -> Event {
    timeout(MAX_WAIT, subscription.next()).await.expect("an event").expect("an open subscription")
}

async fn expect_message(subscription: &mut Subscription, channel: &str) {
    match next(subscription).await {
        Event::Message(message) => assert_eq!(message.channel, channel),
        other => panic!("{other:?}"),
    }
}

/// Waits until `PUBSUB CHANNELS` or `PUBSUB SHARDCHANNELS` lists exactly `expected`.
async fn expect_listed(server: &Server, subcommand: &str, expected: &[&str]) {
    wait_until(&format!("{subcommand} is {expected:?}"), async || {
        let reply = server.call(&["PUBSUB", subcommand]);
        let names: Vec<_> = reply.lines().skip(2).step_by(2).collect();
        names.len() == expected.len() && expected.iter().all(|name| names.contains(name))
    })
    .await;
}

async fn current_set_is_restored_after_a_reconnect(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = connect(&server).await;
    let mut messages = client.subscribe(["old", "kept"]).await.unwrap();
    let handle = messages.handle().clone();
    handle.subscribe(["new", "new", "kept"]).await.unwrap();
    handle.psubscribe(["p.*", "q.*"]).await.unwrap();
    handle.ssubscribe(["old", "shard"]).await.unwrap();
    handle.unsubscribe(["old", "unknown"]).await.unwrap();
    handle.punsubscribe("q.*").await.unwrap();
    handle.sunsubscribe("shard").await.unwrap();
    for _ in 0..2 {
        expect_listed(&server, "CHANNELS", &["kept", "new"]).await;
        expect_listed(&server, "SHARDCHANNELS", &["old"]).await;
        let patterns = async || server.call(&["PUBSUB", "NUMPAT"]) == ":1\r\n";
        wait_until("one pattern remains", patterns).await;
        for channel in ["old", "q.1", "kept", "new", "p.1"] {
            client.publish(channel, "x").await.unwrap();
        }
        for channel in ["kept", "new", "p.1"] {
            expect_message(&mut messages, channel).await;
        }
        client.spublish("old", "x").await.unwrap();
        expect_message(&mut messages, "old").await;
        assert_eq!(server.call(&["CLIENT", "KILL", "TYPE", "pubsub"]), ":1\r\n");
        assert!(matches!(next(&mut messages).await, Event::Gap { .. }));
    }
    drop(messages);
    assert!(matches!(handle.subscribe("late").await, Err(Error::Closed)));
}

async fn shard_channels_of_several_nodes_move_independently(binary: &Path) {
    let cluster = Cluster::start(binary, 2);
    let [first, second] = &cluster.servers[..] else { panic!() };
    let client = cluster.client().await;
    // `{b}` and `{c}` are on the first node, and `{a}` is on the second.
    let mut messages = client.ssubscribe(["{a}1", "{b}1", "{b}2"]).await.unwrap();
    messages.handle().ssubscribe(["{b}3", "{c}1"]).await.unwrap();
    messages.handle().sunsubscribe("{b}2").await.unwrap();
    expect_listed(first, "SHARDCHANNELS", &["{b}1", "{b}3", "{c}1"]).await;
    let connections = || first.call(&["CLIENT", "LIST", "TYPE", "pubsub"]);
    let connection_id = || connections().split_whitespace().nth(1).unwrap().to_owned();
    let id = connection_id();
    assert_eq!(connections().matches(" addr=").count(), 1);

    cluster.move_slot(Slot::of(b"b"), first.port, second.port, &[]).unwrap();
    assert!(matches!(next(&mut messages).await, Event::Gap { .. }));
    expect_listed(second, "SHARDCHANNELS", &["{a}1", "{b}1", "{b}3"]).await;
    expect_listed(first, "SHARDCHANNELS", &["{c}1"]).await;
    assert_eq!(connection_id(), id, "the other channels keep their connection");
    client.spublish("{b}3", "x").await.unwrap();
    let mut moves = Vec::new();
    loop {
        match next(&mut messages).await {
            Event::Moved { to } => moves.push(to.port()),
            Event::Message(message) => break assert_eq!(message.channel, "{b}3"),
            _ => {}
        }
    }
    assert_eq!(moves.last(), Some(&second.port));
    for channel in ["{a}1", "{b}1", "{c}1"] {
        client.spublish(channel, "x").await.unwrap();
        expect_message(&mut messages, channel).await;
    }
    messages.handle().sunsubscribe("{c}1").await.unwrap();
    wait_until("the unused connection closes", async || !connections().contains("addr=")).await;
}

async fn failed_or_cancelled_call_adds_nothing(binary: &Path) {
    let server = Server::start(binary, &[]);
    server.call(&["ACL", "SETUSER", "ada", "on", ">secret", "resetchannels", "&ok.*", "+@all"]);
    let builder = Client::builder().seed(&server.addr()).unwrap().timeout(MAX_WAIT);
    let client = builder.credentials(Credentials::new("ada", "secret")).connect().await.unwrap();
    let mut messages = client.subscribe("ok.1").await.unwrap();
    let handle = messages.handle().clone();
    let error = handle.subscribe(["ok.1", "ok.2", "forbidden"]).await.unwrap_err();
    assert_eq!(error.code(), Some("NOPERM"));
    let too_many = handle.subscribe((0..100_000).map(|n| format!("ok.x{n}"))).await;
    assert_eq!(too_many.unwrap_err().kind(), "config");
    // The pause prevents the confirmation.
    server.call(&["CLIENT", "PAUSE", "300", "ALL"]);
    if timeout(Duration::ZERO, handle.subscribe("ok.3")).await.is_ok() {
        handle.unsubscribe("ok.3").await.unwrap();
    }
    handle.subscribe("ok.4").await.unwrap();
    expect_listed(&server, "CHANNELS", &["ok.1", "ok.4"]).await;
    client.publish("ok.1", "x").await.unwrap();
    expect_message(&mut messages, "ok.1").await;
}

async fn concurrent_changes_leave_exactly_the_final_set(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = connect(&server).await;
    // This channel keeps the connection open. Otherwise PUBLISH could count one that is closing.
    let messages = client.subscribe("kept").await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..8 {
        let (client, handle) = (client.clone(), messages.handle().clone());
        tasks.spawn(async move {
            let own = format!("own{task}");
            for _ in 0..50 {
                handle.subscribe([&own, "shared"]).await.unwrap();
                assert_eq!(client.publish(&own, "x").await.unwrap(), 1);
                handle.unsubscribe([&own, "shared"]).await.unwrap();
            }
            if task < 2 {
                handle.subscribe(&own).await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    expect_listed(&server, "CHANNELS", &["kept", "own0", "own1"]).await;
}
