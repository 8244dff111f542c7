//! Detaches a long transaction from its shards, so that it delays only commands on the same keys.
//!
//! The transaction locks its keys, moves their entries to a scratch store, releases its latches and
//! leaves its batch. It remains atomic: no other command can access the keys, and its effects are
//! published only after it has reattached.
//!
//! A script reattaches when it ends, or when it calls a command that needs more than the declared
//! keys. An `EXEC` detaches and reattaches around each expensive command and each suspension.

use tsubame_base::shard::{HeldLatches, ShardSet, WakeSet};
use tsubame_base::sys::{fault_injection, unix_ms};
use tsubame_storage::keyspace::{Key, Keyspace, Store};

use super::executor::Executor;
use super::fiber::ResumePolicy;

/// Maximum number of keys that a transaction may detach. Detaching more would itself hold the
/// latches for milliseconds.
pub(super) const DETACH_KEYS_MAX: usize = 4096;

/// A list of owned key names.
pub(super) type KeyNames = Vec<Box<[u8]>>;

/// The private state of a detached transaction: its scratch store and its locked keys.
pub(super) struct Detached {
    pub store: Store,
    pub held: HeldLatches,
    /// The declared keys, including those that do not exist.
    keys: KeyNames,
    /// The slots of those keys if the transaction wrote before it detached, and so may have created
    /// or deleted some of them. Otherwise empty.
    uncommitted_slots: Vec<u16>,
}

/// The state that decides whether the running script or `EXEC` can detach.
#[derive(Debug, Default)]
pub(super) struct TransactionState {
    /// All keys of the transaction. Computed on first use.
    pub keys: Option<KeyNames>,
    /// The transaction has accessed undeclared keys or has too many keys, so it must keep its
    /// latches.
    pub must_stay_attached: bool,
    pub has_written: bool,
    /// The transaction is detached and is waiting to reattach.
    pub is_reattaching: bool,
}

/// Returns how long a transaction runs before it detaches, in microseconds. The delay exceeds the
/// cost of detaching `key_count` keys.
pub(super) fn detach_after_us(key_count: usize) -> u64 {
    if fault_injection::fires() { 0 } else { 500 + key_count as u64 }
}

impl Executor {
    /// Returns `true` if the running transaction is attached and is still allowed to detach.
    #[inline]
    pub(super) fn can_detach(&self) -> bool {
        self.time_slice.is_some()
            && !self.transaction.must_stay_attached
            && !self.is_exclusive()
            && self.detached.is_none()
    }

    /// Detaches the running transaction if it is allowed to. `list_keys` returns its keys, or
    /// `None` if there are too many.
    #[cold]
    pub(super) fn detach(&mut self, list_keys: impl FnOnce() -> Option<KeyNames>) {
        let (server, now_ms) = (self.server.clone(), unix_ms());
        let lock_table = &server.store.lock_table;
        // Stay attached if a starving operation needs all entries attached (such as a snapshot) or
        // needs the committed key names (such as `KEYS`). It can then run when this transaction
        // ends.
        if !self.can_detach()
            || lock_table.starvation_guard.has_starving_waiter(now_ms)
            || self.transaction.has_written
                && lock_table.listing_starvation_guard.has_starving_waiter(now_ms)
        {
            return;
        }
        self.transaction.keys = self.transaction.keys.take().or_else(list_keys);
        // With one worker, this transaction may have no undo log. Later transactions enable theirs
        // only if some key is locked, so detaching without any key would be unsafe.
        let is_safe = |keys: &KeyNames| !keys.is_empty() || !self.held.holds_all();
        let Some(keys) = self.transaction.keys.clone().filter(is_safe) else {
            self.transaction.must_stay_attached = true;
            return;
        };
        let store = server.store.new_scratch();
        let mut held = store.shards.held_without_barrier();
        let entries = self.keyspace(0).detach_entries(keys);
        let (effects, stats) = (&mut self.effects, &self.stats);
        let keys = Keyspace::new(&store, &mut held, effects, stats, 0, self.now_ms)
            .move_into_scratch(entries);
        let written = keys.iter().filter(|_| self.transaction.has_written);
        let uncommitted_slots: Vec<u16> = written.map(|name| Key::new(name).slot).collect();
        lock_table.begin_transaction(&uncommitted_slots);
        self.detached = Some(Box::new(Detached { store, held, keys, uncommitted_slots }));
        self.release();
        self.leave_batch();
    }

