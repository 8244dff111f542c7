//! Strong consistency for a cluster. See `docs/internals/strong-consistency.md`.
//!
//! In this crate a *shard* is a primary with its replicas. The modules form three layers:
//!
//! - `metadata`, `shared`, `term`, `stalls`, `health`, `election` and `clock` contain the rules,
//!   without I/O.
//! - `raft`, `rpc` and `file` replicate, transfer and store the metadata.
//! - `node` connects them to the server, through [`Consensus`] and [`Host`].
//!
//! `env` provides the network, the disk, the clocks and random numbers. The tests simulate them.
//!
//! This crate does not know about keys, commands or clients. It sees data only as log offsets.

mod clock;
mod election;
#[cfg_attr(test, path = "simulation/env/mod.rs")]
mod env;
mod error;
mod file;
#[cfg(test)]
mod fixture_tests;
mod health;
pub mod last_users;
mod message;
mod metadata;
mod node;
mod raft;
mod rpc;
mod shared;
#[cfg(test)]
mod simulation;
mod stalls;
mod term;
#[cfg(test)]
mod tests;

pub use error::ConsensusError;
pub use health::Fault;
pub use message::Origin;
pub use metadata::{Change, Member, Metadata, Mode};
pub use node::{
    Ack, Admission, Consensus, Fence, Fsync, GroupNode, GroupOptions, GroupView, Host, LoadedData,
    Observation, Operation, Options, Report, RoleRequest, ShardState, is_member_directory,
};
pub use shared::{Blob, Entries, SHARED_BYTES_MAX, Section, SharedConfig};
