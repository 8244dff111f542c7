//! CLIENT LIST and CLIENT KILL.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_base::protocol::{Args, parse_i64};

use super::filter::Filter;
use crate::commands::{CommandError, CommandResult, Cx};
use crate::server::describe_client;
use crate::session::{ClientFlags, ClientInfo, Message};

fn parse_filter(cx: &Cx<'_>, args: &Args<'_>) -> Result<Filter, CommandError> {
    Filter::parse(args, 2, cx.server.engine.store.databases(), |name| cx.server.users.exists(name))
}

/// Returns the connected clients that `filter` may match. Killed clients are hidden from other
/// clients immediately, although their worker may take a moment to close them.
fn connected_clients(cx: &Cx<'_>, filter: &Filter) -> Vec<Arc<ClientInfo>> {
    let mut clients = match filter.ids() {
        Some(ids) => ids.into_iter().filter_map(|id| cx.server.clients.get(id)).collect(),
        None => cx.server.clients.list(),
    };
    clients.retain(|info| info.id == cx.client.id || !info.killed.load(Ordering::Acquire));
    clients
}

pub(super) fn list(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let filter = match cx.identity().is_redis() && args.len() > 3 && args.is(2, "id") {
        // Redis accepts any integers here. Valkey's other filters may follow them.
        true => Filter::from_ids(&args.from(3)).map_or_else(
            || parse_filter(cx, args).map_err(|_| CommandError::err("Invalid client ID")),
            Ok,
        )?,
        false => parse_filter(cx, args)?,
    };
    let mut text = String::new();
    for info in connected_clients(cx, &filter) {
        let is_skipped = info.id == cx.client.id && filter.skip_me == Some(true);
        if !is_skipped && filter.matches(&info, cx.ks.now_ms) {
            text.push_str(&describe_client(cx.server, &info, cx.ks.now_ms));
            text.push('\n');
        }
    }
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// The old form takes an address and fails if no client has it. The new form takes filters and
/// replies with the number of clients closed.
pub(super) fn kill(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() == 3 {
        let addr = args.at(2);
        let clients = connected_clients(cx, &Filter::default());
        let found = clients.iter().find(|info| info.addr.as_bytes() == addr);
        let info = found.ok_or(CommandError::err("No such client"))?;
        close_client(cx, info);
        cx.reply.ok();
        return Ok(());
    }
    if cx.identity().is_redis() && args.is(2, "id") && parse_i64(args.at(3)).is_none() {
        return Err(CommandError::err("client-id should be greater than 0"));
    }
    let filter = parse_filter(cx, args)?;
    let mut closed = 0;
    for info in connected_clients(cx, &filter) {
        let is_me = info.id == cx.client.id;
        if filter.matches(&info, cx.ks.now_ms) && !(is_me && filter.skip_me != Some(false)) {
            close_client(cx, &info);
            closed += 1;
        }
    }
    cx.reply.int(closed);
    Ok(())
}

/// Closes a connection. If it is the calling client's, the reply is sent first.
fn close_client(cx: &mut Cx<'_>, info: &Arc<ClientInfo>) {
    if info.id == cx.client.id {
        cx.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
    } else {
        info.killed.store(true, Ordering::Release);
        cx.server.replication.disconnect_killed_replica(info);
        cx.server.post_to_client(info, |conn| Message::Kill { conn, after_reply: false });
    }
}
