//! Runs the sweeps that make entries compact: in the background, and when memory is short.
//!
//! See `docs/internals/compact-entries.md`.

use std::sync::atomic::Ordering;

use tsubame_base::sys::temporary::counted_balance;
use tsubame_storage::keyspace::{
    Compressor, DbFilter, Depth, EvictionScope, Sweep, SweepPosition, SweepStep, Urgency,
};

use super::audit::start_due_audit;
use super::cycle::{BACKGROUND_PERCENT, Cycle, REPEAT_MS};
use crate::dispatch::executor::Executor;
use crate::dispatch::maintenance::scans::PassStep;
use crate::dispatch::task::{TASK_SLICE_US, TaskProgress};
use crate::dispatch::ticks_per_second;
use crate::memory_policy::{
    CacheCounts, RECHECK_MS, Relief, SAMPLE_BYTES, Shortfall, WriteOnlyDetector, large_part,
    usable_bytes, write_only_allowance,
};
use crate::server::{NextPass, RejectReason};

/// The entries that the background sweep may visit in a second without finding work: while the
/// keyspace changes, when the search never ends, and otherwise. It earns another visit for this many
/// bytes of work.
const BUSY_VISITS_PER_SECOND: u64 = 4000;
const VISITS_PER_SECOND: u64 = 40_000;
const BYTES_PER_VISIT: u64 = 64;

/// Clients count as writing for this time after a second with this many changes.
const WRITING_MS: u64 = 3000;
const WRITING_CHANGES_MIN: u64 = 1000;

/// A worker's part in the background sweep.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct BackgroundSweep {
    /// The entries that it may still visit.
    visits: u64,
    /// The changes of all workers at the last tick.
    changes: u64,
    /// Only worker 0 uses the other fields.
    next_pass_ms: u64,
    /// The end of the last second with many changes.
    written_ms: u64,
    /// At the last request for passes, the counters that show changes of values, and those that
    /// show changes of the way to compress them.
    activity: [u64; 3],
    compression: [u32; 3],
    write_only: WriteOnlyDetector,
}

/// The state of a worker's urgent sweep, which makes *revolutions* through all shards.
#[derive(Debug, Default, Clone, Copy)]
pub(in crate::dispatch) struct UrgentSweep {
    /// The shards that the revolution has passed, starting at one that depends on the worker.
    passed_shards: usize,
    position: SweepPosition,
    /// See [`Sweep::Urgent`].
    density_min: u64,
    has_found_work: bool,
    /// By how much the bytes that it has tried fall short of a large part of those that it
    /// has spared. Short of the limit, it then gives up. At the limit, it spares nothing any more.
    deficit_bytes: u64,
    /// When it last ended early, and why.
    pause: Option<(u64, Shortfall)>,
    /// The time of its last step, and the worker's number of changes then.
    last_step: (u64, u64),
}

impl Executor {
    /// Advances the urgent sweep by a few entries.
    pub(super) fn compact_step(&mut self, cycle: &mut Cycle<'_>, takes_hot: bool) -> Relief {
        let (now_ms, changes) = (self.now_ms, self.stats.dirty.get());
        // A quota or a replay makes room for a write that is waiting.
        let has_writer = self.worker.eviction.has_parked_clients
            || cycle.db.is_some()
            || cycle.limit.hard.is_none();
        let state = self.urgent_sweep(cycle.db);
        let is_within = |at_ms: u64, interval_ms| now_ms.abs_diff(at_ms) < interval_ms;
        match state.pause {
            Some((at_ms, why @ Shortfall::Exhausted))
                if !takes_hot && is_within(at_ms, REPEAT_MS) =>
            {
                return Err(why);
            }
            Some((at_ms, why @ Shortfall::Waiting)) if is_within(at_ms, RECHECK_MS) => {
                return Err(why);
            }
            _ => {}
        }
        let is_only_reading = cycle.is_first_run && !has_writer && state.last_step.1 == changes;
        if is_only_reading && is_within(state.last_step.0, RECHECK_MS) {
            return Err(Shortfall::Waiting);
        }
        let relief = self.advance_urgent_sweep(cycle, takes_hot);
        let state = self.urgent_sweep(cycle.db);
        (state.pause, state.last_step) = (relief.err().map(|why| (now_ms, why)), (now_ms, changes));
        relief
    }

