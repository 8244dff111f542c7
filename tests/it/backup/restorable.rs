//! A backup that verifies can be restored, and a dry run reports what the target would lose.

use super::{Storage, address, data, info, start_target, wait_for_upload};
use crate::cluster::nodes::{form_cluster, start_cluster_node};
use crate::memory::eviction::{call, pipeline};
use crate::migration::slots::ok;
use crate::persistence::module_data::{DICTIONARY, STRING_KEY, stopped_server_with_rdb};
use crate::support::Server;

const TIERED: &[&str] = &[
    "--maxmemory",
    "6mb",
    "--tiered-storage-path",
    "tier",
    "--tiered-storage-size",
    "64mb",
    "--threads",
    "1",
    "--enable-debug-command",
    "yes",
];

#[test]
#[ignore = "slow"]
fn queues_larger_than_memory_are_restored_within_it() {
    let storage = Storage::directory();
    let (source, target) = (storage.start_server(TIERED), Server::start(TIERED));
    let client = &mut source.client();
    let element = |n: usize| format!("{n:02000}");
    let command =
        |words: &[&str], n| words.iter().map(|it| it.to_string()).chain([element(n)]).collect();
    wait_for_upload(&[&source]);
    pipeline::<String>(client, (0..4000).map(|n| command(&["RPUSH", "list"], n)));
    pipeline::<String>(client, (0..4000).map(|n| command(&["XADD", "stream", "*", "f"], n)));
    pipeline::<String>(client, (0..600).map(|n| command(&["SADD", "set"], n)));
    pipeline::<String>(client, (0..100).map(|n| command(&["RPUSH", "short"], n)));
    for line in [
        "XGROUP CREATE stream g 0",
        "XREADGROUP GROUP g c COUNT 3 STREAMS stream >",
        "EXPIRE list 9999",
        // The pending entries and the idempotent ID outlive their stream entries.
        "XTRIM stream MAXLEN 3999",
        "EVAL redis.call('XDEL',KEYS[1],redis.call('XADD',KEYS[1],'IDMP','p','i','*','f','v')) 1 stream",
        // A stream from Redis 6 has counted only its remaining entries.
        "XSETID stream 9999999999999-0 ENTRIESADDED 3999",
    ] {
        assert!(!call(client, line).starts_with('-'), "{line}");
    }
    wait_for_upload(&[&source]);
    storage.succeed("verify URL");
    let report = storage.succeed(&format!("restore URL --to {}", address(&target)));
    assert_eq!(report["restore"]["keys"], 4);
    let peak: u64 = info(&target, "used_memory_peak").parse().expect("a number");
    assert!(peak < 12 << 20, "{peak}");
    assert_eq!(data(&[&target]), data(&[&source]));
    for line in ["XPENDING stream g", "XINFO GROUPS stream", "XADD stream IDMP p i * f v"] {
        let [old, new] = [&source, &target].map(|it| call(&mut it.client(), line));
        assert_eq!(new, old);
    }
}

#[test]
fn restore_reads_each_key_back() {
    let (storage, source) = (Storage::directory(), start_target());
    let push = |n: usize| vec!["RPUSH".to_owned(), format!("list{}", n % 2), format!("{n:04000}")];
    pipeline::<String>(&mut source.client(), (0..600).map(push));
    ["SET small 1", "SAVE"].iter().for_each(|line| ok(&source, line));
    let file = source.dir().join("dump.rdb");
    let restore = |target: &Server| format!("restore {} --to {}", file.display(), address(target));
    // These targets accept each write, but reply with something else when it is read back.
    for (command, other, count, key) in
        [("DUMP", "GET", 1, "small"), ("DUMP-DIGEST", "LINDEX", 2, "list1")]
    {
        let config = format!("rename-command {command} \"\"\nrename-command {other} {command}");
        let target = Server::start_with_file(&config);
        let report = storage.run(&restore(&target));
        assert_eq!(
            report["error"],
            format!("{count} of the 3 restored key(s) differ or are unverified")
        );
        assert!(report["warnings"].to_string().contains(key), "{report:#}");
        assert_eq!(call(&mut target.client(), "DBSIZE"), ":3");
    }
    let target =
        Server::start_with_file("rename-command DUMP-DIGEST \"\"\nrename-command HGET DUMP-DIGEST");
    storage.fail(&restore(&target), "unverified");
    assert_eq!(call(&mut target.client(), "DBSIZE"), ":3");
    let target = start_target();
    ok(&target, "ACL SETUSER default -dump");
    storage.fail(&restore(&target), "NOPERM");
    ok(&target, "ACL SETUSER default +dump");
    storage.succeed(&restore(&target));
    assert_eq!(data(&[&target]), data(&[&source]));
}

