//! The formats in which data leaves for Redis and Valkey: files, DUMP, MIGRATE and replication.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;

use tsubame_storage::rdb::Checksum;

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Reply, Server, redis, valkey, wait_until};

/// Keys that every server can hold, keys that need Redis 7.4 or Valkey 9, and keys of Redis 8.8.
const COMMON: &str = "SET string a; RPUSH list a b; SADD set a b; ZADD zset 1 a; HSET hash a 1; \
    XADD stream 1-1 a b c d; XGROUP CREATE stream g 0; XREADGROUP GROUP g c STREAMS stream >";
const FIELD_TTLS: &str = "HSET cart a 1 b 2; HPEXPIREAT cart 4102444800000 FIELDS 1 a";
const PRODUCERS: &str = "XADD once IDMP p i * a 1";
const RELEASED: &str = "XADD jobs 1-1 a 1; XADD jobs 2-1 a 1; XADD jobs 3-1 a 1; \
    XGROUP CREATE jobs g 0; XREADGROUP GROUP g c STREAMS jobs >; XNACK jobs g FAIL IDS 1 3-1; \
    XNACK jobs g FAIL IDS 1 1-1";
const ARRAY: &str = "ARSET array 5 a";
/// `LONG` makes a listpack entry whose length older servers encode differently.
const BACKLEN: &str = "XADD long 1-1 a LONG b c";

/// Returns the options for the identity of Redis or that of Valkey.
fn options(is_redis: bool) -> Vec<&'static str> {
    let identity = ["--extended-redis-compatibility", if is_redis { "yes" } else { "no" }];
    [&identity[..], PEER_OPTIONS].concat()
}

const PEER_OPTIONS: &[&str] = &[
    "--enable-debug-command",
    "yes",
    "--repl-diskless-sync-delay",
    "0",
    "--sanitize-dump-payload",
    "yes",
];

