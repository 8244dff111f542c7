//! Moves single nodes of a stream to the SSD tier, and loads them.
//!
//! This does not change the contents of a node, so snapshots do not record it. A record holds the
//! node as it is in memory.
//!
//! ```text
//! exported node  = first ID, record
//! metadata       = first ID, first live ID, last live ID, last ID, (bytes, live entries),
//!                  (live bytes, hash of the live IDs)
//! ```
//!
//! Each ID, and each pair, is 16 big-endian bytes.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use super::entries::Entries;
use super::id::StreamId;
use super::node::{Entry, Node, NodeRef};
use super::slot::{NodeSlot, NodeSummary};
use crate::node_compression::CompressibleNodes;
use crate::node_tiering::{
    END_NODES, NodeCodec, NodeError, NodeLoader, NodePosition, NodeRecord, NodeScan, OnExport,
    StoredNode, TieredNodes,
};
use crate::snapshot::SnapshotPart;

/// The order in which entries are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadOrder {
    Ascending,
    Descending,
    /// Ascending, by a consumer that is going to read the following entries too.
    Sequential,
}

impl Entries {
    /// Returns `false` if the `load` methods have nothing to do.
    #[inline]
    pub fn may_have_stored_nodes(&self) -> bool {
        self.may_have_stored_nodes
    }

    /// Loads the first `count` entries with IDs in `from..=to`. If `to` is [`StreamId::MAX`], it
    /// reads nothing unless there is such an entry.
    #[inline]
    pub fn load_range(
        &self,
        (from, to): (StreamId, StreamId),
        count: usize,
        order: ReadOrder,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        match order {
            _ if !self.may_have_stored_nodes => Ok(()),
            ReadOrder::Descending => {
                load_first(self.slots_rev(from, to), (from, to), count, order, loader)
            }
            _ => load_first(self.slots(from, to), (from, to), count, order, loader),
        }
    }

    /// Returns an upper bound for the number of entries, from `from` on, that it takes to exceed
    /// `bytes` of names and values. It reads no node.
    pub fn count_to_exceed(&self, from: StreamId, bytes: usize) -> usize {
        let (mut count, mut total) = (0, 0);
        for (first, slot) in self.slots(from, StreamId::MAX) {
            count += slot.live_count();
            total += if first >= from { slot.summary(first).live_bytes as usize } else { 0 };
            if total > bytes {
                break;
            }
        }
        count
    }

    /// Loads what is needed to look up or delete these IDs.
    #[inline]
    pub fn load_ids(
        &self,
        ids: impl IntoIterator<Item = StreamId>,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        if !self.may_have_stored_nodes {
            return Ok(());
        }
        let slots = ids.into_iter().flat_map(|id| self.slots(id, id));
        let mut stored: Vec<_> = slots.filter(|(_, slot)| slot.stored().is_some()).collect();
        stored.sort_unstable_by_key(|(first, _)| *first);
        stored.dedup_by_key(|(first, _)| *first);
        loader.load(stored.into_iter().filter_map(|(_, slot)| slot.stored()), [])
    }

    /// Loads what [`Entries::push`] needs.
    #[inline]
    pub fn load_last_node(&self, loader: &mut NodeLoader) -> Result<(), NodeError> {
        if !self.may_have_stored_nodes {
            return Ok(());
        }
        loader.load(self.nodes.last_key_value().and_then(|(_, slot)| slot.stored()), [])
    }

    /// Loads what [`Entries::set_metadata`] needs to set this last ID.
    pub fn load_for_last_id(&self, id: StreamId, loader: &mut NodeLoader) -> Result<(), NodeError> {
        let slots = self.nodes.iter().rev().take_while(|(first, slot)| slot.last_id(**first) > id);
        loader.load(slots.filter_map(|(_, slot)| slot.stored()), [])
    }

    pub(super) fn load_node_and_following(
        &self,
        first: StreamId,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        let following = self.nodes.range((Bound::Excluded(first), Bound::Unbounded));
        loader.load(self.nodes[&first].stored(), following.map(|(_, slot)| slot.stored()))
    }

    /// Visits all entries. Cold nodes are read, but not loaded.
    pub fn read_all(
        &self,
        loader: &mut NodeLoader,
        mut visit: impl FnMut(Entry<'_>),
    ) -> Result<(), NodeError> {
        loader.scan(
            self.nodes.iter(),
            |(_, slot)| slot.stored(),
            |_, (first, slot), copy| {
                let node = copy.as_ref().map_or_else(|| slot.node(), NodeRef::Borrowed);
                node.entries(*first).for_each(&mut visit);
                Ok(ControlFlow::Continue(()))
            },
        )
    }
}

impl TieredNodes for Entries {
    fn node_count(&self) -> usize {
        self.nodes.len()
    }

    fn has_stored_nodes(&self) -> bool {
        self.may_have_stored_nodes && self.nodes.values().any(|slot| slot.stored().is_some())
    }

    fn as_compressible(&mut self) -> Option<&mut dyn CompressibleNodes> {
        Some(self)
    }

    fn stored_bytes(&self) -> usize {
        self.nodes.values().filter_map(NodeSlot::stored).map(|stored| stored.bytes as usize).sum()
    }

    fn cold_bytes(&self, samples: usize) -> usize {
        self.estimate_sum(samples, |node| node.stored().map_or(0, |it| it.cold_bytes()))
    }

    fn load_all(&self, loader: &mut NodeLoader) -> Result<(), NodeError> {
        loader.load(self.nodes.values().filter_map(NodeSlot::stored), [])
    }

