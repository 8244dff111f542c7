//! Tests of vector sets that a transcript cannot express. `tests/transcripts/vector-set.txt` has the
//! replies, and `tests/value_types` covers persistence, migration and rollback.

mod differential;

use crate::support::commands::{assert_replies, call};
use crate::support::{Client, Reply, Server, wait_until};

/// Redis 8.8 wrote this payload for the commands in `dump_payloads_cross_with_redis`.
const PEER_PAYLOAD: &str = "0781bde72da2bb1eb400020202020250010203020305c30f18043acd133f3ae0050300\
    bf200f003f050162050005022a7f0207020202800100000002010220020102813ecf380a0000000002813f72dce840\
    69b1e905016105027b7d05027f2a020a020102800100000102010220020202813ecf380a0000000002000210020002\
    813f72dce84069b1e9000e009cc667133e0e3b85";

/// Adds the elements in `numbers` to the key `k`, with vectors that depend on `phase`.
fn add(client: &mut Client, numbers: std::ops::Range<u32>, phase: f32) {
    for n in numbers {
        let [x, y, z] = [1.0, 2.3, 3.7].map(|factor| (n as f32 * factor + phase).sin());
        assert!(
            call(client, &format!("VADD k VALUES 3 {x} {y} {z} {n} M 4 EF 10")).starts_with(':')
        );
    }
}

