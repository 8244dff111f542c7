//! `database-limits`: eviction rules, memory quotas and request rates. Also `acl-select-database`.

use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::eviction::{MB, add_idle, counted_memory, key_names, pipeline, set_maxmemory, start};
use super::fits_again::{Mixture, run_all};
use crate::support::commands::{self, assert_replies, call, info};
use crate::support::lock_holder::{Form, Holder, allow_time_for};
use crate::support::{Client, Reply, Server, wait_until};

const OVER_QUOTA: &str = "-OOM command not allowed when used memory > 'maxmemory' of database 1.";

/// Returns a number from a line of `INFO databases`, or 0 if the line is empty.
pub(crate) fn parse_stat(line: &str, name: &str) -> u64 {
    let value = line.split(',').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    assert_eq!(value.is_none(), line.is_empty(), "{name} in {line}");
    value.map_or(0, |it| it.parse().expect("a number"))
}

pub(crate) fn stat(client: &mut Client, db: u16, name: &str) -> u64 {
    parse_stat(&info(client, "databases", &format!("database_{db}")), name)
}

pub(crate) fn connect(server: &Server, db: u16) -> Client {
    let mut client = server.client();
    assert_eq!(call(&mut client, &format!("SELECT {db}")), "+OK");
    client
}

pub(crate) fn set_limits(client: &mut Client, limits: &str) {
    assert_eq!(client.call(&["CONFIG", "SET", "database-limits", limits]).to_string(), "+OK");
}

/// Writes keys of about 1 KB. Returns how many of the writes were accepted.
fn write(client: &mut Client, prefix: &str, count: usize, options: &[&str]) -> usize {
    let (keys, value) = (key_names(prefix, count), "v".repeat(980));
    let replies =
        pipeline(client, keys.iter().map(|key| [&["SET", key, &value], options].concat()));
    replies.iter().filter(|reply| reply.to_string() == "+OK").count()
}

fn count(client: &mut Client, pattern: &str) -> usize {
    let Reply::Array(keys) = client.call(&["KEYS", pattern]) else { panic!("expected an array") };
    keys.len()
}

fn is_close(bytes: u64, expected: u64) -> bool {
    bytes.abs_diff(expected) <= expected / 20
}

#[test]
fn rules_override_every_policy() {
    for (threads, policy, volatile, all) in [
        ("16", "noeviction", "lru", "lru"),
        ("1", "allkeys-lru", "lru", "lru"),
        ("2", "allkeys-lfu", "lfu", "lfu"),
        ("1", "volatile-lrm", "lrm", "lrm"),
        ("1", "volatile-random", "random", "random"),
        ("2", "volatile-ttl", "ttl", "lru"),
    ] {
        let limits = ["--database-limits", "0 evict none, 1 evict all, 2 evict volatile"];
        let server = start(threads, policy, &limits);
        let mut clients = [0, 1, 2, 3].map(|db| connect(&server, db));
        let reported = clients.each_mut().map(|it| info(it, "memory", "maxmemory_policy"));
        assert_eq!(
            reported,
            ["noeviction", &format!("allkeys-{all}"), &format!("volatile-{volatile}"), policy]
        );
        let [queue, cache, sessions, _] = &mut clients;
        for client in [&mut *queue, sessions] {
            write(client, "kept", 100, &[]);
            write(client, "volatile", 100, &["EX", "900"]);
        }
        set_maxmemory(queue, 3 * MB);
        assert_eq!(write(cache, "page", 6000, &[]), 6000, "{policy}");
        assert_eq!(write(queue, "job", 300, &[]), 300, "{policy}");
        call(queue, "CONFIG SET maxmemory 1");
        wait_until("nothing is evictable", || call(queue, "SET kept0 v").starts_with("-OOM"));
        let counts = [count(queue, "*"), count(cache, "*"), count(sessions, "kept*")];
        assert_eq!(counts, [500, 0, 100], "{policy}");
        wait_until("the evictions are counted", || {
            [0, 1, 2].map(|db| stat(queue, db, "evicted_keys")) == [0, 6000, 100]
        });
    }
}

