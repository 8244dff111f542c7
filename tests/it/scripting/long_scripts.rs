//! Checks which clients are served while a long script keeps a worker busy.
//!
//! Most scripts here run until the test releases them, so a client that wrongly waits for one makes
//! the test time out.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use crate::support::commands::{assert_replies, call, info, wait_for_blocked, without_script_name};
use crate::support::lock_holder::{Form, Holder, read};
use crate::support::{Client, Reply, Server, encode, wait_until};

/// Reads its key and loops forever.
const ENDLESS: &str = "redis.call('get', KEYS[1]) while true do end";

const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL. script: on @user_script:1.";

/// Starts a server whose `busy-reply-threshold` is one minute, longer than any test takes.
fn start(threads: &str) -> Server {
    Server::start(&["--threads", threads, "--busy-reply-threshold", "60000"])
}

/// Kills a busy script from a separate connection.
fn kill_busy_script(server: &Server, runner: &mut Client) {
    assert_replies(&mut server.client(), &[("SCRIPT KILL", "+OK")]);
    assert_eq!(without_script_name(read(runner)), KILLED);
}

/// Connects enough clients that every worker has some.
fn connect_clients(server: &Server) -> Vec<Client> {
    (0..16).map(|_| server.client()).collect()
}

#[test]
fn waiting_flushall_does_not_block_other_clients() {
    let server = start("2");
    let mut before = connect_clients(&server);
    let mut holder = Holder::lock(&server, "held");
    let mut flushing: Vec<Client> = (0..4).map(|_| server.client()).collect();
    flushing.iter_mut().for_each(|client| client.send(&["FLUSHALL"]).expect("sent"));
    for (index, client) in before.iter_mut().chain(&mut connect_clients(&server)).enumerate() {
        assert_replies(client, &[("PING", "+PONG"), (&format!("SET k{index} 1"), "+OK")]);
    }
    assert_eq!(holder.release(), "$-1");
    for client in &mut flushing {
        assert_eq!(client.read().expect("a reply").to_string(), "+OK");
    }
    assert_eq!(call(&mut before[0], "DBSIZE"), ":0");
}

#[test]
fn every_worker_serves_clients_during_a_script() {
    let server = start("2");
    let mut before = connect_clients(&server);
    let mut holders = [Holder::lock(&server, "held"), Holder::connect(&server)];
    holders[1].send(Form::Eval, &["held"], "", "");
    for (index, client) in before.iter_mut().chain(&mut connect_clients(&server)).enumerate() {
        let (set, get) = (format!("SET k{index} {index}"), format!("GET k{index}"));
        let transaction =
            [("MULTI", "+OK"), (&*get, "+QUEUED"), ("EXEC", &format!("[\"{index}\"]"))];
        assert_replies(client, &[(&*set, "+OK"), (&*get, &format!("\"{index}\""))]);
        assert_replies(client, &transaction);
        // A command on the script's key waits for the script.
        client.send(&["INCR", "held"]).expect("sent");
    }
    for holder in &mut holders {
        assert_eq!(holder.release(), "$-1");
    }
    let mut last = 0;
    for client in &mut before {
        let Reply::Int(count) = client.read().expect("a reply") else {
            panic!("expected an integer reply")
        };
        last = last.max(count);
    }
    assert!(last > 0);
}

fn check_keyless_commands_during_script(threads: &str) {
    let server = start(threads);
    let [subscriber, waiter, closing] = &mut [(); 3].map(|()| server.client());
    assert_replies(subscriber, &[("SUBSCRIBE ch", "[\"subscribe\", \"ch\", :1]")]);
    waiter.send(&["BLPOP", "nothing", "0.5"]).expect("sent");
    assert_eq!(call(closing, "PING"), "+PONG");
    let mut holder = Holder::lock(&server, "held");
    let mut fresh = server.client();
    assert_replies(
        &mut fresh,
        &[("PING", "+PONG"), ("CLIENT SETNAME x", "+OK"), ("PUBLISH ch hello", ":1")],
    );
    assert_eq!(
        subscriber.read().expect("a message").to_string(),
        "[\"message\", \"ch\", \"hello\"]"
    );
    assert_eq!(waiter.read().expect("BLPOP times out").to_string(), "*-1");
    assert_eq!(fresh.call(&["EVAL", "return 1", "0"]), Reply::Int(1));
    assert_eq!(holder.release(), "$-1");
    assert_replies(&mut holder.client, &[("PING", "+PONG")]);
}

