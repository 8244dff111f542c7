//! `tsubame cluster recover`, and the problems that `tsubame cluster status` reports.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::Value;

use super::Cluster;
use crate::support::{Server, wait_until};
use crate::tools::cluster::{address, addresses, finish, spawn, succeed};

impl Cluster {
    pub(super) fn tool(&self, name: &str, node: usize, args: &str) -> Value {
        succeed(format!("{name} {} {args}", address(&self.nodes[node])).trim_end())
    }

    fn status(&self, node: usize) -> Value {
        finish(spawn(&format!("status {}", address(&self.nodes[node]))))
    }

    /// Starts nodes that do not know the cluster, and adds them as replicas.
    fn add_replicas(&mut self, seed: usize, count: usize) {
        let options: Vec<&str> = self.options.iter().map(|it| &**it).collect();
        let new: Vec<Server> = (0..count).map(|_| Server::start(&options)).collect();
        self.tool("add-node", seed, &format!("{} --shards 0", addresses(&new)));
        self.nodes.extend(new);
    }

    /// Runs `recover` and answers its question. Returns whether it has succeeded, and its output.
    fn recover_with_answer(&self, node: usize, answer: &str) -> (bool, String) {
        let mut command = Command::new(Server::binary());
        command.args(["cluster", "recover", "--timeout", "60", &address(&self.nodes[node])]);
        let tool = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut tool = tool.spawn().expect("the tool starts");
        tool.stdin.take().expect("a pipe").write_all(answer.as_bytes()).expect("the tool reads");
        let output = tool.wait_with_output().expect("the tool exits");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.success(), text)
    }
}

#[test]
#[ignore = "slow"]
fn last_node_is_recovered_after_a_confirmation() {
    let mut cluster = Cluster::start(1, 3, "");
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
    assert_eq!(cluster.tool("recover", 2, "")["steps"].to_string(), "[]");
    cluster.nodes.drain(..2);
    wait_until("status names the remedy", || {
        cluster.status(0)["remedies"].to_string().contains("tsubame cluster recover")
    });
    for answer in ["", "n\n"] {
        let (has_succeeded, output) = cluster.recover_with_answer(0, answer);
        assert!(!has_succeeded && output.contains("Choose new voters"), "{output}");
        assert_eq!(cluster.info(0, "known_nodes"), "3");
    }
    let (has_succeeded, output) = cluster.recover_with_answer(0, "y\n");
    assert!(has_succeeded && output.contains("add-node"), "{output}");
    cluster.add_replicas(0, 2);
    cluster.wait_for_reply(0, "GET key", "\"value\"");
    wait_until("the cluster is healthy", || cluster.status(0)["error"].is_null());
}

#[test]
#[ignore = "slow"]
fn recovery_says_what_it_waits_for() {
    let mut cluster = Cluster::start(1, 3, "--appendonly yes");
    (0..3).for_each(|node| cluster.nodes[node].kill());
    (0..3).for_each(|node| cluster.start_again(node));
    let (_, output) = cluster.recover_with_answer(0, "n\n");
    assert!(output.starts_with("Waiting ") && output.contains("Plan:"), "{output}");
}

#[test]
#[ignore = "slow"]
fn interrupted_recovery_does_not_discard_the_slots_of_a_forgotten_primary() {
    let mut cluster = Cluster::start(2, 4, "");
    cluster.set_voters([0, 1, 3]);
    assert_eq!(cluster.call(0, "SET b value"), "+OK");
    let lost = [0, 3].map(|node| cluster.id(node));
    [0, 3].into_iter().for_each(|node| cluster.nodes[node].kill());
    for (node, id) in [1, 2].into_iter().flat_map(|node| lost.iter().map(move |id| (node, id))) {
        cluster.wait_for_reply(node, &format!("CLUSTER FORGET {id}"), "+OK");
    }
    let report = cluster.tool("recover", 1, "--yes");
    assert!(!report["steps"].to_string().contains("assign"), "{report:#}");
    cluster.add_replicas(1, 2);
    cluster.wait_for_reply(2, "GET b", "\"value\"");
}

