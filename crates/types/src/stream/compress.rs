//! Compression of the inner nodes of a long stream.
//!
//! A node is too small to compress well by itself. Consecutive nodes therefore share a *prefix*: a
//! copy of the first few of them, which their payloads refer to. A read decompresses a node into a
//! small cache of its thread, because consumers take one node in many requests. A write decompresses
//! it in place, and makes it pending again.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use tsubame_base::sys::defrag::Defrag;
use tsubame_base::sys::{TemporaryMemory, kind, size_class};

use super::entries::Entries;
use super::id::StreamId;
use super::node::{Node, NodeRef};
use super::slot::{NodeSlot, hash_ids};
use crate::codec;
use crate::node_compression::{
    self, CompressibleNodes, END_DEPTH, InteriorUse, NODE_BYTES_MAX, NodeStats, ReadCount,
};
use crate::snapshot::{CompressedNode as Part, SnapshotPart};

/// The most nodes that one step passes without trying them.
const STEP_NODES: usize = 256;

const PREFIX_BYTES: usize = 16 << 10;
/// A stream with fewer nodes would save less than its prefix takes.
const PREFIX_NODES_MIN: usize = 48;
/// A prefix is replaced after this many nodes, so that it follows the data.
const PREFIX_NODES_MAX: usize = 512;

/// The limits of a thread's cache. It always keeps the last node.
const CACHE_NODES_MAX: usize = 64;
const CACHE_BYTES_MAX: usize = 256 << 10;

static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);

/// A decoded node, with the serial number of its payload and the accounting of its memory.
type CachedNode = (u64, Rc<Node>, TemporaryMemory<kind::Buffers>);

thread_local! {
    /// The most recently used node comes last.
    static CACHE: RefCell<Vec<CachedNode>> = const { RefCell::new(Vec::new()) };
}

/// A payload, and what trimming must know about its node.
#[derive(Debug)]
pub(super) struct CompressedNode {
    payload: Vec<u8>,
    prefix: Option<Arc<Vec<u8>>>,
    /// Identifies the contents in the caches.
    serial: u64,
    /// The reads that have missed a cache.
    reads: ReadCount,
    pub(super) last_id: StreamId,
    pub(super) live_ids_hash: u64,
    pub(super) live_count: u32,
    pub(super) listpack_bytes: u32,
}

/// The numbers of prefixes by their addresses, which the weak references keep from being reused.
#[derive(Default)]
pub(super) struct SentPrefixes(HashMap<usize, (u32, Weak<Vec<u8>>)>);

/// The prefixes of a stream that is being loaded, in the order of their numbers.
#[derive(Default)]
pub struct LoadedPrefixes(Vec<Arc<Vec<u8>>>);

/// The nodes that wait for compression. The first node and the last [`END_DEPTH`] never do.
#[derive(Debug, Clone, Default)]
pub(super) struct Pending {
    /// The nodes with lower keys have been tried.
    from: StreamId,
    /// About the number of pending nodes. It is 0 only if there is none.
    nodes: usize,
    node_bytes_max: usize,
    since_ms: Option<u64>,
    prefix: Weak<Vec<u8>>,
    /// The nodes that have been tried with that prefix.
    prefix_uses: usize,
    usage: InteriorUse<StreamId>,
}

impl CompressedNode {
    fn new(first: StreamId, node: &Node, prefix: Option<Arc<Vec<u8>>>) -> Option<Box<Self>> {
        let payload = node_compression::compress(node.as_bytes(), bytes_of(&prefix))?;
        Some(Self::with_payload(first, node, &payload, prefix))
    }

    fn with_payload(
        first: StreamId,
        node: &Node,
        payload: &[u8],
        prefix: Option<Arc<Vec<u8>>>,
    ) -> Box<Self> {
        let this = Self {
            // The copy has no spare capacity.
            payload: payload.to_vec(),
            prefix,
            serial: NEXT_SERIAL.fetch_add(1, Ordering::Relaxed),
            reads: ReadCount::default(),
            last_id: node.last_id(first),
            live_ids_hash: hash_ids(node.offsets(first).map(|(_, id)| id)),
            live_count: node.live_count() as u32,
            listpack_bytes: node.listpack_bytes() as u32,
        };
        this.count(1);
        Box::new(this)
    }

