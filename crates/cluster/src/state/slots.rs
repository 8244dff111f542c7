//! Slot ownership and config epochs. The claim with the higher epoch wins.

use super::{Cluster, Output, TICK};
use crate::message::{HeartbeatKind, NodeFlags};
use crate::node::{Node, NodeKey};
use crate::settings::Millis;
use crate::{NodeId, SlotSet};

/// A primary takes an epoch for each slot migration that it completes, and may be cut off before
/// any other node hears of that. A node that replaces its claims skips this many epochs, so that it
/// still wins when that primary returns.
pub(super) const UNANNOUNCED_EPOCHS_MAX: u64 = 16;

impl Cluster {
    /// Assigns an unassigned slot to a node. Returns `false` if the slot already has an owner.
    pub(super) fn add_slot(&mut self, key: NodeKey, slot: u16) -> bool {
        if self.slots.owners[slot as usize].is_some() {
            return false;
        }
        self.slots.owners[slot as usize] = Some(key);
        self.slots.unclaimed.remove(slot);
        self.transfers.handoffs.remove(slot);
        let with_replicas = |node: &super::Node| !node.replicas.is_empty();
        let migration_target =
            self.node(key).slots.is_empty() && self.nodes.values().any(with_replicas);
        let node = self.node_mut(key);
        node.slots.insert(slot);
        // With its first slot, a primary becomes a target for replica migration, unless the cluster
        // has no replicas at all.
        if migration_target {
            node.flags.set(NodeFlags::MIGRATE_TO, true);
        }
        self.version += 1;
        true
    }

    /// Unassigns a slot. Returns `false` if it had no owner.
    pub(super) fn delete_slot(&mut self, slot: u16) -> bool {
        let Some(owner) = self.slots.owners[slot as usize].take() else {
            return false;
        };
        self.node_mut(owner).slots.remove(slot);
        self.slots.unclaimed.remove(slot);
        self.slots.moved.insert(slot);
        self.version += 1;
        true
    }

    pub(super) fn delete_all_slots_of(&mut self, key: NodeKey) -> usize {
        let slots: Vec<u16> = self.node(key).slots.iter().collect();
        for &slot in &slots {
            self.delete_slot(slot);
        }
        slots.len()
    }

    /// Returns `true` if the slot has no owner or its owner no longer claims it.
    pub(super) fn is_unclaimed(&self, slot: u16) -> bool {
        self.slots.owners[slot as usize].is_none() || self.slots.unclaimed.contains(slot)
    }

    /// Takes the slots of `primary` after a failover, except those that it had given up, even if
    /// their new owner is not known yet.
    pub(super) fn inherit_slots(&mut self, primary: NodeKey) {
        for slot in self.node(primary).slots.clone().iter() {
            if self.slots.unclaimed.contains(slot) {
                self.delete_slot(slot);
            }
        }
        self.move_slots(primary, self.myself);
    }

    /// Moves all slots of `from` to `to` after a failover in their shard, and retargets open slots.
    /// Returns the number of slots moved.
    pub(super) fn move_slots(&mut self, from: NodeKey, to: NodeKey) -> usize {
        let slots = self.node(from).slots.clone();
        for slot in slots.iter() {
            self.delete_slot(slot);
            self.add_slot(to, slot);
        }
        for other in
            self.transfers.importing.values_mut().chain(self.transfers.migrating.values_mut())
        {
            if *other == from {
                *other = to;
            }
        }
        // A migration to or from this node itself has nothing left to do.
        let me = self.myself;
        self.transfers.importing.retain(|_, other| *other != me);
        self.transfers.migrating.retain(|_, other| *other != me);
        slots.len().into()
    }

    pub(super) fn max_epoch(&self) -> u64 {
        let highest = self.nodes.values().map(|node| node.config_epoch).max().unwrap_or(0);
        highest.max(self.current_epoch)
    }

    /// Returns `false` if a new epoch could undo a failover that this primary has not heard of.
    pub fn may_take_epoch(&self) -> bool {
        !self.may_be_replaced() && self.unheard_standbys().next().is_none()
    }

