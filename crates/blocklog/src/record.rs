//! The format of a record, and its location.
//!
//! ```text
//! ┌──────────────┬─────────────┬───────────────┬─────┬───────┬──────────────────┐
//! │ checksum u64 │ key len u32 │ value len u32 │ key │ value │ zeros, to 16 B   │  little-endian
//! └──────────────┴─────────────┴───────────────┴─────┴───────┴──────────────────┘
//! ```
//!
//! The key and the value are [encrypted](crate::cipher).
//!
//! The checksum is XXH3 of the lengths, the key and the value. Its seed is derived from the offset
//! of the record and from a random number that changes whenever the block is reused. A lost or
//! misdirected write therefore cannot make an old record pass for the current one.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cipher::Cipher;

/// Records start at multiples of this.
pub(crate) const RECORD_ALIGNMENT: usize = 16;
pub(crate) const HEADER_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 8;

/// The bits of a packed location.
const OFFSET_BITS: u32 = 44;
const LENGTH_BITS: u32 = 20;

/// The limits of what a location can describe: 256 TiB and 16 MiB.
pub(crate) const DEVICE_BYTES_MAX: u64 = (RECORD_ALIGNMENT as u64) << OFFSET_BITS;
pub(crate) const RECORD_BYTES_MAX: usize = (RECORD_ALIGNMENT << LENGTH_BITS) - RECORD_ALIGNMENT;

/// The offset and the size of a record, in eight bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Location(u64);

impl Location {
    pub(crate) fn new(offset: u64, size: usize) -> Self {
        debug_assert!(offset < DEVICE_BYTES_MAX && size <= RECORD_BYTES_MAX);
        Self((offset / RECORD_ALIGNMENT as u64) << LENGTH_BITS | (size / RECORD_ALIGNMENT) as u64)
    }

    /// Returns the offset on the device, in bytes.
    pub fn offset(self) -> u64 {
        (self.0 >> LENGTH_BITS) * RECORD_ALIGNMENT as u64
    }

    /// Returns the bytes that the record occupies, including its header and padding.
    pub fn size(self) -> usize {
        (self.0 & ((1 << LENGTH_BITS) - 1)) as usize * RECORD_ALIGNMENT
    }

    pub fn to_bits(self) -> u64 {
        self.0
    }

    /// The inverse of [`Location::to_bits`].
    pub fn from_bits(bits: u64) -> Self {
        Self(bits)
    }
}

/// The positions of the parts of a valid record, relative to its start.
#[derive(Debug, Clone)]
pub(crate) struct Parts {
    pub(crate) key: Range<usize>,
    pub(crate) value: Range<usize>,
}

impl Parts {
    pub(crate) fn size(&self) -> usize {
        self.value.end.next_multiple_of(RECORD_ALIGNMENT)
    }
}

/// Returns the bytes that a record occupies.
pub(crate) fn size(key: &[u8], value: &[u8]) -> usize {
    (HEADER_BYTES + key.len() + value.len()).next_multiple_of(RECORD_ALIGNMENT)
}

/// Writes a record to the start of `out`, which holds zeros.
pub(crate) fn encode(out: &mut [u8], key: &[u8], value: &[u8], cipher: Cipher<'_>) {
    let (value_start, end) = (HEADER_BYTES + key.len(), HEADER_BYTES + key.len() + value.len());
    out[8..12].copy_from_slice(&(key.len() as u32).to_le_bytes());
    out[12..16].copy_from_slice(&(value.len() as u32).to_le_bytes());
    out[HEADER_BYTES..value_start].copy_from_slice(key);
    out[value_start..end].copy_from_slice(value);
    cipher.apply(&mut out[HEADER_BYTES..end]);
    let checksum = xxh3_64_with_seed(&out[CHECKSUM_BYTES..end], cipher.seed());
    out[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
}

/// Decrypts the record at the start of `bytes`, and returns its parts. Returns `None` and changes
/// nothing if there is no valid one.
pub(crate) fn decode(bytes: &mut [u8], cipher: Cipher<'_>) -> Option<Parts> {
    let length = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
    let value_start = HEADER_BYTES.checked_add(length(8)?)?;
    let end = value_start.checked_add(length(12)?)?;
    let checksum = xxh3_64_with_seed(bytes.get(CHECKSUM_BYTES..end)?, cipher.seed());
    (bytes[..CHECKSUM_BYTES] == checksum.to_le_bytes()).then_some(())?;
    cipher.apply(&mut bytes[HEADER_BYTES..end]);
    Some(Parts { key: HEADER_BYTES..value_start, value: value_start..end })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_holds_the_largest_offset_and_size() {
        let offset = DEVICE_BYTES_MAX - RECORD_ALIGNMENT as u64;
        let location = Location::from_bits(Location::new(offset, RECORD_BYTES_MAX).to_bits());
        assert_eq!((location.offset(), location.size()), (offset, RECORD_BYTES_MAX));
    }

    #[test]
    fn every_bit_flip_truncation_and_other_seed_is_detected() {
        let (mut bytes, cipher) = ([0; 32], Cipher { key: &[1; 32], generation: 7, offset: 16 });
        encode(&mut bytes, b"a key", b"a value too", cipher);
        assert!(decode(&mut bytes, Cipher { generation: 8, ..cipher }).is_none());
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&mut flipped, cipher).is_none(), "bit {bit}");
            assert!(decode(&mut bytes[..bit / 8], cipher).is_none());
        }
        assert!(!bytes.ends_with(b"a value too"));
        let parts = decode(&mut bytes, cipher).expect("a record");
        assert_eq!(&bytes[parts.value], b"a value too");
    }
}
