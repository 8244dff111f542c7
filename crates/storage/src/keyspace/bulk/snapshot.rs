//! Point-in-time snapshots without `fork`.
//!
//! A snapshot starts while all shards are held. It covers every entry that exists at this *snapshot
//! point*. Iterators then scan the tables in hash order, in bounded steps, and copy each entry to
//! the [`EntrySink`]. A writer copies an entry that has not been copied yet before it modifies or
//! removes it. For a large value, the sink starts an incremental snapshot instead, and the writer
//! copies only the parts that it changes.
//!
//! One bit in each entry records whether it has been copied. Starting a snapshot inverts the
//! meaning of the bit, so it never has to be cleared. New entries are created as already copied. No
//! change list is needed, and only the sink allocates memory.
//!
//! Copies are buffered in a [`Block`], so that the sink receives several kilobytes at a time. Each
//! iterating thread has its own block, and the writers of a database share one.
//!
//! The snapshot state belongs to the [`Db`]. After `SWAPDB`, entries are still written under their
//! original database number. After a flush, the remaining entries are copied when the tables are
//! dropped ([`RemovedTables`]).
//!
//! A snapshot of one slot works the same way, but inverts the meaning of the bit in that table
//! only.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use tsubame_base::sys::{TemporaryMemory, kind, size_class};
use tsubame_types::snapshot::IncrementalSnapshot;
use tsubame_types::table::Table;

use crate::key::KeyId;
use crate::keyspace::layout::db::{Db, TableId};
use crate::object::entry::Entry;
use crate::object::obj::Obj;
use crate::tier::Tier;

/// A block is flushed to the sink when it reaches this size.
const BLOCK_BYTES: usize = 32 * 1024;

/// The same limit for the records of a block's stubs, which are read concurrently.
const COLD_BYTES: usize = 256 * 1024;

/// The destination of a snapshot. Its methods are called with shards latched and must not block.
pub trait EntrySink: Send + Sync {
    /// Copies an entry that is unchanged since the snapshot point. The sink appends it to `block`,
    /// takes it separately, or starts an incremental snapshot of its value.
    fn copy(&self, entry: &mut Entry, block: &mut Block);

    /// Receives a finished block. Blocks can arrive in any order.
    fn write_block(&self, block: Block);
}

/// Serialized entries of one database.
#[derive(Debug, Default)]
pub struct Block {
    /// The database number at the snapshot point.
    pub db: u16,
    pub keys: usize,
    pub bytes: Vec<u8>,
    /// Copies of stubs, whose values the sink has to read from the SSD tier. They are included in
    /// `keys`.
    pub stubs: Vec<Entry>,
    pub cold_bytes: ColdBytes,
}

/// The size of the records that a snapshot needs, such as those of a block's stubs. The tier counts
/// them as pinned until this is dropped.
#[derive(Debug, Default)]
pub struct ColdBytes(usize);

impl ColdBytes {
    pub fn new(bytes: usize) -> Self {
        let mut pinned = Self(0);
        pinned.add(bytes);
        pinned
    }

    pub fn get(&self) -> usize {
        self.0
    }

    fn add(&mut self, bytes: usize) {
        Tier::installed().stats.snapshot_pinned_bytes.add(bytes as u64);
        self.0 += bytes;
    }
}

impl Drop for ColdBytes {
    fn drop(&mut self) {
        if self.0 > 0 {
            Tier::installed().stats.snapshot_unpinned_bytes.add(self.0 as u64);
        }
    }
}

impl Block {
    fn new(db: u16) -> Self {
        Self { db, ..Self::default() }
    }

    /// Adds a copy of `entry` if it is a stub. Returns `false` otherwise.
    #[inline]
    pub fn add_if_stub(&mut self, entry: &Entry) -> bool {
        let Some(location) = entry.stub_location() else { return false };
        self.stubs.extend(entry.copy_of_stub());
        self.cold_bytes.add(location.size());
        self.keys += 1;
        true
    }

    /// Flushes the block if it has stubs. Call this before it may stay unflushed for long, because
    /// each stub keeps a part of the SSD tier from being reused.
    #[inline]
    pub fn flush_stubs(&mut self, sink: &dyn EntrySink) {
        if !self.stubs.is_empty() {
            self.flush(sink, self.db);
        }
    }

    /// Returns `true` if the block has stubs, and more could be read together with them.
    pub fn has_room_for_stubs(&self) -> bool {
        (1..COLD_BYTES).contains(&self.cold_bytes.0) && self.bytes.len() < BLOCK_BYTES
    }

