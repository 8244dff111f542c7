//! The executor: the state needed to run commands, and the acquisition of latches and the global
//! barrier.
#![expect(unsafe_code, reason = "grants access to shards based on the state of the global barrier")]

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use tsubame_acl::DenialEvent;
use tsubame_base::protocol::{OwnedArgs, SharedPart};
use tsubame_base::shard::{EXECUTORS_PER_WORKER, HeldLatches, ShardSet, WakeSet};
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{CapacityCheck, TemporaryMemory, fault_injection, unix_us};
use tsubame_storage::keyspace::{
    Effects, FlushedTables, KeyHint, Keyspace, Obj, ShardData, VolatileCounts, WatchFlag,
};
use tsubame_storage::stats::{HotKeySampler, WorkerStats};

use super::blocking;
use super::detach::{Detached, TransactionState};
use super::fiber::TimeSlice;
use super::memory::EvictionState;
use super::restartable::{LockConflict, RollbackStats};
use crate::server::Server;
use crate::session::WatchedKey;

/// Number of failed attempts to latch a set of shards after which a command takes the global
/// barrier, to avoid starvation.
const LATCH_ATTEMPTS_MAX: u32 = 8;

/// Objects that consist of more allocations than this are freed by the lazy-free thread.
const FREE_EFFORT_MAX: usize = 64;

/// A latch, a key lock or the global barrier is not available. The caller parks the connection, and
/// the worker is woken when it should retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Busy;

/// Initial and maximum time to wait for other batches to end when acquiring the barrier. No new
/// batch can start during the wait.
const BARRIER_TIMEOUT_US: u64 = 1_000;
const BARRIER_TIMEOUT_US_MAX: u64 = 32_000;

/// Minimum interval at which a busy worker publishes its writes to log readers.
const PUBLISH_INTERVAL_US: u64 = 200;

/// The part of an executor that belongs to the event loop. It moves to the loop's next executor
/// when a transaction is suspended.
pub struct EventLoopState {
    write_offset: u64,
    has_unpublished_writes: bool,
    needs_aof_write: bool,
    expire_cursor: usize,
    volatile: Vec<VolatileCounts>,
    eviction: EvictionState,
}

