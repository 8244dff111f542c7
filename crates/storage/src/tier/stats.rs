//! The counters of the SSD tier.

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter that any thread may change.
#[derive(Debug, Default)]
pub struct SharedCounter(AtomicU64);

impl SharedCounter {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Returns the new value.
    pub fn add(&self, amount: u64) -> u64 {
        self.0.fetch_add(amount, Ordering::Relaxed) + amount
    }

    pub fn sub(&self, amount: u64) {
        self.0.fetch_sub(amount, Ordering::Release);
    }

    /// Returns the new value.
    pub fn increment(&self) -> u64 {
        self.add(1)
    }

    pub fn decrement(&self) {
        self.sub(1);
    }
}

/// The activity of the tier since startup.
#[derive(Debug, Default)]
pub struct TierStats {
    /// The current number of stubs, including the copies in undo logs and snapshots.
    pub stubs: SharedCounter,
    /// The current size of the records that clients have requested and not used yet.
    pub fetched_bytes: SharedCounter,
    /// The total size of the records whose stubs snapshots have copied, and the part of it that
    /// they no longer need.
    pub snapshot_pinned_bytes: SharedCounter,
    pub snapshot_unpinned_bytes: SharedCounter,
    /// Records that were read.
    pub reads: SharedCounter,
    /// The size of the records of nodes that were read.
    pub read_node_bytes: SharedCounter,
    /// The part of `reads` during which a worker served no other client.
    pub blocking_reads: SharedCounter,
    pub read_errors: SharedCounter,
    /// Values that were written, and the size of their records. Defragmentation is excluded.
    pub writes: SharedCounter,
    pub written_bytes: SharedCounter,
    pub write_errors: SharedCounter,
    /// The size of the records that defragmentation has written again.
    pub moved_bytes: SharedCounter,
    /// Blocks that defragmentation could not read or write, or that have a damaged record.
    pub defrag_errors: SharedCounter,
}
