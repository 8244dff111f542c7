//! Fallbacks that use only POSIX and mio. `linux/` documents each item, and the comments here
//! describe the differences.
#![expect(unsafe_code, reason = "replaces the socket behind a borrowed descriptor")]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Poll, Registry, Token};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{AddressFamily, SendFlags, SocketType};
use rustix::process::{Signal, getpid, getppid, kill_process};
use rustix::time::ClockId;

use super::{Ready, Transfer};
use crate::sys::allocator;

pub const MULTIPLEXING_API: &str = "mio";
pub const SYSLOG_PATH: &str =
    if cfg!(target_os = "macos") { "/var/run/syslog" } else { "/dev/log" };
/// The Rust runtime ignores `SIGPIPE`.
pub const NO_SIGPIPE: SendFlags = SendFlags::empty();
/// This clock may stop during suspend.
pub const MONOTONIC_CLOCK: ClockId = ClockId::Monotonic;
pub const HAS_THREAD_CPU_TIME: bool = false;

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Readiness {
    events: mio::Events,
    has_events: Arc<AtomicBool>,
}

/// Sees the events only when the wait has returned.
pub struct ReadinessProbe(Arc<AtomicBool>);

impl ReadinessProbe {
    pub fn has_events(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

impl Readiness {
    pub fn with_capacity(events: usize) -> Self {
        Self { events: mio::Events::with_capacity(events), has_events: Arc::default() }
    }

    pub fn probe(&self) -> ReadinessProbe {
        ReadinessProbe(self.has_events.clone())
    }

    pub fn wait(&mut self, poll: &mut Poll, timeout: Duration) -> io::Result<()> {
        self.clear();
        match poll.poll(&mut self.events, Some(timeout)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => self.has_events.store(!self.events.is_empty(), Ordering::SeqCst),
        }
        Ok(())
    }

    pub fn count(&self) -> usize {
        self.events.iter().count()
    }

    pub fn is_full(&self) -> bool {
        self.count() == self.events.capacity()
    }

    pub fn clear(&mut self) {
        self.events.clear();
        self.has_events.store(false, Ordering::Release);
    }

    /// With kqueue, a socket has a separate event for each direction.
    pub fn iter(&self) -> impl Iterator<Item = Ready> + '_ {
        self.events.iter().map(|event| Ready {
            token: event.token(),
            readable: event.is_readable() || event.is_error() || event.is_read_closed(),
            writable: event.is_writable(),
            read_closed: event.is_read_closed(),
        })
    }
}

/// A new connection wakes all polls.
pub fn register_listener(
    registry: &Registry,
    listener: BorrowedFd<'_>,
    token: Token,
) -> io::Result<()> {
    registry.register(&mut SourceFd(&listener.as_raw_fd()), token, Interest::READABLE)
}

pub fn deregister_listener(registry: &Registry, listener: BorrowedFd<'_>) -> io::Result<()> {
    match registry.deregister(&mut SourceFd(&listener.as_raw_fd())) {
        // `stop_listening` has closed the registered socket.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// POSIX defines `shutdown` only for connected sockets. This closes the listener instead, by
/// putting an unbound socket in its place.
pub fn stop_listening(listener: BorrowedFd<'_>) -> io::Result<()> {
    let unbound = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    // SAFETY: both descriptors are open, and `dup2` replaces the second one atomically. It
    // therefore stays open and remains a TCP socket for its owner.
    if unsafe { nix::libc::dup2(unbound.as_raw_fd(), listener.as_raw_fd()) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(fcntl_setfd(listener, FdFlags::CLOEXEC)?)
}

pub fn abstract_socket_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(unsupported())
}

pub fn limit_unsent_bytes(_socket: BorrowedFd<'_>, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Returns the resident pages of the allocator, which omit code and stacks. Without jemalloc it
/// returns 0.
pub fn resident_bytes() -> u64 {
    allocator::usage()[2]
}

pub fn are_huge_pages_allowed() -> bool {
    false
}

pub fn allow_huge_pages(_is_allowed: bool) -> io::Result<()> {
    Ok(())
}

pub fn avoid_huge_pages(_addresses: Range<usize>) {}

pub fn release_code_pages() {}

pub fn release_huge_page_tails() {}

pub fn cgroup_memory_limit() -> Option<u64> {
    None
}

pub fn unmap_large_blocks_when_freed() {}

pub fn thread_id() -> u32 {
    0
}

pub fn thread_cpu_seconds(_thread: u32) -> (f64, f64) {
    (0.0, 0.0)
}

pub fn thread_report() -> io::Result<String> {
    Err(unsupported())
}

pub fn pin_thread(_cpus: impl Iterator<Item = usize>) -> io::Result<()> {
    Err(unsupported())
}

/// Links may be resolved.
pub fn program_path() -> io::Result<PathBuf> {
    std::env::current_exe()
}

pub fn reserve_space(_file: &File, _offset: u64, _len: u64) -> io::Result<()> {
    Err(unsupported())
}

pub fn boot_id() -> Option<&'static str> {
    None
}

/// A thread polls the ID of the parent, which changes when the parent exits.
pub fn terminate_with_parent() -> io::Result<()> {
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            std::thread::sleep(PARENT_POLL_INTERVAL);
        }
        // A process is always permitted to signal itself.
        _ = kill_process(getpid(), Signal::TERM);
    };
    std::thread::Builder::new().name("parent".into()).spawn(watch).map(drop)
}

pub fn oom_score_adj() -> Option<i32> {
    None
}

pub fn set_oom_score_adj(_score: i32) -> io::Result<()> {
    Err(unsupported())
}

pub fn arguments_len() -> Option<usize> {
    None
}

pub fn overwrite_arguments(_bytes: &[u8]) -> io::Result<()> {
    Err(unsupported())
}

pub fn accepting_user(_client: std::net::SocketAddr, _server: std::net::SocketAddr) -> Option<u32> {
    None
}

/// Has no values.
pub enum SocketRing {}

impl SocketRing {
    pub fn new() -> io::Result<Self> {
        Err(unsupported())
    }

    pub fn run(&mut self, _transfers: &mut [Transfer<'_>]) {
        match *self {}
    }
}

fn unsupported() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "not supported on this operating system")
}

pub fn periodic_timer(_period: Duration) -> io::Result<OwnedFd> {
    Err(io::ErrorKind::Unsupported.into())
}
