//! Replication tests. The ignored tests replicate to and from a real Valkey.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::cluster::failover::kill;
use crate::support::commands::{assert_replies, barrier_count};
use crate::support::{Client, Reply, Server, TEST_TIMEOUT, encode, valkey, wait_until};

pub(crate) const OPTIONS: &[&str] =
    &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];

pub(crate) fn start(threads: &str) -> Server {
    Server::start(&[OPTIONS, &["--threads", threads]].concat())
}

pub(crate) fn replicaof(replica: &Server, primary: &Server) {
    let port = primary.port.to_string();
    let reply = replica.client().call(&["REPLICAOF", "127.0.0.1", &port]);
    assert_eq!(reply, Reply::Simple(b"OK".to_vec()));
}

#[test]
fn hello_reports_the_role() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    for (server, role) in [(&primary, "master"), (&replica, "replica")] {
        let reply = server.client().call(&["HELLO"]).to_string();
        assert!(reply.contains(&format!("\"role\", \"{role}\"")), "{reply}");
    }
}

#[test]
fn sort_stores_the_same_list_on_a_replica_if_a_field_has_expired() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let call = |line: &str| primary.client().call(&Vec::from_iter(line.split(' '))).to_string();
    for line in ["DEBUG SET-ACTIVE-EXPIRE 0", "RPUSH ids 2 1", "HSET h1 f 5 g 1", "HSET h2 f 3"] {
        assert!(!call(line).starts_with('-'), "{line}");
    }
    call("HPEXPIRE h1 20 FIELDS 1 f");
    wait_until("the field has expired", || call("SORT ids BY h*->f") == r#"["1", "2"]"#);
    assert_eq!(call("SORT ids BY h*->f STORE by"), ":2");
    assert_eq!(call("SORT ids GET h*->f STORE get"), ":2");
    wait_for(&replica, &primary);
    for (key, list) in [("by", r#"["1", "2"]"#), ("get", r#"["", "3"]"#)] {
        assert_eq!(replica.client().call(&["LRANGE", key, "0", "-1"]).to_string(), list);
    }
}

/// Regression test: the deletion of the expired key followed the command in the log.
#[test]
fn key_that_replaces_an_expired_one_reaches_the_replica() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let client = &mut primary.client();
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"), ("SET k new", "+OK")]);
    let Reply::Bulk(payload) = client.call(&["DUMP", "k"]) else { panic!("expected a payload") };
    assert_replies(client, &[("SET k old PX 1", "+OK"), ("DEBUG SLEEP 0.003", "+OK")]);
    client.call(&[&b"RESTORE"[..], b"k", b"600000", &payload, b"REPLACE"]);
    // This command is logged as its result, because a field that it reads has expired.
    for line in ["RPUSH l 1", "HSET h1 f 1 g 1", "HPEXPIRE h1 1 FIELDS 1 f", "SET d old PX 1"] {
        client.call(&Vec::from_iter(line.split(' ')));
    }
    assert_replies(client, &[("DEBUG SLEEP 0.003", "+OK"), ("SORT l BY h*->f STORE d", ":1")]);
    wait_for(&replica, &primary);
    assert_replies(&mut replica.client(), &[("GET k", "\"new\""), ("LLEN d", ":1")]);
}

/// A replica keeps a stale bound for the earliest expiry time in a large hash.
#[test]
fn exec_succeeds_on_a_replica_after_a_field_has_expired() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let script = "for n = 1, 5000 do redis.call('HSET', 'h', n, n) end \
                  redis.call('HEXPIRE', 'h', 600, 'FIELDS', 1, 1) \
                  redis.call('HPEXPIRE', 'h', 5, 'FIELDS', 1, 2)";
    primary.client().call(&["EVAL", script, "1", "h"]);
    wait_until("the field is deleted", || info(&mut primary.client(), "expired_subkeys") == "1");
    wait_for(&replica, &primary);
    assert_replies(&mut replica.client(), &[("WATCH h", "+OK"), ("MULTI", "+OK"), ("EXEC", "[]")]);
}

#[test]
fn promoted_replica_keeps_its_local_writes_in_the_aof() {
    let options = ["--appendonly", "yes", "--replica-read-only", "no"];
    let (primary, mut replica) = (start("1"), Server::start(&options));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let client = &mut replica.client();
    let is_rewriting = |client: &mut Client| {
        ["aof_rewrite_in_progress", "aof_rewrite_scheduled"].map(|it| info(client, it))
            != ["0", "0"]
    };
    wait_until("the AOF has its base", || !is_rewriting(client));
    assert_eq!(client.call(&["SET", "local", "1"]).to_string(), "+OK");
    assert_eq!(client.call(&["REPLICAOF", "NO", "ONE"]).to_string(), "+OK");
    wait_until("the rewrite ends", || !is_rewriting(client));
    replica.kill();
    replica.start_again(&options);
    assert_eq!(replica.client().call(&["EXISTS", "local"]).to_string(), ":1");
}

