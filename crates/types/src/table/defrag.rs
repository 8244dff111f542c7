//! Defragmentation of a table. Every entry stays in its slot, so scan cursors remain valid.

use tsubame_base::sys::defrag::Defrag;

use super::directory::Directory;
use super::segment::{Segment, depth_of};
use super::{Pointer, Table};

/// The position of a defragmentation within a table. It is valid for any table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefragCursor {
    /// The first hash of the next segment.
    Segments(u64),
    /// A cursor of [`Table::scan`].
    Entries(u64),
}

impl Default for DefragCursor {
    fn default() -> Self {
        Self::Segments(0)
    }
}

impl<P: Pointer> Table<P> {
    /// Defragments the directories and segments, and then passes each entry to `visit`, which may
    /// move it. Returns `true` if the table is complete, and `false` if the budget is used up.
    pub fn defragment(
        &mut self,
        defrag: &mut Defrag,
        cursor: &mut DefragCursor,
        mut visit: impl FnMut(&mut P, &mut Defrag),
    ) -> bool {
        if !self.defragment_segments(defrag, cursor) {
            return false;
        }
        while let DefragCursor::Entries(position) = cursor
            && defrag.has_budget()
        {
            defrag.charge(1);
            *position = self.scan_mut(*position, |entry| visit(entry, defrag));
            if *position == 0 {
                return true;
            }
        }
        false
    }

    /// Like [`Table::defragment`], but without the entries.
    pub fn defragment_segments(&mut self, defrag: &mut Defrag, cursor: &mut DefragCursor) -> bool {
        while let DefragCursor::Segments(hash) = *cursor {
            if !defrag.has_budget() {
                return false;
            }
            let next = self.defragment_path(hash, defrag);
            *cursor = next.map_or(DefragCursor::Entries(0), DefragCursor::Segments);
        }
        true
    }

    /// Defragments the segment of `hash`, and the directories whose range starts at `hash`. Returns
    /// the first hash of the next segment.
    fn defragment_path(&mut self, hash: u64, defrag: &mut Defrag) -> Option<u64> {
        let mut word = self.root;
        if word == 0 {
            return None;
        }
        let mut parent: Option<Directory> = None;
        loop {
            // SAFETY: the table owns the allocation, and `&mut self` gives exclusive access. All
            // words that point to it are replaced below.
            let moved = unsafe {
                match Directory::from_word(word) {
                    Some(directory) if hash << directory.base() != 0 => None,
                    Some(directory) => directory.relocate(defrag).map(Directory::word),
                    None => Segment::from_word(word).relocate(defrag).map(Segment::word),
                }
            };
            if let Some(moved) = moved {
                word = moved;
                match parent {
                    None => self.root = word,
                    Some(parent) => {
                        let span = parent.span(depth_of(word));
                        let first = parent.index_of(hash) & !(span - 1);
                        (first..first + span).for_each(|index| parent.set(index, word));
                    }
                }
            }
            let Some(directory) = Directory::from_word(word) else {
                return Segment::from_word(word).end_hash(hash);
            };
            (parent, word) = (Some(directory), directory.get(directory.index_of(hash)));
        }
    }
}
