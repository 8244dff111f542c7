//! The listpack: a sequence of strings and integers packed into one buffer.
//!
//! This is the encoding of small lists, hashes, sets and sorted sets, and of the nodes of large
//! lists. The format is byte-compatible with Redis and Valkey, because RDB files and `DUMP`
//! payloads contain it unchanged. Access to either end is O(1), and everything else is a linear
//! scan. A change shifts the following bytes. This module does not interpret the entries.
//!
//! ```text
//! ┌────────────┬──────────┬─────────┬───┬─────────┬──────┐
//! │ total: u32 │ count:   │ entry 0 │ … │ entry n │ 0xFF │   integers are little-endian
//! │            │ u16      │         │   │         │      │
//! └────────────┴──────────┴─────────┴───┴─────────┴──────┘
//! entry = encoding and payload, then their length once more ("backlen") to walk backwards
//!   0vvvvvvv                     integer 0..=127
//!   10llllll bytes               string up to 63 bytes
//!   110vvvvv vvvvvvvv            integer of 13 bits, two's complement, high bits first
//!   1110llll llllllll bytes      string up to 4095 bytes, high bits first
//!   F0 llllllll×4 bytes          longer string, u32 little-endian
//!   F1 | F2 | F3 | F4, payload   integer of 16, 24, 32, 64 bits, little-endian
//! backlen = 1 to 5 bytes of 7 bits, highest first; every byte but the first has its top bit set
//! ```
//!
//! A `count` of 65535 means that the length is unknown and the entries must be counted.
//!
//! # Invariants
//! - The buffer is a well-formed listpack. [`Listpack::from_bytes`] validates untrusted input.
//! - A string that is the canonical decimal form of an `i64` is stored as an integer, so equal
//!   strings have equal encodings. Only external data can violate this, and readers do not rely on
//!   it.

mod builder;
mod encoding;
mod iter;
mod stripped;
mod validate;
mod value;

use std::ops::Range;

use smallvec::SmallVec;
use tsubame_base::sys::defrag::Defrag;

pub use self::builder::Builder;
pub(super) use self::encoding::{Encoded, erase};
use self::encoding::{count_entries, decode, entry_before, entry_size, u32_at};
pub use self::encoding::{encoded_int_size, encoded_size};
pub use self::iter::{Iter, Pairs};
pub use self::stripped::{Positions, Stripped};
pub(crate) use self::validate::count_untrusted;
use self::validate::validate;
pub use self::validate::{ListpackError, with_wider_backlens};
pub use self::value::{Needle, Value, canonical_int};
use super::table::prefetch_line;
use super::thin::{Format, Thin};

const HEADER: usize = 6;
/// Size of an empty listpack.
pub(super) const EMPTY_BYTES: usize = HEADER + 1;
const END: u8 = 0xFF;
/// The stored count of a listpack with too many entries for 16 bits.
const COUNT_UNKNOWN: u16 = u16::MAX;
/// The size at which Redis stops growing a listpack. Callers must convert to another encoding
/// before reaching it.
pub const BYTES_MAX: usize = 1 << 30;

/// From this size on, a change at the head moves the header instead of the remaining entries.
const FRONT_GAP_BYTES_MIN: usize = 256;

/// Number of bytes to prefetch for a search. The hardware prefetcher takes over from there.
const SEARCH_PREFETCH_BYTES: usize = 1024;

struct Header;

impl Format for Header {
    const HEADER: usize = 4;

    #[inline]
    fn total_len(header: &[u8]) -> usize {
        u32_at(header, 0) as usize
    }
}

/// An owned listpack. Both `Listpack` and `Option<Listpack>` are one word.
#[derive(Clone)]
pub struct Listpack {
    bytes: Thin<Header>,
}

