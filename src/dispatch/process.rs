//! The general path for a client's command, from lookup to reply. It handles every case that the
//! fast path does not.

use tsubame_base::protocol::{Args, OwnedArgs, Reply};
use tsubame_base::shard::KeyspaceAccess;
use tsubame_consensus::Admission;

use super::call::{Origin, call, finish_pending, waits_for_earlier_writes, write_error};
use super::command_locks::{self, StopReason};
use super::executor::Executor;
use super::transaction::Attempt;
use super::wait::{RetryCause, WaitReason, WouldBlock};
use super::{
    admission, blocked_values, key_listing, memory, monitor, offload, push_delivery, redirect,
    routing, script, slot_stats,
};
use crate::server::command::{Command, CommandError, Flags, Run};
use crate::server::{Client, PauseKind, PausePurpose, QueuedCommand, RetryState};
use crate::session::{ClientFlags, Message};

/// Admits and runs one command of a client, and appends its reply to `out`. Returns a reason if
/// the connection has to wait; the command then leaves no reply.
pub fn process(
    executor: &mut Executor,
    client: &mut Client,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), WaitReason> {
    let push_mode = client.push_mode();
    push_delivery::deliver_before_command(executor, client, push_mode, out);
    let mut reply_start = out.len();
    let was_skipping = client.flags.intersects(ClientFlags::REPLY_SKIP);
    let was_asking = client.flags.intersects(ClientFlags::ASKING);
    if let Some(retry) = client.take_retry_state() {
        executor.is_expensive |= retry.is_expensive;
        executor.effects.locks = retry.locks;
    }
    let result = admit_and_run(executor, client, args, out);
    executor.is_expensive = false;
    if executor.transaction.is_active {
        executor.transaction.attempt = Attempt::default();
    }
    executor.effects.locks.reset();
    executor.effects.cold_values.failure = None;
    executor.effects.cold_values.awaits_reads = false;
    executor.flush_acl_log();
    push_delivery::insert_pushes_before_reply(executor, out, &mut reply_start);
    if result.is_err_and(|reason| reason != WaitReason::Blocked) {
        drop_reply(executor, out, reply_start);
        return result;
    }
    // A pending reply that outlived its command would exempt the next ones from admission.
    client.end_pending_reply();
    // Check the flags only after the command: `CLIENT REPLY ON` clears them, so its own reply is
    // sent.
    let is_silent = client.flags.intersects(ClientFlags::REPLY_OFF.union(ClientFlags::REPLY_SKIP));
    if is_silent && !is_push_reply(args, &out[reply_start..]) {
        drop_reply(executor, out, reply_start);
    }
    push_delivery::deliver_after_command(executor, client, args, push_mode, (out, reply_start));
    let skips_next = client.flags.intersects(ClientFlags::REPLY_SKIP_NEXT);
    // A blocked client's reply comes later, so its skip flag must stay.
    if result.is_ok() && (was_skipping || skips_next) {
        client.set_flag(ClientFlags::REPLY_SKIP, skips_next);
        client.set_flag(ClientFlags::REPLY_SKIP_NEXT, false);
    }
    // `ASKING` applies to the next command, or to the whole transaction that this command starts.
    if was_asking && !client.flags.intersects(ClientFlags::MULTI) && !is_asking(args) {
        client.set_flag(ClientFlags::ASKING, false);
    }
    // The same holds for `CLIENT CACHING`, except that other `CLIENT` subcommands do not reset it.
    if client.flags.intersects(ClientFlags::CACHING)
        && !client.flags.intersects(ClientFlags::MULTI)
        && !args.is(0, "client")
    {
        client.set_flag(ClientFlags::CACHING, false);
    }
    if client.flags.intersects(ClientFlags::TRACED) {
        client.count_traced();
    }
    executor.stale_watches.append(&mut client.stale_watches);
    result
}

