//! The memory quotas of databases.
//!
//! A writer makes room in its own database. A background scan keeps the counts accurate, and frees
//! what no writer has. See `docs/internals/database-limits.md`.

use std::collections::BTreeMap;
use std::ops::Range;

use tsubame_storage::keyspace::{DbFilter, EvictionScope};

use super::compaction::UrgentSweep;
use super::cycle::{BACKGROUND_PERCENT, STEADY_PERCENT};
use crate::dispatch::BackgroundWriter;
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, TaskProgress};
use crate::memory_policy::{self, Evicts, Limit, MemoryPressure, Progress, Relief, Shortfall};
use crate::server::command::Stop;

/// A worker's part in the quotas.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct QuotaState {
    pub(super) sweeps: BTreeMap<u16, UrgentSweep>,
    /// For each database whose last writer ran out of time, the ticks at which it began and ended.
    unfinished: BTreeMap<u16, Range<u64>>,
    /// The next home shard and database of the running pass of the scan.
    position: Option<(usize, u16)>,
    /// Whether that pass counts memory, or stops the counting.
    is_counting: bool,
    /// This pass, and the one before it, has found keys that are not counted yet.
    has_uncounted: [bool; 2],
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

    /// Starts a pass of the scan. Returns the percentage of this cron tick that it needs.
    pub(in crate::dispatch) fn start_quota_tick(&mut self) -> u64 {
        let (is_set, state) =
            (self.server.config.database_limits.is_set(), &mut self.worker.cron.quotas);
        if is_set != state.is_counting {
            *state = QuotaState {
                is_counting: is_set,
                has_uncounted: [true; 2],
                ..QuotaState::default()
            };
        } else if !is_set && state.position.is_none() {
            return 0;
        }
        state.position.get_or_insert((self.worker_id, 0));
        state.has_due_quotas = true;
        let is_urgent = std::mem::take(&mut state.is_behind) || state.has_uncounted.contains(&true);
        if is_urgent { BACKGROUND_PERCENT } else { STEADY_PERCENT }
    }

    pub(in crate::dispatch) fn run_quota_slice(&mut self) -> TaskProgress {
        let progress = self.count_memory();
        if !self.worker.cron.quotas.has_due_quotas {
            return progress;
        }
        let (limits, worker_count) =
            (self.server.config.database_limits.all(), self.server.worker_count());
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

    /// Advances the pass for one time slice. It is repeated at once while keys are not counted.
    fn count_memory(&mut self) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let shards = &server.engine.store.shards;
        while let Some((shard, db)) = self.worker.cron.quotas.position {
            let state = &mut self.worker.cron.quotas;
            if shard >= shards.count() {
                state.has_uncounted = [false, state.has_uncounted[0]];
                state.position = state.has_uncounted[1].then_some((self.worker_id, 0));
                continue;
            } else if !shards.spin_lock(&mut self.held, shard) {
                return TaskProgress::Stopped(Stop::Retry);
            }
            let step = shards.data_mut(&mut self.held, shard).count_memory(db, state.is_counting);
            if let Some((db, false)) = step {
                state.has_uncounted[0] = true;
                server.databases.get(db).limit_state.reset_backlog();
            }
            let next_shard = (shard + server.worker_count(), 0);
            state.position = Some(step.map_or(next_shard, |(db, _)| (shard, db + 1)));
            self.release();
            if self.micros(self.ticks().wrapping_sub(start)) >= TASK_SLICE_US {
                return TaskProgress::More;
            }
        }
        TaskProgress::Done
    }
}
