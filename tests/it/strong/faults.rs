//! Failovers with damaged files, slow disks, wrong clocks, partitions and too many clients.

use std::path::PathBuf;
use std::time::Instant;

use super::Cluster;
use crate::faults::network::{LinkState, Network};
use crate::support::{Client, Server, preload_faults, wait_until};
use crate::tools::cluster::{address, finish, spawn};

const STRONG: &str = "--cluster-consistency strong";
const DURABLE: &str = "--appendonly yes --appendfsync always";

/// Starts one shard of three nodes that obey the files of `preload.c`.
fn start_with_faults(options: &str) -> Cluster {
    let empty = Cluster::empty(&format!("{STRONG} {options}"));
    Cluster { env: vec![preload_faults()], ..empty }.fill(1, 3).synced()
}

/// Starts the shard of the nodes 0, 2 and 4, whose voters are the three nodes of another shard.
fn start_with_network() -> Cluster {
    let empty = Cluster::empty(STRONG);
    let cluster = Cluster { network: Some(Network::with_nodes(6)), ..empty }.fill(2, 6).synced();
    cluster.set_voters([1, 3, 5]);
    assert_eq!(cluster.call(0, "SET b acknowledged"), "+OK");
    cluster
}

impl Cluster {
    fn file(&self, node: usize, name: &str) -> PathBuf {
        self.nodes[node].dir().join(name)
    }

    fn set_links(&self, state: LinkState, node: usize, others: &[usize]) {
        let is_between = |a, b| a == node && others.contains(&b);
        let network = self.network.as_ref().expect("the cluster has a proxy");
        network.set(state, |from, to| is_between(from, to) || is_between(to, from));
    }

    /// Rewrites the AOF, and waits until that has ended with `status`.
    fn rewrite(&self, node: usize, status: &str) {
        assert!(self.call(node, "BGREWRITEAOF").starts_with('+'));
        let status = format!("bgrewrite_status:{status}");
        wait_until("the rewrite has ended", || {
            let info = self.call(node, "INFO persistence");
            ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0", &status]
                .iter()
                .all(|it| info.contains(it))
        });
    }

    /// Appends to the last incremental file of a node that is down.
    fn append_to_aof(&self, node: usize, tail: &[u8]) {
        let files = std::fs::read_dir(self.file(node, "appendonlydir")).expect("an AOF");
        let is_incr = |path: &PathBuf| path.to_string_lossy().ends_with(".incr.aof");
        let path = files.flatten().map(|it| it.path()).filter(is_incr).max().expect("a file");
        let content = std::fs::read(&path).expect("the file exists");
        std::fs::write(path, [&content, tail].concat()).expect("the file is writable");
    }

    fn problems(&self, node: usize) -> String {
        finish(spawn(&format!("status {}", address(&self.nodes[node]))))["problems"].to_string()
    }
}

/// Kills the nodes 0, 2 and 4 after two writes. The files `names` of the nodes `damaged` return to
/// their state after the first write.
fn crash_and_roll_back(damaged: &[usize], names: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(2, 6, DURABLE);
    cluster.set_voters([1, 3, 5]);
    assert_eq!(cluster.call(0, "SET b first"), "+OK");
    let mut old = Vec::new();
    for (node, name) in damaged.iter().flat_map(|node| names.iter().map(move |name| (*node, name)))
    {
        let is_incr = |path: &PathBuf| path.to_string_lossy().ends_with(".incr.aof");
        let path = match std::fs::read_dir(cluster.file(node, name)) {
            Ok(files) => files.map(|it| it.expect("a file").path()).filter(is_incr).max(),
            Err(_) => Some(cluster.file(node, name)),
        };
        let path = path.expect("an incremental file");
        old.push((std::fs::read(&path).expect("the file exists"), path));
    }
    assert_eq!(cluster.call(0, "SET b second"), "+OK");
    [0, 2, 4].into_iter().for_each(|node| cluster.nodes[node].kill());
    old.iter().for_each(|(bytes, path)| std::fs::write(path, bytes).expect("the file is writable"));
    cluster
}

