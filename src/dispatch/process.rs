//! The general path for a client's command, from lookup to reply. It handles every case that the
//! fast path does not.

use tsubame_base::protocol::{Args, OwnedArgs, Reply};

use super::call::{Origin, call, write_error};
use super::command_locks::{self, StopReason};
use super::executor::{Busy, Executor};
use super::{
    admission, blocking, key_listing, key_locks, memory, monitor, offload, push_delivery, redirect,
    reservations, routing, script, slot_stats,
};
use crate::commands::{Command, CommandError, Flags, Group, Run, transactions};
use crate::server::{PauseKind, PausePurpose};
use crate::session::{Client, ClientFlags, QueuedCommand};

/// What the connection does after [`process`] returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextAction {
    /// Run the next command.
    Continue,
    /// Retry this command when the worker is woken.
    Parked,
    /// Retry this command when the pause ends.
    Paused,
    /// Continue after the client is served or times out.
    Blocked,
}

/// Admits and runs one command of a client, and appends its reply to `out`. A parked or paused
/// command leaves no reply.
pub fn process(
    executor: &mut Executor,
    client: &mut Client,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> NextAction {
    let push_mode = client.push_mode();
    push_delivery::deliver_before_command(executor, client, push_mode, out);
    let reply_start = out.len();
    let was_skipping = client.flags.intersects(ClientFlags::REPLY_SKIP);
    let was_asking = client.flags.intersects(ClientFlags::ASKING);
    let next = admit_and_run(executor, client, args, out);
    executor.flush_acl_log();
    if matches!(next, NextAction::Parked | NextAction::Paused) {
        drop_reply(executor, out, reply_start);
        return next;
    }
    client.set_flag(ClientFlags::EXPENSIVE, false);
    reservations::release(executor, client);
    // Check the flags only after the command: `CLIENT REPLY ON` clears them, so its own reply is
    // sent.
    let is_silent = client.flags.intersects(ClientFlags::REPLY_OFF.union(ClientFlags::REPLY_SKIP));
    if is_silent && !is_push_reply(args, &out[reply_start..]) {
        drop_reply(executor, out, reply_start);
    }
    push_delivery::deliver_after_command(executor, client, args, push_mode, (out, reply_start));
    let skips_next = client.flags.intersects(ClientFlags::REPLY_SKIP_NEXT);
    // A blocked client's reply comes later, so its skip flag must stay.
    if next != NextAction::Blocked && (was_skipping || skips_next) {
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
    next
}

/// Discards everything written to `out` from `reply_start` on, including shared strings.
pub(super) fn drop_reply(executor: &mut Executor, out: &mut Vec<u8>, reply_start: usize) {
    out.truncate(reply_start);
    executor.shared_reply_parts.retain(|part| part.at < reply_start);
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
) -> NextAction {
    if client.user.as_ref().is_some_and(|account| account.is_deleted()) {
        // The user was deleted, and the connection is about to be closed.
        client.set_flag(ClientFlags::CLOSE_ASAP, true);
        return NextAction::Continue;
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
            return NextAction::Continue;
        }
        Err(error) => {
            // Do not reveal to an unauthenticated client which commands exist.
            let error = if executor.server.is_unauthenticated(client) {
                CommandError::NoAuth
            } else {
                error
            };
            reject(executor, client, None, &error, out);
            return NextAction::Continue;
        }
    };
    // A command with a pending reply was admitted when it started, and must not be rejected now.
    // Another thread is running it or has finished it.
    let has_started = client.pending_reply.is_some();
    if let Err(error) = admission::check_request(executor, client, command, args)
        && !has_started
    {
        reject_at_admission(executor, client, (command, args), error, out);
        return NextAction::Continue;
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
            return NextAction::Paused;
        }
        Err(error) => {
            if command.spec.name == "exec" && command.parent.is_none() {
                // Like a failed `EXEC`, this discards the transaction and its watches.
                transactions::discard_transaction(client);
            }
            reject(executor, client, Some(command), &error, out);
            return NextAction::Continue;
        }
    };
    if let Err(error) = admission::check_state(executor, client, command, args)
        && !has_started
    {
        let is_loading = matches!(error, CommandError::Loading(_));
        let server = &executor.server;
        if is_loading
            && (server.persistence.is_starting()
                || server.pause.is_active_for(PausePurpose::ShortLoad, executor.now_ms))
            && is_paused(executor, client, command, args)
        {
            // The load may be short, so wait instead of replying `LOADING`.
            return NextAction::Paused;
        }
        reject_at_admission(executor, client, (command, args), error, out);
        return NextAction::Continue;
    }
    if executor.defers_scripts && needs_lua(client, command) {
        return NextAction::Parked;
    }
    if !has_started && is_paused(executor, client, command, args) {
        return NextAction::Paused;
    }
    if waits_for_memory {
        if !executor.server.scripting.running.is_busy() {
            return NextAction::Parked;
        }
        // The busy script may hold the keys that have to be evicted.
        let error = admission::busy_script_error(&executor.server);
        reject_at_admission(executor, client, (command, args), error, out);
        return NextAction::Continue;
    }
    if client.multi.is_none() && has_publish_backpressure(executor, command) {
        return NextAction::Parked;
    }
    if client.multi.is_some() && !command.spec.runs_in_multi {
        queue_in_multi(client, command, args);
        slot_stats::record_queued(executor, slot, args);
        Reply::new(out, client.resp).simple("QUEUED");
        return NextAction::Continue;
    }
    set_last_command(client, Some(command));
    let queued_bytes = client.multi.as_ref().map_or(0, |multi| multi.wire_bytes);
    let reply_start = out.len();
    executor.script_slot = None;
    let offset_before = executor.write_offset;
    if run_with_locks(executor, client, command, args, out).is_err() {
        if client.pending_reply.is_none() {
            reservations::record_lock_wait(executor, client);
        }
        return NextAction::Parked;
    }
    if executor.write_offset != offset_before || has_started {
        client.write_offset = executor.write_offset;
    }
    if client.blocked.is_some() {
        return NextAction::Blocked;
    }
    if executor.has_slot_stats() {
        if let Some(slot) = slot.or(executor.script_slot) {
            let reply_bytes = executor.reply_bytes(out, reply_start);
            slot_stats::record_command(executor, slot, args, queued_bytes, reply_bytes);
        } else if command.full_name == "multi" {
            slot_stats::record_multi(client, args);
        }
    }
    NextAction::Continue
}