    /// Takes a new config epoch without consensus, unless ours is already the highest. Returns
    /// `true` if it changed. If two nodes end up with the same epoch,
    /// [`Cluster::resolve_epoch_collision`] separates them.
    pub(super) fn bump_epoch(&mut self) -> bool {
        let mine = self.myself().config_epoch;
        if mine != 0 && mine == self.max_epoch() {
            return false;
        }
        self.take_next_epoch();
        tracing::info!("New configEpoch set to {}", self.current_epoch);
        true
    }

    pub(super) fn take_next_epoch(&mut self) {
        self.current_epoch += 1;
        let epoch = self.current_epoch;
        self.node_mut(self.myself).config_epoch = epoch;
        self.request_save(true);
        self.deferred.broadcast_pong = true;
    }

    /// Returns `true` if the `target` of a migration has failed, and a replica has replaced it. The
    /// source then revokes its grant, because a late claim would leave that shard with two primaries.
    /// A target that is only unreachable may still be about to claim the slots.
    pub fn is_target_replaced(&self, target: &NodeId) -> bool {
        let Some(target) = self.find(target).map(|key| self.node(key)) else { return false };
        let is_successor = |node: &Node| {
            node.is_primary()
                && node.shard == target.shard
                && node.config_epoch > target.config_epoch
        };
        target.is_failing() && self.nodes.values().any(is_successor)
    }

    /// Returns whether this node may resume serving `slots`, which it granted to `target` over a
    /// connection that it closed at `closed_at`. The caller repeats this until it returns `true` or
    /// the slots have moved.
    pub fn revoke_grant(
        &mut self,
        now: Millis,
        target: &NodeId,
        slots: impl Iterator<Item = u16>,
        closed_at: Millis,
    ) -> bool {
        self.now = now;
        if self.grants_completed(slots) {
            return false;
        }
        let Some(target) = self.find(target) else { return true };
        if self.myself().is_replica() || !self.is_view_current(now) {
            return true; // This node accepts no writes anyway.
        }
        // A node that knows of the target's claim answers a ping with an UPDATE.
        let has_replied = |node: &Node| node.data_received > closed_at + TICK;
        let witnesses = self.nodes().filter(|(key, node)| *key == target || node.is_voting());
        let silent = witnesses.filter(|(_, node)| !has_replied(node) && node.ping_sent == 0);
        for link in silent.filter_map(|(_, node)| node.link).collect::<Vec<_>>() {
            self.send_heartbeat(link, HeartbeatKind::Ping);
        }
        if !self.node(target).has_flag(NodeFlags::FAIL.union(NodeFlags::PFAIL)) {
            return has_replied(self.node(target));
        }
        let is_up = |node: &Node| {
            !node.has_flag(NodeFlags::MYSELF.union(NodeFlags::FAIL).union(NodeFlags::PFAIL))
        };
        if self.nodes.values().any(|node| node.is_voting() && is_up(node) && !has_replied(node)) {
            return false;
        }
        self.current_epoch += UNANNOUNCED_EPOCHS_MAX;
        self.take_next_epoch();
        true
    }

    /// If two primaries have the same config epoch, the one with the smaller ID takes a new one.
    pub(super) fn resolve_epoch_collision(&mut self, sender: NodeKey) {
        let (me, other) = (self.myself(), self.node(sender));
        if other.config_epoch != me.config_epoch || !other.is_primary() || !me.is_primary() {
            return;
        }
        if !self.may_take_epoch() {
            return; // A later heartbeat detects the collision again.
        }
        if other.id <= me.id {
            return;
        }
        let name = other.to_string();
        self.take_next_epoch();
        let epoch = self.current_epoch;
        tracing::info!("configEpoch collision with node {name}. configEpoch set to {epoch}");
    }

