//! Checks that other clients cannot observe or affect the middle of a long script or transaction.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::support::commands::{assert_replies, call, info, wait_for_blocked};
use crate::support::lock_holder::{
    FORMS, Form, Holder, allow_time_for, client_id, fill_set, park, park_with_id, parked_count,
    read, start_server, submit, wait_for_bgsave, with_servers,
};
use crate::support::{Client, Server, wait_until};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn flush(server: &Server) {
    assert_replies(&mut server.client(), &[("FLUSHALL", "+OK")]);
}

// Key locks

#[test]
fn undeclared_key_is_locked_but_its_shard_is_not() {
    with_servers(&[], |server| {
        for form in FORMS {
            flush(server);
            let (before, after) =
                ("redis.call('set', '{t}a', 'half')", "redis.call('set', '{t}a', 'whole')");
            let mut holder = Holder::start(server, form, &[], before, after);
            assert_replies(&mut server.client(), &[("INCR {t}b", ":1")]);
            let mut reader = park(server, &["GET", "{t}a"]);
            assert_eq!(holder.release(), "$-1");
            assert_eq!(read(&mut reader), "\"whole\"", "{form:?}");
        }
    });
}

fn check_query_waits_for_writes(query: &str, expected: &str) {
    with_servers(&[], |server| {
        for (form, keys) in
            [(Form::Eval, &["x", "y"][..]), (Form::Exec, &["x", "y"]), (Form::Function, &[])]
        {
            flush(server);
            let before = "redis.call('set', 'x', 1)";
            let after = "redis.call('del', 'x') redis.call('set', 'y', 1, 'ex', 9000)";
            let mut holder = Holder::start(server, form, keys, before, after);
            let mut client = submit(server, &words(query));
            allow_time_for(|| client.has_reply());
            assert_eq!(holder.release(), "$-1");
            let reply = read(&mut client);
            assert!(reply.contains(expected), "{form:?}: {reply}");
        }
    });
}

