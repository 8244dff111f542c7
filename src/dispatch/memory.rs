//! Enforces `maxmemory`: evicts keys before commands run, and refuses or delays commands that need
//! more memory.
//!
//! Each worker that finds the limit exceeded evicts for as long as `maxmemory-eviction-tenacity`
//! allows. OOM is reported only if no key is eligible and no memory is being freed. If eviction
//! merely cannot proceed right now, writes wait. See `docs/internals/eviction.md`.

use smallvec::SmallVec;

use super::core::Core;
use super::script;
use crate::commands::{Command, Flags, Run};
use crate::config::MaxmemoryPolicy;
use crate::keyspace::{Candidate, Census, Entry, Pool, Verdict};
use crate::persistence::Obstacle;
use crate::protocol::Args;
use crate::session::Client;
use crate::shard::Release;
use crate::sys::lazy_free::{FreeMark, LARGE_BYTES};
use crate::sys::{RoomCheck, temporary};

/// Eviction attempts between two readings of the clock.
const LOOK_EVERY: usize = 16;

/// Attempts in a row that find no key, after which eviction is blocked: MIGRATE holds the keys.
const FRUITLESS_MAX: usize = 8;

/// While eviction is blocked, writes may exceed `maxmemory` by this fraction before they wait.
const SLACK_DIVISOR: u64 = 64;

/// Keys that are locked or held by a long command are skipped while they are at most this fraction
/// of the eligible keys. Skipping more would evict other keys in their place.
const SKIPPED_DIVISOR: u64 = 32;

/// A census serves for this fraction of its keys, for at most so many attempts, and for at most a
/// millisecond.
const CENSUS_DIVISOR: u64 = 32;
const CENSUS_ATTEMPTS_MAX: u64 = 256;

/// Keys are evicted only by an accounting that was corrected within this time: an untracked thread
/// may have freed memory since.
const CORRECTION_AGE_MS: u64 = 10;

/// A change of a worker's balance that may come from its buffers having grown.
const GROWTH_BYTES: u64 = 64 << 10;

/// A worker's view of the memory limit.
#[derive(Debug, Default)]
pub struct Ceiling {
    /// The limit is exceeded and no key can be evicted: commands that need memory are refused.
    pub is_out: bool,
    /// The limit is exceeded and the time for eviction ran out.
    pub is_behind: bool,
    /// The limit is exceeded and eviction waits for a lock, or for memory that is being freed.
    pub is_blocked: bool,
    /// Eviction is blocked and the slack is used up: commands that need memory wait.
    is_stalled: bool,
    has_parked_clients: bool,
    /// The worker's balance when the spare capacity of its buffers was last measured.
    measured_balance: i64,
    sampler: Option<Box<Sampler>>,
}

#[derive(Debug)]
struct Sampler {
    /// The policy that the other fields belong to.
    policy: MaxmemoryPolicy,
    pool: Pool,
    census: Census,
    census_ms: u64,
    /// The attempts that the census still serves for.
    census_attempts: u64,
    /// A shard that was drawn but locked. It is sampled next: drawing again would spare the keys
    /// of busy shards.
    awaited: Option<usize>,
    /// The keys of the locked shards that were skipped since this round of eviction began.
    skipped: u64,
    delays_long_commands: bool,
}

/// Why eviction stops although the limit is exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stop {
    NothingEligible,
    Blocked,
    TimeUp,
}

impl Ceiling {
    /// Whether commands that need memory are refused or delayed.
    #[inline]
    pub fn limits_writes(&self) -> bool {
        self.is_out || self.is_stalled
    }

    /// Whether commands that need memory have to wait.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Whether clients were parked for memory and may now try again. Returns `true` once.
    #[inline]
    pub fn take_resumable(&mut self) -> bool {
        !self.is_stalled && std::mem::take(&mut self.has_parked_clients)
    }

    #[inline]
    fn reset(&mut self) {
        (self.is_out, self.is_behind) = (false, false);
        (self.is_blocked, self.is_stalled) = (false, false);
    }
}

