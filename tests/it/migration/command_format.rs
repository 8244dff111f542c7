//! Keys that are encoded as commands keep their state: in an AOF rewrite without the RDB preamble,
//! and in `CLUSTER MIGRATESLOTS`.

use std::collections::BTreeMap;

use crate::cluster::nodes::{call_node, form_cluster};
use crate::migration::slots::{
    OPTIONS, add, await_state, keys_in_slot, last_migration, migrate, rewrite_aof, run,
    start_two_nodes,
};
use crate::support::{Client, Reply, Server, valkey};

/// Element counts of a value that is encoded at once and of one that is encoded in parts.
const SIZES: [usize; 2] = [8, 1500];

/// Fields of XINFO that commands do not preserve, in Valkey and Redis either.
const VOLATILE_FIELDS: [&str; 6] = [
    "seen-time",
    "active-time",
    "iids-added",
    "iids-duplicates",
    "radix-tree-keys",
    "radix-tree-nodes",
];

/// Fields of XINFO that Valkey lacks.
const REDIS_FIELDS: [&str; 5] =
    ["idmp-duration", "idmp-maxsize", "pids-tracked", "iids-tracked", "nacked-count"];

/// Runs commands in which `@` stands for the key.
fn run_all(client: &mut Client, key: &str, lines: &[&str]) {
    lines.iter().for_each(|line| _ = run(client, &line.replace('@', key)));
}

/// Creates a stream whose group has delivered the entries 1-1 to `size`-1.
fn add_stream(client: &mut Client, key: &str, size: usize) {
    let script = "for n = 1, ARGV[1] do redis.call('XADD', KEYS[1], n .. '-1', 'f', n) end";
    client.call(&["EVAL", script, "1", key, &size.to_string()]);
    run_all(client, key, &["XGROUP CREATE @ g 0", "XREADGROUP GROUP g alice STREAMS @ >"]);
}

/// Creates keys of every type, with every kind of state that Valkey also has.
fn add_common_keys(client: &mut Client) {
    for size in SIZES {
        let key = |name| format!("{{b}}{name}:{size}");
        add(client, &format!("SADD {}", key("set")), "m#", size);
        add(client, &format!("SADD {}", key("integers")), "#", size);
        add(client, &format!("RPUSH {}", key("list")), &format!("# 0#{}", "x".repeat(99)), size);
        add(client, &format!("ZADD {}", key("zset")), "#.1 m#", size);
        run_all(client, &key("zset"), &["ZADD @ inf a -inf b 5e-324 c 1.7976931348623157e308 d"]);
        add(client, &format!("HSET {}", key("hash")), "f# #", size);
        run_all(client, &key("hash"), &["HPEXPIREAT @ 9999999999999 FIELDS 2 f1 f2"]);
        run(client, &format!("SETRANGE {} {} x", key("string"), size * 200));
        add_stream(client, &key("stream"), size);
        let lines = [
            "XACK @ g 1-1 3-1",
            "XDEL @ 1-1 3-1",
            "XCLAIM @ g bob 0 4-1 TIME 12345 RETRYCOUNT 7",
            "XGROUP CREATECONSUMER @ g idle",
            "XGROUP CREATE @ unread 5-0",
            "XGROUP CREATE @ counted 5-1 ENTRIESREAD 5",
            // A consumer with an empty name.
            "XREADGROUP GROUP counted  COUNT 1 STREAMS @ >",
            "XSETID @ 9000-9 ENTRIESADDED 7000",
        ];
        run_all(client, &key("stream"), &lines);
        for name in ["set", "list", "zset", "hash", "string", "stream"] {
            run_all(client, &key(name), &["PEXPIREAT @ 99999999999999"]);
        }
    }
    run_all(client, "{b}number", &["SET @ -12"]);
    run_all(client, "{b}empty-string", &["SET @ "]);
    run_all(client, "{b}expiring-fields", &["HSETEX @ PXAT 9999999999999 FIELDS 1 f v"]);
    run_all(client, "{b}never-written", &["XGROUP CREATE @ g $ MKSTREAM"]);
    run_all(client, "{b}emptied", &["XADD @ 5-5 f v", "XDEL @ 5-5"]);
    run_all(client, "{b}trimmed", &["XADD @ MAXLEN 0 5-5 f v"]);
    run_all(client, "{b}exhausted", &["XADD @ 18446744073709551615-18446744073709551615 f v"]);
}

