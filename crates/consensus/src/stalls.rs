//! Keeps a replica that pauses repeatedly out of the in-sync set.

/// A replica stalls its shard while it is more than this far behind.
pub(crate) const STALL_MS: u64 = 250;

/// The total decreases by one part in this of the time without a stall.
const DECAY_DIVISOR: u64 = 10;

/// The longest probation is the node timeout times two to this power.
const PROBATION_DOUBLINGS_MAX: u32 = 3;

/// The recent stalls of one replica. Times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    /// For how long commits have waited for the replica.
    total_ms: u64,
    last_ms: u64,
    removals: u32,
}

impl Stalls {
    /// Records a stall at `now_ms`, which has delayed commits by another `waited_ms`.
    pub(crate) fn record(&mut self, now_ms: u64, waited_ms: u64, timeout_ms: u64) {
        self.total_ms = (self.total_ms + waited_ms).min(2 * timeout_ms);
        self.last_ms = now_ms;
    }

    /// Records time without a stall. Returns `false` once there is nothing left to remember.
    pub(crate) fn decay(&mut self, elapsed_ms: u64) -> bool {
        self.total_ms = self.total_ms.saturating_sub(elapsed_ms.div_ceil(DECAY_DIVISOR));
        self.total_ms > 0
    }

    /// Returns `true` if the stalls together have taken longer than a single one may.
    pub(crate) fn are_excessive(&self, timeout_ms: u64) -> bool {
        self.total_ms > timeout_ms
    }

    pub(crate) fn record_removal(&mut self) {
        self.removals += 1;
    }

    /// Returns `true` if the replica must run without a stall for longer before it returns. There
    /// is no probation after the first removal.
    pub(crate) fn is_on_probation(&self, now_ms: u64, timeout_ms: u64) -> bool {
        self.removals > 1
            && now_ms.saturating_sub(self.last_ms)
                < timeout_ms << (self.removals - 1).min(PROBATION_DOUBLINGS_MAX)
    }
}
