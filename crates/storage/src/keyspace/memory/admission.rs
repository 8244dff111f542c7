//! Adaptive admission for the LFU policies: learns how much longer than a new key a *reused* key
//! should stay. See `docs/internals/eviction.md`.
//!
//! This module knows keys only by their hashes. `access.rs` has the bits of an entry.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;

/// The number of the *epoch*, the unit of a key's age, wraps around at this value.
pub(crate) const EPOCHS: u32 = 1 << 14;

/// A *round* evicts 1/N of the keys, and at least N keys. It ends an epoch and adapts the weight.
const ROUNDS_PER_TURNOVER: u64 = 32;

/// The weight is between 1, which gives about the order of LRU, and this value.
const WEIGHT_MAX: f32 = 64.0;

/// The natural logarithm of the weight changes by at most this much in a round.
const LEARNING_RATE: f32 = 0.2;

/// The state that all keys of a store share.
#[derive(Debug)]
pub struct Admission {
    epoch: AtomicU32,
    /// The low bits of the Unix minute of the current epoch, and of each earlier one.
    minute: AtomicU16,
    minutes: OnceLock<Box<[AtomicU16]>>,
    /// Keys have been evicted in this minute.
    is_evicting: AtomicBool,
    /// The bits of an `f32`.
    weight: AtomicU32,
    /// Its holder is the only writer of the epochs and the weight.
    round: CachePadded<Mutex<Round>>,
}

/// Evictions, and requests for evicted keys. Index 1 counts reused keys, and index 0 the others.
#[derive(Debug, Default, Clone, Copy)]
pub struct Feedback {
    evictions: [u32; 2],
    ghost_hits: [u32; 2],
}

/// The fingerprints of the keys that a shard has evicted recently: about one byte for each key that
/// it can evict. A new *ghost* replaces the one at its position.
#[derive(Debug, Default)]
pub(crate) struct Ghosts {
    /// `fingerprint:6 was_hit:1 was_reused:1`. The fingerprint of an empty position is 0.
    table: Box<[u8]>,
    /// The hits since the last eviction from this shard.
    hits: [u32; 2],
}

#[derive(Debug, Default)]
struct Round {
    feedback: Feedback,
    /// The estimated number of ghosts that have had no hit.
    ghosts: [f32; 2],
    /// Keeps a small cache from making the epochs of a large keyspace wrap around.
    evictions_min: u64,
}

