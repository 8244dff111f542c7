//! One busy core is not a busy server: who is served beside a script that does not end.
//!
//! Every script here runs until it is killed, so a client that had to wait for it would wait in vain.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::suite_faults::{call, play, wait_for_blocked};
use crate::support::{Client, Reply, Server, wait_until};

/// Looks at its key and never ends.
const ENDLESS: &str = "redis.call('get', KEYS[1]) while true do end";

const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL. script: on @user_script:1.";

/// Others are told that a script is busy only after a minute, which no test takes.
fn start(threads: &str) -> Server {
    Server::start(&["--threads", threads, "--busy-reply-threshold", "60000"])
}

/// A client whose script holds the key `held` from now on.
pub(crate) fn begin_script(server: &Server) -> Client {
    let mut runner = server.client();
    runner.send(&["EVAL", ENDLESS, "1", "held"]).expect("sent");
    let mut watcher = server.client();
    let runs = |client: &mut Client| call(client, "CLIENT LIST").contains("cmd=eval ");
    wait_until("the script runs", || runs(&mut watcher));
    runner
}

/// Ends it, from a connection of its own, and no other that begins then.
pub(crate) fn end_script(server: &Server, runner: &mut Client) {
    let mut killer = server.client();
    wait_until("the script is old enough", || call(&mut killer, "SCRIPT KILL") == "+OK");
    assert_eq!(runner.read().expect("a reply").to_string(), KILLED);
}

/// Ends several, of which some may only begin when others have ended.
fn end_scripts(server: &Server, runners: &mut [Client]) {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut killer = server.client();
            while !is_done.load(Ordering::Relaxed) {
                call(&mut killer, "SCRIPT KILL");
            }
        });
        let replies: Vec<_> = runners.iter_mut().map(Client::read).collect();
        is_done.store(true, Ordering::Relaxed);
        for reply in replies {
            assert_eq!(reply.expect("a reply").to_string(), KILLED);
        }
    });
}

/// Enough clients for each core to have some.
fn clients(server: &Server) -> Vec<Client> {
    (0..16).map(|_| server.client()).collect()
}

#[test]
fn whoever_wants_all_shards_keeps_nobody_from_them() {
    let server = start("2");
    let mut before = clients(&server);
    let mut runner = begin_script(&server);
    let mut flushing: Vec<Client> = (0..4).map(|_| server.client()).collect();
    flushing.iter_mut().for_each(|client| client.send(&["FLUSHALL"]).expect("sent"));
    for (index, client) in before.iter_mut().chain(&mut clients(&server)).enumerate() {
        play(client, &[("PING", "+PONG"), (&format!("SET k{index} 1"), "+OK")]);
    }
    end_script(&server, &mut runner);
    for client in &mut flushing {
        assert_eq!(client.read().expect("a reply").to_string(), "+OK");
    }
    assert_eq!(call(&mut before[0], "DBSIZE"), ":0");
}

#[test]
fn every_core_serves_its_clients_beside_a_script() {
    let server = start("2");
    let mut before = clients(&server);
    let mut runners = [(); 2].map(|()| begin_script(&server));
    for (index, client) in before.iter_mut().chain(&mut clients(&server)).enumerate() {
        let (set, get) = (format!("SET k{index} {index}"), format!("GET k{index}"));
        let transaction =
            [("MULTI", "+OK"), (&*get, "+QUEUED"), ("EXEC", &format!("[\"{index}\"]"))];
        play(client, &[(&*set, "+OK"), (&*get, &format!("\"{index}\""))]);
        play(client, &transaction);
        // What the script may be at waits for it.
        client.send(&["INCR", "held"]).expect("sent");
    }
    end_scripts(&server, &mut runners);
    let mut last = 0;
    for client in &mut before {
        let Reply::Int(count) = client.read().expect("a reply") else { panic!("no count") };
        last = last.max(count);
    }
    assert!(last > 0);
}

