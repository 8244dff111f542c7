//! Client-side caching: which clients may have which keys in their caches.
//!
//! Who reads a key with tracking on is noted in the key's shard, under the lock that the key was read under.
//! Whoever changes the key finds its readers there, under the same lock: no change falls between a read and its
//! note. They are forgotten with that, for what a client has dropped it has to read again. As in Valkey a key
//! is known by its name alone, whatever the database.
//!
//! Readers are ids here. How these clients are told is not known: see [`Trackers`](crate::pubsub::Trackers).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::events::{Event, StaleKey};
use super::key::{Key, key_slot};
use super::view::Keyspace;
use crate::sys::lazy_free;
use crate::types::blob::Field;
use crate::types::table::Table;

/// When a key has had so many readers, and whenever they are twice as many again, those are forgotten who are
/// not there any more.
const READERS_MANY: usize = 16;

/// The tracked keys of one shard: their names, each with the ids of its readers, which ascend.
#[derive(Default)]
pub struct Tracked {
    keys: Table<Field>,
    /// Over all keys.
    readers: usize,
}

fn ids(readers: &[u8]) -> &[[u8; 8]] {
    readers.as_chunks().0
}

impl Tracked {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Adds a reader of a key. `is_there` tells of others whether they still are.
    fn add(&mut self, key: &Key<'_>, reader: u64, is_there: impl Fn(u64) -> bool) {
        let Some(mut known) = self.keys.find_mut(key.hash, key.bytes) else {
            let field = Field::new(key.bytes, &reader.to_le_bytes(), None);
            self.keys.insert_unique(key.hash, field);
            self.readers += 1;
            return;
        };
        let old = ids(known.value());
        let Err(at) = old.binary_search_by_key(&reader, |id| u64::from_le_bytes(*id)) else {
            return;
        };
        let before = old.len();
        let (smaller, larger) = old.split_at(at);
        let mut new = [smaller, &[reader.to_le_bytes()], larger].concat();
        if before >= READERS_MANY && before.is_power_of_two() {
            new.retain(|id| *id == reader.to_le_bytes() || is_there(u64::from_le_bytes(*id)));
        }
        known.set(new.as_flattened(), None);
        self.readers = self.readers + new.len() - before;
    }

    /// Forgets a key, and answers who has read it.
    fn take(&mut self, key: &Key<'_>) -> Option<Box<[u64]>> {
        let known = self.keys.remove(key.hash, key.bytes)?;
        let readers: Box<[u64]> =
            ids(known.value()).iter().map(|id| u64::from_le_bytes(*id)).collect();
        self.readers -= readers.len();
        Some(readers)
    }
}

/// What there is of client-side caching in all shards together.
#[derive(Debug, Default)]
pub struct Tracking {
    /// Somebody has tracking on, or keys are left that somebody had tracked: else nobody has to look further.
    is_on: AtomicBool,
    /// Clients with tracking on.
    clients: AtomicUsize,
    /// Those of them who hear of keys that they have not read, too.
    listeners: AtomicUsize,
    /// Apart, since what is above is looked at with every change.
    counts: Box<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    keys: AtomicUsize,
    readers: AtomicUsize,
}

impl Tracking {
    /// Whether changes may matter to somebody who has tracking on.
    ///
    /// Whoever changes a key after such a client has read it has its shard after him, and so sees that he is there.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Whether anybody has tracking on.
    pub fn has_clients(&self) -> bool {
        self.clients.load(Ordering::Relaxed) > 0
    }

    /// Whether anybody hears of keys that he has not read.
    pub fn has_listeners(&self) -> bool {
        self.listeners.load(Ordering::Relaxed) > 0
    }

    /// Notes how many clients have tracking on, and how many of them hear of all keys. Nobody else does at the same
    /// time.
    pub fn note_clients(&self, clients: usize, listeners: usize) {
        self.listeners.store(listeners, Ordering::Relaxed);
        self.clients.store(clients, Ordering::Relaxed);
        if clients > 0 || self.keys() == 0 {
            self.is_on.store(clients > 0, Ordering::Release);
        }
    }

    /// Keys that are tracked.
    pub fn keys(&self) -> usize {
        self.counts.keys.load(Ordering::Relaxed)
    }

    /// Readers over all tracked keys.
    pub fn readers(&self) -> usize {
        self.counts.readers.load(Ordering::Relaxed)
    }

    /// Puts one key aside if there are more than `max`, so that no two forget the same excess. Who does forgets
    /// a key and then calls [`Tracking::settle`].
    fn claim_excess(&self, max: usize) -> bool {
        let less = |keys: usize| keys.checked_sub(1).filter(|_| keys > max);
        self.counts.keys.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    fn settle(&self) {
        self.counts.keys.fetch_add(1, Ordering::Relaxed);
    }
}

impl Keyspace<'_> {
    /// Changes what a shard knows of tracked keys, and keeps the account of it.
    fn change_tracked<R>(&mut self, shard: usize, change: impl FnOnce(&mut Tracked) -> R) -> R {
        let tracked = &mut self.shard_mut(shard).tracked;
        let before = (tracked.keys.len(), tracked.readers);
        let result = change(tracked);
        let after = (tracked.keys.len(), tracked.readers);
        let counts = &self.store.tracking.counts;
        for (count, before, after) in
            [(&counts.keys, before.0, after.0), (&counts.readers, before.1, after.1)]
        {
            if before != after {
                // Less is more by a number that wraps around.
                count.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
            }
        }
        result
    }

