//! The loop that releases memory: it measures the usage, asks the policy for a step, and runs that once.

use tsubame_base::sys::lazy_free::FreeSequence;
use tsubame_storage::keyspace::{Compressor, DbFilter, Urgency};

use super::eviction::Sampler;
use crate::dispatch::executor::Executor;
use crate::dispatch::task::TASK_SLICE_US;
use crate::memory_policy::{
    self as policy, Evicts, Limit, MemoryPressure, Progress, RECHECK_MS, Relief, Shortfall, Step,
    Usage,
};
use crate::server::{LimitState, Server};

/// The attempts that a cycle makes at one thing, whatever time they take: to correct the accounting
/// while other threads keep freeing buffers, or to find and evict a key.
pub(in crate::dispatch) const ATTEMPTS_MAX: usize = 16;

/// Expensive work that gains little is repeated at this interval: a pass of a sweep that has ended,
/// and the correction of the accounting in a cache that overflows.
pub(super) const REPEAT_MS: u64 = 1000;

/// The share of a worker's time for a background scan that has work to do, and for one that only
/// looks for some.
pub(super) const BACKGROUND_PERCENT: u64 = 20;
pub(in crate::dispatch) const STEADY_PERCENT: u64 = 1;

const DEFAULT_TENACITY: i64 = 10;

/// One run of the loop.
pub(in crate::dispatch) struct Cycle<'a> {
    server: &'a Server,
    /// The database whose quota is enforced, or `None` for the whole server.
    pub(super) db: Option<u16>,
    pub(in crate::dispatch) limit: Limit,
    /// The last measurement, and the point in the sequence of frees just before it.
    pub(in crate::dispatch) usage: Usage,
    pub(in crate::dispatch) free_sequence: FreeSequence,
    /// The current step has not run before in this cycle.
    pub(in crate::dispatch) is_first_run: bool,
    /// `Expire` has left keys for a change feed, because the limit was not exceeded yet.
    pub(super) has_delayed_expiry: bool,
    pub(in crate::dispatch) sampler: Option<Box<Sampler>>,
    compressor: Option<Compressor<'a>>,
}

impl<'a> Cycle<'a> {
    pub(super) fn compressor(&mut self) -> &mut Compressor<'a> {
        let urgency = if self.usage.is_overflowing { Urgency::Immediate } else { Urgency::High };
        let server = self.server;
        self.compressor.get_or_insert_with(|| server.engine.store.compaction.compressor(urgency))
    }
}

impl Executor {
    /// Releases memory for a limit of a database, or of the server. Returns the pressure and the usage
    /// afterwards. No latch may be held.
    #[inline]
    pub(in crate::dispatch) fn enforce(
        &mut self,
        db: Option<u16>,
        limit: Limit,
    ) -> (MemoryPressure, Usage) {
        let (usage, progress) = (self.usage_at_most(db, error_max(limit)), Progress::default());
        let (usage, progress) = match policy::next_step(limit, &usage, &progress) {
            Some(_) => self.run_cycle(db, limit),
            None if usage.tier.is_some() => (usage, progress),
            None => {
                self.limit_state(db).reset_backlog();
                return (MemoryPressure::None, usage);
            }
        };
        self.update_promotion(limit.soft, &usage);
        (self.pressure_after(db, limit, usage, progress), usage)
    }

