//! FUNCTION and its subcommands DELETE, FLUSH, KILL, LIST and STATS.

use std::time::Instant;

use tsubame_base::glob;
use tsubame_base::protocol::{Args, Reply, escape_arg};
use tsubame_scripting::functions::Function;

use super::{FlushMode, kill, library, parse_flush_mode};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, SharedCx,
    SharedEdit, When,
};

static FUNCTION: CommandSpec = CommandSpec {
    name: "function",
    summary: "Groups the subcommands that manage function libraries.",
    since: "7.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Scripting,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &DELETE,
        &library::DUMP,
        &FLUSH,
        &HELP,
        &KILL,
        &LIST,
        &library::LOAD,
        &library::RESTORE,
        &STATS,
    ],
    ..CommandSpec::DEFAULT
};

static DELETE: CommandSpec = CommandSpec {
    name: "delete",
    summary: "Deletes a library together with its functions.",
    since: "7.0.0",
    complexity: "O(1)",
    group: Group::Scripting,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.union(Flags::NOSCRIPT),
    acl: Acl::SCRIPTING,
    args: &[Arg::string("library-name")],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    needs_all_keys: When::Always,
    shared: Some(SharedEdit::functions(delete_shared)),
    run: Run::Exclusive(delete),
    ..CommandSpec::DEFAULT
};

static FLUSH: CommandSpec = CommandSpec {
    name: "flush",
    summary: "Deletes all libraries.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of functions deleted",
    group: Group::Scripting,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::NOSCRIPT),
    acl: Acl::SCRIPTING,
    args: &[Arg::one_of(
        "flush-type",
        &[Arg::pure_token("async", "ASYNC"), Arg::pure_token("sync", "SYNC")],
    )
    .optional()],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    needs_all_keys: When::Always,
    shared: Some(SharedEdit::functions(flush_shared)),
    run: Run::Exclusive(flush),
    ..CommandSpec::DEFAULT
};

static HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Describes the subcommands.",
    since: "7.0.0",
    complexity: "O(1)",
    group: Group::Scripting,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::SCRIPTING,
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static KILL: CommandSpec = CommandSpec {
    name: "kill",
    summary: "Stops the running function, unless it has written.",
    since: "7.0.0",
    complexity: "O(1)",
    group: Group::Scripting,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.union(Flags::ALLOW_BUSY),
    acl: Acl::SCRIPTING,
    tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
    run: Run::Manual(|cx, _| kill(cx, true)),
    ..CommandSpec::DEFAULT
};

static LIST: CommandSpec = CommandSpec {
    name: "list",
    summary: "Lists the libraries and their functions.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of functions",
    group: Group::Scripting,
    arity: Arity::AtLeast(2),
    flags: Flags::NOSCRIPT,
    acl: Acl::SCRIPTING,
    args: &[
        Arg::string("library-name-pattern").token("LIBRARYNAME").optional(),
        Arg::pure_token("withcode", "WITHCODE").optional(),
    ],
    tips: &["nondeterministic_output_order"],
    reveals_data: When::Always,
    run: Run::Local(list),
    ..CommandSpec::DEFAULT
};

static STATS: CommandSpec = CommandSpec {
    name: "stats",
    summary: "Reports the running function and the library and function counts.",
    since: "7.0.0",
    complexity: "O(1)",
    group: Group::Scripting,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.union(Flags::ALLOW_BUSY),
    acl: Acl::SCRIPTING,
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    run: Run::Local(stats),
    ..CommandSpec::DEFAULT
};

fn delete(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let functions = &cx.server.scripting.functions;
    let name = std::str::from_utf8(args.at(2)).unwrap_or_default();
    let remaining = functions
        .get()
        .without_library(name)
        .ok_or(CommandError::conflict("ERR Library not found"))?;
    functions.replace(remaining);
    cx.ks.non_key_changed();
    cx.reply.ok();
    Ok(())
}

/// Accepts a missing library, because cluster clients send the command to every primary.
fn delete_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    cx.entries.remove(args.at(2));
    cx.reply.ok();
    Ok(())
}

fn flush(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let mode = parse_flush(args)?;
    let flushed = cx.server.scripting.functions.flush();
    if mode.is_async(cx) {
        let count = flushed.function_count();
        cx.server.memory.lazy_free.free(flushed, count, true);
    }
    cx.server.scripting.on_libraries_changed(cx.worker);
    cx.ks.non_key_changed();
    cx.reply.ok();
    Ok(())
}

fn flush_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    parse_flush(args)?;
    cx.entries.clear();
    cx.reply.ok();
    Ok(())
}

