//! Tests of function libraries that need several clients or workers, a restart, or a second server.
//!
//! Individual replies are covered by `tests/transcripts/functions.txt`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use tsubame_storage::rdb::{Item, Parser};

use crate::scripting::eval::start;
use crate::support::commands::{assert_replies, call, info, without_script_name};
use crate::support::{Client, Reply, Server, TEST_TIMEOUT, valkey, wait_until};

/// Returns the code of a library with one function of the same name, which writes `value` to its
/// key.
fn library(name: &str, value: &str) -> String {
    format!(
        "#!lua name={name}\nredis.register_function('{name}', function(keys)
            return redis.call('SET', keys[1], '{value}') end)"
    )
}

fn load(client: &mut Client, code: &str) {
    let reply = client.call(&["FUNCTION", "LOAD", "REPLACE", code]);
    assert!(matches!(reply, Reply::Bulk(_)), "{reply}");
}

/// Returns the sorted names of all libraries.
fn libraries(client: &mut Client) -> Vec<String> {
    let Reply::Array(list) = client.call(&["FUNCTION", "LIST"]) else {
        panic!("expected an array")
    };
    let name = |library: &Reply| match library {
        Reply::Array(fields) => fields[1].to_string().replace('"', ""),
        other => panic!("expected a library, got {other}"),
    };
    let mut names: Vec<_> = list.iter().map(name).collect();
    names.sort();
    names
}

fn start_valkey() -> Server {
    Server::start_binary(&valkey(), &["--repl-diskless-sync-delay", "0"])
}

/// A library is replaced repeatedly while clients call its functions on all workers. Every call
/// finds the function and sees one complete version, no older than the last one loaded before the
/// call.
#[test]
fn library_replacement_is_atomic() {
    const VERSIONS: u64 = 300;
    let code = |version: u64| {
        format!(
            "#!lua name=l\nlocal version = {version}
            local function both(keys) return {{version, redis.call('INCR', keys[1])}} end
            redis.register_function('one', function(keys) return {{version, {version}}} end)
            redis.register_function('two', function(keys) both(keys) return {{{version}, version}} end)"
        )
    };
    let server = start("4", &[]);
    load(&mut server.client(), &code(0));
    let (started, done, is_done) = (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        for caller in 0..6 {
            let (server, started, done, is_done) = (&server, &started, &done, &is_done);
            scope.spawn(move || {
                let (mut client, key) = (server.client(), format!("k{caller}"));
                let mut calls = 0;
                while !is_done.load(Ordering::SeqCst) || calls < 100 {
                    calls += 1;
                    let oldest = done.load(Ordering::SeqCst);
                    let name = if calls % 2 == 0 { "one" } else { "two" };
                    let reply = client.call(&["FCALL", name, "1", &key]);
                    let Reply::Array(versions) = &reply else { panic!("{reply}") };
                    let [Reply::Int(a), Reply::Int(b)] = versions[..] else { panic!("{reply}") };
                    let allowed = oldest..=started.load(Ordering::SeqCst);
                    assert!(a == b && allowed.contains(&(a as u64)), "{reply} of {allowed:?}");
                }
            });
        }
        let mut client = server.client();
        for version in 1..=VERSIONS {
            started.store(version, Ordering::SeqCst);
            load(&mut client, &code(version));
            done.store(version, Ordering::SeqCst);
        }
        is_done.store(true, Ordering::SeqCst);
    });
    let mut client = server.client();
    assert_eq!(info(&mut client, "memory", "number_of_functions"), "2");
    assert_eq!(info(&mut client, "memory", "number_of_libraries"), "1");
}