/// The execution state of a worker's event loop, or of a suspended transaction.
///
/// An executor accesses shards only inside a *batch* ([`Executor::enter_batch`]): a period during
/// which no other executor can acquire the global barrier. Commands run in locked *sections*
/// ([`Executor::with_shards`], [`Executor::with_barrier`]), each of which ends with
/// [`Executor::commit`].
pub struct Executor {
    pub worker_id: usize,
    /// The index of this executor at the global barrier.
    executor_id: usize,
    /// Doubles after each failure to acquire the barrier, so that batches of normal length cannot
    /// starve this executor.
    barrier_timeout_us: u64,
    /// The `Rc` keeps clones local to this thread. Cloning the `Arc` for every command would bounce
    /// its cache line between CPUs.
    pub server: Rc<Arc<Server>>,
    pub stats: Arc<WorkerStats>,
    pub held: HeldLatches,
    pub effects: Effects,
    /// The log offset after this executor's last write.
    pub write_offset: u64,
    has_unpublished_writes: bool,
    /// The tick at which writes were last published to log readers.
    published_at: u64,
    /// The log must be written to the AOF before any reply is sent.
    needs_aof_write: bool,
    /// The Unix time at which the running command, transaction or window started.
    pub now_ms: u64,
    /// The last reading of the system clock, as Unix time. `clock_read_at` is the tick just before
    /// that reading.
    clock_us: u64,
    clock_read_at: u64,
    /// The frozen Unix time that all commands of the running transaction see. 0 until a command
    /// first requests it.
    pub transaction_time_us: u64,
    /// ACL denials that have not been added to `ACL LOG` yet.
    pub(super) acl_denials: Vec<DenialEvent>,
    /// The lock conflict that stopped a nested command or script of the running transaction.
    pub(super) conflict: Option<LockConflict>,
    pub(super) rollback_stats: RollbackStats,
    /// The fast path has found that the next command is expensive.
    pub is_expensive: bool,
    /// The running command is part of a transaction and may report that it is expensive.
    pub(super) can_offload_nested: bool,
    /// Nesting depth of locked sections. Only the outermost section acquires and releases locks.
    depth: u32,
    /// This executor holds the global barrier, and with it all shards. With one worker there is no
    /// barrier to acquire, but the flag is still set for operations that request it.
    is_exclusive: bool,
    /// The index of the home shard that active expiry visits next.
    pub(super) expire_cursor: usize,
    /// The numbers of volatile keys and hashes in each home shard, as of the last expiry cycle.
    pub(super) volatile: Vec<VolatileCounts>,
    /// This worker's view of `maxmemory`.
    pub eviction: EvictionState,
    /// Set while the running transaction is detached.
    pub(super) detached: Option<Box<Detached>>,
    /// The running request was taken out of its round because it may run for a long time: it is a
    /// script, an `EXEC` or an expensive command of a tracking client.
    pub is_transaction: bool,
    pub(super) transaction: TransactionState,
    /// The current time slice. `None` unless running on a fiber, which can be suspended.
    pub(super) time_slice: Option<TimeSlice>,
    /// The transaction has been suspended at least once, so the event loop now uses another
    /// executor.
    pub(super) has_suspended: bool,
    /// A transaction on this thread is suspended inside its batch. It cannot continue until this
    /// executor yields the thread.
    pub has_suspended_batch: bool,
    /// New scripts must be parked until this worker's suspended transactions have made progress.
    pub defers_scripts: bool,
    /// Duration of the last command. For nested commands, that of the outermost one.
    pub last_ticks: u64,
    /// The tick at which the last command ended.
    pub(super) last_end: u64,
    /// Set by a blocked command that was retried and blocked again: the Unix time of its next retry
    /// if no key changes.
    pub(super) retry_at_ms: Option<u64>,
    /// The hash slot of the last script, if it used a single one.
    pub(super) script_slot: Option<u16>,
    /// Watches that clients have dropped but that are still registered, because their shards were
    /// not latched at the time.
    pub stale_watches: Vec<(Vec<WatchedKey>, WatchFlag)>,
    /// The *current keys*: those of the command being dispatched, set by `routing::load_keys`.
    pub(super) keys: Vec<KeyHint>,
    /// Selects the commands that `HOTKEYS` samples.
    pub(super) hot_keys: HotKeySampler,
    /// The buffer of the running request if that is large, so that a value can share it instead of
    /// copying it.
    pub request_buffer: Option<SharedBytes>,
    /// Large strings that replies refer to instead of copying them.
    pub shared_reply_parts: Vec<SharedPart>,
    /// The log offset that must be durable before the replies written since
    /// [`Executor::take_reply_hold_offset`] may be sent.
    reply_hold_offset: u64,
    /// Reusable buffers for the arguments and keys of commands that a script calls.
    pub(super) script_buffers: (OwnedArgs, Vec<KeyHint>),
    /// Accounts for the unused capacity of this executor's buffers.
    spare_capacity: TemporaryMemory,
}

impl Executor {
    pub fn new(worker_id: usize, server: Arc<Server>) -> Self {
        let stats = server.stats[worker_id].clone();
        let (clock_read_at, clock_us) = (server.clock.raw(), unix_us());
        Self {
            worker_id,
            executor_id: worker_id * EXECUTORS_PER_WORKER,
            barrier_timeout_us: BARRIER_TIMEOUT_US,
            server: Rc::new(server),
            stats,
            held: HeldLatches::default(),
            effects: Effects::default(),
            write_offset: 0,
            has_unpublished_writes: false,
            published_at: clock_read_at,
            needs_aof_write: false,
            now_ms: clock_us / 1000,
            clock_us,
            clock_read_at,
            transaction_time_us: 0,
            acl_denials: Vec::new(),
            conflict: None,
            rollback_stats: RollbackStats::default(),
            is_expensive: false,
            can_offload_nested: false,
            depth: 0,
            is_exclusive: false,
            expire_cursor: 0,
            volatile: Vec::new(),
            eviction: EvictionState::default(),
            detached: None,
            is_transaction: false,
            transaction: TransactionState::default(),
            time_slice: None,
            has_suspended: false,
            has_suspended_batch: false,
            defers_scripts: false,
            last_ticks: 0,
            last_end: 0,
            retry_at_ms: None,
            script_slot: None,
            stale_watches: Vec::new(),
            keys: Vec::new(),
            hot_keys: HotKeySampler::default(),
            request_buffer: None,
            shared_reply_parts: Vec::new(),
            reply_hold_offset: 0,
            script_buffers: Default::default(),
            spare_capacity: TemporaryMemory::default(),
        }
    }

