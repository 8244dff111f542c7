//! A cluster that heals: replicas take over, and slots that come back have what they had.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::{call, form, text, wait_for};
use crate::suite_faults::play;
use crate::support::{Client, PATIENCE, Reply, Server, wait_until};

const TIMEOUT_MS: u64 = 4000;
/// Who is to take over may take long for it.
const OPTIONS: &str = "--cluster-enabled yes --cluster-node-timeout 4000 --cluster-manual-failover-timeout 30000 \
    --enable-debug-command yes";

fn node() -> Server {
    node_of(&Server::binary())
}

fn options() -> Vec<&'static str> {
    OPTIONS.split_whitespace().collect()
}

fn node_of(binary: &Path) -> Server {
    Server::start_binary(binary, &options())
}

fn with_replicas() -> Vec<Server> {
    joined((0..6).map(|_| node()).collect())
}

/// Makes the first three primaries, and the others a replica for each in the same order.
fn joined(nodes: Vec<Server>) -> Vec<Server> {
    let all: Vec<&Server> = nodes.iter().collect();
    form(&all[..3]);
    for replica in &nodes[3..] {
        assert_eq!(call(&nodes[0], &format!("CLUSTER MEET 127.0.0.1 {}", replica.port)), "+OK");
    }
    wait_for("all know all", &all, || {
        all.iter().all(|node| text(node, "CLUSTER INFO").contains("cluster_known_nodes:6\r\n"))
    });
    for (primary, replica) in nodes.iter().zip(&nodes[3..]) {
        let order = format!("CLUSTER REPLICATE {}", text(primary, "CLUSTER MYID"));
        assert_eq!(call(replica, &order), "+OK");
    }
    wait_for("replicas are in sync", &all, || {
        nodes[3..]
            .iter()
            .all(|node| text(node, "INFO replication").contains("master_link_status:up"))
            && nodes[..3]
                .iter()
                .all(|node| text(node, "CLUSTER NODES").matches(" slave ").count() == 3)
    });
    nodes
}

/// Has nodes miss nobody for as long as a test takes: whoever takes over then was told to.
fn miss_nobody(nodes: &[Server]) {
    for node in nodes {
        assert_eq!(call(node, "CONFIG SET cluster-node-timeout 600000"), "+OK");
    }
}

pub(crate) fn kill(node: &Server) {
    let pid = Pid::from_raw(node.pid() as i32).expect("a process");
    kill_process(pid, Signal::KILL).expect("ours");
}

fn leads(node: &Server) -> bool {
    text(node, "INFO replication").contains("role:master")
}

/// A client that goes where it is sent, and begins anew with another node when one does not answer.
struct Wanderer {
    ports: Vec<u16>,
    links: HashMap<u16, Client>,
    port: u16,
}

impl Wanderer {
    fn new(nodes: &[Server]) -> Self {
        let ports: Vec<u16> = nodes.iter().map(|node| node.port).collect();
        Self { port: ports[0], ports, links: HashMap::new() }
    }

    /// Sends a command until somebody serves it. An error in the middle leaves open whether it was run.
    fn call(&mut self, words: &[&str]) -> Result<Reply, String> {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let port = self.port;
            let known = self.links.remove(&port);
            let Some(mut link) = known.or_else(|| Client::connect(port).ok()) else {
                self.try_another();
                continue;
            };
            let reply = link.send(words).and_then(|()| link.read());
            let Ok(reply) = reply else {
                self.try_another();
                return Err("the connection broke".into());
            };
            self.links.insert(port, link);
            let text = reply.to_string();
            if let Some(place) = text.strip_prefix("-MOVED ") {
                let port = place.rsplit(':').next().and_then(|port| port.parse().ok());
                self.port = port.expect("a port");
            } else if text.starts_with("-CLUSTERDOWN") {
                self.try_another();
            } else {
                return Ok(reply);
            }
        }
        Err("nobody serves it".into())
    }

    fn try_another(&mut self) {
        std::thread::sleep(Duration::from_millis(5));
        let at = self.ports.iter().position(|port| *port == self.port).unwrap_or(0);
        self.port = self.ports[(at + 1) % self.ports.len()];
    }
}