    /// Adds the entries of another block of the same database.
    pub fn append(&mut self, mut other: Block) {
        self.keys += other.keys;
        self.cold_bytes.0 += std::mem::take(&mut other.cold_bytes.0);
        self.bytes.append(&mut other.bytes);
        self.stubs.append(&mut other.stubs);
    }

    /// Passes the block to the sink unless it is empty, and starts a new block for database `db`.
    pub fn flush(&mut self, sink: &dyn EntrySink, db: u16) {
        let block = std::mem::replace(self, Self::new(db));
        if block.keys > 0 {
            sink.write_block(block);
        }
    }
}

/// For each table of a database, the value of the snapshot bit that means "already copied".
#[derive(Debug, Clone, Default)]
pub(crate) struct CopiedMark {
    base: bool,
    /// Tables in which the opposite of `base` applies. Empty until the first snapshot of a slot.
    inverted: Box<[bool]>,
}

impl CopiedMark {
    #[inline]
    pub(crate) fn for_table(&self, table: TableId) -> bool {
        self.base != self.inverted.get(table).is_some_and(|inverted| *inverted)
    }
}

/// A snapshot in progress in one database of one shard.
pub(crate) struct SnapshotIter {
    sink: Arc<dyn EntrySink>,
    copied_mark: CopiedMark,
    /// The remaining tables, and the position in the first one.
    tables: Range<TableId>,
    cursor: u64,
    /// Entries copied by writers.
    block: Block,
    /// Covers this structure, of which there is one in each shard.
    _temporary: TemporaryMemory<kind::Snapshots>,
}

impl SnapshotIter {
    fn new(
        sink: &Arc<dyn EntrySink>,
        copied_mark: CopiedMark,
        tables: Range<TableId>,
        db: u16,
    ) -> Box<Self> {
        let (sink, block) = (sink.clone(), Block::new(db));
        let bytes = size_class(size_of::<Self>()) + copied_mark.inverted.len();
        let _temporary = TemporaryMemory::new(bytes);
        Box::new(Self { sink, copied_mark, tables, cursor: 0, block, _temporary })
    }

    /// Copies an entry that is about to change, unless it was copied before. Entries in tables that
    /// the snapshot does not cover always count as copied.
    #[inline]
    pub(crate) fn copy_before_write(&mut self, table: TableId, entry: &mut Entry) {
        copy_if_needed(&*self.sink, self.copied_mark.for_table(table), entry, &mut self.block);
        self.block.flush_stubs(&*self.sink);
    }

    /// Copies the entries of about `budget` buckets. Returns `true` when the scan is complete.
    fn advance(&mut self, tables: &mut [Table<Entry>], budget: usize, block: &mut Block) -> bool {
        let Self { sink, copied_mark, tables: remaining, cursor, block: writer_block, .. } = self;
        if block.db != writer_block.db {
            block.flush(&**sink, writer_block.db);
        }
        for _ in 0..budget {
            let Some(table) = tables[remaining.clone()].first_mut() else { return true };
            let copied_mark = copied_mark.for_table(remaining.start);
            *cursor =
                table.scan_mut(*cursor, |entry| copy_if_needed(&**sink, copied_mark, entry, block));
            remaining.start += usize::from(*cursor == 0);
        }
        remaining.start == remaining.end
    }

    /// Returns an iterator for one table that is being removed, or `None` if that table needs no
    /// more copying.
    pub(crate) fn for_table(&self, table: TableId) -> Option<Box<SnapshotIter>> {
        let copied_mark =
            CopiedMark { base: self.copied_mark.for_table(table), ..CopiedMark::default() };
        self.tables
            .contains(&table)
            .then(|| SnapshotIter::new(&self.sink, copied_mark, 0..1, self.block.db))
    }
}

impl Drop for SnapshotIter {
    fn drop(&mut self) {
        self.block.flush(&*self.sink, 0);
    }
}

#[inline]
fn copy_if_needed(sink: &dyn EntrySink, copied_mark: bool, entry: &mut Entry, block: &mut Block) {
    if entry.snapshot_bit() != copied_mark {
        sink.copy(entry, block);
        entry.set_snapshot_bit(copied_mark);
        if block.bytes.len() >= BLOCK_BYTES || block.cold_bytes.0 >= COLD_BYTES {
            block.flush(sink, block.db);
        }
    }
}

/// Tables that were removed from a database. Dropping them completes any unfinished snapshot of
/// their entries.
pub struct RemovedTables {
    pub(crate) tables: Box<[Table<Entry>]>,
    pub(crate) snapshot: Option<Box<SnapshotIter>>,
}

