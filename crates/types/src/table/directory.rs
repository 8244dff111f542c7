//! The directory, which maps the top bits of a hash to a segment and keeps one word of metadata per
//! segment.
//!
//! ```text
//! | words × 2^depth | infos × 2^depth |
//! ```
//!
//! A segment of local depth *d* spans 2^(depth − d) consecutive words. Its [`SegmentInfo`] is at
//! the first index of that span.
//!
//! Where many entries are concentrated in a small range of hashes, a word points to a *nested*
//! directory instead. It is indexed by the hash bits after those that led to it, whose number is
//! its *base*. It spans the same words as a segment of that depth.

#![expect(unsafe_code, reason = "stores two arrays in one allocation, held as a packed word")]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ptr::{self, NonNull};

use tsubame_base::sys::defrag::Defrag;

use super::segment::{Segment, depth_of};

/// Set in words that point to a directory.
const DIRECTORY_BIT: u64 = 1 << 63;

/// The number of entries in a segment (saturating at 2^16 − 1) and a lower bound for their expiry
/// times.
#[derive(Clone, Copy)]
pub(super) struct SegmentInfo(u64);

impl SegmentInfo {
    pub(super) const NO_EXPIRY: u64 = (1 << 48) - 1;

    pub(super) fn new(count: usize, min_expiry_ms: u64) -> Self {
        Self(min_expiry_ms.min(Self::NO_EXPIRY) << 16 | count.min(0xffff) as u64)
    }

    pub(super) fn count(self) -> usize {
        (self.0 & 0xffff) as usize
    }

    pub(super) fn exact_count(self) -> Option<usize> {
        (self.count() < 0xffff).then_some(self.count())
    }

    pub(super) fn min_expiry_ms(self) -> u64 {
        self.0 >> 16
    }

    pub(super) fn lower_min_expiry(&mut self, expires_at_ms: u64) {
        *self = Self::new(self.count(), self.min_expiry_ms().min(expires_at_ms));
    }

    pub(super) fn increment(&mut self) {
        if self.count() < 0xffff {
            self.0 += 1;
        }
    }

    /// A saturated count is left unchanged. It becomes exact again when the segment is rebuilt.
    pub(super) fn decrement(&mut self) {
        if self.count() < 0xffff {
            debug_assert!(self.count() > 0);
            self.0 -= 1;
        }
    }
}

/// A packed pointer to a directory. The table owns the allocation.
///
/// ```text
/// bit 0..48 address | 48..53 base | 53..58 depth | 63 is 1
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Directory(u64);

impl Directory {
    pub(super) const fn bytes(depth: u32) -> usize {
        16 << depth
    }

    fn layout(depth: u32) -> Layout {
        Layout::from_size_align(Self::bytes(depth), align_of::<u64>())
            .expect("a directory is far smaller than the address space")
    }

    pub(super) fn allocate(base: u32, depth: u32) -> Self {
        let layout = Self::layout(depth);
        // SAFETY: the layout is not empty.
        let start = unsafe { alloc_zeroed(layout) };
        if start.is_null() {
            handle_alloc_error(layout);
        }
        Self::from_start(start, base, depth)
    }

    fn from_start(start: *mut u8, base: u32, depth: u32) -> Self {
        let address = start.expose_provenance() as u64;
        assert!(address >> 48 == 0, "directory addresses must fit in 48 bits");
        Self(DIRECTORY_BIT | u64::from(depth) << 53 | u64::from(base) << 48 | address)
    }

    /// # Safety
    /// The directory must be live, and neither it nor a copy of it may be used afterwards.
    pub(super) unsafe fn free(self) {
        // SAFETY: `allocate` used the same layout, and the caller guarantees that it is live.
        unsafe { dealloc(self.start().cast(), Self::layout(self.depth())) };
    }

    /// Moves the directory if that reduces fragmentation, and returns the new one.
    ///
    /// # Safety
    /// The directory must be live. After a move, no copy of it may be used.
    pub(super) unsafe fn relocate(self, defrag: &mut Defrag) -> Option<Self> {
        let old = NonNull::new(self.start().cast())?;
        // SAFETY: `allocate` used the same layout, and the caller guarantees the rest.
        let new = unsafe { defrag.relocate(old, Self::layout(self.depth())) }?;
        Some(Self::from_start(new.as_ptr(), self.base(), self.depth()))
    }

