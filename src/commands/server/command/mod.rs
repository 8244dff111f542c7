//! COMMAND and its subcommands, which expose the command declarations.

mod docs;
mod entry;
mod keys;
mod list;

use tsubame_base::protocol::Args;

use crate::commands::{Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, Run};

static COMMAND: CommandSpec = CommandSpec {
    name: "command",
    summary: "Returns the details of every command.",
    since: "2.8.13",
    complexity: "O(N) where N is the total number of commands",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    tips: &["nondeterministic_output_order"],
    subcommands: &[
        &COMMAND_COUNT,
        &COMMAND_DOCS,
        &COMMAND_GETKEYS,
        &COMMAND_GETKEYSANDFLAGS,
        &COMMAND_HELP,
        &COMMAND_INFO,
        &COMMAND_LIST,
    ],
    run: Run::Local(entry::all),
    ..CommandSpec::DEFAULT
};

static COMMAND_COUNT: CommandSpec = CommandSpec {
    name: "count",
    summary: "Returns the number of commands.",
    since: "2.8.13",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    run: Run::Local(list::count),
    ..CommandSpec::DEFAULT
};

static COMMAND_DOCS: CommandSpec = CommandSpec {
    name: "docs",
    summary: "Returns the documentation of some or all commands.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of commands to look up",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[Arg::string("command-name").optional().multiple()],
    tips: &["nondeterministic_output_order"],
    run: Run::Local(docs::docs),
    ..CommandSpec::DEFAULT
};

static COMMAND_GETKEYS: CommandSpec = CommandSpec {
    name: "getkeys",
    summary: "Returns the keys that a given command line accesses.",
    since: "2.8.13",
    complexity: "O(N) where N is the number of arguments to the command",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[Arg::string("command"), Arg::string("arg").optional().multiple()],
    run: Run::Local(keys::get_keys),
    ..CommandSpec::DEFAULT
};

static COMMAND_GETKEYSANDFLAGS: CommandSpec = CommandSpec {
    name: "getkeysandflags",
    summary: "Returns the keys that a given command line accesses, with their access flags.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of arguments to the command",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[Arg::string("command"), Arg::string("arg").optional().multiple()],
    run: Run::Local(keys::get_keys_and_flags),
    ..CommandSpec::DEFAULT
};

static COMMAND_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static COMMAND_INFO: CommandSpec = CommandSpec {
    name: "info",
    summary: "Returns the details of some or all commands.",
    since: "2.8.13",
    complexity: "O(N) where N is the number of commands to look up",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[Arg::string("command-name").optional().multiple()],
    tips: &["nondeterministic_output_order"],
    history: &[("7.0.0", "Without arguments, all commands are returned.")],
    run: Run::Local(entry::info),
    ..CommandSpec::DEFAULT
};

static COMMAND_LIST: CommandSpec = CommandSpec {
    name: "list",
    summary: "Returns command names, optionally filtered.",
    since: "7.0.0",
    complexity: "O(N) where N is the total number of commands",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[Arg::one_of(
        "filterby",
        &[
            Arg::string("module-name").token("MODULE"),
            Arg::string("category").token("ACLCAT"),
            Arg::pattern("pattern").token("PATTERN"),
        ],
    )
    .token("FILTERBY")
    .optional()],
    tips: &["nondeterministic_output_order"],
    run: Run::Local(list::list),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&COMMAND];

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "COMMAND",
        &[
            "(no subcommand)",
            "    Return the details of every command.",
            "COUNT",
            "    Return the number of commands.",
            "LIST [FILTERBY (MODULE <module-name>|ACLCAT <category>|PATTERN <pattern>)]",
            "    Return the names of all commands, or of those that match the filter.",
            "INFO [<command-name> ...]",
            "    Return the details of the given commands (default: all).",
            "DOCS [<command-name> ...]",
            "    Return the documentation of the given commands (default: all).",
            "GETKEYS <full-command>",
            "    Return the keys that a command line accesses.",
            "GETKEYSANDFLAGS <full-command>",
            "    Return the keys that a command line accesses, with their access flags.",
        ],
    );
    Ok(())
}