/// Discards everything written to `out` from `reply_start` on, including shared strings.
pub(super) fn drop_reply(executor: &mut Executor, out: &mut Vec<u8>, reply_start: usize) {
    out.truncate(reply_start);
    executor.buffers.shared_reply_parts.retain(|part| part.at < reply_start);
}

fn is_asking(args: &Args<'_>) -> bool {
    admission::lookup(args).is_ok_and(|command| command.spec.name == "asking")
}

/// Returns `true` if the reply is a push message, as for `SUBSCRIBE`, and not an error or `QUEUED`.
fn is_push_reply(args: &Args<'_>, reply: &[u8]) -> bool {
    matches!(reply.first(), Some(b'>' | b'*'))
        && admission::lookup(args).is_ok_and(|command| command.spec.replies_with_push)
}

fn admit_and_run(
    executor: &mut Executor,
    client: &mut Client,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), WaitReason> {
    if client.user.as_ref().is_some_and(|account| account.is_deleted()) {
        // The user was deleted, and the connection is about to be closed.
        client.set_flag(ClientFlags::CLOSE_ASAP, true);
        return Ok(());
    }
    let command = match admission::lookup(args) {
        Ok(command) => command,
        Err(_) if admission::is_http(args) => {
            // Cross-protocol attack: a browser would go on to send the rest of its request as
            // commands.
            tracing::warn!(
                "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: \
                 commands to the server. Connection {} dropped.",
                client.id
            );
            client.set_flag(ClientFlags::CLOSE_ASAP, true);
            return Ok(());
        }
        Err(error) => {
            // Do not reveal to an unauthenticated client which commands exist.
            let error = if executor.server.is_unauthenticated(client) {
                CommandError::NoAuth
            } else {
                error
            };
            reject(executor, client, None, &error, out);
            return Ok(());
        }
    };
    // A command with a pending reply was admitted when it started, and must not be rejected now.
    // Another thread is running it or has finished it.
    let has_started = client.pending_reply.is_some();
    if let Err(error) = admission::check_request(executor, client, command, args)
        && !has_started
    {
        reject_at_admission(executor, client, (command, args), error, out);
        return Ok(());
    }
    let waits_for_memory = executor.eviction.limits_writes()
        && !has_started
        && memory::may_allocate(executor, client, command, args)
        && executor.must_wait_for_memory();
    routing::load_keys(executor, command, args);
    let slot = match redirect::check(executor, client, command, args, false) {
        Ok(slot) => slot,
        Err(_) if has_started => None,
        // A failover is in progress, and the target would redirect the client back here.
        Err(CommandError::Redirect(_)) if executor.server.replication.is_handing_over() => {
            return Err(WaitReason::Pause);
        }
        Err(error) => {
            if command.spec.name == "exec" && command.parent.is_none() {
                // Like a failed `EXEC`, this discards the transaction and its watches.
                client.discard_transaction();
            }
            reject(executor, client, Some(command), &error, out);
            return Ok(());
        }
    };
    match admission::check_lease(executor, client, command, args) {
        Admission::Wait if !has_started => return Err(WaitReason::Pause),
        Admission::Refuse if !has_started => {
            if matches!(command.spec.run, Run::Exec) {
                client.discard_transaction();
            }
            reject(executor, client, Some(command), &executor.server.no_lease_error(), out);
            return Ok(());
        }
        _ => {}
    }
    if let Err(error) = admission::check_state(executor, client, command, args)
        && !has_started
    {
        let is_loading = matches!(error, CommandError::Loading(_));
        let server = &executor.server;
        if is_loading
            && (server.status.is_starting()
                || server.pause.is_active_for(PausePurpose::ShortLoad, executor.now_ms))
            && is_paused(executor, client, command, args)
        {
            // The load may be short, so wait instead of replying `LOADING`.
            return Err(WaitReason::Pause);
        }
        reject_at_admission(executor, client, (command, args), error, out);
        return Ok(());
    }
    if !has_started && is_paused(executor, client, command, args) {
        return Err(WaitReason::Pause);
    }
    if waits_for_memory {
        if !executor.server.scripting.running.is_busy() {
            return Err(WaitReason::Backpressure);
        }
        // The busy script may hold the keys that have to be evicted.
        let error = admission::busy_script_error(&executor.server);
        reject_at_admission(executor, client, (command, args), error, out);
        return Ok(());
    }
    if client.multi.is_none() && has_publish_backpressure(executor, command)
        || !has_started && executor.must_wait_for_snapshot(client, command, args)
    {
        return Err(WaitReason::Backpressure);
    }
    if client.multi.is_some() && !command.spec.runs_in_multi {
        queue_in_multi(client, command, args);
        slot_stats::record_queued(executor, slot, args);
        Reply::new(out, client.resp).simple("QUEUED");
        return Ok(());
    }
    set_last_command(client, Some(command));
    let queued_bytes = client.multi.as_ref().map_or(0, |multi| multi.wire_bytes);
    let reply_start = out.len();
    executor.script_slot = None;
    let offset_before = executor.log.write_offset;
    executor.retry_cause = None;
    if let Err(WouldBlock) = run_with_locks(executor, client, command, args, out) {
        return park(executor, client, command, args, out);
    }
    if executor.transaction.is_active {
        client.was_long = Some(executor.transaction.has_suspended);
    }
    if executor.log.write_offset != offset_before || has_started {
        client.write_offset = executor.log.write_offset;
    }
    if client.blocked.is_some() {
        return Err(WaitReason::Blocked);
    }
    if executor.has_slot_stats() {
        if let Some(slot) = slot.or(executor.script_slot) {
            let reply_bytes = executor.reply_bytes(out, reply_start);
            slot_stats::record_command(executor, slot, args, queued_bytes, reply_bytes);
        } else if command.full_name == "multi" {
            slot_stats::record_multi(client, args);
        }
    }
    Ok(())
}

