//! Servers of different versions. `send-unknown-extension` and `DEBUG REPLICATE` simulate the later
//! one. See `docs/internals/private-formats.md`.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::cluster::nodes::{call_node, node_text};
use crate::group::Group;
use crate::migration::slots::{rewrite_aof, run};
use crate::replication::full_sync::{crash_and_restart, expect_ok, info_field, start};
use crate::replication::links::{assert_same_data, replicaof, wait_for};
use crate::strong::Cluster;
use crate::support::{
    Client, Reply, Server, allow_protocol_errors, encode, redis, valkey, wait_until,
};
use crate::tools::cluster::{addresses, finish, spawn, succeed};

const OPTIONAL: &str = "--send-unknown-extension optional";
const REQUIRED: &str = "--send-unknown-extension required";
const AOF: &str = "--appendonly yes";
const ERROR: &str = "requires a newer version of Tsubame";
const NODE: &str = "--appendonly yes --shutdown-on-sigterm failover --enable-debug-command yes";

/// Adds increasing numbers to a set, on whichever node accepts them. It stops when it is dropped.
struct Writer {
    key: &'static str,
    acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn start(nodes: &[Server], key: &'static str) -> Self {
        let ports = Vec::from_iter(nodes.iter().map(|node| node.port));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let shared = Arc::downgrade(&acknowledged);
        let thread = thread::spawn(move || {
            let (mut ports, mut client) = (ports.into_iter().cycle(), None);
            while let Some(count) = shared.upgrade() {
                client = client.or_else(|| Client::connect(ports.next()?).ok());
                let request = ["SADD", key, &count.load(Relaxed).to_string()];
                match client.as_mut().map(|it| it.send(&request).and_then(|()| it.read())) {
                    Some(Ok(Reply::Int(_))) => _ = count.fetch_add(1, Relaxed),
                    _ => client = None,
                }
                // Limits the rate.
                thread::sleep(Duration::from_millis(2));
            }
        });
        Self { key, acknowledged, thread }
    }

    fn wait_for_writes(&self) {
        let target = self.acknowledged.load(Relaxed) + 100;
        wait_until("writes are acknowledged", || self.acknowledged.load(Relaxed) >= target);
    }

    fn assert_nothing_is_lost(self, primary: &Server) {
        let count = self.acknowledged.load(Relaxed);
        drop(self.acknowledged);
        self.thread.join().expect("the writer does not panic");
        let client = &mut primary.client();
        for number in 0..count {
            assert_eq!(run(client, &format!("SISMEMBER {} {number}", self.key)), ":1", "{number}");
        }
    }
}

fn run_all(server: &Server, lines: &str) {
    let client = &mut server.client();
    lines.split("; ").for_each(|line| _ = run(client, line));
}

fn wait_for_error(server: &Server) {
    wait_until("the server logs the cause", || server.log().contains(ERROR));
}

/// Waits until a server has logged an unknown extension of its own or of its primary.
fn wait_for_logged_extension(server: &Server) {
    wait_until("the AOF has the extension", || {
        let files = fs::read_dir(server.dir().join("appendonlydir")).expect("the AOF is enabled");
        let mut contents = files.flatten().flat_map(|file| fs::read(file.path()));
        contents.any(|bytes| String::from_utf8_lossy(&bytes).contains("\r\ntsubame-test.1?\r\n"))
    });
}

