//! Libraries of functions on a real server: what needs several clients or cores, a restart, or another server.
//!
//! Single replies are covered by `tests/transcripts/functions.txt`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use tsubame::rdb::{Item, Parser};

use crate::scripting::start;
use crate::suite_faults::{call, info, play};
use crate::support::{Client, PATIENCE, Reply, Server, wait_until};

/// A library of one function of the same name, which writes `value` to its key.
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

/// The names of all libraries.
fn libraries(client: &mut Client) -> Vec<String> {
    let Reply::Array(list) = client.call(&["FUNCTION", "LIST"]) else { panic!("a list") };
    let name = |library: &Reply| match library {
        Reply::Array(fields) => fields[1].to_string().replace('"', ""),
        other => panic!("{other} is no library"),
    };
    let mut names: Vec<_> = list.iter().map(name).collect();
    names.sort();
    names
}

fn reference() -> Server {
    let path = std::env::var_os("TSUBAME_REFERENCE").expect("TSUBAME_REFERENCE names a Valkey");
    Server::start_binary(&PathBuf::from(path), &["--repl-diskless-sync-delay", "0"])
}

/// A library is replaced again and again while others call its functions on all cores. Whoever calls gets one version
/// as a whole, none that is older than what was there before, and never nothing.
#[test]
fn nobody_sees_half_a_library_or_an_old_one() {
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
    let (begun, done, is_over) = (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        for caller in 0..6 {
            let (server, begun, done, is_over) = (&server, &begun, &done, &is_over);
            scope.spawn(move || {
                let (mut client, key) = (server.client(), format!("k{caller}"));
                let mut calls = 0;
                while !is_over.load(Ordering::SeqCst) || calls < 100 {
                    calls += 1;
                    let oldest = done.load(Ordering::SeqCst);
                    let name = if calls % 2 == 0 { "one" } else { "two" };
                    let reply = client.call(&["FCALL", name, "1", &key]);
                    let Reply::Array(versions) = &reply else { panic!("{reply}") };
                    let [Reply::Int(a), Reply::Int(b)] = versions[..] else { panic!("{reply}") };
                    let allowed = oldest..=begun.load(Ordering::SeqCst);
                    assert!(a == b && allowed.contains(&(a as u64)), "{reply} of {allowed:?}");
                }
            });
        }
        let mut client = server.client();
        for version in 1..=VERSIONS {
            begun.store(version, Ordering::SeqCst);
            load(&mut client, &code(version));
            done.store(version, Ordering::SeqCst);
        }
        is_over.store(true, Ordering::SeqCst);
    });
    let mut client = server.client();
    assert_eq!(info(&mut client, "memory", "number_of_functions"), "2");
    assert_eq!(info(&mut client, "memory", "number_of_libraries"), "1");
}

