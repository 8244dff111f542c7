//! A restart does not make a standalone replica discard the only copy of some data.

use super::links::{OPTIONS, replicaof, start, wait_for};
use crate::support::commands::{assert_replies, call, info};
use crate::support::{Server, wait_until};

const SAVE: &[&str] = &["--save", "3600 1"];

fn start_replica(primary: &Server, options: &[&str]) -> Server {
    let replica = Server::start(options);
    replicaof(&replica, primary);
    wait_for(&replica, primary);
    replica
}

fn wait_for_refusal(replica: &Server, reason: &str) {
    let (client, field) = (&mut replica.client(), format!("replica_sync_refused:{reason}"));
    wait_until("the replica refuses", || call(client, "INFO replication").contains(&field));
}

/// Follows the advice of the log for discarding the data.
fn discard_data(replica: &Server, primary: &Server) {
    replicaof(replica, primary);
    wait_for(replica, primary);
    assert!(!call(&mut replica.client(), "INFO replication").contains("replica_sync_refused"));
}

#[test]
fn persistent_replica_keeps_its_data_if_the_primary_restarts_empty() {
    let mut primary = start("1");
    call(&mut primary.client(), "SET old 1");
    let (replica, cache) = (start_replica(&primary, SAVE), start_replica(&primary, &[]));
    primary.restart(OPTIONS);
    call(&mut primary.client(), "SET new 2");
    wait_for_refusal(&replica, "primary-restarted-empty");
    assert_replies(&mut replica.client(), &[("KEYS *", r#"["old"]"#)]);
    discard_data(&replica, &primary);
    for server in [replica, cache] {
        wait_until("it follows", || call(&mut server.client(), "KEYS *") == r#"["new"]"#);
    }
}

#[test]
fn replica_keeps_its_data_if_the_emptied_primary_has_restarted_again() {
    let options = [OPTIONS, SAVE].concat();
    let mut primary = Server::start(&options);
    call(&mut primary.client(), "SET old 1");
    let replica = start_replica(&primary, SAVE);
    replica.while_stopped(|| {
        primary.kill();
        for name in ["dump.rdb", "dump.rdb.journal"] {
            _ = std::fs::remove_file(primary.dir().join(name));
        }
        primary.start_again(&options);
        primary.restart(&options);
        assert!(primary.dir().join("dump.rdb").exists());
    });
    wait_for_refusal(&replica, "primary-restarted-empty");
    assert_replies(&mut replica.client(), &[("KEYS *", r#"["old"]"#)]);
}

#[test]
fn replica_follows_a_primary_that_has_its_data() {
    let options = [OPTIONS, SAVE].concat();
    let mut primary = Server::start(&options);
    call(&mut primary.client(), "SET n 1");
    let replica = start_replica(&primary, SAVE);
    let check = |primary: &Server| {
        let expected = call(&mut primary.client(), "INCR n").replace(':', "");
        let get = || call(&mut replica.client(), "GET n").replace('"', "");
        wait_until("the replica follows", || get() == expected);
    };
    // The same process has a new history, and the next one has only a journal.
    call(&mut primary.client(), "DEBUG CHANGE-REPL-ID");
    check(&primary);
    primary.kill();
    primary.start_again(&options);
    check(&primary);
}

#[test]
fn replica_follows_a_replica_that_restarts_empty() {
    let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    call(&mut primary.client(), "SET k 1");
    let mut middle = start_replica(&primary, OPTIONS);
    let last = start_replica(&middle, SAVE);
    middle.restart(&[OPTIONS, &["--replicaof", "127.0.0.1", "1"]].concat());
    wait_until("the last replica retries", || last.log().contains("NOMASTERLINK"));
    call(&mut primary.client(), "SET k 2");
    replicaof(&middle, &primary);
    wait_until("it follows", || call(&mut last.client(), "GET k") == r#""2""#);
}

#[test]
fn promoted_replica_keeps_its_writes_despite_its_directive() {
    let primary = start("1");
    let port = primary.port.to_string();
    let options = [SAVE, &["--replicaof", "127.0.0.1", &port]].concat();
    let mut server = Server::start(&options);
    wait_for(&server, &primary);
    assert_replies(&mut server.client(), &[("REPLICAOF NO ONE", "+OK"), ("SET later 1", "+OK")]);
    server.restart(&options);
    wait_for_refusal(&server, "stale-replicaof");
    assert_replies(&mut server.client(), &[("REPLICAOF NO ONE", "+OK"), ("DBSIZE", ":1")]);

    // Without replicas, the old primary starts a new history.
    let client = &mut primary.client();
    let id = info(client, "replication", "master_replid");
    call(client, "CONFIG SET repl-backlog-ttl 1");
    wait_until("the ID changes", || info(client, "replication", "master_replid") != id);
    server.restart(&options);
    wait_for_refusal(&server, "stale-replicaof");
    assert_replies(&mut server.client(), &[("KEYS *", r#"["later"]"#)]);
    call(&mut primary.client(), "SET k 1");
    discard_data(&server, &primary);
    assert_replies(&mut server.client(), &[("KEYS *", r#"["k"]"#)]);
    assert!(!server.dir().join("dump.rdb.promoted").exists());
}

/// A start script that asks Sentinel passes the current primary as a directive.
#[test]
fn promoted_replica_follows_a_primary_that_has_taken_over_again() {
    let first = start("1");
    let port = first.port.to_string();
    let options = [OPTIONS, SAVE, &["--replicaof", "127.0.0.1", &port]].concat();
    let mut second = Server::start(&options);
    wait_for(&second, &first);
    assert_replies(&mut second.client(), &[("REPLICAOF NO ONE", "+OK"), ("SET k 1", "+OK")]);
    replicaof(&first, &second);
    wait_for(&first, &second);
    assert_replies(&mut first.client(), &[("REPLICAOF NO ONE", "+OK"), ("SET k 2", "+OK")]);
    call(&mut second.client(), "SET unreplicated 1");
    second.restart(&options);
    wait_for(&second, &first);
    assert_replies(&mut second.client(), &[("MGET k unreplicated", r#"["2", $-1]"#)]);
}
