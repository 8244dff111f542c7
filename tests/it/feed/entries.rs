//! The definitions of feeds, and what their entries say.

use super::{define, entries, run, take};
use crate::admin::http::AdminServer;
use crate::support::commands::{assert_replies, call, start, wait_for_blocked};
use crate::support::feed::{stat, wait_for_delivery};
use crate::support::lock_holder::{Holder, park, read, start_server};
use crate::support::{Client, DEMOTE_ALL, Server, wait_until};

const FEED: &[&str] = &["--change-feed", "feed"];

#[track_caller]
pub(super) fn assert_entries(client: &mut Client, script: &[(&str, &[&str])]) {
    for (lines, expected) in script {
        run(client, lines);
        assert_eq!(take(client), *expected, "{lines:.80}");
    }
}

#[test]
fn entries_have_the_new_value_or_the_last_one() {
    let server = start(FEED);
    assert_entries(
        &mut server.client(),
        &[
            (
                "SET s 1 PXAT 9000000000000",
                &["set key=s type=string expires=9000000000000 value=1"],
            ),
            (
                "PERSIST s; INCR s; GET s; SETNX s 5",
                &["persist key=s type=string value=1", "incrby key=s type=string value=2"],
            ),
            ("RENAME s t", &["rename_from key=s", "rename_to key=t type=string value=2"]),
            ("GETDEL t", &["del key=t type=string value=2"]),
            (
                "HSET h a 1 b x; UNLINK h",
                &["hset key=h type=hash f:a=1 f:b=x", "del key=h type=hash f:a=1 f:b=x"],
            ),
            (
                "JSON.SET j $ [1]; JSON.ARRAPPEND j $ 2; EXPIRE j 0",
                &[
                    "json.set key=j type=ReJSON-RL value=[1]",
                    "json.arrappend key=j type=ReJSON-RL value=[1,2]",
                    "del key=j type=ReJSON-RL value=[1,2]",
                ],
            ),
            (
                "INCREX n PXAT 9000000000000; DEL n",
                &[
                    "incrby key=n type=string expires=9000000000000 value=1",
                    "del key=n type=string expires=9000000000000 value=1",
                ],
            ),
            (
                "BITFIELD bits OVERFLOW FAIL INCRBY u2 0 9",
                &["setbit key=bits type=string value=\0"],
            ),
            ("RPUSH l a", &["rpush key=l type=list omitted=type"]),
            ("VADD v VALUES 1 1 a", &["vadd key=v type=vectorset omitted=type"]),
            ("SETRANGE big 65536 x", &["setrange key=big type=string omitted=size"]),
            ("SELECT 1; SET other 1; SELECT 0; SWAPDB 2 3", &[]),
            ("SWAPDB 0 1", &["gap reason=swapdb"]),
            ("FLUSHALL", &["flush"]),
        ],
    );
}

