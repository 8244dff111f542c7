//! Chooses and removes the keys to evict.
//!
//! Every eligible key is sampled with equal probability, whatever its shard, database or slot.
//! The caller acquires the latches (`dispatch/maintenance/memory.rs`).

use std::sync::atomic::Ordering;

use rand::Rng;
use rand::rngs::SmallRng;
use smallvec::SmallVec;
use tsubame_config::{Config, MaxmemoryPolicy};
use tsubame_types::table::{Ref, prefetch_line};

use super::access::AccessClock;
use super::counts::find_rank;
use super::db::TableId;
use super::entry::Entry;
use super::events::NotifyClass;
use super::key::{Key, KeyId};
use super::locks::LockedCounts;
use super::store::Store;
use super::view::Keyspace;

/// If at least one key in this many has an expiry time, a volatile policy draws from all keys until
/// it finds one. Otherwise it searches the table segments that have such keys.
const DENSE_RATIO: u64 = 32;

/// Elements of a collection that are measured to estimate its size.
const SIZE_SAMPLES: usize = 5;

/// The keys are *evenly spread* if no shard has more than this multiple of the average.
const SKEW_FACTOR_MAX: u64 = 4;

/// A recent count of the evictable keys in each shard.
#[derive(Debug, Default)]
pub struct EvictableCounts {
    /// Prefix sums: the keys of each shard plus those of all earlier shards.
    sums: Vec<u64>,
    /// Eligible keys that are locked by a long-running command or by `MIGRATE`.
    locked: u64,
    /// The keys of the largest shard.
    largest: u64,
}

impl EvictableCounts {
    /// Recounts the keys. `importing` returns how many keys of a shard belong to slots that are
    /// being imported.
    pub fn refresh(
        &mut self,
        store: &Store,
        volatile: bool,
        mut importing: impl FnMut(usize) -> u64,
    ) {
        let (mut sum, is_importing) = (0, store.importing.has_any());
        self.sums.clear();
        self.largest = 0;
        self.sums.extend(store.counts.iter().enumerate().map(|(shard, count)| {
            let hidden = if is_importing { importing(shard) } else { 0 };
            let keys = count.get(volatile).saturating_sub(hidden);
            self.largest = self.largest.max(keys);
            sum += keys;
            sum
        }));
    }

    /// Recounts only the locked keys.
    #[inline]
    pub fn refresh_locked(&mut self, store: &Store, volatile: bool) {
        let LockedCounts { keys, volatile: volatile_keys } = &store.locked_counts;
        self.locked = if volatile { volatile_keys } else { keys }.load(Ordering::Relaxed) as u64;
    }

    pub fn total(&self) -> u64 {
        self.sums.last().copied().unwrap_or(0)
    }

    pub fn locked(&self) -> u64 {
        self.locked
    }

    pub fn in_shard(&self, shard: usize) -> u64 {
        self.sums[shard] - shard.checked_sub(1).map_or(0, |before| self.sums[before])
    }

    /// Returns how many samples may come from one shard, which is the same for all shards. Keys
    /// that are evenly spread make each shard typical. Those with a common hash tag may not be.
    pub fn samples_per_shard(&self) -> usize {
        let average = self.total() / self.sums.len() as u64;
        if self.largest > SKEW_FACTOR_MAX * average { 1 } else { (average / 2).max(1) as usize }
    }

    /// Picks a shard with a probability proportional to its key count. The total must not be zero.
    pub fn sample_shard(&self, rng: &mut impl Rng) -> usize {
        let rank = rng.random_range(0..self.total());
        self.sums.partition_point(|sum| *sum <= rank)
    }
}

/// The result of rechecking a candidate just before its eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CandidateState {
    /// The key was deleted, has been accessed since it was sampled, or is no longer eligible.
    Stale,
    /// The key can be evicted. Holds the estimated bytes of its value outside the entry.
    Evictable(usize),
}

/// A sampled key and its eviction score.
///
/// The key is identified by its hash, so that long keys are not copied while memory is short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EvictionCandidate {
    /// Keys with a higher score are evicted first.
    pub score: u64,
    pub db: u16,
    pub slot: u16,
    pub hash: u64,
}

/// The best recently sampled candidates, in ascending order of score. They are kept across
/// evictions to improve the approximation, as in Redis.
#[derive(Debug, Default)]
pub struct EvictionPool(Vec<EvictionCandidate>);

impl EvictionPool {
    /// The same size as in Redis and Valkey.
    const LEN_MAX: usize = 16;

