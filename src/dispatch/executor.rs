//! The executor: the state needed to run commands, and the acquisition of latches and the global
//! barrier.
#![expect(unsafe_code, reason = "grants access to shards based on the state of the global barrier")]

use std::mem::take;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use tsubame_acl::DenialEvent;
use tsubame_base::protocol::{OwnedArgs, SharedPart};
use tsubame_base::shard::{EXECUTORS_PER_WORKER, HeldLatches, KeyspaceAccess, ShardSet, WakeSet};
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{CapacityCheck, TemporaryMemory, fault_injection, unix_us};
use tsubame_storage::keyspace::{
    Effects, FlushedTables, KeyHint, Keyspace, Obj, ShardData, Store, VolatileCounts, WatchFlag,
};
use tsubame_storage::stats::{HotKeySampler, WorkerStats};

use super::blocking;
use super::memory::EvictionState;
use super::transaction::Transaction;
use crate::server::command::{Stop, WaitReason};
use crate::server::{Server, WatchedKey};

/// Number of failed attempts to latch a set of shards after which a command takes the global
/// barrier, to avoid starvation.
const LATCH_ATTEMPTS_MAX: u32 = 8;

/// Objects that consist of more allocations than this are freed by the lazy-free thread.
const FREE_EFFORT_MAX: usize = 64;

/// Initial and maximum time to wait for other batches to end when acquiring the barrier. No new
/// batch can start during the wait.
const BARRIER_TIMEOUT_US: u64 = 1_000;
const BARRIER_TIMEOUT_US_MAX: u64 = 1_024_000;

/// Minimum interval at which a busy worker publishes its writes to log readers.
const PUBLISH_INTERVAL_US: u64 = 200;

/// The execution state of a worker's event loop, or of a suspended transaction.
///
/// An executor accesses shards only inside a *batch* ([`Executor::enter_batch`]): a period during
/// which no other executor can acquire the global barrier. Commands run in locked *sections*
/// ([`Executor::with_shards`], [`Executor::with_barrier`]), each of which ends with
/// [`Executor::commit`].
pub struct Executor {
    pub worker_id: usize,
    locking: Locking,
    /// The `Rc` keeps clones local to this thread. Cloning the `Arc` for every command would bounce
    /// its cache line between CPUs.
    pub server: Rc<Arc<Server>>,
    pub stats: Arc<WorkerStats>,
    pub held: HeldLatches,
    pub effects: Effects,
    pub log: LogState,
    /// The Unix time at which the running command, transaction or window started.
    pub now_ms: u64,
    pub time: Timing,
    /// ACL denials that have not been added to `ACL LOG` yet.
    pub(super) acl_denials: Vec<DenialEvent>,
    pub buffers: Buffers,
    pub(super) cron: CronState,
    /// This worker's view of `maxmemory`.
    pub eviction: EvictionState,
    pub(super) transaction: Transaction,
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
    /// The first key of the nested command that is about to run, if its hash is already known.
    pub(super) nested_key_hint: Option<KeyHint>,
    /// Selects the commands that `HOTKEYS` samples.
    pub(super) hot_keys: HotKeySampler,
}

/// An executor's state at the global barrier and in locked sections.
#[derive(Default)]
struct Locking {
    /// The index of this executor at the global barrier.
    executor_id: usize,
    /// Doubles after each failure to acquire the barrier, and halves after each success, so that
    /// long batches cannot starve this executor.
    barrier_timeout_us: u64,
    /// Nesting depth of locked sections. Only the outermost section acquires and releases locks.
    depth: u32,
    /// This executor holds the global barrier, and with it all shards.
    is_exclusive: bool,
}

/// How far an executor's writes have been logged, published and made durable.
#[derive(Default)]
pub struct LogState {
    /// The log offset after this executor's last write.
    pub write_offset: u64,
    has_unpublished_writes: bool,
    /// The tick at which writes were last published to log readers.
    published_at: u64,
    /// The log must be written to the AOF before any reply is sent.
    needs_aof_write: bool,
    /// The log offset that must be durable before the replies written since
    /// [`Executor::take_reply_hold_offset`] may be sent.
    reply_hold_offset: u64,
}

/// An executor's clock readings and command durations.
#[derive(Default)]
pub struct Timing {
    /// The last reading of the system clock, as Unix time. `clock_read_at` is the tick just before
    /// that reading.
    clock_us: u64,
    clock_read_at: u64,
    /// The frozen Unix time that all commands of the running transaction see. 0 until a command
    /// first requests it.
    pub transaction_time_us: u64,
    /// Duration of the last command. For nested commands, that of the outermost one.
    pub last_ticks: u64,
    /// The tick at which the last command ended.
    pub(super) last_end: u64,
}

