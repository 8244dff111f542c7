//! Full syncs, the replication stream and slot migration work with several times `maxmemory`.

use super::{
    KEYS, assert_bounded, assert_peak_below, assert_values, call, fill, info, read, run_all,
    send_all, set_faults, start_demoting_all, start_limited,
};
use crate::cluster::nodes::{form_cluster, node_text};
use crate::migration::slots::{self, SLOT, await_state, keys_in_slot, ok};
use crate::replication::links::{assert_same_data, replicaof, wait_for};
use crate::support::wait_until;

fn check_full_sync(diskless_sync: &str, diskless_load: &str, peak_bytes: u64) {
    let options = ["--repl-diskless-sync", diskless_sync, "--repl-diskless-load", diskless_load];
    let options = [&options[..], &["--repl-backlog-size", "256kb"]].concat();
    let [primary, replica] = &[(); 2].map(|()| start_limited("64mb", &options));
    fill(primary, "key", 0..KEYS * 3 / 4, 0);
    fill(replica, "old", 0..KEYS / 4, 0);
    replicaof(replica, primary);
    wait_for(replica, primary);
    assert_peak_below(primary, peak_bytes);
    // The replica must load a cold value for RENAME, and demote the values of the stream.
    run_all(&mut primary.client(), &["RENAME key:0 renamed:0"]);
    fill(primary, "key", KEYS * 3 / 4..KEYS, 0);
    wait_for(replica, primary);
    let client = &mut replica.client();
    assert_eq!(call(client, "DBSIZE"), format!(":{KEYS}"));
    assert_values(client, "key", 1..KEYS, 0);
    assert_values(client, "renamed", 0..1, 0);
    assert_eq!(info(primary, "sync_full"), 1);
    assert_peak_below(replica, peak_bytes);
}

#[test]
#[ignore = "slow"]
fn a_full_sync_through_files() {
    check_full_sync("no", "disabled", 20 << 20);
}

#[test]
#[ignore = "slow"]
fn a_diskless_full_sync_that_keeps_the_old_data_until_it_ends() {
    // The queues on both sides of the socket take several megabytes more.
    check_full_sync("yes", "swapdb", 30 << 20);
}

fn check_slot_migration(option: &str) {
    let options = [slots::OPTIONS, &["--maxmemory-policy", "allkeys-lru"]].concat();
    let [source, target] = &[(); 2].map(|()| start_limited("64mb", &options));
    form_cluster(&[source, target]);
    fill(source, "{b}", 0..KEYS / 2, 0);
    let id = node_text(target, "CLUSTER MYID");
    ok(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id}{option}"));
    await_state(source, "success");
    await_state(target, "success");
    wait_until("the source releases its records", || {
        keys_in_slot(source) == ":0" && info(source, "tiered_used_bytes") == 0
    });
    assert_values(&mut target.client(), "{b}", 0..KEYS / 2, 0);
    assert_bounded(source);
    assert_bounded(target);
}

#[test]
#[ignore = "slow"]
fn a_slot_moves_between_tiered_nodes() {
    check_slot_migration("");
}

#[test]
#[ignore = "slow"]
fn a_noevict_import_waits_for_demotion() {
    check_slot_migration(" NOEVICT");
}

