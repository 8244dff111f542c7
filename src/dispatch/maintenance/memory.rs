//! Enforces `maxmemory`: evicts keys before commands run, and refuses or delays commands that need
//! more memory.
//!
//! Each worker that finds the limit exceeded evicts for as long as `maxmemory-eviction-tenacity`
//! allows. OOM is reported only if no key is eligible and no memory is being freed. If eviction
//! merely cannot proceed right now, writes wait. See `docs/internals/eviction.md`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use smallvec::SmallVec;
use tsubame_base::shard::{KeyspaceAccess, LockRequest, LockTarget};
use tsubame_base::sys::lazy_free::{FreeSequence, LARGE_BYTES};
use tsubame_base::sys::{CapacityCheck, monotonic_ms, retained_bytes, temporary};
use tsubame_storage::keyspace::{
    CandidateState, Entry, EvictableCounts, EvictionCandidate, EvictionPool, EvictionScope, KeyId,
    Promotion,
};

use super::compaction::MemoryLimit;
use super::pressure::{MemoryPressure, Relief, Shortfall};
use crate::dispatch::BackgroundWriter;
use crate::dispatch::call::{Call, effective_flags};
use crate::dispatch::executor::Executor;
use crate::server::command::{Command, Flags, Run, Stop, WaitReason};

/// Eviction attempts between two readings of the clock.
const ATTEMPTS_PER_CLOCK_CHECK: usize = 16;

/// Number of consecutive attempts without an evictable key after which eviction counts as blocked.
/// This happens when the remaining keys are locked.
const EMPTY_ATTEMPTS_MAX: usize = 8;

/// Limits the search for the last of a few keys, which may have been deleted since the census.
const SAMPLE_ROUNDS_MAX: usize = 24;

/// If the keys are evenly spread, the samples for several evictions are drawn together, up to this
/// many. Their cache misses then overlap.
const BATCH_SAMPLES_MAX: usize = 20;
const BATCH_EVICTIONS_MAX: usize = 4;

/// While eviction is blocked, writes may exceed `maxmemory` by 1/N before they wait.
pub(in crate::dispatch) const SLACK_DIVISOR: u64 = 64;

/// Keys that are locked or in a busy shard are skipped while they make up at most 1/N of the
/// eligible keys. Skipping more would evict other keys in their place.
const SKIPPED_DIVISOR: u64 = 32;

/// A *census* is a cached count of the evictable keys in each shard, used to weight the sampling.
/// It is valid for one eviction attempt per N keys, up to `CENSUS_ATTEMPTS_MAX` attempts, and for
/// at most `CENSUS_MS`.
const CENSUS_DIVISOR: u64 = 32;
const CENSUS_ATTEMPTS_MAX: u64 = 2048;
const CENSUS_MS: u64 = 8;
/// If databases have rules of their own, a census latches the shards, so it is taken less often.
const LATCHED_CENSUS_MS: u64 = 100;

/// Eviction requires that the memory accounting was corrected within this time, because an
/// untracked thread may have freed memory since.
const CORRECTION_AGE_MS: u64 = 10;

/// A correction is repeated up to this many times if another thread frees a buffer during it.
const CORRECTIONS_MAX: usize = 8;

/// Far from `maxmemory`, a worker's *balance* (bytes allocated minus bytes freed) may grow by this
/// much between two checks of one round.
const UNCHECKED_BYTES: u64 = 16 << 10;

/// Each eviction also makes room for reads to expand 1/N of the size of its entry.
const READ_GROWTH_DIVISOR: usize = 4;

/// From this number of workers on, they borrow a sampler for each eviction cycle, because its census
/// takes 8 KB. They always borrow those for quotas.
const SHARING_WORKERS_MIN: usize = 16;

/// The samplers that no worker has borrowed: at most one for every four workers, and for
/// each quota one for every worker.
#[allow(clippy::vec_box, reason = "a sampler is moved in and out for each cycle")]
static IDLE_SAMPLERS: Mutex<Vec<Box<Sampler>>> = Mutex::new(Vec::new());

