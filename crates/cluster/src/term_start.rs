//! The replication ID of a term of strong consistency.
//!
//! The ID says where its history starts, so any two copies of the data can be compared, also after
//! a restart. To Redis and Valkey it is 40 hexadecimal digits like any other:
//!
//! ```text
//! 75ba3e 00000000002a 000000000f4240 9c41d07e
//! marker term         start offset   random
//! ```

const MARKER: &str = "75ba3e";

/// The point at which the primary of a term continued the log of its predecessors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TermStart {
    pub term: u64,
    /// The replication offset in bytes.
    pub offset: u64,
}

impl TermStart {
    /// Returns a replication ID with the low 48 bits of the term and 56 bits of the offset.
    pub fn to_id(self, random: u32) -> String {
        let (term, offset) = (self.term & (u64::MAX >> 16), self.offset & (u64::MAX >> 8));
        format!("{MARKER}{term:012x}{offset:014x}{random:08x}")
    }

    /// Returns `None` if the replication ID does not belong to an elected primary.
    pub fn from_id(id: &str) -> Option<Self> {
        let digits = id.strip_prefix(MARKER)?;
        let number = |range| u64::from_str_radix(digits.get(range)?, 16).ok();
        Some(Self { term: number(0..12)?, offset: number(12..26)? })
    }
}
