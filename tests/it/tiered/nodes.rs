//! Long lists and streams move to the device node by node. See `docs/internals/tiered-nodes.md`.

use std::ops::Range;
use std::time::Duration;

use super::restart::{AOF, starts_from_checkpoint, stop};
use super::{
    TWO_WORKERS, assert_bounded, assert_bounded_after_load, assert_peak_below, call, fill,
    for_each_key, growth, info, limited_options, read, run_all, send_all, set_faults,
    start_demoting_all, start_limited, wait_for_info,
};
use crate::cluster::nodes::{form_cluster, node_text};
use crate::migration::slots::{self, SLOT, await_state, ok};
use crate::replication::links::{replicaof, wait_for};
use crate::support::{Reply, Server, wait_until};

const LIST: &str = "{b}list";
const STREAM: &str = "{b}stream";

/// The list and the stream together take about four times `maxmemory`.
const ELEMENTS: usize = 6000;
const SMALL_NODES: &[&str] = &["--list-max-listpack-size", "2", "--stream-node-max-entries", "2"];

fn element(number: usize) -> String {
    format!("{number:09}.").repeat(200)
}

fn append(server: &Server, numbers: Range<usize>) {
    let client = &mut server.client();
    let push = |number| vec!["RPUSH".into(), LIST.into(), element(number)];
    let add = |number: usize| {
        ["XADD", STREAM, &(number + 1).to_string(), "f", &element(number)].map(String::from).into()
    };
    let replies = [for_each_key(client, numbers.clone(), push), for_each_key(client, numbers, add)];
    assert_eq!(replies.iter().flatten().find(|reply| matches!(reply, Reply::Error(_))), None);
}

/// Checks the lengths, and elements from all parts of both values.
#[track_caller]
fn assert_elements(server: &Server, numbers: Range<usize>) {
    let client = &mut server.client();
    for line in [format!("LLEN {LIST}"), format!("XLEN {STREAM}")] {
        assert_eq!(call(client, &line), format!(":{}", numbers.len()));
    }
    for (index, number) in numbers.enumerate().step_by(37) {
        let (id, text) = (number + 1, element(number));
        assert!(call(client, &format!("LINDEX {LIST} {index}")).contains(&text), "{number}");
        assert!(call(client, &format!("XRANGE {STREAM} {id} {id}")).contains(&text), "{number}");
    }
}

fn digest(server: &Server) -> String {
    call(&mut server.client(), "DEBUG DIGEST")
}

/// Starts a server on which a list and a stream of 20 short elements have ten cold nodes each.
fn start_with_cold_nodes() -> Server {
    let server = start_demoting_all(SMALL_NODES);
    let client = &mut server.client();
    for number in 1..=20 {
        run_all(client, &[&format!("RPUSH list e{number}"), &format!("XADD stream {number} f v")]);
    }
    run_all(client, &["XGROUP CREATE stream group 0"]);
    assert_eq!(info(&server, "tiered_stored_nodes"), 20);
    server
}

#[test]
#[ignore = "slow"]
fn queues_larger_than_memory_are_consumed_in_order_without_blocking_reads() {
    // The device holds the values only once, so the second round reuses its blocks.
    let server = start_limited("40mb", TWO_WORKERS);
    let client = &mut server.client();
    run_all(client, &[&format!("XGROUP CREATE {STREAM} group 0 MKSTREAM")]);
    append(&server, 0..ELEMENTS);
    for start in (0..ELEMENTS).step_by(500) {
        for first in (start..start + 500).step_by(50) {
            let popped = call(client, &format!("BLMPOP 0 1 {LIST} LEFT COUNT 50"));
            let line =
                format!("XREADGROUP GROUP group c COUNT 50 BLOCK 0 NOACK STREAMS {STREAM} >");
            let delivered = call(client, &line);
            for text in [first, first + 49].map(element) {
                assert!(popped.contains(&text) && delivered.contains(&text), "{first}");
            }
        }
        run_all(client, &[&format!("XTRIM {STREAM} MINID {}", start + 501)]);
        append(&server, ELEMENTS + start..ELEMENTS + start + 500);
    }
    assert_elements(&server, ELEMENTS..2 * ELEMENTS);
    assert_eq!(info(&server, "tiered_blocking_reads"), 0);
    assert_bounded(&server);
    ok(&server, "FLUSHALL");
    wait_for_info(&server, "tiered_used_bytes", "0");
    assert_eq!(info(&server, "tiered_stored_nodes"), 0);
}

