//! `EXEC`: runs the commands queued by `MULTI` under all the locks that they need.

use std::sync::atomic::Ordering;

use tsubame_acl::DenialContext;
use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::{ExpiryPolicy, Key, KeyHint, KeyId, prefetch_keys};

use super::Writes;
use super::offload;
use crate::dispatch::admission::access;
use crate::dispatch::call::{Call, Origin, apply_client_settings, write_error};
use crate::dispatch::executor::Executor;
use crate::dispatch::locking::key_locks;
use crate::dispatch::reporting::monitor;
use crate::dispatch::tiering;
use crate::dispatch::{admission, push_delivery};
use crate::server::command::{
    Command, CommandError, CommandResult, Flags, Group, Run, Stop, exec_conditions,
};
use crate::server::{Client, QueuedCommand};
use crate::session::ClientFlags;

/// The keys of a transaction are prefetched if it has at least this many, up to the maximum.
const PREFETCH_KEYS_MIN: usize = 5;
const PREFETCH_KEYS_MAX: usize = 256;

/// A command of a transaction, its arguments and its [`Call::first_key`].
pub(super) type NestedCommand<'a> = (&'static Command, Args<'a>, Option<u32>);

/// How an `EXEC` is isolated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Plan {
    /// It runs under the global barrier.
    Barrier,
    /// It has an undo log, and restarts after a conflict.
    Restartable,
    /// It has declared all its keys and needs no restart.
    Once,
    /// Like `Once`, but it changes the client or the server, which a rollback cannot undo.
    OnceWithSideEffects,
}

/// Chooses the plan for these commands. `may_wait` means that the transaction may have to wait in
/// order to become long, which only a restartable one can.
fn plan<'a>(commands: impl Iterator<Item = &'a Command>, may_wait: bool) -> Plan {
    let (mut may_conflict, mut has_side_effects) = (false, false);
    for command in commands {
        match command.spec.run {
            Run::OnShard(_) => {}
            Run::Extending(_) | Run::Script { .. } => may_conflict = true,
            Run::Local(_) => has_side_effects |= command.flags.intersects(Flags::NOSCRIPT),
            Run::Exclusive(_) | Run::Manual(_) | Run::Exec | Run::Container => {
                return Plan::Barrier;
            }
        }
    }
    match (may_conflict, has_side_effects) {
        (true, true) => Plan::Barrier,
        (false, true) => Plan::OnceWithSideEffects,
        (false, false) if !may_wait => Plan::Once,
        _ => Plan::Restartable,
    }
}

/// Runs the client's transaction and writes its reply.
#[inline(never)]
pub(in crate::dispatch) fn exec(call: &mut Call<'_>) -> CommandResult {
    let Call { executor, client, args, .. } = call;
    let Some(multi) = &client.multi else { return Err(CommandError::err("EXEC without MULTI")) };
    if multi.is_dirty {
        client.discard_transaction();
        return Err(CommandError::ExecAbort);
    }
    // Latch the watched keys too, to check whether they have expired.
    let keys = multi.queue.iter().flat_map(|it| it.command.key_names(it.args.view()));
    let watched = client.watched.iter().map(|watched| Key::new(&watched.key));
    keys.chain(watched).for_each(|key| executor.keys.push(KeyHint::new(&key)));
    if args.len() > 1 {
        let keys = exec_conditions::keys(args)
            .ok_or_else(|| Stop::reject(exec_conditions::SYNTAX_ERROR))?;
        executor.keys.extend(keys.iter().map(|key| KeyHint::new(&Key::new(args.at(key.index)))));
    }
    let is_tiered = executor.store().is_tiered();
    // Each command reads its own nodes, which would block the worker in a short transaction.
    let may_wait = executor.store().lock_table.has_waiters()
        || executor.transaction.context.check_room().is_err()
        || executor.store().may_have_cold_nodes();
    Ok(match plan(multi.queue.iter().map(|queued| queued.command), may_wait) {
        Plan::Barrier => call.with_whole_keyspace(|call| match call.server().cluster().cloned() {
            Some(cluster) => cluster.with_batched_save(|| run_queue_once(call, is_tiered)),
            None => run_queue_once(call, is_tiered),
        }),
        Plan::Restartable => call.run_restartable(run_queue),
        plan => call.with_keys(|call| {
            let may_read = is_tiered && may_need_reads(call.executor);
            match plan {
                Plan::OnceWithSideEffects if may_read => {
                    call.executor.check_turn_to_become_long()?
                }
                Plan::OnceWithSideEffects => call.executor.transaction.pin(),
                _ => {}
            }
            call.executor.transaction.forbid_restart();
            run_queue_once(call, may_read)
        }),
    }?)
}

