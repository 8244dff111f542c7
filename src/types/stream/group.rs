//! A consumer group: how far its consumers have read together, and what each has not yet acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use slab::Slab;

use super::entries::{Entries, Summary};
use super::id::StreamId;
use super::showing_groups::AsItWas;
use crate::sys::lazy_free;
use crate::types::journal::Journal;
use crate::types::showing::Viewer;

/// A consumer within its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ConsumerId(u32);

/// Has what consumers were given and gave back. Such entries stand in line: what tells when others were delivered is
/// their place there.
pub const NOBODY: ConsumerId = ConsumerId(u32::MAX);

#[derive(Debug, Clone)]
pub struct Consumer {
    pub name: Box<[u8]>,
    /// When it last asked for something, in Unix milliseconds.
    pub seen_ms: u64,
    /// When it last got something.
    pub active_ms: Option<u64>,
    /// What it was given and has not acknowledged.
    pending: BTreeSet<StreamId>,
}

impl Consumer {
    pub fn pending(&self) -> &BTreeSet<StreamId> {
        &self.pending
    }

    /// The consumer as if it had acknowledged everything.
    pub(super) fn without_pending(&self) -> Self {
        Self { name: self.name.clone(), pending: BTreeSet::new(), ..*self }
    }
}

/// An entry that was delivered and not yet acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    /// When it was last delivered, in Unix milliseconds.
    pub at_ms: u64,
    pub count: u64,
    pub consumer: ConsumerId,
}

impl Delivery {
    /// How long ago that was; negative if the clock was set back.
    pub fn idle_ms(&self, now_ms: u64) -> i64 {
        now_ms.wrapping_sub(self.at_ms) as i64
    }
}

/// What undoes a change.
pub(super) enum Note {
    /// The group had read so far when the recording began.
    Was {
        last_id: StreamId,
        read: Option<i64>,
    },
    /// An entry was pending like this, or not at all.
    Pending {
        id: StreamId,
        was: Option<Delivery>,
    },
    Times {
        consumer: ConsumerId,
        seen_ms: u64,
        active_ms: Option<u64>,
    },
    Joined(ConsumerId),
    Left(ConsumerId, Consumer),
}

#[derive(Debug, Clone)]
pub struct Group {
    /// The last entry that was delivered.
    pub last_id: StreamId,
    /// How many entries had been added to the stream by then, if that is known.
    pub read: Option<i64>,
    pending: BTreeMap<StreamId, Delivery>,
    /// The same by the time of their delivery, from the first moment on that somebody has asked for it.
    by_time: Option<BTreeSet<(u64, StreamId)>>,
    consumers: Slab<Consumer>,
    nobody: Consumer,
    /// Where the line ends of what was given back.
    line_end: u64,
    /// The consumers by name.
    order: Vec<ConsumerId>,
    journal: Journal<Note, AsItWas>,
}

impl Group {
    pub fn new(last_id: StreamId, read: Option<i64>) -> Self {
        let nobody = Consumer {
            name: Box::default(),
            seen_ms: 0,
            active_ms: None,
            pending: BTreeSet::new(),
        };
        Self {
            last_id,
            read,
            pending: BTreeMap::new(),
            by_time: None,
            consumers: Slab::new(),
            nobody,
            line_end: 0,
            order: Vec::new(),
            journal: Journal::default(),
        }
    }

    /// Everything that is pending, in the order of ids.
    pub fn pending(&self) -> &BTreeMap<StreamId, Delivery> {
        &self.pending
    }

    /// What is pending by the time of its delivery: first what was given back, in the order in which it was.
    pub fn by_time(&mut self) -> &BTreeSet<(u64, StreamId)> {
        let pending = &self.pending;
        self.by_time.get_or_insert_with(|| {
            pending.iter().map(|(id, delivery)| (delivery.at_ms, *id)).collect()
        })
    }

    /// Leaves pending entries out of [`Group::by_time`] that are deleted from the stream, unless that may be undone.
    pub fn pass_over(&mut self, deleted: &[(u64, StreamId)]) {
        if let Some(by_time) = self.by_time.as_mut().filter(|_| !self.journal.is_on()) {
            deleted.iter().for_each(|place| _ = by_time.remove(place));
        }
    }