    fn scan(&mut self, from: NodePosition, scan: &mut dyn NodeScan) -> Option<NodePosition> {
        let [start, end] =
            [self.nodes.keys().nth(END_NODES), self.nodes.keys().nth_back(END_NODES)];
        let interior = start.zip(end).map(|(start, end)| *start..=*end);
        for (first, slot) in self.nodes.range_mut(StreamId::from_bits(from)..) {
            if !scan.should_visit() {
                return Some(first.to_bits());
            }
            slot.offer(*first, interior.as_ref().is_none_or(|it| !it.contains(first)), scan);
            self.may_have_stored_nodes |= slot.stored().is_some();
        }
        None
    }

    fn export(&self, visit: &mut OnExport<'_>) {
        for (first, slot) in &self.nodes {
            let mut bytes = first.to_bits().to_be_bytes().to_vec();
            let record = slot.stored().and_then(|stored| stored.written_record());
            if record.is_some() {
                let summary = slot.summary(*first);
                let sizes = StreamId::new(slot.listpack_bytes() as u64, summary.live_count.into());
                let live = StreamId::new(summary.live_bytes.into(), summary.live_ids_hash);
                let words =
                    [summary.first_live_id, summary.last_live_id, summary.last_id, sizes, live];
                bytes.extend(words.into_iter().flat_map(|word| word.to_bits().to_be_bytes()));
            } else {
                slot.node().erased().encode(&mut bytes);
            }
            visit(record, &bytes);
        }
    }

    fn import(&mut self, record: Option<Arc<dyn NodeRecord>>, bytes: &[u8]) -> bool {
        let read_id = |bytes| StreamId::from_bits(u128::from_be_bytes(bytes));
        let Some((first, rest)) = bytes.split_first_chunk() else { return false };
        let slot = match (record, rest.as_chunks()) {
            (None, _) if !rest.is_empty() => NodeSlot::Resident(Node::decode(rest)),
            (Some(record), (words, [])) if words.len() == 5 => {
                let [first_live_id, last_live_id, last_id, sizes, live] =
                    std::array::from_fn(|index| read_id(words[index]));
                let (live_count, live_bytes, live_ids_hash) =
                    (sizes.seq as u32, live.ms as u32, live.seq);
                let summary = NodeSummary {
                    live_count,
                    live_bytes,
                    live_ids_hash,
                    first_live_id,
                    last_live_id,
                    last_id,
                };
                self.may_have_stored_nodes = true;
                NodeSlot::Stored(StoredNode::cold(record, sizes.ms as u32, summary))
            }
            _ => return false,
        };
        self.push_slot(read_id(*first), slot)
    }
}

impl NodeSlot {
    /// Passes the node to a snapshot.
    pub(super) fn visit_part(&self, first: StreamId, visit: &mut dyn FnMut(SnapshotPart<'_>)) {
        match self {
            Self::Resident(node) => node.visit_part(first.to_bits(), visit),
            Self::Compressed(node) => node.decompress().visit_part(first.to_bits(), visit),
            Self::Stored(stored) => stored.visit_part(first.to_bits(), visit),
        }
    }

    fn offer(&mut self, first: StreamId, is_at_end: bool, scan: &mut dyn NodeScan) {
        if let Self::Stored(stored) = self {
            let Some(node) = stored.offer(scan) else { return };
            *self = Self::Resident(node);
        }
        let encode = |out: &mut Vec<u8>| self.node().encode(out);
        if let Ok(bytes) = u32::try_from(self.listpack_bytes())
            && let Some(record) = scan.write(first.to_bits(), is_at_end, self.heap_bytes(), &encode)
        {
            let summary = self.summary(first);
            let node = std::mem::replace(self.node_mut(), Node::new(&[]));
            *self = Self::Stored(StoredNode::new(record, node, bytes, summary));
        }
    }
}

impl NodeCodec for Node {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn decode(bytes: &[u8]) -> Self {
        Self::from_trusted_bytes(bytes)
    }

    fn heap_bytes(&self) -> usize {
        Self::heap_bytes(self)
    }

    fn visit_part(&self, position: NodePosition, visit: &mut dyn FnMut(SnapshotPart<'_>)) {
        visit(SnapshotPart::StreamNode(StreamId::from_bits(position), &self.to_listpack()));
    }
}

/// Loads the first nodes of `slots`, until they certainly have `count` entries in `from..=to`.
fn load_first<'a>(
    slots: impl Iterator<Item = (StreamId, &'a NodeSlot)> + Clone,
    (from, to): (StreamId, StreamId),
    count: usize,
    order: ReadOrder,
    loader: &mut NodeLoader,
) -> Result<(), NodeError> {
    let mut remaining = count;
    let is_needed = |(first, slot): &(StreamId, &NodeSlot)| {
        let is_needed = remaining > 0;
        let entries = match slot.stored() {
            _ if from <= *first && slot.last_id(*first) <= to => slot.live_count(),
            Some(stored) if stored.is_cold() => {
                let NodeSummary { first_live_id, last_live_id, .. } = stored.metadata;
                let is_in_range = |id| (from..=to).contains(&id);
                usize::from(is_in_range(first_live_id) || is_in_range(last_live_id))
            }
            _ => slot.node().offsets(*first).filter(|(_, id)| (from..=to).contains(id)).count(),
        };
        remaining = remaining.saturating_sub(entries);
        is_needed
    };
    let len = slots.clone().take_while(is_needed).count();
    let stored = slots.map(|(_, slot)| slot.stored());
    let following_len = if order == ReadOrder::Sequential { usize::MAX } else { 0 };
    loader.load(stored.clone().take(len).flatten(), stored.skip(len).take(following_len))
}