#[test]
fn full_device_evicts_no_protected_key() {
    let tier = ["--tiered-storage-path", "tier", "--tiered-storage-size", "8mb"];
    let server = start("2", "allkeys-lru", &tier);
    let [queue, cache] = &mut [0, 1].map(|db| connect(&server, db));
    set_limits(queue, "0 evict none");
    set_maxmemory(queue, 4 * MB);
    let mut rng = StdRng::seed_from_u64(1);
    for (client, keys) in [(&mut *queue, 500), (cache, 6000)] {
        let set = |key: String| {
            let mut value = vec![0; 4000];
            rng.fill(&mut value[..]);
            vec![b"SET".to_vec(), key.into_bytes(), value]
        };
        let replies = pipeline(client, key_names("key", keys).into_iter().map(set));
        assert!(replies.iter().all(|reply| reply.to_string() == "+OK"));
    }
    assert!(stat(queue, 1, "evicted_keys") > 2000);
    assert_eq!(count(queue, "*"), 500);
    let refusal = queue.call(&["CONFIG", "SET", "database-limits", "1 maxmemory 1mb"]).to_string();
    assert!(refusal.ends_with("which tiered storage does not support"), "{refusal}");
}

#[test]
fn quota_evicts_only_its_own_keys() {
    let server = start("4", "allkeys-lru", &["--database-limits", "1 maxmemory 4mb"]);
    let other = &mut server.client();
    write(other, "{a}key", 1000, &[]);
    // Locks in another database do not hold up the eviction.
    let keys = key_names("{a}key", 1000);
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    call(other, "CONFIG SET busy-reply-threshold 600000");
    let mut holder = Holder::start(&server, Form::Eval, &keys, "", "");
    thread::scope(|scope| {
        for (prefix, mut client) in ["a", "b", "{c}"].map(|it| (it, connect(&server, 1))) {
            scope.spawn(move || assert_eq!(write(&mut client, prefix, 3000, &[]), 3000));
        }
    });
    holder.release();
    assert!(is_close(stat(other, 1, "used_memory"), 4 * MB));
    set_limits(other, "1 maxmemory 1mb");
    wait_until("the lower quota holds", || stat(other, 1, "used_memory") <= MB);
    assert!((950..1050).contains(&count(&mut connect(&server, 1), "*")));
    assert_eq!(count(other, "*"), 1000);
}

#[test]
fn full_database_refuses_only_its_own_growth() {
    let server = start("2", "allkeys-lru", &["--database-limits", "1 evict none maxmemory 1mb"]);
    let [other, full] = &mut [0, 1].map(|db| connect(&server, db));
    assert!((950..1050).contains(&write(full, "key", 2000, &[])));
    assert_replies(
        other,
        &[("SET k v", "+OK"), ("MOVE k 1", OVER_QUOTA), ("COPY k k DB 1", OVER_QUOTA)],
    );
    assert_replies(
        other,
        &[("MULTI", "+OK"), ("SELECT 1", "+QUEUED"), ("SET k v", OVER_QUOTA), ("DISCARD", "+OK")],
    );
    let replies = pipeline(full, [vec!["MULTI"], vec!["SET", "k", "v"], vec!["EXEC"]]);
    assert!(replies[2].to_string().starts_with("-EXECABORT"));
    let eval = |client: &mut Client, script| client.call(&["EVAL", script, "0"]).to_string();
    assert!(eval(full, "redis.call('set', 'k', 1)").starts_with(OVER_QUOTA));
    assert!(eval(full, "#!lua\nredis.call('del', 'k')").starts_with(OVER_QUOTA));
    assert!(
        eval(other, "redis.call('select', 1) redis.call('set', 'k', 1)").starts_with(OVER_QUOTA)
    );
    assert_eq!(eval(full, "#!lua flags=allow-oom\nreturn redis.call('incr', 'n')"), ":1");
    assert_replies(full, &[("STRLEN key0", ":980"), ("COPY key0 key0 DB 2", ":1")]);
    assert_eq!(eval(full, "for n = 0, 49 do redis.call('del', 'key' .. n) end return 1"), ":1");
    assert!((30..70).contains(&write(full, "more", 100, &[])));
    // The limits stay with the number, and the memory goes with the data.
    assert_replies(
        full,
        &[
            ("SWAPDB 1 3", "+OK"),
            ("SET k v", "+OK"),
            ("SWAPDB 1 3", "+OK"),
            ("SET k v", OVER_QUOTA),
            ("FLUSHDB ASYNC", "+OK"),
        ],
    );
    assert_eq!([stat(other, 1, "used_memory"), stat(other, 1, "evicted_keys")], [0, 0]);
    assert!(stat(other, 1, "rejected_commands") > 1000);
}

