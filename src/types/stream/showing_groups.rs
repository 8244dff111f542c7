//! Showing the consumer groups of a stream, which may have millions of deliveries pending.
//!
//! A group is noted as it is when it is first about to change, or when its turn comes: what it has pending only by
//! the changes from there on. Then its deliveries go out in the order of their ids, and what each consumer has of
//! them gathers on the way, since that comes last.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;

use super::StreamPart;
use super::entries::Summary;
use super::group::{self, Consumer, ConsumerId, Delivery, Group, NOBODY};
use super::groups::{self, Groups};
use super::id::StreamId;
use crate::types::journal::Watch;
use crate::types::showing::{Part, Viewer};

/// How far the groups have been shown, which go by their names.
pub(super) struct ByName {
    /// What comes before them, until that is shown.
    head: Option<(Summary, usize)>,
    /// The last that is done.
    done: Option<Box<[u8]>>,
    /// Those behind it that have changed, came or went. Of one that went it is the group itself; one that is still
    /// there knows itself what it was, and one that came since then does not.
    met: BTreeMap<Box<[u8]>, Option<Box<Group>>>,
}

/// Notes say less than it needs: it meets groups before they change.
impl Watch<groups::Note> for ByName {
    fn watch(&mut self, _: &groups::Note) {}
}

impl ByName {
    pub(super) fn new(summary: Summary, groups: usize) -> Self {
        Self { head: Some((summary, groups)), done: None, met: BTreeMap::new() }
    }

    fn is_due(&self, name: &[u8]) -> bool {
        self.done.as_deref().is_none_or(|done| done < name)
    }

    /// A group of this name is about to come, if there is none, or to change.
    pub(super) fn meet(&mut self, name: &[u8], group: Option<&mut Group>) {
        if self.is_due(name) && !self.met.contains_key(name) {
            self.met.insert(name.into(), None);
            if let Some(group) = group {
                group.begin_showing();
            }
        }
    }

    /// A group that was met has gone.
    pub(super) fn take(&mut self, name: &[u8], group: Group) {
        if group.is_shown()
            && let Some(place) = self.met.get_mut(name)
        {
            *place = Some(Box::new(group));
        }
    }
}

impl Groups {
    /// Shows up to `left` deliveries more. `true`: that was all.
    pub(super) fn show_on(&mut self, viewer: &dyn Viewer, mut left: usize) -> bool {
        // What a script removes may come back.
        if self.journal.is_recording() {
            return false;
        }
        let Some(showing) = self.journal.showing_mut() else { return true };
        if let Some((summary, groups)) = showing.head.take() {
            viewer.see(Part::Stream(StreamPart::Summary(summary, groups)));
        }
        while left > 0 {
            let behind = showing.done.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let here = self.by_name.range::<[u8], _>((behind, Bound::Unbounded)).next();
            let names = here.map(|(name, _)| name).into_iter().chain(showing.met.keys().next());
            let Some(name) = names.min().cloned() else { return true };
            showing.meet(&name, self.by_name.get_mut(&name));
            let went = showing.met.get_mut(&name).and_then(Option::as_deref_mut);
            if let Some(group) = went.or_else(|| self.by_name.get_mut(&name)) {
                if !group.show_on(&name, viewer, &mut left) {
                    return false;
                }
                group.end_showing();
            }
            showing.met.remove(&name);
            showing.done = Some(name);
            left = left.saturating_sub(1);
        }
        false
    }

    pub(super) fn end_showing(&mut self) {
        let met = self.journal.showing_mut().map(|showing| std::mem::take(&mut showing.met));
        for name in met.iter().flat_map(BTreeMap::keys) {
            if let Some(group) = self.by_name.get_mut(name) {
                group.end_showing();
            }
        }
        self.journal.end_showing();
    }
}

/// A group as it was, as far as that has not been shown.
pub(super) struct AsItWas {
    /// How far it had read, and how much was pending, until that is shown.
    head: Option<(StreamId, Option<i64>, usize)>,
    /// Which delivery comes next, until all are shown, and which is the last.
    next: Option<StreamId>,
    last: StreamId,
    /// What was pending with these ids before they changed.
    changed: BTreeMap<StreamId, Option<Delivery>>,
    /// Those that are yet to be shown.
    consumers: VecDeque<(ConsumerId, Consumer)>,
    /// The index of each consumer in `consumers`, valid until all deliveries have been shown.
    places: HashMap<ConsumerId, usize>,
    /// Who has what was given back: in a file that is a consumer without a name.
    heir: ConsumerId,
    /// What consumers had pending, as far as it has been shown.
    owned: HashMap<ConsumerId, Ids>,
    /// What the consumer had whose turn it is, and what he has from nobody.
    current: [Ids; 2],
}

