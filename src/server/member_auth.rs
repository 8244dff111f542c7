//! Authenticates both ends of a replication link with `cluster-bus-secret`, so that no change of the
//! users can lock a member out, and no stranger on a primary's address receives a password.
//!
//! ```text
//! AUTH "group member" ?                         +CHALLENGE
//! AUTH "group member" "REPLICA-ID NONCE PROOF"  +PROOF
//! ```
//!
//! Each proof covers its side, both random values and the IDs of both nodes. It is therefore of no
//! use on another connection or with another node.

use std::sync::Arc;

use tsubame_acl::{Account, User};
use tsubame_cluster::NodeId;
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

/// Returns `true` if replicas log in as members instead of with `primaryauth`.
pub fn is_used(server: &Server) -> bool {
    server.is_group() || server.strong().is_some() && bus_policy(&server.config).is_required()
}

/// Returns `true` if this server accepts such a login. Its replicas may require the secret first.
pub fn is_accepted(server: &Server) -> bool {
    server.is_group() || server.strong().is_some() && bus_policy(&server.config).is_enabled()
}

/// Allows the client to replicate, and nothing else, if `password` answers its challenge. Returns
/// the proof of this server. A challenge can be answered only once.
pub fn log_in(server: &Server, client: &mut Client, password: &[u8]) -> Option<String> {
    let challenge = client.replica_handshake.as_mut()?.challenge.take()?;
    let mut words = str::from_utf8(password).ok()?.split(' ');
    let replica = NodeId::parse(words.next()?.as_bytes())?;
    let (primary, nonce) = (*server.cluster()?.map().my_id(), words.next()?.parse().ok()?);
    let login = Login { policy: bus_policy(&server.config), primary, replica, nonce, challenge };
    login.accepts("replica", words.next()?).then_some(())?;
    let user = User::from_lines(b"(member)", b"0\non\n+replconf\n+psync", server.acl_context());
    client.set_user(Arc::new(Account::new(user.expect("the rules are valid"))));
    Some(login.prove("primary"))
}

/// The values that both proofs cover.
pub struct Login {
    policy: AuthPolicy,
    primary: NodeId,
    replica: NodeId,
    nonce: u128,
    challenge: String,
}

impl Login {
    /// Begins a replica's answer. Returns `None` unless its primary has the address that it dialed.
    pub fn new(server: &Server, dialed: (&str, u16), challenge: String) -> Option<Self> {
        let (primary, replica) = server.cluster()?.read(|cluster| {
            let primary = cluster.node(cluster.myself().replica_of?);
            let port = primary.address.data_port(cluster.settings().tls_replication);
            ((&*primary.address.ip, port) == dialed).then_some((primary.id, cluster.myself().id))
        })?;
        Some(Self {
            policy: bus_policy(&server.config),
            primary,
            replica,
            nonce: rand::random(),
            challenge,
        })
    }

    pub fn password(&self) -> String {
        format!("{} {} {}", self.replica, self.nonce, self.prove("replica"))
    }

    /// Returns `true` if the reply to the password comes from the expected primary.
    pub fn is_confirmed_by(&self, reply: &str) -> bool {
        self.accepts("primary", reply)
    }

    fn prove(&self, side: &str) -> String {
        hex::encode(self.policy.prove(self.message(side).as_bytes()))
    }

    fn accepts(&self, side: &str, proof: &str) -> bool {
        hex::decode(proof).is_ok_and(|it| self.policy.accepts(self.message(side).as_bytes(), &it))
    }

    fn message(&self, side: &str) -> String {
        format!("{side} {} {} {} {}", self.primary, self.replica, self.nonce, self.challenge)
    }
}
