//! The text that compressed values share: the content of a dictionary, or the prefix of a stream.
//!
//! It consists of *pieces*, each of which occurs whole in many values. Their lengths separate them,
//! so that two pieces never join into text that only one value has. The most useful piece is last.
//!
//! ```text
//! 8 zero bytes │ piece │ its length: u16 LE │ piece │ its length │ …
//! ```
//!
//! An *erased* piece consists of zeros. This module knows nothing of keys or of Zstandard. See
//! `docs/internals/compact-entries.md`.

mod search;
mod select;
#[cfg(test)]
mod tests;

use std::ops::Range;

pub use self::search::PieceSearch;
pub use self::select::{select, working_bytes};

/// A piece is selected from text that at least this many samples have.
pub const VALUES_MIN: usize = 8;

/// Only the start of a longer value is a sample.
pub const SAMPLE_BYTES_MAX: usize = 4096;

/// A *gram* is a substring of this length. No piece is shorter.
const GRAM_BYTES: usize = 8;

const LENGTH_BYTES: usize = size_of::<u16>();

/// Zstandard needs this much content, and must not take its start for a header.
const START: [u8; 8] = [0; 8];

/// Texts of different values, in one buffer.
#[derive(Debug, Default)]
pub struct Samples {
    bytes: Vec<u8>,
    lens: Vec<usize>,
}

/// Consecutive samples.
#[derive(Debug, Clone, Copy)]
pub struct SampleSlice<'a> {
    bytes: &'a [u8],
    lens: &'a [usize],
}

impl Samples {
    pub fn push(&mut self, text: &[u8]) {
        let text = &text[..text.len().min(SAMPLE_BYTES_MAX)];
        self.bytes.extend_from_slice(text);
        self.lens.push(text.len());
    }

    /// Removes every other sample.
    pub fn halve(&mut self) {
        let kept = Vec::from_iter(self.as_slice().ranges().step_by(2));
        self.lens = kept.iter().map(|range| range.len()).collect();
        let mut end = 0;
        for range in kept {
            self.bytes.copy_within(range.clone(), end);
            end += range.len();
        }
        self.bytes.truncate(end);
    }

    pub fn as_slice(&self) -> SampleSlice<'_> {
        SampleSlice { bytes: &self.bytes, lens: &self.lens }
    }

    /// Returns the total length of the texts.
    pub fn text_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.lens.capacity() * size_of::<usize>()
    }
}

impl<'a> SampleSlice<'a> {
    /// Returns the concatenated texts.
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the lengths of the texts, which add up to that of [`SampleSlice::bytes`].
    pub fn lens(self) -> &'a [usize] {
        self.lens
    }

    /// Returns the first `count` samples, and the others.
    pub fn split_at(self, count: usize) -> (Self, Self) {
        let (first_lens, lens) = self.lens.split_at(count);
        let (first_bytes, bytes) = self.bytes.split_at(first_lens.iter().sum());
        (Self { bytes: first_bytes, lens: first_lens }, Self { bytes, lens })
    }

    pub fn texts(self) -> impl Iterator<Item = &'a [u8]> {
        self.ranges().map(move |range| &self.bytes[range])
    }

    fn ranges(self) -> impl Iterator<Item = Range<usize>> {
        self.lens.iter().scan(0, |end, len| {
            *end += len;
            Some(*end - len..*end)
        })
    }
}

/// Returns the shared text of the most useful pieces of `text` that fit in `bytes_max`.
pub fn shorten(text: &[u8], bytes_max: usize) -> Vec<u8> {
    let starts = pieces(text).into_iter().flatten().map(|piece| piece.start);
    let start = starts.take_while(|start| START.len() + text.len() - start <= bytes_max).last();
    [&START, &text[start.unwrap_or(text.len())..]].concat()
}

/// Returns the positions of the pieces that are not erased, from the last to the first. Returns
/// `None` if `text` has another format.
fn pieces(text: &[u8]) -> Option<Vec<Range<usize>>> {
    let (mut pieces, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let (before, len) = rest.split_last_chunk::<LENGTH_BYTES>()?;
        let start = before.len().checked_sub(u16::from_le_bytes(*len).into())?;
        if before[start..].iter().any(|byte| *byte != 0) {
            (before.len() - start >= GRAM_BYTES).then_some(())?;
            pieces.push(start..before.len());
        }
        rest = &before[..start];
    }
    Some(pieces)
}

/// Returns the gram at each position of `text`.
#[inline]
fn grams(text: &[u8]) -> impl Iterator<Item = u64> {
    (0..text.len().saturating_sub(GRAM_BYTES - 1)).map(|at| gram_at(text, at))
}

#[inline]
fn gram_at(text: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*text[at..].first_chunk().expect("a gram starts here"))
}

#[inline]
fn hash(gram: u64) -> u32 {
    (gram.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as u32
}

/// Maps a hash to one of `len` places.
#[inline]
fn place(hash: u32, len: usize) -> usize {
    ((u64::from(hash) * len as u64) >> 32) as usize
}

/// A set of grams with false positives.
struct GramFilter(Vec<u64>);

impl GramFilter {
    fn with_bits(bits: usize) -> Self {
        Self(vec![0; 1 + bits / 64])
    }

    #[inline]
    fn insert(&mut self, gram: u64) {
        let at = place(hash(gram), 64 * self.0.len());
        self.0[at / 64] |= 1 << (at % 64);
    }

    #[inline]
    fn contains(&self, gram: u64) -> bool {
        let at = place(hash(gram), 64 * self.0.len());
        self.0[at / 64] >> (at % 64) & 1 != 0
    }
}