    /// How many entries the group has still to read, if that can be told.
    pub fn lag(&self, entries: &Entries) -> Option<i64> {
        let Summary { len, added, max_deleted_id, .. } = entries.summary();
        let added = added as i64;
        if added == 0 {
            return Some(0);
        }
        // Of what was deleted behind the last entry read, Valkey does not say how much it was, be it before all
        // that are left.
        let is_sure = len == 0 || max_deleted_id == StreamId::ZERO || self.last_id > max_deleted_id;
        let read = self.read.filter(|_| is_sure);
        read.or_else(|| entries.added_until(self.last_id)).map(|read| added.wrapping_sub(read))
    }

    /// Notes that an entry is delivered, if it is the first time.
    pub fn advance(&mut self, entries: &Entries, id: StreamId) {
        if id <= self.last_id {
            return;
        }
        // What was counted holds where the group has begun to read, and nothing is missing from there on.
        let is_among = self.last_id >= entries.summary().first_id;
        self.read = match self.read {
            Some(read) if is_among && !entries.may_lack_after(self.last_id) => {
                Some(read.wrapping_add(1))
            }
            _ => entries.added_until(id),
        };
        self.last_id = id;
    }

    // --- consumers ------------------------------------------------------------------------------

    pub fn consumer(&self, id: ConsumerId) -> &Consumer {
        if id == NOBODY { &self.nobody } else { &self.consumers[id.0 as usize] }
    }

    fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        if id == NOBODY { &mut self.nobody } else { &mut self.consumers[id.0 as usize] }
    }

    /// The consumers in the order of their names.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.order.iter().map(|id| self.consumer(*id))
    }

    pub(super) fn consumer_ids(&self) -> impl Iterator<Item = ConsumerId> {
        self.order.iter().copied()
    }

    fn place_of(&self, name: &[u8]) -> Result<usize, usize> {
        self.order.binary_search_by(|id| (*self.consumer(*id).name).cmp(name))
    }

    pub fn find(&self, name: &[u8]) -> Option<ConsumerId> {
        self.place_of(name).ok().map(|place| self.order[place])
    }

    /// Adds a consumer, if there is none of this name.
    pub fn join(&mut self, name: &[u8], now_ms: u64) -> Option<ConsumerId> {
        let place = self.place_of(name).err()?;
        let consumer = Consumer {
            name: name.into(),
            seen_ms: now_ms,
            active_ms: None,
            pending: BTreeSet::new(),
        };
        let id = ConsumerId(self.consumers.insert(consumer) as u32);
        self.order.insert(place, id);
        self.journal.note(|| Note::Joined(id));
        Some(id)
    }

    /// Sets when a consumer last got something, of one that comes from outside.
    pub fn set_active(&mut self, id: ConsumerId, active_ms: Option<u64>) {
        self.consumers[id.0 as usize].active_ms = active_ms;
    }

    /// Takes a consumer out with all that it has not acknowledged; answers how much that was.
    pub fn leave(&mut self, id: ConsumerId) -> usize {
        let pending: Vec<StreamId> = self.consumer(id).pending.iter().copied().collect();
        for entry in &pending {
            self.release(*entry);
        }
        let consumer = self.take_out(id);
        self.journal.note(|| Note::Left(id, consumer));
        pending.len()
    }

    fn take_out(&mut self, id: ConsumerId) -> Consumer {
        self.order.retain(|other| *other != id);
        self.consumers.remove(id.0 as usize)
    }

    /// Notes that a consumer has asked, and maybe was given something.
    pub fn note_seen(&mut self, id: ConsumerId, now_ms: u64, is_active: bool) {
        let consumer = &mut self.consumers[id.0 as usize];
        let (seen_ms, active_ms) = (consumer.seen_ms, consumer.active_ms);
        consumer.seen_ms = now_ms;
        if is_active {
            consumer.active_ms = Some(now_ms);
        }
        self.journal.note(|| Note::Times { consumer: id, seen_ms, active_ms });
    }

    // --- deliveries -----------------------------------------------------------------------------

    /// Notes a delivery, in place of what was known of this entry.
    pub fn deliver(&mut self, id: StreamId, delivery: Delivery) {
        let was = self.pending.insert(id, delivery);
        if was.map(|was| was.consumer) != Some(delivery.consumer) {
            if let Some(was) = was {
                self.consumer_mut(was.consumer).pending.remove(&id);
            }
            if delivery.consumer == NOBODY && self.nobody.pending.is_empty() {
                self.line_end = 0;
            }
            self.consumer_mut(delivery.consumer).pending.insert(id);
        }
        if delivery.consumer == NOBODY {
            // Released entries are loaded in the order of their IDs, not of their positions.
            self.line_end = self.line_end.max(delivery.at_ms.saturating_add(1));
        }
        if let Some(by_time) = &mut self.by_time {
            was.map(|was| by_time.remove(&(was.at_ms, id)));
            by_time.insert((delivery.at_ms, id));
        }
        self.journal.note(|| Note::Pending { id, was });
    }

    /// The delivery of an entry that is given back now: it comes to the end of the line.
    pub fn given_back(&self, count: u64) -> Delivery {
        let place = if self.nobody.pending.is_empty() { 0 } else { self.line_end };
        Delivery { at_ms: place, count, consumer: NOBODY }
    }

    /// Forgets that an entry is pending; answers what was known of it.
    pub fn release(&mut self, id: StreamId) -> Option<Delivery> {
        let was = self.pending.remove(&id)?;
        self.consumer_mut(was.consumer).pending.remove(&id);
        if let Some(by_time) = &mut self.by_time {
            by_time.remove(&(was.at_ms, id));
        }
        self.journal.note(|| Note::Pending { id, was: Some(was) });
        Some(was)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let consumers = self.consumers().map(|consumer| {
            let pending = super::tree_bytes::<StreamId>(consumer.pending.len());
            consumer.name.len() + size_of::<Consumer>() + size_of::<ConsumerId>() + pending
        });
        let by_time = self.by_time.as_ref().map_or(0, BTreeSet::len);
        super::tree_bytes::<(StreamId, Delivery)>(self.pending.len())
            + super::tree_bytes::<(u64, StreamId)>(by_time)
            + super::tree_bytes::<StreamId>(self.nobody.pending.len())
            + consumers.sum::<usize>()
    }

    // --- showing --------------------------------------------------------------------------------

    pub(super) fn begin_showing(&mut self) {
        self.journal.show(AsItWas::new(self));
    }

    pub(super) fn is_shown(&self) -> bool {
        self.journal.showing().is_some()
    }

    /// Shows up to `left` deliveries more of what it was. `true`: that was all.
    pub(super) fn show_on(&mut self, name: &[u8], viewer: &dyn Viewer, left: &mut usize) -> bool {
        let (pending, journal) = (&self.pending, &mut self.journal);
        journal.showing_mut().is_none_or(|showing| showing.go_on(name, pending, viewer, left))
    }

    pub(super) fn end_showing(&mut self) {
        self.journal.end_showing();
    }

    // --- taking changes back --------------------------------------------------------------------

    pub(super) fn record(&mut self) {
        if !self.journal.is_recording() {
            self.journal.begin();
            self.journal.note(|| Note::Was { last_id: self.last_id, read: self.read });
        }
    }

    pub(super) fn keep(&mut self) {
        self.journal.forget();
    }

    pub(super) fn undo(&mut self) {
        for note in self.journal.end() {
            match note {
                Note::Was { last_id, read } => (self.last_id, self.read) = (last_id, read),
                Note::Pending { id, was: Some(was) } => self.deliver(id, was),
                Note::Pending { id, was: None } => {
                    self.release(id);
                }
                Note::Times { consumer, seen_ms, active_ms } => {
                    let consumer = &mut self.consumers[consumer.0 as usize];
                    (consumer.seen_ms, consumer.active_ms) = (seen_ms, active_ms);
                }
                Note::Joined(id) => drop(self.take_out(id)),
                Note::Left(id, consumer) => {
                    let place = self.place_of(&consumer.name).expect_err("it has left");
                    // A slab gives the place that was left last, and changes go back in their order.
                    let back = self.consumers.insert(consumer);
                    assert_eq!(back, id.0 as usize, "a consumer comes back to its place");
                    self.order.insert(place, id);
                }
            }
        }
    }
}

/// From so many deliveries on, a group is freed where nobody waits for it.
const FREED_APART: usize = 1000;

impl Drop for Group {
    fn drop(&mut self) {
        if self.pending.len() >= FREED_APART {
            let consumers = std::mem::take(&mut self.consumers);
            let (by_time, nobody) = (self.by_time.take(), std::mem::take(&mut self.nobody.pending));
            let pending = std::mem::take(&mut self.pending);
            lazy_free::discard_many((pending, by_time, nobody, consumers));
        }
    }
}
