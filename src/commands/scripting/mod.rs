//! Commands for Lua scripts (EVAL, EVALSHA, SCRIPT) and functions (FCALL, FUNCTION).

mod eval;
mod fcall;
mod function;
mod library;
mod script;

use tsubame_base::protocol::Args;
use tsubame_scripting::KillOutcome;

use super::{CommandError, CommandResult, CommandSpec, Cx, ManualCx};

pub(super) static COMMANDS: &[&[&CommandSpec]] =
    &[eval::COMMANDS, fcall::COMMANDS, function::COMMANDS, script::COMMANDS];

/// How SCRIPT FLUSH and FUNCTION FLUSH free memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FlushMode {
    Default,
    Sync,
    Async,
}

impl FlushMode {
    /// Returns `true` if the memory should be freed in the background.
    fn is_async(self, cx: &Cx<'_>) -> bool {
        match self {
            Self::Default => cx.server.config.lazyfree_lazy_user_flush.get(),
            Self::Sync => false,
            Self::Async => true,
        }
    }
}

/// Parses the optional mode after FLUSH. Returns `None` if the arguments are invalid.
fn parse_flush_mode(args: &Args<'_>) -> Option<FlushMode> {
    match args.len() {
        2 => Some(FlushMode::Default),
        3 if args.is(2, "sync") => Some(FlushMode::Sync),
        3 if args.is(2, "async") => Some(FlushMode::Async),
        _ => None,
    }
}

const UNKILLABLE: &str = "Sorry the script already executed write commands against the dataset. You \
can either wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE \
command.";

/// SCRIPT KILL and FUNCTION KILL: stops the busy script or function, unless it has written. As in
/// Valkey, it first waits for a running one to end or to become busy.
fn kill(cx: &mut ManualCx<'_>, is_function: bool) -> CommandResult {
    if !cx.server.scripting.running.is_busy() {
        cx.with_barrier(|_| ())?;
    }
    match cx.server.scripting.running.kill(is_function) {
        KillOutcome::Killed => {
            cx.reply.ok();
            Ok(())
        }
        KillOutcome::NotBusy => Err(CommandError::NotBusy),
        KillOutcome::OtherKind => Err(CommandError::busy(&cx.server.config, !is_function)),
        KillOutcome::Unkillable => Err(CommandError::Unkillable(UNKILLABLE.into())),
    }
}
