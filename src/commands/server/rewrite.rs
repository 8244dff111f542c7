//! BGREWRITEAOF.

use tsubame_base::protocol::Args;

use crate::commands::{Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run};
use crate::persistence::aof::rewrite::{InProgress, RewriteStart, start_rewrite};

static BGREWRITEAOF: CommandSpec = CommandSpec {
    name: "bgrewriteaof",
    summary: "Rewrites the append-only file in the background.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING),
    run: Run::Local(bgrewriteaof),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&BGREWRITEAOF];

fn bgrewriteaof(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    match start_rewrite(cx.server) {
        // Inside a transaction, the rewrite starts after the transaction has been logged. Valkey
        // and Redis also reply "scheduled" in that case.
        Ok(RewriteStart::Started) if cx.can_block => {
            cx.reply.simple("Background append only file rewriting started");
        }
        Ok(_) => cx.reply.simple("Background append only file rewriting scheduled"),
        Err(InProgress) => {
            return Err(CommandError::err(
                "Background append only file rewriting already in progress",
            ));
        }
    }
    Ok(())
}
