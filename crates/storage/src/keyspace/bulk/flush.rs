//! Flushes and swaps whole databases, and drops slots. Operations on whole databases require the
//! global barrier.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use smallvec::SmallVec;
use tsubame_base::shard::{SLOTS, ShardSet};
use tsubame_base::sys::monotonic_ms;
use tsubame_types::table::Table;

use crate::extension::LogExtension;
use crate::key::{Key, key_slot};
use crate::keyspace::changes::documents::{DatabaseReset, SEARCH_DB};
use crate::keyspace::changes::watch::Presence;
use crate::keyspace::layout::db::Db;
use crate::keyspace::layout::shard_data::ShardData;
use crate::keyspace::layout::totals::DB_CLASSES;
use crate::keyspace::view::{FlushedTables, Keyspace};
use crate::oplog::ChangeScope;

/// A slot with more keys than this is dropped incrementally, `DROP_STEP_BUCKETS` buckets at a time.
const DROP_SLOT_KEYS_MAX: usize = 256;
const DROP_STEP_BUCKETS: usize = 8;

impl Keyspace<'_> {
    /// Empties a database and adds its key count to the dirty counter. The tables are freed after
    /// the commit. They appear in the lazy-free statistics only if `is_async` is set.
    pub fn flush(&mut self, db: u16, is_async: bool) {
        self.flush_range(db..=db, is_async);
    }

    /// Like [`Keyspace::flush`], for all databases.
    pub fn flush_all(&mut self, is_async: bool) {
        self.flush_range(0..=u16::MAX, is_async);
        // Dictionaries and their samples contain user data.
        self.store.compaction.dictionaries.clear();
    }

    fn flush_range(&mut self, range: RangeInclusive<u16>, is_async: bool) {
        if range.contains(&SEARCH_DB) {
            self.record_database_reset(DatabaseReset::Flushed);
        }
        let (mut removed, mut shards) = (0, ShardSet::EMPTY);
        let classes = range.clone().take(DB_CLASSES.into());
        classes.clone().for_each(|db| shards.insert_all(&self.occupied_shards(db)));
        for shard in shards.iter() {
            let ShardData { dbs, watchers, .. } = self.shard_mut(shard);
            watchers.touch_all_dbs(|db, key| {
                let existed = range.contains(&db) && dbs.get(db).find(&Key::new(key)).is_some();
                (existed, Presence::Absent)
            });
            let in_range = dbs.iter_from(*range.start()).take_while(|(db, _)| range.contains(db));
            let populated: SmallVec<[u16; 4]> =
                in_range.filter(|(_, shard_db)| !shard_db.is_empty()).map(|(db, _)| db).collect();
            for db in populated {
                self.shard_mut(shard).ghosts = None;
                removed += self.shard(shard).db(db).len();
                if self.effects.undo.is_active() {
                    let contents = self.shard_mut(shard).dbs.detach(db);
                    self.effects.undo.save_flushed(db, shard, contents, is_async);
                } else {
                    let tables = self.shard_mut(shard).db_mut(db).take();
                    self.effects.flushed.push(FlushedTables { tables, counts_in_stats: is_async });
                }
            }
            self.shard_mut(shard).dbs.free_unused();
            classes.clone().for_each(|db| self.forget_if_empty(shard, db));
            self.wake_all(shard, |db| range.contains(&db));
        }
        self.stats.dirty.add(removed as u64);
        // Propagate even if the database was empty, because a replica may still have keys in it.
        self.effects.log.mark_dirty();
        self.effects.log.record_key(ChangeScope::Everything);
        self.queue_invalidate_all();
    }

    /// Drops the keys of a slot that another node now serves. Its shard must be latched.
    pub fn drop_slot(&mut self, slot: u16) {
        debug_assert!(!self.effects.undo.is_active(), "a slot drop cannot be rolled back");
        let shard = self.store.shards.of_slot(slot);
        self.invalidate_slot(slot);
        self.record_documents_of_slot(slot);
        for db in self.shard(shard).dbs().numbers_where(|db| db.slot_len(slot) > 0) {
            log_slot_drop(slot, db);
            let is_logged = self.is_logged();
            let data = self.shard_mut(shard);
            let (shard_db, watchers) = data.db_and_watchers(db);
            watchers.touch_all(db, |key| {
                let key = Key::new(key);
                let existed = key.slot == slot && shard_db.find(&key).is_some();
                (existed, if existed { Presence::Absent } else { presence(shard_db, &key, 0) })
            });
            let names: Vec<Vec<u8>> = match shard_db.slot_table(slot).filter(|_| is_logged) {
                Some(table) => table.iter().map(|entry| entry.key_bytes().to_vec()).collect(),
                None => Vec::new(),
            };
            if let Some(tables) = data.db_mut(db).take_slot(slot) {
                self.effects.flushed.push(FlushedTables { tables, counts_in_stats: true });
            }
            self.propagate_slot_drop(db, slot);
            self.effects.log.end_transaction();
            for name in names {
                self.effects.log.push_with(db, |command| command.arg("UNLINK").arg(&name));
                self.effects.log.end_transaction();
            }
        }
    }

    /// Drops a few keys of a slot that another node now serves. Returns `false` once the slot is
    /// small enough for [`Self::drop_slot`]. `cursor` keeps the position between calls.
    pub fn shrink_slot(&mut self, slot: u16, cursor: &mut u64) -> bool {
        let dbs = self.shard(self.store.shards.of_slot(slot)).dbs();
        let large = dbs.iter().find(|(_, db)| db.slot_len(slot) > DROP_SLOT_KEYS_MAX);
        let Some((db, shard_db)) = large else { return false };
        let Some(table) = shard_db.slot_table(slot) else { return false };
        let mut names: Vec<Box<[u8]>> = Vec::new();
        for _ in 0..DROP_STEP_BUCKETS {
            *cursor = table.scan(*cursor, |entry| names.push(entry.key_bytes().into()));
        }
        // Repeated in every step, for a replica that starts from a snapshot between two steps.
        self.propagate_slot_drop(db, slot);
        self.effects.log.end_transaction();
        for name in &names {
            self.with_db(db).unlink_without_event(&Key::new(name));
            self.effects.log.end_transaction();
        }
        true
    }

    /// Like [`Self::drop_slot`], for a slot that the log announces as dropped.
    pub fn replay_slot_drop(&mut self, slot: u16) {
        if !self.is_slot_empty(slot) {
            self.store.replayed_drops.insert(slot);
        }
        self.drop_slot(slot);
    }

    /// Logs the drop of a slot if it is empty. After a failover during an earlier drop, a replica
    /// or an AOF can still have keys of it. Its shard must be latched.
    pub fn propagate_empty_slot(&mut self, slot: u16) {
        if self.is_slot_empty(slot) {
            self.propagate_slot_drop(0, slot);
        }
    }

    fn is_slot_empty(&self, slot: u16) -> bool {
        self.shard(self.store.shards.of_slot(slot)).dbs().values().all(|db| db.slot_len(slot) == 0)
    }

    fn propagate_slot_drop(&mut self, db: u16, slot: u16) {
        if self.is_logged() {
            self.effects.log.push_extension(
                db,
                LogExtension::DropSlot,
                slot.to_string().as_bytes(),
            );
        }
    }

    /// Deletes the keys of the slots for which `is_deleted` returns `true`, without keyspace
    /// events.
    pub fn delete_slots(&mut self, is_deleted: impl Fn(u16) -> bool) {
        let before = self.total_len();
        if self.store.is_per_slot() && !self.is_logged() {
            let slots = (0..SLOTS as u16).filter(|slot| is_deleted(*slot));
            slots.for_each(|slot| self.drop_slot(slot));
        } else {
            for shard in 0..self.store.shards.count() {
                for db in self.shard(shard).dbs().numbers_where(|db| !db.is_empty()) {
                    let entries = self.shard(shard).db(db).tables().iter().flat_map(Table::iter);
                    let names: Vec<Box<[u8]>> = entries
                        .filter(|entry| is_deleted(key_slot(entry.key_bytes())))
                        .map(|entry| entry.key_bytes().into())
                        .collect();
                    names
                        .iter()
                        .for_each(|name| self.with_db(db).unlink_without_event(&Key::new(name)));
                }
            }
        }
        self.stats.dirty.add((before - self.total_len()) as u64);
    }

    /// Removes a key of a slot that this node no longer owns. It is propagated as `UNLINK`, which
    /// every kind of replica supports.
    fn unlink_without_event(&mut self, key: &Key<'_>) {
        if self.remove_silently(key) {
            self.invalidate_key(key);
            self.propagate_deletion(self.db, key, true);
        }
    }

    /// Swaps two databases. This counts as one change, even if `a == b`. Blocked and watching
    /// clients keep their database number.
    pub fn swap_dbs(&mut self, a: u16, b: u16) {
        self.add_dirty(1);
        if a == b {
            return;
        }
        self.effects.log.record_key(ChangeScope::Everything);
        if a == SEARCH_DB || b == SEARCH_DB {
            self.record_database_reset(DatabaseReset::Swapped);
        }
        if self.effects.undo.is_active() {
            self.effects.undo.save_swap(a, b);
        }
        let (now_ms, mut shards) = (self.now_ms, self.occupied_shards(a));
        shards.insert_all(&self.occupied_shards(b));
        for shard in shards.iter() {
            let data = self.shard_mut(shard);
            data.swap(a, b);
            for (db, other) in [(a, b), (b, a)] {
                let (now, before) = (data.dbs.get(db), data.dbs.get(other));
                data.watchers.touch_all(db, |key| {
                    let key = Key::new(key);
                    (before.find(&key).is_some(), presence(now, &key, now_ms))
                });
            }
            self.wake_all(shard, |db| db == a);
            self.wake_all(shard, |db| db == b);
        }
        // Valkey and Redis send no invalidation here, which leaves client-side caches stale.
        self.queue_invalidate_all();
    }

    /// Signals all clients that are blocked on keys of the selected databases in one shard.
    pub(crate) fn wake_all(&mut self, shard: usize, is_selected: impl Fn(u16) -> bool) {
        for (db, key) in self.shard(shard).waiters.keys_in_dbs(is_selected) {
            self.signal_ready(db, &Key::new(&key));
        }
    }

    /// Returns the number of keys of `db` in one shard that belong to hidden slots, which are being
    /// imported or are pending deletion.
    pub fn hidden_len(&self, shard: usize, db: u16) -> usize {
        if !self.store.has_hidden_slots() {
            return 0;
        }
        let data = self.shard(shard).db(db);
        let tables = self.store.hidden_slots(shard).filter_map(|slot| data.slot_table(slot));
        tables.map(Table::len).sum()
    }

    /// Returns the number of keys in all databases and shards.
    pub fn total_len(&self) -> usize {
        let shards = (0..self.store.shards.count()).map(|shard| self.shard(shard));
        shards.flat_map(|shard| shard.dbs().values()).map(Db::len).sum()
    }

    /// Returns the number of keys in a database, over all shards.
    pub fn db_len(&self, db: u16) -> usize {
        self.occupied_shards(db).iter().map(|shard| self.shard(shard).db(db).len()).sum()
    }

    /// Like [`Keyspace::db_len`], but excludes the keys of hidden slots.
    pub fn visible_len(&self, db: u16) -> usize {
        let len = match self.effects.locks.covers_keyspace {
            // No other transaction has uncommitted changes.
            true => self.store.totals.get_with_own_changes(db, false),
            false => self.db_len(db),
        };
        if !self.store.has_hidden_slots() {
            return len;
        }
        let hidden = |shard| self.hidden_len(shard, db);
        len - (0..self.store.shards.count()).map(hidden).sum::<usize>()
    }

    /// Returns the number of keys with an expiry time in a database, over all shards.
    pub fn db_expires(&self, db: u16) -> usize {
        self.occupied_shards(db).iter().map(|shard| self.shard(shard).db(db).expires()).sum()
    }
}

pub(crate) fn presence(db: &Db, key: &Key<'_>, now_ms: u64) -> Presence {
    match db.find(key).map(|entry| entry.expires_at_ms()) {
        None => Presence::Absent,
        Some(Some(at)) if at <= now_ms => Presence::Expired,
        Some(_) => Presence::Live,
    }
}

/// A migration drops thousands of slots, so only one in each interval is logged by default.
fn log_slot_drop(slot: u16, db: u16) {
    const INTERVAL_MS: u64 = 60_000;
    static NEXT_NOTICE_MS: AtomicU64 = AtomicU64::new(0);
    let now_ms = monotonic_ms();
    let advance = |next_ms| (now_ms >= next_ms).then_some(now_ms + INTERVAL_MS);
    if NEXT_NOTICE_MS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance).is_ok() {
        tracing::info!(
            "Deleting keys in dirty slot {slot} of database {db}. This is logged once a minute"
        );
    } else {
        tracing::debug!("Deleting keys in dirty slot {slot} of database {db}");
    }
}
