//! Records finished commands in the latency monitor and the command logs, without their secrets.

use tsubame_base::protocol::Args;
use tsubame_storage::stats::{CommandLog, CommandLogEntry, CommandLogKind, truncate_args};

use crate::server::Server;
use crate::server::command::{Command, Flags};
use crate::session::ClientInfo;

/// The measured cost of a command.
#[derive(Debug, Clone, Copy)]
pub(in crate::dispatch) struct CommandCost {
    pub micros: u64,
    pub reply_bytes: u64,
}

/// Adds a finished command to the latency monitor and the command logs whose thresholds it
/// reaches.
#[inline]
pub(in crate::dispatch) fn record_command(
    server: &Server,
    command: &Command,
    args: &Args<'_>,
    client: &ClientInfo,
    cost: CommandCost,
    now_ms: u64,
) {
    let config = &*server.config;
    let event = if command.flags.intersects(Flags::FAST) { "fast-command" } else { "command" };
    server.diagnostics.record_latency(config, event, cost.micros / 1000, now_ms);
    let is_over = |kind, value: u64| {
        let threshold = CommandLog::threshold(config, kind);
        threshold >= 0 && value as i64 >= threshold
    };
    let request_bytes = args.total_bytes() as u64;
    for (kind, value) in [
        (CommandLogKind::Slow, cost.micros),
        (CommandLogKind::LargeRequest, request_bytes),
        (CommandLogKind::LargeReply, cost.reply_bytes),
    ] {
        if is_over(kind, value) {
            append_entry(server, kind, value, command, args, client, now_ms);
        }
    }
}

#[cold]
fn append_entry(
    server: &Server,
    kind: CommandLogKind,
    value: u64,
    command: &Command,
    args: &Args<'_>,
    client: &ClientInfo,
    now_ms: u64,
) {
    if command.flags.intersects(Flags::SKIP_COMMANDLOG) {
        return;
    }
    let config = &*server.config;
    let names = client.names.lock();
    let mut args = truncate_args(config, args, |index| command.is_secret(args, index));
    // Append the trace as an argument, like other annotations, because clients expect a fixed
    // number of fields per entry.
    if let Some(trace) = &names.trace {
        args.push([&b"(trace "[..], &trace.parent, b")"].concat());
    }
    let (time, addr, name) = (now_ms / 1000, client.addr.clone(), names.name.clone());
    drop(names);
    let entry = CommandLogEntry { id: 0, time, value, args, addr, name };
    server.diagnostics.commands.add(config, kind, entry);
}
