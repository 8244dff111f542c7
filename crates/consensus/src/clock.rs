//! The clock of a shard. Expiry times are absolute, so a successor must continue with the clock of
//! its predecessor, whatever its own system clock says.

use std::collections::BTreeMap;

use tsubame_base::CompactSort;
use tsubame_cluster::NodeId;

/// A node uses its system clock if that is at most this far from the shard's clock.
const TOLERANCE_MS: i64 = 500;

/// Smaller changes are errors of measurement.
const PRECISION_MS: i64 = 100;

/// What a node knows about the clock of its shard. Offsets are that clock minus the system clock.
#[derive(Debug)]
pub(crate) struct ShardClock {
    estimate_ms: i64,
    /// The offset that the server uses.
    applied_ms: i64,
    /// The estimate comes from a primary of this run of the process, directly or through a peer.
    is_measured: bool,
    /// Until then, the offsets of the peers that know no better.
    peers: BTreeMap<NodeId, i64>,
    /// The system clock minus the monotonic clock. It changes when the system clock is set.
    origin_ms: i64,
}

impl ShardClock {
    /// Continues from the offset of an earlier run. The system clock may have been corrected since,
    /// so only an offset that delays expiry is kept.
    pub(crate) fn new(saved_ms: i64, system_ms: u64, monotonic_ms: u64) -> Self {
        let (offset_ms, origin_ms) = (saved_ms.min(0), difference(system_ms, monotonic_ms));
        Self {
            estimate_ms: offset_ms,
            applied_ms: offset_ms,
            is_measured: false,
            peers: BTreeMap::new(),
            origin_ms,
        }
    }

    pub(crate) fn estimate_ms(&self) -> i64 {
        self.estimate_ms
    }

    pub(crate) fn applied_ms(&self) -> i64 {
        self.applied_ms
    }

    pub(crate) fn is_measured(&self) -> bool {
        self.is_measured
    }

    /// Records a reading of the shard's clock. It was taken at some time in the `round_trip_ms`
    /// before the system time `system_ms`, so a delayed answer corrects only what it disproves.
    pub(crate) fn measure(&mut self, reading_ms: u64, system_ms: u64, round_trip_ms: u64) {
        let lowest = difference(reading_ms, system_ms);
        self.estimate_ms =
            self.estimate_ms.clamp(lowest, lowest.saturating_add_unsigned(round_trip_ms));
        self.is_measured = true;
        self.apply();
    }

    /// Records a reading of a peer that has not measured the shard's clock either.
    pub(crate) fn compare(
        &mut self,
        peer: NodeId,
        reading_ms: u64,
        system_ms: u64,
        round_trip_ms: u64,
    ) {
        if !self.is_measured && round_trip_ms <= TOLERANCE_MS.unsigned_abs() {
            self.peers.insert(peer, difference(reading_ms, system_ms));
        }
    }

    /// Makes the time that the server uses the shard's clock. If all nodes have restarted, that is
    /// their median, or the earlier of two.
    pub(crate) fn start_term(&mut self) {
        if !self.is_measured {
            let mut offsets: Vec<i64> =
                self.peers.values().copied().chain([self.applied_ms]).collect();
            offsets.compact_sort();
            self.estimate_ms = offsets[(offsets.len() - 1) / 2];
            self.apply();
        }
        (self.estimate_ms, self.is_measured) = (self.applied_ms, true);
    }

    /// Returns to the system clock.
    pub(crate) fn reset(&mut self) {
        (self.estimate_ms, self.applied_ms) = (0, 0);
    }

    /// Compensates for a step of the system clock, unless that is the shard's clock.
    pub(crate) fn tick(&mut self, system_ms: u64, monotonic_ms: u64, is_primary: bool) {
        let step_ms = difference(system_ms, monotonic_ms).saturating_sub(self.origin_ms);
        if step_ms.saturating_abs() <= PRECISION_MS {
            return;
        }
        self.origin_ms = self.origin_ms.saturating_add(step_ms);
        if self.is_measured && !(is_primary && self.applied_ms == 0) {
            self.estimate_ms = self.estimate_ms.saturating_sub(step_ms);
            self.apply();
        }
    }

    fn apply(&mut self) {
        if self.estimate_ms.saturating_abs() <= TOLERANCE_MS {
            self.applied_ms = 0;
        } else if self.estimate_ms.abs_diff(self.applied_ms) > PRECISION_MS.unsigned_abs() {
            self.applied_ms = self.estimate_ms;
        }
    }
}

fn difference(a_ms: u64, b_ms: u64) -> i64 {
    a_ms.wrapping_sub(b_ms).cast_signed()
}