/// A worker's view of the memory limit.
#[derive(Debug, Default)]
pub struct EvictionState {
    pub pressure: MemoryPressure,
    /// When the pressure was last derived.
    checked_ms: u64,
    pub(in crate::dispatch) has_parked_clients: bool,
    /// When a client was parked because the copies of a snapshot, or the loads from tiered storage,
    /// are at their limit. It is retried in the next millisecond.
    polled_wait_ms: Option<u64>,
    /// Holds back new long work while clients wait for eviction and transactions own its keys.
    lock_request: Option<LockRequest>,
    /// The worker's balance when the spare capacity of its buffers was last measured.
    measured_balance: i64,
    /// The last check found room for the worker's balance to reach this.
    checked_balance: Option<i64>,
    sampler: Option<Box<Sampler>>,
    /// The next eviction cycle must take a new census.
    needs_census: bool,
    /// A slot import was running when this cycle began, so the caches have given way first.
    has_seen_import: bool,
}

#[derive(Debug)]
pub(in crate::dispatch) struct Sampler {
    /// What the other fields belong to.
    scope: EvictionScope,
    pool: EvictionPool,
    /// The further evictions whose samples have been offered to the pool already.
    sampled_evictions: usize,
    rng: SmallRng,
    pub(in crate::dispatch) census: EvictableCounts,
    census_ms: u64,
    /// The number of attempts for which the census remains valid.
    census_attempts: u64,
    /// A shard that was drawn but was busy. It is sampled next, because drawing again would bias
    /// eviction against idle shards.
    retry_shard: Option<usize>,
    /// Number of keys in the busy shards that this eviction cycle has skipped.
    skipped: u64,
    /// This eviction cycle frees space on the device of tiered storage.
    pub(in crate::dispatch) needs_records: bool,
}

impl EvictionState {
    /// Returns `true` if the worker must check again soon, because nothing wakes it.
    pub fn must_poll(&self) -> bool {
        self.pressure.is_blocked() || self.polled_wait_ms.is_some()
    }

    #[inline]
    pub(in crate::dispatch) fn reset(&mut self) {
        (self.pressure, self.checked_balance) = (MemoryPressure::None, None);
        if self.lock_request.is_some() {
            self.lock_request = None;
        }
    }
}

impl Sampler {
    fn new(scope: EvictionScope) -> Box<Self> {
        Box::new(Self {
            scope,
            pool: EvictionPool::default(),
            sampled_evictions: 0,
            rng: SmallRng::from_rng(&mut rand::rng()),
            census: EvictableCounts::default(),
            census_ms: 0,
            census_attempts: 0,
            retry_shard: None,
            skipped: 0,
            needs_records: false,
        })
    }

    /// Returns `true` if eviction may skip another `keys` eligible keys.
    fn may_skip(&self, keys: u64) -> bool {
        (self.skipped + self.census.locked() + keys) * SKIPPED_DIVISOR <= self.census.total()
    }

    /// Skips a busy shard if it has few enough keys. Returns `false` otherwise.
    fn skip(&mut self, shard: usize) -> bool {
        let keys = self.census.in_shard(shard);
        let may_skip = self.may_skip(keys);
        self.skipped += if may_skip { keys } else { 0 };
        may_skip
    }
}

/// Returns `true` if the command, or for `EXEC` any queued command, may need more memory.
pub(in crate::dispatch) fn may_allocate(call: &Call<'_>) -> bool {
    call.commands()
        .any(|(_, it, args)| command_may_allocate(it, effective_flags(call.server(), it, &args)))
}

/// Returns `true` if a command with these effective flags may need more memory.
pub(in crate::dispatch) fn command_may_allocate(command: &Command, flags: Flags) -> bool {
    // A script that declares no flags may call any command.
    let is_script = matches!(command.spec.run, Run::Script { .. });
    flags.intersects(Flags::DENYOOM) || is_script && flags.intersects(Flags::MAY_REPLICATE)
}