    /// Returns the index of this executor at the global barrier and in the table of running
    /// scripts.
    pub fn executor_id(&self) -> usize {
        self.executor_id
    }

    /// Takes the first of this worker's executor IDs for which `is_free` returns `true`. Must be
    /// called before the first batch.
    pub fn assign_executor_id(&mut self, is_free: impl Fn(usize) -> bool) {
        let mut ids = (self.worker_id * EXECUTORS_PER_WORKER..).take(EXECUTORS_PER_WORKER);
        self.executor_id = ids
            .find(|id| is_free(*id))
            .expect("a transaction starts only if an executor ID is free");
    }

    /// Takes out the event loop's state, because this executor stays with a suspended transaction.
    pub(super) fn take_loop_state(&mut self) -> EventLoopState {
        let eviction = std::mem::take(&mut self.eviction);
        self.eviction.is_oom = eviction.is_oom;
        EventLoopState {
            write_offset: self.write_offset,
            has_unpublished_writes: std::mem::take(&mut self.has_unpublished_writes),
            needs_aof_write: std::mem::take(&mut self.needs_aof_write),
            expire_cursor: self.expire_cursor,
            volatile: std::mem::take(&mut self.volatile),
            eviction,
        }
    }

    /// Makes this the executor of the event loop.
    pub fn set_loop_state(&mut self, state: EventLoopState) {
        EventLoopState {
            write_offset: self.write_offset,
            has_unpublished_writes: self.has_unpublished_writes,
            needs_aof_write: self.needs_aof_write,
            expire_cursor: self.expire_cursor,
            volatile: self.volatile,
            eviction: self.eviction,
        } = state;
        self.read_clock();
    }

    /// Takes over the deferred work of the executor of a finished transaction.
    pub fn absorb(&mut self, mut other: Executor) {
        other.leave_batch();
        self.stale_watches.append(&mut other.stale_watches);
        self.effects.ready.append(&mut other.effects.ready);
        self.has_unpublished_writes |= other.has_unpublished_writes;
        if other.needs_aof_write {
            // The log may have been restarted since `other` wrote to it, so its offset cannot be
            // used.
            (self.write_offset, self.needs_aof_write) = (self.server.oplog.end(), true);
        }
    }

    /// Accounts for, and possibly shrinks, the unused capacity of all buffers. Call only between
    /// commands.
    pub fn check_capacity(&mut self, check: &mut CapacityCheck) {
        check.exclude(&self.spare_capacity, |check| {
            self.keys.clear();
            check.visit(&mut self.keys);
            check.visit(&mut self.stale_watches);
            let (args, keys) = &mut self.script_buffers;
            let (bytes, spans) = args.cleared_buffers();
            check.visit(bytes);
            check.visit(spans);
            keys.clear();
            check.visit(keys);
            self.effects.check_capacity(check);
        });
    }

    /// Returns the current time in *ticks*, the raw unit of the monotonic clock that measures
    /// durations. These are unrelated to cron ticks.
    #[inline]
    pub fn ticks(&self) -> u64 {
        self.server.clock.raw()
    }

    /// Converts ticks to nanoseconds.
    #[inline]
    pub fn nanos(&self, ticks: u64) -> u64 {
        self.server.clock.delta_as_nanos(0, ticks)
    }

    /// Converts ticks to microseconds.
    pub fn micros(&self, ticks: u64) -> u64 {
        self.server.clock.delta_as_nanos(0, ticks) / 1000
    }

    /// Reads the system clock and updates `now_ms`.
    pub fn read_clock(&mut self) {
        self.clock_read_at = self.ticks();
        self.clock_us = unix_us();
        self.now_ms = self.clock_us / 1000;
    }

    /// Advances `now_ms` to the tick `now`. Reading the system clock costs as much as parsing a
    /// request, so this reads it at most once per millisecond and otherwise extrapolates from the
    /// ticks.
    #[inline]
    pub fn refresh_clock(&mut self, now: u64) {
        let elapsed_us = self.micros(now.wrapping_sub(self.clock_read_at));
        if elapsed_us >= 1000 {
            self.read_clock();
        } else {
            self.now_ms = (self.clock_us + elapsed_us) / 1000;
        }
    }

