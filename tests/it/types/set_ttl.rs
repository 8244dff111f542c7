//! TTLs of set members.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::support::commands::{assert_replies, call, info, start};
use crate::support::{AS_VALKEY, Client, Reply, Server, redis, wait_until};

/// Adds members with different TTLs to a set that is large enough for offloading and incremental
/// snapshots.
const FILL: &str = "for n = 1, 6000 do redis.call('SADD', KEYS[1], -n) \
    redis.call('SADDEX', KEYS[1], 'EXAT', 4000000000 + n, 'MEMBERS', 1, n) end";

fn run(client: &mut Client, script: &str) {
    for line in script.split("; ") {
        let reply = call(client, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

/// Describes values with their TTLs and their expired members.
fn contents(client: &mut Client, keys: &[&str]) -> Vec<Reply> {
    keys.iter().map(|key| client.call(&["DUMP-DIGEST", key, "0"])).collect()
}

fn replicate(replica: &Server, primary: &Server) {
    run(&mut primary.client(), "CONFIG SET repl-diskless-sync-delay 0");
    run(&mut replica.client(), &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the replica is in sync", || is_linked(replica));
}

fn is_linked(replica: &Server) -> bool {
    info(&mut replica.client(), "replication", "master_link_status") == "up"
}

/// Chooses one of the alternatives, separated by `|`, in each word of a template. A comma stands
/// for a space, and an empty word is dropped.
fn expand(templates: &[&str], rng: &mut StdRng) -> String {
    let words = templates.choose(rng).expect("a template").split(' ');
    let words = words.map(|word| *word.split('|').collect::<Vec<_>>().choose(rng).expect("a word"));
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ").replace(',', " ")
}

#[test]
fn expired_members_are_hidden_until_they_are_deleted() {
    let server = start(&[]);
    let client = &mut server.client();
    let many = (2..202).map(|n| n.to_string()).collect::<Vec<_>>().join(" ");
    run(client, &format!("DEBUG SET-ACTIVE-EXPIRE 0; SADDEX s PX 1 MEMBERS 200 {many}"));
    run(client, "SADD s 1; SADD plain 1; SADD t 1 2; SADDEX gone PX 1 MEMBERS 1 1");
    run(client, "DEBUG SLEEP 0.01; COPY s copy");
    let lines = "SMEMBERS s; SINTER s t; SUNION s gone; SDIFF s gone; SRANDMEMBER s 5; SORT s; \
        SRANDMEMBER s 500; SRANDMEMBER s -1; SORT s DESC LIMIT 0 5; SORT s BY nosort; \
        SORT s GET #; ZUNION 1 s; ZINTER 2 t s; ZDIFF 2 s gone; SPOP copy 500";
    lines.split("; ").for_each(|line| assert_replies(client, &[(line, "[\"1\"]")]));
    let digest = call(client, "DEBUG DIGEST-VALUE plain");
    assert_replies(
        client,
        &[
            ("DEBUG DIGEST-VALUE s", &digest),
            ("SCARD s", ":1"),
            ("SCARD gone", ":0"),
            ("SISMEMBER s 2", ":0"),
            ("SMISMEMBER s 1 2", "[:1, :0]"),
            ("STTL s MEMBERS 1 2", "[:-2]"),
            ("SSCAN s 0 COUNT 1000", "[\"0\", [\"1\"]]"),
            ("SINTERCARD 2 s t", ":1"),
            ("SDIFFCARD 2 t s", ":1"),
            ("SUNIONCARD 1 s", ":1"),
            ("SUNIONCARD 2 s t APPROX", ":2"),
            ("SUNIONSTORE plain s", ":1"),
            ("SRANDMEMBER gone", "$-1"),
            ("SRANDMEMBER gone -3", "[]"),
            ("SPOP gone", "$-1"),
            ("SMOVE s t 3", ":0"),
            ("SREM s 3", ":0"),
            ("SPERSIST s MEMBERS 1 4", "[:-2]"),
            ("SADD s 5", ":1"),
            ("SADDEX s MNX KEEPTTL MEMBERS 1 6", ":1"),
            ("DEBUG SET-ACTIVE-EXPIRE 1", "+OK"),
        ],
    );
    wait_until("all have expired", || info(client, "stats", "expired_subkeys") == "401");
    assert_replies(client, &[("SCARD s", ":3"), ("EXISTS gone copy", ":0")]);
}

#[test]
fn expiry_publishes_the_members() {
    let server = start(&["--notify-keyspace-events", "Ts"]);
    let subscriber = &mut server.client();
    run(subscriber, "SUBSCRIBE __subkeyevent@0__:sexpired");
    run(&mut server.client(), "SADDEX s PX 1 MEMBERS 1 ab");
    assert!(subscriber.read().expect("a message").to_string().contains("1:s|2:ab"));
}

#[test]
fn a_set_leaves_the_index_with_its_last_ttl() {
    let server = start(&[]);
    let client = &mut server.client();
    let lines = "SREM s a; SPOP s; SMOVE s t a; SPERSIST s MEMBERS 1 a; SADDEX s MEMBERS 1 a; \
        SEXPIRE s 0 MEMBERS 1 a; SADDEX s EX 0 MEMBERS 1 a; DEL s";
    for line in lines.split("; ") {
        run(client, "SADD t a; SADDEX s EX 9999 MEMBERS 1 a");
        assert!(info(client, "keyspace", "db0").ends_with("subexpiry=1"));
        run(client, line);
        assert!(info(client, "keyspace", "db0").ends_with("subexpiry=0"), "{line}");
    }
}

#[test]
fn replicas_agree_after_writes_that_meet_expired_members() {
    const WRITES: &[&str] = &[
        "SADDEX a|b|c PX 1|2|5 MEMBERS 2 1|2|3 4|5|6",
        "SADDEX a|b|c ||MNX|MXX |KEEPTTL|PX,0|PX,1|EX,999 MEMBERS 2 1|2|3 3|4|5",
        "SPEXPIRE a|b|c 0|1|1|999999 |NX|XX|GT|LT MEMBERS 2 1|2|3 3|4|5",
        "SPERSIST a|b|c MEMBERS 2 1|2|3 4|5|6",
        "SADD|SREM a|b|c 1|2|3 4|5|6",
        "SMOVE a|b|c a|b|c 1|2|3|4",
        "SPOP a|b|c |2|9",
        "SUNIONSTORE|SINTERSTORE|SDIFFSTORE a|out a|b b|c",
        "ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE out 2 a|b b|c",
        "SORT a|b|c |GET,# STORE out",
    ];
    let (primary, replica, seed) = (start(&[]), start(&[]), rand::random());
    let (ours, theirs) = (&mut primary.client(), &mut replica.client());
    let (rng, keys) = (&mut StdRng::seed_from_u64(seed), ["a", "b", "c", "out"]);
    run(ours, "DEBUG SET-ACTIVE-EXPIRE 0; SADDEX a PX 1 MEMBERS 1 1");
    replicate(&replica, &primary);
    for step in 0..1500 {
        if step == 750 {
            // This offloads some of the commands.
            run(ours, "DEBUG FAULT-INJECTION 30");
        }
        let line = expand(WRITES, rng);
        run(ours, &format!("{line}; WAIT 1 0"));
        assert_eq!(contents(ours, &keys), contents(theirs, &keys), "seed {seed}: {line}");
    }
    run(ours, "SADDEX last PX 1 MEMBERS 1 a; WAIT 1 0; DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("the expiry is propagated", || call(theirs, "EXISTS last") == ":0");
}

/// Regression test: the attempt that removed the members stopped, and `WAIT` did not cover it.
#[test]
fn wait_covers_the_members_that_expire_before_a_command_is_offloaded() {
    let (primary, replica) = (start(&[]), start(&[]));
    let client = &mut primary.client();
    replicate(&replica, &primary);
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0; DEBUG FAULT-INJECTION 30");
    for _ in 0..30 {
        run(client, "SADDEX a PX 1 MEMBERS 1 1; WAIT 1 0; DEBUG SLEEP 0.002");
        replica.while_stopped(|| {
            assert_replies(client, &[("ZINTERSTORE out 2 a b", ":0"), ("WAIT 1 1", ":0")]);
        });
    }
}

#[test]
fn ttls_survive_snapshots_and_payloads() {
    for (identity, magic) in [(&[][..], b"REDIS0017"), (AS_VALKEY, b"VALKEY080")] {
        let server = start(identity);
        let replica = start(&[identity, &["--rdb-format", "redis11"]].concat());
        let client = &mut server.client();
        client.call(&["EVAL", FILL, "1", "large"]);
        run(client, "SADD small 1; SADDEX small EX 9999 MEMBERS 1 2; HSETEX h EX 999 FIELDS 1 a 1");
        let expected = contents(client, &["small", "large"]);
        run(client, "DEBUG RELOAD; SUNIONSTORE large large");
        assert!(read_file(&server).starts_with(magic));
        replicate(&replica, &server);
        for (key, copy) in [("small", b"a"), ("large", b"b")] {
            let Reply::Bulk(payload) = replica.client().call(&["DUMP", key]) else {
                panic!("no payload")
            };
            assert_eq!((payload[0], payload[payload.len() - 10]), (35, 17));
            client.call(&[&b"RESTORE"[..], copy, b"0", &payload]);
        }
        run(client, "WAIT 1 0");
        for keys in [["small", "large"], ["a", "b"]] {
            assert_eq!(contents(client, &keys), expected);
            assert_eq!(contents(&mut replica.client(), &keys), expected);
        }
    }
}

fn read_file(server: &Server) -> Vec<u8> {
    std::fs::read(server.dir().join("dump.rdb")).expect("the server has saved")
}

#[test]
fn full_server_converts_no_set_for_a_ttl() {
    let server = start(&[]);
    let client = &mut server.client();
    run(client, "SADD s 1 2; SADDEX t EX 9999 MEMBERS 1 a; CONFIG SET maxmemory 1");
    for command in ["SEXPIRE", "SPEXPIRE", "SEXPIREAT", "SPEXPIREAT"] {
        assert!(call(client, &format!("{command} s 9000000000 MEMBERS 1 1")).starts_with("-OOM"));
    }
    assert_replies(client, &[("SPERSIST t MEMBERS 1 a", "[:1]")]);
}

#[test]
fn file_has_a_newer_version_only_while_a_member_has_a_ttl() {
    let server = start(&[]);
    let client = &mut server.client();
    run(client, "SADDEX s EX 9999 MEMBERS 1 a; SAVE; SPERSIST s MEMBERS 1 a; SAVE");
    assert!(read_file(&server).starts_with(b"REDIS0011"));
}

#[test]
fn a_killed_script_leaves_the_ttls_unchanged() {
    let server = start(&["--busy-reply-threshold", "600000"]);
    let (client, victim) = (&mut server.client(), &mut server.client());
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0; SADD a 1 2 3; SADD b 1; SADDEX b EX 999 MEMBERS 1 2");
    run(client, "SADDEX b PX 1 MEMBERS 1 3; DEBUG SLEEP 0.01");
    let (before, id) = (contents(client, &["a", "b"]), call(victim, "CLIENT ID"));
    let script = "for _, key in ipairs(KEYS) do redis.call('SEXPIRE', key, 9, 'MEMBERS', 1, 1) \
        redis.call('SADDEX', key, 'MEMBERS', 4, 1, 2, 3, 4) end \
        redis.log(redis.LOG_WARNING, 'written') while true do end";
    victim.send(&["EVAL", script, "2", "a", "b"]).expect("the request is sent");
    wait_until("the script has written", || server.log().contains(" written"));
    run(client, &format!("CLIENT KILL ID {}", &id[1..]));
    assert_eq!(contents(client, &["a", "b"]), before);
    run(client, "DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("the member expires", || call(client, "SCARD b") == ":2");
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_8_8_is_refused_while_a_member_has_a_ttl() {
    let (primary, peer) = (start(&[]), Server::start_binary(&redis(), &[]));
    let client = &mut primary.client();
    run(client, "SADDEX s EX 9999 MEMBERS 1 a");
    let reply = call(client, &format!("MIGRATE 127.0.0.1 {} s 0 60000", peer.port));
    assert!(reply.starts_with("-ERR"), "{reply}");
    run(client, "SPERSIST s MEMBERS 1 a");
    replicate(&peer, &primary);
    run(client, "SADDEX s MEMBERS 1 b; WAIT 1 0; SADDEX s EX 9999 MEMBERS 1 c");
    assert_replies(client, &[("WAIT 1 100", ":0")]);
    wait_until("the sync is refused", || peer.log().contains("set member expiration"));
    assert_replies(&mut peer.client(), &[("SCARD s", ":2")]);
    run(client, "SPERSIST s MEMBERS 1 c");
    wait_until("the replica catches up", || call(&mut peer.client(), "SCARD s") == ":3");
}

/// Each command goes to Redis as the corresponding command for hashes.
#[test]
#[ignore = "needs redis-server-8.8"]
fn member_ttls_agree_with_field_ttls_of_redis() {
    const COMMANDS: &[&str] = &[
        "EXPIREAT|PEXPIREAT k|k|k|text 1|4000000000|5000000000|4000000000001|-1|x|70368744177664 \
         |||NX|XX|GT|LT|NX,GT|other FIELDS 2|2|2|2|0|1|3|x a|b|c a|d ||||XX|FIELDS,1,a",
        "EXPIRE|PEXPIRE k 0|-1|9223372036854775807 |NX|XX|GT|LT FIELDS 1 a|b",
        "EXPIRETIME|PEXPIRETIME|PERSIST k|k|text FIELDS|FIELDS|x 2|2|2|0|3|x a|b|c a|d",
        "TTL|PTTL k|none|text FIELDS 1|2 none",
    ];
    const ADD: &[&str] =
        &["k ||FNX|FXX |KEEPTTL|EXAT,1|EXAT,4500000000|EX,-1|EX,1,KEEPTTL FIELDS 2 a|b @ c|d @"];
    let (server, peer, seed) = (start(&[]), Server::start_binary(&redis(), &[]), rand::random());
    let (ours, theirs) = (&mut server.client(), &mut peer.client());
    let rng = &mut StdRng::seed_from_u64(seed);
    let for_sets = |text: &str| {
        let words = [("FIELD", "MEMBER"), ("Field", "Member"), ("field", "member")];
        let more = [("FNX", "MNX"), ("FXX", "MXX"), ("'h", "'s"), (" @", "")];
        words.iter().chain(&more).fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    };
    run(ours, "SET text 1");
    run(theirs, "SET text 1");
    for _ in 0..5000 {
        let is_add = rng.random_bool(0.2);
        let line = expand(if is_add { ADD } else { COMMANDS }, rng);
        let (set, hash) = if is_add { ("SADDEX ", "HSETEX ") } else { ("S", "H") };
        let reply = call(ours, &for_sets(&format!("{set}{line}")));
        let expected = for_sets(&call(theirs, &format!("{hash}{line}")));
        // Unlike HSETEX, SADDEX returns 0 if nothing has changed.
        let is_unchanged = is_add && reply == ":0" && expected == ":1";
        assert!(reply == expected || is_unchanged, "seed {seed}: {line}: {reply}, {expected}");
        let times = call(theirs, "HPEXPIRETIME k FIELDS 4 a b c d");
        assert_eq!(call(ours, "SPEXPIRETIME k MEMBERS 4 a b c d"), times, "seed {seed}: {line}");
        assert_eq!(call(ours, "EXISTS k"), call(theirs, "EXISTS k"), "seed {seed}: {line}");
    }
}

#[test]
fn exec_fails_if_a_watched_element_has_expired() {
    let server = start(&[]);
    let client = &mut server.client();
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0; SADD set kept; HSET hash kept 1");
    for (key, add, read) in [
        ("set", "SADDEX set PX 50 MEMBERS 1 brief", "SISMEMBER set brief"),
        ("hash", "HSETEX hash PX 50 FIELDS 1 brief 1", "HEXISTS hash brief"),
    ] {
        wait_until("the element outlives WATCH", || {
            run(client, &format!("UNWATCH; {add}; WATCH {key}"));
            call(client, read) == ":1"
        });
        wait_until("it expires", || call(client, read) == ":0");
        assert_replies(client, &[("MULTI", "+OK"), ("EXEC", "*-1")]);
        // An element that had expired before WATCH is not a change.
        run(client, &format!("WATCH {key}; MULTI"));
        assert_replies(client, &[("EXEC", "[]")]);
    }
}
