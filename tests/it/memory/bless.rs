//! `BLESS`: the flag protects a key from eviction, and goes wherever the key goes.

use super::eviction::{MB, key_names, pipeline, set_maxmemory, start};
use crate::backup::Storage;
use crate::cluster::nodes::form_cluster;
use crate::migration::slots::{
    OPTIONS, await_state, migrate, ok, replica_of, rewrite_aof, run, start_two_nodes,
};
use crate::replication::links::wait_for;
use crate::support::commands::{self, assert_replies, call, info};
use crate::support::{Client, Reply, Server, redis, valkey, wait_until};
use crate::tools::import;

/// Returns the blessed keys of database 0 in order, and checks that no other one is counted.
fn blessed(client: &mut Client) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    let text = |reply: &Reply| reply.to_string().trim_matches('"').to_owned();
    loop {
        let reply = client.call(&["BLESS", "SCAN", &cursor, "NO-EVICT", "COUNT", "2"]);
        let Reply::Array(page) = &reply else { panic!("{reply}") };
        let Reply::Array(names) = &page[1] else { panic!("{reply}") };
        keys.extend(names.iter().map(text));
        cursor = text(&page[0]);
        if cursor == "0" {
            keys.sort();
            assert_eq!(info(client, "stats", "blessed_keys"), keys.len().to_string());
            return keys;
        }
    }
}

/// Creates a blessed and an ordinary key for each way in which a value is copied. Returns the former.
fn fill(server: &Server) -> Vec<String> {
    let client = &mut server.client();
    let members = key_names(&"m".repeat(300), 5000).join(" ");
    let values = [
        ("HSET", "a 1 b 2"),
        ("JSON.SET", "$ 1"),
        ("RPUSH", &members),
        ("SADD", &members),
        ("SET", "v EX 9000"),
        ("SETRANGE", "2000000 x"),
    ];
    for (command, args) in values {
        run(client, &format!("{command} {{b}}{command} {args}"));
        run(client, &format!("{command} {{b}}plain{command} {args}"));
        run(client, &format!("BLESS SET {{b}}{command} NO-EVICT"));
    }
    values.iter().map(|(command, _)| format!("{{b}}{command}")).collect()
}

#[test]
fn flag_follows_its_key() {
    let server = start("2", "allkeys-lrm", &[]);
    let client = &mut server.client();
    assert_replies(
        client,
        &[
            ("BLESS SET a NO-EVICT", "-ERR no such key"),
            ("BLESS GET a", "-ERR no such key"),
            ("SET a 1", "+OK"),
            ("BLESS SET a other", "-ERR syntax error"),
            ("BLESS SCAN 0 NO-EVICT MATCH a", "-ERR syntax error"),
            ("BLESS GET a", "[]"),
            ("BLESS CLEAR a NO-EVICT", ":0"),
            ("BLESS SET a no-evict", ":1"),
            ("BLESS SET a NO-EVICT", ":0"),
            ("BLESS GET a", "[\"NO-EVICT\"]"),
        ],
    );
    let Reply::Bulk(payload) = client.call(&["DUMP", "a"]) else { panic!("expected a payload") };
    for key in [b"a", b"b"] {
        client.call::<&[u8]>(&[b"RESTORE", key, b"0", &payload, b"REPLACE", b"IDLETIME", b"9"]);
    }
    for (lines, keys) in [
        ("INCR a; APPEND a text; SET a v EX 900; SADD s m; SUNIONSTORE a s; MSET a 1", "a"),
        ("RENAME a b; COPY b c; RENAME b b; RENAMENX c c", "b"),
        ("BLESS SET c NO-EVICT; COPY s c REPLACE", "b c"),
        ("MOVE c 1; SELECT 1; MOVE c 2; SWAPDB 0 2; SELECT 2; MOVE b 0; SELECT 0", "b c"),
        ("DEL b; SET b v; SET d v; BLESS SET d NO-EVICT; RENAME b d", "c"),
    ] {
        lines.split("; ").for_each(|line| _ = run(client, line));
        assert_eq!(blessed(client).join(" "), keys, "{lines}");
    }
    // FLUSHDB needs the barrier, so the script is rolled back and runs again.
    run(client, &format!("SADD s {}", key_names("m", 1000).join(" ")));
    let script = "redis.call('sadd', 's', 'new') local changes = {redis.call('bless', 'set', 's', \
        'no-evict'), redis.call('bless', 'clear', 'c', 'no-evict')} redis.call('del', 'c') \
        redis.call('select', 1) redis.call('flushdb') return changes";
    assert_eq!(client.call(&["EVAL", script, "2", "s", "c"]).to_string(), "[:1, :1]");
    assert_eq!(blessed(client), ["s"]);
    call(client, "PEXPIRE s 1");
    wait_until("the key expires", || info(client, "stats", "blessed_keys") == "0");
}

