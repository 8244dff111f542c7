//! An owned byte buffer whose handle is a single 8-byte word.
//!
//! A packed value (listpack, intset) starts with a header that holds its length, and the capacity
//! is derived from the length by [`size_class`]. The handle is therefore only a pointer, and an
//! object can embed these types in one word.
//!
//! A buffer may have a *gap* before its first byte. The length of the gap is stored in the upper 16
//! bits of the pointer. The gap lets a queue grow and shrink at its head without moving the other
//! bytes:
//!
//! ```text
//! allocation: │ gap │ header … total bytes │ slack up to the size class │
//! ```
//!
//! This module does not interpret the bytes, except through [`Format::total_len`].
//!
//! # Invariants
//! - The first `Format::HEADER` bytes are always present, and `Format::total_len` of them is the
//!   number of initialized bytes. They change only through [`Thin::resize`], `grow_front` and
//!   `shrink_front`.
//! - The allocation is `size_class(gap + total)` bytes long and aligned to 8. The gap is also
//!   initialized.
#![expect(unsafe_code, reason = "owns a raw allocation that stores its own length")]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};
use std::slice;

use tsubame_base::sys::defrag::Defrag;
use tsubame_base::sys::size_class;

/// Describes how a packed format stores its length.
pub(crate) trait Format {
    /// Number of leading bytes that [`Format::total_len`] reads.
    const HEADER: usize;

    /// Returns the total length in bytes, including the header, that is encoded in `header`
    /// (`HEADER` bytes). This must be a pure function, because the result is used to free the
    /// buffer.
    fn total_len(header: &[u8]) -> usize;
}

/// Allocations up to this size never grow in place. `realloc` would also allocate and copy, but it
/// first looks up the old allocation, which takes three times as many instructions.
const SMALL_MAX: usize = 8192;

/// A byte buffer in format `F`. See the module documentation.
pub(crate) struct Thin<F: Format> {
    /// The address of the first byte, with the length of the gap in bits 48 to 63.
    word: NonNull<u8>,
    format: PhantomData<F>,
}

// SAFETY: `Thin` owns its bytes exclusively, like a `Vec<u8>`; the pointer is never shared.
unsafe impl<F: Format> Send for Thin<F> {}
// SAFETY: a shared `Thin` only exposes `&[u8]`.
unsafe impl<F: Format> Sync for Thin<F> {}

const GAP_SHIFT: u32 = 48;
const ADDRESS_MASK: usize = (1 << GAP_SHIFT) - 1;
const GAP_MAX: usize = u16::MAX as usize;

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(size_class(bytes), 8)
        .expect("a packed value is far smaller than isize::MAX")
}

