//! Tests of API ergonomics: argument conversions, error messages and trace propagation.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tsubame_client::{Client, Mode, Result, Value, commands};

use crate::on_both_servers;
use crate::support::{Cluster, Server};

on_both_servers! {
    variadic_arguments_accept_one_value_or_many,
    error_messages_suggest_a_fix,
    slowlog_includes_the_trace_id,
}

#[expect(
    clippy::needless_borrows_for_generic_args,
    reason = "tests that borrowed arguments are accepted"
)]
async fn variadic_arguments_accept_one_value_or_many(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = Client::connect(&server.addr()).await.unwrap();
    let fill = async || client.mset([("a", 1), ("b", 2), ("c", 3)]).await.unwrap();
    fill().await;
    assert_eq!(client.exists("a").await.unwrap(), 1);
    assert_eq!(client.exists(["a", "b", "x"]).await.unwrap(), 2);
    assert_eq!(client.del("a").await.unwrap(), 1);
    assert_eq!(client.unlink(&vec!["b".to_owned(), "c".to_owned()]).await.unwrap(), 2);
    // A byte string is one key, not a list of numbers.
    fill().await;
    assert_eq!(client.del(b"a").await.unwrap(), 1);
    assert_eq!(client.del(Bytes::from("b")).await.unwrap(), 1);
    assert_eq!(client.del(&Bytes::from("c")).await.unwrap(), 1);

    assert_eq!(client.rpush("l", "x").await.unwrap(), 1);
    assert_eq!(client.rpush("l", [1, 2]).await.unwrap(), 3);
    assert_eq!(client.sadd("s", 7u8).await.unwrap(), 1);
    assert_eq!(client.sadd("s", (7..9u8).map(u16::from)).await.unwrap(), 1);
    assert_eq!(client.smismember("s", "8").await.unwrap(), [true]);

    client.hset("h", ("a", 1)).await.unwrap();
    client.hset("h", [("b", 2)]).await.unwrap();
    client.hset("h", &vec![("c".to_owned(), 3)]).await.unwrap();
    client.hset("h", &HashMap::from([("d", 4u8)])).await.unwrap();
    let all: Vec<i64> = client.hmget("h", ["a", "b", "c", "d"]).as_().await.unwrap();
    assert_eq!(all, [1, 2, 3, 4]);
    client.zadd("z", (1.5, "a")).await.unwrap();
    client.geoadd("g", (13.4, 52.5, "Berlin")).await.unwrap();
    assert_eq!(client.zcard("z").await.unwrap() + client.zcard("g").await.unwrap(), 2);
    client.xadd("x", "*", ("field", "value")).await.unwrap();
    assert_eq!(client.xread(("x", 0)).await.unwrap()["x".as_bytes()].len(), 1);
    assert_eq!(client.eval("return #KEYS + #ARGV", "k", "x").as_::<i64>().await.unwrap(), 2);
    let popped = client.blocking().blpop("l", 1).await.unwrap();
    assert_eq!(popped.unwrap().1, "x");
}

async fn error_messages_suggest_a_fix(binary: &Path) {
    async fn assert_error_mentions(result: Result<impl Sized>, hint: &str) {
        let error = result.err().expect(hint).to_string();
        assert!(error.contains(hint), "{error:?} does not mention {hint}");
    }
    let cluster = Cluster::start(binary, 1);
    let client = cluster.client().await;
    assert_error_mentions(client.mset([("a", 1), ("b", 2)]).await, "non_atomic()").await;
    client.mset([("a", 1), ("b", 2)]).non_atomic().await.unwrap();
    assert_error_mentions(client.rename("a", "b").await, "{user:1}:name").await;
    assert_error_mentions(client.get("missing").as_::<String>().await, "as an Option").await;
    assert_eq!(client.get("missing").as_::<Option<String>>().await.unwrap(), None);
    assert_error_mentions(client.cmd("BLPOP").arg("l").arg(0).await, "client.blocking()").await;
    assert_error_mentions(client.cmd("MULTI").await, "client.atomic()").await;
    assert_error_mentions(client.cmd("SUBSCRIBE").arg("news").await, "client.subscribe()").await;
    assert_error_mentions(client.cmd("SELECT").arg(1).await, "database()").await;

    let server = Server::start(binary, &["--requirepass", "secret"]);
    assert_error_mentions(Client::connect(&server.addr()).await, "redis://user:password@host")
        .await;
    Client::connect(&format!("redis://:secret@{}", server.addr())).await.unwrap();
}

/// Enables every span and discards it.
struct NoopSubscriber;

impl tracing::Subscriber for NoopSubscriber {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, _: &tracing::Event<'_>) {}
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

/// Only Tsubame records the trace. Other servers are not sent `CLIENT TRACE`.
async fn slowlog_includes_the_trace_id(binary: &Path) {
    const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    // Set it globally, because a callsite first hit on a thread without a subscriber stays
    // disabled. The test for the other server may have set it already.
    let _ = tracing::subscriber::set_global_default(NoopSubscriber);
    tracing::callsite::rebuild_interest_cache();
    let is_sampled = Arc::new(AtomicBool::new(false));
    let server = Server::start(binary, &["--slowlog-log-slower-than", "0"]);
    let builder = Client::builder().seed(&server.addr()).unwrap().mode(Mode::Standalone);
    let sampling = is_sampled.clone();
    let trace = move |_: &_| sampling.load(Ordering::Relaxed).then(|| TRACE.to_owned());
    let client = builder.traceparent(trace).connect().await.unwrap();
    client.set("before", 1).await.unwrap();

    is_sampled.store(true, Ordering::Relaxed);
    client.set("traced", 1).await.unwrap();
    let mut batch = client.batch();
    for _ in 0..3 {
        let _ = batch.push(commands::incr("traced"));
    }
    assert_eq!(batch.run().await.all::<i64>().unwrap(), [2, 3, 4]);
    let mut atomic = client.atomic();
    for _ in 0..2 {
        let _ = atomic.push(commands::incr("traced"));
    }
    assert_eq!(atomic.run().await.unwrap().all::<i64>().unwrap(), [5, 6]);

    is_sampled.store(false, Ordering::Relaxed);
    client.set("after", 1).await.unwrap();

    let is_tsubame = server.call(&["MODULE", "LIST"]).contains("tsubame");
    let entries = client.cmd("SLOWLOG GET").arg(-1).await.unwrap();
    let lines: Vec<String> = entries.as_slice().unwrap().iter().map(slowlog_command).collect();
    for (key, count, has_trace) in
        [(" before", 1, false), (" traced", 6, is_tsubame), (" after", 1, false)]
    {
        let found: Vec<&String> = lines.iter().filter(|line| line.contains(key)).collect();
        assert_eq!(found.len(), count, "{key}: {lines:?}");
        let is_expected = |line: &String| line.ends_with(&format!("(trace {TRACE})")) == has_trace;
        assert!(found.into_iter().all(is_expected), "{key}: {lines:?}");
    }
    assert!(!lines.iter().any(|line| line.starts_with("CLIENT TRACE")), "{lines:?}");
}

/// Returns the command of a `SLOWLOG` entry.
fn slowlog_command(entry: &Value) -> String {
    let parts = entry.as_slice().unwrap();
    assert_eq!(parts.len(), 6, "clients rely on the number of fields");
    let words = parts[3].as_slice().unwrap().iter().filter_map(Value::as_str);
    words.collect::<Vec<_>>().join(" ")
}
