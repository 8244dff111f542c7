//! Authenticates a replication link between the members of a group with `cluster-bus-secret`, so
//! that no change of the users can lock a member out.
//!
//! ```text
//! AUTH "group member" ?      +CHALLENGE
//! AUTH "group member" PROOF  +OK
//! ```

use std::sync::Arc;

use tsubame_acl::{Account, User};
use tsubame_cluster::bus::AuthPolicy;
use tsubame_config::Config;

use super::{Client, Server};

/// The user name for `AUTH`. The name of an ACL user cannot contain a space.
pub const MEMBER_USER: &str = "group member";

/// The password that asks for a challenge.
pub const CHALLENGE_REQUEST: &str = "?";

/// Returns the current secrets of the cluster bus.
pub fn bus_policy(config: &Config) -> AuthPolicy {
    let secrets = [config.cluster_bus_secret.get(), config.cluster_bus_previous_secret.get()];
    AuthPolicy::new([&secrets[0], &secrets[1]], config.cluster_bus_auth_required.get())
}

/// Returns a new challenge, which replaces any earlier one of this client.
pub fn challenge(client: &mut Client) -> String {
    let challenge = hex::encode(rand::random::<[u8; 32]>());
    client.replica_handshake.get_or_insert_default().challenge.insert(challenge).clone()
}

/// Returns the password that answers `challenge`.
pub fn prove(config: &Config, challenge: &str) -> String {
    hex::encode(bus_policy(config).prove(challenge.as_bytes()))
}

/// Allows the client to replicate, and nothing else, if `proof` answers its challenge. A challenge
/// can be answered only once.
pub fn log_in(server: &Server, client: &mut Client, proof: &[u8]) -> Option<()> {
    let challenge = client.replica_handshake.as_mut()?.challenge.take()?;
    let proof = hex::decode(proof).ok()?;
    bus_policy(&server.config).accepts(challenge.as_bytes(), &proof).then_some(())?;
    let user = User::from_lines(b"(member)", b"0\non\n+replconf\n+psync", server.acl_context());
    client.set_user(Arc::new(Account::new(user.expect("the rules are valid"))));
    Some(())
}
