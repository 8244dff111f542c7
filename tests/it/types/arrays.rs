//! Tests of arrays and subkey notifications that a transcript cannot express.
//! `tests/transcripts/array.txt` has the replies and events, and `tests/value_types` covers
//! persistence, migration and rollback.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::support::commands::{assert_replies, call};
use crate::support::{Client, Reply, Server};

/// Redis 8.8 wrote this payload. It has a cursor, and an element of each encoding.
const PEER_PAYLOAD: &[u8] = b"\
    \x1C\x06\x01\x05\x00\x01\xFB\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x01\x02\x00\x00\x00\x00\x00\x00\
    \xF8\x3F\x02\x02\x00\x00\x00\x00\x00\x00Y\x40\x03\x02\x00\x00\x00\x00\x00\x00\x00\x80\x04\
    \x03\x03abc\x05\x00\x0Fa longer string\x0E\x00\x27\x36\x9D\xD3E\x10\xA9\x60";

/// `I` is an index, `N` a small number and `V` a value.
const TEMPLATES: &[&str] = &[
    "ARSET k I V V V",
    "ARMSET k I V I V",
    "ARINSERT k V V",
    "ARRING k N V V V",
    "ARRING k N V",
    "ARSEEK k I",
    "ARDEL k I I",
    "ARDELRANGE k I I",
    "ARNEXT k",
    "ARLEN k",
    "ARMGET k I I",
    "ARGETRANGE k N N",
    "ARLASTITEMS k N",
    "ARSCAN k I I LIMIT N",
    "AROP k I I SUM",
    "AROP k I I MIN",
    "AROP k I I XOR",
    "ARGREP k I I MATCH V RE ^-?\\d+$ WITHVALUES",
];

#[test]
fn payload_of_redis_restores_every_encoding() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    assert_eq!(client.call(&[b"RESTORE", &b"k"[..], b"0", PEER_PAYLOAD]).to_string(), "+OK");
    let elements = r#"["-5", "1.5", "100.0", "-0.0", "abc", "a longer string"]"#;
    assert_replies(client, &[("ARGETRANGE k 0 5", elements), ("ARNEXT k", ":6")]);
}

