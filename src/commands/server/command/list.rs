//! COMMAND COUNT and COMMAND LIST.

use tsubame_base::glob;
use tsubame_base::protocol::Args;

use crate::commands::{Acl, Command, CommandError, CommandResult, CommandTable, Cx, value_types};

pub(super) fn count(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.len_int(CommandTable::get().top_level().count());
    Ok(())
}

/// Replies with the names of all commands and subcommands that match the optional filter.
pub(super) fn list(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let table = CommandTable::get();
    let found: Vec<&Command> = match args.len() {
        2 => table.callable().collect(),
        5 if args.is(2, "filterby") => {
            let filter = args.at(4);
            if args.is(3, "module") {
                in_module(table, filter)
            } else if args.is(3, "aclcat") {
                in_category(table, filter)
            } else if args.is(3, "pattern") {
                let all = table.callable();
                all.filter(|c| glob::matches_ignore_case(filter, c.full_name.as_bytes())).collect()
            } else {
                return Err(CommandError::Syntax);
            }
        }
        _ => return Err(CommandError::Syntax),
    };
    cx.reply.array(found.len());
    for command in found {
        cx.reply.bulk_str(&command.full_name);
    }
    Ok(())
}

fn in_category<'t>(table: &'t CommandTable, name: &[u8]) -> Vec<&'t Command> {
    let category = Acl::from_bits_retain(crate::commands::catalog().category(name).unwrap_or(0));
    table.callable().filter(|c| c.spec.acl_categories().intersects(category)).collect()
}

fn in_module<'t>(table: &'t CommandTable, name: &[u8]) -> Vec<&'t Command> {
    let types = value_types::all()
        .filter(|kind| kind.module.is_some_and(|module| module.name.as_bytes() == name));
    types.flat_map(|kind| in_category(table, kind.category_name.as_bytes())).collect()
}
