//! Maps keys to the 16,384 hash slots of a cluster.

use std::fmt;

/// The number of hash slots in a cluster.
pub const SLOT_COUNT: usize = 16384;

/// A hash slot, from 0 to 16383.
///
/// ```
/// use tsubame_client::Slot;
/// assert_eq!(Slot::of(b"foo"), Slot::new(12182).unwrap());
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Slot(u16);

impl Slot {
    /// Returns the slot of `key`: the CRC16 of its hash tag, or of the whole key if it has no tag,
    /// modulo 16384.
    ///
    /// ```
    /// use tsubame_client::Slot;
    /// assert_eq!(Slot::of(b"foo").get(), 12182);
    /// assert_eq!(Slot::of(b"{user1}.name"), Slot::of(b"{user1}.mail"));
    /// ```
    pub fn of(key: &[u8]) -> Self {
        Self(crc16::State::<crc16::XMODEM>::calculate(hash_tag(key)) % SLOT_COUNT as u16)
    }

    /// Returns the slot with this number, or `None` if the number is greater than 16383.
    ///
    /// ```
    /// use tsubame_client::Slot;
    /// assert!(Slot::new(16383).is_some() && Slot::new(16384).is_none());
    /// ```
    pub fn new(number: u16) -> Option<Self> {
        (usize::from(number) < SLOT_COUNT).then_some(Self(number))
    }

    /// Returns the slot number.
    ///
    /// ```
    /// assert_eq!(tsubame_client::Slot::of(b"foo").get(), 12182);
    /// ```
    pub fn get(self) -> u16 {
        self.0
    }

    /// Iterates over all slots in ascending order.
    pub(crate) fn all() -> impl Iterator<Item = Slot> {
        (0..SLOT_COUNT as u16).map(Self)
    }

    /// Returns a key of this slot that starts with `prefix`. The prefix must not have the hash tag
    /// of another slot.
    pub(crate) fn key_with_prefix(self, prefix: &[u8]) -> Vec<u8> {
        if Self::of(prefix) == self {
            return prefix.to_vec();
        }
        let mut start = crc16::State::<crc16::XMODEM>::new();
        start.update(prefix);
        let suffix = (0..u32::MAX).find(|n| {
            let mut state = start;
            state.update(itoa::Buffer::new().format(*n).as_bytes());
            state.get() % SLOT_COUNT as u16 == self.0
        });
        [prefix, suffix.expect("numbers reach every slot").to_string().as_bytes()].concat()
    }

    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Returns the part of `key` that is hashed: the bytes between the first `{` and the next `}`, or
/// the whole key if there are none.
fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    let inner = &key[open + 1..];
    match memchr::memchr(b'}', inner) {
        Some(len) if len > 0 => &inner[..len],
        _ => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_hash_to_known_slots() {
        for (key, slot) in [("foo", 12182), ("bar", 5061), ("", 0), ("123456789", 0x31c3)] {
            assert_eq!(Slot::of(key.as_bytes()).get(), slot, "{key}");
        }
    }

    #[test]
    fn hash_tag_must_be_closed_and_non_empty() {
        let hashes_whole_key = |key: &[u8]| hash_tag(key) == key;
        assert_eq!(hash_tag(b"a{b}c"), b"b");
        assert_eq!(hash_tag(b"{a}{b}"), b"a");
        assert_eq!(hash_tag(b"{{a}}"), b"{a");
        assert!(
            hashes_whole_key(b"a{}b{c}") && hashes_whole_key(b"a{b") && hashes_whole_key(b"a}b{")
        );
    }
}
