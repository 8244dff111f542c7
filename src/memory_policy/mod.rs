//! Decides how memory is released, for every limit: `maxmemory`, the cgroup, quotas and imports.
//!
//! [`next_step`] and [`pressure`] are pure functions. They know no clock, thread or key.
//! `dispatch/memory/` measures the usage and executes the steps. All sizes are in bytes. See
//! `docs/internals/memory-policy.md`.

mod pressure;
#[cfg(test)]
mod tests;
mod tier;
mod write_only;

pub use pressure::{MemoryPressure, pressure};
pub use tier::{TierUsage, demotion_limit_bytes, demotion_target_bytes, memory_budget};
pub use write_only::{CacheCounts, WriteOnlyDetector, write_only_allowance};

/// The policy and its steps share three fractions: [`slack`], [`reserve`] and [`large_part`].
const SLACK_DIVISOR: u64 = 64;
const RESERVE_DIVISOR: u64 = 8;
const LARGE_PART_DIVISOR: u64 = 4;

/// Fewer pending bytes are never worth a sweep.
const PENDING_BYTES_MIN: u64 = 256 << 10;

/// The fewest bytes that are a fair sample of the data, for example to train a dictionary.
pub const SAMPLE_BYTES: u64 = 1 << 20;

/// A measurement is out of date after this time, and a step that had to wait is tried again.
pub const RECHECK_MS: u64 = 5;

/// Each free byte allows this many more pending bytes. That spreads compaction over the writes that
/// fill a server, and leaves fewer sparse pages behind.
const PENDING_PER_FREE_BYTE: u64 = 3;

/// For this time after an eviction, a cache *overflows*: it would not fit even if it were compact.
pub const OVERFLOW_MS: u64 = 10_000;

/// Unsent replies may always take this much.
pub const REPLY_BYTES_MIN: u64 = 32 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// Compaction and demotion aim to stay within this.
    pub soft: u64,
    /// Above this, data is given up or writes are refused. It is not below `soft`.
    pub hard: Option<u64>,
    pub evicts: Evicts,
}

/// The keys that a hard limit may evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evicts {
    Nothing,
    /// Those of databases with `evict all`.
    Caches,
    Any,
}

/// The state of the server, or of the database whose quota is checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Without temporary memory.
    pub used: u64,
    /// An upper bound for the size of the values that compaction has not tried.
    pub pending: u64,
    /// About the pending bytes that commands have recently decompressed, in any database.
    pub decompressed: u64,
    /// Compression would first add a dictionary to `used`.
    pub needs_dictionary: bool,
    /// A key has been evicted within [`OVERFLOW_MS`].
    pub is_overflowing: bool,
    /// The bytes that may stay pending because they will be evicted unread. See
    /// [`write_only_allowance`].
    pub write_only_allowance: u64,
    /// The last search for expired keys and acknowledged feed entries is not recent.
    pub may_have_garbage: bool,
    /// The streams of change feeds may be in this memory.
    pub has_feeds: bool,
    pub has_quotas: bool,
    pub is_importing: bool,
    pub tier: Option<TierUsage>,
}

/// The ways to release memory, in the order in which they are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Trims the feed entries that all consumer groups have acknowledged.
    TrimAcknowledged,
    Expire,
    /// Compacts the values that are idle, or have not been used since they were created.
    CompactIdle,
    /// Also compacts values that are in use, starting with the least recently used.
    CompactHot,
    /// Moves values to tiered storage.
    Demote,
    /// Keeps the device of tiered storage at its fill level.
    EvictFromDevice,
    /// Makes room for a slot import.
    EvictFromCaches,
    /// Trims feeds to their shares, and queues a `gap` for the consumers.
    TrimUnread,
    EvictAboveQuotas,
    EvictWithoutQuota,
    Evict,
    Refuse,
}

/// The result of running a step once. After `Ok`, it can be run again.
pub type Relief = Result<(), Shortfall>;

/// Why a step cannot be run again in this cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortfall {
    OutOfTime,
    /// It needs a lock, a dictionary or a device, or memory is being freed elsewhere.
    Waiting,
    /// It has nothing more to release.
    Exhausted,
}

