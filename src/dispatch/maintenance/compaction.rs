//! Runs the sweeps that make entries compact: in the background, and when memory is short.
//!
//! The store knows its *pending* bytes, which compaction has not tried yet. The closer it is to its
//! memory limit, the fewer it may have. The rest is a *debt*, which the urgent sweep pays off, and for
//! which no key is evicted. See `docs/internals/compact-entries.md`.

use std::sync::atomic::{AtomicU64, Ordering};

use tsubame_base::sys::temporary::counted_balance;
use tsubame_storage::keyspace::{Compressor, Sweep, SweepPosition, SweepStep, Urgency};

use super::cron::ticks_per_second;
use super::memory::{SLACK_DIVISOR, budget_us};
use super::pressure::{MemoryPressure, Relief, Shortfall};
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, TaskProgress};
use crate::server::RejectReason;
use crate::server::command::Stop;

/// At the limit, 1/N of it may be pending: less than the fifth that the guarantee leaves free. The
/// second value applies before the first key is evicted, or a write is refused.
const PENDING_DIVISOR: u64 = 8;
const STRICT_PENDING_DIVISOR: u64 = 64;
const PENDING_BYTES_MIN: u64 = 256 << 10;
/// Fewer pending bytes would not pay for the first dictionary. A quota does not count that.
const FIRST_DICTIONARY_BYTES_MIN: u64 = 1 << 20;
/// Each free byte allows this many more, which spreads the work over the writes that fill a server.
const PENDING_PER_FREE_BYTE: u64 = 3;
/// The last 1/N of the limit does not count as free, because compaction leaves sparse pages behind.
const RESERVE_DIVISOR: u64 = 12;

/// The urgent sweep takes entries in use if it keeps sparing this many times as much as it takes.
const SPARED_FACTOR_MAX: u64 = 4;

/// A worker that does not write runs the urgent sweep only once in this time.
const URGENT_INTERVAL_MS: u64 = 5;

/// For this time after an eviction, the cache *overflows* anyway. Hot values then keep their share,
/// and no write waits for a better dictionary.
const OVERFLOW_MS: u64 = 10_000;

/// The share of a worker's time for the background sweep.
const BACKGROUND_PERCENT: u64 = 20;
/// The entries that it may visit in a second without finding work: while the keyspace changes, when
/// the search never ends, and otherwise. It earns another visit for this many bytes of work.
const BUSY_VISITS_PER_SECOND: u64 = 4000;
const VISITS_PER_SECOND: u64 = 40_000;
const BYTES_PER_VISIT: u64 = 64;

/// The minimum time between the starts of two passes over the home shards.
const PASS_INTERVAL_MS: u64 = 1000;

/// A limit on the memory in use.
#[derive(Debug, Clone, Copy)]
pub(in crate::dispatch) struct MemoryLimit {
    pub(in crate::dispatch) bytes: u64,
    /// The pending bytes that are allowed when it is reached.
    pending_bytes: u64,
    /// The database whose quota this is, or `None` for the whole server.
    pub(in crate::dispatch) db: Option<u16>,
}

/// The state of a worker's background sweep.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct BackgroundSweep {
    /// The current home shard of the running pass.
    shard: Option<usize>,
    position: SweepPosition,
    next_pass_ms: u64,
    /// The counters that showed the activity of the server when the last pass started.
    activity: [u64; 6],
    needs_another_pass: bool,
    /// The entries that it may still visit.
    visits: u64,
    /// The changes of all workers at the last tick.
    changes: u64,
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
    /// The bytes that it has spared, minus a multiple of those that it has tried since.
    spared_bytes: u64,
    /// The lowest debt since there last was none.
    lowest_debt: Option<u64>,
    /// When it last left a debt, the worker's number of changes at that time, and the reason.
    last_shortfall: Option<(u64, u64, Shortfall)>,
}

impl MemoryLimit {
    /// If it `is_strict`, nearly all values must be compact before it counts as exceeded.
    #[inline]
    pub(in crate::dispatch) fn new(bytes: u64, is_strict: bool) -> Self {
        let pending_bytes =
            if is_strict { bytes / STRICT_PENDING_DIVISOR } else { bytes / PENDING_DIVISOR };
        Self { bytes, pending_bytes: pending_bytes.max(PENDING_BYTES_MIN), db: None }
    }

