//! Limits the memory that writers make a snapshot use.
//!
//! That memory has two parts: encoded copies that wait in a queue, and what large values
//! [retain](super::retained). At the first limit, large values are copied without waiting for the
//! destination, as long as the spool can spill. At the second, writes to values that are not yet
//! copied wait. See `docs/internals/buffers.md`.

use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};
use std::time::Duration;

use tsubame_base::sys::monotonic_ms;

use super::copier::{QUEUED_BYTES_MAX, SharedState};
use super::{MEMORY_BYTES_MAX, SnapshotError};
use crate::server::SnapshotBackpressure;

/// The writers of large values wait while those retain more than this, plus their allowance.
const RETAINED_BYTES_MAX: i64 = 16 << 20;

/// Most values release their retained memory only when they are complete. So that their writers are
/// slowed rather than stopped, they may retain 1/N of what has been copied of the current value.
const ALLOWANCE_DIVISOR: i64 = 4;

/// All writers wait while the queues hold more than this in memory. Walkers pause far below it.
const QUEUE_BYTES_MAX: usize = 3 * MEMORY_BYTES_MAX;

/// The snapshot fails if writers have waited this long without any progress.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica waits at the limit only for this long after the snapshot has first reached it.
const REPLAY_WAIT_MS_MAX: u64 = STALL_TIMEOUT.as_millis() as u64 + 2000;

#[derive(Default)]
pub(super) struct CopyLimit {
    backpressure: Arc<SnapshotBackpressure>,
    pub(super) retained_bytes: AtomicI64,
    /// The output of the large value that is being written.
    pub(super) copied_bytes: AtomicI64,
    /// When the output last advanced, or writers began to wait.
    progress_ms: AtomicU64,
    pub(super) has_stalled: AtomicBool,
}

impl CopyLimit {
    pub(super) fn new(backpressure: Arc<SnapshotBackpressure>) -> Self {
        backpressure.replay_deadline_ms.store(u64::MAX, Relaxed);
        Self { backpressure, progress_ms: monotonic_ms().into(), ..Self::default() }
    }

    pub(super) fn record_progress(&self) {
        self.progress_ms.store(monotonic_ms(), Relaxed);
    }

    /// Lets writers continue, because nothing is left to copy.
    pub(super) fn release(&self) {
        self.backpressure.large_values.store(false, Relaxed);
    }
}

impl SharedState {
    /// Returns `true` if finishing the current large value would release much memory.
    pub(super) fn is_urgent(&self) -> bool {
        self.limit.retained_bytes.load(Relaxed) > RETAINED_BYTES_MAX / 2
            || self.unsequenced_bytes.load(Relaxed) > 2 * QUEUED_BYTES_MAX
    }

    /// Starts or ends the wait of writers. Aborts the snapshot if they wait in vain.
    pub(super) fn check_limit(&self) {
        let CopyLimit { backpressure, retained_bytes, copied_bytes, progress_ms, has_stalled } =
            &self.limit;
        let allowance = copied_bytes.load(Relaxed) / ALLOWANCE_DIVISOR;
        let retains_too_much = retained_bytes.load(Relaxed) > RETAINED_BYTES_MAX + allowance;
        let is_queue_full =
            self.unsequenced_bytes.load(Relaxed) + self.spooled_memory_bytes() > QUEUE_BYTES_MAX;
        let must_wait = !self.is_aborted() && (retains_too_much || is_queue_full);
        let SnapshotBackpressure { large_values: is_reached, all_values, replay_deadline_ms } =
            &**backpressure;
        if is_queue_full != all_values.load(Relaxed) {
            all_values.store(is_queue_full, Relaxed);
        }
        if must_wait != is_reached.load(Acquire) {
            self.limit.record_progress();
            replay_deadline_ms.fetch_min(monotonic_ms() + REPLAY_WAIT_MS_MAX, Relaxed);
            is_reached.store(must_wait, Release);
        } else if must_wait
            && monotonic_ms() > progress_ms.load(Relaxed) + STALL_TIMEOUT.as_millis() as u64
            && !has_stalled.swap(true, Relaxed)
        {
            // The thread that returns the error may be blocked by the destination.
            tracing::warn!("Aborting the snapshot: {}", SnapshotError::Stalled);
            self.abort();
        }
    }
}
