//! Servers that follow each other. Which of them are this build is up to each test; the ignored ones need a real
//! Valkey beside it (`TSUBAME_REFERENCE`).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::failover::kill;
use crate::suite_faults::play;
use crate::support::{Client, PATIENCE, Reply, Server, encode, wait_until};

pub(crate) const OPTIONS: &[&str] =
    &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];

pub(crate) fn start(threads: &str) -> Server {
    Server::start(&[OPTIONS, &["--threads", threads]].concat())
}

pub(crate) fn follow(replica: &Server, primary: &Server) {
    let port = primary.port.to_string();
    let answer = replica.client().call(&["REPLICAOF", "127.0.0.1", &port]);
    assert_eq!(answer, Reply::Simple(b"OK".to_vec()));
}

#[test]
fn hello_reports_the_role() {
    let (primary, replica) = (start("1"), start("1"));
    follow(&replica, &primary);
    for (server, role) in [(&primary, "master"), (&replica, "replica")] {
        let reply = server.client().call(&["HELLO"]).to_string();
        assert!(reply.contains(&format!("\"role\", \"{role}\"")), "{reply}");
    }
}

/// Before, a replica waited for as long as the delay was when it came.
#[test]
fn a_shorter_delay_counts_for_who_waits_already() {
    let (primary, replica) = (start("1"), start("1"));
    play(&mut primary.client(), &[("CONFIG SET repl-diskless-sync-delay 1000", "+OK")]);
    follow(&replica, &primary);
    wait_until("it waits", || info(&mut primary.client(), "slave0").contains("wait_bgsave"));
    play(&mut primary.client(), &[("CONFIG SET repl-diskless-sync-delay 0", "+OK")]);
    wait_until("it is in sync", || info(&mut replica.client(), "master_link_status") == "up");
}