fn check_what_needs_no_key(threads: &str) {
    let server = start(threads);
    let [listening, waiting, closing] = &mut [(); 3].map(|()| server.client());
    play(listening, &[("SUBSCRIBE ch", "[\"subscribe\", \"ch\", :1]")]);
    waiting.send(&["BLPOP", "nothing", "0.5"]).expect("sent");
    assert_eq!(call(closing, "PING"), "+PONG");
    let mut runner = begin_script(&server);
    let mut fresh = server.client();
    play(&mut fresh, &[("PING", "+PONG"), ("CLIENT SETNAME x", "+OK"), ("PUBLISH ch hello", ":1")]);
    assert_eq!(
        listening.read().expect("a message").to_string(),
        "[\"message\", \"ch\", \"hello\"]"
    );
    assert_eq!(waiting.read().expect("its time is up").to_string(), "*-1");
    assert_eq!(fresh.call(&["EVAL", "return 1", "0"]), Reply::Int(1));
    end_script(&server, &mut runner);
    play(&mut runner, &[("PING", "+PONG")]);
}

#[test]
fn what_needs_no_key_goes_on_beside_a_script_with_one_core() {
    check_what_needs_no_key("1");
}

#[test]
fn what_needs_no_key_goes_on_beside_a_script_with_two_cores() {
    check_what_needs_no_key("2");
}

/// The requests of other clients that were read together with a script do not wait for it either, and
/// are still what they were.
#[test]
fn requests_that_came_with_a_script_are_served_beside_it() {
    let server = start("1");
    let (mut others, runner) = (clients(&server), &mut server.client());
    others.iter_mut().for_each(|client| play(client, &[("PING", "+PONG")]));
    let (before, after) = others.split_at_mut(8);
    let ask = |clients: &mut [Client]| {
        for client in clients {
            client.send_raw(b"ECHO \"a  b\"\r\nECHO 'c'\r\n").expect("sent");
        }
    };
    server.while_stopped(|| {
        ask(before);
        runner.send(&["EVAL", ENDLESS, "1", "held"]).expect("sent");
        ask(after);
    });
    for client in &mut others {
        assert_eq!(client.read().expect("a reply").to_string(), "\"a  b\"");
        assert_eq!(client.read().expect("a reply").to_string(), "\"c\"");
    }
    end_script(&server, runner);
}

/// Wherever somebody looked who needs all shards, another core had just begun its next script.
#[test]
fn scripts_on_every_core_let_those_through_who_need_everything() {
    const SCRIPTS_MAX: usize = 600;
    const LONG: &str = "local n = 0 for i = 1, 3000000 do n = n + i end return 1";
    let server = start("4");
    let (begun, is_answered) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut client = server.client();
                client.send(&["EVAL", LONG, "0"]).expect("sent");
                while !is_answered.load(Ordering::Relaxed)
                    && begun.fetch_add(1, Ordering::Relaxed) < SCRIPTS_MAX
                {
                    client.send(&["EVAL", LONG, "0"]).expect("sent");
                    client.read().expect("a reply");
                }
            });
        }
        wait_until("scripts run", || begun.load(Ordering::Relaxed) > 6);
        let mut client = server.client();
        play(&mut client, &[("DBSIZE", ":0"), ("FLUSHALL", "+OK")]);
        is_answered.store(true, Ordering::Relaxed);
    });
    assert!(begun.load(Ordering::Relaxed) < SCRIPTS_MAX, "only the end of the scripts let them in");
}

/// A script in a transaction may find a shard busy, and all is undone; what a client has set cannot be.
#[test]
fn a_transaction_that_runs_again_does_nothing_twice() {
    let server = start("2");
    let mut runner = begin_script(&server);
    let mut others = clients(&server);
    for client in &mut others {
        play(client, &[("CLIENT SETNAME old", "+OK"), ("MULTI", "+OK")]);
        play(client, &[("CLIENT GETNAME", "+QUEUED"), ("CLIENT SETNAME new", "+QUEUED")]);
        let script = ["EVAL", "return redis.call('get', 'held')", "0"];
        assert_eq!(client.call(&script).to_string(), "+QUEUED");
        client.send(&["EXEC"]).expect("sent");
    }
    end_script(&server, &mut runner);
    for client in &mut others {
        assert_eq!(client.read().expect("a reply").to_string(), "[\"old\", +OK, $-1]");
    }
}

