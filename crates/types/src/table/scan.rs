//! Scanning, iteration and uniform random sampling.

use rand::{Rng, RngCore};
use smallvec::SmallVec;

use super::bucket::{SLOTS, SlotMask};
use super::directory::Directory;
use super::guard::{Ref, RefMut};
use super::segment::{BUCKETS_MAX, DEPTH_MAX, Segment, Slot};
use super::{Pointer, Table};

/// Number of low hash bits that are not part of a cursor.
const CURSOR_SHIFT: u32 = 16;

/// Number of bits in a cursor of [`Table::scan_page`].
pub const PAGE_CURSOR_BITS: u32 = 32;

/// Returns the position of this hash as a cursor of [`Table::scan`].
pub fn cursor_for_hash(hash: u64) -> u64 {
    hash >> CURSOR_SHIFT
}

impl<P: Pointer> Table<P> {
    /// Visits the entries of one home bucket and returns the next cursor. A scan starts with cursor
    /// 0 and is complete when 0 is returned.
    ///
    /// A cursor means that all entries whose top 48 hash bits are smaller have been visited.
    /// Entries that agree in these bits are visited together. A cursor is below 2^48, so a caller
    /// can use the upper bits. An entry that is present for the whole scan is visited at least
    /// once, however the table changes between calls, and rarely more than once.
    pub fn scan(&self, cursor: u64, mut visit: impl FnMut(&P)) -> u64 {
        let hash = cursor << CURSOR_SHIFT;
        let Some(segment) = self.segment(hash) else { return 0 };
        let home = segment.home_of(hash);
        self.prefetch_home(segment, home);
        self.for_each_in_home(segment, home, |entry| visit(&entry));
        segment.end_of_home(hash, home).map_or(0, |end| end >> CURSOR_SHIFT)
    }

    /// Like [`Table::scan`], but with a cursor below 2^32, for cursors that are sent to clients.
    ///
    /// Many clients keep a cursor in a double, and Lua formats it with 14 digits. Together with a
    /// slot number this cursor stays below 10^14. It resolves single buckets in tables of up to
    /// 2^16 segments. In larger tables a call visits several buckets, at most one segment.
    pub fn scan_page(&self, cursor: u64, mut visit: impl FnMut(&P)) -> u64 {
        const DROPPED_BITS: u32 = u64::BITS - CURSOR_SHIFT - PAGE_CURSOR_BITS;
        const { assert!(DEPTH_MAX <= PAGE_CURSOR_BITS, "every segment must end at a cursor") };
        let mut exact = cursor << DROPPED_BITS;
        loop {
            exact = self.scan(exact, &mut visit);
            if exact.trailing_zeros() >= DROPPED_BITS {
                return exact >> DROPPED_BITS;
            }
        }
    }

    /// Like [`Table::scan`], but `visit` may modify the entries under the rules of
    /// [`Table::find_mut`].
    pub fn scan_mut(&mut self, cursor: u64, mut visit: impl FnMut(&mut P)) -> u64 {
        let hash = cursor << CURSOR_SHIFT;
        let Some(segment) = self.segment(hash) else { return 0 };
        let home = segment.home_of(hash);
        self.prefetch_home(segment, home);
        let mut found = SmallVec::<[Slot; 2 * SLOTS]>::new();
        self.for_each_slot_in_home(segment, home, |slot| found.push(slot));
        found.into_iter().for_each(|slot| visit(&mut RefMut::new(self, hash, segment, slot)));
        segment.end_of_home(hash, home).map_or(0, |end| end >> CURSOR_SHIFT)
    }

    /// Returns the entries that [`Table::scan`] visits for this cursor.
    pub(crate) fn entries_at(&self, cursor: u64) -> SmallVec<[Ref<'_, P>; 2 * SLOTS]> {
        let (hash, mut found) = (cursor << CURSOR_SHIFT, SmallVec::new());
        if let Some(segment) = self.segment(hash) {
            self.for_each_in_home(segment, segment.home_of(hash), |entry| {
                P::prefetch(entry.raw());
                found.push(entry);
            });
        }
        found
    }

    /// Prefetches the entries of a home bucket of this table, and of the next one.
    #[inline]
    fn prefetch_home(&self, segment: Segment, home: usize) {
        for ahead in home..segment.homes().min(home + 2) {
            // SAFETY: this is a home bucket of a live segment, and `&self` excludes writers.
            let bucket = unsafe { segment.bucket(ahead) };
            bucket.occupied().for_each(|slot| P::prefetch(bucket.pointer(slot)));
        }
    }

