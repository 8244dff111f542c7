//! Transaction commands.

mod exec;

pub(crate) use exec::{discard_transaction, end_multi};

use super::CommandSpec;

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[exec::COMMANDS];
