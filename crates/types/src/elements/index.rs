//! The index of an [`ElementTable`](super::ElementTable), which orders elements by expiry time.
//!
//! # Invariants
//! - `volatile` has one key for each element with an expiry time.
//! - `persistent`, if it exists, has one key for each other element.

use std::sync::OnceLock;

use tsubame_base::sys::allocation_bytes;
use tsubame_base::sys::defrag::Defrag;

use super::Element;
use super::tree::Tree;
use crate::table::{Ref, Table, cursor_for_hash};

/// Later times, from the year 10889 on, are indexed as this one.
const TIME_MS_MAX: u64 = (1 << 48) - 1;

/// The tree of the persistent elements is dropped when it has more than 1/N of all elements.
const PERSISTENT_DIVISOR: usize = 4;

/// An expiry time and a [cursor](Table::scan) of the table, of 48 bits each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
struct Key {
    high: u64,
    low: u32,
}

impl Key {
    fn new(expiry: Option<u64>, hash: u64) -> Self {
        let (time_ms, cursor) = (expiry.unwrap_or(0).min(TIME_MS_MAX), cursor_for_hash(hash));
        Self { high: time_ms << 16 | cursor >> 32, low: cursor as u32 }
    }

    fn time_ms(self) -> u64 {
        self.high >> 16
    }

    fn cursor(self) -> u64 {
        (self.high & 0xffff) << 32 | u64::from(self.low)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct ExpiryIndex {
    volatile: Tree<Key>,
    /// Built by the first read that needs it.
    persistent: OnceLock<Box<Tree<Key>>>,
}

impl ExpiryIndex {
    /// Returns the number of elements with an expiry time.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.volatile.len()
    }

    #[inline]
    pub(super) fn min_expiry_ms(&self) -> Option<u64> {
        self.volatile.first().map(Key::time_ms)
    }

    /// Returns the number of elements that have expired at `now_ms`.
    #[inline]
    pub(super) fn expired_len(&self, now_ms: u64) -> usize {
        match self.min_expiry_ms() {
            Some(at) if at > now_ms => 0,
            _ if now_ms >= TIME_MS_MAX => self.len(),
            _ => self.volatile.rank(Key::new(Some(now_ms + 1), 0)),
        }
    }

    /// Records a change of an element. `None` stands for an element that does not exist.
    /// `table_len` is the number of elements after the change.
    pub(super) fn update(
        &mut self,
        hash: u64,
        (old, new): (Option<Option<u64>>, Option<Option<u64>>),
        table_len: usize,
    ) {
        if let Some((tree, expiry)) = old.and_then(|it| self.tree_mut(it)).zip(old) {
            tree.remove(Key::new(expiry, hash));
        }
        if let Some((tree, expiry)) = new.and_then(|it| self.tree_mut(it)).zip(new) {
            tree.insert(Key::new(expiry, hash));
        }
        if self.persistent.get().is_some_and(|tree| tree.len() > table_len / PERSISTENT_DIVISOR) {
            self.persistent.take();
        }
    }

    /// Returns the element at `rank` in the order of expiry, where the persistent ones come last.
    pub(super) fn get<'t, E: Element>(
        &self,
        table: &'t Table<E>,
        rank: usize,
    ) -> Option<Ref<'t, E>> {
        let (tree, rank, is_volatile) = match rank.checked_sub(self.len()) {
            None => (&self.volatile, rank, true),
            Some(rank) => (&**self.persistent.get_or_init(|| list_persistent(table)), rank, false),
        };
        let key = tree.get(rank)?;
        // Equal keys stand for their elements in the order of the table.
        let equal_before = if rank == 0 { 0 } else { rank - tree.rank(key) };
        let has_key = |element: &Ref<'t, E>| {
            let expiry = element.expiry();
            expiry.is_some() == is_volatile
                && Key::new(expiry, 0).time_ms() == key.time_ms()
                && cursor_for_hash(element.hash()) == key.cursor()
        };
        table.entries_at(key.cursor()).into_iter().filter(has_key).nth(equal_before)
    }

    pub(super) fn has_listed_persistent(&self) -> bool {
        self.persistent.get().is_some()
    }

    /// Returns about the memory of the boxed index in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        let persistent = self.persistent.get().map_or(0, |tree| tree.heap_bytes());
        allocation_bytes(size_of::<Self>()) + self.volatile.heap_bytes() + persistent
    }

    /// See [`Tree::defragment`]. The tree of the persistent elements is small and short-lived.
    pub(super) fn defragment(&mut self, defrag: &mut Defrag, rank: &mut usize) -> bool {
        self.volatile.defragment(defrag, rank)
    }

    fn tree_mut(&mut self, expiry: Option<u64>) -> Option<&mut Tree<Key>> {
        match expiry {
            Some(_) => Some(&mut self.volatile),
            None => self.persistent.get_mut().map(Box::as_mut),
        }
    }
}

#[cold]
fn list_persistent<E: Element>(table: &Table<E>) -> Box<Tree<Key>> {
    let mut tree = Box::<Tree<Key>>::default();
    for element in table.iter().filter(|element| element.expiry().is_none()) {
        tree.insert(Key::new(None, element.hash()));
    }
    tree
}