/// Job queues finish a job with such a script.
#[test]
fn queue_far_above_its_quota_drains() {
    const FINISH: &str = "redis.call('del', KEYS[1]) return redis.call('rpush', 'done', KEYS[1])";
    let server = start("2", "noeviction", &["--database-limits", "1 evict none"]);
    let client = &mut connect(&server, 1);
    write(client, "job", 2000, &[]);
    set_limits(client, "1 evict none maxmemory 1mb");
    assert_eq!(call(client, "SET k v"), OVER_QUOTA);
    for (done, job) in (1..).zip(key_names("job", 1500)) {
        assert_eq!(client.call(&["EVAL", FINISH, "1", &job]), Reply::Int(done));
    }
    assert_eq!(call(client, "SET k v"), "+OK");
    assert_eq!(client.call(&["SET", "k", &"v".repeat(2 << 20)]).to_string(), OVER_QUOTA);
}

#[test]
fn database_within_its_quota_gives_way_last() {
    let limits = "0 evict none, 1 evict all, 2 evict volatile maxmemory 3mb";
    let server = start("2", "allkeys-lru", &["--database-limits", limits]);
    let [queue, cache, sessions] = &mut [0, 1, 2].map(|db| connect(&server, db));
    add_idle(sessions, &key_names("session", 1000));
    set_maxmemory(queue, 3 * MB);
    assert_eq!(write(cache, "page", 6000, &[]), 6000);
    assert!(stat(queue, 1, "evicted_keys") > 2000);
    assert_eq!(count(sessions, "*"), 1000);
    for batch in 0.. {
        assert_eq!(write(queue, &format!("job{batch}:"), 100, &[]), 100);
        if count(sessions, "*") < 1000 {
            break;
        }
    }
    assert_eq!(count(cache, "*"), 0);
}

/// The values await compaction, which cannot reach them either.
#[test]
fn quota_holds_while_a_script_locks_the_keys_to_evict() {
    let server = start("2", "allkeys-lru", &["--busy-reply-threshold", "600000"]);
    let [client, writer] = &mut [0, 0].map(|db| connect(&server, db));
    set_limits(client, "0 evict all");
    write(client, "{a}old", 3000, &[]);
    let keys = key_names("{a}old", 3000);
    let mut holder =
        Holder::start(&server, Form::Eval, &Vec::from_iter(keys.iter().map(|it| &**it)), "", "");
    let quota = stat(client, 0, "used_memory");
    set_limits(client, &format!("0 evict all maxmemory {quota}"));
    thread::scope(|scope| {
        // These values are too short to be compressed.
        let writes = scope.spawn(|| {
            let keys = key_names(&format!("{{b}}{}", "k".repeat(500)), 4000);
            pipeline(writer, keys.iter().map(|key| vec!["SET", key, "1"]));
        });
        wait_until("the quota is exceeded", || stat(client, 0, "used_memory") > quota);
        allow_time_for(|| writes.is_finished());
        let used = stat(client, 0, "used_memory");
        assert_eq!(holder.release(), "$-1");
        assert!(is_close(used, quota), "{used} bytes at a quota of {quota}");
    });
}

