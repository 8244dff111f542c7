//! Iterators over listpack entries.

use super::encoding::{decode, entry_before, entry_size};
use super::value::Value;

/// A double-ended iterator over the entries of a listpack.
#[derive(Clone)]
pub struct Iter<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) front: usize,
    pub(super) back: usize,
}

impl<'a> Iter<'a> {
    /// Iterates over complete, well-formed entries that have no listpack header or terminator.
    pub(crate) fn from_encoded(bytes: &'a [u8]) -> Self {
        Self { bytes, front: 0, back: bytes.len() }
    }

    /// Returns the next `count` entries in encoded form, or `None` if there are fewer.
    pub(crate) fn next_encoded(&mut self, count: usize) -> Option<&'a [u8]> {
        let start = self.front;
        let skip = |at, _| (at < self.back).then(|| at + entry_size(self.bytes, at));
        self.front = (0..count).try_fold(start, skip)?;
        Some(&self.bytes[start..self.front])
    }

    /// Returns the position of the entry that `next` will return.
    pub fn offset(&self) -> usize {
        self.front
    }

    /// Returns the position of the entry that `next` will return.
    pub(crate) fn front_offset(&self) -> usize {
        self.front
    }

    /// Returns the position of the entry that `next_back` has returned last.
    pub(crate) fn back_offset(&self) -> usize {
        self.back
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = Value<'a>;

    #[inline]
    fn next(&mut self) -> Option<Value<'a>> {
        if self.front >= self.back {
            return None;
        }
        let (value, next) = decode(self.bytes, self.front);
        self.front = next;
        Some(value)
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        self.back = entry_before(self.bytes, self.back);
        Some(decode(self.bytes, self.back).0)
    }
}

impl std::iter::FusedIterator for Iter<'_> {}

/// An iterator over pairs of entries.
#[derive(Clone)]
pub struct Pairs<'a> {
    pub(super) iter: Iter<'a>,
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Value<'a>, Value<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some((self.iter.next()?, self.iter.next()?))
    }
}

impl DoubleEndedIterator for Pairs<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let second = self.iter.next_back()?;
        Some((self.iter.next_back()?, second))
    }
}
