//! A stream node: up to about 100 consecutive entries in one buffer.
//!
//! Most entries have the same field names as the first entry of their node, and do not repeat them.
//! A deleted entry is only marked, so that a rollback can restore it. Its bytes are freed with the
//! node, and [erased](Node::erased) from every copy that is written to a snapshot.
//!
//! ```text
//! │ length │ live │ deleted │ listpack bytes │ n │ names bytes │ name 1 … name n │ entry │ entry │ …
//! ```
//!
//! The first four fields are `u32`, and the next two are varints. Names and values are *items*,
//! encoded as in a listpack. An entry is its items wrapped in a [`Frame`]. RDB stores a node as a
//! listpack (`rdb.rs`), which takes up to five more bytes per entry and cannot skip an entry
//! without decoding it.
//!
//! # Invariants
//! - `listpack bytes` is the length of that listpack without its two entry counts. It makes node
//!   boundaries match Valkey's.
//! - The offset of an entry never changes.

mod frame;
mod rdb;
#[cfg(test)]
mod tests;
mod varint;

use std::borrow::Cow;
use std::ops::{Deref, Range};
use std::rc::Rc;
use std::{fmt, iter};

use smallvec::SmallVec;
use tsubame_base::sys::defrag::Defrag;

use self::frame::{DELETED, Frame, SAME_NAMES};
use super::id::StreamId;
use crate::listpack::{Encoded, Iter, Value, encoded_int_size, erase};
use crate::table::prefetch_line;
use crate::thin::{Format, Thin};

/// A field's name and value.
pub type Field<'a> = (&'a [u8], &'a [u8]);

#[derive(Clone)]
pub struct Node(Thin<NodeFormat>);

/// A node that can be read.
#[derive(Clone)]
pub enum NodeRef<'a> {
    Borrowed(&'a Node),
    Decompressed(Rc<Node>),
}

/// A view of an entry.
#[derive(Clone)]
pub struct Entry<'a> {
    pub id: StreamId,
    node: NodeRef<'a>,
    len: usize,
    /// The bytes of the node's field names. Empty if the entry stores its own.
    names: Range<usize>,
    items: Range<usize>,
}

impl Deref for NodeRef<'_> {
    type Target = Node;

    #[inline]
    fn deref(&self) -> &Node {
        match self {
            Self::Borrowed(node) => node,
            Self::Decompressed(node) => node,
        }
    }
}

/// `first` is the ID under which the node is stored.
impl<'a> NodeRef<'a> {
    /// Returns the live entries from the ID `from` on.
    #[inline]
    pub fn entries_from(self, first: StreamId, from: StreamId) -> impl Iterator<Item = Entry<'a>> {
        let (fields, names) = self.shared_names();
        let mut at = names.end;
        iter::from_fn(move || {
            let bytes = self.as_bytes();
            while at < bytes.len() {
                let raw = frame::read(bytes, at, fields);
                at = raw.range.end;
                if raw.frame.id(first) >= from && !raw.frame.is_deleted() {
                    return Some(self.entry(&raw, &names, first));
                }
            }
            None
        })
    }

    /// Returns the live entries up to and including the ID `to`, in reverse order.
    #[inline]
    pub fn entries_until(self, first: StreamId, to: StreamId) -> impl Iterator<Item = Entry<'a>> {
        let ((fields, names), mut at) = (self.shared_names(), self.end());
        iter::from_fn(move || {
            let bytes = self.as_bytes();
            while at > names.end {
                at = frame::previous_offset(bytes, at);
                let raw = frame::read(bytes, at, fields);
                if raw.frame.id(first) <= to && !raw.frame.is_deleted() {
                    return Some(self.entry(&raw, &names, first));
                }
            }
            None
        })
    }

    /// Returns the number of the node's field names, and their bytes.
    #[inline]
    fn shared_names(&self) -> (usize, Range<usize>) {
        let NodeHeader { fields, names, entries_offset } = self.header();
        (fields, entries_offset - names.len()..entries_offset)
    }

    #[inline]
    fn entry(&self, raw: &RawEntry<'_>, names: &Range<usize>, first: StreamId) -> Entry<'a> {
        let start = raw.items.as_ptr().addr() - self.as_bytes().as_ptr().addr();
        Entry {
            id: raw.frame.id(first),
            node: self.clone(),
            len: raw.frame.fields,
            names: if raw.frame.has_own_names() { 0..0 } else { names.clone() },
            items: start..start + raw.items.len(),
        }
    }
}

