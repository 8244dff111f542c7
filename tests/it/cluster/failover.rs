//! Tests of cluster failover: replicas take over, and slots keep their data when they move back.

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::nodes::{call_node, form_cluster, node_text, wait_for_cluster};
use crate::support::commands::assert_replies;
use crate::support::{Client, Reply, Server, TEST_TIMEOUT, valkey, wait_until};

const TIMEOUT_MS: u64 = 4000;
/// The manual failover timeout is long, because a replica may be slow to take over.
const OPTIONS: &str = "--cluster-enabled yes --cluster-node-timeout 4000 --cluster-manual-failover-timeout 30000 \
    --enable-debug-command yes";

fn start_node() -> Server {
    start_node_from(&Server::binary())
}

pub(super) fn options() -> Vec<&'static str> {
    OPTIONS.split_whitespace().collect()
}

fn start_node_from(binary: &Path) -> Server {
    Server::start_binary(binary, &options())
}

pub(super) fn cluster_with_replicas() -> Vec<Server> {
    form_with_replicas((0..6).map(|_| start_node()).collect())
}

/// Makes the first three nodes primaries and the other three their replicas, in the same order.
fn form_with_replicas(nodes: Vec<Server>) -> Vec<Server> {
    let all: Vec<&Server> = nodes.iter().collect();
    form_cluster(&all[..3]);
    for replica in &nodes[3..] {
        assert_eq!(
            call_node(&nodes[0], &format!("CLUSTER MEET 127.0.0.1 {}", replica.port)),
            "+OK"
        );
    }
    wait_for_cluster("all nodes know each other", &all, || {
        all.iter().all(|node| node_text(node, "CLUSTER INFO").contains("cluster_known_nodes:6\r\n"))
    });
    for (primary, replica) in nodes.iter().zip(&nodes[3..]) {
        let command = format!("CLUSTER REPLICATE {}", node_text(primary, "CLUSTER MYID"));
        assert_eq!(call_node(replica, &command), "+OK");
    }
    wait_for_cluster("replicas are in sync", &all, || {
        nodes[3..]
            .iter()
            .all(|node| node_text(node, "INFO replication").contains("master_link_status:up"))
            && nodes[..3]
                .iter()
                .all(|node| node_text(node, "CLUSTER NODES").matches(" slave ").count() == 3)
    });
    nodes
}

/// Raises the node timeout beyond the duration of a test, so that no failover is caused by a
/// timeout.
fn disable_failure_detection(nodes: &[Server]) {
    for node in nodes {
        assert_eq!(call_node(node, "CONFIG SET cluster-node-timeout 600000"), "+OK");
    }
}

pub(crate) fn kill(node: &Server) {
    let pid = Pid::from_raw(node.pid() as i32).expect("a valid pid");
    kill_process(pid, Signal::KILL).expect("the signal should be delivered");
}

pub(super) fn is_primary(node: &Server) -> bool {
    node_text(node, "INFO replication").contains("role:master")
}

/// A minimal cluster client. It follows redirections and tries another node if one does not
/// respond.
struct ClusterClient {
    ports: Vec<u16>,
    connections: HashMap<u16, Client>,
    port: u16,
}

impl ClusterClient {
    fn new(nodes: &[Server]) -> Self {
        let ports: Vec<u16> = nodes.iter().map(|node| node.port).collect();
        Self { port: ports[0], ports, connections: HashMap::new() }
    }

    /// Sends a command until a node serves it. If the connection fails, the command may or may not
    /// have run.
    fn call(&mut self, args: &[&str]) -> Result<Reply, String> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while Instant::now() < deadline {
            let port = self.port;
            let cached = self.connections.remove(&port);
            let Some(mut connection) = cached.or_else(|| Client::connect(port).ok()) else {
                self.try_next_node();
                continue;
            };
            let reply = connection.send(args).and_then(|()| connection.read());
            let Ok(reply) = reply else {
                self.try_next_node();
                return Err("the connection broke".into());
            };
            self.connections.insert(port, connection);
            let text = reply.to_string();
            if let Some(address) = text.strip_prefix("-MOVED ") {
                let port = address.rsplit(':').next().and_then(|port| port.parse().ok());
                self.port = port.expect("a port");
            } else if text.starts_with("-CLUSTERDOWN") {
                self.try_next_node();
            } else {
                return Ok(reply);
            }
        }
        Err("no node serves the command".into())
    }

    fn try_next_node(&mut self) {
        std::thread::sleep(Duration::from_millis(5));
        let at = self.ports.iter().position(|port| *port == self.port).unwrap_or(0);
        self.port = self.ports[(at + 1) % self.ports.len()];
    }
}

