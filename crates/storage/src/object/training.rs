//! The dictionaries of a store. This module does what their [schedule](super::schedule) decides.
//!
//! A temporary thread trains on the samples. A new dictionary starts a *generation*, in which the
//! sweeps retry the values that they have rejected, and move those of old dictionaries.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;

use parking_lot::Mutex;
use tsubame_base::sys::{TemporaryMemory, kind, monotonic_ms};
use tsubame_types::codec::looks_random;
use tsubame_types::shared_text::Samples;
use tsubame_types::table::hash_bytes;

use super::audit::Audit;
use super::dictionary::{Codec, Dictionary};
use super::drift::Training;
use super::restored::RestoredDictionaries;
use super::schedule::{Action, Conditions, Event, Phase, Schedule, Urgency};
use super::stripes::{Stripes, own_stripe};

/// The limit of an embedded value, with room for the fields of a compact entry.
pub(crate) const PAYLOAD_BYTES_MAX: usize = u16::MAX as usize - 24;

/// The new dictionary is used if its output has less than this fraction of the old size.
const IMPROVEMENT_MIN: f64 = 0.9;
/// Beyond this number of dictionaries, a full pause follows every training.
const UNPAUSED_DICTIONARIES_MAX: usize = 16;

/// A writer reports its measurements to the schedule after this much input.
const UNREPORTED_BYTES_MAX: usize = 32 << 10;

/// The dictionaries of a store.
#[derive(Debug, Default)]
pub struct Dictionaries {
    state: Mutex<State>,
    /// What the last compressor of each thread has left, so that the next one need not lock `state`.
    /// These locks are taken after that one.
    idle: OnceLock<Box<Stripes<Mutex<Option<Snapshot>>>>>,
    /// Changes with the codec and with the phase, under the lock of `state`.
    version: AtomicU32,
    generation: AtomicU32,
    trainings: AtomicU32,
    /// `compact-all` is set.
    is_forced: bool,
}

#[derive(Debug, Default)]
struct State {
    schedule: Schedule,
    codec: Option<Arc<Codec>>,
    /// The newest comes last.
    all: Vec<Weak<Dictionary>>,
    samples: KeySamples,
    /// In bytes, or 0.
    memory_limit: u64,
    /// The number of times that the current dictionary was dropped, which voids a running training.
    resets: u32,
}

/// Samples with the hashes of their keys, because a sweep can pass a value again.
#[derive(Debug, Default)]
struct KeySamples {
    texts: Samples,
    keys: HashSet<u64>,
    memory: TemporaryMemory<kind::Compaction>,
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
    /// If this is set, it replaces the codec, and nothing is sampled.
    restored: Option<&'a RestoredDictionaries>,
    snapshot: Snapshot,
    urgency: Urgency,
    payload: Vec<u8>,
}

/// A compressor's copy of the [`State`].
#[derive(Debug, Default)]
struct Snapshot {
    version: u32,
    codec: Option<Arc<Codec>>,
    phase: Phase,
    /// The input and output bytes that the schedule does not know yet.
    measured: (usize, usize),
}

impl Dictionaries {
    pub(crate) fn new(is_forced: bool) -> Arc<Self> {
        Arc::new(Self { is_forced, ..Self::default() })
    }

