//! Tests of `tsubame cluster` and `cluster-join`. The guide `cluster.md` covers their basic use.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::nodes::{call_node, node_text};
use crate::memory::database_limits::{connect, set_limits, stat};
use crate::migration::slots::{await_state, info, ok, run};
use crate::support::{Server, UNCOMPRESSED, wait_until};

pub(crate) const OPTIONS: &[&str] = &[
    "--cluster-enabled",
    "yes",
    "--cluster-node-timeout",
    "60000",
    "--cluster-manual-failover-timeout",
    "60000",
    "--cluster-databases",
    "2",
    "--cluster-slot-stats-enabled",
    "yes",
    "--repl-diskless-sync-delay",
    "0",
    "--enable-debug-command",
    "yes",
];

pub(super) fn start_nodes<const N: usize>() -> [Server; N] {
    [(); N].map(|()| Server::start(OPTIONS))
}

pub(crate) fn addresses(nodes: &[Server]) -> String {
    let addresses: Vec<String> = nodes.iter().map(address).collect();
    addresses.join(" ")
}

pub(crate) fn address(node: &Server) -> String {
    format!("127.0.0.1:{}", node.port)
}

pub(crate) fn spawn(line: &str) -> Child {
    let mut command = Command::new(Server::binary());
    command.args(["cluster", "--json", "--timeout", "60"]).args(line.split(' '));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the tool starts")
}

pub(crate) fn finish(tool: Child) -> Value {
    let output = tool.wait_with_output().expect("the tool exits");
    let report: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
    assert_eq!(output.status.success(), report["error"].is_null(), "{report:#}");
    report
}

pub(crate) fn terminate(tool: Child) -> Value {
    let pid = Pid::from_raw(tool.id() as i32).expect("a process ID");
    kill_process(pid, Signal::TERM).expect("the signal is sent");
    finish(tool)
}

#[track_caller]
pub(crate) fn succeed(line: &str) -> Value {
    let report = finish(spawn(line));
    assert!(report["error"].is_null(), "{line}: {report:#}");
    report
}

#[track_caller]
pub(crate) fn fail(line: &str, cause: &str) {
    let report = finish(spawn(line));
    assert!(report["error"].as_str().is_some_and(|it| it.contains(cause)), "{line}: {report:#}");
}

pub(super) fn actions(report: &Value) -> Vec<&str> {
    let steps = report["steps"].as_array().expect("a list of steps");
    steps.iter().filter_map(|step| step["action"].as_str()).collect()
}

/// Returns the status of a cluster whose only problems are shards without a replica.
fn unreplicated_status(seed: &Server) -> Value {
    let status = finish(spawn(&format!("status {}", address(seed))));
    let mut problems = status["problems"].as_array().expect("a list of problems").iter();
    assert!(problems.all(|it| it.to_string().contains("has no running replica")), "{status:#}");
    status
}

/// Returns the number of slots that each of `nodes` serves.
fn slot_counts(nodes: &[Server]) -> Vec<u64> {
    let status = unreplicated_status(&nodes[0]);
    let count = |node: &Server| {
        let all = status["nodes"].as_array().expect("a list of nodes");
        let found = all.iter().find(|it| it["address"] == address(node)).expect("a member");
        let ranges: Vec<(u64, u64)> =
            serde_json::from_value(found["slots"].clone()).expect("slot ranges");
        ranges.iter().map(|(first, last)| last - first + 1).sum()
    };
    nodes.iter().map(count).collect()
}

/// Runs `work` with a cluster client.
pub(crate) fn with_client<T>(
    seed: &Server,
    work: impl AsyncFnOnce(tsubame_client::Client) -> T,
) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let builder = tsubame_client::Client::builder().seed(&address(seed)).expect("an address");
        let builder = builder.timeout(crate::support::TEST_TIMEOUT);
        work(builder.connect().await.expect("a connection")).await
    })
}

