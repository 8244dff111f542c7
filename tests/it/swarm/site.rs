//! A standby site: the first primaries are in one zone, and their replicas in another.

use super::deployment::{Command, Deployment, command, eventually, expect_ok, info};
use crate::tools::cluster::{finish, spawn};

const ZONES: [&str; 2] = ["east", "west"];

/// Returns the options of a node. They follow the last switch, as the guide advises.
pub(super) fn options(node: usize, switches: usize) -> Command {
    let is_standby = if is_active(node, switches) { "no" } else { "yes" };
    command!["--availability-zone", ZONES[node / 2], "--cluster-replica-no-failover", is_standby]
}

pub(super) fn is_active(node: usize, switches: usize) -> bool {
    node / 2 == switches % 2
}

/// Moves all primaries to the other site.
pub(super) fn switch(deployment: &mut Deployment<'_>) {
    deployment.wait_until_stable();
    deployment.site_switches += 1;
    let zone = ZONES[deployment.site_switches % 2];
    println!("  switch-site {zone}");
    // A replica that is slowed by injected faults can need longer than the default to catch up.
    set_failover_timeout(deployment, 60_000);
    eventually(|| {
        let report = finish(spawn(&format!(
            "switch-site 127.0.0.1:{} {zone} --allow-eviction",
            deployment.port(0)
        )));
        report["error"].as_str().map_or(Ok(()), |error| Err(error.to_owned()))
    });
    set_failover_timeout(deployment, 5000);
    deployment.wait_until_stable();
    for node in deployment.primaries() {
        assert_eq!(info(deployment.port(node), "site_role"), "active");
    }
}

fn set_failover_timeout(deployment: &Deployment<'_>, millis: u64) {
    for server in &deployment.servers {
        expect_ok(server.port, &format!("CONFIG SET cluster-manual-failover-timeout {millis}"));
    }
}
