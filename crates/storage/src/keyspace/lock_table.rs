//! Long-term key locks. A command that needs a locked key is parked and retried after the lock is
//! released.
//!
//! `MIGRATE` locks its keys while it sends copies to the target, and deletes them once the target
//! has confirmed. Clients therefore never modify a key that has already been sent, and never see it
//! on both servers.
//!
//! A long-running command locks its keys and detaches their entries ([`super::detached`]), leaving
//! empty placeholders. Operations that need all values ([`LockTable::has_detached`]) or all values
//! of a slot ([`LockTable::is_slot_attached`]) must also wait.
//!
//! A key is locked and unlocked only while its shard is latched, so the latch holder always sees
//! the current state.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, Hash};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tsubame_base::shard::StarvationGuard;

use super::key::Key;

/// The locked keys, identified by hash. A hash collision only makes an unrelated key wait.
#[derive(Debug, Default)]
pub struct LockTable {
    count: AtomicUsize,
    hashes: Mutex<Multiset<u64>>,
    /// Locked keys whose owner is a script that has exceeded the busy threshold.
    busy: Mutex<Multiset<u64>>,
    /// Detached keys that had an expiry time.
    volatile: Mutex<Multiset<u64>>,
    /// Number of commands, scripts and transactions that have detached entries.
    detached_owners: AtomicUsize,
    /// How many of `detached_owners` are scripts or transactions.
    detached_transactions: AtomicUsize,
    /// The slots of the detached keys, with one element per key.
    detached_slots: Mutex<Multiset<u16>>,
    /// The slots of transactions that wrote before they detached. The set of key names in these
    /// slots is uncommitted and must not be observed.
    uncommitted_slots: Mutex<Multiset<u16>>,
    /// Prevents starvation of operations that can run only while no key is locked.
    pub starvation_guard: StarvationGuard,
    /// Prevents starvation of operations that wait for `uncommitted_slots`.
    pub listing_starvation_guard: StarvationGuard,
}

impl LockTable {
    /// Returns `true` if any key is locked. While none is, this load is the only overhead.
    #[inline]
    pub fn has_locks(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Returns the number of key locks.
    pub fn lock_count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns `true` if the key with this hash is locked.
    pub fn is_locked(&self, hash: u64) -> bool {
        self.has_locks() && self.hashes.lock().contains(&hash)
    }

    /// Returns the sequence number of the oldest lock on any of these keys, or `None` if none is
    /// locked. Locks are numbered in the order of their acquisition.
    pub fn oldest_lock(&self, hashes: impl Iterator<Item = u64>) -> Option<u32> {
        let locked = self.has_locks().then(|| self.hashes.lock())?;
        hashes.filter_map(|hash| Some(locked.counts.get(&hash)?.1)).min()
    }

    /// Returns `true` if any entries are detached.
    pub fn has_detached(&self) -> bool {
        self.detached_owners.load(Ordering::Relaxed) > 0
    }

    /// Returns `true` if `MIGRATE` has locked any key.
    pub fn has_migrating(&self) -> bool {
        self.has_locks() && self.hashes.lock().len > self.detached_slots.lock().len
    }

    /// Returns `true` if no entry of the slot is detached, so that the slot can be copied or
    /// dropped. Its shard must be latched. A `false` result is reported to the starvation guard,
    /// which after a delay stops further commands from detaching.
    pub fn is_slot_attached(&self, slot: u16, now_ms: u64) -> bool {
        let is_attached = !self.has_detached() || !self.detached_slots.lock().contains(&slot);
        if !is_attached {
            self.starvation_guard.record_failure(now_ms);
        }
        is_attached
    }

    /// Returns the number of single commands that have detached entries.
    pub fn offloaded_commands(&self) -> usize {
        self.detached_owners
            .load(Ordering::Relaxed)
            .saturating_sub(self.detached_transactions.load(Ordering::Relaxed))
    }

    /// Records that the entries just detached belong to a script or transaction, which has
    /// uncommitted writes in the given slots.
    pub fn begin_transaction(&self, uncommitted: &[u16]) {
        self.detached_transactions.fetch_add(1, Ordering::Relaxed);
        self.uncommitted_slots.lock().extend(uncommitted.iter().copied());
    }

    /// Reverses [`Self::begin_transaction`], just before the entries are reattached.
    pub fn end_transaction(&self, uncommitted: &[u16]) {
        self.detached_transactions.fetch_sub(1, Ordering::Relaxed);
        self.uncommitted_slots.lock().remove_all(uncommitted.iter().copied());
    }

    /// Returns `true` if a slot that matches `filter` has key names that reflect an uncommitted
    /// transaction.
    pub fn has_uncommitted_slot(&self, filter: impl Fn(u16) -> bool) -> bool {
        self.uncommitted_slots.lock().counts.keys().any(|slot| filter(*slot))
    }

    /// Marks keys as owned by a busy script, until they are reattached.
    pub fn mark_busy(&self, hashes: impl Iterator<Item = u64>) {
        self.busy.lock().extend(hashes);
    }

    /// Returns `true` if a busy script owns the key with this hash.
    pub fn is_busy(&self, hash: u64) -> bool {
        self.busy.lock().contains(&hash)
    }

    /// Locks keys whose entries are about to be detached. Their shards must be latched.
    pub(super) fn lock_detached<'k>(&self, keys: impl Iterator<Item = Key<'k>> + Clone) {
        self.detached_slots.lock().extend(keys.clone().map(|key| key.slot));
        self.detached_owners.fetch_add(1, Ordering::Relaxed);
        self.lock(keys.map(|key| key.hash));
    }