fn int(reply: &Reply) -> i64 {
    reply.to_string().trim_start_matches(':').parse().unwrap_or_else(|_| panic!("{reply}"))
}

/// The slot of `foo` is 12182, which the third node has.
#[test]
fn a_dead_primary_is_replaced_and_nothing_goes_that_its_replica_had() {
    let nodes = with_replicas();
    let mut client = Wanderer::new(&nodes);
    for value in 1..=100 {
        assert_eq!(int(&client.call(&["INCR", "foo"]).expect("all is well")), value);
    }
    assert_eq!(int(&client.call(&["WAIT", "1", "60000"]).expect("all is well")), 1);
    kill(&nodes[2]);
    let killed = Instant::now();
    while client.call(&["SET", "{foo}other", "1"]).is_err() {}
    let took = killed.elapsed();
    println!("served again after {took:?} with a node timeout of {TIMEOUT_MS} ms");
    assert!(took < PATIENCE, "{took:?}");
    assert_eq!(client.call(&["GET", "foo"]).expect("served").to_string(), "\"100\"");
    assert!(leads(&nodes[5]));
}

#[test]
fn a_failover_that_is_ordered_loses_no_acknowledged_write() {
    let nodes = with_replicas();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                let (nodes, is_over) = (&nodes, &is_over);
                scope.spawn(move || {
                    let mut client = Wanderer::new(nodes);
                    let (key, mut count) = (format!("{{foo}}{writer}"), 0);
                    while !is_over.load(Ordering::Relaxed) {
                        let reply = client.call(&["INCR", &key]).expect("no connection breaks");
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
                text(replica, "INFO replication").contains("master_link_status:up")
            });
            assert_eq!(call(replica, "CLUSTER FAILOVER"), "+OK");
            wait_until("it leads", || leads(replica));
        }
        is_over.store(true, Ordering::Relaxed);
        for writer in writers {
            assert!(writer.join().expect("every increment was kept") > 0);
        }
    });
}

