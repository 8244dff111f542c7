//! A sparse array: a map from 64-bit indexes to byte strings, in index order.
//!
//! It is a B+ tree with packed leaves. Memory depends on the elements and not on the gaps between
//! them. A clone takes constant time and shares all nodes, and a write copies only the shared nodes
//! on its path. Rollback and snapshots therefore need no log.
//!
//! # Invariants
//! - No subtree is empty, and the [`Span`] of each describes its elements.
//! - All leaves have the same depth. Nodes split when they are full, and are never merged.

mod leaf;
#[cfg(test)]
mod tests;

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use tsubame_base::sys::defrag::Defrag;

use self::leaf::Leaf;

const CHILDREN_MAX: usize = 32;

/// The memory of a node besides its contents.
const NODE_BYTES: usize = 2 * size_of::<usize>() + size_of::<Node>() + size_of::<Subtree>();

#[derive(Debug, Default, Clone)]
pub struct SparseArray {
    root: Option<Subtree>,
}

/// The number of elements in a range, and about their memory.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    pub count: usize,
    pub bytes: usize,
}

#[derive(Debug, Clone)]
struct Subtree {
    span: Span,
    node: Arc<Node>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Span {
    first: u64,
    last: u64,
    size: Size,
}

#[derive(Debug, Clone)]
enum Node {
    Leaf(Leaf),
    Branch(Vec<Subtree>),
}

/// Receives a leaf, and whether all its elements are wanted.
type Visit<'v, 'a> = dyn FnMut(&'a Leaf, bool) -> ControlFlow<()> + 'v;

impl SparseArray {
    pub fn size(&self) -> Size {
        self.root.as_ref().map_or_else(Size::default, |root| root.span.size)
    }

    /// Returns the memory outside this struct, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.size().bytes.saturating_sub(size_of::<Subtree>())
    }

    pub fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    /// Returns the highest index in use.
    pub fn last_index(&self) -> Option<u64> {
        self.root.as_ref().map(|root| root.span.last)
    }

    pub fn get(&self, index: u64) -> Option<&[u8]> {
        let mut subtree = self.root.as_ref()?;
        loop {
            match &*subtree.node {
                Node::Leaf(leaf) => return leaf.get(index),
                Node::Branch(children) => subtree = &children[child_for(children, index)],
            }
        }
    }

    /// Stores an element. Returns `true` if the index was unused.
    pub fn set(&mut self, index: u64, value: &[u8]) -> bool {
        let count = self.size().count;
        match &mut self.root {
            None => self.root = Some(Subtree::with(index, value)),
            Some(root) => {
                let siblings = root.set(index, value);
                if !siblings.is_empty() {
                    let children = self.root.take().into_iter().chain(siblings).collect();
                    self.root = Some(Subtree::new(Node::Branch(children)));
                }
            }
        }
        self.size().count > count
    }

    /// Removes the elements within `range`, and returns their number.
    pub fn remove(&mut self, range: &RangeInclusive<u64>) -> usize {
        let count = self.size_of(range).count;
        if count > 0 {
            self.root.take_if(|root| !root.remove(range));
        }
        while let Some(Node::Branch(children)) = self.root.as_ref().map(|root| &*root.node)
            && let [only] = &children[..]
        {
            self.root = Some(only.clone());
        }
        count
    }

    /// Measures the elements within `range` in logarithmic time.
    pub fn size_of(&self, range: &RangeInclusive<u64>) -> Size {
        self.root.as_ref().map_or_else(Size::default, |root| root.size_of(range))
    }

    /// Visits the elements within `range` until `visit` breaks.
    pub fn scan<'a>(
        &'a self,
        range: &RangeInclusive<u64>,
        is_reverse: bool,
        mut visit: impl FnMut(u64, &'a [u8]) -> ControlFlow<()>,
    ) {
        let mut visit_leaf = |leaf: &'a Leaf, is_within: bool| {
            let mut elements = leaf.iter().filter(|(index, _)| is_within || range.contains(index));
            let mut visit = |(index, value)| visit(index, value);
            match is_reverse {
                true => Vec::from_iter(elements).into_iter().rev().try_for_each(&mut visit),
                false => elements.try_for_each(&mut visit),
            }
        };
        self.root.iter().for_each(|root| _ = root.scan(range, is_reverse, &mut visit_leaf));
    }

