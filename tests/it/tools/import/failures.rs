//! Imports during which a server fails or the tool is interrupted.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command};
use std::slice::from_ref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, kill_process};

use super::{
    DEBUG, USER, digests, eval, expect_prompt, fail, failed, follow, restrict, spawn, spawn_line,
    spawn_with, start_cluster, succeed, succeeded, write,
};
use crate::backup::Storage;
use crate::cluster::nodes::{call_node, node_text};
use crate::memory::database_limits::{connect, set_limits};
use crate::migration::slots::{info, ok};
use crate::support::commands::call;
use crate::support::{Client, Reply, Server, UNCOMPRESSED, wait_until};
use crate::tools::cluster::{self, address, finish, start_nodes, terminate};

fn pause(target: &Server) {
    ok(target, "CLIENT PAUSE 600000 WRITE");
}

fn wait_for_paused_write(target: &Server) {
    wait_until("a write of the tool is paused", || {
        !node_text(target, "INFO clients").contains("blocked_clients:0")
    });
}

/// Restarts the source while the tool waits for the paused target, so that later batches are read
/// from the new process.
#[track_caller]
fn check_restart_between_batches(tool: Child, source: &mut Server, target: &Server) {
    wait_for_paused_write(target);
    source.kill();
    source.start_again(&[]);
    ok(target, "CLIENT UNPAUSE");
    failed(finish(tool), "has restarted");
}

#[test]
fn source_that_restarted_with_an_old_snapshot_is_not_copied() {
    let (mut source, target) = (Server::start(&[]), Server::start(&[]));
    // The tool reads two of these three batches before the first write ends.
    let set_all =
        |value| (0..2500).fold("MSET".to_owned(), |line, n| format!("{line} {n} {value}"));
    write(&source, &[&set_all("old"), "SAVE", &set_all("new")]);
    pause(&target);
    check_restart_between_batches(spawn(&target, &source, ""), &mut source, &target);
    let values =
        call_node(&target, &(0..2500).fold("MGET".to_owned(), |it, n| format!("{it} {n}")));
    assert!(values.contains("new") && !values.contains("old"));
}

#[test]
fn changed_keys_are_not_deleted_after_the_source_restarted_empty() {
    let (mut source, target) = (Server::start(&[]), Server::start(DEBUG));
    // The tool receives all changes together, and copies one batch for each database.
    let set_all = "MULTI,SET key 1,SELECT 1,SET key 1,SELECT 2,SET key 1,EXEC";
    let set_all: Vec<&str> = set_all.split(',').collect();
    write(&source, &set_all);
    let tool = follow(&target, &source, "");
    let digest = call_node(&target, "DEBUG DIGEST");
    pause(&target);
    write(&source, &set_all);
    check_restart_between_batches(tool, &mut source, &target);
    assert_eq!(call_node(&target, "DEBUG DIGEST"), digest);
}

#[test]
fn failover_of_the_source_fails_the_import() {
    let (source, other, target) = (Server::start(&[]), Server::start(&[]), Server::start(&[]));
    write(&source, &["SET key 1"]);
    let tool = follow(&target, &source, "");
    write(&source, &[&format!("REPLICAOF 127.0.0.1 {}", other.port)]);
    failed(finish(tool), "is not a primary");
    assert_eq!(call_node(&target, "GET key"), "\"1\"");
}

#[test]
#[ignore = "slow"]
fn import_continues_with_replace_after_the_source_has_resharded() {
    let ([first], [second], target) = (start_cluster(), start_nodes(), Server::start(DEBUG));
    (0..100).for_each(|n| ok(&first, &format!("SET key:{n} {n}")));
    let tool = follow(&target, &first, "");
    cluster::succeed(&format!("add-node {} {}", address(&first), address(&second)));
    failed(finish(tool), "moved slots");
    assert_eq!(call_node(&target, "DBSIZE"), ":100");
    assert_eq!(succeed(&target, &first, "--replace")["import"]["verified_keys"], 100);
    assert_eq!(digests(from_ref(&target), "0"), digests(&[first, second], "0"));
}

