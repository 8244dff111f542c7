//! Measures and frees the excess capacity of reusable buffers. These keep their capacity between
//! commands, so one very large command would otherwise inflate them permanently.

use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hash};

use super::TemporaryMemory;

/// Capacity that every buffer may retain. It is more than an ordinary event loop iteration needs.
const RETAINED_BYTES: usize = 64 * 1024;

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
    /// Whether excess capacity is freed. Otherwise it is only measured.
    shrinks: bool,
    excess: usize,
}

impl CapacityCheck {
    pub fn new(shrinks: bool) -> Self {
        Self { shrinks, excess: 0 }
    }

    pub fn visit<B: Buffer>(&mut self, buffer: &mut B) {
        let item_bytes = size_of::<B::Item>().max(1);
        let retained = RETAINED_BYTES / item_bytes;
        if self.shrinks && buffer.allocated_len() > retained {
            buffer.shrink(retained);
        }
        self.excess += buffer.allocated_len().saturating_sub(retained) * item_bytes;
    }

    /// Excludes from `maxmemory` the excess capacity of the buffers that the `visit` closure
    /// checks.
    #[inline]
    pub fn exclude(&mut self, spare: &TemporaryMemory, visit: impl FnOnce(&mut Self)) {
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
        const RETAINED: usize = RETAINED_BYTES / size_of::<u64>();
        let mut small = vec![0u64; 8];
        let mut empty = Vec::<u64>::with_capacity(10 * RETAINED);
        let mut full = VecDeque::from(vec![0u64; 2 * RETAINED]);
        for (shrinks, excess) in [(false, 10), (true, 1), (false, 1)] {
            let mut check = CapacityCheck::new(shrinks);
            check.visit(&mut small);
            check.visit(&mut empty);
            check.visit(&mut full);
            assert_eq!(check.excess(), excess * RETAINED_BYTES);
        }
        assert_eq!((small.len(), full.len()), (8, 2 * RETAINED));
    }
}
