//! Changes of the source during an import.

use std::slice::from_ref;

use serde_json::Value;

use super::{
    DEBUG, USER, digests, eval, expect_prompt, fail, failed, follow, lost_keys, restrict, spawn,
    start_cluster, succeeded, write,
};
use crate::cluster::nodes::call_node;
use crate::migration::slots::run;
use crate::support::{Server, redis, valkey, wait_until};
use crate::tools::cluster::{finish, terminate};

#[test]
#[ignore = "slow"]
fn changes_that_have_no_notification_or_span_slots_are_copied() {
    let mut source = [Server::start(&["--enable-debug-command", "yes"])];
    let target: [Server; 2] = start_cluster();
    let mut writer = source[0].client();
    let mut write = |lines: &[&str]| lines.iter().for_each(|line| _ = run(&mut writer, line));
    write(&[
        "DEBUG POPULATE 600",
        "SADD set a b",
        "HSET hash a 1",
        "ZADD zset 1 a",
        "RPUSH list a",
    ]);
    write(&["SET ttl 1 EX 1000", "XADD stream 1-1 a 1", "XGROUP CREATE stream group 0"]);
    write(&["XGROUP CREATECONSUMER stream group reader", "SELECT 1", "SET old 1", "SELECT 0"]);
    let follow = |options: &str| follow(&target[0], &source[0], options);
    let assert_equal = |report: Value| {
        assert!(report["error"].is_null(), "{report:#}");
        ["0", "1"].iter().for_each(|db| assert_eq!(digests(&target, db), digests(&source, db)));
    };

    let tool = follow("--quick-finish");
    write(&["RENAME key:1 renamed", "SUNIONSTORE union set", "DEL key:2 key:3", "PERSIST ttl"]);
    write(&["XREADGROUP GROUP group reader STREAMS stream >", "MOVE key:4 1"]);
    assert_equal(terminate(tool));
    let pending = |node: &Server| call_node(node, "XPENDING stream group");
    assert!(target.iter().any(|node| pending(node) == pending(&source[0])));
    assert!(call_node(&source[0], "CONFIG GET notify-keyspace-events").ends_with("\"\"]"));

    fail(&target[0], &source[0], "", "--replace");
    write(&["DEL key:5", "SET key:6 changed"]);
    let tool = follow("--replace --quick-finish");
    write(&["SELECT 1", "FLUSHDB", "SELECT 0"]);
    assert_equal(terminate(tool));

    // These types have no keyspace events.
    write(&["VADD vectors VALUES 2 1 0 a", "BF.ADD filter a"]);
    for silent_write in ["VADD vectors VALUES 2 0 1 b", "BF.ADD filter b"] {
        let tool = follow("--replace --quick-finish");
        write(&[silent_write]);
        assert_equal(terminate(tool));
    }

    // These commands change a key for which they emit no event.
    write(&[
        "TS.CREATE {t}sums",
        "TS.ADD {t}raw 1 1",
        "TS.CREATERULE {t}raw {t}sums AGGREGATION sum 10",
    ]);
    write(&["TS.MADD {t}raw 2 1 {t}raw 15 1 {t}raw 25 1"]);
    let tool = follow("--replace --quick-finish");
    write(&["TS.DEL {t}raw 0 5", "XCFGSET stream IDMP-DURATION 77"]);
    let report = terminate(tool);
    assert_eq!(report["quick_finish"], true, "{report:#}");
    assert_equal(report);
    assert!(target.iter().any(|node| call_node(node, "XINFO STREAM stream").contains(":77")));

    // A rule between two slots has no effect in a cluster.
    let tool = follow("--replace --quick-finish");
    write(&["TS.CREATE other", "TS.CREATERULE {t}raw other AGGREGATION sum 10"]);
    failed(terminate(tool), "cannot be copied exactly: a compaction rule between two slots");
    write(&["TS.DELETERULE {t}raw other"]);

    // A deleted series no longer names the destination that it has changed. Renaming both ends of a
    // rule can move them to different slots.
    write(&["TS.CREATE {u}a", "TS.CREATE {u}b", "TS.CREATERULE {u}a {u}b AGGREGATION sum 10"]);
    let tool = follow("--replace --quick-finish --accept-losses");
    write(&[
        "MULTI",
        "TS.DEL {t}raw 10 19",
        "DEL {t}raw",
        "EXEC",
        "RENAME {u}a a",
        "RENAME {u}b b",
    ]);
    let report = terminate(tool);
    assert_eq!(lost_keys(&report), ["a", "b"]);
    assert_equal(report);
    write(&["DEL a b"]);

    // Only the second verification finds changes that were made without notifications.
    write(&["HEXPIRE hash 1000 FIELDS 1 a"]);
    let tool = follow("--replace");
    write(&["CONFIG SET notify-keyspace-events K", "HPERSIST hash FIELDS 1 a", "DEL key:7"]);
    write(&["CONFIG SET notify-keyspace-events EA"]);
    assert_equal(terminate(tool));
    assert!(target.iter().any(|node| call_node(node, "HTTL hash FIELDS 1 a") == "[:-1]"));

    let mut tool = spawn(&target[0], &source[0], "--replace");
    while tool.try_wait().expect("a status").is_none() {
        write(&["INCR counter"]);
    }
    assert!(finish(tool)["error"].as_str().is_some_and(|it| it.contains("still receiving")));
    write(&["SELECT 2", "SET beyond 1"]);
    fail(&target[0], &source[0], "--replace", "cannot use database 2");
    write(&["DEL beyond"]);

    // The target has the only copy after the source has restarted empty.
    let tool = follow("--replace");
    let copy = digests(&target, "0");
    source[0].kill();
    source[0].start_again(&[]);
    assert!(finish(tool)["error"].is_string());
    fail(&target[0], &source[0], "--replace", "the source is empty");
    assert_eq!(digests(&target, "0"), copy);
}

