//! Active expiry: deletes the expired keys of a shard, in small steps.
//!
//! Keys have no index of expiry times. The store keeps a lower bound of the expiry times for each
//! shard, and each table keeps one for each segment (a group of buckets). A sweep skips the shards
//! and segments in which nothing is due.
use tsubame_config::KeyEvent;

use super::delay::delayed_entries;
use crate::feed::{BATCH_BYTES, ExpiryTurn};
use crate::key::Key;
use crate::keyspace::changes::hook::Change;
use crate::keyspace::layout::db::TableId;
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::tiering::cold_expiries::ColdExpiries;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;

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
/// The most keys that it deletes. A step examines whole segments, in which all keys can be due.
const STEP_KEYS_MAX: usize = 128;

/// The longest time for which a finished sweep of keys waits for that of fields.
const KEYS_WAIT_MS: u64 = 500;

/// The position of active expiry in a shard.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExpireCursor {
    keys: KeyCursor,
    /// When the sweep of keys ended, while it waits for that of fields. A key that it puts back
    /// makes its fields due again, so the two would otherwise never end together.
    keys_ended_ms: u64,
    /// The database whose hash fields have the next turn.
    pub(crate) fields_db: u16,
}

#[derive(Debug, Clone, Copy, Default)]
struct KeyCursor {
    db: u16,
    table: TableId,
    position: u64,
}

/// The result of one step of active expiry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SweepResult {
    /// A full pass over the shard is complete.
    pub finished: bool,
    /// Number of keys deleted, and of hashes that lost fields.
    pub expired: VolatileCounts,
}

/// Numbers of keys with an expiry time, and of hashes with expiring fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VolatileCounts {
    pub keys: usize,
    pub hashes: usize,
}

impl Keyspace<'_> {
    /// Runs one step of active expiry in a latched shard.
    /// Keys whose values must be read first stay, and are added to `cold` while that has room.
    pub fn active_expire_step(&mut self, shard: usize, cold: &mut ColdExpiries) -> SweepResult {
        let hashes = self.sweep_fields_step(shard);
        let (now_ms, ended_ms) = (self.now_ms, self.shard(shard).expire_cursor.keys_ended_ms);
        let (ended_ms, (ended, keys)) = match now_ms.abs_diff(ended_ms) < KEYS_WAIT_MS {
            true => (ended_ms, (true, 0)),
            false => (now_ms, self.sweep_keys_step(shard, cold)),
        };
        self.shard_mut(shard).expire_cursor.keys_ended_ms =
            if ended && hashes > 0 { ended_ms } else { 0 };
        let finished = ended && hashes == 0;
        if finished {
            self.store.set_min_expiry(shard, self.shard(shard).min_expiry().unwrap_or(u64::MAX));
        }
        SweepResult { finished, expired: VolatileCounts { keys, hashes } }
    }

    /// Deletes some expired keys. Returns whether the pass is complete, and the number of keys
    /// deleted.
    fn sweep_keys_step(&mut self, shard: usize, cold: &mut ColdExpiries) -> (bool, usize) {
        let (now_ms, store) = (self.now_ms, self.store);
        let is_importing = |table| store.is_table_importing(shard, table);
        let data = self.shard_mut(shard);
        let Some(start @ KeyCursor { db, table, position }) = next_due_table(data, now_ms) else {
            data.expire_cursor.keys = KeyCursor::default();
            return (true, 0);
        };
        // A change feed limits the step itself, and can put back the same keys again and again.
        let mut room = if store.config.change_feed.is_set() { usize::MAX } else { STEP_KEYS_MAX };
        let mut removed = Vec::new();
        let position = match is_importing(table) {
            true => 0,
            false => {
                let (mut is_delayed, remove) =
                    (delayed_entries(store, db), |entry| removed.push(entry));
                let stays = |entry: &Entry| {
                    let stays = room == 0 || is_delayed(entry);
                    room -= usize::from(!stays);
                    stays
                };
                data.db_mut(db).sweep_expired(table, now_ms, position, STEP_ENTRIES, stays, remove)
            }
        };
        let table = table + usize::from(position == 0);
        data.expire_cursor.keys = KeyCursor { db, table, position };
        let (mut count, lazy) = (0, self.store.config.lazyfree_lazy_expire.get());
        for entry in removed {
            let key = Key::new(entry.key_bytes());
            let turn = self.key_expiry_turn(db, &key);
            if turn == ExpiryTurn::Delayed || self.is_in_other_transaction(key.id()) {
                self.restore_entry(db, entry);
                continue;
            } else if turn == ExpiryTurn::AfterCommit || self.effects.log.feed.len() > BATCH_BYTES {
                // The records of a whole step may not fit, so the next step continues here.
                self.restore_entry(db, entry);
                self.shard_mut(shard).expire_cursor.keys = start;
                continue;
            } else if self.must_load_for_expiry(db, &key, &entry) {
                if cold.is_full() {
                    self.shard_mut(shard).expire_cursor.keys = start;
                }
                cold.add(store, db, &entry);
                self.restore_entry(db, entry);
                continue;
            }
            count += 1;
            self.before_document_write(db, &key, Some(&entry));
            store.record_expired(key.hash, now_ms);
            self.stats.expired_keys.add(1);
            self.with_db(db).record(&key, Change::departure(KeyEvent::Expired, &entry));
            self.propagate_deletion(db, &key, lazy);
            self.effects.log.end_transaction();
            self.free_entry(entry, lazy, "expire-del");
        }
        if room == 0 && count > 0 {
            self.shard_mut(shard).expire_cursor.keys = start;
        }
        (false, count)
    }
}

/// Returns the first position, from the shard's cursor on, in a table that may have expired keys.
fn next_due_table(data: &ShardData, now_ms: u64) -> Option<KeyCursor> {
    let from = data.expire_cursor.keys;
    let mut dbs = data.dbs().iter_from(from.db).filter(|(_, shard_db)| shard_db.expires() > 0);
    dbs.find_map(|(db, shard_db)| {
        let first = if db == from.db { from.table } else { 0 };
        let mut tables = shard_db.tables().iter().enumerate().skip(first);
        let (table, _) =
            tables.find(|(_, it)| it.min_expiry_ms().is_some_and(|at| at <= now_ms))?;
        let position = if (db, table) == (from.db, from.table) { from.position } else { 0 };
        Some(KeyCursor { db, table, position })
    })
}

#[cfg(test)]
mod tests {
    use tsubame_types::hash::Ttl;

    use super::*;
    use crate::keyspace::tests::with_crowded_shard;

    #[test]
    fn keys_that_expire_together_are_deleted_in_small_steps_of_one_pass() {
        with_crowded_shard(|ks, shard| {
            let at = ks.now_ms + 1;
            for n in 0..3000 {
                ks.set_string(&Key::new(format!("{{tag}}:{n}").as_bytes()), b"v", Ttl::At(at));
            }
            assert_eq!(ks.store.due_shards(at - 1).count(), 0);
            assert_eq!(Vec::from_iter(ks.store.due_shards(at)), [shard]);
            ks.now_ms = at + KEYS_WAIT_MS;
            let step = || Some(ks.active_expire_step(shard, &mut ColdExpiries::default()));
            let steps = std::iter::from_fn(step).take_while(|step| !step.finished);
            let counts = Vec::from_iter(steps.map(|step| step.expired.keys));
            assert_eq!(counts.iter().max(), Some(&STEP_KEYS_MAX));
            assert_eq!(counts.iter().sum::<usize>(), 3000);
            assert_eq!(ks.store.due_shards(ks.now_ms).count(), 0);
        });
    }
}
