//! Tests for SORT. Its BY and GET patterns access undeclared keys, whose latches other workers may
//! hold.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::cluster::slots::single_node_cluster;
use crate::scripting::eval::start;
use crate::support::commands::{assert_replies, call, info};
use crate::support::lock_holder::Holder;
use crate::support::{Client, Reply, Server, wait_until};

/// Valkey 9.1 gives the same replies (check with `TSUBAME_TEST_SERVER`).
const REPLIES: &[(&str, &str)] = &[
    ("RPUSH l 3 1 2 10 9", ":5"),
    ("MSET w1 5 w2 3 w3 4 w9 1", "+OK"),
    ("HSET h1 f 7 g 1", ":2"),
    ("SORT l", r#"["1", "2", "3", "9", "10"]"#),
    ("SORT l DESC LIMIT 1 2", r#"["9", "3"]"#),
    ("SORT l ALPHA", r#"["1", "10", "2", "3", "9"]"#),
    ("SORT l LIMIT -2 2", r#"["1", "2"]"#),
    ("SORT l LIMIT 2 -5", r#"["3", "9", "10"]"#),
    ("SORT l LIMIT 7 1", "[]"),
    ("SORT l BY w*", r#"["10", "9", "2", "3", "1"]"#),
    ("SORT l BY h*->f GET # GET h*->f LIMIT 3 2", r#"["9", $-1, "1", "7"]"#),
    ("SORT l BY w* ALPHA DESC LIMIT 0 4", r#"["1", "3", "2", "9"]"#),
    ("SORT l BY nosort DESC LIMIT 1 2", r#"["10", "2"]"#),
    ("SORT l BY nosort GET w LIMIT 0 1", "[$-1]"),
    ("SORT l GET w* STORE d", ":5"),
    ("LRANGE d 0 -1", r#"["5", "3", "4", "1", ""]"#),
    ("SORT none STORE d", ":0"),
    ("EXISTS d", ":0"),
    ("ZADD z 1 c 2 b 3 a", ":3"),
    ("SORT z ALPHA", r#"["a", "b", "c"]"#),
    ("SORT z BY nosort DESC LIMIT 0 2", r#"["a", "b"]"#),
    ("SORT z", "-ERR One or more scores can't be converted into double"),
    ("SADD s c b a", ":3"),
    ("SORT s BY nosort DESC STORE d", ":3"),
    ("LRANGE d 0 -1", r#"["c", "b", "a"]"#),
    ("SORT w1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
    ("SORT l LIMIT 1 x NOSUCH", "-ERR value is not an integer or out of range"),
    ("SORT l NOSUCH LIMIT 1 x", "-ERR syntax error"),
    ("SORT l LIMIT 1", "-ERR syntax error"),
    ("SORT_RO l STORE d", "-ERR syntax error"),
    ("COMMAND GETKEYS SORT l BY STORE LIMIT 0 1 STORE a STORE b", r#"["l", "b"]"#),
];

#[test]
fn sort_replies_match_valkey() {
    assert_replies(&mut start("2", &[]).client(), REPLIES);
}

#[test]
fn cluster_mode_restricts_patterns_to_the_slot_of_the_key() {
    let server = single_node_cluster(&[]);
    let mut client = server.client();
    let denied = |option: &str| {
        format!(
            "-ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may \
             be in different slots."
        )
    };
    let (by, get) = (denied("BY"), denied("GET"));
    assert_replies(&mut client, &[("RPUSH {t}l 2 1", ":2"), ("MSET {t}w1 5 {t}w2 3", "+OK")]);
    for pattern in ["w*", "*{t}", "{}t*"] {
        assert_replies(
            &mut client,
            &[
                (&format!("SORT {{t}}l BY {pattern}"), &by),
                (&format!("SORT {{t}}l GET {pattern}"), &get),
            ],
        );
    }
    assert_replies(
        &mut client,
        &[
            ("SORT {t}l BY {t}w* GET {t}w* GET #", r#"["3", "2", "5", "1"]"#),
            ("SORT {t}l BY nosort GET #", r#"["2", "1"]"#),
            ("SORT {t}l GET w", &get),
            ("SORT {t}l STORE x", "-CROSSSLOT Keys in request don't hash to the same slot"),
        ],
    );
}

/// Enough weight keys to span many shards.
const WEIGHTS: usize = 20;

/// Panics if the reply shows a partial MSET. All weights are equal at any time.
fn check_weights(reply: &Reply) {
    let Reply::Array(weights) = reply else { panic!("expected an array: {reply}") };
    assert_eq!(weights.len(), WEIGHTS);
    assert!(weights.iter().all(|weight| *weight == weights[0]), "{reply}");
}

#[test]
fn sort_reads_external_keys_atomically() {
    const RUNS: usize = 200;
    let server = start("2", &[]);
    let numbers: Vec<String> = (0..WEIGHTS).map(|n| n.to_string()).collect();
    let write = |client: &mut Client, value: usize| {
        let pairs = numbers.iter().flat_map(|n| [format!("w{n}"), value.to_string()]);
        let args: Vec<String> = std::iter::once("MSET".to_owned()).chain(pairs).collect();
        assert_eq!(client.call(&args).to_string(), "+OK");
    };
    let mut first = server.client();
    write(&mut first, 0);
    first.call(&[&["RPUSH".to_owned(), "l".to_owned()], &numbers[..]].concat());
    let is_done = AtomicBool::new(false);
    let sort = ["SORT", "l", "BY", "w*", "GET", "w*"];
    let eval = [&["EVAL", "return redis.call(unpack(ARGV))", "0"], &sort[..]].concat();
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut client = server.client();
                (1..)
                    .take_while(|_| !is_done.load(Ordering::Relaxed))
                    .for_each(|n| write(&mut client, n));
            });
        }
        let readers = [(); 3].map(|()| {
            scope.spawn(|| {
                let mut client = server.client();
                for _ in 0..RUNS {
                    check_weights(&client.call(&sort));
                    check_weights(&client.call(&eval));
                    assert_replies(&mut client, &[("MULTI", "+OK"), ("INCR total", "+QUEUED")]);
                    assert_eq!(client.call(&sort).to_string(), "+QUEUED");
                    let Reply::Array(replies) = client.call(&["EXEC"]) else {
                        panic!("expected an array")
                    };
                    check_weights(&replies[1]);
                }
            })
        });
        let results = readers.map(thread::ScopedJoinHandle::join);
        is_done.store(true, Ordering::Relaxed);
        results.into_iter().for_each(|result| result.expect("a reader thread panicked"));
    });
    assert_eq!(call(&mut first, "GET total"), format!("\"{}\"", 3 * RUNS));
}

fn transaction_retries(client: &mut Client) -> u64 {
    let lines = ["thread_0", "thread_1"].map(|thread| info(client, "threads", thread));
    let fields = lines.iter().flat_map(|line| line.split(','));
    let counts = fields.filter_map(|field| field.strip_prefix("transaction_retries="));
    counts.map(|count| count.parse::<u64>().expect("a number")).sum()
}

/// Runs `lines` while a script holds the key `held`, which they access without declaring it.
/// Returns the last reply.
fn run_during_script(server: &Server, lines: &[&str]) -> String {
    let mut holder = Holder::lock(server, "held");
    let (mut client, mut watcher) = (server.client(), server.client());
    let before = transaction_retries(&mut watcher);
    let (last, queued) = lines.split_last().expect("at least one command");
    queued.iter().for_each(|line| drop(call(&mut client, line)));
    client.send(&last.split(' ').collect::<Vec<_>>()).expect("sent");
    wait_until("the command hits a lock conflict", || transaction_retries(&mut watcher) > before);
    assert_eq!(holder.release(), "$-1");
    client.read().expect("a reply").to_string()
}

#[test]
fn retried_commands_are_applied_and_counted_once() {
    let server = start("2", &["--busy-reply-threshold", "60000"]);
    let mut client = server.client();
    assert_replies(&mut client, &[("RPUSH l b eld a", ":3"), ("MSET hb 3 held 2 ha 1", "+OK")]);
    assert_eq!(run_during_script(&server, &["SORT l BY h*"]), "[\"a\", \"eld\", \"b\"]");
    let transaction = ["MULTI", "INCR n", "HGET n f", "SORT l BY h* GET h* STORE d", "EXEC"];
    let reply = run_during_script(&server, &transaction);
    assert!(reply.starts_with("[:1, -WRONGTYPE ") && reply.ends_with(", :3]"), "{reply}");
    assert_replies(&mut client, &[("LRANGE d 0 -1", "[\"1\", \"2\", \"3\"]"), ("GET n", "\"1\"")]);
    for (command, calls, failed) in [("incr", 1, 0), ("hget", 1, 1), ("sort", 2, 0)] {
        let line = info(&mut client, "commandstats", &format!("cmdstat_{command}"));
        assert!(line.starts_with(&format!("calls={calls},")), "{command}: {line}");
        assert!(line.contains(&format!(",failed_calls={failed}")), "{command}: {line}");
    }
    let changes = info(&mut client, "persistence", "rdb_changes_since_last_save");
    assert_eq!(changes, "10", "3 pushed elements, 3 weights, 1 increment and 3 stored elements");
}