#[test]
#[ignore = "slow"]
fn truncated_files_do_not_replace_the_only_intact_copy() {
    let mut cluster = crash_and_roll_back(&[2, 4], &["appendonlydir"]);
    [2, 4].into_iter().for_each(|node| cluster.start_again(node));
    [2, 4].into_iter().for_each(|node| cluster.wait_for_info(node, "shard_state", "out-of-sync"));
    cluster.assert_refused(2, "CLUSTER FAILOVER FORCE", "not in sync");
    cluster.start_again(0);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 2, 4]), "GET b"), "\"second\"");
}

#[test]
#[ignore = "slow"]
fn shard_whose_files_end_in_zeros_restarts_by_itself() {
    let mut cluster = Cluster::start(1, 3, DURABLE);
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    (0..3).for_each(|node| cluster.nodes[node].kill());
    for (node, start) in
        ["", "*2\r\n$3\r\nDEL\r\n$3\r\nkey", "*1\r\n$5\r\nMULTI\r\n"].iter().enumerate()
    {
        cluster.append_to_aof(node, (start.to_string() + &"\0".repeat(100_000)).as_bytes());
        cluster.start_again(node);
    }
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 1, 2]), "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn copy_with_zeros_for_synced_writes_or_with_another_corrupt_tail_is_not_elected() {
    let mut cluster = crash_and_roll_back(&[2], &["appendonlydir"]);
    cluster.append_to_aof(2, &[0; 600]);
    cluster.append_to_aof(4, b"\0\0damage\0\0");
    cluster.options.extend(["--aof-load-corrupt-tail-max-size", "100"].map(Into::into));
    [2, 4].into_iter().for_each(|node| cluster.start_again(node));
    // The next start finds an AOF that passes every check.
    cluster.nodes[4].kill();
    cluster.start_again(4);
    [2, 4].into_iter().for_each(|node| cluster.wait_for_info(node, "shard_state", "out-of-sync"));
    cluster.start_again(0);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 2, 4]), "GET b"), "\"second\"");
}

#[test]
#[ignore = "slow"]
fn older_copy_of_a_directory_waits_for_another_node() {
    let mut cluster = crash_and_roll_back(&[2], &["appendonlydir", "nodes.conf.synced"]);
    cluster.start_again(2);
    cluster.wait_for_info(2, "shard_state", "unconfirmed");
    cluster.assert_refused(2, "CLUSTER FAILOVER FORCE", "has confirmed");
    // Two of the three nodes are enough.
    cluster.start_again(4);
    assert_eq!(cluster.wait_for_primary(&[2, 4]), 4);
    assert_eq!(cluster.call(4, "GET b"), "\"second\"");
}

#[test]
#[ignore = "slow"]
fn copy_that_was_changed_before_its_end_or_outside_the_cluster_is_not_elected() {
    let mut cluster = crash_and_roll_back(&[], &[]);
    let base = std::fs::read_dir(cluster.file(2, "appendonlydir")).expect("an AOF").flatten();
    let base = base.map(|it| it.path()).find(|it| it.to_string_lossy().ends_with(".base.rdb"));
    std::fs::write(base.expect("a base file"), "").expect("the file is writable");
    let dir = cluster.nodes[4].dir().display().to_string();
    assert!(Server::startup_error(&["--dir", &dir]).contains("first delete nodes.conf*"));
    // Another name for that file gets past the check.
    let options = format!("{DURABLE} --cluster-config-file other.conf");
    cluster.nodes[4].start_again(&options.split(' ').collect::<Vec<_>>());
    assert_eq!(cluster.call(4, "SET b standalone"), "+OK");
    cluster.nodes[4].kill();
    [2, 4].into_iter().for_each(|node| cluster.start_again(node));
    [2, 4].into_iter().for_each(|node| cluster.wait_for_info(node, "shard_state", "out-of-sync"));
    cluster.start_again(0);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 2, 4]), "GET b"), "\"second\"");
}

