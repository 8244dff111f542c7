//! Reference-counted buffers that avoid copying long strings.
//!
//! The request, the stored value and the replies all share one buffer. The lazy-free thread frees
//! it, because releasing hundreds of megabytes takes milliseconds.

use std::fmt;
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::sys::size_class;
use crate::sys::{TemporaryMemory, kind, lazy_free};

/// Minimum length in bytes from which a stored string is shared with replies instead of copied.
pub const SHARED_BYTES_MIN: usize = 16 * 1024;

/// Minimum length in bytes from which data is never copied if it can be shared.
pub const LONG_BYTES: usize = 256 * 1024;

/// A slice of a reference-counted, copy-on-write buffer.
pub struct SharedBytes(ReplyBytes);

/// The same as part of an unsent reply. A buffer that only replies refer to, such as that of a deleted
/// value, does not count towards `maxmemory`.
#[derive(Clone)]
pub struct ReplyBytes {
    buffer: Arc<Buffer>,
    start: usize,
    end: usize,
}

struct Buffer {
    bytes: Vec<u8>,
    /// The number of [`SharedBytes`].
    owners: AtomicUsize,
    temporary: TemporaryMemory<kind::Replies>,
}

impl Drop for Buffer {
    fn drop(&mut self) {
        lazy_free::free_buffer(std::mem::take(&mut self.bytes));
    }
}

impl Clone for SharedBytes {
    #[inline]
    fn clone(&self) -> Self {
        self.0.buffer.owners.fetch_add(1, Ordering::Relaxed);
        Self(self.0.clone())
    }
}

impl Drop for SharedBytes {
    #[inline]
    fn drop(&mut self) {
        let buffer = &self.0.buffer;
        if Arc::strong_count(buffer) > 1 && buffer.owners.fetch_sub(1, Ordering::AcqRel) == 1 {
            buffer.temporary.set(self.heap_bytes());
        }
    }
}

impl SharedBytes {
    /// Creates a buffer for replies, which does not count towards `maxmemory`.
    pub fn temporary(bytes: Vec<u8>) -> Self {
        let this = Self::from(bytes);
        this.0.buffer.temporary.set(this.heap_bytes());
        this
    }

    #[inline]
    pub fn to_reply(&self) -> ReplyBytes {
        self.0.clone()
    }

    /// Returns a subslice that shares the buffer.
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(range.start <= range.end && range.end <= self.len());
        let mut slice = self.clone();
        (slice.0.start, slice.0.end) = (self.0.start + range.start, self.0.start + range.end);
        slice
    }

    /// Returns a shared handle to `bytes` if they lie within this slice and cover more than half of
    /// the buffer. A smaller slice is not shared, because it would keep the whole buffer alive.
    /// Below [`LONG_BYTES`], the buffer must take no more memory than a copy.
    pub fn try_share(&self, bytes: &[u8]) -> Option<Self> {
        let start = bytes.as_ptr().addr().checked_sub(self.as_ptr().addr())?;
        let is_inside = start + bytes.len() <= self.len();
        let is_most_of_buffer = bytes.len() > self.0.buffer.bytes.capacity() / 2;
        let is_wasteful = bytes.len() < LONG_BYTES && self.heap_bytes() > size_class(bytes.len());
        (is_inside && is_most_of_buffer && !is_wasteful)
            .then(|| self.slice(start..start + bytes.len()))
    }

    /// Returns the whole buffer if this is the only handle to it.
    pub fn into_buffer(mut self) -> Option<Vec<u8>> {
        Arc::get_mut(&mut self.0.buffer).map(|buffer| std::mem::take(&mut buffer.bytes))
    }

    /// Writes `patch` at offset `at`, growing the slice if necessary. A gap before `at` is filled
    /// with zeros.
    pub fn write_at(&mut self, at: usize, patch: &[u8]) {
        let (bytes, start) = self.make_unique();
        write_at(bytes, start + at, patch);
        self.0.end = bytes.len();
    }

    /// Replaces the contents if no other handle exists, and a new buffer would have the same size.
    /// Returns `true` if it did.
    pub fn try_overwrite(&mut self, bytes: &[u8]) -> bool {
        let fits = self.heap_bytes() == size_class(bytes.len());
        let Some(Buffer { bytes: buffer, .. }) = Arc::get_mut(&mut self.0.buffer).filter(|_| fits)
        else {
            return false;
        };
        buffer.clear();
        write_at(buffer, 0, bytes);
        (self.0.start, self.0.end) = (0, bytes.len());
        true
    }

    /// Returns the bytes for modification. Copies them first if the buffer is shared.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        let (bytes, start) = self.make_unique();
        &mut bytes[start..]
    }

    /// Unshares the buffer and truncates it to the end of this slice. Returns the buffer and the
    /// start offset of the slice.
    fn make_unique(&mut self) -> (&mut Vec<u8>, usize) {
        if Arc::get_mut(&mut self.0.buffer).is_none() {
            *self = Self::from(self.to_vec());
        }
        let buffer = Arc::get_mut(&mut self.0.buffer).expect("the buffer was just unshared");
        buffer.bytes.truncate(self.0.end);
        (&mut buffer.bytes, self.0.start)
    }

    /// Returns the allocated size of the buffer in bytes.
    pub fn heap_bytes(&self) -> usize {
        size_class(self.0.buffer.bytes.capacity())
    }
}