impl Sampler {
    fn new(policy: MaxmemoryPolicy) -> Box<Self> {
        Box::new(Self {
            policy,
            pool: Pool::default(),
            census: Census::default(),
            census_ms: 0,
            census_attempts: 0,
            awaited: None,
            skipped: 0,
            delays_long_commands: false,
        })
    }

    /// Whether eviction may go on without `keys` more of the eligible keys.
    fn may_skip(&self, keys: u64) -> bool {
        (self.skipped + self.census.held() + keys) * SKIPPED_DIVISOR <= self.census.total()
    }

    /// Skips a locked shard, if it has few enough keys.
    fn skip(&mut self, shard: usize) -> bool {
        let keys = self.census.of_shard(shard);
        let may_skip = self.may_skip(keys);
        self.skipped += if may_skip { keys } else { 0 };
        may_skip
    }
}

/// Whether a command, or the transaction that it executes, may need more memory.
pub(super) fn may_allocate(
    core: &Core,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) -> bool {
    let allocates = |command: &Command, args: &Args<'_>| {
        let flags = script::flags_of(&core.server, command, args);
        // A script that declares no flags may call any command.
        let is_script = matches!(command.spec.run, Run::Script { .. });
        flags.has(Flags::DENYOOM) || is_script && flags.has(Flags::MAY_REPLICATE)
    };
    let mut queue = client.multi.iter().flat_map(|multi| &multi.queue);
    allocates(command, args)
        || matches!(command.spec.run, Run::Exec)
            && queue.any(|queued| allocates(queued.command, &queued.args.view()))
}

impl Core {
    /// Evicts keys if `maxmemory` is exceeded. No shard may be held.
    #[inline]
    pub fn make_room(&mut self) {
        match self.server.config.maxmemory.get() {
            0 => self.ceiling.reset(),
            max => self.keep_below(max),
        }
    }

    /// The same for commands that no client sent. Returns whether those that need memory fail.
    pub fn lacks_memory(&mut self) -> bool {
        self.forget_census();
        self.make_room();
        self.ceiling.is_out
    }

    /// Decides on a command that needs memory while [`Ceiling::limits_writes`]. Returns whether
    /// the client has to be parked.
    #[cold]
    pub(super) fn must_wait_for_memory(&mut self) -> bool {
        if self.ceiling.is_out {
            // A key may have become eligible since the census.
            self.lacks_memory();
        }
        self.ceiling.has_parked_clients |= self.ceiling.is_stalled;
        self.ceiling.is_stalled
    }

    /// Publishes this worker's memory balance. Only between commands.
    #[inline]
    pub fn publish_memory(&mut self) {
        if temporary::counted_balance().abs_diff(self.ceiling.measured_balance) > GROWTH_BYTES {
            self.check_room(&mut RoomCheck::new(false));
            self.ceiling.measured_balance = temporary::counted_balance();
        }
        self.server.accounting.share(self.id).publish();
    }

    fn keep_below(&mut self, max: u64) {
        let server = self.server.clone();
        if server.replication.is_replica() && server.config.replica_ignore_maxmemory.get() {
            // The primary decides which keys are evicted.
            return self.ceiling.reset();
        }
        // While a file is loaded, its next commands may change any key.
        if server.pause.until(self.now_ms).is_some()
            || server.persistence.refuses(Obstacle::Loading)
        {
            let is_out = self.ceiling.is_out;
            self.ceiling.reset();
            self.ceiling.is_out = is_out;
            return;
        }
        if self.is_nested() || !self.is_entered() {
            return;
        }
        self.publish_memory();
        self.ceiling.reset();
        let stop = if server.memory_above(max) == 0 { None } else { self.evict_some(max).err() };
        self.ceiling.is_out = stop == Some(Stop::NothingEligible);
        self.ceiling.is_behind = stop == Some(Stop::TimeUp);
        self.ceiling.is_blocked = stop == Some(Stop::Blocked);
        if self.ceiling.is_blocked {
            // The lazy-free thread publishes only when it has freed a whole value or database.
            let freed = server.accounting.share(server.cores()).freed_since_published();
            let slack = if self.policy().is_some() { max / SLACK_DIVISOR } else { 0 };
            self.ceiling.is_stalled = server.memory_above(max) > freed + slack;
        }
        server.overrun.note(stop.is_some(), self.now_ms);
    }

