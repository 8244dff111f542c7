//! Runs the sweeps that make idle entries compact: in the background, and before an eviction. See
//! `docs/internals/compact-entries.md`.

use std::sync::atomic::Ordering;

use tsubame_storage::keyspace::{Sweep, SweepStep};

use super::cron::ticks_per_second;
use super::memory::{EvictionStop, SLACK_DIVISOR, budget_us};
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, Task, TaskProgress};
use crate::server::RejectReason;
use crate::session::Message;

/// The share of a worker's time for the background sweep, in thousandths: while it only searches,
/// and while it finds work.
const SEARCH_PERMILLE: u64 = 5;
const WORK_PERMILLE: u64 = 200;

/// The minimum time between the starts of two passes over the home shards.
const PASS_INTERVAL_MS: u64 = 1000;

/// An urgent sweep may visit this many further entries for each one that it makes compact, and for
/// each one that it can take in its next lap. Eviction starts when these visits are used up.
const VISITS_PER_COMPACTED: usize = 16;
const VISITS_PER_POSTPONED: usize = 4;
const VISITS_MAX: usize = 1024;

/// It searches longer if the alternative is to refuse writes.
const STRICT_VISITS_PER_COMPACTED: usize = 256;

/// After this many eviction cycles in which it has found nothing, it runs in only one of this many.
const PROBE_INTERVAL: u32 = 32;

/// The state of a worker's background sweep.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct BackgroundSweep {
    /// The next home shard of the running background pass.
    shard: Option<usize>,
    next_pass_ms: u64,
    /// The counters that showed the activity of the server when the last pass started.
    activity: [u64; 4],
    has_postponed: bool,
    /// The time that the background sweep may still use in this tick, if it finds work.
    budget_us: u64,
    has_task: bool,
}

/// The state of a worker's urgent sweep.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct UrgentSweep {
    /// The entries that it may still visit.
    visits: usize,
    /// The eviction cycles that have ended since it last found work.
    unsuccessful_cycles: u32,
    last_cycle_ms: u64,
    /// While it runs out of time: the fewest bytes by which `maxmemory` has been exceeded.
    lowest_excess: Option<u64>,
}

impl UrgentSweep {
    /// Returns `false` if this eviction cycle goes without a sweep.
    fn start_cycle(&mut self, now_ms: u64) -> bool {
        if std::mem::replace(&mut self.last_cycle_ms, now_ms).abs_diff(now_ms) > PASS_INTERVAL_MS {
            (self.visits, self.unsuccessful_cycles) = (VISITS_MAX, 0);
        }
        let cycles = self.unsuccessful_cycles;
        let is_due = cycles < PROBE_INTERVAL || cycles.is_multiple_of(PROBE_INTERVAL);
        self.unsuccessful_cycles = cycles.wrapping_add((!is_due).into());
        self.visits = self.visits.max(if is_due { VISITS_PER_COMPACTED } else { 0 });
        is_due
    }

    /// Returns `true` if the step has earned visits.
    fn record(&mut self, step: SweepStep, is_strict: bool) -> bool {
        let work = step.compacted + step.sampled;
        let per_compacted =
            if is_strict { STRICT_VISITS_PER_COMPACTED } else { VISITS_PER_COMPACTED };
        let gained = work * per_compacted + step.postponed * VISITS_PER_POSTPONED;
        self.visits = (self.visits + gained).saturating_sub(step.visited.max(1)).min(VISITS_MAX);
        if work > 0 {
            self.unsuccessful_cycles = 0;
        }
        gained > 0 && self.visits > 0
    }

    fn end_cycle(&mut self) {
        self.unsuccessful_cycles = self.unsuccessful_cycles.wrapping_add(1);
        self.lowest_excess = None;
    }
}

impl Executor {
    /// Gives the background sweep its time for this cron tick, and starts a pass if the keyspace
    /// may have changed since the last one.
    pub fn compaction_cron(&mut self) {
        let server = self.server.clone();
        let (compaction, max) = (&server.engine.store.compaction, server.config.maxmemory.get());
        if self.worker_id == 0 {
            compaction.dictionaries.tick(compaction.is_forced);
            if max == 0 || server.memory_above(max / 8 * 7) == 0 {
                compaction.count_read_growth(u64::MAX);
            }
        }
        let state = &mut self.cron.sweep;
        let is_due =
            !(1..=PASS_INTERVAL_MS).contains(&state.next_pass_ms.saturating_sub(self.now_ms));
        if state.shard.is_none() && (is_due || compaction.is_forced) {
            let activity = [
                server.total(|worker| worker.dirty.get()),
                server.engine.store.key_count(),
                compaction.hot_entries.load(Ordering::Relaxed),
                u64::from(compaction.dictionaries.generation()) << 1
                    | u64::from(server.config.string_compression.get()),
            ];
            state.next_pass_ms = self.now_ms + PASS_INTERVAL_MS;
            let has_changed = std::mem::replace(&mut state.activity, activity) != activity;
            if std::mem::take(&mut state.has_postponed) || has_changed {
                state.shard = Some(self.worker_id);
            }
        }
        state.budget_us = 1000 * WORK_PERMILLE / ticks_per_second(&server.config);
        if state.shard.is_some() && !std::mem::replace(&mut state.has_task, true) {
            let task = Task::background(Self::run_background_sweep);
            server.post(self.worker_id, Message::from(task));
        }
    }

