//! A hash table that uses extendible hashing over 64-byte buckets and is ordered by hash.
//!
//! One implementation serves the keyspace, large hashes, large sets and the member maps of sorted
//! sets. It stores owned heap allocations ([`Pointer`]) in 48 bits each, and treats them as opaque
//! except for their keys. Callers pass in hashes ([`hash_bytes`]), so that a prefetch and the
//! following operation can share one computation.
//!
//! A *directory*, indexed by the top bits of the hash, points to *segments*. A segment is one
//! allocation of 1 to 56 home buckets and a few spare buckets for overflow. A lookup reads one
//! directory word, one bucket and one entry. A segment that cannot fit an entry grows by up to 16
//! buckets, and splits in two at 64 buckets. Growth therefore moves at most about 550 entries at a
//! time, and there is never a second table. Segments shrink and merge as entries are removed.
//! Removal leaves no tombstone.
//!
//! These costs do not depend on the insertion order, which is often not random. Copying a table or
//! reinserting the output of a scan proceeds in hash order, so the entries cover only part of the
//! hash space until the end. Segments therefore split as soon as their spares fill up, and the
//! directory is deep only where there are entries (`resize.rs`).
//!
//! Each bucket covers a contiguous range of hashes, and growth, splits and merges preserve that
//! order. A scan cursor therefore means "all smaller hashes have been visited".
//!
//! The table uses 9 to 10.5 bytes per entry at any size, and its worst-case latency does not depend
//! on the size. A table of pointers that doubles needs 8 to 16 bytes, and both tables while it
//! rehashes. Open addressing was rejected because it needs tombstones and full rehashes, so neither
//! memory use nor latency would stay constant.
//!
//! # Invariants
//! - An entry is in the home bucket of its hash, or in a spare that the overflow byte of that home
//!   indicates.
//! - An empty table owns no segment, except after [`Table::reserve`].
//! - No entry expires before the bound in the `SegmentInfo` of its segment, or before
//!   `min_expiry_ms` of the table.

#![expect(unsafe_code, reason = "owns allocations through packed words; see the invariants above")]

mod bucket;
mod defrag;
mod directory;
mod guard;
mod hash;
mod resize;
mod scan;
mod segment;
mod sweep;
#[cfg(test)]
mod tests;

use std::fmt;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use self::bucket::tag_of;
pub use self::bucket::{prefetch_all, prefetch_line};
pub use self::defrag::DefragCursor;
use self::directory::{Directory, SegmentInfo};
pub use self::guard::{Ref, RefMut};
pub use self::hash::{hash_bytes, set_hash_seed};
use self::resize::{HashedEntry, NESTED_BYTES};
pub use self::scan::{Iter, PAGE_CURSOR_BITS, cursor_for_hash};
use self::segment::{Segment, Shape, Slot, depth_of};
pub use self::sweep::SweepProgress;

/// An owned heap allocation that a table can store in 48 bits.
///
/// # Safety
/// `into_raw` and `from_raw` must be inverses and must transfer ownership. The bytes that `key`
/// returns must be in the allocation, not in the handle, and the allocation must not be modified
/// through `&self`. The key then stays valid while the table holds the entry and it is not borrowed
/// mutably.
pub unsafe trait Pointer: Sized {
    /// Consumes the handle and returns its address, whose upper 16 bits must be zero.
    fn into_raw(self) -> NonNull<u8>;

    /// # Safety
    /// `raw` must come from `into_raw`, and no other handle to that allocation may be used at the
    /// same time.
    unsafe fn from_raw(raw: NonNull<u8>) -> Self;

    /// Returns the key. It must not change while the entry is in a table.
    fn key(&self) -> &[u8];

    /// Returns the hash under which the entry was inserted.
    #[inline]
    fn hash(&self) -> u64 {
        hash_bytes(self.key())
    }

    /// Returns the expiry time in Unix milliseconds, if any.
    #[inline]
    fn expires_at_ms(&self) -> Option<u64> {
        None
    }

