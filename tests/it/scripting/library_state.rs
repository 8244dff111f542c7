//! A library that changes its own state has the results of a server with one Lua state, and any
//! other library stays parallel.

use std::thread;

use crate::support::commands::{assert_replies, barrier_count, call, info};
use crate::support::lock_holder::{Holder, SPIN, park, read, start_server, with_servers};
use crate::support::{Client, Reply, Server, encode, redis, wait_until};

/// Top-level code, and the body of a function that returns how often it has been called.
const COUNTERS: &[(&str, &str)] = &[
    ("local n = 0", "n = n + 1 return n"),
    ("local n", "n = (n or 0) + 1 return n"),
    ("local t = {a = {b = {n = 0}}}", "local b = t.a.b b.n = b.n + 1 return b.n"),
    ("local t = {[{}] = true}", "local k = next(t) k[#k + 1] = 1 return #k"),
    ("local t = {}", "table.insert(t, 1) return #t"),
    ("local t = {}", "rawset(t, #t + 1, 1) return #t"),
    ("local t = {} for i = 1, 99 do t[i] = 100 - i end", "return table.remove(t)"),
    (
        "local t = {} for i = 0, 99 do t[i + 1] = i end",
        "local n = t[2] table.sort(t, function(a, b) return (a - n) % 100 < (b - n) % 100 end) \
         return n",
    ),
    ("local t = {}", "local n = (getmetatable(t) or {0})[1] + 1 setmetatable(t, {n}) return n"),
    ("local t = {n = 0}", "setmetatable({}, {__newindex = t}).n = t.n + 1 return t.n"),
    (
        "local function new() local n = 0 return function() n = n + 1 return n end end \
         local count = new()",
        "return count()",
    ),
    ("local n = 0", "pcall(function() n = n + 1 error('x') end) return n"),
    ("local n = 0", "coroutine.wrap(function() n = n + 1 end)() return n"),
    ("local t = {n = 0}", "loadstring('local t = ... t.n = t.n + 1')(t) return t.n"),
    (
        "local count",
        "count = count or coroutine.wrap(function() for n = 1, 99 do coroutine.yield(n) end end) \
         return count()",
    ),
    ("local position = ('x'):rep(99):gmatch('()x')", "return position()"),
    ("local n = 0", "collectgarbage() collectgarbage() n = n + 1 return n"),
];

/// Returns the library `name`, with a function of that name.
fn library(name: &str, top_level: &str, body: &str) -> String {
    format!(
        "#!lua name={name}\n{top_level}\nredis.register_function{{function_name = '{name}', \
         callback = function(keys, args) {body} end, flags = {{{}}}}}",
        if body.contains("redis.call") { "" } else { "'no-writes'" }
    )
}

fn load(client: &mut Client, name: &str, top_level: &str, body: &str) {
    let reply = client.call(&["FUNCTION", "LOAD", "REPLACE", &library(name, top_level, body)]);
    assert_eq!(reply.to_string(), format!("\"{name}\""));
}

fn connect(server: &Server) -> [Client; 4] {
    [(); 4].map(|()| server.client())
}

/// Sends a transaction at once, and returns the reply of `EXEC`.
fn exec(client: &mut Client, lines: &[&str]) -> String {
    let mut request = Vec::new();
    for line in [&["MULTI"], lines, &["EXEC"]].concat() {
        encode(&mut request, &Vec::from_iter(line.split(' ')));
    }
    client.send_raw(&request).expect("sent");
    (0..=lines.len()).for_each(|_| assert!(read(client).starts_with('+')));
    read(client)
}

fn check_counters(server: &Server) {
    let clients = &mut connect(server);
    for (top_level, body) in COUNTERS {
        load(&mut clients[0], "f", top_level, body);
        for n in 1..=12 {
            let command = if n % 3 == 1 { "FCALL_RO f 0" } else { "FCALL f 0" };
            assert_eq!(call(&mut clients[n % 4], command), format!(":{n}"), "{body}");
        }
    }
}