#[test]
fn selective_filter_finds_every_match_unless_its_effort_is_limited() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    add(client, 0..3000, 0.0);
    for n in (0..3000).step_by(1000) {
        assert_eq!(call(client, &format!(r#"VSETATTR k {n} {{"rare":1}}"#)), ":1");
    }
    for element in 1..20 {
        let query = format!("VSIM k ELE {element} COUNT 3 EF 10 FILTER .rare");
        assert_eq!(call(client, &query), call(client, &format!("{query} TRUTH")));
    }
    let query = "VSIM k ELE 1 COUNT 3 EF 10 FILTER .rare";
    assert_ne!(call(client, &format!("{query} FILTER-EF 1")), call(client, query));
}

#[test]
fn dump_payloads_cross_with_redis() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let (client, payload) = (&mut server.client(), hex::decode(PEER_PAYLOAD).expect("it is hex"));
    assert_eq!(client.call(&[b"RESTORE", &b"peer"[..], b"0", &payload]).to_string(), "+OK");
    call(client, "VADD own REDUCE 2 VALUES 3 1 2 3 a SETATTR {}");
    call(client, "VADD own REDUCE 2 VALUES 3 1 -2 3 b");
    assert_eq!(call(client, "DEBUG DIGEST-VALUE own"), call(client, "DEBUG DIGEST-VALUE peer"));
    assert_replies(client, &[("VLINKS peer a", r#"[[], ["b"]]"#)]);
    // The element `b` is written as Redis wrote it. Its level and IDs are the same here.
    let Reply::Bulk(dump) = client.call(&["DUMP", "peer"]) else { panic!("the key exists") };
    let element = &PEER_PAYLOAD[PEER_PAYLOAD.find("050162").expect("b is there")..];
    assert!(hex::encode(dump).contains(&element[..element.find("050161").expect("a follows")]));
}

#[test]
fn a_replica_and_the_aof_build_the_same_graph() {
    let (mut primary, replica) = (Server::start(&["--appendonly", "yes"]), Server::start(&[]));
    let client = &mut primary.client();
    add(client, 0..150, 0.0);
    call(&mut replica.client(), &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the replica is online", || call(client, "WAIT 1 100") == ":1");
    add(client, 100..200, 0.5);
    (0..200).step_by(3).for_each(|n| assert_eq!(call(client, &format!("VREM k {n}")), ":1"));
    call(client, "VSETATTR k 1 {}");
    assert_eq!(call(client, "WAIT 1 60000"), ":1");
    let dump = client.call(&["DUMP", "k"]);
    assert_eq!(replica.client().call(&["DUMP", "k"]), dump);
    primary.restart(&["--appendonly", "yes"]);
    assert_eq!(primary.client().call(&["DUMP", "k"]), dump);
}

#[test]
fn only_commands_that_change_a_set_are_logged_and_abort_a_watcher() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let (client, watcher) = (&mut server.client(), &mut server.client());
    call(client, "VADD k VALUES 1 1 a");
    server.take_oplog();
    for (line, is_change) in [
        ("VREM k none", false),
        ("VSETATTR k none x", false),
        ("VADD k VALUES 2 1 1 b", false),
        ("VADD k VALUES 1 2 a CAS", true),
        ("VSETATTR k a x", true),
        ("VREM k a", true),
    ] {
        call(watcher, "WATCH k");
        call(client, line);
        call(watcher, "MULTI");
        assert_eq!(call(watcher, "EXEC") != "[]", is_change, "{line}");
        let logged = server.take_oplog().pop().map(|command| command.join(&b' '));
        assert_eq!(logged, is_change.then(|| line.into()));
    }
}

#[test]
fn write_invalidates_client_caches() {
    let server = Server::start(&[]);
    let (client, reader) = (&mut server.client(), &mut server.client());
    call(client, "VADD k VALUES 1 1 a");
    for line in ["HELLO 3", "CLIENT TRACKING ON", "VSIM k ELE a"] {
        call(reader, line);
    }
    call(client, "VREM k a");
    assert_eq!(reader.read().expect("a push").to_string(), r#">["invalidate", ["k"]]"#);
}

#[test]
fn extreme_arguments_are_bounded() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    let reduce = format!("VADD big REDUCE 4097 FP32 {} a", "AAAA".repeat(4097));
    let nested = format!("VSIM k ELE a FILTER {}", "(".repeat(1000));
    let max = i64::MAX;
    assert_replies(
        client,
        &[
            ("VADD k VALUES 1 1 a M 4096", ":1"),
            ("VADD k VALUES 1 inf b M 4096", "-ERR invalid vector specification"),
            ("VADD r REDUCE 1 VALUES 2 3e38 3e38 a", "-ERR invalid vector specification"),
            ("VADD r REDUCE 1 VALUES 2 1 1 a", ":1"),
            ("VSIM r VALUES 2 3e38 3e38", "-ERR invalid vector specification"),
            ("VSIM k VALUES 1 1e39", "-ERR invalid vector specification"),
            (&format!("VSIM k ELE a COUNT {max} FILTER 1 FILTER-EF {max}"), "[]"),
            (&format!("VSIM k ELE a COUNT {max}"), r#"["a"]"#),
            (&format!("VRANDMEMBER k {max}"), r#"["a"]"#),
            (&format!("VRANDMEMBER k {}", i64::MIN), "-ERR value is out of range"),
            (&nested, "-ERR the FILTER expression is nested deeper than 128 levels"),
            (&reduce, "-ERR the projection would have more than 16777216 entries"),
            ("EXISTS big", ":0"),
            ("CONFIG SET maxmemory 1", "+OK"),
        ],
    );
    assert!(call(client, "VSETATTR k a x").starts_with("-OOM"));
    assert_eq!(call(client, "VREM k a"), ":1");
}

#[test]
fn long_search_is_offloaded() {
    let server = Server::start(&["--threads", "1"]);
    let (client, other) = (&mut server.client(), &mut server.client());
    for n in 0..200 {
        call(client, &format!(r#"VADD k VALUES 2 1 {n} {n} SETATTR {{"a":1.5}}"#));
    }
    let filter = ".a**.a+".repeat(10_000) + "0<0";
    // The only worker must answer another client while the command runs. A stall of this thread can
    // hide that, so there are several attempts.
    let is_offloaded = (0..5).any(|_| {
        call(client, "PING");
        client.send(&["VSIM", "k", "ELE", "0", "FILTER", &filter]).expect("the request is sent");
        wait_until("the command starts", || call(other, "CLIENT LIST").contains("cmd=vsim"));
        call(other, "PING");
        let is_running = !client.has_reply();
        assert_eq!(client.read().expect("a reply").to_string(), "[]");
        is_running
    });
    assert!(is_offloaded);
}

#[test]
fn work_of_a_filter_is_limited() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    call(client, &format!(r#"VADD k VALUES 1 1 a SETATTR {{"a":"{}"}}"#, "x".repeat(1 << 20)));
    let search = |terms: usize| format!("VSIM k ELE a FILTER {}1", "(.a==.a)+".repeat(terms));
    let refusal = "-ERR the FILTER expression is too expensive for this vector set";
    assert_replies(client, &[(&search(100), r#"["a"]"#), (&search(20_000), refusal)]);
}

/// The estimate is below the threshold for offloading, but the actual work is not.
#[test]
fn filter_that_outgrows_its_estimate_completes() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    call(client, r#"VADD k VALUES 1 1 a SETATTR {"a":1}"#);
    let search = format!("VSIM k ELE a FILTER {}.a", "1e300%3e-300+".repeat(1000));
    let script = "EVAL return(redis.call(unpack(ARGV))) 0";
    assert_replies(client, &[(&search, r#"["a"]"#), (&format!("{script} {search}"), r#"["a"]"#)]);
}
