//! Readiness events, listeners and socket addresses.

use std::io;
use std::os::fd::BorrowedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use mio::{Poll, Registry, Token};
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{SendFlags, Shutdown};

use crate::sys::os::Ready;

/// The value of `multiplexing_api` in `INFO`.
pub const MULTIPLEXING_API: &str = "epoll";

/// The datagram socket of the syslog daemon.
pub const SYSLOG_PATH: &str = "/dev/log";

/// Keeps a `send` to a closed connection from raising `SIGPIPE`.
pub const NO_SIGPIPE: SendFlags = SendFlags::NOSIGNAL;

/// The events returned by the last wait.
///
/// This makes the raw system call on the descriptor of mio's `Poll`. The libc wrapper is a thread
/// cancellation point, which adds a call on entry and on exit in a multi-threaded process.
pub struct Readiness(Vec<Event>);

impl Readiness {
    /// Creates a buffer for up to `events` events per wait.
    pub fn with_capacity(events: usize) -> Self {
        Self(Vec::with_capacity(events))
    }

    /// Waits for an event, a signal or the timeout, which is rounded up to whole milliseconds.
    #[inline]
    pub fn wait(&mut self, poll: &mut Poll, timeout: Duration) -> io::Result<()> {
        self.0.clear();
        let timeout = Timespec::try_from(timeout).unwrap_or_default();
        match epoll::wait(poll.registry(), spare_capacity(&mut self.0), Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Ready> + '_ {
        self.0.iter().map(|event| {
            let flags = event.flags;
            let has = |wanted: EventFlags| flags.intersects(wanted);
            let read_closed = has(EventFlags::HUP | EventFlags::RDHUP);
            Ready {
                token: Token(event.data.u64() as usize),
                readable: read_closed || has(EventFlags::IN | EventFlags::PRI | EventFlags::ERR),
                writable: has(EventFlags::OUT),
                read_closed,
            }
        })
    }
}

/// Registers a listener with a poll. If several polls are waiting, a new connection wakes only one
/// of them.
pub fn register_listener(
    registry: &Registry,
    listener: BorrowedFd<'_>,
    token: Token,
) -> io::Result<()> {
    let flags = EventFlags::IN | EventFlags::ET | EventFlags::EXCLUSIVE;
    Ok(epoll::add(registry, listener, EventData::new_u64(token.0 as u64), flags)?)
}

/// Removes a listener from a poll, also after [`stop_listening`].
pub fn deregister_listener(registry: &Registry, listener: BorrowedFd<'_>) -> io::Result<()> {
    Ok(epoll::delete(registry, listener)?)
}

/// Frees the address of a TCP listener whose descriptor other threads still use. Their `accept`
/// then fails with `EINVAL`.
pub fn stop_listening(listener: BorrowedFd<'_>) -> io::Result<()> {
    Ok(rustix::net::shutdown(listener, Shutdown::Both)?)
}

/// Returns the address of a Unix socket in the abstract namespace.
pub fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Limits the data that a TCP socket holds without having sent it. The socket then becomes writable
/// whenever the peer has read a little, and not only after megabytes.
pub fn limit_unsent_bytes(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(&socket).set_tcp_notsent_lowat(bytes)
}