    /// Prefetches the memory that `key` reads.
    #[inline]
    fn prefetch(raw: NonNull<u8>) {
        prefetch_line(raw.as_ptr());
    }
}

/// A set of entries, indexed by key. See the module documentation.
pub struct Table<P: Pointer> {
    /// 0 if nothing is allocated, otherwise the packed word of the only segment or of the
    /// directory.
    root: u64,
    len: usize,
    /// A lower bound for all expiry times in the table.
    min_expiry_ms: u64,
    /// Number of directory words whose target is not shared with another word. The directory is
    /// halved when this reaches zero.
    deepest_count: u32,
    /// Number of nested directories.
    nested_count: u32,
    /// The table owns its entries.
    entries: PhantomData<P>,
}

// SAFETY: a table owns its entries, buckets and directories, and none of them is tied to a thread.
unsafe impl<P: Pointer + Send> Send for Table<P> {}
// SAFETY: `&Table` only allows reads, and exposes at most `&P`.
unsafe impl<P: Pointer + Sync> Sync for Table<P> {}

/// A segment and its position in a directory.
#[derive(Clone, Copy)]
struct SegmentRef {
    segment: Segment,
    /// The directory that points to the segment, and the index of its first word there. `None` if
    /// the segment is the root.
    parent: Option<(Directory, usize)>,
}

impl<P: Pointer> Default for Table<P> {
    fn default() -> Self {
        Self::new()
    }
}

impl<P: Pointer + Clone> Clone for Table<P> {
    fn clone(&self) -> Self {
        let mut copy = Self::new();
        copy.reserve(self.len());
        self.iter().for_each(|entry| copy.insert_unique(entry.hash(), entry.clone()));
        copy
    }
}

impl<P: Pointer + fmt::Debug> fmt::Debug for Table<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(|entry| format!("{:?}", *entry))).finish()
    }
}

impl<P: Pointer> Drop for Table<P> {
    fn drop(&mut self) {
        self.clear();
    }
}

impl<P: Pointer> Table<P> {
    /// Creates an empty table without allocating.
    pub const fn new() -> Self {
        Self {
            root: 0,
            len: 0,
            min_expiry_ms: SegmentInfo::NO_EXPIRY,
            deepest_count: 0,
            nested_count: 0,
            entries: PhantomData,
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the entry with this key.
    #[inline]
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<Ref<'_, P>> {
        let (segment, slot) = self.find_slot(hash, key)?;
        // SAFETY: `find_slot` returns a live segment and an occupied slot in it.
        let raw = unsafe { segment.bucket(slot.bucket) }.pointer(slot.slot);
        // SAFETY: the table owns the entry and stays borrowed for the lifetime of the guard.
        Some(unsafe { Ref::new(raw) })
    }

    #[inline]
    pub fn contains(&self, hash: u64, key: &[u8]) -> bool {
        self.find_slot(hash, key).is_some()
    }

    /// Returns the entry with this key for modification. The key must not change. If the entry is
    /// reallocated, the guard stores its new address. A new expiry time must be reported to
    /// [`Self::record_expiry`].
    #[inline]
    pub fn find_mut(&mut self, hash: u64, key: &[u8]) -> Option<RefMut<'_, P>> {
        let (segment, slot) = self.find_slot(hash, key)?;
        Some(RefMut::new(self, hash, segment, slot))
    }

    /// Inserts an entry whose key is not in the table. `hash` must equal `entry.hash()`.
    pub fn insert_unique(&mut self, hash: u64, entry: P) {
        debug_assert!(hash == entry.hash(), "the hash must match the entry");
        debug_assert!(!self.contains(hash, entry.key()), "the key must not be in the table");
        let expiry = entry.expires_at_ms();
        let raw = entry.into_raw();
        self.len += 1;
        match self.locate(hash) {
            None => {
                let segment = Segment::allocate(Shape::for_entries(1), 0);
                // SAFETY: the segment was just allocated, is not shared, and has a vacant home
                // bucket.
                unsafe { segment.try_insert(hash, tag_of(hash), raw) };
                self.root = segment.word();
            }
            Some(SegmentRef { segment, parent })
                // SAFETY: the segment is live, and `&mut self` gives exclusive access.
                if unsafe { segment.try_insert(hash, tag_of(hash), raw) } =>
            {
                if let Some((directory, index)) = parent {
                    let mut info = directory.info(index);
                    info.increment();
                    directory.set_info(index, info);
                }
            }
            Some(location) => self.grow(location, HashedEntry { hash, raw }),
        }
        if let Some(expires_at_ms) = expiry {
            self.record_expiry(hash, expires_at_ms);
        }
    }

