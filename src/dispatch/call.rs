//! Runs a command handler under the locks that it needs, and records its statistics.

use tsubame_base::protocol::{Args, Reply, SharedPart};
use tsubame_storage::keyspace::{ExpiryPolicy, Key, KeyHint, Keyspace};
use tsubame_storage::oplog::ChangeScope;

use super::command_locks::{self, StopReason};
use super::command_log::{CommandCost, record_command};
use super::executor::{Buffers, Executor, Timing};
use super::shared_edit::SharedCall;
use super::wait::WouldBlock;
use super::{blocking, cold_values, hot_keys, reply_check, tracking};
use crate::server::command::{
    BlockRequest, Command, CommandError, CommandResult, Cx, Flags, Outcome, PendingReply, Run,
    RunFn,
};
use crate::server::{BlockedState, Client};
use crate::session::{ClientFlags, ClientInfo, Message};

/// The context in which a command is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A top-level command of a client. It may block.
    Client,
    /// A fast-path command of a client, with its only key. It never blocks.
    Window(KeyHint),
    /// A command replayed from the AOF or a replication stream.
    Replay,
    /// A command queued by `MULTI`.
    Exec,
    Script,
    /// The command of a blocked client, run by the writer that serves it. `spent_ticks` is its
    /// execution time before it blocked. With `can_offload`, it reports cold nodes instead of
    /// reading them.
    BlockedClient {
        spent_ticks: u64,
        can_offload: bool,
    },
}