    fn advance_urgent_sweep(&mut self, cycle: &mut Cycle<'_>, takes_hot: bool) -> Relief {
        let (server, db, pending) = (self.server.clone(), cycle.db, cycle.usage.pending);
        let (store, compressor) = (&server.engine.store, cycle.compressor());
        if compressor.is_waiting() {
            return Err(Shortfall::Waiting);
        }
        let is_loading = server.status.is_rejecting(RejectReason::Loading);
        let UrgentSweep { passed_shards, mut position, density_min, deficit_bytes, .. } =
            *self.urgent_sweep(db);
        // The accesses of a load say nothing about the use of a value.
        let depth = match takes_hot || is_loading {
            false => Depth::Unused,
            true if deficit_bytes > large_part(pending) => Depth::All,
            true => Depth::LeastRecent,
        };
        let shard_count = store.shards.count();
        let first_shard = self.worker_id * shard_count / server.worker_count();
        let shard = (first_shard + passed_shards) % shard_count;
        let sweep = Sweep::Urgent { density_min, depth, only_db: db };
        let step = self.run_sweep_step(shard, &mut position, sweep, compressor);
        let step = step.unwrap_or(SweepStep { has_ended_shard: true, ..SweepStep::default() });
        if takes_hot {
            store.compaction.forget_decompressed(step.tried_bytes as u64);
        }
        let state = self.urgent_sweep(db);
        state.record(step, position);
        if state.passed_shards == shard_count {
            // Some database has at least the average density. If it is locked, all are tried.
            let has_found_work = std::mem::take(&mut state.has_found_work);
            let keys =
                db.map_or_else(|| store.key_count(), |db| store.totals.get(db, false) as u64);
            let average = 1000 * pending / keys.max(1);
            let skips = has_found_work && !is_loading;
            (state.passed_shards, state.density_min) = (0, if skips { average / 2 } else { 0 });
            if !has_found_work && density_min == 0 {
                store.compaction.dictionaries.train_now();
                let waits = depth != Depth::Unused || store.compaction.dictionaries.is_training();
                return Err(if waits { Shortfall::Waiting } else { Shortfall::Exhausted });
            }
        }
        if depth == Depth::Unused && state.deficit_bytes > large_part(SAMPLE_BYTES) {
            state.deficit_bytes = 0;
            return Err(Shortfall::Exhausted);
        }
        Ok(())
    }

    fn urgent_sweep(&mut self, db: Option<u16>) -> &mut UrgentSweep {
        db.map_or(&mut self.worker.cron.urgent_sweep, |db| {
            self.worker.cron.quotas.sweeps.entry(db).or_default()
        })
    }

    /// Returns `None` if the shard is busy.
    fn run_sweep_step(
        &mut self,
        shard: usize,
        position: &mut SweepPosition,
        sweep: Sweep,
        compressor: &mut Compressor<'_>,
    ) -> Option<SweepStep> {
        self.server.engine.store.shards.spin_lock(&mut self.held, shard).then_some(())?;
        let step = self.keyspace(0).sweep_step(shard, position, sweep, compressor);
        self.release();
        Some(step)
    }

    /// Returns the percentage of this cron tick that the background sweep needs.
    pub(in crate::dispatch) fn start_sweep_tick(&mut self) -> u64 {
        let server = self.server.clone();
        let compaction = &server.engine.store.compaction;
        if self.worker_id == 0 {
            compaction.tick(ticks_per_second(&server));
            let limit = compaction.memory_limit();
            if limit == 0 || server.memory_above(usable_bytes(limit)) == 0 {
                compaction.count_read_growth(u64::MAX);
            }
            self.detect_write_only_cache();
            self.request_sweep_if_due();
        }
        if server.memory.limit_state.write_only_allowance() > 0
            || server.maintenance.sweep.is_complete()
        {
            return 0;
        }
        let state = &mut self.worker.cron.sweep;
        let changes = server.total(|worker| worker.dirty.get());
        let is_busy = std::mem::replace(&mut state.changes, changes) != changes;
        let rate = if is_busy { BUSY_VISITS_PER_SECOND } else { VISITS_PER_SECOND };
        // The active workers also sweep for the others.
        let rate = rate * (server.worker_count() / server.workers.active_count()) as u64;
        state.visits = rate.min(state.visits + rate / ticks_per_second(&server));
        // After a load, few workers are active, and they have all shards to sweep.
        if is_busy { BACKGROUND_PERCENT } else { 2 * BACKGROUND_PERCENT }
    }