    /// Starts a batch. Returns `false` if another executor holds or is acquiring the global
    /// barrier; this worker is woken when the barrier is released.
    pub fn enter_batch(&mut self) -> bool {
        self.enter_barrier();
        self.refresh_log_state();
        self.server.hot_keys.sync_sampler(&mut self.hot_keys);
        self.is_in_batch()
    }

    /// Like [`Executor::enter_batch`], but without refreshing the log and sampling state. Used in
    /// the middle of a transaction.
    #[inline]
    pub(super) fn enter_barrier(&mut self) -> bool {
        debug_assert!(!self.is_in_batch());
        if self.has_suspended_batch && self.server.store.shards.is_single() {
            // Single-threaded mode has no latches, so the suspended transaction may be using any
            // shard.
            return false;
        }
        if !self.server.barrier.enter(self.executor_id) {
            self.server
                .wake(WakeSet(self.server.barrier.abort_enter(self.executor_id, self.worker_id)));
            return false;
        }
        // SAFETY: this executor has entered the barrier. `leave_batch` and `run_under_barrier`, the
        // only ways out, end the batch first.
        unsafe { self.server.store.shards.begin_batch(&mut self.held) };
        true
    }

    /// Refreshes whether writes are logged. That changes only under the barrier, so it is stable
    /// within a batch.
    pub(super) fn refresh_log_state(&mut self) {
        self.effects.log.refresh(&self.server.oplog);
        self.effects.log.set_tracks_keys(self.server.durable_offset.holds_replies());
    }

    /// Ends the batch, if any. Then publishes this executor's writes if that is due, and writes
    /// them to the AOF.
    pub fn leave_batch(&mut self) {
        if self.is_in_batch() {
            self.held.end_batch();
            self.server.wake(WakeSet(self.server.barrier.leave(self.executor_id)));
        }
        if self.has_unpublished_writes
            && (self.server.durable_offset.holds_replies()
                || self.micros(self.ticks().wrapping_sub(self.published_at)) >= PUBLISH_INTERVAL_US)
        {
            self.publish_writes();
        }
        self.write_aof();
    }

    /// Returns `true` if log readers have not been notified of some writes. The worker must publish
    /// them before it sleeps.
    pub fn has_unpublished_writes(&self) -> bool {
        self.has_unpublished_writes
    }

    /// Publishes this worker's writes to log readers.
    pub fn publish_writes(&mut self) {
        self.has_unpublished_writes = false;
        self.published_at = self.ticks();
        self.server.publish_log();
    }

    /// Writes this executor's changes to the AOF. Must precede the replies that acknowledge them.
    ///
    /// Returns 0 on success. If the file is busy, returns the log offset that the replies must wait
    /// for. Does nothing if replies are held for an fsync anyway.
    #[inline]
    pub fn write_aof(&mut self) -> u64 {
        if self.needs_aof_write {
            let aof = &self.server.persistence.aof;
            self.needs_aof_write = !aof.write_through(&self.server, self.write_offset);
        }
        if self.needs_aof_write { self.write_offset } else { 0 }
    }

    /// Holds the next replies until the log is durable up to `offset`.
    pub(super) fn hold_replies_until(&mut self, offset: u64) {
        self.reply_hold_offset = self.reply_hold_offset.max(offset);
    }

    /// Returns and resets the log offset that the latest replies must wait for. 0 means that they
    /// can be sent at once.
    pub fn take_reply_hold_offset(&mut self) -> u64 {
        std::mem::take(&mut self.reply_hold_offset)
    }

    /// Returns the size of the replies in `out` from `start` on, including shared strings.
    #[inline]
    pub fn reply_bytes(&self, out: &[u8], start: usize) -> usize {
        let copied = out.len().saturating_sub(start);
        if self.shared_reply_parts.is_empty() {
            copied
        } else {
            copied + self.shared_bytes(start..out.len())
        }
    }

    /// Returns the size of the shared strings that belong to `range` of the reply buffer.
    pub fn shared_bytes(&self, range: Range<usize>) -> usize {
        let parts = self.shared_reply_parts.iter().filter(|part| range.contains(&part.at));
        parts.map(|part| part.bytes.len()).sum()
    }

    /// Returns `true` while this executor is inside a batch. A failed attempt to acquire the
    /// barrier ends the batch.
    #[inline]
    pub fn is_in_batch(&self) -> bool {
        self.held.is_in_batch()
    }

