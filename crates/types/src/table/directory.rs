//! The directory, which maps the top bits of a hash to a segment and keeps one word of metadata per
//! segment.
//!
//! ```text
//! | next_retired: ptr | depth | words × 2^depth | infos × 2^depth |
//! ```
//!
//! A segment of local depth *d* spans 2^(depth − d) consecutive words. Its [`SegmentInfo`] is at
//! the first index of that span. The words are atomics, so that another thread can compute a bucket
//! address while the owner modifies them. For the same reason, a replaced directory is kept on a
//! retired list for a while.
//!
//! Where many entries are concentrated in a small range of hashes, a word points to a *nested*
//! directory instead. It is indexed by the hash bits after those that led to it, whose number is
//! its *base*. It spans the same words as a segment of that depth.

#![expect(
    unsafe_code,
    reason = "stores a header and two arrays in one allocation, held as a packed word"
)]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicU64, Ordering};

use tsubame_base::sys::defrag::Defrag;

use super::segment::{Segment, depth_of};

/// Set in words that point to a directory.
const DIRECTORY_BIT: u64 = 1 << 63;

#[repr(C)]
struct Header {
    next_retired: *mut Header,
    depth: u32,
}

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
        size_of::<Header>() + (16 << depth)
    }

    fn layout(depth: u32) -> Layout {
        Layout::from_size_align(Self::bytes(depth), align_of::<Header>())
            .expect("a directory is far smaller than the address space")
    }

    pub(super) fn allocate(base: u32, depth: u32) -> Self {
        let layout = Self::layout(depth);
        // SAFETY: the layout is not empty, because it includes the header.
        let header = unsafe { alloc_zeroed(layout) }.cast::<Header>();
        if header.is_null() {
            handle_alloc_error(layout);
        }
        // SAFETY: the memory was just allocated, and is large enough and aligned for a header.
        unsafe { header.write(Header { next_retired: ptr::null_mut(), depth }) };
        Self::from_header(header, base, depth)
    }

    fn from_header(header: *mut Header, base: u32, depth: u32) -> Self {
        let address = header.expose_provenance() as u64;
        assert!(address >> 48 == 0, "directory addresses must fit in 48 bits");
        Self(DIRECTORY_BIT | u64::from(depth) << 53 | u64::from(base) << 48 | address)
    }

    /// # Safety
    /// The directory must be live, and no thread may use it or a copy of it afterwards.
    pub(super) unsafe fn free(self) {
        // SAFETY: `allocate` used the same layout, and the caller guarantees that it is live.
        unsafe { dealloc(self.header().cast(), Self::layout(self.depth())) };
    }

    /// Moves the directory if that reduces fragmentation, and returns the new one.
    ///
    /// # Safety
    /// The directory must be live and not retired. After a move, no thread may use a copy of it.
    pub(super) unsafe fn relocate(self, defrag: &mut Defrag) -> Option<Self> {
        let old = NonNull::new(self.header().cast())?;
        // SAFETY: `allocate` used the same layout, and the caller guarantees the rest.
        let new = unsafe { defrag.relocate(old, Self::layout(self.depth())) }?;
        Some(Self::from_header(new.cast().as_ptr(), self.base(), self.depth()))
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
    fn header(self) -> *mut Header {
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
    fn slot(&self, index: usize) -> &AtomicU64 {
        // SAFETY: callers index with `depth` bits of a hash, and the words follow the header.
        unsafe { &*self.header().add(1).cast::<AtomicU64>().add(index) }
    }

    #[inline]
    pub(super) fn get(self, index: usize) -> u64 {
        self.slot(index).load(Ordering::Relaxed)
    }

    pub(super) fn set(self, index: usize, word: u64) {
        self.slot(index).store(word, Ordering::Relaxed);
    }

    /// Returns the word for a hash. `self` must be the top-level directory.
    #[inline]
    pub(super) fn get_top_level(self, hash: u64) -> u64 {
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
        unsafe { self.header().add(1).cast::<SegmentInfo>().add((1 << self.depth()) + index) }
    }

    pub(super) fn info(self, first: usize) -> SegmentInfo {
        // SAFETY: the index is in bounds. Only the owner of the table accesses infos, through
        // `&self` or `&mut self`.
        unsafe { *self.info_ptr(first) }
    }

    pub(super) fn set_info(self, first: usize, info: SegmentInfo) {
        // SAFETY: as in `info`, and setters are only called under `&mut Table`.
        unsafe { *self.info_ptr(first) = info };
    }

    /// Pushes `self` onto the retired list and returns the new head.
    pub(super) fn retire(self, retired: *mut ()) -> *mut () {
        // SAFETY: the directory is live, and only the owner accesses `next_retired`.
        unsafe { (*self.header()).next_retired = retired.cast() };
        self.header().cast()
    }

    /// Removes a top-level directory of this depth from the retired list, for reuse.
    pub(super) fn reuse(retired: &mut *mut (), depth: u32) -> Option<Self> {
        let mut link: *mut *mut Header = ptr::from_mut(retired).cast();
        loop {
            // SAFETY: `link` points to the head of the list or to `next_retired` of a live node.
            let header = unsafe { *link };
            if header.is_null() {
                return None;
            }
            // SAFETY: all nodes of the list are live.
            let node = unsafe { &mut *header };
            if node.depth == depth {
                // SAFETY: as above. This unlinks the node.
                unsafe { *link = node.next_retired };
                return Some(Self::from_header(header, 0, depth));
            }
            link = &raw mut node.next_retired;
        }
    }

    /// # Safety
    /// No thread may be using any directory in the list.
    pub(super) unsafe fn free_list(retired: &mut *mut ()) {
        let list = Self::list(std::mem::replace(retired, ptr::null_mut()));
        // SAFETY: the caller guarantees that they are unused. The iterator advances past a node
        // before it is freed.
        list.for_each(|node| unsafe { node.free() });
    }

    /// Returns the directories in a retired list. They must all be live.
    pub(super) fn list(retired: *mut ()) -> impl Iterator<Item = Self> {
        let mut next = retired.cast::<Header>();
        std::iter::from_fn(move || {
            let header = next;
            // SAFETY: the pointer is either null, at the end of the list, or a live node.
            let Header { next_retired, depth } = *unsafe { header.as_ref() }?;
            next = next_retired;
            Some(Self::from_header(header, 0, depth))
        })
    }

    pub(super) fn allocated_bytes(self) -> usize {
        Self::bytes(self.depth())
    }
}
