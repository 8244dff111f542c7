//! The byte stream of a bus connection, after its TLS and authentication handshakes.
//!
//! Hides from the link whether the bytes are sent directly or in authenticated records.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::watch;
use tsubame_base::sys::monotonic_ms;
use tsubame_transport::stream::Stream;

use super::auth::{self, AuthError, Direction, PAYLOAD_BYTES_MAX, Record, Session};
use super::keys::AuthPolicy;
use crate::state::{Handshake, Proof};

/// Peers retry several times a second, so failures are logged as warnings only this often.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// The room that is made for a message before its bytes arrive. A heartbeat fits into it.
const RESERVED_BYTES_MAX: usize = 16 << 10;

/// The current authentication settings. They change with CONFIG SET and with the users.
pub type PolicyWatch = watch::Receiver<Arc<AuthPolicy>>;

/// A connection that may carry messages.
pub(super) struct Channel {
    stream: Stream,
    session: Option<Session>,
    /// Bytes of the first message that were read to find out whether the peer authenticates.
    prefix: Vec<u8>,
    policy: PolicyWatch,
}

impl Channel {
    /// Opens an outbound channel. `connect` is called a second time if authentication is optional
    /// and the peer rejects it.
    pub(super) async fn open<F: Future<Output = io::Result<Stream>>>(
        connect: impl Fn() -> F,
        policy: PolicyWatch,
        handshake: Handshake,
    ) -> Result<Self, AuthError> {
        let current = policy.borrow().clone();
        let handshake = if current.is_required() { Handshake::Required } else { handshake };
        let (mut stream, mut session) = (connect().await?, None);
        if current.is_enabled() && handshake != Handshake::Skipped {
            match auth::initiate(&mut stream, &current).await {
                Ok(established) => session = Some(established),
                Err(error) if handshake == Handshake::Required => return Err(error),
                Err(error) => {
                    // Redis and Valkey cannot prove a password, so that is no cause for a warning.
                    if !current.admission().needs_password {
                        log_failure(peer_addr(&stream), &error);
                    }
                    stream = connect().await?;
                }
            }
        }
        Ok(Self { stream, session, prefix: Vec::new(), policy })
    }

    /// Authenticates the peer of an inbound connection as the policy requires.
    pub(super) async fn accept(mut stream: Stream, policy: PolicyWatch) -> Result<Self, AuthError> {
        let current = policy.borrow().clone();
        let (mut session, mut prefix) = (None, Vec::new());
        if current.is_enabled() {
            match auth::read_array(&mut stream).await? {
                auth::MAGIC => session = Some(auth::respond(&mut stream, &current).await?),
                _ if current.is_required() => return Err(AuthError::NotOffered),
                start => prefix = start.to_vec(),
            }
        }
        Ok(Self { stream, session, prefix, policy })
    }

    pub(super) fn peer(&self) -> Option<SocketAddr> {
        peer_addr(&self.stream)
    }

    /// Returns what the handshake has proved.
    pub(super) fn proof(&self) -> Proof {
        self.session.as_ref().map_or(Proof::None, |session| session.incoming.proof)
    }

    /// Completes when authentication becomes required, unless this channel is authenticated.
    pub(super) fn wait_until_forbidden(&self) -> impl Future<Output = ()> + use<> {
        let (mut policy, is_authenticated) = (self.policy.clone(), self.session.is_some());
        async move {
            if is_authenticated || policy.wait_for(|policy| policy.is_required()).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    pub(super) fn split(self) -> (Reader, Writer) {
        let (from, to) = tokio::io::split(self.stream);
        let (incoming, outgoing) = self.session.map(|it| (it.incoming, it.outgoing)).unzip();
        // A buffer lets a record be read with one system call. Plain messages are read unbuffered.
        let from = BufReader::with_capacity(if incoming.is_some() { 4096 } else { 1 }, from);
        let (buffer, policy) = (self.prefix, self.policy);
        let reader = Reader { stream: from, incoming, buffer, consumed: 0, policy: policy.clone() };
        (reader, Writer { stream: to, outgoing, policy })
    }
}

/// The receiving half of a [`Channel`].
pub(super) struct Reader {
    stream: BufReader<ReadHalf<Stream>>,
    incoming: Option<Direction>,
    /// The payload of the last record, or the prefix of an unauthenticated connection.
    buffer: Vec<u8>,
    consumed: usize,
    policy: PolicyWatch,
}

impl Reader {
    /// Returns what the last record has proved.
    pub(super) fn proof(&self) -> Proof {
        self.incoming.as_ref().map_or(Proof::None, |incoming| incoming.proof)
    }

    /// Consumes `prefix` if the input starts with it. Returns `true` if it does.
    pub(super) async fn strip_prefix(&mut self, prefix: &[u8]) -> Result<bool, AuthError> {
        let mut start = Vec::new();
        self.fill(&mut start, prefix.len()).await?;
        let has_prefix = start == prefix;
        if !has_prefix {
            self.buffer.splice(..std::mem::take(&mut self.consumed), start);
        }
        Ok(has_prefix)
    }

    /// Appends to `bytes` until it is `len` long. It grows with the data that arrives, not with the
    /// length that the peer announced.
    pub(super) async fn fill(&mut self, bytes: &mut Vec<u8>, len: usize) -> Result<(), AuthError> {
        loop {
            let buffered = &self.buffer[self.consumed..];
            let taken = buffered.len().min(len - bytes.len());
            bytes.extend_from_slice(&buffered[..taken]);
            self.consumed += taken;
            let missing = len - bytes.len();
            if missing == 0 {
                return Ok(());
            }
            (self.buffer, self.consumed) = (Vec::new(), 0);
            if let Some(incoming) = &mut self.incoming {
                let record = Record::read(&mut self.stream, PAYLOAD_BYTES_MAX).await?;
                self.buffer = incoming.open(&self.policy.borrow(), record)?;
                continue;
            }
            bytes.reserve(missing.min(RESERVED_BYTES_MAX));
            if (&mut self.stream).take(missing as u64).read_buf(bytes).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }
}

/// The sending half of a [`Channel`].
pub(super) struct Writer {
    stream: WriteHalf<Stream>,
    outgoing: Option<Direction>,
    policy: PolicyWatch,
}

impl Writer {
    pub(super) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(outgoing) = &mut self.outgoing else { return self.stream.write_all(bytes).await };
        for payload in bytes.chunks(PAYLOAD_BYTES_MAX) {
            let record = outgoing.seal(&self.policy.borrow(), payload);
            self.stream.write_all(&record).await?;
        }
        Ok(())
    }
}

/// Logs why a connection failed. Only authentication failures are warnings.
pub(super) fn log_failure(peer: Option<impl std::fmt::Display>, error: &AuthError) {
    static NEXT_WARNING_MS: AtomicU64 = AtomicU64::new(0);
    let peer = peer.map_or_else(|| "an unknown address".to_owned(), |peer| peer.to_string());
    let now = monotonic_ms();
    if matches!(error, AuthError::Io(_)) || now < NEXT_WARNING_MS.load(Ordering::Relaxed) {
        tracing::debug!("Cluster bus connection with {peer} failed: {error}");
    } else {
        NEXT_WARNING_MS.store(now + WARNING_INTERVAL_MS, Ordering::Relaxed);
        tracing::warn!("Cluster bus authentication with {peer} failed: {error}");
    }
}

fn peer_addr(stream: &Stream) -> Option<SocketAddr> {
    stream.tcp().and_then(|tcp| tcp.peer_addr().ok())
}
