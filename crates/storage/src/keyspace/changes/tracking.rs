//! The tracking table for client-side caching: which clients may have cached which keys.
//!
//! A read by a tracking client is recorded in the key's shard, under the same latch as the read. A
//! writer looks up the readers under that latch too, so no change can fall between a read and its
//! record. The invalidation removes the record, because the client must read the key again to cache
//! it. As in Valkey, keys are tracked by name, regardless of the database.
//!
//! This module stores only client IDs. [`Trackers`](crate::pubsub::Trackers) delivers the
//! invalidations.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use tsubame_base::sys::lazy_free;
use tsubame_types::blob::Field;
use tsubame_types::table::Table;

use super::events::{Event, Invalidation};
use crate::key::{Key, key_slot};
use crate::keyspace::view::Keyspace;

/// Disconnected readers of a key are pruned when it has this many readers, and at every higher
/// power of two.
const PRUNE_READERS_MIN: usize = 16;

/// The number of buckets that one step of pruning visits.
const PRUNE_STEP_BUCKETS: usize = 16;

/// The tracked keys of one shard. Maps each key name to the sorted IDs of its readers.
#[derive(Default)]
pub struct TrackingTable {
    keys: Table<Field>,
    /// Total number of readers over all keys.
    readers: usize,
}

fn ids(readers: &[u8]) -> &[[u8; 8]] {
    readers.as_chunks().0
}

impl TrackingTable {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Adds a reader of a key. `is_connected` decides which other readers to keep when the list is
    /// pruned.
    fn add(&mut self, key: &Key<'_>, reader: u64, is_connected: impl Fn(u64) -> bool) {
        let Some(mut entry) = self.keys.find_mut(key.hash, key.bytes) else {
            let field = Field::new(key.bytes, &reader.to_le_bytes(), None);
            self.keys.insert_unique(key.hash, field);
            self.readers += 1;
            return;
        };
        let old = ids(entry.value());
        let Err(at) = old.binary_search_by_key(&reader, |id| u64::from_le_bytes(*id)) else {
            return;
        };
        let before = old.len();
        let (smaller, larger) = old.split_at(at);
        let mut new = [smaller, &[reader.to_le_bytes()], larger].concat();
        if before >= PRUNE_READERS_MIN && before.is_power_of_two() {
            new.retain(|id| *id == reader.to_le_bytes() || is_connected(u64::from_le_bytes(*id)));
        }
        entry.set(new.as_flattened(), None);
        self.readers = self.readers + new.len() - before;
    }

    /// Removes disconnected readers from a few buckets, and the keys that have no reader left.
    /// Returns the next cursor, or 0 at the end of the table.
    fn prune(&mut self, mut cursor: u64, is_connected: impl Fn(u64) -> bool) -> u64 {
        let is_kept = |id: &[u8; 8]| is_connected(u64::from_le_bytes(*id));
        let mut unread: Vec<Box<[u8]>> = Vec::new();
        for _ in 0..PRUNE_STEP_BUCKETS {
            cursor = self.keys.scan_mut(cursor, |entry| {
                let old = ids(entry.value());
                if old.iter().all(is_kept) {
                    return;
                }
                let kept: Vec<[u8; 8]> = old.iter().copied().filter(is_kept).collect();
                self.readers -= old.len() - kept.len();
                entry.set(kept.as_flattened(), None);
                if kept.is_empty() {
                    unread.push(entry.name().into());
                }
            });
            if cursor == 0 {
                break;
            }
        }
        unread.iter().for_each(|name| _ = self.take(&Key::new(name)));
        cursor
    }

    /// Removes a key and returns its readers.
    fn take(&mut self, key: &Key<'_>) -> Option<Box<[u64]>> {
        let entry = self.keys.remove(key.hash, key.bytes)?;
        let readers: Box<[u64]> =
            ids(entry.value()).iter().map(|id| u64::from_le_bytes(*id)).collect();
        self.readers -= readers.len();
        Some(readers)
    }
}

/// Client tracking state that is shared by all shards.
#[derive(Debug, Default)]
pub struct TrackingState {
    /// A client has tracking enabled, or tracked keys remain. Otherwise writes skip all tracking
    /// work.
    is_enabled: AtomicBool,
    /// Number of clients with tracking enabled.
    clients: AtomicUsize,
    /// How many of `clients` are in broadcasting (`BCAST`) mode.
    bcast_clients: AtomicUsize,
    /// Boxed to avoid false sharing with the fields above, which every write reads.
    counts: Box<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    keys: AtomicUsize,
    readers: AtomicUsize,
    departures: AtomicU64,
}

impl TrackingState {
    /// Returns `true` if writes must check for tracking clients.
    ///
    /// A relaxed load is enough: a writer latches the shard after a tracking client's read has
    /// released it, and so sees the flag.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Returns `true` if any client has tracking enabled.
    pub fn has_clients(&self) -> bool {
        self.clients.load(Ordering::Relaxed) > 0
    }

