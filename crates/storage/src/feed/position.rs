//! Positions in the stream of a feed, which show whether its node has lost entries.

use tsubame_types::stream::StreamId;

/// The last ID that a stream has had at some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// A random number for a period in which one process has had the stream without interruption.
    /// Entries can only be lost between two terms.
    pub term: u64,
    pub last_id: StreamId,
}

impl Position {
    /// Returns `true` if the stream was behind this position when another term began at `start`.
    pub fn was_lost_before(self, start: Self) -> bool {
        self.term != start.term && self.last_id > start.last_id
    }

    /// Appends the term and the two parts of the ID, in 8 little-endian bytes each.
    pub fn write(self, out: &mut Vec<u8>) {
        out.extend([self.term, self.last_id.ms, self.last_id.seq].map(u64::to_le_bytes).concat());
    }

    /// Parses the result of [`Position::write`]. Returns it with the bytes that follow.
    pub fn parse(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let [term, ms, seq] = bytes.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some((Self { term, last_id: StreamId::new(ms, seq) }, &bytes[3 * size_of::<u64>()..]))
    }
}