/// Runs a command, appends its reply or error to `out`, and updates its statistics.
///
/// The caller holds the locks that the command's `Run` declares. Returns an error, and leaves no
/// reply, if the command is expensive, waits for another thread, or takes its own locks and was
/// stopped while doing so.
pub(super) fn call(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> Result<(), StopReason> {
    let start = executor.ticks();
    if matches!(origin, Origin::Client | Origin::Replay) {
        executor.refresh_clock(start);
    }
    let reply_start = out.len();
    let shared_call = SharedCall::find(&executor.server, client, command, args);
    let result = match (shared_call, command.spec.run) {
        (Some(shared_call), _) => shared_call.start(executor, client, args, origin),
        (None, Run::Extending(_) | Run::Manual(_) | Run::Exec | Run::Script { .. }) => {
            match command_locks::run(executor, client, command, args, out, origin) {
                Ok(result) => result,
                Err(stopped) => {
                    out.truncate(reply_start);
                    return Err(stopped);
                }
            }
        }
        (None, Run::OnShard(handler) | Run::Local(handler) | Run::Exclusive(handler)) => {
            let (result, blocked) = execute(executor, client, command, handler, args, out, origin);
            if let Some(request) = blocked {
                blocking::block_client(executor, client, command, args, request, (origin, start));
            }
            result
        }
        (None, Run::Container) => {
            unreachable!("lookup resolves a container command to a subcommand")
        }
    };
    if let Err(error @ (CommandError::Pending | CommandError::Offload | CommandError::Cold)) =
        &result
    {
        out.truncate(reply_start);
        return Err(match error {
            CommandError::Offload => StopReason::Expensive,
            CommandError::Cold => StopReason::Cold,
            _ => StopReason::WouldBlock,
        });
    }
    finish(executor, client, (command, args), out, result, origin, (start, reply_start));
    Ok(())
}

/// Completes a command that has run outside the fast path: holds its reply if necessary, and
/// records the call. `start` is the tick at which it started, and `reply_start` the offset of its
/// reply.
#[inline]
pub(super) fn finish(
    executor: &mut Executor,
    client: &mut Client,
    (command, args): (&'static Command, &Args<'_>),
    out: &mut Vec<u8>,
    result: CommandResult,
    origin: Origin,
    (start, reply_start): (u64, usize),
) {
    if let Err(CommandError::ColdRead(error)) = &result {
        cold_values::fail_transaction(executor, client, error, origin);
    }
    if executor.server.engine.durable_offset.holds_replies() {
        hold_reply_until_durable(executor, command, args);
    }
    if client.flags.intersects(ClientFlags::BLOCKED) {
        // A blocked command is counted once, when it is served or times out.
        return;
    }
    // Count the execution time before blocking, but not the wait itself.
    let start = match origin {
        Origin::BlockedClient { spent_ticks, .. } => start.wrapping_sub(spent_ticks),
        _ => start,
    };
    executor.record_for_rollback(command, |executor| {
        finish_call(executor, client, command, args, out, result, (start, reply_start))
    });
    if executor.hot_keys.is_active()
        && origin != Origin::Script
        && executor.hot_keys.should_sample()
    {
        hot_keys::sample(executor, (command, args), None, out, reply_start);
    }
}

/// Writes the pending reply of a command and records the call. Returns [`WouldBlock`] if the work
/// has not finished.
pub(super) fn finish_pending(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), WouldBlock> {
    let outcome = client.pending_reply.as_ref().and_then(PendingReply::outcome).cloned();
    let Some(Outcome { result, reply, ticks }) = outcome else { return Err(WouldBlock) };
    client.end_pending_reply();
    if result == Err(CommandError::Offload) {
        // The work was aborted without effect. Run the command again from the start.
        executor.server.post(executor.worker_id, Message::Retry);
        return Err(WouldBlock);
    }
    if command.is_write() {
        executor.claim_logged_writes();
    }
    let (start, reply_start) = (executor.ticks().wrapping_sub(ticks), out.len());
    SharedPart::append(reply, out, &mut executor.buffers.shared_reply_parts);
    finish(executor, client, (command, args), out, result, Origin::Client, (start, reply_start));
    Ok(())
}

/// Holds the reply until the data that it reveals is durable. A command with keys waits only for
/// the last changes of those keys.
#[cold]
fn hold_reply_until_durable(executor: &mut Executor, command: &Command, args: &Args<'_>) {
    let server = executor.server.clone();
    let accesses_data = command.flags.intersects(Flags::READONLY) || command.is_write();
    if command.is_write() && !executor.effects.log.is_empty() {
        // Some writes, such as `XACK`, do not signal a modification of their key.
        for key in command.keys(args).unwrap_or_default() {
            executor.effects.log.record_key(ChangeScope::Key(Key::new(args.at(key.index)).hash));
        }
    }
    let offset = match command.spec.run {
        Run::OnShard(_) => {
            let keys = command.keys(args).unwrap_or_default();
            let keys = keys.iter().map(|key| Key::new(args.at(key.index)));
            keys.map(|key| server.engine.durable_offset.required_for_key(key.hash))
                .max()
                .unwrap_or(0)
        }
        // These commands can reveal any key.
        Run::Exclusive(_) | Run::Manual(_) | Run::Extending(_) if accesses_data => {
            server.offset_of_all_writes()
        }
        // A failed `WATCH` reveals a write, and so does the code of a function.
        Run::Exec | Run::Script { .. } if server.engine.durable_offset.waits_for_commit() => {
            server.offset_of_all_writes()
        }
        _ if waits_for_earlier_writes(executor, command, args) => server.offset_of_all_writes(),
        _ => 0,
    };
    executor.hold_replies_until(offset);
}

/// Returns `true` if strong consistency holds the reply of a command that is neither a read nor a
/// write. A publisher waits together with its message, which limits the number of held messages.
///
/// Such a command must run inside a batch. Otherwise the holder of the barrier could be ending the
/// term, or could have made a change that it has not logged yet.
pub(super) fn waits_for_earlier_writes(
    executor: &Executor,
    command: &Command,
    args: &Args<'_>,
) -> bool {
    executor.server.engine.durable_offset.waits_for_commit()
        && (command.spec.publishes() || command.spec.reveals_data.applies_to(args))
}

/// Builds the command context and calls the handler. For a fast-path command it skips the checks
/// that apply only to clients in a special state.
#[inline(always)]
pub(super) fn execute(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    handler: RunFn,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> (CommandResult, Option<BlockRequest>) {
    let Executor {
        worker_id: id,
        server,
        stats,
        held,
        effects,
        now_ms,
        time: Timing { transaction_time_us: frozen_time_us, .. },
        keys,
        nested_key_hint,
        buffers: Buffers { request_buffer: request, shared_reply_parts: shared, .. },
        transaction,
        ..
    } = executor;
    let mut ks = Keyspace::new(&server.engine.store, held, effects, stats, client.db, *now_ms);
    let is_nested = matches!(origin, Origin::Exec | Origin::Script);
    let mut window_key = None;
    let mut reply = Reply::new(out, client.resp);
    if let Origin::Window(key) = origin {
        ks.set_key_hints(std::slice::from_ref(window_key.insert(key)));
        if server.replication.is_replica() {
            ks.expiry_policy = ExpiryPolicy::Hide;
        }
        reply = reply.with_shared_parts(shared);
    } else {
        ks.frozen_time_us = is_nested.then_some(frozen_time_us);
        ks.is_script = origin == Origin::Script;
        if ks.is_script {
            ks.set_key_hints(nested_key_hint.as_slice());
        }
        if matches!(origin, Origin::Client | Origin::Replay) {
            ks.set_key_hints(keys);
            ks.request = request.as_ref();
            // The reply of a transaction has a buffer of its own.
            if !transaction.is_active {
                reply = reply.with_shared_parts(shared);
            }
        }
        ks.no_touch = client.flags.intersects(ClientFlags::NO_TOUCH);
        ks.writer_id = client.id;
        ks.expiry_policy = server.expired_key_policy(client, *now_ms);
    }
    if let Some(tier) = server.engine.store.tier
        && let Err(error) = cold_values::load(&mut ks, tier, client, (command, args), origin)
    {
        return (Err(error), None);
    }
    let can_block = !is_nested && origin != Origin::Replay;
    let mut cx = Cx {
        ks,
        reply,
        client,
        server,
        spec: command.spec,
        worker: *id,
        can_block,
        can_offload: matches!(
            origin,
            Origin::Client | Origin::Window(_) | Origin::BlockedClient { can_offload: true, .. }
        ) || is_nested && transaction.attempt.can_offload
            || transaction.replay_can_offload,
        blocked: None,
    };
    let result = cx.run(handler, args);
    // The fast path tracks its reads separately.
    if !matches!(origin, Origin::Window(_))
        && cx.client.flags.intersects(ClientFlags::TRACKING)
        && command.flags.intersects(Flags::READONLY)
    {
        tracking::track_reads(&mut cx, command, args);
    }
    let blocked = cx.blocked.take();
    if cx.ks.effects.log.needs_end_command() {
        if let Origin::Window(key) = origin {
            // See `hold_reply_until_durable`.
            cx.ks.effects.log.record_key(ChangeScope::Key(key.hash));
        }
        propagate(&mut cx.ks, args, is_nested);
    }
    (result, blocked)
}

/// Adds the effects of a command to the pending log record. Unless `is_nested`, they are logged as
/// a transaction of their own.
#[inline(never)]
pub(super) fn propagate(ks: &mut Keyspace<'_>, args: &Args<'_>, is_nested: bool) {
    ks.effects.log.end_command(ks.db, args);
    if !is_nested {
        ks.effects.log.end_transaction();
    }
}

/// Records the statistics of a blocked command that ended without being served. As in Valkey 9.1,
/// an error reply counts the command as both called and rejected.
pub fn record_unserved_call(
    executor: &Executor,
    info: &ClientInfo,
    blocked: &BlockedState,
    reply_bytes: usize,
    error: Option<&str>,
) {
    let (command, args) = (blocked.command, blocked.args.view());
    record_call(executor, info, command, &args, (blocked.spent_ticks, reply_bytes));
    if let Some(text) = error {
        executor.stats.commands[command.id].rejected.add(1);
        executor.stats.errors.add(1);
        executor.server.diagnostics.errors.add(text);
    }
}

/// Records a call in the command statistics, the latency histogram and the command logs.
#[inline]
pub(super) fn record_call(
    executor: &Executor,
    info: &ClientInfo,
    command: &Command,
    args: &Args<'_>,
    (ticks, reply_bytes): (u64, usize),
) {
    let stats = &executor.stats.commands[command.id];
    stats.calls.add(1);
    stats.ticks.add(ticks);
    executor.stats.commands_processed.add(1);
    let nanos = executor.nanos(ticks);
    let config = &executor.server.config;
    if config.latency_tracking.get() {
        stats.latency.record(nanos);
    }
    let cost = CommandCost { micros: nanos / 1000, reply_bytes: reply_bytes as u64 };
    record_command(&executor.server, command, args, info, cost, executor.now_ms);
}

/// Writes the error reply, if any, and records the call. `start` is the tick at which the command
/// started, and `reply_start` the offset of its reply in `out`.
pub(super) fn finish_call(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    result: CommandResult,
    (start, reply_start): (u64, usize),
) {
    client.commands += 1;
    executor.time.last_end = executor.ticks();
    let ticks = executor.time.last_end.wrapping_sub(start);
    executor.time.last_ticks = ticks;
    if let Err(error) = &result {
        executor.stats.commands[command.id].failed.add(1);
        write_error(executor, out, client, error);
        if let (CommandError::Replied, Some(b'-')) = (error, out.get(reply_start)) {
            let text = String::from_utf8_lossy(&out[reply_start + 1..]);
            executor.server.diagnostics.errors.add_custom(&text);
        }
    }
    if cfg!(debug_assertions) {
        reply_check::assert_one_reply(executor, client, command, out, reply_start);
    }
    let reply_bytes = executor.reply_bytes(out, reply_start);
    record_call(executor, &client.info, command, args, (ticks, reply_bytes));
    debug_assert!(
        !command.flags.intersects(Flags::BLOCKING) || client.blocked.is_none() || result.is_ok()
    );
}

/// Counts an error and writes its reply, unless the handler has already written one.
pub(super) fn write_error(
    executor: &Executor,
    out: &mut Vec<u8>,
    client: &Client,
    error: &CommandError,
) {
    executor.stats.errors.add(1);
    if *error != CommandError::Replied {
        let text = error.to_string();
        executor.server.diagnostics.errors.add(&text);
        Reply::new(out, client.resp).error(&text);
    }
}