    /// The policy by which keys may be evicted now.
    fn policy(&self) -> Option<MaxmemoryPolicy> {
        let config = &self.server.config;
        let policy = config.maxmemory_policy.get();
        (policy != MaxmemoryPolicy::NoEviction && !config.import_mode.get()).then_some(policy)
    }

    fn forget_census(&mut self) {
        self.ceiling.sampler.iter_mut().for_each(|sampler| sampler.census_attempts = 0);
    }

    /// Evicts until the memory in use is within `max`.
    fn evict_some(&mut self, max: u64) -> Result<(), Stop> {
        let Some(policy) = self.policy() else {
            return self.check_limit(max)?.map_or(Ok(()), |_| Err(Stop::NothingEligible));
        };
        let sampler = self.ceiling.sampler.take().filter(|sampler| sampler.policy == policy);
        let mut sampler = sampler.unwrap_or_else(|| Sampler::new(policy));
        sampler.skipped = 0;
        let begin = self.ticks();
        let result = self.evict_with(&mut sampler, max, begin);
        self.ceiling.sampler = Some(sampler);
        self.note_latency("eviction-cycle", begin);
        result
    }

    fn evict_with(&mut self, sampler: &mut Sampler, max: u64, begin: u64) -> Result<(), Stop> {
        let budget_us = budget_us(self.server.config.maxmemory_eviction_tenacity.get());
        let (mut attempts, mut fruitless) = (0, 0);
        while let Some(mark) = self.check_limit(max)? {
            attempts += 1;
            if attempts % LOOK_EVERY == 0
                && self.micros(self.ticks().wrapping_sub(begin)) > budget_us
            {
                return Err(Stop::TimeUp);
            }
            self.refresh_census(sampler)?;
            self.sample(sampler)?;
            fruitless += 1;
            while let Some(candidate) = sampler.pool.take() {
                if self.evict(sampler, candidate, mark)? {
                    fruitless = 0;
                    break;
                }
            }
            if fruitless == FRUITLESS_MAX {
                return Err(Stop::Blocked);
            }
        }
        Ok(())
    }

    /// Returns a mark if the limit is exceeded by memory that is not being freed.
    fn check_limit(&self, max: u64) -> Result<Option<FreeMark>, Stop> {
        let (server, accounting) = (&self.server, &self.server.accounting);
        let mark = accounting.frees.mark();
        if server.memory_above(max) == 0 {
            return Ok(None);
        }
        accounting.correct_if_older(CORRECTION_AGE_MS);
        if server.memory_above(max) == 0 {
            return Ok(None);
        }
        // The keys of slots that this primary has lost are about to be dropped.
        let drops_slots = server.store.leftovers.is_any() && !server.replication.is_replica();
        if drops_slots || accounting.frees.is_any_since(mark) {
            return Err(Stop::Blocked);
        }
        Ok(Some(mark))
    }

    /// Makes sure that the census is recent and has keys to draw.
    fn refresh_census(&mut self, sampler: &mut Sampler) -> Result<(), Stop> {
        let server = self.server.clone();
        if sampler.census_attempts == 0 || sampler.census_ms != self.now_ms {
            let volatile = sampler.policy.is_volatile();
            sampler.census.take(&server.store, volatile, |shard| {
                // The keys of a locked shard count as eligible until that can be checked.
                let is_held = server.store.shards.try_lock(&mut self.held, shard);
                let keys = is_held.then(|| self.keyspace(0).importing_keys(shard, volatile));
                self.release();
                keys.unwrap_or(0)
            });
            let attempts = sampler.census.total() / CENSUS_DIVISOR;
            sampler.census_attempts = attempts.clamp(1, CENSUS_ATTEMPTS_MAX);
            sampler.census_ms = self.now_ms;
        }
        let leaving = &server.store.leaving;
        if !sampler.may_skip(0) {
            if self.ceiling.has_parked_clients {
                // Keeps a series of long commands from starving the parked clients.
                leaving.line.note_refusal(self.now_ms);
                sampler.delays_long_commands = true;
            }
            return Err(Stop::Blocked);
        }
        if std::mem::take(&mut sampler.delays_long_commands) && leaving.line.note_closed() {
            server.tell(Release::ALL);
        }
        if sampler.census.total() == 0 {
            return Err(Stop::NothingEligible);
        }
        sampler.census_attempts -= 1;
        Ok(())
    }