/// `source` sends the notifications of `flags`, and does not show that.
fn check_following_without_config(source: &Server, flags: &str) {
    let target = Server::start(DEBUG);
    restrict(source, "");
    write(
        source,
        &["FLUSHALL", &format!("CONFIG SET notify-keyspace-events {flags}"), "SET old 1"],
    );
    let tool = follow(&target, source, &format!("{USER} --quick-finish"));
    write(source, &["DEL old", "HSET hash a 1", "SET a:b__:c 1"]);
    wait_until("the change arrives", || call_node(&target, "GET a:b__:c") == "\"1\"");
    let report = succeeded(terminate(tool));
    // Without an event of a hash, the tool cannot know whether such events are enabled.
    assert_eq!(report["quick_finish"], flags.contains('A'), "{report:#}");
    assert_eq!(digests(from_ref(&target), "0"), digests(from_ref(source), "0"));
}

fn check_source_without_notifications(source: &Server) {
    let target = Server::start(DEBUG);
    write(source, &["FLUSHALL", "CONFIG SET notify-keyspace-events Ex", "SET old 1"]);
    restrict(source, "+config|get");
    fail(&target, source, &format!("{USER} --follow"), "cannot follow changes");
    assert_eq!(call_node(&target, "DBSIZE"), ":0");
    restrict(source, "");
    let mut tool = follow(&target, source, &format!("{USER} --quick-finish"));
    write(source, &["RENAME old new"]);
    expect_prompt(&mut tool, "cannot follow");
    succeeded(terminate(tool));
    assert_eq!(digests(from_ref(&target), "0"), digests(from_ref(source), "0"));
}

fn check_all_notification_settings(source: &Server) {
    ["EA", "KA", "Eg$"].iter().for_each(|flags| check_following_without_config(source, flags));
    check_source_without_notifications(source);
}

#[test]
fn keyspace_events_are_followed_without_config() {
    check_following_without_config(&Server::start(DEBUG), "KA");
}

#[test]
fn quick_finish_verifies_all_keys_if_a_class_of_events_is_unproven() {
    check_following_without_config(&Server::start(DEBUG), "Eg$");
}

/// `SWAPDB` sends no notification and keeps the number of keys.
#[test]
fn quick_finish_verifies_all_keys_after_the_statistics_were_reset() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &["SET key 0", "SELECT 1", "SET key 1", "CONFIG RESETSTAT"]);
    let tool = follow(&target, &source, "--quick-finish");
    write(&source, &["SWAPDB 0 1", "CONFIG RESETSTAT"]);
    assert_eq!(succeeded(terminate(tool))["quick_finish"], false);
    assert_eq!(call_node(&target, "GET key"), "\"1\"");
}

#[test]
fn tool_says_that_it_cannot_follow_a_source_without_notifications() {
    check_source_without_notifications(&Server::start(DEBUG));
}

#[test]
#[ignore = "needs valkey-server"]
fn valkey_is_followed_without_config() {
    check_all_notification_settings(&Server::start_binary(&valkey(), DEBUG));
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_8_8_is_followed_without_config() {
    check_all_notification_settings(&Server::start_binary(&redis(), DEBUG));
}

/// Each key changes its type, grows, shrinks or expires while the tool reads it in several pages.
#[test]
#[ignore = "slow"]
fn keys_that_change_while_they_are_exported_do_not_fail_the_import() {
    let (source, target) = (Server::start(DEBUG), Server::start(DEBUG));
    write(&source, &["CONFIG SET notify-keyspace-events EA"]);
    restrict(&source, "-dump");
    let change = |round: usize| {
        let script = format!(
            "local kinds = {{'SADD', 'RPUSH'}} redis.call('DEL', 'key', 'hash') for n = 1, 200 do \
             redis.call(kinds[{round} % 2 + 1], 'key', 'e' .. n) \
             redis.call('HSET', 'hash', n + {round}, n) \
             redis.call('HPEXPIRE', 'hash', n % 50 + 1, 'FIELDS', 1, n + {round}) end \
             redis.call('HSET', 'hash', 'round', {round}) redis.call('SET', 'brief', 1, 'PX', 3) \
             redis.call('SET', 'round', {round})"
        );
        eval(&source, &script);
    };
    change(0);
    let tool = follow(&target, &source, USER);
    (1..=40).for_each(change);
    wait_until("the fields expire", || call_node(&source, "HKEYS hash") == "[\"round\"]");
    succeeded(terminate(tool));
    for line in ["GET round", "HGETALL hash", "DEBUG DIGEST-VALUE key", "EXISTS brief"] {
        assert_eq!(call_node(&target, line), call_node(&source, line), "{line}");
    }
}
