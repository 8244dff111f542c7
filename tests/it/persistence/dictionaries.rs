//! A standard snapshot has the dictionaries, so data takes the same memory after a restart.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use crate::memory::fits_again::run_all;
use crate::support::commands::{assert_replies, call, info, start};
use crate::support::{Server, wait_until};

/// Returns messages that are made from a few texts, which no other `kind` has.
fn messages(kind: u64, count: usize) -> Vec<Vec<String>> {
    let rng = &mut StdRng::seed_from_u64(kind);
    let mut text = || String::from_iter((0..2000).map(|_| rng.random_range('a'..='p')));
    let texts = Vec::from_iter((0..20).map(|_| text()));
    let command = |n| {
        let message = format!("{n} {}", texts.choose(rng).expect("some"));
        vec!["SET".to_owned(), format!("mail:{kind}:{n}"), message]
    };
    (0..count).map(command).collect()
}

fn number(server: &Server, field: &str) -> u64 {
    info(&mut server.client(), "memory", field).parse().expect("the field is a number")
}

#[test]
fn each_value_gets_its_dictionary_again() {
    // The limit makes the server compress the values at once.
    let mut server = start(&["--maxmemory", "1", "--threads", "1"]);
    let client = &mut server.client();
    for kind in 0..3 {
        call(client, "CONFIG SET maxmemory 0");
        run_all(client, &messages(kind, 5000));
        call(client, "CONFIG SET maxmemory 1");
        wait_until("the data is compact", || {
            number(&server, "compressed_strings") + 300 >= 5000 * (kind + 1)
        });
    }
    let fields = ["compression_dictionaries", "compression_saved_bytes"];
    let [dictionaries, saved_bytes] = fields.map(|field| number(&server, field));
    assert!(dictionaries >= 3, "{dictionaries}");
    assert_eq!(call(client, "SAVE"), "+OK");
    server.restart(&["--rdb-save-dictionaries", "no"]);
    // A dictionary from the transition between two kinds is dropped if the others are better.
    assert!((3..=dictionaries).contains(&number(&server, fields[0])));
    assert!(number(&server, fields[1]) >= saved_bytes / 100 * 99);

    assert_eq!(call(&mut server.client(), "SAVE"), "+OK");
    let file = std::fs::read(server.dir().join("dump.rdb")).expect("the file exists");
    assert!(!String::from_utf8_lossy(&file).contains("tsubame-dictionary"));
}

/// Regression test: the dictionary of the base was kept for the later values, which then did not fit.
#[test]
fn replay_trains_a_dictionary_for_values_that_differ_from_the_base() {
    let options = "--appendonly yes --auto-aof-rewrite-percentage 0 --maxmemory 14mb --threads 1 \
                   --maxmemory-policy allkeys-lru";
    let options = Vec::from_iter(options.split(' '));
    let mut server = start(&options);
    let client = &mut server.client();
    run_all(client, &messages(0, 8000));
    call(client, "BGREWRITEAOF");
    wait_until("the rewrite has ended", || {
        server.dir().join("appendonlydir/appendonly.aof.2.base.rdb").exists()
            && info(client, "persistence", "aof_rewrite_in_progress") == "0"
    });
    run_all(client, &messages(1, 16_000));
    assert_eq!(call(client, "DBSIZE"), ":24000");
    server.restart(&options);
    assert_replies(&mut server.client(), &[("SET new 1", "+OK"), ("DBSIZE", ":24001")]);
    assert!(number(&server, "used_memory") < 14 << 20);
}

#[test]
fn dump_that_flushall_writes_has_no_dictionary() {
    let server = start(&["--save", "3600 1", "--rdb-format", "native", "--compact-all", "yes"]);
    let client = &mut server.client();
    wait_until("a dictionary is in use", || {
        run_all(client, &messages(0, 1000));
        number(&server, "compressed_strings") > 0
    });
    for (command, has_dictionary) in [("SAVE", true), ("FLUSHALL ASYNC", false)] {
        assert_eq!(call(client, command), "+OK");
        wait_until("the dump is written", || {
            let file = std::fs::read(server.dir().join("dump.rdb")).expect("the file exists");
            String::from_utf8_lossy(&file).contains("tsubame-dictionary") == has_dictionary
        });
    }
}

/// Regression test: without a limit, nothing was compressed before the whole log had been replayed.
#[test]
#[ignore = "slow"]
fn aof_is_compressed_while_it_is_replayed() {
    const BYTES: u64 = 100 << 20;
    let options = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0", "--threads", "2"];
    let mut server = start(&options);
    run_all(&mut server.client(), &messages(0, BYTES as usize / 2000));
    server.restart(&options);
    assert!(number(&server, "compression_pending_bytes") < BYTES / 3);
}

/// A restore, an import or a slot migration sends the keys in any order, and without dictionaries.
#[test]
fn values_that_needed_several_dictionaries_fit_when_they_arrive_mixed() {
    let server = start(&["--maxmemory", "14mb", "--threads", "1"]);
    let mut commands = Vec::from_iter((0..4).flat_map(|kind| messages(kind, 8000)));
    commands.shuffle(&mut StdRng::seed_from_u64(0));
    run_all(&mut server.client(), &commands);
    assert_eq!(call(&mut server.client(), "DBSIZE"), ":32000");
}
