//! The leaves of the tree. A leaf is 512 bytes and holds up to 62 sorted members.
//!
//! Instead of a score, a leaf stores a 16-bit *digest*, `(key - base) >> shift`, which locates the
//! score within the range of the leaf. A search compares the digests, which take two cache lines,
//! and only reads members whose digests are equal. Compared with storing full scores, this saves 6
//! bytes per member and reads less memory.
//!
//! # Invariants
//! - Members are sorted by score, then by bytes. `digests[i]` belongs to `members[i]`, so the
//!   digests are sorted too.
//! - `base` is a multiple of 2^`shift`. Widening the range therefore only shifts the digests,
//!   without reading the members.
#![expect(unsafe_code, reason = "unpacks the member pointers that it packed")]

use std::cmp::Ordering;

use super::super::table::prefetch_all;
use super::member::MemberRef;

pub(super) const CAPACITY: usize = 62;
const DIGEST_MAX: u64 = u16::MAX as u64;
/// The digest range that is used after recomputing. It is a quarter of the maximum, to leave
/// headroom for nearby scores.
const INITIAL_SPAN: u64 = DIGEST_MAX / 4;

/// A position in the sort order.
#[derive(Debug, Clone, Copy)]
pub(super) enum Bound<'a> {
    /// Before all entries with this order key.
    Key(u64),
    /// At this entry.
    Entry(u64, &'a [u8]),
    /// At this member, which must be in the tree. A leaf finds it by address, without reading other
    /// members.
    Member(MemberRef),
}

impl Bound<'_> {
    /// Compares an entry with the bound. `Less` means that the entry is before it. Reads the member
    /// only if necessary.
    #[inline]
    pub(super) fn compare_entry(self, key: impl FnOnce() -> u64, member: MemberRef) -> Ordering {
        match self {
            Bound::Key(bound) => key().cmp(&bound).then(Ordering::Greater),
            Bound::Entry(bound, bytes) => key().cmp(&bound).then_with(|| member.bytes().cmp(bytes)),
            Bound::Member(target) => {
                key().cmp(&target.key()).then_with(|| member.bytes().cmp(target.bytes()))
            }
        }
    }

    pub(super) fn key(self) -> u64 {
        match self {
            Bound::Key(key) | Bound::Entry(key, _) => key,
            Bound::Member(member) => member.key(),
        }
    }
}

#[repr(C)]
pub(super) struct Leaf {
    base: u64,
    shift: u8,
    len: u8,
    digests: [u16; CAPACITY],
    members: [[u8; 6]; CAPACITY],
}

impl Leaf {
    pub(super) fn new() -> Self {
        Self { base: 0, shift: 0, len: 0, digests: [0; CAPACITY], members: [[0; 6]; CAPACITY] }
    }

    pub(super) fn len(&self) -> usize {
        usize::from(self.len)
    }

    pub(super) fn member(&self, index: usize) -> MemberRef {
        assert!(index < self.len());
        // SAFETY: the first `len` slots were packed by this module.
        unsafe { MemberRef::unpack(self.members[index]) }
    }

    /// Replaces a member with one that has the same score and bytes.
    pub(super) fn replace_member(&mut self, index: usize, member: MemberRef) {
        self.members[index] = member.pack();
    }

    fn digest(&self, key: u64) -> Option<u16> {
        u16::try_from(key.checked_sub(self.base)? >> self.shift).ok()
    }

    /// Returns the number of entries before the bound.
    pub(super) fn rank(&self, bound: Bound<'_>) -> usize {
        prefetch_all(self);
        let digests = &self.digests[..self.len()];
        let Some(digest) = self.digest(bound.key()) else {
            return if bound.key() < self.base { 0 } else { self.len() };
        };
        let low = digests.partition_point(|other| *other < digest);
        if let Bound::Member(member) = bound {
            let mut rest = self.members[low..self.len()].iter();
            return low
                + rest
                    .position(|other| *other == member.pack())
                    .expect("the member is in the tree");
        }
        let equal = count_equal(&digests[low..], digest);
        let is_before = |it: MemberRef| bound.compare_entry(|| it.key(), it) == Ordering::Less;
        low + search_members(equal, |index| self.member(low + index), is_before)
    }

    /// Returns the number of entries that satisfy `is_before`, which must hold for a prefix of the
    /// entries.
    pub(super) fn rank_by(&self, is_before: impl FnMut(MemberRef) -> bool) -> usize {
        search_members(self.len(), |index| self.member(index), is_before)
    }

    /// Inserts at `index`, as returned by [`Leaf::rank`]. The leaf must not be full.
    pub(super) fn insert_at(&mut self, index: usize, key: u64, member: MemberRef) {
        let len = self.len();
        if self.digest(key).is_none() || len == 0 {
            self.widen(key);
        }
        self.digests.copy_within(index..len, index + 1);
        self.members.copy_within(index..len, index + 1);
        self.digests[index] = self.digest(key).expect("the digest range was widened for the key");
        self.members[index] = member.pack();
        self.len += 1;
    }

    /// Removes `count` entries, starting at `index`.
    pub(super) fn remove_at(&mut self, index: usize, count: usize) {
        let len = self.len();
        self.digests.copy_within(index + count..len, index);
        self.members.copy_within(index + count..len, index);
        self.len -= count as u8;
    }

