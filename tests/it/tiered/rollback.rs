//! A transaction that cannot read a value changes no data, whichever locks it runs under.

use super::{
    KEYS, TWO_WORKERS, assert_bounded, call, fill, growth, info, pipeline, read, run_all, send_all,
    set_faults, start_demoting_all, start_limited, wait_for_info,
};
use crate::support::{Client, Server};

/// Commands that fail only when they run, because `EXEC` does not load their data in advance.
const FAILING_READS: &[&[&str]] = &[
    &["LRANGE bad-list 0 -1"],
    &["EVAL 0 | return redis.pcall('GET', 'bad')"],
    &["SORT names BY nosort GET *"],
    &["TS.MRANGE - + FILTER state=bad"],
];

const WRITES: &[&str] = &["INCR counter", "RPUSH list e", "DEL deleted", "SET new 1"];

/// Starts a server on which the keys that start with `bad` are unreadable, in database 0.
fn start_with_corrupt_values(options: &[&str]) -> (Server, Client) {
    let server = start_demoting_all(&[&["--list-max-listpack-size", "2"], options].concat());
    let mut client = server.client();
    run_all(&mut client, &["SELECT 1", "SET other 1 EX 9999", "SELECT 0"]);
    run_all(&mut client, &["MSET counter 1 deleted 1", "RPUSH list a b c d", "RPUSH names bad"]);
    set_faults(&server, "lost-write 100");
    run_all(&mut client, &["SET bad 1", "RPUSH bad-list 1 2 3 4 5 6 7 8 9 10"]);
    run_all(&mut client, &["TS.ADD bad-series 1 1 LABELS state bad"]);
    set_faults(&server, "");
    (server, client)
}

/// Describes all readable data.
fn contents(server: &Server) -> Vec<String> {
    let digest = "DEBUG DIGEST-VALUE counter deleted list names new other";
    let (series, functions) = ("TS.QUERYINDEX state=bad", "FUNCTION LIST WITHCODE");
    pipeline(
        &mut server.client(),
        &["DBSIZE", digest, series, functions, "SELECT 1", "DBSIZE", digest],
    )
}

fn exec(client: &mut Client, parts: &[&[&str]]) -> String {
    let lines = [&["MULTI"], &parts.concat()[..], &["EXEC"]].concat();
    pipeline(client, &lines).pop().expect("a reply")
}

#[track_caller]
fn assert_aborted(client: &mut Client, parts: &[&[&str]]) {
    let reply = exec(client, parts);
    assert!(reply.starts_with("-EXECABORT") && reply.contains("IOERR"), "{parts:?}: {reply}");
}

#[test]
fn exec_is_rolled_back_under_the_barrier_and_with_server_commands() {
    let (server, client) = &mut start_with_corrupt_values(TWO_WORKERS);
    let before = contents(server);
    server.take_oplog();
    for middle in [
        &["DBSIZE"][..],
        &["KEYS *", "SCAN 0", "INFO"],
        &["CONFIG SET hz 100", "CONFIG RESETSTAT"],
        &["UNWATCH"],
        &["SELECT 1", "INCR other", "FLUSHDB", "SET other 5", "SELECT 0"],
        &["SWAPDB 0 1", "INCR other", "SET new 2", "FLUSHDB ASYNC", "SELECT 1"],
    ] {
        for failing in FAILING_READS {
            let abort = || assert_aborted(client, &[WRITES, middle, WRITES, failing, WRITES]);
            assert_eq!(growth(server, ["rdb_changes_since_last_save"], abort), [0], "{middle:?}");
            assert_eq!(contents(server), before, "{middle:?} {failing:?}");
        }
    }
    assert_eq!(server.take_oplog().len(), 0);
}

#[test]
fn a_script_is_rolled_back_under_the_barrier() {
    let (server, client) = &mut start_with_corrupt_values(&[]);
    let before = contents(server);
    server.take_oplog();
    let writes = "redis.call('INCR', 'counter') redis.call('SWAPDB', 0, 1) redis.call('FLUSHDB') \
        redis.call('SELECT', 1) redis.call('RPUSH', 'list', 'e')";
    for failing in ["call('GET', 'bad')", "pcall('LRANGE', 'bad-list', 0, -1)"] {
        let reply = call(client, &format!("EVAL 0 | {writes} redis.{failing}"));
        assert!(reply.starts_with("-IOERR"), "{failing}: {reply}");
        assert_eq!(contents(server), before, "{failing}");
    }
    assert_eq!(server.take_oplog().len(), 0);
}

#[test]
fn exec_is_rolled_back_if_a_value_that_it_has_moved_is_unreadable() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    run_all(client, &["SET moved 1"]);
    set_faults(&server, "read-error 100");
    assert_aborted(client, &[&["SET new 1", "MOVE moved 1", "SELECT 1", "INCR moved"]]);
    assert_eq!(call(client, "KEYS *"), r#"["moved"]"#);
}

