//! Keeps a Redis or Valkey replica from deleting its data for a snapshot that it cannot load.
//!
//! Such a replica deletes its data once it has received the whole snapshot, so ending the transfer
//! early protects it. Its handshake does not show its modules or its exact version. Its client port
//! does: Redis reports an unknown command before it asks for a login, so no password is sent.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::timeout;
use tsubame_storage::rdb::Encoder;
use tsubame_transport::peer::{PeerError, Reply};

use super::peer::connect;
use crate::persistence::snapshot::SnapshotHandle;
use crate::server::Server;
use crate::server::replication::{Replica, ReplicaHandshake};

/// Stands for the version that a snapshot with a short backlen declares.
pub(super) const SHORT_BACKLENS: &str = "listpack of Redis 8.8";

/// For each optional type, a command that a server has if it loads that type. Each needs arguments,
/// so it has no effect without them.
const COMMANDS: [(&str, &str); 13] = [
    ("array", "ARGET"),
    ("CMSk-TYPE", "CMS.QUERY"),
    // The Bloom module of Valkey has another type, and lacks this command.
    ("MBbloom--", "BF.SCANDUMP"),
    ("MBbloomCF", "CF.EXISTS"),
    ("ReJSON-RL", "JSON.GET"),
    ("TDIS-TYPE", "TDIGEST.MIN"),
    ("TopK-TYPE", "TOPK.QUERY"),
    ("trietype0", "FT.SUGLEN"),
    ("TSDB-TYPE", "TS.GET"),
    ("vectorset", "VCARD"),
    (Encoder::IDMP_STREAM, "XCFGSET"),
    (Encoder::XNACK_STREAM, "XNACK"),
    (SHORT_BACKLENS, "XNACK"),
];

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error(
    "ending the full sync, so that the replica keeps its data: the snapshot has the type \
     '{name}', {reason}. Delete such keys, or use a replica that has the type. If this one has it, \
     set repl-check-replica-types no"
)]
pub(super) struct MissingType {
    name: &'static str,
    reason: &'static str,
}

/// The check of one replica during one transfer.
pub(super) struct TypeCheck<'a> {
    server: &'a Server,
    replica: &'a Replica,
    handshake: &'a ReplicaHandshake,
    checked_count: usize,
    /// The client port is unknown or has failed to answer, so it is not asked.
    is_silent: bool,
}

impl<'a> TypeCheck<'a> {
    pub(super) fn new(
        server: &'a Server,
        replica: &'a Replica,
        handshake: &'a ReplicaHandshake,
    ) -> Self {
        let is_silent = !is_own_address(server, replica);
        Self { server, replica, handshake, checked_count: 0, is_silent }
    }

    /// Checks the types that the snapshot has met since the last call.
    pub(super) async fn check(&mut self, snapshot: &SnapshotHandle) -> Result<(), MissingType> {
        if !self.handshake.is_foreign() || !self.server.config.repl_check_replica_types.get() {
            return Ok(());
        }
        while let Some(name) = snapshot.optional_type(self.checked_count) {
            self.checked_count += 1;
            let reason = match self.has_type(name).await {
                Some(true) => continue,
                Some(false) => "which the replica lacks",
                None if self.handshake.version.is_some() => "which Valkey lacks by default",
                // A migration tool announces a port on which it does not listen.
                None => continue,
            };
            return Err(MissingType { name, reason });
        }
        Ok(())
    }

    /// Returns `None` if the replica does not tell.
    async fn has_type(&mut self, name: &str) -> Option<bool> {
        let Some((_, command)) = COMMANDS.iter().find(|it| it.0 == name) else {
            return Some(false);
        };
        if self.is_silent {
            return None;
        }
        let Ok(Ok(reply)) = timeout(PROBE_TIMEOUT, self.send(command)).await else {
            self.is_silent = true;
            return None;
        };
        match () {
            () if reply.is_error("ERR unknown command") => Some(false),
            () if reply.is_error("ERR wrong number of arguments") => Some(true),
            // Valkey 9 asks for a login first.
            () => None,
        }
    }

    async fn send(&self, command: &str) -> Result<Reply, PeerError> {
        let address = (self.replica.ip.as_str(), self.replica.port);
        connect(self.server, address, PROBE_TIMEOUT).await?.request(&[command]).await
    }
}

/// Returns `true` if the address that a replica has announced can be taken for its own. A client must
/// not make the server connect to another host. Through a local tunnel, it can be this server's.
fn is_own_address(server: &Server, replica: &Replica) -> bool {
    let ip_of = |address: &str| address.parse::<SocketAddr>().ok().map(|it| it.ip());
    let Some(source) = ip_of(&replica.info.addr) else { return false };
    let is_local = source.is_loopback() || ip_of(&replica.info.laddr) == Some(source);
    let own_ports = [server.config.port.get(), server.config.tls_port.get()];
    replica.ip.parse::<IpAddr>() == Ok(source)
        && !(is_local && own_ports.contains(&replica.port.into()))
}