#[test]
fn keyless_commands_run_during_a_script_with_one_worker() {
    check_keyless_commands_during_script("1");
}

#[test]
fn keyless_commands_run_during_a_script_with_two_workers() {
    check_keyless_commands_during_script("2");
}

/// Requests of other clients that were read in the same round as a script do not wait for it, and
/// their arguments stay intact.
#[test]
fn requests_in_the_same_round_as_a_script_do_not_wait() {
    let server = start("1");
    let (mut others, mut holder) = (connect_clients(&server), Holder::connect(&server));
    others.iter_mut().for_each(|client| assert_replies(client, &[("PING", "+PONG")]));
    let (before, after) = others.split_at_mut(8);
    let send_echoes = |clients: &mut [Client]| {
        for client in clients {
            client.send_raw(b"ECHO \"a  b\"\r\nECHO 'c'\r\n").expect("sent");
        }
    };
    server.while_stopped(|| {
        send_echoes(before);
        holder.send(Form::Eval, &["held"], "redis.call('get', KEYS[1])", "");
        send_echoes(after);
    });
    for client in &mut others {
        assert_eq!(client.read().expect("a reply").to_string(), "\"a  b\"");
        assert_eq!(client.read().expect("a reply").to_string(), "\"c\"");
    }
    assert_eq!(holder.release(), "$-1");
}

/// Regression test: whenever a keyspace-wide command retried, another worker had just started its
/// next script.
#[test]
fn scripts_do_not_starve_keyspace_wide_commands() {
    const SCRIPTS_MAX: usize = 600;
    const LONG: &str = "local n = 0 for i = 1, 3000000 do n = n + i end return 1";
    let server = start("4");
    let (started, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut client = server.client();
                client.send(&["EVAL", LONG, "0"]).expect("sent");
                while !is_done.load(Ordering::Relaxed)
                    && started.fetch_add(1, Ordering::Relaxed) < SCRIPTS_MAX
                {
                    client.send(&["EVAL", LONG, "0"]).expect("sent");
                    client.read().expect("a reply");
                }
            });
        }
        wait_until("scripts run", || started.load(Ordering::Relaxed) > 6);
        let mut client = server.client();
        assert_replies(&mut client, &[("DBSIZE", ":0"), ("FLUSHALL", "+OK")]);
        is_done.store(true, Ordering::Relaxed);
    });
    assert!(
        started.load(Ordering::Relaxed) < SCRIPTS_MAX,
        "the commands ran only after the scripts had stopped"
    );
}

/// A script in a transaction may hit a lock conflict, which rolls the transaction back. Changes to
/// client state cannot be rolled back.
#[test]
fn retried_transaction_does_not_repeat_side_effects() {
    let server = start("2");
    let mut holder = Holder::lock(&server, "held");
    let mut others = connect_clients(&server);
    for client in &mut others {
        assert_replies(client, &[("CLIENT SETNAME old", "+OK"), ("MULTI", "+OK")]);
        assert_replies(client, &[("CLIENT GETNAME", "+QUEUED"), ("CLIENT SETNAME new", "+QUEUED")]);
        let script = ["EVAL", "return redis.call('get', 'held')", "0"];
        assert_eq!(client.call(&script).to_string(), "+QUEUED");
        client.send(&["EXEC"]).expect("sent");
    }
    assert_eq!(holder.release(), "$-1");
    for client in &mut others {
        assert_eq!(client.read().expect("a reply").to_string(), "[\"old\", +OK, $-1]");
    }
}

/// Spends 0.1 s of CPU time between writes to its declared keys, then writes an undeclared key.
const LONG_SCRIPT: &str = "redis.call('set', KEYS[1], 'half') \
    local begin = os.clock() \
    while os.clock() - begin < 0.1 do end \
    redis.call('rpush', KEYS[2], 'x', 'y') \
    redis.call('set', KEYS[1], redis.call('get', KEYS[1]) .. ' and half') \
    redis.call('set', '{k}undeclared', redis.call('llen', KEYS[2])) \
    return redis.call('get', KEYS[1])";

