//! What whole-keyspace commands can know without visiting the shards: the committed key counts of
//! each database, and the shards that may have keys. See `docs/internals/key-totals.md`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use rand::Rng;
use tsubame_base::shard::{SHARDS_MAX, ShardSet};
use tsubame_types::table::Table;

use super::counts::find_rank;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;
use crate::stats::StripedCounter;

/// Databases whose numbers are equal modulo this share a set of occupied shards.
pub(crate) const DB_CLASSES: u16 = 16;

/// [`Keyspace::random_table`] counts the keys of all shards after this many rejected draws.
const DRAWS_MAX: usize = 64;

thread_local! {
    static UNPUBLISHED: RefCell<CountChanges> = const { RefCell::new(CountChanges::NONE) };
}

/// The totals of a store.
#[derive(Debug)]
pub struct KeyTotals {
    /// All keys of database 0, and those with an expiry time.
    first_counts: StripedCounter<2>,
    /// The same for each other database. Stripes for all of them would take too much memory.
    counts: Box<[[AtomicI64; 2]]>,
    /// For each database, its memory and its pending bytes. Neither waits for a commit.
    memory: Box<[[AtomicI64; 2]]>,
    /// Like `counts` for the keys that `BLESS` protects, and their sum. These do not wait either.
    blessed: Box<[[AtomicI64; 2]]>,
    blessed_keys: AtomicI64,
    /// For each database, the hashes and sets with expiring elements. These do not wait either.
    volatile_hashes: Box<[AtomicI64]>,
    /// The numbers of groups that have begun and ended. See [`KeyTotals::begin_group`].
    groups: [AtomicU64; 2],
    occupied: [ShardHints; DB_CLASSES as usize],
    /// An upper bound for the number of keys in one shard.
    shard_keys_max: ShardKeysMax,
    /// The shards that may have blocked clients.
    pub blocking: ShardHints,
}

/// A superset of the shards with some property. A shard is added and removed under its latch.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct ShardHints([AtomicU64; SHARDS_MAX / 64]);

/// Every insertion reads this, so it does not share a cache line with counters.
#[derive(Debug, Default)]
#[repr(align(64))]
struct ShardKeysMax(AtomicU64);

/// The changes to the key counts that the running work of a thread has not committed yet.
#[derive(Debug)]
#[must_use = "the totals depend on these changes"]
pub struct CountChanges {
    /// The database that was changed last, and its change.
    db: u16,
    delta: [i64; 2],
    others: BTreeMap<u16, [i64; 2]>,
}

impl KeyTotals {
    pub(crate) fn new(databases: u16, workers: usize) -> Self {
        let (blessed_keys, groups, occupied, blocking) = Default::default();
        let zeros = || (0..databases).map(|_| Default::default()).collect();
        Self {
            first_counts: StripedCounter::new(workers),
            counts: zeros(),
            memory: zeros(),
            blessed: zeros(),
            blessed_keys,
            volatile_hashes: (0..databases).map(|_| AtomicI64::new(0)).collect(),
            groups,
            occupied,
            shard_keys_max: ShardKeysMax::default(),
            blocking,
        }
    }

    /// Returns the committed number of keys in a database, or of those with an expiry time.
    #[inline]
    pub fn get(&self, db: u16, volatile: bool) -> usize {
        let count = match db {
            0 => self.first_counts.exact(usize::from(volatile)),
            _ => self.counts[usize::from(db)][usize::from(volatile)].load(Ordering::SeqCst),
        };
        count.max(0) as usize
    }

    /// Like [`KeyTotals::get`], with the changes of the transaction that runs on this thread.
    pub fn get_with_own_changes(&self, db: u16, volatile: bool) -> usize {
        let delta = UNPUBLISHED.with_borrow(|changes| match changes.db == db {
            true => changes.delta,
            false => changes.others.get(&db).copied().unwrap_or_default(),
        });
        self.get(db, volatile).saturating_add_signed(delta[usize::from(volatile)] as isize)
    }

    /// Returns the number of hashes and sets of a database that have expiring elements.
    pub fn volatile_hashes(&self, db: u16) -> usize {
        self.volatile_hashes[usize::from(db)].load(Ordering::Relaxed).max(0) as usize
    }

    pub(crate) fn add_volatile_hashes(&self, db: u16, delta: i64) {
        self.volatile_hashes[usize::from(db)].fetch_add(delta, Ordering::Relaxed);
    }

    /// Returns the bytes of the keys and values of a database, or 0 unless `database-limits` is set.
    #[inline]
    pub fn memory(&self, db: u16) -> u64 {
        self.memory[usize::from(db)][0].load(Ordering::Relaxed).max(0) as u64
    }

    /// Returns the part of [`KeyTotals::memory`] that compaction has not tried yet.
    #[inline]
    pub fn pending_bytes(&self, db: u16) -> u64 {
        self.memory[usize::from(db)][1].load(Ordering::Relaxed).max(0) as u64
    }