    /// Makes entries compact until the memory in use is within `max`, or too few are left. No latch
    /// may be held. Fails if eviction should wait, because more memory is about to be freed.
    pub(in crate::dispatch) fn compact_before_evicting(
        &mut self,
        max: u64,
    ) -> Result<(), EvictionStop> {
        let (server, start) = (self.server.clone(), self.ticks());
        if !self.cron.urgent_sweep.start_cycle(self.now_ms) {
            return Ok(());
        }
        let store = &server.engine.store;
        let budget_us = budget_us(server.config.maxmemory_eviction_tenacity.get());
        let mut compressor = store.compaction.compressor(true);
        while self.cron.urgent_sweep.visits > 0
            && server.memory_above(max) > 0
            && let Some(shard) = store.random_populated_shard()
        {
            if compressor.lacks_dictionary() {
                return Err(EvictionStop::Blocked);
            }
            let step = match store.shards.try_lock(&mut self.held, shard) {
                true => self.keyspace(0).sweep_step(shard, Sweep::Urgent, &mut compressor),
                false => SweepStep::default(),
            };
            self.release();
            self.publish_memory();
            let is_late = self.micros(self.ticks().wrapping_sub(start)) > budget_us;
            let is_strict = self.eviction_policy().is_none() && !self.ignores_maxmemory();
            let state = &mut self.cron.urgent_sweep;
            // Without progress, the visits are used up soon.
            if state.record(step, is_strict) && is_late {
                // Compression is slower than writing, so writes must not outrun it. Without an
                // eviction policy, they may not exceed the limit at all.
                let excess = server.memory_above(max);
                let lowest = state.lowest_excess.map_or(excess, |lowest| lowest.min(excess));
                state.lowest_excess = Some(lowest);
                let is_outrun = is_strict || excess > lowest + max / SLACK_DIVISOR;
                return Err(if is_outrun { EvictionStop::Blocked } else { EvictionStop::TimedOut });
            }
        }
        self.cron.urgent_sweep.end_cycle();
        Ok(())
    }

    /// Returns `true` if a task that replays writes must wait until memory has been freed, by
    /// compaction or by demotion to tiered storage.
    pub fn must_wait_for_memory(&mut self) -> bool {
        if self.store().is_tiered() {
            return self.must_wait_for_demotion();
        }
        let (server, mut max) = (self.server.clone(), self.server.config.maxmemory.get());
        let is_loading = server.status.is_rejecting(RejectReason::Loading);
        if max == 0 && is_loading {
            max = server.memory.loaded_bytes_max.load(Ordering::Relaxed);
        }
        // A primary evicts or refuses writes instead.
        if max == 0 || !(is_loading || self.ignores_maxmemory()) || self.is_nested() {
            return false;
        }
        self.publish_memory();
        server.memory_above(max) > 0
            && self.compact_before_evicting(max) == Err(EvictionStop::Blocked)
    }

    fn run_background_sweep(&mut self) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let (store, max) = (&server.engine.store, server.config.maxmemory.get());
        let is_short = !store.is_tiered() && max > 0 && server.memory_above(max / 4 * 3) > 0;
        let sweep = Sweep::Background { is_short };
        let (mut compressor, mut has_worked) = (store.compaction.compressor(false), false);
        while let Some(shard) = self.cron.sweep.shard
            && self.micros(self.ticks().wrapping_sub(start)) < TASK_SLICE_US
            && store.shards.spin_lock(&mut self.held, shard)
        {
            let step = self.keyspace(0).sweep_step(shard, sweep, &mut compressor);
            self.release();
            let state = &mut self.cron.sweep;
            has_worked |= step.compacted + step.sampled > 0;
            state.has_postponed |= step.postponed + step.locked > 0;
            store.compaction.count_read_growth(step.freed_bytes as u64);
            if step.has_ended_lap {
                let next = shard + server.worker_count();
                state.shard = (next < store.shards.count()).then_some(next);
            }
        }
        let used_us = self.micros(self.ticks().wrapping_sub(start)).max(TASK_SLICE_US);
        let state = &mut self.cron.sweep;
        let factor = if has_worked { 1 } else { WORK_PERMILLE / SEARCH_PERMILLE };
        state.budget_us = state.budget_us.saturating_sub(used_us * factor);
        state.has_task = state.shard.is_some() && state.budget_us > 0;
        if state.has_task { TaskProgress::More } else { TaskProgress::Done }
    }
}
