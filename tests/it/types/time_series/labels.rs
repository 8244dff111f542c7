//! The label index under every way in which a key can appear, move or disappear.

use super::{OPTIONS, call, check, dump, fill, restore};
use crate::migration::slots::{info, ok};
use crate::support::lock_holder::{Form, Holder, park, read, start_server};
use crate::support::{DEMOTE_ALL, Server, wait_until};

#[test]
fn the_index_follows_the_keyspace() {
    for tier in [&[], DEMOTE_ALL] {
        let server = Server::start(&[OPTIONS, tier].concat());
        let mut client = server.client();
        for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            check(&mut client, &format!("TS.ADD {key} 1 1 LABELS l 1"));
        }
        let payload = dump(&mut client, "a");
        restore(&mut client, "restored", &payload);
        check(
            &mut client,
            r#"DEL a
            SET b text
            SUNIONSTORE c missing
            RENAME d renamed
            COPY e copied DB 1
            MOVE f 1
            TS.ALTER g LABELS l 2
            PEXPIRE h 1"#,
        );
        wait_until("the key expires", || info(&server, "expired_keys") == 1);
        check(
            &mut client,
            r#"TS.QUERYINDEX l=1 => ["e", "renamed", "restored"]
            TS.MGET FILTER l=2 => [["g", [], [:1, +1]]]
            SWAPDB 0 1
            TS.MRANGE - + FILTER l=1 => [["copied", [], [[:1, +1]]], ["f", [], [[:1, +1]]]]
            FLUSHDB
            TS.QUERYINDEX l=1 => []
            DEBUG RELOAD
            SELECT 1
            MULTI
            TS.ALTER e LABELS
            TS.MGET LATEST FILTER l=(1,2) l!=1
            TS.QUERYINDEX l=1
            EXEC => [+OK, [["g", [], [:1, +1]]], ["renamed", "restored"]]
            CONFIG SET maxmemory-policy allkeys-random maxmemory 1"#,
        );
        wait_until("all keys are evicted", || call(&mut client, "DBSIZE") == ":0");
        check(&mut client, "TS.QUERYINDEX l=(1,2) => []");
    }
}

/// The keys share a shard, whose index then has to choose among the clauses.
#[test]
fn filters_select_among_many_series() {
    let server = Server::start(OPTIONS);
    let mut client = server.client();
    for n in 0..30 {
        check(
            &mut client,
            &format!("TS.CREATE {{k}}{n} LABELS two {} five {} all 1", n % 2, n % 5),
        );
    }
    check(
        &mut client,
        r#"TS.QUERYINDEX all=1 two=0 five=3 => ["{k}18", "{k}28", "{k}8"]
        TS.QUERYINDEX five=(3,3,9) two!=0 => ["{k}13", "{k}23", "{k}3"]
        TS.QUERYINDEX two=1 five=7 => []"#,
    );
}

#[test]
fn cold_series_are_found_after_a_fast_restart_and_never_skipped() {
    let options = [OPTIONS, DEMOTE_ALL, &["--save", "3600 1000000"]].concat();
    let mut server = Server::start(&options);
    let mut client = server.client();
    check(&mut client, "TS.CREATE a LABELS l 1\nTS.ADD b 1 1 LABELS l 2");
    fill(&mut client, "a", 2000);
    client.send(&["SHUTDOWN"]).expect("the server is running");
    wait_until("the server exits", || server.has_exited());
    server.start_again(&options);
    assert!(server.log().contains("DB loaded from the tiered storage checkpoint"));
    let mut client = server.client();
    let query = "TS.MRANGE - + AGGREGATION count 9999 FILTER l=1";
    // The first failure occurs while the labels are unknown, and the second one afterwards.
    for _ in 0..2 {
        ok(&server, "DEBUG TIERED-STORAGE-FAULTS read-error 100");
        check(&mut client, &format!("{query} => -IOERR*"));
        ok(&server, "DEBUG TIERED-STORAGE-FAULTS");
        check(&mut client, &format!(r#"{query} => [["a", [], [[:0, +2000]]]]"#));
    }
    ok(&server, "DEBUG TIERED-STORAGE-FAULTS read-error 100");
    check(&mut client, r#"TS.QUERYINDEX l=(1,2) => ["a", "b"]"#);
}

#[test]
fn a_query_fails_if_the_user_may_not_read_a_match() {
    let server = Server::start(OPTIONS);
    check(
        &mut server.client(),
        r#"TS.ADD mine 1 1 LABELS l 1 owner me
        TS.ADD secret 1 2 LABELS l 1
        ACL SETUSER me on nopass ~mine +@timeseries +eval
        AUTH me password
        TS.MGET FILTER owner=me => [["mine", [], [:1, +1]]]
        TS.MGET FILTER l=1 => -NOPERM*
        TS.MREVRANGE - + FILTER l=1 GROUPBY l REDUCE sum => -NOPERM*
        EVAL return(redis.call('TS.MGET','FILTER','l=1')) 0 => -NOPERM*
        TS.QUERYINDEX l=1 => ["mine"]
        GET mine => -NOPERM*"#,
    );
}

#[test]
fn a_query_waits_only_for_scripts_that_use_a_series() {
    let server = start_server("2", &[]);
    let client = &mut server.client();
    let mut unrelated = Holder::start(&server, Form::Eval, &["k"], "redis.call('set','k',1)", "");
    call(client, "TS.CREATE a LABELS room hall");
    assert_eq!(call(client, "TS.QUERYINDEX room=hall"), r#"["a"]"#);
    unrelated.release();
    let create = "redis.call('ts.create','a','LABELS','room','hall')";
    for (before, after) in [
        ("redis.call('del','a')", create.to_owned()),
        ("redis.call('set','a',1)", format!("redis.call('del','a') {create}")),
        ("redis.call('copy','a','b')", "redis.call('del','b')".to_owned()),
    ] {
        let mut holder = Holder::start(&server, Form::Eval, &[], before, &after);
        let mut query = park(&server, &["TS.QUERYINDEX", "room=hall"]);
        holder.release();
        assert_eq!(read(&mut query), r#"["a"]"#, "{before}");
    }
}
