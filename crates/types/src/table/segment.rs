//! A segment: up to 64 buckets in one allocation. It is the unit in which a table grows and splits.
//!
//! The first buckets are *home* buckets, and the rest are *spares* for overflow. The hash bits
//! after the segment's directory prefix select the home by multiply-shift. Each home therefore
//! covers a contiguous range of hashes, and the homes are in hash order. An entry whose home is
//! full is stored in a spare, which the overflow byte of the home records.
//!
//! [`Segment`] is the packed word that a directory holds. It contains the 64-byte aligned address
//! of the buckets. The remaining bits hold everything that is needed to compute the address of a
//! bucket.
//!
//! ```text
//! bit 0..6 homes − 1 | 6..48 address | 48..53 local depth | 53..58 spares (coded) | 63 is 0
//! ```

#![expect(unsafe_code, reason = "owns the bucket arrays that directories hold as packed words")]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use tsubame_base::sys::defrag::Defrag;

use super::bucket::{Bucket, SLOTS};

/// A segment with this many buckets is split when it cannot fit an entry.
pub(super) const BUCKETS_MAX: usize = 64;
/// A segment that needs more spares is split if its hashes can be separated, because each spare is
/// another cache line to read.
pub(super) const SPARES_MAX: usize = BUCKETS_MAX / 8;
/// Maximum number of hash bits that directories use. The home of an entry then depends on at most
/// the top 47 bits of its hash.
pub(super) const DEPTH_MAX: u32 = 31;

const ADDRESS_MASK: u64 = ((1 << 48) - 1) & !63;
/// Bucket counts that a segment grows through. Each is a size class of the allocator.
const GROWTH_STEPS: [usize; 18] =
    [1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24, 28, 32, 48, BUCKETS_MAX];

/// The number of home and spare buckets in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Shape {
    homes: usize,
    spare_code: u32,
}

impl Shape {
    fn with_buckets(buckets: usize) -> Self {
        let spares = if buckets == 1 { 0 } else { (buckets / 8).max(1) };
        Self { homes: buckets - spares, spare_code: spares as u32 }
    }

    /// Returns the smallest shape that holds `entries` at no more than 75% load, or the largest
    /// shape.
    pub(super) fn for_entries(entries: usize) -> Self {
        let fits = |buckets: &usize| entries * 4 <= buckets * SLOTS * 3;
        Self::with_buckets(GROWTH_STEPS.into_iter().find(fits).unwrap_or(BUCKETS_MAX))
    }

    /// Returns the next larger shape, or `None` if the segment must be split.
    pub(super) fn grown(self) -> Option<Self> {
        // Compare homes, not buckets, because many collisions may have given this shape extra
        // spares.
        GROWTH_STEPS.into_iter().map(Self::with_buckets).find(|next| {
            next.homes > self.homes || next.homes == self.homes && next.spares() > self.spares()
        })
    }

    /// Returns a shape with twice as many spares, for entries that are concentrated in a few homes.
    pub(super) fn with_more_spares(self) -> Self {
        let spare_code = match self.spare_code {
            0 => 1,
            code @ 1..8 => (code * 2).min(8),
            code => code + 1,
        };
        assert!(spare_code < 32, "the number of spares is bounded by available memory");
        Self { spare_code, ..self }
    }

    pub(super) fn spares(self) -> usize {
        match self.spare_code {
            code @ 0..=8 => code as usize,
            code => 8 << (code - 8),
        }
    }

    pub(super) fn buckets(self) -> usize {
        self.homes + self.spares()
    }

    fn layout(self) -> Layout {
        Layout::array::<Bucket>(self.buckets())
            .expect("a segment is far smaller than the allocation limit")
    }
}

/// The position of an entry within a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) bucket: usize,
    pub(super) slot: usize,
}

/// Returns the local depth of a segment word, or the base of a directory word.
#[inline]
pub(super) fn depth_of(word: u64) -> u32 {
    (word >> 48) as u32 & 31
}

/// A packed pointer to a segment. Copying it does not copy the buckets, which the table owns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Segment(u64);

impl Segment {
    pub(super) fn allocate(shape: Shape, local_depth: u32) -> Self {
        debug_assert!(local_depth <= DEPTH_MAX);
        let layout = shape.layout();
        // SAFETY: no shape has zero buckets.
        let buckets = unsafe { alloc_zeroed(layout) };
        if buckets.is_null() {
            handle_alloc_error(layout);
        }
        let address = buckets.expose_provenance() as u64;
        assert!(
            address & !ADDRESS_MASK == 0,
            "bucket addresses must fit in 48 bits and be cache-line aligned"
        );
        Self(
            (shape.homes as u64 - 1)
                | address
                | u64::from(local_depth) << 48
                | u64::from(shape.spare_code) << 53,
        )
    }

    /// Frees the buckets. Their entries must have been moved out.
    ///
    /// # Safety
    /// The segment must be live, and no copy of this word may be used afterwards.
    pub(super) unsafe fn free(self) {
        // SAFETY: `allocate` used the same layout, and the caller guarantees that it is live.
        unsafe { dealloc(self.base().cast::<u8>(), self.shape().layout()) };
    }

