//! Data safety and resource limits of atomic slot migration, including that of Redis 8.8.

use std::io::Write;
use std::path::PathBuf;

use rustix::process::Signal;

use crate::cluster::nodes::{call_node, form_cluster, node_text, wait_for_cluster};
use crate::support::{Client, Reply, Server, encode, wait_until};

/// The slot of the hash tag `{b}`. The first of two nodes serves it.
pub(crate) const SLOT: u16 = 3300;

pub(crate) const OPTIONS: &[&str] = &[
    "--cluster-enabled",
    "yes",
    "--cluster-node-timeout",
    "60000",
    "--cluster-manual-failover-timeout",
    "60000",
    "--cluster-databases",
    "2",
    "--repl-diskless-sync-delay",
    "0",
    "--enable-debug-command",
    "yes",
];

pub(crate) fn start_two_nodes() -> [Server; 2] {
    let nodes = [Server::start(OPTIONS), Server::start(OPTIONS)];
    form_cluster(&nodes.each_ref());
    nodes
}

pub(crate) fn replica_of(primary: &Server, options: &[&str]) -> Server {
    let replica = Server::start(options);
    ok(&replica, &format!("CLUSTER MEET 127.0.0.1 {}", primary.port));
    let command = format!("CLUSTER REPLICATE {}", node_text(primary, "CLUSTER MYID"));
    wait_for_cluster("the primary is known", &[&replica], || {
        call_node(&replica, &command) == "+OK"
    });
    wait_for_cluster("the replica is online", &[primary, &replica], || {
        node_text(primary, "INFO replication").contains("state=online")
            && node_text(&replica, "INFO replication").contains("master_link_status:up")
            && node_text(primary, "CLUSTER NODES").contains(" slave ")
    });
    replica
}

#[track_caller]
pub(crate) fn ok(node: &Server, line: &str) {
    assert_eq!(call_node(node, line), "+OK", "{line}");
}

#[track_caller]
pub(crate) fn run(client: &mut Client, line: &str) -> String {
    let reply = client.call(&line.split(' ').collect::<Vec<_>>());
    assert!(!matches!(reply, Reply::Error(_)), "{line:.80}: {reply}");
    reply.to_string()
}

pub(crate) fn info(node: &Server, field: &str) -> u64 {
    let page = node_text(node, "INFO everything");
    let value = page.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{field} in {page}"))
}

pub(crate) fn keys_in_slot(node: &Server) -> String {
    call_node(node, &format!("CLUSTER COUNTKEYSINSLOT {SLOT}"))
}

pub(crate) fn rewrite_aof(node: &Server) {
    run(&mut node.client(), "BGREWRITEAOF");
    wait_until("the rewrite ends", || {
        info(node, "aof_rewrite_scheduled") + info(node, "aof_rewrite_in_progress") == 0
    });
    assert!(node_text(node, "INFO persistence").contains("aof_last_bgrewrite_status:ok"));
}

pub(crate) fn migrate(source: &Server, target: &Server) {
    let id = node_text(target, "CLUSTER MYID");
    ok(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id}"));
}

/// Returns the node's most recent migration.
pub(crate) fn last_migration(node: &Server) -> String {
    match node.client().call(&["CLUSTER", "GETSLOTMIGRATIONS"]) {
        Reply::Array(all) => all.first().map(Reply::to_string).unwrap_or_default(),
        other => panic!("{other}"),
    }
}

#[track_caller]
pub(crate) fn await_state(node: &Server, state: &str) {
    wait_for_cluster(state, &[node], || {
        last_migration(node).contains(&format!("\"state\", \"{state}\""))
    });
}

