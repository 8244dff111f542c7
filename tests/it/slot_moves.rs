//! Slots that change their node under load: by CLUSTER MIGRATESLOTS at one moment, and key by key as `redis-cli` does it.
//! With a Valkey node at the other end where `TSUBAME_REFERENCE` names one.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::cluster::{call, form, node, text, wait_for};
use crate::support::{Client, PATIENCE, Reply, Server};

const COUNTERS: usize = 60;

/// So many slots move.
const SLOTS: u16 = 100;

/// Keys whose slots are among those that move, which the first node serves.
fn names() -> Vec<String> {
    let mut names = Vec::new();
    for number in 0.. {
        let name = format!("count:{number}");
        let slot = crc16(name.as_bytes()) % 16384;
        if slot < SLOTS {
            names.push(name);
        }
        if names.len() == COUNTERS {
            break;
        }
    }
    names
}

/// As the slots are told from the keys.
pub(crate) fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, byte| {
        (0..8).fold(crc ^ (u16::from(*byte) << 8), |crc: u16, _| {
            if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 }
        })
    })
}

/// A client that follows redirections.
struct Follower<'a> {
    nodes: [&'a Server; 2],
    clients: [Client; 2],
    at: usize,
}

impl<'a> Follower<'a> {
    fn new(nodes: [&'a Server; 2]) -> Self {
        Self { nodes, clients: nodes.map(Server::client), at: 0 }
    }

    fn call(&mut self, words: &[&str]) -> Reply {
        let (mut at, mut asks) = (self.at, false);
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            if asks {
                self.clients[at].call(&["ASKING"]);
            }
            let reply = self.clients[at].call(words);
            let Reply::Error(error) = &reply else { return reply };
            let error = String::from_utf8_lossy(error).into_owned();
            asks = error.starts_with("ASK ");
            if asks || error.starts_with("MOVED ") {
                let port = error.rsplit(':').next().unwrap_or_default();
                at = usize::from(self.nodes[1].port.to_string() == port);
                self.at = if asks { self.at } else { at };
            } else if error.starts_with("TRYAGAIN") || error.starts_with("CLUSTERDOWN") {
                std::thread::sleep(Duration::from_millis(1));
            } else {
                return reply;
            }
        }
        panic!("sent to and fro for ever");
    }
}

/// Counts while `act` moves slots to and fro; in the end nothing was counted twice or forgotten.
fn check_counts(nodes: [&Server; 2], act: impl FnOnce()) {
    let names = names();
    let counted: Vec<AtomicUsize> = names.iter().map(|_| AtomicUsize::new(0)).collect();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = Follower::new(nodes);
                while !is_over.load(Ordering::Relaxed) {
                    let index = rand::random_range(0..names.len());
                    let reply = client.call(&["INCR", &names[index]]);
                    assert!(matches!(reply, Reply::Int(_)), "{reply}");
                    counted[index].fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
        is_over.store(true, Ordering::Relaxed);
        if let Err(panic) = result {
            std::panic::resume_unwind(panic);
        }
    });
    let mut client = Follower::new(nodes);
    for (name, counted) in names.iter().zip(&counted) {
        let wanted = counted.load(Ordering::Relaxed);
        assert_eq!(client.call(&["GET", name]).to_string(), format!("\"{wanted}\""), "{name}");
    }
}

fn move_slots(from: &Server, to: &Server) {
    let id = text(to, "CLUSTER MYID");
    // With the NUL that valkey-cli sends.
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE\0 0 49 50 99 NODE {id}");
    let until = Instant::now() + PATIENCE;
    while call(from, &order) != "+OK" {
        // It has not heard yet that it serves them.
        assert!(Instant::now() < until, "{}", call(from, &order));
        std::thread::sleep(Duration::from_millis(20));
    }
    wait_for("the slots have moved", &[from, to], || {
        let moves = call(from, "CLUSTER GETSLOTMIGRATIONS");
        assert!(!moves.contains("\"failed\""), "{moves}");
        moves.matches("\"state\"").count() == moves.matches("\"state\", \"success\"").count()
    });
}