    /// Inserts an entry and returns the one that it replaces, if any.
    pub fn replace(&mut self, hash: u64, entry: P) -> Option<P> {
        let Some((segment, slot)) = self.find_slot(hash, entry.key()) else {
            self.insert_unique(hash, entry);
            return None;
        };
        if let Some(expires_at_ms) = entry.expires_at_ms() {
            self.record_expiry(hash, expires_at_ms);
        }
        // SAFETY: `find_slot` returned an occupied slot of a live segment, and `&mut self` gives
        // exclusive access.
        let bucket = unsafe { segment.bucket_mut(slot.bucket) };
        let old = bucket.pointer(slot.slot);
        bucket.set_pointer(slot.slot, entry.into_raw());
        // SAFETY: the slot owned the old entry and no longer points to it.
        Some(unsafe { P::from_raw(old) })
    }

    /// Removes and returns the entry with this key.
    pub fn remove(&mut self, hash: u64, key: &[u8]) -> Option<P> {
        let (segment, slot) = self.find_slot(hash, key)?;
        Some(self.remove_at(hash, segment, slot))
    }

    /// Drops all entries and frees the memory.
    pub fn clear(&mut self) {
        let mut next = (self.len > 0).then_some(0);
        while let Some(hash) = next {
            let location = self.locate(hash).expect("a non-empty table has segments");
            next = location.segment.end_hash(hash);
            for index in 0..location.segment.shape().buckets() {
                // SAFETY: the segment is live until it is freed below, the index is in bounds, and
                // `&mut self` gives exclusive access.
                let bucket = unsafe { location.segment.bucket_mut(index) };
                for slot in bucket.occupied() {
                    // SAFETY: the slot owned the entry, and is vacated before the entry is dropped.
                    drop(unsafe { P::from_raw(bucket.take(slot)) });
                }
            }
        }
        self.free_segments();
    }

    /// Returns the size of the directories and buckets in bytes, excluding the entries.
    pub fn allocated_bytes(&self) -> usize {
        let segments = self.segments().map(|(_, location)| location.segment);
        Directory::from_word(self.root).map_or(0, Directory::allocated_bytes)
            + self.nested_count as usize * NESTED_BYTES
            + segments.map(Segment::allocated_bytes).sum::<usize>()
    }

    /// Like [`Table::allocated_bytes`], but samples the segments of a large table.
    pub fn estimated_bytes(&self) -> usize {
        const SAMPLE_BITS: u32 = 5;
        let directory = Directory::from_word(self.root).filter(|it| it.depth() > SAMPLE_BITS);
        let Some(directory) = directory.filter(|_| self.nested_count == 0) else {
            return self.allocated_bytes();
        };
        // A segment of local depth `d` covers 2^-d of the hashes.
        let extrapolate = |index: u64| {
            let segment = directory.segment(index << (64 - SAMPLE_BITS));
            (segment.allocated_bytes() as u64) << depth_of(segment.word())
        };
        let sum: u64 = (0..1 << SAMPLE_BITS).map(extrapolate).sum();
        directory.allocated_bytes() + (sum >> SAMPLE_BITS) as usize
    }

    /// First stage of a batched lookup: prefetches the home bucket of `hash`.
    #[inline]
    pub fn prefetch_bucket(&self, hash: u64) {
        if let Some(segment) = self.segment(hash) {
            prefetch_line(segment.bucket_address(segment.home_of(hash)));
        }
    }

