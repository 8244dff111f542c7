//! The time after a node has taken its first slot from another one.

use std::collections::HashSet;

use super::node::LinkId;
use super::node_id::NodeId;
use super::settings::Millis;
use super::slot_map::SlotMap;
use super::state::Cluster;

/// The period lasts for the node timeout, but at least this long.
const PERIOD_MS_MIN: Millis = 15_000;

pub(super) struct FirstSlot {
    source: NodeId,
    /// The link from the source, which does not survive its restart or reset.
    link: Option<LinkId>,
    earlier_owners: HashSet<NodeId>,
    ends_at: Millis,
}

impl FirstSlot {
    /// Starts the period if this node, which has no slots in `before`, has taken one.
    pub(super) fn new(cluster: &Cluster, before: &SlotMap, now: Millis) -> Option<Self> {
        let source = *before.owner(cluster.myself().slots.iter().next()?)?;
        let ends_at = now.saturating_add(cluster.settings().node_timeout.max(PERIOD_MS_MIN));
        Some(Self { source, link: None, earlier_owners: before.owner_ids(), ends_at })
    }

    /// Must follow every change of the cluster. Returns `false` once the period is over.
    pub(super) fn update(&mut self, cluster: &Cluster, now: Millis) -> bool {
        let node = |id| cluster.find(id).map(|key| cluster.node(key));
        // The source may have learned of this node only just now.
        let link = node(&self.source).and_then(|it| it.inbound);
        self.link = self.link.or(link);
        let owns_slots = |id| node(id).is_some_and(|it| !it.slots.is_empty());
        now < self.ends_at && self.link == link && self.earlier_owners.iter().all(owns_slots)
    }
}
