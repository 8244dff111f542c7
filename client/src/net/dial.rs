//! Connects to a node and performs the handshake.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::{NodeError, Stream};
use crate::addr::NodeAddr;
use crate::builder::Config;
use crate::observe::{ConnectAttempt, ConnectionGuard};
use crate::protocol::{HelloReply, ReplyReader, handshake};
use crate::request::Body;

/// Selects what the handshake sends after `HELLO`, and what it verifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ConnectOptions {
    /// Sends `READONLY`, so that a replica serves reads.
    pub(crate) replica_reads: bool,
    /// Sends `CLIENT TRACKING`, for the client-side cache.
    pub(crate) tracking: bool,
    /// Fails if `HELLO` reports that the server is a replica.
    pub(crate) requires_primary: bool,
    /// Sends `INFO server`, for the run ID.
    pub(crate) identifies: bool,
}

/// What is known about the server process at the other end of a connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServerId {
    run_id: Option<Box<str>>,
    peer: Option<SocketAddr>,
    /// All addresses that the host name had.
    resolved: Vec<SocketAddr>,
}

impl ServerId {
    pub(crate) fn is_anonymous(&self) -> bool {
        self.run_id.is_none()
    }

    /// Returns whether a `newer` connection has reached another server, or `None` if that is
    /// unknown, as behind a proxy for a user who may not send `INFO`.
    pub(crate) fn differs_from(&self, newer: &Self) -> Option<bool> {
        match (&self.run_id, &newer.run_id) {
            (Some(one), Some(other)) => Some(one != other),
            _ => (!newer.resolved.contains(&self.peer?)).then_some(true),
        }
    }
}

/// A connection that has completed the handshake.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) reader: ReplyReader,
    pub(crate) hello: HelloReply,
    pub(crate) server: ServerId,
    /// Reports the connection as closed to the metrics when it is dropped.
    pub(crate) metrics_guard: ConnectionGuard,
}

impl Connection {
    /// Sends `bodies` in one write. The caller must apply a timeout.
    pub(crate) async fn send(&mut self, bodies: &[Body]) -> Result<(), NodeError> {
        let mut out = BytesMut::new();
        bodies.iter().for_each(|body| body.write_frame(&mut out));
        self.stream.write_all(&out).await?;
        Ok(self.stream.flush().await?)
    }
}

/// The idle time after which the kernel starts to send TCP keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Connects to `addr` and performs the handshake. The caller must apply a timeout.
pub(crate) async fn dial(
    addr: &NodeAddr,
    config: &Config,
    options: ConnectOptions,
) -> Result<Connection, NodeError> {
    let attempt = ConnectAttempt::start(addr, config);
    let (mut stream, server) = open_stream(addr, config).await?;
    let mut reader = ReplyReader::new();
    let (hello, run_id) = handshake(&mut stream, &mut reader, config, options).await?;
    if options.requires_primary && hello.is_replica {
        return Err("the server is a replica".into());
    }
    let server = ServerId { run_id, ..server };
    Ok(Connection { stream, reader, hello, server, metrics_guard: attempt.succeed() })
}

async fn open_stream(addr: &NodeAddr, config: &Config) -> Result<(Stream, ServerId), NodeError> {
    if let Some(path) = addr.unix_path() {
        #[cfg(unix)]
        return Ok((
            Stream::Unix(tokio::net::UnixStream::connect(path).await?),
            ServerId::default(),
        ));
        #[cfg(not(unix))]
        return Err(NodeError::refused("Unix sockets are not supported on this platform"));
    }
    let (stream, resolved) = config.seeds.resolver.connect(addr).await?;
    let server = ServerId { run_id: None, peer: stream.peer_addr().ok(), resolved };
    set_options(&stream)?;
    #[cfg(feature = "tls")]
    if let Some(tls) = &config.tls {
        return Ok((Stream::Tls(Box::new(tls.connect(addr.host(), stream).await?)), server));
    }
    Ok((Stream::Tcp(stream), server))
}

fn set_options(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    // Both options are best effort: the connection is usable without them.
    let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_user_timeout(Some(2 * KEEPALIVE));
    Ok(())
}