/// Calls [`run_queue`] for a transaction that has all its keys. If it `may_read` from tiered
/// storage and a read fails, it is rolled back and rejected.
fn run_queue_once(call: &mut Call<'_>, may_read: bool) -> Result<(), Stop> {
    // A rollback does not reverse the effect of a command such as `AUTH` or `SUBSCRIBE`.
    let may_change_connection = |queued: &QueuedCommand| {
        queued.command.flags.intersects(Flags::NOSCRIPT)
            && matches!(queued.command.spec.group, Group::Connection | Group::Pubsub)
    };
    call.run_once(may_read, run_queue).inspect_err(|_| {
        if call.queue().iter().any(may_change_connection) {
            // The client cannot tell whether that command has run.
            call.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
    })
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

/// Runs the queued commands with their locks held, unless a watched key has changed. If it stops,
/// it restores the client's state and the reply buffer.
fn run_queue(call: &mut Call<'_>) -> Result<(), Stop> {
    let will_write = key_locks::may_write(call);
    let Some(multi) = call.client.multi.take() else { return Ok(()) };
    let (start, Client { db, resp, commands, .. }) = (call.out.len(), &*call.client);
    let (db, resp, commands) = (*db, *resp, *commands);
    call.client.set_flag(ClientFlags::MULTI, false);
    let queue = multi.queue.iter().map(|it| (it.command, it.args.view(), None));
    if let Err(stop) = run_unless_modified(call, queue, will_write) {
        call.out.truncate(start);
        call.client.select(db);
        call.client.set_resp(resp);
        call.client.set_flag(ClientFlags::MULTI, true);
        (call.client.commands, call.client.multi) = (commands, Some(multi));
        return Err(stop);
    }
    call.client.end_multi();
    Ok(())
}

/// Runs the commands of an `EXEC` unless a watched key has changed or a condition fails, and ends
/// the watches. The current keys, which include those of both, must be latched.
pub(super) fn run_unless_modified<'a>(
    call: &mut Call<'_>,
    commands: impl ExactSizeIterator<Item = NestedCommand<'a>> + Clone,
    will_write: bool,
) -> Result<(), Stop> {
    call.executor.transaction.record_writes(will_write, Writes::Expected);
    // A transaction with a write command has already passed the checks for writes.
    call.executor.transaction.attempt.write_admission = will_write.then_some(Ok(()));
    if call.executor.keys.len() >= PREFETCH_KEYS_MIN {
        let keys = call.executor.keys.iter().take(PREFETCH_KEYS_MAX);
        prefetch_keys(keys.map(|it| (call.executor.shard(it.slot).db(call.client.db), it.id())), 0);
    }
    if is_watched_key_modified(call.executor, call.client) {
        // This reply reveals a write.
        let offset = call.server().offset_of_all_writes();
        call.executor.hold_replies_until(offset);
        Reply::new(call.out, call.client.resp).null_array();
    } else if call.args.len() == 1 || check_conditions(call) {
        Reply::new(call.out, call.client.resp).array(commands.len());
        run_commands(call, commands)?;
    }
    let Call { executor, client, .. } = call;
    executor.unlock_keys(client);
    let Some(flag) = &client.watch_flag.take() else { return Ok(()) };
    for key in client.take_watched() {
        executor.shard_mut(Key::new(&key.key).slot).watchers.remove(key.db, &key.key, flag);
    }
    client.info.watched.store(0, Ordering::Relaxed);
    Ok(())
}

/// Returns `true` if the conditions of an `EXEC` hold. Otherwise writes its reply.
#[inline(never)]
fn check_conditions(call: &mut Call<'_>) -> bool {
    let server = call.executor.server.clone();
    let mut ks = call.executor.keyspace(call.client.db);
    apply_client_settings(&mut ks, &server, call.client, call.origin);
    if ks.expiry_policy == ExpiryPolicy::Delete {
        // Only the commands of a transaction may add to its log record.
        ks.expiry_policy = ExpiryPolicy::Hide;
    }
    match exec_conditions::hold(&mut ks, call.args) {
        Ok(true) => return true,
        Ok(false) => Reply::new(call.out, call.client.resp).null_array(),
        Err(error) => {
            let error = CommandError::ExecRejected(error.to_string());
            write_error(call.executor, call.out, call.client, &error);
            call.count_errors(1, 0);
        }
    }
    false
}

fn run_commands<'a>(
    exec: &mut Call<'_>,
    mut commands: impl ExactSizeIterator<Item = NestedCommand<'a>> + Clone,
) -> Result<(), Stop> {
    // Look up all scripts now, because other clients can evict them from the cache. Under the
    // barrier they cannot, but the transaction itself can load and flush scripts.
    let may_share_keyspace = !exec.executor.effects.locks.covers_keyspace;
    let find_script = |(command, args, _): NestedCommand<'_>| match command.spec.run {
        Run::Script { find, .. } if may_share_keyspace => {
            Some(find(&exec.server().scripting, &args))
        }
        _ => None,
    };
    let mut callees = commands.clone().filter_map(find_script).collect::<Vec<_>>().into_iter();
    let mut has_failed = false;
    while let Some((command, args, first_key)) = commands.next() {
        let (args, origin) = (&args, Origin::Transaction);
        let call = &mut Call::new(exec.executor, exec.client, command, args, exec.out, origin);
        call.first_key = first_key;
        if matches!(command.spec.run, Run::Script { .. }) {
            call.executor.transaction.attempt.callee = callees.next();
        }
        // Check again: the user may have lost permissions since the command was queued.
        if let Err(denied) = access::check(call, DenialContext::Multi) {
            let error = CommandError::NoPerm(denied.denial.exec_message());
            write_error(exec.executor, exec.out, exec.client, &error);
            exec.count_errors((!std::mem::replace(&mut has_failed, true)).into(), 0);
            continue;
        }
        if may_share_keyspace && uses_server_state(call.client, command) {
            // From now on, a suspension would expose a partial transaction.
            if call.executor.effects.locks.is_owner() {
                call.executor.unlock_keys(call.client);
                // Messages that arrived during a suspension must precede an `UNSUBSCRIBE`.
                push_delivery::take_pushes_before_reply(call.executor, call.client);
            }
            call.executor.transaction.pin();
        }
        if call.executor.transaction.is_long() && command.spec.run.locks_keys() {
            call.acquire_keys()?;
        }
        let is_admin = command.flags.intersects(Flags::ADMIN);
        let settings = is_admin.then(|| admission::write_settings(call.server()));
        let known_keys = call.executor.effects.locks.keys.len();
        offload::call_nested(call)?;
        monitor::feed(call);
        if settings.is_some_and(|before| before != admission::write_settings(call.server())) {
            // Later scripts must see the effect of a command such as `CONFIG SET` or `REPLICAOF`.
            call.executor.transaction.attempt.write_admission = None;
        }
        // Locking the keys that a `SORT` has found takes longer than the `SORT`, so it renews the
        // time slice. To limit the renewals, it must double the keys or be the last command.
        let has_doubled = call.executor.effects.locks.keys.len() >= (2 * known_keys).max(1);
        if (has_doubled || commands.len() == 0)
            && matches!(command.spec.run, Run::Extending(_))
            && !call.executor.transaction.is_long()
        {
            call.executor.transaction.time_slice.started_at = call.executor.time.last_end;
        }
        if may_share_keyspace {
            call.executor.yield_if_due(call.executor.time.last_end)?;
        }
    }
    tiering::prepare_commit(exec.executor)
}

