//! Keeps memory below `maxmemory` by moving values to the SSD tier.
//!
//! Workers advance one shared scan between commands, and the `tier` thread writes its batches.
//! Writers wait if that is too slow. `maxmemory-policy` applies only when the scan finds too little
//! to demote. See `docs/internals/tiered-storage.md`.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tsubame_base::shard::ShardSet;
use tsubame_base::sys::kind;
use tsubame_base::sys::temporary::Kind;
use tsubame_storage::keyspace::{
    DemotionScan, EvictionOrder, Key, Promotion, ShardData, WriteBatch,
};

use crate::dispatch::executor::Executor;
use crate::dispatch::memory::cycle::{Cycle, STEADY_PERCENT};
use crate::dispatch::task::{TASK_SLICE_US, TaskProgress};
use crate::memory_policy::{
    RECHECK_MS, Relief, Shortfall, TierUsage, Usage, demotion_limit_bytes, demotion_target_bytes,
    reserve, slack,
};
use crate::server::tiering::{
    Demoter, DeviceStatus, Pressure, Revolution, Tiering, WriteJob, WriteOrigin,
};

/// The values that wait for their writes take at most the distance between the target and the limit of
/// demotion, and at most this much.
const DEMOTING_BYTES_MAX: u64 = 16 << 20;

/// The parameters of one call of [`Executor::scan_for_demotion`].
#[derive(Debug, Clone, Copy)]
struct ScanRequest {
    max: u64,
    used_bytes: u64,
    /// The scan stops when the memory in use is going to be this low.
    goal_bytes: u64,
    budget_us: u64,
    /// No further call follows soon, or writers are waiting, so the last batch is written as it is.
    flushes: bool,
}

impl Executor {
    /// Calls `used`, and adds the state of tiered storage to its result.
    #[inline]
    pub(in crate::dispatch) fn with_tier_usage(
        &self,
        used: impl FnOnce() -> u64,
    ) -> (u64, Option<TierUsage>) {
        let (server, Some(tiering)) = (&self.server, &self.server.tiering) else {
            return (used(), None);
        };
        // Read first: a write that ends between the two reads must not look like growth.
        let (demoting_before, used) = (tiering.pending_bytes.get(), used());
        let is_exhausted = tiering.is_exhausted(used);
        let buffers = || {
            let fetched_bytes = tiering.tier.stats.fetched_bytes.get();
            let temporary = kind::Replies::bytes() + kind::Requests::bytes();
            server.clients.memory().saturating_sub(temporary)
                + server.log_memory().backlog
                + fetched_bytes
        };
        let usage = TierUsage {
            demoting: demoting_before.max(tiering.pending_bytes.get()),
            buffers: if is_exhausted { buffers() } else { 0 },
            is_exhausted,
            exceeds_fill_level: tiering.exceeds_fill_level(),
        };
        (used, Some(usage))
    }

    /// Advances the scan for one time slice.
    pub(in crate::dispatch) fn demote_step(&mut self, cycle: &Cycle<'_>) -> Relief {
        let (server, max, used_bytes) = (self.server.clone(), cycle.limit.soft, cycle.usage.used);
        // Going further than the target keeps the writes large.
        let goal_bytes = demotion_target_bytes(max) - (WriteBatch::BYTES as u64).min(slack(max));
        let is_urgent = used_bytes > demotion_limit_bytes(max);
        let budget_us = if is_urgent { self.demotion_budget_us() } else { TASK_SLICE_US };
        let request = ScanRequest { max, used_bytes, goal_bytes, budget_us, flushes: is_urgent };
        let has_more = server.tiering.iter().any(|it| self.scan_for_demotion(it, request));
        Err(if has_more { Shortfall::OutOfTime } else { Shortfall::Exhausted })
    }

