//! Stubs for builds without jemalloc. The system allocator has no statistics that can be read
//! cheaply.

/// The global allocator of the binary.
pub use std::alloc::System as Allocator;

/// The allocator name shown by `INFO` and `--version`.
pub const NAME: &str = "libc";

/// Returns zeros: allocated, active, resident and retained bytes are not available.
pub fn usage() -> [u64; 4] {
    [0; 4]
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

/// Returns 0: per-thread counters are not available.
pub fn thread_balance() -> i64 {
    0
}

/// Placeholder for the allocation counters of a thread.
#[derive(Debug, Clone, PartialEq)]
pub struct ThreadCounters;

impl ThreadCounters {
    pub fn current() -> Self {
        Self
    }

    pub fn read(&self) -> [u64; 2] {
        [0; 2]
    }
}

/// Returns `None`: there is no `mallctl` interface.
pub fn read_ctl(_name: &[u8]) -> Option<i64> {
    None
}

/// Returns `false`: there is no `mallctl` interface.
pub fn run_ctl(_name: &[u8]) -> bool {
    false
}
