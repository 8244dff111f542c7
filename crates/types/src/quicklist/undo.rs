//! Rollback and incremental snapshots of a quicklist.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use super::{LISTPACK_OVERHEAD, Node, NodeLimit, NodeRef, Quicklist};
use crate::deque_snapshot::{DequeSnapshot, SnapshotNode};
use crate::listpack::{self, Listpack};
use crate::node_tiering::NodeCodec;
use crate::snapshot::{SnapshotPart, SnapshotSink};
use crate::undo_log::ChangeObserver;

/// The information needed to revert one change. Node boundaries are restored too, because they
/// determine when the list converts to a listpack.
pub(super) enum UndoRecord {
    /// `len` entries were pushed, starting at index `at`.
    Pushed { at: usize, len: usize },
    /// Within a node, `len` entries starting at `offset` replaced those in `old`.
    EntriesReplaced { node: usize, offset: usize, len: usize, old: Listpack },
    /// The nodes in `at` replaced those in `old`.
    NodesReplaced { at: Range<usize>, old: SmallVec<[Node; 1]> },
    /// The entries were repacked. Holds the previous nodes and limit.
    Repacked(VecDeque<Node>, NodeLimit),
}

/// The sink and the progress of an incremental snapshot.
pub(super) struct ListSnapshot {
    sink: Arc<dyn SnapshotSink>,
    nodes_snapshot: DequeSnapshot<Node>,
}

/// Ignores undo records, because a snapshot needs whole nodes. [`Quicklist::save_for_snapshot`]
/// saves them before they change.
impl ChangeObserver<UndoRecord> for ListSnapshot {
    fn on_change(&mut self, _: &UndoRecord) {}
}

impl Quicklist {
    pub(crate) fn start_recording(&mut self) {
        self.undo_log.start_recording();
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.undo_log.is_recording()
    }

    pub(crate) fn is_logically_listpack(&self) -> bool {
        self.is_logically_listpack
    }

    /// Ends recording. Returns the listpack that the list must convert to, if a conversion was
    /// deferred.
    pub(crate) fn commit(&mut self) -> Option<Listpack> {
        self.undo_log.commit();
        self.deferred_listpack()
    }

    /// Returns the listpack of a deferred conversion, once the undo log is no longer active.
    fn deferred_listpack(&self) -> Option<Listpack> {
        (self.is_logically_listpack && !self.undo_log.is_active()).then(|| self.to_listpack())
    }

    /// Copies all entries of a short list into one listpack.
    pub(super) fn to_listpack(&self) -> Listpack {
        let mut entries = listpack::Builder::new();
        for node in &self.nodes {
            node.read(|node| match node {
                NodeRef::Packed(node) => node.iter().for_each(|entry| entries.push_value(entry)),
                NodeRef::Plain(entry) => entries.push(entry),
            });
        }
        entries.finish()
    }

    /// Must be called before adding entries to a list that is logically a listpack. If that
    /// listpack would exceed the limit, repacks the list into the quicklist that it would convert
    /// to.
    #[cold]
    pub(crate) fn grow_logical_listpack(&mut self, bytes: usize, count: usize, limit: NodeLimit) {
        let entries = self.nodes.iter().map(|node| {
            node.read(|node| match node {
                NodeRef::Packed(entries) => entries.bytes() - LISTPACK_OVERHEAD,
                NodeRef::Plain(entry) => listpack::encoded_size(entry),
            })
        });
        let bytes = LISTPACK_OVERHEAD + entries.sum::<usize>() + bytes;
        if limit.is_exceeded(bytes, self.count + count) {
            self.is_logically_listpack = false;
            let old = self.nodes.len();
            self.save_for_snapshot(0..old);
            let entries = self.to_listpack();
            let nodes = mem::take(&mut self.nodes);
            let limit = mem::replace(&mut self.limit, limit.clamp_for_quicklist());
            self.undo_log.record(|| UndoRecord::Repacked(nodes, limit));
            (self.count, self.pending) = (0, None);
            self.append_listpack(entries);
            self.record_replacement(0, old, self.nodes.len());
        }
    }

