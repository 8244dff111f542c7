//! Remembers the last `gap` that a trim has appended for each consumer group.

use std::collections::BTreeMap;

use tsubame_types::stream::StreamId;

/// The state for one stream. It is not logged: without it, the next loss appends another `gap`.
#[derive(Debug, Default)]
pub struct Gaps(BTreeMap<Box<[u8]>, Gap>);

#[derive(Debug, Clone, Copy)]
struct Gap {
    id: StreamId,
    /// The position of the group when the entry was appended.
    last_read: StreamId,
    /// The group was reading, but an earlier `gap` was removed before it got there.
    is_overtaken: bool,
}

impl Gaps {
    /// Returns the ID of the last `gap` for a group.
    pub fn last_id(&self, group: &[u8]) -> Option<StreamId> {
        self.0.get(group).map(|gap| gap.id)
    }

    /// Notes a new `gap` for a group that has read up to `last_read`, and has no other one ahead.
    pub fn insert(&mut self, group: &[u8], last_read: StreamId, id: StreamId) {
        let is_overtaken = self.0.get(group).is_some_and(|previous| {
            previous.is_overtaken || previous.last_read < last_read && last_read < previous.id
        });
        self.0.insert(group.into(), Gap { id, last_read, is_overtaken });
    }

    /// Returns `true` once after a group that is reading has missed a `gap`.
    pub fn take_overtaken(&mut self, group: &[u8]) -> bool {
        self.0.get_mut(group).is_some_and(|gap| std::mem::take(&mut gap.is_overtaken))
    }

    /// Forgets the groups that `exists` rejects.
    pub fn retain(&mut self, exists: impl Fn(&[u8]) -> bool) {
        self.0.retain(|group, _| exists(group));
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}
