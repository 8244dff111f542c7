//! Zstandard dictionaries, and their training.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use tsubame_base::sys::{TemporaryMemory, kind, os};
use tsubame_types::codec::{self, DICTIONARY_HEADER_BYTES_MAX, PreparedDictionary};
use tsubame_types::shared_text::{self, SampleSlice};
use zstd::zstd_safe::CDict;

use super::stripes::Stripes;

/// Level 3 saves 4% more than level 1. Below this memory limit, its larger tables take more than
/// that.
const LEVEL_3_LIMIT_BYTES_MIN: u64 = 10 << 20;

/// The limits of a small and of a large dictionary. The latter is for many kinds of values at once.
const SMALL_BYTES_MAX: usize = 64 << 10;
const LARGE_BYTES_MAX: usize = 512 << 10;

/// One part in this many of the samples is used to compare dictionaries, and not for training.
const TEST_DIVISOR: usize = 16;

/// A large dictionary is used if its output has less than this fraction of the size.
const LARGE_IMPROVEMENT_MIN: f64 = 0.75;

/// A replaced dictionary with fewer values costs more memory than it is worth.
const OBSOLETE_VALUES_MAX: i64 = 4096;

/// Limits the attempts for values that only their own dictionary compresses well.
const MOVES_MAX: i64 = 4 * OBSOLETE_VALUES_MAX;

/// What is needed to decompress values.
pub(crate) struct Dictionary {
    pub(crate) prepared: PreparedDictionary,
    /// A value is counted in the stripe of the thread that has compressed it. Each stripe with
    /// values holds one reference to the dictionary.
    counts: Stripes<ValueCounts>,
    pub(super) is_replaced: AtomicBool,
    /// The sweeps have been asked to move the remaining values.
    pub(crate) is_retiring: AtomicBool,
    /// The attempts to move a value to a newer dictionary.
    moves: AtomicI64,
    /// Set when the dictionary is *retired*: it has text that no value has, so all of its values
    /// must move to this one. Until then, both take memory.
    successor: OnceLock<(Arc<Codec>, TemporaryMemory<kind::Compaction>)>,
}

#[derive(Default)]
struct ValueCounts {
    values: AtomicI64,
    hashes: AtomicI64,
    saved_bytes: AtomicI64,
}

/// The current dictionary, prepared for compression too.
pub(crate) struct Codec {
    prepared: CDict<'static>,
    pub(crate) dictionary: Arc<Dictionary>,
}

impl Dictionary {
    /// Returns `None` if the content is invalid.
    pub(crate) fn new(content: Vec<u8>) -> Option<Arc<Self>> {
        (content.len() <= LARGE_BYTES_MAX).then_some(())?;
        Some(Arc::new(Self {
            prepared: PreparedDictionary::new(content)?,
            counts: Stripes::default(),
            is_replaced: AtomicBool::new(false),
            is_retiring: AtomicBool::new(false),
            moves: AtomicI64::new(0),
            successor: OnceLock::new(),
        }))
    }

    /// Fills `text`, which must have the original length.
    pub(crate) fn decompress(&self, payload: &[u8], text: &mut [u8]) {
        assert!(self.prepared.decompress(payload, text), "a compressed value is corrupt");
    }

    /// Counts a value that was created (1) or dropped (-1). Returns `true` if it is the only one of
    /// its stripe. The caller must then take or drop the reference of the stripe.
    #[must_use]
    pub(crate) fn count(&self, stripe: usize, sign: i64, payload: &[u8], is_hash: bool) -> bool {
        let counts = self.counts.get(stripe);
        let saved_bytes = codec::original_len(payload) as i64 - payload.len() as i64;
        counts.saved_bytes.fetch_add(sign * saved_bytes, Ordering::Relaxed);
        if is_hash {
            counts.hashes.fetch_add(sign, Ordering::Relaxed);
        }
        // As in an `Arc`, all uses of the dictionary must precede the drop of the last reference.
        counts.values.fetch_add(sign, Ordering::AcqRel) == i64::from(sign < 0)
    }

    pub(super) fn values(&self) -> i64 {
        self.total(|counts| &counts.values)
    }

    /// Returns the number of the values that are hashes.
    pub(super) fn hashes(&self) -> i64 {
        self.total(|counts| &counts.hashes)
    }

    /// Returns the original size of the values minus that of their payloads.
    pub(super) fn saved_bytes(&self) -> i64 {
        self.total(|counts| &counts.saved_bytes)
    }

