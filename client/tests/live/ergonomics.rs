//! Tests of API ergonomics: argument conversions, error messages and trace propagation.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tsubame_client::{CacheAside, Client, Error, FromReply, Json, Mode, Result, Value, commands};

use crate::on_both_servers;
use crate::support::{Cluster, Server};

on_both_servers! {
    variadic_arguments_accept_one_value_or_many,
    durations_use_the_unit_of_the_parameter,
    raw_commands_accept_lists_and_common_types,
    replies_convert_to_vectors_and_numbers,
    options_select_the_reply_type,
    system_times_use_the_unit_of_the_parameter,
    cached_values_and_scores_convert,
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

async fn durations_use_the_unit_of_the_parameter(binary: &Path) {
    let server = Server::start(binary, &["--slowlog-log-slower-than", "0"]);
    let client = Client::connect(&server.addr()).await.unwrap();
    macro_rules! check {
        ($command:expr, $sent:literal) => {
            $command.await.expect($sent);
            let log = client.slowlog_get(5).await.unwrap();
            let log: Vec<String> = log.iter().map(slowlog_command).collect();
            assert!(log.iter().any(|line| line == $sent), "{} is not in {log:?}", $sent);
        };
    }
    let (whole, fractional) = (Duration::from_secs(60), Duration::from_millis(60_500));
    let tiny = Duration::from_nanos(1);
    check!(client.set("k", 1).ex(50), "SET k 1 EX 50");
    check!(client.set("k", 1).ex(whole), "SET k 1 EX 60");
    check!(client.set("k", 1).ex(fractional).xx(), "SET k 1 PX 60500 XX");
    check!(client.getex("k").px(whole), "GETEX k PX 60000");
    check!(client.setex("k", fractional, 1), "PSETEX k 60500 1");
    check!(client.expire("k", whole), "EXPIRE k 60");
    let dump = client.dump("k").await.unwrap().unwrap();
    client.restore("copy", whole, dump).idletime(fractional).await.unwrap();
    assert!((50..=60).contains(&client.ttl("copy").await.unwrap()));
    check!(client.expire("k", tiny).xx(), "PEXPIRE k 1 XX");
    check!(client.pexpire("k", Duration::ZERO), "PEXPIRE k 0");
    assert!(client.expire("copy", Duration::MAX).await.is_err());

    check!(client.hsetex("h", whole, ("a", 1)), "HSETEX h PX 60000 FIELDS 1 a 1");
    check!(client.hsetex("h", "FXX", ("a", 1)).ex(whole), "HSETEX h EX 60 FXX FIELDS 1 a 1");
    check!(client.hgetex("h", ["EX", "60"], "a"), "HGETEX h EX 60 FIELDS 1 a");
    check!(client.hexpire("h", fractional, "a"), "HPEXPIRE h 60500 FIELDS 1 a");
    client.xgroup_create("x", "g", 0).mkstream().await.unwrap();
    check!(client.xautoclaim("x", "g", "c", whole, 0), "XAUTOCLAIM x g c 60000 0");

    let blocking = client.blocking().timeout(Duration::from_secs(10));
    client.rpush("l", 1).await.unwrap();
    check!(blocking.blpop("l", fractional), "BLPOP l 60.5");
    assert_eq!(blocking.blpop("l", 0.01).await.unwrap(), None);
    assert_eq!(blocking.blpop("l", tiny).await.unwrap(), None);
    assert!(blocking.xread_block(tiny, ("x", "$")).await.unwrap().is_empty());
}

async fn raw_commands_accept_lists_and_common_types(binary: &Path) {
    let cluster = Cluster::start(binary, 1);
    let client = cluster.client().await;
    let push = client.cmd("RPUSH").key(Arc::<str>::from("l")).args([true, false]).arg('é');
    push.args(Box::<[u8]>::from(*b"ab")).arg(std::num::NonZeroU8::MAX).await.unwrap();
    assert_eq!(client.lrange("l", 0, -1).await.unwrap(), ["1", "0", "é", "ab", "255"]);
    assert_eq!(client.cmd("EXISTS").keys(vec!["l", "x"]).await.unwrap(), Value::Int(1));

    let length = || commands::cmd("LLEN").arg("l");
    let (mut batch, mut atomic) = (client.batch(), client.atomic());
    let _ = (batch.push(length()), atomic.push(length()));
    assert_eq!(batch.run().await.all::<u64>().unwrap(), [5]);
    assert_eq!(atomic.run().await.unwrap().all::<u64>().unwrap(), [5]);
}

async fn replies_convert_to_vectors_and_numbers(binary: &Path) {
    struct Id(u32);
    impl FromReply for Id {
        fn from_reply(reply: Value) -> Result<Self> {
            u32::from_reply(reply).map(Self)
        }
    }
    let server = Server::start(binary, &[]);
    let client = Client::connect(&server.addr()).await.unwrap();
    let reply = |lua: &str| client.cmd("EVAL").arg(format!("return {lua}")).arg(0);
    assert_eq!(reply("{1, 2}").as_::<Vec<Id>>().await.unwrap()[1].0, 2);
    assert_eq!(reply("{{1, 2}}").as_::<Vec<Vec<String>>>().await.unwrap(), [["1", "2"]]);
    assert_eq!(reply("{{1, 2}}").as_::<Vec<HashMap<u8, u8>>>().await.unwrap()[0][&1], 2);
    assert_eq!(reply("{'true'}").as_::<Vec<Json<bool>>>().await.unwrap(), [Json(true)]);
    assert_eq!(reply("{'ab'}").as_::<Vec<Vec<u8>>>().await.unwrap(), [b"ab"]);
    assert_eq!(reply("{1, '2.5'}").as_::<Vec<(u8, f32)>>().await.unwrap(), [(1, 2.5)]);
    assert!(reply("'1e300'").as_::<f32>().await.is_err());

    for score in [1.5, 2f64.powi(63), 1e300, f64::INFINITY] {
        client.zadd("z", (score, "a")).await.unwrap();
        let result = client.zscore("z", "a").as_::<i64>().await;
        assert!(matches!(result, Err(Error::Convert { .. })), "{score}: {result:?}");
    }
    assert_eq!(client.zincrby("z", -3, "b").as_::<i64>().await.unwrap(), -3);
    assert!(client.zscore("z", "b").as_::<u64>().await.is_err());
    let mut adapter = client.redis_rs();
    let score: i64 = redis::AsyncCommands::zscore(&mut adapter, "z", "b").await.unwrap();
    assert_eq!(score, -3);
}

async fn options_select_the_reply_type(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = Client::connect(&server.addr()).await.unwrap();
    client.zadd("z", (2, "a")).await.unwrap();
    for scored in [
        client.zrevrange("z", 0, -1).withscores().await,
        client.zrangebyscore("z", 0, 9).withscores().limit(0, 1).await,
        client.zrevrangebyscore("z", 9, 0).limit(0, 1).withscores().await,
        client.zrandmember_count("z", 1).withscores().await,
        client.zunion("z").withscores().weights(1).await,
        client.zinter("z").withscores().await,
        client.zdiff("z").withscores().await,
    ] {
        assert_eq!(scored.unwrap(), [("a".into(), 2.0)]);
    }
    assert_eq!(client.zrank("z", "a").withscore().await.unwrap(), Some((0, 2.0)));
    assert_eq!(client.zrevrank("z", "b").withscore().await.unwrap(), None);

    client.hset("h", ("a", 1)).await.unwrap();
    assert_eq!(client.hrandfield_count("h", 1).withvalues().await.unwrap()[0].1, "1");
    assert_eq!(client.hscan("h", 0).novalues().await.unwrap().1, ["a"]);
    client.rpush("l", [7, 7]).await.unwrap();
    assert_eq!(client.lpos("l", 7).count(0).await.unwrap(), [0, 1]);
    let popped = client.blocking().blmpop(1, "l", "LEFT").count(2).await.unwrap();
    assert_eq!(popped.unwrap().1, ["7", "7"]);
    client.geoadd("g", (13, 52, "a")).await.unwrap();
    let near = || client.georadiusbymember("g", "a", 1, "km").asc().withcoord();
    assert_eq!(near().await.unwrap()[0].1.0.round(), 13.0);
    assert_eq!(near().withdist().await.unwrap()[0].1, 0.0);

    if server.call(&["MODULE", "LIST"]).contains("tsubame") {
        client.topk_reserve("t", 1).await.unwrap();
        client.topk_add("t", "a").await.unwrap();
        assert_eq!(client.topk_list("t").withcount().await.unwrap(), [("a".into(), 1)]);
        client.ft_sugadd("s", "heat", 1).await.unwrap();
        assert_eq!(client.ft_sugget("s", "he").max(1).withscores().await.unwrap()[0].0, "heat");
    }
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

async fn system_times_use_the_unit_of_the_parameter(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = Client::connect(&server.addr()).await.unwrap();
    let (exact, rounded) = (4_000_000_000_500, 4_000_000_001_000);
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(exact);
    let expiry = async || client.pexpiretime("k").as_::<u64>().await.unwrap();
    client.set("k", 1).pxat(time).await.unwrap();
    assert_eq!(expiry().await, exact);
    client.expireat("k", time).await.unwrap();
    assert_eq!(expiry().await, rounded);
    client.pexpireat("k", time).await.unwrap();
    assert_eq!(expiry().await, exact);
    client.getex("k").exat(time).await.unwrap();
    assert_eq!(expiry().await, rounded);
    client.set("k", 1).exat(SystemTime::UNIX_EPOCH).await.unwrap();
    assert_eq!(client.get("k").await.unwrap(), None);
}

async fn cached_values_and_scores_convert(binary: &Path) {
    const TTL: Duration = Duration::from_secs(600);
    let server = Server::start(binary, &[]);
    let client = server.builder().client_side_cache(1 << 20).connect().await.unwrap();
    let cache = CacheAside::new(&client, TTL);
    for n in [1, 2] {
        let value: Result<Json<[u8; 1]>> = cache.get_or_load("k", async || Ok(Json([n]))).await;
        assert_eq!(value.unwrap().0, [1]);
        assert_eq!(client.cached(TTL).get("k").as_::<String>().await.unwrap(), "[1]");
    }
    assert_eq!(client.stats().cache_hits, 1);
    for score in ["2", "0", "-100", "2.05", "inf"] {
        client.cmd("ZADD z").args([score, "a"]).await.unwrap();
        assert_eq!(client.zscore("z", "a").as_::<String>().await.unwrap(), score);
    }
}
