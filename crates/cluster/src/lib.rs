//! Redis Cluster: membership, failure detection, slot ownership and routing.
//!
//! The node speaks the binary bus protocol of Redis Cluster (header version 1), so it can share a
//! cluster with Valkey and Redis nodes. In this module a *shard* is a primary with its replicas,
//! not a partition of the local keyspace. There are three layers, and each depends only on those
//! listed before it:
//!
//! - [`message`] encodes and decodes bus messages. It has no cluster state.
//! - [`state`] is this node's view of the cluster: a state machine, `(input, now) → outputs`,
//!   without sockets, clocks or files. It makes all protocol decisions.
//! - [`bus`] is the service thread that owns the sockets, the timers and `nodes.conf`.
//!
//! Commands read the published [`slot_map::SlotMap`] without a lock, or access the state machine
//! through [`handle::ClusterHandle`]. [`describe`] formats the state as Valkey does. [`role`] has the
//! transitions of a server's role. This module does not know about keys, values, clients or RESP.

pub mod bus;
pub mod describe;
pub mod handle;
pub mod import_limit;
pub mod message;
pub mod node;
pub mod node_id;
pub mod nodes_conf;
pub mod role;
pub mod settings;
pub mod slot_map;
pub mod slot_set;
pub mod slot_stats;
pub mod state;
pub mod term_start;
pub mod zones;

pub use handle::{Clocks, ClusterHandle};
pub use node_id::NodeId;
pub use slot_set::{SLOTS, SlotSet};
pub use term_start::TermStart;
