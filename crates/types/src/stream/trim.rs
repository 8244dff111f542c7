//! Deletes entries from the head of a stream.
//!
//! Nodes are removed as in Valkey, which can leave a node whose entries are all marked as deleted.
//! A node that is removed as a whole is read only if it has pending entries.

use std::convert::Infallible;

use smallvec::SmallVec;

use super::groups::References;
use super::id::StreamId;
use super::slot::NodeSlot;
use super::{Group, RefPolicy, Stream};
use crate::node_tiering::{NodeError, NodeLoader};

/// Selects the entries that trimming keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrimStrategy {
    /// Keeps this many of the newest entries.
    MaxLen(u64),
    /// Keeps the entries with this ID or a higher one.
    MinId(StreamId),
}

#[derive(Debug, Clone, Copy)]
pub struct TrimOptions {
    pub strategy: TrimStrategy,
    /// Only removes whole nodes (the `~` option). As in Redis 8.8, this applies only with
    /// [`RefPolicy::KeepRef`]: otherwise one referenced entry would keep all later nodes.
    pub is_approximate: bool,
    /// Maximum number of entries to delete. 0 means no limit.
    pub limit: u64,
}

/// The arguments and the progress of one trim.
struct Trimmer {
    options: TrimOptions,
    ref_policy: RefPolicy,
    /// The lowest key of the next node, or `None` after the highest possible one.
    next: Option<StreamId>,
    /// The remaining entries, and the deleted ones.
    len: u64,
    deleted: u64,
}

/// What trimming does to one node.
struct TrimStep {
    first: StreamId,
    /// The offsets of the entries to delete, or `None` to remove the node.
    offsets: Option<SmallVec<[usize; 1]>>,
    /// The entries to remove from the pending entries lists.
    dereferenced: Vec<StreamId>,
}

impl Stream {
    /// Deletes entries from the head, subject to the reference policy. Returns the number of
    /// deleted entries.
    pub fn trim(&mut self, options: &TrimOptions, ref_policy: RefPolicy) -> u64 {
        let mut trimmer = Trimmer::new(*options, ref_policy, self.entries.metadata().len);
        while let Ok(Some(step)) = trimmer.step(self, |_| Ok::<_, Infallible>(())) {
            step.dereferenced.into_iter().for_each(|id| _ = self.groups.remove_pending(id));
            match step.offsets {
                None => self.entries.remove_node(step.first),
                Some(offsets) => self.entries.delete_in_node(step.first, offsets),
            }
        }
        if trimmer.deleted > 0 {
            self.entries.finish_trim(trimmer.len);
        }
        trimmer.deleted
    }

    /// Loads what [`Stream::trim`] needs after `added` more entries have been appended. The last
    /// node is not covered in that case: see [`super::Entries::load_last_node`].
    #[inline]
    pub fn load_for_trim(
        &self,
        options: &TrimOptions,
        ref_policy: RefPolicy,
        added: u64,
        loader: &mut NodeLoader,
    ) -> Result<(), NodeError> {
        if self.entries.may_have_stored_nodes {
            let mut trimmer =
                Trimmer::new(*options, ref_policy, self.entries.metadata().len + added);
            let mut load = |first| self.entries.load_node_and_following(first, loader);
            while trimmer.step(self, &mut load)?.is_some() {}
        }
        Ok(())
    }
}

impl Trimmer {
    fn new(options: TrimOptions, ref_policy: RefPolicy, len: u64) -> Self {
        Self { options, ref_policy, next: Some(StreamId::ZERO), len, deleted: 0 }
    }

    /// Decides about the next node, or returns `None` at the end. Calls `load` with the key of the
    /// node before it reads any entry.
    #[inline]
    fn step<E>(
        &mut self,
        stream: &Stream,
        mut load: impl FnMut(StreamId) -> Result<(), E>,
    ) -> Result<Option<TrimStep>, E> {
        let next = self.next.and_then(|next| stream.entries.nodes.range(next..).next());
        let Some((&first, slot)) = next else { return Ok(None) };
        let (TrimOptions { strategy, is_approximate, limit }, live) =
            (self.options, slot.live_count() as u64);
        let (is_done, covers_node) = match strategy {
            TrimStrategy::MaxLen(max) => (self.len <= max, self.len.saturating_sub(live) >= max),
            TrimStrategy::MinId(id) => (first >= id, slot.last_id(first) < id),
        };
        let keeps_node = is_approximate && !covers_node && self.ref_policy == RefPolicy::KeepRef;
        if is_done || limit > 0 && self.deleted + live > limit || keeps_node {
            return Ok(None);
        }
        let references = match self.ref_policy {
            RefPolicy::KeepRef => References::None,
            _ if live == 0 => References::None,
            policy => stream.groups.references(first..=slot.last_id(first), policy),
        };
        let mut step = TrimStep { first, offsets: None, dereferenced: Vec::new() };
        match references {
            References::None if covers_node => {}
            // A group has read neither this node nor any later one.
            References::All => return Ok(None),
            References::Some if self.is_all_pending(stream, first, slot) => {
                step.offsets = Some(SmallVec::new());
            }
            References::None | References::Some => {
                load(first)?;
                self.select_entries(stream, slot, covers_node, &mut step);
            }
        }
        let deleted = step.offsets.as_ref().map_or(live, |offsets| offsets.len() as u64);
        (self.next, self.len) = (first.next(), self.len - deleted);
        self.deleted += deleted;
        Ok(Some(step))
    }

    /// Returns `true` if `ACKED` keeps every entry of a stored or compressed node because one group
    /// has them all pending. A slow consumer would otherwise make each trim read its whole backlog.
    fn is_all_pending(&self, stream: &Stream, first: StreamId, slot: &NodeSlot) -> bool {
        let has_all = |group: &Group| {
            slot.has_summarized_ids(
                group.pending().range(first..=slot.last_id(first)).map(|(id, _)| *id),
            )
        };
        self.ref_policy == RefPolicy::Acked && stream.groups.iter().any(|(_, group)| has_all(group))
    }

    /// Completes the step for a node whose entries have to be examined one by one.
    fn select_entries(
        &self,
        stream: &Stream,
        slot: &NodeSlot,
        covers_node: bool,
        step: &mut TrimStep,
    ) {
        let (surplus, min_id) = match self.options.strategy {
            TrimStrategy::MaxLen(max) => ((self.len - max) as usize, None),
            TrimStrategy::MinId(id) => (usize::MAX, Some(id)),
        };
        let node = slot.node();
        let entries = node.offsets(step.first);
        let selected = entries
            .take_while(|(_, id)| min_id.is_none_or(|min_id| *id < min_id))
            .filter(|(_, id)| {
                self.ref_policy != RefPolicy::Acked || !stream.groups.is_referenced(*id)
            })
            .take(surplus);
        let mut offsets = SmallVec::new();
        for (offset, id) in selected {
            offsets.push(offset);
            step.dereferenced.extend((self.ref_policy == RefPolicy::DelRef).then_some(id));
        }
        step.offsets = (!covers_node || offsets.len() < slot.live_count()).then_some(offsets);
    }
}
