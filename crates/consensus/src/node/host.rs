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

/// The service may hold its own lock during a call, so a method must not call the service.
pub trait Host: BusHost {
    fn log_end(&self) -> u64;

    fn replication_id(&self) -> String;

    fn fsync(&self) -> Fsync;

    /// Returns what keeps the server itself from committing writes, apart from a stalled worker.
    /// I/O counts once it has taken the node timeout.
    fn disk_fault(&self) -> Option<Fault>;

    /// Returns `true` if the server is configured to save or back up its data.
    fn is_persistent(&self) -> bool;

    /// Returns `true` while a long command runs, for which the stream of a primary may wait.
    fn has_long_command(&self) -> bool;

    /// Returns `true` while all commands are paused, including the handshake of a replica.
    fn is_paused(&self) -> bool;

    /// Returns the online replicas that have sent nothing for half the node timeout, although they
    /// acknowledge each heartbeat.
    fn silent_replicas(&self) -> Vec<NodeId>;

    /// Returns the offset at which a replica waits for more of the stream, if it is reading that.
    /// It is 0 from an attempt to connect until the primary's first reply.
    fn awaited_offset(&self) -> Option<u64>;

    /// Connects to a client port like a replica. Returns `true` if a request gets any reply.
    fn greet(&self, address: (String, u16)) -> BoxFuture<'_, bool>;

    /// Returns the nodes that receive the replication stream of this server.
    fn online_replicas(&self) -> Vec<NodeId>;

    /// Returns `true` while slots are being imported or exported.
    fn is_migrating(&self) -> bool;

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