fn int(reply: &Reply) -> i64 {
    reply.to_string().trim_start_matches(':').parse().unwrap_or_else(|_| panic!("{reply}"))
}

/// `foo` is in slot 12182, which belongs to the third node.
#[test]
fn failed_primary_is_replaced_without_losing_replicated_writes() {
    let nodes = cluster_with_replicas();
    let mut client = ClusterClient::new(&nodes);
    for value in 1..=100 {
        assert_eq!(int(&client.call(&["INCR", "foo"]).expect("the command should succeed")), value);
    }
    assert_eq!(int(&client.call(&["WAIT", "1", "60000"]).expect("the command should succeed")), 1);
    kill(&nodes[2]);
    let killed = Instant::now();
    while client.call(&["SET", "{foo}other", "1"]).is_err() {}
    let elapsed = killed.elapsed();
    println!("served again after {elapsed:?} with a node timeout of {TIMEOUT_MS} ms");
    assert!(elapsed < TEST_TIMEOUT, "{elapsed:?}");
    assert_eq!(client.call(&["GET", "foo"]).expect("a reply").to_string(), "\"100\"");
    assert!(is_primary(&nodes[5]));
}

#[test]
#[ignore = "slow"]
fn manual_failover_loses_no_acknowledged_write() {
    let nodes = cluster_with_replicas();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                let (nodes, is_done) = (&nodes, &is_done);
                scope.spawn(move || {
                    let mut client = ClusterClient::new(nodes);
                    let (key, mut count) = (format!("{{foo}}{writer}"), 0);
                    while !is_done.load(Ordering::Relaxed) {
                        let reply =
                            client.call(&["INCR", &key]).expect("no connection should fail");
                        count += 1;
                        assert_eq!(int(&reply), count, "{key}");
                    }
                    count
                })
            })
            .collect();
        for round in 0..4 {
            let replica = &nodes[if round % 2 == 0 { 5 } else { 2 }];
            wait_until("the replica is in sync", || {
                node_text(replica, "INFO replication").contains("master_link_status:up")
            });
            assert_eq!(call_node(replica, "CLUSTER FAILOVER"), "+OK");
            wait_until("the replica is promoted", || is_primary(replica));
        }
        is_done.store(true, Ordering::Relaxed);
        for writer in writers {
            assert!(writer.join().expect("every increment was kept") > 0);
        }
    });
}

#[test]
#[ignore = "slow"]
fn slot_that_moves_back_and_forth_keeps_its_keys() {
    let nodes = [start_node(), start_node()];
    form_cluster(&[&nodes[0], &nodes[1]]);
    let ids = [node_text(&nodes[0], "CLUSTER MYID"), node_text(&nodes[1], "CLUSTER MYID")];
    let keys: Vec<String> = (0..20).map(|key| format!("{{foo}}{key}")).collect();
    for key in &keys {
        assert_eq!(call_node(&nodes[1], &format!("SET {key} 0")), "+OK");
    }
    for round in 1..=20 {
        // Move the slot from the second node to the first, and back.
        for (from, to) in [(1, 0), (0, 1)] {
            let (mut source, mut target) = (nodes[from].client(), nodes[to].client());
            let ok = |reply: Reply| assert_eq!(reply.to_string(), "+OK");
            ok(target.call(&["CLUSTER", "SETSLOT", "12182", "IMPORTING", &ids[from]]));
            ok(source.call(&["CLUSTER", "SETSLOT", "12182", "MIGRATING", &ids[to]]));
            for key in &keys {
                let Reply::Bulk(value) = source.call(&["DUMP", key]) else {
                    panic!("{key} is missing")
                };
                ok(target.call(&["ASKING"]));
                ok(target.call(&[b"RESTORE".as_slice(), key.as_bytes(), b"0", &value]));
                // Leave one key behind, as an aborted migration would. It is deleted when the slot
                // is lost.
                if key != &keys[0] {
                    assert_eq!(source.call(&["DEL", key]).to_string(), ":1");
                }
            }
            ok(target.call(&["CLUSTER", "SETSLOT", "12182", "NODE", &ids[to]]));
            wait_until("the old owner redirects", || {
                call_node(&nodes[from], "GET {foo}1").starts_with("-MOVED")
            });
            for key in &keys {
                assert_eq!(
                    target.call(&["INCR", key]).to_string(),
                    format!(":{}", round * 2 - from as i64)
                );
            }
        }
    }
}

