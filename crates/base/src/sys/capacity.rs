//! Measures and frees the excess capacity of reusable buffers. These keep their capacity between
//! commands, so one very large command would otherwise inflate them permanently.

use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hash};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{TemporaryMemory, allocation_bytes, kind};

/// The capacity that each buffer of one or two workers retains. It is more than an ordinary round
/// needs. More workers divide it among themselves.
const RETAINED_BYTES_MAX: usize = 64 * 1024;
const RETAINED_BYTES_MIN: usize = 1024;
/// A buffer retains at most one part in this many of `maxmemory`, or 8 KiB.
const LIMIT_DIVISOR: usize = 1024;

/// The excess capacity that a buffer may keep while its worker sleeps. A round that needs more
/// takes much longer than an allocation.
const SLEEPING_EXCESS_BYTES: usize = 8 * 1024;

static RETAINED_BYTES: AtomicUsize = AtomicUsize::new(RETAINED_BYTES_MAX);

/// Divides the capacity that buffers may retain among the workers. Called before they start. That
/// capacity counts towards `maxmemory`, so a small limit reduces it.
pub fn share_retained_capacity(worker_count: usize, maxmemory: u64) {
    let shares = if worker_count <= 2 { 1 } else { worker_count.next_power_of_two() };
    let for_limit = (maxmemory as usize / LIMIT_DIVISOR).max(SLEEPING_EXCESS_BYTES);
    let for_limit = if maxmemory == 0 { usize::MAX } else { 1 << for_limit.ilog2() };
    let bytes = (RETAINED_BYTES_MAX / shares).min(for_limit);
    RETAINED_BYTES.store(bytes.max(RETAINED_BYTES_MIN), Ordering::Relaxed);
}

/// Returns the capacity that each buffer of a worker may retain, which is a power of two.
#[inline]
pub fn retained_bytes() -> usize {
    RETAINED_BYTES.load(Ordering::Relaxed)
}

/// A collection that keeps its capacity when it is cleared.
pub trait Buffer {
    type Item;

    fn used_len(&self) -> usize;

    fn allocated_len(&self) -> usize;

    /// Shrinks the allocation to `capacity` items, or to the length if that is larger.
    fn shrink(&mut self, capacity: usize);

    /// Frees excess capacity if at most a quarter is in use, and all of it if the collection is
    /// empty. The amortized cost is constant if this is called after each removal.
    #[inline]
    fn shrink_if_sparse(&mut self) {
        if self.used_len() <= self.allocated_len() / 4 {
            self.shrink(self.used_len() * 2);
        }
    }
}

macro_rules! buffers {
    ($($buffer:ident),+) => {$(
        impl<T> Buffer for $buffer<T> {
            type Item = T;

            fn used_len(&self) -> usize {
                self.len()
            }

            fn allocated_len(&self) -> usize {
                self.capacity()
            }

            fn shrink(&mut self, capacity: usize) {
                self.shrink_to(capacity);
            }
        }
    )+};
}

buffers!(Vec, VecDeque, BinaryHeap);

impl<T: Eq + Hash, S: BuildHasher> Buffer for HashSet<T, S> {
    type Item = T;

    fn used_len(&self) -> usize {
        self.len()
    }

    fn allocated_len(&self) -> usize {
        self.capacity()
    }

    fn shrink(&mut self, capacity: usize) {
        self.shrink_to(capacity);
    }
}

impl<K: Eq + Hash, V, S: BuildHasher> Buffer for HashMap<K, V, S> {
    type Item = (K, V);

    fn used_len(&self) -> usize {
        self.len()
    }

    fn allocated_len(&self) -> usize {
        self.capacity()
    }

    fn shrink(&mut self, capacity: usize) {
        self.shrink_to(capacity);
    }
}

/// One pass over the buffers of a worker.
#[derive(Debug)]
pub struct CapacityCheck {
    retained_bytes: usize,
    /// The excess capacity that a buffer keeps. The rest is freed.
    kept_excess_bytes: usize,
    excess: usize,
}

