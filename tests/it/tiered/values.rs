//! Values return from the tier as they were, and some values never move there.

use super::{OPTIONS, call, growth, info, run_all, start_demoting_all};
use crate::support::Server;

/// The commands that create the key `k`, and its encoding. `LONG` stands for 100 bytes, and `MANY`
/// for 600 integers.
const VALUES: &[(&[&str], &str)] = &[
    (&["SET k -9223372036854775808"], "int"),
    (&["SET k short"], "embstr"),
    (&["SET k "], "embstr"),
    (&["SET k LONGLONGLONG EX 100000"], "raw"),
    (&["SET k 1", "APPEND k 2"], "raw"),
    (&["SET k a", "APPEND k b"], "raw"),
    (&["SETBIT k 100000 1"], "raw"),
    (&["PFADD k a b c"], "raw"),
    (&["RPUSH k a 1 b"], "listpack"),
    (&["RPUSH k MANY MANY MANY MANY MANY MANY"], "quicklist"),
    (&["SADD k 1 -2 3000000000"], "intset"),
    (&["SADD k a 1"], "listpack"),
    (&["SADD k a 1", "SREM k a"], "listpack"),
    (&["SADD k MANY"], "hashtable"),
    (&["SADD k LONG 1", "SREM k LONG"], "hashtable"),
    (&["HSET k a 1 b c"], "listpack"),
    (&["HSET k a LONG", "HSET k a 1"], "hashtable"),
    (&["HSET k a 1", "HEXPIRE k 100000 FIELDS 1 a", "HPERSIST k FIELDS 1 a"], "hashtable"),
    (&["ZADD k 0.1 a -inf b 1e300 c"], "listpack"),
    (&["ZADD k MANY"], "skiplist"),
    (&["ZADD k 1 LONG 2 a", "ZREM k LONG"], "skiplist"),
    (&["GEOADD k 13.36 38.11 a"], "listpack"),
    (&["XGROUP CREATE k group 0 MKSTREAM"], "stream"),
    (&["XADD k 1-1 a 1", "XADD k 2-1 b 2", "XDEL k 1-1", "XGROUP CREATE k group 0"], "stream"),
];

fn expand(line: &str) -> String {
    let many: Vec<String> = (0..600).map(|number| number.to_string()).collect();
    line.replace("LONG", &"x".repeat(100)).replace("MANY", &many.join(" "))
}

#[test]
fn every_type_and_encoding_returns_unchanged() {
    let (tiered, plain) = (start_demoting_all(&[]), Server::start(OPTIONS));
    let mut differences = Vec::new();
    for (lines, encoding) in VALUES {
        let [cold, hot] = [&tiered, &plain].map(|server| {
            let client = &mut server.client();
            run_all(client, &["DEL k"]);
            lines.iter().for_each(|line| run_all(client, &[&expand(line)]));
            ["OBJECT ENCODING k", "TYPE k", "DEBUG DIGEST-VALUE k"].map(|line| call(client, line))
        });
        assert_eq!(info(&tiered, "tiered_cold_keys"), 1, "{lines:?}");
        if cold != hot || cold[0] != format!("\"{encoding}\"") {
            differences.push(format!("{lines:?}: {cold:?} instead of {hot:?}, {encoding}"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn a_cold_value_keeps_its_encoding_when_the_settings_change() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    run_all(client, &["HSET hash a 1 b 2", "SADD set 1 2", "ZADD zset 1 a 2 b", "RPUSH list a b"]);
    for name in ["hash-max-listpack-entries", "set-max-intset-entries", "zset-max-listpack-entries"]
    {
        run_all(client, &[&format!("CONFIG SET {name} 1")]);
    }
    run_all(client, &["CONFIG SET list-max-listpack-size 1"]);
    let encodings =
        ["hash", "set", "zset", "list"].map(|key| call(client, &format!("OBJECT ENCODING {key}")));
    assert_eq!(encodings.join(" "), r#""listpack" "intset" "listpack" "listpack""#);
}

#[test]
fn a_cold_stream_keeps_its_consumers_and_producers() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    let added = call(client, "XADD k IDMP producer 1 * a 1");
    run_all(client, &["XGROUP CREATE k group 0", "MULTI"]);
    run_all(client, &["XREADGROUP GROUP group reader STREAMS k >", "XINFO STREAM k FULL"]);
    let before = call(client, "EXEC");
    assert_eq!(info(&server, "tiered_cold_keys"), 1);
    let after = call(client, "XINFO STREAM k FULL");
    assert!(after.contains("reader") && before.contains(&after), "{before}\n{after}");
    assert_eq!(call(client, "XADD k IDMP producer 1 * a 1"), added);
}

#[test]
fn large_values_long_keys_and_field_ttls_stay_in_memory() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    let large = "v".repeat(info(&server, "tiered_value_max_bytes") as usize + 1);
    let [long_key, short_key] = [256, 255].map(|length| "k".repeat(length));
    let lines = [format!("SET large {large}"), format!("RPUSH list {large}")];
    run_all(client, &[&lines[0], &lines[1], &format!("SET {long_key} v")]);
    run_all(
        client,
        &["HSETEX hash EX 100000 FIELDS 1 a 1", "SADD set a", "SEXPIRE set 100000 MEMBERS 1 a"],
    );
    assert_eq!(info(&server, "tiered_cold_keys"), 0);
    let set = || run_all(client, &[&format!("SET {short_key} v")]);
    assert_eq!(growth(&server, ["tiered_cold_keys"], set), [1]);
}
