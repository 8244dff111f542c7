//! The quicklist: a large list, stored as a deque of listpacks.
//!
//! This is the large encoding of [`super::list`]. Each node packs entries up to
//! `list-max-listpack-size`. An entry that is too large to pack gets its own *plain* node. Push and
//! pop are O(1), plus a move within one node. Indexing adds up the counts of the nodes, which are
//! contiguous in the deque at 16 bytes per node, so a thousand nodes take a few microseconds. Nodes
//! split and merge by Valkey's rules, so `DEBUG` and RDB show the same layout.
//!
//! # Invariants
//! - No node is empty. If `nodes` is empty, the caller must delete the key.
//! - `count` is the sum of `Node::len` over all nodes, and the `count` of a packed node is the
//!   length of its listpack.
//! - Only interior nodes are compressed (`compress.rs`), so the first and last node never are.
//! - Any node may be cold (`tiering.rs`), and must then be loaded before it is read or changed.

mod compress;
mod defrag;
mod integers;
mod limit;
mod node;
mod pending;
#[cfg(test)]
mod tests;
mod tiering;
mod undo;

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;

use smallvec::smallvec;

pub use self::limit::{NodeLimit, set_packed_threshold};
pub use self::node::NodeRef;
use self::node::{Node, Plain};
use self::pending::Pending;
pub(super) use self::tiering::SearchStep;
use self::undo::{ListSnapshot, UndoRecord};
use crate::list::End;
use crate::listpack::{Listpack, Needle, Value};
use crate::node_tiering::{NodeError, NodeLoader};
use crate::table::prefetch_line;
use crate::undo_log::UndoLog;

/// The assumed encoding overhead of an entry in bytes. It is usually an overestimate.
const ENTRY_OVERHEAD: usize = 8;
/// Size of the listpack header and terminator, which a merge saves once.
const LISTPACK_OVERHEAD: usize = 7;

/// Holds decompressed copies of nodes while their entries are borrowed.
#[derive(Default)]
pub struct NodeCopies(Vec<Node>);

/// A deque of listpacks. See the module documentation.
#[derive(Clone)]
pub(super) struct Quicklist {
    nodes: VecDeque<Node>,
    count: usize,
    limit: NodeLimit,
    /// Set if the conversion to a listpack is deferred until recording or a snapshot ends.
    /// Meanwhile, the list reports and behaves as a listpack.
    is_logically_listpack: bool,
    /// Set when the first node is stored on the SSD tier, and never cleared.
    may_have_stored_nodes: bool,
    /// A node has been compressed although `list-compress-depth` is 0.
    has_compressed_nodes: bool,
    /// For the head and the tail, whether the last node that crossed the border of the interior
    /// there has left it.
    has_shrunk: [bool; 2],
    /// `None` if no node is ever left for compression in the background.
    pending: Option<Box<Pending>>,
    undo_log: UndoLog<UndoRecord, ListSnapshot>,
}

impl Quicklist {
    pub(super) fn new(limit: NodeLimit) -> Self {
        Self {
            nodes: VecDeque::new(),
            count: 0,
            limit: limit.clamp_for_quicklist(),
            is_logically_listpack: false,
            may_have_stored_nodes: false,
            has_compressed_nodes: false,
            has_shrunk: [false; 2],
            pending: None,
            undo_log: UndoLog::default(),
        }
    }

