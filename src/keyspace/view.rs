//! The keyspace as a running command sees it: the shards its thread holds, one database, one time.
#![expect(unsafe_code, reason = "borrows that the borrow checker cannot follow, in two lookups")]

use std::cell::Cell;
use std::ops::Range;
use std::time::Instant;

use super::access::Access;
use super::db::Db;
use super::entry::{Entry, KeyRef, obj_of};
use super::events::{Event, NotifyClass};
use super::expire::Expired;
use super::key::{Key, KeyHint};
use super::obj::{Obj, ObjType, Typed, WrongType};
use super::shard_data::ShardData;
use super::store::Store;
use super::undo::Undo;
use super::usage::Usage;
use super::walk::Emptied;
use crate::oplog::Record;
use crate::shard::{Held, ShardSet};
use crate::stats::CoreStats;
use crate::sys::{RoomCheck, unix_us};
use crate::types::SharedBytes;
use crate::types::table::RefMut;

/// A key that may now serve somebody who waits for it.
#[derive(Debug)]
pub struct ReadyKey {
    pub db: u16,
    pub key: Box<[u8]>,
}

/// Tables with all their entries, which the lazy-free thread frees.
#[derive(Debug)]
pub struct Flushed {
    pub tables: Emptied,
    /// Whether the statistics of lazy freeing tell of them.
    pub is_told: bool,
}

/// What a command leaves to be done after it, still under its locks or once they are released.
///
/// One per core; the vectors keep their room from command to command.
#[derive(Debug, Default)]
pub struct Effects {
    /// Keys to serve waiters from, in the order in which they were changed.
    pub ready: Vec<ReadyKey>,
    /// What others are to hear of, in the order in which it happened.
    pub events: Vec<Event>,
    /// Entries that were taken out; they are freed outside of the locks.
    pub garbage: Vec<Entry>,
    pub flushed: Vec<Flushed>,
    /// What took a millisecond or more, for LATENCY to tell of: the event, and milliseconds.
    pub delays: Vec<(&'static str, u64)>,
    /// What takes the changes of the running script back.
    pub undo: Undo,
    /// What the log is to be told.
    pub log: Record,
    /// The shards without which the command could not go on: it has to run again with them.
    pub lack: Option<Box<ShardSet>>,
}

impl Effects {
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
            && self.events.is_empty()
            && self.garbage.is_empty()
            && self.flushed.is_empty()
            && self.delays.is_empty()
            && self.log.is_empty()
    }

    /// Looks at the room that all vectors have.
    pub fn check_room(&mut self, check: &mut RoomCheck) {
        let Self { ready, events, garbage, flushed, delays, undo, log, lack: _ } = self;
        check.look(ready);
        check.look(events);
        check.look(garbage);
        check.look(flushed);
        check.look(delays);
        undo.check_room(check);
        log.check_room(check);
    }
}

/// The view. Keys that are asked for must lie in shards that are held.
pub struct Keyspace<'a> {
    pub store: &'a Store,
    pub effects: &'a mut Effects,
    pub stats: &'a CoreStats,
    held: &'a mut Held,
    /// The client's database.
    pub db: u16,
    /// The time at which the command, transaction or script happens, in Unix milliseconds.
    pub now_ms: u64,
    pub expired: Expired,
    /// In a transaction or script: the time that all its commands are told, once one has asked.
    pub unit_us: Option<&'a mut u64>,
    /// A script calls: strings that it sets stay text, also if they are numbers, as in Valkey.
    pub is_script: bool,
    /// CLIENT NO-TOUCH: lookups leave the LRU and LFU bits alone.
    pub no_touch: bool,
    /// Who changes keys, by the client's id: 0 for nobody, or for one to whom it makes no difference.
    pub author: u64,
    /// What a long request lies in, for its values to share.
    pub request: Option<&'a SharedBytes>,
    /// The keys of the command, whose bytes stay where they are while the view lives, and which of
    /// them is probably asked for next.
    hints: &'a [KeyHint],
    next_hint: Cell<usize>,
}

impl<'a> Keyspace<'a> {
    pub fn new(
        store: &'a Store,
        held: &'a mut Held,
        effects: &'a mut Effects,
        stats: &'a CoreStats,
        db: u16,
        now_ms: u64,
    ) -> Self {
        Self {
            store,
            effects,
            stats,
            held,
            db,
            now_ms,
            unit_us: None,
            is_script: false,
            expired: Expired::Goes,
            no_touch: false,
            author: 0,
            request: None,
            hints: &[],
            next_hint: Cell::new(0),
        }
    }

