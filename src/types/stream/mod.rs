//! Stream: the value of a STREAM key.
//!
//! A log of entries in the order of their ids, each a few named values, and the consumer groups that read it.
//! Adding an entry, trimming at the head and finding an id are O(log n) in the number of nodes, each of which holds
//! up to a hundred entries. The two parts know nothing of each other: a group may have entries pending that are
//! deleted, and deleting asks the groups only where the command wants that.
//! Knows nothing of keys, clients or RESP.

mod entries;
mod group;
mod groups;
mod id;
mod node;
mod producers;
mod radix;
mod showing;
mod showing_groups;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use self::entries::{Entries, Kept, NodeLimits, Summary, Trim};
pub use self::group::{Consumer, ConsumerId, Delivery, Group, NOBODY};
pub use self::groups::Groups;
pub use self::id::{IdText, StreamId};
pub use self::node::{Entry, Field};
pub use self::producers::{MarkLimits, Marks, Producers};
pub use self::showing::{StreamPart, for_each_in_node};
use super::table::prefetch_all;
use super::thin::size_class;

/// A stream of one node with no more consumers and pending entries than this is copied rather than recorded.
const GROUP_PARTS_COPIED_MAX: usize = 64;

/// See the module documentation. Unlike other collections, an empty one stays.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    pub entries: Entries,
    pub groups: Groups,
    /// Where a producer has marked an entry, or may mark them otherwise than everywhere.
    producers: Option<Arc<Producers>>,
    /// What they were when the recording began.
    producers_before: Option<Option<Arc<Producers>>>,
}

/// What becomes of deliveries that are pending when their entry is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum References {
    /// They stay.
    #[default]
    Kept,
    /// They go as well.
    Deleted,
    /// Only entries go that every group has read and acknowledged.
    Acknowledged,
}

impl References {
    /// The option that asks for it, where that must be said.
    pub fn word(self) -> Option<&'static [u8]> {
        match self {
            Self::Kept => None,
            Self::Deleted => Some(b"DELREF"),
            Self::Acknowledged => Some(b"ACKED"),
        }
    }
}

/// What came of deleting an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deletion {
    NoSuchEntry,
    /// There is none, but a group had it pending, and has no longer.
    Forgotten,
    Done,
    /// A group still needs it.
    Needed,
}

impl Stream {
    /// Fetches what lies `depth` pointers behind the object into the cache; whether there is more.
    #[inline]
    pub fn prefetch(&self, depth: u32) -> bool {
        match depth {
            0 => prefetch_all(self),
            depth => self.entries.prefetch_last(depth - 1),
        }
        depth < 2
    }

    /// Deletes an entry, as far as its references allow it.
    pub fn delete(&mut self, id: StreamId, references: References) -> Deletion {
        if references == References::Acknowledged && self.groups.need(id) {
            return Deletion::Needed;
        }
        let was_pending = references == References::Deleted && self.groups.release(id);
        match (self.entries.remove(id), was_pending) {
            (true, _) => Deletion::Done,
            (false, true) => Deletion::Forgotten,
            (false, false) => Deletion::NoSuchEntry,
        }
    }

    /// Deletes entries from the head on, as far as their references allow it; answers how many.
    pub fn trim(&mut self, trim: &Trim, references: References) -> u64 {
        let Self { entries, groups, .. } = self;
        match references {
            References::Kept => entries.trim(trim, None),
            References::Deleted => entries.trim(
                trim,
                Some(&mut |id| {
                    groups.release(id);
                    true
                }),
            ),
            References::Acknowledged => entries.trim(trim, Some(&mut |id| !groups.need(id))),
        }
    }

    pub fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// The producers, to be changed.
    pub fn producers_mut(&mut self) -> &mut Producers {
        Arc::make_mut(self.producers.get_or_insert_default())
    }

    /// The entry that a producer has marked with this name and comes to add again.
    pub fn find_marked(&mut self, producer: &[u8], mark: &[u8], now_ms: u64) -> Option<StreamId> {
        let id = self.producers()?.find(producer, mark, now_ms)?;
        self.producers_mut().duplicates += 1;
        Some(id)
    }

    /// How many separate allocations freeing it takes, roughly.
    pub fn free_effort(&self) -> usize {
        let producers = self.producers().map_or(0, Producers::len);
        self.entries.node_count() + self.group_parts() + producers
    }

    /// Consumers and pending entries of all groups.
    fn group_parts(&self) -> usize {
        self.groups.iter().map(|(_, group)| group.consumers().len() + group.pending().len()).sum()
    }

    /// Heap bytes, estimated from the first `samples` nodes.
    pub fn heap_bytes(&self, samples: usize) -> usize {
        let producers = self.producers().map_or(0, Producers::heap_bytes);
        size_of::<Self>() + self.entries.heap_bytes(samples) + self.groups.heap_bytes() + producers
    }

    /// All that can be told of it, its bytes included.
    #[cfg(test)]
    pub(crate) fn shown(&self) -> String {
        let entries = &self.entries;
        let nodes: Vec<_> = entries.nodes().map(|(id, node)| (id, node.to_listpack())).collect();
        let mut text = format!("{:?} {nodes:?} {:?}", entries.summary(), self.producers);
        for (name, group) in self.groups.iter() {
            text += &format!("\n{name:?} {} {:?}", group.last_id, group.read);
            for (id, delivery) in group.pending() {
                let consumer = &group.consumer(delivery.consumer).name;
                text += &format!(" {id} {} {} {consumer:?}", delivery.at_ms, delivery.count);
            }
            group.consumers().for_each(|consumer| text += &format!("\n{consumer:?}"));
        }
        text
    }

    // --- taking changes back --------------------------------------------------------------------

    /// Begins to keep what undoes each change, if the stream is large; `false` for a small one, of which
    /// the caller keeps a copy. While it records, this changes nothing and answers true.
    pub fn record(&mut self) -> bool {
        let is_small =
            self.entries.node_count() <= 1 && self.group_parts() <= GROUP_PARTS_COPIED_MAX;
        if is_small && !self.is_recording() {
            return false;
        }
        if !self.is_recording() {
            self.producers_before = Some(self.producers.clone());
        }
        self.entries.record();
        self.groups.record();
        true
    }

    /// Whether changes are being recorded.
    pub fn is_recording(&self) -> bool {
        self.entries.is_recording()
    }

    /// Keeps the changes: forgets how to undo them.
    pub fn keep(&mut self) {
        self.entries.keep();
        self.groups.keep();
        self.producers_before = None;
    }

    /// Takes back every change since [`Stream::record`].
    pub fn undo(&mut self) {
        self.entries.undo();
        self.groups.undo();
        if let Some(producers) = self.producers_before.take() {
            self.producers = producers;
        }
    }
}

/// What a B-tree of the standard library takes for `len` elements that came in order: its nodes have room for 11
/// and split in such a way that 7 are left for each.
fn tree_bytes<T>(len: usize) -> usize {
    len.div_ceil(7) * size_class(11 * size_of::<T>() + 16)
}
