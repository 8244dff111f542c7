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

use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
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
