//! DEBUG subcommands that hold a part of the server still, or look into its allocator.

use std::sync::atomic::Ordering::Relaxed;

use crate::commands::{Awaited, CommandError, CommandResult, Flow};
use crate::config::ShutdownFlags;
use crate::protocol::{Args, parse_i64};
use crate::server::{End, REPLY_PEAK_RESET_MS, Server};
use crate::sys::{allocator, fault_injection};

pub(super) fn pause_cron(flow: &mut Flow<'_>, paused: &[u8]) {
    flow.server.testing.cron_paused.store(is_on(paused), Relaxed);
    flow.reply.ok();
}

pub(super) fn set_disable_deny_scripts(flow: &mut Flow<'_>, on: &[u8]) {
    flow.server.testing.scripts_run_all.store(is_on(on), Relaxed);
    flow.reply.ok();
}

/// FAULT-INJECTION <percent>.
pub(super) fn fault_injection(flow: &mut Flow<'_>, percent: &[u8]) -> CommandResult {
    let percent = parse_i64(percent).filter(|percent| (0..=100).contains(percent));
    let percent = percent.ok_or(CommandError::err("percent must be between 0 and 100"))?;
    fault_injection::set_percent(percent as u8);
    flow.reply.ok();
    Ok(())
}

/// SLOTMIGRATION <PREVENT-PAUSE|PREVENT-FAILOVER> <0|1>.
pub(super) fn slot_migration(flow: &mut Flow<'_>, args: &Args<'_>) -> CommandResult {
    let testing = &flow.server.testing;
    match () {
        () if args.is(2, "prevent-pause") => testing.keeps_slots.store(is_on(args.at(3)), Relaxed),
        () if args.is(2, "prevent-failover") => {
            testing.leaves_slots.store(is_on(args.at(3)), Relaxed);
        }
        () => return Err(CommandError::Syntax),
    }
    flow.reply.ok();
    Ok(())
}

/// RESTART [milliseconds]. The client hears nothing but the end of its connection.
pub(super) fn restart(flow: &mut Flow<'_>, args: &Args<'_>) -> CommandResult {
    let delay_ms = match args.get(2) {
        Some(delay) => parse_i64(delay).ok_or(CommandError::NotInteger)?,
        None => 0,
    };
    if flow.server.config.file().is_some() {
        // As far as it can be written.
        let _ = flow.server.config.rewrite(false);
    }
    let Some(awaited) = flow.awaited.as_deref_mut() else {
        return Err(CommandError::err(
            "DEBUG RESTART is not possible in a transaction or a script",
        ));
    };
    let server = flow.server;
    Awaited::get(awaited, flow.core, |ending| {
        *server.testing.restarts_after_ms.lock() = Some(u64::try_from(delay_ms).unwrap_or(0));
        let refusal = || CommandError::err("failed to restart the server. Check server logs.");
        let failed = move |server: &Server| {
            *server.testing.restarts_after_ms.lock() = None;
            ending.tell(server, Err(refusal()));
        };
        match server.shut_down(ShutdownFlags(ShutdownFlags::NOW), " (DEBUG RESTART)", failed) {
            End::Refused => Err(refusal()),
            End::Begun | End::Later => Ok(()),
        }
    })
}

/// REPLICATE: replicas and the append-only file get a command that was not run here.
pub(super) fn replicate(flow: &mut Flow<'_>, args: &Args<'_>) -> CommandResult {
    flow.with_gate(|ks| {
        if ks.effects.log.is_on {
            ks.effects.log.push(ks.db, args.from(2).iter());
            ks.effects.log.end_unit();
        }
    })?;
    flow.reply.ok();
    Ok(())
}

/// REPLYBUFFER PEAK-RESET-TIME <NEVER|RESET|milliseconds>, REPLYBUFFER RESIZING <0|1>.
pub(super) fn replybuffer(flow: &mut Flow<'_>, args: &Args<'_>) -> CommandResult {
    let testing = &flow.server.testing;
    match args.at(2).to_ascii_lowercase().as_slice() {
        b"peak-reset-time" => {
            let millis = match args.at(3).to_ascii_lowercase().as_slice() {
                b"never" => -1,
                b"reset" => REPLY_PEAK_RESET_MS,
                number => parse_i64(number).ok_or(CommandError::NotInteger)?,
            };
            testing.reply_peak_reset_ms.store(millis, Relaxed);
        }
        b"resizing" => testing.reply_resizing.store(is_on(args.at(3)), Relaxed),
        _ => return Err(CommandError::Syntax),
    }
    flow.reply.ok();
    Ok(())
}

/// MALLCTL <name>: a number of the allocator's.
pub(super) fn mallctl(flow: &mut Flow<'_>, name: &[u8]) -> CommandResult {
    let value = allocator::number(name).ok_or(CommandError::err("No such number"))?;
    flow.reply.int(value);
    Ok(())
}

/// MALLCTL-STR <name> VOID: has the allocator do something.
pub(super) fn mallctl_str(flow: &mut Flow<'_>, name: &[u8]) -> CommandResult {
    if !allocator::act(name) {
        return Err(CommandError::err("No such action"));
    }
    flow.reply.null();
    Ok(())
}

/// OPLOG: what was logged since it was asked for last. The first time it switches the log on.
pub(super) fn oplog(flow: &mut Flow<'_>) -> CommandResult {
    let (oplog, reader) = (&flow.server.oplog, &flow.server.testing.log_reader);
    if reader.lock().is_none() {
        flow.with_gate(|ks| {
            oplog.switch(true);
            ks.effects.log.is_on = true;
            *reader.lock() = oplog.read_from(oplog.end(), || {}).ok();
        })?;
    }
    let parts = reader.lock().as_mut().map(|reader| reader.read(usize::MAX)).unwrap_or_default();
    oplog.trim(0);
    flow.reply.bulk(&parts.iter().flat_map(|part| part.iter().copied()).collect::<Vec<u8>>());
    Ok(())
}

fn is_on(word: &[u8]) -> bool {
    word != b"0"
}
