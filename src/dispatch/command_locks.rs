//! Locking for commands that choose their own locks, such as `EXEC`, `EVAL`, `SCAN` and `SORT`.

use tsubame_base::protocol::{Args, Reply};
use tsubame_base::shard::{KeyspaceAccess, ShardSet};
use tsubame_storage::keyspace::Keyspace;

use super::call::{Origin, execute, propagate};
use super::executor::Executor;
use super::process::drop_reply;
use super::transaction::LockConflict;
use super::wait::WouldBlock;
use super::{
    blocked_values, cold_values, exec, key_locks, offload, push_delivery, redirect, script,
};
use crate::server::Client;
use crate::server::command::{
    Command, CommandError, CommandResult, Flags, LockProvider, LockScope, ManualCx, Run, RunFn,
    reply_bytes_max,
};
use crate::session::ClientFlags;

/// Why a command stopped before it had any effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StopReason {
    /// A lock was not available. The command is retried from the start later.
    WouldBlock,
    /// The command is too expensive to run on the worker and must be offloaded.
    Expensive,
    /// The command is part of a transaction, and needs values from tiered storage.
    Cold,
    /// The check under the locks found that this node cannot serve the command, at least not now.
    Rejected(CommandError),
}

impl From<WouldBlock> for StopReason {
    fn from(_: WouldBlock) -> Self {
        Self::WouldBlock
    }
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
    let mut locks =
        CommandLocks { executor, client, command, args, is_top_level, stop_reason: None };
    let result = match command.spec.run {
        Run::Exec => exec::exec(&mut locks, out),
        Run::Script { find, read_only, .. } => script::eval(&mut locks, find, read_only, out),
        Run::Extending(handler) => run_with_extensible_locks(&mut locks, handler, out, origin),
        Run::Manual(handler) => {
            let reply = Reply::new(out, resp);
            let server = &server;
            let mut slot = locks.client.pending_reply.take();
            let pending_reply = is_top_level.then_some(&mut slot);
            let (user, reply_bytes_max) =
                (locks.client.user.clone(), reply_bytes_max(server, locks.client));
            let credential = locks.client.info.names.lock().credential;
            let result = handler(
                &mut ManualCx {
                    server,
                    reply,
                    reply_bytes_max,
                    user,
                    credential,
                    db,
                    now_ms,
                    locks: &mut locks,
                    worker: worker_id,
                    is_replay,
                    pending_reply,
                },
                args,
            );
            locks.client.pending_reply = slot;
            result
        }
        _ => unreachable!("other commands declare their locks"),
    };
    locks.stop_reason.map_or(Ok(result), Err)
}

/// Runs a command that may extend its lock set beyond the shards of its declared keys.
fn run_with_extensible_locks(
    locks: &mut CommandLocks<'_>,
    handler: RunFn,
    out: &mut Vec<u8>,
    origin: Origin,
) -> CommandResult {
    let (command, args) = (locks.command, locks.args);
    let mut attempt = |executor: &mut Executor, client: &mut Client| {
        let result = run_extending(executor, client, (command, args), handler, out, origin);
        client.cold_reads.iter_mut().for_each(|reads| reads.linked_keys.clear());
        if origin == Origin::Client && result.is_err() {
            executor.effects.cold_values.keep_loaded();
        }
        result
    };
    // The handler extends its lock set before its first write, and most calls have no conflict. The
    // first attempt of a top-level command therefore needs no undo log. A tracking client needs the
    // invalidations of the added keys, which only a transaction collects. A command on a fiber may
    // become long.
    let is_simple = locks.is_top_level
        && !locks.executor.transaction.is_active
        && !locks.client.flags.intersects(ClientFlags::TRACKING);
    let executor = &mut *locks.executor;
    if is_simple && !executor.is_nested() && !executor.effects.locks.is_used() {
        let set = executor.shards_of(executor.all_keys());
        match locks.with_shards(&set, &mut attempt)? {
            Ok(result) => {
                locks.executor.effects.locks.reset();
                return result;
            }
            Err(conflict @ LockConflict::NoFiber) => {
                let would_block = locks.executor.stop_for_conflict(conflict);
                return locks.record_stop(Err(would_block));
            }
            Err(_) => {}
        }
        let is_conflict = !locks.executor.effects.cold_values.awaits_reads;
        locks.executor.stats.transaction_retries.add(is_conflict.into());
        locks.executor.read_clock();
    }
    locks.run_restartable(attempt)?
}

/// Makes one attempt of a [`Run::Extending`] command. After a conflict, it has left no reply.
///
/// If nodes can be cold, an expensive command is offloaded from here, because only this attempt
/// knows the keys that it has added.
#[inline]
fn run_extending(
    executor: &mut Executor,
    client: &mut Client,
    (command, args): (&'static Command, &Args<'_>),
    handler: RunFn,
    out: &mut Vec<u8>,
    mut origin: Origin,
) -> Result<CommandResult, LockConflict> {
    let reply_start = out.len();
    let result = loop {
        let (lookups, hits) =
            (executor.keyspace(0).lookup_mark(), executor.stats.keyspace_hits.get());
        let (result, _) = execute(executor, client, command, handler, args, out, origin);
        let has_conflict = std::mem::take(&mut executor.effects.locks.has_conflict);
        let is_cold = matches!(result, Err(CommandError::Cold));
        let needs_pool = matches!(result, Err(CommandError::Offload));
        if !has_conflict && !is_cold && !needs_pool {
            break result;
        }
        drop_reply(executor, out, reply_start);
        if needs_pool && executor.can_become_long() {
            // Other clients add to this counter during the offload.
            let hits = executor.stats.keyspace_hits.get().saturating_sub(hits);
            match offload::execute(executor, client, (command, args), out, origin)?.0 {
                Err(CommandError::Cold) => executor.stats.keyspace_hits.rollback(hits),
                result => break result,
            }
            continue;
        }
        executor.keyspace(0).discard_lookups(lookups);
        if has_conflict {
            return Err(LockConflict::Keys);
        } else if is_cold || executor.transaction.replay_can_offload {
            return Ok(result);
        } else if !executor.transaction.is_active && !executor.effects.locks.covers_keyspace {
            return Err(LockConflict::NoFiber);
        }
        // The command holds the barrier, or has no stack. A nested call is then not offloaded.
        (origin, executor.transaction.attempt.can_offload) = (Origin::Exec, false);
    };
    if origin == Origin::Client {
        blocked_values::prepare_commit(executor).inspect_err(|_| out.truncate(reply_start))?;
    }
    Ok(result)
}