    /// Returns the node for a snapshot that has already received `prefixes`.
    pub(super) fn as_part(&self, first: StreamId, prefixes: &mut SentPrefixes) -> SnapshotPart<'_> {
        let (mut new_prefix, count) = (&[][..], prefixes.0.len() as u32);
        let prefix = self.prefix.as_ref().map_or(0, |prefix| {
            let add = || {
                new_prefix = prefix;
                (count + 1, Arc::downgrade(prefix))
            };
            prefixes.0.entry(Arc::as_ptr(prefix).addr()).or_insert_with(add).0
        });
        let payload = &self.payload;
        SnapshotPart::CompressedNode(Part::Stream { first, prefix, new_prefix, payload })
    }

    pub(super) fn decompress(&self) -> Node {
        Node::from_trusted_bytes(&codec::decompress(&self.payload, bytes_of(&self.prefix)))
    }

    /// Like [`CompressedNode::decompress`], through the cache of this thread.
    #[inline(never)]
    pub(super) fn read(&self) -> Rc<Node> {
        CACHE.with_borrow_mut(|cache| {
            if let Some(at) = cache.iter().rposition(|it| it.0 == self.serial) {
                let node = cache[at].1.clone();
                cache[at..].rotate_left(1);
                return node;
            }
            self.reads.add();
            let node = Rc::new(self.decompress());
            let mut bytes = node.heap_bytes();
            let kept = cache.iter().rev().take(CACHE_NODES_MAX - 1).take_while(|it| {
                bytes += it.1.as_bytes().len();
                bytes <= CACHE_BYTES_MAX
            });
            let dropped = cache.len() - kept.count();
            cache.drain(..dropped);
            cache.push((self.serial, node.clone(), TemporaryMemory::new(node.heap_bytes())));
            node
        })
    }

    /// Includes a share of the prefix.
    pub(super) fn heap_bytes(&self) -> usize {
        let share = self.prefix.as_ref().map_or(0, |it| it.capacity() / Arc::strong_count(it));
        size_of::<Self>() + size_class(self.payload.len()) + share
    }

    pub(super) fn defragment(this: &mut Box<Self>, defrag: &mut Defrag) {
        defrag.boxed(this);
        defrag.vec(&mut this.payload);
    }

    fn count(&self, sign: i64) {
        NodeStats::count(sign, codec::original_len(&self.payload), self.payload.len());
    }
}

impl Clone for CompressedNode {
    fn clone(&self) -> Self {
        self.count(1);
        let reads = self.reads.clone();
        Self { payload: self.payload.clone(), prefix: self.prefix.clone(), reads, ..*self }
    }
}

impl Drop for CompressedNode {
    fn drop(&mut self) {
        self.count(-1);
    }
}

impl Entries {
    /// Must be called after a node has been appended.
    pub(super) fn record_new_node(&mut self) {
        if self.pending.is_none() && self.nodes.len() <= 2 * END_DEPTH {
            return;
        }
        let count = if self.pending.is_none() { self.nodes.len() } else { 1 };
        let pending = self.pending.get_or_insert_default();
        for (first, slot) in self.nodes.iter().rev().skip(END_DEPTH).take(count) {
            if !matches!(slot, NodeSlot::Compressed(_)) {
                pending.add(*first, slot);
            }
        }
    }

    /// Like [`Entries::push_node`], for the fields of a compressed part of a snapshot. Returns the
    /// size of the node without compression, or `None` if it is corrupt or out of order.
    pub fn push_compressed(
        &mut self,
        first: StreamId,
        (prefix, new_prefix): (u32, &[u8]),
        payload: &[u8],
        LoadedPrefixes(prefixes): &mut LoadedPrefixes,
    ) -> Option<usize> {
        if !new_prefix.is_empty() {
            prefixes.push(Arc::new(new_prefix.to_vec()));
        }
        let prefix = match prefix.checked_sub(1) {
            Some(index) => Some(prefixes.get(index as usize)?.clone()),
            None => None,
        };
        let bytes = codec::try_decompress(payload, bytes_of(&prefix), NODE_BYTES_MAX)?;
        let node = Node::from_bytes(first, &bytes)?;
        let slot = match node.as_bytes() == bytes {
            true => {
                NodeSlot::Compressed(CompressedNode::with_payload(first, &node, payload, prefix))
            }
            false => NodeSlot::Resident(node),
        };
        self.push_slot(first, slot).then_some(bytes.len())
    }

    /// Must be called when a compressed node is decompressed.
    pub(super) fn record_changed_node(&mut self, first: StreamId) {
        if let Some(pending) = &mut self.pending
            && self.nodes.keys().next() != Some(&first)
        {
            pending.add(first, &self.nodes[&first]);
            pending.usage.record();
        }
    }