impl Executor {
    /// Frees memory if its limit is near or exceeded. No latch may be held.
    #[inline]
    pub fn evict_if_needed(&mut self) {
        match self.server.config.maxmemory.get() {
            0 => {
                self.eviction.reset();
                self.effects.cold_values.promotion = Promotion::Always;
                self.server.memory.over_limit_timer.update(false, self.now_ms);
                let limit = MemoryLimit::new(self.store().compaction.memory_limit(), false);
                if limit.bytes > 0 && self.debt_at(limit) > 0 {
                    self.compact_for_cgroup(limit);
                }
            }
            // A command that needs memory checks again before it is refused.
            _ if self.eviction.pressure.refuses_writes()
                && !self.eviction.needs_census
                && self.eviction.checked_ms == self.now_ms => {}
            max => self.enforce_maxmemory(max),
        }
    }

    /// Returns `true` if the last [`Executor::evict_if_needed`] also covers what this worker has
    /// allocated since. A check reads a cache line of every worker.
    #[inline]
    pub fn has_checked_memory(&self) -> bool {
        self.eviction.checked_balance.is_some_and(|max| temporary::counted_balance() <= max)
    }

    /// Like [`Executor::evict_if_needed`], but with a fresh census. Returns `true` if commands that
    /// need memory must fail.
    pub fn check_oom(&mut self) -> bool {
        self.eviction.needs_census = true;
        self.evict_if_needed();
        self.eviction.needs_census = false;
        self.eviction.pressure.refuses_writes()
    }

    /// Returns `true`, and arranges a retry, if a snapshot has yet to copy one of the keys. No
    /// latch may be held.
    pub(in crate::dispatch) fn waits_for_copies(&mut self, keys: Vec<KeyId>) -> bool {
        let must_wait = keys.into_iter().any(|key| {
            let is_uncopied = !self.spin_latch(key.slot) || self.is_uncopied(key);
            self.release();
            is_uncopied
        });
        if must_wait {
            self.eviction.polled_wait_ms.get_or_insert(self.now_ms);
        }
        must_wait
    }

    /// Returns `true` if the limit of a snapshot applies to the key in some database, and the
    /// running transaction has not changed it yet. Its shard must be latched.
    pub(in crate::dispatch) fn is_uncopied(&self, key: KeyId) -> bool {
        let applies_to_all = &self.server.memory.snapshot_backpressure.all_values;
        self.shard(key.slot).dbs().iter().any(|(number, db)| {
            db.is_uncopied(key, !applies_to_all.load(Ordering::Relaxed))
                && !self.effects.undo.has_saved(number, key.hash)
        })
    }

    /// Returns `true` if the stream of a primary must wait, because a snapshot's copies are at
    /// their limit. That delays all keys, so it ends soon after a stalled snapshot would have
    /// failed. The stream also waits while the queue of a search index is full.
    pub fn must_delay_replay(&mut self) -> bool {
        let deadline_ms = &self.server.memory.snapshot_backpressure.replay_deadline_ms;
        let must_wait = self.server.has_snapshot_backpressure()
            && monotonic_ms() < deadline_ms.load(Ordering::Relaxed)
            || self.server.search.has_backpressure();
        if must_wait {
            self.eviction.polled_wait_ms.get_or_insert(self.now_ms);
        }
        must_wait
    }

    /// Stops the current attempt until there may be memory for it.
    #[cold]
    pub(in crate::dispatch) fn stop_for_memory(&mut self) -> Stop {
        self.eviction.polled_wait_ms.get_or_insert(self.now_ms);
        Stop::Wait(WaitReason::Backpressure)
    }

    /// Returns `true`, once, when clients that were parked for memory can be retried.
    #[inline]
    pub fn take_resumable(&mut self) -> bool {
        let state = &mut self.eviction;
        // The snapshot may have copied their values, even if it is still at its limit.
        state.polled_wait_ms.take_if(|at| *at != self.now_ms).is_some()
            | (!state.pressure.delays_writes() && std::mem::take(&mut state.has_parked_clients))
    }

    /// Publishes this worker's memory balance. If a buffer may have outgrown its retained capacity,
    /// measures the spare capacity first.
    #[inline]
    pub fn publish_memory(&mut self) {
        let change = temporary::counted_balance().abs_diff(self.eviction.measured_balance);
        if change > retained_bytes() as u64 {
            self.check_capacity(&mut CapacityCheck::new(false));
            self.eviction.measured_balance = temporary::counted_balance();
        }
        self.server.memory.accounting.share(self.worker_id).publish();
    }