/// In each command, `#` is the number of the call, and `~` is text of a varying length.
#[test]
fn usage_is_close_to_the_growth_of_the_heap_for_every_type() {
    let server = commands::start(&[
        "--threads",
        "1",
        "--latency-tracking",
        "no",
        "--slowlog-log-slower-than",
        "-1",
    ]);
    let client = &mut connect(&server, 1);
    set_limits(client, "1 evict none");
    // The hooks must count without the background scan, and no sweep may change the sizes.
    call(client, "DEBUG PAUSE-CRON 1");
    let (mut rng, mut errors) = (StdRng::seed_from_u64(1), Vec::new());
    for (calls, command) in [
        (8000, "SET k# # EX 900"),
        (3000, "SET k# ~"),
        (3000, "APPEND k ~"),
        (3000, "HSET k# name # text ~"),
        (3000, "HSET k f# ~"),
        (3000, "HSETEX k# EX 900 FIELDS 1 f ~"),
        (15000, "SADD k# # 1#"),
        (3000, "SADD k a# b# c# d# ~"),
        (3000, "ZADD k# # ~"),
        (3000, "ZADD k # a# # b# # c#"),
        (3000, "RPUSH k# ~ ~"),
        (3000, "RPUSH k ~ ~"),
        (1000, "XADD k# * f ~"),
        (3000, "XADD k * f ~ g ~"),
        (1000, "XGROUP CREATE k# g 0 MKSTREAM"),
        (3000, "JSON.SET k# $ {\"a\":\"~\"}"),
        (3000, "JSON.SET large $.m# \"~\""),
        (3000, "ARSET k# 0 ~"),
        (3000, "ARSET k # ~"),
        (1000, "TS.ADD k# 1 # LABELS sensor #"),
        (1000, "BF.ADD k# x"),
        (1000, "CF.ADD k# x"),
        (300, "CMS.INITBYDIM k# 1# 3"),
        (300, "TOPK.RESERVE k# 10"),
        (3000, "TDIGEST.CREATE k#"),
        (12000, "PFADD k# ~"),
        (300, "VADD k# VALUES 2 # 1 e"),
        (1500, "VADD k VALUES 2 # 1 e# EF 10 SETATTR {\"a\":\"~\"}"),
        (3000, "FT.SUGADD k #~ 1"),
    ] {
        call(client, "JSON.SET large $ {}");
        for first in (0..calls).step_by(100) {
            let line = |n: usize| {
                let text = "x".repeat(rng.random_range(1..300));
                let line = command.replace('#', &n.to_string()).replace('~', &text);
                line.split(' ').map(String::from).collect::<Vec<_>>()
            };
            let replies = pipeline(client, (first..first + 100).map(line));
            assert!(
                replies.iter().all(|it| !it.to_string().starts_with('-')),
                "{command}: {}",
                replies[0]
            );
        }
        let (usage, before) = (stat(client, 1, "used_memory"), counted_memory(client));
        call(client, "FLUSHDB ASYNC");
        wait_until("the keys are freed", || {
            info(client, "memory", "lazyfree_pending_objects") == "0"
        });
        let freed = before.saturating_sub(counted_memory(client));
        errors.extend(
            (!is_close(usage, freed)).then(|| format!("{command}: {usage} instead of {freed}")),
        );
    }
    assert!(errors.is_empty(), "{errors:#?}");
}

#[test]
fn usage_covers_older_keys_and_follows_large_values() {
    let server = start("2", "noeviction", &[]);
    let client = &mut server.client();
    write(client, "key", 1000, &[]);
    let repeat = |client: &mut Client, args: &str| {
        let script = format!("for n = 1, 2000 do redis.call({args}) end");
        assert_eq!(client.call(&["EVAL", &script, "1", "large"]).to_string(), "$-1");
    };
    let expect = |client: &mut Client, bytes| {
        wait_until("the usage is right", || is_close(stat(client, 0, "used_memory"), bytes));
    };
    repeat(client, "'rpush', KEYS[1], ('x'):rep(1000), ('y'):rep(1000)");
    set_limits(client, "0 evict none");
    expect(client, 5_100_000);
    // The undo log keeps the elements, so these commands free nothing.
    repeat(client, "'lpop', KEYS[1]");
    expect(client, 3_070_000);
    call(client, "PEXPIRE large 1");
    expect(client, 1_030_000);
    set_limits(client, "");
    assert_eq!(info(client, "databases", "database_0"), "");
}