/// The primary has no persistence and restarts before any node detects a failure.
#[test]
#[ignore = "slow"]
fn primary_that_restarts_empty_yields_to_its_replica() {
    let mut nodes = cluster_with_replicas();
    assert_eq!(call_node(&nodes[2], "SET foo bar"), "+OK");
    nodes[2].restart(&options());
    wait_for_cluster("the replica is promoted", &[], || is_primary(&nodes[5]));
    let mut client = ClusterClient::new(&nodes);
    assert_eq!(client.call(&["GET", "foo"]).expect("a reply").to_string(), "\"bar\"");
    wait_for_cluster("the old primary replicates and has the key again", &[], || {
        !is_primary(&nodes[2]) && call_node(&nodes[2], "DBSIZE") == ":1"
    });
}

/// Regression test: the restarted primaries did not vote, and after 5 s their replicas copied the
/// empty data sets.
#[test]
#[ignore = "slow"]
fn all_primaries_restart_empty_and_their_replicas_keep_the_data() {
    let mut nodes = cluster_with_replicas();
    disable_failure_detection(&nodes[3..]);
    for (node, key) in nodes.iter().zip(["b", "c", "a"]) {
        let mut client = node.client();
        assert_eq!(client.call(&["SET", key, "1"]).to_string(), "+OK");
        assert_eq!(client.call(&["WAIT", "1", "0"]).to_string(), ":1");
    }
    nodes[..3].iter_mut().for_each(Server::kill);
    nodes[..3].iter_mut().for_each(|node| node.start_again(&options()));
    let all: Vec<&Server> = nodes.iter().collect();
    wait_for_cluster("every node has its key", &all, || {
        nodes[3..].iter().all(is_primary)
            && nodes.iter().all(|node| call_node(node, "DBSIZE") == ":1")
    });
}

/// Returns a primary and a replica that joined after the last write.
fn shard_with_late_replica() -> [Server; 2] {
    let [primary, replica] = [(); 2].map(|()| Server::start(&options()));
    assert_eq!(call_node(&primary, "CLUSTER ADDSLOTSRANGE 0 16383"), "+OK");
    wait_for_cluster("the key is written", &[&primary], || call_node(&primary, "SET a 1") == "+OK");
    assert_eq!(call_node(&replica, &format!("CLUSTER MEET 127.0.0.1 {}", primary.port)), "+OK");
    let command = format!("CLUSTER REPLICATE {}", node_text(&primary, "CLUSTER MYID"));
    wait_for_cluster("the primary is known", &[&replica], || {
        call_node(&replica, &command) == "+OK"
    });
    wait_for_cluster("the replica has the key", &[&primary, &replica], || {
        node_text(&replica, "INFO replication").contains("master_link_status:up")
            && node_text(&primary, "CLUSTER NODES").contains(" slave ")
    });
    [primary, replica]
}

/// Regression test: both offsets were 0, so the replica copied the empty primary.
#[test]
#[ignore = "slow"]
fn a_replica_that_joined_after_the_last_write_keeps_the_data() {
    let [mut primary, replica] = shard_with_late_replica();
    primary.kill();
    primary.start_again(&options());
    wait_for_cluster("the replica takes over", &[&primary, &replica], || {
        is_primary(&replica)
            && [&primary, &replica].iter().all(|node| call_node(node, "DBSIZE") == ":1")
    });
}

#[test]
#[ignore = "slow"]
fn a_restarted_primary_waits_for_a_replica_that_is_loading_its_snapshot() {
    let [mut primary, replica] = shard_with_late_replica();
    assert_eq!(call_node(&replica, "CLUSTER REPLICATE NO ONE"), "+OK");
    for n in 0..100 {
        assert_eq!(call_node(&primary, &format!("SET key{n} 1")), "+OK");
    }
    assert_eq!(call_node(&replica, "CONFIG SET key-load-delay 50000"), "+OK");
    let order = format!("CLUSTER REPLICATE {}", node_text(&primary, "CLUSTER MYID"));
    assert_eq!(call_node(&replica, &order), "+OK");
    wait_for_cluster("the replica loads the snapshot", &[&primary, &replica], || {
        node_text(&replica, "INFO persistence").contains("\nloading:1")
            && node_text(&primary, "CLUSTER NODES").contains(" slave ")
    });
    primary.kill();
    primary.start_again(&options());
    wait_for_cluster("the replica takes over", &[&primary, &replica], || {
        assert_ne!(call_node(&primary, "SET lost 1"), "+OK");
        is_primary(&replica)
    });
    assert_eq!(call_node(&replica, "DBSIZE"), ":101");
}

