//! Tests for clients that block on keys while other clients write them, on several workers.

use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::scripting::eval::start;
use crate::support::commands::{assert_replies, call, info, wait_for_blocked};
use crate::support::{Client, Reply, Server, encode, wait_until};

fn send(client: &mut Client, line: &str) {
    client.send(&line.split(' ').collect::<Vec<_>>()).expect("the server accepts the request");
}

/// Sends all lines as one pipeline and returns the replies.
fn pipeline(client: &mut Client, lines: &[&str]) -> Vec<String> {
    let mut requests = Vec::new();
    lines.iter().for_each(|line| encode(&mut requests, &line.split(' ').collect::<Vec<_>>()));
    client.send_raw(&requests).expect("the server accepts the request");
    lines.iter().map(|_| read_reply(client)).collect()
}

pub(crate) fn read_reply(client: &mut Client) -> String {
    client.read().map_or_else(|error| error.to_string(), |reply| reply.to_string())
}

/// Blocks one new client on each command, in the given order, and returns the clients.
pub(crate) fn block_clients(server: &Server, lines: &[&str]) -> Vec<Client> {
    let mut observer = server.client();
    let block = |(index, line): (usize, &&str)| {
        let mut client = server.client();
        send(&mut client, line);
        wait_for_blocked(&mut observer, &(index + 1).to_string());
        client
    };
    lines.iter().enumerate().map(block).collect()
}

/// Returns the ID of a client. Must be called before the client blocks.
fn client_id(client: &mut Client) -> String {
    call(client, "CLIENT ID").trim_start_matches(':').to_owned()
}

/// Every second client blocks without a timeout, queued behind a client whose wait ends while
/// enough elements for all are pushed. Regression test: such a client stayed blocked on a non-empty
/// list.
#[test]
#[ignore = "slow"]
fn no_client_stays_blocked_on_a_non_empty_list() {
    const PAIRS: usize = 16;
    let seed: u64 = rand::random();
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let server = start("3", &[]);
    let (mut writer, mut killer) = (server.client(), server.client());
    let mut pairs: Vec<[Client; 2]> =
        (0..PAIRS).map(|_| [server.client(), server.client()]).collect();
    let mut unblock_requests = Vec::new();
    for [short_waiter, _] in &mut pairs {
        encode(&mut unblock_requests, &["CLIENT", "UNBLOCK", &client_id(short_waiter)]);
    }
    let elements: Vec<String> = (0..2 * PAIRS).map(|n| n.to_string()).collect();
    let push = format!("RPUSH k {}", elements.join(" "));
    let start_time = Instant::now();
    let mut rounds = 0;
    while start_time.elapsed() < Duration::from_secs(6) {
        rounds += 1;
        let by_timeout = rng.random_bool(0.5);
        for [short_waiter, long_waiter] in &mut pairs {
            send(short_waiter, if by_timeout { "BLPOP k 0.003" } else { "BLPOP k 0" });
            send(long_waiter, "BLPOP k 0");
        }
        let pause = if by_timeout { 1000..4000 } else { 0..300 };
        if !by_timeout {
            killer.send_raw(&unblock_requests).expect("the server accepts the request");
        }
        thread::sleep(Duration::from_micros(rng.random_range(pause)));
        send(&mut writer, &push);
        read_reply(&mut writer);
        let mut taken = Vec::new();
        for [short_waiter, long_waiter] in &mut pairs {
            let Ok(element) = long_waiter.read() else {
                let remaining = call(&mut writer, "LLEN k");
                panic!(
                    "round {rounds} of seed {seed}: a client is still blocked with {remaining} \
                    elements in the list"
                );
            };
            taken.push(element.to_string());
            taken.push(read_reply(short_waiter));
        }
        if !by_timeout {
            (0..PAIRS).for_each(|_| drop(read_reply(&mut killer)));
        }
        // Each element was delivered to exactly one client, or is still in the list.
        taken.retain(|reply| reply != "*-1");
        taken.sort();
        taken.dedup();
        let Reply::Array(remaining) = writer.call(&["LRANGE", "k", "0", "-1"]) else {
            panic!("expected an array")
        };
        assert_eq!(taken.len() + remaining.len(), 2 * PAIRS, "round {rounds} of seed {seed}");
        call(&mut writer, "DEL k");
    }
    println!("{rounds} rounds");
}