    /// Returns the number of keys in all databases that `BLESS` protects.
    #[inline]
    pub fn blessed_keys(&self) -> u64 {
        self.blessed_keys.load(Ordering::Relaxed).max(0) as u64
    }

    /// Returns `true` if a database has keys, or keys with an expiry time, that are not blessed.
    pub(crate) fn has_unblessed(&self, db: u16, volatile: bool) -> bool {
        self.get(db, volatile) as i64
            > self.blessed[usize::from(db)][usize::from(volatile)].load(Ordering::Relaxed)
    }

    pub(crate) fn add_blessed(&self, db: u16, [keys, volatile]: [i64; 2]) {
        let [all_total, volatile_total] = &self.blessed[usize::from(db)];
        for (total, delta) in
            [(all_total, keys), (volatile_total, volatile), (&self.blessed_keys, keys)]
        {
            total.fetch_add(delta, Ordering::Relaxed);
        }
    }

    pub(crate) fn add_memory(&self, db: u16, delta: [i64; 2]) {
        for (total, delta) in self.memory[usize::from(db)].iter().zip(delta) {
            if delta != 0 {
                total.fetch_add(delta, Ordering::Relaxed);
            }
        }
    }

    /// Returns the number of keys in a database, or `None` during a group.
    pub(crate) fn get_between_groups(&self, db: u16) -> Option<usize> {
        let (ended, len) = (self.groups[1].load(Ordering::SeqCst), self.get(db, false));
        (self.groups[0].load(Ordering::SeqCst) == ended).then_some(len)
    }

    /// Starts a *group* of changes to the totals, which exact readers must see all or none of.
    pub fn begin_group(&self) {
        self.groups[0].fetch_add(1, Ordering::SeqCst);
    }

    pub fn end_group(&self) {
        self.groups[1].fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the shards that may have keys of a database.
    #[inline]
    pub fn occupied(&self, db: u16) -> &ShardHints {
        &self.occupied[usize::from(db % DB_CLASSES)]
    }

    /// Commits the changes of this thread. Their keys must still be latched or locked.
    #[inline]
    pub fn publish(&self) {
        if UNPUBLISHED.with_borrow(|it| it.delta != [0; 2] || !it.others.is_empty()) {
            self.publish_changes();
        }
    }

    fn publish_changes(&self) {
        let add = |(db, delta): (u16, [i64; 2])| {
            if db == 0 {
                return self.first_counts.add(delta);
            }
            for (count, delta) in self.counts[usize::from(db)].iter().zip(delta) {
                if delta != 0 {
                    count.fetch_add(delta, Ordering::SeqCst);
                }
            }
        };
        UNPUBLISHED.with_borrow_mut(|changes| {
            let last = (changes.db, std::mem::take(&mut changes.delta));
            if changes.others.is_empty() {
                return add(last);
            }
            self.begin_group();
            std::mem::take(&mut changes.others).into_iter().chain([last]).for_each(add);
            self.end_group();
        });
    }

    /// Records the number of keys in a latched shard that has grown.
    #[inline]
    pub(crate) fn record_shard_keys(&self, keys: u64) {
        // The margin makes writes to the shared cache line rare.
        if keys > self.shard_keys_max.0.load(Ordering::Relaxed) {
            self.shard_keys_max.0.fetch_max(keys + keys / 8, Ordering::Relaxed);
        }
    }

    /// Records a change to the counts of a database in a latched shard.
    #[inline]
    pub(crate) fn record(&self, shard: usize, db: u16, delta: [i64; 2]) {
        if delta[0] > 0 {
            self.occupied(db).insert(shard);
        }
        UNPUBLISHED.with_borrow_mut(|changes| changes.add(db, delta));
    }
}

impl ShardHints {
    #[inline]
    pub fn insert(&self, shard: usize) {
        // Most calls only read the shared cache line.
        if self.0[shard / 64].load(Ordering::Relaxed) >> (shard % 64) & 1 == 0 {
            self.0[shard / 64].fetch_or(1 << (shard % 64), Ordering::Relaxed);
        }
    }

    pub fn remove(&self, shard: usize) {
        self.0[shard / 64].fetch_and(!(1 << (shard % 64)), Ordering::Relaxed);
    }

    pub fn load(&self) -> ShardSet {
        ShardSet::from_words(self.0.each_ref().map(|word| word.load(Ordering::Relaxed)))
    }

    /// Returns the first shard from `start` on.
    pub fn next(&self, start: usize) -> Option<usize> {
        (start / 64..self.0.len()).find_map(|index| {
            let mask = u64::MAX << start.saturating_sub(index * 64);
            let word = self.0[index].load(Ordering::Relaxed) & mask;
            (word != 0).then(|| index * 64 + word.trailing_zeros() as usize)
        })
    }
}

impl CountChanges {
    const NONE: Self = Self { db: 0, delta: [0; 2], others: BTreeMap::new() };

