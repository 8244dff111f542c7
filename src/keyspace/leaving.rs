//! Keys that nobody gets at for a while: whoever wants one is put aside, and comes again when that is over.
//!
//! MIGRATE sends a copy of each of its keys to another server, and deletes them once that has them. So nobody
//! sees a key change here that has left already, or on both servers at once.
//!
//! A long command has the values of its keys to itself ([`super::loan`]). Here is an empty one in place of each, so
//! who wants all values waits, too ([`Leaving::is_lent`]), and who wants all of a slot ([`Leaving::is_slot_whole`]).
//!
//! Marks are set and taken away while the keys' shards are held. Hence who holds the shard of a key sees its mark.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, Hash};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::key::Key;
use crate::shard::Line;

/// The marks, by the keys' hashes: a stranger of the same hash waits too, which does no harm.
#[derive(Debug, Default)]
pub struct Leaving {
    count: AtomicUsize,
    hashes: Mutex<Bag<u64>>,
    /// Those of them that a busy script has.
    busy: Mutex<Bag<u64>>,
    /// Those of them that are lent and had an expiry time.
    volatile: Mutex<Bag<u64>>,
    /// Commands that have the values of keys to themselves.
    loans: AtomicUsize,
    /// Those of them that are scripts or transactions.
    steps: AtomicUsize,
    /// The slots of their keys, once for each.
    lent_slots: Mutex<Bag<u16>>,
    /// The same of steps that had written before: which of their keys are there is not to be seen yet.
    unsettled_slots: Mutex<Bag<u16>>,
    /// Those who can only run while no key is leaving, so that new keys do not keep them waiting for ever.
    pub line: Line,
    /// Likewise those who wait for slots that are unsettled.
    pub line_for_names: Line,
}

impl Leaving {
    /// Whether any key is leaving. All that it costs while none is.
    #[inline]
    pub fn is_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// How many marks there are.
    pub fn marks(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether the key with this hash is leaving.
    pub fn has(&self, hash: u64) -> bool {
        self.is_any() && self.hashes.lock().contains(&hash)
    }

    /// A number for the oldest mark that one of these keys has.
    pub fn oldest_mark(&self, hashes: impl Iterator<Item = u64>) -> Option<u32> {
        let marked = self.is_any().then(|| self.hashes.lock())?;
        hashes.filter_map(|hash| Some(marked.counts.get(&hash)?.1)).min()
    }

    /// Whether the values of some keys are not in their place.
    pub fn is_lent(&self) -> bool {
        self.loans.load(Ordering::Relaxed) > 0
    }

    /// Whether MIGRATE is sending any key away.
    pub fn is_sending(&self) -> bool {
        self.is_any() && self.hashes.lock().len > self.lent_slots.lock().len
    }

    /// Whether the values of all keys of a slot are in their place, for who takes or copies whatever there is in it. Its
    /// shard is held. Where one is not, no other command is given values once this has been asked for a while.
    pub fn is_slot_whole(&self, slot: u16, now_ms: u64) -> bool {
        let is_whole = !self.is_lent() || !self.lent_slots.lock().contains(&slot);
        if !is_whole {
            self.line.note_refusal(now_ms);
        }
        is_whole
    }

    /// How many single commands have values to themselves.
    pub fn heavy_commands(&self) -> usize {
        self.loans.load(Ordering::Relaxed).saturating_sub(self.steps.load(Ordering::Relaxed))
    }

    /// The loan that has just begun is a script's or transaction's, which leaves these slots unsettled.
    pub fn begin_step(&self, unsettled: &[u16]) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.unsettled_slots.lock().extend(unsettled.iter().copied());
    }

    /// Such a loan is about to end.
    pub fn end_step(&self, unsettled: &[u16]) {
        self.steps.fetch_sub(1, Ordering::Relaxed);
        self.unsettled_slots.lock().take_out(unsettled.iter().copied());
    }

    /// Whether half a step would show in the names of a slot that `is_meant`.
    pub fn is_any_unsettled(&self, is_meant: impl Fn(u16) -> bool) -> bool {
        self.unsettled_slots.lock().counts.keys().any(|slot| is_meant(*slot))
    }

    /// The script that has these keys is busy, until the end of its loan.
    pub fn note_busy(&self, hashes: impl Iterator<Item = u64>) {
        self.busy.lock().extend(hashes);
    }

