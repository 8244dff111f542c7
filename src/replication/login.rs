//! Logs in to another server: as a member of its cluster, or with `primaryuser` and `primaryauth`.

use std::sync::atomic::Ordering;

use tsubame_cluster::NodeId;
use tsubame_cluster::message::NodeFlags;
use tsubame_transport::peer::{Credentials, PeerConnection, PeerError};

use crate::server::Server;
use crate::server::member_auth::{CHALLENGE_REQUEST, Login, MemberAuth, Scope};

/// Returns `primaryuser` and `primaryauth`, or `None` if there is no password.
pub fn primary_credentials(server: &Server) -> Option<Credentials> {
    let (user, password) = (server.config.primaryuser.string(), server.config.primaryauth.string());
    let user = (!user.is_empty()).then(|| user.into_bytes());
    (!password.is_empty()).then(|| Credentials { user, password: password.into_bytes() })
}

/// Logs in to the server at `address`, which `connection` leads to. Fails with
/// [`PeerError::Rejected`] if that refuses the login.
pub async fn log_in(
    server: &Server,
    connection: &mut PeerConnection,
    address: (&str, u16),
) -> Result<(), PeerError> {
    if let Some(Callee { id, must_prove }) = find_callee(server, address) {
        match log_in_as_member(server, connection, Scope::Calls, id).await {
            Ok(false) if must_prove => {
                let cause = "WRONGPASS the server at this address has not proved the password";
                return Err(PeerError::Rejected(cause.to_owned()));
            }
            // It may be an earlier version.
            Err(PeerError::Rejected(_)) if !must_prove => {}
            result => return result.map(drop),
        }
    }
    match primary_credentials(server) {
        Some(credentials) => connection.authenticate(&credentials).await,
        None => Ok(()),
    }
}

/// Returns `true` if the other server has proved in turn that it is `callee`.
pub(super) async fn log_in_as_member(
    server: &Server,
    connection: &mut PeerConnection,
    scope: Scope,
    callee: NodeId,
) -> Result<bool, PeerError> {
    let challenge = connection.request(&["AUTH", scope.user(), CHALLENGE_REQUEST]).await?;
    let Some(login) = Login::new(server, scope, callee, challenge.into_status()?) else {
        return Ok(false);
    };
    let proof = connection.request(&["AUTH", scope.user(), &login.password()]).await?;
    Ok(login.is_confirmed_by(&proof.into_status()?))
}

struct Callee {
    id: NodeId,
    /// It has proved a password on the bus, so a server that cannot is a stranger.
    must_prove: bool,
}

/// Returns the member at this address, if a login as a member is worth an attempt.
fn find_callee(server: &Server, address: (&str, u16)) -> Option<Callee> {
    let auth = MemberAuth::of(server);
    if auth.has_restricted_keys.load(Ordering::Relaxed) {
        return None;
    }
    let policy = auth.current();
    // Without keys, the login only avoids the restrictions of `primaryuser`.
    if !policy.is_enabled() && server.config.primaryuser.is_empty() {
        return None;
    }
    server.sharding()?.read(|cluster| {
        let is_tls = cluster.settings().tls_replication;
        let nodes = cluster.nodes().map(|(_, node)| node).filter(|node| {
            (&*node.address.ip, node.address.data_port(is_tls)) == address
                && !node.has_flag(NodeFlags::HANDSHAKE)
        });
        let node = nodes.max_by_key(|node| node.data_received)?;
        let must_prove = cluster.must_prove(node);
        let may_have_keys = !node.is_foreign && !policy.admission().needs_password;
        (must_prove || may_have_keys).then_some(Callee { id: node.id, must_prove })
    })
}
