//! The varint framing around the items of an entry in a node.
//!
//! ```text
//! entry      │ bytes of the items × 4 + flags │ ms │ seq │ value 1 … value n                      │ back │
//! or, named  │ bytes of the items × 4 + flags │ ms │ seq │ m │ name 1, value 1 … name m, value m  │ back │
//! ```
//!
//! The flags are the lowest bits of the first byte. `back` is the length of the entry up to that
//! field, and is decoded backwards from the end.

use super::{RawEntry, StreamId, varint};
use crate::listpack::count_untrusted;

/// Entry flags, with the same values as in RDB.
pub(super) const DELETED: u8 = 1;
pub(super) const SAME_NAMES: u8 = 2;
pub(super) const FLAGS: u8 = DELETED | SAME_NAMES;
const FLAG_BITS: u32 = FLAGS.count_ones();

#[derive(Clone, Copy)]
pub(super) struct Frame {
    pub(super) flags: u8,
    /// Delta from the ID under which the node is stored.
    pub(super) ms: i64,
    /// Also a delta. It can be negative if the entry is from a later millisecond.
    pub(super) seq: i64,
    pub(super) fields: usize,
    pub(super) items_bytes: usize,
}

impl Frame {
    pub(super) fn is_deleted(&self) -> bool {
        self.flags & DELETED != 0
    }

    pub(super) fn has_own_names(&self) -> bool {
        self.flags & SAME_NAMES == 0
    }

    #[inline]
    pub(super) fn id(&self, first: StreamId) -> StreamId {
        first.add_delta(self.ms, self.seq)
    }

    /// Returns the encoded size of the entry in bytes, including its items.
    #[inline]
    pub(super) fn size(&self) -> usize {
        let backlen = self.fold(self.items_bytes, |sum, number| sum + varint::size(number));
        backlen + varint::size(backlen as u64)
    }

    /// Writes the frame to a buffer of exactly [`Frame::size`] bytes. Returns the slice that the
    /// items must be written to.
    #[inline]
    pub(super) fn write<'t>(&self, buffer: &'t mut [u8]) -> &'t mut [u8] {
        let size = buffer.len();
        let (items, backlen) = self.fold(buffer, varint::write).split_at_mut(self.items_bytes);
        varint::write(backlen, (size - backlen.len()) as u64);
        backlen.reverse();
        items
    }

    /// Folds over the numbers that precede the items.
    #[inline]
    fn fold<T>(&self, start: T, step: impl Fn(T, u64) -> T) -> T {
        let state = step(start, (self.items_bytes as u64) << FLAG_BITS | u64::from(self.flags));
        let state = step(step(state, self.ms as u64), varint::zigzag(self.seq));
        if self.has_own_names() { step(state, self.fields as u64) } else { state }
    }
}

/// Decodes the entry at offset `start`. `shared_fields` is the number of field names in the node
/// header.
#[inline]
pub(super) fn read(bytes: &[u8], start: usize, shared_fields: usize) -> RawEntry<'_> {
    let mut at = start;
    let first_varint = varint::read(bytes, &mut at);
    let (flags, items_bytes) = (first_varint as u8 & FLAGS, (first_varint >> FLAG_BITS) as usize);
    let ms = varint::read(bytes, &mut at) as i64;
    let seq = varint::unzigzag(varint::read(bytes, &mut at));
    let fields =
        if flags & SAME_NAMES == 0 { varint::read(bytes, &mut at) as usize } else { shared_fields };
    let backlen_offset = at + items_bytes;
    RawEntry {
        range: start..backlen_offset + varint::size((backlen_offset - start) as u64),
        frame: Frame { flags, ms, seq, fields, items_bytes },
        items: &bytes[at..backlen_offset],
    }
}

/// Removes the first entry of untrusted input, and returns its frame and its valid items.
pub(super) fn take<'a>(bytes: &mut &'a [u8], shared_fields: usize) -> Option<(Frame, &'a [u8])> {
    let (before, first_varint) = (bytes.len(), varint::take(bytes)?);
    let (flags, items_bytes) = (first_varint as u8 & FLAGS, (first_varint >> FLAG_BITS) as usize);
    let (ms, seq) = (varint::take(bytes)? as i64, varint::unzigzag(varint::take(bytes)?));
    let (fields, items_per_field) = if flags & SAME_NAMES == 0 {
        (varint::take(bytes)? as usize, 2)
    } else {
        (shared_fields, 1)
    };
    let items = bytes.split_off(..items_bytes)?;
    let _back = bytes.split_off(..varint::size((before - bytes.len()) as u64))?;
    (count_untrusted(items, true)? == fields.checked_mul(items_per_field)?)
        .then_some((Frame { flags, ms, seq, fields, items_bytes }, items))
}

/// Returns the offset of the entry that ends at `at`.
#[inline]
pub(super) fn previous_offset(bytes: &[u8], mut at: usize) -> usize {
    let backlen = varint::read_back(bytes, &mut at);
    at - backlen as usize
}
