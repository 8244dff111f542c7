//! The members of a large sorted set. Each is one allocation, owned by the member table and
//! referenced by the tree.
//!
//! ```text
//! | score: f64 | length: varint | bytes |
//! ```
//!
//! The score is stored here and not in the tree. `ZSCORE` therefore only reads the entry that the
//! table found, and the tree needs only 8 bytes per member. The varint stores seven bits per byte,
//! least significant first.
#![expect(unsafe_code, reason = "owns and shares allocations that store their own length")]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};
use std::slice;

use tsubame_base::sys::defrag::Defrag;
use tsubame_base::sys::size_class;

use super::super::table::{Pointer, prefetch_line};
use super::score::order_key;

const SCORE_BYTES: usize = 8;

/// An owned member with its score.
pub(super) struct Member(NonNull<u8>);

// SAFETY: the member owns its bytes, like a `Box<[u8]>`.
unsafe impl Send for Member {}
// SAFETY: a shared reference only allows reads.
unsafe impl Sync for Member {}

fn layout(total_len: usize) -> Layout {
    Layout::from_size_align(size_class(total_len), 8)
        .expect("a member is far smaller than isize::MAX")
}

impl Member {
    pub(super) fn new(score: f64, bytes: &[u8]) -> Self {
        let mut varint = [0; 10];
        let mut varint_len = 0;
        let mut rest = bytes.len();
        loop {
            let has_more = rest >= 0x80;
            varint[varint_len] = rest as u8 & 0x7F | u8::from(has_more) << 7;
            varint_len += 1;
            rest >>= 7;
            if !has_more {
                break;
            }
        }
        let layout = layout(SCORE_BYTES + varint_len + bytes.len());
        // SAFETY: a size class is never zero.
        let raw = unsafe { alloc(layout) };
        let Some(start) = NonNull::new(raw) else { handle_alloc_error(layout) };
        // The leaves of the tree store 48 bits of the address and later rebuild the pointer.
        start.as_ptr().expose_provenance();
        // SAFETY: the allocation is new, aligned to 8 and at least 8 bytes long.
        unsafe { start.cast::<f64>().write(score) };
        // SAFETY: the offset is within the allocation, which is at least as large as the three
        // parts together.
        let at = unsafe { start.as_ptr().add(SCORE_BYTES) };
        // SAFETY: as above.
        unsafe { ptr::copy_nonoverlapping(varint.as_ptr(), at, varint_len) };
        // SAFETY: as above.
        unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), at.add(varint_len), bytes.len()) };
        Self(start)
    }

    pub(super) fn score(&self) -> f64 {
        // SAFETY: a member starts with its score, aligned to 8.
        unsafe { self.0.cast::<f64>().read() }
    }

    /// Sets the score. Remove the member from the tree first, or it will be out of order.
    pub(super) fn set_score(&mut self, score: f64) {
        // SAFETY: a member starts with its score, and `self` is borrowed exclusively.
        unsafe { self.0.cast::<f64>().write(score) };
    }

    pub(super) fn bytes(&self) -> &[u8] {
        let (mut len, mut shift, mut at) = (0, 0, SCORE_BYTES);
        loop {
            // SAFETY: the varint follows the score and ends with a byte whose top bit is clear.
            let byte = unsafe { *self.0.as_ptr().add(at) };
            at += 1;
            len |= usize::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                break;
            }
            shift += 7;
        }
        // SAFETY: `len` bytes follow the varint, and the slice borrows from `self`.
        unsafe { slice::from_raw_parts(self.0.as_ptr().add(at), len) }
    }

    fn total_len(&self) -> usize {
        let bytes = self.bytes();
        bytes.as_ptr() as usize - self.0.as_ptr() as usize + bytes.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_class(self.total_len())
    }

    /// Returns a non-owning handle for the tree.
    ///
    /// # Safety
    /// The handle and its copies must not be used after the member is dropped or while it is
    /// borrowed mutably, except for comparison with other handles.
    pub(super) unsafe fn handle(&self) -> MemberRef {
        MemberRef(self.0)
    }

    /// Moves the allocation if that reduces fragmentation.
    ///
    /// # Safety
    /// Existing handles must not be used afterwards.
    pub(super) unsafe fn defragment(&mut self, defrag: &mut Defrag) {
        // SAFETY: `new` allocated the member with this layout, and the caller replaces the handles.
        self.0 = unsafe { defrag.relocate(self.0, layout(self.total_len())) }.unwrap_or(self.0);
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // SAFETY: `new` allocated the member with the layout for this length.
        unsafe { dealloc(self.0.as_ptr(), layout(self.total_len())) };
    }
}