impl<F: Format> Thin<F> {
    /// Copies `bytes`. Panics if the length in their header is not their actual length.
    pub(crate) fn new(bytes: &[u8]) -> Self {
        assert!(
            bytes.len() >= F::HEADER && F::total_len(bytes) == bytes.len(),
            "header does not match the length"
        );
        let layout = layout(bytes.len());
        // SAFETY: a size class is never zero.
        let raw = unsafe { alloc(layout) };
        let Some(start) = NonNull::new(raw) else { handle_alloc_error(layout) };
        // SAFETY: `start` is newly allocated, and its size class is at least the copied length.
        unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), start.as_ptr(), bytes.len()) };
        Self::from_base(start, 0)
    }

    /// Creates a buffer whose allocation starts at `base` and whose bytes start `gap` bytes later.
    fn from_base(base: NonNull<u8>, gap: usize) -> Self {
        assert!(base.addr().get() & !ADDRESS_MASK == 0, "heap addresses must fit in 48 bits");
        debug_assert!(gap <= GAP_MAX);
        let word = base.as_ptr().map_addr(|base| (base + gap) | gap << GAP_SHIFT);
        Self { word: NonNull::new(word).expect("the address is not null"), format: PhantomData }
    }

    #[inline]
    fn start(&self) -> *mut u8 {
        self.word.as_ptr().map_addr(|word| word & ADDRESS_MASK)
    }

    #[inline]
    fn gap(&self) -> usize {
        self.word.addr().get() >> GAP_SHIFT
    }

    fn base(&self) -> *mut u8 {
        let gap = self.gap();
        self.start().map_addr(|start| start - gap)
    }

    #[inline]
    fn total_len(&self) -> usize {
        // SAFETY: the header is always initialized (first invariant).
        F::total_len(unsafe { slice::from_raw_parts(self.start(), F::HEADER) })
    }

    #[inline]
    pub(crate) fn as_slice(&self) -> &[u8] {
        // SAFETY: `total_len` bytes are initialized (first invariant), and the slice borrows from
        // `self`.
        unsafe { slice::from_raw_parts(self.start(), self.total_len()) }
    }

    /// Returns the address of the first byte, for prefetching.
    #[inline]
    pub(crate) fn address(&self) -> *const u8 {
        self.start()
    }

    /// Returns the bytes after the header. The header can only be changed by resizing the buffer.
    pub(crate) fn body_mut(&mut self) -> &mut [u8] {
        let len = self.total_len() - F::HEADER;
        // SAFETY: the range is within the initialized bytes, and the slice borrows mutably from
        // `self`.
        unsafe { slice::from_raw_parts_mut(self.start().add(F::HEADER), len) }
    }

    /// Replaces the header and resizes to the length that it encodes, by truncating or appending
    /// zeros.
    pub(crate) fn resize(&mut self, header: &[u8]) {
        assert_eq!(header.len(), F::HEADER, "wrong header size for this format");
        let (old, new) = (self.total_len(), F::total_len(header));
        assert!(new >= F::HEADER, "the length must include the header");
        let gap = self.gap();
        let should_compact = size_class(gap + new) > size_class(gap + old) && gap > new / 2;
        if should_compact || gap > new {
            self.close_gap();
        }
        self.reallocate(old, new);
        if new > old {
            // SAFETY: `old..new` is within the allocation of `size_class(gap + new)` bytes.
            unsafe { ptr::write_bytes(self.start().add(old), 0, new - old) };
        }
        // SAFETY: the header is within the allocation. Afterwards `total_len` is `new`, and all of
        // these bytes are initialized.
        unsafe { ptr::copy_nonoverlapping(header.as_ptr(), self.start(), F::HEADER) };
    }

    /// Resizes the allocation from `old` to `new` bytes, not counting the gap.
    fn reallocate(&mut self, old: usize, new: usize) {
        let gap = self.gap();
        let (old_layout, new_layout) = (layout(gap + old), layout(gap + new));
        if old_layout.size() == new_layout.size() {
            return;
        }
        let is_small = old_layout.size().max(new_layout.size()) <= SMALL_MAX;
        let raw = if is_small {
            // SAFETY: a size class is never zero.
            unsafe { alloc(new_layout) }
        } else {
            // SAFETY: the buffer was allocated with `old_layout` (second invariant), and the new
            // size is not zero.
            unsafe { realloc(self.base(), old_layout, new_layout.size()) }
        };
        let Some(base) = NonNull::new(raw) else { handle_alloc_error(new_layout) };
        if is_small {
            // SAFETY: both allocations hold at least the gap plus the shorter of the two lengths.
            unsafe { ptr::copy_nonoverlapping(self.base(), raw, gap + old.min(new)) };
            // SAFETY: the buffer was allocated with this layout (second invariant), and is replaced
            // below.
            unsafe { dealloc(self.base(), old_layout) };
        }
        self.word = Self::pack_word(base, gap);
    }

    fn pack_word(base: NonNull<u8>, gap: usize) -> NonNull<u8> {
        ManuallyDrop::new(Self::from_base(base, gap)).word
    }

    /// Inserts bytes with unspecified content after the first `prefix` bytes. Moves the prefix
    /// instead of the rest of the buffer. `header` encodes the new length.
    pub(crate) fn grow_front(&mut self, prefix: usize, header: &[u8]) {
        let (old, new) = (self.total_len(), F::total_len(header));
        assert!(
            F::HEADER <= prefix && prefix <= old && old <= new,
            "the buffer must grow after its prefix"
        );
        let added = new - old;
        if self.gap() < added {
            self.open_gap(added);
        }
        let (start, gap) = (self.start(), self.gap() - added);
        // SAFETY: the gap is at least `added` bytes long, so the destination is within the
        // allocation.
        unsafe { ptr::copy(start, start.sub(added), prefix) };
        // SAFETY: as above; the header is at the start of the moved prefix.
        unsafe { ptr::copy_nonoverlapping(header.as_ptr(), start.sub(added), F::HEADER) };
        let base = NonNull::new(self.base()).expect("an allocation is not null");
        self.word = Self::pack_word(base, gap);
    }

    /// Removes bytes after the first `prefix` bytes, down to the length that `header` encodes.
    /// Moves the prefix instead of the rest of the buffer.
    pub(crate) fn shrink_front(&mut self, prefix: usize, header: &[u8]) {
        let (old, new) = (self.total_len(), F::total_len(header));
        assert!(
            F::HEADER <= prefix && prefix <= new && new <= old,
            "the buffer must shrink after its prefix"
        );
        let removed = old - new;
        if self.gap() + removed > GAP_MAX {
            self.close_gap();
        }
        let (start, gap) = (self.start(), self.gap() + removed);
        assert!(gap <= GAP_MAX, "the caller must check can_shrink_front");
        // SAFETY: `prefix <= new`, so the destination ends within the `old` bytes.
        unsafe { ptr::copy(start, start.add(removed), prefix) };
        // SAFETY: as above; the header is at the start of the moved prefix.
        unsafe { ptr::copy_nonoverlapping(header.as_ptr(), start.add(removed), F::HEADER) };
        let base = NonNull::new(self.base()).expect("an allocation is not null");
        self.word = Self::pack_word(base, gap);
        if gap > new {
            self.close_gap();
        }
    }

    /// Returns `true` if `shrink_front` can remove this many bytes.
    pub(crate) fn can_shrink_front(&self, removed: usize) -> bool {
        removed <= GAP_MAX
    }

    /// Reallocates with a gap of `added` bytes plus headroom, filling the size class.
    fn open_gap(&mut self, added: usize) {
        let (old_gap, total) = (self.gap(), self.total_len());
        let capacity = size_class(added + total + (total / 8).min(GAP_MAX / 2));
        let gap = (capacity - total).min(GAP_MAX);
        assert!(gap >= added, "the caller must check can_grow_front");
        let new_layout = layout(gap + total);
        // SAFETY: a size class is never zero.
        let raw = unsafe { alloc(new_layout) };
        let Some(base) = NonNull::new(raw) else { handle_alloc_error(new_layout) };
        // SAFETY: the new allocation starts with the gap.
        unsafe { ptr::write_bytes(raw, 0, gap) };
        // SAFETY: the new allocation is large enough for the gap and the bytes after it.
        unsafe { ptr::copy_nonoverlapping(self.start(), base.as_ptr().add(gap), total) };
        // SAFETY: the buffer was allocated with this layout (second invariant), and is replaced
        // below.
        unsafe { dealloc(self.base(), layout(old_gap + total)) };
        self.word = Self::pack_word(base, gap);
    }

    /// Returns `true` if `grow_front` can add this many bytes.
    pub(crate) fn can_grow_front(&self, added: usize) -> bool {
        added <= GAP_MAX / 2
    }

    /// Moves the bytes to the start of the allocation and releases the excess capacity.
    pub(crate) fn close_gap(&mut self) {
        let (gap, total) = (self.gap(), self.total_len());
        if gap == 0 {
            return;
        }
        // SAFETY: both ranges are within the allocation of `size_class(gap + total)` bytes.
        unsafe { ptr::copy(self.start(), self.base(), total) };
        let old_layout = layout(gap + total);
        let mut base = self.base();
        if old_layout.size() != layout(total).size() {
            // SAFETY: the buffer was allocated with `old_layout` (second invariant), and the new
            // size is not zero.
            base = unsafe { realloc(base, old_layout, layout(total).size()) };
        }
        let Some(base) = NonNull::new(base) else { handle_alloc_error(layout(total)) };
        self.word = Self::pack_word(base, 0);
    }

    /// Moves the allocation if that reduces fragmentation.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        let (base, gap) =
            (NonNull::new(self.base()).expect("an allocation is not null"), self.gap());
        // SAFETY: the buffer was allocated with this layout (second invariant), and is replaced
        // after a move.
        if let Some(base) = unsafe { defrag.relocate(base, layout(gap + self.total_len())) } {
            self.word = Self::pack_word(base, gap);
        }
    }

    /// Returns the size of the allocation in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        size_class(self.gap() + self.total_len())
    }
}

