//! Continuous backups. See `docs/internals/backup.md`.
//!
//! These modules run on the `backup` thread of a primary that has `backup-url` set. They upload
//! snapshots and the operation log as a *timeline*. Workers never wait for this thread.
//! [`tsubame_backup`] describes what is in the storage.

mod marks;
mod retention;
mod service;
mod snapshot;
mod status;
mod timeline;

pub use service::{Backup, start, stop};
pub use status::{State, Status};
