//! The secondary indexes of a database, and the one place where they learn of changes.
//!
//! | Change | Hook |
//! | --- | --- |
//! | A key is created, replaced, loaded, renamed, moved or restored by a rollback | `on_insert` |
//! | A key is deleted, replaced, expired or evicted, or its slot is dropped | `on_remove` |
//! | A value changes in place, or returns from tiered storage | `on_change` |
//! | A flush | The indexes are replaced by empty ones. |
//! | `SWAPDB`, the rollback of a flush, the end of a load | They move with their [`Db`]. |
//!
//! The type of an entry never changes in place. Command handlers know nothing of this module: a
//! mutable lookup notes an indexed value, and the write hook (`hook.rs`) calls `on_change`.

use super::labels::{LabelIndex, label_version};
use crate::key::{Key, KeyId};
use crate::keyspace::expiry::fields::FieldExpiryIndex;
use crate::keyspace::layout::db::Db;
use crate::keyspace::memory::db_memory::TABLE_BYTES_PER_KEY;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;

#[derive(Default)]
pub(crate) struct DbIndexes {
    pub(crate) field_expiries: FieldExpiryIndex,
    pub(crate) labels: LabelIndex,
}

impl DbIndexes {
    pub(crate) fn is_empty(&self) -> bool {
        self.field_expiries.len() == 0 && self.labels.is_empty()
    }

    /// Returns about the memory that the indexes need for an entry, in bytes.
    pub(crate) fn bytes_for(entry: &Entry) -> usize {
        // An `IndexedKey`, and its item in the order of expiry.
        let for_fields = |_| TABLE_BYTES_PER_KEY + 32;
        entry.min_field_expiry_ms().map_or(0, for_fields) + LabelIndex::bytes_for(entry)
    }

    /// Returns a lower bound of the expiry times of the entry's hash fields.
    #[inline]
    pub(crate) fn on_insert(&mut self, key: &Key<'_>, entry: &Entry) -> Option<u64> {
        self.labels.on_insert(key.hash, entry);
        self.field_expiries.on_insert(key, entry)
    }

    #[inline]
    pub(crate) fn on_remove(&mut self, entry: &Entry) {
        self.field_expiries.on_remove(entry);
        self.labels.on_remove(entry);
    }

    /// The index of field expiries is not affected. It holds lower bounds, which the commands that
    /// set a time record themselves.
    pub(crate) fn on_change(&mut self, hash: u64, entry: &Entry) {
        self.labels.on_insert(hash, entry);
    }
}

/// An indexed value that the running command has borrowed mutably, and not yet reported.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexedWrite {
    db: u16,
    key: KeyId,
    /// Most writes leave this unchanged, and then do not touch the index.
    version: usize,
}

impl IndexedWrite {
    /// Returns `None` if no index depends on the value.
    pub(crate) fn start(db: u16, key: &Key<'_>, entry: &Entry) -> Option<Self> {
        Some(Self { db, key: key.id(), version: label_version(entry)? })
    }

    fn has_changed(self, db: &Db) -> bool {
        let entry = db.find_hash(self.key.slot, self.key.hash);
        entry.and_then(|entry| label_version(&entry)).is_some_and(|it| it != self.version)
    }
}

impl Keyspace<'_> {
    /// Updates the indexes for the values that the running command has borrowed. Returns `true` if
    /// that was necessary.
    #[inline(never)]
    pub(crate) fn index_writes(&mut self) -> bool {
        let mut has_changed = false;
        while let Some(write) = self.effects.indexed_writes.pop() {
            let shard = self.store.shards.of_slot(write.key.slot);
            if self.is_slot_latched(write.key.slot)
                && write.has_changed(self.shard(shard).db(write.db))
            {
                self.shard_mut(shard).db_mut(write.db).index_change(write.key);
                has_changed = true;
            }
        }
        has_changed
    }
}