impl CommandLocks<'_> {
    /// Runs `f` with the shards of `set` latched. On `Err`, the handler must return immediately.
    pub(super) fn with_shards<R>(
        &mut self,
        set: &ShardSet,
        f: impl FnOnce(&mut Executor, &mut Client) -> R,
    ) -> Result<R, CommandError> {
        let Self { executor, client, command, args, is_top_level, .. } = self;
        // An earlier attempt may have added keys to the lock set.
        let mut set = *set;
        if *is_top_level {
            set.insert_all(&executor.shards_of(&executor.effects.locks.keys));
        }
        let result = executor.with_shards(&set, |executor| {
            if *is_top_level {
                key_locks::check_names(executor, command)?;
            }
            recheck_under_locks(executor, client, command, args, *is_top_level)?;
            Ok(f(executor, client))
        });
        self.record_stop(result)
    }

    /// Like [`CommandLocks::with_shards`], but under the global barrier.
    pub(super) fn with_keyspace<R>(
        &mut self,
        access: KeyspaceAccess,
        f: impl FnOnce(&mut Executor, &mut Client) -> R,
    ) -> Result<R, CommandError> {
        let Self { executor, client, command, args, is_top_level, .. } = self;
        let result = executor.with_keyspace(access, |executor| {
            recheck_under_locks(executor, client, command, args, *is_top_level)?;
            Ok(f(executor, client))
        });
        self.record_stop(result)
    }

    /// Runs `f` as a restartable transaction. Inside another transaction, a conflict restarts that
    /// one.
    pub(super) fn run_restartable<R>(
        &mut self,
        mut f: impl FnMut(&mut Executor, &mut Client) -> Result<R, LockConflict>,
    ) -> Result<R, CommandError> {
        let Self { executor, client, command, args, is_top_level, .. } = self;
        let result = if executor.is_nested() {
            f(executor, client).map(Ok).map_err(|conflict| {
                executor.transaction.attempt.conflict = Some(conflict);
                WouldBlock
            })
        } else {
            let admit = |executor: &mut Executor, client: &mut Client| {
                recheck_under_locks(executor, client, command, args, *is_top_level)
            };
            executor.run_restartable(client, command, admit, f)
        };
        self.record_stop(result)
    }

    /// Converts the outcome of a locked section. On `Err`, the handler must return immediately.
    pub(super) fn record_stop<R>(
        &mut self,
        result: Result<Result<R, StopReason>, WouldBlock>,
    ) -> Result<R, CommandError> {
        let reason = match result {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(reason)) => reason,
            Err(WouldBlock) => StopReason::WouldBlock,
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
        let run = |executor: &mut Executor, client: &mut Client| {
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
            LockScope::Shards(set) => self.with_shards(set, run)?,
            LockScope::KeyNames => self.with_keyspace(KeyspaceAccess::Names, run)?,
            LockScope::UnlockedKeys => self.with_keyspace(KeyspaceAccess::Unlocked, run)?,
            LockScope::All => self.with_keyspace(KeyspaceAccess::Values, run)?,
        }
        if std::mem::take(&mut self.executor.effects.locks.has_conflict) {
            // `MIGRATE` would have overtaken an older request.
            let would_block = self.executor.stop_for_keys(true);
            return self.record_stop(Err(would_block));
        }
        Ok(())
    }
}

/// Repeats, under the locks, the checks whose result may have changed since admission: key locks
/// and slot ownership. Then loads cold values. Nested commands are covered by the checks of their
/// transaction.
pub(super) fn recheck_under_locks(
    executor: &mut Executor,
    client: &mut Client,
    command: &Command,
    args: &Args<'_>,
    is_top_level: bool,
) -> Result<(), StopReason> {
    if is_top_level {
        // Check key locks first. The redirect check depends on whether keys exist, which is not
        // decided for locked keys.
        key_locks::check(executor, client, command)?;
        // Read this first, so that an outage that starts after the check does not count.
        let was_writable = is_cluster_writable(executor);
        // A replica, an importing node and a node that loads its AOF do not serve the slot.
        let slot = match client.flags.intersects(ClientFlags::REPLAY) {
            true => None,
            false => redirect::check(executor, client, command, args, true)
                .map_err(StopReason::Rejected)?,
        };
        executor.transaction.attempt.was_cluster_readable = was_writable || slot.is_some();
        executor.transaction.attempt.was_cluster_writable =
            was_writable || is_cluster_writable(executor);
        if let Some(tier) = executor.server.engine.store.tier {
            cold_values::check(executor, tier, client, (command, args))?;
        }
        push_delivery::take_pushes_before_reply(executor, client);
    }
    Ok(())
}

/// Returns `true` if a transaction is running on a cluster node that accepts writes.
fn is_cluster_writable(executor: &Executor) -> bool {
    let cluster = executor.server.sharding().filter(|_| executor.transaction.is_active);
    cluster.is_some_and(|cluster| cluster.map().is_ok() && cluster.is_writable(executor.ticks()))
}
