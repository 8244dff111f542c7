//! Statistics and control operations of jemalloc.
#![expect(unsafe_code, reason = "jemalloc's control interface is untyped")]

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tikv_jemalloc_ctl::thread::{self, ThreadLocal};
use tikv_jemalloc_ctl::{arenas, epoch, raw, stats};

/// The allocator name shown by `INFO` and `--version`.
pub const NAME: &str = "jemalloc";

/// Returns the allocated, active, resident and retained bytes. Unavailable values are zero.
pub fn usage() -> [u64; 4] {
    // jemalloc refreshes its cached statistics when the epoch advances.
    let _ = epoch::advance();
    let read = |value: Result<usize, _>| value.unwrap_or(0) as u64;
    // jemalloc reports free blocks in thread caches as allocated. Index 4096 means all arenas.
    let cached = read_ctl(b"stats.arenas.4096.tcache_bytes").unwrap_or(0) as u64;
    [
        read(stats::allocated::read()).saturating_sub(cached),
        read(stats::active::read()),
        read(stats::resident::read()),
        read(stats::retained::read()),
    ]
}

thread_local! {
    static COUNTERS: OnceCell<Option<(ThreadLocal<u64>, ThreadLocal<u64>)>> =
        const { OnceCell::new() };
}

/// Returns the bytes that this thread has allocated minus the bytes that it has freed.
#[inline]
pub fn thread_balance() -> i64 {
    COUNTERS.with(|counters| {
        let counters = counters
            .get_or_init(|| thread::allocatedp::read().ok().zip(thread::deallocatedp::read().ok()));
        counters
            .as_ref()
            .map_or(0, |(allocated, freed)| allocated.get().wrapping_sub(freed.get()) as i64)
    })
}

/// The allocation counters of one thread, readable from any thread.
#[derive(Debug, Clone)]
pub struct ThreadCounters(Arc<Mutex<CounterSource>>);

#[derive(Debug)]
enum CounterSource {
    /// The addresses of the counters in the thread's local storage.
    Live([usize; 2]),
    /// The values of the counters when the thread exited.
    Final([u64; 2]),
}

/// Replaces the addresses with the final values before the thread's storage is freed.
struct CounterOwner(ThreadCounters);

impl Drop for CounterOwner {
    fn drop(&mut self) {
        let values = self.0.read();
        *self.0.0.lock() = CounterSource::Final(values);
    }
}

impl PartialEq for ThreadCounters {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl ThreadCounters {
    /// Returns the counters of the calling thread.
    pub fn current() -> Self {
        thread_local! {
            static OWNER: CounterOwner = {
                // SAFETY: the name ends with a NUL, and both settings are pointers.
                let address = |name: &[u8]| unsafe { raw::read::<usize>(name) }.ok();
                let source = address(b"thread.allocatedp\0")
                    .zip(address(b"thread.deallocatedp\0"))
                    .map_or(CounterSource::Final([0; 2]), |pair| CounterSource::Live(pair.into()));
                CounterOwner(ThreadCounters(Arc::new(Mutex::new(source))))
            };
        }
        OWNER.with(|owner| owner.0.clone())
    }

    /// Returns the total bytes that the thread has allocated and freed.
    pub fn read(&self) -> [u64; 2] {
        match &*self.0.lock() {
            CounterSource::Final(values) => *values,
            CounterSource::Live(addresses) => addresses.map(|address| {
                let counter = std::ptr::with_exposed_provenance_mut(address);
                // SAFETY: the thread cannot end while the lock is held (`CounterOwner`). jemalloc
                // updates the aligned word with single stores, so a load never sees half of one.
                unsafe { AtomicU64::from_ptr(counter) }.load(Ordering::Relaxed)
            }),
        }
    }
}

/// Returns unused pages to the operating system immediately.
///
/// Setting an arena's decay time to zero purges its dirty pages. The previous decay time is
/// restored afterwards.
pub fn purge() {
    let count = arenas::narenas::read().unwrap_or(0);
    for arena in 0..count {
        for kind in ["dirty", "muzzy"] {
            let name = format!("arena.{arena}.{kind}_decay_ms\0");
            // SAFETY: the name ends with a NUL, and these settings have type `ssize_t`.
            let old = unsafe { raw::read::<isize>(name.as_bytes()) };
            // The read fails for an arena that was never used.
            let Ok(old) = old else { continue };
            for value in [0, old] {
                // SAFETY: as above.
                if let Err(error) = unsafe { raw::write::<isize>(name.as_bytes(), value) } {
                    tracing::debug!("Failed to set {name} to {value}: {error}");
                }
            }
        }
    }
}

/// Reads an integer `mallctl` value of any width.
pub fn read_ctl(name: &[u8]) -> Option<i64> {
    let name = [name, b"\0"].concat();
    // SAFETY: the name ends with a NUL. jemalloc rejects a read whose size does not match the
    // value, and every bit pattern is a valid integer.
    unsafe {
        let wide = raw::read::<usize>(&name).map(|value| value as i64);
        wide.or_else(|_| raw::read::<u32>(&name).map(i64::from))
            .or_else(|_| raw::read::<u8>(&name).map(i64::from))
            .ok()
    }
}

/// Runs a `mallctl` action that has no input or output. Returns `false` if the action is not
/// supported or fails.
pub fn run_ctl(name: &[u8]) -> bool {
    let known: [&[u8]; 2] = [b"thread.tcache.flush", b"thread.idle"];
    let Some(name) = known.into_iter().find(|known| *known == name) else { return false };
    let name = [name, b"\0"].concat();
    // SAFETY: the name ends with a NUL, and these actions do not access the value.
    unsafe { raw::write::<usize>(&name, 0).is_ok() || raw::read::<usize>(&name).is_ok() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn purge_preserves_the_decay_times() {
        // SAFETY: the setting has type `ssize_t`.
        let read = || unsafe {
            tikv_jemalloc_ctl::raw::read::<isize>(b"arenas.dirty_decay_ms\0").unwrap_or(-2)
        };
        let before = read();
        super::purge();
        assert_eq!(read(), before);
    }
}
