//! Incremental snapshot of the consumer groups of a stream, which can have millions of pending
//! entries.
//!
//! The state of a group is captured when it is first about to change, or when the snapshot reaches
//! it. Its pending entries are not captured up front; only later changes to them are tracked. They
//! are then written in ID order. The IDs of each consumer are collected along the way, because the
//! consumers are written last.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::StreamPart;
use super::entries::StreamMetadata;
use super::group::{self, Consumer, ConsumerId, Group, PendingEntry, UNOWNED};
use super::groups::{self, Groups};
use super::id::StreamId;
use crate::snapshot::{SnapshotPart, SnapshotSink};
use crate::undo_log::ChangeObserver;

/// The progress of a snapshot through the groups, which are copied in name order.
pub(super) struct GroupsSnapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The stream metadata and the number of groups, until they are written.
    header: Option<(StreamMetadata, usize)>,
    /// The last group that was completely copied.
    cursor: Option<Box<[u8]>>,
    /// Groups after the cursor that were modified, added or removed. A removed group is stored
    /// here. A group that still exists holds its own snapshot state, and a group that was added
    /// later has none.
    touched: BTreeMap<Box<[u8]>, Option<Box<Group>>>,
}

/// Ignores undo records, because they only cover adding and removing groups. Callers use
/// [`GroupsSnapshot::before_change`] instead.
impl ChangeObserver<groups::UndoRecord> for GroupsSnapshot {
    fn on_change(&mut self, _: &groups::UndoRecord) {}
}

impl GroupsSnapshot {
    pub(super) fn new(
        sink: Arc<dyn SnapshotSink>,
        metadata: StreamMetadata,
        groups: usize,
    ) -> Self {
        Self { sink, header: Some((metadata, groups)), cursor: None, touched: BTreeMap::new() }
    }

    fn is_uncopied(&self, name: &[u8]) -> bool {
        self.cursor.as_deref().is_none_or(|cursor| cursor < name)
    }

    /// Must be called before a group is modified, or with `None` before it is added.
    pub(super) fn before_change(&mut self, name: &[u8], group: Option<&mut Group>) {
        if self.is_uncopied(name) && !self.touched.contains_key(name) {
            self.touched.insert(name.into(), None);
            if let Some(group) = group {
                group.start_snapshot(&self.sink);
            }
        }
    }

    /// Keeps a removed group if it is still needed. `before_change` must have been called for it.
    pub(super) fn save_removed(&mut self, name: &[u8], group: Group) {
        if group.has_snapshot()
            && let Some(slot) = self.touched.get_mut(name)
        {
            self.sink.record_retained(group.heap_bytes(usize::MAX) as i64);
            *slot = Some(Box::new(group));
        }
    }
}

impl Groups {
    /// Copies up to `budget` more pending entries. Returns `true` if all groups are complete.
    pub(super) fn snapshot_step(&mut self, sink: &dyn SnapshotSink, mut budget: usize) -> bool {
        // Wait for the transaction to end, because a rollback could restore removed groups.
        if self.undo_log.is_recording() {
            return false;
        }
        let Some(snapshot) = self.undo_log.snapshot_mut() else { return true };
        if let Some((metadata, groups)) = snapshot.header.take() {
            sink.write_part(SnapshotPart::Stream(StreamPart::Metadata(metadata, groups)));
        }
        while budget > 0 {
            let after = snapshot.cursor.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let live = self.by_name.range::<[u8], _>((after, Bound::Unbounded)).next();
            let names =
                live.map(|(name, _)| name).into_iter().chain(snapshot.touched.keys().next());
            let Some(name) = names.min().cloned() else { return true };
            snapshot.before_change(&name, self.by_name.get_mut(&name));
            let removed = snapshot.touched.get_mut(&name).and_then(Option::as_deref_mut);
            if let Some(group) = removed.or_else(|| self.by_name.get_mut(&name)) {
                if !group.snapshot_step(&name, sink, &mut budget) {
                    return false;
                }
                group.end_snapshot();
            }
            snapshot.touched.remove(&name);
            snapshot.cursor = Some(name);
            budget = budget.saturating_sub(1);
        }
        false
    }

