//! Decides when a dictionary is trained, and which one compresses new values.
//!
//! Strings that are due for compression become *samples* while there is no dictionary, or after the
//! compression ratio has changed. A temporary thread trains on them. Each result starts a new
//! *generation*, in which the sweeps retry the strings that they have left uncompressed.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::thread;

use parking_lot::Mutex;
use tsubame_base::sys::{TemporaryMemory, monotonic_ms, os};

use super::dictionary::{Codec, Dictionary};

/// Training starts at the larger amount, or at the smaller one if no more samples arrive.
const SAMPLES_BYTES: (usize, usize) = (1 << 20, 3 << 20);
/// The same with `compact-all`.
const FORCED_SAMPLES_BYTES: (usize, usize) = (1, 16 << 10);
/// Only the start of a longer string is a sample.
const SAMPLE_BYTES_MAX: usize = 4096;
/// One part in this many of the samples is used to compare dictionaries, and not for training.
const TEST_DIVISOR: usize = 16;

/// The compression ratio is measured over this much input.
const WINDOW_BYTES: usize = 1 << 20;
/// A new dictionary is trained if the ratio changes by this factor, or after this much input.
const DRIFT_FACTOR: f64 = 1.25;
const RETRAINING_BYTES: usize = 1 << 30;
/// The new dictionary is used if its output has at most this fraction of the old size.
const IMPROVEMENT_MIN: f64 = 0.9;
/// The pause after a training, as a multiple of its duration.
const PAUSE_FACTOR: u64 = 5;

/// A dictionary without values is dropped when it has not been used for this long.
const UNUSED_MS: u64 = 10_000;

/// The dictionaries of a store.
#[derive(Debug, Default)]
pub struct Dictionaries {
    state: Mutex<State>,
    generation: AtomicU32,
}

#[derive(Debug, Default)]
struct State {
    codec: Option<Arc<Codec>>,
    all: Vec<Weak<Dictionary>>,
    phase: Phase,
    samples: Samples,
    /// The output size per input byte that the dictionary achieved at first, if measured yet.
    baseline: Option<f64>,
    /// The input and output bytes of the current window, and the input since the last training.
    window: (usize, usize),
    input_bytes: usize,
    last_used_ms: u64,
    pause_until_ms: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Sampling,
    Training,
    Compressing,
}

#[derive(Debug, Default)]
struct Samples {
    bytes: Vec<u8>,
    lens: Vec<usize>,
    /// The length of `bytes` at the last tick.
    checked_len: usize,
    memory: TemporaryMemory,
}

/// The state of string compression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompressionStats {
    pub dictionaries: usize,
    pub dictionary_bytes: usize,
    pub strings: u64,
    /// The original size of the strings minus their compressed size.
    pub saved_bytes: u64,
}

/// Compresses or samples the strings of one step of work.
#[derive(Debug)]
pub struct Compressor<'a> {
    dictionaries: &'a Arc<Dictionaries>,
    codec: Option<Arc<Codec>>,
    phase: Phase,
    /// Strings are compressed even while a better dictionary is being prepared.
    is_urgent: bool,
    is_forced: bool,
    payload: Vec<u8>,
    /// The number of samples taken.
    pub(super) sampled: usize,
    /// The input and output bytes so far.
    measured: (usize, usize),
}

