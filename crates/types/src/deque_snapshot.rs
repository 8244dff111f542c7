//! A copy-on-write snapshot of a deque that continues to change.
//!
//! The snapshot is an ordered sequence of *runs*. A run stands for unchanged nodes that are yet to
//! be read, for nodes to skip, or for saved copies of nodes that were modified or removed. A push
//! or pop only affects the first or the last run, so its cost does not depend on the length of the
//! deque.
//!
//! # Invariants
//! - The lengths of the `Unread` and `Skipped` runs add up to the length of the deque.
//! - Adjacent runs are of different kinds.

use std::collections::VecDeque;
use std::ops::Range;

enum Run<T> {
    /// A number of nodes that are unchanged and have not been read.
    Unread(usize),
    /// A number of nodes that were added later, or have already been read or saved.
    Skipped(usize),
    /// The original versions of nodes that were modified or removed.
    Saved(VecDeque<T>),
}

impl<T> Run<T> {
    /// Returns the number of nodes of the live deque that this run covers.
    fn len(&self) -> usize {
        match self {
            Self::Unread(len) | Self::Skipped(len) => *len,
            Self::Saved(_) => 0,
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::Unread(len) | Self::Skipped(len) => *len == 0,
            Self::Saved(nodes) => nodes.is_empty(),
        }
    }

    /// Absorbs the following run if it is of the same kind. Returns `true` if it did.
    fn try_merge(&mut self, next: &mut Self) -> bool {
        match (self, next) {
            (Self::Unread(len), Self::Unread(other))
            | (Self::Skipped(len), Self::Skipped(other)) => *len += *other,
            (Self::Saved(nodes), Self::Saved(other)) => {
                if nodes.len() < other.len() {
                    nodes.drain(..).rev().for_each(|node| other.push_front(node));
                    std::mem::swap(nodes, other);
                } else {
                    nodes.append(other);
                }
            }
            _ => return false,
        }
        true
    }
}

/// Tracks which nodes of a deque a snapshot has yet to read. See the module documentation.
pub(super) struct DequeSnapshot<T> {
    runs: VecDeque<Run<T>>,
    /// Current length of the deque.
    len: usize,
}

/// A node as of the snapshot point.
pub(super) enum SnapshotNode<'a, T> {
    Live(&'a T),
    Saved(T),
}

impl<T: Clone> DequeSnapshot<T> {
    /// Starts a snapshot of a deque with `len` nodes.
    pub(super) fn new(len: usize) -> Self {
        let runs = (len > 0).then_some(Run::Unread(len)).into_iter().collect();
        Self { runs, len }
    }

    /// Saves the unread nodes in `range`. Must be called before they are modified in place.
    /// Each copy passes through `keep`.
    pub(super) fn save(&mut self, nodes: &VecDeque<T>, range: Range<usize>, keep: impl Fn(T) -> T) {
        let (index, start) = self.locate(range.start);
        let is_skipped =
            |run: &Run<T>| matches!(run, Run::Skipped(len) if range.end <= start + len);
        if range.is_empty() || self.runs.get(index).is_some_and(is_skipped) {
            return;
        }
        let mut at = range.start;
        self.rewrite_runs(range, Run::Skipped(0), |run, changed| {
            let len = run.len();
            if let Run::Unread(len) = run {
                let saved = nodes.range(at..at + len).cloned().map(&keep).collect();
                changed.extend([Run::Saved(saved), Run::Skipped(len)]);
            } else {
                changed.push(run);
            }
            at += len;
        });
    }

    /// Records that `old` nodes starting at `at` were replaced by `new` nodes. The old nodes must
    /// have been saved.
    pub(super) fn record_replacement(&mut self, at: usize, old: usize, new: usize) {
        self.rewrite_runs(at..at + old, Run::Skipped(new), |run, changed| match run {
            Run::Saved(_) => changed.push(run),
            Run::Skipped(_) => {}
            Run::Unread(_) => unreachable!("replaced nodes must be saved first"),
        });
    }

    /// Records that `nodes` were removed at index `at`, and passes the unread ones through `keep`.
    pub(super) fn record_removal(
        &mut self,
        at: usize,
        mut nodes: impl ExactSizeIterator<Item = T>,
        keep: impl Fn(T) -> T,
    ) {
        self.rewrite_runs(at..at + nodes.len(), Run::Skipped(0), |run, changed| match run {
            Run::Unread(len) => {
                changed.push(Run::Saved(nodes.by_ref().take(len).map(&keep).collect()))
            }
            Run::Skipped(len) => nodes.by_ref().take(len).for_each(drop),
            Run::Saved(_) => changed.push(run),
        });
    }