    /// Like [`MemoryLimit::new`], for the quota of a database.
    pub(super) fn of_database(db: u16, bytes: u64, is_strict: bool) -> Self {
        Self { db: Some(db), ..Self::new(bytes, is_strict) }
    }

    fn usable_bytes(self) -> u64 {
        self.bytes - self.bytes / RESERVE_DIVISOR
    }
}

impl Executor {
    /// Returns by how many bytes a database, or the whole server, exceeds `bytes`.
    #[inline]
    pub(super) fn memory_above(&self, db: Option<u16>, bytes: u64) -> u64 {
        match db {
            None => self.server.memory_above(bytes),
            Some(db) => self.store().totals.memory(db).saturating_sub(bytes),
        }
    }

    #[inline]
    fn evicted_at_ms(&self, db: Option<u16>) -> &AtomicU64 {
        let server = &self.server;
        db.map_or(&server.memory.evicted_at_ms, |db| &server.databases.get(db).evicted_at_ms)
    }

    #[inline]
    fn urgent_sweep(&mut self, db: Option<u16>) -> &mut UrgentSweep {
        db.map_or(&mut self.cron.urgent_sweep, |db| self.cron.quotas.sweep(db))
    }

    /// Returns `true` if some worker has recently evicted a key for the limit of a database, or for
    /// that of the server.
    #[inline]
    pub(super) fn is_overflowing(&self, db: Option<u16>) -> bool {
        self.now_ms.abs_diff(self.evicted_at_ms(db).load(Ordering::Relaxed)) < OVERFLOW_MS
    }

    /// Rarely writes the time, because all workers read it.
    pub(super) fn record_overflow(&self, db: Option<u16>) {
        let evicted_at_ms = self.evicted_at_ms(db);
        if self.now_ms.abs_diff(evicted_at_ms.load(Ordering::Relaxed)) > OVERFLOW_MS / 10 {
            evicted_at_ms.store(self.now_ms, Ordering::Relaxed);
        }
    }

    /// Returns by how many bytes the memory in use would exceed `limit` even without a debt.
    pub(in crate::dispatch) fn excess_after_compaction(&self, limit: MemoryLimit) -> u64 {
        // Other workers change both numbers concurrently.
        let before = self.debt_at(limit);
        let excess = self.memory_above(limit.db, limit.bytes);
        // The allocator's rounding is freed too.
        excess.saturating_sub(2 * before.max(self.debt_at(limit)))
    }

    /// Returns the debt that there would be without any free memory. With tiered storage, demotion
    /// makes room instead.
    #[inline]
    pub(super) fn debt_at(&self, limit: MemoryLimit) -> u64 {
        let store = self.store();
        let pending = match limit.db {
            _ if store.is_tiered() => 0,
            None => store.compaction.counted_pending_bytes(),
            Some(db) => store.totals.pending_bytes(db),
        };
        match pending.saturating_sub(limit.pending_bytes) {
            debt @ 1.. if limit.db.is_none() && store.compaction.dictionaries.generation() == 0 => {
                debt.min(pending.saturating_sub(FIRST_DICTIONARY_BYTES_MIN))
            }
            debt => debt,
        }
    }

    fn debt(&self, limit: MemoryLimit) -> u64 {
        let debt @ 1.. = self.debt_at(limit) else { return 0 };
        // This is cheaper to check than the exact amount of free memory.
        let free_bytes_needed = (debt / PENDING_PER_FREE_BYTE).min(limit.usable_bytes());
        let above = self.memory_above(limit.db, limit.usable_bytes() - free_bytes_needed);
        let free_bytes = free_bytes_needed.saturating_sub(above);
        if above == 0 { 0 } else { debt - PENDING_PER_FREE_BYTE * free_bytes }
    }

