//! The door of changes: what follows from a change of a key's value or deadline, or from its going.
//!
//! Commands, expiry and eviction say once what they changed, and all follows that has to:
//!
//! * INFO's `rdb_changes_since_last_save` counts what commands change;
//! * the log tells of it: by the running command as it came, unless that says as what else it travels;
//! * the key's event is reported, if `notify-keyspace-events` wants its class;
//! * transactions of those who watch the key fail;
//! * clients that may have it in their caches are told;
//! * clients that wait for the key are served.
//!
//! Whole databases that are emptied or exchanged have a door of their own (`flush.rs`).

use super::events::{Event, NotifyClass};
use super::key::Key;
use super::view::{Keyspace, ReadyKey};
use crate::oplog::{Changed, Words};

impl Keyspace<'_> {
    /// What the running command has done counts as so many changes.
    #[inline]
    pub(super) fn count_changes(&mut self, count: u64) {
        self.stats.dirty.add(count);
        if count > 0 {
            self.effects.log.note_change();
        }
    }

    /// The running command has changed something that is no key, such as a library of functions.
    pub fn changed_apart(&mut self) {
        self.count_changes(1);
    }

    /// Whether somebody reads the log, for what would be collected for it alone.
    #[inline]
    pub fn is_logged(&self) -> bool {
        self.effects.log.is_on
    }

    /// Says as what the running command travels, where it would not do the same again as it came. More
    /// than one call: as all of these.
    #[inline]
    pub fn travels_as(&mut self, words: impl FnOnce(Words<'_>) -> Words<'_>) {
        let log = &mut self.effects.log;
        if log.is_on {
            log.note_told();
            if !log.is_muted {
                log.compose(self.db, words);
            }
        }
    }

    /// Says that the running command does not travel as it came, be it that there is nothing to tell.
    pub fn travels_apart(&mut self) {
        if self.effects.log.is_on {
            self.effects.log.note_told();
        }
    }

    /// As [`Keyspace::travels_as`] for a command that has emptied its key.
    pub fn travels_as_removal(&mut self, key: &Key<'_>) {
        let name = removal(self.store.config.lazyfree_lazy_server_del.get());
        self.travels_as(|words| words.word(name).word(key.bytes));
    }

    /// Tells the log that a key went which no command took.
    pub(super) fn log_removal(&mut self, db: u16, key: &Key<'_>, lazily: bool) {
        if self.effects.log.is_on {
            let name = removal(lazily);
            self.effects.log.compose(db, |words| words.word(name).word(key.bytes));
        }
    }

    /// A key was changed, which counts as `count` changes: none if it counts with another key.
    #[inline]
    pub fn changed(
        &mut self,
        key: &Key<'_>,
        class: NotifyClass,
        event: &'static str,
        count: usize,
    ) {
        self.count_changes(count as u64);
        self.note_modified(key);
        self.notify(class, event, key);
        self.touched(key);
    }

    /// As [`Keyspace::changed`] where a key has less than before and stays: there is nothing new that anybody
    /// could wait for.
    pub fn diminished(
        &mut self,
        key: &Key<'_>,
        class: NotifyClass,
        event: &'static str,
        count: usize,
    ) {
        self.count_changes(count as u64);
        self.note_modified(key);
        self.notify(class, event, key);
        self.tell_followers(key);
    }

    /// Counts changes of what the consumer groups of a stream remember. These are none of the key to those who
    /// watch it.
    pub fn annotated(&mut self, key: &Key<'_>, count: usize) {
        self.count_changes(count as u64);
        if count > 0 {
            self.note_modified(key);
        }
    }

    /// As [`Keyspace::changed`] where a collection may have lost its last element: if it `is_empty`,
    /// the key goes after the event, with one of its own. A `count` of 0 is an event but no change, as
    /// of an LTRIM that keeps everything.
    #[inline]
    pub fn reduced(
        &mut self,
        key: &Key<'_>,
        class: NotifyClass,
        event: &'static str,
        count: usize,
        is_empty: bool,
    ) {
        self.note_modified(key);
        self.notify(class, event, key);
        if is_empty {
            self.clear(key);
            self.notify(NotifyClass::GENERIC, "del", key);
        }
        if count > 0 {
            self.count_changes(count as u64);
            self.touched(key);
        }
    }

    /// Deletes a key because somebody wants it gone, even one that has expired and was not met yet.
    /// Whether it was there.
    pub fn delete(&mut self, key: &Key<'_>) -> bool {
        let was_there = self.clear(key);
        if was_there {
            self.changed(key, NotifyClass::GENERIC, "del", 1);
        }
        was_there
    }

    /// Takes a key out, if it is there, to make room for another entry. Nobody is told: the caller tells
    /// of that one.
    pub fn clear(&mut self, key: &Key<'_>) -> bool {
        let db = self.db;
        let Some(entry) = self.db_of_mut(db, key).remove(key) else { return false };
        let entry = self.retire(db, key, entry);
        self.effects.garbage.extend(entry);
        true
    }

    /// Tells those who registered for the key in its shard, which nearly always is nobody. By itself
    /// for changes that have no event.
    #[inline]
    pub fn touched(&mut self, key: &Key<'_>) {
        self.tell_followers(key);
        self.wake(key);
    }

    /// Tells those who watch the key, and those who may have it in a cache.
    #[inline]
    pub(super) fn tell_followers(&mut self, key: &Key<'_>) {
        self.effects.log.note_key(Changed::Key(key.hash));
        if !self.shard_of_mut(key).watchers.is_empty() {
            self.tell_watchers(key);
        }
        if self.store.tracking.is_on() {
            self.note_stale(key);
        }
    }

    /// Has those who wait for a key served, or told that they wait in vain. By itself where that follows from
    /// no change of the key, as when the group goes that they read as.
    #[inline]
    pub fn wake(&mut self, key: &Key<'_>) {
        let db = self.db;
        if !self.shard_of_mut(key).waiters.is_empty() {
            self.signal_ready(db, key);
        }
    }

    /// Has those who wait for a key served from what it holds now, once the command is over.
    pub(super) fn signal_ready(&mut self, db: u16, key: &Key<'_>) {
        let shard = self.shard_of_mut(key);
        if !shard.waiters.is_awaited(key.hash) {
            return;
        }
        let kind = shard.db(db).find(key).map(|entry| entry.kind());
        if shard.waiters.note_change(db, key, kind) {
            self.effects.ready.push(ReadyKey { db, key: key.bytes.into() });
        }
    }

    #[cold]
    fn tell_watchers(&mut self, key: &Key<'_>) {
        let db = self.db;
        let shard = self.shard_of_mut(key);
        let is_there = shard.db(db).find(key).is_some();
        if self.effects.undo.is_on() {
            self.effects.undo.note_touched(db, key.bytes, is_there);
        } else {
            self.shard_of_mut(key).watchers.touch(db, key.bytes, is_there);
        }
    }

    /// Reports an event, if `notify-keyspace-events` wants its class. By itself for a further event of a
    /// change, such as the `expire` of a SET with a deadline.
    #[inline]
    pub fn notify(&mut self, class: NotifyClass, name: &'static str, key: &Key<'_>) {
        let wanted = self.store.config.notify_keyspace_events.get();
        if wanted & class.0 != 0 {
            self.report(name, key);
        }
    }

    #[inline(never)]
    fn report(&mut self, name: &'static str, key: &Key<'_>) {
        self.effects.events.push(Event::Key { name, db: self.db, key: key.bytes.into() });
    }
}

/// Whoever follows frees a key as lazily as we do.
fn removal(lazily: bool) -> &'static str {
    if lazily { "UNLINK" } else { "DEL" }
}
