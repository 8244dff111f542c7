//! Gives a node that returns empty the place of its *predecessor*, the failed node that had its
//! name.
//!
//! Gossip carries no hostnames or shard IDs, so the new node cannot recognize its predecessor. Each
//! primary with slots names it in its replies to that node. See `docs/internals/cluster.md`.

use rand::seq::IteratorRandom;

use super::Cluster;
use crate::message::{Extension, HeartbeatKind, NodeFlags, Predecessor};
use crate::node::{Node, NodeKey};

/// What this node knows about its place in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Placement {
    /// No primary has said whether this node has a predecessor.
    #[default]
    Unknown,
    /// Each [`Node::predecessor`] holds what that node has said.
    Reported,
    /// This node has joined the shard of its predecessor, and has not synchronized yet.
    Replacing,
    /// Since its start, this node has had a role or has been reset. It stays where it is put.
    Fixed,
}

/// The new node's side.
impl Cluster {
    /// Returns `true` if this node may stand for a lost copy of a shard, and has not copied that
    /// shard yet. It must not count as ready.
    pub fn may_replace_node(&self) -> bool {
        match self.placement {
            Placement::Unknown | Placement::Replacing => true,
            Placement::Reported => self.predecessors().next().is_some(),
            Placement::Fixed => false,
        }
    }

    /// Pings a primary at each tick, because the reports arrive in replies.
    pub(super) fn ask_for_predecessor(&mut self) {
        if !self.may_replace_node() || self.placement == Placement::Replacing {
            return;
        }
        let idle = self.nodes.values().filter(|node| node.is_voting() && node.ping_sent == 0);
        if let Some(link) = idle.filter_map(|node| node.link).choose(&mut self.rng) {
            self.send_heartbeat(link, HeartbeatKind::Ping);
        }
    }

    /// Records what a heartbeat of `sender` says about the predecessor of this node.
    pub(super) fn record_predecessor(&mut self, sender: NodeKey, extensions: &[Extension]) {
        if matches!(self.placement, Placement::Replacing | Placement::Fixed) {
            return;
        }
        let report = extensions.iter().find_map(|extension| match extension {
            Extension::Predecessor(predecessor) => Some(*predecessor),
            _ => None,
        });
        if let Some(Some(Predecessor { node, shard, .. })) = report
            && self.predecessors().next().is_none()
        {
            tracing::info!(
                "Node {node} had the name of this node. This node will replicate shard {shard} \
                 once that node has failed and the shard has a primary."
            );
        }
        let node = self.node_mut(sender);
        node.predecessor = report.or(node.predecessor);
        // Redis and Valkey send no reports.
        let is_foreign = node.is_foreign && node.is_voting();
        if report.is_some()
            || is_foreign && self.nodes.values().all(|it| it.is_foreign || !it.is_voting())
        {
            self.placement = Placement::Reported;
        }
    }

    /// Makes this node a replica of the shard of its predecessor, as soon as that is safe.
    pub(super) fn replace_predecessor(&mut self) {
        let me = self.myself();
        let is_replacing = self.placement == Placement::Replacing;
        if is_replacing && me.is_replica() && !self.repl.is_streaming {
            return;
        }
        if is_replacing || !is_spare(me) || self.settings.is_group || self.is_observer {
            // The primary forgets the predecessor when it learns that this node has the data.
            self.deferred.broadcast_pong |= is_replacing;
            self.placement = Placement::Fixed;
            return;
        }
        let is_in_use =
            self.repl.is_importing || !self.importing().is_empty() || !me.replicas.is_empty();
        if self.placement != Placement::Reported || is_in_use || self.repl.is_loading {
            return;
        }
        let found = self.predecessors().filter(|it| it.has_failed).find_map(|predecessor| {
            let mut primaries = self.nodes().filter(|(_, it)| it.is_voting() && !it.is_failing());
            let (primary, _) = primaries
                .find(|(_, it)| it.shard == predecessor.shard && it.id != predecessor.node)?;
            Some((predecessor.node, primary))
        });
        if let Some((id, primary)) = found {
            tracing::info!("Replacing node {id} as a replica of {}", self.node(primary));
            self.placement = Placement::Replacing;
            self.become_replica_of(primary, true);
        }
    }