    pub(crate) fn compressor(self: &Arc<Self>, urgency: Urgency) -> Compressor<'_> {
        let snapshot = self.take_idle().unwrap_or_else(|| self.snapshot(&self.state.lock()));
        self.compressor_for(snapshot, urgency)
    }

    /// Returns a compressor for [`Urgency::Immediate`], unless that would have to wait for another
    /// thread.
    pub(crate) fn try_compressor(self: &Arc<Self>) -> Option<Compressor<'_>> {
        let snapshot =
            self.take_idle().or_else(|| Some(self.snapshot(&*self.state.try_lock()?)))?;
        Some(self.compressor_for(snapshot, Urgency::Immediate))
    }

    fn compressor_for(self: &Arc<Self>, snapshot: Snapshot, urgency: Urgency) -> Compressor<'_> {
        Compressor {
            dictionaries: self,
            restored: None,
            snapshot,
            urgency: if self.is_forced { Urgency::Immediate } else { urgency },
            payload: Vec::new(),
        }
    }

    fn snapshot(&self, state: &State) -> Snapshot {
        self.idle.get_or_init(Box::default);
        Snapshot {
            version: self.version.load(Ordering::Relaxed),
            codec: state.codec.clone(),
            phase: state.schedule.phase,
            measured: (0, 0),
        }
    }

    fn take_idle(&self) -> Option<Snapshot> {
        self.idle.get()?.get(own_stripe()).lock().take()
    }

    fn keep_idle(&self, snapshot: Snapshot) {
        let Some(stripes) = self.idle.get() else { return };
        let mut idle = stripes.get(own_stripe()).lock();
        // A later change of the version is followed by the removal of this snapshot.
        if snapshot.version == self.version.load(Ordering::Relaxed) {
            *idle = Some(snapshot);
        }
    }

    /// Drops the idle snapshots, so that none is outdated or keeps an old dictionary in memory. The
    /// caller holds the lock of the state.
    fn drop_snapshots(&self) {
        self.version.fetch_add(1, Ordering::Relaxed);
        self.idle.get().into_iter().flat_map(|it| it.iter()).for_each(|idle| *idle.lock() = None);
    }

    pub fn generation(&self) -> u32 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Returns the number of trainings that have ended, with or without a new dictionary.
    pub fn trainings(&self) -> u32 {
        self.trainings.load(Ordering::Relaxed)
    }

    /// Must be called periodically.
    pub fn tick(self: &Arc<Self>, memory_limit: u64) {
        let mut state = self.state.lock();
        state.memory_limit = memory_limit;
        let mut obsolete = state.dictionaries().filter(|it| it.is_obsolete());
        if obsolete.any(|it| !it.is_retiring.swap(true, Ordering::Relaxed)) {
            self.generation.fetch_add(1, Ordering::Relaxed);
        }
        drop(obsolete);
        let has_values = state.codec.as_ref().is_some_and(|current| {
            let mut used = state.dictionaries().filter(|it| it.has_values());
            used.any(|it| std::ptr::eq(it.latest(), &*current.dictionary))
        });
        self.handle(&mut state, Event::Tick { has_values });
    }

    /// Forgets everything that was learned from the data. A dictionary that still has values is
    /// freed with the last of them.
    pub fn clear(self: &Arc<Self>) {
        self.reset(&mut self.state.lock(), None);
    }

    /// Returns the dictionaries that save most memory, up to this number and total size. None is
    /// retired, and the newest comes last.
    pub(crate) fn in_use(&self, count_max: usize, bytes_max: usize) -> Vec<Arc<Dictionary>> {
        let all = Vec::from_iter(self.state.lock().dictionaries());
        let saved_bytes = |latest: &Dictionary| {
            let used = all.iter().filter(|it| it.has_values() && std::ptr::eq(it.latest(), latest));
            used.map(|it| it.saved_bytes()).reduce(|a, b| a + b)
        };
        let with_age = |(age, it): (usize, &Arc<Dictionary>)| Some((saved_bytes(it)?, age));
        let mut used = Vec::from_iter(all.iter().enumerate().filter_map(with_age));
        used.sort_unstable_by_key(|(saved_bytes, _)| Reverse(*saved_bytes));
        used.truncate(count_max);
        let mut bytes = 0;
        used.retain(|(_, age)| {
            bytes += all[*age].prepared.content().len();
            bytes <= bytes_max
        });
        used.sort_unstable_by_key(|(_, age)| *age);
        used.into_iter().map(|(_, age)| all[age].clone()).collect()
    }

    /// Takes over the dictionaries of a snapshot that has been loaded, if it has any.
    pub fn adopt(self: &Arc<Self>, restored: &RestoredDictionaries) {
        let (codec, mut state) = (restored.current().cloned(), self.state.lock());
        state.all.retain(|dictionary| dictionary.strong_count() > 0);
        for dictionary in restored.all() {
            let is_current =
                codec.as_ref().is_some_and(|it| Arc::ptr_eq(&it.dictionary, dictionary));
            dictionary.is_replaced.store(!is_current, Ordering::Relaxed);
            state.all.push(Arc::downgrade(dictionary));
        }
        if codec.is_some() {
            self.reset(&mut state, codec);
        }
    }

    /// Starts the training with the samples so far, if values wait for it.
    pub fn train_now(self: &Arc<Self>) {
        self.handle(&mut self.state.lock(), Event::Exhausted);
    }

    pub fn is_training(&self) -> bool {
        self.state.lock().schedule.phase == Phase::Training
    }

    /// Returns an audit of all dictionaries if one is due. The caller must then call
    /// [`Dictionaries::finish_audit`]. `version` must change whenever a value is deleted or changed.
    pub fn start_audit(self: &Arc<Self>, version: impl FnOnce() -> u64) -> Option<Audit> {
        let mut state = self.state.lock();
        state.dictionaries().next()?;
        let version = version();
        (self.handle(&mut state, Event::AuditOffered { version }) == Some(Action::Audit)).then(
            || {
                let audited = state.dictionaries().filter(|it| it.successor().is_none());
                Audit::for_retirement(audited.collect(), state.memory_limit)
            },
        )
    }

    /// Retires the dictionaries that have text of deleted values. `audit` has seen every value, or
    /// is `None` if it has failed. This can take as long as a training.
    pub fn finish_audit(self: &Arc<Self>, audit: Option<Audit>, work_ms: u64) {
        let mut needs_another = audit.is_none();
        for (old, successor) in audit.into_iter().flat_map(Audit::into_successors) {
            let (successor, mut state) = (Arc::new(successor), self.state.lock());
            let current = state.codec.as_mut().filter(|it| Arc::ptr_eq(&it.dictionary, &old));
            let is_current = current.map(|it| *it = successor.clone()).is_some();
            let age = state.all.iter().position(|it| it.as_ptr() == Arc::as_ptr(&old));
            state.all.insert(age.unwrap_or(0), Arc::downgrade(&successor.dictionary));
            old.retire(successor, is_current);
            self.drop_snapshots();
            needs_another = true;
        }
        let mut state = self.state.lock();
        state.all.retain(|dictionary| dictionary.strong_count() > 0);
        // A lap misses values that are locked or renamed, so this repeats until none is left.
        if state.dictionaries().any(|it| it.successor().is_some()) {
            self.generation.fetch_add(1, Ordering::Relaxed);
            needs_another = true;
        }
        self.handle(&mut state, Event::Audited { work_ms, needs_another });
    }

    pub fn stats(&self) -> CompressionStats {
        let state = self.state.lock();
        let dictionary_bytes = state.codec.as_ref().map_or(0, |codec| codec.heap_bytes());
        let mut stats = CompressionStats { dictionary_bytes, ..CompressionStats::default() };
        for dictionary in state.dictionaries() {
            stats.dictionaries += 1;
            stats.dictionary_bytes += dictionary.heap_bytes();
            let hashes = dictionary.hashes();
            stats.strings += (dictionary.values() - hashes).max(0) as u64;
            stats.hashes += hashes as u64;
            stats.saved_bytes += dictionary.saved_bytes().max(0) as u64;
        }
        stats
    }

    /// Advances the schedule, and does what that asks for, except an audit.
    fn handle(self: &Arc<Self>, state: &mut State, event: Event) -> Option<Action> {
        let (is_forced, memory_limit) = (self.is_forced, state.memory_limit);
        let conditions = Conditions { now_ms: monotonic_ms(), is_forced, memory_limit };
        let (schedule, action) = state.schedule.next(event, conditions);
        let old_phase = std::mem::replace(&mut state.schedule, schedule).phase;
        // The codec changes just before these events.
        if old_phase != schedule.phase
            || matches!(event, Event::Trained(_) | Event::Adopted | Event::Cleared)
        {
            self.drop_snapshots();
        }
        match action? {
            Action::Train => self.start_training(state),
            Action::DropSamples => state.samples = KeySamples::default(),
            Action::DropDictionary => self.reset(state, None),
            Action::Audit => {}
        }
        action
    }

    fn reset(self: &Arc<Self>, state: &mut State, codec: Option<Arc<Codec>>) {
        let event = if codec.is_some() { Event::Adopted } else { Event::Cleared };
        (state.codec, state.resets) = (codec, state.resets.wrapping_add(1));
        self.handle(state, event);
    }

    fn start_training(self: &Arc<Self>, state: &mut State) {
        let (this, resets, memory_limit) = (self.clone(), state.resets, state.memory_limit);
        let (samples, old) = (std::mem::take(&mut state.samples), state.codec.clone());
        let train = move || {
            let started_ms = monotonic_ms();
            let outcome = samples.train(old.as_deref(), memory_limit);
            drop((samples, old));
            let mut state = this.state.lock();
            if state.resets == resets {
                this.finish_training(&mut state, outcome, monotonic_ms() - started_ms);
            }
        };
        if thread::Builder::new().name("dictionary".into()).spawn(train).is_err() {
            self.finish_training(state, (None, None), 0);
        }
    }

    fn finish_training(
        self: &Arc<Self>,
        state: &mut State,
        (codec, ratio): (Option<Codec>, Option<f64>),
        duration_ms: u64,
    ) {
        state.all.retain(|dictionary| dictionary.strong_count() > 0);
        state.all.extend(codec.iter().map(|codec| Arc::downgrade(&codec.dictionary)));
        let has_replaced_dictionary = codec.is_some();
        let is_throttled = state.all.len() > UNPAUSED_DICTIONARIES_MAX;
        self.trainings.fetch_add(1, Ordering::Relaxed);
        self.generation.fetch_add(has_replaced_dictionary.into(), Ordering::Relaxed);
        state.codec = codec.map(Arc::new).or(state.codec.take());
        let training = Training { has_replaced_dictionary, ratio, is_throttled, duration_ms };
        self.handle(state, Event::Trained(training));
    }
}

