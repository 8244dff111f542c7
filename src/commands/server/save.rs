//! RDB snapshot commands: SAVE, BGSAVE and LASTSAVE.

use std::sync::atomic::Ordering;

use tsubame_base::protocol::Args;

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, PendingReply, Run,
};
use crate::persistence::Persistence;
use crate::persistence::save::{SaveKind, cancel_save, start_save};

static BGSAVE: CommandSpec = CommandSpec {
    name: "bgsave",
    summary: "Writes an RDB snapshot in the background.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING),
    args: &[Arg::one_of(
        "operation",
        &[
            Arg::pure_token("schedule", "SCHEDULE").since("3.2.2"),
            Arg::pure_token("cancel", "CANCEL").since("8.1.0"),
        ],
    )
    .optional()],
    history: &[("3.2.2", "New option `SCHEDULE`."), ("8.1.0", "New option `CANCEL`.")],
    run: Run::Local(bgsave),
    ..CommandSpec::DEFAULT
};

static LASTSAVE: CommandSpec = CommandSpec {
    name: "lastsave",
    summary: "Returns the Unix time of the last successful save.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
    acl: Acl::ADMIN.union(Acl::DANGEROUS),
    tips: &["nondeterministic_output"],
    run: Run::Local(lastsave),
    ..CommandSpec::DEFAULT
};

static SAVE: CommandSpec = CommandSpec {
    name: "save",
    summary: "Writes an RDB snapshot and replies when it is complete.",
    since: "1.0.0",
    complexity: "O(N) where N is the total number of keys in all databases",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::ADMIN
        .union(Flags::NOSCRIPT)
        .union(Flags::NO_ASYNC_LOADING)
        .union(Flags::NO_MULTI),
    run: Run::Local(save),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&BGSAVE, &LASTSAVE, &SAVE];

const IN_PROGRESS: CommandError = CommandError::err("Background save already in progress");

/// Replies "started" only after the snapshot point, so the file holds no write that follows the
/// reply. Inside a transaction, or during an AOF rewrite, a full sync or a slot export, the reply
/// is "scheduled". In the last three cases, Valkey rejects the command unless SCHEDULE is given.
fn bgsave(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    match args.len() {
        1 => {}
        2 if args.is(1, "schedule") => {}
        2 if args.is(1, "cancel") => {
            let is_scheduled = is_rewriting(cx);
            if !cancel_save(cx.server) {
                return Err(CommandError::err(
                    "Background saving is currently not in progress or scheduled",
                ));
            }
            tracing::info!("Background saving will be aborted due to user request");
            cx.reply.simple(if is_scheduled {
                "Scheduled background saving cancelled"
            } else {
                "Background saving cancelled"
            });
            return Ok(());
        }
        _ => return Err(CommandError::Syntax),
    }
    let server = cx.server;
    if cx.client.pending_reply.is_none() && server.needs_full_sync() {
        return Err(CommandError::err("Can't save before the full synchronization is complete"));
    }
    if cx.client.pending_reply.is_none() && (!cx.can_block || is_rewriting(cx) || is_syncing(cx)) {
        start_save(server, SaveKind::Background, |_| {}, |_, _| {}).map_err(|_| IN_PROGRESS)?;
        cx.reply.simple("Background saving scheduled");
        return Ok(());
    }
    PendingReply::start_or_poll(&mut cx.client.pending_reply, cx.worker, |completion| {
        let on_snapshot_point = |server: &_| completion.complete(server, Ok(()));
        start_save(server, SaveKind::Background, on_snapshot_point, |_, _| {})
            .map_err(|_| IN_PROGRESS)
    })?;
    cx.reply.simple("Background saving started");
    Ok(())
}

/// Returns `true` if a save may have to wait for a snapshot that is being sent to another server.
fn is_syncing(cx: &Cx<'_>) -> bool {
    cx.server.replication.snapshots.load(Ordering::Relaxed) > 0
        || cx.server.slot_migrations.is_any_running(false)
}

/// Returns `true` if a save has to wait for an AOF rewrite.
fn is_rewriting(cx: &Cx<'_>) -> bool {
    Persistence::of(cx.server).aof.rewrites.stats().running_s.is_some()
}

/// Only the calling client waits. Other clients keep running, and the file contains the data as of
/// the start of the save.
fn save(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let server = cx.server;
    PendingReply::start_or_poll(&mut cx.client.pending_reply, cx.worker, |completion| {
        let on_finish = |server: &_, is_saved| {
            let result = if is_saved { Ok(()) } else { Err(CommandError::Raw("ERR".to_owned())) };
            completion.complete(server, result);
        };
        start_save(
            server,
            SaveKind::Foreground,
            |_| {},
            |server, is_saved| on_finish(server, is_saved),
        )
        .map_err(|_| IN_PROGRESS)
    })?;
    cx.reply.ok();
    Ok(())
}

fn lastsave(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.int(Persistence::of(cx.server).saves.stats().last_save_s as i64);
    Ok(())
}
