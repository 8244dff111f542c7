//! `TEMPORARY` indexes.

use super::{count, index_info, keys, run, start};
use crate::backup::Storage;
use crate::group::Group;
use crate::support::commands::{assert_replies, call};
use crate::support::wait_until;
use crate::tools::import;

const UNUSED: &str = "FT.CREATE unused TEMPORARY 1 PREFIX 1 u: SCHEMA g TAG";

#[test]
fn idle_index_is_deleted_with_its_documents_also_on_a_replica() {
    let (primary, replica) = (start(&[]), start(&[]));
    let (client, follower) = (&mut primary.client(), &mut replica.client());
    run(follower, &[&format!("REPLICAOF 127.0.0.1 {}", primary.port)]);
    wait_until("the link is up", || call(follower, "INFO").contains("master_link_status:up"));
    run(client, &["HSET u:1 g x", "SET u:2 x", "HSET k:1 g x", UNUSED]);
    run(client, &["FT.CREATE kept TEMPORARY 1000 PREFIX 1 k: SCHEMA g TAG"]);
    for client in [&mut *client, &mut *follower] {
        wait_until("the index expires", || call(client, "FT._LIST") == "[+kept]");
        assert_replies(client, &[("EXISTS u:1", ":0"), ("EXISTS u:2 k:1", ":2")]);
    }
    run(client, &["DEBUG RELOAD", "FT.SEARCH kept *", "FT.DROPINDEX kept"]);
    assert_eq!(call(client, "KEYS *"), r#"["u:2"]"#);
}

#[test]
fn cluster_refuses_the_option_and_keeps_the_documents_of_a_loaded_index() {
    let mut server = start(&[]);
    run(&mut server.client(), &["HSET u:1 g x", "FT.CREATE i TEMPORARY 999 SCHEMA g TAG", "SAVE"]);
    server.kill();
    server.start_again(&["--cluster-enabled", "yes"]);
    let client = &mut server.client();
    let reply = call(client, UNUSED);
    assert!(reply.contains("not supported in cluster mode") && reply.contains("EXPIRE"), "{reply}");
    assert_replies(client, &[("FT._LIST", "[+i]"), ("FT.DROPINDEX i", "+OK"), ("DBSIZE", ":1")]);
}

#[test]
fn timer_deletes_only_keys_that_the_index_was_created_for() {
    let (source, server) = (start(&[]), start(&[]));
    let (client, create) = (&mut server.client(), "FT.CREATE i TEMPORARY 999 SCHEMA g TAG");
    assert!(call(client, "FT.CREATE s TEMPORARY 0 SCHEMA g TAG").starts_with("-Bad arguments"));
    run(client, &[create, "FT.ALIASADD a i", "SWAPDB 0 1"]);
    assert_replies(client, &[("FT._LIST", "[]"), ("FT.ALIASDEL a", "-Alias does not exist")]);

    run(&mut source.client(), &[create, "HSET k g x"]);
    run(client, &[create]);
    assert_eq!(index_info(client, "temporary"), ":999");
    import::fail(&server, &source, "--replace --accept-losses", "could delete the new keys");
    run(client, &["FT.DROPINDEX i"]);
    import::fail(&server, &source, "", "becomes permanent");
    import::succeed(&server, &source, "--accept-losses");
    assert_replies(client, &[("FT.DROPINDEX i", "+OK"), ("DBSIZE", ":1")]);
}

#[test]
fn keys_that_skipinitialscan_has_excluded_are_never_deleted() {
    let server = start(&[]);
    let (client, create) =
        (&mut server.client(), "FT.CREATE i TEMPORARY 999 SKIPINITIALSCAN SCHEMA g TAG");
    run(client, &["HSET old g x"]);
    for (rebuild, remaining) in
        [("PING", ":1"), ("DEBUG RELOAD", ":2"), ("FT.ALTER i SCHEMA ADD n NUMERIC", ":2")]
    {
        run(client, &[create, "HSET new g x", rebuild]);
        wait_until("the scan ends", || format!(":{}", count(client, "*")) == remaining);
        assert_replies(
            client,
            &[("FT.DROPINDEX i", "+OK"), ("DBSIZE", remaining), ("EXISTS old", ":1")],
        );
    }
}

#[test]
fn write_before_the_index_or_with_a_rollback_adds_no_excluded_key() {
    let server = start(&["--busy-reply-threshold", "600000"]);
    let (client, mut script) = (&mut server.client(), server.client());
    run(client, &["HSET old g x", "FT.CREATE other SCHEMA g TAG", "MULTI", "HSET before g x"]);
    run(client, &["HSET new g x", "FT.CREATE i TEMPORARY 999 SKIPINITIALSCAN SCHEMA g TAG"]);
    run(client, &["HSET new g y", "EXEC"]);
    let id = call(&mut script, "CLIENT ID");
    let body = "redis.call('HSET', KEYS[1], 'g', 'y') redis.log(redis.LOG_WARNING, 'has written') \
        while true do end";
    script.send(&["EVAL", body, "1", "old"]).expect("sent");
    wait_until("the script runs", || server.log().contains("has written"));
    run(client, &[&format!("CLIENT KILL ID {}", &id[1..])]);
    assert_eq!(call(client, "HGET old g"), r#""x""#);
    assert_eq!(keys(client, "*"), "new");
}

#[test]
fn restored_index_has_no_timer() {
    let (source, target) = (start(&[]), start(&[]));
    let create = "FT.CREATE i TEMPORARY 999 PREFIX 2 k SCHEMA SCHEMA g TAG";
    run(&mut source.client(), &[create, "HSET k g x", "SAVE"]);
    let file = source.dir().join("dump.rdb");
    let restore = format!("restore {} --to 127.0.0.1:{}", file.display(), target.port);
    run(&mut target.client(), &[create]);
    assert!(Storage::directory().run(&restore)["error"].to_string().contains("Drop it first"));
    run(&mut target.client(), &["FT.DROPINDEX i"]);
    assert!(Storage::directory().succeed(&restore)["warnings"].to_string().contains("permanent"));
    let client = &mut target.client();
    assert_eq!(count(client, "*"), 1);
    assert_replies(client, &[("FT.DROPINDEX i", "+OK"), ("DBSIZE", ":1")]);
}

/// Another server serves as the clock. Its index takes longer to expire than one with this timer.
fn wait_for_timer(seconds: u64) {
    let clock = start(&[]);
    run(&mut clock.client(), &[&format!("FT.CREATE i TEMPORARY {} SCHEMA g TAG", seconds + 1)]);
    wait_until("the other index expires", || call(&mut clock.client(), "FT._LIST") == "[]");
}

#[test]
#[ignore = "slow"]
fn timer_stops_while_a_primary_has_no_lease() {
    let group = Group::start("");
    let client = &mut group.nodes[0].client();
    run(client, &["FT.CREATE i TEMPORARY 5 SCHEMA g TAG", "HSET k g x"]);
    group.nodes[1].while_stopped(|| {
        group.nodes[2].while_stopped(|| {
            wait_until("the lease ends", || group.call(0, "FT.GET i k").starts_with("-MASTERDOWN"));
            wait_for_timer(5);
            assert!(group.call(0, "INFO keyspace").contains("keys=1"));
        });
    });
}

#[test]
fn timer_stops_while_writes_are_refused() {
    let servers = ["min-replicas-to-write", "maxmemory"].map(|setting| {
        let (server, refuse) = (start(&[]), format!("CONFIG SET {setting} 1"));
        let create = "FT.CREATE i TEMPORARY 1 SCHEMA g TAG";
        run(&mut server.client(), &["MULTI", create, "HSET k g x", &refuse, "EXEC"]);
        (server, setting)
    });
    wait_for_timer(1);
    for (server, setting) in &servers {
        let accept = format!("CONFIG SET {setting} 0");
        assert_replies(&mut server.client(), &[("DBSIZE", ":1"), (&accept, "+OK")]);
    }
    for (server, _) in &servers {
        let client = &mut server.client();
        wait_until("the index expires", || call(client, "DBSIZE") == ":0");
    }
}