#[test]
#[ignore = "slow"]
fn copy_whose_base_is_cut_between_two_commands_is_not_elected() {
    let mut cluster = Cluster::start(1, 3, DURABLE);
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    for node in [1, 2] {
        assert_eq!(cluster.call(node, "CONFIG SET aof-use-rdb-preamble no"), "+OK");
        cluster.rewrite(node, "ok");
    }
    (0..3).for_each(|node| cluster.nodes[node].kill());
    for node in [1, 2] {
        let files = std::fs::read_dir(cluster.file(node, "appendonlydir")).expect("an AOF");
        let is_base = |path: &PathBuf| path.to_string_lossy().ends_with(".base.aof");
        let path = files.flatten().map(|it| it.path()).find(is_base).expect("a base file");
        let text = std::fs::read_to_string(&path).expect("the file exists");
        let end = text.find("*3\r\n$3\r\nSET").expect("the base has the key");
        std::fs::write(path, &text[..end]).expect("the file is writable");
        cluster.start_again(node);
    }
    [1, 2].into_iter().for_each(|node| cluster.wait_for_info(node, "shard_state", "out-of-sync"));
    cluster.start_again(0);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 1, 2]), "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn damaged_copy_that_a_recovery_has_promoted_is_intact_after_the_next_crash() {
    let mut cluster = Cluster::start(1, 3, DURABLE);
    assert_eq!(cluster.call(0, "SET lost value"), "+OK");
    cluster.rewrite(0, "ok");
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    (0..3).for_each(|node| cluster.nodes[node].kill());
    let files = std::fs::read_dir(cluster.file(0, "appendonlydir")).expect("an AOF");
    let is_base = |path: &PathBuf| path.to_string_lossy().contains(".base.");
    let base = files.flatten().map(|it| it.path()).find(is_base).expect("a base file");
    std::fs::write(base, "").expect("the file is writable");
    for node in [1, 2] {
        std::fs::remove_dir_all(cluster.file(node, "appendonlydir")).expect("an AOF");
    }
    (0..3).for_each(|node| cluster.start_again(node));
    cluster.tool("recover", 0, "--yes");
    assert_eq!(cluster.wait_for_primary(&[0, 1, 2]), 0);
    wait_until("the AOF is rewritten", || cluster.nodes[0].log().contains("rewrite finished"));
    cluster.nodes[0].kill();
    cluster.start_again(0);
    assert!(!cluster.nodes[0].log().contains("lacks its base"));
}

#[test]
#[ignore = "slow"]
fn copy_that_lacks_an_earlier_incremental_file_is_not_elected() {
    check_missing_incremental_file("yes", "rdb");
    check_missing_incremental_file("no", "aof");
}

fn check_missing_incremental_file(preamble: &str, suffix: &str) {
    let mut cluster = Cluster::start(2, 6, &format!("{DURABLE} --aof-use-rdb-preamble {preamble}"));
    cluster.set_voters([1, 3, 5]);
    [2, 4].into_iter().for_each(|node| cluster.rewrite(node, "ok"));
    assert_eq!(cluster.call(0, "SET b first"), "+OK");
    let first_files = [2, 4].map(|node| {
        let files = std::fs::read_dir(cluster.file(node, "appendonlydir")).expect("an AOF");
        let is_incr = |path: &PathBuf| path.to_string_lossy().ends_with(".incr.aof");
        let first = files.flatten().map(|it| it.path()).filter(is_incr).max().expect("a file");
        // A rewrite that cannot install its base leaves two incremental files with writes.
        let name = |seq: u32| format!("appendonlydir/appendonly.aof.{seq}.base.{suffix}");
        let seq = (1..20).rfind(|seq| cluster.file(node, &name(*seq)).exists()).expect("a base");
        let blocked = cluster.file(node, &name(seq + 1));
        std::fs::create_dir(&blocked).expect("the directory is writable");
        cluster.rewrite(node, "err");
        std::fs::remove_dir(blocked).expect("the directory is empty");
        first
    });
    assert_eq!(cluster.call(0, "SET {b}other second"), "+OK");
    [0, 2, 4].into_iter().for_each(|node| cluster.nodes[node].kill());
    std::fs::write(&first_files[0], "").expect("the file is writable");
    let manifest = cluster.file(4, "appendonlydir/appendonly.aof.manifest");
    let (text, name) = (std::fs::read_to_string(&manifest), first_files[1].file_name());
    let (text, name) = (text.expect("a manifest"), name.expect("a name").to_string_lossy());
    let rest: String = text.split_inclusive('\n').filter(|line| !line.contains(&*name)).collect();
    std::fs::write(manifest, rest).expect("the file is writable");
    [2, 4].into_iter().for_each(|node| cluster.start_again(node));
    for node in [2, 4] {
        cluster.wait_for_info(node, "shard_state", "out-of-sync");
        assert!(cluster.nodes[node].log().contains("lacks its base or the end of an earlier part"));
    }
    cluster.start_again(0);
    assert_eq!(cluster.call(cluster.wait_for_primary(&[0, 2, 4]), "GET b"), "\"first\"");
}