    /// Returns the node at `first` for a command that reads its entries.
    #[inline]
    pub(super) fn read_node<'a>(&self, first: StreamId, slot: &'a NodeSlot) -> NodeRef<'a> {
        if let (NodeSlot::Compressed(node), Some(pending)) = (slot, &self.pending)
            && node.reads.is_hot()
        {
            pending.usage.add_hot(first);
        }
        slot.node()
    }

    /// Returns `true` if [`CompressibleNodes::expand_hot_node`] has work.
    #[inline]
    pub fn has_hot_nodes(&self) -> bool {
        self.pending.as_ref().is_some_and(|it| it.usage.has_hot())
    }

    /// Returns the prefix for the node at `first`.
    fn prefix_for(&mut self, first: StreamId) -> Option<Arc<Vec<u8>>> {
        let pending = self.pending.as_mut()?;
        let current = pending.prefix.upgrade();
        pending.prefix_uses += 1;
        if current.is_some() && pending.prefix_uses < PREFIX_NODES_MAX
            || self.nodes.len() < PREFIX_NODES_MIN
        {
            return current;
        }
        let mut bytes = Vec::with_capacity(PREFIX_BYTES);
        for (_, slot) in self.nodes.range(first..).take(END_DEPTH) {
            let NodeSlot::Resident(node) = slot else { return current };
            let node = node.as_bytes();
            bytes.extend_from_slice(&node[..node.len().min(PREFIX_BYTES - bytes.len())]);
        }
        // Even random nodes are small after a copy of themselves.
        node_compression::compress(&bytes, &[])?;
        bytes.shrink_to_fit();
        let prefix = Arc::new(bytes);
        (pending.prefix, pending.prefix_uses) = (Arc::downgrade(&prefix), 0);
        Some(prefix)
    }
}

impl Pending {
    fn add(&mut self, first: StreamId, slot: &NodeSlot) {
        self.from = if self.nodes == 0 { first } else { self.from.min(first) };
        self.nodes += 1;
        self.node_bytes_max = self.node_bytes_max.max(slot.listpack_bytes().min(NODE_BYTES_MAX));
    }
}

impl CompressibleNodes for Entries {
    #[inline]
    fn pending_bytes(&self) -> usize {
        let inner = self.nodes.len().saturating_sub(END_DEPTH + 1);
        self.pending.as_ref().map_or(0, |it| it.nodes.min(inner) * it.node_bytes_max)
    }

    fn compress_step(&mut self) {
        let (start, end) = (self.nodes.keys().nth(1), self.nodes.keys().nth_back(END_DEPTH));
        let (Some(pending), Some(&start), Some(&end)) = (&mut self.pending, start, end) else {
            return;
        };
        let slots = self.nodes.range(pending.from.max(start)..).take_while(|it| *it.0 <= end);
        let is_resident = |slot: &NodeSlot| matches!(slot, NodeSlot::Resident(_));
        let found =
            slots.enumerate().find(|(at, (_, slot))| *at == STEP_NODES || is_resident(slot));
        let Some((_, (&first, slot))) = found else { return self.set_pending(false) };
        pending.from = first.next().expect("other nodes follow");
        if is_resident(slot) {
            pending.nodes = pending.nodes.min(self.nodes.len()).saturating_sub(1).max(1);
            let prefix = self.prefix_for(first);
            let node = CompressedNode::new(first, &self.nodes[&first].node(), prefix);
            self.nodes.extend(node.map(|node| (first, NodeSlot::Compressed(node))));
        }
    }

    fn set_pending(&mut self, is_pending: bool) {
        if let Some(pending) = &mut self.pending {
            let nodes = if is_pending { self.nodes.len() } else { 0 };
            (pending.from, pending.nodes, pending.since_ms) = (StreamId::ZERO, nodes, None);
        }
    }

    fn is_interior_in_use(&mut self, now_ms: u64, period_ms: u64) -> bool {
        self.pending.as_mut().is_some_and(|it| it.usage.is_recent(now_ms, period_ms))
    }

    fn expand_hot_node(&mut self) -> Option<usize> {
        let first = self.pending.as_mut()?.usage.take_hot()?;
        let Some(slot @ NodeSlot::Compressed(_)) = self.nodes.get_mut(&first) else {
            return Some(0);
        };
        let before = slot.heap_bytes();
        let growth = slot.node_mut().heap_bytes().saturating_sub(before);
        self.record_changed_node(first);
        Some(growth)
    }

    fn pending_for_ms(&mut self, now_ms: u64) -> u64 {
        self.pending.as_mut().map_or(0, |it| now_ms.abs_diff(*it.since_ms.get_or_insert(now_ms)))
    }
}

pub(crate) fn release_node_cache() {
    CACHE.take();
}

fn bytes_of(prefix: &Option<Arc<Vec<u8>>>) -> &[u8] {
    prefix.as_ref().map_or(&[], |bytes| bytes)
}