/// Each call is atomic even if the function accesses undeclared keys.
#[test]
fn functions_with_undeclared_keys_are_atomic_across_workers() {
    let server = start("2", &[]);
    load(
        &mut server.client(),
        "#!lua name=l\nredis.register_function('move', function(keys, args)
            redis.call('DECR', keys[1]) redis.call('INCR', args[1]) end)",
    );
    thread::scope(|scope| {
        for caller in 0..4 {
            let server = &server;
            scope.spawn(move || {
                let mut client = server.client();
                for n in 0..300 {
                    let (from, to) = (format!("k{}", (n + caller) % 7), format!("k{}", n % 5));
                    let reply = client.call(&["FCALL", "move", "1", &from, &to]);
                    assert_eq!(reply, Reply::NullBulk);
                    let sum = "local sum = 0 for n = 0, 6 do
                        sum = sum + (redis.call('GET', 'k' .. n) or 0) end return sum";
                    assert_eq!(client.call(&["EVAL", sum, "0"]), Reply::Int(0));
                }
            });
        }
    });
}

#[test]
fn libraries_survive_a_restart() {
    let rdb_options: &[&str] = &[];
    let with_preamble: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
    let with_commands = &[with_preamble, &["--aof-use-rdb-preamble", "no"]].concat();
    for options in [rdb_options, with_preamble, with_commands] {
        let dir_owner = Server::start(&[]);
        let dir = dir_owner.dir().join("files");
        std::fs::create_dir(&dir).expect("the directory should be created");
        let dir_options =
            ["--dir", dir.to_str().expect("valid UTF-8"), "--enable-debug-command", "yes"];
        let options = [&dir_options, options].concat();
        let server = Server::start(&options);
        let client = &mut server.client();
        load(client, &library("a", "old"));
        load(client, &library("b", "b"));
        load(client, &library("a", "new"));
        assert_replies(
            client,
            &[("FUNCTION DELETE b", "+OK"), ("FLUSHALL", "+OK"), ("SAVE", "+OK")],
        );
        assert_replies(
            client,
            &[("DEBUG RELOAD", "+OK"), ("FCALL a 1 k", "+OK"), ("GET k", "\"new\"")],
        );
        if options.contains(&"--appendonly") {
            // Put one library in the base file and one in the incremental file.
            assert!(call(client, "BGREWRITEAOF").starts_with('+'));
            wait_until("the file is rewritten", || {
                info(client, "persistence", "aof_rewrites") != "0"
                    && info(client, "persistence", "aof_rewrite_in_progress") == "0"
                    && info(client, "persistence", "aof_rewrite_scheduled") == "0"
            });
            load(client, &library("c", "c"));
        }
        let before = libraries(client);
        drop(server);
        let restarted = Server::start(&options);
        let client = &mut restarted.client();
        assert_eq!(libraries(client), before, "{options:?}");
        assert_replies(client, &[("FCALL a 1 k", "+OK"), ("GET k", "\"new\"")]);
    }
}

/// Loading without a flush fails on an existing library, unless `MERGE` is given.
#[test]
fn debug_reload_merges_libraries_like_keys() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    load(client, &library("a", "a"));
    let refused = "-ERR Error trying to load the RDB dump, check server logs.";
    assert_replies(client, &[("SAVE", "+OK"), ("DEBUG RELOAD NOSAVE NOFLUSH", refused)]);
    assert_replies(client, &[("FUNCTION DELETE a", "+OK")]);
    load(client, &library("b", "b"));
    assert_replies(client, &[("DEBUG RELOAD NOSAVE NOFLUSH MERGE", "+OK")]);
    assert_eq!(libraries(client), ["a", "b"]);
    assert_replies(client, &[("DEBUG RELOAD NOSAVE", "+OK")]);
    assert_eq!(libraries(client), ["a"]);
}

