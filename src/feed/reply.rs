//! The reply to `XADD-RECORDS`, which is one string.
//!
//! ```text
//! reply = term start (position) end (position) replicated ("0" or "1")
//! ```

use tsubame_storage::feed::Position;

/// The state of a stream after its node has appended a batch.
#[derive(Debug, Clone, Copy)]
pub struct AppendReply {
    pub term_start: Position,
    pub end: Position,
    /// The replicas have reached the `end` of the last batch. Until then, the sender polls.
    pub is_replicated: bool,
}

impl AppendReply {
    pub fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        self.term_start.write(&mut out);
        self.end.write(&mut out);
        out.push(b'0' + u8::from(self.is_replicated));
        out
    }

    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let (term_start, rest) = Position::parse(bytes)?;
        let (end, rest) = Position::parse(rest)?;
        Some(Self { term_start, end, is_replicated: rest == b"1" })
    }
}
