//! Scripting tests that need a real server, because they involve several clients, several workers
//! or time.
//!
//! Individual replies are covered by the recorded cases in `crates/scripting/src`.

use std::thread;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::memory::limits::is_closed;
use crate::support::commands::{assert_replies, call, info, without_script_name};
use crate::support::{Client, Reply, Server, wait_until};

const BUSY: &str =
    "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL. script: on @user_script:1.";

/// Starts a server. Passes `--threads` only if it is Tsubame.
pub(crate) fn start(threads: &str, options: &[&str]) -> Server {
    let mut all = options.to_vec();
    if std::env::var_os("TSUBAME_TEST_SERVER").is_none() {
        all.extend(["--threads", threads]);
    }
    Server::start(&all)
}

fn eval(client: &mut Client, script: &str, keys: &[&str], args: &[&str]) -> String {
    let count = keys.len().to_string();
    let command = [&["EVAL", script, &count], keys, args].concat();
    client.call(&command).to_string()
}

fn get_integer(client: &mut Client, key: &str) -> i64 {
    match client.call(&["GET", key]) {
        Reply::Bulk(text) => String::from_utf8_lossy(&text).parse().expect("a number"),
        _ => 0,
    }
}

/// Waits until the server replies with `BUSY`.
fn wait_for_busy(server: &Server) {
    wait_until("the script is busy", || server.client().call(&["PING"]).to_string() == BUSY);
}

/// Each run increments two counters, only one of which is a declared key, and a third that all
/// clients share.
#[test]
fn scripts_with_undeclared_keys_are_atomic_on_several_workers() {
    const CLIENTS: usize = 4;
    const RUNS: usize = 300;
    const KEYS: usize = 7;
    let script = "local here = tonumber(redis.call('GET', KEYS[1]) or 0)
        local there = tonumber(redis.call('GET', ARGV[1]) or 0)
        redis.call('SET', KEYS[1], here + 1)
        redis.call('SET', ARGV[1], there + 1)
        return redis.call('INCR', 'total')";
    let server = start("2", &[]);
    thread::scope(|scope| {
        for seed in 0..CLIENTS {
            let server = &server;
            scope.spawn(move || {
                let mut client = server.client();
                for run in 0..RUNS {
                    let declared = format!("k{}", (seed + run) % KEYS);
                    let undeclared = format!("k{}", (seed + run * 3 + 1 + run % 2) % KEYS);
                    if declared == undeclared {
                        client.call(&["INCRBY", &declared, "2"]);
                        client.call(&["INCR", "total"]);
                        continue;
                    }
                    let reply = eval(&mut client, script, &[&declared], &[&undeclared]);
                    assert!(reply.starts_with(':'), "{reply}");
                }
            });
        }
    });
    let mut client = server.client();
    let sum: i64 = (0..KEYS).map(|key| get_integer(&mut client, &format!("k{key}"))).sum();
    assert_eq!(sum, 2 * (CLIENTS * RUNS) as i64);
    assert_eq!(get_integer(&mut client, "total"), (CLIENTS * RUNS) as i64);
}

fn check_busy_and_kill(threads: &str) {
    let server = start(threads, &["--busy-reply-threshold", "50"]);
    let mut idle = server.client();
    assert_eq!(idle.call(&["PING"]).to_string(), "+PONG");
    assert!(idle.call(&["SCRIPT", "KILL"]).to_string().starts_with("-NOTBUSY"));
    thread::scope(|scope| {
        let runner = scope.spawn(|| {
            let forever = "while true do pcall(function() while true do end end) end";
            eval(&mut server.client(), forever, &[], &[])
        });
        wait_for_busy(&server);
        // Existing and new clients both get `BUSY`, and pipelined replies keep their order.
        for client in [&mut idle, &mut server.client()] {
            assert_eq!(client.call(&["GET", "x"]).to_string(), BUSY);
            client.send(&["SET", "x", "1"]).expect("the server accepts the request");
            client.send(&["NOSUCH"]).expect("the server accepts the request");
            assert_eq!(client.read().expect("a reply").to_string(), BUSY);
            assert!(
                client.read().expect("a reply").to_string().starts_with("-ERR unknown command")
            );
        }
        assert_eq!(idle.call(&["SCRIPT", "KILL"]).to_string(), "+OK");
        assert_eq!(without_script_name(runner.join().expect("no panic")), KILLED);
    });
    assert_eq!(idle.call(&["EXISTS", "x"]).to_string(), ":0");
}

