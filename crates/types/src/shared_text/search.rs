//! Finds out which pieces of a shared text still occur in values.

use std::ops::Range;

use super::{GramFilter, SAMPLE_BYTES_MAX, gram_at, grams, pieces};

const FILTER_BITS_PER_PIECE: usize = 64;

/// The pieces of a shared text that have not been found yet.
pub struct PieceSearch {
    /// With their first grams, by which they are sorted. A piece that is found becomes empty.
    pieces: Vec<(u64, Range<usize>)>,
    first_grams: GramFilter,
    missing: usize,
}

impl PieceSearch {
    /// Returns `None` if `shared` does not consist of pieces. The other methods need the same text.
    pub fn new(shared: &[u8]) -> Option<Self> {
        let with_gram = |piece: Range<usize>| (gram_at(shared, piece.start), piece);
        let mut pieces = Vec::from_iter(pieces(shared)?.into_iter().map(with_gram));
        pieces.sort_unstable_by_key(|(gram, _)| *gram);
        Some(Self::from_sorted(pieces))
    }

    pub fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Finds the pieces that the sample of `value` contains.
    pub fn observe(&mut self, shared: &[u8], value: &[u8]) {
        let value = &value[..value.len().min(SAMPLE_BYTES_MAX)];
        for (at, gram) in grams(value).enumerate().filter(|it| self.first_grams.contains(it.1)) {
            let first = self.pieces.partition_point(|it| it.0 < gram);
            for (_, piece) in self.pieces[first..].iter_mut().take_while(|it| it.0 == gram) {
                if piece.start < piece.end && value[at..].starts_with(&shared[piece.clone()]) {
                    (piece.end, self.missing) = (piece.start, self.missing - 1);
                }
            }
        }
        // Most values have the same few pieces, which need not be looked up again.
        if 2 * self.missing < self.pieces.len() {
            self.pieces.retain(|(_, piece)| !piece.is_empty());
            *self = Self::from_sorted(std::mem::take(&mut self.pieces));
        }
    }

    /// Erases the pieces that have not been found. The others keep their positions.
    pub fn erase_missing(&self, shared: &mut [u8]) {
        self.pieces.iter().for_each(|(_, piece)| shared[piece.clone()].fill(0));
    }

    fn from_sorted(pieces: Vec<(u64, Range<usize>)>) -> Self {
        let mut first_grams = GramFilter::with_bits(FILTER_BITS_PER_PIECE * pieces.len());
        pieces.iter().for_each(|(gram, _)| first_grams.insert(*gram));
        Self { missing: pieces.len(), pieces, first_grams }
    }
}
