//! Definitions in files, on replicas and in backups.

use super::{CREATE, keys, run, start};
use crate::backup::Storage;
use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, DEMOTE_ALL, wait_until};

/// The added field has the name of an option of the field before it.
const DEFINE: &[&str] = &[
    "HSET d:1 g x SORTABLE y",
    CREATE,
    "FT.ALTER i SCHEMA ADD SORTABLE TAG",
    "FT.CREATE json ON JSON SCHEMA $.a AS a NUMERIC",
    "FT.CREATE dropped PREFIX 1 old: SCHEMA g TAG",
    "FT.ALIASADD alias dropped",
    "FT.ALIASUPDATE alias json",
    "HSET old:1 g x",
    "FT.DROPINDEX dropped DD",
    r#"JSON.SET j $ {"a":1}"#,
    "HSET d:2 g x",
];

#[track_caller]
fn assert_defined(client: &mut Client) {
    assert_eq!([keys(client, "@g:{x}"), keys(client, "@SORTABLE:{y}")], ["d:1 d:2", "d:1"]);
    let found = r#"[:1, "j", ["a", "1"]]"#;
    wait_until("the alias works", || call(client, "FT.SEARCH alias @a:[1] RETURN 1 a") == found);
    assert_replies(client, &[("FT._LIST", "[+i, +json]"), ("DBSIZE", ":3")]);
}

#[test]
fn definitions_survive_a_restart_from_each_kind_of_file() {
    let no_preamble = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];
    let checkpoint = [DEMOTE_ALL, &["--save", "3600 1"]].concat();
    for (options, command) in [
        (&["--appendonly", "no"][..], "SAVE"),
        (&["--appendonly", "yes"], "PING"),
        (&["--appendonly", "yes"], "BGREWRITEAOF"),
        (&no_preamble, "BGREWRITEAOF"),
        (&checkpoint, "PING"),
    ] {
        let mut server = start(options);
        let client = &mut server.client();
        wait_until("no rewrite runs", || {
            info(client, "persistence", "aof_rewrite_in_progress") == "0"
        });
        run(client, &[DEFINE, &[command]].concat());
        wait_until("no rewrite runs", || {
            info(client, "persistence", "aof_rewrite_in_progress") == "0"
        });
        server.restart(options);
        assert_defined(&mut server.client());
    }
}

#[test]
fn replicas_get_definitions_from_the_stream_and_from_a_full_sync() {
    let primary = start(&["--repl-diskless-sync-delay", "0"]);
    let (client, follow) = (&mut primary.client(), format!("REPLICAOF 127.0.0.1 {}", primary.port));
    let replicas = [start(&[]), start(&[])];
    for (replica, lines) in replicas.iter().zip([DEFINE, &[]]) {
        let own = &mut replica.client();
        run(own, &["FT.CREATE stale SCHEMA g TAG", &follow]);
        wait_until("the link is up", || info(own, "replication", "master_link_status") == "up");
        run(client, lines);
        wait_until("the replica has the last write", || call(own, "EXISTS d:2") == ":1");
        assert_defined(own);
        assert!(call(own, "FT.DROPINDEX i").starts_with("-READONLY"));
    }
}

#[test]
fn restore_creates_the_indexes_of_a_snapshot() {
    let (source, target) = (start(&[]), start(&[]));
    run(&mut source.client(), &[DEFINE, &["SAVE"]].concat());
    let file = source.dir().join("dump.rdb");
    Storage::directory().succeed(&format!(
        "restore {} --to 127.0.0.1:{}",
        file.display(),
        target.port
    ));
    assert_defined(&mut target.client());
}
