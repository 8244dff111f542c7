//! A block: the postings of one term in up to [`BLOCK_DOCS`] documents.
//!
//! It has four lists of integers. Each has one width in bits, so any item can be read alone, and a
//! list of zeros takes no space. The block of a tag has only the first list.
//!
//! ```text
//! widths     one byte per list
//! documents  per document: its distance from the previous one
//! repeats    per document: the occurrences up to it, without the first one of each document
//! positions  per occurrence: counts the words of all text fields of the document
//! fields     per occurrence: the ordinal of its text field
//! ```

use std::ops::Range;

use smallvec::SmallVec;

use super::Doc;

pub(super) const BLOCK_DOCS: usize = 64;

/// An item is read as a whole word, so this much must follow the last block.
pub(super) const PADDING: [u8; 8] = [0; 8];

pub(super) struct Block<'a> {
    docs: [Doc; BLOCK_DOCS],
    len: usize,
    has_positions: bool,
    repeats: Packed<'a>,
    positions: Packed<'a>,
    fields: Packed<'a>,
}

/// The occurrences of a term in one document.
#[derive(Clone, Copy)]
pub(crate) struct Posting<'a> {
    pub doc: Doc,
    index: usize,
    block: &'a Block<'a>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Occurrence {
    pub position: u32,
    pub field: u8,
}

/// The postings of one term while they are written, in the order of documents and positions.
#[derive(Debug, Default)]
pub(super) struct PostingsWriter {
    /// Each document, and the index of its first occurrence.
    docs: SmallVec<[(Doc, u32); 2]>,
    positions: SmallVec<[u32; 4]>,
    /// Lacks the zeros at its end.
    fields: SmallVec<[u8; 16]>,
}

/// A list of integers of up to 32 bits.
#[derive(Clone, Copy)]
struct Packed<'a> {
    bytes: &'a [u8],
    width: usize,
}

impl<'a> Block<'a> {
    /// Reads the `len` documents of the block at the start of `bytes`, which follow `previous`.
    #[inline]
    pub(super) fn open(bytes: &'a [u8], len: usize, previous: Doc, has_positions: bool) -> Self {
        let (widths, mut rest) = bytes.split_at(if has_positions { 4 } else { 1 });
        let mut list = |number: usize, len: usize| {
            let list =
                Packed { bytes: rest, width: widths.get(number).map_or(0, |it| *it as usize) };
            rest = &rest[(len * list.width).div_ceil(8)..];
            list
        };
        let (distances, repeats) = (list(0, len), list(1, len));
        let count = len + repeats.get(len - 1) as usize;
        let (positions, fields) = (list(2, count), list(3, count));
        let (mut docs, mut doc) = ([0; BLOCK_DOCS], previous);
        for (index, slot) in docs[..len].iter_mut().enumerate() {
            doc += distances.get(index);
            *slot = doc;
        }
        Self { docs, len, has_positions, repeats, positions, fields }
    }

    /// Sorted, and not empty.
    #[inline]
    pub(super) fn docs(&self) -> &[Doc] {
        &self.docs[..self.len]
    }

    #[inline]
    pub(super) fn posting(&self, index: usize) -> Posting<'_> {
        Posting { doc: self.docs[index], index, block: self }
    }
}

impl Posting<'_> {
    /// Returns the sum of the weights of the fields of all occurrences.
    #[inline]
    pub(crate) fn frequency(self, weights: &[f32]) -> f32 {
        match self.block.fields {
            Packed { width: 0, .. } => self.range().len() as f32 * weights[0],
            fields => self.range().map(|index| weights[fields.get(index) as usize]).sum(),
        }
    }

    /// Returns `true` if a word occurs in one of some fields, with one bit per ordinal.
    #[inline]
    pub(crate) fn is_in(self, fields: u128) -> bool {
        // The ordinals ascend with the positions.
        let mut ordinals = self.range().map(|index| self.block.fields.get(index));
        let decisive = ordinals.find(|it| fields >> it & 1 != 0 || fields >> it == 0);
        decisive.is_some_and(|it| fields >> it != 0)
    }

    /// Returns the occurrences in the order of their positions. A tag has none.
    #[inline]
    pub(crate) fn occurrences(self) -> impl Iterator<Item = Occurrence> {
        let Block { positions, fields, has_positions, .. } = self.block;
        let range = if *has_positions { self.range() } else { 0..0 };
        range.map(|at| Occurrence { position: positions.get(at), field: fields.get(at) as u8 })
    }

    #[inline]
    fn range(self) -> Range<usize> {
        let end = |index: usize| index + 1 + self.block.repeats.get(index) as usize;
        self.index.checked_sub(1).map_or(0, end)..end(self.index)
    }
}

