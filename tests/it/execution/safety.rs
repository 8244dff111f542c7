//! Guarantees of command execution that must hold on every thread count: exclusive access,
//! atomicity at shutdown, the snapshot point of BGSAVE, random numbers, timeouts and cursors.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::Signal;

use crate::replication::links::{replicaof, wait_for};
use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Reply, Server, encode, wait_until};

fn start(threads: &str, options: &[&str]) -> Server {
    Server::start(&[&["--threads", threads, "--enable-debug-command", "yes"], options].concat())
}

/// Sends commands as one pipeline and returns the last reply.
fn pipeline(client: &mut Client, lines: &[&str]) -> String {
    let mut request = Vec::new();
    lines.iter().for_each(|line| encode(&mut request, &line.split(' ').collect::<Vec<_>>()));
    client.send_raw(&request).expect("the server runs");
    lines.iter().fold(String::new(), |_, _| client.read().expect("a reply").to_string())
}

fn wait_until_busy(server: &Server) {
    wait_until("the script is busy", || call(&mut server.client(), "PING").starts_with("-BUSY"));
}

/// Regression test: a task that failed to acquire the barrier let the next task latch shards
/// outside a batch. That task returned the values of an offloaded command while another worker
/// owned all shards.
#[test]
fn offloaded_commands_do_not_race_with_keyspace_wide_commands() {
    let server = start("2", &[]);
    let client = &mut server.client();
    ["a", "b", "c", "d"].iter().for_each(|key| _ = client.call(&["SADD", key, "1"]));
    assert_replies(client, &[("DEBUG FAULT-INJECTION 100", "+OK")]);
    let is_done = AtomicBool::new(false);
    let wrong_size = std::thread::scope(|scope| {
        // Consecutive connections go to different workers. CLIENT PAUSE posts a task that needs the
        // barrier.
        let pause = "CLIENT PAUSE 0 WRITE";
        for line in ["SUNION a", "SUNION b", "SUNION c", "SUNION d", pause, pause] {
            let (mut client, is_done) = (server.client(), &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    call(&mut client, line);
                }
            });
        }
        let checkers = [server.client(), server.client()].map(|mut client| {
            scope.spawn(move || (0..200).map(|_| call(&mut client, "DBSIZE")).find(|it| it != ":4"))
        });
        let results = checkers.map(|checker| checker.join());
        is_done.store(true, Ordering::Relaxed);
        results.into_iter().find_map(|result| result.expect("the server replies"))
    });
    assert_eq!(wrong_size, None);
}