/// Writes `patch` at offset `at`, growing `bytes` if necessary. A gap before `at` is filled with
/// zeros.
pub fn write_at(bytes: &mut Vec<u8>, at: usize, patch: &[u8]) {
    let growth = (at + patch.len()).saturating_sub(bytes.len());
    if bytes.is_empty() {
        // Do not over-allocate for a new string, which may never grow again.
        bytes.reserve_exact(growth);
    } else {
        bytes.reserve(growth);
    }
    bytes.resize(bytes.len().max(at), 0);
    let (overwritten, appended) = patch.split_at(patch.len().min(bytes.len() - at));
    bytes[at..at + overwritten.len()].copy_from_slice(overwritten);
    bytes.extend_from_slice(appended);
}

impl From<Vec<u8>> for SharedBytes {
    fn from(bytes: Vec<u8>) -> Self {
        let end = bytes.len();
        let buffer = Buffer { bytes, owners: 1.into(), temporary: TemporaryMemory::default() };
        Self(ReplyBytes { buffer: Arc::new(buffer), start: 0, end })
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Deref for ReplyBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.buffer.bytes[self.start..self.end]
    }
}

impl fmt::Debug for ReplyBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplyBytes({} bytes)", self.len())
    }
}

impl fmt::Debug for SharedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedBytes({} bytes)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_write_allocates_the_exact_size() {
        let mut bytes = Vec::new();
        write_at(&mut bytes, 100_000, b"x");
        assert_eq!((bytes.len(), bytes.capacity()), (100_001, 100_001));
    }

    #[test]
    fn slice_is_shared_only_if_it_covers_most_of_the_buffer() {
        let whole = SharedBytes::from(b"SET key value".to_vec());
        let slice = whole.try_share(&whole[4..]).expect("the slice covers most of the buffer");
        assert_eq!(&slice[..], b"key value");
        assert!(
            whole.try_share(&whole[8..]).is_none(),
            "a small slice must not keep the buffer alive"
        );
        assert!(slice.try_share(&whole[..]).is_none() && slice.try_share(&[0; 9]).is_none());
        assert!(whole.into_buffer().is_none(), "the slice still shares the buffer");
        assert_eq!(slice.into_buffer().as_deref(), Some(&b"SET key value"[..]));
    }

    #[test]
    fn writes_do_not_affect_other_handles() {
        let whole = SharedBytes::from(b"SET key value\r\n".to_vec());
        let mut value = whole.slice(4..13);
        value.write_at(9, b"!");
        assert_eq!(&value[..], b"key value!");
        let sent = value.slice(0..3);
        value.write_at(12, b"x");
        assert_eq!((&value[..], &sent[..]), (&b"key value!\0\0x"[..], &b"key"[..]));
        drop(whole);
        let mut unshared = SharedBytes::from(b"0123456789".to_vec()).slice(2..8);
        unshared.write_at(1, b"ab");
        assert_eq!(&unshared[..], b"2ab567");
        unshared.write_at(5, b"cd");
        assert_eq!(&unshared[..], b"2ab56cd");
        let sent = unshared.clone();
        unshared.bytes_mut()[0] = b'x';
        unshared.bytes_mut()[6] = b'y';
        assert_eq!((&unshared[..], &sent[..]), (&b"xab56cy"[..], &b"2ab56cd"[..]));
    }
}
