//! Regression tests for failures found by the Valkey and Redis test suites.
//!
//! Apart from the thread counts, every expectation also holds for Valkey 9.1 (check with
//! `TSUBAME_TEST_SERVER`).

use crate::support::commands::{assert_replies, call, info, start, wait_for_blocked};
use crate::support::{Client, Reply, Server, encode, wait_until};

/// Creates a key that has expired but has not been deleted yet.
const CREATE_EXPIRED_X: [(&str, &str); 3] =
    [("DEL x", ":0"), ("SET x foo PX 1", "+OK"), ("DEBUG SLEEP 0.01", "+OK")];

#[test]
fn deleting_a_key_that_expired_before_watch_does_not_abort_exec() {
    let server = start(&[]);
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
    for remove in [("EXISTS x", ":0"), ("FLUSHDB", "+OK"), ("SWAPDB 0 1", "+OK")] {
        assert_replies(client, &CREATE_EXPIRED_X);
        assert_replies(
            client,
            &[("WATCH x", "+OK"), remove, ("MULTI", "+OK"), ("PING", "+QUEUED")],
        );
        assert_eq!(call(client, "EXEC"), "[+PONG]", "{remove:?}");
        assert_replies(client, &[("FLUSHALL", "+OK")]);
    }
    assert_replies(client, &CREATE_EXPIRED_X);
    assert_replies(
        client,
        &[("WATCH x", "+OK"), ("SET x bar", "+OK"), ("MULTI", "+OK"), ("EXEC", "*-1")],
    );
}

