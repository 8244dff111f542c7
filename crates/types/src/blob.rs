//! The elements of large sets and hashes, each stored in one allocation behind a thin pointer.
//!
//! ```text
//! Member   | length: varint | bytes | expiry: 8 B |
//! Field    | 2 × name length + flag: varint | value length: varint | expiry: 8 B | name | value |
//! ```
//!
//! The expiry time (Unix milliseconds, little-endian) is present only if the flag is set. Varints
//! store seven bits per byte, least significant first. The allocation size is not stored, because
//! it can be computed from the header.
//!
//! The flag of a member is a redundant zero byte at the end of its varint. A member without an
//! expiry time therefore needs no space for the flag, and a lookup does not test it.

#![expect(unsafe_code, reason = "owns allocations that store their own length")]

use std::alloc::Layout;
use std::fmt;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::slice;

use tsubame_base::sys::defrag::Defrag;

use super::table::{Pointer, Ref};

/// Six bytes would cover 9,000 years, but `HPEXPIREAT` accepts any time, which must be returned
/// unchanged.
const EXPIRY_BYTES: usize = 8;

fn push_varint(out: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn varint_len(value: usize) -> usize {
    ((usize::BITS - (value | 1).leading_zeros()) as usize).div_ceil(7)
}

/// Returns the varint at `offset` and the offset that follows it.
///
/// # Safety
/// `start + offset` must point to a complete varint.
#[inline]
unsafe fn read_varint(start: NonNull<u8>, mut offset: usize) -> (usize, usize) {
    let (mut value, mut shift) = (0, 0);
    loop {
        // SAFETY: the varint continues up to the first byte whose top bit is clear.
        let byte = unsafe { *start.as_ptr().add(offset) };
        offset += 1;
        value |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (value, offset);
        }
        shift += 7;
    }
}

fn leak(bytes: Vec<u8>) -> NonNull<u8> {
    debug_assert_eq!(
        bytes.len(),
        bytes.capacity(),
        "the capacity must be exact to avoid a reallocation"
    );
    let start = NonNull::from(Box::leak(bytes.into_boxed_slice())).cast::<u8>();
    start.as_ptr().expose_provenance();
    start
}

/// # Safety
/// `start` must come from a call to `leak` with `len` bytes, and must not be used afterwards.
unsafe fn free(start: NonNull<u8>, len: usize) {
    // SAFETY: the caller guarantees that this is the leaked box.
    drop(unsafe { Box::from_raw(std::ptr::slice_from_raw_parts_mut(start.as_ptr(), len)) });
}

/// Moves a blob if that reduces fragmentation.
///
/// # Safety
/// `start` must come from a call to `leak` with `len` bytes, and must be the only pointer to them.
unsafe fn defragment(start: &mut NonNull<u8>, len: usize, defrag: &mut Defrag) {
    let layout = Layout::array::<u8>(len).expect("the blob has this layout");
    // SAFETY: the leaked box has this layout, and its only pointer is replaced.
    *start = unsafe { defrag.relocate(*start, layout) }.unwrap_or(*start);
}

/// A member of a set with its optional expiry time.
pub struct Member(NonNull<u8>);

// SAFETY: the value owns its bytes, like a `Box<[u8]>`.
unsafe impl Send for Member {}
// SAFETY: a shared reference only exposes `&[u8]`.
unsafe impl Sync for Member {}

impl Member {
    pub fn new(bytes: &[u8]) -> Self {
        let mut blob = Vec::with_capacity(varint_len(bytes.len()) + bytes.len());
        push_varint(&mut blob, bytes.len());
        blob.extend_from_slice(bytes);
        Self(leak(blob))
    }

    #[inline]
    pub fn with_expiry(bytes: &[u8], expires_at_ms: Option<u64>) -> Self {
        let Some(at) = expires_at_ms else { return Self::new(bytes) };
        let header_len = varint_len(bytes.len());
        let mut blob = Vec::with_capacity(header_len + 1 + bytes.len() + EXPIRY_BYTES);
        push_varint(&mut blob, bytes.len());
        blob[header_len - 1] |= 0x80;
        blob.push(0);
        blob.extend_from_slice(bytes);
        blob.extend_from_slice(&at.to_le_bytes());
        Self(leak(blob))
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: a member starts with a varint.
        let (len, offset) = unsafe { read_varint(self.0, 0) };
        // SAFETY: `len` bytes follow the varint, and the slice borrows from `self`.
        unsafe { slice::from_raw_parts(self.0.as_ptr().add(offset), len) }
    }

    /// Returns the offset after the bytes, and whether an expiry time follows there.
    #[inline]
    fn end(&self) -> (usize, bool) {
        // SAFETY: a member starts with a varint.
        let (len, offset) = unsafe { read_varint(self.0, 0) };
        (offset + len, offset > 1 && offset > varint_len(len))
    }

