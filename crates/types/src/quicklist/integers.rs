//! The encoding of a listpack that holds only integers: the difference of each from the previous
//! one, as a zigzag varint. Ascending IDs and timestamps take one or two bytes instead of 5 to 10.

use crate::listpack::{Builder, EMPTY_BYTES, Listpack, Value, encoded_int_size};

/// Appends the encoded entries to `out`. Returns `false` if [`decode`] would not restore them.
pub(super) fn encode(entries: &Listpack, out: &mut Vec<u8>) -> bool {
    let (mut previous, mut bytes) = (0, EMPTY_BYTES);
    for entry in entries {
        let Value::Int(int) = entry else { return false };
        let difference = int.wrapping_sub(std::mem::replace(&mut previous, int));
        let mut bits = (difference << 1 ^ difference >> 63) as u64;
        while bits >= 0x80 {
            out.push(bits as u8 | 0x80);
            bits >>= 7;
        }
        out.push(bits as u8);
        bytes += encoded_int_size(int);
    }
    // Another server may have stored an integer with more bytes than it needs.
    bytes == entries.bytes()
}

/// Returns the listpack, which has `len` bytes.
pub(super) fn decode(data: &[u8], len: usize) -> Vec<u8> {
    let mut entries = Builder::with_capacity(len);
    values(data).for_each(|int| entries.push_int(int));
    entries.into_bytes()
}

/// Returns the integers without building a listpack.
#[inline]
pub(super) fn values(mut data: &[u8]) -> impl Iterator<Item = i64> {
    let mut int = 0i64;
    std::iter::from_fn(move || {
        let mut byte = *data.split_off_first()?;
        let (mut bits, mut shift) = (u64::from(byte & 0x7F), 0);
        while byte >= 0x80 {
            (byte, shift) = (*data.split_off_first()?, shift + 7);
            bits |= u64::from(byte & 0x7F) << shift;
        }
        int = int.wrapping_add((bits >> 1) as i64 ^ -((bits & 1) as i64));
        Some(int)
    })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_is_reversible(ints in vec((any::<i64>(), 0..64u32), 0..50)) {
            let entries: Listpack = ints.iter().map(|(n, shift)| (n >> shift).to_string()).collect();
            let mut data = Vec::new();
            prop_assert!(encode(&entries, &mut data));
            prop_assert_eq!(decode(&data, entries.bytes()), entries.as_bytes());
        }
    }
}