#[test]
fn swapping_in_an_expired_key_does_not_abort_exec() {
    let server = start(&[]);
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
    assert_replies(client, &CREATE_EXPIRED_X);
    assert_replies(client, &[("SELECT 1", "+OK"), ("WATCH x", "+OK"), ("SWAPDB 0 1", "+OK")]);
    assert_replies(client, &[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", "[+PONG]")]);
}

#[test]
fn scan_and_randomkey_delete_expired_keys() {
    let server = start(&[]);
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"), ("DEBUG POPULATE 100", "+OK")]);
    assert_replies(
        client,
        &[("SET gone 1 PX 1", "+OK"), ("HSET hash f v", ":1"), ("PEXPIRE hash 1", ":1")],
    );
    assert_replies(client, &[("DEBUG SLEEP 0.01", "+OK"), ("DBSIZE", ":102")]);
    scan_all(client, "SCAN 0 COUNT 10 TYPE string");
    assert_eq!(call(client, "DBSIZE"), ":101", "a key of another type should be skipped");
    scan_all(client, "SCAN 0 COUNT 10");
    assert_eq!(call(client, "DBSIZE"), ":100");
    assert_replies(
        client,
        &[("FLUSHALL", "+OK"), ("SET gone 1 PX 1", "+OK"), ("DEBUG SLEEP 0.01", "+OK")],
    );
    assert_replies(client, &[("RANDOMKEY", "$-1"), ("DBSIZE", ":0")]);
}

/// Rejection sampling must not favor the keys of small shards, also after its bound has changed.
#[test]
fn randomkey_is_uniform_if_shards_are_unequal() {
    let server = start(&["--threads", "2"]);
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG POPULATE 3000", "+OK")]);
    // In the first case, most draws are accepted. In the second one, most calls count all shards.
    for (tagged, expected) in [(60, 15..110), (3000, 1300..1700), (0, 0..1)] {
        let fill = "for i = 1, 3000 do redis.call('DEL', '{tag}' .. i) end \
                    for i = 1, ARGV[1] do redis.call('SET', '{tag}' .. i, 1) end";
        client.call(&["EVAL", fill, "0", &tagged.to_string()]);
        let hits = (0..3000).filter(|_| call(client, "RANDOMKEY").contains("{tag}")).count();
        assert!(expected.contains(&hits), "{hits} draws were among {tagged} keys");
    }
}

/// More than 20,000 keys are listed in the background.
#[test]
fn keys_with_a_hash_tag_finds_all_matches() {
    let server = start(&["--threads", "2"]);
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG POPULATE 1000", "+OK"), ("SET a{}b 1", "+OK")]);
    let count = |client: &mut Client, pattern: &str| match client.call(&["KEYS", pattern]) {
        Reply::Array(names) => names.len(),
        other => panic!("{other:?}"),
    };
    for len in [10, 25_000] {
        call(client, &format!("DEBUG POPULATE {len} a{{tag}}"));
        for (pattern, expected) in [("a{tag}*", len), ("a{tag}:7", 1), ("a{}*", 1), ("{tag}*", 0)] {
            assert_eq!(count(client, pattern), expected, "{pattern}");
        }
    }
}

fn scan_all(client: &mut Client, line: &str) {
    let mut args: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    loop {
        let Reply::Array(parts) = client.call(&args) else { panic!("expected an array") };
        let Reply::Bulk(cursor) = &parts[0] else { panic!("expected a cursor") };
        if cursor == b"0" {
            return;
        }
        args[1] = cursor.clone();
    }
}

#[test]
fn blocked_client_is_not_served_from_a_key_that_expired_in_exec() {
    let server = start(&[]);
    let (waiter, client) = (&mut server.client(), &mut server.client());
    let unblock = format!("CLIENT UNBLOCK {}", call(waiter, "CLIENT ID").replace(':', ""));
    for (wait, push) in [("BLPOP k 0", "RPUSH k a"), ("BZPOPMIN k 0", "ZADD k 1 a")] {
        assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
        waiter.send(&wait.split(' ').collect::<Vec<_>>()).expect("the server accepts the request");
        wait_for_blocked(client, "1");
        assert_replies(client, &[("MULTI", "+OK"), (push, "+QUEUED"), ("PEXPIRE k 20", "+QUEUED")]);
        assert_replies(client, &[("DEBUG SLEEP 0.1", "+QUEUED"), ("EXEC", "[:1, :1, +OK]")]);
        assert_replies(client, &[(&unblock, ":1"), ("FLUSHALL", "+OK")]);
        assert_eq!(waiter.read().expect("the client is unblocked"), Reply::NullArray, "{wait}");
    }
}

#[test]
fn blocking_command_is_counted_once() {
    let server = start(&[]);
    let (waiter, client) = (&mut server.client(), &mut server.client());
    let calls = |client: &mut Client| {
        let line = info(client, "commandstats", "cmdstat_blpop");
        line.split(',').find_map(|part| part.strip_prefix("calls=")).unwrap_or("none").to_owned()
    };
    waiter.send(&["BLPOP", "list", "0"]).expect("the server accepts the request");
    wait_for_blocked(client, "1");
    assert_eq!(calls(client), "none", "the command is still blocked");
    assert_replies(client, &[("LPUSH list 1", ":1")]);
    waiter.read().expect("the list has an element");
    assert_eq!(calls(client), "1");
    assert_eq!(call(waiter, "BLPOP list 0.01"), "*-1");
    assert_eq!(calls(client), "2");
    assert_replies(client, &[("LPUSH list 1", ":1")]);
    assert_eq!(call(waiter, "BLPOP list 0"), "[\"list\", \"1\"]");
    assert_eq!(calls(client), "3");
}

/// Regression test: every other command iterated over all keys with blocked clients, and over all
/// shards for each of them.
#[test]
fn blocking_on_many_keys_does_not_slow_other_clients() {
    let server = start(&["--threads", "2"]);
    let (waiter, client) = (&mut server.client(), &mut server.client());
    let mut args = vec!["BLPOP".to_owned()];
    args.extend((0..20_000).map(|number| format!("key:{number}")));
    args.push("0".to_owned());
    for _ in 0..2 {
        waiter.send(&args).expect("the server accepts the request");
        wait_for_blocked(client, "1");
        assert_eq!(info(client, "clients", "total_blocking_keys"), "20000");
        assert_replies(client, &[("LPUSH key:19999 1", ":1")]);
        assert_eq!(
            waiter.read().expect("the blocked client is served").to_string(),
            "[\"key:19999\", \"1\"]"
        );
        wait_until("the blocking keys are removed", || {
            info(client, "clients", "total_blocking_keys") == "0"
        });
    }
}

/// Regression test: a blocking command that was not served appeared in neither the latency
/// histogram nor the slow log. One that CLIENT UNBLOCK ended with an error counted as failed
/// instead of rejected.
#[test]
fn unserved_blocking_command_appears_in_stats_and_slowlog() {
    let server = start(&["--slowlog-log-slower-than", "0"]);
    let (waiter, client) = (&mut server.client(), &mut server.client());
    let stats = |client: &mut Client| {
        let page = info(client, "commandstats", "cmdstat_blpop");
        let fields: Vec<&str> = page.split(',').filter(|field| !field.contains("usec")).collect();
        let timed =
            call(client, "LATENCY HISTOGRAM blpop").starts_with("[\"blpop\", [\"calls\", :1,");
        let logged = call(client, "SLOWLOG GET -1").matches("[\"BLPOP\", \"list\"").count();
        assert_replies(client, &[("CONFIG RESETSTAT", "+OK"), ("SLOWLOG RESET", "+OK")]);
        (fields.join(" "), timed, logged)
    };
    let called = ("calls=1 rejected_calls=0 failed_calls=0".to_owned(), true, 1);
    let rejected = ("calls=1 rejected_calls=1 failed_calls=0".to_owned(), true, 1);
    assert_eq!(call(waiter, "BLPOP list 0.01"), "*-1");
    assert_eq!(stats(client), called, "after a timeout");
    let id = call(waiter, "CLIENT ID").replace(':', "");
    for (end, expected) in [
        (format!("CLIENT UNBLOCK {id}"), &called),
        (format!("CLIENT UNBLOCK {id} ERROR"), &rejected),
        ("LPUSH list 1".to_owned(), &called),
    ] {
        waiter.send(&["BLPOP", "list", "0"]).expect("the server accepts the request");
        wait_for_blocked(client, "1");
        assert_replies(client, &[(&end, ":1")]);
        waiter.read().expect("the client is unblocked");
        assert_eq!(stats(client), *expected, "{end}");
    }
}

/// Regression test: the histogram had only the time to serve a blocked command, while `usec` also
/// had the time before it blocked.
#[test]
fn latency_includes_the_time_before_blocking() {
    let server = start(&["--latency-tracking-info-percentiles", "100"]);
    let (waiter, client) = (&mut server.client(), &mut server.client());
    // Enough keys that looking them up takes longer than serving one.
    let mut args = vec!["BLPOP".to_owned()];
    args.extend((0..100).map(|number| format!("key:{number}")));
    args.push("0".to_owned());
    waiter.send(&args).expect("the server accepts the request");
    wait_for_blocked(client, "1");
    assert_replies(client, &[("LPUSH key:99 1", ":1")]);
    waiter.read().expect("the blocked client is served");
    let usec: f64 = info(client, "commandstats", "cmdstat_blpop")
        .split(',')
        .find_map(|part| part.strip_prefix("usec=")?.parse().ok())
        .expect("BLPOP has statistics");
    let latency: f64 = info(client, "latencystats", "latency_percentiles_usec_blpop")
        .strip_prefix("p100=")
        .and_then(|value| value.parse().ok())
        .expect("BLPOP has statistics");
    assert!((latency - usec).abs() <= usec / 50.0 + 1.0, "latency {latency}, usec {usec}");
}

#[test]
fn oom_rejects_writes_but_allows_discard() {
    let server = start(&[]);
    let client = &mut server.client();
    const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";
    assert_replies(client, &[("SET kept 1", "+OK"), ("CONFIG SET maxmemory 1", "+OK")]);
    assert_replies(client, &[("SET x 1", OOM), ("GET kept", "\"1\""), ("DEL kept", ":1")]);
    assert_replies(client, &[("MULTI", "+OK"), ("GET kept", "+QUEUED"), ("DISCARD", "+OK")]);
    assert_replies(client, &[("MULTI", "+OK"), ("SET x 1", OOM)]);
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    assert_replies(client, &[("EXEC", aborted)]);
    // A script that has already written may continue, but its first write is rejected.
    let eval = |client: &mut Client, script: &str| {
        client.call(&["EVAL", script, "2", "x", "y"]).to_string()
    };
    let error = eval(client, "return redis.call('set', KEYS[1], 1)");
    assert!(error.starts_with(OOM), "{error}");
    let both = "redis.call('del', KEYS[2]) return redis.call('set', KEYS[1], 1)";
    assert_eq!(eval(client, both), "+OK");
    assert_eq!(eval(client, "#!lua\nreturn 1"), OOM);
    assert_eq!(eval(client, "#!lua flags=allow-oom\nreturn 1"), ":1");
    assert_replies(client, &[("CONFIG SET maxmemory 0", "+OK"), ("SET x 2", "+OK")]);
}

#[test]
fn busy_script_allows_multi_and_aborts_exec_on_every_worker() {
    check_transactions_during_busy_script(false);
    check_transactions_during_busy_script(true);
}

fn check_transactions_during_busy_script(is_multi_first: bool) {
    let server = start(&["--lua-time-limit", "10"]);
    let (runner, killer) = (&mut server.client(), &mut server.client());
    // Enough clients that every worker has one.
    let mut clients: Vec<Client> = (0..4).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| assert_eq!(call(client, "PING"), "+PONG"));
    assert_replies(killer, &[("SET n 1", "+OK")]);
    if is_multi_first {
        clients.iter_mut().for_each(|client| assert_replies(client, &[("MULTI", "+OK")]));
    }
    runner.send(&["EVAL", "while true do end", "0"]).expect("the server accepts the request");
    wait_until("the script is busy", || call(killer, "PING").starts_with("-BUSY"));
    for client in &mut clients {
        if !is_multi_first {
            assert_eq!(call(client, "MULTI"), "+OK");
        }
        assert!(call(client, "INCR n").starts_with("-BUSY"));
    }
    assert_replies(&mut clients[0], &[("DISCARD", "+OK")]);
    let error = call(&mut clients[1], "EXEC");
    assert!(error.starts_with("-EXECABORT Transaction discarded because of: BUSY"), "{error}");
    assert_replies(killer, &[("SCRIPT KILL", "+OK")]);
    runner.read().expect("the killed script replies");
    assert_eq!(call(&mut clients[0], "INCR n"), ":2");
    assert_eq!(call(&mut clients[1], "GET n"), "\"2\"");
    for client in &mut clients[2..] {
        let aborted = "-EXECABORT Transaction discarded because of previous errors.";
        assert_replies(client, &[("INCR n", "+QUEUED"), ("EXEC", aborted), ("PING", "+PONG")]);
    }
    assert_replies(killer, &[("GET n", "\"2\"")]);
}

#[test]
fn list_elements_above_the_packed_threshold_get_their_own_node() {
    let server = start(&[]);
    let client = &mut server.client();
    let nodes = |client: &mut Client| {
        let line = call(client, "DEBUG OBJECT l");
        let nodes = line.split(' ').find_map(|word| word.strip_prefix("ql_nodes:"));
        nodes.unwrap_or("none").to_owned()
    };
    assert_replies(
        client,
        &[("CONFIG SET list-max-listpack-size 3", "+OK"), ("RPUSH l a b c d", ":4")],
    );
    assert_eq!(nodes(client), "2");
    assert_replies(client, &[("RPUSH l 1234567890", ":5")]);
    assert_eq!(nodes(client), "2");
    assert_replies(
        client,
        &[("DEBUG QUICKLIST-PACKED-THRESHOLD 10", "+OK"), ("RPUSH l 123456789", ":6")],
    );
    assert_eq!(nodes(client), "2");
    assert_replies(client, &[("RPUSH l 1234567890", ":7"), ("RPUSH l e", ":8")]);
    assert_eq!(nodes(client), "4");
    assert_replies(client, &[("DEBUG QUICKLIST-PACKED-THRESHOLD 0", "+OK")]);
}

#[test]
fn process_title_follows_its_template() {
    let server = start(&[]);
    let client = &mut server.client();
    let port = server.port;
    let title = |client: &mut Client| {
        let pid = info(client, "server", "process_id");
        let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).expect("the process runs");
        let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(text).trim_end().to_owned()
    };
    assert!(title(client).ends_with(&format!(" 127.0.0.1:{port}")), "{}", title(client));
    let long = "x".repeat(300);
    let template = format!("{{port}} {{tls-port}} {long} {{listen-addr}}");
    client.call(&["CONFIG", "SET", "proc-title-template", &template]);
    assert_eq!(title(client), format!("{port} 0 {long} 127.0.0.1:{port}"));
    client.call(&["CONFIG", "SET", "proc-title-template", "short"]);
    assert_eq!(title(client), "short");
    let error = call(client, "CONFIG SET proc-title-template {what}");
    assert!(error.contains("template format is invalid"), "{error}");
}

