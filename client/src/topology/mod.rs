//! The cluster topology and the task that refreshes it.
//!
//! Requests read an immutable [`Snapshot`]. They never fetch a topology, and can only raise
//! [`hints`]. A single task ([`actor`]) reads the hints, and a [`rate_limiter`] decides when it may
//! send a request, regardless of earlier outcomes. Replies are parsed leniently ([`parse`]) and
//! adopted only if they pass validation ([`validate`]).

pub(crate) mod actor;
pub(crate) mod bootstrap;
pub(crate) mod hints;
mod overlay;
mod parse;
pub(crate) mod rate_limiter;
mod replication;
mod snapshot;
pub(crate) mod source;
mod validate;

pub(crate) use overlay::SlotOverlay;
pub(crate) use parse::{SentinelEntry, parse_sentinel, parse_slots};
pub(crate) use replication::{ReplicaState, ReplicationInfo};
pub(crate) use snapshot::Candidate;
#[cfg(test)]
pub(crate) use snapshot::{CandidateNode, SlotRange};
pub use snapshot::{Kind, Node, Shard, Snapshot};
pub(crate) use validate::{Change, Verdict, validate};
