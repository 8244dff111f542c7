//! Loads a dataset from a file or from a primary.
//!
//! Entries are normally collected in staging databases, which replace the live data atomically when
//! the load is complete. Alternatively, entries can be inserted into the live data one by one.

use super::db::Db;
use super::entry::Entry;
use super::flush::presence;
use super::key::Key;
use super::usage::Usage;
use super::view::{FlushedTables, Keyspace};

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
        let bits = usage.and_then(|usage| usage.to_access_bits(self.now_ms, &self.store.config));
        entry.set_access(bits.unwrap_or_else(|| self.access_clock().initial()));
        entry
    }

    /// Replaces all data with the staging databases. The caller holds the global barrier.
    pub fn commit_staged(&mut self) {
        let now_ms = self.now_ms;
        for shard in 0..self.store.shards.count() {
            let old = self.shard_mut(shard).swap_in_staged();
            for db in 0..self.store.databases() {
                let (current, watchers) = self.shard_mut(shard).db_and_watchers(db);
                watchers.touch_all(db, |key| {
                    let key = Key::new(key);
                    let before = old.get(usize::from(db)).and_then(|db| db.find(&key));
                    (before.is_some(), presence(current, &key, now_ms))
                });
                for key in self.shard(shard).waiters.keys_in_db(db) {
                    self.signal_ready(db, &Key::new(&key));
                }
            }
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

    fn free_databases(&mut self, mut dbs: Vec<Db>) {
        for db in dbs.iter_mut().filter(|db| !db.is_empty()) {
            self.effects.flushed.push(FlushedTables { tables: db.take(), counts_in_stats: false });
        }
    }
}
