//! The list type.
//!
//! A small list is one listpack. Beyond `list-max-listpack-size` it becomes a quicklist, a deque of
//! listpacks. Push and pop are O(1), and indexing is O(nodes).
//!
//! The interior nodes of a quicklist may be compressed. Their entries exist only while a node is
//! being read, so most reads pass the entries to a closure instead of returning them.
//!
//! Nodes may also be on the [SSD tier](super::node_tiering). A method without a [`NodeLoader`] needs
//! its entries in memory: see [`List::load_range`] and [`List::load_end`].
//!
//! Conversions follow Valkey. A growing list converts based on what is about to be added. A
//! shrinking list converts back only at half the limit, so that a list near the limit does not
//! convert with every command. This module does not depend on keys, clients or RESP.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use tsubame_base::sys::defrag::{Cursor, Defrag};

use super::codec;
use super::listpack::{Listpack, Needle, Value};
use super::node_compression::{CompressibleNodes, END_DEPTH, NODE_BYTES_MAX};
use super::node_tiering::{NodeError, NodeLoader, TieredNodes};
pub use super::quicklist::{NodeCopies, NodeLimit, NodeRef, set_packed_threshold};
use super::quicklist::{Quicklist, SearchStep};
use super::snapshot::{IncrementalSnapshot, SnapshotSink, is_large_collection};
use super::table::prefetch_all;

/// One end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Head,
    Tail,
}

#[derive(Clone)]
enum Repr {
    Packed(Listpack),
    Quicklist(Box<Quicklist>),
}

/// A list value. The caller must delete the key when the list becomes empty.
pub struct List {
    repr: Repr,
}

impl Clone for List {
    fn clone(&self) -> Self {
        let mut copy = Self { repr: self.repr.clone() };
        copy.commit(); // The clone is not recording, so apply any deferred conversion.
        copy
    }
}

impl Default for List {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for List {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut entries = f.debug_list();
        self.for_each(0, usize::MAX, |entry| _ = entries.entry(&entry));
        entries.finish()
    }
}

impl List {
    /// Reverses [`List::as_listpack`].
    pub fn from_listpack(entries: Listpack) -> Self {
        Self { repr: Repr::Packed(entries) }
    }

