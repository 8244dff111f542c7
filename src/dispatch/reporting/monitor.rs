//! `MONITOR`: sends every command to all monitoring clients, in execution order.

use std::io::Write;

use tsubame_base::protocol::Args;
use tsubame_base::sys::unix_us;
use tsubame_storage::keyspace::Event;

use crate::dispatch::call::Call;
use crate::dispatch::executor::Executor;
use crate::server::Client;
use crate::server::command::{Command, Flags};
use crate::session::ClientFlags;

/// Sends a command to the monitors, if there are any. Skips admin commands and those flagged
/// `SKIP_MONITOR`.
#[inline]
pub(in crate::dispatch) fn feed(Call { executor, client, command, args, .. }: &mut Call<'_>) {
    if executor.server.messaging.monitors.is_empty()
        || command.flags.intersects(Flags::SKIP_MONITOR.union(Flags::ADMIN))
    {
        return;
    }
    send(executor, client, Some(command), args);
}

/// Like [`feed`], but ignores the command's flags. Used for `EVAL`, which must appear before the
/// commands that it calls, and for the commands from a primary.
pub fn feed_always(executor: &mut Executor, client: &Client, args: &Args<'_>) {
    if !executor.server.messaging.monitors.is_empty() {
        send(executor, client, None, args);
    }
}

fn send(executor: &mut Executor, client: &Client, command: Option<&Command>, args: &Args<'_>) {
    let now = unix_us();
    let is_script = client.flags.intersects(ClientFlags::PROXY)
        && !client.flags.intersects(ClientFlags::REPLAY);
    let mut line = Vec::with_capacity(256);
    let (seconds, micros) = (now / 1_000_000, now % 1_000_000);
    // Writing to a vector cannot fail.
    _ = write!(line, "+{seconds}.{micros:06} [{} ", client.db);
    if is_script {
        line.extend(b"lua");
    } else if client.flags.intersects(ClientFlags::UNIX_SOCKET) {
        _ = write!(line, "unix:{}", executor.server.config.unixsocket.string());
    } else {
        line.extend(client.info.addr.as_bytes());
    }
    line.push(b']');
    for (index, arg) in args.iter().enumerate() {
        let is_redacted = command.is_some_and(|command| command.is_secret(args, index));
        line.push(b' ');
        tsubame_config::quote_into(if is_redacted { b"(redacted)" } else { arg }, &mut line);
    }
    line.extend(b"\r\n");
    executor.effects.events.push(Event::Monitor(line.into()));
    if !executor.is_nested() {
        executor.server.publish_events(&mut executor.effects.events);
    }
}
