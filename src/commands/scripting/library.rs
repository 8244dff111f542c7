//! FUNCTION LOAD, DUMP and RESTORE.
//!
//! The code of a library runs before any lock is taken, because it may be slow. The registry is
//! then replaced under the barrier, so that the log and snapshots see the change at the same
//! position.

use std::time::Duration;

use tsubame_base::protocol::{Args, escape_arg};
use tsubame_scripting::functions::{
    FunctionEngine, Library, LibraryError, LibrarySource, Registry,
};
use tsubame_storage::rdb;
use tsubame_storage::rdb::{Encoder, Format};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, ManualCx, Run,
    SharedCx, SharedEdit, When,
};
use crate::node::shared_config::functions as shared;
use crate::persistence::save::accepts_newer_rdb;
use crate::server::Server;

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
    // The new code would run with the permissions of everyone who calls the old one.
    needs_all_keys: When::If(|args| args.len() > 3),
    shared: Some(SharedEdit::functions(load_shared)),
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
    reveals_data: When::Always,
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
    needs_all_keys: When::If(|args| args.len() > 3 && !args.is(3, "append")),
    shared: Some(SharedEdit::functions(restore_shared)),
    run: Run::Manual(restore),
    ..CommandSpec::DEFAULT
};

fn to_command_error(error: LibraryError) -> CommandError {
    use LibraryError::{FunctionExists, LibraryExists, RestoredLibraryExists};
    let reply = CommandError::text(error.to_string());
    match error {
        LibraryExists(_) | RestoredLibraryExists(_) | FunctionExists(_) => reply.into_conflict(),
        _ => reply,
    }
}

fn load(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let (source, replace) = parse_load(args)?;
    let scripting = &cx.server.scripting;
    let functions = &scripting.functions;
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

fn load_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    let (source, replace) = parse_load(args)?;
    let library = cx.server.scripting.new_engine().create_library(&source, LOAD_TIMEOUT);
    let library = library.map_err(to_command_error)?;
    let replace = replace || !conflicts(cx, &library);
    update_shared(cx, |registry| registry.with_library(library, replace))?;
    cx.reply.bulk_str(&source.name);
    Ok(())
}

/// Returns the source, and whether it may replace a library.
fn parse_load<'a>(args: &Args<'a>) -> Result<(LibrarySource<'a>, bool), CommandError> {
    let code_index = args.len() - 1;
    if let Some(index) = (2..code_index).find(|&index| !args.is(index, "replace")) {
        let option = escape_arg(args.at(index));
        return Err(CommandError::text(format!("Unknown option given: {option}")));
    }
    Ok((LibrarySource::parse(args.at(code_index)).map_err(to_command_error)?, code_index > 2))
}

/// Returns `true` if a shared library has the same name and other code. Identical code is no
/// conflict, because cluster clients send their command to every primary.
fn conflicts(cx: &SharedCx<'_>, library: &Library) -> bool {
    cx.entries.get(library.name.as_bytes()).is_some_and(|code| **code != *library.code)
}

fn update_shared(
    cx: &mut SharedCx<'_>,
    update: impl FnOnce(&Registry) -> Result<Registry, LibraryError>,
) -> CommandResult {
    let updated = shared::decode(cx.server, cx.entries).and_then(|registry| update(&registry));
    *cx.entries = shared::encode(&updated.map_err(to_command_error)?);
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
    let encoder = Encoder {
        format: Format::Redis10,
        compress: cx.server.config.rdbcompression.get().is_on(),
    };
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

impl RestorePolicy {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        Ok(match args.len() {
            3 => Self::Append,
            4 if args.is(3, "append") => Self::Append,
            4 if args.is(3, "replace") => Self::Replace,
            4 if args.is(3, "flush") => Self::Flush,
            4 => {
                return Err(CommandError::err(
                    "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                ));
            }
            _ => return Err(CommandError::subcommand_syntax(args)),
        })
    }

    fn apply(self, registry: &Registry, restored: Registry) -> Result<Registry, LibraryError> {
        match self {
            Self::Flush => Ok(restored),
            Self::Append => registry.merged(&restored, false),
            Self::Replace => registry.merged(&restored, true),
        }
    }
}

fn restore(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let policy = RestorePolicy::parse(args)?;
    let scripting = &cx.server.scripting;
    let timeout = if cx.is_replay { REPLAY_LOAD_TIMEOUT } else { LOAD_TIMEOUT };
    let restored = scripting.with_engine(|engine| {
        engine.refresh(&scripting.functions);
        load_payload(cx.server, engine, args.at(2), timeout)
    })?;
    update_registry(cx, |registry| policy.apply(registry, restored))?;
    cx.reply.ok();
    Ok(())
}

fn restore_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    let mut policy = RestorePolicy::parse(args)?;
    let engine = &mut cx.server.scripting.new_engine();
    let restored = load_payload(cx.server, engine, args.at(2), LOAD_TIMEOUT)?;
    if policy == RestorePolicy::Append && !restored.libraries().any(|it| conflicts(cx, it)) {
        policy = RestorePolicy::Replace;
    }
    update_shared(cx, |registry| policy.apply(registry, restored))?;
    cx.reply.ok();
    Ok(())
}

/// Loads the libraries of a `FUNCTION DUMP` payload into a new registry.
fn load_payload(
    server: &Server,
    engine: &mut FunctionEngine,
    payload: &[u8],
    timeout: Duration,
) -> Result<Registry, CommandError> {
    let payload_error =
        |error: rdb::FunctionsError| CommandError::InvalidPayload(error.to_string());
    let (payload, mut restored) = (server.debug.prepare_payload(payload), Registry::default());
    for code in
        rdb::restore_functions(&payload, accepts_newer_rdb(server)).map_err(payload_error)?
    {
        let code = code.map_err(payload_error)?;
        restored = restored.with_source(engine, &code, timeout, false).map_err(to_command_error)?;
    }
    Ok(restored)
}
