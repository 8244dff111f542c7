//! Locking for commands that choose their own locks, such as `EXEC`, `EVAL`, `SCAN` and `SORT`.

use tsubame_base::protocol::{Args, Reply};
use tsubame_base::shard::ShardSet;
use tsubame_storage::keyspace::Keyspace;

use super::call::{Origin, execute, propagate};
use super::executor::{Busy, Executor};
use super::process::drop_reply;
use super::restartable::LockConflict;
use super::{exec, key_locks, redirect, reservations, routing, script};
use crate::commands::{
    Command, CommandError, CommandResult, Flags, LockProvider, LockScope, ManualCx, Run, RunFn,
};
use crate::session::{Client, ClientFlags};

/// Why a command stopped before it had any effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StopReason {
    /// A lock was not available. The command is retried from the start later.
    Busy,
    /// The command is too expensive to run on the worker and must be offloaded.
    Expensive,
    /// The check under the locks found that this node cannot serve the command, at least not now.
    Rejected(CommandError),
}

/// The handle through which a command acquires its locks.
pub(super) struct CommandLocks<'a> {
    pub executor: &'a mut Executor,
    pub client: &'a mut Client,
    pub command: &'static Command,
    pub args: &'a Args<'a>,
    /// The command is not part of an `EXEC` or a script.
    pub is_top_level: bool,
    stop_reason: Option<StopReason>,
}

/// Runs a command that takes its own locks. Returns the handler's result, or the reason why it was
/// stopped.
pub(super) fn run(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> Result<CommandResult, StopReason> {
    let (server, now_ms) = (executor.server.clone(), executor.now_ms);
    let (db, resp, worker_id) = (client.db, client.resp, executor.worker_id);
    let is_top_level = matches!(origin, Origin::Client | Origin::Replay);
    let is_replay = client.flags.intersects(ClientFlags::REPLAY);
    let mut pending_reply = client.pending_reply.take();
    let mut locks =
        CommandLocks { executor, client, command, args, is_top_level, stop_reason: None };
    let result = match command.spec.run {
        Run::Exec => exec::exec(&mut locks, out),
        Run::Script { find, read_only, .. } => script::eval(&mut locks, find, read_only, out),
        Run::Extending(handler) => run_with_extensible_locks(&mut locks, handler, out, origin),
        Run::Manual(handler) => {
            let reply = Reply::new(out, resp);
            let server = &server;
            let pending_reply = is_top_level.then_some(&mut pending_reply);
            let locks = &mut locks;
            handler(
                &mut ManualCx {
                    server,
                    reply,
                    db,
                    now_ms,
                    locks,
                    worker: worker_id,
                    is_replay,
                    pending_reply,
                },
                args,
            )
        }
        _ => unreachable!("other commands declare their locks"),
    };
    let result = locks.stop_reason.map_or(Ok(result), Err);
    client.pending_reply = pending_reply;
    result
}

/// Runs a command that may extend its lock set beyond the shards of its declared keys.
fn run_with_extensible_locks(
    locks: &mut CommandLocks<'_>,
    handler: RunFn,
    out: &mut Vec<u8>,
    origin: Origin,
) -> CommandResult {
    let (command, args) = (locks.command, locks.args);
    // A nested command starts with the latches that its transaction holds.
    let set = if locks.is_top_level {
        routing::shards_of_current_keys(locks.executor)
    } else {
        ShardSet::EMPTY
    };
    locks.run_restartable(&set, |executor, client| {
        let reply_start = out.len();
        let (result, _) = execute(executor, client, command, handler, args, out, origin);
        let Some(conflict) = executor.effects.lock_conflict.take() else { return Ok(result) };
        drop_reply(executor, out, reply_start);
        Err(LockConflict::Shards(conflict))
    })?
}

impl CommandLocks<'_> {
    /// Runs `f` with the shards of `set` latched. On `Err`, the handler must return immediately.
    pub(super) fn with_shards<R>(
        &mut self,
        set: &ShardSet,
        f: impl FnOnce(&mut Executor, &mut Client) -> R,
    ) -> Result<R, CommandError> {
        let Self { executor, client, command, args, is_top_level, .. } = self;
        let result = executor.with_shards(set, |executor| {
            recheck_under_locks(executor, client, command, args, *is_top_level)?;
            Ok(f(executor, client))
        });
        self.record_stop(result)
    }

    /// Like [`CommandLocks::with_shards`], but under the global barrier.
    pub(super) fn with_barrier<R>(
        &mut self,
        f: impl FnOnce(&mut Executor, &mut Client) -> R,
    ) -> Result<R, CommandError> {
        let Self { executor, client, command, args, is_top_level, .. } = self;
        let result = executor.with_barrier(|executor| {
            recheck_under_locks(executor, client, command, args, *is_top_level)?;
            Ok(f(executor, client))
        });
        self.record_stop(result)
    }

    /// Runs `f` as a restartable transaction that starts with the shards of `set`. See
    /// [`Executor::run_restartable`].
    pub(super) fn run_restartable<R>(
        &mut self,
        set: &ShardSet,
        mut f: impl FnMut(&mut Executor, &mut Client) -> Result<R, LockConflict>,
    ) -> Result<R, CommandError> {
        let Self { executor, client, command, args, is_top_level, .. } = self;
        let mut retry_shards = client.retry_shards.take();
        // Other work can lock keys while an `EXEC` is suspended between its commands, so it needs
        // the undo log even with one worker.
        let always_undoable = matches!(command.spec.run, Run::Exec);
        let result =
            executor.run_restartable(set, &mut retry_shards, always_undoable, |executor| {
                match recheck_under_locks(executor, client, command, args, *is_top_level) {
                    Ok(()) => f(executor, client).map(Ok),
                    Err(reason) => Ok(Err(reason)),
                }
            });
        self.client.retry_shards = retry_shards;
        self.record_stop(result)
    }

    fn record_stop<R>(
        &mut self,
        result: Result<Result<R, StopReason>, Busy>,
    ) -> Result<R, CommandError> {
        let reason = match result {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(reason)) => reason,
            Err(Busy) => StopReason::Busy,
        };
        self.stop_reason = Some(reason);
        Err(CommandError::Replied)
    }
}

