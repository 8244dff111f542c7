//! The slots that this shard has taken from other nodes.

use rangemap::RangeMap;

use super::{Millis, NodeKey};

/// A slot that its previous owner, `source`, has agreed to hand over to this shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlotHandoff {
    pub(super) source: NodeKey,
    /// The time until which the source waits for the new owner to claim the slot.
    pub(super) deadline: Millis,
    /// On a replica, the offset at which the primary logged the handoff. The record may arrive
    /// late, after the slot has moved again.
    pub(super) offset: Option<u64>,
}

/// The handoff of each slot. They can stay until their source leaves the cluster, and they count
/// towards `maxmemory`, so adjacent slots with equal handoffs share an entry.
#[derive(Debug, Default)]
pub(super) struct Handoffs(RangeMap<u16, SlotHandoff>);

impl Handoffs {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, slot: u16) -> Option<&SlotHandoff> {
        self.0.get(&slot)
    }

    /// Iterates in the order of the slots.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u16, SlotHandoff)> {
        self.0.iter().flat_map(|(slots, handoff)| slots.clone().map(|slot| (slot, *handoff)))
    }

    pub(super) fn insert(&mut self, slot: u16, handoff: SlotHandoff) {
        self.0.insert(slot..slot + 1, handoff);
    }

    pub(super) fn remove(&mut self, slot: u16) {
        self.0.remove(slot..slot + 1);
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(u16, SlotHandoff) -> bool) {
        let removed = Vec::from_iter(self.iter().filter(|(slot, it)| !keeps(*slot, *it)));
        removed.into_iter().for_each(|(slot, _)| self.remove(slot));
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::SLOTS;

    fn handoff(source: u32) -> SlotHandoff {
        SlotHandoff { source: NodeKey(source), deadline: 0, offset: None }
    }

    /// Regression test: an entry for each slot took 1.2 MB, so a migration that fit was refused.
    #[test]
    fn slots_of_one_migration_share_an_entry() {
        let mut handoffs = Handoffs::default();
        (0..SLOTS).for_each(|slot| handoffs.insert(slot, handoff(1)));
        assert_eq!((handoffs.0.len(), handoffs.iter().count()), (1, SLOTS.into()));
    }

    proptest! {
        #[test]
        fn behaves_like_a_map_of_single_slots(
            steps in prop::collection::vec((0..8, SLOTS - 12..SLOTS, 0..2u32), 0..100),
        ) {
            let (mut handoffs, mut model) = (Handoffs::default(), BTreeMap::new());
            for (operation, slot, source) in steps {
                match operation {
                    0 => {
                        handoffs.retain(|other, it| other < slot || it == handoff(source));
                        model.retain(|other, it| *other < slot || *it == handoff(source));
                    }
                    1 | 2 => {
                        handoffs.remove(slot);
                        model.remove(&slot);
                    }
                    _ => {
                        handoffs.insert(slot, handoff(source));
                        model.insert(slot, handoff(source));
                    }
                }
                prop_assert_eq!(handoffs.get(slot), model.get(&slot));
                prop_assert_eq!(Vec::from_iter(handoffs.iter()), Vec::from_iter(model.clone()));
            }
        }
    }
}
