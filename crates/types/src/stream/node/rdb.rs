//! Converts a node from and to the listpack layout of Redis and Valkey, which RDB files and `DUMP`
//! payloads use.
//!
//! ```text
//! │ live │ deleted │ n │ name 1 … name n │ 0 │ entry │ entry │ …
//!
//! entry      │ flags │ ms │ seq │ value 1 … value n                        │ items before this one │
//! or, named  │ flags │ ms │ seq │ m │ name 1 │ value 1 … name m │ value m   │ items before this one │
//! ```
//!
//! Names and values are copied without re-encoding, in both directions.

use std::iter;

use super::frame::{self, FLAGS, Frame, SAME_NAMES};
use super::{Count, FIXED_HEADER_BYTES, Node, RawEntry, StreamId, varint, write_header};
use crate::listpack;
use crate::listpack::{Builder, Iter, Listpack, Value, encoded_int_size};

impl Node {
    /// Parses an untrusted listpack. Returns `None` if the layout is invalid or the entry IDs do
    /// not increase.
    pub fn from_listpack(first: StreamId, bytes: &[u8]) -> Option<Self> {
        let pack = Listpack::from_bytes(bytes).ok()?;
        let mut items = pack.iter();
        let [live, deleted, fields] =
            [read_count(&mut items)?, read_count(&mut items)?, read_count(&mut items)?];
        let names = items.next_encoded(fields)?;
        (read_count(&mut items)? == 0).then_some(())?;
        let entries =
            iter::from_fn(|| (items.offset() < pack.end()).then(|| read_entry(&mut items, fields)));
        let node = Self::from_entries(first, (fields, names), entries, bytes.len())?;
        ([node.live_count(), node.count(Count::Deleted)] == [live, deleted]).then_some(node)
    }

    /// Like [`Node::from_listpack`] for the result of [`Node::as_bytes`]. What follows from the
    /// entries is computed anew, so the node can differ from invalid input.
    pub fn from_bytes(first: StreamId, bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.get(FIXED_HEADER_BYTES..)?;
        let (fields, names_bytes) = (varint::take(&mut rest)? as usize, varint::take(&mut rest)?);
        let names = rest.split_off(..names_bytes as usize)?;
        (listpack::count_untrusted(names, true)? == fields).then_some(())?;
        let entries = iter::from_fn(|| (!rest.is_empty()).then(|| frame::take(&mut rest, fields)));
        Self::from_entries(first, (fields, names), entries, bytes.len())
    }

    /// Builds a node from its shared names and from frames with their items. Fails at a `None`.
    fn from_entries<'a>(
        first: StreamId,
        (fields, names): (usize, &[u8]),
        entries: impl Iterator<Item = Option<(Frame, &'a [u8])>>,
        capacity: usize,
    ) -> Option<Self> {
        let mut node = Vec::with_capacity(capacity);
        write_header(&mut node, fields, names.len()).copy_from_slice(names);
        let (mut counts, mut last, mut listpack_bytes) =
            ([0, 0], None, empty_size(fields, names.len()));
        for entry in entries {
            let (frame, encoded) = entry?;
            let id = frame.id(first);
            (id >= first && last.is_none_or(|last| id > last)).then_some(())?;
            last = Some(id);
            counts[usize::from(frame.is_deleted())] += 1;
            listpack_bytes += entry_size(&frame);
            let at = node.len();
            node.resize(at + frame.size(), 0);
            frame.write(&mut node[at..]).copy_from_slice(encoded);
        }
        last.and_then(|_| Self::finish(node, [counts[0], counts[1], listpack_bytes]))
    }

    /// Returns the listpack, in which the deleted entries are [erased](Node::erased).
    pub fn to_listpack(&self) -> Vec<u8> {
        self.erased().encode_listpack()
    }

    fn encode_listpack(&self) -> Vec<u8> {
        let header = self.header();
        let mut pack = Builder::with_capacity(self.listpack_bytes());
        for count in [self.live_count(), self.count(Count::Deleted), header.fields] {
            pack.push_int(count as i64);
        }
        pack.extend_encoded(header.names, header.fields);
        pack.push_int(0);
        for RawEntry { frame, items, .. } in self.raw_entries(header) {
            pack.push_int(i64::from(frame.flags));
            pack.push_int(frame.ms);
            pack.push_int(frame.seq);
            if frame.has_own_names() {
                pack.push_int(frame.fields as i64);
            }
            pack.extend_encoded(items, frame.fields * if frame.has_own_names() { 2 } else { 1 });
            pack.push_int(lp_count(&frame) as i64);
        }
        debug_assert_eq!(pack.bytes(), self.listpack_bytes());
        pack.into_bytes()
    }
}

/// Returns the size of the listpack in bytes, without the entries and the two entry counts.
pub(super) fn empty_size(fields: usize, names_bytes: usize) -> usize {
    listpack::EMPTY_BYTES + encoded_int_size(fields as i64) + names_bytes + encoded_int_size(0)
}

/// Returns the size of an entry in the listpack, in bytes.
#[inline]
pub(super) fn entry_size(frame: &Frame) -> usize {
    let numbers = [i64::from(FLAGS), frame.ms, frame.seq, lp_count(frame) as i64];
    let fields = if frame.has_own_names() { encoded_int_size(frame.fields as i64) } else { 0 };
    numbers.into_iter().map(encoded_int_size).sum::<usize>() + fields + frame.items_bytes
}

fn lp_count(frame: &Frame) -> usize {
    3 + if frame.has_own_names() { 1 + 2 * frame.fields } else { frame.fields }
}

/// Parses the next entry, and returns its frame and its encoded names and values. `shared_fields`
/// is the number of field names in the node header.
fn read_entry<'a>(items: &mut Iter<'a>, shared_fields: usize) -> Option<(Frame, &'a [u8])> {
    let flags = read_count(items).filter(|flags| *flags <= usize::from(FLAGS))? as u8;
    let [Value::Int(ms), Value::Int(seq)] = [items.next()?, items.next()?] else { return None };
    let (fields, items_per_field) =
        if flags & SAME_NAMES == 0 { (read_count(items)?, 2) } else { (shared_fields, 1) };
    let encoded = items.next_encoded(fields.checked_mul(items_per_field)?)?;
    let frame = Frame { flags, ms, seq, fields, items_bytes: encoded.len() };
    (read_count(items)? == lp_count(&frame)).then_some((frame, encoded))
}

/// Parses an untrusted count or flags value. Requires the shortest encoding, which all servers
/// write.
#[inline]
fn read_count(items: &mut Iter<'_>) -> Option<usize> {
    let at = items.offset();
    let Value::Int(int) = items.next()? else { return None };
    (items.offset() - at == encoded_int_size(int)).then_some(())?;
    usize::try_from(int).ok()
}