#[test]
#[ignore = "slow"]
fn scaling_out_and_in_fails_no_request() {
    const KEYS: u64 = 500;
    let nodes: [Server; 6] = start_nodes();
    let (seed, new) = (address(&nodes[0]), addresses(&nodes[4..]));
    succeed(&format!("create {}", addresses(&nodes[..4])));
    let library = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    for node in &nodes[..2] {
        node.client().call(&["FUNCTION", "LOAD", library]);
    }
    for node in &nodes[..4] {
        ok(node, "ACL SETUSER app on >secret ~app:* +get (~other:* +set)");
    }
    let (is_done, sent) = (&AtomicBool::new(false), &AtomicU64::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            with_client(&nodes[0], async |client| {
                // The limit ends the thread if the test fails.
                for n in (0..500_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let count = client.incr(format!("key:{}", n % KEYS)).await.expect("no error");
                    assert_eq!(count as u64, n / KEYS + 1);
                    sent.store(n, Ordering::Relaxed);
                }
            });
        });
        let await_round = || {
            let goal = sent.load(Ordering::Relaxed) + KEYS;
            wait_until("the client has used every key", || sent.load(Ordering::Relaxed) > goal);
        };
        await_round();
        let planned = succeed(&format!("add-node {seed} {new} --dry-run"));
        assert_eq!(node_text(&nodes[0], "CLUSTER NODES").lines().count(), 4);
        assert_eq!(succeed(&format!("add-node {seed} {new}"))["steps"], planned["steps"]);
        assert!(actions(&succeed(&format!("add-node {seed} {new}"))).is_empty());
        let counts = slot_counts(&nodes);
        assert!([0, 1, 4].iter().all(|at| (5461..=5462).contains(&counts[*at])), "{counts:?}");
        for node in &nodes[4..] {
            assert_eq!(call_node(node, "ACL GETUSER app"), call_node(&nodes[0], "ACL GETUSER app"));
            assert!(call_node(node, "FUNCTION LIST").contains("seven"));
        }
        await_round();
        with_client(&nodes[0], async |idle| {
            succeed(&format!("remove-node {seed} {} --shard", address(&nodes[4])));
            // This client still has the removed shard in its slot map.
            for n in 0..20 {
                idle.get(format!("key:{n}")).await.expect("no error");
            }
        });
        assert_eq!(slot_counts(&nodes[..4]), [8192, 8192, 0, 0]);
        await_round();
        is_done.store(true, Ordering::Relaxed);
    });
    for node in &nodes[4..] {
        assert_eq!(node_text(node, "CLUSTER NODES").lines().count(), 1);
        assert_eq!(call_node(node, "DBSIZE"), ":0");
    }
    assert!(actions(&succeed(&format!("remove-node {seed} {new}"))).is_empty());
}

#[test]
#[ignore = "slow"]
fn resize_keeps_the_data_whichever_roles_the_removed_nodes_have() {
    let nodes: [Server; 6] = start_nodes();
    let resize = |options: &str, count| format!("resize {options} {}", addresses(&nodes[..count]));
    fail(&resize("--only-shrink", 4), "cannot determine the members");
    succeed(&resize("--replicas 1", 6));
    let keys = || (0..200).map(|n| format!("key:{n}"));
    with_client(&nodes[0], async |client| {
        for key in keys() {
            client.incr(key).await.expect("no error");
        }
    });
    let library = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    nodes[..3].iter().for_each(|node| _ = node.client().call(&["FUNCTION", "LOAD", library]));
    // Both nodes that the next step removes become primaries.
    for primary in &nodes[1..3] {
        succeed(&format!("failover {0} {0}", address(primary)));
    }
    assert!(actions(&succeed(&resize("--replicas 1", 6))).is_empty());
    // A listed node that does not exist yet is no obstacle if no node is removed.
    succeed(&format!("{} 127.0.0.1:1 127.0.0.1:2", resize("--only-shrink", 6)));

    ok(&nodes[0], "CONFIG SET maxmemory 1");
    fail(&resize("--only-shrink", 4), "maxmemory");
    assert_eq!(node_text(&nodes[0], "CLUSTER NODES").lines().count(), 6);
    ok(&nodes[0], "CONFIG SET maxmemory 0");
    let planned = succeed(&resize("--dry-run", 4));
    let shrunk = succeed(&resize("--only-shrink", 4));
    assert_eq!(actions(&shrunk), ["move", "move", "replicate", "remove", "remove"]);
    assert_eq!(actions(&planned), actions(&shrunk));
    assert_eq!(slot_counts(&nodes[..4]).iter().filter(|count| **count == 8192).count(), 2);
    assert_eq!(node_text(&nodes[5], "CLUSTER NODES").lines().count(), 1);

    // The scale-in is abandoned before the removed nodes are deleted, and later repeated.
    assert!(actions(&succeed(&resize("--only-shrink", 6))).is_empty());
    wait_until("the removed nodes have joined", || {
        nodes.iter().all(|node| node_text(node, "CLUSTER NODES").matches(" connected").count() == 6)
    });
    assert_eq!(actions(&succeed(&resize("--only-shrink", 4))), ["remove", "remove"]);

    assert!(actions(&succeed(&resize("--replicas 0", 4))).contains(&"detach"));
    assert_eq!(slot_counts(&nodes[..4]), [4096; 4]);
    assert!(nodes[..4].iter().all(|node| call_node(node, "FUNCTION LIST").contains("seven")));
    with_client(&nodes[0], async |client| {
        for key in keys() {
            assert_eq!(client.incr(key).await.expect("no error"), 2);
        }
    });
}

