//! Tests for serialized values: DUMP, RESTORE, RDB files, and the digests that verify a round trip.

use std::path::{Path, PathBuf};
use std::process::Command;

use tsubame_config::Config;
use tsubame_storage::keyspace::{Entry, FromConfig};
use tsubame_storage::rdb;
use tsubame_storage::rdb::{Checksum, Decoded, Encoder, Format, Item, Parser};
use tsubame_types::Limits;

use crate::support::commands::{assert_replies, call, start};
use crate::support::{Client, Reply, Server, valkey};

const DEBUG: &[&str] = &["--enable-debug-command", "yes"];

/// Returns `content` with a DUMP footer: the RDB version and the checksum.
fn payload(content: &[u8], version: u16) -> Vec<u8> {
    let mut payload = [content, &version.to_le_bytes()].concat();
    payload.extend_from_slice(&Checksum::compute(&payload).to_le_bytes());
    payload
}

/// Runs RESTORE. The first word of `options` is the TTL, which precedes the payload. The other
/// words follow the payload.
fn restore(client: &mut Client, key: &str, payload: &[u8], options: &str) -> String {
    let mut args = vec![b"RESTORE".to_vec(), key.into()];
    let mut options = options.split(' ').map(|arg| arg.as_bytes().to_vec());
    args.extend(options.next());
    args.push(payload.to_vec());
    args.extend(options);
    client.call(&args).to_string()
}

#[test]
fn restore_validates_in_the_same_order_as_valkey() {
    let server = Server::start(&["--extended-redis-compatibility", "no"]);
    let client = &mut server.client();
    let one = payload(b"\x00\xC0\x01", 80);
    let range_error = "-ERR value is not an integer or out of range";
    let mut check = |key: &str, payload: &[u8], options: &str, expected: &str| {
        assert_eq!(restore(client, key, payload, options), expected, "{key} {options}");
    };
    check("k", &one, "0", "+OK");
    check("k", b"rubbish", "-1", "-BUSYKEY Target key name already exists.");
    check("k", b"rubbish", "-1 NOSUCH", "-ERR syntax error");
    check("n", b"rubbish", "-1", "-ERR Invalid TTL value, must be >= 0");
    check("n", b"rubbish", "x", range_error);
    check("k", b"rubbish", "0 REPLACE", "-ERR DUMP payload version or checksum are wrong");
    check("n", &one, "0 IDLETIME", "-ERR syntax error");
    check("n", &one, "0 IDLETIME x", range_error);
    check("n", &one, "0 IDLETIME -1", "-ERR Invalid IDLETIME value, must be >= 0");
    check("n", &one, "0 FREQ 256", "-ERR Invalid FREQ value, must be >= 0 and <= 255");
    check("n", &one, "0 FREQ 1 IDLETIME 1", "-ERR syntax error");
    check("n", &one, "0 IDLETIME 1 FREQ 1", "-ERR syntax error");
    let newer = payload(b"\x00\xC0\x01", 81);
    check("n", &newer, "0", "-ERR DUMP payload version or checksum are wrong");
    for content in [&b"\x63\xC0\x01"[..], b"", b"\x04\x00", b"\x02\x02\x01a\x01a"] {
        check("n", &payload(content, 80), "0", "-ERR Bad data format");
    }
    assert_replies(client, &[("GET k", "\"1\""), ("EXISTS n", ":0")]);
    // With a relaxed version check, known types are accepted from a newer version.
    assert_replies(client, &[("CONFIG SET rdb-version-check relaxed", "+OK")]);
    let unknown = payload(b"\x63\xC0\x01", 81);
    assert_eq!(restore(client, "n", &unknown, "0"), "-ERR Bad data format");
    assert_eq!(restore(client, "n", &newer, "0"), "+OK");
}

#[test]
fn wrong_checksum_is_rejected_unless_validation_is_off() {
    let server = start(&[]);
    let client = &mut server.client();
    let mut payload = payload(b"\x00\xC0\x01", 80);
    *payload.last_mut().expect("the payload has a checksum") ^= 1;
    let error = "-ERR DUMP payload version or checksum are wrong";
    assert_eq!(restore(client, "k", &payload, "0"), error);
    assert_replies(client, &[("DEBUG SET-SKIP-CHECKSUM-VALIDATION 1", "+OK")]);
    assert_eq!(restore(client, "k", &payload, "0"), "+OK");
}

