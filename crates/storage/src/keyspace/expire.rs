//! Active expiry: each worker deletes the expired keys of the shards assigned to it, in small
//! steps.
//!
//! There is no index of expiry times. The store keeps a lower bound of the expiry times for each
//! shard, and each table keeps one for each segment (a group of buckets). A sweep skips the shards
//! and segments in which nothing is due.

use super::events::NotifyClass;
use super::key::Key;
use super::view::Keyspace;

/// How a lookup treats an expired key or hash field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryPolicy {
    /// It is deleted.
    Delete,
    /// It is reported as missing, but only a write deletes it. Used during `CLIENT PAUSE` and in
    /// `import-mode`, for example.
    Hide,
    /// It stays visible until it is deleted explicitly. Used for `CLIENT IMPORT-SOURCE` clients and
    /// when replaying a log, which contains an explicit deletion for every expiry.
    Ignore,
}

impl ExpiryPolicy {
    /// Returns the time, in Unix milliseconds, up to which expiry times count as elapsed.
    #[inline]
    pub fn expiry_cutoff_ms(self, now_ms: u64) -> u64 {
        if self == Self::Ignore { 0 } else { now_ms }
    }
}

/// Number of entries that one step examines.
const STEP_ENTRIES: usize = 400;

/// The result of one step of active expiry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SweepResult {
    /// A full pass over the shard is complete.
    pub finished: bool,
    /// Number of keys deleted, and of hashes that lost fields.
    pub expired: VolatileCounts,
    /// The counts that remain in the shard. Set only if `finished` is `true`.
    pub remaining: VolatileCounts,
}

/// Numbers of keys with an expiry time, and of hashes with expiring fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VolatileCounts {
    pub keys: usize,
    pub hashes: usize,
}

impl std::ops::AddAssign for VolatileCounts {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.hashes += other.hashes;
    }
}

impl Keyspace<'_> {
    /// Runs one step of active expiry in a latched shard.
    pub fn active_expire_step(&mut self, shard: usize) -> SweepResult {
        let hashes = self.sweep_fields_step(shard);
        let (ended, keys) = self.sweep_keys_step(shard);
        let mut result = SweepResult {
            finished: ended && hashes == 0,
            expired: VolatileCounts { keys, hashes },
            remaining: VolatileCounts::default(),
        };
        if result.finished {
            let data = self.shard(shard);
            self.store.set_min_expiry(shard, data.min_expiry().unwrap_or(u64::MAX));
            for db in data.dbs() {
                result.remaining +=
                    VolatileCounts { keys: db.expires(), hashes: db.volatile_hashes() };
            }
        }
        result
    }

    /// Deletes some expired keys. Returns whether the pass is complete, and the number of keys
    /// deleted.
    fn sweep_keys_step(&mut self, shard: usize) -> (bool, usize) {
        let (now_ms, store) = (self.now_ms, self.store);
        let is_importing = |table| store.is_table_importing(shard, table);
        let data = self.shard_mut(shard);
        let (mut db, mut table, mut cursor) = data.expire_cursor;
        while data.dbs().get(db).is_some_and(|shard_db| shard_db.expires() == 0) {
            (db, table, cursor) = (db + 1, 0, 0);
        }
        if db >= data.dbs().len() {
            data.expire_cursor = (0, 0, 0);
            return (true, 0);
        }
        let mut removed = Vec::new();
        let db_index = db as u16;
        let next = match is_importing(table) {
            true => 0,
            false => {
                data.db_mut(db_index).sweep_expired(table, now_ms, cursor, STEP_ENTRIES, |entry| {
                    removed.push(entry);
                })
            }
        };
        if next == 0 {
            table += 1;
            if table >= data.db(db_index).table_count() {
                (db, table) = (db + 1, 0);
            }
        }
        data.expire_cursor = (db, table, next);
        let (mut count, lazy) = (0, self.store.config.lazyfree_lazy_expire.get());
        for entry in removed {
            let key = Key::new(entry.key_bytes());
            if self.is_in_other_transaction(key.id()) {
                self.restore_entry(db_index, entry);
                continue;
            }
            count += 1;
            store.record_expired(key.hash, now_ms);
            self.stats.expired_keys.add(1);
            self.with_db(db_index).changed(&key, NotifyClass::EXPIRED, "expired", 0);
            self.propagate_deletion(db_index, &key, lazy);
            self.effects.log.end_transaction();
            self.free_entry(entry, lazy, "expire-del");
        }
        (false, count)
    }
}
