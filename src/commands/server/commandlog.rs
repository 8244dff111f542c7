//! SLOWLOG and COMMANDLOG: the logs of slow commands, large requests and large replies.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::stats::CommandLogKind;

use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};

static SLOWLOG: CommandSpec = CommandSpec {
    name: "slowlog",
    summary: "Groups the slow log subcommands.",
    since: "2.2.12",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[&SLOWLOG_GET, &SLOWLOG_HELP, &SLOWLOG_LEN, &SLOWLOG_RESET],
    ..CommandSpec::DEFAULT
};

static SLOWLOG_GET: CommandSpec = CommandSpec {
    name: "get",
    summary: "Returns the most recent slow log entries.",
    since: "2.2.12",
    complexity: "O(N) where N is the number of entries returned",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::integer("count").optional()],
    tips: &["request_policy:all_nodes", "nondeterministic_output"],
    history: &[("4.0.0", "Entries include the client's address and name.")],
    run: Run::Local(slowlog_get),
    ..CommandSpec::DEFAULT
};

static SLOWLOG_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(slowlog_help),
    ..CommandSpec::DEFAULT
};

static SLOWLOG_LEN: CommandSpec = CommandSpec {
    name: "len",
    summary: "Returns the length of the slow log.",
    since: "2.2.12",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE),
    tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
    run: Run::Local(slowlog_len),
    ..CommandSpec::DEFAULT
};

static SLOWLOG_RESET: CommandSpec = CommandSpec {
    name: "reset",
    summary: "Clears the slow log.",
    since: "2.2.12",
    complexity: "O(N) where N is the number of entries in the slowlog",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE),
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    run: Run::Local(slowlog_reset),
    ..CommandSpec::DEFAULT
};

static COMMANDLOG: CommandSpec = CommandSpec {
    name: "commandlog",
    summary: "Groups the subcommands for the logs of slow commands, large requests and large replies.",
    since: "8.1.0",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[&COMMANDLOG_GET, &COMMANDLOG_HELP, &COMMANDLOG_LEN, &COMMANDLOG_RESET],
    ..CommandSpec::DEFAULT
};

static COMMANDLOG_GET: CommandSpec = CommandSpec {
    name: "get",
    summary: "Returns the most recent entries of a command log.",
    since: "8.1.0",
    complexity: "O(N) where N is the number of entries returned",
    group: Group::Server,
    arity: Arity::Exactly(4),
    flags: Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE),
    args: &[
        Arg::integer("count"),
        Arg::one_of(
            "type",
            &[
                Arg::pure_token("slow", "SLOW"),
                Arg::pure_token("large-request", "LARGE-REQUEST"),
                Arg::pure_token("large-reply", "LARGE-REPLY"),
            ],
        ),
    ],
    tips: &["request_policy:all_nodes", "nondeterministic_output"],
    run: Run::Local(commandlog_get),
    ..CommandSpec::DEFAULT
};

static COMMANDLOG_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "8.1.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(commandlog_help),
    ..CommandSpec::DEFAULT
};

static COMMANDLOG_LEN: CommandSpec = CommandSpec {
    name: "len",
    summary: "Returns the length of a command log.",
    since: "8.1.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::one_of(
        "type",
        &[
            Arg::pure_token("slow", "SLOW"),
            Arg::pure_token("large-request", "LARGE-REQUEST"),
            Arg::pure_token("large-reply", "LARGE-REPLY"),
        ],
    )],
    tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
    run: Run::Local(commandlog_len),
    ..CommandSpec::DEFAULT
};

static COMMANDLOG_RESET: CommandSpec = CommandSpec {
    name: "reset",
    summary: "Clears a command log.",
    since: "8.1.0",
    complexity: "O(N) where N is the number of entries in the commandlog",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::one_of(
        "type",
        &[
            Arg::pure_token("slow", "SLOW"),
            Arg::pure_token("large-request", "LARGE-REQUEST"),
            Arg::pure_token("large-reply", "LARGE-REPLY"),
        ],
    )],
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    run: Run::Local(commandlog_reset),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&COMMANDLOG, &SLOWLOG];

fn slowlog_get(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax(args));
    }
    let count = args.get(2).map_or(Ok(10), parse_count)?;
    write_entries(cx, CommandLogKind::Slow, count);
    Ok(())
}

fn slowlog_len(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.len_int(cx.server.diagnostics.commands.len(CommandLogKind::Slow));
    Ok(())
}

fn slowlog_reset(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.server.diagnostics.commands.reset(CommandLogKind::Slow);
    cx.reply.ok();
    Ok(())
}

fn commandlog_get(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let count = parse_count(args.at(2))?;
    let kind = parse_log_kind(args.at(3))?;
    write_entries(cx, kind, count);
    Ok(())
}

fn commandlog_len(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let kind = parse_log_kind(args.at(2))?;
    cx.reply.len_int(cx.server.diagnostics.commands.len(kind));
    Ok(())
}

fn commandlog_reset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let kind = parse_log_kind(args.at(2))?;
    cx.server.diagnostics.commands.reset(kind);
    cx.reply.ok();
    Ok(())
}

fn parse_log_kind(arg: &[u8]) -> Result<CommandLogKind, CommandError> {
    match arg.to_ascii_lowercase().as_slice() {
        b"slow" => Ok(CommandLogKind::Slow),
        b"large-request" => Ok(CommandLogKind::LargeRequest),
        b"large-reply" => Ok(CommandLogKind::LargeReply),
        _ => Err(CommandError::err(
            "type should be one of the following: slow, large-request, large-reply",
        )),
    }
}

/// Parses the number of entries to return. -1 means all.
fn parse_count(arg: &[u8]) -> Result<usize, CommandError> {
    match parse_i64(arg) {
        Some(-1) => Ok(usize::MAX),
        Some(count) if count >= 0 => Ok(count as usize),
        _ => Err(CommandError::err("count should be greater than or equal to -1")),
    }
}

fn write_entries(cx: &mut Cx<'_>, kind: CommandLogKind, count: usize) {
    let entries = cx.server.diagnostics.commands.newest(kind, count);
    cx.reply.array(entries.len());
    for entry in entries {
        cx.reply.array(6);
        cx.reply.int(entry.id as i64);
        cx.reply.int(entry.time as i64);
        cx.reply.int(entry.value as i64);
        cx.reply.array(entry.args.len());
        for arg in &entry.args {
            cx.reply.bulk(arg);
        }
        cx.reply.bulk_str(&entry.addr);
        cx.reply.bulk(&entry.name);
    }
}

fn slowlog_help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "SLOWLOG",
        &[
            "GET [<count>]",
            "    Return the most recent entries (default: 10, -1 for all). Each has an ID, a \
             timestamp,",
            "    the duration in microseconds, the arguments, and the client's address and name.",
            "LEN",
            "    Return the number of entries.",
            "RESET",
            "    Remove all entries.",
        ],
    );
    Ok(())
}

fn commandlog_help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "COMMANDLOG",
        &[
            "GET <count> <type>",
            "    Return the most recent entries of a log (-1 for all). Each has an ID, a \
             timestamp, the",
            "    duration in microseconds or size in bytes, the arguments, and the client's \
             address and name.",
            "    <type> is slow, large-request or large-reply.",
            "LEN <type>",
            "    Return the number of entries in a log.",
            "RESET <type>",
            "    Remove all entries from a log.",
        ],
    );
    Ok(())
}
