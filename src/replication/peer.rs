//! What the connections for replication and slot migration have in common: their settings, and
//! their entry in the client list.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpStream;
use tsubame_base::sys::unix_ms;
use tsubame_transport::peer::{PeerConnection, PeerError};

use crate::server::Server;
use crate::session::{ClientFlags, ClientInfo, ConnId};

/// Connects to another node, following `tls-replication` and `bind-source-addr`.
pub async fn connect(
    server: &Server,
    address: (&str, u16),
    time_limit: Duration,
) -> Result<PeerConnection, PeerError> {
    let tls = server.network.tls.context_if(server.config.tls_replication.get())?;
    let source = server.config.bind_source_addr.string().parse().ok();
    PeerConnection::connect(address, source, tls, time_limit).await
}

/// Lists an outgoing connection in `CLIENT LIST` until it is dropped.
pub struct ClientRegistration {
    server: Arc<Server>,
    pub info: Arc<ClientInfo>,
}

impl ClientRegistration {
    pub fn new(server: &Arc<Server>, connection: &PeerConnection, flags: ClientFlags) -> Self {
        let conn = ConnId { worker: 0, client: server.clients.next_id() };
        let format_addr = |address: Option<io::Result<SocketAddr>>| match address {
            Some(Ok(address)) => address.to_string(),
            _ => "?:0".to_owned(),
        };
        let tcp = connection.socket().tcp();
        let (peer, local) = (
            format_addr(tcp.map(TcpStream::peer_addr)),
            format_addr(tcp.map(TcpStream::local_addr)),
        );
        let fd = i64::from(connection.socket().as_raw_fd());
        let info = Arc::new(ClientInfo::new(conn, peer, local, fd, unix_ms()));
        info.flags.store(flags.bits(), Ordering::Relaxed);
        server.clients.add(info.clone());
        Self { server: server.clone(), info }
    }
}

impl Drop for ClientRegistration {
    fn drop(&mut self) {
        self.server.clients.remove(&self.info);
    }
}
