//! Emptying and exchanging whole databases. The gate is closed: every shard is held.

use super::db::Db;
use super::key::{Key, key_slot};
use super::view::{Flushed, Keyspace};
use super::watch::Presence;
use crate::oplog::Changed;
use crate::shard::SLOTS;
use crate::types::table::Table;

/// A slot with more keys than this is dropped in steps of so many buckets.
const DROP_AT_ONCE_MAX: usize = 256;
const DROP_STEP_BUCKETS: usize = 8;

impl Keyspace<'_> {
    /// Empties a database, where each key counts as a change. The tables go to `effects.flushed`; of
    /// keys that are freed later statistics are told if this is what was asked for.
    pub fn flush(&mut self, db: u16, is_async: bool) {
        let mut removed = 0;
        for shard in 0..self.store.shards.count() {
            let data = self.shard_mut(shard);
            let (part, watchers) = data.db_and_watchers(db);
            watchers.touch_all(db, |key| (part.find(&Key::new(key)).is_some(), Presence::Absent));
            let part = data.db_mut(db);
            if !part.is_empty() {
                removed += part.len();
                let tables = part.take();
                self.effects.flushed.push(Flushed { tables, is_told: is_async });
            }
            self.wake_all(shard, db);
        }
        self.stats.dirty.add(removed as u64);
        // Even if there was nothing: whoever reads the log may have something there.
        self.effects.log.note_change();
        self.effects.log.note_key(Changed::Everything);
        self.note_all_stale();
    }

    /// Drops the keys of a slot that another node serves now. Its shard is held.
    pub fn drop_slot(&mut self, slot: u16) {
        let shard = self.store.shards.of_slot(slot);
        self.note_slot_lost(slot);
        for db in 0..self.store.databases() {
            if self.shard(shard).db(db).slot_table(slot).is_none_or(Table::is_empty) {
                continue;
            }
            tracing::info!("Deleting keys in dirty slot {slot} of database {db}");
            let is_logged = self.is_logged();
            let data = self.shard_mut(shard);
            let (part, watchers) = data.db_and_watchers(db);
            watchers.touch_all(db, |key| {
                let key = Key::new(key);
                let was_there = key.slot == slot && part.find(&key).is_some();
                (was_there, if was_there { Presence::Absent } else { presence(part, &key, 0) })
            });
            let names: Vec<Vec<u8>> = match part.slot_table(slot).filter(|_| is_logged) {
                Some(table) => table.iter().map(|entry| entry.key_bytes().to_vec()).collect(),
                None => Vec::new(),
            };
            if let Some(tables) = data.db_mut(db).take_slot(slot) {
                self.effects.flushed.push(Flushed { tables, is_told: true });
            }
            for name in names {
                self.effects.log.compose(db, |words| words.word("UNLINK").word(&name));
                self.effects.log.end_unit();
            }
        }
    }

    /// Drops a few keys of a slot that another node serves now. Returns `false` once the rest is
    /// small enough for [`Self::drop_slot`]. `cursor` keeps the position between calls.
    pub fn shrink_slot(&mut self, slot: u16, cursor: &mut u64) -> bool {
        let dbs = self.shard(self.store.shards.of_slot(slot)).dbs();
        let mut tables = (0..).zip(dbs).filter_map(|(db, part)| Some((db, part.slot_table(slot)?)));
        let Some((db, table)) = tables.find(|(_, table)| table.len() > DROP_AT_ONCE_MAX) else {
            return false;
        };
        let mut names: Vec<Box<[u8]>> = Vec::new();
        for _ in 0..DROP_STEP_BUCKETS {
            *cursor = table.scan(*cursor, |entry| names.push(entry.key_bytes().into()));
        }
        for name in &names {
            self.nested(db).unlink_quietly(&Key::new(name));
            self.effects.log.end_unit();
        }
        true
    }

    /// Deletes the keys of the slots for which `is_deleted` holds, without keyspace events.
    pub fn delete_slots(&mut self, is_deleted: impl Fn(u16) -> bool) {
        let len = |ks: &Self| (0..ks.store.databases()).map(|db| ks.db_len(db)).sum::<usize>();
        let before = len(self);
        if self.store.is_per_slot() && !self.is_logged() {
            let slots = (0..SLOTS as u16).filter(|slot| is_deleted(*slot));
            slots.for_each(|slot| self.drop_slot(slot));
        } else {
            for shard in 0..self.store.shards.count() {
                for db in 0..self.shard(shard).dbs().len() as u16 {
                    let entries = self.shard(shard).db(db).tables().iter().flat_map(Table::iter);
                    let names: Vec<Box<[u8]>> = entries
                        .filter(|entry| is_deleted(key_slot(entry.key_bytes())))
                        .map(|entry| entry.key_bytes().into())
                        .collect();
                    names.iter().for_each(|name| self.nested(db).unlink_quietly(&Key::new(name)));
                }
            }
        }
        self.stats.dirty.add((before - len(self)) as u64);
    }

    /// Removes a key of a lost slot. It is logged as UNLINK, which every kind of replica knows.
    fn unlink_quietly(&mut self, key: &Key<'_>) {
        if self.clear(key) {
            self.tell_followers(key);
            self.log_removal(self.db, key, true);
        }
    }

    /// Exchanges two databases: one change, even if they are the same. Clients that wait or watch keep
    /// their database's number.
    pub fn swap_dbs(&mut self, a: u16, b: u16) {
        self.count_changes(1);
        if a == b {
            return;
        }
        self.effects.log.note_key(Changed::Everything);
        let now_ms = self.now_ms;
        for shard in 0..self.store.shards.count() {
            let data = self.shard_mut(shard);
            data.swap(a, b);
            for (db, other) in [(a, b), (b, a)] {
                let (now, before, watchers) = data.dbs_and_watchers(db, other);
                watchers.touch_all(db, |key| {
                    let key = Key::new(key);
                    (before.find(&key).is_some(), presence(now, &key, now_ms))
                });
            }
            self.wake_all(shard, a);
            self.wake_all(shard, b);
        }
        // In Valkey and Redis nobody is told, and caches go on with what the other database holds now.
        self.note_all_stale();
    }

    /// Looks after those who wait for keys of a shard's part of a database.
    fn wake_all(&mut self, shard: usize, db: u16) {
        for key in self.shard(shard).waiters.keys_of(db) {
            self.signal_ready(db, &Key::new(&key));
        }
    }

    /// How many keys of a database in a shard are shown to nobody.
    pub fn hidden_len(&self, shard: usize, db: u16) -> usize {
        let data = self.shard(shard).db(db);
        let tables = self.store.hidden_slots(shard).filter_map(|slot| data.slot_table(slot));
        tables.map(Table::len).sum()
    }

    /// Keys of a database over all shards.
    pub fn db_len(&self, db: u16) -> usize {
        (0..self.store.shards.count()).map(|shard| self.shard(shard).db(db).len()).sum()
    }

    /// As [`Keyspace::db_len`], without keys that are shown to nobody.
    pub fn shown_len(&self, db: u16) -> usize {
        if !self.store.hides_any() {
            return self.db_len(db);
        }
        let hidden = |shard| self.hidden_len(shard, db);
        self.db_len(db) - (0..self.store.shards.count()).map(hidden).sum::<usize>()
    }

    /// Keys with a deadline over all shards.
    pub fn db_expires(&self, db: u16) -> usize {
        (0..self.store.shards.count()).map(|shard| self.shard(shard).db(db).expires()).sum()
    }
}

pub(super) fn presence(db: &Db, key: &Key<'_>, now_ms: u64) -> Presence {
    match db.find(key).map(|entry| entry.deadline()) {
        None => Presence::Absent,
        Some(Some(at)) if at <= now_ms => Presence::Expired,
        Some(_) => Presence::Live,
    }
}