#[test]
fn resize_removes_no_node_while_a_primary_is_down() {
    let mut nodes: [Server; 3] = start_nodes();
    succeed(&format!("resize --replicas 0 {}", addresses(&nodes)));
    nodes[2].kill();
    fail(&format!("resize --replicas 0 --only-shrink {}", addresses(&nodes[..2])), "refused");
    // This mode must not block the upgrade that repairs a node.
    for listed in [&nodes[..2], &nodes[2..]] {
        succeed(&format!("resize --replicas 0 --only-rejoin {}", addresses(listed)));
    }
    assert_eq!(node_text(&nodes[0], "CLUSTER NODES").lines().count(), 3);
}

#[test]
fn resize_keeps_a_stopped_replica_whose_primary_has_lost_its_data() {
    let mut nodes: [Server; 2] = start_nodes();
    succeed(&format!("resize {}", addresses(&nodes)));
    ok(&nodes[0], "SET key value");
    nodes.iter_mut().rev().for_each(Server::kill);
    nodes[0].start_again(OPTIONS);
    fail(&format!("resize --replicas 0 {}", address(&nodes[0])), "does not serve requests");
    assert_eq!(node_text(&nodes[0], "CLUSTER NODES").lines().count(), 2);
}

#[test]
fn interrupted_command_continues_when_it_is_run_again() {
    let nodes: [Server; 2] = start_nodes();
    succeed(&format!("create --replicas 0 {}", address(&nodes[0])));
    ok(&nodes[0], "DEBUG POPULATE 2000");
    ok(&nodes[0], "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    let line = format!("add-node {}", addresses(&nodes));
    let tool = spawn(&line);
    await_state(&nodes[0], "waiting-to-pause");
    assert_eq!(terminate(tool)["error"], "interrupted");
    let tool = spawn(&line);
    ok(&nodes[0], "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    assert_eq!(actions(&finish(tool)), ["move"]);
    assert_eq!(slot_counts(&nodes), [8192, 8192]);
    let status = || finish(spawn(&format!("status {}", address(&nodes[0]))));
    wait_until("each key is on one node", || {
        let nodes = &status()["nodes"];
        [0, 1].iter().filter_map(|at| nodes[at]["keys"].as_u64()).sum::<u64>() == 2000
    });
}

#[test]
fn repeated_removal_restores_the_setting_that_an_interrupted_one_changed() {
    let nodes: [Server; 2] = start_nodes();
    let [a, b] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a} {b}"));
    let setting = || call_node(&nodes[1], "CONFIG GET cluster-allow-replica-migration");
    ok(&nodes[1], "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    let tool = spawn(&format!("remove-node {a} {b}"));
    await_state(&nodes[1], "waiting-to-pause");
    terminate(tool);
    assert!(setting().contains("\"no\""));
    ok(&nodes[1], "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    succeed(&format!("remove-node {a} {b}"));
    assert!(setting().contains("\"yes\""));
}

#[test]
fn nodes_that_would_lose_keys_are_refused() {
    let nodes: [Server; 3] = start_nodes();
    let [a, b, c] = nodes.each_ref().map(address);
    for node in &nodes[..2] {
        succeed(&format!("create --replicas 0 {}", address(node)));
    }
    fail(&format!("add-node {a} {b}"), "another cluster");
    fail(&format!("create {a} {b}"), "another cluster");
    fail(&format!("add-node {a} {c} {c}"), "listed twice");
    fail(&format!("remove-node {a} {a}"), "the last shard");
    ok(&nodes[0], "DEBUG POPULATE 200 key 100000");
    ok(&nodes[2], "CONFIG SET maxmemory 8mb");
    fail(&format!("add-node {a} {c}"), "--allow-eviction");
    assert!(nodes.iter().all(|node| node_text(node, "CLUSTER NODES").lines().count() == 1));
}

#[test]
fn large_keys_among_small_ones_count_towards_the_capacity() {
    let nodes: [Server; 2] = start_nodes();
    let [a, b] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a} {b}"));
    // The hash tag `a` is in a slot of the second node.
    ok(&nodes[1], "DEBUG POPULATE 5000 {a}");
    assert_eq!(call_node(&nodes[1], "SETRANGE {a}large 30000000 x"), ":30000001");
    ok(&nodes[0], "CONFIG SET maxmemory 25mb maxmemory-policy allkeys-lru");
    fail(&format!("remove-node {a} {b}"), "would need about");
}

#[test]
fn node_without_the_protection_receives_keys_only_by_force() {
    let nodes: [Server; 3] = start_nodes();
    let [a, b, c] = nodes.each_ref().map(address);
    nodes.iter().for_each(|node| ok(node, "CONFIG SET maxmemory-policy allkeys-lru"));
    set_limits(&mut nodes[0].client(), "1 evict none");
    set_limits(&mut nodes[1].client(), "1 evict volatile");
    let cause = format!("{b} lacks the protection (noeviction) of database 1 of {a}");
    let needs_force = |line: String| {
        fail(&line, &cause);
        succeed(&format!("{line} --force --dry-run"));
    };
    needs_force(format!("create --replicas 1 {a} {b}"));
    succeed(&format!("create --replicas 0 {a}"));
    needs_force(format!("add-node {a} {b}"));
    needs_force(format!("add-node {a} {b} --shards 0"));
    needs_force(format!("resize --replicas 0 {a} {b}"));
    succeed(&format!("add-node {a} {b} --no-rebalance --force"));
    needs_force(format!("rebalance {a}"));
    succeed(&format!("rebalance {a} --force"));
    needs_force(format!("remove-node {a} {a}"));
    // The policy of a node can protect a database too.
    ok(&nodes[2], "CONFIG SET maxmemory-policy noeviction");
    succeed(&format!("add-node {a} {c} --shards 0 --dry-run"));
    // So can that of the source, beside a cache.
    ok(&nodes[0], "CONFIG SET maxmemory-policy noeviction");
    set_limits(&mut nodes[0].client(), "1 evict all");
    fail(&format!("remove-node {a} {a}"), "(noeviction) of database 0");
}

#[test]
fn only_a_cache_gives_way_to_moved_slots() {
    for quota in ["0", "8mb"] {
        let nodes = [(); 2].map(|()| Server::start(&[OPTIONS, UNCOMPRESSED].concat()));
        let [a, b] = nodes.each_ref().map(address);
        succeed(&format!("create --replicas 0 {a} {b}"));
        let limits = format!("1 evict all maxmemory {quota}");
        set_limits(&mut nodes[0].client(), &limits);
        let problems = finish(spawn(&format!("status {a}")))["problems"].to_string();
        assert!(problems.contains("has the eviction rules"), "{problems}");
        set_limits(&mut nodes[1].client(), &limits);
        unreplicated_status(&nodes[0]);
        let limit = info(&nodes[0], "used_memory") + 20_000_000;
        for node in &nodes {
            ok(node, &format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-random"));
            // Each node refuses half of the keys.
            for (mut client, count) in [(connect(node, 0), 200), (connect(node, 1), 1400)] {
                (0..count)
                    .for_each(|n| _ = client.call(&["SETRANGE", &format!("k{n}"), "16000", "x"]));
            }
        }
        let evicted_before = stat(&mut nodes[0].client(), 1, "evicted_keys");
        let sizes = nodes.each_ref().map(|node| call_node(node, "DBSIZE"));
        succeed(&format!("remove-node {a} {b}"));
        let evicted = stat(&mut nodes[0].client(), 0, "evicted_keys");
        let size = call_node(&nodes[0], "DBSIZE");
        assert_eq!(size, ":200", "the nodes had {sizes:?} keys, and {evicted} were evicted");
        assert!(stat(&mut nodes[0].client(), 1, "evicted_keys") > evicted_before + 200);
    }
}

/// Its writers keep the target at its limit, and are evicting when an import starts.
#[test]
#[ignore = "slow"]
fn slots_move_into_a_busy_cache() {
    let options = ["--threads", "4", "--database-limits", "0 evict all", "--maxmemory", "20mb"];
    let nodes = [(); 2].map(|()| Server::start(&[OPTIONS, UNCOMPRESSED, &options].concat()));
    let [a, b] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a} {b}"));
    let client = &mut nodes[1].client();
    (0..2000).for_each(|n| _ = client.call(&["SETRANGE", &format!("k{n}"), "16000", "x"]));
    let (is_done, count) = (&AtomicBool::new(false), &AtomicU64::new(0));
    std::thread::scope(|scope| {
        for mut client in [(); 3].map(|()| nodes[0].client()) {
            scope.spawn(move || {
                let numbers = std::iter::repeat_with(|| count.fetch_add(1, Ordering::Relaxed));
                for n in numbers.take_while(|n| *n < 500_000 && !is_done.load(Ordering::Relaxed)) {
                    run(&mut client, &format!("SETRANGE {{b}}{n} 16000 x"));
                }
            });
        }
        wait_until("the cache is full", || info(&nodes[0], "evicted_keys") > 0);
        let report = finish(spawn(&format!("remove-node {a} {b}")));
        is_done.store(true, Ordering::Relaxed);
        assert!(report["error"].is_null(), "{report:#}");
    });
}

#[test]
fn a_large_key_among_small_ones_counts_once() {
    let nodes: [Server; 2] = start_nodes();
    let [a, b] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a} {b}"));
    ok(&nodes[1], "DEBUG POPULATE 5000 {a}");
    let script = "redis.call('setrange', redis.call('cluster', 'getkeysinslot', 15495, 1)[1], 1e6, 'x') \
                  return 1";
    assert_eq!(nodes[1].client().call(&["EVAL", script, "1", "{a}"]).to_string(), ":1");
    ok(&nodes[0], "CONFIG SET maxmemory 25mb");
    succeed(&format!("remove-node {a} {b} --dry-run"));
}

#[test]
#[ignore = "slow"]
fn keys_that_are_newer_than_the_estimate_stay_with_their_source() {
    let nodes: [Server; 2] = start_nodes();
    let [a, b] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a}"));
    // The slot of `{a}` moves, and that of `{b}` stays.
    ok(&nodes[0], "DEBUG POPULATE 100 {b} 100000");
    ok(&nodes[0], "DEBUG POPULATE 100 {a}");
    ok(&nodes[0], "DEBUG POPULATE 200 key");
    let client = &mut nodes[0].client();
    run(client, "SELECT 1");
    run(client, "DEBUG POPULATE 200 {a} 100000");
    let limit = info(&nodes[1], "used_memory") + 10_000_000;
    ok(&nodes[1], &format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru"));
    fail(&format!("add-node {a} {b}"), "would need about");
    run(client, "FLUSHDB SYNC");
    ok(&nodes[0], "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    let tool = spawn(&format!("add-node {a} {b}"));
    await_state(&nodes[0], "waiting-to-pause");
    run(client, "DEBUG POPULATE 200 {a} 100000");
    ok(&nodes[0], "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    let error = finish(tool)["error"].to_string();
    assert!(error.contains("do not fit into the target's maxmemory. Raise"), "{error}");
    assert_eq!(info(&nodes[1], "evicted_keys"), 0);
    assert_eq!(run(client, "DBSIZE"), ":200");
    assert_ne!(call_node(&nodes[1], "DBSIZE"), ":0");

    // Imported keys are evicted only after the handover, so they must fit in any case.
    ok(&nodes[1], "DEBUG POPULATE 200 {d} 100000");
    ok(&nodes[1], &format!("CONFIG SET maxmemory {}", limit + 20_000_000));
    fail(&format!("add-node {a} {b}"), "--allow-eviction");
    succeed(&format!("add-node {a} {b} --allow-eviction"));
    assert!(info(&nodes[1], "evicted_keys") > 0);
}

#[test]
#[ignore = "slow"]
fn data_in_tiered_storage_fits_only_into_another_tiered_node() {
    let tier = "--maxmemory 10mb --tiered-storage-path tier --tiered-storage-size 64mb";
    let options: Vec<&str> = OPTIONS.iter().copied().chain(tier.split(' ')).collect();
    let nodes = [Server::start(&options), Server::start(&options), Server::start(OPTIONS)];
    let [a, b, c] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a} {b}"));
    // The hash tag `a` is in a slot of the second node.
    let (client, value) = (&mut nodes[1].client(), "x".repeat(20_000));
    for n in 0..1200 {
        client.call(&["SET", &format!("{{a}}{n}"), &value]);
    }
    assert_eq!(call_node(&nodes[1], "DBSIZE"), ":1200");
    succeed(&format!("remove-node {a} {b}"));
    assert_eq!(call_node(&nodes[0], "DBSIZE"), ":1200");
    let status = unreplicated_status(&nodes[0]);
    assert!(status["nodes"][0]["tiered_bytes"].as_u64() > Some(12_000_000), "{status:#}");

    // The memory of the first node alone would fit into this limit.
    ok(&nodes[2], "CONFIG SET maxmemory 20mb");
    fail(&format!("add-node {a} {c}"), "would need about");
}

#[test]
fn slots_do_not_move_to_a_shard_whose_replica_has_less_memory() {
    let nodes: [Server; 3] = start_nodes();
    let [a, b, c] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a}"));
    ok(&nodes[2], "CONFIG SET maxmemory 100mb");
    fail(&format!("add-node {a} {b} {c}"), "a lower maxmemory than its primary");
}

#[test]
fn primary_is_not_replaced_by_a_replica_that_would_evict_its_keys() {
    let nodes: [Server; 2] = start_nodes();
    let [a, b] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 1 {a} {b}"));
    let limit = info(&nodes[1], "used_memory") + 10_000_000;
    ok(&nodes[1], &format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru"));
    // This command is not replicated, so the replica is as small as before a synchronization.
    ok(&nodes[0], "DEBUG POPULATE 200 key 100000");
    fail(&format!("remove-node {a} {a}"), "would exceed its maxmemory");

    // With equal limits, a replica can still need much more memory than its primary.
    ok(&nodes[0], "FLUSHALL");
    ok(&nodes[0], &format!("CONFIG SET maxmemory {limit}"));
    ok(&nodes[0], "SET flushed yes");
    wait_until("the replica has flushed", || call_node(&nodes[1], "DBSIZE") == ":1");
    ok(&nodes[1], "DEBUG POPULATE 200 key 100000");
    fail(&format!("remove-node {a} {a}"), "would exceed its maxmemory");
}

#[test]
fn replica_is_not_reset_after_its_primary_has_restarted() {
    let mut nodes: [Server; 2] = start_nodes();
    let [a, b] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 1 {a} {b}"));
    ok(&nodes[0], "SET key value");
    wait_until("the key is replicated", || call_node(&nodes[1], "DBSIZE") == ":1");
    let (mut monitor, mut redirected) = (nodes[1].client(), nodes[1].client());
    monitor.call(&["MONITOR"]);
    let tool = spawn(&format!("remove-node {a} {b}"));
    let pid = Pid::from_raw(tool.id() as i32).expect("a process ID");
    // The tool waits for as long as the replica redirects clients.
    let is_stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_until("the tool is stopped", || {
                redirected.call(&["GET", "key"]);
                is_stopped.load(Ordering::Relaxed)
            });
        });
        while !monitor.read().expect("a command").to_string().contains("errorstats") {}
        kill_process(pid, Signal::STOP).expect("the signal is sent");
        is_stopped.store(true, Ordering::Relaxed);
    });
    nodes[0].kill();
    nodes[0].start_again(OPTIONS);
    kill_process(pid, Signal::CONT).expect("the signal is sent");
    let report = finish(tool);
    assert!(!report["error"].is_null(), "{report:#}");
    wait_until("the replica takes over", || call_node(&nodes[1], "GET key") == "\"value\"");
}