impl State {
    fn dictionaries(&self) -> impl Iterator<Item = Arc<Dictionary>> {
        self.all.iter().filter_map(Weak::upgrade)
    }
}

impl KeySamples {
    /// Returns the bytes that were added, or `None` if the key has a sample already.
    fn add(&mut self, key: &[u8], text: &[u8]) -> Option<usize> {
        self.keys.insert(hash_bytes(key)).then_some(())?;
        let before = self.texts.text_bytes();
        self.texts.push(text);
        self.memory.set(self.texts.heap_bytes() + self.keys.capacity() * size_of::<u64>());
        Some(self.texts.text_bytes() - before)
    }

    /// Returns a new dictionary if it is clearly better than `old`. Also returns the ratio of the
    /// better one on samples that were not trained on, if there are any.
    fn train(&self, old: Option<&Codec>, memory_limit: u64) -> (Option<Codec>, Option<f64>) {
        let (new, test) = Codec::train(self.texts.as_slice(), memory_limit);
        let (codec, ratio) = match (new.ratio(test), old.map(|it| it.ratio(test))) {
            (ratio, Some(old_ratio)) if ratio >= IMPROVEMENT_MIN * old_ratio => (None, old_ratio),
            (ratio, _) => (Some(new), ratio),
        };
        (codec, (ratio > 0.0).then_some(ratio))
    }
}

