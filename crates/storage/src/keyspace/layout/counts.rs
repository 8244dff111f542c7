//! Key counts by shard and by table, which let eviction choose every key with equal probability.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use tsubame_config::Config;

use super::db::TableId;
use super::totals::KeyTotals;

/// Tables are summed in groups of this size, so that finding the n-th key of 1,024 tables takes
/// at most 64 steps.
const GROUP_SIZE: usize = 32;

/// A number of keys: all of them, and those with an expiry time.
type Count = [u64; 2];

/// Key counts of all databases in one shard. Only the latch holder writes them.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct ShardCount {
    keys: [AtomicU64; 2],
    /// The pending bytes that these databases have published, and those of the whole store.
    pending: AtomicI64,
    pending_total: Arc<AtomicI64>,
    /// Says whether they count their memory. `None` in a scratch store.
    config: Option<Arc<Config>>,
    /// The totals that include these keys, if any, and the number of the shard.
    totals: Option<(Arc<KeyTotals>, usize)>,
}

impl ShardCount {
    pub(crate) fn new(
        pending_total: Arc<AtomicI64>,
        config: Option<Arc<Config>>,
        totals: Option<(Arc<KeyTotals>, usize)>,
    ) -> Arc<Self> {
        Arc::new(Self {
            keys: Default::default(),
            pending: 0.into(),
            pending_total,
            config,
            totals,
        })
    }

    /// Returns separate counts for the same shard, which no total includes.
    pub(crate) fn new_staging(&self) -> Arc<Self> {
        Self::new(self.pending_total.clone(), self.config.clone(), None)
    }

    pub(crate) fn get(&self, volatile: bool) -> u64 {
        self.keys[usize::from(volatile)].load(Ordering::Relaxed)
    }

    pub(crate) fn pending_bytes(&self) -> i64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// A database that has left its shard can call this without the latch.
    pub(crate) fn add_pending_bytes(&self, delta: i64) {
        self.pending.fetch_add(delta, Ordering::Relaxed);
        self.pending_total.fetch_add(delta, Ordering::Relaxed);
    }

    #[inline]
    fn add(&self, db: u16, delta: [i64; 2]) {
        if let Some((totals, shard)) = &self.totals {
            totals.record(*shard, db, delta);
            if delta[0] > 0 {
                totals.record_shard_keys(self.get(false).wrapping_add_signed(delta[0]));
            }
        }
        for (count, delta) in self.keys.iter().zip(delta) {
            count
                .store(count.load(Ordering::Relaxed).wrapping_add_signed(delta), Ordering::Relaxed);
        }
    }
}

/// Key counts of one database in one shard.
pub(crate) struct KeyCounts {
    total: Count,
    /// The counts of each group of tables, followed by those of each table. Empty if there is only
    /// one table.
    parts: Box<[Count]>,
    /// The blessed keys of the whole database, followed by those of each table. Empty until one is.
    blessed: Box<[Count]>,
    /// Its shares of [`KeyTotals::memory`] and [`KeyTotals::pending_bytes`].
    memory: [i64; 2],
    /// Its share of [`KeyTotals::volatile_hashes`].
    volatile_hashes: u32,
    shard: Arc<ShardCount>,
    db: u16,
}

impl KeyCounts {
    pub(crate) fn new(shard: Arc<ShardCount>, db: u16) -> Self {
        Self {
            total: [0; 2],
            parts: Box::default(),
            blessed: Box::default(),
            memory: [0; 2],
            volatile_hashes: 0,
            shard,
            db,
        }
    }

    /// Resets the counts for `tables` empty tables.
    pub(crate) fn reset(&mut self, tables: usize) {
        self.shard.add(self.db, negated(std::mem::take(&mut self.total)));
        self.set_memory([0; 2], 0);
        self.set_volatile_hashes(0);
        self.publish_blessed(-1);
        self.blessed = Box::default();
        let parts = if tables > 1 { tables.div_ceil(GROUP_SIZE) + tables } else { 0 };
        self.parts = vec![[0; 2]; parts].into();
    }

    /// Moves these counts to database `db` of the shard total `shard`.
    pub(crate) fn move_to(&mut self, shard: Arc<ShardCount>, db: u16) {
        shard.add(db, self.total.map(|count| count as i64));
        self.shard.add(self.db, negated(self.total));
        self.move_shares(|counts| (counts.shard, counts.db) = (shard, db));
    }

    /// Like [`KeyCounts::move_to`], within the same shard total.
    pub(crate) fn renumber(&mut self, db: u16) {
        if let Some((totals, shard)) = self.shard.totals.as_ref().filter(|_| self.total != [0; 2]) {
            // Consecutive changes to one database are cheap, so the order alternates.
            let mut changes =
                [(self.db, negated(self.total)), (db, self.total.map(|it| it as i64))];
            changes.rotate_left(shard % 2);
            changes.into_iter().for_each(|(db, delta)| totals.record(*shard, db, delta));
        }
        self.move_shares(|counts| counts.db = db);
    }

    /// Moves the shares of all totals but the key counts to the database that `relocate` sets.
    fn move_shares(&mut self, relocate: impl FnOnce(&mut Self)) {
        let (memory, volatile_hashes) = (self.memory, self.volatile_hashes);
        self.set_memory([0; 2], 0);
        self.set_volatile_hashes(0);
        self.publish_blessed(-1);
        relocate(self);
        self.publish_blessed(1);
        self.set_memory(memory, 0);
        self.set_volatile_hashes(volatile_hashes);
    }

    #[inline]
    pub(crate) fn set_volatile_hashes(&mut self, count: u32) {
        if count != self.volatile_hashes {
            let delta =
                i64::from(count) - i64::from(std::mem::replace(&mut self.volatile_hashes, count));
            self.shard
                .totals
                .iter()
                .for_each(|(totals, _)| totals.add_volatile_hashes(self.db, delta));
        }
    }

