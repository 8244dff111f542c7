//! The global allocator: jemalloc, built with size classes that are 8 bytes apart.
//!
//! With these classes, a block of 24, 40 or 56 bytes is only 8-aligned. The Rust binding assumes
//! that every block of at least 16 bytes is 16-aligned, as with the default classes. This wrapper
//! therefore rounds requests with an alignment of 16 up to a multiple of 16 bytes. Those size
//! classes are suitably aligned.
#![expect(unsafe_code, reason = "implements GlobalAlloc")]

use std::alloc::{GlobalAlloc, Layout};

use tikv_jemallocator::Jemalloc;

use super::large_allocs::track_large_alloc;

/// The alignment that the binding assumes without requesting it from jemalloc.
const ASSUMED_ALIGN: usize = 16;

/// The global allocator. See the module documentation.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allocator;

/// Returns the size to request. Deallocation is sized, so every call must pad in the same way.
#[inline]
const fn padded_size(size: usize, align: usize) -> usize {
    if align == ASSUMED_ALIGN { size.next_multiple_of(ASSUMED_ALIGN) } else { size }
}

#[inline]
fn padded_layout(layout: Layout) -> Layout {
    let (size, align) = (padded_size(layout.size(), layout.align()), layout.align());
    // SAFETY: the alignment comes from a valid layout, whose size can always be rounded up to its
    // alignment.
    unsafe { Layout::from_size_align_unchecked(size, align) }
}

// SAFETY: every call is forwarded to jemalloc with a layout that is at least as large, and the same
// block always gets the same layout.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a non-zero size, and padding does not reduce it.
        track_large_alloc(layout.size(), || unsafe { Jemalloc.alloc(padded_layout(layout)) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        track_large_alloc(layout.size(), || unsafe { Jemalloc.alloc_zeroed(padded_layout(layout)) })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block came from `alloc` or `realloc` with the same layout, padded in the same
        // way.
        unsafe { Jemalloc.dealloc(block, padded_layout(layout)) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let new_size = padded_size(new_size, layout.align());
        // SAFETY: as above. The caller guarantees that the new size is valid for a layout.
        track_large_alloc(new_size, || unsafe {
            Jemalloc.realloc(block, padded_layout(layout), new_size)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a 52-byte hash table got an 8-aligned 56-byte block and crashed in an
    /// aligned load.
    #[test]
    fn blocks_of_every_size_have_the_requested_alignment() {
        let mut blocks = Vec::new();
        for size in 1..=200 {
            for align in [1, 2, 4, 8, 16, 32, 64] {
                let layout = Layout::from_size_align(size, align).expect("small");
                // SAFETY: the size is not 0.
                let block = unsafe { Allocator.alloc(layout) };
                assert!(block.addr().is_multiple_of(align), "{size} bytes aligned to {align}");
                // SAFETY: just allocated with this layout; the new size is not 0.
                let block = unsafe { Allocator.realloc(block, layout, size + 8) };
                assert!(block.addr().is_multiple_of(align), "{size} + 8 bytes aligned to {align}");
                let layout = Layout::from_size_align(size + 8, align).expect("small");
                blocks.push((block, layout));
            }
        }
        for (block, layout) in blocks {
            // SAFETY: allocated above with this layout.
            unsafe { Allocator.dealloc(block, layout) };
        }
    }
}
