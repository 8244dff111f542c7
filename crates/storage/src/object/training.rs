//! Decides when a dictionary is trained, and which one compresses new values.
//!
//! Values that are due for compression become *samples* while there is no dictionary, or after the
//! compression ratio has changed. They stay pending while a temporary thread trains on them. A new
//! dictionary starts a *generation*, in which the sweeps retry the values that they have rejected.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;

use parking_lot::Mutex;
use tsubame_base::sys::{TemporaryMemory, kind, monotonic_ms, os};
use tsubame_types::codec::looks_random;
use tsubame_types::table::hash_bytes;

use super::dictionary::{Codec, Dictionary, dictionary_sizes};
use super::drift::{DriftDetector, Training};
use super::restored::RestoredDictionaries;

/// The limit of an embedded value, with room for the fields of a compact entry.
const PAYLOAD_BYTES_MAX: usize = u16::MAX as usize - 24;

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
/// The new dictionary is used if its output has at most this fraction of the old size.
const IMPROVEMENT_MIN: f64 = 0.9;
/// The same for a large dictionary, compared with a small one.
const LARGE_IMPROVEMENT_MIN: f64 = 0.75;
/// Beyond this number of dictionaries, a full pause follows every training.
const UNPAUSED_DICTIONARIES_MAX: usize = 16;

/// A dictionary without values is dropped when it has not been used for this long.
const UNUSED_MS: u64 = 10_000;

/// The dictionaries of a store.
#[derive(Debug, Default)]
pub struct Dictionaries {
    state: Mutex<State>,
    generation: AtomicU32,
    trainings: AtomicU32,
    /// In bytes, or 0.
    memory_limit: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    codec: Option<Arc<Codec>>,
    all: Vec<Weak<Dictionary>>,
    phase: Phase,
    samples: Samples,
    drift: DriftDetector,
    last_used_ms: u64,
    /// The number of times that the state was cleared, which discards a running training.
    resets: u32,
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
    /// The hashes of their keys, because a sweep can pass a value again.
    keys: HashSet<u64>,
    /// The length of `bytes` at the last tick.
    checked_len: usize,
    memory: TemporaryMemory<kind::Compaction>,
}

struct TrainingOutcome {
    /// The new dictionary, if it is clearly better than the old one.
    codec: Option<Codec>,
    /// The output size per input byte of the one that is kept, on samples that were not trained on.
    ratio: Option<f64>,
}

/// The state of compression with dictionaries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompressionStats {
    pub dictionaries: usize,
    pub dictionary_bytes: usize,
    pub strings: u64,
    pub hashes: u64,
    /// The original size of these values minus their compressed size.
    pub saved_bytes: u64,
}

/// How long compression may wait for a good dictionary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    Low,
    /// Training starts with fewer samples.
    High,
    /// In addition, an outdated dictionary is used until the next one is ready.
    Immediate,
}

/// The result of an attempt to make a value smaller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    Compacted,
    /// It would save too little.
    Rejected,
    /// The value has become a sample, and stays pending.
    Sampled,
    /// It stays pending until a dictionary has been trained.
    Deferred,
}

/// Compresses or samples the values of one step of work.
pub struct Compressor<'a> {
    dictionaries: &'a Arc<Dictionaries>,
    /// If this is set, it replaces `codec`, and nothing is sampled.
    restored: Option<&'a RestoredDictionaries>,
    codec: Option<Arc<Codec>>,
    phase: Phase,
    urgency: Urgency,
    is_forced: bool,
    payload: Vec<u8>,
    /// The input and output bytes so far.
    measured: (usize, usize),
}

