//! FUNCTION LOAD, DUMP and RESTORE.
//!
//! The code of a library runs before any lock is taken, because it may be slow. The registry is
//! then replaced under the barrier, so that the log and snapshots see the change at the same
//! position.

use std::time::Duration;

use tsubame_base::protocol::{Args, escape_arg};
use tsubame_scripting::functions::{LibraryError, LibrarySource, Registry};
use tsubame_storage::rdb;
use tsubame_storage::rdb::{Encoder, Format};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, ManualCx, Run,
};
use crate::persistence::save::accepts_newer_rdb;

/// Time limit for the top-level code of a library, as in Valkey.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);

/// A more generous limit for replay: the library already loaded in time on the primary or before
/// the restart.
const REPLAY_LOAD_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) static LOAD: CommandSpec = CommandSpec {
    name: "load",
    summary: "Loads a function library from its source code.",
    since: "7.0.0",
    complexity: "O(1) (considering compilation time is redundant)",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::NOSCRIPT),
    acl: Acl::SCRIPTING,
    args: &[Arg::pure_token("replace", "REPLACE").optional(), Arg::string("function-code")],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    run: Run::Manual(load),
    ..CommandSpec::DEFAULT
};

pub(super) static DUMP: CommandSpec = CommandSpec {
    name: "dump",
    summary: "Serializes all libraries for FUNCTION RESTORE.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of functions",
    group: Group::Scripting,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT,
    acl: Acl::SCRIPTING,
    run: Run::Local(dump),
    ..CommandSpec::DEFAULT
};

pub(super) static RESTORE: CommandSpec = CommandSpec {
    name: "restore",
    summary: "Loads libraries from a FUNCTION DUMP payload.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of functions on the payload",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::NOSCRIPT),
    acl: Acl::SCRIPTING,
    args: &[
        Arg::string("serialized-value"),
        Arg::one_of(
            "policy",
            &[
                Arg::pure_token("flush", "FLUSH"),
                Arg::pure_token("append", "APPEND"),
                Arg::pure_token("replace", "REPLACE"),
            ],
        )
        .optional(),
    ],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    run: Run::Manual(restore),
    ..CommandSpec::DEFAULT
};

fn to_command_error(error: LibraryError) -> CommandError {
    CommandError::text(error.to_string())
}

fn load(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let code_index = args.len() - 1;
    if let Some(index) = (2..code_index).find(|&index| !args.is(index, "replace")) {
        let option = escape_arg(args.at(index));
        return Err(CommandError::text(format!("Unknown option given: {option}")));
    }
    let replace = code_index > 2;
    let scripting = &cx.server.scripting;
    let functions = &scripting.functions;
    let source = LibrarySource::parse(args.at(code_index)).map_err(to_command_error)?;
    if !replace && functions.get().library(&source.name).is_some() {
        return Err(to_command_error(LibraryError::LibraryExists(source.name)));
    }
    let timeout = if cx.is_replay { REPLAY_LOAD_TIMEOUT } else { LOAD_TIMEOUT };
    let library = scripting.with_engine(|engine| {
        engine.refresh(functions);
        engine.create_library(&source, timeout)
    });
    let library = library.map_err(to_command_error)?;
    update_registry(cx, |registry| registry.with_library(library.clone(), replace))?;
    scripting.on_libraries_changed(cx.worker);
    cx.reply.bulk_str(&library.name);
    Ok(())
}

/// Replaces the registry with the result of `update`, under the barrier.
fn update_registry(
    cx: &mut ManualCx<'_>,
    update: impl FnOnce(&Registry) -> Result<Registry, LibraryError>,
) -> CommandResult {
    let functions = &cx.server.scripting.functions;
    cx.with_barrier(|ks| {
        functions.replace(update(&functions.get())?);
        ks.non_key_changed();
        Ok(())
    })?
    .map_err(to_command_error)
}

fn dump(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    // Use the oldest RDB version that supports functions. The encoding has not changed since, so
    // every server accepts the payload.
    let encoder =
        Encoder { format: Format::Redis10, compress: cx.server.config.rdbcompression.get() };
    let registry = cx.server.scripting.functions.get();
    let codes = registry.libraries().map(|library| &*library.code);
    cx.reply.bulk(&rdb::dump_functions(&encoder, codes));
    Ok(())
}

/// How FUNCTION RESTORE treats existing libraries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RestorePolicy {
    Flush,
    Append,
    Replace,
}

fn restore(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let policy = match args.len() {
        3 => RestorePolicy::Append,
        4 if args.is(3, "append") => RestorePolicy::Append,
        4 if args.is(3, "replace") => RestorePolicy::Replace,
        4 if args.is(3, "flush") => RestorePolicy::Flush,
        4 => {
            return Err(CommandError::err(
                "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => return Err(CommandError::subcommand_syntax(args)),
    };
    let payload_error = |error: rdb::FunctionsError| CommandError::text(error.to_string());
    let scripting = &cx.server.scripting;
    let timeout = if cx.is_replay { REPLAY_LOAD_TIMEOUT } else { LOAD_TIMEOUT };
    let mut restored = Registry::default();
    let payload = cx.server.debug.prepare_payload(args.at(2));
    let accepts_newer_rdb = accepts_newer_rdb(cx.server);
    scripting.with_engine(|engine| {
        engine.refresh(&scripting.functions);
        for code in rdb::restore_functions(&payload, accepts_newer_rdb).map_err(payload_error)? {
            let code = code.map_err(payload_error)?;
            restored =
                restored.with_source(engine, &code, timeout, false).map_err(to_command_error)?;
        }
        Ok::<_, CommandError>(())
    })?;
    update_registry(cx, |registry| match policy {
        RestorePolicy::Flush => Ok(restored),
        RestorePolicy::Append => registry.merged(&restored, false),
        RestorePolicy::Replace => registry.merged(&restored, true),
    })?;
    cx.reply.ok();
    Ok(())
}