    /// Applies the claim of `sender` that it owns exactly `claimed` at `epoch`. It gets every slot
    /// that no other node claims with an equal or higher epoch.
    pub(super) fn update_slots(&mut self, sender: NodeKey, epoch: u64, claimed: &SlotSet) {
        let me = self.myself;
        if sender == me {
            tracing::info!("Discarding UPDATE message about myself.");
            return;
        }
        let my_primary =
            if self.node(me).is_primary() { Some(me) } else { self.node(me).replica_of };
        let same_shard = self.same_shard(sender, me);
        let (mut lost, mut taken_from_primary) = (SlotSet::new(), 0u16);
        let mut moved: Vec<(u16, u16, NodeKey)> = Vec::new();
        let mut needs_higher_epoch = false;
        let importing = &self.transfers.importing;
        self.transfers.import_unclaimed_since.retain(|slot, _| {
            importing.get(slot).is_some_and(|source| *source != sender || !claimed.contains(*slot))
        });
        // The former primary of the sender's shard, and the number of slots that it loses to the
        // sender.
        let mut taken_over: Option<(NodeKey, u16)> = None;

        let mut affected = claimed.clone();
        affected.insert_all(&self.node(sender).slots);
        let super::SlotTransfers { migrating, importing, handoffs, .. } = &self.transfers;
        let open = migrating.keys().chain(importing.keys()).copied();
        for slot in open.chain(handoffs.iter().map(|(slot, _)| slot)) {
            affected.insert(slot);
        }
        for slot in affected.iter() {
            let owner = self.slots.owners[slot as usize];
            if !claimed.contains(slot) {
                self.handle_unclaimed_slot(sender, epoch, slot);
                continue;
            }
            if owner == Some(sender) {
                self.slots.unclaimed.remove(slot);
                continue;
            }
            let newer = owner.is_none_or(|owner| self.node(owner).config_epoch < epoch);
            if !newer && !self.is_unclaimed(slot) {
                continue;
            }
            // Keep a slot that the sender has just handed to us. A claim from our own shard is a
            // failover instead. A successor continues the import.
            if owner == Some(me)
                && !same_shard
                && (self.is_handed_off_by(slot, sender) || self.has_missed_handoff(slot, sender))
                && !self.has_successor()
            {
                needs_higher_epoch = true;
                continue;
            }
            match owner {
                Some(owner) if self.same_shard(owner, sender) => {
                    taken_over.get_or_insert((owner, 0)).1 += 1;
                }
                Some(owner) => match moved.last_mut() {
                    Some((_, last, from)) if *last + 1 == slot && *from == owner => *last = slot,
                    _ => moved.push((slot, slot, owner)),
                },
                None => {}
            }
            if owner.is_some() && owner == my_primary {
                taken_from_primary += 1;
                if !same_shard {
                    lost.insert(slot);
                    self.transfers.granted.remove(slot);
                }
            }
            self.update_open_slot(sender, slot, same_shard);
            self.delete_slot(slot);
            self.add_slot(sender, slot);
            self.request_save(true);
            self.request_state_update();
        }
        // Otherwise a later message of the sender repeats the conflict.
        if needs_higher_epoch && self.may_take_epoch() {
            self.current_epoch = self.current_epoch.max(epoch);
            self.take_next_epoch();
            let node = self.node(sender);
            tracing::info!(
                "Node {node} still claims slots that it handed to this node. configEpoch set to {}",
                self.current_epoch
            );
        }
        for (first, last, from) in moved {
            let (from, to) = (self.node(from), self.node(sender));
            tracing::info!("Slot range [{first}, {last}] is migrated from node {from} to {to}.");
        }
        if let Some((owner, count)) = taken_over {
            let (from, to) = (self.node(owner), self.node(sender));
            tracing::info!(
                "A failover occurred in shard {}; node {from} lost {count} slot(s) and failed over to node {to}",
                to.shard
            );
        }
        self.adjust_role(sender, epoch, claimed, taken_from_primary > 0, same_shard);
        if !lost.is_empty() {
            // Tell our replicas at once, so that they do not claim the slots after a failover.
            self.deferred.broadcast_pong |= self.myself().is_primary();
            self.outputs.push(Output::SlotsLost(lost));
        }
    }

    /// Returns `true` if `source` has recently handed `slot` to this node. Its claim is then stale
    /// even with a higher epoch, which it may have taken for an unrelated reason.
    fn is_handed_off_by(&self, slot: u16, source: NodeKey) -> bool {
        let handoff = self.transfers.handoffs.get(slot);
        handoff.is_some_and(|handoff| handoff.source == source && self.now <= handoff.deadline)
    }

