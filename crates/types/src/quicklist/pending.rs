//! The inner nodes that wait for compression, in a list without `list-compress-depth`.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Quicklist;
use super::compress::Compressed;
use super::node::Node;
use crate::node_compression::{self, CompressibleNodes, END_DEPTH, InteriorUse, NODE_BYTES_MAX};

/// The most nodes that one step passes without trying them.
const STEP_NODES: usize = 4096;

#[derive(Default)]
pub(super) struct Pending {
    /// For each node, whether it has been tried since it last changed. Never set outside the interior.
    is_tried: VecDeque<bool>,
    tried_count: usize,
    /// The index at which the search for a pending node continues.
    cursor: usize,
    node_bytes_max: usize,
    /// See [`CompressibleNodes::pending_for_ms`]. 0 if there is no such time.
    since_ms: AtomicU64,
    usage: InteriorUse<usize>,
}

impl Clone for Pending {
    fn clone(&self) -> Self {
        let (since_ms, usage) = Default::default();
        Self { is_tried: self.is_tried.clone(), since_ms, usage, ..*self }
    }
}

impl Quicklist {
    /// Follows [`Quicklist::update_compression`]. `node_bytes` is the size of the largest node that
    /// it has left uncompressed in the interior.
    pub(super) fn update_pending(
        &mut self,
        changed: Range<usize>,
        old_len: usize,
        node_bytes: usize,
    ) {
        let (len, inner) = (self.nodes.len(), self.inner_nodes());
        if inner.is_empty() || node_bytes == 0 && self.pending.is_none() {
            self.pending = None;
            return;
        }
        let new =
            || Box::new(Pending { is_tried: vec![false; old_len].into(), ..Pending::default() });
        let Pending { is_tried, tried_count, node_bytes_max, .. } =
            &mut **self.pending.get_or_insert_with(new);
        debug_assert_eq!(is_tried.len(), old_len);
        *node_bytes_max = node_bytes.clamp(*node_bytes_max, NODE_BYTES_MAX);
        if len < old_len {
            let removed = is_tried.drain(changed.start..changed.start + old_len - len);
            *tried_count -= removed.filter(|it| *it).count();
        }
        (old_len..len).for_each(|_| is_tried.insert(changed.start, false));
        let ends = (0..inner.start).chain(inner.end..len).take_while(|_| len < old_len);
        for index in changed.chain(ends) {
            *tried_count -= usize::from(std::mem::take(&mut is_tried[index]));
        }
    }

    /// Records that a command uses a node. A list is no backlog while its interior is in use.
    #[inline]
    pub(super) fn record_use(&self, node: usize) {
        if let Some(pending) = self.pending.as_ref().filter(|_| self.inner_nodes().contains(&node))
        {
            pending.since_ms.store(0, Ordering::Relaxed);
            pending.usage.record();
        }
    }

    /// Like [`Quicklist::record_use`], for a command that reads the contents of the node.
    #[inline]
    pub(crate) fn record_read(&self, node: usize) {
        let Some(pending) = &self.pending else { return };
        self.record_use(node);
        if let Node::Compressed { reads, .. } = &self.nodes[node] {
            reads.add();
            if reads.is_hot() {
                pending.usage.add_hot(node);
            }
        }
    }

    #[inline]
    pub(crate) fn has_hot_nodes(&self) -> bool {
        self.pending.as_ref().is_some_and(|it| it.usage.has_hot())
    }

    /// Tries to compress a node if it is pending.
    pub(super) fn try_node(&mut self, index: usize) {
        self.try_node_with(index, |bytes| node_compression::compress(bytes, &[]));
    }

    /// Like [`Quicklist::try_node`]. `compress` returns the payload for the bytes of the node.
    pub(crate) fn try_node_with(
        &mut self,
        index: usize,
        compress: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
    ) {
        if self.inner_nodes().contains(&index)
            && let Some(pending) = &mut self.pending
            && !std::mem::replace(&mut pending.is_tried[index], true)
        {
            pending.tried_count += 1;
            let node = &mut self.nodes[index];
            node.compress_integers();
            node.compress_with(|bytes| {
                Some(Compressed::from_payload(bytes.len(), &compress(bytes)?))
            });
            self.has_compressed_nodes |= matches!(node, Node::Compressed { .. });
        }
    }

    #[inline]
    fn inner_nodes(&self) -> Range<usize> {
        END_DEPTH..self.nodes.len().saturating_sub(END_DEPTH)
    }
}

impl CompressibleNodes for Quicklist {
    #[inline]
    fn pending_bytes(&self) -> usize {
        self.pending
            .as_ref()
            .map_or(0, |it| (self.inner_nodes().len() - it.tried_count) * it.node_bytes_max)
    }

    fn compress_step(&mut self) {
        let inner = self.inner_nodes();
        let Some(pending) = &mut self.pending else { return };
        let start = if inner.contains(&pending.cursor) { pending.cursor } else { inner.start };
        let end = inner.end.min(start + STEP_NODES);
        let index = (start..end).find(|index| !pending.is_tried[*index]).unwrap_or(end - 1);
        pending.cursor = index + 1;
        self.try_node(index);
        if let (0, Some(pending)) = (self.pending_bytes(), &mut self.pending) {
            *pending.since_ms.get_mut() = 0;
        }
    }

    fn is_interior_in_use(&mut self, now_ms: u64, period_ms: u64) -> bool {
        self.pending.as_mut().is_some_and(|it| it.usage.is_recent(now_ms, period_ms))
    }

    fn expand_hot_node(&mut self) -> Option<usize> {
        let index = self.pending.as_mut()?.usage.take_hot()?;
        let Some(node @ Node::Compressed { .. }) = self.nodes.get_mut(index) else {
            return Some(0);
        };
        let before = node.heap_bytes();
        node.decompress();
        let growth = node.heap_bytes().saturating_sub(before);
        self.update_compression(index..index + 1, self.nodes.len());
        Some(growth)
    }

    fn set_pending(&mut self, is_pending: bool) {
        let inner = self.inner_nodes();
        if let Some(pending) = &mut self.pending {
            pending.tried_count = if is_pending { 0 } else { inner.len() };
            pending.is_tried.range_mut(inner).for_each(|it| *it = !is_pending);
        }
    }

    fn pending_for_ms(&mut self, now_ms: u64) -> u64 {
        let Some(since_ms) = self.pending.as_mut().map(|it| it.since_ms.get_mut()) else {
            return 0;
        };
        if *since_ms == 0 {
            *since_ms = now_ms;
        }
        now_ms.abs_diff(*since_ms)
    }
}
