//! Compression of the inner nodes of a long stream.
//!
//! A node is too small to compress well by itself. Consecutive nodes therefore share a
//! [prefix](super::prefix), which their payloads refer to. A read decompresses a node into a small
//! cache of its thread, because consumers take one node in many requests. A write decompresses it in
//! place, and makes it pending again.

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
use super::prefix::{Prefix, Prefixes};
use super::slot::{NodeSlot, hash_ids};
use crate::codec;
use crate::node_compression::{
    self, CompressibleNodes, END_DEPTH, InteriorUse, NODE_BYTES_MAX, NodeStats, ReadCount,
};
use crate::snapshot::{CompressedNode as Part, SnapshotPart};

/// The most nodes that one step passes without trying them.
const STEP_NODES: usize = 256;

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
    prefix: Option<Arc<Prefix>>,
    /// Identifies the contents in the caches.
    serial: u64,
    /// The reads that have missed a cache.
    reads: ReadCount,
    /// The payload has no text of deleted entries.
    is_erased: bool,
    pub(super) last_id: StreamId,
    pub(super) live_ids_hash: u64,
    pub(super) live_count: u32,
    pub(super) listpack_bytes: u32,
}

/// The numbers of prefixes by their addresses, which the weak references keep from being reused.
#[derive(Default)]
pub(super) struct SentPrefixes(HashMap<usize, (u32, Weak<Prefix>)>);

/// The prefixes of a stream that is being loaded, in the order of their numbers.
#[derive(Default)]
pub struct LoadedPrefixes(Vec<Arc<Prefix>>);

/// The nodes that wait for compression. The first node and the last [`END_DEPTH`] never do.
#[derive(Debug, Clone, Default)]
pub(super) struct Pending {
    /// The nodes with lower keys have been tried.
    from: StreamId,
    /// About the number of pending nodes. It is 0 only if there is none.
    nodes: usize,
    node_bytes_max: usize,
    since_ms: Option<u64>,
    prefixes: Prefixes,
    /// The position of the pass that moves nodes from retired prefixes, if one is under way.
    retired_from: Option<StreamId>,
    usage: InteriorUse<StreamId>,
}

impl CompressedNode {
    fn new(first: StreamId, node: &Node, prefix: Option<Arc<Prefix>>) -> Option<Box<Self>> {
        let payload = node_compression::compress(node.as_bytes(), bytes_of(&prefix))?;
        Some(Self::with_payload(first, node, &payload, prefix))
    }

    fn with_payload(
        first: StreamId,
        node: &Node,
        payload: &[u8],
        prefix: Option<Arc<Prefix>>,
    ) -> Box<Self> {
        let this = Self {
            // The copy has no spare capacity.
            payload: payload.to_vec(),
            prefix,
            serial: NEXT_SERIAL.fetch_add(1, Ordering::Relaxed),
            reads: ReadCount::default(),
            is_erased: node.erased().as_bytes() == node.as_bytes(),
            last_id: node.last_id(first),
            live_ids_hash: hash_ids(node.offsets(first).map(|(_, id)| id)),
            live_count: node.live_count() as u32,
            listpack_bytes: node.listpack_bytes() as u32,
        };
        this.count(1);
        Box::new(this)
    }

    /// Returns `true` if a snapshot may have the payload and the prefix as they are.
    pub(super) fn has_only_live_text(&self) -> bool {
        self.is_erased && !self.has_retired_prefix()
    }

    fn has_retired_prefix(&self) -> bool {
        self.prefix.as_ref().is_some_and(|it| it.is_retired())
    }

