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

mod defrag;
mod limit;
mod node;
#[cfg(test)]
mod tests;
mod undo;

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;

use smallvec::smallvec;

pub use self::limit::{NodeLimit, set_packed_threshold};
pub use self::node::NodeRef;
use self::node::{Node, Plain};
use self::undo::{ListSnapshot, UndoRecord};
use crate::listpack::{self, Listpack, Needle, Value};
use crate::table::prefetch_line;
use crate::undo_log::UndoLog;

/// The assumed encoding overhead of an entry in bytes. It is usually an overestimate.
const ENTRY_OVERHEAD: usize = 8;
/// Size of the listpack header and terminator, which a merge saves once.
const LISTPACK_OVERHEAD: usize = 7;

/// A deque of listpacks. See the module documentation.
#[derive(Clone)]
pub(super) struct Quicklist {
    nodes: VecDeque<Node>,
    count: usize,
    limit: NodeLimit,
    /// Set if the conversion to a listpack is deferred until recording or a snapshot ends.
    /// Meanwhile, the list reports and behaves as a listpack.
    is_logically_listpack: bool,
    undo_log: UndoLog<UndoRecord, ListSnapshot>,
}

impl Quicklist {
    pub(super) fn new(limit: NodeLimit) -> Self {
        Self {
            nodes: VecDeque::new(),
            count: 0,
            limit: limit.clamp_for_quicklist(),
            is_logically_listpack: false,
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
            }
        }
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn node(&self, index: usize) -> NodeRef<'_> {
        self.nodes[index].as_ref()
    }

    pub(super) fn nodes(&self) -> impl ExactSizeIterator<Item = NodeRef<'_>> {
        self.nodes.iter().map(Node::as_ref)
    }

    pub(super) fn append_listpack(&mut self, entries: Listpack) {
        if !entries.is_empty() {
            self.count += entries.len();
            self.nodes.push_back(Node::packed(entries));
        }
    }

    pub(super) fn append_plain(&mut self, value: &[u8]) {
        self.count += 1;
        self.nodes.push_back(Node::Plain(Plain::new(value)));
    }

    /// Takes the listpack if it is the only node and `accepts(bytes, count)` holds. While the undo
    /// log is active, defers the conversion and returns `None`.
    pub(super) fn take_single_listpack(
        &mut self,
        accepts: impl Fn(usize, usize) -> bool,
    ) -> Option<Listpack> {
        match self.nodes.front()? {
            Node::Packed { entries, .. }
                if self.nodes.len() == 1 && accepts(entries.bytes(), self.count) => {}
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

    pub(super) fn get(&self, index: usize) -> Value<'_> {
        let (node, offset) = self.locate(index);
        self.nodes[node].value(offset)
    }

    // --- structural changes ---------------------------------------------------------------------

    /// Applies a change that may split `node` and merge its neighbors, and records it for rollback
    /// and snapshots.
    fn reshape(&mut self, node: usize, change: impl FnOnce(&mut Self)) {
        if !self.undo_log.is_active() {
            return change(self);
        }
        let (start, end) = (node.saturating_sub(2), self.nodes.len().min(node + 3));
        self.save_for_snapshot(start..end);
        let old = self.nodes.range(start..end).cloned().collect();
        let after_range = self.nodes.len() - end;
        change(self);
        let at = start..self.nodes.len() - after_range;
        self.record_replacement(start, end - start, at.len());
        self.undo_log.record(|| UndoRecord::NodesReplaced { at, old });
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
                self.nodes.push_back(Node::from_value(value, self.limit));
                self.record_replacement(self.nodes.len() - 1, 0, 1);
            }
        }
    }

    // --- insertion and replacement --------------------------------------------------------------

    /// Inserts before or after the entry at `offset` of `node`.
    pub(super) fn insert(&mut self, node: usize, offset: usize, value: &[u8], after: bool) {
        let at = offset + usize::from(after);
        self.save_for_snapshot(node..node + 1);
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
        self.save_for_snapshot(node..node + 1);
        match &mut self.nodes[node] {
            Node::Packed { entries, .. } if !large => {
                let old = || copy_range(entries, offset, 1);
                self.undo_log.record(|| UndoRecord::EntriesReplaced {
                    node,
                    offset,
                    len: 1,
                    old: old(),
                });
                let pos = entries.seek(offset as isize).expect("the offset is within the node");
                entries.replace(pos, value);
            }
            Node::Plain(plain) if large => {
                let old = Node::Plain(mem::replace(plain, Plain::new(value)));
                self.undo_log.record(|| UndoRecord::NodesReplaced {
                    at: node..node + 1,
                    old: smallvec![old],
                });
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
        let mut remaining = len;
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
            self.save_for_snapshot(node..node + 1);
            if let Node::Packed { entries, .. } = &self.nodes[node] {
                let old = || copy_range(entries, offset, in_node);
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
    pub(super) fn remove_value(&mut self, value: &[u8], max: usize, from_tail: bool) -> usize {
        let needle = Needle::new(value);
        let mut removed = 0;
        let mut node = if from_tail { self.nodes.len().wrapping_sub(1) } else { 0 };
        while removed < max && node < self.nodes.len() {
            if self.undo_log.is_active() && self.nodes[node].contains(&needle) {
                self.save_for_snapshot(node..node + 1);
            }
            let in_node = match &mut self.nodes[node] {
                Node::Packed { count, entries } => {
                    let max = max - removed;
                    if self.undo_log.is_active()
                        && let Some((span, found)) = find_span(entries, &needle, max, from_tail)
                    {
                        let (offset, len) = (span.start, span.len() - found);
                        let old = copy_range(entries, offset, span.len());
                        self.undo_log.record(|| UndoRecord::EntriesReplaced {
                            node,
                            offset,
                            len,
                            old,
                        });
                    }
                    let in_node = entries.remove_matching(&needle, max, from_tail);
                    *count -= in_node as u32;
                    in_node
                }
                Node::Plain(plain) => usize::from(plain.value() == value),
            };
            removed += in_node;
            self.count -= in_node;
            let empty = match &self.nodes[node] {
                Node::Packed { count, .. } => *count == 0,
                Node::Plain(_) => in_node == 1,
            };
            if empty {
                let removed_nodes = self.nodes.remove(node);
                if self.undo_log.is_active() {
                    self.record_removal(node, removed_nodes.into_iter().collect());
                }
            }
            node = match (from_tail, empty) {
                (true, _) => node.wrapping_sub(1),
                (false, true) => node,
                (false, false) => node + 1,
            };
        }
        self.shrink_deque();
        removed
    }

    /// Releases excess capacity of the deque after a long list has shrunk.
    fn shrink_deque(&mut self) {
        if self.nodes.capacity() > 64 && self.nodes.len() < self.nodes.capacity() / 4 {
            self.nodes.shrink_to(self.nodes.len() * 2);
        }
    }

    /// Returns the heap usage in bytes, estimated from the first `samples` nodes (0 for all).
    pub(super) fn heap_bytes(&self, samples: usize) -> usize {
        let deque = self.nodes.capacity() * size_of::<Node>();
        let sampled = if samples == 0 { self.nodes.len() } else { samples.min(self.nodes.len()) };
        let bytes: usize = self.nodes.iter().take(sampled).map(Node::heap_bytes).sum();
        deque + bytes * self.nodes.len() / sampled.max(1)
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.nodes.iter().map(Node::len).sum::<usize>(), self.count);
        for node in &self.nodes {
            if let Node::Packed { count, entries } = node {
                assert_eq!(entries.len(), *count as usize);
                assert!(*count > 0, "no node is empty");
            }
        }
    }
}

/// Returns a copy of `len` entries starting at `offset`.
fn copy_range(entries: &Listpack, offset: usize, len: usize) -> Listpack {
    let mut part = listpack::Builder::new();
    let start = entries.seek(offset as isize).expect("the offset is within the node");
    entries.iter_from(start).take(len).for_each(|entry| part.push_value(entry));
    part.finish()
}

/// Returns the range from the first to the last entry that [`Listpack::remove_matching`] would
/// remove, and the number of those entries.
fn find_span(
    entries: &Listpack,
    needle: &Needle<'_>,
    max: usize,
    from_tail: bool,
) -> Option<(Range<usize>, usize)> {
    let matching = entries.iter().enumerate().filter(|&(_, entry)| needle.matches(entry));
    let mut offsets: Vec<_> = matching.map(|(offset, _)| offset).collect();
    let excess = offsets.len().saturating_sub(max);
    if from_tail {
        offsets.drain(..excess);
    } else {
        offsets.truncate(max);
    }
    Some((*offsets.first()?..offsets.last()? + 1, offsets.len()))
}

fn insert_at(entries: &mut Listpack, at: usize, value: &[u8]) {
    match entries.seek(at as isize) {
        Some(pos) => {
            entries.insert_before(pos, value);
        }
        None => entries.push_back(value),
    }
}