#[test]
#[ignore = "slow"]
fn a_script_that_exceeds_the_load_limit_is_rolled_back_unless_it_is_replayed() {
    let server =
        start_limited("64mb", &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]);
    let client = &mut server.client();
    fill(&server, "key", 0..KEYS, 0);
    let script = format!(
        "redis.call(ARGV[1]) redis.call('INCR', 'new') local keys = {{}} \
        for i = 1, {KEYS} do keys[i] = 'key:' .. i end \
        redis.call('MGET', unpack(keys)) redis.call('INCR', 'new')"
    );
    for first in ["PING", "DBSIZE"] {
        let reply = call(client, &format!("EVAL 0 {first} | {script}"));
        assert!(reply.starts_with("-OOM the values"), "{first}: {reply}");
        assert_eq!(call(client, "EXISTS new"), ":0", "{first}");
    }
    assert_bounded(&server);
    client.call(&["DEBUG", "REPLICATE", "EVAL", &script, "0", "PING"]);
    run_all(client, &["DEBUG LOADAOF"]);
    assert_eq!(call(client, "GET new"), r#""2""#);
}

#[test]
fn a_rollback_restores_the_function_libraries() {
    let (server, client) = &mut start_with_corrupt_values(&[]);
    let load = |client: &mut Client, name: &str| {
        let code = format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return 1 end)"
        );
        client.call(&["FUNCTION", "LOAD", &code]);
    };
    load(client, "old");
    let before = contents(server);
    for change in ["PING", "FUNCTION DELETE old", "FUNCTION FLUSH"] {
        run_all(client, &["MULTI", change]);
        load(client, "new");
        run_all(client, &["FCALL new 0", "LRANGE bad-list 0 -1"]);
        assert!(call(client, "EXEC").starts_with("-EXECABORT"));
        assert_eq!(contents(server), before, "{change}");
        assert_eq!(
            pipeline(client, &["FCALL old 0", "FCALL new 0"]),
            [":1", "-ERR Function not found"]
        );
    }
}

#[test]
fn a_connection_is_closed_if_the_failed_exec_may_have_changed_it() {
    let (server, _) = &start_with_corrupt_values(&[]);
    let before = contents(server);
    for line in ["CLIENT SETNAME name", "SUBSCRIBE channel", "HELLO 3"] {
        let client = &mut server.client();
        assert_aborted(client, &[WRITES, &[line], FAILING_READS[0]]);
        wait_for_info(server, "pubsub_clients", "0");
        _ = client.send_raw(b"PING\r\n");
        assert!(client.read().is_err(), "{line}");
        assert_eq!(contents(server), before, "{line}");
    }
}

#[test]
fn after_a_rolled_back_flush_blocked_clients_wait_and_caches_are_invalidated() {
    let (server, client) = &mut start_with_corrupt_values(&[]);
    let (blocked, caching) = (&mut server.client(), &mut server.client());
    run_all(caching, &["HELLO 3", "CLIENT TRACKING on", "GET counter"]);
    run_all(blocked, &["SELECT 1"]);
    send_all(blocked, &["BLPOP list 0"]);
    wait_for_info(server, "blocked_clients", "1");
    assert_aborted(client, &[&["SWAPDB 0 1", "FLUSHDB", "SELECT 1"], FAILING_READS[0]]);
    assert!(read(caching).contains("invalidate"));
    run_all(client, &["SELECT 1", "RPUSH list later"]);
    assert_eq!(read(blocked), r#"["list", "later"]"#);
}

#[test]
#[ignore = "slow"]
fn a_snapshot_is_complete_after_a_flush_was_rolled_back_or_committed() {
    for is_committed in [false, true] {
        let (server, client) = &mut start_with_corrupt_values(&[]);
        run_all(client, &["FLUSHALL", "SELECT 1", "DEBUG POPULATE 2000"]);
        // A large set has its own undo log, and is copied incrementally.
        run_all(client, &["EVAL 1 set | for i = 1, 2000 do redis.call('SADD', 'set', i) end"]);
        let digest = call(client, "DEBUG DIGEST");
        // The populated keys are demoted in the background. Their writes must not be lost.
        wait_for_info(server, "tiered_cold_keys", "2001");
        run_all(client, &["CONFIG SET rdb-key-save-delay 100000", "BGSAVE", "SELECT 0"]);
        set_faults(server, "lost-write 100");
        run_all(client, &["SET bad 1"]);
        set_faults(server, "");
        let flush = &[
            "SELECT 1",
            "SET key:1 changed",
            "SPOP set 9",
            "FLUSHDB",
            "SET key:2 new",
            "SELECT 0",
        ];
        let reply = exec(client, &[flush, if is_committed { &[] } else { FAILING_READS[1] }]);
        assert_eq!(reply.starts_with('['), is_committed, "{reply}");
        assert_eq!(info(server, "rdb_bgsave_in_progress"), 1);
        run_all(client, &["CONFIG SET rdb-key-save-delay 0"]);
        wait_for_info(server, "rdb_bgsave_in_progress", "0");
        run_all(client, &["DEBUG RELOAD NOSAVE"]);
        assert_eq!(call(client, "DEBUG DIGEST"), digest);
    }
}

#[test]
fn after_an_irreversible_command_only_the_failed_command_has_no_effect() {
    let (server, client) = &mut start_with_corrupt_values(&[]);
    let before = contents(server);
    assert_aborted(client, &[WRITES, FAILING_READS[0], &["REPLICAOF NO ONE"]]);
    assert_eq!(contents(server), before);
    let reply = exec(client, &[&["INCR counter", "REPLICAOF NO ONE"], FAILING_READS[0]]);
    assert!(reply.starts_with("[:2, +OK, -IOERR"), "{reply}");
    assert_eq!(call(client, "GET counter"), r#""2""#);
}
