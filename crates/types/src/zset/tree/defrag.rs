//! Defragmentation of the tree, one leaf at a time.

use tsubame_base::sys::defrag::Defrag;

use super::super::leaf::Leaf;
use super::inner::{Children, Inner};
use super::{Root, Tree};

type VisitLeaf<'a> = &'a mut dyn FnMut(&mut Leaf, &mut Defrag);

impl Tree {
    /// Defragments the leaf that contains `rank`, and the inner nodes whose first leaf it is.
    /// `visit` may replace members of the leaf with equal ones. Returns the number of members from
    /// `rank` to the end of the leaf.
    pub(in crate::zset) fn defragment_leaf(
        &mut self,
        rank: usize,
        defrag: &mut Defrag,
        visit: VisitLeaf<'_>,
    ) -> usize {
        match &mut self.root {
            Root::Leaf(leaf) => defragment_leaf(leaf, rank, defrag, visit),
            Root::Inner(inner) => defragment_inner(inner, rank, defrag, visit),
        }
    }
}

fn defragment_leaf(
    leaf: &mut Box<Leaf>,
    rank: usize,
    defrag: &mut Defrag,
    visit: VisitLeaf<'_>,
) -> usize {
    defrag.boxed(leaf);
    visit(leaf, defrag);
    leaf.len() - rank
}

fn defragment_inner(
    inner: &mut Box<Inner>,
    rank: usize,
    defrag: &mut Defrag,
    visit: VisitLeaf<'_>,
) -> usize {
    const OCCUPIED: &str = "the first `len` child slots are occupied";
    if rank == 0 {
        defrag.boxed(inner);
    }
    let (index, rank) = inner.child_for_rank(rank);
    let (visited, first) = match &mut inner.children {
        Children::Leaves(leaves) => {
            let leaf = leaves[index].as_mut().expect(OCCUPIED);
            (defragment_leaf(leaf, rank, defrag, visit), leaf.member(0))
        }
        Children::Inners(inners) => {
            let child = inners[index].as_mut().expect(OCCUPIED);
            (defragment_inner(child, rank, defrag, visit), child.first(0))
        }
    };
    inner.firsts[index] = Some(first);
    visited
}