    /// Runs the urgent sweep if there is a debt. `has_writer` says that a write is waiting for it.
    /// No latch may be held.
    pub(super) fn compact_if_needed(
        &mut self,
        limit: MemoryLimit,
        has_writer: bool,
    ) -> MemoryPressure {
        let (changes, now_ms) = (self.stats.dirty.get(), self.now_ms);
        let is_resting = |sweep: &UrgentSweep| {
            sweep.last_shortfall.is_some_and(|(at_ms, old, why)| {
                now_ms.abs_diff(at_ms) < URGENT_INTERVAL_MS
                    && (why == Shortfall::Waiting || old == changes && !has_writer)
            })
        };
        let relief = match self.debt(limit) {
            0 => Ok(()),
            _ if is_resting(self.urgent_sweep(limit.db)) => Err(Shortfall::Waiting),
            _ => {
                let relief = self.run_urgent_sweep(limit);
                self.urgent_sweep(limit.db).last_shortfall =
                    relief.err().map(|it| (now_ms, changes, it));
                relief
            }
        };
        if relief.is_ok() {
            self.urgent_sweep(limit.db).lowest_debt = None;
            return MemoryPressure::None;
        }
        // A debt can be large from the start, after the limit was lowered. It must only not grow.
        let debt = self.debt(limit);
        let lowest = self.urgent_sweep(limit.db).lowest_debt.get_or_insert(debt);
        *lowest = debt.min(*lowest);
        let has_slack = debt <= *lowest + limit.bytes / SLACK_DIVISOR
            || relief == Err(Shortfall::Waiting)
                && self.memory_above(limit.db, limit.usable_bytes()) == 0;
        MemoryPressure::new(relief, has_slack)
    }

    /// Returns `true` if a task that replays writes must wait until memory has been freed, by
    /// compaction or by demotion to tiered storage.
    pub fn must_wait_for_memory(&mut self) -> bool {
        if self.store().is_tiered() {
            return self.must_wait_for_demotion();
        }
        let mut bytes = self.store().compaction.memory_limit();
        if bytes == 0 && self.server.status.is_rejecting(RejectReason::Loading) {
            bytes = self.server.memory.loaded_bytes_max.load(Ordering::Relaxed);
        }
        let limit = MemoryLimit::new(bytes, false);
        if bytes == 0 || self.is_nested() || self.debt_at(limit) == 0 {
            return false;
        }
        self.publish_memory();
        match self.compact_if_needed(limit, true) {
            // The task itself may own the keys that the sweep waits for.
            MemoryPressure::Stalled => self.store().compaction.dictionaries.is_training(),
            pressure => pressure.delays_writes(),
        }
    }

