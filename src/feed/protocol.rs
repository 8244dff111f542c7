//! The last argument of `XADD-RECORDS` and its reply, which are one string each.
//!
//! ```text
//! request = term (8 bytes) records
//! reply   = term start (position) end (position) log end (8 bytes) replicated offset (8 bytes)
//! ```
//!
//! Numbers are little-endian.

use tsubame_storage::feed::{Position, Record};

/// In place of a term, this accepts any.
const ANY_TERM: u64 = 0;

/// Records for a stream. A request without any only asks for its state.
#[derive(Debug)]
pub struct AppendRequest<'a> {
    /// The term of the sender's unconfirmed batches. In any other, nothing is appended.
    pub term: Option<u64>,
    pub records: Vec<Record<'a>>,
}

/// The state of a stream after a request.
#[derive(Debug, Clone, Copy)]
pub struct AppendReply {
    pub term_start: Position,
    pub end: Position,
    /// An offset in the node's log that follows all entries, except those of this request.
    pub log_end: u64,
    /// The offset that the live replicas have reached. It is `u64::MAX` if there are none to wait
    /// for.
    pub replicated_offset: u64,
}

impl<'a> AppendRequest<'a> {
    /// Returns `None` if the bytes are not a request.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (term, records) = bytes.split_first_chunk()?;
        let term = Some(u64::from_le_bytes(*term)).filter(|term| *term != ANY_TERM);
        Some(Self { term, records: Record::parse_list(records)? })
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = self.term.unwrap_or(ANY_TERM).to_le_bytes().to_vec();
        Record::write_list(self.records.iter().copied(), &mut out);
        out
    }
}

impl AppendReply {
    pub fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        self.term_start.write(&mut out);
        self.end.write(&mut out);
        out.extend([self.log_end, self.replicated_offset].map(u64::to_le_bytes).as_flattened());
        out
    }

    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let (term_start, rest) = Position::parse(bytes)?;
        let (end, rest) = Position::parse(rest)?;
        let [log_end, replicated_offset] =
            rest.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some(Self { term_start, end, log_end, replicated_offset })
    }
}