    /// Returns all entries in unspecified order. Prefetches the entries of the next bucket during
    /// iteration.
    pub fn iter(&self) -> Iter<'_, P> {
        Iter {
            table: self,
            next_hash: Some(0),
            segment: None,
            bucket: 0,
            slots: SlotMask::EMPTY,
            remaining: self.len(),
        }
    }

    /// Visits all entries. For a small table, this takes much less time than [`Table::iter`].
    #[inline]
    pub fn for_each(&self, mut visit: impl FnMut(&P)) {
        let (mut remaining, mut hash) = (self.len(), 0);
        while remaining > 0
            && let Some(segment) = self.segment(hash)
        {
            let buckets = segment.shape().buckets();
            for index in 0..buckets {
                // SAFETY: the index is in bounds of a live segment, and `&self` excludes writers.
                let bucket = unsafe { segment.bucket(index) };
                if index + 1 < buckets {
                    // SAFETY: likewise.
                    let ahead = unsafe { segment.bucket(index + 1) };
                    ahead.occupied().for_each(|slot| P::prefetch(ahead.pointer(slot)));
                }
                for slot in bucket.occupied() {
                    remaining -= 1;
                    // SAFETY: the pointer comes from an occupied slot of the borrowed table.
                    let entry: Ref<'_, P> = unsafe { Ref::new(bucket.pointer(slot)) };
                    visit(&entry);
                }
                if remaining == 0 {
                    return;
                }
            }
            let Some(next) = segment.end_hash(hash) else { return };
            hash = next;
        }
    }

    /// Calls `f` with each entry, which it may modify under the rules of [`Table::find_mut`].
    pub fn for_each_mut(&mut self, mut f: impl FnMut(&mut P)) {
        let mut next = (!self.is_empty()).then_some(0);
        while let Some(hash) = next {
            let Some(segment) = self.segment(hash) else { return };
            next = segment.end_hash(hash);
            for bucket in 0..segment.shape().buckets() {
                // SAFETY: the index is in bounds of a live segment, and `f` has no access to the
                // table.
                let occupied = unsafe { segment.bucket(bucket) }.occupied();
                for slot in occupied {
                    f(&mut RefMut::new(self, hash, segment, Slot { bucket, slot }));
                }
            }
        }
    }

    /// Returns a uniformly random entry.
    pub fn random<R: RngCore + ?Sized>(&self, rng: &mut R) -> Option<Ref<'_, P>> {
        let (segment, Slot { bucket, slot }) = self.random_slot(rng)?;
        // SAFETY: the index is in bounds of a live segment, and `&self` excludes writers.
        let bucket = unsafe { segment.bucket(bucket) };
        // SAFETY: the pointer comes from an occupied slot of the borrowed table.
        Some(unsafe { Ref::new(bucket.pointer(slot)) })
    }

    /// Visits a uniformly random entry and those that follow it in its segment, which is taken as a
    /// ring: `count` in all, or the whole segment. The entries themselves are not read.
    pub fn random_run<'t, R: RngCore + ?Sized>(
        &'t self,
        rng: &mut R,
        mut count: usize,
        mut visit: impl FnMut(Ref<'t, P>),
    ) {
        let Some((segment, first)) = self.random_slot(rng) else { return };
        let buckets = segment.shape().buckets();
        for (step, index) in (first.bucket..buckets).chain(0..=first.bucket).enumerate() {
            // SAFETY: the index is in bounds of a live segment, and `&self` excludes writers.
            let bucket = unsafe { segment.bucket(index) };
            // The first bucket is also the last one.
            let is_due =
                |slot: &usize| index != first.bucket || (*slot >= first.slot) == (step == 0);
            for slot in bucket.occupied().filter(is_due) {
                let Some(rest) = count.checked_sub(1) else { return };
                count = rest;
                // SAFETY: the pointer comes from an occupied slot of the borrowed table.
                visit(unsafe { Ref::new(bucket.pointer(slot)) });
            }
        }
    }

    /// Returns a uniformly random occupied slot.
    #[inline]
    fn random_slot<R: RngCore + ?Sized>(&self, rng: &mut R) -> Option<(Segment, Slot)> {
        if self.is_empty() {
            return None;
        }
        // Larger tables are almost always at least a quarter full, so a few attempts suffice.
        for _ in 0..if self.len() < SLOTS { 0 } else { 64 } {
            let Some((segment, bucket)) = self.random_bucket(rng) else { break };
            let slot = rng.random_range(0..SLOTS);
            // SAFETY: the index is in bounds of a live segment, and `&self` excludes writers.
            if unsafe { segment.bucket(bucket) }.occupied().contains(slot) {
                return Some((segment, Slot { bucket, slot }));
            }
        }
        self.random_by_count(rng)
    }

    /// Returns a uniformly random bucket, or `None` if the entries cover too little of the hash
    /// space for random probing to find them.
    fn random_bucket<R: RngCore + ?Sized>(&self, rng: &mut R) -> Option<(Segment, usize)> {
        let depth = match Directory::from_word(self.root) {
            Some(_) if self.nested_count > 0 => return None,
            directory => directory.map_or(0, Directory::depth),
        };
        for _ in 0..256 {
            // Rejection sampling: a random hash selects a segment in proportion to its share of the
            // hash space. Accepting it in proportion to its buckets per share corrects for that.
            let segment = self.segment(rng.next_u64())?;
            let buckets = segment.shape().buckets();
            let densest = BUCKETS_MAX << (depth - segment.local_depth());
            if depth == 0 || rng.random_range(0..densest) < buckets {
                return Some((segment, rng.random_range(0..buckets)));
            }
        }
        None
    }

    /// The fallback of `random_slot`: picks a random index and counts up to it.
    #[cold]
    fn random_by_count<R: RngCore + ?Sized>(&self, rng: &mut R) -> Option<(Segment, Slot)> {
        let mut skip = rng.random_range(0..self.len());
        for (_, location) in self.segments() {
            match self.segment_info(location).exact_count() {
                Some(count) if count <= skip => {
                    skip -= count;
                    continue;
                }
                _ => {}
            }
            for index in 0..location.segment.shape().buckets() {
                // SAFETY: the index is in bounds of a live segment, and `&self` excludes writers.
                let bucket = unsafe { location.segment.bucket(index) };
                match bucket.occupied().nth(skip) {
                    Some(slot) => return Some((location.segment, Slot { bucket: index, slot })),
                    None => skip -= bucket.occupied().count(),
                }
            }
        }
        None
    }

    /// Calls `f` with each entry of a home bucket, including those that overflowed into spares.
    fn for_each_in_home<'t>(
        &'t self,
        segment: Segment,
        home: usize,
        mut f: impl FnMut(Ref<'t, P>),
    ) {
        self.for_each_slot_in_home(segment, home, |Slot { bucket, slot }| {
            // SAFETY: the index is in bounds of a live segment, and `&self` excludes writers.
            let bucket = unsafe { segment.bucket(bucket) };
            // SAFETY: the pointer comes from an occupied slot of the borrowed table.
            f(unsafe { Ref::new(bucket.pointer(slot)) });
        });
    }

    fn for_each_slot_in_home(&self, segment: Segment, home: usize, mut f: impl FnMut(Slot)) {
        // SAFETY: this is a home bucket of a live segment, and `&self` excludes writers.
        let bucket = unsafe { segment.bucket(home) };
        bucket.occupied().into_iter().for_each(|slot| f(Slot { bucket: home, slot }));
        for index in segment.overflow_buckets(bucket.overflow) {
            // SAFETY: this is a spare of a live segment, and `&self` excludes writers.
            let spare = unsafe { segment.bucket(index) };
            for slot in spare.occupied() {
                // SAFETY: the pointer comes from an occupied slot of the borrowed table.
                let entry: Ref<'_, P> = unsafe { Ref::new(spare.pointer(slot)) };
                if segment.home_of(entry.hash()) == home {
                    f(Slot { bucket: index, slot });
                }
            }
        }
    }
}