#[test]
fn aof_loads_if_commands_that_the_server_logs_are_disabled() {
    let renames =
        ["set", "multi", "exec", "select", "flushall"].map(|name| ["--rename-command", name, ""]);
    let options =
        [renames.as_flattened(), &["--appendonly", "yes", "--enable-debug-command", "yes"]]
            .concat();
    let mut server = start(&options);
    assert_eq!(call(&mut server.client(), "DEBUG REPLICATE FLUSHALL"), "+OK");
    let script = "for _ = 1, 2 do redis.call('INCRBYFLOAT', 'key', 0.25) end";
    server.client().call(&["EVAL", script, "0"]);
    server.restart(&options);
    assert_eq!(call(&mut server.client(), "GET key"), "\"0.5\"");
}

#[test]
fn rename_command_affects_introspection_and_errors() {
    let renames = ["--rename-command", "get", "", "--rename-command", "client", "klient"];
    let server = start(&renames);
    let client = &mut server.client();
    assert_eq!(call(client, "COMMAND INFO get"), "[$-1]");
    let listed = call(client, "COMMAND LIST");
    assert!(!listed.contains("\"get\"") && listed.contains("\"set\""), "{listed}");
    let error = call(client, "KLIENT nothing");
    assert_eq!(error, "-ERR unknown subcommand 'nothing'. Try KLIENT HELP.");
}

#[test]
fn set_reads_its_key_only_with_get() {
    let server = start(&[]);
    let client = &mut server.client();
    let flags =
        |client: &mut Client, line: &str| call(client, &format!("COMMAND GETKEYSANDFLAGS {line}"));
    assert_eq!(flags(client, "SET k v"), "[[\"k\", [+OW, +update]]]");
    assert_eq!(flags(client, "SET k v IFEQ w"), "[[\"k\", [+OW, +update]]]");
    assert_eq!(flags(client, "SET k v GET"), "[[\"k\", [+RW, +access, +update]]]");
}

#[test]
fn min_replicas_to_write_rejects_writes() {
    let server = start(&[]);
    let client = &mut server.client();
    const REFUSED: &str = "-NOREPLICAS Not enough good replicas to write.";
    assert_replies(client, &[("SET n 1", "+OK"), ("MULTI", "+OK"), ("INCR n", "+QUEUED")]);
    assert_replies(&mut server.client(), &[("CONFIG SET min-replicas-to-write 1", "+OK")]);
    let exec = call(client, "EXEC");
    assert!(exec.starts_with("-EXECABORT Transaction discarded because of: NOREPLICAS"), "{exec}");
    assert_replies(client, &[("INCR n", REFUSED), ("GET n", "\"1\""), ("PING", "+PONG")]);
    let in_script = client.call(&["EVAL", "return redis.call('incr', 'n')", "0"]).to_string();
    assert!(in_script.starts_with(REFUSED), "{in_script}");
    assert_eq!(client.call(&["EVAL", "#!lua\nreturn 1", "0"]).to_string(), REFUSED);
    assert_eq!(client.call(&["EVAL", "#!lua flags=no-writes\nreturn 1", "0"]).to_string(), ":1");
    assert_replies(client, &[("CONFIG SET min-replicas-max-lag 0", "+OK"), ("INCR n", ":2")]);
}