    /// Keeps values compact near the limit of the cgroup. That limit never evicts or refuses a write.
    #[inline(never)]
    fn compact_for_cgroup(&mut self, limit: MemoryLimit) {
        if self.is_in_batch() && !self.is_nested() {
            self.publish_memory();
            self.eviction.pressure =
                self.compact_if_needed(limit, self.eviction.has_parked_clients);
            if self.eviction.pressure == MemoryPressure::None {
                self.skip_checks_for(UNCHECKED_BYTES);
            }
        }
    }

    fn skip_checks_for(&mut self, bytes: u64) {
        self.eviction.checked_balance = Some(temporary::counted_balance() + bytes as i64);
    }

    fn enforce_maxmemory(&mut self, max: u64) {
        if !self.demote_instead_of_evicting(max) {
            self.compact_and_evict(max);
        }
    }

    pub(in crate::dispatch) fn compact_and_evict(&mut self, max: u64) {
        if self.ignores_maxmemory() {
            return self.eviction.reset();
        } else if !self.may_write(BackgroundWriter::Eviction) {
            if !self.eviction.pressure.refuses_writes() {
                self.eviction.reset();
            }
            return;
        } else if self.is_nested() || !self.is_in_batch() {
            return;
        }
        self.publish_memory();
        let lock_request = self.eviction.lock_request.take();
        self.eviction.reset();
        let is_strict = !self.may_evict() || !self.is_overflowing(None);
        // Hot values give up their share only at the last moment.
        let is_full = is_strict && self.server.memory_above(max - max / SLACK_DIVISOR) > 0;
        let lowest_limit = MemoryLimit::new(self.store().compaction.memory_limit(), is_full);
        let mut pressure = self.compact_if_needed(lowest_limit, self.eviction.has_parked_clients);
        let margin = max.min(UNCHECKED_BYTES * self.server.worker_count() as u64);
        let used_margin = self.server.memory_above(max - margin);
        if used_margin > margin {
            pressure = self.evict_excess(MemoryLimit::new(max, is_strict), pressure);
        } else if pressure == MemoryPressure::None && !self.store().is_tiered() {
            self.skip_checks_for(if used_margin == 0 { UNCHECKED_BYTES } else { 0 });
        }
        (self.eviction.pressure, self.eviction.checked_ms) = (pressure, self.now_ms);
        let lock_table = &self.server.engine.store.lock_table;
        if pressure.is_blocked()
            && self.eviction.has_parked_clients
            && lock_table.conflicts_with(KeyspaceAccess::Values)
        {
            let mut request = lock_request.unwrap_or_else(|| lock_table.request());
            // Blocked eviction is polled, so there is nothing to wake.
            request.wait(LockTarget::Keyspace(KeyspaceAccess::Values), Arc::new(|| ()));
            self.eviction.lock_request = Some(request);
        }
        let is_over = used_margin > margin && pressure != MemoryPressure::None;
        self.server.memory.over_limit_timer.update(is_over, self.now_ms);
    }

    /// Evicts what compaction cannot free. Returns the pressure from both.
    fn evict_excess(&mut self, limit: MemoryLimit, compaction: MemoryPressure) -> MemoryPressure {
        let (relief, max) = (self.evict_some(limit), limit.bytes);
        let lacks_policy = !self.may_evict();
        if relief.is_ok() {
            // Without an eviction policy, writes may not exceed the limit at all.
            let must_wait = lacks_policy || self.may_owe_for_locked_keys(limit, compaction);
            return compaction.without_slack_if(must_wait);
        }
        let (server, slack) = (&self.server, if lacks_policy { 0 } else { max / SLACK_DIVISOR });
        let has_slack = relief != Err(Shortfall::Waiting) || {
            // The lazy-free thread publishes only when it has freed a whole value or database.
            let freed =
                server.memory.accounting.share(server.worker_count()).freed_since_published();
            server.memory_above(max) <= freed + slack
        };
        MemoryPressure::new(relief, has_slack && !compaction.delays_writes())
    }

