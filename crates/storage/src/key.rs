//! Keys with their precomputed hash and slot.

use tsubame_base::shard::SLOTS;
use tsubame_types::table::hash_bytes;

static CRC16: crc::Crc<u16, crc::Table<16>> =
    crc::Crc::<u16, crc::Table<16>>::new(&crc::CRC_16_XMODEM);

/// A borrowed key name with its hash and slot.
#[derive(Debug, Clone, Copy)]
pub struct Key<'a> {
    pub bytes: &'a [u8],
    /// Keyed hash of the name. It selects the position in a table.
    pub hash: u64,
    /// The hash slot. It selects the shard and, in cluster mode, the node.
    pub slot: u16,
}

impl<'a> Key<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, hash: hash_bytes(bytes), slot: key_slot(bytes) }
    }

    #[inline]
    pub fn id(&self) -> KeyId {
        KeyId { hash: self.hash, slot: self.slot }
    }
}

/// Identifies a key for locking, without its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    pub hash: u64,
    pub slot: u16,
}

/// The hash and slot of a command argument, cached during routing so that they are computed only
/// once. [`crate::keyspace::Keyspace::key`] matches a hint to an argument by address and length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyHint {
    address: usize,
    len: usize,
    pub hash: u64,
    pub slot: u16,
}

impl KeyHint {
    #[inline]
    pub fn new(key: &Key<'_>) -> Self {
        Self {
            address: key.bytes.as_ptr().addr(),
            len: key.bytes.len(),
            hash: key.hash,
            slot: key.slot,
        }
    }

    #[inline]
    pub fn id(&self) -> KeyId {
        KeyId { hash: self.hash, slot: self.slot }
    }

    /// Returns the key if `bytes` is the slice that the hint was made for.
    #[inline]
    pub fn resolve<'a>(&self, bytes: &'a [u8]) -> Option<Key<'a>> {
        let is_same = bytes.as_ptr().addr() == self.address && bytes.len() == self.len;
        is_same.then_some(Key { bytes, hash: self.hash, slot: self.slot })
    }
}

/// Returns the slot of all keys that match `pattern`, if the pattern has no wildcard at all or none
/// before the end of its hash tag.
pub fn pattern_slot(pattern: &[u8]) -> Option<u16> {
    let wildcard = pattern.iter().position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    let literal_prefix = &pattern[..wildcard.unwrap_or(pattern.len())];
    let tag = literal_prefix.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &literal_prefix[open + 1..];
        rest.iter().position(|byte| *byte == b'}').map(|len| &rest[..len])
    });
    match tag {
        Some(tag) if !tag.is_empty() => Some(key_slot(tag)),
        _ => wildcard.is_none().then(|| key_slot(pattern)),
    }
}

/// Returns the hash slot of a key. If there is a non-empty hash tag between the first `{` and the
/// next `}`, only the tag is hashed.
///
/// The `crc16` crate reads one byte at a time, which would add 4% to the instructions of a
/// pipelined `GET`. It is the reference in the tests.
#[inline]
pub fn key_slot(key: &[u8]) -> u16 {
    if key.len() >= 64 {
        return key_slot_slow(key);
    }
    // Fast path for short keys without a hash tag: a single pass, four bytes at a time.
    let tables = CRC16.table();
    let (words, rest) = key.as_chunks::<4>();
    let mut crc = 0u16;
    for &[a, b, c, d] in words {
        if has_brace([a, b, c, d]) {
            return key_slot_slow(key);
        }
        let [high, low] = crc.to_be_bytes();
        crc = tables[3][usize::from(a ^ high)]
            ^ tables[2][usize::from(b ^ low)]
            ^ tables[1][usize::from(c)]
            ^ tables[0][usize::from(d)];
    }
    for &byte in rest {
        if byte == b'{' {
            return key_slot_slow(key);
        }
        let [high, low] = crc.to_be_bytes();
        crc = u16::from(low) << 8 ^ tables[0][usize::from(high ^ byte)];
    }
    crc & (SLOTS as u16 - 1)
}

/// Returns `true` if one of the bytes is `{`, using the SWAR test for a zero byte.
#[inline]
fn has_brace(bytes: [u8; 4]) -> bool {
    let word = u32::from_ne_bytes(bytes) ^ u32::from_ne_bytes([b'{'; 4]);
    word.wrapping_sub(0x0101_0101) & !word & 0x8080_8080 != 0
}

fn key_slot_slow(key: &[u8]) -> u16 {
    let tagged = memchr::memchr(b'{', key).and_then(|open| {
        let rest = &key[open + 1..];
        memchr::memchr(b'}', rest).filter(|len| *len > 0).map(|len| &rest[..len])
    });
    CRC16.checksum(tagged.unwrap_or(key)) & (SLOTS as u16 - 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn slots_match_redis_cluster() {
        // Expected values are replies of `CLUSTER KEYSLOT`.
        for (key, slot) in [
            ("foo", 12182),
            ("bar", 5061),
            ("", 0),
            ("{user1000}.following", 3443),
            ("{user1000}.followers", 3443),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
            ("foo{bar}{zap}", 5061),
            ("123456789", 12739),
        ] {
            assert_eq!(key_slot(key.as_bytes()), slot, "{key}");
        }
    }

    proptest! {
        /// The lengths are on both sides of the limit of the fast path.
        #[test]
        fn slots_match_the_crc16_crate(
            mut key in prop::collection::vec(any::<u8>(), 1..100),
            braces in prop::collection::vec((0usize..100, any::<bool>()), 0..4),
        ) {
            for (at, is_opening) in braces {
                let at = at % key.len();
                key[at] = if is_opening { b'{' } else { b'}' };
            }
            let rest = key.splitn(2, |byte| *byte == b'{').nth(1).unwrap_or_default();
            let hashed = match rest.iter().position(|byte| *byte == b'}') {
                Some(len @ 1..) => &rest[..len],
                _ => &key[..],
            };
            let expected = crc16::State::<crc16::XMODEM>::calculate(hashed) % SLOTS as u16;
            prop_assert_eq!(key_slot(&key), expected);
        }
    }
}