    /// Returns `true` inside a locked section. A nested command runs under the locks of that
    /// section.
    pub fn is_nested(&self) -> bool {
        self.depth > 0
    }

    /// Runs `f` with the shards of `set` latched, plus those needed to serve clients blocked on the
    /// current keys, and then commits.
    ///
    /// Acquires all latches or none, and falls back to the global barrier after repeated failures.
    /// Inside a section, `f` runs under the locks that are already held. Returns [`Busy`] if `f`
    /// did not run.
    pub fn with_shards<R>(
        &mut self,
        set: &ShardSet,
        f: impl FnOnce(&mut Executor) -> R,
    ) -> Result<R, Busy> {
        if self.depth == 0 && !self.is_in_batch() {
            return Err(Busy);
        }
        if self.depth > 0 || self.server.store.shards.is_single() {
            debug_assert!(set.iter().all(|shard| self.held.contains(shard)));
            return Ok(self.run_section(f));
        }
        let mut wanted = *set;
        for _ in 0..LATCH_ATTEMPTS_MAX {
            match self.server.store.shards.try_lock_all(&mut self.held, &wanted) {
                Ok(()) => {
                    let extended = self.extend_for_waiters(&wanted);
                    if extended.is_subset_of(&wanted) {
                        return Ok(self.run_section(f));
                    }
                    wanted = extended;
                    self.release();
                }
                Err((shard, wake_set)) => {
                    self.stats.lock_contended.add(1);
                    self.server.wake(wake_set);
                    if !self.server.store.shards.lock_or_register(
                        &mut self.held,
                        shard,
                        self.worker_id,
                    ) {
                        return Err(Busy);
                    }
                    self.release();
                }
            }
        }
        self.with_barrier(f)
    }

    /// Runs `f` under the global barrier, with no entries detached, and then commits. Returns
    /// [`Busy`] if `f` did not run; the batch may have ended in that case.
    pub fn with_barrier<R>(&mut self, f: impl FnOnce(&mut Executor) -> R) -> Result<R, Busy> {
        self.run_under_barrier(true, f)
    }

    /// Like [`Executor::with_barrier`], but entries may be detached. For operations that read only
    /// key names and counts.
    pub fn with_barrier_for_names<R>(
        &mut self,
        f: impl FnOnce(&mut Executor) -> R,
    ) -> Result<R, Busy> {
        self.run_under_barrier(false, f)
    }

    fn run_under_barrier<R>(
        &mut self,
        needs_values: bool,
        f: impl FnOnce(&mut Executor) -> R,
    ) -> Result<R, Busy> {
        if self.depth == 0 && !self.is_in_batch() {
            return Err(Busy);
        }
        let server = self.server.clone();
        if self.depth > 0 || server.store.shards.is_single() {
            assert!(
                self.held.holds_all(),
                "a nested command needs the global barrier, but it is not held"
            );
            if self.depth == 0 && needs_values && !self.has_all_values() {
                return Err(Busy);
            }
            let was_exclusive = std::mem::replace(&mut self.is_exclusive, true);
            let result = self.run_section(f);
            self.is_exclusive = was_exclusive;
            return Ok(result);
        }
        self.held.end_batch();
        let start = self.ticks();
        let must_not_wait = self.has_suspended_batch || fault_injection::fires();
        let timeout_us = if must_not_wait { 0 } else { self.barrier_timeout_us };
        let may_wait = || self.micros(self.ticks().wrapping_sub(start)) < timeout_us;
        if let Err(to_wake) = server.barrier.try_acquire(self.executor_id, self.worker_id, may_wait)
        {
            self.barrier_timeout_us = (self.barrier_timeout_us * 2).min(BARRIER_TIMEOUT_US_MAX);
            server.barrier_starvation.record_failure(self.now_ms);
            server.wake(WakeSet(to_wake));
            return Err(Busy);
        }
        self.barrier_timeout_us = BARRIER_TIMEOUT_US;
        self.stats.barrier_acquisitions.add(1);
        if server.barrier_starvation.record_success() {
            server.wake(WakeSet::ALL);
        }
        self.is_exclusive = true;
        // SAFETY: this thread has acquired the barrier, and is inside a batch again when it
        // releases it.
        unsafe { server.store.shards.begin_batch(&mut self.held) };
        // SAFETY: this thread has just acquired the barrier. `release` calls `leave_exclusive`
        // before it releases the barrier.
        unsafe { server.store.shards.enter_exclusive(&mut self.held) };
        if needs_values && !self.has_all_values() {
            self.release();
            return Err(Busy);
        }
        Ok(self.run_section(f))
    }