/// A reload forgets what has expired, which replicas still have.
#[test]
fn replicas_hear_what_a_reload_leaves_out() {
    let (primary, replica) = (start("1"), start("1"));
    follow(&replica, &primary);
    wait_for(&replica, &primary);
    play(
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
    wait_until("the field goes", || client.call(&["HLEN", "some"]) == Reply::Int(1));
    wait_until("the keys go", || client.call(&["DBSIZE"]) == Reply::Int(1));
}

/// In a cluster, whoever has not heard his primary for long does not take over. Before, that was so for who had just gone on with
/// the log of another one, until that said something.
#[test]
fn a_primary_was_heard_that_has_only_agreed_to_go_on() {
    let [first, next, last] = [(); 3].map(|()| start("1"));
    for replica in [&next, &last] {
        play(&mut replica.client(), &[("CONFIG SET repl-ping-replica-period 1000", "+OK")]);
        follow(replica, &first);
        wait_for(replica, &first);
    }
    play(&mut next.client(), &[("REPLICAOF NO ONE", "+OK")]);
    follow(&last, &next);
    let client = &mut last.client();
    wait_until("it goes on", || info(client, "master_link_status") == "up");
    assert_eq!(info(&mut next.client(), "sync_partial_ok"), "1");
    let silence = info(client, "master_last_io_seconds_ago");
    assert!(silence.parse().is_ok_and(|seconds: u64| seconds < 10), "{silence}");
}

/// What was kept for a replica is free once it is gone from INFO, also while others are there.
#[test]
fn a_replica_that_goes_leaves_no_log_behind() {
    let [primary, replica, other] = [(); 3].map(|()| start("1"));
    let client = &mut primary.client();
    play(client, &[("CONFIG SET repl-backlog-size 16kb", "+OK")]);
    for replica in [&replica, &other] {
        follow(replica, &primary);
        wait_for(replica, &primary);
    }
    let kept = |client: &mut Client| -> usize {
        info(client, "mem_total_replication_buffers").parse().expect("a number")
    };
    replica.while_stopped(|| {
        let value = "v".repeat(1 << 20);
        (0..20).for_each(|_| _ = client.call(&["SET", "key", &value]));
        wait_for(&other, &primary);
        assert!(kept(client) > 10 << 20, "one has yet to take most of it");
        kill(&replica);
        while info(client, "connected_slaves") != "1" {}
        assert!(kept(client) < 2 << 20);
    });
}

/// Before, a primary took the failover for unfinished if the one that was forced to lead lacked something: it held clients back,
/// and would have led again with the next fault of the link.
#[test]
fn a_forced_failover_ends_also_where_data_are_missing() {
    let (primary, replica) = (start("1"), start("1"));
    follow(&replica, &primary);
    wait_for(&replica, &primary);
    let (client, port) = (&mut primary.client(), replica.port.to_string());
    let mut waiting = primary.client();
    waiting.call(&["CLIENT", "CAPA", "redirect"]);
    waiting.send(&["BLPOP", "list", "0"]).expect("it listens");
    wait_until("it waits", || info(client, "blocked_clients") == "1");
    replica.while_stopped(|| {
        let value = "v".repeat(1 << 20);
        (0..20).for_each(|_| _ = client.call(&["SET", "key", &value]));
        let order = ["FAILOVER", "TO", "127.0.0.1", &port, "TIMEOUT", "1", "FORCE"];
        assert_eq!(client.call(&order), Reply::Simple(b"OK".to_vec()));
        wait_until("its time is up", || {
            info(client, "master_failover_state") == "failover-in-progress"
        });
        assert_eq!(info(client, "blocked_clients"), "1", "nobody leads where it would be sent");
    });
    wait_until("it is over", || info(client, "master_failover_state") == "no-failover");
    assert_eq!(waiting.read().expect("told").to_string(), format!("-REDIRECT 127.0.0.1:{port}"));
    assert_eq!(info(client, "paused_reason"), "none");
    wait_for(&primary, &replica);
    check_same(&primary, &replica);
}

/// A core sends a replica itself what it has changed, unless that one is behind.
#[cfg(target_os = "linux")]
#[test]
fn writes_wake_no_thread_for_a_replica() {
    let (primary, replica) = (start("1"), start("1"));
    follow(&replica, &primary);
    wait_for(&replica, &primary);
    let wakings = || -> u64 {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", primary.pid())).expect("it runs");
        let statuses = tasks
            .map(|task| std::fs::read_to_string(task.expect("a thread").path().join("status")));
        let status = (statuses.flatten())
            .find(|status| status.starts_with("Name:\treplication\n"))
            .expect("the thread of the links");
        let count = status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))
            .map(str::trim);
        count.and_then(|count| count.parse().ok()).expect("a number")
    };
    let (client, before) = (&mut primary.client(), wakings());
    for _ in 0..2000 {
        client.call(&["INCR", "counter"]);
    }
    let wakings = wakings() - before;
    assert!(wakings < 1000, "it was woken up {wakings} times by 2000 writes");
    wait_for(&replica, &primary);
    check_same(&primary, &replica);
}

