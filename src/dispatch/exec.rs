//! `EXEC`: runs the commands queued by `MULTI` under all the locks that they need.

use std::sync::atomic::Ordering;

use tsubame_acl::DenialContext;
use tsubame_base::protocol::Reply;
use tsubame_base::shard::KeyspaceAccess;
use tsubame_storage::keyspace::{Key, KeyHint, KeyId, WatchFlag};

use super::call::{Origin, write_error};
use super::command_locks::{CommandLocks, StopReason};
use super::executor::Executor;
use super::transaction::LockConflict;
use super::{
    access, admission, blocked_values, key_locks, monitor, offload, push_delivery, routing,
};
use crate::server::command::{Command, CommandError, CommandResult, Flags, Group, Run};
use crate::server::{Client, QueuedCommand, WatchedKey};
use crate::session::ClientFlags;

/// Runs the client's transaction and writes its reply.
pub(super) fn exec(locks: &mut CommandLocks<'_>, out: &mut Vec<u8>) -> CommandResult {
    let Some(multi) = &locks.client.multi else {
        return Err(CommandError::err("EXEC without MULTI"));
    };
    if multi.is_dirty {
        locks.client.discard_transaction();
        return Err(CommandError::ExecAbort);
    }
    let (mut needs_barrier, mut may_conflict, mut is_restartable) = (false, false, true);
    for queued in &multi.queue {
        let command = queued.command;
        match command.spec.run {
            Run::OnShard(_) => {}
            Run::Extending(_) | Run::Script { .. } => may_conflict = true,
            // Commands that scripts may not call change the client or the server immediately, and
            // cannot be rolled back.
            Run::Local(_) => {
                is_restartable &= !command.flags.intersects(Flags::NOSCRIPT);
            }
            Run::Exclusive(_) | Run::Manual(_) | Run::Exec | Run::Container => needs_barrier = true,
        }
        routing::append_queued_keys(locks.executor, command, &queued.args.view());
    }
    // Latch the watched keys too, to check whether they have expired.
    let watched = locks.client.watched.iter().map(|watched| Key::new(&watched.key));
    locks.executor.keys.extend(watched.map(|key| KeyHint::new(&key)));
    let (command, tier) = (locks.command, locks.executor.server.engine.store.tier);
    if needs_barrier || may_conflict && !is_restartable {
        if let Err(would_block) = locks.executor.check_turn_for_barrier(locks.client) {
            return locks.record_stop(Err(would_block));
        }
        let cluster = locks.executor.server.cluster.clone();
        let result = locks.with_keyspace(KeyspaceAccess::Exclusive, |executor, client| {
            let mut run = || run_queue_once(executor, client, command, tier.is_some(), out);
            match &cluster {
                Some(cluster) => cluster.with_batched_save(run),
                None => run(),
            }
        })?;
        return locks.record_stop(Ok(result));
    }
    // A transaction that is not restarted must be sure that it can become long.
    let may_have_to_wait = locks.executor.server.engine.store.lock_table.has_waiters()
        || !locks.executor.transaction.may_suspend;
    // Each command reads its own nodes, which would block the worker in a short transaction.
    let may_read_nodes = tier.is_some_and(|tier| tier.nodes.has_been_used());
    if may_conflict || is_restartable && (may_have_to_wait || may_read_nodes) {
        return locks.run_restartable(|executor, client| run_queue(executor, client, command, out));
    }
    let set = locks.executor.shards_of(locks.executor.all_keys());
    let result = locks.with_shards(&set, |executor, client| {
        let may_read = tier.is_some() && may_need_reads(executor);
        if may_read
            && !is_restartable
            && let Err(conflict) = executor.check_turn_to_become_long()
        {
            return Err(executor.stop_for_conflict(conflict).into());
        }
        executor.transaction.attempt.is_non_restartable = true;
        executor.transaction.attempt.must_stay_short = !is_restartable && !may_read;
        run_queue_once(executor, client, command, may_read, out)
    })?;
    locks.record_stop(Ok(result))
}