    /// Updates the importing or migrating state of a slot that `sender` is taking.
    fn update_open_slot(&mut self, sender: NodeKey, slot: u16, same_shard: bool) {
        // A claim from another shard comes from an operator's action and ends the migration. A
        // claim from our shard is a failover, after which the migration continues.
        if !same_shard && self.transfers.migrating.remove(&slot).is_some() {
            tracing::info!("Slot {slot} is no longer being migrated");
        }
        if let Some(&source) =
            self.transfers.importing.get(&slot).filter(|source| **source != sender)
        {
            if self.same_shard(sender, source) {
                let node = self.node(sender);
                tracing::info!(
                    "Failover occurred in migration source. Update importing source for slot {slot} to node {node} \
                     in shard {}.",
                    node.shard
                );
                self.transfers.importing.insert(slot, sender);
            } else if !self.is_predecessor(sender) {
                tracing::info!("Slot {slot} is no longer being imported");
                self.transfers.importing.remove(&slot);
            }
        }
    }

    /// Handles a slot that `sender` does not claim.
    fn handle_unclaimed_slot(&mut self, sender: NodeKey, epoch: u64, slot: u16) {
        if self.slots.owners[slot as usize] == Some(self.myself)
            && self.is_handed_off_by(slot, sender)
        {
            self.transfers.handoffs.remove(slot); // The source has learned of the handoff.
        }
        if self.slots.owners[slot as usize] == Some(sender)
            && epoch >= self.node(sender).config_epoch
        {
            // Keep the slot assigned, so that clients get one more redirect instead of an error.
            self.slots.unclaimed.insert(slot);
        }
        if let Some(&target) =
            self.transfers.migrating.get(&slot).filter(|target| **target != sender)
        {
            let node = self.node(target);
            let outdated = node.config_epoch < epoch || node.is_replica();
            if outdated && self.same_shard(target, sender) {
                let node = self.node(sender);
                tracing::info!(
                    "Failover occurred in migration target. Slot {slot} is now being migrated to node {node} in \
                     shard {}.",
                    node.shard
                );
                self.transfers.migrating.insert(slot, sender);
                self.request_save(true);
            }
        }
        // The source gave up the slot, but the target (possibly our former primary) did not finish
        // the import, so finish it here. Wait for a node timeout first: the import may have been
        // abandoned long ago, and another node that took the slot announces it within that time.
        if self.myself().is_primary()
            && self.transfers.importing.get(&slot) == Some(&sender)
            && self.may_take_epoch()
        {
            let since = *self.transfers.import_unclaimed_since.entry(slot).or_insert(self.now);
            if self.now.saturating_sub(since) < self.settings.node_timeout {
                return;
            }
            tracing::info!("Slot {slot} is no longer being imported from {}", self.node(sender));
            self.transfers.importing.remove(&slot);
            if self.slots.owners[slot as usize] != Some(self.myself) {
                self.delete_slot(slot);
                self.add_slot(self.myself, slot);
                self.bump_epoch();
                self.request_save(true);
                self.request_state_update();
            }
        }
    }

    /// Makes this node a replica of `sender` if our primary has lost its last slot to it. If our
    /// shard has a new primary with the other slots, this node replicates that one instead.
    fn adjust_role(
        &mut self,
        sender: NodeKey,
        epoch: u64,
        claimed: &SlotSet,
        taken_from_primary: bool,
        same_shard: bool,
    ) {
        let me = self.myself;
        let my_primary =
            if self.node(me).is_primary() { Some(me) } else { self.node(me).replica_of };
        let both_empty = claimed.is_empty() && self.node(me).slots.is_empty();
        let replaced = taken_from_primary
            || (both_empty
                && same_shard
                && self.node(me).replica_of != Some(sender)
                && self.epoch_of(me) < epoch);
        let empty = my_primary.is_none_or(|primary| self.node(primary).slots.is_empty());
        if !replaced || !empty {
            return;
        }
        // A node that has missed a migration and a failover can learn of them in either order.
        let successor = self.nodes().find(|(key, node)| {
            node.is_voting() && self.same_shard(*key, me) && node.config_epoch > self.epoch_of(me)
        });
        let (primary, same_shard) = match successor {
            Some((successor, _)) if !same_shard => (successor, true),
            _ => (sender, same_shard),
        };
        let node = self.node(primary);
        let settings = &self.settings;
        if settings.allow_replica_migration || same_shard {
            tracing::info!(
                "Configuration change detected. Reconfiguring myself as a replica of node {node}"
            );
            self.become_replica_of(primary, !same_shard);
        } else if self.node(me).is_primary() && !same_shard {
            tracing::info!(
                "My last slot was migrated to node {node} in shard {}. I am now an empty primary.",
                node.shard
            );
        }
    }
}
