//! The changes that wait for the streams of change feeds. See `docs/internals/change-feeds.md`.
//!
//! A change becomes a [`Record`]. A [`Message`] adds it to an [`Outbox`] when its transaction
//! commits, and another one removes it after its delivery. This module does not know how records are
//! delivered.

mod expiry_delay;
mod gaps;
mod message;
mod outbox;
mod position;
mod record;

pub(crate) use expiry_delay::ExpiryTurn;
pub use expiry_delay::{Amount, ExpiryDelay, Room};
pub use gaps::Gaps;
pub use message::{Action, Message, StreamName};
pub use outbox::{
    BATCH_BYTES, Batch, BatchEnd, FeedStats, Measurement, Outbox, Outboxes, SavedRecords,
};
pub use position::Position;
pub use record::Record;
pub(crate) use record::RecordWriter;

/// The tools build the copy of a feed's stream in a key with this prefix, and then rename it. Like
/// the streams themselves, such keys are not captured.
pub const STAGING_PREFIX: &[u8] = b"tsubame-feed-staging:";
