//! Lets the consensus group decide roles and slot ownership in place of gossip.
//!
//! Gossip then still discovers nodes and addresses, detects failures, and reports which shard a
//! replica has joined. See `docs/internals/strong-consistency.md`.

use std::sync::Arc;

use super::{AdminError, Cluster, Output};
use crate::message::{Header, NodeFlags};
use crate::node::{Node, NodeKey};
use crate::{NodeId, SlotSet};

/// The number of removed nodes that a node remembers.
const REMOVED_MAX: usize = 256;

/// The source of roles and slot ownership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authority {
    Gossip,
    /// Like `Gossip`, but this node starts no election and moves no slot.
    Frozen,
    /// The consensus group decides, but this node has not read its state since it started.
    Unknown,
    Assigned(Arc<[Assignment]>),
}

/// The primary and the slots of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub shard: NodeId,
    pub primary: NodeId,
    pub config_epoch: u64,
    pub slots: SlotSet,
}

impl Cluster {
    /// Changes the authority. With `is_unavailable`, the cluster state is `fail`.
    pub fn set_authority(&mut self, authority: Authority, is_unavailable: bool) {
        (self.authority, self.health.is_unavailable) = (authority, is_unavailable);
        if matches!(self.authority, Authority::Assigned(_)) {
            (self.data.recovery, self.data.deferred_recovery, self.failover.promotion_epoch) =
                (None, None, None);
            (self.health.last_in_minority, self.health.last_isolated) = (None, None);
            (self.primary.has_lost_data, self.slots.unclaimed) = (false, SlotSet::new());
            self.transfers.handoffs.clear();
        }
        self.apply_assignments();
        self.request_state_update();
    }

    /// Returns `true` if the consensus group decides roles and slot ownership.
    pub fn is_managed(&self) -> bool {
        matches!(self.authority, Authority::Unknown | Authority::Assigned(_))
    }

    /// Returns `true` if this node takes part in no change of roles or slot ownership.
    pub fn is_settled(&self) -> bool {
        self.transfers.migrating.is_empty()
            && self.transfers.importing.is_empty()
            && self.failover.promotion_epoch.is_none()
            && !self.is_recovering()
    }

    /// Fails unless an operator may change slot ownership without consensus.
    pub(super) fn check_gossip_decides(&self) -> Result<(), AdminError> {
        match self.authority {
            Authority::Gossip => Ok(()),
            _ => Err(AdminError::NeedsConsensus),
        }
    }

    /// Keeps a forgotten node out for longer than the blacklist does. If it was down at the time,
    /// it would otherwise introduce itself at its next start, and enter the in-sync set.
    pub(super) fn record_removal(&mut self, id: NodeId) {
        if self.is_managed() && !self.removed.contains(&id) {
            self.removed.push(id);
            self.removed.drain(..self.removed.len().saturating_sub(REMOVED_MAX));
        }
    }

    /// Returns `true` if an unknown node may not join under this ID. A primary that still has its
    /// slots was forgotten by mistake, and may return when it is no longer blacklisted.
    pub(super) fn is_removed(&mut self, id: &NodeId) -> bool {
        let has_slots = |it: &Assignment| it.primary == *id && !it.slots.is_empty();
        match &self.authority {
            Authority::Gossip | Authority::Frozen => false,
            Authority::Assigned(shards) if shards.iter().any(has_slots) => self.is_blacklisted(id),
            _ => self.removed.contains(id),
        }
    }

    /// Returns `true` if another node answers at the address of this one.
    pub fn is_replaced(&self, node: &Node) -> bool {
        let name = &node.announce.hostname;
        let has_its_name = |other: &Node| {
            (&other.announce.hostname, other.address.bus_port) == (name, node.address.bus_port)
                && !other.is_failing()
        };
        node.has_flag(NodeFlags::NOADDR)
            || node.is_failing() && !name.is_empty() && self.nodes.values().any(has_its_name)
    }

    /// Records that the name of an unreachable node now leads to another node. Its address is
    /// unknown until it sends a message.
    pub fn mark_replaced(&mut self, key: NodeKey) {
        let node = self.node_mut(key);
        if !node.has_flag(NodeFlags::NOADDR.union(NodeFlags::MYSELF)) {
            tracing::info!("The name of node {node} now belongs to another node");
            node.flags.set(NodeFlags::NOADDR, true);
            node.address = Default::default();
            if let Some(link) = node.link {
                self.close_link(link);
            }
            self.mark_failed(key);
            self.request_save(false);
            self.request_state_update();
        }
    }

