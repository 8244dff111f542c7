//! Operations on whole databases: snapshots, listings, loads and flushes.

pub(super) mod flush;
pub(super) mod listing;
pub(super) mod loading;
pub(super) mod retained;
pub(super) mod snapshot;