#[test]
fn new_node_gets_exactly_the_users_of_all_primaries() {
    let nodes: [Server; 3] = start_nodes();
    let [a, b, c] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a} {b}"));
    ok(&nodes[0], "ACL SETUSER first off");
    ok(&nodes[1], "ACL SETUSER second on >new");
    for line in ["SETROLE second +get ~a", "SETROLE third (+set)", "SETUSER second role=third"] {
        ok(&nodes[1], &format!("ACL {line}"));
    }
    for line in ["SETROLE second +del ~* &c db=0 (+del)", "SETROLE old", "SETUSER gone role=old"] {
        ok(&nodes[2], &format!("ACL {line}"));
    }
    for user in ["first", "second", "revoked"] {
        ok(&nodes[2], &format!("ACL SETUSER {user} on >old +@all"));
    }
    for rules in ["on -@dangerous +@keyspace", "off +@keyspace -@dangerous"] {
        ok(&nodes[0], "ACL SETUSER first off +@all -@dangerous +@keyspace");
        ok(&nodes[1], &format!("ACL SETUSER first +@all {rules}"));
        fail(&format!("add-node {a} {c} --no-rebalance"), "define the ACL user first differently");
        assert_eq!(node_text(&nodes[2], "CLUSTER NODES").lines().count(), 1);
    }
    ok(&nodes[1], "ACL SETUSER first +@all -@dangerous +@keyspace");
    succeed(&format!("add-node {a} {c} --no-rebalance"));
    assert_eq!(call_node(&nodes[2], "ACL LIST"), call_node(&nodes[1], "ACL LIST"));
}