#[test]
fn second_run_repairs_what_an_interrupted_one_has_left() {
    let (source, target) = (Server::start(DEBUG), Server::start(DEBUG));
    write(&source, &["RPUSH partial a b c", "SET ttl 1 EX 999", "SET type 1", "SADD same a b"]);
    restrict(&source, "-dump");
    pause(&target);
    let tool = spawn(&target, &source, "");
    wait_for_paused_write(&target);
    failed(terminate(tool), "interrupted");
    wait_until("the tool is disconnected", || info(&target, "blocked_clients") == 0);
    ok(&target, "CLIENT UNPAUSE");
    for options in ["--replace".to_owned(), format!("--replace {USER}")] {
        write(&target, &["FLUSHALL", "RPUSH partial a b", "SET ttl 1 EX 998", "SADD type 1"]);
        write(&target, &["SADD same b a", "SET extra 1", "SELECT 3", "SET extra 1"]);
        let changes = info(&target, "rdb_changes_since_last_save");
        succeed(&target, &source, &options);
        for line in ["DEBUG DIGEST", "PEXPIRETIME ttl"] {
            assert_eq!(call_node(&target, line), call_node(&source, line), "{options}: {line}");
        }
        let repaired = info(&target, "rdb_changes_since_last_save");
        succeed(&target, &source, &options);
        // The only write of a run that finds no difference is FUNCTION RESTORE.
        assert!(info(&target, "rdb_changes_since_last_save") <= repaired + 1 && repaired > changes);
    }
}

#[test]
fn replace_empties_a_database_that_the_source_lacks() {
    let (standalone, [cluster]) = (Server::start(&["--databases", "2"]), start_cluster());
    let target = Server::start(&[]);
    for source in [&standalone, &cluster] {
        write(source, &["SET key 1"]);
        write(&target, &["SELECT 5", "SET extra 1"]);
        assert_eq!(succeed(&target, source, "--replace")["import"]["keys"], 1);
    }
    // This source may have keys in the database that it denies.
    restrict(&standalone, "-select");
    write(&target, &["SELECT 1", "SET extra 1"]);
    fail(&target, &standalone, &format!("--replace {USER}"), "cannot use database 1");
}

#[test]
fn data_of_another_client_of_the_target_is_kept() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let load = |server: &Server, result| {
        let code =
            format!("#!lua name=l\nredis.register_function('f', function() return {result} end)");
        assert_eq!(
            server.client().call(&["FUNCTION", "LOAD", "REPLACE", &code]).to_string(),
            "\"l\""
        );
    };
    write(&source, &["SET a 1"]);
    load(&source, 1);
    load(&target, 2);
    fail(&target, &source, "", "another version of the library l");
    load(&target, 1);
    let tool = follow(&target, &source, "");
    write(&target, &["SET own 1"]);
    failed(terminate(tool), "another client has run 'set'");
    assert_eq!(call_node(&target, "EXISTS own"), ":1");
}

#[test]
fn another_client_that_uses_the_commands_of_the_tool_is_detected() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &["SET a 1"]);
    let Reply::Bulk(payload) = source.client().call(&["DUMP", "a"]) else { panic!("a exists") };
    let commands: [&[&[u8]]; 3] = [
        &[b"restore", b"own", b"0", &payload],
        &[b"unlink", b"a"],
        &[b"pexpireat", b"a", b"4102444800000"],
    ];
    for command in commands {
        write(&target, &["FLUSHALL"]);
        let tool = follow(&target, &source, "");
        target.client().call(command);
        failed(terminate(tool), &format!("another client has run '{}'", command[0].escape_ascii()));
    }
}

