//! Heavy commands: who goes on beside them, and that all follows from them that follows from others.

use crate::suite_faults::{call, info, play, wait_for_blocked};
use crate::support::{Client, Reply, Server, wait_until};

/// So many that what goes through all of them takes a debug build at least some hundredths of a second.
const ELEMENTS: usize = 60_000;

/// A server whose one thread runs everything that is not heavy, with a collection of each type.
fn start(options: &[&str]) -> (Server, Client) {
    let server =
        Server::start(&[&["--threads", "1", "--enable-debug-command", "yes"], options].concat());
    let mut client = server.client();
    if options.contains(&"--cluster-enabled") {
        call(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383");
        wait_until("the cluster serves", || call(&mut client, "SET a 1") == "+OK");
    }
    for from in (0..ELEMENTS).step_by(1000) {
        let add = |command: &str, key: &str, element: &dyn Fn(usize) -> Vec<String>| {
            let head = [command.to_owned(), key.to_owned()];
            head.into_iter().chain((from..from + 1000).flat_map(element)).collect::<Vec<_>>()
        };
        for words in [
            add("SADD", "set", &|n| vec![format!("m{n}")]),
            add("ZADD", "zset", &|n| vec![n.to_string(), format!("m{n}")]),
            add("HSET", "hash", &|n| vec![format!("m{n}"), n.to_string()]),
            add("RPUSH", "list", &|n| vec![format!("m{n}")]),
        ] {
            assert!(matches!(client.call(&words), Reply::Int(_)));
        }
    }
    (server, client)
}

/// Has a client begin something heavy, as another sees.
fn begin(client: &mut Client, other: &mut Client, line: &str) {
    let words: Vec<&str> = line.split(' ').collect();
    client.send(&words).expect("sent");
    let sign = format!("cmd={} ", words[0].to_lowercase());
    wait_until("it has begun", || call(other, "CLIENT LIST").contains(&sign));
}

/// While the one client waits for its reply, the other is served again and again on the same thread.
#[test]
fn others_are_served_meanwhile() {
    let (server, mut client) = start(&[]);
    let mut neighbour = server.client();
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
        // How often the neighbour has its turn until the command is done.
        let mut turns = |attempt: usize| {
            if attempt > 0 {
                call(&mut neighbour, "COPY zset to REPLACE");
            }
            call(&mut neighbour, "CONFIG RESETSTAT");
            client.send(&command.split(' ').collect::<Vec<_>>()).expect("sent");
            let mut turns = 0;
            while !info(&mut neighbour, "commandstats", &stats_of(command)).contains("calls=1,") {
                turns += 1;
                assert_eq!(call(&mut neighbour, "SET other key"), "+OK");
            }
            client.read().expect("a reply");
            turns
        };
        // On a busy machine it may be the neighbour who comes too late.
        assert!((0..20).any(|attempt| turns(attempt) > 1), "{command}: others had no turns");
    }
}

