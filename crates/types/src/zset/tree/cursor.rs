//! Iteration over the members of the tree.

use smallvec::SmallVec;

use super::super::leaf::Leaf;
use super::super::member::MemberRef;
use super::inner::{Children, Inner, node};

/// A position between two members that can move in both directions.
#[derive(Clone)]
pub(in crate::zset) struct Cursor<'a> {
    pub(super) path: SmallVec<[(&'a Inner, usize); 6]>,
    pub(super) leaf: &'a Leaf,
    pub(super) at: usize,
}

/// Number of members to prefetch ahead within a leaf.
const PREFETCH_DISTANCE: usize = 8;

impl Cursor<'_> {
    pub(in crate::zset) fn next(&mut self) -> Option<MemberRef> {
        if self.at == self.leaf.len() {
            if !self.move_leaf(true) {
                return None;
            }
            self.at = 0;
            (0..self.leaf.len().min(PREFETCH_DISTANCE))
                .for_each(|at| self.leaf.member(at).prefetch());
        }
        let member = self.leaf.member(self.at);
        self.at += 1;
        if self.at + PREFETCH_DISTANCE <= self.leaf.len() {
            self.leaf.member(self.at + PREFETCH_DISTANCE - 1).prefetch();
        }
        Some(member)
    }

    pub(in crate::zset) fn prev(&mut self) -> Option<MemberRef> {
        if self.at == 0 {
            if !self.move_leaf(false) {
                return None;
            }
            self.at = self.leaf.len();
            let start = self.at.saturating_sub(PREFETCH_DISTANCE);
            (start..self.at).for_each(|at| self.leaf.member(at).prefetch());
        }
        self.at -= 1;
        if let Some(ahead) = self.at.checked_sub(PREFETCH_DISTANCE) {
            self.leaf.member(ahead).prefetch();
        }
        Some(self.leaf.member(self.at))
    }

    /// Moves to the adjacent leaf. Returns `false` if there is none.
    fn move_leaf(&mut self, forward: bool) -> bool {
        let step = |inner: &Inner, index: usize| {
            if forward {
                Some(index + 1).filter(|&index| index < inner.len)
            } else {
                index.checked_sub(1)
            }
        };
        let Some(depth) =
            self.path.iter().rposition(|&(inner, index)| step(inner, index).is_some())
        else {
            return false;
        };
        let height = self.path.len();
        self.path.truncate(depth + 1);
        let (inner, index) = self.path[depth];
        self.path[depth].1 = step(inner, index).expect("checked above");
        loop {
            let (inner, index) = self.path[self.path.len() - 1];
            match &inner.children {
                Children::Leaves(leaves) => {
                    debug_assert_eq!(self.path.len(), height);
                    self.leaf = node(leaves, index);
                    return true;
                }
                Children::Inners(inners) => {
                    let child = node(inners, index);
                    self.path.push((child, if forward { 0 } else { child.len - 1 }));
                }
            }
        }
    }
}