fn parse_flush(args: &Args<'_>) -> Result<FlushMode, CommandError> {
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax(args));
    }
    parse_flush_mode(args)
        .ok_or(CommandError::err("FUNCTION FLUSH only supports SYNC|ASYNC option"))
}

fn list(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (mut with_code, mut pattern) = (false, None);
    let mut index = 2;
    while index < args.len() {
        if !with_code && args.is(index, "withcode") {
            with_code = true;
        } else if pattern.is_none() && args.is(index, "libraryname") {
            index += 1;
            let given = args.get(index);
            pattern = Some(given.ok_or(CommandError::err("library name argument was not given"))?);
        } else {
            let arg = escape_arg(args.at(index));
            return Err(CommandError::text(format!("Unknown argument {arg}")));
        }
        index += 1;
    }
    let registry = cx.server.scripting.functions.get();
    let name_matches = |name: &str| {
        pattern.is_none_or(|pattern| glob::matches_ignore_case(pattern, name.as_bytes()))
    };
    let matching = || registry.libraries().filter(|library| name_matches(&library.name));
    let reply = &mut cx.reply;
    reply.array(matching().count());
    for library in matching() {
        reply.map(if with_code { 4 } else { 3 });
        reply.bulk_str("library_name");
        reply.bulk_str(&library.name);
        reply.bulk_str("engine");
        reply.bulk_str(ENGINE);
        reply.bulk_str("functions");
        reply.array(library.functions.len());
        library.functions.iter().for_each(|function| write_function(reply, function));
        if with_code {
            reply.bulk_str("library_code");
            reply.bulk(&library.code);
        }
    }
    Ok(())
}

/// The name of the only scripting engine, as it appears in replies.
const ENGINE: &str = "LUA";

fn write_function(reply: &mut Reply<'_>, function: &Function) {
    reply.map(3);
    reply.bulk_str("name");
    reply.bulk_str(&function.name);
    reply.bulk_str("description");
    match &function.description {
        Some(text) => reply.bulk(text),
        None => reply.null(),
    }
    reply.bulk_str("flags");
    reply.set(function.flags.names().count());
    function.flags.names().for_each(|name| reply.simple(name));
}

fn stats(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let scripting = &cx.server.scripting;
    let running = scripting.slow_functions.iter().find_map(|slot| slot.lock().clone());
    if running.is_none()
        && scripting.running.is_busy()
        && !scripting.running.is_busy_with_functions()
    {
        return Err(CommandError::busy(&cx.server.config, false));
    }
    // The arguments after the name of the function are the keys and values of any user.
    let shows_all = cx.server.key_filter(cx.client.user.as_deref(), args).shows_all();
    let reply = &mut cx.reply;
    reply.map(2);
    reply.bulk_str("running_script");
    match running {
        None => reply.null(),
        Some(function) => {
            reply.map(3);
            reply.bulk_str("name");
            reply.bulk_str(&function.name);
            reply.bulk_str("command");
            let command = function.command.iter().take(if shows_all { usize::MAX } else { 2 });
            reply.array(command.len());
            command.for_each(|arg| reply.bulk(arg));
            reply.bulk_str("duration_ms");
            reply.int(Instant::now().duration_since(function.started_at).as_millis() as i64);
        }
    }
    let registry = scripting.functions.get();
    reply.bulk_str("engines");
    reply.map(1);
    reply.bulk_str(ENGINE);
    reply.map(2);
    reply.bulk_str("libraries_count");
    reply.len_int(registry.libraries().len());
    reply.bulk_str("functions_count");
    reply.len_int(registry.function_count());
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.help(&[
        "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "DELETE <library-name>",
        "    Delete a library together with its functions.",
        "DUMP",
        "    Serialize all libraries for FUNCTION RESTORE.",
        "FLUSH [ASYNC|SYNC]",
        "    Delete all libraries. ASYNC frees memory in the background, SYNC immediately.",
        "    The default depends on lazyfree-lazy-user-flush.",
        "KILL",
        "    Stop the running function, unless it has written.",
        "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
        "    List the libraries that match <pattern> (default: all) and their functions.",
        "LOAD [REPLACE] <library-code>",
        "    Run the code of a library to register its functions. REPLACE overwrites an existing",
        "    library of the same name.",
        "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
        "    Load libraries from a FUNCTION DUMP payload. APPEND (the default) fails if one of \
         them",
        "    exists, REPLACE overwrites it, and FLUSH deletes all existing",
        "    libraries first.",
        "STATS",
        "    Report the running function and the library and function counts.",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&FUNCTION];