    #[inline]
    pub fn expires_at_ms(&self) -> Option<u64> {
        let (end, has_expiry) = self.end();
        // SAFETY: the flag says that eight bytes follow at `end`. A byte array needs no alignment.
        has_expiry.then(|| u64::from_le_bytes(unsafe { *self.0.as_ptr().add(end).cast() }))
    }

    /// Returns the size of the allocation in bytes.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        let (end, has_expiry) = self.end();
        end + if has_expiry { EXPIRY_BYTES } else { 0 }
    }

    /// Moves the allocation if that reduces fragmentation.
    pub fn defragment(&mut self, defrag: &mut Defrag) {
        let len = self.heap_bytes();
        // SAFETY: `new` leaked exactly this many bytes, and `self` owns them.
        unsafe { defragment(&mut self.0, len, defrag) };
    }
}

impl Clone for Member {
    fn clone(&self) -> Self {
        Self::with_expiry(self.bytes(), self.expires_at_ms())
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Member({}, {:?})", self.bytes().escape_ascii(), self.expires_at_ms())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // SAFETY: `new` leaked exactly this many bytes.
        unsafe { free(self.0, self.heap_bytes()) };
    }
}

// SAFETY: the pointer round-trips unchanged. The bytes are in the allocation and never change.
unsafe impl Pointer for Member {
    fn into_raw(self) -> NonNull<u8> {
        ManuallyDrop::new(self).0
    }

    unsafe fn from_raw(raw: NonNull<u8>) -> Self {
        Self(raw)
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.bytes()
    }
}

/// A hash field with its value and optional expiry time.
pub struct Field(NonNull<u8>);

// SAFETY: the value owns its bytes, like a `Box<[u8]>`.
unsafe impl Send for Field {}
// SAFETY: a shared reference only exposes `&[u8]`.
unsafe impl Sync for Field {}

/// The decoded header of a field.
struct FieldHeader {
    has_expiry: bool,
    /// Offset of the expiry time if there is one, otherwise of the name.
    lengths_end: usize,
    name_len: usize,
    value_len: usize,
}

impl FieldHeader {
    #[inline]
    fn name_offset(&self) -> usize {
        self.lengths_end + if self.has_expiry { EXPIRY_BYTES } else { 0 }
    }

    #[inline]
    fn total_len(&self) -> usize {
        self.name_offset() + self.name_len + self.value_len
    }
}

impl Field {
    pub fn new(name: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> Self {
        let tagged_name_len = name.len() << 1 | usize::from(expires_at_ms.is_some());
        let lengths_len = varint_len(tagged_name_len) + varint_len(value.len());
        let expiry_len = if expires_at_ms.is_some() { EXPIRY_BYTES } else { 0 };
        let mut blob = Vec::with_capacity(lengths_len + expiry_len + name.len() + value.len());
        push_varint(&mut blob, tagged_name_len);
        push_varint(&mut blob, value.len());
        if let Some(expiry) = expires_at_ms {
            blob.extend_from_slice(&expiry.to_le_bytes());
        }
        blob.extend_from_slice(name);
        blob.extend_from_slice(value);
        Self(leak(blob))
    }

    #[inline]
    fn header(&self) -> FieldHeader {
        // SAFETY: a field starts with two varints.
        let (tagged_name_len, offset) = unsafe { read_varint(self.0, 0) };
        // SAFETY: as above.
        let (value_len, offset) = unsafe { read_varint(self.0, offset) };
        FieldHeader {
            has_expiry: tagged_name_len & 1 != 0,
            lengths_end: offset,
            name_len: tagged_name_len >> 1,
            value_len,
        }
    }

    #[inline]
    fn range(&self, offset: usize, len: usize) -> &[u8] {
        // SAFETY: callers take the offset and length from the header, so the range is in bounds.
        // The slice borrows from `self`.
        unsafe { slice::from_raw_parts(self.0.as_ptr().add(offset), len) }
    }

    #[inline]
    pub fn name(&self) -> &[u8] {
        let header = self.header();
        self.range(header.name_offset(), header.name_len)
    }

    #[inline]
    pub fn value(&self) -> &[u8] {
        let header = self.header();
        self.range(header.name_offset() + header.name_len, header.value_len)
    }

    #[inline]
    pub fn expires_at_ms(&self) -> Option<u64> {
        let header = self.header();
        header.has_expiry.then(|| {
            let bytes = self.range(header.lengths_end, EXPIRY_BYTES);
            u64::from_le_bytes(bytes.try_into().expect("the slice is eight bytes long"))
        })
    }

    /// Sets the value and the expiry time. Updates in place if the layout does not change.
    pub fn set(&mut self, value: &[u8], expires_at_ms: Option<u64>) {
        let header = self.header();
        if header.value_len != value.len() || header.has_expiry != expires_at_ms.is_some() {
            *self = Self::new(self.name(), value, expires_at_ms);
            return;
        }
        // SAFETY: the field owns these bytes and is borrowed mutably. The lengths in the header are
        // not modified.
        let blob = unsafe { slice::from_raw_parts_mut(self.0.as_ptr(), header.total_len()) };
        if let Some(expiry) = expires_at_ms {
            blob[header.lengths_end..header.lengths_end + EXPIRY_BYTES]
                .copy_from_slice(&expiry.to_le_bytes());
        }
        blob[header.name_offset() + header.name_len..].copy_from_slice(value);
    }

    /// Sets the expiry time. Updates in place if the field has one before and after.
    pub fn set_expiry(&mut self, expires_at_ms: Option<u64>) {
        let header = self.header();
        match expires_at_ms {
            Some(at) if header.has_expiry => {
                // SAFETY: the field owns these bytes and is borrowed mutably. The lengths in the
                // header are not modified.
                let blob =
                    unsafe { slice::from_raw_parts_mut(self.0.as_ptr(), header.total_len()) };
                blob[header.lengths_end..header.name_offset()].copy_from_slice(&at.to_le_bytes());
            }
            None if !header.has_expiry => {}
            _ => *self = Self::new(self.name(), self.value(), expires_at_ms),
        }
    }

    /// Returns the size of the allocation in bytes.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.header().total_len()
    }

