//! Compaction rules, whose destinations no command names, and the propagation of writes.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tsubame_storage::rdb::Checksum;

use super::{OPTIONS, call, check, dump, fill, restore};
use crate::cluster::nodes::node_text;
use crate::migration::slots::{info, rewrite_aof};
use crate::support::{Client, DEMOTE_ALL, Server, wait_until};

const RULE: &str = "TS.CREATE src\nTS.CREATE dst\nTS.CREATERULE src dst AGGREGATION sum 10";

/// Runs `test` with a rule from `src` to `dst`, once in memory and once with cold values.
fn with_rule(test: impl Fn(&Server, &mut Client)) {
    for tier in [&[], DEMOTE_ALL] {
        let server = Server::start(&[OPTIONS, tier].concat());
        let mut client = server.client();
        check(&mut client, RULE);
        test(&server, &mut client);
    }
}

#[test]
fn a_rule_follows_rename_and_survives_dump_and_reload() {
    with_rule(|_, client| {
        check(
            client,
            "TS.MADD src 1 1 src 2 2
            RENAME src src2
            RENAMENX dst dst2 => :1
            DEBUG RELOAD
            TS.GET dst2 LATEST => [:0, +3]",
        );
        let payloads = ["src2", "dst2"].map(|key| (key, dump(client, key)));
        check(client, "FLUSHALL");
        payloads.iter().for_each(|(key, payload)| restore(client, key, payload));
        // Under another name, a payload is a copy.
        restore(client, "other", &payloads[0].1);
        check(
            client,
            "TS.MADD other 3 100 other 20 1 src2 3 4 src2 10 5
            TS.RANGE dst2 - + LATEST => [[:0, +7], [:10, +5]]
            RENAME src2 dst2
            TS.ADD dst2 50 1
            TS.RANGE dst2 4 + => [[:10, +5], [:50, +1]]",
        );
    });
}

#[test]
fn late_samples_give_the_same_results_together_and_one_by_one() {
    let server = Server::start(OPTIONS);
    let (client, seed) = (&mut server.client(), rand::random());
    eprintln!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    for key in ["all", "each"] {
        check(client, &format!("TS.CREATE {key} DUPLICATE_POLICY SUM CHUNK_SIZE 128 UNCOMPRESSED"));
        for rule in ["avg", "twa", "std.p"] {
            check(client, &format!("TS.CREATE {key}:{rule}"));
            check(client, &format!("TS.CREATERULE {key} {key}:{rule} AGGREGATION {rule} 40"));
        }
    }
    for round in 1..30 {
        let mut madd = "TS.MADD".to_owned();
        for _ in 0..20 {
            let value =
                ["nan", "0.1", "7", "-2.5"][rng.random_range(0..40).min(rng.random_range(1..4))];
            let sample = format!("{} {value}", rng.random_range(0..round * 30));
            call(client, &format!("TS.ADD each {sample}"));
            madd += &format!(" all {sample}");
        }
        call(client, &madd);
        for suffix in ["", ":avg", ":twa", ":std.p"] {
            let range = |key| call(client, &format!("TS.RANGE {key}{suffix} - + LATEST"));
            let [all, each] = ["all", "each"].map(range);
            assert_eq!(all, each, "{suffix} after {madd}");
        }
    }
}

#[test]
fn late_writes_to_a_long_bucket_are_offloaded_with_their_destination() {
    let server = Server::start(&["--threads", "1"]);
    let client = &mut server.client();
    check(client, "TS.CREATE src DUPLICATE_POLICY LAST\nTS.CREATE dst");
    check(client, "TS.CREATERULE src dst AGGREGATION max 100000");
    fill(client, "src", 100_000);
    let parked = |client: &mut Client| {
        let page = call(client, "INFO threads");
        page.split(',').find(|field| field.starts_with("parked=")).map(str::to_owned)
    };
    for (command, max) in [
        ("TS.ADD src 5 1e6", 1_000_000),
        ("TS.MADD src 6 2e6 src 7 1", 2_000_000),
        ("TS.DEL src 5 6", 99_999),
    ] {
        let before = parked(client);
        check(client, &format!("{command}\nTS.GET dst => [:0, +{max}]"));
        assert_ne!(parked(client), before, "{command}");
    }
}

