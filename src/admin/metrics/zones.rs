//! The metric for a zone whose loss would leave no majority.

use tsubame_cluster::ClusterHandle;
use tsubame_cluster::node::Node;
use tsubame_cluster::zones::{ShardZones, can_spread_voters, find_majority, plan_failovers};

use super::exposition::{Exposition, MetricType};
use super::render::Fields;
use crate::server::Server;

pub(super) fn write(page: &mut Exposition, server: &Server, fields: &Fields<'_>) {
    let Some(cluster) = server.cluster() else { return };
    let field = |name: &str| fields.get(name).copied().unwrap_or_default();
    let is_misplaced = match field("cluster_consistency") {
        "" | "async" => has_misplaced_primaries(cluster),
        _ => has_misplaced_voters(cluster, field("cluster_voters")),
    };
    let help = "Whether one zone has at least half of the votes, although that is avoidable.";
    page.single("tsubame_cluster_zone_majority", MetricType::Gauge, help, u8::from(is_misplaced));
}

fn zone(node: &Node) -> &str {
    &node.announce.availability_zone
}

fn has_misplaced_primaries(cluster: &ClusterHandle) -> bool {
    let shards: Vec<ShardZones> = cluster.with(|cluster, _| {
        let shard = |primary: &Node| {
            let replicas =
                primary.replicas.iter().filter(|key| cluster.failover_blocker(**key).is_none());
            let replicas = replicas.map(|key| zone(cluster.node(*key)).to_owned()).collect();
            ShardZones { primary: zone(primary).to_owned(), replicas }
        };
        cluster.nodes().map(|(_, node)| node).filter(|it| it.is_voting()).map(shard).collect()
    });
    plan_failovers(&shards).is_some_and(|failovers| !failovers.is_empty())
}

/// `ids` are the IDs of the voters, separated by commas.
fn has_misplaced_voters(cluster: &ClusterHandle, ids: &str) -> bool {
    cluster.with(|cluster, _| {
        let nodes = || cluster.nodes().map(|(_, node)| node);
        let voters: Vec<_> = nodes().filter(|it| ids.contains(it.id.as_str())).map(zone).collect();
        let may_vote = |it: &&Node| !it.is_failing() && !cluster.is_in_standby_site(it);
        let working: Vec<_> = nodes().filter(may_vote).map(zone).collect();
        find_majority(&voters).is_some() && can_spread_voters(voters.len(), &working)
    })
}