impl PostingsWriter {
    pub(super) fn doc_count(&self) -> usize {
        self.docs.len()
    }

    #[inline]
    pub(super) fn contains_last(&self, doc: Doc) -> bool {
        self.docs.last().is_some_and(|last| last.0 == doc)
    }

    #[inline]
    pub(super) fn add_document(&mut self, doc: Doc) {
        if !self.contains_last(doc) {
            self.docs.push((doc, self.positions.len() as u32));
        }
    }

    /// Adds an occurrence to the last document.
    #[inline]
    pub(super) fn add_occurrence(&mut self, occurrence: Occurrence) {
        if occurrence.field > 0 {
            self.fields.resize(self.positions.len(), 0);
            self.fields.push(occurrence.field);
        }
        self.positions.push(occurrence.position);
    }

    pub(super) fn clear(&mut self) {
        self.docs.clear();
        self.positions.clear();
        self.fields.clear();
    }

    /// Appends the block with this number. Returns the document that precedes it, or 0.
    pub(super) fn write_block(&self, number: usize, out: &mut Vec<u8>) -> Doc {
        let (before, rest) = self.docs.split_at(number * BLOCK_DOCS);
        let (docs, previous) =
            (&rest[..rest.len().min(BLOCK_DOCS)], before.last().map_or(0, |it| it.0));
        let distance =
            |index: usize| docs[index].0 - index.checked_sub(1).map_or(previous, |it| docs[it].0);
        let (header, has_positions) = (out.len(), !self.positions.is_empty());
        out.resize(header + if has_positions { 4 } else { 1 }, 0);
        out[header] = pack((0..docs.len()).map(distance), out);
        if has_positions {
            let start =
                |index: usize| rest.get(index).map_or(self.positions.len(), |it| it.1 as usize);
            let range = start(0)..start(docs.len());
            let repeats = (1..=docs.len()).map(|count| (start(count) - range.start - count) as u32);
            out[header + 1] = pack(repeats, out);
            out[header + 2] = pack(self.positions[range.clone()].iter().copied(), out);
            if range.start < self.fields.len() {
                let field = |index: usize| self.fields.get(index).map_or(0, |it| u32::from(*it));
                out[header + 3] = pack(range.map(field), out);
            }
        }
        previous
    }
}

impl Packed<'_> {
    #[inline(always)]
    fn get(self, index: usize) -> u32 {
        let bit = index * self.width;
        let word = self.bytes[bit / 8..].first_chunk().expect("the last block is padded");
        (u64::from_le_bytes(*word) >> (bit % 8) & ((1 << self.width) - 1)) as u32
    }
}

/// Appends a list, and returns its width.
#[inline]
fn pack(items: impl Iterator<Item = u32> + Clone, out: &mut Vec<u8>) -> u8 {
    let width = u32::BITS - items.clone().fold(0, |all, item| all | item).leading_zeros();
    let (mut word, mut bits) = (0u64, 0);
    for item in items {
        word |= u64::from(item) << bits;
        bits += width;
        if bits >= 32 {
            out.extend_from_slice(&(word as u32).to_le_bytes());
            (word, bits) = (word >> 32, bits - 32);
        }
    }
    out.extend_from_slice(&word.to_le_bytes()[..bits.div_ceil(8) as usize]);
    width as u8
}
