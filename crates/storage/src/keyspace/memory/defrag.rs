//! Defragmentation of one shard. See `docs/internals/defragmentation.md`.
//!
//! Moving an allocation is not a write, so this module accesses the tables directly and bypasses
//! the write hooks.

use tsubame_base::sys::defrag::{Cursor, Defrag};
use tsubame_types::table::{DefragCursor, Pointer, Table, cursor_for_hash};

use crate::keyspace::layout::db::TableId;
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::transaction::locks::LockedKeys;
use crate::object::entry::Entry;
use crate::stats::WorkerStats;

/// The position of a defragmentation within a shard. It holds no pointers, so the shard may change
/// in any way between steps.
#[derive(Debug, Default)]
pub struct ShardDefrag {
    db: u16,
    /// The index of expiring hashes follows the last table.
    table: TableId,
    cursor: DefragCursor,
    index_cursor: Cursor,
    /// The scan has reached the end of the table, but `unfinished` may not be empty.
    is_table_scanned: bool,
    /// Values in the current table that need further steps. The scan continues after them.
    unfinished: Vec<UnfinishedValue>,
}

#[derive(Debug)]
struct UnfinishedValue {
    key_hash: u64,
    cursor: Cursor,
    /// Some allocation of the key has been moved.
    has_moved: bool,
}

impl ShardDefrag {
    /// Defragments until `defrag` has no budget left. Returns `true` if the shard is complete.
    pub fn step(
        &mut self,
        shard: &mut ShardData,
        defrag: &mut Defrag,
        stats: &WorkerStats,
    ) -> bool {
        while defrag.has_budget() {
            let Some((number, db, locked)) = shard.next_db_and_locks(self.db) else { return true };
            if number != self.db {
                *self = Self { db: number, ..Self::default() };
            }
            if let Some(table) = db.tables.get_mut(self.table) {
                if self.advance_table(table, locked, defrag, stats) {
                    *self = Self { db: self.db, table: self.table + 1, ..Self::default() };
                    defrag.charge(1);
                }
            } else if db.indexes.field_expiries.defragment(defrag, &mut self.index_cursor) {
                *self = Self { db: self.db + 1, ..Self::default() };
            }
        }
        false
    }

    /// Returns `true` if the table is complete.
    fn advance_table(
        &mut self,
        table: &mut Table<Entry>,
        locked: &LockedKeys,
        defrag: &mut Defrag,
        stats: &WorkerStats,
    ) -> bool {
        if let Some(value) = self.unfinished.pop() {
            let (hash, mut value) = (value.key_hash, Some(value));
            defrag.charge(1);
            // The key may have been deleted or locked since the last step.
            table.scan_mut(cursor_for_hash(hash), |entry| {
                if let Some(value) =
                    value.take_if(|_| entry.hash() == hash && !locked.contains(hash))
                {
                    self.unfinished.extend(value.advance(entry, defrag, stats));
                }
            });
        } else if !self.is_table_scanned {
            self.is_table_scanned = table.defragment(defrag, &mut self.cursor, |entry, defrag| {
                if !locked.is_empty() && locked.contains(entry.hash()) {
                    return;
                }
                self.unfinished.extend(start_entry(entry, defrag, stats));
            });
        }
        self.is_table_scanned && self.unfinished.is_empty()
    }
}

/// Defragments an entry and as much of its value as the budget allows.
fn start_entry(
    entry: &mut Entry,
    defrag: &mut Defrag,
    stats: &WorkerStats,
) -> Option<UnfinishedValue> {
    let hits = defrag.hits();
    entry.defragment(defrag);
    if let Some(obj) = entry.obj_mut_unchanged() {
        obj.defragment_outer(defrag);
    }
    let has_moved = defrag.hits() > hits;
    let value = UnfinishedValue { key_hash: 0, cursor: Cursor::default(), has_moved };
    // Only the few keys that need further steps are hashed.
    value
        .advance(entry, defrag, stats)
        .map(|value| UnfinishedValue { key_hash: entry.hash(), ..value })
}

impl UnfinishedValue {
    /// Continues with the value of `entry`. Returns `None` if it is complete.
    fn advance(
        mut self,
        entry: &mut Entry,
        defrag: &mut Defrag,
        stats: &WorkerStats,
    ) -> Option<Self> {
        let hits = defrag.hits();
        let is_complete =
            entry.obj_mut_unchanged().is_none_or(|obj| obj.defragment(defrag, &mut self.cursor));
        self.has_moved |= defrag.hits() > hits;
        if !is_complete {
            // This ends the step and the scan, even if an extension type has charged nothing.
            defrag.charge(usize::MAX);
            return Some(self);
        }
        let counter =
            if self.has_moved { &stats.defrag_key_hits } else { &stats.defrag_key_misses };
        counter.add(1);
        None
    }
}