    /// Passes the elements within `range` to `visit` until it returns `false`, and returns the
    /// index of that element. Unlike [`SparseArray::scan`], this rarely has to decode an index.
    #[inline]
    pub fn scan_values(
        &self,
        range: &RangeInclusive<u64>,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Option<u64> {
        let mut stopped_at = None;
        let mut visit_leaf = |leaf: &Leaf, is_within: bool| {
            stopped_at = leaf.scan_values((!is_within).then_some(range), &mut visit);
            if stopped_at.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        self.root.iter().for_each(|root| _ = root.scan(range, false, &mut visit_leaf));
        stopped_at
    }

    /// Copies the nodes that a clone shares.
    pub fn unshare(&mut self) {
        self.root.iter_mut().for_each(Subtree::unshare);
    }

    /// Moves the unshared allocations from the index `next` on. Returns `true` at the end.
    pub fn defragment(&mut self, defrag: &mut Defrag, next: &mut u64) -> bool {
        self.root.as_mut().is_none_or(|root| root.defragment(defrag, next))
    }
}

/// Builds an array, in linear time if the indexes ascend.
#[derive(Debug, Default)]
pub struct Builder {
    leaves: Vec<Subtree>,
    open: Leaf,
    last_index: Option<u64>,
    /// Replaces the other fields after the first index that does not ascend.
    unordered: Option<SparseArray>,
}

impl Builder {
    /// Like [`SparseArray::set`].
    pub fn add(&mut self, index: u64, value: &[u8]) -> bool {
        if self.unordered.is_none() && self.last_index >= Some(index) {
            self.unordered = Some(std::mem::take(self).finish());
        }
        if let Some(array) = &mut self.unordered {
            return array.set(index, value);
        }
        if !self.open.push(index, value) {
            self.close_leaf();
            self.open.push(index, value);
        }
        self.last_index = Some(index);
        true
    }

    pub fn finish(mut self) -> SparseArray {
        self.close_leaf();
        let mut level = self.leaves;
        while level.len() > 1 {
            let mut children = level.into_iter().peekable();
            let branches = std::iter::from_fn(|| {
                children.peek()?;
                Some(Node::Branch(children.by_ref().take(CHILDREN_MAX).collect()))
            });
            level = branches.map(Subtree::new).collect();
        }
        self.unordered.unwrap_or(SparseArray { root: level.pop() })
    }

    fn close_leaf(&mut self) {
        self.leaves.extend(self.open.take().map(Node::Leaf).map(Subtree::new));
    }
}

impl Subtree {
    fn new(node: Node) -> Self {
        Self { span: node.span(), node: Arc::new(node) }
    }

    fn with(index: u64, value: &[u8]) -> Self {
        let mut leaf = Leaf::default();
        leaf.set(index, value);
        Self::new(Node::Leaf(leaf))
    }

    /// Stores an element. Returns the new subtrees that follow this one.
    fn set(&mut self, index: u64, value: &[u8]) -> Vec<Self> {
        let Span { first, last, size } = self.span;
        if let Node::Leaf(leaf) = &*self.node
            && !(first..=last).contains(&index)
            && !leaf.has_room_for(value)
        {
            // Sequential writes then fill each leaf, and a long element is not moved.
            let new = Self::with(index, value);
            return vec![if index > last { new } else { std::mem::replace(self, new) }];
        }
        // Without a split, the new span follows from the old one.
        let grown = |count, bytes| Span {
            first: first.min(index),
            last: last.max(index),
            size: Size { count, bytes },
        };
        let node = Arc::make_mut(&mut self.node);
        let siblings = match node {
            Node::Leaf(leaf) => {
                let count = size.count + usize::from(leaf.set(index, value));
                let siblings = leaf.split();
                if siblings.is_empty() {
                    self.span = grown(count, NODE_BYTES + leaf.heap_bytes());
                    return Vec::new();
                }
                siblings.into_iter().map(Node::Leaf).collect()
            }
            Node::Branch(children) => {
                let mut at = child_for(children, index);
                // Either neighbor can take an index between them. Descending writes would otherwise
                // create a leaf for each element.
                if let [left, right, ..] = &children[at..]
                    && index > left.span.last
                    && right.span.size.bytes < left.span.size.bytes
                {
                    at += 1;
                }
                let old = children[at].span.size;
                let siblings = children[at].set(index, value);
                if siblings.is_empty() {
                    let new = children[at].span.size;
                    self.span = grown(
                        size.count + new.count - old.count,
                        size.bytes + new.bytes - old.bytes,
                    );
                    return siblings;
                }
                children.reserve_exact(siblings.len());
                children.splice(at + 1..at + 1, siblings);
                let kept = if index > last { CHILDREN_MAX } else { children.len() / 2 };
                let rest = (children.len() > CHILDREN_MAX).then(|| children.split_off(kept));
                children.shrink_to_fit();
                Vec::from_iter(rest.map(Node::Branch))
            }
        };
        self.span = node.span();
        siblings.into_iter().map(Self::new).collect()
    }

    /// Returns `false` if no element remains. The caller must then drop the subtree.
    fn remove(&mut self, range: &RangeInclusive<u64>) -> bool {
        if self.span.is_within(range) || !self.span.overlaps(range) {
            return !self.span.is_within(range);
        }
        // The first or the last element remains.
        let node = Arc::make_mut(&mut self.node);
        match node {
            Node::Leaf(leaf) => leaf.remove(range),
            Node::Branch(children) => {
                children.retain_mut(|child| child.remove(range));
                children.shrink_to_fit();
            }
        }
        self.span = node.span();
        true
    }

    fn size_of(&self, range: &RangeInclusive<u64>) -> Size {
        match &*self.node {
            _ if self.span.is_within(range) => self.span.size,
            _ if !self.span.overlaps(range) => Size::default(),
            Node::Leaf(leaf) => {
                let values = leaf.iter().filter(|(index, _)| range.contains(index));
                values.map(|(_, value)| Size { count: 1, bytes: value.len() }).sum()
            }
            Node::Branch(children) => children.iter().map(|child| child.size_of(range)).sum(),
        }
    }

    fn scan<'a>(
        &'a self,
        range: &RangeInclusive<u64>,
        is_reverse: bool,
        visit: &mut Visit<'_, 'a>,
    ) -> ControlFlow<()> {
        match &*self.node {
            _ if !self.span.overlaps(range) => ControlFlow::Continue(()),
            Node::Leaf(leaf) => visit(leaf, self.span.is_within(range)),
            Node::Branch(children) => {
                let scan = |child: &'a Self| child.scan(range, is_reverse, visit);
                match is_reverse {
                    true => children.iter().rev().try_for_each(scan),
                    false => children.iter().try_for_each(scan),
                }
            }
        }
    }

    fn unshare(&mut self) {
        if let Node::Branch(children) = Arc::make_mut(&mut self.node) {
            children.iter_mut().for_each(Self::unshare);
        }
    }

    fn defragment(&mut self, defrag: &mut Defrag, next: &mut u64) -> bool {
        if self.span.last < *next || Arc::strong_count(&self.node) > 1 {
            return true;
        }
        if !defrag.has_budget() {
            return false;
        }
        if defrag.should_copy(&self.node) {
            let empty = Node::Leaf(Leaf::default());
            self.node = Arc::new(std::mem::replace(Arc::make_mut(&mut self.node), empty));
        }
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => leaf.defragment(defrag),
            Node::Branch(children) => {
                if !children.iter_mut().all(|child| child.defragment(defrag, next)) {
                    return false;
                }
                defrag.vec(children);
            }
        }
        *next = self.span.last.saturating_add(1);
        true
    }
}

