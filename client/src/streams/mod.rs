//! Types for the arguments and replies of stream commands.

mod entry;
mod id;
mod info;
mod pending;
mod trim;

pub use entry::Entry;
pub use id::{ParseStreamIdError, StreamId};
pub use info::{ConsumerInfo, GroupInfo, StreamInfo};
pub use pending::{AutoClaim, PendingEntry, PendingSummary};
pub use trim::Trim;