/// The replies of CLIENT KILL and CLIENT UNBLOCK are accurate, whichever worker owns the blocked
/// client.
#[test]
fn unblocked_or_killed_client_takes_no_element() {
    let server = start("3", &[]);
    let mut writer = server.client();
    for _ in 0..16 {
        for end in ["KILL ID", "UNBLOCK"] {
            let mut client = server.client();
            let end = format!("CLIENT {end} {}", client_id(&mut client));
            send(&mut client, "BLPOP k 0");
            wait_for_blocked(&mut writer, "1");
            let lines = [&end, "RPUSH k x", "LPOP k"];
            assert_eq!(pipeline(&mut writer, &lines), [":1", ":1", "\"x\""], "{end}");
            wait_for_blocked(&mut writer, "0");
        }
        let mut client = server.client();
        let unblock = format!("CLIENT UNBLOCK {}", client_id(&mut client));
        send(&mut client, "BLPOP k 0");
        wait_for_blocked(&mut writer, "1");
        // A client that was served is no longer blocked, and a client cannot be unblocked twice.
        assert_eq!(pipeline(&mut writer, &["RPUSH k x", &unblock, "LLEN k"]), [":1", ":0", ":0"]);
        assert_eq!(read_reply(&mut client), "[\"k\", \"x\"]");
        send(&mut client, "BLPOP k 0");
        wait_for_blocked(&mut writer, "1");
        assert_eq!(pipeline(&mut writer, &[&unblock, &unblock]), [":1", ":0"]);
        assert_eq!(read_reply(&mut client), "*-1");
    }
}

/// Any command that creates a key serves the clients that are blocked on it, in FIFO order.
#[test]
fn every_way_to_create_a_key_serves_blocked_clients() {
    let check = |blocking_commands: &[&str], before: &str, command: &str, replies: &[&str]| {
        let server = start("3", &[]);
        let mut writer = server.client();
        before.split("; ").for_each(|line| drop(call(&mut writer, line)));
        let mut clients = block_clients(&server, blocking_commands);
        pipeline(&mut writer, &command.split("; ").collect::<Vec<_>>());
        assert_eq!(info(&mut writer, "clients", "blocked_clients"), "0", "{command}");
        assert_eq!(clients.iter_mut().map(read_reply).collect::<Vec<_>>(), replies, "{command}");
        assert_replies(&mut writer, &[("EXISTS k", ":0")]);
    };
    let (list, zset) = (["BLPOP k 0"], ["BZPOPMIN k 0"]);
    check(&list, "RPUSH s 1", "RENAME s k", &["[\"k\", \"1\"]"]);
    check(&list, "RPUSH s 1", "COPY s k", &["[\"k\", \"1\"]"]);
    check(&list, "SELECT 1; RPUSH k 1", "MOVE k 0; SELECT 0", &["[\"k\", \"1\"]"]);
    check(&list, "SELECT 1; RPUSH k 1; SELECT 0", "SWAPDB 0 1", &["[\"k\", \"1\"]"]);
    check(&zset, "ZADD s 1 m", "ZUNIONSTORE k 1 s", &["[\"k\", \"m\", \"1\"]"]);
    check(&zset, "ZADD s 1 m", "ZRANGESTORE k s 0 -1", &["[\"k\", \"m\", \"1\"]"]);
    // Values that a transaction creates and deletes again are not visible.
    let transaction = "MULTI; SET k x; DEL k; ZADD k 1 m; DEL k; RPUSH k e; EXEC";
    check(&list, "PING", transaction, &["[\"k\", \"e\"]"]);
    // One client waits for a list and the other for a sorted set. The key gets each type in turn.
    let both = ["BLPOP k 0", "BZPOPMIN k 0"];
    let replies = ["[\"k\", \"e\"]", "[\"k\", \"m\", \"1\"]"];
    check(&both, "RPUSH l e", "ZADD k 1 m; RENAME l k", &replies);
    // A client pops from the first of its keys that is non-empty when it is served.
    let crossed = ["BLPOP k1 k2 0", "BLPOP k2 k1 0"];
    let replies = ["[\"k1\", \"1\"]", "[\"k2\", \"2\"]"];
    check(&crossed, "PING", "MULTI; RPUSH k2 2; RPUSH k1 1; EXEC", &replies);
}

