//! Tests that strings of several megabytes stay intact on every path and are not copied.

use crate::support::commands::{assert_replies, info};
use crate::support::{Client, Reply, Server, encode, wait_until};

const MIB: usize = 1 << 20;

/// Returns deterministic pseudo-random text, so that misplaced parts are detected.
fn random_text(len: usize) -> Vec<u8> {
    let mut state = 1u32;
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        b'a' + (state >> 24) as u8 % 26
    };
    (0..len).map(|_| next()).collect()
}

fn check(client: &mut Client, args: &[&str], expected: &[u8]) {
    let Reply::Bulk(found) = client.call(args) else { panic!("expected a bulk string") };
    assert!(found == expected, "{} bytes instead of {}", found.len(), expected.len());
}

fn check_changes(threads: &str) {
    let server = Server::start(&["--threads", threads]);
    let client = &mut server.client();
    let mut value = random_text(3 * MIB);
    assert_eq!(client.call(&[&b"SET"[..], b"k", &value]).to_string(), "+OK");
    check(client, &["GET", "k"], &value);
    assert_replies(client, &[("OBJECT ENCODING k", "\"raw\""), ("STRLEN k", ":3145728")]);
    check(client, &["GETRANGE", "k", "5", "-7"], &value[5..value.len() - 6]);
    assert_replies(client, &[("COPY k copy", ":1"), ("APPEND k tail", ":3145732")]);
    check(client, &["GET", "copy"], &value);
    value.extend_from_slice(b"tail");
    assert_replies(
        client,
        &[("SETRANGE k 2000000 patch", ":3145732"), ("SETRANGE k 3145734 x", ":3145735")],
    );
    value[2_000_000..2_000_005].copy_from_slice(b"patch");
    value.extend_from_slice(b"\0\0x");
    // The value between other replies, and nested in MGET, EXEC and script replies.
    assert_replies(client, &[("SET s 1", "+OK")]);
    let long_reply = Reply::Bulk(value.clone());
    let one = || Reply::Bulk(b"1".to_vec());
    let several =
        Reply::Array(vec![one(), long_reply.clone(), Reply::NullBulk, long_reply.clone(), one()]);
    assert!(client.call(&["MGET", "s", "k", "none", "k", "s"]) == several);
    assert_replies(client, &[("MULTI", "+OK"), ("GET k", "+QUEUED"), ("GET s", "+QUEUED")]);
    assert!(client.call(&["EXEC"]) == Reply::Array(vec![long_reply.clone(), one()]));
    assert!(client.call(&["EVAL", "return redis.call('get', KEYS[1])", "1", "k"]) == long_reply);
    // A pipeline in which one reply is skipped.
    let mut pipeline = Vec::new();
    for args in [
        &["GET", "s"][..],
        &["GET", "k"],
        &["CLIENT", "REPLY", "SKIP"],
        &["GET", "k"],
        &["GET", "s"],
        &["GETDEL", "k"],
        &["GET", "k"],
    ] {
        encode(&mut pipeline, args);
    }
    client.send_raw(&pipeline).expect("the request should be sent");
    for expected in [one(), long_reply.clone(), one(), long_reply, Reply::NullBulk] {
        assert!(client.read().expect("a reply") == expected);
    }
    // One long request follows another, and then a short string replaces the value.
    let mut pipeline = Vec::new();
    encode(&mut pipeline, &[&b"SET"[..], b"k", &value[..MIB]]);
    encode(&mut pipeline, &[&b"APPEND"[..], b"k", &value[MIB..]]);
    encode(&mut pipeline, &["GET", "k"]);
    encode(&mut pipeline, &["SET", "k", "short", "GET"]);
    client.send_raw(&pipeline).expect("the request should be sent");
    assert_eq!(client.read().expect("a reply").to_string(), "+OK");
    assert_eq!(client.read().expect("a reply"), Reply::Int(value.len() as i64));
    for _ in 0..2 {
        assert!(client.read().expect("a reply") == Reply::Bulk(value.clone()));
    }
    assert_replies(client, &[("GET k", "\"short\"")]);
}