    /// Records which of the keys being detached have an expiry time. The hashes must be distinct.
    pub(super) fn record_volatile(&self, hashes: impl Iterator<Item = u64>) {
        self.volatile.lock().extend(hashes);
    }

    /// Returns the number of detached keys that had an expiry time. Their placeholders have none.
    pub(super) fn detached_volatile(&self) -> usize {
        if self.has_detached() { self.volatile.lock().len } else { 0 }
    }

    /// Unlocks keys whose entries have been reattached. Their shards must be latched.
    pub(super) fn unlock_detached<'k>(&self, keys: impl Iterator<Item = Key<'k>> + Clone) {
        self.unlock(keys.clone().map(|key| key.hash));
        self.busy.lock().remove_all(keys.clone().map(|key| key.hash));
        self.volatile.lock().remove_all(keys.clone().map(|key| key.hash));
        self.detached_slots.lock().remove_all(keys.map(|key| key.slot));
        self.detached_owners.fetch_sub(1, Ordering::Relaxed);
    }

    /// Locks keys. Their shards must be latched.
    pub fn lock(&self, hashes: impl IntoIterator<Item = u64>) {
        let mut locked = self.hashes.lock();
        locked.extend(hashes);
        self.count.store(locked.len, Ordering::Relaxed);
    }

    /// Releases one lock on each key. Their shards must be latched.
    pub fn unlock(&self, hashes: impl IntoIterator<Item = u64>) {
        let mut locked = self.hashes.lock();
        locked.remove_all(hashes);
        self.count.store(locked.len, Ordering::Relaxed);
    }
}

/// A set that can contain an element several times.
#[derive(Debug, Default)]
struct Multiset<T> {
    /// For each element, its count and the sequence number of its first insertion.
    counts: HashMap<T, (usize, u32), BuildHasherDefault<ahash::AHasher>>,
    len: usize,
    last_sequence: u32,
}

impl<T: Hash + Eq> Multiset<T> {
    fn contains(&self, element: &T) -> bool {
        self.counts.contains_key(element)
    }

    fn extend(&mut self, elements: impl IntoIterator<Item = T>) {
        self.last_sequence = self.last_sequence.wrapping_add(1);
        for element in elements {
            self.counts.entry(element).or_insert((0, self.last_sequence)).0 += 1;
            self.len += 1;
        }
    }

    /// Removes one occurrence of each element, if present.
    fn remove_all(&mut self, elements: impl IntoIterator<Item = T>) {
        for element in elements {
            let Entry::Occupied(mut count) = self.counts.entry(element) else { continue };
            count.get_mut().0 -= 1;
            if count.get().0 == 0 {
                count.remove();
            }
            self.len -= 1;
        }
        if self.len == 0 {
            self.counts.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_locked_twice_needs_two_unlocks() {
        let lock_table = LockTable::default();
        lock_table.lock([1, 2]);
        lock_table.lock([2]);
        lock_table.unlock([1, 2]);
        assert_eq!(
            (lock_table.is_locked(1), lock_table.is_locked(2), lock_table.has_locks()),
            (false, true, true)
        );
        lock_table.unlock([2]);
        assert!(!lock_table.has_locks());
    }
    /// Copying or dropping a slot must not mistake placeholders for values.
    #[test]
    fn slot_is_attached_after_all_keys_are_reattached() {
        let lock_table = LockTable::default();
        let key = Key::new(b"large");
        let is_attached = |slot| lock_table.is_slot_attached(slot, 1000);
        lock_table.lock_detached([key].into_iter());
        lock_table.lock_detached([key, Key::new(b"other")].into_iter());
        assert!(!is_attached(key.slot) && is_attached(key.slot + 1) && !lock_table.has_migrating());
        lock_table.lock([1]);
        assert!(lock_table.has_migrating());
        lock_table.unlock_detached([key].into_iter());
        assert!(!is_attached(key.slot));
        lock_table.unlock_detached([key, Key::new(b"other")].into_iter());
        assert!(is_attached(key.slot) && !lock_table.has_detached());
    }
}