#[test]
fn import_from_tsubame_accepts_a_json_write_that_has_another_result_in_redis() {
    let [source, target] = &start_two_nodes();
    ok(source, "JSON.SET {b}number $ 2");
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    migrate(source, target);
    await_state(source, "waiting-to-pause");
    run(&mut source.client(), "JSON.NUMPOWBY {b}number $ -1");
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(target, "success");
    assert_eq!(call_node(target, "JSON.GET {b}number"), r#""0.5""#);
}

#[test]
fn slots_move_only_after_the_target_replica_has_them() {
    let [source, target] = &start_two_nodes();
    let replica = &replica_of(target, OPTIONS);
    ok(target, "CONFIG SET cluster-manual-failover-timeout 200");
    let start_migration = || {
        ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        migrate(source, target);
        await_state(source, "waiting-to-pause");
    };
    let expect_failure = || {
        ok(source, "SET {b}key value");
        ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
        await_state(target, "failed");
        await_state(source, "failed");
        assert!(last_migration(target).contains("replicas to acknowledge"));
        assert_eq!(call_node(source, "GET {b}key"), "\"value\"");
    };
    // A replica that is connected but does not acknowledge.
    start_migration();
    replica.while_stopped(expect_failure);
    // A replica that has lost its link can still be elected.
    start_migration();
    ok(replica, "CONFIG SET primaryauth wrong");
    assert_eq!(call_node(replica, "CLIENT KILL TYPE master"), ":1");
    expect_failure();

    assert_eq!(replica.client().call(&["CONFIG", "SET", "primaryauth", ""]).to_string(), "+OK");
    ok(target, "CONFIG SET cluster-manual-failover-timeout 60000");
    migrate(source, target);
    await_state(source, "success");
    assert_eq!(keys_in_slot(replica), ":1");
}

/// Regression test: the replica kept the import open, and would have dropped the slot after a
/// promotion.
#[test]
#[ignore = "slow"]
fn target_restart_ends_the_import_on_its_replica() {
    let as_commands = &["--appendonly", "yes", "--aof-use-rdb-preamble", "no"][..];
    for persistence in [&["--appendonly", "yes"], &["--save", "3600 1"], as_commands] {
        let options = [OPTIONS, persistence].concat();
        let (source, mut target) = (Server::start(OPTIONS), Server::start(&options));
        form_cluster(&[&source, &target]);
        let replica = &replica_of(&target, OPTIONS);
        ok(&source, "SET {b}key value");
        ok(&source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        migrate(&source, &target);
        await_state(&source, "waiting-to-pause");
        await_state(replica, "occurring-on-primary");
        if persistence == as_commands {
            rewrite_aof(&target);
        }
        target.restart(&options);
        wait_for_cluster("the import has ended", &[&target, replica], || {
            !call_node(replica, "CLUSTER GETSLOTMIGRATIONS").contains("occurring-on-primary")
        });
        assert_eq!(call_node(&source, "GET {b}key"), "\"value\"");
    }
}

/// Regression test: the keys were deleted before the log was enabled, so they stayed in the AOF and
/// on the replica.
#[test]
fn slot_that_is_lost_while_loading_is_deleted_through_the_log() {
    let options = [OPTIONS, &["--appendonly", "yes"]].concat();
    let (mut source, target) = (Server::start(&options), Server::start(OPTIONS));
    form_cluster(&[&source, &target]);
    ok(&source, "SET {b}key value");
    rewrite_aof(&source);
    let [source_id, target_id] = [&source, &target].map(|node| node_text(node, "CLUSTER MYID"));
    source.signal(Signal::TERM);
    wait_until("the source exits", || source.has_exited());
    ok(&target, &format!("CLUSTER SETSLOT {SLOT} IMPORTING {source_id}"));
    ok(&target, &format!("CLUSTER SETSLOT {SLOT} NODE {target_id}"));
    // The source hears of the new owner while it replays these commands.
    append_to_aof(&source, &vec![&["SET", "{f}key", "value"][..]; 100_000]);
    source.start_again(&options);
    wait_until("the deletion is in the AOF", || {
        let aof = std::fs::read(newest_incremental_aof(&source)).expect("the AOF exists");
        aof.windows(6).any(|bytes| bytes == b"UNLINK")
    });
}

/// Regression test: the command itself was logged. Its replay reset the node again, or failed and
/// so brought the deleted keys back.
#[test]
fn replica_that_leaves_its_shard_logs_only_the_deletion_of_its_keys() {
    let options = [OPTIONS, &["--appendonly", "yes"]].concat();
    let primary = Server::start(OPTIONS);
    form_cluster(&[&primary]);
    ok(&primary, "SET {b}key value");
    for command in ["CLUSTER RESET HARD", "CLUSTER REPLICATE NO ONE"] {
        let mut node = replica_of(&primary, &options);
        ok(&node, command);
        let id = node_text(&node, "CLUSTER MYID");
        node.restart(&options);
        assert_eq!(call_node(&node, "DBSIZE"), ":0", "{command}");
        let aof = std::fs::read(newest_incremental_aof(&node)).expect("the AOF exists");
        assert!(!String::from_utf8_lossy(&aof).contains("CLUSTER"), "{command}");
        // An AOF of Valkey contains the command.
        node.kill();
        append_to_aof(&node, &[&["SET", "{b}key", "old"], &Vec::from_iter(command.split(' '))]);
        node.start_again(&options);
        assert_eq!(call_node(&node, "DBSIZE"), ":0", "{command}");
        assert_eq!(node_text(&node, "CLUSTER MYID"), id);
    }
}

/// Regression test: the target claimed slots whose keys had arrived after its final snapshot point.
#[test]
fn target_that_is_shutting_down_takes_no_slots() {
    let options = [OPTIONS, &["--save", "3600 1"]].concat();
    let (source, mut target) = (Server::start(OPTIONS), Server::start(&options));
    form_cluster(&[&source, &target]);
    ok(&source, "SET {b}key value");
    ok(&target, "SET {a}key value");
    ok(&target, "CONFIG SET rdb-key-save-delay 2000000");
    target.client().send(&["SHUTDOWN"]).expect("the target runs");
    wait_until("the final save runs", || target.log().contains("Saving the final RDB snapshot"));
    migrate(&source, &target);
    wait_until("the target exits", || target.has_exited());
    await_state(&source, "failed");
    assert_eq!(call_node(&source, "GET {b}key"), "\"value\"");
}

#[test]
fn import_fails_on_a_command_that_it_cannot_apply() {
    let [source, target] = &start_two_nodes();
    let id = node_text(source, "CLUSTER MYID");
    let commands = ["NOSUCH.SET {b}doc $ 1", "LPUSH {b}text x", "SET {b}key", "SELECT 2"];
    for (number, command) in commands.iter().enumerate() {
        let mut link = target.client();
        let job = format!("SOURCE {id} NAME {number:040} SLOTSRANGE {SLOT} {SLOT}");
        run(&mut link, &format!("CLUSTER SYNCSLOTS ESTABLISH {job}"));
        for line in ["CLUSTER SYNCSLOTS ACK", "SET {b}text 1", command] {
            link.send(&line.split(' ').collect::<Vec<_>>()).expect("the link is open");
        }
        await_state(target, "failed");
        assert!(last_migration(target).contains("Unable to apply a command"), "{command}");
        assert_eq!(keys_in_slot(target), ":0");
        assert_eq!(call_node(source, "GET {b}text"), "$-1");
    }
}

#[test]
fn flushing_the_slot_on_either_side_fails_its_migration() {
    let [source, target] = &start_two_nodes();
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    for node in [source, target] {
        ok(source, "SET {b}key value");
        migrate(source, target);
        await_state(source, "waiting-to-pause");
        ok(node, &format!("CLUSTER FLUSHSLOT {SLOT}"));
        await_state(source, "failed");
        await_state(target, "failed");
        assert!(last_migration(node).contains("Data was flushed"));
    }
}

#[test]
fn granted_migration_cannot_be_cancelled() {
    let [source, target] = &start_two_nodes();
    ok(target, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    migrate(source, target);
    await_state(source, "failover-granted");
    // It is too late to cancel: the target may own the slot already.
    ok(source, "CLUSTER CANCELSLOTMIGRATIONS");
    assert!(last_migration(source).contains("failover-granted"));
    ok(target, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    await_state(source, "success");
}

/// Writes 1,000 strings of 16 kB.
fn fill_slot(client: &mut Client) {
    for n in 0..1000 {
        client.send(&["SETRANGE", &format!("{{b}}:{n}"), "16000", "x"]).expect("connected");
    }
    (0..1000).for_each(|_| assert_eq!(client.read().expect("a reply").to_string(), ":16001"));
}

/// Starts a migration whose target takes no data, and waits until the source's queue is full.
fn stall_migration(source: &Server, target: &Server) {
    ok(source, "CONFIG SET rdb-key-save-delay 100000000");
    migrate(source, target);
    wait_for_cluster("the queue is full", &[source], || {
        info(source, "mem_not_counted_for_evict") >= 1 << 20
    });
}

/// Sends `command` with `count` elements, in which `#` stands for the element's number.
pub(crate) fn add(client: &mut Client, command: &str, element: &str, count: usize) {
    let elements: Vec<_> = (0..count).map(|n| element.replace('#', &n.to_string())).collect();
    run(client, &format!("{command} {}", elements.join(" ")));
}

#[test]
fn slot_is_streamed_while_its_keys_change() {
    let [source, target] = &start_two_nodes();
    let replica = &replica_of(source, OPTIONS);
    let client = &mut source.client();
    fill_slot(client);
    // The snapshot iterator reaches the second database only after the first one.
    run(client, "SELECT 1");
    for key in ["set", "renamed", "deleted", "untouched"] {
        add(client, &format!("SADD {{b}}{key}"), "m#", 1500);
    }
    add(client, "ZADD {b}zset", "#.5 m#", 1500);
    add(client, "HSET {b}hash", "f# #", 1500);
    add(client, "RPUSH {b}list", &format!("# {}#", "x".repeat(100)), 1500);
    run(client, "HPEXPIREAT {b}hash 9999999999999 FIELDS 2 f1 f2");
    run(client, "SETRANGE {b}long 400000 x");
    for id in 1..=150 {
        run(client, &format!("XADD {{b}}stream {id}-1 field {}", "v".repeat(1000)));
    }
    run(client, "XGROUP CREATE {b}stream group 0");
    run(client, "XREADGROUP GROUP group alice COUNT 5 STREAMS {b}stream >");
    run(client, "XREADGROUP GROUP group bob COUNT 5 STREAMS {b}stream >");
    run(client, "PEXPIREAT {b}long 99999999999999");
    run(client, "PEXPIREAT {b}untouched 99999999999999");
    assert_eq!(run(client, "WAIT 1 0"), ":1");

    let before = info(source, "used_memory");
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    stall_migration(source, target);
    let growth = info(source, "used_memory").saturating_sub(before);
    assert!(growth < 4 << 20, "{growth} bytes for a slot of 16 MB");
    for line in [
        "SREM {b}set m1 m2",
        "SADD {b}set new",
        "RENAME {b}renamed {b}new-name",
        "DEL {b}deleted",
        "ZINCRBY {b}zset 7 m3",
        "HINCRBY {b}hash f3 1",
        "HDEL {b}hash f1",
        "LPOP {b}list 10",
        "RPUSH {b}list last",
        "APPEND {b}long y",
        "XACK {b}stream group 1-1",
        "XADD {b}stream 200-1 a b",
        "INCR {b}counter",
    ] {
        run(client, line);
    }
    let plain = &mut source.client();
    (0..50).for_each(|n| _ = run(plain, &format!("APPEND {{b}}:{n} x")));
    let contents = |node: &Server| {
        let client = &mut node.client();
        run(client, "SELECT 1");
        let pending = run(client, "XPENDING {b}stream group");
        let expiry = run(client, "HPEXPIRETIME {b}hash FIELDS 2 f2 f3");
        [call_node(node, "DEBUG DIGEST"), pending, expiry, run(client, "PEXPIRETIME {b}long")]
    };
    let expected = contents(source);
    let freed = info(source, "lazyfreed_objects");
    ok(source, "CONFIG SET rdb-key-save-delay 0");
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(source, "success");
    assert_eq!(contents(target), expected);

    wait_for_cluster("the keys are dropped", &[source, replica], || {
        [source, replica].iter().all(|node| !node_text(node, "INFO keyspace").contains("keys="))
            && keys_in_slot(replica) == ":0"
            && info(source, "lazyfree_pending_objects") == 0
    });
    let dropped_at_once = info(source, "lazyfreed_objects") - freed;
    assert!(dropped_at_once < 300, "{dropped_at_once} keys were dropped in one step");
}

#[test]
fn buffer_limit_fails_a_stalled_migration_and_snapshots_still_work() {
    let [source, target] = &start_two_nodes();
    let client = &mut source.client();
    fill_slot(client);
    run(client, "SET {f}other-slot 1");
    run(client, "CONFIG SET repl-backlog-size 1mb");
    let limit = ["CONFIG", "SET", "client-output-buffer-limit", "replica 4mb 0 0"];
    assert_eq!(client.call(&limit).to_string(), "+OK");
    stall_migration(source, target);
    // Each of these writes copies the old value first.
    (0..600).for_each(|n| _ = run(client, &format!("APPEND {{b}}:{n} x")));
    await_state(source, "failed");
    assert!(last_migration(source).contains("client-output-buffer-limit"));

    ok(source, "CONFIG SET rdb-key-save-delay 0");
    run(client, "SET {b}new 1");
    let digest = call_node(source, "DEBUG DIGEST");
    ok(source, "DEBUG RELOAD");
    assert_eq!(call_node(source, "DEBUG DIGEST"), digest);
}

#[test]
fn overwrites_during_a_stalled_migration_evict_nothing() {
    let [source, target] = start_two_nodes();
    let client = &mut source.client();
    let overwrite = |client: &mut Client, text: &str| {
        let value = text.repeat(100_000);
        (0..100)
            .for_each(|index| _ = client.call(&["ARSET", "{b}array", &index.to_string(), &value]));
    };
    overwrite(client, "a");
    let max = info(&source, "used_memory") + (3 << 20);
    ok(&source, &format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {max}"));
    stall_migration(&source, &target);
    ["b", "c"].into_iter().for_each(|text| overwrite(client, text));
    assert_eq!(info(&source, "evicted_keys"), 0);
}

fn newest_incremental_aof(node: &Server) -> PathBuf {
    let files =
        std::fs::read_dir(node.dir().join("appendonlydir")).expect("the AOF directory exists");
    let paths = files.map(|file| file.expect("readable").path());
    let is_incremental = |path: &PathBuf| path.to_string_lossy().ends_with(".incr.aof");
    paths.filter(is_incremental).max().expect("an incremental file")
}

/// Appends commands to the newest incremental AOF of a stopped server.
fn append_to_aof(node: &Server, commands: &[&[&str]]) {
    let mut bytes = Vec::new();
    commands.iter().for_each(|args| encode(&mut bytes, args));
    let file = std::fs::File::options().append(true).open(newest_incremental_aof(node));
    file.expect("writable").write_all(&bytes).expect("written");
}

/// The records are those that Redis 8.8 writes. The test feeds them to the replica through its
/// files, but the same code applies them from the replication stream.
#[test]
fn replica_applies_redis_slot_migration_records() {
    let [source, mut primary] = start_two_nodes();
    let with_aof = [OPTIONS, &["--appendonly", "yes"]].concat();
    let mut replica = replica_of(&primary, OPTIONS);
    let [from, to] = [&source, &primary].map(|node| node_text(node, "CLUSTER MYID"));
    wait_for_cluster("the source is known", &[&replica], || {
        node_text(&replica, "CLUSTER INFO").contains("cluster_slots_assigned:16384")
    });
    ok(&replica, "CLUSTER SAVECONFIG");
    primary.kill();
    let task = |state: &str| format!("{:040}:{from}:{to}:import:{state}:10-20 {SLOT}-{SLOT}", 7);
    let visible_and_stored = |node: &Server| [call_node(node, "DBSIZE"), keys_in_slot(node)];

    // A snapshot that was taken during an import.
    replica.kill();
    let record = task("accumulate-buffer");
    let length = (0x4000 | record.len() as u16).to_be_bytes();
    let head = b"REDIS0011\xfa\x10cluster-asm-task";
    let keys = b"\xfe\0\0\x04{b}1\x01x\xff\0\0\0\0\0\0\0\0";
    let snapshot = [&head[..], &length, record.as_bytes(), keys].concat();
    std::fs::write(replica.dir().join("dump.rdb"), snapshot).expect("written");
    replica.start_again(OPTIONS);
    assert_eq!(visible_and_stored(&replica), [":0", ":1"]);
    ok(&replica, "CONFIG SET appendonly yes");
    wait_for_cluster("the AOF is written", &[&replica], || {
        info(&replica, "aof_rewrites") > 0 && info(&replica, "aof_rewrite_in_progress") == 0
    });

    let [connecting, failed] = ["connecting", "failed"].map(task);
    let conf = |record| ["CLUSTER", "SYNCSLOTS", "CONF", "ASM-TASK", record];
    let mut replay = |commands: &[&[&str]]| {
        replica.kill();
        append_to_aof(&replica, commands);
        replica.start_again(&with_aof);
        visible_and_stored(&replica)
    };
    // The import fails and is retried under the same name.
    let retry: &[&[&str]] = &[
        &conf(&failed),
        &["TRIMSLOTS", "RANGES", "2", "10", "20", "3300", "3300"],
        &conf(&connecting),
        &["CLUSTER", "SYNCSLOTS", "CONF", "SLOT-INFO", "3300:2:0"],
        &["SET", "{b}2", "x"],
        // The payload has no checksum.
        &["RESTORE", "{b}3", "0", "\0\x01x\x0e\0\0\0\0\0\0\0\0\0", "ABSTTL"],
    ];
    assert_eq!(replay(retry), [":0", ":2"]);
    // The primary dies before it deletes the keys of the second attempt.
    assert_eq!(replay(&[&conf(&failed)]), [":0", ":0"]);
    ok(&replica, "CLUSTER FAILOVER TAKEOVER");
    wait_for_cluster("the keys are dropped", &[&replica], || {
        call_node(&replica, "DEBUG DIGEST") == format!("+{:040}", 0)
    });
}

#[test]
fn replica_redirects_reads_until_it_has_applied_the_import_of_a_slot() {
    let [mut primary, other] = start_two_nodes();
    let mut replica = replica_of(&primary, OPTIONS);
    let [from, to] = [&other, &primary].map(|node| node_text(node, "CLUSTER MYID"));
    let wait_until_up = |node: &Server| {
        let is_up = || node_text(node, "CLUSTER INFO").contains("cluster_state:ok");
        wait_for_cluster("the cluster is up", &[node], is_up);
    };
    wait_until_up(&replica);
    ok(&replica, "CLUSTER SAVECONFIG");
    primary.kill();
    replica.kill();
    let record = format!("{:040}:{from}:{to}:import:accumulate-buffer:{SLOT}-{SLOT}", 7);
    let length = (0x4000 | record.len() as u16).to_be_bytes();
    let (head, keys) =
        (b"REDIS0011\xfa\x10cluster-asm-task", b"\xfe\0\0\x04{b}1\x01x\xff\0\0\0\0\0\0\0\0");
    let snapshot = [&head[..], &length, record.as_bytes(), keys].concat();
    std::fs::write(replica.dir().join("dump.rdb"), snapshot).expect("written");
    replica.start_again(&[OPTIONS, &["--cluster-node-timeout", "600000"]].concat());
    wait_until_up(&replica);
    let client = &mut replica.client();
    assert_eq!([run(client, "READONLY"), run(client, "GET {f}1")], ["+OK", "$-1"]);
    assert_eq!(
        client.call(&["MGET", "{b}1", "{b}2"]).to_string(),
        format!("-MOVED {SLOT} 127.0.0.1:{}", primary.port)
    );
}

#[test]
fn standalone_server_replays_trimslots() {
    let options = ["--appendonly", "yes"];
    let mut server = Server::start(&options);
    ok(&server, "MSET {b}1 x {c}1 x");
    assert!(
        call_node(&server, "TRIMSLOTS RANGES 1 3300 3300").contains("cluster support disabled")
    );
    server.restart(&options);
    server.kill();
    append_to_aof(&server, &[&["TRIMSLOTS", "RANGES", "1", "3300", "3300"]]);
    server.start_again(&options);
    assert_eq!(call_node(&server, "KEYS *"), "[\"{c}1\"]");
}

#[test]
fn trimslots_deletes_only_slots_of_other_nodes() {
    let [node, _other] = &start_two_nodes();
    ok(node, "DEBUG POPULATE 3 {a}");
    for (arguments, error) in [
        ("RANGES 1 3300 3300", "the slot 3300 is served by this node"),
        ("RANGES 2 16000 16001", "invalid number of ranges"),
        ("RANGE 1 16000 16001", "missing ranges argument"),
        ("RANGES 2 16001 16005 16003 16007", "Slot 16003 specified multiple times"),
    ] {
        assert_eq!(call_node(node, &format!("TRIMSLOTS {arguments}")), format!("-ERR {error}"));
    }
    assert_eq!(call_node(node, "DBSIZE"), ":3");
    ok(node, "TRIMSLOTS RANGES 1 15495 15495");
    assert_eq!(call_node(node, "DBSIZE"), ":0");
}
