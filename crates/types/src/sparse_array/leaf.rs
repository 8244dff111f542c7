//! The packed elements of one leaf, in index order.
//!
//! ```text
//! element = index, length, bytes          the numbers are LEB128
//! ```

use std::ops::{Range, RangeInclusive};

use smallvec::SmallVec;
use tsubame_base::sys::allocation_bytes;
use tsubame_base::sys::defrag::Defrag;

/// A leaf above this size has only one element.
const BYTES_MAX: usize = 384;

/// The buffer grows in steps of this size.
const GROWTH_BYTES: usize = 32;

/// The usual size of the two numbers of an element.
const HEADER_BYTES: usize = 5;

#[derive(Debug, Default, Clone)]
pub(super) struct Leaf(Vec<u8>);

impl Leaf {
    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.positions().map(|(index, value)| (index, &self.0[value]))
    }

    /// See [`super::SparseArray::scan_values`]. Without a range, all elements are visited.
    #[inline]
    pub(super) fn scan_values(
        &self,
        range: Option<&RangeInclusive<u64>>,
        visit: &mut impl FnMut(&[u8]) -> bool,
    ) -> Option<u64> {
        let mut rest = &self.0[range.map_or(0..self.0.len(), |range| self.bytes_of(range))];
        while let Some(last) = rest.iter().position(|byte| *byte < 0x80) {
            let mut at = last + 1;
            let len = read_number(rest, &mut at) as usize;
            let (element, next) = rest.split_at(at + len);
            if !visit(&element[at..]) {
                return Some(read_number(element, &mut 0));
            }
            rest = next;
        }
        None
    }

    pub(super) fn get(&self, index: u64) -> Option<&[u8]> {
        self.iter().find(|it| it.0 >= index).filter(|it| it.0 == index).map(|(_, value)| value)
    }

    pub(super) fn has_room_for(&self, value: &[u8]) -> bool {
        self.0.len() + HEADER_BYTES + value.len() <= BYTES_MAX
    }

    pub(super) fn heap_bytes(&self) -> usize {
        allocation_bytes(self.0.len().next_multiple_of(GROWTH_BYTES))
    }

    /// Stores an element. Returns `true` if the index was unused. [`Leaf::split`] must follow.
    pub(super) fn set(&mut self, index: u64, value: &[u8]) -> bool {
        let header = header(index, value);
        let old = self.bytes_of(&(index..=index));
        let (start, added) = (old.start, header.len() + value.len());
        let (old_len, new_len) = (self.0.len(), self.0.len() - old.len() + added);
        if new_len > old_len {
            self.0.reserve_exact(new_len.next_multiple_of(GROWTH_BYTES) - old_len);
            self.0.resize(new_len, 0);
        }
        self.0.copy_within(old.end..old_len, start + added);
        self.0.truncate(new_len);
        self.0[start..start + header.len()].copy_from_slice(&header);
        self.0[start + header.len()..start + added].copy_from_slice(value);
        self.shrink();
        old.is_empty()
    }

    /// Appends an element with the highest index. Returns `false` if it needs another leaf.
    pub(super) fn push(&mut self, index: u64, value: &[u8]) -> bool {
        let header = header(index, value);
        let fits = self.0.is_empty() || self.0.len() + header.len() + value.len() <= BYTES_MAX;
        if fits {
            self.0.reserve_exact(BYTES_MAX.max(header.len() + value.len()) - self.0.len());
            self.0.extend_from_slice(&header);
            self.0.extend_from_slice(value);
        }
        fits
    }

    /// Removes and returns the elements, if there are any.
    pub(super) fn take(&mut self) -> Option<Self> {
        self.shrink();
        (!self.0.is_empty()).then(|| std::mem::take(self))
    }

    pub(super) fn remove(&mut self, range: &RangeInclusive<u64>) {
        self.0.drain(self.bytes_of(range));
        self.shrink();
    }

    /// Splits a leaf that is too large, and returns the leaves that follow it.
    pub(super) fn split(&mut self) -> Vec<Self> {
        let len = self.0.len();
        if len <= BYTES_MAX {
            return Vec::new();
        }
        let ends = self.positions().map(|(_, value)| value.end).filter(|end| *end < len);
        let Some(at) = ends.min_by_key(|end| end.abs_diff(len / 2)) else { return Vec::new() };
        let mut second = Self(self.0.split_off(at));
        self.shrink();
        let (after_first, after_second) = (self.split(), second.split());
        after_first.into_iter().chain([second]).chain(after_second).collect()
    }

    pub(super) fn defragment(&mut self, defrag: &mut Defrag) {
        defrag.vec(&mut self.0);
    }

    /// Returns the index of each element, and the position of its bytes.
    #[inline]
    fn positions(&self) -> impl Iterator<Item = (u64, Range<usize>)> {
        let mut at = 0;
        std::iter::from_fn(move || {
            (at < self.0.len()).then(|| {
                let index = read_number(&self.0, &mut at);
                let len = read_number(&self.0, &mut at) as usize;
                at += len;
                (index, at - len..at)
            })
        })
    }

    /// Returns where the elements within `range` are, or would be inserted.
    fn bytes_of(&self, range: &RangeInclusive<u64>) -> Range<usize> {
        let elements = self.positions().take_while(|(index, _)| index <= range.end());
        elements.fold(0..0, |found, (index, value)| {
            if index < *range.start() { value.end..value.end } else { found.start..value.end }
        })
    }

    fn shrink(&mut self) {
        self.0.shrink_to(self.0.len().next_multiple_of(GROWTH_BYTES));
    }
}

fn header(index: u64, value: &[u8]) -> SmallVec<[u8; 20]> {
    let mut header = SmallVec::new();
    write_number(&mut header, index);
    write_number(&mut header, value.len() as u64);
    header
}

fn write_number(out: &mut SmallVec<[u8; 20]>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
fn read_number(bytes: &[u8], at: &mut usize) -> u64 {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = bytes[*at];
        *at += 1;
        number |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return number;
        }
        shift += 7;
    }
}