impl<'a> Compressor<'a> {
    /// Uses the dictionaries of a snapshot, if it has any.
    pub fn with_restored(mut self, restored: &'a RestoredDictionaries) -> Self {
        if !restored.is_empty() {
            (self.restored, self.snapshot.phase) = (Some(restored), Phase::Compressing);
        }
        self
    }

    /// Returns `true` if no value is compressed until a running training ends.
    pub fn is_waiting(&self) -> bool {
        self.snapshot.phase == Phase::Training && !self.is_ready()
    }

    fn is_ready(&self) -> bool {
        self.snapshot.codec.is_some() && self.snapshot.phase.compresses(self.urgency)
    }

    /// Returns the dictionary and the payload for the `text` at `key`, if `is_smaller` accepts its
    /// length.
    pub(crate) fn compress(
        &mut self,
        (key, text): (&[u8], &[u8]),
        is_smaller: impl FnOnce(usize) -> bool,
    ) -> Result<(&Arc<Dictionary>, &[u8]), Attempt> {
        let is_forced = self.dictionaries.is_forced;
        if !is_forced && looks_random(text) {
            return Err(Attempt::Rejected);
        }
        let is_sample = self.snapshot.phase.takes_samples() && self.add_sample(key, text);
        let chosen = self.restored.and_then(|it| it.choose(text));
        let Some(codec) = chosen.or(self.snapshot.codec.as_ref().filter(|_| self.is_ready()))
        else {
            return Err(if is_sample { Attempt::Sampled } else { Attempt::Deferred });
        };
        let is_kept = codec.compress(text, &mut self.payload)
            && self.payload.len() < PAYLOAD_BYTES_MAX
            && (is_forced || is_smaller(self.payload.len()));
        self.snapshot.measured.0 += text.len();
        self.snapshot.measured.1 += if is_kept { self.payload.len() } else { text.len() };
        if is_kept { Ok((&codec.dictionary, &self.payload)) } else { Err(Attempt::Rejected) }
    }

