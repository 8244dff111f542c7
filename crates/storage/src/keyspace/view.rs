//! The keyspace as a running command sees it: the latched shards, one database and a fixed time.
#![expect(unsafe_code, reason = "conditional returns of borrows that the borrow checker rejects")]

use std::cell::Cell;
use std::ops::Range;
use std::time::Instant;

use tsubame_base::shard::HeldLatches;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{CapacityCheck, unix_us};
use tsubame_config::KeyEvent;
use tsubame_types::table::{Ref, RefMut};

use super::bulk::retained::MeasuredWrite;
use super::bulk::snapshot::RemovedTables;
use super::changes::documents::ChangedDocuments;
use super::changes::events::Event;
use super::changes::hook::Change;
use super::changes::indexes::IndexedWrite;
use super::compact::Overflow;
use super::expiry::expire::ExpiryPolicy;
use super::layout::db::Db;
use super::layout::shard_data::ShardData;
use super::memory::access::{AccessClock, REUSED};
use super::memory::admission::Feedback;
use super::store::Store;
use super::tiering::cold_values::LoadedValues;
use super::transaction::locks::LockSet;
use super::transaction::undo::UndoState;
use crate::key::{Key, KeyHint};
use crate::object::entry::{BLESSED, Entry, Expansions, HashRef, KeyRef, into_typed_mut};
use crate::object::obj::{Obj, ObjType, Typed, WrongType};
use crate::object::usage::Usage;
use crate::oplog::PendingWrites;
use crate::stats::WorkerStats;

/// A key whose blocked clients may now be served.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReadyKey {
    pub db: u16,
    pub key: Box<[u8]>,
    /// The key has not changed, but the retry time of a blocked command has come.
    pub is_from_timer: bool,
}

/// Tables and their entries, to be freed by the lazy-free thread.
#[derive(Debug)]
pub struct FlushedTables {
    pub tables: RemovedTables,
    /// Whether the keys are included in the lazy-free statistics.
    pub counts_in_stats: bool,
}

/// Work that a command defers until it ends, either under its latches or after their release.
///
/// Each executor has one. The vectors keep their capacity between commands.
#[derive(Debug, Default)]
pub struct Effects {
    /// Keys whose blocked clients must be served, in the order of the changes.
    pub ready: Vec<ReadyKey>,
    /// Events to publish, in the order in which they occurred.
    pub events: Vec<Event>,
    /// Removed entries, which are freed after the latches are released.
    pub garbage: Vec<Entry>,
    pub flushed: Vec<FlushedTables>,
    /// Samples of at least 1 ms for the latency monitor: the event name and the milliseconds.
    pub latency_samples: Vec<(&'static str, u64)>,
    /// The undo log of the running transaction.
    pub undo: UndoState,
    /// Commands to append to the oplog.
    pub log: PendingWrites,
    /// A client waits for the replicas. They are asked for their offsets once, when the batch ends.
    pub needs_acks: bool,
    /// The keys and locks of the running command or transaction.
    pub locks: LockSet,
    pub cold_values: LoadedValues,
    pub expansions: Expansions,
    /// `Some` while the server is a cache that overflows.
    pub overflow: Option<Overflow>,
    /// What evictions have yet to report to [`Store::admission`].
    pub eviction_feedback: Feedback,
    pub documents: ChangedDocuments,
    pub(super) measured_writes: Vec<MeasuredWrite>,
    pub(super) indexed_writes: Vec<IndexedWrite>,
}

/// The hits, misses and events of an executor before a command.
#[derive(Debug, Clone, Copy)]
pub struct LookupMark {
    hits: u64,
    misses: u64,
    event_count: usize,
}

impl Effects {
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
            && self.events.is_empty()
            && self.garbage.is_empty()
            && self.flushed.is_empty()
            && self.latency_samples.is_empty()
            && self.log.is_empty()
            && self.log.feed.is_empty()
            && self.expansions.is_empty()
            && self.documents.is_empty()
            && self.cold_values.to_unload.is_empty()
    }