/// Creates sets and streams with the state that only Redis 8 has.
fn add_redis_keys(client: &mut Client) {
    for size in SIZES {
        let key = format!("{{b}}tags:{size}");
        add(client, &format!("SADD {key}"), "m#", size);
        run_all(client, &key, &["SPEXPIREAT @ 9999999999999 MEMBERS 2 m1 m2"]);
        let key = format!("{{b}}redis:{size}");
        add_stream(client, &key, size);
        let lines = [
            "XNACK @ g FAIL IDS 3 6-1 4-1 2-1",
            "XCFGSET @ IDMP-DURATION 5000 IDMP-MAXSIZE 3",
            "XADD @ IDMP first old * f v",
            "XADD @ IDMP first new * f v",
            "XADD @ IDMPAUTO second * f v",
        ];
        run_all(client, &key, &lines);
    }
    run_all(client, "{b}limits", &["XADD @ 1-1 f v", "XCFGSET @ IDMP-MAXSIZE 9"]);
    // The default limits. The ID is in the future, so it cannot expire during the test.
    let lines = ["XADD @ 9999999999999-0 f v", "XADD @ IDMP p i MAXLEN 0 * f v"];
    run_all(client, "{b}trimmed-idmp", &lines);
}

/// Returns the type, TTL and content of each key, without the `ignored` fields of XINFO.
fn describe(server: &Server, ignored: &[&str]) -> BTreeMap<String, String> {
    let client = &mut server.client();
    let names = |reply| match reply {
        Reply::Array(names) => names.iter().map(|it| it.to_string().replace('"', "")).collect(),
        other => panic!("{other}"),
    };
    let keys: Vec<String> = names(client.call(&["KEYS", "*"]));
    let describe_key = |key: String| {
        let content = match &*run(client, &format!("TYPE {key}")) {
            "+string" => run(client, &format!("GET {key}")),
            "+list" => run(client, &format!("LRANGE {key} 0 -1")),
            "+set" if key.contains("tags") => {
                let ttls = run(client, &format!("SPEXPIRETIME {key} MEMBERS 3 m1 m2 m3"));
                ttls + &run(client, &format!("SORT {key} ALPHA"))
            }
            "+set" => run(client, &format!("SORT {key} ALPHA")),
            "+zset" => run(client, &format!("ZRANGE {key} 0 -1 WITHSCORES")),
            "+hash" => {
                let mut fields: Vec<String> = names(client.call(&["HKEYS", &key]));
                fields.sort_unstable();
                let (count, fields) = (fields.len(), fields.join(" "));
                let values = run(client, &format!("HMGET {key} {fields}"));
                let ttls = run(client, &format!("HPEXPIRETIME {key} FIELDS {count} {fields}"));
                format!("{fields} {values} {ttls}")
            }
            _ => {
                let info = client.call(&["XINFO", "STREAM", &key, "FULL", "COUNT", "0"]);
                without(info, &[&VOLATILE_FIELDS, ignored].concat()).to_string()
            }
        };
        let deadline = run(client, &format!("PEXPIRETIME {key}"));
        (key, format!("{deadline} {content}"))
    };
    keys.into_iter().map(describe_key).collect()
}

/// Removes fields and their values from nested arrays.
fn without(reply: Reply, fields: &[&str]) -> Reply {
    let Reply::Array(items) = reply else { return reply };
    let (mut kept, mut items) = (Vec::new(), items.into_iter());
    while let Some(item) = items.next() {
        match &item {
            Reply::Bulk(name) if fields.iter().any(|it| it.as_bytes() == name) => _ = items.next(),
            _ => kept.push(without(item, fields)),
        }
    }
    Reply::Array(kept)
}

#[track_caller]
fn assert_same(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) {
    assert!(before.keys().eq(after.keys()), "{:?} became {:?}", before.keys(), after.keys());
    for ((key, old), new) in before.iter().zip(after.values()) {
        let common = old.bytes().zip(new.bytes()).take_while(|(old, new)| old == new).count();
        let from = common.saturating_sub(80);
        assert!(old == new, "{key} changed:\n{:.300}\n{:.300}", &old[from..], &new[from..]);
    }
}

