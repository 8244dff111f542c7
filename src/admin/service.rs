//! The thread: takes connections and says who answers which path.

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
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::buffer::Charge;
use super::page::{self, Past};
use super::room::{Place, Room};
use super::{Admin, commands, metrics, probes};
use crate::net::{ListenError, Stream, bind_admin};
use crate::server::{Pulse, Server};
use crate::tls::user_names;

/// How long a client may take to say what it wants.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// What is kept of a request before anybody has logged in.
const HEADER_BYTES_MAX: usize = 16 * 1024;

/// An estimate of what a connection takes without request and response bodies.
const CONNECTION_BYTES: usize = 48 * 1024;

/// The other end of a connection.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) addr: SocketAddr,
    /// Where it has called.
    pub(super) laddr: SocketAddr,
    /// The users whom its certificate may mean. `None`: it has shown none.
    pub(super) certified: Option<Vec<Vec<u8>>>,
    pub(super) place: Arc<Place>,
    /// Closes the connection when it is notified.
    pub(super) close: Notify,
}

/// The running threads, each with what is dropped to end it.
#[derive(Debug)]
pub struct Running(Vec<(JoinHandle<()>, oneshot::Sender<Infallible>)>);

impl Running {
    /// Ends the threads, whatever they are doing.
    pub fn stop(self) {
        for (thread, end) in self.0 {
            drop(end);
            if thread.join().is_err() {
                tracing::error!("A thread of the admin port ended by a panic");
            }
        }
    }

    /// Starts another, which runs the tasks that it is given.
    fn add(&mut self, name: &str) -> io::Result<Handle> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let tasks = runtime.handle().clone();
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            // There is nothing that could be sent, so this is the sender's end.
            let _ = runtime.block_on(ended);
        })?;
        self.0.push((thread, end));
        Ok(tasks)
    }
}

/// Starts the threads, if `admin-port` asks for it.
pub fn start(server: Arc<Server>) -> Result<Option<Running>, StartError> {
    let listeners = bind_admin(&server.config)?;
    if listeners.is_empty() {
        return Ok(None);
    }
    let mut running = Running(Vec::new());
    let tasks = running.add("admin")?;
    let _within = tasks.enter();
    let admin = Arc::new(Admin {
        server: server.clone(),
        pulse: Pulse::default(),
        keys: metrics::Keys::default(),
        past: Mutex::new(Past::new(&server)),
        room: Room::new(),
        commands: running.add("admin-commands")?,
    });
    tasks.spawn(page::remember(admin.clone()));
    let routes = routes(admin.clone());
    for listener in listeners {
        tasks.spawn(accept(TcpListener::from_std(listener)?, admin.clone(), routes.clone()));
    }
    tracing::info!("Ready to accept connections admin on port {}", server.config.admin_port.get());
    Ok(Some(running))
}

/// Why there is no admin port.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn routes(admin: Arc<Admin>) -> Router {
    page::files(Router::new())
        .route("/health", get(probes::health))
        .route("/ready", get(probes::ready))
        .route("/metrics", get(metrics::metrics))
        .route("/api/commands", post(commands::run))
        .route("/api/past/{step}/{since}", get(page::past))
        .with_state(admin)
}

async fn accept(listener: TcpListener, admin: Arc<Admin>, routes: Router) {
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => {
                admin.room.admit(|place| {
                    // Whoever hangs up or speaks something else is no matter for the log.
                    let served = serve(socket, peer, place, admin.server.clone(), routes.clone());
                    tokio::spawn(served).abort_handle()
                });
                // Who is here is answered before a crowd can push him out.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                // Out of files, say: it is tried again when some may have been closed.
                tracing::warn!("Accepting an admin connection: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve(
    socket: TcpStream,
    peer: SocketAddr,
    place: Arc<Place>,
    server: Arc<Server>,
    routes: Router,
) -> io::Result<()> {
    let mut charge = Charge::new(&server);
    charge.resize(CONNECTION_BYTES);
    let _ = socket.set_nodelay(true);
    let canonical = |addr: SocketAddr| SocketAddr::new(addr.ip().to_canonical(), addr.port());
    let (addr, laddr) = (canonical(peer), canonical(socket.local_addr()?));
    let tls = server.tls.wanted(server.config.admin_tls.get())?;
    let stream = timeout(HEADER_TIMEOUT, Stream::called_by_admin(socket, tls)).await??;
    let shown = stream.session().filter(|session| !session.peer_certificates().is_empty());
    let certified = shown.map(|shown| user_names(shown, server.config.tls_auth_clients_user.get()));
    let peer = Arc::new(Peer { addr, laddr, certified, place, close: Notify::new() });
    let answer = service_fn(|request: Request<Incoming>| {
        peer.place.renew();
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
        .serve_connection(TokioIo::new(stream), answer);
    tokio::select! {
        served = connection => served.map_err(io::Error::other),
        () = peer.close.notified() => Err(io::ErrorKind::TimedOut.into()),
    }
}
