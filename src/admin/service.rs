//! The admin threads: accepts connections and routes requests.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::routing::{get, post};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::timeout;
use tsubame_transport::stream::Stream;
use tsubame_transport::tls::user_names;

use super::buffer::MemoryCharge;
use super::dashboard::{self, Recorder};
use super::limiter::{ConnectionLimiter, ConnectionSlot};
use super::{AdminServer, commands, forward, metrics, probes};
use crate::server::{ListenError, Server, Watchdog, bind_admin};

/// Timeout for the TLS handshake and for reading the request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum request data that is buffered before authentication.
const HEADER_BYTES_MAX: usize = 16 * 1024;

/// Estimated memory of a connection, without request and response bodies.
const CONNECTION_BYTES: usize = 48 * 1024;

/// The client of an admin connection.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) addr: SocketAddr,
    /// The local address that the client connected to.
    pub(super) laddr: SocketAddr,
    /// The candidate user names from the client certificate, or `None` if there is no certificate.
    pub(super) cert_names: Option<Vec<Vec<u8>>>,
    pub(super) slot: Arc<ConnectionSlot>,
    /// Closes the connection when it is notified.
    pub(super) close: Notify,
}

/// The admin threads, each with a sender that stops it when dropped.
#[derive(Debug)]
pub struct AdminThreads(Vec<(JoinHandle<()>, oneshot::Sender<Infallible>)>);

impl AdminThreads {
    /// Stops the threads and cancels their tasks.
    pub fn stop(self) {
        for (thread, stop_tx) in self.0 {
            drop(stop_tx);
            if thread.join().is_err() {
                tracing::error!("An admin port thread panicked");
            }
        }
    }

    /// Spawns a thread with its own Tokio runtime, and returns the runtime's handle.
    fn spawn_runtime(&mut self, name: &str) -> io::Result<Handle> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop_tx, stop_rx) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            // No value can be sent, so this returns when the sender is dropped.
            let _ = runtime.block_on(stop_rx);
        })?;
        self.0.push((thread, stop_tx));
        Ok(handle)
    }
}

/// Starts the admin threads. Returns `None` if `admin-port` is disabled.
pub fn start(server: Arc<Server>) -> Result<Option<AdminThreads>, StartError> {
    let listeners = bind_admin(&server.config)?;
    if listeners.is_empty() {
        return Ok(None);
    }
    let mut threads = AdminThreads(Vec::new());
    let handle = threads.spawn_runtime("admin")?;
    let _runtime_guard = handle.enter();
    let admin = Arc::new(AdminServer {
        server: server.clone(),
        watchdog: Watchdog::default(),
        key_counts: metrics::KeyCountCache::default(),
        recorder: Mutex::new(Recorder::new(&server)),
        limiter: ConnectionLimiter::new(),
        forward_permits: Semaphore::new(forward::CONNECTIONS_MAX),
        command_runtime: threads.spawn_runtime("admin-commands")?,
    });
    handle.spawn(dashboard::run_recorder(admin.clone()));
    let routes = routes(admin.clone());
    let scheme = if server.config.admin_tls.get() { "https" } else { "http" };
    for listener in listeners {
        tracing::info!("Dashboard and metrics at {scheme}://{}/", listener.local_addr()?);
        handle.spawn(accept(TcpListener::from_std(listener)?, admin.clone(), routes.clone()));
    }
    tracing::info!("Ready to accept connections admin on port {}", server.config.admin_port.get());
    Ok(Some(threads))
}

/// The admin port could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn routes(admin: Arc<AdminServer>) -> Router {
    dashboard::add_file_routes(Router::new())
        .route("/health", get(probes::health))
        .route("/ready", get(probes::ready))
        .route("/primary", get(probes::primary))
        .route("/metrics", get(metrics::metrics))
        .route("/api/commands", post(commands::run))
        .route("/api/nodes/{id}/commands", post(commands::run))
        .route("/api/past/{step}/{since}", get(dashboard::past))
        .with_state(admin)
}

async fn accept(listener: TcpListener, admin: Arc<AdminServer>, routes: Router) {
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => {
                admin.limiter.admit(|slot| {
                    // Disconnects and protocol errors are not logged.
                    let served = serve(socket, peer, slot, admin.server.clone(), routes.clone());
                    tokio::spawn(served).abort_handle()
                });
                // Let this connection run before a flood of new ones can evict it.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                // Probably out of file descriptors. Retry after some may have been closed.
                tracing::warn!("Failed to accept an admin connection: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve(
    socket: TcpStream,
    peer: SocketAddr,
    slot: Arc<ConnectionSlot>,
    server: Arc<Server>,
    routes: Router,
) -> io::Result<()> {
    let mut charge = MemoryCharge::new(&server);
    charge.resize(CONNECTION_BYTES);
    let _ = socket.set_nodelay(true);
    let canonical = |addr: SocketAddr| SocketAddr::new(addr.ip().to_canonical(), addr.port());
    let (addr, laddr) = (canonical(peer), canonical(socket.local_addr()?));
    let tls = server.network.tls.context_if(server.config.admin_tls.get())?;
    let stream = timeout(HEADER_TIMEOUT, Stream::accept_admin(socket, tls)).await??;
    let cert_session = stream.session().filter(|session| !session.peer_certificates().is_empty());
    let cert_names = cert_session
        .map(|cert_session| user_names(cert_session, server.config.tls_auth_clients_user.get()));
    let peer = Arc::new(Peer { addr, laddr, cert_names, slot, close: Notify::new() });
    let service = service_fn(|request: Request<Incoming>| {
        peer.slot.touch();
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(peer.clone());
        tower_service::Service::call(&mut routes.clone(), request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        // Otherwise hyper copies each body into a buffer of its own, which is not charged.
        .writev(true)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        served = connection => served.map_err(io::Error::other),
        () = peer.close.notified() => Err(io::ErrorKind::TimedOut.into()),
    }
}
