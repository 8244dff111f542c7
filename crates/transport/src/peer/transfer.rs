//! Replies that are read in chunks, because they may not fit in memory: snapshots and long bulk
//! strings.
//!
//! ```text
//! $LENGTH\r\n BYTES \r\n           a bulk string
//! $LENGTH\r\n BYTES                a snapshot
//! $EOF:MARKER\r\n BYTES MARKER     a snapshot of unknown length
//! ```

use bytes::{Buf, Bytes};
use tokio::io::AsyncRead;

use super::reply::{bulk_len, unexpected};
use super::{PeerConnection, PeerError, READ_BYTES, Reply};

/// The length of the marker that ends a snapshot of unknown length.
pub const EOF_MARKER_BYTES: usize = 40;

/// The position in a reply that is read with [`PeerConnection::next_chunk`].
#[derive(Debug)]
pub struct Transfer(Rest);

#[derive(Debug)]
enum Rest {
    /// This many bytes, and then `trailer`.
    Counted { len: u64, trailer: &'static [u8] },
    /// The bytes before this marker. The primary sends nothing after it until the replica
    /// acknowledges.
    Marked([u8; EOF_MARKER_BYTES]),
}

impl Transfer {
    /// Returns the number of bytes that have not been read, if it is known.
    pub fn remaining_bytes(&self) -> Option<u64> {
        match self.0 {
            Rest::Counted { len, .. } => Some(len),
            Rest::Marked(_) => None,
        }
    }
}

impl Rest {
    const NOTHING: Self = Self::Counted { len: 0, trailer: b"" };
}

impl<S: AsyncRead + Unpin> PeerConnection<S> {
    /// Reads the header of a bulk string. Returns `None` for null, and
    /// [an error](Reply::unexpected) for any other reply.
    pub async fn start_bulk(&mut self) -> Result<Option<Transfer>, PeerError> {
        let line_len = self.receive_line().await?;
        if let Some(len) = bulk_len(&self.input[..line_len]) {
            self.input.advance(line_len);
            return Ok(Some(Transfer(Rest::Counted { len, trailer: b"\r\n" })));
        }
        match self.read_reply(0).await? {
            Reply::Null => Ok(None),
            other => Err(other.unexpected()),
        }
    }

    /// Waits for the header of a snapshot. Returns [an error](Reply::unexpected) for any other
    /// reply.
    pub async fn start_snapshot(&mut self) -> Result<Transfer, PeerError> {
        self.skip_keepalives().await?;
        let line_len = self.receive_line().await?;
        let line = &self.input[..line_len];
        let marker = line.strip_prefix(b"$EOF:").and_then(|rest| rest.strip_suffix(b"\r\n"));
        let rest = match (bulk_len(line), marker.map(<[u8; EOF_MARKER_BYTES]>::try_from)) {
            (Some(len), _) => Rest::Counted { len, trailer: b"" },
            (_, Some(Ok(marker))) => Rest::Marked(marker),
            _ => return Err(self.read_reply(0).await?.unexpected()),
        };
        self.input.advance(line_len);
        Ok(Transfer(rest))
    }

    /// Returns the next bytes of `transfer`, which are not empty, or `None` at its end.
    pub async fn next_chunk(
        &mut self,
        Transfer(rest): &mut Transfer,
    ) -> Result<Option<Bytes>, PeerError> {
        loop {
            let available = self.input.len();
            let chunk = match rest {
                Rest::Counted { len: 0, trailer } if available >= trailer.len() => {
                    if !self.input.starts_with(trailer) {
                        return Err(unexpected(&self.input));
                    }
                    self.input.advance(trailer.len());
                    *rest = Rest::NOTHING;
                    return Ok(None);
                }
                Rest::Counted { len, .. } => {
                    let count = (*len).min(available as u64);
                    *len -= count;
                    self.input.split_to(count as usize)
                }
                Rest::Marked(marker) if self.input[..] == marker[..] => {
                    self.input.clear();
                    *rest = Rest::NOTHING;
                    return Ok(None);
                }
                // The last bytes may be the marker, or a part of it.
                Rest::Marked(_) => self.input.split_to(available.saturating_sub(EOF_MARKER_BYTES)),
            };
            if !chunk.is_empty() {
                return Ok(Some(chunk.freeze()));
            }
            self.receive(READ_BYTES).await?;
        }
    }
}