    /// Moves the entries at and after `index` to a new leaf.
    pub(super) fn split_off(&mut self, index: usize) -> Box<Leaf> {
        let mut right = Box::new(Leaf::new());
        let moved = self.len() - index;
        right.members[..moved].copy_from_slice(&self.members[index..self.len()]);
        right.len = moved as u8;
        self.len = index as u8;
        if index == 0 {
            (right.base, right.shift, right.digests) = (self.base, self.shift, self.digests);
        } else if moved > 0 {
            self.recompute_digests();
            right.recompute_digests();
        }
        right
    }

    /// Appends the entries of the next leaf. They must fit.
    pub(super) fn append_leaf(&mut self, next: &Leaf) {
        let (len, next_len) = (self.len(), next.len());
        self.members[len..len + next_len].copy_from_slice(&next.members[..next_len]);
        self.len += next.len;
        self.recompute_digests();
    }

    /// Chooses `base` and `shift` for the current scores and recomputes all digests.
    fn recompute_digests(&mut self) {
        let len = self.len();
        if len == 0 {
            return;
        }
        (0..len).for_each(|index| self.member(index).prefetch());
        let (low, high) = (self.member(0).key(), self.member(len - 1).key());
        let shift = shift_for(high - low, INITIAL_SPAN);
        self.shift = shift;
        // Leave a third of the headroom below and the rest above, because scores rise more often
        // than they fall.
        self.base = align(low.saturating_sub(INITIAL_SPAN << shift), shift);
        for index in 0..len {
            let key = self.member(index).key();
            self.digests[index] = self.digest(key).expect("the digest range covers all keys");
        }
    }

    /// Adjusts `base` and `shift` so that `key` has a digest, with headroom on its side of the
    /// range.
    fn widen(&mut self, key: u64) {
        let len = self.len();
        if len == 0 {
            self.shift = 0;
            self.base = key.saturating_sub(DIGEST_MAX / 2);
            return;
        }
        let (old_base, old_shift) = (self.base, self.shift);
        let first = old_base + (u64::from(self.digests[0]) << old_shift);
        let last = old_base + (u64::from(self.digests[len - 1]) << old_shift);
        // The last key can be any value below that of the next digest.
        let (low, high) = (first.min(key), key.max(last | ((1 << old_shift) - 1)));
        let shift = shift_for(high - low, DIGEST_MAX / 2).max(old_shift);
        self.base = if key > low {
            align(low, shift)
        } else {
            let headroom = (DIGEST_MAX - 1).saturating_mul(1 << shift);
            align(high.saturating_sub(headroom), shift)
        };
        self.shift = shift;
        let base = self.base;
        for digest in &mut self.digests[..len] {
            let key = old_base + (u64::from(*digest) << old_shift);
            *digest = ((key - base) >> shift) as u16;
        }
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        for index in 0..self.len() {
            let member = self.member(index);
            assert_eq!(self.digest(member.key()), Some(self.digests[index]));
            if index > 0 {
                let previous = self.member(index - 1);
                let order = (previous.key(), previous.bytes()).cmp(&(member.key(), member.bytes()));
                assert_eq!(order, Ordering::Less);
            }
        }
        assert_eq!(self.base, align(self.base, self.shift));
    }
}

/// Returns the smallest shift that reduces `span` to at most `max`.
fn shift_for(span: u64, max: u64) -> u8 {
    let bits = u64::BITS - (span / (max + 1)).leading_zeros();
    // The estimate may be off by one.
    let start = bits.saturating_sub(1);
    (start..=64 - 14).find(|&shift| span >> shift <= max).unwrap_or(50) as u8
}

fn align(key: u64, shift: u8) -> u64 {
    key >> shift << shift
}

/// Returns the number of leading elements of a sorted slice that equal `value`.
#[inline]
pub(super) fn count_equal<T: Copy + Eq>(sorted: &[T], value: T) -> usize {
    match sorted.first() {
        Some(first) if *first == value => sorted.partition_point(|other| *other == value),
        _ => 0,
    }
}

/// Like [`partition_point`], for a predicate that reads the members. Each step prefetches eight of
/// them, so that a search of a leaf waits for two cache misses instead of six.
#[inline]
pub(super) fn search_members(
    mut len: usize,
    member: impl Fn(usize) -> MemberRef,
    mut is_before: impl FnMut(MemberRef) -> bool,
) -> usize {
    let mut low = 0;
    while len > 0 {
        let step = len.div_ceil(8);
        let (pivots, pivot) = (len / step, |index| member(low + (index + 1) * step - 1));
        (0..pivots).for_each(|index| pivot(index).prefetch());
        let skipped = step * partition_point(pivots, |index| is_before(pivot(index)));
        (low, len) = (low + skipped, (len - skipped).min(step - 1));
    }
    low
}

/// Returns the number of indexes that satisfy `is_before`, which must hold for a prefix of
/// `0..len`.
pub(super) fn partition_point(len: usize, mut is_before: impl FnMut(usize) -> bool) -> usize {
    let (mut low, mut high) = (0, len);
    while low < high {
        let middle = low.midpoint(high);
        if is_before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