/// The first copy of the key stands for a write of another client.
#[test]
fn restore_does_not_overwrite_a_key_that_appears_meanwhile() {
    let (source, target) = (stopped_server_with_rdb(&[STRING_KEY, STRING_KEY]), start_target());
    let file = source.dir().join("dump.rdb");
    let restore = format!("restore {} --to {}", file.display(), address(&target));
    Storage::directory().fail(&restore, "BUSYKEY");
}

#[test]
fn module_data_is_dropped_only_on_request() {
    let (storage, source) =
        (Storage::directory(), stopped_server_with_rdb(&[STRING_KEY, DICTIONARY]));
    let file = source.dir().join("dump.rdb");
    let restore = |target: &Server| format!("restore {} --to {}", file.display(), address(target));
    let target = start_target();
    storage.fail(&format!("{} --dry-run", restore(&target)), "scdtype00");
    let report = storage.succeed(&format!("{} --allow-gaps", restore(&target)));
    assert!(report["warnings"].to_string().contains("scdtype00"), "{report:#}");
    assert_eq!(call(&mut target.client(), "GET a"), "\"1\"");
    storage.succeed(&restore(&Server::start(&["--rdb-skip-module-aux", "yes"])));
}

#[test]
fn dry_run_reports_rules_between_slots_and_a_target_that_is_too_small() {
    let (storage, source) =
        (Storage::directory(), Server::start(&["--repl-diskless-sync-delay", "0"]));
    for line in
        ["SET small 1", "TS.CREATE a", "TS.CREATE b", "TS.CREATERULE a b AGGREGATION sum 10"]
    {
        ok(&source, line);
    }
    call(&mut source.client(), "SETRANGE large 9000000 x");
    storage.succeed(&format!("create URL --from {}", address(&source)));
    let node = start_cluster_node();
    form_cluster(&[&node]);
    let dry_run = |target: &Server| format!("restore URL --to {} --dry-run", address(target));
    storage.fail(&dry_run(&node), "another slot");
    storage.fail(&dry_run(&Server::start(&["--maxmemory", "8mb"])), "has room for");
    // The server needs some of this memory itself.
    let report = storage.succeed(&dry_run(&Server::start(&["--maxmemory", "9100000"])));
    assert!(report["warnings"].to_string().contains("has room for"), "{report:#}");
}

#[test]
#[ignore = "slow"]
fn restore_writes_nothing_if_one_primary_is_too_small() {
    let (storage, source) = (Storage::directory(), Server::start(&[]));
    let push = |n| vec!["RPUSH".to_owned(), "list".to_owned(), format!("x{n:02000}")];
    pipeline::<String>(&mut source.client(), (0..5000).map(push));
    for line in ["MSET a 1 b 1 c 1", "SAVE"] {
        ok(&source, line);
    }
    // The two nodes together would have room.
    let nodes = [(); 2].map(|()| start_cluster_node());
    nodes.iter().for_each(|node| ok(node, "CONFIG SET string-compression no maxmemory 8mb"));
    form_cluster(&nodes.each_ref());
    let file = source.dir().join("dump.rdb");
    storage
        .fail(&format!("restore {} --to {}", file.display(), address(&nodes[0])), "need at least");
    nodes.iter().for_each(|node| assert_eq!(call(&mut node.client(), "DBSIZE"), ":0"));
}