    /// Returns `true` if a server with this `term` must not act as a primary, even if this node is
    /// listed as one.
    pub(super) fn is_standby(&self, term: Option<u64>) -> bool {
        match &self.authority {
            Authority::Gossip | Authority::Frozen => false,
            Authority::Unknown => true,
            Authority::Assigned(shards) => {
                term.is_none() && shards.iter().any(|it| it.shard == self.myself().shard)
            }
        }
    }

    /// Applies the role that a node announces, unless it involves slots. Returns `false` if the
    /// message is stale.
    pub(super) fn update_managed_role(&mut self, sender: NodeKey, header: &Header) -> bool {
        match &header.replica_of {
            _ if !self.node(sender).slots.is_empty() => {}
            Some(primary) => return self.process_replica_role(sender, primary, header),
            None if header.slots.is_empty() => self.set_primary_role(sender),
            None => {}
        }
        true
    }

    /// Makes the node table match the assignments. Repeated at every tick, because gossip may
    /// discover a primary only later.
    pub(super) fn apply_assignments(&mut self) {
        let Authority::Assigned(shards) = self.authority.clone() else { return };
        let my_slots = self.node(self.primary_of(self.myself)).slots.clone();
        let has_moved = shards.iter().filter(|shard| self.assign_slots(shard)).count() > 0;
        shards.iter().for_each(|shard| self.assign_roles(shard));
        if !has_moved {
            return;
        }
        self.slots_changed();
        let mine = shards.iter().find(|it| it.shard == self.myself().shard);
        let lost = mine.map(|mine| my_slots.difference(&mine.slots));
        if let Some(lost) = lost.filter(|lost| !lost.is_empty()) {
            self.transfers.granted = self.transfers.granted.difference(&lost);
            self.outputs.push(Output::SlotsLost(lost));
        }
    }

    /// Returns `true` if any slot has changed its owner.
    fn assign_slots(&mut self, assignment: &Assignment) -> bool {
        let Some(primary) = self.find(&assignment.primary) else {
            return assignment.slots.iter().filter(|slot| self.delete_slot(*slot)).count() > 0;
        };
        if self.node(primary).slots == assignment.slots {
            return false;
        }
        let gained = assignment.slots.difference(&self.node(primary).slots);
        for slot in gained.iter() {
            self.delete_slot(slot);
            self.add_slot(primary, slot);
        }
        !gained.is_empty()
    }

    fn assign_roles(&mut self, assignment: &Assignment) {
        let &Assignment { shard, config_epoch, .. } = assignment;
        let Some(primary) = self.find(&assignment.primary) else { return };
        // The primary of a shard without slots is free to join another shard.
        if assignment.slots.is_empty() && self.node(primary).shard != shard {
            return;
        }
        if self.is_myself(primary) && self.myself().is_replica() {
            self.end_manual_failover();
            self.deferred.broadcast_pong = true;
        }
        self.set_primary_role(primary);
        self.set_shard(primary, shard);
        self.current_epoch = self.current_epoch.max(config_epoch);
        if std::mem::replace(&mut self.node_mut(primary).config_epoch, config_epoch) != config_epoch
        {
            self.request_save(true);
        }
        let misplaced = self.nodes().filter(|(key, node)| {
            let is_replica = node.shard == shard && *key != primary && node.slots.is_empty();
            is_replica && node.replica_of != Some(primary)
        });
        for replica in misplaced.map(|(key, _)| key).collect::<Vec<_>>() {
            match self.is_myself(replica) {
                true => self.become_replica_of(primary, true),
                false => self.set_replica_role(replica, primary),
            }
        }
    }

    /// Lists a node without slots as a replica of `primary`.
    pub(super) fn set_replica_role(&mut self, key: NodeKey, primary: NodeKey) {
        if let Some(old) = self.node(key).replica_of {
            self.remove_replica(old, key);
        }
        let node = self.node_mut(key);
        node.flags.set(NodeFlags::PRIMARY.union(NodeFlags::MIGRATE_TO), false);
        node.flags.set(NodeFlags::REPLICA, true);
        self.add_replica(primary, key);
        self.request_save(false);
    }
}
