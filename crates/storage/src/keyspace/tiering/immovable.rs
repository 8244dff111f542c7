//! The values that tiered storage must leave in memory, as found by the demotion scan.
//!
//! They can fill the memory while they are too few for sampling to find. Evicting cold keys instead
//! would free almost nothing. See `docs/internals/tiered-storage.md`.

use crate::keyspace::memory::evict::{EvictionCandidate, EvictionOrder};
use crate::object::entry::Entry;

/// A smaller value is no candidate. Many of them are needed to fill memory, so sampling finds them.
const CANDIDATE_BYTES_MIN: usize = 256;

/// The number of candidates that one revolution of the scan keeps.
const CANDIDATES_MAX: usize = 4096;

/// A value that is in use is a candidate only if it takes at most 1/N of the memory that cannot
/// move. A single large value in use is probably what the server is for.
const IN_USE_DIVISOR: u64 = 4;

/// How long a value above that share counts as in use after the scan has noticed an access. A
/// revolution of the scan can be much shorter than the interval between two accesses.
const IN_USE_MS: u64 = 2000;

/// A value that cannot move.
#[derive(Debug, Clone, Copy)]
pub struct ImmovableValue {
    pub candidate: EvictionCandidate,
    /// Its estimated memory.
    pub bytes: u64,
    /// It has not been accessed for a revolution of the scan.
    is_idle: bool,
}

/// What one revolution of the scan has found.
#[derive(Debug, Default)]
pub struct ImmovableValues {
    /// The estimated memory of all values that cannot move, whether they are idle or not.
    pub bytes: u64,
    /// The number of cold keys, and the size of their records.
    cold_keys: u64,
    cold_bytes: u64,
    /// After [`ImmovableValues::finish`], the policy evicts the last one first.
    candidates: Vec<ImmovableValue>,
    /// For each value above the share of [`IN_USE_DIVISOR`], its key hash and the Unix time in
    /// milliseconds until which it is in use.
    large: Vec<(u64, u64)>,
}

impl ImmovableValues {
    /// Adds the value of an entry in database `db`, and marks it as idle.
    pub(crate) fn add(
        &mut self,
        db: u16,
        entry: &mut Entry,
        bytes: usize,
        order: EvictionOrder<'_>,
    ) {
        self.bytes += bytes as u64;
        if bytes >= CANDIDATE_BYTES_MIN
            && let Some(candidate) = order.candidate(db, entry)
        {
            let (bytes, is_idle) = (bytes as u64, entry.mark_idle());
            self.candidates.push(ImmovableValue { candidate, bytes, is_idle });
            if self.candidates.len() == 2 * CANDIDATES_MAX {
                self.sort();
            }
        }
    }

    #[inline]
    pub(crate) fn add_cold_key(&mut self, record_bytes: usize) {
        self.cold_keys += 1;
        self.cold_bytes += record_bytes as u64;
    }

    /// Ends a revolution at the Unix time `now_ms`. `previous` is the result of the one before.
    pub fn finish(&mut self, previous: &Self, now_ms: u64) {
        self.candidates.retain(|value| {
            if value.bytes <= self.bytes / IN_USE_DIVISOR {
                return true;
            }
            let known = previous.large.iter().find(|it| it.0 == value.candidate.hash);
            let until_ms =
                known.map_or(0, |it| if value.is_idle { it.1 } else { now_ms + IN_USE_MS });
            self.large.push((value.candidate.hash, until_ms));
            value.is_idle && until_ms <= now_ms
        });
        self.sort();
    }

    /// Orders the candidates, and keeps only the best ones.
    fn sort(&mut self) {
        self.candidates
            .sort_unstable_by_key(|value| (value.is_idle, value.candidate.score, value.bytes));
        self.candidates.drain(..self.candidates.len().saturating_sub(CANDIDATES_MAX));
    }

    /// Removes the best candidate if it holds no more data than this many cold keys. It must be
    /// idle unless `takes_used` is set.
    pub fn take(&mut self, cold_keys: u64, takes_used: bool) -> Option<ImmovableValue> {
        let bytes_max = cold_keys.saturating_mul(self.cold_bytes.checked_div(self.cold_keys)?);
        let mut value =
            self.candidates.pop_if(|it| it.bytes <= bytes_max && (it.is_idle || takes_used))?;
        if !value.is_idle {
            // Its accesses since the scan must not disqualify it.
            value.candidate.score = 0;
        }
        Some(value)
    }

    /// Puts back the value that was taken last.
    pub fn put_back(&mut self, value: ImmovableValue) {
        self.candidates.push(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a single value may be evicted after each revolution, given the time of the
    /// revolution and whether it finds the value idle.
    fn evictable<const N: usize>(revolutions: [(u64, bool); N]) -> [bool; N] {
        let (mut last, bytes) = (ImmovableValues::default(), 1000);
        revolutions.map(|(now_ms, is_idle)| {
            let candidate = EvictionCandidate { score: 1, db: 0, slot: 0, hash: 7 };
            let candidates = vec![ImmovableValue { candidate, bytes, is_idle }];
            let mut next = ImmovableValues { bytes, candidates, ..ImmovableValues::default() };
            next.add_cold_key(100);
            next.finish(&last, now_ms);
            last = next;
            last.take(10, true).is_some()
        })
    }

    #[test]
    fn large_value_is_in_use_between_its_accesses() {
        assert_eq!(evictable([(1, false), (2, true)]), [false, true]);
        let revolutions = [(1, false), (2, false), (3, true), (4, true), (2 + IN_USE_MS, true)];
        assert_eq!(evictable(revolutions), [false, false, false, false, true]);
    }
}
