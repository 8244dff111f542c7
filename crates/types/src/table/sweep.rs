//! Bulk removal of entries, by predicate or by expiry time.

use std::ptr::NonNull;

use rand::Rng;

use super::directory::SegmentInfo;
use super::guard::Ref;
use super::segment::Segment;
use super::{Pointer, SegmentRef, Table};

/// Number of random attempts to find a segment with expiring entries, before the segments are
/// searched in order.
const EXPIRING_PROBES: usize = 256;

/// The progress of a sweep for expired entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SweepProgress {
    /// The cursor to resume from, or 0 if the end of the table was reached.
    pub cursor: u64,
    /// Number of entries whose expiry time was checked.
    pub examined: usize,
    pub removed: usize,
}

impl<P: Pointer> Table<P> {
    /// Returns a lower bound for the expiry times in the table, or `None` if no entry expires.
    #[inline]
    pub fn min_expiry_ms(&self) -> Option<u64> {
        (self.min_expiry_ms < SegmentInfo::NO_EXPIRY).then_some(self.min_expiry_ms)
    }

    /// Records that the entry with this hash expires at the given time, in Unix milliseconds. Must
    /// be called when an entry in the table gets an earlier expiry time. Insertion calls it
    /// automatically.
    pub fn record_expiry(&mut self, hash: u64, expires_at_ms: u64) {
        self.min_expiry_ms = self.min_expiry_ms.min(expires_at_ms);
        if let Some(location) = self.locate(hash)
            && let Some((directory, index)) = location.parent
        {
            let mut info = directory.info(index);
            info.lower_min_expiry(expires_at_ms);
            directory.set_info(index, info);
        }
    }

    /// Removes entries that expire at or before `now_ms` and passes them to `expired`. Resumes at
    /// `cursor` (0 to start), and stops at the end of the table or after examining about `budget`
    /// entries. Segments in which nothing is due are skipped cheaply.
    pub fn sweep_expired(
        &mut self,
        now_ms: u64,
        budget: usize,
        cursor: u64,
        expired: impl FnMut(P),
    ) -> SweepProgress {
        self.sweep_expired_except(now_ms, budget, cursor, |_| false, expired)
    }

    /// Like [`Table::sweep_expired`], but leaves the expired entries for which `stays` returns
    /// `true`. They remain due.
    pub fn sweep_expired_except(
        &mut self,
        now_ms: u64,
        budget: usize,
        cursor: u64,
        mut stays: impl FnMut(&P) -> bool,
        mut expired: impl FnMut(P),
    ) -> SweepProgress {
        let mut sweep = SweepProgress::default();
        if self.min_expiry_ms > now_ms {
            return sweep;
        }
        let mut next = Some(cursor << 16);
        while let Some(hash) = next {
            if sweep.examined >= budget {
                sweep.cursor = hash >> 16;
                return sweep;
            }
            let Some(location) = self.locate(hash) else { return sweep };
            next = location.segment.end_hash(hash);
            if self.segment_info(location).min_expiry_ms() > now_ms {
                continue;
            }
            let mut earliest = SegmentInfo::NO_EXPIRY;
            let (examined, removed) = self.remove_in_segment(
                hash,
                location,
                |entry| {
                    let expiry = entry.expires_at_ms().unwrap_or(SegmentInfo::NO_EXPIRY);
                    let is_expired = expiry <= now_ms && !stays(entry);
                    if !is_expired {
                        earliest = earliest.min(expiry);
                    }
                    is_expired
                },
                &mut expired,
            );
            sweep.examined += examined;
            sweep.removed += removed;
            self.set_segment_min_expiry(location, earliest);
            self.shrink(hash);
        }
        self.refresh_min_expiry();
        sweep
    }

