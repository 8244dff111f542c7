//! A connection to the target of MIGRATE.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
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
        Ok(Self { socket, received: Vec::new(), db: None, last_used: Instant::now() })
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
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.received) {
                let line: Vec<u8> = self.received.drain(..=end).collect();
                let text = line.strip_prefix(b"-").map(<[u8]>::trim_ascii_end);
                return Ok(text.map(|text| String::from_utf8_lossy(text).into_owned()));
            }
            if self.received.len() > LINE_BYTES_MAX {
                return Err(TransferError::Reading { timed_out: false });
            }
            self.received.reserve(READ_BYTES);
            match with_timeout(time_limit, self.socket.read_buf(&mut self.received)).await {
                Ok(0) => return Err(TransferError::Reading { timed_out: false }),
                Ok(_) => {}
                Err(timed_out) => return Err(TransferError::Reading { timed_out }),
            }
        }
    }
}