#[test]
fn debug_change_repl_id_forces_a_full_sync() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let client = &mut primary.client();
    let old_id = info(client, "master_replid");
    assert_replies(client, &[("DEBUG CHANGE-REPL-ID", "+OK"), ("SET a 1", "+OK")]);
    assert_ne!(info(client, "master_replid"), old_id);
    wait_for(&replica, &primary);
    assert_eq!(info(client, "sync_full"), "2");
}

/// Regression test: a replica waited for the delay that was configured when it connected.
#[test]
fn shorter_sync_delay_applies_to_a_waiting_replica() {
    let (primary, replica) = (start("1"), start("1"));
    assert_replies(&mut primary.client(), &[("CONFIG SET repl-diskless-sync-delay 1000", "+OK")]);
    replicaof(&replica, &primary);
    wait_until("the replica waits for the snapshot", || {
        info(&mut primary.client(), "slave0").contains("wait_bgsave")
    });
    assert_replies(&mut primary.client(), &[("CONFIG SET repl-diskless-sync-delay 0", "+OK")]);
    wait_until("the replica is in sync", || {
        info(&mut replica.client(), "master_link_status") == "up"
    });
}

/// A reload drops expired keys and fields, which replicas still have.
#[test]
fn keys_expired_by_a_reload_are_deleted_on_replicas() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    assert_replies(
        &mut primary.client(),
        &[
            ("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"),
            ("HSET some a 1 b 2", ":2"),
            ("HPEXPIRE some 1 FIELDS 1 a", "[:1]"),
            ("HSET all a 1", ":1"),
            ("HPEXPIRE all 1 FIELDS 1 a", "[:1]"),
            ("SET key 1 PX 1", "+OK"),
            ("DEBUG SLEEP 0.01", "+OK"),
            ("DEBUG RELOAD", "+OK"),
            ("DEBUG SET-ACTIVE-EXPIRE 1", "+OK"),
        ],
    );
    let client = &mut replica.client();
    wait_until("the field is deleted", || client.call(&["HLEN", "some"]) == Reply::Int(1));
    wait_until("the keys are deleted", || client.call(&["DBSIZE"]) == Reply::Int(1));
}

/// In a cluster, a replica does not fail over if its last contact with the primary is too old.
/// Regression test: after a partial resync with a new primary, the contact was not recorded until
/// the primary sent more data.
#[test]
fn partial_resync_counts_as_contact_with_the_primary() {
    let [first, next, last] = [(); 3].map(|()| start("1"));
    for replica in [&next, &last] {
        assert_replies(
            &mut replica.client(),
            &[("CONFIG SET repl-ping-replica-period 1000", "+OK")],
        );
        replicaof(replica, &first);
        wait_for(replica, &first);
    }
    assert_replies(&mut next.client(), &[("REPLICAOF NO ONE", "+OK")]);
    replicaof(&last, &next);
    let client = &mut last.client();
    wait_until("the link is up", || info(client, "master_link_status") == "up");
    assert_eq!(info(&mut next.client(), "sync_partial_ok"), "1");
    let idle_seconds = info(client, "master_last_io_seconds_ago");
    assert!(idle_seconds.parse().is_ok_and(|seconds: u64| seconds < 10), "{idle_seconds}");
}

/// The buffer of a replica is freed by the time the replica disappears from INFO, even while other
/// replicas are connected.
#[test]
fn disconnected_replica_releases_its_buffer() {
    let [primary, replica, other] = [(); 3].map(|()| start("1"));
    let client = &mut primary.client();
    assert_replies(client, &[("CONFIG SET repl-backlog-size 16kb", "+OK")]);
    for replica in [&replica, &other] {
        replicaof(replica, &primary);
        wait_for(replica, &primary);
    }
    let buffered_bytes = |client: &mut Client| -> usize {
        info(client, "mem_total_replication_buffers").parse().expect("a number")
    };
    replica.while_stopped(|| {
        let value = "v".repeat(1 << 20);
        (0..20).for_each(|_| _ = client.call(&["SET", "key", &value]));
        wait_for(&other, &primary);
        assert!(buffered_bytes(client) > 10 << 20, "most of the data should still be buffered");
        kill(&replica);
        while info(client, "connected_slaves") != "1" {}
        assert!(buffered_bytes(client) < 2 << 20);
    });
}

