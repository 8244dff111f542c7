//! The write hook: triggers all consequences of modifying, expiring or deleting a key.
//!
//! Commands, expiry and eviction report each change once. The hook then:
//!
//! * adds changes made by commands to `rdb_changes_since_last_save`;
//! * marks the running command for propagation, verbatim unless the handler rewrites it;
//! * queues the keyspace event if `notify-keyspace-events` enables its class;
//! * updates the secondary indexes (`indexes.rs`), and notes the key for search (`documents.rs`);
//! * gives change feeds a record with the value (`capture.rs`);
//! * counts what compaction could free (`compact/pending.rs`);
//! * fails the transactions that `WATCH` the key;
//! * invalidates client-side caches;
//! * signals clients that are blocked on the key.
//!
//! Flushing and swapping whole databases is handled in `flush.rs`.

use super::capture::Contents;
use super::events::{Event, NotifyClass, Subkeys};
use super::key::Key;
use super::obj::ObjType;
use super::view::{Keyspace, ReadyKey};
use crate::oplog::{ChangeScope, CommandBuilder};

impl Keyspace<'_> {
    /// Adds `count` to the dirty counter and, if it is not zero, marks the command for propagation.
    #[inline]
    pub(super) fn add_dirty(&mut self, count: u64) {
        self.stats.dirty.add(count);
        if count > 0 {
            self.effects.log.mark_dirty();
        }
    }

    /// Reports a change to something other than a key, such as a function library.
    pub fn non_key_changed(&mut self) {
        self.add_dirty(1);
    }

    /// Returns `true` if the oplog is enabled. Handlers use this to skip work that only propagation
    /// needs.
    #[inline]
    pub fn is_logged(&self) -> bool {
        self.effects.log.is_enabled
    }

    /// Propagates a rewritten command instead of the running one, for commands that are not
    /// deterministic. Each call adds one command. Its keys must have been looked up, because the
    /// deletion of an expired key would otherwise follow it in the log.
    #[inline]
    pub fn propagate_as(&mut self, build: impl FnOnce(CommandBuilder<'_>) -> CommandBuilder<'_>) {
        let log = &mut self.effects.log;
        if log.is_enabled {
            log.mark_rewritten();
            log.push_with(self.db, build);
        }
    }

    /// Prevents the running command from being propagated verbatim.
    pub fn prevent_propagation(&mut self) {
        if self.effects.log.is_enabled {
            self.effects.log.mark_rewritten();
        }
    }

    /// Propagates the running command as a deletion of `key`, which it has emptied.
    pub fn propagate_as_delete(&mut self, key: &Key<'_>) {
        let name = delete_command(self.store.config.lazyfree_lazy_server_del.get());
        self.propagate_as(|args| args.arg(name).arg(key.bytes));
    }

    /// Propagates the expiry time and the flag of `BLESS` that a key has kept, after the running
    /// command has been propagated in a form that deletes it and creates it again.
    pub fn propagate_metadata(&mut self, key: &Key<'_>) {
        let Some(entry) = self.db_for_key(self.db, key).find(key) else { return };
        let (expiry, is_blessed) = (entry.expires_at_ms(), entry.is_blessed());
        if let Some(at) = expiry {
            self.propagate_as(|args| args.arg("PEXPIREAT").arg(key.bytes).number(at));
        }
        if is_blessed {
            self.propagate_blessed(key.bytes, true);
        }
    }

    /// Propagates the flag of `BLESS` as the renaming of a key to itself, which is never propagated
    /// otherwise and has no effect on Redis or Valkey. They would discard a whole transaction with an
    /// unknown command.
    pub fn propagate_blessed(&mut self, key: &[u8], is_blessed: bool) {
        let name = if is_blessed { "RENAMENX" } else { "RENAME" };
        self.propagate_as(|args| args.arg(name).arg(key).arg(key));
    }

    /// Propagates a deletion that the server made itself, such as an expiry or an eviction.
    pub(super) fn propagate_deletion(&mut self, db: u16, key: &Key<'_>, lazy: bool) {
        if self.effects.log.is_enabled {
            let name = delete_command(lazy);
            self.effects.log.push_with(db, |args| args.arg(name).arg(key.bytes));
        }
    }

    /// Reports a change to a key. `count` is added to the dirty counter; pass 0 if the change is
    /// counted with another key.
    #[inline]
    pub fn changed(
        &mut self,
        key: &Key<'_>,
        class: NotifyClass,
        event: &'static str,
        count: usize,
    ) {
        self.capture(key, event);
        self.changed_without_capture(key, class, event, count);
    }

    /// Like [`Keyspace::changed`], but without a record for change feeds. For a removal, which is
    /// captured while its value exists, and for the stream of a feed.
    #[inline]
    pub fn changed_without_capture(
        &mut self,
        key: &Key<'_>,
        class: NotifyClass,
        event: &'static str,
        count: usize,
    ) {
        self.add_dirty(count as u64);
        self.record_modification(key);
        self.notify(class, event, key);
        self.signal_modified(key);
        self.finish_write(key, count);
    }

    /// Like [`Keyspace::changed`], but does not signal blocked clients. For a key that lost
    /// elements and still exists.
    pub fn changed_without_wake(
        &mut self,
        key: &Key<'_>,
        class: NotifyClass,
        event: &'static str,
        count: usize,
    ) {
        self.capture(key, event);
        self.add_dirty(count as u64);
        self.record_modification(key);
        self.notify(class, event, key);
        self.invalidate_key(key);
        self.finish_write(key, count);
    }

    /// Reports changes to the consumer group state of a stream. They do not affect `WATCH`.
    pub fn metadata_changed(&mut self, key: &Key<'_>, count: usize) {
        self.add_dirty(count as u64);
        if count > 0 {
            self.record_modification(key);
        }
    }

    /// Like [`Keyspace::changed`], for a collection that may have lost its last element. If
    /// `is_empty` is set, the key is deleted and a `del` event follows `event`. A `count` of 0
    /// emits the event without counting a change, as for an `LTRIM` that removes nothing.
    #[inline]
    pub fn elements_removed(
        &mut self,
        key: &Key<'_>,
        class: NotifyClass,
        event: &'static str,
        count: usize,
        is_empty: bool,
    ) {
        if self.store.config.change_feed.is_set() && count > 0 {
            // In a feed, `hexpired` has the removed fields, which a command has already freed.
            self.capture(key, if event == "hexpired" { "hdel" } else { event });
            if is_empty {
                self.capture(key, "del");
            }
        }
        self.record_modification(key);
        self.notify(class, event, key);
        if is_empty {
            self.remove_silently(key);
            self.notify(NotifyClass::GENERIC, "del", key);
        }
        if count > 0 {
            self.add_dirty(count as u64);
            self.signal_modified(key);
            self.finish_write(key, count);
        }
    }

    /// Deletes a key and reports the change. Returns `true` if the key was in the table, even if it
    /// had already expired.
    pub fn delete(&mut self, key: &Key<'_>) -> bool {
        self.delete_with_event(key, NotifyClass::GENERIC, "del")
    }

    /// Like [`Keyspace::delete`], with another keyspace event. Change feeds do not use its name.
    #[inline]
    pub fn delete_with_event(
        &mut self,
        key: &Key<'_>,
        class: NotifyClass,
        event: &'static str,
    ) -> bool {
        let db = self.db;
        let Some(entry) = self.db_for_key_mut(db, key).remove(key) else { return false };
        if self.store.config.change_feed.is_set() {
            let has_expired = entry.expires_at_ms().is_some_and(|at| at <= self.now_ms);
            let event = if has_expired { "expired" } else { "del" };
            self.capture_with(key, event, Contents::Removed(&entry));
        }
        let entry = self.save_for_undo(db, key, entry);
        self.effects.garbage.extend(entry);
        self.changed_without_capture(key, class, event, 1);
        true
    }

    /// Removes a key without reporting a change, typically before the caller stores and reports a
    /// new entry. Returns `true` if the key was in the table.
    pub fn remove_silently(&mut self, key: &Key<'_>) -> bool {
        let db = self.db;
        let Some(entry) = self.db_for_key_mut(db, key).remove(key) else { return false };
        self.capture_unswept_fields(key, &entry);
        let entry = self.save_for_undo(db, key, entry);
        self.effects.garbage.extend(entry);
        true
    }

    /// Notifies the watching, tracking and blocked clients of a key; usually there are none. Call
    /// this directly for changes that have no keyspace event.
    #[inline(always)]
    pub fn signal_modified(&mut self, key: &Key<'_>) {
        self.invalidate_key(key);
        self.wake_blocked(key);
    }

    /// Updates the indexes, fails the transactions that watch the key and invalidates client-side caches.
    #[inline(always)]
    pub(super) fn invalidate_key(&mut self, key: &Key<'_>) {
        self.effects.log.record_key(ChangeScope::Key(key.hash));
        if !self.effects.indexed_writes.is_empty() {
            self.index_writes();
        }
        if self.store.has_search_indexes() {
            self.record_document(key);
        }
        if !self.shard_for_key_mut(key).watchers.is_empty() {
            self.touch_watchers(key);
        }
        if self.store.tracking.is_enabled() {
            self.queue_invalidation(key);
        }
    }

    /// Signals the clients that are blocked on a key. Call this directly if a wait ends without a
    /// change to the key, for example when a consumer group is destroyed.
    #[inline]
    pub fn wake_blocked(&mut self, key: &Key<'_>) {
        let db = self.db;
        if !self.shard_for_key_mut(key).waiters.is_empty() {
            self.signal_ready(db, key);
        }
    }

    /// Queues a key so that its blocked clients are served after the current command.
    pub(super) fn signal_ready(&mut self, db: u16, key: &Key<'_>) {
        let shard = self.shard_for_key_mut(key);
        if !shard.waiters.has_waiters(key.hash) {
            return;
        }
        let kind = shard.db(db).find(key).map(|entry| entry.kind());
        if shard.waiters.mark_ready(db, key, kind) {
            self.effects.ready.push(ReadyKey { db, key: key.bytes.into(), is_from_timer: false });
        }
    }

    #[cold]
    fn touch_watchers(&mut self, key: &Key<'_>) {
        let db = self.db;
        let shard = self.shard_for_key_mut(key);
        let exists = shard.db(db).find(key).is_some();
        if self.effects.undo.is_active() {
            self.effects.undo.defer_touch(db, key.bytes, exists);
        } else {
            self.shard_for_key_mut(key).watchers.touch(db, key.bytes, exists);
        }
    }

    /// Queues a keyspace event if `notify-keyspace-events` enables its class. Call this directly
    /// for additional events, such as `expire` after `SET ... EX`.
    #[inline]
    pub fn notify(&mut self, class: NotifyClass, name: &'static str, key: &Key<'_>) {
        let enabled = self.store.config.notify_keyspace_events.get();
        if enabled & class.0 != 0 {
            self.queue_event(name, key);
        }
    }

    /// Queues the events for a key whose value of type `old` has been replaced as a whole.
    #[inline]
    pub fn notify_overwritten(&mut self, key: &Key<'_>, old: ObjType) {
        let classes = NotifyClass::OVERWRITTEN.0 | NotifyClass::TYPE_CHANGED.0;
        if self.store.config.notify_keyspace_events.get() & classes != 0 {
            self.queue_overwrite_events(key, old);
        }
    }

    #[cold]
    fn queue_overwrite_events(&mut self, key: &Key<'_>, old: ObjType) {
        self.notify(NotifyClass::OVERWRITTEN, "overwritten", key);
        if self.db_for_key(self.db, key).find(key).is_some_and(|new| new.kind() != old) {
            self.notify(NotifyClass::TYPE_CHANGED, "type_changed", key);
        }
    }

    /// Returns an empty list for [`Keyspace::attach_subkeys`].
    #[inline]
    pub fn subkeys(&self, class: NotifyClass) -> Subkeys {
        let enabled = self.store.config.notify_keyspace_events.get();
        let is_enabled = enabled & NotifyClass::ANY_SUBKEY_CHANNEL.0 != 0;
        Subkeys((is_enabled && enabled & class.0 != 0).then(Vec::new))
    }

    /// Adds subkeys to the event `name` of `key`, which has just been queued. A `del` event may
    /// follow it.
    #[inline]
    pub fn attach_subkeys(&mut self, key: &Key<'_>, name: &str, subkeys: Subkeys) {
        if subkeys.names().is_empty() {
            return;
        }
        let found = self.effects.events.iter_mut().rev().find_map(|event| match event {
            Event::Key { name: own, key: own_key, subkeys, .. }
                if *own == name && **own_key == *key.bytes =>
            {
                Some(subkeys)
            }
            _ => None,
        });
        // `CONFIG SET` may have disabled the event in the meantime.
        if let Some(found) = found.filter(|found| found.names().is_empty()) {
            *found = subkeys;
        }
    }

    #[inline(never)]
    fn queue_event(&mut self, name: &'static str, key: &Key<'_>) {
        let (key, subkeys) = (key.bytes.into(), Subkeys::default());
        self.effects.events.push(Event::Key { name, db: self.db, key, subkeys });
    }
}

/// Returns the command that propagates a deletion: `UNLINK` if it is lazy, otherwise `DEL`.
fn delete_command(lazy: bool) -> &'static str {
    if lazy { "UNLINK" } else { "DEL" }
}
