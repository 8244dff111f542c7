//! Buffers for direct I/O.

use std::ops::{Deref, DerefMut};

/// A buffer of fixed length that starts at an aligned address. Its bytes do not move with it.
#[derive(Debug)]
pub struct AlignedBuffer {
    bytes: Vec<u8>,
    start: usize,
}

impl AlignedBuffer {
    /// Returns `len` zeros. `alignment` must be a power of two.
    pub fn new(len: usize, alignment: usize) -> Self {
        let mut bytes = vec![0; len + alignment - 1];
        let start = bytes.as_ptr().addr().wrapping_neg() % alignment;
        bytes.truncate(start + len);
        Self { bytes, start }
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..]
    }
}
