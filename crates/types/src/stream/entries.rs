//! The entries of a stream in ID order, and the metadata about deleted entries.
//!
//! Nodes are stored in a B-tree, keyed by the ID of their first entry. Appending, trimming at the
//! head and finding an ID therefore stay fast in a long stream, and an append never has to move
//! existing nodes.
//!
//! Nodes may be on the SSD tier. The caller must load the entries that it reads or changes
//! (`tiering.rs`).

use std::collections::BTreeMap;

use smallvec::{SmallVec, smallvec};

use super::compress::Pending;
use super::id::StreamId;
use super::node::{Entry, Field, Node, NodeRef};
use super::radix;
use super::slot::NodeSlot;
use super::snapshot::NodesSnapshot;
use crate::listpack;
use crate::undo_log::UndoLog;

/// The node size limits `stream-node-max-bytes` and `stream-node-max-entries`. 0 means no limit.
#[derive(Debug, Clone, Copy)]
pub struct StreamNodeLimits {
    pub bytes: usize,
    pub entries: usize,
}

/// The counters and IDs of a stream that are available without reading its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StreamMetadata {
    pub len: u64,
    /// Number of entries that were ever added.
    pub entries_added: u64,
    /// ID of the first entry, or zero if the stream is empty.
    pub first_id: StreamId,
    /// The highest ID that was added or set explicitly.
    pub last_id: StreamId,
    /// The highest ID that was deleted explicitly. Trimming does not update it.
    pub max_deleted_id: StreamId,
}

/// The information needed to revert one change.
pub(super) enum UndoRecord {
    /// The metadata when recording started.
    Metadata(StreamMetadata),
    /// An entry was appended.
    EntryAdded,
    /// Entries were marked as deleted. Holds the key of their node and their offsets in it.
    EntriesDeleted(StreamId, SmallVec<[usize; 1]>),
    NodeRemoved(StreamId, NodeSlot),
}

#[derive(Debug, Clone, Default)]
pub struct Entries {
    pub(super) nodes: BTreeMap<StreamId, NodeSlot>,
    /// Set when the first node is stored on the SSD tier, and never cleared.
    pub(super) may_have_stored_nodes: bool,
    /// `None` until the stream is long enough for compression.
    pub(super) pending: Option<Box<Pending>>,
    metadata: StreamMetadata,
    pub(super) undo_log: UndoLog<UndoRecord, NodesSnapshot>,
}

impl Entries {
    pub fn metadata(&self) -> StreamMetadata {
        self.metadata
    }

    /// Replaces the metadata. The caller must check that it is consistent with the entries.
    pub fn set_metadata(&mut self, metadata: StreamMetadata) {
        self.metadata = metadata;
        // A lower last ID lets new entries reuse the IDs of deleted ones. Those must be removed,
        // because the IDs in a stream have to increase.
        while let Some((&first, node)) = self.nodes.last_key_value()
            && node.last_id(first) > metadata.last_id
        {
            let mut truncated = Node::clone(&node.node());
            truncated.truncate_deleted(first, metadata.last_id);
            self.remove_node(first);
            if truncated.total_count() > 0 {
                self.nodes.insert(first, NodeSlot::Resident(truncated));
                break;
            }
        }
    }

