//! Helpers shared by the replies that describe commands.

use tsubame_base::protocol::Reply;

use crate::commands::{Command, CommandTable};

/// Writes flags or categories as a set of simple strings.
pub(super) fn write_flag_set(reply: &mut Reply<'_>, names: impl Iterator<Item = impl AsRef<str>>) {
    let names: Vec<_> = names.collect();
    reply.set(names.len());
    for name in names {
        reply.simple(name.as_ref());
    }
}

/// Looks up a command by name, or a subcommand by its full name (`config|get`).
pub(super) fn find_command(name: &[u8]) -> Option<&'static Command> {
    let table = CommandTable::get();
    match memchr::memchr(b'|', name) {
        None => table.find(name),
        Some(at) => table.find_subcommand(table.find(&name[..at])?, &name[at + 1..]),
    }
}
