//! A set of hash slots that all threads can read and update without a lock.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use super::SLOTS;

const WORDS: usize = SLOTS / 64;

/// A concurrent bitmap of hash slots. Each slot is updated atomically, but the set as a whole is
/// not.
#[derive(Debug)]
pub struct AtomicSlotSet {
    len: AtomicUsize,
    words: Box<[AtomicU64]>,
}

impl Default for AtomicSlotSet {
    fn default() -> Self {
        let words = (0..WORDS).map(|_| AtomicU64::new(0)).collect();
        Self { len: AtomicUsize::new(0), words }
    }
}

impl AtomicSlotSet {
    /// Returns `true` if the set is not empty. This single load is the whole cost of a lookup in an
    /// empty set.
    #[inline]
    pub fn has_any(&self) -> bool {
        self.len.load(Ordering::Relaxed) > 0
    }

    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        let word = || self.words[usize::from(slot) / 64].load(Ordering::Relaxed);
        self.has_any() && word() & (1 << (slot % 64)) != 0
    }

    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        self.iter_shard(0, 1)
    }

    /// Returns the slots of the set that belong to `shard`, out of `shard_count` shards.
    pub fn iter_shard(&self, shard: usize, shard_count: usize) -> impl Iterator<Item = u16> + '_ {
        let slots = if self.has_any() { shard..SLOTS } else { 0..0 };
        slots.step_by(shard_count).map(|slot| slot as u16).filter(|slot| self.contains(*slot))
    }

    pub fn insert(&self, slot: u16) {
        let bit = 1 << (slot % 64);
        if self.words[usize::from(slot) / 64].fetch_or(bit, Ordering::Relaxed) & bit == 0 {
            self.len.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Removes a slot and returns `true` if it was present. Of several concurrent callers, only one
    /// gets `true`.
    pub fn remove(&self, slot: u16) -> bool {
        let (word, bit) = (&self.words[usize::from(slot) / 64], 1 << (slot % 64));
        let was_present = word.load(Ordering::Relaxed) & bit != 0
            && word.fetch_and(!bit, Ordering::Relaxed) & bit != 0;
        if was_present {
            self.len.fetch_sub(1, Ordering::Relaxed);
        }
        was_present
    }

    /// Replaces the contents of the set with `slots`.
    pub fn replace(&self, slots: impl Iterator<Item = u16>) {
        let mut words = [0u64; WORDS];
        for slot in slots {
            words[usize::from(slot) / 64] |= 1 << (slot % 64);
        }
        let len = words.iter().map(|word| word.count_ones() as usize).sum();
        for (word, bits) in self.words.iter().zip(words) {
            word.store(bits, Ordering::Relaxed);
        }
        self.len.store(len, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_can_be_looked_up_and_listed_by_shard() {
        let slots = AtomicSlotSet::default();
        assert!(!slots.contains(5));
        slots.replace([5, 69, 16_383].into_iter());
        assert!(
            slots.contains(5) && slots.contains(69) && slots.contains(16_383) && !slots.contains(6)
        );
        assert_eq!(slots.iter_shard(5, 64).collect::<Vec<_>>(), [5, 69]);
        assert_eq!(slots.iter_shard(6, 64).count(), 0);
        slots.replace([].into_iter());
        assert!(!slots.has_any() && slots.iter_shard(5, 64).count() == 0);
    }

    #[test]
    fn insert_is_idempotent() {
        let slots = AtomicSlotSet::default();
        slots.insert(7);
        slots.insert(7);
        assert_eq!((slots.remove(7), slots.remove(7), slots.has_any()), (true, false, false));
    }
}
