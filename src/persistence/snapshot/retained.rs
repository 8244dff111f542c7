//! The memory that a large value keeps only for a snapshot.

use std::sync::atomic::{AtomicI64, Ordering};

use tsubame_storage::keyspace::{Entry, Obj};

/// Elements that are measured to estimate the size of a value.
const SIZE_SAMPLES: usize = 64;

/// Sums what a value reports with `SnapshotSink::record_retained`.
pub(super) struct Retained {
    sum: AtomicI64,
    /// The reports for an extension type are estimates. They also include what an undo log retains
    /// for a moment, so their sum has no bound of its own.
    bytes_max: i64,
}

impl Retained {
    pub(super) fn new(entry: &Entry) -> Self {
        let bytes_max = match entry.obj() {
            // The size of a value omits the rounding of the allocator.
            Some(Obj::Extension(value)) => value.heap_bytes(SIZE_SAMPLES) as i64 * 3 / 2,
            _ => i64::MAX,
        };
        Self { sum: AtomicI64::new(0), bytes_max }
    }

    /// Adds a report, and returns the change of the retained bytes.
    pub(super) fn add(&self, bytes: i64) -> i64 {
        let before = self.sum.fetch_add(bytes, Ordering::Relaxed);
        (before + bytes).clamp(0, self.bytes_max) - before.clamp(0, self.bytes_max)
    }

    /// Resets the sum, and returns the change of the retained bytes.
    pub(super) fn clear(&self) -> i64 {
        -self.sum.swap(0, Ordering::Relaxed).clamp(0, self.bytes_max)
    }
}