#[test]
fn module_load_returns_an_error() {
    let server = start(&["--enable-module-command", "yes"]);
    let client = &mut server.client();
    let failed = "-ERR Error loading the extension. Please check the server logs.";
    assert_replies(client, &[("MODULE LOAD /nowhere.so", failed)]);
    assert_replies(client, &[("MODULE LOADEX /nowhere.so CONFIG a b ARGS c", failed)]);
    let unknown = "-ERR Error unloading module: no such module with that name";
    assert_replies(client, &[("MODULE UNLOAD nothing", unknown)]);
    let server = start(&[]);
    let error = call(&mut server.client(), "MODULE LOAD /nowhere.so");
    assert!(error.starts_with("-ERR MODULE command not allowed."), "{error}");
}

#[test]
fn client_reply_skip_suppresses_exactly_one_reply() {
    let server = start(&[]);
    let client = &mut server.client();
    let send_only = |client: &mut Client, line: &str| {
        client.send(&line.split(' ').collect::<Vec<_>>()).expect("the server accepts the request");
    };
    send_only(client, "CLIENT REPLY SKIP");
    assert_replies(client, &[("CLIENT REPLY ON", "+OK"), ("PING", "+PONG")]);
    send_only(client, "CLIENT REPLY SKIP");
    send_only(client, "CLIENT REPLY SKIP");
    send_only(client, "ECHO skipped");
    assert_replies(client, &[("PING", "+PONG")]);
    send_only(client, "CLIENT REPLY SKIP");
    send_only(client, "NOSUCH");
    assert_replies(client, &[("PING", "+PONG")]);
    send_only(client, "CLIENT REPLY OFF");
    send_only(client, "CLIENT REPLY SKIP");
    send_only(client, "PING");
    assert_replies(client, &[("CLIENT REPLY ON", "+OK"), ("PING", "+PONG")]);
    for line in ["CLIENT REPLY OFF", "MULTI", "SUBSCRIBE queued", "DISCARD"] {
        send_only(client, line);
    }
    assert_replies(client, &[("CLIENT REPLY ON", "+OK"), ("PING", "+PONG")]);
    // The reply of a blocking command is skipped too, without affecting the next blocking command.
    send_only(client, "CLIENT REPLY SKIP");
    send_only(client, "BLPOP none 0.01");
    assert_replies(client, &[("PING", "+PONG"), ("BLPOP none 0.01", "*-1")]);
    send_only(client, "CLIENT REPLY SKIP");
    send_only(client, "BLPOP list 0");
    let other = &mut server.client();
    wait_for_blocked(other, "1");
    assert_replies(other, &[("RPUSH list a", ":1")]);
    assert_replies(client, &[("LLEN list", ":0")]);
    send_only(client, "CLIENT REPLY SKIP");
    send_only(client, "RESET");
    assert_replies(client, &[("PING", "+PONG")]);
}

#[test]
fn client_kill_counts_a_client_once() {
    let server = start(&["--threads", "2"]);
    let client = &mut server.client();
    for _ in 0..20 {
        let other = &mut server.client();
        let id = other.call(&["CLIENT", "ID"]).to_string();
        let mut kill = Vec::new();
        (0..2).for_each(|_| encode(&mut kill, &["CLIENT", "KILL", "ID", &id[1..]]));
        client.send_raw(&kill).expect("the server accepts the request");
        let replies = [(); 2].map(|()| client.read().expect("a reply").to_string());
        assert_eq!(replies, [":1", ":0"]);
    }
}

#[test]
fn ssubscribe_is_rejected_in_a_transaction() {
    let server = start(&[]);
    let error = "[-ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client]";
    let queued = ("SSUBSCRIBE a", "+QUEUED");
    assert_replies(
        &mut server.client(),
        &[("MULTI", "+OK"), queued, ("EXEC", error), ("PING", "+PONG")],
    );
}

#[test]
fn notification_setting_applies_immediately_inside_exec() {
    let server = start(&["--notify-keyspace-events", "KA"]);
    let (client, subscriber) = (&mut server.client(), &mut server.client());
    subscriber.call(&["PSUBSCRIBE", "__key*"]);
    let disable_events = "CONFIG SET notify-keyspace-events x";
    assert_replies(
        client,
        &[("MULTI", "+OK"), ("SET a 1", "+QUEUED"), (disable_events, "+QUEUED")],
    );
    assert_replies(
        client,
        &[("SET b 1", "+QUEUED"), ("EXEC", "[+OK, +OK, +OK]"), ("PUBLISH __key -", ":1")],
    );
    let received = [(); 2].map(|()| subscriber.read().expect("a message").to_string());
    assert!(
        received[0].contains("__keyspace@0__:a") && received[1].contains("\"-\""),
        "{received:?}"
    );
}

#[test]
fn script_kill_in_multi_is_queued_during_a_busy_script() {
    let server = start(&["--lua-time-limit", "10"]);
    let (runner, killer) = (&mut server.client(), &mut server.client());
    let mut clients: Vec<Client> = (0..4).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| assert_eq!(call(client, "PING"), "+PONG"));
    runner.send(&["EVAL", "while true do end", "0"]).expect("the server accepts the request");
    wait_until("the script is busy", || call(killer, "PING").starts_with("-BUSY"));
    for client in &mut clients {
        let name = ("CLIENT SETNAME queued", "+QUEUED");
        assert_replies(client, &[("MULTI", "+OK"), ("SCRIPT KILL", "+QUEUED"), name]);
    }
    let error = call(&mut clients[0], "EXEC");
    assert!(error.starts_with("-EXECABORT Transaction discarded because of: BUSY"), "{error}");
    assert_replies(&mut clients[1], &[("DISCARD", "+OK"), ("MULTI", "+OK")]);
    assert_replies(killer, &[("SCRIPT KILL", "+OK")]);
    runner.read().expect("the killed script replies");
    assert_replies(&mut clients[0], &[("PING", "+PONG"), ("CLIENT GETNAME", "$-1")]);
    assert_replies(&mut clients[1], &[("PING", "+QUEUED"), ("EXEC", "[+PONG]")]);
    for client in &mut clients[2..] {
        let notbusy = "[-NOTBUSY No scripts in execution right now., +OK]";
        assert_replies(client, &[("EXEC", notbusy), ("CLIENT GETNAME", "\"queued\"")]);
    }
}

