//! The memory quotas of databases.
//!
//! A writer makes room in its own database. A background scan keeps the counts accurate, and frees
//! what no writer has. See `docs/internals/database-limits.md`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;

use tsubame_storage::keyspace::{DbFilter, EvictionScope};

use super::compaction::UrgentSweep;
use super::cycle::{BACKGROUND_PERCENT, STEADY_PERCENT};
use crate::dispatch::executor::Executor;
use crate::dispatch::maintenance::scans::PassStep;
use crate::dispatch::task::{TASK_SLICE_US, TaskProgress};
use crate::dispatch::{BackgroundWriter, ticks_per_second};
use crate::memory_policy::{self, Evicts, Limit, MemoryPressure, Progress, Relief, Shortfall};
use crate::server::NextPass;

/// In each tick, the scan checks at least this many shards for changes, and all within a second.
const SHARDS_PER_TICK_MIN: usize = 16;

/// A worker's part in the quotas.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct QuotaState {
    pub(super) sweeps: BTreeMap<u16, UrgentSweep>,
    /// For each database whose last writer ran out of time, the ticks at which it began and ended.
    unfinished: BTreeMap<u16, Range<u64>>,
    /// Only for worker 0: the next shard to check, and whether the last passes counted memory.
    next_shard: usize,
    is_counting: bool,
    /// The database whose quota has the next turn.
    next_quota: u16,
    /// Not all quotas have been enforced in this tick.
    has_due_quotas: bool,
    is_behind: bool,
}

impl Executor {
    /// Makes room in a database for a write. No latch may be held.
    pub fn enforce_quota(&mut self, db: u16) -> MemoryPressure {
        // After a whole step for one database, its writers free nothing for as long. Each of many
        // writers would otherwise take that time from the other databases.
        let (start, last) = (self.ticks(), self.worker.cron.quotas.unfinished.get(&db));
        if last.is_some_and(|it| start.wrapping_sub(it.end) < it.end.wrapping_sub(it.start))
            && let Some(limit) = self.quota_limit(db)
        {
            let usage = self.memory_usage(Some(db));
            return self.pressure_after(Some(db), limit, usage, Progress::OUT_OF_TIME);
        }
        let pressure = self.free_for_quota(db);
        let (now, unfinished) = (self.ticks(), &mut self.worker.cron.quotas.unfinished);
        _ = if pressure.is_behind() {
            unfinished.insert(db, start..now)
        } else {
            unfinished.remove(&db)
        };
        pressure
    }

    /// Frees memory of a database for one time slice, if its quota is near or exceeded.
    fn free_for_quota(&mut self, db: u16) -> MemoryPressure {
        let Some(limit) = self.quota_limit(db) else { return MemoryPressure::None };
        if self.is_nested() || !self.is_in_batch() {
            let is_full = self.is_database_full(db);
            return if is_full { MemoryPressure::OutOfMemory } else { MemoryPressure::None };
        }
        let may_write = self.may_write(BackgroundWriter::Eviction);
        self.enforce(Some(db), if may_write { limit } else { Limit::soft(limit.soft) }).0
    }

    /// Brings the databases that exceed their quotas back to them.
    pub(super) fn evict_above_quotas(&mut self) -> Relief {
        for (&db, limit) in
            self.server.config.database_limits.all().range(..self.store().databases())
        {
            if (1..self.store().totals.memory(db)).contains(&limit.quota) && self.may_evict_from(db)
            {
                match self.free_for_quota(db) {
                    pressure if pressure.is_behind() => return Err(Shortfall::OutOfTime),
                    pressure if pressure.is_blocked() => return Err(Shortfall::Waiting),
                    _ => {}
                }
            }
        }
        Err(Shortfall::Exhausted)
    }

    /// Returns `true` if only caches are at their quota. The `NOEVICT` imports fail if another
    /// database exceeds it.
    pub fn has_quota_for_import(&mut self) -> bool {
        let limits = self.server.config.database_limits.all();
        limits.keys().all(|db| {
            self.enforce_quota(*db) == MemoryPressure::None
                || self.server.config.database_limits.is_cache(*db)
        })
    }

    /// Returns `true` if a database exceeds its quota and cannot free anything. Needs no latch.
    pub(in crate::dispatch) fn is_database_full(&self, db: u16) -> bool {
        self.quota_limit(db)
            .is_some_and(|limit| memory_policy::is_exhausted(limit, &self.memory_usage(Some(db))))
    }

    /// Returns `true` if a database has keys that may be evicted now.
    pub(super) fn may_evict_from(&self, db: u16) -> bool {
        !self.server.config.import_mode.get()
            && EvictionScope::new(self.store(), DbFilter::Only(db))
                .eligible_dbs(self.store())
                .next()
                .is_some()
    }