#[test]
fn restore_sets_expiry_idle_time_and_frequency() {
    let server = Server::start(&["--notify-keyspace-events", "KA"]);
    let (client, listener) = (&mut server.client(), &mut server.client());
    call(listener, "SUBSCRIBE __keyspace@0__:k");
    let one = payload(b"\x00\xC0\x01", 80);
    assert_eq!(restore(client, "k", &one, "4102444800000 ABSTTL IDLETIME 1000"), "+OK");
    assert_replies(client, &[("PEXPIRETIME k", ":4102444800000")]);
    let idle = call(client, "OBJECT IDLETIME k");
    assert!([":1000", ":1001"].contains(&&idle[..]), "{idle}");
    // With an expiry time in the past, the key is not created, and the key that it replaces is
    // deleted.
    assert_eq!(restore(client, "k", &one, "1 ABSTTL REPLACE"), "+OK");
    assert_replies(
        client,
        &[("EXISTS k", ":0"), ("CONFIG SET maxmemory-policy allkeys-lfu lfu-decay-time 0", "+OK")],
    );
    assert_eq!(restore(client, "k", &one, "0 FREQ 100"), "+OK");
    assert_replies(client, &[("OBJECT FREQ k", ":100"), ("PTTL k", ":-1")]);
    for event in ["restore", "del", "restore"] {
        let received = listener.read().expect("an event").to_string();
        assert_eq!(received, format!("[\"message\", \"__keyspace@0__:k\", \"{event}\"]"));
    }
}

#[test]
fn redis_payloads_are_accepted() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    // The DUMP payloads of Redis 7.0 and 8.2 for the integer 1.
    let redis_7 = b"\x00\xC0\x01\n\x00&x\xE7\xB6\xD1\x01\x11\xFC";
    let redis_8 = b"\x00\xC0\x01\x0C\x00\xED\x0E\xD3v++\x8F\xB5";
    assert_eq!(restore(client, "a", redis_7, "0"), "+OK");
    assert_eq!(restore(client, "b", redis_8, "0"), "+OK");
    // A hash with the field `a`, which has an expiry time, and the field `b`.
    let fields =
        b"\x19\x00\xD8\xC3\x2C\xBB\x03\x00\x00\x1D\x1D\x00\x00\x00\x06\x00\x81a\x02\x01\x01\
        \xF4\x00\xD8\xC3\x2C\xBB\x03\x00\x00\x09\x81b\x02\x02\x01\x00\x01\xFF";
    assert_eq!(restore(client, "h", &payload(fields, 12), "0"), "+OK");
    assert_replies(
        client,
        &[
            ("MGET a b", "[\"1\", \"1\"]"),
            ("HMGET h a b", "[\"1\", \"2\"]"),
            ("HPEXPIRETIME h FIELDS 2 a b", "[:4102444800000, :-1]"),
        ],
    );
}

/// Values of every type and encoding.
const FILL: &[&str] = &[
    "SET int 12345678901",
    "SET text hello",
    "SETRANGE long 300000 end",
    "RPUSH list a 1 -5000 b",
    "SADD ints 1 2 70000",
    "SADD words a b 3",
    "ZADD zset 1 a 2.5 b -inf c",
    "HSET hash a 1 b 2",
    "HSET fields a 1 b 2",
    "HPEXPIREAT fields 4102444800000 FIELDS 1 a",
    "PEXPIREAT list 4102444800000",
    "SELECT 3",
    "SET other 1",
    "SELECT 0",
];
const KEYS: &[&str] = &[
    "int",
    "text",
    "long",
    "list",
    "ints",
    "words",
    "zset",
    "hash",
    "fields",
    "longlist",
    "manyints",
    "manywords",
    "bigzset",
    "bighash",
];

const FIELD_EXPIRY_TIMES: (&str, &str) =
    ("HPEXPIRETIME fields FIELDS 2 a b", "[:4102444800000, :-1]");

