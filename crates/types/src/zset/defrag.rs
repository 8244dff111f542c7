//! Defragmentation of a sorted set. Both the table and the tree point to each member, so members
//! are moved while their leaf is visited.

use tsubame_base::sys::defrag::{Cursor, Defrag};

use super::leaf::Leaf;
use super::member::Member;
use super::{LargeZset, Repr, Zset};
use crate::table::{DefragCursor, Table, hash_bytes};

impl Zset {
    /// Runs one step of defragmentation. Returns `true` if the set is complete.
    pub fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut Cursor) -> bool {
        match &mut self.repr {
            Repr::Packed(pack) => {
                pack.defragment(defrag);
                true
            }
            // Undo records point to members.
            Repr::Tree(large) if large.undo_log.is_recording() => true,
            Repr::Tree(large) => cursor.resume(|(table, rank): &mut (DefragCursor, usize)| {
                if *table == DefragCursor::default() {
                    defrag.boxed(large);
                }
                large.members.defragment_segments(defrag, table)
                    && large.defragment_tree(defrag, rank)
            }),
        }
    }
}

impl LargeZset {
    fn defragment_tree(&mut self, defrag: &mut Defrag, rank: &mut usize) -> bool {
        let Self { tree, members, .. } = self;
        while *rank < tree.len() && defrag.has_budget() {
            *rank += tree.defragment_leaf(*rank, defrag, &mut |leaf, defrag| {
                defragment_members(leaf, members, defrag);
            });
        }
        *rank >= tree.len()
    }
}

fn defragment_members(leaf: &mut Leaf, members: &mut Table<Member>, defrag: &mut Defrag) {
    (0..leaf.len()).for_each(|index| leaf.member(index).prefetch());
    for index in 0..leaf.len() {
        let handle = leaf.member(index);
        if !handle.should_move(defrag) {
            continue;
        }
        let found = members.find_mut(hash_bytes(handle.bytes()), handle.bytes());
        let mut member = found.expect("the tree references exactly the members of the table");
        // SAFETY: the set is not recording, so only the tree has handles. The one in the leaf is
        // replaced here, and `defragment_leaf` replaces those in inner nodes without reading them.
        // The table keeps owning the member.
        leaf.replace_member(index, unsafe {
            member.defragment(defrag);
            member.handle()
        });
    }
}
