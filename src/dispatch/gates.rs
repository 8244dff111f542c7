//! The gates that a command passes before it is run or queued.

use super::access;
use super::core::Core;
use super::script;
use crate::acl::Context;
use crate::commands::{Command, CommandError, CommandResult, CommandTable, Flags, Run};
use crate::keyspace::Key;
use crate::persistence::Obstacle;
use crate::protocol::{Args, shown};
use crate::server::Server;
use crate::session::{Client, ClientFlags};
use crate::shard::ShardSet;

/// Finds the command, or the subcommand, that `args` name.
pub(super) fn lookup(args: &Args<'_>) -> Result<&'static Command, CommandError> {
    let table = CommandTable::get();
    let name = args.at(0);
    let command = table.find(name).ok_or_else(|| unknown(args))?;
    if !command.has_subcommands() || args.len() == 1 {
        return Ok(command);
    }
    table.find_sub(command, args.at(1)).ok_or_else(|| {
        CommandError::text(format!(
            "unknown subcommand '{}'. Try {} HELP.",
            printable(args.at(1), 128),
            printable(&name.to_ascii_uppercase(), 128)
        ))
    })
}

/// Whether the request is a line of HTTP.
pub(super) fn is_http(args: &Args<'_>) -> bool {
    [b"post".as_slice(), b"host:"].iter().any(|word| args.at(0).eq_ignore_ascii_case(word))
}

fn unknown(args: &Args<'_>) -> CommandError {
    let mut text =
        format!("unknown command '{}', with args beginning with: ", printable(args.at(0), 128));
    let mut shown = 0;
    for arg in args.from(1).iter() {
        if shown >= 128 {
            break;
        }
        let end = memchr::memchr(0, arg).unwrap_or(arg.len()).min(128 - shown);
        text.push_str(&format!("'{}' ", printable(arg, end)));
        shown += end + 3;
    }
    CommandError::text(text)
}

/// At most `max` bytes of client input for an error text, and none from a NUL on, where the text
/// ends in the peers; line ends are blanked by the writer.
fn printable(bytes: &[u8], max: usize) -> String {
    shown(&bytes[..bytes.len().min(max)])
}

/// Whether a command wants, for all that is known, no key that a busy script has.
fn passes_by_scripts(core: &Core, client: &Client, command: &Command, args: &Args<'_>) -> bool {
    let is_busy = |name: &[u8]| core.server.store.leaving.is_busy(Key::new(name).hash);
    let passes = |command: &Command, args: &Args<'_>| {
        let keys = command.keys(args).unwrap_or_default();
        match command.spec.run {
            // PING is how tools find out, as in Valkey. And what an operator orders may wait for the script: CLIENT PAUSE would
            // keep him from killing it.
            Run::Local(_) => command.spec.name != "ping" && !command.flags.has(Flags::ADMIN),
            Run::OnShard(_) | Run::Reaching(_) | Run::Script { .. } => {
                !keys.is_empty() && !keys.iter().any(|key| is_busy(args.at(key.index)))
            }
            _ => command.full_name == "info",
        }
    };
    // It has begun once, and found that its keys are not enough.
    let wants_all = client.wider.as_deref() == Some(&ShardSet::ALL);
    if wants_all || !core.server.scripting.running.are_busy_ones_aside() {
        return false;
    }
    match (command.spec.run, &client.multi) {
        (Run::Exec, Some(multi)) => {
            multi.queue.iter().all(|queued| passes(queued.command, &queued.args.view()))
                && !client.watched.iter().any(|watched| is_busy(&watched.key))
        }
        _ => passes(command, args),
    }
}

/// What a client is told while a script or function runs for too long.
pub(super) fn busy_script(server: &Server) -> CommandError {
    CommandError::busy(&server.config, server.scripting.running.is_busy_with_functions())
}

/// Whether a command is run while a script is busy. SHUTDOWN is so flagged, but for NOSAVE alone.
pub(super) fn may_interrupt_script(command: &Command, args: &Args<'_>) -> bool {
    command.flags.has(Flags::ALLOW_BUSY)
        && (command.full_name != "shutdown" || (1..args.len()).any(|at| args.is(at, "nosave")))
}

