//! The interface shared by leaves and inner nodes.

use super::super::leaf::{self, Bound, Leaf};
use super::super::member::MemberRef;
use super::RemovedMembers;

/// A node that is less than a third full is merged with a sibling if the result is at most three
/// quarters full, so that the next insertion does not split it again.
const LEAF_MERGE_BELOW: usize = leaf::CAPACITY / 3;
const LEAF_MERGED_MAX: usize = leaf::CAPACITY * 3 / 4;

/// The data that a parent stores about a child.
#[derive(Clone, Copy)]
pub(super) struct ChildSummary {
    pub(super) key: u64,
    pub(super) count: u32,
    pub(super) first: MemberRef,
}

/// Whether a node is the first or last of its level. Such a node is split at its outer end instead
/// of in the middle, so that sequential insertion leaves full nodes.
#[derive(Clone, Copy)]
pub(super) struct Edges {
    pub(super) left: bool,
    pub(super) right: bool,
}

/// The operations shared by leaves and inner nodes.
pub(super) trait Node: Sized {
    /// Returns the number of entries of a leaf, or of children of an inner node.
    fn width(&self) -> usize;
    fn summary(&self) -> ChildSummary;
    /// Inserts a member. Returns the new right sibling if the node was split.
    fn insert(&mut self, key: u64, member: MemberRef, edges: Edges) -> Option<Box<Self>>;
    /// Removes the members at these ranks. This may leave the node empty.
    fn remove(&mut self, start: usize, count: usize, removed: &mut RemovedMembers);
    /// Appends all members below this node to `out`.
    fn collect(&self, out: &mut RemovedMembers);
    fn append(&mut self, next: Box<Self>);
    /// Returns `true` if the node should be merged with a sibling.
    fn is_sparse(&self) -> bool;
    /// Returns `true` if the node can be merged with a sibling of this width.
    fn can_merge(&self, width: usize) -> bool;
}

impl Node for Leaf {
    fn width(&self) -> usize {
        self.len()
    }

    fn summary(&self) -> ChildSummary {
        let first = self.member(0);
        ChildSummary { key: first.key(), count: self.len() as u32, first }
    }

    fn insert(&mut self, key: u64, member: MemberRef, edges: Edges) -> Option<Box<Leaf>> {
        let index = self.rank(Bound::Entry(key, member.bytes()));
        if self.len() < leaf::CAPACITY {
            self.insert_at(index, key, member);
            return None;
        }
        // Keep nodes full at either end of the tree, because an append is usually followed by more
        // appends.
        let at = match index {
            0 if edges.left => 0,
            leaf::CAPACITY if edges.right => leaf::CAPACITY,
            _ => leaf::CAPACITY / 2,
        };
        let mut right = self.split_off(at);
        if index < at || at == 0 {
            self.insert_at(index, key, member);
        } else {
            right.insert_at(index - at, key, member);
        }
        Some(right)
    }

    fn remove(&mut self, start: usize, count: usize, removed: &mut RemovedMembers) {
        removed.extend((start..start + count).map(|index| self.member(index)));
        self.remove_at(start, count);
    }

    fn collect(&self, out: &mut RemovedMembers) {
        out.extend((0..self.len()).map(|index| self.member(index)));
    }

    fn append(&mut self, next: Box<Leaf>) {
        self.append_leaf(&next);
    }

    fn is_sparse(&self) -> bool {
        self.len() < LEAF_MERGE_BELOW
    }

    fn can_merge(&self, width: usize) -> bool {
        self.len() + width <= LEAF_MERGED_MAX
    }
}
