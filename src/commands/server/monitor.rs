//! MONITOR: streams every executed command to the connection.

use tsubame_base::protocol::Args;

use crate::commands::{Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run};
use crate::session::ClientFlags;

static MONITOR: CommandSpec = CommandSpec {
    name: "monitor",
    summary: "Streams every command that the server executes.",
    since: "1.0.0",
    complexity: "",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    run: Run::Local(monitor),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&MONITOR];

fn monitor(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    if !cx.can_block {
        return Err(CommandError::err("MONITOR isn't allowed for DENY BLOCKING client"));
    }
    if !cx.client.flags.intersects(ClientFlags::MONITOR) {
        cx.client.set_flag(ClientFlags::MONITOR, true);
        cx.server.messaging.monitors.add(&cx.client.info);
        if cx.client.has_forbidden_stream() {
            cx.client.set_flag(ClientFlags::CLOSE_ASAP, true);
        }
    }
    cx.reply.ok();
    Ok(())
}