/// MONITOR shows on a replica what its primary sends.
#[test]
fn a_replica_shows_what_its_primary_has_changed() {
    let (primary, replica) = (start("1"), start("1"));
    let (writer, client) = (&mut primary.client(), &mut replica.client());
    follow(&replica, &primary);
    wait_until("it is in sync", || info(client, "master_link_status") == "up");
    let mut monitor = replica.client();
    play(&mut monitor, &[("MONITOR", "+OK")]);
    play(writer, &[("SELECT 2", "+OK"), ("SET a b", "+OK")]);
    let wanted = format!("[2 127.0.0.1:{}] \"SET\" \"a\" \"b\"", primary.port);
    loop {
        let line = monitor.read().expect("a line").to_string().replace('\\', "");
        if line.contains("\"SET\"") {
            assert!(line.ends_with(&wanted), "{line}");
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

/// Waits until two servers have the same data; what expires goes on both when the primary says so.
pub(crate) fn check_same(a: &Server, b: &Server) {
    let deadline = Instant::now() + PATIENCE;
    while digest(a) != digest(b) {
        if Instant::now() > deadline {
            let [one, other] = [a, b].map(values);
            let differs = one.iter().filter(|value| !other.contains(value));
            let differs: Vec<_> =
                differs.chain(other.iter().filter(|v| !one.contains(v))).collect();
            panic!("these differ: {differs:?}");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The keys of the first databases, with digests of their values.
fn values(server: &Server) -> Vec<(u16, String, String)> {
    let mut client = server.client();
    let mut values = Vec::new();
    for db in 0..3 {
        client.call(&["SELECT", &db.to_string()]);
        let Reply::Array(keys) = client.call(&["KEYS", "*"]) else { panic!("no keys") };
        for key in keys {
            let key = key.to_string().trim_matches('"').to_owned();
            let digest = client.call(&["DEBUG", "DIGEST-VALUE", &key]).to_string();
            values.push((db, key, digest));
        }
    }
    values
}

/// Waits until a replica has everything.
pub(crate) fn wait_for(replica: &Server, primary: &Server) {
    let (mut there, mut here) = (replica.client(), primary.client());
    wait_until("the replica catches up", || {
        info(&mut there, "master_link_status") == "up"
            && info(&mut there, "master_repl_offset") == info(&mut here, "master_repl_offset")
    });
}

/// A little of everything, in two databases.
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

fn check_follows(replica: &Server, primary: &Server) {
    fill(primary, 0);
    follow(replica, primary);
    wait_for(replica, primary);
    assert_eq!(digest(replica), digest(primary), "the snapshot");
    fill(primary, 1000);
    wait_for(replica, primary);
    assert_eq!(digest(replica), digest(primary), "the log");
}

#[test]
fn a_replica_has_what_its_primary_has() {
    for threads in ["1", "3"] {
        let (primary, replica) = (start(threads), start(threads));
        replica.client().call(&["SET", "old", "data"]);
        check_follows(&replica, &primary);
        let refused = replica.client().call(&["SET", "a", "b"]);
        assert!(refused.to_string().starts_with("-READONLY"), "{refused}");
    }
}

/// A snapshot that arrives after all does not replace what was written since nobody is followed any more.
/// Writes numbers to keys in their order, one after the other, while a replica can't listen, so that it has much to do.
fn count_up(keys: &[String], rounds: std::ops::RangeInclusive<usize>, servers: [&Server; 2]) {
    let [primary, replica] = servers;
    replica.while_stopped(|| {
        let mut client = primary.client();
        for round in rounds {
            let mut request = Vec::new();
            let round = round.to_string();
            encode(&mut request, &["XADD", "rounds", "*", "round", &round]);
            keys.iter().for_each(|key| encode(&mut request, &["SET", key, &round]));
            client.send_raw(&request).expect("the primary takes them");
            (0..=keys.len()).for_each(|_| _ = client.read().expect("the primary replies"));
        }
    });
}

/// Several cores bring a replica up to date, and nobody sees that: what came later is not there earlier, and who
/// waits is served.
#[test]
fn readers_of_a_replica_see_moments_of_their_primary() {
    let (primary, replica) = (start("2"), start("3"));
    follow(&replica, &primary);
    wait_for(&replica, &primary);
    let keys: Vec<String> = (0..600).map(|n| format!("key:{n}")).collect();
    let mut last = 0;
    wait_until("other cores help", || {
        count_up(&keys, last + 1..=last + 20, [&primary, &replica]);
        last += 20;
        wait_for(&replica, &primary);
        let mut client = replica.client();
        let ran = |line: String| -> usize {
            let commands = line.split(',').find_map(|field| field.strip_prefix("commands="));
            commands.and_then(|count| count.parse().ok()).expect("a count")
        };
        let by_others = ran(info(&mut client, "thread_1")) + ran(info(&mut client, "thread_2"));
        by_others > 10 * keys.len()
    });
    let mut waiting = replica.client();
    waiting.send(&["XREAD", "BLOCK", "0", "STREAMS", "rounds", "$"]).expect("the replica listens");
    wait_until("it waits", || info(&mut replica.client(), "blocked_clients") == "1");
    count_up(&keys, last + 1..=last + 200, [&primary, &replica]);
    let served = waiting.read().expect("it is served").to_string();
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
                    let Reply::Array(values) = client.call(&request) else { panic!("no values") };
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

#[test]
fn what_a_promoted_replica_is_told_stays() {
    let primary = start("2");
    fill(&primary, 0);
    let replica = Server::start(&[OPTIONS, &["--key-load-delay", "100000"]].concat());
    // In the other modes REPLICAOF is refused while the snapshot loads.
    play(&mut replica.client(), &[("CONFIG SET repl-diskless-load swapdb", "+OK")]);
    follow(&replica, &primary);
    let mut client = replica.client();
    wait_until("a snapshot arrives", || info(&mut client, "loading") == "1");
    client.call(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(client.call(&["SET", "mine", "1"]), Reply::Simple(b"OK".to_vec()));
    assert_eq!(info(&mut client, "loading"), "1", "it is still on its way");
    play(&mut client, &[("CONFIG SET key-load-delay 0", "+OK")]);
    wait_until("it has arrived", || info(&mut client, "loading") == "0");
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1));
    assert_eq!(client.call(&["GET", "mine"]), Reply::Bulk(b"1".to_vec()));
}

/// Who listens to a replica hears what is published on its primary, from the moment on in which it has its data.
#[test]
fn messages_reach_those_who_listen_to_replicas() {
    let (primary, replica) = (start("2"), start("1"));
    let mut listener = replica.client();
    listener.call(&["SUBSCRIBE", "news"]);
    let mut observer = replica.client();
    follow(&replica, &primary);
    wait_until("it has them", || info(&mut observer, "master_link_status") == "up");
    primary.client().call(&["PUBLISH", "news", "hello"]);
    let message = ["message", "news", "hello"].map(|word| Reply::Bulk(word.into())).to_vec();
    assert_eq!(listener.read().expect("it is told"), Reply::Array(message));
}

/// A chain, its end cut off, its middle promoted, its head following: nobody copies everything again.
#[test]
fn histories_go_on_without_new_snapshots() {
    let servers = [start("2"), start("1"), start("2")];
    let [first, second, third] = &servers;
    check_follows(second, first);
    follow(third, second);
    wait_for(third, second);
    let full_syncs = |server: &Server| info(&mut server.client(), "sync_full");
    assert_eq!(servers.each_ref().map(full_syncs), ["1", "1", "0"]);
    second.client().call(&["CLIENT", "KILL", "TYPE", "replica"]);
    fill(first, 2000);
    wait_for(third, first);
    assert_eq!(digest(third), digest(first));
    second.client().call(&["REPLICAOF", "NO", "ONE"]);
    follow(first, second);
    fill(second, 3000);
    wait_for(first, second);
    wait_for(third, second);
    assert_eq!(digest(first), digest(second));
    assert_eq!(digest(third), digest(second));
    assert_eq!(servers.each_ref().map(full_syncs), ["1", "1", "0"]);
}

/// A replica with an append-only file has the same data after a restart, though the log it is fed names databases
/// only when they change.
#[test]
fn a_replica_writes_a_file_of_its_own() {
    let primary = start("2");
    let files = &["--appendonly", "yes", "--threads", "2"];
    let mut replica = Server::start(&[OPTIONS, files].concat());
    replica.client().call(&["SET", "old", "data"]);
    let mut client = primary.client();
    client.call(&["SELECT", "3"]);
    client.call(&["SET", "a", "1"]);
    follow(&replica, &primary);
    wait_for(&replica, &primary);
    let is_written = |replica: &Server| {
        let mut client = replica.client();
        wait_until("the file is rewritten", || {
            info(&mut client, "aof_rewrite_in_progress") == "0"
                && info(&mut client, "aof_rewrite_scheduled") == "0"
        });
    };
    is_written(&replica);
    client.call(&["INCR", "a"]);
    wait_for(&replica, &primary);
    replica.client().call(&["BGREWRITEAOF"]);
    is_written(&replica);
    client.call(&["INCR", "a"]);
    wait_for(&replica, &primary);
    let expected = digest(&primary);
    replica.client().call(&["REPLICAOF", "NO", "ONE"]);
    // There is no answer: the connection closes.
    let _ = replica.client().send(&["SHUTDOWN", "NOSAVE"]);
    wait_until("the replica ends", || replica.has_ended());
    let folder = replica.folder().to_string_lossy().into_owned();
    let again = Server::start(&[OPTIONS, files, &["--dir", &folder]].concat());
    wait_until("it has loaded", || info(&mut again.client(), "loading") == "0");
    assert_eq!(digest(&again), expected);
}

/// A link that breaks again and again while everybody writes: the replica goes on where it was.
#[test]
fn broken_links_lose_nothing() {
    break_links(&start("2"), &start("2"), 20);
}

fn break_links(primary: &Server, replica: &Server, cuts: u32) {
    follow(replica, primary);
    wait_for(replica, primary);
    let port = primary.port;
    let is_over = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..4)
        .map(|writer| {
            let is_over = is_over.clone();
            std::thread::spawn(move || {
                let mut client = Client::connect(port).expect("the primary is there");
                let script = "for n = 1, 3 do redis.call('INCR', KEYS[1] .. n) end";
                let mut n = 0;
                while !is_over.load(Ordering::Relaxed) {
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
    for cuts in 1..=cuts {
        std::thread::sleep(Duration::from_millis(20));
        client.call(&["CLIENT", "KILL", "TYPE", "replica"]);
        let is_back = || info(&mut client, "sync_partial_ok") == cuts.to_string();
        wait_until("the replica comes back", is_back);
    }
    is_over.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(|writer| writer.join().expect("the primary answers"));
    wait_for(replica, primary);
    check_same(replica, primary);
    assert_eq!(info(&mut client, "sync_full"), "1", "the backlog suffices");
}

/// FAILOVER under writes: what was acknowledged by whom is there afterwards.
#[test]
fn a_failover_loses_no_acknowledged_write() {
    let (primary, replica) = (start("2"), start("2"));
    follow(&replica, &primary);
    wait_for(&replica, &primary);
    let port = primary.port;
    let writer = std::thread::spawn(move || {
        let mut client = Client::connect(port).expect("the primary is there");
        let mut count = 0;
        while let Reply::Int(_) = client.call(&["INCR", "counter"]) {
            count += 1;
        }
        count
    });
    wait_until("the writer writes", || {
        primary.client().call(&["GET", "counter"]) != Reply::NullBulk
    });
    let answer = primary.client().call(&["FAILOVER"]);
    assert_eq!(answer, Reply::Simple(b"OK".to_vec()));
    let written: i64 = writer.join().expect("the writer is refused in the end");
    wait_until("the roles are exchanged", || {
        info(&mut replica.client(), "role") == "master"
            && info(&mut primary.client(), "master_failover_state") == "no-failover"
    });
    let counter = replica.client().call(&["GET", "counter"]);
    assert_eq!(counter, Reply::Bulk(written.to_string().into_bytes()));
    wait_for(&primary, &replica);
}

/// WAIT answers how many replicas have the client's writes.
#[test]
fn wait_counts_replicas_that_have_it() {
    let (primary, replica) = (start("2"), start("1"));
    follow(&replica, &primary);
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
    let path = std::env::var_os("TSUBAME_REFERENCE").expect("TSUBAME_REFERENCE names a Valkey");
    Server::start_binary(&PathBuf::from(path), OPTIONS)
}

#[test]
#[ignore = "needs TSUBAME_REFERENCE"]
fn replication_against_reference() {
    let (valkey, tsubame) = (reference(), start("2"));
    check_follows(&tsubame, &valkey);
    let (valkey, tsubame) = (reference(), start("2"));
    check_follows(&valkey, &tsubame);
}

#[test]
#[ignore = "needs TSUBAME_REFERENCE"]
fn broken_links_with_reference() {
    break_links(&reference(), &start("2"), 100);
    break_links(&start("2"), &reference(), 100);
}
