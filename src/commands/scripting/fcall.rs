//! FCALL and FCALL_RO.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_scripting::{Callee, ScriptFlags, Scripting};

use super::eval::{KEYS, READ_KEYS, checked_key_count};
use crate::commands::{Acl, Arg, Arity, CommandError, CommandSpec, Flags, Group, Run};
use crate::server::command::When;

const FLAGS: Flags =
    Flags::NOSCRIPT.union(Flags::SKIP_MONITOR).union(Flags::STALE).union(Flags::NO_MANDATORY_KEYS);

const ARGS: &[Arg] = &[
    Arg::string("function"),
    Arg::integer("numkeys"),
    Arg::key("key").optional().multiple(),
    Arg::string("arg").optional().multiple(),
];

static FCALL: CommandSpec = CommandSpec {
    name: "fcall",
    summary: "Calls a function.",
    since: "7.0.0",
    complexity: "Depends on the function that is executed.",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: FLAGS.union(Flags::MAY_REPLICATE),
    acl: Acl::SCRIPTING,
    keys: &[KEYS
        .with_notes("A function may access its keys in any way, so they are treated as modified.")],
    args: ARGS,
    reveals_data: When::Always,
    run: Run::Script { find, declared, read_only: false },
    ..CommandSpec::DEFAULT
};

static FCALL_RO: CommandSpec = CommandSpec {
    name: "fcall_ro",
    summary: "Calls a function in read-only mode.",
    since: "7.0.0",
    complexity: "Depends on the function that is executed.",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: FLAGS.union(Flags::READONLY),
    acl: Acl::SCRIPTING,
    excluded_acl: Acl::READ,
    keys: &[READ_KEYS
        .with_notes("A read-only function may read its keys in any way, but cannot modify them.")],
    args: ARGS,
    reveals_data: When::Always,
    run: Run::Script { find, declared, read_only: true },
    ..CommandSpec::DEFAULT
};

/// Looks up the function to call. Returns it with the number of keys.
fn find(scripting: &Scripting, args: &Args<'_>) -> Result<(Callee, usize), CommandError> {
    let function = scripting.with_engine(|engine| engine.find(&scripting.functions, args.at(1)));
    let function = function.ok_or(CommandError::err("Function not found"))?;
    let count = parse_i64(args.at(2)).ok_or(CommandError::err("Bad number of keys provided"))?;
    Ok((Callee::Function(function), checked_key_count(count, args)?))
}

fn declared(scripting: &Scripting, args: &Args<'_>) -> Option<ScriptFlags> {
    scripting.functions.get().function(args.at(1)).map(|function| function.flags)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&FCALL, &FCALL_RO];
