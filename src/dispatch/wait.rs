//! Why a command waits, and what it keeps until it is retried.

use std::sync::Arc;

use tsubame_base::shard::{KeyspaceAccess, LockRequest, LockTarget};
use tsubame_storage::keyspace::{KeyId, LockSet};

use super::executor::Executor;
use crate::server::Client;
use crate::session::Message;

/// A command or task could not run, and has had no effect. The executor has recorded the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WouldBlock;

/// Why a connection cannot continue. Its command is retried from the start afterwards, except for
/// [`WaitReason::Blocked`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// A latch or the global barrier is taken. Its holder wakes the worker.
    Latch,
    /// The command is queued in the lock table, which wakes only this connection.
    Lock,
    /// The command is long, and its worker cannot suspend another transaction.
    Fiber,
    /// Another thread is working on the command.
    Completion,
    /// The command needs values from tiered storage, which the event loop reads.
    Read,
    /// Eviction or demotion has to free memory first, or a cluster bus link has to drain.
    Backpressure,
    /// `CLIENT PAUSE` or an internal pause applies to the command.
    Pause,
    /// The command, such as `BLPOP` or `WAIT`, has blocked the client.
    Blocked,
    /// Earlier replies are held until the log is durable.
    Durability,
}

/// What stopped the current attempt of a command or task.
#[derive(Debug)]
pub(super) enum RetryCause {
    Latch,
    Fiber,
    Read,
    Memory,
    Lock(LockTarget),
}

impl Executor {
    /// Records why the current attempt cannot continue.
    #[cold]
    pub(super) fn stop_for(&mut self, retry_cause: RetryCause) -> WouldBlock {
        self.retry_cause = Some(retry_cause);
        WouldBlock
    }

    /// Records that the current attempt waits for the current keys and the rest of its lock set.
    #[cold]
    pub(super) fn stop_for_keys(&mut self, is_long: bool) -> WouldBlock {
        let hashes = self.all_keys().map(|key| key.hash).collect();
        self.stop_for(RetryCause::Lock(LockTarget::Keys { hashes, is_long }))
    }

    #[cold]
    fn stop_for_keyspace(&mut self, access: KeyspaceAccess) -> WouldBlock {
        self.stop_for(RetryCause::Lock(LockTarget::Keyspace(access)))
    }

    /// Fails, and records what to wait for, if an owner of key locks conflicts with
    /// `access`.
    pub(super) fn check_keyspace_access(
        &mut self,
        access: KeyspaceAccess,
    ) -> Result<(), WouldBlock> {
        match self.server.engine.store.lock_table.conflicts_with(access) {
            true => Err(self.stop_for_keyspace(access)),
            false => Ok(()),
        }
    }

    /// Fails, and records what to wait for, if the transaction is expected to hold the barrier for
    /// long and would overtake another request.
    pub(super) fn check_turn_for_barrier(&mut self, client: &Client) -> Result<(), WouldBlock> {
        let target = LockTarget::Keyspace(KeyspaceAccess::Exclusive);
        let must_wait = client.was_long == Some(true)
            && self.server.engine.store.lock_table.has_waiters()
            && !self.lock_request().is_next_for(&target);
        if must_wait { Err(self.stop_for(RetryCause::Lock(target))) } else { Ok(()) }
    }

    /// Fails, and records what to wait for, if a transaction owns the key. Its shard must be
    /// latched.
    pub fn check_key_access(&mut self, key: KeyId) -> Result<(), WouldBlock> {
        if self.keyspace(0).is_in_other_transaction(key) {
            let target = LockTarget::Keys { hashes: vec![key.hash], is_long: false };
            return Err(self.stop_for(RetryCause::Lock(target)));
        }
        Ok(())
    }

    /// Fails, and records what to wait for, if a transaction owns a key of the slot. The shard of
    /// the slot must be latched.
    pub fn check_slot_access(&mut self, slot: u16) -> Result<(), WouldBlock> {
        let shards = &self.server.engine.store.shards;
        match shards.data(&self.held, shards.of_slot(slot)).locked.has_transaction_in(slot) {
            true => Err(self.stop_for_keyspace(KeyspaceAccess::Values)),
            false => Ok(()),
        }
    }

    /// Returns the current keys and the other keys of the lock set, possibly with duplicates.
    pub(super) fn all_keys(&self) -> impl Iterator<Item = KeyId> + '_ {
        self.keys.iter().map(|key| key.id()).chain(self.effects.locks.keys.iter().copied())
    }

    /// Ends a failed attempt, and returns the reason if a lock or a fiber was unavailable. After a
    /// lock conflict the request is queued, and `wake` builds the message that this worker gets
    /// when its turn comes.
    pub(super) fn queue_request(
        &mut self,
        wake: impl Fn() -> Message + Send + Sync + 'static,
    ) -> Option<WaitReason> {
        Some(match self.retry_cause.take()? {
            RetryCause::Latch => WaitReason::Latch,
            RetryCause::Fiber => WaitReason::Fiber,
            RetryCause::Read => WaitReason::Read,
            RetryCause::Memory => WaitReason::Backpressure,
            RetryCause::Lock(target) => {
                let (server, worker) = (Arc::clone(&self.server), self.worker_id);
                let waker = Arc::new(move || server.post(worker, wake()));
                self.lock_request().wait(target, waker);
                WaitReason::Lock
            }
        })
    }

    /// Returns the position of the current attempt in the lock table.
    pub(super) fn lock_request(&mut self) -> &mut LockRequest {
        self.effects.locks.request(&self.server.engine.store)
    }

    /// Takes the lock set of a failed attempt, if the next attempt needs it.
    pub(super) fn take_lock_set(&mut self) -> Option<LockSet> {
        self.effects.locks.is_used().then(|| std::mem::take(&mut self.effects.locks))
    }
}
