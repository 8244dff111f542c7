//! A counted B+ tree that orders the members of a large sorted set.
//!
//! Leaves reference members in order of score, then bytes. An inner node has up to 36 children, and
//! stores the member count and the first entry of each. One descent therefore finds the rank of an
//! entry or the entry at a rank, in three or four nodes for a million members. Score ranges and
//! lexicographic ranges are converted to rank ranges, so there is only one way to read or remove a
//! range. The tree does not own the members ([`super::member`]).
//!
//! Unlike the skiplist of Redis and Valkey, it needs no per-level pointers and avoids about 20
//! dependent cache misses per lookup.
//!
//! # Invariants
//! - All leaves are at the same depth. No node is empty, and an inner root has at least two
//!   children.
//! - `counts[i]` is the number of members below child `i`. `keys[i]` and `firsts[i]` are its first
//!   entry.

mod cursor;
mod defrag;
mod inner;
mod node;

use smallvec::SmallVec;

pub(super) use self::cursor::Cursor;
use self::inner::{Child, Children, FAN_OUT, Inner, node};
use self::node::{Edges, Node};
use super::leaf::{Bound, Leaf, partition_point};
use super::member::MemberRef;

/// Members that were removed from the tree. Usually there is only one.
pub(super) type RemovedMembers = SmallVec<[MemberRef; 2]>;

enum Root {
    Leaf(Box<Leaf>),
    Inner(Box<Inner>),
}

pub(super) struct Tree {
    root: Root,
    len: usize,
}