    /// Takes the changes away from this thread, so that other work does not commit them.
    pub fn suspend() -> Self {
        UNPUBLISHED.replace(Self::NONE)
    }

    /// Reverses [`CountChanges::suspend`].
    pub fn resume(self) {
        let other = UNPUBLISHED.replace(self);
        for (db, delta) in other.others.into_iter().chain([(other.db, other.delta)]) {
            UNPUBLISHED.with_borrow_mut(|changes| changes.add(db, delta));
        }
    }

    #[inline]
    fn add(&mut self, db: u16, delta: [i64; 2]) {
        if db != self.db {
            self.select(db);
        }
        self.delta = [self.delta[0] + delta[0], self.delta[1] + delta[1]];
    }

    #[cold]
    fn select(&mut self, db: u16) {
        if self.delta != [0; 2] {
            self.others.insert(self.db, self.delta);
        }
        (self.db, self.delta) = (db, self.others.remove(&db).unwrap_or_default());
    }
}

impl Keyspace<'_> {
    /// Returns the shards that may have keys of a database.
    pub fn occupied_shards(&self, db: u16) -> ShardSet {
        self.store.totals.occupied(db).load()
    }

    /// Returns a table of the selected database, with a probability that is proportional to its
    /// length, or `None` if there are no keys. All shards must be held.
    pub fn random_table(&mut self, rng: &mut impl Rng) -> Option<&Table<Entry>> {
        let (shard, rank) = self.draw_rank(rng).or_else(|| self.count_and_draw_rank(rng))?;
        let db = self.shard(shard).db(self.db);
        db.table(db.counts.table_of_rank(rank, false))
    }

    /// Draws a shard and a rank within it by rejection sampling. Returns `None` if that is unlikely
    /// to succeed, or has not.
    fn draw_rank(&self, rng: &mut impl Rng) -> Option<(usize, u64)> {
        let (totals, shards) = (&self.store.totals, self.store.shards.count());
        let bound = totals.shard_keys_max.0.load(Ordering::Relaxed).max(1);
        if ((totals.get(self.db, false) * DRAWS_MAX) as u64) < bound * shards as u64 {
            return None;
        }
        (0..DRAWS_MAX)
            .map(|_| rng.random_range(0..bound * shards as u64))
            .map(|draw| ((draw % shards as u64) as usize, draw / shards as u64))
            .find(|&(shard, rank)| rank < self.shard(shard).db(self.db).len() as u64)
    }

    /// Also tightens the hints, which deletions leave as they are.
    fn count_and_draw_rank(&mut self, rng: &mut impl Rng) -> Option<(usize, u64)> {
        let (db, mut total, mut keys_max) = (self.db, 0, 0);
        let shards = self.occupied_shards(db);
        for shard in shards.iter() {
            self.forget_if_empty(shard, db);
            total += self.shard(shard).db(db).len() as u64;
        }
        // With few shards, counting them is cheaper than finding a new bound.
        if shards.iter().nth(DRAWS_MAX).is_some() {
            self.store.counts.iter().for_each(|count| keys_max = count.get(false).max(keys_max));
            self.store.totals.shard_keys_max.0.store(keys_max, Ordering::Relaxed);
        }
        let mut rank = rng.random_range(0..total.max(1));
        let lens = shards.iter().map(|shard| self.shard(shard).db(db).len() as u64);
        let index = find_rank(lens, &mut rank)?;
        Some((shards.iter().nth(index)?, rank))
    }

    /// Removes a latched shard from the occupied ones if it has no keys there. Deletions leave that
    /// to the next reader, because a small database would otherwise change the set at every write.
    pub fn forget_if_empty(&mut self, shard: usize, db: u16) {
        let dbs = &mut self.shard_mut(shard).dbs;
        if dbs.get(db).is_empty()
            && dbs.iter().all(|(other, it)| other % DB_CLASSES != db % DB_CLASSES || it.is_empty())
        {
            dbs.free_unused();
            self.store.totals.occupied(db).remove(shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspended_changes_are_not_published() {
        let totals = KeyTotals::new(3, 8);
        let counts = || [0, 1, 2].map(|db| totals.get(db, false));
        [0, 2, 0].into_iter().for_each(|db| totals.record(0, db, [1, 0]));
        let suspended = CountChanges::suspend();
        totals.record(0, 1, [5, 0]);
        totals.publish();
        assert_eq!(counts(), [0, 5, 0]);
        suspended.resume();
        totals.publish();
        assert_eq!(counts(), [2, 5, 1]);
    }

    #[test]
    fn next_hint_is_found_from_every_start() {
        let (hints, shards) = (ShardHints::default(), [0, 63, 64, 700, SHARDS_MAX - 1]);
        shards.into_iter().for_each(|shard| hints.insert(shard));
        assert!(hints.load().iter().eq(shards));
        for start in 0..=SHARDS_MAX {
            assert_eq!(hints.next(start), shards.into_iter().find(|shard| *shard >= start));
        }
    }
}
