//! Keeps `cluster-replica-no-failover` in line with the role that a switch of sites has saved.

use tsubame_cluster::nodes_conf::NodesConf;
use tsubame_cluster::state::SiteRole;
use tsubame_config::{Config, NoFailover};

/// Applies the saved role at startup. A role that the configuration has too is no longer needed.
pub(super) fn restore_role(config: &Config, conf: &mut NodesConf) {
    conf.site_role.take_if(|role| has_role(config, *role));
    if let Some(role) = conf.site_role {
        tracing::warn!(
            "Overriding cluster-replica-no-failover, because a switch of sites has put this node \
             into the {} site. Update its configuration, or undo that with CONFIG SET",
            role.name()
        );
        apply_role(config, role);
    }
}

pub fn apply_role(config: &Config, role: SiteRole) {
    if !has_role(config, role) {
        let value = if role == SiteRole::Standby { NoFailover::Yes } else { NoFailover::No };
        config.cluster_replica_no_failover.store(value);
    }
}

fn has_role(config: &Config, role: SiteRole) -> bool {
    role.agrees_with(config.cluster_replica_no_failover.get() == NoFailover::Yes)
}
