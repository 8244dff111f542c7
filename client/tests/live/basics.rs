//! Tests of commands, batches, metadata requests, slot migration, Pub/Sub and cancellation.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use crate::on_both_servers;
use crate::support::{Cluster, MAX_WAIT, Server};
use bytes::Bytes;
use tsubame_client::{Client, Error, Event, Executed, Kind, Route, Script, Slot, Value, commands};

on_both_servers! {
    all_command_families_work_in_cluster_and_standalone_mode,
    a_batch_over_all_slots_keeps_its_order,
    no_metadata_command_is_sent_in_steady_state,
    a_migrating_slot_is_followed,
    messages_arrive_and_a_lost_connection_reports_a_gap,
    messages_arrive_in_publish_order,
    cancelled_commands_do_not_affect_other_replies,
    client_reconnects_to_a_restarted_server,
    error_of_a_script_may_follow_its_writes,
}

fn b(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

async fn all_command_families_work_in_cluster_and_standalone_mode(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    assert_eq!(client.topology().kind(), Kind::Cluster);
    check_command_families(&client).await;
    let single = Server::start(binary, &[]);
    let client = Client::connect(&format!("redis://{}/3", single.addr())).await.unwrap();
    assert_eq!(client.topology().kind(), Kind::Standalone);
    check_command_families(&client).await;
    client.set("a", 1).await.unwrap();
    assert!(
        single.call(&["INFO", "keyspace"]).contains("db3:"),
        "the database in the URL should be selected"
    );
}

async fn check_command_families(client: &Client) {
    // Strings.
    assert_eq!(client.set("s", "1").ex(100).await.unwrap(), Some(b("OK")));
    assert_eq!(client.set("s", "2").nx().await.unwrap(), None);
    assert_eq!(client.set("s", "5").get().await.unwrap(), Some(b("1")));
    assert_eq!(client.incrby("s", 5).await.unwrap(), 10);
    assert_eq!(client.get("s").as_::<u32>().await.unwrap(), 10);
    assert_eq!(client.get("missing").await.unwrap(), None);
    assert_eq!(client.append("s", "x").await.unwrap(), 3);
    assert_eq!(client.getrange("s", 0, 1).await.unwrap(), b("10"));
    assert_eq!(client.incrbyfloat("f", 1.5).await.unwrap(), 1.5);
    let error = client.incr("s").await.unwrap_err();
    assert_eq!(error.code(), Some("ERR"));
    // Multi-key commands.
    let pairs: Vec<(String, i32)> = (0..100).map(|n| (format!("many:{n}"), n)).collect();
    client.mset(pairs.clone()).non_atomic().await.unwrap();
    let names: Vec<&String> = pairs.iter().map(|(name, _)| name).collect();
    let values: Vec<Option<i32>> = client.mget(names.clone()).as_().await.unwrap();
    assert_eq!(values, (0..100).map(Some).collect::<Vec<_>>());
    assert_eq!(client.exists(names.clone()).await.unwrap(), 100);
    assert_eq!(client.del(names).await.unwrap(), 100);
    // Keys.
    assert!(client.expire("s", 50).await.unwrap());
    assert!(!client.expire("s", 10).gt().await.unwrap());
    assert!((1..=50).contains(&client.ttl("s").await.unwrap()));
    assert_eq!(client.type_of("s").await.unwrap(), "string");
    client.rename("{k}a", "{k}b").await.unwrap_err();
    client.set("{k}a", "").await.unwrap();
    client.rename("{k}a", "{k}b").await.unwrap();
    // Lists.
    assert_eq!(client.rpush("l", ["a", "b", "c"]).await.unwrap(), 3);
    assert_eq!(client.lrange("l", 0, -1).as_::<Vec<String>>().await.unwrap(), ["a", "b", "c"]);
    assert_eq!(client.lpop("l").await.unwrap(), Some(b("a")));
    assert_eq!(client.lpos("l", "c").await.unwrap(), Some(1));
    // Hashes.
    assert_eq!(client.hset("h", [("a", 1), ("b", 2)]).await.unwrap(), 2);
    let all: HashMap<String, i64> = client.hgetall("h").as_().await.unwrap();
    assert_eq!(all, HashMap::from([("a".to_owned(), 1), ("b".to_owned(), 2)]));
    assert_eq!(client.hmget("h", ["a", "x"]).await.unwrap(), [Some(b("1")), None]);
    // Sets.
    assert_eq!(client.sadd("{t}1", ["a", "b"]).await.unwrap(), 2);
    client.sadd("{t}2", ["b", "c"]).await.unwrap();
    assert_eq!(client.sinter(["{t}1", "{t}2"]).await.unwrap(), [b("b")].into());
    assert_eq!(client.sintercard(["{t}1", "{t}2"]).limit(5).await.unwrap(), 1);
    // Sorted sets.
    client.zadd("{z}1", [(1.5, "a"), (2.5, "b")]).await.unwrap();
    let scored = client.zrange("{z}1", 0, -1).rev().withscores().await.unwrap();
    assert_eq!(scored, [(b("b"), 2.5), (b("a"), 1.5)]);
    assert_eq!(client.zscore("{z}1", "a").await.unwrap(), Some(1.5));
    assert_eq!(client.zunionstore("{z}3", ["{z}1", "{z}2"]).await.unwrap(), 2);
    assert_eq!(client.zpopmin("{z}1").await.unwrap(), [(b("a"), 1.5)]);
    // Scripts.
    let script = Script::new("return {KEYS[1], ARGV[1], redis.call('INCR', KEYS[1])}");
    for n in [1, 2] {
        let (key, arg, count): (String, String, i64) =
            script.call(client).key("counter").arg("x").run().await.unwrap();
        assert_eq!((key.as_str(), arg.as_str(), count), ("counter", "x", n));
    }
    assert_eq!(client.script_load("return 7").await.unwrap(), Script::new("return 7").sha1());
    let known = client.script_exists([Script::new("return 7").sha1(), "0"]).await.unwrap();
    assert_eq!(known, [true, false]);
    // Connection commands and commands for all nodes.
    assert_eq!(client.ping().await.unwrap(), "PONG");
    assert_eq!(client.echo("hi").await.unwrap(), b("hi"));
    assert!(client.dbsize().await.unwrap() >= 8);
    assert!(client.keys("*").await.unwrap().contains(&b("counter")));
    // Raw commands.
    let encoding: String = client.cmd("object encoding").arg("counter").as_().await.unwrap();
    assert_eq!(encoding, "int");
    client.cmd("NOSUCH").arg("x").on(Route::AnyPrimary).await.unwrap_err();
    assert!(matches!(client.cmd("NOSUCH").arg("x").await, Err(Error::NoRoute(_))));
    let big = "x".repeat(3_000_000);
    client.set("big", &big).await.unwrap();
    assert_eq!(client.get("big").as_::<String>().await.unwrap(), big);
    client.flushall().await.unwrap();
    assert_eq!(client.dbsize().await.unwrap(), 0);
}

async fn a_batch_over_all_slots_keeps_its_order(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let mut batch = client.batch();
    for n in 0..300 {
        batch.push(commands::set(format!("k{n}"), n));
    }
    let gets: Vec<_> = (0..300).map(|n| batch.push(commands::get(format!("k{n}")))).collect();
    let wrong = batch.push(commands::lpush("k0", ["x"]));
    let mut replies = batch.run().await;
    for (n, ticket) in gets.into_iter().enumerate() {
        assert_eq!(replies.take(ticket).unwrap(), Some(b(&n.to_string())));
    }
    assert_eq!(replies.take(wrong).unwrap_err().code(), Some("WRONGTYPE"));
}

/// Invariant I3: in steady state the servers receive only the application's commands.
async fn no_metadata_command_is_sent_in_steady_state(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let work = || async {
        for n in 0..500 {
            client.set(format!("k{n}"), n).await.unwrap();
            client.get(format!("k{n}")).await.unwrap();
            // An application error must not trigger a metadata request.
            client.lpush(format!("k{n}"), ["x"]).await.unwrap_err();
        }
    };
    work().await;
    cluster.servers.iter().for_each(|server| {
        server.call(&["CONFIG", "RESETSTAT"]);
    });
    work().await;
    let metadata = ["command", "cluster", "hello", "auth", "readonly", "ping", "asking", "client"];
    for server in &cluster.servers {
        assert_eq!(server.calls(&metadata), 0, "{}", server.call(&["INFO", "commandstats"]));
        assert_eq!(server.calls(&["command"]), 0);
    }
    assert_eq!(
        cluster.servers.iter().map(|s| s.calls(&["get", "set", "lpush"])).sum::<u64>(),
        1500
    );
    assert_eq!(client.stats().moved, 0);
}

/// A slot migrates key by key under load. No write is lost, no command fails, and topology requests
/// stay within the rate limit.
async fn a_migrating_slot_is_followed(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let key = |n: usize| format!("{{migrating}}{n}");
    let slot = Slot::of(b"{migrating}");
    for n in 0..200 {
        client.set(key(n), n).await.unwrap();
    }
    let topology = client.topology();
    let from = topology.nodes()[topology.primary_of(slot).unwrap()].addr.port();
    let from = cluster.server(from);
    let to = cluster.servers.iter().find(|server| server.port != from.port).unwrap();
    let id = |server: &Server| server.call(&["CLUSTER", "MYID"]).lines().nth(1).unwrap().to_owned();
    let slot = slot.to_string();
    let load = tokio::spawn({
        let client = client.clone();
        async move {
            for round in 0..400 {
                let n = round % 200;
                client.incr(format!("{{migrating}}{n}")).await.unwrap();
            }
        }
    });
    assert!(to.call(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(from)]).starts_with("+OK"));
    assert!(from.call(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(to)]).starts_with("+OK"));
    let port = to.port.to_string();
    for n in 0..200 {
        let reply = from.call(&["MIGRATE", "127.0.0.1", &port, &key(n), "0", "5000"]);
        if reply.contains("unknown command") {
            eprintln!("skipped: the server has no MIGRATE");
            return load.await.unwrap();
        }
        assert!(reply.starts_with('+'), "{reply}");
    }
    assert!(to.call(&["CLUSTER", "SETSLOT", &slot, "NODE", &id(to)]).starts_with("+OK"));
    from.call(&["CLUSTER", "SETSLOT", &slot, "NODE", &id(to)]);
    load.await.unwrap();
    for n in 0..200 {
        assert_eq!(client.get(key(n)).as_::<usize>().await.unwrap(), n + 2, "key {n}");
    }
    let stats = client.stats();
    assert!(stats.topology_requests <= 3 + 15, "{stats:?}");
}