/// The target runs the tool's first `RESTORE`, but its reply is lost.
#[test]
fn repeated_write_of_the_tool_is_not_mistaken_for_another_client() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &["MSET a 1 b 2"]);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (proxy, port) = (listener.local_addr().expect("an address"), target.port);
    let has_failed = Arc::new(AtomicBool::new(false));
    std::thread::spawn(move || {
        for mut client in listener.incoming().map_while(Result::ok) {
            let mut server = TcpStream::connect(("127.0.0.1", port)).expect("the target listens");
            let [mut requests, mut output] =
                [&client, &server].map(|it| it.try_clone().expect("a descriptor"));
            std::thread::spawn(move || io::copy(&mut requests, &mut output));
            let has_failed = has_failed.clone();
            std::thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(len @ 1..) = server.read(&mut buffer) {
                    let is_lost = buffer[..len] == *b"+OK\r\n+OK\r\n"
                        && call(&mut Client::connect(port).expect("it listens"), "DBSIZE") == ":2"
                        && !has_failed.swap(true, Ordering::Relaxed);
                    if is_lost || client.write_all(&buffer[..len]).is_err() {
                        break;
                    }
                }
                client.shutdown(Shutdown::Both)
            });
        }
    });
    succeeded(finish(spawn_line(&format!("{proxy} --from {}", address(&source)))));
    assert!(node_text(&target, "INFO commandstats").contains("cmdstat_restore:calls=4"));
}

fn signal(tool: &Child, signal: Signal) {
    let pid = Pid::from_raw(tool.id() as i32).expect("a process ID");
    kill_process(pid, signal).expect("the signal is sent");
}

#[track_caller]
fn assert_aborted(tool: Child, source: &Server) {
    failed(finish(tool), "interrupted");
    assert!(call_node(source, "CONFIG GET notify-keyspace-events").ends_with("\"\"]"));
}

/// Starts `--follow` with the disposition of SIGHUP and SIGQUIT that `env_option` selects.
#[cfg(target_os = "linux")]
fn follow_with_signals(target: &Server, source: &Server, env_option: &str) -> Child {
    let mut command = Command::new("env");
    command.arg(format!("{env_option}=HUP,QUIT")).arg(Server::binary());
    let line = format!("{} --from {} --follow", address(target), address(source));
    let mut tool = spawn_with(command, &line);
    expect_prompt(&mut tool, "in sync");
    tool
}

#[test]
#[cfg(target_os = "linux")]
fn hangup_and_quit_abort_the_import_unless_they_are_ignored() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    for number in [Signal::HUP, Signal::QUIT] {
        let tool = follow_with_signals(&target, &source, "--default-signal");
        signal(&tool, number);
        assert_aborted(tool, &source);
    }
    let tool = follow_with_signals(&target, &source, "--ignore-signal");
    signal(&tool, Signal::HUP);
    succeeded(terminate(tool));
}

#[test]
fn second_signal_aborts_while_the_target_hangs() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let mut tool = follow(&target, &source, "");
    pause(&target);
    write(&source, &["SET key 1"]);
    wait_for_paused_write(&target);
    wait_until("the tool exits", || {
        signal(&tool, Signal::INT);
        tool.try_wait().expect("a status").is_some()
    });
    assert_aborted(tool, &source);
}

/// The target is empty when the pass starts, so only the number of keys reveals the write.
#[test]
fn key_that_is_added_to_the_target_behind_the_pass_causes_another_one() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &["SET key 1"]);
    pause(&target);
    let tool = spawn(&target, &source, "--replace");
    wait_for_paused_write(&target);
    let mut writer = target.client();
    writer.send(&["SET", "extra", "1"]).expect("the target reads");
    wait_until("both writes are paused", || info(&target, "blocked_clients") == 2);
    ok(&target, "CLIENT UNPAUSE");
    assert_eq!(succeeded(finish(tool))["import"]["keys"], 1);
}

#[test]
fn url_is_refused_without_its_password() {
    let report = failed(finish(spawn_line("--check --from redis://u:secret@localhost:1")), "URL");
    assert!(!report.to_string().contains("secret"), "{report:#}");
}

