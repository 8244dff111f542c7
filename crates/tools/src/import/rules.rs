//! Tracks the time series that have compaction rules on the source.

use std::collections::{BTreeMap, BTreeSet};

use super::keys::Key;

/// The memory limit for names. Beyond it, the tool finds the series with a scan.
const BYTES_MAX: usize = 16 << 20;
/// The approximate memory of a name in the set, without its bytes.
const NAME_OVERHEAD_BYTES: usize = 64;

/// The sources and destinations of the rules that were seen since the last verification began.
#[derive(Default)]
pub(super) struct LinkedSeries {
    /// The names by database. Empty once `bytes` exceeds the limit.
    names: BTreeMap<u32, BTreeSet<Key>>,
    bytes: usize,
    has_unlinked_series: bool,
}

impl LinkedSeries {
    /// Records that `keys` were read. `linked` has both ends of each of their rules.
    pub(super) fn update(&mut self, database: u32, keys: &[Key], linked: &BTreeSet<Key>) {
        if self.is_over_limit() {
            return;
        }
        let names = self.names.entry(database).or_default();
        self.has_unlinked_series |=
            keys.iter().any(|key| names.contains(key) && !linked.contains(key));
        for name in linked {
            // A clone would keep the buffer of the whole reply alive.
            if names.insert(Key::copy_from_slice(name)) {
                self.bytes += name.len() + NAME_OVERHEAD_BYTES;
            }
        }
        if self.is_over_limit() {
            self.names.clear();
        }
    }

    /// Returns `true` if a series may have been deleted or renamed. Its last writes may have changed
    /// a destination without an event, and its rules no longer lead to that destination.
    pub(super) fn needs_verification(&self) -> bool {
        self.has_unlinked_series || self.is_over_limit()
    }

    /// Returns the names by database, or `None` if they have exceeded the limit.
    pub(super) fn into_names(self) -> Option<BTreeMap<u32, BTreeSet<Key>>> {
        (!self.is_over_limit()).then_some(self.names)
    }

    fn is_over_limit(&self) -> bool {
        self.bytes > BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_beyond_the_limit_are_dropped() {
        let mut series = LinkedSeries::default();
        let linked = BTreeSet::from([Key::from(vec![0; BYTES_MAX / 2])]);
        series.update(0, &[], &linked);
        series.update(0, &[], &linked);
        assert!(!series.needs_verification());
        series.update(1, &[], &linked);
        assert!(series.needs_verification() && series.names.is_empty());
        assert!(series.into_names().is_none());
    }
}
