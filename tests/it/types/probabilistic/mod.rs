//! Tests of the probabilistic types that a transcript cannot express.
//! `tests/transcripts/probabilistic.txt` has the replies and events, and `tests/value_types` covers
//! persistence, migration and rollback.

mod differential;

use crate::support::commands::{assert_replies, call};
use crate::support::{Client, Reply, Server, wait_until};

const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];

fn dump(client: &mut Client, key: &str) -> Vec<u8> {
    let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} exists") };
    payload
}

fn restore(client: &mut Client, key: &str, payload: &[u8]) {
    let reply = client.call(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"]);
    assert_eq!(reply.to_string(), "+OK");
}

/// Copies the filter `k` with `SCANDUMP` and `LOADCHUNK`. Returns the number of chunks.
fn copy_in_chunks(prefix: &str, from: &mut Client, to: &mut Client) -> usize {
    let [scan, load] = ["SCANDUMP", "LOADCHUNK"].map(|name| format!("{prefix}.{name}"));
    let (mut iterator, mut chunks) = ("0".to_owned(), 0);
    loop {
        let Reply::Array(reply) = from.call(&[&scan, "k", &iterator]) else { panic!("an array") };
        let [Reply::Int(next @ 1..), Reply::Bulk(chunk)] = &reply[..] else { return chunks };
        (iterator, chunks) = (next.to_string(), chunks + 1);
        let reply = to.call(&[load.as_bytes(), b"k", iterator.as_bytes(), chunk]);
        assert_eq!(reply.to_string(), "+OK");
    }
}

fn logged(server: &Server) -> Vec<String> {
    let lines = server.take_oplog().into_iter().map(|command| command.join(&b' '));
    let lines = lines.map(|line| String::from_utf8(line).expect("the commands are text"));
    lines.filter(|line| !line.starts_with("SELECT")).collect()
}

/// Redis Stack 7.4 wrote the RDB file after it had run the commands of the text file.
#[test]
fn values_equal_those_in_a_snapshot_of_redis_stack() {
    let (mut loaded, built) = (Server::start(&DEBUG), Server::start(&DEBUG));
    loaded.kill();
    let snapshot = include_bytes!("../../../data/redis-stack-probabilistic.rdb");
    std::fs::write(loaded.dir().join("dump.rdb"), snapshot).expect("the directory is writable");
    loaded.start_again(&DEBUG);
    let (loaded, built) = (&mut loaded.client(), &mut built.client());
    for line in include_str!("../../../data/redis-stack-probabilistic.txt").lines() {
        assert!(!call(built, line).starts_with('-'), "{line}");
    }
    assert_eq!(call(loaded, "DBSIZE"), ":7");
    for key in ["bloom", "fixed", "cuckoo", "cms", "topk", "digest", "single"] {
        assert_eq!(dump(loaded, key), dump(built, key), "{key}");
    }
    assert_eq!(call(loaded, "TDIGEST.QUANTILE single 0.5"), r#"["3"]"#);
}

#[test]
fn filters_are_copied_in_chunks() {
    let servers = [Server::start(&[]), Server::start(&[])];
    let [from, to] = &mut servers.each_ref().map(Server::client);
    for (prefix, lines, chunks) in [
        ("BF", &["BF.RESERVE k 0.001 2", "BF.MADD k a b c"][..], 3),
        ("CF", &["CF.RESERVE k 4", "CF.INSERT k ITEMS a a a a a"], 4),
        ("CF", &["CF.RESERVE k 100000"], 2),
    ] {
        call(from, "DEL k");
        call(to, "DEL k");
        lines.iter().for_each(|line| drop(call(from, line)));
        assert_eq!(copy_in_chunks(prefix, from, to), chunks, "{lines:?}");
        assert_eq!(dump(to, "k"), dump(from, "k"));
    }
}

#[test]
fn creation_is_logged_with_all_parameters() {
    let server = Server::start(&DEBUG);
    let client = &mut server.client();
    let settings = "CONFIG SET bf-error-rate 0.003 bf-initial-size 7 bf-expansion-factor 0 \
        cf-initial-size 30 cf-bucket-size 3 cf-max-iterations 9 cf-expansion-factor 3";
    assert_eq!(call(client, settings), "+OK");
    assert!(call(client, "CONFIG SET bf-error-rate 1").contains("between 0 and 1"));
    server.take_oplog();
    for line in ["BF.ADD b x", "BF.ADD b x", "BF.ADD b y", "CF.ADDNX c x", "CF.ADDNX c x"] {
        call(client, line);
    }
    let expected = [
        "MULTI",
        "BF.RESERVE b 0.003 7 NONSCALING",
        "BF.MADD b x",
        "EXEC",
        "BF.ADD b y",
        "MULTI",
        "CF.RESERVE c 48 BUCKETSIZE 3 MAXITERATIONS 9 EXPANSION 4",
        "CF.INSERT c ITEMS x",
        "EXEC",
    ];
    assert_eq!(logged(&server), expected);
}

#[test]
fn memory_limit_refuses_creation_and_growth() {
    let server = Server::start(&[&DEBUG[..], &["--maxmemory", "64mb"]].concat());
    let client = &mut server.client();
    for line in [
        "BF.RESERVE k 0.01 100000000",
        "BF.INSERT k CAPACITY 100000000 ITEMS a",
        "CF.RESERVE k 100000000",
        "CMS.INITBYDIM k 10000000 5",
        "TOPK.RESERVE k 5 10000000 5 0.9",
    ] {
        assert!(call(client, line).starts_with("-OOM not enough memory"), "{line}");
    }
    assert_eq!(call(client, "CMS.INITBYDIM first 9000000 1"), "+OK");
    assert!(call(client, "CMS.INITBYDIM second 9000000 1").starts_with("-OOM"));
    assert_eq!(call(client, "DBSIZE"), ":1");

    call(client, "BF.RESERVE b 0.001 1 EXPANSION 100000000");
    call(client, "CF.RESERVE c 4096 BUCKETSIZE 1 EXPANSION 32768");
    server.take_oplog();
    let refusal = "[:1, -ERR filter is full and has reached its maximum size]";
    assert_replies(
        client,
        &[("BF.MADD b x y z", refusal), ("CF.INSERT c ITEMS x x x y", "[:1, :1, :-1, :1]")],
    );
    assert_eq!(logged(&server), ["BF.MADD b x", "CF.INSERT c ITEMS x x y"]);
}

#[test]
fn buffer_of_a_merge_must_fit_into_memory() {
    let server = Server::start(&["--maxmemory", "32mb"]);
    let client = &mut server.client();
    call(client, "TDIGEST.CREATE a COMPRESSION 1000000");
    call(client, &format!("TDIGEST.ADD a{}", " 1".repeat(1000)));
    let reply = call(client, &format!("TDIGEST.MERGE b 3000{}", " a".repeat(3000)));
    assert!(reply.starts_with("-OOM not enough memory"), "{reply}");
    assert_eq!(call(client, "EXISTS b"), ":0");
}

/// Each of these commands would run for minutes or hours.
#[test]
fn excessive_work_is_refused() {
    let server = Server::start(&DEBUG);
    let client = &mut server.client();
    for line in [
        "CMS.INITBYDIM cms 1 100000",
        "TOPK.RESERVE top 1 1 100000 0.9",
        "CF.RESERVE cuckoo 510 BUCKETSIZE 255 MAXITERATIONS 65535 EXPANSION 0",
        "TDIGEST.CREATE digest COMPRESSION 1000000",
        &format!("TDIGEST.ADD digest{}", " 1".repeat(30_000)),
    ] {
        assert_eq!(call(client, line), "+OK");
    }
    let (before, long, many) =
        (call(client, "DEBUG DIGEST"), "x".repeat(1 << 20), " 1".repeat(20_000));
    for line in [
        format!("CMS.QUERY cms {long}"),
        format!("CMS.INCRBY cms {long} 1"),
        format!("CMS.QUERY cms{many}"),
        format!("TOPK.ADD top {long}"),
        format!("TOPK.COUNT top {long}"),
        format!("CF.INSERT cuckoo ITEMS{many}"),
        format!("TDIGEST.MERGE digest 20000{}", " digest".repeat(20_000)),
    ] {
        let reply = call(client, &line);
        assert_eq!(reply, "-ERR the command is too expensive for this value", "{line:.30}");
    }
    assert_eq!(call(client, "DEBUG DIGEST"), before);
}

/// Redis Stack 7.4 wrote this payload after `TDIGEST.CREATE k COMPRESSION 1` and 100 observations
/// each of 1.7e308 and 1. Its means are NaN, 1 and infinity.
#[test]
fn digest_whose_means_overflowed_in_redis_stack_is_loaded() {
    const PAYLOAD: &str = "\
        07814c3212f9360f100004000000000000f03f04000000000000f03f04763b7730d142ee7f02100203020002\
        1304000000000000694004000000000000000004000000000000f8ff04000000000000f03f04000000000000\
        f07f040000000000005840040000000000001040040000000000005940000c00020edd96e6e6aae3";
    let server = Server::start(&[]);
    let client = &mut server.client();
    restore(client, "k", &hex::decode(PAYLOAD).expect("it is hex"));
    assert_replies(
        client,
        &[("TDIGEST.RANK k inf", "[:200]"), ("TDIGEST.QUANTILE k 0.1 0.9", r#"["1", "1.7e+308"]"#)],
    );
}

#[test]
fn absurd_sizes_are_refused_without_a_memory_limit() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    for line in [
        "BF.RESERVE k 1e-300 9223372036854775807",
        "BF.RESERVE k 0.01 100 EXPANSION 4294967296",
        "CF.RESERVE k 9223372036854775807 BUCKETSIZE 1",
        "CMS.INITBYDIM k 4294967296 4294967296",
        "CMS.INITBYPROB k 1e-300 0.5",
        "TOPK.RESERVE k 4000000000",
        "TDIGEST.CREATE k COMPRESSION 4000000000",
    ] {
        assert!(call(client, line).starts_with("-ERR the requested size exceeds"), "{line}");
    }
    assert_eq!(call(client, "DBSIZE"), ":0");
}

/// The replica loads a snapshot, has stricter settings, and serves reads that the primary does not.
#[test]
fn replica_reaches_the_state_of_its_primary() {
    let primary = Server::start(&[&DEBUG[..], &["--repl-diskless-sync-delay", "0"]].concat());
    let settings = ["--bf-initial-size", "3", "--cf-max-expansions", "2", "--cf-bucket-size", "9"];
    let replica = Server::start(&[&DEBUG[..], &settings].concat());
    let (writer, reader) = (&mut primary.client(), &mut replica.client());
    call(writer, "TOPK.RESERVE top 5 4 2 0.9");
    call(writer, "TDIGEST.CREATE digest COMPRESSION 10");
    for round in 0..60 {
        if round == 20 {
            call(reader, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
            wait_until("the replica is in sync", || call(reader, "EXISTS top") == ":1");
        }
        let items = Vec::from_iter((0..10).map(|n| (n * round % 97).to_string())).join(" ");
        let key = round / 30;
        for line in [
            format!("BF.MADD bloom{key} {items}"),
            format!("CF.INSERT cuckoo{key} CAPACITY 8 ITEMS {items}"),
            format!("TOPK.ADD top {items}"),
            format!("TOPK.INCRBY top {round} 7"),
            format!("TDIGEST.ADD digest {items}"),
        ] {
            call(writer, &line);
        }
        for line in ["TDIGEST.QUANTILE digest 0.5", "DUMP digest", "TOPK.COUNT top 1"] {
            call(reader, line);
        }
    }
    call(writer, "SET end 1");
    wait_until("the replica has caught up", || call(reader, "EXISTS end") == ":1");
    assert_eq!(call(reader, "DEBUG DIGEST"), call(writer, "DEBUG DIGEST"));
}

#[test]
fn only_changes_abort_a_watcher() {
    let server = Server::start(&[]);
    let (client, watcher) = (&mut server.client(), &mut server.client());
    for (line, is_change) in [
        ("BF.ADD b x", true),
        ("BF.ADD b x", false),
        ("CF.ADD c x", true),
        ("CF.DEL c y", false),
        ("CF.DEL c x", true),
        ("CMS.INITBYDIM m 5 5", true),
        ("CMS.INCRBY m x 1", true),
        ("CMS.MERGE m 1 m WEIGHTS -1", false),
        ("TOPK.RESERVE t 1", true),
        ("TOPK.ADD t x", true),
        ("TDIGEST.CREATE d", true),
        ("TDIGEST.ADD d 1 2", true),
        ("TDIGEST.QUANTILE d 0.5", false),
        ("TDIGEST.MERGE d 1 d", true),
    ] {
        call(watcher, "WATCH b c m t d");
        call(client, line);
        call(watcher, "MULTI");
        assert_eq!(call(watcher, "EXEC") != "[]", is_change, "{line}");
    }
}

#[test]
fn sources_of_a_merge_are_checked() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    call(client, "ACL SETUSER u on nopass ~a +@cms +@tdigest");
    call(client, "AUTH u any");
    assert_eq!(call(client, "TDIGEST.CREATE a"), "+OK");
    for line in ["CMS.MERGE a 2 a b", "TDIGEST.MERGE a 2 a b", "BF.ADD a x"] {
        assert!(call(client, line).starts_with("-NOPERM"), "{line}");
    }
}

#[test]
fn loadmodule_directive_for_redisbloom_is_accepted() {
    let server = Server::start_with_file("loadmodule /opt/redis-stack/lib/redisbloom.so");
    assert_eq!(call(&mut server.client(), "MODULE LIST").matches(r#""bf""#).count(), 1);
}