    /// Moves the allocation if that reduces fragmentation.
    pub fn defragment(&mut self, defrag: &mut Defrag) {
        let len = self.heap_bytes();
        // SAFETY: `new` leaked exactly this many bytes, and `self` owns them.
        unsafe { defragment(&mut self.0, len, defrag) };
    }
}

impl<'t> Ref<'t, Field> {
    /// Returns the name and the value. Unlike access through `Deref`, they borrow from the table
    /// and can outlive the guard.
    #[inline]
    pub fn pair(&self) -> (&'t [u8], &'t [u8]) {
        let value: *const [u8] = self.value();
        // SAFETY: the value is in the allocation, which cannot change while the table is borrowed
        // for `'t`.
        (self.key(), unsafe { &*value })
    }
}

impl Clone for Field {
    fn clone(&self) -> Self {
        Self::new(self.name(), self.value(), self.expires_at_ms())
    }
}

impl fmt::Debug for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, value) = (self.name().escape_ascii(), self.value().escape_ascii());
        write!(f, "Field({name}: {value}, {:?})", self.expires_at_ms())
    }
}

impl Drop for Field {
    fn drop(&mut self) {
        // SAFETY: `new` leaked exactly this many bytes.
        unsafe { free(self.0, self.heap_bytes()) };
    }
}

// SAFETY: the pointer round-trips unchanged. The name is in the allocation and never changes.
unsafe impl Pointer for Field {
    fn into_raw(self) -> NonNull<u8> {
        ManuallyDrop::new(self).0
    }

    unsafe fn from_raw(raw: NonNull<u8>) -> Self {
        Self(raw)
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.name()
    }
}

/// Returns the memory of blobs whose `sizes` add up to `total`. The allocator's rounding is measured
/// for the first `samples` of them, or for all if that is 0.
pub(crate) fn estimate_allocations(
    total: usize,
    sizes: impl Iterator<Item = usize>,
    samples: usize,
) -> usize {
    let (mut exact, mut rounded) = (0, 0);
    for size in sizes.take(if samples == 0 { usize::MAX } else { samples }) {
        (exact, rounded) = (exact + size, rounded + tsubame_base::sys::allocation_bytes(size));
    }
    (total as u128 * rounded as u128).checked_div(exact as u128).unwrap_or(0) as usize
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn small_blobs_have_little_overhead() {
        assert_eq!(size_of::<Option<Field>>(), 8);
        assert_eq!(Member::new(&[b'x'; 16]).heap_bytes(), 17);
        assert_eq!(Field::new(&[b'x'; 15], &[b'y'; 8], None).heap_bytes(), 25);
        assert_eq!(Field::new(&[b'x'; 15], &[b'y'; 8], Some(1)).heap_bytes(), 33);
    }

    proptest! {
        #[test]
        fn field_round_trips_name_value_and_expiry(
            name in vec(any::<u8>(), 0..300),
            values in vec((vec(any::<u8>(), 0..300), proptest::option::of(any::<u64>())), 1..5),
        ) {
            let mut field = Field::new(&name, b"first", None);
            for (value, expires_at_ms) in &values {
                field.set(value, *expires_at_ms);
                let member = Member::with_expiry(value, *expires_at_ms).clone();
                prop_assert_eq!(member.bytes(), &value[..]);
                prop_assert_eq!(member.expires_at_ms(), *expires_at_ms);
                prop_assert_eq!(field.name(), &name[..]);
                prop_assert_eq!(field.value(), &value[..]);
                prop_assert_eq!(field.expires_at_ms(), *expires_at_ms);
                let copy = field.clone();
                field.set_expiry(Some(u64::MAX));
                prop_assert_eq!(field.expires_at_ms(), Some(u64::MAX));
                prop_assert_eq!(copy.expires_at_ms(), *expires_at_ms);
                prop_assert_eq!(field.value(), &value[..]);
            }
            let member = Member::new(&name);
            let copy = member.clone();
            prop_assert_eq!(copy.bytes(), &name[..]);
        }
    }
}
