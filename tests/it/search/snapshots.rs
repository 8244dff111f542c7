//! A reply shows the documents between two transactions, while several clients write.
//!
//! Each writer has its own accounts and a model of them. Every transaction also counts itself in a
//! document, so a reply names the state of the model that it must equal.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::cluster::form;
use super::{count, run, start};
use crate::support::commands::call;
use crate::support::{COMPACT_ALL, Client, DEMOTE_ALL, Reply, Server, wait_until};

const WRITERS: usize = 2;
/// More than one read of a query.
const ACCOUNTS: usize = 300;
const ROUNDS: usize = 4;

/// The keys of the two writers are in different halves of the slots.
const PREFIXES: [&str; WRITERS] = ["d:{b}", "d:{a}"];

/// The field `x` is outside the schema.
const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA g TAG";
const QUERIES: [&str; 2] =
    ["FT.SEARCH i @g:{a} RETURN 1 x LIMIT 0 1000", "FT.AGGREGATE i * LOAD 2 @__key @x"];

/// The new value of each key. `None` deletes it.
type Transaction = Vec<(String, Option<u32>)>;

fn commit(
    client: &mut Client,
    history: &Mutex<Vec<Transaction>>,
    changes: Transaction,
    is_script: bool,
) {
    let lines = Vec::from_iter(changes.iter().map(|(key, value)| match value {
        Some(value) => format!("HSET {key} g a x {value}"),
        None => format!("DEL {key}"),
    }));
    let first_key = changes[0].0.clone();
    history.lock().expect("no panic").push(changes);
    if is_script {
        // It becomes long between two writes.
        let call = |line: &String| {
            format!("redis.call('{}') for _ = 1, 50000 do end ", line.replace(' ', "','"))
        };
        assert_eq!(
            client.call(&["EVAL", &String::from_iter(lines.iter().map(call)), "1", &first_key]),
            Reply::NullBulk
        );
        return;
    }
    client
        .send_raw(format!("MULTI\r\n{}\r\nEXEC\r\n", lines.join("\r\n")).as_bytes())
        .expect("sent");
    (0..lines.len() + 2)
        .for_each(|_| assert!(!matches!(client.read().expect("a reply"), Reply::Error(_))));
}

fn write(
    server: &Server,
    prefix: &str,
    history: &Mutex<Vec<Transaction>>,
    seed: u64,
    is_done: &AtomicBool,
) {
    let (client, rng) = (&mut server.client(), &mut StdRng::seed_from_u64(seed));
    let mut keys = Vec::from_iter((1..ACCOUNTS).map(|number| format!("{prefix}{number}")));
    let all = keys.iter().cloned().chain([prefix.to_owned()]);
    commit(client, history, all.map(|key| (key, Some(0))).collect(), false);
    for serial in (1..1_000_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let [a, b] = [(); 2].map(|()| rng.random_range(0..keys.len()));
        let mut changes = vec![
            (keys[a].clone(), Some(u32::MAX)),
            (prefix.to_owned(), Some(serial)),
            (keys[a].clone(), Some(serial)),
        ];
        if rng.random() {
            changes.push((std::mem::replace(&mut keys[b], format!("{prefix}new{serial}")), None));
        }
        changes.push((keys[b].clone(), Some(serial)));
        commit(client, history, changes, rng.random_ratio(1, 5));
    }
}

fn check_reply(reply: &str, histories: &[Mutex<Vec<Transaction>>]) {
    let words = Vec::from_iter(
        reply.split('"').skip(1).step_by(2).filter(|it| !["x", "__key"].contains(it)),
    );
    assert_eq!(words.len(), 2 * WRITERS * ACCOUNTS, "{reply:.200}");
    let found = BTreeMap::from_iter(words.chunks(2).map(|it| (it[0], it[1].parse::<u32>().ok())));
    for (prefix, history) in PREFIXES.iter().zip(histories) {
        let serial = found[prefix].expect("a number") as usize;
        let changes = history.lock().expect("no panic")[..=serial].concat();
        for (key, value) in BTreeMap::from_iter(changes) {
            assert_eq!(
                found.get(&*key).copied().flatten(),
                value,
                "{key} after transaction {serial}"
            );
        }
    }
}

