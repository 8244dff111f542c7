//! Counts the memory of each database while `database-limits` is set.
//!
//! Each entry has a *charge*, and each [`Db`] the sum of them. A mutable lookup *opens* its entry.
//! The write hook, the next lookup or the background scan closes it and adds the difference. The scan
//! also adds up all charges again in *laps*. That counts the keys that are older than the setting,
//! and corrects changes that no hook has seen. See `docs/internals/database-limits.md`.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;

use tsubame_base::sys::temporary::counted_balance;
use tsubame_base::sys::{Buffer, allocation_bytes};
use tsubame_types::table::cursor_for_hash;

use crate::key::{Key, KeyId};
use crate::keyspace::changes::blocked::IdentityHasher;
use crate::keyspace::changes::indexes::DbIndexes;
use crate::keyspace::layout::db::{Db, TableId};
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::transaction::locks::LockedKeys;
use crate::object::entry::Entry;

/// The share of one entry in its hash table.
pub(crate) const TABLE_BYTES_PER_KEY: usize = 10;

/// A value with more allocations is *large*, and is not measured at every change.
const SMALL_EFFORT_MAX: usize = 16;

/// The most elements or nodes of a value that one measurement visits.
pub(crate) const SIZE_SAMPLES: usize = 4096;

/// A large value is measured when its size or its number of allocations has changed by 1/N.
const REMEASURE_DIVISOR: i64 = 32;

/// A write updates the total of all shards when the sum of its shard has changed by 1/N, or by
/// this many bytes.
const PUBLISH_DIVISOR: i64 = 256;
const UNPUBLISHED_BYTES_MAX: i64 = 1024;

/// The buckets of one step in the first lap, and in the later ones.
const FIRST_LAP_BUCKETS: usize = 16;
const LAP_BUCKETS: usize = 2;

/// The memory of one database in one shard.
#[derive(Debug, Default)]
pub(crate) struct DbMemory {
    /// The sum of all charges, or `None` until the first lap has ended.
    bytes: Option<i64>,
    /// The table and cursor of the lap, and the sum of the charges before them.
    lap: (TableId, u64),
    lap_bytes: i64,
    /// An entry has changed since the lap started.
    needs_lap: bool,
    /// The entry that may be changing, and its charge.
    open: Option<(KeyId, i64)>,
    /// By the hash of their keys.
    large: HashMap<u64, LargeValue, BuildHasherDefault<IdentityHasher>>,
    /// The large values that the scan has to measure. Some may have been deleted.
    stale: VecDeque<KeyId>,
}

#[derive(Debug, Default)]
struct LargeValue {
    measured: i64,
    /// Its number of allocations when it was measured.
    effort: usize,
    /// What its writers have allocated since. That can include their buffers.
    growth: i64,
    /// It is in [`DbMemory::stale`].
    is_queued: bool,
}

impl DbMemory {
    pub(crate) fn for_empty_db() -> Box<Self> {
        Box::new(Self { bytes: Some(0), ..Self::default() })
    }

