//! The `archive` thread, which keeps old chunks of time series in object storage. See
//! `docs/internals/time-series-tiering.md`.
//!
//! `tsubame_storage::tier::Archive` decides what the segments contain and when they are unused.
//! This module uploads, reads and deletes them. It does not know about keys or samples.

mod directory;
mod reader;
mod service;

pub use service::{StartError, open_store, start};
