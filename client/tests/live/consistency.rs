//! Invariants I12, I20 and I30: confirmed writes are on a replica, and a task reads its own writes.

use std::path::Path;
use std::time::Duration;

use tsubame_client::{Client, Error, Executed, ReadFrom, Result, Script, Slot, commands};

use crate::support::{Cluster, MAX_WAIT, Server, wait_until};

crate::on_both_servers! {
    wait_counts_only_replicas_that_have_the_write,
    wait_delays_no_other_task_and_fails_with_its_connection,
    wait_covers_writes_that_change_nothing,
    wait_marker_obeys_slots_and_acls,
    misleading_forms_of_wait_are_refused,
    idle_publisher_avoids_a_demoted_server,
    batches_keep_their_promises_in_a_cluster,
    cache_returns_the_writes_of_its_own_client,
    cache_does_not_outlive_keys_and_fields,
}

/// Writes in each supported form, and returns the replies to `WAIT 1`.
async fn write_and_wait(client: &Client, line: &str, timeout: Duration) -> Result<[u64; 4]> {
    let (write, wait) = (|| commands::cmd(line), || commands::wait(1, timeout));
    let (mut batch, mut atomic) = (client.batch(), client.atomic());
    let mut watch = client.watch("other").await?;
    batch.push(write());
    atomic.push(write());
    watch.push(write());
    let tickets = (batch.push(wait()), atomic.push(wait()), watch.push(wait()));
    let mut pipe = redis::pipe();
    let words: Vec<_> = line.split(' ').collect();
    pipe.cmd(words[0]).arg(&words[1..]).ignore().cmd("WAIT").arg(1).arg(timeout.as_millis() as u64);
    Ok([
        batch.run().await.take(tickets.0)?,
        atomic.run().await?.take(tickets.1)?,
        watch.exec().await?.take(tickets.2)?,
        pipe.query_async::<(u64,)>(&mut client.redis_rs()).await.unwrap().0,
    ])
}

async fn wait_counts_only_replicas_that_have_the_write(binary: &Path) {
    let [primary, replica] = Server::start_pair(binary, &["--appendonly", "yes"]).await;
    let client = primary.builder().connect().await.unwrap();
    assert_eq!(write_and_wait(&client, "INCR n", MAX_WAIT).await.unwrap(), [1; 4]);
    assert_eq!(client.incr("n").waitaof(1, 1, MAX_WAIT).await.unwrap(), 5);
    assert_eq!(replica.call(&["GET", "n"]), "$1\r\n5\r\n");
    let mut batch = client.batch();
    batch.push(commands::lpush("n", 1));
    let copies = batch.push(commands::wait(1, MAX_WAIT));
    assert_eq!(batch.run().await.take(copies).unwrap_err().code(), Some("WRONGTYPE"));
    replica.freeze();
    assert_eq!(write_and_wait(&client, "INCR n", Duration::from_millis(20)).await.unwrap(), [0; 4]);
    let script = Script::new("return redis.call('INCR', KEYS[1])");
    for result in [
        client.incr("n").wait(1, 20).await,
        client.incr("n").waitaof(0, 1, 20).await,
        script.call(&client).key("n").as_().wait(1, 20).await,
    ] {
        let error = result.unwrap_err();
        assert_eq!((error.kind(), error.executed()), ("unconfirmed", Executed::Yes));
    }
}