/// Returns why a command that could not run has to wait, and saves what its next attempt needs.
/// While a script is busy, replies `BUSY` instead of waiting for a lock or a fiber.
#[cold]
fn park(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), WaitReason> {
    let conn = client.conn;
    let Some(mut reason) = executor.queue_request(move || Message::Wake(conn)) else {
        return Err(WaitReason::Completion);
    };
    let is_long_wait =
        reason == WaitReason::Lock || reason == WaitReason::Fiber && executor.transaction.is_active;
    // Check this after queueing. A script that becomes busy later interrupts the wait.
    if is_long_wait && executor.server.scripting.running.is_busy() {
        if !admission::is_allowed_while_busy(command, args) {
            let error = admission::busy_script_error(&executor.server);
            reject_at_admission(executor, client, (command, args), error, out);
            return Ok(());
        }
        reason = WaitReason::Latch;
        executor.server.post(executor.worker_id, Message::Retry);
    }
    let (locks, is_expensive) = (executor.take_lock_set(), executor.is_expensive);
    let needs_fiber = is_expensive || reason == WaitReason::Fiber;
    if locks.is_some() || needs_fiber {
        let locks = locks.unwrap_or_default();
        client.set_retry_state(RetryState { locks, is_expensive, needs_fiber });
    }
    Err(reason)
}

