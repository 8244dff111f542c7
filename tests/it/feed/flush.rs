//! A flush keeps the consumer groups of a feed.

use super::{consume, run, summarize};
use crate::replication::links::{assert_same_data, replicaof, wait_for};
use crate::support::commands::{call, info, start};
use crate::support::feed::{stat, wait_for_delivery};
use crate::support::{AS_VALKEY, Client, DEMOTE_ALL, Server, redis, valkey, wait_until};

const FEED: &[&str] = &["--change-feed", "feed", "--repl-diskless-sync-delay", "0"];
const CREATE: &str = "XGROUP CREATE feed g $ MKSTREAM; XGROUP CREATE feed other $";

fn read(client: &mut Client, group: &str) -> Vec<String> {
    wait_for_delivery(client);
    summarize(&consume(client, group, 100))
}

#[test]
fn groups_get_the_marker_and_a_gap_only_after_a_loss() {
    let flush = ["flush", "later"];
    let script = "EVAL redis.call('FLUSHDB');redis.call('SET','k','later') 0";
    for options in [FEED, &[FEED, DEMOTE_ALL].concat()] {
        let server = start(options);
        let client = &mut server.client();
        run(client, CREATE);
        for (lines, expected) in [
            ("FLUSHDB SYNC; SET k later", flush),
            ("FLUSHALL ASYNC; SET k later", flush),
            ("MULTI; FLUSHALL; SET k later; EXEC", flush),
            (script, flush),
            ("SWAPDB 0 1; SET k later", ["swapdb", "later"]),
        ] {
            run(client, lines);
            assert_eq!([read(client, "g"), read(client, "other")], [expected; 2], "{lines}");
        }
        for lose in ["PING", "XREADGROUP GROUP other c STREAMS feed >"] {
            run(client, "SET k lost");
            read(client, "g");
            run(client, &format!("{lose}; FLUSHDB"));
            assert_eq!([read(client, "g"), read(client, "other")], [["flush", "flush"]; 2]);
        }
        let counts = ["trimmed_unread", "trimmed_pending", "gaps"].map(|it| stat(client, it));
        assert_eq!(counts, ["1", "1", "3"]);
    }
}

#[test]
fn blocked_consumer_gets_the_marker() {
    let server = start(FEED);
    let (client, consumer) = (&mut server.client(), &mut server.client());
    run(client, CREATE);
    for (command, marker) in [("FLUSHALL", "flush"), ("SWAPDB 0 1", "swapdb")] {
        let words = "XREADGROUP GROUP g c COUNT 1 NOACK BLOCK 0 STREAMS feed >".split(' ');
        consumer.send(&Vec::from_iter(words)).expect("sent");
        wait_until("it blocks", || info(client, "clients", "blocked_clients") == "1");
        run(client, command);
        let reply = consumer.read().expect("a reply").to_string();
        assert!(reply.contains(marker), "{reply}");
    }
}

/// Flushes a stream whose IDs are in the future, so that a lost last ID would show.
fn flush_with_replica(primary: &Server, replica: &Server) {
    let client = &mut primary.client();
    replicaof(replica, primary);
    wait_for(replica, primary);
    run(client, &format!("{CREATE}; XADD feed 9000000000000-0 a 1; FLUSHALL"));
    wait_for_delivery(client);
    assert_same_data(primary, replica);
    let groups = call(&mut replica.client(), "XINFO GROUPS feed");
    assert_eq!(groups.matches("9000000000000-0").count(), 2, "{groups}");
    assert!(call(client, "XRANGE feed - + COUNT 1").contains("9000000000000-1"));
}

#[test]
fn replica_and_aof_have_the_groups() {
    let options = [FEED, &["--appendonly", "yes"]].concat();
    let (mut primary, replica) = (start(&options), start(FEED));
    flush_with_replica(&primary, &replica);
    run(&mut replica.client(), "REPLICAOF NO ONE");
    primary.restart(&options);
    for server in [&primary, &replica] {
        assert_eq!(read(&mut server.client(), "g"), ["flush", "flush"]);
    }
}

#[test]
#[ignore = "needs redis-server and valkey-server"]
fn peers_have_the_groups() {
    for (binary, identity) in [(redis(), &[][..]), (valkey(), AS_VALKEY)] {
        let replica = Server::start_binary(&binary, &["--enable-debug-command", "yes"]);
        flush_with_replica(&start(&[FEED, identity].concat()), &replica);
    }
}