    /// Returns the node for a snapshot that has already received `prefixes`.
    pub(super) fn as_part(&self, first: StreamId, prefixes: &mut SentPrefixes) -> SnapshotPart<'_> {
        let (mut new_prefix, count) = (&[][..], prefixes.0.len() as u32);
        let prefix = self.prefix.as_ref().map_or(0, |prefix| {
            let add = || {
                new_prefix = &prefix.bytes;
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
        let share =
            self.prefix.as_ref().map_or(0, |it| it.bytes.capacity() / Arc::strong_count(it));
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
            prefixes.push(Prefix::loaded(new_prefix));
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
        self.push_slot(first, slot).then_some(())?;
        if !prefixes.is_empty() {
            self.pending.get_or_insert_default().prefixes.needs_pass = true;
        }
        Some(bytes.len())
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

    /// Must be called when the node at `first` loses an entry.
    #[inline]
    pub(super) fn record_deletion(&mut self, first: StreamId) {
        if let Some(pending) = &mut self.pending {
            pending.prefixes.record_deletion(first);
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

    /// Returns an upper bound for the size of the nodes that have not been tried.
    #[inline]
    fn untried_bytes(&self) -> usize {
        let inner = self.nodes.len().saturating_sub(END_DEPTH + 1);
        self.pending.as_ref().map_or(0, |it| it.nodes.min(inner) * it.node_bytes_max)
    }

    fn try_next_node(&mut self) {
        let (start, end) = (self.nodes.keys().nth(1), self.nodes.keys().nth_back(END_DEPTH));
        let (Some(pending), Some(&start), Some(&end)) = (&mut self.pending, start, end) else {
            return;
        };
        let slots = self.nodes.range(pending.from.max(start)..).take_while(|it| *it.0 <= end);
        let is_resident = |slot: &NodeSlot| matches!(slot, NodeSlot::Resident(_));
        let found =
            slots.enumerate().find(|(at, (_, slot))| *at == STEP_NODES || is_resident(slot));
        let Some((_, (&first, slot))) = found else { return pending.restart(0) };
        pending.from = first.next().expect("other nodes follow");
        if is_resident(slot) {
            pending.nodes = pending.nodes.min(self.nodes.len()).saturating_sub(1).max(1);
            self.compress_node(first);
        }
    }

    /// Moves at most one node from a retired prefix to the current one.
    fn move_next_node(&mut self) {
        let Some(pending) = &mut self.pending else { return };
        // A pass is never restarted, so that frequent deletions cannot keep it from ending.
        let from = match pending.retired_from {
            Some(from) => from,
            None if std::mem::take(&mut pending.prefixes.needs_pass) => StreamId::ZERO,
            None => return,
        };
        let is_retired =
            |slot: &NodeSlot| matches!(slot, NodeSlot::Compressed(it) if it.has_retired_prefix());
        let mut slots = self.nodes.range_mut(from..).enumerate();
        let found = slots.find(|(at, (_, slot))| *at == STEP_NODES || is_retired(slot));
        pending.retired_from = found.as_ref().and_then(|(_, (first, _))| first.next());
        pending.since_ms.take_if(|_| pending.retired_from.is_none());
        if let Some((_, (&first, slot))) = found
            && is_retired(slot)
        {
            slot.node_mut();
            self.compress_node(first);
        }
    }

    /// Compresses the resident node at `first`, if that saves memory.
    fn compress_node(&mut self, first: StreamId) {
        let Some(pending) = &mut self.pending else { return };
        let (prefix, node) = (pending.prefixes.for_node(&self.nodes, first), &self.nodes[&first]);
        let compressed = match (node.node(), self.is_recording()) {
            // A rollback may need the deleted entries.
            (node, true) => CompressedNode::new(first, &node, prefix),
            (node, false) => CompressedNode::new(first, &node.erased(), prefix),
        };
        self.nodes.extend(compressed.map(|node| (first, NodeSlot::Compressed(node))));
    }
}

impl Pending {
    fn restart(&mut self, nodes: usize) {
        (self.from, self.nodes, self.since_ms) = (StreamId::ZERO, nodes, None);
    }

    fn add(&mut self, first: StreamId, slot: &NodeSlot) {
        self.from = if self.nodes == 0 { first } else { self.from.min(first) };
        self.nodes += 1;
        self.node_bytes_max = self.node_bytes_max.max(slot.listpack_bytes().min(NODE_BYTES_MAX));
    }
}

impl CompressibleNodes for Entries {
    #[inline]
    fn pending_bytes(&self) -> usize {
        // Retiring a prefix frees next to nothing.
        self.untried_bytes() + usize::from(self.is_retiring_text())
    }

    fn compress_step(&mut self) {
        if self.untried_bytes() > 0 { self.try_next_node() } else { self.move_next_node() }
    }

    /// Leaves the retired prefixes, so that a load need not compress every node again.
    fn compress_all(&mut self) {
        while self.untried_bytes() > 0 {
            self.try_next_node();
        }
    }

    #[inline]
    fn is_retiring_text(&self) -> bool {
        self.pending.as_ref().is_some_and(|it| it.retired_from.is_some() || it.prefixes.needs_pass)
    }

    fn set_pending(&mut self, is_pending: bool) {
        if let Some(pending) = &mut self.pending {
            pending.restart(if is_pending { self.nodes.len() } else { 0 });
            (pending.retired_from, pending.prefixes.needs_pass) = (None, is_pending);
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

fn bytes_of(prefix: &Option<Arc<Prefix>>) -> &[u8] {
    prefix.as_ref().map_or(&[], |it| &it.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::StreamNodeLimits;

    /// Returns whether a prefix has the text: any prefix, and one that a snapshot would write.
    fn has_text(entries: &Entries, text: &str) -> [bool; 2] {
        let nodes = entries.nodes.values().filter_map(|slot| match slot {
            NodeSlot::Compressed(node) => Some(node),
            _ => None,
        });
        let mut nodes = nodes
            .filter(|it| memchr::memmem::find(bytes_of(&it.prefix), text.as_bytes()).is_some());
        [nodes.clone().next().is_some(), nodes.any(|it| it.has_only_live_text())]
    }

    #[test]
    fn prefix_has_recurring_text_until_its_entries_are_deleted() {
        let (mut entries, limits) =
            (Entries::default(), StreamNodeLimits { bytes: 0, entries: 20 });
        let owner = |n: u64| ["a tenant that leaves", "the other customer"][n as usize % 2];
        for n in 1..2000 {
            let value = format!("{n:x} is an order of {}", owner(n));
            let value = if n % 500 == 7 { "a rare secret of a user" } else { &value };
            entries.push(StreamId::new(n, 0), &[(b"event", value.as_bytes())], limits);
        }
        entries.compress_all();
        assert_eq!(has_text(&entries, "rare secret"), [false; 2]);
        assert_eq!(has_text(&entries, owner(0)), [true; 2]);
        // The nodes that lose nothing keep the prefix.
        (1..2000).for_each(|n| _ = (n > 400 && n % 2 == 0) && entries.remove(StreamId::new(n, 0)));
        assert_eq!(has_text(&entries, owner(0)), [true, false]);
        while entries.pending_bytes() > 0 {
            entries.compress_step();
        }
        assert_eq!(has_text(&entries, owner(0)), [false; 2]);
        assert_eq!(has_text(&entries, owner(1)), [true; 2]);
    }
}
