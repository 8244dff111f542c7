//! Reads the allocation counters of other threads.
#![expect(unsafe_code, reason = "the counters are in the local storage of their thread")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::allocator::counter_addresses;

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
                let source = counter_addresses().map_or(CounterSource::Final([0; 2]), CounterSource::Live);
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
                // SAFETY: the thread cannot end while the lock is held (`CounterOwner`). The
                // allocator updates the aligned word with single stores, so a load never sees half
                // of one.
                unsafe { AtomicU64::from_ptr(counter) }.load(Ordering::Relaxed)
            }),
        }
    }
}
