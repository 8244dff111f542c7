//! A persistent B-tree: a sequence of items that are addressed by cumulative size.
//!
//! Nodes are immutable and shared between copies. A change rebuilds one node per level. Nodes are
//! removed when they become empty, but never merged, so the height is logarithmic in the number of
//! insertions.

use std::iter::Sum;
use std::sync::Arc;

use crate::relocate::{Relocator, Walk};

/// The largest number of children of a node. Unit tests use a small one to get tall trees.
const FANOUT: usize = if cfg!(test) { 3 } else { 24 };

/// Returns the memory of an `Arc` with contents of this size. The allocator has four size classes
/// for each doubling.
#[inline]
pub(crate) fn arc_bytes(contents: usize) -> usize {
    let bytes = 2 * size_of::<usize>() + contents;
    let mask = (usize::MAX >> 3 >> (bytes - 1).leading_zeros()) | 7;
    (bytes + mask) & !mask
}

/// The size of an item, or the total of several.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Size {
    /// The number of positions. An item has at least one.
    pub(crate) count: usize,
    /// The length of the text.
    pub(crate) text: usize,
    /// The allocated bytes.
    pub(crate) heap: usize,
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), |a, b| Self {
            count: a.count + b.count,
            text: a.text + b.text,
            heap: a.heap + b.heap,
        })
    }
}

pub(crate) trait Item: Clone {
    fn size(&self) -> Size;

    /// Offers the allocations of the item to `walk`. Returns `None` if its budget ran out.
    fn relocate(&mut self, _walk: &mut Walk<'_, impl Relocator>) -> Option<()> {
        Some(())
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Tree<T> {
    size: Size,
    node: Node<T>,
}

#[derive(Debug, Clone)]
enum Node<T> {
    Empty,
    Leaf(Arc<[T]>),
    Branch(Arc<[Tree<T>]>),
}

impl<T: Item> Tree<T> {
    pub(crate) fn new(items: Vec<T>) -> Self {
        Self::join(group(items, Node::Leaf))
    }

    /// Returns the item that contains `offset`, and the offset within it. `measure` selects the
    /// unit of both.
    pub(crate) fn seek(&self, offset: usize, measure: fn(Size) -> usize) -> Option<(&T, usize)> {
        let (mut tree, mut offset) = (self, offset);
        if offset >= measure(self.size) {
            return None;
        }
        loop {
            match &tree.node {
                Node::Empty => return None,
                Node::Leaf(items) => {
                    return Some(&items[locate(items, &mut offset, measure)]).zip(Some(offset));
                }
                Node::Branch(children) => tree = &children[locate(children, &mut offset, measure)],
            }
        }
    }

    /// Returns the item that contains `position`, and the position within it.
    pub(crate) fn get(&self, position: usize) -> Option<(&T, usize)> {
        self.seek(position, |size| size.count)
    }

    /// Returns the position of the first item for which `is_before` is false. The items must be
    /// partitioned by it.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool + Copy) -> usize {
        match &self.node {
            Node::Empty => 0,
            Node::Leaf(items) => total(&items[..items.partition_point(is_before)]).count,
            Node::Branch(children) => {
                let at = children[1..].partition_point(|child| is_before(child.first()));
                total(&children[..at]).count + children[at].partition_point(is_before)
            }
        }
    }

    /// Inserts `items` at `position`, which is the start of an item or the end of the tree.
    pub(crate) fn insert(&mut self, position: usize, items: Vec<T>) {
        *self = Self::join(self.spliced(position, 0, items));
    }

    /// Replaces the item that contains `position` with `items`.
    pub(crate) fn replace(&mut self, position: usize, items: Vec<T>) {
        *self = Self::join(self.spliced(position, 1, items));
    }

    fn first(&self) -> &T {
        match &self.node {
            Node::Empty => unreachable!("only a root is empty"),
            Node::Leaf(items) => &items[0],
            Node::Branch(children) => children[0].first(),
        }
    }

    /// Returns the trees, all as high as this one, that replace it after a change.
    fn spliced(&self, mut position: usize, removed: usize, new: Vec<T>) -> Vec<Self> {
        match &self.node {
            Node::Empty => group(new, Node::Leaf),
            Node::Leaf(items) => {
                let at = locate(items, &mut position, |size| size.count);
                let at = at + usize::from(position == items[at].size().count);
                group(with_replaced(items, at, removed, new), Node::Leaf)
            }
            Node::Branch(children) => {
                let at = locate(children, &mut position, |size| size.count);
                let new = children[at].spliced(position, removed, new);
                group(with_replaced(children, at, 1, new), Node::Branch)
            }
        }
    }

    /// Makes one tree of several that have the same height.
    fn join(mut trees: Vec<Self>) -> Self {
        while trees.len() > 1 {
            trees = group(trees, Node::Branch);
        }
        let mut root = trees.pop().unwrap_or(Self { size: Size::default(), node: Node::Empty });
        while let Node::Branch(children) = &root.node
            && let [only] = &**children
        {
            root = only.clone();
        }
        root
    }
}

impl<T: Item> Item for Tree<T> {
    fn size(&self) -> Size {
        self.size
    }

    fn relocate(&mut self, walk: &mut Walk<'_, impl Relocator>) -> Option<()> {
        walk.visit(self.size.heap, |walk| match &mut self.node {
            Node::Empty => Some(()),
            Node::Leaf(items) => relocate_node(items, walk),
            Node::Branch(children) => relocate_node(children, walk),
        })
    }
}

fn relocate_node<C: Item>(node: &mut Arc<[C]>, walk: &mut Walk<'_, impl Relocator>) -> Option<()> {
    for child in Arc::get_mut(node).into_iter().flatten() {
        child.relocate(walk)?;
    }
    walk.slice(node)
}

fn total<C: Item>(children: &[C]) -> Size {
    children.iter().map(C::size).sum()
}

/// Returns the index of the child that contains `offset`, or else of the last one. Makes `offset`
/// relative to that child.
fn locate<C: Item>(children: &[C], offset: &mut usize, measure: fn(Size) -> usize) -> usize {
    for (at, child) in children[..children.len() - 1].iter().enumerate() {
        let Some(rest) = offset.checked_sub(measure(child.size())) else { return at };
        *offset = rest;
    }
    children.len() - 1
}

fn with_replaced<C: Clone>(children: &[C], at: usize, removed: usize, new: Vec<C>) -> Vec<C> {
    let (before, after) = (&children[..at], &children[at + removed..]);
    before.iter().cloned().chain(new).chain(after.iter().cloned()).collect()
}

/// Distributes `children` evenly over the fewest nodes that can hold them.
fn group<C: Item, T>(children: Vec<C>, wrap: fn(Arc<[C]>) -> Node<T>) -> Vec<Tree<T>> {
    let mut children = children.into_iter();
    let nodes_left = (1..=children.len().div_ceil(FANOUT)).rev();
    let trees = nodes_left.map(|nodes_left| {
        let len = children.len().div_ceil(nodes_left);
        let node: Arc<[C]> = children.by_ref().take(len).collect();
        let mut size = total(&node);
        size.heap += arc_bytes(size_of_val(&*node));
        Tree { size, node: wrap(node) }
    });
    trees.collect()
}
