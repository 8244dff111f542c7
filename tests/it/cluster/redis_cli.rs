//! Tests `redis-cli --cluster` against a cluster that has no keys.
//!
//! The test is skipped with a message if redis-cli is not installed. Set `TSUBAME_REDIS_CLI` to use
//! one that is not in `PATH`.

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::cluster::nodes::{call_node, node_text, start_cluster_node, wait_for_cluster};
use crate::support::{Server, program};

/// Runs `redis-cli --cluster`.
struct ClusterManager {
    program: std::path::PathBuf,
}

impl ClusterManager {
    /// Runs `redis-cli --cluster` with the given arguments and returns its output. Panics if it
    /// fails.
    #[track_caller]
    fn run(&self, args: &[&str]) -> String {
        let mut child = Command::new(&self.program)
            .arg("--cluster")
            .args(args)
            .arg("--cluster-yes")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("redis-cli should start");
        // Some prompts appear despite --cluster-yes.
        let mut input = child.stdin.take().expect("the stream should be piped");
        let _ = input.write_all(b"yes\nyes\n");
        drop(input);
        let output = child.wait_with_output().expect("redis-cli should exit");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{args:?}: {text}\n{errors}");
        text
    }
}

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port)
}

/// Waits until all nodes agree on epochs and slot ownership, as redis-cli requires.
fn wait_for_convergence(nodes: &[&Server]) {
    let owners = |node: &&Server| {
        let mut lines: Vec<String> = (node_text(node, "CLUSTER NODES").lines())
            .map(|line| {
                let args: Vec<&str> = line.split(' ').collect();
                format!("{} {} {}", args[0], args[6], args[8..].join(" "))
            })
            .collect();
        lines.sort();
        lines
    };
    wait_for_cluster("all nodes agree", nodes, || {
        let first = owners(&nodes[0]);
        first.len() == nodes.len() && nodes.iter().all(|node| owners(node) == first)
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_creates_fixes_grows_and_shrinks_a_cluster() {
    let manager = ClusterManager { program: program("redis-cli") };
    let nodes = [start_cluster_node(), start_cluster_node(), start_cluster_node()];
    let [first, second, third] = &nodes;
    let created = manager.run(&["create", &address(first), &address(second), &address(third)]);
    assert!(created.contains("[OK] All 16384 slots covered."), "{created}");
    wait_for_convergence(&[first, second, third]);
    let entry_point = address(first);
    let checked = manager.run(&["check", &entry_point]);
    assert!(checked.contains("[OK] All nodes agree about slots configuration."), "{checked}");
    let info = manager.run(&["info", &entry_point]);
    assert!(info.contains("[OK] 0 keys in 3 masters."), "{info}");
    assert_eq!(manager.run(&["call", &entry_point, "PING"]).matches("PONG").count(), 3);

    // `fix` closes slots that were left in the importing or migrating state.
    let ids: Vec<String> = nodes.iter().map(|node| node_text(node, "CLUSTER MYID")).collect();
    assert_eq!(call_node(first, &format!("CLUSTER SETSLOT 5 MIGRATING {}", ids[1])), "+OK");
    assert_eq!(call_node(second, &format!("CLUSTER SETSLOT 5 IMPORTING {}", ids[0])), "+OK");
    assert_eq!(call_node(third, &format!("CLUSTER SETSLOT 7 IMPORTING {}", ids[0])), "+OK");
    let fixed = manager.run(&["fix", &entry_point]);
    assert!(fixed.contains("[OK] All 16384 slots covered."), "{fixed}");
    wait_for_convergence(&[first, second, third]);
    assert!(!manager.run(&["check", &entry_point]).contains("[WARNING]"));
    // `fix` assigns uncovered slots to a node.
    assert_eq!(call_node(first, "CLUSTER DELSLOTS 0 1 2"), "+OK");
    assert_eq!(call_node(second, "CLUSTER DELSLOTS 0 1 2"), "+OK");
    assert_eq!(call_node(third, "CLUSTER DELSLOTS 0 1 2"), "+OK");
    let fixed = manager.run(&["fix", &entry_point]);
    assert!(fixed.contains("Covering slot 2 with"), "{fixed}");
    wait_for_convergence(&[first, second, third]);
    assert!(manager.run(&["check", &entry_point]).contains("[OK] All 16384 slots covered."));

    let fourth = start_cluster_node();
    let added = manager.run(&["add-node", &address(&fourth), &entry_point]);
    assert!(added.contains("[OK] New node added correctly."), "{added}");
    let all = [first, second, third, &fourth];
    wait_for_convergence(&all);
    let (from, to) = (ids[1].as_str(), node_text(&fourth, "CLUSTER MYID"));
    let reshard = |from: &str, to: &str| {
        let options = ["--cluster-from", from, "--cluster-to", to, "--cluster-slots", "20"];
        manager.run(&[&["reshard", &entry_point][..], &options].concat());
    };
    reshard(from, &to);
    wait_for_convergence(&all);
    let slots_of_fourth = |node: &Server| {
        let nodes = node_text(node, "CLUSTER NODES");
        let line = nodes.lines().find(|line| line.starts_with(&to)).unwrap_or_default();
        line.split(' ').skip(8).map(str::to_owned).collect::<Vec<_>>()
    };
    for node in all {
        let ranges = slots_of_fourth(node);
        let count = |range: &String| {
            let (low, high) = range.split_once('-').unwrap_or((range, range));
            let slot = |text: &str| text.parse::<u16>().expect("a slot");
            slot(high) - slot(low) + 1
        };
        assert_eq!(ranges.iter().map(count).sum::<u16>(), 20, "{ranges:?}");
    }
    reshard(&to, from);
    wait_for_convergence(&all);
    assert!(slots_of_fourth(first).is_empty());
    manager.run(&["del-node", &entry_point, &to]);
    wait_for_cluster("the other nodes forget the removed node", &[first, second, third], || {
        [first, second, third].iter().all(|node| !node_text(node, "CLUSTER NODES").contains(&to))
    });
    assert!(manager.run(&["check", &entry_point]).contains("[OK] All 16384 slots covered."));
}
