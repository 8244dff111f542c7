//! Backups in a directory or in S3-compatible storage. See `docs/internals/backup.md`.
//!
//! This crate describes what is in the storage. The server uploads backups, and `tsubame backup`
//! verifies and restores them.

pub mod ancestry;
pub mod catalog;
pub mod expiry;
pub mod format;
mod s3;
mod store;

pub use store::{DELETIONS_MAX, Store, StoreError, allocated_bytes_max};
