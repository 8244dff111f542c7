//! Shortcuts that must behave like the general path: pipelined transactions, key totals and shared
//! replies.

use rand::prelude::*;

use crate::support::commands::{assert_replies, barrier_count, call, info, wait_for_blocked};
use crate::support::{Client, Reply, Server, encode};

const OPTIONS: &[&str] = &["--threads", "4", "--databases", "20", "--enable-debug-command", "yes"];

fn seeded_rng() -> StdRng {
    let seed = rand::random();
    eprintln!("seed {seed}");
    StdRng::seed_from_u64(seed)
}

/// Sends all lines with one write.
fn pipeline(client: &mut Client, lines: &[impl AsRef<str>]) -> Vec<Reply> {
    let mut bytes = Vec::new();
    lines.iter().for_each(|it| encode(&mut bytes, &Vec::from_iter(it.as_ref().split(' '))));
    client.send_raw(&bytes).expect("the server reads");
    lines.iter().map(|_| client.read().expect("the server replies")).collect()
}

/// Picks a line, and replaces each `K` with a key and each `N` with a database.
fn random_line(rng: &mut StdRng, lines: &str) -> String {
    let line = lines.split(", ").choose(rng).expect("there are lines");
    let words = line.split(' ').map(|word| match word {
        "K" => format!("k{}", rng.random_range(0..12)),
        "N" => [0, 1, 17][rng.random_range(0..3)].to_string(),
        word => word.to_owned(),
    });
    Vec::from_iter(words).join(" ")
}

#[test]
fn pipelined_transactions_equal_queued_ones() {
    const WRITES: &str = "SET K 1, INCR K, GET K, DEL K K, MSET K a K b, RPUSH K x, BLPOP K K 0, \
        LMOVE K K LEFT RIGHT, RENAME K K, MOVE K N, HINCRBY K f 2, ZUNION 9 K, LCS long long LEN, \
        PUBLISH K x, EVAL return(redis.call('INCR',KEYS[1])) 1 K, EVAL return(1) 9, EVALSHA 00 0, \
        EVAL return(redis.call('APPEND',ARGV[1],'1')) 0 K, EVAL return(redis.call('DBSIZE')) 0, \
        EVAL_RO return(redis.call('DEL',KEYS[1])) 1 K";
    const SPECIAL: &str = "GET, NOSUCH, WATCH K, MULTI, EXEC x, DISCARD, SELECT N, PING, DBSIZE";
    const BETWEEN: &str = "WATCH K K, WATCH K, DEL K, SET K 5, AUTH some x, AUTH all x, AUTH all x";
    let (rng, servers) = (&mut seeded_rng(), [(); 2].map(|()| Server::start(OPTIONS)));
    let [mut whole, mut single] = servers.each_ref().map(Server::client);
    let mut compare = |lines: &[String]| {
        let expected = Vec::from_iter(lines.iter().flat_map(|it| pipeline(&mut single, &[it])));
        assert_eq!(pipeline(&mut whole, lines), expected, "{lines:?}");
    };
    compare(&[
        "ACL SETUSER some on >x ~k? +@all -incr".into(),
        "ACL SETUSER all on >x ~* &* +@all".into(),
        format!("SET long {}", "x".repeat(400)),
    ]);
    for _ in 0..100 {
        let mut lines = Vec::new();
        for _ in 0..rng.random_range(1..8) {
            lines.extend(rng.random_bool(0.5).then(|| random_line(rng, BETWEEN)));
            lines.push("MULTI".into());
            lines.extend((0..rng.random_range(0..7)).map(|_| random_line(rng, WRITES)));
            lines.extend(rng.random_bool(0.2).then(|| random_line(rng, SPECIAL)));
            lines.push("EXEC".into());
        }
        lines.push("DEBUG DIGEST".into());
        compare(&lines);
    }
    for field in ["total_commands_processed", "total_error_replies"] {
        assert_eq!(info(&mut whole, "stats", field), info(&mut single, "stats", field), "{field}");
    }
}

#[test]
fn pipelined_transaction_obeys_the_state_of_the_server() {
    let server = Server::start(OPTIONS);
    let client = &mut server.client();
    for (enter, leave, error) in [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", "-OOM"),
        ("CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0", "-NOREPLICAS"),
        ("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE", "-READONLY"),
    ] {
        assert_eq!(call(client, enter), "+OK");
        let replies = pipeline(client, &["MULTI", "SET k v", "EXEC"]);
        assert!(replies[1].to_string().starts_with(error), "{replies:?}");
        let script = "EVAL #!lua\nreturn(redis.call('SET',KEYS[1],'v')) 1 k";
        let replies = pipeline(client, &["MULTI", script, "EXEC"]);
        assert!(replies[1].to_string().starts_with(error), "{replies:?}");
        assert_replies(client, &[(leave, "+OK"), ("EXISTS k", ":0")]);
    }
}

#[test]
fn script_in_a_pipelined_transaction_obeys_a_quota() {
    let server = Server::start(&["--database-limits", "0 evict none maxmemory 1mb"]);
    let is_refused = |n: usize| {
        let script = format!("EVAL return(redis.call('SETRANGE',KEYS[1],99999,'x')) 1 k{n}");
        let replies = pipeline(&mut server.client(), &["MULTI", &script, "EXEC"]);
        replies[2].to_string().contains("OOM")
    };
    assert!((0..30).any(is_refused));
}

