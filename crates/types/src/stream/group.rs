//! A consumer group: its read position, its consumers and its pending entries list (PEL).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slab::Slab;
use tsubame_base::sys::defrag::{Defrag, KeyRange};
use tsubame_base::sys::lazy_free;

use super::entries::{Entries, StreamMetadata};
use super::id::StreamId;
use super::snapshot_groups::GroupSnapshot;
use crate::snapshot::SnapshotSink;
use crate::undo_log::UndoLog;

/// Identifies a consumer within its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ConsumerId(u32);

/// The pseudo-consumer that owns entries released with `XNACK`. These entries form a queue: their
/// `delivered_at_ms` holds a position in that queue instead of a time.
pub const UNOWNED: ConsumerId = ConsumerId(u32::MAX);

#[derive(Debug, Clone)]
pub struct Consumer {
    pub name: Box<[u8]>,
    /// Time of the last attempted interaction, in Unix milliseconds.
    pub seen_ms: u64,
    /// Time at which the consumer last received an entry, in Unix milliseconds.
    pub active_ms: Option<u64>,
    /// IDs that were delivered to this consumer and not yet acknowledged.
    pending: BTreeSet<StreamId>,
}

impl Consumer {
    pub fn pending(&self) -> &BTreeSet<StreamId> {
        &self.pending
    }

    /// Returns a copy of the consumer without its pending entries.
    pub(super) fn without_pending(&self) -> Self {
        Self { name: self.name.clone(), pending: BTreeSet::new(), ..*self }
    }
}

/// An entry that was delivered but not yet acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingEntry {
    /// Time of the last delivery, in Unix milliseconds.
    pub delivered_at_ms: u64,
    pub delivery_count: u64,
    pub consumer: ConsumerId,
}

impl PendingEntry {
    /// Returns the time since the last delivery. It is negative if the clock was set back.
    pub fn idle_ms(&self, now_ms: u64) -> i64 {
        now_ms.wrapping_sub(self.delivered_at_ms) as i64
    }
}

/// The information needed to revert one change.
pub(super) enum UndoRecord {
    /// The read position of the group when recording started.
    Position {
        last_id: StreamId,
        entries_read: Option<i64>,
    },
    /// The previous state of a pending entry, or `None` if it was not pending.
    Pending {
        id: StreamId,
        previous: Option<PendingEntry>,
    },
    ConsumerTimes {
        consumer: ConsumerId,
        seen_ms: u64,
        active_ms: Option<u64>,
    },
    ConsumerCreated(ConsumerId),
    ConsumerDeleted(ConsumerId, Consumer),
}

#[derive(Debug, Clone)]
pub struct Group {
    /// ID of the last delivered entry.
    pub last_id: StreamId,
    /// Number of entries that were added to the stream up to `last_id`, if known.
    pub entries_read: Option<i64>,
    pending: BTreeMap<StreamId, PendingEntry>,
    /// An index of `pending` by delivery time, built on first use.
    by_time: Option<BTreeSet<(u64, StreamId)>>,
    consumers: Slab<Consumer>,
    unowned: Consumer,
    /// The queue position for the next entry released with `XNACK`.
    next_nack_seq: u64,
    /// Consumer IDs, sorted by name.
    sorted_consumers: Vec<ConsumerId>,
    undo_log: UndoLog<UndoRecord, GroupSnapshot>,
}

impl Group {
    pub fn new(last_id: StreamId, entries_read: Option<i64>) -> Self {
        let unowned = Consumer {
            name: Box::default(),
            seen_ms: 0,
            active_ms: None,
            pending: BTreeSet::new(),
        };
        Self {
            last_id,
            entries_read,
            pending: BTreeMap::new(),
            by_time: None,
            consumers: Slab::new(),
            unowned,
            next_nack_seq: 0,
            sorted_consumers: Vec::new(),
            undo_log: UndoLog::default(),
        }
    }

    /// Returns the pending entries in ID order.
    pub fn pending(&self) -> &BTreeMap<StreamId, PendingEntry> {
        &self.pending
    }

    /// Returns the pending entries ordered by delivery time. Entries released with `XNACK` come
    /// first, in the order of their release.
    pub fn by_time(&mut self) -> &BTreeSet<(u64, StreamId)> {
        let pending = &self.pending;
        self.by_time.get_or_insert_with(|| {
            pending.iter().map(|(id, pending_entry)| (pending_entry.delivered_at_ms, *id)).collect()
        })
    }