impl Admission {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            epoch: 0.into(),
            minute: minute(now_ms).into(),
            minutes: OnceLock::new(),
            is_evicting: false.into(),
            weight: WEIGHT_MAX.sqrt().to_bits().into(),
            round: CachePadded::default(),
        }
    }

    /// Starts a new epoch if the minute has changed. Call this periodically.
    pub fn tick(&self, now_ms: u64, is_lfu: bool) {
        if minute(now_ms) != self.minute.load(Relaxed)
            && let Some(mut round) = self.round.try_lock()
        {
            if is_lfu {
                self.end_epoch();
            }
            self.minute.store(minute(now_ms), Relaxed);
            self.is_evicting.store(false, Relaxed);
            round.evictions_min = 0;
        }
    }

    /// Takes the feedback of a worker, unless it is little or another worker is doing the same.
    /// `eligible_keys` is the number of keys that eviction chooses from, out of `all_keys`.
    pub fn learn(&self, new: &mut Feedback, eligible_keys: u64, all_keys: impl FnOnce() -> u64) {
        if !self.is_evicting() {
            self.is_evicting.store(true, Relaxed);
        }
        let is_enough = new.total_evictions() >= ROUNDS_PER_TURNOVER;
        let Some(mut round) = is_enough.then(|| self.round.try_lock()).flatten() else { return };
        round.feedback.add(std::mem::take(new));
        let goal = round.evictions_min.max(eligible_keys / ROUNDS_PER_TURNOVER);
        if round.feedback.total_evictions() >= goal {
            let weight = self.weight() * (LEARNING_RATE * round.finish()).exp();
            self.weight.store(weight.clamp(1.0, WEIGHT_MAX).to_bits(), Relaxed);
            round.evictions_min = all_keys() / ROUNDS_PER_TURNOVER.pow(2);
            self.end_epoch();
        }
    }

    /// Returns how many times as long as another key a reused key may stay idle.
    #[inline]
    pub fn weight(&self) -> f32 {
        f32::from_bits(self.weight.load(Relaxed))
    }

    #[inline]
    pub(crate) fn epoch(&self) -> u32 {
        self.epoch.load(Acquire)
    }

    #[inline]
    pub(crate) fn is_evicting(&self) -> bool {
        self.is_evicting.load(Relaxed)
    }

    /// Returns the minutes since an epoch. They are arbitrary if no LFU policy was in effect then.
    #[inline]
    pub(crate) fn minutes_since(&self, epoch: u32) -> u32 {
        if epoch == self.epoch() {
            return 0;
        }
        let then = self.minutes.get().map_or(0, |minutes| minutes[epoch as usize].load(Relaxed));
        // The system clock can be set back.
        (self.minute.load(Relaxed).wrapping_sub(then) as i16).unsigned_abs().into()
    }

    fn end_epoch(&self) {
        let minutes = self.minutes.get_or_init(|| (0..EPOCHS).map(|_| 0.into()).collect());
        minutes[self.epoch() as usize].store(self.minute.load(Relaxed), Relaxed);
        self.epoch.store((self.epoch() + 1) % EPOCHS, Release);
    }
}

impl Round {
    /// Compares the hit rates of both kinds of ghosts. Returns up to 1 if that of reused keys is
    /// higher, and down to -1 if it is lower.
    fn finish(&mut self) -> f32 {
        let Feedback { evictions, ghost_hits } = std::mem::take(&mut self.feedback);
        let hits = ghost_hits.map(|it| it as f32);
        let survival = 1.0 - 1.0 / ROUNDS_PER_TURNOVER as f32;
        let ghosts = [0, 1].map(|kind| self.ghosts[kind] * survival + evictions[kind] as f32);
        self.ghosts = [0, 1].map(|kind| (ghosts[kind] - hits[kind]).max(0.0));
        // So many hits are matches by chance, and must not move the weight far.
        let noise = 1.0 + (evictions[0] + evictions[1]) as f32 / f32::from(Ghosts::FINGERPRINTS);
        let [new, reused] = [0, 1].map(|kind| {
            let expected = ghosts[kind] / (ghosts[0] + ghosts[1]) * (hits[0] + hits[1]);
            (hits[kind] - expected) / (expected + noise)
        });
        (reused - new).clamp(-1.0, 1.0)
    }
}

impl Feedback {
    fn total_evictions(&self) -> u64 {
        self.evictions.iter().copied().map(u64::from).sum()
    }

    pub(crate) fn add(&mut self, other: Self) {
        for kind in 0..2 {
            self.evictions[kind] = self.evictions[kind].saturating_add(other.evictions[kind]);
            self.ghost_hits[kind] = self.ghost_hits[kind].saturating_add(other.ghost_hits[kind]);
        }
    }
}

impl Ghosts {
    const WAS_REUSED: u8 = 1;
    const WAS_HIT: u8 = 2;
    const FINGERPRINT_SHIFT: u32 = 2;
    const FINGERPRINTS: u8 = u8::MAX >> Self::FINGERPRINT_SHIFT;

    /// Records the eviction of a key from a shard that still has `keys` eligible keys.
    pub(crate) fn insert(&mut self, key: (u16, u64), was_reused: bool, keys: u64) -> Feedback {
        // Rounding up keeps the chance fluctuations of a small shard from discarding its ghosts.
        let len = (keys as usize + 1).next_multiple_of(8);
        if !(len / 2..=len * 2).contains(&self.table.len()) {
            self.table = vec![0; len].into();
        }
        let (at, fingerprint) = self.locate(key);
        self.table[at] = fingerprint << Self::FINGERPRINT_SHIFT | u8::from(was_reused);
        let evictions = [!was_reused, was_reused].map(u32::from);
        Feedback { evictions, ghost_hits: std::mem::take(&mut self.hits) }
    }