    /// Reverts all changes since [`Quicklist::start_recording`].
    pub(crate) fn rollback(&mut self) {
        self.is_logically_listpack = false;
        for record in self.undo_log.take_records() {
            match record {
                UndoRecord::Pushed { at, len } => self.remove_range(at, len),
                UndoRecord::EntriesReplaced { node, offset, len, old } => {
                    self.begin_edit(node);
                    if let Node::Packed { count, entries } = &mut self.nodes[node] {
                        let mut after_range = entries.split_off(offset);
                        after_range.remove_range(0, len);
                        entries.concat(&old);
                        entries.concat(&after_range);
                        *count = *count + old.len() as u32 - len as u32;
                        self.count = self.count + old.len() - len;
                    }
                    self.finish_edit(node);
                }
                UndoRecord::NodesReplaced { at, old } => {
                    let (index, old_len) = (at.start, self.nodes.len());
                    let restored = index..index + old.len();
                    self.save_for_snapshot(at.clone());
                    self.record_replacement(index, at.len(), old.len());
                    self.count -= self.nodes.drain(at).map(|node| node.len()).sum::<usize>();
                    for node in old.into_iter().rev() {
                        self.count += node.len();
                        self.nodes.insert(index, node);
                    }
                    self.update_compression(restored, old_len);
                }
                UndoRecord::Repacked(nodes, limit) => {
                    self.save_for_snapshot(0..self.nodes.len());
                    self.record_replacement(0, self.nodes.len(), nodes.len());
                    (self.nodes, self.limit, self.pending) = (nodes, limit, None);
                }
            }
        }
    }

    /// Must be called before pushing `len` entries that will start at index `at`.
    #[inline]
    pub(crate) fn record_push(&mut self, at: usize, len: usize) {
        if self.undo_log.is_active() {
            let end = if at == 0 { 1 } else { self.nodes.len() };
            self.save_for_snapshot(end.saturating_sub(1)..end.min(self.nodes.len()));
            self.undo_log.record(|| UndoRecord::Pushed { at, len });
        }
    }

    pub(crate) fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        self.undo_log.start_snapshot(ListSnapshot {
            sink,
            nodes_snapshot: DequeSnapshot::new(self.nodes.len()),
        });
    }

    pub(crate) fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.undo_log.snapshot().map(|snapshot| &snapshot.sink)
    }

    /// Copies up to `count` more nodes. Returns `true` if the snapshot is complete.
    pub(crate) fn snapshot_step(&mut self, count: usize) -> bool {
        let Some(ListSnapshot { sink, nodes_snapshot }) = self.undo_log.snapshot_mut() else {
            return true;
        };
        let keeps_compression = sink.encodings().compressed_nodes;
        let write = |node: &Node| match node.as_compressed().filter(|_| keeps_compression) {
            Some(node) => sink.write_part(SnapshotPart::CompressedNode(node)),
            None => node.visit_part(0, &mut |part| sink.write_part(part)),
        };
        (0..count).any(|_| {
            match nodes_snapshot.next(&self.nodes) {
                Some(SnapshotNode::Live(node)) => write(node),
                Some(SnapshotNode::Saved(node)) => {
                    write(&node);
                    sink.measure_retained(|| drop(node));
                }
                None => return true,
            }
            false
        })
    }

    /// Ends the snapshot. Returns the listpack that the list must convert to, if a conversion was
    /// deferred.
    pub(crate) fn end_snapshot(&mut self) -> Option<Listpack> {
        self.undo_log.end_snapshot();
        self.deferred_listpack()
    }

    /// Saves the nodes in `range` if a snapshot still needs them. Must be called before they are
    /// modified in place.
    #[inline]
    pub(super) fn save_for_snapshot(&mut self, range: Range<usize>) {
        if let Some(snapshot) = self.undo_log.snapshot_mut() {
            snapshot.nodes_snapshot.save(&self.nodes, range, |node| keep(&snapshot.sink, node));
        }
    }

    /// Informs the snapshot that `old` saved nodes starting at `at` are replaced by `new` nodes.
    #[inline]
    pub(super) fn record_replacement(&mut self, at: usize, old: usize, new: usize) {
        if let Some(snapshot) = self.undo_log.snapshot_mut() {
            snapshot.nodes_snapshot.record_replacement(at, old, new);
        }
    }

    /// Passes nodes that were removed at index `at` to the snapshot and the undo log.
    pub(super) fn record_removal(&mut self, at: usize, removed_nodes: SmallVec<[Node; 1]>) {
        let is_recording = self.undo_log.is_recording();
        if let Some(snapshot) = self.undo_log.snapshot_mut() {
            let keep = |node| keep(&snapshot.sink, node);
            if !is_recording {
                return snapshot.nodes_snapshot.record_removal(at, removed_nodes.into_iter(), keep);
            }
            snapshot.nodes_snapshot.record_removal(at, removed_nodes.clone().into_iter(), keep);
        }
        self.undo_log.record(|| UndoRecord::NodesReplaced { at: at..at, old: removed_nodes });
    }
}

/// Prepares a node that only a snapshot needs. Demotion cannot reach it, so a stored node is
/// replaced by its clone, which is cold.
fn keep(sink: &Arc<dyn SnapshotSink>, node: Node) -> Node {
    let node = if node.stored().is_some() { node.clone() } else { node };
    sink.record_retained(node.heap_bytes() as i64);
    node
}
