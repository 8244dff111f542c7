//! Chooses and removes the keys to evict.
//!
//! Every eligible key is sampled with equal probability, whatever its shard, database or slot.
//! The caller acquires the latches (`dispatch/memory/eviction.rs`).

use std::ops::Range;
use std::sync::atomic::Ordering;

use rand::rngs::SmallRng;
use rand::{Rng, RngCore};
use smallvec::SmallVec;
use tsubame_base::shard::ShardSet;
use tsubame_config::{Config, EvictionRule, KeyEvent, MaxmemoryPolicy};
use tsubame_types::table::{Pointer, Ref, Table, cursor_for_hash, prefetch_line};

use super::access::{AccessClock, REUSED};
use crate::key::{Key, KeyId};
use crate::keyspace::changes::hook::Change;
use crate::keyspace::layout::counts::find_rank;
use crate::keyspace::layout::db::{Db, TableId};
use crate::keyspace::store::Store;
use crate::keyspace::transaction::locks::LockedCounts;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;

/// If at least one key in this many has an expiry time, a volatile policy draws from all keys until
/// it finds one. Otherwise it searches the table segments that have such keys.
const DENSE_RATIO: u64 = 32;

/// Elements of a collection that are measured to estimate its size.
const SIZE_SAMPLES: usize = 5;

/// The keys are *evenly spread* if no shard has more than this multiple of the average.
const SKEW_FACTOR_MAX: u64 = 4;

/// The locked keys of a shard that are examined to estimate how many of them are eligible.
const LOCKED_SAMPLES: usize = 8;

/// The most keys that are chosen, or evicted, together.
pub const EVICTION_BATCH_MAX: usize = 32;

/// The databases that an eviction cycle takes keys from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DbFilter {
    All,
    WithoutQuota,
    Only(u16),
}

/// The keys that an eviction cycle chooses from, and their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EvictionScope {
    pub policy: MaxmemoryPolicy,
    pub dbs: DbFilter,
    /// Rules of databases or `BLESS` protect keys, so the key counts of the shards do not apply.
    pub has_rules: bool,
}

impl EvictionScope {
    #[inline]
    pub fn new(Store { config, totals, .. }: &Store, dbs: DbFilter) -> Self {
        let has_rules =
            dbs != DbFilter::All || config.database_limits.is_set() || totals.blessed_keys() > 0;
        Self { policy: config.maxmemory_policy.get(), dbs, has_rules }
    }

    /// Returns the databases that have eligible keys.
    pub fn eligible_dbs(self, store: &Store) -> impl Iterator<Item = u16> {
        self.range(store).filter(move |db| {
            let has_keys = |volatile| store.totals.has_unblessed(*db, volatile);
            has_keys(false) && self.needs_expiry(&store.config, *db).is_some_and(has_keys)
        })
    }

    fn range(self, store: &Store) -> Range<u16> {
        if let DbFilter::Only(db) = self.dbs { db..db + 1 } else { 0..store.databases() }
    }

    /// Like [`needs_expiry`], for a database in the range.
    fn needs_expiry(self, config: &Config, db: u16) -> Option<bool> {
        let is_excluded =
            self.dbs == DbFilter::WithoutQuota && config.database_limits.get(db).quota > 0;
        needs_expiry(config.eviction_rule(db)).filter(|_| !is_excluded)
    }
}