/// The steps that have ended in the current *cycle*: one run of the loop that executes them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress([Option<Shortfall>; Step::Refuse as usize + 1]);

/// Returns the step to run next, or `None` if the cycle is over.
#[inline]
pub fn next_step(limit: Limit, usage: &Usage, progress: &Progress) -> Option<Step> {
    let is_open = |step| progress.get(step).is_none();
    if let Some(tier) = usage.tier {
        if tier.needs_demotion(limit.soft, usage.used) && is_open(Step::Demote) {
            return Some(Step::Demote);
        } else if tier.is_sufficient(limit.soft, usage.used) {
            let evicts = tier.exceeds_fill_level && limit.hard.is_some();
            return Some(Step::EvictFromDevice).filter(|step| evicts && is_open(*step));
        }
    }
    if usage.used <= high_water(limit.soft) {
        // Making room for decompressed values would only compress those that are used next.
        let excused = (1 + PENDING_PER_FREE_BYTE) * usage.decompressed;
        let has_debt = is_open(Step::CompactIdle) && debt(limit, usage) > excused;
        return has_debt.then_some(Step::CompactIdle);
    }
    next_step_when_full(limit, usage, progress)
}

fn next_step_when_full(limit: Limit, usage: &Usage, progress: &Progress) -> Option<Step> {
    let hard = limit.hard.unwrap_or(u64::MAX);
    let is_full = usage.used > high_water(hard);
    // Everything that loses nothing must be done before the first eviction, and before a refusal.
    let may_evict = limit.evicts == Evicts::Any && !progress.is_exhausted(Step::Evict);
    let is_strict = is_full && !(usage.is_overflowing && may_evict);
    let evicts_caches = usage.is_importing || limit.evicts == Evicts::Caches;
    let (is_over, evicts) = (excess(limit, usage, is_strict) > 0, limit.evicts == Evicts::Any);
    let has_garbage = is_full && usage.may_have_garbage;
    let steps = [
        (Step::TrimAcknowledged, usage.has_feeds && (has_garbage || is_strict && is_over)),
        (Step::Expire, has_garbage),
        (Step::CompactHot, compactable(limit.soft, usage, is_strict) > 0),
        (Step::EvictFromCaches, is_over && evicts_caches && limit.evicts != Evicts::Nothing),
        (Step::TrimUnread, is_over && usage.has_feeds),
        (Step::EvictAboveQuotas, is_over && evicts && usage.has_quotas),
        (Step::EvictWithoutQuota, is_over && evicts && usage.has_quotas),
        (Step::Evict, is_over && evicts),
        (Step::Refuse, is_over),
    ];
    for (step, is_needed) in steps {
        match progress.get(step) {
            None if is_needed => return Some(step),
            // `excess` already leaves out what compaction could still free.
            Some(Shortfall::OutOfTime | Shortfall::Waiting) if step != Step::CompactHot => break,
            _ => {}
        }
    }
    None
}

/// Returns how much the steps that trim feeds should release.
pub fn shortage(limit: Limit, usage: &Usage) -> u64 {
    usage.used.saturating_sub(high_water(limit.hard.unwrap_or(u64::MAX)))
}

/// Returns how much an eviction should release. A cache that overflows also makes room for its next
/// writes, so that it evicts in batches.
pub fn eviction_bytes(limit: Limit, usage: &Usage) -> u64 {
    let works_ahead = usage.is_overflowing && usage.tier.is_none();
    let ahead = if works_ahead { reserve(slack(limit.soft)) } else { 0 };
    excess(limit, usage, !usage.is_overflowing).max(ahead)
}

/// Returns `true` if a limit cannot be met by compaction, and may evict nothing.
pub fn is_exhausted(limit: Limit, usage: &Usage) -> bool {
    limit.evicts == Evicts::Nothing && excess(limit, usage, true) > 0
}

/// Returns `false` if a soft limit needs no step at any usage with this many pending bytes.
#[inline]
pub fn may_need_compaction(soft: u64, pending: u64) -> bool {
    pending > reserve(soft)
}