    fn predecessors(&self) -> impl Iterator<Item = Predecessor> {
        // Only a primary with slots renews its report. If none is left, the old ones still hold.
        let is_current = |node: &Node| node.is_voting() && !node.is_failing();
        let has_current = self.nodes.values().any(|it| is_current(it) && it.predecessor.is_some());
        let reporters = self.nodes.values().filter(move |it| !has_current || is_current(it));
        reporters.filter_map(|node| node.predecessor?)
    }
}

/// The side of the primaries.
impl Cluster {
    /// Returns `true` if the heartbeats to `node` say whether it has a predecessor.
    pub(super) fn reports_predecessor_to(&self, node: &Node) -> bool {
        is_spare(node) && node.has_announced && !node.is_foreign && self.myself().is_voting()
    }

    /// Returns the node that had the name of `node`, if it is in a shard with slots.
    pub(super) fn predecessor_of(&self, node: &Node) -> Option<Predecessor> {
        let has_slots = |shard| self.nodes.values().any(|it| it.shard == shard && it.is_voting());
        let namesakes = self.lost_namesakes(node).into_iter().map(|key| self.node(key));
        let old = namesakes.filter(|it| has_slots(it.shard)).max_by_key(|it| it.data_received)?;
        Some(Predecessor { node: old.id, shard: old.shard, has_failed: old.is_failing() })
    }

    /// Forgets the failed nodes that had the name of a replica, once it has taken their place.
    pub(super) fn forget_predecessors(&mut self, replica: NodeKey) {
        let Some(node) = self.nodes.get(&replica).filter(|node| node.has_data) else { return };
        // A recovery waits for nodes that may have more data, and a group removes members itself.
        if !self.is_ok() || self.is_recovering() || self.settings.is_group {
            return;
        }
        for key in self.lost_namesakes(node) {
            let old = self.node(key);
            let is_covered = self.same_shard(key, replica)
                || !self.nodes.values().any(|it| it.shard == old.shard && it.is_voting());
            if old.has_flag(NodeFlags::FAIL) && old.slots.is_empty() && is_covered {
                tracing::info!("Forgetting node {old}, which {} has replaced", self.node(replica));
                self.forget_node(key, self.settings.blacklist_ttl);
                self.deferred.broadcast_pong = true;
            }
        }
    }

    /// Returns the other nodes with the name of `node`. Returns none if one of them has run at the
    /// same time, because such a name, that of a load balancer for example, identifies no node.
    fn lost_namesakes(&self, node: &Node) -> Vec<NodeKey> {
        let namesakes = || self.nodes().filter(|(_, it)| it.id != node.id && had_name_of(it, node));
        let is_shared =
            namesakes().any(|(key, it)| self.is_myself(key) || it.last_seen() > node.created);
        namesakes().filter(|_| !is_shared).map(|(key, _)| key).collect()
    }
}

fn is_spare(node: &Node) -> bool {
    node.is_primary() && node.slots.is_empty()
}

/// The name of a node is its announced hostname, or else its IP address, with its bus port.
fn had_name_of(old: &Node, new: &Node) -> bool {
    let lost = old.lost_address.as_deref().filter(|_| old.has_flag(NodeFlags::NOADDR));
    let (address, hostname) = (lost.unwrap_or(&old.address), &old.announce.hostname);
    !old.has_flag(NodeFlags::HANDSHAKE)
        && address.bus_port == new.address.bus_port
        && *hostname == new.announce.hostname
        && (!hostname.is_empty() || address.ip == new.address.ip)
}
