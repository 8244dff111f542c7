//! The `redis` (alias `server`) table: the API through which scripts call the server.

use sha1::{Digest, Sha1};
use tsubame_base::Identity;
use tsubame_base::protocol::OwnedArgs;

use super::context::ScriptResp;
use super::convert::{self, TooDeep};
use super::errors::{push_error, raise_error, with_code};
use super::host::{CallOutcome, InvalidCommand, LogLevel};
use super::lua::{Frame, LuaResult, LuaType, NESTING_STACK_SLOTS, Raised, Scalar};
use super::number;
use super::sandbox::{add_function, add_library};

/// The reply buffer is freed after a command if it has grown beyond this size.
const REPLY_BUFFER_RETAINED_MAX: usize = 64 * 1024;

const REPL_AOF: u8 = 1;
const REPL_REPLICA: u8 = 2;

/// Adds the API for EVAL scripts to the globals on top of the stack.
pub(super) fn register_for_scripts(frame: &mut Frame<'_>) {
    add_tables(frame, frame.context().environment.identity, |frame| {
        add_function(frame, "replicate_commands", replicate_commands);
        add_function(frame, "breakpoint", breakpoint);
        add_function(frame, "debug", debug);
        register_common(frame);
    });
}

/// Adds the API for functions, which omits the deprecated and debugger functions.
pub(super) fn register_for_functions(frame: &mut Frame<'_>) {
    add_tables(frame, frame.context().environment.identity, register_common);
}

