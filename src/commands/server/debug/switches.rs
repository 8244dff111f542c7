//! DEBUG subcommands that change the server's behaviour for tests, or access the allocator.

use std::sync::atomic::Ordering::Relaxed;

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_base::sys::{allocator, fault_injection};
use tsubame_config::ShutdownFlags;

use crate::commands::{CommandError, CommandResult, ManualCx, PendingReply};
use crate::node::shutdown::{ShutdownStatus, shut_down};
use crate::replication::record_repl_id_in_aof;
use crate::server::{REPLY_PEAK_RESET_MS, Server};

pub(super) fn pause_cron(cx: &mut ManualCx<'_>, paused: &[u8]) {
    cx.server.debug.cron_paused.store(is_on(paused), Relaxed);
    cx.reply.ok();
}

pub(super) fn set_disable_deny_scripts(cx: &mut ManualCx<'_>, on: &[u8]) {
    cx.server.debug.scripts_allow_all_commands.store(is_on(on), Relaxed);
    cx.reply.ok();
}

/// Handles `DEBUG FORCE-DEFRAG <0|1>`.
pub(super) fn force_defrag(cx: &mut ManualCx<'_>, forced: &[u8]) {
    cx.server.debug.forces_defrag.store(is_on(forced), Relaxed);
    cx.reply.ok();
}

/// Handles `DEBUG FAULT-INJECTION <percent>`.
pub(super) fn fault_injection(cx: &mut ManualCx<'_>, percent: &[u8]) -> CommandResult {
    let percent = parse_i64(percent).filter(|percent| (0..=100).contains(percent));
    let percent = percent.ok_or(CommandError::err("percent must be between 0 and 100"))?;
    fault_injection::set_percent(percent as u8);
    cx.reply.ok();
    Ok(())
}

/// Handles `DEBUG CHANGE-REPL-ID`. Connected replicas reconnect and need a full sync.
pub(super) fn change_repl_id(cx: &mut ManualCx<'_>) -> CommandResult {
    let server = cx.server;
    cx.with_barrier(|_| {
        server.replication.reset_history();
        record_repl_id_in_aof(server);
        server.replication.disconnect_replicas();
    })?;
    cx.reply.ok();
    Ok(())
}

/// Handles `DEBUG SLOTMIGRATION <PREVENT-PAUSE|PREVENT-FAILOVER> <0|1>`.
pub(super) fn slot_migration(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let debug = &cx.server.debug;
    match () {
        () if args.is(2, "prevent-pause") => {
            debug.prevents_migration_pause.store(is_on(args.at(3)), Relaxed)
        }
        () if args.is(2, "prevent-failover") => {
            debug.prevents_migration_failover.store(is_on(args.at(3)), Relaxed);
        }
        () => return Err(CommandError::Syntax),
    }
    cx.reply.ok();
    Ok(())
}

/// Handles `DEBUG RESTART [<milliseconds>]`. On success the connection closes without a reply.
pub(super) fn restart(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let delay_ms = match args.get(2) {
        Some(delay) => parse_i64(delay).ok_or(CommandError::NotInteger)?,
        None => 0,
    };
    if cx.server.config.file().is_some() {
        // Best effort: the restart proceeds even if the file cannot be written.
        let _ = cx.server.config.rewrite(false);
    }
    let Some(pending_reply) = cx.pending_reply.as_deref_mut() else {
        return Err(CommandError::err(
            "DEBUG RESTART is not possible in a transaction or a script",
        ));
    };
    let server = cx.server;
    PendingReply::start_or_poll(pending_reply, cx.worker, |completion| {
        *server.debug.restart_delay_ms.lock() = Some(u64::try_from(delay_ms).unwrap_or(0));
        let restart_error =
            || CommandError::err("failed to restart the server. Check server logs.");
        let on_failure = move |server: &Server| {
            *server.debug.restart_delay_ms.lock() = None;
            completion.complete(server, Err(restart_error()));
        };
        match shut_down(server, ShutdownFlags(ShutdownFlags::NOW), " (DEBUG RESTART)", on_failure) {
            ShutdownStatus::Refused => Err(restart_error()),
            ShutdownStatus::Stopping | ShutdownStatus::Pending => Ok(()),
        }
    })
}

/// Handles `DEBUG REPLICATE`, which propagates a command to the replicas and the AOF without
/// executing it.
pub(super) fn replicate(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    cx.with_barrier(|ks| {
        if ks.effects.log.is_enabled {
            ks.effects.log.push(ks.db, args.from(2).iter());
            ks.effects.log.end_transaction();
        }
    })?;
    cx.reply.ok();
    Ok(())
}

/// Handles `DEBUG REPLYBUFFER PEAK-RESET-TIME <NEVER|RESET|milliseconds>` and `DEBUG REPLYBUFFER
/// RESIZING <0|1>`.
pub(super) fn replybuffer(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let debug = &cx.server.debug;
    match args.at(2).to_ascii_lowercase().as_slice() {
        b"peak-reset-time" => {
            let millis = match args.at(3).to_ascii_lowercase().as_slice() {
                b"never" => -1,
                b"reset" => REPLY_PEAK_RESET_MS,
                number => parse_i64(number).ok_or(CommandError::NotInteger)?,
            };
            debug.reply_peak_reset_ms.store(millis, Relaxed);
        }
        b"resizing" => debug.reply_resizing.store(is_on(args.at(3)), Relaxed),
        _ => return Err(CommandError::Syntax),
    }
    cx.reply.ok();
    Ok(())
}

/// Handles `DEBUG MALLCTL <name>`, which reads a numeric value from the allocator.
pub(super) fn mallctl(cx: &mut ManualCx<'_>, name: &[u8]) -> CommandResult {
    let value = allocator::read_ctl(name).ok_or(CommandError::err("No such allocator value"))?;
    cx.reply.int(value);
    Ok(())
}

/// Handles `DEBUG MALLCTL-STR <name> VOID`, which invokes an allocator operation.
pub(super) fn mallctl_str(cx: &mut ManualCx<'_>, name: &[u8]) -> CommandResult {
    if !allocator::run_ctl(name) {
        return Err(CommandError::err("No such allocator operation"));
    }
    cx.reply.null();
    Ok(())
}

/// Handles `DEBUG OPLOG`, which returns the bytes logged since the previous call. The first call
/// enables the operation log.
pub(super) fn oplog(cx: &mut ManualCx<'_>) -> CommandResult {
    let (oplog, reader) = (&cx.server.engine.oplog, &cx.server.debug.log_reader);
    if reader.lock().is_none() {
        cx.with_barrier(|ks| {
            oplog.set_enabled(true);
            ks.effects.log.is_enabled = true;
            *reader.lock() = oplog.read_from(oplog.end(), || {}).ok();
        })?;
    }
    let parts = reader.lock().as_mut().map(|reader| reader.read(usize::MAX)).unwrap_or_default();
    oplog.trim(0);
    cx.reply.bulk(&parts.iter().flat_map(|part| part.iter().copied()).collect::<Vec<u8>>());
    Ok(())
}

fn is_on(arg: &[u8]) -> bool {
    arg != b"0"
}