#[test]
fn log_is_not_retained_for_a_replica_that_has_reconnected() {
    let options = ["--appendonly", "yes", "--repl-timeout", "9999", "--repl-backlog-size", "16kb"];
    let (primary, replica) = (Server::start(&[OPTIONS, &options].concat()), start("1"));
    let client = &mut primary.client();
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    assert_replies(
        client,
        &[("SET key v", "+OK"), ("WAIT 1 0", ":1"), ("CLIENT KILL TYPE replica", ":1")],
    );
    (0..40).for_each(|_| _ = client.call(&["SET", "key", &"v".repeat(100_000)]));
    wait_for(&replica, &primary);
    wait_until("the log is trimmed", || {
        info(client, "repl_backlog_histlen").parse::<u64>().expect("a number") < 2 << 20
    });
}

/// Regression test: if the target of a forced failover was behind, the old primary considered the
/// failover unfinished. It kept clients paused, and would have become primary again on the next
/// link failure.
#[test]
fn forced_failover_completes_with_a_lagging_replica() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let (client, port) = (&mut primary.client(), replica.port.to_string());
    let mut waiter = primary.client();
    waiter.call(&["CLIENT", "CAPA", "redirect"]);
    waiter.send(&["BLPOP", "list", "0"]).expect("the server accepts the request");
    wait_until("the client blocks", || info(client, "blocked_clients") == "1");
    replica.while_stopped(|| {
        let value = "v".repeat(1 << 20);
        (0..20).for_each(|_| _ = client.call(&["SET", "key", &value]));
        let command = ["FAILOVER", "TO", "127.0.0.1", &port, "TIMEOUT", "1", "FORCE"];
        assert_eq!(client.call(&command), Reply::Simple(b"OK".to_vec()));
        wait_until("the failover timeout elapses", || {
            info(client, "master_failover_state") == "failover-in-progress"
        });
        assert_eq!(
            info(client, "blocked_clients"),
            "1",
            "redirected before the target was promoted"
        );
    });
    wait_until("the failover completes", || info(client, "master_failover_state") == "no-failover");
    assert_eq!(waiter.read().expect("a reply").to_string(), format!("-REDIRECT 127.0.0.1:{port}"));
    assert_eq!(info(client, "paused_reason"), "none");
    wait_for(&primary, &replica);
    assert_same_data(&primary, &replica);
}

/// A worker writes directly to the socket of a replica, unless the replica is behind.
#[cfg(target_os = "linux")]
#[test]
fn writes_do_not_wake_the_replication_thread() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let wakeups = || -> u64 {
        let tasks =
            std::fs::read_dir(format!("/proc/{}/task", primary.pid())).expect("the server runs");
        let statuses = tasks
            .map(|task| std::fs::read_to_string(task.expect("a thread").path().join("status")));
        let status = (statuses.flatten())
            .find(|status| status.starts_with("Name:\treplication\n"))
            .expect("the replication thread exists");
        let count = status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))
            .map(str::trim);
        count.and_then(|count| count.parse().ok()).expect("a number")
    };
    let (client, before) = (&mut primary.client(), wakeups());
    for _ in 0..2000 {
        client.call(&["INCR", "counter"]);
    }
    let wakeups = wakeups() - before;
    assert!(wakeups < 1000, "2000 writes caused {wakeups} wakeups");
    wait_for(&replica, &primary);
    assert_same_data(&primary, &replica);
}

/// MONITOR on a replica shows the commands that its primary sends.
#[test]
fn monitor_on_a_replica_shows_replicated_commands() {
    let (primary, replica) = (start("1"), start("1"));
    let (writer, client) = (&mut primary.client(), &mut replica.client());
    replicaof(&replica, &primary);
    wait_until("the replica is in sync", || info(client, "master_link_status") == "up");
    let mut monitor = replica.client();
    assert_replies(&mut monitor, &[("MONITOR", "+OK")]);
    assert_replies(writer, &[("SELECT 2", "+OK"), ("SET a b", "+OK")]);
    let expected = format!("[2 127.0.0.1:{}] \"SET\" \"a\" \"b\"", primary.port);
    loop {
        let line = monitor.read().expect("a line").to_string().replace('\\', "");
        if line.contains("\"SET\"") {
            assert!(line.ends_with(&expected), "{line}");
            break;
        }
    }
}

pub(crate) fn info(client: &mut Client, field: &str) -> String {
    let Reply::Bulk(text) = client.call(&["INFO", "all"]) else { panic!("INFO is a string") };
    let text = String::from_utf8(text).expect("INFO is text");
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.unwrap_or_default().to_owned()
}

pub(crate) fn digest(server: &Server) -> Reply {
    server.client().call(&["DEBUG", "DIGEST"])
}