impl Default for Listpack {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Listpack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl PartialEq for Listpack {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Listpack {}

impl<V: AsRef<[u8]>> FromIterator<V> for Listpack {
    fn from_iter<I: IntoIterator<Item = V>>(values: I) -> Self {
        let mut builder = Builder::new();
        values.into_iter().for_each(|value| builder.push(value.as_ref()));
        builder.finish()
    }
}

/// A position is the byte offset of an entry, and is valid until the listpack changes. An invalid
/// position causes a wrong result or a panic, but never undefined behavior.
impl Listpack {
    pub fn new() -> Self {
        Self { bytes: Thin::new(&[7, 0, 0, 0, 0, 0, END]) }
    }

    /// Validates and copies untrusted bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ListpackError> {
        Ok(validate(bytes)?.unwrap_or_else(|| Self { bytes: Thin::new(bytes) }))
    }

    /// Copies bytes that [`Listpack::as_bytes`] has returned, without validating them.
    pub(crate) fn from_trusted_bytes(bytes: &[u8]) -> Self {
        Self { bytes: Thin::new(bytes) }
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.bytes.as_slice()
    }

    /// Returns the encoded length in bytes. The configured size limits apply to this length.
    pub fn bytes(&self) -> usize {
        self.as_bytes().len()
    }

    /// Returns the size of the allocation in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.heap_bytes()
    }

    /// Frees the gap that changes at the head have left before the header.
    pub fn release_front_gap(&mut self) {
        self.bytes.close_gap();
    }