async fn wait_covers_writes_that_change_nothing(binary: &Path) {
    let [primary, replica] = Server::start_pair(binary, &["--appendonly", "yes"]).await;
    // A new client has new connections, which have no earlier write to wait for.
    let connect = async || primary.builder().connect().await.unwrap();
    assert_eq!(write_and_wait(&connect().await, "DEL k", MAX_WAIT).await.unwrap(), [1; 4]);
    assert_eq!(connect().await.del("k").waitaof(1, 1, MAX_WAIT).await.unwrap(), 0);
    assert_eq!(replica.call(&["DBSIZE"]), ":0\r\n");
    replica.freeze();
    let lines = "SADD s a,SREM s a,SET k 1 NX,SET k 1,SET k 1 NX GET,SET gone 1 PXAT 1,MSET k 1,\
        INCRBY k 0,DECRBY k 0,SETEX k 99 1,EXPIRE k 99,DEL k,HSET h f 1,HINCRBY h f 0,ZADD z 1 a,\
        GETSET g 1,INCRBYFLOAT g 0,HMSET h f 1,HINCRBYFLOAT h f 0,RPUSH m a,LSET m 0 a,\
        RPUSH l a,LMOVE l l LEFT LEFT,LPOP l 0,XADD x MAXLEN 0 * a 1,EVAL return 1 k,EVAL return 0";
    for line in lines.split(',').flat_map(|line| [line; 2]) {
        let result = connect().await.cmd(line).wait(1, 10).await;
        assert!(matches!(result, Err(Error::Unconfirmed { .. })), "{line}: {result:?}");
    }
    let result = connect().await.del("k").waitaof(0, 1, 10).await;
    assert!(matches!(result, Err(Error::Unconfirmed { .. })), "{result:?}");
    let (sets, timeout) = (primary.calls(&["set"]), Duration::from_millis(10));
    for line in ["DEL k", "INCR n"] {
        assert_eq!(write_and_wait(&connect().await, line, timeout).await.unwrap(), [0; 4]);
        assert_eq!(primary.calls(&["set"]), sets + 4, "only DEL needs a marker");
    }
}

async fn wait_marker_obeys_slots_and_acls(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    for key in ["a", "b", "c", "", "{a}b", "a{b", "a}b", "a{}b", "{"] {
        client.del(key).wait(0, 1).await.expect(key);
        client.cmd("EVAL return 0").wait(0, 1).await.unwrap();
    }
    assert_eq!(client.dbsize().await.unwrap(), 0);
    for server in &cluster.servers {
        server.call(&["ACL", "SETUSER", "default", "resetkeys", "~app:*", "~exact"]);
    }
    client.del("app:1").wait(0, 1).await.unwrap();
    let error = client.del("exact").wait(0, 1).await.unwrap_err();
    assert!(error.kind() == "unconfirmed" && error.to_string().contains("NOPERM"), "{error}");
}

async fn idle_publisher_avoids_a_demoted_server(binary: &Path) {
    const TIMEOUT: Duration = Duration::from_millis(200);
    let server = Server::start(binary, &[]);
    let client = server.builder().connections_per_node(3).connect().await.unwrap();
    client.ping().await.unwrap();
    assert_eq!(server.call(&["REPLICAOF", "127.0.0.1", "1"]), "+OK\r\n");
    let mut batch = client.batch().timeout(TIMEOUT);
    let published = batch.push(commands::publish("a", 1));
    batch.push(commands::incr("n"));
    batch.push(commands::wait(0, 1));
    batch.run().await.take(published).unwrap_err();
    for line in ["PUBLISH a 1", "SPUBLISH a 1", "SPUBLISH c 1"] {
        let mut atomic = client.atomic().timeout(TIMEOUT);
        atomic.push(commands::cmd(line));
        assert_eq!(atomic.run().await.unwrap_err().executed(), Executed::No);
        assert_eq!(client.cmd(line).timeout(TIMEOUT).await.unwrap_err().executed(), Executed::No);
    }
    client.get("n").await.unwrap();
    assert_eq!(server.calls(&["publish", "spublish"]), 0);
    server.call(&["REPLICAOF", "NO", "ONE"]);
    client.publish("a", 1).await.unwrap();
}

async fn wait_delays_no_other_task_and_fails_with_its_connection(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = server.builder().exclusive_connections_max(1).connect().await.unwrap();
    let other_task = async {
        wait_until("WAIT blocks", async || server.reports("blocked_clients:1")).await;
        assert_eq!(client.get("n").await.unwrap().unwrap(), "1");
        client.watch("n").await.unwrap();
        server.call(&["CLIENT", "KILL", "TYPE", "normal"]);
    };
    let (result, ()) =
        tokio::join!(client.incr("n").idempotent().wait(1, 2 * MAX_WAIT), other_task);
    let error = result.unwrap_err();
    assert!(error.kind() == "unconfirmed" && error.to_string().contains("lost"), "{error}");
    assert_eq!(server.calls(&["incr"]), 1);
}