#[test]
fn long_strings_stay_intact_with_one_worker() {
    check_changes("1");
}

#[test]
fn long_strings_stay_intact_with_two_workers() {
    check_changes("2");
}

/// Unread replies share the stored value, even after the key has been overwritten.
#[test]
#[ignore = "slow"]
fn long_string_is_shared_between_pending_replies() {
    const CLIENTS: usize = 8;
    let server = Server::start(&["--threads", "1"]);
    let watcher = &mut server.client();
    let value = random_text(32 * MIB);
    assert_eq!(watcher.call(&[&b"SET"[..], b"k", &value]).to_string(), "+OK");
    let used = |client: &mut Client| -> usize {
        info(client, "memory", "used_memory").parse().expect("a number")
    };
    let before = used(watcher);
    assert!(before < 48 * MIB, "{before} bytes for one string of 32 MiB");
    let mut readers: Vec<Client> = (0..CLIENTS).map(|_| server.client()).collect();
    for reader in &mut readers {
        reader.send(&["GET", "k"]).expect("the request should be sent");
    }
    wait_until("all replies are queued", || {
        let sent = info(watcher, "stats", "total_net_output_bytes");
        sent.parse::<usize>().expect("a number") > CLIENTS * value.len()
    });
    let after = used(watcher);
    assert!(after < before + 16 * MIB, "{before} bytes before, {after} after");
    assert_replies(watcher, &[("SET k x", "+OK")]);
    for reader in &mut readers {
        assert!(reader.read().expect("a reply") == Reply::Bulk(value.clone()));
    }
}

/// Regression test for a Bloom filter in Lua: the undo log copied the entire string on every call.
#[test]
#[cfg(target_os = "linux")]
fn script_modifies_a_long_string_without_copying_it() {
    let server = Server::start(&["--threads", "2"]);
    let client = &mut server.client();
    assert_replies(client, &[(&format!("SETRANGE k {} x", 64 * MIB), ":67108865")]);
    let peak_kib = || server.peak_rss() / 1024;
    let before = peak_kib();
    let script = "redis.call('EXPIRE', 'k', 900) redis.call('SETBIT', 'k', 5, 1) redis.call('SETRANGE', 'k', 9, 'x') \
        redis.call('BITFIELD', 'k', 'SET', 'u8', 0, 1, 'SET', 'u8', 500000000, 1) \
        return redis.call('RENAME', 'k', 'other')";
    assert_eq!(client.call(&["EVAL", script, "1", "k"]).to_string(), "+OK");
    assert!(peak_kib() < before + 40 * 1024, "{before} KiB before, {} after", peak_kib());
}

/// Without an output buffer limit, one short command could otherwise exhaust memory.
#[test]
fn random_member_replies_are_limited_by_proto_max_bulk_len() {
    let server = Server::start(&["--threads", "1", "--proto-max-bulk-len", "1mb"]);
    let client = &mut server.client();
    assert_replies(client, &[("SADD s a", ":1"), ("HSET h a 1", ":1"), ("ZADD z 1 a", ":1")]);
    let long = "x".repeat(100_000);
    for command in [
        &["SADD", "long", &long][..],
        &["HSET", "hlong", &long, "1"],
        &["ZADD", "zlong", "1", &long],
    ] {
        assert_eq!(client.call(command), Reply::Int(1));
    }
    for (name, short, long) in
        [("SRANDMEMBER", "s", "long"), ("HRANDFIELD", "h", "hlong"), ("ZRANDMEMBER", "z", "zlong")]
    {
        for (key, count) in [(short, "-9000000000000"), (short, "-1000000"), (long, "-100")] {
            let refused = "-ERR value is out of range";
            assert_eq!(client.call(&[name, key, count]).to_string(), refused, "{name} {key}");
        }
        assert_eq!(client.call(&[name, short, "-3"]).to_string(), "[\"a\", \"a\", \"a\"]");
        assert_eq!(client.call(&[name, "none", "-9000000000000"]).to_string(), "[]");
    }
}
