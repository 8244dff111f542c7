//! COMMAND GETKEYS and GETKEYSANDFLAGS.

use tsubame_base::protocol::Args;

use super::super::reply::write_flag_set;
use crate::commands::{CommandError, CommandResult, CommandTable, Cx, Flags, KeyPositions};

pub(super) fn get_keys(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let call = args.from(2);
    let keys = extract_keys(&call)?;
    cx.reply.array(keys.len());
    for key in keys {
        cx.reply.bulk(call.at(key.index));
    }
    Ok(())
}

pub(super) fn get_keys_and_flags(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let call = args.from(2);
    let keys = extract_keys(&call)?;
    cx.reply.array(keys.len());
    for key in keys {
        cx.reply.array(2);
        cx.reply.bulk(call.at(key.index));
        write_flag_set(&mut cx.reply, key.flags.names());
    }
    Ok(())
}

/// Returns the keys of a complete command line.
fn extract_keys(call: &Args<'_>) -> Result<KeyPositions, CommandError> {
    let table = CommandTable::get();
    let mut command =
        table.find(call.at(0)).ok_or(CommandError::err("Invalid command specified"))?;
    if command.has_subcommands()
        && let Some(name) = call.get(1)
    {
        command = table
            .find_subcommand(command, name)
            .ok_or(CommandError::err("Invalid command specified"))?;
    }
    if !command.spec.may_have_keys(call) {
        return Err(CommandError::err("The command has no key arguments"));
    }
    if !command.spec.accepts(call) {
        return Err(CommandError::err("Invalid number of arguments specified for command"));
    }
    match command.keys(call) {
        Some(keys) if !keys.is_empty() => Ok(keys),
        _ if command.flags.intersects(Flags::NO_MANDATORY_KEYS) => Ok(KeyPositions::new()),
        _ => Err(CommandError::err("Invalid arguments specified for command")),
    }
}
