//! What the other nodes do with the in-sync list of a primary: they store it, confirm it, and
//! respect it in their votes.

use crate::message::{Header, InSyncList, MessageFlags};
use crate::node::{Node, NodeKey};
use crate::state::Cluster;

impl Cluster {
    /// Keeps `list` as that of `primary` unless a newer one is known.
    pub(super) fn store_list(&mut self, sender: NodeKey, primary: NodeKey, list: &InSyncList) {
        let node = self.node(primary);
        let is_newer = node.in_sync.as_ref().is_none_or(|known| known.serial < list.serial);
        let has_lists = node.is_primary() && node.wait_mode.may_wait();
        // A primary that is being replaced must not make its successor look stale.
        if !is_newer || !has_lists || sender == primary && self.is_being_replaced(primary) {
            return;
        }
        let old = self.node_mut(primary).in_sync.replace(list.clone());
        let is_new = |id: &&_| old.as_ref().is_none_or(|old| !old.replicas.contains(id));
        for id in list.replicas.iter().filter(is_new) {
            if let Some(key) = self.find(id) {
                // Its last heartbeat may be from before its synchronization.
                self.node_mut(key).is_unfit = false;
            }
        }
        // The primary may have failed before it reached every voter.
        self.deferred.broadcast_pong |=
            sender != primary && self.myself().replica_of == Some(primary);
    }

    /// Returns `true` if this node confirms the list that it has of `primary`.
    pub(super) fn may_confirm(&self, primary: NodeKey) -> bool {
        let is_accepted =
            |list: &InSyncList| list.serial <= self.node(primary).accepted_list_serial;
        self.myself().is_voting()
            && self.in_sync_list(primary).is_some_and(is_accepted)
            && self.node(primary).is_primary()
            && !self.is_being_replaced(primary)
    }

    fn is_being_replaced(&self, primary: NodeKey) -> bool {
        let node = self.node(primary);
        let is_successor = |other: &Node| {
            other.shard == node.shard
                && other.config_epoch > node.config_epoch
                // A shard that is importing its first slot can fail over too.
                && (other.is_voting() || other.is_primary() && !node.is_voting())
        };
        node.is_failing()
            || self.has_voted_to_replace(primary)
            || self.nodes.values().any(is_successor)
    }

    /// If the replica that has sent a vote request is stale, returns a node of its shard that has
    /// every acknowledged write and can serve instead.
    pub(in crate::state) fn find_better_copy(
        &self,
        replica: NodeKey,
        request: &Header,
    ) -> Option<NodeKey> {
        let is_named = request.message_flags.contains(MessageFlags::MANUAL);
        if is_named || self.is_listed(replica) != Some(false) {
            return None;
        }
        let primary = self.node(replica).replica_of?;
        let recovering_since = match self.is_myself(primary) {
            true => self.is_recovering().then_some(0),
            false => self.node(primary).recovering_since,
        };
        if recovering_since.is_some()
            && !self.node(primary).is_failing()
            && self.repl_offset_of(primary) > request.repl_offset
        {
            return Some(primary);
        }
        // No offset advances during a recovery, so those that were reported since are comparable.
        // The primary would otherwise wait forever for a stale replica that is ahead of all others.
        let has_no_more = |key: NodeKey| {
            let node = self.node(key);
            recovering_since.is_some_and(|since| node.heartbeat_received > since)
                && node.repl_offset <= request.repl_offset
        };
        let mut listed = self.in_sync_list(primary)?.replicas.iter().filter_map(|id| self.find(id));
        listed.find(|&key| {
            self.node(key).replica_of == Some(primary)
                && self.failover_blocker(key).is_none()
                && !has_no_more(key)
        })
    }
}