/// Works for a tenth of a second of processor time on keys that it has declared, and then on one that it has not.
const LONG_STEP: &str = "redis.call('set', KEYS[1], 'half') \
    local begin = os.clock() \
    while os.clock() - begin < 0.1 do end \
    redis.call('rpush', KEYS[2], 'x', 'y') \
    redis.call('set', KEYS[1], redis.call('get', KEYS[1]) .. ' and half') \
    redis.call('set', '{k}undeclared', redis.call('llen', KEYS[2])) \
    return redis.call('get', KEYS[1])";

/// A shard has one in a thousand keys, so a client that wants many would soon wait behind any shard that is held.
#[test]
fn a_long_script_is_in_the_way_of_its_keys_alone() {
    let server = start("2");
    let (mut waiting, mut client) = (server.client(), server.client());
    play(&mut client, &[("SET held 1", "+OK")]);
    let mut runner = begin_script(&server);
    waiting.send(&["INCR", "held"]).expect("sent");
    play(&mut client, &[("SET {held}other 5", "+OK"), ("INCR {held}other", ":6")]);
    end_script(&server, &mut runner);
    assert_eq!(waiting.read().expect("a reply").to_string(), ":2");
}

/// A function of a library, and a script, that add one to their key.
const LIBRARY: &str = "#!lua name=l\n\
    redis.register_function('add', function(keys) return redis.call('incr', keys[1]) end) \
    redis.register_function('endless', function() while true do end end)";
const ADD: &str = "return redis.call('incr', KEYS[1])";

/// Counts a key of its own up in every way, which lies in the shard of `held`.
fn check_served(client: &mut Client) {
    play(client, &[("SET {held}n 0", "+OK"), ("FCALL add 1 {held}n", ":1")]);
    assert_eq!(client.call(&["EVAL", ADD, "1", "{held}n"]), Reply::Int(2));
    let long = format!("for i = 1, 500000 do end {ADD}");
    assert_eq!(client.call(&["EVAL", &long, "1", "{held}n"]), Reply::Int(3));
    play(client, &[("MULTI", "+OK"), ("FCALL add 1 {held}n", "+QUEUED"), ("EXEC", "[:4]")]);
}

#[test]
fn scripts_and_functions_run_beside_long_ones_on_every_core() {
    for threads in ["1", "2"] {
        let server = start(threads);
        let mut clients = clients(&server);
        clients[0].call(&["FUNCTION", "LOAD", LIBRARY]);
        let [many, function, queued] = &mut [(); 3].map(|()| server.client());
        let head = ["EVAL", ENDLESS, "500"].map(String::from).into_iter();
        many.send(&head.chain((0..500).map(|n| format!("{{held}}{n}"))).collect::<Vec<_>>())
            .expect("sent");
        function.send(&["FCALL", "endless", "1", "{held}f"]).expect("sent");
        play(
            queued,
            &[("CLIENT TRACKING ON", "+OK"), ("MULTI", "+OK"), ("GET {held}q", "+QUEUED")],
        );
        queued.call(&["EVAL", ENDLESS, "1", "held"]);
        queued.send(&["EXEC"]).expect("sent");
        wait_until("all run", || {
            let list = call(&mut clients[0], "CLIENT LIST");
            ["cmd=eval ", "cmd=fcall ", "cmd=exec "].iter().all(|sign| list.contains(sign))
        });
        clients.iter_mut().for_each(check_served);
        play(&mut clients[0], &[("DBSIZE", ":1")]);
        play(&mut clients[0], &[("SCRIPT KILL", "+OK"), ("FUNCTION KILL", "+OK")]);
        for runner in [many, function, queued] {
            assert!(runner.read().expect("a reply").to_string().contains("killed by user"));
        }
    }
}

