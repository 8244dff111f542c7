//! Enforces the memory quotas of databases, with the compaction and eviction of `maxmemory`.
//!
//! A writer makes room in its own database. A background scan keeps the counts accurate, and frees
//! what no writer has. See `docs/internals/database-limits.md`.

use std::collections::BTreeMap;

use tsubame_storage::keyspace::EvictionScope;

use super::compaction::{MemoryLimit, UrgentSweep};
use super::memory::SLACK_DIVISOR;
use super::pressure::MemoryPressure;
use crate::dispatch::BackgroundWriter;
use crate::dispatch::executor::Executor;
use crate::dispatch::task::{TASK_SLICE_US, TaskProgress};
use crate::server::command::Stop;

/// The shares of a worker's time for the scan: normally, and while it counts existing keys or has
/// to free memory.
const STEADY_PERCENT: u64 = 2;
const URGENT_PERCENT: u64 = 20;

/// After a whole time slice for one database, its writers free nothing for this long.
const REST_US: u64 = 500;

/// Scripts that start with a deletion, as those that finish a job do, may exceed a quota by 1/N.
const OVERDRAFT_DIVISOR: u64 = 32;

/// A worker's part in the quotas.
#[derive(Debug, Default)]
pub(in crate::dispatch) struct QuotaState {
    sweeps: BTreeMap<u16, UrgentSweep>,
    /// For each database whose last writer ran out of time: the tick, the result, and the bytes that
    /// the database may reach during the rest.
    unfinished: BTreeMap<u16, (u64, MemoryPressure, u64)>,
    /// The next home shard and database of the running pass of the scan.
    position: Option<(usize, u16)>,
    /// Whether that pass counts memory, or stops the counting.
    is_counting: bool,
    /// This pass, and the one before it, has found keys that are not counted yet.
    has_uncounted: [bool; 2],
    /// The first database whose quota has not been enforced in this tick.
    next_quota: u16,
    is_behind: bool,
}

impl QuotaState {
    #[inline(never)]
    pub(super) fn sweep(&mut self, db: u16) -> &mut UrgentSweep {
        self.sweeps.entry(db).or_default()
    }
}

impl Executor {
    /// Makes room in a database for a write. No latch may be held.
    pub(in crate::dispatch) fn enforce_quota(&mut self, db: u16) -> MemoryPressure {
        // Each of many writers would otherwise take a whole time slice from the other databases.
        if let Some(&(at, pressure, bytes_max)) = self.cron.quotas.unfinished.get(&db) {
            if self.micros(self.ticks().wrapping_sub(at)) < REST_US {
                let has_slack = self.memory_above(Some(db), bytes_max) == 0;
                return if has_slack { pressure } else { MemoryPressure::Outrun };
            }
            self.cron.quotas.unfinished.remove(&db);
        }
        let pressure = self.free_for_quota(db);
        if pressure.is_behind() {
            let (now, used) = (self.ticks(), self.memory_above(Some(db), 0));
            self.cron.quotas.unfinished.insert(db, (now, pressure, used + used / SLACK_DIVISOR));
        }
        pressure
    }

    /// Frees memory of a database for one time slice, if its quota is near or exceeded.
    fn free_for_quota(&mut self, db: u16) -> MemoryPressure {
        let Some(quota) = self.quota(db) else { return MemoryPressure::None };
        if self.memory_above(Some(db), quota / 2) == 0 {
            return MemoryPressure::None;
        } else if self.is_nested() || !self.is_in_batch() {
            let is_full = self.is_database_full(db);
            return if is_full { MemoryPressure::OutOfMemory } else { MemoryPressure::None };
        }
        let is_strict = !self.is_overflowing(Some(db)) || !self.may_evict_from(db);
        // Hot values give up their share only at the last moment.
        let is_full = is_strict && self.memory_above(Some(db), quota - quota / SLACK_DIVISOR) > 0;
        let compaction = self.compact_if_needed(MemoryLimit::of_database(db, quota, is_full), true);
        let limit = MemoryLimit::of_database(db, quota, is_strict);
        // The primary decides which keys are evicted.
        let must_evict = self.excess_after_compaction(limit) > 0
            && !self.server.replication.is_replica()
            && self.may_write(BackgroundWriter::Eviction);
        let relief = if must_evict { self.evict_some(limit) } else { Ok(()) };
        // The excess is large from the start if the quota was lowered. It must only not grow.
        let growth =
            self.server.databases.get(db).record_excess(self.excess_after_compaction(limit));
        let has_slack = growth <= quota / SLACK_DIVISOR && !compaction.delays_writes();
        match relief {
            Ok(()) => compaction.without_slack_if(self.may_owe_for_locked_keys(limit, compaction)),
            Err(_) => MemoryPressure::new(relief, has_slack),
        }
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
        self.quota(db).is_some_and(|quota| {
            self.excess_after_compaction(MemoryLimit::of_database(db, quota, true)) > 0
                && !self.may_evict_from(db)
                && !self.server.replication.is_replica()
        })
    }

    /// Returns `true` if a database is so far above its quota that no script may add to it.
    pub(in crate::dispatch) fn is_database_overdrawn(&self, db: u16) -> bool {
        self.quota(db).is_some_and(|it| self.memory_above(Some(db), it) > it / OVERDRAFT_DIVISOR)
    }

    /// Returns `true` if a database has keys that may be evicted now.
    pub(super) fn may_evict_from(&self, db: u16) -> bool {
        !self.server.config.import_mode.get()
            && EvictionScope::new(self.store(), Some(db))
                .eligible_dbs(self.store())
                .next()
                .is_some()
    }

    /// Returns `None` without a quota, and for the moment that a `CONFIG SET` takes.
    fn quota(&self, db: u16) -> Option<u64> {
        let config = &self.server.config;
        // A shared value can come from a node with other settings.
        let applies = db < self.store().databases() && !self.store().is_tiered();
        config
            .read_committed(|| config.database_limits.get(db).quota)
            .filter(|quota| applies && *quota > 0)
    }

    /// Starts a pass of the scan. Returns the percentage of this cron tick that it needs.
    pub(super) fn start_quota_tick(&mut self) -> u64 {
        let (is_set, state) = (self.server.config.database_limits.is_set(), &mut self.cron.quotas);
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
        state.next_quota = 0;
        let is_urgent = std::mem::take(&mut state.is_behind) || state.has_uncounted.contains(&true);
        if is_urgent { URGENT_PERCENT } else { STEADY_PERCENT }
    }

    pub(super) fn run_quota_slice(&mut self) -> TaskProgress {
        let progress = self.count_memory();
        let (limits, worker_count) =
            (self.server.config.database_limits.all(), self.server.worker_count());
        for (&db, _) in limits.range(self.cron.quotas.next_quota..) {
            if usize::from(db) % worker_count == self.worker_id
                && self.free_for_quota(db).is_behind()
            {
                self.cron.quotas.is_behind = true;
                return TaskProgress::More;
            }
            self.cron.quotas.next_quota = db.saturating_add(1);
        }
        progress
    }

    /// Advances the pass for one time slice. It is repeated at once while keys are not counted.
    fn count_memory(&mut self) -> TaskProgress {
        let (server, start) = (self.server.clone(), self.ticks());
        let shards = &server.engine.store.shards;
        while let Some((shard, db)) = self.cron.quotas.position {
            let state = &mut self.cron.quotas;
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
                server.databases.get(db).reset_excess();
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