/// Returns whether only keys with an expiry time are eligible, or `None` if no key is.
#[inline]
fn needs_expiry(rule: EvictionRule) -> Option<bool> {
    (rule != EvictionRule::None).then_some(rule == EvictionRule::Volatile)
}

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
    /// Recounts the keys. `count_latched` returns [`Keyspace::count_eligible`] for a shard, or `None`
    /// if it is busy. Only rules of databases and importing slots need that.
    pub fn refresh(
        &mut self,
        store: &Store,
        scope: EvictionScope,
        mut count_latched: impl FnMut(usize) -> Option<(u64, u64)>,
    ) {
        let (counts, volatile) = (&*store.counts, scope.policy.is_volatile());
        let published = move |shard: usize| counts[shard].get(volatile);
        self.sums.resize(store.counts.len(), 0);
        if scope.has_rules {
            let (mut shards, mut locked) = (ShardSet::EMPTY, 0);
            scope
                .eligible_dbs(store)
                .for_each(|db| shards.insert_all(&store.totals.occupied(db).load()));
            self.recount(|shard, old| {
                let counts =
                    if shards.contains(shard) { count_latched(shard) } else { Some((0, 0)) };
                // A busy shard must not seem to be empty.
                let (keys, locked_keys) = counts.unwrap_or((old.max(1), 0));
                locked += locked_keys;
                keys
            });
            self.locked = locked;
        } else if store.importing.has_any() {
            self.recount(|shard, _| count_latched(shard).map_or(published(shard), |it| it.0));
        } else {
            self.recount(move |shard, _| published(shard));
        }
    }

    /// `count` receives each shard and its previous count.
    #[inline(never)]
    fn recount(&mut self, mut count: impl FnMut(usize, u64) -> u64) {
        let (mut sum, mut old_sum, mut largest) = (0, 0, 0);
        for (shard, stored) in self.sums.iter_mut().enumerate() {
            let keys = count(shard, *stored - old_sum);
            (largest, sum) = (keys.max(largest), sum + keys);
            old_sum = std::mem::replace(stored, sum);
        }
        self.largest = largest;
    }

    /// Recounts only the locked keys. With rules, this can only lower their number.
    #[inline]
    pub fn refresh_locked(&mut self, store: &Store, scope: EvictionScope) {
        let LockedCounts { keys, volatile } = &store.locked_counts;
        self.locked = match scope.policy.is_volatile() {
            _ if scope.has_rules => self.locked.min(keys.load(Ordering::Relaxed) as u64),
            true => volatile.load(Ordering::Relaxed) as u64,
            false => keys.load(Ordering::Relaxed) as u64,
        };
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
        if self.largest > SKEW_FACTOR_MAX * average { 1 } else { average.max(1) as usize }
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
    /// A batch, and as many further candidates as Redis and Valkey keep.
    const LEN_MAX: usize = EVICTION_BATCH_MAX + 16;

    /// Adds a candidate, and drops the worst one if the pool is full.
    pub fn add(&mut self, candidate: EvictionCandidate) {
        self.0.retain(|other| (other.db, other.hash) != (candidate.db, candidate.hash));
        self.extend([candidate]);
    }

    /// A key whose score has changed can be in the pool twice. One of the two is then stale.
    fn extend(&mut self, candidates: impl IntoIterator<Item = EvictionCandidate>) {
        self.0.extend(candidates);
        self.0.sort_unstable_by_key(|it| (it.score, it.hash.rotate_left(32)));
        self.0.dedup();
        self.0.drain(..self.0.len().saturating_sub(Self::LEN_MAX));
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

    /// Adds the best of some entries, each with its score and database. Only those are hashed.
    fn add_best(&mut self, entries: &mut [(u64, u16, Ref<'_, Entry>)]) {
        let worse = entries.len().saturating_sub(Self::LEN_MAX);
        if worse > 0 {
            entries.select_nth_unstable_by_key(worse, |it| it.0);
        }
        self.extend(entries[worse..].iter().map(|&(score, db, ref entry)| {
            let Key { hash, slot, .. } = Key::new(entry.key_bytes());
            EvictionCandidate { score, db, slot, hash }
        }));
    }
}

/// Returns the eviction score of an eligible key. Higher scores are evicted first. A score falls only
/// if the key is accessed or changed, or if an LFU policy adapts.
#[inline]
fn score(policy: MaxmemoryPolicy, access: AccessClock<'_>, entry: &Entry) -> u64 {
    // An expiry time has 63 bits, so under `volatile-ttl` the keys without one come last.
    let coldness = || access.coldness(entry.access());
    match policy {
        MaxmemoryPolicy::VolatileTtl => {
            entry.expires_at_ms().map_or_else(coldness, |at| u64::MAX - at)
        }
        _ if policy.is_random() => 0,
        _ => coldness(),
    }
}

/// Returns `true` if an entry is not blessed, and the rule of database `db` allows its eviction.
#[inline]
fn is_eligible(config: &Config, db: u16, entry: &Entry) -> bool {
    !entry.is_blessed()
        && needs_expiry(config.eviction_rule(db))
            .is_some_and(|needs| !needs || entry.expires_at_ms().is_some())
}

/// Returns a random entry that is not blessed, and has an expiry time if `volatile` is set. If those
/// are rare, it is the first one after a random position.
#[cold]
fn sample_unblessed<'t>(
    table: &'t mut Table<Entry>,
    volatile: bool,
    mut rng: &mut dyn RngCore,
) -> Option<Ref<'t, Entry>> {
    let is_match =
        |entry: &Entry| !entry.is_blessed() && (!volatile || entry.expires_at_ms().is_some());
    let mut found = (0..2 * DENSE_RATIO).find_map(|draws| {
        let is_sparse = volatile && draws >= DENSE_RATIO;
        let entry = if is_sparse { table.random_expiring(&mut rng) } else { table.random(rng) };
        entry.filter(|it| is_match(it)).map(|it| it.hash())
    });
    let (mut cursor, mut ends) = (cursor_for_hash(rng.random()), 0);
    while found.is_none() && ends < 2 {
        cursor = table
            .scan(cursor, |entry| found = found.or_else(|| is_match(entry).then(|| entry.hash())));
        ends += usize::from(cursor == 0);
    }
    table.find_by_hash(found?)
}

/// The order in which keys are evicted at one point in time.
#[derive(Clone, Copy)]
pub struct EvictionOrder<'a> {
    config: &'a Config,
    access: AccessClock<'a>,
}

