//! Types for the arguments and replies of stream commands, and a [`Consumer`] for consumer groups.
//!
//! See the [streams guide](crate::guide::streams) for an example.

mod change;
mod consumer;
mod entry;
mod id;
mod info;
mod pending;
mod reader;
mod trim;

pub use change::{Change, ChangeValue, FeedEntry};
pub use consumer::{Consumer, ConsumerBuilder, ConsumerEvent, Delivery, Origin};
pub use entry::Entry;
pub use id::{ParseStreamIdError, StreamId};
pub use info::{ConsumerInfo, GroupInfo, StreamInfo};
pub use pending::{AutoClaim, PendingEntry, PendingSummary};
pub use trim::Trim;