fn run(client: &mut Client, scripts: &[&str]) {
    for line in scripts.iter().flat_map(|script| script.split("; ")) {
        let reply = call(client, &line.replace("LONG", &"x".repeat(16378)));
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

fn start_with(is_redis: bool, scripts: &[&str]) -> Server {
    let server = Server::start(&options(is_redis));
    run(&mut server.client(), scripts);
    server
}

fn keys(client: &mut Client) -> Vec<String> {
    let Reply::Array(keys) = client.call(&["KEYS", "*"]) else { panic!("KEYS returns an array") };
    let mut keys: Vec<_> = keys.iter().map(|key| key.to_string().replace('"', "")).collect();
    keys.sort();
    keys
}

/// Describes the data of the scripts in replies that are the same in every server.
fn contents(server: &Server) -> Vec<String> {
    let client = &mut server.client();
    let reads = |key: String| match key.as_str() {
        "string" => "GET string",
        "list" => "LRANGE list 0 -1",
        "set" => "SORT_RO set ALPHA",
        "zset" => "ZRANGE zset 0 -1 WITHSCORES",
        "hash" => "HGETALL hash",
        "stream" => "XREVRANGE stream + -; XPENDING stream g",
        "cart" => "HMGET cart a b; HPEXPIRETIME cart FIELDS 2 a b",
        "once" => "XRANGE once - +; XADD once IDMP p i * a 1",
        "jobs" => "XPENDING jobs g - + 1; XINFO GROUPS jobs",
        "array" => "ARGET array 5",
        "long" => "XREVRANGE long + -",
        _ => panic!("{key}"),
    };
    let reads: Vec<_> = keys(client).into_iter().flat_map(|key| reads(key).split("; ")).collect();
    reads.into_iter().map(|line| call(client, line)).collect()
}

fn dump(client: &mut Client, key: &str) -> Vec<u8> {
    let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} does not exist") };
    payload
}

fn restore(client: &mut Client, key: &str, payload: &[u8]) -> String {
    client.call(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"]).to_string()
}

fn version(payload: &[u8]) -> u8 {
    payload[payload.len() - 10]
}

#[track_caller]
fn assert_magic(server: &Server, path: &str, magic: &str) {
    let file = std::fs::read(server.dir().join(path)).expect("the file exists");
    assert_eq!(file[..9].escape_ascii().to_string(), magic);
}

fn with_version(payload: &[u8], version: u8) -> Vec<u8> {
    let content = [&payload[..payload.len() - 10], &[version, 0]].concat();
    [&content[..], &Checksum::compute(&content).to_le_bytes()].concat()
}

fn follow(replica: &Server, primary: &Server) {
    let client = &mut replica.client();
    run(client, &[&format!("REPLICAOF 127.0.0.1 {}", primary.port)]);
    wait_until("the link is up", || info(client, "replication", "master_link_status") == "up");
}

fn promote(replica: &Server, primary: &Server) {
    let offset = |it: &Server| info(&mut it.client(), "replication", "master_repl_offset");
    wait_until("the replica has caught up", || offset(replica) == offset(primary));
    run(&mut replica.client(), &["REPLICAOF NO ONE"]);
}

#[test]
fn files_and_payloads_declare_the_oldest_version_that_holds_their_data() {
    let cases = [
        (COMMON, "stream", [11, 11]),
        (FIELD_TTLS, "cart", [12, 80]),
        (PRODUCERS, "once", [14, 14]),
        (RELEASED, "jobs", [14, 11]),
        (ARRAY, "array", [14, 14]),
        (BACKLEN, "long", [14, 80]),
    ];
    for (index, is_redis) in [true, false].into_iter().enumerate() {
        let server = start_with(is_redis, &[]);
        let client = &mut server.client();
        for (script, key, versions) in cases {
            run(client, &["FLUSHALL", script]);
            let (before, payload) = (contents(&server), dump(client, key));
            assert_eq!(version(&payload), versions[index], "{key}");
            // The reload verifies the checksum.
            run(client, &["DEBUG RELOAD"]);
            let file = std::fs::read(server.dir().join("dump.rdb")).expect("the file was saved");
            assert_eq!(file[7..9], *versions[index].to_string().as_bytes(), "{key}");
            assert_eq!(file[0] == b'V', versions[index] == 80, "{key}");
            assert_eq!(contents(&server), before);
            assert_eq!(restore(client, key, &payload), "+OK");
            assert_eq!(contents(&server), before);
        }
    }
}

#[test]
fn a_short_backlen_raises_the_version_in_every_type_and_in_the_aof() {
    let limits = "CONFIG SET list-max-listpack-size -5 hash-max-listpack-value 20000 \
        set-max-listpack-value 20000 zset-max-listpack-value 20000 stream-node-max-entries 1";
    // A snapshot copies this stream in parts.
    let large =
        (2..600).fold("XADD k 1 a LONG".to_owned(), |it, n| format!("{it}; XADD k {n} a b"));
    for (is_redis, magic, expected) in [(true, "REDIS0014", 14), (false, "VALKEY080", 80)] {
        let server = start_with(is_redis, &[limits]);
        let client = &mut server.client();
        for script in ["RPUSH k LONG", "HSET k a LONG", "SADD k LONG", "ZADD k 1 LONG", &large] {
            run(client, &["FLUSHALL", script, "DEBUG RELOAD"]);
            assert_eq!(version(&dump(client, "k")), expected, "{script:.9}");
            assert_magic(&server, "dump.rdb", magic);
        }
        run(client, &["CONFIG SET appendonly yes"]);
        let base = "appendonlydir/appendonly.aof.1.base.rdb";
        wait_until("the base is written", || server.dir().join(base).exists());
        assert_magic(&server, base, magic);
    }
}

#[test]
fn a_large_stream_keeps_the_order_of_its_released_entries() {
    let script = "for i = 1, 3000 do redis.call('XADD', KEYS[1], i .. '-1', 'a', i) end \
        redis.call('XGROUP', 'CREATE', KEYS[1], 'g', 0) \
        redis.call('XREADGROUP', 'GROUP', 'g', ARGV[1], 'STREAMS', KEYS[1], '>') \
        for i = 3000, 1, -2 do redis.call('XNACK', KEYS[1], 'g', 'FAIL', 'IDS', 1, i .. '-1') end";
    for (is_redis, consumer) in [(true, "c"), (true, ""), (false, "c")] {
        let server = start_with(is_redis, &[]);
        let client = &mut server.client();
        assert_eq!(client.call(&["EVAL", script, "1", "jobs", consumer]), Reply::NullBulk);
        let before = dump(client, "jobs");
        run(client, &["DEBUG RELOAD"]);
        assert!(dump(client, "jobs") == before);
        let claimed = call(client, "XREADGROUP GROUP g d COUNT 1 CLAIM 999999 STREAMS jobs >");
        assert!(claimed.contains("\"3000-1\""), "{claimed}");
    }
}

#[test]
fn a_selected_format_never_loses_data_silently() {
    let mut server = start_with(true, &[COMMON, PRODUCERS, "CONFIG SET rdb-format redis10; SAVE"]);
    assert!(server.log().contains("omits the IDMP state"), "{}", server.log());
    run(&mut server.client(), &["CONFIG SET rdb-format auto", FIELD_TTLS, "SAVE"]);
    server.restart(&[&options(true)[..], &["--rdb-format", "redis10"]].concat());
    let client = &mut server.client();
    run(client, &["DEBUG RELOAD"]);
    assert_eq!(call(client, "HPEXPIRETIME cart FIELDS 1 a"), "[:4102444800000]");
    let versions = ["string", "cart", "once"].map(|key| version(&dump(client, key)));
    assert_eq!(versions, [10, 12, 14]);
}

#[test]
fn a_replica_keeps_a_complete_snapshot_in_the_common_format() {
    for (is_redis, scripts, magic) in [
        (true, &[COMMON][..], "REDIS0011"),
        (true, &[FIELD_TTLS, PRODUCERS], "REDIS0012"),
        (true, &[BACKLEN], "REDIS0014"),
        (false, &[BACKLEN], "VALKEY080"),
    ] {
        let (primary, replica) = (start_with(is_redis, scripts), start_with(is_redis, &[]));
        follow(&replica, &primary);
        let file = || std::fs::read(replica.dir().join("dump.rdb"));
        wait_until("the snapshot is installed", || file().is_ok());
        assert!(file().is_ok_and(|file| file.starts_with(magic.as_bytes())));
        promote(&replica, &primary);
        assert_eq!(contents(&replica), contents(&primary));
    }
}

/// Fetches a snapshot as `redis-cli --rdb` does. Returns `None` if the server gives up.
fn fetch_snapshot(server: &Server) -> Option<Vec<u8>> {
    let mut socket = TcpStream::connect(("127.0.0.1", server.port)).expect("the server listens");
    socket.write_all(b"REPLCONF rdb-only 1\r\n").expect("the server reads");
    socket.read_exact(&mut [0; 5]).expect("the server replies");
    socket.write_all(b"SYNC\r\n").expect("the server reads");
    let mut input = BufReader::new(socket);
    let line = input.by_ref().lines().map_while(Result::ok).find(|line| !line.is_empty())?;
    let mut file = vec![0; line.strip_prefix('$')?.parse().ok()?];
    input.read_exact(&mut file).ok().map(|()| file)
}

/// The header is chosen before the snapshot point. Version 11 with Valkey's type for field TTLs
/// would be misread by Redis.
#[test]
fn a_first_field_ttl_during_a_full_sync_is_not_sent_under_an_old_header() {
    let server = start_with(false, &["HSET cart a 1"]);
    std::thread::scope(|scope| {
        let fetcher = scope.spawn(|| {
            wait_until("a TTL is set between the two steps", || match fetch_snapshot(&server) {
                Some(file) => {
                    let has_ttl = file.windows(6).any(|it| it == b"\x16\x04cart");
                    assert!(!has_ttl || file.starts_with(b"VALKEY080"));
                    false
                }
                None => true,
            });
        });
        let client = &mut server.client();
        while !fetcher.is_finished() {
            for line in
                ["HEXPIRE cart 999 FIELDS 1 a", "HSET cart a 1", "DEL cart", "HSET cart a 1"]
            {
                run(client, &[line]);
            }
        }
    });
    wait_until("the cause is logged", || server.log().contains("not support hash field expir"));
}

#[test]
fn a_propagated_restore_does_not_repeat_a_long_key_for_each_field_ttl() {
    let (server, key) = (start_with(true, &[]), "k".repeat(1 << 20));
    let client = &mut server.client();
    for (fields, expected) in [(1..=2, 2), (3..=65, 0)] {
        for n in fields {
            run(client, &[&format!("HSETEX cart EX {n}000 FIELDS 1 {n} v")]);
        }
        let payload = dump(client, "cart");
        server.take_oplog();
        assert_eq!(restore(client, &key, &payload), "+OK");
        let log = server.take_oplog();
        assert_eq!(log.iter().filter(|args| args[0] == b"HPEXPIREAT").count(), expected);
        let logged = &log.iter().find(|args| args[0] == b"RESTORE").expect("it is logged")[3];
        assert_eq!(logged[0] == payload[0], expected == 0);
    }
}

/// RedisShake ends every payload with version 6.
#[test]
fn restore_accepts_any_known_version_in_the_footer() {
    for is_redis in [true, false] {
        let source =
            start_with(is_redis, &[COMMON, FIELD_TTLS, PRODUCERS, RELEASED, ARRAY, BACKLEN]);
        let (target, client) = (start_with(is_redis, &[]), &mut source.client());
        for version in [6, 12, 14, 80] {
            for key in keys(client) {
                let payload = with_version(&dump(client, &key), version);
                assert_eq!(restore(&mut target.client(), &key, &payload), "+OK", "{key} {version}");
            }
            assert_eq!(contents(&target), contents(&source), "{version}");
        }
        // Redis 8.8 accepts a payload without a checksum, and Valkey does not.
        let reply = restore(client, "k", b"\x00\x01a\x06\0\0\0\0\0\0\0\0\0");
        assert_eq!(reply == "+OK", is_redis, "{reply}");
    }
}

/// Sends data to `peer` in every way, from a server with either identity.
fn check_peer(peer: PathBuf, is_redis: bool, own_scripts: &[&str]) {
    let start_peer = |extra: &[&str]| Server::start_binary(&peer, &[PEER_OPTIONS, extra].concat());
    let old_server = start_with(true, &[BACKLEN, "CONFIG SET rdb-format redis11"]);
    for identity in [true, false] {
        // A file and DUMP do not know their reader.
        let scripts = if identity == is_redis { own_scripts } else { &[COMMON] };
        let server = start_with(identity, &[scripts, &["SAVE"]].concat());
        let target = start_peer(&["--dir", &server.dir().to_string_lossy()]);
        assert_eq!(contents(&target), contents(&server), "file");
        let client = &mut server.client();
        for key in keys(client) {
            assert_eq!(restore(&mut target.client(), &key, &dump(client, &key)), "+OK", "{key}");
        }
        assert_eq!(contents(&target), contents(&server), "DUMP");

        let (server, target) = (start_with(identity, own_scripts), start_peer(&[]));
        let client = &mut server.client();
        follow(&target, &server);
        promote(&target, &server);
        assert_eq!(contents(&target), contents(&server), "full sync");

        follow(&target, &server);
        for key in keys(client).into_iter().filter(|key| identity || key != "jobs") {
            let payload = match key.as_str() {
                "long" => dump(&mut old_server.client(), &key),
                _ => with_version(&dump(client, &key), if is_redis { 80 } else { 14 }),
            };
            run(client, &[&format!("DEL {key}")]);
            assert_eq!(restore(client, &key, &payload), "+OK");
        }
        promote(&target, &server);
        assert_eq!(contents(&target), contents(&server), "propagated RESTORE");

        run(&mut target.client(), &["FLUSHALL"]);
        let (expected, keys) = (contents(&server), keys(client).join(" "));
        run(client, &[&format!("MIGRATE 127.0.0.1 {}  0 60000 KEYS {keys}", target.port)]);
        assert_eq!(contents(&target), expected, "MIGRATE");
        assert_replies(client, &[("DBSIZE", ":0")]);
    }
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_8_8_reads_what_is_written() {
    check_peer(redis(), true, &[COMMON, FIELD_TTLS, PRODUCERS, RELEASED, ARRAY, BACKLEN]);
}

#[test]
#[ignore = "needs valkey-server"]
fn valkey_reads_what_is_written() {
    check_peer(valkey(), false, &[COMMON, FIELD_TTLS, BACKLEN]);
}

#[test]
#[ignore = "needs valkey-server"]
fn valkey_gets_a_stream_without_its_producers_only_as_a_replica() {
    let (server, peer) = (start_with(true, &[PRODUCERS]), Server::start_binary(&valkey(), &[]));
    let client = &mut server.client();
    let reply = call(client, &format!("MIGRATE 127.0.0.1 {} once 0 60000", peer.port));
    assert!(reply.contains("DUMP payload version"), "{reply}");
    follow(&peer, &server);
    assert_replies(&mut peer.client(), &[("XLEN once", ":1")]);
    wait_until("the loss is logged", || server.log().contains("omits the IDMP state"));
}

/// Checks that `peer` keeps its key if the primary has run `script`, which creates the type `name`.
fn check_missing_type(peer: PathBuf, peer_password: &str, script: &str, name: &str) {
    let server = start_with(true, &[COMMON, script]);
    let peer = Server::start_binary(&peer, PEER_OPTIONS);
    let client = &mut peer.client();
    assert_eq!(client.call(&["CONFIG", "SET", "requirepass", peer_password]).to_string(), "+OK");
    call(client, &format!("AUTH {peer_password}"));
    run(client, &["SET own 1", &format!("REPLICAOF 127.0.0.1 {}", server.port)]);
    let cause = format!("the snapshot has the type '{name}'");
    wait_until("the transfer ends", || server.log().contains(&cause));
    assert_eq!(keys(client), ["own"]);

    run(&mut server.client(), &["FLUSHALL; SET new 1"]);
    wait_until("the link is up", || info(client, "replication", "master_link_status") == "up");
    assert_eq!(keys(client), ["new"]);
}

#[test]
#[ignore = "needs redis-server-8.8 and valkey-server"]
fn replica_that_lacks_a_type_keeps_its_data() {
    check_missing_type(redis(), "secret", "JSON.SET doc $ 1", "ReJSON-RL");
    check_missing_type(valkey(), "", ARRAY, "array");
    check_missing_type(valkey(), "secret", "TS.ADD series 1 1", "TSDB-TYPE");
}

#[test]
#[ignore = "needs valkey-server"]
fn check_of_types_can_be_turned_off() {
    let server = start_with(true, &[ARRAY, "CONFIG SET repl-check-replica-types no"]);
    let peer = Server::start_binary(&valkey(), PEER_OPTIONS);
    run(&mut peer.client(), &[&format!("REPLICAOF 127.0.0.1 {}", server.port)]);
    wait_until("the replica loads the snapshot", || peer.log().contains("Loading DB in memory"));
}

/// Restores all keys of `source`.
fn restore_all(server: &Server, source: &Server) {
    let (client, source) = (&mut server.client(), &mut source.client());
    for key in keys(source) {
        let payload = dump(source, &key);
        assert_eq!(client.call(&[b"RESTORE", key.as_bytes(), b"0", &payload]).to_string(), "+OK");
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn a_valkey_replica_gets_a_restored_stream_of_redis_8_8() {
    let source = start_with(true, &[PRODUCERS, RELEASED, "XADD jobs 4-1 a LONG b c"]);
    let (server, peer) = (start_with(true, &[]), Server::start_binary(&valkey(), PEER_OPTIONS));
    follow(&peer, &server);
    restore_all(&server, &source);
    promote(&peer, &server);
    for line in ["XRANGE once - +", "XREVRANGE jobs + -"] {
        assert_eq!(call(&mut peer.client(), line), call(&mut server.client(), line), "{line}");
    }
    assert!(call(&mut peer.client(), "XPENDING jobs g").starts_with("[:3"));
}

#[test]
fn a_restored_stream_is_identical_on_a_replica_and_in_the_aof() {
    let unnamed = RELEASED.replace("jobs", "unnamed").replace("g c", "g ");
    let source = start_with(true, &[PRODUCERS, PRODUCERS, RELEASED, &unnamed]);
    let payloads = |it: &Server| ["once", "jobs", "unnamed"].map(|key| dump(&mut it.client(), key));
    for is_redis in [true, false] {
        let server = Server::start(&[&options(is_redis)[..], &["--appendonly", "yes"]].concat());
        let replica = start_with(true, &[]);
        follow(&replica, &server);
        restore_all(&server, &source);
        promote(&replica, &server);
        assert!(payloads(&replica) == payloads(&source));
        run(&mut server.client(), &["DEBUG LOADAOF; CONFIG SET rdb-format redis14"]);
        assert!(payloads(&server) == payloads(&source));
    }
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn a_redis_replica_follows_field_commands_in_the_syntax_of_valkey() {
    let (server, peer) = (start_with(false, &[]), Server::start_binary(&redis(), PEER_OPTIONS));
    follow(&peer, &server);
    let script = "HSETEX cart NX FNX FNX EX 9 EX 999 FIELDS 3 a 1 b 2 c 3; \
        HGETEX cart EX 9 EX 2000 FIELDS 1 b; HEXPIRE cart 1500 XX GT FIELDS 2 a b";
    run(&mut server.client(), &[script]);
    promote(&peer, &server);
    assert_eq!(contents(&peer), contents(&server));
}

/// Takes over the directory and the configuration file of `peer`, and hands them back.
fn check_rollback(peer: PathBuf, identity: &str) {
    let file = "masterauth a\nslowlog-max-len 7\nslave-read-only yes\nappendonly yes\n\
        user app on >secret ~app:* +@read\n";
    let mut server = Server::start_with_file(&format!("{file}{identity}"));
    let settings = "CONFIG SET masteruser b slowlog-log-slower-than 5 repl-diskless-load flushdb";
    run(
        &mut server.client(),
        &[COMMON, BACKLEN, settings, "CONFIG REWRITE", FIELD_TTLS, "BGREWRITEAOF"],
    );
    let client = &mut server.client();
    wait_until("the rewrite ends", || {
        info(client, "persistence", "aof_rewrite_in_progress") == "0"
    });
    run(client, &["HINCRBY cart a 1"]);
    let expected = contents(&server);
    client.send(&["SHUTDOWN"]).expect("the server is running");
    wait_until("the server exits", || server.has_exited());
    // The guide says to remove the directives that the old server lacks.
    let path = server.dir().join("test.conf");
    let rewritten = std::fs::read_to_string(&path).expect("the file exists");
    let is_known = |line: &&str| !line.starts_with("extended-") && !line.starts_with("tiered-");
    let lines: Vec<_> = rewritten.lines().filter(is_known).collect();
    std::fs::write(&path, lines.join("\n")).expect("the file is writable");
    server.start_again_as(peer, &[]);
    assert_eq!(contents(&server), expected);
    assert_replies(&mut server.client(), &[("CONFIG GET masteruser", r#"["masteruser", "b"]"#)]);
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_8_8_starts_again_after_a_rollback() {
    check_rollback(redis(), "extended-redis-compatibility yes");
}

#[test]
#[ignore = "needs valkey-server"]
fn valkey_starts_again_after_a_rollback() {
    check_rollback(valkey(), "extended-redis-compatibility no");
}
