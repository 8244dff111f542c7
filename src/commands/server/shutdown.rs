//! SHUTDOWN.

use tsubame_base::protocol::Args;
use tsubame_config::ShutdownFlags;

use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, PendingReply, Run,
    WhileBusy,
};
use crate::node::shutdown::{ShutdownStatus, abort_shutdown, shut_down};

static SHUTDOWN: CommandSpec = CommandSpec {
    name: "shutdown",
    summary: "Shuts down the server gracefully.",
    since: "1.0.0",
    complexity: "O(N) when saving, where N is the total number of keys in all databases when saving data, otherwise O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN
        .union(Flags::NOSCRIPT)
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::NO_MULTI)
        .union(Flags::ALLOW_BUSY),
    args: &[Arg::one_of(
        "abort-selector",
        &[
            Arg::block(
                "save-selector-block",
                &[
                    Arg::one_of(
                        "save-selector",
                        &[Arg::pure_token("nosave", "NOSAVE"), Arg::pure_token("save", "SAVE")],
                    )
                    .optional(),
                    Arg::pure_token("now", "NOW").optional().since("7.0.0"),
                    Arg::pure_token("force", "FORCE").optional().since("7.0.0"),
                    Arg::pure_token("safe", "SAFE").optional().since("9.0.0"),
                    Arg::pure_token("failover", "FAILOVER").optional().since("9.0.0"),
                ],
            ),
            Arg::pure_token("abort", "ABORT").since("7.0.0"),
        ],
    )
    .optional()],
    history: &[
        ("7.0.0", "New options `NOW`, `FORCE`, `ABORT`."),
        ("9.0.0", "New options `SAFE`, `FAILOVER`."),
    ],
    while_busy: WhileBusy::OnlyIf(|args| (1..args.len()).any(|at| args.is(at, "nosave"))),
    run: Run::Local(shutdown),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&SHUTDOWN];

/// Shuts down the server. The client waits and receives no reply on success: its connection is
/// closed.
fn shutdown(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (mut flags, mut abort) = (ShutdownFlags(0), false);
    for index in 1..args.len() {
        flags.0 |= match args.at(index).to_ascii_lowercase().as_slice() {
            b"save" => ShutdownFlags::SAVE,
            b"nosave" => ShutdownFlags::NOSAVE,
            b"now" => ShutdownFlags::NOW,
            b"force" => ShutdownFlags::FORCE,
            b"safe" => ShutdownFlags::SAFE,
            b"failover" => ShutdownFlags::FAILOVER,
            b"abort" => {
                abort = true;
                continue;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let has_conflict = flags.has(ShutdownFlags::SAVE | ShutdownFlags::NOSAVE);
    if has_conflict || abort && flags != ShutdownFlags(0) {
        return Err(CommandError::Syntax);
    }
    if abort {
        if !abort_shutdown(cx.server) {
            return Err(CommandError::err("No shutdown in progress."));
        }
        tracing::info!("Shutdown manually aborted.");
        cx.reply.ok();
        return Ok(());
    }
    let info = &cx.client.info;
    let origin = format!(" (user request from 'id={} addr={}')", info.id, info.addr);
    let shutdown_error = || CommandError::err("Errors trying to SHUTDOWN. Check logs.");
    let server = cx.server;
    PendingReply::start_or_poll(&mut cx.client.pending_reply, cx.worker, |completion| {
        let on_failure = move |server: &_| completion.complete(server, Err(shutdown_error()));
        match shut_down(server, flags, &origin, on_failure) {
            ShutdownStatus::Refused => Err(shutdown_error()),
            ShutdownStatus::Stopping | ShutdownStatus::Pending => Ok(()),
        }
    })
}