#[test]
fn served_client_can_unblock_other_clients() {
    let server = start("3", &[]);
    let mut writer = server.client();
    let moves = ["BLPOP c 0", "BLMOVE b c LEFT RIGHT 0", "BRPOPLPUSH a b 0", "BLPOP a 0"];
    let mut clients = block_clients(&server, &moves);
    assert_replies(&mut writer, &[("RPUSH a 1 2 3", ":3"), ("LRANGE a 0 -1", "[\"2\"]")]);
    let replies: Vec<_> = clients.iter_mut().map(read_reply).collect();
    assert_eq!(replies, ["[\"c\", \"3\"]", "\"3\"", "\"3\"", "[\"a\", \"1\"]"]);

    // The script declares none of the keys that clients are blocked on.
    let mut clients = block_clients(&server, &["BLPOP y z 0", "BLMOVE x y LEFT RIGHT 0"]);
    let script = ["EVAL", "return redis.call('RPUSH', ARGV[1], ARGV[2])", "0", "x", "1"];
    assert_eq!(writer.call(&script), Reply::Int(1));
    let replies: Vec<_> = clients.iter_mut().map(read_reply).collect();
    assert_eq!(replies, ["[\"y\", \"1\"]", "\"1\""]);

    // An error also unblocks a client, and leaves the element for the next one.
    call(&mut writer, "SET d x");
    let mut clients = block_clients(&server, &["BLMOVE k d LEFT RIGHT 0", "BLPOP k 0"]);
    assert_replies(&mut writer, &[("RPUSH k e", ":1"), ("EXISTS k", ":0")]);
    assert!(read_reply(&mut clients[0]).starts_with("-WRONGTYPE"));
    assert_eq!(read_reply(&mut clients[1]), "[\"k\", \"e\"]");
}

/// Only the fast path runs windows. With one worker there are so few shards that each has a blocked
/// client.
#[test]
fn clients_blocked_on_other_keys_do_not_disable_the_fast_path() {
    const PIPELINES: u64 = 50;
    let server = Server::start(&["--threads", "1"]);
    let keys: Vec<String> = (0..1000).map(|n| format!("q{n}")).collect();
    let _idle = block_clients(&server, &[&format!("BLPOP {} 0", keys.join(" "))]);
    let mut writer = server.client();
    let windows = |writer: &mut Client| -> u64 {
        let line = info(writer, "threads", "thread_0");
        let count = line.split(',').find_map(|part| part.strip_prefix("lock_windows="));
        count.and_then(|count| count.parse().ok()).expect("a number")
    };
    for command in ["SET", "SADD", "RPUSH"] {
        let before = windows(&mut writer);
        for round in 0..PIPELINES {
            let lines: Vec<String> =
                (0..16).map(|n| format!("{command} {command}{round}-{n} x")).collect();
            pipeline(&mut writer, &lines.iter().map(String::as_str).collect::<Vec<_>>());
        }
        assert!(windows(&mut writer) - before >= PIPELINES, "{command}");
    }
}

/// Regression test: the shard of the blocked client's other key was not latched, so the writer's
/// next command overtook the client.
#[test]
fn script_push_serves_a_multi_key_waiter_atomically() {
    let server = start("4", &[]);
    let mut writer = server.client();
    let push = ["EVAL", "return redis.call('rpush', ARGV[1], 'x')", "0", "list"];
    let mut requests = Vec::new();
    encode(&mut requests, &push);
    encode(&mut requests, &["LPOP", "list"]);
    for _ in 0..20 {
        let mut waiter = block_clients(&server, &["BLPOP list other 0"]);
        writer.send_raw(&requests).expect("the server accepts the request");
        assert_eq!([read_reply(&mut writer), read_reply(&mut writer)], [":1", "$-1"]);
        assert_eq!(read_reply(&mut waiter[0]), "[\"list\", \"x\"]");
    }
}