/// Waits until two servers have the same digest, and panics with the differing keys on timeout.
/// Keys expire on a replica only when the primary propagates their deletion.
pub(crate) fn assert_same_data(a: &Server, b: &Server) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while digest(a) != digest(b) {
        if Instant::now() > deadline {
            let [one, other] = [a, b].map(key_digests);
            let differs = one.iter().filter(|value| !other.contains(value));
            let differs: Vec<_> =
                differs.chain(other.iter().filter(|v| !one.contains(v))).collect();
            panic!("these keys differ: {differs:?}");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns the keys of the first three databases, with the digests of their values.
fn key_digests(server: &Server) -> Vec<(u16, String, String)> {
    let mut client = server.client();
    let mut values = Vec::new();
    for db in 0..3 {
        client.call(&["SELECT", &db.to_string()]);
        let Reply::Array(keys) = client.call(&["KEYS", "*"]) else { panic!("expected an array") };
        for key in keys {
            let key = key.to_string().trim_matches('"').to_owned();
            let digest = client.call(&["DEBUG", "DIGEST-VALUE", &key]).to_string();
            values.push((db, key, digest));
        }
    }
    values
}

/// Waits until the replica has reached the offset of the primary.
pub(crate) fn wait_for(replica: &Server, primary: &Server) {
    let (mut replica_client, mut primary_client) = (replica.client(), primary.client());
    wait_until("the replica catches up", || {
        info(&mut replica_client, "master_link_status") == "up"
            && info(&mut replica_client, "master_repl_offset")
                == info(&mut primary_client, "master_repl_offset")
    });
}

/// Writes keys of every type, in two databases.
pub(crate) fn fill(server: &Server, from: usize) {
    let mut client = server.client();
    for n in from..from + 200 {
        let (key, n) = (format!("key:{n}"), n.to_string());
        client.call(&["SELECT", if n.len() % 2 == 0 { "3" } else { "0" }]);
        client.call(&["SET", &key, &n]);
        client.call(&["EXPIRE", &key, "1000"]);
        client.call(&["RPUSH", &format!("list:{}", n.len()), &n, "b"]);
        client.call(&["SADD", "set", &n]);
        client.call(&["HSET", "hash", &n, &key]);
        client.call(&["ZADD", "zset", &n, &key]);
        client.call(&["XADD", "stream", "MAXLEN", "~", "100", "LIMIT", "200", "*", "n", &n]);
        client.call(&["MULTI"]);
        client.call(&["INCRBYFLOAT", "float", "1.5"]);
        client.call(&["SPOP", "set"]);
        client.call(&["EXEC"]);
        let script = "redis.call('APPEND', KEYS[1], 'x') return redis.call('INCR', 'made up')";
        client.call(&["EVAL", script, "1", "text"]);
    }
}

fn check_replication(replica: &Server, primary: &Server) {
    fill(primary, 0);
    replicaof(replica, primary);
    wait_for(replica, primary);
    assert_eq!(digest(replica), digest(primary), "after the full sync");
    fill(primary, 1000);
    wait_for(replica, primary);
    assert_eq!(digest(replica), digest(primary), "after further writes");
}

#[test]
fn replica_has_the_data_of_its_primary() {
    for threads in ["1", "3"] {
        let (primary, replica) = (start(threads), start(threads));
        replica.client().call(&["SET", "old", "data"]);
        check_replication(&replica, &primary);
        let error = replica.client().call(&["SET", "a", "b"]);
        assert!(error.to_string().starts_with("-READONLY"), "{error}");
    }
}

/// For each round, writes the round number to all keys in order. The replica is suspended
/// meanwhile, so that it has a large batch to apply.
fn write_rounds(keys: &[String], rounds: std::ops::RangeInclusive<usize>, servers: [&Server; 2]) {
    let [primary, replica] = servers;
    replica.while_stopped(|| {
        let mut client = primary.client();
        for round in rounds {
            let mut request = Vec::new();
            let round = round.to_string();
            encode(&mut request, &["XADD", "rounds", "*", "round", &round]);
            keys.iter().for_each(|key| encode(&mut request, &["SET", key, &round]));
            client.send_raw(&request).expect("the primary accepts the requests");
            (0..=keys.len()).for_each(|_| _ = client.read().expect("the primary replies"));
        }
    });
}

/// Several workers apply the replication stream in parallel, but clients cannot tell. A later write
/// is never visible before an earlier one, and blocked clients are served.
#[test]
#[ignore = "slow"]
fn replica_reads_see_consistent_states_of_the_primary() {
    let (primary, replica) = (start("2"), start("3"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let keys: Vec<String> = (0..600).map(|n| format!("key:{n}")).collect();
    let mut last = 0;
    wait_until("other workers apply commands", || {
        write_rounds(&keys, last + 1..=last + 20, [&primary, &replica]);
        last += 20;
        wait_for(&replica, &primary);
        let mut client = replica.client();
        let command_count = |line: String| -> usize {
            let commands = line.split(',').find_map(|field| field.strip_prefix("commands="));
            commands.and_then(|count| count.parse().ok()).expect("a count")
        };
        let on_other_workers = command_count(info(&mut client, "thread_1"))
            + command_count(info(&mut client, "thread_2"));
        on_other_workers > 10 * keys.len()
    });
    let mut waiter = replica.client();
    waiter
        .send(&["XREAD", "BLOCK", "0", "STREAMS", "rounds", "$"])
        .expect("the replica accepts the request");
    wait_until("the client blocks", || info(&mut replica.client(), "blocked_clients") == "1");
    write_rounds(&keys, last + 1..=last + 200, [&primary, &replica]);
    let served = waiter.read().expect("the blocked client is served").to_string();
    assert!(served.contains(&format!("\"{}\"", last + 1)), "{served}");
    let request: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(|k| &**k)).collect();
    let number =
        |value: &Reply| -> usize { value.to_string().trim_matches('"').parse().expect("a number") };
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let (mut client, mut other) = (replica.client(), replica.client());
                let mut seen = 0;
                while seen < last + 200 {
                    let Reply::Array(values) = client.call(&request) else {
                        panic!("expected an array")
                    };
                    let values: Vec<usize> = values.iter().map(number).collect();
                    assert!(values.is_sorted_by(|a, b| a >= b), "{values:?}");
                    seen = values[keys.len() - 1];
                    assert!(values[0] <= seen + 1, "{values:?}");
                    let late = number(&client.call(&["GET", &keys[keys.len() - 1]]));
                    let early = number(&other.call(&["GET", &keys[0]]));
                    assert!(early >= late && late >= seen, "{early}, {late}, {seen}");
                }
            });
        }
    });
    assert_eq!(digest(&replica), digest(&primary));
}