/// A TTL that was read before the pause would be too long, and would revive `brief`.
#[test]
fn slow_target_changes_no_expiry_time() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    write(&source, &["SET long 1 EX 999", "SET brief 1 PX 1500", "SET lasting 1"]);
    pause(&target);
    let tool = spawn(&target, &source, "");
    wait_for_paused_write(&target);
    wait_until("the key expires", || call_node(&source, "EXISTS brief") == ":0");
    ok(&target, "CLIENT UNPAUSE");
    succeeded(finish(tool));
    for line in ["PEXPIRETIME long", "EXISTS brief"] {
        assert_eq!(call_node(&target, line), call_node(&source, line), "{line}");
    }
}

#[test]
fn only_a_cache_may_evict_imported_keys() {
    let source = Server::start(&[]);
    write(&source, &["SET job 1"]);
    eval(
        &source,
        "redis.call('SELECT', 1) for n = 1, 1000 do \
        redis.call('SETEX', n, 999, ('x'):rep(16000)) redis.call('RPUSH', 'large', ('x'):rep(8500)) \
        if n <= 20 then redis.call('BLESS', 'SET', n, 'NO-EVICT') end end",
    );
    let target = Server::start(&[UNCOMPRESSED, &["--maxmemory-policy", "allkeys-random"]].concat());
    let cache = &mut connect(&target, 1);
    ok(&target, &format!("CONFIG SET maxmemory {}", info(&target, "used_memory") + 15_000_000));
    ok(&source, "SAVE");
    let file = source.dir().join("dump.rdb");
    let restore = format!("restore {} --to {}", file.display(), address(&target));
    for (quota, restores) in [("3mb", false), ("3mb", true), ("0", false), ("0", true)] {
        set_limits(cache, &format!("0 evict none, 1 evict all maxmemory {quota}"));
        let report = if restores {
            Storage::directory().succeed(&restore)
        } else {
            succeed(&target, &source, "")
        };
        assert!(report["warnings"].to_string().contains("database 1 has evicted"), "{report:#}");
        assert_eq!(
            (info(&target, "blessed_keys"), call_node(&target, "DBSIZE")),
            (20, ":1".into())
        );
        // No part of a value remains.
        assert!(matches!(call(cache, "LLEN large").as_str(), ":0" | ":1000"));
        write(&target, &["FLUSHALL SYNC"]);
    }
    ok(&target, "CONFIG SET maxmemory 0");
    set_limits(cache, "0 evict all, 1 evict volatile maxmemory 12mb");
    fail(&target, &source, "", "has evicted keys");
}

#[test]
fn target_without_the_protection_or_the_feeds_of_the_source_needs_force() {
    for (setting, cause) in [
        (["--database-limits", "0 evict none"], "lacks the protection (noeviction) of database 0"),
        (["--change-feed", "log match=other"], "lacks the change feed"),
    ] {
        let source = Server::start(&setting);
        let target = Server::start(&["--maxmemory-policy", "allkeys-lru"]);
        ok(&source, "SET job payload");
        restrict(&source, "");
        fail(&target, &source, "", cause);
        fail(&target, &source, USER, cause);
        assert_eq!(call_node(&target, "DBSIZE"), ":0");
        succeed(&target, &source, "--force");
        assert_eq!(call_node(&target, "EXISTS job"), ":1");
    }
}

#[test]
fn target_that_fills_up_fails_the_import() {
    for (policy, cause) in [("noeviction", "OOM"), ("allkeys-random", "has evicted keys")] {
        let (source, target) = (Server::start(&[]), Server::start(&["--maxmemory-policy", policy]));
        let tool = follow(&target, &source, "");
        ok(&target, &format!("CONFIG SET maxmemory {}", info(&target, "used_memory") + 500_000));
        eval(&source, "for n = 1, 400 do redis.call('SETRANGE', n, 20000, 'x') end");
        failed(finish(tool), cause);
    }
}