    /// Like [`Compressor::compress`], for an old value, which says nothing about the current data.
    pub(crate) fn recompress(
        &mut self,
        text: &[u8],
        len_max: usize,
    ) -> Option<(&Arc<Dictionary>, &[u8])> {
        let codec = self.snapshot.codec.as_ref()?;
        let is_kept = codec.compress(text, &mut self.payload)
            && self.payload.len() <= len_max.min(PAYLOAD_BYTES_MAX);
        is_kept.then_some((&codec.dictionary, &self.payload))
    }

    /// Returns `false` if the sample is not needed.
    fn add_sample(&mut self, key: &[u8], text: &[u8]) -> bool {
        let mut state = self.dictionaries.state.lock();
        let added = state.schedule.phase.takes_samples().then(|| state.samples.add(key, text));
        if let Some(bytes) = added.flatten() {
            self.dictionaries.handle(&mut state, Event::Sampled { bytes, urgency: self.urgency });
        }
        (self.snapshot.phase, self.snapshot.codec) = (state.schedule.phase, state.codec.clone());
        added.flatten().is_some()
    }
}

impl Drop for Compressor<'_> {
    fn drop(&mut self) {
        if self.restored.is_some() {
            return;
        }
        let (dictionaries, mut snapshot) = (self.dictionaries, std::mem::take(&mut self.snapshot));
        let is_writer = self.urgency == Urgency::Immediate && !dictionaries.is_forced;
        let (input_bytes, output_bytes) = snapshot.measured;
        if input_bytes > if is_writer { UNREPORTED_BYTES_MAX } else { 0 } {
            snapshot.measured = (0, 0);
            // A sample of the measurements is enough.
            if let Some(mut state) = dictionaries.state.try_lock() {
                dictionaries.handle(&mut state, Event::Compressed { input_bytes, output_bytes });
            }
        }
        dictionaries.keep_idle(snapshot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Entry;

    const TEXT: &[u8] = b"a text that is long enough to be compressed, and that the dictionary has";

    fn with_dictionary() -> Arc<Dictionaries> {
        let (dictionaries, dictionary) = (Dictionaries::new(false), Dictionary::new(TEXT.into()));
        dictionaries.adopt(&RestoredDictionaries::new(&[dictionary.unwrap()], 0));
        dictionaries
    }

    fn compressed(dictionaries: &Arc<Dictionaries>) -> Entry {
        let mut entry = Entry::text(b"key", TEXT, None);
        assert_eq!(entry.compress(&mut dictionaries.try_compressor().unwrap()), Attempt::Compacted);
        entry
    }

    #[test]
    fn writer_needs_neither_the_shared_lock_nor_a_reference_for_each_value() {
        let dictionaries = with_dictionary();
        let first = compressed(&dictionaries);
        let state = dictionaries.state.lock();
        let references = state.all[0].strong_count();
        let others = Vec::from_iter((0..10).map(|_| compressed(&dictionaries)));
        assert_eq!(state.all[0].strong_count(), references);
        drop(state);
        assert_eq!(dictionaries.stats().strings, 11);
        drop((first, others));
    }

    #[test]
    fn cleared_dictionary_is_freed_with_the_last_value_of_any_thread() {
        let dictionaries = with_dictionary();
        let on_thread =
            |_| thread::scope(|it| it.spawn(|| compressed(&dictionaries)).join().unwrap());
        let mut entries = Vec::from_iter((0..3).map(on_thread));
        dictionaries.clear();
        while let Some(entry) = entries.pop() {
            assert_eq!(dictionaries.stats().strings, 1 + entries.len() as u64);
            assert_eq!(&*entry.parts().text(), TEXT);
        }
        assert_eq!(dictionaries.stats(), CompressionStats::default());
    }
}
