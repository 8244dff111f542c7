//! The memory allocator of a Lua interpreter.
//!
//! Scripts allocate many small strings and tables, and the garbage collector frees them in bursts
//! that overflow the thread cache of the global allocator. Freed small blocks are therefore kept in
//! free lists, up to a limit.

#![expect(unsafe_code, reason = "implements `lua_Alloc` on top of the global allocator")]

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ptr;

use tsubame_base::sys::{size_class, temporary};

/// The sizes of small blocks are multiples of this. It also leaves room for a free list link.
const GRANULARITY: usize = 16;
const SMALL_BYTES_MAX: usize = 256;
/// The limit for all free lists together. It covers the garbage of one collection of a small heap.
const FREE_BYTES_MAX: usize = 256 << 10;

/// The heap of one interpreter. Running out of memory aborts the process.
#[derive(Default)]
pub(super) struct Heap {
    /// The bytes that Lua has requested and not freed.
    used_bytes: Cell<usize>,
    free_bytes: Cell<usize>,
    /// By block size: the first free block, or null. A free block starts with a link to the next.
    free_lists: [Cell<*mut u8>; SMALL_BYTES_MAX / GRANULARITY + 1],
}

impl Heap {
    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// Allocates, resizes or frees a block, as `lua_Alloc` does. A length of 0 stands for no block.
    ///
    /// # Safety
    /// Unless `old_len` is 0, this function must have returned `block` for that length, and the
    /// caller must not use `block` afterwards.
    #[inline]
    pub(super) unsafe fn reallocate(&self, block: *mut u8, old_len: usize, len: usize) -> *mut u8 {
        self.used_bytes.set(self.used_bytes.get() + len - old_len);
        let (old_size, size) = (block_size(old_len), block_size(len));
        if size == old_size {
            return block;
        }
        if size.min(old_size) > SMALL_BYTES_MAX {
            // SAFETY: the caller's guarantee. A large block comes from the global allocator.
            return unsafe { resize_global(block, old_size, size) };
        }
        let new_block = if size == 0 { ptr::null_mut() } else { self.allocate(size) };
        if old_size != 0 {
            if size != 0 {
                // SAFETY: the blocks are distinct, and each has at least that many bytes.
                unsafe { ptr::copy_nonoverlapping(block, new_block, len.min(old_len)) };
            }
            // SAFETY: the caller's guarantee.
            unsafe { self.free(block, old_size) };
        }
        new_block
    }

    /// Returns all free blocks to the global allocator.
    pub(super) fn trim(&self) {
        for size in (GRANULARITY..=SMALL_BYTES_MAX).step_by(GRANULARITY) {
            while let Some(block) = self.pop_free(size) {
                // SAFETY: the block has this size, and is in no list any more.
                unsafe { resize_global(block, size, 0) };
            }
        }
    }

    #[inline]
    fn allocate(&self, size: usize) -> *mut u8 {
        // SAFETY: there is no old block.
        self.pop_free(size).unwrap_or_else(|| unsafe { resize_global(ptr::null_mut(), 0, size) })
    }

    #[inline]
    fn pop_free(&self, size: usize) -> Option<*mut u8> {
        let list = self.list(size).filter(|list| !list.get().is_null())?;
        self.free_bytes.set(self.free_bytes.get() - size);
        // SAFETY: `free` wrote a link to the start of the block.
        Some(list.replace(unsafe { list.get().cast::<*mut u8>().read() }))
    }

    /// # Safety
    /// `block` must be an unused block of this heap with `size` bytes.
    #[inline]
    unsafe fn free(&self, block: *mut u8, size: usize) {
        match self.list(size) {
            Some(list) if self.free_bytes.get() < FREE_BYTES_MAX => {
                self.free_bytes.set(self.free_bytes.get() + size);
                // SAFETY: every block is large enough and aligned for a pointer.
                unsafe { block.cast::<*mut u8>().write(list.replace(block)) };
            }
            // SAFETY: the caller's guarantee.
            _ => _ = unsafe { resize_global(block, size, 0) },
        }
    }

    #[inline]
    fn list(&self, size: usize) -> Option<&Cell<*mut u8>> {
        (size <= SMALL_BYTES_MAX).then(|| &self.free_lists[size / GRANULARITY])
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        self.trim();
    }
}

#[inline]
fn block_size(len: usize) -> usize {
    if len <= SMALL_BYTES_MAX { len.next_multiple_of(GRANULARITY) } else { len }
}

/// Allocates, resizes or frees a block of the global allocator. A size of 0 stands for no block.
///
/// # Safety
/// At least one size must be positive. Unless `old_size` is 0, this function must have returned
/// `block` for that size.
#[inline(never)]
unsafe fn resize_global(block: *mut u8, old_size: usize, size: usize) -> *mut u8 {
    // Lua needs alignment for doubles and pointers.
    let layout = |size| Layout::from_size_align(size, 8).expect("the size is below isize::MAX");
    // Exclude the Lua heap from `maxmemory`: most of it is garbage, and eviction cannot shrink the
    // rest.
    let allocated = |size| if size == 0 { 0 } else { size_class(size) as i64 };
    temporary::exclude(allocated(size) - allocated(old_size));
    let new_block = match (old_size, size) {
        (_, 0) => {
            // SAFETY: the block was allocated here with the old size.
            unsafe { alloc::dealloc(block, layout(old_size)) };
            return ptr::null_mut();
        }
        // SAFETY: the size is not zero.
        (0, _) => unsafe { alloc::alloc(layout(size)) },
        // SAFETY: the block was allocated here with the old size, and the new size is not zero.
        _ => unsafe { alloc::realloc(block, layout(old_size), size) },
    };
    if new_block.is_null() {
        alloc::handle_alloc_error(layout(size));
    }
    new_block
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resizing_keeps_the_contents_between_all_kinds_of_blocks() {
        let (heap, lens) = (Heap::default(), [1, 15, 16, 17, 255, 256, 257, 271, 272, 5000]);
        for (old_len, len) in lens.into_iter().flat_map(|old| lens.map(|new| (old, new))) {
            let bytes: Vec<u8> = (0..old_len).map(|at| (at + len) as u8).collect();
            let kept = &bytes[..len.min(old_len)];
            // SAFETY: each block is used within its length, and passed back with that length.
            unsafe {
                let block = heap.reallocate(ptr::null_mut(), 0, old_len);
                block.copy_from(bytes.as_ptr(), old_len);
                let block = heap.reallocate(block, old_len, len);
                assert_eq!(std::slice::from_raw_parts(block, kept.len()), kept);
                block.write_bytes(0, len);
                assert_eq!(heap.used_bytes(), len);
                assert!(heap.reallocate(block, len, 0).is_null());
            }
        }
    }

    #[test]
    fn free_lists_are_bounded_and_can_be_trimmed() {
        let heap = Heap::default();
        // SAFETY: there is no old block.
        let allocate = |_| unsafe { heap.reallocate(ptr::null_mut(), 0, 64) };
        for block in (0..FREE_BYTES_MAX / 16).map(allocate).collect::<Vec<_>>() {
            // SAFETY: the block was allocated above with this length.
            unsafe { heap.reallocate(block, 64, 0) };
        }
        assert_eq!(heap.free_bytes.get(), FREE_BYTES_MAX);
        heap.trim();
        assert_eq!((heap.free_bytes.get(), heap.used_bytes()), (0, 0));
    }
}
