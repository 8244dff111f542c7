//! DEBUG RELOAD and DEBUG LOADAOF: reload the dataset from disk.

use tsubame_base::protocol::Args;

use crate::commands::{CommandError, CommandResult, ManualCx, PendingReply};
use crate::persistence::aof::{ReloadAofError, reload_aof};
use crate::persistence::load::LoadMode;
use crate::persistence::{self, ReloadError};

/// Handles `DEBUG RELOAD [MERGE] [NOFLUSH] [NOSAVE]`.
pub(super) fn reload(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let (mut replaces, mut should_flush, mut should_save) = (false, true, true);
    for index in 2..args.len() {
        match args.at(index).to_ascii_lowercase().as_slice() {
            b"merge" => replaces = true,
            b"noflush" => should_flush = false,
            b"nosave" => should_save = false,
            _ => {
                return Err(CommandError::err(
                    "DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.",
                ));
            }
        }
    }
    cx.server.check_not_strong("DEBUG RELOAD")?;
    let target =
        if should_flush { LoadMode::Replace } else { LoadMode::Merge { overwrite: replaces } };
    let Some(pending_reply) = &mut cx.pending_reply else {
        return Err(CommandError::err("DEBUG RELOAD is not possible in a transaction or a script"));
    };
    let server = cx.server;
    PendingReply::start_or_poll(pending_reply, cx.worker, |completion| {
        persistence::reload(server, should_save, target, |server, result| {
            let error = |error| match error {
                ReloadError::Save => CommandError::Raw("ERR".to_owned()),
                ReloadError::Load => {
                    CommandError::err("Error trying to load the RDB dump, check server logs.")
                }
            };
            completion.complete(server, result.map_err(error));
        });
        Ok(())
    })?;
    cx.reply.ok();
    Ok(())
}

/// Handles `DEBUG LOADAOF`, which reloads the dataset from the append-only file.
pub(super) fn load_aof(cx: &mut ManualCx<'_>) -> CommandResult {
    cx.server.check_not_strong("DEBUG LOADAOF")?;
    let Some(pending_reply) = &mut cx.pending_reply else {
        return Err(CommandError::err(
            "DEBUG LOADAOF is not possible in a transaction or a script",
        ));
    };
    let server = cx.server;
    PendingReply::start_or_poll(pending_reply, cx.worker, |completion| {
        reload_aof(server, |server, result| {
            let error = |ReloadAofError| {
                CommandError::err("Error trying to load the AOF files, check server logs.")
            };
            completion.complete(server, result.map_err(error));
        });
        Ok(())
    })?;
    cx.reply.ok();
    Ok(())
}