/// Readers of a replica see whole transactions, although it stops none of its other workers.
#[test]
fn replica_applies_short_batches_without_the_barrier() {
    const ROUNDS: u64 = 300;
    let (primary, replica) = (start("1"), start("2"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let mut waiter = replica.client();
    waiter.send(&["XREAD", "BLOCK", "0", "STREAMS", "log", "$"]).expect("the replica runs");
    wait_until("the client blocks", || info(&mut replica.client(), "blocked_clients") == "1");
    let barriers_before = barrier_count(&mut replica.client());
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut reader = replica.client();
                while !is_done.load(Ordering::Relaxed) {
                    let Reply::Array(values) = reader.call(&["MGET", "a", "b"]) else { panic!() };
                    assert_eq!(values[0], values[1]);
                }
            });
        }
        let (mut writer, mut reader) = (primary.client(), replica.client());
        let script = "redis.call('INCR', 'a') redis.call('XADD', 'log', '*', 'n', ARGV[1]) \
            redis.call('SET', ARGV[1], '') return redis.call('INCR', 'b')";
        let key_counts = Vec::from_iter((1..=ROUNDS).map(|round| {
            writer.call(&["EVAL", script, "0", &round.to_string()]);
            writer.call(&["WAIT", "1", "0"]);
            reader.call(&["DBSIZE"])
        }));
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(key_counts, Vec::from_iter((4..).take(ROUNDS as usize).map(Reply::Int)));
    });
    let barriers = barrier_count(&mut replica.client()) - barriers_before;
    assert!(barriers < ROUNDS / 2, "{barriers}");
    let served = waiter.read().expect("the blocked client is served").to_string();
    assert!(served.ends_with("[\"n\", \"1\"]]]]]"), "{served}");
    assert_same_data(&primary, &replica);
}

/// A snapshot that finishes loading after REPLICAOF NO ONE does not replace the data written since.
#[test]
fn late_snapshot_does_not_overwrite_a_promoted_replica() {
    let primary = start("2");
    fill(&primary, 0);
    // The load may notice the promotion and end before the write arrives.
    wait_until("a write arrives during the load", || {
        let replica = Server::start(&[OPTIONS, &["--key-load-delay", "100000"]].concat());
        // In the other modes, REPLICAOF is rejected while the snapshot loads.
        assert_replies(&mut replica.client(), &[("CONFIG SET repl-diskless-load swapdb", "+OK")]);
        replicaof(&replica, &primary);
        let mut client = replica.client();
        wait_until("the snapshot starts loading", || info(&mut client, "loading") == "1");
        client.call(&["REPLICAOF", "NO", "ONE"]);
        assert_eq!(client.call(&["SET", "mine", "1"]), Reply::Simple(b"OK".to_vec()));
        let was_loading = info(&mut client, "loading") == "1";
        assert_replies(&mut client, &[("CONFIG SET key-load-delay 0", "+OK")]);
        wait_until("loading ends", || info(&mut client, "loading") == "0");
        assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1));
        assert_eq!(client.call(&["GET", "mine"]), Reply::Bulk(b"1".to_vec()));
        was_loading
    });
}

