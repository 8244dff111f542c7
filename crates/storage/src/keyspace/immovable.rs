//! The values that tiered storage must leave in memory, as found by the demotion scan.
//!
//! They can fill the memory while they are too few for sampling to find. Evicting cold keys instead
//! would free almost nothing. See `docs/internals/tiered-storage.md`.

use super::entry::Entry;
use super::evict::{EvictionCandidate, EvictionOrder};

/// A smaller value is no candidate. Many of them are needed to fill memory, so sampling finds them.
const CANDIDATE_BYTES_MIN: usize = 256;

/// The number of candidates that one revolution of the scan keeps.
const CANDIDATES_MAX: usize = 4096;

/// A value that cannot move, and has been idle for a revolution of the scan.
#[derive(Debug, Clone, Copy)]
pub struct ImmovableValue {
    pub candidate: EvictionCandidate,
    /// Its estimated memory.
    pub bytes: u64,
}

/// What one revolution of the scan has found.
#[derive(Debug, Default)]
pub struct ImmovableValues {
    /// The estimated memory of all values that cannot move, whether they are idle or not.
    pub bytes: u64,
    /// The number of cold keys, and the size of their records.
    cold_keys: u64,
    cold_bytes: u64,
    /// After [`ImmovableValues::sort`], the policy evicts the last one first.
    candidates: Vec<ImmovableValue>,
}

impl ImmovableValues {
    /// Adds the value of an entry in database `db`, and marks it as idle.
    pub(super) fn add(&mut self, db: u16, entry: &mut Entry, bytes: usize, order: EvictionOrder) {
        self.bytes += bytes as u64;
        if bytes >= CANDIDATE_BYTES_MIN
            && entry.mark_idle()
            && let Some(candidate) = order.candidate(db, entry)
        {
            self.candidates.push(ImmovableValue { candidate, bytes: bytes as u64 });
            if self.candidates.len() == 2 * CANDIDATES_MAX {
                self.sort();
            }
        }
    }

    #[inline]
    pub(super) fn add_cold_key(&mut self, record_bytes: usize) {
        self.cold_keys += 1;
        self.cold_bytes += record_bytes as u64;
    }

    /// Orders the candidates, and keeps only the best ones.
    pub fn sort(&mut self) {
        self.candidates.sort_unstable_by_key(|value| (value.candidate.score, value.bytes));
        self.candidates.drain(..self.candidates.len().saturating_sub(CANDIDATES_MAX));
    }

    /// Removes the best candidate if it holds no more data than this many cold keys.
    pub fn take(&mut self, cold_keys: u64) -> Option<ImmovableValue> {
        let bytes_max = cold_keys.saturating_mul(self.cold_bytes.checked_div(self.cold_keys)?);
        self.candidates.pop_if(|value| value.bytes <= bytes_max)
    }

    /// Puts back the value that was taken last.
    pub fn put_back(&mut self, value: ImmovableValue) {
        self.candidates.push(value);
    }
}
