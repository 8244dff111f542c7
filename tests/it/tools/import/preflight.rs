//! What the tool finds before it writes.

use serde_json::json;

use super::{
    DEBUG, USER, eval, fail, failed, follow, lost_keys, restrict, spawn_line, succeed, succeeded,
    write,
};
use crate::cluster::nodes::call_node;
use crate::migration::slots::info;
use crate::support::{Server, redis};
use crate::tools::cluster::{address, finish};

#[test]
fn keys_that_cannot_be_copied_are_named_before_any_write() {
    let source = Server::start(&["--rdbcompression", "no"]);
    let target = Server::start(&["--proto-max-bulk-len", "1mb"]);
    write(&source, &["SET app:fine 1", "SET secret 1", "SETRANGE app:long 1100000 x"]);
    // With the selector, the source lists every key, as Redis does.
    for rules in ["resetkeys ~app:*", "resetkeys ~app:* -dump"] {
        restrict(&source, rules);
        source.client().call(&["ACL", "SETUSER", "importer", "(+scan ~*)"]);
        write(&target, &["FLUSHALL"]);
        let report = fail(&target, &source, USER, "2 key(s) cannot be copied exactly");
        assert_eq!(lost_keys(&report), ["app:long", "secret"]);
        assert_eq!(call_node(&target, "DBSIZE"), ":0");
    }
    // The target may have the only usable copy of a key that cannot be read.
    write(&target, &["SET secret kept"]);
    let report = succeed(&target, &source, &format!("{USER} --accept-losses --replace"));
    assert_eq!(lost_keys(&report), ["app:long", "secret"]);
    assert_eq!(call_node(&target, "MGET app:fine secret app:long"), r#"["1", "kept", $-1]"#);
}

#[test]
fn keys_that_a_tsubame_source_hides_from_the_user_are_a_loss() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &["SET app:fine 1", "SET secret 1"]);
    restrict(&source, "resetkeys ~app:*");
    fail(&target, &source, USER, "the source hides 1 key(s)");
    assert_eq!(call_node(&target, "DBSIZE"), ":0");
    write(&target, &["SET secret kept"]);
    succeed(&target, &source, &format!("{USER} --accept-losses --replace"));
    assert_eq!(call_node(&target, "MGET app:fine secret"), r#"["1", "kept"]"#);
}

#[test]
fn loss_that_appears_after_the_preflight_fails_the_import() {
    let source = Server::start(&["--notify-keyspace-events", "EA"]);
    let target = Server::start(&[]);
    restrict(&source, "resetkeys ~app:*");
    let tool = follow(&target, &source, USER);
    write(&source, &["SET secret 1"]);
    failed(finish(tool), "the key \"secret\" in database 0 cannot be copied");
}

#[test]
fn renamed_hpexpiretime_is_not_mistaken_for_a_source_without_field_ttls() {
    let source =
        Server::start_with_file("rename-command HPEXPIRETIME other\nrename-command DUMP \"\"");
    write(&source, &["HSETEX hash EX 999 FIELDS 1 a 1"]);
    let report = fail(&Server::start(&[]), &source, "", "1 key(s) cannot be copied exactly");
    assert_eq!(lost_keys(&report), ["hash"]);
}

#[test]
fn functions_that_cannot_be_read_are_a_loss() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let library = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    source.client().call(&["FUNCTION", "LOAD", library]);
    restrict(&source, "-function");
    fail(&target, &source, USER, "1 function libraries need FUNCTION LIST");
    restrict(&source, "-function +function|dump");
    succeed(&target, &source, USER);
    assert_eq!(call_node(&target, "FCALL seven 0"), ":7");
}

#[test]
#[cfg(target_os = "linux")]
fn clock_of_the_target_that_is_ahead_is_a_loss() {
    let source = Server::start(&[]);
    let mut target = Server::start_with_env(&[], &[crate::support::preload_faults()]);
    std::fs::write(target.dir().join("clock-offset"), "3600000").expect("the directory exists");
    target.restart(&[]);
    write(&source, &["SET key 1 EX 1000"]);
    fail(&target, &source, "", "the clocks differ");
}

#[test]
fn check_estimates_the_memory_and_changes_nothing() {
    let source = Server::start(&[DEBUG, &["--maxmemory-policy", "allkeys-lru"]].concat());
    eval(
        &source,
        "for n = 1, 1000 do redis.call('SETRANGE', 'string:' .. n, 3000, 'x') \
         redis.call('HSET', 'hash:' .. n, 'a', string.rep('x', 1000)) end",
    );
    restrict(&source, "");
    let check = |options: &str| {
        finish(spawn_line(&format!("--check --from {} {options}", address(&source))))
    };
    let report = succeeded(check(USER));
    assert_eq!(report["source"]["product"], "Tsubame");
    assert_eq!(report["data"]["types"]["hash"]["keys"], 1000);
    let policies = json!({ "source": "allkeys-lru", "target": "noeviction" });
    assert_eq!(report["settings"]["different"]["maxmemory-policy"], policies);
    let estimate = report["data"]["memory_bytes"].as_u64().expect("a number");
    assert!((4_000_000..5_000_000).contains(&estimate), "{estimate}");

    let (target, changes) = (Server::start(&[]), info(&source, "rdb_changes_since_last_save"));
    succeeded(check(&format!("{} --follow", address(&target))));
    write(&target, &["CONFIG SET maxmemory 4000000 string-compression no"]);
    succeeded(check(&format!("{} --skip-memory-check", address(&target))));
    failed(check(&address(&target)), "but its maxmemory is 4.0 MB");
    fail(&target, &source, "", "but its maxmemory is 4.0 MB");
    assert_eq!(call_node(&target, "DBSIZE"), ":0");
    assert_eq!(info(&source, "rdb_changes_since_last_save"), changes);
    assert!(call_node(&source, "CONFIG GET notify-keyspace-events").ends_with("\"\"]"));
}

#[test]
fn check_reports_the_acl_users_of_the_source() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &["ACL SETUSER app on >password", "ACL SETUSER jobs"]);
    write(&target, &["ACL SETUSER jobs"]);
    let report = succeeded(finish(spawn_line(&format!("--check --from {}", address(&source)))));
    assert_eq!(report["users"]["names"], json!(["app", "default", "jobs"]));
    assert!(report["warnings"].to_string().contains("app, jobs"), "{report:#}");
    assert_eq!(succeed(&target, &source, "--check")["users"]["missing"], json!(["app"]));
    restrict(&source, "");
    assert_eq!(succeed(&target, &source, &format!("--check {USER}"))["users"]["complete"], false);
}

#[test]
fn keys_must_fit_on_the_device_of_a_tiered_target() {
    let options = "--maxmemory 6mb --tiered-storage-path tier --tiered-storage-size 64mb";
    let (source, target) = (Server::start(&[]), Server::start(&Vec::from_iter(options.split(' '))));
    eval(&source, "for n = 1, 2 do redis.call('SETRANGE', n, 5000000, 'x') end");
    succeed(&target, &source, "--check");
    eval(&source, "for n = 3, 16 do redis.call('SETRANGE', n, 5000000, 'x') end");
    fail(&target, &source, "", "Raise its tiered-storage-size");
    assert_eq!(call_node(&target, "DBSIZE"), ":0");
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn check_accepts_redis_8_8() {
    let source = Server::start_binary(&redis(), &[]);
    let report = succeeded(finish(spawn_line(&format!("--check --from {}", address(&source)))));
    assert_eq!(report["source"]["modules"], json!(["vectorset"]));
    assert_eq!(report["notifications"], "disabled");
}