/// Subscribers on a replica receive the messages published on its primary, as soon as the replica
/// has synchronized.
#[test]
fn messages_reach_subscribers_on_replicas() {
    let (primary, replica) = (start("2"), start("1"));
    let mut subscriber = replica.client();
    subscriber.call(&["SUBSCRIBE", "news"]);
    let mut observer = replica.client();
    replicaof(&replica, &primary);
    wait_until("the replica is in sync", || info(&mut observer, "master_link_status") == "up");
    primary.client().call(&["PUBLISH", "news", "hello"]);
    let message = ["message", "news", "hello"].map(|word| Reply::Bulk(word.into())).to_vec();
    assert_eq!(subscriber.read().expect("a message"), Reply::Array(message));
}

/// In a chain of three servers, disconnects the last, promotes the middle one and makes the first
/// its replica. None of this needs a full sync.
#[test]
#[ignore = "slow"]
fn topology_changes_need_no_full_sync() {
    let servers = [start("2"), start("1"), start("2")];
    let [first, second, third] = &servers;
    check_replication(second, first);
    replicaof(third, second);
    wait_for(third, second);
    let full_syncs = |server: &Server| info(&mut server.client(), "sync_full");
    assert_eq!(servers.each_ref().map(full_syncs), ["1", "1", "0"]);
    second.client().call(&["CLIENT", "KILL", "TYPE", "replica"]);
    fill(first, 2000);
    wait_for(third, first);
    assert_eq!(digest(third), digest(first));
    second.client().call(&["REPLICAOF", "NO", "ONE"]);
    replicaof(first, second);
    fill(second, 3000);
    wait_for(first, second);
    wait_for(third, second);
    assert_eq!(digest(first), digest(second));
    assert_eq!(digest(third), digest(second));
    assert_eq!(servers.each_ref().map(full_syncs), ["1", "1", "0"]);
}

/// A replica with an AOF has the same data after a restart, even though the replication stream has
/// a SELECT only when the database changes.
#[test]
fn replica_writes_its_own_aof() {
    let primary = start("2");
    let aof_options = &["--appendonly", "yes", "--threads", "2"];
    let mut replica = Server::start(&[OPTIONS, aof_options].concat());
    replica.client().call(&["SET", "old", "data"]);
    let mut client = primary.client();
    client.call(&["SELECT", "3"]);
    client.call(&["SET", "a", "1"]);
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let wait_for_rewrite = |replica: &Server| {
        let mut client = replica.client();
        wait_until("the AOF is rewritten", || {
            info(&mut client, "aof_rewrite_in_progress") == "0"
                && info(&mut client, "aof_rewrite_scheduled") == "0"
        });
    };
    wait_for_rewrite(&replica);
    client.call(&["INCR", "a"]);
    wait_for(&replica, &primary);
    replica.client().call(&["BGREWRITEAOF"]);
    wait_for_rewrite(&replica);
    client.call(&["INCR", "a"]);
    wait_for(&replica, &primary);
    let expected = digest(&primary);
    replica.client().call(&["REPLICAOF", "NO", "ONE"]);
    // SHUTDOWN closes the connection without a reply.
    let _ = replica.client().send(&["SHUTDOWN", "NOSAVE"]);
    wait_until("the replica exits", || replica.has_exited());
    let dir = replica.dir().to_string_lossy().into_owned();
    let restarted = Server::start(&[OPTIONS, aof_options, &["--dir", &dir]].concat());
    wait_until("loading ends", || info(&mut restarted.client(), "loading") == "0");
    assert_eq!(digest(&restarted), expected);
}

/// The link breaks repeatedly under write load, and the replica resumes with a partial resync each
/// time.
#[test]
#[ignore = "slow"]
fn broken_links_lose_no_writes() {
    break_links(&start("2"), &start("2"), 20);
}