/// Iterator over a table's entries. See [`Table::iter`].
pub struct Iter<'t, P: Pointer> {
    table: &'t Table<P>,
    /// The first hash of the next segment, `None` after the last.
    next_hash: Option<u64>,
    segment: Option<Segment>,
    /// One past the index of the bucket that `slots` belongs to.
    bucket: usize,
    slots: SlotMask,
    remaining: usize,
}

impl<'t, P: Pointer> Iterator for Iter<'t, P> {
    type Item = Ref<'t, P>;

    fn next(&mut self) -> Option<Ref<'t, P>> {
        loop {
            if let Some(segment) = self.segment {
                if let Some(slot) = self.slots.next() {
                    self.remaining -= 1;
                    // SAFETY: `slots` belongs to this bucket of a live segment.
                    let raw = unsafe { segment.bucket(self.bucket - 1) }.pointer(slot);
                    // SAFETY: the pointer comes from an occupied slot of the borrowed table.
                    return Some(unsafe { Ref::new(raw) });
                }
                let buckets = segment.shape().buckets();
                if self.bucket < buckets {
                    // SAFETY: the index is in bounds of a live segment.
                    self.slots = unsafe { segment.bucket(self.bucket) }.occupied();
                    self.bucket += 1;
                    if self.bucket < buckets {
                        // SAFETY: the index is in bounds of a live segment.
                        let ahead = unsafe { segment.bucket(self.bucket) };
                        ahead.occupied().for_each(|slot| P::prefetch(ahead.pointer(slot)));
                    }
                    continue;
                }
            }
            let hash = self.next_hash?;
            let segment = self.table.segment(hash)?;
            self.next_hash = segment.end_hash(hash);
            self.segment = Some(segment);
            self.bucket = 0;
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl<P: Pointer> ExactSizeIterator for Iter<'_, P> {}

impl<'t, P: Pointer> IntoIterator for &'t Table<P> {
    type Item = Ref<'t, P>;
    type IntoIter = Iter<'t, P>;

    fn into_iter(self) -> Iter<'t, P> {
        self.iter()
    }
}
