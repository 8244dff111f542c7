//! Running a command under the locks it needs: the one place where command code is called.

use super::core::Core;
use super::flow::{self, Stopped};
use super::{blocking, hot_keys, tracking};
use crate::commands::{BlockRequest, Command, CommandError, CommandResult, Cx, Flags, Run, RunFn};
use crate::keyspace::{Expired, Key, KeyHint, Keyspace};
use crate::protocol::{Args, Reply};
use crate::session::{Blocked, Client, ClientFlags, ClientInfo};
use crate::stats::Cost;

/// Who calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A client's own command, which may make the client wait.
    Client,
    /// The same in a window, with its key; none of these waits.
    Window(KeyHint),
    /// What was logged, and is done again.
    Log,
    /// EXEC.
    Transaction,
    Script,
    /// A writer that serves a waiting client, whose command took so many ticks until it waited.
    Waiter {
        spent: u64,
    },
}

/// Runs a command and writes its reply, or its error, at the end of `out`. Counts and times it.
///
/// The locks that its `Run` asks for are held; those that take their own may be stopped by that.
pub(super) fn call(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> Result<(), Stopped> {
    let start = core.ticks();
    if matches!(origin, Origin::Client | Origin::Log) {
        core.refresh_clock(start);
    }
    let before = out.len();
    let result = match command.spec.run {
        Run::Reaching(_) | Run::Flow(_) | Run::Exec | Run::Script { .. } => {
            match flow::run(core, client, command, args, out, origin) {
                Ok(result) => result,
                Err(stopped) => {
                    out.truncate(before);
                    return Err(stopped);
                }
            }
        }
        Run::OnShard(run) | Run::Local(run) | Run::Gated(run) => {
            let (result, blocked) = execute(core, client, command, run, args, out, origin);
            if let Some(request) = blocked {
                blocking::begin_wait(core, client, command, args, request, (origin, start));
            }
            result
        }
        Run::Container => unreachable!("containers have no code; lookup gives a subcommand"),
    };
    if let Err(CommandError::Awaited | CommandError::Heavy) = result {
        out.truncate(before);
        let is_heavy = result == Err(CommandError::Heavy);
        return Err(if is_heavy { Stopped::Heavy } else { Stopped::Busy });
    }
    if core.server.reach.holds_replies() {
        await_changes(core, command, args);
    }
    if client.flags.has(ClientFlags::BLOCKED) {
        // Counted once, when it is served or its time is up.
        return Ok(());
    }
    // As if it had begun right before it was served: the wait is nobody's work.
    let start = match origin {
        Origin::Waiter { spent } => start.wrapping_sub(spent),
        _ => start,
    };
    finish(core, client, command, args, out, result, (start, before));
    if core.hot_keys.is_on() && origin != Origin::Script && core.hot_keys.is_due() {
        hot_keys::look_at(core, (command, args), None, out, before);
    }
    Ok(())
}

/// Has the reply wait until nothing that it tells can be lost: so no longer than the last changes of its keys take.
#[cold]
pub(super) fn await_changes(core: &mut Core, command: &Command, args: &Args<'_>) {
    let server = core.server.clone();
    let sees_data = command.flags.has(Flags::READONLY) || command.is_write();
    let until = match command.spec.run {
        Run::OnShard(_) => {
            let keys = command.keys(args).unwrap_or_default();
            let keys = keys.iter().map(|key| Key::new(args.at(key.index)));
            keys.map(|key| server.reach.of_key(key.hash)).max().unwrap_or(0)
        }
        // They may tell of any key.
        Run::Gated(_) | Run::Flow(_) if sees_data => server.oplog.end(),
        _ => 0,
    };
    core.await_log(until);
}

/// Calls a command's code; the one place where a command gets its context. What is seldom is not looked at
/// for a command of a window, whose client is in no special state.
#[inline(always)]
pub(super) fn execute(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    run: RunFn,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> (CommandResult, Option<BlockRequest>) {
    let Core { id, server, stats, held, effects, now_ms, unit_us, keys, request, shared, .. } =
        core;
    let (store, held) = match &mut core.aside {
        Some(aside) if origin == Origin::Script => (&aside.store, &mut aside.held),
        _ => (&server.store, held),
    };
    let mut ks = Keyspace::new(store, held, effects, stats, client.db, *now_ms);
    let is_nested = matches!(origin, Origin::Transaction | Origin::Script);
    let mut window_key = None;
    let mut reply = Reply::new(out, client.resp);
    if let Origin::Window(key) = origin {
        ks.expect_keys(std::slice::from_ref(window_key.insert(key)));
        if server.replication.is_replica() {
            ks.expired = Expired::Stays;
        }
        reply = reply.sharing(shared);
    } else {
        ks.unit_us = is_nested.then_some(unit_us);
        ks.is_script = origin == Origin::Script;
        if matches!(origin, Origin::Client | Origin::Log) {
            ks.expect_keys(keys);
            ks.request = request.as_ref();
            reply = reply.sharing(shared);
        }
        ks.no_touch = client.flags.has(ClientFlags::NO_TOUCH);
        ks.author = client.id;
        ks.expired = server.expired(client, *now_ms);
    }
    let can_block = !is_nested && origin != Origin::Log;
    let mut cx = Cx {
        ks,
        reply,
        client,
        server,
        spec: command.spec,
        core: *id,
        can_block,
        can_go_apart: can_block || core.weighs_part,
        blocked: None,
    };
    let result = run(&mut cx, args);
    // A window has its own way.
    if !matches!(origin, Origin::Window(_))
        && cx.client.flags.has(ClientFlags::TRACKING)
        && command.flags.has(Flags::READONLY)
    {
        tracking::note_reads(&mut cx, command, args);
    }
    let blocked = cx.blocked.take();
    if cx.ks.effects.log.is_due() {
        log(&mut cx.ks, args, is_nested);
    }
    (result, blocked)
}

/// Has what a command has done travel; it is a step by itself unless it `is_nested`.
#[inline(never)]
pub(super) fn log(ks: &mut Keyspace<'_>, args: &Args<'_>, is_nested: bool) {
    ks.effects.log.end_command(ks.db, args);
    if !is_nested {
        ks.effects.log.end_unit();
    }
}

/// Counts a command whose client waited in vain, once it has its reply, which may be an error. As in
/// Valkey 9.1 that is one of a command that was refused, though it counts as called, too.
pub fn finish_wait(
    core: &Core,
    info: &ClientInfo,
    blocked: &Blocked,
    reply_bytes: usize,
    error: Option<&str>,
) {
    let (command, args) = (blocked.command, blocked.args.view());
    count_call(core, info, command, &args, (blocked.spent, reply_bytes));
    if let Some(text) = error {
        core.stats.commands[command.id].rejected.add(1);
        core.stats.errors.add(1);
        core.server.journal.errors.add(text);
    }
}

/// Notes that a command was called, which took so many ticks and was answered so many bytes.
#[inline]
pub(super) fn count_call(
    core: &Core,
    info: &ClientInfo,
    command: &Command,
    args: &Args<'_>,
    (ticks, reply_bytes): (u64, usize),
) {
    let stats = &core.stats.commands[command.id];
    stats.calls.add(1);
    stats.ticks.add(ticks);
    core.stats.commands_processed.add(1);
    let nanos = core.nanos(ticks);
    let config = &core.server.config;
    if config.latency_tracking.get() {
        stats.latency.record(nanos);
    }
    let cost = Cost { micros: nanos / 1000, reply_bytes: reply_bytes as u64 };
    core.server.journal.note_command(config, command, args, info, cost, core.now_ms);
}

/// Writes the error, if any, and counts the call, which began at a tick and with `out` of a length.
pub(super) fn finish(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    result: CommandResult,
    (start, reply_start): (u64, usize),
) {
    client.commands += 1;
    core.last_end = core.ticks();
    let ticks = core.last_end.wrapping_sub(start);
    core.last_ticks = ticks;
    if let Err(error) = &result {
        core.stats.commands[command.id].failed.add(1);
        write_error(core, out, client, error);
        if let (CommandError::Replied, Some(b'-')) = (error, out.get(reply_start)) {
            let text = String::from_utf8_lossy(&out[reply_start + 1..]);
            core.server.journal.errors.add_made_up(&text);
        }
    }
    let reply_bytes = core.reply_bytes(out, reply_start);
    count_call(core, &client.info, command, args, (ticks, reply_bytes));
    debug_assert!(
        !command.flags.has(Flags::BLOCKING) || client.blocked.is_none() || result.is_ok()
    );
}

/// Writes an error reply and counts it; what is already replied stays as it is.
pub(super) fn write_error(core: &Core, out: &mut Vec<u8>, client: &Client, error: &CommandError) {
    core.stats.errors.add(1);
    if *error != CommandError::Replied {
        let text = error.to_string();
        core.server.journal.errors.add(&text);
        Reply::new(out, client.resp).error(&text);
    }
}
