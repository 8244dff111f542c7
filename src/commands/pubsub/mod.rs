//! Pub/sub commands.

mod publish;
mod subscribe;

pub(crate) use subscribe::{drop_shard_subscription, flush_pending_events, unsubscribe_all};

use super::CommandSpec;

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[publish::COMMANDS, subscribe::COMMANDS];
