//! Tests for expensive commands that are offloaded to another thread. Other clients must be served
//! meanwhile, and the commands must have the same side effects as any other.

use crate::support::commands::{assert_replies, call, info, wait_for_blocked};
use crate::support::{Client, Reply, Server, wait_until};

/// Large enough that visiting all elements takes at least tens of milliseconds in a debug build.
const ELEMENTS: usize = 60_000;

/// Starts a server with a single worker and a large collection of each type.
fn start(options: &[&str]) -> (Server, Client) {
    let server =
        Server::start(&[&["--threads", "1", "--enable-debug-command", "yes"], options].concat());
    let mut client = server.client();
    if options.contains(&"--cluster-enabled") {
        call(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383");
        wait_until("the cluster is up", || call(&mut client, "SET a 1") == "+OK");
    }
    for from in (0..ELEMENTS).step_by(1000) {
        let add = |command: &str, key: &str, element: &dyn Fn(usize) -> Vec<String>| {
            let head = [command.to_owned(), key.to_owned()];
            head.into_iter().chain((from..from + 1000).flat_map(element)).collect::<Vec<_>>()
        };
        for args in [
            add("SADD", "set", &|n| vec![format!("m{n}")]),
            add("ZADD", "zset", &|n| vec![n.to_string(), format!("m{n}")]),
            add("HSET", "hash", &|n| vec![format!("m{n}"), n.to_string()]),
            add("RPUSH", "list", &|n| vec![format!("m{n}")]),
        ] {
            assert!(matches!(client.call(&args), Reply::Int(_)));
        }
    }
    (server, client)
}

/// Sends a command on `client` and waits until `other` sees it running.
fn start_command(client: &mut Client, other: &mut Client, line: &str) {
    let args: Vec<&str> = line.split(' ').collect();
    client.send(&args).expect("sent");
    let marker = format!("cmd={} ", args[0].to_lowercase());
    wait_until("the command is admitted", || call(other, "CLIENT LIST").contains(&marker));
    // An expensive command starts in the iteration of the event loop after its admission. The single
    // worker reads the next request of `other` only when that iteration has ended.
    call(other, "PING");
}

/// While one client waits for its reply, the same worker serves another client repeatedly.
#[test]
#[ignore = "slow"]
fn other_clients_are_served_during_an_offloaded_command() {
    let (server, mut client) = start(&[]);
    let mut other_client = server.client();
    for command in [
        "SUNIONSTORE to set set",
        "SINTERSTORE to set set set",
        "ZUNIONSTORE to 2 zset set",
        "ZINTER 2 zset set",
        "SDIFF set nothing",
        "COPY zset to REPLACE",
        "SORT list ALPHA",
        "HGETALL hash",
        "ZREMRANGEBYRANK to 0 -1",
    ] {
        // Returns how often the other client is served before the command completes.
        let mut count_served = |attempt: usize| {
            if attempt > 0 {
                call(&mut other_client, "COPY zset to REPLACE");
            }
            call(&mut other_client, "CONFIG RESETSTAT");
            client.send(&command.split(' ').collect::<Vec<_>>()).expect("sent");
            let mut count_served = 0;
            while !info(&mut other_client, "commandstats", &commandstats_field(command))
                .contains("calls=1,")
            {
                count_served += 1;
                assert_eq!(call(&mut other_client, "SET other key"), "+OK");
            }
            client.read().expect("a reply");
            count_served
        };
        // On a loaded machine the other client may be scheduled too late, so allow retries.
        assert!(
            (0..20).any(|attempt| count_served(attempt) > 1),
            "{command}: other clients were not served"
        );
    }
}

/// Covers the pending entries of a group, which are freed in the background, and those of a
/// consumer, which are removed one by one.
#[test]
#[ignore = "slow"]
fn other_clients_are_served_while_a_large_pel_is_deleted() {
    let server = Server::start(&["--threads", "1"]);
    let (mut client, mut other_client) = (server.client(), server.client());
    let add = "for id = 1, 60000 do redis.call('XADD', KEYS[1], id, 'a', 'b') end";
    client.call(&["EVAL", add, "1", "stream"]);
    let mut count_served = || {
        call(&mut client, "XGROUP CREATE stream g 0");
        client.call(&["XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">"]);
        call(&mut other_client, "CONFIG RESETSTAT");
        client.send(&["XGROUP", "DELCONSUMER", "stream", "g", "c"]).expect("sent");
        let stats = "cmdstat_xgroup|delconsumer";
        let mut count_served = 0;
        while !info(&mut other_client, "commandstats", stats).contains("calls=1,") {
            count_served += 1;
            assert_eq!(call(&mut other_client, "SET other key"), "+OK");
        }
        assert_eq!(client.read().expect("a reply"), Reply::Int(60_000));
        assert_eq!(call(&mut client, "XGROUP DESTROY stream g"), ":1");
        count_served
    };
    assert!((0..20).any(|_| count_served() > 1), "other clients were not served");
}

fn commandstats_field(command: &str) -> String {
    format!("cmdstat_{}", command.split(' ').next().unwrap_or_default().to_lowercase())
}

/// The stored result reaches WATCH, blocked clients, keyspace events and the AOF, exactly once and
/// atomically.
#[test]
#[ignore = "slow"]
fn offloaded_write_has_all_side_effects() {
    let (server, mut client) = start(&["--notify-keyspace-events", "KA", "--appendonly", "yes"]);
    let (mut waiter, mut watcher, mut listener) =
        (server.client(), server.client(), server.client());
    call(&mut listener, "SUBSCRIBE __keyspace@0__:to");
    assert_replies(&mut watcher, &[("WATCH to", "+OK"), ("MULTI", "+OK"), ("PING", "+QUEUED")]);
    waiter.send(&["BZPOPMIN", "to", "0"]).expect("sent");
    wait_for_blocked(&mut client, "1");
    assert_replies(
        &mut client,
        &[("EXPIREAT zset 33177117420", ":1"), ("ZUNIONSTORE to 2 zset set", ":60000")],
    );
    assert_eq!(waiter.read().expect("served").to_string(), r#"["to", "m0", "1"]"#);
    assert_eq!(call(&mut watcher, "EXEC"), "*-1");
    for event in ["zunionstore", "zpopmin"] {
        let received = listener.read().expect("an event").to_string();
        assert_eq!(received, format!(r#"["message", "__keyspace@0__:to", "{event}"]"#));
    }
    let after = [
        ("ZCARD to", ":59999"),
        ("EXPIRETIME zset", ":33177117420"),
        ("TTL to", ":-1"),
        ("ZCARD zset", ":60000"),
        ("SINTERSTORE to set nothing", ":0"),
        ("EXISTS to", ":0"),
        ("SUNION set list", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("SUNIONSTORE to set set", ":60000"),
        ("DEBUG LOADAOF", "+OK"),
        ("SCARD to", ":60000"),
        ("ZCARD zset", ":60000"),
    ];
    assert_replies(&mut client, &after);
}

/// A command that visits a small part of a large value is not offloaded. Starting a thread would
/// take a hundred times as long as the command.
#[test]
#[ignore = "slow"]
fn cost_estimate_depends_on_the_elements_visited() {
    let (_server, mut client) = start(&[]);
    let fill = "local many = {} for n = 1, 1000 do many[n] = 'x' end \
        for n = 1, 300 do redis.call('RPUSH', 'list', unpack(many)) end \
        for n = 1, 45000 do \
            redis.call('XADD', 'stream', n, 'a', 'b') \
            redis.call('GEOADD', 'geo', n % 300 / 10, n / 1000, n) \
        end \
        return redis.call('SETBIT', 'bits', 100000000, 1)";
    assert_eq!(client.call(&["EVAL", fill, "0"]), Reply::Int(0));
    let mut is_offloaded = |command: &str| {
        let parked = |client: &mut Client| {
            let line = info(client, "threads", "thread_0");
            line.split(',').find(|field| field.starts_with("parked=")).map(str::to_owned)
        };
        let before = parked(&mut client);
        assert!(!call(&mut client, command).starts_with('-'), "{command}");
        parked(&mut client) != before
    };
    let all = "GEOSEARCH geo FROMMEMBER 7 BYRADIUS 9000 km COUNT 3";
    for (cheap, expensive) in [
        ("GEOSEARCH geo FROMMEMBER 7 BYRADIUS 50 km", all),
        (&format!("{all} ANY"), all),
        ("XRANGE stream 30000 30005", "XRANGE stream 20000 +"),
        ("XREVRANGE stream + 44000", "XREVRANGE stream 25000 -"),
        ("BITCOUNT bits 5 900", "BITCOUNT bits"),
        ("BITPOS bits 0", "BITPOS bits 1"),
        ("LPOS list m5", "LPOS list m5 COUNT 2"),
        ("LPOS list none MAXLEN 100", "LPOS list m5 RANK -1"),
        ("LINSERT list AFTER m5 new", "LINSERT list AFTER none new"),
        ("LPOS list m5 MAXLEN 500000", "LPOS list none MAXLEN 500000"),
        ("SORT list BY nosort LIMIT 0 1", "SORT set BY nosort"),
        ("COPY set zset", "COPY set copy"),
        ("LREM list -2 x", "LREM list 0 new"),
        ("SINTERCARD 2 set set LIMIT 5", "SINTERCARD 2 set set"),
        ("ZINTERCARD 2 set zset LIMIT 5", "ZINTERCARD 2 set zset"),
    ] {
        assert_eq!(
            (is_offloaded(cheap), is_offloaded(expensive)),
            (false, true),
            "{cheap}, {expensive}"
        );
    }
    assert_replies(
        &mut client,
        &[("BITPOS bits 1", ":100000000"), ("ZINTERCARD 2 set zset LIMIT 1500", ":1500")],
    );
}

/// Two transactions and a script that do the same: run an expensive command between two writes.
const TRANSACTIONS: [&[&[&str]]; 3] = [
    &[
        &["MULTI"],
        &["EVAL", "return redis.call('INCRBY', KEYS[1], 1)", "1", "steps"],
        &["SORT", "nothing"],
        &["ZUNIONSTORE", "to", "2", "zset", "set"],
        &["INCR", "steps"],
        &["EXEC"],
    ],
    &[
        &["MULTI"],
        &["INCRBY", "steps", "1"],
        &["ZUNIONSTORE", "to", "2", "zset", "set"],
        &["INCR", "steps"],
        // A shard channel has a slot but is not a key.
        &["SPUBLISH", "channel", "done"],
        &["EXEC"],
    ],
    &[&[
        "EVAL",
        "redis.call('INCRBY', 'steps', 1) redis.call('ZUNIONSTORE', 'to', 2, 'zset', 'set') \
         return redis.call('INCR', 'steps')",
        "4",
        "steps",
        "to",
        "zset",
        "set",
    ]],
];

/// Covers clients on every worker, with keys in the same shards as those of the transaction.
#[test]
#[ignore = "slow"]
fn other_clients_are_served_during_an_expensive_transaction() {
    ["1", "2"].into_iter().for_each(check_served_during_transaction);
}

fn check_served_during_transaction(threads: &str) {
    let (server, mut client) = start(&["--threads", threads]);
    let mut other_clients = [(); 6].map(|()| server.client());
    let mut reader = server.client();
    for transaction in TRANSACTIONS {
        let mut are_served = || {
            call(&mut client, "CONFIG RESETSTAT");
            transaction.iter().for_each(|args| client.send(args).expect("sent"));
            let mut has_run = |name| call(&mut reader, "INFO commandstats").contains(name);
            wait_until("the command starts", || has_run("cmdstat_incrby:"));
            for other_client in &mut other_clients {
                assert_replies(other_client, &[("MSET {to}other 1 {steps}other 1", "+OK")]);
            }
            let is_done = has_run("cmdstat_zunionstore:");
            let steps = reader.call(&["DECRBY", "steps", "2"]);
            assert_eq!(steps, Reply::Int(0), "saw a partial transaction");
            transaction.iter().for_each(|_| drop(client.read().expect("a reply")));
            !is_done
        };
        assert!((0..20).any(|_| are_served()), "{transaction:?}: other clients had to wait");
    }
}

#[test]
#[ignore = "slow"]
fn offloaded_write_in_a_transaction_has_all_side_effects() {
    ["1", "2"].into_iter().for_each(check_side_effects);
}

fn check_side_effects(threads: &str) {
    let (server, mut client) = start(&["--threads", threads, "--appendonly", "yes"]);
    let [waiter, watcher, source_watcher] = &mut [(); 3].map(|()| server.client());
    for transaction in TRANSACTIONS {
        call(&mut client, "DEL to steps");
        assert_replies(watcher, &[("WATCH to", "+OK"), ("MULTI", "+OK")]);
        assert_replies(source_watcher, &[("WATCH zset", "+OK"), ("MULTI", "+OK")]);
        waiter.send(&["BZPOPMIN", "to", "0"]).expect("sent");
        wait_for_blocked(&mut client, "1");
        call(&mut client, "WATCH elsewhere");
        transaction.iter().for_each(|args| drop(client.call(args)));
        assert_eq!(waiter.read().expect("served").to_string(), r#"["to", "m0", "1"]"#);
        assert_eq!([call(watcher, "EXEC"), call(source_watcher, "EXEC")], ["*-1", "[]"]);
        assert_replies(
            &mut client,
            &[("DEBUG LOADAOF", "+OK"), ("ZCARD to", ":59999"), ("INCR steps", ":3")],
        );
    }
}

/// Covers a read on its own, in a transaction and in a script. Other clients are served meanwhile.
/// If a writer waits for the key, the invalidation arrives after the reply.
#[test]
fn offloaded_read_supports_client_tracking() {
    const CARD: &[&str] = &["ZINTERCARD", "2", "zset", "set"];
    const SCRIPT: &str = "return redis.call('ZINTERCARD', 2, KEYS[1], KEYS[2])";
    let (server, mut other) = start(&[]);
    let transactions: [&[&[&str]]; 3] =
        [&[CARD], &[&["MULTI"], CARD, &["EXEC"]], &[&["EVAL", SCRIPT, "2", "zset", "set"]]];
    for transaction in transactions {
        let mut is_served = || {
            let mut client = server.client();
            client.call(&["HELLO", "3"]);
            assert_replies(
                &mut client,
                &[("CLIENT TRACKING ON", "+OK"), ("CONFIG RESETSTAT", "+OK")],
            );
            let (last, first) = transaction.split_last().expect("a command");
            first.iter().for_each(|args| drop(client.call(args)));
            client.send(last).expect("sent");
            wait_until("the command starts", || {
                info(&mut other, "stats", "keyspace_hits").trim() != "0"
            });
            assert_replies(&mut other, &[("SET {set}other 1", "+OK")]);
            let is_done = call(&mut other, "INFO commandstats").contains("cmdstat_zintercard:");
            call(&mut other, "ZINCRBY zset 1 m1");
            assert!(client.read().expect("a reply").to_string().contains(":60000"));
            assert!(
                client.read().expect("a message").to_string().contains(r#""invalidate", ["zset"]"#)
            );
            !is_done
        };
        assert!((0..20).any(|_| is_served()), "{transaction:?}: other clients had to wait");
    }
}

#[test]
#[ignore = "slow"]
fn expensive_command_works_in_transactions_and_scripts() {
    let (server, mut client) = start(&[]);
    let script =
        "return redis.call('SUNIONSTORE', KEYS[1], KEYS[2]) + redis.call('SCARD', KEYS[1])";
    assert_eq!(client.call(&["EVAL", script, "2", "to", "set"]).to_string(), ":120000");
    let commands = [
        ("MULTI", "+OK"),
        ("SUNIONSTORE to set set", "+QUEUED"),
        ("SPOP to 59999", "+QUEUED"),
        ("SCARD to", "+QUEUED"),
    ];
    assert_replies(&mut client, &commands);
    let Reply::Array(replies) = client.call(&["EXEC"]) else { panic!("expected an array") };
    assert_eq!((&replies[0], &replies[2]), (&Reply::Int(60_000), &Reply::Int(1)));
    // A client that disconnects during the command leaves all keys in place.
    server.client().send(&["SUNIONSTORE", "to", "set"]).expect("sent");
    assert_replies(&mut client, &[("SCARD set", ":60000"), ("DBSIZE", ":5")]);
}

/// A pipeline keeps its order, whichever of its commands are offloaded.
#[test]
fn pipelined_replies_keep_their_order() {
    let (server, _) = start(&[]);
    let mut client = server.client();
    for command in ["SCARD set", "SMEMBERS set", "SADD set new", "SMEMBERS set", "PING"] {
        client.send(&command.split(' ').collect::<Vec<_>>()).expect("sent");
    }
    let lengths: Vec<usize> = (0..5)
        .map(|_| match client.read().expect("a reply") {
            Reply::Array(members) => members.len(),
            Reply::Int(number) => number as usize,
            _ => 0,
        })
        .collect();
    assert_eq!(lengths, [ELEMENTS, ELEMENTS, 1, ELEMENTS + 1, 0]);
}

/// A pause takes effect with its reply, even for a write that had already started.
#[test]
fn no_write_commits_after_client_pause_replies() {
    let (server, mut client) = start(&[]);
    let mut other = server.client();
    start_command(&mut client, &mut other, "SUNIONSTORE to set set");
    let pause_reply = call(&mut other, "CLIENT PAUSE 60000 WRITE");
    let size = call(&mut other, "DBSIZE");
    assert_eq!((pause_reply.as_str(), size.as_str()), ("+OK", ":5"));
    call(&mut other, "CLIENT UNPAUSE");
    client.read().expect("a reply");
}

/// Introspection sees the real value of a key that an offloaded command is using. An offloaded read
/// also respects CLIENT NO-TOUCH.
#[test]
fn detached_value_is_not_reported_as_empty() {
    let (server, mut client) = start(&[
        "--maxmemory-policy",
        "allkeys-lfu",
        "--lfu-log-factor",
        "0",
        "--lfu-decay-time",
        "0",
    ]);
    let mut other = server.client();
    start_command(&mut client, &mut other, "HGETALL hash");
    let object = call(&mut other, "DEBUG OBJECT hash");
    assert!(object.contains("encoding:hashtable"), "{object}");
    client.read().expect("a reply");
    let frequency = call(&mut other, "OBJECT FREQ hash");
    call(&mut client, "CLIENT NO-TOUCH ON");
    call(&mut client, "HGETALL hash");
    assert_eq!(call(&mut other, "OBJECT FREQ hash"), frequency);
}

/// A key that is deleted with its slot is not restored when the offloaded read ends.
#[test]
#[ignore = "slow"]
fn flushslot_deletes_a_key_during_an_offloaded_read() {
    let (server, mut client) = start(&["--cluster-enabled", "yes"]);
    let mut other = server.client();
    let slot = call(&mut other, "CLUSTER KEYSLOT hash");
    start_command(&mut client, &mut other, "HGETALL hash");
    call(&mut other, &format!("CLUSTER FLUSHSLOT {}", &slot[1..]));
    client.read().expect("a reply");
    assert_eq!(call(&mut other, "EXISTS hash"), ":0");
}

/// A watched key expires on time, even while its value is detached.
#[test]
fn exec_fails_if_a_watched_key_expires_during_an_offloaded_read() {
    let (server, mut client) = start(&[]);
    let (mut other, mut third) = (server.client(), server.client());
    // Pipelined, so that the key still exists when WATCH runs.
    other.send_raw(b"PEXPIRE set 200\r\nWATCH set\r\nMULTI\r\nPING\r\n").expect("sent");
    (0..4).for_each(|_| drop(other.read().expect("a reply")));
    start_command(&mut client, &mut third, "SUNIONSTORE to set set");
    std::thread::sleep(std::time::Duration::from_millis(200));
    assert_eq!(call(&mut other, "EXEC"), "*-1");
    client.read().expect("a reply");
}

#[test]
fn large_inputs_are_offloaded_in_any_shape() {
    let server = Server::start(&["--threads", "1", "--enable-debug-command", "yes"]);
    let client = &mut server.client();
    let fill = "for k = 1, 1000 do local members = {} for m = 1, 20 do members[m] = k * 20 + m end \
                redis.call('SADD', 's' .. k, unpack(members)) \
                redis.call('SADDEX', 'expired', 'PX', 1, 'MEMBERS', 20, unpack(members)) end";
    call(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    assert_eq!(client.call(&["EVAL", fill, "0"]), Reply::NullBulk);
    wait_until("the members expire", || call(client, "SISMEMBER expired 20020") == ":0");
    let keys = String::from_iter((1..=1000).map(|k| format!(" s{k}")));
    for line in [&format!("SUNIONCARD 1000{keys}"), "SINTERCARD 1 expired", "ZINTERCARD 1 expired"]
    {
        let parked = |client: &mut Client| {
            let threads = call(client, "INFO threads");
            threads.split(',').find(|field| field.starts_with("parked=")).map(str::to_owned)
        };
        let before = parked(client);
        assert!(call(client, line).starts_with(':'));
        assert_ne!(parked(client), before, "{line:.20}");
    }
}
