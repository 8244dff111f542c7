//! Values of earlier releases of the Redis modules. The layouts are those of files that these
//! releases have saved.

use tsubame_storage::rdb::with_checksum;

use crate::support::commands::{assert_replies, call, start};
use crate::support::{Client, Server};

/// Restores a module value. An item is an integer, a double if it has a point, or else a string.
/// `SAMPLES` is an uncompressed chunk with the samples (1, 3) and (2, 5).
fn restore(client: &mut Client, key: &str, (name, version): (&str, u64), items: &str) -> String {
    const LETTERS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = name.chars().fold(0, |id, it| id << 6 | LETTERS.find(it).expect("a letter") as u64);
    let mut payload = [&[7, 0x81][..], &(id << 10 | version).to_be_bytes()].concat();
    let samples = [1, 3f64.to_bits(), 2, 5f64.to_bits()].map(u64::to_le_bytes).concat();
    for item in items.split_whitespace() {
        let text = if item == "SAMPLES" { &samples } else { item.trim_matches('\'').as_bytes() };
        payload.extend(match (item.parse::<i64>(), item.parse::<f64>()) {
            (Ok(number), _) => [&[2, 0x81][..], &number.to_be_bytes()].concat(),
            (_, Ok(number)) => [&[4][..], &number.to_le_bytes()].concat(),
            _ => [&[5, text.len() as u8], text].concat(),
        });
    }
    payload.extend([0, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    client.call(&[b"RESTORE", key.as_bytes(), b"0", &with_checksum(&payload)]).to_string()
}

#[test]
fn time_series_of_every_version_continue_their_rules() {
    let server = start(&[]);
    let client = &mut server.client();
    for version in 0..=8 {
        let only = |versions: std::ops::Range<u64>, items| {
            if versions.contains(&version) { items } else { "" }
        };
        let rule =
            |name, code, state: String| format!("{name} 10 {} {code} 0 {state}", only(6..9, "0"));
        let rules = [
            rule("avg", 4, format!("8.0 2.0 {}", only(4..9, "0"))),
            rule("max", 2, format!("5.0 3.0 {}", only(0..6, "f"))),
            rule("sum", 3, format!("8.0 {}", only(3..7, "0"))),
            rule("first", 6, format!("3.0 {}", only(3..9, "0"))),
        ];
        let series = |key: &str, source: &'static str, rest: String| {
            let (encoding, last) = (only(1..9, "1"), only(2..9, "2 5.0 2"));
            let (policy, source, ignore) =
                (only(3..9, "0"), only(2..9, source), only(8..9, "0 0.0"));
            format!("{key} 0 256 {encoding} {last} {policy} {source} {ignore} 1 room hall {rest}")
        };
        let samples = if version < 2 { "2 1 3.0 2 5.0" } else { "1 1 2 32 SAMPLES" };
        let items = series("raw", "0", format!("4 {} {samples}", rules.join(" ")));
        assert_eq!(restore(client, "raw", ("TSDB-TYPE", version), &items), "+OK", "{version}");
        let results = [("avg", 4), ("max", 5), ("sum", 8), ("first", 3)];
        for (key, _) in results {
            let items = series(key, "1 raw", "0 0".to_owned());
            assert_eq!(restore(client, key, ("TSDB-TYPE", version), &items), "+OK", "{version}");
        }
        assert_replies(
            client,
            &[
                ("DEBUG RELOAD", "+OK"),
                ("TS.RANGE raw - +", "[[:1, +3], [:2, +5]]"),
                ("TS.ADD raw 10 1", ":10"),
            ],
        );
        for (key, result) in results {
            let expected = format!("[[:0, +{result}]]");
            assert_eq!(call(client, &format!("TS.RANGE {key} - +")), expected, "{version}");
            assert!(call(client, &format!("TS.INFO {key}")).contains("+sourceKey, \"raw\""));
        }
        assert_replies(client, &[("FLUSHALL", "+OK")]);
    }
}

#[test]
fn json_documents_of_earlier_versions_are_restored() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    let tree = "32 3 128 a 64 5 8 -5 4 1.0 64 0 16 '1' 1 128 b\" 32 1 128 c 32 0 128 d 2 x";
    for (key, version, items, text) in [
        ("tree", 0, tree, r#"{"a":[-5,1.0,[],true,null],"b\"":{"c":{}},"d":"x"}"#),
        ("scalar", 0, "16 '0'", "false"),
        ("text", 2, "[1] 0", "[1]"),
    ] {
        assert_eq!(restore(client, key, ("ReJSON-RL", version), items), "+OK", "{key}");
        assert_eq!(client.call(&["JSON.GET", key]), crate::support::Reply::Bulk(text.into()));
    }
    for items in ["64 2 1", "32 1 2 a 1", "3", "64 -1 1", &("64 1 ".repeat(600) + "1")] {
        assert_eq!(restore(client, "bad", ("ReJSON-RL", 0), items), "-ERR Bad data format");
    }
}