    /// Returns `true` if the database has to count its memory.
    pub(crate) fn includes_memory(&self) -> bool {
        self.shard.config.as_ref().is_some_and(|config| config.database_limits.is_set())
    }

    /// Publishes the bytes and the pending bytes, if either has changed by more than `tolerance`.
    #[inline]
    pub(crate) fn set_memory(&mut self, memory: [i64; 2], tolerance: u64) {
        let delta = [memory[0] - self.memory[0], memory[1] - self.memory[1]];
        if delta.iter().any(|delta| delta.unsigned_abs() > tolerance) {
            self.memory = memory;
            self.shard.totals.iter().for_each(|(totals, _)| totals.add_memory(self.db, delta));
        }
    }

    #[inline]
    pub(crate) fn add(&mut self, table: TableId, keys: i64, volatile: i64) {
        let add = |count: &mut Count| {
            *count = [count[0].wrapping_add_signed(keys), count[1].wrapping_add_signed(volatile)];
        };
        add(&mut self.total);
        self.shard.add(self.db, [keys, volatile]);
        if !self.parts.is_empty() {
            let groups = self.groups();
            add(&mut self.parts[table / GROUP_SIZE]);
            add(&mut self.parts[groups + table]);
        }
    }

    pub(crate) fn clear_table(&mut self, table: TableId) {
        let [keys, volatile] = negated([self.in_table(table, false), self.in_table(table, true)]);
        self.add(table, keys, volatile);
        if let Some([keys, volatile]) = self.blessed.get(1 + table).copied().map(negated) {
            self.add_blessed(table, keys, volatile);
        }
    }

    /// Like [`KeyCounts::add`], for the keys among them that `BLESS` protects.
    #[cold]
    pub(crate) fn add_blessed(&mut self, table: TableId, keys: i64, volatile: i64) {
        if self.blessed.is_empty() {
            self.blessed = vec![[0; 2]; 1 + (self.parts.len() - self.groups()).max(1)].into();
        }
        for at in [0, 1 + table] {
            let count = &mut self.blessed[at];
            *count = [count[0].wrapping_add_signed(keys), count[1].wrapping_add_signed(volatile)];
        }
        self.shard
            .totals
            .iter()
            .for_each(|(totals, _)| totals.add_blessed(self.db, [keys, volatile]));
    }

    /// Returns the blessed keys of a table, or of all tables.
    #[inline]
    pub(crate) fn blessed(&self, table: Option<TableId>, volatile: bool) -> u64 {
        self.blessed
            .get(table.map_or(0, |it| 1 + it))
            .map_or(0, |count| count[usize::from(volatile)])
    }

    pub(crate) fn unblessed(&self, table: TableId, volatile: bool) -> u64 {
        self.in_table(table, volatile) - self.blessed(Some(table), volatile)
    }

    fn publish_blessed(&self, sign: i64) {
        if let (Some(count), Some((totals, _))) = (self.blessed.first(), &self.shard.totals) {
            totals.add_blessed(self.db, count.map(|it| sign * it as i64));
        }
    }

    pub(crate) fn total(&self, volatile: bool) -> u64 {
        self.total[usize::from(volatile)]
    }

    pub(crate) fn in_table(&self, table: TableId, volatile: bool) -> u64 {
        self.parts.get(self.groups() + table).unwrap_or(&self.total)[usize::from(volatile)]
    }

    /// Returns the table that holds the key with this rank, which must be below
    /// [`KeyCounts::total`].
    pub(crate) fn table_of_rank(&self, mut rank: u64, volatile: bool) -> TableId {
        let (groups, tables) = self.parts.split_at(self.groups());
        let mut find = |counts: &[Count]| {
            let counts = counts.iter().map(|count| count[usize::from(volatile)]);
            find_rank(counts, &mut rank).unwrap_or(0)
        };
        let first = find(groups) * GROUP_SIZE;
        first + find(&tables[first..])
    }

    #[inline]
    fn groups(&self) -> usize {
        self.parts.len().div_ceil(GROUP_SIZE + 1)
    }
}

/// A database without keys can still have stale entries in its index.
impl Drop for KeyCounts {
    fn drop(&mut self) {
        self.set_volatile_hashes(0);
    }
}

/// Returns the index of the part that holds the item at `rank`, and updates `rank` to be relative
/// to that part.
pub(crate) fn find_rank(mut counts: impl Iterator<Item = u64>, rank: &mut u64) -> Option<usize> {
    counts.position(|count| rank.checked_sub(count).map(|rest| *rank = rest).is_none())
}

fn negated(count: Count) -> [i64; 2] {
    count.map(|count| -(count as i64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rank_maps_to_the_table_that_holds_it() {
        for tables in [1, 16, 32, 1024] {
            let shard = Arc::<ShardCount>::default();
            let mut counts = KeyCounts::new(shard.clone(), 0);
            counts.reset(tables);
            let keys = |table: usize| (table + 1) % 3;
            (0..tables).for_each(|table| counts.add(table, keys(table) as i64, 0));
            let expected: Vec<_> = (0..tables).flat_map(|t| vec![t; keys(t)]).collect();
            let found = (0..shard.get(false)).map(|rank| counts.table_of_rank(rank, false));
            assert_eq!(found.collect::<Vec<_>>(), expected);
            counts.add(tables - 1, 1, 1);
            assert_eq!((counts.table_of_rank(0, true), shard.get(true)), (tables - 1, 1));
            counts.clear_table(tables - 1);
            assert_eq!(shard.get(true), 0);
            counts.reset(0);
            assert_eq!(shard.get(false), 0);
        }
    }
}