/// Returns the usage up to which a limit has room: for hot values to be expanded, and for writes to
/// continue while compaction waits.
pub fn usable_bytes(limit: u64) -> u64 {
    limit - reserve(limit)
}

/// Returns the soft limit for the replay of an AOF that has `used` bytes so far, on a server without
/// a limit. Only half of its reserve may then be pending.
pub fn replay_limit(used: u64) -> u64 {
    (used + reserve(used) / 2).max(32 * SAMPLE_BYTES)
}

/// Returns the memory that the unsent replies of all clients may take, on a server with this much.
pub fn reply_budget(limit: u64) -> u64 {
    large_part(limit).max(REPLY_BYTES_MIN)
}

/// Returns the part of a quantity that is negligible. Hot values are compacted within the slack of a
/// limit, and writes may get that far ahead of an unfinished step.
#[inline]
pub fn slack(total: u64) -> u64 {
    total / SLACK_DIVISOR
}

/// Returns the part of a quantity that is substantial. The reserve of a limit may stay pending, and
/// does not count as free. It is less than the fifth that "data that fit once fits again" leaves.
#[inline]
pub fn reserve(total: u64) -> u64 {
    total / RESERVE_DIVISOR
}

/// Returns the part of a quantity that is large, although most of it remains.
#[inline]
pub fn large_part(total: u64) -> u64 {
    total / LARGE_PART_DIVISOR
}

fn high_water(limit: u64) -> u64 {
    limit - slack(limit)
}

/// Returns the pending bytes beyond those that may remain at the limit.
#[inline]
fn compactable(limit: u64, usage: &Usage, is_strict: bool) -> u64 {
    let allowed =
        if is_strict { slack(limit) } else { usage.write_only_allowance.max(reserve(limit)) };
    let min = if usage.needs_dictionary { SAMPLE_BYTES } else { PENDING_BYTES_MIN };
    usage.pending.saturating_sub(allowed.max(min))
}

/// Returns the pending bytes beyond those that the free memory allows.
#[inline]
fn debt(limit: Limit, usage: &Usage) -> u64 {
    let free = usable_bytes(limit.soft).saturating_sub(usage.used);
    compactable(limit.soft, usage, false).saturating_sub(free.saturating_mul(PENDING_PER_FREE_BYTE))
}

/// Returns by how much the hard limit would be exceeded even if compaction freed all that it may.
fn excess(limit: Limit, usage: &Usage, is_strict: bool) -> u64 {
    let Some(hard) = limit.hard else { return 0 };
    // A cold key frees so little that a few large buffers would evict all of them.
    let buffers = usage.tier.filter(|_| limit.evicts == Evicts::Any).map_or(0, |it| it.buffers);
    // The allocator's rounding is freed too.
    let credit = 2 * compactable(hard, usage, is_strict);
    usage.used.saturating_sub(hard).saturating_sub(credit + buffers)
}

impl Limit {
    /// Returns a limit that never deletes data or refuses a write.
    pub fn soft(bytes: u64) -> Self {
        Self { soft: bytes, hard: None, evicts: Evicts::Nothing }
    }

    pub fn hard(bytes: u64, evicts: Evicts) -> Self {
        Self { soft: bytes, hard: Some(bytes), evicts }
    }
}

impl Step {
    /// Returns `true` if the step costs users data or a write for the sake of memory.
    pub fn is_lossy(self) -> bool {
        self >= Self::EvictFromCaches
    }
}

impl Progress {
    /// A cycle that has no time for any step.
    pub const OUT_OF_TIME: Self = Self([Some(Shortfall::OutOfTime); _]);

    pub fn record(&mut self, step: Step, relief: Relief) {
        self.0[step as usize] = relief.err();
    }

    #[inline]
    fn get(&self, step: Step) -> Option<Shortfall> {
        self.0[step as usize]
    }

    pub fn is_exhausted(&self, step: Step) -> bool {
        self.get(step) == Some(Shortfall::Exhausted)
    }

    fn has_any(&self, shortfall: Shortfall) -> bool {
        self.0.contains(&Some(shortfall))
    }
}