#[test]
fn writes_are_refused_only_when_all_keys_are_blessed() {
    for (threads, policy, has_quota) in
        [("1", "allkeys-lru", false), ("4", "volatile-ttl", false), ("2", "allkeys-lfu", true)]
    {
        let server = start(threads, policy, &[]);
        let (client, value) = (&mut server.client(), "v".repeat(1000));
        let (kept, others) = (key_names("{a}kept", 1000), key_names("{a}other", 4000));
        pipeline(
            client,
            kept.iter().flat_map(|key| {
                [
                    vec!["SET", key, &value],
                    vec!["BLESS", "SET", key, "NO-EVICT"],
                    vec!["EXPIRE", key, "900"],
                ]
            }),
        );
        let set_quota = |client: &mut Client, size: &str| {
            client.call(&["CONFIG", "SET", "database-limits", &format!("0 maxmemory {size}")]);
        };
        if has_quota {
            set_quota(client, "1100kb")
        } else {
            _ = set_maxmemory(client, 2 * MB)
        }
        let replies =
            pipeline(client, others.iter().map(|key| vec!["SET", key, &value, "EX", "9000"]));
        assert!(replies.iter().all(|reply| reply.to_string() == "+OK"), "{policy}");
        if has_quota {
            set_quota(client, "64kb")
        } else {
            _ = call(client, "CONFIG SET maxmemory 1")
        }
        wait_until("nothing is evictable", || {
            call(client, "APPEND {a}kept0 v").starts_with("-OOM")
        });
        assert_replies(client, &[("DBSIZE", ":1000"), ("BLESS CLEAR {a}kept1 NO-EVICT", ":1")]);
        wait_until("that key is evicted", || call(client, "DBSIZE") == ":999");
    }
}

#[test]
fn files_keep_the_flag() {
    let tier =
        "--tiered-storage-path tier --tiered-storage-size 128mb --tiered-storage-demote-all yes";
    for options in ["--compact-all yes", "--aof-use-rdb-preamble no", tier] {
        let options = Vec::from_iter(options.split(' ').chain(["--appendonly", "yes"]));
        let mut server = Server::start(&options);
        let keys = fill(&server);
        rewrite_aof(&server);
        server.kill();
        server.start_again(&options);
        assert_eq!(blessed(&mut server.client()), keys, "{options:?}");
        // With tiered storage, a shutdown writes a checkpoint.
        server.client().send(&["SHUTDOWN"]).expect("sent");
        wait_until("the server stops", || server.has_exited());
        server.start_again(&options);
        assert_eq!(blessed(&mut server.client()), keys, "{options:?}");
    }
}

#[test]
fn migrations_imports_and_restores_keep_the_flag() {
    let [source, target] = &start_two_nodes();
    let keys = fill(source);
    migrate(source, target);
    await_state(target, "success");
    assert_eq!(blessed(&mut target.client()), keys);
    wait_until("the slot is dropped", || {
        info(&mut source.client(), "stats", "blessed_keys") == "0"
    });
    let [imported, restored, migrated] = &[(); 3].map(|()| commands::start(&[]));
    import::succeed(imported, target, "");
    ok(imported, "SAVE");
    let file = imported.dir().join("dump.rdb");
    Storage::directory().succeed(&format!(
        "restore {} --to 127.0.0.1:{}",
        file.display(),
        restored.port
    ));
    ok(
        restored,
        &format!(
            "MIGRATE 127.0.0.1 {}  0 60000 COPY KEYS {{b}}plainSET {}",
            migrated.port,
            keys.join(" ")
        ),
    );
    for server in [imported, restored, migrated] {
        assert_eq!(blessed(&mut server.client()), keys);
    }
    run(&mut restored.client(), &format!("BLESS CLEAR {} NO-EVICT", keys[0]));
    import::succeed(imported, restored, "--replace");
    assert_eq!(blessed(&mut imported.client()), keys[1..]);
    ok(restored, "ACL SETUSER default -bless");
    import::fail(imported, restored, "--replace", "denies BLESS GET");
}

