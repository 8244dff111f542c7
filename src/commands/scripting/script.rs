//! SCRIPT and its subcommands, which manage the script cache and stop running scripts.

use std::sync::Arc;

use tsubame_base::protocol::Args;
use tsubame_scripting::{ScriptDigest, ScriptOrigin};

use super::{kill, parse_flush_mode};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};

static SCRIPT: CommandSpec = CommandSpec {
    name: "script",
    summary: "Groups the subcommands that manage Lua scripts.",
    since: "2.6.0",
    complexity: "Depends on subcommand.",
    group: Group::Scripting,
    arity: Arity::AtLeast(2),
    subcommands: &[&DEBUG, &EXISTS, &FLUSH, &HELP, &KILL, &LOAD, &SHOW],
    ..CommandSpec::DEFAULT
};

static DEBUG: CommandSpec = CommandSpec {
    name: "debug",
    summary: "Sets the debug mode for subsequent scripts. Only NO is supported.",
    since: "3.2.0",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: Flags::NOSCRIPT,
    acl: Acl::SCRIPTING,
    args: &[
        Arg::one_of(
            "mode",
            &[
                Arg::pure_token("yes", "YES"),
                Arg::pure_token("sync", "SYNC"),
                Arg::pure_token("no", "NO"),
            ],
        ),
        Arg::string("engine").optional().since("9.1.0"),
    ],
    run: Run::Local(debug),
    ..CommandSpec::DEFAULT
};

static EXISTS: CommandSpec = CommandSpec {
    name: "exists",
    summary: "Checks whether scripts are in the script cache.",
    since: "2.6.0",
    complexity: "O(N) with N being the number of scripts to check (so checking a single script is an O(1) operation).",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: Flags::NOSCRIPT.union(Flags::STALE),
    acl: Acl::SCRIPTING,
    args: &[Arg::string("sha1").multiple()],
    tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
    run: Run::Local(exists),
    ..CommandSpec::DEFAULT
};

static FLUSH: CommandSpec = CommandSpec {
    name: "flush",
    summary: "Empties the script cache.",
    since: "2.6.0",
    complexity: "O(N) with N being the number of scripts in cache",
    group: Group::Scripting,
    arity: Arity::AtLeast(2),
    flags: Flags::NOSCRIPT.union(Flags::STALE),
    acl: Acl::SCRIPTING,
    args: &[Arg::one_of(
        "flush-type",
        &[Arg::pure_token("async", "ASYNC"), Arg::pure_token("sync", "SYNC")],
    )
    .optional()
    .since("6.2.0")],
    history: &[("6.2.0", "New options `ASYNC` and `SYNC`.")],
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    run: Run::Exclusive(flush),
    ..CommandSpec::DEFAULT
};

static HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Describes the subcommands.",
    since: "5.0.0",
    group: Group::Scripting,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::SCRIPTING,
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static KILL: CommandSpec = CommandSpec {
    name: "kill",
    summary: "Stops the running script, unless it has written.",
    since: "2.6.0",
    group: Group::Scripting,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.union(Flags::ALLOW_BUSY),
    acl: Acl::SCRIPTING,
    tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
    run: Run::Manual(|cx, _| kill(cx, false)),
    ..CommandSpec::DEFAULT
};

static LOAD: CommandSpec = CommandSpec {
    name: "load",
    summary: "Adds a script to the script cache.",
    since: "2.6.0",
    complexity: "O(N) with N being the length in bytes of the script body.",
    group: Group::Scripting,
    arity: Arity::Exactly(3),
    flags: Flags::NOSCRIPT.union(Flags::STALE),
    acl: Acl::SCRIPTING,
    args: &[Arg::string("script")],
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    run: Run::Local(load),
    ..CommandSpec::DEFAULT
};

static SHOW: CommandSpec = CommandSpec {
    name: "show",
    summary: "Returns the source of a cached script.",
    since: "8.0.0",
    complexity: "O(1).",
    group: Group::Scripting,
    arity: Arity::Exactly(3),
    flags: Flags::NOSCRIPT.union(Flags::STALE),
    acl: Acl::SCRIPTING,
    args: &[Arg::string("sha1")],
    run: Run::Local(show),
    ..CommandSpec::DEFAULT
};

fn debug(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.is(2, "no") {
        cx.reply.ok();
        return Ok(());
    }
    if args.is(2, "yes") || args.is(2, "sync") {
        return Err(CommandError::err("The debugger for scripts is not supported"));
    }
    Err(CommandError::err("Use SCRIPT DEBUG YES/SYNC/NO"))
}

fn exists(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let digests = args.from(2);
    cx.reply.array(digests.len());
    for text in digests.iter() {
        let is_cached = ScriptDigest::parse(text)
            .is_some_and(|digest| cx.server.scripting.cache.get(digest).is_some());
        cx.reply.int(is_cached.into());
    }
    Ok(())
}

fn flush(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let mode = parse_flush_mode(args)
        .ok_or(CommandError::err("SCRIPT FLUSH only support SYNC|ASYNC option"))?;
    let flushed = cx.server.scripting.cache.flush();
    if mode.is_async(cx) {
        let count = flushed.len();
        cx.server.memory.lazy_free.free(flushed, count, true);
    }
    cx.reply.ok();
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.help(&[
        "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "DEBUG (YES|SYNC|NO) [<engine_name>]",
        "    Set the debug mode for subsequent scripts. Only NO is supported.",
        "EXISTS <sha1> [<sha1> ...]",
        "    Check for each digest whether its script is cached.",
        "FLUSH [ASYNC|SYNC]",
        "    Empty the script cache. ASYNC frees memory in the background, SYNC immediately.",
        "    The default depends on lazyfree-lazy-user-flush.",
        "KILL",
        "    Stop a busy script, unless it has written.",
        "LOAD <script>",
        "    Add a script to the cache without running it.",
        "SHOW <sha1>",
        "    Return the source of a cached script.",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}

fn load(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let script = cx.server.scripting.load(args.at(2), ScriptOrigin::Load);
    let script = script.map_err(|error| CommandError::Raw(error.to_string()))?;
    cx.reply.bulk_str(&script.digest.to_hex());
    Ok(())
}

fn show(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let script = ScriptDigest::parse(args.at(2))
        .and_then(|digest| cx.server.scripting.cache.get(digest))
        .ok_or(CommandError::NoScript(cx.identity()))?;
    let script = Arc::as_ref(&script);
    cx.reply.bulk(&script.source);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SCRIPT];