#[test]
fn monitor_shows_exec_last_and_select_in_the_new_database() {
    let server = start(&[]);
    let (client, monitor) = (&mut server.client(), &mut server.client());
    assert_replies(monitor, &[("MONITOR", "+OK")]);
    assert_replies(client, &[("MULTI", "+OK"), ("SET a 1", "+QUEUED"), ("EXEC", "[+OK]")]);
    assert_replies(client, &[("SELECT 3", "+OK"), ("GET a", "$-1")]);
    let error = call(client, "EXEC x");
    assert!(error.starts_with("-EXECABORT"), "{error}");
    for (db, line) in [
        ("[0 ", "MULTI"),
        ("[0 ", "SET a 1"),
        ("[0 ", "EXEC"),
        ("[3 ", "SELECT 3"),
        ("[3 ", "GET a"),
        ("[3 ", "EXEC x"),
    ] {
        let reply = monitor.read().expect("a MONITOR line").to_string();
        let reply = reply.replace(['\\', '"'], "");
        assert!(reply.contains(db) && reply.ends_with(line), "{reply}: {db}{line}");
    }
}

#[test]
fn getkeys_returns_an_empty_list_if_keys_are_optional() {
    let server = start(&[]);
    let client = &mut server.client();
    let invalid = "-ERR Invalid arguments specified for command";
    for (line, keys) in [
        ("COMMAND GETKEYS EVAL script 0", "[]"),
        ("COMMAND GETKEYS EVAL script 1 k", "[\"k\"]"),
        ("COMMAND GETKEYS EVALSHA_RO sha -1", "[]"),
        ("COMMAND GETKEYSANDFLAGS EVAL script 7 k", "[]"),
        ("COMMAND GETKEYS ZUNION 0 a", invalid),
        ("COMMAND GETKEYS SINTERCARD 3 a", invalid),
        ("COMMAND GETKEYS PING", "-ERR The command has no key arguments"),
    ] {
        assert_eq!(call(client, line), keys, "{line}");
    }
}

#[test]
fn script_flush_frees_the_lua_states_of_all_workers() {
    let server = start(&["--threads", "2"]);
    let mut clients: Vec<Client> = (0..8).map(|_| server.client()).collect();
    let fill = "local t = {} for i = 1, 30000 do t[i] = 'entry' .. i end return #t";
    for client in &mut clients {
        assert_eq!(client.call(&["EVAL", fill, "0"]).to_string(), ":30000");
    }
    let client = &mut clients[0];
    let bytes = |client: &mut Client| -> u64 {
        info(client, "memory", "used_memory_lua").trim().parse().expect("a number")
    };
    assert!(bytes(client) > 1_000_000);
    assert_replies(client, &[("SCRIPT FLUSH", "+OK")]);
    wait_until("the memory is released", || bytes(client) < 200_000);
}

#[test]
fn past_expiry_deletes_a_key_immediately_except_with_msetex() {
    let server = Server::start_as_valkey(&["--notify-keyspace-events", "EA"]);
    let (client, subscriber) = (&mut server.client(), &mut server.client());
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"), ("GET none", "$-1")]);
    subscriber.call(&["PSUBSCRIBE", "*"]);
    let mut check = |line: &str, events: &[&str], keys: &str, expired: u64| {
        let count = |client: &mut Client| -> u64 {
            info(client, "stats", "expired_keys").trim().parse().expect("a number")
        };
        assert_replies(client, &[("SET k old", "+OK")]);
        let before = count(client);
        call(client, line);
        assert_eq!(call(client, "DBSIZE"), keys, "{line}");
        assert_eq!(count(client) - before, expired, "{line}");
        for event in ["set"].iter().chain(events) {
            let reply = subscriber.read().expect("an event").to_string();
            assert!(
                reply.contains(&format!(":{event}\"")),
                "{line}: got {reply}, expected {event}"
            );
        }
    };
    check("SET k v PXAT 1000", &["expired"], ":0", 1);
    check("GETEX k EXAT 1", &["expired"], ":0", 1);
    check("PEXPIREAT k 1000", &["expired"], ":0", 1);
    check("EXPIRE k -1", &["expired"], ":0", 1);
    check("MSETEX 1 k v PXAT 1000", &["set", "expire"], ":1", 0);
    assert_replies(client, &[("GET k", "$-1"), ("DBSIZE", ":0")]);
}

#[test]
fn configured_users_authenticate_with_their_passwords() {
    // The hash of bob is that of the password `x`.
    let lines = "--user default on >first >second ~* &* +@all \
                 --user bob on #2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881 \
                 ~* &* +@all --user eve off nopass ~* &* +@all";
    let server = start(&lines.split(' ').collect::<Vec<_>>());
    let client = &mut server.client();
    let wrongpass = "-WRONGPASS invalid username-password pair or user is disabled.";
    let noauth = "-NOAUTH Authentication required.";
    assert_replies(
        client,
        &[("PING", noauth), ("AUTH third", wrongpass), ("AUTH bob y", wrongpass)],
    );
    assert_replies(
        client,
        &[("AUTH eve x", wrongpass), ("AUTH mallory x", wrongpass), ("PING", noauth)],
    );
    assert_replies(
        client,
        &[("AUTH second", "+OK"), ("AUTH default first", "+OK"), ("AUTH bob x", "+OK")],
    );
    assert!(call(client, "CLIENT INFO").contains(" user=bob "));
    assert_eq!(info(client, "stats", "acl_access_denied_auth").trim(), "4");
    assert!(call(client, "CLIENT LIST USER bob").contains(" user=bob "));
    assert_replies(client, &[("CLIENT KILL USER eve", ":0")]);
    assert!(call(client, "CLIENT LIST USER mallory").contains("No such user"));
    assert_replies(client, &[("RESET", "+RESET"), ("PING", noauth)]);
    assert_replies(client, &[("AUTH first", "+OK"), ("CONFIG SET requirepass new", "+OK")]);
    assert_replies(&mut server.client(), &[("AUTH first", wrongpass), ("AUTH new", "+OK")]);
    assert_replies(client, &[("CONFIG SET requirepass ", "+OK")]);
    assert_replies(&mut server.client(), &[("PING", "+PONG")]);
    let no_password_error = call(client, "AUTH any");
    assert!(
        no_password_error.starts_with("-ERR AUTH <password> called without any password"),
        "{no_password_error}"
    );
}

/// Found by the differential test, which compares events and counters.
#[test]
fn dirty_counter_counts_only_real_changes() {
    let server = start(&[]);
    let client = &mut server.client();
    let mut check = |before: &str, line: &str, changes: u64| {
        let dirty = |client: &mut Client| -> u64 {
            let text = info(client, "persistence", "rdb_changes_since_last_save");
            text.trim().parse().expect("a number")
        };
        assert_replies(client, &[("FLUSHALL", "+OK")]);
        call(client, before);
        let count = dirty(client);
        call(client, line);
        assert_eq!(dirty(client) - count, changes, "{before}; {line}");
    };
    check("PING", "FLUSHALL", 0);
    check("MSET a 1 b 2 c 3", "FLUSHALL", 3);
    check("MSET a 1 b 2 c 3", "FLUSHDB ASYNC", 3);
    check("PING", "HSETEX h PXAT 3 FIELDS 2 a 1 b 2", 0);
    check("HSET h a 0 c 3", "HSETEX h PXAT 3 FIELDS 2 a 1 b 2", 1);
    check("HSET h a 0 b 1", "HSETEX h PXAT 3 FIELDS 2 a 1 b 2", 2);
}

