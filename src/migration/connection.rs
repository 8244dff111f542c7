//! A connection to the target of MIGRATE, or to a primary that answers a query.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tsubame_base::protocol::parse_i64;
use tsubame_storage::oplog::write_command;
use tsubame_transport::stream::Stream;
use tsubame_transport::tls::TlsContext;

use super::{MigrateBatch, MigrateTarget};

/// The size of one write. The timeout applies to each write separately.
const WRITE_CHUNK_BYTES: usize = 64 * 1024;

/// The buffer space that is reserved for each read.
const READ_BYTES: usize = 4096;

/// The maximum length of a reply line.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// An I/O failure during MIGRATE. The target may still have received the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum TransferError {
    #[error("IOERR error or timeout connecting to the client")]
    Connecting,
    #[error("IOERR error or timeout writing to target instance")]
    Writing { timed_out: bool },
    #[error("IOERR error or timeout reading to target instance")]
    Reading { timed_out: bool },
}

/// The target's replies to a batch.
#[derive(Debug, Default)]
pub(super) struct BatchReplies {
    /// The indexes of the keys that the target accepted.
    pub(super) migrated: Vec<usize>,
    /// The number of keys for which a reply was received.
    pub(super) count: usize,
    /// The first error reply.
    pub(super) first_error: Option<String>,
}

#[derive(Debug)]
pub(super) struct MigrateConnection {
    socket: Stream,
    received: Vec<u8>,
    /// The database that is selected on this connection, if known.
    db: Option<i64>,
    pub(super) last_used: Instant,
}

/// Runs one I/O step with a timeout. The error is `true` for a timeout and `false` for an I/O
/// error.
async fn with_timeout<T>(
    time_limit: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, bool> {
    timeout(time_limit, step).await.map_err(|_| true)?.map_err(|_| false)
}

impl MigrateConnection {
    /// Connects to `target`, using TLS if `tls` is set.
    pub(super) async fn open(
        target: &MigrateTarget,
        tls: Option<Arc<TlsContext>>,
        time_limit: Duration,
    ) -> Result<Self, TransferError> {
        let connecting = async {
            let socket = TcpStream::connect((target.host.as_str(), target.port)).await?;
            socket.set_nodelay(true)?;
            Stream::connect(socket, &target.host, tls).await
        };
        let socket =
            with_timeout(time_limit, connecting).await.map_err(|_| TransferError::Connecting)?;
        Ok(Self::new(socket))
    }

    pub(super) fn new(socket: Stream) -> Self {
        Self { socket, received: Vec::new(), db: None, last_used: Instant::now() }
    }

    /// Sends `preamble_count` commands with one-line replies, and one whose reply is a bulk string.
    /// Returns that string, or the first error. The connection is unusable after any error.
    pub(super) async fn query(
        &mut self,
        request: &[u8],
        preamble_count: usize,
        bytes_max: usize,
        time_limit: Duration,
    ) -> Result<Result<Vec<u8>, String>, TransferError> {
        let written = with_timeout(time_limit, self.socket.write_all(request)).await;
        written.map_err(|timed_out| TransferError::Writing { timed_out })?;
        for _ in 0..preamble_count {
            if let Some(error) = self.read_reply(time_limit).await? {
                return Ok(Err(error));
            }
        }
        let line = self.read_line(time_limit).await?;
        let len = line.trim_ascii_end().strip_prefix(b"$").and_then(parse_i64);
        let len = match len.and_then(|len| usize::try_from(len).ok()) {
            Some(len) if len <= bytes_max => len,
            Some(_) => return Ok(Err("more data than proto-max-bulk-len allows".to_owned())),
            None => return Ok(Err(error_text(&line).unwrap_or("no string".to_owned()))),
        };
        while self.received.len() < len + 2 {
            self.receive(time_limit).await?;
        }
        self.received.truncate(len);
        Ok(Ok(std::mem::take(&mut self.received)))
    }

    /// Sends a batch, and records the replies in `replies` as they arrive.
    pub(super) async fn send_batch(
        &mut self,
        batch: &MigrateBatch,
        replies: &mut BatchReplies,
    ) -> Result<(), TransferError> {
        let MigrateBatch { auth_command, target_db, timeout: time_limit, keys, requests, .. } =
            batch;
        let (mut preamble, mut preamble_count) =
            (auth_command.clone(), usize::from(!auth_command.is_empty()));
        if self.db != Some(*target_db) {
            let mut digits = itoa::Buffer::new();
            let number = digits.format(*target_db).as_bytes();
            write_command(&mut preamble, [&b"SELECT"[..], number].into_iter());
            preamble_count += 1;
        }
        self.db = None;
        for chunk in std::iter::once(&preamble[..]).chain(requests.chunks(WRITE_CHUNK_BYTES)) {
            let written = with_timeout(*time_limit, self.socket.write_all(chunk)).await;
            written.map_err(|timed_out| TransferError::Writing { timed_out })?;
        }
        for _ in 0..preamble_count {
            let reply = self.read_reply(*time_limit).await?;
            replies.first_error = replies.first_error.take().or(reply);
        }
        let is_preamble_ok = replies.first_error.is_none();
        for index in 0..keys.len() {
            let reply = self.read_reply(*time_limit).await?;
            replies.count += 1;
            if reply.is_none() && is_preamble_ok {
                replies.migrated.push(index);
            }
            replies.first_error = replies.first_error.take().or(reply);
        }
        if replies.first_error.is_none() {
            self.db = Some(*target_db);
        }
        Ok(())
    }

    /// Reads one reply. Returns the message of an error reply, or `None` for any other reply.
    async fn read_reply(&mut self, time_limit: Duration) -> Result<Option<String>, TransferError> {
        Ok(error_text(&self.read_line(time_limit).await?))
    }

    async fn read_line(&mut self, time_limit: Duration) -> Result<Vec<u8>, TransferError> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.received) {
                return Ok(self.received.drain(..=end).collect());
            }
            if self.received.len() > LINE_BYTES_MAX {
                return Err(TransferError::Reading { timed_out: false });
            }
            self.receive(time_limit).await?;
        }
    }

    async fn receive(&mut self, time_limit: Duration) -> Result<(), TransferError> {
        self.received.reserve(READ_BYTES);
        match with_timeout(time_limit, self.socket.read_buf(&mut self.received)).await {
            Ok(0) => Err(TransferError::Reading { timed_out: false }),
            Ok(_) => Ok(()),
            Err(timed_out) => Err(TransferError::Reading { timed_out }),
        }
    }
}

/// Returns the message of an error reply, or `None` for any other line.
fn error_text(line: &[u8]) -> Option<String> {
    let text = line.strip_prefix(b"-").map(<[u8]>::trim_ascii_end);
    text.map(|text| String::from_utf8_lossy(text).into_owned())
}
