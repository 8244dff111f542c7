//! The part of one database that lives in one shard.

use std::fmt;
use std::sync::Arc;

use smallvec::SmallVec;
use tsubame_types::table::{Pointer, Ref, RefMut, Table, prefetch_line};

use super::counts::{KeyCounts, ShardCount};
use crate::key::{Key, KeyId};
use crate::keyspace::bulk::listing::Listing;
use crate::keyspace::bulk::snapshot::{CopiedMark, RemovedTables, SnapshotIter};
use crate::keyspace::changes::indexes::DbIndexes;
use crate::keyspace::compact::{Lap, PendingBytes};
use crate::keyspace::memory::db_memory::DbMemory;
use crate::object::entry::Entry;

/// How the keys of a shard are divided into tables.
///
/// Cluster mode uses one table per slot, so that the keys of a slot can be listed, counted and
/// moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    Single,
    /// Slots are assigned to shards round-robin, so slot `s` is table `s >> shard_bits` of its
    /// shard.
    PerSlot {
        shard_bits: u32,
    },
}

/// The number of keys with an expiry time and the sum of those times, for the average TTL.
#[derive(Debug, Clone, Copy, Default)]
struct ExpiryStats {
    count: usize,
    /// Each expiry time has at most 63 bits, so the sum cannot overflow.
    sum: u128,
}

impl ExpiryStats {
    #[inline]
    fn add(&mut self, expiry: Option<u64>) {
        if let Some(at) = expiry {
            self.count += 1;
            self.sum += u128::from(at);
        }
    }

    #[inline]
    fn remove(&mut self, expiry: Option<u64>) {
        if let Some(at) = expiry {
            self.count -= 1;
            self.sum -= u128::from(at);
        }
    }
}

/// The index of a table within a [`Db`].
pub type TableId = usize;

/// One database of one shard.
pub struct Db {
    pub(crate) layout: Layout,
    /// Empty until the first key is inserted.
    pub(crate) tables: Box<[Table<Entry>]>,
    keys: usize,
    expiry_stats: ExpiryStats,
    /// Counts of all keys and of keys with an expiry time, by table and for the whole shard. Used
    /// by eviction.
    pub(crate) counts: KeyCounts,
    pub(crate) pending: PendingBytes,
    /// `None` unless `database-limits` is set.
    pub(crate) memory: Option<Box<DbMemory>>,
    /// The progress of the sweeps of compaction.
    pub(crate) lap: Lap,
    pub(crate) indexes: DbIndexes,
    /// The value of the snapshot bit in entries that the latest snapshot has copied or that were
    /// created after it started.
    pub(crate) copied_mark: CopiedMark,
    /// The snapshot in progress, if any.
    pub(crate) snapshot: Option<Box<SnapshotIter>>,
    /// The `KEYS` commands in progress.
    pub(crate) listings: Vec<Listing>,
}

impl fmt::Debug for Db {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Db({} keys)", self.len())
    }
}

impl Db {
    /// Creates an empty database whose keys are added to the shard total `shard`.
    pub(crate) fn new(layout: Layout, shard: Arc<ShardCount>, number: u16) -> Self {
        Self {
            layout,
            tables: Box::default(),
            keys: 0,
            expiry_stats: ExpiryStats::default(),
            pending: PendingBytes::new(shard.clone()),
            memory: None,
            lap: Lap::default(),
            counts: KeyCounts::new(shard, number),
            indexes: DbIndexes::default(),
            copied_mark: CopiedMark::default(),
            snapshot: None,
            listings: Vec::new(),
        }
    }

