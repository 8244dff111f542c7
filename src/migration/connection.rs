//! A connection to the target of MIGRATE, or to a primary that answers a query.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tsubame_storage::oplog::write_command;
use tsubame_transport::peer::{PeerConnection, PeerError, Reply};

use super::MigrateBatch;

/// The replies of RESTORE to a format that the target does not know.
const FORMAT_ERRORS: [&str; 2] = ["ERR DUMP payload version", "ERR Bad data format"];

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
    /// The first error reply, other than those in `refused`.
    pub(super) first_error: Option<String>,
    /// The keys whose payload the target could not read, with its first reply to each.
    pub(super) refused: BTreeMap<usize, String>,
}

impl BatchReplies {
    fn record(&mut self, index: usize, error: Option<String>) {
        let first_refusal = self.refused.remove(&index);
        match error {
            None => self.migrated.push(index),
            Some(error) if FORMAT_ERRORS.iter().any(|it| error.starts_with(it)) => {
                self.refused.insert(index, first_refusal.unwrap_or(error));
            }
            error => self.first_error = self.first_error.take().or(error),
        }
    }
}

#[derive(Debug)]
pub(super) struct MigrateConnection {
    peer: PeerConnection,
    /// The database that is selected on this connection, if known.
    db: Option<i64>,
    pub(super) last_used: Instant,
}

impl MigrateConnection {
    pub(super) fn new(peer: PeerConnection) -> Self {
        Self { peer, db: None, last_used: Instant::now() }
    }

    /// Sends a command with a status as its reply, and one whose reply is a bulk string of at most
    /// `bytes_max`. The connection is unusable after any error.
    pub(super) async fn query(
        &mut self,
        request: &[u8],
        bytes_max: usize,
        time_limit: Duration,
    ) -> Result<Bytes, PeerError> {
        self.peer.set_timeout(time_limit);
        self.peer.write(request).await?;
        self.peer.read_reply(0).await?.into_status()?;
        match self.peer.read_reply(bytes_max).await? {
            Reply::Bulk(bytes) => Ok(bytes),
            other => Err(other.unexpected()),
        }
    }

    /// Sends a batch, and records the replies in `replies` as they arrive.
    pub(super) async fn send_batch(
        &mut self,
        batch: &MigrateBatch,
        replies: &mut BatchReplies,
    ) -> Result<(), TransferError> {
        let MigrateBatch { credentials, target_db, timeout, keys, requests, .. } = batch;
        let (mut preamble, mut preamble_count) = (Vec::new(), 0);
        if let Some(credentials) = credentials {
            credentials.write_auth(&mut preamble);
            preamble_count += 1;
        }
        if self.db.take() != Some(*target_db) {
            let mut digits = itoa::Buffer::new();
            let number = digits.format(*target_db).as_bytes();
            write_command(&mut preamble, [&b"SELECT"[..], number].into_iter());
            preamble_count += 1;
        }
        self.peer.set_timeout(*timeout);
        self.write(&preamble).await?;
        self.write(requests).await?;
        for _ in 0..preamble_count {
            let error = self.read_status().await?;
            replies.first_error = replies.first_error.take().or(error);
        }
        let is_preamble_ok = replies.first_error.is_none();
        for index in 0..keys.len() {
            let error = self.read_status().await?;
            replies.count += 1;
            if is_preamble_ok {
                replies.record(index, error);
            }
        }
        if replies.first_error.is_none() {
            self.db = Some(*target_db);
        }
        Ok(())
    }

    /// Sends other requests for some keys of the last batch, given with their indexes.
    pub(super) async fn resend(
        &mut self,
        requests: Vec<(usize, Vec<u8>)>,
        replies: &mut BatchReplies,
    ) -> Result<(), TransferError> {
        for (_, request) in &requests {
            self.write(request).await?;
        }
        for (index, _) in requests {
            replies.record(index, self.read_status().await?);
        }
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), TransferError> {
        self.peer.write(bytes).await.map_err(|error| TransferError::Writing {
            timed_out: matches!(error, PeerError::Timeout),
        })
    }

    /// Returns `None` for a status, and the message of an error reply. Any other reply fails the
    /// transfer, because it does not confirm that the target has the key.
    async fn read_status(&mut self) -> Result<Option<String>, TransferError> {
        match self.peer.read_reply(0).await.and_then(Reply::into_status) {
            Ok(_) => Ok(None),
            Err(PeerError::Rejected(text)) => Ok(Some(text)),
            Err(error) => {
                Err(TransferError::Reading { timed_out: matches!(error, PeerError::Timeout) })
            }
        }
    }
}
