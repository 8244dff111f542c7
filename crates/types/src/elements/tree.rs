//! A B+ tree with subtree counts: a sorted multiset with access by rank.
//!
//! The nodes are vectors with little spare capacity, so the memory per key does not depend on how
//! full they are. Insertion, removal and access by rank are O(log n).
//!
//! # Invariants
//! - All leaves are at the same depth. Only the root can be empty, and an inner root has at least
//!   two children.
//! - `first` is the smallest key below a node, and `len` is the number of those keys.

use std::mem;

use tsubame_base::sys::allocation_bytes;
use tsubame_base::sys::defrag::Defrag;

/// A node is split when it has this many keys or children.
const WIDTH: usize = if cfg!(test) { 8 } else { 128 };

/// A node grows by at most this many keys or children at a time.
const GROWTH_MAX: usize = WIDTH / 8;

#[derive(Debug, Clone, Default)]
pub(super) struct Tree<K> {
    first: K,
    len: usize,
    node: Node<K>,
}

#[derive(Debug, Clone)]
enum Node<K> {
    Leaf(Vec<K>),
    Inner(Vec<Tree<K>>),
}

impl<K> Default for Node<K> {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl<K: Copy + Ord + Default> Tree<K> {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn first(&self) -> Option<K> {
        (self.len > 0).then_some(self.first)
    }

    /// Returns the number of keys that are smaller than `bound`.
    pub(super) fn rank(&self, bound: K) -> usize {
        match &self.node {
            Node::Leaf(keys) => keys.partition_point(|key| *key < bound),
            Node::Inner(children) => {
                let before = &children[..children.partition_point(|it| it.first < bound)];
                before.split_last().map_or(0, |(last, others)| {
                    others.iter().map(Self::len).sum::<usize>() + last.rank(bound)
                })
            }
        }
    }

    pub(super) fn get(&self, rank: usize) -> Option<K> {
        match &self.node {
            Node::Leaf(keys) => keys.get(rank).copied(),
            Node::Inner(children) => {
                let (index, rank) = child_for_rank(children, rank)?;
                children[index].get(rank)
            }
        }
    }

    pub(super) fn insert(&mut self, key: K) {
        if let Some(right) = self.insert_below(key) {
            *self = Self::from_node(Node::Inner(vec![mem::take(self), right]));
        }
    }

    /// Removes one copy of a key, which must be in the tree.
    pub(super) fn remove(&mut self, key: K) {
        self.remove_below(key);
        while let Node::Inner(children) = &mut self.node
            && children.len() <= 1
        {
            *self = children.pop().unwrap_or_default();
        }
    }

    /// Returns the size of the nodes in bytes. For several nodes, it is an estimate.
    pub(super) fn heap_bytes(&self) -> usize {
        match &self.node {
            Node::Leaf(keys) => allocation_bytes(keys.capacity() * size_of::<K>()),
            Node::Inner(_) => self.len * size_of::<K>() * 5 / 4,
        }
    }

    /// Defragments the leaves from `rank` on. Returns `true` if the tree is complete.
    pub(super) fn defragment(&mut self, defrag: &mut Defrag, rank: &mut usize) -> bool {
        while *rank < self.len && defrag.has_budget() {
            *rank += self.defragment_leaf(defrag, *rank);
        }
        *rank >= self.len
    }

    /// Defragments the leaf that contains `rank`, and the inner nodes that start there. Returns the
    /// number of keys from `rank` to the end of the leaf.
    fn defragment_leaf(&mut self, defrag: &mut Defrag, rank: usize) -> usize {
        match &mut self.node {
            Node::Leaf(keys) => {
                defrag.vec(keys);
                keys.len() - rank
            }
            Node::Inner(children) => {
                if rank == 0 {
                    defrag.vec(children);
                }
                let (index, rank) = child_for_rank(children, rank).expect("the rank is in range");
                children[index].defragment_leaf(defrag, rank)
            }
        }
    }

    fn from_node(node: Node<K>) -> Self {
        let len = match &node {
            Node::Leaf(keys) => keys.len(),
            Node::Inner(children) => children.iter().map(Self::len).sum(),
        };
        Self { first: node.first(), len, node }
    }

    /// Returns the new right sibling if the node was split.
    fn insert_below(&mut self, key: K) -> Option<Self> {
        let split = match &mut self.node {
            Node::Leaf(keys) => {
                let index = keys.partition_point(|other| *other <= key);
                insert_or_split(keys, index, key).map(Node::Leaf)
            }
            Node::Inner(children) => {
                let index = child_for_key(children, key);
                let right = children[index].insert_below(key);
                right.and_then(|it| insert_or_split(children, index + 1, it)).map(Node::Inner)
            }
        };
        let right = split.map(Self::from_node);
        self.len = self.len + 1 - right.as_ref().map_or(0, Self::len);
        self.first = self.node.first();
        right
    }