impl CapacityCheck {
    /// Measures the excess capacity, after freeing it if `shrinks` is set.
    #[inline]
    pub fn new(shrinks: bool) -> Self {
        let kept_excess_bytes = if shrinks { 0 } else { isize::MAX as usize };
        Self { retained_bytes: retained_bytes(), kept_excess_bytes, excess: 0 }
    }

    /// Frees only the capacity that a large round has left.
    pub fn before_sleep() -> Self {
        Self { kept_excess_bytes: SLEEPING_EXCESS_BYTES, ..Self::new(true) }
    }

    pub fn visit<B: Buffer>(&mut self, buffer: &mut B) {
        let item_bytes = size_of::<B::Item>().max(1);
        let kept_bytes = self.retained_bytes + self.kept_excess_bytes;
        if buffer.allocated_len() * item_bytes > kept_bytes {
            buffer.shrink(kept_bytes / item_bytes);
        }
        self.add_excess(buffer.allocated_len() * item_bytes, self.retained_bytes);
    }

    /// Visits a buffer whose whole length is space to write to, and whose contents a shrinking
    /// check may discard. It retains `factor` times the usual capacity.
    #[inline]
    pub fn visit_scratch(&mut self, buffer: &mut Vec<u8>, factor: usize) {
        let retained_bytes = factor * self.retained_bytes;
        if buffer.capacity() > retained_bytes + self.kept_excess_bytes {
            buffer.truncate(retained_bytes + self.kept_excess_bytes);
            buffer.shrink_to_fit();
        }
        self.add_excess(buffer.capacity(), retained_bytes);
    }

    /// The allocator rounds a capacity up by as much as a quarter, and all of that counts as used.
    #[inline]
    fn add_excess(&mut self, capacity_bytes: usize, retained_bytes: usize) {
        if capacity_bytes > retained_bytes {
            self.excess += allocation_bytes(capacity_bytes) - retained_bytes;
        }
    }

    /// Excludes from `maxmemory` the excess capacity of the buffers that the `visit` closure
    /// checks.
    #[inline]
    pub fn exclude(
        &mut self,
        spare: &TemporaryMemory<kind::Buffers>,
        visit: impl FnOnce(&mut Self),
    ) {
        let before = self.excess;
        visit(self);
        spare.set(self.excess - before);
    }

    /// Returns the total capacity above the retained amount, in bytes.
    pub fn excess(&self) -> usize {
        self.excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_capacity_is_counted_and_unused_part_is_freed() {
        const RETAINED: usize = RETAINED_BYTES_MAX / size_of::<u64>();
        let mut small = vec![0u64; 8];
        let mut empty = Vec::<u64>::with_capacity(10 * RETAINED);
        let mut full = VecDeque::from(vec![0u64; 2 * RETAINED]);
        for (shrinks, excess) in [(false, 10), (true, 1), (false, 1)] {
            let mut check = CapacityCheck::new(shrinks);
            check.visit(&mut small);
            check.visit(&mut empty);
            check.visit(&mut full);
            assert_eq!(check.excess(), excess * RETAINED_BYTES_MAX);
        }
        assert_eq!((small.len(), full.len()), (8, 2 * RETAINED));
    }

    #[test]
    fn sleeping_worker_keeps_a_small_excess() {
        let (mut output, mut input) = (Vec::<u8>::with_capacity(1 << 20), vec![0; 1 << 20]);
        let mut check = CapacityCheck::before_sleep();
        check.visit(&mut output);
        check.visit_scratch(&mut input, 4);
        assert_eq!(output.capacity(), RETAINED_BYTES_MAX + SLEEPING_EXCESS_BYTES);
        // The allocator rounds each buffer up by a quarter.
        assert_eq!(check.excess(), 5 * RETAINED_BYTES_MAX / 4);
        assert_eq!(input.len(), 4 * RETAINED_BYTES_MAX + SLEEPING_EXCESS_BYTES);
    }
}