    pub(super) fn word(self) -> u64 {
        self.0
    }

    /// Returns the directory that `word` points to, or `None` if it is not a directory word.
    #[inline]
    pub(super) fn from_word(word: u64) -> Option<Self> {
        (word & DIRECTORY_BIT != 0).then_some(Self(word))
    }

    #[inline]
    fn start(self) -> *mut u64 {
        ptr::with_exposed_provenance_mut((self.0 & ((1 << 48) - 1)) as usize)
    }

    /// Returns the number of hash bits that index this directory.
    #[inline]
    pub(super) fn depth(self) -> u32 {
        (self.0 >> 53) as u32 & 31
    }

    /// Returns the number of hash bits that lead to this directory, which is 0 at the top level.
    pub(super) fn base(self) -> u32 {
        depth_of(self.0)
    }

    /// Returns the local depth of segments that span exactly one word.
    pub(super) fn end_depth(self) -> u32 {
        self.base() + self.depth()
    }

    #[inline]
    fn word_ptr(self, index: usize) -> *mut u64 {
        debug_assert!(index < 1 << self.depth());
        // SAFETY: callers index with `depth` bits of a hash, and the words come first.
        unsafe { self.start().add(index) }
    }

    #[inline]
    pub(super) fn get(self, index: usize) -> u64 {
        // SAFETY: the directory is live while its table is borrowed.
        unsafe { *self.word_ptr(index) }
    }

    pub(super) fn set(self, index: usize, word: u64) {
        // SAFETY: as in `get`, and setters are only called under `&mut Table`.
        unsafe { *self.word_ptr(index) = word };
    }

    /// Returns the word for a hash. `self` must be the top-level directory.
    #[inline]
    fn get_top_level(self, hash: u64) -> u64 {
        debug_assert!(self.base() == 0);
        self.get((hash >> (64 - self.depth())) as usize)
    }

    /// Returns the segment for a hash, following nested directories. `self` must be the top-level
    /// directory.
    #[inline]
    pub(super) fn segment(self, hash: u64) -> Segment {
        let mut word = self.get_top_level(hash);
        while let Some(nested) = Self::from_word(word) {
            word = nested.get(nested.index_of(hash));
        }
        Segment::from_word(word)
    }

    pub(super) fn index_of(self, hash: u64) -> usize {
        (hash << self.base() >> (64 - self.depth())) as usize
    }

    /// Returns the number of words that a segment or directory of this depth spans.
    pub(super) fn span(self, depth: u32) -> usize {
        1 << (self.end_depth() - depth)
    }

    /// Returns the word of each segment and nested directory once.
    pub(super) fn words(self) -> impl Iterator<Item = u64> {
        let mut next = 0;
        std::iter::from_fn(move || {
            (next < 1 << self.depth()).then(|| {
                let word = self.get(next);
                next += self.span(depth_of(word));
                word
            })
        })
    }

    /// Returns the largest depth among the segments and directories that this directory points to.
    pub(super) fn max_depth(self) -> u32 {
        self.words().map(depth_of).max().unwrap_or(0)
    }

    fn info_ptr(self, index: usize) -> *mut SegmentInfo {
        // SAFETY: the infos follow the 2^depth words, and `index` is below that number.
        unsafe { self.start().cast::<SegmentInfo>().add((1 << self.depth()) + index) }
    }

    pub(super) fn info(self, first: usize) -> SegmentInfo {
        // SAFETY: the directory is live while its table is borrowed.
        unsafe { *self.info_ptr(first) }
    }

    pub(super) fn set_info(self, first: usize, info: SegmentInfo) {
        // SAFETY: as in `info`, and setters are only called under `&mut Table`.
        unsafe { *self.info_ptr(first) = info };
    }

    pub(super) fn allocated_bytes(self) -> usize {
        Self::bytes(self.depth())
    }
}