    /// Returns the number of keys, including expired keys that have not been deleted yet.
    pub fn len(&self) -> usize {
        self.keys
    }

    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }

    /// Returns `true` if the database has no keys, and no snapshot or listing is in progress.
    pub(crate) fn is_unused(&self) -> bool {
        self.is_empty() && self.snapshot.is_none() && self.listings.is_empty()
    }

    /// Returns the number of keys with an expiry time.
    pub fn expires(&self) -> usize {
        self.expiry_stats.count
    }

    /// Returns the sum of all expiry times, in Unix milliseconds.
    pub fn expiry_sum_ms(&self) -> u128 {
        self.expiry_stats.sum
    }

    /// Returns a lower bound for the expiry times of all keys and hash fields, or `None` if nothing
    /// expires.
    pub(crate) fn min_expiry(&self) -> Option<u64> {
        let key_expiry = match self.expiry_stats.count {
            0 => None,
            _ => self.tables.iter().filter_map(Table::min_expiry_ms).min(),
        };
        key_expiry.into_iter().chain(self.indexes.field_expiries.min_expiry()).min()
    }

    pub fn table_count(&self) -> usize {
        match self.layout {
            Layout::Single => 1,
            Layout::PerSlot { shard_bits } => tsubame_base::shard::SLOTS >> shard_bits,
        }
    }

    pub fn table_id(&self, slot: u16) -> TableId {
        match self.layout {
            Layout::Single => 0,
            Layout::PerSlot { shard_bits } => usize::from(slot) >> shard_bits,
        }
    }

    #[inline]
    fn table_for_slot(&self, slot: u16) -> Option<&Table<Entry>> {
        self.tables.get(self.table_id(slot))
    }

    #[inline]
    fn table_for_slot_mut(&mut self, slot: u16) -> Option<&mut Table<Entry>> {
        let id = self.table_id(slot);
        self.tables.get_mut(id)
    }

    pub fn table(&self, id: TableId) -> Option<&Table<Entry>> {
        self.tables.get(id)
    }

    /// Returns the table of a slot. Returns `None` outside cluster mode or if the tables are not
    /// allocated.
    pub fn slot_table(&self, slot: u16) -> Option<&Table<Entry>> {
        match self.layout {
            Layout::Single => None,
            Layout::PerSlot { .. } => self.table_for_slot(slot),
        }
    }

    /// Returns the number of keys in a slot, or 0 outside cluster mode.
    pub fn slot_len(&self, slot: u16) -> usize {
        self.slot_table(slot).map_or(0, Table::len)
    }

    pub fn tables(&self) -> &[Table<Entry>] {
        &self.tables
    }

    #[inline]
    pub fn find(&self, key: &Key<'_>) -> Option<Ref<'_, Entry>> {
        self.table_for_slot(key.slot)?.find(key.hash, key.bytes)
    }

    #[inline]
    pub fn find_mut(&mut self, key: &Key<'_>) -> Option<RefMut<'_, Entry>> {
        self.before_write(key);
        self.find_to_move(key)
    }

    /// Like [`Db::find_mut`], for a change that is not a write: it moves the value to or from the
    /// SSD tier, or changes its form.
    #[inline]
    pub(crate) fn find_to_move(&mut self, key: &Key<'_>) -> Option<RefMut<'_, Entry>> {
        if self.memory.is_some() {
            self.open_charge(key);
        }
        let is_open = self.pending.is_open(key);
        if !is_open {
            self.close_entry(None);
        }
        let id = self.table_id(key.slot);
        let entry = self.tables.get_mut(id)?.find_mut(key.hash, key.bytes)?;
        if !is_open {
            self.pending.open(key.id(), &entry);
        }
        Some(entry)
    }

    /// Copies an entry to the snapshot in progress, if any, before the entry changes.
    #[inline]
    fn before_write(&mut self, key: &Key<'_>) {
        if self.snapshot.is_some() {
            self.copy_to_snapshot(key);
        }
    }

    #[cold]
    fn copy_to_snapshot(&mut self, key: &Key<'_>) {
        let id = self.table_id(key.slot);
        let (Some(snapshot), Some(table)) = (&mut self.snapshot, self.tables.get_mut(id)) else {
            return;
        };
        if let Some(mut entry) = table.find_mut(key.hash, key.bytes) {
            snapshot.copy_before_write(id, &mut entry);
        }
    }

    /// Inserts an entry whose key must not exist. Returns the earliest expiry time of the key or
    /// its hash fields.
    #[must_use = "the expiry time must be registered for active expiry"]
    pub fn insert(&mut self, key: &Key<'_>, mut entry: Entry) -> Option<u64> {
        debug_assert_eq!(entry.key_bytes(), key.bytes);
        entry.set_snapshot_bit(self.copied_mark.for_table(self.table_id(key.slot)));
        self.allocate();
        self.keys += 1;
        self.pending.replace(0, entry.pending_bytes());
        if self.memory.is_some() {
            self.charge_entry(key, &entry);
        }
        let expiry = entry.expires_at_ms();
        self.expiry_stats.add(expiry);
        self.counts.add(self.table_id(key.slot), 1, expiry.is_some().into());
        if entry.is_blessed() {
            self.counts.add_blessed(self.table_id(key.slot), 1, expiry.is_some().into());
        }
        let field_expiry = self.indexes.on_insert(key, &entry);
        self.publish_volatile_hashes();
        let table = self.table_for_slot_mut(key.slot).expect("tables were just allocated");
        table.insert_unique(key.hash, entry);
        if !self.listings.is_empty() {
            self.listings_on_insert(self.table_id(key.slot), key.hash);
        }
        match (expiry, field_expiry) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Reserves capacity for `keys` entries in the table of `key`, if that table has never been
    /// used.
    pub fn reserve(&mut self, key: &Key<'_>, keys: usize) {
        self.allocate();
        self.table_for_slot_mut(key.slot).expect("tables were just allocated").reserve(keys);
    }

    fn allocate(&mut self) {
        if self.tables.is_empty() {
            self.tables = (0..self.table_count()).map(|_| Table::new()).collect();
            self.counts.reset(self.tables.len());
            self.memory = self.counts.includes_memory().then(DbMemory::for_empty_db);
        }
    }

    pub fn remove(&mut self, key: &Key<'_>) -> Option<Entry> {
        self.before_write(key);
        self.close_entry(Some(key));
        let entry = self.table_for_slot_mut(key.slot)?.remove(key.hash, key.bytes)?;
        self.pending.replace(entry.pending_bytes(), 0);
        if !self.listings.is_empty() {
            self.listings_on_remove(self.table_id(key.slot), key.hash, &entry);
        }
        self.keys -= 1;
        if self.memory.is_some() {
            self.refund_entry(key, &entry);
        }
        self.counts.add(self.table_id(key.slot), -1, -i64::from(entry.expires_at_ms().is_some()));
        self.expiry_stats.remove(entry.expires_at_ms());
        if entry.is_blessed() {
            let volatile = i64::from(entry.expires_at_ms().is_some());
            self.counts.add_blessed(self.table_id(key.slot), -1, -volatile);
        }
        self.indexes.on_remove(&entry);
        self.publish_volatile_hashes();
        Some(entry)
    }

    /// Sets or clears the flag of `BLESS`. Returns `true` if the key exists and that has changed it.
    pub(crate) fn set_blessed(&mut self, key: &Key<'_>, is_blessed: bool) -> bool {
        let Some(mut entry) = self.find_mut(key).filter(|it| it.is_blessed() != is_blessed) else {
            return false;
        };
        entry.set_blessed(is_blessed);
        let (delta, volatile) = (if is_blessed { 1 } else { -1 }, entry.expires_at_ms().is_some());
        drop(entry);
        self.counts.add_blessed(self.table_id(key.slot), delta, delta * i64::from(volatile));
        true
    }

    /// Returns `true` if the table of a slot has a key that `BLESS` protects.
    pub fn has_blessed(&self, slot: u16) -> bool {
        self.counts.blessed(Some(self.table_id(slot)), false) > 0
    }

    /// Updates the indexes for a value that has changed in place, or has been loaded.
    pub(crate) fn index_change(&mut self, key: KeyId) {
        let table = self.tables.get(self.table_id(key.slot));
        if let Some(entry) = table.and_then(|table| table.find_by_hash(key.hash)) {
            self.indexes.on_change(key.hash, &entry);
        }
    }

    /// Finds an entry by the hash of its key.
    pub fn find_hash(&self, slot: u16, hash: u64) -> Option<Ref<'_, Entry>> {
        self.table_for_slot(slot)?.find_by_hash(hash)
    }

    /// Sets or clears the expiry time of an existing key.
    pub fn set_expiry(&mut self, key: &Key<'_>, expiry: Option<u64>) {
        self.before_write(key);
        if self.memory.is_some() {
            self.open_charge(key);
        }
        let Some(table) = self.table_for_slot_mut(key.slot) else { return };
        let Some(mut entry) = table.find_mut(key.hash, key.bytes) else { return };
        let (old, is_blessed) = (entry.expires_at_ms(), entry.is_blessed());
        entry.set_expiry(expiry);
        drop(entry);
        if let Some(at) = expiry {
            table.record_expiry(key.hash, at);
        }
        let delta = i64::from(expiry.is_some()) - i64::from(old.is_some());
        if delta != 0 {
            self.counts.add(self.table_id(key.slot), 0, delta);
            if is_blessed {
                self.counts.add_blessed(self.table_id(key.slot), 0, delta);
            }
        }
        self.expiry_stats.remove(old);
        self.expiry_stats.add(expiry);
    }

    /// Empties the database. Returns the tables, to be freed elsewhere, with any unfinished
    /// snapshot of them.
    pub fn take(&mut self) -> RemovedTables {
        self.keys = 0;
        self.pending.clear();
        self.memory = None;
        self.lap = Lap::default();
        self.counts.reset(0);
        self.expiry_stats = ExpiryStats::default();
        self.indexes = DbIndexes::default();
        self.listings = Vec::new();
        RemovedTables { tables: std::mem::take(&mut self.tables), snapshot: self.snapshot.take() }
    }

    /// Removes and returns the table of one slot, to be freed elsewhere.
    pub fn take_slot(&mut self, slot: u16) -> Option<RemovedTables> {
        self.close_entry(None);
        let table = std::mem::take(self.table_for_slot_mut(slot)?);
        self.listings = Vec::new();
        let id = self.table_id(slot);
        self.keys -= table.len();
        self.counts.clear_table(id);
        if let Some(memory) = &mut self.memory {
            table.iter().for_each(|entry| memory.remove(id, entry.hash(), &entry));
            self.publish_memory(true);
        }
        if self.expiry_stats.count > 0 || !self.indexes.is_empty() {
            for entry in table.iter() {
                self.expiry_stats.remove(entry.expires_at_ms());
                self.indexes.on_remove(&entry);
            }
            self.publish_volatile_hashes();
        }
        let snapshot = self.snapshot.as_ref().and_then(|snapshot| snapshot.for_table(id));
        Some(RemovedTables { tables: Box::new([table]), snapshot })
    }

    /// Removes the expired entries that `stays` rejects from one table, and passes each to
    /// `on_removed`.
    ///
    /// Examines about `budget` entries starting at `cursor`. Returns the next cursor, or 0 at the
    /// end of the table.
    pub fn sweep_expired(
        &mut self,
        id: TableId,
        now_ms: u64,
        cursor: u64,
        budget: usize,
        stays: impl FnMut(&Entry) -> bool,
        mut on_removed: impl FnMut(Entry),
    ) -> u64 {
        self.close_entry(None);
        let Some(table) = self.tables.get_mut(id) else { return 0 };
        let (mut removed_count, snapshot, listings) = (0, &mut self.snapshot, &mut self.listings);
        let next = table.sweep_expired_except(now_ms, budget, cursor, stays, |mut entry| {
            if let Some(snapshot) = snapshot {
                snapshot.copy_before_write(id, &mut entry);
            }
            listings.iter_mut().for_each(|listing| listing.on_remove(id, entry.hash(), &entry));
            removed_count += 1;
            if entry.is_blessed() {
                self.counts.add_blessed(id, -1, -1);
            }
            self.pending.replace(entry.pending_bytes(), 0);
            self.expiry_stats.remove(entry.expires_at_ms());
            self.indexes.on_remove(&entry);
            if let Some(memory) = &mut self.memory {
                memory.remove(id, entry.hash(), &entry);
            }
            on_removed(entry);
        });
        self.keys -= removed_count;
        self.publish_volatile_hashes();
        self.counts.add(id, -(removed_count as i64), -(removed_count as i64));
        self.publish_memory(false);
        next.cursor
    }

    /// Returns the bytes allocated by the tables, excluding the entries.
    pub fn table_bytes(&self) -> usize {
        self.tables.iter().map(Table::allocated_bytes).sum()
    }

    /// Prefetches the table header of a slot. Cluster mode has too many tables to keep them cached.
    #[inline]
    pub fn prefetch_table(&self, slot: u16) {
        if let Some(table) = self.table_for_slot(slot) {
            prefetch_line(std::ptr::from_ref(table).cast());
        }
    }

    /// Prefetches the bucket for a hash.
    #[inline]
    pub fn prefetch_bucket(&self, slot: u16, hash: u64) {
        if let Some(table) = self.table_for_slot(slot) {
            table.prefetch_bucket(hash);
        }
    }

    /// Prefetches the memory `depth` pointers away from the entry that probably matches `hash`,
    /// along the path to `element` if given. The entry and the levels before `depth` should already
    /// be cached. Returns `true` if there is a deeper level.
    #[inline]
    pub fn prefetch_value(&self, slot: u16, hash: u64, depth: u32, element: Option<&[u8]>) -> bool {
        let likely = self.table_for_slot(slot).and_then(|table| table.find_likely(hash));
        likely.as_deref().and_then(Entry::obj).is_some_and(|obj| obj.prefetch(depth, element))
    }

    /// Prefetches the entries that may match a hash. The bucket should already be cached.
    #[inline]
    pub fn prefetch_entry(&self, slot: u16, hash: u64) {
        if let Some(table) = self.table_for_slot(slot) {
            table.prefetch_entry(hash);
        }
    }
}

/// Prefetches the data of some keys in stages, so that their cache misses overlap: tables, buckets,
/// entries, and up to `value_depth` levels of pointers in their values.
pub fn prefetch_keys<'a>(keys: impl Iterator<Item = (&'a Db, KeyId)>, value_depth: u32) {
    let mut tables = SmallVec::<[_; 32]>::new();
    for (db, key) in keys {
        if let Some(table) = db.table_for_slot(key.slot) {
            prefetch_line(std::ptr::from_ref(table).cast());
            tables.push((table, key.hash));
        }
    }
    let tables = tables.as_mut_slice();
    tables.iter().for_each(|(table, hash)| table.prefetch_bucket(*hash));
    tables.iter().for_each(|(table, hash)| table.prefetch_entry(*hash));
    let mut deeper = tables.len();
    for depth in 0..value_depth {
        for at in 0..std::mem::take(&mut deeper) {
            let (table, hash) = tables[at];
            let likely = table.find_likely(hash);
            if likely.as_deref().and_then(Entry::obj).is_some_and(|obj| obj.prefetch(depth, None)) {
                tables[deeper] = (table, hash);
                deeper += 1;
            }
        }
    }
}
