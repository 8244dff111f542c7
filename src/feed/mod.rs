//! Delivers the records of change feeds from their outboxes to their streams.
//!
//! The keyspace captures the changes; see [`tsubame_storage::feed`] and
//! `docs/internals/change-feeds.md`. This module does not know what a record says.

mod delivery;
mod reply;
mod sender;

pub use delivery::{cron, delivery_task};
pub use reply::AppendReply;
pub use sender::{APPEND_COMMAND, POLL_ARGUMENT};