impl Tree {
    pub(super) fn new() -> Self {
        Self { root: Root::Leaf(Box::new(Leaf::new())), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Inserts a member that is not in the tree, at its current score.
    pub(super) fn insert(&mut self, member: MemberRef) {
        let key = member.key();
        let edges = Edges { left: true, right: true };
        self.len += 1;
        let split = match &mut self.root {
            Root::Leaf(leaf) => leaf.insert(key, member, edges).map(Child::Leaf),
            Root::Inner(inner) => inner.insert(key, member, edges).map(Child::Inner),
        };
        let Some(right) = split else { return };
        // The root was split, so add a new root above the two halves.
        let empty = Root::Leaf(Box::new(Leaf::new()));
        let mut root = match std::mem::replace(&mut self.root, empty) {
            Root::Leaf(left) => {
                let mut root = Inner::new(Children::Leaves([const { None }; FAN_OUT]));
                root.insert_child(0, left.summary(), Child::Leaf(left));
                root
            }
            Root::Inner(left) => {
                let mut root = Inner::new(Children::Inners([const { None }; FAN_OUT]));
                root.insert_child(0, left.summary(), Child::Inner(left));
                root
            }
        };
        let summary = match &right {
            Child::Leaf(leaf) => leaf.summary(),
            Child::Inner(inner) => inner.summary(),
        };
        root.insert_child(1, summary, right);
        self.root = Root::Inner(Box::new(root));
    }

    /// Removes the members with ranks `start..start + count` and appends them to `removed`.
    pub(super) fn remove_ranks(
        &mut self,
        start: usize,
        count: usize,
        removed: &mut RemovedMembers,
    ) {
        if count == 0 {
            return;
        }
        assert!(start + count <= self.len);
        self.len -= count;
        if self.len == 0 {
            match &self.root {
                Root::Leaf(leaf) => leaf.collect(removed),
                Root::Inner(inner) => inner.collect(removed),
            }
            self.root = Root::Leaf(Box::new(Leaf::new()));
            return;
        }
        match &mut self.root {
            Root::Leaf(leaf) => leaf.remove(start, count, removed),
            Root::Inner(inner) => inner.remove(start, count, removed),
        }
        while let Root::Inner(inner) = &mut self.root
            && inner.len == 1
        {
            self.root = match &mut inner.children {
                Children::Leaves(leaves) => {
                    Root::Leaf(leaves[0].take().expect("the root has one child"))
                }
                Children::Inners(inners) => {
                    Root::Inner(inners[0].take().expect("the root has one child"))
                }
            };
        }
    }

    /// Returns the number of members before the bound.
    pub(super) fn rank(&self, bound: Bound<'_>) -> usize {
        let mut inner = match &self.root {
            Root::Leaf(leaf) => return leaf.rank(bound),
            Root::Inner(inner) => inner,
        };
        let mut rank = 0;
        loop {
            let index = inner.child_for_bound(bound);
            rank += inner.count_before(index);
            match &inner.children {
                Children::Leaves(leaves) => return rank + node(leaves, index).rank(bound),
                Children::Inners(inners) => {
                    inner =
                        inners[index].as_ref().expect("the first `len` child slots are occupied");
                }
            }
        }
    }

    /// Returns the number of members that satisfy `is_before`, which must hold for a prefix of the
    /// members.
    pub(super) fn rank_by(&self, mut is_before: impl FnMut(MemberRef) -> bool) -> usize {
        let mut inner = match &self.root {
            Root::Leaf(leaf) => return leaf.rank_by(is_before),
            Root::Inner(inner) => inner,
        };
        let mut rank = 0;
        loop {
            let index =
                partition_point(inner.len, |index| is_before(inner.first(index))).saturating_sub(1);
            rank += inner.count_before(index);
            match &inner.children {
                Children::Leaves(leaves) => return rank + node(leaves, index).rank_by(is_before),
                Children::Inners(inners) => {
                    inner =
                        inners[index].as_ref().expect("the first `len` child slots are occupied");
                }
            }
        }
    }

    /// Returns a cursor that is positioned just before the member at `rank`.
    pub(super) fn cursor(&self, rank: usize) -> Cursor<'_> {
        debug_assert!(rank <= self.len);
        let mut path = SmallVec::new();
        let mut inner = match &self.root {
            Root::Leaf(leaf) => return Cursor { path, leaf, at: rank },
            Root::Inner(inner) => inner,
        };
        // The position after the last member is at the end of the last leaf.
        let (mut rest, past_end) = if rank == self.len { (rank - 1, 1) } else { (rank, 0) };
        loop {
            let (index, within) = inner.child_for_rank(rest);
            path.push((&**inner, index));
            rest = within;
            match &inner.children {
                Children::Leaves(leaves) => {
                    return Cursor { path, leaf: node(leaves, index), at: rest + past_end };
                }
                Children::Inners(inners) => {
                    inner =
                        inners[index].as_ref().expect("the first `len` child slots are occupied");
                }
            }
        }
    }

    /// Returns the total size of the nodes in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        fn inner_bytes(inner: &Inner) -> usize {
            let below = match &inner.children {
                Children::Leaves(_) => inner.len * size_of::<Leaf>(),
                Children::Inners(inners) => inners.iter().flatten().map(|i| inner_bytes(i)).sum(),
            };
            size_of::<Inner>() + below
        }
        match &self.root {
            Root::Leaf(_) => size_of::<Leaf>(),
            Root::Inner(inner) => inner_bytes(inner),
        }
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        fn check(inner: &Inner, root: bool) -> usize {
            assert!(inner.len >= if root { 2 } else { 1 });
            let mut depth = None;
            for index in 0..inner.len {
                let (summary, below) = match &inner.children {
                    Children::Leaves(leaves) => {
                        let leaf = node(leaves, index);
                        leaf.check_invariants();
                        assert!(leaf.len() > 0);
                        (leaf.summary(), 0)
                    }
                    Children::Inners(inners) => {
                        let child = node(inners, index);
                        (child.summary(), check(child, false))
                    }
                };
                assert_eq!(*depth.get_or_insert(below), below);
                assert_eq!(inner.counts[index], summary.count);
                assert_eq!(inner.keys[index], summary.key);
                assert_eq!(inner.firsts[index], Some(summary.first));
            }
            depth.unwrap_or(0) + 1
        }
        let count = match &self.root {
            Root::Leaf(leaf) => {
                leaf.check_invariants();
                leaf.len()
            }
            Root::Inner(inner) => {
                check(inner, true);
                inner.count_before(inner.len)
            }
        };
        assert_eq!(count, self.len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_fill_their_size_classes() {
        assert_eq!(size_of::<Leaf>(), 512);
        assert!(size_of::<Inner>() <= 1024);
    }
}