    /// Lets other workers access shards under the barrier that this executor holds, while `f` runs.
    /// All of them, including this one, use latches during that time. `f` must wait until the
    /// others have finished.
    pub(super) fn share_barrier(&mut self, f: impl FnOnce(&mut Executor)) {
        assert!(std::mem::take(&mut self.is_exclusive), "this executor does not hold the barrier");
        self.server.store.shards.leave_exclusive(&mut self.held);
        f(self);
        // SAFETY: this thread still holds the barrier, and the workers that shared it have
        // finished.
        unsafe { self.server.store.shards.enter_exclusive(&mut self.held) };
        self.is_exclusive = true;
    }

    /// Runs `f` on a worker that is outside a batch, while another worker shares the barrier that
    /// it holds.
    ///
    /// # Safety
    /// That worker must not return from [`Executor::share_barrier`] before this call has returned.
    pub(super) unsafe fn in_shared_barrier(&mut self, f: impl FnOnce(&mut Executor)) {
        if self.is_in_batch() {
            // This is the worker that holds the barrier.
            return f(self);
        }
        // SAFETY: the holder of the barrier has left exclusive mode and is waiting, as the caller
        // guarantees.
        unsafe { self.server.store.shards.begin_batch(&mut self.held) };
        f(self);
        self.held.end_batch();
    }

    /// Returns `true` if this executor has exclusive access to all shards under the barrier.
    pub(super) fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    /// Returns `true` if no entries are detached. All shards must be held. Repeated failures
    /// activate the starvation guard, which delays new detachments.
    fn has_all_values(&self) -> bool {
        let lock_table = &self.server.store.lock_table;
        if lock_table.has_detached() {
            lock_table.starvation_guard.record_failure(self.now_ms);
            return false;
        }
        // If keys are still locked by `MIGRATE`, the caller may have to wait for them too. Waking
        // all workers would then make it retry in a loop.
        if !lock_table.has_locks() && lock_table.starvation_guard.record_success() {
            self.server.wake(WakeSet::ALL);
        }
        true
    }

    /// Runs `f` as a locked section, or as part of the enclosing one. The outermost section then
    /// serves blocked clients and commits.
    pub(super) fn run_section<R>(&mut self, f: impl FnOnce(&mut Executor) -> R) -> R {
        self.depth += 1;
        fault_injection::maybe_delay();
        let result = f(self);
        if self.depth == 1 {
            self.effects.log.end_transaction();
            if !self.effects.ready.is_empty() {
                // Publish this section's events first, so that they precede the replies to blocked
                // clients.
                self.publish_effects();
                blocking::serve_ready_keys(self);
            }
        }
        self.depth -= 1;
        if self.depth == 0 {
            self.transaction_time_us = 0;
            self.commit();
        }
        result
    }

    /// Publishes the changes of a locked section, releases its locks and frees deleted values.
    /// Every section that may have written must end here.
    #[inline]
    pub fn commit(&mut self) {
        let has_effects = !self.effects.is_empty();
        if has_effects {
            // Publish before releasing the latches, so that observers see the changes of a key in
            // execution order.
            self.publish_effects();
        }
        self.release();
        if has_effects {
            self.finish_commit();
        }
    }

    /// Appends the changes to the log, and then delivers the pending events.
    fn publish_effects(&mut self) {
        self.log_changes();
        self.server.publish_events(&mut self.effects.events);
    }

    /// Appends the pending changes to the log. The changed shards must still be latched.
    pub(super) fn log_changes(&mut self) {
        if !self.effects.log.is_empty() {
            self.write_offset = self.server.oplog.append(&mut self.effects.log);
            self.has_unpublished_writes = true;
            if self.server.durable_offset.holds_replies() {
                self.effects.log.take_keys(|changed| {
                    self.server.durable_offset.record_change(changed, self.write_offset)
                });
                self.reply_hold_offset = self.reply_hold_offset.max(self.write_offset);
            } else {
                self.needs_aof_write = true;
            }
        }
    }

    /// Appends bytes of the primary's replication stream to the log unchanged. All shards must be
    /// held.
    pub fn append_replicated_log(&mut self, bytes: &[u8]) {
        self.write_offset = self.server.oplog.append_raw(bytes);
        self.has_unpublished_writes = true;
        self.needs_aof_write = !self.server.durable_offset.holds_replies();
    }