/// Of a group, which is freed elsewhere, and of a consumer, whose deliveries go one by one.
#[test]
fn others_are_served_while_much_that_is_pending_goes() {
    let server = Server::start(&["--threads", "1"]);
    let (mut client, mut neighbour) = (server.client(), server.client());
    let add = "for id = 1, 60000 do redis.call('XADD', KEYS[1], id, 'a', 'b') end";
    client.call(&["EVAL", add, "1", "stream"]);
    let mut turns = || {
        call(&mut client, "XGROUP CREATE stream g 0");
        client.call(&["XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">"]);
        call(&mut neighbour, "CONFIG RESETSTAT");
        client.send(&["XGROUP", "DELCONSUMER", "stream", "g", "c"]).expect("sent");
        let stats = "cmdstat_xgroup|delconsumer";
        let mut turns = 0;
        while !info(&mut neighbour, "commandstats", stats).contains("calls=1,") {
            turns += 1;
            assert_eq!(call(&mut neighbour, "SET other key"), "+OK");
        }
        assert_eq!(client.read().expect("a reply"), Reply::Int(60_000));
        assert_eq!(call(&mut client, "XGROUP DESTROY stream g"), ":1");
        turns
    };
    assert!((0..20).any(|_| turns() > 1), "others had no turns");
}

fn stats_of(command: &str) -> String {
    format!("cmdstat_{}", command.split(' ').next().unwrap_or_default().to_lowercase())
}

/// What is stored is there for those who watch, wait, listen and follow, once and as a whole.
#[test]
fn all_that_follows_from_a_change_follows() {
    let (server, mut client) = start(&["--notify-keyspace-events", "KA", "--appendonly", "yes"]);
    let (mut waiter, mut watcher, mut listener) =
        (server.client(), server.client(), server.client());
    call(&mut listener, "SUBSCRIBE __keyspace@0__:to");
    play(&mut watcher, &[("WATCH to", "+OK"), ("MULTI", "+OK"), ("PING", "+QUEUED")]);
    waiter.send(&["BZPOPMIN", "to", "0"]).expect("sent");
    wait_for_blocked(&mut client, "1");
    play(
        &mut client,
        &[("EXPIREAT zset 33177117420", ":1"), ("ZUNIONSTORE to 2 zset set", ":60000")],
    );
    assert_eq!(waiter.read().expect("served").to_string(), r#"["to", "m0", "1"]"#);
    assert_eq!(call(&mut watcher, "EXEC"), "*-1");
    for event in ["zunionstore", "zpopmin"] {
        let heard = listener.read().expect("an event").to_string();
        assert_eq!(heard, format!(r#"["message", "__keyspace@0__:to", "{event}"]"#));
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
    play(&mut client, &after);
}

/// What has little to do in a large value is not heavy: a thread for it would take a hundred times as long.
#[test]
fn commands_are_weighed_by_what_they_go_through() {
    let (_server, mut client) = start(&[]);
    let fill = "local many = {} for n = 1, 1000 do many[n] = 'x' end \
        for n = 1, 300 do redis.call('RPUSH', 'list', unpack(many)) end \
        for n = 1, 45000 do \
            redis.call('XADD', 'stream', n, 'a', 'b') \
            redis.call('GEOADD', 'geo', n % 300 / 10, n / 1000, n) \
        end \
        return redis.call('SETBIT', 'bits', 100000000, 1)";
    assert_eq!(client.call(&["EVAL", fill, "0"]), Reply::Int(0));
    let mut is_heavy = |command: &str| {
        let put_aside = |client: &mut Client| {
            let line = info(client, "threads", "thread_0");
            line.split(',').find(|field| field.starts_with("put_aside=")).map(str::to_owned)
        };
        let before = put_aside(&mut client);
        assert!(!call(&mut client, command).starts_with('-'), "{command}");
        put_aside(&mut client) != before
    };
    let all = "GEOSEARCH geo FROMMEMBER 7 BYRADIUS 9000 km COUNT 3";
    for (light, heavy) in [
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
        assert_eq!((is_heavy(light), is_heavy(heavy)), (false, true), "{light}, {heavy}");
    }
    play(
        &mut client,
        &[("BITPOS bits 1", ":100000000"), ("ZINTERCARD 2 set zset LIMIT 1500", ":1500")],
    );
}

/// Transactions and a script that do the same: something heavy between two changes.
const STEPS: [&[&[&str]]; 3] = [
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
        // It has a slot, and is no key.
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

/// On every core, and with keys of the same shards.
#[test]
fn others_are_served_in_the_middle_of_a_transaction_or_script() {
    ["1", "2"].into_iter().for_each(check_served_in_the_middle);
}

fn check_served_in_the_middle(threads: &str) {
    let (server, mut client) = start(&["--threads", threads]);
    let mut neighbours = [(); 6].map(|()| server.client());
    let mut reader = server.client();
    for step in STEPS {
        let mut are_served = || {
            call(&mut client, "CONFIG RESETSTAT");
            step.iter().for_each(|words| client.send(words).expect("sent"));
            let mut has_run = |name| call(&mut reader, "INFO commandstats").contains(name);
            wait_until("it has begun", || has_run("cmdstat_incrby:"));
            for neighbour in &mut neighbours {
                play(neighbour, &[("MSET {to}other 1 {steps}other 1", "+OK")]);
            }
            let is_over = has_run("cmdstat_zunionstore:");
            let steps = reader.call(&["DECRBY", "steps", "2"]);
            assert_eq!(steps, Reply::Int(0), "half of it was seen");
            step.iter().for_each(|_| drop(client.read().expect("a reply")));
            !is_over
        };
        assert!((0..20).any(|_| are_served()), "{step:?}: others had to wait");
    }
}

#[test]
fn all_that_follows_from_a_heavy_part_follows() {
    ["1", "2"].into_iter().for_each(check_what_follows);
}

fn check_what_follows(threads: &str) {
    let (server, mut client) = start(&["--threads", threads, "--appendonly", "yes"]);
    let [waiter, watcher, of_source] = &mut [(); 3].map(|()| server.client());
    for step in STEPS {
        call(&mut client, "DEL to steps");
        play(watcher, &[("WATCH to", "+OK"), ("MULTI", "+OK")]);
        play(of_source, &[("WATCH zset", "+OK"), ("MULTI", "+OK")]);
        waiter.send(&["BZPOPMIN", "to", "0"]).expect("sent");
        wait_for_blocked(&mut client, "1");
        call(&mut client, "WATCH elsewhere");
        step.iter().for_each(|words| drop(client.call(words)));
        assert_eq!(waiter.read().expect("served").to_string(), r#"["to", "m0", "1"]"#);
        assert_eq!([call(watcher, "EXEC"), call(of_source, "EXEC")], ["*-1", "[]"]);
        play(
            &mut client,
            &[("DEBUG LOADAOF", "+OK"), ("ZCARD to", ":59999"), ("INCR steps", ":3")],
        );
    }
}

/// By itself, in a transaction or in a script: others are served, and a writer who waits has the reply invalidated after it.
#[test]
fn a_heavy_read_may_be_cached() {
    const CARD: &[&str] = &["ZINTERCARD", "2", "zset", "set"];
    const SCRIPT: &str = "return redis.call('ZINTERCARD', 2, KEYS[1], KEYS[2])";
    let (server, mut other) = start(&[]);
    let steps: [&[&[&str]]; 3] =
        [&[CARD], &[&["MULTI"], CARD, &["EXEC"]], &[&["EVAL", SCRIPT, "2", "zset", "set"]]];
    for step in steps {
        let mut is_served = || {
            let mut client = server.client();
            client.call(&["HELLO", "3"]);
            play(&mut client, &[("CLIENT TRACKING ON", "+OK"), ("CONFIG RESETSTAT", "+OK")]);
            let (last, first) = step.split_last().expect("a command");
            first.iter().for_each(|words| drop(client.call(words)));
            client.send(last).expect("sent");
            wait_until("it has begun", || info(&mut other, "stats", "keyspace_hits").trim() != "0");
            play(&mut other, &[("SET {set}other 1", "+OK")]);
            let is_over = call(&mut other, "INFO commandstats").contains("cmdstat_zintercard:");
            call(&mut other, "ZINCRBY zset 1 m1");
            assert!(client.read().expect("a reply").to_string().contains(":60000"));
            assert!(
                client.read().expect("a message").to_string().contains(r#""invalidate", ["zset"]"#)
            );
            !is_over
        };
        assert!((0..20).any(|_| is_served()), "{step:?}: others had to wait");
    }
}

#[test]
fn it_is_a_step_of_a_transaction_as_any_other() {
    let (server, mut client) = start(&[]);
    let script =
        "return redis.call('SUNIONSTORE', KEYS[1], KEYS[2]) + redis.call('SCARD', KEYS[1])";
    assert_eq!(client.call(&["EVAL", script, "2", "to", "set"]).to_string(), ":120000");
    let steps = [
        ("MULTI", "+OK"),
        ("SUNIONSTORE to set set", "+QUEUED"),
        ("SPOP to 59999", "+QUEUED"),
        ("SCARD to", "+QUEUED"),
    ];
    play(&mut client, &steps);
    let Reply::Array(replies) = client.call(&["EXEC"]) else { panic!("EXEC gives an array") };
    assert_eq!((&replies[0], &replies[2]), (&Reply::Int(60_000), &Reply::Int(1)));
    // Who hangs up leaves everything in its place.
    server.client().send(&["SUNIONSTORE", "to", "set"]).expect("sent");
    play(&mut client, &[("SCARD set", ":60000"), ("DBSIZE", ":5")]);
}

/// Pipelines keep their order, whatever was heavy.
#[test]
fn replies_come_in_order() {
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

/// A pause holds from its reply on, also for who had begun to write before.
#[test]
fn nothing_is_written_once_a_pause_was_confirmed() {
    let (server, mut client) = start(&[]);
    let mut other = server.client();
    begin(&mut client, &mut other, "SUNIONSTORE to set set");
    let begun = call(&mut other, "CLIENT PAUSE 60000 WRITE");
    let size = call(&mut other, "DBSIZE");
    assert_eq!((begun.as_str(), size.as_str()), ("+OK", ":5"));
    call(&mut other, "CLIENT UNPAUSE");
    client.read().expect("a reply");
}

/// Who asks about a key sees its value, and no trace of where that was; who does not want to leave traces does not.
#[test]
fn a_value_that_is_away_is_not_taken_for_an_empty_one() {
    let (server, mut client) =
        start(&["--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0"]);
    let mut other = server.client();
    begin(&mut client, &mut other, "HGETALL hash");
    let object = call(&mut other, "DEBUG OBJECT hash");
    assert!(object.contains("encoding:hashtable"), "{object}");
    client.read().expect("a reply");
    let frequency = call(&mut other, "OBJECT FREQ hash");
    call(&mut client, "CLIENT NO-TOUCH ON");
    call(&mut client, "HGETALL hash");
    assert_eq!(call(&mut other, "OBJECT FREQ hash"), frequency);
}

/// What is dropped with its slot does not come back from who reads it.
#[test]
fn a_slot_is_emptied_beside_who_reads_its_keys() {
    let (server, mut client) = start(&["--cluster-enabled", "yes"]);
    let mut other = server.client();
    let slot = call(&mut other, "CLUSTER KEYSLOT hash");
    begin(&mut client, &mut other, "HGETALL hash");
    call(&mut other, &format!("CLUSTER FLUSHSLOT {}", &slot[1..]));
    client.read().expect("a reply");
    assert_eq!(call(&mut other, "EXISTS hash"), ":0");
}

/// A watched key expires in its time, whoever has its value.
#[test]
fn a_transaction_fails_if_a_watched_key_expired_while_it_was_read() {
    let (server, mut client) = start(&[]);
    let (mut other, mut third) = (server.client(), server.client());
    // In one piece: it is still there when it is watched.
    other.send_raw(b"PEXPIRE set 200\r\nWATCH set\r\nMULTI\r\nPING\r\n").expect("sent");
    (0..4).for_each(|_| drop(other.read().expect("a reply")));
    begin(&mut client, &mut third, "SUNIONSTORE to set set");
    std::thread::sleep(std::time::Duration::from_millis(200));
    assert_eq!(call(&mut other, "EXEC"), "*-1");
    client.read().expect("a reply");
}
