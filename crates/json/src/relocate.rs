//! Defragmentation: moving the allocations of a document in several steps.

use std::sync::Arc;

/// Decides which allocations move, and when a step ends.
pub trait Relocator {
    fn has_budget(&self) -> bool;

    fn should_move<T: ?Sized>(&mut self, allocation: &Arc<T>) -> bool;
}

/// One step of a pass over a document. Its position is the number of allocated bytes that it has
/// passed. If the document changes between steps, some allocations are skipped or visited twice.
pub(crate) struct Walk<'a, R> {
    pub(crate) relocator: &'a mut R,
    pub(crate) position: usize,
    /// The position at which the previous step ended.
    pub(crate) resume_at: usize,
}

impl<R: Relocator> Walk<'_, R> {
    /// Calls `visit` for a part of `heap` bytes, unless an earlier step completed it.
    pub(crate) fn visit(
        &mut self,
        heap: usize,
        visit: impl FnOnce(&mut Self) -> Option<()>,
    ) -> Option<()> {
        let end = self.position + heap;
        if end > self.resume_at {
            // Stopping before any progress would repeat the same step forever.
            if self.position > self.resume_at && !self.relocator.has_budget() {
                return None;
            }
            visit(self)?;
        }
        self.position = end;
        Some(())
    }

    /// Moves a slice, unless a copy of the document shares it.
    pub(crate) fn slice<T: Clone>(&mut self, slice: &mut Arc<[T]>) -> Option<()> {
        if Arc::get_mut(slice).is_some() && self.relocator.should_move(slice) {
            *slice = Arc::from(&**slice);
        }
        Some(())
    }

    /// Like [`Walk::slice`]. `visit` is called for the contents first.
    pub(crate) fn arc<T: Clone>(
        &mut self,
        arc: &mut Arc<T>,
        visit: impl FnOnce(&mut T, &mut Self) -> Option<()>,
    ) -> Option<()> {
        let Some(contents) = Arc::get_mut(arc) else { return Some(()) };
        visit(contents, self)?;
        if self.relocator.should_move(arc) {
            *arc = Arc::new(T::clone(arc));
        }
        Some(())
    }
}