#[test]
fn info_keyspace_does_not_see_a_partial_script() {
    with_servers(&[], |server| {
        for form in [Form::Eval, Form::Exec, Form::Function] {
            flush(server);
            let before = "redis.call('set', 'x', 1)";
            let after = "redis.call('del', 'x') redis.call('set', 'y', 1, 'ex', 9000)";
            let mut holder = Holder::start(server, form, &["x", "y"], before, after);
            let keyspace = || server.client().call(&["INFO", "keyspace"]).to_string();
            assert_eq!(keyspace(), r##""# Keyspace\r\n""##, "{form:?}");
            assert_eq!(holder.release(), "$-1");
            assert!(keyspace().contains("db0:keys=1,expires=1,"), "{form:?}");
        }
    });
}

#[test]
fn keys_does_not_see_a_partial_script() {
    check_query_waits_for_writes("KEYS *", r#"["y"]"#);
}

#[test]
fn sort_by_in_a_long_script_locks_the_keys_that_it_reads() {
    with_servers(&[], |server| {
        let client = &mut server.client();
        assert_replies(client, &[("RPUSH l a b", ":2"), ("MSET w_a 1 w_b 2 d_a A d_b B", "+OK")]);
        let sort = "redis.call('sort', 'l', 'by', 'w_*', 'get', 'd_*')";
        let (before, after) =
            (format!("local first = {sort}"), format!("return {{first, {sort}}}"));
        let mut holder = Holder::start(server, Form::Eval, &["l"], &before, &after);
        let writers = ["SET w_a 3", "SET d_b C"].map(|line| park(server, &words(line)));
        assert_eq!(holder.release(), r#"[["A", "B"], ["A", "B"]]"#);
        assert_eq!(writers.map(|mut writer| read(&mut writer)), ["+OK", "+OK"]);
    });
}

#[test]
fn sort_by_in_a_long_script_waits_for_a_locked_weight() {
    with_servers(&[], |server| {
        assert_replies(
            &mut server.client(),
            &[("RPUSH l a b c", ":3"), ("MSET w_b 2 w_c 4", "+OK")],
        );
        let sort = "redis.call('incr', 'runs') return redis.call('sort', 'l', 'by', 'w_*')";
        let mut sorter = Holder::start(server, Form::Eval, &["l"], "", sort);
        let (before, after) = ("redis.call('set', 'w_a', 5)", "redis.call('set', 'w_a', 3)");
        let mut writer = Holder::start(server, Form::Eval, &["w_a"], before, after);
        sorter.signal();
        allow_time_for(|| sorter.client.has_reply());
        assert_eq!(writer.release(), "$-1");
        assert_eq!(sorter.release(), r#"["b", "a", "c"]"#);
        assert_replies(&mut server.client(), &[("GET runs", "\"1\"")]);
    });
}

/// The effect of `CONFIG SET` can be neither hidden nor rolled back.
#[test]
fn transaction_that_cannot_be_rolled_back_is_not_suspended() {
    let server = start_server("1", &["--maxmemory-samples", "5"]);
    let (runner, observer) = (&mut server.client(), &mut server.client());
    fill_set(runner, "big", 25_000);
    assert_replies(runner, &[("MULTI", "+OK"), ("CONFIG SET maxmemory-samples 7", "+QUEUED")]);
    assert_replies(runner, &[("SINTERCARD 2 big big", "+QUEUED"); 5]);
    assert_replies(runner, &[("CONFIG SET maxmemory-samples 5", "+QUEUED")]);
    runner.send(&["EXEC"]).expect("sent");
    while !runner.has_reply() {
        assert_eq!(call(observer, "CONFIG GET maxmemory-samples"), r#"["maxmemory-samples", "5"]"#);
    }
    assert_eq!(read(runner), format!("[+OK, {}+OK]", ":25000, ".repeat(5)));
}

// Expiry, eviction and time

fn unix_ms() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970").as_millis()
}

/// What expires in [`check_expiry`].
#[derive(Debug, Clone, Copy)]
enum Expiring {
    Key,
    HashField,
}

/// Gives `x` and `y` the same expiry time, which passes while a script runs. The script checks
/// `first_key` before that time and `y` after it, and must find both or neither. In between,
/// `trigger` tries to delete what has expired. Without a trigger, active expiry does.
fn check_expiry(
    server: &Server,
    form: Form,
    expiring: Expiring,
    first_key: &str,
    trigger: Option<&str>,
) {
    let client = &mut server.client();
    let active = format!("DEBUG SET-ACTIVE-EXPIRE {}", u8::from(trigger.is_none()));
    assert_replies(client, &[("FLUSHALL", "+OK"), (&active, "+OK")]);
    let deadline = unix_ms() + 100;
    for key in ["x", "y"] {
        assert_replies(client, &[(&format!("HSET {key} f 1 other 1"), ":2")]);
        let expire = match expiring {
            Expiring::Key => format!("PEXPIREAT {key} {deadline}"),
            Expiring::HashField => format!("HPEXPIREAT {key} {deadline} FIELDS 1 f"),
        };
        assert!(!call(client, &expire).starts_with('-'));
    }
    let before = format!("local first = redis.call('hexists', '{first_key}', 'f')");
    let after = "return {first, redis.call('hexists', 'y', 'f')}";
    let mut holder = Holder::start(server, form, &["x"], &before, after);
    wait_until("the expiry time passes", || unix_ms() > deadline);
    let other = trigger.map(|line| submit(server, &words(line)));
    allow_time_for(|| other.as_ref().is_some_and(Client::has_reply));
    let reply = holder.release();
    assert!(["[:1, :1]", "[:0, :0]"].contains(&&*reply), "{form:?}, {trigger:?}: {reply}");
}

const FAST_CRON: &[&str] = &["--hz", "100"];

#[test]
fn undeclared_key_does_not_expire_during_a_script() {
    with_servers(FAST_CRON, |server| {
        for (form, trigger) in [
            (Form::Eval, Some("EXISTS y")),
            (Form::Function, Some("SCAN 0 COUNT 10000")),
            (Form::Exec, Some("RANDOMKEY")),
            (Form::Eval, None),
        ] {
            check_expiry(server, form, Expiring::Key, "x", trigger);
        }
    });
}

#[test]
fn field_of_an_undeclared_hash_does_not_expire_during_a_script() {
    with_servers(FAST_CRON, |server| {
        for trigger in [Some("HSET y new 1"), None] {
            check_expiry(server, Form::Eval, Expiring::HashField, "x", trigger);
        }
    });
}

#[test]
fn key_that_a_script_has_read_is_not_deleted_by_expiry() {
    with_servers(FAST_CRON, |server| {
        for trigger in [Some("SCAN 0 COUNT 10000"), Some("RANDOMKEY"), None] {
            check_expiry(server, Form::Eval, Expiring::Key, "y", trigger);
        }
        check_expiry(server, Form::Eval, Expiring::HashField, "y", None);
    });
}

/// Runs a transaction of a waiting script and `rest`. The server loses its only replica while the
/// script waits, so that it refuses new writes. Returns the reply.
fn exec_while_writes_become_refused(first: &str, rest: &[&[&str]]) -> String {
    let server = start_server("2", &["--min-replicas-to-write", "1", "--repl-diskless-sync", "no"]);
    let replica = start_server("1", &["--replicaof", "127.0.0.1", &server.port.to_string()]);
    let client = &mut server.client();
    wait_until("writes are accepted", || call(client, "SET probe 1") == "+OK");
    let mut holder = Holder::connect(&server);
    let script = format!("{first} {} return 0", holder.wait_loop());
    assert_eq!(call(&mut holder.client, "MULTI"), "+OK");
    for command in [&["EVAL", &script, "1", "k"][..]].iter().chain(rest) {
        assert_eq!(holder.client.call(command).to_string(), "+QUEUED");
    }
    holder.client.send(&["EXEC"]).expect("sent");
    holder.wait_until_running();
    drop(replica);
    wait_until("writes are refused", || call(client, "SET probe 1").starts_with("-NOREPLICAS"));
    holder.release()
}

#[test]
fn transaction_is_not_cut_short_when_the_server_starts_to_refuse_writes() {
    let incr = "redis.call('incr', KEYS[1])";
    let script = format!("return {incr}");
    let eval: &[&str] = &["EVAL", &script, "1", "k"];
    assert_eq!(exec_while_writes_become_refused("", &[eval, &["INCR", "k"]]), "[:0, :1, :2]");
    assert_eq!(exec_while_writes_become_refused(incr, &[eval]), "[:0, :2]");
    for admin in ["CONFIG SET maxmemory-samples 7", "CONFIG RESETSTAT"] {
        assert_eq!(exec_while_writes_become_refused(incr, &[&words(admin), eval]), "[:0, +OK, :2]");
    }
}

#[test]
fn transaction_is_not_cut_short_when_a_writable_replica_becomes_stale() {
    let primary = start_server("1", &["--repl-diskless-sync", "no"]);
    let port = primary.port.to_string();
    let settings = ["--replica-read-only", "no", "--replica-serve-stale-data", "no"];
    let replica =
        start_server("2", &[&["--replicaof", "127.0.0.1", &port], &settings[..]].concat());
    let client = &mut replica.client();
    wait_until("the replica serves data", || call(client, "SET probe 1") == "+OK");
    let mut holder = Holder::connect(&replica);
    let incr = "return redis.call('incr', KEYS[1])";
    let script = format!("{} return 0", holder.wait_loop());
    let queue: [&[&str]; 4] =
        [&["MULTI"], &["INCR", "k"], &["EVAL", &script, "1", "k"], &["EVAL", incr, "1", "k"]];
    for command in queue {
        assert!(holder.client.call(command).to_string().starts_with('+'));
    }
    holder.client.send(&["EXEC"]).expect("sent");
    holder.wait_until_running();
    drop(primary);
    wait_until("the replica is stale", || call(client, "GET probe").starts_with("-MASTERDOWN"));
    assert_eq!(holder.release(), "[:1, :0, :2]");
}

#[test]
fn script_sees_the_configuration_that_its_transaction_sets() {
    let server = start_server("2", &[]);
    let client = &mut server.client();
    for line in ["MULTI", "INCR k", "CONFIG SET min-replicas-to-write 1"] {
        assert!(call(client, line).starts_with('+'));
    }
    client.call(&["EVAL", "return redis.call('incr', KEYS[1])", "1", "k"]);
    let reply = call(client, "EXEC");
    assert!(reply.starts_with("[:1, +OK, -NOREPLICAS"), "{reply}");
}

#[test]
fn key_that_a_script_has_read_is_not_evicted() {
    with_servers(&["--maxmemory-policy", "allkeys-random"], |server| {
        let client = &mut server.client();
        assert_replies(client, &[("MSET {t}declared 1 {t}undeclared 2 {t}free 3", "+OK")]);
        let get = "redis.call('mget', '{t}declared', '{t}undeclared')";
        let after = format!("return {get}");
        let mut holder = Holder::start(server, Form::Eval, &["{t}declared"], get, &after);
        assert_replies(client, &[("CONFIG SET maxmemory 1", "+OK")]);
        // Eviction may either take the free key or wait for the script.
        allow_time_for(|| !["0", "1"].contains(&&*info(client, "stats", "evicted_keys")));
        assert_replies(client, &[("CONFIG SET maxmemory 0", "+OK")]);
        assert_eq!(holder.release(), r#"["1", "2"]"#);
    });
}

const READ_TIME: &str = "local function now() return table.concat(redis.call('time'), '.') end \
    local first = now()";

#[test]
fn time_is_constant_in_a_long_script() {
    with_servers(&[], |server| {
        for form in FORMS {
            let mut holder =
                Holder::start(server, form, &["x"], READ_TIME, "return first == now()");
            assert_eq!(holder.release(), ":1", "{form:?}");
        }
    });
}

/// The sleep exceeds the threshold, but the script runs too few instructions afterwards.
#[test]
fn time_is_constant_across_debug_sleep() {
    with_servers(&["--busy-reply-threshold", "5"], |server| {
        let client = &mut server.client();
        assert_replies(client, &[("DEBUG SET-DISABLE-DENY-SCRIPTS 1", "+OK")]);
        let script =
            format!("{READ_TIME} redis.call('debug', 'sleep', 0.02) return first == now()");
        assert_eq!(client.call(&["EVAL", &script, "0"]).to_string(), ":1");
    });
}

/// A script that waits for the clock would otherwise never end.
#[test]
fn time_advances_in_a_busy_script() {
    with_servers(&["--busy-reply-threshold", "5"], |server| {
        let script = format!("{READ_TIME} while first == now() do end return 1");
        assert_eq!(server.client().call(&["EVAL", &script, "0"]).to_string(), ":1");
    });
}

// The script cache

#[test]
fn queued_evalsha_keeps_its_script() {
    with_servers(&[], |server| {
        for is_loaded_in_transaction in [true, false] {
            let (mut holder, other) = (Holder::connect(server), &mut server.client());
            let digest = other.call(&["EVAL", "return redis.sha1hex('return 7')", "0"]).to_string();
            let (wait_loop, load) = (holder.wait_loop(), vec!["EVAL", "return 7", "0"]);
            let mut commands = vec![
                vec!["MULTI"],
                vec!["EVAL", &wait_loop, "1", "x"],
                vec!["EVALSHA", digest.trim_matches('"'), "0"],
            ];
            commands.insert(usize::from(is_loaded_in_transaction), load);
            commands.iter().for_each(|args| drop(holder.client.call(args)));
            holder.client.send(&["EXEC"]).expect("sent");
            holder.wait_until_running();
            // The cache keeps 500 scripts.
            (0..600).for_each(|n| {
                other.send(&["EVAL", &format!("return {n} + 1"), "0"]).expect("sent")
            });
            (0..600).for_each(|n| assert_eq!(read(other), format!(":{}", n + 1)));
            let reply = holder.release();
            assert!(reply.ends_with("$-1, :7]"), "{reply}");
        }
    });
}

// Blocked clients

const POPS: [&[&str]; 2] = [&["EVAL", "return redis.call('lpop', ARGV[1])", "0"], &["LPOP"]];

/// Tries to pop from `key` with a script and with a plain command.
fn submit_pops(server: &Server, key: &str) -> [Client; 2] {
    let pops = POPS.map(|pop| submit(server, &[pop, &[key]].concat()));
    allow_time_for(|| pops.iter().all(Client::has_reply));
    pops
}

/// Blocks one client for each command, in order.
fn block<const N: usize>(server: &Server, lines: [&str; N]) -> [Client; N] {
    let mut count = 0;
    lines.map(|line| {
        let mut client = server.client();
        client.send(&words(line)).expect("sent");
        count += 1;
        wait_for_blocked(&mut server.client(), &count.to_string());
        client
    })
}

#[track_caller]
fn assert_all_read(clients: impl IntoIterator<Item = Client>, expected: &str, description: &str) {
    for mut client in clients {
        assert_eq!(read(&mut client), expected, "{description}");
    }
}

const PUSH: &str = "return redis.call('rpush', 'q', 'job')";
const PUSHES: [&[&str]; 3] =
    [&["RPUSH", "q", "job"], &["EVAL", PUSH, "1", "q"], &["EVAL", PUSH, "0"]];

/// Blocks clients that move an element from `q` to `x`, locks `x`, pushes to `q`, and tries to take
/// the element from `last_source`.
fn check_blocked_clients_are_served_first<const N: usize>(moves: [&str; N], last_source: &str) {
    with_servers(&[], |server| {
        for push in PUSHES {
            flush(server);
            let waiters = block(server, moves);
            let mut holder = Holder::lock(server, "x");
            let pusher = submit(server, push);
            let pops = submit_pops(server, last_source);
            assert_eq!(holder.release(), "$-1");
            assert_all_read([pusher], ":1", "the push");
            assert_all_read(pops, "$-1", &format!("a pop after {push:?}"));
            assert_all_read(waiters, "\"job\"", "a blocked client");
            assert_replies(&mut server.client(), &[("LRANGE x 0 -1", r#"["job"]"#)]);
        }
    });
}

#[test]
fn blocked_client_with_a_locked_destination_is_not_overtaken() {
    check_blocked_clients_are_served_first(["BLMOVE q x LEFT LEFT 0"], "q");
}

#[test]
fn chain_of_blocked_clients_with_a_locked_destination_is_not_overtaken() {
    check_blocked_clients_are_served_first(
        ["BLMOVE q mid LEFT LEFT 0", "BLMOVE mid x LEFT LEFT 0"],
        "mid",
    );
}

#[test]
fn blocked_client_whose_destination_is_locked_after_the_push_is_not_overtaken() {
    with_servers(&[], |server| {
        for (form, keys) in [(Form::Eval, &["q"][..]), (Form::Exec, &["q"]), (Form::Function, &[])]
        {
            flush(server);
            let waiters = block(server, ["BLMOVE q x LEFT LEFT 0"]);
            let mut pusher =
                Holder::start(server, form, keys, "redis.call('rpush', 'q', 'job')", "");
            // The second script may either lock the destination or wait for the first.
            let mut holder = Holder::connect(server);
            holder.send(Form::Eval, &["x"], "redis.call('exists', 'x')", "");
            allow_time_for(|| holder.has_started());
            pusher.signal();
            allow_time_for(|| pusher.client.has_reply());
            let pops = submit_pops(server, "q");
            assert_eq!([holder.release(), pusher.release()], ["$-1", "$-1"]);
            assert_all_read(pops, "$-1", &format!("a pop after {form:?}"));
            assert_all_read(waiters, "\"job\"", "the blocked client");
        }
    });
}

// Pub/Sub and client-side caching

/// A client that subscribes and then reads the old state must receive the message.
#[test]
fn message_is_delivered_to_the_subscribers_at_commit() {
    with_servers(&[], |server| {
        for (form, subscribe, publish) in [
            (Form::Eval, "SUBSCRIBE", "publish"),
            (Form::Function, "PSUBSCRIBE", "publish"),
            (Form::Exec, "SUBSCRIBE", "publish"),
            (Form::Eval, "SSUBSCRIBE", "spublish"),
        ] {
            flush(server);
            let [early, late, client] = &mut [(); 3].map(|()| server.client());
            // The other forms publish to a channel that has no subscribers yet.
            if form == Form::Exec {
                call(early, &format!("{subscribe} ch"));
            }
            let before = format!("redis.call('{publish}', 'ch', 'done')");
            let after = "redis.call('set', 'state', 1)";
            let mut holder = Holder::start(server, form, &["x"], &before, after);
            assert_replies(early, &[("RESET", "+RESET")]);
            call(late, &format!("{subscribe} ch"));
            assert_replies(client, &[("GET state", "$-1")]);
            assert_eq!(holder.release(), "$-1");
            call(client, &format!("{publish} ch end"));
            let message = read(late);
            assert!(message.ends_with(r#""ch", "done"]"#), "{form:?}, {subscribe}: {message}");
            assert!(read(late).ends_with(r#""ch", "end"]"#));
            assert_replies(early, &[("PING", "+PONG")]);
            assert_replies(late, &[("RESET", "+RESET")]);
        }
    });
}

#[test]
fn message_of_a_queued_publish_is_delivered_to_the_subscribers_at_commit() {
    with_servers(&[], |server| {
        let (mut holder, subscriber) = (Holder::connect(server), &mut server.client());
        assert_replies(&mut holder.client, &[("MULTI", "+OK"), ("PUBLISH ch done", "+QUEUED")]);
        holder.client.call(&["EVAL", &holder.wait_loop(), "1", "x"]);
        holder.client.send(&["EXEC"]).expect("sent");
        holder.wait_until_running();
        call(subscriber, "SUBSCRIBE ch");
        assert!(holder.release().ends_with(", $-1]"));
        call(&mut server.client(), "PUBLISH ch end");
        assert_eq!(read(subscriber), r#"["message", "ch", "done"]"#);
    });
}

const INVALIDATE_A: &str = r#">["invalidate", ["a"]]"#;

/// Resets the keys `a` and `b`, and makes `client` cache `a`.
fn cache_a(server: &Server, client: &mut Client) {
    assert_replies(&mut server.client(), &[("MSET a 0 b 0", "+OK")]);
    call(client, "HELLO 3");
    assert_replies(client, &[("CLIENT TRACKING ON", "+OK"), ("GET a", "\"0\""), ("PING", "+PONG")]);
}

#[test]
fn invalidation_precedes_the_reply_of_a_long_script() {
    with_servers(&[], |server| {
        for form in FORMS {
            let mut holder = Holder::connect(server);
            cache_a(server, &mut holder.client);
            holder.send(form, &["x"], "", "return redis.call('get', 'b')");
            holder.wait_until_running();
            assert_replies(&mut server.client(), &[("MSET a 1 b 1", "+OK")]);
            holder.signal();
            assert_eq!(read(&mut holder.client), INVALIDATE_A, "{form:?}");
            assert_eq!(holder.release(), "\"1\"");
        }
    });
}

#[test]
fn invalidation_precedes_the_reply_of_a_command_that_waited() {
    with_servers(&[], |server| {
        for (line, expected) in [("GET b", "\"1\""), ("BLPOP q 0", r#"["q", "job"]"#)] {
            let client = &mut server.client();
            flush(server);
            cache_a(server, client);
            let after = "redis.call('rpush', 'q', 'job') redis.call('mset', 'a', 1, 'b', 1)";
            let mut holder = Holder::start(server, Form::Eval, &["b"], "", after);
            client.send(&words(line)).expect("sent");
            let marker = format!("cmd={} ", words(line)[0].to_lowercase());
            wait_until("the command waits", || {
                call(&mut server.client(), "CLIENT LIST TYPE normal").contains(&marker)
            });
            assert_eq!(holder.release(), "$-1");
            assert_eq!([read(client), read(client)], [INVALIDATE_A, expected], "{line}");
        }
    });
}

/// The writers run on other workers while the reader's worker executes its pipeline.
#[test]
fn invalidation_precedes_newer_data_in_a_pipeline() {
    const PAIRS: usize = 200;
    let server = start_server("2", &[]);
    let (client, is_done) = (&mut server.client(), &AtomicBool::new(false));
    cache_a(&server, client);
    let stale_reads = std::thread::scope(|scope| {
        for mut writer in [(); 3].map(|()| server.client()) {
            scope.spawn(move || {
                for _ in (0..20_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    writer.send_raw(b"MULTI\r\nINCR a\r\nINCR b\r\nEXEC\r\n").expect("sent");
                    (0..4).for_each(|_| drop(read(&mut writer)));
                }
            });
        }
        let (mut cached, mut stale_reads) = (None, 0);
        for _ in 0..50 {
            client.send_raw(&b"GET a\r\nGET b\r\n".repeat(PAIRS)).expect("sent");
            for is_a in [true, false].repeat(PAIRS) {
                let mut reply = read(client);
                while reply.starts_with('>') {
                    cached.take_if(|_| reply.contains("\"a\""));
                    reply = read(client);
                }
                if is_a {
                    cached = Some(reply);
                } else if cached.as_ref().is_some_and(|value| *value != reply) {
                    stale_reads += 1;
                }
            }
        }
        is_done.store(true, Ordering::Relaxed);
        stale_reads
    });
    assert_eq!(stale_reads, 0, "a newer value of b arrived while a was cached");
}

// CLIENT KILL

fn kill_client(client: &mut Client, id: &str) {
    assert_replies(client, &[(&format!("CLIENT KILL ID {id}"), ":1")]);
}

#[test]
fn script_of_a_killed_client_is_rolled_back_and_stops() {
    with_servers(&[], |server| {
        let (client, subscriber) = (&mut server.client(), &mut server.client());
        call(subscriber, "SUBSCRIBE ch");
        for (is_signaled, form) in [true, false].into_iter().flat_map(|it| FORMS.map(|f| (it, f))) {
            assert_replies(client, &[("FLUSHALL", "+OK"), ("SET x old", "+OK")]);
            server.take_oplog();
            let before = "redis.call('set', 'x', 'half') redis.call('publish', 'ch', 'half')";
            let after = "redis.call('set', 'owner', 'killed')";
            let mut holder = Holder::start(server, form, &["x"], before, after);
            holder.client.send(&["SET", "pipelined", "1"]).expect("sent");
            kill_client(client, &holder.id);
            if is_signaled {
                holder.signal();
            }
            let state = call(client, "MGET x owner pipelined");
            assert_eq!(state, r#"["old", $-1, $-1]"#, "{form:?}");
            assert!(holder.client.read().is_err(), "the connection is closed without a reply");
            let logged = server.take_oplog();
            assert!(!logged.iter().any(|args| args[0].eq_ignore_ascii_case(b"set")), "{logged:?}");
            call(client, "PUBLISH ch end");
            assert_eq!(read(subscriber), r#"["message", "ch", "end"]"#);
        }
    });
}

#[test]
fn commands_before_the_script_of_a_killed_transaction_are_rolled_back() {
    with_servers(&[], |server| {
        let (mut holder, client) = (Holder::connect(server), &mut server.client());
        assert_replies(&mut holder.client, &[("MULTI", "+OK"), ("SET first 1", "+QUEUED")]);
        holder.client.call(&["EVAL", &holder.wait_loop(), "1", "x"]);
        assert_replies(&mut holder.client, &[("SET last 1", "+QUEUED")]);
        holder.client.send(&["EXEC"]).expect("sent");
        holder.wait_until_running();
        kill_client(client, &holder.id);
        holder.signal();
        assert_replies(client, &[("MGET first last", "[$-1, $-1]"), ("DBSIZE", ":0")]);
    });
}

#[test]
fn waiting_command_of_a_killed_client_does_not_run() {
    with_servers(&[], |server| {
        let mut holder = Holder::lock(server, "x");
        let commands: [&[&str]; 3] =
            [&["INCR", "x"], &["EVAL", "redis.call('incr', 'x')", "0"], &["FLUSHALL"]];
        let client = &mut server.client();
        assert_replies(client, &[("SET kept 1", "+OK")]);
        let waiters = commands.map(|args| park_with_id(server, args));
        waiters.iter().for_each(|(_, id)| kill_client(client, id));
        assert_eq!(holder.release(), "$-1");
        for (mut waiter, _) in waiters {
            assert!(waiter.read().is_err(), "the connection is closed without a reply");
        }
        assert_replies(client, &[("MGET x kept", r#"[$-1, "1"]"#)]);
    });
}

/// Large values are rolled back with inverse operations, while the snapshot still needs them.
#[test]
#[ignore = "slow"]
fn killed_script_leaves_no_trace_in_large_values_or_in_a_running_snapshot() {
    const FILL: &str = "for n = 1, 1000 do redis.call('sadd', 'set', 'm' .. n) \
        redis.call('hset', 'hash', 'm' .. n, n) redis.call('zadd', 'zset', n, 'm' .. n) \
        redis.call('rpush', 'list', n) redis.call('xadd', 'stream', n, 'f', n) end \
        for n = 1, 200 do redis.call('set', 'filler' .. n, n) end \
        redis.call('setrange', 'string', 70000, 'end')";
    const MODIFY: &str = "for n = 1, 50 do redis.call('srem', 'set', 'm' .. n) \
        redis.call('sadd', 'set', 'new' .. n) redis.call('hincrby', 'hash', 'm' .. n, 1) \
        redis.call('zincrby', 'zset', 5000, 'm' .. n) redis.call('lpop', 'list') \
        redis.call('xdel', 'stream', n) redis.call('xadd', 'stream', '*', 'f', n) \
        redis.call('setrange', 'string', n * 1000, 'x') end \
        redis.call('rename', 'hash', 'renamed') redis.call('del', 'zset')";
    for threads in ["1", "2"] {
        let mut server = start_server(threads, &[]);
        let client = &mut server.client();
        assert_eq!(client.call(&["EVAL", FILL, "0"]).to_string(), "$-1");
        let digest = call(client, "DEBUG DIGEST");
        assert_replies(client, &[("CONFIG SET rdb-key-save-delay 300000", "+OK")]);
        assert_replies(client, &[("BGSAVE", "+Background saving started")]);
        let keys = ["set", "hash", "zset", "list", "stream", "string", "renamed"];
        let mut holder = Holder::start(&server, Form::Eval, &keys, MODIFY, "");
        kill_client(client, &holder.id);
        holder.signal();
        assert_replies(client, &[("SISMEMBER set m1", ":1")]);
        assert_eq!(info(client, "persistence", "rdb_bgsave_in_progress"), "1");
        assert_replies(client, &[("CONFIG SET rdb-key-save-delay 0", "+OK")]);
        wait_for_bgsave(client);
        assert_eq!(call(client, "DEBUG DIGEST"), digest, "the data in memory");
        server.kill();
        server.start_again(&["--enable-debug-command", "yes"]);
        assert_eq!(call(&mut server.client(), "DEBUG DIGEST"), digest, "the snapshot");
    }
}

// SCRIPT KILL and BUSY

const KILLS: [(Form, &str); 3] =
    [(Form::Eval, "SCRIPT KILL"), (Form::Function, "FUNCTION KILL"), (Form::Exec, "SCRIPT KILL")];

#[test]
fn kill_waits_for_a_script_that_is_not_busy() {
    with_servers(&[], |server| {
        for (form, kill) in KILLS {
            let mut holder = Holder::start(server, form, &["x"], "", "return 1");
            let mut killer = submit(server, &words(kill));
            assert_eq!(holder.release(), ":1", "{form:?}");
            let reply = read(&mut killer);
            assert!(reply.starts_with("-NOTBUSY"), "{form:?}: {reply}");
        }
    });
}

#[test]
fn waiting_kill_stops_the_script_when_it_becomes_busy() {
    with_servers(&["--busy-reply-threshold", "100"], |server| {
        for (form, kill) in KILLS {
            let begin = Instant::now();
            let mut holder = Holder::start(server, form, &["x"], "", "return 1");
            assert_replies(&mut server.client(), &[(kill, "+OK")]);
            // A lower bound holds under any load. The margin covers clock precision.
            assert!(begin.elapsed() >= Duration::from_millis(90), "{form:?} was killed early");
            assert!(read(&mut holder.client).contains("killed by user"));
        }
    });
}

fn wait_until_busy(client: &mut Client) {
    wait_until("the script is busy", || call(client, "PING").starts_with("-BUSY"));
}

#[test]
fn watch_does_not_wait_for_a_busy_script() {
    const WRITE: &str = "redis.call('incr', 'x')";
    with_servers(&["--busy-reply-threshold", "10"], |server| {
        for (before, after, expected) in
            [(WRITE, "", "*-1"), ("", WRITE, "*-1"), ("", "", "[+PONG]")]
        {
            let client = &mut server.client();
            let mut holder = Holder::start(server, Form::Eval, &["x"], before, after);
            wait_until_busy(client);
            assert_replies(client, &[("WATCH x", "+OK")]);
            assert_eq!(holder.release(), "$-1");
            assert_replies(client, &[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", expected)]);
        }
    });
}

#[test]
fn waiting_commands_fail_when_the_script_becomes_busy() {
    with_servers(&["--busy-reply-threshold", "200"], |server| {
        for keys in [&["{t}x"][..], &[]] {
            flush(server);
            let mut holder =
                Holder::start(server, Form::Eval, keys, "redis.call('incr', '{t}x')", "");
            let commands: [&[&str]; 5] = [
                &["INCR", "{t}x"],
                &["MSET", "{t}x", "5", "other", "5"],
                &["EVAL", "redis.call('incr', '{t}x')", "0"],
                &["DBSIZE"],
                &["FLUSHALL"],
            ];
            for (mut waiter, args) in commands.map(|args| (submit(server, args), args)) {
                let reply = read(&mut waiter);
                assert!(reply.starts_with("-BUSY"), "{args:?}: {reply}");
            }
            let client = &mut server.client();
            assert_replies(client, &[("INCR {t}free", ":1"), ("INCR other", ":1")]);
            assert_eq!(holder.release(), "$-1");
            assert_replies(client, &[("MGET {t}x other", r#"["1", "1"]"#)]);
        }
    });
}

// State that one attempt leaves for the next

/// Regression test: the script of the denied command ran in place of the next client's script.
#[test]
fn script_that_is_denied_in_exec_is_not_run_for_another_client() {
    let server = start_server("1", &[]);
    let (user, admin) = (&mut server.client(), &mut server.client());
    assert_replies(admin, &[("ACL SETUSER u on nopass ~* +@all", "+OK")]);
    assert_replies(user, &[("AUTH u x", "+OK"), ("MULTI", "+OK"), ("EVAL return(1) 0", "+QUEUED")]);
    assert_replies(admin, &[("ACL SETUSER u -eval", "+OK")]);
    assert!(call(user, "EXEC").contains("NOPERM"));
    assert_replies(admin, &[("EVAL return(2) 0", ":2")]);
}

/// Regression test: the rollback restored the expired weight, which the script had not locked.
#[test]
fn long_script_rolls_back_the_expiry_of_a_sort_weight() {
    with_servers(&[], |server| {
        let client = &mut server.client();
        let setup = [("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"), ("RPUSH l 1", ":1")];
        assert_replies(client, &setup);
        assert_replies(client, &[("SET w_1 5 PX 1", "+OK"), ("DEBUG SLEEP 0.01", "+OK")]);
        let sort = "return redis.call('sort', 'l', 'by', 'w_*', 'get', 'g_*')";
        let mut sorter = Holder::start(server, Form::Eval, &["l"], "", sort);
        let mut writer =
            Holder::start(server, Form::Eval, &["g_1"], "redis.call('incr', 'g_1')", "");
        let before = parked_count(client);
        sorter.signal();
        wait_until("the sort waits", || parked_count(client) > before);
        assert_replies(client, &[("SET w_1 7", "+OK")]);
        assert_eq!([writer.release(), sorter.release()], ["$-1", r#"["1"]"#]);
        assert_replies(client, &[("GET w_1", "\"7\"")]);
    });
}

/// Regression test: the retry locked the other key of the blocked client without its latch.
#[test]
fn migrate_runs_after_the_blocked_client_that_delayed_it_has_left() {
    let (server, target) = (start_server("2", &[]), start_server("1", &[]));
    let (client, reader) = (&mut server.client(), &mut server.client());
    assert_replies(client, &[("XADD k 1-1 a b", "\"1-1\"")]);
    let id = client_id(reader);
    reader.send(&words("XREAD BLOCK 0 STREAMS k other $ $")).expect("sent");
    wait_for_blocked(client, "1");
    let mut holder = Holder::lock(&server, "other");
    let mut mover = park(&server, &words(&format!("MIGRATE 127.0.0.1 {} k 0 60000", target.port)));
    assert_replies(client, &[(&format!("CLIENT UNBLOCK {id}"), ":1")]);
    assert_eq!([read(reader), holder.release(), read(&mut mover)], ["*-1", "$-1", "+OK"]);
}

/// Regression test: the pause waited for the script, and SCRIPT KILL waited for the pause.
#[test]
fn script_can_be_killed_during_a_pause_that_waits_for_it() {
    with_servers(&[], |server| {
        let mut holder = Holder::lock(server, "k");
        let mut killer = server.client();
        let admin = &mut server.client();
        let commands = "CONFIG SET busy-reply-threshold 1\r\nCLIENT PAUSE 600000 ALL\r\n";
        admin.send_raw(commands.as_bytes()).expect("sent");
        assert_eq!(read(admin), "+OK");
        assert_replies(&mut killer, &[("SCRIPT KILL", "+OK")]);
        assert!(read(&mut holder.client).contains("killed by user"));
    });
}

/// Regression test: expiries were recorded by hash bucket, so any expiry restarted a large script.
#[test]
fn expiry_of_other_keys_does_not_restart_a_long_script() {
    let server = start_server("1", &[]);
    let client = &mut server.client();
    let reads = "for i = 1, 5000 do redis.call('exists', 'key' .. i) end";
    let mut holder = Holder::start(&server, Form::Eval, &["k"], "", reads);
    (0..50).for_each(|n| assert_replies(client, &[(&format!("SET other{n} 1 PX 1"), "+OK")]));
    wait_until("the keys expire", || info(client, "stats", "expired_keys") == "50");
    assert_eq!(holder.release(), "$-1");
    assert!(call(client, "INFO threads").contains("transaction_retries=0"));
}

#[test]
fn script_starts_under_the_barrier_only_if_every_run_has_needed_that() {
    let body = "if ARGV[1] == 'count' then return redis.call('dbsize') end return 0";
    let library =
        format!("#!lua name=l\nredis.register_function('f', function(_, ARGV) {body} end)");
    for (command, script) in [("EVAL", body), ("FCALL", "f")] {
        let server = start_server("1", &[]);
        let client = &mut server.client();
        assert_eq!(client.call(&["FUNCTION", "LOAD", &library]).to_string(), "\"l\"");
        for (argument, retries) in
            [("count", 1), ("count", 1), ("other", 1), ("count", 2), ("count", 3)]
        {
            assert_eq!(client.call(&[command, script, "0", argument]).to_string(), ":0");
            let threads = call(client, "INFO threads");
            assert!(threads.contains(&format!("transaction_retries={retries},")), "{threads}");
        }
    }
}

/// The tests of redis-rs use it to make a server unresponsive.
#[test]
fn debug_sleep_delays_commands_without_keys_on_all_workers() {
    let server = crate::support::commands::start(&["--threads", "4"]);
    let [sleeper, clients @ ..] = &mut [(); 9].map(|()| server.client());
    let seconds = Duration::from_secs(2);
    let start = Instant::now();
    sleeper.send(&["DEBUG", "SLEEP", "2"]).expect("the server accepts the request");
    // Each client is answered at once until the sleep begins, and then only when it has ended.
    let longest_wait = |client: &mut Client| {
        let mut longest = Duration::ZERO;
        while start.elapsed() < seconds {
            let sent = Instant::now();
            assert_replies(client, &[("PING", "+PONG"), ("SELECT 1", "+OK")]);
            longest = longest.max(sent.elapsed());
        }
        longest
    };
    std::thread::scope(|scope| {
        for client in clients {
            scope.spawn(|| assert!(longest_wait(client) > seconds / 4));
        }
    });
}