/// More than a core has seats for, which come to a key of another's in the end. With one thread the first cannot be undone.
#[test]
fn long_scripts_that_meet_at_undeclared_keys_are_one_step_each() {
    const MOVE: &str = "#!lua name=l\nredis.register_function('move', function(keys, args) \
        redis.call('decr', keys[1]) for i = 1, 300000 do end return redis.call('incr', args[1]) end)";
    for threads in ["1", "2"] {
        let server = start(threads);
        server.client().call(&["FUNCTION", "LOAD", MOVE]);
        let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
        std::thread::scope(|scope| {
            for (at, own) in keys.iter().enumerate() {
                let (mut client, keys) = (server.client(), &keys);
                scope.spawn(move || {
                    for round in 1..6 {
                        let other = &keys[(at + round) % keys.len()];
                        assert!(
                            call(&mut client, &format!("FCALL move 1 {own} {other}"))
                                .starts_with(':')
                        );
                        let all = call(&mut client, &format!("MGET {}", keys.join(" ")));
                        let counts = all.split('"').filter_map(|word| word.parse::<i64>().ok());
                        assert_eq!(counts.sum::<i64>(), 0, "{all}");
                    }
                });
            }
        });
        keys.iter().for_each(|key| play(&mut server.client(), &[(&format!("GET {key}"), "\"0\"")]));
    }
}