impl Dictionaries {
    pub(crate) fn compressor(
        self: &Arc<Self>,
        urgency: Urgency,
        is_forced: bool,
    ) -> Compressor<'_> {
        self.compressor_for(&self.state.lock(), urgency, is_forced)
    }

    /// Returns a compressor for [`Urgency::Immediate`], unless that would have to wait for another
    /// thread.
    pub(crate) fn try_compressor(self: &Arc<Self>, is_forced: bool) -> Option<Compressor<'_>> {
        Some(self.compressor_for(&*self.state.try_lock()?, Urgency::Immediate, is_forced))
    }

    fn compressor_for<'a>(
        self: &'a Arc<Self>,
        state: &State,
        urgency: Urgency,
        is_forced: bool,
    ) -> Compressor<'a> {
        Compressor {
            dictionaries: self,
            restored: None,
            codec: state.codec.clone(),
            phase: state.phase,
            urgency: if is_forced { Urgency::Immediate } else { urgency },
            is_forced,
            payload: Vec::new(),
            measured: (0, 0),
        }
    }

    pub fn generation(&self) -> u32 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Returns the number of trainings that have ended, with or without a new dictionary.
    pub fn trainings(&self) -> u32 {
        self.trainings.load(Ordering::Relaxed)
    }

    /// Starts a training whose samples have stopped growing, and drops an unused dictionary. Call
    /// this periodically.
    pub fn tick(self: &Arc<Self>, is_forced: bool, memory_limit: u64) {
        self.memory_limit.store(memory_limit, Ordering::Relaxed);
        let mut state = self.state.lock();
        let len = state.samples.bytes.len();
        if std::mem::replace(&mut state.samples.checked_len, len) == len {
            self.train_from(&mut state, samples_bytes(is_forced).0);
        }
        let mut obsolete = state.all.iter().filter_map(Weak::upgrade).filter(|it| it.is_obsolete());
        if obsolete.any(|it| !it.is_retiring.swap(true, Ordering::Relaxed)) {
            self.generation.fetch_add(1, Ordering::Relaxed);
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
        self.state.lock().clear();
    }

    /// Returns the dictionaries that save most memory, up to this number and total size. The newest
    /// comes last.
    pub(crate) fn in_use(&self, count_max: usize, bytes_max: usize) -> Vec<Arc<Dictionary>> {
        let all = Vec::from_iter(self.state.lock().all.iter().filter_map(Weak::upgrade));
        let used = all.into_iter().enumerate().filter(|it| it.1.values.load(Ordering::Relaxed) > 0);
        let mut used = Vec::from_iter(used);
        used.sort_by_cached_key(|it| Reverse(it.1.saved_bytes.load(Ordering::Relaxed)));
        used.truncate(count_max);
        let mut bytes = 0;
        used.retain(|(_, dictionary)| {
            bytes += dictionary.prepared.content().len();
            bytes <= bytes_max
        });
        used.sort_by_key(|(age, _)| *age);
        used.into_iter().map(|(_, dictionary)| dictionary).collect()
    }

    /// Takes over the dictionaries of a snapshot that has been loaded, if it has any.
    pub fn adopt(&self, restored: &RestoredDictionaries) {
        let (codec, mut state) = (restored.current().cloned(), self.state.lock());
        for dictionary in restored.all() {
            let is_current =
                codec.as_ref().is_some_and(|it| Arc::ptr_eq(&it.dictionary, dictionary));
            dictionary.is_replaced.store(!is_current, Ordering::Relaxed);
            state.all.push(Arc::downgrade(dictionary));
        }
        if codec.is_some() {
            state.clear();
            state.all.retain(|dictionary| dictionary.strong_count() > 0);
            (state.codec, state.phase, state.last_used_ms) =
                (codec, Phase::Compressing, monotonic_ms());
        }
    }

    /// Starts the training with the samples so far, if there are any.
    pub fn train_now(self: &Arc<Self>) {
        self.train_from(&mut self.state.lock(), 1);
    }

    pub fn is_training(&self) -> bool {
        self.state.lock().phase == Phase::Training
    }

    pub fn stats(&self) -> CompressionStats {
        let state = self.state.lock();
        let dictionary_bytes = state.codec.as_ref().map_or(0, |codec| codec.heap_bytes());
        let mut stats = CompressionStats { dictionary_bytes, ..CompressionStats::default() };
        for dictionary in state.all.iter().filter_map(Weak::upgrade) {
            stats.dictionaries += 1;
            stats.dictionary_bytes += dictionary.heap_bytes();
            let hashes = dictionary.hashes.load(Ordering::Relaxed).max(0);
            stats.strings += (dictionary.values.load(Ordering::Relaxed) - hashes).max(0) as u64;
            stats.hashes += hashes as u64;
            stats.saved_bytes += dictionary.saved_bytes.load(Ordering::Relaxed).max(0) as u64;
        }
        stats
    }

    /// Starts the training if there are at least `bytes_min` of samples.
    fn train_from(self: &Arc<Self>, state: &mut State, bytes_min: usize) {
        if state.phase != Phase::Sampling || state.samples.bytes.len() < bytes_min {
            return;
        }
        let (this, resets) = (self.clone(), state.resets);
        let (samples, old) = (std::mem::take(&mut state.samples), state.codec.clone());
        let train = move || {
            let started_ms = monotonic_ms();
            let outcome = samples.train(old.as_deref(), this.memory_limit.load(Ordering::Relaxed));
            drop((samples, old));
            this.finish_training(resets, outcome, started_ms);
        };
        // If the thread cannot start, new samples are collected.
        if thread::Builder::new().name("dictionary".into()).spawn(train).is_ok() {
            state.phase = Phase::Training;
        }
    }

    fn finish_training(&self, resets: u32, outcome: TrainingOutcome, started_ms: u64) {
        let TrainingOutcome { codec, ratio } = outcome;
        let (mut state, now_ms) = (self.state.lock(), monotonic_ms());
        if state.resets != resets {
            return;
        }
        state.all.retain(|dictionary| dictionary.strong_count() > 0);
        state.all.extend(codec.iter().map(|codec| Arc::downgrade(&codec.dictionary)));
        let training = Training {
            has_replaced_dictionary: codec.is_some(),
            ratio,
            is_throttled: state.all.len() > UNPAUSED_DICTIONARIES_MAX,
            duration_ms: now_ms - started_ms,
        };
        state.drift.restart(training, now_ms);
        self.trainings.fetch_add(1, Ordering::Relaxed);
        self.generation.fetch_add(codec.is_some().into(), Ordering::Relaxed);
        state.codec = codec.map(Arc::new).or(state.codec.take());
        (state.phase, state.last_used_ms) = (Phase::Compressing, now_ms);
    }
}