/// Calls [`run_queue`] for a transaction that has all its keys. If it `may_read` from tiered
/// storage and a read fails, it is rolled back and rejected.
fn run_queue_once(
    executor: &mut Executor,
    client: &mut Client,
    exec: &'static Command,
    may_read: bool,
    out: &mut Vec<u8>,
) -> Result<(), StopReason> {
    let run = |executor: &mut Executor, client: &mut Client| run_queue(executor, client, exec, out);
    if executor.run_non_restartable(client, may_read, run).is_ok() {
        return Ok(());
    }
    let mut queue = client.multi.iter().flat_map(|multi| &multi.queue);
    if queue.any(|queued| may_change_connection(queued.command)) {
        // The client cannot tell whether that command has run.
        client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
    }
    Err(executor.take_read_failure(exec))
}

/// Returns `true` for a command such as `AUTH` or `SUBSCRIBE`, whose effect on the connection a
/// rollback does not reverse.
fn may_change_connection(command: &Command) -> bool {
    command.flags.intersects(Flags::NOSCRIPT)
        && matches!(command.spec.group, Group::Connection | Group::Pubsub)
}

/// Returns `true` if a part of one of the transaction's values may be on tiered storage.
fn may_need_reads(executor: &mut Executor) -> bool {
    let keys: Vec<KeyId> = executor.all_keys().collect();
    let ks = executor.keyspace(0);
    keys.into_iter().any(|key| ks.may_need_reads(key))
}

/// Returns `true` for a command such as `CONFIG SET`, which reads or changes shared state that key
/// locks do not protect. That includes the delivery of push messages.
fn uses_server_state(client: &Client, command: &Command) -> bool {
    let is_connection_only = matches!(command.spec.group, Group::Connection | Group::Transactions)
        && !command.flags.intersects(Flags::ADMIN)
        && !client.flags.intersects(ClientFlags::PUBSUB | ClientFlags::TRACKING);
    matches!(command.spec.run, Run::Local(_))
        && command.flags.intersects(Flags::NOSCRIPT)
        && !is_connection_only
}

/// Runs the queued commands with their locks held, unless a watched key has changed. On a lock
/// conflict, restores the client's state and the reply buffer for a retry. `exec` is the `EXEC`
/// command itself.
fn run_queue(
    executor: &mut Executor,
    client: &mut Client,
    exec: &'static Command,
    out: &mut Vec<u8>,
) -> Result<(), LockConflict> {
    let attempt = &mut executor.transaction.attempt;
    attempt.will_write = key_locks::may_write(client, exec);
    // A transaction with a write command has already passed the checks for writes.
    attempt.write_admission = attempt.will_write.then_some(Ok(()));
    let Some(multi) = client.multi.take() else { return Ok(()) };
    let (start, db, resp, commands) = (out.len(), client.db, client.resp, client.commands);
    if is_watched_key_modified(executor, client) {
        Reply::new(out, client.resp).null_array();
    } else {
        client.set_flag(ClientFlags::MULTI, false);
        Reply::new(out, client.resp).array(multi.queue.len());
        if let Err(conflict) = run_commands(executor, client, exec, &multi.queue, out) {
            out.truncate(start);
            client.select(db);
            client.set_resp(resp);
            client.commands = commands;
            client.set_flag(ClientFlags::MULTI, true);
            client.multi = Some(multi);
            return Err(conflict);
        }
    }
    executor.unlock_keys(client);
    if let Some(flag) = client.watch_flag.take() {
        unwatch_keys(executor, &client.watched, &flag);
    }
    client.take_watched();
    client.info.watched.store(0, Ordering::Relaxed);
    client.end_multi();
    Ok(())
}