/// Regression test: a primary that crashed before it had saved the role of its replica served after
/// the restart. The replica later took over and discarded the new writes.
#[test]
#[ignore = "slow"]
fn primary_sends_no_data_to_a_replica_that_is_missing_from_its_cluster_config() {
    let [primary, replica] = shard_with_late_replica();
    let saved = || std::fs::read_to_string(primary.dir().join("nodes.conf")).expect("nodes.conf");
    assert_eq!(call_node(&replica, "CLUSTER REPLICATE NO ONE"), "+OK");
    wait_until("the former replica has left the shard", || !saved().contains(" slave "));
    assert_eq!(call_node(&primary, "CONFIG SET cluster-node-timeout 500"), "+OK");
    assert_eq!(call_node(&primary, "DEBUG DROP-CLUSTER-PACKET-FILTER -2"), "+OK");
    let order = format!("CLUSTER REPLICATE {}", node_text(&primary, "CLUSTER MYID"));
    assert_eq!(call_node(&replica, &order), "+OK");
    wait_until("the primary refuses the replica", || {
        assert_eq!(call_node(&replica, "DBSIZE"), ":0");
        primary.log().contains("the cluster bus has not confirmed node")
    });
    assert_eq!(call_node(&primary, "CONFIG SET cluster-node-timeout 4000"), "+OK");
    assert_eq!(call_node(&primary, "DEBUG DROP-CLUSTER-PACKET-FILTER -1"), "+OK");
    wait_until("the replica has the key", || call_node(&replica, "DBSIZE") == ":1");
    assert!(saved().contains(" slave "));
}

/// Regression test: the bus message that confirmed a replica also started the primary's recovery,
/// and the waiting `PSYNC` was served nevertheless.
#[test]
fn waiting_psync_fails_if_a_recovery_starts() {
    let mut nodes = [start_node(), start_node()];
    // Without the other slots the primary never serves, so its recovery can start at any time.
    assert_eq!(call_node(&nodes[0], "CLUSTER ADDSLOTS 0"), "+OK");
    nodes[0].restart(&options());
    disable_failure_detection(&nodes);
    let [primary, replica] = &nodes;
    assert_eq!(call_node(primary, &format!("CLUSTER MEET 127.0.0.1 {}", replica.port)), "+OK");
    let [primary_id, replica_id] = [primary, replica].map(|node| node_text(node, "CLUSTER MYID"));
    wait_until("the nodes know each other", || {
        node_text(primary, "CLUSTER NODES").contains(&replica_id)
            && node_text(replica, "CLUSTER NODES").contains(&primary_id)
    });
    let mut link = primary.client();
    assert_replies(&mut link, &[(&format!("REPLCONF SET-CLUSTER-NODE-ID {replica_id}"), "+OK")]);
    link.send(&["PSYNC", "?", "-1"]).expect("sent");
    wait_until("the PSYNC waits", || node_text(primary, "INFO replication").contains("slave0:"));
    // The replica ignores PING messages, so the recovery does not end.
    assert_eq!(call_node(replica, "DEBUG DROP-CLUSTER-PACKET-FILTER 0"), "+OK");
    assert_eq!(call_node(replica, &format!("CLUSTER REPLICATE {primary_id}")), "+OK");
    assert!(link.read().is_err());
    wait_until("the log has the cause", || primary.log().contains("replicas are not known yet"));
}

/// The snapshot of the full sync would bring back deleted keys after a restart of the whole shard.
#[test]
#[ignore = "slow"]
fn a_cluster_replica_without_persistence_keeps_no_snapshot() {
    let [_primary, replica] = shard_with_late_replica();
    assert!(!replica.dir().join("dump.rdb").exists());
}

/// A long-running script does not count as a failure, but stalled event loops do.
#[test]
#[ignore = "slow"]
fn hung_node_is_replaced_but_busy_node_is_not() {
    let nodes = cluster_with_replicas();
    let (busy, hung) = (&nodes[1], &nodes[2]);
    let mut script_client = busy.client();
    let script = format!(
        "local t = redis.call('TIME')[1] + {} while redis.call('TIME')[1] + 0 < t do end return 1",
        3 + 2 * TIMEOUT_MS / 1000
    );
    script_client.send(&["EVAL", &script, "0"]).expect("the request should be sent");
    let mut sleeper = hung.client();
    sleeper.send(&["DEBUG", "SLEEP", "15"]).expect("the request should be sent");
    wait_for_cluster("the hung node is replaced", &[], || is_primary(&nodes[5]));
    assert_eq!(script_client.read().expect("the script should finish").to_string(), ":1");
    assert!(is_primary(busy) && !is_primary(&nodes[4]));
    assert_eq!(sleeper.read().expect("DEBUG SLEEP should finish").to_string(), "+OK");
    wait_for_cluster("the hung node becomes a replica", &[], || !is_primary(hung));
}

