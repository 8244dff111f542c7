//! The dictionaries of a snapshot that is being loaded, and the choice among them.
//!
//! A standard snapshot does not say which dictionary a value had, and trying each would take too
//! long. The one that contains most of the value's *grams*, or substrings of 8 bytes, is chosen.

use std::sync::{Arc, OnceLock};

use tsubame_base::sys::{TemporaryMemory, kind};

use super::dictionary::{Codec, Dictionary};

/// The set of grams is a table with this many bits for each byte of the dictionary.
const BITS_PER_GRAM: usize = 16;
/// About the most grams of a value that are looked up.
const SAMPLED_GRAMS_MAX: usize = 128;

#[derive(Default)]
pub struct RestoredDictionaries {
    /// The last one was the current dictionary.
    candidates: Vec<Candidate>,
    memory_limit: u64,
    memory: TemporaryMemory<kind::Compaction>,
}

/// Its tables are built when they are first needed.
struct Candidate {
    dictionary: Arc<Dictionary>,
    grams: OnceLock<Box<[u64]>>,
    codec: OnceLock<Option<Arc<Codec>>>,
}

impl RestoredDictionaries {
    pub(crate) fn new(dictionaries: &[Arc<Dictionary>], memory_limit: u64) -> Self {
        let candidate =
            |dictionary| Candidate { dictionary, grams: OnceLock::new(), codec: OnceLock::new() };
        let candidates = dictionaries.iter().cloned().map(candidate).collect();
        Self { candidates, memory_limit, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.candidates.is_empty()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Dictionary>> {
        self.candidates.iter().map(|it| &it.dictionary)
    }

    pub(super) fn current(&self) -> Option<&Arc<Codec>> {
        self.codec(self.candidates.last()?)
    }

    /// Returns the dictionary that probably compresses `text` best.
    pub(super) fn choose(&self, text: &[u8]) -> Option<&Arc<Codec>> {
        if self.candidates.len() <= 1 {
            return self.current();
        }
        let sample = || grams(text, 1 + text.len() / SAMPLED_GRAMS_MAX);
        let count_known = |candidate: &&Candidate| {
            let known = self.grams(candidate);
            let positions = sample().map(|gram| position(gram, known));
            positions.map(|at| known[at / 64] >> (at % 64) & 1).sum::<u64>()
        };
        self.codec(self.candidates.iter().max_by_key(count_known)?)
    }

    fn grams<'a>(&self, candidate: &'a Candidate) -> &'a [u64] {
        candidate.grams.get_or_init(|| {
            let content = candidate.dictionary.prepared.content();
            let mut bits = vec![0u64; 1 + content.len() * BITS_PER_GRAM / 64].into_boxed_slice();
            for gram in grams(content, 1) {
                let at = position(gram, &bits);
                bits[at / 64] |= 1 << (at % 64);
            }
            self.memory.add(size_of_val(&*bits) as i64);
            bits
        })
    }

    fn codec<'a>(&self, candidate: &'a Candidate) -> Option<&'a Arc<Codec>> {
        let prepare = || {
            let codec = Codec::new(candidate.dictionary.clone(), self.memory_limit)?;
            self.memory.add(codec.heap_bytes() as i64);
            Some(Arc::new(codec))
        };
        candidate.codec.get_or_init(prepare).as_ref()
    }
}

/// Returns the hashes of the grams that start at every `step` bytes of `text`.
fn grams(text: &[u8], step: usize) -> impl Iterator<Item = u32> {
    (0..text.len().saturating_sub(7)).step_by(step).map(|at| {
        let gram = u64::from_le_bytes(*text[at..].first_chunk().expect("eight bytes remain"));
        (gram.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as u32
    })
}

/// Returns the index of the bit for `gram` in `bits`.
fn position(gram: u32, bits: &[u64]) -> usize {
    ((u64::from(gram) * 64 * bits.len() as u64) >> 32) as usize
}
