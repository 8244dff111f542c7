//! Admission checks, which a command must pass before it is run or queued.

use tsubame_acl::DenialContext;
use tsubame_base::protocol::{Args, escape_arg};
use tsubame_consensus::Admission;

use super::access;
use super::executor::Executor;
use super::script;
use super::shared_edit::{IN_TRANSACTION, SharedCall};
use crate::server::command::{Command, CommandError, CommandResult, CommandTable, Flags, Run};
use crate::server::{Client, RejectReason, Server};
use crate::session::ClientFlags;

/// Returns the command or subcommand that `args` names.
pub(super) fn lookup(args: &Args<'_>) -> Result<&'static Command, CommandError> {
    let table = CommandTable::get();
    let name = args.at(0);
    let command = table.find(name).ok_or_else(|| unknown_command_error(args))?;
    if !command.has_subcommands() || args.len() == 1 {
        return Ok(command);
    }
    table.find_subcommand(command, args.at(1)).ok_or_else(|| {
        CommandError::text(format!(
            "unknown subcommand '{}'. Try {} HELP.",
            printable(args.at(1), 128),
            printable(&name.to_ascii_uppercase(), 128)
        ))
    })
}

/// Returns `true` if the request looks like a line of an HTTP request.
pub(super) fn is_http(args: &Args<'_>) -> bool {
    [b"post".as_slice(), b"host:"].iter().any(|word| args.at(0).eq_ignore_ascii_case(word))
}

fn unknown_command_error(args: &Args<'_>) -> CommandError {
    let mut text =
        format!("unknown command '{}', with args beginning with: ", printable(args.at(0), 128));
    let mut shown_bytes = 0;
    for arg in args.from(1).iter() {
        if shown_bytes >= 128 {
            break;
        }
        let end = memchr::memchr(0, arg).unwrap_or(arg.len()).min(128 - shown_bytes);
        text.push_str(&format!("'{}' ", printable(arg, end)));
        shown_bytes += end + 3;
    }
    CommandError::text(text)
}

/// Formats client input for an error message: at most `max` bytes, and only up to the first NUL, as
/// in Valkey. The reply writer replaces line breaks with spaces.
fn printable(bytes: &[u8], max: usize) -> String {
    escape_arg(&bytes[..bytes.len().min(max)])
}

/// Returns `true` if the command may be attempted while a script is busy. It still gets `BUSY` if
/// it turns out to need a locked key.
fn may_run_beside_busy_scripts(
    server: &Server,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) -> bool {
    let may_run = |command: &Command, args: &Args<'_>| match command.spec.run {
        // Tools use `PING` to detect a busy script, as in Valkey. Admin commands may wait for the
        // script: `CLIENT PAUSE`, for example, would then prevent the operator from killing it.
        Run::Local(_) => command.spec.name != "ping" && !command.flags.intersects(Flags::ADMIN),
        Run::OnShard(_) | Run::Extending(_) | Run::Script { .. } => {
            command.keys(args).is_some_and(|keys| !keys.is_empty())
        }
        _ => command.full_name == "info",
    };
    !server.scripting.running.blocks_all()
        && match (command.spec.run, &client.multi) {
            (Run::Exec, Some(multi)) => {
                multi.queue.iter().all(|queued| may_run(queued.command, &queued.args.view()))
            }
            _ => may_run(command, args),
        }
}

/// Returns the `BUSY` error for the script or function that is running too long.
pub(super) fn busy_script_error(server: &Server) -> CommandError {
    CommandError::busy(&server.config, server.scripting.running.is_busy_with_functions())
}

/// Returns `true` if the command may run while a script is busy. `SHUTDOWN` has the flag but
/// qualifies only with `NOSAVE`.
pub(super) fn is_allowed_while_busy(command: &Command, args: &Args<'_>) -> bool {
    command.flags.intersects(Flags::ALLOW_BUSY)
        && (command.full_name != "shutdown" || (1..args.len()).any(|at| args.is(at, "nosave")))
}

/// Checks the request itself: authentication, arity, protected commands, use inside `MULTI`, and
/// ACLs.
pub(super) fn check_request(
    executor: &mut Executor,
    client: &Client,
    command: &'static Command,
    args: &Args<'_>,
) -> Result<(), CommandError> {
    if executor.server.is_unauthenticated(client) && !command.flags.intersects(Flags::NO_AUTH) {
        return Err(CommandError::NoAuth);
    }
    if !command.spec.arity.accepts(args.len())
        || matches!(command.spec.run, crate::server::command::Run::Container)
    {
        return Err(CommandError::WrongArity(command.full_name.clone()));
    }
    if let Some(permission) = command.spec.permission
        && !permission(&executor.server.config).allows(client.is_local())
    {
        return Err(protected_command_error(command));
    }
    if client.multi.is_some() && command.flags.intersects(Flags::NO_MULTI) {
        return Err(CommandError::text(format!(
            "Command '{}' not allowed inside a transaction",
            command.full_name
        )));
    }
    if client.multi.is_some() && SharedCall::find(&executor.server, client, command, args).is_some()
    {
        return Err(IN_TRANSACTION);
    }
    let context =
        if client.multi.is_some() { DenialContext::Multi } else { DenialContext::Toplevel };
    access::check(executor, client, command, args, context).map_err(|denied| denied.error())
}