#[test]
fn a_partly_expired_bucket_is_recomputed_from_all_its_samples() {
    with_rule(|_, client| {
        check(
            client,
            "TS.ALTER src RETENTION 3
            TS.MADD src 1 10 src 9 20
            TS.ALTER src RETENTION 2
            RENAME src new
            DEBUG RELOAD
            TS.ADD new 8 1
            TS.RANGE new - + => [[:8, +1], [:9, +20]]
            TS.GET dst LATEST => [:0, +31]",
        );
    });
}

#[test]
fn a_rule_does_not_write_to_a_key_that_replaced_its_destination() {
    for replace in
        ["DEL dst\nTS.CREATE dst", "PEXPIREAT dst 1\nTS.CREATE dst", "COPY dst x\nRENAME x dst"]
    {
        with_rule(|_, client| {
            check(client, replace);
            check(
                client,
                "TS.MADD src 1 1 src 15 1
                TS.RANGE dst - + LATEST => []
                SET dst text
                TS.ADD src 25 1
                GET dst => \"text\"
                TS.DELETERULE src dst => -ERR TSDB: compaction rule does not exist",
            );
        });
    }
}

#[test]
fn a_compaction_fails_the_watchers_of_its_destination() {
    with_rule(|server, client| {
        check(client, "WATCH dst");
        check(&mut server.client(), "TS.ADD src 1 1\nTS.INFO dst");
        check(client, "MULTI\nEXEC => []\nWATCH dst");
        check(&mut server.client(), "TS.ADD src 10 1");
        check(client, "MULTI\nEXEC => *-1");
    });
}

/// `DBSIZE` makes the script roll back and run again under the barrier.
#[test]
fn a_restarted_script_applies_its_samples_once() {
    with_rule(|server, client| {
        let script = "for _, command in ipairs{ \
            {'TS.INCRBY', 'src', 1, 'TIMESTAMP', 5}, {'TS.ADD', 'src', 15, 2}, {'RENAME', 'dst', 'new'}, \
            {'TS.ALTER', 'src', 'LABELS', 'a', 2}, {'TS.ADD', 'new', 0, 10, 'ON_DUPLICATE', 'sum'}, \
            {'RENAME', 'src', 'src2'}, {'DBSIZE'}} do redis.call(unpack(command)) end";
        check(client, "TS.ADD src 5 1\nTS.ALTER src LABELS a 1");
        assert_eq!(client.call(&["EVAL", script, "0"]).to_string(), "$-1");
        assert!(node_text(server, "INFO everything").contains("transaction_retries=1"));
        check(client, "TS.RANGE new - + LATEST => [[:0, +12], [:10, +2]]");
        check(client, "TS.QUERYINDEX a=(1,2) => [\"src2\"]");
    });
}

/// The script locks the destination. The writer names only the source.
#[test]
fn concurrent_writers_and_long_scripts_agree_on_the_destination() {
    let script = "local before = redis.call('TS.GET', 'dst') for _ = 1, 200000 do end \
        return cjson.encode(before) == cjson.encode(redis.call('TS.GET', 'dst'))";
    with_rule(|server, client| {
        std::thread::scope(|scope| {
            let writers = [0, 1].map(|parity| {
                scope.spawn(move || {
                    let mut client = server.client();
                    (0..150).for_each(|n| {
                        check(&mut client, &format!("TS.ADD src {} 1", 6 * n + parity))
                    });
                })
            });
            while !writers.iter().all(|writer| writer.is_finished()) {
                assert_eq!(client.call(&["EVAL", script, "0"]).to_string(), ":1");
            }
        });
        let expected = call(client, "TS.RANGE src - + AGGREGATION sum 10");
        assert_eq!(call(client, "TS.RANGE dst - + LATEST"), expected);
    });
}