    /// Called when the running script becomes busy. If it is detached with at least one key, limits
    /// `BUSY` errors to commands that need its keys.
    pub(super) fn limit_busy_to_locked_keys(&self) {
        let running = &self.server.scripting.running;
        if let Some(detached) = self.detached.as_ref().filter(|detached| !detached.keys.is_empty())
            && !running.is_detached(self.executor_id())
        {
            self.server
                .store
                .lock_table
                .mark_busy(detached.keys.iter().map(|name| Key::new(name).hash));
            running.set_detached(self.executor_id(), true);
        }
    }

    /// Reattaches the running transaction for the rest of its run, because it is about to access
    /// undeclared keys. Its changes are attributed to the client with the given ID.
    pub(super) fn reattach_permanently(&mut self, writer_id: u64) {
        self.transaction.must_stay_attached = true;
        let Some(own_lock_count) = self.detached.as_ref().map(|detached| detached.keys.len())
        else {
            return;
        };
        // With one worker, a script that started while no key was locked has no undo log, so it
        // must never hit a lock conflict. Wait until the other transactions have finished. They
        // started later, so they can roll back and never wait for this one.
        if !self.effects.undo.is_active() {
            let server = self.server.clone();
            let (lock_table, mut has_waited) = (&server.store.lock_table, false);
            self.transaction.is_reattaching = true;
            while self.has_suspended_batch || lock_table.lock_count() > own_lock_count {
                lock_table.starvation_guard.record_failure(unix_ms());
                has_waited = true;
                self.suspend(ResumePolicy::OnWake);
            }
            if has_waited {
                lock_table.starvation_guard.record_success();
            }
        }
        self.reattach(writer_id);
        self.server.scripting.running.set_detached(self.executor_id(), false);
    }

    /// If the transaction is detached, latches its shards again and moves the entries back.
    /// Suspends until the latches are available. The changes are attributed to the client with the
    /// given ID.
    #[inline]
    pub(super) fn reattach(&mut self, writer_id: u64) {
        if let Some(detached) = self.detached.take() {
            self.reattach_entries(*detached, writer_id);
        }
    }

    #[cold]
    fn reattach_entries(
        &mut self,
        Detached { store, mut held, keys, uncommitted_slots }: Detached,
        writer_id: u64,
    ) {
        let (effects, stats) = (&mut self.effects, &self.stats);
        let entries = Keyspace::new(&store, &mut held, effects, stats, 0, self.now_ms)
            .take_from_scratch(keys);
        let mut set = ShardSet::EMPTY;
        let slots = entries.names().iter().map(|name| Key::new(name).slot);
        slots.for_each(|slot| set.insert(self.server.store.shards.of_slot(slot)));
        self.transaction.is_reattaching = true;
        while let Err(resume) = self.try_relatch(&set) {
            self.leave_batch();
            self.suspend(resume);
        }
        self.transaction.is_reattaching = false;
        let mut ks = self.keyspace(0);
        ks.writer_id = writer_id;
        ks.store.lock_table.end_transaction(&uncommitted_slots);
        ks.reattach_entries(entries);
        self.server.wake(WakeSet::ALL);
    }

    /// Enters a batch and tries to latch `set`, plus the shards needed to serve clients blocked on
    /// the transaction's keys. Never waits: the error says when to retry.
    fn try_relatch(&mut self, set: &ShardSet) -> Result<(), ResumePolicy> {
        if !self.enter_barrier() {
            return Err(ResumePolicy::OnWake);
        }
        let mut wanted = *set;
        loop {
            let shards = &self.server.store.shards;
            if let Err((shard, wake_set)) = shards.try_lock_all(&mut self.held, &wanted) {
                self.server.wake(wake_set);
                let is_latched = shards.lock_or_register(&mut self.held, shard, self.worker_id);
                self.release();
                return Err(if is_latched { ResumePolicy::Soon } else { ResumePolicy::OnWake });
            }
            let extended = self.extend_for_waiters(&wanted);
            if extended.is_subset_of(&wanted) {
                return Ok(());
            }
            self.release();
            wanted = extended;
        }
    }
}