pub(crate) fn reference() -> Option<PathBuf> {
    let found = std::env::var_os("TSUBAME_REFERENCE").map(PathBuf::from);
    if found.is_none() {
        println!("skipped: TSUBAME_REFERENCE names no valkey-server");
    }
    found
}

const OPTIONS: &[&str] = &["--cluster-enabled", "yes", "--cluster-node-timeout", "15000"];

#[test]
fn no_count_is_lost_while_slots_move_at_one_moment() {
    let nodes = [node(), node()];
    let [first, second] = &nodes;
    form(&[first, second]);
    check_counts([first, second], || {
        for _ in 0..3 {
            move_slots(first, second);
            move_slots(second, first);
        }
    });
}

#[test]
fn slots_go_to_a_node_that_has_yet_to_hear_whose_they_are() {
    let nodes = [node(), node()];
    let [first, second] = &nodes;
    form(&[first, second]);
    // As if it had joined a moment ago.
    assert_eq!(call(second, "CLUSTER DELSLOTSRANGE 0 399"), "+OK");
    move_slots(first, second);
}

#[test]
fn slots_move_between_us_and_valkey() {
    let Some(valkey) = reference() else { return };
    let (ours, theirs) = (node(), Server::start_binary(&valkey, OPTIONS));
    form(&[&ours, &theirs]);
    check_counts([&ours, &theirs], || {
        for _ in 0..2 {
            move_slots(&ours, &theirs);
            move_slots(&theirs, &ours);
        }
    });
}

