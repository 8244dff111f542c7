//! Chooses and removes the keys to evict.
//!
//! Every eligible key is sampled with equal probability, whatever its shard, database or slot.
//! Locking is the caller's task (`dispatch/memory.rs`).

use rand::Rng;
use smallvec::SmallVec;

use super::access::Access;
use super::counts::find_rank;
use super::db::TableId;
use super::entry::Entry;
use super::events::NotifyClass;
use super::key::Key;
use super::store::Store;
use super::view::Keyspace;
use crate::config::MaxmemoryPolicy;
use crate::types::table::{Ref, prefetch_line};

/// If at least one key in this many has an expiry time, a volatile policy draws from all keys until
/// it finds one. Otherwise it searches the segments that have such keys.
const DENSE_RATIO: u64 = 32;

/// Elements of a collection that are measured to estimate its size.
const SIZE_SAMPLES: usize = 5;

/// How many eligible keys each shard had at a recent time.
#[derive(Debug, Default)]
pub struct Census {
    /// For each shard, its keys plus those of the shards before it.
    sums: Vec<u64>,
    /// Keys that are eligible but held by a long command or by MIGRATE.
    held: u64,
}

impl Census {
    /// Counts the keys. `importing` returns how many keys of a shard belong to slots that are
    /// being imported.
    pub fn take(&mut self, store: &Store, volatile: bool, mut importing: impl FnMut(usize) -> u64) {
        let held = || if volatile { store.leaving.lent_volatile() } else { store.leaving.marks() };
        // Read on both sides: a key that is lent or returned meanwhile must not be missed.
        let (held_before, is_importing) = (held(), store.arriving.is_any());
        let mut sum = 0;
        self.sums.clear();
        self.sums.extend(store.counts.iter().enumerate().map(|(shard, count)| {
            let hidden = if is_importing { importing(shard) } else { 0 };
            sum += count.get(volatile).saturating_sub(hidden);
            sum
        }));
        self.held = held_before.max(held()) as u64;
    }

    pub fn total(&self) -> u64 {
        self.sums.last().copied().unwrap_or(0)
    }

    pub fn held(&self) -> u64 {
        self.held
    }

    pub fn of_shard(&self, shard: usize) -> u64 {
        self.sums[shard] - shard.checked_sub(1).map_or(0, |before| self.sums[before])
    }

    /// Draws a shard with a probability proportional to its keys. There must be a key.
    pub fn draw(&self, rng: &mut impl Rng) -> usize {
        let rank = rng.random_range(0..self.total());
        self.sums.partition_point(|sum| *sum <= rank)
    }
}

/// The state of a candidate when its turn has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The key is gone, has been used since it was sampled, or is no longer eligible.
    Stale,
    /// Evicting it frees about so many bytes outside of its entry.
    Evictable(usize),
}

/// A key that may go, and how much it deserves to.
///
/// It names the key by its hash, so that long keys take no memory where there is too little.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    /// The larger, the sooner it goes.
    pub score: u64,
    pub db: u16,
    pub slot: u16,
    pub hash: u64,
}

/// The best candidates that were seen lately, so that a good one is not forgotten because a better
/// one went first.
#[derive(Debug, Default)]
pub struct Pool(Vec<Candidate>);

impl Pool {
    /// As many as the peers keep.
    const LEN_MAX: usize = 16;

    /// Adds a candidate, if it is among the best.
    pub fn add(&mut self, candidate: Candidate) {
        let is_there = |other: &Candidate| other.db == candidate.db && other.hash == candidate.hash;
        if let Some(at) = self.0.iter().position(is_there) {
            self.0.remove(at);
        }
        let at = self.0.partition_point(|other| other.score < candidate.score);
        self.0.insert(at, candidate);
        if self.0.len() > Self::LEN_MAX {
            self.0.remove(0);
        }
    }

    /// Whether one with this score would stay.
    fn has_room_for(&self, score: u64) -> bool {
        self.0.len() < Self::LEN_MAX || self.0.first().is_none_or(|least| least.score < score)
    }

