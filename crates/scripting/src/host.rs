//! The interface through which a running script accesses the server.

use tsubame_base::protocol::Args;

use super::context::ScriptResp;

/// The result of [`ScriptHost::tick`]: whether the script may continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interrupt {
    Continue,
    /// Stop the script with this error, which it cannot catch.
    Stop(&'static str),
}

/// The outcome of a command that a script called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallOutcome {
    Replied,
    /// The command replied, and [`ScriptHost::tick`] must be called now.
    RepliedTickDue,
    /// The script must restart. It is stopped immediately and its result is discarded.
    /// [`ScriptHost::tick`] returns `Stop` from now on.
    Abandoned,
}

/// The levels of `server.log`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}

impl LogLevel {
    /// Writes to the server's log.
    pub fn write(self, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        match self {
            Self::Debug => tracing::trace!("{message}"),
            Self::Verbose => tracing::debug!("{message}"),
            Self::Notice => tracing::info!("{message}"),
            Self::Warning => tracing::warn!("{message}"),
        }
    }
}

/// The reason why `server.acl_check_cmd` cannot check a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidCommand {
    Unknown,
    WrongArity,
}

/// The server operations that are available to a script.
pub trait ScriptHost {
    /// Runs one command and appends its reply, in the RESP version `resp`, to `reply`. A command
    /// that is rejected for any reason produces an error reply.
    fn call(&mut self, args: &Args<'_>, resp: ScriptResp, reply: &mut Vec<u8>) -> CallOutcome;

    /// Returns whether the script's user is permitted to run this command with these arguments.
    fn check_acl(&mut self, args: &Args<'_>) -> Result<bool, InvalidCommand>;

    fn log(&mut self, level: LogLevel, message: &[u8]);

    /// Called about every 1,000 instructions. The host may suspend or stop the script here.
    fn tick(&mut self) -> Interrupt;

    /// Like [`ScriptHost::tick`], but cannot stop the script. Called while a large reply is
    /// converted.
    fn maybe_yield(&mut self) {}
}
