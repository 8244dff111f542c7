//! Compression of the interior nodes of a quicklist (`list-compress-depth`).
//!
//! The first and last `depth` nodes are never compressed, so push and pop work as without
//! compression. Every other node is compressed, unless that would save too little. A read
//! decompresses nodes into temporary copies, one at a time except for `SORT`. A write decompresses
//! the nodes that it changes, and compresses them again before it returns.
//!
//! Without that setting, the depth is [`END_DEPTH`]. A node that holds nothing but [`integers`] is
//! compressed when it enters the interior, unless it has just left it. Other nodes, and those that
//! a write has changed, are left to the background (`pending.rs`).
//!
//! Compression does not change the contents of a node, so rollback and snapshots do not record it.

use std::ops::Range;

use tsubame_base::sys::size_class;

use super::node::{Node, NodeRef, Plain};
use super::{Quicklist, integers};
use crate::codec;
use crate::listpack::{Listpack, Value};
use crate::node_compression::{END_DEPTH, NODE_BYTES_MAX, NodeStats, ReadCount};
use crate::snapshot::CompressedNode;

/// Smaller nodes are not compressed.
const NODE_BYTES_MIN: usize = 48;
/// A node is compressed only if that saves at least this many bytes.
const SAVED_BYTES_MIN: usize = 8;

/// Set in the stored length if the data is in the encoding of [`integers`].
const IS_INTEGERS: u64 = 1 << 63;

/// The uncompressed length as 8 bytes, followed by a payload or the encoded integers.
pub(super) struct Compressed(pub(super) Plain);

impl Compressed {
    /// Returns `None` if compression saves too little.
    fn new(bytes: &[u8]) -> Option<Self> {
        if bytes.len() < NODE_BYTES_MIN {
            return None;
        }
        let payload = codec::compress(bytes, &[])?;
        let is_smaller = size_of::<u64>() + payload.len() + SAVED_BYTES_MIN <= bytes.len();
        is_smaller.then(|| Self::from_payload(bytes.len(), &payload))
    }

    pub(super) fn from_payload(original_len: usize, payload: &[u8]) -> Self {
        Self::from_bytes(&[&(original_len as u64).to_le_bytes(), payload].concat())
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        let this = Self(Plain::new(bytes));
        NodeStats::count(1, this.uncompressed_len(), bytes.len());
        this
    }

    /// Returns `None` if an entry is not an integer, or no memory would be saved.
    fn from_integers(entries: &Listpack) -> Option<Self> {
        entries.get(0).filter(|first| matches!(first, Value::Int(_)))?;
        let mut out = (entries.bytes() as u64 | IS_INTEGERS).to_le_bytes().to_vec();
        let is_smaller = integers::encode(entries, &mut out)
            && size_class(out.len() + SAVED_BYTES_MIN) < size_class(entries.bytes());
        is_smaller.then(|| Self::from_bytes(&out))
    }

    fn parts(&self) -> (u64, &[u8]) {
        let (len, data) = self.0.value().split_first_chunk().expect("the length comes first");
        (u64::from_le_bytes(*len), data)
    }

    pub(super) fn uncompressed_len(&self) -> usize {
        (self.parts().0 & !IS_INTEGERS) as usize
    }

    pub(super) fn decompress(&self) -> Vec<u8> {
        let (len, data) = self.parts();
        if len & IS_INTEGERS != 0 {
            return integers::decode(data, self.uncompressed_len());
        }
        codec::decompress(data, &[])
    }
}

impl Clone for Compressed {
    fn clone(&self) -> Self {
        Self::from_bytes(self.0.value())
    }
}

impl Drop for Compressed {
    fn drop(&mut self) {
        NodeStats::count(-1, self.uncompressed_len(), self.0.value().len());
    }
}

impl Node {
    pub(super) fn is_compressed(&self) -> bool {
        matches!(self.resident(), Self::Compressed { .. })
    }

    /// Like [`Node::is_compressed`], but also for a cold node, which is loaded uncompressed.
    fn has_compressed_copy(&self) -> bool {
        let node = self.stored().and_then(|stored| stored.peek()).unwrap_or(self);
        matches!(node, Self::Compressed { .. })
    }