impl State {
    fn clear(&mut self) {
        let resets = self.resets.wrapping_add(1);
        *self = Self { all: std::mem::take(&mut self.all), resets, ..Self::default() };
    }

    /// Records the result of compressing some strings, and decides whether to train again.
    fn record(&mut self, measured: (usize, usize), window_bytes: usize) {
        self.last_used_ms = monotonic_ms();
        if self.phase == Phase::Compressing
            && self.drift.record(measured, window_bytes, self.last_used_ms)
        {
            self.phase = Phase::Sampling;
        }
    }
}

impl Samples {
    fn train(&self, old: Option<&Codec>, memory_limit: u64) -> TrainingOutcome {
        let (test_lens, lens) = self.lens.split_at(self.lens.len() / TEST_DIVISOR);
        let (test_bytes, bytes) = self.bytes.split_at(test_lens.iter().sum());
        os::unmap_large_blocks_when_freed();
        let output_bytes = |codec: &Codec| {
            let (mut rest, mut payload) = (test_bytes, Vec::new());
            let compress = |len: &usize| {
                let text = rest.split_off(..*len).expect("the lengths add up");
                if codec.compress(text, &mut payload) { payload.len() } else { text.len() }
            };
            test_lens.iter().map(compress).sum::<usize>() as f64
        };
        let candidates = dictionary_sizes(bytes, memory_limit).map(|bytes_max| {
            let codec = Codec::train(bytes, lens, bytes_max, memory_limit);
            (output_bytes(&codec), codec)
        });
        let (new_bytes, new) = candidates
            .reduce(
                |small, large| {
                    if large.0 < LARGE_IMPROVEMENT_MIN * small.0 { large } else { small }
                },
            )
            .expect("there is a small size");
        let (codec, bytes) = match old.map(output_bytes) {
            Some(old_bytes) if new_bytes >= IMPROVEMENT_MIN * old_bytes => (None, old_bytes),
            _ => (Some(new), new_bytes),
        };
        let ratio = (!test_bytes.is_empty()).then(|| bytes / test_bytes.len() as f64);
        TrainingOutcome { codec, ratio }
    }
}

