//! Incremental snapshot of a large stream: its nodes, then its metadata, its groups and its
//! producers.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Stream;
use super::compress::SentPrefixes;
use super::entries::{StreamMetadata, UndoRecord};
use super::group::{Consumer, UNOWNED};
use super::id::StreamId;
use super::node::{Entry, Node};
use super::producers::{ProducerIids, Producers};
use super::slot::NodeSlot;
use super::snapshot_groups::GroupsSnapshot;
use crate::node_tiering::TieredNodes;
use crate::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink, is_large_collection};
use crate::undo_log::ChangeObserver;

/// The parts of a stream that follow its nodes, in the order in which they are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamPart<'a> {
    /// The metadata of the stream, and the number of groups that follow.
    Metadata(StreamMetadata, usize),
    /// A group, and the number of pending entries that follow.
    Group {
        name: &'a [u8],
        last_id: StreamId,
        entries_read: Option<i64>,
        pending: usize,
    },
    /// A pending entry: its ID, delivery time, delivery count and consumer name.
    Pending(StreamId, u64, u64, &'a [u8]),
    /// The number of consumers that follow, and whether the first one is a placeholder.
    Consumers(usize, bool),
    /// A consumer, and the number of its pending IDs that follow. Entries released with `XNACK`
    /// belong to a consumer with an empty name, and are the last `released` of those IDs.
    Consumer {
        name: &'a [u8],
        seen_ms: u64,
        active_ms: Option<u64>,
        pending: usize,
        released: usize,
        /// The consumer exists only to hold the released entries.
        is_placeholder: bool,
    },
    /// A pending ID of the consumer, and whether it has been released.
    ConsumerPending(StreamId, bool),
    /// Ends a group with the number of its released IDs. They follow again, in queue order.
    ReleasedQueue(usize),
    Released(StreamId),
    /// The state of the producers other than their IIDs. All producers follow.
    Producers(&'a Producers),
    Producer(&'a [u8], &'a ProducerIids),
    /// Follows the last producer.
    ProducersEnd(&'a Producers),
}

/// Calls `visit` with each entry of a [`SnapshotPart::StreamNode`].
pub fn for_each_in_node(first: StreamId, listpack: &[u8], visit: impl FnMut(Entry<'_>)) {
    let node = Node::from_listpack(first, listpack).expect("this server encoded the node");
    node.entries(first).for_each(visit);
}

impl Stream {
    /// Must be called before the producers change. A snapshot that shares them then keeps its own.
    pub(super) fn retain_producers(&self) {
        if let Some(NodesSnapshot { sink, producers: Some(snapshot), .. }) =
            self.entries.undo_log.snapshot()
            && self.producers.as_ref().is_some_and(|live| Arc::ptr_eq(live, &snapshot.producers))
        {
            sink.record_retained(snapshot.producers.heap_bytes(usize::MAX) as i64);
        }
    }

    /// Visits everything that follows the entries, in the same order as an incremental snapshot.
    pub fn for_each_part(&self, mut visit: impl FnMut(StreamPart<'_>)) {
        visit(StreamPart::Metadata(self.entries.metadata(), self.groups.len()));
        for (name, group) in self.groups.iter() {
            let (last_id, entries_read, pending) =
                (group.last_id, group.entries_read, group.pending().len());
            visit(StreamPart::Group { name, last_id, entries_read, pending });
            for (id, delivery) in group.pending() {
                let owner = &group.consumer(delivery.consumer).name;
                visit(StreamPart::Pending(
                    *id,
                    delivery.delivered_at_ms,
                    delivery.delivery_count,
                    owner,
                ));
            }
            // Entries released by XNACK belong to a consumer with an empty name, so that Valkey can
            // read them. If the group has no such consumer, a placeholder is written.
            let released = group.consumer(UNOWNED);
            let has_placeholder =
                !released.pending().is_empty() && group.find_consumer(b"").is_none();
            let placeholder = has_placeholder.then_some(released);
            let count = group.consumers().len() + usize::from(has_placeholder);
            visit(StreamPart::Consumers(count, has_placeholder));
            for consumer in placeholder.into_iter().chain(group.consumers()) {
                let is_placeholder = std::ptr::eq(consumer, released);
                let own = (!is_placeholder).then(|| consumer.pending()).into_iter().flatten();
                let held = consumer.name.is_empty().then(|| released.pending());
                let released = held.map_or(0, |ids| ids.len());
                let pending = released + if is_placeholder { 0 } else { consumer.pending().len() };
                let &Consumer { ref name, seen_ms, active_ms, .. } = consumer;
                visit(StreamPart::Consumer {
                    name,
                    seen_ms,
                    active_ms,
                    pending,
                    released,
                    is_placeholder,
                });
                own.for_each(|id| visit(StreamPart::ConsumerPending(*id, false)));
                let held = held.into_iter().flatten();
                held.for_each(|id| visit(StreamPart::ConsumerPending(*id, true)));
            }
            let position = |id: &StreamId| (group.pending()[id].delivered_at_ms, *id);
            let mut queue: Vec<_> = released.pending().iter().map(position).collect();
            queue.sort_unstable();
            visit(StreamPart::ReleasedQueue(queue.len()));
            queue.into_iter().for_each(|(_, id)| visit(StreamPart::Released(id)));
        }
        if let Some(producers) = self.producers() {
            visit(StreamPart::Producers(producers));
            let all = producers.iter_after(None);
            all.for_each(|(name, iids)| visit(StreamPart::Producer(name, iids)));
            visit(StreamPart::ProducersEnd(producers));
        }
    }
}

/// The progress of a snapshot through the producers.
struct ProducersSnapshot {
    producers: Arc<Producers>,
    /// The last producer that was copied. The outer option is `None` until the header has been
    /// written.
    cursor: Option<Option<Arc<[u8]>>>,
}

impl ProducersSnapshot {
    /// Writes one part. Returns `true` if all producers are complete.
    fn step(&mut self, sink: &dyn SnapshotSink) -> bool {
        let Some(cursor) = &mut self.cursor else {
            sink.write_part(SnapshotPart::Stream(StreamPart::Producers(&self.producers)));
            self.cursor = Some(None);
            return false;
        };
        let Some((name, iids)) = self.producers.iter_after(cursor.as_deref()).next() else {
            sink.write_part(SnapshotPart::Stream(StreamPart::ProducersEnd(&self.producers)));
            return true;
        };
        sink.write_part(SnapshotPart::Stream(StreamPart::Producer(name, iids)));
        *cursor = Some(Arc::clone(name));
        false
    }
}

/// The progress of a snapshot through the nodes, which are copied in key order.
pub(super) struct NodesSnapshot {
    sink: Arc<dyn SnapshotSink>,
    next: StreamId,
    /// Nodes with a higher key were added after the snapshot point.
    last: StreamId,
    /// The original versions of nodes that were modified or removed. `None` marks a node that was
    /// added after the snapshot point.
    saved: BTreeMap<StreamId, Option<NodeSlot>>,
    producers: Option<ProducersSnapshot>,
    /// Set if the sink takes compressed nodes.
    prefixes: Option<SentPrefixes>,
}

/// Ignores undo records, because a snapshot needs whole nodes. [`NodesSnapshot::save`] saves them
/// before they change.
impl ChangeObserver<UndoRecord> for NodesSnapshot {
    fn on_change(&mut self, _: &UndoRecord) {}
}

impl NodesSnapshot {
    fn is_uncopied(&self, first: StreamId) -> bool {
        self.next <= first && first <= self.last && !self.saved.contains_key(&first)
    }

    /// Saves a copy of a node if it is still needed. Must be called before the node is modified.
    pub(super) fn save(&mut self, first: StreamId, node: &NodeSlot) {
        if self.is_uncopied(first) {
            self.save_removed(first, node.clone());
        }
    }

    /// Keeps a removed node if it is still needed.
    pub(super) fn save_removed(&mut self, first: StreamId, node: NodeSlot) {
        if self.is_uncopied(first) {
            // Demotion cannot reach a saved node, and the clone of a stored one is cold.
            let node = if node.stored().is_some() { node.clone() } else { node };
            self.sink.record_retained(node.heap_bytes() as i64);
            self.saved.insert(first, Some(node));
        }
    }

    /// Excludes a new node. After `XSETID`, its key can be lower than those of the original nodes.
    pub(super) fn exclude(&mut self, first: StreamId) {
        if self.is_uncopied(first) {
            self.saved.insert(first, None);
        }
    }

    /// Copies the next `count` nodes. Returns `true` if all nodes have been copied.
    pub(super) fn step(&mut self, nodes: &BTreeMap<StreamId, NodeSlot>, count: usize) -> bool {
        for _ in 0..count {
            if self.next > self.last {
                return true;
            }
            let live = nodes.range(self.next..=self.last).next().map(|(first, _)| *first);
            let saved = self.saved.keys().next().copied();
            let Some(first) = live.into_iter().chain(saved).min() else { return true };
            let mut write = |slot: &NodeSlot| match (slot, &mut self.prefixes) {
                (NodeSlot::Compressed(node), Some(sent)) if node.has_only_live_text() => {
                    self.sink.write_part(node.as_part(first, sent));
                }
                _ => slot.visit_part(first, &mut |part| self.sink.write_part(part)),
            };
            match self.saved.remove(&first) {
                Some(None) => {}
                Some(Some(slot)) => {
                    write(&slot);
                    self.sink.measure_retained(|| drop(slot));
                }
                None => write(&nodes[&first]),
            }
            let Some(next) = first.next() else { return true };
            self.next = next;
        }
        false
    }
}

impl IncrementalSnapshot for Stream {
    fn is_large(&self) -> bool {
        let nodes = self.entries.nodes.values().map(NodeSlot::listpack_bytes);
        let producers = self.producers().map_or(0, Producers::len);
        is_large_collection(
            self.entries.node_count().max(self.groups.item_count()).max(producers),
            nodes,
        ) || self.entries.has_stored_nodes()
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        let last = self.entries.nodes.keys().next_back().copied().unwrap_or(StreamId::ZERO);
        let groups = GroupsSnapshot::new(sink.clone(), self.entries.metadata(), self.groups.len());
        self.groups.undo_log.start_snapshot(groups);
        let (next, saved) = (StreamId::ZERO, BTreeMap::new());
        let producers = self
            .producers
            .clone()
            .map(|shared| ProducersSnapshot { producers: shared, cursor: None });
        let prefixes = sink.encodings().compressed_nodes.then(SentPrefixes::default);
        let snapshot = NodesSnapshot { sink, next, last, saved, producers, prefixes };
        self.entries.undo_log.start_snapshot(snapshot);
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.entries.undo_log.snapshot().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let (nodes, undo_log) = (&self.entries.nodes, &mut self.entries.undo_log);
        let Some(snapshot) = undo_log.snapshot_mut() else { return true };
        // Scale the budget down, because a node holds many entries.
        if !snapshot.step(nodes, count.div_ceil(64))
            || !self.groups.snapshot_step(&*snapshot.sink, count)
        {
            return false;
        }
        // A producer typically has 100 IIDs.
        let is_done = (0..count.div_ceil(64)).any(|_| match &mut snapshot.producers {
            Some(producers) => producers.step(&*snapshot.sink),
            None => true,
        });
        if is_done {
            snapshot.producers = None;
        }
        is_done
    }

    fn end_snapshot(&mut self) {
        self.entries.undo_log.end_snapshot();
        self.groups.end_snapshot();
    }
}
