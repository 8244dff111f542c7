//! The interface from the consensus service to the server.

use std::net::IpAddr;
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use tsubame_cluster::NodeId;
use tsubame_cluster::bus::BusHost;
use tsubame_cluster::role::Role;
use tsubame_config::SendUnknownExtension;

use crate::shared::{Blob, Section};
use crate::{ConsensusError, Fault};

/// The settings that the service reads at startup.
#[derive(Debug, Clone)]
pub struct Options {
    /// The path of `nodes.conf`. The service adds `.consensus` and `.raft` for its own files.
    pub path: PathBuf,
    /// `cluster-consistency strong`, or a replication group.
    pub starts_strong: bool,
    /// `cluster-copies-min`.
    pub copies_min: usize,
    /// Set on a member of a replication group.
    pub group: Option<GroupOptions>,
    /// `group-consistency async`.
    pub starts_async_group: bool,
    /// `cluster-ignore-shared-users`.
    pub ignores_users: bool,
    /// `bind-source-addr`.
    pub source: Option<IpAddr>,
    /// The stack size for blocking work, which includes loading Lua libraries.
    pub stack_bytes: usize,
    /// `send-unknown-extension`.
    pub unknown_extension: SendUnknownExtension,
}

/// The settings of a member of a replication group.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// `group-name`.
    pub name: String,
    /// The number of `group-members`. With 0, the node waits to be added to an existing group.
    pub size: usize,
    /// The Sentinel port that the other nodes announce for this one.
    pub sentinel_port: u16,
}

/// How much of the log would survive a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fsync {
    /// The server does not fsync every write.
    Off,
    /// The server should fsync every write, but has no usable AOF.
    Unavailable,
    UpTo(u64),
}

/// The state of the server that the service polls.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// What keeps the server itself from committing writes, apart from a stalled worker. I/O counts
    /// once it has taken the node timeout.
    pub disk_fault: Option<Fault>,
    /// The server is configured to save or back up its data.
    pub is_persistent: bool,
    /// A long command runs, for which the stream of a primary may wait.
    pub has_long_command: bool,
    /// All commands are paused, including the handshake of a replica.
    pub is_paused: bool,
    /// Slots are being imported or exported.
    pub is_migrating: bool,
    /// The nodes that receive the replication stream of this server.
    pub online_replicas: Vec<NodeId>,
    /// Those that have sent nothing for half the node timeout, although they acknowledge each
    /// heartbeat.
    pub silent_replicas: Vec<NodeId>,
    /// The offset at which a replica waits for more of the stream, if it is reading that. It is 0
    /// from an attempt to connect until the primary's first reply.
    pub awaited_offset: Option<u64>,
}

/// The service may hold its own lock during a call, so a method must not call the service.
///
/// Each commit or fsync reads the first three methods, so they are not part of the [`Observation`].
pub trait Host: BusHost {
    fn log_end(&self) -> u64;

    fn replication_id(&self) -> String;

    fn fsync(&self) -> Fsync;

    fn observe(&self) -> Observation;

    /// Connects to a client port like a replica. Returns `true` if a request gets any reply.
    fn greet(&self, address: (String, u16)) -> BoxFuture<'_, bool>;

    /// Returns the sorted names of the entries that sharing the section would replace. Fails if
    /// they are not known yet.
    fn entry_names(&self, section: Section) -> Result<Vec<Blob>, ConsensusError>;

    /// Releases the replies that wait for the log to commit up to `offset`.
    fn committed(&self, offset: u64);

    /// Retries the commands that got [`super::Admission::Wait`].
    fn wake_clients(&self);

    /// Makes a replica acknowledge its offset now.
    fn send_ack(&self);

    /// Calls [`super::Consensus::apply`] while no command is running.
    fn apply_exclusively(&self) -> BoxFuture<'_, ()>;
}

/// The role that [`super::Consensus::apply`] asks the server to take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleRequest {
    Exactly(Role),
    /// The role that [`tsubame_cluster::state::Cluster::role`] returns for `term`.
    FromCluster {
        term: Option<u64>,
    },
}