#[test]
fn busy_script_is_reported_and_killable_with_one_worker() {
    check_busy_and_kill("1");
}

#[test]
fn busy_script_is_reported_and_killable_with_two_workers() {
    check_busy_and_kill("2");
}

/// Authenticates, starts an endless script and waits until other clients get `BUSY`.
fn start_busy_script(runner: &mut Client, watcher: &mut Client) {
    assert_eq!(call(runner, "AUTH pw"), "+OK");
    runner.send(&["EVAL", "redis.call('get', KEYS[1]) while true do end", "1", "x"]).expect("sent");
    wait_until("the script is busy", || call(watcher, "GET x") == BUSY);
}

fn check_commands_allowed_while_busy(threads: &str) {
    let server = start(threads, &["--busy-reply-threshold", "50"]);
    let [runner, watcher_client, multi_client, subscriber, fresh] =
        &mut [(); 5].map(|()| server.client());
    assert_replies(multi_client, &[("MULTI", "+OK"), ("PING", "+QUEUED")]);
    assert_replies(subscriber, &[("SUBSCRIBE ch", "[\"subscribe\", \"ch\", :1]")]);
    assert_replies(watcher_client, &[("WATCH x y", "+OK"), ("CONFIG SET requirepass pw", "+OK")]);
    start_busy_script(runner, watcher_client);
    // A new client can authenticate and run HELLO, and keeps the state that it sets.
    for (hello, name, proto) in [("2", "two", r#""proto", :2"#), ("3", "three", r#""proto": :3"#)] {
        let client = &mut server.client();
        let noauth = "-NOAUTH Authentication required.";
        assert_replies(client, &[("GET x", noauth), ("AUTH no", WRONG_PASS), ("AUTH pw", "+OK")]);
        let hello_reply = call(client, &format!("HELLO {hello} SETNAME {name}"));
        assert!(hello_reply.contains(proto), "{hello_reply}");
        assert_replies(client, &[("PING", BUSY), ("CLIENT GETNAME", &format!("{name:?}"))]);
        assert_replies(
            client,
            &[("MULTI", "+OK"), ("CLIENT GETNAME", "+QUEUED"), ("DISCARD", "+OK")],
        );
        assert_replies(
            client,
            &[("CLIENT REPLY ON", "+OK"), ("RESET", "+RESET"), ("GET x", noauth)],
        );
        assert_replies(client, &[("QUIT", "+OK")]);
        assert!(is_closed(&client.read()));
    }
    let hello_reply = call(fresh, "HELLO 3 AUTH default pw SETNAME fresh");
    assert!(hello_reply.contains(r#""proto": :3"#), "{hello_reply}");
    // The script holds a watched key.
    assert_replies(
        watcher_client,
        &[("UNWATCH", "+OK"), ("DISCARD", "-ERR DISCARD without MULTI")],
    );
    assert_replies(multi_client, &[("CLIENT ID", "+QUEUED"), ("SET x 1", "+QUEUED")]);
    let error = call(multi_client, "EXEC");
    assert_eq!(error, format!("-EXECABORT Transaction discarded because of: {}", &BUSY[1..]));
    assert_replies(
        subscriber,
        &[("PUBLISH ch x", SUBSCRIBED_ERROR), ("SUBSCRIBE two", "[\"subscribe\", \"two\", :2]")],
    );
    assert_replies(fresh, &[("SHUTDOWN", BUSY), ("DBSIZE", BUSY), ("SCRIPT KILL", "+OK")]);
    assert_eq!(without_script_name(runner.read().expect("a reply")), KILLED);
    // `_` is the RESP3 null.
    assert_replies(fresh, &[("CLIENT GETNAME", "\"fresh\""), ("GET x", "_")]);
    assert_replies(watcher_client, &[("MULTI", "+OK"), ("SET x 1", "+QUEUED"), ("EXEC", "[+OK]")]);
    assert_replies(multi_client, &[("GET x", "\"1\"")]);
    assert_replies(subscriber, &[("PING", "[\"pong\", \"\"]")]);
}

const WRONG_PASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.";
const SUBSCRIBED_ERROR: &str = "-ERR Can't execute 'publish': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
     RESET are allowed in this context";

#[test]
fn connection_commands_work_while_busy_with_one_worker() {
    check_commands_allowed_while_busy("1");
}

#[test]
fn connection_commands_work_while_busy_with_two_workers() {
    check_commands_allowed_while_busy("2");
}

#[test]
fn script_that_has_written_cannot_be_killed() {
    let server = start("1", &["--busy-reply-threshold", "50"]);
    thread::scope(|scope| {
        let runner = scope.spawn(|| {
            // Spins on `os.clock`, which keeps advancing while the server time is frozen for the
            // script.
            let script = "redis.call('SET', KEYS[1], 1)
                local begin = os.clock()
                while os.clock() - begin < 1 do end
                return redis.call('INCR', KEYS[1])";
            eval(&mut server.client(), script, &["k"], &[])
        });
        wait_for_busy(&server);
        let reply = server.client().call(&["SCRIPT", "KILL"]).to_string();
        assert!(
            reply.starts_with("-UNKILLABLE Sorry the script already executed write"),
            "{reply}"
        );
        assert_eq!(runner.join().expect("no panic"), ":2");
    });
}

/// A request that arrived together with a script gets its reply while the script runs, and so does
/// the next one.
#[test]
fn reply_does_not_wait_for_another_clients_script() {
    let server = start("1", &["--busy-reply-threshold", "100"]);
    let [early, runner] = &mut [(); 2].map(|()| server.client());
    assert_replies(early, &[("PING", "+PONG")]);
    assert_replies(runner, &[("PING", "+PONG")]);
    server.while_stopped(|| {
        runner.send(&["EVAL", "while true do end", "0"]).expect("the server accepts the request");
        early.send(&["PING"]).expect("the server accepts the request");
    });
    assert_eq!(early.read().expect("a reply").to_string(), "+PONG");
    // The kernel may deliver the two requests in either order, so the script may not have started.
    wait_until("the script is killed", || early.call(&["SCRIPT", "KILL"]).to_string() == "+OK");
    assert_eq!(without_script_name(runner.read().expect("a reply")), KILLED);
}

/// Concurrent pipelines mix small and large replies, plain commands, and scripts of different
/// durations.
#[test]
fn pipelines_with_scripts_reply_in_order() {
    for threads in ["1", "2"] {
        let server = start(threads, &[]);
        let seed: u64 = rand::random();
        println!("seed {seed}");
        thread::scope(|scope| {
            for client in 0..8 {
                let server = &server;
                scope.spawn(move || {
                    let mut rng: StdRng = SeedableRng::seed_from_u64(seed.wrapping_add(client));
                    let mut connection = server.client();
                    for _ in 0..20 {
                        check_pipeline(&mut connection, client, &mut rng);
                    }
                });
            }
        });
    }
}

fn check_pipeline(connection: &mut Client, client: u64, rng: &mut StdRng) {
    let key = format!("key:{client}");
    let mut value = String::new();
    let mut expected = Vec::new();
    for n in 0..rng.random_range(1..30) {
        let word = format!("{client}-{n}");
        let len = if rng.random_bool(0.1) { 40_000 } else { word.len() };
        let long = word.repeat(len / word.len());
        match rng.random_range(0..4) {
            0 => {
                connection.send(&["SET", &key, &long]).expect("the server accepts the request");
                expected.push("+OK".to_owned());
                value = long;
            }
            1 => {
                connection.send(&["ECHO", &long]).expect("the server accepts the request");
                expected.push(format!("\"{long}\""));
            }
            2 => {
                let iterations = ["0", "1000", "100000"][rng.random_range(0..3)];
                let script =
                    "for i = 1, tonumber(ARGV[1]) do end return redis.call('GET', KEYS[1])";
                connection
                    .send(&["EVAL", script, "1", &key, iterations])
                    .expect("the server accepts the request");
                expected.push(if value.is_empty() {
                    "?".to_owned()
                } else {
                    format!("\"{value}\"")
                });
            }
            _ => {
                for args in [&["MULTI"][..], &["SET", &key, &word], &["EXEC"]] {
                    connection.send(args).expect("the server accepts the request");
                }
                expected.extend(["+OK", "+QUEUED", "[+OK]"].map(str::to_owned));
                value = word;
            }
        }
    }
    for reply in expected {
        let got = connection.read().expect("a reply").to_string();
        assert!(got == reply || reply == "?", "got {got:.80}, expected {reply:.80}");
    }
}

#[test]
fn scripts_work_inside_a_transaction() {
    let server = start("2", &[]);
    let mut client = server.client();
    client.call(&["MULTI"]);
    assert_eq!(eval(&mut client, "return redis.call('SET', 'a', 1)", &[], &[]), "+QUEUED");
    assert_eq!(eval(&mut client, "return redis.call('INCR', KEYS[1])", &["a"], &[]), "+QUEUED");
    assert_eq!(eval(&mut client, "return nosuch", &[], &[]), "+QUEUED");
    assert_eq!(
        without_script_name(client.call(&["EXEC"])),
        "[+OK, :2, -ERR user_script:1: Script attempted to access nonexistent global variable \
         'nosuch' script: on @user_script:1.]"
    );
}

#[test]
fn script_has_a_frozen_clock_and_its_own_selected_database() {
    let server = start("1", &[]);
    let mut client = server.client();
    let script = "redis.call('SELECT', 3)
        redis.call('SET', 'k', 'v', 'PX', 1)
        local begin = os.clock()
        while os.clock() - begin < 0.02 do end
        return redis.call('GET', 'k')";
    assert_eq!(eval(&mut client, script, &[], &[]), "\"v\"");
    assert_eq!(client.call(&["GET", "k"]).to_string(), "$-1");
    assert_eq!(eval(&mut client, "return redis.call('GET', 'k')", &[], &[]), "$-1");
}

#[test]
fn script_cache_is_shared_by_all_workers() {
    let server = start("2", &[]);
    let mut client = server.client();
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    assert_eq!(client.call(&["SCRIPT", "LOAD", "return 1"]).to_string(), format!("\"{digest}\""));
    for _ in 0..4 {
        assert_eq!(server.client().call(&["EVALSHA", digest, "0"]).to_string(), ":1");
    }
    assert_eq!(client.call(&["SCRIPT", "EXISTS", digest, "x"]).to_string(), "[:1, :0]");
    assert_eq!(client.call(&["SCRIPT", "FLUSH"]).to_string(), "+OK");
    for _ in 0..4 {
        let reply = server.client().call(&["EVALSHA", digest, "0"]).to_string();
        assert_eq!(reply, "-NOSCRIPT No matching script. Please use EVAL.");
    }
}

#[test]
fn time_is_frozen_in_scripts_and_transactions() {
    let server = start("2", &["--enable-debug-command", "yes"]);
    let mut client = server.client();
    let script = "local a = redis.call('time'); for i = 1, 1000000 do end; local b = redis.call('time'); \
                  return a[1] == b[1] and a[2] == b[2] and 'still' or 'moved'";
    assert_eq!(eval(&mut client, script, &[], &[]), "\"still\"");
    for args in [&["MULTI"][..], &["TIME"], &["DEBUG", "SLEEP", "0.01"], &["TIME"]] {
        client.call(args);
    }
    let Reply::Array(replies) = client.call(&["EXEC"]) else { panic!("expected an array") };
    assert_eq!(replies[0], replies[2]);
    assert_ne!(client.call(&["TIME"]), replies[0], "time should advance outside the transaction");
}

#[test]
fn numbers_set_by_scripts_stay_embstr_until_incremented() {
    let server = start("1", &[]);
    let mut client = server.client();
    let script = "redis.call('set', KEYS[1], '5'); redis.call('mset', KEYS[2], ARGV[1])";
    eval(&mut client, script, &["{k}a", "{k}b"], &["1234"]);
    for key in ["{k}a", "{k}b"] {
        assert_eq!(client.call(&["OBJECT", "ENCODING", key]).to_string(), "\"embstr\"");
        client.call(&["INCR", key]);
        assert_eq!(client.call(&["OBJECT", "ENCODING", key]).to_string(), "\"int\"");
    }
    assert_eq!(get_integer(&mut client, "{k}b"), 1235);
}

/// Regression test: Lua hashed at most 32 bytes, so similar strings took quadratic time.
#[test]
fn every_byte_of_a_string_affects_its_hash() {
    // In a table with two slots, the order of two keys with one hash is that of their insertion.
    let script = "
        local function is_hashed(text, at)
            for byte = 0, 255 do
                local other = text:sub(1, at - 1) .. string.char(byte) .. text:sub(at + 1)
                local first, second = {[text] = 1, [other] = 1}, {[other] = 1, [text] = 1}
                if other ~= text and next(first) == next(second) then return true end
            end
        end
        local ignored = 0
        for _, len in ipairs({32, 33, 47, 48, 49, 80, 333}) do
            for at = 1, len do
                if not is_hashed(string.rep('k', len), at) then ignored = ignored + 1 end
            end
        end
        return ignored";
    let server = start("1", &[]);
    assert_eq!(eval(&mut server.client(), script, &[], &[]), ":0");
}

/// Regression test: no coroutine ran for enough instructions to call the hook.
#[test]
fn script_of_many_short_coroutines_can_be_killed() {
    let server = start("1", &["--busy-reply-threshold", "10"]);
    let (mut runner, client) = (server.client(), &mut server.client());
    let script = "local function fork(depth) \
        for _ = 1, math.min(depth, 2) do coroutine.resume(coroutine.create(fork), depth - 1) end \
        end while true do fork(40) end";
    let running = thread::spawn(move || eval(&mut runner, script, &[], &[]));
    wait_until("the script is busy", || call(client, "PING") == BUSY);
    assert_replies(client, &[("SCRIPT KILL", "+OK")]);
    assert_eq!(without_script_name(running.join().expect("the script ends")), KILLED);
}

/// The Lua stack allows 8000 values per call. The reply must not use up any of them.
#[test]
fn redis_call_accepts_as_many_arguments_as_lua_can_pass() {
    let server = start("1", &[]);
    let client = &mut server.client();
    let call = |client: &mut Client, count: &str, script: &str| {
        let fill = "local t = {} for i = 1, tonumber(ARGV[1]) do t[i] = i end ";
        eval(client, &format!("{fill}{script}"), &[], &[count])
    };
    for count in ["7980", "7990", "7998"] {
        let pushed = "redis.call('del', 'l') return redis.call('rpush', 'l', unpack(t))";
        assert_eq!(call(client, count, pushed), format!(":{count}"));
        let caught = "return {pcall(redis.call, 'exists', unpack(t))}";
        assert_eq!(call(client, count, caught), "[:1, :0]");
        let rejected = "return {redis.pcall('get', unpack(t))['err']}";
        let arity_error = call(client, count, rejected);
        assert!(arity_error.contains("Wrong number of args"), "{arity_error}");
        let counted = "return {pcall(function(...) return select('#', ...) end, unpack(t))}";
        assert_eq!(call(client, count, counted), format!("[:1, :{count}]"));
    }
    // The arguments and results of a library function share the stack.
    for (count, text, expected) in [
        ("7997", "struct.unpack(string.rep('b', n), s)", ":7998"),
        ("7998", "struct.unpack(string.rep('b', n), s)", "stack overflow (too many results)"),
        ("7999", "cmsgpack.unpack(s)", ":7999"),
        ("8000", "cmsgpack.unpack(s)", "stack overflow (too many return values at once"),
        ("7998", "cmsgpack.unpack_limit(s, n)", ":7999"),
        ("7998", "cmsgpack.unpack_limit(s, n, 0)", ":7999"),
        ("7999", "cmsgpack.unpack_limit(s, n, 1)", ":7999"),
        ("7999", "cmsgpack.unpack_limit(s, n)", "stack overflow (in function mp_unpack_full)"),
        ("8000", "cmsgpack.unpack_limit(s, n)", "stack overflow (too many return values at once"),
    ] {
        let script = format!(
            "local n = tonumber(ARGV[1]) local s = string.rep('\\1', n) return select('#', {text})"
        );
        let reply = eval(client, &script, &[], &[count]);
        assert!(reply.contains(expected), "{text} with {count}: {reply}");
    }
    let many = call(client, "8001", "return redis.call('rpush', 'l', unpack(t))");
    assert!(many.contains("too many results to unpack"), "{many}");
    let packed = call(client, "4001", "return cmsgpack.pack(unpack(t))");
    assert!(packed.contains("Too many arguments for MessagePack pack."), "{packed}");
}

#[test]
fn nested_error_replies_are_counted() {
    let server = start("1", &[]);
    let client = &mut server.client();
    let mut check = |script: &str, errors: &str, failed: &str, codes: &[&str]| {
        client.call(&["CONFIG", "RESETSTAT"]);
        eval(client, script, &[], &[]);
        assert_eq!(info(client, "stats", "total_error_replies").trim(), errors, "{script}");
        let stats = info(client, "commandstats", "cmdstat_eval");
        assert!(stats.trim().ends_with(&format!("failed_calls={failed}")), "{script}: {stats}");
        for code in codes {
            let count = info(client, "errorstats", &format!("errorstat_{code}"));
            assert!(!count.is_empty(), "{script}: {code}");
        }
    };
    check("return {{err='y z'}, {err='w'}}", "2", "1", &["y", "ERR"]);
    check("return {{err='a:b#c z'}}", "1", "1", &["a_b_c"]);
    check("return {map={a={err='ERR z'}}}", "1", "1", &["ERR"]);
    check("return {redis.pcall('INCR'), 1}", "1", "1", &["ERR"]);
    check("return {redis.pcall('GET'), {err=''}}", "2", "2", &["ERR"]);
    check("return {err='X y'}", "1", "1", &["X"]);
    check("return {{ok='fine'}, 1}", "0", "0", &[]);
}

#[test]
fn insecure_api_is_available_only_when_enabled() {
    let options = ["--lua-enable-insecure-api", "yes", "--enable-protected-configs", "yes"];
    let server = Server::start(&options);
    let client = &mut server.client();
    let types = "return type(getfenv) .. type(setfenv) .. type(newproxy)";
    let all = "\"functionfunctionfunction\"";
    assert_eq!(eval(client, types, &[], &[]), all);
    // The environments that it exposes are still read-only.
    let error = eval(client, "getfenv(0).x = 1", &[], &[]);
    assert_eq!(
        without_script_name(error),
        "-ERR user_script:1: Attempt to modify a readonly table script: on @user_script:1."
    );
    let digest = call(client, "SCRIPT LOAD return");
    assert_replies(client, &[("CONFIG SET lua-enable-insecure-api no", "+OK")]);
    assert_replies(client, &[(&format!("SCRIPT EXISTS {}", digest.trim_matches('"')), "[:0]")]);
    let error = eval(client, types, &[], &[]);
    assert!(error.contains("nonexistent global variable"), "{error}");
    assert_replies(client, &[("CONFIG SET lua-enable-insecure-api yes", "+OK")]);
    assert_eq!(eval(client, types, &[], &[]), all);
}

#[test]
fn a_script_cannot_observe_or_reorder_the_arguments_of_another() {
    let args = ["1", "2", "3", "4", "5", "6"];
    let server = start("1", &[]);
    let client = &mut server.client();
    let rehash = "for i = 1, #ARGV do ARGV[ARGV[i]] = true ARGV[i] = nil end
        for k in pairs(ARGV) do ARGV[k] = nil end";
    let join = "local all = '' for _, v in pairs(ARGV) do all = all .. v end return all";
    eval(client, rehash, &[], &["a", "b", "c", "d", "e", "f"]);
    assert_eq!(eval(client, join, &[], &args), r#""123456""#);

    let server = start("1", &["--lua-enable-insecure-api", "yes"]);
    let client = &mut server.client();
    let keep = "if not ARGV[1] then return kept end
        setfenv(1, setmetatable({kept = ARGV}, {__index = getfenv(1)}))";
    eval(client, keep, &[], &["own"]);
    eval(client, "return 1", &[], &["secret"]);
    assert_eq!(eval(client, keep, &[], &[]), r#"["own"]"#);
}

#[test]
fn newproxy_has_metamethods_but_no_finalizer() {
    let server = start("1", &["--lua-enable-insecure-api", "yes"]);
    let client = &mut server.client();
    let metamethods = "local first = newproxy(true) local second = newproxy(first)
        local meta = getmetatable(first)
        meta.__len = function() return 7 end
        meta.__index = {field = 8}
        return {type(second), #second, second.field, meta.__len(), meta == getmetatable(second)}";
    assert_eq!(eval(client, metamethods, &[], &[]), "[\"userdata\", :7, :8, :7, :1]");
    for attach in [
        "meta.__gc = f",
        "meta.__gc = 1 meta.__gc = nil meta.__gc = f",
        "rawset(meta, '__gc', f)",
        "meta.__metatable = 1 meta.__metatable = nil getmetatable(proxy).__gc = f",
        "pcall(function() getmetatable(meta).__index.__gc = f end)",
        "for _, value in pairs(meta) do value.__gc = f end",
    ] {
        for body in ["error('in a finalizer')", "while true do end"] {
            for collect in ["collectgarbage()", ""] {
                let script = format!(
                    "local proxy = newproxy(true) local meta = getmetatable(proxy)
                    local function f() {body} end {attach} proxy = nil {collect} return 1"
                );
                assert_eq!(eval(client, &script, &[], &[]), ":1", "{script}");
            }
        }
    }
    // This closes the interpreter, which collects the remaining values outside any script.
    assert_replies(client, &[("SCRIPT FLUSH SYNC", "+OK"), ("EVAL return(1) 0", ":1")]);
}

#[test]
fn cjson_decodes_hexadecimal_numbers_with_extreme_exponents() {
    let server = start("1", &[]);
    let client = &mut server.client();
    let many_digits = format!("0x1{}p-1200", "0".repeat(300));
    for (json, expected) in [
        ("0x.1p-2147483647", "0"),
        ("0x1p-99999999999", "0"),
        ("0x1p2147483647", "inf"),
        ("0x0p9999", "0"),
        ("0x1p-1074", "4.9406564584125e-324"),
        ("0x.1p1025", "2.2471164185779e+307"),
        ("0x1.8p1", "3"),
        (&many_digits, "1"),
    ] {
        let reply = client.call(&["EVAL", "return tostring(cjson.decode(ARGV[1]))", "0", json]);
        assert_eq!(reply.to_string(), format!("\"{expected}\""), "{json}");
    }
}

#[test]
fn library_functions_ignore_thousands_of_surplus_values() {
    let server = start("1", &[]);
    let client = &mut server.client();
    let script = "table.foreach({}, function() end, unpack({}, 1, 5000)) return 1";
    assert_eq!(eval(client, script, &[], &[]), ":1");
}

#[test]
fn raising_a_read_only_table_does_not_modify_it() {
    let server = start("1", &[]);
    let client = &mut server.client();
    assert!(eval(client, "error(redis)", &[], &[]).starts_with('-'));
    assert_eq!(eval(client, "return type(rawget(redis, 'line'))", &[], &[]), "\"nil\"");
}

/// Regression test: a setting applied only to the Lua state in which it was made.
#[test]
fn cjson_settings_apply_on_every_worker_until_a_flush() {
    let server = start("2", &[]);
    let mut clients: Vec<Client> = (0..4).map(|_| server.client()).collect();
    let check = |clients: &mut [Client], expected: &str| {
        for client in clients {
            assert_eq!(eval(client, "return cjson.encode(cjson.decode('[]'))", &[], &[]), expected);
        }
    };
    eval(&mut clients[0], "cjson.new().decode_array_with_array_mt(true)", &[], &[]);
    check(&mut clients, "\"{}\"");
    eval(&mut clients[0], "cjson.decode_array_with_array_mt(true)", &[], &[]);
    check(&mut clients, "\"[]\"");
    assert_eq!(call(&mut clients[1], "SCRIPT FLUSH"), "+OK");
    check(&mut clients, "\"{}\"");
}

/// `DBSIZE` restarts the script under the barrier, between the change and its reversal.
#[test]
fn abandoned_attempt_leaves_the_cjson_settings_unchanged() {
    let server = start("2", &[]);
    let client = &mut server.client();
    let script = "local old = cjson.encode_number_precision() cjson.encode_number_precision(3) \
        redis.call('dbsize') cjson.encode_number_precision(old) return old";
    assert_eq!(eval(client, script, &[], &[]), ":14");
    assert_eq!(eval(client, "return cjson.encode(3.14159)", &[], &[]), "\"3.14159\"");
}

/// `string.format` and a trailing space bypass the shortcuts of `numbers.h`.
#[test]
fn integers_convert_as_with_sprintf_and_strtod() {
    let script = "for exponent = -2, 20 do for _, step in ipairs({-1, -0.5, 0, 1}) do \
          for _, n in ipairs({10 ^ exponent + step, -(10 ^ exponent + step), step / 0}) do \
            assert('' .. n == string.format('%.14g', n), n) \
            local text = string.format('%.0f', n) \
            assert(n ~= n or tonumber(text) == tonumber(text .. ' '), text) \
        end end end \
        for _, text in ipairs({'', '007', '0x10', '1e2', '1.', '12a'}) do \
          assert(tonumber(text) == tonumber(text .. ' '), text) \
        end return 1";
    assert_eq!(eval(&mut start("1", &[]).client(), script, &[], &[]), ":1");
}
