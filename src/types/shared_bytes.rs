//! Long byte strings, shared where they would be copied.
//!
//! A request that brings one, the key that keeps it and the replies that carry it have the same
//! buffer. It is freed by the lazy-free thread: to give hundreds of megabytes back takes milliseconds.

use std::fmt;
use std::ops::{Deref, Range};
use std::sync::Arc;

use super::size_class;
use crate::sys::{Temporary, lazy_free};

/// From how many bytes on a string is long.
pub const LONG_BYTES: usize = 256 * 1024;

/// A part of a shared buffer.
#[derive(Clone)]
pub struct SharedBytes {
    buffer: Arc<Buffer>,
    start: usize,
    end: usize,
}

struct Buffer(Vec<u8>, Temporary);

impl Drop for Buffer {
    fn drop(&mut self) {
        lazy_free::discard(std::mem::take(&mut self.0));
    }
}

impl SharedBytes {
    /// A buffer that does not count towards `maxmemory`, such as a reply.
    pub fn temporary(bytes: Vec<u8>) -> Self {
        let this = Self::from(bytes);
        this.buffer.1.set(this.heap_bytes());
        this
    }

    /// Makes a [temporary](Self::temporary) buffer count from now on.
    pub fn end_temporary(&self) {
        self.buffer.1.set(0);
    }

    /// The part at `range` of this part.
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(range.start <= range.end && range.end <= self.len());
        let (start, end) = (self.start + range.start, self.start + range.end);
        Self { buffer: self.buffer.clone(), start, end }
    }

    /// The part that `bytes` is, if it lies in this one and is most of the buffer: what keeps a part
    /// keeps all.
    pub fn part(&self, bytes: &[u8]) -> Option<Self> {
        let start = bytes.as_ptr().addr().checked_sub(self.as_ptr().addr())?;
        let is_inside = start + bytes.len() <= self.len();
        let is_most = bytes.len() > self.buffer.0.capacity() / 2;
        (is_inside && is_most).then(|| self.slice(start..start + bytes.len()))
    }

    /// The whole buffer, if nobody else has it.
    pub fn into_buffer(self) -> Option<Vec<u8>> {
        let mut buffer = Arc::into_inner(self.buffer)?;
        Some(std::mem::take(&mut buffer.0))
    }

    /// Writes over bytes from `at` on, and behind the end; what is missing before is zero.
    pub fn write_at(&mut self, at: usize, patch: &[u8]) {
        let (bytes, start) = self.own();
        write_at(bytes, start + at, patch);
        self.end = bytes.len();
    }

    /// The bytes, to be changed in place; nobody else sees that.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        let (bytes, start) = self.own();
        &mut bytes[start..]
    }

    /// The buffer, which ends where this part does, and where this part starts in it.
    fn own(&mut self) -> (&mut Vec<u8>, usize) {
        if Arc::get_mut(&mut self.buffer).is_none() {
            *self = Self::from(self.to_vec());
        }
        let buffer = Arc::get_mut(&mut self.buffer).expect("it has just been made");
        buffer.0.truncate(self.end);
        (&mut buffer.0, self.start)
    }

    /// Bytes that the buffer takes.
    pub fn heap_bytes(&self) -> usize {
        size_class(self.buffer.0.capacity())
    }
}

/// Writes over bytes from `at` on, and behind the end; what is missing before is zero.
pub fn write_at(bytes: &mut Vec<u8>, at: usize, patch: &[u8]) {
    let more = (at + patch.len()).saturating_sub(bytes.len());
    if bytes.is_empty() {
        // Nobody says that it goes on growing.
        bytes.reserve_exact(more);
    } else {
        bytes.reserve(more);
    }
    bytes.resize(bytes.len().max(at), 0);
    let (over, behind) = patch.split_at(patch.len().min(bytes.len() - at));
    bytes[at..at + over.len()].copy_from_slice(over);
    bytes.extend_from_slice(behind);
}

impl From<Vec<u8>> for SharedBytes {
    fn from(bytes: Vec<u8>) -> Self {
        let end = bytes.len();
        Self { buffer: Arc::new(Buffer(bytes, Temporary::default())), start: 0, end }
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.buffer.0[self.start..self.end]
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
    fn what_is_written_at_once_takes_no_more_room_than_it_needs() {
        let mut bytes = Vec::new();
        write_at(&mut bytes, 100_000, b"x");
        assert_eq!((bytes.len(), bytes.capacity()), (100_001, 100_001));
    }

    #[test]
    fn a_part_is_shared_if_it_is_most_of_the_buffer() {
        let whole = SharedBytes::from(b"SET key value".to_vec());
        let part = whole.part(&whole[4..]).expect("most of it");
        assert_eq!(&part[..], b"key value");
        assert!(whole.part(&whole[8..]).is_none(), "it would keep too much");
        assert!(part.part(&whole[..]).is_none() && part.part(&[0; 9]).is_none());
        assert!(whole.into_buffer().is_none(), "the part has it");
        assert_eq!(part.into_buffer().as_deref(), Some(&b"SET key value"[..]));
    }

    #[test]
    fn a_change_is_nobody_elses() {
        let whole = SharedBytes::from(b"SET key value\r\n".to_vec());
        let mut value = whole.slice(4..13);
        value.write_at(9, b"!");
        assert_eq!(&value[..], b"key value!");
        let sent = value.slice(0..3);
        value.write_at(12, b"x");
        assert_eq!((&value[..], &sent[..]), (&b"key value!\0\0x"[..], &b"key"[..]));
        drop(whole);
        let mut alone = SharedBytes::from(b"0123456789".to_vec()).slice(2..8);
        alone.write_at(1, b"ab");
        assert_eq!(&alone[..], b"2ab567");
        alone.write_at(5, b"cd");
        assert_eq!(&alone[..], b"2ab56cd");
        let sent = alone.clone();
        alone.bytes_mut()[0] = b'x';
        alone.bytes_mut()[6] = b'y';
        assert_eq!((&alone[..], &sent[..]), (&b"xab56cy"[..], &b"2ab56cd"[..]));
    }
}