#[test]
fn an_import_that_changes_cold_values_does_not_delay_other_clients() {
    let options = [slots::OPTIONS, &["--list-max-listpack-size", "2", "--threads", "1"]].concat();
    let [source, target] = &[(); 2].map(|()| start_demoting_all(&options));
    form_cluster(&[source, target]);
    let client = &mut source.client();
    run_all(client, &["SET {b}n 1", "RPUSH {b}list 1 2 3 4 5 6 7 8 9", "TS.CREATE {b}raw"]);
    run_all(client, &["TS.CREATE {b}sum", "TS.CREATERULE {b}raw {b}sum AGGREGATION sum 10"]);
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    let id = node_text(target, "CLUSTER MYID");
    ok(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id}"));
    await_state(target, "waiting-for-paused");

    let reads = info(target, "tiered_reads");
    set_faults(target, "read-stall 100");
    run_all(client, &["INCR {b}n", "LREM {b}list 0 5", "RENAME {b}n {b}m"]);
    run_all(client, &["TS.ADD {b}raw 1 7", "TS.ADD {b}raw 11 8"]);
    wait_until("the target requests a read", || info(target, "tiered_reads") > reads);
    run_all(&mut target.client(), &["SET {a} 1", "DEL {a}"]);
    set_faults(target, "");
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(target, "success");
    assert_eq!(info(target, "tiered_blocking_reads"), 0);
    let lines = ["GET {b}m", "LINDEX {b}list 4", "TS.GET {b}sum"];
    assert_eq!(
        lines.map(|line| call(&mut target.client(), line)),
        [r#""2""#, r#""6""#, "[:0, +7]"]
    );
}

/// Each case stalls in a read on the replica. Other keys stay accessible, and a reader of `first`
/// waits for the whole transaction.
#[test]
#[ignore = "slow"]
fn a_replica_that_reads_cold_values_does_not_delay_other_clients() {
    let options = ["--list-max-listpack-size", "2"];
    let [primary, replica] = &[(); 2].map(|()| start_demoting_all(&options));
    replicaof(replica, primary);
    wait_for(replica, primary);
    let (client, reader) = (&mut primary.client(), &mut replica.client());
    run_all(client, &["SET n 1", "RPUSH list 9 8 7 6 5 4 3 2 1"]);
    let cases: [(&[&str], &str, &str); 4] = [
        (&["INCR n"], "GET n", r#""2""#),
        (&["LREM list 0 5"], "LLEN list", ":8"),
        (&["SORT list STORE sorted"], "LLEN sorted", ":8"),
        (
            &[
                "MULTI",
                "SET first 1",
                "SELECT 1",
                "SET a 1",
                "SELECT 0",
                "INCR n",
                "DEL first",
                "EXEC",
            ],
            "EXISTS first",
            ":0",
        ),
    ];
    for (lines, query, expected) in cases {
        wait_for(replica, primary);
        let reads = info(replica, "tiered_reads");
        set_faults(replica, "read-stall 100");
        run_all(client, lines);
        wait_until("the replica requests a read", || info(replica, "tiered_reads") > reads);
        send_all(reader, &[query]);
        assert_eq!(call(&mut replica.client(), "EXISTS other"), ":0");
        assert!(!reader.has_reply(), "{query}");
        set_faults(replica, "");
        assert_eq!(read(reader), expected);
    }
    assert_eq!(info(replica, "tiered_blocking_reads"), 0);
    assert_same_data(replica, primary);
    assert_eq!(info(primary, "sync_full"), 1);
}

/// The replica stalls in the read for `INCR n`. The commands before it have changed an undeclared
/// key, unblocked a client and published a message. The command after it needs an undeclared key.
#[test]
fn a_stalled_transaction_with_undeclared_keys_is_atomic_on_a_replica() {
    let [primary, replica] = &[(); 2].map(|()| start_demoting_all(&[]));
    replicaof(replica, primary);
    wait_for(replica, primary);
    let client = &mut primary.client();
    run_all(client, &["SET n 1", "TS.CREATE late", "TS.CREATE late:sum"]);
    run_all(client, &["TS.CREATERULE late late:sum AGGREGATION sum 10", "TS.ADD late 1 5"]);
    wait_for(replica, primary);
    let [blocked, reader, subscriber] = &mut [(); 3].map(|()| replica.client());
    call(subscriber, "SUBSCRIBE channel");
    send_all(blocked, &["XREAD BLOCK 0 STREAMS stream 0"]);
    wait_until("the client blocks", || info(replica, "blocked_clients") == 1);
    let reads = info(replica, "tiered_reads");
    set_faults(replica, "read-stall 100");
    run_all(
        client,
        &["MULTI", "PUBLISH channel message", "TS.CREATE early", "TS.CREATE early:sum"],
    );
    run_all(client, &["TS.CREATERULE early early:sum AGGREGATION sum 10", "TS.ADD early 1 5"]);
    run_all(client, &["XADD stream 1 a 1", "INCR n", "XADD stream 2 a 2", "TS.ADD late 11 1"]);
    run_all(client, &["EXEC"]);
    wait_until("the replica requests a read", || info(replica, "tiered_reads") > reads);
    send_all(reader, &["EXISTS early:sum"]);
    assert_eq!(call(&mut replica.client(), "EXISTS other"), ":0");
    assert!(!reader.has_reply() && !blocked.has_reply() && !subscriber.has_reply());
    set_faults(replica, "");
    assert!(read(subscriber).contains("channel"));
    assert_eq!(read(reader), ":1");
    assert!(read(blocked).contains("2-0"));
    assert_eq!(call(reader, "TS.GET late:sum"), "[:0, +5]");
    assert_same_data(replica, primary);
    assert_eq!(info(primary, "sync_full"), 1);
}

/// `MIGRATE` owns the destination of a rule when the rest of a transaction needs it.
#[test]
fn a_replica_waits_for_an_undeclared_key_that_has_another_owner() {
    let [primary, replica] = &[(); 2].map(|()| start_demoting_all(&["--replica-read-only", "no"]));
    replicaof(replica, primary);
    wait_for(replica, primary);
    let client = &mut primary.client();
    run_all(client, &["SET n 1", "TS.CREATE raw", "TS.CREATE sum"]);
    run_all(client, &["TS.CREATERULE raw sum AGGREGATION sum 10", "TS.ADD raw 1 5"]);
    wait_for(replica, primary);
    let [migrator, reader] = &mut [(); 2].map(|()| replica.client());
    let target = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = target.local_addr().expect("an address").port();
    send_all(migrator, &[&format!("MIGRATE 127.0.0.1 {port} sum 0 600000 COPY")]);
    let connection = target.accept().expect("the replica connects");
    run_all(client, &["MULTI", "SET first 1", "INCR n", "TS.ADD raw 11 1", "EXEC"]);
    wait_until("the task runs", || node_text(replica, "INFO commandstats").contains("_incr:"));
    send_all(reader, &["GET first"]);
    assert_eq!(call(&mut replica.client(), "EXISTS other"), ":0");
    assert!(!reader.has_reply());
    drop((target, connection));
    assert_eq!(read(reader), r#""1""#);
    assert_eq!(call(reader, "TS.GET sum"), "[:0, +5]");
    assert_same_data(replica, primary);
    assert_eq!(info(primary, "sync_full"), 1);
}
