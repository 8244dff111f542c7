//! The consumer groups of a stream, by name.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::RefPolicy;
use super::group::Group;
use super::id::StreamId;
use super::snapshot_groups::GroupsSnapshot;
use crate::undo_log::UndoLog;

/// [`Groups::active`] is used for at least this many groups, and for at most 1/N of them. A lookup
/// by name costs about as much as that many steps of a scan.
const INDEXED_GROUPS_MIN: usize = 64;
const ACTIVE_DIVISOR: usize = 16;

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
    /// If few of many groups have pending entries, a superset of those. `DELREF` builds it.
    #[expect(clippy::box_collection, reason = "almost no stream has it")]
    active: Option<Box<BTreeSet<Box<[u8]>>>>,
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
        self.mark_active(name);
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
        self.mark_active(name);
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
        let (Self { by_name, undo_log, active }, mut was_pending) = (self, false);
        // Returns `true` if the group still has pending entries.
        let mut remove = |name: &[u8], group: &mut Group| {
            if group.pending().contains_key(&id) {
                if let Some(snapshot) = undo_log.snapshot_mut() {
                    snapshot.before_change(name, Some(group));
                }
                record_changes(undo_log, name, group);
                was_pending |= group.remove_pending(id).is_some();
            }
            !group.pending().is_empty()
        };
        if let Some(names) = active {
            names.retain(|name| by_name.get_mut(name).is_some_and(|group| remove(name, group)));
            return was_pending;
        }
        let count: usize = by_name.iter_mut().map(|it| usize::from(remove(it.0, it.1))).sum();
        // Half of the limit stays free, so that the set is not rebuilt at every call.
        if by_name.len() >= INDEXED_GROUPS_MIN.max(2 * ACTIVE_DIVISOR * count) {
            let with_pending = by_name.iter().filter(|(_, group)| !group.pending().is_empty());
            *active = Some(Box::new(with_pending.map(|(name, _)| name.clone()).collect()));
        }
        was_pending
    }

    /// Must be called for a group that may gain pending entries.
    #[inline]
    fn mark_active(&mut self, name: &[u8]) {
        if let Some(names) = self.active.as_mut().filter(|names| !names.contains(name))
            && self.by_name.contains_key(name)
        {
            names.insert(name.into());
            self.active.take_if(|names| names.len() * ACTIVE_DIVISOR > self.by_name.len());
        }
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
            // A group can regain pending entries.
            self.active = None;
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