    /// Runs `change` on an entry of a table that is accessed directly. No entry may be open.
    #[inline]
    pub(crate) fn track<R>(
        memory: &mut Option<Box<Self>>,
        table: TableId,
        entry: &mut Entry,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> R {
        let Some(memory) = memory else { return change(entry) };
        let key = Key::new(entry.key_bytes()).id();
        let (old, balance) = (memory.charge(key.hash, entry), counted_balance());
        let result = change(entry);
        let new = memory.recharge(key, entry, Some(counted_balance() - balance));
        memory.add(table, key.hash, new - old);
        result
    }

    /// Subtracts an entry that has been removed.
    pub(crate) fn remove(&mut self, table: TableId, hash: u64, entry: &Entry) {
        let open = self.open.take_if(|(open, _)| open.hash == hash);
        let old = open.map_or_else(|| self.charge(hash, entry), |(_, old)| old);
        self.forget_large(hash);
        self.add(table, hash, -old);
    }

    fn charge(&self, hash: u64, entry: &Entry) -> i64 {
        self.large.get(&hash).map_or_else(|| measure(entry), |it| it.measured + it.growth)
    }

    /// Returns the new charge of an entry. A large value is measured, unless its change has allocated
    /// only a small `growth`.
    fn recharge(&mut self, key: KeyId, entry: &Entry, growth: Option<i64>) -> i64 {
        let effort = entry.obj().map_or(0, |obj| obj.free_effort());
        if effort <= SMALL_EFFORT_MAX {
            self.forget_large(key.hash);
            return measure(entry);
        }
        if self.stale.len() > 2 * self.large.len() {
            self.drop_deleted_from_queue();
        }
        let value = self.large.entry(key.hash).or_default();
        let is_similar = effort.abs_diff(value.effort) <= effort / REMEASURE_DIVISOR as usize;
        let growth = growth.filter(|_| is_similar).map(|growth| value.growth + growth);
        match growth.filter(|growth| growth.abs() < value.measured / REMEASURE_DIVISOR) {
            Some(growth) => {
                value.growth = growth;
                self.stale.extend((!std::mem::replace(&mut value.is_queued, true)).then_some(key));
            }
            None => (value.measured, value.effort, value.growth) = (measure(entry), effort, 0),
        }
        value.measured + value.growth
    }

    /// Also drops the repetitions of a key that was created again.
    fn drop_deleted_from_queue(&mut self) {
        let mut set_queued = |key: &KeyId, is_queued| {
            let value = self.large.get_mut(&key.hash);
            value.is_some_and(|it| std::mem::replace(&mut it.is_queued, is_queued))
        };
        self.stale.retain(|key| set_queued(key, false));
        self.stale.iter().for_each(|key| _ = set_queued(key, true));
    }

    fn forget_large(&mut self, hash: u64) {
        if !self.large.is_empty() && self.large.remove(&hash).is_some() {
            self.large.shrink_if_sparse();
        }
    }

    fn add(&mut self, table: TableId, hash: u64, delta: i64) {
        self.bytes = self.bytes.map(|bytes| bytes + delta);
        self.needs_lap |= delta != 0;
        if (table, cursor_for_hash(hash)) < self.lap {
            self.lap_bytes += delta;
        }
    }
}

/// Returns the bytes that an entry and its value have in memory.
pub(crate) fn measure(entry: &Entry) -> i64 {
    let heap_bytes = entry.obj().map_or(0, |obj| obj.heap_bytes(SIZE_SAMPLES));
    (TABLE_BYTES_PER_KEY
        + allocation_bytes(entry.size())
        + heap_bytes
        + DbIndexes::bytes_for(entry)) as i64
}

impl Db {
    /// Adds an entry that is being inserted.
    #[cold]
    pub(crate) fn charge_entry(&mut self, key: &Key<'_>, entry: &Entry) {
        let table = self.table_id(key.slot);
        let Some(memory) = &mut self.memory else { return };
        let bytes = memory.recharge(key.id(), entry, None);
        memory.add(table, key.hash, bytes);
        self.publish_memory(false);
    }

    /// Subtracts an entry that has been removed.
    #[cold]
    pub(crate) fn refund_entry(&mut self, key: &Key<'_>, entry: &Entry) {
        let table = self.table_id(key.slot);
        let Some(memory) = &mut self.memory else { return };
        memory.remove(table, key.hash, entry);
        self.publish_memory(false);
    }

    /// Charges the placeholder of a locked key as much as the `detached` entry that it stands for.
    pub(crate) fn charge_placeholder(&mut self, key: &Key<'_>, detached: &Entry) {
        let (table, own) = (self.table_id(key.slot), self.charge_of(key.id()));
        let (Some(memory), Some(own)) = (&mut self.memory, own) else { return };
        let measured = measure(detached);
        memory.large.insert(key.hash, LargeValue { measured, ..LargeValue::default() });
        memory.add(table, key.hash, measured - own);
        self.publish_memory(false);
    }

    /// Notes the charge of an entry that may change in place.
    #[cold]
    pub(crate) fn open_charge(&mut self, key: &Key<'_>) {
        if self.memory.as_ref().and_then(|it| it.open).is_none_or(|it| it.0.hash != key.hash) {
            self.close_charge(0);
            let open = self.charge_of(key.id()).map(|charge| (key.id(), charge));
            self.memory.iter_mut().for_each(|memory| memory.open = open);
        }
    }

    /// Closes the open entry, if any. `growth` is about what its change has allocated, in bytes.
    #[cold]
    pub(crate) fn close_charge(&mut self, growth: i64) {
        if let Some((key, old)) = self.memory.as_mut().and_then(|memory| memory.open.take()) {
            self.update_charge(key, old, Some(growth));
        }
    }