#[test]
#[ignore = "slow"]
fn voters_with_slow_disks_elect_a_leader() {
    let mut cluster = start_with_faults("");
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    assert_eq!(cluster.info(0, "metadata_leader"), "1");
    for node in 0..3 {
        std::fs::write(cluster.file(node, "fsync-delay"), "400").expect("a writable directory");
    }
    cluster.nodes[0].kill();
    assert_eq!(cluster.call(cluster.wait_for_primary(&[1, 2]), "GET key"), "\"value\"");
}

#[test]
#[ignore = "slow"]
fn failover_keeps_ttls_whatever_the_clocks_say() {
    let mut cluster = start_with_faults("");
    for (node, offset_ms) in [(1, "3600000"), (2, "-86400000")] {
        std::fs::write(cluster.file(node, "clock-offset"), offset_ms)
            .expect("a writable directory");
        cluster.nodes[node].kill();
        cluster.start_again(node);
        cluster.wait_until_in_sync();
    }
    let (problems, ahead) = (cluster.problems(0), address(&cluster.nodes[1]));
    assert!(problems.contains(&format!("the system clock of {ahead} is 3")), "{problems}");
    let started = Instant::now();
    assert_eq!(cluster.call(0, "SET lock owner PX 600000"), "+OK");
    for node in [1, 2, 0, 1] {
        assert_eq!(cluster.call(node, "CLUSTER FAILOVER FORCE"), "+OK");
        let ttl_ms = cluster.call(cluster.wait_for_primary(&[node]), "PTTL lock")[1..].parse();
        let expected = 599_000 - started.elapsed().as_millis() as i64..=601_000;
        assert!(ttl_ms.as_ref().is_ok_and(|it| expected.contains(it)), "node {node}: {ttl_ms:?}");
        cluster.wait_until_in_sync();
    }
    assert_eq!(cluster.call(1, "CLUSTER CONSISTENCY RESET-CLOCK"), "+OK");
    assert_eq!(cluster.info(1, "clock_offset_ms"), "0");
    // A worker reads the clock once per millisecond.
    cluster.wait_for_reply(1, "GET lock", "$-1");
}

#[test]
#[ignore = "slow"]
fn replicas_are_admitted_above_maxclients() {
    let mut cluster = Cluster::start(1, 3, "");
    let mut clients = [1, 2].map(|node| cluster.nodes[node].client());
    for client in &mut clients {
        assert_eq!(client.call(&["CONFIG", "SET", "maxclients", "1"]).to_string(), "+OK");
    }
    let unknown =
        format!("*3\r\n$8\r\nREPLCONF\r\n$19\r\nset-cluster-node-id\r\n$40\r\n{:040}\r\n", 0);
    for request in ["", "PING\r\n", &unknown] {
        let mut client = Client::connect(cluster.nodes[1].port).expect("the server accepts");
        client.send_raw(request.as_bytes()).expect("sent");
        let reply = client.read().expect("a reply").to_string();
        assert_eq!(reply, "-ERR max number of clients reached");
    }
    cluster.nodes[0].kill();
    wait_until("a node accepts a write", || {
        clients.iter_mut().any(|client| client.call(&["SET", "key", "1"]).to_string() == "+OK")
    });
}

