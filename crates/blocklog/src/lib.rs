//! The block log: an append-only store of records on a file or a raw device, for values that do not
//! fit into memory. See `docs/internals/block-log.md`.
//!
//! The log has no index. An [`Appender`] returns a [`Location`] for each record, which the caller
//! keeps until it passes it to [`BlockLog::release`]. A read needs a [`PinnedRecord`], which keeps
//! the record's block from being reused. It is either blocking ([`PinnedRecord::read`]) or batched
//! ([`Reader`]). A [`Defragmenter`] empties sparse blocks by moving their records.
//!
//! The log is not durable: opening a device discards its records, unless the log was sealed
//! ([`BlockLog::seal`]). This crate knows nothing of the keyspace, value encodings or clients.

mod append;
mod blocks;
mod buffer;
mod cipher;
mod defrag;
pub mod device;
mod log;
mod read;
mod record;
mod seal;
mod superblock;

pub use append::{AppendError, Appender};
pub use buffer::AlignedBuffer;
pub use defrag::{DefragError, Defragmenter, Index};
pub use log::{BlockLog, OpenError, Usage};
pub use read::{PinnedRecord, ReadError, Reader, Record};
pub use record::Location;
pub use seal::RestoredBlocks;
