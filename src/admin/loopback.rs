//! In-process connections from the admin port to a worker, which treats them as normal clients.

use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::net::UnixStream;
use tsubame_transport::socket::Socket;

use crate::server::Server;
use crate::session::{Message, Relay, RelayedClient};

/// Returns the worker with the fewest connections, preferring workers that are currently idle.
pub(super) fn least_loaded_worker(server: &Server) -> usize {
    let load = |worker: &usize| {
        (
            server.workers.stats[*worker].busy_since.get() != 0,
            server.workers.conn_counts[*worker].load(Ordering::Relaxed),
        )
    };
    // The first inactive worker stands in for stalled ones.
    (0..server.worker_count().min(server.workers.active_count() + 1)).min_by_key(load).unwrap_or(0)
}

/// Opens a connection to the least loaded worker, with the user and address of `caller`.
pub(super) fn open(
    server: &Server,
    caller: RelayedClient,
    relay: Arc<Relay>,
) -> io::Result<UnixStream> {
    let (ours, theirs) = StdUnixStream::pair()?;
    ours.set_nonblocking(true)?;
    theirs.set_nonblocking(true)?;
    let worker = least_loaded_worker(server);
    server.clients.reserve();
    server.workers.conn_counts[worker].fetch_add(1, Ordering::Relaxed);
    server.workers.serving.insert(worker);
    let socket = Socket::Unix(mio::net::UnixStream::from_std(theirs));
    server.post(worker, Message::Relayed(socket, Box::new((caller, relay))));
    UnixStream::from_std(ours)
}
