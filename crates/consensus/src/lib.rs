//! Strong consistency for a cluster. See `docs/internals/strong-consistency.md`.
//!
//! In this crate a *shard* is a primary with its replicas. The modules form three layers:
//!
//! - `metadata`, `shared`, `term`, `stalls`, `election` and `clock` contain the rules, without I/O.
//! - `raft`, `rpc` and `file` replicate, transfer and store the metadata.
//! - `node` connects them to the server, through [`Consensus`] and [`Host`].
//!
//! This crate does not know about keys, commands or clients. It sees data only as log offsets.

mod clock;
mod election;
mod error;
mod file;
mod message;
mod metadata;
mod node;
mod raft;
mod rpc;
mod shared;
mod stalls;
mod term;
#[cfg(test)]
mod tests;

pub use error::ConsensusError;
pub use message::Origin;
pub use metadata::{Change, Member, Metadata, Mode};
pub use node::{
    Ack, Admission, Consensus, Fence, Fsync, GroupNode, GroupOptions, GroupView, Host, LoadedData,
    Operation, Options, Report, ServerRole, ShardState, is_member_directory,
};
pub use shared::{Blob, Entries, SHARED_BYTES_MAX, Section, SharedConfig};
