//! A change and its record survive the same events.

use super::{block_stream, define, entries, run, take, values};
use crate::migration::slots::rewrite_aof;
use crate::replication::links::{assert_same_data, replicaof, wait_for};
use crate::support::commands::{call, info};
use crate::support::feed::{stat, wait_for_delivery};
use crate::support::{AS_VALKEY, DEMOTE_ALL, Server, redis, valkey, wait_until};

const OPTIONS: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
const FEED: &[&str] = &["--change-feed", "feed"];
const RDB: &[&str] = &["--save", "3600 1"];
const AOF: &[&str] = &["--appendonly", "yes"];
const PLAIN_AOF: &[&str] = &["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];

#[test]
fn undelivered_records_survive_restarts() {
    for (persistence, tier) in [(RDB, &[][..]), (AOF, &[]), (PLAIN_AOF, &[]), (RDB, DEMOTE_ALL)] {
        let options = [OPTIONS, FEED, persistence, tier].concat();
        let mut server = Server::start(&options);
        let restart = |server: &mut Server| {
            if persistence == RDB {
                return server.restart(&options);
            }
            server.kill();
            server.start_again(&options);
        };
        block_stream(&mut server.client());
        run(&mut server.client(), "INCR n; INCR n");
        if persistence != RDB {
            rewrite_aof(&server);
        }
        run(&mut server.client(), "INCR n; DEBUG RELOAD");
        restart(&mut server);
        assert_eq!(call(&mut server.client(), "DBSIZE"), ":2");
        run(&mut server.client(), "INCR n; DEL feed");
        assert_eq!(values(&mut server.client()), ["1", "2", "3", "4"], "{options:?}");
        restart(&mut server);
        assert_eq!(values(&mut server.client()), ["1", "2", "3", "4"], "{options:?}");
    }
}

#[test]
fn what_expires_while_the_server_is_down_is_reported() {
    for persistence in [RDB, AOF, PLAIN_AOF] {
        let feed = ["--change-feed", "feed events=expired,hexpired"];
        let options = [OPTIONS, &feed, persistence].concat();
        let mut server = Server::start(&options);
        let client = &mut server.client();
        run(client, "DEBUG SET-ACTIVE-EXPIRE 0; SET k last PX 50");
        run(client, "HSET h a field b kept; HPEXPIRE h 50 FIELDS 1 a; DEBUG SLEEP 0.06");
        if persistence != RDB {
            rewrite_aof(&server);
        }
        server.restart(&options);
        let client = &mut server.client();
        wait_until("both have expired", || call(client, "XLEN feed") == ":2");
        let mut found =
            Vec::from_iter(entries(client).iter().map(|it| it.text("value") + &it.text("f:a")));
        found.sort();
        assert_eq!(found, ["field", "last"], "{persistence:?}");
    }
}

#[test]
fn promoted_replica_appends_each_record_once() {
    let [primary, replica] = [(); 2].map(|()| Server::start(&[OPTIONS, FEED].concat()));
    let (client, promoted) = (&mut primary.client(), &mut replica.client());
    run(promoted, "SET feed not-a-stream; SET stale 1");
    block_stream(client);
    run(client, "INCR n");
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    assert_eq!(stat(promoted, "pending"), "1");
    run(client, "INCR n; DEL feed");
    wait_for_delivery(client);
    run(client, "RENAME feed kept; SET feed not-a-stream; INCR n");
    wait_for(&replica, &primary);
    run(promoted, "REPLICAOF NO ONE; INCR n; RENAME kept feed");
    let values = values(promoted);
    assert_eq!(Vec::from_iter(values.iter().filter(|it| !it.is_empty())), ["1", "2", "3", "4"]);
}

#[test]
fn promotion_of_a_replica_without_the_feed_leaves_a_gap() {
    let (primary, replica) = (Server::start(&[OPTIONS, FEED].concat()), Server::start(OPTIONS));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    wait_until("the replica warns", || replica.log().contains("but this replica does not"));
    let promoted = &mut replica.client();
    assert_eq!(stat(promoted, "status"), "undefined");
    run(promoted, "REPLICAOF NO ONE");
    wait_until("the gap is appended", || call(promoted, "XLEN feed") == ":1");
    assert_eq!(take(promoted), ["gap reason=undefined"]);
}

/// Regression test: the replica reported the feed as missing, and its promotion created the stream.
#[test]
fn replica_forgets_a_feed_that_its_primary_has_removed() {
    let [primary, replica] = &[(); 2].map(|()| Server::start(&[OPTIONS, FEED].concat()));
    replicaof(replica, primary);
    let (writer, reader) = (&mut primary.client(), &mut replica.client());
    assert_eq!(define(reader, ""), "+OK");
    run(writer, "SET k v");
    wait_until("the feed is missing", || info(reader, "feeds", "feed_0").contains("=undefined"));
    assert_eq!(define(writer, ""), "+OK");
    wait_until("the feed is forgotten", || info(reader, "feeds", "feed_0").is_empty());
}

#[test]
fn records_of_a_removed_feed_are_still_delivered() {
    let server = Server::start(FEED);
    let client = &mut server.client();
    block_stream(client);
    run(client, "SET k before");
    wait_until("the delivery fails", || stat(client, "status") == "failing");
    assert!(info(client, "feeds", "feed_0_error").contains("WRONGTYPE"));
    assert_eq!(define(client, ""), "+OK");
    run(client, "SET k after; DEL feed");
    assert_eq!(take(client), ["set key=k type=string value=before"]);
    wait_until("the outbox is forgotten", || info(client, "feeds", "feed_0").is_empty());
}

#[test]
fn record_of_a_missing_database_is_kept_and_reported() {
    let mut server = Server::start(&[RDB, &["--change-feed", "feed db=9"]].concat());
    run(&mut server.client(), "SELECT 9; SET feed not-a-stream; SET k v");
    run(&mut server.client(), "SELECT 9; MULTI; DEL k feed; CLIENT PAUSE 60000 WRITE; EXEC");
    server.restart(&["--databases", "4"]);
    wait_until("the delivery fails", || stat(&mut server.client(), "status") == "failing");
}

#[test]
#[ignore = "needs redis-server and valkey-server"]
fn peers_follow_and_load_a_server_with_a_feed() {
    for (binary, identity) in [(redis(), &[][..]), (valkey(), AS_VALKEY)] {
        for persistence in [RDB, AOF, PLAIN_AOF] {
            let feeds = ["--change-feed", "feed", "--change-feed", "second maxlen=2"];
            let mut server = Server::start(&[OPTIONS, &feeds, identity, persistence].concat());
            let replica = Server::start_binary(&binary, OPTIONS);
            let client = &mut server.client();
            block_stream(client);
            run(client, "SET a 1");
            replicaof(&replica, &server);
            if persistence != RDB {
                rewrite_aof(&server);
            }
            run(client, "HSET h a 1; MULTI; INCR a; DEL h; EXEC");
            wait_until("all is appended", || call(client, "INFO feeds").contains("appended=4"));
            assert_same_data(&server, &replica);
            let digest = call(client, "DEBUG DIGEST");
            _ = client.send(&["SHUTDOWN"]);
            wait_until("the server exits", || server.has_exited());
            server.start_again_as(binary.clone(), &[OPTIONS, persistence].concat());
            assert_eq!(call(&mut server.client(), "DEBUG DIGEST"), digest, "{binary:?}");
        }
    }
}