    /// Returns the node for a snapshot, if it is compressed with [`codec`] and of the usual size.
    pub(super) fn as_compressed(&self) -> Option<CompressedNode<'_>> {
        let Self::Compressed { is_plain, data, .. } = self else { return None };
        // This includes the flag for integers.
        let (len, payload) = data.parts();
        (len <= NODE_BYTES_MAX as u64)
            .then_some(CompressedNode::List { is_plain: *is_plain, payload })
    }

    /// Returns an uncompressed copy of a compressed node, and `None` for any other node.
    #[inline]
    pub(super) fn decompressed(&self) -> Option<Self> {
        let Self::Compressed { count, is_plain, data, .. } = self.resident() else { return None };
        Some(Self::from_compressed(*count, *is_plain, data))
    }

    #[cold]
    fn from_compressed(count: u32, is_plain: bool, data: &Compressed) -> Self {
        let bytes = data.decompress();
        match is_plain {
            true => Self::Plain(Plain::new(&bytes)),
            false => Self::Packed { count, entries: Listpack::from_trusted_bytes(&bytes) },
        }
    }

    /// Calls `read` with the contents of the node, which are decompressed temporarily if necessary.
    #[inline]
    pub(super) fn read<R>(&self, read: impl FnOnce(NodeRef<'_>) -> R) -> R {
        read(self.decompressed().as_ref().unwrap_or(self).as_ref())
    }

    /// Makes the node packed or plain, unless it is cold.
    #[inline]
    pub(super) fn decompress(&mut self) {
        match self {
            Self::Packed { .. } | Self::Plain(_) => {}
            Self::Compressed { count, is_plain, data, .. } => {
                *self = Self::from_compressed(*count, *is_plain, data);
            }
            Self::Stored { .. } => self.discard_record(),
        }
    }

    /// Returns `true` if it has compressed the node.
    pub(super) fn compress_integers(&mut self) -> bool {
        let Self::Packed { count, entries } = self else { return false };
        let (count, reads, data) =
            (*count, ReadCount::default(), Compressed::from_integers(entries));
        data.map(|data| *self = Self::Compressed { count, is_plain: false, reads, data }).is_some()
    }

    fn compress(&mut self) {
        self.compress_with(Compressed::new);
    }

    pub(super) fn compress_with(&mut self, compress: impl FnOnce(&[u8]) -> Option<Compressed>) {
        let (bytes, is_plain) = match self {
            Self::Packed { entries, .. } => (entries.as_bytes(), false),
            Self::Plain(plain) => (plain.value(), true),
            Self::Compressed { .. } | Self::Stored { .. } => return,
        };
        if let Some(data) = compress(bytes) {
            let (count, reads) = (self.len() as u32, ReadCount::default());
            *self = Self::Compressed { count, is_plain, reads, data };
        }
    }
}

impl Quicklist {
    /// Returns the entries of a node from `offset` on, if it is compressed as integers. That is much
    /// faster than [`Node::read`].
    #[inline]
    pub(crate) fn integers(&self, node: usize, offset: usize) -> Option<impl Iterator<Item = i64>> {
        let Node::Compressed { data, .. } = &self.nodes[node] else { return None };
        let (len, data) = data.parts();
        (len & IS_INTEGERS != 0).then(|| integers::values(data).skip(offset))
    }

    /// Returns the indexes of the nodes that may be compressed.
    pub(crate) fn interior(&self) -> Range<usize> {
        match self.limit.compress_depth() {
            0 if !self.has_compressed_nodes => 0..0,
            _ => self.depth()..self.nodes.len().saturating_sub(self.depth()),
        }
    }

    fn depth(&self) -> usize {
        match self.limit.compress_depth() {
            0 => END_DEPTH,
            depth => depth,
        }
    }

    /// Must be called after each change. `changed` holds the modified and the new nodes, and is
    /// empty if nodes were only removed at its position. `old_len` is the previous number of nodes.
    #[inline]
    pub(super) fn update_compression(&mut self, changed: Range<usize>, old_len: usize) {
        let len = self.nodes.len();
        // A pop usually changes nothing but a node at an end.
        let is_at_end = len == old_len && (changed.end <= 1 || changed.start + 1 >= len);
        if !is_at_end && (self.limit.compress_depth() != 0 || old_len.max(len) > 2 * END_DEPTH) {
            self.compress_interior(changed, old_len);
        }
    }

    /// Visits only the changed nodes and those that have entered or left the interior, so an
    /// incompressible node is not tried again with every push.
    #[inline(never)]
    fn compress_interior(&mut self, changed: Range<usize>, old_len: usize) {
        let (depth, len) = (self.depth(), self.nodes.len());
        let (interior, compresses_all) =
            (depth..len.saturating_sub(depth), self.limit.compress_depth() != 0);
        let between = |a: usize, b: usize| a.min(b)..a.max(b);
        // Nodes after the change have moved relative to the head, and those before it relative to
        // the tail.
        let head = between(depth, (depth + len).saturating_sub(old_len));
        let head = head.start.max(changed.end)..head.end.min(len);
        let tail = between(len.saturating_sub(depth), old_len.saturating_sub(depth));
        let tail = tail.start..tail.end.min(changed.start);
        // A stack whose length oscillates would otherwise compress a node with every other command.
        let ends = [head.clone(), tail.clone()];
        let has_shrunk = self.has_shrunk;
        let is_returning = |index| (0..2).any(|end| has_shrunk[end] && ends[end].contains(&index));
        for (has_shrunk, _) in self.has_shrunk.iter_mut().zip(&ends).filter(|it| !it.1.is_empty()) {
            *has_shrunk = len < old_len;
        }
        let mut node_bytes_max = 0;
        for index in tail.chain(changed.clone()).chain(head) {
            let node = &mut self.nodes[index];
            match interior.contains(&index) {
                true if compresses_all => node.compress(),
                true if !changed.contains(&index)
                    && !is_returning(index)
                    && node.compress_integers() =>
                {
                    self.has_compressed_nodes = true;
                }
                true => node_bytes_max = node_bytes_max.max(node.uncompressed_bytes()),
                // Decompressing any other stored node would only discard its record.
                false if compresses_all || node.has_compressed_copy() => node.decompress(),
                false => {}
            }
        }
        if !compresses_all {
            self.update_pending(changed, old_len, node_bytes_max);
        }
    }

    #[cfg(test)]
    pub(super) fn check_compression(&self) {
        // A stored node keeps the form in which it was written or loaded.
        for (index, node) in self.nodes.iter().enumerate().filter(|_| !self.may_have_stored_nodes) {
            let mut expected = node.clone();
            match self.interior().contains(&index) {
                true if self.limit.compress_depth() == 0 => {}
                true => expected.compress(),
                false => expected.decompress(),
            }
            assert_eq!(node.is_compressed(), expected.is_compressed(), "node {index}");
        }
    }
}
