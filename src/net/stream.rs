//! Sockets of threads that wait by tokio: links of replication, of migrations and of the cluster bus.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use super::socket::Socket;
use crate::tls::{Context, RECEIVED_BYTES_MAX, Session, Wire};

/// A connected socket, encrypted or not. Whoever gives up a write before it is done has to give up the connection.
#[derive(Debug)]
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream>),
}

/// An encrypted one.
#[derive(Debug)]
pub struct TlsStream {
    tcp: TcpStream,
    session: Session,
    /// Decrypted, and not read yet, from `read` on.
    decrypted: Vec<u8>,
    read: usize,
}

impl Wire for TcpStream {
    fn receive(&self, room: &mut [u8]) -> io::Result<usize> {
        self.try_read(room)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write(bytes)
    }
}

impl Stream {
    /// Goes on with a socket of an event loop.
    pub fn from_socket(socket: Socket) -> io::Result<Self> {
        Ok(match socket {
            Socket::Tcp(socket) => Self::Tcp(TcpStream::from_std(socket.into())?),
            Socket::Unix(socket) => Self::Unix(UnixStream::from_std(socket.into())?),
            Socket::Tls(mut socket) => {
                socket.session.hand_over();
                let tcp = TcpStream::from_std(socket.tcp.into())?;
                Self::Tls(Box::new(TlsStream::new(tcp, socket.session)))
            }
        })
    }

    /// A connection that we have opened to `host`: with a context it is encrypted from now on.
    pub async fn calling(
        socket: TcpStream,
        host: &str,
        tls: Option<Arc<Context>>,
    ) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self::Tcp(socket)) };
        TlsStream::new(socket, tls.calling(host).map_err(io::Error::other)?).greet().await
    }

    /// As [`Stream::calling`], for the called end on the admin port.
    pub async fn called_by_admin(socket: TcpStream, tls: Option<Arc<Context>>) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self::Tcp(socket)) };
        TlsStream::new(socket, tls.for_admin().map_err(io::Error::other)?).greet().await
    }

    /// As [`Stream::calling`], for the called end on the cluster bus.
    pub async fn called_by_node(socket: TcpStream, tls: Option<Arc<Context>>) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self::Tcp(socket)) };
        TlsStream::new(socket, tls.for_node().map_err(io::Error::other)?).greet().await
    }

    /// What encrypts it, if anything does.
    pub fn session(&self) -> Option<&Session> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => None,
            Self::Tls(socket) => Some(&socket.session),
        }
    }

    /// The socket of TCP, if it is one.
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
        Self { tcp, session, decrypted: Vec::new(), read: 0 }
    }

    /// Ends with the handshake.
    async fn greet(mut self) -> io::Result<Stream> {
        loop {
            let Self { tcp, session, decrypted, .. } = &mut self;
            let take = |part: &[u8]| decrypted.extend_from_slice(part);
            match session.receive(tcp, RECEIVED_BYTES_MAX, take) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            if !session.is_greeting() {
                return Ok(Stream::Tls(Box::new(self)));
            }
            let sends = session.has_unsent();
            let interest =
                if sends { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
            tcp.ready(interest).await?;
        }
    }

    fn poll_read(
        &mut self,
        cx: &mut TaskContext<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read < self.decrypted.len() {
            self.read += put(&self.decrypted[self.read..], room);
            if self.read == self.decrypted.len() {
                // Most connections are silent for most of the time.
                (self.decrypted, self.read) = (Vec::new(), 0);
            }
            return Poll::Ready(Ok(()));
        }
        let Self { tcp, session, decrypted, .. } = self;
        loop {
            let received = session.receive(tcp, RECEIVED_BYTES_MAX, |part| {
                decrypted.extend_from_slice(&part[put(part, room)..]);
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

/// Puts as much of `bytes` into the room as fits; answers how much that is.
fn put(bytes: &[u8], room: &mut ReadBuf<'_>) -> usize {
    let len = bytes.len().min(room.remaining());
    room.put_slice(&bytes[..len]);
    len
}

impl Drop for TlsStream {
    fn drop(&mut self) {
        self.session.end(&self.tcp);
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_read(cx, room),
            Self::Unix(socket) => Pin::new(socket).poll_read(cx, room),
            Self::Tls(socket) => socket.poll_read(cx, room),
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

    /// What was written has left already.
    fn poll_flush(self: Pin<&mut Self>, _: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_shutdown(cx),
            Self::Unix(socket) => Pin::new(socket).poll_shutdown(cx),
            Self::Tls(socket) => {
                socket.session.end(&socket.tcp);
                Pin::new(&mut socket.tcp).poll_shutdown(cx)
            }
        }
    }
}