/// Checks the state of [`add_redis_keys`] that XINFO does not show.
fn check_redis_behavior(server: &Server) {
    let client = &mut server.client();
    assert_eq!(run(client, "XADD {b}trimmed-idmp IDMP p i * f v"), "\"9999999999999-1\"");
    for size in SIZES {
        let key = format!("{{b}}redis:{size}");
        let mut len_after = |lines: &[&str]| {
            run_all(client, &key, lines);
            run(client, &format!("XLEN {key}"))
        };
        let retries = ["XADD @ IDMP first old * f v", "XADD @ IDMPAUTO second * f v"];
        assert_eq!(len_after(&retries), format!(":{}", size + 3));
        // The oldest ID is evicted first.
        let lines = ["a", "b", "new"].map(|id| format!("XADD @ IDMP first {id} * f v"));
        assert_eq!(len_after(&lines.each_ref().map(|it| &**it)), format!(":{}", size + 5));
        // Released entries are delivered in the order of their release.
        run_all(client, &key, &["XNACK @ g FAIL IDS 1 1-1"]);
        for id in ["6-1", "4-1", "2-1", "1-1"] {
            let line = format!("XREADGROUP GROUP g carol COUNT 1 CLAIM 9999999 STREAMS {key} >");
            let reply = run(client, &line);
            assert!(reply.contains(&format!("\"{id}\"")), "expected {id}: {reply}");
        }
    }
}

const AOF_OPTIONS: &[&str] = &["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];

#[test]
fn a_rewrite_as_commands_preserves_every_key() {
    let mut server = Server::start(AOF_OPTIONS);
    add_common_keys(&mut server.client());
    add_redis_keys(&mut server.client());
    let before = describe(&server, &[]);
    rewrite_aof(&server);
    server.restart(AOF_OPTIONS);
    assert_same(&before, &describe(&server, &[]));
    check_redis_behavior(&server);
}

#[test]
fn a_slot_migration_preserves_every_key() {
    let [source, target] = &start_two_nodes();
    add_common_keys(&mut source.client());
    add_redis_keys(&mut source.client());
    let before = describe(source, &[]);
    migrate(source, target);
    await_state(source, "success");
    assert_same(&before, &describe(target, &[]));
    check_redis_behavior(target);
}

/// XNACK FATAL sets the delivery count to the largest value that XCLAIM accepts.
#[test]
fn a_delivery_after_xnack_fatal_survives_a_restart() {
    let mut server = Server::start(AOF_OPTIONS);
    add_stream(&mut server.client(), "key", 1);
    let lines = ["XNACK @ g FATAL IDS 1 1-1", "XCLAIM @ g bob 0 1-1"];
    let pending = "[:1, \"1-1\", \"1-1\", [[\"bob\", \"1\"]]]";
    run_all(&mut server.client(), "key", &lines);
    server.restart(AOF_OPTIONS);
    assert_eq!(call_node(&server, "XPENDING key g"), pending);
    run_all(&mut server.client(), "key", &lines);
    rewrite_aof(&server);
    server.restart(AOF_OPTIONS);
    assert_eq!(call_node(&server, "XPENDING key g"), pending);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_slot_moves_to_valkey_only_without_idmp_state_or_member_ttls() {
    let valkey = valkey();
    let (source, target) = (&Server::start(OPTIONS), &Server::start_binary(&valkey, OPTIONS));
    form_cluster(&[source, target]);
    let client = &mut source.client();
    add_common_keys(client);
    // An idempotent ID that has expired is no obstacle.
    run_all(client, "{b}expired-idmp", &["XADD @ 1-1 f v", "XIDMPRECORD @ p i 1-1"]);
    for line in ["XADD @ IDMP p i * f v", "XCFGSET @ IDMP-MAXSIZE 9"] {
        run_all(client, "{b}idmp", &["XADD @ 9999999999999-0 f v", line]);
        let before = describe(source, &[]);
        migrate(source, target);
        await_state(source, "failed");
        await_state(target, "failed");
        assert!(last_migration(source).contains("a stream with IDMP state"));
        assert_eq!(keys_in_slot(target), ":0");
        assert_same(&before, &describe(source, &[]));
        run(client, "DEL {b}idmp");
    }
    run(client, "SADDEX {b}tags EX 9999 MEMBERS 1 m1");
    migrate(source, target);
    await_state(source, "failed");
    await_state(target, "failed");
    assert_eq!(run(client, "DEL {b}tags"), ":1");
    let before = describe(source, &REDIS_FIELDS);
    migrate(source, target);
    await_state(source, "success");
    assert_same(&before, &describe(target, &[]));
    migrate(target, source);
    await_state(target, "success");
    assert_same(&before, &describe(source, &REDIS_FIELDS));
}