#[test]
#[ignore = "slow"]
fn defragmentation_moves_the_nodes_of_renamed_and_copied_values() {
    let server = start_limited("32mb", &[]);
    let client = &mut server.client();
    append(&server, 0..3000);
    // This turns half of the records in each block into garbage.
    let set = |at: usize| vec!["LSET".into(), LIST.into(), at.to_string(), element(0)];
    let delete = |id: usize| vec!["XDEL".into(), STREAM.into(), id.to_string()];
    for_each_key(client, (0..3000).step_by(8), set);
    for_each_key(client, (1..3000).step_by(4), delete);
    let value_digests = |client: &mut _, keys| call(client, &format!("DEBUG DIGEST-VALUE {keys}"));
    let expected = value_digests(client, format!("{LIST} {STREAM}"));
    let lines = [format!("RENAME {LIST} a"), format!("COPY {STREAM} b"), format!("DEL {STREAM}")];
    let move_keys = || lines.iter().for_each(|line| run_all(client, &[line]));
    assert_eq!(growth(&server, ["tiered_reads"], move_keys), [0]);
    fill(&server, "key", 0..2500, 0);
    let moved_bytes = info(&server, "tiered_defrag_bytes");
    assert!(moved_bytes > 1 << 20, "{moved_bytes}");
    assert_eq!(value_digests(client, "a b".into()), expected);
}

#[test]
fn lists_below_the_size_limit_move_as_a_whole_after_a_load() {
    // The limit is 256 KiB for this device. Each list has 17 nodes.
    let options = limited_options("256mb", &[]);
    let mut server = Server::start(&options);
    let push = |list| [vec!["RPUSH".into(), format!("l{list}")], vec![element(list); 68]].concat();
    for_each_key(&mut server.client(), 0..100, push);
    run_all(&mut server.client(), &["SAVE"]);
    server.restart(&options);
    // The load does not wait for the demotion of its last batches.
    wait_until("most lists are cold", || info(&server, "tiered_cold_keys") > 50);
    assert_eq!(info(&server, "tiered_stored_nodes"), 0);
}

#[test]
fn ends_of_idle_lists_leave_memory() {
    // The limit is 32 KiB for this device. The ends of all lists take more than `maxmemory`.
    let server = start_limited("32mb", &[]);
    let push = |list| [vec!["RPUSH".into(), format!("l{list}")], vec![element(list); 24]].concat();
    let replies = for_each_key(&mut server.client(), 0..300, push);
    assert!(replies.iter().all(|reply| reply.to_string() == ":24"));
    assert_eq!(call(&mut server.client(), "RPUSH l0 x"), ":25");
}

#[test]
#[ignore = "slow"]
fn eviction_from_a_full_device_waits_for_the_snapshot_of_evicted_lists() {
    let server =
        start_limited("32mb", &["--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru"]);
    let (client, writer) = (&mut server.client(), &mut server.client());
    let push = |list| [vec!["RPUSH".into(), format!("l{list}")], vec![element(list); 200]].concat();
    let mut lists = 0..;
    let mut push_list = || writer.call(&push(lists.next().expect("a number")));
    while info(&server, "evicted_keys") == 0 {
        push_list();
    }
    run_all(client, &["CONFIG SET rdb-key-save-delay 10000000", "BGSAVE"]);
    let [evicted] = growth(&server, ["evicted_keys"], || {
        std::thread::scope(|scope| {
            scope.spawn(|| (0..10).for_each(|_| _ = push_list()));
            // Eviction frees no space on the device during this time.
            std::thread::sleep(Duration::from_secs(1));
            run_all(client, &["CONFIG SET rdb-key-save-delay 0"]);
        });
    });
    assert!(evicted < 35, "{evicted}");
}