    /// Takes the best one.
    pub fn take(&mut self) -> Option<Candidate> {
        self.0.pop()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// The higher the score, the sooner the key is evicted. It falls only if the key is accessed or
/// changed. `None`: the key is not eligible.
fn score(policy: MaxmemoryPolicy, access: Access, entry: &Entry) -> Option<u64> {
    if policy.is_volatile() && entry.deadline().is_none() {
        return None;
    }
    Some(match policy {
        MaxmemoryPolicy::VolatileTtl => u64::MAX - entry.deadline()?,
        _ if policy.is_lfu() => u64::from(255 - access.frequency(entry.access()).min(255)),
        _ if policy.is_random() => 0,
        _ => u64::MAX - access.last_used_s(entry.access()),
    })
}

impl Keyspace<'_> {
    /// Samples one key from each of `shards`, which are held, and offers it to the pool. Returns
    /// `false` if one of the shards has no eligible key.
    pub fn sample_for_eviction(
        &mut self,
        shards: &[usize],
        policy: MaxmemoryPolicy,
        pool: &mut Pool,
    ) -> bool {
        let (store, access, volatile) = (self.store, self.access_now(), policy.is_volatile());
        let mut offer = |db: u16, entry: &Entry| {
            let Some(score) = score(policy, access, entry) else { return };
            if pool.has_room_for(score) {
                let Key { hash, slot, .. } = Key::new(entry.key_bytes());
                if !store.leaving.has(hash) {
                    pool.add(Candidate { score, db, slot, hash });
                }
            }
        };
        let (mut rng, mut are_all_sampled) = (rand::rng(), true);
        let mut dense = SmallVec::<[(usize, u16, TableId); 8]>::new();
        for &shard in shards {
            let Some((db, table)) = self.draw_table(shard, volatile, &mut rng) else {
                are_all_sampled = false;
                continue;
            };
            let part = self.shard_mut(shard).db_mut(db);
            if part.counts.of_table(table, volatile) * DENSE_RATIO
                >= part.counts.of_table(table, false)
            {
                dense.push((shard, db, table));
            } else if let Some(entry) = part.tables[table].random_expiring(&mut rng) {
                offer(db, &entry);
            }
        }
        // All entries are requested before any is read, so that the cache misses overlap.
        let mut entries = SmallVec::<[(u16, Ref<'_, Entry>); 8]>::new();
        for (shard, db, table) in dense {
            let table = &self.shard(shard).db(db).tables[table];
            let mut draws = std::iter::from_fn(|| table.random(&mut rng));
            if let Some(entry) = draws.find(|entry| !volatile || entry.deadline().is_some()) {
                prefetch_line(entry.address());
                entries.push((db, entry));
            }
        }
        entries.iter().for_each(|(db, entry)| offer(*db, entry));
        are_all_sampled
    }

    /// The keys of a held shard that belong to slots that are being imported.
    pub fn importing_keys(&self, shard: usize, volatile: bool) -> u64 {
        let shards = self.store.shards.count();
        let dbs = || self.shard(shard).dbs().iter().filter(|db| !db.is_empty());
        let tables = self.store.arriving.of_shard(shard, shards);
        let tables = tables.map(|slot| usize::from(slot) / shards);
        tables.flat_map(|table| dbs().map(move |db| db.counts.of_table(table, volatile))).sum()
    }

    /// Checks a candidate again. Its shard is held.
    pub fn review(&self, candidate: Candidate, policy: MaxmemoryPolicy) -> Verdict {
        let Candidate { db, slot, hash, .. } = candidate;
        if self.store.leaving.has(hash) || self.store.arriving.has(slot) {
            return Verdict::Stale;
        }
        let shard = self.shard(self.store.shards.of_slot(slot));
        match shard.db(db).find_hash(slot, hash) {
            Some(entry) if score(policy, self.access_now(), &entry) >= Some(candidate.score) => {
                Verdict::Evictable(entry.obj().map_or(0, |obj| obj.heap_bytes(SIZE_SAMPLES)))
            }
            _ => Verdict::Stale,
        }
    }

    /// Removes the key of a candidate that has just been reviewed. The caller frees the entry.
    pub fn evict(&mut self, Candidate { db, slot, hash, .. }: Candidate) -> Option<Entry> {
        let shard = self.shard(self.store.shards.of_slot(slot));
        let name = SmallVec::<[u8; 64]>::from(shard.db(db).find_hash(slot, hash)?.key_bytes());
        let key = Key { bytes: &name, hash, slot };
        let entry = self.db_of_mut(db, &key).remove(&key)?;
        self.stats.evicted_keys.add(1);
        self.nested(db).changed(&key, NotifyClass::EVICTED, "evicted", 0);
        self.log_removal(db, &key, self.store.config.lazyfree_lazy_eviction.get());
        self.effects.log.end_unit();
        Some(entry)
    }

    /// Draws a database and a table of a held shard, in proportion to their eligible keys.
    fn draw_table(
        &self,
        shard: usize,
        volatile: bool,
        rng: &mut impl Rng,
    ) -> Option<(u16, TableId)> {
        let dbs = self.shard(shard).dbs();
        let is_importing = self.store.arriving.is_any();
        let importing = if is_importing { self.importing_keys(shard, volatile) } else { 0 };
        let total = self.store.counts[shard].get(volatile) - importing;
        let mut rank = (total > 0).then(|| rng.random_range(0..total))?;
        if importing == 0 {
            let db = find_rank(dbs.iter().map(|db| db.counts.total(volatile)), &mut rank)?;
            return Some((db as u16, dbs[db].counts.table_of_rank(rank, volatile)));
        }
        dbs.iter().zip(0..).find_map(|(part, db)| {
            let tables = (0..part.tables.len()).map(|table| {
                let is_eligible = !self.store.is_arriving(shard, table);
                if is_eligible { part.counts.of_table(table, volatile) } else { 0 }
            });
            Some((db, find_rank(tables, &mut rank)?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(score: u64, hash: u64) -> Candidate {
        Candidate { score, db: 0, slot: 0, hash }
    }

    #[test]
    fn the_pool_keeps_the_best_and_each_key_once() {
        let mut pool = Pool::default();
        for n in 0..40u64 {
            pool.add(candidate(n * 7 % 40, n));
        }
        pool.add(candidate(1000, 3));
        pool.add(candidate(2000, 3));
        let scores: Vec<u64> = std::iter::from_fn(|| pool.take()).map(|c| c.score).collect();
        assert_eq!(scores.len(), Pool::LEN_MAX);
        assert_eq!(scores[0], 2000);
        assert!(!scores.contains(&1000));
        assert!(scores.is_sorted_by(|a, b| a >= b), "{scores:?}");
        assert!(scores.iter().all(|score| *score >= 23), "{scores:?}");
    }
}