/// Returns whether strong consistency allows the command now.
#[inline]
pub(super) fn check_lease(
    executor: &Executor,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) -> Admission {
    let accesses_data = || {
        let has_data_flag = |flags: Flags| flags.intersects(Flags::READONLY.union(Flags::WRITE));
        matches!(command.spec.run, Run::Exec | Run::Script { .. })
            || command.spec.reveals_data.applies_to(args)
            // A client that only publishes must also learn that its node is cut off.
            || command.spec.publishes() && executor.server.is_group()
            || any_command_flags(&executor.server, client, command, args, has_data_flag)
    };
    match executor.server.data_admission() {
        admission @ (Admission::Wait | Admission::Refuse) if accesses_data() => admission,
        _ => Admission::Run,
    }
}

/// Checks that the state of the client and the server allows the command now. Called after slot
/// ownership has been verified.
pub(super) fn check_state(
    executor: &Executor,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) -> Result<(), CommandError> {
    if client.flags.intersects(ClientFlags::PUBSUB)
        && !client.is_resp3()
        && !command.spec.allowed_when_subscribed
    {
        return Err(CommandError::text(format!(
            "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
             allowed in this context",
            command.full_name
        )));
    }
    if executor.server.scripting.running.is_busy()
        && !is_allowed_while_busy(command, args)
        && !may_run_beside_busy_scripts(&executor.server, client, command, args)
    {
        return Err(busy_script_error(&executor.server));
    }
    if executor.server.status.has_reject_reasons() {
        check_persistence(executor, client, command, args)?;
    }
    let server = &executor.server;
    let has_flag =
        |flag| any_command_flags(server, client, command, args, |flags| flags.intersects(flag));
    if executor.eviction.is_oom && has_flag(Flags::DENYOOM) {
        return Err(CommandError::OutOfMemory);
    }
    if server.lacks_replicas() && has_flag(Flags::WRITE) {
        return Err(CommandError::NoReplicas);
    }
    if server.refuses_writes() && has_flag(Flags::WRITE) {
        return Err(CommandError::ReadOnly);
    }
    if server.is_stale()
        && any_command_flags(server, client, command, args, |f| !f.intersects(Flags::STALE))
    {
        return Err(match server.has_partial_transaction() {
            true => CommandError::PartialTransaction,
            false => CommandError::PrimaryDown,
        });
    }
    // Valkey treats a monitor as a kind of replica, hence the wording.
    let touches_data = Flags::READONLY.union(Flags::WRITE).union(Flags::MAY_REPLICATE);
    if client.flags.intersects(ClientFlags::MONITOR) && has_flag(touches_data) {
        return Err(CommandError::err("Replica can't interact with the keyspace"));
    }
    Ok(())
}

/// Rejects commands that need data while the data set is loading. While persistence is failing,
/// rejects writes and also `PING`, which health checks rely on.
fn check_persistence(
    executor: &Executor,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) -> CommandResult {
    let Server { status, config, .. } = &**executor.server;
    let name = config.product_name();
    let server = &executor.server;
    let needs_data = || {
        any_command_flags(server, client, command, args, |flags| !flags.intersects(Flags::LOADING))
    };
    if status.is_rejecting(RejectReason::Loading) && needs_data() {
        return Err(CommandError::Loading(name));
    }
    let writes = |flags: Flags| flags.intersects(Flags::WRITE);
    let checks_disk = command.spec.name == "ping"
        || any_command_flags(&executor.server, client, command, args, writes);
    if checks_disk { check_disk(&executor.server) } else { Ok(()) }
}

/// Checks that the state of the server allows a script to write.
pub(super) fn check_script_write(server: &Server) -> CommandResult {
    if server.refuses_writes() {
        return Err(CommandError::ReadOnly);
    }
    check_disk(server)?;
    if server.lacks_replicas() { Err(CommandError::NoReplicas) } else { Ok(()) }
}

/// Returns the settings that [`check_script_write`] depends on, in order to detect a change.
pub(super) fn write_settings(server: &Server) -> impl PartialEq + use<> {
    let config = &server.config;
    let min_replicas = (config.min_replicas_to_write.get(), config.min_replicas_max_lag.get());
    (server.refuses_writes(), min_replicas, config.stop_writes_on_bgsave_error.get())
}

/// Returns a `MISCONF` error if writes must be refused because RDB saves or AOF writes are failing.
fn check_disk(server: &Server) -> CommandResult {
    let Server { status, config, .. } = server;
    if status.is_rejecting(RejectReason::SaveFailed) {
        return Err(CommandError::RdbSaveFailed(config.product_name()));
    }
    if status.is_rejecting(RejectReason::AofWriteFailed) {
        return Err(CommandError::AofWriteFailed(status.aof_failure()));
    }
    Ok(())
}

fn protected_command_error(command: &Command) -> CommandError {
    let name = command.full_name.split('|').next().unwrap_or_default();
    CommandError::text(format!(
        "{} command not allowed. If the enable-{name}-command option is set to \"local\", you can run \
         it from a local connection, otherwise you need to set this option in the configuration file, \
         and then restart the server.",
        name.to_ascii_uppercase()
    ))
}

/// Returns `true` if `predicate` holds for the flags of the command or, for `EXEC`, of any queued
/// command.
pub(super) fn any_command_flags(
    server: &Server,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
    predicate: impl Fn(Flags) -> bool,
) -> bool {
    let queue = client.multi.iter().filter(|_| command.spec.name == "exec").flat_map(|m| &m.queue);
    predicate(script::effective_flags(server, command, args))
        || queue.into_iter().any(|queued| {
            predicate(script::effective_flags(server, queued.command, &queued.args.view()))
        })
}