impl RemovedTables {
    /// Returns about the number of allocations that dropping the tables frees, or `None` if a
    /// snapshot needs them first. Visits every key.
    pub fn free_effort(&self) -> Option<usize> {
        let entries = self.tables.iter().flat_map(Table::iter);
        let efforts = entries.map(|entry| entry.obj().map_or(1, |obj| obj.free_effort()));
        self.snapshot.is_none().then(|| efforts.fold(0, usize::saturating_add))
    }

    /// Returns the number of keys in the tables.
    pub fn len(&self) -> usize {
        self.tables.iter().map(Table::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl fmt::Debug for RemovedTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemovedTables({} keys)", self.len())
    }
}

impl Drop for RemovedTables {
    fn drop(&mut self) {
        if let Some(mut snapshot) = self.snapshot.take() {
            let mut block = Block::default();
            snapshot.advance(&mut self.tables, usize::MAX, &mut block);
            block.flush(&*snapshot.sink, 0);
        }
    }
}

impl Db {
    /// Starts a snapshot of this database, to be written as database `number`.
    pub fn start_snapshot(&mut self, number: u16, sink: &Arc<dyn EntrySink>) {
        debug_assert!(self.snapshot.is_none(), "a snapshot is already in progress");
        self.copied_mark.base = !self.copied_mark.base;
        if !self.is_empty() {
            self.snapshot = Some(SnapshotIter::new(
                sink,
                self.copied_mark.clone(),
                0..self.tables.len(),
                number,
            ));
        }
    }

    /// Like [`Db::start_snapshot`], for the keys of one slot.
    pub fn start_slot_snapshot(&mut self, number: u16, slot: u16, sink: &Arc<dyn EntrySink>) {
        assert!(self.snapshot.is_none(), "a snapshot is already in progress");
        if self.slot_table(slot).is_none_or(Table::is_empty) {
            return;
        }
        if self.copied_mark.inverted.is_empty() {
            self.copied_mark.inverted = vec![false; self.table_count()].into();
        }
        let table = self.table_id(slot);
        self.copied_mark.inverted[table] ^= true;
        self.snapshot =
            Some(SnapshotIter::new(sink, self.copied_mark.clone(), table..table + 1, number));
    }

    /// Returns `true` if a snapshot has yet to copy the value of this key, or a part of it. With
    /// `only_large`, the value must also be one that is copied incrementally.
    pub fn is_uncopied(&self, key: KeyId, only_large: bool) -> bool {
        self.find_hash(key.slot, key.hash).is_some_and(|entry| {
            (!only_large || entry.obj().is_some_and(Obj::is_large))
                && entry.snapshot_bit() != self.copied_mark.for_table(self.table_id(key.slot))
                || entry.obj().is_some_and(|obj| obj.snapshot_sink().is_some())
        })
    }