    pub(super) fn end_snapshot(&mut self) {
        let touched =
            self.undo_log.snapshot_mut().map(|snapshot| std::mem::take(&mut snapshot.touched));
        for name in touched.iter().flat_map(BTreeMap::keys) {
            if let Some(group) = self.by_name.get_mut(name) {
                group.end_snapshot();
            }
        }
        self.undo_log.end_snapshot();
    }
}

/// The part of a group, as of the snapshot point, that has yet to be copied.
pub(super) struct GroupSnapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The last ID, the entries-read counter and the number of pending entries, until they are
    /// written.
    header: Option<(StreamId, Option<i64>, usize)>,
    /// The next pending ID to copy, or `None` when all are copied. `last` is the final one.
    next: Option<StreamId>,
    last: StreamId,
    /// The original state of pending entries that have changed. `None` means that the ID was not
    /// pending.
    changed: BTreeMap<StreamId, Option<PendingEntry>>,
    /// The consumers that have yet to be copied.
    consumers: VecDeque<(ConsumerId, Consumer)>,
    /// The index of each consumer in `consumers`, valid until all pending entries have been copied.
    consumer_index: HashMap<ConsumerId, usize>,
    /// The consumer under which entries released with `XNACK` are written. In a file, this is the
    /// consumer with an empty name.
    unowned_holder: ConsumerId,
    /// The pending IDs of each consumer that have been copied so far.
    pending_by_consumer: HashMap<ConsumerId, DeltaIds>,
    /// The IDs of the consumer that is being written: its own, and the unowned ones that it holds.
    current: [DeltaIds; 2],
    /// The released IDs that have been copied so far, by their position in the queue.
    released: BTreeSet<(u64, StreamId)>,
    is_writing_released: bool,
}

impl ChangeObserver<group::UndoRecord> for GroupSnapshot {
    fn on_change(&mut self, record: &group::UndoRecord) {
        if let group::UndoRecord::Pending { id, previous } = record
            && self.next.is_some_and(|next| next <= *id && *id <= self.last)
        {
            self.sink.measure_retained(|| _ = self.changed.entry(*id).or_insert(*previous));
        }
    }
}

impl GroupSnapshot {
    pub(super) fn new(sink: Arc<dyn SnapshotSink>, group: &Group) -> Self {
        let unowned_holder = group.find_consumer(b"").unwrap_or(UNOWNED);
        let needs_placeholder =
            unowned_holder == UNOWNED && !group.consumer(UNOWNED).pending().is_empty();
        let consumers =
            needs_placeholder.then_some(UNOWNED).into_iter().chain(group.consumer_ids());
        let consumers: VecDeque<_> =
            consumers.map(|id| (id, group.consumer(id).without_pending())).collect();
        Self {
            sink,
            header: Some((group.last_id, group.entries_read, group.pending().len())),
            next: Some(StreamId::ZERO),
            last: group.pending().keys().next_back().copied().unwrap_or(StreamId::ZERO),
            changed: BTreeMap::new(),
            consumer_index: consumers
                .iter()
                .enumerate()
                .map(|(index, (id, _))| (*id, index))
                .collect(),
            consumers,
            unowned_holder,
            pending_by_consumer: HashMap::new(),
            current: Default::default(),
            released: BTreeSet::new(),
            is_writing_released: false,
        }
    }

