//! The place of a node in a stream. It holds the node, its compressed form, or its record on the
//! SSD tier.

use super::compress::CompressedNode;
use super::id::StreamId;
use super::node::{Node, NodeRef};
use crate::node_tiering::StoredNode;

#[derive(Debug, Clone)]
pub(super) enum NodeSlot {
    Resident(Node),
    Compressed(Box<CompressedNode>),
    Stored(Box<StoredNode<Node, NodeSummary>>),
}

/// What trimming and range queries must know about a node to skip it without a read.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeSummary {
    pub(super) live_count: u32,
    /// The length of the names and values of the entries that are not deleted.
    pub(super) live_bytes: u32,
    /// The result of [`hash_ids`] for those entries.
    pub(super) live_ids_hash: u64,
    /// The IDs of the first and the last entry that are not deleted. Zero if there is none.
    pub(super) first_live_id: StreamId,
    pub(super) last_live_id: StreamId,
    /// The ID of the last entry, even if it is deleted.
    pub(super) last_id: StreamId,
}

/// `first` is always the ID under which the node is stored.
impl NodeSlot {
    /// Returns the node, which must not be cold.
    #[inline]
    pub(super) fn node(&self) -> NodeRef<'_> {
        match self {
            Self::Resident(node) => NodeRef::Borrowed(node),
            Self::Compressed(node) => NodeRef::Decompressed(node.read()),
            Self::Stored(stored) => NodeRef::Borrowed(stored.get()),
        }
    }

    /// Returns the node for a change, and releases its record. It must not be cold.
    #[inline]
    pub(super) fn node_mut(&mut self) -> &mut Node {
        if let Self::Stored(stored) = self {
            stored.get();
            *self = Self::Resident(stored.take().expect("the node is loaded"));
        } else if let Self::Compressed(node) = self {
            *self = Self::Resident(Node::clone(&node.read()));
        }
        let Self::Resident(node) = self else { unreachable!("the record was discarded") };
        node
    }

    #[inline]
    pub(super) fn stored(&self) -> Option<&StoredNode<Node, NodeSummary>> {
        let Self::Stored(stored) = self else { return None };
        Some(stored)
    }

    #[inline]
    pub(super) fn live_count(&self) -> usize {
        match self {
            Self::Resident(node) => node.live_count(),
            Self::Compressed(node) => node.live_count as usize,
            Self::Stored(stored) => stored.metadata.live_count as usize,
        }
    }

    pub(super) fn listpack_bytes(&self) -> usize {
        match self {
            Self::Resident(node) => node.listpack_bytes(),
            Self::Compressed(node) => node.listpack_bytes as usize,
            Self::Stored(stored) => stored.bytes as usize,
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Resident(node) => node.heap_bytes(),
            Self::Compressed(node) => node.heap_bytes(),
            Self::Stored(stored) => stored.heap_bytes(),
        }
    }

    /// Returns the ID of the last entry, even if it is deleted.
    pub(super) fn last_id(&self, first: StreamId) -> StreamId {
        match self {
            Self::Resident(node) => node.last_id(first),
            Self::Compressed(node) => node.last_id,
            Self::Stored(stored) => stored.metadata.last_id,
        }
    }

    pub(super) fn first_live_id(&self, first: StreamId) -> Option<StreamId> {
        match self {
            Self::Resident(_) | Self::Compressed(_) => {
                self.node().offsets(first).next().map(|(_, id)| id)
            }
            Self::Stored(stored) => {
                (self.live_count() > 0).then_some(stored.metadata.first_live_id)
            }
        }
    }

    pub(super) fn last_live_id(&self, first: StreamId) -> Option<StreamId> {
        match self {
            Self::Resident(_) | Self::Compressed(_) => {
                self.node().entries_until(first, StreamId::MAX).next().map(|entry| entry.id)
            }
            Self::Stored(stored) => (self.live_count() > 0).then_some(stored.metadata.last_live_id),
        }
    }

    /// Returns `false` for a stored node that certainly has no entry in `from..=to`.
    #[inline]
    pub(super) fn may_overlap(&self, from: StreamId, to: StreamId) -> bool {
        self.stored().is_none_or(|stored| {
            let NodeSummary { live_count, first_live_id, last_live_id, .. } = stored.metadata;
            live_count > 0 && first_live_id <= to && from <= last_live_id
        })
    }

    /// Returns `true` if the node is stored or compressed, and its entries are exactly `ids`, which
    /// ascend.
    pub(super) fn has_summarized_ids(&self, ids: impl Iterator<Item = StreamId> + Clone) -> bool {
        let hash = match self {
            Self::Resident(_) => return false,
            Self::Compressed(node) => node.live_ids_hash,
            Self::Stored(stored) => stored.metadata.live_ids_hash,
        };
        ids.clone().count() == self.live_count() && hash_ids(ids) == hash
    }

    pub(super) fn summary(&self, first: StreamId) -> NodeSummary {
        if let Self::Stored(stored) = self {
            return stored.metadata;
        }
        let (node, mut live_bytes) = (self.node(), 0);
        for entry in node.entries(first) {
            entry.fields().for_each(|(name, value)| live_bytes += name.len() + value.len());
        }
        NodeSummary {
            live_count: self.live_count() as u32,
            live_bytes: u32::try_from(live_bytes).unwrap_or(u32::MAX),
            live_ids_hash: hash_ids(node.offsets(first).map(|(_, id)| id)),
            first_live_id: self.first_live_id(first).unwrap_or_default(),
            last_live_id: self.last_live_id(first).unwrap_or_default(),
            last_id: self.last_id(first),
        }
    }
}

/// Hashes a sequence of IDs. The result is stored in checkpoints, so it has no random seed.
pub(super) fn hash_ids(ids: impl Iterator<Item = StreamId>) -> u64 {
    ids.flat_map(|id| [id.ms, id.seq]).fold(1, |hash, word| {
        let product = u128::from(hash ^ word) * 0x9E37_79B9_7F4A_7C15;
        (product as u64 ^ (product >> 64) as u64).wrapping_add(hash.rotate_left(23))
    })
}