/// SCAN missed a key that a script had deleted to make it anew.
#[test]
fn nobody_lists_the_keys_of_half_a_script() {
    const ANEW: &str = "redis.call('del', KEYS[1]) local begin = os.clock() \
        while os.clock() - begin < 0.1 do end return redis.call('incr', KEYS[1])";
    for threads in ["1", "2"] {
        let server = start(threads);
        let (mut runner, mut client) = (server.client(), server.client());
        let scan = ("SCAN 0 COUNT 10000", r#"["0", ["k"]]"#);
        for asked in [scan, ("KEYS *", r#"["k"]"#), ("DBSIZE", ":1"), ("RANDOMKEY", "\"k\"")] {
            play(&mut runner, &[("SET k 1", "+OK")]);
            runner.send(&["EVAL", ANEW, "1", "k"]).expect("sent");
            wait_until("it runs", || call(&mut client, "CLIENT LIST").contains("cmd=eval "));
            play(&mut client, &[("GET {k}near", "$-1"), asked]);
            assert_eq!(runner.read().expect("a reply"), Reply::Int(1));
        }
    }
}

#[test]
fn a_busy_script_has_only_those_refused_who_may_want_its_keys() {
    let server = start("2");
    let mut clients = clients(&server);
    let mut runner = server.client();
    for (declared, other) in [(&["1", "held"][..], "+OK"), (&["0"], "-BUSY")] {
        call(&mut clients[0], "CONFIG SET busy-reply-threshold 5");
        runner.send(&[&["EVAL", "while true do end"], declared].concat()).expect("sent");
        wait_until("it is busy", || call(&mut clients[0], "PING").starts_with("-BUSY"));
        for client in &mut clients {
            assert!(call(client, "SET {held}other 1").starts_with(other));
            let set = "return redis.call('set', KEYS[1], 1)";
            assert!(client.call(&["EVAL", set, "1", "other"]).to_string().starts_with(other));
            assert!(client.call(&["EVAL", set, "1", "held"]).to_string().starts_with("-BUSY"));
            for line in ["SCRIPT LOAD return", "PUBLISH ch 1", "INFO"] {
                assert_eq!(call(client, line).starts_with("-BUSY"), other == "-BUSY", "{line}");
            }
            assert!(call(client, "MGET other held").starts_with("-BUSY"));
        }
        end_script(&server, &mut runner);
    }
}

/// He cannot be served while the script has one of his keys, and is neither forgotten nor overtaken.
#[test]
fn who_waits_for_a_scripts_key_and_another_gets_what_comes_meanwhile() {
    let server = start("2");
    let (mut waiter, mut watcher) = (server.client(), server.client());
    for mut writer in clients(&server).into_iter().take(4) {
        waiter.send(&["BLPOP", "held", "other", "0"]).expect("sent");
        wait_for_blocked(&mut watcher, "1");
        let mut runner = begin_script(&server);
        // Once this is answered the script has given its shard back.
        play(&mut writer, &[("SET {held}near 1", "+OK")]);
        writer.send_raw(b"RPUSH other x\r\nLPOP other\r\n").expect("sent");
        end_script(&server, &mut runner);
        play(&mut runner, &[("PING", "+PONG")]);
        assert_eq!([(); 2].map(|()| writer.read().expect("a reply").to_string()), [":1", "$-1"]);
        assert_eq!(waiter.read().expect("served").to_string(), r#"["other", "x"]"#);
    }
}

#[test]
fn a_long_script_is_one_step() {
    ["1", "2"].into_iter().for_each(check_one_step);
}

fn check_one_step(threads: &str) {
    let server = start(threads);
    let [watching, waiting, listening, runner] = &mut [(); 4].map(|()| server.client());
    play(watching, &[("CONFIG SET notify-keyspace-events KA", "+OK"), ("WATCH {k}a", "+OK")]);
    waiting.send(&["BLPOP", "{k}l", "0"]).expect("sent");
    listening.send(&["PSUBSCRIBE", "__keyspace@0__:{k}*"]).expect("sent");
    listening.read().expect("it is subscribed");
    wait_until("one waits", || call(watching, "INFO clients").contains("blocked_clients:1"));
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut reader = server.client();
                while !is_done.load(Ordering::Relaxed) {
                    let seen = call(&mut reader, "GET {k}a");
                    assert!(["$-1", "\"half and half\""].contains(&&*seen), "{seen}");
                    assert_ne!(call(&mut reader, "LLEN {k}l"), ":2");
                }
            });
        }
        let reply = runner.call(&["EVAL", LONG_STEP, "2", "{k}a", "{k}l"]).to_string();
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(reply, "\"half and half\"");
    });
    assert_eq!(waiting.read().expect("it is served").to_string(), "[\"{k}l\", \"x\"]");
    play(watching, &[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", "*-1")]);
    play(watching, &[("GET {k}undeclared", "\"2\""), ("LRANGE {k}l 0 -1", "[\"y\"]")]);
    for event in ["a set", "l rpush", "a set", "undeclared set", "l lpop"] {
        let (key, event) = event.split_once(' ').expect("two words");
        let wanted = format!("\"__keyspace@0__:{{k}}{key}\", \"{event}\"]");
        let heard = listening.read().expect("a message").to_string();
        assert!(heard.ends_with(&wanted), "{heard}, not {wanted}");
    }
}

/// Counts its key up, works for so many seconds of processor time, and counts it up again.
fn slow_script(seconds: f64) -> String {
    format!(
        "redis.call('incr', KEYS[1]) local begin = os.clock() while os.clock() - begin < {seconds} do end {ADD}"
    )
}

/// The script took only its own keys along, and gave the shards of all back.
#[test]
fn a_transaction_with_a_long_script_is_one_step() {
    for threads in ["1", "2"] {
        let server = start(threads);
        let (mut runner, mut other) = (server.client(), server.client());
        let script = slow_script(0.05);
        for meanwhile in ["GET x", "SCRIPT FLUSH", "ACL SETUSER default -set"] {
            let digest = runner.call(&["SCRIPT", "LOAD", &script]).to_string().replace('"', "");
            let eval = format!("EVALSHA {digest} 1 a");
            for line in ["DEL a", "MULTI", "SET x half", &eval, &eval, "SET x whole"] {
                call(&mut runner, line);
            }
            call(&mut other, "CONFIG RESETSTAT");
            runner.send(&["EXEC"]).expect("sent");
            wait_until("it runs", || {
                call(&mut other, "INFO commandstats").contains("cmdstat_incr:")
            });
            assert!(["+OK", "\"whole\""].contains(&&*call(&mut other, meanwhile)));
            assert_eq!(runner.read().expect("a reply").to_string(), "[+OK, :2, :4, +OK]");
        }
    }
}

/// Their keys were never all back at once, and one that was aside never found the shards free.
#[test]
fn long_scripts_that_follow_each_other_starve_nobody() {
    const SCRIPTS_MAX: usize = 5000;
    let declared = slow_script(0.005);
    let undeclared = declared.replace("KEYS", "ARGV");
    for (threads, script, keys) in
        [("1", &declared, "1"), ("2", &declared, "1"), ("1", &undeclared, "0")]
    {
        let server = start(threads);
        let (ended, is_answered) = (&AtomicUsize::new(0), &AtomicBool::new(false));
        std::thread::scope(|scope| {
            for key in ["a", "b", "c", "d", "e", "f"] {
                let mut client = server.client();
                scope.spawn(move || {
                    while !is_answered.load(Ordering::Relaxed)
                        && ended.fetch_add(1, Ordering::Relaxed) < SCRIPTS_MAX
                    {
                        client.call(&["EVAL", script, keys, key]);
                    }
                });
            }
            wait_until("scripts run", || ended.load(Ordering::Relaxed) > 30);
            let mut client = server.client();
            for _ in 0..3 {
                call(&mut client, "MGET a b c d e f");
                client.call(&["EVAL", &slow_script(0.03), "1", "own"]);
                call(&mut client, "DBSIZE");
                play(&mut client, &[("FLUSHALL", "+OK")]);
            }
            is_answered.store(true, Ordering::Relaxed);
        });
        assert!(
            ended.load(Ordering::Relaxed) < SCRIPTS_MAX,
            "only the end of the scripts let it in"
        );
    }
}

/// What came during a script was put behind what came at its end.
#[test]
fn who_runs_long_scripts_hears_messages_in_their_order() {
    let server = start("1");
    let (mut runner, mut other) = (server.client(), server.client());
    runner.call(&["HELLO", "3"]);
    call(&mut runner, "SUBSCRIBE ch");
    let script = "redis.call('publish', 'ch', 'last') while true do end";
    runner.send(&["EVAL", script, "1", "k"]).expect("sent");
    wait_until("it runs", || call(&mut other, "CLIENT LIST").contains("cmd=eval "));
    play(&mut other, &[("PUBLISH ch first", ":1"), ("PING", "+PONG")]);
    end_script(&server, &mut runner);
    for word in ["first", "last"] {
        assert!(runner.read().expect("a message").to_string().contains(word));
    }
}

#[test]
fn nobody_waits_for_a_busy_script_without_being_told() {
    let server = start("2");
    let (mut client, mut waiter) = (server.client(), server.client());
    waiter.send(&["BLPOP", "held", "queue", "0"]).expect("sent");
    wait_for_blocked(&mut client, "1");
    call(&mut client, "CONFIG SET busy-reply-threshold 5");
    let mut runner = server.client();
    runner.send(&["EVAL", ENDLESS, "1", "held"]).expect("sent");
    wait_until("it is busy", || call(&mut client, "PING").starts_with("-BUSY"));
    for line in ["CLIENT PAUSE 600000", "RPUSH queue x"] {
        assert!(call(&mut client, line).starts_with("-BUSY"), "{line}");
    }
    play(&mut client, &[("MULTI", "+OK"), ("INFO server", "+QUEUED")]);
    assert!(call(&mut client, "EXEC").contains("BUSY"));
    play(&mut client, &[("SET other 1", "+OK")]);
    end_script(&server, &mut runner);
}
