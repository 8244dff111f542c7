//! Key locks as the shards see them.
//!
//! The [`LockTable`](tsubame_base::shard::LockTable) decides which request owns a key. Each shard
//! also records its locked keys, so that a command can check its keys under the latches that it
//! holds anyway. A key is locked and unlocked only while its shard is latched.
//!
//! Keys are identified by hash, in all databases at once. A collision only makes a command wait.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicUsize, Ordering};

use tsubame_base::shard::{LockRequest, LockTarget, OwnerKind, RequestId};
use tsubame_base::sys::Buffer;

use crate::key::{Key, KeyId};
use crate::keyspace::changes::blocked::IdentityHasher;
use crate::keyspace::changes::labels::has_labeled_type;
use crate::keyspace::store::Store;
use crate::keyspace::view::Keyspace;

/// A transaction with more undeclared keys takes the barrier. Each lock needs about 200 bytes.
const UNDECLARED_KEYS_MAX: usize = 100_000;

/// The keys that one command or transaction needs, and its position in the lock table. It outlives
/// a failed attempt, so that the next one starts with all keys found so far.
#[derive(Debug, Default)]
pub struct LockSet {
    /// The keys beyond the declared ones: undeclared keys, and the other keys of blocked clients.
    pub keys: Vec<KeyId>,
    /// The length of `keys` when they were last locked.
    locked_len: usize,
    owned: Vec<KeyId>,
    pub request: Option<LockRequest>,
    /// The barrier is held and no transaction is in progress, so every key may be accessed.
    pub covers_keyspace: bool,
    /// If set, collects the undeclared keys that commands access under the barrier.
    pub found: Option<Vec<KeyId>>,
    /// The transaction can only run under the barrier.
    pub needs_barrier: bool,
    /// How often the transaction has been rolled back.
    pub restarts: u8,
}

/// The locked keys of one shard.
#[derive(Debug, Default)]
pub struct LockedKeys(HashMap<u64, KeyLock, BuildHasherDefault<IdentityHasher>>);

#[derive(Debug, Clone, Copy)]
struct KeyLock {
    owner: RequestId,
    slot: u16,
    is_migration: bool,
    /// Whether the key existed, and had an expiry time, when it was locked.
    existed: bool,
    was_volatile: bool,
    /// It may have had a type with labels before the transaction.
    had_labels: bool,
    /// The owner also owns all keys of the clients that a write to this key may unblock. No client
    /// can block on a locked key, so that stays true.
    covers_waiters: bool,
}

/// The numbers of locked keys that exist, which eviction has to skip.
#[derive(Debug, Default)]
pub(crate) struct LockedCounts {
    pub(crate) keys: AtomicUsize,
    pub(crate) volatile: AtomicUsize,
}

impl LockSet {
    /// Returns `true` if the set differs from a new one.
    #[inline]
    pub fn is_used(&self) -> bool {
        !self.keys.is_empty() || self.request.is_some() || self.needs_barrier || self.restarts > 0
    }

    /// Empties the set and gives up its position. It must not own keys.
    #[inline]
    pub fn reset(&mut self) {
        if self.is_used() {
            debug_assert!(self.owned.is_empty());
            self.keys.clear();
            (self.request, self.owned) = (None, Vec::new());
            (self.needs_barrier, self.restarts) = (false, 0);
        }
    }

    #[inline]
    pub fn is_owner(&self) -> bool {
        self.request.as_ref().is_some_and(|request| request.owner_kind().is_some())
    }

    /// Returns the ID of the request if it owns keys.
    #[inline]
    pub fn owner_id(&self) -> Option<RequestId> {
        self.is_owner().then(|| self.id())
    }

    /// Returns `true` if the set has too many keys to lock them.
    pub fn is_too_large(&self) -> bool {
        self.keys.len() > UNDECLARED_KEYS_MAX
    }

    pub fn owned(&self) -> &[KeyId] {
        &self.owned
    }

    /// Returns the request, which is created on first use.
    pub fn request(&mut self, store: &Store) -> &mut LockRequest {
        self.request.get_or_insert_with(|| store.lock_table.request())
    }

    fn id(&self) -> RequestId {
        self.request.as_ref().map_or(0, LockRequest::id)
    }
}