    /// Returns `None` unless half of the quota is used, and for the moment that a `CONFIG SET` takes.
    fn quota_limit(&self, db: u16) -> Option<Limit> {
        let (config, store) = (&self.server.config, self.store());
        // A shared value can come from a node with other settings.
        let applies = db < store.databases() && !store.is_tiered();
        let quota = config.read_committed(|| config.database_limits.get(db).quota);
        let quota = quota.filter(|it| applies && *it > 0 && store.totals.memory(db) > it / 2)?;
        Some(match () {
            // The primary decides which keys are evicted.
            () if self.server.replication.is_replica() => Limit::soft(quota),
            () if self.may_evict_from(db) => Limit::hard(quota, Evicts::Any),
            () => Limit::hard(quota, Evicts::Nothing),
        })
    }

    /// Returns the percentage of this cron tick that the scan and the quotas need.
    pub(in crate::dispatch) fn start_quota_tick(&mut self) -> u64 {
        let is_set = self.server.config.database_limits.is_set();
        if self.worker_id == 0 {
            self.request_memory_counts(is_set);
        }
        let (shared, state) = (&self.server.maintenance, &mut self.worker.cron.quotas);
        if !is_set {
            (state.sweeps, state.unfinished) = Default::default();
        }
        let is_complete = shared.quotas.is_complete();
        state.has_due_quotas = is_set;
        match std::mem::take(&mut state.is_behind) {
            false if is_complete && !is_set => 0,
            false if !shared.has_uncounted_keys.load(Ordering::Relaxed) => STEADY_PERCENT,
            _ => BACKGROUND_PERCENT,
        }
    }

    fn request_memory_counts(&mut self, is_set: bool) {
        let (shared, state) = (&self.server.maintenance, &mut self.worker.cron.quotas);
        let shard_count = self.server.engine.store.shards.count();
        if std::mem::replace(&mut state.is_counting, is_set) != is_set {
            shared.has_uncounted_keys.store(true, Ordering::Relaxed);
            shared.quotas.request(0..shard_count);
        } else if is_set {
            if shared.quotas.is_complete() {
                shared.has_uncounted_keys.store(false, Ordering::Relaxed);
            }
            let count = shard_count.div_ceil(ticks_per_second(&self.server) as usize);
            let shards = state.next_shard..state.next_shard + count.max(SHARDS_PER_TICK_MIN);
            state.next_shard = shards.end % shard_count;
            shared.quotas.request(shards.map(|shard| shard % shard_count));
        }
    }

    pub(in crate::dispatch) fn run_quota_slice(&mut self, _left_us: u64) -> TaskProgress {
        let progress = self.count_memory();
        if !self.worker.cron.quotas.has_due_quotas {
            return progress;
        }
        let (limits, worker_count) =
            (self.server.config.database_limits.all(), self.server.workers.active_count());
        let next = self.worker.cron.quotas.next_quota;
        for (&db, _) in limits.range(next..).chain(limits.range(..next)) {
            if usize::from(db) % worker_count == self.worker_id
                && self.free_for_quota(db).is_behind()
            {
                let state = &mut self.worker.cron.quotas;
                (state.is_behind, state.next_quota) = (true, db.wrapping_add(1));
                return TaskProgress::More;
            }
        }
        self.worker.cron.quotas.has_due_quotas = false;
        progress
    }

    /// Advances the passes for one time slice. Each is repeated at once while keys are not counted.
    fn count_memory(&mut self) -> TaskProgress {
        let server = self.server.clone();
        let (shared, shards) = (&server.maintenance, &server.engine.store.shards);
        let is_counting = server.config.database_limits.is_set();
        self.run_passes(&shared.quotas, TASK_SLICE_US, |this, shard, (first_db, next)| {
            if !shards.spin_lock(&mut this.held, shard) {
                return PassStep::Busy;
            }
            let data = shards.data_mut(&mut this.held, shard);
            let step = data.count_memory(*first_db, is_counting);
            if step.is_some_and(|(db, _)| data.db(db).has_uncounted_changes()) {
                *next = NextPass::Later.max(*next);
            }
            this.release();
            let Some((db, is_counted)) = step else { return PassStep::Ended(*next) };
            if !is_counted {
                shared.has_uncounted_keys.store(true, Ordering::Relaxed);
                server.databases.get(db).limit_state.reset_backlog();
                *next = NextPass::Now;
            }
            *first_db = db + 1;
            PassStep::More
        })
    }
}
