//! Checks against the lock table, and the queueing of work that has to wait for it.

use std::sync::Arc;

use tsubame_base::shard::{KeyspaceAccess, LockRequest, LockTarget};
use tsubame_storage::keyspace::{KeyId, LockSet};

use crate::dispatch::executor::Executor;
use crate::server::command::Stop;
use crate::session::Message;

impl Executor {
    /// Returns the current keys and the rest of the lock set as something to wait for.
    #[cold]
    pub(in crate::dispatch) fn key_target(&self, is_long: bool) -> LockTarget {
        LockTarget::Keys { hashes: self.all_keys().map(|key| key.hash).collect(), is_long }
    }

    /// Converts the failure to lock keys for a command that is not in a restartable transaction.
    pub(in crate::dispatch) fn wait_instead_of_restart(&self, stop: Stop) -> Stop {
        if stop == Stop::Conflict { self.key_target(true).into() } else { stop }
    }

    /// Fails if an owner of key locks conflicts with `access`.
    pub(in crate::dispatch) fn check_keyspace_access(
        &self,
        access: KeyspaceAccess,
    ) -> Result<(), Stop> {
        let conflicts = self.store().lock_table.conflicts_with(access);
        if conflicts { Err(LockTarget::Keyspace(access).into()) } else { Ok(()) }
    }

    /// Fails if the running request would overtake an older one by taking `target`.
    pub(in crate::dispatch) fn check_turn(
        &mut self,
        target: fn(&Self) -> LockTarget,
    ) -> Result<(), Stop> {
        if !self.store().lock_table.has_waiters() {
            return Ok(());
        }
        let target = target(self);
        if self.lock_request().is_next_for(&target) { Ok(()) } else { Err(target.into()) }
    }

    /// Fails until the older requests that have been woken have run. The barrier does not wait for
    /// them, so work that keeps locking keys under it would starve them.
    pub fn yield_to_woken_requests(&mut self) -> Result<(), Stop> {
        self.check_turn(|_| LockTarget::Keyspace(KeyspaceAccess::Values))
    }

    /// Fails if a transaction owns the key. Its shard must be latched.
    pub fn check_key_access(&mut self, key: KeyId) -> Result<(), Stop> {
        match self.keyspace(0).is_in_other_transaction(key) {
            true => Err(LockTarget::Keys { hashes: vec![key.hash], is_long: false }.into()),
            false => Ok(()),
        }
    }

    /// Fails if a transaction owns a key of the slot. The shard of the slot must be latched.
    pub fn check_slot_access(&self, slot: u16) -> Result<(), Stop> {
        let is_owned = self.shard(slot).locked.has_transaction_in(slot);
        if is_owned { Err(LockTarget::Keyspace(KeyspaceAccess::Values).into()) } else { Ok(()) }
    }

    /// Returns the current keys and the other keys of the lock set, possibly with duplicates.
    pub(in crate::dispatch) fn all_keys(&self) -> impl Iterator<Item = KeyId> + '_ {
        self.keys.iter().map(|key| key.id()).chain(self.effects.locks.keys.iter().copied())
    }

    /// Queues the running request. This worker gets the message of `wake` when its turn comes.
    pub(in crate::dispatch) fn queue_request(
        &mut self,
        target: LockTarget,
        wake: impl Fn() -> Message + Send + Sync + 'static,
    ) {
        let (server, worker) = (Arc::clone(&self.server), self.worker_id);
        self.lock_request().wait(target, Arc::new(move || server.post(worker, wake())));
    }

    /// Returns the position of the current attempt in the lock table.
    pub(in crate::dispatch) fn lock_request(&mut self) -> &mut LockRequest {
        self.effects.locks.request(&self.server.engine.store)
    }

    /// Takes the lock set of a failed attempt, if the next attempt needs it.
    pub(in crate::dispatch) fn take_lock_set(&mut self) -> Option<LockSet> {
        self.effects.locks.is_used().then(|| std::mem::take(&mut self.effects.locks))
    }
}