    /// Offers `maxmemory-samples` independently drawn keys to the pool.
    fn sample(&mut self, sampler: &mut Sampler) -> Result<(), Stop> {
        let server = self.server.clone();
        let policy = sampler.policy;
        let wanted = if policy.is_random() { 1 } else { server.config.maxmemory_samples.get() };
        let mut rng = rand::rng();
        let mut shards = SmallVec::<[usize; 8]>::new();
        while shards.len() < wanted as usize {
            let awaited = sampler.awaited.take();
            let shard = awaited.unwrap_or_else(|| sampler.census.draw(&mut rng));
            if server.store.shards.spin_lock(&mut self.held, shard) {
                shards.push(shard);
            } else if awaited.is_some() && sampler.census.of_shard(shard) > 0
                || !sampler.skip(shard)
            {
                sampler.awaited = Some(shard);
                self.release();
                return Err(Stop::Blocked);
            }
        }
        if !self.keyspace(0).sample_for_eviction(&shards, policy, &mut sampler.pool) {
            sampler.census_attempts = 0;
        }
        self.release();
        Ok(())
    }

    /// Evicts a candidate. Returns `false` if it is stale or was skipped.
    fn evict(
        &mut self,
        sampler: &mut Sampler,
        candidate: Candidate,
        mark: FreeMark,
    ) -> Result<bool, Stop> {
        let server = self.server.clone();
        let shard = server.store.shards.of_slot(candidate.slot);
        if !server.store.shards.spin_lock(&mut self.held, shard) {
            if sampler.skip(shard) {
                return Ok(false);
            }
            sampler.pool.add(candidate);
            return Err(Stop::Blocked);
        }
        let Verdict::Evictable(bytes) = self.keyspace(0).review(candidate, sampler.policy) else {
            self.release();
            return Ok(false);
        };
        // One large value may be enough, so only one worker at a time evicts one.
        let is_large = bytes >= LARGE_BYTES;
        let freeing = is_large.then(|| server.accounting.frees.begin_first(mark));
        if matches!(freeing, Some(None)) {
            self.release();
            sampler.pool.add(candidate);
            return Err(Stop::Blocked);
        }
        let entry = self.keyspace(0).evict(candidate);
        self.commit();
        if let Some(entry) = entry {
            self.free_evicted(entry, is_large);
        }
        self.publish_memory();
        drop(freeing);
        Ok(true)
    }

    /// Small values are always freed at once, since eviction waits for the lazy-free thread.
    fn free_evicted(&mut self, entry: Entry, is_large: bool) {
        if is_large && self.server.config.lazyfree_lazy_eviction.get() {
            return self.server.lazy_free.free(entry, 1, true);
        }
        let begin = self.ticks();
        drop(entry);
        self.note_latency("eviction-del", begin);
    }

    /// Reports an event that began at the tick `begin` to LATENCY.
    fn note_latency(&self, event: &'static str, begin: u64) {
        let millis = self.micros(self.ticks().wrapping_sub(begin)) / 1000;
        self.server.journal.note_delay(&self.server.config, event, millis, self.now_ms);
    }
}

/// How long evicting may take at once, in microseconds: half a millisecond at the usual tenacity of
/// 10, more by 15 % for each step above, without end at 100.
fn budget_us(tenacity: i64) -> u64 {
    match tenacity {
        ..=10 => 50 * tenacity.max(0) as u64,
        11..100 => (500.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn more_tenacity_is_more_time() {
        let budgets: Vec<u64> = (0..=100).map(super::budget_us).collect();
        assert_eq!((budgets[0], budgets[10], budgets[100]), (0, 500, u64::MAX));
        assert!(budgets.is_sorted(), "{budgets:?}");
    }
}