impl LockProvider for CommandLocks<'_> {
    fn with_locks(
        &mut self,
        wanted: LockScope<'_>,
        f: &mut dyn FnMut(&mut Keyspace<'_>),
    ) -> CommandResult {
        let (args, is_top_level) = (self.args, self.is_top_level);
        // `SCAN` and `RANDOMKEY` come across expired keys incidentally, so these deletions are not
        // wrapped in `MULTI` and `EXEC` in the log.
        let logs_separately = is_top_level && self.command.flags.intersects(Flags::READONLY);
        let mut run = |executor: &mut Executor, client: &mut Client| {
            let expired = executor.server.expired_key_policy(client, executor.now_ms);
            let mut ks = executor.keyspace(client.db);
            ks.expiry_policy = expired;
            ks.effects.log.skip_multi = logs_separately;
            ks.writer_id = client.id;
            f(&mut ks);
            ks.effects.log.skip_multi = false;
            if ks.effects.log.needs_end_command() {
                propagate(&mut ks, args, !is_top_level);
            }
        };
        match wanted {
            LockScope::Shards(set) => self.with_shards(set, run),
            LockScope::KeyNames => {
                let Self { executor, client, command, .. } = self;
                let result = executor.with_barrier_for_names(|executor| {
                    recheck_under_locks(executor, client, command, args, is_top_level)?;
                    run(executor, client);
                    Ok(())
                });
                self.record_stop(result)
            }
            LockScope::All => self.with_barrier(run),
        }
    }
}

/// Repeats, under the locks, the checks whose result may have changed since admission: key locks,
/// reservations and slot ownership. Nested commands are covered by the checks of their transaction.
pub(super) fn recheck_under_locks(
    executor: &Executor,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
    is_top_level: bool,
) -> Result<(), StopReason> {
    if is_top_level {
        // Check key locks first. The redirect check depends on whether keys exist, which is unknown
        // for detached keys.
        if key_locks::must_wait(executor, command)
            || executor.is_transaction && reservations::is_reserved_by_other(executor, client)
        {
            return Err(StopReason::Busy);
        }
        redirect::check(executor, client, command, args, true).map_err(StopReason::Rejected)?;
    }
    Ok(())
}