    /// Returns `true` if a limit is exceeded by a debt that may be that of locked keys. Compaction
    /// cannot pay it, so it must not make room for writes.
    pub(super) fn may_owe_for_locked_keys(
        &self,
        MemoryLimit { bytes, db, .. }: MemoryLimit,
        compaction: MemoryPressure,
    ) -> bool {
        compaction != MemoryPressure::None
            && self.store().lock_table.has_owners()
            && self.memory_above(db, bytes) > bytes / SLACK_DIVISOR
    }

    pub(in crate::dispatch) fn ignores_maxmemory(&self) -> bool {
        let server = &self.server;
        // The primary decides which keys are evicted.
        server.replication.is_replica()
            && (server.config.replica_ignore_maxmemory.get() || server.strong().is_some())
            // Writes are refused anyway, and their error must name that cause.
            || server.strong().is_some_and(|consensus| consensus.lacks_copies())
    }

    /// Returns `false` if no key may be evicted now.
    #[inline]
    pub(in crate::dispatch) fn may_evict(&self) -> bool {
        let config = &self.server.config;
        config.allows_eviction() && !config.import_mode.get() && !self.has_tier_outage()
    }

    pub(super) fn evict_some(&mut self, mut limit: MemoryLimit) -> Relief {
        self.eviction.has_seen_import = self.store().importing.has_any();
        if !limit.db.map_or_else(|| self.may_evict(), |db| self.may_evict_from(db)) {
            let is_exceeded = self.check_memory_limit(limit, limit.db)?.is_some();
            return if is_exceeded { Err(Shortfall::Exhausted) } else { Ok(()) };
        } else if limit.db.is_none()
            && self.eviction.has_seen_import
            && let Some(relief) = self.evict_from_caches(limit)
        {
            return relief;
        }
        limit.bytes += self.tiered_buffer_bytes();
        self.with_sampler(limit.db, |executor, sampler, start| {
            executor.evict_with(sampler, limit, start)
        })
    }

    /// Returns the databases with `evict all` that can give way to a slot import.
    fn caches(&self) -> Vec<u16> {
        let (store, limits) = (self.store(), &self.server.config.database_limits);
        let mut caches = Vec::from_iter(limits.all().range(..store.databases()).map(|it| *it.0));
        // With tiered storage, most of these keys take almost no memory.
        caches.retain(|db| limits.is_cache(*db) && self.may_evict_from(*db) && !store.is_tiered());
        caches
    }

    /// Makes room for a slot import in the caches, starting with the largest.
    /// Returns `None` if they have no more keys to evict.
    #[cold]
    fn evict_from_caches(&mut self, limit: MemoryLimit) -> Option<Relief> {
        let mut caches = self.caches();
        while let Some(&db) = caches.iter().max_by_key(|db| self.store().totals.memory(**db)) {
            if !self.may_write(BackgroundWriter::Eviction) {
                return Some(Err(Shortfall::Waiting));
            }
            let cycle =
                |it: &mut Self, sampler: &mut _, start| it.evict_with(sampler, limit, start);
            match self.with_sampler(Some(db), cycle) {
                Err(Shortfall::Exhausted) => caches.retain(|other| *other != db),
                relief => return Some(relief),
            }
        }
        None
    }

    /// Runs an eviction cycle for one database or for all. It receives the tick of its start.
    pub(in crate::dispatch) fn with_sampler(
        &mut self,
        db: Option<u16>,
        cycle: impl FnOnce(&mut Self, &mut Sampler, u64) -> Relief,
    ) -> Relief {
        let worker_count = self.server.worker_count();
        let scope = EvictionScope::new(self.store(), db);
        let is_shared = worker_count >= SHARING_WORKERS_MIN || db.is_some();
        let borrow = |idle: &mut Vec<Box<Sampler>>| {
            idle.iter().rposition(|it| it.scope.db == db).map(|at| idle.swap_remove(at))
        };
        let sampler = if is_shared {
            borrow(&mut IDLE_SAMPLERS.lock())
        } else {
            self.eviction.sampler.take()
        };
        let sampler = sampler.filter(|sampler| sampler.scope == scope);
        let mut sampler = sampler.unwrap_or_else(|| Sampler::new(scope));
        if std::mem::take(&mut self.eviction.needs_census) {
            sampler.census_attempts = 0;
        }
        (sampler.skipped, sampler.needs_records) = (0, false);
        let start = self.ticks();
        let result = cycle(self, &mut sampler, start);
        if !is_shared {
            self.eviction.sampler = Some(sampler);
        } else if let idle = &mut *IDLE_SAMPLERS.lock()
            && (db.is_some()
                || idle.iter().filter(|it| it.scope.db.is_none()).count() < worker_count / 4)
        {
            idle.push(sampler);
        }
        self.record_latency("eviction-cycle", start);
        result
    }

