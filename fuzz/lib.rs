//! The server's parsers of untrusted input that the fuzz targets compile by path, because their
//! crates would bring in TLS, Tokio and Lua.

#![allow(dead_code, unreachable_pub, reason = "the targets use only part of the included code")]

// The backup format and the metadata import `SlotSet` by this name.
extern crate self as tsubame_cluster;

pub mod aof;
#[path = "../crates/backup/src/format.rs"]
pub mod backup_format;
#[path = "../crates/cluster/src/message/mod.rs"]
pub mod message;
#[path = "../crates/consensus/src/metadata.rs"]
pub mod metadata;
#[path = "../crates/cluster/src/node.rs"]
pub mod node;
#[path = "../crates/cluster/src/node_id.rs"]
mod node_id;
#[path = "../crates/cluster/src/nodes_conf.rs"]
pub mod nodes_conf;
#[path = "../crates/cluster/src/settings.rs"]
pub mod settings;
#[path = "../crates/consensus/src/shared.rs"]
mod shared;
#[path = "../crates/cluster/src/slot_set.rs"]
mod slot_set;

pub use node_id::NodeId;
pub use slot_set::{SLOTS, SlotSet};

/// The part of the consensus crate's environment that `shared` uses.
mod env {
    pub(crate) use rand::random;
}
