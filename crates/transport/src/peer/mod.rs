//! The client side of a RESP2 connection to another server: a primary, the target of a migration,
//! or the source of a backup or an import.
//!
//! This module does not know what the commands mean. The peer is not trusted: its replies are
//! limited in size, and reading them takes linear time.

mod reply;
#[cfg(test)]
mod tests;
mod transfer;

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use redis_protocol::resp2::encode::encode_borrowed;
use redis_protocol::resp2::types::BorrowedFrame;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

pub use self::reply::{LINE_BYTES_MAX, Reply};
pub use self::transfer::{EOF_MARKER_BYTES, Transfer};
use crate::stream::Stream;
use crate::tls::TlsContext;

/// The buffer space that is reserved for a read of a long reply or a stream.
const READ_BYTES: usize = 64 * 1024;

/// The size of one write, which limits how much TLS encrypts in advance.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// How often a waiting operation checks whether its timeout has changed.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why an exchange has failed. The connection is unusable afterwards, except after `Rejected`.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timeout")]
    Timeout,
    /// An error reply, without its `-`.
    #[error("{0}")]
    Rejected(String),
    #[error("a reply exceeds {0} bytes")]
    TooLong(usize),
    /// The start of an invalid reply, or of one that has the wrong type.
    #[error("unexpected reply: {0}")]
    Unexpected(String),
}

impl From<tokio::time::error::Elapsed> for PeerError {
    fn from(_: tokio::time::error::Elapsed) -> Self {
        Self::Timeout
    }
}

/// The arguments of `AUTH`.
#[derive(Clone)]
pub struct Credentials {
    /// `None` selects the form of `AUTH` that has only a password.
    pub user: Option<Vec<u8>>,
    pub password: Vec<u8>,
}

impl Credentials {
    /// Appends the `AUTH` command to a pipeline.
    pub fn write_auth(&self, out: &mut Vec<u8>) {
        let args = [Some(&b"AUTH"[..]), self.user.as_deref(), Some(&self.password[..])];
        write_request(out, args.into_iter().flatten());
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// A connection with its input buffer. An operation fails with [`PeerError::Timeout`] if it makes
/// no progress for the connection's timeout.
#[derive(Debug)]
pub struct PeerConnection<S = Stream> {
    socket: S,
    /// Bytes that have been received, but not returned.
    input: BytesMut,
    timeout: Timeout,
}

/// The source of a connection's timeout, which may change while an operation waits.
#[derive(Clone)]
struct Timeout(Arc<dyn Fn() -> Duration + Send + Sync>);

impl Timeout {
    fn fixed(limit: Duration) -> Self {
        Self(Arc::new(move || limit))
    }

    async fn run<T>(&self, operation: impl Future<Output = io::Result<T>>) -> Result<T, PeerError> {
        let (started, mut operation) = (Instant::now(), std::pin::pin!(operation));
        let mut remaining = self.0();
        loop {
            let waited = timeout(remaining.min(TIMEOUT_CHECK_INTERVAL), &mut operation).await;
            if let Ok(result) = waited {
                return Ok(result?);
            }
            remaining = self.0().saturating_sub(started.elapsed());
            if remaining.is_zero() {
                return Err(PeerError::Timeout);
            }
        }
    }
}

impl fmt::Debug for Timeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0().fmt(f)
    }
}

impl PeerConnection {
    /// Connects within `time_limit`, which also becomes the timeout. `source` is the local address,
    /// if the peer's address is of the same family.
    pub async fn connect(
        (host, port): (&str, u16),
        source: Option<IpAddr>,
        tls: Option<Arc<TlsContext>>,
        time_limit: Duration,
    ) -> Result<Self, PeerError> {
        let connecting =
            async { Stream::connect(connect_tcp(host, port, source).await?, host, tls).await };
        Ok(Self::new(timeout(time_limit, connecting).await??, time_limit))
    }
}

impl<S> PeerConnection<S> {
    pub fn new(socket: S, timeout: Duration) -> Self {
        Self { socket, input: BytesMut::new(), timeout: Timeout::fixed(timeout) }
    }

    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// Returns the socket, and a connection with another one that keeps the buffered input.
    pub fn replace_socket<T>(self, socket: T) -> (S, PeerConnection<T>) {
        (self.socket, PeerConnection { socket, input: self.input, timeout: self.timeout })
    }