    /// Adds a candidate, and drops the worst one if the pool is full.
    pub fn add(&mut self, candidate: EvictionCandidate) {
        let is_same_key =
            |other: &EvictionCandidate| other.db == candidate.db && other.hash == candidate.hash;
        if let Some(at) = self.0.iter().position(is_same_key) {
            self.0.remove(at);
        }
        let at = self.0.partition_point(|other| other.score < candidate.score);
        self.0.insert(at, candidate);
        if self.0.len() > Self::LEN_MAX {
            self.0.remove(0);
        }
    }

    /// Returns `true` if a candidate with this score would stay in the pool.
    fn would_accept(&self, score: u64) -> bool {
        self.0.len() < Self::LEN_MAX || self.0.first().is_none_or(|min| min.score < score)
    }

    /// Removes and returns the best candidate.
    pub fn pop(&mut self) -> Option<EvictionCandidate> {
        self.0.pop()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns `true` if the pool has `keys` candidates, or is full.
    pub fn has_at_least(&self, keys: u64) -> bool {
        self.0.len() as u64 >= keys.min(Self::LEN_MAX as u64)
    }
}

/// Returns the eviction score, or `None` if the key is not eligible. Higher scores are evicted
/// first. A score falls only if the key is accessed or changed.
fn score(policy: MaxmemoryPolicy, access: AccessClock, entry: &Entry) -> Option<u64> {
    if policy.is_volatile() && entry.expires_at_ms().is_none() {
        return None;
    }
    Some(match policy {
        MaxmemoryPolicy::VolatileTtl => u64::MAX - entry.expires_at_ms()?,
        _ if policy.is_lfu() => u64::from(255 - access.frequency(entry.access()).min(255)),
        _ if policy.is_random() => 0,
        _ => u64::MAX - access.last_used_s(entry.access()),
    })
}

/// The order in which `maxmemory-policy` evicts keys at one point in time.
#[derive(Clone, Copy)]
pub struct EvictionOrder {
    policy: MaxmemoryPolicy,
    access: AccessClock,
}

impl EvictionOrder {
    pub fn new(config: &Config, now_ms: u64) -> Self {
        Self { policy: config.maxmemory_policy.get(), access: AccessClock::new(now_ms, config) }
    }