#[test]
fn sum_continues_in_extended_precision_after_integers() {
    let server = Server::start(&[]);
    assert_replies(
        &mut server.client(),
        &[
            ("ARSET k 0 9223372036854775807 2 x -9223372036854775807 0.25 -3", ":6"),
            ("AROP k 0 3 SUM", r#""2""#),
            ("AROP k 1 2 SUM", r#""2""#),
            ("AROP k 0 5 SUM", r#""-0.75""#),
            ("AROP k 1 5 MAX", r#""2""#),
            ("AROP k 4 5 MIN", r#""-3""#),
        ],
    );
}

#[test]
fn invalid_regular_expressions_are_refused() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    for (pattern, cause) in [
        ("(a".to_owned(), "unclosed group"),
        (r"(a)\1".to_owned(), "backreferences are not supported"),
        ("((a{99}){99}){99}".to_owned(), "too large"),
        ("(".repeat(900) + &")".repeat(900), "nested"),
        ("a".repeat(2049), "too long"),
        // Ignoring the case of a large Unicode class takes milliseconds for each one.
        (r"(?iu)[\s\S]".to_owned(), "Unicode"),
        (r"a(?i:b|(?u:[\s\S]))".to_owned(), "Unicode"),
    ] {
        let reply = call(client, &format!("ARGREP k - + RE {pattern}"));
        assert!(reply.starts_with("-ERR") && reply.contains(cause), "{reply}");
    }
}

#[test]
fn backslash_before_a_non_ascii_byte_matches_that_byte() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    call(client, r"ARSET k 0 é \xC3\xA9 \é");
    assert_replies(client, &[(r"ARGREP k - + RE ^\é", "[:0]"), (r"ARGREP k - + RE ^\\é", "[:2]")]);
}

/// Runs a command, and returns the channels and payloads of its notifications.
fn notifications(client: &mut Client, subscriber: &mut Client, line: &str) -> Vec<String> {
    call(client, line);
    call(client, "PUBLISH end now");
    let messages = std::iter::repeat_with(|| next_message(subscriber));
    messages.take_while(|message| message != "end now").collect()
}

fn next_message(subscriber: &mut Client) -> String {
    let Ok(Reply::Array(parts)) = subscriber.read() else { panic!("expected a message") };
    let [_, _, Reply::Bulk(channel), Reply::Bulk(payload)] = &parts[..] else {
        panic!("{parts:?}")
    };
    format!("{} {}", channel.escape_ascii(), payload.escape_ascii())
}

/// The expected messages are those of Redis 8.8.
#[test]
fn subkey_notifications_name_the_affected_fields() {
    let server = Server::start(&["--notify-keyspace-events", "hSTIV"]);
    let (client, subscriber) = (&mut server.client(), &mut server.client());
    call(subscriber, "PSUBSCRIBE *");
    let all_channels = [
        "__subkeyspace@0__:h hset|1:a,2:bb",
        "__subkeyevent@0__:hset 1:h|1:a,2:bb",
        "__subkeyspaceitem@0__:h\\na hset",
        "__subkeyspaceitem@0__:h\\nbb hset",
        "__subkeyspaceevent@0__:hset|h 1:a,2:bb",
    ];
    assert_eq!(notifications(client, subscriber, "HSET h a 1 bb 2"), all_channels);
    call(client, "CONFIG SET notify-keyspace-events AS");
    for (line, expected) in [
        ("HSET h a 1 a 2 c 3 d 4", "hset|1:a,1:a,1:c,1:d"),
        ("HSETNX h a 1", ""),
        ("HSETNX h n 1", "hset|1:n"),
        ("HINCRBY h a 1", "hincrby|1:a"),
        ("HDEL h n no n", "hdel|1:n"),
        ("HEXPIRE h 100 FIELDS 3 a no a", "hexpire|1:a,1:a"),
        ("HPERSIST h FIELDS 3 a d a", "hpersist|1:a"),
        ("HGETEX h EX 100 FIELDS 2 c no", "hexpire|1:c"),
        ("HSETEX h EX 100 FIELDS 2 x 1 y 2", "hset|1:x,1:y hexpire|1:x,1:y"),
        ("HGETDEL h FIELDS 3 d no d", "hdel|1:d"),
        ("SADD set a", ""),
        ("DEL h", ""),
    ] {
        let messages = notifications(client, subscriber, line).join(" ");
        assert_eq!(messages.replace("__subkeyspace@0__:h ", ""), expected, "{line}");
    }
    call(client, "HSETEX h PX 200 FIELDS 1 last 1");
    let expired = std::iter::repeat_with(|| next_message(subscriber)).nth(2);
    assert_eq!(expired.as_deref(), Some("__subkeyspace@0__:h hexpired|4:last"));
}

/// After each write, the peer also restores Tsubame's `DUMP` payload, and the reverse.
#[test]
#[ignore = "needs Redis 8.8"]
fn random_commands_agree_with_redis_8() {
    let peer = crate::support::redis();
    let servers = [Server::start(&[]), Server::start_binary(&peer, &[])];
    let [ours, theirs] = &mut servers.each_ref().map(Server::client);
    let seed = std::env::var("TSUBAME_DIFF_SEED").map_or(1, |it| it.parse().expect("a number"));
    let rng = &mut StdRng::seed_from_u64(seed);
    for step in 0..20_000 {
        let template = TEMPLATES.choose(rng).expect("there are templates");
        let words = template.split(' ').map(|word| random_word(word, rng));
        let line = words.collect::<Vec<_>>().join(" ");
        for line in [&line, "ARSCAN k 0 18446744073709551614"] {
            assert_eq!(call(ours, line), call(theirs, line), "seed {seed}, step {step}: {line}");
        }
        let payloads = [&mut *ours, &mut *theirs].map(|client| client.call(&["DUMP", "k"]));
        for (client, payload) in [&mut *theirs, &mut *ours].into_iter().zip(payloads) {
            let Reply::Bulk(payload) = payload else { continue };
            let reply = client.call(&[b"RESTORE", &b"k"[..], b"0", &payload, b"REPLACE"]);
            assert_eq!(reply.to_string(), "+OK");
        }
    }
}

fn random_word(word: &str, rng: &mut StdRng) -> String {
    let number = rng.random_range(-999..999) as f64 * 2f64.powi(rng.random_range(-30..70));
    match (word, rng.random_range(0..8)) {
        ("I", 0) => (u64::MAX - rng.random_range(0..4)).to_string(),
        ("I", _) => rng.random_range(0..14).to_string(),
        ("N", _) => rng.random_range(1..12).to_string(),
        ("V", 0) => format!("{number:e}"),
        ("V", 1) => format!("{number:e}").replace('e', "e+").replace("+-", "-"),
        ("V", 2) => format!("{number:.1}"),
        ("V", 3 | 4) => number.to_string(),
        ("V", 5) => rng.random_range(-20..20).to_string(),
        ("V", _) => "x".repeat(rng.random_range(1..12)),
        _ => word.to_owned(),
    }
}