fn assert_startup_fails(server: &mut Server, options: &str, tag: &str) {
    server.spawn_again(&Vec::from_iter(options.split_whitespace()));
    wait_until("the server exits", || server.has_exited());
    assert!(server.log().contains(&format!("'{tag}' {ERROR}")), "{}", server.log());
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_of_a_group_loses_no_write() {
    let mut group = Group::start(NODE);
    let writer = Writer::start(&group.nodes, "set");
    // The last step is a downgrade, so that an older replica follows a newer primary.
    for (node, options) in [(2, OPTIONAL), (0, OPTIONAL), (1, OPTIONAL), (0, "")] {
        writer.wait_for_writes();
        group.restart_with(node, options);
        group.wait_until_in_sync();
    }
    writer.wait_for_writes();
    wait_for_logged_extension(&group.nodes[0]);
    let primary = &group.nodes[group.wait_for_primary(&[0, 1, 2])];
    writer.assert_nothing_is_lost(primary);
    group.nodes.iter().for_each(|node| assert_same_data(node, primary));
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_of_a_cluster_loses_no_write() {
    let mut cluster = Cluster::start(2, 6, NODE);
    let writers = ["b", "a"].map(|key| Writer::start(&cluster.nodes, key));
    for (node, options) in (0..6).rev().map(|node| (node, OPTIONAL)).chain([(0, "")]) {
        cluster.restart_with(node, options);
        cluster.wait_until_in_sync();
        writers.iter().for_each(Writer::wait_for_writes);
    }
    cluster.nodes.iter().for_each(wait_for_logged_extension);
    for (writer, shard) in writers.into_iter().zip([[0, 2, 4], [1, 3, 5]]) {
        let primary = &cluster.nodes[cluster.wait_for_primary(&shard)];
        writer.assert_nothing_is_lost(primary);
        shard.iter().for_each(|node| assert_same_data(&cluster.nodes[*node], primary));
    }
}

/// A primary hands over to its replica at shutdown, so even this mode loses nothing.
#[test]
#[ignore = "slow"]
fn rolling_upgrade_of_an_asynchronous_cluster_loses_no_write() {
    let options = format!("{NODE} --cluster-enabled yes --repl-diskless-sync-delay 0 --threads 2");
    let mut nodes = [(); 6].map(|()| start(&options));
    succeed(&format!("create --replicas 1 {}", addresses(&nodes)));
    // One key of each shard.
    let writers = ["b", "c", "a"].map(|key| Writer::start(&nodes, key));
    for (node, added) in (0..6).rev().map(|node| (node, OPTIONAL)).chain([(0, "")]) {
        nodes[node].restart(&Vec::from_iter(format!("{options} {added}").split_whitespace()));
        let status = format!("status {}", addresses(&nodes[node..=node]));
        wait_until("the cluster is healthy", || finish(spawn(&status))["error"].is_null());
        writers.iter().for_each(Writer::wait_for_writes);
    }
    nodes.iter().for_each(wait_for_logged_extension);
    for writer in writers {
        let exists = format!("EXISTS {}", writer.key);
        let primary = nodes.iter().find(|it| call_node(it, &exists) == ":1").expect("an owner");
        writer.assert_nothing_is_lost(primary);
        let port = primary.port.to_string();
        let mut replicas = nodes.iter().filter(|it| info_field(it, "role") == "slave");
        let replica = replicas.find(|it| info_field(it, "master_port") == port);
        assert_same_data(replica.expect("each shard has a replica"), primary);
    }
}

#[test]
#[ignore = "slow"]
fn group_refuses_an_incompatible_member_and_keeps_serving() {
    allow_protocol_errors();
    let mut group = Group::start("--enable-debug-command yes");
    let writer = Writer::start(&group.nodes, "set");
    writer.wait_for_writes();
    group.restart_with(2, REQUIRED);
    wait_for_error(&group.nodes[0]);
    writer.wait_for_writes();
    group.restart_with(2, "");
    group.wait_until_in_sync();
    let primary = &group.nodes[group.wait_for_primary(&[0, 1, 2])];
    writer.assert_nothing_is_lost(primary);
    assert_same_data(&group.nodes[2], primary);
}

#[test]
#[ignore = "slow"]
fn strong_replicas_replace_an_unreadable_stream_by_a_snapshot() {
    let cluster = Cluster::start(1, 3, AOF);
    let writer = Writer::start(&cluster.nodes, "set");
    writer.wait_for_writes();
    let mut client = cluster.nodes[0].client();
    client.send(&["DEBUG", "REPLICATE", "PING", "tsubame-test.1!"]).expect("sent");
    cluster.nodes[1..].iter().for_each(wait_for_error);
    writer.wait_for_writes();
    cluster.wait_until_in_sync();
    let primary = &cluster.nodes[cluster.wait_for_primary(&[0, 1, 2])];
    writer.assert_nothing_is_lost(primary);
    cluster.nodes.iter().for_each(|node| assert_same_data(node, primary));
}

#[test]
fn replica_halts_before_a_transaction_with_a_required_extension() {
    for action in ["stop", "skip"] {
        let primary = start(OPTIONAL);
        let mut replica = start(&format!("{AOF} --replica-on-unsupported-command {action}"));
        replicaof(&replica, &primary);
        wait_for(&replica, &primary);
        run_all(&primary, "MULTI; INCR n; DEBUG REPLICATE PING tsubame-test.1?:x; EXEC");
        run_all(&primary, "MULTI; INCR n; DEBUG REPLICATE PING tsubame-test.1!:x; EXEC");
        wait_for_error(&replica);
        assert_eq!(info_field(&replica, "replica_halted_command"), "tsubame-test.1!");
        assert_eq!(info_field(&replica, "replica_promotion_blocker"), "halted");
        let offsets =
            ["slave_repl_offset", "replica_halted_offset"].map(|it| info_field(&replica, it));
        assert_eq!(offsets[0], offsets[1]);
        let client = &mut primary.client();
        assert_eq!([run(client, "INCR n"), run(client, "WAIT 1 1")], [":3", ":0"]);
        assert_eq!(node_text(&replica, "GET n"), "1");
        replica.restart(&["--appendonly", "yes"]);
        assert_eq!(node_text(&replica, "GET n"), "1");
    }
}

/// Regression test: the replica reconnected, and failed at the same record, again and again.
#[test]
fn replica_that_skips_commands_stays_disconnected_at_a_required_extension() {
    for record in ["PING tsubame-test.1!", "FT._MERGE \u{2}x"] {
        let (primary, replica) = (start(""), start("--replica-on-unsupported-command skip"));
        replicaof(&replica, &primary);
        wait_for(&replica, &primary);
        run_all(&primary, &format!("DEBUG REPLICATE {record}; SET key value"));
        wait_for_error(&replica);
        assert_eq!(info_field(&replica, "replica_promotion_blocker"), "halted");
        expect_ok(&replica, "CONFIG SET replica-on-unsupported-command resync");
        wait_until("the replica has a snapshot", || call_node(&replica, "GET key") == "\"value\"");
        assert_eq!(info_field(&primary, "sync_partial_ok"), "0");
    }
}

#[test]
fn restarted_replica_halts_at_the_same_offset() {
    for (files, crashes) in [(AOF, true), (AOF, false), ("--save 3600 1", false)] {
        let primary = start("");
        let options = format!("{files} --replicaof 127.0.0.1 {}", primary.port);
        let mut replica = start(&options);
        wait_for(&replica, &primary);
        run_all(&primary, "INCR n; WAIT 1 0");
        if files == AOF {
            run_all(&primary, "INCRBY n 0; WAITAOF 0 1 0");
        }
        run_all(&primary, "MULTI; INCR n; DEBUG REPLICATE PING tsubame-test.1!; EXEC");
        let halted_offset = |replica: &Server| {
            let is_halted = || info_field(replica, "replica_promotion_blocker") == "halted";
            wait_until("the replica halts", is_halted);
            info_field(replica, "replica_halted_offset")
        };
        let offset = halted_offset(&replica);
        match crashes {
            true => crash_and_restart(&mut replica, &options),
            false => replica.restart(&Vec::from_iter(options.split(' '))),
        }
        assert_eq!(halted_offset(&replica), offset);
        assert_eq!(node_text(&replica, "GET n"), "1");
        let client = &mut primary.client();
        assert_eq!([run(client, "INCR n"), run(client, "WAIT 1 1")], [":3", ":0"]);
    }
}

#[test]
fn replica_keeps_its_data_if_the_snapshot_has_a_required_extension() {
    let primary = start(REQUIRED);
    expect_ok(&primary, "SET key new");
    for mode in ["disabled", "on-empty-db", "swapdb"] {
        let replica = start(&format!("--repl-diskless-load {mode}"));
        expect_ok(&replica, "SET key old");
        replicaof(&replica, &primary);
        wait_for_error(&replica);
        expect_ok(&replica, "REPLICAOF NO ONE");
        // A retry may be loading.
        wait_until("the old data is served", || call_node(&replica, "GET key") == "\"old\"");
    }
}

#[test]
fn rdb_file_with_a_required_extension_is_refused() {
    let mut server = start(OPTIONAL);
    run_all(&server, "SET key value; SAVE");
    crash_and_restart(&mut server, REQUIRED);
    assert_eq!(node_text(&server, "GET key"), "value");
    expect_ok(&server, "SAVE");
    server.kill();
    assert_startup_fails(&mut server, "", "tsubame-test.1!");
}

#[test]
fn aof_with_a_required_extension_is_refused_and_never_truncated() {
    let mut transaction = Vec::new();
    for args in [&["MULTI"][..], &["PING", "tsubame-test.1!:x"], &["EXEC"]] {
        encode(&mut transaction, args);
    }
    let mut definitions = Vec::new();
    encode(&mut definitions, &["FT._MERGE", "\u{2}x"]);
    for (tail, tag) in [
        (&transaction[..], "tsubame-test.1!"),
        (b"#tsubame-test.1!:x\r\n", "tsubame-test.1!"),
        (&definitions, "FT._MERGE.2"),
    ] {
        let mut server = start(&format!("{AOF} {OPTIONAL}"));
        expect_ok(&server, "SET key value");
        crash_and_restart(&mut server, AOF);
        assert_eq!(node_text(&server, "GET key"), "value");
        server.kill();
        let path = server.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
        let bytes = [&fs::read(&path).expect("the file exists"), tail].concat();
        fs::write(&path, &bytes).expect("the file is writable");
        let options = format!("{AOF} --aof-load-corrupt-tail-max-size 9999");
        assert_startup_fails(&mut server, &options, tag);
        let check = Command::new(Server::binary()).args(["check-aof", "--fix"]).arg(&path).output();
        let check = check.expect("the tool runs");
        let text = String::from_utf8_lossy(&[check.stdout, check.stderr].concat()).into_owned();
        assert!(!check.status.success() && text.contains(ERROR), "{text}");
        assert_eq!(fs::read(&path).expect("the file exists"), bytes);
    }
}

#[test]
#[ignore = "needs redis-server-8.8 and valkey-server"]
fn redis_and_valkey_ignore_extensions() {
    let write = |server: &Server, key: &str| {
        run_all(server, &format!("MULTI; INCR {key}; BLESS SET {key} NO-EVICT; INCR {key}; EXEC"));
    };
    let check = |peer: &Server| assert_eq!(call_node(peer, "MGET a b"), r#"["2", "2"]"#);
    for binary in [redis(), valkey()] {
        for preamble in ["yes", "no"] {
            let options = format!("{AOF} {OPTIONAL} --aof-use-rdb-preamble {preamble}");
            let mut server = start(&format!("{options} --change-feed feed --rdb-format redis11"));
            // A key of another type keeps the records in the outbox.
            expect_ok(&server, "SET feed blocked");
            write(&server, "a");
            rewrite_aof(&server);
            let replica = Server::start_binary(&binary, &[]);
            replicaof(&replica, &server);
            wait_for(&replica, &server);
            write(&server, "b");
            wait_for_logged_extension(&server);
            wait_for(&replica, &server);
            check(&replica);
            assert_eq!(info_field(&replica, "unexpected_error_replies"), "0");
            drop(replica);
            expect_ok(&server, "SAVE");
            for uses_aof in ["no", "yes"] {
                server.kill();
                server.start_again_as(binary.clone(), &["--appendonly", uses_aof]);
                check(&server);
            }
        }
    }
}
