//! Tests snapshots of large values. They are copied incrementally during concurrent writes, but the
//! file must show them at a single point in time.

use std::collections::HashSet;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tsubame_config::Config;
use tsubame_storage::keyspace::{FromConfig, Obj, ValueRef};
use tsubame_storage::rdb::{Decoded, Item, Parser};
use tsubame_types::Limits;
use tsubame_types::listpack::Value;

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Server, wait_until};

/// The number of values per type, and their initial number of elements, which is too large to be
/// copied in one piece.
const VALUES: u32 = 3;
const ELEMENTS: u32 = 4000;

/// Returns the element for `number`. Elements are long enough for a list to have many nodes.
fn element(number: u32) -> String {
    format!("{number}:{}", "tsubame".repeat(number as usize % 20))
}

fn fill(client: &mut Client) {
    for value in 0..VALUES {
        let numbers: Vec<u32> = (value * ELEMENTS..(value + 1) * ELEMENTS).collect();
        for chunk in numbers.chunks(500) {
            let call = |client: &mut Client, command: &str, args: Vec<String>| {
                let key = format!("{command}:{value}");
                client.call(&[vec![command.to_owned(), key], args].concat());
            };
            call(client, "SADD", chunk.iter().map(|n| element(*n)).collect());
            call(client, "RPUSH", chunk.iter().map(|n| element(*n)).collect());
            let pairs = |first: fn(u32) -> String, second: fn(u32) -> String| {
                chunk.iter().flat_map(|n| [first(*n), second(*n)]).collect()
            };
            call(client, "HSET", pairs(element, |_| "100".to_owned()));
            call(client, "ZADD", pairs(|_| "100".to_owned(), element));
        }
        for number in numbers {
            client
                .send(&["XADD", &format!("XADD:{value}"), "*", "n", &element(number)])
                .expect("the request should be sent");
        }
        (0..ELEMENTS).for_each(|_| drop(client.read()));
        assert_replies(client, &[(&format!("XGROUP CREATE XADD:{value} g 0"), "+OK")]);
    }
}

/// Moves elements and amounts between values, in atomic operations that preserve the totals.
fn mutate_values(server: &Server, mut rng: StdRng, is_done: &AtomicBool) {
    const EXCHANGE: &str = "local a, b = redis.call('LINDEX', KEYS[1], ARGV[1]), redis.call('LINDEX', KEYS[1], ARGV[2]) \
        if a and b then redis.call('LSET', KEYS[1], ARGV[1], b) redis.call('LSET', KEYS[1], ARGV[2], a) end";
    const MOVE: &str = "local all = redis.call('LPOP', KEYS[1], 300) \
        if all then redis.call('RPUSH', ARGV[1], unpack(all)) end";
    const REPLACE: &str = "if redis.call('COPY', KEYS[1], 'copy') == 1 then \
        redis.call('DEL', KEYS[1]) redis.call('RENAME', 'copy', KEYS[1]) end";
    let client = &mut server.client();
    while !is_done.load(Ordering::Relaxed) {
        let mut key = |kind: &str| format!("{kind}:{}", rng.random_range(0..VALUES));
        let [h, g] = [(); 2].map(|()| key("HSET"));
        let [z, y] = [(); 2].map(|()| key("ZADD"));
        let [s, r] = [(); 2].map(|()| key("SADD"));
        let [l, m] = [(); 2].map(|()| key("RPUSH"));
        let x = key("XADD");
        let any = key(["HSET", "ZADD", "SADD", "RPUSH", "XADD"][rand::random_range(0..5)]);
        let [a, b] = [(); 2].map(|()| element(rng.random_range(0..VALUES * ELEMENTS)));
        let [i, j] = [(); 2].map(|()| rng.random_range(0..ELEMENTS).to_string());
        let transaction = |client: &mut Client, commands: [&[&str]; 2]| {
            client.call(&["MULTI"]);
            commands.iter().for_each(|command| drop(client.call(command)));
            client.call(&["EXEC"]);
        };
        match rng.random_range(0..40) {
            0 => drop(client.call(&["EVAL", REPLACE, "1", &any])),
            1 => drop(client.call(&["RENAMENX", &any, &format!("away:{any}")])),
            2 => drop(client.call(&["SWAPDB", "0", "1"])),
            3 => drop(client.call(&["MOVE", &any, "1"])),
            4 => drop(client.call(&["EVAL", MOVE, "1", &l, &m])),
            5..8 => drop(client.call(&["EVAL", EXCHANGE, "1", &l, &i, &j])),
            8..14 => drop(client.call(&["LMOVE", &l, &m, "LEFT", "RIGHT"])),
            14..20 => drop(client.call(&["SMOVE", &s, &r, &a])),
            20..26 => {
                transaction(client, [&["HINCRBY", &h, &a, "-7"], &["HINCRBY", &g, &b, "7"]]);
            }
            26..32 => {
                transaction(client, [&["ZINCRBY", &z, "-7", &a], &["ZINCRBY", &y, "7", &b]]);
            }
            32..34 => drop(client.call(&["XREADGROUP", "GROUP", "g", "c", "STREAMS", &x, ">"])),
            _ => {
                let trim = ["XTRIM", &x, "MAXLEN", &ELEMENTS.to_string()];
                transaction(client, [&["XADD", &x, "*", "n", &a], &trim]);
            }
        }
    }
}

