//! The stream type.
//!
//! A stream is a log of entries in ID order, each with field-value pairs, plus the consumer groups
//! that read it. Appending, trimming at the head and finding an ID are O(log n) in the number of
//! nodes. A node holds up to about 100 entries.
//!
//! Entries and groups are independent. A group can have pending entries that were deleted, and a
//! deletion consults the groups only if the command requests it. This module does not depend on
//! keys, clients or RESP.

mod compress;
mod defrag;
mod entries;
mod group;
mod groups;
mod id;
mod node;
mod prefix;
mod producers;
mod radix;
mod slot;
mod snapshot;
mod snapshot_groups;
#[cfg(test)]
mod tests;
mod tiering;
mod trim;

use std::sync::Arc;

pub use self::compress::LoadedPrefixes;
pub(crate) use self::compress::release_node_cache;
pub use self::entries::{Entries, StreamMetadata, StreamNodeLimits};
pub use self::group::{Consumer, ConsumerId, Group, PendingEntry, UNOWNED};
pub use self::groups::Groups;
pub use self::id::{IdText, StreamId};
pub use self::node::{Entry, Field};
pub use self::producers::{IdmpLimits, ProducerIids, Producers};
pub use self::snapshot::{StreamPart, for_each_in_node};
pub use self::tiering::ReadOrder;
pub use self::trim::{TrimOptions, TrimStrategy};
use super::table::prefetch_all;
use tsubame_base::sys::size_class;

/// A single-node stream with at most this many groups, consumers and pending entries is copied
/// for a rollback instead of using an undo log.
const COPIED_GROUP_ITEMS_MAX: usize = 8;

/// A stream whose node is larger, because of a long entry, is not copied either.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// A size estimate measures at least this many groups, consumers and producers. They vary more than
/// nodes do.
const ITEM_SAMPLES_MIN: usize = 32;

/// A stream value. Unlike other collections, an empty stream is not deleted.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    pub entries: Entries,
    pub groups: Groups,
    /// State for idempotent producers. `None` until a producer adds an entry or the stream gets its
    /// own limits.
    producers: Option<Arc<Producers>>,
    /// The changes of `producers` since recording started.
    producers_undo: Vec<producers::UndoRecord>,
}

/// How deleting an entry treats references to it in pending entries lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RefPolicy {
    /// Keeps the references.
    #[default]
    KeepRef,
    /// Also removes the references.
    DelRef,
    /// Only deletes entries that every group has read and acknowledged.
    Acked,
}

impl RefPolicy {
    /// Returns the command option that selects this policy, or `None` for the default.
    pub fn as_option_arg(self) -> Option<&'static [u8]> {
        match self {
            Self::KeepRef => None,
            Self::DelRef => Some(b"DELREF"),
            Self::Acked => Some(b"ACKED"),
        }
    }
}

/// The result of deleting an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteOutcome {
    NotFound,
    /// The entry does not exist, but it was pending in a group and that reference was removed.
    RefsRemoved,
    Deleted,
    /// A group has not yet read or acknowledged the entry.
    StillReferenced,
}

impl Stream {
    /// Prefetches the data that is `depth` pointers away from the object. Returns `true` if there
    /// is a further level.
    #[inline]
    pub fn prefetch(&self, depth: u32) -> bool {
        match depth {
            0 => prefetch_all(self),
            depth => self.entries.prefetch_last(depth - 1),
        }
        depth < 2
    }

    /// Deletes an entry if the reference policy allows it.
    pub fn delete(&mut self, id: StreamId, ref_policy: RefPolicy) -> DeleteOutcome {
        if ref_policy == RefPolicy::Acked && self.groups.is_referenced(id) {
            return DeleteOutcome::StillReferenced;
        }
        let was_pending = ref_policy == RefPolicy::DelRef && self.groups.remove_pending(id);
        match (self.entries.remove(id), was_pending) {
            (true, _) => DeleteOutcome::Deleted,
            (false, true) => DeleteOutcome::RefsRemoved,
            (false, false) => DeleteOutcome::NotFound,
        }
    }

    pub fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// Returns the producers for modification, creating them if necessary. While the stream is
    /// recording, this copies them.
    pub fn producers_mut(&mut self) -> &mut Producers {
        if self.is_recording() {
            self.producers_undo.push(producers::UndoRecord::Replaced(self.producers.clone()));
        }
        self.retain_producers();
        Arc::make_mut(self.producers.get_or_insert_default())
    }

    /// Returns the producers, and the undo log to which the caller must add its changes.
    fn producers_with_undo(&mut self) -> (&mut Producers, Option<&mut Vec<producers::UndoRecord>>) {
        if self.producers.is_none() {
            self.producers_mut();
        }
        self.retain_producers();
        let undo = self.entries.is_recording().then_some(&mut self.producers_undo);
        (Arc::make_mut(self.producers.get_or_insert_default()), undo)
    }