/// Acquires the locks that the command declares and runs it. Returns [`Busy`] if the client must be
/// parked.
fn run_with_locks(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Busy> {
    // A worker can be outside a batch here, for example while a busy script holds the barrier. It
    // can then run only commands that need no locks.
    if !executor.is_in_batch() && !matches!(command.spec.run, Run::Local(_) | Run::Container) {
        return Err(Busy);
    }
    let run_inline = |executor: &mut Executor, client: &mut Client, out: &mut Vec<u8>| {
        call(executor, client, command, args, out, Origin::Client)?;
        // Feed monitors after execution, as in Valkey: `EXEC` appears after its commands, and
        // `SELECT` with its new database.
        monitor::feed(executor, client, command, args);
        Ok(())
    };
    match command.spec.run {
        Run::Local(_) | Run::Container => {
            let result = run_inline(executor, client, out);
            if !executor.effects.is_empty() {
                executor.commit();
            }
            result.map_err(|_| Busy)
        }
        Run::OnShard(_) | Run::Exclusive(_) | Run::Extending(_)
            if client.pending_reply.is_some() =>
        {
            offload::finish(executor, client, command, args, out)?;
            monitor::feed(executor, client, command, args);
            Ok(())
        }
        Run::OnShard(_) | Run::Exclusive(_) => {
            let needs_barrier = matches!(command.spec.run, Run::Exclusive(_));
            let is_expensive = std::mem::take(&mut executor.is_expensive)
                || client.flags.intersects(ClientFlags::EXPENSIVE);
            // Remember the estimate, so that a retry after parking need not repeat it.
            client.set_flag(ClientFlags::EXPENSIVE, is_expensive);
            let set = routing::shards_of_current_keys(executor);
            // Check again under the locks: the slot may have moved or started migrating since
            // admission.
            let run_locked = |executor: &mut Executor| {
                if key_locks::must_wait(executor, command) {
                    let may_reply_busy =
                        command.is_write() && executor.server.scripting.running.is_busy();
                    if may_reply_busy && blocking::has_waiter_with_locked_key(executor) {
                        reject(
                            executor,
                            client,
                            Some(command),
                            &admission::busy_script_error(&executor.server),
                            out,
                        );
                        return Ok(());
                    }
                    return Err(Busy);
                }
                match redirect::check(executor, client, command, args, true) {
                    Ok(_) => {
                        routing::prefetch_keys(executor, command, client.db);
                        if is_expensive
                            || run_inline(executor, client, out) == Err(StopReason::Expensive)
                        {
                            client.set_flag(ClientFlags::EXPENSIVE, true);
                            // `KEYS` is the only expensive command that runs under the barrier.
                            return match needs_barrier {
                                true => key_listing::start(executor, client, args),
                                false => offload::start(executor, client, command, args, out),
                            };
                        }
                    }
                    Err(error) => reject(executor, client, Some(command), &error, out),
                }
                Ok(())
            };
            match needs_barrier {
                false => executor.with_shards(&set, run_locked)?,
                true if command.flags.intersects(Flags::READONLY) => {
                    executor.with_barrier_for_names(run_locked)?
                }
                true => executor.with_barrier(run_locked)?,
            }
        }
        Run::Extending(_) | Run::Manual(_) | Run::Exec | Run::Script { .. } => {
            let is_expensive = client.flags.intersects(ClientFlags::EXPENSIVE);
            let result = if is_expensive {
                Err(StopReason::Expensive)
            } else {
                run_inline(executor, client, out)
            };
            match result {
                Ok(()) => Ok(()),
                Err(StopReason::Busy) => Err(Busy),
                Err(StopReason::Expensive) => {
                    client.set_flag(ClientFlags::EXPENSIVE, true);
                    let set = routing::shards_of_current_keys(executor);
                    executor.with_shards(&set, |executor| {
                        let admitted = command_locks::recheck_under_locks(
                            executor, client, command, args, true,
                        );
                        admitted.map_err(|_| Busy)?;
                        offload::start(executor, client, command, args, out)
                    })?
                }
                Err(StopReason::Rejected(error)) => {
                    if client.multi.is_some() {
                        transactions::discard_transaction(client);
                    }
                    reject(executor, client, Some(command), &error, out);
                    Ok(())
                }
            }
        }
    }
}

/// Returns `true` if the command, or for `EXEC` any queued command, may need a Lua state now.
fn needs_lua(client: &Client, command: &Command) -> bool {
    let uses_lua =
        |c: &Command| c.spec.group == Group::Scripting && !c.flags.intersects(Flags::ALLOW_BUSY);
    match &client.multi {
        None => uses_lua(command),
        Some(multi) => {
            command.spec.name == "exec" && multi.queue.iter().any(|queued| uses_lua(queued.command))
        }
    }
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
    executor: &Executor,
    client: &mut Client,
    command: Option<&Command>,
    error: &CommandError,
    out: &mut Vec<u8>,
) {
    set_last_command(client, command);
    client.retry_shards = None;
    if let Some(multi) = &mut client.multi {
        multi.is_dirty = true;
        client.set_flag(ClientFlags::DIRTY_EXEC, true);
    }
    if let Some(command) = command {
        executor.stats.commands[command.id].rejected.add(1);
    }
    write_error(executor, out, client, error);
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
        transactions::discard_transaction(client);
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
    has_backpressure
        && command.flags.intersects(Flags::PUBSUB)
        && command.flags.intersects(Flags::MAY_REPLICATE)
}

fn is_paused(executor: &Executor, client: &Client, command: &Command, args: &Args<'_>) -> bool {
    let Some(kind) = executor.server.pause.kind(executor.now_ms) else { return false };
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
