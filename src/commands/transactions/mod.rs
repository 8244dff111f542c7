//! Transaction commands.

mod exec;

use super::CommandSpec;

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[exec::COMMANDS];
