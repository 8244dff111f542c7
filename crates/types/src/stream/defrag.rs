//! Defragmentation of a stream: its nodes, its groups and its producers, in that order.
//!
//! Each part has its own position, which stays at the end once the part is complete.

use std::collections::BTreeMap;

use tsubame_base::sys::defrag::{Cursor, Defrag, KeyRange};

use super::compress::CompressedNode;
use super::group::GroupPosition;
use super::producers::ProducersPosition;
use super::slot::NodeSlot;
use super::{Stream, StreamId};

#[derive(Default)]
struct StreamPosition {
    nodes: MapPosition<StreamId, ()>,
    groups: MapPosition<Box<[u8]>, GroupPosition>,
    producers: ProducersPosition,
}

/// The position in a map whose values have positions of type `P`.
#[derive(Default)]
pub(super) struct MapPosition<K, P> {
    tree: KeyRange<K>,
    values: KeyRange<K>,
    /// The position in the first of `values`.
    value: P,
}

impl<K: Ord + Clone, P: Default> MapPosition<K, P> {
    /// Defragments the B-tree of `map`, and then passes each value to `visit` until that returns
    /// `true`. Returns `true` if the map is complete.
    pub(super) fn advance<V>(
        &mut self,
        map: &mut BTreeMap<K, V>,
        defrag: &mut Defrag,
        mut visit: impl FnMut(&mut V, &mut P, &mut Defrag) -> bool,
    ) -> bool {
        if !defrag.btree(map, &mut self.tree) {
            return false;
        }
        while let Some(key) = self.values.first(map).cloned() {
            let value = map.get_mut(&key).expect("the key was just found");
            if !defrag.has_budget() || !visit(value, &mut self.value, defrag) {
                return false;
            }
            defrag.charge(1);
            self.value = P::default();
            self.values.advance_past(&key, map);
        }
        true
    }
}

impl Stream {
    /// Runs one step of defragmentation. Returns `true` if the stream is complete.
    pub fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut Cursor) -> bool {
        cursor.resume(|StreamPosition { nodes, groups, producers }| {
            nodes.advance(&mut self.entries.nodes, defrag, |slot, (), defrag| {
                match slot {
                    NodeSlot::Resident(node) => node.defragment(defrag),
                    NodeSlot::Compressed(node) => CompressedNode::defragment(node, defrag),
                    NodeSlot::Stored(stored) => defrag.boxed(stored),
                }
                true
            }) && groups.advance(&mut self.groups.by_name, defrag, |group, position, defrag| {
                group.defragment(defrag, position)
            }) && self.producers.as_mut().is_none_or(|shared| producers.advance(shared, defrag))
        })
    }
}