    /// Decides whether reads keep the values that they load, and ends a scan that is not needed.
    pub(in crate::dispatch) fn update_promotion(&mut self, max: u64, usage: &Usage) {
        let (Some(tiering), Some(tier)) = (&self.server.tiering, usage.tier) else { return };
        let (target, limit) = (demotion_target_bytes(max), demotion_limit_bytes(max));
        if usage.used <= target && tiering.pressure() != Pressure::None {
            tiering.set_pressure(Pressure::None);
        }
        self.effects.cold_values.promotion = match usage.used {
            used if used > limit || tier.is_exhausted && used > target => Promotion::Never,
            used if used + (limit - target) > target => Promotion::OnSecondRead,
            _ => Promotion::Always,
        };
    }

    /// Returns the percentage of this cron tick in which worker 0 continues an exhausted scan,
    /// because a value can become eligible without any growth of memory.
    pub(in crate::dispatch) fn start_demotion_tick(&mut self) -> u64 {
        let Some(tiering) = self.server.tiering.as_ref().filter(|_| self.worker_id == 0) else {
            return 0;
        };
        if let Some(mut demoter) = tiering.demoter.try_lock() {
            // Deletions may have ended the pressure before the batch was full.
            self.submit_batch(tiering, &mut demoter);
        }
        let max = self.server.config.maxmemory.get();
        let is_due = tiering.tier.demotes_all()
            || max > 0 && self.server.memory_above(demotion_target_bytes(max)) > 0;
        if is_due { STEADY_PERCENT } else { 0 }
    }

    pub(in crate::dispatch) fn run_demotion_slice(&mut self, left_us: u64) -> TaskProgress {
        let server = self.server.clone();
        let Some(tiering) = &server.tiering else { return TaskProgress::Done };
        let (max, used_bytes) = (server.config.maxmemory.get(), server.memory_above(0));
        let goal_bytes = match tiering.tier.demotes_all() {
            true => 0,
            false if max == 0 => return TaskProgress::Done,
            false => demotion_target_bytes(max),
        };
        let (budget_us, flushes) = (TASK_SLICE_US, left_us <= TASK_SLICE_US);
        let (request, start) =
            (ScanRequest { max, used_bytes, goal_bytes, budget_us, flushes }, self.ticks());
        let has_more = self.scan_for_demotion(tiering, request);
        // A scan that has stopped early waits for a shard or a value.
        match has_more && self.micros(self.ticks().wrapping_sub(start)) >= budget_us {
            true => TaskProgress::More,
            false => TaskProgress::Done,
        }
    }

    /// Returns `true` if a task that loads or replays data must wait for demotion.
    pub(in crate::dispatch) fn must_wait_for_demotion(&mut self) -> bool {
        // Such tasks free buffers of other threads, which hides their growth until a correction.
        self.server.memory.accounting.correct_if_older(RECHECK_MS);
        self.evict_if_needed();
        // Such a task must not wait for eviction, which may be waiting for the task.
        let can_demote = |it: &Tiering| {
            it.pending_bytes.get() > 0 || !it.is_exhausted(self.server.memory_above(0))
        };
        self.worker.eviction.pressure.delays_writes()
            && self.server.tiering.as_ref().is_some_and(can_demote)
    }

    /// Returns the percentage of this cron tick in which worker 0 looks for the old chunks of time
    /// series.
    pub(in crate::dispatch) fn start_aging_tick(&mut self) -> u64 {
        let Some(tiering) = self.server.tiering.as_ref().filter(|_| self.worker_id == 0) else {
            return 0;
        };
        let (demoter, ended_at) = &mut *tiering.age_demoter.lock();
        self.submit_batch(tiering, demoter);
        let interval = Duration::from_millis(self.server.config.ts_tier_interval.get() as u64);
        let is_due = tiering.tier.age_limits().device_before_ms != 0
            && ended_at.is_none_or(|at| at.elapsed() >= interval);
        if is_due { STEADY_PERCENT } else { 0 }
    }