impl LockedKeys {
    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = KeyId> {
        self.0.iter().map(|(hash, lock)| KeyId { hash: *hash, slot: lock.slot })
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub fn contains(&self, hash: u64) -> bool {
        self.get(hash).is_some()
    }

    #[inline]
    pub fn owner(&self, hash: u64) -> Option<RequestId> {
        self.get(hash).map(|lock| lock.owner)
    }

    /// Returns `true` if [`LockedKeys::cover_waiters`] was called since the key was locked.
    pub fn covers_waiters(&self, hash: u64) -> bool {
        self.get(hash).is_some_and(|lock| lock.covers_waiters)
    }

    /// Records that the owner of a key also owns the keys of all clients that it may unblock.
    pub fn cover_waiters(&mut self, hash: u64) {
        self.0.entry(hash).and_modify(|lock| lock.covers_waiters = true);
    }

    pub(crate) fn is_in_transaction(&self, hash: u64) -> bool {
        self.get(hash).is_some_and(|lock| !lock.is_migration)
    }

    /// Returns `true` if a transaction owns a key of the slot, which then must not be copied or
    /// dropped.
    pub fn has_transaction_in(&self, slot: u16) -> bool {
        self.0.values().any(|lock| lock.slot == slot && !lock.is_migration)
    }

    #[inline]
    fn get(&self, hash: u64) -> Option<&KeyLock> {
        if self.0.is_empty() { None } else { self.0.get(&hash) }
    }
}

impl Keyspace<'_> {
    /// Returns `true` if another request owns the key. Its shard must be latched.
    #[inline]
    pub fn is_locked(&self, key: KeyId) -> bool {
        self.key_lock(key).is_some_and(|lock| lock.owner != self.effects.locks.id())
    }

    /// Returns `true` if another transaction owns the key. Time stands still for that transaction,
    /// so the key must not expire, and its value may be uncommitted or detached.
    #[inline]
    pub fn is_in_other_transaction(&self, key: KeyId) -> bool {
        self.is_locked(key) && self.key_lock(key).is_some_and(|lock| !lock.is_migration)
    }

    /// Returns `true` if a transaction owns a key that has, or has had, a type with labels. The
    /// caller holds the global barrier.
    pub fn has_locked_series(&self) -> bool {
        let mut shards = (0..self.store.shards.count()).map(|index| self.shard(index));
        self.store.lock_table.has_owners()
            && shards.any(|shard| {
                shard.locked.0.iter().filter(|(_, lock)| !lock.is_migration).any(|(hash, lock)| {
                    lock.had_labels
                        || shard.has_labeled_type(KeyId { hash: *hash, slot: lock.slot })
                })
            })
    }

    /// Adds a key to the lock set and latches its shard, without waiting. Returns `false` if the
    /// shard is busy or the key is locked.
    #[inline]
    pub fn add_to_lock_set(&mut self, key: KeyId) -> bool {
        let is_latched = self.spin_lock(self.store.shards.of_slot(key.slot));
        let owner = if is_latched { self.key_lock(key).map(|lock| lock.owner) } else { None };
        if owner == Some(self.effects.locks.id()) {
            return true;
        }
        self.effects.locks.keys.push(key);
        is_latched && owner.is_none()
    }

    /// Like [`Keyspace::add_to_lock_set`], for a key that the transaction is about to access. Also
    /// returns `false` if the key may have expired since the transaction started.
    #[inline]
    pub fn add_for_access(&mut self, key: KeyId) -> bool {
        self.add_to_lock_set(key)
            && (!self.store.recent_expiries.is_after(key.hash, self.now_ms)
                || self.key_lock(key).is_some())
    }

    /// Calls [`Keyspace::add_for_access`] for each name that `names` passes to its callback. If
    /// the result is `false`, the handler must return without having changed anything.
    pub fn extend_lock_set(&mut self, names: impl FnOnce(&mut dyn FnMut(&[u8]))) -> bool {
        let mut is_added = true;
        if !self.effects.locks.covers_keyspace {
            names(&mut |name| is_added &= self.add_for_access(Key::new(name).id()));
        } else if let Some(found) = &mut self.effects.locks.found {
            names(&mut |name| found.push(Key::new(name).id()));
        }
        // An owner can roll back only the keys that it owns, and even a read can expire a key.
        let locks = &self.effects.locks;
        match locks.request.as_ref().and_then(LockRequest::owner_kind) {
            Some(kind) if is_added => !locks.is_too_large() && self.lock_keys(&[], kind, false),
            _ => is_added,
        }
    }

