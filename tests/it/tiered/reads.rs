//! Which commands read from the device, how often, and which clients wait for a read.

use super::blocked_clients::start_with_nodes;
use super::{
    call, growth, info, pipeline, read, run_all, send_all, set_faults, start_demoting_all,
};
use crate::support::{Client, Server, wait_until};

pub(super) const READS: [&str; 2] = ["tiered_reads", "tiered_blocking_reads"];

/// Starts a server with the cold keys `a`, `b` and `c`.
fn start() -> (Server, Client) {
    let server = start_demoting_all(&[]);
    let mut client = server.client();
    run_all(&mut client, &["MSET a 1 b 2 c 3"]);
    assert_eq!(info(&server, "tiered_cold_keys"), 3);
    (server, client)
}

/// Sends commands on a new connection, and waits until the server has requested `reads` records.
pub(super) fn send_and_stall(server: &Server, lines: &[&str], reads: u64) -> Client {
    let (mut client, before) = (server.client(), info(server, "tiered_reads"));
    set_faults(server, "read-stall 100");
    send_all(&mut client, lines);
    wait_until("the reads are requested", || info(server, "tiered_reads") == before + reads);
    client
}

/// Like [`send_and_stall`], for any number of records.
pub(super) fn stall_next_read(server: &Server, lines: &[&str]) -> Client {
    let (mut client, before) = (server.client(), info(server, "tiered_reads"));
    set_faults(server, "read-stall 100");
    send_all(&mut client, lines);
    wait_until("a read is requested", || info(server, "tiered_reads") > before);
    client
}

#[test]
fn commands_that_need_no_value_read_nothing() {
    let (server, mut client) = start();
    for line in [
        "EXISTS a b",
        "TYPE a",
        "TOUCH a",
        "TTL a",
        "PEXPIRETIME a",
        "EXPIRE a 1000",
        "PEXPIREAT a 9000000000000",
        "PERSIST a",
        "OBJECT IDLETIME a",
        "DEL a",
        "UNLINK a",
        "SET a 1",
        "SET a 1 KEEPTTL",
        "SET a 1 NX",
        "SETNX a 1",
        "SETEX a 1000 1",
        "MSET a 1 b 2",
        "MSETNX a 1 b 2",
        "SUNIONSTORE a missing",
        "MOVE a 1",
        "SWAPDB 0 1",
        "KEYS *",
        "SCAN 0 TYPE string",
        "RANDOMKEY",
        "WATCH a",
        "EVAL 0 | return redis.call('EXISTS', 'a')",
        "FLUSHALL",
    ] {
        run_all(&mut client, &["MSET a 1 b 2", "EXPIRE a 1000"]);
        assert_eq!(growth(&server, READS, || run_all(&mut client, &[line])), [0, 0], "{line}");
    }
}

