//! Stream entry IDs: a time in Unix milliseconds and a sequence number.

use std::fmt;
use std::ops::Deref;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

impl StreamId {
    /// Sorts before all entries. No entry can have this ID.
    pub const ZERO: Self = Self { ms: 0, seq: 0 };
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    pub const fn new(ms: u64, seq: u64) -> Self {
        Self { ms, seq }
    }

    pub fn next(self) -> Option<Self> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    pub fn previous(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Returns a number that sorts like the ID.
    pub fn to_bits(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.seq)
    }

    pub fn from_bits(bits: u128) -> Self {
        Self { ms: (bits >> 64) as u64, seq: bits as u64 }
    }

    /// Returns the ID of an entry from its delta to this ID, the first of its node.
    pub(super) fn add_delta(self, ms: i64, seq: i64) -> Self {
        Self { ms: self.ms.wrapping_add_signed(ms), seq: self.seq.wrapping_add_signed(seq) }
    }

    /// Formats the ID as clients see it, for example `1526919030474-55`.
    pub fn to_text(self) -> IdText {
        let mut text = IdText { bytes: [0; IdText::LEN_MAX], len: 0 };
        let mut digits = itoa::Buffer::new();
        text.push(digits.format(self.ms).as_bytes());
        text.push(b"-");
        text.push(digits.format(self.seq).as_bytes());
        text
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// A formatted ID, stored inline to avoid an allocation.
pub struct IdText {
    bytes: [u8; Self::LEN_MAX],
    len: usize,
}

impl IdText {
    /// Two numbers of up to 20 digits and a dash.
    const LEN_MAX: usize = 41;

    fn push(&mut self, part: &[u8]) {
        self.bytes[self.len..self.len + part.len()].copy_from_slice(part);
        self.len += part.len();
    }
}

impl Deref for IdText {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_and_previous_carry_across_milliseconds() {
        for (id, next) in [((0, 0), (0, 1)), ((3, 7), (3, 8)), ((3, u64::MAX), (4, 0))] {
            let (id, next) = (StreamId::new(id.0, id.1), StreamId::new(next.0, next.1));
            assert_eq!((id.next(), next.previous()), (Some(next), Some(id)));
            assert!(id < next);
        }
        assert_eq!((StreamId::MAX.next(), StreamId::ZERO.previous()), (None, None));
    }

    #[test]
    fn to_text_matches_display() {
        for id in [StreamId::ZERO, StreamId::MAX, StreamId::new(1_526_919_030_474, 55)] {
            assert_eq!(*id.to_text(), *id.to_string().as_bytes());
        }
    }
}