/// The progress of active expiry and of the pruning of tracked keys.
#[derive(Default)]
pub(super) struct CronState {
    /// The index of the home shard that active expiry visits next.
    pub(super) expire_cursor: usize,
    /// The numbers of volatile keys and hashes in each home shard, as of the last expiry cycle.
    pub(super) volatile: Vec<VolatileCounts>,
    pub(super) tracking: super::tracking::PruneProgress,
}

/// An executor's buffers for requests and replies.
#[derive(Default)]
pub struct Buffers {
    /// Push messages that must precede the reply of the running command.
    pub(super) pushes_before_reply: Vec<u8>,
    /// The buffer of the running request if that is large, so that a value can share it instead of
    /// copying it.
    pub request_buffer: Option<SharedBytes>,
    /// Large strings that replies refer to instead of copying them.
    pub shared_reply_parts: Vec<SharedPart>,
    /// Reusable buffers for the arguments and keys of commands that a script calls.
    pub(super) script_buffers: (OwnedArgs, Vec<KeyHint>),
    /// Accounts for the unused capacity of this executor's buffers.
    spare_capacity: TemporaryMemory,
}

impl Executor {
    pub fn new(worker_id: usize, server: Arc<Server>) -> Self {
        let mut executor = Self {
            worker_id,
            locking: Locking { barrier_timeout_us: BARRIER_TIMEOUT_US, ..Locking::default() },
            stats: server.workers.stats[worker_id].clone(),
            server: Rc::new(server),
            held: HeldLatches::default(),
            effects: Effects::default(),
            log: LogState::default(),
            now_ms: 0,
            time: Timing::default(),
            acl_denials: Vec::new(),
            buffers: Buffers::default(),
            cron: CronState::default(),
            eviction: EvictionState::default(),
            transaction: Transaction::default(),
            retry_at_ms: None,
            script_slot: None,
            stale_watches: Vec::new(),
            keys: Vec::new(),
            nested_key_hint: None,
            hot_keys: HotKeySampler::default(),
        };
        executor.assign_executor_id(|_| true);
        executor.read_clock();
        executor.log.published_at = executor.time.clock_read_at;
        executor
    }

    /// Returns the index of this executor at the global barrier and in the table of running
    /// scripts.
    pub fn executor_id(&self) -> usize {
        self.locking.executor_id
    }

    /// Takes the first of this worker's executor IDs for which `is_free` returns `true`. Must be
    /// called before the first batch.
    pub fn assign_executor_id(&mut self, is_free: impl Fn(usize) -> bool) {
        let mut ids = (self.worker_id * EXECUTORS_PER_WORKER..).take(EXECUTORS_PER_WORKER);
        self.locking.executor_id = ids
            .find(|id| is_free(*id))
            .expect("a transaction starts only if an executor ID is free");
    }

    /// Returns a new executor with the event loop's state, because this one stays with a suspended
    /// transaction.
    pub(super) fn split_off(&mut self) -> Box<Executor> {
        let mut next = Box::new(Self::new(self.worker_id, Arc::clone(&self.server)));
        (next.eviction, next.cron) = (take(&mut self.eviction), take(&mut self.cron));
        next.log = LogState { reply_hold_offset: 0, ..self.log };
        (self.log.has_unpublished_writes, self.log.needs_aof_write) = (false, false);
        self.eviction.is_oom = next.eviction.is_oom;
        next
    }

    #[inline]
    pub fn store(&self) -> &Store {
        &self.server.engine.store
    }

    /// Returns the shard of a hash slot. It must be latched.
    #[inline]
    pub fn shard(&self, slot: u16) -> &ShardData {
        self.store().shards.data(&self.held, self.store().shards.of_slot(slot))
    }

    /// Like [`Executor::shard`]. Keys must be changed only through a [`Keyspace`].
    #[inline]
    pub fn shard_mut(&mut self, slot: u16) -> &mut ShardData {
        let shards = &self.server.engine.store.shards;
        shards.data_mut(&mut self.held, shards.of_slot(slot))
    }

    /// Returns `true` if the shard of a hash slot is latched.
    pub(super) fn is_latched(&self, slot: u16) -> bool {
        self.held.contains(self.store().shards.of_slot(slot))
    }