impl Entry<'_> {
    /// Returns the number of fields.
    #[expect(clippy::len_without_is_empty, reason = "an entry has at least one field")]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn fields(&self) -> impl Iterator<Item = (Value<'_>, Value<'_>)> {
        let read = |range: &Range<usize>| Iter::from_encoded(&self.node.as_bytes()[range.clone()]);
        let (mut names, mut items) =
            ((!self.names.is_empty()).then(|| read(&self.names)), read(&self.items));
        (0..self.len).map(move |_| {
            let name = names.as_mut().unwrap_or(&mut items).next();
            (name.expect(WELL_FORMED), items.next().expect(WELL_FORMED))
        })
    }
}

impl Node {
    /// Creates an empty node whose shared field names are taken from `fields`.
    pub fn new(fields: &[Field<'_>]) -> Self {
        let names: Items<'_> = fields.iter().map(|(name, _)| Encoded::new(name)).collect();
        let names_bytes = names.iter().map(Encoded::size).sum();
        let mut bytes = Vec::new();
        write_items(&names, write_header(&mut bytes, names.len(), names_bytes));
        Self::finish(bytes, [0, 0, rdb::empty_size(names.len(), names_bytes)]).expect(FITS)
    }

    /// Creates a node from the result of [`Node::as_bytes`].
    pub(super) fn from_trusted_bytes(bytes: &[u8]) -> Self {
        Self(Thin::new(bytes))
    }

    #[inline]
    pub(super) fn as_bytes(&self) -> &[u8] {
        self.0.as_slice()
    }

    /// Returns the length of [`Node::to_listpack`]. The node size limit applies to this length.
    pub fn listpack_bytes(&self) -> usize {
        let size = |count| encoded_int_size(self.count(count) as i64);
        self.count(Count::ListpackBytes) + size(Count::Live) + size(Count::Deleted)
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    /// Prefetches the header and names at depth 0, and the append position at depth 1.
    #[inline]
    pub fn prefetch(&self, depth: u32) {
        let fetch = |at| prefetch_line(self.0.address().wrapping_add(at));
        match depth {
            0 => [0, 64].into_iter().for_each(fetch),
            _ => fetch(self.end()),
        }
    }

    /// Returns the number of entries that are not deleted.
    pub fn live_count(&self) -> usize {
        self.count(Count::Live)
    }

    /// Returns the number of entries, including those marked as deleted.
    pub fn total_count(&self) -> usize {
        self.live_count() + self.count(Count::Deleted)
    }

    /// Returns the live entries. `first` is the ID under which the node is stored.
    pub fn entries(&self, first: StreamId) -> impl Iterator<Item = Entry<'_>> {
        NodeRef::Borrowed(self).entries_from(first, StreamId::ZERO)
    }

    /// Returns the encoded items of each live entry.
    pub(super) fn live_items(&self) -> impl Iterator<Item = &[u8]> {
        let live = self.raw_entries(self.header()).filter(|raw| !raw.frame.is_deleted());
        live.map(|raw| raw.items)
    }

    /// Returns the node without the names and values that only deleted entries have. All sizes stay
    /// the same, so a copy fills and trims its nodes as the original does.
    pub(super) fn erased(&self) -> Cow<'_, Self> {
        if self.count(Count::Deleted) == 0 {
            return Cow::Borrowed(self);
        }
        let (header, mut copy, mut uses_names) = (self.header(), self.clone(), false);
        let mut erase_items = |items: &[u8]| {
            let at = items.as_ptr().addr() - self.as_bytes().as_ptr().addr();
            erase(&mut copy.tail_mut(at)[..items.len()]);
        };
        for RawEntry { frame, items, .. } in self.raw_entries(header) {
            match frame.is_deleted() {
                true => erase_items(items),
                false => uses_names |= !frame.has_own_names(),
            }
        }
        if !uses_names {
            erase_items(header.names);
        }
        Cow::Owned(copy)
    }