    fn remove_below(&mut self, key: K) {
        match &mut self.node {
            Node::Leaf(keys) => {
                remove_and_shrink(keys, keys.binary_search(&key).expect("the key is in the tree"));
            }
            Node::Inner(children) => {
                let index = child_for_key(children, key);
                children[index].remove_below(key);
                merge_if_sparse(children, index);
            }
        }
        self.len -= 1;
        self.first = self.node.first();
    }
}

impl<K: Copy + Default> Node<K> {
    fn first(&self) -> K {
        match self {
            Self::Leaf(keys) => keys.first().copied().unwrap_or_default(),
            Self::Inner(children) => children.first().map(|it| it.first).unwrap_or_default(),
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Leaf(keys) => keys.len(),
            Self::Inner(children) => children.len(),
        }
    }
}

/// Returns the last child that can contain `key`. If any child contains it, that one does.
fn child_for_key<K: Ord>(children: &[Tree<K>], key: K) -> usize {
    children.partition_point(|child| child.first <= key).saturating_sub(1)
}

/// Returns the child that contains `rank`, and the rank within it.
fn child_for_rank<K>(children: &[Tree<K>], mut rank: usize) -> Option<(usize, usize)> {
    for (index, child) in children.iter().enumerate() {
        if rank < child.len {
            return Some((index, rank));
        }
        rank -= child.len;
    }
    None
}

/// Removes the child at `index` if it is empty, or merges it with a sibling if both are small.
fn merge_if_sparse<K: Copy + Default>(children: &mut Vec<Tree<K>>, index: usize) {
    let width = children[index].node.width();
    if width == 0 {
        remove_and_shrink(children, index);
        return;
    }
    let fits = |sibling: &usize| {
        children.get(*sibling).is_some_and(|it| it.node.width() + width <= WIDTH * 3 / 4)
    };
    let siblings = [index.wrapping_sub(1), index + 1];
    let sibling = (width <= WIDTH / 4).then(|| siblings.into_iter().find(fits));
    let Some(sibling) = sibling.flatten() else { return };
    let right = remove_and_shrink(children, index.max(sibling));
    let left = &mut children[index.min(sibling)];
    left.len += right.len;
    match (&mut left.node, right.node) {
        (Node::Leaf(left), Node::Leaf(right)) => append_exact(left, right),
        (Node::Inner(left), Node::Inner(right)) => append_exact(left, right),
        _ => unreachable!("all leaves are at the same depth"),
    }
}

/// Inserts an item. Returns the upper half of the items if the node has become full.
fn insert_or_split<T>(items: &mut Vec<T>, index: usize, item: T) -> Option<Vec<T>> {
    if items.len() == items.capacity() {
        items.reserve_exact((items.len() / 4).clamp(1, GROWTH_MAX));
    }
    items.insert(index, item);
    (items.len() == WIDTH).then(|| {
        let right = items.split_off(WIDTH / 2);
        items.shrink_to_fit();
        right
    })
}

fn remove_and_shrink<T>(items: &mut Vec<T>, index: usize) -> T {
    let item = items.remove(index);
    if items.capacity() > items.len() + 2 * GROWTH_MAX {
        items.shrink_to_fit();
    }
    item
}

fn append_exact<T>(items: &mut Vec<T>, more: Vec<T>) {
    items.reserve_exact(more.len());
    items.extend(more);
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Checks the invariants, and returns the depth.
    fn check(tree: &Tree<u8>) -> usize {
        assert!(tree.node.width() < WIDTH && tree.first() == tree.get(0));
        let Node::Inner(children) = &tree.node else { return 0 };
        assert_eq!(tree.len, children.iter().map(Tree::len).sum::<usize>());
        let depth = check(&children[0]);
        assert!(children[1..].iter().all(|child| check(child) == depth));
        assert!(children.iter().all(|child| child.len > 0));
        depth + 1
    }

    proptest! {
        /// The keys are few, so equal ones span several nodes.
        #[test]
        fn tree_matches_a_sorted_vector(
            ops in vec((0..40u8, proptest::option::weighted(0.3, any::<usize>())), 0..400),
            last_removals in vec(any::<usize>(), 400),
        ) {
            let (mut tree, mut model) = (Tree::default(), Vec::new());
            let last_ops = last_removals.into_iter().map(|it| (it as u8 % 40, Some(it)));
            for (key, removal) in ops.into_iter().chain(last_ops) {
                let rank = model.partition_point(|other| *other < key);
                prop_assert_eq!((tree.rank(key), tree.get(rank)), (rank, model.get(rank).copied()));
                match removal {
                    Some(_) if model.is_empty() => {}
                    Some(index) => tree.remove(model.remove(index % model.len())),
                    None => {
                        model.insert(rank, key);
                        tree.insert(key);
                    }
                }
                check(&tree);
                prop_assert_eq!(tree.len(), model.len());
            }
            prop_assert_eq!(check(&tree), 0);
        }
    }
}