    /// Returns a random entry with an expiry time, for tables in which few entries have one.
    ///
    /// Chooses among the segments whose metadata indicates an expiry time, and then among the
    /// entries of that segment. Stale metadata is cleared on the way, so it costs only one visit.
    pub fn random_expiring(&mut self, rng: &mut impl Rng) -> Option<Ref<'_, P>> {
        // Random probes are unbiased, but only a search in hash order is certain to succeed.
        let mut found =
            (0..EXPIRING_PROBES).find_map(|_| self.random_expiring_in_segment(rng.next_u64(), rng));
        for start in [rng.next_u64(), 0] {
            let mut next = Some(start);
            while let Some(hash) = next.filter(|_| found.is_none()) {
                found = self.random_expiring_in_segment(hash, rng);
                next = self.segment(hash)?.end_hash(hash);
            }
        }
        // SAFETY: the pointer comes from an occupied slot of the borrowed table.
        found.map(|raw| unsafe { Ref::new(raw) })
    }

    /// Returns a random entry with an expiry time from the segment of `hash`.
    fn random_expiring_in_segment(&mut self, hash: u64, rng: &mut impl Rng) -> Option<NonNull<u8>> {
        let location = self.locate(hash)?;
        if self.segment_info(location).min_expiry_ms() == SegmentInfo::NO_EXPIRY {
            return None;
        }
        let segment = location.segment;
        let buckets = segment.shape().buckets();
        let (mut chosen, mut seen) = (None, 0u32);
        for index in 0..buckets {
            if index + 1 < buckets {
                Self::prefetch_entries(segment, index + 1);
            }
            // SAFETY: the index is in bounds of a live segment of the borrowed table.
            let bucket = unsafe { segment.bucket(index) };
            for raw in bucket.occupied().map(|slot| bucket.pointer(slot)) {
                // SAFETY: the pointer comes from an occupied slot of the borrowed table.
                let entry: Ref<'_, P> = unsafe { Ref::new(raw) };
                if entry.expires_at_ms().is_some() {
                    seen += 1;
                    if rng.random_range(0..seen) == 0 {
                        chosen = Some(raw);
                    }
                }
            }
        }
        if chosen.is_none() {
            self.set_segment_min_expiry(location, SegmentInfo::NO_EXPIRY);
        }
        chosen
    }

    /// Removes the entries for which `matches` returns `true` and passes them to `removed`.
    pub fn remove_matching(
        &mut self,
        mut matches: impl FnMut(&P) -> bool,
        mut removed: impl FnMut(P),
    ) {
        let mut next = Some(0);
        while let Some(hash) = next {
            let Some(location) = self.locate(hash) else { return };
            next = location.segment.end_hash(hash);
            if self.remove_in_segment(hash, location, &mut matches, &mut removed).1 > 0 {
                self.shrink(hash);
            }
        }
    }

    /// Keeps the entries for which `keep` returns `true` and drops the others.
    pub fn retain(&mut self, mut keep: impl FnMut(&P) -> bool) {
        self.remove_matching(|entry| !keep(entry), drop);
    }

    /// Removes the matching entries of one segment. Returns the numbers of examined and removed
    /// entries. The caller must shrink the segment.
    fn remove_in_segment(
        &mut self,
        hash: u64,
        location: SegmentRef,
        mut matches: impl FnMut(&P) -> bool,
        mut removed: impl FnMut(P),
    ) -> (usize, usize) {
        let segment = location.segment;
        let buckets = segment.shape().buckets();
        let (mut seen, mut taken) = (0, 0);
        Self::prefetch_entries(segment, 0);
        for index in 0..buckets {
            if index + 1 < buckets {
                Self::prefetch_entries(segment, index + 1);
            }
            // SAFETY: the index is in bounds of a live segment, and `&mut self` gives exclusive
            // access.
            let bucket = unsafe { segment.bucket_mut(index) };
            for slot in bucket.occupied() {
                seen += 1;
                // SAFETY: the pointer comes from an occupied slot, and is only used before the
                // entry is removed.
                let entry: Ref<'_, P> = unsafe { Ref::new(bucket.pointer(slot)) };
                if !matches(&entry) {
                    continue;
                }
                let raw = bucket.take(slot);
                taken += 1;
                self.len -= 1;
                if let Some((directory, first)) = location.parent {
                    let mut info = directory.info(first);
                    info.decrement();
                    directory.set_info(first, info);
                }
                // SAFETY: the slot owned the entry and was vacated. A stale overflow bit is
                // harmless.
                removed(unsafe { P::from_raw(raw) });
            }
        }
        debug_assert!(self.segment(hash) == Some(segment));
        (seen, taken)
    }

    fn prefetch_entries(segment: Segment, index: usize) {
        // SAFETY: callers pass a bucket of a live segment.
        let bucket = unsafe { segment.bucket(index) };
        bucket.occupied().for_each(|slot| P::prefetch(bucket.pointer(slot)));
    }

    fn set_segment_min_expiry(&mut self, location: SegmentRef, expiry: u64) {
        match location.parent {
            Some((directory, index)) => {
                directory.set_info(index, SegmentInfo::new(directory.info(index).count(), expiry));
            }
            None => self.min_expiry_ms = expiry,
        }
    }

    fn refresh_min_expiry(&mut self) {
        let expiries =
            self.segments().map(|(_, location)| self.segment_info(location).min_expiry_ms());
        self.min_expiry_ms = expiries.min().unwrap_or(SegmentInfo::NO_EXPIRY);
    }
}