    /// A second view of the same shards, for another database.
    pub fn nested(&mut self, db: u16) -> Keyspace<'_> {
        Keyspace {
            store: self.store,
            effects: self.effects,
            stats: self.stats,
            held: self.held,
            db,
            now_ms: self.now_ms,
            unit_us: self.unit_us.as_deref_mut(),
            is_script: self.is_script,
            expired: self.expired,
            no_touch: self.no_touch,
            author: self.author,
            request: self.request,
            hints: &[],
            next_hint: Cell::new(0),
        }
    }

    /// Tells what is known of the command's keys.
    #[inline]
    pub fn expect_keys(&mut self, hints: &'a [KeyHint]) {
        self.hints = hints;
    }

    /// A key, with its hash and slot.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        for at in [self.next_hint.get(), 0] {
            if let Some(key) = self.hints.get(at).and_then(|hint| hint.fits(bytes)) {
                self.next_hint.set(at + 1);
                return key;
            }
        }
        Key::new(bytes)
    }

    /// The time in Unix microseconds, which stands still in a transaction or script.
    pub fn now_us(&mut self) -> u64 {
        match &mut self.unit_us {
            None => unix_us(),
            Some(time) => {
                if **time == 0 {
                    **time = unix_us();
                }
                **time
            }
        }
    }

    /// Takes the shards of further keys, without waiting for any. `false`: one is busy, and the command has
    /// to run again with all of them.
    pub fn reach(&mut self, names: impl FnOnce(&mut dyn FnMut(&[u8]))) -> bool {
        let (shards, leaving) = (&self.store.shards, &self.store.leaving);
        if self.held.holds_all() && !leaving.is_lent() {
            return true;
        }
        let (mut wanted, mut hashes) = (ShardSet::EMPTY, Vec::new());
        names(&mut |name| {
            let key = Key::new(name);
            wanted.insert(shards.of_slot(key.slot));
            hashes.push(key.hash);
        });
        let is_taken = wanted.iter().all(|shard| shards.spin_lock(self.held, shard))
            && !(leaving.is_lent() && hashes.iter().any(|hash| leaving.has(*hash)));
        if !is_taken {
            self.stats.lock_contended.add(1);
            wanted.insert_all(&self.held.locked());
            self.effects.lack = Some(Box::new(wanted));
        }
        is_taken
    }

    /// Whether the shard of the key is held.
    pub fn holds(&self, key: &Key<'_>) -> bool {
        self.held.contains(self.store.shards.of_slot(key.slot))
    }

    pub fn shard(&self, index: usize) -> &ShardData {
        self.store.shards.data(self.held, index)
    }

    pub fn shard_mut(&mut self, index: usize) -> &mut ShardData {
        self.store.shards.data_mut(self.held, index)
    }

    pub fn shard_of_mut(&mut self, key: &Key<'_>) -> &mut ShardData {
        let index = self.store.shards.of_slot(key.slot);
        self.shard_mut(index)
    }

    /// The part of a database that lies in the key's shard.
    pub fn db_of_mut(&mut self, db: u16, key: &Key<'_>) -> &mut Db {
        self.shard_of_mut(key).db_mut(db)
    }

    fn db_of(&self, db: u16, key: &Key<'_>) -> &Db {
        self.shard(self.store.shards.of_slot(key.slot)).db(db)
    }

    /// What has a deadline up to this is not there, in Unix milliseconds.
    #[inline]
    pub fn horizon_ms(&self) -> u64 {
        self.expired.horizon_ms(self.now_ms)
    }

    /// Finds a key that has not expired; one that has is removed on the way, but not by who merely reads
    /// where such keys stay.
    #[inline]
    fn live(&mut self, key: &Key<'_>, is_reader: bool) -> Option<KeyRef<'_>> {
        let (db, now_ms, expired) = (self.db, self.now_ms, self.expired);
        let found = KeyRef::from(self.db_of_mut(db, key).find(key)?);
        if found.deadline().is_none_or(|at| at > now_ms || expired == Expired::Shows) {
            // SAFETY: rebound to the borrow of `self`, which the found entry's table is reached
            // through; the early return is what the borrow checker cannot see.
            return Some(unsafe { found.unbound() });
        }
        if !is_reader || expired == Expired::Goes {
            self.expire(db, key, 0);
        }
        None
    }

    /// As [`Keyspace::live`], to be changed.
    #[inline]
    fn live_mut(&mut self, key: &Key<'_>) -> Option<RefMut<'_, Entry>> {
        let (db, now_ms, expired) = (self.db, self.now_ms, self.expired);
        if self.effects.undo.is_on() {
            self.save_value(db, key);
        }
        let found = self.db_of_mut(db, key).find_mut(key)?;
        if found.deadline().is_none_or(|at| at > now_ms || expired == Expired::Shows) {
            // SAFETY: rebound to the borrow of `self`, as in `live`.
            return Some(unsafe { found.unbound() });
        }
        drop(found);
        self.expire(db, key, 0);
        None
    }

    /// Removes a key whose time has come, be it that `author` has brought it about.
    fn expire(&mut self, db: u16, key: &Key<'_>, author: u64) {
        let Some(entry) = self.db_of_mut(db, key).remove(key) else { return };
        let lazily = self.store.config.lazyfree_lazy_expire.get();
        if let Some(entry) = self.retire(db, key, entry) {
            self.discard(entry, lazily, "expire-del");
        }
        self.stats.expired_keys.add(1);
        let mut ks = self.nested(db);
        ks.author = author;
        ks.changed(key, NotifyClass::EXPIRED, "expired", 0);
        self.log_removal(db, key, lazily);
    }

    /// Takes leave of an entry that was taken out: answers it unless it may have to go back.
    #[inline]
    pub(super) fn retire(&mut self, db: u16, key: &Key<'_>, entry: Entry) -> Option<Entry> {
        if self.effects.undo.is_on() { self.save_removed(db, key, entry) } else { Some(entry) }
    }

    /// Frees what was removed: `lazily` once the locks are released, else now, and LATENCY is told
    /// of the `event` if that takes long.
    pub(super) fn discard(&mut self, entry: Entry, lazily: bool, event: &'static str) {
        if lazily {
            self.effects.garbage.push(entry);
            return;
        }
        let begin = Instant::now();
        drop(entry);
        let millis = begin.elapsed().as_millis() as u64;
        if millis > 0 {
            self.effects.delays.push((event, millis));
        }
    }

    /// Whether what gets this deadline is to go at once; in `import-mode`, and where what has expired is
    /// there, it keeps it and stays.
    pub fn is_past(&self, deadline: u64) -> bool {
        deadline <= self.now_ms
            && self.expired != Expired::Shows
            && !self.store.config.import_mode.get()
    }

    /// Removes a key that a command gave a deadline in the past, as if it had come meanwhile; but that
    /// counts as a change.
    pub fn expire_at_once(&mut self, key: &Key<'_>) {
        if self.exists(key) {
            self.expire(self.db, key, self.author);
            self.count_changes(1);
            self.effects.log.note_told();
        }
    }

    /// Looks a key up to read it: expiry, hit and miss counts, access time.
    #[inline]
    pub fn read_entry(&mut self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        self.look_up(key, true, true)
    }

    /// As [`Keyspace::read_entry`] by commands that ask about a key, not for its value: to be asked
    /// about is no use. OBJECT, which is for looking at the server itself, tells nobody of a miss.
    pub fn inspect(&mut self, key: &Key<'_>, notify: bool) -> Option<KeyRef<'_>> {
        self.look_up(key, false, notify)
    }

    #[inline]
    fn look_up(&mut self, key: &Key<'_>, touch: bool, notify: bool) -> Option<KeyRef<'_>> {
        let (access, stats) = (self.access_now(), self.stats);
        // SAFETY: rebound to the borrow of `self`, as in `live`; the branch for a missing key is
        // what the borrow checker cannot see.
        let found = self.live(key, true).map(|found| unsafe { found.unbound() });
        let Some(found) = found else {
            stats.keyspace_misses.add(1);
            if notify {
                self.notify(NotifyClass::KEY_MISS, "keymiss", key);
            }
            return None;
        };
        stats.keyspace_hits.add(1);
        if touch {
            let old = found.access();
            let new = access.used(old);
            // A clean line stays clean when the second has not changed.
            if new != old {
                // SAFETY: `self` is borrowed mutably, so nobody else looks at the entry.
                unsafe { found.set_access(new) };
            }
        }
        Some(found)
    }

    /// Looks a key up on the way to changing it: without traces, but for the removal of an expired one.
    pub fn peek(&mut self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        self.live(key, false)
    }

    /// As [`Keyspace::peek`], but counts as an access. For write commands that may not reach the
    /// value, such as EXPIRE or a SET whose condition fails.
    pub fn touch(&mut self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        let access = self.access_now();
        let found = self.live(key, false)?;
        // SAFETY: `self` is borrowed mutably, so no other code reads the entry.
        unsafe { found.set_access(access.used(found.access())) };
        Some(found)
    }

    /// Runs `f` without counting its lookups: for keys that the command has already accessed.
    #[inline]
    pub fn untouched<R>(&mut self, f: impl FnOnce(&mut Self) -> R) -> R {
        let before = std::mem::replace(&mut self.no_touch, true);
        let result = f(self);
        self.no_touch = before;
        result
    }

    /// Records the time of a modification, if the policy evicts by it.
    #[inline]
    pub(super) fn note_modified(&mut self, key: &Key<'_>) {
        if self.store.config.maxmemory_policy.get().is_lrm() {
            self.reset_access(key);
        }
    }

    /// Gives a key the access bits of a new key.
    #[inline(never)]
    fn reset_access(&mut self, key: &Key<'_>) {
        let (db, initial) = (self.db, self.access_now().initial());
        if let Some(mut entry) = self.db_of_mut(db, key).find_mut(key) {
            entry.set_access(initial);
        }
    }

    /// As [`Keyspace::peek`] without changing anything: an expired key is merely not there. For
    /// commands that look at several keys at once, after [`Keyspace::expire_all`].
    pub fn glance(&self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        let found = KeyRef::from(self.db_of(self.db, key).find(key)?);
        found.deadline().is_none_or(|at| at > self.horizon_ms()).then_some(found)
    }

    /// Removes those of the keys that have expired, counting each as read, up to the first that holds
    /// none of the types that are asked for: that is an error, and the others are not looked at.
    pub fn expire_all<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k Key<'k>>,
        types: &[ObjType],
    ) {
        for key in keys {
            if self.read_entry(key).is_some_and(|found| !types.contains(&found.kind())) {
                break;
            }
        }
    }

    /// A value of type `T`, to be read.
    pub fn read<T: Typed>(&mut self, key: &Key<'_>) -> Result<Option<&T>, WrongType> {
        self.read_entry(key).map(KeyRef::typed).transpose()
    }

    /// A value of type `T`, to be changed.
    pub fn write<T: Typed>(&mut self, key: &Key<'_>) -> Result<Option<&mut T>, WrongType> {
        self.write_with(self.access_now(), key)
    }

    /// As [`Keyspace::write`] for a key that the command has already accessed.
    pub fn rewrite<T: Typed>(&mut self, key: &Key<'_>) -> Result<Option<&mut T>, WrongType> {
        self.write_with(self.access_now().with_no_touch(true), key)
    }

    #[inline]
    fn write_with<T: Typed>(
        &mut self,
        access: Access,
        key: &Key<'_>,
    ) -> Result<Option<&mut T>, WrongType> {
        let Some(mut entry) = self.live_mut(key) else { return Ok(None) };
        touch(access, &mut entry);
        obj_of(entry).and_then(T::of_mut).ok_or(WrongType).map(Some)
    }

    /// A value of type `T`, to be changed; an empty one is made if the key is not there.
    ///
    /// A command that then leaves the value empty calls [`Keyspace::delete_if_empty`].
    pub fn write_or_create<T: Typed + Default>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<&mut T, WrongType> {
        self.write_or_create_with(self.access_now(), key)
    }

    /// As [`Keyspace::write_or_create`] for a key that the command has already accessed.
    pub fn rewrite_or_create<T: Typed + Default>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<&mut T, WrongType> {
        self.write_or_create_with(self.access_now().with_no_touch(true), key)
    }

    #[inline]
    fn write_or_create_with<T: Typed + Default>(
        &mut self,
        access: Access,
        key: &Key<'_>,
    ) -> Result<&mut T, WrongType> {
        // SAFETY: rebound to the borrow of `self`, as in `live_mut`; the branch that makes the
        // entry is what the borrow checker cannot see.
        let found = self.live_mut(key).map(|found| unsafe { found.unbound() });
        let entry = match found {
            Some(mut entry) => {
                touch(access, &mut entry);
                entry
            }
            None => {
                self.insert_entry(key, Entry::object(key.bytes, T::default().into_obj(), None));
                let db = self.db;
                self.db_of_mut(db, key).find_mut(key).expect("it was just made")
            }
        };
        obj_of(entry).and_then(T::of_mut).ok_or(WrongType)
    }

    /// Whether the key is there.
    pub fn exists(&mut self, key: &Key<'_>) -> bool {
        self.peek(key).is_some()
    }

    /// Adds an entry whose key is known not to be there.
    pub fn insert_entry(&mut self, key: &Key<'_>, mut entry: Entry) {
        entry.set_access(self.access_now().initial());
        let db = self.db;
        if self.effects.undo.is_on() {
            self.save_absence(db, key);
        }
        let expires = self.db_of_mut(db, key).insert(key, entry);
        if let Some(at) = expires {
            self.note_expiry(key, at);
        }
        self.notify(NotifyClass::NEW, "new", key);
    }

    /// Notes how much a key that is there was used elsewhere, if `maxmemory-policy` counts that.
    pub fn set_usage(&mut self, key: &Key<'_>, usage: Usage) {
        let db = self.db;
        if let Some(access) = usage.access(self.now_ms, &self.store.config)
            && let Some(mut entry) = self.db_of_mut(db, key).find_mut(key)
        {
            entry.set_access(access);
        }
    }

    /// Puts an object under the key, whatever was there, without an expiry.
    pub fn set_obj(&mut self, key: &Key<'_>, obj: Obj) {
        self.put_entry(key, Entry::object(key.bytes, obj, None));
    }

    /// Puts an entry under its key, whatever was there. The key keeps its access history.
    pub fn put_entry(&mut self, key: &Key<'_>, mut entry: Entry) {
        let db = self.db;
        let Some(bits) = self.peek(key).map(KeyRef::access) else {
            return self.insert_entry(key, entry);
        };
        entry.set_access(self.access_now().used(bits));
        let part = self.db_of_mut(db, key);
        let old = part.remove(key);
        let expires = part.insert(key, entry);
        let old = old.and_then(|old| self.retire(db, key, old));
        self.effects.garbage.extend(old);
        if let Some(at) = expires {
            self.note_expiry(key, at);
        }
    }

    /// Changes an entry in place; `None` if the key is not there.
    pub fn change_entry<R>(
        &mut self,
        key: &Key<'_>,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> Option<R> {
        let access = self.access_now();
        let mut entry = self.live_mut(key)?;
        touch(access, &mut entry);
        Some(change(&mut entry))
    }

    /// Changes a string that was just seen to be there: no other bytes than `parts`, which may lie behind its end.
    pub(super) fn change_parts<R>(
        &mut self,
        key: &Key<'_>,
        parts: impl Iterator<Item = Range<usize>>,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> R {
        let db = self.db;
        if self.effects.undo.is_on() {
            parts.for_each(|part| self.save_part(db, key, part));
        }
        let mut entry = self.db_of_mut(db, key).find_mut(key).expect("it was just seen");
        change(&mut entry)
    }

    /// Takes a key out of its place, and puts its entry into one where there is none: under another
    /// name or in another database. Neither counts nor notifies, but of the new key.
    pub fn relocate(&mut self, from: &Key<'_>, to_db: u16, to: &Key<'_>) {
        let db = self.db;
        if self.effects.undo.is_on() {
            self.save_value(db, from);
        }
        let Some(entry) = self.db_of_mut(db, from).remove(from) else { return };
        if self.effects.undo.is_on() {
            self.save_move((db, from), (to_db, to), &entry);
        }
        let entry = if from.bytes == to.bytes { entry } else { entry.renamed(to.bytes) };
        self.nested(to_db).insert_entry(to, entry);
    }

    /// Sets or clears the expiry of a key that is there.
    pub fn set_deadline(&mut self, key: &Key<'_>, deadline: Option<u64>) {
        let db = self.db;
        if self.effects.undo.is_on() {
            self.save_part(db, key, 0..0);
        }
        self.db_of_mut(db, key).set_deadline(key, deadline);
        if let Some(at) = deadline {
            self.note_expiry(key, at);
        }
    }

    /// The key, or a part of its value, expires at `at`.
    pub(super) fn note_expiry(&self, key: &Key<'_>, at: u64) {
        self.store.note_deadline(self.store.shards.of_slot(key.slot), at);
        if self.expired == Expired::Stays && !self.store.config.replica_read_only.get() {
            self.store.replica_keys.remember(self.db, key.bytes);
        }
    }

    #[inline]
    pub(super) fn access_now(&self) -> Access {
        Access::at(self.now_ms, &self.store.config).with_no_touch(self.no_touch)
    }

    /// Seconds since a key was used, for OBJECT IDLETIME.
    pub fn idle_s(&self, found_access: u32) -> u32 {
        self.access_now().idle_s(found_access)
    }

    /// The LFU counter of a key, for OBJECT FREQ.
    pub fn frequency(&self, found_access: u32) -> u32 {
        self.access_now().frequency(found_access)
    }
}

#[inline]
fn touch(access: Access, entry: &mut Entry) {
    let old = entry.access();
    let new = access.used(old);
    if new != old {
        entry.set_access(new);
    }
}