/// Whether a client may ask for this at all: `Err` is the reply.
pub(super) fn admit(
    core: &mut Core,
    client: &Client,
    command: &'static Command,
    args: &Args<'_>,
) -> Result<(), CommandError> {
    if core.server.is_stranger(client) && !command.flags.has(Flags::NO_AUTH) {
        return Err(CommandError::NoAuth);
    }
    if !command.spec.arity.accepts(args.len())
        || matches!(command.spec.run, crate::commands::Run::Container)
    {
        return Err(CommandError::WrongArity(command.full_name.clone()));
    }
    if let Some(permission) = command.spec.permission
        && !permission(&core.server.config).allows(client.is_local())
    {
        return Err(not_permitted(command));
    }
    if client.multi.is_some() && command.flags.has(Flags::NO_MULTI) {
        return Err(CommandError::text(format!(
            "Command '{}' not allowed inside a transaction",
            command.full_name
        )));
    }
    let context = if client.multi.is_some() { Context::Multi } else { Context::Toplevel };
    access::check(core, client, command, args, context).map_err(|denied| denied.error())
}

/// Whether the command can run now, once it is known that this node serves its keys: `Err` is the reply.
pub(super) fn check(
    core: &Core,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) -> Result<(), CommandError> {
    if client.flags.has(ClientFlags::PUBSUB) && !client.is_resp3() && !command.spec.runs_subscribed
    {
        return Err(CommandError::text(format!(
            "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
             allowed in this context",
            command.full_name
        )));
    }
    if core.server.scripting.running.is_busy()
        && !may_interrupt_script(command, args)
        && !passes_by_scripts(core, client, command, args)
    {
        return Err(busy_script(&core.server));
    }
    if core.server.persistence.has_obstacles() {
        check_persistence(core, client, command, args)?;
    }
    let server = &core.server;
    let is_or_runs = |flag| runs(server, client, command, args, |flags| flags.has(flag));
    if core.ceiling.is_out && is_or_runs(Flags::DENYOOM) {
        return Err(CommandError::OutOfMemory);
    }
    if server.lacks_replicas() && is_or_runs(Flags::WRITE) {
        return Err(CommandError::NoReplicas);
    }
    if server.refuses_writes() && is_or_runs(Flags::WRITE) {
        return Err(CommandError::ReadOnly);
    }
    if server.is_stale() && runs(server, client, command, args, |f| !f.has(Flags::STALE)) {
        return Err(match server.has_partial_transaction() {
            true => CommandError::PartialTransaction,
            false => CommandError::PrimaryDown,
        });
    }
    // The peers take a monitor for a kind of replica, and word it so.
    let touches_data = Flags::READONLY.or(Flags::WRITE).or(Flags::MAY_REPLICATE);
    if client.flags.has(ClientFlags::MONITOR) && is_or_runs(touches_data) {
        return Err(CommandError::err("Replica can't interact with the keyspace"));
    }
    Ok(())
}

/// Commands that need data wait for them to be loaded. Where saves fail that somebody relies on, nothing is written,
/// and PING, by which many judge a server, tells.
fn check_persistence(
    core: &Core,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
) -> CommandResult {
    let Server { persistence, config, .. } = &**core.server;
    let name = config.product_name();
    let server = &core.server;
    let needs_data = || runs(server, client, command, args, |flags| !flags.has(Flags::LOADING));
    if persistence.refuses(Obstacle::Loading) && needs_data() {
        return Err(CommandError::Loading(name));
    }
    let writes = |flags: Flags| flags.has(Flags::WRITE);
    let is_told = command.spec.name == "ping" || runs(&core.server, client, command, args, writes);
    if is_told { check_disk(&core.server) } else { Ok(()) }
}

/// Whether what is written now would be kept, where somebody relies on that.
pub(super) fn check_disk(server: &Server) -> CommandResult {
    let Server { persistence, config, .. } = server;
    if persistence.refuses(Obstacle::Unsaved) {
        return Err(CommandError::Unsaved(config.product_name()));
    }
    if persistence.refuses(Obstacle::Unwritten) {
        return Err(CommandError::Unwritten(persistence.aof_failure()));
    }
    Ok(())
}

fn not_permitted(command: &Command) -> CommandError {
    let name = command.full_name.split('|').next().unwrap_or_default();
    CommandError::text(format!(
        "{} command not allowed. If the enable-{name}-command option is set to \"local\", you can run \
         it from a local connection, otherwise you need to set this option in the configuration file, \
         and then restart the server.",
        name.to_ascii_uppercase()
    ))
}

/// Whether the flags of a command are such, or it is an EXEC of one whose are.
pub(super) fn runs(
    server: &Server,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
    are_such: impl Fn(Flags) -> bool,
) -> bool {
    let queue = client.multi.iter().filter(|_| command.spec.name == "exec").flat_map(|m| &m.queue);
    are_such(script::flags_of(server, command, args))
        || queue
            .into_iter()
            .any(|queued| are_such(script::flags_of(server, queued.command, &queued.args.view())))
}