impl Dictionaries {
    pub(super) fn compressor(self: &Arc<Self>, is_urgent: bool, is_forced: bool) -> Compressor<'_> {
        let state = self.state.lock();
        Compressor {
            dictionaries: self,
            codec: state.codec.clone(),
            phase: state.phase,
            is_urgent: is_urgent || is_forced,
            is_forced,
            payload: Vec::new(),
            sampled: 0,
            measured: (0, 0),
        }
    }

    pub fn generation(&self) -> u32 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Starts a training whose samples have stopped growing, and drops an unused dictionary. Call
    /// this periodically.
    pub fn tick(self: &Arc<Self>, is_forced: bool) {
        let mut state = self.state.lock();
        let len = state.samples.bytes.len();
        if std::mem::replace(&mut state.samples.checked_len, len) == len {
            self.train_from(&mut state, samples_bytes(is_forced).0);
        }
        let is_unused = |codec: &Arc<Codec>| codec.dictionary.values.load(Ordering::Relaxed) == 0;
        if state.phase != Phase::Training
            && state.codec.as_ref().is_some_and(is_unused)
            && monotonic_ms() >= state.last_used_ms + UNUSED_MS
        {
            state.clear();
        }
    }

    /// Forgets everything that was learned from the data. A dictionary that still has values is
    /// freed with the last of them.
    pub fn clear(&self) {
        let mut state = self.state.lock();
        state.clear();
        // This also discards the result of a running training.
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    pub fn stats(&self) -> CompressionStats {
        let state = self.state.lock();
        let dictionary_bytes = state.codec.as_ref().map_or(0, |codec| codec.heap_bytes());
        let mut stats = CompressionStats { dictionary_bytes, ..CompressionStats::default() };
        for dictionary in state.all.iter().filter_map(Weak::upgrade) {
            stats.dictionaries += 1;
            stats.dictionary_bytes += dictionary.heap_bytes();
            stats.strings += dictionary.values.load(Ordering::Relaxed).max(0) as u64;
            stats.saved_bytes += dictionary.saved_bytes.load(Ordering::Relaxed).max(0) as u64;
        }
        stats
    }

    /// Starts the training if there are at least `bytes_min` of samples.
    fn train_from(self: &Arc<Self>, state: &mut State, bytes_min: usize) {
        if state.phase != Phase::Sampling
            || state.samples.bytes.len() < bytes_min
            || monotonic_ms() < state.pause_until_ms
        {
            return;
        }
        let (this, generation) = (self.clone(), self.generation());
        let (samples, old) = (std::mem::take(&mut state.samples), state.codec.clone());
        let train = move || {
            let started_ms = monotonic_ms();
            let codec = samples.train(old.as_deref());
            drop((samples, old));
            this.finish_training(generation, codec, started_ms);
        };
        // If the thread cannot start, new samples are collected.
        if thread::Builder::new().name("dictionary".into()).spawn(train).is_ok() {
            state.phase = Phase::Training;
        }
    }

    fn finish_training(&self, generation: u32, codec: Option<Codec>, started_ms: u64) {
        let (mut state, now_ms) = (self.state.lock(), monotonic_ms());
        if self.generation() != generation {
            return;
        }
        let mut all = std::mem::take(&mut state.all);
        all.retain(|dictionary| dictionary.strong_count() > 0);
        all.extend(codec.iter().map(|codec| Arc::downgrade(&codec.dictionary)));
        *state = State {
            codec: codec.map(Arc::new).or(state.codec.take()),
            all,
            phase: Phase::Compressing,
            last_used_ms: now_ms,
            pause_until_ms: now_ms + PAUSE_FACTOR * (now_ms - started_ms),
            ..State::default()
        };
        self.generation.fetch_add(1, Ordering::Relaxed);
    }
}

impl State {
    fn clear(&mut self) {
        *self = Self { all: std::mem::take(&mut self.all), ..Self::default() };
    }

    /// Records the result of compressing some strings, and decides whether to train again.
    fn record(&mut self, (input, output): (usize, usize), window_bytes: usize) {
        self.last_used_ms = monotonic_ms();
        self.window = (self.window.0 + input, self.window.1 + output);
        self.input_bytes += input;
        if self.phase != Phase::Compressing || self.window.0 < window_bytes {
            return;
        }
        let (input, output) = std::mem::take(&mut self.window);
        let ratio = output as f64 / input as f64;
        let change = ratio / *self.baseline.get_or_insert(ratio);
        let has_drifted = !(1.0 / DRIFT_FACTOR..DRIFT_FACTOR).contains(&change);
        if has_drifted || self.input_bytes >= RETRAINING_BYTES {
            self.phase = Phase::Sampling;
        }
    }
}

impl Samples {
    /// Returns `None` if the result is not clearly better than `old`.
    fn train(&self, old: Option<&Codec>) -> Option<Codec> {
        let (test_lens, lens) = self.lens.split_at(self.lens.len() / TEST_DIVISOR);
        let (test_bytes, bytes) = self.bytes.split_at(test_lens.iter().sum());
        os::unmap_large_blocks_when_freed();
        let new = Codec::train(bytes, lens);
        let output_bytes = |codec: &Codec| {
            let (mut rest, mut payload) = (test_bytes, Vec::new());
            let compress = |len: &usize| {
                let text = rest.split_off(..*len).expect("the lengths add up");
                if codec.compress(text, &mut payload) { payload.len() } else { text.len() }
            };
            test_lens.iter().map(compress).sum::<usize>() as f64
        };
        old.is_none_or(|old| output_bytes(&new) < IMPROVEMENT_MIN * output_bytes(old))
            .then_some(new)
    }
}

