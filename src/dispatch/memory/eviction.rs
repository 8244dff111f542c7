//! The steps that evict keys. Each run evicts the best of the sampled keys, in a batch.
//!
//! See `docs/internals/eviction.md`.

use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use smallvec::SmallVec;
use tsubame_base::sys::lazy_free::{FreeGuard, FreeSequence, LARGE_BYTES, PendingFrees};
use tsubame_base::sys::size_class;
use tsubame_storage::keyspace::{
    CandidateState, DbFilter, EVICTION_BATCH_MAX, Entry, EvictableCounts, EvictionCandidate,
    EvictionPool, EvictionScope,
};

use super::cycle::{ATTEMPTS_MAX, Cycle};
use super::server::UNCHECKED_BYTES;
use crate::dispatch::executor::Executor;
use crate::dispatch::{BackgroundWriter, ticks_per_second};
use crate::memory_policy::{
    RECHECK_MS, Relief, Shortfall, eviction_bytes, large_part, reserve, slack,
};
use crate::server::Server;

/// The samples for several evictions come from at most this many shards, and at most as many from each.
const BATCH_SHARDS: usize = 16;

/// A worker keeps its sampler only if the memory limit has this much for each worker.
const OWN_SAMPLER_BYTES_MIN: u64 = 1 << 20;

/// The samplers that no worker has. Workers that evict rarely share them, because each takes 8 KB.
#[allow(clippy::vec_box, reason = "a sampler is moved in and out for each cycle")]
static IDLE_SAMPLERS: Mutex<Vec<Box<Sampler>>> = Mutex::new(Vec::new());

#[derive(Debug)]
pub(in crate::dispatch) struct Sampler {
    /// What the other fields belong to.
    scope: EvictionScope,
    pool: EvictionPool,
    /// The evictions whose samples have been offered to the pool already.
    sampled_evictions: usize,
    rng: SmallRng,
    /// The *census*: a cached count of the evictable keys in each shard, which weights the sampling.
    pub(in crate::dispatch) census: EvictableCounts,
    census_ms: u64,
    /// The number of evictions or empty attempts for which the census remains valid.
    census_attempts: u64,
    /// A shard that was drawn but was busy. It is sampled next, because drawing again would bias
    /// eviction against idle shards.
    retry_shard: Option<usize>,
    /// Number of keys in the busy shards that this eviction cycle has skipped.
    skipped: u64,
    /// The consecutive attempts in this cycle that have evicted nothing.
    pub(in crate::dispatch) empty_attempts: usize,
    /// The tick at which this cycle has taken the sampler.
    taken_at: u64,
    /// This eviction cycle frees space on the device of tiered storage.
    pub(in crate::dispatch) needs_records: bool,
}

/// The keys that one run has removed.
struct Evicted<'a> {
    frees: &'a PendingFrees,
    /// Each with the estimated size of its value outside the entry.
    entries: SmallVec<[(Entry, usize); EVICTION_BATCH_MAX]>,
    bytes: u64,
    /// Makes other workers wait until a large value has been freed.
    freeing: Option<FreeGuard<'a>>,
}

impl<'a> Evicted<'a> {
    fn new(server: &'a Server) -> Self {
        let frees = &server.memory.accounting.frees;
        Self { frees, entries: SmallVec::new(), bytes: 0, freeing: None }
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
            empty_attempts: 0,
            taken_at: 0,
            needs_records: false,
        })
    }

    /// Returns how many samples come from one shard. Keys with a common hash tag may have a similar
    /// age, so a batch needs many shards.
    fn run_len(&self) -> usize {
        self.census.samples_per_shard().min(BATCH_SHARDS)
    }

    /// Returns `true` if eviction may skip another `keys` eligible keys, which are locked or in a busy
    /// shard. They must be negligible, because other keys are evicted in their place.
    fn may_skip(&self, keys: u64) -> bool {
        self.skipped + self.census.locked() + keys <= slack(self.census.total())
    }

    /// Skips a busy shard if it has few enough keys. Returns `false` otherwise.
    fn skip(&mut self, shard: usize) -> bool {
        let keys = self.census.in_shard(shard);
        let may_skip = self.may_skip(keys);
        self.skipped += if may_skip { keys } else { 0 };
        may_skip
    }
}

