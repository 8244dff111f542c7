//! The consumer groups of a stream, by name.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::RefPolicy;
use super::group::Group;
use super::id::StreamId;
use super::snapshot_groups::GroupsSnapshot;
use crate::undo_log::UndoLog;

/// The information needed to revert one change. Each group logs its internal changes itself.
pub(super) enum UndoRecord {
    Added(Box<[u8]>),
    /// The group has started its own undo log.
    Changed(Box<[u8]>),
    Removed(Box<[u8]>, Box<Group>),
}

#[derive(Debug, Clone, Default)]
pub struct Groups {
    pub(super) by_name: BTreeMap<Box<[u8]>, Group>,
    pub(super) undo_log: UndoLog<UndoRecord, GroupsSnapshot>,
}

/// The entries in a range of IDs that groups refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum References {
    None,
    /// Any number of them.
    Some,
    All,
}

impl Groups {
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns the groups, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Group)> {
        self.by_name.iter().map(|(name, group)| (&**name, group))
    }

    pub fn get(&self, name: &[u8]) -> Option<&Group> {
        self.by_name.get(name)
    }

    pub fn get_mut(&mut self, name: &[u8]) -> Option<&mut Group> {
        let mut group = self.by_name.get_mut(name);
        if let Some(snapshot) = self.undo_log.snapshot_mut() {
            snapshot.before_change(name, group.as_deref_mut());
        }
        group.iter_mut().for_each(|group| record_changes(&mut self.undo_log, name, group));
        group
    }

    /// Returns the total number of groups, consumers and pending entries.
    pub(super) fn item_count(&self) -> usize {
        let groups = self.by_name.values();
        groups.map(|group| 1 + group.pending().len() + group.consumers().len()).sum()
    }

    /// Adds a group. Returns `false` if the name already exists.
    pub fn add(&mut self, name: &[u8], group: Group) -> bool {
        if self.by_name.contains_key(name) {
            return false;
        }
        if let Some(snapshot) = self.undo_log.snapshot_mut() {
            snapshot.before_change(name, None);
        }
        self.by_name.insert(name.into(), group);
        self.undo_log.record(|| UndoRecord::Added(name.into()));
        true
    }

    /// Removes a group. Returns `false` if it does not exist.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        if self.get_mut(name).is_none() {
            return false;
        }
        let Some((name, group)) = self.by_name.remove_entry(name) else { return false };
        if self.undo_log.is_recording() {
            self.undo_log.record(|| UndoRecord::Removed(name, Box::new(group)));
        } else if let Some(snapshot) = self.undo_log.snapshot_mut() {
            snapshot.save_removed(&name, group);
        }
        true
    }

    /// Returns `true` if any group has not yet read or acknowledged the entry.
    pub fn is_referenced(&self, id: StreamId) -> bool {
        self.by_name.values().any(|group| id > group.last_id || group.pending().contains_key(&id))
    }

    /// Returns which of the IDs have references that matter to `policy`.
    pub(super) fn references(
        &self,
        ids: RangeInclusive<StreamId>,
        policy: RefPolicy,
    ) -> References {
        let is_unread = |id| {
            policy == RefPolicy::Acked && self.by_name.values().any(|group| id > group.last_id)
        };
        let has_pending = |group: &Group| group.pending().range(ids.clone()).next().is_some();
        if is_unread(*ids.start()) {
            References::All
        } else if is_unread(*ids.end()) || self.by_name.values().any(has_pending) {
            References::Some
        } else {
            References::None
        }
    }

    /// Removes `id` from the pending entries of every group. Returns `false` if it was not pending
    /// in any.
    pub fn remove_pending(&mut self, id: StreamId) -> bool {
        let Self { by_name, undo_log } = self;
        let removed = by_name.iter_mut().filter_map(|(name, group)| {
            if let Some(snapshot) = undo_log.snapshot_mut() {
                snapshot.before_change(name, Some(group));
            }
            group.pending().get(&id)?;
            record_changes(undo_log, name, group);
            group.remove_pending(id)
        });
        removed.count() > 0
    }

    pub(super) fn heap_bytes(&self, samples: usize) -> usize {
        let groups = self.iter().map(|(name, group)| name.len() + group.heap_bytes(samples));
        super::btree_bytes::<(Box<[u8]>, Group)>(self.len())
            + super::extrapolate(groups, self.len(), samples)
    }

    // --- rollback -------------------------------------------------------------------------------

    pub(super) fn start_recording(&mut self) {
        self.undo_log.start_recording();
    }

    pub(super) fn commit(&mut self) {
        for record in self.undo_log.take_records() {
            match (record, self.undo_log.snapshot_mut()) {
                (UndoRecord::Removed(name, group), Some(snapshot)) => {
                    snapshot.save_removed(&name, *group);
                }
                (UndoRecord::Changed(name), _) => {
                    self.by_name.get_mut(&name).into_iter().for_each(Group::commit);
                }
                _ => {}
            }
        }
    }

    pub(super) fn rollback(&mut self) {
        for record in self.undo_log.take_records() {
            match record {
                UndoRecord::Added(name) => drop(self.by_name.remove(&name)),
                UndoRecord::Removed(name, group) => drop(self.by_name.insert(name, *group)),
                UndoRecord::Changed(name) => {
                    self.by_name.get_mut(&name).into_iter().for_each(Group::rollback);
                }
            }
        }
    }
}

/// Starts the undo log of a group that may change, if that of the stream is recording.
fn record_changes(
    undo_log: &mut UndoLog<UndoRecord, GroupsSnapshot>,
    name: &[u8],
    group: &mut Group,
) {
    if undo_log.is_recording() && group.start_recording() {
        undo_log.record(|| UndoRecord::Changed(name.into()));
    }
}