    /// Returns the listpack if the list uses that encoding.
    #[inline]
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match &self.repr {
            Repr::Packed(entries) => Some(entries),
            Repr::Quicklist(_) => None,
        }
    }

    /// Prefetches the data that is `depth` pointers away from the list. Returns `true` if there is
    /// a further level.
    #[inline]
    pub fn prefetch(&self, depth: u32) -> bool {
        match &self.repr {
            Repr::Packed(pack) => pack.prefetch(),
            Repr::Quicklist(nodes) if depth == 0 => prefetch_all(&**nodes),
            Repr::Quicklist(nodes) => nodes.prefetch(depth - 1),
        }
        matches!(self.repr, Repr::Quicklist(_)) && depth < 2
    }

    pub fn new() -> Self {
        Self { repr: Repr::Packed(Listpack::new()) }
    }

    /// Returns a loader that builds a list from RDB nodes and then chooses the encoding.
    pub fn loader(limit: NodeLimit) -> ListLoader {
        ListLoader { nodes: Quicklist::new(limit), payloads: VecDeque::new() }
    }

    pub fn len(&self) -> usize {
        match &self.repr {
            Repr::Packed(entries) => entries.len(),
            Repr::Quicklist(nodes) => nodes.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the name that `OBJECT ENCODING` reports.
    pub fn encoding(&self) -> &'static str {
        match &self.repr {
            Repr::Quicklist(nodes) if !nodes.is_logically_listpack() => "quicklist",
            Repr::Packed(_) | Repr::Quicklist(_) => "listpack",
        }
    }

    /// Visits the nodes as they are written to RDB. A small list is a single node.
    pub fn for_each_node(&self, mut visit: impl FnMut(NodeRef<'_>)) {
        (0..self.node_count()).for_each(|index| self.read_node(index, &mut visit));
    }

    pub fn node_count(&self) -> usize {
        match &self.repr {
            Repr::Packed(_) => 1,
            Repr::Quicklist(nodes) => nodes.node_count(),
        }
    }

    /// Returns the settings that apply to the nodes, or `None` for a small list.
    pub fn node_limit(&self) -> Option<NodeLimit> {
        match &self.repr {
            Repr::Packed(_) => None,
            Repr::Quicklist(nodes) => Some(nodes.limit()),
        }
    }

    /// Returns an upper bound for the number of compressed nodes.
    #[inline]
    pub fn compressed_nodes_max(&self) -> usize {
        match &self.repr {
            Repr::Packed(_) => 0,
            Repr::Quicklist(nodes) => nodes.interior().len(),
        }
    }

    /// See [`CompressibleNodes::pending_bytes`].
    #[inline]
    pub fn pending_bytes(&self) -> usize {
        if let Repr::Quicklist(nodes) = &self.repr { nodes.pending_bytes() } else { 0 }
    }

    /// Returns `true` if [`CompressibleNodes::expand_hot_node`] has work.
    #[inline]
    pub fn has_hot_nodes(&self) -> bool {
        matches!(&self.repr, Repr::Quicklist(nodes) if nodes.has_hot_nodes())
    }

    /// Returns the total size of the nodes without compression.
    pub fn uncompressed_bytes(&self) -> usize {
        match &self.repr {
            Repr::Packed(entries) => entries.bytes(),
            Repr::Quicklist(nodes) => nodes.node_sizes().sum(),
        }
    }

    #[inline]
    fn read_node<R>(&self, index: usize, read: impl FnOnce(NodeRef<'_>) -> R) -> R {
        match &self.repr {
            Repr::Packed(entries) => read(NodeRef::Packed(entries)),
            Repr::Quicklist(nodes) => nodes.read_node(index, read),
        }
    }

    /// Returns the heap usage in bytes, estimated from the first `samples` nodes (0 for all).
    pub fn heap_bytes(&self, samples: usize) -> usize {
        match &self.repr {
            Repr::Packed(entries) => entries.heap_bytes(),
            Repr::Quicklist(nodes) => size_of::<Quicklist>() + nodes.heap_bytes(samples),
        }
    }

    /// Converts a possibly negative index to an offset from the head. Returns `None` if it is out
    /// of range.
    fn resolve_index(&self, index: i64) -> Option<usize> {
        let len = self.len();
        let index = if index < 0 {
            len.checked_sub(usize::try_from(index.unsigned_abs()).ok()?)?
        } else {
            usize::try_from(index).ok()?
        };
        (index < len).then_some(index)
    }

    // --- loading from the SSD tier --------------------------------------------------------------

    /// Returns the nodes, unless the list is small.
    pub fn tiered_nodes(&self) -> Option<&dyn TieredNodes> {
        let Repr::Quicklist(nodes) = &self.repr else { return None };
        Some(&**nodes)
    }

    pub fn tiered_nodes_mut(&mut self) -> Option<&mut dyn TieredNodes> {
        let Repr::Quicklist(nodes) = &mut self.repr else { return None };
        Some(&mut **nodes)
    }

    /// Loads `count` entries from `start` on, as far as they exist.
    #[inline]
    pub fn load_range(
        &self,
        start: usize,
        count: usize,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        self.nodes_to_load().map_or(Ok(()), |nodes| nodes.load_range(start, count, loader))
    }

    /// Loads the entry at `index`, if it exists. A negative index counts from the tail.
    #[inline]
    pub fn load_index(&self, index: i64, loader: &mut NodeLoader) -> Result<(), NodeError> {
        let Some(nodes) = self.nodes_to_load() else { return Ok(()) };
        self.resolve_index(index).map_or(Ok(()), |index| nodes.load_range(index, 1, loader))
    }

    /// Loads what is needed to pop `count` entries at `end`, and then to push there.
    #[inline]
    pub fn load_end(
        &self,
        end: End,
        count: usize,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        self.nodes_to_load().map_or(Ok(()), |nodes| nodes.load_end(end, count, loader))
    }

    /// Loads what [`List::trim`] needs. The nodes that it removes completely are not read.
    #[inline]
    pub fn load_for_trim(
        &self,
        start: usize,
        len: usize,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        self.load_range(start, len.min(1), loader)?;
        self.load_range((start + len).saturating_sub(1), len.min(1), loader)
    }

    #[inline]
    fn nodes_to_load(&self) -> Option<&Quicklist> {
        let Repr::Quicklist(nodes) = &self.repr else { return None };
        Some(&**nodes).filter(|nodes| nodes.may_have_stored_nodes())
    }

    /// Visits the entries, starting at the given end, until `visit` breaks. Cold nodes are read,
    /// but not loaded.
    pub fn search(
        &self,
        from: End,
        loader: &mut NodeLoader,
        mut visit: impl FnMut(Value<'_>) -> ControlFlow<()>,
    ) -> Result<(), NodeError> {
        let towards = if from == End::Head { End::Tail } else { End::Head };
        let mut visit_node = |node: NodeRef<'_>| scan_node(node, None, towards, &mut visit);
        match &self.repr {
            Repr::Packed(entries) => _ = visit_node(NodeRef::Packed(entries)),
            Repr::Quicklist(nodes) => nodes.search(from, loader, |_, node| SearchStep {
                should_load: false,
                is_last: visit_node(node).is_break(),
            })?,
        }
        Ok(())
    }

    // --- reading --------------------------------------------------------------------------------

    /// Calls `read` with the entry at `index`, if it exists. A negative index counts from the tail.
    pub fn read<R>(&self, index: i64, read: impl FnOnce(Value<'_>) -> R) -> Option<R> {
        match &self.repr {
            Repr::Packed(entries) => entries.get(index as isize).map(read),
            Repr::Quicklist(nodes) => {
                let (node, offset) = nodes.locate(self.resolve_index(index)?);
                match nodes.integers(node, offset) {
                    Some(mut integers) => integers.next().map(|int| read(Value::Int(int))),
                    None => {
                        nodes.record_read(node);
                        Some(nodes.read_node(node, |node| read(node.value(offset))))
                    }
                }
            }
        }
    }

    pub fn peek(&self, end: End) -> Option<Value<'_>> {
        match (&self.repr, end) {
            (Repr::Packed(entries), End::Head) => entries.get(0),
            (Repr::Packed(entries), End::Tail) => entries.get(-1),
            (Repr::Quicklist(nodes), End::Head) => nodes.first(),
            (Repr::Quicklist(nodes), End::Tail) => nodes.last(),
        }
    }

    /// Visits up to `count` entries, from `index` towards the tail.
    pub fn for_each(&self, index: usize, count: usize, visit: impl FnMut(Value<'_>)) {
        self.for_each_towards(End::Tail, index, count, visit);
    }

    /// Visits up to `count` entries, from `index` towards the given end.
    #[inline]
    pub fn for_each_towards(
        &self,
        end: End,
        index: usize,
        mut count: usize,
        mut visit: impl FnMut(Value<'_>),
    ) {
        if count > 0 {
            self.scan(end, index, |entry| {
                visit(entry);
                count -= 1;
                if count == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        }
    }

    /// Visits the entries from `index` towards the given end, until `visit` breaks.
    #[inline]
    fn scan(&self, end: End, index: usize, mut visit: impl FnMut(Value<'_>) -> ControlFlow<()>) {
        let (mut node, offset) = match &self.repr {
            _ if index >= self.len() => return,
            Repr::Packed(_) => (0, index),
            Repr::Quicklist(nodes) => nodes.locate(index),
        };
        let mut offset = Some(offset);
        while node < self.node_count() {
            let offset = offset.take();
            let flow = if let (Repr::Quicklist(nodes), End::Tail) = (&self.repr, end)
                && let Some(integers) = nodes.integers(node, offset.unwrap_or(0))
            {
                integers.map(Value::Int).try_for_each(&mut visit)
            } else {
                if let Repr::Quicklist(nodes) = &self.repr {
                    nodes.record_read(node);
                }
                self.read_node(node, |node| scan_node(node, offset, end, &mut visit))
            };
            if flow.is_break() {
                return;
            }
            // Going backwards from node 0, the index wraps around and is out of range.
            node = if end == End::Tail { node + 1 } else { node.wrapping_sub(1) };
        }
    }

    /// Returns copies of all entries, which are made one node at a time.
    pub fn iter_copied(&self) -> impl Iterator<Item = Vec<u8>> {
        let copy = |node: NodeRef<'_>| node.values().map(Value::to_vec).collect::<Vec<_>>();
        (0..self.node_count()).flat_map(move |index| self.read_node(index, copy))
    }

    /// Returns the entries in `range`, which must be within the list. For callers that need all of
    /// them at once: the compressed nodes in the range are decompressed into `copies`.
    pub fn values<'a>(&'a self, range: Range<usize>, copies: &'a mut NodeCopies) -> Vec<Value<'a>> {
        let mut values = Vec::with_capacity(range.len());
        match &self.repr {
            _ if range.is_empty() => {}
            Repr::Packed(entries) => {
                let rest = NodeRef::Packed(entries).values_from(range.start);
                values.extend(rest.take(range.len()));
            }
            Repr::Quicklist(nodes) => nodes.values(range, copies).for_each(|it| values.push(it)),
        }
        values
    }

    /// Returns the indexes of entries equal to `value`, for `LPOS`.
    ///
    /// Starts at match number `rank`, where 1 is the first and a negative rank searches from the
    /// tail. Returns at most `count` matches and compares at most `maxlen` entries. For both, 0
    /// means no limit.
    pub fn positions(
        &self,
        value: &[u8],
        (rank, count, maxlen): (i64, usize, usize),
        loader: &mut NodeLoader,
    ) -> Result<Vec<usize>, NodeError> {
        let len = self.len();
        let backward = rank < 0;
        let mut skip = rank.unsigned_abs().saturating_sub(1);
        let needle = Needle::new(value);
        let (mut positions, mut compared) = (Vec::new(), 0);
        self.search(if backward { End::Tail } else { End::Head }, loader, |entry| {
            compared += 1;
            if needle.matches(entry) {
                match skip.checked_sub(1) {
                    Some(rest) => skip = rest,
                    None => positions.push(if backward { len - compared } else { compared - 1 }),
                }
                if count != 0 && positions.len() == count {
                    return ControlFlow::Break(());
                }
            }
            if compared == maxlen { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(positions)
    }

    // --- modification ---------------------------------------------------------------------------

    /// Pushes the values one by one. At the head, the last value therefore becomes the first entry.
    pub fn push<'v, I>(&mut self, end: End, values: I, limit: NodeLimit)
    where
        I: IntoIterator<Item = &'v [u8]>,
        I::IntoIter: Clone,
    {
        let values = values.into_iter();
        let (bytes, count) =
            values.clone().fold((0, 0), |(bytes, count), value| (bytes + value.len(), count + 1));
        self.convert_if_growing(bytes, count, limit);
        if let Repr::Quicklist(nodes) = &mut self.repr {
            nodes.record_push(if end == End::Head { 0 } else { nodes.len() }, count);
        }
        for value in values {
            match (&mut self.repr, end) {
                (Repr::Packed(entries), End::Head) => entries.push_front(value),
                (Repr::Packed(entries), End::Tail) => entries.push_back(value),
                (Repr::Quicklist(nodes), End::Head) => nodes.push_front(value),
                (Repr::Quicklist(nodes), End::Tail) => nodes.push_back(value),
            }
        }
    }

    /// Removes the entry at one end without returning it, for use after [`List::peek`]. Returns
    /// `false` if the list is empty.
    pub fn remove_end(&mut self, end: End, limit: NodeLimit) -> bool {
        let len = self.len();
        if len > 0 {
            self.remove_range(if end == End::Head { 0 } else { len - 1 }, 1, limit);
        }
        len > 0
    }

    pub fn pop(&mut self, end: End, limit: NodeLimit) -> Option<Vec<u8>> {
        let value = self.peek(end)?.to_vec();
        self.remove_end(end, limit);
        Some(value)
    }

    /// Moves an entry from one end to the other or the same end, and returns it. Unlike a pop
    /// followed by a push, this does not convert the list to a listpack in between.
    pub fn rotate(&mut self, from: End, to: End, limit: NodeLimit) -> Option<Vec<u8>> {
        let value = self.peek(from)?.to_vec();
        self.remove_without_converting(if from == End::Head { 0 } else { self.len() - 1 }, 1);
        self.push(to, [&value[..]], limit);
        self.convert_if_shrunk(limit);
        Some(value)
    }

    /// Replaces the entry at `index`, which counts from the tail if negative. Returns `false` if it
    /// is out of range.
    pub fn set(&mut self, index: i64, value: &[u8], limit: NodeLimit) -> bool {
        self.convert_if_growing(value.len(), 1, limit);
        let Some(index) = self.resolve_index(index) else { return false };
        match &mut self.repr {
            Repr::Packed(entries) => {
                let pos = entries.seek(index as isize).expect("the index is in range");
                entries.replace(pos, value);
            }
            Repr::Quicklist(nodes) => nodes.replace(index, value),
        }
        self.convert_if_shrunk(limit);
        true
    }

    /// Inserts before or after the first entry equal to `pivot`. Returns `false` if there is no
    /// such entry.
    pub fn insert(
        &mut self,
        pivot: &[u8],
        value: &[u8],
        after: bool,
        limit: NodeLimit,
        loader: &mut NodeLoader,
    ) -> Result<bool, NodeError> {
        // As in Redis and Valkey, convert before the search, even if the pivot is then not found.
        self.convert_if_growing(value.len(), 1, limit);
        match &mut self.repr {
            Repr::Packed(entries) => {
                let Some(pos) = entries.find(pivot, 0) else { return Ok(false) };
                if after {
                    entries.insert_after(pos, value);
                } else {
                    entries.insert_before(pos, value);
                }
            }
            Repr::Quicklist(nodes) => {
                let Some((node, offset)) = nodes.find(&Needle::new(pivot), loader)? else {
                    return Ok(false);
                };
                nodes.insert(node, offset, value, after);
            }
        }
        Ok(true)
    }

    /// Removes at most `max` entries equal to `value`, starting from the given end. Returns the
    /// number removed.
    pub fn remove(
        &mut self,
        value: &[u8],
        max: usize,
        from: End,
        limit: NodeLimit,
        loader: &mut NodeLoader,
    ) -> Result<usize, NodeError> {
        let from_tail = from == End::Tail;
        let removed = match &mut self.repr {
            Repr::Packed(entries) => entries.remove_matching(&Needle::new(value), max, from_tail),
            Repr::Quicklist(nodes) => nodes.remove_value(value, max, from, loader)?,
        };
        if removed > 0 {
            self.convert_if_shrunk(limit);
        }
        Ok(removed)
    }

    /// Removes `len` entries starting at `start`. The range is clamped to the list.
    pub fn remove_range(&mut self, start: usize, len: usize, limit: NodeLimit) {
        self.remove_without_converting(start, len);
        self.convert_if_shrunk(limit);
    }

    fn remove_without_converting(&mut self, start: usize, len: usize) {
        let start = start.min(self.len());
        let len = len.min(self.len() - start);
        match &mut self.repr {
            Repr::Packed(entries) => {
                entries.remove_range(start as isize, len);
            }
            Repr::Quicklist(nodes) => nodes.remove_range(start, len),
        }
    }

    /// Keeps only the `len` entries starting at `start`.
    pub fn trim(&mut self, start: usize, len: usize, limit: NodeLimit) {
        let start = if len == 0 { 0 } else { start };
        let end = start.saturating_add(len).min(self.len());
        self.remove_range(end, usize::MAX, limit);
        self.remove_range(0, start, limit);
    }

    /// Converts to a quicklist if adding `count` entries with a total of `bytes` bytes would exceed
    /// the limit.
    fn convert_if_growing(&mut self, bytes: usize, count: usize, limit: NodeLimit) {
        match &mut self.repr {
            Repr::Packed(entries)
                if limit.is_exceeded(entries.bytes() + bytes, entries.len() + count) =>
            {
                let mut nodes = Box::new(Quicklist::new(limit));
                nodes.append_listpack(std::mem::take(entries));
                self.repr = Repr::Quicklist(nodes);
            }
            Repr::Quicklist(nodes) if nodes.is_logically_listpack() => {
                nodes.grow_logical_listpack(bytes, count, limit);
            }
            Repr::Packed(_) | Repr::Quicklist(_) => {}
        }
    }

    /// Converts back to a listpack if a single node within half the limit remains.
    fn convert_if_shrunk(&mut self, limit: NodeLimit) {
        self.pack_if(|bytes, count| limit.fits(bytes, count, true));
    }

    /// Chooses the encoding that suits the current size of a newly built list.
    pub fn choose_encoding(&mut self, limit: NodeLimit) {
        self.convert_if_growing(0, 0, limit);
        self.pack_if(|bytes, count| limit.fits(bytes, count, false));
    }

    fn pack_if(&mut self, accepts: impl Fn(usize, usize) -> bool) {
        if let Repr::Quicklist(nodes) = &mut self.repr
            && let Some(entries) = nodes.take_single_listpack(accepts)
        {
            self.repr = Repr::Packed(entries);
        }
    }

    // --- rollback -------------------------------------------------------------------------------

    /// Starts recording undo information. Returns `false` for a small list, which the caller must
    /// copy instead. If the list is already recording, does nothing and returns `true`.
    pub fn start_recording(&mut self) -> bool {
        let Repr::Quicklist(nodes) = &mut self.repr else { return false };
        nodes.start_recording();
        true
    }

    /// Returns `true` if changes are being recorded.
    pub fn is_recording(&self) -> bool {
        matches!(&self.repr, Repr::Quicklist(nodes) if nodes.is_recording())
    }

    /// Keeps the changes and discards the undo log.
    pub fn commit(&mut self) {
        if let Repr::Quicklist(nodes) = &mut self.repr
            && let Some(entries) = nodes.commit()
        {
            self.repr = Repr::Packed(entries);
        }
    }

    /// Reverts all changes since [`List::start_recording`].
    pub fn rollback(&mut self) {
        if let Repr::Quicklist(nodes) = &mut self.repr {
            nodes.rollback();
        }
    }

    #[cfg(test)]
    fn check_invariants(&self) {
        if let Repr::Quicklist(nodes) = &self.repr {
            nodes.check_invariants();
        }
    }

    // --- defragmentation ------------------------------------------------------------------------

    /// Runs one step of defragmentation. Returns `true` if the list is complete.
    pub fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut Cursor) -> bool {
        match &mut self.repr {
            Repr::Packed(pack) => pack.defragment(defrag),
            Repr::Quicklist(list) => {
                return cursor.resume(|next: &mut usize| {
                    if *next == 0 {
                        defrag.boxed(list);
                    }
                    list.defragment(defrag, next)
                });
            }
        }
        true
    }
}

impl IncrementalSnapshot for List {
    fn is_large(&self) -> bool {
        let Repr::Quicklist(nodes) = &self.repr else { return false };
        is_large_collection(nodes.node_count(), nodes.node_sizes()) || nodes.has_stored_nodes()
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        if let Repr::Quicklist(nodes) = &mut self.repr {
            nodes.start_snapshot(sink);
        }
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        let Repr::Quicklist(nodes) = &self.repr else { return None };
        nodes.snapshot_sink()
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let Repr::Quicklist(nodes) = &mut self.repr else { return true };
        // Scale the budget down, because a node holds many elements.
        nodes.snapshot_step(count.div_ceil(64))
    }

    fn end_snapshot(&mut self) {
        if let Repr::Quicklist(nodes) = &mut self.repr
            && let Some(entries) = nodes.end_snapshot()
        {
            self.repr = Repr::Packed(entries);
        }
    }
}

/// Collects the nodes of a list that is being loaded.
pub struct ListLoader {
    nodes: Quicklist,
    /// The compressed forms of the last nodes, by index. They are used when enough nodes follow.
    payloads: VecDeque<(usize, Vec<u8>)>,
}

impl ListLoader {
    pub fn append_listpack(&mut self, entries: Listpack) {
        self.nodes.append_listpack(entries);
        self.use_payloads();
    }

    pub fn append_plain(&mut self, value: &[u8]) {
        self.nodes.append_plain(value);
        self.use_payloads();
    }

    /// Validates and appends a [`CompressedNode::List`](crate::snapshot::CompressedNode). Returns its
    /// size without compression, or `None` if it is corrupt.
    pub fn append_compressed(&mut self, is_plain: bool, payload: &[u8]) -> Option<usize> {
        let bytes =
            codec::try_decompress(payload, &[], NODE_BYTES_MAX).filter(|it| !it.is_empty())?;
        let index = self.nodes.node_count();
        if is_plain {
            self.append_plain(&bytes);
        } else {
            let is_unchanged = |it: &Listpack| !it.is_empty() && it.bytes() == bytes.len();
            self.append_listpack(Listpack::from_bytes(&bytes).ok().filter(is_unchanged)?);
        }
        self.payloads.push_back((index, payload.to_vec()));
        Some(bytes.len())
    }

    fn use_payloads(&mut self) {
        let count = self.nodes.node_count();
        let due = self.payloads.partition_point(|(index, _)| index + END_DEPTH < count);
        for (index, payload) in self.payloads.drain(..due) {
            self.nodes.try_node_with(index, |_| Some(payload));
        }
    }

    pub fn tiered_nodes_mut(&mut self) -> &mut dyn TieredNodes {
        &mut self.nodes
    }

    /// Like [`ListLoader::finish`], but recreates a list that had this encoding, whatever its size.
    pub fn finish_as(self, is_listpack: bool) -> List {
        let mut list = List { repr: Repr::Quicklist(Box::new(self.nodes)) };
        list.pack_if(|_, _| is_listpack);
        list
    }

    pub fn finish(self, limit: NodeLimit) -> List {
        let mut list = List { repr: Repr::Quicklist(Box::new(self.nodes)) };
        list.choose_encoding(limit);
        list
    }
}

/// Visits the entries of a node towards `end`, starting at `offset` or else at the other end.
#[inline]
fn scan_node(
    node: NodeRef<'_>,
    offset: Option<usize>,
    end: End,
    visit: &mut impl FnMut(Value<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let entries = match node {
        NodeRef::Packed(entries) => entries,
        NodeRef::Plain(value) => return visit(Value::Str(value)),
    };
    let start = offset.and_then(|offset| entries.seek(offset as isize));
    match end {
        End::Tail => {
            start.map_or_else(|| entries.iter(), |pos| entries.iter_from(pos)).try_for_each(visit)
        }
        End::Head => {
            let after = start.and_then(|pos| entries.next(pos));
            after
                .map_or_else(|| entries.iter(), |pos| entries.iter_until(pos))
                .rev()
                .try_for_each(visit)
        }
    }
}

#[cfg(test)]
mod tests;
