//! The calls that differ between operating systems.
//!
//! [`linux`] and [`portable`] export the same items, and this module re-exports one of the two.
//! The `portable` feature selects the fallbacks on Linux too, so that they can be tested there. See
//! `docs/internals/portability.md`.

#[cfg(target_os = "linux")]
pub mod linux;
pub mod portable;
#[cfg(test)]
mod tests;

use std::os::fd::{AsFd, BorrowedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use smallvec::SmallVec;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;

/// Returns for each selector whether it has events, without consuming them or waiting. After an
/// error, none has any.
pub fn have_events<'a>(selectors: impl Iterator<Item = &'a mio::Registry>) -> SmallVec<[bool; 64]> {
    let fds = selectors.map(|it| PollFd::from_borrowed_fd(it.as_fd(), PollFlags::IN));
    let mut fds: SmallVec<[_; 64]> = fds.collect();
    _ = retry_on_intr(|| poll(&mut fds, Some(&Timespec::default())));
    fds.iter().map(|fd| !fd.revents().is_empty()).collect()
}

/// A readiness event for one socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ready {
    pub token: mio::Token,
    /// A read will return data, EOF or an error.
    pub readable: bool,
    pub writable: bool,
    /// The peer has closed its sending side.
    pub read_closed: bool,
}

/// One receive or send of a [`SocketRing`].
#[derive(Debug)]
pub struct Transfer<'a> {
    pub socket: BorrowedFd<'a>,
    pub buffer: TransferBuffer<'a>,
    /// What `recv` or `send` would have returned.
    pub result: Result<usize, Errno>,
}

#[derive(Debug)]
pub enum TransferBuffer<'a> {
    Receive(&'a mut [u8]),
    Send(&'a [u8]),
}

impl<'a> Transfer<'a> {
    #[inline]
    pub fn receive(socket: BorrowedFd<'a>, space: &'a mut [u8]) -> Self {
        Self { socket, buffer: TransferBuffer::Receive(space), result: Err(Errno::AGAIN) }
    }

    #[inline]
    pub fn send(socket: BorrowedFd<'a>, bytes: &'a [u8]) -> Self {
        Self { socket, buffer: TransferBuffer::Send(bytes), result: Err(Errno::AGAIN) }
    }
}