    /// Whether a busy script has the key with this hash.
    pub fn is_busy(&self, hash: u64) -> bool {
        self.busy.lock().contains(&hash)
    }

    /// Marks the keys of a command that takes their values, whose shards are held.
    pub(super) fn lend<'k>(&self, keys: impl Iterator<Item = Key<'k>> + Clone) {
        self.lent_slots.lock().extend(keys.clone().map(|key| key.slot));
        self.loans.fetch_add(1, Ordering::Relaxed);
        self.mark(keys.map(|key| key.hash));
    }

    /// Notes which of the keys that are being lent have an expiry time. Each hash comes once.
    pub(super) fn note_volatile(&self, hashes: impl Iterator<Item = u64>) {
        self.volatile.lock().extend(hashes);
    }

    /// How many lent keys had an expiry time. Their placeholders have none.
    pub(super) fn lent_volatile(&self) -> usize {
        if self.is_lent() { self.volatile.lock().len } else { 0 }
    }

    /// Takes the marks of such a command away; the shards are held.
    pub(super) fn end_loan<'k>(&self, keys: impl Iterator<Item = Key<'k>> + Clone) {
        self.clear(keys.clone().map(|key| key.hash));
        self.busy.lock().take_out(keys.clone().map(|key| key.hash));
        self.volatile.lock().take_out(keys.clone().map(|key| key.hash));
        self.lent_slots.lock().take_out(keys.map(|key| key.slot));
        self.loans.fetch_sub(1, Ordering::Relaxed);
    }

    /// Marks keys, whose shards are held.
    pub fn mark(&self, hashes: impl IntoIterator<Item = u64>) {
        let mut marked = self.hashes.lock();
        marked.extend(hashes);
        self.count.store(marked.len, Ordering::Relaxed);
    }

    /// Takes marks away, once each; the shards are held.
    pub fn clear(&self, hashes: impl IntoIterator<Item = u64>) {
        let mut marked = self.hashes.lock();
        marked.take_out(hashes);
        self.count.store(marked.len, Ordering::Relaxed);
    }
}

/// A set that may have an element several times.
#[derive(Debug, Default)]
struct Bag<T> {
    /// How often each is there, and the number that it came in with.
    counts: HashMap<T, (usize, u32), BuildHasherDefault<ahash::AHasher>>,
    len: usize,
    last_number: u32,
}

impl<T: Hash + Eq> Bag<T> {
    fn contains(&self, element: &T) -> bool {
        self.counts.contains_key(element)
    }

    fn extend(&mut self, new: impl IntoIterator<Item = T>) {
        self.last_number = self.last_number.wrapping_add(1);
        for element in new {
            self.counts.entry(element).or_insert((0, self.last_number)).0 += 1;
            self.len += 1;
        }
    }

    /// Takes each of `gone` out once, if it is there.
    fn take_out(&mut self, gone: impl IntoIterator<Item = T>) {
        for element in gone {
            let Entry::Occupied(mut count) = self.counts.entry(element) else { continue };
            count.get_mut().0 -= 1;
            if count.get().0 == 0 {
                count.remove();
            }
            self.len -= 1;
        }
        if self.len == 0 {
            self.counts.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_marked_twice_leaves_when_both_marks_are_gone() {
        let leaving = Leaving::default();
        leaving.mark([1, 2]);
        leaving.mark([2]);
        leaving.clear([1, 2]);
        assert_eq!((leaving.has(1), leaving.has(2), leaving.is_any()), (false, true, true));
        leaving.clear([2]);
        assert!(!leaving.is_any());
    }
    /// Who copies or drops a slot does not take what stands in for its values for these.
    #[test]
    fn a_slot_is_whole_when_all_loans_have_ended() {
        let leaving = Leaving::default();
        let key = Key::new(b"large");
        let is_whole = |slot| leaving.is_slot_whole(slot, 1000);
        leaving.lend([key].into_iter());
        leaving.lend([key, Key::new(b"other")].into_iter());
        assert!(!is_whole(key.slot) && is_whole(key.slot + 1) && !leaving.is_sending());
        leaving.mark([1]);
        assert!(leaving.is_sending());
        leaving.end_loan([key].into_iter());
        assert!(!is_whole(key.slot));
        leaving.end_loan([key, Key::new(b"other")].into_iter());
        assert!(is_whole(key.slot) && !leaving.is_lent());
    }
}