/// A shard holds about one key in a thousand. If a script held whole shards, commands with many
/// keys would often wait for it.
#[test]
fn long_script_blocks_only_its_own_keys() {
    let server = start("2");
    let (mut waiter, mut client) = (server.client(), server.client());
    assert_replies(&mut client, &[("SET held 1", "+OK")]);
    let mut holder = Holder::lock(&server, "held");
    waiter.send(&["INCR", "held"]).expect("sent");
    assert_replies(&mut client, &[("SET {held}other 5", "+OK"), ("INCR {held}other", ":6")]);
    assert_eq!(holder.release(), "$-1");
    assert_eq!(waiter.read().expect("a reply").to_string(), ":2");
}

/// A library with a function that increments its key, and a script that does the same.
const LIBRARY: &str = "#!lua name=l\n\
    redis.register_function('add', function(keys) return redis.call('incr', keys[1]) end)";
const ADD: &str = "return redis.call('incr', KEYS[1])";

/// Increments a key in the same shard as `held` with a function, a short script, a long script and
/// a transaction.
fn check_served(client: &mut Client) {
    assert_replies(client, &[("SET {held}n 0", "+OK"), ("FCALL add 1 {held}n", ":1")]);
    assert_eq!(client.call(&["EVAL", ADD, "1", "{held}n"]), Reply::Int(2));
    let long = format!("for i = 1, 500000 do end {ADD}");
    assert_eq!(client.call(&["EVAL", &long, "1", "{held}n"]), Reply::Int(3));
    assert_replies(
        client,
        &[("MULTI", "+OK"), ("FCALL add 1 {held}n", "+QUEUED"), ("EXEC", "[:4]")],
    );
}

#[test]
fn scripts_and_functions_run_during_long_scripts() {
    for threads in ["1", "2"] {
        let server = start(threads);
        let mut clients = connect_clients(&server);
        clients[0].call(&["FUNCTION", "LOAD", LIBRARY]);
        let mut function = Holder::start(&server, Form::Function, &["{held}f"], "", "");
        let keys: Vec<String> = (0..500).map(|n| format!("{{held}}{n}")).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let mut many = Holder::start(&server, Form::Eval, &keys, "redis.call('get', KEYS[1])", "");
        let mut queued = Holder::connect(&server);
        let script = format!("redis.call('get', KEYS[1]) {}", queued.wait_loop());
        assert_replies(
            &mut queued.client,
            &[("CLIENT TRACKING ON", "+OK"), ("MULTI", "+OK"), ("GET {held}q", "+QUEUED")],
        );
        queued.client.call(&["EVAL", &script, "1", "held"]);
        queued.client.send(&["EXEC"]).expect("sent");
        queued.wait_until_running();
        clients.iter_mut().for_each(check_served);
        assert_replies(&mut clients[0], &[("DBSIZE", ":1")]);
        assert_eq!([many.release(), function.release()], ["$-1", "$-1"]);
        assert_eq!(queued.release(), "[$-1, $-1]");
    }
}

/// Runs more scripts than a worker has executors, and each ends by writing the key of another. With
/// one thread, the first script cannot be rolled back.
#[test]
fn long_scripts_conflicting_on_undeclared_keys_are_atomic() {
    const MOVE: &str = "#!lua name=l\nredis.register_function('move', function(keys, args) \
        redis.call('decr', keys[1]) for i = 1, 300000 do end return redis.call('incr', args[1]) end)";
    for threads in ["1", "2"] {
        let server = start(threads);
        server.client().call(&["FUNCTION", "LOAD", MOVE]);
        let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
        std::thread::scope(|scope| {
            for (index, own) in keys.iter().enumerate() {
                let (mut client, keys) = (server.client(), &keys);
                scope.spawn(move || {
                    for round in 1..6 {
                        let other = &keys[(index + round) % keys.len()];
                        assert!(
                            call(&mut client, &format!("FCALL move 1 {own} {other}"))
                                .starts_with(':')
                        );
                        let all = call(&mut client, &format!("MGET {}", keys.join(" ")));
                        let counts = all.split('"').filter_map(|word| word.parse::<i64>().ok());
                        assert_eq!(counts.sum::<i64>(), 0, "{all}");
                    }
                });
            }
        });
        keys.iter().for_each(|key| {
            assert_replies(&mut server.client(), &[(&format!("GET {key}"), "\"0\"")])
        });
    }
}