    /// Notes that a client has read a key, which may be in its cache from now on.
    pub fn note_reader(&mut self, key: &Key<'_>, reader: u64, is_there: impl Fn(u64) -> bool) {
        let shard = self.store.shards.of_slot(key.slot);
        self.change_tracked(shard, |tracked| tracked.add(key, reader, is_there));
    }

    /// A key has changed while somebody has tracking on.
    #[inline(never)]
    pub(super) fn note_stale(&mut self, key: &Key<'_>) {
        if let Some(changes) = &self.store.changes {
            changes.lock().insert((key.hash, self.db));
        }
        let readers = self.take_readers(key);
        if !readers.is_empty() || self.store.tracking.has_listeners() {
            let (key, author) = (key.bytes.into(), Some(self.author));
            self.effects.events.push(Event::Stale(StaleKey { key, readers, author }));
        }
    }

    pub(super) fn take_readers(&mut self, key: &Key<'_>) -> Box<[u64]> {
        let shard = self.store.shards.of_slot(key.slot);
        if self.shard(shard).tracked.is_empty() {
            return Box::default();
        }
        self.change_tracked(shard, |tracked| tracked.take(key)).unwrap_or_default()
    }

    /// Any key may have changed: all that anybody has in a cache is to be dropped. Every shard is held.
    pub(super) fn note_all_stale(&mut self) {
        if !self.store.tracking.is_on() {
            return;
        }
        let shards = 0..self.store.shards.count();
        let gone: Vec<Tracked> = shards
            .filter_map(|shard| {
                let is_empty = self.shard(shard).tracked.is_empty();
                (!is_empty).then(|| self.change_tracked(shard, std::mem::take))
            })
            .collect();
        if !gone.is_empty() {
            lazy_free::discard_many(gone);
        }
        if self.effects.events.last() != Some(&Event::AllStale) {
            self.effects.events.push(Event::AllStale);
        }
    }

    /// Another node changes the keys of a slot from now on: nobody will hear of it from this one.
    pub fn note_slot_lost(&mut self, slot: u16) {
        if !self.store.tracking.is_on() {
            return;
        }
        let shard = self.store.shards.of_slot(slot);
        let data = self.shard(shard);
        // Those who read a key that was not there have to be told, too.
        let tracked = data.tracked.keys.iter().map(|key| key.name().to_vec());
        let mut names: Vec<Vec<u8>> = tracked.filter(|name| key_slot(name) == slot).collect();
        if self.store.tracking.has_listeners() {
            let tables = data.dbs().iter().filter_map(|db| db.slot_table(slot));
            names.extend(tables.flat_map(|table| table.iter()).map(|key| key.key_bytes().to_vec()));
        }
        names.iter().for_each(|name| self.note_stale(&Key::new(name)));
    }

    /// Forgets one of the tracked keys of a shard if there are more than `max` in all; its readers are told as
    /// if it had changed. `false`: there are not, or there is none here.
    pub fn forget_excess(&mut self, shard: usize, max: usize) -> bool {
        let random = self.shard(shard).tracked.keys.random(&mut rand::rng());
        let Some(name) = random.map(|key| key.name().to_vec()) else { return false };
        if !self.store.tracking.claim_excess(max) {
            return false;
        }
        let readers = self.take_readers(&Key::new(&name));
        let stale = StaleKey { key: name.into(), readers, author: None };
        self.effects.events.push(Event::Stale(stale));
        self.store.tracking.settle();
        true
    }

    /// Takes out what is known of a shard's tracked keys, if nobody has tracking on any more who would have to
    /// be told.
    pub fn take_untold(&mut self, shard: usize) -> Option<Tracked> {
        let is_left = !self.store.tracking.has_clients() && !self.shard(shard).tracked.is_empty();
        is_left.then(|| self.change_tracked(shard, std::mem::take))
    }

    /// Takes back what was to be told of changes that are undone, from the event at `from` on: their readers
    /// have what is there.
    pub fn take_back_events(&mut self, from: usize) {
        for event in self.effects.events.split_off(from) {
            if let Event::Stale(StaleKey { key, readers, .. }) = event {
                let key = Key::new(&key);
                readers.iter().for_each(|reader| self.note_reader(&key, *reader, |_| true));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reader_is_known_once_and_those_who_have_left_are_forgotten() {
        let mut tracked = Tracked::default();
        let key = Key::new(b"key");
        for reader in [5, 3, 5, 9, 3, u64::MAX] {
            tracked.add(&key, reader, |_| true);
        }
        tracked.add(&Key::new(b"other"), 3, |_| true);
        assert_eq!((tracked.keys.len(), tracked.readers), (2, 5));
        assert_eq!(tracked.take(&key).as_deref(), Some(&[3, 5, 9, u64::MAX][..]));
        assert_eq!(tracked.take(&key), None);
        assert_eq!((tracked.keys.len(), tracked.readers), (1, 1));
        // Each comes, reads and goes.
        for reader in 0..10_000 {
            tracked.add(&key, reader, |other| other == 0 || other == reader);
            assert!(tracked.readers <= 2 * READERS_MANY + 2, "{} after {reader}", tracked.readers);
        }
        assert_eq!(tracked.take(&key).map(|readers| readers[0]), Some(0));
    }

    #[test]
    fn what_is_beyond_the_limit_is_claimed_once() {
        let tracking = Tracking::default();
        tracking.counts.keys.store(5, Ordering::Relaxed);
        assert_eq!((0..9).filter(|_| tracking.claim_excess(3)).count(), 2);
        tracking.settle();
        assert_eq!(tracking.keys(), 4);
    }
}
