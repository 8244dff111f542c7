//! Tracks the large allocations that are in progress.
//!
//! jemalloc adds a block to its statistics first, and to the thread's counter when the call
//! returns. In between it may copy or zero many megabytes. The accounting must not attribute the
//! block to another thread during that time.

use std::sync::atomic::{AtomicU64, Ordering};

#[cfg(feature = "jemalloc")]
const LARGE_BYTES: usize = 128 << 10;

/// Total bytes of all large allocations that have started, and that have finished.
static STARTED: AtomicU64 = AtomicU64::new(0);
static ENDED: AtomicU64 = AtomicU64::new(0);

/// Runs `call`, which allocates `size` bytes.
#[cfg(feature = "jemalloc")]
#[inline(always)]
pub(super) fn track_large_alloc<R>(size: usize, call: impl FnOnce() -> R) -> R {
    if size < LARGE_BYTES {
        return call();
    }
    // An upper bound for the size class.
    let bytes = (size + size / 4) as u64;
    STARTED.fetch_add(bytes, Ordering::SeqCst);
    let result = call();
    ENDED.fetch_add(bytes, Ordering::SeqCst);
    result
}

/// Runs `read`. Returns its result and the bytes of the large allocations that were in progress
/// during the call.
pub fn in_progress_during<R>(read: impl FnOnce() -> R) -> (R, u64) {
    let ended = ENDED.load(Ordering::SeqCst);
    let result = read();
    (result, STARTED.load(Ordering::SeqCst).wrapping_sub(ended))
}