impl Executor {
    /// Tries to evict some keys of `dbs`.
    pub(super) fn evict_step(&mut self, cycle: &mut Cycle<'_>, dbs: DbFilter) -> Relief {
        let (free_sequence, hard, tier) = (cycle.free_sequence, cycle.limit.hard, cycle.usage.tier);
        let scope = EvictionScope::new(self.store(), dbs);
        if self.waits_for_device() {
            return Err(Shortfall::Waiting);
        } else if dbs == DbFilter::WithoutQuota && scope.eligible_dbs(self.store()).next().is_none()
        {
            return Err(Shortfall::Exhausted);
        }
        // Other workers may be evicting for the same bytes.
        let bytes = eviction_bytes(cycle.limit, &cycle.usage).min(UNCHECKED_BYTES);
        let sampler = self.take_sampler(cycle, scope);
        sampler.needs_records = false;
        self.refresh_census(sampler)?;
        if let Some((tier, hard)) = tier.zip(hard)
            && self.evict_immovable(sampler, hard + tier.buffers, free_sequence)?
        {
            return Ok(());
        }
        self.evict_sampled(sampler, bytes, free_sequence)?;
        // Attempts keep failing if the remaining keys are locked.
        if sampler.empty_attempts < ATTEMPTS_MAX { Ok(()) } else { Err(Shortfall::Waiting) }
    }

    /// Tries to evict some keys of the largest cache.
    pub(super) fn evict_from_caches(&mut self, cycle: &mut Cycle<'_>) -> Relief {
        let mut caches = self.caches();
        caches.sort_by_cached_key(|db| self.store().totals.memory(*db));
        while let Some(db) = caches.pop() {
            if !self.may_write(BackgroundWriter::Eviction) {
                return Err(Shortfall::Waiting);
            }
            // An exhausted cache has only blessed and imported keys.
            match self.evict_step(cycle, DbFilter::Only(db)) {
                Err(Shortfall::Exhausted) => {}
                relief => return relief,
            }
        }
        Err(Shortfall::Exhausted)
    }

    /// Returns the databases with `evict all` that can give way to a slot import.
    pub(super) fn caches(&self) -> Vec<u16> {
        let (store, limits) = (self.store(), &self.server.config.database_limits);
        let mut caches = Vec::from_iter(limits.all().range(..store.databases()).map(|it| *it.0));
        // With tiered storage, most of these keys take almost no memory.
        caches.retain(|db| limits.is_cache(*db) && self.may_evict_from(*db) && !store.is_tiered());
        caches
    }

