//! Loads a dataset from a file or from a primary.
//!
//! Entries are normally collected in staging databases, which replace the live data atomically when
//! the load is complete. Alternatively, entries can be inserted into the live data one by one.

use super::flush::presence;
use crate::key::Key;
use crate::keyspace::layout::databases::Databases;
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::view::{FlushedTables, Keyspace};
use crate::object::entry::Entry;
use crate::object::usage::Usage;

/// A key with this name already exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DuplicateKey;

impl Keyspace<'_> {
    /// Adds an entry to the staging databases. `keys_per_table` is a capacity hint.
    pub fn load_staged(
        &mut self,
        key: &Key<'_>,
        entry: Entry,
        usage: Option<Usage>,
        keys_per_table: usize,
    ) -> Result<(), DuplicateKey> {
        let entry = self.with_usage(entry, usage);
        let db = self.db;
        let staged = self.shard_for_key_mut(key).staged_db_mut(db);
        if staged.find(key).is_some() {
            return Err(DuplicateKey);
        }
        staged.reserve(key, keys_per_table);
        // `commit_staged` computes the earliest expiry time when the load is complete.
        let _ = staged.insert(key, entry);
        Ok(())
    }

    /// Adds an entry to the live data. An existing key is overwritten if `replace` is set, and is
    /// an error otherwise.
    pub fn load_in_place(
        &mut self,
        key: &Key<'_>,
        entry: Entry,
        usage: Option<Usage>,
        replace: bool,
    ) -> Result<(), DuplicateKey> {
        if self.exists(key) && !(replace && self.remove_silently(key)) {
            return Err(DuplicateKey);
        }
        let entry = self.with_usage(entry, usage);
        let db = self.db;
        if let Some(at) = self.db_for_key_mut(db, key).insert(key, entry) {
            self.record_expiry(key, at);
        }
        self.signal_modified(key);
        Ok(())
    }

    fn with_usage(&self, mut entry: Entry, usage: Option<Usage>) -> Entry {
        let bits = usage.and_then(|usage| usage.to_access_bits(self.access_clock()));
        entry.set_access(bits.unwrap_or_else(|| self.access_clock().initial()));
        entry
    }

    /// Replaces all data with the staging databases. The caller holds the global barrier.
    pub fn commit_staged(&mut self) {
        let now_ms = self.now_ms;
        for shard in 0..self.store.shards.count() {
            let old = self.shard_mut(shard).swap_in_staged();
            let ShardData { dbs, watchers, .. } = self.shard_mut(shard);
            watchers.touch_all_dbs(|db, key| {
                let key = Key::new(key);
                (old.get(db).find(&key).is_some(), presence(dbs.get(db), &key, now_ms))
            });
            self.wake_all(shard, |_| true);
            let min_expiry = self.shard(shard).min_expiry().unwrap_or(u64::MAX);
            self.store.set_min_expiry(shard, min_expiry);
            self.free_databases(old);
        }
        self.queue_invalidate_all();
    }

    /// Discards the staging databases after an aborted load. The caller holds the global barrier.
    pub fn discard_staged(&mut self) {
        for shard in 0..self.store.shards.count() {
            let staged = self.shard_mut(shard).take_staged();
            self.free_databases(staged);
        }
    }

    fn free_databases(&mut self, mut dbs: Databases) {
        dbs.for_each_mut(|_, db| {
            if !db.is_empty() {
                let tables = db.take();
                self.effects.flushed.push(FlushedTables { tables, counts_in_stats: false });
            }
        });
    }
}
