//! A stable sort that adds little code for each use.
//!
//! Each use of a sort of the standard library compiles to about 7 KB. See
//! `docs/decisions/build-time.md`.

use std::cmp::Ordering;

/// A slice of up to this length is sorted by insertion, as the standard library does.
const INSERTION_LEN_MAX: usize = 20;

/// For slices that are usually short, or rarely sorted. A long one needs a `usize` per item, and an
/// indirect call per comparison.
pub trait CompactSort<T> {
    fn compact_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn compact_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.compact_sort_by(|a, b| key(a).cmp(&key(b)));
    }

    fn compact_sort(&mut self)
    where
        T: Ord,
    {
        self.compact_sort_by(T::cmp);
    }
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() <= INSERTION_LEN_MAX {
            for mut at in 1..self.len() {
                while at > 0 && compare(&self[at], &self[at - 1]).is_lt() {
                    self.swap(at, at - 1);
                    at -= 1;
                }
            }
            return;
        }
        let mut sources = sorted_positions(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        // Each cycle of the permutation is followed once.
        for start in 0..self.len() {
            let mut at = start;
            while sources[at] != start {
                self.swap(at, sources[at]);
                at = std::mem::replace(&mut sources[at], at);
            }
            sources[at] = at;
        }
    }
}

#[inline(never)]
fn sorted_positions(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions = Vec::from_iter(0..len);
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn agrees_with_the_stable_sort(items in prop::collection::vec((0..9u8, any::<u8>()), 0..60)) {
            let (mut actual, mut expected) = (items.clone(), items);
            actual.compact_sort_by_key(|item| item.0);
            expected.sort_by_key(|item| item.0);
            prop_assert_eq!(actual, expected);
        }
    }
}
