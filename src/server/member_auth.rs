//! Authenticates both ends of a connection between members with the keys of the cluster bus, so that
//! no ACL rule can lock a member out, and no stranger on a member's address receives a password.
//!
//! ```text
//! AUTH USER ?                        +CHALLENGE
//! AUTH USER "CALLER-ID NONCE PROOF"  +PROOF
//! ```
//!
//! Each proof covers its scope, its side, both random values and the IDs of both nodes. It is
//! therefore of no use on another connection or with another node.

use std::sync::{Arc, OnceLock};

use tokio::sync::watch;
use tsubame_acl::{Account, User};
use tsubame_cluster::NodeId;
use tsubame_cluster::bus::AuthPolicy;
use tsubame_config::Config;

use super::{Client, Server};

/// The password that asks for a challenge.
pub const CHALLENGE_REQUEST: &str = "?";

const REPLICA_RULES: &str = "+replconf +psync";

/// The internal commands, and the queries that `FT._SHARD` and `TS.SHARDQUERY` run.
const CALLER_RULES: &str = "~* +@search +@timeseries -@write -@admin +ft._catalog +ft._merge \
    +ft._purge +xadd-records +cluster|syncslots +replconf +psync +ping +select +acl|list";

/// The stream of a slot import can have any command that a primary logs.
const IMPORT_RULES: &str = "~* +@all -@admin +@write +cluster|syncslots";

/// What a login allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Replication,
    /// Everything that the nodes of a cluster ask of each other.
    Calls,
}

impl Scope {
    /// Returns the scope that a user name selects, if this server accepts such a login.
    pub fn of_user(server: &Server, name: &[u8]) -> Option<Self> {
        let scope = [Self::Replication, Self::Calls].into_iter();
        scope.filter(|scope| scope.user().as_bytes() == name).find(|scope| match scope {
            // The replicas may require the secret before this node does.
            Self::Replication => {
                server.is_group()
                    || server.strong().is_some() && secret_policy(&server.config).is_enabled()
            }
            Self::Calls => server.is_cluster(),
        })
    }

    /// Returns the user name for `AUTH`. The name of an ACL user cannot contain a space.
    pub fn user(self) -> &'static str {
        match self {
            Self::Replication => "group member",
            Self::Calls => "cluster member",
        }
    }

    /// Returns the names of the caller and the callee in a proof.
    fn sides(self) -> [&'static str; 2] {
        match self {
            Self::Replication => ["replica", "primary"],
            Self::Calls => ["caller", "callee"],
        }
    }
}

/// The keys of this node, and the account of the members that have logged in.
pub struct MemberAuth {
    pub policy: watch::Sender<Arc<AuthPolicy>>,
    caller: OnceLock<Arc<Account>>,
}

impl Default for MemberAuth {
    fn default() -> Self {
        Self { policy: watch::Sender::new(Arc::default()), caller: OnceLock::new() }
    }
}

impl MemberAuth {
    pub fn of(server: &Server) -> &Self {
        server.service()
    }

    pub fn current(&self) -> Arc<AuthPolicy> {
        self.policy.borrow().clone()
    }
}

/// Returns the policy for the configured secrets alone.
pub fn secret_policy(config: &Config) -> AuthPolicy {
    let secrets = [config.cluster_bus_secret.get(), config.cluster_bus_previous_secret.get()];
    AuthPolicy::new([&secrets[0], &secrets[1]], config.cluster_bus_auth_required.get())
}

/// Returns a new challenge, which replaces any earlier one of this client.
pub fn challenge(client: &mut Client) -> String {
    let challenge = hex::encode(rand::random::<[u8; 32]>());
    client.replica_handshake.get_or_insert_default().challenge.insert(challenge).clone()
}

/// Returns `true` if replicas log in with [`Scope::Replication`], and never with `primaryauth`.
pub fn is_required_of_replicas(server: &Server) -> bool {
    server.is_group() || server.strong().is_some() && secret_policy(&server.config).is_required()
}

/// Grants the scope, and nothing else, if `password` answers the challenge of the client. Returns
/// the proof of this server. A challenge can be answered only once.
pub fn log_in(
    server: &Server,
    client: &mut Client,
    scope: Scope,
    password: &[u8],
) -> Option<String> {
    let challenge = client.replica_handshake.as_mut()?.challenge.take()?;
    let mut words = str::from_utf8(password).ok()?.split(' ');
    let caller = NodeId::parse(words.next()?.as_bytes())?;
    let (callee, nonce) = (*server.cluster()?.map().my_id(), words.next()?.parse().ok()?);
    let (auth, [their_side, own_side]) = (MemberAuth::of(server), scope.sides());
    let login = Login { policy: auth.current(), scope, callee, caller, nonce, challenge };
    // Without keys, the reply has no proof that a stranger could use for guessing.
    let is_open = !login.policy.is_enabled()
        && server.users.allows_anonymous()
        && server.users.default_account().is_unrestricted();
    (login.accepts(their_side, words.next()?) || is_open).then_some(())?;
    client.set_user(match scope {
        Scope::Replication => account(server, REPLICA_RULES),
        Scope::Calls => auth.caller.get_or_init(|| account(server, CALLER_RULES)).clone(),
    });
    Some(login.prove(own_side))
}

/// Returns `true` if the client has logged in with [`Scope::Calls`].
pub fn is_member(server: &Server, client: &Client) -> bool {
    let accounts = client.user.as_ref().zip(MemberAuth::of(server).caller.get());
    accounts.is_some_and(|(own, member)| Arc::ptr_eq(own, member))
}

/// Lets a member write keys once its connection has become a slot import.
pub fn start_import(server: &Server, client: &mut Client) {
    if is_member(server, client) {
        client.set_user(account(server, IMPORT_RULES));
    }
}

fn account(server: &Server, rules: &str) -> Arc<Account> {
    let lines = format!("0 on {rules}").replace(' ', "\n");
    let user = User::from_lines(b"(member)", lines.as_bytes(), server.acl_context());
    Arc::new(Account::new(user.expect("the rules are valid")))
}

/// The values that both proofs cover.
pub struct Login {
    policy: Arc<AuthPolicy>,
    scope: Scope,
    callee: NodeId,
    caller: NodeId,
    nonce: u128,
    challenge: String,
}

impl Login {
    /// Begins the answer of this node to the challenge of `callee`.
    pub fn new(server: &Server, scope: Scope, callee: NodeId, challenge: String) -> Option<Self> {
        let (policy, caller) = (MemberAuth::of(server).current(), *server.cluster()?.map().my_id());
        Some(Self { policy, scope, callee, caller, nonce: rand::random(), challenge })
    }

    pub fn password(&self) -> String {
        format!("{} {} {}", self.caller, self.nonce, self.prove(self.scope.sides()[0]))
    }

    /// Returns `true` if the reply to the password comes from the expected node.
    pub fn is_confirmed_by(&self, reply: &str) -> bool {
        self.accepts(self.scope.sides()[1], reply)
    }

    fn prove(&self, side: &str) -> String {
        hex::encode(self.policy.prove(self.message(side).as_bytes()))
    }

    fn accepts(&self, side: &str, proof: &str) -> bool {
        hex::decode(proof).is_ok_and(|it| self.policy.accepts(self.message(side).as_bytes(), &it))
    }

    fn message(&self, side: &str) -> String {
        format!("{side} {} {} {} {}", self.callee, self.caller, self.nonce, self.challenge)
    }
}
