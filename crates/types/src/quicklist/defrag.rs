//! Defragmentation of a quicklist.

use tsubame_base::sys::defrag::Defrag;

use super::Quicklist;
use super::compress::Compressed;
use super::node::Node;

impl Quicklist {
    /// Defragments the nodes, starting at index `next`. Returns `true` if the list is complete.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag, next: &mut usize) -> bool {
        if *next == 0 {
            defrag.deque(&mut self.nodes);
        }
        while let Some(node) = self.nodes.get_mut(*next) {
            match node {
                Node::Packed { entries, .. } => entries.defragment(defrag),
                Node::Plain(plain) | Node::Compressed { data: Compressed(plain), .. } => {
                    plain.0.defragment(defrag)
                }
                Node::Stored { stored, .. } => defrag.boxed(stored),
            }
            *next += 1;
            if !defrag.has_budget() {
                break;
            }
        }
        *next >= self.nodes.len()
    }
}
