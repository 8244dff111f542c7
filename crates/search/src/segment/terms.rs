//! A sorted dictionary of words or tags, with the postings of each.
//!
//! The postings of a term are a sequence of LEB128 integers. Each document has a header, and for a
//! word also its occurrences:
//!
//! ```text
//! header            (document - previous document) << 2 | has_field << 1 | 1
//! first occurrence  [field]  position
//! next occurrence   (position - previous position) << 2 | has_field << 1 | 0  [field]
//! ```
//!
//! The field is the ordinal of a text field. It starts at 0 in each document, and is present only
//! where it changes. Positions count the words of all text fields of the document.

use std::ops::Range;

use super::{Bitmap, Doc};
use crate::strings::Strings;

/// The number of postings between two skip entries.
const SKIP_INTERVAL: u32 = 64;

/// A search for single documents is faster than decoding, if there are this many times fewer.
const SEEK_RATIO: u64 = 8;

#[derive(Debug, Default)]
pub(crate) struct Terms {
    has_positions: bool,
    names: Strings,
    postings: Strings,
    /// The number of documents of each term.
    counts: Vec<u32>,
    /// Sorted.
    skips: Vec<Skip>,
}

/// A place at which the decoding of a term can start.
#[derive(Debug, Clone, Copy)]
struct Skip {
    term: u32,
    offset: u32,
    /// The document before that offset.
    previous: Doc,
}

/// The occurrences of a term in one document.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Posting<'a> {
    pub doc: Doc,
    has_field: bool,
    /// The number of occurrences, or 0 if any of them is outside the first field.
    plain_count: u32,
    /// Everything after the header.
    body: &'a [u8],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Occurrence {
    pub position: u32,
    pub field: u8,
}

/// An iterator over the postings of a term.
pub(crate) struct Cursor<'a> {
    has_positions: bool,
    all: &'a [u8],
    rest: &'a [u8],
    previous: Doc,
    skips: &'a [Skip],
}

/// The postings of one term while they are written, in the order of documents and positions.
#[derive(Debug, Default)]
pub(super) struct PostingsWriter {
    bytes: smallvec::SmallVec<[u8; 16]>,
    count: u32,
    doc: Doc,
    last: Occurrence,
}

impl Terms {
    pub(super) fn new(has_positions: bool) -> Self {
        Self { has_positions, ..Self::default() }
    }

    pub(crate) fn len(&self) -> u32 {
        self.names.len()
    }

    pub(crate) fn name(&self, term: u32) -> &[u8] {
        self.names.get(term)
    }

    /// Returns the number of documents with a term, including deleted ones.
    pub(crate) fn count(&self, term: u32) -> u32 {
        self.counts[term as usize]
    }

    pub(crate) fn posting_count(&self) -> u64 {
        self.counts.iter().map(|count| u64::from(*count)).sum()
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<u32> {
        let term = self.names.partition_point(|it| it < name);
        (term < self.len() && self.name(term) == name).then_some(term)
    }

    pub(crate) fn with_prefix(&self, prefix: &[u8]) -> Range<u32> {
        let start = self.names.partition_point(|it| it < prefix);
        start..self.names.partition_point(|it| it < prefix || it.starts_with(prefix))
    }

    pub(crate) fn cursor(&self, term: u32) -> Cursor<'_> {
        let (all, skip_count) = (self.postings.get(term), (self.count(term) - 1) / SKIP_INTERVAL);
        let first =
            if skip_count > 0 { self.skips.partition_point(|it| it.term < term) } else { 0 };
        let skips = &self.skips[first..first + skip_count as usize];
        Cursor { has_positions: self.has_positions, all, rest: all, previous: 0, skips }
    }

    /// Returns the approximate number of postings that a visit of `doc_count` documents decodes.
    pub(crate) fn cost(&self, term: u32, doc_count: u64) -> usize {
        1 + u64::from(self.count(term)).min(doc_count * u64::from(SKIP_INTERVAL) / 2) as usize
    }