    pub(super) fn has_values(&self) -> bool {
        self.counts.iter().any(|counts| counts.values.load(Ordering::Relaxed) > 0)
    }

    fn total(&self, count: impl Fn(&ValueCounts) -> &AtomicI64) -> i64 {
        self.counts.iter().map(|counts| count(counts).load(Ordering::Relaxed)).sum()
    }

    /// Makes all values move to `successor`. With `is_current`, that replaces a codec.
    pub(super) fn retire(&self, successor: Arc<Codec>, is_current: bool) {
        let bytes = self.heap_bytes() + if is_current { 0 } else { successor.heap_bytes() };
        _ = self.successor.set((successor, TemporaryMemory::new(bytes)));
    }

    /// Returns the dictionary that the values of a retired one move to. It is not retired itself.
    pub(crate) fn successor(&self) -> Option<&Arc<Codec>> {
        let (next, _) = self.successor.get()?;
        next.dictionary.successor().or(Some(next))
    }

    /// Returns the dictionary, or its successor if it is retired.
    pub(crate) fn latest(&self) -> &Self {
        self.successor().map_or(self, |codec| &codec.dictionary)
    }

    /// Returns `true` if the remaining values should move to the current dictionary.
    pub(crate) fn is_obsolete(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
            && self.values() < OBSOLETE_VALUES_MAX
            && self.moves.load(Ordering::Relaxed) < MOVES_MAX
    }

    /// Counts an attempt to move a value. Returns the bytes by which the value may grow.
    pub(crate) fn start_move(&self) -> usize {
        self.moves.fetch_add(1, Ordering::Relaxed);
        self.heap_bytes() / (self.values() as usize + 64)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.prepared.heap_bytes()
    }
}

impl Codec {
    /// Returns a dictionary for values like `samples`, and the samples that it was not trained on. A
    /// `memory_limit` of 0 means none.
    pub(super) fn train(samples: SampleSlice<'_>, memory_limit: u64) -> (Self, SampleSlice<'_>) {
        let (test, samples) = samples.split_at(samples.lens().len() / TEST_DIVISOR);
        let _memory = TemporaryMemory::<kind::Compaction>::new(shared_text::working_bytes(
            samples.bytes().len(),
        ));
        os::unmap_large_blocks_when_freed();
        let bytes_max = match memory_limit {
            0 => LARGE_BYTES_MAX,
            // A large dictionary needs the tables of level 3.
            1..LEVEL_3_LIMIT_BYTES_MIN => SMALL_BYTES_MAX,
            _ => (memory_limit / 32).min(LARGE_BYTES_MAX as u64) as usize,
        };
        let build = |text: &[u8]| {
            let dictionary = Dictionary::new(codec::build_dictionary(text, samples));
            dictionary.and_then(|it| Self::new(it, memory_limit)).expect("the dictionary is valid")
        };
        let text = shared_text::select(samples, bytes_max - DICTIONARY_HEADER_BYTES_MAX);
        let small_text = shared_text::shorten(&text, SMALL_BYTES_MAX - DICTIONARY_HEADER_BYTES_MAX);
        let small = build(&small_text);
        let large = (small_text.len() < text.len()).then(|| build(&text));
        let large = large.filter(|it| it.ratio(test) < LARGE_IMPROVEMENT_MIN * small.ratio(test));
        (large.unwrap_or(small), test)
    }

    /// Returns the output size per input byte, or 0 if there are no samples.
    pub(super) fn ratio(&self, samples: SampleSlice<'_>) -> f64 {
        let mut payload = Vec::new();
        let output_bytes = |text: &[u8]| match self.compress(text, &mut payload) {
            true => payload.len(),
            false => text.len(),
        };
        samples.texts().map(output_bytes).sum::<usize>() as f64
            / samples.bytes().len().max(1) as f64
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
        write!(f, "Codec({} values)", self.dictionary.values())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn dictionary_is_large_only_for_many_recurring_texts() {
        let is_large = |kinds: u64, memory_limit: u64| {
            let text = |n| StdRng::seed_from_u64(n % kinds).random_iter::<u8>().take(2000);
            let mut samples = shared_text::Samples::default();
            (0..1200).for_each(|n| samples.push(&Vec::from_iter(text(n))));
            let (codec, _) = Codec::train(samples.as_slice(), memory_limit);
            codec.dictionary.prepared.content().len() > SMALL_BYTES_MAX
        };
        assert_eq!([5, 80, 1200].map(|kinds| is_large(kinds, 0)), [false, true, false]);
        assert!(!is_large(80, 8 << 20));
    }
}
