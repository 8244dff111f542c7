//! Records when keys and hash fields were deleted by expiry.
//!
//! Time stands still for a transaction. If a key expires before the transaction first uses it, the
//! transaction would miss a key that should still exist. It detects that here, and restarts.
//!
//! Expiries are recorded exactly while a long transaction runs. Older records, and those for which
//! there is no room, are merged into buckets of key hashes. That can only cause a needless restart.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tsubame_base::shard::KeyspaceAccess;

use crate::keyspace::changes::blocked::IdentityHasher;
use crate::keyspace::store::Store;

const BUCKETS: usize = 4096;

/// The maximum number of exact records in each of the two generations.
const GENERATION_LEN_MAX: usize = 14_000;

/// Maps a key hash to the Unix time of its last expiry, in milliseconds.
type Generation = HashMap<u64, u64, BuildHasherDefault<IdentityHasher>>;

#[derive(Debug, Default)]
pub(crate) struct RecentExpiries {
    /// The latest time in each bucket.
    buckets: OnceLock<Box<[AtomicU64]>>,
    /// The newer generation comes first.
    exact: Mutex<[Generation; 2]>,
    /// The latest time that was ever added to `exact`.
    latest_exact_ms: AtomicU64,
}

impl Store {
    /// Records an expiry of the key with this hash. Its shard must be latched.
    pub fn record_expired(&self, hash: u64, now_ms: u64) {
        match self.lock_table.conflicts_with(KeyspaceAccess::Values) {
            true => self.recent_expiries.record_exact(hash, now_ms),
            false => self.recent_expiries.record_in_bucket(hash, now_ms),
        }
    }

    /// Frees the exact records of expiries if no long transaction needs them.
    pub fn trim_recent_expiries(&self) {
        if !self.lock_table.conflicts_with(KeyspaceAccess::Values) {
            let this = &self.recent_expiries;
            this.exact.lock().iter_mut().for_each(|generation| this.merge(generation));
        }
    }
}

impl RecentExpiries {
    /// Returns `true` if the key with this hash may have expired after `since_ms`. Its shard must
    /// be latched.
    #[inline]
    pub(crate) fn is_after(&self, hash: u64, since_ms: u64) -> bool {
        let is_later = |generation: &Generation| generation.get(&hash) > Some(&since_ms);
        // Check the buckets last, because another thread may be moving the record there.
        self.latest_exact_ms.load(Ordering::Relaxed) > since_ms
            && self.exact.lock().iter().any(is_later)
            || self.buckets.get().is_some_and(|buckets| {
                buckets[hash as usize % BUCKETS].load(Ordering::Relaxed) > since_ms
            })
    }

    fn record_exact(&self, hash: u64, now_ms: u64) {
        self.latest_exact_ms.fetch_max(now_ms, Ordering::Relaxed);
        let [newer, older] = &mut *self.exact.lock();
        if newer.len() == GENERATION_LEN_MAX {
            self.merge(older);
            std::mem::swap(newer, older);
        }
        let latest_ms = newer.entry(hash).or_default();
        *latest_ms = now_ms.max(*latest_ms);
    }

    fn record_in_bucket(&self, hash: u64, now_ms: u64) {
        let buckets = self.buckets.get_or_init(|| (0..BUCKETS).map(|_| 0.into()).collect());
        buckets[hash as usize % BUCKETS].fetch_max(now_ms, Ordering::Relaxed);
    }

    /// Moves a generation into the buckets.
    fn merge(&self, generation: &mut Generation) {
        std::mem::take(generation)
            .into_iter()
            .for_each(|(hash, at)| self.record_in_bucket(hash, at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_exact_until_they_are_merged_and_never_lost() {
        let (expiries, same_bucket) = (RecentExpiries::default(), 7 + BUCKETS as u64);
        expiries.record_exact(7, 100);
        assert!(expiries.is_after(7, 99) && !expiries.is_after(7, 100));
        assert!(!expiries.is_after(same_bucket, 99));
        for other in 0..2 * GENERATION_LEN_MAX as u64 {
            expiries.record_exact(other.wrapping_mul(0x9e37_79b9_7f4a_7c15), 50);
        }
        assert!(expiries.is_after(7, 99) && expiries.is_after(same_bucket, 99));
        assert!(expiries.exact.lock().iter().all(|it| it.len() <= GENERATION_LEN_MAX));
    }
}