    /// Returns the ID of the last entry, even if it is marked as deleted.
    pub fn last_id(&self, first: StreamId) -> StreamId {
        self.raw_entries_rev(self.header()).next().map_or(first, |raw| raw.frame.id(first))
    }

    /// Returns the offsets and IDs of the live entries.
    pub fn offsets(&self, first: StreamId) -> impl Iterator<Item = (usize, StreamId)> {
        let live = self.raw_entries(self.header()).filter(|raw| !raw.frame.is_deleted());
        live.map(move |raw| (raw.range.start, raw.frame.id(first)))
    }

    /// Returns the offset of the live entry with this ID.
    pub fn find(&self, first: StreamId, id: StreamId) -> Option<usize> {
        let raw = self.offsets(first).find(|(_, other)| *other >= id);
        raw.filter(|(_, other)| *other == id).map(|(at, _)| at)
    }

    /// Appends an entry.
    pub fn push(&mut self, first: StreamId, id: StreamId, fields: &[Field<'_>]) {
        let header = self.header();
        let has_own_names = header.fields != fields.len()
            || Iter::from_encoded(header.names)
                .zip(fields)
                .any(|(name, (field, _))| name != **field);
        let mut items = Items::new();
        for (name, value) in fields {
            if has_own_names {
                items.push(Encoded::new(name));
            }
            items.push(Encoded::new(value));
        }
        let frame = Frame {
            flags: if has_own_names { 0 } else { SAME_NAMES },
            ms: id.ms.wrapping_sub(first.ms) as i64,
            seq: id.seq.wrapping_sub(first.seq) as i64,
            fields: fields.len(),
            items_bytes: items.iter().map(Encoded::size).sum(),
        };
        let at = self.end();
        self.resize(at + frame.size());
        write_items(&items, frame.write(self.tail_mut(at)));
        self.add(Count::Live, 1);
        self.add(Count::ListpackBytes, rdb::entry_size(&frame) as isize);
    }

    /// Removes the last entry, which must not be marked as deleted.
    pub fn pop(&mut self) {
        let RawEntry { range, frame, .. } =
            self.raw_entries_rev(self.header()).next().expect(WELL_FORMED);
        self.resize(range.start);
        self.add(Count::Live, -1);
        self.add(Count::ListpackBytes, -(rdb::entry_size(&frame) as isize));
    }

    /// Removes the deleted entries at the end whose IDs are above `id`.
    pub fn truncate_deleted(&mut self, first: StreamId, id: StreamId) {
        loop {
            let last = self.raw_entries_rev(self.header()).next();
            let last = last.filter(|raw| raw.frame.is_deleted() && raw.frame.id(first) > id);
            let Some(at) = last.map(|raw| raw.range.start) else { return };
            self.restore(&[at]);
            self.pop();
        }
    }

    /// Marks the entries at these offsets as deleted.
    pub fn delete(&mut self, offsets: &[usize]) {
        offsets.iter().for_each(|at| self.tail_mut(*at)[0] |= DELETED);
        self.add(Count::Live, -(offsets.len() as isize));
        self.add(Count::Deleted, offsets.len() as isize);
    }

    /// Reverts [`Node::delete`].
    pub fn restore(&mut self, offsets: &[usize]) {
        offsets.iter().for_each(|at| self.tail_mut(*at)[0] &= !DELETED);
        self.add(Count::Live, offsets.len() as isize);
        self.add(Count::Deleted, -(offsets.len() as isize));
    }

    /// Builds a node from bytes that start with the output of [`write_header`]. Returns `None` if
    /// the length or a count exceeds `u32`.
    fn finish(mut bytes: Vec<u8>, [live, deleted, listpack_bytes]: [usize; 3]) -> Option<Self> {
        let words = [bytes.len(), live, deleted, listpack_bytes];
        for (to, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
            *to = u32::try_from(word).ok()?.to_le_bytes();
        }
        Some(Self(Thin::new(&bytes)))
    }

    fn end(&self) -> usize {
        self.0.as_slice().len()
    }

    fn resize(&mut self, len: usize) {
        self.0.resize(&u32::try_from(len).expect(FITS).to_le_bytes());
    }

    fn tail_mut(&mut self, at: usize) -> &mut [u8] {
        &mut self.0.body_mut()[at - NodeFormat::HEADER..]
    }

    #[inline]
    fn count(&self, count: Count) -> usize {
        read_u32(&self.0.as_slice()[count as usize..])
    }

    #[inline]
    fn add(&mut self, count: Count, delta: isize) {
        let sum = u32::try_from(self.count(count) as isize + delta).expect(FITS);
        self.tail_mut(count as usize)[..4].copy_from_slice(&sum.to_le_bytes());
    }

    #[inline]
    fn header(&self) -> NodeHeader<'_> {
        let (bytes, mut at) = (self.0.as_slice(), FIXED_HEADER_BYTES);
        let fields = varint::read(bytes, &mut at) as usize;
        let names_bytes = varint::read(bytes, &mut at) as usize;
        NodeHeader { fields, names: &bytes[at..][..names_bytes], entries_offset: at + names_bytes }
    }

