//! Defragmentation of one shard. See `docs/internals/defragmentation.md`.
//!
//! Moving an allocation is not a write, so this module accesses the tables directly and bypasses
//! the write hooks.

use std::collections::VecDeque;

use tsubame_base::sys::defrag::{Cursor, Defrag};
use tsubame_types::table::{DefragCursor, Pointer, cursor_for_hash};

use crate::keyspace::layout::db::TableId;
use crate::keyspace::layout::shard_data::ShardData;
use crate::object::entry::Entry;
use crate::stats::WorkerStats;

/// The scan of a shard pauses while it has this many unfinished values.
const UNFINISHED_VALUES_MAX: usize = 64;

/// The position of a defragmentation within a shard. It holds no pointers, so the shard may change
/// in any way between steps.
#[derive(Debug, Default)]
pub struct ShardDefrag {
    scan: Scan,
    /// Values that need further steps. They take turns with each other and with the scan.
    unfinished: VecDeque<(u16, TableId, UnfinishedValue)>,
    is_turn_of_values: bool,
}

#[derive(Debug, Default)]
struct Scan {
    db: u16,
    /// The index of expiring hashes follows the last table.
    table: TableId,
    cursor: DefragCursor,
    index_cursor: Cursor,
    is_complete: bool,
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
        self.is_turn_of_values = !self.is_turn_of_values;
        while defrag.has_budget() {
            let may_scan = !self.scan.is_complete && self.unfinished.len() < UNFINISHED_VALUES_MAX;
            if may_scan && (!self.is_turn_of_values || self.unfinished.is_empty()) {
                self.advance_scan(shard, defrag, stats);
            } else if !self.advance_value(shard, defrag, stats) {
                return true;
            }
        }
        false
    }

    fn advance_scan(&mut self, shard: &mut ShardData, defrag: &mut Defrag, stats: &WorkerStats) {
        let scan = &mut self.scan;
        let Some((number, db, locked)) = shard.next_db_and_locks(scan.db) else {
            scan.is_complete = true;
            return;
        };
        if number != scan.db {
            *scan = Scan { db: number, ..Scan::default() };
        }
        if let Some(table) = db.tables.get_mut(scan.table) {
            let is_scanned = table.defragment(defrag, &mut scan.cursor, |entry, defrag| {
                if locked.is_empty() || !locked.contains(entry.hash()) {
                    let rest = start_entry(entry, defrag, stats);
                    self.unfinished.extend(rest.map(|value| (number, scan.table, value)));
                }
            });
            if is_scanned {
                *scan = Scan { db: number, table: scan.table + 1, ..Scan::default() };
                defrag.charge(1);
            }
        } else if db.indexes.field_expiries.defragment(defrag, &mut scan.index_cursor) {
            *scan = Scan { db: number + 1, ..Scan::default() };
        }
    }

    /// Continues with the next unfinished value. Returns `false` if there is none.
    fn advance_value(
        &mut self,
        shard: &mut ShardData,
        defrag: &mut Defrag,
        stats: &WorkerStats,
    ) -> bool {
        let Some((number, table_id, value)) = self.unfinished.pop_front() else { return false };
        let (hash, mut value) = (value.key_hash, Some(value));
        defrag.charge(1);
        // The key may have been deleted or locked since the last step.
        if let Some((_, db, locked)) = shard.next_db_and_locks(number).filter(|it| it.0 == number)
            && let Some(table) = db.tables.get_mut(table_id).filter(|_| !locked.contains(hash))
        {
            table.scan_mut(cursor_for_hash(hash), |entry| {
                if let Some(value) = value.take_if(|_| entry.hash() == hash) {
                    let rest = value.advance(entry, defrag, stats);
                    self.unfinished.extend(rest.map(|value| (number, table_id, value)));
                }
            });
        }
        true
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::{SMALL_KEYS, with_crowded_shard};

    #[test]
    fn small_values_do_not_wait_for_large_ones() {
        with_crowded_shard(|ks, shard| {
            let (mut position, mut defrag) = (ShardDefrag::default(), Defrag::new(true));
            let stats = WorkerStats::new(0);
            let finished_keys = || stats.defrag_key_hits.get() + stats.defrag_key_misses.get();
            let mut step = |position: &mut ShardDefrag| {
                defrag.start_step(16);
                position.step(ks.shard_mut(shard), &mut defrag, &stats)
            };
            while !position.scan.is_complete {
                assert!(!step(&mut position));
            }
            assert_eq!((finished_keys(), position.unfinished.len()), (SMALL_KEYS, 2));
            while !step(&mut position) {}
            assert_eq!(finished_keys(), SMALL_KEYS + 2);
        });
    }
}
