//! Defragments the B-trees of the standard library.
//!
//! Their nodes cannot be moved from outside. However, a key lies inside its node, so its address
//! identifies the slab. Removing a run of keys frees their nodes, and inserting them again
//! allocates new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use super::{Defrag, LARGE_BYTES};

/// The number of keys that are reinserted together. The nodes at both ends of a run may survive.
const RUN_LEN: usize = 128;
/// The minimum number of keys in a node other than the root.
const NODE_LEN_MIN: usize = 5;
/// The maximum number of keys in a node.
const NODE_LEN_MAX: usize = 11;

/// The keys of a B-tree that remain to be visited. The last key is fixed at the start, so that the
/// scan of a queue ends even if keys are appended faster than they are visited.
#[derive(Debug, Default)]
pub enum KeyRange<K> {
    #[default]
    All,
    /// Both bounds are inclusive.
    Between(K, K),
    Empty,
}

impl<K: Ord + Clone> KeyRange<K> {
    /// Returns the first remaining key of `tree`.
    pub fn first<'t>(&mut self, tree: &'t impl BTree<K>) -> Option<&'t K> {
        self.keys(tree).next()
    }

    /// Removes the keys up to and including `key`, which must be in the range.
    pub fn advance_past(&mut self, key: &K, tree: &impl BTree<K>) {
        let Self::Between(first, last) = self else { return };
        let next = tree.between(key, last).find(|next| *next > key).cloned();
        match next {
            Some(next) => *first = next,
            None => *self = Self::Empty,
        }
    }

    fn keys<'t>(&mut self, tree: &'t impl BTree<K>) -> impl Iterator<Item = &'t K>
    where
        K: 't,
    {
        if let Self::All = self {
            let bounds = tree.bounds();
            *self = bounds.map_or(Self::Empty, |(a, b)| Self::Between(a.clone(), b.clone()));
        }
        let keys = match self {
            Self::Between(first, last) => Some(tree.between(first, last)),
            _ => None,
        };
        keys.into_iter().flatten()
    }
}

mod sealed {
    /// [`super::Defrag::btree`] relies on keys being stored inside heap nodes.
    pub trait Sealed {}
}

/// A [`BTreeMap`] or a [`BTreeSet`].
pub trait BTree<K>: sealed::Sealed + Default {
    /// The size of a key with its value.
    const ITEM_BYTES: usize;

    /// Returns the first and the last key.
    fn bounds(&self) -> Option<(&K, &K)>;

    /// Returns the keys from `first` to `last`, inclusive.
    fn between<'t>(&'t self, first: &K, last: &K) -> impl Iterator<Item = &'t K>
    where
        K: 't;

    /// Removes these keys, and then inserts them with their previous values.
    fn reinsert(&mut self, keys: Vec<K>);
}

impl<K, V> sealed::Sealed for BTreeMap<K, V> {}

impl<K: Ord, V> BTree<K> for BTreeMap<K, V> {
    const ITEM_BYTES: usize = size_of::<K>() + size_of::<V>();

    fn bounds(&self) -> Option<(&K, &K)> {
        self.keys().next().zip(self.keys().next_back())
    }

    fn between<'t>(&'t self, first: &K, last: &K) -> impl Iterator<Item = &'t K>
    where
        K: 't,
    {
        self.range::<K, _>(first..=last).map(|(key, _)| key)
    }

    fn reinsert(&mut self, keys: Vec<K>) {
        let take = |key| self.remove(&key).map(|value| (key, value));
        let items: Vec<(K, V)> = keys.into_iter().filter_map(take).collect();
        if self.is_empty() {
            // An empty tree keeps its root node.
            self.clear();
        }
        self.extend(items);
    }
}

impl<K> sealed::Sealed for BTreeSet<K> {}

impl<K: Ord> BTree<K> for BTreeSet<K> {
    const ITEM_BYTES: usize = size_of::<K>();

    fn bounds(&self) -> Option<(&K, &K)> {
        self.first().zip(self.last())
    }

    fn between<'t>(&'t self, first: &K, last: &K) -> impl Iterator<Item = &'t K>
    where
        K: 't,
    {
        self.range::<K, _>(first..=last)
    }

    fn reinsert(&mut self, keys: Vec<K>) {
        keys.iter().for_each(|key| _ = self.remove(key));
        if self.is_empty() {
            self.clear();
        }
        self.extend(keys);
    }
}

impl Defrag {
    /// Rebuilds the parts of a B-tree whose nodes are in sparse slabs. Their keys are replaced with
    /// clones. Returns `true` if `range` is exhausted.
    pub fn btree<K, T>(&mut self, tree: &mut T, range: &mut KeyRange<K>) -> bool
    where
        K: Ord + Clone,
        T: BTree<K>,
    {
        const { assert!(T::ITEM_BYTES * NODE_LEN_MAX < LARGE_BYTES / 2, "nodes must be small") };
        if tree.bounds().is_none() {
            // Frees the root node that an emptied tree keeps.
            *tree = T::default();
            return true;
        }
        while self.has_budget() {
            let run: Vec<&K> = range.keys(tree).take(RUN_LEN).collect();
            let Some(&last) = run.last() else { return true };
            let (mut sampled, mut sparse) = (0, 0);
            for &key in run.iter().step_by(NODE_LEN_MIN) {
                // SAFETY: the key is inside a node, which is a small allocation.
                let is_sparse = unsafe { self.should_move(ptr::from_ref(key).cast(), 1) };
                (sampled, sparse) = (sampled + 1, sparse + usize::from(is_sparse));
            }
            range.advance_past(last, tree);
            if 4 * sparse >= sampled {
                self.bypass_thread_cache();
                self.hits += sparse as u64;
                self.charge(2 * run.len());
                tree.reinsert(run.into_iter().cloned().collect());
            }
        }
        matches!(range, KeyRange::Empty)
    }
}