impl Watch<group::Note> for AsItWas {
    fn watch(&mut self, note: &group::Note) {
        if let group::Note::Pending { id, was } = note
            && self.next.is_some_and(|next| next <= *id && *id <= self.last)
        {
            self.changed.entry(*id).or_insert(*was);
        }
    }
}

impl AsItWas {
    pub(super) fn new(group: &Group) -> Self {
        let heir = group.find(b"").unwrap_or(NOBODY);
        let has_nobody = heir == NOBODY && !group.consumer(NOBODY).pending().is_empty();
        let consumers = has_nobody.then_some(NOBODY).into_iter().chain(group.consumer_ids());
        let consumers: VecDeque<_> =
            consumers.map(|id| (id, group.consumer(id).without_pending())).collect();
        Self {
            head: Some((group.last_id, group.read, group.pending().len())),
            next: Some(StreamId::ZERO),
            last: group.pending().keys().next_back().copied().unwrap_or(StreamId::ZERO),
            changed: BTreeMap::new(),
            places: consumers.iter().enumerate().map(|(place, (id, _))| (*id, place)).collect(),
            consumers,
            heir,
            owned: HashMap::new(),
            current: Default::default(),
        }
    }

    /// Goes on with a group that has this pending now.
    pub(super) fn go_on(
        &mut self,
        name: &[u8],
        pending: &BTreeMap<StreamId, Delivery>,
        viewer: &dyn Viewer,
        left: &mut usize,
    ) -> bool {
        let see = |part: StreamPart<'_>| viewer.see(Part::Stream(part));
        if let Some((last_id, read, pending)) = self.head.take() {
            see(StreamPart::Group { name, last_id, read, pending });
        }
        if let Some(next) = self.next {
            let mut here = pending.range(next..=self.last).peekable();
            loop {
                let changed = self.changed.first_key_value().map(|(id, _)| *id);
                let Some(id) = here.peek().map(|(id, _)| **id).into_iter().chain(changed).min()
                else {
                    break;
                };
                if *left == 0 {
                    self.next = Some(id);
                    return false;
                }
                *left -= 1;
                let now = here.next_if(|(here, _)| **here == id).map(|(_, delivery)| *delivery);
                let was = if changed == Some(id) { self.changed.pop_first() } else { None };
                let Some(delivery) = was.map_or(now, |(_, was)| was) else { continue };
                let place = self.places.get(&delivery.consumer);
                let owner = place.map_or(&[][..], |place| &self.consumers[*place].1.name);
                see(StreamPart::Pending(id, delivery.at_ms, delivery.count, owner));
                self.owned.entry(delivery.consumer).or_default().push(id);
            }
            self.next = None;
            see(StreamPart::Consumers(self.consumers.len()));
        }
        loop {
            while let Some(id) = self.current.iter_mut().find_map(Ids::pop) {
                see(StreamPart::PendingOf(id));
                *left = left.saturating_sub(1);
                if *left == 0 {
                    return false;
                }
            }
            let Some((id, consumer)) = self.consumers.pop_front() else { return true };
            let heritage = (id == self.heir).then_some(NOBODY);
            let mut owned = |id: ConsumerId| self.owned.remove(&id).unwrap_or_default();
            self.current = [owned(id), heritage.map(owned).unwrap_or_default()];
            let pending = self.current.iter().map(|ids| ids.len).sum();
            let Consumer { ref name, seen_ms, active_ms, .. } = consumer;
            see(StreamPart::Consumer { name, seen_ms, active_ms, pending });
        }
    }
}

/// Ids in their order, in the few bytes by which each differs from the one before. Read from the first on once all
/// are there.
#[derive(Default)]
struct Ids {
    /// Buffers of a few kilobytes, since longer ones take long to grow.
    chunks: VecDeque<VecDeque<u8>>,
    len: usize,
    /// The last that was added, and that was read.
    added: StreamId,
    read: StreamId,
}

const CHUNK_BYTES: usize = 4096;

impl Ids {
    fn push(&mut self, id: StreamId) {
        if self.chunks.back().is_none_or(|chunk| chunk.len() >= CHUNK_BYTES) {
            self.chunks.push_back(VecDeque::new());
        }
        let chunk = self.chunks.back_mut().expect("there is one now");
        let ms = id.ms - self.added.ms;
        let numbers = [ms, if ms == 0 { id.seq - self.added.seq } else { id.seq }];
        for mut number in numbers {
            while number >= 0x80 {
                chunk.push_back(number as u8 | 0x80);
                number >>= 7;
            }
            chunk.push_back(number as u8);
        }
        self.added = id;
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
        let before = if ms == 0 { self.read.seq } else { 0 };
        self.read = StreamId::new(self.read.ms + ms, before + seq);
        Some(self.read)
    }
}