    /// Returns `true` if any client is in broadcasting mode.
    pub fn has_bcast_clients(&self) -> bool {
        self.bcast_clients.load(Ordering::Relaxed) > 0
    }

    /// Sets the numbers of tracking and broadcasting clients. Calls must not be concurrent.
    pub fn set_client_counts(&self, clients: usize, bcast_clients: usize) {
        self.bcast_clients.store(bcast_clients, Ordering::Relaxed);
        if clients < self.clients.swap(clients, Ordering::Relaxed) {
            self.counts.departures.fetch_add(1, Ordering::Relaxed);
        }
        if clients > 0 || self.keys() == 0 {
            self.is_enabled.store(clients > 0, Ordering::Release);
        }
    }

    /// Returns how often a client has disabled tracking or disconnected with tracking enabled.
    pub fn departures(&self) -> u64 {
        self.counts.departures.load(Ordering::Relaxed)
    }

    /// Returns the number of tracked keys.
    pub fn keys(&self) -> usize {
        self.counts.keys.load(Ordering::Relaxed)
    }

    /// Returns the total number of readers over all tracked keys.
    pub fn readers(&self) -> usize {
        self.counts.readers.load(Ordering::Relaxed)
    }

    /// Claims one key for eviction if more than `max` are tracked, so that two workers never evict
    /// for the same excess. On success, the caller evicts a key and then calls
    /// [`TrackingState::release_claim`].
    fn claim_excess(&self, max: usize) -> bool {
        let decrement = |keys: usize| keys.checked_sub(1).filter(|_| keys > max);
        self.counts.keys.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok()
    }

    fn release_claim(&self) {
        self.counts.keys.fetch_add(1, Ordering::Relaxed);
    }
}

