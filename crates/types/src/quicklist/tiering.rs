//! Moves single nodes of a quicklist to the SSD tier, and loads them.
//!
//! Like compression, this does not change the contents of a node, so snapshots do not record it.
//!
//! ```text
//! record    = kind u8, listpack or entry         kind: 1 if plain, plus 2 if compressed
//! metadata  = entries u32, bytes u32             little-endian
//! ```

use std::ops::ControlFlow;
use std::sync::Arc;

use super::Quicklist;
use super::compress::Compressed;
use super::node::{Node, NodeRef, Plain};
use crate::list::End;
use crate::listpack::{Listpack, Needle};
use crate::node_compression::CompressibleNodes;
use crate::node_tiering::{
    END_NODES, NodeCodec, NodeError, NodeLoader, NodePosition, NodeRecord, NodeScan, OnExport,
    StoredNode, TieredNodes,
};
use crate::snapshot::SnapshotPart;

const PLAIN: u8 = 1;
const COMPRESSED: u8 = 2;

/// What [`Quicklist::search`] does after it has visited a node.
pub(crate) struct SearchStep {
    pub(crate) should_load: bool,
    pub(crate) is_last: bool,
}

impl Quicklist {
    #[inline]
    pub(crate) fn may_have_stored_nodes(&self) -> bool {
        self.may_have_stored_nodes
    }

    /// Loads `count` entries from `start` on, as far as they exist.
    pub(crate) fn load_range(
        &self,
        start: usize,
        count: usize,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        if start >= self.count || count == 0 {
            return Ok(());
        }
        let (first, offset) = self.locate(start);
        let nodes = self.nodes.range(first..);
        let len = count_nodes(nodes.clone(), count.saturating_add(offset));
        loader.load(nodes.take(len).filter_map(Node::stored), [])
    }

    /// Loads the `count` entries at one end, and the next one.
    pub(crate) fn load_end(
        &self,
        end: End,
        count: usize,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        let nodes = self.nodes_from(end).map(|(_, node)| node);
        let len = count_nodes(nodes.clone(), count.saturating_add(1));
        // A list is popped in order, but a push needs no further node.
        let following_len = if count > 0 { usize::MAX } else { 0 };
        let following = nodes.clone().skip(len).take(following_len).map(Node::stored);
        loader.load(nodes.take(len).filter_map(Node::stored), following)
    }

    /// Loads the nodes that contain the first `max` matches from the given end.
    pub(super) fn load_matches(
        &self,
        needle: &Needle<'_>,
        max: usize,
        from: End,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        if !self.may_have_stored_nodes {
            return Ok(());
        }
        let mut total = 0;
        self.search(from, loader, |_, node| {
            let matches = node.values().filter(|entry| needle.matches(*entry)).count();
            total += matches;
            SearchStep { should_load: matches > 0, is_last: total >= max }
        })
    }

