//! Holds the replies of a cluster primary until its replicas have received the writes. The cluster
//! state decides which replicas those are; see `docs/internals/replica-wait.md`.

use std::sync::atomic::Ordering;

use tsubame_base::shard::WakeSet;
use tsubame_cluster::NodeId;
use tsubame_cluster::state::ReplicaLink;

use super::{ReplicaState, Replication};
use crate::server::Server;
use crate::session::Message;

/// A replica that replies wait for, and the offset up to which they need not.
pub(super) type AwaitedReplica = (NodeId, u64);

/// The primary's side.
impl Server {
    /// Makes replies wait for the replicas that the cluster state names.
    pub fn update_awaited_replicas(&self) {
        let Some(cluster) = self.cluster() else { return };
        // Locked first, so that an older list cannot replace a newer one.
        let mut awaited = self.replication.awaited.lock();
        let nodes = cluster.read(|cluster| cluster.awaited_replicas());
        let Some(nodes) = nodes.filter(|_| !self.replication.is_replica()) else { return };
        // Earlier writes do not wait for a new replica.
        let end = self.engine.oplog.end();
        let offset = |node| awaited.iter().find(|(id, _)| *id == node).map_or(end, |it| it.1);
        *awaited = nodes.into_iter().map(|node| (node, offset(node))).collect();
        self.publish_replicated(&awaited);
        drop(awaited);
        self.post_to(self.engine.durable_offset.take_waiters(), || Message::LogAdvanced);
    }

    /// Records that the replica `node` has received the log up to `offset`. The caller wakes the
    /// workers.
    pub(crate) fn record_receipt(&self, node: NodeId, offset: u64) {
        let mut awaited = self.replication.awaited.lock();
        if let Some((_, received)) = awaited.iter_mut().find(|(id, _)| *id == node) {
            *received = offset.max(*received);
            self.publish_replicated(&awaited);
        }
    }

    fn publish_replicated(&self, awaited: &[AwaitedReplica]) {
        let lowest = awaited.iter().map(|(_, received)| *received).min();
        self.engine.durable_offset.set_replicated(lowest.unwrap_or(u64::MAX));
    }

    /// Returns `true` if the replica `node` is in the standby site, for which no write waits.
    pub fn is_in_standby_site(&self, node: &NodeId) -> bool {
        self.cluster().is_some_and(|cluster| {
            cluster.read(|it| it.find(node).is_some_and(|key| it.is_in_standby_site(it.node(key))))
        })
    }

    /// Returns the links on which replicas acknowledge what they receive, oldest first.
    pub fn replica_links(&self) -> Vec<ReplicaLink> {
        let replicas = self.replication.replicas.lock();
        let online = replicas.iter().filter(|replica| replica.state() == ReplicaState::Online);
        let links = online.filter_map(|replica| {
            let acks = replica.acks.load(Ordering::Relaxed);
            Some(ReplicaLink { node: replica.node?, received: replica.received()?, acks })
        });
        links.collect()
    }

    /// Stops waiting for replicas, because this server is being demoted. The caller holds the global
    /// barrier.
    ///
    /// If the new primary may lack a write, this disconnects the clients. An error would make them
    /// repeat a write that it may have.
    pub fn end_replica_wait(&self) {
        let (durable, mut awaited) = (&self.engine.durable_offset, self.replication.awaited.lock());
        let Some(cluster) = self.cluster().filter(|_| !awaited.is_empty()) else { return };
        let kept = cluster.read(|cluster| cluster.surviving_offset()).max(durable.replicated());
        if kept < self.replication.last_write_offset(self.engine.oplog.end()) {
            self.disconnect_all_clients(" with unconfirmed writes");
        }
        awaited.clear();
        self.publish_replicated(&awaited);
        drop(awaited);
        self.post_to(WakeSet::ALL, || Message::LogAdvanced);
    }
}

/// The replica's side.
impl Replication {
    /// Promises that the stream up to `offset`, which the link of `generation` has queued, is applied
    /// before a promotion. Returns `false` if it is too late for that.
    pub(crate) fn promise_to_apply(&self, generation: u64, offset: u64) -> bool {
        let mut role = self.role.lock();
        let is_in_time = role.generation == generation && !role.is_elected;
        if is_in_time {
            role.promised_offset = offset;
        }
        is_in_time
    }

    /// Records that the link of `generation` will apply nothing more.
    pub(crate) fn end_promises(&self, generation: u64) {
        let mut role = self.role.lock();
        if role.generation == generation {
            role.promised_offset = 0;
        }
    }

    /// Returns the offset that this replica has acknowledged as received, or 0.
    pub fn promised_offset(&self) -> u64 {
        self.role.lock().promised_offset
    }

    /// Records whether this replica has won an election. It then gives no further promise. Returns
    /// the offset that it must apply before its promotion.
    pub fn set_elected(&self, is_elected: bool) -> u64 {
        let mut role = self.role.lock();
        role.is_elected = is_elected && role.current().is_replica();
        role.promised_offset
    }
}