#[test]
fn wrong_type_stops_the_lookup_of_further_keys() {
    let server = start(&["--notify-keyspace-events", "EAmn"]);
    let (client, subscriber) = (&mut server.client(), &mut server.client());
    subscriber.call(&["PSUBSCRIBE", "*"]);
    assert_replies(client, &[("SET s text", "+OK")]);
    for line in ["ZUNION 2 s n", "SDIFF s n", "SUNIONSTORE d s n", "ZINTERCARD 2 s n"] {
        assert!(call(client, line).starts_with("-WRONGTYPE"), "{line}");
    }
    assert_replies(client, &[("DELIFEQ none x", ":0"), ("MOVE s 1", ":1")]);
    let expected_events = ["0__:new", "0__:set", "1__:new", "0__:move_from", "1__:move_to"];
    for event in expected_events {
        let received = subscriber.read().expect("an event").to_string();
        assert!(received.contains(event), "got {received}, expected {event}");
    }
}

/// Found by the differential test.
#[test]
fn lset_truncates_its_index_to_32_bits() {
    let server = start(&[]);
    let client = &mut server.client();
    assert_replies(client, &[("RPUSH l a b", ":2"), ("LSET l 9223372036854775807 z", "+OK")]);
    assert_replies(client, &[("LSET l 4294967296 y", "+OK"), ("LRANGE l 0 -1", "[\"y\", \"z\"]")]);
    assert_replies(client, &[("LSET l 2 x", "-ERR index out of range")]);
}

#[test]
fn scripts_that_may_write_wait_during_a_write_pause() {
    let server = start(&[]);
    let client = &mut server.client();
    let mut paused: Vec<Client> = (0..3).map(|_| server.client()).collect();
    assert_eq!(call(&mut paused[2], "MULTI"), "+OK");
    assert_eq!(paused[2].call(&["EVAL", "return 1", "0"]).to_string(), "+QUEUED");
    assert_replies(client, &[("CLIENT PAUSE 60000 WRITE", "+OK")]);
    paused[0].send(&["EVAL", "return 1", "0"]).expect("the server accepts the request");
    paused[1].send(&["EVAL", "#!lua\nreturn 1", "0"]).expect("the server accepts the request");
    paused[2].send(&["EXEC"]).expect("the server accepts the request");
    wait_for_blocked(client, "3");
    for (command, script) in [("EVAL", "#!lua flags=no-writes\nreturn 1"), ("EVAL_RO", "return 1")]
    {
        assert_eq!(client.call(&[command, script, "0"]).to_string(), ":1", "{command}");
    }
    assert_replies(client, &[("CLIENT UNPAUSE", "+OK")]);
    for client in &mut paused {
        assert!(client.read().expect("a reply").to_string().contains(":1"));
    }
}

/// Found by the differential test, which sometimes repeats an option.
#[test]
fn last_of_a_repeated_expiry_option_wins() {
    let server = Server::start_as_valkey(&[]);
    let client = &mut server.client();
    for (line, reply) in [
        ("SET k v EXAT 9000000000 EXAT 8000000000", "+OK"),
        ("GETEX k EXAT 9000000000 EXAT 8000000000", "\"v\""),
        ("MSETEX 1 k v EXAT 9000000000 EXAT 8000000000", ":1"),
        ("SET k v PXAT abc PXAT 8000000000000", "+OK"),
    ] {
        assert_replies(client, &[(line, reply), ("EXPIRETIME k", ":8000000000")]);
    }
    for line in [
        "SET k v EX 10 PX 10",
        "SET k v EXAT 9000000000 EX 10",
        "SET k v EX 10 KEEPTTL",
        "SET k v EX 10 EX",
        "GETEX k EX 10 PERSIST",
        "MSETEX 2147483647 k v",
    ] {
        assert_replies(client, &[(line, "-ERR syntax error")]);
    }
    let range_error = "-ERR invalid numkeys value or out of range";
    assert_replies(
        client,
        &[("MSETEX 2147483648 k v", range_error), ("MSETEX 0 k v", range_error)],
    );
}

#[test]
fn copy_preserves_the_raw_encoding() {
    let server = start(&[]);
    let client = &mut server.client();
    assert_replies(
        client,
        &[("SET a inf", "+OK"), ("COPY a b", ":1"), ("OBJECT ENCODING b", "\"embstr\"")],
    );
    assert_replies(client, &[("APPEND a 255", ":6"), ("OBJECT ENCODING a", "\"raw\"")]);
    assert_replies(
        client,
        &[("COPY a c", ":1"), ("OBJECT ENCODING c", "\"raw\""), ("GET c", "\"inf255\"")],
    );
}

/// Regression test: another worker saw that the key was gone before the worker that freed it had
/// recorded the latency event.
#[test]
#[ignore = "slow"]
fn expiry_latency_is_recorded_before_the_key_disappears() {
    let server = start(&["--threads", "2", "--lazyfree-lazy-expire", "no"]);
    let client = &mut server.client();
    assert_replies(client, &[("CONFIG SET latency-monitor-threshold 1", "+OK")]);
    for round in 0..6 {
        let key = format!("large{round}");
        add_large_set(client, &key, 100);
        call(client, "LATENCY RESET");
        assert_replies(client, &[(&format!("PEXPIRE {key} 20"), ":1")]);
        while call(client, "DBSIZE") != ":0" {}
        let reply = call(client, "LATENCY LATEST");
        assert!(reply.contains("expire-cycle"), "round {round}: {reply}");
    }
}

/// Creates a set with `thousands` times 1,000 members.
fn add_large_set(client: &mut Client, key: &str, thousands: usize) {
    for part in 0..thousands {
        let members: Vec<String> = (0..1000).map(|i| format!("{part}.{i}")).collect();
        let request: Vec<&str> =
            ["SADD", key].into_iter().chain(members.iter().map(String::as_str)).collect();
        assert_eq!(client.call(&request).to_string(), ":1000");
    }
}