/// `redis-cli --cluster reshard`: MIGRATE, slot by slot.
fn reshard(from: &Server, to: &Server) {
    let program = std::env::var_os("TSUBAME_REDIS_CLI").unwrap_or_else(|| "redis-cli".into());
    let (source, target) = (text(from, "CLUSTER MYID"), text(to, "CLUSTER MYID"));
    let run = || {
        Command::new(&program)
            .args(["--cluster", "reshard", &format!("127.0.0.1:{}", from.port)])
            .args(["--cluster-from", &source, "--cluster-to", &target])
            .args(["--cluster-slots", &SLOTS.to_string(), "--cluster-yes"])
            .output()
            .expect("it was found")
    };
    let until = Instant::now() + PATIENCE;
    loop {
        let output = run();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            return;
        }
        // Right after a move the nodes do not yet agree.
        assert!(text.contains("don't agree") && Instant::now() < until, "{text}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn no_count_is_lost_while_a_tool_moves_slots_key_by_key() {
    let program = std::env::var_os("TSUBAME_REDIS_CLI").unwrap_or_else(|| "redis-cli".into());
    if Command::new(&program).arg("--version").output().is_err() {
        println!("skipped: redis-cli is not installed");
        return;
    }
    let others = [Some(node()), reference().map(|valkey| Server::start_binary(&valkey, OPTIONS))];
    for other in others.into_iter().flatten() {
        let ours = node();
        form(&[&ours, &other]);
        check_counts([&ours, &other], || {
            reshard(&ours, &other);
            assert_eq!(call(&ours, "CLUSTER COUNTKEYSINSLOT 0"), ":0");
            reshard(&other, &ours);
        });
    }
}

/// A slot on which `{b}` lies, of the first node of two.
const SLOT: u16 = 3300;

/// Keys of a slot that has just gone were still counted until they were dropped, here because a heavy command has some.
#[test]
fn keys_of_a_lost_slot_are_shown_to_nobody() {
    let nodes = [node(), node()];
    let [first, second] = &nodes;
    form(&[first, second]);
    let mut client = first.client();
    for from in (0..60_000).step_by(1000) {
        let members = (from..from + 1000).map(|member| format!("m{member}"));
        let words = ["SADD", "{b}set"].into_iter().map(str::to_owned).chain(members);
        assert_eq!(client.call(&words.collect::<Vec<_>>()).to_string(), ":1000");
    }
    let sets = ["{b}set"; 100];
    client.send(&[&["SUNIONSTORE", "{b}to"], &sets[..]].concat()).expect("sent");
    wait_for("it has begun", &[], || call(first, "CLIENT LIST").contains("cmd=sunionstore"));
    let id = text(second, "CLUSTER MYID");
    call(second, "CLUSTER BUMPEPOCH");
    assert_eq!(call(second, &format!("CLUSTER SETSLOT {SLOT} NODE {id}")), "+OK");
    let mut other = first.client();
    while !other.call(&["GET", "{b}"]).to_string().starts_with("-MOVED") {}
    let count = SLOT.to_string();
    for (words, reply) in [
        (&["CLUSTER", "COUNTKEYSINSLOT", &count][..], ":0"),
        (&["CLUSTER", "GETKEYSINSLOT", &count, "10"], "[]"),
        (&["DBSIZE"], ":0"),
        (&["KEYS", "*"], "[]"),
        (&["RANDOMKEY"], "$-1"),
    ] {
        assert_eq!(other.call(words).to_string(), reply, "{words:?}");
    }
}

/// A node whose moves can be held up.
fn held() -> Server {
    Server::start(&[OPTIONS, &["--enable-debug-command", "yes"]].concat())
}

/// Begins to move the slot, which then waits for the last step.
fn begin_move(from: &Server, to: &Server) {
    assert_eq!(call(from, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1"), "+OK");
    let id = text(to, "CLUSTER MYID");
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id}");
    assert_eq!(call(from, &order), "+OK");
    wait_for("all but the last step is done", &[from, to], || state(from, "waiting-to-pause"));
}

fn state(node: &Server, state: &str) -> bool {
    call(node, "CLUSTER GETSLOTMIGRATIONS").contains(&format!("\"{state}\""))
}

fn count(node: &Server) -> String {
    call(node, &format!("CLUSTER COUNTKEYSINSLOT {SLOT}"))
}

/// FLUSHALL took the keys that had come, and the slot moved without them. Without memory, too, keys were taken.
#[test]
fn slots_stay_where_not_all_of_them_can_come() {
    for (order, message) in [
        ("FLUSHALL", "Data was flushed"),
        ("CONFIG SET maxmemory 1", "Ran out of memory (OOM) during slot import"),
    ] {
        let nodes = [held(), held()];
        let [first, second] = &nodes;
        form(&[first, second]);
        assert_eq!(call(first, "SET {b}1 1"), "+OK");
        begin_move(first, second);
        assert_eq!(count(second), ":1");
        assert_eq!(call(second, order), "+OK");
        assert_eq!(call(first, "SET {b}2 2"), "+OK");
        wait_for("it has failed", &nodes.each_ref(), || {
            state(first, "failed") && state(second, "failed")
        });
        assert!(call(second, "CLUSTER GETSLOTMIGRATIONS").contains(message));
        assert_eq!((count(first), count(second)), (":2".to_owned(), ":0".to_owned()));
    }
}

/// A replica that had taken all data while slots were on their way showed their keys, and kept them when it led.
#[test]
fn a_new_replica_knows_which_slots_are_on_their_way() {
    let nodes = [held(), held(), held()];
    let [first, second, replica] = &nodes;
    form(&[first, second]);
    assert_eq!(call(first, "SET {b}1 1"), "+OK");
    begin_move(first, second);
    assert_eq!(call(replica, &format!("CLUSTER MEET 127.0.0.1 {}", second.port)), "+OK");
    let id = text(second, "CLUSTER MYID");
    wait_for("it follows", &nodes.each_ref(), || {
        call(replica, &format!("CLUSTER REPLICATE {id}")) == "+OK"
    });
    wait_for("it has the data", &nodes.each_ref(), || count(replica) == ":1");
    assert_eq!(call(replica, "DBSIZE"), ":0");
    assert!(state(replica, "occurring-on-primary"));
    assert_eq!(call(replica, "CLUSTER FAILOVER"), "+OK");
    wait_for("it takes over", &nodes.each_ref(), || call(replica, "ROLE").contains("master"));
    wait_for("the move is over", &nodes.each_ref(), || {
        nodes.iter().all(|node| state(node, "failed"))
    });
    assert_eq!((count(first), count(replica)), (":1".to_owned(), ":0".to_owned()));
    wait_for("the former primary follows", &nodes.each_ref(), || {
        text(replica, "INFO replication").contains("state=online")
    });
    // That waits for replicas for as long as it takes.
    let id = text(first, "CLUSTER MYID");
    assert_eq!(call(replica, &format!("CLUSTER SETSLOT 16000 MIGRATING {id} TIMEOUT 0")), "+OK");
}

const FILED: &[&str] =
    &["--cluster-enabled", "yes", "--cluster-node-timeout", "15000", "--appendonly", "yes"];

/// Two primaries, the first with a key on a slot of its own, and a replica of the second that has a file.
fn with_filed_replica() -> [Server; 3] {
    let nodes = [held(), held(), Server::start(FILED)];
    let [first, second, replica] = &nodes;
    form(&[first, second]);
    assert_eq!(call(first, "SET {b}1 1"), "+OK");
    assert_eq!(call(replica, &format!("CLUSTER MEET 127.0.0.1 {}", second.port)), "+OK");
    let id = text(second, "CLUSTER MYID");
    wait_for("it follows", &nodes.each_ref(), || {
        call(replica, &format!("CLUSTER REPLICATE {id}")) == "+OK"
    });
    wait_for("it has the data", &nodes.each_ref(), || is_linked(replica));
    nodes
}

fn is_linked(replica: &Server) -> bool {
    text(replica, "INFO replication").contains("master_link_status:up")
}

/// It goes on with its primary's log from where its own file ends, and has been told before.
#[test]
fn a_replica_that_starts_again_still_knows_which_slots_are_on_their_way() {
    let mut nodes = with_filed_replica();
    begin_move(&nodes[0], &nodes[1]);
    wait_for("the replica has them", &nodes.each_ref(), || count(&nodes[2]) == ":1");
    for _ in 0..2 {
        nodes[2].restart(FILED);
        let replica = &nodes[2];
        wait_for("it follows again", &nodes.each_ref(), || is_linked(replica));
        assert!(state(replica, "occurring-on-primary"), "{}", replica.log());
        assert_eq!((call(replica, "DBSIZE"), count(replica)), (":0".to_owned(), ":1".to_owned()));
    }
}

/// Its file tells once more that its primary takes a slot, which has gone back since.
#[test]
fn a_replica_that_starts_again_claims_nothing_that_has_left() {
    let mut nodes = with_filed_replica();
    let [first, second, replica] = &nodes;
    let [here, there] = [first, second].map(|node| text(node, "CLUSTER MYID"));
    for (node, order) in [
        (second, format!("CLUSTER SETSLOT {SLOT} IMPORTING {here}")),
        (first, format!("CLUSTER SETSLOT {SLOT} MIGRATING {there}")),
        (first, format!("MIGRATE 127.0.0.1 {} {{b}}1 0 5000", second.port)),
        (second, format!("CLUSTER SETSLOT {SLOT} NODE {there}")),
        (first, format!("CLUSTER SETSLOT {SLOT} NODE {there}")),
    ] {
        assert_eq!(call(node, &order), "+OK", "{order}");
    }
    wait_for("the replica has it", &nodes.each_ref(), || count(replica) == ":1");
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {here}");
    assert_eq!(call(second, &order), "+OK");
    wait_for("it has gone back", &nodes.each_ref(), || count(replica) == ":0");
    nodes[2].restart(FILED);
    let [first, _, replica] = &nodes;
    wait_for("it follows again", &nodes.each_ref(), || {
        is_linked(replica) && !text(replica, "CLUSTER NODES").contains("disconnected")
    });
    assert_eq!(call(replica, "CLUSTER FAILOVER"), "+OK");
    let moved = format!("-MOVED 15495 127.0.0.1:{}", replica.port);
    wait_for("it takes over", &nodes.each_ref(), || call(first, "GET a") == moved);
    assert_eq!(call(first, "GET {b}1"), "\"1\"");
}
