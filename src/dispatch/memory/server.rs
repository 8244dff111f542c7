//! The limits of the whole server: `maxmemory`, the cgroup, and the room for a slot import or a load.
//!
//! Each worker enforces them before it runs commands, and keeps the resulting pressure.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_base::shard::{KeyspaceAccess, LockRequest, LockTarget, WakeSet};
use tsubame_base::sys::{CapacityCheck, monotonic_ms, retained_bytes, temporary};
use tsubame_cluster::import_limit::import_memory_max;
use tsubame_storage::keyspace::{KeyId, Overflow, Promotion};

use super::eviction::Sampler;
use crate::dispatch::BackgroundWriter;
use crate::dispatch::call::{Call, effective_flags};
use crate::dispatch::executor::Executor;
use crate::memory_policy::{Evicts, Limit, MemoryPressure, may_need_compaction, usable_bytes};
use crate::server::RejectReason;
use crate::server::command::{Command, Flags, Run, Stop, WaitReason};

/// Far from `maxmemory`, a worker's *balance* (bytes allocated minus bytes freed) may grow by this
/// much between two checks of one round.
pub(super) const UNCHECKED_BYTES: u64 = 16 << 10;

/// A worker's view of the memory limit.
#[derive(Debug, Default)]
pub struct EvictionState {
    pub pressure: MemoryPressure,
    /// When the pressure was last derived.
    checked_ms: u64,
    pub(in crate::dispatch) has_parked_clients: bool,
    /// When a client was parked because the copies of a snapshot, or the loads from tiered storage,
    /// are at their limit. It is retried in the next millisecond.
    polled_wait_ms: Option<u64>,
    /// Holds back new long work while clients wait for eviction and transactions own its keys.
    lock_request: Option<LockRequest>,
    /// The worker's balance when the spare capacity of its buffers was last measured.
    measured_balance: i64,
    /// The last check found room for the worker's balance to reach this.
    checked_balance: Option<i64>,
    /// The next eviction cycle must take a new census.
    pub(super) needs_census: bool,
    /// The worker's number of changes at the last check.
    checked_changes: u64,
    /// The running cycle makes room for no writer of this worker.
    pub(super) is_background: bool,
    /// The sampler of the last cycle. It stays in this CPU's cache while the server overflows.
    pub(super) sampler: Option<Box<Sampler>>,
}

impl EvictionState {
    /// Returns `true` if the worker must check again soon, because nothing wakes it.
    pub fn must_poll(&self) -> bool {
        self.pressure.is_blocked() || self.polled_wait_ms.is_some()
    }

    #[inline]
    fn reset(&mut self) {
        (self.pressure, self.checked_balance) = (MemoryPressure::None, None);
        if self.lock_request.is_some() {
            self.lock_request = None;
        }
    }
}

/// Returns `true` if the command, or for `EXEC` any queued command, may need more memory.
pub(in crate::dispatch) fn may_allocate(call: &Call<'_>) -> bool {
    call.commands()
        .any(|(_, it, args)| command_may_allocate(it, effective_flags(call.server(), it, &args)))
}

/// Returns `true` if a command with these effective flags may need more memory.
pub(in crate::dispatch) fn command_may_allocate(command: &Command, flags: Flags) -> bool {
    // A script that declares no flags may call any command.
    let is_script = matches!(command.spec.run, Run::Script { .. });
    flags.intersects(Flags::DENYOOM) || is_script && flags.intersects(Flags::MAY_REPLICATE)
}

impl Executor {
    /// Frees memory if its limit is near or exceeded. No latch may be held.
    #[inline]
    pub fn evict_if_needed(&mut self) {
        match self.server.config.maxmemory.get() {
            0 => {
                self.worker.eviction.reset();
                self.effects.overflow = None;
                self.effects.cold_values.promotion = Promotion::Always;
                self.server.memory.over_limit_timer.update(false, self.now_ms);
                if let Some(limit) = self.soft_limit(self.store().compaction.memory_limit()) {
                    self.enforce_for_server(limit);
                }
            }
            // A command that needs memory checks again before it is refused.
            _ if self.worker.eviction.pressure.refuses_writes()
                && !self.worker.eviction.needs_census
                && self.worker.eviction.checked_ms == self.now_ms => {}
            max => self.enforce_maxmemory(max),
        }
    }

