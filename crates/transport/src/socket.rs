//! One type for TCP, Unix and TLS sockets, and one for their listeners.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use mio::event::Source;
use mio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use mio::{Interest, Registry, Token};
use rustix::buffer::Buffer;
use rustix::net::{RecvFlags, SendAncillaryBuffer};
use tsubame_base::sys::os;

use crate::tls::{Session, Tls, Transport};

/// Maximum plaintext size of a TLS record.
const TLS_PAYLOAD_BYTES: usize = 16 * 1024;

/// A connected socket.
#[derive(Debug)]
pub enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsSocket>),
    Synthetic(Box<SyntheticSocket>),
}

/// Lets a benchmark load a worker without system calls. It delivers the same requests again and
/// again, and discards the replies.
#[derive(Debug)]
pub struct SyntheticSocket {
    /// Never ready. It provides a descriptor.
    unused: (UnixStream, UnixStream),
    pipelines: VecDeque<Box<[u8]>>,
}

impl SyntheticSocket {
    /// Each read returns one of `pipelines`, which must hold complete requests of 32 KiB at most.
    pub fn new(pipelines: VecDeque<Box<[u8]>>) -> io::Result<Self> {
        Ok(Self { unused: UnixStream::pair()?, pipelines })
    }

    /// Copies the next pipeline to `buffer`. Returns its length, or 0 if there is none.
    pub fn receive(&mut self, buffer: &mut [u8]) -> usize {
        let Some(pipeline) = self.pipelines.pop_front() else { return 0 };
        let len = pipeline.len();
        buffer[..len].copy_from_slice(&pipeline);
        self.pipelines.push_back(pipeline);
        len
    }
}

/// A TCP socket with its TLS session.
#[derive(Debug)]
pub struct TlsSocket {
    pub(super) tcp: TcpStream,
    pub session: Session,
}

impl TlsSocket {
    /// Receives and decrypts data. See [`Session::receive`].
    pub fn receive(&mut self, max: usize, on_data: impl FnMut(&[u8])) -> io::Result<usize> {
        self.session.receive(&self.tcp, max, on_data)
    }
}

impl Transport for TcpStream {
    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::net::recv(self, buffer, RecvFlags::empty())?.0)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::net::send(self, bytes, os::NO_SIGPIPE)?)
    }
}

impl Socket {
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        // Register both directions at once. Their edges are reported together, so this causes no
        // extra wake-ups, and a short write needs no further system call.
        let interest = Interest::READABLE | Interest::WRITABLE;
        match self {
            Self::Tcp(socket) => socket.register(registry, token, interest),
            Self::Unix(socket) => socket.register(registry, token, interest),
            Self::Tls(socket) => socket.tcp.register(registry, token, interest),
            Self::Synthetic(_) => Ok(()),
        }
    }

    pub fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.deregister(registry),
            Self::Unix(socket) => socket.deregister(registry),
            Self::Tls(socket) => socket.tcp.deregister(registry),
            Self::Synthetic(_) => Ok(()),
        }
    }

    /// Returns the underlying TCP socket, or `None` for a Unix socket.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(socket) => Some(socket),
            Self::Unix(_) | Self::Synthetic(_) => None,
            Self::Tls(socket) => Some(&socket.tcp),
        }
    }

    /// Duplicates the descriptor, so that another thread can write to the socket directly. Returns
    /// `None` for TLS or on failure.
    pub fn try_clone_plaintext(&self) -> Option<OwnedFd> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => self.as_fd().try_clone_to_owned().ok(),
            Self::Tls(_) | Self::Synthetic(_) => None,
        }
    }

    /// Returns the peer and local addresses, formatted for `CLIENT LIST`.
    pub fn addresses(&self, unix_path: &str) -> (String, String) {
        let Some(socket) = self.tcp() else {
            return (format!("{unix_path}:0"), format!("{unix_path}:0"));
        };
        let show = |addr: io::Result<std::net::SocketAddr>| {
            addr.map_or_else(|_| "?:0".to_owned(), |addr| addr.to_string())
        };
        (show(socket.peer_addr()), show(socket.local_addr()))
    }

    /// Sends the TLS `close_notify` alert, by which the peer can tell a close from a broken
    /// connection. The socket itself is closed on drop.
    pub fn send_close_notify(&mut self) {
        if let Self::Tls(socket) = self {
            socket.session.close(&socket.tcp);
        }
    }

    pub fn fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

