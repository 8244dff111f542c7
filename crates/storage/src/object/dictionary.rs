//! Trained Zstandard dictionaries.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use tsubame_types::codec::{self, PreparedDictionary};
use zstd::zstd_safe::CDict;

/// Level 3 saves 4% more than level 1. Below this memory limit, its larger tables take more than
/// that.
const LEVEL_3_LIMIT_BYTES_MIN: u64 = 10 << 20;

/// The limits of a small and of a large dictionary. The latter is for many kinds of values at once.
const SMALL_BYTES_MAX: usize = 64 << 10;
const LARGE_BYTES_MAX: usize = 512 << 10;

/// A replaced dictionary with fewer values costs more memory than it is worth.
const OBSOLETE_VALUES_MAX: i64 = 4096;

/// Limits the attempts for values that only their own dictionary compresses well.
const MOVES_MAX: i64 = 4 * OBSOLETE_VALUES_MAX;

/// What is needed to decompress values. Each of them holds a reference.
pub(crate) struct Dictionary {
    pub(crate) prepared: PreparedDictionary,
    pub(crate) values: AtomicI64,
    /// Those of the values that are hashes.
    pub(crate) hashes: AtomicI64,
    /// The original size of the values minus that of their payloads.
    pub(crate) saved_bytes: AtomicI64,
    pub(super) is_replaced: AtomicBool,
    /// The sweeps have been asked to move the remaining values.
    pub(crate) is_retiring: AtomicBool,
    /// The attempts to move a value to a newer dictionary.
    moves: AtomicI64,
}

/// The current dictionary, prepared for compression too.
pub(crate) struct Codec {
    prepared: CDict<'static>,
    pub(crate) dictionary: Arc<Dictionary>,
}

/// Returns the dictionary sizes in bytes that are worth trying, in ascending order. There is at
/// least one. A `memory_limit` of 0 means none.
pub(super) fn dictionary_sizes(samples: &[u8], memory_limit: u64) -> impl Iterator<Item = usize> {
    let affordable = match memory_limit {
        0 => LARGE_BYTES_MAX,
        // A large dictionary needs the tables of level 3.
        1..LEVEL_3_LIMIT_BYTES_MIN => 0,
        _ => (memory_limit / 32).min(LARGE_BYTES_MAX as u64) as usize,
    };
    let large = Some(affordable.min(samples.len() / 3))
        .filter(|it| *it >= 2 * SMALL_BYTES_MAX && repeats_much_text(samples));
    [SMALL_BYTES_MAX.min(samples.len() / 8)].into_iter().chain(large)
}

/// Returns `true` if most of the samples is text that recurs, and a small dictionary may not hold all
/// of that. This check takes far less time and memory than a training.
fn repeats_much_text(samples: &[u8]) -> bool {
    /// One in this many substrings of 32 bytes is examined. Their hash selects them.
    const STRIDE: usize = 128;
    const OCCURRENCES_MIN: usize = 4;
    let hash = |text: &[u8]| {
        let words = text.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word));
        words.fold(0u64, |hash, word| {
            (hash.rotate_left(29) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15)
        })
    };
    let selected = samples.windows(32).map(hash).filter(|hash| *hash < u64::MAX / STRIDE as u64);
    // The limit matters only if a run of equal bytes is selected.
    let mut hashes = Vec::from_iter(selected.take(4 * samples.len() / STRIDE));
    hashes.sort_unstable();
    let recurring = hashes.chunk_by(u64::eq).filter(|equal| equal.len() >= OCCURRENCES_MIN);
    let (distinct, total) = recurring.fold((0, 0), |(count, sum), it| (count + 1, sum + it.len()));
    distinct * STRIDE > SMALL_BYTES_MAX / 2 && total > hashes.len() / 2
}