    /// Prefetches the first entries.
    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch_line(self.bytes.address());
        prefetch_line(self.bytes.address().wrapping_add(64));
    }

    /// Prefetches the first entries at depth 0, and the following ones at depth 1. Returns `true`
    /// if a further level is needed, which is the case at depth 0 if there is a `value` to search
    /// for.
    #[inline]
    pub(super) fn prefetch_search(&self, depth: u32, value: Option<&[u8]>) -> bool {
        if depth == 0 {
            self.prefetch();
            return value.is_some();
        }
        let lines = (128..self.bytes().min(SEARCH_PREFETCH_BYTES)).step_by(64);
        lines.for_each(|at| prefetch_line(self.bytes.address().wrapping_add(at)));
        self.prefetch_end();
        false
    }

    /// Prefetches the header, the first entry after it, and the gap for a new entry before it.
    #[inline]
    pub(super) fn prefetch_head(&self) {
        prefetch_line(self.bytes.address().wrapping_sub(32));
        prefetch_line(self.bytes.address().wrapping_add(32));
    }

    /// Prefetches the append position. This reads the header, which should already be cached.
    #[inline]
    fn prefetch_end(&self) {
        prefetch_line(self.bytes.address().wrapping_add(self.end()));
    }

    /// Returns the number of entries. This is O(1) up to 65534 entries and O(n) beyond.
    pub fn len(&self) -> usize {
        match self.stored_count() {
            COUNT_UNKNOWN => count_entries(self.as_bytes()),
            count => usize::from(count),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.bytes() == EMPTY_BYTES
    }

    fn stored_count(&self) -> u16 {
        let bytes = self.as_bytes();
        u16::from_le_bytes([bytes[4], bytes[5]])
    }

    /// Returns the offset of the terminator, which is the position for appending.
    pub fn end(&self) -> usize {
        self.bytes() - 1
    }

    // --- positions ------------------------------------------------------------------------------

    pub fn first(&self) -> Option<usize> {
        (!self.is_empty()).then_some(HEADER)
    }

    pub fn last(&self) -> Option<usize> {
        self.prev(self.end())
    }

    /// Returns the position of the entry after the one at `pos`.
    pub fn next(&self, pos: usize) -> Option<usize> {
        let bytes = self.as_bytes();
        let next = pos + entry_size(bytes, pos);
        (bytes[next] != END).then_some(next)
    }

    /// Returns the position of the entry before `pos`, which may be the end position.
    pub fn prev(&self, pos: usize) -> Option<usize> {
        (pos > HEADER).then(|| entry_before(self.as_bytes(), pos))
    }

    /// Returns the position of entry `index`. A negative index counts from the tail, where -1 is
    /// the last entry.
    pub fn seek(&self, index: isize) -> Option<usize> {
        let count = self.stored_count();
        if count == COUNT_UNKNOWN {
            return if index >= 0 {
                self.walk_forward(self.first()?, index as usize)
            } else {
                self.walk_back(self.last()?, index.unsigned_abs() - 1)
            };
        }
        let count = usize::from(count);
        let from_head =
            if index >= 0 { index as usize } else { count.checked_sub(index.unsigned_abs())? };
        if from_head >= count {
            return None;
        }
        if from_head <= count / 2 {
            self.walk_forward(HEADER, from_head)
        } else {
            self.walk_back(self.last()?, count - 1 - from_head)
        }
    }

    fn walk_forward(&self, pos: usize, steps: usize) -> Option<usize> {
        (0..steps).try_fold(pos, |pos, _| self.next(pos))
    }

    fn walk_back(&self, pos: usize, steps: usize) -> Option<usize> {
        (0..steps).try_fold(pos, |pos, _| self.prev(pos))
    }

    // --- reading --------------------------------------------------------------------------------

    /// Returns the entry at a position.
    pub fn at(&self, pos: usize) -> Value<'_> {
        decode(self.as_bytes(), pos).0
    }

    /// Returns the entry at `index`. A negative index counts from the tail.
    pub fn get(&self, index: isize) -> Option<Value<'_>> {
        self.seek(index).map(|pos| self.at(pos))
    }

    pub fn iter(&self) -> Iter<'_> {
        Iter { bytes: self.as_bytes(), front: HEADER, back: self.end() }
    }

    /// Iterates from the entry at `pos` to the end.
    pub fn iter_from(&self, pos: usize) -> Iter<'_> {
        Iter { bytes: self.as_bytes(), front: pos, back: self.end() }
    }

    /// Iterates over the entries before `pos`. Reverse it to go backwards from `pos`.
    pub fn iter_until(&self, pos: usize) -> Iter<'_> {
        Iter { bytes: self.as_bytes(), front: HEADER, back: pos }
    }

    /// Iterates over pairs of entries, such as field and value. A trailing unpaired entry is
    /// ignored.
    pub fn pairs(&self) -> Pairs<'_> {
        Pairs { iter: self.iter() }
    }

    /// Returns the position of the first entry equal to `value`, skipping `skip` entries after each
    /// comparison. 0 compares all entries, and 1 compares only the first of each pair.
    #[inline]
    pub fn find(&self, value: &[u8], skip: usize) -> Option<usize> {
        let needle = Needle::new(value);
        let bytes = self.as_bytes();
        let mut pos = HEADER;
        loop {
            let head = bytes[pos];
            // Short strings are the most common entries, so compare them without decoding.
            let next = match head {
                0x80..=0xBF => {
                    let next = pos + 2 + usize::from(head & 0x3F);
                    // The header has six bytes, and an entry has at least two.
                    let end = bytes[..next]
                        .last_chunk()
                        .expect("at least eight bytes precede the next entry");
                    if needle.matches_suffix(*end) && bytes[pos + 1..next - 1] == *value {
                        return Some(pos);
                    }
                    next
                }
                END => return None,
                _ => {
                    let (entry, next) = decode(bytes, pos);
                    if needle.matches(entry) {
                        return Some(pos);
                    }
                    next
                }
            };
            pos = next;
            for _ in 0..skip {
                if bytes[pos] == END {
                    return None;
                }
                pos += entry_size(bytes, pos);
            }
        }
    }

    // --- modification ---------------------------------------------------------------------------

    pub fn push_back(&mut self, value: &[u8]) {
        let end = self.end();
        self.splice(end..end, 0, &[Encoded::new(value)]);
    }

    pub fn push_front(&mut self, value: &[u8]) {
        self.splice(HEADER..HEADER, 0, &[Encoded::new(value)]);
    }

    /// Inserts before `pos`, which may be the end position. Returns the position of the new entry.
    pub fn insert_before(&mut self, pos: usize, value: &[u8]) -> usize {
        self.splice(pos..pos, 0, &[Encoded::new(value)]);
        pos
    }

    /// Inserts two entries, such as a field and its value, before `pos`, which may be the end
    /// position.
    pub fn insert_pair(&mut self, pos: usize, name: &[u8], value: Value<'_>) {
        self.splice(pos..pos, 0, &[Encoded::new(name), value.into()]);
    }

    /// Inserts after the entry at `pos` and returns the position of the new entry.
    pub fn insert_after(&mut self, pos: usize, value: &[u8]) -> usize {
        let next = pos + entry_size(self.as_bytes(), pos);
        self.insert_before(next, value)
    }

    /// Replaces the entry at `pos`. The position remains valid.
    pub fn replace(&mut self, pos: usize, value: &[u8]) {
        let old = pos..pos + entry_size(self.as_bytes(), pos);
        self.splice(old, 1, &[Encoded::new(value)]);
    }

    /// Replaces the `count` entries at `pos`, which must exist, with `values`.
    pub(crate) fn splice_values(&mut self, pos: usize, count: usize, values: &[Value<'_>]) {
        let end = (0..count).fold(pos, |end, _| end + entry_size(self.as_bytes(), end));
        let entries: SmallVec<[_; 3]> = values.iter().copied().map(Encoded::from).collect();
        self.splice(pos..end, count, &entries);
    }

    /// Removes the entry at `pos`. Returns the position of the following entry, if any.
    pub fn remove(&mut self, pos: usize) -> Option<usize> {
        self.remove_at(pos, 1);
        (self.as_bytes()[pos] != END).then_some(pos)
    }

    /// Removes up to `count` entries starting at position `pos`. Returns the number removed.
    pub fn remove_at(&mut self, pos: usize, count: usize) -> usize {
        let bytes = self.as_bytes();
        let (mut end, mut removed) = (pos, 0);
        while removed < count && bytes[end] != END {
            end += entry_size(bytes, end);
            removed += 1;
        }
        self.remove_bytes(pos..end, removed);
        removed
    }

    /// Removes up to `count` entries starting at `index`, which counts from the tail if negative.
    /// Returns the number removed.
    pub fn remove_range(&mut self, index: isize, count: usize) -> usize {
        let Some(pos) = self.seek(index).filter(|_| count > 0) else { return 0 };
        let stored_count = self.stored_count();
        let remaining = match index {
            _ if stored_count == COUNT_UNKNOWN => return self.remove_at(pos, count),
            0.. => usize::from(stored_count) - index as usize,
            _ => index.unsigned_abs(),
        };
        if count < remaining {
            return self.remove_at(pos, count);
        }
        self.remove_bytes(pos..self.end(), remaining);
        remaining
    }

    /// Removes at most `max` matching entries, searching from the head or the tail. Returns the
    /// number removed.
    pub fn remove_matching(&mut self, needle: &Needle<'_>, max: usize, from_tail: bool) -> usize {
        let mut removed = 0;
        let mut at = if from_tail { self.last() } else { self.first() };
        while let Some(pos) = at
            && removed < max
        {
            let matches = needle.matches(self.at(pos));
            removed += usize::from(matches);
            at = match (from_tail, matches) {
                (false, true) => self.remove(pos),
                (false, false) => self.next(pos),
                (true, _) => {
                    if matches {
                        self.remove(pos);
                    }
                    self.prev(pos)
                }
            };
        }
        removed
    }

    /// Appends all the entries of `other`.
    pub fn concat(&mut self, other: &Listpack) {
        let (at, tail) = (self.end(), &other.as_bytes()[HEADER..other.end()]);
        self.resize_range(at..at, tail.len());
        self.write_bytes(at, tail);
        self.adjust_count(other.len() as isize);
    }

    /// Copies up to `count` entries starting at `index`.
    pub fn copy_range(&self, index: usize, count: usize) -> Listpack {
        let mut part = Builder::new();
        if let Some(start) = isize::try_from(index).ok().and_then(|index| self.seek(index)) {
            let count = count.min(self.len() - index);
            let end = self.seek((index + count) as isize).unwrap_or(self.end());
            part.extend_encoded(&self.as_bytes()[start..end], count);
        }
        part.finish()
    }

    /// Keeps the first `index` entries and returns the rest.
    pub fn split_off(&mut self, index: usize) -> Listpack {
        let Some(pos) = isize::try_from(index).ok().and_then(|index| self.seek(index)) else {
            return Listpack::new();
        };
        let count = self.len();
        let mut rest = Builder::new();
        rest.bytes.extend_from_slice(&self.as_bytes()[pos..self.end()]);
        rest.count = count - index;
        self.remove_bytes(pos..self.end(), count - index);
        rest.finish()
    }

    /// Replaces the byte range `old`, which holds `old_count` entries, with `entries`.
    fn splice(&mut self, old: Range<usize>, old_count: usize, entries: &[Encoded<'_>]) {
        let at = old.start - Header::HEADER;
        let size = entries.iter().map(Encoded::size).sum();
        if size != old.len() {
            self.resize_range(old, size);
        }
        let mut buffer = &mut self.bytes.body_mut()[at..at + size];
        for entry in entries {
            buffer = entry.write(buffer);
        }
        if entries.len() != old_count {
            self.adjust_count(entries.len() as isize - old_count as isize);
        }
    }

    fn remove_bytes(&mut self, range: Range<usize>, count: usize) {
        self.resize_range(range, 0);
        self.adjust_count(-(count as isize));
    }

    /// Resizes the byte range `old` to `len` bytes by shifting the following bytes. The content of
    /// the range is then unspecified.
    fn resize_range(&mut self, old: Range<usize>, len: usize) {
        let total = self.bytes();
        let new_total = total - old.len() + len;
        assert!(new_total <= u32::MAX as usize, "a listpack must be smaller than 4 GiB");
        let header = (new_total as u32).to_le_bytes();
        let base = Header::HEADER;
        // At the head of a long listpack, move the header instead.
        if old.start == HEADER && total >= FRONT_GAP_BYTES_MIN {
            if len > old.len() && self.bytes.can_grow_front(len - old.len()) {
                return self.bytes.grow_front(HEADER, &header);
            }
            if len < old.len() && self.bytes.can_shrink_front(old.len() - len) {
                return self.bytes.shrink_front(HEADER, &header);
            }
        }
        if len > old.len() {
            self.bytes.resize(&header);
        }
        let to = old.start + len - base;
        if old.end == total - 1 {
            self.bytes.body_mut()[to] = END;
        } else {
            self.bytes.body_mut().copy_within(old.end - base..total - base, to);
        }
        if len < old.len() {
            self.bytes.resize(&header);
        }
    }

    fn write_bytes(&mut self, at: usize, bytes: &[u8]) {
        let at = at - Header::HEADER;
        self.bytes.body_mut()[at..at + bytes.len()].copy_from_slice(bytes);
    }

    fn adjust_count(&mut self, delta: isize) {
        match self.stored_count() {
            // Counting takes a full scan, so only recount when the count may fit again.
            COUNT_UNKNOWN if delta >= 0 => {}
            COUNT_UNKNOWN => self.set_count(count_entries(self.as_bytes())),
            count => self.set_count(usize::from(count).saturating_add_signed(delta)),
        }
    }

    fn set_count(&mut self, count: usize) {
        let count = u16::try_from(count).unwrap_or(COUNT_UNKNOWN);
        self.write_bytes(4, &count.to_le_bytes());
    }

    /// Moves the allocation if that reduces fragmentation.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        self.bytes.defragment(defrag);
    }
}

impl<'a> IntoIterator for &'a Listpack {
    type Item = Value<'a>;
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

#[cfg(test)]
mod tests;