    /// Returns the next node of the snapshot, or `None` at the end.
    pub(super) fn next<'a>(&mut self, nodes: &'a VecDeque<T>) -> Option<SnapshotNode<'a, T>> {
        let (mut index, mut node_index) = (0, 0);
        loop {
            match self.runs.get_mut(index)? {
                Run::Skipped(len) => {
                    node_index += *len;
                    index += 1;
                }
                Run::Saved(saved) => {
                    let node = saved.pop_front();
                    self.coalesce(index);
                    self.coalesce(index.saturating_sub(1));
                    return node.map(SnapshotNode::Saved);
                }
                Run::Unread(len) => {
                    *len -= 1;
                    self.runs.insert(index, Run::Skipped(1));
                    self.coalesce(index + 1);
                    self.coalesce(index);
                    self.coalesce(index.saturating_sub(1));
                    return nodes.get(node_index).map(SnapshotNode::Live);
                }
            }
        }
    }

    /// Replaces the runs that cover `range` with the output of `f`, followed by `appended`.
    fn rewrite_runs(
        &mut self,
        range: Range<usize>,
        appended: Run<T>,
        mut f: impl FnMut(Run<T>, &mut Vec<Run<T>>),
    ) {
        let (first, end) = (self.split_at(range.start), self.split_at(range.end));
        let runs: Vec<Run<T>> = self.runs.drain(first..end).collect();
        let mut changed = Vec::new();
        for run in runs {
            self.len -= run.len();
            f(run, &mut changed);
        }
        changed.push(appended);
        let end = first + changed.len();
        for (run, index) in changed.into_iter().zip(first..) {
            self.len += run.len();
            self.runs.insert(index, run);
        }
        (first.saturating_sub(1)..end).rev().for_each(|index| self.coalesce(index));
    }

    /// Returns the index of the run that starts at node `at`, splitting a run if necessary.
    fn split_at(&mut self, at: usize) -> usize {
        let (index, start) = self.locate(at);
        if at == start {
            return index;
        }
        let rest = match &mut self.runs[index] {
            Run::Unread(len) => Run::Unread(std::mem::replace(len, at - start) - (at - start)),
            Run::Skipped(len) => Run::Skipped(std::mem::replace(len, at - start) - (at - start)),
            Run::Saved(_) => unreachable!("a saved run covers no live nodes"),
        };
        self.runs.insert(index + 1, rest);
        index + 1
    }

    /// Returns the index of the run that contains node `at`, and the index of its first node.
    /// Searches from the nearer end.
    fn locate(&self, at: usize) -> (usize, usize) {
        if at < self.len / 2 {
            let mut start = 0;
            for (index, run) in self.runs.iter().enumerate() {
                if at < start + run.len() {
                    return (index, start);
                }
                start += run.len();
            }
        }
        let mut end = self.len;
        for (index, run) in self.runs.iter().enumerate().rev() {
            if at >= end {
                return (index + 1, end);
            }
            end -= run.len();
            if at >= end {
                return (index, end);
            }
        }
        (0, 0)
    }

    /// Removes the run if it is empty. Otherwise merges it with the next run if they are of the
    /// same kind.
    fn coalesce(&mut self, index: usize) {
        let Some(run) = self.runs.get(index) else { return };
        if run.is_empty() {
            self.runs.remove(index);
            return;
        }
        if let Some(mut next) = self.runs.remove(index + 1)
            && !self.runs[index].try_merge(&mut next)
        {
            self.runs.insert(index + 1, next);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn snapshot_is_unaffected_by_concurrent_changes(
            len in 0usize..30,
            ops in vec((0..6, 0usize..30, 0usize..5, 0usize..5), 0..60),
        ) {
            let mut nodes: VecDeque<usize> = (0..len).collect();
            let (mut snapshot, mut read) = (DequeSnapshot::new(len), Vec::new());
            let mut read_next = |snapshot: &mut DequeSnapshot<usize>, nodes: &VecDeque<usize>| {
                let next = snapshot.next(nodes).map(|node| match node {
                    SnapshotNode::Live(node) => *node,
                    SnapshotNode::Saved(node) => node,
                });
                read.extend(next);
                next.is_some()
            };
            for (op, at, count, more) in ops {
                let start = at.min(nodes.len());
                let range = start..(start + count).min(nodes.len());
                match op {
                    0 => {
                        snapshot.save(&nodes, range.clone(), |node| node);
                        nodes.range_mut(range).for_each(|node| *node += 1000);
                    }
                    1 => {
                        let removed: Vec<usize> = nodes.drain(range).collect();
                        snapshot.record_removal(start, removed.into_iter(), |node| node);
                    }
                    2 => {
                        snapshot.save(&nodes, range.clone(), |node| node);
                        snapshot.record_replacement(start, range.len(), more);
                        nodes.drain(range);
                        (0..more).for_each(|_| nodes.insert(start, 2000));
                    }
                    _ => _ = read_next(&mut snapshot, &nodes),
                }
                prop_assert_eq!(snapshot.len, nodes.len());
                let kinds = snapshot.runs.iter().map(std::mem::discriminant).collect::<Vec<_>>();
                prop_assert!(kinds.windows(2).all(|pair| pair[0] != pair[1]));
            }
            while read_next(&mut snapshot, &nodes) {}
            prop_assert_eq!(read, (0..len).collect::<Vec<_>>());
        }
    }
}
