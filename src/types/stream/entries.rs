//! What a stream holds: its entries in the order of their ids, and what is remembered of those that went.
//!
//! Nodes stand in a B-tree under the id of their first entry. So adding at the end, trimming at the head and
//! finding an id take no longer in a long stream, and no single addition has to move what is there already.

use std::collections::BTreeMap;

use smallvec::{SmallVec, smallvec};

use super::id::StreamId;
use super::node::{Entry, Field, Node};
use super::radix;
use super::showing::ByNode;
use crate::types::journal::Journal;
use crate::types::listpack;

/// How large a node may get, as `stream-node-max-bytes` and `stream-node-max-entries` say; 0 is no limit.
#[derive(Debug, Clone, Copy)]
pub struct NodeLimits {
    pub bytes: usize,
    pub entries: usize,
}

/// What is known of a stream without looking at its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Summary {
    pub len: u64,
    /// All that were ever added.
    pub added: u64,
    /// Of the first entry that there is; zero if there is none.
    pub first_id: StreamId,
    /// The highest id that the stream has had or was given.
    pub last_id: StreamId,
    /// The highest id that was deleted by name, not by trimming.
    pub max_deleted_id: StreamId,
}

/// What is to be left of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    /// So many of the latest entries.
    Latest(u64),
    /// Those from an id on.
    From(StreamId),
}

#[derive(Debug, Clone, Copy)]
pub struct Trim {
    pub kept: Kept,
    /// Only nodes that can go as a whole go.
    pub whole_nodes: bool,
    /// How many entries may go at most; 0 is no limit.
    pub limit: u64,
}

/// What undoes a change.
pub(super) enum Note {
    /// The stream was like this when the recording began.
    Was(Summary),
    /// An entry was added at the end.
    Added,
    /// Entries were marked as deleted: their node, and their places there.
    Deleted(StreamId, SmallVec<[usize; 1]>),
    Removed(StreamId, Node),
}

#[derive(Debug, Clone, Default)]
pub struct Entries {
    pub(super) nodes: BTreeMap<StreamId, Node>,
    summary: Summary,
    pub(super) journal: Journal<Note, ByNode>,
}

impl Entries {
    pub fn summary(&self) -> Summary {
        self.summary
    }

    /// Changes what is remembered beside the entries; the caller has looked whether it fits them.
    pub fn set_summary(&mut self, summary: Summary) {
        self.summary = summary;
    }

    /// Fetches the last node into the cache, which entries are added to and most readers want.
    #[inline]
    pub fn prefetch_last(&self, depth: u32) {
        if let Some((_, node)) = self.nodes.last_key_value() {
            node.prefetch(depth);
        }
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// The nodes under the ids of their first entries, as RDB has them.
    pub fn nodes(&self) -> impl DoubleEndedIterator<Item = (StreamId, &Node)> {
        self.nodes.iter().map(|(first, node)| (*first, node))
    }

    /// How many nodes the radix tree has in which the peers keep this stream.
    pub fn radix_nodes(&self) -> usize {
        radix::node_count(self.nodes.keys().copied())
    }

    /// Heap bytes, estimated from the first `samples` nodes.
    pub fn heap_bytes(&self, samples: usize) -> usize {
        let count = self.nodes.len();
        let measured = count.min(samples);
        let bytes: usize = self.nodes.values().take(measured).map(Node::heap_bytes).sum();
        let all = (bytes as u64 * count as u64).checked_div(measured as u64);
        all.unwrap_or(0) as usize + super::tree_bytes::<(StreamId, Node)>(count)
    }

    // --- reading --------------------------------------------------------------------------------

    /// The id under which the node is kept where `id` is, or would be.
    fn node_of(&self, id: StreamId) -> Option<StreamId> {
        self.nodes.range(..=id).next_back().map(|(first, _)| *first)
    }

    /// The entries with ids between two, both included.
    pub fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let nodes = self.nodes.range(self.node_of(from).unwrap_or(from)..);
        nodes
            .flat_map(|(first, node)| node.entries(*first))
            .skip_while(move |entry| entry.id < from)
            .take_while(move |entry| entry.id <= to)
    }

    /// The same entries, the last first.
    pub fn range_back(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let nodes = self.nodes.range(..=to).rev();
        nodes
            .flat_map(|(first, node)| node.entries_back(*first))
            .skip_while(move |entry| entry.id > to)
            .take_while(move |entry| entry.id >= from)
    }

