//! Replies that are read as a whole.
//!
//! The decoder of `redis-protocol` has no limits, keeps no state between calls, and is recursive.
//! It therefore receives each reply once, when it is complete, and never an array. An array is read
//! element by element.

use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::types::RangeFrame;
use tokio::io::AsyncRead;
use tsubame_base::protocol::parse_i64;

use super::{PeerConnection, PeerError, READ_BYTES};

/// The maximum length of a status, an error, or the header of a bulk string.
pub const LINE_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of elements in the nested arrays of a reply.
const ELEMENTS_MAX: usize = 1024;

/// The buffer space that is reserved for a read of a line. Idle connections keep it.
const LINE_READ_BYTES: usize = 4096;

/// How much of an unexpected reply is shown in a message.
const PREVIEW_BYTES: usize = 64;

/// A RESP2 reply other than an array. Invalid UTF-8 in a status or an error is replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Status(String),
    Error(String),
    Integer(i64),
    Bulk(Bytes),
    Null,
}

impl Reply {
    /// Returns `true` for an error reply that starts with `prefix`.
    pub fn is_error(&self, prefix: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(prefix))
    }

    /// Returns the text of a status, or [the error](Self::unexpected) for another reply.
    pub fn into_status(self) -> Result<String, PeerError> {
        match self {
            Self::Status(text) => Ok(text),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the error for a reply that the caller cannot use: [`PeerError::Rejected`] for an
    /// error reply, and otherwise [`PeerError::Unexpected`].
    pub fn unexpected(self) -> PeerError {
        match self {
            Self::Error(text) => PeerError::Rejected(text),
            other => PeerError::Unexpected(other.to_string()),
        }
    }
}

/// Shows the first line of the reply, as it was sent.
impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) => write!(f, "+{text}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Integer(number) => write!(f, ":{number}"),
            Self::Bulk(bytes) => write!(f, "${}", bytes.len()),
            Self::Null => f.write_str("$-1"),
        }
    }
}

impl<S: AsyncRead + Unpin> PeerConnection<S> {
    /// Reads the next reply. Fails with [`PeerError::TooLong`] if a bulk string exceeds
    /// `bulk_bytes_max` or a line exceeds [`LINE_BYTES_MAX`], and with [`PeerError::Unexpected`]
    /// for an array.
    pub async fn read_reply(&mut self, bulk_bytes_max: usize) -> Result<Reply, PeerError> {
        let mut len = self.receive_line().await?;
        if let Some(bulk_len) = bulk_len(&self.input[..len]) {
            let bulk_len = usize::try_from(bulk_len).ok().filter(|len| *len <= bulk_bytes_max);
            let bulk_len = bulk_len.ok_or(PeerError::TooLong(bulk_bytes_max))?;
            len = (len + 2).saturating_add(bulk_len);
            // The buffer grows with the bytes that arrive, not with the declared length.
            while self.input.len() < len {
                self.receive(READ_BYTES.min(len - self.input.len())).await?;
            }
        }
        let frame = self.input.split_to(len).freeze();
        if len > LINE_READ_BYTES {
            // The buffer must not keep the allocation of a long reply.
            self.input = BytesMut::from(&self.input[..]);
        }
        let reply = decode(&frame).ok_or_else(|| unexpected(&frame))?;
        if reply.is_error("ERR Protocol error") {
            crate::log_protocol_error("another server", format_args!("it replied {reply}"));
        }
        Ok(reply)
    }

    /// Reads the next reply, and returns the elements of its nested arrays in order, each with its
    /// depth. Any other reply is one element of depth 0. Fails with [`PeerError::TooLong`] above
    /// [`ELEMENTS_MAX`] elements and arrays.
    pub async fn read_flattened(&mut self) -> Result<Vec<(usize, Reply)>, PeerError> {
        // The number of unread elements at each depth.
        let (mut elements, mut unread) = (Vec::new(), vec![1]);
        for _ in 0..ELEMENTS_MAX {
            let (len, depth) = (self.receive_line().await?, unread.len() - 1);
            unread[depth] -= 1;
            let header = self.input[..len].strip_prefix(b"*");
            match header.and_then(|count| parse_i64(count.trim_ascii_end())) {
                Some(count) => {
                    self.input.advance(len);
                    unread.push(count);
                }
                None => elements.push((depth, self.read_reply(LINE_BYTES_MAX).await?)),
            }
            while unread.pop_if(|count| *count <= 0).is_some() {}
            if unread.is_empty() {
                return Ok(elements);
            }
        }
        Err(PeerError::TooLong(ELEMENTS_MAX))
    }

    /// Discards the newlines that a primary sends while it prepares a snapshot, and waits for the
    /// start of a reply.
    pub async fn skip_keepalives(&mut self) -> Result<(), PeerError> {
        loop {
            let count = self.input.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
            self.input.advance(count);
            if !self.input.is_empty() {
                return Ok(());
            }
            self.receive(LINE_READ_BYTES).await?;
        }
    }

    /// Waits until the input starts with a complete line. Returns its length, including the
    /// newline.
    pub(super) async fn receive_line(&mut self) -> Result<usize, PeerError> {
        let mut searched = 0;
        loop {
            let end = self.input.len().min(LINE_BYTES_MAX);
            if let Some(at) = memchr::memchr(b'\n', &self.input[searched..end]) {
                return Ok(searched + at + 1);
            }
            if end == LINE_BYTES_MAX {
                return Err(PeerError::TooLong(LINE_BYTES_MAX));
            }
            searched = end;
            self.receive(LINE_READ_BYTES).await?;
        }
    }
}

/// Returns the length that `line` declares, if it is the header of a bulk string other than null.
pub(super) fn bulk_len(line: &[u8]) -> Option<u64> {
    parse_i64(line.strip_prefix(b"$")?.strip_suffix(b"\r\n")?)?.try_into().ok()
}

/// Logs and returns the error for bytes that are not a valid reply.
pub(super) fn unexpected(bytes: &[u8]) -> PeerError {
    let preview = bytes[..bytes.len().min(PREVIEW_BYTES)].trim_ascii_end();
    let error = PeerError::Unexpected(preview.escape_ascii().to_string());
    crate::log_protocol_error("another server", &error);
    error
}

/// Returns `None` unless `frame` is exactly one reply.
fn decode(frame: &Bytes) -> Option<Reply> {
    // The decoder does not check the two bytes after a bulk string.
    if frame.starts_with(b"*") || !frame.ends_with(b"\r\n") {
        return None;
    }
    // The crate's other frame types refuse an error that is not UTF-8, as one that quotes a key.
    let (decoded, _) = decode_range(frame).ok()?.filter(|(_, len)| *len == frame.len())?;
    let text = |(start, end)| String::from_utf8_lossy(&frame[start..end]).into_owned();
    match decoded {
        RangeFrame::SimpleString(range) => Some(Reply::Status(text(range))),
        RangeFrame::Error(range) => Some(Reply::Error(text(range))),
        RangeFrame::Integer(number) => Some(Reply::Integer(number)),
        RangeFrame::BulkString((start, end)) => Some(Reply::Bulk(frame.slice(start..end))),
        RangeFrame::Null => Some(Reply::Null),
        RangeFrame::Array(_) => None,
    }
}