/// In a two-node cluster, a node that loses contact with the other rejects writes. A running script
/// still finishes, because it would otherwise be applied partially.
#[test]
#[ignore = "slow"]
fn partition_rejects_new_scripts_but_lets_running_ones_finish() {
    let nodes = [start_node(), start_node()];
    form_cluster(&[&nodes[0], &nodes[1]]);
    let signal = |signal| nodes[0].signal(signal);
    let script = "redis.call('INCR', KEYS[1]) local last = redis.call('TIME')[1] + ARGV[1] \
        while redis.call('TIME')[1] + 0 < last do end return redis.call('INCR', KEYS[1])";
    let mut client = nodes[1].client();
    signal(Signal::STOP);
    let seconds = (2 * TIMEOUT_MS / 1000).to_string();
    assert_eq!(client.call(&["EVAL", script, "1", "foo", &seconds]).to_string(), ":2");
    let expected_error = "-CLUSTERDOWN The cluster is down";
    assert_eq!(client.call(&["EVAL", script, "1", "foo", "0"]).to_string(), expected_error);
    signal(Signal::CONT);
    wait_for_cluster("the nodes are in contact again", &[], || {
        call_node(&nodes[1], "SET other{foo} 1") == "+OK"
    });
    let open_slot =
        format!("CLUSTER SETSLOT 12182 MIGRATING {}", node_text(&nodes[0], "CLUSTER MYID"));
    assert_eq!(call_node(&nodes[1], &open_slot), "+OK");
    signal(Signal::STOP);
    wait_until("writes are rejected", || {
        call_node(&nodes[1], "SET other{foo} 1") == expected_error
    });
    // The cluster state is not `fail` yet.
    assert_eq!(client.call(&["EVAL", script, "1", "foo", "0"]).to_string(), expected_error);
    // Another node may own the slot by now and have newer values.
    let migrate = format!("MIGRATE 127.0.0.1 {} other{{foo}} 0 100", nodes[0].port);
    assert_eq!(call_node(&nodes[1], &migrate), expected_error);
    // A write without keys does not exempt the rest of a script from the check.
    for key in ["other{foo}", "bar"] {
        let script = format!("redis.pcall('flushdb', 'bad') return redis.call('set', '{key}', 1)");
        let reply = client.call(&["EVAL", &script, "0"]).to_string();
        assert!(reply.starts_with("-ERR"), "{key}: {reply}");
    }
    assert_eq!(call_node(&nodes[1], "CONFIG SET cluster-allow-reads-when-down yes"), "+OK");
    wait_until("the cluster is down", || {
        node_text(&nodes[1], "CLUSTER INFO").contains("cluster_state:fail")
    });
    let script = "redis.pcall('flushdb', 'bad') return redis.call('set', KEYS[1], 1)";
    let reply = client.call(&["EVAL", script, "1", "a"]).to_string();
    assert!(reply.starts_with('-'), "{reply}");
    signal(Signal::CONT);
}