fn break_links(primary: &Server, replica: &Server, disconnects: u32) {
    replicaof(replica, primary);
    wait_for(replica, primary);
    let port = primary.port;
    let is_done = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..4)
        .map(|writer| {
            let is_done = is_done.clone();
            std::thread::spawn(move || {
                let mut client = Client::connect(port).expect("the primary accepts connections");
                let script = "for n = 1, 3 do redis.call('INCR', KEYS[1] .. n) end";
                let mut n = 0;
                while !is_done.load(Ordering::Relaxed) {
                    n += 1;
                    let key = format!("{writer}:{}", n % 50);
                    client.call(&["SELECT", if n % 20 < 10 { "0" } else { "1" }]);
                    client.call(&["RPUSH", &key, &n.to_string()]);
                    client.call(&["LPOP", &format!("{}:{}", writer / 2, n % 7)]);
                    client.call(&["EVAL", script, "1", "shared"]);
                    client.call(&["SET", &format!("short:{}", n % 9), "x", "PX", "5"]);
                }
            })
        })
        .collect();
    let mut client = primary.client();
    for disconnects in 1..=disconnects {
        std::thread::sleep(Duration::from_millis(20));
        client.call(&["CLIENT", "KILL", "TYPE", "replica"]);
        let has_reconnected = || info(&mut client, "sync_partial_ok") == disconnects.to_string();
        wait_until("the replica reconnects", has_reconnected);
    }
    is_done.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(|writer| writer.join().expect("a writer thread panicked"));
    wait_for(replica, primary);
    assert_same_data(replica, primary);
    assert_eq!(info(&mut client, "sync_full"), "1", "the backlog should have been sufficient");
}