impl<'a> Compressor<'a> {
    /// Uses the dictionaries of a snapshot, if it has any.
    pub fn with_restored(mut self, restored: &'a RestoredDictionaries) -> Self {
        if !restored.is_empty() {
            (self.restored, self.phase) = (Some(restored), Phase::Compressing);
        }
        self
    }

    /// Returns `true` if no value is compressed until a running training ends.
    pub fn is_waiting(&self) -> bool {
        self.phase == Phase::Training && !self.is_ready()
    }

    fn is_ready(&self) -> bool {
        self.codec.is_some()
            && (self.phase == Phase::Compressing || self.urgency == Urgency::Immediate)
    }

    /// Returns the dictionary and the payload for the `text` at `key`, if `is_smaller` accepts its
    /// length.
    pub(crate) fn compress(
        &mut self,
        (key, text): (&[u8], &[u8]),
        is_smaller: impl FnOnce(usize) -> bool,
    ) -> Result<(&Arc<Dictionary>, &[u8]), Attempt> {
        if !self.is_forced && looks_random(text) {
            return Err(Attempt::Rejected);
        }
        let is_sample = self.phase == Phase::Sampling
            && self.add_sample(key, &text[..text.len().min(SAMPLE_BYTES_MAX)]);
        let chosen = self.restored.and_then(|it| it.choose(text));
        let Some(codec) = chosen.or(self.codec.as_ref().filter(|_| self.is_ready())) else {
            return Err(if is_sample { Attempt::Sampled } else { Attempt::Deferred });
        };
        let is_kept = codec.compress(text, &mut self.payload)
            && self.payload.len() < PAYLOAD_BYTES_MAX
            && (self.is_forced || is_smaller(self.payload.len()));
        self.measured.0 += text.len();
        self.measured.1 += if is_kept { self.payload.len() } else { text.len() };
        if is_kept { Ok((&codec.dictionary, &self.payload)) } else { Err(Attempt::Rejected) }
    }

    /// Like [`Compressor::compress`], for an old value, which says nothing about the current data.
    pub(crate) fn recompress(
        &mut self,
        text: &[u8],
        len_max: usize,
    ) -> Option<(&Arc<Dictionary>, &[u8])> {
        let codec = self.codec.as_ref()?;
        let is_kept = codec.compress(text, &mut self.payload)
            && self.payload.len() <= len_max.min(PAYLOAD_BYTES_MAX);
        is_kept.then_some((&codec.dictionary, &self.payload))
    }

    /// Returns `false` if the sample is not needed.
    fn add_sample(&mut self, key: &[u8], text: &[u8]) -> bool {
        let mut state = self.dictionaries.state.lock();
        let is_new = state.phase == Phase::Sampling && state.samples.keys.insert(hash_bytes(key));
        if is_new {
            let Samples { bytes, lens, keys, memory, .. } = &mut state.samples;
            bytes.extend_from_slice(text);
            lens.push(text.len());
            memory.set(bytes.capacity() + (lens.capacity() + keys.capacity()) * size_of::<u64>());
        }
        let (few, many) = samples_bytes(self.is_forced);
        let bytes_min = if self.urgency == Urgency::Low || self.is_forced { many } else { few };
        self.dictionaries.train_from(&mut state, bytes_min);
        (self.phase, self.codec) = (state.phase, state.codec.clone());
        is_new
    }
}

impl Drop for Compressor<'_> {
    fn drop(&mut self) {
        // A sample of the measurements is enough.
        if self.measured.0 > 0
            && self.restored.is_none()
            && let Some(mut state) = self.dictionaries.state.try_lock()
        {
            let window_bytes = if self.is_forced { FORCED_SAMPLES_BYTES.1 } else { WINDOW_BYTES };
            state.record(self.measured, window_bytes);
        }
    }
}

fn samples_bytes(is_forced: bool) -> (usize, usize) {
    if is_forced { FORCED_SAMPLES_BYTES } else { SAMPLES_BYTES }
}