/// This also applies to clients that sent `READONLY`.
#[test]
#[ignore = "slow"]
fn replica_redirects_scripts_that_may_write() {
    let (primary, replica) = (start_node(), start_node());
    form_cluster(&[&primary]);
    assert_eq!(call_node(&primary, &format!("CLUSTER MEET 127.0.0.1 {}", replica.port)), "+OK");
    let command = format!("CLUSTER REPLICATE {}", node_text(&primary, "CLUSTER MYID"));
    wait_until("the node becomes a replica", || call_node(&replica, &command) == "+OK");
    wait_for_cluster("the replica is in sync", &[], || {
        node_text(&replica, "INFO replication").contains("master_link_status:up")
    });
    let moved = format!("-MOVED 12182 127.0.0.1:{}", primary.port);
    let mut client = replica.client();
    assert_replies(&mut client, &[("READONLY", "+OK"), ("GET foo", "$-1"), ("SET foo 1", &moved)]);
    let writes = "#!lua\nreturn redis.call('SET', KEYS[1], 1)";
    let reads = "#!lua flags=no-writes\nreturn redis.call('GET', KEYS[1])";
    assert_eq!(client.call(&["EVAL", writes, "1", "foo"]).to_string(), moved);
    assert_eq!(client.call(&["EVAL", reads, "1", "foo"]).to_string(), "$-1");
    assert_replies(&mut client, &[("MULTI", "+OK")]);
    assert_eq!(client.call(&["EVAL", writes, "1", "foo"]).to_string(), moved);
    assert_replies(
        &mut client,
        &[
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
            ("CLUSTER FAILOVER now", "-ERR syntax error"),
            ("CLUSTER FAILOVER FORCE now", "-ERR syntax error"),
        ],
    );

    // A script that was running when another node took over has no effect.
    let slow = "local last = redis.call('TIME')[1] + 2 while redis.call('TIME')[1] + 0 < last do end \
        return redis.call('SET', KEYS[1], 2)";
    let mut blocked = primary.client();
    blocked.send(&["EVAL", slow, "1", "foo"]).expect("the request should be sent");
    // CLUSTER FAILOVER accepts several options at once.
    assert_replies(
        &mut client,
        &[("CLUSTER FAILOVER TAKEOVER FORCE", "+OK"), ("SET foo 1", "+OK")],
    );
    let reply = blocked.read().expect("a reply").to_string();
    assert_eq!(reply, format!("-MOVED 12182 127.0.0.1:{}", replica.port));
    assert_eq!(call_node(&replica, "GET foo"), "\"1\"");
}

/// Regression test: each `WAIT` added an acknowledgement request to the replication stream, so the
/// replica's offset never matched the one that the primary had announced.
#[test]
#[ignore = "slow"]
fn manual_failover_completes_while_clients_call_wait() {
    let nodes = cluster_with_replicas();
    disable_failure_detection(&nodes);
    let (mut blocked, mut operator) = (nodes[0].client(), nodes[3].client());
    blocked.send_raw(&b"WAIT 2 5\r\n".repeat(1000)).expect("the request should be sent");
    // The replica lags when it receives the offset, and then applies many commands at once.
    operator
        .send_raw(b"DEBUG SLEEP 0.2\r\nCLUSTER FAILOVER\r\nDEBUG SLEEP 0.5\r\n")
        .expect("the request should be sent");
    (0..3).for_each(|_| assert_eq!(operator.read().expect("a reply").to_string(), "+OK"));
    wait_for_cluster("the replica is promoted", &[&nodes[3]], || is_primary(&nodes[3]));
}

fn digest(node: &Server) -> String {
    call_node(node, "DEBUG DIGEST")
}

/// Slots migrate from the first node to the second while one of them fails over. Either all keys
/// move or none, and the replicas match their primaries.
#[test]
#[ignore = "slow"]
fn failover_during_slot_migration_neither_loses_nor_duplicates_keys() {
    const KEYS: usize = 3000;
    for (end, command) in [(1, "CLUSTER FAILOVER"), (0, "CLUSTER FAILOVER"), (1, "")] {
        let nodes = cluster_with_replicas();
        let mut client = nodes[0].client();
        for key in 0..KEYS {
            // `b` is in slot 3300.
            client
                .send(&["SET", &format!("{{b}}{key}"), "value"])
                .expect("the request should be sent");
        }
        (0..KEYS).for_each(|_| assert_eq!(client.read().expect("a reply").to_string(), "+OK"));
        assert_eq!(client.call(&["WAIT", "1", "60000"]).to_string(), ":1");
        let target = node_text(&nodes[1], "CLUSTER MYID");
        let moves = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3000 3999 NODE {target}");
        assert_eq!(call_node(&nodes[0], &moves), "+OK");
        match command {
            "" => kill(&nodes[end]),
            command => assert_eq!(call_node(&nodes[end + 3], command), "+OK"),
        }
        wait_for_cluster("the replica is promoted", &[&nodes[end + 3]], || {
            is_primary(&nodes[end + 3])
        });
        let survivors =
            || nodes.iter().enumerate().filter(|(at, _)| !command.is_empty() || *at != end);
        let all: Vec<&Server> = survivors().map(|(_, node)| node).collect();
        wait_for_cluster("the cluster is up and the migration has ended", &all, || {
            let is_settled = |node: &&Server| {
                let moves = call_node(node, "CLUSTER GETSLOTMIGRATIONS");
                node_text(node, "CLUSTER INFO").contains("cluster_state:ok")
                    && ["\"success\"", "\"failed\"", "[]"].iter().any(|end| moves.contains(end))
            };
            all.iter().all(is_settled)
        });
        wait_for_cluster("every key exists exactly once", &all, || {
            let primaries = all.iter().filter(|node| is_primary(node));
            let sizes: Vec<i64> =
                primaries.map(|node| int(&node.client().call(&["DBSIZE"]))).collect();
            sizes.iter().sum::<i64>() == KEYS as i64
        });
        if !command.is_empty() {
            wait_for_cluster("the replicas match their primaries", &all, || {
                (0..3).all(|shard| digest(&nodes[shard]) == digest(&nodes[shard + 3]))
            });
        }
    }
}