/// A stream dumped by Redis 8.8. Its group has two pending entries and two released ones, of which
/// the third entry was released first. Two producers have recorded idempotency IDs for three
/// entries.
const REDIS_8_STREAM: &str = "1b011000000000000000010000000000000001c3404c4074117400000028000701000101018161020001\
    02200a400c0004600900012005800902020103a009400740130ff442e654a6a201000009dfff02816202\
    e00513010001e00812206120250101ff0781000001a2a654e64302010100000701016701040404000000\
    0000000001000000000000000143e654a6a2010000010000000000000001000000000000000200000000\
    000000000100000000000000010000000000000003000000000000000000000000000000000100000000\
    0000000443e654a6a20100000101016343e654a6a201000043e654a6a201000002000000000000000100\
    000000000000010000000000000001000000000000000402000000000000000100000000000000030000\
    000000000001000000000000000240644064020270310102693181000001a2a654e64300027032020269\
    3181000001a2a654e6430102693281000001a2a654e643020301";

/// Redis 8.8 uses its own encoding for all streams, in payloads, RDB files and full syncs.
#[test]
fn redis_8_8_streams_are_accepted() {
    let digits = REDIS_8_STREAM.as_bytes().chunks(2);
    let digits = digits.map(|pair| std::str::from_utf8(pair).expect("ASCII digits"));
    let value: Vec<u8> =
        digits.map(|pair| u8::from_str_radix(pair, 16).expect("a hex byte")).collect();
    let check = |client: &mut Client| {
        assert_replies(client, &[("XLEN x", ":7")]);
        let pending = call(client, "XPENDING x g - + 9");
        let entry_of =
            |id: &str| pending.split(&format!("\"{id}\", ")).nth(1).expect("the entry is pending");
        for (id, owner) in [("1-1", "c"), ("1-2", ""), ("1-3", ""), ("1-4", "c")] {
            assert!(entry_of(id).starts_with(&format!("\"{owner}\"")), "{id}: {pending}");
        }
        let stream_info = call(client, "XINFO STREAM x");
        assert!(
            stream_info.contains("\"iids-added\", :3, \"iids-duplicates\", :1"),
            "{stream_info}"
        );
        let next = call(client, "XREADGROUP GROUP g d CLAIM 0 COUNT 1 STREAMS x >");
        assert!(next.starts_with("[[\"x\", [[\"1-3\""), "{next}");
    };
    let server = Server::start(DEBUG);
    let client = &mut server.client();
    assert_eq!(restore(client, "x", &payload(&value, 14), "0"), "+OK");
    check(client);

    let file = [b"REDIS0014", &value[..1], b"\x01x", &value[1..], b"\xff", &[0; 8]].concat();
    std::fs::write(server.dir().join("dump.rdb"), file).expect("the directory is writable");
    assert_replies(client, &[("DEBUG RELOAD NOSAVE", "+OK")]);
    check(client);
}

