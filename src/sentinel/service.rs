//! Starts the thread, accepts connections, and watches the group for changes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::broadcast;
use tsubame_cluster::bus;
use tsubame_consensus::Consensus;

use super::connection;
use super::events::{self, Event};
use super::topology::Topology;
use crate::node::group::sentinel_port;
use crate::server::Server;

/// A subscriber that is this many events behind is disconnected.
const EVENTS_MAX: usize = 256;

/// A node can become unreachable without any change of the consensus state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The Sentinel port could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("The client port plus 20000 is not a valid Sentinel port. Set sentinel-port.")]
    PortTooHigh,
    #[error("Failed listening on port {0} (sentinel), aborting: {1}")]
    Listen(u16, io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The state that all connections share.
pub(super) struct Sentinel {
    pub(super) server: Arc<Server>,
    pub(super) consensus: Arc<Consensus>,
    pub(super) name: String,
    pub(super) port: u16,
    /// `None` closes all connections.
    pub(super) events: broadcast::Sender<Option<Event>>,
    pub(super) connections: AtomicUsize,
}

/// Starts the `sentinel` thread if this server is a member of a replication group.
pub fn start(server: &Arc<Server>) -> Result<(), StartError> {
    let Some(consensus) = server.consensus().filter(|_| server.is_group()) else {
        return Ok(());
    };
    let port = sentinel_port(&server.config).ok_or(StartError::PortTooHigh)?;
    let listeners = bus::bind(server.config.bind.get().iter(), port)
        .map_err(|error| StartError::Listen(port, error))?;
    let sentinel = Arc::new(Sentinel {
        server: server.clone(),
        consensus: consensus.clone(),
        name: server.config.group_name.string(),
        port,
        events: broadcast::Sender::new(EVENTS_MAX),
        connections: AtomicUsize::new(0),
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let guard = runtime.enter();
    for listener in listeners {
        runtime.spawn(accept(TcpListener::from_std(listener)?, sentinel.clone()));
    }
    drop(guard);
    tracing::info!("Answering Sentinel clients for the group {} on port {port}", sentinel.name);
    let thread = std::thread::Builder::new().name("sentinel".into());
    thread.spawn(move || runtime.block_on(watch(&sentinel)))?;
    Ok(())
}

async fn accept(listener: TcpListener, sentinel: Arc<Sentinel>) {
    for id in 1.. {
        match listener.accept().await {
            Ok((socket, _)) => {
                let sentinel = sentinel.clone();
                tokio::spawn(async move {
                    sentinel.connections.fetch_add(1, Relaxed);
                    if let Err(error) = connection::serve(&sentinel, socket, id).await {
                        tracing::debug!("Sentinel connection closed: {error}");
                    }
                    sentinel.connections.fetch_sub(1, Relaxed);
                });
            }
            Err(error) => {
                // Probably out of file descriptors. Retry after some may have been closed.
                tracing::warn!("Failed to accept a Sentinel connection: {error}");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Publishes the changes of the group. Replies read the same state, so none is older than an event.
async fn watch(sentinel: &Sentinel) {
    let (mut changes, mut last) = (sentinel.consensus.subscribe(), None);
    loop {
        _ = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await;
        let Some(now) = Topology::read(sentinel) else { continue };
        for event in last.iter().flat_map(|last| events::between(&sentinel.name, last, &now)) {
            // This fails if there is no subscriber.
            _ = sentinel.events.send(Some(event));
        }
        if now.is_isolated() && last.as_ref().is_some_and(|last: &Topology| !last.is_isolated()) {
            _ = sentinel.events.send(None);
        }
        last = Some(now);
    }
}
