//! The Sentinel port of a replication group: tells clients which node is the primary, and publishes
//! changes. See `docs/internals/replication-groups.md`.
//!
//! It runs on its own thread and reads the state of the consensus service. It has no access to keys
//! or to the channels of the client port.

mod commands;
mod connection;
mod events;
mod service;
mod topology;

pub use service::{StartError, start};