#[test]
fn library_changes_are_propagated_verbatim() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    server.take_oplog();
    let code = library("a", "a");
    assert_eq!(client.call(&["function", "load", &code]).to_string(), "\"a\"");
    assert!(client.call(&["FUNCTION", "LOAD", &code]).to_string().starts_with("-ERR Library"));
    let Reply::Bulk(payload) = client.call(&["FUNCTION", "DUMP"]) else {
        panic!("expected a payload")
    };
    client.call(&[b"FUNCTION", &b"RESTORE"[..], &payload, b"REPLACE"]);
    assert_replies(
        client,
        &[("MULTI", "+OK"), ("FCALL a 1 k", "+QUEUED"), ("FUNCTION DELETE a", "+QUEUED")],
    );
    assert_replies(client, &[("EXEC", "[+OK, +OK]"), ("FUNCTION FLUSH ASYNC", "+OK")]);
    let args = |args: &[&[u8]]| args.iter().map(|word| word.to_vec()).collect::<Vec<_>>();
    assert_eq!(
        server.take_oplog(),
        [
            args(&[b"SELECT", b"0"]),
            args(&[b"function", b"load", code.as_bytes()]),
            args(&[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"]),
            args(&[b"MULTI"]),
            args(&[b"SET", b"k", b"a"]),
            args(&[b"FUNCTION", b"DELETE", b"a"]),
            args(&[b"EXEC"]),
            args(&[b"FUNCTION", b"FLUSH", b"ASYNC"]),
        ]
    );
}

/// Checks that a replica receives its primary's libraries from the snapshot and follows later
/// changes.
fn check_replica(primary: &Server, replica: &Server) {
    let (mut primary_client, mut replica_client) = (primary.client(), replica.client());
    load(&mut primary_client, &library("a", "a"));
    load(&mut replica_client, &library("old", "old"));
    let port = primary.port.to_string();
    assert_eq!(replica_client.call(&["REPLICAOF", "127.0.0.1", &port]).to_string(), "+OK");
    let mut expect_libraries = |primary_client: &mut Client, names: &[&str]| {
        assert_eq!(libraries(primary_client), names);
        wait_until("the replica has the same libraries", || {
            libraries(&mut replica_client) == names
        });
    };
    expect_libraries(&mut primary_client, &["a"]);
    load(&mut primary_client, &library("b", "b"));
    expect_libraries(&mut primary_client, &["a", "b"]);
    let Reply::Bulk(payload) = primary_client.call(&["FUNCTION", "DUMP"]) else {
        panic!("expected a payload")
    };
    assert_replies(&mut primary_client, &[("FUNCTION DELETE a", "+OK")]);
    expect_libraries(&mut primary_client, &["b"]);
    assert_replies(&mut primary_client, &[("FUNCTION FLUSH", "+OK")]);
    expect_libraries(&mut primary_client, &[]);
    assert_eq!(primary_client.call(&[b"FUNCTION", &b"RESTORE"[..], &payload]).to_string(), "+OK");
    expect_libraries(&mut primary_client, &["a", "b"]);
    assert_replies(&mut primary_client, &[("FCALL a 1 k", "+OK")]);
    wait_until("the function's write is replicated", || {
        call(&mut replica_client, "GET k") == "\"a\""
    });
}

#[test]
fn replicas_have_the_libraries_of_their_primary() {
    let options = &["--repl-diskless-sync-delay", "0"];
    check_replica(&start("2", options), &start("2", options));
}

#[test]
#[ignore = "needs valkey-server"]
fn libraries_are_interchangeable_with_valkey() {
    let options = &["--repl-diskless-sync-delay", "0"];
    check_replica(&start_valkey(), &start("2", options));
    check_replica(&start("2", options), &start_valkey());
    let (valkey, ours) = (start_valkey(), start("2", &[]));
    load(&mut valkey.client(), &library("a", "a"));
    load(&mut valkey.client(), &library("b", &"b".repeat(1000)));
    for (from, to) in [(&valkey, &ours), (&ours, &valkey)] {
        let (from, to) = (&mut from.client(), &mut to.client());
        let Reply::Bulk(payload) = from.call(&["FUNCTION", "DUMP"]) else {
            panic!("expected a payload")
        };
        let reply = to.call(&[b"FUNCTION", &b"RESTORE"[..], &payload, b"FLUSH"]);
        assert_eq!(reply.to_string(), "+OK");
        assert_eq!(libraries(to), ["a", "b"]);
    }
}

/// A long-running function appears in `FUNCTION STATS`. `FUNCTION KILL` stops it, but `SCRIPT KILL`
/// does not.
#[test]
fn a_busy_function_is_shown_and_can_be_killed() {
    let busy =
        "-BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";
    for threads in ["1", "2"] {
        let server = start(threads, &["--busy-reply-threshold", "50"]);
        let (runner, client) = (&mut server.client(), &mut server.client());
        load(
            client,
            "#!lua name=l\nredis.register_function('loop', function() while true do end end)",
        );
        runner.send(&["fcall", "LOOP", "1", "k", "arg"]).expect("the request should be sent");
        wait_until("the function is busy", || call(client, "PING") == busy);
        assert_replies(
            client,
            &[("SCRIPT KILL", busy), ("FCALL loop 0", busy), ("FUNCTION FLUSH", busy)],
        );
        let stats = call(client, "FUNCTION STATS");
        let shown = "[\"running_script\", [\"name\", \"loop\", \"command\", [\"fcall\", \"LOOP\", \"1\", \"k\", \
            \"arg\"], \"duration_ms\", :";
        assert!(stats.starts_with(shown), "{stats}");
        assert_replies(client, &[("FUNCTION KILL", "+OK")]);
        let killed = "-ERR Script killed by user with FUNCTION KILL. script: on @user_function:2.";
        assert_eq!(without_script_name(runner.read().expect("a reply")), killed);
        wait_until("no function is running", || {
            call(client, "FUNCTION STATS").starts_with("[\"running_script\", $-1")
        });
    }
}

/// The declared flags of a script or function decide whether it may run, before it starts.
#[test]
fn declared_flags_replace_the_command_flags() {
    let server = start("2", &[]);
    let client = &mut server.client();
    let register = |name: &str, flags: &str| {
        format!(
            "redis.register_function{{function_name='{name}', flags={{{flags}}},
                callback=function() return 1 end}}\n"
        )
    };
    let (writes, reads) = (register("writes", ""), register("reads", "'no-writes'"));
    let any = register("any", "'no-writes', 'allow-stale'") + &register("oom", "'allow-oom'");
    load(client, &format!("#!lua name=l\n{writes}{reads}{any}"));
    let oom = "-OOM command not allowed when used memory > 'maxmemory'.";
    let read_only = "-READONLY You can't write against a read only replica.";
    let no_replicas = "-NOREPLICAS Not enough good replicas to write.";
    let stale = "-MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
    // The commands that enter and leave a server state, and the expected replies for the four sets
    // of flags below.
    for (begin, end, replies) in [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", [oom, ":1", ":1", ":1"]),
        (
            "CONFIG SET min-replicas-to-write 1",
            "CONFIG SET min-replicas-to-write 0",
            [no_replicas, ":1", ":1", no_replicas],
        ),
        ("REPLICAOF 127.0.0.1 1", "PING", [read_only, ":1", ":1", read_only]),
        (
            "CONFIG SET replica-serve-stale-data no",
            "REPLICAOF NO ONE",
            [read_only, stale, ":1", read_only],
        ),
    ] {
        assert_eq!(call(client, begin), "+OK");
        let flags = ["", " flags=no-writes", " flags=no-writes,allow-stale", " flags=allow-oom"];
        for ((name, flags), expected) in
            ["writes", "reads", "any", "oom"].iter().zip(flags).zip(replies)
        {
            let script = format!("#!lua{flags}\nreturn 1");
            assert_eq!(client.call(&["FCALL", name, "0"]).to_string(), expected, "{begin}: {name}");
            assert_eq!(client.call(&["EVAL", &script, "0"]).to_string(), expected, "{begin}");
            assert_replies(client, &[("MULTI", "+OK")]);
            let queued = client.call(&["FCALL", name, "0"]).to_string();
            assert_eq!(queued, if expected == ":1" { "+QUEUED" } else { expected });
            assert_replies(client, &[("DISCARD", "+OK")]);
        }
        assert!(call(client, end).starts_with('+'));
    }
}