fn fill(client: &mut Client) {
    for line in FILL {
        let reply = call(client, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    for number in 0..700 {
        let wide = "x".repeat(number);
        for line in [
            format!("RPUSH longlist {number} {wide}y"),
            format!("SADD manyints {number}"),
            format!("SADD manywords w{number}"),
            format!("ZADD bigzset {}.5 {number}", number % 50),
            format!("HSET bighash {number} y{wide}"),
        ] {
            call(client, &line);
        }
    }
}

#[test]
fn digests_match_valkey() {
    let server = Server::start(DEBUG);
    let client = &mut server.client();
    assert_eq!(call(client, "DEBUG DIGEST"), format!("+{}", "0".repeat(40)));
    fill(client);
    let hash_digest = "6c8f22b3bf510fdcfd6122dd0f908a80e88243bf";
    let both = format!("[+{hash_digest}, +{}]", "0".repeat(40));
    assert_replies(
        client,
        &[
            ("DEBUG DIGEST", "+8eec436bb0f6cc55ff24c290ea5b26ada1555a16"),
            ("DEBUG DIGEST-VALUE hash nosuch", &both),
            // An expired key keeps its digest until it is accessed.
            ("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"),
            ("MSETEX 1 a 1 PXAT 1", ":1"),
            ("DEBUG DIGEST-VALUE a", "[+5279988c5d1911f474bcbbf2f0a87012d40f8459]"),
            ("GET a", "$-1"),
            ("DEBUG DIGEST-VALUE a", &format!("[+{}]", "0".repeat(40))),
        ],
    );
}

#[test]
fn dump_and_restore_round_trip() {
    let server = Server::start(DEBUG);
    let client = &mut server.client();
    fill(client);
    for key in KEYS {
        let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} is missing") };
        let describe = |client: &mut Client| {
            let digest = call(client, &format!("DEBUG DIGEST-VALUE {key}"));
            (digest, call(client, &format!("OBJECT ENCODING {key}")))
        };
        let before = describe(client);
        call(client, &format!("PERSIST {key}"));
        let options = if *key == "list" { "4102444800000 ABSTTL REPLACE" } else { "0 REPLACE" };
        assert_eq!(restore(client, key, &payload, options), "+OK", "{key}");
        assert_eq!(describe(client), before, "{key}");
    }
    assert_replies(client, &[("DUMP nosuch", "$-1")]);
}

/// Returns the test keys of a server as entries, decoded from their DUMP payloads.
fn entries(client: &mut Client) -> Vec<Entry> {
    let limits = Limits::from_config(&Config::default());
    let entry = |key: &&str| {
        let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} is missing") };
        let expires_at_ms = (*key == "list").then_some(4_102_444_800_000);
        match rdb::restore(&payload, key.as_bytes(), expires_at_ms, &limits, 0, false) {
            Ok(Decoded::Entry(entry)) => entry,
            other => panic!("{key}: {other:?}"),
        }
    };
    KEYS.iter().map(entry).collect()
}

/// Other servers load our RDB files, and we load theirs. `TSUBAME_REFERENCE` names Valkey 9.1,
/// which reads every format except [`Format::Redis12`]. `TSUBAME_REFERENCE_REDIS` may name a Redis
/// 8.
#[test]
#[ignore = "needs valkey-server"]
fn rdb_files_round_trip_against_reference() {
    let valkey = valkey();
    let redis = std::env::var_os("TSUBAME_REFERENCE_REDIS").map(PathBuf::from);
    let ours = Server::start(DEBUG);
    let client = &mut ours.client();
    fill(client);
    let entries = entries(client);
    for (format, peer) in [
        (Format::Valkey80, Some(PathBuf::from(&valkey))),
        (Format::Redis12, redis),
        (Format::Redis11, Some(PathBuf::from(&valkey))),
        (Format::Redis10, Some(PathBuf::from(&valkey))),
    ] {
        let Some(peer) = peer else { continue };
        let encoder = Encoder { format, compress: format != Format::Redis11 };
        let dir = ours.dir().join(format!("{format:?}"));
        std::fs::create_dir_all(&dir).expect("the server's directory exists");
        let mut loaded = Vec::new();
        let mut file = Vec::new();
        encoder.header(&mut file);
        encoder.aux(&mut file, "redis-bits", "64");
        encoder.select_db(&mut file, 0);
        encoder.resize_db(&mut file, entries.len() as u64, 1);
        for (entry, key) in entries.iter().zip(KEYS) {
            if encoder.entry(&mut file, entry, None).is_ok() {
                loaded.push(*key);
            }
        }
        encoder.eof(&mut file);
        file.extend_from_slice(&Checksum::compute(&file).to_le_bytes());
        std::fs::write(dir.join("dump.rdb"), &file).expect("the directory exists");
        let options = [DEBUG, &["--dir", dir.to_str().expect("text")]].concat();
        check_peer(&peer, &options, client, &loaded, &dir);
    }
}

