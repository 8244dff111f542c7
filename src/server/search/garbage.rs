//! The memory of an index that is about to be freed. It does not count towards `maxmemory`, or
//! eviction would remove further keys because of it.

use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_search::{SegmentHandle, View};

/// Excludes memory that the preceding fields of its owner free.
#[derive(Default)]
pub(super) struct Garbage(pub TemporaryMemory<kind::Search>);

impl Drop for Garbage {
    fn drop(&mut self) {
        self.0.set_after_free(0);
    }
}

/// The segments that have left the view, but which a query or a cursor may still read.
#[derive(Default)]
pub(super) struct ReplacedSegments {
    segments: Vec<SegmentHandle>,
    /// Also covers the deleted documents of the current view.
    memory: Garbage,
}

impl ReplacedSegments {
    pub(super) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(super) fn add(&mut self, old: &View, current: &View) {
        self.segments.extend(old.segments_missing_in(current));
    }

    /// Frees the segments that are no longer read.
    pub(super) fn free_unused(&mut self, current: &View) {
        self.segments.retain(SegmentHandle::is_in_use);
        let bytes: usize = self.segments.iter().map(SegmentHandle::heap_bytes).sum();
        self.memory.0.set_after_free(current.deleted_bytes() + bytes);
    }
}