    /// Visits the nodes with their indexes, starting at the given end. Reads cold nodes into
    /// temporary copies.
    pub(crate) fn search(
        &self,
        from: End,
        loader: &mut NodeLoader,
        mut visit: impl FnMut(usize, NodeRef<'_>) -> SearchStep,
    ) -> Result<(), NodeError> {
        loader.scan(
            self.nodes_from(from),
            |(_, node)| node.stored(),
            |loader, (index, node), copy| {
                self.record_read(index);
                let step = copy.as_ref().unwrap_or(node).read(|node| visit(index, node));
                if let (Some(stored), Some(copy), true) = (node.stored(), copy, step.should_load) {
                    loader.keep(stored, copy)?;
                }
                Ok(if step.is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            },
        )
    }

    fn nodes_from(&self, end: End) -> impl Iterator<Item = (usize, &Node)> + Clone {
        let len = self.nodes.len();
        let indexes = (0..len).map(move |at| if end == End::Head { at } else { len - 1 - at });
        indexes.map(|index| (index, &self.nodes[index]))
    }
}

impl TieredNodes for Quicklist {
    fn node_count(&self) -> usize {
        self.nodes.len()
    }

    fn has_stored_nodes(&self) -> bool {
        self.may_have_stored_nodes && self.nodes.iter().any(|node| node.stored().is_some())
    }

    fn as_compressible(&mut self) -> Option<&mut dyn CompressibleNodes> {
        Some(self)
    }

    fn stored_bytes(&self) -> usize {
        self.nodes.iter().filter_map(Node::stored).map(|stored| stored.bytes as usize).sum()
    }

    fn cold_bytes(&self, samples: usize) -> usize {
        self.estimate_sum(samples, |node| node.stored().map_or(0, |it| it.cold_bytes()))
    }

    fn load_all(&self, loader: &mut NodeLoader) -> Result<(), NodeError> {
        loader.load(self.nodes.iter().filter_map(Node::stored), [])
    }

    fn scan(&mut self, from: NodePosition, scan: &mut dyn NodeScan) -> Option<NodePosition> {
        if self.is_logically_listpack {
            return None;
        }
        let interior = END_NODES..self.nodes.len().saturating_sub(END_NODES);
        for index in usize::try_from(from).ok()?..self.nodes.len() {
            if !scan.should_visit() {
                return Some(index as NodePosition);
            }
            self.nodes[index].offer(index as NodePosition, !interior.contains(&index), scan);
            self.may_have_stored_nodes |= self.nodes[index].stored().is_some();
        }
        None
    }

    fn export(&self, visit: &mut OnExport<'_>) {
        for node in &self.nodes {
            let (mut bytes, record) =
                (Vec::new(), node.stored().and_then(|it| it.written_record()));
            match record {
                Some(_) => {
                    let words = [node.len(), node.uncompressed_bytes()];
                    bytes.extend(words.into_iter().flat_map(|word| (word as u32).to_le_bytes()));
                }
                None => node.resident().encode(&mut bytes),
            }
            visit(record, &bytes);
        }
    }

    fn import(&mut self, record: Option<Arc<dyn NodeRecord>>, bytes: &[u8]) -> bool {
        let node = match (record, bytes.as_chunks()) {
            (None, _) if !bytes.is_empty() => Node::decode(bytes),
            (Some(record), (&[count, bytes], [])) => {
                self.may_have_stored_nodes = true;
                let stored = StoredNode::cold(record, u32::from_le_bytes(bytes), ());
                Node::Stored { count: u32::from_le_bytes(count), stored }
            }
            _ => return false,
        };
        self.count += node.len();
        self.append_node(node);
        true
    }
}

impl Node {
    pub(super) fn stored(&self) -> Option<&StoredNode<Node, ()>> {
        let Self::Stored { stored, .. } = self else { return None };
        Some(stored)
    }

    /// Returns the loaded copy of a stored node, or else the node itself.
    #[inline]
    pub(super) fn resident(&self) -> &Self {
        self.stored().map_or(self, StoredNode::get)
    }

    /// Replaces a stored node with its uncompressed contents, unless it is cold.
    #[cold]
    pub(super) fn discard_record(&mut self) {
        if let Self::Stored { stored, .. } = self
            && let Some(node) = stored.take()
        {
            *self = node;
            self.decompress();
        }
    }

    fn offer(&mut self, position: NodePosition, is_at_end: bool, scan: &mut dyn NodeScan) {
        if let Self::Stored { stored, .. } = self {
            let Some(node) = stored.offer(scan) else { return };
            *self = node;
        }
        if let Ok(bytes) = u32::try_from(self.uncompressed_bytes())
            && let Some(record) =
                scan.write(position, is_at_end, self.heap_bytes(), &|out| self.encode(out))
        {
            let count = self.len() as u32;
            let node = std::mem::replace(self, Self::packed(Listpack::new()));
            *self = Self::Stored { count, stored: StoredNode::new(record, node, bytes, ()) };
        }
    }
}

impl NodeCodec for Node {
    fn encode(&self, out: &mut Vec<u8>) {
        let (kind, bytes) = match self {
            Self::Packed { entries, .. } => (0, entries.as_bytes()),
            Self::Plain(plain) => (PLAIN, plain.value()),
            Self::Compressed { is_plain, data, .. } => {
                (COMPRESSED | if *is_plain { PLAIN } else { 0 }, data.0.value())
            }
            Self::Stored { .. } => unreachable!("a stored node is not stored again"),
        };
        out.push(kind);
        out.extend_from_slice(bytes);
    }

    /// The result is never compressed, because the node may be at an end by now.
    fn decode(bytes: &[u8]) -> Self {
        let (kind, bytes) = (bytes[0], &bytes[1..]);
        let decompressed =
            (kind & COMPRESSED != 0).then(|| Compressed::from_bytes(bytes).decompress());
        let bytes = decompressed.as_deref().unwrap_or(bytes);
        match kind & PLAIN {
            0 => Self::packed(Listpack::from_trusted_bytes(bytes)),
            _ => Self::Plain(Plain::new(bytes)),
        }
    }

    fn heap_bytes(&self) -> usize {
        Self::heap_bytes(self)
    }

    fn visit_part(&self, position: NodePosition, visit: &mut dyn FnMut(SnapshotPart<'_>)) {
        match self.stored() {
            Some(stored) => stored.visit_part(position, visit),
            None => self.read(|node| visit(SnapshotPart::ListNode(node))),
        }
    }
}

/// Returns how many of the first nodes it takes to hold `entries` entries.
fn count_nodes<'a>(nodes: impl Iterator<Item = &'a Node>, mut entries: usize) -> usize {
    let is_needed = |node: &&Node| {
        let is_needed = entries > 0;
        entries = entries.saturating_sub(node.len());
        is_needed
    };
    nodes.take_while(is_needed).count()
}