    /// Locks `declared` and the keys that were added to the lock set. Their shards must be latched.
    /// Returns `false` if an older request is waiting for one of them, unless `ignores_waiters`.
    pub fn lock_keys(
        &mut self,
        declared: &[KeyId],
        kind: OwnerKind,
        ignores_waiters: bool,
    ) -> bool {
        let locks = &mut self.effects.locks;
        let keys = [declared, &locks.keys[locks.locked_len..]].concat();
        let request = locks.request(self.store);
        if keys.is_empty() && request.owner_kind() == Some(kind) {
            return true;
        }
        let hashes: Vec<u64> = keys.iter().map(|key| key.hash).collect();
        if ignores_waiters {
            request.acquire(&hashes, kind);
        } else if !request.try_acquire(&hashes, kind) {
            return false;
        }
        locks.locked_len = locks.keys.len();
        // As short work, the transaction may already have removed such a value. It is not freed
        // before the commit.
        let is_first_lock = locks.owned.is_empty();
        let removed = || self.effects.garbage.iter().chain(self.effects.undo.saved_entries());
        let had_labels = is_first_lock && removed().any(has_labeled_type);
        keys.into_iter().for_each(|key| self.record_lock(key, kind, had_labels));
        true
    }

    /// Locks the keys that a failed attempt has added to the lock set, ahead of any waiter, unless
    /// one of them has another owner. Their shards must be latched.
    pub fn lock_added_keys(&mut self) -> bool {
        if self.effects.locks.keys.iter().any(|key| self.is_locked(*key)) {
            return false;
        }
        self.lock_keys(&[], OwnerKind::Writer, true);
        self.effects.locks.keys.clear();
        self.effects.locks.locked_len = 0;
        true
    }

    /// Locks the keys of a `MIGRATE`, and returns the set for [`Keyspace::unlock_keys`]. Fails with
    /// what to wait for if that would overtake an older request.
    pub fn lock_for_migration(&mut self, keys: &[KeyId]) -> Result<LockSet, LockTarget> {
        if self.lock_keys(keys, OwnerKind::Migration, false) {
            return Ok(std::mem::take(&mut self.effects.locks));
        }
        let hashes = keys.iter().chain(&self.effects.locks.keys).map(|key| key.hash).collect();
        Err(LockTarget::Keys { hashes, is_long: true })
    }

    /// Unlocks the keys that `locks` owns. Their shards must be latched.
    pub fn unlock_keys(&mut self, locks: &mut LockSet) {
        for key in locks.owned.drain(..) {
            let locked = &mut self.shard_mut(self.store.shards.of_slot(key.slot)).locked.0;
            let lock = locked.remove(&key.hash).expect("an owned key is recorded in its shard");
            locked.shrink_if_sparse();
            let counts = &self.store.locked_counts;
            counts.keys.fetch_sub(lock.existed.into(), Ordering::Relaxed);
            counts.volatile.fetch_sub(lock.was_volatile.into(), Ordering::Relaxed);
        }
        locks.locked_len = 0;
        locks.request.iter_mut().for_each(LockRequest::release);
    }

    #[inline]
    fn key_lock(&self, key: KeyId) -> Option<&KeyLock> {
        self.shard(self.store.shards.of_slot(key.slot)).locked.get(key.hash)
    }

    fn record_lock(&mut self, key: KeyId, kind: OwnerKind, mut had_labels: bool) {
        let (store, owner) = (self.store, self.effects.locks.id());
        let shard = self.shard_mut(store.shards.of_slot(key.slot));
        if shard.locked.contains(key.hash) {
            return;
        }
        let (mut existed, mut was_volatile) = (false, false);
        for entry in shard.dbs().values().filter_map(|db| db.find_hash(key.slot, key.hash)) {
            (existed, was_volatile) = (true, was_volatile || entry.expires_at_ms().is_some());
            had_labels |= has_labeled_type(&entry);
        }
        let (slot, is_migration, covers_waiters) = (key.slot, kind == OwnerKind::Migration, false);
        let lock = KeyLock {
            owner,
            slot,
            is_migration,
            existed,
            was_volatile,
            had_labels,
            covers_waiters,
        };
        shard.locked.0.insert(key.hash, lock);
        store.locked_counts.keys.fetch_add(existed.into(), Ordering::Relaxed);
        store.locked_counts.volatile.fetch_add(was_volatile.into(), Ordering::Relaxed);
        self.effects.locks.owned.push(key);
    }
}
