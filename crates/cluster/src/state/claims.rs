//! The claim of a migration's target, from its request until a majority knows of it.
//!
//! A partition can hide the claim from the majority, which may then give the slots back to the source
//! or replace the target. See `docs/internals/replica-wait.md`.

use super::{Cluster, Millis, NodeKey, Output, SetSlot, SlotHandoff};
use crate::SlotSet;

/// An import that the former primary may have claimed without the knowledge of this node.
#[derive(Debug)]
pub(super) struct UndecidedImport {
    slots: SlotSet,
    /// Since when the source has been reachable, and has claimed the slots itself.
    kept_since: Millis,
}

/// The target's side.
impl Cluster {
    /// Returns `true` if writes must wait after a claim at `claimed_at`, because the source may yet
    /// revoke its grant. After the time limit, this node is either heard or down.
    pub fn awaits_claim_confirmation(&self, now: Millis, claimed_at: Millis) -> bool {
        self.has_unconfirmed_claims() && now < claimed_at + 2 * self.settings.node_timeout
    }

    /// Records that this node has taken `slot` from its source. The caller then requests the
    /// confirmation.
    pub(super) fn record_claim(&mut self, slot: u16, handoff: SlotHandoff) {
        self.transfers.handoffs.insert(slot, handoff);
        if let Some(claims) = self.unconfirmed_claims_mut() {
            claims.insert(slot, handoff);
        }
    }

    /// Returns `true` if this primary still has slots, although another node has replaced it.
    pub(super) fn has_successor(&self) -> bool {
        let me = self.myself();
        let mut peers = self.nodes.values().filter(|node| node.shard == me.shard);
        peers.any(|node| node.is_voting() && node.config_epoch > me.config_epoch)
    }

    /// Returns `true` if `sender` has replaced the source of `slot` without learning that all keys
    /// have moved here.
    pub(super) fn has_missed_handoff(&self, slot: u16, sender: NodeKey) -> bool {
        self.unconfirmed_claim(slot).is_some_and(|SlotHandoff { source, deadline, .. }| {
            deadline == Millis::MAX
                && source != sender
                && self.nodes.contains_key(&source)
                && self.same_shard(source, sender)
        })
    }
}

/// The side of the target's successor.
impl Cluster {
    /// On promotion, takes the slots of an import that the former primary had not finished, if their
    /// source has given them up. It has then seen a claim that this node has missed. Otherwise the
    /// slots stay open if the former primary `has_requested` them.
    pub fn claim_imported_slots(&mut self, slots: &SlotSet, has_requested: bool) {
        let is_foreign = |slot| self.owner(slot) != Some(self.myself);
        if slots.iter().all(|slot| is_foreign(slot) && self.is_unclaimed(slot)) {
            self.claim_slots(slots.iter());
        } else if has_requested && slots.iter().all(is_foreign) {
            let sources = slots.iter().filter_map(|slot| Some((slot, self.owner(slot)?)));
            let sources = Vec::from_iter(sources);
            self.transfers.importing.extend(sources);
            self.slots_changed();
            self.watch_import(slots);
        }
    }

    /// Emits [`Output::RoleChanged`] once these slots, if they are open, have been taken or closed.
    pub fn watch_import(&mut self, slots: &SlotSet) {
        let is_known = self.transfers.undecided.iter().any(|it| it.slots == *slots);
        if !is_known && slots.iter().any(|slot| self.transfers.importing.contains_key(&slot)) {
            let import = UndecidedImport { slots: slots.clone(), kept_since: self.now };
            self.transfers.undecided.push(import);
        }
    }

    /// On a replica, closes the slots of an import that has ended. A full synchronization can have
    /// copied them while the import was undecided.
    pub fn close_imported_slots(&mut self, slots: impl Iterator<Item = u16>) {
        if self.myself().is_replica() {
            let open = Vec::from_iter(slots.filter(|it| self.transfers.importing.contains_key(it)));
            open.into_iter().for_each(|it| self.apply_replicated_set_slot(it, SetSlot::Stable, 0));
        }
    }

    /// Returns `true` if this primary has replaced `key`, which does not know that yet.
    pub(super) fn is_predecessor(&self, key: NodeKey) -> bool {
        self.myself().is_primary()
            && self.same_shard(key, self.myself)
            && self.node(key).config_epoch < self.myself().config_epoch
    }

    /// Ends the imports whose outcome has become known.
    pub(super) fn decide_imports(&mut self) {
        self.take_slots_of_predecessor();
        // By then the source has revoked its grant.
        let limit = self.settings.manual_failover_timeout + 2 * self.settings.node_timeout;
        for mut import in std::mem::take(&mut self.transfers.undecided) {
            let open =
                import.slots.iter().find_map(|it| self.transfers.importing.get_key_value(&it));
            let Some((&slot, &source)) = open else {
                self.outputs.push(Output::RoleChanged);
                continue;
            };
            if self.owner(slot) != Some(source)
                || self.is_unclaimed(slot)
                || self.node(source).is_failing()
            {
                import.kept_since = self.now;
            } else if self.now > import.kept_since + limit {
                self.transfers.importing.retain(|slot, _| !import.slots.contains(*slot));
                self.slots_changed();
            }
            self.transfers.undecided.push(import);
        }
    }

    /// Takes the importing slots that the former primary has returned with. It cannot acknowledge a
    /// write to them. Within a node timeout, a source that has revoked its grant takes them back.
    fn take_slots_of_predecessor(&mut self) {
        let is_returned = |slot: &u16| self.owner(*slot).is_some_and(|it| self.is_predecessor(it));
        let mut slots =
            Vec::from_iter(self.transfers.importing.keys().copied().filter(is_returned));
        let (now, timeout) = (self.now, self.settings.node_timeout);
        let since = &mut self.transfers.import_unclaimed_since;
        slots.retain(|slot| now >= *since.entry(*slot).or_insert(now) + timeout);
        if !slots.is_empty() && self.is_view_current(now) && self.may_take_epoch() {
            tracing::info!("Taking {} slot(s) that the former primary had imported", slots.len());
            slots.iter().for_each(|slot| _ = self.transfers.importing.remove(slot));
            self.claim_slots(slots);
        }
    }
}
