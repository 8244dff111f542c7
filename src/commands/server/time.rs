//! TIME.

use tsubame_base::protocol::Args;

use crate::commands::{Arity, CommandResult, CommandSpec, Cx, Flags, Group, Run};

static TIME: CommandSpec = CommandSpec {
    name: "time",
    summary: "Returns the current Unix time of the server in seconds and microseconds.",
    since: "2.6.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
    tips: &["nondeterministic_output"],
    run: Run::Local(time),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&TIME];

fn time(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let now = cx.ks.now_us();
    cx.reply.array(2);
    cx.reply.bulk_int((now / 1_000_000) as i64);
    cx.reply.bulk_int((now % 1_000_000) as i64);
    Ok(())
}