    /// How many entries the nodes have that this range lies in, counted until they are `enough`.
    pub fn count_roughly(&self, from: StreamId, to: StreamId, enough: usize) -> usize {
        let mut count = 0;
        for (first, node) in self.nodes.range(..=to).rev() {
            count += node.live();
            if *first <= from || count >= enough {
                break;
            }
        }
        count
    }

    pub fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        self.range(StreamId::ZERO, StreamId::MAX)
    }

    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        self.range(id, id).next()
    }

    /// The id of the last entry that there is.
    pub fn last_entry_id(&self) -> Option<StreamId> {
        self.range_back(StreamId::ZERO, StreamId::MAX).next().map(|entry| entry.id)
    }

    /// Whether an entry may be missing behind `id` or at it, so that reading on from there says nothing of how
    /// many were added.
    pub fn may_lack_after(&self, id: StreamId) -> bool {
        let Summary { len, first_id, max_deleted_id, .. } = self.summary;
        len > 0
            && max_deleted_id != StreamId::ZERO
            && first_id <= max_deleted_id
            && id <= max_deleted_id
    }

    /// How many entries had been added when the one with this id was; `None` where that cannot be told, since
    /// it lies between others or behind deleted ones.
    pub fn added_until(&self, id: StreamId) -> Option<i64> {
        let Summary { len, added, first_id, last_id, max_deleted_id } = self.summary;
        let (len, added) = (len as i64, added as i64);
        if added == 0 || id == last_id || len == 0 && id < last_id {
            return Some(added);
        }
        let is_whole = max_deleted_id == StreamId::ZERO || max_deleted_id < first_id;
        // Some that were deleted may have come behind an id before the last of them, unless that is before all.
        let is_behind = id == StreamId::ZERO || id >= max_deleted_id;
        if id > first_id || !is_whole || !is_behind {
            return None;
        }
        Some(added - len + i64::from(id == first_id))
    }

    // --- changing -------------------------------------------------------------------------------

    /// The id for an entry that is added at this time: as Valkey, never lower than the last.
    pub fn next_id(&self, now_ms: u64) -> Option<StreamId> {
        let last = self.summary.last_id;
        if now_ms > last.ms { Some(StreamId::new(now_ms, 0)) } else { last.next() }
    }

    /// Adds an entry; its id is above all that the stream has had.
    pub fn push(&mut self, id: StreamId, fields: &[Field<'_>], limits: NodeLimits) {
        debug_assert!(id > self.summary.last_id, "entries come in the order of their ids");
        let bytes: usize = fields.iter().map(|(name, value)| name.len() + value.len()).sum();
        let bytes_max = match limits.bytes {
            0 => listpack::BYTES_MAX,
            bytes => bytes.min(listpack::BYTES_MAX),
        };
        let last = self.nodes.last_entry().filter(|last| {
            let node = last.get();
            node.listpack_bytes() + bytes < bytes_max
                && (limits.entries == 0 || node.total() < limits.entries)
        });
        match last {
            Some(mut last) => {
                let first = *last.key();
                if let Some(showing) = self.journal.showing_mut() {
                    showing.save(first, last.get());
                }
                last.get_mut().push(first, id, fields);
            }
            None => {
                let mut node = Node::new(fields);
                node.push(id, id, fields);
                self.nodes.insert(id, node);
            }
        }
        self.summary.len += 1;
        self.summary.added = self.summary.added.wrapping_add(1);
        self.summary.last_id = id;
        if self.summary.len == 1 {
            self.summary.first_id = id;
        }
        self.journal.note(|| Note::Added);
    }

    /// Adds a node from outside behind the others; `false` if it is damaged or does not belong there. Its entries
    /// count, and the last of them gives the last id, until [`Entries::set_summary`] knows better.
    pub fn push_node(&mut self, first: StreamId, bytes: &[u8]) -> bool {
        let Some(node) = Node::from_listpack(first, bytes) else { return false };
        if !self.nodes.is_empty() && first <= self.summary.last_id {
            return false;
        }
        self.summary.last_id = node.last_id(first);
        self.summary.len += node.live() as u64;
        self.nodes.insert(first, node);
        if self.summary.first_id == StreamId::ZERO {
            self.find_first();
        }
        true
    }

    /// Deletes an entry; `false` if there is none with this id.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let Some((&first, node)) = self.nodes.range_mut(..=id).next_back() else { return false };
        let Some(at) = node.find(first, id) else { return false };
        if node.live() == 1 {
            self.remove_node(first);
        } else {
            if let Some(showing) = self.journal.showing_mut() {
                showing.save(first, node);
            }
            node.delete(&[at]);
            self.journal.note(|| Note::Deleted(first, smallvec![at]));
        }
        self.summary.len -= 1;
        self.summary.max_deleted_id = self.summary.max_deleted_id.max(id);
        if id == self.summary.first_id {
            self.find_first();
        }
        true
    }

    fn remove_node(&mut self, first: StreamId) {
        let Some(node) = self.nodes.remove(&first) else { return };
        let is_recording = self.journal.is_recording();
        if let Some(showing) = self.journal.showing_mut() {
            if !is_recording {
                return showing.take(first, node);
            }
            showing.save(first, &node);
        }
        self.journal.note(|| Note::Removed(first, node));
    }

    fn find_first(&mut self) {
        let first = self.iter().next().map(|entry| entry.id);
        self.summary.first_id = first.unwrap_or(StreamId::ZERO);
    }

    /// Deletes entries from the head on; answers how many. If there is a `may_go`, it is asked of each entry,
    /// and those that may not stay; it may be asked twice.
    ///
    /// Nodes go and stay as in Valkey, where one may be left whose entries are all marked as deleted.
    pub fn trim(
        &mut self,
        trim: &Trim,
        mut may_go: Option<&mut dyn FnMut(StreamId) -> bool>,
    ) -> u64 {
        let (mut gone, mut next) = (0, StreamId::ZERO);
        while let Some((&first, node)) = self.nodes.range(next..).next() {
            let (len, live) = (self.summary.len, node.live() as u64);
            let (is_done, is_whole) = match trim.kept {
                Kept::Latest(kept) => (len <= kept, len.saturating_sub(live) >= kept),
                Kept::From(id) => (first >= id, node.last_id(first) < id),
            };
            if is_done || trim.limit > 0 && gone + live > trim.limit {
                break;
            }
            let is_whole = is_whole
                && may_go.as_mut().is_none_or(|may_go| {
                    node.entries(first).map(|entry| entry.id).all(&mut **may_go)
                });
            if is_whole {
                self.remove_node(first);
                self.summary.len -= live;
                gone += live;
            } else if trim.whole_nodes {
                break;
            } else {
                let surplus = match trim.kept {
                    Kept::Latest(kept) => (len - kept) as usize,
                    Kept::From(_) => usize::MAX,
                };
                let places = node
                    .places(first)
                    .take_while(|(_, id)| match trim.kept {
                        Kept::Latest(_) => true,
                        Kept::From(kept) => *id < kept,
                    })
                    .filter(|(_, id)| may_go.as_mut().is_none_or(|may_go| may_go(*id)))
                    .map(|(at, _)| at);
                let places: SmallVec<[usize; 1]> = places.take(surplus).collect();
                self.summary.len -= places.len() as u64;
                gone += places.len() as u64;
                if let Some(node) = self.nodes.get_mut(&first).filter(|_| !places.is_empty()) {
                    if let Some(showing) = self.journal.showing_mut() {
                        showing.save(first, node);
                    }
                    node.delete(&places);
                    self.journal.note(|| Note::Deleted(first, places));
                }
            }
            let Some(behind) = first.next() else { break };
            next = behind;
        }
        if gone > 0 {
            self.find_first();
        }
        gone
    }

    // --- taking changes back --------------------------------------------------------------------

    pub(super) fn record(&mut self) {
        if !self.journal.is_recording() {
            self.journal.begin();
            self.journal.note(|| Note::Was(self.summary));
        }
    }

    pub(super) fn is_recording(&self) -> bool {
        self.journal.is_recording()
    }

    pub(super) fn keep(&mut self) {
        self.journal.forget();
    }

    pub(super) fn undo(&mut self) {
        for note in self.journal.end() {
            match note {
                Note::Was(summary) => self.summary = summary,
                Note::Added => {
                    let mut last = self.nodes.last_entry().expect("the entry is there");
                    last.get_mut().pop();
                    if last.get().total() == 0 {
                        last.remove();
                    }
                }
                Note::Deleted(first, places) => {
                    self.nodes.get_mut(&first).expect("the node is there").restore(&places);
                }
                Note::Removed(first, node) => {
                    self.nodes.insert(first, node);
                }
            }
        }
    }
}