#[test]
#[ignore = "slow"]
fn synchronous_free_of_a_large_value_records_a_latency_event() {
    let server = start(&["--lazyfree-lazy-expire", "no", "--lazyfree-lazy-eviction", "no"]);
    let client = &mut server.client();
    let latest = |client: &mut Client| {
        let reply = call(client, "LATENCY LATEST");
        call(client, "LATENCY RESET");
        reply
    };
    assert_replies(client, &[("CONFIG SET latency-monitor-threshold 1", "+OK")]);
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
    add_large_set(client, "large", 400);
    assert_replies(client, &[("PEXPIRE large 1", ":1")]);
    latest(client);
    wait_until("the large key expired", || call(client, "EXISTS large") == ":0");
    let reply = latest(client);
    assert!(reply.contains("expire-del"), "{reply}");

    add_large_set(client, "large", 400);
    latest(client);
    assert_replies(client, &[("CONFIG SET maxmemory-policy allkeys-lru maxmemory 4mb", "+OK")]);
    wait_until("the large key is evicted", || call(client, "DBSIZE") == ":0");
    // The key leaves the count before another worker has freed its value.
    wait_until("the eviction is recorded", || {
        let reply = call(client, "LATENCY LATEST");
        reply.contains("eviction-del") && reply.contains("eviction-cycle")
    });
}

#[test]
fn resetstat_clears_eviction_stats_but_not_the_dirty_counter() {
    // Another worker could report an eviction cycle that it began before the reset.
    let server = start(&["--threads", "1"]);
    let client = &mut server.client();
    assert_replies(client, &[("MSET a 1 b 2", "+OK"), ("SET c 3", "+OK")]);
    for n in 0..=500 {
        client.call(&["EVAL", &format!("return {n}"), "0"]);
    }
    assert_eq!(info(client, "stats", "evicted_scripts"), "1");
    assert_replies(client, &[("CONFIG SET maxmemory 1", "+OK")]);
    wait_until("the time above maxmemory is reported", || {
        call(client, "SET d 4");
        info(client, "stats", "total_eviction_exceeded_time") != "0"
    });
    assert_replies(client, &[("CONFIG SET maxmemory 0", "+OK")]);
    wait_until("the period above maxmemory ends", || {
        info(client, "stats", "current_eviction_exceeded_time") == "0"
    });
    assert_replies(client, &[("CONFIG RESETSTAT", "+OK")]);
    assert_eq!(info(client, "stats", "evicted_scripts"), "0");
    assert_eq!(info(client, "stats", "total_eviction_exceeded_time"), "0");
    assert_eq!(info(client, "persistence", "rdb_changes_since_last_save"), "3");
}

#[test]
fn fields_deleted_by_a_past_expiry_count_as_expired() {
    let server = Server::start_as_valkey(&[]);
    let client = &mut server.client();
    assert_replies(client, &[("HSET h a 1 b 2 c 3 d 4 e 5 f 6 g 7 i 8 j 9 stays 1", ":10")]);
    for (line, reply, count) in [
        ("HEXPIRE h 0 FIELDS 1 a", "[:2]", "1"),
        ("HPEXPIRE h 0 FIELDS 1 b", "[:2]", "2"),
        ("HEXPIREAT h 1 FIELDS 2 c none", "[:2, :-2]", "3"),
        ("HPEXPIREAT h 1 FIELDS 2 d e", "[:2, :2]", "5"),
        ("HGETEX h EXAT 1 FIELDS 2 f none", "[\"6\", $-1]", "6"),
        ("HSETEX h EXAT 1 FIELDS 2 g 1 new 2", ":1", "8"),
        ("HSETEX none EXAT 1 FIELDS 2 a 1 b 2", ":1", "10"),
        ("HEXPIRE h 0 GT FIELDS 1 i", "[:0]", "10"),
    ] {
        assert_eq!(call(client, line), reply, "{line}");
        assert_eq!(info(client, "stats", "expired_fields"), count, "{line}");
    }
}

#[test]
fn hash_is_volatile_until_its_last_field_expiry_is_removed() {
    let server = Server::start_as_valkey(&[]);
    let client = &mut server.client();
    let has_volatile = |client: &mut Client| {
        let line = info(client, "keyspace", "db0");
        line.ends_with("keys_with_volatile_items=1")
    };
    for line in [
        "HPERSIST h FIELDS 1 a",
        "HGETEX h PERSIST FIELDS 1 a",
        "HGETEX h EXAT 1 FIELDS 1 a",
        "HSET h a 1",
        "HMSET h a 1",
        "HDEL h a",
        "HGETDEL h FIELDS 1 a",
        "HEXPIRE h 0 FIELDS 1 a",
        "HSETEX h FIELDS 1 a 1",
        "HSETEX h EXAT 1 FIELDS 1 a 1",
        "HDEL h a b",
    ] {
        call(client, "DEL h");
        assert_replies(client, &[("HSET h a 1 b 2", ":2"), ("SET k v", "+OK")]);
        call(client, "HEXPIRE h 1000 FIELDS 1 a");
        assert!(has_volatile(client), "{line}");
        call(client, "HDEL h b none");
        call(client, "HSET h b 1");
        call(client, "HINCRBY h a 1");
        assert!(has_volatile(client), "before {line}");
        call(client, line);
        assert!(!has_volatile(client), "{line}");
    }
}

#[test]
fn hash_is_not_volatile_after_its_expired_field_is_overwritten() {
    let server = Server::start_as_valkey(&[]);
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
    for line in ["HINCRBY h a 1", "HINCRBYFLOAT h a 1", "HSETNX h a 1"] {
        assert_replies(client, &[("DEL h", ":0"), ("HSET h a 1 b 2", ":2")]);
        call(client, "HPEXPIRE h 1 FIELDS 1 a");
        call(client, "DEBUG SLEEP 0.01");
        call(client, line);
        let reply = info(client, "keyspace", "db0");
        assert!(reply.ends_with("keys_with_volatile_items=0"), "{line}: {reply}");
        call(client, "DEL h");
    }
}