async fn messages_arrive_and_a_lost_connection_reports_a_gap(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let mut plain = client.subscribe(["news", "sport"]).await.unwrap();
    let mut pattern = client.psubscribe(["n*"]).await.unwrap();
    let mut sharded = client.ssubscribe(["shard"]).await.unwrap();
    client.publish("news", "one").await.unwrap();
    client.spublish("shard", "two").await.unwrap();
    let message = |event| match event {
        Some(Event::Message(message)) => message,
        other => panic!("{other:?}"),
    };
    let got = message(plain.next().await);
    assert_eq!((&got.channel[..], &got.payload[..]), (&b"news"[..], &b"one"[..]));
    assert_eq!(message(pattern.next().await).pattern, Some(b("n*")));
    assert_eq!(message(sharded.next().await).payload, b("two"));
    for server in &cluster.servers {
        server.call(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    }
    assert!(matches!(plain.next().await, Some(Event::Gap { .. })));
    let deadline = tokio::time::Instant::now() + MAX_WAIT;
    loop {
        client.publish("news", "again").await.unwrap();
        let event = tokio::time::timeout(Duration::from_millis(100), plain.next()).await;
        if let Ok(Some(Event::Message(message))) = event {
            assert_eq!(message.payload, b("again"));
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "the client did not resubscribe");
    }
}

/// Regression test: messages used to be published through varying nodes, whose propagation delays
/// differ.
async fn messages_arrive_in_publish_order(binary: &Path) {
    const COUNT: usize = 600;
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let mut news = client.subscribe(["news"]).await.unwrap();
    for n in 0..COUNT {
        match n % 3 {
            0 => drop(client.publish("news", n).await.unwrap()),
            1 => drop(client.cmd("publish").arg("news").arg(n).await.unwrap()),
            _ => {
                let mut atomic = client.atomic();
                atomic.push(commands::publish("news", n));
                atomic.run().await.unwrap();
            }
        }
    }
    let mut got = Vec::new();
    while got.len() < COUNT {
        match tokio::time::timeout(MAX_WAIT, news.next()).await.expect("all messages arrive") {
            Some(Event::Message(message)) => {
                got.push(std::str::from_utf8(&message.payload).unwrap().parse::<usize>().unwrap());
            }
            other => panic!("{other:?}"),
        }
    }
    let out_of_order = got.windows(2).filter(|pair| pair[0] > pair[1]).count();
    assert_eq!(out_of_order, 0, "messages out of order, of {COUNT}");
}

/// Invariant I10 with real servers: cancelled commands never shift the replies of other commands.
async fn cancelled_commands_do_not_affect_other_replies(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    let tasks: Vec<_> = (0..64)
        .map(|task| {
            let client = client.clone();
            tokio::spawn(async move {
                for n in 0..200 {
                    let id = format!("{task}:{n}");
                    let script = "return ARGV[1]";
                    let call = client.eval(script, [format!("k{task}")], [id.clone()]);
                    let timeout = Duration::from_micros(rand::random_range(0..3000));
                    let reply =
                        tokio::time::timeout(timeout, std::future::IntoFuture::into_future(call))
                            .await;
                    if let Ok(reply) = reply {
                        assert_eq!(reply.unwrap(), Value::Bulk(b(&id)));
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

async fn client_reconnects_to_a_restarted_server(binary: &Path) {
    let mut server = Server::start(binary, &[]);
    let client = Client::builder()
        .seed(&server.addr())
        .unwrap()
        .unavailable_wait(Duration::from_millis(200))
        .connect()
        .await
        .unwrap();
    client.set("a", 1).await.unwrap();
    server.kill();
    let error = client.set("a", 2).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    let port = server.port.to_string();
    let mut restarted = std::process::Command::new(binary)
        .args(["--port", &port, "--bind", "127.0.0.1", "--save", ""])
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let deadline = std::time::Instant::now() + MAX_WAIT;
    while client.set("a", 3).await.is_err() {
        assert!(std::time::Instant::now() < deadline, "the client did not reconnect");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(client.get("a").as_::<i32>().await.unwrap(), 3);
    restarted.kill().unwrap();
    restarted.wait().unwrap();
}

async fn error_of_a_script_may_follow_its_writes(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = server.builder().connect().await.unwrap();
    for failure in [
        "error('no luck')",
        "redis.call('LPUSH', KEYS[1], 1)",
        "return redis.error_reply('TRYAGAIN later')",
        "error({err = 'CLUSTERDOWN of the application'})",
    ] {
        client.set("n", 0).await.unwrap();
        let source = format!("redis.call('INCR', KEYS[1]) {failure}");
        let eval = || commands::cmd("EVAL").arg(source.as_str()).arg(1).arg("n");
        let mut atomic = client.atomic();
        let in_transaction = atomic.push(eval());
        let mut batch = client.batch();
        let in_batch = batch.push(eval());
        for error in [
            Script::new(source.as_str()).call(&client).key("n").run::<Value>().await.unwrap_err(),
            atomic.run().await.unwrap().take(in_transaction).unwrap_err(),
            batch.run().await.take(in_batch).unwrap_err(),
        ] {
            assert_eq!(
                (error.executed(), error.is_retryable()),
                (Executed::Maybe, false),
                "{error}"
            );
        }
        assert_eq!(client.incr("n").await.unwrap(), 4, "{failure} was repeated");
    }
    let unknown = client.cmd("EVALSHA").arg("0".repeat(40)).arg(0).await.unwrap_err();
    assert_eq!(unknown.executed(), Executed::No);
}