/// The commands of a script without flags are checked individually.
#[test]
fn script_cannot_write_on_a_read_only_replica() {
    let server = start("2", &[]);
    let client = &mut server.client();
    assert_replies(client, &[("SET k v", "+OK"), ("REPLICAOF 127.0.0.1 1", "+OK")]);
    let eval = |client: &mut Client, script: &str| client.call(&["EVAL", script, "0"]).to_string();
    let read_only =
        "-READONLY You can't write against a read only replica. script: on @user_script:1.";
    assert_eq!(without_script_name(eval(client, "return redis.call('SET', 'k', 'w')")), read_only);
    assert_eq!(eval(client, "return redis.call('GET', 'k')"), "\"v\"");
    assert_replies(client, &[("REPLICAOF NO ONE", "+OK"), ("GET k", "\"v\"")]);
}

/// `redis-cli --functions-rdb` gets a valid RDB file that has the libraries and no keys.
#[test]
fn snapshot_can_be_filtered_to_functions_only() {
    let server = start("2", &[]);
    let client = &mut server.client();
    load(client, &library("a", "a"));
    let refused = "-ERR Unsupported rdb-filter-only option: keys";
    assert_replies(client, &[("SET k v", "+OK"), ("REPLCONF rdb-filter-only keys", refused)]);
    let mut stream = TcpStream::connect(("127.0.0.1", server.port))
        .expect("the server should accept the connection");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout can be set");
    let request = b"REPLCONF rdb-only 1 rdb-filter-only functions\r\nSYNC\r\n";
    stream.write_all(request).expect("the request should be sent");
    let mut stream = BufReader::new(stream);
    let mut lines = [String::new(), String::new()];
    lines.iter_mut().for_each(|line| _ = stream.read_line(line).expect("a line"));
    assert!(lines[0] == "+OK\r\n" && lines[1].starts_with('$'), "{lines:?}");
    let mut file = Parser::new(stream);
    match file.next() {
        Ok(Item::Function(code)) => assert_eq!(code, library("a", "a").into_bytes()),
        other => panic!("{other:?}"),
    }
    assert!(matches!(file.next(), Ok(Item::End)));
}

