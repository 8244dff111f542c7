//! A primary that was replaced, but has slots that its successor never heard of.
//!
//! A partition can leave the target of a migration with the source, and its replicas with the
//! majority. The target then has the only copy of the moved slots. No voter confirms the lists of a
//! replaced primary, so it can serve these slots only in a shard of its own.

use super::{Cluster, Output};
use crate::NodeId;
use crate::node::Node;

impl Cluster {
    /// Leaves the shard if it has had a newer primary for a node timeout. A node that has only missed
    /// a migration learns of the new owners within that time, and becomes a replica.
    pub(super) fn leave_shard_if_replaced(&mut self) {
        let (me, now) = (self.myself(), self.now);
        let may_leave = me.is_voting()
            && self.is_view_current(now)
            && self.is_ok()
            && self.is_settled()
            && !self.repl.is_importing;
        let is_successor = |node: &&Node| {
            node.shard == me.shard && node.config_epoch > me.config_epoch && node.is_voting()
        };
        let successor = may_leave.then(|| self.nodes.values().find(is_successor)).flatten();
        let Some((name, slots)) = successor.map(|it| (it.to_string(), it.slots.clone())) else {
            self.failover.replaced_since = None;
            return;
        };
        if now < *self.failover.replaced_since.get_or_insert(now) + self.settings.node_timeout {
            return;
        }
        tracing::warn!(
            "Node {name} has replaced this primary, except for {} slot(s). Serving those in a new \
             shard",
            self.myself().slots.len()
        );
        let shard = NodeId::random(&mut self.rng);
        self.set_shard(self.myself, shard);
        self.outputs.extend([Output::ShardLeft, Output::SlotsLost(slots)]);
        self.request_save(true);
        self.deferred.broadcast_pong = true;
    }
}