impl<'a> EvictionOrder<'a> {
    pub fn new(Store { config, admission, .. }: &'a Store, now_ms: u64) -> Self {
        Self { config, access: AccessClock::new(now_ms, config, admission) }
    }

    /// Returns `None` if the key is not eligible.
    pub(crate) fn candidate(self, db: u16, entry: &Entry) -> Option<EvictionCandidate> {
        let Key { hash, slot, .. } = Key::new(entry.key_bytes());
        let score = score(self.config.maxmemory_policy.get(), self.access, entry);
        is_eligible(self.config, db, entry).then_some(EvictionCandidate { score, db, slot, hash })
    }
}

impl Keyspace<'_> {
    /// Samples some keys in each of the latched `shards`, given with that number, and offers them to
    /// the pool. With `needs_records`, it offers only those that take space in tiered storage.
    /// Returns `false` if one of the shards has no eligible key.
    pub fn sample_for_eviction(
        &mut self,
        shards: &[(usize, usize)],
        scope: EvictionScope,
        needs_records: bool,
        pool: &mut EvictionPool,
        rng: &mut SmallRng,
    ) -> bool {
        let (access, mut all_sampled) = (self.access_clock(), true);
        let mut runs = SmallVec::<[(usize, u16, TableId, bool, usize); EVICTION_BATCH_MAX]>::new();
        for &(shard, mut count) in shards {
            while count > 0 {
                let Some((db, table, volatile)) = self.sample_table(shard, scope, rng) else {
                    all_sampled = false;
                    break;
                };
                let shard_keys = self.store.counts[shard].get(volatile);
                let Db { counts, tables, .. } = self.shard_mut(shard).db_mut(db);
                let (keys, all) = (counts.in_table(table, volatile), counts.in_table(table, false));
                // The keys of another table may be older, so each sample draws its own.
                let samples = if keys == shard_keys { count } else { 1 };
                let entry = if scope.has_rules && counts.blessed(Some(table), volatile) > 0 {
                    sample_unblessed(&mut tables[table], volatile, rng)
                } else if keys * DENSE_RATIO < all {
                    tables[table].random_expiring(rng)
                } else {
                    prefetch_line(std::ptr::from_ref(&tables[table]).cast());
                    runs.push((shard, db, table, volatile, samples));
                    count -= samples;
                    continue;
                };
                if let Some(entry) = entry.filter(|it| !needs_records || it.has_records()) {
                    pool.add_best(&mut [(score(scope.policy, access, &entry), db, entry)]);
                }
                count -= 1;
            }
        }
        for &(shard, db, table, ..) in &runs {
            // A small table has only these buckets.
            let table = &self.shard(shard).db(db).tables[table];
            if table.len() < EVICTION_BATCH_MAX {
                (0..4).for_each(|quarter| table.prefetch_bucket(quarter << 62));
            }
        }
        // Prefetch all entries before reading any, so that the cache misses overlap.
        let mut entries = Vec::with_capacity(runs.iter().map(|it| it.4).sum());
        for (shard, db, table, volatile, count) in runs {
            let Db { counts, tables, .. } = self.shard(shard).db(db);
            let (keys, all) = (counts.in_table(table, volatile), counts.in_table(table, false));
            if !volatile || keys == all {
                tables[table].random_run(rng, count, |entry| {
                    prefetch_line(entry.address());
                    entries.push((0, db, entry));
                });
            } else {
                let draws = std::iter::from_fn(|| tables[table].random(rng));
                let draws = draws.filter(|it| it.expires_at_ms().is_some());
                entries.extend(draws.take(count).map(|entry| (0, db, entry)));
            }
        }
        if needs_records {
            entries.retain(|it| it.2.has_records());
        }
        entries.iter_mut().for_each(|it| it.0 = score(scope.policy, access, &it.2));
        pool.add_best(&mut entries);
        all_sampled
    }

    /// Returns the number of eligible keys in a latched shard, and about how many of them are locked.
    pub fn count_eligible(&self, shard: usize, scope: EvictionScope) -> (u64, u64) {
        let (locks, mut keys, mut locked) = (&self.shard(shard).locked, 0, 0);
        for (number, db, volatile) in self.eligible_parts(shard, scope) {
            keys += self.eligible_keys(shard, db, volatile);
            let entries =
                locks.keys().take(LOCKED_SAMPLES).filter_map(|it| db.find_hash(it.slot, it.hash));
            locked += entries.filter(|it| is_eligible(&self.store.config, number, it)).count();
        }
        (keys, (locked * locks.keys().len().max(LOCKED_SAMPLES) / LOCKED_SAMPLES) as u64)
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
        let config = &*self.store.config;
        match shard.db(db).find_hash(slot, hash) {
            Some(entry)
                if config.read_committed(|| is_eligible(config, db, &entry)) == Some(true)
                    && score(policy, self.access_clock(), &entry) >= candidate.score =>
            {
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
        let part = self.db_for_key_mut(db, &key);
        let entry = part.remove(&key)?;
        part.publish_memory(true);
        self.before_document_write(db, &key, Some(&entry));
        self.stats.evicted_keys.add(1);
        self.with_db(db).record(&key, Change::departure(KeyEvent::Evicted, &entry));
        self.propagate_deletion(db, &key, self.store.config.lazyfree_lazy_eviction.get());
        self.effects.log.end_transaction();
        let index = self.store.shards.of_slot(slot);
        self.shard_mut(index).dbs.free_unused();
        self.add_ghost(index, (db, hash), &entry);
        Some(entry)
    }

    #[inline]
    fn add_ghost(&mut self, shard: usize, key: (u16, u64), evicted: &Entry) {
        if !self.store.config.maxmemory_policy.get().is_lfu() {
            // Only a change dirties the cache line.
            return drop(self.shard_mut(shard).ghosts.take_if(|_| true));
        }
        // Ghosts for keys that stay could take more memory than eviction can free.
        let scope = EvictionScope::new(self.store, DbFilter::All);
        let keys = match scope.has_rules {
            true => self.count_eligible(shard, scope).0,
            false => self.store.counts[shard].get(scope.policy.is_volatile()),
        };
        let ghosts = self.shard_mut(shard).ghosts.get_or_insert_default();
        let feedback = ghosts.insert(key, evicted.access() & REUSED != 0, keys);
        self.effects.eviction_feedback.add(feedback);
    }

    /// Picks a database and a table of a latched shard, in proportion to their eligible keys. Also
    /// returns whether only its keys with an expiry time are eligible.
    #[inline]
    fn sample_table(
        &self,
        shard: usize,
        scope: EvictionScope,
        rng: &mut impl Rng,
    ) -> Option<(u16, TableId, bool)> {
        if scope.has_rules || self.store.importing.has_any() {
            return self.sample_eligible_table(shard, scope, rng);
        }
        let volatile = scope.policy.is_volatile();
        let total = self.store.counts[shard].get(volatile);
        let mut rank = (total > 0).then(|| rng.random_range(0..total))?;
        self.shard(shard).dbs().iter().find_map(|(number, db)| {
            find_rank(std::iter::once(db.counts.total(volatile)), &mut rank)?;
            Some((number, db.counts.table_of_rank(rank, volatile), volatile))
        })
    }

    /// Like [`Keyspace::sample_table`], if the key counts of the shard include ineligible keys.
    /// With another type of generator, the compiler still inlines the draws of the common path.
    #[inline(never)]
    fn sample_eligible_table(
        &self,
        shard: usize,
        scope: EvictionScope,
        rng: &mut dyn RngCore,
    ) -> Option<(u16, TableId, bool)> {
        let parts: SmallVec<[_; 8]> = self.eligible_parts(shard, scope).collect();
        let counts =
            || parts.iter().map(|(_, db, volatile)| self.eligible_keys(shard, db, *volatile));
        let total: u64 = counts().sum();
        let mut rank = (total > 0).then(|| rng.random_range(0..total))?;
        let (number, db, volatile) = parts[find_rank(counts(), &mut rank)?];
        let eligible = |table| {
            let is_eligible = !self.store.is_table_importing(shard, table);
            if is_eligible { db.counts.unblessed(table, volatile) } else { 0 }
        };
        // A draw from all keys usually hits an eligible one, and then saves a walk through the tables.
        let table =
            db.counts.table_of_rank(rng.random_range(0..db.counts.total(volatile)), volatile);
        if rng.random_range(0..db.counts.in_table(table, volatile)) < eligible(table) {
            return Some((number, table, volatile));
        }
        Some((number, find_rank((0..db.tables.len()).map(eligible), &mut rank)?, volatile))
    }

    /// Returns the databases of a latched shard that may have eligible keys, each with whether those
    /// need an expiry time.
    fn eligible_parts(
        &self,
        shard: usize,
        scope: EvictionScope,
    ) -> impl Iterator<Item = (u16, &Db, bool)> {
        let range = scope.range(self.store);
        let dbs = self.shard(shard).dbs().iter_from(range.start);
        dbs.take_while(move |(number, _)| *number < range.end)
            .filter(|(_, db)| !db.is_empty())
            .filter_map(move |(number, db)| {
                Some((number, db, scope.needs_expiry(&self.store.config, number)?))
            })
    }

    /// Returns the keys of a database in a shard, without blessed ones and those of importing slots.
    fn eligible_keys(&self, shard: usize, db: &Db, volatile: bool) -> u64 {
        let (shards, mut keys) = (
            self.store.shards.count(),
            db.counts.total(volatile) - db.counts.blessed(None, volatile),
        );
        if self.store.importing.has_any() {
            for slot in self.store.importing.iter_shard(shard, shards) {
                keys -= db.counts.unblessed(usize::from(slot) / shards, volatile);
            }
        }
        keys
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
        for n in 0..100u64 {
            pool.add(candidate(n * 7 % 100, n));
        }
        pool.add(candidate(1000, 3));
        pool.add(candidate(2000, 3));
        let scores: Vec<u64> = std::iter::from_fn(|| pool.pop()).map(|c| c.score).collect();
        assert_eq!(scores.len(), EvictionPool::LEN_MAX);
        assert_eq!(scores[0], 2000);
        assert!(!scores.contains(&1000));
        assert!(scores.is_sorted_by(|a, b| a >= b), "{scores:?}");
        assert!(scores.iter().all(|score| *score >= 53), "{scores:?}");
    }
}