/// After a FAILOVER under write load, the new primary has every acknowledged write.
#[test]
fn failover_loses_no_acknowledged_write() {
    let (primary, replica) = (start("2"), start("2"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let port = primary.port;
    let writer = std::thread::spawn(move || {
        let mut client = Client::connect(port).expect("the primary accepts connections");
        let mut count = 0;
        while let Reply::Int(_) = client.call(&["INCR", "counter"]) {
            count += 1;
        }
        count
    });
    wait_until("the writer writes", || {
        primary.client().call(&["GET", "counter"]) != Reply::NullBulk
    });
    let reply = primary.client().call(&["FAILOVER"]);
    assert_eq!(reply, Reply::Simple(b"OK".to_vec()));
    let written: i64 = writer.join().expect("the writer thread panicked");
    wait_until("the roles are swapped", || {
        info(&mut replica.client(), "role") == "master"
            && info(&mut primary.client(), "master_failover_state") == "no-failover"
    });
    let counter = replica.client().call(&["GET", "counter"]);
    assert_eq!(counter, Reply::Bulk(written.to_string().into_bytes()));
    wait_for(&primary, &replica);
}

/// WAIT returns the number of replicas that have the client's writes.
#[test]
fn wait_counts_replicas_that_have_the_write() {
    let (primary, replica) = (start("2"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let mut client = primary.client();
    for n in 0..20 {
        client.call(&["SET", "a", &n.to_string()]);
        assert_eq!(client.call(&["WAIT", "1", "60000"]), Reply::Int(1));
        assert_eq!(replica.client().call(&["GET", "a"]), Reply::Bulk(n.to_string().into_bytes()));
    }
    assert_eq!(client.call(&["WAIT", "2", "50"]), Reply::Int(1));
}

fn reference() -> Server {
    Server::start_binary(&valkey(), OPTIONS)
}

#[test]
#[ignore = "needs valkey-server"]
fn replication_against_reference() {
    let (valkey, tsubame) = (reference(), start("2"));
    check_replication(&tsubame, &valkey);
    let (valkey, tsubame) = (reference(), start("2"));
    check_replication(&valkey, &tsubame);
}

#[test]
#[ignore = "needs valkey-server"]
fn broken_links_lose_no_writes_against_reference() {
    break_links(&reference(), &start("2"), 100);
    break_links(&start("2"), &reference(), 100);
}

#[test]
fn lmovem_within_one_list_has_the_same_result_on_the_replica() {
    let (primary, replica) = (start("1"), start("1"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let client = &mut primary.client();
    for ends in ["LEFT LEFT", "LEFT RIGHT", "RIGHT LEFT", "RIGHT RIGHT"] {
        for options in ["2 OBO", "3 OBO", "2 BULK", "3 BULK"] {
            let key = format!("{ends}:{options}").replace(' ', ":");
            client.call(&["RPUSH", &key, "a", "b", "c"]);
            client.call(&["EXPIRE", &key, "1000"]);
            let line = format!("LMOVEM {key} {key} {ends} COUNT {options}");
            assert!(!matches!(client.call(&line.split(' ').collect::<Vec<_>>()), Reply::Error(_)));
        }
    }
    wait_for(&replica, &primary);
    assert_same_data(&primary, &replica);
}

/// Checks that a reader of the replica can see the state between the other commands of the batch
/// that contains `lines`. `padding` further commands on each side make a parallel run possible.
fn check_readers_continue(threads: &str, padding: usize, lines: &[&str]) {
    let (primary, replica) = (start("1"), start(threads));
    replicaof(&replica, &primary);
    let (writer, reader) = (&mut primary.client(), &mut replica.client());
    let fill = "for i = 1, 20000 do redis.call('zadd', 'large', i, i) end";
    // A stall of this thread can hide the state within the batch, so there are several attempts.
    let sees_prefix = (0..20).any(|attempt| {
        let mark = attempt.to_string();
        writer.call(&["EVAL", fill, "0"]);
        wait_for(&replica, &primary);
        reader.call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
        let padding = vec!["INCR count"; padding];
        writer.call(&["SET", "before", &mark]);
        for line in [&padding, lines, &padding].concat() {
            writer.call(&Vec::from_iter(line.split(' ')));
        }
        writer.call(&["SET", "after", &mark]);
        let end: u64 = info(writer, "master_repl_offset").parse().expect("a number");
        wait_until("the replica has received all", || {
            info(reader, "slave_read_repl_offset").parse().is_ok_and(|it: u64| it >= end)
        });
        reader.call(&["CLIENT", "UNPAUSE"]);
        loop {
            let Reply::Array(marks) = reader.call(&["MGET", "before", "after"]) else { panic!() };
            if marks[0] == Reply::Bulk(mark.clone().into()) {
                return marks[1] != marks[0];
            }
        }
    });
    assert!(sees_prefix, "{lines:?}");
    wait_for(&replica, &primary);
    assert_same_data(&replica, &primary);
}

#[test]
#[ignore = "slow"]
fn bulk_command_on_a_large_value_lets_readers_of_a_replica_continue() {
    check_readers_continue(
        "1",
        0,
        &["ZUNIONSTORE union 2 large large", "COPY union copy DB 1 REPLACE"],
    );
}

#[test]
#[ignore = "slow"]
fn other_expensive_commands_let_readers_of_a_replica_continue() {
    check_readers_continue("1", 0, &["SORT large STORE sorted"]);
    check_readers_continue(
        "1",
        0,
        &["MULTI", "INCR n", "ZUNIONSTORE union 2 large large", "INCR n", "EXEC"],
    );
    let union = "ZUNIONSTORE union 2 large large";
    check_readers_continue("1", 0, &["MULTI", "PUBLISH a b", union, "RENAME union new", "EXEC"]);
    check_readers_continue("2", 400, &["ZREMRANGEBYRANK large 1 -1"]);
}

/// Returns how often the `replication` thread of a server has gone to sleep.
#[cfg(target_os = "linux")]
fn link_thread_sleeps(server: &Server) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.pid()));
    let status = (threads.expect("the server runs").flatten())
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok())
        .find(|status| status.starts_with("Name:\treplication\n"));
    let status = status.expect("the thread exists");
    let count = status.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
    count.and_then(|it| it.trim().parse().ok()).expect("the kernel counts context switches")
}

#[test]
#[cfg(target_os = "linux")]
fn single_writes_and_their_acknowledgements_wake_one_thread_of_a_replica() {
    const WRITES: u64 = 1000;
    let (primary, replica) = (start("2"), start("2"));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let (client, start, before) =
        (&mut primary.client(), Instant::now(), link_thread_sleeps(&replica));
    for _ in 0..WRITES {
        assert_eq!(client.call(&["SET", "k", "v"]).to_string(), "+OK");
        assert_eq!(client.call(&["WAIT", "1", "0"]).to_string(), ":1");
    }
    let sleeps = link_thread_sleeps(&replica) - before;
    let for_timers = start.elapsed().as_millis() as u64 / 20;
    assert!(sleeps < WRITES / 4 + for_timers, "{sleeps} wake-ups");
}

/// Redis 7.2 would delete its data before it fails to load the snapshot.
#[test]
fn replica_that_may_be_too_old_for_field_ttls_is_refused_the_snapshot() {
    let primary = start("1");
    let client = &mut primary.client();
    assert_replies(client, &[("HSET h f v", ":1"), ("HEXPIRE h 1000 FIELDS 1 f", "[:1]")]);
    for (format, port, expected) in [("auto", "1", "-ERR"), ("redis12", "2", "+FULLRESYNC")] {
        assert_replies(client, &[(&format!("CONFIG SET rdb-format {format}"), "+OK")]);
        let mut replica = TcpStream::connect(("127.0.0.1", primary.port)).expect("a connection");
        let mut lines = BufReader::new(replica.try_clone().expect("a socket")).lines();
        for (request, expected) in
            [(format!("REPLCONF listening-port {port}"), "+OK"), ("PSYNC ? -1".into(), expected)]
        {
            write!(replica, "{request}\r\n").expect("sent");
            let reply = lines.by_ref().map_while(Result::ok).find(|line| !line.is_empty());
            assert!(reply.as_ref().is_some_and(|it| it.starts_with(expected)), "{reply:?}");
        }
    }
}