    /// Enables or disables the log. All shards must be held.
    pub fn set_log_enabled(&mut self, is_on: bool) {
        self.mark_snapshot_point();
        self.server.set_log_enabled(&mut self.effects.log, is_on);
    }

    /// Flushes the pending changes and returns the log offset that separates them from all later
    /// writes. The next record selects its database again, so a reader can start at that offset.
    /// All shards must be held.
    pub fn mark_snapshot_point(&mut self) -> u64 {
        assert!(self.held.holds_all(), "a snapshot point requires all shards to be held");
        self.effects.log.end_transaction();
        self.log_changes();
        self.server.oplog.force_select()
    }

    /// Reports latency events and frees deleted values. Runs after the locks have been released.
    fn finish_commit(&mut self) {
        self.report_latency_events();
        for entry in self.effects.garbage.drain(..) {
            if entry.obj().is_some_and(|obj| Obj::free_effort(obj) > FREE_EFFORT_MAX) {
                self.server.lazy_free.free(entry, 1, true);
            }
        }
        if !self.effects.flushed.is_empty() {
            self.free_flushed();
        }
    }

    /// Passes the flushed tables to the lazy-free thread together, because a flush produces one per
    /// shard.
    #[cold]
    fn free_flushed(&mut self) {
        let (reported, unreported): (Vec<FlushedTables>, Vec<FlushedTables>) =
            self.effects.flushed.drain(..).partition(|flushed| flushed.counts_in_stats);
        for (flushed, is_reported) in [(reported, true), (unreported, false)] {
            let keys = flushed.iter().map(|flushed| flushed.tables.len()).sum();
            if !flushed.is_empty() {
                self.server.lazy_free.free(flushed, keys, is_reported);
            }
        }
    }

    /// Returns a view of database `db` in the latched shards that is not tied to any client.
    pub fn keyspace(&mut self, db: u16) -> Keyspace<'_> {
        let Executor { server, held, effects, stats, now_ms, .. } = self;
        Keyspace::new(&server.store, held, effects, stats, db, *now_ms)
    }

    /// Reports the slow operations recorded by keyspace views to the latency monitor.
    pub fn report_latency_events(&mut self) {
        let server = &self.server;
        for (event, millis) in self.effects.latency_samples.drain(..) {
            server.diagnostics.record_latency(&server.config, event, millis, self.now_ms);
        }
    }

    /// Returns `set`, extended if a client is blocked on one of the current keys. The extension
    /// covers every command blocked in the shards of `set`, because serving one client can make
    /// keys ready for others.
    pub(super) fn extend_for_waiters(&self, set: &ShardSet) -> ShardSet {
        let shards = &self.server.store.shards;
        let has_waiters = |key: &KeyHint| {
            let shard = shards.of_slot(key.slot);
            set.contains(shard) && shards.data(&self.held, shard).waiters.has_waiters(key.hash)
        };
        let mut extended = *set;
        if self.keys.iter().any(has_waiters) {
            set.iter()
                .for_each(|s| shards.data(&self.held, s).waiters.extend_lock_set(&mut extended));
        }
        extended
    }

    /// Latches the shard of `slot` and updates its client metadata, such as waiters and watches.
    /// `update` must not change keys. Returns `false` if the shard is busy.
    pub(super) fn try_update_shard_metadata(
        &mut self,
        slot: u16,
        update: impl FnOnce(&mut ShardData),
    ) -> bool {
        let shards = &self.server.store.shards;
        let shard = shards.of_slot(slot);
        let is_latched = shards.spin_lock(&mut self.held, shard);
        if is_latched {
            update(shards.data_mut(&mut self.held, shard));
        }
        self.release();
        is_latched
    }

    /// Releases all latches or the barrier, and wakes the waiting workers. Call it directly only
    /// after a failed attempt or a read-only access; writes must end with [`Executor::commit`].
    pub fn release(&mut self) {
        let server = &self.server;
        let mut wake_set = server.store.shards.unlock_all(&mut self.held);
        if std::mem::take(&mut self.is_exclusive) {
            server.store.shards.leave_exclusive(&mut self.held);
            wake_set = WakeSet(server.barrier.release(self.executor_id));
        }
        server.wake(wake_set);
    }
}