fn check(written: [&Server; WRITERS], read: &Server) {
    let (seed, is_done) = (rand::random::<u64>(), &AtomicBool::new(false));
    println!("seed {seed}");
    let histories = &<[Mutex<_>; WRITERS]>::default();
    run(&mut written[0].client(), &[CREATE]);
    std::thread::scope(|scope| {
        for at in 0..WRITERS {
            scope.spawn(move || {
                write(written[at], PREFIXES[at], &histories[at], seed ^ at as u64, is_done)
            });
        }
        let reader = scope.spawn(|| {
            let client = &mut read.client();
            wait_until("the accounts exist", || {
                call(client, "FT._LIST") == "[+i]"
                    && count(client, "*") as usize == WRITERS * ACCOUNTS
            });
            QUERIES
                .repeat(ROUNDS)
                .iter()
                .for_each(|query| check_reply(&call(client, query), histories));
        });
        let result = reader.join();
        is_done.store(true, Ordering::Relaxed);
        result.expect("the replies are right");
    });
}

#[test]
fn replies_agree_with_the_model() {
    for options in [&["--threads", "4"], COMPACT_ALL, DEMOTE_ALL] {
        let server = &start(options);
        check([server; 2], server);
    }
}

#[test]
fn replies_of_a_replica_agree_with_the_model() {
    for options in [&[], DEMOTE_ALL] {
        let primary = &start(&["--repl-diskless-sync-delay", "0"]);
        let address = format!("127.0.0.1 {}", primary.port);
        check([primary; 2], &start(&[options, &["--replicaof", &address]].concat()));
    }
}

#[test]
fn replies_of_a_cluster_agree_with_the_model_on_each_shard() {
    let nodes = &form(2, 2, "").nodes;
    check([&nodes[0], &nodes[1]], &nodes[0]);
}

#[test]
fn row_of_a_cursor_has_one_version_of_its_document() {
    let (cluster, single) = (form(1, 1, ""), start(&[]));
    for server in [&single, &cluster.nodes[0]] {
        let client = &mut server.client();
        run(client, &[super::CREATE]);
        super::fill(client, 300);
        let first =
            call(client, "FT.AGGREGATE i * SORTBY 1 @n MAX 300 LOAD 1 @x WITHCURSOR COUNT 1");
        let cursor = first.trim_end_matches(']').rsplit(':').next().expect("an ID");
        run(client, &["HSET d:299 n 7 x new"]);
        let rest = call(client, &format!("FT.CURSOR READ i {cursor} COUNT 1000"));
        assert!(rest.ends_with(r#"["n", "7", "x", "new"]], :0]"#), "{rest}");
    }
}

#[test]
fn later_pages_of_a_cursor_have_the_format_of_the_first() {
    let server = start(&[]);
    let client = &mut server.client();
    run(client, &["HELLO 3", super::CREATE]);
    super::fill(client, 3);
    let first =
        call(client, "FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 1 FORMAT EXPAND DIALECT 3");
    let cursor = first.trim_end_matches(']').rsplit(':').next().expect("an ID");
    let second = call(client, &format!("FT.CURSOR READ i {cursor}"));
    assert!(first.contains("EXPAND") && second.contains("EXPAND"), "{first} {second}");
}

/// The first writes are pending when the workers of the replica start to share the rest.
#[test]
fn replica_with_several_indexes_applies_a_mixed_batch() {
    let primary = start(&["--repl-diskless-sync-delay", "0"]);
    let replica = start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let (client, follower) = (&mut primary.client(), &mut replica.client());
    run(client, &[CREATE, "FT.CREATE j SCHEMA g TAG"]);
    wait_until("the replica has the indexes", || call(follower, "FT._LIST") == "[+i, +j]");
    let script = "redis.call('HSET', 'd:0', 'g', 'a') redis.call('MSET', 'a', 1, 'b', 2) \
        for i = 1, 1000 do redis.call('HSET', 'd:' .. i, 'g', 'a') end";
    client.call(&["EVAL", script, "0"]);
    wait_until("the transaction arrives", || count(follower, "*") > 0);
    assert_eq!(count(follower, "*"), 1001);
}