#[test]
fn key_totals_follow_every_change_without_the_barrier() {
    const CHANGES: &str = "SET K 1, SET K 1 EX 9999, MSET K a K b K c, DEL K K, PERSIST K, MOVE K N, \
        EXPIRE K 9999, RENAME K K, COPY K K DB N, SELECT N, SWAPDB N N";
    const RESETS: &str = "FLUSHDB, FLUSHDB ASYNC, FLUSHALL, DEBUG RELOAD";
    let (rng, server) = (&mut seeded_rng(), Server::start(OPTIONS));
    let client = &mut server.client();
    let exists = (0..12).fold("EXISTS".to_owned(), |line, number| format!("{line} k{number}"));
    let without_ttls = |reply: &Reply| {
        let text = reply.to_string();
        Vec::from_iter(text.split(',').filter(|it| !it.starts_with("avg_ttl"))).join(",")
    };
    for step in 0..300 {
        let line = random_line(rng, if step % 20 == 19 { RESETS } else { CHANGES });
        call(client, &line);
        let size = call(client, &exists);
        assert_eq!(call(client, "DBSIZE"), size, "{line}");
        for listing in ["KEYS *", "SCAN 0 COUNT 100"] {
            assert_eq!(format!(":{}", call(client, listing).matches('k').count()), size, "{line}");
        }
        // In a transaction, INFO visits all shards.
        let replies = pipeline(client, &["INFO keyspace", "MULTI", "INFO keyspace", "EXEC"]);
        assert_eq!(format!("[{}]", without_ttls(&replies[0])), without_ttls(&replies[3]), "{line}");
    }
    let before = barrier_count(client);
    pipeline(client, &["DBSIZE", "INFO", "SCAN 0", "KEYS *"]);
    assert_eq!(barrier_count(client), before + 1, "only KEYS takes the barrier");
}

#[test]
fn dbsize_never_shows_a_part_of_a_transaction() {
    let server = Server::start(OPTIONS);
    std::thread::scope(|scope| {
        let writers = ["a", "b", "c"].map(|name| {
            let mut client = server.client();
            // The expensive command makes the transaction long.
            let text = format!(
                "MSET {name}1 x {name}2 x, DEL {name}1 {name}2, MULTI, SETRANGE {name}1 400 x, \
                 LCS {name}1 {name}1 LEN, SET {name}2 x, EXEC, DEL {name}1 {name}2"
            );
            scope.spawn(move || {
                (0..100).for_each(|_| _ = pipeline(&mut client, &Vec::from_iter(text.split(", "))));
            })
        });
        let client = &mut server.client();
        while !writers.iter().all(|writer| writer.is_finished()) {
            for size in pipeline(client, &["DBSIZE"; 20]) {
                assert!([":0", ":2", ":4", ":6"].contains(&&*size.to_string()), "{size}");
            }
        }
    });
}

#[test]
fn dbsize_does_not_count_a_list_that_blocked_clients_empty_at_once() {
    let server = Server::start(OPTIONS);
    let mut readers = [(); 4].map(|()| server.client());
    let (mut consumers, mut writer) = ([(); 100].map(|()| server.client()), server.client());
    for _ in 0..5 {
        consumers.iter_mut().for_each(|it| it.send(&["BLPOP", "q", "0"]).expect("sent"));
        wait_for_blocked(&mut writer, "100");
        writer.send(&[&["RPUSH", "q"][..], &["x"; 100]].concat()).expect("sent");
        while !writer.has_reply() {
            readers.iter_mut().for_each(|reader| assert_eq!(call(reader, "DBSIZE"), ":0"));
        }
        consumers.iter_mut().chain([&mut writer]).for_each(|it| _ = it.read().expect("a reply"));
    }
}

#[test]
fn used_memory_includes_an_acknowledged_write_of_another_worker() {
    let server = Server::start(OPTIONS);
    let (mut writer, mut reader) = (server.client(), server.client());
    let mut used = || info(&mut reader, "memory", "used_memory").parse::<u64>().expect("a number");
    for number in 0..30 {
        let before = used();
        call(&mut writer, &format!("SETRANGE k{number} 4000000 x"));
        assert!(used() > before + 2_000_000);
    }
}

/// The replies exceed the socket's buffer, so some are sent in part and some are queued.
#[test]
fn shared_reply_keeps_its_value_when_the_key_changes() {
    let (rng, server) = (&mut seeded_rng(), Server::start(OPTIONS));
    let (mut lines, mut expected) = (Vec::new(), Vec::new());
    for fill in ["a", "b", "c", "d"].into_iter().cycle().take(60) {
        let len = [16_383, 16_384, 20_000, 70_000, 100_000, 262_144][rng.random_range(0..6)];
        let value = fill.repeat(len);
        lines.extend([format!("SET k {value}"), "GET k".into(), "SETRANGE k 0 !".into()]);
        lines.extend(["GET k", "APPEND k ?", "GETRANGE k 1 -1"].map(String::from));
        expected.extend([value.clone(), format!("!{}", &value[1..]), format!("{}?", &value[1..])]);
    }
    let replies = pipeline(&mut server.client(), &lines).into_iter().skip(1).step_by(2);
    assert!(replies.eq(expected.into_iter().map(|it| Reply::Bulk(it.into()))));
}