    pub(super) fn limit(&self) -> NodeLimit {
        self.limit
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Prefetches the first and last node at depth 0, and the start of their data at depth 1.
    #[inline]
    pub(super) fn prefetch(&self, depth: u32) {
        for node in [self.nodes.front(), self.nodes.back()].into_iter().flatten() {
            match node {
                _ if depth == 0 => prefetch_line((&raw const *node).cast()),
                Node::Packed { entries, .. } => entries.prefetch_head(),
                Node::Plain(plain) => prefetch_line(plain.0.address()),
                Node::Compressed { .. } | Node::Stored { .. } => {}
            }
        }
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Calls `read` with the contents of a node.
    #[inline]
    pub(super) fn read_node<R>(&self, index: usize, read: impl FnOnce(NodeRef<'_>) -> R) -> R {
        self.nodes[index].read(read)
    }

    /// Returns the uncompressed size of each node.
    pub(super) fn node_sizes(&self) -> impl Iterator<Item = usize> {
        self.nodes.iter().map(Node::uncompressed_bytes)
    }

    pub(super) fn append_listpack(&mut self, entries: Listpack) {
        if !entries.is_empty() {
            self.count += entries.len();
            self.append_node(Node::packed(entries));
        }
    }

    pub(super) fn append_plain(&mut self, value: &[u8]) {
        self.count += 1;
        self.append_node(Node::Plain(Plain::new(value)));
    }

    fn append_node(&mut self, node: Node) {
        let old_len = self.nodes.len();
        self.nodes.push_back(node);
        self.update_compression(old_len..old_len + 1, old_len);
    }

    /// Takes the listpack if it is the only node and `accepts(bytes, count)` holds. While the undo
    /// log is active, defers the conversion and returns `None`.
    pub(super) fn take_single_listpack(
        &mut self,
        accepts: impl Fn(usize, usize) -> bool,
    ) -> Option<Listpack> {
        if self.nodes.len() != 1 {
            return None;
        }
        self.nodes[0].decompress();
        match &self.nodes[0] {
            Node::Packed { entries, .. } if accepts(entries.bytes(), self.count) => {}
            _ => return None,
        }
        if self.undo_log.is_active() {
            self.is_logically_listpack = true;
            return None;
        }
        self.count = 0;
        match self.nodes.pop_front() {
            Some(Node::Packed { entries, .. }) => Some(entries),
            _ => None,
        }
    }

    /// Returns the node that holds entry `index`, and the offset of the entry in it.
    pub(super) fn locate(&self, index: usize) -> (usize, usize) {
        let (node, offset) = self.count_to(index);
        self.record_use(node);
        (node, offset)
    }

    #[inline]
    fn count_to(&self, index: usize) -> (usize, usize) {
        debug_assert!(index < self.count);
        if index < self.count / 2 {
            let mut offset = index;
            for (at, node) in self.nodes.iter().enumerate() {
                match offset.checked_sub(node.len()) {
                    Some(rest) => offset = rest,
                    None => return (at, offset),
                }
            }
        } else {
            let mut from_end = self.count - 1 - index;
            for (at, node) in self.nodes.iter().enumerate().rev() {
                match from_end.checked_sub(node.len()) {
                    Some(rest) => from_end = rest,
                    None => return (at, node.len() - 1 - from_end),
                }
            }
        }
        unreachable!("count is the sum of the nodes' lengths")
    }

    pub(super) fn first(&self) -> Option<Value<'_>> {
        self.nodes.front().map(|node| node.as_ref().value(0))
    }

    pub(super) fn last(&self) -> Option<Value<'_>> {
        self.nodes.back().map(|node| node.as_ref().value(node.len() - 1))
    }

    /// Returns the entries in `range`, which must be within the list and not empty.
    pub(super) fn values<'a>(
        &'a self,
        range: Range<usize>,
        copies: &'a mut NodeCopies,
    ) -> impl Iterator<Item = Value<'a>> {
        let ((first, offset), (last, _)) = (self.locate(range.start), self.locate(range.end - 1));
        (first..=last).for_each(|node| self.record_read(node));
        let nodes = self.nodes.range(first..=last);
        copies.0 = nodes.clone().filter_map(Node::decompressed).collect();
        let mut copies = copies.0.iter();
        let nodes = nodes
            .filter_map(move |node| if node.is_compressed() { copies.next() } else { Some(node) });
        let offsets = std::iter::once(offset).chain(std::iter::repeat(0));
        nodes.zip(offsets).flat_map(|(node, at)| node.as_ref().values_from(at)).take(range.len())
    }

    /// Returns the node and the offset of the first entry that matches, and loads that node.
    pub(super) fn find(
        &self,
        needle: &Needle<'_>,
        loader: &mut NodeLoader,
    ) -> Result<Option<(usize, usize)>, NodeError> {
        let mut found = None;
        self.search(End::Head, loader, |index, node| {
            found = node.position(needle).map(|offset| (index, offset));
            SearchStep { should_load: found.is_some(), is_last: found.is_some() }
        })?;
        Ok(found)
    }

    // --- structural changes ---------------------------------------------------------------------

    /// Applies a change that may split `node` and merge its neighbors, and records it for rollback
    /// and snapshots.
    fn reshape(&mut self, node: usize, change: impl FnOnce(&mut Self)) {
        let old_len = self.nodes.len();
        let (start, end) = (node.saturating_sub(2), old_len.min(node + 3));
        self.save_for_snapshot(start..end);
        let old =
            self.undo_log.is_active().then(|| self.nodes.range(start..end).cloned().collect());
        self.nodes.range_mut(start..end).for_each(Node::decompress);
        change(self);
        let at = start..self.nodes.len() - (old_len - end);
        self.update_compression(at.clone(), old_len);
        if let Some(old) = old {
            self.record_replacement(start, end - start, at.len());
            self.undo_log.record(|| UndoRecord::NodesReplaced { at, old });
        }
    }

    /// Prepares a node for a change in place. [`Quicklist::finish_edit`] must follow the change.
    fn begin_edit(&mut self, node: usize) {
        self.save_for_snapshot(node..node + 1);
        self.nodes[node].resident();
        self.nodes[node].decompress();
    }

    fn finish_edit(&mut self, node: usize) {
        self.update_compression(node..node + 1, self.nodes.len());
    }

    // --- ends -----------------------------------------------------------------------------------

    pub(super) fn push_front(&mut self, value: &[u8]) {
        self.count += 1;
        match self.nodes.front_mut().and_then(|node| node.listpack_with_space(value, self.limit)) {
            Some((count, entries)) => {
                entries.push_front(value);
                *count += 1;
            }
            None => {
                // The old head node will not grow at its front any more.
                if let Some(Node::Packed { entries, .. }) = self.nodes.front_mut() {
                    entries.release_front_gap();
                }
                self.nodes.push_front(Node::from_value(value, self.limit));
                self.update_compression(0..1, self.nodes.len() - 1);
                self.record_replacement(0, 0, 1);
            }
        }
    }

    pub(super) fn push_back(&mut self, value: &[u8]) {
        self.count += 1;
        match self.nodes.back_mut().and_then(|node| node.listpack_with_space(value, self.limit)) {
            Some((count, entries)) => {
                entries.push_back(value);
                *count += 1;
            }
            None => {
                self.append_node(Node::from_value(value, self.limit));
                self.record_replacement(self.nodes.len() - 1, 0, 1);
            }
        }
    }

    // --- insertion and replacement --------------------------------------------------------------

    /// Inserts before or after the entry at `offset` of `node`.
    pub(super) fn insert(&mut self, node: usize, offset: usize, value: &[u8], after: bool) {
        let at = offset + usize::from(after);
        self.begin_edit(node);
        let Some((count, entries)) = self.nodes[node].listpack_with_space(value, self.limit) else {
            return self
                .reshape(node, |list| list.insert_into_full_node(node, offset, value, after));
        };
        insert_at(entries, at, value);
        *count += 1;
        self.count += 1;
        self.undo_log.record(|| UndoRecord::EntriesReplaced {
            node,
            offset: at,
            len: 1,
            old: Listpack::new(),
        });
        self.finish_edit(node);
    }

    /// Implements [`Quicklist::insert`] for a node that cannot fit the value.
    fn insert_into_full_node(&mut self, node: usize, offset: usize, value: &[u8], after: bool) {
        self.count += 1;
        let limit = self.limit;
        let at = offset + usize::from(after);
        let at_edge = at == 0 || at == self.nodes[node].len();
        let new_index = node + usize::from(after);
        if at_edge {
            let neighbor = if after { Some(node + 1) } else { node.checked_sub(1) };
            let space = neighbor
                .and_then(|index| self.nodes.get_mut(index))
                .and_then(|neighbor| neighbor.listpack_with_space(value, limit));
            match space {
                Some((count, entries)) => {
                    if after {
                        entries.push_front(value);
                    } else {
                        entries.push_back(value);
                    }
                    *count += 1;
                }
                None => self.nodes.insert(new_index, Node::from_value(value, limit)),
            }
            return;
        }
        self.split(node, at);
        if limit.is_large(value.len()) {
            self.nodes.insert(node + 1, Node::from_value(value, limit));
            return;
        }
        // The new entry goes into the half without the pivot. Merging is centered on the half with
        // the pivot.
        let (target, center) = if after { (node + 1, node) } else { (node, node + 1) };
        if let Node::Packed { count, entries } = &mut self.nodes[target] {
            if after {
                entries.push_front(value);
            } else {
                entries.push_back(value);
            }
            *count += 1;
        }
        self.merge_around(center);
    }

    pub(super) fn replace(&mut self, index: usize, value: &[u8]) {
        let (node, offset) = self.locate(index);
        let large = self.limit.is_large(value.len());
        self.begin_edit(node);
        match &mut self.nodes[node] {
            Node::Packed { entries, .. } if !large => {
                let old = || entries.copy_range(offset, 1);
                self.undo_log.record(|| UndoRecord::EntriesReplaced {
                    node,
                    offset,
                    len: 1,
                    old: old(),
                });
                let pos = entries.seek(offset as isize).expect("the offset is within the node");
                entries.replace(pos, value);
                self.finish_edit(node);
            }
            Node::Plain(plain) if large => {
                let old = Node::Plain(mem::replace(plain, Plain::new(value)));
                self.undo_log.record(|| UndoRecord::NodesReplaced {
                    at: node..node + 1,
                    old: smallvec![old],
                });
                self.finish_edit(node);
            }
            Node::Plain(_) => self.reshape(node, |list| {
                list.insert_into_full_node(node, 0, value, true);
                list.nodes.remove(node);
                list.count -= 1;
            }),
            Node::Packed { .. } => self.reshape(node, |list| {
                if offset + 1 < list.nodes[node].len() {
                    list.split(node, offset + 1);
                }
                list.nodes.insert(node + 1, Node::from_value(value, list.limit));
                let removed_nodes = list.remove_in_node(node, offset, 1);
                list.count += 1;
                if removed_nodes == 0 {
                    list.merge_around(node + 1);
                }
            }),
            Node::Compressed { .. } | Node::Stored { .. } => {
                unreachable!("the node was decompressed")
            }
        }
    }

    /// Splits a packed node before entry `at`. Both halves must be non-empty.
    fn split(&mut self, node: usize, at: usize) {
        if let Node::Packed { count, entries } = &mut self.nodes[node] {
            let rest = entries.split_off(at);
            let rest_count = *count - at as u32;
            *count = at as u32;
            self.nodes.insert(node + 1, Node::Packed { count: rest_count, entries: rest });
        }
    }

    /// Tries to merge the two nodes before `center`, then the two after it, then `center` with its
    /// neighbors.
    fn merge_around(&mut self, center: usize) {
        let mut center = center;
        if center >= 2 && self.merge(center - 2) {
            center -= 1;
        }
        self.merge(center + 1);
        if center >= 1 && self.merge(center - 1) {
            center -= 1;
        }
        self.merge(center);
    }

    /// Merges a node with the next one if the result is within the limit. Returns `true` if it
    /// merged.
    fn merge(&mut self, left: usize) -> bool {
        let (
            Some(Node::Packed { count: a, entries: a_entries }),
            Some(Node::Packed { count: b, entries: b_entries }),
        ) = (self.nodes.get(left), self.nodes.get(left + 1))
        else {
            return false;
        };
        let bytes = a_entries.bytes() + b_entries.bytes() - LISTPACK_OVERHEAD;
        if self.limit.is_exceeded(bytes, (a + b) as usize) {
            return false;
        }
        let right = self.nodes.remove(left + 1);
        if let (
            Some(Node::Packed { count: right_count, entries: tail }),
            Node::Packed { count, entries },
        ) = (right, &mut self.nodes[left])
        {
            entries.concat(&tail);
            *count += right_count;
        }
        true
    }

    // --- removal --------------------------------------------------------------------------------

    /// Removes up to `len` entries from one node, and the node itself if it becomes empty. Returns
    /// the number of removed nodes.
    fn remove_in_node(&mut self, node: usize, offset: usize, len: usize) -> usize {
        let in_node = self.nodes[node].len();
        if offset == 0 && len >= in_node {
            self.nodes.remove(node);
            self.count -= in_node;
            return 1;
        }
        if let Node::Packed { count, entries } = &mut self.nodes[node] {
            let removed = entries.remove_range(offset as isize, len);
            *count -= removed as u32;
            self.count -= removed;
        }
        0
    }

    /// Removes `len` entries starting at `start`. The range must be within the list.
    pub(super) fn remove_range(&mut self, start: usize, len: usize) {
        if len == 0 {
            return;
        }
        let (mut node, mut offset) = self.locate(start);
        let (first, old_len, mut remaining) = (node, self.nodes.len(), len);
        // Remove whole nodes together, to shift the deque only once.
        while remaining > 0 {
            let whole = if offset == 0 { self.whole_nodes(node, remaining) } else { (0, 0) };
            if whole.0 > 0 {
                let removed_nodes = self.nodes.drain(node..node + whole.0);
                if self.undo_log.is_active() {
                    let removed_nodes = removed_nodes.collect();
                    self.record_removal(node, removed_nodes);
                } else {
                    drop(removed_nodes);
                }
                self.count -= whole.1;
                remaining -= whole.1;
                continue;
            }
            let in_node = remaining.min(self.nodes[node].len() - offset);
            self.begin_edit(node);
            if let Node::Packed { entries, .. } = &self.nodes[node] {
                let old = || entries.copy_range(offset, in_node);
                self.undo_log.record(|| UndoRecord::EntriesReplaced {
                    node,
                    offset,
                    len: 0,
                    old: old(),
                });
            }
            let removed_nodes = self.remove_in_node(node, offset, in_node);
            remaining -= in_node;
            node += 1 - removed_nodes;
            offset = 0;
        }
        self.update_compression(first..node, old_len);
        self.shrink_deque();
    }

    /// Returns the number of nodes, starting at `node`, that lie entirely within the next `len`
    /// entries, and their total number of entries.
    fn whole_nodes(&self, node: usize, len: usize) -> (usize, usize) {
        let (mut nodes, mut entries) = (0, 0);
        for next in self.nodes.range(node..) {
            if entries + next.len() > len {
                break;
            }
            entries += next.len();
            nodes += 1;
        }
        (nodes, entries)
    }

    /// Removes at most `max` entries equal to `value`, from the head or the tail. Returns the
    /// number removed.
    pub(super) fn remove_value(
        &mut self,
        value: &[u8],
        max: usize,
        from: End,
        loader: &mut NodeLoader,
    ) -> Result<usize, NodeError> {
        let (needle, from_tail) = (Needle::new(value), from == End::Tail);
        self.load_matches(&needle, max, from, loader)?;
        let mut removed = 0;
        let mut node = if from_tail { self.nodes.len().wrapping_sub(1) } else { 0 };
        while removed < max && node < self.nodes.len() {
            let old_len = self.nodes.len();
            // One command must not decompress a whole list.
            let recompresses = removed > 0 && matches!(self.nodes[node], Node::Compressed { .. });
            self.record_read(node);
            removed += self.remove_value_in_node(node, &needle, max - removed, from_tail);
            if recompresses {
                self.try_node(node);
            }
            node = match from_tail {
                true => node.wrapping_sub(1),
                false => node + usize::from(self.nodes.len() == old_len),
            };
        }
        self.shrink_deque();
        Ok(removed)
    }

    /// Like [`Quicklist::remove_value`], for one node. Removes the node if it becomes empty.
    fn remove_value_in_node(
        &mut self,
        node: usize,
        needle: &Needle<'_>,
        max: usize,
        from_tail: bool,
    ) -> usize {
        if let Node::Stored { stored, .. } = &self.nodes[node] {
            // The nodes with matches have been loaded.
            if !stored.peek().is_some_and(|loaded| loaded.contains(needle)) {
                return 0;
            }
            self.begin_edit(node);
        }
        let mut records_entries = self.undo_log.is_active();
        if let Some(copy) = self.nodes[node].decompressed() {
            if !copy.contains(needle) {
                return 0;
            }
            self.save_for_snapshot(node..node + 1);
            // Record the compressed node, so that the undo log never holds the list uncompressed.
            let old = smallvec![mem::replace(&mut self.nodes[node], copy)];
            self.undo_log.record(|| UndoRecord::NodesReplaced { at: node..node + 1, old });
            records_entries = false;
        } else if !self.may_contain(node, needle, from_tail) {
            return 0;
        } else if records_entries {
            self.save_for_snapshot(node..node + 1);
        }
        let (removed, is_empty) = match &mut self.nodes[node] {
            Node::Packed { count, entries } => {
                if records_entries
                    && let Some((span, found)) = find_span(entries, needle, max, from_tail)
                {
                    let (offset, len) = (span.start, span.len() - found);
                    let old = entries.copy_range(offset, span.len());
                    self.undo_log.record(|| UndoRecord::EntriesReplaced { node, offset, len, old });
                }
                let removed = entries.remove_matching(needle, max, from_tail);
                *count -= removed as u32;
                (removed, *count == 0)
            }
            plain => {
                let is_match = plain.contains(needle);
                (usize::from(is_match), is_match)
            }
        };
        self.count -= removed;
        if is_empty {
            let removed_nodes = self.nodes.remove(node);
            if self.undo_log.is_active() {
                self.record_removal(node, removed_nodes.into_iter().collect());
            }
            self.update_compression(node..node, self.nodes.len() + 1);
        } else if removed > 0 {
            self.finish_edit(node);
        }
        removed
    }

    /// Searches a node from its head, which is much faster than the search of a removal. A removal
    /// from the tail skips this for the last node, where it usually has a match at once.
    fn may_contain(&self, node: usize, needle: &Needle<'_>, from_tail: bool) -> bool {
        let is_last_pack =
            node + 1 == self.nodes.len() && matches!(self.nodes[node], Node::Packed { .. });
        from_tail && is_last_pack || self.nodes[node].contains(needle)
    }

    /// Releases excess capacity of the deque after a long list has shrunk.
    fn shrink_deque(&mut self) {
        if self.nodes.capacity() > 64 && self.nodes.len() < self.nodes.capacity() / 4 {
            self.nodes.shrink_to(self.nodes.len() * 2);
        }
    }

    /// Returns the heap usage in bytes, estimated from the first `samples` nodes (0 for all).
    pub(super) fn heap_bytes(&self, samples: usize) -> usize {
        self.nodes.capacity() * size_of::<Node>() + self.estimate_sum(samples, Node::heap_bytes)
    }

    /// Estimates the sum of `size` over all nodes, from `samples` of them.
    fn estimate_sum(&self, samples: usize, size: impl Fn(&Node) -> usize) -> usize {
        let sampled = if samples == 0 { self.nodes.len() } else { samples.min(self.nodes.len()) };
        // The ends of a list are not typical of it, so the samples are spread evenly.
        let node = |index: usize| &self.nodes[(2 * index + 1) * self.nodes.len() / (2 * sampled)];
        let bytes: usize = (0..sampled).map(|index| size(node(index))).sum();
        bytes * self.nodes.len() / sampled.max(1)
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.nodes.iter().map(Node::len).sum::<usize>(), self.count);
        for node in &self.nodes {
            if node.stored().is_none_or(|stored| !stored.is_cold()) {
                assert_eq!(node.read(|node| node.values().count()), node.len());
            }
            assert!(node.len() > 0, "no node is empty");
        }
        self.check_compression();
    }
}

/// Returns the range from the first to the last entry that [`Listpack::remove_matching`] would
/// remove, and the number of those entries.
fn find_span(
    entries: &Listpack,
    needle: &Needle<'_>,
    max: usize,
    from_tail: bool,
) -> Option<(Range<usize>, usize)> {
    let matching = |(offset, entry)| needle.matches(entry).then_some(offset);
    let offsets: Vec<usize> = if from_tail {
        (0..entries.len()).rev().zip(entries.iter().rev()).filter_map(matching).take(max).collect()
    } else {
        entries.iter().enumerate().filter_map(matching).take(max).collect()
    };
    Some((*offsets.iter().min()?..offsets.iter().max()? + 1, offsets.len()))
}

fn insert_at(entries: &mut Listpack, at: usize, value: &[u8]) {
    match entries.seek(at as isize) {
        Some(pos) => {
            entries.insert_before(pos, value);
        }
        None => entries.push_back(value),
    }
}
