//! The thresholds of tiered storage, where demotion takes the place of compaction.

use super::{slack, usable_bytes};

/// Demotion starts at 1/N of the budget below its limit.
const HEADROOM_DIVISOR: u64 = 16;

/// The resident memory that does not depend on the data: the program, stacks and allocator caches.
const PROCESS_BYTES: u64 = 24 << 20;

/// The memory of the process is not deducted below this budget, because values would have no room.
const BUDGET_BYTES_MIN: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TierUsage {
    /// The memory that unfinished writes to the device are going to free.
    pub demoting: u64,
    /// The memory of clients, of the replication backlog, and of records that have been read.
    pub buffers: u64,
    /// The scan has found too little to demote.
    pub is_exhausted: bool,
    pub exceeds_fill_level: bool,
}

impl TierUsage {
    pub(super) fn needs_demotion(self, max: u64, used: u64) -> bool {
        let threshold = demotion_limit_bytes(max).min(demotion_target_bytes(max) + self.demoting);
        !self.is_exhausted && used > threshold
    }

    /// Returns `true` if demotion keeps the memory within `max`, or will catch up.
    pub(super) fn is_sufficient(self, max: u64, used: u64) -> bool {
        !self.is_exhausted || used <= max + self.demoting
    }

    /// Returns whether demotion is behind, and whether writes may continue.
    pub(super) fn lag(self, max: u64, used: u64) -> (bool, bool) {
        // Data that cannot be demoted may use the reserve.
        let limit = if self.is_exhausted { max } else { demotion_limit_bytes(max) };
        (used > limit, used <= limit + slack(max))
    }
}

/// Returns the part of `maxmemory` that the heap should use while values can be demoted.
pub fn memory_budget(maxmemory: u64) -> u64 {
    maxmemory.saturating_sub(PROCESS_BYTES).max(BUDGET_BYTES_MIN).min(maxmemory)
}

/// Returns the memory in use above which values are demoted.
pub fn demotion_target_bytes(maxmemory: u64) -> u64 {
    demotion_limit_bytes(maxmemory) - memory_budget(maxmemory) / HEADROOM_DIVISOR
}

/// Returns the memory in use above which demotion is urgent. The reserve is for its write buffers and
/// the fragmentation that it causes.
pub fn demotion_limit_bytes(maxmemory: u64) -> u64 {
    usable_bytes(memory_budget(maxmemory))
}