#[test]
fn a_slot_that_leaves_and_soon_returns_has_what_it_had() {
    let nodes = [node(), node()];
    form(&[&nodes[0], &nodes[1]]);
    let ids = [text(&nodes[0], "CLUSTER MYID"), text(&nodes[1], "CLUSTER MYID")];
    let keys: Vec<String> = (0..20).map(|key| format!("{{foo}}{key}")).collect();
    for key in &keys {
        assert_eq!(call(&nodes[1], &format!("SET {key} 0")), "+OK");
    }
    for round in 1..=20 {
        // From the second node to the first, and back.
        for (from, to) in [(1, 0), (0, 1)] {
            let (mut source, mut target) = (nodes[from].client(), nodes[to].client());
            let ok = |reply: Reply| assert_eq!(reply.to_string(), "+OK");
            ok(target.call(&["CLUSTER", "SETSLOT", "12182", "IMPORTING", &ids[from]]));
            ok(source.call(&["CLUSTER", "SETSLOT", "12182", "MIGRATING", &ids[to]]));
            for key in &keys {
                let Reply::Bulk(value) = source.call(&["DUMP", key]) else { panic!("no {key}") };
                ok(target.call(&["ASKING"]));
                ok(target.call(&[b"RESTORE".as_slice(), key.as_bytes(), b"0", &value]));
                // One key stays, as after a move that was given up: it goes with the slot.
                if key != &keys[0] {
                    assert_eq!(source.call(&["DEL", key]).to_string(), ":1");
                }
            }
            ok(target.call(&["CLUSTER", "SETSLOT", "12182", "NODE", &ids[to]]));
            wait_until("the old owner hears of it", || {
                call(&nodes[from], "GET {foo}1").starts_with("-MOVED")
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

/// Nothing is on its disk, and it is there again before anybody has missed it.
#[test]
fn a_primary_that_starts_again_without_its_data_gives_way_to_who_has_them() {
    let mut nodes = with_replicas();
    assert_eq!(call(&nodes[2], "SET foo bar"), "+OK");
    nodes[2].restart(&options());
    wait_for("its replica leads", &[], || leads(&nodes[5]));
    let mut client = Wanderer::new(&nodes);
    assert_eq!(client.call(&["GET", "foo"]).expect("served").to_string(), "\"bar\"");
    wait_for("it follows, and has it again", &[], || {
        !leads(&nodes[2]) && call(&nodes[2], "DBSIZE") == ":1"
    });
}

/// The restarted primaries did not vote, and after 5 s their replicas copied the empty data sets.
#[test]
fn all_primaries_restart_empty_and_their_replicas_keep_the_data() {
    let mut nodes = with_replicas();
    miss_nobody(&nodes[3..]);
    for (node, key) in nodes.iter().zip(["b", "c", "a"]) {
        let mut client = node.client();
        assert_eq!(client.call(&["SET", key, "1"]).to_string(), "+OK");
        assert_eq!(client.call(&["WAIT", "1", "0"]).to_string(), ":1");
    }
    nodes[..3].iter_mut().for_each(Server::kill);
    nodes[..3].iter_mut().for_each(|node| node.start_again(&options()));
    let all: Vec<&Server> = nodes.iter().collect();
    wait_for("every node has its key", &all, || {
        nodes[3..].iter().all(leads) && nodes.iter().all(|node| call(node, "DBSIZE") == ":1")
    });
}

/// A shard of one primary whose replica joins after the last write.
fn shard_with_late_replica() -> [Server; 2] {
    let [primary, replica] = [(); 2].map(|()| Server::start(&options()));
    assert_eq!(call(&primary, "CLUSTER ADDSLOTSRANGE 0 16383"), "+OK");
    wait_for("the key is written", &[&primary], || call(&primary, "SET a 1") == "+OK");
    assert_eq!(call(&replica, &format!("CLUSTER MEET 127.0.0.1 {}", primary.port)), "+OK");
    let order = format!("CLUSTER REPLICATE {}", text(&primary, "CLUSTER MYID"));
    wait_for("the primary is known", &[&replica], || call(&replica, &order) == "+OK");
    wait_for("the replica has the key", &[&primary, &replica], || {
        text(&replica, "INFO replication").contains("master_link_status:up")
            && text(&primary, "CLUSTER NODES").contains(" slave ")
    });
    [primary, replica]
}

/// Both offsets were 0, so the replica copied the empty primary.
#[test]
fn a_replica_that_joined_after_the_last_write_keeps_the_data() {
    let [mut primary, replica] = shard_with_late_replica();
    primary.kill();
    primary.start_again(&options());
    wait_for("the replica takes over", &[&primary, &replica], || {
        leads(&replica) && [&primary, &replica].iter().all(|node| call(node, "DBSIZE") == ":1")
    });
}

#[test]
fn a_restarted_primary_waits_for_a_replica_that_is_loading_its_snapshot() {
    let [mut primary, replica] = shard_with_late_replica();
    assert_eq!(call(&replica, "CLUSTER REPLICATE NO ONE"), "+OK");
    for n in 0..100 {
        assert_eq!(call(&primary, &format!("SET key{n} 1")), "+OK");
    }
    assert_eq!(call(&replica, "CONFIG SET key-load-delay 50000"), "+OK");
    let order = format!("CLUSTER REPLICATE {}", text(&primary, "CLUSTER MYID"));
    assert_eq!(call(&replica, &order), "+OK");
    wait_for("the replica loads the snapshot", &[&primary, &replica], || {
        text(&replica, "INFO persistence").contains("\nloading:1")
            && text(&primary, "CLUSTER NODES").contains(" slave ")
    });
    primary.kill();
    primary.start_again(&options());
    wait_for("the replica takes over", &[&primary, &replica], || {
        assert_ne!(call(&primary, "SET lost 1"), "+OK");
        leads(&replica)
    });
    assert_eq!(call(&replica, "DBSIZE"), ":101");
}

/// The snapshot of the full sync would bring back deleted keys after a restart of the whole shard.
#[test]
fn a_cluster_replica_without_persistence_keeps_no_snapshot() {
    let [_primary, replica] = shard_with_late_replica();
    assert!(!replica.folder().join("dump.rdb").exists());
}

/// What the event loops do for long is no failure; that they do nothing is.
#[test]
fn a_node_whose_event_loops_hang_is_replaced_and_one_that_is_busy_is_not() {
    let nodes = with_replicas();
    let (busy, hung) = (&nodes[1], &nodes[2]);
    let mut worker = busy.client();
    let script = format!(
        "local t = redis.call('TIME')[1] + {} while redis.call('TIME')[1] + 0 < t do end return 1",
        3 + 2 * TIMEOUT_MS / 1000
    );
    worker.send(&["EVAL", &script, "0"]).expect("sent");
    let mut sleeper = hung.client();
    sleeper.send(&["DEBUG", "SLEEP", "15"]).expect("sent");
    wait_for("it is replaced", &[], || leads(&nodes[5]));
    assert_eq!(worker.read().expect("it ends").to_string(), ":1");
    assert!(leads(busy) && !leads(&nodes[4]));
    assert_eq!(sleeper.read().expect("it ends").to_string(), "+OK");
    wait_for("it follows", &[], || !leads(hung));
}

/// One of two nodes that hears no more of the other takes no writes. What a script has begun it ends, though: half of it
/// would stay.
#[test]
fn a_script_is_refused_as_a_whole_or_not_at_all() {
    let nodes = [node(), node()];
    form(&[&nodes[0], &nodes[1]]);
    let signal = |signal| {
        let pid = Pid::from_raw(nodes[0].pid() as i32).expect("a process");
        kill_process(pid, signal).expect("ours");
    };
    let script = "redis.call('INCR', KEYS[1]) local last = redis.call('TIME')[1] + ARGV[1] \
        while redis.call('TIME')[1] + 0 < last do end return redis.call('INCR', KEYS[1])";
    let mut client = nodes[1].client();
    signal(Signal::STOP);
    let seconds = (2 * TIMEOUT_MS / 1000).to_string();
    assert_eq!(client.call(&["EVAL", script, "1", "foo", &seconds]).to_string(), ":2");
    let refusal = "-CLUSTERDOWN The cluster is down";
    assert_eq!(client.call(&["EVAL", script, "1", "foo", "0"]).to_string(), refusal);
    signal(Signal::CONT);
    wait_for("it is heard again", &[], || call(&nodes[1], "SET other{foo} 1") == "+OK");
    let opens = format!("CLUSTER SETSLOT 12182 MIGRATING {}", text(&nodes[0], "CLUSTER MYID"));
    assert_eq!(call(&nodes[1], &opens), "+OK");
    signal(Signal::STOP);
    wait_until("no writes are taken", || call(&nodes[1], "SET other{foo} 1") == refusal);
    // The cluster is not held for down yet.
    assert_eq!(client.call(&["EVAL", script, "1", "foo", "0"]).to_string(), refusal);
    // Another may serve the slot by now, with newer values.
    let sends = format!("MIGRATE 127.0.0.1 {} other{{foo}} 0 100", nodes[0].port);
    assert_eq!(call(&nodes[1], &sends), refusal);
    signal(Signal::CONT);
}

/// Also for who may read there.
#[test]
fn a_replica_sends_scripts_that_may_write_to_its_primary() {
    let (primary, replica) = (node(), node());
    form(&[&primary]);
    assert_eq!(call(&primary, &format!("CLUSTER MEET 127.0.0.1 {}", replica.port)), "+OK");
    let order = format!("CLUSTER REPLICATE {}", text(&primary, "CLUSTER MYID"));
    wait_until("it is a replica", || call(&replica, &order) == "+OK");
    wait_for("it is linked", &[], || {
        text(&replica, "INFO replication").contains("master_link_status:up")
    });
    let moved = format!("-MOVED 12182 127.0.0.1:{}", primary.port);
    let mut client = replica.client();
    play(&mut client, &[("READONLY", "+OK"), ("GET foo", "$-1"), ("SET foo 1", &moved)]);
    let writes = "#!lua\nreturn redis.call('SET', KEYS[1], 1)";
    let reads = "#!lua flags=no-writes\nreturn redis.call('GET', KEYS[1])";
    assert_eq!(client.call(&["EVAL", writes, "1", "foo"]).to_string(), moved);
    assert_eq!(client.call(&["EVAL", reads, "1", "foo"]).to_string(), "$-1");
    play(&mut client, &[("MULTI", "+OK")]);
    assert_eq!(client.call(&["EVAL", writes, "1", "foo"]).to_string(), moved);
    play(
        &mut client,
        &[
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
            ("CLUSTER FAILOVER now", "-ERR syntax error"),
            ("CLUSTER FAILOVER FORCE now", "-ERR syntax error"),
        ],
    );

    // One that had begun when another node took over has done nothing.
    let slow = "local last = redis.call('TIME')[1] + 2 while redis.call('TIME')[1] + 0 < last do end \
        return redis.call('SET', KEYS[1], 2)";
    let mut waiting = primary.client();
    waiting.send(&["EVAL", slow, "1", "foo"]).expect("sent");
    // Several words are one order.
    play(&mut client, &[("CLUSTER FAILOVER TAKEOVER FORCE", "+OK"), ("SET foo 1", "+OK")]);
    let reply = waiting.read().expect("an answer").to_string();
    assert_eq!(reply, format!("-MOVED 12182 127.0.0.1:{}", replica.port));
    assert_eq!(call(&replica, "GET foo"), "\"1\"");
}

/// Each WAIT asked the replicas by the log, so that this was never as long as the primary had said.
#[test]
fn an_ordered_failover_ends_though_clients_wait_for_replicas() {
    let nodes = with_replicas();
    miss_nobody(&nodes);
    let (mut waiting, mut operator) = (nodes[0].client(), nodes[3].client());
    waiting.send_raw(&b"WAIT 2 5\r\n".repeat(1000)).expect("sent");
    // The replica is behind when it hears the offset, and then applies much at once.
    operator.send_raw(b"DEBUG SLEEP 0.2\r\nCLUSTER FAILOVER\r\nDEBUG SLEEP 0.5\r\n").expect("sent");
    (0..3).for_each(|_| assert_eq!(operator.read().expect("a reply").to_string(), "+OK"));
    wait_for("the replica leads", &[&nodes[3]], || leads(&nodes[3]));
}

fn digest(node: &Server) -> String {
    call(node, "DEBUG DIGEST")
}

/// Slots move from the first node to the second while one of them fails over to its replica: either all keys have moved,
/// or none, and replicas have what their primaries have.
#[test]
fn a_failover_while_slots_move_leaves_no_key_twice_and_none_behind() {
    const KEYS: usize = 3000;
    for (end, order) in [(1, "CLUSTER FAILOVER"), (0, "CLUSTER FAILOVER"), (1, "")] {
        let nodes = with_replicas();
        let mut client = nodes[0].client();
        for key in 0..KEYS {
            // The slot of `b` is 3300.
            client.send(&["SET", &format!("{{b}}{key}"), "value"]).expect("sent");
        }
        (0..KEYS).for_each(|_| assert_eq!(client.read().expect("a reply").to_string(), "+OK"));
        assert_eq!(client.call(&["WAIT", "1", "60000"]).to_string(), ":1");
        let target = text(&nodes[1], "CLUSTER MYID");
        let moves = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3000 3999 NODE {target}");
        assert_eq!(call(&nodes[0], &moves), "+OK");
        match order {
            "" => kill(&nodes[end]),
            order => assert_eq!(call(&nodes[end + 3], order), "+OK"),
        }
        wait_for("the replica leads", &[&nodes[end + 3]], || leads(&nodes[end + 3]));
        let living = || nodes.iter().enumerate().filter(|(at, _)| !order.is_empty() || *at != end);
        let all: Vec<&Server> = living().map(|(_, node)| node).collect();
        wait_for("the cluster is up, and the move is over", &all, || {
            let is_well = |node: &&Server| {
                let moves = call(node, "CLUSTER GETSLOTMIGRATIONS");
                text(node, "CLUSTER INFO").contains("cluster_state:ok")
                    && ["\"success\"", "\"failed\"", "[]"].iter().any(|end| moves.contains(end))
            };
            all.iter().all(is_well)
        });
        wait_for("all keys are there once", &all, || {
            let leaders = all.iter().filter(|node| leads(node));
            let sizes: Vec<i64> =
                leaders.map(|node| int(&node.client().call(&["DBSIZE"]))).collect();
            sizes.iter().sum::<i64>() == KEYS as i64
        });
        if !order.is_empty() {
            wait_for("replicas have what their primaries have", &all, || {
                (0..3).all(|shard| digest(&nodes[shard]) == digest(&nodes[shard + 3]))
            });
        }
    }
}

/// Valkey's replicas take over from our primaries, and ours from theirs.
#[test]
fn nodes_of_valkey_and_ours_replace_each_other() {
    let Some(valkey) = std::env::var_os("TSUBAME_REFERENCE").map(PathBuf::from) else {
        println!("skipped: TSUBAME_REFERENCE names no valkey-server");
        return;
    };
    let ours = Server::binary();
    let kinds = [&ours, &valkey, &ours, &valkey, &ours, &valkey];
    let nodes = joined(kinds.into_iter().map(|binary| node_of(binary)).collect());
    // The slots of `b`, `c` and `a` are those of the first, second and third node.
    let keys = ["b", "c", "a"];
    let mut client = Wanderer::new(&nodes);
    let count = |client: &mut Wanderer, value: i64| {
        for key in keys {
            assert_eq!(int(&client.call(&["INCR", key]).expect("all is well")), value, "{key}");
            assert_eq!(
                int(&client.call(&["WAIT", "1", "60000"]).expect("all is well")),
                1,
                "{key}"
            );
        }
    };
    count(&mut client, 1);
    for round in 0..2 {
        for shard in 0..2 {
            let (old, new) = (&nodes[shard + 3 * round], &nodes[shard + 3 * (1 - round)]);
            wait_for("they change places", &[], || {
                let has_changed = leads(new) && !leads(old);
                if !has_changed {
                    // It is given up where the votes come too late.
                    call(new, "CLUSTER FAILOVER");
                    std::thread::sleep(Duration::from_secs(3));
                }
                has_changed
            });
            wait_for("the old one follows", &[old, new], || {
                text(old, "INFO replication").contains("master_link_status:up")
            });
        }
        count(&mut client, 2 + round as i64);
    }
    for shard in 0..2 {
        kill(&nodes[shard]);
        wait_for("its replica leads", &[], || leads(&nodes[shard + 3]));
        while client.call(&["SET", keys[shard], "done"]).is_err() {}
    }
}

/// The slot of `foo` is the third node's.
#[test]
fn a_primary_that_is_shut_down_hands_over_first() {
    let nodes = with_replicas();
    miss_nobody(&nodes);
    assert_eq!(call(&nodes[2], "CONFIG SET shutdown-on-sigterm failover"), "+OK");
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = Wanderer::new(&nodes);
            let mut acknowledged = 0;
            while !is_over.load(Ordering::Relaxed) {
                if let Ok(reply) = client.call(&["INCR", "foo"]) {
                    acknowledged += 1;
                    assert!(int(&reply) >= acknowledged, "{reply} after {acknowledged}");
                }
            }
        });
        wait_until("it is written", || call(&nodes[2], "EXISTS foo") == ":1");
        let pid = Pid::from_raw(nodes[2].pid() as i32).expect("a process");
        kill_process(pid, Signal::TERM).expect("ours");
        wait_until("the replica leads", || leads(&nodes[5]));
        wait_until("the old primary has ended", || Client::connect(nodes[2].port).is_err());
        let count = call(&nodes[5], "GET foo");
        wait_until("it is written on", || call(&nodes[5], "GET foo") != count);
        is_over.store(true, Ordering::Relaxed);
        writer.join().expect("no write was lost");
    });
}

/// Without patience for replicas that lag, one that does not still takes over.
#[test]
fn a_primary_that_waits_for_nobody_hands_over_all_the_same() {
    let nodes = with_replicas();
    miss_nobody(&nodes);
    play(&mut nodes[2].client(), &[("CONFIG SET shutdown-timeout 0", "+OK"), ("SET foo 1", "+OK")]);
    wait_until("the replica has said that it has everything", || {
        let told = text(&nodes[2], "INFO replication");
        let end = told.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
        end.is_some_and(|end| told.contains(&format!(",offset={end},")))
    });
    nodes[2].client().send(&["SHUTDOWN", "NOSAVE", "FAILOVER"]).expect("it takes the request");
    wait_until("the replica leads", || leads(&nodes[5]));
}

/// Before, a client that waited for a key of a primary that gave way was thrown out.
#[test]
fn waiting_clients_are_sent_to_the_new_primary_and_readers_stay() {
    let nodes = with_replicas();
    let (old, new) = (&nodes[2], &nodes[5]);
    let (mut writer, mut reader) = (old.client(), old.client());
    writer.send(&["BLPOP", "foo", "0"]).expect("sent");
    play(&mut reader, &[("READONLY", "+OK")]);
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "{foo}s", "0-0"]).expect("sent");
    wait_until("both wait", || text(old, "INFO clients").contains("blocked_clients:2\r\n"));
    assert_eq!(call(new, "CLUSTER FAILOVER"), "+OK");
    let reply = writer.read().expect("an answer").to_string();
    assert_eq!(reply, format!("-MOVED 12182 127.0.0.1:{}", new.port));
    wait_until("the replica leads", || leads(new));
    assert_eq!(call(new, "XADD {foo}s 1-1 a b"), "\"1-1\"");
    let reply = reader.read().expect("what was written elsewhere").to_string();
    assert!(reply.contains("1-1"), "{reply}");
}

