//! Measures the keys of a slot, one bucket at a time. Nothing is loaded, expanded or changed.

use tsubame_base::shard::LockTarget;
use tsubame_types::table::{Pointer, cursor_for_hash};

use super::db_memory::{SIZE_SAMPLES, TABLE_BYTES_PER_KEY, measure};
use crate::keyspace::layout::shard_data::ShardData;
use crate::object::entry::Entry;
use crate::object::obj::Obj;

/// The progress in one slot. A key that exists during the whole measurement is counted once.
#[derive(Debug, Default)]
pub struct SlotMeasurement {
    db: u16,
    cursor: u64,
    /// The memory of the keys so far. Values in tiered storage count as if they were in memory.
    pub bytes: u64,
}

impl SlotMeasurement {
    /// Measures the next bucket of `slot`, which belongs to `shard`. Returns `true` when all
    /// databases are complete, except the sorted `skipped_dbs`.
    ///
    /// # Errors
    /// Returns the keys to wait for, whose values a transaction may have detached.
    pub fn advance(
        &mut self,
        shard: &ShardData,
        slot: u16,
        skipped_dbs: &[u16],
    ) -> Result<bool, LockTarget> {
        let Some((number, db)) = shard.dbs().iter_from(self.db).next() else { return Ok(true) };
        let from = if number == self.db { self.cursor } else { 0 };
        let table = db.slot_table(slot).filter(|_| skipped_dbs.binary_search(&number).is_err());
        let (mut bytes, mut hashes) = (0, Vec::new());
        let visit = |entry: &Entry| match entry.hash() {
            // After buckets have merged, the scan can repeat an entry.
            hash if cursor_for_hash(hash) < from => {}
            hash if shard.locked.is_in_transaction(hash) => hashes.push(hash),
            _ => bytes += loaded_bytes(entry) as u64,
        };
        let cursor = table.map_or(0, |table| table.scan(from, visit));
        if !hashes.is_empty() {
            return Err(LockTarget::Keys { hashes, is_long: false });
        }
        self.bytes += bytes;
        let Some(db) = number.checked_add((cursor == 0).into()) else { return Ok(true) };
        (self.db, self.cursor) = (db, cursor);
        Ok(false)
    }
}

fn loaded_bytes(entry: &Entry) -> usize {
    if let Some(record) = entry.stub_location() {
        return TABLE_BYTES_PER_KEY
            + entry.cold_size().map_or(record.size(), |it| it.bytes as usize);
    }
    let nodes = entry.obj().and_then(Obj::tiered_nodes);
    measure(entry) as usize + nodes.map_or(0, |nodes| nodes.cold_bytes(SIZE_SAMPLES))
}
