//! Delivers the records of change feeds from their outboxes to their streams.
//!
//! The keyspace captures the changes; see [`tsubame_storage::feed`] and
//! `docs/internals/change-feeds.md`. This module does not know what a record says.

mod delivery;
mod protocol;
mod sender;
mod unconfirmed;

pub use delivery::{cron, delivery_task};
pub use protocol::{AppendReply, AppendRequest};
pub use sender::APPEND_COMMAND;
