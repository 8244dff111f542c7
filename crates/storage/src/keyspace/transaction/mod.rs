//! What long work needs: key locks, the undo log and detached entries.

pub(super) mod detached;
pub(super) mod locks;
pub(super) mod undo;
