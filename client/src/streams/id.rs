//! Stream entry IDs.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::value::{ArgWriter, FromReply, ToArg, Value};

/// The ID of a stream entry, written as `<ms>-<seq>`. IDs are ordered like the entries of a stream.
///
/// A command parameter for an ID accepts a `StreamId` or a string. Use a string for the special IDs
/// `*`, `-`, `+`, `$` and `>`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// The first part. In a generated ID, it is the server's Unix time in milliseconds.
    pub ms: u64,
    /// The sequence number, which orders the entries that have the same `ms`.
    pub seq: u64,
}

/// The error for a string that is not a valid [`StreamId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid stream ID: expected <ms>-<seq>, two unsigned 64-bit integers")]
#[non_exhaustive]
pub struct ParseStreamIdError;

impl StreamId {
    /// `0-0`, which is less than the ID of any entry.
    pub const ZERO: Self = Self::new(0, 0);

    /// Creates the ID `<ms>-<seq>`.
    pub const fn new(ms: u64, seq: u64) -> Self {
        Self { ms, seq }
    }

    /// Returns `(<ms>-<seq>`, a range bound that excludes this ID. Use it to request the next page
    /// of `XRANGE`, `XREVRANGE` or `XPENDING`. Requires Redis 6.2 or later.
    pub fn exclusive(self) -> String {
        format!("({self}")
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// Parses `<ms>-<seq>`. Both parts are required.
impl FromStr for StreamId {
    type Err = ParseStreamIdError;

    fn from_str(text: &str) -> Result<Self, ParseStreamIdError> {
        let (ms, seq) = text.split_once('-').ok_or(ParseStreamIdError)?;
        let parse = |part: &str| part.parse().map_err(|_| ParseStreamIdError);
        Ok(Self::new(parse(ms)?, parse(seq)?))
    }
}

impl ToArg for StreamId {
    fn write_arg(&self, out: ArgWriter<'_>) {
        out.bytes(self.to_string().as_bytes());
    }
}

impl FromReply for StreamId {
    fn from_reply(reply: Value) -> Result<Self> {
        let got = reply.kind();
        let bytes = Bytes::from_reply(reply)?;
        let id = std::str::from_utf8(&bytes).ok().and_then(|text| text.parse().ok());
        id.ok_or_else(|| Error::Convert { expected: "a stream ID", got: got.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_and_sort_numerically() {
        let ids = [StreamId::ZERO, StreamId::new(9, u64::MAX), StreamId::new(10, 2)];
        assert!(ids.is_sorted());
        for id in ids {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
    }

    #[test]
    fn malformed_ids_are_rejected() {
        for text in ["", "5", "5-", "-5", "1-2-3", "1-*", "$", "18446744073709551616-0"] {
            assert_eq!(text.parse::<StreamId>(), Err(ParseStreamIdError), "{text}");
        }
    }
}
