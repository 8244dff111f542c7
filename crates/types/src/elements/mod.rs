//! The storage that hashes and sets share. Their fields and members are *elements*.
//!
//! A few short elements with expiry times are an [`ExpiryPack`]. Many elements, with or without
//! expiry times, are an [`ElementTable`]. See `docs/internals/element-ttls.md`. This module does
//! not know the size limits of the two types.

mod index;
mod pack;
mod table;
#[cfg(test)]
mod tests;
mod tree;

use rand::RngCore;
use rand::seq::IndexedRandom;
use tsubame_base::sys::defrag::Defrag;

pub use self::pack::{ExpiryPack, PackIter};
pub use self::table::ElementTable;
use crate::blob::{Field, Member};
use crate::listpack::Value;
use crate::snapshot::SnapshotPart;
use crate::table::Pointer;

/// The name, the value and the expiry time of an element. The value of a set member is empty.
pub type Item<'a> = (Value<'a>, Value<'a>, Option<u64>);

/// What happens to the expiry time of an element or a key when its value is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    Clear,
    Keep,
    /// Expires at this time, in Unix milliseconds.
    At(u64),
}

impl Ttl {
    /// Returns the new expiry time of an element. `old` is `None` if the element does not exist.
    #[inline]
    fn apply(self, old: Option<Option<u64>>, now_ms: u64) -> (Option<u64>, SetOutcome) {
        let (kept, outcome) = match old {
            None => (None, SetOutcome::New),
            Some(old) if is_live(old, now_ms) => (old, SetOutcome::Updated),
            Some(_) => (None, SetOutcome::ReplacedExpired),
        };
        match self {
            Self::Clear => (None, outcome),
            Self::Keep => (kept, outcome),
            Self::At(at) => (Some(at), outcome),
        }
    }
}

/// The result of setting an element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetOutcome {
    New,
    /// The element is new, and replaced an expired one of the same name.
    ReplacedExpired,
    Updated,
}

impl SetOutcome {
    pub fn is_new(self) -> bool {
        self != Self::Updated
    }
}

/// An element of an [`ElementTable`]. Its key is its name.
pub trait Element: Pointer + Clone {
    fn build(name: &[u8], value: &[u8], expiry: Option<u64>) -> Self;

    /// Returns the expiry time in Unix milliseconds, if any.
    fn expiry(&self) -> Option<u64>;

    /// Sets the expiry time, and the value if there is one.
    fn update(&mut self, value: Option<&[u8]>, expiry: Option<u64>);

    /// Returns the size of the allocation in bytes.
    fn size(&self) -> usize;

    fn snapshot_part(&self) -> SnapshotPart<'_>;

    /// Moves the allocation if that reduces fragmentation.
    fn relocate(&mut self, defrag: &mut Defrag);
}

impl Element for Field {
    #[inline]
    fn build(name: &[u8], value: &[u8], expiry: Option<u64>) -> Self {
        Self::new(name, value, expiry)
    }

    #[inline]
    fn expiry(&self) -> Option<u64> {
        self.expires_at_ms()
    }

    #[inline]
    fn update(&mut self, value: Option<&[u8]>, expiry: Option<u64>) {
        match value {
            Some(value) => self.set(value, expiry),
            None => self.set_expiry(expiry),
        }
    }

    #[inline]
    fn size(&self) -> usize {
        self.heap_bytes()
    }

    fn snapshot_part(&self) -> SnapshotPart<'_> {
        SnapshotPart::Field { name: self.name(), value: self.value(), expires_at_ms: self.expiry() }
    }

    fn relocate(&mut self, defrag: &mut Defrag) {
        self.defragment(defrag);
    }
}

impl Element for Member {
    #[inline]
    fn build(name: &[u8], _: &[u8], expiry: Option<u64>) -> Self {
        Self::with_expiry(name, expiry)
    }

    #[inline]
    fn expiry(&self) -> Option<u64> {
        self.expires_at_ms()
    }

    fn update(&mut self, _: Option<&[u8]>, expiry: Option<u64>) {
        *self = Self::with_expiry(self.bytes(), expiry);
    }

    #[inline]
    fn size(&self) -> usize {
        self.heap_bytes()
    }

    fn snapshot_part(&self) -> SnapshotPart<'_> {
        SnapshotPart::member(self.bytes(), self.expiry())
    }

    fn relocate(&mut self, defrag: &mut Defrag) {
        self.defragment(defrag);
    }
}

#[inline]
pub(crate) fn is_live(expiry: Option<u64>, now_ms: u64) -> bool {
    expiry.is_none_or(|at| at > now_ms)
}

/// Each draw from a listpack is a linear search. For more draws, listing its elements is faster.
pub const DIRECT_DRAWS_MAX: usize = 16;

/// Returns the results of `count` calls to `draw`, or that many draws from the list that
/// `list_if_packed` returns.
#[inline]
pub(crate) fn repeat_draws<T: Copy, R: RngCore>(
    count: usize,
    rng: &mut R,
    draw: impl Fn(&mut R) -> Option<T>,
    list_if_packed: impl FnOnce() -> Option<Vec<T>>,
) -> impl Iterator<Item = T> {
    let list = if count > DIRECT_DRAWS_MAX { list_if_packed() } else { None };
    (0..count).map_while(move |_| match &list {
        Some(list) => list.choose(rng).copied(),
        None => draw(rng),
    })
}