impl Keyspace<'_> {
    /// Applies `update` to the tracking table of a shard and adjusts the global counts.
    fn update_tracking_table<R>(
        &mut self,
        shard: usize,
        update: impl FnOnce(&mut TrackingTable) -> R,
    ) -> R {
        let tracked = &mut self.shard_mut(shard).tracked;
        let before = (tracked.keys.len(), tracked.readers);
        let result = update(tracked);
        let after = (tracked.keys.len(), tracked.readers);
        let counts = &self.store.tracking.counts;
        for (count, before, after) in
            [(&counts.keys, before.0, after.0), (&counts.readers, before.1, after.1)]
        {
            if before != after {
                // A negative difference wraps around, which subtracts.
                count.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
            }
        }
        result
    }

    /// Records that a client has read a key and may have cached it.
    pub fn track_read(&mut self, key: &Key<'_>, reader: u64, is_connected: impl Fn(u64) -> bool) {
        let shard = self.store.shards.of_slot(key.slot);
        self.update_tracking_table(shard, |tracked| tracked.add(key, reader, is_connected));
    }

    /// Removes disconnected readers from a part of the tracking table of a latched shard. Returns
    /// the next cursor, or 0 at the end of the table.
    pub fn prune_readers(
        &mut self,
        shard: usize,
        cursor: u64,
        is_connected: impl Fn(u64) -> bool,
    ) -> u64 {
        self.update_tracking_table(shard, |tracked| tracked.prune(cursor, is_connected))
    }

    /// Queues the invalidation of a modified key. In a scratch store, also records the change.
    #[inline(never)]
    pub(crate) fn queue_invalidation(&mut self, key: &Key<'_>) {
        if let Some(changes) = &self.store.changed_keys {
            changes.lock().insert((key.hash, self.db));
        }
        self.invalidate(self.db, key, Some(self.writer_id));
    }

    fn invalidate(&mut self, db: u16, key: &Key<'_>, writer_id: Option<u64>) {
        let readers = self.take_readers(key);
        if !readers.is_empty() || self.store.tracking.has_bcast_clients() {
            let invalidation = Invalidation { db, key: key.bytes.into(), readers, writer_id };
            self.effects.events.push(Event::Invalidate(invalidation));
        }
    }

    pub(crate) fn take_readers(&mut self, key: &Key<'_>) -> Box<[u64]> {
        let shard = self.store.shards.of_slot(key.slot);
        if self.shard(shard).tracked.is_empty() {
            return Box::default();
        }
        self.update_tracking_table(shard, |tracked| tracked.take(key)).unwrap_or_default()
    }

    /// Clears all tracking tables and queues an invalidation of all keys. All shards must be held.
    pub(crate) fn queue_invalidate_all(&mut self) {
        if !self.store.tracking.is_enabled() {
            return;
        }
        let shards = 0..self.store.shards.count();
        let tables: Vec<TrackingTable> = shards
            .filter_map(|shard| {
                let is_empty = self.shard(shard).tracked.is_empty();
                (!is_empty).then(|| self.update_tracking_table(shard, std::mem::take))
            })
            .collect();
        if !tables.is_empty() {
            lazy_free::free_in_background(tables);
        }
        if self.effects.events.last() != Some(&Event::InvalidateAll) {
            self.effects.events.push(Event::InvalidateAll);
        }
    }

    /// Invalidates the keys of a slot that has moved to another node, because this node will not
    /// see further changes.
    pub fn invalidate_slot(&mut self, slot: u16) {
        if !self.store.tracking.is_enabled() {
            return;
        }
        let shard = self.store.shards.of_slot(slot);
        let data = self.shard(shard);
        // Includes tracked keys that do not exist, since clients may have cached the miss.
        let tracked = data.tracked.keys.iter().map(|key| key.name().to_vec());
        let tracked: Vec<Vec<u8>> = tracked.filter(|name| key_slot(name) == slot).collect();
        let mut present = Vec::new();
        if self.store.tracking.has_bcast_clients() {
            for (number, db) in data.dbs().iter() {
                let entries = db.slot_table(slot).into_iter().flat_map(|table| table.iter());
                present.extend(entries.map(|entry| (number, entry.key_bytes().to_vec())));
            }
        }
        tracked.iter().for_each(|name| self.invalidate(0, &Key::new(name), None));
        for (db, name) in present {
            self.invalidate(db, &Key::new(&name), Some(self.writer_id));
        }
    }

    /// Evicts a random tracked key of a shard and invalidates it, if more than `max` keys are
    /// tracked in total. Returns `false` if the limit is not exceeded or the shard has no tracked
    /// key.
    pub fn evict_tracked_key(&mut self, shard: usize, max: usize) -> bool {
        let random = self.shard(shard).tracked.keys.random(&mut rand::rng());
        let Some(name) = random.map(|key| key.name().to_vec()) else { return false };
        // The owner of a locked key may have read it, and its reply must precede the invalidation.
        if self.is_locked(Key::new(&name).id()) || !self.store.tracking.claim_excess(max) {
            return false;
        }
        self.invalidate(0, &Key::new(&name), None);
        self.store.tracking.release_claim();
        true
    }

    /// Takes the tracking table of a shard if it is not empty and no client has tracking enabled.
    pub fn take_unused_tracking_table(&mut self, shard: usize) -> Option<TrackingTable> {
        let is_unused = !self.store.tracking.has_clients() && !self.shard(shard).tracked.is_empty();
        is_unused.then(|| self.update_tracking_table(shard, std::mem::take))
    }

    /// Discards the queued events from index `from` on, after a rollback. Readers of invalidated
    /// keys are tracked again, because their cached values are still valid.
    pub fn rollback_events(&mut self, from: usize) {
        // A command such as `SUBSCRIBE` may have published the earlier events.
        let from = from.min(self.effects.events.len());
        for event in self.effects.events.split_off(from) {
            match event {
                Event::Invalidate(Invalidation { key, readers, .. }) => {
                    let key = Key::new(&key);
                    readers.iter().for_each(|reader| self.track_read(&key, *reader, |_| true));
                }
                // The tracking tables are gone, so clients would miss later changes.
                Event::InvalidateAll => self.effects.events.push(event),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_are_deduplicated_and_disconnected_ones_pruned() {
        let mut tracked = TrackingTable::default();
        let key = Key::new(b"key");
        for reader in [5, 3, 5, 9, 3, u64::MAX] {
            tracked.add(&key, reader, |_| true);
        }
        tracked.add(&Key::new(b"other"), 3, |_| true);
        assert_eq!((tracked.keys.len(), tracked.readers), (2, 5));
        assert_eq!(tracked.take(&key).as_deref(), Some(&[3, 5, 9, u64::MAX][..]));
        assert_eq!(tracked.take(&key), None);
        assert_eq!((tracked.keys.len(), tracked.readers), (1, 1));
        // Each client connects, reads the key and disconnects.
        for reader in 0..10_000 {
            tracked.add(&key, reader, |other| other == 0 || other == reader);
            assert!(
                tracked.readers <= 2 * PRUNE_READERS_MIN + 2,
                "{} after {reader}",
                tracked.readers
            );
        }
        assert_eq!(tracked.take(&key).map(|readers| readers[0]), Some(0));
    }

    #[test]
    fn each_excess_key_is_claimed_once() {
        let tracking = TrackingState::default();
        tracking.counts.keys.store(5, Ordering::Relaxed);
        assert_eq!((0..9).filter(|_| tracking.claim_excess(3)).count(), 2);
        tracking.release_claim();
        assert_eq!(tracking.keys(), 4);
    }
}