#[test]
fn commands_read_only_the_nodes_that_they_need() {
    let server = start_with_cold_nodes();
    let client = &mut server.client();
    for (line, reads) in [
        ("LLEN list", 0),
        ("MEMORY USAGE list", 0),
        ("LINDEX list 9", 1),
        ("LRANGE list 3 6", 3),
        ("LSET list 9 x", 1),
        ("LPOS list e1", 1),
        ("LTRIM list 5 -6", 2),
        ("XRANGE stream 7 7", 1),
        ("XREAD STREAMS stream $", 0),
        ("XINFO GROUPS stream", 0),
        ("XTRIM stream MAXLEN ~ 10", 0),
        ("XDEL stream 13 14 15", 2),
    ] {
        let run = || run_all(client, &[line]);
        assert_eq!(
            growth(&server, ["tiered_reads", "tiered_blocking_reads"], run),
            [reads, 0],
            "{line}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn search_of_a_list_larger_than_memory_loads_only_the_matches() {
    let server = start_limited("64mb", &[]);
    let client = &mut server.client();
    let push = |number| vec!["RPUSH".into(), LIST.into(), element(number)];
    for_each_key(client, 0..2 * ELEMENTS, push);
    let last = element(2 * ELEMENTS - 100);
    assert_eq!(call(client, &format!("LPOS {LIST} {last}")), format!(":{}", 2 * ELEMENTS - 100));
    assert_eq!(call(client, &format!("LINSERT {LIST} AFTER {last} x")), ":12001");
    assert_eq!(call(client, &format!("LREM {LIST} 0 {last}")), ":1");
    for line in [format!("LRANGE {LIST} 0 -1"), format!("DUMP {LIST}")] {
        assert!(call(client, &line).starts_with("-OOM the values"), "{line}");
    }
    assert_bounded(&server);
    let script = "for i = 0, 11999, 100 do redis.call('LRANGE', KEYS[1], i, i + 99) end return 1";
    assert_eq!(call(client, &format!("EVAL 1 {LIST} | {script}")), ":1");
    assert_peak_below(&server, 20 << 20);
}

#[test]
fn unreadable_node_fails_the_command_or_its_transaction_and_changes_nothing() {
    let server = start_with_cold_nodes();
    let client = &mut server.client();
    let before = digest(&server);
    set_faults(&server, "read-error 100");
    for line in [
        "LPOP list",
        "LMOVE list other LEFT LEFT",
        "LREM list 0 e9",
        "SORT list ALPHA STORE other",
        "XADD stream MAXLEN 5 * f v",
        "XREADGROUP GROUP group reader STREAMS stream >",
        "XCLAIM stream group reader 0 9 FORCE",
        "DUMP stream",
        "DEBUG DIGEST",
        "EVAL 0 | redis.call('SET', 'other', 1) return redis.pcall('LINDEX', 'list', 9)",
    ] {
        let reply = call(client, line);
        assert!(reply.starts_with("-IOERR"), "{line}: {reply}");
    }
    run_all(client, &["MULTI", "SET other 1", "XDEL stream 9"]);
    assert!(call(client, "EXEC").starts_with("-EXECABORT"));
    assert!(call(client, "SAVE").starts_with('-'));
    set_faults(&server, "");
    assert_eq!(digest(&server), before);
}

#[test]
fn stalled_read_of_a_node_delays_only_the_clients_of_its_key() {
    let server = start_with_cold_nodes();
    let (client, reader) = (&mut server.client(), &mut server.client());
    set_faults(&server, "read-stall 100");
    let reads = info(&server, "tiered_reads");
    send_all(reader, &["BLPOP list 0"]);
    wait_until("the read starts", || info(&server, "tiered_reads") > reads);
    assert_eq!(call(client, "XLEN stream"), ":20");
    set_faults(&server, "");
    assert_eq!(read(reader), r#"["list", "e1"]"#);
}

#[test]
fn offloaded_list_is_not_evicted_and_is_demoted_afterwards() {
    let server = start_limited("64mb", &["--maxmemory-policy", "allkeys-lru"]);
    let (client, reader) = (&mut server.client(), &mut server.client());
    append(&server, 0..2000);
    // The stream is gone, and so the resident part of the list is all that can leave memory.
    run_all(client, &[&format!("DEL {STREAM}"), &format!("LRANGE {LIST} 0 1200"), "SET other 1"]);
    run_all(client, &["CONFIG SET maxmemory 4mb"]);
    wait_until("some nodes are cold", || info(&server, "used_memory") < 4 << 20);
    set_faults(&server, "read-stall 100");
    let reads = info(&server, "tiered_reads");
    send_all(reader, &[format!("LPOS {LIST} missing")]);
    wait_until("the read starts", || info(&server, "tiered_reads") > reads);
    run_all(client, &["CONFIG SET maxmemory 2500kb"]);
    // Several revolutions pass without access to the list.
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(info(&server, "tiered_exhausted"), 0);
    set_faults(&server, "");
    assert_eq!(read(reader), "$-1");
    run_all(client, &["SET other 2"]);
    assert_eq!(info(&server, "evicted_keys"), 0);
}

#[test]
fn offloaded_commands_serve_blocked_clients() {
    let server = start_with_cold_nodes();
    let (client, blocked) = (&mut server.client(), &mut server.client());
    for (line, write, reply) in [
        ("XREAD BLOCK 0 STREAMS stream $", "XADD stream 21 f v", "21-0"),
        ("BLMOVE other list LEFT LEFT 0", "LMOVE list other RIGHT LEFT", "e20"),
    ] {
        send_all(blocked, &[line]);
        wait_for_info(&server, "blocked_clients", "1");
        run_all(client, &[write]);
        assert!(read(blocked).contains(reply), "{line}");
    }
    assert_eq!(call(client, "LRANGE list 0 1"), r#"["e20", "e1"]"#);
}

#[test]
#[ignore = "slow"]
fn snapshot_under_writes_and_its_load_stay_within_memory() {
    // With the default size, the handles of the nodes and the empty server fill `maxmemory`.
    let settings = [TWO_WORKERS, &["--stream-node-max-bytes", "16kb"]].concat();
    let options = limited_options("64mb", &settings);
    let mut server = Server::start(&options);
    append(&server, 0..ELEMENTS);
    let (client, expected) = (&mut server.client(), digest(&server));
    run_all(client, &["CONFIG SET rdb-key-save-delay 10000000", "BGSAVE"]);
    append(&server, ELEMENTS..2 * ELEMENTS);
    run_all(client, &[&format!("LTRIM {LIST} 5000 -1"), &format!("DEL {STREAM}")]);
    assert_eq!(info(&server, "rdb_bgsave_in_progress"), 1);
    run_all(client, &["CONFIG SET rdb-key-save-delay 0"]);
    wait_for_info(&server, "rdb_bgsave_in_progress", "0");
    assert_peak_below(&server, 22 << 20);
    server.kill();
    server.start_again(&options);
    assert_eq!(digest(&server), expected);
    assert_bounded_after_load(&server);
}

#[test]
#[ignore = "slow"]
fn checkpoint_keeps_the_nodes_on_the_device() {
    let options = limited_options("64mb", AOF);
    let mut server = Server::start(&options);
    append(&server, 0..ELEMENTS);
    let lines = [
        format!("XGROUP CREATE {STREAM} group 0"),
        format!("XREADGROUP GROUP group reader COUNT 3 STREAMS {STREAM} >"),
        format!("COPY {LIST} copy"),
        format!("EXPIRE {STREAM} 10000"),
    ];
    lines.iter().for_each(|line| run_all(&mut server.client(), &[line]));
    let (expected, used_bytes) = (digest(&server), info(&server, "tiered_used_bytes"));
    stop(&mut server, "SHUTDOWN");
    assert!(starts_from_checkpoint(&mut server, &options));
    assert!(info(&server, "tiered_written_bytes") < used_bytes / 4);
    assert_eq!(digest(&server), expected);
    assert!(call(&mut server.client(), &format!("XPENDING {STREAM} group")).starts_with("[:3"));
    append(&server, ELEMENTS..ELEMENTS + 100);
    assert_elements(&server, 0..ELEMENTS + 100);
    ok(&server, "FLUSHALL");
    wait_for_info(&server, "tiered_used_bytes", "0");
}

#[test]
#[ignore = "slow"]
fn replica_receives_and_changes_values_larger_than_memory() {
    let options = ["--repl-backlog-size", "256kb", "--repl-diskless-sync", "no"];
    let [primary, replica] = &[(); 2].map(|()| start_limited("64mb", &options));
    append(primary, 0..ELEMENTS);
    replicaof(replica, primary);
    wait_for(replica, primary);
    let lines = [format!("LPOP {LIST} 1001"), format!("XTRIM {STREAM} MINID 1002")];
    lines.iter().for_each(|line| run_all(&mut primary.client(), &[line]));
    wait_for(replica, primary);
    assert_elements(replica, 1001..ELEMENTS);
    assert_eq!(digest(replica), digest(primary));
    assert_eq!(info(primary, "sync_full"), 1);
    assert_peak_below(replica, 20 << 20);
}

#[test]
#[ignore = "slow"]
fn slot_with_values_larger_than_memory_moves_to_another_node() {
    let [source, target] = &[(); 2].map(|()| start_limited("64mb", slots::OPTIONS));
    form_cluster(&[source, target]);
    append(source, 0..ELEMENTS);
    let (id, expected) = (node_text(target, "CLUSTER MYID"), digest(source));
    ok(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id}"));
    await_state(target, "success");
    wait_for_info(source, "tiered_used_bytes", "0");
    assert_eq!(digest(target), expected);
    assert_bounded(source);
    assert_bounded(target);
}

/// Regression test: a snapshot kept the popped nodes in memory, where they caused eviction.
#[test]
#[ignore = "slow"]
fn consuming_queues_during_a_snapshot_evicts_nothing() {
    // The snapshot can keep the nodes that were resident at its start, and 16 MiB of output.
    for (maxmemory, peak_bytes) in [("6mb", 28 << 20), ("32mb", 96 << 20)] {
        let options = ["--maxmemory-policy", "allkeys-lru", "--maxmemory", maxmemory];
        let server = start_limited("128mb", &options);
        let client = &mut server.client();
        let push = |queue| format!("RPUSH queue:{queue} {}", vec![element(0); 50].join(" "));
        (0..300).for_each(|step| run_all(client, &[&push(step % 30)]));
        run_all(client, &["CONFIG SET rdb-key-save-delay 10000000", "BGSAVE"]);
        for queue in (0..270).map(|step| step % 30) {
            run_all(client, &[&format!("LPOP queue:{queue} 50"), &push(queue)]);
        }
        assert_peak_below(&server, peak_bytes);
    }
}

/// Regression test: the snapshot never ended, and prevented all later ones.
#[test]
fn snapshot_ends_if_it_cannot_read_a_deleted_list() {
    let server = &start_demoting_all(&[]);
    let client = &mut server.client();
    let push = format!("RPUSH list {}", vec![element(0); 500].join(" "));
    run_all(client, &[&*push; 10]);
    let _saver = super::reads::stall_next_read(server, &["BGSAVE"]);
    run_all(client, &["DEL list"]);
    // The first reads are likely to succeed, and a later one to fail in all its attempts.
    set_faults(server, "read-error 25");
    wait_for_info(server, "rdb_bgsave_in_progress", "0");
    run_all(client, &["SAVE"]);
}

/// Older servers would misread the listpack entry of this string.
#[test]
fn a_short_backlen_in_a_cold_node_raises_the_rdb_version() {
    let server = start_demoting_all(&["--stream-node-max-entries", "1"]);
    let client = &mut server.client();
    for number in 1..=20 {
        let value = "x".repeat(if number == 10 { 16378 } else { 1 });
        run_all(client, &[&format!("XADD stream {number} f {value}")]);
    }
    assert_eq!(info(&server, "tiered_stored_nodes"), 20);
    run_all(client, &["SAVE"]);
    let file = std::fs::read(server.dir().join("dump.rdb")).expect("the file was saved");
    assert!(file.starts_with(b"REDIS0014"));
    let mut payload = Vec::new();
    while let Reply::Bulk(piece) =
        client.call(&["DUMP-PIECES", "stream", &payload.len().to_string()])
        && !piece.is_empty()
    {
        payload.extend(piece);
    }
    assert_eq!(payload[payload.len() - 10], 80);
}