// I/O uses raw system calls. The libc wrappers are thread cancellation points, which adds a call on
// entry and on exit in a multi-threaded process. `recv` and `send` also bypass the file layer: with
// `read` and `write`, a server that does only I/O is 2-4% slower.
impl Socket {
    /// Receives into `buffer`, which may be the spare capacity of a vector. Must not be used for
    /// TLS sockets.
    #[inline]
    pub fn receive<B: Buffer<u8, Output = usize>>(&self, buffer: B) -> io::Result<usize> {
        Ok(rustix::net::recv(self.as_fd(), buffer, RecvFlags::empty())?.0)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(socket) => socket.as_fd(),
            Self::Unix(socket) => socket.as_fd(),
            Self::Tls(socket) => socket.tcp.as_fd(),
            Self::Synthetic(socket) => socket.unused.0.as_fd(),
        }
    }
}

impl Write for Socket {
    /// After `WouldBlock`, the caller must retry with the same bytes.
    #[inline]
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tls(socket) => socket.session.send(&socket.tcp, buf),
            Self::Synthetic(_) => Ok(buf.len()),
            _ => Ok(rustix::net::send(self.as_fd(), buf, os::NO_SIGPIPE)?),
        }
    }

    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        match (&*self, bufs) {
            (_, [only]) => self.write(only),
            (Self::Tcp(_) | Self::Unix(_), _) => {
                let control = &mut SendAncillaryBuffer::default();
                Ok(rustix::net::sendmsg(self.as_fd(), bufs, control, os::NO_SIGPIPE)?)
            }
            (_, [first, ..]) if first.len() >= TLS_PAYLOAD_BYTES => self.write(first),
            _ => {
                // Small buffers share one TLS record.
                let mut record = Vec::with_capacity(TLS_PAYLOAD_BYTES);
                for buf in bufs {
                    record
                        .extend_from_slice(&buf[..buf.len().min(TLS_PAYLOAD_BYTES - record.len())]);
                }
                self.write(&record)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A listening socket.
#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    Tls(TcpListener),
    Unix(UnixListener, std::path::PathBuf),
}

impl Listener {
    pub fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        os::register_listener(registry, self.as_fd(), token)
    }

    pub fn deregister(&self, registry: &Registry) -> io::Result<()> {
        os::deregister_listener(registry, self.as_fd())
    }

    pub fn accept(&self, tls: &Tls) -> io::Result<Socket> {
        let socket = match self {
            Self::Tcp(listener) | Self::Tls(listener) => listener.accept()?.0,
            Self::Unix(listener, _) => return Ok(Socket::Unix(listener.accept()?.0)),
        };
        // The server batches replies itself, so Nagle's algorithm would only add latency.
        let _ = socket.set_nodelay(true);
        if matches!(self, Self::Tcp(_)) {
            return Ok(Socket::Tcp(socket));
        }
        let context = tls.context().ok_or(io::ErrorKind::ConnectionRefused)?;
        let session = context.accept_client().map_err(io::Error::other)?;
        Ok(Socket::Tls(Box::new(TlsSocket { tcp: socket, session })))
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(listener) | Self::Tls(listener) => listener.as_fd(),
            Self::Unix(listener, _) => listener.as_fd(),
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Self::Unix(_, path) = self {
            let _ = std::fs::remove_file(path);
        }
    }
}
