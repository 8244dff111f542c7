//! The `ts-*` settings, which are the defaults of a new series.

use super::{OPTIONS, call, check};
use crate::support::Server;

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

#[test]
fn settings_that_cannot_be_honored_are_refused() {
    let server = Server::start_with_file(
        "ts-compaction-policy \"\"\nts-encoding UNCOMPRESSED\nts-num-threads 8\n",
    );
    for (setting, error) in [
        ("ts-compaction-policy max:1M:1h", "TS.CREATERULE"),
        ("ts-chunk-size-bytes 50", "multiple of 8"),
        ("ts-ignore-max-val-diff nan", "finite"),
        ("ts-ignore-max-val-diff -1", "not negative"),
    ] {
        let reply = call(&mut server.client(), &format!("CONFIG SET {setting}"));
        assert!(reply.starts_with("-ERR") && reply.contains(error), "{setting}: {reply}");
    }
    let refusal = Server::startup_error(&["--ts-compaction-policy", "max:1M:1h"]);
    assert!(refusal.contains("TS.CREATERULE"), "{refusal}");
    let module = ["--loadmodule", "redistimeseries.so", "RETENTION_POLICY", "5"];
    let refusal = Server::startup_error(&module);
    assert!(refusal.contains("takes no arguments"), "{refusal}");
}
