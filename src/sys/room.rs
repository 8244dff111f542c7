//! Buffers that are filled and emptied again and again keep their room meanwhile. What a giant command
//! has made of it is counted here, and given back soon after.

use std::collections::{BinaryHeap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hash};

use super::Temporary;

/// What every buffer may keep: more than ordinary rounds need.
const KEPT_BYTES: usize = 64 * 1024;

/// A collection that keeps its room when it is emptied.
pub trait Buffer {
    type Item;

    fn room(&self) -> usize;

    /// Gives back what is beyond `room` and not filled.
    fn shrink(&mut self, room: usize);
}

macro_rules! buffers {
    ($($buffer:ident),+) => {$(
        impl<T> Buffer for $buffer<T> {
            type Item = T;

            fn room(&self) -> usize {
                self.capacity()
            }

            fn shrink(&mut self, room: usize) {
                self.shrink_to(room);
            }
        }
    )+};
}

buffers!(Vec, VecDeque, BinaryHeap);

impl<T: Eq + Hash, S: BuildHasher> Buffer for HashSet<T, S> {
    type Item = T;

    fn room(&self) -> usize {
        self.capacity()
    }

    fn shrink(&mut self, room: usize) {
        self.shrink_to(room);
    }
}

/// A look at all buffers of a core.
#[derive(Debug)]
pub struct RoomCheck {
    /// Whether they give back what is beyond the usual; else that is only counted.
    shrinks: bool,
    excess: usize,
}

impl RoomCheck {
    pub fn new(shrinks: bool) -> Self {
        Self { shrinks, excess: 0 }
    }

    pub fn look<B: Buffer>(&mut self, buffer: &mut B) {
        let item = size_of::<B::Item>().max(1);
        let kept = KEPT_BYTES / item;
        if self.shrinks && buffer.room() > kept {
            buffer.shrink(kept);
        }
        self.excess += buffer.room().saturating_sub(kept) * item;
    }

    /// Excludes the spare capacity of the buffers that `look` visits from `maxmemory`.
    #[inline]
    pub fn exclude(&mut self, spare: &Temporary, look: impl FnOnce(&mut Self)) {
        let before = self.excess;
        look(self);
        spare.set(self.excess - before);
    }

    /// Bytes that the buffers have beyond the usual.
    pub fn excess(&self) -> usize {
        self.excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_beyond_the_usual_is_counted_and_then_given_back_but_for_what_is_in_use() {
        const KEPT: usize = KEPT_BYTES / size_of::<u64>();
        let mut small = vec![0u64; 8];
        let mut empty = Vec::<u64>::with_capacity(10 * KEPT);
        let mut full = VecDeque::from(vec![0u64; 2 * KEPT]);
        for (shrinks, excess) in [(false, 10), (true, 1), (false, 1)] {
            let mut check = RoomCheck::new(shrinks);
            check.look(&mut small);
            check.look(&mut empty);
            check.look(&mut full);
            assert_eq!(check.excess(), excess * KEPT_BYTES);
        }
        assert_eq!((small.len(), full.len()), (8, 2 * KEPT));
    }
}