#[test]
fn data_that_fits_only_compressed_survives_a_restart_and_a_failover() {
    let options = [
        "--threads",
        "2",
        "--repl-diskless-sync-delay",
        "0",
        "--database-limits",
        "1 evict all maxmemory 8mb",
    ];
    let (mut primary, replica) = (Server::start(&options), Server::start(&options));
    let client = &mut connect(&primary, 1);
    run_all(client, &Mixture::random(&mut StdRng::seed_from_u64(1), "", 12 << 20).writes);
    assert_eq!(stat(client, 1, "evicted_keys"), 0);
    let keys = count(client, "*");
    call(client, "SAVE");
    primary.restart(&options);
    let promoted = &mut connect(&replica, 1);
    call(promoted, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the replica is in sync", || {
        info(promoted, "replication", "master_link_status") == "up"
    });
    call(promoted, "REPLICAOF NO ONE");
    for client in [promoted, &mut connect(&primary, 1)] {
        assert!(stat(client, 1, "used_memory") > MB);
        assert_eq!(call(client, "SET new v"), "+OK");
        wait_until("the data fits", || stat(client, 1, "used_memory") <= 8 * MB);
        assert_eq!(count(client, "*"), keys + 1);
    }
}

#[test]
fn small_quota_is_worth_the_first_dictionary() {
    let server = Server::start(&["--database-limits", "0 maxmemory 512kb"]);
    assert_eq!(write(&mut server.client(), "key", 900, &[]), 900);
}

#[test]
fn commands_above_the_rate_wait() {
    let server = Server::start(&["--threads", "2", "--database-limits", "1 rate 2000"]);
    let script = vec!["EVAL", "for n = 1, 400 do redis.call('incr', 'n') end", "0"];
    let increments = vec![vec!["INCR", "n"]; 400];
    let transaction =
        [&[vec!["MULTI"], vec!["SELECT", "1"]][..], &increments, &[vec!["EXEC"]]].concat();
    let started = Instant::now();
    thread::scope(|scope| {
        for (db, commands) in [(1, increments), (0, transaction), (1, vec![script])] {
            let mut client = connect(&server, db);
            scope.spawn(move || pipeline(&mut client, commands));
        }
    });
    // A large request waits until the debt is paid. The burst is 100 ms.
    let reads = [vec![vec!["MULTI"]], vec![vec!["GET", "n"]; 201], vec![vec!["EXEC"]]].concat();
    let reply = pipeline(&mut connect(&server, 1), reads).pop().expect("EXEC has a reply");
    assert!(reply.to_string().starts_with("[\"1200\""), "{reply}");
    assert!(started.elapsed() > Duration::from_millis(490));
}

#[test]
fn debt_delays_large_requests_from_any_connection_but_leaves_small_ones_a_share() {
    let script = vec![vec!["EVAL", "for n = 1, 6000 do redis.call('incr', 'n') end", "0"]];
    let transaction =
        |count| [vec![vec!["MULTI"]], vec![vec!["INCR", "n"]; count], vec![vec!["EXEC"]]].concat();
    for large in [transaction(6000), script] {
        // The debt is a minute.
        let server = Server::start(&["--threads", "2", "--database-limits", "0 rate 100"]);
        let [sender, reconnected, other] = &mut [0; 3].map(|db| connect(&server, db));
        pipeline(sender, large.clone());
        let started = Instant::now();
        sender.send(&["GET", "n"]).expect("sent");
        let (last, queued) = large.split_last().expect("a request has a command");
        pipeline(reconnected, queued.to_vec());
        reconnected.send(last).expect("sent");
        for _ in 0..4 {
            pipeline(other, transaction(2));
            other.call(&["EVAL", "return redis.call('incr', 'n')", "0"]);
        }
        assert_eq!(call(other, "GET n"), "\"6012\"");
        assert!(started.elapsed() < Duration::from_secs(30));
        assert!(!sender.has_reply());
        set_limits(other, "");
        sender.read().expect("a reply");
        reconnected.read().expect("a reply");
        assert_eq!(call(other, "GET n"), "\"12012\"");
    }
}