    /// Runs steps until the policy has no further one. Each gets the time that
    /// `maxmemory-eviction-tenacity` allows.
    #[inline(never)]
    pub(in crate::dispatch) fn run_cycle(
        &mut self,
        db: Option<u16>,
        limit: Limit,
    ) -> (Usage, Progress) {
        let server = self.server.clone();
        let accounting = &server.memory.accounting;
        let mut cycle = Cycle {
            server: &server,
            db,
            limit,
            free_sequence: accounting.frees.sequence(),
            usage: self.usage_for_step(db, limit, &Progress::default()),
            is_first_run: true,
            has_delayed_expiry: false,
            sampler: None,
            compressor: None,
        };
        let budget_us = self.step_budget_us();
        let (mut progress, mut corrections) = (Progress::default(), 0);
        // For each step, the tick of its first run and the number of runs.
        let mut runs = [(0, 0); Step::Refuse as usize + 1];
        while let Some(step) = policy::next_step(limit, &cycle.usage, &progress) {
            // An untracked thread may have freed memory since the last correction, which takes 60 µs.
            // That error only makes a cache that overflows a little smaller.
            let is_harmless = cycle.usage.is_overflowing && step != Step::Refuse;
            let age_ms = if is_harmless { REPEAT_MS } else { RECHECK_MS };
            let needs_correction = step.is_lossy() && db.is_none() && corrections < ATTEMPTS_MAX;
            if needs_correction && accounting.correct_if_older(age_ms) {
                corrections += 1;
            } else {
                let (now, (start, count)) = (self.ticks(), &mut runs[step as usize]);
                (*start, cycle.is_first_run) =
                    (if *count == 0 { now } else { *start }, *count == 0);
                *count += 1;
                let has_time = step >= Step::EvictWithoutQuota && *count <= ATTEMPTS_MAX
                    || self.micros(now.wrapping_sub(*start)) <= budget_us;
                let relief = if has_time {
                    self.run_step(step, &mut cycle)
                } else {
                    Err(Shortfall::OutOfTime)
                };
                progress.record(step, relief);
                self.publish_memory();
            }
            (cycle.free_sequence, cycle.usage) =
                (accounting.frees.sequence(), self.usage_for_step(db, limit, &progress));
        }
        self.return_sampler(&mut cycle);
        (cycle.usage, progress)
    }

    fn run_step(&mut self, step: Step, cycle: &mut Cycle<'_>) -> Relief {
        if step.is_lossy() && self.must_wait_before_loss(step, cycle) {
            return Err(Shortfall::Waiting);
        }
        match step {
            Step::Expire => self.expire_step(cycle),
            Step::TrimAcknowledged => self.trim_feeds(cycle, false),
            Step::CompactIdle => self.compact_step(cycle, false),
            Step::CompactHot => self.compact_step(cycle, true),
            Step::Demote => self.demote_step(cycle),
            Step::EvictFromDevice => self.evict_for_fill_level(cycle),
            Step::EvictFromCaches => self.evict_from_caches(cycle),
            Step::TrimUnread => self.trim_feeds(cycle, true),
            Step::EvictAboveQuotas => self.evict_above_quotas(),
            Step::EvictWithoutQuota => self.evict_step(cycle, DbFilter::WithoutQuota),
            Step::Evict => self.evict_step(cycle, cycle.db.map_or(DbFilter::All, DbFilter::Only)),
            Step::Refuse => Err(Shortfall::Exhausted),
        }
    }

    /// Returns `true` if memory is about to be released in another way.
    fn must_wait_before_loss(&self, step: Step, cycle: &Cycle<'_>) -> bool {
        let (server, store) = (&self.server, self.store());
        let is_cache = step == Step::EvictFromCaches
            || cycle.db.is_some_and(|db| server.config.database_limits.is_cache(db));
        // The keys of slots that this primary has lost are about to be dropped.
        store.pending_deletion.has_any() && !server.replication.is_replica()
            // The next cycle deletes those keys.
            || cycle.has_delayed_expiry
            // The memory of a database falls when a key is removed, and not when it is freed.
            || cycle.db.is_none() && server.memory.accounting.frees.any_since(cycle.free_sequence)
            // A `NOEVICT` import gives up its keys before any database other than a cache does. If it
            // has just begun, the caches have not given way yet.
            || store.importing.has_any()
                && !is_cache
                && (cycle.db.is_none() && !cycle.usage.is_importing
                    || server.slot_migrations.record_memory_shortage())
            // The import has just ended, so `maxmemory` applies again.
            || cycle.limit.evicts == Evicts::Caches && !is_cache
    }

    pub(super) fn pressure_after(
        &self,
        db: Option<u16>,
        limit: Limit,
        mut usage: Usage,
        progress: Progress,
    ) -> MemoryPressure {
        let (server, state) = (&self.server, self.limit_state(db));
        if db.is_none() && usage.tier.is_none() {
            // The lazy-free thread publishes only when it has freed a whole value or database.
            let share = server.memory.accounting.share(server.worker_count());
            usage.used = usage.used.saturating_sub(share.freed_since_published());
        }
        let growth = |backlog| state.record_backlog(limit.soft, backlog);
        let pressure = policy::pressure(limit, &usage, &progress, growth);
        if pressure == MemoryPressure::None {
            state.reset_backlog();
        }
        pressure
    }