    /// Adds the changes of this shard to the totals: all if `is_exact`, and otherwise large ones.
    #[inline]
    pub(crate) fn publish_memory(&mut self, is_exact: bool) {
        let is_empty = self.is_empty();
        let Some(memory) = &mut self.memory else { return };
        if is_empty {
            (memory.bytes, memory.lap_bytes) = (Some(0), 0);
        }
        let bytes = memory.bytes.unwrap_or(memory.lap_bytes).max(0);
        let pending = if is_empty { 0 } else { self.pending.get().max(0) };
        let tolerance =
            if is_exact { 0 } else { UNPUBLISHED_BYTES_MAX.min(bytes / PUBLISH_DIVISOR) };
        self.counts.set_memory([bytes, pending], tolerance as u64);
    }

    /// Returns `true` if the background scan has work left in this database.
    pub fn has_uncounted_changes(&self) -> bool {
        self.memory.as_ref().is_some_and(|it| it.lap != (0, 0) || !it.stale.is_empty())
    }

    fn charge_of(&self, key: KeyId) -> Option<i64> {
        Some(self.memory.as_ref()?.charge(key.hash, &*self.find_hash(key.slot, key.hash)?))
    }

    fn update_charge(&mut self, key: KeyId, old: i64, growth: Option<i64>) {
        let table = self.table_id(key.slot);
        let entry = self.tables.get(table).and_then(|table| table.find_by_hash(key.hash));
        let (Some(memory), Some(entry)) = (&mut self.memory, entry) else { return };
        let new = memory.recharge(key, &entry, growth);
        memory.add(table, key.hash, new - old);
        self.publish_memory(false);
    }

    fn measure_stale_value(&mut self, locked: &LockedKeys) {
        let Some(memory) = &mut self.memory else { return };
        while let Some(key) = memory.stale.pop_front() {
            let Some(value) = memory.large.get_mut(&key.hash) else { continue };
            if locked.contains(key.hash) {
                return memory.stale.push_back(key);
            }
            value.is_queued = false;
            let old = value.measured + value.growth;
            return self.update_charge(key, old, None);
        }
        memory.stale.shrink_to(4);
    }

    /// Advances the lap by a few buckets. Returns `false` if that was part of the first lap.
    fn advance_memory_lap(&mut self) -> bool {
        let memory = self.memory.get_or_insert_default();
        let is_counted = memory.bytes.is_some();
        if memory.lap == (0, 0) && !std::mem::take(&mut memory.needs_lap) && is_counted {
            return true;
        }
        let mut budget = if is_counted { LAP_BUCKETS } else { FIRST_LAP_BUCKETS };
        while let Some(table) = self.tables.get(memory.lap.0) {
            if budget == 0 {
                return is_counted;
            }
            let ((id, from), large_count) = (memory.lap, memory.large.len());
            let next = table.scan(from, |entry| {
                let key = Key::new(entry.key_bytes()).id();
                // After buckets have merged, the scan can repeat an entry.
                if cursor_for_hash(key.hash) >= from {
                    memory.lap_bytes += match memory.large.contains_key(&key.hash) {
                        true => memory.charge(key.hash, entry),
                        false => memory.recharge(key, entry, None),
                    };
                }
            });
            memory.lap = (id + usize::from(next == 0), next);
            let was_slow = memory.large.len() > large_count;
            budget = if was_slow { 0 } else { budget - usize::from(!table.is_empty()) };
        }
        (memory.bytes, memory.lap) = (Some(std::mem::take(&mut memory.lap_bytes)), (0, 0));
        is_counted
    }
}

impl ShardData {
    /// Runs one step of the background scan on the first database from number `first` on, or stops
    /// counting it unless `is_enabled`. Returns its number, and whether all its keys were counted.
    pub fn count_memory(&mut self, first: u16, is_enabled: bool) -> Option<(u16, bool)> {
        let (number, db, locked) = self.next_db_and_locks(first)?;
        if !is_enabled || db.tables.is_empty() {
            db.memory = None;
            db.counts.set_memory([0; 2], 0);
            return Some((number, true));
        }
        db.close_charge(0);
        db.measure_stale_value(locked);
        let is_counted = db.advance_memory_lap();
        db.publish_memory(true);
        Some((number, is_counted))
    }
}