#[test]
fn expired_keys_and_fields_have_their_last_values() {
    let server = start(&["--change-feed", "feed events=expired,hexpired"]);
    let client = &mut server.client();
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    for removal in
        ["GET k", "SET k new", "DEL k", "SCAN 0", "RANDOMKEY", "RPUSH k a", "SUNIONSTORE k none"]
    {
        run(client, &format!("DEL k; SET k last PX 1; DEBUG SLEEP 0.003; {removal}; EXISTS k"));
        let entries = take(client);
        let is_last = |it: &str| it.starts_with("expired key=k ") && it.ends_with(" value=last");
        assert!(matches!(&entries[..], [entry] if is_last(entry)), "{removal}: {entries:?}");
    }
    run(client, "HSET k a 1; HPEXPIRE k 30 FIELDS 1 a; PEXPIRE k 1; DEBUG SLEEP 0.04");
    run(client, "DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("the hash expires", || call(client, "XLEN feed") != ":0");
    assert!(take(client)[0].starts_with("expired key=k type=hash "));
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    let expire_field = "HSET h a old b kept; HPEXPIRE h 1 FIELDS 1 a; DEBUG SLEEP 0.003";
    for removal in [
        "HSET h a new",
        "HINCRBY h a 1",
        "HDEL h a",
        "DEL h",
        "SET h new; DEL h",
        "PEXPIRE h 1; DEBUG SLEEP 0.003; EXISTS h",
        "SET s 1; RENAME s h; DEL h",
        "SET s 1; COPY s h REPLACE; DEL h",
        "SADD set 1; SUNIONSTORE h set; DEL h",
        "SUNIONSTORE h none",
        "DEBUG SET-ACTIVE-EXPIRE 1",
    ] {
        run(client, &format!("{expire_field}; {removal}"));
        wait_until("the field expires", || call(client, "XLEN feed") != ":0");
        let entries = Vec::from_iter(take(client).into_iter().map(|it| without_expiry(&it)));
        let mut expected = vec!["hexpired key=h type=hash f:a=old"];
        expected.extend(removal.contains("PEXPIRE").then_some("expired key=h type=hash f:b=kept"));
        assert_eq!(entries, expected, "{removal}");
    }
}

#[test]
fn removed_hash_keeps_its_expired_fields_for_a_feed_that_does_not_report_them() {
    let server = start(&["--change-feed", "feed events=del"]);
    let client = &mut server.client();
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0; HSET h a old; HPEXPIRE h 1 FIELDS 1 a");
    run(client, "DEBUG SLEEP 0.003; DEL h");
    assert_eq!(take(client), ["del key=h type=hash f:a=old"]);
}

fn without_expiry(entry: &str) -> String {
    Vec::from_iter(entry.split(' ').filter(|word| !word.starts_with("expires="))).join(" ")
}

#[test]
fn blocked_consumer_receives_a_key_that_no_client_accesses() {
    let server = start(&["--change-feed", "feed match=cart:* match=hold:* events=expired"]);
    let (client, consumer) = (&mut server.client(), &mut server.client());
    run(client, "XGROUP CREATE feed g $ MKSTREAM");
    consumer.send_raw(b"XREADGROUP GROUP g c BLOCK 0 STREAMS feed >\r\n").expect("sent");
    wait_for_blocked(client, "1");
    run(client, "SET other 1 PX 1; SET hold:1 seat PX 50");
    let reply = consumer.read().expect("a reply").to_string();
    assert!(reply.contains(r#""key", "hold:1""#) && reply.contains(r#""value", "seat""#));
    assert_eq!(call(client, "KEYS *"), r#"["feed"]"#);
}

#[test]
fn value_in_tiered_storage_is_omitted_if_its_command_does_not_read_it() {
    let server = start(&[FEED, DEMOTE_ALL].concat());
    let (client, value) = (&mut server.client(), "v".repeat(200));
    run(client, &format!("SET k {value}"));
    assert_eq!(take(client), [format!("set key=k type=string value={value}")]);
    assert_entries(
        client,
        &[
            ("APPEND k w", &[&format!("append key=k type=string value={value}w")]),
            ("DEL k", &["del key=k type=string omitted=cold"]),
        ],
    );
}

#[test]
fn write_that_is_rolled_back_has_no_entry() {
    let server = start_server("2", FEED);
    let mut holder = Holder::lock(&server, "locked");
    // The script starts again when it has the key that it has not declared.
    let script = "redis.call('INCR', 'n') return redis.call('INCR', 'locked')";
    let mut writer = park(&server, &["EVAL", script, "1", "n"]);
    assert_eq!(take(&mut server.client()), [""; 0]);
    holder.release();
    assert_eq!(read(&mut writer), ":1");
    assert_eq!(super::values(&mut server.client()), ["1", "1"]);
}

#[test]
fn concurrent_writes_of_a_key_are_appended_once_and_in_order() {
    let server = start(&[FEED, &["--threads", "4"]].concat());
    run(&mut server.client(), "DEBUG FAULT-INJECTION 30");
    std::thread::scope(|scope| {
        for mut client in [(); 4].map(|()| server.client()) {
            scope.spawn(move || {
                for _ in 0..100 {
                    run(&mut client, "INCR n; MULTI; INCR n; INCR n; EXEC");
                    client.call(&["EVAL", "redis.call('INCR', 'n')", "1", "n"]);
                }
            });
        }
    });
    let client = &mut server.client();
    assert_eq!(super::values(client), Vec::from_iter((1..=1600).map(|n| n.to_string())));
    let ids = std::collections::BTreeSet::from_iter(entries(client).iter().map(|it| it.text("id")));
    assert_eq!(ids.len(), 1600);
}

#[test]
fn streams_of_feeds_are_not_reported() {
    let server = start(&["--change-feed", "feed", "--change-feed", "second"]);
    let client = &mut server.client();
    run(client, "SET k v; XADD second * a b");
    assert_eq!(take(client), ["set key=k type=string value=v"]);
    assert_eq!(call(client, "XLEN second"), ":2");
}

#[test]
fn wrong_definition_changes_nothing() {
    let server = start(&["--change-feed", "feed match=a* maxlen=5"]);
    let client = &mut server.client();
    for (feeds, cause) in [
        ("match=a*", "must start with the key of its stream"),
        ("good; bad events=expire,expird", "'expird' is not an event"),
        ("feed events=", "'' is not an event"),
        ("feed db=16", "feed 'feed': "),
        ("feed db=1 db=2", "'db' is given twice"),
        ("feed values=some", "'values' must be auto, whole, changed or none"),
        ("feed maxlen=0", "'maxlen' must be a positive number"),
        ("feed maxbytes=100", "'maxbytes' must be a size of at least 64kb"),
        ("feed match=", "'match' needs a pattern"),
        ("feed match=a*,b*", "repeat 'match' for each pattern"),
        ("one two", "semicolons separate feeds"),
        ("feed; feed match=b", "defined twice"),
        (&String::from_iter((0..17).map(|n| format!("f{n};"))), "at most 16 feeds"),
    ] {
        let reply = define(client, feeds);
        assert!(reply.starts_with("-ERR") && reply.contains(cause), "{feeds}: {reply}");
    }
    let expected = r#"["change-feed", "feed db=0 match=a* maxlen=5"]"#;
    assert_eq!(call(client, "CONFIG GET change-feed"), expected);
    assert!(Server::startup_error(&["--change-feed", "feed db=16"]).contains("feed 'feed': "));
}

#[test]
fn definitions_survive_a_rewrite_of_the_file() {
    let mut server = Server::start_with_file("change-feed old");
    let feeds = "feed db=0 match=a* match=b#? events=set,del values=none maxlen=7 maxbytes=1mb; \
         two db=1 maxlen=9";
    assert_eq!(define(&mut server.client(), feeds), "+OK");
    run(&mut server.client(), "CONFIG REWRITE");
    // An option replaces the line with the same stream.
    server.restart(&["--change-feed", "two db=1 maxlen=9"]);
    let expected = format!(r#"["change-feed", "{feeds}"]"#);
    assert_eq!(call(&mut server.client(), "CONFIG GET change-feed"), expected);
}

#[test]
fn only_administrators_define_feeds_or_forge_records() {
    let server = start(FEED);
    let client = &mut server.client();
    // The log has the messages for outboxes in this form.
    let record = b"tsubame-feed.1!:\0\0\x04feedA\0\0\x02id\x011\x04time\x011\x05event\x03set";
    client.call(&[&b"PING"[..], record]);
    assert_eq!(stat(client, "pending") + &stat(client, "appended"), "00");
    assert_replies(client, &[("XADD-RECORDS feed 1 1 x", "-ERR invalid records")]);
    run(client, "ACL SETUSER app on nopass ~* +@all -@admin; AUTH app any");
    assert!(define(client, "mine").starts_with("-NOPERM"));
    assert!(call(client, "XADD-RECORDS feed 1 1 x").starts_with("-NOPERM"));
}

#[test]
fn metrics_have_the_lag_of_the_slowest_group() {
    let admin = AdminServer::start(FEED);
    let client = &mut admin.server.client();
    run(client, "XGROUP CREATE feed fast $ MKSTREAM; XGROUP CREATE feed slow $; MSET a 1 b 2 c 3");
    wait_for_delivery(client);
    run(client, "XREADGROUP GROUP fast c STREAMS feed >");
    run(client, "XREADGROUP GROUP slow c COUNT 1 STREAMS feed >");
    for (metric, value) in [("lag_entries", 2), ("appended_entries_total", 3), ("failing", 0)] {
        admin.wait_for_metric(&format!(
            r#"tsubame_feed_{metric}{{db="db0",stream="feed"}} {value}"#
        ));
    }
    run(client, "SET feed not-a-stream; DEL a");
    admin.wait_for_metric(r#"tsubame_feed_failing{db="db0",stream="feed"} 1"#);
}
