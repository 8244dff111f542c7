//! Connections from the admin port to the client port of another node of the cluster.
//!
//! The caller names the node by its ID, and the address comes from this node's view of the cluster.
//! The other node sees a connection from this node. This module refuses to open one that would give
//! the caller more trust than a connection of its own. It does not know about the commands.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::http::StatusCode;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tsubame_cluster::NodeId;
use tsubame_cluster::message::NodeFlags;
use tsubame_cluster::node::Address;
use tsubame_config::{Config, TlsAuthClients};
use tsubame_transport::stream::Stream;

use super::auth::{Credentials, Login};
use super::service::Peer;
use crate::node::bus_auth;
use crate::server::Server;

/// Maximum number of forwarded requests at a time. It is half of the limit on all requests, so
/// unresponsive nodes cannot starve the requests for this node.
pub(super) const CONNECTIONS_MAX: usize = 32;

/// The time limit for connecting to a node and authenticating.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why a batch was not forwarded. None of its commands has run.
#[derive(Debug, thiserror::Error)]
pub(super) enum ForwardError {
    #[error("no node of the cluster has this ID")]
    UnknownNode,
    #[error("the node is unreachable: {0}")]
    Unreachable(#[from] io::Error),
    #[error("the node rejected the user: {0}")]
    Rejected(String),
    #[error("not forwarded: a login by client certificate is valid only on this node")]
    CertificateLogin,
    #[error("not forwarded: a remote caller needs a client certificate (tls-auth-clients)")]
    NoCertificate,
    #[error("not forwarded: the node has a loopback address and would treat the caller as local")]
    WouldBeLocal,
    #[error("not forwarded: the password arrived over TLS, and the node has no TLS port")]
    WouldBeClearText,
    #[error("not forwarded: the node has not proved the password of the cluster")]
    Unproven,
}

impl From<ForwardError> for (StatusCode, String) {
    fn from(error: ForwardError) -> Self {
        let status = match error {
            ForwardError::UnknownNode => StatusCode::NOT_FOUND,
            ForwardError::Unreachable(_) => StatusCode::BAD_GATEWAY,
            // Not 401, which would make a browser discard a login that is valid on this node.
            _ => StatusCode::FORBIDDEN,
        };
        (status, error.to_string())
    }
}

/// Returns the address of the node `id`, or `None` if it is this node.
pub(super) fn find_node(server: &Server, id: &str) -> Result<Option<Address>, ForwardError> {
    let handle = server.cluster().ok_or(ForwardError::UnknownNode)?;
    let id = NodeId::parse(id.as_bytes()).ok_or(ForwardError::UnknownNode)?;
    let node = handle.with_deferred_save(|cluster, _| {
        let node = cluster.node(cluster.find(&id)?);
        let is_partial = bus_auth::protection(server, cluster) == Some("partial");
        Some((node.flags, node.address.clone(), is_partial && !cluster.must_prove(node)))
    });
    let (flags, address, is_unproven) = node.ok_or(ForwardError::UnknownNode)?;
    let unreachable = |reason| Err(io::Error::other(reason).into());
    if flags.intersects(NodeFlags::MYSELF) {
        Ok(None)
    } else if flags.intersects(NodeFlags::HANDSHAKE) {
        // `CLUSTER MEET` accepts any address, and nothing has answered at this one yet.
        unreachable("it has not completed the cluster handshake")
    } else if flags.intersects(NodeFlags::FAIL.union(NodeFlags::PFAIL)) {
        // Its address may belong to another host by now.
        unreachable("it does not respond on the cluster bus")
    } else if flags.intersects(NodeFlags::NOADDR) || address.ip.is_empty() {
        unreachable("its address is unknown")
    } else if is_unproven {
        // Any host can join through a Redis node, and would receive the password of the caller.
        Err(ForwardError::Unproven)
    } else {
        Ok(Some(address))
    }
}

/// Connects to a node on behalf of the caller. Returns the credentials that must be sent before any
/// command, because the node may have logged the connection in by this node's certificate.
pub(super) async fn connect<'a>(
    server: &Server,
    address: &Address,
    login: &'a Login,
    peer: &Peer,
) -> Result<(Stream, &'a Credentials), ForwardError> {
    let config = &server.config;
    let credentials = login.credentials.as_ref().ok_or(ForwardError::CertificateLogin)?;
    let is_caller_local = is_loopback(peer.addr);
    let is_tls = uses_tls(config, address);
    // The connection presents this node's certificate, which must not replace the caller's.
    let needs_certificate = is_tls && config.tls_auth_clients.get() == TlsAuthClients::Yes;
    if needs_certificate && !is_caller_local && peer.cert_names.is_none() {
        return Err(ForwardError::NoCertificate);
    }
    let port = address.data_port(is_tls);
    if port == 0 {
        let kind = if is_tls { "TLS" } else { "unencrypted" };
        return Err(io::Error::other(format!("it has no {kind} client port")).into());
    }
    let socket = connect_tcp(config, &address.ip, port).await?;
    // The node grants `protected-mode` and the `local` settings by the source address.
    if is_loopback(socket.local_addr()?) && !is_caller_local {
        return Err(ForwardError::WouldBeLocal);
    }
    let is_exposed = !is_tls && !is_loopback(socket.peer_addr()?);
    if is_exposed && config.admin_tls.get() && !credentials.password.is_empty() {
        return Err(ForwardError::WouldBeClearText);
    }
    let tls = server.network.tls.context_if(is_tls)?;
    Ok((Stream::connect(socket, &address.ip, tls).await?, credentials))
}

/// Returns `true` if the connection must use TLS. If this node encrypts its other connections to
/// nodes, no announcement of a peer can turn that off.
fn uses_tls(config: &Config, address: &Address) -> bool {
    config.tls_cluster.get()
        || config.tls_replication.get()
        || config.port.get() == 0
        || address.port == 0
        || (config.admin_tls.get() && address.tls_port != 0)
}

async fn connect_tcp(config: &Config, host: &str, port: u16) -> io::Result<TcpStream> {
    let address = lookup_host((host, port)).await?.next();
    let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    let source = config.bind_source_addr.string().parse::<IpAddr>().ok();
    if let Some(source) = source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let socket = socket.connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}
