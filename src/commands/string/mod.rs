//! String commands.

mod condition;
mod expiry;
mod incr;
mod increx;
mod lcs;
mod read;
mod write;

use super::CommandSpec;

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    condition::COMMANDS,
    increx::COMMANDS,
    lcs::COMMANDS,
    incr::COMMANDS,
    read::COMMANDS,
    write::COMMANDS,
];
