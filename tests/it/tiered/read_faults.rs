//! A value that cannot be read causes an error. It never counts as missing, and no copy omits it.

use super::{
    OPTIONS, call, info, pipeline, read, run_all, send_all, set_faults, start_demoting_all,
    wait_for_info,
};
use crate::cluster::nodes::form_cluster;
use crate::migration::slots::{self, await_state, keys_in_slot, migrate};
use crate::replication::links::{assert_same_data, replicaof, wait_for};
use crate::support::{Server, wait_until};

/// Runs a write whose record does not reach the device, so that every read has a wrong checksum.
fn write_corrupt(server: &Server, line: &str) {
    set_faults(server, "lost-write 100");
    run_all(&mut server.client(), &[line]);
    set_faults(server, "");
}

#[track_caller]
fn assert_ioerr(reply: &str) {
    assert!(reply.starts_with('-') && reply.contains("IOERR"), "{reply:.200}");
}

#[test]
fn a_corrupt_value_fails_until_it_is_replaced() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    run_all(client, &["SET good 1", "RPUSH list bad"]);
    write_corrupt(&server, "MSET bad 1 deleted 1");
    for line in [
        "GET bad",
        "MGET good bad",
        "INCR bad",
        "GETDEL bad",
        "SET bad 2 GET",
        "DUMP bad",
        "RENAME bad other",
        "COPY bad other",
        "SORT list GET * STORE other BY nosort",
        "DEBUG DIGEST",
    ] {
        let reply = call(client, line);
        assert!(reply.starts_with("-IOERR"), "{line}: {reply}");
    }
    let replies = pipeline(client, &["GET good", "GET bad", "EXISTS bad other"]);
    assert_ioerr(&replies[1]);
    assert_eq!([&replies[0], &replies[2]], [r#""1""#, ":1"]);
    assert!(server.log().contains("'bad'") && info(&server, "tiered_read_errors") > 0);
    run_all(client, &["SET bad 2", "DEL deleted"]);
    assert_eq!(call(client, "MGET bad deleted"), r#"["2", $-1]"#);
}

#[test]
fn a_flipped_bit_never_reaches_the_client() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    let value = "v".repeat(20_000);
    // A bit may also flip in the padding around the record.
    for fault in ["write-bit-flip 100", "read-bit-flip 100", "read-error 100"] {
        set_faults(&server, fault);
        let mut replies = Vec::new();
        for _ in 0..20 {
            run_all(client, &[&format!("SET k {value}")]);
            replies.push(call(client, "GET k"));
        }
        replies.retain(|reply| reply.trim_matches('"') != value);
        assert!(!replies.is_empty(), "{fault} had no effect");
        replies.iter().for_each(|reply| assert_ioerr(reply));
    }
    set_faults(&server, "");
    assert_eq!(call(client, "GET k").trim_matches('"'), value);
}

#[test]
fn transactions_and_scripts_leave_no_partial_write() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    run_all(client, &["MSET good 1 kept 1"]);
    write_corrupt(&server, "SET bad 1");
    let writes = "redis.call('INCR', 'good') redis.call('SET', 'new', 1) redis.call('DEL', 'kept')";
    let [declared, undeclared, caught] = [("2 good bad", "call"), ("0", "call"), ("0", "pcall")]
        .map(|(keys, function)| {
            format!("EVAL {keys} | {writes} return redis.{function}('INCR', 'bad')")
        });
    server.take_oplog();
    for lines in [
        &["MULTI", "INCR good", "SET new 1", "INCR bad", "EXEC"][..],
        &["MULTI", "INCR good", "DBSIZE", "INCR bad", "EXEC"],
        &[&declared],
        &[&undeclared],
        &[&caught],
        &["MULTI", "SET new 1", &undeclared, "EXEC"],
    ] {
        let reply = pipeline(client, lines).pop().expect("a reply");
        assert!(reply.starts_with('-') && reply.contains("IOERR"), "{lines:?}: {reply}");
        assert_eq!(call(client, "MGET good kept new"), r#"["1", "1", $-1]"#, "{lines:?}");
    }
    assert_eq!(server.take_oplog().len(), 0);
}

#[test]
fn a_blocked_move_to_a_corrupt_list_keeps_its_element() {
    let server = start_demoting_all(&[]);
    let (client, blocked) = (&mut server.client(), &mut server.client());
    run_all(client, &["RPUSH done a"]);
    send_all(blocked, &["BLMOVE queue done LEFT LEFT 0"]);
    wait_for_info(&server, "blocked_clients", "1");
    write_corrupt(&server, "RPUSH done b");
    run_all(client, &["RPUSH queue c"]);
    assert_ioerr(&read(blocked));
    assert_eq!(call(client, "LRANGE queue 0 -1"), r#"["c"]"#);
}

#[test]
fn snapshots_fail_rather_than_omit_a_key() {
    let server = start_demoting_all(&["--appendonly", "yes"]);
    let client = &mut server.client();
    run_all(client, &["SET good 1", "SAVE"]);
    let saved = || std::fs::read(server.dir().join("dump.rdb")).expect("the file exists");
    let before = saved();
    write_corrupt(&server, "SET bad 1");
    assert!(call(client, "SAVE").starts_with('-'));
    run_all(client, &["BGSAVE"]);
    wait_for_info(&server, "rdb_bgsave_in_progress", "0");
    wait_for_info(&server, "rdb_last_bgsave_status", "err");
    assert!(saved() == before && server.log().contains("'bad'"));
    for preamble in ["yes", "no"] {
        run_all(client, &[&format!("CONFIG SET aof-use-rdb-preamble {preamble}"), "BGREWRITEAOF"]);
        wait_for_info(&server, "aof_rewrite_in_progress", "0");
        wait_for_info(&server, "aof_last_bgrewrite_status", "err");
    }
    // The AOF still has the value.
    run_all(client, &["DEBUG LOADAOF", "SAVE"]);
    assert_eq!(call(client, "MGET good bad"), r#"["1", "1"]"#);
}

#[test]
fn a_full_sync_fails_rather_than_omit_a_key() {
    let (primary, replica) = (start_demoting_all(&[]), Server::start(OPTIONS));
    run_all(&mut primary.client(), &["SET good 1"]);
    write_corrupt(&primary, "SET bad 1");
    replicaof(&replica, &primary);
    wait_until("the replica tries again", || info(&primary, "sync_full") > 1);
    assert_eq!(call(&mut replica.client(), "EXISTS good"), ":0");
    run_all(&mut primary.client(), &["SET bad 2"]);
    wait_for(&replica, &primary);
    assert_same_data(&replica, &primary);
}

#[test]
fn migrations_fail_rather_than_omit_a_key() {
    let [source, target] = &[(); 2].map(|()| start_demoting_all(slots::OPTIONS));
    form_cluster(&[source, target]);
    let client = &mut source.client();
    run_all(client, &["SET {b}good 1"]);
    write_corrupt(source, "SET {b}bad 1");
    assert_ioerr(&call(client, &format!("MIGRATE 127.0.0.1 {} {{b}}bad 0 60000", target.port)));
    migrate(source, target);
    await_state(source, "failed");
    await_state(target, "failed");
    assert_eq!(keys_in_slot(source), ":2");
    run_all(client, &["SET {b}bad 2"]);
    migrate(source, target);
    await_state(source, "success");
    assert_eq!(call(&mut target.client(), "MGET {b}good {b}bad"), r#"["1", "2"]"#);
}

#[test]
fn an_import_fails_rather_than_skip_a_write_to_a_corrupt_value() {
    let [source, target] = &[(); 2].map(|()| start_demoting_all(slots::OPTIONS));
    form_cluster(&[source, target]);
    let client = &mut source.client();
    run_all(client, &["SET {b}k 1", "DEBUG SLOTMIGRATION PREVENT-PAUSE 1"]);
    migrate(source, target);
    await_state(source, "waiting-to-pause");
    wait_for_info(target, "tiered_cold_keys", "1");
    set_faults(target, "read-error 100");
    run_all(client, &["INCR {b}k"]);
    wait_until("the read fails", || info(target, "tiered_read_errors") > 0);
    set_faults(target, "");
    run_all(client, &["DEBUG SLOTMIGRATION PREVENT-PAUSE 0"]);
    await_state(source, "failed");
    assert_eq!(call(client, "GET {b}k"), r#""2""#);
}

#[test]
fn a_replica_with_a_corrupt_value_synchronizes_again() {
    let (primary, replica) = (Server::start(OPTIONS), start_demoting_all(&[]));
    let client = &mut primary.client();
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    set_faults(&replica, "lost-write 100");
    run_all(client, &["SET bad 1"]);
    wait_for_info(&replica, "tiered_cold_keys", "1");
    set_faults(&replica, "");
    // A failed read of a client does not affect replication.
    assert_ioerr(&call(&mut replica.client(), "GET bad"));
    run_all(client, &["SET good 1"]);
    wait_for(&replica, &primary);
    assert_eq!(info(&primary, "sync_full"), 1);
    run_all(client, &["INCR bad"]);
    wait_until("the replica requests a full sync", || info(&primary, "sync_full") == 2);
    wait_for(&replica, &primary);
    assert_eq!(call(&mut replica.client(), "MGET good bad"), r#"["1", "2"]"#);
}

#[test]
fn loading_the_aof_fails_if_a_value_cannot_be_read() {
    let server = start_demoting_all(&["--appendonly", "yes"]);
    let client = &mut server.client();
    run_all(client, &["SET k 1"]);
    // The replay demotes the value between its batches.
    pipeline(client, &["INCR k"; 200]);
    set_faults(&server, "read-error 100");
    let reply = call(client, "DEBUG LOADAOF");
    assert!(reply.starts_with('-'), "{reply}");
    assert!(server.log().contains("tiered storage failed to read a value"), "{}", server.log());
}
