//! A connection of the process to itself: its other end is a client of an event loop, as any other.

use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::net::UnixStream;

use crate::net::Socket;
use crate::server::Server;
use crate::session::{Caller, Message, Relay};

/// The least loaded event loop; one that is in the middle of something is the last choice.
pub(super) fn idlest_core(server: &Server) -> usize {
    let load = |core: &usize| {
        (server.stats[*core].busy_since.get() != 0, server.loads[*core].load(Ordering::Relaxed))
    };
    (0..server.cores()).min_by_key(load).unwrap_or(0)
}

/// Opens one to the idlest event loop, which takes it for that of `caller`.
pub(super) fn open(server: &Server, caller: Caller, relay: Arc<Relay>) -> io::Result<UnixStream> {
    let (ours, theirs) = StdUnixStream::pair()?;
    ours.set_nonblocking(true)?;
    theirs.set_nonblocking(true)?;
    let core = idlest_core(server);
    server.loads[core].fetch_add(1, Ordering::Relaxed);
    let socket = Socket::Unix(mio::net::UnixStream::from_std(theirs));
    server.post(core, Message::Relayed(socket, Box::new((caller, relay))));
    UnixStream::from_std(ours)
}
