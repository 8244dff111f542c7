//! What the differences and intersections of sets and sorted sets share.

use std::cmp::Reverse;
use std::collections::HashSet;

use tsubame_base::CompactSort;
use tsubame_types::listpack::Value;

use super::cost::{OFFLOAD_THRESHOLD, STEPS_PER_UPDATE, net_steps};

/// A set or a sorted set.
pub(super) trait Operand<'a>: Copy {
    /// Returns an upper bound for the number of members.
    fn len(self) -> usize;
    fn has(self, member: Value<'_>) -> bool;
    fn members(self) -> impl Iterator<Item = Value<'a>>;
}

/// Returns the cost of an intersection whose inputs are in ascending order of length.
///
/// The first input that lacks a member ends its search, so many inputs often cost little more than
/// two. If that decides about offloading, a sample of the members is searched.
pub(super) fn intersection_steps<'a, T: Operand<'a>>(
    mut operands: impl ExactSizeIterator<Item = T> + Clone,
) -> usize {
    const SAMPLES: usize = 16;
    let count = operands.len();
    let Some(smallest) = operands.next() else { return 0 };
    let steps_max = net_steps(smallest.len() * count, count);
    if steps_max < OFFLOAD_THRESHOLD || smallest.len() >= OFFLOAD_THRESHOLD {
        return steps_max;
    }
    let stride = smallest.len().div_ceil(SAMPLES);
    let steps = |member| 1 + operands.clone().take_while(|other| other.has(member)).count();
    net_steps(smallest.members().step_by(stride).map(steps).sum::<usize>() * stride, count)
}

/// The members that a difference removes from its first input.
///
/// Searching each of K inputs for each of N members would take N × K steps. Small inputs are
/// therefore merged into one table, so that the cost is at most proportional to all members.
pub(super) struct Subtrahend<'a, T> {
    merged: HashSet<Value<'a>, ahash::RandomState>,
    searched: Vec<T>,
}

impl<'a, T: Operand<'a>> Subtrahend<'a, T> {
    /// Prepares for about `lookups` calls of [`Subtrahend::contains`].
    pub(super) fn new(operands: impl Iterator<Item = T>, lookups: usize) -> Self {
        let mut merged = HashSet::with_hasher(ahash::RandomState::new());
        let mut searched = Vec::new();
        for operand in operands {
            if merge_steps(operand) < lookups {
                merged.extend(operand.members().map(Value::canonical));
            } else {
                searched.push(operand);
            }
        }
        // Larger inputs are more likely to contain a member.
        searched.compact_sort_by_key(|operand| Reverse(operand.len()));
        Self { merged, searched }
    }

    /// Returns the cost of creating a subtrahend and using it `lookups` times.
    pub(super) fn steps(operands: impl Iterator<Item = T>, lookups: usize) -> usize {
        let (mut steps, mut has_merged) = (lookups, false);
        for operand in operands {
            steps += merge_steps(operand).min(lookups);
            has_merged |= merge_steps(operand) < lookups;
        }
        steps + if has_merged { lookups } else { 0 }
    }

    #[inline]
    pub(super) fn contains(&self, member: Value<'a>) -> bool {
        !self.merged.is_empty() && self.merged.contains(&member.canonical())
            || self.searched.iter().any(|operand| operand.has(member))
    }
}

fn merge_steps<'a>(operand: impl Operand<'a>) -> usize {
    operand.len() * STEPS_PER_UPDATE
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::ops::Range;

    use super::*;

    /// A range of integers that counts the accesses to its members.
    #[derive(Clone, Copy)]
    struct Counted<'a>(&'a Range<i64>, &'a Cell<usize>);

    impl<'a> Operand<'a> for Counted<'a> {
        fn len(self) -> usize {
            self.0.clone().count()
        }

        fn has(self, member: Value<'_>) -> bool {
            self.1.set(self.1.get() + 1);
            matches!(member.canonical(), Value::Int(int) if self.0.contains(&int))
        }

        fn members(self) -> impl Iterator<Item = Value<'a>> {
            self.0.clone().map(Value::Int).inspect(move |_| self.1.set(self.1.get() + 1))
        }
    }

    #[test]
    fn small_inputs_are_read_once_and_large_ones_are_searched() {
        let small = (0..100).map(|n| 5 * n..5 * n + 5);
        let (ranges, accesses) =
            (Vec::from_iter(small.chain(std::iter::once(900..100_000))), Cell::new(0));
        let subtrahend = Subtrahend::new(ranges.iter().map(|it| Counted(it, &accesses)), 1000);
        assert_eq!((0..1000).filter(|n| !subtrahend.contains(Value::Int(*n))).count(), 400);
        assert_eq!(accesses.get(), 500 + 500);
        assert!(subtrahend.contains(Value::Str(b"7")));
    }
}