impl Node {
    fn span(&self) -> Span {
        match self {
            Self::Leaf(leaf) => {
                let size = Size { count: 0, bytes: NODE_BYTES + leaf.heap_bytes() };
                let first = leaf.iter().next().map_or(0, |(index, _)| index);
                leaf.iter().fold(Span { first, last: first, size }, |span, (last, _)| Span {
                    last,
                    size: Size { count: span.size.count + 1, ..size },
                    ..span
                })
            }
            Self::Branch(children) => {
                let own = Size { count: 0, bytes: NODE_BYTES };
                let size = children.iter().map(|child| child.span.size).chain([own]).sum();
                let (first, last) =
                    (children[0].span.first, children[children.len() - 1].span.last);
                Span { first, last, size }
            }
        }
    }
}

impl Span {
    fn is_within(self, range: &RangeInclusive<u64>) -> bool {
        *range.start() <= self.first && self.last <= *range.end()
    }

    fn overlaps(self, range: &RangeInclusive<u64>) -> bool {
        *range.start() <= self.last && self.first <= *range.end()
    }
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        let add = |a: Self, b: Self| Self { count: a.count + b.count, bytes: a.bytes + b.bytes };
        sizes.fold(Self::default(), add)
    }
}

/// Returns the position of the child that holds `index`, or that should receive it.
fn child_for(children: &[Subtree], index: u64) -> usize {
    children.partition_point(|child| child.span.first <= index).saturating_sub(1)
}
