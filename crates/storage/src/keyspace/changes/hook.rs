//! The write hook: triggers all consequences of modifying, expiring or deleting a key.
//!
//! Commands, expiry and eviction report each change once, to [`Keyspace::record`]. As far as its
//! [`KeyEvent`] says so, the hook then:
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

use tsubame_config::{KeyEvent, NotifyClass};

use super::events::{Event, Subkeys};
use crate::key::Key;
use crate::keyspace::view::{Keyspace, ReadyKey};
use crate::object::entry::Entry;
use crate::object::obj::ObjType;
use crate::oplog::{ChangeScope, CommandBuilder};

/// A change to a key, for [`Keyspace::record`].
#[derive(Debug, Clone, Copy)]
pub struct Change<'a> {
    pub(crate) event: KeyEvent,
    pub(crate) count: usize,
    pub(crate) removed: Removed<'a>,
    /// The only elements that have changed. It is empty if they are not known.
    pub(crate) subkeys: &'a [Box<[u8]>],
}

/// What a change has taken away. If it leaves a collection empty, the hook deletes the key.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Removed<'a> {
    Nothing,
    Elements {
        is_empty: bool,
    },
    ExpiredElements {
        is_empty: bool,
    },
    /// The entry has left its table already.
    Key(&'a Entry),
}

impl<'a> Change<'a> {
    /// `count` is added to the dirty counter. It is 0 if the change is counted with another key.
    #[inline]
    pub fn new(event: KeyEvent, count: usize) -> Self {
        Self { event, count, removed: Removed::Nothing, subkeys: &[] }
    }

    /// A change to `count` elements of a collection. If that `is_empty` now, a `del` event follows.
    /// Without elements, as for an `LTRIM` that removes nothing, only the notification is sent.
    #[inline]
    pub fn elements(event: KeyEvent, count: usize, is_empty: bool) -> Self {
        Self { removed: Removed::Elements { is_empty }, ..Self::new(event, count) }
    }

    /// Says that no other elements have changed, so that a change feed can leave those out.
    #[inline]
    pub fn only(self, subkeys: &'a Subkeys) -> Self {
        Self { subkeys: subkeys.names(), ..self }
    }

    /// The expiry or eviction of a key, which the dirty counter does not include.
    #[inline]
    pub(crate) fn departure(event: KeyEvent, entry: &'a Entry) -> Self {
        Self { removed: Removed::Key(entry), ..Self::new(event, 0) }
    }

    #[inline]
    pub(crate) fn empties_key(self) -> bool {
        use Removed::{Elements, ExpiredElements};
        matches!(self.removed, Elements { is_empty: true } | ExpiredElements { is_empty: true })
    }
}