impl Dictionary {
    /// Returns `None` if the content is invalid.
    pub(crate) fn new(content: Vec<u8>) -> Option<Arc<Self>> {
        (content.len() <= LARGE_BYTES_MAX).then_some(())?;
        Some(Arc::new(Self {
            prepared: PreparedDictionary::new(content)?,
            values: AtomicI64::new(0),
            saved_bytes: AtomicI64::new(0),
            is_replaced: AtomicBool::new(false),
            hashes: AtomicI64::new(0),
            is_retiring: AtomicBool::new(false),
            moves: AtomicI64::new(0),
        }))
    }

    /// Fills `text`, which must have the original length.
    pub(crate) fn decompress(&self, payload: &[u8], text: &mut [u8]) {
        assert!(self.prepared.decompress(payload, text), "a compressed value is corrupt");
    }

    /// Counts a value that was created (1) or dropped (-1).
    pub(crate) fn count(&self, sign: i64, payload: &[u8], is_hash: bool) {
        let saved_bytes = codec::original_len(payload) as i64 - payload.len() as i64;
        self.values.fetch_add(sign, Ordering::Relaxed);
        self.saved_bytes.fetch_add(sign * saved_bytes, Ordering::Relaxed);
        if is_hash {
            self.hashes.fetch_add(sign, Ordering::Relaxed);
        }
    }

    /// Returns `true` if the remaining values should move to the current dictionary.
    pub(crate) fn is_obsolete(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
            && self.values.load(Ordering::Relaxed) < OBSOLETE_VALUES_MAX
            && self.moves.load(Ordering::Relaxed) < MOVES_MAX
    }

    /// Counts an attempt to move a value. Returns the bytes by which the value may grow.
    pub(crate) fn start_move(&self) -> usize {
        self.moves.fetch_add(1, Ordering::Relaxed);
        self.heap_bytes() / (self.values.load(Ordering::Relaxed).max(0) as usize + 64)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.prepared.heap_bytes()
    }
}

impl Codec {
    /// Trains a dictionary of at most `bytes_max` on the concatenated `samples` with these lengths.
    /// That takes about 15 ms for each megabyte of samples.
    pub(super) fn train(
        samples: &[u8],
        lens: &[usize],
        bytes_max: usize,
        memory_limit: u64,
    ) -> Self {
        let content = codec::train_dictionary(samples, lens, bytes_max);
        let codec = Dictionary::new(content).and_then(|it| Self::new(it, memory_limit));
        codec.expect("a trained dictionary is valid")
    }

    /// Returns `None` if the dictionary is not valid for compression.
    pub(super) fn new(dictionary: Arc<Dictionary>, memory_limit: u64) -> Option<Self> {
        let is_small = dictionary.prepared.content().len() <= SMALL_BYTES_MAX;
        let level =
            if is_small && (1..LEVEL_3_LIMIT_BYTES_MIN).contains(&memory_limit) { 1 } else { 3 };
        Some(Self {
            prepared: CDict::try_create(dictionary.prepared.content(), level)?,
            dictionary,
        })
    }

    /// Replaces the contents of `payload`. Returns `false` if compression fails.
    pub(crate) fn compress(&self, text: &[u8], payload: &mut Vec<u8>) -> bool {
        codec::compress_with(&self.prepared, text, payload)
    }

    /// Returns the memory that the codec needs besides its dictionary.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.prepared.sizeof()
    }
}

impl Drop for Codec {
    fn drop(&mut self) {
        self.dictionary.is_replaced.store(true, Ordering::Relaxed);
    }
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Codec({:?} values)", self.dictionary.values)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn large_dictionary_is_tried_only_for_many_recurring_texts() {
        let sizes = |kinds: u64, memory_limit: u64| {
            let text = |n| StdRng::seed_from_u64(n % kinds).random_iter::<u8>().take(2000);
            dictionary_sizes(&Vec::from_iter((0..600).flat_map(text)), memory_limit).count()
        };
        assert_eq!([5, 80, 600].map(|kinds| sizes(kinds, 0)), [1, 2, 1]);
        assert_eq!(sizes(80, 8 << 20), 1);
    }
}
