//! Collects the cold nodes of a large value, so that another thread can read them concurrently.

use tsubame_types::node_tiering::ColdNode;

/// The nodes of one run are read together, up to this size.
const RUN_BYTES: usize = 256 * 1024;

/// Consecutive cold nodes of one value.
#[derive(Debug, Default)]
pub(super) struct ColdRun {
    pub(super) nodes: Vec<ColdNode>,
    /// Their size once they are read.
    pub(super) bytes: usize,
}

impl ColdRun {
    /// Adds a node. Returns `true` if the run is complete.
    pub(super) fn push(&mut self, node: &ColdNode) -> bool {
        self.nodes.push(node.clone());
        self.bytes += node.bytes();
        self.bytes >= RUN_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }
}