#[test]
fn one_setting_selects_the_identity_everywhere() {
    let server = start(&["--busy-reply-threshold", "10"]);
    let (client, other) = (&mut server.client(), &mut server.client());
    let mut check =
        |value: &str, [name, version, redis_version, mode_field, absent_field]: [&str; 5]| {
            let set = format!("CONFIG SET extended-redis-compatibility {value}");
            assert_eq!(call(client, &set), "+OK");
            let hello = call(client, "HELLO 2");
            let start =
                format!("[\"server\", \"{}\", \"version\", \"{version}\",", name.to_lowercase());
            assert!(hello.starts_with(&start), "{hello}");
            let lolwut = call(client, "LOLWUT");
            assert!(lolwut.contains(&format!("{name} ver. {version}")), "{lolwut}");
            assert_eq!(info(client, "server", mode_field), "standalone");
            assert_eq!(info(client, "server", absent_field), "");
            assert_eq!(info(client, "server", "redis_version"), redis_version);
            assert_eq!(info(client, "server", "tsubame_version"), env!("CARGO_PKG_VERSION"));
            let valkey_version = if name == "Valkey" { version } else { "" };
            assert_eq!(info(client, "server", "valkey_version"), valkey_version);
            let script =
                "return {redis.REDIS_VERSION, redis.VALKEY_VERSION or '', server.VALKEY_VERSION}";
            let expected = format!("[{redis_version:?}, {valkey_version:?}, \"9.1.2\"]");
            assert_eq!(client.call(&["EVAL", script, "0"]).to_string(), expected);
            other
                .send(&["EVAL", "while true do end", "0"])
                .expect("the server accepts the request");
            let busy = format!("-BUSY {name} is busy running a script.");
            wait_until("the script is busy", || call(client, "PING").starts_with(&busy));
            assert_eq!(call(client, "SCRIPT KILL"), "+OK");
            other.read().expect("the killed script replies");
        };
    check("no", ["Valkey", "9.1.2", "7.2.4", "server_mode", "redis_mode"]);
    check("yes", ["Redis", "8.8.0", "8.8.0", "redis_mode", "server_mode"]);
}

#[test]
fn memory_stats_lists_every_database_ever_used() {
    let server = start(&[]);
    let client = &mut server.client();
    let check = |client: &mut Client, line: &str, expected: &[&str]| {
        call(client, line);
        let reply = call(client, "MEMORY STATS");
        let names = reply.split('"').filter(|word| word.starts_with("db."));
        let names: Vec<&str> = names.filter(|word| !word.ends_with("count")).collect();
        assert_eq!(names, expected, "{line}");
    };
    check(client, "PING", &["db.0"]);
    check(client, "SELECT 99", &["db.0"]);
    check(client, "SELECT 9", &["db.0", "db.9"]);
    call(client, "SET k v");
    check(client, "DEL k", &["db.0", "db.9"]);
    check(client, "SWAPDB 2 3", &["db.0", "db.2", "db.3", "db.9"]);
    check(client, "MOVE none 4", &["db.0", "db.2", "db.3", "db.4", "db.9"]);
    call(client, "COPY none other DB 1");
    check(client, "FLUSHALL", &["db.0", "db.1", "db.2", "db.3", "db.4", "db.9"]);
}

/// Regression test: only the last ID filter was applied.
#[test]
fn client_id_filters_accumulate_and_other_filters_override() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    let mut others: Vec<Client> = (0..3).map(|_| server.client()).collect();
    let ids: Vec<String> =
        others.iter_mut().map(|other| call(other, "CLIENT ID").replace(':', "")).collect();
    let all = ids.iter().map(|id| format!(" ID {id}")).collect::<String>();
    let listed = |client: &mut Client, filter: &str| {
        call(client, &format!("CLIENT LIST{filter}")).matches("laddr=").count()
    };
    assert_replies(client, &[("CLIENT SETNAME me", "+OK")]);
    assert_eq!(listed(client, &all), 3);
    assert_eq!(listed(client, &all.replace("ID", "NOT-ID")), 1);
    assert_eq!(listed(client, " NAME me NAME nobody"), 0);
    assert_eq!(listed(client, " NAME nobody NAME me"), 1);
    assert_eq!(call(client, &format!("CLIENT KILL{all}")), ":3");
}

#[test]
fn lazyfreed_objects_counts_only_background_frees() {
    let server = start(&[]);
    let client = &mut server.client();
    let freed = |client: &mut Client| -> String { info(client, "memory", "lazyfreed_objects") };
    for (flush, count) in
        [("FLUSHALL", "2"), ("FLUSHALL SYNC", "2"), ("FLUSHDB ASYNC", "4"), ("FLUSHDB", "6")]
    {
        assert_replies(client, &[("MSET a 1 b 2", "+OK"), (flush, "+OK")]);
        wait_until(flush, || info(client, "memory", "lazyfree_pending_objects") == "0");
        assert_eq!(freed(client), count, "{flush}");
    }
    assert_replies(
        client,
        &[
            ("CONFIG SET lazyfree-lazy-user-flush no", "+OK"),
            ("SET a 1", "+OK"),
            ("FLUSHDB", "+OK"),
        ],
    );
    assert_eq!(freed(client), "6");
    // Only large values are freed in the background.
    let members: Vec<String> = (0..200).map(|n| format!("a{n}")).collect();
    for key in ["s", "t"] {
        client.call(
            &[&["SADD", key], &members.iter().map(String::as_str).collect::<Vec<_>>()[..]].concat(),
        );
    }
    assert_replies(client, &[("UNLINK s", ":1"), ("SET u 1", "+OK"), ("DEL t u", ":2")]);
    wait_until("the values are freed", || freed(client) == "8");
    assert_replies(client, &[("CONFIG RESETSTAT", "+OK")]);
    assert_eq!(freed(client), "0");
}

#[test]
fn debug_protocol_push_has_a_reply() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    call(client, "HELLO 3");
    let reply = "\"Some real reply following the push reply\"";
    assert_eq!(call(client, "DEBUG PROTOCOL push"), reply);
    assert_eq!(client.read().expect("a push").to_string(), ">[\"server-cpu-usage\", :42]");
    for line in ["MULTI", "DEBUG PROTOCOL push", "PING"] {
        call(client, line);
    }
    assert_eq!(call(client, "EXEC"), format!("[{reply}, +PONG]"));
}

#[test]
fn set_with_get_that_fails_has_one_reply() {
    let server = start(&[]);
    let error = "-ERR must be exactly 16 hexadecimal characters";
    let script = [("SET k v", "+OK"), ("SET k new IFDEQ 12 GET", error), ("PING", "+PONG")];
    assert_replies(&mut server.client(), &script);
}

/// The counts are those of Redis 8.8.
#[test]
fn approximate_trim_continues_after_a_pending_entry() {
    let server = start(&["--stream-node-max-entries", "10"]);
    let client = &mut server.client();
    for (options, deleted) in [
        ("MAXLEN ~ 25 ACKED", ":75"),
        ("MINID ~ 55 ACKED", ":53"),
        ("MAXLEN ~ 25 LIMIT 25 ACKED", ":19"),
        ("MAXLEN ~ 25 DELREF", ":75"),
        ("MAXLEN ~ 25 KEEPREF", ":70"),
    ] {
        call(client, "DEL s");
        (1..=100).for_each(|id| _ = call(client, &format!("XADD s {id} a 1")));
        call(client, "XGROUP CREATE s g 0");
        call(client, "XREADGROUP GROUP g c COUNT 1 STREAMS s >");
        call(client, "XREADGROUP GROUP g c NOACK STREAMS s >");
        assert_replies(client, &[(&format!("XTRIM s {options}"), deleted)]);
    }
}