#[test]
#[ignore = "slow"]
fn healthy_shard_continues_and_takes_the_slots_of_a_lost_one() {
    let mut cluster = Cluster::start(3, 6, "");
    cluster.set_voters([1, 2, 4]);
    cluster.assert_refused(1, "CLUSTER CONSISTENCY ADDSLOTSRANGE 0 0", "may have the keys");
    [0, 3].into_iter().for_each(|node| cluster.nodes[node].kill());
    wait_until("the shard is flagged as failed", || cluster.info(2, "slots_fail") != "0");
    assert_eq!(cluster.call(2, "SET a value"), "+OK");
    let plan = cluster.tool("recover", 1, "--dry-run");
    assert_eq!(plan["losses"].to_string(), r#"["All keys of 5461 slot(s) (0-5460)"]"#);
    assert_eq!(cluster.tool("recover", 1, "--yes")["steps"], plan["steps"]);
    wait_until("a shard serves the slot", || {
        [1, 2].iter().any(|it| cluster.call(*it, "SET b 1") == "+OK")
    });
    assert_eq!(cluster.call(2, "GET a"), "\"value\"");
    wait_until("the cluster is healthy", || cluster.status(1)["error"].is_null());
}

#[test]
#[ignore = "slow"]
fn later_history_wins_over_a_longer_log() {
    let mut cluster = Cluster::start(1, 3, "--appendonly yes");
    // The first primary logs a large write that no replica receives.
    let [primary, first, second] = &mut cluster.nodes[..] else { unreachable!() };
    let write_and_crash = || {
        let mut writer = primary.client();
        assert_eq!(writer.call(&["CLIENT", "KILL", "TYPE", "replica"]).to_string(), ":2");
        writer.send(&["SET", "key", &"x".repeat(100_000)]).expect("sent");
        let incr = primary.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
        wait_until("the AOF has it", || incr.metadata().is_ok_and(|it| it.len() > 100_000));
        primary.kill();
    };
    first.while_stopped(|| second.while_stopped(write_and_crash));
    assert_eq!(cluster.call(cluster.wait_for_primary(&[1, 2]), "SET key acknowledged"), "+OK");
    (1..3).for_each(|node| cluster.nodes[node].kill());
    (0..3).for_each(|node| cluster.start_again(node));
    let report = cluster.tool("recover", 0, "--yes");
    let discarded = format!("of writes on {}", address(&cluster.nodes[0]));
    assert!(report["losses"].to_string().contains(&discarded), "{report:#}");
    assert_eq!(cluster.call(cluster.wait_for_primary(&[1, 2]), "GET key"), "\"acknowledged\"");
}

#[test]
#[ignore = "slow"]
fn default_mode_is_recovered_without_a_majority_of_the_primaries() {
    // Only the first two shards have a replica.
    let mut cluster = Cluster::form(3, 5, "");
    cluster.wait_for_reply(0, "SET b value", "+OK");
    cluster.wait_for_reply(3, "DBSIZE", ":1");
    let unprotected =
        format!("{} is degraded: it has no running replica", address(&cluster.nodes[2]));
    wait_until("only one problem remains", || {
        let problems = cluster.status(1)["problems"].clone();
        problems[1].is_null() && problems[0].to_string().contains(&unprotected)
    });
    [0, 2].into_iter().for_each(|node| cluster.nodes[node].kill());
    cluster.tool("recover", 1, "--yes");
    cluster.wait_for_reply(3, "GET b", "\"value\"");
    assert_eq!(cluster.info(1, "slots_assigned"), "16384");
}

#[test]
#[ignore = "slow"]
fn voters_stay_valid_in_the_default_mode() {
    let mut cluster = Cluster::start(1, 5, "");
    cluster.set_voters([2, 3, 4]);
    cluster.tool("consistency", 0, "async");
    cluster.tool("remove-node", 0, &addresses(&cluster.nodes[3..]));
    assert!((0..3).all(|node| cluster.info(0, "voters").contains(&cluster.id(node))));
    // Too few nodes remain for three voters.
    cluster.tool("remove-node", 0, &addresses(&cluster.nodes[1..3]));
    cluster.nodes.truncate(1);
    cluster.options.retain(|it| !["--cluster-consistency", "strong"].contains(&&**it));
    cluster.add_replicas(0, 2);
    cluster.tool("consistency", 0, "strong");
    assert_eq!(cluster.call(0, "SET key value"), "+OK");
}

#[test]
#[ignore = "slow"]
fn interrupted_resize_continues_after_the_slots_have_moved() {
    let cluster = Cluster::start(2, 6, "");
    let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 8192 16383 NODE {}", cluster.id(0));
    cluster.wait_for_reply(1, &line, "+OK");
    cluster.wait_for_reply(0, "SET a 1", "+OK");
    succeed(&format!("resize --replicas 2 {}", addresses(&cluster.nodes[..3])));
    assert_eq!(cluster.info(0, "known_nodes"), "3");
    wait_until("the primary drops its removed replica", || cluster.info(0, "shard_copies") == "3");
}

#[test]
fn status_names_a_node_that_cannot_save_or_accept_writes() {
    let cluster = Cluster::start(1, 3, "");
    let file = cluster.nodes[1].dir().join("dump.rdb");
    std::fs::create_dir(&file).expect("the directory is writable");
    assert_eq!(cluster.call(1, "BGSAVE"), "+Background saving started");
    assert_eq!(cluster.call(0, "CONFIG SET maxmemory 1"), "+OK");
    wait_until("status names both problems", || {
        let problems = cluster.status(2)["problems"].to_string();
        problems.contains("could not save a snapshot") && problems.contains("has reached maxmemory")
    });
    std::fs::remove_dir(&file).expect("the directory is writable");
    assert_eq!(cluster.call(1, "BGSAVE"), "+Background saving started");
    assert_eq!(cluster.call(0, "CONFIG SET maxmemory 0"), "+OK");
    wait_until("the cluster is healthy", || cluster.status(2)["error"].is_null());
}
