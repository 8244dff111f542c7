//! Backups in a directory or in S3-compatible storage. See `docs/internals/backup.md`.
//!
//! [`Store`], [`format`] and [`catalog`] describe what is in the storage. The server and
//! `tsubame backup` both use them.
//!
//! The other modules run on the `backup` thread of a primary that has `backup-url` set. They upload
//! snapshots and the operation log as a *timeline*. Workers never wait for this thread.

pub mod catalog;
pub mod format;
mod marks;
mod retention;
mod s3;
mod service;
mod snapshot;
mod status;
mod store;
mod timeline;

pub use service::{Backup, start, stop};
pub use status::{State, Status};
pub use store::{DELETIONS_MAX, Store, StoreError};