#[test]
fn exhausted_rate_delays_only_the_data_commands_of_its_database() {
    let server = Server::start(&["--threads", "1", "--database-limits", "0 rate 1"]);
    let [waiting, other] = &mut [0, 0].map(|db| connect(&server, db));
    waiting.call(&["EVAL", "for n = 1, 5000 do redis.call('incr', 'n') end", "0"]);
    waiting.send(&["GET", "n"]).expect("sent");
    server.client().send(&["GET", "n"]).expect("sent");
    assert_replies(other, &[("PING", "+PONG"), ("SELECT 1", "+OK"), ("INCR n", ":1")]);
    wait_until("the closed connection is dropped", || {
        info(other, "clients", "connected_clients") == "2"
    });
    assert!(!waiting.has_reply());
    set_limits(other, "0 rate 2");
    assert_eq!(waiting.read().expect("a reply").to_string(), "\"5000\"");
}

#[test]
fn wrong_limits_change_nothing() {
    let server = Server::start_with_file(
        "database-limits 1 maxmemory 1mb evict all\ndatabase-limits 0 evict none\n\
         database-limits 0 rate 50\nmaxmemory-policy volatile-lru\n",
    );
    let client = &mut server.client();
    for (limits, error) in [
        ("cache evict all", "'cache' is not a database number"),
        ("16 evict all", "database 16 does not exist, because 'databases' is 16"),
        ("1", "database 1: expected 'evict', 'maxmemory' or 'rate'"),
        ("1 evict all 2 evict none", "instead of '2'; commas separate databases"),
        ("1 evict lru", "'evict' must be none, volatile or all"),
        ("1 maxmemory 512", "at least 64kb, or 0 for no limit"),
        ("1 maxmemory", "at least 64kb, or 0 for no limit"),
        ("1 rate -1", "commands per second"),
        ("1 rate 1 rate 2", "'rate' is given twice"),
        ("1 rate 1", "database 0 would lose 'evict none'; list it with a rule"),
    ] {
        let reply = client.call(&["CONFIG", "SET", "database-limits", limits]).to_string();
        assert!(reply.ends_with(error), "{limits}: {reply}");
        assert_eq!(
            call(client, "CONFIG GET database-limits"),
            "[\"database-limits\", \"0 evict none rate 50, 1 evict all maxmemory 1mb\"]"
        );
    }
    set_limits(client, "0 evict all, 3 maxmemory 0");
    call(client, "CONFIG REWRITE");
    let file = std::fs::read_to_string(info(client, "server", "config_file")).expect("it exists");
    let lines = Vec::from_iter(file.lines().filter_map(|it| it.strip_prefix("database-limits ")));
    assert_eq!(lines, ["0 evict all", "3 maxmemory 0"]);
    let error =
        Server::startup_error(&["--cluster-enabled", "yes", "--database-limits", "1 evict all"]);
    assert!(error.contains("because 'cluster-databases' is 1"), "{error}");
}

#[test]
fn user_with_one_database_starts_there() {
    let server = Server::start(&[]);
    let admin = &mut server.client();
    for (user, rule) in
        [("one", "db=3"), ("two", "db=3,4"), ("missing", "db=99"), ("all", "alldbs")]
    {
        assert_eq!(call(admin, &format!("ACL SETUSER {user} on >p ~* +@all {rule}")), "+OK");
    }
    let selects = |login: &str, db: u16| {
        let client = &mut server.client();
        call(client, login);
        let line = call(client, "CLIENT INFO");
        assert!(line.contains(&format!(" db={db} ")), "{login}: {line}");
    };
    selects("AUTH one p", 0);
    call(admin, "CONFIG SET acl-select-database yes");
    for (login, db) in [
        ("AUTH one p", 3),
        ("HELLO 2 AUTH one p", 3),
        ("AUTH one wrong", 0),
        ("AUTH two p", 0),
        ("AUTH missing p", 0),
    ] {
        selects(login, db);
    }
    call(admin, "ACL SETUSER default db=5");
    for (login, db) in [("PING", 5), ("RESET", 5), ("AUTH all p", 0)] {
        selects(login, db);
    }
}