    /// Records a request for a missing key, given by its database and hash. Returns `true` if it
    /// has been evicted recently, and for one in 63 other keys.
    pub(crate) fn record_request(&mut self, key: (u16, u64)) -> bool {
        let (at, fingerprint) = self.locate(key);
        let is_match = |ghost: &&mut u8| **ghost >> Self::FINGERPRINT_SHIFT == fingerprint;
        let Some(ghost) = self.table.get_mut(at).filter(is_match) else { return false };
        // A miss and the write that follows it are one hit.
        self.hits[usize::from(*ghost & Self::WAS_REUSED)] += u32::from(*ghost & Self::WAS_HIT == 0);
        *ghost |= Self::WAS_HIT;
        true
    }

    fn locate(&self, (db, hash): (u16, u64)) -> (usize, u8) {
        let at = (u128::from(hash) * self.table.len() as u128) >> u64::BITS;
        let fingerprints = u32::from(Self::FINGERPRINTS);
        (at as usize, ((u32::from(hash as u16) + u32::from(db)) % fingerprints + 1) as u8)
    }
}

fn minute(now_ms: u64) -> u16 {
    (now_ms / 60_000) as u16
}

#[cfg(test)]
mod tests {
    use tsubame_types::table::hash_bytes;

    use super::*;

    /// Returns the weight after the keys have been replaced twice, with this feedback in each
    /// round.
    fn weight_after(evictions: [u32; 2], ghost_hits: [u32; 2]) -> f32 {
        let admission = Admission::new(0);
        for _ in 0..2 * ROUNDS_PER_TURNOVER {
            admission.learn(&mut Feedback { evictions, ghost_hits }, 32_000, || 32_000);
        }
        assert_eq!(u64::from(admission.epoch()), 2 * ROUNDS_PER_TURNOVER);
        admission.weight()
    }

    #[test]
    fn weight_favors_the_kind_whose_evicted_keys_are_requested_more_often() {
        assert_eq!(weight_after([900, 100], [90, 30]), WEIGHT_MAX);
        assert_eq!(weight_after([100, 900], [30, 90]), 1.0);
    }

    #[test]
    fn weight_stays_without_a_difference() {
        for (evictions, hits) in
            [([900, 100], [90, 10]), ([900, 100], [0, 0]), ([1000, 0], [16, 0])]
        {
            let weight = weight_after(evictions, hits);
            assert!((weight - Admission::new(0).weight()).abs() < 0.1, "{hits:?}: {weight}");
        }
    }

    #[test]
    fn ghosts_recognize_most_evicted_keys_and_count_each_once() {
        let (mut ghosts, mut feedback) = (Ghosts::default(), Feedback::default());
        let keys = |db, range: std::ops::Range<u32>| {
            range.map(move |n| (db, hash_bytes(&n.to_le_bytes())))
        };
        assert!(!ghosts.record_request((0, 1)));
        keys(0, 0..1000).for_each(|key| feedback.add(ghosts.insert(key, true, 10_000)));
        let mut found =
            |db, range| keys(db, range).filter(|key| ghosts.record_request(*key)).count();
        let known = found(0, 0..1000);
        assert!(known > 900 && found(0, 0..1000) == known, "{known}");
        assert!(found(0, 1000..2000) + found(1, 0..1000) < 30);
        feedback.add(ghosts.insert((0, 1), false, 10_000));
        assert_eq!((feedback.evictions, feedback.ghost_hits[0]), ([1, 1000], 0));
        assert!((900..=known).contains(&(feedback.ghost_hits[1] as usize)));
    }
}