    /// Returns the sampler of a cycle, after exchanging it if it has another scope.
    pub(in crate::dispatch) fn take_sampler<'c>(
        &mut self,
        cycle: &'c mut Cycle<'_>,
        scope: EvictionScope,
    ) -> &'c mut Sampler {
        if cycle.sampler.as_ref().is_some_and(|it| it.scope != scope) {
            self.return_sampler(cycle);
        }
        cycle.sampler.get_or_insert_with(|| {
            let own = self.worker.eviction.sampler.take_if(|it| it.scope.dbs == scope.dbs);
            let sampler = own.or_else(|| {
                let idle = &mut *IDLE_SAMPLERS.lock();
                idle.iter().rposition(|it| it.scope.dbs == scope.dbs).map(|at| idle.swap_remove(at))
            });
            let sampler = sampler.filter(|sampler| sampler.scope == scope);
            let mut sampler = sampler.unwrap_or_else(|| Sampler::new(scope));
            if self.worker.eviction.needs_census {
                sampler.census_attempts = 0;
            }
            (sampler.skipped, sampler.empty_attempts, sampler.taken_at) = (0, 0, self.ticks());
            sampler
        })
    }

    pub(super) fn return_sampler(&mut self, cycle: &mut Cycle<'_>) {
        let Some(sampler) = cycle.sampler.take() else { return };
        self.record_latency("eviction-cycle", sampler.taken_at);
        self.share_sampler();
        self.worker.eviction.sampler = Some(sampler);
        let bytes_each = self.store().compaction.memory_limit() / self.server.worker_count() as u64;
        if bytes_each < OWN_SAMPLER_BYTES_MIN {
            self.share_sampler();
        }
    }

    /// Leaves this worker's sampler, if it has one, to the others.
    #[inline]
    pub(super) fn share_sampler(&mut self) {
        if self.worker.eviction.sampler.is_some() {
            IDLE_SAMPLERS.lock().extend(self.worker.eviction.sampler.take());
        }
    }

    /// Samples keys and evicts the best candidate, if there is one. Evicts further ones of the same
    /// batch until they add up to `bytes`.
    pub(in crate::dispatch) fn evict_sampled(
        &mut self,
        sampler: &mut Sampler,
        bytes: u64,
        free_sequence: FreeSequence,
    ) -> Relief {
        self.fill_pool(sampler)?;
        sampler.empty_attempts += 1;
        let server = self.server.clone();
        let (mut evicted, mut result) = (Evicted::new(&server), Ok(()));
        while let Some(candidate) = sampler.pool.pop() {
            match self.remove_candidate(sampler, candidate, free_sequence, &mut evicted) {
                Ok(false) => continue,
                Ok(true) => sampler.sampled_evictions -= 1,
                Err(shortfall) => result = Err(shortfall),
            }
            if result.is_err() || sampler.sampled_evictions == 0 || evicted.bytes >= bytes {
                break;
            }
        }
        if !evicted.entries.is_empty() {
            let further = evicted.entries.len() as u64 - 1;
            sampler.census_attempts = sampler.census_attempts.saturating_sub(further);
            (sampler.empty_attempts, result) = (0, Ok(()));
        }
        self.finish_eviction(sampler, evicted);
        result
    }

    /// Takes a new census if the last one is stale. Fails if there are no keys to sample.
    pub(in crate::dispatch) fn refresh_census(&mut self, sampler: &mut Sampler) -> Relief {
        let scope = sampler.scope;
        sampler.census.refresh_locked(self.store(), scope);
        let age_ms_max = match sampler.census.total() {
            0 => u64::from(scope.dbs == DbFilter::All),
            // Such a census latches the shards, so it is taken less often.
            _ if scope.has_rules && sampler.may_skip(0) => 1000 / ticks_per_second(&self.server),
            _ => RECHECK_MS,
        };
        if sampler.census_attempts == 0 || sampler.census_ms.abs_diff(self.now_ms) >= age_ms_max {
            let server = self.server.clone();
            sampler.census.refresh(&server.engine.store, scope, |shard| {
                let is_held = server.engine.store.shards.spin_lock(&mut self.held, shard);
                let counts = is_held.then(|| self.keyspace(0).count_eligible(shard, scope));
                self.release();
                counts
            });
            sampler.census_attempts = reserve(sampler.census.total()).max(1);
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

    /// Offers the pool `maxmemory-samples` keys for each eviction of the next batch, if the last batch
    /// has ended. Independent draws can repeat a key, so if there are no more keys than samples,
    /// this draws until it has seen them all.
    fn fill_pool(&mut self, sampler: &mut Sampler) -> Relief {
        let samples = self.server.config.maxmemory_samples.get() as u64;
        let samples = if sampler.scope.policy.is_random() { 1 } else { samples };
        let keys = sampler.census.total();
        if sampler.sampled_evictions > 0 && sampler.pool.has_at_least(1) {
            return Ok(());
        } else if keys > samples {
            // A batch is so small a part of the keys that few are drawn twice.
            let most = slack(keys).min((BATCH_SHARDS * sampler.run_len()) as u64);
            let evictions = (most / samples).clamp(1, EVICTION_BATCH_MAX as u64);
            self.sample_keys(sampler, (evictions * samples) as usize)?;
            // If few samples have records, they are enough to choose only one key.
            let is_sparse =
                sampler.needs_records && !sampler.pool.has_at_least(evictions * samples);
            sampler.sampled_evictions = if is_sparse { 1 } else { evictions as usize };
            return Ok(());
        }
        sampler.pool.clear();
        // Some keys may have been deleted since the census.
        for _ in 0..ATTEMPTS_MAX {
            self.sample_keys(sampler, samples as usize)?;
            if sampler.pool.has_at_least(keys) {
                break;
            }
        }
        sampler.sampled_evictions = 1;
        Ok(())
    }

    /// Samples `count` keys and offers them to the eviction pool. Keeps their latches unless it
    /// fails.
    fn sample_keys(&mut self, sampler: &mut Sampler, mut count: usize) -> Relief {
        let (scope, per_shard) = (sampler.scope, sampler.run_len());
        let mut shards = SmallVec::<[(usize, usize); BATCH_SHARDS]>::new();
        // The cache misses for these shards overlap.
        let mut drawn = SmallVec::<[usize; BATCH_SHARDS]>::new();
        drawn.resize_with(count.div_ceil(per_shard), || {
            sampler.census.sample_shard(&mut sampler.rng)
        });
        drawn.iter().for_each(|shard| self.store().prefetch_shard(*shard));
        while count > 0 {
            let retry_shard = sampler.retry_shard.take();
            let shard = retry_shard.or_else(|| drawn.pop());
            let shard = shard.unwrap_or_else(|| sampler.census.sample_shard(&mut sampler.rng));
            if self.server.engine.store.shards.spin_lock(&mut self.held, shard) {
                shards.push((shard, count.min(per_shard)));
                count = count.saturating_sub(per_shard);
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
            sampler.needs_records,
            &mut sampler.pool,
            &mut sampler.rng,
        ) {
            sampler.census_attempts = 0;
        }
        Ok(())
    }

    /// Evicts a candidate. Returns `false` if it is stale or was skipped.
    pub(in crate::dispatch) fn evict(
        &mut self,
        sampler: &mut Sampler,
        candidate: EvictionCandidate,
        free_sequence: FreeSequence,
    ) -> Result<bool, Shortfall> {
        let server = self.server.clone();
        let mut evicted = Evicted::new(&server);
        let result = self.remove_candidate(sampler, candidate, free_sequence, &mut evicted);
        self.finish_eviction(sampler, evicted);
        result
    }

    /// Adds the key of a candidate to a batch, and keeps its latch. Returns `false` if it is stale or
    /// was skipped.
    fn remove_candidate(
        &mut self,
        sampler: &mut Sampler,
        candidate: EvictionCandidate,
        free_sequence: FreeSequence,
        evicted: &mut Evicted<'_>,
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
            return Ok(false);
        };
        // Evicting one large value may be enough, so only one worker at a time may do so.
        if bytes >= LARGE_BYTES {
            evicted.freeing = evicted.frees.try_start_exclusive(free_sequence);
            if evicted.freeing.is_none() {
                sampler.pool.add(candidate);
                return Err(Shortfall::Waiting);
            }
        }
        let Some(entry) = self.keyspace(0).evict(candidate) else { return Ok(false) };
        if sampler.scope.has_rules {
            self.server.databases.get(candidate.db).evicted_keys.fetch_add(1, Ordering::Relaxed);
        }
        evicted.bytes += (size_class(entry.size()) + bytes) as u64;
        evicted.entries.push((entry, bytes));
        Ok(true)
    }

    /// Commits a batch, which releases its latches, and frees its entries.
    fn finish_eviction(&mut self, sampler: &Sampler, mut evicted: Evicted<'_>) {
        if evicted.entries.is_empty() {
            return self.release();
        }
        self.commit();
        let (store, feedback) = (&self.server.engine.store, &mut self.effects.eviction_feedback);
        store.admission.learn(feedback, sampler.census.total(), || store.key_count());
        let db = if let DbFilter::Only(db) = sampler.scope.dbs { Some(db) } else { None };
        self.limit_state(db).record_eviction(self.now_ms);
        // Each eviction also makes some room for the values that reads expand.
        self.store().compaction.count_read_growth(large_part(evicted.bytes));
        for (entry, bytes) in evicted.entries.drain(..) {
            self.record_evicted_records(&entry, bytes);
            self.free_evicted(entry, bytes >= LARGE_BYTES);
        }
        self.publish_memory();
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