    /// Returns `true` if the last [`Executor::evict_if_needed`] also covers what this worker has
    /// allocated since.
    #[inline]
    pub fn has_checked_memory(&self) -> bool {
        self.worker.eviction.checked_balance.is_some_and(|max| temporary::counted_balance() <= max)
    }

    /// Like [`Executor::evict_if_needed`], but with a fresh census. Returns `true` if commands that
    /// need memory must fail.
    pub fn check_oom(&mut self) -> bool {
        self.worker.eviction.needs_census = true;
        self.evict_if_needed();
        self.worker.eviction.needs_census = false;
        self.worker.eviction.pressure.refuses_writes()
    }

    /// Returns `true`, and arranges a retry, if a snapshot has yet to copy one of the keys. No
    /// latch may be held.
    pub(in crate::dispatch) fn waits_for_copies(&mut self, keys: Vec<KeyId>) -> bool {
        let must_wait = keys.into_iter().any(|key| {
            let is_uncopied = !self.spin_latch(key.slot) || self.is_uncopied(key);
            self.release();
            is_uncopied
        });
        if must_wait {
            self.worker.eviction.polled_wait_ms.get_or_insert(self.now_ms);
        }
        must_wait
    }

    /// Returns `true` if the limit of a snapshot applies to the key in some database, and the
    /// running transaction has not changed it yet. Its shard must be latched.
    pub(in crate::dispatch) fn is_uncopied(&self, key: KeyId) -> bool {
        let applies_to_all = &self.server.memory.snapshot_backpressure.all_values;
        self.shard(key.slot).dbs().iter().any(|(number, db)| {
            db.is_uncopied(key, !applies_to_all.load(Ordering::Relaxed))
                && !self.effects.undo.has_saved(number, key.hash)
        })
    }

    /// Returns `true` if the stream of a primary must wait, because a snapshot's copies are at
    /// their limit. That delays all keys, so it ends soon after a stalled snapshot would have
    /// failed. The stream also waits while the queue of a search index is full.
    pub fn must_delay_replay(&mut self) -> bool {
        let deadline_ms = &self.server.memory.snapshot_backpressure.replay_deadline_ms;
        let must_wait = self.server.has_snapshot_backpressure()
            && monotonic_ms() < deadline_ms.load(Ordering::Relaxed)
            || self.server.search.has_backpressure();
        if must_wait {
            self.worker.eviction.polled_wait_ms.get_or_insert(self.now_ms);
        }
        must_wait
    }

    /// Stops the current attempt until there may be memory for it.
    #[cold]
    pub(in crate::dispatch) fn stop_for_memory(&mut self) -> Stop {
        self.worker.eviction.polled_wait_ms.get_or_insert(self.now_ms);
        Stop::Wait(WaitReason::Backpressure)
    }

    /// Returns `true`, once, when clients that were parked for memory can be retried.
    #[inline]
    pub fn take_resumable(&mut self) -> bool {
        let state = &mut self.worker.eviction;
        // The snapshot may have copied their values, even if it is still at its limit.
        state.polled_wait_ms.take_if(|at| *at != self.now_ms).is_some()
            | (!state.pressure.delays_writes() && std::mem::take(&mut state.has_parked_clients))
    }