#[test]
fn a_replica_and_the_aof_compute_the_same_series() {
    let options = [OPTIONS, &["--appendonly", "yes", "--aof-use-rdb-preamble", "no"]].concat();
    let (mut primary, replica) = (Server::start(&options), Server::start(OPTIONS));
    let mut client = primary.client();
    check(&mut client, RULE);
    check(
        &mut client,
        "TS.CREATE var\nTS.CREATERULE src var AGGREGATION var.p 10\nTS.ADD src 1 0.1",
    );
    for aggregator in ["countNaN", "countAll", "twa"] {
        check(&mut client, &format!("TS.CREATE {aggregator}"));
        check(&mut client, &format!("TS.CREATERULE src {aggregator} AGGREGATION {aggregator} 10"));
    }
    check(&mut client, "TS.MADD src 5 2 src 12 NaN");
    rewrite_aof(&primary);
    check(&mut replica.client(), &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the replica is online", || call(&mut client, "WAIT 1 100") == ":1");
    check(
        &mut client,
        "TS.MADD src 13 NaN src 2 0.7 src 2 5 none 1 1 src 30 1 src 3 1\nTS.DEL src 1 1",
    );
    for add in ["TS.INCRBY n 1", "TS.DECRBY n 3 TIMESTAMP *", "TS.ADD m * 1", "TS.MADD src * 1"] {
        check(&mut client, add);
    }
    check(&mut client, "RENAME dst dst2\nTS.ADD src 4 1\nWAIT 1 0 => :1");
    let digest = format!("DEBUG DIGEST => {}", call(&mut client, "DEBUG DIGEST"));
    check(&mut replica.client(), &digest);
    assert_eq!(info(&replica, "unexpected_error_replies"), 0);
    primary.restart(&options);
    check(&mut primary.client(), &digest);
}

#[test]
fn deleting_the_last_sample_keeps_the_result_of_a_partly_expired_bucket() {
    let server = Server::start(OPTIONS);
    check(
        &mut server.client(),
        "TS.CREATE src RETENTION 100
        TS.CREATE dst
        TS.CREATERULE src dst AGGREGATION sum 50
        TS.MADD src 50 1 src 55 1 src 70 1 src 160 1
        TS.DEL src 160 160
        TS.ADD src 170 1
        TS.RANGE dst - + => [[:50, +3]]",
    );
}

/// With such a chain, the first sample of `TS.MADD` made the second one write to an unlocked key.
#[test]
fn a_restored_series_with_rules_has_no_source() {
    let server = Server::start(&[OPTIONS, &["--threads", "2"]].concat());
    let client = &mut server.client();
    for key in ["S", "A", "B"] {
        call(client, &format!("TS.CREATE {key} DUPLICATE_POLICY LAST"));
    }
    call(client, "TS.CREATERULE S A AGGREGATION sum 10");
    call(client, "TS.ADD S 100 1");
    let source = dump(client, "S");
    call(client, "DEL S");
    call(client, "TS.CREATERULE A B AGGREGATION sum 10");
    call(client, "TS.ADD A 1 1");
    // The item "has source" follows the type, the module ID, the key and seven items.
    let (mut payload, mut at) = (dump(client, "A"), 13);
    for _ in 0..7 {
        at += if payload[at] == 4 { 9 } else { 2 + usize::from(payload[at + 1] >> 6) };
    }
    assert_eq!(payload[at..at + 2], [2, 0]);
    payload.splice(at..at + 2, *b"\x02\x01\x05\x01S");
    payload.truncate(payload.len() - 8);
    let mut checksum = Checksum::new();
    checksum.update(&payload);
    payload.extend(checksum.value().to_le_bytes());
    call(client, "DEL A");
    restore(client, "A", &payload);
    restore(client, "S", &source);
    assert_eq!(call(client, "TS.MADD S 200 1 A 2 1"), "[:200, :2]");
    assert_eq!(call(client, "TS.RANGE A 100 +"), "[]");
}
