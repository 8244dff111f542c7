//! A counter that all workers change without sharing a cache line.

use std::cell::Cell;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;

/// Up to this many workers, one shared cache line costs less than avoiding it.
pub const FEW_WORKERS_MAX: usize = 4;

thread_local! {
    static STRIPE: Cell<usize> = const { Cell::new(0) };
}

/// Selects the part of each striped structure that the calling worker uses.
pub fn set_stripe(worker: usize) {
    STRIPE.set(worker);
}

/// Returns the stripe of the calling thread. Threads other than workers share stripe 0.
#[inline]
pub fn stripe() -> usize {
    STRIPE.get()
}

/// `N` sums, each divided into a central part and a *stripe* for each worker.
#[derive(Debug)]
pub struct StripedCounter<const N: usize> {
    stripes: Box<[CachePadded<[AtomicI64; N]>]>,
    /// Writers use `central`, so the stripes stand still.
    is_frozen: CachePadded<AtomicBool>,
    central: CachePadded<[AtomicI64; N]>,
    /// Held by [`StripedCounter::exact`].
    reader: Mutex<()>,
}

impl<const N: usize> StripedCounter<N> {
    pub fn new(workers: usize) -> Self {
        let zeros = || CachePadded::new([const { AtomicI64::new(0) }; N]);
        let stripes = if workers > FEW_WORKERS_MAX { workers } else { 0 };
        Self {
            stripes: (0..stripes).map(|_| zeros()).collect(),
            is_frozen: CachePadded::default(),
            central: zeros(),
            reader: Mutex::new(()),
        }
    }

    #[inline]
    pub fn add(&self, deltas: [i64; N]) {
        let own = self.stripes.get(stripe()).filter(|_| !self.is_frozen.load(SeqCst));
        for (sum, delta) in own.unwrap_or(&self.central).iter().zip(deltas) {
            if delta != 0 {
                sum.fetch_add(delta, SeqCst);
            }
        }
    }

    /// Returns a sum. It may include a concurrent change without an earlier one.
    #[inline]
    pub fn approximate(&self, index: usize) -> i64 {
        let central = self.central[index].load(SeqCst);
        self.stripes.iter().fold(central, |sum, stripe| sum + stripe[index].load(SeqCst))
    }

    /// Returns a sum as if it were one atomic variable.
    #[inline]
    pub fn exact(&self, index: usize) -> i64 {
        if self.stripes.is_empty() {
            return self.central[index].load(SeqCst);
        }
        // A change that still reaches a stripe began before the freeze, so it follows no change that
        // the sum can miss. The central part is read first for the same reason.
        let _turn = self.reader.lock();
        let was_frozen = self.is_frozen.swap(true, SeqCst);
        let sum = self.approximate(index);
        self.is_frozen.store(was_frozen, SeqCst);
        sum
    }

    /// Directs all later changes to the central part, for a counter that is read as often as it is
    /// written. A sum then misses the cache only once.
    #[inline]
    pub fn centralize(&self) {
        if !self.is_frozen.load(SeqCst) {
            let _turn = self.reader.lock();
            self.is_frozen.store(true, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_write_only_their_stripes_until_it_is_centralized() {
        let counter = StripedCounter::<2>::new(8);
        for worker in 0..8 {
            set_stripe(worker);
            counter.add([3, -1]);
        }
        assert_eq!(
            [counter.exact(0), counter.exact(1), counter.central[0].load(SeqCst)],
            [24, -8, 0]
        );
        counter.centralize();
        counter.add([1, 0]);
        assert_eq!([counter.exact(0), counter.central[0].load(SeqCst)], [25, 1]);
    }

    /// One stripe gains what another then loses, so the sum is never anything but 0 or 1.
    #[test]
    fn exact_sum_is_a_value_that_the_counter_has_had() {
        let counter = StripedCounter::<1>::new(64);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for (worker, delta) in [(0, 1), (63, -1)].into_iter().cycle().take(400_000) {
                    set_stripe(worker);
                    counter.add([delta]);
                }
            });
            while !writer.is_finished() {
                let sum = counter.exact(0);
                assert!(matches!(sum, 0 | 1), "{sum}");
            }
        });
    }
}