    /// Advances the snapshot by about `budget` buckets. Returns `true` when it is complete.
    pub fn advance_snapshot(&mut self, budget: usize, block: &mut Block) -> bool {
        let Some(snapshot) = &mut self.snapshot else { return true };
        let is_complete = snapshot.advance(&mut self.tables, budget, block);
        if is_complete {
            self.snapshot = None;
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::sync::atomic::{AtomicBool, Ordering};

    use parking_lot::Mutex;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use tsubame_base::shard::ShardSet;
    use tsubame_config::Config;

    use super::*;
    use crate::keyspace::{Effects, Key, Keyspace, Store, ValueRef};
    use crate::stats::WorkerStats;

    /// The sum of all values, which every operation preserves.
    const TOTAL: i64 = 1_000_000;
    const KEYS: u64 = 3000;

    #[derive(Default)]
    struct TestSink(Mutex<HashMap<(u16, Vec<u8>), i64>>);

    impl EntrySink for TestSink {
        fn copy(&self, entry: &mut Entry, block: &mut Block) {
            let ValueRef::Int(value) = entry.value() else { panic!("only numbers are stored") };
            let key = entry.key_bytes();
            block.keys += 1;
            block.bytes.push(key.len() as u8);
            block.bytes.extend_from_slice(key);
            block.bytes.extend_from_slice(&value.to_le_bytes());
        }

        fn write_block(&self, block: Block) {
            let (mut rest, mut copied) = (&block.bytes[..], self.0.lock());
            while let [len, tail @ ..] = rest {
                let (key, tail) = tail.split_at(usize::from(*len));
                let (value, tail) = tail.split_first_chunk().expect("8 bytes");
                let before = copied.insert((block.db, key.to_vec()), i64::from_le_bytes(*value));
                assert_eq!(before, None, "each entry is copied once");
                rest = tail;
            }
        }
    }

    fn all_shards(store: &Store) -> ShardSet {
        let mut all = ShardSet::EMPTY;
        (0..store.shards.count()).for_each(|shard| all.insert(shard));
        all
    }

    /// Randomly transfers amounts, creates, deletes and renames keys, and flushes the database.
    /// Each operation is atomic under the latches of its shards.
    fn write(store: &Store, mut rng: StdRng, stop: &AtomicBool) {
        let stats = WorkerStats::new(0);
        let (mut held, mut effects) = (store.shards.held_without_barrier(), Effects::default());
        while !stop.load(Ordering::Relaxed) {
            let names = [(); 2].map(|()| rng.random_range(0..KEYS).to_string().into_bytes());
            let [from, to] = [Key::new(&names[0]), Key::new(&names[1])];
            let should_flush = rng.random_range(0..5000) == 0;
            let mut set = ShardSet::EMPTY;
            [&from, &to].into_iter().for_each(|key| set.insert(store.shards.of_slot(key.slot)));
            if should_flush {
                set = all_shards(store);
            }
            if from.bytes == to.bytes || store.shards.try_lock_all(&mut held, &set).is_err() {
                continue;
            }
            let mut ks = Keyspace::new(store, &mut held, &mut effects, &stats, 0, 1000);
            let amount =
                |ks: &mut Keyspace<'_>, key: &Key<'_>| match ks.peek(key).map(|k| k.value()) {
                    Some(ValueRef::Int(value)) => value,
                    _ => 0,
                };
            let (from_amount, to_amount) = (amount(&mut ks, &from), amount(&mut ks, &to));
            match rng.random_range(0..4) {
                _ if should_flush => {
                    let all: i64 = (0..KEYS)
                        .map(|key| amount(&mut ks, &Key::new(key.to_string().as_bytes())))
                        .sum();
                    ks.flush(0, true);
                    ks.set_int(&to, all);
                }
                0 if from_amount != 0 => {
                    ks.delete(&from);
                    ks.set_int(&to, from_amount + to_amount);
                }
                1 if from_amount != 0 && to_amount == 0 => {
                    ks.remove_silently(&to);
                    ks.move_entry(&from, 0, &to);
                }
                _ => {
                    let part = rng.random_range(0..=from_amount.max(0));
                    ks.set_int(&from, from_amount - part);
                    ks.set_int(&to, to_amount + part);
                }
            }
            let _ = store.shards.unlock_all(&mut held);
            effects.garbage.clear();
            effects.flushed.clear();
        }
    }

    /// A snapshot sees the invariant sum although writers run concurrently.
    #[test]
    fn snapshot_is_consistent_under_concurrent_writes() {
        let store = Store::new(Arc::new(Config::default()), 2, 3, false);
        let seed = rand::random::<u64>();
        let stop = AtomicBool::new(false);
        let stats = WorkerStats::new(0);
        let (mut held, mut effects) = (store.shards.held_without_barrier(), Effects::default());
        let everything = all_shards(&store);
        assert!(store.shards.try_lock_all(&mut held, &everything).is_ok());
        Keyspace::new(&store, &mut held, &mut effects, &stats, 0, 1000)
            .set_int(&Key::new(b"0"), TOTAL);
        let _ = store.shards.unlock_all(&mut held);
        std::thread::scope(|scope| {
            for writer in 0..2 {
                let rng = StdRng::seed_from_u64(seed + writer);
                let (store, stop) = (&store, &stop);
                scope.spawn(move || write(store, rng, stop));
            }
            for _ in 0..30 {
                let copied = Arc::new(TestSink::default());
                let sink: Arc<dyn EntrySink> = copied.clone();
                while store.shards.try_lock_all(&mut held, &everything).is_err() {}
                for shard in everything.iter() {
                    let data = store.shards.data_mut(&mut held, shard);
                    data.start_snapshot(&sink);
                }
                let _ = store.shards.unlock_all(&mut held);
                drop(sink);
                let mut block = Block::default();
                for shard in everything.iter() {
                    let mut is_complete = false;
                    while !is_complete {
                        if store.shards.spin_lock(&mut held, shard) {
                            let data = store.shards.data_mut(&mut held, shard);
                            is_complete = data.advance_snapshot(1, &mut block);
                            let _ = store.shards.unlock_all(&mut held);
                        }
                    }
                }
                block.flush(&*copied, 0);
                // Flushed tables are copied when they are dropped.
                while Arc::strong_count(&copied) > 1 {
                    std::thread::yield_now();
                }
                let sum: i64 = copied.0.lock().values().sum();
                if sum != TOTAL {
                    stop.store(true, Ordering::Relaxed);
                }
                assert_eq!(sum, TOTAL, "seed {seed}");
            }
            stop.store(true, Ordering::Relaxed);
        });
    }
}