/// The totals for each type in an RDB file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    set_members: usize,
    hash_sum: i64,
    score_sum: i64,
    list_elements: usize,
    /// The length of the longest stream.
    stream_len_max: u64,
}

fn read_totals(file: &Path) -> Totals {
    let mut parser = Parser::new(File::open(file).expect("the file should exist"));
    let (limits, mut totals) = (Limits::from_config(&Config::default()), Totals::default());
    let (mut members, mut entries) = (HashSet::new(), HashSet::new());
    loop {
        match parser.next().expect("the file should be valid") {
            Item::Key(record) => {
                let Decoded::Entry(entry) =
                    record.decode(&limits, 0).expect("the value should be valid")
                else {
                    panic!("unexpected expired or empty value");
                };
                let ValueRef::Obj(obj) = entry.value() else { panic!("unexpected string value") };
                match obj {
                    Obj::Set(set) => members.extend(set.iter().map(Value::to_vec)),
                    Obj::List(list) => entries.extend(list.iter_copied()),
                    Obj::Hash(hash) => {
                        let number = |value: Value<'_>| {
                            String::from_utf8(value.to_vec()).ok()?.parse::<i64>().ok()
                        };
                        totals.hash_sum += hash
                            .iter(0)
                            .map(|(_, value)| number(value).expect("a number"))
                            .sum::<i64>();
                    }
                    Obj::Zset(zset) => {
                        totals.score_sum +=
                            zset.iter(0..zset.len()).map(|(_, s)| s as i64).sum::<i64>();
                    }
                    Obj::Stream(stream) => {
                        totals.stream_len_max =
                            totals.stream_len_max.max(stream.entries.metadata().len);
                    }
                    _ => panic!("unexpected value type"),
                }
            }
            Item::End => {
                (totals.set_members, totals.list_elements) = (members.len(), entries.len());
                return totals;
            }
            _ => {}
        }
    }
}

#[test]
#[ignore = "slow"]
fn large_values_are_saved_at_a_single_point_in_time() {
    let seed = rand::random::<u64>();
    println!("seed {seed}");
    let all = VALUES * ELEMENTS;
    let expected = Totals {
        set_members: all as usize,
        hash_sum: i64::from(all) * 100,
        score_sum: i64::from(all) * 100,
        list_elements: all as usize,
        stream_len_max: ELEMENTS.into(),
    };
    for threads in ["1", "2"] {
        let server = Server::start(&["--threads", threads, "--enable-debug-command", "yes"]);
        let (client, is_done) = (&mut server.client(), AtomicBool::new(false));
        fill(client);
        std::thread::scope(|scope| {
            for writer in 0..4 {
                let rng = StdRng::seed_from_u64(seed + writer);
                let (server, is_done) = (&server, &is_done);
                scope.spawn(move || mutate_values(server, rng, is_done));
            }
            let found: Vec<Totals> = (0..5)
                .map(|_| {
                    assert_eq!(call(client, "SAVE"), "+OK");
                    read_totals(&server.dir().join("dump.rdb"))
                })
                .collect();
            is_done.store(true, Ordering::Relaxed);
            found.iter().for_each(|found| assert_eq!(*found, expected, "{threads} threads"));
        });
        // A flush during a save does not affect the next save.
        assert_replies(client, &[("BGSAVE", "+Background saving started"), ("FLUSHALL", "+OK")]);
        wait_until("the save ends", || {
            info(client, "persistence", "rdb_bgsave_in_progress") == "0"
        });
        assert_replies(client, &[("SAVE", "+OK"), ("DEBUG RELOAD", "+OK"), ("DBSIZE", ":0")]);
    }
}
