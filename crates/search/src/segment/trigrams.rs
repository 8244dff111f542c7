//! Tells which blocks of a dictionary may contain a text, for suffix, infix and fuzzy patterns.
//!
//! Each sequence of three bytes hashes to a row, which has one bit per block. That takes four bytes
//! per term, and a search reads one bit per 32 terms for each byte of its text.

use std::ops::Range;

use crate::strings::{Strings, allocated_bytes};

const BLOCK_TERMS: u32 = 32;
const ROWS: usize = 1024;

/// A smaller dictionary is searched as a whole.
const TERMS_MIN: u32 = 1024;

/// Further trigrams of a text exclude almost no more blocks.
const TRIGRAMS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Trigrams(Vec<u32>);

impl Trigrams {
    pub(super) fn new(names: &Strings) -> Self {
        if names.len() < TERMS_MIN {
            return Self::default();
        }
        let width = names.len().div_ceil(BLOCK_TERMS * u32::BITS) as usize;
        let mut bits = vec![0; ROWS * width];
        for term in 0..names.len() {
            let block = term / BLOCK_TERMS;
            for row in rows(names.get(term)) {
                bits[row * width + (block / u32::BITS) as usize] |= 1 << (block % u32::BITS);
            }
        }
        Self(bits)
    }

    /// Returns ascending ranges that include every term with `text`, out of `len` terms.
    pub(super) fn candidates(&self, text: &[u8], len: u32) -> Vec<Range<u32>> {
        let width = self.0.len() / ROWS;
        if width == 0 || text.len() < 3 {
            return std::iter::once(0..len).collect();
        }
        let (mut blocks, mut ranges) = (vec![u32::MAX; width], Vec::new());
        for row in rows(text).take(TRIGRAMS_MAX) {
            blocks.iter_mut().zip(&self.0[row * width..]).for_each(|(all, bits)| *all &= bits);
        }
        for (word, mut bits) in (0..).zip(blocks) {
            while bits != 0 {
                let start = (word * u32::BITS + bits.trailing_zeros()) * BLOCK_TERMS;
                ranges.push(start..len.min(start + BLOCK_TERMS));
                bits &= bits - 1;
            }
        }
        ranges
    }

    pub(super) fn heap_bytes(&self) -> usize {
        allocated_bytes(&self.0)
    }
}

fn rows(text: &[u8]) -> impl Iterator<Item = usize> {
    let hash = |it: &[u8]| u32::from_le_bytes([it[0], it[1], it[2], 0]).wrapping_mul(0x9e37_79b1);
    text.windows(3).map(move |trigram| (hash(trigram) >> (u32::BITS - ROWS.ilog2())) as usize)
}