fn run_commands(
    executor: &mut Executor,
    client: &mut Client,
    exec: &'static Command,
    queue: &[QueuedCommand],
    out: &mut Vec<u8>,
) -> Result<(), LockConflict> {
    // Look up all scripts now, because other clients can evict them from the cache. Under the
    // barrier they cannot, but the transaction itself can load and flush scripts.
    let may_share_keyspace = !executor.effects.locks.covers_keyspace;
    let scripting = &executor.server.scripting;
    let find_script = |queued: &QueuedCommand| match queued.command.spec.run {
        Run::Script { find, .. } if may_share_keyspace => {
            Some(find(scripting, &queued.args.view()))
        }
        _ => None,
    };
    let mut callees = queue.iter().filter_map(find_script).collect::<Vec<_>>().into_iter();
    let mut has_failed = false;
    for QueuedCommand { command, args } in queue {
        let args = args.view();
        let callee = matches!(command.spec.run, Run::Script { .. }).then(|| callees.next());
        // Check again: the user may have lost permissions since the command was queued.
        if let Err(denied) = access::check(executor, client, command, &args, DenialContext::Multi) {
            write_error(executor, out, client, &CommandError::NoPerm(denied.denial.exec_message()));
            if !std::mem::replace(&mut has_failed, true) {
                executor.record_for_rollback(exec, |executor| {
                    executor.stats.commands[exec.id].failed.add(1)
                });
            }
            continue;
        }
        if may_share_keyspace && uses_server_state(client, command) {
            // From now on, a suspension would expose a partial transaction.
            if executor.effects.locks.is_owner() {
                executor.unlock_keys(client);
                // Messages that arrived during a suspension must precede an `UNSUBSCRIBE`.
                push_delivery::take_pushes_before_reply(executor, client);
            }
            executor.transaction.attempt.must_stay_short = true;
        }
        if executor.transaction.is_long()
            && matches!(command.spec.run, Run::OnShard(_) | Run::Extending(_))
        {
            executor.begin_command(command, &args)?;
        }
        executor.transaction.attempt.callee = callee.flatten();
        let is_admin = command.flags.intersects(Flags::ADMIN);
        let settings = is_admin.then(|| admission::write_settings(&executor.server));
        offload::call_nested(executor, client, command, &args, out, Origin::Exec)?;
        monitor::feed(executor, client, command, &args);
        if settings.is_some_and(|before| before != admission::write_settings(&executor.server)) {
            // Later scripts must see the effect of a command such as `CONFIG SET` or `REPLICAOF`.
            executor.transaction.attempt.write_admission = None;
        }
        if may_share_keyspace {
            executor.yield_if_due(executor.time.last_end)?;
        }
    }
    blocked_values::prepare_commit(executor)
}

/// Returns `true` if a watched key was modified or has expired since `WATCH`.
fn is_watched_key_modified(executor: &Executor, client: &Client) -> bool {
    let Some(flag) = client.watch_flag.as_ref().filter(|_| !client.watched.is_empty()) else {
        return false;
    };
    if flag.load(Ordering::Relaxed) {
        return true;
    }
    let shards = &executor.server.engine.store.shards;
    client.watched.iter().any(|watched| {
        let key = Key::new(&watched.key);
        let data = shards.data(&executor.held, shards.of_slot(key.slot));
        let expiry = data.db(watched.db).find(&key).and_then(|entry| entry.expires_at_ms());
        expiry.is_some_and(|at| at <= executor.now_ms)
            && !data.watchers.was_expired(watched.db, &watched.key, flag)
    })
}

fn unwatch_keys(executor: &mut Executor, watched: &[WatchedKey], flag: &WatchFlag) {
    let server = executor.server.clone();
    for key in watched {
        let shard = server.engine.store.shards.of_slot(Key::new(&key.key).slot);
        let data = server.engine.store.shards.data_mut(&mut executor.held, shard);
        data.watchers.remove(key.db, &key.key, flag);
    }
}