    /// Checks all buffers for excess capacity.
    pub fn check_capacity(&mut self, check: &mut CapacityCheck) {
        let Self {
            needs_acks: _,
            eviction_feedback: _,
            overflow: _,
            ready,
            events,
            garbage,
            flushed,
            latency_samples,
            undo,
            log,
            locks,
            cold_values,
            expansions: _,
            documents: _,
            measured_writes: _,
            indexed_writes,
        } = self;
        check.visit(indexed_writes);
        check.visit(&mut cold_values.to_unload);
        check.visit(ready);
        check.visit(events);
        check.visit(garbage);
        check.visit(flushed);
        check.visit(latency_samples);
        check.visit(&mut locks.keys);
        undo.check_capacity(check);
        log.check_capacity(check);
    }
}

/// A command's view of the data. Every key that it accesses must be in a latched shard.
pub struct Keyspace<'a> {
    pub store: &'a Store,
    pub effects: &'a mut Effects,
    pub stats: &'a WorkerStats,
    held: &'a mut HeldLatches,
    /// The client's database.
    pub db: u16,
    /// The start time of the command, transaction or script, in Unix milliseconds.
    pub now_ms: u64,
    pub expiry_policy: ExpiryPolicy,
    /// In a transaction or script, the time that all its commands see, in Unix microseconds. Zero
    /// until first requested.
    pub frozen_time_us: Option<&'a mut u64>,
    /// The caller is a script. As in Valkey, the strings that it sets are not encoded as integers.
    pub is_script: bool,
    /// The command comes from the AOF, a primary or a slot migration.
    pub is_replay: bool,
    /// `CLIENT NO-TOUCH`: lookups do not update the LRU and LFU bits.
    pub no_touch: bool,
    /// ID of the writing client, for `CLIENT TRACKING NOLOOP`. Zero if there is none or the ID is
    /// irrelevant.
    pub writer_id: u64,
    /// The buffer of a large request. A long string value can reference it instead of being copied.
    pub request: Option<&'a SharedBytes>,
    /// Precomputed hashes of the command's keys, whose bytes do not move while the view exists.
    /// `next_hint` is the index of the key that is most likely needed next.
    hints: &'a [KeyHint],
    next_hint: Cell<usize>,
    /// The hash of the key for which the command has last created a collection.
    pub(super) created_hash: u64,
    /// The result of `counted_balance` before the handler of the running command.
    pub start_balance: Option<i64>,
}