async fn misleading_forms_of_wait_are_refused(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = server.builder().connect().await.unwrap();
    let wait = || commands::cmd("wait").args([0, 1]);
    let mut errors = vec![
        wait().with(&client).await.unwrap_err(),
        client.blocking().run(wait()).await.unwrap_err(),
        client.watch("n").await.unwrap().run(wait()).await.unwrap_err(),
        client.get("n").wait(0, 1).await.unwrap_err(),
    ];
    for lines in ["WAIT 0 1", "GET n,WAITAOF 0 0 1", "INCR n,WAIT 0 1,INCR n"] {
        let (mut batch, mut atomic) = (client.batch(), client.atomic());
        for line in lines.split(',') {
            batch.push(commands::cmd(line));
            atomic.push(commands::cmd(line));
        }
        errors.extend(batch.run().await.into_results().into_iter().map(Result::unwrap_err));
        errors.push(atomic.run().await.unwrap_err());
    }
    assert!(errors.iter().all(|error| matches!(error, Error::NoRoute(_))), "{errors:?}");
    assert_eq!(server.calls(&["incr", "wait"]), 0);
}

async fn batches_keep_their_promises_in_a_cluster(binary: &Path) {
    // `b` belongs to the first shard, and `a` to the second.
    let cluster = Cluster::start_with_replicas(binary, 2).unwrap();
    let builder = cluster.builder().read_from(ReadFrom::Replica).connections_per_node(3);
    let client = builder.connect().await.unwrap();
    let script = Script::new("return redis.call('INCR', KEYS[1])");
    let mut batch = client.batch();
    batch.push(commands::mset([("a", 1), ("b", 1)]).non_atomic());
    let incremented = batch.push(script.call(&client).key("b").as_::<i64>());
    let values = batch.push(commands::mget(["a", "c", "b"]).as_::<Vec<Option<i64>>>());
    let deleted = batch.push(commands::del(["a", "b"]));
    let mut replies = batch.run().await;
    assert_eq!(replies.take(values).unwrap(), [Some(1), None, Some(2)]);
    assert_eq!((replies.take(incremented).unwrap(), replies.take(deleted).unwrap()), (2, 2));
    assert_eq!(client.stats().replica_reads, 1, "only `c` may be read from a replica");
    let mut batch = client.batch();
    let refused = batch.push(commands::mset([("a", 1), ("b", 1)]));
    assert!(matches!(batch.run().await.take(refused), Err(Error::CrossSlot)));

    let script = redis::Script::new("return redis.call('GET', KEYS[1])");
    let mut pipe = redis::pipe();
    pipe.mset(&[("a", 3), ("c", 4)]).ignore().load_script(&script).ignore();
    pipe.invoke_script(&script.key("a")).invoke_script(&script.key("c"));
    assert_eq!(pipe.query_async::<(i64, i64)>(&mut client.redis_rs()).await.unwrap(), (3, 4));

    let confirm = async |keys: &[&str], timeout_ms: u64| {
        let mut batch = client.batch();
        batch.push(commands::mset(keys.iter().map(|key| (key, 1))).non_atomic());
        let copies = batch.push(commands::wait(1, timeout_ms));
        batch.run().await.take(copies).unwrap()
    };
    assert_eq!(confirm(&["a", "b"], 0).await, 1);
    // The write of `b` is redirected to the shard whose replica is stopped.
    let (from, to) = (cluster.servers[0].port, cluster.servers[1].port);
    cluster.move_slot(Slot::of(b"b"), from, to, &["b"]).unwrap();
    cluster.servers[3].freeze();
    assert_eq!(confirm(&["c", "b"], 100).await, 0);
    assert_eq!(confirm(&["c"], 0).await, 1);
}

