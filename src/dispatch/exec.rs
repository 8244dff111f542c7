//! `EXEC`: runs the commands queued by `MULTI` under all the locks that they need.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use tsubame_acl::DenialContext;
use tsubame_base::protocol::Reply;
use tsubame_base::shard::ShardSet;
use tsubame_storage::keyspace::{Key, KeyHint, WatchFlag};

use super::call::{Origin, write_error};
use super::command_locks::CommandLocks;
use super::detach::{DETACH_KEYS_MAX, KeyNames, TransactionState, detach_after_us};
use super::executor::Executor;
use super::fiber::ResumePolicy;
use super::restartable::LockConflict;
use super::{access, monitor, offload_nested, routing};
use crate::commands::transactions::{discard_transaction, end_multi};
use crate::commands::{Command, CommandError, CommandResult, Flags, Run};
use crate::session::{Client, ClientFlags, QueuedCommand, WatchedKey};

/// Runs the client's transaction and writes its reply.
pub(super) fn exec(locks: &mut CommandLocks<'_>, out: &mut Vec<u8>) -> CommandResult {
    let Some(multi) = &locks.client.multi else {
        return Err(CommandError::err("EXEC without MULTI"));
    };
    if multi.is_dirty {
        discard_transaction(locks.client);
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
    let command = locks.command;
    let set = routing::shards_of_current_keys(locks.executor);
    if needs_barrier || may_conflict && !is_restartable {
        let cluster = locks.executor.server.cluster.clone();
        let result = locks.with_barrier(|executor, client| {
            let mut run_exclusive = || {
                run_queue(executor, client, command, out)
                    .expect("no lock conflict is possible under the barrier")
            };
            match &cluster {
                Some(cluster) => cluster.with_batched_save(run_exclusive),
                None => run_exclusive(),
            };
        });
        // Record that the transaction needs all shards, so that it gets `BUSY` instead of waiting
        // for a busy script.
        locks.client.retry_shards = result.is_err().then(|| Box::new(ShardSet::ALL));
        result
    } else if may_conflict {
        locks.run_restartable(&set, |executor, client| run_queue(executor, client, command, out))
    } else {
        locks.with_shards(&set, |executor, client| {
            run_queue(executor, client, command, out)
                .expect("all shards of the transaction are latched");
        })
    }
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
    let Some(multi) = client.multi.take() else { return Ok(()) };
    let (start, db, resp, commands) = (out.len(), client.db, client.resp, client.commands);
    if is_watched_key_modified(executor, client) {
        Reply::new(out, client.resp).null_array();
    } else {
        client.set_flag(ClientFlags::MULTI, false);
        Reply::new(out, client.resp).array(multi.queue.len());
        let mut has_failed = false;
        executor.transaction = TransactionState::default();
        // Key locks do not isolate changes to other state. After a command that makes such a
        // change, the transaction no longer yields between commands.
        let mut affects_only_keys = true;
        for queued in &multi.queue {
            let args = queued.args.view();
            // Check again: the user may have lost permissions since the command was queued.
            if let Err(denied) =
                access::check(executor, client, queued.command, &args, DenialContext::Multi)
            {
                let error = CommandError::NoPerm(denied.denial.exec_message());
                write_error(executor, out, client, &error);
                if !std::mem::replace(&mut has_failed, true) {
                    executor.run_nested(exec, |executor| {
                        executor.stats.commands[exec.id].failed.add(1)
                    });
                }
                continue;
            }
            let (command, origin) = (queued.command, Origin::Exec);
            let keys = |client: &Client| keys_of_transaction(&multi.queue, client);
            if matches!(command.spec.run, Run::Script { .. })
                && executor.can_detach()
                && executor.transaction.keys.is_none()
            {
                // A script can detach the transaction but knows only its own keys, so list all keys
                // now.
                executor.transaction.keys = keys(client);
                executor.transaction.must_stay_attached |= executor.transaction.keys.is_none();
            }
            affects_only_keys &= !command.flags.intersects(Flags::NOSCRIPT)
                || !matches!(command.spec.run, Run::Local(_));
            executor.transaction.must_stay_attached |=
                routing::may_access_undeclared_keys(command, &args);
            let result = executor.run_nested(command, |executor| {
                offload_nested::call(executor, client, command, &args, out, origin, keys)
            });
            if result.is_err() {
                out.truncate(start);
                client.select(db);
                client.set_resp(resp);
                client.commands = commands;
                client.set_flag(ClientFlags::MULTI, true);
                client.multi = Some(multi);
                return Err(executor.take_conflict());
            }
            monitor::feed(executor, client, queued.command, &args);
            if affects_only_keys
                && executor.can_detach()
                && executor.is_time_slice_over(
                    executor.last_end,
                    detach_after_us(executor.keys.len().min(DETACH_KEYS_MAX)),
                )
            {
                yield_between_commands(executor, client, &multi.queue);
            }
        }
        executor.transaction.keys = None;
    }
    if let Some(flag) = client.watch_flag.take() {
        unwatch_keys(executor, &client.watched, &flag);
    }
    client.take_watched();
    client.info.watched.store(0, Ordering::Relaxed);
    end_multi(client);
    Ok(())
}

/// Detaches and suspends a long transaction between two commands, so that the worker can serve
/// other clients.
#[cold]
fn yield_between_commands(executor: &mut Executor, client: &Client, queue: &[QueuedCommand]) {
    executor.detach(|| keys_of_transaction(queue, client));
    if executor.detached.is_some() {
        executor.suspend(ResumePolicy::Soon);
        executor.reattach(client.id);
        // Reattaching many keys can use up the time slice. The transaction would then pay for
        // detaching and reattaching them after every single command.
        executor.restart_time_slice();
    }
}

/// Returns the keys that the transaction declares or watches, or `None` if there are too many to
/// detach.
fn keys_of_transaction(queue: &[QueuedCommand], client: &Client) -> Option<KeyNames> {
    let declared = queue.iter().flat_map(|queued| {
        let args = queued.args.view();
        let keys = queued.command.keys(&args).unwrap_or_default();
        keys.into_iter().map(move |key| args.at(key.index))
    });
    let mut keys = BTreeSet::new();
    for name in declared.chain(client.watched.iter().map(|watched| &*watched.key)) {
        if keys.insert(name) && keys.len() > DETACH_KEYS_MAX {
            return None;
        }
    }
    Some(keys.into_iter().map(Box::from).collect())
}

/// Returns `true` if a watched key was modified or has expired since `WATCH`.
fn is_watched_key_modified(executor: &Executor, client: &Client) -> bool {
    let Some(flag) = client.watch_flag.as_ref().filter(|_| !client.watched.is_empty()) else {
        return false;
    };
    if flag.load(Ordering::Relaxed) {
        return true;
    }
    let shards = &executor.server.store.shards;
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
        let shard = server.store.shards.of_slot(Key::new(&key.key).slot);
        let data = server.store.shards.data_mut(&mut executor.held, shard);
        data.watchers.remove(key.db, &key.key, flag);
    }
}
