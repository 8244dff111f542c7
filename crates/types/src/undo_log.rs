//! The undo log that lets a large value roll back its changes.
//!
//! A transaction saves a small value by copying it. That is too expensive for a large value, so
//! while the value is *recording*, it logs the inverse of each change. Applying these undo records
//! in reverse order restores the value. Each type defines its own records. Removed data is moved
//! into its record, so it is freed when recording ends.
//!
//! An incremental snapshot of the value observes changes through the same records.
//!
//! A value that is neither recording nor in a snapshot pays only for one null pointer and one
//! branch per change.

use std::fmt;
use std::iter::Rev;
use std::vec;

/// The undo records of a value and the state (`S`) of its incremental snapshot. Both are optional.
pub(super) struct UndoLog<R, S = ()>(Option<Box<UndoState<R, S>>>);

/// Boxed, because almost no value needs it.
struct UndoState<R, S> {
    /// `Some` while recording.
    records: Option<Vec<R>>,
    /// `Some` during an incremental snapshot. See [`super::snapshot`].
    snapshot: Option<S>,
}

/// Observes each undo record when it is created.
pub(super) trait ChangeObserver<R> {
    fn on_change(&mut self, record: &R);
}

/// An observer that does nothing.
impl<R> ChangeObserver<R> for () {
    fn on_change(&mut self, _: &R) {}
}

impl<R, S: ChangeObserver<R>> UndoState<R, S> {
    /// Kept out of line, so that it adds no register pressure to callers that are not recording.
    #[cold]
    #[inline(never)]
    fn push(&mut self, record: impl FnOnce() -> R) {
        let record = record();
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.on_change(&record);
        }
        if let Some(records) = &mut self.records {
            records.push(record);
        }
    }
}

impl<R, S> Default for UndoLog<R, S> {
    fn default() -> Self {
        Self(None)
    }
}

/// A clone inherits neither the undo records nor the snapshot.
impl<R, S> Clone for UndoLog<R, S> {
    fn clone(&self) -> Self {
        Self(None)
    }
}

impl<R, S> fmt::Debug for UndoLog<R, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = self.0.as_ref().and_then(|state| state.records.as_ref());
        write!(f, "UndoLog({:?})", records.map(Vec::len))
    }
}

impl<R, S: ChangeObserver<R>> UndoLog<R, S> {
    fn state_mut(&mut self) -> &mut UndoState<R, S> {
        self.0.get_or_insert_with(|| Box::new(UndoState { records: None, snapshot: None }))
    }

    /// Starts recording. Does nothing if already recording.
    pub(super) fn start_recording(&mut self) {
        self.state_mut().records.get_or_insert_with(Vec::new);
    }

    /// Returns `true` while recording or during an incremental snapshot.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn is_recording(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.records.is_some())
    }

    /// Logs the inverse of a change. Calls the closure only if the log is active.
    #[inline]
    pub(super) fn record(&mut self, record: impl FnOnce() -> R) {
        if let Some(state) = &mut self.0 {
            state.push(record);
        }
    }

    /// Stops recording and discards the records.
    pub(super) fn commit(&mut self) {
        drop(self.take_records());
    }

    /// Stops recording and returns the records, newest first.
    pub(super) fn take_records(&mut self) -> Rev<vec::IntoIter<R>> {
        let records = self.0.as_mut().and_then(|state| state.records.take());
        self.free_if_unused();
        records.unwrap_or_default().into_iter().rev()
    }

    // --- incremental snapshot -------------------------------------------------------------------

    pub(super) fn start_snapshot(&mut self, snapshot: S) {
        self.state_mut().snapshot = Some(snapshot);
    }

    pub(super) fn snapshot(&self) -> Option<&S> {
        self.0.as_ref()?.snapshot.as_ref()
    }

    pub(super) fn snapshot_mut(&mut self) -> Option<&mut S> {
        self.0.as_mut()?.snapshot.as_mut()
    }

    pub(super) fn end_snapshot(&mut self) {
        if let Some(state) = &mut self.0 {
            state.snapshot = None;
        }
        self.free_if_unused();
    }

    fn free_if_unused(&mut self) {
        self.0.take_if(|state| state.records.is_none() && state.snapshot.is_none());
    }
}
