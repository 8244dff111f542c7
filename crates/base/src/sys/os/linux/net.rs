//! Readiness events, listeners and socket addresses.
#![expect(unsafe_code, reason = "other threads inspect the buffer that `epoll_pwait` fills")]

use std::cell::UnsafeCell;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mio::{Poll, Registry, Token};
use nix::libc;
use rustix::event::epoll::{self, EventData, EventFlags};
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
pub struct Readiness {
    /// Never empty.
    buffer: Arc<[Event]>,
    len: usize,
}

/// Lets other threads see whether a [`Readiness`] holds events.
///
/// A thread can be preempted after the kernel has removed events from its poll, and before the
/// system call returns. The probe therefore reads the buffer that the kernel writes to.
pub struct ReadinessProbe(Arc<[Event]>);

#[repr(C, align(4))]
struct Event(UnsafeCell<libc::epoll_event>);

const _: () = assert!(size_of::<Event>() == size_of::<libc::epoll_event>());

// SAFETY: only the one `Readiness` writes to an event. Other threads use `flags`.
unsafe impl Sync for Event {}

impl Event {
    /// The kernel reports no event without flags.
    #[inline]
    fn flags(&self) -> &AtomicU32 {
        // SAFETY: an event is aligned, and starts with its flags. All writes to them are atomic or
        // made by the kernel.
        unsafe { AtomicU32::from_ptr(self.0.get().cast()) }
    }
}

impl ReadinessProbe {
    /// Returns `true` from the moment that a wait takes events until [`Readiness::clear`].
    pub fn has_events(&self) -> bool {
        self.0[0].flags().load(Ordering::SeqCst) != 0
    }
}

impl Readiness {
    /// Creates a buffer for up to `events` events per wait.
    pub fn with_capacity(events: usize) -> Self {
        let event = |_| Event(UnsafeCell::new(libc::epoll_event { events: 0, u64: 0 }));
        Self { buffer: (0..events.max(1)).map(event).collect(), len: 0 }
    }

    pub fn probe(&self) -> ReadinessProbe {
        ReadinessProbe(self.buffer.clone())
    }

    /// Waits for an event, a signal or the timeout, which is rounded up to whole milliseconds.
    #[inline]
    pub fn wait(&mut self, poll: &mut Poll, timeout: Duration) -> io::Result<()> {
        self.clear();
        let timeout_ms = timeout.saturating_add(Duration::from_nanos(999_999)).as_millis();
        let timeout_ms = libc::c_int::try_from(timeout_ms).unwrap_or(libc::c_int::MAX);
        let (fd, events, max) = (poll.as_raw_fd(), self.buffer.as_ptr(), self.buffer.len());
        let no_mask = std::ptr::null::<libc::sigset_t>();
        // SAFETY: the buffer consists of `max` cells, and no reference to their contents exists.
        let count = unsafe {
            libc::syscall(libc::SYS_epoll_pwait, fd, events, max, timeout_ms, no_mask, 0usize)
        };
        match usize::try_from(count).map_err(|_| io::Error::last_os_error()) {
            Ok(count) => self.len = count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the number of events.
    #[inline]
    pub fn count(&self) -> usize {
        self.len
    }

    /// Returns `true` if the poll may have had more events.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.len == self.buffer.len()
    }

    /// Discards the events.
    #[inline]
    pub fn clear(&mut self) {
        self.len = 0;
        self.buffer[0].flags().store(0, Ordering::Release);
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Ready> + '_ {
        self.buffer[..self.len].iter().map(|event| {
            // SAFETY: writing to the buffer requires `&mut self`.
            let event = unsafe { *event.0.get() };
            let flags = EventFlags::from_bits_retain(event.events);
            let has = |wanted: EventFlags| flags.intersects(wanted);
            let read_closed = has(EventFlags::HUP | EventFlags::RDHUP);
            Ready {
                token: Token(event.u64 as usize),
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