    fn run_urgent_sweep(&mut self, limit: MemoryLimit) -> Relief {
        let (server, start) = (self.server.clone(), self.ticks());
        let (store, compaction) = (&server.engine.store, &server.engine.store.compaction);
        let budget_us = budget_us(server.config.maxmemory_eviction_tenacity.get());
        let overflows = self.is_overflowing(limit.db);
        let pending =
            || limit.db.map_or(compaction.pending_bytes(), |db| store.totals.pending_bytes(db));
        let keys =
            || limit.db.map_or_else(|| store.key_count(), |db| store.totals.get(db, false) as u64);
        let mut compressor =
            compaction.compressor(if overflows { Urgency::Immediate } else { Urgency::High });
        let shard_count = store.shards.count();
        let first_shard = self.worker_id * shard_count / server.worker_count();
        while !compressor.is_waiting() {
            let UrgentSweep { passed_shards, mut position, density_min, spared_bytes, .. } =
                *self.urgent_sweep(limit.db);
            let sweep = Sweep::Urgent {
                density_min,
                takes_all: spared_bytes > pending(),
                only_db: limit.db,
            };
            let shard = (first_shard + passed_shards) % shard_count;
            let step = self.run_sweep_step(shard, &mut position, sweep, &mut compressor);
            let step = step.unwrap_or(SweepStep { has_ended_shard: true, ..SweepStep::default() });
            let state = self.urgent_sweep(limit.db);
            state.record(step, position);
            if state.passed_shards == shard_count {
                // Some database has at least the average density. If it is locked, all are tried.
                let has_found_work = std::mem::take(&mut state.has_found_work);
                let average = 1000 * pending() / keys().max(1);
                let skips = has_found_work && !server.status.is_rejecting(RejectReason::Loading);
                (state.passed_shards, state.density_min) = (0, if skips { average / 2 } else { 0 });
                if !has_found_work && density_min == 0 {
                    compaction.dictionaries.train_now();
                    break;
                }
            }
            self.publish_memory();
            if self.debt(limit) == 0 {
                return Ok(());
            } else if self.micros(self.ticks().wrapping_sub(start)) > budget_us.max(TASK_SLICE_US) {
                return Err(Shortfall::OutOfTime);
            }
        }
        Err(Shortfall::Waiting)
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

    /// Starts a pass of the background sweep if the keyspace may have changed since the last one.
    /// Returns the percentage of this cron tick that it needs.
    pub(super) fn start_sweep_tick(&mut self) -> u64 {
        let server = self.server.clone();
        let compaction = &server.engine.store.compaction;
        if self.worker_id == 0 {
            compaction.dictionaries.tick(compaction.is_forced);
            // The growth must cause no debt, or reads would keep the urgent sweep busy.
            let room = MemoryLimit::new(compaction.memory_limit() / 8 * 7, false);
            if room.bytes == 0 || server.memory_above(room.bytes) + self.debt(room) == 0 {
                compaction.count_read_growth(u64::MAX);
            }
        }
        let state = &mut self.cron.sweep;
        let is_due =
            !(1..=PASS_INTERVAL_MS).contains(&state.next_pass_ms.saturating_sub(self.now_ms));
        if state.shard.is_none() && (is_due || compaction.is_forced) {
            let activity = [
                server.total(|worker| worker.dirty.get()),
                compaction.pending_bytes(),
                compaction.hot_entries.load(Ordering::Relaxed),
                compaction.dictionaries.generation().into(),
                compaction.dictionaries.trainings().into(),
                server.config.string_compression.get().into(),
            ];
            state.next_pass_ms = self.now_ms + PASS_INTERVAL_MS;
            let has_changed = std::mem::replace(&mut state.activity, activity) != activity;
            if std::mem::take(&mut state.needs_another_pass) || has_changed {
                state.shard = Some(self.worker_id);
            }
        }
        if state.shard.is_none() {
            return 0;
        }
        let changes = server.total(|worker| worker.dirty.get());
        let is_busy = std::mem::replace(&mut state.changes, changes) != changes;
        let rate = if is_busy { BUSY_VISITS_PER_SECOND } else { VISITS_PER_SECOND };
        state.visits = rate.min(state.visits + rate / ticks_per_second(&server.config));
        BACKGROUND_PERCENT
    }

    pub(super) fn run_sweep_slice(&mut self) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let store = &server.engine.store;
        let mut compressor = store.compaction.compressor(Urgency::Low);
        while let BackgroundSweep { shard: Some(shard), mut position, visits: 1.., .. } =
            self.cron.sweep
            && !compressor.is_waiting()
        {
            if self.micros(self.ticks().wrapping_sub(start)) >= TASK_SLICE_US {
                return TaskProgress::More;
            }
            let balance = counted_balance();
            let Some(step) =
                self.run_sweep_step(shard, &mut position, Sweep::Background, &mut compressor)
            else {
                return TaskProgress::Stopped(Stop::Retry);
            };
            store.compaction.count_read_growth((balance - counted_balance()).max(0) as u64);
            let state = &mut self.cron.sweep;
            let earned = step.tried_bytes as u64 / BYTES_PER_VISIT;
            state.visits = (state.visits + earned).saturating_sub(step.visited.max(1) as u64);
            state.needs_another_pass |= step.needs_another_lap;
            state.position = position;
            if step.has_ended_shard {
                let next = shard + server.worker_count();
                state.shard = (next < store.shards.count()).then_some(next);
            }
        }
        TaskProgress::Done
    }
}

impl UrgentSweep {
    fn record(&mut self, step: SweepStep, position: SweepPosition) {
        let (tried, spared) = (step.tried_bytes as u64, step.spared_bytes as u64);
        self.has_found_work |= tried + spared > 0;
        self.spared_bytes = (self.spared_bytes + spared).saturating_sub(SPARED_FACTOR_MAX * tried);
        self.passed_shards += usize::from(step.has_ended_shard);
        self.position = if step.has_ended_shard { SweepPosition::default() } else { position };
    }
}