impl Keyspace<'_> {
    /// Reports a change to a key. With a constant event, the compiler removes the tests of it.
    #[inline(always)]
    pub fn record(&mut self, key: &Key<'_>, change: Change<'_>) {
        let Change { event, count, removed, subkeys } = change;
        let has_effect = count > 0 || !matches!(removed, Removed::Elements { .. });
        if self.store.config.change_feed.may_cover(key.bytes) && has_effect && event.is_captured() {
            self.capture(key, Change { event, count, removed, subkeys });
        }
        self.add_dirty(count as u64);
        if count > 0 || event.class() != NotifyClass::NONE {
            self.record_modification(key);
        }
        self.notify(key, event);
        if change.empties_key() {
            self.remove_silently(key);
            self.notify(key, KeyEvent::Del);
        }
        if has_effect && event.invalidates() {
            self.invalidate_key(key);
        }
        if has_effect && event.wakes() {
            self.wake_blocked(key);
        }
        // Elements can expire in the middle of a command, which goes on to use the value.
        if has_effect && event.invalidates() && !matches!(removed, Removed::ExpiredElements { .. })
        {
            self.finish_write(key, count);
        }
    }

    /// Adds `count` to the dirty counter and, if it is not zero, marks the command for propagation.
    #[inline]
    pub(crate) fn add_dirty(&mut self, count: u64) {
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

    /// Propagates the flag of `BLESS`, in a form that Redis and Valkey ignore.
    pub fn propagate_blessed(&mut self, key: &[u8], is_blessed: bool) {
        self.effects.log.rewrite_as_bless(self.db, key, is_blessed);
    }

    /// Propagates a deletion that the server made itself, such as an expiry or an eviction.
    pub(crate) fn propagate_deletion(&mut self, db: u16, key: &Key<'_>, lazy: bool) {
        if self.effects.log.is_enabled {
            let name = delete_command(lazy);
            self.effects.log.push_with(db, |args| args.arg(name).arg(key.bytes));
        }
    }

    /// Deletes a key and reports the change. Returns `true` if the key was in the table, even if it
    /// had already expired.
    pub fn delete(&mut self, key: &Key<'_>) -> bool {
        self.delete_with_event(key, KeyEvent::Del)
    }

    /// Like [`Keyspace::delete`], with another keyspace event. Change feeds do not use its name.
    #[inline]
    pub fn delete_with_event(&mut self, key: &Key<'_>, event: KeyEvent) -> bool {
        let db = self.db;
        let Some(entry) = self.db_for_key_mut(db, key).remove(key) else { return false };
        self.record(key, Change { removed: Removed::Key(&entry), ..Change::new(event, 1) });
        let entry = self.save_for_undo(db, key, entry);
        self.effects.garbage.extend(entry);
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

    /// Notifies the watching, tracking and blocked clients of a key that a load or another store
    /// has changed.
    #[inline(always)]
    pub(crate) fn signal_modified(&mut self, key: &Key<'_>) {
        self.invalidate_key(key);
        self.wake_blocked(key);
    }

    /// Updates the indexes, fails the transactions that watch the key and invalidates client-side caches.
    #[inline(always)]
    pub(crate) fn invalidate_key(&mut self, key: &Key<'_>) {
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

    /// Signals the clients that are blocked on a key.
    #[inline]
    pub(crate) fn wake_blocked(&mut self, key: &Key<'_>) {
        let db = self.db;
        if !self.shard_for_key_mut(key).waiters.is_empty() {
            self.signal_ready(db, key);
        }
    }

    /// Queues a key so that its blocked clients are served after the current command.
    pub(crate) fn signal_ready(&mut self, db: u16, key: &Key<'_>) {
        // A later command of the file may take the element that a client would be served.
        if self.effects.log.is_loading {
            return;
        }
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
    pub fn notify(&mut self, key: &Key<'_>, event: KeyEvent) {
        let enabled = self.store.config.notify_keyspace_events.get();
        if enabled & event.class().0 != 0 {
            self.queue_event(event, key);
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
        self.notify(key, KeyEvent::Overwritten);
        if self.db_for_key(self.db, key).find(key).is_some_and(|new| new.kind() != old) {
            self.notify(key, KeyEvent::TypeChanged);
        }
    }

    /// Returns an empty list for [`Keyspace::attach_subkeys`] and [`Change::only`].
    #[inline]
    pub fn subkeys(&self, key: &Key<'_>, class: NotifyClass) -> Subkeys {
        let is_needed = self.notifies_subkeys(class)
            || class == NotifyClass::HASH && self.store.config.change_feed.may_cover(key.bytes);
        Subkeys(is_needed.then(Vec::new))
    }

    #[inline]
    fn notifies_subkeys(&self, class: NotifyClass) -> bool {
        let enabled = self.store.config.notify_keyspace_events.get();
        enabled & NotifyClass::ANY_SUBKEY_CHANNEL.0 != 0 && enabled & class.0 != 0
    }

    /// Adds subkeys to an event of `key`, which has just been queued. A `del` event may
    /// follow it.
    #[inline]
    pub fn attach_subkeys(&mut self, key: &Key<'_>, event: KeyEvent, subkeys: Subkeys) {
        if subkeys.names().is_empty() || !self.notifies_subkeys(event.class()) {
            return;
        }
        let found = self.effects.events.iter_mut().rev().find_map(|queued| match queued {
            Event::Key { name: own, key: own_key, subkeys, .. }
                if *own == event.name() && **own_key == *key.bytes =>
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
    fn queue_event(&mut self, event: KeyEvent, key: &Key<'_>) {
        let (name, key, subkeys) = (event.name(), key.bytes.into(), Subkeys::default());
        self.effects.events.push(Event::Key { name, db: self.db, key, subkeys });
    }
}

/// Returns the command that propagates a deletion: `UNLINK` if it is lazy, otherwise `DEL`.
fn delete_command(lazy: bool) -> &'static str {
    if lazy { "UNLINK" } else { "DEL" }
}