#[test]
#[ignore = "slow"]
fn failed_nodes_are_replaced_and_removed() {
    let mut nodes: [Server; 4] = start_nodes();
    let [a, b, c, d] = nodes.each_ref().map(address);
    succeed(&format!("create --replicas 0 {a} {b} {c}"));
    succeed(&format!("add-node {a} {d} --shards 0"));
    ok(&nodes[0], "SET {b}key value");
    ok(&nodes[3], "CONFIG SET cluster-replica-no-failover yes");
    wait_until("the key is replicated", || call_node(&nodes[3], "DBSIZE") == ":1");
    let kill = |nodes: &mut [Server], dead: usize, observer: usize| {
        nodes[dead].kill();
        ok(&nodes[observer], "CONFIG SET cluster-node-timeout 500");
        let flags = format!("@{} master,fail", nodes[dead].port + 10_000);
        wait_until("the failure is detected", || {
            node_text(&nodes[observer], "CLUSTER NODES").contains(&flags)
        });
        ok(&nodes[observer], "CONFIG SET cluster-node-timeout 60000");
    };
    kill(&mut nodes, 0, 1);
    fail(&format!("status {b}"), "problem");
    fail(&format!("remove-node {b} {a} --discard-slots"), "a replica has its data");
    fail(&format!("failover {b} {a}"), "--force");
    fail(&format!("failover {b} {a} --force"), "Name one with --to");
    succeed(&format!("failover {b} {a} --force --to {d}"));
    succeed(&format!("remove-node {b} {a}"));
    assert_eq!(call_node(&nodes[3], "GET {b}key"), "\"value\"");

    kill(&mut nodes, 2, 1);
    fail(&format!("remove-node {b} {c}"), "--discard-slots");
    succeed(&format!("remove-node {b} {c} --discard-slots"));
    nodes.swap(2, 3);
    assert_eq!(slot_counts(&nodes[1..3]), [8192, 8192]);
}