    /// Second stage: reads the bucket and prefetches the entries whose tag matches.
    #[inline]
    pub fn prefetch_entry(&self, hash: u64) {
        let Some(segment) = self.segment(hash) else { return };
        // SAFETY: this is a home bucket of a live segment, and `&self` excludes writers.
        let bucket = unsafe { segment.bucket(segment.home_of(hash)) };
        let candidates = bucket.matches(tag_of(hash));
        for slot in candidates {
            P::prefetch(bucket.pointer(slot));
        }
        if bucket.overflow != 0 && candidates.first().is_none() {
            for spare in segment.overflow_buckets(bucket.overflow) {
                prefetch_line(segment.bucket_address(spare));
            }
        }
    }

    /// Runs one of the two prefetch stages for `key`, if given. Returns `true` if another stage
    /// follows.
    #[inline]
    pub fn prefetch_stage(&self, stage: u32, key: Option<&[u8]>) -> bool {
        match key {
            Some(key) if stage == 0 => self.prefetch_bucket(hash_bytes(key)),
            Some(key) => self.prefetch_entry(hash_bytes(key)),
            None => {}
        }
        key.is_some() && stage == 0
    }

    /// Returns the first entry in the home bucket whose tag matches `hash`, which is usually the
    /// wanted one. Used to prefetch the data of an entry without comparing keys.
    #[inline]
    pub fn find_likely(&self, hash: u64) -> Option<Ref<'_, P>> {
        let segment = self.segment(hash)?;
        // SAFETY: this is a home bucket of a live segment, and `&self` excludes writers.
        let bucket = unsafe { segment.bucket(segment.home_of(hash)) };
        let slot = bucket.matches(tag_of(hash)).first()?;
        // SAFETY: the table owns the entry and stays borrowed for the lifetime of the guard.
        Some(unsafe { Ref::new(bucket.pointer(slot)) })
    }

    #[inline]
    fn segment(&self, hash: u64) -> Option<Segment> {
        let root = self.root;
        match Directory::from_word(root) {
            None if root == 0 => None,
            None => Some(Segment::from_word(root)),
            Some(directory) => Some(directory.segment(hash)),
        }
    }

    fn locate(&self, hash: u64) -> Option<SegmentRef> {
        let (mut word, mut parent) = (self.root, None);
        while let Some(directory) = Directory::from_word(word) {
            let index = directory.index_of(hash);
            word = directory.get(index);
            parent = Some((directory, index & !(directory.span(depth_of(word)) - 1)));
        }
        (word != 0).then(|| SegmentRef { segment: Segment::from_word(word), parent })
    }

    fn segment_info(&self, location: SegmentRef) -> SegmentInfo {
        match location.parent {
            Some((directory, index)) => directory.info(index),
            None => SegmentInfo::new(self.len, self.min_expiry_ms),
        }
    }

    /// Returns an entry with this hash. If several entries have the same hash, any of them may be
    /// returned.
    pub fn find_by_hash(&self, hash: u64) -> Option<Ref<'_, P>> {
        // SAFETY: the closure is only called with pointers from occupied slots.
        let (segment, slot) =
            self.find_slot_by(hash, |raw| unsafe { Self::hash_of(raw) } == hash)?;
        // SAFETY: the segment is live and the slot is occupied.
        let raw = unsafe { segment.bucket(slot.bucket) }.pointer(slot.slot);
        // SAFETY: the table owns the entry and stays borrowed for the lifetime of the guard.
        Some(unsafe { Ref::new(raw) })
    }

    #[inline]
    fn find_slot(&self, hash: u64, key: &[u8]) -> Option<(Segment, Slot)> {
        // SAFETY: the closure is only called with pointers from occupied slots.
        self.find_slot_by(hash, |raw| unsafe { Self::has_key(raw, key) })
    }

    /// Returns the first slot that has the tag of `hash` and satisfies `is_match`.
    #[inline]
    fn find_slot_by(
        &self,
        hash: u64,
        is_match: impl Fn(NonNull<u8>) -> bool,
    ) -> Option<(Segment, Slot)> {
        let segment = self.segment(hash)?;
        let tag = tag_of(hash);
        let home_index = segment.home_of(hash);
        // SAFETY: this is a home bucket of a live segment, and `&self` excludes writers.
        let home = unsafe { segment.bucket(home_index) };
        for slot in home.matches(tag) {
            if is_match(home.pointer(slot)) {
                return Some((segment, Slot { bucket: home_index, slot }));
            }
        }
        if home.overflow == 0 {
            return None;
        }
        Self::find_in_spares(segment, home.overflow, tag, is_match).map(|slot| (segment, slot))
    }

    #[cold]
    fn find_in_spares(
        segment: Segment,
        overflow: u8,
        tag: u8,
        is_match: impl Fn(NonNull<u8>) -> bool,
    ) -> Option<Slot> {
        for index in segment.overflow_buckets(overflow) {
            // SAFETY: this is a spare of a live segment, and callers hold at least a shared borrow
            // of the table.
            let bucket = unsafe { segment.bucket(index) };
            for slot in bucket.matches(tag) {
                if is_match(bucket.pointer(slot)) {
                    return Some(Slot { bucket: index, slot });
                }
            }
        }
        None
    }

    /// # Safety
    /// `raw` must be stored in a slot of the table.
    #[inline]
    unsafe fn has_key(raw: NonNull<u8>, key: &[u8]) -> bool {
        // SAFETY: guaranteed by the caller. The guard is dropped before the entry can be freed.
        unsafe { Ref::<P>::new(raw) }.key() == key
    }

    /// Returns the hash of an entry in the table.
    ///
    /// # Safety
    /// `raw` must be stored in a slot of the table.
    unsafe fn hash_of(raw: NonNull<u8>) -> u64 {
        // SAFETY: guaranteed by the caller. The handle is not dropped, so the slot keeps ownership.
        ManuallyDrop::new(unsafe { P::from_raw(raw) }).hash()
    }

    fn remove_at(&mut self, hash: u64, segment: Segment, slot: Slot) -> P {
        // SAFETY: callers found the slot in this live segment, and `&mut self` gives exclusive
        // access.
        let bucket = unsafe { segment.bucket_mut(slot.bucket) };
        let raw = bucket.take(slot.slot);
        if slot.bucket >= segment.homes() {
            self.update_overflow_bit(hash, segment, slot.bucket);
        }
        self.len -= 1;
        if let Some(location) = self.locate(hash)
            && let Some((directory, index)) = location.parent
        {
            let mut info = directory.info(index);
            info.decrement();
            directory.set_info(index, info);
        }
        self.shrink(hash);
        // SAFETY: the slot owned the entry and was vacated.
        unsafe { P::from_raw(raw) }
    }

    /// Clears the home's overflow bit if no other entry of that home is in the spare.
    fn update_overflow_bit(&mut self, hash: u64, segment: Segment, spare_bucket: usize) {
        let spare = spare_bucket - segment.homes();
        if spare >= 7 && segment.shape().spares() > 8 {
            return; // Bit 7 covers several spares here. A stale bit only costs a read.
        }
        let home = segment.home_of(hash);
        // SAFETY: this is a spare of a live segment, and `&mut self` gives exclusive access.
        let bucket = unsafe { segment.bucket(spare_bucket) };
        bucket.occupied().for_each(|slot| P::prefetch(bucket.pointer(slot)));
        let needed = bucket.occupied().any(|slot| {
            // SAFETY: the pointer comes from an occupied slot.
            segment.home_of(unsafe { Self::hash_of(bucket.pointer(slot)) }) == home
        });
        if !needed {
            // SAFETY: this is a home bucket of a live segment, and `&mut self` gives exclusive
            // access.
            unsafe { segment.bucket_mut(home) }.overflow &= !(1 << spare);
        }
    }

    /// Returns the segments in hash order, each with the first hash that it covers.
    fn segments(&self) -> impl Iterator<Item = (u64, SegmentRef)> + '_ {
        let mut next = Some(0);
        std::iter::from_fn(move || {
            let hash = next?;
            let location = self.locate(hash)?;
            next = location.segment.end_hash(hash);
            Some((hash, location))
        })
    }
}
