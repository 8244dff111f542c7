//! Tracks whether the replicas of an importing node have the imported keys.
//!
//! A replica that lacks them would lose them all in a failover. The replicas that count are
//! therefore those that could be elected, whether or not they are connected at the moment.

use std::time::Duration;

use tokio::time::Instant;
use tsubame_cluster::NodeId;
use tsubame_cluster::message::NodeFlags;

use crate::server::Server;
use crate::server::replication::ReplicaState;

/// The shortest time without progress after which the import fails.
const TIMEOUT_MIN: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
#[error("Timed out waiting for the target's replicas to acknowledge the imported keys")]
pub(super) struct ReplicaAckTimeout;

pub(super) struct ReplicaWait {
    /// Replicas that had failed before the import began. They do not block it while they are down.
    failed_before: Vec<NodeId>,
    /// Replicas that were connected when the import began. The bus may report a new one only later.
    connected_before: Vec<NodeId>,
    /// While replicas lag: the lowest offset that they acknowledged, and when it last changed.
    lag: Option<(u64, Instant)>,
    /// The source has paused its writes, which must not wait for the standby site.
    pub(super) is_source_paused: bool,
}

impl ReplicaWait {
    pub(super) fn new(server: &Server) -> Self {
        let failed = cluster_replicas(server).into_iter().filter(|(_, has_failed)| *has_failed);
        let links = server.replication.replicas();
        let connected_before = links.iter().filter_map(|link| link.node).collect();
        Self {
            failed_before: failed.map(|(id, _)| id).collect(),
            connected_before,
            lag: None,
            is_source_paused: false,
        }
    }

    /// Returns `true` if every replica has acknowledged `offset`. Fails if the slowest one makes no
    /// progress for the node timeout, or for `repl-timeout` during a full sync.
    pub(super) fn have_acked(
        &mut self,
        server: &Server,
        offset: u64,
    ) -> Result<bool, ReplicaAckTimeout> {
        if server.engine.durable_offset.committed() >= offset && server.strong().is_some() {
            // Only the in-sync replicas can be elected.
            self.lag = None;
            return Ok(true);
        }
        let mut required = cluster_replicas(server);
        required.retain(|(id, has_failed)| !has_failed || !self.failed_before.contains(id));
        for id in &self.connected_before {
            if required.iter().all(|(known, _)| known != id) {
                required.push((*id, false));
            }
        }
        let is_exempt = |id: &NodeId| self.is_source_paused && server.is_in_standby_site(id);
        required.retain(|(id, _)| !is_exempt(id));
        let mut links = server.replication.replicas();
        links.retain(|link| !link.node.as_ref().is_some_and(is_exempt));
        let online = || links.iter().filter(|link| link.state() == ReplicaState::Online);
        let unnamed = online().filter(|link| link.node.is_none() && link.acked() >= offset).count();
        required.retain(|(id, _)| !online().any(|link| link.node == Some(*id)));
        // Redis replicas do not announce their node id, so they can only be counted.
        if required.len() <= unnamed && online().all(|it| !it.sends_acks || it.acked() >= offset) {
            self.lag = None;
            return Ok(true);
        }
        let behind = online().map(|link| link.acked()).filter(|acked| (1..offset).contains(acked));
        let slowest = behind.min().unwrap_or(0);
        let (acked, since) = self.lag.get_or_insert((slowest, Instant::now()));
        if slowest > *acked {
            (*acked, *since) = (slowest, Instant::now());
        }
        let config = &server.config;
        let timeout = match online().count() < links.len() {
            true => config.repl_timeout.get(),
            false => Duration::from_millis(config.node_timeout_ms()),
        };
        if since.elapsed() > timeout.max(TIMEOUT_MIN) { Err(ReplicaAckTimeout) } else { Ok(false) }
    }
}

/// Returns the replicas of this node according to the cluster, and whether each is marked as
/// failed.
fn cluster_replicas(server: &Server) -> Vec<(NodeId, bool)> {
    let Some(cluster) = server.cluster() else { return Vec::new() };
    cluster.with_deferred_save(|cluster, _| {
        let replicas = cluster.myself().replicas.iter().map(|key| cluster.node(*key));
        replicas.map(|node| (node.id, node.has_flag(NodeFlags::FAIL))).collect()
    })
}
