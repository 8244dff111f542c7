//! Clients that are blocked in TS.READ.

use super::{OPTIONS, check};
use crate::support::commands::wait_for_blocked;
use crate::support::lock_holder::read;
use crate::support::{Client, DEMOTE_ALL, Server};

fn block(server: &Server, line: &str) -> Client {
    let mut client = server.client();
    client.send(&Vec::from_iter(line.split(' '))).expect("the server accepts the request");
    wait_for_blocked(&mut server.client(), "1");
    client
}

#[test]
fn a_reader_waits_for_enough_samples_or_a_deletion() {
    let with_rule = "TS.CREATE s\nTS.CREATE k\nTS.CREATERULE s k AGGREGATION sum 10";
    for options in [OPTIONS, DEMOTE_ALL] {
        let server = Server::start(options);
        let client = &mut server.client();
        for (before, arguments, after, reply) in [
            ("TS.ADD k 1 1", "$ BLOCK 0 2", "TS.ADD k 2 2\nTS.ADD k 3 3", "[[:2, +2], [:3, +3]]"),
            ("", "5 BLOCK 0 1", "TS.READ k 0 BLOCK 1 2\nTS.ADD k 4 4\nTS.ADD k 5 5", "[[:5, +5]]"),
            ("TS.CREATE k", "+ BLOCK 0 1 MAX_COUNT 1", "TS.MADD k 1 1 k 2 2", "[[:1, +1]]"),
            (with_rule, "- BLOCK 0 1", "TS.ADD s 1 7\nTS.ADD s 10 1", "[[:0, +7]]"),
            ("TS.ADD k 1 1", "- BLOCK 9223372036854775807 2", "DEL k", "[]"),
            ("TS.ADD k 1 1", "- BLOCK 0 2", "FLUSHALL", "[]"),
            ("TS.ADD k 1 1", "- BLOCK 0 2", "SET k text", "[]"),
        ] {
            check(client, &format!("FLUSHALL\n{before}"));
            let mut reader = block(&server, &format!("TS.READ k {arguments}"));
            check(client, after);
            assert_eq!(read(&mut reader), reply, "{arguments} after {after}");
        }
    }
}

#[test]
fn a_reader_counts_the_samples_of_many_chunks() {
    for options in [OPTIONS, DEMOTE_ALL] {
        let server = Server::start(options);
        let client = &mut server.client();
        check(client, "TS.CREATE k CHUNK_SIZE 48");
        let mut reader = block(&server, "TS.READ k - BLOCK 0 300");
        (1..=310).for_each(|n| check(client, &format!("TS.ADD k {n} {}", n * n * 7919 % 10007)));
        assert_eq!(read(&mut reader).matches(':').count(), 300);
    }
}

#[test]
fn a_reader_on_a_replica_is_served() {
    let primary = Server::start(OPTIONS);
    let replica = Server::start(&["--replicaof", "127.0.0.1", &primary.port.to_string()]);
    let client = &mut primary.client();
    check(client, "TS.ADD k 1 1\nWAIT 1 0");
    let mut reader = block(&replica, "TS.READ k 2 BLOCK 0 1");
    check(client, "TS.ADD k 2 2");
    assert_eq!(read(&mut reader), "[[:2, +2]]");
}