    /// [`Duration::MAX`] disables the timeout.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = Timeout::fixed(timeout);
    }

    /// Takes the timeout from a setting. A change applies to a waiting operation within a second.
    pub fn follow_timeout(&mut self, setting: impl Fn() -> Duration + Send + Sync + 'static) {
        self.timeout = Timeout(Arc::new(setting));
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> PeerConnection<S> {
    /// Sends a command, and reads a reply of at most [`LINE_BYTES_MAX`].
    pub async fn request(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply, PeerError> {
        self.send(args).await?;
        self.read_reply(LINE_BYTES_MAX).await
    }

    /// Sends `AUTH`. Fails with [`PeerError::Rejected`] if the peer refuses the credentials.
    pub async fn authenticate(&mut self, credentials: &Credentials) -> Result<(), PeerError> {
        let mut request = Vec::new();
        credentials.write_auth(&mut request);
        self.write(&request).await?;
        self.read_reply(LINE_BYTES_MAX).await?.into_status().map(drop)
    }

    /// Returns a half that reads and a half that writes, which can be used concurrently.
    pub fn into_split(self) -> (PeerConnection<ReadHalf<S>>, PeerConnection<WriteHalf<S>>) {
        let Self { socket, input, timeout } = self;
        let (reader, writer) = tokio::io::split(socket);
        let reader = PeerConnection { socket: reader, input, timeout: timeout.clone() };
        (reader, PeerConnection { socket: writer, input: BytesMut::new(), timeout })
    }
}

impl<S: AsyncWrite + Unpin> PeerConnection<S> {
    /// Sends a command without waiting for its reply.
    pub async fn send(&mut self, args: &[impl AsRef<[u8]>]) -> Result<(), PeerError> {
        let mut request = Vec::new();
        write_request(&mut request, args.iter().map(AsRef::as_ref));
        self.write(&request).await
    }

    /// Sends bytes that are already encoded. It is not cancellation-safe.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), PeerError> {
        while !bytes.is_empty() {
            let part = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
            match self.timeout.run(self.socket.write(part)).await? {
                0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                len => bytes = &bytes[len..],
            }
        }
        self.timeout.run(self.socket.flush()).await
    }
}

impl<S: AsyncRead + Unpin> PeerConnection<S> {
    /// Appends the next bytes to `out` without decoding them, and returns their number, which is
    /// not 0. This is for a peer that sends commands, such as a primary. It is cancellation-safe.
    pub async fn read_raw(&mut self, out: &mut Vec<u8>) -> Result<usize, PeerError> {
        let buffered = std::mem::take(&mut self.input);
        if !buffered.is_empty() {
            out.extend_from_slice(&buffered);
            return Ok(buffered.len());
        }
        out.reserve(READ_BYTES);
        read_some(&mut self.socket, out, &self.timeout).await
    }

    /// Appends to the input buffer, with space for at least `room` bytes.
    async fn receive(&mut self, room: usize) -> Result<(), PeerError> {
        self.input.reserve(room);
        read_some(&mut self.socket, &mut self.input, &self.timeout).await.map(drop)
    }
}

async fn read_some(
    socket: &mut (impl AsyncRead + Unpin),
    out: &mut impl BufMut,
    timeout: &Timeout,
) -> Result<usize, PeerError> {
    match timeout.run(socket.read_buf(out)).await? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "connection closed by peer").into()),
        len => Ok(len),
    }
}

fn write_request<'a>(out: &mut Vec<u8>, args: impl Iterator<Item = &'a [u8]>) {
    let args: Vec<BorrowedFrame<'_>> = args.map(BorrowedFrame::BulkString).collect();
    let (request, start) = (BorrowedFrame::Array(&args), out.len());
    out.resize(start + request.encode_len(false), 0);
    encode_borrowed(&mut out[start..], &request, false).expect("the buffer has the exact size");
}

async fn connect_tcp(host: &str, port: u16, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in lookup_host((host, port)).await? {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4(),
            SocketAddr::V6(_) => TcpSocket::new_v6(),
        };
        let connecting = async {
            let socket = socket?;
            if let Some(source) = source.filter(|ip| ip.is_ipv4() == address.is_ipv4()) {
                socket.bind(SocketAddr::new(source, 0))?;
            }
            socket.connect(address).await
        };
        match connecting.await {
            Ok(socket) => return socket.set_nodelay(true).map(|()| socket),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