#[test]
fn shutdown_nosave_discards_a_script_that_has_written() {
    let stuck = "redis.call('DECRBY', 'a', 100) while true do end";
    let forms: [&[&[&str]]; 4] = [
        &[&["EVAL", stuck, "2", "a", "b"]],
        &[&["EVAL", stuck, "0"]],
        // Holds the whole keyspace.
        &[&["EVAL", &format!("redis.call('DBSIZE') {stuck}"), "0"]],
        &[&["MULTI"], &["INCRBY", "b", "100"], &["EVAL", "while true do end", "1", "a"], &["EXEC"]],
    ];
    let options = ["--appendonly", "yes", "--busy-reply-threshold", "20"];
    for threads in ["1", "2"] {
        let mut server =
            start(threads, &[&options[..], &["--repl-diskless-sync-delay", "0"]].concat());
        assert_replies(&mut server.client(), &[("MSET a 100 b 0", "+OK")]);
        for commands in forms {
            let replica = start("1", &[]);
            replicaof(&replica, &server);
            wait_for(&replica, &server);
            let mut runner = server.client();
            commands.iter().for_each(|args| runner.send(args).expect("the server runs"));
            wait_until_busy(&server);
            server.client().send(&["SHUTDOWN", "NOSAVE", "NOW"]).expect("the server runs");
            wait_until("the server exits", || server.has_exited());
            let replica_client = &mut replica.client();
            wait_until("the link ends", || {
                info(replica_client, "replication", "master_link_status") == "down"
            });
            let unchanged = [("MGET a b", r#"["100", "0"]"#)];
            assert_replies(replica_client, &unchanged);
            let restart_options = ["--threads", threads, "--repl-diskless-sync-delay", "0"];
            server.start_again(&[&options[..], &restart_options].concat());
            assert_replies(&mut server.client(), &unchanged);
        }
    }
}

/// Regression test: SIGTERM failed a script that had not written, and the rest of its transaction
/// committed.
#[test]
fn sigterm_waits_for_a_transaction_with_a_long_script() {
    let options = ["--save", "3600 1", "--busy-reply-threshold", "20"];
    let script = "local start = redis.call('TIME')[1] \
        while redis.call('TIME')[1] - start < 2 do for _ = 1, 1000 do end end \
        return redis.call('INCRBY', KEYS[1], 100)";
    let mut server = start("2", &options);
    let mut runner = server.client();
    assert_replies(
        &mut runner,
        &[("MSET a 100 b 0", "+OK"), ("MULTI", "+OK"), ("DECRBY a 100", "+QUEUED")],
    );
    runner.call(&["EVAL", script, "1", "b"]);
    runner.send(&["EXEC"]).expect("the server runs");
    wait_until("the script has begun", || server.log().contains("Slow script detected"));
    server.signal(Signal::TERM);
    wait_until("the server exits", || server.has_exited());
    server.start_again(&options);
    assert_replies(&mut server.client(), &[("MGET a b", r#"["0", "100"]"#)]);
}

#[test]
fn bgsave_replies_after_its_snapshot_point() {
    for threads in ["1", "2"] {
        let server = start(threads, &["--rdbcompression", "no"]);
        let (client, other) = (&mut server.client(), &mut server.client());
        for round in 0..6 {
            call(client, "SET k before");
            let iterations = (round % 2 * 1_000_000).to_string();
            let script = ["EVAL", "for _ = 1, ARGV[1] do end", "1", "other", &iterations];
            other.send(&script).expect("the server runs");
            assert_eq!(pipeline(client, &["BGSAVE", "DEL k", "SET k after"]), "+OK");
            other.read().expect("a reply");
            wait_until("BGSAVE finishes", || {
                info(client, "persistence", "rdb_bgsave_in_progress") == "0"
            });
            let file = std::fs::read(server.dir().join("dump.rdb")).expect("the RDB file exists");
            assert!(file.windows(6).any(|bytes| bytes == b"before"), "round {round}");
        }
        let reply = pipeline(client, &["MULTI", "BGSAVE", "EXEC"]);
        assert_eq!(reply, "[+Background saving scheduled]");
    }
}

#[test]
fn math_random_is_one_sequence_for_all_threads_and_interpreters() {
    let draw = |threads| {
        let server = start(threads, &[]);
        let mut clients: Vec<Client> = (0..8).map(|_| server.client()).collect();
        let mut numbers = Vec::new();
        for prelude in ["", "", "math.randomseed(7)", ""] {
            clients[0].call(&["SCRIPT", "FLUSH"]);
            clients[1].call(&["EVAL", prelude, "0"]);
            let draw = |client: &mut Client| client.call(&["EVAL", "return math.random(1e9)", "0"]);
            numbers.extend(clients.iter_mut().map(draw));
        }
        numbers
    };
    let numbers = draw("4");
    assert_eq!(numbers.iter().collect::<HashSet<_>>().len(), numbers.len(), "{numbers:?}");
    assert_eq!(numbers, draw("1"));
}

#[test]
fn seeded_script_is_not_disturbed_by_concurrent_scripts() {
    let server = start("2", &[]);
    let (client, other) = (&mut server.client(), &mut server.client());
    let script = "math.randomseed(1) local sum = 0 \
        for _ = 1, 50000 do sum = sum + math.random(1000) end return sum";
    let undisturbed = client.call(&["EVAL", script, "1", "a"]);
    other
        .send(&["EVAL", "for _ = 1, 200000 do math.random() end", "1", "b"])
        .expect("the server runs");
    assert_eq!(client.call(&["EVAL", script, "1", "a"]), undisturbed);
}

#[test]
fn timeout_does_not_close_clients_that_wait_for_the_server() {
    let server = start("2", &["--timeout", "1"]);
    let mut operator = server.client();
    assert_replies(&mut operator, &[("CLIENT PAUSE 60000 WRITE", "+OK")]);
    let mut paused = server.client();
    paused.send(&["SET", "k", "v"]).expect("the server runs");
    // Each idle client proves that the timeout has passed once more.
    for _ in 0..2 {
        assert!(server.client().read().is_err(), "an idle client is closed");
    }
    assert_replies(&mut server.client(), &[("CLIENT UNPAUSE", "+OK")]);
    assert_eq!(paused.read().expect("the connection is open").to_string(), "+OK");
}

/// Lua formats numbers with 14 digits, which is stricter than the 53 bits of a double.
#[test]
fn cursors_survive_conversion_to_a_lua_number() {
    let script = "local cursor, count = 0, 0 \
        for _ = 1, 5000 do \
          local words = { unpack(ARGV) } words[#words + 1] = tostring(cursor) \
          local page = redis.call(unpack(words)) \
          cursor, count = tonumber(page[1]), count + #page[2] \
          if cursor >= 1e14 then return redis.error_reply(page[1]) end \
          if cursor == 0 then return count end \
        end";
    let fill = "for n = 1, 1000 do local name = 'member' .. n redis.call('SET', name, n) \
        redis.call('SADD', 's', name) redis.call('HSET', 'h', name, n) \
        redis.call('ZADD', 'z', n, name) end";
    for server in [start("4", &[]), crate::cluster::slots::single_node_cluster(&["--threads", "2"])]
    {
        let mut client = server.client();
        client.call(&["EVAL", fill, "0"]);
        for (args, count) in
            [("SCAN", 1003), ("SSCAN s", 1000), ("HSCAN h", 2000), ("ZSCAN z", 2000)]
        {
            let command: Vec<&str> =
                ["EVAL", script, "0"].into_iter().chain(args.split(' ')).collect();
            assert_eq!(client.call(&command), Reply::Int(count), "{args}");
        }
    }
}