/// Acquires the locks that the command declares and runs it. Returns [`WouldBlock`] if the client
/// must be parked.
fn run_with_locks(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), WouldBlock> {
    // A worker can be outside a batch here, for example while a busy script holds the barrier. It
    // can then run only commands that need no locks, or that can do without them.
    let is_unlocked = matches!(command.spec.run, Run::Local(_) | Run::Container)
        && (executor.is_in_batch() || !waits_for_earlier_writes(executor, command, args))
        || !executor.is_in_batch()
            && command.flags.intersects(Flags::ALLOW_BUSY)
            && executor.server.scripting.running.is_busy();
    if !is_unlocked && !executor.is_in_batch() {
        return Err(executor.stop_for(RetryCause::Latch));
    }
    let run_locked = |executor: &mut Executor, client: &mut Client, out: &mut Vec<u8>| {
        routing::prefetch_keys(executor, command, client.db);
        // Check again under the locks: the slot may have moved since admission, for example.
        command_locks::recheck_under_locks(executor, client, command, args, true)?;
        run_or_offload(executor, client, command, args, out)
    };
    let result = match command.spec.run {
        // Other commands poll their pending reply in their handler.
        run if client.pending_reply.is_some()
            && (matches!(run, Run::Exclusive(_)) || command.spec.shared.is_some()) =>
        {
            finish_pending(executor, client, command, args, out)?;
            monitor::feed(executor, client, command, args);
            Ok(())
        }
        _ if is_unlocked => {
            let result = run_inline(executor, client, command, args, out);
            if !executor.effects.is_empty() {
                executor.commit();
            }
            result
        }
        Run::Exclusive(_) => {
            let access = match command.flags {
                flags if flags.intersects(Flags::READONLY) => KeyspaceAccess::Names,
                flags if flags.intersects(Flags::WRITE) => KeyspaceAccess::Exclusive,
                _ => KeyspaceAccess::Values,
            };
            executor.with_keyspace(access, |executor| run_locked(executor, client, out))?
        }
        // A script whose command has been renamed was not recognized in its round.
        Run::Script { .. } | Run::Exec if !executor.transaction.is_active => {
            return Err(executor.stop_for(RetryCause::Fiber));
        }
        Run::Script { .. } | Run::Exec | Run::Manual(_) | Run::Extending(_)
            if !executor.is_expensive =>
        {
            run_inline(executor, client, command, args, out)
        }
        _ => {
            let set = executor.shards_of(executor.all_keys());
            executor.with_shards(&set, |executor| run_locked(executor, client, out))?
        }
    };
    match result {
        Ok(()) => Ok(()),
        Err(StopReason::WouldBlock) => Err(WouldBlock),
        Err(StopReason::Cold) => unreachable!("the check under the locks has loaded the values"),
        Err(StopReason::Expensive) => {
            executor.is_expensive = true;
            Err(executor.stop_for(RetryCause::Fiber))
        }
        Err(StopReason::Rejected(error)) => {
            if matches!(command.spec.run, Run::Exec) {
                client.discard_transaction();
            }
            reject(executor, client, Some(command), &error, out);
            Ok(())
        }
    }
}

/// Runs a command whose locks are held. An expensive command is offloaded if it runs on a fiber.
fn run_or_offload(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), StopReason> {
    // Another client has often taken the data of a blocking command in the meantime.
    if !executor.is_expensive || command.flags.intersects(Flags::BLOCKING) {
        match run_inline(executor, client, command, args, out) {
            Err(StopReason::Expensive) => {}
            result => return result.map(|()| blocked_values::finish_command(executor, client)),
        }
    }
    if matches!(command.spec.run, Run::Exclusive(_)) {
        // `KEYS` is the only expensive command that runs under the barrier.
        return key_listing::start(executor, client, args)
            .map_err(|WouldBlock| StopReason::WouldBlock);
    }
    if !executor.transaction.is_active {
        return Err(StopReason::Expensive);
    }
    if !executor.can_become_long() {
        // No stack could be allocated for a fiber. A nested call is never offloaded without one.
        return call(executor, client, command, args, out, Origin::Exec);
    }
    if let Err(conflict) = offload::run(executor, client, command, args, out, Origin::Client) {
        executor.stop_for_conflict(conflict);
        return Err(StopReason::WouldBlock);
    }
    blocked_values::finish_command(executor, client);
    monitor::feed(executor, client, command, args);
    Ok(())
}

fn run_inline(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), StopReason> {
    call(executor, client, command, args, out, Origin::Client)?;
    // Feed monitors after execution, as in Valkey: `EXEC` appears after its commands, and `SELECT`
    // with its new database.
    monitor::feed(executor, client, command, args);
    Ok(())
}

