//! Parses stream IDs: `ms-seq`, or `ms` with an implied sequence number.

use smallvec::SmallVec;
use tsubame_base::protocol::{Args, parse_u64};
use tsubame_types::stream::StreamId;

use crate::commands::CommandError;

/// The IDs of one command. Stored inline, because most commands have few.
pub(super) type Ids = SmallVec<[StreamId; 8]>;

pub(super) const INVALID_ID: CommandError =
    CommandError::err("Invalid stream ID specified as stream command argument");

/// Parses one component of an ID. Like Valkey and Redis, accepts leading whitespace, a plus sign
/// and leading zeros.
fn parse_component(text: &[u8]) -> Option<u64> {
    parse_u64(text).or_else(|| std::str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok())
}

/// Parses an ID, using `default_seq` if it has no sequence number.
fn parse_with_default(text: &[u8], default_seq: u64) -> Option<StreamId> {
    match memchr::memchr(b'-', text) {
        Some(at) => {
            Some(StreamId::new(parse_component(&text[..at])?, parse_component(&text[at + 1..])?))
        }
        None => Some(StreamId::new(parse_component(text)?, default_seq)),
    }
}

pub(super) fn parse_id(text: &[u8]) -> Result<StreamId, CommandError> {
    parse_with_default(text, 0).ok_or(INVALID_ID)
}

/// Parses all arguments as IDs, so that an invalid one is detected before anything is modified.
pub(super) fn parse_ids(args: &Args<'_>) -> Result<Ids, CommandError> {
    args.iter().map(parse_id).collect()
}

/// Parses an ID, `-` (the minimum) or `+` (the maximum).
pub(super) fn parse_bound(text: &[u8], default_seq: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => parse_with_default(text, default_seq).ok_or(INVALID_ID),
    }
}

/// Parses an exclusive bound, `(id`. Returns `None` if `text` is not one.
fn parse_exclusive(text: &[u8], default_seq: u64) -> Option<Result<StreamId, CommandError>> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => {
            Some(parse_with_default(id, default_seq).ok_or(INVALID_ID))
        }
        _ => None,
    }
}

/// Parses the start of a range and returns it as an inclusive bound.
pub(super) fn parse_start(text: &[u8]) -> Result<StreamId, CommandError> {
    match parse_exclusive(text, 0) {
        Some(id) => id?.next().ok_or(CommandError::err("invalid start ID for the interval")),
        None => parse_bound(text, 0),
    }
}

/// Parses the end of a range and returns it as an inclusive bound.
pub(super) fn parse_end(text: &[u8]) -> Result<StreamId, CommandError> {
    match parse_exclusive(text, u64::MAX) {
        Some(id) => id?.previous().ok_or(CommandError::err("invalid end ID for the interval")),
        None => parse_bound(text, u64::MAX),
    }
}

/// The ID argument of XADD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`
    Auto,
    /// `ms-*`
    AutoSeq(u64),
    Explicit(StreamId),
}

impl NewId {
    pub(super) fn parse(text: &[u8]) -> Result<Self, CommandError> {
        match text {
            b"*" => Ok(Self::Auto),
            [ms @ .., b'-', b'*'] => parse_component(ms).map(Self::AutoSeq).ok_or(INVALID_ID),
            _ => parse_id(text).map(Self::Explicit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_parsing_matches_valkey() {
        let id = |ms, seq| Ok(StreamId::new(ms, seq));
        for (text, expected) in [
            ("5", id(5, 0)),
            ("5-7", id(5, 7)),
            ("01-+1", id(1, 1)),
            (" 3- 1", id(3, 1)),
            ("18446744073709551615-18446744073709551615", Ok(StreamId::MAX)),
            ("18446744073709551616", Err(INVALID_ID)),
            ("", Err(INVALID_ID)),
            ("-", Err(INVALID_ID)),
            ("+", Err(INVALID_ID)),
            ("5-", Err(INVALID_ID)),
            ("-5", Err(INVALID_ID)),
            ("1-2-3", Err(INVALID_ID)),
            ("1-2 ", Err(INVALID_ID)),
            ("5-*", Err(INVALID_ID)),
        ] {
            assert_eq!(parse_id(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn range_bounds_may_be_exclusive_or_incomplete() {
        let id = |ms, seq| Ok(StreamId::new(ms, seq));
        assert_eq!((parse_start(b"5"), parse_end(b"5")), (id(5, 0), id(5, u64::MAX)));
        assert_eq!((parse_start(b"(5"), parse_end(b"(5")), (id(5, 1), id(5, u64::MAX - 1)));
        assert_eq!((parse_start(b"(5-2"), parse_end(b"(5-2")), (id(5, 3), id(5, 1)));
        assert_eq!((parse_start(b"-"), parse_end(b"+")), (id(0, 0), Ok(StreamId::MAX)));
        assert!(parse_start(b"(").is_err() && parse_start(b"(-").is_err());
        assert!(parse_end(b"(0-0").is_err());
    }
}