    /// Publishes this worker's memory balance. If a buffer may have outgrown its retained capacity,
    /// measures the spare capacity first.
    #[inline]
    pub fn publish_memory(&mut self) {
        let change = temporary::counted_balance().abs_diff(self.worker.eviction.measured_balance);
        if change > retained_bytes() as u64 {
            self.check_capacity(&mut CapacityCheck::new(false));
            self.worker.eviction.measured_balance = temporary::counted_balance();
        }
        let (accounting, limit) =
            (&self.server.memory.accounting, self.store().compaction.memory_limit());
        accounting.share(self.worker_id).publish();
        if accounting.set_limit(self.worker_id, limit) && self.worker_id == 0 {
            // A sleeping worker would keep the tolerance of the old limit.
            self.server.wake(WakeSet::ALL);
        }
    }

    fn enforce_maxmemory(&mut self, max: u64) {
        let ignores = self.ignores_maxmemory();
        let was_refusing = !ignores && self.worker.eviction.pressure.refuses_writes();
        let store = self.store();
        if !ignores && self.may_write(BackgroundWriter::Eviction) {
            let soft = if store.is_tiered() { max } else { store.compaction.memory_limit() };
            let evicts = if self.may_evict() { Evicts::Any } else { Evicts::Nothing };
            let limit = Limit { soft: soft.min(max), hard: Some(max), evicts };
            return self.enforce_for_server(self.limit_for_caches(max).unwrap_or(limit));
        } else if store.is_tiered() {
            // Demotion changes no data, so it also runs on a replica, during a pause and while loading.
            self.enforce_for_server(Limit::soft(max));
        } else {
            self.worker.eviction.reset();
            self.effects.overflow = None;
        }
        if was_refusing && self.server.memory_above(max) > 0 {
            self.worker.eviction.pressure = MemoryPressure::OutOfMemory;
        }
    }

    #[inline(never)]
    fn enforce_for_server(&mut self, limit: Limit) {
        if self.is_nested() || !self.is_in_batch() {
            return;
        }
        self.publish_memory();
        let lock_request = self.worker.eviction.lock_request.take();
        let (changes, state) = (self.stats.dirty.get(), &mut self.worker.eviction);
        state.is_background = std::mem::replace(&mut state.checked_changes, changes) == changes
            && !state.has_parked_clients
            && !state.needs_census
            && limit.hard.is_some();
        let (pressure, usage) = self.enforce(None, limit);
        self.worker.eviction.is_background = false;
        if usage.write_only_allowance > 0 && usage.used < usable_bytes(limit.soft) {
            // Keys have been deleted, or the limit was raised. New data may fit if it is compact.
            self.limit_state(None).end_overflow();
        }
        if !usage.is_overflowing {
            self.share_sampler();
        }
        let compresses = usage.pending >= usage.write_only_allowance;
        let compression_budget = if compresses { UNCHECKED_BYTES as usize } else { 0 };
        self.effects.overflow = (usage.is_overflowing && usage.tier.is_none())
            .then_some(Overflow { compression_budget });
        let (server, state) = (&self.server, &mut self.worker.eviction);
        (state.pressure, state.checked_ms) = (pressure, self.now_ms);
        let max = limit.hard.or(usage.tier.map(|_| limit.soft)).unwrap_or(u64::MAX);
        let room =
            UNCHECKED_BYTES.min(max.saturating_sub(usage.used) / server.worker_count() as u64);
        state.checked_balance = (pressure == MemoryPressure::None && usage.tier.is_none())
            .then(|| temporary::counted_balance() + room as i64);
        let lock_table = &server.engine.store.lock_table;
        if pressure.is_blocked()
            && state.has_parked_clients
            && lock_table.conflicts_with(KeyspaceAccess::Values)
        {
            let mut request = lock_request.unwrap_or_else(|| lock_table.request());
            // Blocked eviction is polled, so there is nothing to wake.
            request.wait(LockTarget::Keyspace(KeyspaceAccess::Values), Arc::new(|| ()));
            state.lock_request = Some(request);
        }
        let is_over =
            pressure != MemoryPressure::None && usage.used > max.max(server.config.maxmemory.get());
        server.memory.over_limit_timer.update(is_over, self.now_ms);
    }

