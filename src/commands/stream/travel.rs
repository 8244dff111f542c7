//! As what reads and claims of consumer groups travel: replicas are told who was given what, since they would
//! choose other entries at another time.

use crate::keyspace::{Key, Keyspace};
use crate::types::stream::{Delivery, Group, StreamId};

/// One group of one stream, and the consumer that a command is run for.
pub(super) struct Travel<'a, 'k> {
    pub(super) ks: &'a mut Keyspace<'k>,
    pub(super) key: &'a Key<'a>,
    pub(super) group: &'a [u8],
    pub(super) consumer: &'a [u8],
}

/// What a command has done in a group.
#[derive(Debug, Default)]
pub(super) struct Told {
    is_wanted: bool,
    delivered: Vec<(StreamId, Delivery)>,
    released: Vec<StreamId>,
}

impl Told {
    /// Nothing is kept while nobody wants to hear of it.
    pub(super) fn new(ks: &Keyspace<'_>) -> Self {
        Self { is_wanted: ks.effects.log.is_on, ..Self::default() }
    }

    pub(super) fn deliver(&mut self, group: &mut Group, id: StreamId, delivery: Delivery) {
        group.deliver(id, delivery);
        if self.is_wanted {
            self.delivered.push((id, delivery));
        }
    }

    /// Forgets that an entry is pending; `false` if it was not.
    pub(super) fn release(&mut self, group: &mut Group, id: StreamId) -> bool {
        let was_pending = group.release(id).is_some();
        if was_pending && self.is_wanted {
            self.released.push(id);
        }
        was_pending
    }
}

/// How far a group has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    last_id: StreamId,
    read: Option<i64>,
}

impl Progress {
    pub(super) fn of(group: &Group) -> Self {
        Self { last_id: group.last_id, read: group.read }
    }
}

impl Travel<'_, '_> {
    /// Says all that a command has done, which then does not travel as it came. `progress` is how far the group
    /// had read before and how far it has now.
    pub(super) fn tell(self, told: &Told, is_new: bool, progress: (Progress, Progress)) {
        let Self { ks, key, group, consumer } = self;
        ks.travels_apart();
        if !told.is_wanted {
            return;
        }
        // Who is given an entry is there by that.
        if is_new && told.delivered.is_empty() {
            ks.travels_as(|words| {
                let words = words.word("XGROUP").word("CREATECONSUMER");
                words.word(key.bytes).word(group).word(consumer)
            });
        }
        if !told.released.is_empty() {
            ks.travels_as(|words| {
                let words = words.word("XACK").word(key.bytes).word(group);
                told.released.iter().fold(words, |words, id| words.word(&*id.text()))
            });
        }
        let (before, now) = progress;
        for &(id, Delivery { at_ms, count, .. }) in &told.delivered {
            // An entry that was new is the last that the group has read so far.
            let last_id = if id > before.last_id { id.min(now.last_id) } else { now.last_id };
            // RETRYCOUNT is signed, and a delivery after XNACK FATAL exceeds its range.
            let count = count.min(i64::MAX as u64);
            ks.travels_as(|words| {
                let words = words.word("XCLAIM").word(key.bytes).word(group).word(consumer);
                let words = words.word("0").word(&*id.text()).word("TIME").number(at_ms);
                let words = words.word("RETRYCOUNT").number(count).word("FORCE").word("JUSTID");
                words.word("LASTID").word(&*last_id.text())
            });
        }
        if before != now {
            ks.travels_as(|words| {
                let words = words.word("XGROUP").word("SETID").word(key.bytes).word(group);
                let words = words.word(&*now.last_id.text()).word("ENTRIESREAD");
                words.number(now.read.unwrap_or(-1))
            });
        }
    }
}