/// If a primary dies in the middle of a move, its replica goes on with it. So it knows first, also if it came late.
#[test]
fn replicas_know_first_which_slots_are_open() {
    let nodes = with_replicas();
    let ids: Vec<String> = nodes.iter().map(|node| text(node, "CLUSTER MYID")).collect();
    let order = |slot, rest| format!("CLUSTER SETSLOT {slot} MIGRATING {}{rest}", ids[1]);
    let is_open =
        |node, slot| text(node, "CLUSTER NODES").contains(&format!("[{slot}->-{}]", ids[1]));
    assert_eq!(call(&nodes[0], &order(1, "")), "+OK");
    assert!(is_open(&nodes[0], 1) && is_open(&nodes[3], 1));
    // Who reads there, and comes to write to an open slot, is sent on as ever.
    assert_eq!(call(&nodes[0], &order(3300, "")), "+OK");
    let mut reader = nodes[3].client();
    reader.call(&["READONLY"]);
    let moved = format!("-MOVED 3300 127.0.0.1:{}", nodes[0].port);
    assert_eq!(reader.call(&["SET", "b", "1"]).to_string(), moved);

    assert_eq!(call(&nodes[3], "CLUSTER RESET"), "+OK");
    assert!(!is_open(&nodes[3], 1));
    assert_eq!(call(&nodes[3], &format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].port)), "+OK");
    let order_to_follow = format!("CLUSTER REPLICATE {}", ids[0]);
    wait_until("it follows again", || call(&nodes[3], &order_to_follow) == "+OK");
    wait_until("it knows again", || is_open(&nodes[3], 1));
    // It has that from the snapshot. From then on it is told.
    wait_until("it is online", || text(&nodes[0], "INFO replication").contains("state=online"));

    nodes[3].while_stopped(|| {
        let refused = call(&nodes[0], &order(2, " TIMEOUT 300"));
        assert_eq!(refused, "-NOREPLICAS Not enough good replicas to write.");
    });
    assert!(!is_open(&nodes[0], 2));
}

#[test]
#[ignore = "needs TSUBAME_REFERENCE=path/to/valkey-server"]
fn primaries_hand_over_to_the_other_kind_against_reference() {
    let valkey = std::env::var_os("TSUBAME_REFERENCE").map(PathBuf::from).expect("a valkey-server");
    let ours = Server::binary();
    let kinds = [&ours, &valkey, &ours, &valkey, &ours, &ours];
    let nodes = joined(kinds.into_iter().map(|binary| node_of(binary)).collect());
    miss_nobody(&nodes);
    for (old, new) in [(&nodes[0], &nodes[3]), (&nodes[1], &nodes[4])] {
        old.client().send(&["SHUTDOWN", "NOSAVE", "FAILOVER"]).expect("it takes the request");
        wait_until("its replica leads", || leads(new));
    }
}