    /// Visits the postings of a term that belong to `docs`, which has `doc_count` items. It may visit
    /// others too.
    #[inline]
    pub(crate) fn visit_superset(
        &self,
        term: u32,
        (docs, doc_count): (&Bitmap, u64),
        mut visit: impl FnMut(Posting<'_>),
    ) {
        let mut cursor = self.cursor(term);
        if doc_count * SEEK_RATIO >= self.count(term).into() {
            return cursor.for_each(visit);
        }
        let mut current = cursor.next();
        for doc in docs {
            if current.is_some_and(|posting| posting.doc < doc) {
                current = cursor.seek(doc);
            }
            match current {
                Some(posting) if posting.doc == doc => visit(posting),
                Some(_) => {}
                None => break,
            }
        }
    }

    /// Visits the postings of a term that belong to the sorted `docs`, with their indexes there.
    #[inline]
    pub(crate) fn visit_list(
        &self,
        term: u32,
        docs: &[Doc],
        mut visit: impl FnMut(usize, Posting<'_>),
    ) {
        let (mut cursor, mut index) = (self.cursor(term), 0);
        while let Some(posting) = docs.get(index).and_then(|doc| cursor.seek(*doc)) {
            // The document is usually near.
            let mut reach = 1;
            while docs.get(index + reach).is_some_and(|doc| *doc < posting.doc) {
                reach *= 2;
            }
            let near = &docs[index..docs.len().min(index + reach)];
            index += near.partition_point(|doc| *doc < posting.doc);
            if docs.get(index) == Some(&posting.doc) {
                visit(index, posting);
                index += 1;
            }
        }
    }

    /// Appends a term, which must sort after all others. Does nothing if it has no postings.
    pub(super) fn push(&mut self, name: &[u8], writer: &PostingsWriter) {
        if writer.count == 0 {
            return;
        }
        let (term, all) = (self.names.push(name), &writer.bytes[..]);
        self.postings.push(all);
        self.counts.push(writer.count);
        let has_positions = self.has_positions;
        let mut cursor = Cursor { has_positions, all, rest: all, previous: 0, skips: &[] };
        for _ in 0..(writer.count - 1) / SKIP_INTERVAL {
            cursor.nth(SKIP_INTERVAL as usize - 1);
            let offset = (all.len() - cursor.rest.len()) as u32;
            self.skips.push(Skip { term, offset, previous: cursor.previous });
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.names.shrink_to_fit();
        self.postings.shrink_to_fit();
        self.counts.shrink_to_fit();
        self.skips.shrink_to_fit();
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let lists = size_of_val(&self.counts[..]) + size_of_val(&self.skips[..]);
        self.names.heap_bytes() + self.postings.heap_bytes() + lists
    }
}

impl<'a> Cursor<'a> {
    /// Returns the next posting whose document is not below `doc`.
    #[inline]
    fn seek(&mut self, doc: Doc) -> Option<Posting<'a>> {
        if self.skips.first().is_some_and(|skip| skip.previous < doc) {
            let (passed, later) =
                self.skips.split_at(self.skips.partition_point(|it| it.previous < doc));
            let skip = passed[passed.len() - 1];
            self.skips = later;
            if skip.previous > self.previous {
                (self.rest, self.previous) = (&self.all[skip.offset as usize..], skip.previous);
            }
        }
        self.find(|posting| posting.doc >= doc)
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = Posting<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Posting<'a>> {
        let header = read(&mut self.rest)?;
        self.previous += (header >> 2) as Doc;
        let (has_field, start) = (header & 2 != 0, self.rest);
        let (mut count, mut names_field) = (1, has_field);
        if self.has_positions {
            self.rest = &self.rest[usize::from(has_field)..];
            read(&mut self.rest);
            while self.rest.first().is_some_and(|byte| byte & 1 == 0) {
                let has_field = read(&mut self.rest)? & 2 != 0;
                self.rest = &self.rest[usize::from(has_field)..];
                (count, names_field) = (count + 1, names_field | has_field);
            }
        }
        Some(Posting {
            doc: self.previous,
            has_field,
            plain_count: if names_field { 0 } else { count },
            body: &start[..start.len() - self.rest.len()],
        })
    }
}

impl Posting<'_> {
    /// Returns the sum of the weights of the fields of all occurrences.
    #[inline]
    pub(crate) fn frequency(self, weights: &[f32]) -> f32 {
        match self.plain_count {
            0 => self.occurrences().map(|it| weights[it.field as usize]).sum(),
            count => count as f32 * weights[0],
        }
    }

    /// Returns the occurrences in the order of their positions. A tag has none.
    #[inline]
    pub(crate) fn occurrences(self) -> impl Iterator<Item = Occurrence> {
        let (mut rest, mut last) = (self.body, None::<Occurrence>);
        std::iter::from_fn(move || {
            let (has_field, delta) = match last {
                None => (self.has_field, None),
                Some(_) => read(&mut rest).map(|it| (it & 2 != 0, Some(it >> 2)))?,
            };
            let Occurrence { position, field } = last.unwrap_or_default();
            let field = if has_field { *rest.split_off_first()? } else { field };
            let position = position + delta.or_else(|| read(&mut rest))? as u32;
            last = Some(Occurrence { position, field });
            last
        })
    }
}

impl PostingsWriter {
    pub(super) fn contains_last(&self, doc: Doc) -> bool {
        self.count > 0 && self.doc == doc
    }

    pub(super) fn add_tag(&mut self, doc: Doc) {
        if !self.contains_last(doc) {
            self.start_document(doc, false);
        }
    }

    pub(super) fn add_occurrence(&mut self, doc: Doc, occurrence: Occurrence) {
        let is_first = !self.contains_last(doc);
        let has_field = occurrence.field != if is_first { 0 } else { self.last.field };
        if is_first {
            self.start_document(doc, has_field);
        } else {
            let delta = u64::from(occurrence.position - self.last.position);
            self.write(delta << 2 | u64::from(has_field) << 1);
        }
        if has_field {
            self.bytes.push(occurrence.field);
        }
        if is_first {
            self.write(occurrence.position.into());
        }
        self.last = occurrence;
    }

    /// Copies a posting of another segment, under a new number.
    pub(super) fn add_posting(&mut self, doc: Doc, posting: Posting<'_>) {
        self.start_document(doc, posting.has_field);
        self.bytes.extend_from_slice(posting.body);
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        (self.count, self.doc) = (0, 0);
    }

    fn start_document(&mut self, doc: Doc, has_field: bool) {
        self.write(u64::from(doc - self.doc) << 2 | u64::from(has_field) << 1 | 1);
        (self.count, self.doc) = (self.count + 1, doc);
    }

    #[inline]
    fn write(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }
}

#[inline(always)]
fn read(bytes: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}
