//! Snapshots, the AOF and backups work with several times `maxmemory`, in bounded memory.

use super::{
    KEYS, OPTIONS, TWO_WORKERS, assert_bounded, assert_bounded_after_load, assert_values, call,
    fill, for_each_key, info, key, limited_options, run_all, start_limited, value, wait_for_info,
};
use crate::backup::{Storage, checkpoint};
use crate::migration::slots::rewrite_aof;
use crate::support::{Reply, Server};

#[test]
#[ignore = "slow"]
fn bgsave_under_writes_stores_the_data_of_its_start() {
    // The device is small enough that the writes reuse its blocks.
    let options = limited_options("48mb", TWO_WORKERS);
    let mut server = Server::start(&options);
    let client = &mut server.client();
    fill(&server, "key", 0..KEYS, 0);
    run_all(client, &["CONFIG SET rdb-key-save-delay 1000", "BGSAVE"]);
    fill(&server, "key", 0..100, 1);
    assert_eq!(info(&server, "rdb_bgsave_in_progress"), 1);
    run_all(client, &["CONFIG SET rdb-key-save-delay 0"]);
    fill(&server, "key", 0..KEYS, 1);
    wait_for_info(&server, "rdb_bgsave_in_progress", "0");
    assert_bounded(&server);
    server.kill();
    server.start_again(&options);
    assert_values(&mut server.client(), "key", 0..KEYS, 0);
    assert_bounded_after_load(&server);
    // The file needs no tier.
    server.restart(OPTIONS);
    assert_eq!(call(&mut server.client(), "DBSIZE"), format!(":{KEYS}"));
}

fn check_aof(preamble: &str, threads: &str) {
    let aof = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0", "--appendfsync", "no"];
    let options = limited_options(
        "64mb",
        &[&aof[..], &["--aof-use-rdb-preamble", preamble, "--threads", threads]].concat(),
    );
    let mut server = Server::start(&options);
    let client = &mut server.client();
    fill(&server, "key", 0..KEYS / 2, 0);
    rewrite_aof(&server);
    fill(&server, "key", KEYS / 2..KEYS, 0);
    // The replay of these commands needs cold values.
    let changed = (0..KEYS).step_by(5);
    for_each_key(client, changed.clone(), |it| vec!["APPEND".into(), key("key", it), "!".into()]);
    run_all(client, &["DEL key:1"]);
    assert_bounded(&server);
    server.kill();
    server.start_again(&options);
    let client = &mut server.client();
    assert_values(client, "key", (2..KEYS).filter(|number| number % 5 != 0), 0);
    let replies = for_each_key(client, changed.clone(), |it| vec!["GET".into(), key("key", it)]);
    assert!(replies.into_iter().eq(changed.map(|it| Reply::Bulk((value(it, 0) + "!").into()))));
    assert_eq!(call(client, "EXISTS key:1"), ":0");
    assert_bounded_after_load(&server);
}

#[test]
#[ignore = "slow"]
fn an_aof_with_an_rdb_base_is_rewritten_and_replayed() {
    check_aof("yes", "2");
}

#[test]
#[ignore = "slow"]
fn an_aof_of_commands_is_rewritten_and_replayed() {
    check_aof("no", "1");
}

#[test]
#[ignore = "slow"]
fn a_backup_of_cold_values_restores_into_a_tiered_server() {
    let storage = Storage::directory();
    let options = limited_options("64mb", &["--backup-url", &storage.url]);
    let mut server = start_limited("64mb", &[]);
    fill(&server, "key", 0..KEYS / 2, 0);
    run_all(&mut server.client(), &["SAVE"]);
    // The first snapshot of the backup then consists of cold values.
    server.restart(&options);
    checkpoint(&[&server]);
    let target = start_limited("64mb", &[]);
    storage.succeed(&format!("restore URL --to 127.0.0.1:{}", target.port));
    assert_values(&mut target.client(), "key", 0..KEYS / 2, 0);
    assert_bounded(&target);
}
