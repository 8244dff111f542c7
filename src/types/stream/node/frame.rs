//! What stands around the items of an entry in a node, all of it varints.
//!
//! ```text
//! entry      │ bytes of the items × 4 + flags │ ms │ seq │ value 1 … value n                      │ back │
//! or, named  │ bytes of the items × 4 + flags │ ms │ seq │ m │ name 1, value 1 … name m, value m  │ back │
//! ```
//!
//! So the flags are the lowest bits of the first byte. `back` counts the entry's bytes before it, and is read from
//! its end.

use super::{Found, StreamId, varint};

/// Flags of an entry, the same as in RDB.
pub(super) const DELETED: u8 = 1;
pub(super) const SAME_NAMES: u8 = 2;
pub(super) const FLAGS: u8 = DELETED | SAME_NAMES;
const FLAG_BITS: u32 = FLAGS.count_ones();

#[derive(Clone, Copy)]
pub(super) struct Frame {
    pub(super) flags: u8,
    /// Counted from the id under which the stream keeps the node.
    pub(super) ms: i64,
    /// Likewise; it may be negative in a later millisecond.
    pub(super) seq: i64,
    pub(super) fields: usize,
    pub(super) items_bytes: usize,
}

impl Frame {
    pub(super) fn is_deleted(&self) -> bool {
        self.flags & DELETED != 0
    }

    pub(super) fn has_names(&self) -> bool {
        self.flags & SAME_NAMES == 0
    }

    #[inline]
    pub(super) fn id(&self, first: StreamId) -> StreamId {
        first.plus(self.ms, self.seq)
    }

    /// Bytes of the entry, with its items.
    #[inline]
    pub(super) fn size(&self) -> usize {
        let back = self.fold(self.items_bytes, |sum, number| sum + varint::size(number));
        back + varint::size(back as u64)
    }

    /// Writes to room of exactly [`Frame::size`]; answers the part of it that is for the items.
    #[inline]
    pub(super) fn write<'t>(&self, room: &'t mut [u8]) -> &'t mut [u8] {
        let size = room.len();
        let (items, back) = self.fold(room, varint::write).split_at_mut(self.items_bytes);
        varint::write(back, (size - back.len()) as u64);
        back.reverse();
        items
    }

    /// Goes through the numbers before the items.
    #[inline]
    fn fold<T>(&self, start: T, step: impl Fn(T, u64) -> T) -> T {
        let state = step(start, (self.items_bytes as u64) << FLAG_BITS | u64::from(self.flags));
        let state = step(step(state, self.ms as u64), varint::zigzag(self.seq));
        if self.has_names() { step(state, self.fields as u64) } else { state }
    }
}

/// The entry that begins at `start` of a node with so many `names`.
#[inline]
pub(super) fn read(bytes: &[u8], start: usize, names: usize) -> Found<'_> {
    let mut at = start;
    let lead = varint::read(bytes, &mut at);
    let (flags, items_bytes) = (lead as u8 & FLAGS, (lead >> FLAG_BITS) as usize);
    let ms = varint::read(bytes, &mut at) as i64;
    let seq = varint::unzigzag(varint::read(bytes, &mut at));
    let fields =
        if flags & SAME_NAMES == 0 { varint::read(bytes, &mut at) as usize } else { names };
    let back_at = at + items_bytes;
    Found {
        place: start..back_at + varint::size((back_at - start) as u64),
        frame: Frame { flags, ms, seq, fields, items_bytes },
        items: &bytes[at..back_at],
    }
}

/// The offset of the entry that ends at `at`.
#[inline]
pub(super) fn before(bytes: &[u8], mut at: usize) -> usize {
    let back = varint::read_back(bytes, &mut at);
    at - back as usize
}