/// Sets the last command that `CLIENT LIST` shows. `None` stands for an unknown command.
fn set_last_command(client: &Client, command: Option<&Command>) {
    let id = command.map_or(0, |command| command.id as u32 + 1);
    client.info.last_command.store(id, std::sync::atomic::Ordering::Relaxed);
}

/// Queues a command in the client's open transaction.
fn queue_in_multi(client: &mut Client, command: &'static Command, args: &Args<'_>) {
    set_last_command(client, Some(command));
    let owned = OwnedArgs::copy(args);
    if let Some(multi) = &mut client.multi {
        multi.bytes += owned.heap_bytes() + size_of::<QueuedCommand>();
        multi.argument_bytes +=
            args.iter().map(|arg| arg.len() + size_of::<usize>()).sum::<usize>();
        multi.queue.push(QueuedCommand { command, args: owned });
        let info = &client.info;
        info.multi.store(multi.queue.len() as i64, std::sync::atomic::Ordering::Relaxed);
        info.multi_bytes.store(multi.bytes as u64, std::sync::atomic::Ordering::Relaxed);
    }
}

/// Replies with an error to a command that is not run. An open transaction is marked dirty, so that
/// `EXEC` fails.
fn reject(
    executor: &mut Executor,
    client: &mut Client,
    command: Option<&Command>,
    error: &CommandError,
    out: &mut Vec<u8>,
) {
    set_last_command(client, command);
    if matches!(error, CommandError::Ask { .. }) {
        // The client is about to write to the target. A restart must not bring the key back here.
        executor.hold_replies_until(executor.server.engine.oplog.end());
    }
    if let Some(multi) = &mut client.multi {
        multi.is_dirty = true;
        client.set_flag(ClientFlags::DIRTY_EXEC, true);
    }
    if let Some(command) = command {
        executor.stats.commands[command.id].rejected.add(1);
    }
    let reply_start = out.len();
    write_error(executor, out, client, error);
    executor.server.close_if_misdirected(client, &out[reply_start..]);
}

/// Like [`reject`], for a command that failed an admission check.
fn reject_at_admission(
    executor: &mut Executor,
    client: &mut Client,
    (command, args): (&Command, &Args<'_>),
    mut error: CommandError,
    out: &mut Vec<u8>,
) {
    if command.spec.name == "exec" {
        // A rejected `EXEC` discards its transaction. The error says so even if none is open.
        client.discard_transaction();
        // Monitors have seen the `MULTI`, so they also get the `EXEC`.
        monitor::feed_always(executor, client, args);
        error = CommandError::ExecRejected(error.to_string().replacen("ERR ", "", 1));
    }
    reject(executor, client, Some(command), &error, out);
}

/// Returns `true` if the command publishes a message while a cluster bus link is applying
/// backpressure.
fn has_publish_backpressure(executor: &Executor, command: &Command) -> bool {
    let has_backpressure =
        executor.server.cluster.as_ref().is_some_and(|cluster| cluster.has_backpressure());
    has_backpressure && command.spec.publishes()
}

fn is_paused(executor: &Executor, client: &Client, command: &Command, args: &Args<'_>) -> bool {
    let Some(kind) = executor.server.pause.kind(executor.now_ms) else { return false };
    if executor.server.scripting.running.is_busy()
        && admission::is_allowed_while_busy(command, args)
    {
        // The pause may be waiting for the script, so the operator must be able to stop it.
        return false;
    }
    let may_write = |command: &Command, args: &Args<'_>| {
        let flags = script::effective_flags(&executor.server, command, args);
        flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE))
    };
    match kind {
        PauseKind::All => true,
        PauseKind::Write => {
            // `EXEC` counts as a write if any queued command does.
            may_write(command, args)
                || command.spec.name == "exec"
                    && client.multi.as_ref().is_some_and(|multi| {
                        multi.queue.iter().any(|q| may_write(q.command, &q.args.view()))
                    })
        }
    }
}