    /// Once a second, requests passes in the shards where the background sweep may find work.
    fn request_sweep_if_due(&mut self) {
        let (server, state) = (&self.server, &mut self.worker.cron.sweep);
        let (store, compaction) = (&server.engine.store, &server.engine.store.compaction);
        let is_early = (1..=REPEAT_MS).contains(&state.next_pass_ms.saturating_sub(self.now_ms));
        if is_early && !compaction.is_forced {
            return;
        }
        state.next_pass_ms = self.now_ms + REPEAT_MS;
        let (dictionaries, compresses) =
            (&compaction.dictionaries, server.config.string_compression.get());
        // Without compression, no sweep would move the values of a retired dictionary.
        if compresses {
            start_due_audit(server);
        }
        let activity = [
            server.total(|worker| worker.dirty.get()),
            compaction.pending_bytes(),
            compaction.hot_entries.load(Ordering::Relaxed),
        ];
        if activity[0].saturating_sub(state.activity[0]) >= WRITING_CHANGES_MIN {
            state.written_ms = self.now_ms;
        }
        let has_room = server.memory_above(server.available_memory() / 2) == 0;
        let is_writing = self.now_ms.abs_diff(state.written_ms) < WRITING_MS;
        let had_room = compaction.has_room.swap(has_room, Ordering::Relaxed);
        compaction.expects_turnover.store(has_room && is_writing, Ordering::Relaxed);
        let is_shrinking = activity[1] + SAMPLE_BYTES <= state.activity[1];
        server.memory.defrag.awaits_compaction.store(has_room && is_shrinking, Ordering::Relaxed);
        let compression = [dictionaries.generation(), dictionaries.trainings(), compresses.into()];
        let has_changed =
            std::mem::replace(&mut state.activity, activity) != activity || had_room != has_room;
        // Tiered storage changes values without counting their pending bytes.
        let needs_all = std::mem::replace(&mut state.compression, compression) != compression
            || has_changed && (compaction.is_forced || store.is_tiered());
        let has_work = |shard: &usize| needs_all || has_changed && store.has_pending_bytes(*shard);
        server.maintenance.sweep.request((0..store.shards.count()).filter(has_work));
    }

    fn detect_write_only_cache(&mut self) {
        let (server, state) = (&self.server, &self.server.memory.limit_state);
        let counts = CacheCounts {
            evicted_keys: server.total(|worker| worker.evicted_keys.get()),
            cold_lookups: server.total(|it| it.keyspace_misses.get() + it.cold_hits.get()),
        };
        let (store, max) = (&server.engine.store, server.config.maxmemory.get());
        // Uncompressed values that cannot be evicted would displace all others.
        let scope = EvictionScope::new(store, DbFilter::All);
        let is_cache = state.is_overflowing(self.now_ms)
            && !scope.has_rules
            && !scope.policy.is_volatile()
            && !store.compaction.is_forced
            && store.compaction.memory_limit() == max;
        let is_write_only =
            self.worker.cron.sweep.write_only.update(counts, is_cache.then(|| store.key_count()));
        let is_defragmented =
            server.config.activedefrag.get() && server.memory.defrag.cpu_percent() == 0;
        let (old, pending) = (state.write_only_allowance(), store.compaction.pending_bytes());
        state.set_write_only_allowance(match is_write_only {
            true => write_only_allowance(max, old, pending, is_defragmented),
            false => 0,
        });
    }

    pub(in crate::dispatch) fn run_sweep_slice(&mut self, _left_us: u64) -> TaskProgress {
        let server = self.server.clone();
        let compaction = &server.engine.store.compaction;
        let mut compressor = compaction.compressor(Urgency::Low);
        self.run_passes(
            &server.maintenance.sweep,
            TASK_SLICE_US,
            |this, shard, (position, next)| {
                if this.worker.cron.sweep.visits == 0 || compressor.is_waiting() {
                    return PassStep::Paused;
                }
                let balance = counted_balance();
                let Some(step) =
                    this.run_sweep_step(shard, position, Sweep::Background, &mut compressor)
                else {
                    return PassStep::Busy;
                };
                compaction.count_read_growth((balance - counted_balance()).max(0) as u64);
                let (visits, earned) =
                    (&mut this.worker.cron.sweep.visits, step.tried_bytes as u64 / BYTES_PER_VISIT);
                *visits = (*visits + earned).saturating_sub(step.visited.max(1) as u64);
                if step.has_left_nodes {
                    *next = NextPass::Now;
                } else if step.needs_another_lap {
                    *next = NextPass::Later.max(*next);
                }
                if step.has_ended_shard { PassStep::Ended(*next) } else { PassStep::More }
            },
        )
    }
}

impl UrgentSweep {
    fn record(&mut self, step: SweepStep, position: SweepPosition) {
        let (tried, spared) = (step.tried_bytes as u64, step.spared_bytes as u64);
        self.has_found_work |= tried + spared > 0;
        self.deficit_bytes = (self.deficit_bytes + large_part(spared)).saturating_sub(tried);
        self.passed_shards += usize::from(step.has_ended_shard);
        self.position = if step.has_ended_shard { SweepPosition::default() } else { position };
    }
}