    pub(in crate::dispatch) fn run_aging_slice(&mut self, left_us: u64) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let Some(tiering) = &server.tiering else { return TaskProgress::Done };
        let (demoter, ended_at) = &mut *tiering.age_demoter.lock();
        let mut progress = TaskProgress::Done;
        while tiering.pending_bytes.get() < DEMOTING_BYTES_MAX
            && self.run_scan_step(tiering, demoter, true).is_some()
        {
            if demoter.batch.bytes() >= WriteBatch::BYTES {
                self.submit_batch(tiering, demoter);
            }
            if demoter.revolution.finished_shards == self.store().shards.count() {
                (demoter.revolution, *ended_at) = (Revolution::default(), Some(Instant::now()));
                break;
            } else if self.micros(self.ticks().wrapping_sub(start)) >= TASK_SLICE_US {
                progress = TaskProgress::More;
                break;
            }
        }
        if progress == TaskProgress::Done || left_us <= TASK_SLICE_US {
            self.submit_batch(tiering, demoter);
        }
        progress
    }

    /// Advances the scan. Returns `true` if only its time limit stopped it.
    fn scan_for_demotion(&mut self, tiering: &Tiering, request: ScanRequest) -> bool {
        let Some(mut demoter) = tiering.demoter.try_lock() else { return false };
        let ScanRequest { max, mut used_bytes, goal_bytes, budget_us, flushes } = request;
        if tiering.pressure() != Pressure::Scanning && !tiering.is_exhausted(used_bytes) {
            // The results so far describe other data.
            demoter.revolution = Revolution { start_bytes: used_bytes, ..Revolution::default() };
            tiering.set_pressure(Pressure::Scanning);
        }
        let headroom = demotion_limit_bytes(max) - demotion_target_bytes(max);
        // One batch can fill while another is being written.
        let pending_max = headroom.clamp(2 * WriteBatch::BYTES as u64, DEMOTING_BYTES_MAX);
        let (start, shard_count) = (self.ticks(), self.store().shards.count());
        let has_more = loop {
            let pending_bytes = tiering.pending_bytes.get();
            if used_bytes <= goal_bytes + pending_bytes || pending_bytes >= pending_max {
                break false;
            }
            let Some(freed_bytes) = self.run_scan_step(tiering, &mut demoter, false) else {
                break true;
            };
            used_bytes = used_bytes.saturating_sub(freed_bytes);
            if demoter.batch.bytes() >= WriteBatch::BYTES {
                self.submit_batch(tiering, &mut demoter);
            }
            if demoter.revolution.eligible_bytes > slack(max)
                && tiering.pressure() != Pressure::Scanning
            {
                // The cron has found values that were not eligible before.
                tiering.set_pressure(Pressure::Scanning);
            }
            // The first shard may have been scanned only in part.
            if demoter.revolution.finished_shards > shard_count
                && finish_revolution(tiering, &mut demoter.revolution, max, used_bytes, self.now_ms)
            {
                break false;
            }
            if self.micros(self.ticks().wrapping_sub(start)) >= budget_us {
                break true;
            }
        };
        if !has_more || flushes {
            self.submit_batch(tiering, &mut demoter);
        }
        drop(demoter);
        self.publish_memory();
        has_more
    }

    /// Scans a few buckets. Returns the memory that it has freed, or `None` if the shard or a long
    /// value is busy.
    fn run_scan_step(
        &mut self,
        tiering: &Tiering,
        demoter: &mut Demoter,
        is_by_age: bool,
    ) -> Option<u64> {
        let Demoter { shard, hand, batch, last_ticket, revolution } = demoter;
        let server = self.server.clone();
        let shards = &server.engine.store.shards;
        if !shards.spin_lock(&mut self.held, *shard) {
            return None;
        }
        let queued_before = batch.saved_bytes;
        let mut scan = DemotionScan {
            tier: tiering.tier,
            batch: (tiering.status() == DeviceStatus::Ok).then_some(&mut *batch),
            is_forced: revolution.is_forced || tiering.tier.demotes_all(),
            is_by_age,
            ended_ticket: tiering.ended_ticket.load(Ordering::Relaxed),
            last_ticket,
            eligible_bytes: 0,
            demoted_bytes: 0,
            immovable: &mut revolution.immovable,
            eviction_order: EvictionOrder::new(&server.engine.store, self.now_ms),
            is_waiting: false,
            has_skipped: false,
        };
        if hand.advance(shards.data_mut(&mut self.held, *shard), &mut scan) {
            *shard = (*shard + 1) % shards.count();
            revolution.finished_shards += 1;
        }
        self.release();
        let DemotionScan { eligible_bytes, demoted_bytes, is_waiting, has_skipped, .. } = scan;
        revolution.has_skipped |= has_skipped;
        revolution.eligible_bytes += eligible_bytes;
        revolution.demoted_bytes += demoted_bytes;
        let queued_bytes = batch.saved_bytes - queued_before;
        tiering.pending_bytes.add(queued_bytes);
        (!is_waiting).then_some(demoted_bytes - queued_bytes)
    }

    fn submit_batch(&self, tiering: &Tiering, demoter: &mut Demoter) {
        if !demoter.batch.is_empty() {
            let origin = WriteOrigin::Worker(self.worker_id);
            tiering.submit(WriteJob { origin, batch: demoter.batch.take() });
        }
    }

    /// Runs one time slice of a task that calls `update` for the keys from index `next` up to
    /// `count`, each under the latch of its shard. `update` must not change any value.
    pub fn update_entries<'k>(
        &mut self,
        (next, count): (&mut usize, usize),
        key_at: impl Fn(usize) -> Key<'k>,
        mut update: impl FnMut(&mut ShardData, usize, &Key<'k>),
    ) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let shards = &server.engine.store.shards;
        while *next < count {
            let key = key_at(*next);
            let shard = shards.of_slot(key.slot);
            if !shards.spin_lock(&mut self.held, shard) {
                let mut set = ShardSet::EMPTY;
                set.insert(shard);
                self.keys.clear();
                if let Err(stop) = self.latch(&set, false) {
                    return TaskProgress::Stopped(stop);
                }
            }
            update(shards.data_mut(&mut self.held, shard), *next, &key);
            self.release();
            *next += 1;
            if next.is_multiple_of(32)
                && self.micros(self.ticks().wrapping_sub(start)) >= self.demotion_budget_us()
            {
                return TaskProgress::More;
            }
        }
        TaskProgress::Done
    }
}

/// Starts the next revolution. Returns `true` if the finished one has exhausted the scan.
fn finish_revolution(
    tiering: &Tiering,
    revolution: &mut Revolution,
    max: u64,
    used_bytes: u64,
    now_ms: u64,
) -> bool {
    let Revolution { start_bytes, eligible_bytes, demoted_bytes, has_skipped, .. } = *revolution;
    revolution.immovable.finish(&tiering.immovable.lock(), now_ms);
    *tiering.immovable.lock() = std::mem::take(&mut revolution.immovable);
    let is_exhausted = eligible_bytes <= slack(max)
        && !has_skipped
        && !(tiering.status() == DeviceStatus::Full && tiering.tier.archive.is_freeing_space());
    // Values that were written during the revolution may be behind the hand.
    let until_bytes = start_bytes.min(used_bytes) + slack(max);
    tiering.set_pressure(match is_exhausted {
        true => Pressure::Exhausted { until_bytes },
        false => Pressure::Scanning,
    });
    let is_forced =
        demoted_bytes < reserve(eligible_bytes) && used_bytes > demotion_limit_bytes(max);
    *revolution = Revolution { start_bytes: used_bytes, is_forced, ..Revolution::default() };
    is_exhausted
}