    /// Returns `None` if the key is not eligible.
    pub(super) fn candidate(self, db: u16, entry: &Entry) -> Option<EvictionCandidate> {
        let Key { hash, slot, .. } = Key::new(entry.key_bytes());
        Some(EvictionCandidate { score: score(self.policy, self.access, entry)?, db, slot, hash })
    }
}

impl Keyspace<'_> {
    /// Samples one key for each item of the latched `shards` and offers it to the pool. Returns
    /// `false` if one of the shards has no eligible key.
    pub fn sample_for_eviction(
        &mut self,
        shards: &[usize],
        policy: MaxmemoryPolicy,
        pool: &mut EvictionPool,
        rng: &mut SmallRng,
    ) -> bool {
        let (access, volatile) = (self.access_clock(), policy.is_volatile());
        let mut offer = |db: u16, entry: &Entry| {
            let Some(score) = score(policy, access, entry) else { return };
            if pool.would_accept(score) {
                let Key { hash, slot, .. } = Key::new(entry.key_bytes());
                pool.add(EvictionCandidate { score, db, slot, hash });
            }
        };
        let mut all_sampled = true;
        let mut dense = SmallVec::<[(usize, u16, TableId); 20]>::new();
        for &shard in shards {
            let Some((db, table)) = self.sample_table(shard, volatile, rng) else {
                all_sampled = false;
                continue;
            };
            let shard_db = self.shard_mut(shard).db_mut(db);
            if shard_db.counts.in_table(table, volatile) * DENSE_RATIO
                >= shard_db.counts.in_table(table, false)
            {
                dense.push((shard, db, table));
            } else if let Some(entry) = shard_db.tables[table].random_expiring(rng) {
                offer(db, &entry);
            }
        }
        // Prefetch all entries before reading any, so that the cache misses overlap.
        let mut entries = SmallVec::<[(u16, Ref<'_, Entry>); 20]>::new();
        for (shard, db, table) in dense {
            let table = &self.shard(shard).db(db).tables[table];
            let mut draws = std::iter::from_fn(|| table.random(rng));
            if let Some(entry) = draws.find(|entry| !volatile || entry.expires_at_ms().is_some()) {
                entries.push((db, entry));
            }
        }
        entries.iter().for_each(|(_, entry)| prefetch_line(entry.address()));
        entries.iter().for_each(|(db, entry)| offer(*db, entry));
        all_sampled
    }

    /// Returns the number of keys in a latched shard that belong to importing slots.
    pub fn importing_keys(&self, shard: usize, volatile: bool) -> u64 {
        let shards = self.store.shards.count();
        let dbs = || self.shard(shard).dbs().values().filter(|db| !db.is_empty());
        let tables = self.store.importing.iter_shard(shard, shards);
        let tables = tables.map(|slot| usize::from(slot) / shards);
        tables.flat_map(|table| dbs().map(move |db| db.counts.in_table(table, volatile))).sum()
    }

    /// Checks whether a candidate can still be evicted. Its shard must be latched.
    pub fn check_candidate(
        &self,
        candidate: EvictionCandidate,
        policy: MaxmemoryPolicy,
    ) -> CandidateState {
        let EvictionCandidate { db, slot, hash, .. } = candidate;
        if self.is_locked(KeyId { hash, slot }) || self.store.importing.contains(slot) {
            return CandidateState::Stale;
        }
        let shard = self.shard(self.store.shards.of_slot(slot));
        match shard.db(db).find_hash(slot, hash) {
            Some(entry) if score(policy, self.access_clock(), &entry) >= Some(candidate.score) => {
                CandidateState::Evictable(entry.obj().map_or(0, |obj| obj.heap_bytes(SIZE_SAMPLES)))
            }
            _ => CandidateState::Stale,
        }
    }

    /// Returns `true` if the key of a candidate takes space in tiered storage.
    pub fn has_records(&self, EvictionCandidate { db, slot, hash, .. }: EvictionCandidate) -> bool {
        let entry = self.shard(self.store.shards.of_slot(slot)).db(db).find_hash(slot, hash);
        entry.is_some_and(|entry| entry.has_records())
    }

    /// Removes the key of a candidate that has just been checked. The caller frees the entry.
    pub fn evict(
        &mut self,
        EvictionCandidate { db, slot, hash, .. }: EvictionCandidate,
    ) -> Option<Entry> {
        let shard = self.shard(self.store.shards.of_slot(slot));
        let name = SmallVec::<[u8; 64]>::from(shard.db(db).find_hash(slot, hash)?.key_bytes());
        let key = Key { bytes: &name, hash, slot };
        let entry = self.db_for_key_mut(db, &key).remove(&key)?;
        self.before_document_write(db, &key, Some(&entry));
        self.stats.evicted_keys.add(1);
        self.with_db(db).changed(&key, NotifyClass::EVICTED, "evicted", 0);
        self.propagate_deletion(db, &key, self.store.config.lazyfree_lazy_eviction.get());
        self.effects.log.end_transaction();
        self.shard_mut(self.store.shards.of_slot(slot)).dbs.free_unused();
        Some(entry)
    }

    /// Picks a database and a table of a latched shard, in proportion to their eligible keys.
    fn sample_table(
        &self,
        shard: usize,
        volatile: bool,
        rng: &mut impl Rng,
    ) -> Option<(u16, TableId)> {
        let dbs = self.shard(shard).dbs();
        let is_importing = self.store.importing.has_any();
        let importing = if is_importing { self.importing_keys(shard, volatile) } else { 0 };
        let total = self.store.counts[shard].get(volatile) - importing;
        let mut rank = (total > 0).then(|| rng.random_range(0..total))?;
        if importing == 0 {
            return dbs.iter().find_map(|(db, shard_db)| {
                find_rank(std::iter::once(shard_db.counts.total(volatile)), &mut rank)?;
                Some((db, shard_db.counts.table_of_rank(rank, volatile)))
            });
        }
        dbs.iter().find_map(|(db, shard_db)| {
            let tables = (0..shard_db.tables.len()).map(|table| {
                let is_eligible = !self.store.is_table_importing(shard, table);
                if is_eligible { shard_db.counts.in_table(table, volatile) } else { 0 }
            });
            Some((db, find_rank(tables, &mut rank)?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(score: u64, hash: u64) -> EvictionCandidate {
        EvictionCandidate { score, db: 0, slot: 0, hash }
    }

    #[test]
    fn pool_keeps_the_best_candidates_without_duplicates() {
        let mut pool = EvictionPool::default();
        for n in 0..40u64 {
            pool.add(candidate(n * 7 % 40, n));
        }
        pool.add(candidate(1000, 3));
        pool.add(candidate(2000, 3));
        let scores: Vec<u64> = std::iter::from_fn(|| pool.pop()).map(|c| c.score).collect();
        assert_eq!(scores.len(), EvictionPool::LEN_MAX);
        assert_eq!(scores[0], 2000);
        assert!(!scores.contains(&1000));
        assert!(scores.is_sorted_by(|a, b| a >= b), "{scores:?}");
        assert!(scores.iter().all(|score| *score >= 23), "{scores:?}");
    }
}