/// Adds `server` and `redis` to the globals on top of the stack. Both have logging, the versions,
/// and whatever `fill` adds to the table on top.
///
/// In Valkey, they are one table. With the `identity` of Redis, `redis` lacks the constants by which
/// scripts recognize Valkey, and `server` remains for the scripts that were written for Valkey.
pub(super) fn add_tables(frame: &mut Frame<'_>, identity: Identity, fill: fn(&mut Frame<'_>)) {
    let environment = &frame.context().environment;
    let tables: &[&[&str]] = identity.select(&[&["server"], &["redis"]], &[&["server", "redis"]]);
    for names in tables {
        frame.push_table(0, 32);
        add_function(frame, "log", log);
        add_numbers(
            frame,
            &[("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)],
        );
        add_version(frame, "REDIS", &environment.redis_version);
        if names.contains(&"server") {
            add_version(frame, "VALKEY", environment.valkey_version);
            frame.push_bytes(b"valkey");
            frame.raw_set_field(-2, b"SERVER_NAME");
        }
        fill(frame);
        add_library(frame, names);
    }
}

fn register_common(frame: &mut Frame<'_>) {
    add_function(frame, "call", call);
    add_function(frame, "pcall", pcall);
    add_function(frame, "setresp", setresp);
    add_function(frame, "error_reply", error_reply);
    add_function(frame, "status_reply", status_reply);
    add_function(frame, "sha1hex", sha1hex);
    add_function(frame, "set_repl", set_repl);
    add_function(frame, "acl_check_cmd", acl_check_cmd);
    add_numbers(
        frame,
        &[
            ("REPL_NONE", 0),
            ("REPL_AOF", REPL_AOF),
            ("REPL_REPLICA", REPL_REPLICA),
            ("REPL_SLAVE", REPL_REPLICA),
            ("REPL_ALL", REPL_AOF | REPL_REPLICA),
        ],
    );
}

fn add_numbers(frame: &mut Frame<'_>, numbers: &[(&str, u8)]) {
    for (name, number) in numbers {
        frame.push_number((*number).into());
        frame.raw_set_field(-2, name.as_bytes());
    }
}

fn add_version(frame: &mut Frame<'_>, prefix: &str, version: &str) {
    frame.push_bytes(version.as_bytes());
    frame.raw_set_field(-2, format!("{prefix}_VERSION").as_bytes());
    // One byte per version component.
    let number = version
        .split('.')
        .fold(0, |number: u32, part| number << 8 | part.parse::<u32>().unwrap_or_default());
    frame.push_number(number.into());
    frame.raw_set_field(-2, format!("{prefix}_VERSION_NUM").as_bytes());
}

// Commands ----------------------------------------------------------------------------------------

fn call(frame: &mut Frame<'_>) -> LuaResult {
    match run_command(frame) {
        Ok(CommandOutcome::Value) => Ok(1),
        Ok(CommandOutcome::Stopped(raised)) => Err(raised),
        Ok(CommandOutcome::Error) | Err(Raised) => Err(Raised),
    }
}

fn pcall(frame: &mut Frame<'_>) -> LuaResult {
    match run_command(frame) {
        Ok(CommandOutcome::Stopped(raised)) => Err(raised),
        // Both kinds of error leave an error table on top, which becomes the result.
        _ => Ok(1),
    }
}

enum CommandOutcome {
    Value,
    /// The command replied with an error, which is on top of the stack as a table.
    Error,
    /// The script must stop, even inside `pcall`.
    Stopped(Raised),
}

/// Runs the command given by the arguments and pushes its reply.
fn run_command(frame: &mut Frame<'_>) -> Result<CommandOutcome, Raised> {
    let context = frame.context();
    let mut args = context.args.borrow_mut();
    collect_command_args(frame, &mut args).map_err(|message| raise_error(frame, message))?;
    let mut reply = context.reply.borrow_mut();
    reply.clear();
    let resp = context.resp.get();
    match frame.with_host(|host| host.call(&args.view(), resp, &mut reply)) {
        Some(CallOutcome::Replied) => {}
        Some(CallOutcome::RepliedTickDue) => {
            if let Err(raised) = frame.charge_steps(usize::MAX) {
                return Ok(CommandOutcome::Stopped(raised));
            }
        }
        Some(CallOutcome::Abandoned) => return Ok(CommandOutcome::Stopped(frame.abandon())),
        None => {
            let message = "server.call can only be called inside a script";
            return Err(raise_error(frame, message));
        }
    }
    let failed = reply.first() == Some(&b'-');
    drop(reply);
    if push_reply(frame).is_err() {
        return Err(raise_error(frame, "reached lua stack limit"));
    }
    let mut reply = context.reply.borrow_mut();
    if reply.capacity() > REPLY_BUFFER_RETAINED_MAX {
        *reply = Vec::new();
    }
    Ok(if failed { CommandOutcome::Error } else { CommandOutcome::Value })
}

/// Converts the reply in the context's buffer and pushes it. If the arguments nearly fill the Lua
/// stack, this is done in a nested call, which gets its own stack space.
fn push_reply(frame: &mut Frame<'_>) -> Result<(), Raised> {
    if frame.check_stack(NESTING_STACK_SLOTS) {
        push_reply_in_frame(frame).map(|_| ())
    } else {
        frame.push_function(push_reply_in_frame, 0);
        frame.protected_call(0)
    }
}

fn push_reply_in_frame(frame: &mut Frame<'_>) -> LuaResult {
    let reply = frame.context().reply.borrow();
    match convert::push_reply(frame, &reply) {
        Ok(()) => Ok(1),
        Err(TooDeep) => Err(frame.raise_plain("")),
    }
}

/// Copies the arguments into `args`, or returns an error message.
fn collect_command_args(frame: &Frame<'_>, args: &mut OwnedArgs) -> Result<(), &'static str> {
    let select = |redis, valkey| frame.context().environment.identity.select(redis, valkey);
    if frame.arg_count() == 0 {
        return Err(select(
            "Please specify at least one argument for this redis lib call",
            "Please specify at least one argument for this call",
        ));
    }
    args.clear();
    for n in 1..=frame.arg_count() {
        let error = || {
            select(
                "Lua redis lib command arguments must be strings or integers",
                "Command arguments must be strings or integers",
            )
        };
        match frame.scalar_arg(n).ok_or_else(error)? {
            Scalar::String(bytes) => args.push(bytes),
            Scalar::Number(value) => args.push_with(|out| number::format_argument(out, value)),
        }
    }
    Ok(())
}

fn acl_check_cmd(frame: &mut Frame<'_>) -> LuaResult {
    let context = frame.context();
    let mut args = context.args.borrow_mut();
    collect_command_args(frame, &mut args).map_err(|message| raise_error(frame, message))?;
    match frame.with_host(|host| host.check_acl(&args.view())) {
        Some(Ok(allowed)) => {
            frame.push_boolean(allowed);
            Ok(1)
        }
        Some(Err(InvalidCommand::WrongArity)) => {
            Err(raise_error(frame, "Wrong number of args for server.acl_check_cmd()"))
        }
        Some(Err(InvalidCommand::Unknown)) | None => {
            Err(raise_error(frame, "Invalid command passed to server.acl_check_cmd()"))
        }
    }
}

// Replies -----------------------------------------------------------------------------------------

/// Returns the argument if there is exactly one and it is a string.
fn single_string_arg<'l>(frame: &Frame<'l>) -> Option<&'l [u8]> {
    (frame.arg_count() == 1 && frame.kind(1) == LuaType::String)
        .then(|| frame.arg_bytes(1))
        .flatten()
}

fn error_reply(frame: &mut Frame<'_>) -> LuaResult {
    match single_string_arg(frame) {
        Some(message) => {
            let message = message.strip_prefix(b"-").unwrap_or(message);
            push_error(frame, &with_code(message));
        }
        None => push_error(frame, b"ERR wrong number or type of arguments"),
    }
    Ok(1)
}

fn status_reply(frame: &mut Frame<'_>) -> LuaResult {
    if single_string_arg(frame).is_none() {
        push_error(frame, b"ERR wrong number or type of arguments");
        return Ok(1);
    }
    frame.push_table(0, 1);
    frame.push_copy(1);
    frame.raw_set_field(-2, b"ok");
    Ok(1)
}

// Other functions ---------------------------------------------------------------------------------

fn sha1hex(frame: &mut Frame<'_>) -> LuaResult {
    if frame.arg_count() != 1 {
        return Err(raise_error(frame, "wrong number of arguments"));
    }
    let digest = Sha1::digest(frame.arg_bytes(1).unwrap_or_default());
    frame.push_bytes(hex::encode(digest).as_bytes());
    Ok(1)
}

fn log(frame: &mut Frame<'_>) -> LuaResult {
    if frame.arg_count() < 2 {
        return Err(raise_error(frame, "server.log() requires two arguments or more."));
    }
    let Some(level) = frame.number(1) else {
        return Err(raise_error(frame, "First argument must be a number (log level)."));
    };
    let level = match level as i64 {
        0 => LogLevel::Debug,
        1 => LogLevel::Verbose,
        2 => LogLevel::Notice,
        3 => LogLevel::Warning,
        _ => return Err(raise_error(frame, "Invalid log level.")),
    };
    let mut message = Vec::new();
    for n in 2..=frame.arg_count() {
        let Some(text) = frame.arg_bytes(n) else { continue };
        if n > 2 {
            message.push(b' ');
        }
        message.extend_from_slice(text);
    }
    frame.with_host(|host| host.log(level, &message));
    Ok(0)
}

fn setresp(frame: &mut Frame<'_>) -> LuaResult {
    if frame.arg_count() != 1 {
        return Err(raise_error(frame, "server.setresp() requires one argument."));
    }
    let resp = match frame.number(1).map(|version| version as i64) {
        Some(2) => ScriptResp::Resp2,
        Some(3) => ScriptResp::Resp3,
        _ => return Err(raise_error(frame, "RESP version must be 2 or 3.")),
    };
    frame.context().resp.set(resp);
    Ok(0)
}

/// Only checks its argument. Every write is logged, because later writes can depend on it.
fn set_repl(frame: &mut Frame<'_>) -> LuaResult {
    if frame.arg_count() != 1 {
        return Err(raise_error(frame, "server.set_repl() requires one argument."));
    }
    let flags = frame.number(1).map_or(0, |flags| flags as i64);
    if !(0..=i64::from(REPL_AOF | REPL_REPLICA)).contains(&flags) {
        return Err(raise_error(
            frame,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(0)
}

/// A no-op for old scripts: since Redis 7, scripts are always replicated by their effects.
fn replicate_commands(frame: &mut Frame<'_>) -> LuaResult {
    frame.push_boolean(true);
    Ok(1)
}

/// Returns `false`, as Valkey does without a debugger.
fn breakpoint(frame: &mut Frame<'_>) -> LuaResult {
    frame.push_boolean(false);
    Ok(1)
}

/// Does nothing, as in Valkey without a debugger.
fn debug(_frame: &mut Frame<'_>) -> LuaResult {
    Ok(0)
}
