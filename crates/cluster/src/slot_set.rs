//! A set of hash slots in the bus format: a bitmap of 2048 bytes, with slot 0 in the lowest bit of
//! the first byte.

use std::fmt;

/// The number of hash slots.
pub const SLOTS: u16 = 16384;

const BYTES: usize = SLOTS as usize / 8;

/// A set of slots. `len` is the number of bits set in `bits`.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    bits: Box<[u8; BYTES]>,
    len: u16,
}

impl SlotSet {
    pub const BYTES: usize = BYTES;

    pub fn new() -> SlotSet {
        SlotSet { bits: Box::new([0; BYTES]), len: 0 }
    }

    pub fn from_bytes(bits: &[u8; BYTES]) -> SlotSet {
        let len = bits
            .as_chunks()
            .0
            .iter()
            .map(|word| u64::from_le_bytes(*word).count_ones() as u16)
            .sum();
        SlotSet { bits: Box::new(*bits), len }
    }

    pub fn as_bytes(&self) -> &[u8; BYTES] {
        &self.bits
    }

    pub fn len(&self) -> u16 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns `true` if the set contains `slot`, and `false` for a slot that is out of range.
    pub fn contains(&self, slot: u16) -> bool {
        self.bits.get(slot as usize / 8).is_some_and(|byte| byte & (1 << (slot % 8)) != 0)
    }

    /// Adds `slot`. Returns `true` if it was not present.
    pub fn insert(&mut self, slot: u16) -> bool {
        assert!(slot < SLOTS, "slot {slot} is out of range");
        let new = !self.contains(slot);
        self.bits[slot as usize / 8] |= 1 << (slot % 8);
        self.len += u16::from(new);
        new
    }

    pub fn insert_all(&mut self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        for (own, other) in self.bits.as_chunks_mut().0.iter_mut().zip(slots.bits.as_chunks().0) {
            let (old, added) = (u64::from_le_bytes(*own), u64::from_le_bytes(*other));
            self.len += (added & !old).count_ones() as u16;
            *own = (old | added).to_le_bytes();
        }
    }

    /// Returns the slots that are in this set but not in `others`.
    pub fn difference(&self, others: &SlotSet) -> SlotSet {
        let mut rest = self.clone();
        // Every heartbeat calls this, usually with one empty set.
        if !self.is_empty() && !others.is_empty() {
            others.iter().for_each(|slot| _ = rest.remove(slot));
        }
        rest
    }

    /// Removes `slot`. Returns `true` if it was present.
    pub fn remove(&mut self, slot: u16) -> bool {
        let old = self.contains(slot);
        if old {
            self.bits[slot as usize / 8] &= !(1 << (slot % 8));
            self.len -= 1;
        }
        old
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        // Whole words are skipped, because some callers repeatedly take only the first slot.
        let (words, _) = self.bits.as_chunks::<8>();
        let (mut loaded, mut word) = (0, 0u64);
        std::iter::from_fn(move || {
            while word == 0 {
                if loaded == words.len() {
                    return None;
                }
                word = u64::from_le_bytes(words[loaded]);
                loaded += 1;
            }
            let slot = (loaded as u16 - 1) * 64 + word.trailing_zeros() as u16;
            word &= word - 1;
            Some(slot)
        })
    }

    fn from_ranges(ranges: &[(u16, u16)]) -> SlotSet {
        ranges.iter().flat_map(|(first, last)| *first..=*last).collect()
    }

    /// Returns the maximal inclusive ranges of consecutive slots, in ascending order.
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        if self.is_empty() {
            return ranges;
        }
        for (index, word) in self.bits.as_chunks().0.iter().enumerate() {
            let (mut bits, mut offset) = (u64::from_le_bytes(*word), index as u16 * 64);
            while bits != 0 {
                let skipped = bits.trailing_zeros();
                let run = (bits >> skipped).trailing_ones();
                let first = offset + skipped as u16;
                let end = first + run as u16;
                match ranges.last_mut() {
                    Some((_, last)) if *last + 1 == first => *last = end - 1,
                    _ => ranges.push((first, end - 1)),
                }
                (bits, offset) = (bits.unbounded_shr(skipped + run), end);
            }
        }
        ranges
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        SlotSet::new()
    }
}

impl FromIterator<u16> for SlotSet {
    fn from_iter<T: IntoIterator<Item = u16>>(slots: T) -> Self {
        let mut set = SlotSet::new();
        for slot in slots {
            set.insert(slot);
        }
        set
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.ranges()).finish()
    }
}

/// The serialized form is a list of inclusive ranges in ascending order.
impl serde::Serialize for SlotSet {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.ranges().serialize(serializer)
    }
}

impl<'de> serde::Deserialize<'de> for SlotSet {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ranges = Vec::<(u16, u16)>::deserialize(deserializer)?;
        let is_valid = ranges.iter().all(|(first, last)| first <= last && *last < SLOTS)
            && ranges.is_sorted_by(|(_, last), (next, _)| last < next);
        if !is_valid {
            return Err(serde::de::Error::custom("invalid slot ranges"));
        }
        Ok(Self::from_ranges(&ranges))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn slot_zero_is_the_lowest_bit() {
        let set: SlotSet = [0, 9, 16383].into_iter().collect();
        assert_eq!((set.as_bytes()[0], set.as_bytes()[1], set.as_bytes()[2047]), (1, 2, 0x80));
        assert_eq!(SlotSet::from_bytes(set.as_bytes()), set);
        assert!(!set.contains(16384));
    }

    proptest! {
        #[test]
        fn behaves_like_a_btree_set(
            ops in proptest::collection::vec((any::<bool>(), 0..SLOTS), 0..100)
        ) {
            let (mut set, mut model) = (SlotSet::new(), BTreeSet::new());
            for (insert, slot) in ops {
                if insert {
                    prop_assert_eq!(set.insert(slot), model.insert(slot));
                } else {
                    prop_assert_eq!(set.remove(slot), model.remove(&slot));
                }
            }
            prop_assert_eq!(set.len() as usize, model.len());
            prop_assert!(set.iter().eq(model.iter().copied()));
            let mut expanded = Vec::new();
            for (first, last) in set.ranges() {
                expanded.extend(first..=last);
            }
            prop_assert!(expanded.iter().eq(model.iter()));
        }
    }
}