#[test]
fn every_kind_of_state_is_shared_by_all_workers() {
    with_servers(&[], check_counters);
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_8_has_the_same_counters() {
    check_counters(&Server::start_binary(&redis(), &[]));
}

#[test]
fn library_with_constants_and_helpers_stays_parallel() {
    let server = start_server("2", &[]);
    let clients = &mut connect(&server);
    load(&mut clients[0], "other", "local n = 0", "n = n + 1 return n");
    let top_level = "local LIMITS, total = {}, 0 \
        for i = 1, 3 do LIMITS[i] = {max = i} total = total + i end \
        local function add(list, item) list[#list + 1] = item return list end";
    let body = "local list, sum = setmetatable({}, {__index = LIMITS}), 0 \
        for _, limit in ipairs(LIMITS) do add(list, limit.max) end \
        table.insert(keys, 'x') table.sort(list) rawset(args, 1, cjson.encode(LIMITS)) \
        table.foreach(list, function(_, n) sum = sum + n end) \
        for word in ('a b'):gmatch('%a') do add(list, word) end \
        collectgarbage() redis.call('SET', keys[1], sum) return total + sum + #list";
    load(&mut clients[0], "f", top_level, body);
    assert_eq!(call(&mut clients[0], "FCALL other 0"), ":1");
    assert_eq!(exec(&mut clients[0], &["DBSIZE", "FCALL other 0", "FCALL f 1 k"]), "[:0, :2, :17]");
    // A call that needed the barrier would wait for this script.
    let mut holder = Holder::lock(&server, "held");
    for client in clients {
        assert_replies(client, &[("FCALL f 1 k", ":17"), ("FCALL f 1 k", ":17")]);
    }
    assert_eq!(holder.release(), "$-1");
    assert!(server.log().contains("library 'other' changes") && !server.log().contains("'f'"));
}

#[test]
fn concurrent_calls_with_undeclared_keys_change_the_state_once() {
    let server = start_server("2", &[]);
    let body = "redis.call('INCR', 'a') n = n + 1 return n - redis.call('INCR', 'b')";
    load(&mut server.client(), "f", "local n = 0", body);
    thread::scope(|scope| {
        for mut client in connect(&server) {
            scope.spawn(move || {
                (0..200).for_each(|_| assert_eq!(call(&mut client, "FCALL f 0"), ":0"))
            });
        }
        let (client, script) = (&mut server.client(), format!("redis.call('GET', 'b') {SPIN}"));
        (0..5).for_each(|_| assert_eq!(client.call(&["EVAL", &script, "0"]), Reply::NullBulk));
    });
    assert_replies(&mut server.client(), &[("MGET a b", "[\"800\", \"800\"]")]);
}

#[test]
fn first_change_may_come_late_in_a_long_call() {
    with_servers(&[], |server| {
        let clients = &mut connect(server);
        let body = format!(
            "if args[1] then redis.call('INCR', 'calls') {SPIN} n = n + 1 {SPIN} end return n"
        );
        load(&mut clients[0], "f", "local n = 0", &body);
        clients.iter_mut().for_each(|client| assert_eq!(call(client, "FCALL f 0"), ":0"));
        assert_eq!(call(&mut clients[1], "FCALL f 0 change"), ":1");
        for client in clients {
            assert_replies(client, &[("FCALL f 0", ":1"), ("GET calls", "\"1\"")]);
        }
    });
}

#[test]
fn change_before_a_locked_key_happens_once() {
    with_servers(&[], |server| {
        let body = "n = n + 1 redis.call('INCR', 'held') return n";
        load(&mut server.client(), "f", "local n = 0", body);
        for expected in [":1", ":2"] {
            let mut holder = Holder::lock(server, "held");
            let mut caller = park(server, &["FCALL", "f", "0"]);
            assert_eq!(holder.release(), "$-1");
            assert_eq!(read(&mut caller), expected);
        }
    });
}

#[test]
fn first_change_may_be_in_any_kind_of_transaction() {
    with_servers(&[], |server| {
        let [first, second, ..] = &mut connect(server);
        for (command, reply) in [("PING", "+PONG"), ("DBSIZE", ":1")] {
            load(first, "f", "local n = 0", "n = n + 1 return n");
            call(first, "DEL k");
            let lines = ["INCR k", "FCALL f 0", command, "FCALL f 0"];
            assert_eq!(exec(first, &lines), format!("[:1, :1, {reply}, :2]"));
            assert_eq!(exec(second, &lines), format!("[:2, :3, {reply}, :4]"));
            assert_eq!(call(second, "FCALL f 0"), ":5");
        }
    });
}

#[test]
fn failed_and_killed_calls_keep_their_changes() {
    let server = start_server("2", &["--busy-reply-threshold", "10"]);
    let [first, second, ..] = &mut connect(&server);
    let body = "n = n + 1 assert(args[1] ~= 'fail') while args[1] do end return n";
    load(first, "f", "local n = 0", body);
    first.send(&["FCALL", "f", "0", "spin"]).expect("sent");
    wait_until("the function is killed", || call(second, "FUNCTION KILL") == "+OK");
    assert!(read(first).contains("killed"));
    assert_eq!(call(second, "CONFIG SET busy-reply-threshold 600000"), "+OK");
    assert!(call(second, "FCALL f 0 fail").contains("assertion failed"));
    assert_eq!(call(first, "FCALL f 0"), ":3");
}

#[test]
fn state_lasts_as_long_as_its_library() {
    let server = start_server("2", &[]);
    let [first, second, ..] = &mut connect(&server);
    let (top_level, body) = ("local n = 0", "n = n + #args return n");
    load(first, "f", top_level, body);
    assert_eq!(call(second, "FCALL f 0 x"), ":1");
    let Reply::Bulk(payload) = first.call(&["FUNCTION", "DUMP"]) else { panic!("no payload") };
    load(first, "g", top_level, body);
    assert!(first.call(&["FUNCTION", "LOAD", &library("f", "", "")]).to_string().starts_with('-'));
    let unrelated = ["FUNCTION DELETE g", "SCRIPT FLUSH", "CONFIG SET lua-enable-insecure-api no"];
    unrelated.iter().for_each(|line| _ = call(first, line));
    assert_eq!(call(first, "FCALL f 0 x"), ":2");
    for policy in ["REPLACE", "FLUSH"] {
        let restore: [&[u8]; 4] = [b"FUNCTION", b"RESTORE", &payload, policy.as_bytes()];
        assert_eq!(first.call(&restore).to_string(), "+OK");
        let before = barrier_count(first);
        assert_eq!(call(second, "FCALL f 0"), ":0");
        assert!(barrier_count(first) > before, "a write of the same value is a change");
        assert_eq!([call(first, "FCALL f 0 x"), call(second, "FCALL f 0 x")], [":1", ":2"]);
    }
}

#[test]
fn state_of_a_deleted_library_is_freed() {
    let server = start_server("2", &[]);
    let client = &mut server.client();
    let bytes = |client: &mut Client| {
        info(client, "memory", "used_memory_vm_functions").parse::<usize>().expect("a number")
    };
    load(client, "f", "local text", "text = ('x'):rep(10000000) return 1");
    assert_eq!(call(client, "FCALL f 0"), ":1");
    assert!(bytes(client) > 10_000_000);
    wait_until("the heap has been collected", || bytes(client) < 11_000_000);
    assert_eq!(call(client, "FUNCTION DELETE f"), "+OK");
    wait_until("the state is freed", || bytes(client) < 1_000_000);
}
