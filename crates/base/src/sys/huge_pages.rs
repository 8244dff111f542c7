//! Enables transparent huge pages once the dataset is large enough.
//!
//! The allocator always requests 2 MB pages, because random key lookups in small pages cause a TLB
//! miss each. Huge pages would triple the memory of an empty server, so they are disabled for the
//! process until [`resume`] is called.

use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(target_os = "linux")]
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// Memory usage at which huge pages are enabled. From here on, a few megabytes of sparsely used
/// huge pages are a small overhead.
pub const ENABLE_THRESHOLD_BYTES: u64 = 32 << 20;

/// Whether this process has disabled huge pages temporarily.
static IS_SUSPENDED: AtomicBool = AtomicBool::new(false);

/// Disables huge pages temporarily. Must be called before the first allocation. If the parent
/// process has already disabled them, they stay disabled.
pub extern "C" fn suspend() {
    if !transparent_huge_pages_are_disabled().unwrap_or(true) {
        IS_SUSPENDED.store(disable_transparent_huge_pages(true).is_ok(), Ordering::Relaxed);
    }
}

/// Enables huge pages again if [`suspend`] disabled them. The kernel converts existing memory in
/// the background.
pub fn resume() {
    if IS_SUSPENDED.load(Ordering::Relaxed) && IS_SUSPENDED.swap(false, Ordering::Relaxed) {
        // The same call succeeded in `suspend`.
        let _ = disable_transparent_huge_pages(false);
    }
}

/// Disables huge pages permanently.
pub fn disable() {
    IS_SUSPENDED.store(false, Ordering::Relaxed);
    if let Err(error) = disable_transparent_huge_pages(true) {
        tracing::warn!("Failed to disable transparent huge pages: {error}");
    }
}

#[cfg(not(target_os = "linux"))]
fn transparent_huge_pages_are_disabled() -> rustix::io::Result<bool> {
    Ok(true)
}

#[cfg(not(target_os = "linux"))]
fn disable_transparent_huge_pages(_disable: bool) -> rustix::io::Result<()> {
    Ok(())
}