impl Compressor<'_> {
    /// Returns `true` if no string can be compressed until a running training ends.
    pub fn lacks_dictionary(&self) -> bool {
        self.phase == Phase::Training && self.codec.is_none()
    }

    /// Returns `true` if strings must be left for the next generation.
    pub(super) fn is_waiting(&self) -> bool {
        self.phase == Phase::Training && !(self.is_urgent && self.codec.is_some())
    }

    /// Returns `true` if samples are being collected for the first dictionary.
    pub(super) fn needs_first_samples(&self) -> bool {
        self.phase == Phase::Sampling && self.codec.is_none()
    }

    /// Returns the dictionary and the payload for `text`, if `is_smaller` accepts its length. Also
    /// returns `None` if `text` only becomes a sample.
    pub(in crate::keyspace) fn compress(
        &mut self,
        text: &[u8],
        is_smaller: impl FnOnce(usize) -> bool,
    ) -> Option<(&Arc<Dictionary>, &[u8])> {
        if !self.is_forced && looks_random(text) {
            return None;
        }
        if self.phase == Phase::Sampling {
            self.add_sample(&text[..text.len().min(SAMPLE_BYTES_MAX)]);
        }
        let codec = self.codec.as_ref();
        let codec = codec.filter(|_| self.is_urgent || self.phase == Phase::Compressing)?;
        let is_kept = codec.compress(text, &mut self.payload)
            && self.payload.len() < super::PAYLOAD_BYTES_MAX
            && (self.is_forced || is_smaller(self.payload.len()));
        self.measured.0 += text.len();
        self.measured.1 += if is_kept { self.payload.len() } else { text.len() };
        is_kept.then_some((&codec.dictionary, &self.payload))
    }

    /// Like [`Compressor::compress`], for an old value, which says nothing about the current data.
    pub(in crate::keyspace) fn recompress(
        &mut self,
        text: &[u8],
        len_max: usize,
    ) -> Option<(&Arc<Dictionary>, &[u8])> {
        let codec = self.codec.as_ref()?;
        let is_kept = codec.compress(text, &mut self.payload)
            && self.payload.len() <= len_max.min(super::PAYLOAD_BYTES_MAX);
        is_kept.then_some((&codec.dictionary, &self.payload))
    }

    fn add_sample(&mut self, text: &[u8]) {
        let mut state = self.dictionaries.state.lock();
        let (few, many) = samples_bytes(self.is_forced);
        if state.phase == Phase::Sampling && state.samples.bytes.len() < many {
            let Samples { bytes, lens, memory, .. } = &mut state.samples;
            bytes.extend_from_slice(text);
            lens.push(text.len());
            self.sampled += 1;
            memory.set(bytes.capacity() + lens.capacity() * size_of::<usize>());
        }
        let bytes_min = if self.is_urgent && !self.is_forced { few } else { many };
        self.dictionaries.train_from(&mut state, bytes_min);
        self.phase = state.phase;
    }
}

impl Drop for Compressor<'_> {
    fn drop(&mut self) {
        if self.measured.0 > 0 {
            let window_bytes = if self.is_forced { FORCED_SAMPLES_BYTES.1 } else { WINDOW_BYTES };
            self.dictionaries.state.lock().record(self.measured, window_bytes);
        }
    }
}

fn samples_bytes(is_forced: bool) -> (usize, usize) {
    if is_forced { FORCED_SAMPLES_BYTES } else { SAMPLES_BYTES }
}

/// Returns `true` if the middle of `text` has as many distinct bytes as compressed or encrypted
/// data. Of 128 random bytes, about 101 are distinct.
fn looks_random(text: &[u8]) -> bool {
    let len = text.len().min(128);
    let mut seen = [0u64; 4];
    for byte in &text[(text.len() - len) / 2..][..len] {
        seen[usize::from(byte / 64)] |= 1 << (byte % 64);
    }
    3 * seen.iter().map(|bits| bits.count_ones() as usize).sum::<usize>() > 2 * len
}
