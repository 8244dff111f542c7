//! Connection management commands.

mod basic;
mod client;
mod hello;

use super::CommandSpec;

pub(crate) use client::end_tracking;
pub(super) use hello::write_modules;

pub(super) static COMMANDS: &[&[&CommandSpec]] =
    &[basic::COMMANDS, client::COMMANDS, hello::COMMANDS];