async fn cache_returns_the_writes_of_its_own_client(binary: &Path) {
    let server = Server::start(binary, &[]);
    let builder = server.builder().client_side_cache(1 << 20).connections_per_node(4);
    let client = builder.connect().await.unwrap();
    let script = Script::new("return redis.call('SET', KEYS[1], ARGV[1])");
    for n in 0..700 {
        let write = commands::set("a", n);
        match n % 7 {
            0 => drop(write.with(&client).await.unwrap()),
            1 => client.mset([("a", n), ("b", n)]).await.unwrap(),
            2 => drop(write.with(&client).wait(0, 1).await.unwrap()),
            3 => drop(client.blocking().run(write).await.unwrap()),
            4 => drop(script.call(&client).key("a").arg(n).timeout(MAX_WAIT).await.unwrap()),
            5 => {
                let mut watch = client.watch("a").await.unwrap();
                watch.push(write);
                watch.exec().await.unwrap();
            }
            _ => drop(client.cmd("FLUSHDB").await.unwrap()),
        }
        for _ in 0..3 {
            let read = client.cached(MAX_WAIT).run(commands::get("a").as_::<Option<u64>>()).await;
            assert_eq!(read.unwrap(), Some(n).filter(|n| n % 7 != 6));
        }
    }
    assert!(client.stats().cache_hits >= 700, "{:?}", client.stats());
}

async fn cache_does_not_outlive_keys_and_fields(binary: &Path) {
    const TTL: Duration = Duration::from_millis(500);
    let server = Server::start(binary, &["--enable-debug-command", "yes"]);
    assert_eq!(server.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]), "+OK\r\n");
    let client = server.builder().client_side_cache(1 << 20).connect().await.unwrap();
    // Each read has its own key, because a read can delete what has expired.
    let reads = ["GET 0", "HGET 1 f", "HMGET 2 g f", "HGETALL 3", "HKEYS 4", "HVALS 5", "HGET 6 g"];
    let cached = client.cached(MAX_WAIT);
    client.set(0, 1).px(TTL).await.unwrap();
    for (key, read) in reads.into_iter().enumerate() {
        if key > 0 {
            client.hset(key, [("f", 1), ("g", 2)]).await.unwrap();
        }
        if (1..6).contains(&key) {
            client.hpexpire(key, TTL, "f").await.unwrap();
        }
        cached.run(commands::cmd(read)).await.unwrap();
    }
    tokio::time::sleep(TTL + Duration::from_millis(2)).await;
    for read in reads {
        let value = cached.run(commands::cmd(read)).await.unwrap();
        assert_eq!(value, client.cmd(read).await.unwrap(), "{read}");
    }
    assert_eq!(client.stats().cache_hits, 1, "only the last hash has no TTL");
}

#[tokio::test]
async fn cache_does_not_outlive_set_members() {
    let Some(binary) = crate::support::tsubame() else { return };
    let server = Server::start(&binary, &["--enable-debug-command", "yes"]);
    assert_eq!(server.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]), "+OK\r\n");
    let client = server.builder().client_side_cache(1 << 20).connect().await.unwrap();
    let reads = "SISMEMBER 0 a,SMISMEMBER 1 c a,SMEMBERS 2,SUNION 3,SINTERCARD 1 4,ZUNION 1 5,\
        SEXPIRETIME 6 MEMBERS 1 a,SMISMEMBER 7 b c";
    let cached = client.cached(MAX_WAIT);
    for (key, read) in reads.split(',').enumerate() {
        client.sadd(key, ["a", "b"]).await.unwrap();
        client.cmd(&format!("SPEXPIRE {key} 500 MEMBERS 1 a")).await.unwrap();
        cached.run(commands::cmd(read)).await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(502)).await;
    for read in reads.split(',') {
        let value = cached.run(commands::cmd(read)).await.unwrap();
        assert_eq!(value, client.cmd(read).await.unwrap(), "{read}");
    }
    assert_eq!(client.stats().cache_hits, 1, "only the last read involves no TTL");
}
