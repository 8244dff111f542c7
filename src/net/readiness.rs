//! Waits for socket readiness events.
//!
//! On Linux this makes the raw system call on the descriptor of mio's `Poll`. The libc wrapper is a
//! thread cancellation point, which adds a call on entry and on exit in a multi-threaded process.

use std::io;
use std::time::Duration;

use mio::{Poll, Token};

/// A readiness event for one socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ready {
    pub(super) token: Token,
    /// A read will return data, EOF or an error.
    pub(super) readable: bool,
    pub(super) writable: bool,
    /// The peer has closed its sending side.
    pub(super) read_closed: bool,
}

pub(super) use imp::Readiness;

#[cfg(target_os = "linux")]
mod imp {
    use super::{Duration, Poll, Ready, Token, io};
    use rustix::buffer::spare_capacity;
    use rustix::event::Timespec;
    use rustix::event::epoll::{self, Event, EventFlags};
    use rustix::io::Errno;

    /// The events returned by the last wait.
    pub(in crate::net) struct Readiness(Vec<Event>);

    impl Readiness {
        /// Creates a buffer for up to `events` events per wait.
        pub(in crate::net) fn with_capacity(events: usize) -> Self {
            Self(Vec::with_capacity(events))
        }

        /// Waits for an event, a signal or the timeout, which is rounded up to whole milliseconds.
        pub(in crate::net) fn wait(&mut self, poll: &Poll, timeout: Duration) -> io::Result<()> {
            self.0.clear();
            let timeout = Timespec::try_from(timeout).unwrap_or_default();
            match epoll::wait(poll.registry(), spare_capacity(&mut self.0), Some(&timeout)) {
                Ok(_) | Err(Errno::INTR) => Ok(()),
                Err(error) => Err(error.into()),
            }
        }

        pub(in crate::net) fn iter(&self) -> impl Iterator<Item = Ready> + '_ {
            self.0.iter().map(|event| {
                let flags = event.flags;
                let has = |wanted: EventFlags| flags.intersects(wanted);
                let read_closed = has(EventFlags::HUP | EventFlags::RDHUP);
                Ready {
                    token: Token(event.data.u64() as usize),
                    readable: read_closed
                        || has(EventFlags::IN | EventFlags::PRI | EventFlags::ERR),
                    writable: has(EventFlags::OUT),
                    read_closed,
                }
            })
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod imp {
    use super::{Duration, Poll, Ready, io};

    /// The events returned by the last wait.
    pub(in crate::net) struct Readiness(mio::Events);

    impl Readiness {
        /// Creates a buffer for up to `events` events per wait.
        pub(in crate::net) fn with_capacity(events: usize) -> Self {
            Self(mio::Events::with_capacity(events))
        }

        /// Waits for an event or the timeout.
        pub(in crate::net) fn wait(
            &mut self,
            poll: &mut Poll,
            timeout: Duration,
        ) -> io::Result<()> {
            poll.poll(&mut self.0, Some(timeout))
        }

        pub(in crate::net) fn iter(&self) -> impl Iterator<Item = Ready> + '_ {
            self.0.iter().map(|event| Ready {
                token: event.token(),
                readable: event.is_readable() || event.is_error() || event.is_read_closed(),
                writable: event.is_writable(),
                read_closed: event.is_read_closed(),
            })
        }
    }
}
