//! Why a command, a transaction or a task has stopped before it had any effect.

use tsubame_base::shard::LockTarget;

use super::error::CommandError;

/// The work has not run, or has been rolled back, and has left no reply. A handler returns this as
/// [`CommandError::Stop`], and must pass on any that it receives. The innermost caller that can
/// deal with the reason does so; see `docs/internals/dispatch.md`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// It runs again when this wait has ended.
    Wait(WaitReason),
    /// It runs again after it has waited for its turn in the lock table.
    Lock(Box<LockTarget>),
    /// It runs again soon. Nothing signals the condition that it depends on.
    Retry,
    /// An undeclared key is unavailable. The transaction restarts with that key in its lock set.
    Conflict,
    /// The transaction, or a top-level `Run::Local` command, restarts under the global barrier.
    NeedsBarrier,
    /// It is too expensive for a worker, and runs again on the offload pool.
    Offload,
    /// It runs again when its values have been read from tiered storage.
    LoadValues,
    /// It does not run again. The client receives this error.
    Reject(Box<CommandError>),
}

/// Why a connection cannot continue. Its command is retried from the start afterwards, except for
/// [`WaitReason::Blocked`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// A latch or the global barrier is taken. Its holder wakes the worker.
    Latch,
    /// The command is queued in the lock table, which wakes only this connection.
    Lock,
    /// The command is long, and its worker cannot suspend another transaction.
    Fiber,
    /// Another thread is working on the command. See [`super::PendingReply`].
    Completion,
    /// The command needs values from tiered storage, which the event loop reads.
    Read,
    /// Memory has to be freed first, or a cluster bus link has to drain.
    Backpressure,
    /// The unsent replies of all clients exceed their budget.
    Output,
    /// The database has exceeded its rate. A timer wakes the connection.
    Rate,
    /// The command may publish a message, and other workers may have received a subscription.
    Fence,
    /// `CLIENT PAUSE` or an internal pause applies to the command.
    Pause,
    /// The command, such as `BLPOP` or `WAIT`, has blocked the client.
    Blocked,
    /// Earlier replies are held until the log is durable.
    Durability,
}

impl Stop {
    /// Converts the error of an admission check.
    pub fn reject(error: impl Into<CommandError>) -> Self {
        match error.into() {
            CommandError::Stop(stop) => stop,
            error => Self::Reject(Box::new(error)),
        }
    }

    /// Returns `true` if a transaction has to wait before it can become long.
    pub fn is_long_wait(&self) -> bool {
        match self {
            Self::Lock(target) => matches!(**target, LockTarget::Keys { is_long: true, .. }),
            stop => *stop == Self::Wait(WaitReason::Fiber),
        }
    }
}

impl From<LockTarget> for Stop {
    fn from(target: LockTarget) -> Self {
        Self::Lock(Box::new(target))
    }
}

impl From<Stop> for CommandError {
    fn from(stop: Stop) -> Self {
        Self::Stop(stop)
    }
}

impl From<WaitReason> for CommandError {
    fn from(reason: WaitReason) -> Self {
        Self::Stop(Stop::Wait(reason))
    }
}