/// Returns a pipeline that appends the numbers below `count` to a list, each as 1,000 digits.
fn long_pipeline(count: usize) -> Vec<u8> {
    let mut requests = Vec::new();
    (0..count).for_each(|n| encode(&mut requests, &["RPUSH", "results", &format!("{n:01000}")]));
    requests
}

/// Regression test: the end of the connection waited behind its unread requests, and the client
/// took a job with it.
#[test]
fn client_that_leaves_with_unread_requests_takes_no_element() {
    let server = start("4", &[]);
    let producer = &mut server.client();
    for first in ["PING", "CLIENT PAUSE 600000 WRITE"] {
        call(producer, first);
        let mut worker = block_clients(&server, &["BLPOP queue 0"]).remove(0);
        worker.send_raw(&long_pipeline(8000)).expect("the server reads the requests");
        drop(worker);
        wait_for_blocked(producer, "0");
        assert_replies(
            producer,
            &[("CLIENT UNPAUSE", "+OK"), ("RPUSH queue job", ":1"), ("LPOP queue", "\"job\"")],
        );
    }
}

#[test]
fn requests_behind_a_blocked_command_run_in_order_and_have_a_limit() {
    let server = start("4", &["--client-query-buffer-limit", "2mb"]);
    let producer = &mut server.client();
    let [worker, flooder] = &mut block_clients(&server, &["BLPOP queue 0"; 2])[..] else {
        panic!()
    };
    worker.send_raw(&long_pipeline(1500)).expect("the server reads the requests");
    // The server may close the connection before everything is sent.
    _ = flooder.send_raw(&long_pipeline(3000));
    wait_for_blocked(producer, "1");
    assert_eq!(info(producer, "stats", "client_query_buffer_limit_disconnections"), "1");
    assert_replies(producer, &[("RPUSH queue job", ":1")]);
    assert_eq!(read_reply(worker), r#"["queue", "job"]"#);
    (1..=1500).for_each(|len| assert_eq!(read_reply(worker), format!(":{len}")));
    let Reply::Array(results) = producer.call(&["LRANGE", "results", "0", "-1"]) else { panic!() };
    assert!(results.into_iter().eq((0..1500).map(|n| Reply::Bulk(format!("{n:01000}").into()))));
}

/// Reading it could evict the whole data set.
#[test]
fn bulk_load_stays_in_its_socket_during_a_pause() {
    let server = start("1", &["--client-query-buffer-limit", "1mb"]);
    let (mut operator, mut loader) = (server.client(), server.client());
    assert_replies(&mut operator, &[("CLIENT PAUSE 300 WRITE", "+OK")]);
    loader.send_raw(&long_pipeline(3000)).expect("the server keeps the connection");
    (1..=3000).for_each(|len| assert_eq!(read_reply(&mut loader), format!(":{len}")));
}

/// Redis 8.8 takes 140 bytes for each key of each client. This took over 400.
#[test]
fn client_that_blocks_on_many_keys_takes_little_memory() {
    let (clients, keys) = (200, 270);
    let server = start("2", &[]);
    let observer = &mut server.client();
    let queues: String = (0..keys).map(|n| format!("queue:name_{n} ")).collect();
    let mut used_with = |count: usize| {
        wait_for_blocked(observer, &count.to_string());
        info(observer, "memory", "used_memory").parse::<usize>().expect("a number")
    };
    let block = |_| {
        let mut client = server.client();
        send(&mut client, &format!("BRPOP {queues}0"));
        client
    };
    let _first: Vec<Client> = (0..50).map(block).collect();
    let before = used_with(50);
    let _others: Vec<Client> = (0..clients).map(block).collect();
    // If many requests arrive in one round, its buffers stay large for a few seconds.
    wait_until("each key of each client takes less than 140 bytes", || {
        used_with(50 + clients).saturating_sub(before) / clients / keys < 140
    });
}