    /// Continues copying the group, whose current pending entries are `pending`. Returns `true` if
    /// it is complete.
    pub(super) fn step(
        &mut self,
        name: &[u8],
        pending: &BTreeMap<StreamId, PendingEntry>,
        sink: &dyn SnapshotSink,
        budget: &mut usize,
    ) -> bool {
        let write = |part: StreamPart<'_>| sink.write_part(SnapshotPart::Stream(part));
        if let Some((last_id, entries_read, pending)) = self.header.take() {
            write(StreamPart::Group { name, last_id, entries_read, pending });
        }
        if let Some(next) = self.next {
            let mut live = pending.range(next..=self.last).peekable();
            loop {
                let changed = self.changed.first_key_value().map(|(id, _)| *id);
                let Some(id) = live.peek().map(|(id, _)| **id).into_iter().chain(changed).min()
                else {
                    break;
                };
                if *budget == 0 {
                    self.next = Some(id);
                    return false;
                }
                *budget -= 1;
                let current_entry =
                    live.next_if(|(live, _)| **live == id).map(|(_, pending_entry)| *pending_entry);
                let previous = if changed == Some(id) { self.changed.pop_first() } else { None };
                let Some(pending_entry) = previous.map_or(current_entry, |(_, previous)| previous)
                else {
                    continue;
                };
                let index = self.consumer_index.get(&pending_entry.consumer);
                let owner = index.map_or(&[][..], |index| &self.consumers[*index].1.name);
                write(StreamPart::Pending(
                    id,
                    pending_entry.delivered_at_ms,
                    pending_entry.delivery_count,
                    owner,
                ));
                let ids = self.pending_by_consumer.entry(pending_entry.consumer).or_default();
                self.sink.measure_retained(|| ids.push(id));
                if pending_entry.consumer == UNOWNED {
                    let position = (pending_entry.delivered_at_ms, id);
                    self.sink.measure_retained(|| _ = self.released.insert(position));
                }
            }
            self.next = None;
            let has_placeholder = self.consumers.front().is_some_and(|(id, _)| *id == UNOWNED);
            write(StreamPart::Consumers(self.consumers.len(), has_placeholder));
        }
        loop {
            for (ids, is_released) in self.current.iter_mut().zip([false, true]) {
                while let Some(id) = ids.pop() {
                    write(StreamPart::ConsumerPending(id, is_released));
                    *budget = budget.saturating_sub(1);
                    if *budget == 0 {
                        return false;
                    }
                }
            }
            let Some((id, consumer)) = self.consumers.pop_front() else { break };
            let is_placeholder = id == UNOWNED;
            let owners =
                [(!is_placeholder).then_some(id), (id == self.unowned_holder).then_some(UNOWNED)];
            self.current = owners
                .map(|id| id.and_then(|id| self.pending_by_consumer.remove(&id)))
                .map(Option::unwrap_or_default);
            let (pending, released) =
                (self.current[0].len + self.current[1].len, self.current[1].len);
            let Consumer { ref name, seen_ms, active_ms, .. } = consumer;
            write(StreamPart::Consumer {
                name,
                seen_ms,
                active_ms,
                pending,
                released,
                is_placeholder,
            });
        }
        if !std::mem::replace(&mut self.is_writing_released, true) {
            write(StreamPart::ReleasedQueue(self.released.len()));
        }
        while let Some((_, id)) = self.released.pop_first() {
            write(StreamPart::Released(id));
            *budget = budget.saturating_sub(1);
            if *budget == 0 {
                return false;
            }
        }
        true
    }
}

/// A delta-encoded list of ascending IDs. All IDs are pushed first, and then popped in the same
/// order.
#[derive(Default)]
struct DeltaIds {
    /// Chunks of a few kilobytes, because growing one large buffer would be slow.
    chunks: VecDeque<VecDeque<u8>>,
    len: usize,
    /// The bases for delta encoding and decoding.
    last_pushed: StreamId,
    last_popped: StreamId,
}

const CHUNK_BYTES: usize = 4096;

impl DeltaIds {
    fn push(&mut self, id: StreamId) {
        if self.chunks.back().is_none_or(|chunk| chunk.len() >= CHUNK_BYTES) {
            self.chunks.push_back(VecDeque::new());
        }
        let chunk = self.chunks.back_mut().expect("a chunk was just added");
        let ms = id.ms - self.last_pushed.ms;
        let numbers = [ms, if ms == 0 { id.seq - self.last_pushed.seq } else { id.seq }];
        for mut number in numbers {
            while number >= 0x80 {
                chunk.push_back(number as u8 | 0x80);
                number >>= 7;
            }
            chunk.push_back(number as u8);
        }
        self.last_pushed = id;
        self.len += 1;
    }

    fn pop(&mut self) -> Option<StreamId> {
        let chunk = self.chunks.front_mut()?;
        let mut number = || {
            let (mut number, mut shift) = (0, 0);
            while let Some(byte) = chunk.pop_front() {
                number |= u64::from(byte & 0x7F) << shift;
                shift += 7;
                if byte < 0x80 {
                    break;
                }
            }
            number
        };
        let (ms, seq) = (number(), number());
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
        let base_seq = if ms == 0 { self.last_popped.seq } else { 0 };
        self.last_popped = StreamId::new(self.last_popped.ms + ms, base_seq + seq);
        Some(self.last_popped)
    }
}
