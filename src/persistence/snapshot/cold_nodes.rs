//! Collects the cold nodes of a large value, so that another thread can read them concurrently.

use tsubame_types::node_tiering::{ColdNode, NodeError};
use tsubame_types::snapshot::SnapshotPart;

/// The nodes of one run are read together, up to this size.
const RUN_BYTES: usize = 256 * 1024;

/// Consecutive cold nodes of one value.
#[derive(Debug, Default)]
pub(super) struct ColdRun {
    nodes: Vec<ColdNode>,
    /// Empty until the nodes have been read.
    records: Vec<Vec<u8>>,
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

    /// Reads several runs at once. An archive would otherwise cost one round trip for each value.
    pub(super) fn read_all<'a>(runs: impl Iterator<Item = &'a mut Self>) -> Result<(), NodeError> {
        let runs: Vec<_> = runs.filter(|run| run.records.is_empty()).collect();
        let nodes = runs.iter().flat_map(|run| &run.nodes);
        let mut records = ColdNode::read_records(nodes)?.into_iter();
        for run in runs {
            run.records = records.by_ref().take(run.nodes.len()).collect();
        }
        Ok(())
    }

    /// Visits the parts in the nodes, which are read if necessary.
    pub(super) fn visit(
        mut self,
        mut visit: impl FnMut(SnapshotPart<'_>),
    ) -> Result<(), NodeError> {
        Self::read_all([&mut self].into_iter())?;
        self.nodes.iter().zip(self.records).for_each(|(node, it)| node.visit(&it, &mut visit));
        Ok(())
    }
}
