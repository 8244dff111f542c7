//! Bulk construction of listpacks.

use super::encoding::Encoded;
use super::value::Value;
use super::{COUNT_UNKNOWN, END, HEADER, Listpack};
use crate::thin::Thin;

/// Builds a listpack of many entries in a temporary buffer, and allocates the result once.
pub struct Builder {
    pub(super) bytes: Vec<u8>,
    pub(super) count: usize,
}

impl Default for Builder {
    fn default() -> Self {
        Self::new()
    }
}

impl Builder {
    pub fn new() -> Self {
        Self { bytes: vec![0; HEADER], count: 0 }
    }

    /// Creates a builder for a listpack of `capacity` bytes.
    pub fn with_capacity(capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.resize(HEADER, 0);
        Self { bytes, count: 0 }
    }

    pub fn push(&mut self, value: &[u8]) {
        self.push_encoded(&Encoded::new(value));
    }

    #[inline]
    pub fn push_int(&mut self, value: i64) {
        match value {
            0..=127 => self.extend_encoded(&[value as u8, 1], 1),
            _ => self.push_encoded(&Encoded::int(value)),
        }
    }

    /// Appends `count` entries that are already encoded. They must be complete and well-formed.
    #[inline]
    pub(crate) fn extend_encoded(&mut self, entries: &[u8], count: usize) {
        self.bytes.extend_from_slice(entries);
        self.count += count;
    }

    pub fn push_value(&mut self, value: Value<'_>) {
        self.push_encoded(&value.into());
    }

    /// Returns the length in bytes of the listpack that [`Builder::finish`] would return.
    pub fn bytes(&self) -> usize {
        self.bytes.len() + 1
    }

    pub fn finish(self) -> Listpack {
        Listpack { bytes: Thin::new(&self.into_bytes()) }
    }

    /// Returns the encoded listpack.
    pub fn into_bytes(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let total = u32::try_from(self.bytes.len()).expect("a listpack must be smaller than 4 GiB");
        let count = u16::try_from(self.count).unwrap_or(COUNT_UNKNOWN);
        self.bytes[..4].copy_from_slice(&total.to_le_bytes());
        self.bytes[4..6].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }

    fn push_encoded(&mut self, entry: &Encoded<'_>) {
        let at = self.bytes.len();
        self.bytes.resize(at + entry.size(), 0);
        entry.write(&mut self.bytes[at..]);
        self.count += 1;
    }
}
