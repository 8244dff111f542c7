//! Compression of the interior nodes of a quicklist (`list-compress-depth`).
//!
//! The first and last `depth` nodes are never compressed, so push and pop work as without
//! compression. Every other node is compressed, unless that would save too little. A read
//! decompresses nodes into temporary copies, one at a time except for `SORT`. A write decompresses
//! the nodes that it changes, and compresses them again before it returns.
//!
//! Compression does not change the contents of a node, so rollback and snapshots do not record it.

use std::ops::Range;

use super::Quicklist;
use super::node::{Node, NodeRef, Plain};
use crate::listpack::Listpack;
use crate::lzf;

/// Smaller nodes are not compressed.
const NODE_BYTES_MIN: usize = 48;
/// A node is compressed only if that saves at least this many bytes.
const SAVED_BYTES_MIN: usize = 8;

/// The uncompressed length as 8 bytes, followed by the LZF data.
#[derive(Clone)]
pub(super) struct Compressed(pub(super) Plain);

impl Compressed {
    /// Returns `None` if compression saves too little.
    fn new(bytes: &[u8]) -> Option<Self> {
        if bytes.len() < NODE_BYTES_MIN {
            return None;
        }
        let mut out = (bytes.len() as u64).to_le_bytes().to_vec();
        let is_smaller =
            lzf::compress(bytes, &mut out) && out.len() + SAVED_BYTES_MIN <= bytes.len();
        is_smaller.then(|| Self(Plain::new(&out)))
    }

    fn parts(&self) -> (u64, &[u8]) {
        let (len, data) = self.0.value().split_first_chunk().expect("the length comes first");
        (u64::from_le_bytes(*len), data)
    }

    pub(super) fn uncompressed_len(&self) -> usize {
        self.parts().0 as usize
    }

    pub(super) fn decompress(&self) -> Vec<u8> {
        let (len, data) = self.parts();
        lzf::decompress(data, len).expect("the data was compressed by this module")
    }
}

impl Node {
    pub(super) fn is_compressed(&self) -> bool {
        matches!(self.resident(), Self::Compressed { .. })
    }

    /// Returns an uncompressed copy of a compressed node, and `None` for any other node.
    #[inline]
    pub(super) fn decompressed(&self) -> Option<Self> {
        let Self::Compressed { count, is_plain, data } = self.resident() else { return None };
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
            Self::Compressed { count, is_plain, data } => {
                *self = Self::from_compressed(*count, *is_plain, data);
            }
            Self::Stored { .. } => self.discard_record(),
        }
    }

    fn compress(&mut self) {
        let (bytes, is_plain) = match self {
            Self::Packed { entries, .. } => (entries.as_bytes(), false),
            Self::Plain(plain) => (plain.value(), true),
            Self::Compressed { .. } | Self::Stored { .. } => return,
        };
        if let Some(data) = Compressed::new(bytes) {
            *self = Self::Compressed { count: self.len() as u32, is_plain, data };
        }
    }
}

impl Quicklist {
    /// Returns the indexes of the nodes that may be compressed, if compression is enabled.
    pub(crate) fn interior(&self) -> Range<usize> {
        match self.limit.compress_depth() {
            0 => 0..0,
            depth => depth..self.nodes.len().saturating_sub(depth),
        }
    }

    /// Must be called after each change. `changed` holds the modified and the new nodes, and is
    /// empty if nodes were only removed at its position. `old_len` is the previous number of nodes.
    #[inline]
    pub(super) fn update_compression(&mut self, changed: Range<usize>, old_len: usize) {
        if self.limit.compress_depth() != 0 {
            self.compress_interior(changed, old_len);
        }
    }

    /// Visits only the changed nodes and those that have entered or left the interior, so an
    /// incompressible node is not tried again with every push.
    #[inline(never)]
    fn compress_interior(&mut self, changed: Range<usize>, old_len: usize) {
        let (depth, len, interior) =
            (self.limit.compress_depth(), self.nodes.len(), self.interior());
        let between = |a: usize, b: usize| a.min(b)..a.max(b);
        // Nodes after the change have moved relative to the head, and those before it relative to
        // the tail.
        let head = between(depth, (depth + len).saturating_sub(old_len));
        let head = head.start.max(changed.end)..head.end.min(len);
        let tail = between(len.saturating_sub(depth), old_len.saturating_sub(depth));
        let tail = tail.start..tail.end.min(changed.start);
        for index in tail.chain(changed).chain(head) {
            match interior.contains(&index) {
                true => self.nodes[index].compress(),
                false => self.nodes[index].decompress(),
            }
        }
    }

    #[cfg(test)]
    pub(super) fn check_compression(&self) {
        // A stored node keeps the form in which it was written or loaded.
        for (index, node) in self.nodes.iter().enumerate().filter(|_| !self.may_have_stored_nodes) {
            let mut expected = node.clone();
            match self.interior().contains(&index) {
                true => expected.compress(),
                false => expected.decompress(),
            }
            assert_eq!(node.is_compressed(), expected.is_compressed(), "node {index}");
        }
    }
}