    /// Removes pending entries that were deleted from the stream from [`Group::by_time`]. Does
    /// nothing while the undo log is active, because the deletion could be rolled back.
    pub fn prune_time_index(&mut self, deleted: &[(u64, StreamId)]) {
        if let Some(by_time) = self.by_time.as_mut().filter(|_| !self.undo_log.is_active()) {
            deleted.iter().for_each(|key| _ = by_time.remove(key));
        }
    }

    /// Returns the number of entries that the group has yet to read, or `None` if it is unknown.
    pub fn lag(&self, entries: &Entries) -> Option<i64> {
        let StreamMetadata { len, entries_added: added, max_deleted_id, .. } = entries.metadata();
        let added = added as i64;
        if added == 0 {
            return Some(0);
        }
        // Like Valkey, distrust the counter if an entry at or after the last one read was deleted,
        // even if it precedes all remaining entries.
        let is_counter_valid =
            len == 0 || max_deleted_id == StreamId::ZERO || self.last_id > max_deleted_id;
        let entries_read = self.entries_read.filter(|_| is_counter_valid);
        entries_read
            .or_else(|| entries.estimate_entries_read(self.last_id))
            .map(|entries_read| added.wrapping_sub(entries_read))
    }

    /// Advances the read position to `id`, unless that entry was delivered before.
    pub fn advance(&mut self, entries: &Entries, id: StreamId) {
        if id <= self.last_id {
            return;
        }
        // The counter stays valid if the group has started reading and no later entry was deleted.
        let has_started = self.last_id >= entries.metadata().first_id;
        self.entries_read = match self.entries_read {
            Some(entries_read) if has_started && !entries.has_tombstones_from(self.last_id) => {
                Some(entries_read.wrapping_add(1))
            }
            _ => entries.estimate_entries_read(id),
        };
        self.last_id = id;
    }

    // --- consumers ------------------------------------------------------------------------------

    pub fn consumer(&self, id: ConsumerId) -> &Consumer {
        if id == UNOWNED { &self.unowned } else { &self.consumers[id.0 as usize] }
    }

    fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        if id == UNOWNED { &mut self.unowned } else { &mut self.consumers[id.0 as usize] }
    }

    /// Returns the consumers, sorted by name.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.sorted_consumers.iter().map(|id| self.consumer(*id))
    }

    pub(super) fn consumer_ids(&self) -> impl Iterator<Item = ConsumerId> {
        self.sorted_consumers.iter().copied()
    }

    fn search_consumer(&self, name: &[u8]) -> Result<usize, usize> {
        self.sorted_consumers.binary_search_by(|id| (*self.consumer(*id).name).cmp(name))
    }

    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerId> {
        self.search_consumer(name).ok().map(|index| self.sorted_consumers[index])
    }

    /// Creates a consumer. Returns `None` if the name already exists.
    pub fn create_consumer(&mut self, name: &[u8], now_ms: u64) -> Option<ConsumerId> {
        let index = self.search_consumer(name).err()?;
        let consumer = Consumer {
            name: name.into(),
            seen_ms: now_ms,
            active_ms: None,
            pending: BTreeSet::new(),
        };
        let id = ConsumerId(self.consumers.insert(consumer) as u32);
        self.sorted_consumers.insert(index, id);
        self.undo_log.record(|| UndoRecord::ConsumerCreated(id));
        Some(id)
    }

    /// Sets the active time of a consumer that is being loaded or restored.
    pub fn set_active(&mut self, id: ConsumerId, active_ms: Option<u64>) {
        self.consumers[id.0 as usize].active_ms = active_ms;
    }

    /// Deletes a consumer and its pending entries. Returns the number of pending entries it had.
    pub fn delete_consumer(&mut self, id: ConsumerId) -> usize {
        let pending: Vec<StreamId> = self.consumer(id).pending.iter().copied().collect();
        for entry in &pending {
            self.remove_pending(*entry);
        }
        let consumer = self.unlink_consumer(id);
        self.undo_log.record(|| UndoRecord::ConsumerDeleted(id, consumer));
        pending.len()
    }

    fn unlink_consumer(&mut self, id: ConsumerId) -> Consumer {
        let index = self.search_consumer(&self.consumer(id).name).expect("the consumer exists");
        self.sorted_consumers.remove(index);
        self.consumers.remove(id.0 as usize)
    }

    /// Updates the seen time of a consumer, and also its active time if `is_active` is set.
    pub fn record_seen(&mut self, id: ConsumerId, now_ms: u64, is_active: bool) {
        let consumer = &mut self.consumers[id.0 as usize];
        let (seen_ms, active_ms) = (consumer.seen_ms, consumer.active_ms);
        consumer.seen_ms = now_ms;
        if is_active {
            consumer.active_ms = Some(now_ms);
        }
        self.undo_log.record(|| UndoRecord::ConsumerTimes { consumer: id, seen_ms, active_ms });
    }

    // --- pending entries ------------------------------------------------------------------------

    /// Inserts or replaces the pending entry for `id`.
    pub fn set_pending(&mut self, id: StreamId, pending_entry: PendingEntry) {
        let previous = self.pending.insert(id, pending_entry);
        if previous.map(|previous| previous.consumer) != Some(pending_entry.consumer) {
            if let Some(previous) = previous {
                self.consumer_mut(previous.consumer).pending.remove(&id);
            }
            if pending_entry.consumer == UNOWNED && self.unowned.pending.is_empty() {
                self.next_nack_seq = 0;
            }
            self.consumer_mut(pending_entry.consumer).pending.insert(id);
        }
        if pending_entry.consumer == UNOWNED {
            // Released entries are loaded in the order of their IDs, not of their positions.
            self.next_nack_seq =
                self.next_nack_seq.max(pending_entry.delivered_at_ms.saturating_add(1));
        }
        if let Some(by_time) = &mut self.by_time {
            previous.map(|previous| by_time.remove(&(previous.delivered_at_ms, id)));
            by_time.insert((pending_entry.delivered_at_ms, id));
        }
        self.undo_log.record(|| UndoRecord::Pending { id, previous });
    }

    /// Returns the state for an entry that is released with `XNACK`, positioned at the end of the
    /// unowned queue.
    pub fn nacked_entry(&self, delivery_count: u64) -> PendingEntry {
        let seq = if self.unowned.pending.is_empty() { 0 } else { self.next_nack_seq };
        PendingEntry { delivered_at_ms: seq, delivery_count, consumer: UNOWNED }
    }

    /// Removes `id` from the pending entries and returns its previous state.
    pub fn remove_pending(&mut self, id: StreamId) -> Option<PendingEntry> {
        let previous = self.pending.remove(&id)?;
        self.consumer_mut(previous.consumer).pending.remove(&id);
        if let Some(by_time) = &mut self.by_time {
            by_time.remove(&(previous.delivered_at_ms, id));
        }
        self.undo_log.record(|| UndoRecord::Pending { id, previous: Some(previous) });
        Some(previous)
    }

    pub(super) fn heap_bytes(&self, samples: usize) -> usize {
        // A sample could miss the consumer that has most entries. It therefore covers only the
        // first entry of each consumer, and the others are counted together.
        let (len, owned) = (self.consumers.len(), self.pending.len() - self.unowned.pending.len());
        let (counted_max, rest) =
            if len > samples { (1, owned.saturating_sub(len)) } else { (usize::MAX, 0) };
        let consumers = self.consumers().map(|consumer| {
            let pending = super::btree_bytes::<StreamId>(consumer.pending.len().min(counted_max));
            consumer.name.len() + size_of::<Consumer>() + size_of::<ConsumerId>() + pending
        });
        let by_time = self.by_time.as_ref().map_or(0, BTreeSet::len);
        super::btree_bytes::<(StreamId, PendingEntry)>(self.pending.len())
            + super::btree_bytes::<(u64, StreamId)>(by_time)
            + super::btree_bytes::<StreamId>(self.unowned.pending.len())
            + super::btree_bytes::<StreamId>(rest)
            + super::extrapolate(consumers, len, samples)
    }

    // --- incremental snapshot -------------------------------------------------------------------

    pub(super) fn start_snapshot(&mut self, sink: &Arc<dyn SnapshotSink>) {
        self.undo_log
            .start_snapshot(sink.measure_retained(|| GroupSnapshot::new(sink.clone(), self)));
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.undo_log.snapshot().is_some()
    }

    /// Copies up to `budget` more pending entries to the snapshot. Returns `true` if the group is
    /// complete.
    pub(super) fn snapshot_step(
        &mut self,
        name: &[u8],
        sink: &dyn SnapshotSink,
        budget: &mut usize,
    ) -> bool {
        let (pending, undo_log) = (&self.pending, &mut self.undo_log);
        undo_log.snapshot_mut().is_none_or(|snapshot| snapshot.step(name, pending, sink, budget))
    }

    pub(super) fn end_snapshot(&mut self) {
        self.undo_log.end_snapshot();
    }

    // --- rollback -------------------------------------------------------------------------------

    /// Returns `false` if the group is already recording.
    pub(super) fn start_recording(&mut self) -> bool {
        let is_new = !self.undo_log.is_recording();
        if is_new {
            self.undo_log.start_recording();
            self.undo_log.record(|| UndoRecord::Position {
                last_id: self.last_id,
                entries_read: self.entries_read,
            });
        }
        is_new
    }

    pub(super) fn commit(&mut self) {
        self.undo_log.commit();
    }

    pub(super) fn rollback(&mut self) {
        for record in self.undo_log.take_records() {
            match record {
                UndoRecord::Position { last_id, entries_read } => {
                    (self.last_id, self.entries_read) = (last_id, entries_read)
                }
                UndoRecord::Pending { id, previous: Some(previous) } => {
                    self.set_pending(id, previous)
                }
                UndoRecord::Pending { id, previous: None } => {
                    self.remove_pending(id);
                }
                UndoRecord::ConsumerTimes { consumer, seen_ms, active_ms } => {
                    let consumer = &mut self.consumers[consumer.0 as usize];
                    (consumer.seen_ms, consumer.active_ms) = (seen_ms, active_ms);
                }
                UndoRecord::ConsumerCreated(id) => drop(self.unlink_consumer(id)),
                UndoRecord::ConsumerDeleted(id, consumer) => {
                    let index =
                        self.search_consumer(&consumer.name).expect_err("the consumer was deleted");
                    // The slab reuses the most recently freed slot, and changes are reverted in
                    // reverse order.
                    let slot = self.consumers.insert(consumer);
                    assert_eq!(slot, id.0 as usize, "a restored consumer must get its old ID");
                    self.sorted_consumers.insert(index, id);
                }
            }
        }
    }
}