#[test]
fn node_joins_by_itself_and_receives_heavy_slots() {
    let first = Server::start(OPTIONS);
    let seed = address(&first);
    succeed(&format!("create --replicas 0 {seed}"));
    // Both slots are in the lower half, which a rebalancing by slots would not move.
    for tag in ["b", "f"] {
        ok(&first, &format!("DEBUG POPULATE 100 {{{tag}}} 10000"));
    }
    let second = Server::start(&[OPTIONS, &["--cluster-join", &seed]].concat());
    let id = node_text(&second, "CLUSTER MYID");
    wait_until("the node has joined", || node_text(&first, "CLUSTER NODES").contains(&id));
    succeed(&format!("rebalance {seed} --by memory"));
    assert_eq!(call_node(&second, "DBSIZE"), ":100");

    // Two slots of the first node receive all the load.
    let owner = |tag: &str| {
        let is_served = |node: &&Server| call_node(node, &format!("EXISTS {{{tag}}}")) == ":0";
        [&first, &second].into_iter().find(is_served).expect("an owner")
    };
    let tags = (0..).map(|n: u32| n.to_string()).filter(|tag| owner(tag).port == first.port);
    let hot: Vec<String> = tags.take(2).collect();
    let mut tool = spawn(&format!("rebalance {seed} --by load --sample 1"));
    while tool.try_wait().expect("a status").is_none() {
        for tag in &hot {
            call_node(&first, &format!("EVAL for\ti=1,1e5\tdo\tend 1 {{{tag}}}"));
        }
    }
    let report = finish(tool);
    assert_ne!(owner(&hot[0]).port, owner(&hot[1]).port, "{report}");
}

