//! Records which slots of a cluster have been flushed since each definition was last changed.
//!
//! A record names slots instead of nodes, so it holds across failovers and slot migrations. Merging
//! is commutative and idempotent.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tsubame_base::CompactSort;
use tsubame_cluster::SLOTS;
use tsubame_search::Name;

use super::entries::Version;

/// Inclusive ranges of slots, ascending, with gaps between them.
pub(super) type SlotRanges = Vec<(u16, u16)>;

const ALL_SLOTS: (u16, u16) = (0, SLOTS - 1);

/// More than the number of names in a catalog. Only the records of lost names can exceed it.
const RECORDS_MAX: usize = 1 << 18;

/// By the key of an entry, one of its versions and the slots that were flushed while it had that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Flushes(pub BTreeMap<Name, (Version, SlotRanges)>);

impl Flushes {
    /// Returns the record for `key` that results from adding `other`, if that changes it.
    pub(super) fn merged(
        &self,
        key: &[u8],
        (version, slots): &(Version, SlotRanges),
    ) -> Option<(Version, SlotRanges)> {
        let own = self.0.get(key).filter(|own| own.0 >= *version);
        if own.is_some_and(|own| own.0 > *version) {
            return None;
        }
        let ranges = union([own.map_or(&[][..], |own| &own.1), slots].concat());
        own.is_none_or(|own| own.1 != ranges).then_some((*version, ranges))
    }

    /// Returns the versions for which every slot has been flushed.
    pub(super) fn complete(&self) -> impl Iterator<Item = (&Name, Version)> {
        self.0.iter().filter(|it| it.1.1 == [ALL_SLOTS]).map(|(key, record)| (key, record.0))
    }

    /// Removes the records for which `is_obsolete` returns `true`, and the oldest above the limit.
    pub(super) fn prune(&mut self, is_obsolete: impl Fn(&[u8], Version) -> bool) {
        self.0.retain(|key, record| !is_obsolete(key, record.0));
        if self.0.len() > RECORDS_MAX {
            let mut versions = Vec::from_iter(self.0.values().map(|record| record.0));
            versions.compact_sort();
            self.0.retain(|_, record| record.0 > versions[versions.len() - RECORDS_MAX - 1]);
        }
    }
}

/// Returns `true` if the ranges together have every slot.
pub fn cover_all_slots(ranges: Vec<(u16, u16)>) -> bool {
    union(ranges) == [ALL_SLOTS]
}

fn union(mut ranges: Vec<(u16, u16)>) -> SlotRanges {
    ranges.compact_sort();
    ranges.dedup_by(|next, kept| {
        let is_adjacent = next.0 <= kept.1.saturating_add(1);
        kept.1 = if is_adjacent { kept.1.max(next.1) } else { kept.1 };
        is_adjacent
    });
    ranges
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tsubame_cluster::SlotSet;

    use super::*;

    proptest! {
        #[test]
        fn record_is_the_union_of_the_flushes_of_the_latest_version(
            flushes in vec((0..3u64, vec(0..12u16, 1..6)), 1..8),
        ) {
            let mut records = Flushes::default();
            for (time, slots) in &flushes {
                let record = ((*time, 0), SlotSet::from_iter(slots.iter().copied()).ranges());
                let merged = records.merged(b"key", &record);
                records.0.extend(merged.map(|it| (Name::from(&b"key"[..]), it)));
                prop_assert_eq!(records.merged(b"key", &record), None);
            }
            let latest = flushes.iter().map(|it| it.0).max().expect("there is a flush");
            let slots = flushes.iter().filter(|it| it.0 == latest).flat_map(|it| it.1.clone());
            prop_assert_eq!(&records.0[&b"key"[..]], &((latest, 0), SlotSet::from_iter(slots).ranges()));
        }
    }
}