// SAFETY: the pointer round-trips unchanged. The bytes are in the allocation and never change. The
// allocator returns user-space addresses, whose upper 16 bits are zero.
unsafe impl Pointer for Member {
    fn into_raw(self) -> NonNull<u8> {
        ManuallyDrop::new(self).0
    }

    unsafe fn from_raw(raw: NonNull<u8>) -> Self {
        Self(raw)
    }

    fn key(&self) -> &[u8] {
        self.bytes()
    }
}

/// A non-owning handle to a member. Reading through it is safe, because the caller of
/// [`Member::handle`] guarantees that the member is alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MemberRef(NonNull<u8>);

// SAFETY: the handle only reads a member, which is `Sync`.
unsafe impl Send for MemberRef {}
// SAFETY: as above.
unsafe impl Sync for MemberRef {}

impl MemberRef {
    fn with<T>(self, read: impl FnOnce(&Member) -> T) -> T {
        // SAFETY: the member is alive by the contract of `handle`. It is not dropped here, because
        // the handle does not own it.
        read(&ManuallyDrop::new(Member(self.0)))
    }

    pub(super) fn score(self) -> f64 {
        self.with(Member::score)
    }

    /// Returns the score as an order-preserving integer.
    pub(super) fn key(self) -> u64 {
        order_key(self.score())
    }

    /// Returns the bytes. The caller must choose a lifetime that does not outlive the member.
    pub(super) fn bytes<'a>(self) -> &'a [u8] {
        let bytes: *const [u8] = self.with(|member| ptr::from_ref(member.bytes()));
        // SAFETY: the member is alive by the contract of `handle`, which also covers data read
        // through the handle.
        unsafe { &*bytes }
    }

    /// Returns `true` if [`Member::defragment`] would move the member.
    pub(super) fn should_move(self, defrag: &mut Defrag) -> bool {
        // SAFETY: the member is alive by the contract of `handle`, and this is its start.
        unsafe { defrag.should_move(self.0.as_ptr(), self.with(Member::heap_bytes)) }
    }

    /// Prefetches the member.
    pub(super) fn prefetch(self) {
        prefetch_line(self.0.as_ptr());
    }

    /// Packs the address into 48 bits.
    pub(super) fn pack(self) -> [u8; 6] {
        let address = (self.0.as_ptr() as u64).to_le_bytes();
        debug_assert_eq!(address[6..], [0, 0]);
        [address[0], address[1], address[2], address[3], address[4], address[5]]
    }

    /// The inverse of [`MemberRef::pack`].
    ///
    /// # Safety
    /// `packed` must come from `pack`.
    pub(super) unsafe fn unpack(packed: [u8; 6]) -> Self {
        let [a, b, c, d, e, f] = packed;
        let address = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]) as usize;
        // SAFETY: the caller guarantees that the address is not null. Its provenance was exposed
        // when the member was created.
        Self(unsafe { NonNull::new_unchecked(ptr::with_exposed_provenance_mut(address)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_round_trips_score_and_bytes_of_any_length() {
        for len in [0, 1, 16, 127, 128, 300, 20_000] {
            let bytes: Vec<u8> = (0..len).map(|i| i as u8).collect();
            let mut member = Member::new(-1.5, &bytes);
            assert_eq!((member.score(), member.bytes()), (-1.5, &bytes[..]));
            member.set_score(7.0);
            assert_eq!((member.score(), member.bytes()), (7.0, &bytes[..]));
            // SAFETY: the member outlives the handle.
            let handle = unsafe { member.handle() };
            // SAFETY: the argument comes directly from `pack`.
            let unpacked = unsafe { MemberRef::unpack(handle.pack()) };
            assert_eq!(unpacked, handle);
            assert_eq!((unpacked.score(), unpacked.bytes()), (7.0, &bytes[..]));
        }
    }

    #[test]
    fn member_of_16_bytes_allocates_32() {
        assert_eq!(Member::new(0.0, &[b'x'; 16]).heap_bytes(), 32);
    }
}