/// Regression test: SCAN missed a key that a script had deleted in order to recreate it.
#[test]
fn key_listings_do_not_see_a_partial_script() {
    const RECREATE: &str = "redis.call('del', KEYS[1]) local begin = os.clock() \
        while os.clock() - begin < 0.1 do end return redis.call('incr', KEYS[1])";
    for threads in ["1", "2"] {
        let server = start(threads);
        let (mut runner, mut client) = (server.client(), server.client());
        let scan = ("SCAN 0 COUNT 10000", r#"["0", ["k"]]"#);
        for query in [scan, ("KEYS *", r#"["k"]"#), ("DBSIZE", ":1"), ("RANDOMKEY", "\"k\"")] {
            assert_replies(&mut runner, &[("SET k 1", "+OK")]);
            runner.send(&["EVAL", RECREATE, "1", "k"]).expect("sent");
            wait_until("the script runs", || {
                call(&mut client, "CLIENT LIST").contains("cmd=eval ")
            });
            assert_replies(&mut client, &[("GET {k}near", "$-1"), query]);
            assert_eq!(runner.read().expect("a reply"), Reply::Int(1));
        }
    }
}

#[test]
fn busy_error_only_affects_commands_that_may_conflict() {
    let server = start("2");
    let mut clients = connect_clients(&server);
    let mut runner = server.client();
    for (declared, other) in [(&["1", "held"][..], "+OK"), (&["0"], "-BUSY")] {
        call(&mut clients[0], "CONFIG SET busy-reply-threshold 5");
        runner.send(&[&["EVAL", "while true do end"], declared].concat()).expect("sent");
        wait_until("the script is busy", || call(&mut clients[0], "PING").starts_with("-BUSY"));
        for client in &mut clients {
            assert!(call(client, "SET {held}other 1").starts_with(other));
            let set = "return redis.call('set', KEYS[1], 1)";
            assert!(client.call(&["EVAL", set, "1", "other"]).to_string().starts_with(other));
            assert!(client.call(&["EVAL", set, "1", "held"]).to_string().starts_with("-BUSY"));
            for line in ["SCRIPT LOAD return", "PUBLISH ch 1", "INFO"] {
                assert_eq!(call(client, line).starts_with("-BUSY"), other == "-BUSY", "{line}");
            }
            assert!(call(client, "MGET other held").starts_with("-BUSY"));
        }
        kill_busy_script(&server, &mut runner);
    }
}

/// The blocked client cannot be served while the script holds one of its keys. It must be neither
/// forgotten nor overtaken.
#[test]
fn client_blocked_on_a_script_key_is_served_from_its_other_key() {
    let server = start("2");
    let (mut waiter, mut watcher) = (server.client(), server.client());
    for mut writer in connect_clients(&server).into_iter().take(4) {
        waiter.send(&["BLPOP", "held", "other", "0"]).expect("sent");
        wait_for_blocked(&mut watcher, "1");
        let mut holder = Holder::lock(&server, "held");
        // Once this command has returned, the script has released the latch of its shard.
        assert_replies(&mut writer, &[("SET {held}near 1", "+OK")]);
        writer.send_raw(b"RPUSH other x\r\nLPOP other\r\n").expect("sent");
        assert_eq!(holder.release(), "$-1");
        assert_replies(&mut holder.client, &[("PING", "+PONG")]);
        assert_eq!([(); 2].map(|()| writer.read().expect("a reply").to_string()), [":1", "$-1"]);
        assert_eq!(waiter.read().expect("served").to_string(), r#"["other", "x"]"#);
    }
}

#[test]
fn long_script_is_atomic() {
    ["1", "2"].into_iter().for_each(check_long_script_is_atomic);
}

fn check_long_script_is_atomic(threads: &str) {
    let server = start(threads);
    let [watcher, waiter, subscriber, runner] = &mut [(); 4].map(|()| server.client());
    assert_replies(
        watcher,
        &[("CONFIG SET notify-keyspace-events KA", "+OK"), ("WATCH {k}a", "+OK")],
    );
    waiter.send(&["BLPOP", "{k}l", "0"]).expect("sent");
    subscriber.send(&["PSUBSCRIBE", "__keyspace@0__:{k}*"]).expect("sent");
    subscriber.read().expect("the subscription is confirmed");
    wait_until("the client blocks", || call(watcher, "INFO clients").contains("blocked_clients:1"));
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut reader = server.client();
                while !is_done.load(Ordering::Relaxed) {
                    let seen = call(&mut reader, "GET {k}a");
                    assert!(["$-1", "\"half and half\""].contains(&&*seen), "{seen}");
                    assert_ne!(call(&mut reader, "LLEN {k}l"), ":2");
                }
            });
        }
        let reply = runner.call(&["EVAL", LONG_SCRIPT, "2", "{k}a", "{k}l"]).to_string();
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(reply, "\"half and half\"");
    });
    assert_eq!(
        waiter.read().expect("the blocked client is served").to_string(),
        "[\"{k}l\", \"x\"]"
    );
    assert_replies(watcher, &[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", "*-1")]);
    assert_replies(watcher, &[("GET {k}undeclared", "\"2\""), ("LRANGE {k}l 0 -1", "[\"y\"]")]);
    for event in ["a set", "l rpush", "a set", "undeclared set", "l lpop"] {
        let (key, event) = event.split_once(' ').expect("two words");
        let expected = format!("\"__keyspace@0__:{{k}}{key}\", \"{event}\"]");
        let received = subscriber.read().expect("a message").to_string();
        assert!(received.ends_with(&expected), "got {received}, expected {expected}");
    }
}

/// Returns a script that increments its key, spins for `seconds` of CPU time, and increments the
/// key again.
fn slow_script(seconds: f64) -> String {
    format!(
        "redis.call('incr', KEYS[1]) local begin = os.clock() while os.clock() - begin < {seconds} do end {ADD}"
    )
}

/// Regression test: the script detached only its own keys, but released the latches of the whole
/// transaction.
#[test]
fn transaction_with_a_long_script_is_atomic() {
    for threads in ["1", "2"] {
        let server = start(threads);
        let (mut runner, mut other) = (server.client(), server.client());
        let script = slow_script(0.05);
        for concurrent_command in ["GET x", "SCRIPT FLUSH", "ACL SETUSER default -set"] {
            let digest = runner.call(&["SCRIPT", "LOAD", &script]).to_string().replace('"', "");
            let eval = format!("EVALSHA {digest} 1 a");
            for line in ["DEL a", "MULTI", "SET x half", &eval, &eval, "SET x whole"] {
                call(&mut runner, line);
            }
            call(&mut other, "CONFIG RESETSTAT");
            runner.send(&["EXEC"]).expect("sent");
            wait_until("the script runs", || {
                call(&mut other, "INFO commandstats").contains("cmdstat_incr:")
            });
            assert!(["+OK", "\"whole\""].contains(&&*call(&mut other, concurrent_command)));
            assert_eq!(runner.read().expect("a reply").to_string(), "[+OK, :2, :4, +OK]");
        }
    }
}

/// Regression test: a script got 100 ms after each loop iteration, even if that took seconds.
#[test]
fn script_runs_as_long_as_the_loop_iteration_before_it() {
    const PIPELINE_LEN: usize = 600;
    let server = start("1");
    let (mut runner, mut client) = (server.client(), server.client());
    // The set is too small for its commands to be offloaded.
    let members: Vec<String> = (0..1000).map(|n| format!("m{n}")).collect();
    assert_eq!(call(&mut client, &format!("SADD s {}", members.join(" "))), ":1000");
    runner.send(&["EVAL", ENDLESS, "1", "held"]).expect("sent");
    wait_until("the script runs", || call(&mut client, "CLIENT LIST").contains("cmd=eval"));

    let mut pipeline = Vec::new();
    (0..PIPELINE_LEN).for_each(|_| encode(&mut pipeline, &["SINTERCARD", "2", "s", "s"]));
    let started = Instant::now();
    client.send_raw(&pipeline).expect("sent");
    (0..PIPELINE_LEN).for_each(|_| assert_eq!(read(&mut client), ":1000"));
    let stats = info(&mut client, "commandstats", "cmdstat_sintercard");
    let elapsed_us = started.elapsed().as_micros();

    // This is a lower bound, which a slow machine cannot violate.
    let field = stats.split(',').find_map(|field| field.strip_prefix("usec="));
    let pipeline_us: u128 = field.and_then(|us| us.parse().ok()).expect("the time of the commands");
    assert!(elapsed_us * 10 >= pipeline_us * 19, "{elapsed_us} µs in total; {stats}");
}

/// Regression test: the keys of the scripts were never all reattached at the same time, and a
/// detached script never found its shards free.
#[test]
fn consecutive_long_scripts_do_not_starve_other_clients() {
    const SCRIPTS_MAX: usize = 5000;
    let declared = slow_script(0.005);
    let undeclared = declared.replace("KEYS", "ARGV");
    for (threads, script, keys) in
        [("1", &declared, "1"), ("2", &declared, "1"), ("1", &undeclared, "0")]
    {
        let server = start(threads);
        let (ended, is_done) = (&AtomicUsize::new(0), &AtomicBool::new(false));
        std::thread::scope(|scope| {
            for key in ["a", "b", "c", "d", "e", "f"] {
                let mut client = server.client();
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed)
                        && ended.fetch_add(1, Ordering::Relaxed) < SCRIPTS_MAX
                    {
                        client.call(&["EVAL", script, keys, key]);
                    }
                });
            }
            wait_until("scripts run", || ended.load(Ordering::Relaxed) > 30);
            let mut client = server.client();
            for _ in 0..3 {
                call(&mut client, "MGET a b c d e f");
                client.call(&["EVAL", &slow_script(0.03), "1", "own"]);
                call(&mut client, "DBSIZE");
                assert_replies(&mut client, &[("FLUSHALL", "+OK")]);
            }
            is_done.store(true, Ordering::Relaxed);
        });
        assert!(
            ended.load(Ordering::Relaxed) < SCRIPTS_MAX,
            "the commands ran only after the scripts had stopped"
        );
    }
}