    /// See [`Producers::record_iid`].
    pub fn record_iid(&mut self, producer: &[u8], iid: &[u8], id: StreamId, now_ms: u64) {
        let (producers, undo) = self.producers_with_undo();
        producers.record_with_undo(producer, iid, id, now_ms, undo);
    }

    /// Returns the ID of the entry that `producer` already added with this idempotent ID, and
    /// counts the duplicate.
    pub fn find_duplicate(&mut self, producer: &[u8], iid: &[u8], now_ms: u64) -> Option<StreamId> {
        let id = self.producers()?.find(producer, iid, now_ms)?;
        let (producers, undo) = self.producers_with_undo();
        producers.duplicates += 1;
        undo.into_iter().for_each(|undo| undo.push(producers::UndoRecord::Duplicate));
        Some(id)
    }

    /// Returns the approximate number of allocations that dropping the stream frees.
    pub fn free_effort(&self) -> usize {
        let producers = self.producers().map_or(0, Producers::len);
        self.entries.node_count() + self.group_item_count() + producers
    }

    /// Returns the total number of consumers and pending entries in all groups.
    fn group_item_count(&self) -> usize {
        self.groups.iter().map(|(_, group)| group.consumers().len() + group.pending().len()).sum()
    }

    /// Returns the heap usage in bytes, estimated from the first `samples` nodes.
    pub fn heap_bytes(&self, samples: usize) -> usize {
        let item_samples = samples.max(ITEM_SAMPLES_MIN);
        size_of::<Self>()
            + self.entries.heap_bytes(samples)
            + self.groups.heap_bytes(item_samples)
            + self.producers().map_or(0, |producers| producers.heap_bytes(item_samples))
    }

    /// Formats the complete state, including the encoded nodes.
    #[doc(hidden)]
    pub fn debug_dump(&self) -> String {
        let entries = &self.entries;
        let nodes: Vec<_> = entries.nodes().map(|(id, node)| (id, node.to_listpack())).collect();
        let mut text = format!("{:?} {nodes:?} {:?}", entries.metadata(), self.producers);
        for (name, group) in self.groups.iter() {
            text += &format!("\n{name:?} {} {:?}", group.last_id, group.entries_read);
            for (id, pending_entry) in group.pending() {
                let consumer = &group.consumer(pending_entry.consumer).name;
                text += &format!(
                    " {id} {} {} {consumer:?}",
                    pending_entry.delivered_at_ms, pending_entry.delivery_count
                );
            }
            group.consumers().for_each(|consumer| text += &format!("\n{consumer:?}"));
        }
        text
    }

    // --- rollback -------------------------------------------------------------------------------

    /// Starts recording undo information. Returns `false` for a small stream, which the caller must
    /// copy instead. If the stream is already recording, does nothing and returns `true`.
    pub fn start_recording(&mut self) -> bool {
        let is_small = self.entries.node_count() <= 1
            && self.entries.heap_bytes(1) <= COPIED_BYTES_MAX
            && self.producers.is_none()
            && self.groups.len() <= COPIED_GROUP_ITEMS_MAX
            && self.groups.item_count() <= COPIED_GROUP_ITEMS_MAX;
        if is_small && !self.is_recording() {
            return false;
        }
        if !self.is_recording() {
            // A clone of a recording stream has its records.
            self.producers_undo = Vec::new();
        }
        self.entries.start_recording();
        self.groups.start_recording();
        true
    }

    /// Returns `true` if changes are being recorded.
    pub fn is_recording(&self) -> bool {
        self.entries.is_recording()
    }

    /// Keeps the changes and discards the undo log.
    pub fn commit(&mut self) {
        self.entries.commit();
        self.groups.commit();
        self.producers_undo = Vec::new();
    }

    /// Reverts all changes since [`Stream::start_recording`].
    pub fn rollback(&mut self) {
        if !self.is_recording() {
            return;
        }
        self.entries.rollback();
        self.groups.rollback();
        for record in std::mem::take(&mut self.producers_undo).into_iter().rev() {
            record.revert(&mut self.producers);
        }
    }
}

/// Estimates the sum of `len` sizes from the first `samples` of them.
fn extrapolate(sizes: impl Iterator<Item = usize>, len: usize, samples: usize) -> usize {
    let sum = sizes.take(samples).sum::<usize>() as u64;
    (sum * len as u64).checked_div(len.min(samples) as u64).unwrap_or(0) as usize
}

/// Estimates the heap usage of a standard library B-tree with `len` elements inserted in order. Its
/// nodes have a capacity of 11, and splits leave 7 elements per node.
fn btree_bytes<T>(len: usize) -> usize {
    len.div_ceil(7) * size_class(11 * size_of::<T>() + 16)
}
