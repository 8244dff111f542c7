//! Lets single nodes of a long list, stream or time series leave memory. See
//! `docs/internals/tiered-nodes.md`.
//!
//! A *stored* node has a record in a [`NodeStore`]. It is *cold* unless a copy is loaded. A caller
//! loads the nodes that an operation needs with a [`NodeLoader`], before it changes anything. The
//! operation itself then does no I/O and cannot fail.
//!
//! This module does not know about devices, keys or threads.

mod loader;
mod stored;
#[cfg(any(test, feature = "test-store"))]
pub mod test_store;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

pub use self::loader::{NodeError, NodeLoader, ReadMode};
pub use self::stored::{ColdNode, NodeCodec, StoredNode};
use crate::node_compression::CompressibleNodes;

/// The number of nodes at each end of a value that most commands access.
pub const END_NODES: usize = 2;

/// Identifies a node within its value: its first ID in a stream, and otherwise its index.
pub type NodePosition = u128;

/// The progress of the write of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordState {
    Writing,
    Written,
    Failed,
}

/// The serialized form of one node. It never changes, so copies of a value share it. Dropping it
/// releases its space.
pub trait NodeRecord: Any + Debug + Send + Sync {
    fn state(&self) -> RecordState;

    fn store(&self) -> &'static dyn NodeStore;
}

/// Receives the index of a record, and its bytes or the description of an error.
pub type OnRead<'a> = dyn FnMut(usize, Result<&[u8], Box<str>>) + 'a;

/// The storage of records.
pub trait NodeStore: Sync {
    /// Reads written records concurrently, and blocks until `on_read` has received each. The bytes
    /// must be exactly those that were written.
    fn read(&self, records: &[&dyn NodeRecord], mode: ReadMode, on_read: &mut OnRead<'_>);

    /// Returns the size of the nodes that one command may load.
    fn load_bytes_max(&self) -> usize;
}

/// Decides which nodes leave memory.
pub trait NodeScan {
    /// Called before each node. `false` ends the scan.
    fn should_visit(&mut self) -> bool;

    /// Called next for a node that has an age, with the Unix time of its newest data and its
    /// record. `false` skips this node and all newer ones.
    fn visit_age(&mut self, _newest_ms: u64, _record: Option<&Arc<dyn NodeRecord>>) -> bool {
        true
    }

    /// Offers a node without a record, which takes `heap_bytes`. Returns its future record if the
    /// scan has serialized it with `encode`. `is_at_end` holds for the first and last
    /// [`END_NODES`].
    fn write(
        &mut self,
        position: NodePosition,
        is_at_end: bool,
        heap_bytes: usize,
        encode: &dyn Fn(&mut Vec<u8>),
    ) -> Option<Arc<dyn NodeRecord>>;

    /// Reports a node whose write has not ended.
    fn skip_unwritten(&mut self, _heap_bytes: usize) {}

    /// Offers the loaded copy of a written node. Returns `true` to free it. Each access to the node
    /// clears `is_idle`.
    fn unload(&mut self, heap_bytes: usize, is_idle: &mut bool) -> bool;
}

/// Receives a node from [`TieredNodes::export`].
pub type OnExport<'a> = dyn FnMut(Option<&dyn NodeRecord>, &[u8]) + 'a;

/// The nodes of a value that can be stored one by one.
pub trait TieredNodes {
    fn node_count(&self) -> usize;

    fn has_stored_nodes(&self) -> bool;

    /// Returns the same nodes, if they can also be compressed in memory.
    fn as_compressible(&mut self) -> Option<&mut dyn CompressibleNodes> {
        None
    }

    /// Returns `true` if the nodes have ages, as the chunks of a time series do.
    fn has_ages(&self) -> bool {
        false
    }

    /// Returns the memory of the nodes that can move and take at least `node_bytes_min` each. Only
    /// a value with ages implements it.
    fn movable_bytes(&self, _node_bytes_min: usize) -> usize {
        0
    }

    /// Returns the total size of the stored nodes, without compression.
    fn stored_bytes(&self) -> usize;

    /// Estimates the bytes of the nodes that are not in memory, from up to `samples` nodes.
    fn cold_bytes(&self, samples: usize) -> usize;

    /// Loads every node.
    fn load_all(&self, loader: &mut NodeLoader) -> Result<(), NodeError>;

    /// Offers the nodes from `from` on to `scan`. Returns the position at which the scan has
    /// stopped, or `None` if it has reached the end. If the value has an undo log, `scan` must
    /// write nothing: a rollback changes the resident nodes.
    fn scan(&mut self, from: NodePosition, scan: &mut dyn NodeScan) -> Option<NodePosition>;

    /// Frees what it can of a value that is decoded only to check it. The value loses its contents.
    fn discard(&mut self) {}

    /// Visits all nodes without reading any: a written node as its record and its metadata, and any
    /// other as its contents.
    fn export(&self, visit: &mut OnExport<'_>);

    /// Appends a node that [`TieredNodes::export`] has visited. Returns `false` if it is invalid.
    fn import(&mut self, record: Option<Arc<dyn NodeRecord>>, bytes: &[u8]) -> bool;
}