/// Returns `true` if a watched key was modified since `WATCH`, or it or one of its elements has
/// expired.
fn is_watched_key_modified(executor: &Executor, client: &Client) -> bool {
    let Some(flag) = client.watch_flag.as_ref().filter(|_| !client.watched.is_empty()) else {
        return false;
    };
    flag.load(Ordering::Relaxed)
        || client.watched.iter().any(|watched| {
            let key = Key::new(&watched.key);
            let data = executor.shard(key.slot);
            let Some(entry) = data.db(watched.db).find(&key) else { return false };
            match entry.expires_at_ms().is_some_and(|at| at <= executor.now_ms) {
                true => !data.watchers.was_expired(watched.db, &watched.key, flag),
                false => entry.may_have_lost_element(watched.since_ms, executor.now_ms),
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_depends_on_the_commands_and_on_contention() {
        let table = crate::commands::table();
        for (names, idle, contended) in [
            ("get set ping", Plan::Once, Plan::Restartable),
            ("get eval", Plan::Restartable, Plan::Restartable),
            ("sort", Plan::Restartable, Plan::Restartable),
            ("set auth", Plan::OnceWithSideEffects, Plan::OnceWithSideEffects),
            ("auth eval", Plan::Barrier, Plan::Barrier),
            ("set dbsize", Plan::Barrier, Plan::Barrier),
        ] {
            let commands = || names.split(' ').map(|it| table.find(it.as_bytes()).expect(it));
            assert_eq!([plan(commands(), false), plan(commands(), true)], [idle, contended]);
        }
    }
}
