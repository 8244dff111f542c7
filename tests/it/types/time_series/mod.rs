//! Time series where they meet other features. `tests/transcripts/time-series.txt` covers the
//! replies, and `crates/timeseries` the data structure.

mod blocking;
mod cluster;
mod differential;
mod labels;
mod rules;
mod settings;

use crate::support::{Client, Reply, Server};

const OPTIONS: &[&str] =
    &["--enable-debug-command", "yes", "--threads", "2", "--repl-diskless-sync-delay", "0"];

/// Runs each line of `script`, which is a command, ` => ` and the expected reply. Without the
/// arrow, any reply but an error is accepted. A reply that ends in `*` is a prefix.
#[track_caller]
fn check(client: &mut Client, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) =
            line.split_once(" => ").map_or((line, None), |it| (it.0, Some(it.1)));
        let reply = call(client, command);
        match expected.map(|text| (text, text.strip_suffix('*'))) {
            None => assert!(!reply.starts_with('-'), "{command}: {reply}"),
            Some((_, Some(prefix))) => assert!(reply.starts_with(prefix), "{command}: {reply}"),
            Some((text, None)) => assert_eq!(reply, text, "{command}"),
        }
    }
}

fn call(client: &mut Client, line: &str) -> String {
    client.call(&line.split(' ').collect::<Vec<_>>()).to_string()
}

fn dump(client: &mut Client, key: &str) -> Vec<u8> {
    let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} does not exist") };
    payload
}

#[track_caller]
fn restore(client: &mut Client, key: &str, payload: &[u8]) {
    assert_eq!(client.call(&[b"RESTORE", key.as_bytes(), b"0", payload]).to_string(), "+OK");
}

/// Adds the samples 1 to `count`, each with its timestamp as the value.
fn fill(client: &mut Client, key: &str, count: usize) {
    let numbers = (1..=count).map(|n| n.to_string());
    let samples = numbers.flat_map(|n| [key.to_owned(), n.clone(), n]);
    client.call(&["TS.MADD".to_owned()].into_iter().chain(samples).collect::<Vec<_>>());
}

/// Redis Stack 7.4 saved the file, and then gave the replies that are expected here.
#[test]
fn a_snapshot_of_redis_stack_loads_with_its_open_buckets() {
    let mut server = Server::start(OPTIONS);
    server.kill();
    let snapshot = include_bytes!("../../../data/time-series-stack-7.4.rdb");
    std::fs::write(server.dir().join("dump.rdb"), snapshot).expect("the directory is writable");
    server.start_again(OPTIONS);
    check(&mut server.client(), include_str!("../../../data/time-series-stack-7.4.txt"));
}

#[test]
fn large_queries_are_offloaded_and_bounded() {
    let server = Server::start(OPTIONS);
    let mut client = server.client();
    check(&mut client, "TS.CREATE big LABELS size big");
    fill(&mut client, "big", 25_000);
    let range = call(&mut client, "TS.RANGE big - +");
    assert!(range.ends_with("[:25000, +25000]]") && range.matches("[:").count() == 25_000);
    assert_eq!(
        call(&mut client, "TS.MRANGE - + FILTER size=big"),
        format!(r#"[["big", [], {range}]]"#)
    );
    check(
        &mut client,
        "TS.RANGE big - + AGGREGATION sum 100000 => [[:0, +312512500]]
        TS.ADD big 9223372036854775807 1
        TS.RANGE big - + AGGREGATION max 1 EMPTY => -ERR TSDB: the reply would have more than 1000000*
        TS.RANGE big 25000 + COUNT 600000 AGGREGATION min,max 1 EMPTY => -ERR TSDB: the reply would*
        TS.MREVRANGE - + AGGREGATION twa 1 EMPTY FILTER size=big => -ERR TSDB: the reply would*
        TS.REVRANGE big - + COUNT 2 AGGREGATION sum 1 EMPTY => [[:9223372036854775807, +1], [:9223372036854775806, +0]]
        TS.DEL big - + => :25001",
    );
    let many = " a=1".repeat(1000);
    check(&mut client, &format!("TS.QUERYINDEX{many} => -ERR TSDB: a filter can have at most*"));
    check(
        &mut client,
        &format!("TS.MGET SELECTED_LABELS{many} FILTER a=1 => -ERR TSDB: SELECTED*"),
    );
}

/// Every prefix of a command, and every replacement of one argument, gets a reply.
#[test]
fn malformed_commands_do_not_crash_the_server() {
    let server = Server::start(OPTIONS);
    let mut client = server.client();
    let commands = [
        "TS.CREATE d RETENTION 9 ENCODING compressed CHUNK_SIZE 48 IGNORE 1 1 LABELS l 1",
        "TS.ADD s 1 1 ON_DUPLICATE sum DUPLICATE_POLICY last LABELS l 1",
        "TS.CREATERULE s d AGGREGATION twa 10 3",
        "TS.MADD s 5 1 s 50 2",
        "TS.INCRBY s 1 TIMESTAMP 70",
        "TS.ALTER s RETENTION 5 LABELS l 1",
        "TS.REVRANGE d 0 99 LATEST FILTER_BY_TS 3 FILTER_BY_VALUE 0 9 COUNT 9 ALIGN end AGGREGATION twa,countAll 5 BUCKETTIMESTAMP + EMPTY",
        "TS.MRANGE 0 99 LATEST SELECTED_LABELS l AGGREGATION avg 5 FILTER l=(1,2) m= GROUPBY l REDUCE max",
        "TS.MGET LATEST WITHLABELS FILTER l=1",
        "TS.SHARDQUERY TS.MGET FILTER l=1",
        "TS.INFO s DEBUG",
        "TS.DEL s 0 60",
        "TS.DELETERULE s d",
    ];
    let values = ["", "0", "-1", "9223372036854775807", "1e308", "nan", "s", "FILTER", "(", "*"];
    for command in commands {
        let args: Vec<&str> = command.split(' ').collect();
        client.call(&args);
        for at in 1..args.len() {
            client.call(&args[..at]);
            for value in values {
                client.call(&[&args[..at], &[value], &args[at + 1..]].concat());
            }
        }
    }
    let digest = call(&mut client, "DEBUG DIGEST");
    check(&mut client, &format!("DEBUG RELOAD\nDEBUG DIGEST => {digest}"));
}