#[test]
#[ignore = "slow"]
fn replicas_take_over_from_a_primary_that_has_removed_them() {
    let cluster = start_with_network();
    // The replicas do not suspect the primary before it has removed both.
    for node in [2, 4] {
        assert_eq!(cluster.call(node, "CONFIG SET cluster-node-timeout 600000"), "+OK");
    }
    cluster.set_links(LinkState::Held, 0, &[2, 4]);
    cluster.wait_for_info(0, "shard_copies", "1");
    cluster.wait_for_reply(0, "GET b", "\"acknowledged\"");
    for node in [2, 4] {
        assert_eq!(cluster.call(node, "CONFIG SET cluster-node-timeout 3000"), "+OK");
    }
    assert_eq!(cluster.call(cluster.wait_for_primary(&[2, 4]), "GET b"), "\"acknowledged\"");
}

#[test]
#[ignore = "slow"]
fn replicas_that_cannot_reach_the_raft_leader_elect_a_successor() {
    let cluster = start_with_network();
    let leader = || [1, 3, 5].into_iter().find(|it| cluster.info(*it, "metadata_leader") == "1");
    let mut found = None;
    wait_until("the voters have a leader", || {
        found = leader();
        found.is_some()
    });
    for node in [2, 4] {
        cluster.set_links(LinkState::Held, node, &[0, found.expect("a leader")]);
    }
    let successor = cluster.wait_for_primary(&[2, 4]);
    assert_eq!(cluster.call(successor, "SET b new GET"), "\"acknowledged\"");
}

#[test]
#[ignore = "slow"]
fn primary_without_a_lease_serves_nothing_and_releases_blocked_clients() {
    let cluster = start_with_network();
    // The client blocks first, because the lease can lapse as soon as a link is held.
    let mut blocked = cluster.nodes[0].client();
    blocked.send(&["BLPOP", "{b}list", "0"]).expect("sent");
    wait_until("the client blocks", || {
        cluster.call(0, "INFO clients").contains("blocked_clients:1")
    });
    cluster.set_links(LinkState::Held, 2, &[4]);
    for node in [2, 4] {
        assert_eq!(cluster.call(node, "CONFIG SET cluster-replica-no-failover yes"), "+OK");
    }
    cluster.set_links(LinkState::Held, 0, &[2, 4]);
    cluster.wait_for_info(0, "shard_copies", "1");
    // The old primary never learns of the election, so only its lease prevents a stale read.
    cluster.set_links(LinkState::Held, 0, &[1, 3, 5]);
    cluster.set_links(LinkState::Open, 2, &[4]);
    let eligible =
        [2, 4].into_iter().find(|node| cluster.call(*node, "CLUSTER FAILOVER FORCE") == "+OK");
    let successor = cluster.wait_for_primary(&[eligible.expect("an eligible replica")]);
    assert_eq!(cluster.call(successor, "SET b new"), "+OK");
    cluster.assert_refused(0, "GET b", "CLUSTERDOWN");
    assert!(blocked.read().expect("a reply").to_string().starts_with("-CLUSTERDOWN"));
}

#[test]
#[ignore = "slow"]
fn lease_follows_the_node_timeout() {
    let mut cluster = Cluster::start(1, 3, "");
    for (timeout_ms, lease_ms) in [("6000", "3000"), ("2000", "1000")] {
        let line = format!("CONFIG SET cluster-node-timeout {timeout_ms}");
        (0..3).for_each(|node| assert_eq!(cluster.call(node, &line), "+OK"));
        (0..3).for_each(|node| cluster.wait_for_info(node, "lease_ms", lease_ms));
    }
    cluster.nodes[0].kill();
    assert_eq!(cluster.call(cluster.wait_for_primary(&[1, 2]), "SET key value"), "+OK");
}