    /// Latches the shard of a hash slot. Returns `false` if it stays busy for a short time.
    pub fn spin_latch(&mut self, slot: u16) -> bool {
        let shards = &self.server.engine.store.shards;
        shards.spin_lock(&mut self.held, shards.of_slot(slot))
    }

    /// Takes over the deferred work of the executor of a finished transaction.
    pub fn absorb(&mut self, mut other: Executor) {
        other.leave_batch();
        self.stale_watches.append(&mut other.stale_watches);
        self.effects.ready.append(&mut other.effects.ready);
        self.log.has_unpublished_writes |= other.log.has_unpublished_writes;
        if other.log.needs_aof_write {
            // The log may have been restarted since `other` wrote to it, so its offset cannot be
            // used.
            self.claim_logged_writes();
        }
    }

    /// Treats all writes in the log as this executor's, so that its replies and `WAIT` cover them.
    pub(super) fn claim_logged_writes(&mut self) {
        (self.log.write_offset, self.log.needs_aof_write) = (self.server.engine.oplog.end(), true);
    }

    /// Accounts for, and possibly shrinks, the unused capacity of all buffers. Call only between
    /// commands.
    pub fn check_capacity(&mut self, check: &mut CapacityCheck) {
        check.exclude(&self.buffers.spare_capacity, |check| {
            self.keys.clear();
            check.visit(&mut self.keys);
            check.visit(&mut self.stale_watches);
            let (args, keys) = &mut self.buffers.script_buffers;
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
        self.time.clock_read_at = self.ticks();
        self.time.clock_us = unix_us();
        self.now_ms = self.time.clock_us / 1000;
    }

    /// Advances `now_ms` to the tick `now`. Reading the system clock costs as much as parsing a
    /// request, so this reads it at most once per millisecond and otherwise extrapolates from the
    /// ticks.
    #[inline]
    pub fn refresh_clock(&mut self, now: u64) {
        let elapsed_us = self.micros(now.wrapping_sub(self.time.clock_read_at));
        if elapsed_us >= 1000 {
            self.read_clock();
        } else {
            self.now_ms = (self.time.clock_us + elapsed_us) / 1000;
        }
    }

    /// Starts a batch. Returns `false` if another executor holds or is acquiring the global
    /// barrier; this worker is woken when the barrier is released.
    pub fn enter_batch(&mut self) -> bool {
        self.begin_batch();
        self.refresh_log_state();
        self.server.hot_keys.sync_sampler(&mut self.hot_keys);
        self.is_in_batch()
    }

    /// Like [`Executor::enter_batch`], but without refreshing the log and sampling state. Used in
    /// the middle of a transaction.
    #[inline]
    pub(super) fn begin_batch(&mut self) -> bool {
        debug_assert!(!self.is_in_batch());
        let barrier = &self.server.engine.barrier;
        if !barrier.enter(self.locking.executor_id) {
            let to_wake = barrier.abort_enter(self.locking.executor_id, self.worker_id);
            self.server.wake(WakeSet(to_wake));
            return false;
        }
        // SAFETY: this executor has entered the barrier. `end_batch` and `acquire_barrier`, the
        // only ways out, end the batch first.
        unsafe { self.server.engine.store.shards.begin_batch(&mut self.held) };
        true
    }

    /// Refreshes whether writes are logged. That changes only under the barrier, so it is stable
    /// within a batch.
    pub(super) fn refresh_log_state(&mut self) {
        self.effects.log.refresh(&self.server.engine.oplog);
        self.effects.log.set_tracks_keys(self.server.engine.durable_offset.holds_replies());
    }

    /// Ends the batch, if any. Then publishes this executor's writes if that is due, and writes
    /// them to the AOF.
    pub fn leave_batch(&mut self) {
        self.end_batch();
        if self.log.has_unpublished_writes
            && (self.server.engine.durable_offset.holds_replies()
                || self.micros(self.ticks().wrapping_sub(self.log.published_at))
                    >= PUBLISH_INTERVAL_US)
        {
            self.publish_writes();
        }
        self.write_aof();
    }

    /// Ends the batch, if any.
    #[inline]
    pub(super) fn end_batch(&mut self) {
        if self.is_in_batch() {
            self.held.end_batch();
            self.server.wake(WakeSet(self.server.engine.barrier.leave(self.locking.executor_id)));
        }
    }

    /// Returns `true` if log readers have not been notified of some writes. The worker must publish
    /// them before it sleeps.
    pub fn has_unpublished_writes(&self) -> bool {
        self.log.has_unpublished_writes
    }

    /// Publishes this worker's writes to log readers.
    pub fn publish_writes(&mut self) {
        self.log.has_unpublished_writes = false;
        self.log.published_at = self.ticks();
        self.server.services.log_sink.publish(&self.server);
    }

    /// Writes this executor's changes to the AOF. Must precede the replies that acknowledge them.
    ///
    /// Returns 0 on success. If the file is busy, returns the log offset that the replies must wait
    /// for. Does nothing if replies are held for an fsync anyway.
    #[inline]
    pub fn write_aof(&mut self) -> u64 {
        if self.log.needs_aof_write {
            let log_sink = &self.server.services.log_sink;
            self.log.needs_aof_write = !log_sink.write_aof(&self.server, self.log.write_offset);
        }
        if self.log.needs_aof_write { self.log.write_offset } else { 0 }
    }

    /// Holds the next replies until the log is durable up to `offset`.
    pub(super) fn hold_replies_until(&mut self, offset: u64) {
        self.log.reply_hold_offset = self.log.reply_hold_offset.max(offset);
    }

    /// Returns and resets the log offset that the latest replies must wait for. 0 means that they
    /// can be sent at once.
    pub fn take_reply_hold_offset(&mut self) -> u64 {
        take(&mut self.log.reply_hold_offset)
    }

    /// Returns the size of the replies in `out` from `start` on, including shared strings.
    #[inline]
    pub fn reply_bytes(&self, out: &[u8], start: usize) -> usize {
        let copied = out.len().saturating_sub(start);
        if self.buffers.shared_reply_parts.is_empty() {
            copied
        } else {
            copied + self.shared_bytes(start..out.len())
        }
    }

    /// Discards everything written to `out` from `reply_start` on, including shared strings.
    pub(super) fn drop_reply(&mut self, out: &mut Vec<u8>, reply_start: usize) {
        out.truncate(reply_start);
        self.buffers.shared_reply_parts.retain(|part| part.at < reply_start);
    }

    /// Returns the size of the shared strings that belong to `range` of the reply buffer.
    pub fn shared_bytes(&self, range: Range<usize>) -> usize {
        let parts = self.buffers.shared_reply_parts.iter().filter(|part| range.contains(&part.at));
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
        self.locking.depth > 0
    }

    /// Runs `f` with the shards of `set` latched, plus those needed to serve clients blocked on the
    /// current keys, and then commits.
    ///
    /// Inside a section, `f` runs under the locks that are already held. After an error, `f` has
    /// not run.
    pub fn with_shards<R>(
        &mut self,
        set: &ShardSet,
        f: impl FnOnce(&mut Executor) -> R,
    ) -> Result<R, Stop> {
        self.begin_section(set)?;
        Ok(self.finish_section(f))
    }

    /// The first half of [`Executor::with_shards`]. [`Executor::end_section`] must follow.
    #[inline]
    pub(super) fn begin_section(&mut self, set: &ShardSet) -> Result<(), Stop> {
        if self.locking.depth == 0 {
            self.latch(set, false)?;
        }
        debug_assert!(set.iter().all(|shard| self.held.contains(shard)));
        self.locking.depth += 1;
        fault_injection::maybe_delay();
        Ok(())
    }

    /// Latches all shards of `set` or none, and takes the global barrier after repeated failures.
    /// Also latches the shards that blocked clients need, if `serves_waiters` is set or a client is
    /// blocked on one of the current keys.
    pub(super) fn latch(&mut self, set: &ShardSet, serves_waiters: bool) -> Result<(), Stop> {
        if !self.is_in_batch() {
            return Err(Stop::Wait(WaitReason::Latch));
        }
        if self.held.holds_all() {
            return Ok(());
        }
        let mut wanted = *set;
        for _ in 0..LATCH_ATTEMPTS_MAX {
            let shards = &self.server.engine.store.shards;
            match shards.try_lock_all(&mut self.held, &wanted) {
                Ok(()) => {
                    let extended = self.extend_for_waiters(&wanted, serves_waiters);
                    if extended.is_subset_of(&wanted) {
                        return Ok(());
                    }
                    wanted = extended;
                }
                Err((shard, wake_set)) => {
                    self.stats.lock_contended.add(1);
                    self.server.wake(wake_set);
                    if !shards.lock_or_register(&mut self.held, shard, self.worker_id) {
                        return Err(Stop::Wait(WaitReason::Latch));
                    }
                }
            }
            self.release();
        }
        self.acquire_barrier()
    }

    /// Runs `f` under the global barrier, with no transaction in progress, and then commits.
    /// After an error, `f` has not run, and the batch may have ended.
    pub fn with_barrier<R>(&mut self, f: impl FnOnce(&mut Executor) -> R) -> Result<R, Stop> {
        self.begin_exclusive_section(KeyspaceAccess::Values)?;
        Ok(self.finish_section(f))
    }

    /// Begins a section under the barrier, after the owners that conflict with `access` have ended.
    pub(super) fn begin_exclusive_section(&mut self, access: KeyspaceAccess) -> Result<(), Stop> {
        if self.locking.depth == 0 {
            // The first check avoids stopping the other workers in vain.
            self.check_keyspace_access(access)?;
            self.acquire_barrier()?;
            self.check_keyspace_access(access).inspect_err(|_| self.release())?;
            self.effects.locks.covers_keyspace =
                matches!(access, KeyspaceAccess::Values | KeyspaceAccess::Exclusive);
        } else {
            assert!(self.effects.locks.covers_keyspace, "a nested command needs the barrier");
        }
        self.locking.depth += 1;
        fault_injection::maybe_delay();
        Ok(())
    }

    /// Takes the global barrier in place of latches, regardless of key locks.
    pub(super) fn acquire_barrier(&mut self) -> Result<(), Stop> {
        if !self.is_in_batch() {
            return Err(Stop::Wait(WaitReason::Latch));
        }
        self.held.end_batch();
        let (server, start) = (self.server.clone(), self.ticks());
        let Locking { executor_id, barrier_timeout_us, .. } = self.locking;
        let timeout_us = if fault_injection::fires() { 0 } else { barrier_timeout_us };
        let mut has_timed_out = false;
        let may_wait = || {
            has_timed_out = self.micros(self.ticks().wrapping_sub(start)) >= timeout_us;
            !has_timed_out
        };
        if let Err(to_wake) =
            server.engine.barrier.try_acquire(executor_id, self.worker_id, may_wait)
        {
            if has_timed_out {
                self.locking.barrier_timeout_us =
                    (barrier_timeout_us * 2).min(BARRIER_TIMEOUT_US_MAX);
            }
            server.wake(WakeSet(to_wake));
            return Err(Stop::Wait(WaitReason::Latch));
        }
        self.locking.barrier_timeout_us = (barrier_timeout_us / 2).max(BARRIER_TIMEOUT_US);
        self.stats.barrier_acquisitions.add(1);
        self.locking.is_exclusive = true;
        // SAFETY: this thread has acquired the barrier, and is inside a batch again when it
        // releases it.
        unsafe { server.engine.store.shards.begin_batch(&mut self.held) };
        // SAFETY: this thread has just acquired the barrier. `release` calls `leave_exclusive`
        // before it releases the barrier.
        unsafe { server.engine.store.shards.enter_exclusive(&mut self.held) };
        if self.locking.depth == 0 {
            // Another executor may have held the barrier since this one left its batch.
            self.refresh_log_state();
        }
        Ok(())
    }

    /// Lets other workers access shards under the barrier that this executor holds, while `f` runs.
    /// All of them, including this one, use latches during that time. `f` must wait until the
    /// others have finished.
    pub(super) fn share_barrier(&mut self, f: impl FnOnce(&mut Executor)) {
        assert!(self.locking.is_exclusive, "this executor does not hold the barrier");
        self.locking.is_exclusive = false;
        self.server.engine.store.shards.leave_exclusive(&mut self.held);
        f(self);
        // SAFETY: this thread still holds the barrier, and the workers that shared it have
        // finished.
        unsafe { self.server.engine.store.shards.enter_exclusive(&mut self.held) };
        self.locking.is_exclusive = true;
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
        unsafe { self.server.engine.store.shards.begin_batch(&mut self.held) };
        f(self);
        self.held.end_batch();
    }

    /// Runs `f` as a section under the locks that are held, or as part of the enclosing one.
    pub(super) fn run_section<R>(&mut self, f: impl FnOnce(&mut Executor) -> R) -> R {
        self.locking.depth += 1;
        self.finish_section(f)
    }

    fn finish_section<R>(&mut self, f: impl FnOnce(&mut Executor) -> R) -> R {
        let result = f(self);
        self.end_section();
        result
    }

    /// Ends a section. The outermost one serves blocked clients and commits.
    pub(super) fn end_section(&mut self) {
        if self.locking.depth == 1 {
            self.effects.log.end_transaction();
            if !self.effects.ready.is_empty() {
                // Publish this section's events first, so that they precede the replies to blocked
                // clients.
                self.publish_effects();
                blocking::serve_ready_keys(self);
            }
            self.time.transaction_time_us = 0;
            self.commit();
            self.effects.locks.covers_keyspace = false;
        }
        self.locking.depth -= 1;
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
            if self.effects.cold_values.has_values_to_unload() {
                self.keyspace(0).unload_marked_values();
            }
        }
        self.release();
        if has_effects {
            self.finish_commit();
        }
    }

    /// Appends the changes to the log, and then delivers the pending events.
    pub(super) fn publish_effects(&mut self) {
        self.log_changes();
        self.server.publish_events(&mut self.effects.events);
    }

    /// Appends the pending changes to the log. The changed shards must still be latched.
    pub(super) fn log_changes(&mut self) {
        if !self.effects.log.is_empty() {
            self.log.write_offset = self.server.engine.oplog.append(&mut self.effects.log);
            self.log.has_unpublished_writes = true;
            if self.server.engine.durable_offset.holds_replies() {
                self.effects.log.take_keys(|changed| {
                    self.server.engine.durable_offset.record_change(changed, self.log.write_offset)
                });
                self.log.reply_hold_offset = self.log.reply_hold_offset.max(self.log.write_offset);
                self.server.engine.durable_offset.record_write(self.log.write_offset);
                self.log.needs_aof_write |= !self.server.engine.durable_offset.waits_for_fsync();
            } else {
                self.log.needs_aof_write = true;
            }
        }
    }

    /// Appends bytes of the primary's replication stream to the log unchanged. The caller holds all
    /// shards, or has locked the keys that these bytes change.
    pub fn append_replicated_log(&mut self, bytes: &[u8]) {
        self.log.write_offset = self.server.engine.oplog.append_raw(bytes);
        self.log.has_unpublished_writes = true;
        self.log.needs_aof_write = !self.server.engine.durable_offset.waits_for_fsync();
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
        self.server.engine.oplog.force_select()
    }

    /// Reports latency events and frees deleted values. Runs after the locks have been released.
    fn finish_commit(&mut self) {
        self.report_latency_events();
        for entry in self.effects.garbage.drain(..) {
            if entry.obj().is_some_and(|obj| Obj::free_effort(obj) > FREE_EFFORT_MAX) {
                self.server.memory.lazy_free.free(entry, 1, true);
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
                self.server.memory.lazy_free.free(flushed, keys, is_reported);
            }
        }
    }

    /// Returns a view of database `db` in the latched shards that is not tied to any client.
    pub fn keyspace(&mut self, db: u16) -> Keyspace<'_> {
        let Executor { server, held, effects, stats, now_ms, .. } = self;
        Keyspace::new(&server.engine.store, held, effects, stats, db, *now_ms)
    }