/// Valkey replicas take over from Tsubame primaries, and vice versa.
#[test]
#[ignore = "needs valkey-server"]
fn valkey_and_tsubame_nodes_fail_over_to_each_other() {
    let valkey = valkey();
    let ours = Server::binary();
    let binaries = [&ours, &valkey, &ours, &valkey, &ours, &valkey];
    let nodes =
        form_with_replicas(binaries.into_iter().map(|binary| start_node_from(binary)).collect());
    // `b`, `c` and `a` belong to the first, second and third node.
    let keys = ["b", "c", "a"];
    let mut client = ClusterClient::new(&nodes);
    let count = |client: &mut ClusterClient, value: i64| {
        for key in keys {
            assert_eq!(
                int(&client.call(&["INCR", key]).expect("the command should succeed")),
                value,
                "{key}"
            );
            assert_eq!(
                int(&client.call(&["WAIT", "1", "60000"]).expect("the command should succeed")),
                1,
                "{key}"
            );
        }
    };
    count(&mut client, 1);
    for round in 0..2 {
        for shard in 0..2 {
            let (old, new) = (&nodes[shard + 3 * round], &nodes[shard + 3 * (1 - round)]);
            wait_for_cluster("the nodes swap roles", &[], || {
                let has_changed = is_primary(new) && !is_primary(old);
                if !has_changed {
                    // Retry, because a failover is abandoned if the votes arrive too late.
                    call_node(new, "CLUSTER FAILOVER");
                    std::thread::sleep(Duration::from_secs(3));
                }
                has_changed
            });
            wait_for_cluster("the old primary replicates", &[old, new], || {
                node_text(old, "INFO replication").contains("master_link_status:up")
            });
        }
        count(&mut client, 2 + round as i64);
    }
    for shard in 0..2 {
        kill(&nodes[shard]);
        wait_for_cluster("the replica is promoted", &[], || is_primary(&nodes[shard + 3]));
        while client.call(&["SET", keys[shard], "done"]).is_err() {}
    }
}

/// `foo` belongs to the third node.
#[test]
#[ignore = "slow"]
fn primary_fails_over_before_it_shuts_down() {
    let nodes = cluster_with_replicas();
    disable_failure_detection(&nodes);
    assert_eq!(call_node(&nodes[2], "CONFIG SET shutdown-on-sigterm failover"), "+OK");
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = ClusterClient::new(&nodes);
            let mut acknowledged = 0;
            while !is_done.load(Ordering::Relaxed) {
                if let Ok(reply) = client.call(&["INCR", "foo"]) {
                    acknowledged += 1;
                    assert!(int(&reply) >= acknowledged, "{reply} after {acknowledged}");
                }
            }
        });
        wait_until("the first write arrives", || call_node(&nodes[2], "EXISTS foo") == ":1");
        let pid = Pid::from_raw(nodes[2].pid() as i32).expect("a valid pid");
        kill_process(pid, Signal::TERM).expect("the signal should be delivered");
        wait_until("the replica is promoted", || is_primary(&nodes[5]));
        wait_until("the old primary has exited", || Client::connect(nodes[2].port).is_err());
        let count = call_node(&nodes[5], "GET foo");
        wait_until("writes continue on the new primary", || {
            call_node(&nodes[5], "GET foo") != count
        });
        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("no write was lost");
    });
}

/// With `shutdown-timeout 0` the primary does not wait for lagging replicas, but one that is up to
/// date still takes over.
#[test]
#[ignore = "slow"]
fn shutdown_failover_works_with_a_zero_timeout() {
    let nodes = cluster_with_replicas();
    disable_failure_detection(&nodes);
    assert_replies(
        &mut nodes[2].client(),
        &[("CONFIG SET shutdown-timeout 0", "+OK"), ("SET foo 1", "+OK")],
    );
    wait_until("the replica has acknowledged all writes", || {
        let replication_info = node_text(&nodes[2], "INFO replication");
        let end =
            replication_info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
        end.is_some_and(|end| replication_info.contains(&format!(",offset={end},")))
    });
    nodes[2]
        .client()
        .send(&["SHUTDOWN", "NOSAVE", "FAILOVER"])
        .expect("the request should be sent");
    wait_until("the replica is promoted", || is_primary(&nodes[5]));
}