/// Migrates a slot with two keys, and moves the flag from `{b}1` to `{b}2` meanwhile.
fn migrate_while_flags_change(source: &Server, target: &Server) {
    let client = &mut source.client();
    let lines = "MSET {b}1 v {b}2 v; BLESS SET {b}1 NO-EVICT; DEBUG SLOTMIGRATION PREVENT-PAUSE 1";
    lines.split("; ").for_each(|line| _ = run(client, line));
    migrate(source, target);
    await_state(source, "waiting-to-pause");
    let lines = "SET c v; BLESS SET c NO-EVICT; MULTI; BLESS CLEAR {b}1 NO-EVICT; \
        BLESS SET {b}2 NO-EVICT; EXEC; DEBUG SLOTMIGRATION PREVENT-PAUSE 0";
    lines.split("; ").for_each(|line| _ = run(client, line));
    await_state(target, "success");
    assert_eq!(call(&mut target.client(), "EXISTS {b}1 {b}2"), ":2");
}

#[test]
fn flag_that_changes_during_a_migration_reaches_the_target_and_its_replica() {
    let [source, target] = &start_two_nodes();
    let replica = &replica_of(target, OPTIONS);
    migrate_while_flags_change(source, target);
    assert_eq!(blessed(&mut target.client()), ["{b}2"]);
    wait_for(replica, target);
    assert_eq!(info(&mut replica.client(), "stats", "blessed_keys"), "1");
}

#[test]
#[ignore = "needs valkey-server"]
fn slot_with_blessed_keys_moves_to_valkey() {
    let (source, target) = (&Server::start(OPTIONS), &Server::start_binary(&valkey(), OPTIONS));
    form_cluster(&[source, target]);
    migrate_while_flags_change(source, target);
}

/// Redis discards a transaction with an unknown command, and acknowledges it.
#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_replica_applies_a_transaction_that_changes_flags() {
    let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    let [own, peer] = &[Server::start(&[]), Server::start_binary(&redis(), &[])];
    for replica in [own, peer] {
        ok(replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
        wait_until("it is in sync", || {
            info(&mut replica.client(), "replication", "master_link_status") == "up"
        });
    }
    let client = &mut primary.client();
    let lines = "MULTI; MSET a 1 b 2; BLESS SET a NO-EVICT; BLESS SET b NO-EVICT; \
        BLESS CLEAR a NO-EVICT; EXEC; WAIT 2 0";
    lines.split("; ").for_each(|line| _ = run(client, line));
    assert_eq!(call(&mut peer.client(), "EXISTS a b"), ":2");
    assert_eq!(info(&mut peer.client(), "stats", "unexpected_error_replies"), "0");
    wait_until("the flags arrive", || call(&mut own.client(), "EXISTS b") == ":1");
    assert_eq!(blessed(&mut own.client()), ["b"]);
}

#[test]
fn key_that_is_propagated_as_new_keeps_its_flag_and_ttl() {
    let options = ["--appendonly", "yes"];
    let mut server = commands::start(&options);
    let client = &mut server.client();
    call(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    let keys = ["a", "b", "c", "d"];
    for key in keys {
        run(client, &format!("HSET {key} f v"));
        run(client, &format!("BLESS SET {key} NO-EVICT"));
    }
    run(client, "HPEXPIRE d 1 FIELDS 1 f");
    wait_until("the field expires", || call(client, "HEXISTS d f") == ":0");
    let lines = "HIMPORT PREPARE s f; HIMPORT SET a s v; ZADD z 1 d; ZUNIONSTORE b 1 z AGGREGATE COUNT; \
        SORT z ALPHA GET *->f STORE c; EXPIREAT d 9000000000; HSETEX d KEEPTTL FIELDS 1 f v";
    lines.split("; ").for_each(|line| _ = run(client, line));
    server.kill();
    server.start_again(&options);
    assert_eq!(blessed(&mut server.client()), keys);
    assert_eq!(call(&mut server.client(), "EXPIRETIME d"), ":9000000000");
}

#[test]
fn restore_needs_the_permission_to_bless() {
    let server = start("1", "allkeys-lru", &[]);
    let client = &mut server.client();
    run(client, "SET key value");
    let Reply::Bulk(payload) = client.call(&["DUMP", "key"]) else { panic!("expected a payload") };
    run(client, "ACL SETUSER shop on nopass ~* +@all -bless|set (~own* +bless)");
    run(client, "AUTH shop any");
    for command in ["RESTORE", "RESTORE-ASKING"] {
        let mut restore = |key: &str, option: &str| {
            let [command, key, option] = [command, key, option].map(str::as_bytes);
            client.call(&[command, key, b"0", &payload, b"REPLACE", option]).to_string()
        };
        assert!(restore("key", "NO-EVICT").starts_with("-NOPERM"));
        assert_eq!([restore("key", "ABSTTL"), restore("own", "NO-EVICT")], ["+OK", "+OK"]);
    }
    assert_eq!(blessed(client), ["own"]);
}