    /// Measures the usage that decides the next step. Only a cache that overflows, and can still
    /// evict, may act on an upper bound.
    fn usage_for_step(&self, db: Option<u16>, limit: Limit, progress: &Progress) -> Usage {
        let is_harmless = limit.evicts == Evicts::Any
            && self.limit_state(db).is_overflowing(self.now_ms)
            && !progress.is_exhausted(Step::Evict);
        self.usage_at_most(db, if is_harmless { error_max(limit) } else { 0 })
    }

    #[inline]
    pub(super) fn memory_usage(&self, db: Option<u16>) -> Usage {
        self.usage_at_most(db, 0)
    }

    /// Returns a usage whose memory is up to `error_max` too high.
    #[inline]
    fn usage_at_most(&self, db: Option<u16>, error_max: u64) -> Usage {
        let (server, store) = (&self.server, self.store());
        let pending = || match db {
            _ if store.is_tiered() => 0,
            None => store.compaction.counted_pending_bytes(),
            Some(db) => store.totals.pending_bytes(db),
        };
        let used = || match db {
            Some(db) => store.totals.memory(db),
            None if error_max == 0 || store.is_tiered() => server.memory_above(0),
            None => server.memory_at_most(error_max),
        };
        // Other workers change both numbers concurrently.
        let (pending_before, (used, tier)) = (pending(), self.with_tier_usage(used));
        Usage {
            used,
            pending: pending_before.max(pending()),
            decompressed: store.compaction.decompressed_bytes(),
            needs_dictionary: db.is_none() && store.compaction.dictionaries.generation() == 0,
            is_overflowing: self.limit_state(db).is_overflowing(self.now_ms),
            write_only_allowance: self.limit_state(db).write_only_allowance(),
            may_have_garbage: self.worker.cron.garbage.is_due(db, self.now_ms),
            has_feeds: tier.is_none() && server.config.change_feed.is_set(),
            has_quotas: db.is_none() && server.config.database_limits.has_quotas(),
            is_importing: db.is_none() && store.importing.has_any(),
            tier,
        }
    }

    /// Returns the time for which one step may run without a break, in microseconds. Only writers
    /// wait for longer than a time slice, unless the tenacity has been raised.
    fn step_budget_us(&self) -> u64 {
        match self.server.config.maxmemory_eviction_tenacity.get() {
            ..=DEFAULT_TENACITY if self.worker.eviction.is_background => TASK_SLICE_US,
            tenacity => budget_us(tenacity),
        }
    }

    /// Like [`Executor::step_budget_us`], but at most that of the default tenacity. Demotion makes
    /// progress only while its worker also runs other tasks.
    pub(in crate::dispatch) fn demotion_budget_us(&self) -> u64 {
        self.step_budget_us().min(budget_us(DEFAULT_TENACITY))
    }

    #[inline]
    pub(super) fn limit_state(&self, db: Option<u16>) -> &LimitState {
        db.map_or(&self.server.memory.limit_state, |db| &self.server.databases.get(db).limit_state)
    }
}

/// Returns by how much a check of a limit may overestimate the usage.
#[inline]
fn error_max(limit: Limit) -> u64 {
    policy::reserve(policy::slack(limit.hard.unwrap_or(limit.soft)))
}

/// Returns the time for one step of a cycle: 500 µs at the default tenacity of 10, 15% more for each
/// level above it, and unlimited at 100.
fn budget_us(tenacity: i64) -> u64 {
    match tenacity {
        ..=10 => TASK_SLICE_US.max(50 * tenacity.max(0) as u64),
        11..100 => (500.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn budget_grows_with_tenacity() {
        let budgets: Vec<u64> = (0..=100).map(super::budget_us).collect();
        assert_eq!((budgets[0], budgets[10], budgets[100]), (super::TASK_SLICE_US, 500, u64::MAX));
        assert!(budgets.is_sorted(), "{budgets:?}");
    }
}