/// Regression test: a client that was blocked on a demoted primary used to be disconnected.
#[test]
#[ignore = "slow"]
fn failover_redirects_blocked_writers_and_keeps_blocked_readers() {
    let nodes = cluster_with_replicas();
    let (old, new) = (&nodes[2], &nodes[5]);
    let (mut writer, mut reader) = (old.client(), old.client());
    writer.send(&["BLPOP", "foo", "0"]).expect("the request should be sent");
    assert_replies(&mut reader, &[("READONLY", "+OK")]);
    reader
        .send(&["XREAD", "BLOCK", "0", "STREAMS", "{foo}s", "0-0"])
        .expect("the request should be sent");
    wait_until("both clients are blocked", || {
        node_text(old, "INFO clients").contains("blocked_clients:2\r\n")
    });
    assert_eq!(call_node(new, "CLUSTER FAILOVER"), "+OK");
    let reply = writer.read().expect("a reply").to_string();
    assert_eq!(reply, format!("-MOVED 12182 127.0.0.1:{}", new.port));
    wait_until("the replica is promoted", || is_primary(new));
    assert_eq!(call_node(new, "XADD {foo}s 1-1 a b"), "\"1-1\"");
    let reply = reader.read().expect("the entry written on the new primary").to_string();
    assert!(reply.contains("1-1"), "{reply}");
}

/// If a primary fails during a slot migration, its replica continues it. The replica therefore
/// learns of open slots first, even if it attaches later.
#[test]
#[ignore = "slow"]
fn setslot_reaches_replicas_before_the_primary_applies_it() {
    let nodes = cluster_with_replicas();
    let ids: Vec<String> = nodes.iter().map(|node| node_text(node, "CLUSTER MYID")).collect();
    let command = |slot, rest| format!("CLUSTER SETSLOT {slot} MIGRATING {}{rest}", ids[1]);
    let is_open =
        |node, slot| node_text(node, "CLUSTER NODES").contains(&format!("[{slot}->-{}]", ids[1]));
    assert_eq!(call_node(&nodes[0], &command(1, "")), "+OK");
    assert!(is_open(&nodes[0], 1) && is_open(&nodes[3], 1));
    // A READONLY client that writes to an open slot on the replica is redirected as usual.
    assert_eq!(call_node(&nodes[0], &command(3300, "")), "+OK");
    let mut reader = nodes[3].client();
    reader.call(&["READONLY"]);
    let moved = format!("-MOVED 3300 127.0.0.1:{}", nodes[0].port);
    assert_eq!(reader.call(&["SET", "b", "1"]).to_string(), moved);

    assert_eq!(call_node(&nodes[3], "CLUSTER RESET"), "+OK");
    assert!(!is_open(&nodes[3], 1));
    assert_eq!(call_node(&nodes[3], &format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].port)), "+OK");
    let replicate = format!("CLUSTER REPLICATE {}", ids[0]);
    wait_until("the node is a replica again", || call_node(&nodes[3], &replicate) == "+OK");
    wait_until("the replica sees the open slot again", || is_open(&nodes[3], 1));
    // The replica got that state from the snapshot. Later changes arrive in the replication stream.
    wait_until("the replica is online", || {
        node_text(&nodes[0], "INFO replication").contains("state=online")
    });

    nodes[3].while_stopped(|| {
        let refused = call_node(&nodes[0], &command(2, " TIMEOUT 300"));
        assert_eq!(refused, "-NOREPLICAS Not enough good replicas to write.");
    });
    assert!(!is_open(&nodes[0], 2));
}

#[test]
#[ignore = "needs valkey-server"]
fn shutdown_failover_in_a_mixed_cluster_against_reference() {
    let valkey = valkey();
    let ours = Server::binary();
    let binaries = [&ours, &valkey, &ours, &valkey, &ours, &ours];
    let nodes =
        form_with_replicas(binaries.into_iter().map(|binary| start_node_from(binary)).collect());
    disable_failure_detection(&nodes);
    for (old, new) in [(&nodes[0], &nodes[3]), (&nodes[1], &nodes[4])] {
        old.client().send(&["SHUTDOWN", "NOSAVE", "FAILOVER"]).expect("the request should be sent");
        wait_until("the replica is promoted", || is_primary(new));
    }
}
