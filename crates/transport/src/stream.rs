//! Async sockets for the Tokio threads: replication, migration, the cluster bus and the admin port.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use super::socket::Socket;
use crate::tls::{RECEIVED_BYTES_MAX, Session, TlsContext, Transport, log_refusal};

/// A connected socket, with or without TLS. Writes are not cancellation-safe: after a cancelled
/// write, the connection must be dropped.
#[derive(Debug)]
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream>),
}

/// A TCP stream with its TLS session.
#[derive(Debug)]
pub struct TlsStream {
    tcp: TcpStream,
    session: Session,
    /// Decrypted data. The bytes from `read_pos` on have not been read yet.
    decrypted: Vec<u8>,
    read_pos: usize,
}

impl Transport for TcpStream {
    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.try_read(buffer)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write(bytes)
    }
}

impl Stream {
    /// Converts a socket taken from an event loop, keeping its TLS state.
    pub fn from_socket(socket: Socket) -> io::Result<Self> {
        Ok(match socket {
            Socket::Tcp(socket) => Self::Tcp(TcpStream::from_std(socket.into())?),
            Socket::Unix(socket) => Self::Unix(UnixStream::from_std(socket.into())?),
            Socket::Synthetic(_) => return Err(io::ErrorKind::Unsupported.into()),
            Socket::Tls(mut socket) => {
                socket.session.reset_pending_write();
                let tcp = TcpStream::from_std(socket.tcp.into())?;
                Self::Tls(Box::new(TlsStream::new(tcp, socket.session)))
            }
        })
    }

    /// Wraps an outgoing connection to `host`. If `tls` is set, performs the client side of the
    /// handshake.
    pub async fn connect(
        socket: TcpStream,
        host: &str,
        tls: Option<Arc<TlsContext>>,
    ) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self::Tcp(socket)) };
        TlsStream::new(socket, tls.connect(host).map_err(io::Error::other)?).handshake().await
    }

    /// Wraps an incoming connection on the admin port. If `tls` is set, performs the server side of
    /// the handshake.
    pub async fn accept_admin(socket: TcpStream, tls: Option<Arc<TlsContext>>) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self::Tcp(socket)) };
        TlsStream::new(socket, tls.accept_admin().map_err(io::Error::other)?).handshake().await
    }

    /// Like [`Stream::accept_admin`], with the TLS settings of the client port.
    pub async fn accept_client(
        socket: TcpStream,
        tls: Option<Arc<TlsContext>>,
    ) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self::Tcp(socket)) };
        TlsStream::new(socket, tls.accept_client().map_err(io::Error::other)?).handshake().await
    }

    /// Like [`Stream::accept_admin`], for the cluster bus.
    pub async fn accept_node(socket: TcpStream, tls: Option<Arc<TlsContext>>) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self::Tcp(socket)) };
        TlsStream::new(socket, tls.accept_node().map_err(io::Error::other)?).handshake().await
    }

    /// Returns the TLS session, if any.
    pub fn session(&self) -> Option<&Session> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => None,
            Self::Tls(socket) => Some(&socket.session),
        }
    }

    /// Returns the underlying TCP socket, or `None` for a Unix socket.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(socket) => Some(socket),
            Self::Unix(_) => None,
            Self::Tls(socket) => Some(&socket.tcp),
        }
    }
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Self::Tcp(socket) => socket.as_raw_fd(),
            Self::Unix(socket) => socket.as_raw_fd(),
            Self::Tls(socket) => socket.tcp.as_raw_fd(),
        }
    }
}

impl TlsStream {
    fn new(tcp: TcpStream, session: Session) -> Self {
        Self { tcp, session, decrypted: Vec::new(), read_pos: 0 }
    }

    /// Completes the TLS handshake.
    async fn handshake(mut self) -> io::Result<Stream> {
        // The address is unavailable once the peer has reset the connection.
        let peer = self.tcp.peer_addr();
        loop {
            let Self { tcp, session, decrypted, .. } = &mut self;
            let on_data = |part: &[u8]| decrypted.extend_from_slice(part);
            match session.receive(tcp, RECEIVED_BYTES_MAX, on_data) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => {
                    let listener = session.is_incoming().then(|| format_address(tcp.local_addr()));
                    log_refusal(&error, &format_address(peer), listener.as_deref());
                    return Err(error);
                }
            }
            if !session.is_handshake_pending() {
                return Ok(Stream::Tls(Box::new(self)));
            }
            let wants_write = session.has_unsent();
            let interest = if wants_write {
                Interest::READABLE | Interest::WRITABLE
            } else {
                Interest::READABLE
            };
            tcp.ready(interest).await?;
        }
    }

    fn poll_read(
        &mut self,
        cx: &mut TaskContext<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read_pos < self.decrypted.len() {
            self.read_pos += copy_into(&self.decrypted[self.read_pos..], buffer);
            if self.read_pos == self.decrypted.len() {
                // Free the buffer, because most connections are idle most of the time.
                (self.decrypted, self.read_pos) = (Vec::new(), 0);
            }
            return Poll::Ready(Ok(()));
        }
        let Self { tcp, session, decrypted, .. } = self;
        loop {
            let received = session.receive(tcp, RECEIVED_BYTES_MAX, |part| {
                decrypted.extend_from_slice(&part[copy_into(part, buffer)..]);
            });
            match received {
                Ok(_) => return Poll::Ready(Ok(())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(tcp.poll_read_ready(cx))?;
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    fn poll_write(&mut self, cx: &mut TaskContext<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.session.send(&self.tcp, bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.tcp.poll_write_ready(cx))?;
                }
                done => return Poll::Ready(done),
            }
        }
    }
}

fn format_address(address: io::Result<SocketAddr>) -> String {
    address.map_or_else(|_| "an unknown address".to_owned(), |address| address.to_string())
}

/// Copies as much of `bytes` into `buffer` as fits. Returns the number of bytes copied.
fn copy_into(bytes: &[u8], buffer: &mut ReadBuf<'_>) -> usize {
    let len = bytes.len().min(buffer.remaining());
    buffer.put_slice(&bytes[..len]);
    len
}

impl Drop for TlsStream {
    fn drop(&mut self) {
        self.session.close(&self.tcp);
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_read(cx, buffer),
            Self::Unix(socket) => Pin::new(socket).poll_read(cx, buffer),
            Self::Tls(socket) => socket.poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_write(cx, bytes),
            Self::Unix(socket) => Pin::new(socket).poll_write(cx, bytes),
            Self::Tls(socket) => socket.poll_write(cx, bytes),
        }
    }

    /// Completed writes are not buffered, so there is nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_shutdown(cx),
            Self::Unix(socket) => Pin::new(socket).poll_shutdown(cx),
            Self::Tls(socket) => {
                socket.session.close(&socket.tcp);
                Pin::new(&mut socket.tcp).poll_shutdown(cx)
            }
        }
    }
}
