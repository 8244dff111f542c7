//! The three kinds of names that a client can subscribe to.

use bytes::Bytes;

use crate::slot::Slot;
use crate::table::{CommandInfo, known};

/// Maximum number of channels, patterns and shard channels in one subscription.
pub(super) const CHANNELS_MAX: usize = 100_000;

/// A channel, a pattern or a shard channel.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Channel {
    pub(super) kind: ChannelKind,
    pub(super) name: Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ChannelKind {
    Plain,
    Pattern,
    Shard,
}

impl Channel {
    /// Returns the slot of a shard channel, or `None` if any node can serve the channel.
    pub(super) fn slot(&self) -> Option<Slot> {
        (self.kind == ChannelKind::Shard).then(|| Slot::of(&self.name))
    }
}

impl ChannelKind {
    pub(super) fn subscribe_command(self) -> &'static CommandInfo {
        match self {
            Self::Plain => &known::SUBSCRIBE,
            Self::Pattern => &known::PSUBSCRIBE,
            Self::Shard => &known::SSUBSCRIBE,
        }
    }

    pub(super) fn unsubscribe_command(self) -> &'static CommandInfo {
        match self {
            Self::Plain => &known::UNSUBSCRIBE,
            Self::Pattern => &known::PUNSUBSCRIBE,
            Self::Shard => &known::SUNSUBSCRIBE,
        }
    }
}