/// `redis-cli --replica` requests only the stream of subsequent writes, without the data set.
#[test]
fn replication_stream_can_be_requested_without_data() {
    let server = start("2", &[]);
    let client = &mut server.client();
    assert_replies(client, &[("SET before 1", "+OK")]);
    let mut stream = TcpStream::connect(("127.0.0.1", server.port))
        .expect("the server should accept the connection");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout can be set");
    let request = b"REPLCONF capa eof\r\nREPLCONF rdb-filter-only \"\"\r\nSYNC\r\n";
    stream.write_all(request).expect("the request should be sent");
    let mut lines = BufReader::new(stream.try_clone().expect("the socket should be cloned"));
    let mut mark = String::new();
    while !mark.starts_with("$EOF:") {
        mark.clear();
        lines.read_line(&mut mark).expect("a line");
    }
    let mark = mark["$EOF:".len()..].trim_end().as_bytes();
    let mut snapshot = Vec::new();
    while !snapshot.ends_with(mark) {
        let part = lines.fill_buf().expect("the snapshot should continue").to_vec();
        lines.consume(part.len());
        snapshot.extend(part);
    }
    assert!(!snapshot.windows(6).any(|part| part == b"before"));
    stream.write_all(b"REPLCONF ACK 0\r\n").expect("the request should be sent");
    wait_until("the replica is online", || {
        client.call(&["INFO", "replication"]).to_string().contains("state=online")
    });
    assert_replies(client, &[("SET after 1", "+OK")]);
    let mut line = String::new();
    while line.trim_end() != "after" {
        line.clear();
        assert_ne!(lines.read_line(&mut line).expect("the replication stream should continue"), 0);
    }
}