#[test]
fn rebalance_by_memory_finds_large_keys_and_reports_a_slot_that_is_too_large() {
    let nodes = [(); 2].map(|()| Server::start(&[OPTIONS, UNCOMPRESSED].concat()));
    succeed(&format!("create --replicas 0 {}", addresses(&nodes)));
    let mut clients = nodes.each_ref().map(|node| connect(node, 1));
    for tag in ["{b}", "{f}"] {
        ok(&nodes[0], &format!("DEBUG POPULATE 500 {tag}"));
        run(&mut clients[0], &format!("DEBUG POPULATE 1 {tag} 2000000"));
    }
    // With these keys on the second node, only an exchange of slots improves the balance.
    for tag in ["{a}", "{d}"] {
        ok(&nodes[1], &format!("DEBUG POPULATE 12 {tag} 100000"));
    }
    let line = format!("rebalance {} --by memory", address(&nodes[0]));
    // The first node shrinks in the end, but may receive a slot before it has given one away.
    ok(&nodes[0], "CONFIG SET maxmemory 4mb");
    fail(&format!("{line} --dry-run"), "would need about");
    ok(&nodes[0], "CONFIG SET maxmemory 0");
    assert_eq!(succeed(&line)["warnings"].to_string(), "[]");
    assert_eq!(clients.each_mut().map(|client| run(client, "DBSIZE")), [":1"; 2]);
    assert!(actions(&succeed(&line)).is_empty());

    nodes.iter().for_each(|node| _ = call_node(node, "SETRANGE {b} 20000000 x"));
    let warnings = succeed(&line)["warnings"].to_string();
    assert!(
        warnings.contains("cannot be balanced") && warnings.contains("slot 3300"),
        "{warnings}"
    );
}
