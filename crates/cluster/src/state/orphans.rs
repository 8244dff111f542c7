//! Replica migration: an orphaned primary receives a replica from the shard that has the most.

use super::Cluster;
use crate::message::NodeFlags;
use crate::node::{Node, NodeKey};
use crate::settings::Millis;

/// How long a primary must be orphaned before a replica migrates to it. After a failover, its
/// replicas need some time to announce their new primary.
const MIGRATION_DELAY: Millis = 5000;

impl Cluster {
    /// Tracks orphaned primaries, and migrates this replica to one if it is the chosen candidate.
    pub(super) fn handle_replica_migration(&mut self) {
        let now = self.now;
        let can_be_spared = self.myself().replica_of.is_some_and(|primary| {
            self.count_working_replicas(primary) > self.settings.migration_barrier
                && !self.is_in_standby_site(self.myself())
        });
        // Most nodes have no reason to look at every shard.
        if !std::mem::replace(&mut self.pacing.tracks_orphans, can_be_spared) && !can_be_spared {
            return;
        }
        let keys: Vec<NodeKey> = self.nodes.keys().copied().collect();
        let mut max_replicas = 0;
        let mut orphan: Option<(NodeKey, Millis)> = None;
        for key in keys {
            let replicas = self.count_working_replicas(key);
            max_replicas = max_replicas.max(replicas);
            let node = self.node_mut(key);
            let is_orphan = can_be_spared
                && replicas == 0
                && node.is_primary()
                && node.has_flag(NodeFlags::MIGRATE_TO)
                && !node.has_flag(NodeFlags::FAIL);
            node.orphan_since = is_orphan.then(|| node.orphan_since.unwrap_or(now));
            if let Some(since) = node.orphan_since
                && orphan.is_none()
                && !node.slots.is_empty()
            {
                orphan = Some((key, since));
            }
        }
        let Some((orphan, since)) = orphan else { return };
        if now.saturating_sub(since) <= MIGRATION_DELAY || !self.should_migrate(max_replicas) {
            return;
        }
        tracing::info!("Migrating to orphaned primary {}", self.node(orphan));
        self.become_replica_of(orphan, true);
    }

    /// Returns `true` if this node has the smallest ID among the replicas of all primaries with
    /// `max_replicas` working replicas.
    fn should_migrate(&self, max_replicas: usize) -> bool {
        if !self.is_ok() || !self.settings.allow_replica_migration {
            return false;
        }
        let largest_primaries =
            self.nodes.keys().filter(|key| self.count_working_replicas(**key) == max_replicas);
        let candidates = largest_primaries.flat_map(|key| self.local_replicas(*key));
        candidates.map(|node| node.id).min() == Some(self.myself().id)
    }

    fn count_working_replicas(&self, primary: NodeKey) -> usize {
        self.local_replicas(primary).filter(|node| !node.is_failing()).count()
    }

    /// A replica of the standby site cannot replace another one, and must stay with its shard.
    fn local_replicas(&self, primary: NodeKey) -> impl Iterator<Item = &Node> {
        let replicas = self.node(primary).replicas.iter().map(|key| self.node(*key));
        replicas.filter(|node| !self.is_in_standby_site(node))
    }
}
