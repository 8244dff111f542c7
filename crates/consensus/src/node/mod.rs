//! The consensus service of one node. It runs on the `consensus` thread, and is idle until the
//! cluster has metadata or the node is configured for strong consistency.

mod apply;
mod commit;
mod diagnosis;
mod group;
mod heartbeat;
mod host;
pub(crate) mod incarnation;
mod leader;
mod migration;
mod operation;
mod replication_group;
mod report;
mod service;
mod shared;
mod state;
mod synced;
mod voters;

pub use commit::{Ack, Admission};
pub use host::{Fsync, GroupOptions, Host, Observation, Options, RoleRequest};
pub use incarnation::{LoadedData, is_member_directory};
pub use migration::Fence;
pub use operation::Operation;
pub use replication_group::{GroupNode, GroupView};
pub use report::{Report, ShardState};
pub use service::Consensus;
