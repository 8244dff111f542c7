//! The `ts-*` settings, which are the defaults of a new series.

use super::{OPTIONS, call, check};
use crate::support::{Server, wait_until};

const SETTINGS: &str = "CONFIG SET ts-retention-policy 900 ts-duplicate-policy LAST \
    ts-chunk-size-bytes 64 ts-ignore-max-time-diff 5 ts-ignore-max-val-diff 0.1";

#[test]
fn settings_apply_to_new_series_only() {
    let server = Server::start(OPTIONS);
    let client = &mut server.client();
    check(client, &format!("TS.CREATE old\n{SETTINGS}\nTS.CREATE a\nTS.ADD b 1 1\nTS.INCRBY c 1"));
    check(client, "TS.ALTER old LABELS l 1");
    let info = call(client, "TS.INFO old");
    assert!(info.contains(":4096, +chunkType, +compressed, +duplicatePolicy, +block"), "{info}");
    for key in ["a", "b", "c"] {
        let info = call(client, &format!("TS.INFO {key}"));
        let expected = [
            "+retentionTime, :900,",
            "+chunkSize, :64, +chunkType, +compressed, +duplicatePolicy, +last",
            r#"+ignoreMaxTimeDiff, :5, +ignoreMaxValDiff, "0.1""#,
        ];
        assert!(expected.iter().all(|part| info.contains(part)), "{key}: {info}");
    }
    check(client, "TS.ADD b 6 1.05 => :1\nTS.ADD b 1 7 => :1\nTS.GET b => [:1, +7]");
}

#[test]
fn a_log_replays_identically_with_other_settings() {
    let (server, other) = (Server::start(OPTIONS), Server::start(OPTIONS));
    let (client, replayer) = (&mut server.client(), &mut other.client());
    server.take_oplog();
    let writes = "TS.CREATE a LABELS l 1
        TS.CREATE b RETENTION 7 UNCOMPRESSED IGNORE 1 inf
        TS.ADD c 1 NaN ON_DUPLICATE sum LABELS l 1 RETENTION 3
        TS.ADD d * 1 ENCODING compressed DUPLICATE_POLICY min
        TS.DECRBY e 1 TIMESTAMP 4 CHUNK_SIZE 48 LABELS l 1
        TS.INCRBY e 0.05 TIMESTAMP 5";
    // The first round uses the defaults on the server, and the second one on the replayer.
    check(replayer, SETTINGS);
    for _ in 0..2 {
        check(client, &format!("FLUSHALL\n{writes}"));
        for command in server.take_oplog() {
            let reply = replayer.call(&command).to_string();
            assert!(!reply.starts_with('-'), "{reply}");
        }
        assert_eq!(call(replayer, "DBSIZE"), ":5");
        assert_eq!(call(replayer, "DEBUG DIGEST"), call(client, "DEBUG DIGEST"));
        check(client, SETTINGS);
        check(
            replayer,
            "CONFIG SET ts-retention-policy 0 ts-duplicate-policy block ts-chunk-size-bytes 4096
            CONFIG SET ts-ignore-max-time-diff 0 ts-ignore-max-val-diff 0",
        );
    }
}

const POLICY: &str = "CONFIG SET ts-compaction-policy avg:10m:1d;STD.P:2M:0:5s;sum:1s:2h";

/// The names, labels and settings are those that Redis Stack 7.4 gives.
#[test]
fn the_compaction_policy_applies_to_series_that_a_sample_creates() {
    let (server, other) = (Server::start(OPTIONS), Server::start(OPTIONS));
    let (client, replayer) = (&mut server.client(), &mut other.client());
    server.take_oplog();
    check(
        client,
        &format!(
            "TS.ADD before 1 1
            {POLICY} ts-encoding uncompressed
            SET a_SUM_1000 taken
            TS.ADD a 1 1 RETENTION 500 LABELS l v
            TS.MADD a 2 2 a 10 9
            TS.RANGE a_AVG_10 - + => [[:0, +1.5]]
            TS.INCRBY b 1
            TS.CREATE c
            TS.ADD c 1 1
            EXISTS a_STD.P_120000_5000 b_AVG_10 b_STD.P_120000_5000 b_SUM_1000 => :4
            DBSIZE => :10"
        ),
    );
    let info = call(client, "TS.INFO a_AVG_10");
    let labels = r#"[["l", "v"], ["aggregation", "AVG"], ["time_bucket", "10"]]"#;
    for part in ["+retentionTime, :86400000", "+uncompressed", labels, "+sourceKey, \"a\""] {
        assert!(info.contains(part), "{info}");
    }
    check(client, "TS.QUERYINDEX l=v time_bucket=10 => [\"a_AVG_10\"]");
    check(replayer, "CONFIG SET ts-compaction-policy max:1h:0");
    for command in server.take_oplog() {
        assert!(!replayer.call(&command).to_string().starts_with('-'));
    }
    assert_eq!(call(replayer, "DEBUG DIGEST"), call(client, "DEBUG DIGEST"));
}

#[test]
fn the_compaction_policy_needs_a_hash_tag_in_a_cluster() {
    let server = Server::start(&["--cluster-enabled", "yes", "--threads", "2"]);
    let client = &mut server.client();
    check(client, &format!("{POLICY}\nCLUSTER ADDSLOTSRANGE 0 16383"));
    wait_until("the cluster is up", || call(client, "CLUSTER INFO").contains("state:ok"));
    check(client, "TS.ADD a 1 1 => -ERR TSDB: ts-compaction-policy requires a hash tag*");
    check(client, "DBSIZE => :0\nTS.ADD {a} 1 1\nDBSIZE => :4");
}

#[test]
fn settings_that_cannot_be_honored_are_refused() {
    let server = Server::start_with_file(
        "ts-compaction-policy \"\"\nts-encoding UNCOMPRESSED\nts-num-threads 8\n",
    );
    for (setting, error) in [
        ("ts-compaction-policy max:1M", "expected rules"),
        ("ts-chunk-size-bytes 50", "multiple of 8"),
        ("ts-ignore-max-val-diff nan", "finite"),
        ("ts-ignore-max-val-diff -1", "not negative"),
    ] {
        let reply = call(&mut server.client(), &format!("CONFIG SET {setting}"));
        assert!(reply.starts_with("-ERR") && reply.contains(error), "{setting}: {reply}");
    }
    let refusal = Server::startup_error(&["--ts-compaction-policy", "max:1x:1h"]);
    assert!(refusal.contains("expected rules"), "{refusal}");
    let module = ["--loadmodule", "redistimeseries.so", "RETENTION_POLICY", "5"];
    let refusal = Server::startup_error(&module);
    assert!(refusal.contains("takes no arguments"), "{refusal}");
}
