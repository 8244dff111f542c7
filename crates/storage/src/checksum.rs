//! The checksum at the end of RDB files and DUMP payloads.

use crc_fast::{CrcAlgorithm, Digest};

const ALGORITHM: CrcAlgorithm = CrcAlgorithm::Crc64Redis;

/// An incremental CRC64 in the Redis variant. Large updates are about ten times faster per byte
/// than updates of a few dozen bytes.
#[derive(Debug, Clone)]
pub struct Checksum(Digest);

impl Default for Checksum {
    fn default() -> Self {
        Self::new()
    }
}

impl Checksum {
    pub fn new() -> Self {
        Self(Digest::new(ALGORITHM))
    }

    /// Returns the checksum of `bytes`.
    pub fn compute(bytes: &[u8]) -> u64 {
        crc_fast::checksum(ALGORITHM, bytes)
    }

    /// Returns the checksum of `len` bytes after their `old` start has been replaced by `new`.
    pub fn with_start<const N: usize>(&self, len: u64, old: &[u8; N], new: &[u8; N]) -> u64 {
        // This CRC is linear, and that of zeros is zero.
        let difference = Self::compute(old) ^ Self::compute(new);
        self.value() ^ crc_fast::checksum_combine(ALGORITHM, difference, 0, len - N as u64)
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn value(&self) -> u64 {
        self.0.finalize()
    }
}

impl std::io::Write for Checksum {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incremental_checksum_matches_one_shot() {
        assert_eq!(Checksum::compute(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        let bytes: Vec<u8> = (0..10_000u32).map(|n| ((n * n) >> 3) as u8).collect();
        let mut sum = Checksum::new();
        bytes.chunks(777).for_each(|chunk| sum.update(chunk));
        assert_eq!(sum.value(), Checksum::compute(&bytes));
        let changed = Checksum::compute(&[b"abc", &bytes[3..]].concat());
        assert_eq!(sum.with_start(10_000, &[0, 0, 0], b"abc"), changed);
    }
}
