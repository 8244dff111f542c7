//! Changes that a primary without the feed has made are followed by a gap.

use super::{block_stream, consume, define, entries, run, summarize};
use crate::cluster::nodes::form_cluster;
use crate::migration::slots::{self, await_state, migrate};
use crate::replication::links::{replicaof, wait_for};
use crate::support::commands::call;
use crate::support::feed::wait_for_delivery;
use crate::support::{AS_VALKEY, Server, redis, valkey, wait_until};

const OPTIONS: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
const FEED: &[&str] = &["--change-feed", "feed"];
const RDB: &[&str] = &["--save", "3600 1"];
const AOF: &[&str] = &["--appendonly", "yes"];

/// Creates a group, which reads a first change.
fn start_consumer(server: &Server) {
    let client = &mut server.client();
    run(client, "XGROUP CREATE feed group 0 MKSTREAM; SET k first");
    assert_eq!(summarize(&entries(client)), ["first"]);
    assert_eq!(consume(client, "group", 10).len(), 1);
}

/// Makes a last change, and checks what else the group then reads.
#[track_caller]
fn assert_unread(server: &Server, expected: &[&str], case: &str) {
    let (client, mut found) = (&mut server.client(), Vec::new());
    run(client, "SET k last");
    wait_until(&format!("the group has read {expected:?}: {case}"), || {
        wait_for_delivery(client);
        found.extend(summarize(&consume(client, "group", 10)));
        found.len() > expected.len()
    });
    found.retain(|it| it != "last");
    assert_eq!(found, expected, "{case}");
}

fn follow(replica: &Server, primary: &Server) {
    replicaof(replica, primary);
    wait_for(replica, primary);
}

fn shut_down(server: &mut Server) {
    _ = server.client().send(&["SHUTDOWN"]);
    wait_until("the server exits", || server.has_exited());
}

#[test]
#[ignore = "needs redis-server and valkey-server"]
fn return_from_a_peer_leaves_one_gap() {
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Return {
        Promotion,
        AfterFullSync,
        OfSubReplica,
        FromSnapshot,
        FromAof,
    }
    use Return::*;
    for (binary, identity) in [(redis(), &[][..]), (valkey(), AS_VALKEY)] {
        for way in [Promotion, AfterFullSync, OfSubReplica, FromSnapshot, FromAof] {
            let persistence = if way == FromAof { AOF } else { RDB };
            let options = [OPTIONS, FEED, identity, persistence].concat();
            let [mut server, replica] = [(); 2].map(|()| Server::start(&options));
            let peer = Server::start_binary(&binary, OPTIONS);
            start_consumer(&server);
            follow(&replica, &server);
            follow(&peer, &server);
            wait_for(&replica, &server);
            run(&mut server.client(), &format!("FAILOVER TO 127.0.0.1 {}", peer.port));
            wait_until("the peer is the primary", || {
                call(&mut peer.client(), "SET k unreported") == "+OK"
            });
            wait_for(&server, &peer);
            assert!(call(&mut peer.client(), "INFO stats").contains("sync_full:0"));
            match way {
                Promotion => {}
                AfterFullSync => {
                    let client = &mut peer.client();
                    run(client, "DEBUG CHANGE-REPL-ID; CLIENT KILL TYPE replica; SET k again");
                    wait_for(&server, &peer);
                    assert!(call(client, "INFO stats").contains("sync_full:1"));
                }
                OfSubReplica => wait_for(&replica, &server),
                FromSnapshot | FromAof => server.restart(&options),
            }
            let promoted = if way == OfSubReplica { &replica } else { &server };
            run(&mut promoted.client(), "REPLICAOF NO ONE");
            assert_unread(promoted, &["undefined"], &format!("{binary:?} {way:?}"));
            if way != OfSubReplica {
                server.restart(&options);
                assert_unread(&server, &[], &format!("{binary:?} {way:?}"));
            }
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn gap_follows_the_records_from_before_a_rollback() {
    let server = Server::start(&[OPTIONS, FEED].concat());
    let peer = Server::start_binary(&redis(), OPTIONS);
    block_stream(&mut server.client());
    run(&mut server.client(), "SET k stale");
    follow(&peer, &server);
    run(&mut peer.client(), "REPLICAOF NO ONE; SET k new; DEL feed");
    run(&mut peer.client(), "XGROUP CREATE feed group 0 MKSTREAM");
    follow(&server, &peer);
    assert!(call(&mut peer.client(), "INFO stats").contains("sync_full:0"));
    run(&mut server.client(), "REPLICAOF NO ONE");
    assert_unread(&server, &["stale", "undefined"], "after the return");
}

#[test]
#[ignore = "needs redis-server"]
fn files_that_redis_has_written_leave_a_gap() {
    for persistence in [RDB, AOF] {
        let options = [FEED, persistence].concat();
        let mut server = Server::start(&options);
        start_consumer(&server);
        shut_down(&mut server);
        server.start_again_as(redis(), persistence);
        run(&mut server.client(), "SET k unreported");
        shut_down(&mut server);
        server.start_again_as(Server::binary(), &options);
        assert_unread(&server, &["undefined"], &format!("{persistence:?}"));
        server.restart(&options);
        assert_unread(&server, &[], &format!("{persistence:?}"));
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn slots_from_valkey_leave_a_gap() {
    let theirs = Server::start_binary(&valkey(), slots::OPTIONS);
    let ours = Server::start(&[slots::OPTIONS, &["--change-feed", "{a}feed"]].concat());
    form_cluster(&[&theirs, &ours]);
    migrate(&theirs, &ours);
    await_state(&ours, "success");
    let client = &mut ours.client();
    wait_until("the gap is appended", || call(client, "XRANGE {a}feed - +").contains("undefined"));
}

#[test]
fn feed_that_is_defined_again_starts_with_a_gap() {
    for persistence in [RDB, AOF] {
        for (restarts, is_in_options) in [(1, false), (1, true), (2, false)] {
            let options = [FEED, persistence].concat();
            let mut server = Server::start(&options);
            start_consumer(&server);
            server.restart(persistence);
            wait_until("the server warns", || server.log().contains("reports no changes"));
            run(&mut server.client(), "SET k unreported");
            (1..restarts).for_each(|_| server.restart(persistence));
            match is_in_options {
                true => server.restart(&options),
                false => assert_eq!(define(&mut server.client(), "feed"), "+OK"),
            }
            assert_unread(
                &server,
                &["undefined"],
                &format!("{persistence:?} {restarts} {is_in_options}"),
            );
        }
    }
}

#[test]
fn feed_that_is_removed_at_run_time_returns_with_a_gap() {
    for waits_for_log in [false, true] {
        let server = Server::start(FEED);
        start_consumer(&server);
        let client = &mut server.client();
        assert_eq!(define(client, ""), "+OK");
        run(client, "SET k unreported");
        if waits_for_log {
            wait_until("the removal is logged", || !call(client, "INFO feeds").contains("feed_0"));
        }
        assert_eq!(define(client, "feed"), "+OK");
        assert_unread(&server, &["undefined"], &format!("{waits_for_log}"));
        assert_eq!(define(client, "feed maxlen=100"), "+OK");
        assert_unread(&server, &[], "a changed definition");
    }
}

#[test]
fn new_feed_on_existing_data_has_no_gap() {
    for persistence in [RDB, AOF] {
        let mut server = Server::start(persistence);
        run(&mut server.client(), "SET k old");
        server.restart(&[FEED, persistence].concat());
        let client = &mut server.client();
        run(client, "SET k new");
        assert_eq!(summarize(&entries(client)), ["new"], "{persistence:?}");
    }
}
