//! Node: up to a hundred or so neighbouring entries of a stream in one buffer.
//!
//! An entry whose fields have the names of the node's first entry, as most have, does not repeat them. A deleted
//! entry is only marked; its bytes go with the node.
//!
//! ```text
//! │ length │ live │ deleted │ listed │ n │ bytes of the names │ name 1 … name n │ entry │ entry │ …
//! ```
//!
//! The first four are `u32`, the next two varints. Names and values are *items*, encoded as in a listpack; an entry
//! is its items in a [`Frame`]. RDB has a node as a listpack (`listed.rs`), which takes up to five bytes more for
//! each entry and cannot pass one without reading all of it.
//!
//! # Invariants
//! - `listed` is the length of that listpack without its two counts of entries, so that nodes end where Valkey's do.
//! - An entry keeps its offset for as long as it is there.

mod frame;
mod listed;
#[cfg(test)]
mod tests;
mod varint;

use std::ops::Range;
use std::{fmt, iter};

use smallvec::SmallVec;

use self::frame::{DELETED, Frame, SAME_NAMES};
use super::id::StreamId;
use crate::types::listpack::{Encoded, Iter, Value, encoded_int_size};
use crate::types::table::prefetch_line;
use crate::types::thin::{Format, Thin};

/// A field's name and value.
pub type Field<'a> = (&'a [u8], &'a [u8]);

#[derive(Clone)]
pub struct Node(Thin<Length>);

/// An entry as it is read.
#[derive(Clone)]
pub struct Entry<'a> {
    pub id: StreamId,
    len: usize,
    /// Its names, if they are not among its items.
    names: Option<&'a [u8]>,
    items: &'a [u8],
}

impl<'a> Entry<'a> {
    /// How many fields it has.
    #[expect(clippy::len_without_is_empty, reason = "an entry has a field at least")]
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn fields(&self) -> impl Iterator<Item = (Value<'a>, Value<'a>)> + use<'a> {
        let (mut names, mut items) = (self.names.map(Iter::over), Iter::over(self.items));
        (0..self.len).map(move |_| {
            let name = names.as_mut().unwrap_or(&mut items).next();
            (name.expect(WELL_FORMED), items.next().expect(WELL_FORMED))
        })
    }
}

