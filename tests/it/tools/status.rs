//! What `tsubame cluster status` says about nodes that hang or are not elected.

use super::cluster::{OPTIONS, address, addresses, finish, spawn, start_nodes, succeed};
use crate::cluster::nodes::call_node;
use crate::support::{Server, wait_until};

/// Returns the problems, each followed by its remedy.
fn findings(seed: &Server) -> Vec<String> {
    let status = finish(spawn(&format!("status {}", address(seed))));
    let list = |name: &str| status[name].as_array().cloned().expect("a list");
    list("problems").iter().zip(list("remedies")).map(|it| format!("{} {}", it.0, it.1)).collect()
}

#[test]
fn replica_that_restarted_without_its_primary_is_explained() {
    let mut nodes: [Server; 6] = start_nodes();
    succeed(&format!("create {}", addresses(&nodes)));
    assert_eq!(call_node(&nodes[0], "SET {b} kept"), "+OK");
    for (node, reason) in [(3, "it has restarted"), (4, "it has not synchronized")] {
        assert_eq!(call_node(&nodes[node], "SAVE"), "+OK");
        nodes[node - 3].kill();
        nodes[node].restart(OPTIONS);
        let [replica, primary] = [node, node - 3].map(|at| address(&nodes[at]));
        let expected = format!("{replica} is not elected in place of {primary}: {reason}");
        wait_until(&expected, || findings(&nodes[2]).iter().any(|it| it.contains(&expected)));
    }
}

#[test]
#[ignore = "slow"]
fn node_that_hangs_is_not_taken_for_stopped_or_for_a_tls_port() {
    let nodes: [Server; 2] = start_nodes();
    succeed(&format!("create {}", addresses(&nodes)));
    nodes[1].while_stopped(|| {
        let text = findings(&nodes[0]).concat();
        assert!(text.contains("It accepts connections, but does not answer"), "{text}");
        assert!(!text.contains("--tls") && !text.contains("Start it"), "{text}");
    });
}