impl<F: Format> Clone for Thin<F> {
    fn clone(&self) -> Self {
        Self::new(self.as_slice())
    }
}

impl<F: Format> Drop for Thin<F> {
    fn drop(&mut self) {
        // SAFETY: the buffer was allocated with this layout (second invariant), and is not used
        // again.
        unsafe { dealloc(self.base(), layout(self.gap() + self.total_len())) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A format with a one-byte length header.
    struct Short;

    impl Format for Short {
        const HEADER: usize = 1;
        fn total_len(header: &[u8]) -> usize {
            usize::from(header[0])
        }
    }

    #[test]
    fn size_classes_match_the_allocator() {
        for (len, class) in [
            (1, 8),
            (8, 8),
            (9, 16),
            (16, 16),
            (17, 32),
            (128, 128),
            (129, 160),
            (160, 160),
            (161, 192),
            (256, 256),
            (257, 320),
            (8192, 8192),
            (8193, 10240),
            (65537, 81920),
        ] {
            assert_eq!(size_class(len), class, "{len}");
        }
    }

    #[test]
    fn thin_and_optional_thin_are_one_word() {
        assert_eq!(size_of::<Thin<Short>>(), 8);
        assert_eq!(size_of::<Option<Thin<Short>>>(), 8);
    }

    #[test]
    fn growing_and_shrinking_across_size_classes_keeps_the_bytes() {
        let mut thin = Thin::<Short>::new(&[3, 7, 9]);
        for len in [5u8, 40, 200, 255, 90, 17, 3, 1, 8] {
            let before = thin.as_slice().to_vec();
            thin.resize(&[len]);
            assert_eq!(thin.as_slice().len(), usize::from(len));
            let kept = before.len().min(usize::from(len));
            assert_eq!(thin.as_slice()[1..kept], before[1..kept]);
            assert!(thin.as_slice()[kept..].iter().all(|&byte| byte == 0));
            thin.body_mut().fill(len);
        }
        assert_eq!(thin.clone().as_slice(), thin.as_slice());
    }

    /// A format with a two-byte length header.
    struct Long;

    impl Format for Long {
        const HEADER: usize = 2;
        fn total_len(header: &[u8]) -> usize {
            usize::from(u16::from_le_bytes([header[0], header[1]]))
        }
    }

    #[test]
    fn changes_at_both_ends_match_a_deque() {
        use rand::{Rng, SeedableRng};
        let seed = rand::rng().random();
        eprintln!("seed {seed}");
        let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
        let mut thin = Thin::<Long>::new(&[2, 0]);
        let mut model = std::collections::VecDeque::<u8>::new();
        for step in 0..if cfg!(miri) { 200u32 } else { 20_000 } {
            let grows = rng.random_bool(if step / 2000 % 2 == 0 { 0.7 } else { 0.3 });
            let n = if grows {
                rng.random_range(0..40)
            } else {
                model.len().min(rng.random_range(0..40))
            };
            let new = 2 + if grows { model.len() + n } else { model.len() - n };
            let header = (new as u16).to_le_bytes();
            let fill = step as u8;
            match (grows, rng.random_bool(0.5)) {
                (true, true) => {
                    thin.grow_front(2, &header);
                    thin.body_mut()[..n].fill(fill);
                    (0..n).for_each(|_| model.push_front(fill));
                }
                (true, false) => {
                    thin.resize(&header);
                    assert!(thin.as_slice()[new - n..].iter().all(|&byte| byte == 0));
                    thin.body_mut()[new - 2 - n..].fill(fill);
                    (0..n).for_each(|_| model.push_back(fill));
                }
                (false, true) => {
                    thin.shrink_front(2, &header);
                    model.drain(..n);
                }
                (false, false) => {
                    thin.resize(&header);
                    model.truncate(model.len() - n);
                }
            }
            assert!(thin.as_slice()[2..].iter().eq(model.iter()), "step {step}");
            assert!(thin.heap_bytes() <= 2 * size_class(new) + 256, "step {step}");
        }
        thin.close_gap();
        assert_eq!(thin.heap_bytes(), size_class(model.len() + 2));
        assert!(thin.as_slice()[2..].iter().eq(model.iter()));
    }

    #[test]
    fn gap_is_released_when_the_buffer_shrinks() {
        let mut thin = Thin::<Long>::new(&[2, 0]);
        thin.grow_front(2, &8000u16.to_le_bytes());
        thin.shrink_front(2, &4100u16.to_le_bytes());
        assert!(thin.gap() > 3000, "shrinking at the head should leave a gap");
        for total in (2..4100u16).rev() {
            thin.resize(&total.to_le_bytes());
            assert!(thin.heap_bytes() <= size_class(2 * usize::from(total)), "{total} bytes");
        }
    }

    #[test]
    fn pushing_at_the_head_rarely_copies_the_buffer() {
        let mut thin = Thin::<Long>::new(&[2, 0]);
        let mut moves = 0;
        for len in 1..=8000u16 {
            moves += usize::from(thin.gap() == 0);
            thin.grow_front(2, &(2 + len).to_le_bytes());
        }
        assert!(moves < 120, "{moves} of 8000 pushes copied the buffer");
    }

    #[test]
    #[should_panic(expected = "header does not match the length")]
    fn mismatched_header_panics() {
        Thin::<Short>::new(&[4, 0]);
    }
}