    /// Returns a soft limit of `bytes`, unless that is 0 or certainly needs no step.
    #[inline]
    fn soft_limit(&self, bytes: u64) -> Option<Limit> {
        let store = self.store();
        (bytes > 0
            && !store.is_tiered()
            && may_need_compaction(bytes, store.compaction.pending_bytes()))
        .then(|| Limit::soft(bytes))
    }

    fn ignores_maxmemory(&self) -> bool {
        let server = &self.server;
        // The primary decides which keys are evicted.
        server.replication.is_replica()
            && (server.config.replica_ignore_maxmemory.get() || server.strong().is_some())
            // Writes are refused anyway, and their error must name that cause.
            || server.strong().is_some_and(|consensus| consensus.lacks_copies())
    }

    /// Returns `false` if no key may be evicted now.
    #[inline]
    pub(in crate::dispatch) fn may_evict(&self) -> bool {
        let config = &self.server.config;
        config.allows_eviction() && !config.import_mode.get() && !self.has_tier_outage()
    }

    /// Returns `true` if a task that replays writes must wait until memory has been freed, by
    /// compaction or by demotion to tiered storage.
    pub fn must_wait_for_memory(&mut self) -> bool {
        if self.is_nested() {
            return false;
        } else if self.store().is_tiered() {
            return self.must_wait_for_demotion();
        }
        let mut bytes = self.store().compaction.memory_limit();
        if bytes == 0 && self.server.status.is_rejecting(RejectReason::Loading) {
            bytes = self.server.memory.loaded_bytes_max.load(Ordering::Relaxed);
        }
        let Some(limit) = self.soft_limit(bytes) else { return false };
        self.publish_memory();
        match self.enforce(None, limit).0 {
            // The task itself may own the keys that the sweep waits for.
            MemoryPressure::Stalled => self.store().compaction.dictionaries.is_training(),
            pressure => pressure.delays_writes(),
        }
    }

    /// Returns `true` if the memory in use is within `max`, not counting caches. Otherwise, the
    /// `NOEVICT` imports fail, unless memory can still be freed.
    pub fn has_room_for_import(&mut self, max: u64) -> bool {
        self.publish_memory();
        if let Some(has_room) = self.demote_for_import() {
            return has_room;
        }
        let (cache_bytes, maxmemory) = (self.cache_bytes(), self.server.config.maxmemory.get());
        let mut release = |bytes, evicts| self.run_cycle(None, Limit::hard(bytes, evicts)).0.used;
        release(max + cache_bytes, Evicts::Nothing) <= max + cache_bytes
            && (cache_bytes == 0 || release(max, Evicts::Caches) <= maxmemory)
    }

    /// Evicts from the caches for one time slice. Returns `true` if they leave the room that must
    /// be free after a `NOEVICT` import.
    pub fn shrink_caches_for_import(&mut self) -> bool {
        let limit = self.limit_for_caches(self.server.config.maxmemory.get());
        limit.is_none_or(|limit| {
            let (pressure, usage) = self.enforce(None, limit);
            pressure == MemoryPressure::None || Some(usage.used) <= limit.hard
        })
    }

    /// Returns the limit that replaces `maxmemory` during a `NOEVICT` import, if the caches can
    /// make enough room. All workers enforce it, so that writers cannot fill that room again.
    #[inline]
    fn limit_for_caches(&self, maxmemory: u64) -> Option<Limit> {
        let (server, store) = (&self.server, self.store());
        if !store.importing.has_any() || maxmemory == 0 {
            return None;
        }
        let (max, cache_bytes) = (import_memory_max(maxmemory), self.cache_bytes());
        let applies = cache_bytes > 0
            && server.memory_above(max + cache_bytes) == 0
            && server.slot_migrations.has_noevict_import();
        let soft = store.compaction.memory_limit().min(max);
        applies.then_some(Limit { soft, hard: Some(max), evicts: Evicts::Caches })
    }

    fn cache_bytes(&self) -> u64 {
        self.caches().iter().map(|db| self.store().totals.memory(*db)).sum()
    }
}