    /// Moves the buckets if that reduces fragmentation, and returns the new segment.
    ///
    /// # Safety
    /// The segment must be live. After a move, no copy of this word may be used.
    pub(super) unsafe fn relocate(self, defrag: &mut Defrag) -> Option<Self> {
        let old = NonNull::new(self.base().cast())?;
        // SAFETY: `allocate` used the same layout, and the caller guarantees the rest.
        let address = unsafe { defrag.relocate(old, self.shape().layout()) }?.addr().get() as u64;
        assert!(address & !ADDRESS_MASK == 0, "bucket addresses must fit in 48 bits");
        Some(Self(self.0 & !ADDRESS_MASK | address))
    }

    pub(super) fn from_word(word: u64) -> Self {
        Self(word)
    }

    pub(super) fn word(self) -> u64 {
        self.0
    }

    #[inline]
    fn base(self) -> *mut Bucket {
        std::ptr::with_exposed_provenance_mut((self.0 & ADDRESS_MASK) as usize)
    }

    #[inline]
    pub(super) fn homes(self) -> usize {
        (self.0 & 63) as usize + 1
    }

    #[inline]
    pub(super) fn local_depth(self) -> u32 {
        depth_of(self.0)
    }

    #[inline]
    pub(super) fn shape(self) -> Shape {
        Shape { homes: self.homes(), spare_code: (self.0 >> 53) as u32 & 31 }
    }

    pub(super) fn allocated_bytes(self) -> usize {
        self.shape().layout().size()
    }

    /// Returns the home bucket of a hash: the 16 bits after the directory prefix, scaled to the
    /// number of homes.
    #[inline]
    pub(super) fn home_of(self, hash: u64) -> usize {
        let fraction = (hash << self.local_depth()) >> 48;
        ((fraction * self.homes() as u64) >> 16) as usize
    }

    /// Returns the first hash after bucket `home` of this segment, which must cover `hash`. The
    /// result is a multiple of 2^17, or `None` at the end of the hash space.
    pub(super) fn end_of_home(self, hash: u64, home: usize) -> Option<u64> {
        // The smallest 16-bit fraction that maps to the next home; 2^16 for the last one.
        let fraction = (((home as u64 + 1) << 16).div_ceil(self.homes() as u64)) as u128;
        let depth = self.local_depth();
        let start = if depth == 0 { 0 } else { hash >> (64 - depth) << (64 - depth) };
        u64::try_from(u128::from(start) + (fraction << (48 - depth))).ok()
    }

    /// Returns the first hash after this segment, which must cover `hash`. Returns `None` at the
    /// end of the hash space.
    pub(super) fn end_hash(self, hash: u64) -> Option<u64> {
        self.end_of_home(hash, self.homes() - 1)
    }

    /// Returns the address of a bucket without accessing it.
    #[inline]
    pub(super) fn bucket_address(self, index: usize) -> *const u8 {
        self.base().wrapping_add(index).cast_const().cast()
    }

    /// # Safety
    /// The segment must be live, `index` must be in bounds, and the bucket must not be written
    /// during `'a`.
    #[inline]
    pub(super) unsafe fn bucket<'a>(self, index: usize) -> &'a Bucket {
        debug_assert!(index < self.shape().buckets());
        // SAFETY: the caller guarantees that the index is in bounds and that there are no writers.
        unsafe { &*self.base().add(index) }
    }

    /// # Safety
    /// The segment must be live, `index` must be in bounds, and the caller must have exclusive
    /// access to the bucket during `'a`.
    #[inline]
    pub(super) unsafe fn bucket_mut<'a>(self, index: usize) -> &'a mut Bucket {
        debug_assert!(index < self.shape().buckets());
        // SAFETY: the caller guarantees that the index is in bounds and that access is exclusive.
        unsafe { &mut *self.base().add(index) }
    }

    /// Returns the bucket indexes of the spares that the overflow byte of a home indicates.
    pub(super) fn overflow_buckets(self, overflow: u8) -> impl Iterator<Item = usize> {
        let homes = self.homes();
        let spares = if overflow == 0 { 0 } else { self.shape().spares() };
        (0..spares).filter(move |&spare| overflow >> spare.min(7) & 1 != 0).map(move |s| homes + s)
    }

    /// Stores an entry in its home bucket or in a spare. Returns `false` if all of them are full.
    ///
    /// # Safety
    /// The segment must be live, and the caller must have exclusive access to it.
    pub(super) unsafe fn try_insert(self, hash: u64, tag: u8, pointer: NonNull<u8>) -> bool {
        let home_index = self.home_of(hash);
        // SAFETY: the home index is in bounds, and the caller has exclusive access.
        let home = unsafe { self.bucket_mut(home_index) };
        if let Some(slot) = home.vacant().first() {
            home.put(slot, tag, pointer);
            return true;
        }
        let (homes, spares) = (self.homes(), self.shape().spares());
        // Adjacent homes prefer the same spare, so that a home rarely needs more than one.
        let preferred = home_index * spares / homes;
        for spare in (preferred..spares).chain(0..preferred) {
            // SAFETY: the spare index is in bounds, and the bucket does not alias `home`.
            let bucket = unsafe { self.bucket_mut(homes + spare) };
            if let Some(slot) = bucket.vacant().first() {
                bucket.put(slot, tag, pointer);
                home.overflow |= 1 << spare.min(7);
                return true;
            }
        }
        false
    }
}