/// Regression test: a message that arrived during a script was delivered after the message
/// published at its commit.
#[test]
fn client_running_a_long_script_receives_messages_in_order() {
    let server = start("1");
    let (mut holder, mut other) = (Holder::connect(&server), server.client());
    holder.client.call(&["HELLO", "3"]);
    call(&mut holder.client, "SUBSCRIBE ch");
    holder.send(Form::Eval, &["k"], "redis.call('publish', 'ch', 'last')", "return 1");
    holder.wait_until_running();
    assert_replies(&mut other, &[("PUBLISH ch first", ":1"), ("PING", "+PONG")]);
    holder.signal();
    let mut received = Vec::from([(); 3].map(|()| read(&mut holder.client)));
    received.retain(|frame| frame != ":1");
    assert_eq!(received, [r#">["message", "ch", "first"]"#, r#">["message", "ch", "last"]"#]);
}

#[test]
fn commands_that_would_wait_for_a_busy_script_fail_with_busy() {
    let server = start("2");
    let (mut client, mut waiter) = (server.client(), server.client());
    waiter.send(&["BLPOP", "held", "queue", "0"]).expect("sent");
    wait_for_blocked(&mut client, "1");
    call(&mut client, "CONFIG SET busy-reply-threshold 5");
    let mut runner = server.client();
    runner.send(&["EVAL", ENDLESS, "1", "held"]).expect("sent");
    wait_until("the script is busy", || call(&mut client, "PING").starts_with("-BUSY"));
    for line in ["CLIENT PAUSE 600000", "RPUSH queue x"] {
        assert!(call(&mut client, line).starts_with("-BUSY"), "{line}");
    }
    assert_replies(&mut client, &[("MULTI", "+OK"), ("INFO server", "+QUEUED")]);
    assert!(call(&mut client, "EXEC").contains("BUSY"));
    assert_replies(&mut client, &[("SET other 1", "+OK")]);
    kill_busy_script(&server, &mut runner);
}