impl Node {
    /// A node for entries whose fields mostly have these names. It has none yet.
    pub fn new(fields: &[Field<'_>]) -> Self {
        let names: Items<'_> = fields.iter().map(|(name, _)| Encoded::new(name)).collect();
        let names_bytes = names.iter().map(Encoded::size).sum();
        let mut bytes = Vec::new();
        write_items(&names, begin(&mut bytes, names.len(), names_bytes));
        Self::finish(bytes, [0, 0, listed::empty_size(names.len(), names_bytes)]).expect(FITS)
    }

    /// Length of [`Node::to_listpack`], which the size limit is compared with.
    pub fn listpack_bytes(&self) -> usize {
        let size = |count| encoded_int_size(self.count(count) as i64);
        self.count(Count::Listed) + size(Count::Live) + size(Count::Deleted)
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    /// Fetches the counts and names into the cache, and then what is appended to.
    #[inline]
    pub fn prefetch(&self, depth: u32) {
        let fetch = |at| prefetch_line(self.0.address().wrapping_add(at));
        match depth {
            0 => [0, 64].into_iter().for_each(fetch),
            _ => fetch(self.end()),
        }
    }

    /// Entries that are not deleted.
    pub fn live(&self) -> usize {
        self.count(Count::Live)
    }

    /// Entries, those included that are marked as deleted.
    pub fn total(&self) -> usize {
        self.live() + self.count(Count::Deleted)
    }

    /// The entries; `first` is the id that the node is kept under.
    pub fn entries(&self, first: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let head = self.head();
        self.walk(head).filter_map(move |found| found.entry(head, first))
    }

    /// The entries from the last to the first.
    pub fn entries_back(&self, first: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let head = self.head();
        self.walk_back(head).filter_map(move |found| found.entry(head, first))
    }

    /// The id of the last entry, be it deleted or not.
    pub fn last_id(&self, first: StreamId) -> StreamId {
        self.walk_back(self.head()).next().map_or(first, |found| found.frame.id(first))
    }

    /// Offsets and ids of the entries.
    pub fn places(&self, first: StreamId) -> impl Iterator<Item = (usize, StreamId)> {
        let live = self.walk(self.head()).filter(|found| !found.frame.is_deleted());
        live.map(move |found| (found.place.start, found.frame.id(first)))
    }

    /// The offset of an entry.
    pub fn find(&self, first: StreamId, id: StreamId) -> Option<usize> {
        let found = self.places(first).find(|(_, other)| *other >= id);
        found.filter(|(_, other)| *other == id).map(|(at, _)| at)
    }

    /// Appends an entry.
    pub fn push(&mut self, first: StreamId, id: StreamId, fields: &[Field<'_>]) {
        let head = self.head();
        let has_names = head.fields != fields.len()
            || Iter::over(head.names).zip(fields).any(|(name, (field, _))| name != **field);
        let mut items = Items::new();
        for (name, value) in fields {
            if has_names {
                items.push(Encoded::new(name));
            }
            items.push(Encoded::new(value));
        }
        let frame = Frame {
            flags: if has_names { 0 } else { SAME_NAMES },
            ms: id.ms.wrapping_sub(first.ms) as i64,
            seq: id.seq.wrapping_sub(first.seq) as i64,
            fields: fields.len(),
            items_bytes: items.iter().map(Encoded::size).sum(),
        };
        let at = self.end();
        self.resize(at + frame.size());
        write_items(&items, frame.write(self.tail_mut(at)));
        self.add(Count::Live, 1);
        self.add(Count::Listed, listed::entry_size(&frame) as isize);
    }

    /// Takes the last entry out, which is not marked as deleted.
    pub fn pop(&mut self) {
        let Found { place, frame, .. } = self.walk_back(self.head()).next().expect(WELL_FORMED);
        self.resize(place.start);
        self.add(Count::Live, -1);
        self.add(Count::Listed, -(listed::entry_size(&frame) as isize));
    }

    /// Marks the entries at these offsets as deleted.
    pub fn delete(&mut self, places: &[usize]) {
        places.iter().for_each(|at| self.tail_mut(*at)[0] |= DELETED);
        self.add(Count::Live, -(places.len() as isize));
        self.add(Count::Deleted, places.len() as isize);
    }

    /// Takes [`Node::delete`] back.
    pub fn restore(&mut self, places: &[usize]) {
        places.iter().for_each(|at| self.tail_mut(*at)[0] &= !DELETED);
        self.add(Count::Live, places.len() as isize);
        self.add(Count::Deleted, -(places.len() as isize));
    }

    /// The node of bytes that [`begin`] has begun; `None` if they are too many.
    fn finish(mut bytes: Vec<u8>, [live, deleted, listed]: [usize; 3]) -> Option<Self> {
        let words = [bytes.len(), live, deleted, listed];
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
        &mut self.0.body_mut()[at - Length::HEADER..]
    }

    #[inline]
    fn count(&self, count: Count) -> usize {
        word(&self.0.as_slice()[count as usize..])
    }

    #[inline]
    fn add(&mut self, count: Count, more: isize) {
        let sum = u32::try_from(self.count(count) as isize + more).expect(FITS);
        self.tail_mut(count as usize)[..4].copy_from_slice(&sum.to_le_bytes());
    }

    #[inline]
    fn head(&self) -> Head<'_> {
        let (bytes, mut at) = (self.0.as_slice(), WORDS_BYTES);
        let fields = varint::read(bytes, &mut at) as usize;
        let names_bytes = varint::read(bytes, &mut at) as usize;
        Head { fields, names: &bytes[at..][..names_bytes], entries_at: at + names_bytes }
    }

    fn walk<'a>(&'a self, head: Head<'a>) -> impl Iterator<Item = Found<'a>> {
        let (bytes, mut at) = (self.0.as_slice(), head.entries_at);
        iter::from_fn(move || {
            (at < bytes.len()).then_some(())?;
            let found = frame::read(bytes, at, head.fields);
            at = found.place.end;
            Some(found)
        })
    }

    fn walk_back<'a>(&'a self, head: Head<'a>) -> impl Iterator<Item = Found<'a>> {
        let (bytes, mut at) = (self.0.as_slice(), self.end());
        iter::from_fn(move || {
            (at > head.entries_at).then_some(())?;
            at = frame::before(bytes, at);
            Some(frame::read(bytes, at, head.fields))
        })
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.0.as_slice().escape_ascii())
    }
}

const WELL_FORMED: &str = "a node is well-formed";
const FITS: &str = "a node ends at 4 GiB";

/// Of the length and the counts.
const WORDS_BYTES: usize = 16;

type Items<'a> = SmallVec<[Encoded<'a>; 16]>;

struct Length;

impl Format for Length {
    const HEADER: usize = 4;

    #[inline]
    fn total(header: &[u8]) -> usize {
        word(header)
    }
}

/// The counts by their offsets.
#[derive(Clone, Copy)]
enum Count {
    Live = 4,
    Deleted = 8,
    Listed = 12,
}

/// What stands between the counts and the entries.
#[derive(Clone, Copy)]
struct Head<'a> {
    fields: usize,
    names: &'a [u8],
    entries_at: usize,
}

/// An entry in its place, maybe a deleted one.
struct Found<'a> {
    place: Range<usize>,
    frame: Frame,
    items: &'a [u8],
}

impl<'a> Found<'a> {
    /// The entry, unless it is deleted.
    #[inline]
    fn entry(self, head: Head<'a>, first: StreamId) -> Option<Entry<'a>> {
        let Self { frame, items, .. } = self;
        let names = (!frame.has_names()).then_some(head.names);
        (!frame.is_deleted()).then(|| Entry {
            id: frame.id(first),
            len: frame.fields,
            names,
            items,
        })
    }
}

#[inline]
fn word(bytes: &[u8]) -> usize {
    u32::from_le_bytes(*bytes.first_chunk().expect(WELL_FORMED)) as usize
}

/// Makes `bytes` what stands before the entries; answers the room for the names.
fn begin(bytes: &mut Vec<u8>, fields: usize, names_bytes: usize) -> &mut [u8] {
    let numbers = [fields as u64, names_bytes as u64];
    bytes.resize(WORDS_BYTES + numbers.map(varint::size).iter().sum::<usize>() + names_bytes, 0);
    numbers.into_iter().fold(&mut bytes[WORDS_BYTES..], varint::write)
}

fn write_items(items: &[Encoded<'_>], room: &mut [u8]) {
    let rest = items.iter().fold(room, |room, item| item.write(room));
    debug_assert!(rest.is_empty(), "the room was made to measure");
}