    /// Prefetches the last node, which appends and most reads access.
    #[inline]
    pub fn prefetch_last(&self, depth: u32) {
        if let Some((_, NodeSlot::Resident(node))) = self.nodes.last_key_value() {
            node.prefetch(depth);
        }
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the nodes with the IDs of their first entries, as stored in RDB. No node may be
    /// cold.
    pub fn nodes(&self) -> impl DoubleEndedIterator<Item = (StreamId, NodeRef<'_>)> {
        self.nodes.iter().map(|(first, node)| (*first, node.node()))
    }

    /// Returns the number of nodes that the radix tree of Redis or Valkey would have for this
    /// stream. For a long stream, it is extrapolated from the first nodes.
    pub fn radix_node_count(&self) -> usize {
        const SAMPLES: usize = 128;
        let count = radix::node_count(self.nodes.keys().copied().take(SAMPLES));
        count * self.nodes.len().max(SAMPLES) / SAMPLES
    }

    /// Returns the heap usage in bytes, estimated from `samples` nodes that are spread evenly.
    pub fn heap_bytes(&self, samples: usize) -> usize {
        self.estimate_sum(samples, NodeSlot::heap_bytes)
            + super::btree_bytes::<(StreamId, NodeSlot)>(self.nodes.len())
    }

    /// Estimates the sum of `size` over all nodes, from `samples` of them.
    pub(super) fn estimate_sum(&self, samples: usize, size: impl Fn(&NodeSlot) -> usize) -> usize {
        let count = self.nodes.len();
        let sampled = count.min(samples);
        let bytes: usize = match (self.nodes.keys().next(), self.nodes.keys().next_back()) {
            // Skipping this many nodes would take longer than a search for each sample.
            (Some(first), Some(last)) if sampled < count / 64 => {
                let step = (last.to_bits() - first.to_bits()) / (sampled as u128 + 1);
                let id = |index| StreamId::from_bits(first.to_bits() + index as u128 * step);
                let slots = (1..=sampled).filter_map(|index| self.nodes.range(id(index)..).next());
                slots.map(|(_, slot)| size(slot)).sum()
            }
            _ => {
                let (mut slots, mut next) = (self.nodes.values(), 0);
                let positions = (0..sampled).map(|index| (2 * index + 1) * count / (2 * sampled));
                let samples =
                    positions.filter_map(|at| slots.nth(at - std::mem::replace(&mut next, at + 1)));
                samples.map(size).sum()
            }
        };
        let estimate = (bytes as u64 * count as u64).checked_div(sampled as u64);
        estimate.unwrap_or(0) as usize
    }

    // --- reading --------------------------------------------------------------------------------

    /// Returns the number of entries in each node before the one that contains `id`, or would contain it.
    pub fn node_lens_before(&self, id: StreamId) -> impl Iterator<Item = usize> {
        let end = self.node_key_for(id).unwrap_or(id);
        self.nodes.range(..end).map(|(_, slot)| slot.live_count())
    }

    /// Returns the number of entries from `id` on. It reads no stored node, and counts all entries
    /// of one that extends to `id`.
    pub fn count_from(&self, id: StreamId) -> u64 {
        if id <= self.metadata.first_id {
            return self.metadata.len;
        }
        let count =
            |(first, slot): (StreamId, &NodeSlot)| match first >= id || slot.stored().is_some() {
                true => slot.live_count(),
                false => slot.node().offsets(first).filter(|(_, own)| *own >= id).count(),
            };
        self.slots(id, StreamId::MAX).map(count).sum::<usize>() as u64
    }

    /// Returns the ID of the first entry from `id` on. It reads no stored node, and returns a lower
    /// bound for an entry in one.
    pub fn first_id_from(&self, id: StreamId) -> Option<StreamId> {
        self.slots(id, StreamId::MAX).find_map(|(first, slot)| match slot.stored() {
            Some(_) => Some(first.max(id)),
            None => slot.node().offsets(first).map(|(_, own)| own).find(|own| *own >= id),
        })
    }

    /// Returns the last ID that a trim to `len_max` entries would remove, if any. With
    /// `is_approximate`, that is the end of a node, and no node is read.
    pub fn last_trimmed_id(&self, len_max: u64, is_approximate: bool) -> Option<StreamId> {
        let (mut surplus, mut last) = (self.metadata.len.saturating_sub(len_max) as usize, None);
        for (first, slot) in &self.nodes {
            if surplus == 0 || is_approximate && slot.live_count() > surplus {
                break;
            } else if slot.live_count() > surplus {
                return slot.node().offsets(*first).nth(surplus - 1).map(|(_, id)| id);
            }
            surplus -= slot.live_count();
            last = Some((*first, slot));
        }
        last.map(|(first, slot)| slot.last_id(first))
    }

    /// Returns the key of the node that contains `id`, or would contain it.
    fn node_key_for(&self, id: StreamId) -> Option<StreamId> {
        self.nodes.range(..=id).next_back().map(|(first, _)| *first)
    }

    /// Returns the nodes that may have entries with IDs in `from..=to`.
    #[inline]
    pub(super) fn slots(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = (StreamId, &NodeSlot)> + Clone {
        let slots = self.nodes.range(self.node_key_for(from).unwrap_or(from)..);
        let slots = slots.map(|(first, slot)| (*first, slot));
        slots
            .take_while(move |(first, _)| *first <= to)
            .filter(move |(_, slot)| slot.may_overlap(from, to))
    }

    /// Like [`Entries::slots`], in reverse order.
    #[inline]
    pub(super) fn slots_rev(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = (StreamId, &NodeSlot)> + Clone {
        let slots = self.nodes.range(..=to).rev().map(|(first, slot)| (*first, slot));
        let mut is_past_start = false;
        slots
            .take_while(move |(first, _)| !std::mem::replace(&mut is_past_start, *first <= from))
            .filter(move |(_, slot)| slot.may_overlap(from, to))
    }

    /// Returns the entries with IDs in `from..=to`.
    pub fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = Entry<'_>> {
        // A reader that has caught up must not scan the last node.
        let has_entries = from <= self.metadata.last_id;
        self.slots(from, to)
            .take_while(move |_| has_entries)
            .flat_map(move |(first, slot)| self.read_node(first, slot).entries_from(first, from))
            .take_while(move |entry| entry.id <= to)
    }

    /// Returns the entries with IDs in `from..=to`, in reverse order.
    pub fn range_rev(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = Entry<'_>> {
        self.slots_rev(from, to)
            .flat_map(move |(first, slot)| self.read_node(first, slot).entries_until(first, to))
            .take_while(move |entry| entry.id >= from)
    }

    /// Returns the number of entries in the nodes that overlap the range. Stops counting once
    /// `limit` is reached.
    pub fn estimate_count(&self, from: StreamId, to: StreamId, limit: usize) -> usize {
        let mut count = 0;
        for (first, node) in self.nodes.range(..=to).rev() {
            count += node.live_count();
            if *first <= from || count >= limit {
                break;
            }
        }
        count
    }

    pub fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        self.range(StreamId::ZERO, StreamId::MAX)
    }

    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        self.range(id, id).next()
    }

