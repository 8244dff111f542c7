//! The allocator of builds without jemalloc, which the sanitizers need. It counts bytes, so that
//! memory limits work. The system allocator has no other statistics that can be read cheaply.
#![expect(unsafe_code, reason = "implements GlobalAlloc")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};

use super::allocation_bytes;

/// The allocator name shown by `INFO` and `--version`.
pub const NAME: &str = "libc";

/// The bytes in use, counted in jemalloc's size classes.
static ALLOCATED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The total bytes that this thread has allocated, and that it has freed.
    static COUNTERS: [AtomicU64; 2] = const { [AtomicU64::new(0), AtomicU64::new(0)] };
}

/// The global allocator of the binary.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allocator;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees apply.
        count(unsafe { System.alloc(layout) }, [layout.size(), 0])
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees apply.
        count(unsafe { System.alloc_zeroed(layout) }, [layout.size(), 0])
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's guarantees apply.
        unsafe { System.dealloc(count(block, [0, layout.size()]), layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller's guarantees apply.
        count(unsafe { System.realloc(block, layout, new_size) }, [new_size, layout.size()])
    }
}

/// Counts the allocated and the freed size, unless `block` is null. Returns `block`.
fn count(block: *mut u8, sizes: [usize; 2]) -> *mut u8 {
    if !block.is_null() {
        let [allocated, freed] = sizes.map(|size| allocation_bytes(size) as u64);
        ALLOCATED.fetch_add(allocated.wrapping_sub(freed), Ordering::Relaxed);
        COUNTERS.with(|counters| {
            counters[0].fetch_add(allocated, Ordering::Relaxed);
            counters[1].fetch_add(freed, Ordering::Relaxed);
        });
    }
    block
}

/// Returns the allocated, active, resident and retained bytes. Only the first figure is known.
pub fn usage() -> [u64; 4] {
    [ALLOCATED.load(Ordering::Relaxed), 0, 0, 0]
}

/// Does nothing: there are no statistics.
pub fn refresh() {}

/// Returns zeros: the unused bytes in slabs and the allocated bytes are not available.
pub fn fragmentation() -> [u64; 2] {
    [0; 2]
}

/// Runs `work`: there are no background threads.
pub fn without_background_threads<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// Returns no arenas.
pub fn arena_pages() -> impl Iterator<Item = [u64; 2]> {
    std::iter::empty()
}

/// Does nothing: purging is not supported.
pub fn purge() {}

/// Does nothing: there is no thread cache.
pub fn flush_thread_cache() {}

/// Does nothing: purging is not supported.
pub fn set_defers_purging(_defers: bool) {}

/// Returns the bytes that this thread has allocated minus the bytes that it has freed.
pub fn thread_balance() -> i64 {
    let [allocated, freed] = COUNTERS.with(|it| it.each_ref().map(|it| it.load(Ordering::Relaxed)));
    allocated.wrapping_sub(freed) as i64
}

/// Returns the addresses of the counters of the bytes that this thread has allocated and freed.
pub(super) fn counter_addresses() -> Option<[usize; 2]> {
    Some(COUNTERS.with(|it| it.each_ref().map(|counter| counter.as_ptr().expose_provenance())))
}

/// Returns `None`: there is no `mallctl` interface.
pub fn read_ctl(_name: &[u8]) -> Option<i64> {
    None
}

/// Returns `false`: there is no `mallctl` interface.
pub fn run_ctl(_name: &[u8]) -> bool {
    false
}
