//! MODULE. Modules are not supported, so loading always fails. MODULE LIST reports the server
//! itself, and the modules whose types are built in.

use tsubame_base::protocol::Args;
use tsubame_config::{Config, ProtectedAction};

use crate::commands::connection::write_modules;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};

/// Restricts LOAD, LOADEX and UNLOAD according to `enable-module-command`.
const PERMISSION: Option<fn(&Config) -> ProtectedAction> =
    Some(|config| config.enable_module_command.get());

static MODULE: CommandSpec = CommandSpec {
    name: "module",
    summary: "Groups the module subcommands.",
    since: "4.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[&HELP, &LIST, &LOAD, &LOADEX, &UNLOAD],
    ..CommandSpec::DEFAULT
};

static HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "5.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static LIST: CommandSpec = CommandSpec {
    name: "list",
    summary: "Lists the loaded modules.",
    since: "4.0.0",
    complexity: "O(N) where N is the number of loaded modules.",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT),
    tips: &["nondeterministic_output_order"],
    run: Run::Local(list),
    ..CommandSpec::DEFAULT
};

static LOAD: CommandSpec = CommandSpec {
    name: "load",
    summary: "Loads a module. Always fails, because modules are not supported.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::string("path"), Arg::string("arg").optional().multiple()],
    permission: PERMISSION,
    run: Run::Local(load),
    ..CommandSpec::DEFAULT
};

static LOADEX: CommandSpec = CommandSpec {
    name: "loadex",
    summary: "Loads a module with configuration. Always fails, because modules are not supported.",
    since: "7.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING),
    args: &[
        Arg::string("path"),
        Arg::block("configs", &[Arg::string("name"), Arg::string("value")])
            .token("CONFIG")
            .optional()
            .multiple()
            .multiple_token(),
        Arg::string("args").token("ARGS").optional().multiple(),
    ],
    permission: PERMISSION,
    run: Run::Local(load),
    ..CommandSpec::DEFAULT
};

static UNLOAD: CommandSpec = CommandSpec {
    name: "unload",
    summary: "Unloads a module. Always fails, because modules are not supported.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::string("name")],
    permission: PERMISSION,
    run: Run::Local(unload),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&MODULE];

fn list(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    write_modules(&mut cx.reply);
    Ok(())
}

fn load(_cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    tracing::warn!(
        "Module {} failed to load: modules are not supported",
        String::from_utf8_lossy(args.at(2))
    );
    Err(CommandError::err("Error loading the extension. Please check the server logs."))
}

fn unload(_cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    Err(CommandError::err("Error unloading module: no such module with that name"))
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "MODULE",
        &[
            "LIST",
            "    List the loaded modules.",
            "LOAD <path> [<arg> ...]",
            "    Load a module. Not supported.",
            "LOADEX <path> [CONFIG <name> <value> ...] [ARGS <arg> ...]",
            "    Load a module with configuration. Not supported.",
            "UNLOAD <name>",
            "    Unload a module. Not supported.",
        ],
    );
    Ok(())
}
