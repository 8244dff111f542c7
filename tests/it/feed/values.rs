//! The option `values`, and the entries for expired members.

use super::entries::assert_entries;
use super::{define, run, take};
use crate::support::commands::{call, start};
use crate::support::{COMPACT_ALL, DEMOTE_ALL, wait_until};

#[test]
fn change_within_a_hash_has_only_its_fields() {
    for storage in [&[], COMPACT_ALL, DEMOTE_ALL] {
        let server = start(&[&["--change-feed", "feed values=changed"], storage].concat());
        let client = &mut server.client();
        for (line, event, fields) in [
            ("HSET h a 1 b 2 c 3 d 4 e 5", "hset", " f:a=1 f:b=2 f:c=3 f:d=4 f:e=5"),
            ("HMSET h a 6", "hset", " f:a=6"),
            ("HSETNX h a 0; HSETNX h f 7", "hset", " f:f=7"),
            ("HINCRBY h a 2", "hincrby", " f:a=8"),
            ("HINCRBYFLOAT h a 0.5", "hincrbyfloat", " f:a=8.5"),
            ("HSETEX h EX 1000 FIELDS 1 b 9", "hset", " f:b=9"),
            ("HEXPIRE h 1000 FIELDS 2 c missing", "hexpire", " f:c=3"),
            ("HPERSIST h FIELDS 2 a c", "hpersist", " f:c=3"),
            ("HGETEX h PERSIST FIELDS 2 a b", "hpersist", " f:b=9"),
            ("HDEL h b missing", "hdel", " r:b="),
            ("HGETDEL h FIELDS 2 c missing", "hdel", " r:c="),
            ("HEXPIREAT h 1 FIELDS 1 d", "hdel", " r:d="),
            ("HSETEX h PXAT 1 FIELDS 1 e 0", "hdel", " r:e="),
            ("BLESS SET h NO-EVICT", "bless", ""),
        ] {
            let expected = format!("{event} key=h type=hash{fields} omitted=unchanged");
            assert_entries(client, &[(line, &[&expected])]);
        }
    }
}

#[test]
fn change_of_a_whole_key_has_its_whole_value() {
    let server = start(&["--change-feed", "feed values=changed"]);
    let (client, long) = (&mut server.client(), "v".repeat(64 << 10));
    run(client, "HSET h a 1; HIMPORT PREPARE both x y");
    take(client);
    assert_entries(
        client,
        &[
            ("HIMPORT SET h both 1 2", &["hset key=h type=hash f:x=1 f:y=2"]),
            ("RENAME h g", &["rename_from key=h", "rename_to key=g type=hash f:x=1 f:y=2"]),
            ("DEL g", &["del key=g type=hash f:x=1 f:y=2"]),
            ("APPEND s a", &["append key=s type=string value=a"]),
            (&format!("HSET h a {long}"), &["hset key=h type=hash omitted=size"]),
            ("HDEL h a", &["hdel key=h type=hash r:a= omitted=unchanged", "del key=h type=hash"]),
        ],
    );
}

#[test]
fn by_default_only_a_small_hash_is_whole() {
    let server = start(&["--change-feed", "feed"]);
    let (client, long) = (&mut server.client(), "v".repeat(1 << 10));
    run(client, &format!("HSET small a 1; HSET large a {long}"));
    take(client);
    let expire = "expire key=large type=hash expires=9000000000000 omitted=unchanged";
    assert_entries(
        client,
        &[
            ("HINCRBY small n 1", &["hincrby key=small type=hash f:a=1 f:n=1"]),
            ("HINCRBY large n 1", &["hincrby key=large type=hash f:n=1 omitted=unchanged"]),
            ("PEXPIREAT large 9000000000000", &[expire]),
        ],
    );
    assert_eq!(define(client, "feed values=whole"), "+OK");
    let whole = format!("persist key=large type=hash f:a={long} f:n=1");
    assert_entries(client, &[("PERSIST large", &[&whole])]);
}

#[test]
fn feed_without_values_has_only_keys() {
    let server = start(&["--change-feed", "feed values=none events=set,hexpired,sexpired,del"]);
    let client = &mut server.client();
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0; SET k v; HSETEX h PX 1 FIELDS 1 a 1");
    run(client, "SADDEX s PX 1 MEMBERS 1 a; DEBUG SLEEP 0.003; DEL h s");
    let expected = [
        "set key=k type=string",
        "hexpired key=h type=hash",
        "del key=h type=hash",
        "sexpired key=s type=set",
        "del key=s type=set",
    ];
    assert_eq!(take(client), expected.map(|it| format!("{it} omitted=option")));
}

#[test]
fn expired_members_are_named() {
    for values in ["auto", "whole", "changed"] {
        let server = start(&["--change-feed", &format!("feed events=sexpired values={values}")]);
        let client = &mut server.client();
        run(client, "DEBUG SET-ACTIVE-EXPIRE 0");
        for removal in [
            "SADD s gone",
            "SREM s gone",
            "DEL s",
            "SET s new; DEL s",
            "SADD other 1; SUNIONSTORE s other",
            "DEBUG SET-ACTIVE-EXPIRE 1",
        ] {
            run(client, "SADD s kept; SADDEX s PX 1 MEMBERS 1 gone; DEBUG SLEEP 0.003");
            run(client, removal);
            wait_until("the member expires", || call(client, "XLEN feed") != ":0");
            assert_eq!(take(client), ["sexpired key=s type=set m:gone="], "{removal}");
        }
    }
}