    /// Returns the ID of the last entry that is not deleted.
    pub fn last_entry_id(&self) -> Option<StreamId> {
        self.nodes.iter().rev().find_map(|(first, slot)| slot.last_live_id(*first))
    }

    /// Returns `true` if an entry at or after `id` may have been deleted. In that case, counting
    /// the entries read from there does not track the number of entries added.
    pub fn has_tombstones_from(&self, id: StreamId) -> bool {
        let StreamMetadata { len, first_id, max_deleted_id, .. } = self.metadata;
        len > 0
            && max_deleted_id != StreamId::ZERO
            && first_id <= max_deleted_id
            && id <= max_deleted_id
    }

    /// Returns the number of entries that had been added up to and including `id`. Returns `None`
    /// if that is unknown, because `id` is in the middle of the stream or deletions have left gaps.
    pub fn estimate_entries_read(&self, id: StreamId) -> Option<i64> {
        let StreamMetadata { len, entries_added: added, first_id, last_id, max_deleted_id } =
            self.metadata;
        let (len, added) = (len as i64, added as i64);
        if added == 0 || id == last_id || len == 0 && id < last_id {
            return Some(added);
        }
        let has_no_gaps = max_deleted_id == StreamId::ZERO || max_deleted_id < first_id;
        // For an ID below the highest deleted ID, an unknown number of deleted entries follow it.
        // ID zero is the exception, because it precedes all entries.
        let is_past_deleted = id == StreamId::ZERO || id >= max_deleted_id;
        if id > first_id || !has_no_gaps || !is_past_deleted {
            return None;
        }
        Some(added - len + i64::from(id == first_id))
    }

    // --- modification ---------------------------------------------------------------------------

    /// Returns the ID for an entry added at `now_ms`, or `None` if IDs are exhausted. As in Valkey,
    /// it is always above the last ID.
    pub fn next_id(&self, now_ms: u64) -> Option<StreamId> {
        let last = self.metadata.last_id;
        if now_ms > last.ms { Some(StreamId::new(now_ms, 0)) } else { last.next() }
    }