impl<'a> Keyspace<'a> {
    pub fn new(
        store: &'a Store,
        held: &'a mut HeldLatches,
        effects: &'a mut Effects,
        stats: &'a WorkerStats,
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
            frozen_time_us: None,
            is_script: false,
            is_replay: false,
            expiry_policy: ExpiryPolicy::Delete,
            no_touch: false,
            writer_id: 0,
            request: None,
            start_balance: None,
            created_hash: 0,
            hints: &[],
            next_hint: Cell::new(0),
        }
    }

    /// Returns a view of the same shards for database `db`.
    pub fn with_db(&mut self, db: u16) -> Keyspace<'_> {
        Keyspace {
            store: self.store,
            effects: self.effects,
            stats: self.stats,
            held: self.held,
            db,
            now_ms: self.now_ms,
            frozen_time_us: self.frozen_time_us.as_deref_mut(),
            is_script: self.is_script,
            is_replay: self.is_replay,
            expiry_policy: self.expiry_policy,
            no_touch: self.no_touch,
            writer_id: self.writer_id,
            request: self.request,
            start_balance: self.start_balance,
            created_hash: 0,
            hints: &[],
            next_hint: Cell::new(0),
        }
    }

    /// Supplies the precomputed hashes and slots of the command's keys.
    #[inline]
    pub fn set_key_hints(&mut self, hints: &'a [KeyHint]) {
        self.hints = hints;
    }

    /// Returns the [`Key`] for `bytes`, using a hint if one matches.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        for at in [self.next_hint.get(), 0] {
            if let Some(key) = self.hints.get(at).and_then(|hint| hint.resolve(bytes)) {
                self.next_hint.set(at + 1);
                return key;
            }
        }
        Key::new(bytes)
    }

    /// Returns the time in Unix microseconds. It is constant within a transaction or script.
    pub fn now_us(&mut self) -> u64 {
        match &mut self.frozen_time_us {
            None => unix_us(),
            Some(time) => {
                if **time == 0 {
                    **time = unix_us();
                }
                **time
            }
        }
    }

    /// Tries to latch another shard, spinning only briefly.
    #[inline]
    pub fn spin_lock(&mut self, shard: usize) -> bool {
        self.store.shards.spin_lock(self.held, shard)
    }

    /// Returns `true` if the shard of the key is latched.
    pub fn is_latched(&self, key: &Key<'_>) -> bool {
        self.is_slot_latched(key.slot)
    }

    /// Returns `true` under the global barrier.
    pub fn holds_all(&self) -> bool {
        self.held.holds_all()
    }

    pub fn is_slot_latched(&self, slot: u16) -> bool {
        self.held.contains(self.store.shards.of_slot(slot))
    }

    pub fn shard(&self, index: usize) -> &ShardData {
        self.store.shards.data(self.held, index)
    }

    pub fn shard_mut(&mut self, index: usize) -> &mut ShardData {
        self.store.shards.data_mut(self.held, index)
    }

    #[inline]
    pub fn shard_for_key_mut(&mut self, key: &Key<'_>) -> &mut ShardData {
        let index = self.store.shards.of_slot(key.slot);
        self.shard_mut(index)
    }

    /// Returns the part of database `db` in the key's shard.
    #[inline]
    pub fn db_for_key_mut(&mut self, db: u16, key: &Key<'_>) -> &mut Db {
        self.shard_for_key_mut(key).db_mut(db)
    }

    #[inline]
    pub(super) fn db_for_key(&self, db: u16, key: &Key<'_>) -> &Db {
        self.shard(self.store.shards.of_slot(key.slot)).db(db)
    }

    /// Returns the time, in Unix milliseconds, up to which expiry times count as elapsed.
    #[inline]
    pub fn expiry_cutoff_ms(&self) -> u64 {
        self.expiry_policy.expiry_cutoff_ms(self.now_ms)
    }

    /// Returns a reference through which the value of an entry of this keyspace can be read.
    #[inline]
    pub fn key_ref<'e>(&'e self, entry: Ref<'e, Entry>) -> KeyRef<'e> {
        KeyRef::new(entry, &self.effects.expansions)
    }

    /// Finds a key that has not expired. An expired key is deleted, except by a read under
    /// [`ExpiryPolicy::Hide`].
    #[inline]
    fn find_live(&mut self, key: &Key<'_>, is_read: bool) -> Option<KeyRef<'_>> {
        let (db, now_ms, policy) = (self.db, self.now_ms, self.expiry_policy);
        // Only one value is borrowed at a time, so a command with many keys needs one copy.
        self.effects.expansions.clear();
        let found = self.key_ref(self.db_for_key(db, key).find(key)?);
        if found.expires_at_ms().is_none_or(|at| at > now_ms || policy == ExpiryPolicy::Ignore) {
            // SAFETY: the result is tied to the borrow of `self`, through which the entry's table
            // is reached. The borrow checker rejects this only because of the conditional return.
            return Some(unsafe { found.extend_lifetime() });
        }
        if !is_read || policy == ExpiryPolicy::Delete {
            self.delete_expired(db, key, 0);
        }
        None
    }

    /// Like [`Keyspace::find_live`], but for writing. Saves the key to the undo log first.
    #[inline]
    pub(super) fn find_live_mut(&mut self, key: &Key<'_>) -> Option<RefMut<'_, Entry>> {
        let (db, now_ms, policy) = (self.db, self.now_ms, self.expiry_policy);
        if self.effects.undo.is_active() {
            self.save_value(db, key);
        }
        let found = self.db_for_key_mut(db, key).find_mut(key)?;
        if found.expires_at_ms().is_none_or(|at| at > now_ms || policy == ExpiryPolicy::Ignore) {
            // SAFETY: the result is tied to the borrow of `self`, as in `find_live`.
            return Some(unsafe { found.unbind_lifetime() });
        }
        drop(found);
        self.delete_expired(db, key, 0);
        None
    }

    /// Deletes an expired key and propagates the deletion. `writer_id` is the client that caused
    /// the expiry, or 0.
    fn delete_expired(&mut self, db: u16, key: &Key<'_>, writer_id: u64) {
        if self.is_in_other_transaction(key.id()) {
            // Only commands such as `SCAN` come across a key without having checked its lock.
            return;
        }
        if self.with_db(db).expiry_needs_read(key) {
            // After a failed read, the feed omits the value.
            _ = self.with_db(db).load_value(key, None);
        }
        self.remove_expired(db, key, writer_id);
    }

    /// Like [`Keyspace::delete_expired`], for a key that is not locked and needs no read.
    pub(super) fn remove_expired(&mut self, db: u16, key: &Key<'_>, writer_id: u64) {
        let Some(entry) = self.db_for_key_mut(db, key).remove(key) else { return };
        self.before_document_write(db, key, Some(&entry));
        let mut ks = self.with_db(db);
        ks.writer_id = writer_id;
        ks.record(key, Change::departure(KeyEvent::Expired, &entry));
        self.store.record_expired(key.hash, self.now_ms);
        let lazy = self.store.config.lazyfree_lazy_expire.get();
        if let Some(entry) = self.save_for_undo(db, key, entry) {
            self.free_entry(entry, lazy, "expire-del");
        }
        self.stats.expired_keys.add(1);
        self.propagate_deletion(db, key, lazy);
    }

    /// Offers a removed entry to the undo log. Returns the entry if a rollback does not need it.
    #[inline]
    pub(super) fn save_for_undo(&mut self, db: u16, key: &Key<'_>, entry: Entry) -> Option<Entry> {
        if self.effects.undo.is_active() { self.save_removed(db, key, entry) } else { Some(entry) }
    }

    /// Frees a removed entry. If `lazy` is set, this happens after the latches are released.
    /// Otherwise it happens now, and a slow free is reported to the latency monitor as `event`.
    pub(super) fn free_entry(&mut self, entry: Entry, lazy: bool, event: &'static str) {
        if lazy {
            self.effects.garbage.push(entry);
            return;
        }
        let start = Instant::now();
        drop(entry);
        let millis = start.elapsed().as_millis() as u64;
        if millis > 0 {
            self.effects.latency_samples.push((event, millis));
        }
    }

    /// Returns `true` if setting this expiry time must delete the key or field immediately. Always
    /// `false` in `import-mode` and under [`ExpiryPolicy::Ignore`].
    pub fn is_already_expired(&self, expiry: u64) -> bool {
        expiry <= self.now_ms
            && self.expiry_policy != ExpiryPolicy::Ignore
            && !self.store.config.import_mode.get()
    }

    /// Deletes a key because a command has given it an expiry time in the past. Valkey reports
    /// that as an expiry, and Redis as a deletion.
    pub fn delete_for_past_expiry(&mut self, key: &Key<'_>) {
        if !self.exists(key) {
            return;
        }
        if self.store.config.identity().is_redis() {
            self.delete(key);
            self.propagate_deletion(self.db, key, self.store.config.lazyfree_lazy_expire.get());
        } else {
            self.delete_expired(self.db, key, self.writer_id);
            self.add_dirty(1);
        }
        self.effects.log.mark_rewritten();
    }

    /// Looks up a key for reading. Applies lazy expiry, counts a hit or a miss, and updates the
    /// access bits.
    #[inline]
    pub fn read_entry(&mut self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        self.lookup_read(key, true, true)
    }

    /// Like [`Keyspace::read_entry`], but does not update the access bits. For commands that read
    /// only metadata. `notify` controls the `keymiss` event, which `OBJECT` suppresses.
    pub fn inspect(&mut self, key: &Key<'_>, notify: bool) -> Option<KeyRef<'_>> {
        self.lookup_read(key, false, notify)
    }

    /// Returns the argument for [`Keyspace::discard_lookups`].
    #[inline]
    pub fn lookup_mark(&self) -> LookupMark {
        let (hits, misses) = (self.stats.keyspace_hits.get(), self.stats.keyspace_misses.get());
        LookupMark { hits, misses, event_count: self.effects.events.len() }
    }

    /// Takes back the hits, misses and `keymiss` events of a command that is going to be restarted.
    /// The keys that its lookups have expired stay deleted.
    #[cold]
    pub fn discard_lookups(&mut self, mark: LookupMark) {
        let now = self.lookup_mark();
        self.stats.keyspace_hits.sub(now.hits.wrapping_sub(mark.hits));
        self.stats.keyspace_misses.sub(now.misses.wrapping_sub(mark.misses));
        let is_miss = |event: &mut Event| matches!(event, Event::Key { name: "keymiss", .. });
        self.effects.events.extract_if(mark.event_count.., is_miss).for_each(drop);
    }

    #[inline]
    fn lookup_read(&mut self, key: &Key<'_>, touch: bool, notify: bool) -> Option<KeyRef<'_>> {
        let (access, stats) = (self.access_clock(), self.stats);
        // SAFETY: the result is tied to the borrow of `self`, as in `find_live`. The borrow checker
        // rejects this only because of the branch for a missing key.
        let found = self.find_live(key, true).map(|found| unsafe { found.extend_lifetime() });
        let Some(found) = found else {
            stats.keyspace_misses.add(1);
            self.record_missing_key(key);
            // An offloaded command has already looked up its keys for the cost estimate.
            if notify && !self.store.is_scratch() {
                self.notify(key, KeyEvent::Keymiss);
            }
            return None;
        };
        stats.keyspace_hits.add(1);
        if touch {
            if found.is_idle() {
                stats.cold_hits.add(1);
            }
            // SAFETY: `self` is borrowed mutably, so no other code reads the entry.
            unsafe { found.record_access(|bits| access.after_read(bits)) };
            // SAFETY: as above.
            let is_hot = found.is_compact() && unsafe { found.record_compact_read(self.now_ms) };
            if is_hot && self.is_worth_expanding() && self.may_expand_for_read() {
                return self.expand_for_read(key);
            }
        }
        Some(found)
    }

    /// Looks up a key before a write. Deletes an expired key but has no other side effects.
    pub fn peek(&mut self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        self.find_live(key, false)
    }

    /// Deletes the key if it has expired and the expiry policy allows that, as any lookup would.
    pub fn delete_if_expired(&mut self, key: &Key<'_>) {
        self.find_live(key, false);
    }

    /// Like [`Keyspace::peek`], but counts as an access. For write commands that may not reach the
    /// value, such as `EXPIRE` or a `SET` whose condition fails.
    pub fn touch(&mut self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        let access = self.access_clock();
        let found = self.find_live(key, false)?;
        // SAFETY: `self` is borrowed mutably, so no other code reads the entry.
        unsafe { found.record_access(|bits| access.after_access(bits)) };
        Some(found)
    }

    /// Runs `f` without updating access bits, for keys that the command has already accessed.
    #[inline]
    pub fn without_touch<R>(&mut self, f: impl FnOnce(&mut Self) -> R) -> R {
        let before = std::mem::replace(&mut self.no_touch, true);
        let result = f(self);
        self.no_touch = before;
        result
    }

    /// Records the time of a modification under an LRM (least recently modified) eviction policy.
    #[inline]
    pub(super) fn record_modification(&mut self, key: &Key<'_>) {
        if self.store.config.maxmemory_policy.get().is_lrm() {
            self.reset_access(key);
        }
    }

    /// Resets the access bits of a key to those of a new key.
    #[inline(never)]
    fn reset_access(&mut self, key: &Key<'_>) {
        let (db, initial) = (self.db, self.access_clock().initial());
        if let Some(mut entry) = self.db_for_key_mut(db, key).find_mut(key) {
            entry.set_clock(initial);
        }
    }

    /// Like [`Keyspace::peek`], but only hides an expired key and so needs no mutable borrow. For
    /// commands that borrow several values at once, after [`Keyspace::prepare_reads`].
    pub fn peek_shared(&self, key: &Key<'_>) -> Option<KeyRef<'_>> {
        let found = self.key_ref(self.db_for_key(self.db, key).find(key)?);
        found.expires_at_ms().is_none_or(|at| at > self.expiry_cutoff_ms()).then_some(found)
    }

    /// Looks up each key for reading, which deletes expired keys and updates statistics. Stops at
    /// the first key whose type is not in `types`, because the command will fail there.
    pub fn prepare_reads<'k>(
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

    /// Looks up a value of type `T` for reading.
    pub fn read<T: Typed>(&mut self, key: &Key<'_>) -> Result<Option<&T>, WrongType> {
        // SAFETY: the result is tied to the borrow of `self`, as in `find_live`. It is not used
        // after the expansion.
        let found = self.read_entry(key).map(|found| unsafe { found.extend_lifetime() });
        let value = found.map(KeyRef::typed).transpose()?;
        if value.is_some_and(T::has_hot_nodes) {
            self.expand_hot_nodes(key);
            return self.peek_shared(key).map(KeyRef::typed).transpose();
        }
        Ok(value)
    }

    /// Looks up a hash to read single fields of it.
    #[inline]
    pub fn read_hash(&mut self, key: &Key<'_>) -> Result<Option<HashRef<'_>>, WrongType> {
        self.read_entry(key).map(KeyRef::hash).transpose()
    }

    /// Looks up a value of type `T` for writing.
    pub fn write<T: Typed>(&mut self, key: &Key<'_>) -> Result<Option<&mut T>, WrongType> {
        self.write_with(self.access_clock(), key)
    }

    /// Like [`Keyspace::write`], for a key that the command has already accessed.
    pub fn write_no_touch<T: Typed>(&mut self, key: &Key<'_>) -> Result<Option<&mut T>, WrongType> {
        self.write_with(self.access_clock().with_no_touch(true), key)
    }

    #[inline]
    fn write_with<T: Typed>(
        &mut self,
        access: AccessClock<'_>,
        key: &Key<'_>,
    ) -> Result<Option<&mut T>, WrongType> {
        self.start_write::<T>(key);
        let stats = self.stats;
        let Some(mut entry) = self.find_live_mut(key) else { return Ok(None) };
        if entry.is_idle() {
            // Commands such as `LPOP` read too.
            stats.cold_hits.add(1);
        }
        touch(access, &mut entry);
        into_typed_mut(entry).map(Some)
    }

    #[inline(always)]
    fn start_write<T: Typed>(&mut self, key: &Key<'_>) {
        if T::IS_EXTENSION {
            self.start_extension_write(key);
        } else if T::IS_HASH && self.store.config.change_feed.may_cover(key.bytes) {
            self.expire_fields_for_feeds(key);
        }
    }

    /// Looks up a value of type `T` for writing, and creates an empty one if the key does not
    /// exist.
    ///
    /// If the value is still empty afterwards, the caller must delete the key.
    pub fn write_or_create<T: Typed + Default>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<&mut T, WrongType> {
        self.write_or_create_with(self.access_clock(), key)
    }

    /// Like [`Keyspace::write_or_create`], for a key that the command has already accessed.
    pub fn write_or_create_no_touch<T: Typed + Default>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<&mut T, WrongType> {
        self.write_or_create_with(self.access_clock().with_no_touch(true), key)
    }

    #[inline]
    fn write_or_create_with<T: Typed + Default>(
        &mut self,
        access: AccessClock<'_>,
        key: &Key<'_>,
    ) -> Result<&mut T, WrongType> {
        self.start_write::<T>(key);
        // SAFETY: the result is tied to the borrow of `self`, as in `find_live_mut`. The borrow
        // checker rejects this only because of the branch that creates the entry.
        let found = self.find_live_mut(key).map(|found| unsafe { found.unbind_lifetime() });
        let entry = match found {
            Some(mut entry) => {
                touch(access, &mut entry);
                entry
            }
            None => {
                self.insert_entry(key, Entry::object(key.bytes, T::default().into_obj(), None));
                self.created_hash = key.hash;
                let db = self.db;
                self.db_for_key_mut(db, key).find_mut(key).expect("the key was just inserted")
            }
        };
        into_typed_mut(entry)
    }

    /// Returns `true` if the key exists. Deletes it if it has expired.
    pub fn exists(&mut self, key: &Key<'_>) -> bool {
        self.peek(key).is_some()
    }

    /// Inserts an entry whose key must not exist.
    pub fn insert_entry(&mut self, key: &Key<'_>, mut entry: Entry) {
        let reused = if self.record_missing_key(key) { REUSED } else { 0 };
        entry.set_clock(self.access_clock().initial() | reused);
        if !self.store.is_tiered() {
            // The urgent sweep spares a new key only if it has been accessed again.
            entry.mark_idle();
        }
        let db = self.db;
        if self.effects.undo.is_active() {
            self.save_absence(db, key);
        }
        let expires = self.db_for_key_mut(db, key).insert(key, entry);
        if let Some(at) = expires {
            self.record_expiry(key, at);
        }
        self.notify(key, KeyEvent::New);
    }

    /// Records a request for a missing key. Returns `true` if an LFU policy has evicted it
    /// recently.
    #[inline]
    fn record_missing_key(&mut self, key: &Key<'_>) -> bool {
        let id = (self.db, key.hash);
        self.store.config.maxmemory_policy.get().is_lfu()
            && self.shard_for_key_mut(key).ghosts.as_mut().is_some_and(|it| it.record_request(id))
    }

    /// Sets the idle time or frequency of an existing key, if `maxmemory-policy` tracks that
    /// metric.
    pub fn set_usage(&mut self, key: &Key<'_>, usage: Usage) {
        debug_assert!(usage != Usage::Blessed, "the key counts would miss the flag");
        let db = self.db;
        if let Some(access) = usage.to_access_bits(self.access_clock())
            && let Some(mut entry) = self.db_for_key_mut(db, key).find_mut(key)
        {
            entry.set_clock(access);
        }
    }

    /// Changes whether an existing key is protected from eviction. The caller reports the change.
    pub fn set_blessed(&mut self, key: &Key<'_>, is_blessed: bool) {
        if self.db_for_key_mut(self.db, key).set_blessed(key, is_blessed)
            && self.effects.undo.is_active()
        {
            self.save_flag(key, !is_blessed);
        }
    }

    /// Stores an object without an expiry time, replacing any existing value.
    pub fn set_obj(&mut self, key: &Key<'_>, obj: Obj) {
        self.put_entry(key, Entry::object(key.bytes, obj, None));
    }

    /// Like [`Keyspace::set_obj`], for a collection that the command has created from its arguments.
    pub fn set_collection(&mut self, key: &Key<'_>, value: impl Typed) {
        self.set_obj(key, value.into_obj());
        self.created_hash = key.hash;
    }

    /// Stores an entry, replacing any existing one. The key keeps its access bits.
    pub fn put_entry(&mut self, key: &Key<'_>, mut entry: Entry) {
        let db = self.db;
        let Some((bits, old_kind)) = self.peek(key).map(|old| (old.access(), old.kind())) else {
            return self.insert_entry(key, entry);
        };
        entry.set_access(self.access_clock().after_access(bits) | bits & BLESSED);
        let part = self.db_for_key_mut(db, key);
        let old = part.remove(key);
        let expires = part.insert(key, entry);
        old.iter().for_each(|old| self.capture_unswept_fields(key, old));
        let old = old.and_then(|old| self.save_for_undo(db, key, old));
        self.effects.garbage.extend(old);
        if let Some(at) = expires {
            self.record_expiry(key, at);
        }
        self.notify_overwritten(key, old_kind);
    }

    /// Modifies an entry in place, keeping its type. Returns `None` if the key does not exist.
    pub fn modify_entry<R>(
        &mut self,
        key: &Key<'_>,
        modify: impl FnOnce(&mut Entry) -> R,
    ) -> Option<R> {
        let access = self.access_clock();
        let mut entry = self.find_live_mut(key)?;
        touch(access, &mut entry);
        let kind = cfg!(debug_assertions).then(|| entry.kind());
        let result = modify(&mut entry);
        debug_assert!(kind == Some(entry.kind()), "the indexes would miss a change of the type");
        let pending_bytes = entry.pending_bytes();
        drop(entry);
        self.db_for_key_mut(self.db, key).pending.close(pending_bytes);
        Some(result)
    }

    /// Modifies a string that must exist. `modify` may write only within `ranges`, which can extend
    /// past the end.
    pub(super) fn modify_ranges<R>(
        &mut self,
        key: &Key<'_>,
        ranges: impl Iterator<Item = Range<usize>>,
        modify: impl FnOnce(&mut Entry) -> R,
    ) -> R {
        let db = self.db;
        if self.effects.undo.is_active() {
            ranges.for_each(|part| self.save_range(db, key, part));
        }
        let mut entry = self
            .db_for_key_mut(db, key)
            .find_mut(key)
            .expect("the caller checked that the key exists");
        modify(&mut entry)
    }

    /// Moves an entry to another name or database, where the key must not exist. Emits only the
    /// `new` event; the caller reports the change.
    pub fn move_entry(&mut self, from: &Key<'_>, to_db: u16, to: &Key<'_>) {
        let db = self.db;
        let is_moved_back = self.effects.undo.is_active() && self.save_before_move(db, from);
        let Some(entry) = self.db_for_key_mut(db, from).remove(from) else { return };
        if self.effects.undo.is_active() && !is_moved_back {
            self.save_move((db, from), (to_db, to), &entry);
        }
        let access = entry.access();
        let entry = if from.bytes == to.bytes { entry } else { entry.renamed(to.bytes) };
        self.with_db(to_db).insert_entry(to, entry);
        if is_moved_back {
            self.effects.undo.save_moved_string((db, from), (to_db, to), access);
        }
    }

    /// Sets or clears the expiry time of an existing key.
    pub fn set_expiry(&mut self, key: &Key<'_>, expiry: Option<u64>) {
        let db = self.db;
        if self.effects.undo.is_active() {
            self.save_range(db, key, 0..0);
        }
        self.db_for_key_mut(db, key).set_expiry(key, expiry);
        if let Some(at) = expiry {
            self.record_expiry(key, at);
        }
    }

    /// Records for active expiry that the key, or one of its hash fields, expires at `at`.
    pub(super) fn record_expiry(&self, key: &Key<'_>, at: u64) {
        self.store.record_expiry(self.store.shards.of_slot(key.slot), at);
        if self.expiry_policy == ExpiryPolicy::Hide && !self.store.config.replica_read_only.get() {
            self.store.replica_keys.insert(self.db, key.bytes);
        }
    }

    #[inline]
    pub(super) fn access_clock(&self) -> AccessClock<'a> {
        AccessClock::new(self.now_ms, &self.store.config, &self.store.admission)
            .with_no_touch(self.no_touch)
    }

    /// Decodes the idle time in seconds, for `OBJECT IDLETIME`.
    pub fn idle_s(&self, access_bits: u32) -> u32 {
        self.access_clock().idle_s(access_bits)
    }

    /// Decodes the LFU counter, for `OBJECT FREQ`.
    pub fn frequency(&self, access_bits: u32) -> u32 {
        self.access_clock().frequency(access_bits)
    }
}

#[inline]
fn touch(access: AccessClock<'_>, entry: &mut Entry) {
    entry.record_access(|bits| access.after_access(bits));
}