fn check_peer(peer: &Path, options: &[&str], ours: &mut Client, keys: &[&str], dir: &Path) {
    let peer = Server::start_binary(peer, options);
    let theirs = &mut peer.client();
    assert_eq!(call(theirs, "DBSIZE"), format!(":{}", keys.len()), "{}", peer.log());
    // Redis includes the expiry times of fields in the digest.
    let comparable: Vec<&str> = keys.iter().copied().filter(|key| *key != "fields").collect();
    let digests = format!("DEBUG DIGEST-VALUE {}", comparable.join(" "));
    assert_eq!(call(theirs, &digests), call(ours, &digests), "{options:?}");
    if comparable.len() < keys.len() {
        let fields = [("HMGET fields a b", "[\"1\", \"2\"]"), FIELD_EXPIRY_TIMES];
        assert_replies(theirs, &fields);
    }
    // The reverse direction: the file that the peer saves holds the same data.
    assert_eq!(call(theirs, "SAVE"), "+OK");
    let file = std::fs::read(dir.join("dump.rdb")).expect("the RDB file exists");
    let mut parser = Parser::new(&file[..]);
    let (limits, copy) = (Limits::from_config(&Config::default()), "copy");
    let encoder = Encoder { format: Format::Valkey80, compress: true };
    let mut found = 0;
    loop {
        match parser.next().expect("the file is valid") {
            Item::Key(record) => {
                let key = String::from_utf8(record.key().expect("a valid key")).expect("text");
                let Ok(Decoded::Entry(entry)) = record.decode(&limits, 0) else { panic!("{key}") };
                let payload =
                    rdb::dump(&encoder, entry.value()).expect("the format can encode the value");
                let ttl = entry
                    .expires_at_ms()
                    .map_or("0 REPLACE".to_owned(), |at| format!("{at} ABSTTL REPLACE"));
                assert_eq!(restore(ours, copy, &payload, &ttl), "+OK", "{key}");
                let digest = |client: &mut Client, key: &str| {
                    call(client, &format!("DEBUG DIGEST-VALUE {key}"))
                };
                assert_eq!(digest(ours, copy), digest(ours, &key), "{key}");
                found += 1;
            }
            Item::End => break,
            _ => {}
        }
    }
    assert_eq!(found, keys.len());
}

#[test]
fn check_rdb_reports_contents_and_corruption_offset() {
    let encoder = Encoder { format: Format::Valkey80, compress: false };
    let list = payload(b"\x12\x01\x02\x0D\x0D\0\0\0\x02\0\x81a\x02\x81b\x02\xFF", 80);
    let list = match rdb::restore(
        &list,
        b"list",
        Some(1),
        &Limits::from_config(&Config::default()),
        0,
        false,
    ) {
        Ok(Decoded::Entry(entry)) => entry,
        other => panic!("{other:?}"),
    };
    let mut file = Vec::new();
    encoder.header(&mut file);
    encoder.entry(&mut file, &Entry::string(b"text", b"x", None), None).expect("a string");
    let list_at = file.len();
    encoder.entry(&mut file, &list, None).expect("a list");
    encoder.eof(&mut file);
    file.extend_from_slice(&Checksum::compute(&file).to_le_bytes());
    let path = std::env::temp_dir().join(format!("tsubame-check-{}.rdb", std::process::id()));
    let check = |content: &[u8], is_valid: bool, expected: &[&str]| {
        std::fs::write(&path, content).expect("the temporary folder is writable");
        let output =
            Command::new(env!("CARGO_BIN_EXE_tsubame")).arg("check-rdb").arg(&path).output();
        let output = output.expect("the binary runs");
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(i32::from(!is_valid)), "{stdout}");
        for line in expected {
            assert!(stdout.contains(line), "{line} in {stdout}");
        }
    };
    let valid_line = format!("[offset {}] the file is valid", file.len());
    check(
        &file,
        true,
        &[
            &valid_line,
            "list                1 keys",
            "1 keys with an expiry time, 1 already expired",
        ],
    );
    let truncated_line = format!("[offset {list_at}] DAMAGED: unexpected end of file");
    check(&file[..file.len() - 12], false, &[&truncated_line, "string              1 keys"]);
    let mut damaged = file.clone();
    let end = damaged.len() - 10;
    damaged[end] = 0;
    check(&damaged, false, &[&format!("[offset {list_at}] DAMAGED: corrupt listpack"), "'list'"]);
    std::fs::remove_file(&path).expect("the file exists");
}