    /// Reports the slow operations recorded by keyspace views to the latency monitor.
    pub fn report_latency_events(&mut self) {
        let server = &self.server;
        for (event, millis) in self.effects.latency_samples.drain(..) {
            server.diagnostics.record_latency(&server.config, event, millis, self.now_ms);
        }
    }

    /// Returns `set`, extended if `always` is set or a client is blocked on one of the current
    /// keys. The extension covers every command blocked in the shards of `set`, because serving one
    /// client can make keys ready for others.
    fn extend_for_waiters(&self, set: &ShardSet, always: bool) -> ShardSet {
        let shards = &self.server.engine.store.shards;
        let has_waiters = |key: &KeyHint| {
            let shard = shards.of_slot(key.slot);
            set.contains(shard) && shards.data(&self.held, shard).waiters.has_waiters(key.hash)
        };
        let mut extended = *set;
        if always || !self.transaction.is_long() && self.keys.iter().any(has_waiters) {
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
        let is_latched = self.spin_latch(slot);
        if is_latched {
            update(self.shard_mut(slot));
        }
        self.release();
        is_latched
    }

    /// Releases all latches or the barrier, and wakes the waiting workers. Call it directly only
    /// after a failed attempt or a read-only access; writes must end with [`Executor::commit`].
    pub fn release(&mut self) {
        let server = &self.server;
        let mut wake_set = server.engine.store.shards.unlock_all(&mut self.held);
        if take(&mut self.locking.is_exclusive) {
            server.engine.store.shards.leave_exclusive(&mut self.held);
            wake_set = WakeSet(server.engine.barrier.release(self.locking.executor_id));
        }
        server.wake(wake_set);
    }
}