/// Functions take keys that they did not declare, and each call is one step all the same.
#[test]
fn functions_with_undeclared_keys_are_atomic_on_several_cores() {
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
fn libraries_outlive_the_process() {
    let rdb_options: &[&str] = &[];
    let with_preamble: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
    let with_commands = &[with_preamble, &["--aof-use-rdb-preamble", "no"]].concat();
    for options in [rdb_options, with_preamble, with_commands] {
        let home = Server::start(&[]);
        let folder = home.folder().join("files");
        std::fs::create_dir(&folder).expect("the folder is the test's");
        let dir = ["--dir", folder.to_str().expect("text"), "--enable-debug-command", "yes"];
        let options = [&dir, options].concat();
        let server = Server::start(&options);
        let client = &mut server.client();
        load(client, &library("a", "old"));
        load(client, &library("b", "b"));
        load(client, &library("a", "new"));
        play(client, &[("FUNCTION DELETE b", "+OK"), ("FLUSHALL", "+OK"), ("SAVE", "+OK")]);
        play(client, &[("DEBUG RELOAD", "+OK"), ("FCALL a 1 k", "+OK"), ("GET k", "\"new\"")]);
        if options.contains(&"--appendonly") {
            // One half in the base, and one behind it.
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
        let again = Server::start(&options);
        let client = &mut again.client();
        assert_eq!(libraries(client), before, "{options:?}");
        play(client, &[("FCALL a 1 k", "+OK"), ("GET k", "\"new\"")]);
    }
}

/// What comes among the data that are there may not be there already, unless it is to be merged.
#[test]
fn reloaded_libraries_are_joined_like_keys() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    load(client, &library("a", "a"));
    let refused = "-ERR Error trying to load the RDB dump, check server logs.";
    play(client, &[("SAVE", "+OK"), ("DEBUG RELOAD NOSAVE NOFLUSH", refused)]);
    play(client, &[("FUNCTION DELETE a", "+OK")]);
    load(client, &library("b", "b"));
    play(client, &[("DEBUG RELOAD NOSAVE NOFLUSH MERGE", "+OK")]);
    assert_eq!(libraries(client), ["a", "b"]);
    play(client, &[("DEBUG RELOAD NOSAVE", "+OK")]);
    assert_eq!(libraries(client), ["a"]);
}

#[test]
fn changes_of_libraries_travel_as_they_came() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    server.logged();
    let code = library("a", "a");
    assert_eq!(client.call(&["function", "load", &code]).to_string(), "\"a\"");
    assert!(client.call(&["FUNCTION", "LOAD", &code]).to_string().starts_with("-ERR Library"));
    let Reply::Bulk(payload) = client.call(&["FUNCTION", "DUMP"]) else { panic!("a payload") };
    client.call(&[b"FUNCTION", &b"RESTORE"[..], &payload, b"REPLACE"]);
    play(client, &[("MULTI", "+OK"), ("FCALL a 1 k", "+QUEUED"), ("FUNCTION DELETE a", "+QUEUED")]);
    play(client, &[("EXEC", "[+OK, +OK]"), ("FUNCTION FLUSH ASYNC", "+OK")]);
    let words = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Vec<_>>();
    assert_eq!(
        server.logged(),
        [
            words(&[b"SELECT", b"0"]),
            words(&[b"function", b"load", code.as_bytes()]),
            words(&[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"]),
            words(&[b"MULTI"]),
            words(&[b"SET", b"k", b"a"]),
            words(&[b"FUNCTION", b"DELETE", b"a"]),
            words(&[b"EXEC"]),
            words(&[b"FUNCTION", b"FLUSH", b"ASYNC"]),
        ]
    );
}

/// A replica has the libraries of its primary: those of the snapshot, and what becomes of them.
fn check_replica(primary: &Server, replica: &Server) {
    let (mut here, mut there) = (primary.client(), replica.client());
    load(&mut here, &library("a", "a"));
    load(&mut there, &library("old", "old"));
    let port = primary.port.to_string();
    assert_eq!(there.call(&["REPLICAOF", "127.0.0.1", &port]).to_string(), "+OK");
    let mut agree = |here: &mut Client, names: &[&str]| {
        assert_eq!(libraries(here), names);
        wait_until("the replica has the same libraries", || libraries(&mut there) == names);
    };
    agree(&mut here, &["a"]);
    load(&mut here, &library("b", "b"));
    agree(&mut here, &["a", "b"]);
    let Reply::Bulk(payload) = here.call(&["FUNCTION", "DUMP"]) else { panic!("a payload") };
    play(&mut here, &[("FUNCTION DELETE a", "+OK")]);
    agree(&mut here, &["b"]);
    play(&mut here, &[("FUNCTION FLUSH", "+OK")]);
    agree(&mut here, &[]);
    assert_eq!(here.call(&[b"FUNCTION", &b"RESTORE"[..], &payload]).to_string(), "+OK");
    agree(&mut here, &["a", "b"]);
    play(&mut here, &[("FCALL a 1 k", "+OK")]);
    wait_until("what a function did is there, too", || call(&mut there, "GET k") == "\"a\"");
}

#[test]
fn replicas_have_the_libraries_of_their_primary() {
    let options = &["--repl-diskless-sync-delay", "0"];
    check_replica(&start("2", options), &start("2", options));
}

#[test]
#[ignore = "needs TSUBAME_REFERENCE"]
fn libraries_come_from_valkey_and_go_there() {
    let options = &["--repl-diskless-sync-delay", "0"];
    check_replica(&reference(), &start("2", options));
    check_replica(&start("2", options), &reference());
    let (valkey, ours) = (reference(), start("2", &[]));
    load(&mut valkey.client(), &library("a", "a"));
    load(&mut valkey.client(), &library("b", &"b".repeat(1000)));
    for (from, to) in [(&valkey, &ours), (&ours, &valkey)] {
        let (from, to) = (&mut from.client(), &mut to.client());
        let Reply::Bulk(payload) = from.call(&["FUNCTION", "DUMP"]) else { panic!("a payload") };
        let reply = to.call(&[b"FUNCTION", &b"RESTORE"[..], &payload, b"FLUSH"]);
        assert_eq!(reply.to_string(), "+OK");
        assert_eq!(libraries(to), ["a", "b"]);
    }
}

/// A function that takes long can be seen and stopped, but not by SCRIPT KILL.
#[test]
fn a_busy_function_is_shown_and_can_be_killed() {
    let busy = "-BUSY Valkey is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";
    for threads in ["1", "2"] {
        let server = start(threads, &["--busy-reply-threshold", "50"]);
        let (runner, client) = (&mut server.client(), &mut server.client());
        load(
            client,
            "#!lua name=l\nredis.register_function('loop', function() while true do end end)",
        );
        runner.send(&["fcall", "LOOP", "1", "k", "arg"]).expect("it takes requests");
        wait_until("the function is busy", || call(client, "PING") == busy);
        play(client, &[("SCRIPT KILL", busy), ("FCALL loop 0", busy), ("FUNCTION FLUSH", busy)]);
        let stats = call(client, "FUNCTION STATS");
        let shown = "[\"running_script\", [\"name\", \"loop\", \"command\", [\"fcall\", \"LOOP\", \"1\", \"k\", \
            \"arg\"], \"duration_ms\", :";
        assert!(stats.starts_with(shown), "{stats}");
        play(client, &[("FUNCTION KILL", "+OK")]);
        let killed = "-ERR Script killed by user with FUNCTION KILL. script: on @user_function:2.";
        assert_eq!(runner.read().expect("a reply").to_string(), killed);
        wait_until("nothing runs", || {
            call(client, "FUNCTION STATS").starts_with("[\"running_script\", $-1")
        });
    }
}

/// What a script or function has declared decides when it may run, before any of it has run.
#[test]
fn declared_flags_stand_for_those_of_the_command() {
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
    let lonely = "-NOREPLICAS Not enough good replicas to write.";
    let stale = "-MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
    // What happens, and what becomes of functions that write, read, are allowed in any state, or without memory.
    for (begin, end, replies) in [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", [oom, ":1", ":1", ":1"]),
        (
            "CONFIG SET min-replicas-to-write 1",
            "CONFIG SET min-replicas-to-write 0",
            [lonely, ":1", ":1", lonely],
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
            play(client, &[("MULTI", "+OK")]);
            let queued = client.call(&["FCALL", name, "0"]).to_string();
            assert_eq!(queued, if expected == ":1" { "+QUEUED" } else { expected });
            play(client, &[("DISCARD", "+OK")]);
        }
        assert!(call(client, end).starts_with('+'));
    }
}

/// The commands of a script without flags are looked at one by one.
#[test]
fn a_script_writes_nothing_where_its_client_may_not() {
    let server = start("2", &[]);
    let client = &mut server.client();
    play(client, &[("SET k v", "+OK"), ("REPLICAOF 127.0.0.1 1", "+OK")]);
    let eval = |client: &mut Client, script: &str| client.call(&["EVAL", script, "0"]).to_string();
    let read_only =
        "-READONLY You can't write against a read only replica. script: on @user_script:1.";
    assert_eq!(eval(client, "return redis.call('SET', 'k', 'w')"), read_only);
    assert_eq!(eval(client, "return redis.call('GET', 'k')"), "\"v\"");
    play(client, &[("REPLICAOF NO ONE", "+OK"), ("GET k", "\"v\"")]);
}

/// `redis-cli --functions-rdb` saves what a server can start on, and that has no keys.
#[test]
fn libraries_can_be_saved_alone() {
    let server = start("2", &[]);
    let client = &mut server.client();
    load(client, &library("a", "a"));
    let refused = "-ERR Unsupported rdb-filter-only option: keys";
    play(client, &[("SET k v", "+OK"), ("REPLCONF rdb-filter-only keys", refused)]);
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).expect("it listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
    let request = b"REPLCONF rdb-only 1 rdb-filter-only functions\r\nSYNC\r\n";
    stream.write_all(request).expect("it takes requests");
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

/// `redis-cli --replica` wants no data, but what is written from then on.
#[test]
fn what_is_written_can_be_followed_without_the_data() {
    let server = start("2", &[]);
    let client = &mut server.client();
    play(client, &[("SET before 1", "+OK")]);
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).expect("it listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
    let request = b"REPLCONF capa eof\r\nREPLCONF rdb-filter-only \"\"\r\nSYNC\r\n";
    stream.write_all(request).expect("it takes requests");
    let mut lines = BufReader::new(stream.try_clone().expect("one more handle"));
    let mut mark = String::new();
    while !mark.starts_with("$EOF:") {
        mark.clear();
        lines.read_line(&mut mark).expect("a line");
    }
    let mark = mark["$EOF:".len()..].trim_end().as_bytes();
    let mut snapshot = Vec::new();
    while !snapshot.ends_with(mark) {
        let part = lines.fill_buf().expect("the snapshot goes on").to_vec();
        lines.consume(part.len());
        snapshot.extend(part);
    }
    assert!(!snapshot.windows(6).any(|part| part == b"before"));
    stream.write_all(b"REPLCONF ACK 0\r\n").expect("it takes requests");
    wait_until("it is online", || {
        client.call(&["INFO", "replication"]).to_string().contains("state=online")
    });
    play(client, &[("SET after 1", "+OK")]);
    let mut line = String::new();
    while line.trim_end() != "after" {
        line.clear();
        assert_ne!(lines.read_line(&mut line).expect("the log goes on"), 0);
    }
}