#[test]
fn each_cold_value_takes_one_read_that_does_not_block() {
    let (server, mut client) = start();
    let cases: [(&[&str], u64, &str); 9] = [
        (&["GET a"], 1, r#""1""#),
        (&["SET a 1 GET"], 1, r#""1""#),
        (&["MGET a b missing a"], 2, r#"["1", "2", $-1, "1"]"#),
        (&["GET a", "PING", "STRLEN b", "GET c"], 3, r#""3""#),
        (&["MULTI", "GET a", "INCRBY b 0", "GET a", "EXEC"], 2, r#"["1", :2, "1"]"#),
        (&["EVAL 2 a b | return redis.call('MGET', unpack(KEYS))"], 2, r#"["1", "2"]"#),
        (&["EVAL 0 | return redis.call('GET', 'a') + redis.call('GET', 'b')"], 2, ":3"),
        (&["EVAL 1 a | return redis.call('GET', KEYS[1]) + redis.call('INCRBY', 'c', 0)"], 2, ":4"),
        (&["MULTI", "EVAL 0 | return redis.call('GET', 'c')", "EXEC"], 1, r#"["3"]"#),
    ];
    for (lines, reads, reply) in cases {
        let run = || assert_eq!(pipeline(&mut client, lines).pop().as_deref(), Some(reply));
        assert_eq!(growth(&server, READS, run), [reads, 0], "{lines:?}");
    }
}

#[test]
fn the_reads_of_a_pipeline_are_requested_together() {
    let (server, _) = start();
    let mut client = send_and_stall(&server, &["GET a", "SET d 4", "INCR b", "MGET c d"], 3);
    assert!(!client.has_reply());
    set_faults(&server, "");
    assert_eq!([(); 4].map(|()| read(&mut client)), [r#""1""#, "+OK", ":3", r#"["3", "4"]"#]);
}

#[test]
fn a_stalled_read_does_not_delay_other_clients() {
    let (server, mut other) = start();
    let mut reader = send_and_stall(&server, &["GET a"], 1);
    let mut transaction = send_and_stall(&server, &["MULTI", "INCR b", "EXEC"], 1);
    run_all(&mut other, &["SET d 4", "DEL c", "TTL a", "DBSIZE", "EVAL 0 | return 1"]);
    assert!(!reader.has_reply());
    set_faults(&server, "");
    assert_eq!(read(&mut reader), r#""1""#);
    assert_eq!([(); 3].map(|()| read(&mut transaction)), ["+OK", "+QUEUED", "[:3]"]);
}

#[test]
fn a_stalled_read_of_an_undeclared_key_delays_only_clients_of_the_same_keys() {
    let (server, mut other) = start();
    let script = "EVAL 0 | redis.call('SET', 'd', 4) return redis.call('INCR', 'a')";
    let mut script = send_and_stall(&server, &[script], 1);
    let mut same_key = server.client();
    send_all(&mut same_key, &["EXISTS d"]);
    run_all(&mut other, &["SET e 5", "DEL c", "EVAL 1 f | return redis.call('SET', KEYS[1], 6)"]);
    assert!(!script.has_reply() && !same_key.has_reply());
    set_faults(&server, "");
    assert_eq!([read(&mut script), read(&mut same_key)], [":2", ":1"]);
}

#[test]
fn a_read_is_discarded_if_its_key_has_changed() {
    let (server, mut other) = start();
    let mut reader = send_and_stall(&server, &["MGET a b c"], 3);
    run_all(&mut other, &["SET a new", "DEL b"]);
    set_faults(&server, "");
    assert_eq!(read(&mut reader), r#"["new", $-1, "3"]"#);
}

#[test]
fn a_client_can_be_closed_while_it_waits_for_a_read() {
    let (server, mut other) = start();
    let _killed = send_and_stall(&server, &["INCR a"], 1);
    assert_eq!(call(&mut other, "CLIENT KILL TYPE normal").chars().next(), Some(':'));
    wait_until("the client is closed", || info(&server, "connected_clients") == 2);
    // This client takes the place of the closed one in the event loop.
    let mut reader = send_and_stall(&server, &["GET b"], 1);
    set_faults(&server, "");
    assert_eq!([read(&mut reader), call(&mut other, "GET a")], [r#""2""#, r#""1""#]);
}

#[test]
fn sort_reads_the_keys_of_its_patterns() {
    let (server, mut client) = start();
    run_all(&mut client, &["RPUSH list c a b", "HSET h:a f x", "HSET h:c f z"]);
    let sort = || assert_eq!(call(&mut client, "SORT list BY * GET h:*->f"), r#"["x", $-1, "z"]"#);
    assert!(growth(&server, READS, sort)[0] >= 5);
}

#[test]
fn a_command_whose_value_keeps_being_replaced_locks_its_keys() {
    let (server, mut other) = start();
    run_all(&mut other, &["RPUSH list a"]);
    // Each write makes the records of all other clients outdated. `SORT` discovers the key.
    let lines = ["BITOP OR a a", "EVAL 1 a | return redis.call('INCR', 'a')", "INCR a"];
    let mut clients = [(); 12].map(|()| send_and_stall(&server, &lines, 1));
    let mut sorter = send_and_stall(&server, &["SORT list BY nosort GET *"], 1);
    set_faults(&server, "");
    for client in &mut clients {
        assert!([(); 3].iter().all(|()| read(client).starts_with(':')));
    }
    assert!(read(&mut sorter).starts_with('['));
    assert_eq!(call(&mut other, "GET a"), r#""25""#);
    assert_eq!(info(&server, "tiered_blocking_reads"), 0);
}

#[test]
fn an_exec_is_suspended_for_nodes_until_it_has_changed_the_server() {
    let (server, other) = &mut start_with_nodes(&[]);
    let lines = ["MULTI", "CLIENT SETNAME a", "LINDEX long 9", "CONFIG SET timeout 999", "EXEC"];
    let client = &mut stall_next_read(server, &lines);
    assert_eq!(call(other, "CONFIG GET timeout"), r#"["timeout", "0"]"#);
    set_faults(server, "");
    assert_eq!(lines.map(|_| read(client))[4], r#"[+OK, "10", +OK]"#);
    assert_eq!(info(server, "tiered_blocking_reads"), 0);

    // Other clients must not see the temporary value.
    let lines = ["MULTI", "CONFIG SET timeout 99", "LINDEX long 9", "CONFIG SET timeout 0", "EXEC"];
    assert_eq!(growth(server, READS, || _ = pipeline(client, &lines)), [1, 1]);
}

#[test]
fn migrate_reads_nodes_off_the_worker() {
    let ((server, other), target) = (&mut start_with_nodes(&[]), Server::start(&[]));
    let migrate = format!("MIGRATE 127.0.0.1 {} long 0 60000", target.port);
    set_faults(server, "read-error 100");
    assert!(call(other, &migrate).starts_with("-IOERR"));
    let client = &mut stall_next_read(server, &[&migrate]);
    run_all(other, &["SET b 1", "DEL b"]);
    set_faults(server, "");
    assert_eq!([read(client), call(other, "EXISTS long")], ["+OK", ":0"]);
    assert_eq!(call(&mut target.client(), "LINDEX long 9"), r#""10""#);
    assert_eq!(info(server, "tiered_blocking_reads"), 0);
}