    fn raw_entries<'a>(&'a self, header: NodeHeader<'a>) -> impl Iterator<Item = RawEntry<'a>> {
        let (bytes, mut at) = (self.0.as_slice(), header.entries_offset);
        iter::from_fn(move || {
            (at < bytes.len()).then_some(())?;
            let raw = frame::read(bytes, at, header.fields);
            at = raw.range.end;
            Some(raw)
        })
    }

    fn raw_entries_rev<'a>(&'a self, header: NodeHeader<'a>) -> impl Iterator<Item = RawEntry<'a>> {
        let (bytes, mut at) = (self.0.as_slice(), self.end());
        iter::from_fn(move || {
            (at > header.entries_offset).then_some(())?;
            at = frame::previous_offset(bytes, at);
            Some(frame::read(bytes, at, header.fields))
        })
    }

    /// Moves the allocation if that reduces fragmentation.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        self.0.defragment(defrag);
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.0.as_slice().escape_ascii())
    }
}

const WELL_FORMED: &str = "a node is well-formed";
const FITS: &str = "a node is smaller than 4 GiB";

/// Size of the length and the three counts.
const FIXED_HEADER_BYTES: usize = 16;

type Items<'a> = SmallVec<[Encoded<'a>; 16]>;

struct NodeFormat;

impl Format for NodeFormat {
    const HEADER: usize = 4;

    #[inline]
    fn total_len(header: &[u8]) -> usize {
        read_u32(header)
    }
}

/// The counts in the header. Each discriminant is a byte offset.
#[derive(Clone, Copy)]
enum Count {
    Live = 4,
    Deleted = 8,
    ListpackBytes = 12,
}

/// The decoded data between the counts and the entries.
#[derive(Clone, Copy)]
struct NodeHeader<'a> {
    fields: usize,
    names: &'a [u8],
    entries_offset: usize,
}

/// An encoded entry and its byte range. It may be marked as deleted.
struct RawEntry<'a> {
    range: Range<usize>,
    frame: Frame,
    items: &'a [u8],
}

#[inline]
fn read_u32(bytes: &[u8]) -> usize {
    u32::from_le_bytes(*bytes.first_chunk().expect(WELL_FORMED)) as usize
}

/// Initializes `bytes` with the header of a node. Returns the slice that the names must be written
/// to.
fn write_header(bytes: &mut Vec<u8>, fields: usize, names_bytes: usize) -> &mut [u8] {
    let numbers = [fields as u64, names_bytes as u64];
    bytes.resize(
        FIXED_HEADER_BYTES + numbers.map(varint::size).iter().sum::<usize>() + names_bytes,
        0,
    );
    numbers.into_iter().fold(&mut bytes[FIXED_HEADER_BYTES..], varint::write)
}

fn write_items(items: &[Encoded<'_>], buffer: &mut [u8]) {
    let rest = items.iter().fold(buffer, |buffer, item| item.write(buffer));
    debug_assert!(rest.is_empty(), "the items must fill the buffer exactly");
}