    /// Appends an entry. `id` must be greater than the last ID of the stream.
    pub fn push(&mut self, id: StreamId, fields: &[Field<'_>], limits: StreamNodeLimits) {
        debug_assert!(id > self.metadata.last_id, "entry IDs must increase");
        let bytes: usize = fields.iter().map(|(name, value)| name.len() + value.len()).sum();
        let bytes_max = match limits.bytes {
            0 => listpack::BYTES_MAX,
            bytes => bytes.min(listpack::BYTES_MAX),
        };
        let last = self.nodes.last_entry().filter(|last| {
            let node = last.get().node();
            node.listpack_bytes() + bytes < bytes_max
                && (limits.entries == 0 || node.total_count() < limits.entries)
        });
        match last {
            Some(mut last) => {
                let first = *last.key();
                if let Some(snapshot) = self.undo_log.snapshot_mut() {
                    snapshot.save(first, last.get());
                }
                last.get_mut().node_mut().push(first, id, fields);
            }
            None => {
                if let Some(snapshot) = self.undo_log.snapshot_mut() {
                    snapshot.exclude(id);
                }
                let mut node = Node::new(fields);
                node.push(id, id, fields);
                self.nodes.insert(id, NodeSlot::Resident(node));
                self.record_new_node();
            }
        }
        self.metadata.len += 1;
        self.metadata.entries_added = self.metadata.entries_added.wrapping_add(1);
        self.metadata.last_id = id;
        if self.metadata.len == 1 {
            self.metadata.first_id = id;
        }
        self.undo_log.record(|| UndoRecord::EntryAdded);
    }

    /// Appends a node from an untrusted listpack. Returns `false` if it is corrupt or out of order.
    /// Updates the length and the last ID from its entries; [`Entries::set_metadata`] can override
    /// them later.
    pub fn push_node(&mut self, first: StreamId, bytes: &[u8]) -> bool {
        let node = Node::from_listpack(first, bytes);
        node.is_some_and(|node| self.push_slot(first, NodeSlot::Resident(node)))
    }

    pub(super) fn push_slot(&mut self, first: StreamId, node: NodeSlot) -> bool {
        if !self.nodes.is_empty() && first <= self.metadata.last_id {
            return false;
        }
        self.metadata.last_id = node.last_id(first);
        self.metadata.len += node.live_count() as u64;
        if self.metadata.first_id == StreamId::ZERO {
            self.metadata.first_id = node.first_live_id(first).unwrap_or(StreamId::ZERO);
        }
        self.nodes.insert(first, node);
        self.record_new_node();
        true
    }

    /// Deletes an entry. Returns `false` if it does not exist.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let Some((first, slot)) = self.slots_rev(id, id).next() else { return false };
        let Some(at) = slot.node().find(first, id) else { return false };
        if slot.live_count() == 1 {
            self.remove_node(first);
        } else {
            self.delete_in_node(first, smallvec![at]);
        }
        self.metadata.len -= 1;
        self.metadata.max_deleted_id = self.metadata.max_deleted_id.max(id);
        if id == self.metadata.first_id {
            self.update_first_id();
        }
        true
    }

    /// Marks entries as deleted. The caller updates the metadata.
    pub(super) fn delete_in_node(&mut self, first: StreamId, offsets: SmallVec<[usize; 1]>) {
        if let Some(slot) = self.nodes.get_mut(&first).filter(|_| !offsets.is_empty()) {
            if let Some(snapshot) = self.undo_log.snapshot_mut() {
                snapshot.save(first, slot);
            }
            let was_compressed = matches!(slot, NodeSlot::Compressed(_));
            slot.node_mut().delete(&offsets);
            if was_compressed {
                self.record_changed_node(first);
            }
            self.record_deletion(first);
            self.undo_log.record(|| UndoRecord::EntriesDeleted(first, offsets));
        }
    }

    /// Removes a node. The caller updates the metadata.
    pub(super) fn remove_node(&mut self, first: StreamId) {
        let Some(node) = self.nodes.remove(&first) else { return };
        self.record_deletion(first);
        let is_recording = self.undo_log.is_recording();
        if let Some(snapshot) = self.undo_log.snapshot_mut() {
            if !is_recording {
                return snapshot.save_removed(first, node);
            }
            snapshot.save(first, &node);
        }
        self.undo_log.record(|| UndoRecord::NodeRemoved(first, node));
    }

    fn update_first_id(&mut self) {
        let first = self.nodes.iter().find_map(|(first, slot)| slot.first_live_id(*first));
        self.metadata.first_id = first.unwrap_or(StreamId::ZERO);
    }

    /// Updates the metadata after trimming has left `len` entries.
    pub(super) fn finish_trim(&mut self, len: u64) {
        self.metadata.len = len;
        self.update_first_id();
    }

    // --- rollback -------------------------------------------------------------------------------

    pub(super) fn start_recording(&mut self) {
        if !self.undo_log.is_recording() {
            self.undo_log.start_recording();
            self.undo_log.record(|| UndoRecord::Metadata(self.metadata));
        }
    }

    pub(super) fn is_recording(&self) -> bool {
        self.undo_log.is_recording()
    }

    pub(super) fn commit(&mut self) {
        self.undo_log.commit();
    }

    pub(super) fn rollback(&mut self) {
        for record in self.undo_log.take_records() {
            match record {
                UndoRecord::Metadata(metadata) => self.metadata = metadata,
                UndoRecord::EntryAdded => {
                    let mut last = self.nodes.last_entry().expect("the added entry exists");
                    let first = *last.key();
                    last.get_mut().node_mut().pop();
                    if last.get().node().total_count() == 0 {
                        last.remove();
                    }
                    self.record_deletion(first);
                }
                UndoRecord::EntriesDeleted(first, offsets) => {
                    let slot = self.nodes.get_mut(&first).expect("the node exists");
                    slot.node_mut().restore(&offsets);
                }
                UndoRecord::NodeRemoved(first, node) => {
                    self.nodes.insert(first, node);
                }
            }
        }
    }
}
