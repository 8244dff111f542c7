//! A zone with at least half of the votes: `status`, the metric, and the repair.

use super::cluster::{OPTIONS, actions, address, fail, finish, spawn, succeed};
use crate::admin::http::AdminServer;
use crate::cluster::nodes::call_node;
use crate::migration::slots::ok;
use crate::support::wait_until;

/// Returns the primaries 0 to 2 with their replicas 3 to 5, and their addresses.
fn create() -> ([AdminServer; 6], [String; 6]) {
    let nodes = [(); 6].map(|()| AdminServer::start(OPTIONS));
    let names = nodes.each_ref().map(|node| address(&node.server));
    succeed(&format!("create {}", names.join(" ")));
    (nodes, names)
}

fn set_zones(nodes: &[AdminServer], zones: &str) {
    for (node, zone) in nodes.iter().zip(zones.chars()) {
        ok(&node.server, &format!("CONFIG SET availability-zone {zone}"));
    }
}

/// Waits until `status` and the metric both report `problem`, or both report none.
#[track_caller]
fn await_report(node: &AdminServer, problem: Option<&str>) {
    node.wait_for_metric(&format!("tsubame_cluster_zone_majority {}", u8::from(problem.is_some())));
    wait_until("the status agrees with the metric", || {
        let status = finish(spawn(&format!("status {}", address(&node.server))));
        status["problems"].to_string().contains(problem.unwrap_or("[]"))
    });
}

#[test]
fn rebalance_and_resize_spread_the_primaries_over_the_zones() {
    let (nodes, names) = create();
    let (rebalance, resize) =
        (format!("rebalance {}", names[0]), format!("resize {}", names.join(" ")));
    ok(&nodes[2].server, "SET {a} value");
    // A primary can leave a only for b, so the one in b has to move to c.
    set_zones(&nodes, "aabbac");
    await_report(&nodes[0], Some("the zone a has 2 of the 3 primaries"));

    ok(&nodes[5].server, "CONFIG SET cluster-replica-no-failover yes");
    assert!(actions(&succeed(&rebalance)).is_empty());
    ok(&nodes[5].server, "CONFIG SET cluster-replica-no-failover no maxmemory 1");
    fail(&rebalance, "would exceed its maxmemory");
    ok(&nodes[5].server, "CONFIG SET maxmemory 0");
    assert_eq!(actions(&succeed(&format!("{rebalance} --dry-run"))), ["promote"; 2]);
    assert_eq!(actions(&succeed(&rebalance)), ["promote"; 2]);
    await_report(&nodes[0], None);
    assert_eq!(call_node(&nodes[5].server, "GET {a}"), "\"value\"");

    succeed(&format!("failover {0} {0}", names[5]));
    await_report(&nodes[0], Some("the zone b has 2 of the 3 primaries"));
    assert!(actions(&succeed(&format!("{resize} --only-shrink"))).is_empty());
    assert_eq!(actions(&succeed(&resize)), ["promote"]);
    await_report(&nodes[0], None);
}

#[test]
#[ignore = "slow"]
fn majority_is_no_problem_without_a_safe_placement() {
    let (nodes, names) = create();
    set_zones(&nodes, "aabbcc");
    await_report(&nodes[0], Some("the zone a"));
    for (zones, has_warning) in [("aabbba", true), ("aaaaaa", false)] {
        set_zones(&nodes, zones);
        await_report(&nodes[0], None);
        for command in ["status", "rebalance"] {
            let report = succeed(&format!("{command} {}", names[0]));
            assert!(actions(&report).is_empty());
            assert_eq!(report["warnings"].to_string().contains("zone a has"), has_warning);
        }
    }
}

#[test]
#[ignore = "slow"]
fn only_the_zones_of_the_voters_matter_with_strong_consistency() {
    let (nodes, [a, b, c, _, e, _]) = create();
    set_zones(&nodes, "aabbcc");
    succeed(&format!("consistency {a} strong"));
    succeed(&format!("voters {a} {a} {b} {c}"));
    await_report(&nodes[0], Some("the zone a has 2 of the 3 voters"));
    succeed(&format!("voters {a} {a} {c} {e}"));
    await_report(&nodes[0], None);
    assert!(actions(&succeed(&format!("rebalance {a}"))).is_empty());
}

#[test]
fn rebalance_by_zone_moves_no_slots() {
    let (nodes, names) = create();
    for tag in ["{b}", "{f}"] {
        call_node(&nodes[0].server, &format!("SETRANGE {tag} 100000 x"));
    }
    let rebalance = format!("rebalance {}", names[0]);
    succeed(&format!("{rebalance} --by memory"));
    set_zones(&nodes, "aabbac");
    await_report(&nodes[0], Some("the zone a has 2 of the 3 primaries"));
    let status = finish(spawn(&format!("status {}", names[0])));
    assert!(status["remedies"].to_string().contains("--by zone"), "{status}");
    assert_eq!(actions(&succeed(&format!("{rebalance} --by zone"))), ["promote"; 2]);
    await_report(&nodes[0], None);
    assert!(!actions(&succeed(&format!("{rebalance} --dry-run"))).is_empty());
}