/// The position of a defragmentation within a group.
#[derive(Default)]
pub(super) struct GroupPosition {
    pending: KeyRange<StreamId>,
    by_time: KeyRange<(u64, StreamId)>,
    unowned: KeyRange<StreamId>,
    /// An index into `sorted_consumers`, and the position in the entries of that consumer.
    consumer: usize,
    consumer_pending: KeyRange<StreamId>,
}

impl Group {
    /// Runs one step of defragmentation. Returns `true` if the group is complete.
    pub(super) fn defragment(&mut self, defrag: &mut Defrag, at: &mut GroupPosition) -> bool {
        let are_trees_complete = defrag.btree(&mut self.pending, &mut at.pending)
            && self.by_time.as_mut().is_none_or(|tree| defrag.btree(tree, &mut at.by_time))
            && defrag.btree(&mut self.unowned.pending, &mut at.unowned);
        if !are_trees_complete {
            return false;
        }
        while let Some(&id) = self.sorted_consumers.get(at.consumer) {
            let consumer = self.consumer_mut(id);
            if !defrag.has_budget()
                || !defrag.btree(&mut consumer.pending, &mut at.consumer_pending)
            {
                return false;
            }
            defrag.slice(&mut consumer.name);
            (at.consumer, at.consumer_pending) = (at.consumer + 1, KeyRange::All);
        }
        defrag.vec(&mut self.sorted_consumers);
        // Rebuilding keeps the IDs but not the order of the free slots, on which a rollback relies.
        if !self.undo_log.is_active() && defrag.should_rebuild_slab(&self.consumers) {
            self.consumers = std::mem::take(&mut self.consumers).into_iter().collect();
        }
        true
    }
}

/// A group with at least this many pending entries is freed on the lazy-free thread.
const LAZY_FREE_PENDING_MIN: usize = 1000;

impl Drop for Group {
    fn drop(&mut self) {
        if self.pending.len() >= LAZY_FREE_PENDING_MIN {
            let consumers = std::mem::take(&mut self.consumers);
            let (by_time, unowned) =
                (self.by_time.take(), std::mem::take(&mut self.unowned.pending));
            let pending = std::mem::take(&mut self.pending);
            lazy_free::free_in_background((pending, by_time, unowned, consumers));
        }
    }
}