    fn evict_with(&mut self, sampler: &mut Sampler, limit: MemoryLimit, start: u64) -> Relief {
        let budget_us = budget_us(self.server.config.maxmemory_eviction_tenacity.get());
        let (mut attempts, mut empty_attempts) = (0, 0);
        while let Some(free_sequence) = self.check_memory_limit(limit, sampler.scope.db)? {
            if self.waits_for_device() {
                return Err(Shortfall::Waiting);
            }
            attempts += 1;
            if attempts % ATTEMPTS_PER_CLOCK_CHECK == 0
                && self.micros(self.ticks().wrapping_sub(start)) > budget_us
            {
                return Err(Shortfall::OutOfTime);
            }
            self.refresh_census(sampler)?;
            if self.store().is_tiered()
                && self.evict_immovable(sampler, limit.bytes, free_sequence)?
            {
                continue;
            }
            let has_evicted = self.evict_sampled(sampler, free_sequence)?;
            empty_attempts = if has_evicted { 0 } else { empty_attempts + 1 };
            if empty_attempts == EMPTY_ATTEMPTS_MAX {
                return Err(Shortfall::Waiting);
            }
        }
        Ok(())
    }

    /// Samples keys and evicts the best candidate. Returns `false` if there is none.
    pub(in crate::dispatch) fn evict_sampled(
        &mut self,
        sampler: &mut Sampler,
        free_sequence: FreeSequence,
    ) -> Result<bool, Shortfall> {
        self.fill_pool(sampler)?;
        while let Some(candidate) = sampler.pool.pop() {
            if self.evict(sampler, candidate, free_sequence)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the current point in the sequence of frees if the limit is exceeded and eviction may
    /// proceed, or `None` if memory is within the limit. Fails with `Waiting` while memory is being
    /// freed. `db` is the only database that would lose keys, if there is one.
    fn check_memory_limit(
        &self,
        limit: MemoryLimit,
        db: Option<u16>,
    ) -> Result<Option<FreeSequence>, Shortfall> {
        let (server, accounting) = (&self.server, &self.server.memory.accounting);
        let free_sequence = accounting.frees.sequence();
        if self.excess_after_compaction(limit) == 0 {
            return Ok(None);
        }
        // The memory of a database falls when a key is removed, and not when it is freed.
        let is_for_server = limit.db.is_none();
        for _ in 0..if is_for_server { CORRECTIONS_MAX } else { 0 } {
            accounting.correct_if_older(CORRECTION_AGE_MS);
            if self.excess_after_compaction(limit) == 0 {
                return Ok(None);
            }
            if !accounting.has_uncorrected_release() {
                break;
            }
        }
        // The keys of slots that this primary has lost are about to be dropped.
        let drops_slots =
            server.engine.store.pending_deletion.has_any() && !server.replication.is_replica();
        if drops_slots || is_for_server && accounting.frees.any_since(free_sequence) {
            return Err(Shortfall::Waiting);
        }
        // A `NOEVICT` import gives up its keys before any database other than a cache does.
        if server.engine.store.importing.has_any()
            && !db.is_some_and(|db| server.config.database_limits.is_cache(db))
            && (!self.eviction.has_seen_import || server.slot_migrations.record_memory_shortage())
        {
            return Err(Shortfall::Waiting);
        }
        Ok(Some(free_sequence))
    }

    /// Returns `true` if the memory in use is within `max`, not counting caches. Otherwise, the
    /// `NOEVICT` imports fail, unless memory is being freed.
    pub fn has_room_for_import(&mut self, max: u64) -> bool {
        self.publish_memory();
        self.eviction.has_seen_import = true;
        self.demote_for_import().unwrap_or_else(|| {
            // The writers of a cache fill it again at once, so it may never get down to `max`.
            let full = MemoryLimit::new(self.server.config.maxmemory.get(), false);
            let relief = self.evict_from_caches(MemoryLimit::new(max, false));
            if relief.is_some_and(|it| it.is_err()) && self.excess_after_compaction(full) > 0 {
                return false;
            }
            // An exhausted cache has only blessed and imported keys.
            let caches = if relief.is_some() { self.caches() } else { Vec::new() };
            let cache_bytes = caches.into_iter().map(|db| self.store().totals.memory(db));
            let limit = MemoryLimit::new(max + cache_bytes.sum::<u64>(), true);
            self.compact_if_needed(limit, true);
            matches!(self.check_memory_limit(limit, None), Ok(None))
                && self.server.memory_above(limit.bytes) == 0
        })
    }

    /// Takes a new census if the last one is stale. Fails if there are no keys to sample.
    pub(in crate::dispatch) fn refresh_census(&mut self, sampler: &mut Sampler) -> Relief {
        let scope = sampler.scope;
        sampler.census.refresh_locked(self.store(), scope);
        let age_ms_max = match sampler.census.total() {
            0 => u64::from(scope.db.is_none()),
            _ if scope.has_rules && sampler.may_skip(0) => LATCHED_CENSUS_MS,
            _ => CENSUS_MS,
        };
        if sampler.census_attempts == 0 || sampler.census_ms.abs_diff(self.now_ms) >= age_ms_max {
            let server = self.server.clone();
            sampler.census.refresh(&server.engine.store, scope, |shard| {
                let is_held = server.engine.store.shards.spin_lock(&mut self.held, shard);
                let counts = is_held.then(|| self.keyspace(0).count_eligible(shard, scope));
                self.release();
                counts
            });
            let attempts = sampler.census.total() / CENSUS_DIVISOR;
            sampler.census_attempts = attempts.clamp(1, CENSUS_ATTEMPTS_MAX);
            sampler.census_ms = self.now_ms;
        }
        if !sampler.may_skip(0) {
            return Err(Shortfall::Waiting);
        }
        if sampler.census.total() == 0 {
            return Err(Shortfall::Exhausted);
        }
        sampler.census_attempts -= 1;
        Ok(())
    }

    /// Adds `maxmemory-samples` keys to the eviction pool. Independent draws can repeat a key, so
    /// if there are no more keys than samples, this draws until it has seen them all.
    fn fill_pool(&mut self, sampler: &mut Sampler) -> Relief {
        let samples = self.server.config.maxmemory_samples.get() as u64;
        let samples = if sampler.scope.policy.is_random() { 1 } else { samples };
        let keys = sampler.census.total();
        if sampler.sampled_evictions > 0 && sampler.pool.has_at_least(1) {
            sampler.sampled_evictions -= 1;
            return Ok(());
        } else if keys > samples {
            let most = sampler.census.samples_per_shard().min(BATCH_EVICTIONS_MAX);
            let evictions = (BATCH_SAMPLES_MAX / samples as usize).clamp(1, most);
            self.sample_keys(sampler, evictions * samples as usize)?;
            sampler.sampled_evictions = evictions - 1;
            return Ok(());
        }
        sampler.pool.clear();
        for _ in 0..SAMPLE_ROUNDS_MAX {
            self.sample_keys(sampler, samples as usize)?;
            if sampler.pool.has_at_least(keys) {
                break;
            }
        }
        Ok(())
    }

    /// Samples `count` keys and offers them to the eviction pool.
    fn sample_keys(&mut self, sampler: &mut Sampler, count: usize) -> Relief {
        let (scope, per_shard) = (sampler.scope, sampler.census.samples_per_shard());
        let mut shards = SmallVec::<[usize; BATCH_SAMPLES_MAX]>::new();
        while shards.len() < count {
            let retry_shard = sampler.retry_shard.take();
            let shard =
                retry_shard.unwrap_or_else(|| sampler.census.sample_shard(&mut sampler.rng));
            if self.server.engine.store.shards.spin_lock(&mut self.held, shard) {
                shards.resize(count.min(shards.len() + per_shard), shard);
            } else if retry_shard.is_some() && sampler.census.in_shard(shard) > 0
                || !sampler.skip(shard)
            {
                sampler.retry_shard = Some(shard);
                self.release();
                return Err(Shortfall::Waiting);
            }
        }
        if !self.keyspace(0).sample_for_eviction(
            &shards,
            scope,
            &mut sampler.pool,
            &mut sampler.rng,
        ) {
            sampler.census_attempts = 0;
        }
        self.release();
        Ok(())
    }

    /// Evicts a candidate. Returns `false` if it is stale or was skipped.
    pub(in crate::dispatch) fn evict(
        &mut self,
        sampler: &mut Sampler,
        candidate: EvictionCandidate,
        free_sequence: FreeSequence,
    ) -> Result<bool, Shortfall> {
        let shard = self.store().shards.of_slot(candidate.slot);
        if !self.server.engine.store.shards.spin_lock(&mut self.held, shard) {
            if sampler.skip(shard) {
                return Ok(false);
            }
            sampler.pool.add(candidate);
            return Err(Shortfall::Waiting);
        }
        let ks = self.keyspace(0);
        let is_useful = !sampler.needs_records || ks.has_records(candidate);
        let (CandidateState::Evictable(bytes), true) =
            (ks.check_candidate(candidate, sampler.scope.policy), is_useful)
        else {
            self.release();
            return Ok(false);
        };
        // Evicting one large value may be enough, so only one worker at a time may do so.
        let is_large = bytes >= LARGE_BYTES;
        let frees = is_large.then(|| self.server.memory.accounting.frees.clone());
        let freeing = frees.as_ref().map(|frees| frees.try_start_exclusive(free_sequence));
        if matches!(freeing, Some(None)) {
            self.release();
            sampler.pool.add(candidate);
            return Err(Shortfall::Waiting);
        }
        let entry = self.keyspace(0).evict(candidate);
        self.commit();
        if let Some(entry) = entry {
            self.record_overflow(sampler.scope.db);
            if sampler.scope.has_rules {
                self.server
                    .databases
                    .get(candidate.db)
                    .evicted_keys
                    .fetch_add(1, Ordering::Relaxed);
            }
            let growth = (entry.size() + bytes) / READ_GROWTH_DIVISOR;
            self.store().compaction.count_read_growth(growth as u64);
            self.record_evicted_records(&entry, bytes);
            self.free_evicted(entry, is_large);
        }
        self.publish_memory();
        drop(freeing);
        Ok(true)
    }

    /// Frees an evicted entry. Small values are always freed inline, because eviction would have to
    /// wait for the lazy-free thread.
    fn free_evicted(&mut self, entry: Entry, is_large: bool) {
        if is_large && self.server.config.lazyfree_lazy_eviction.get() {
            return self.server.memory.lazy_free.free(entry, 1, true);
        }
        let start = entry.obj().map(|_| self.ticks());
        drop(entry);
        start.inspect(|start| self.record_latency("eviction-del", *start));
    }

    /// Reports an event that started at the tick `start` to the latency monitor.
    fn record_latency(&self, event: &'static str, start: u64) {
        let millis = self.micros(self.ticks().wrapping_sub(start)) / 1000;
        self.server.diagnostics.record_latency(&self.server.config, event, millis, self.now_ms);
    }
}

/// Returns the time budget of one eviction cycle: 500 µs at the default tenacity of 10, 15% more
/// for each level above it, and unlimited at 100.
pub(in crate::dispatch) fn budget_us(tenacity: i64) -> u64 {
    match tenacity {
        ..=10 => 50 * tenacity.max(0) as u64,
        11..100 => (500.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn budget_grows_with_tenacity() {
        let budgets: Vec<u64> = (0..=100).map(super::budget_us).collect();
        assert_eq!((budgets[0], budgets[10], budgets[100]), (0, 500, u64::MAX));
        assert!(budgets.is_sorted(), "{budgets:?}");
    }
}
