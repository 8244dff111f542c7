//! Delivers push messages to a client between the replies of one round.
//!
//! Messages arrive in the mailbox of the client's worker, which the event loop drains only between
//! rounds. Delivering them here gives two guarantees. A message published before a command precedes
//! the reply to that command. No message of a channel follows the confirmation of `UNSUBSCRIBE`.

use super::executor::Executor;
use crate::server::Client;
use crate::session::{ClientFlags, Message, PushMode};

/// Takes the pending push messages, to be sent before the reply of the running command. The keys of
/// the command must be latched. The messages then include the invalidations of all writes that the
/// command can see, and none for a value that it has read.
#[inline]
pub(super) fn take_pushes_before_reply(executor: &mut Executor, client: &Client) {
    if client.info.has_pending_pushes() {
        let mut pushes = std::mem::take(&mut executor.buffers.pushes_before_reply);
        drain_pushes(executor, client, client.push_mode(), &mut pushes);
        executor.buffers.pushes_before_reply = pushes;
    }
}

/// Inserts the messages from [`take_pushes_before_reply`] at `reply_start`, and advances that
/// offset.
#[inline]
pub(super) fn insert_pushes_before_reply(
    executor: &mut Executor,
    out: &mut Vec<u8>,
    reply_start: &mut usize,
) {
    if !executor.buffers.pushes_before_reply.is_empty() {
        let pushes = std::mem::take(&mut executor.buffers.pushes_before_reply);
        let later_parts =
            executor.buffers.shared_reply_parts.iter_mut().filter(|it| it.at >= *reply_start);
        later_parts.for_each(|part| part.at += pushes.len());
        out.splice(*reply_start..*reply_start, pushes.iter().copied());
        *reply_start += pushes.len();
    }
}

/// Delivers pending push messages after a command, whose reply is at the end of `out`. If the
/// command has ended subscriptions, `old_mode` is the client's mode before it.
#[cold]
pub(super) fn deliver_after_command(
    executor: &mut Executor,
    client: &Client,
    old_mode: Option<PushMode>,
    out: &mut Vec<u8>,
    reply_start: usize,
) {
    if client.flags.intersects(ClientFlags::CLOSE_AFTER_REPLY) {
        // Nothing may follow the final reply. Otherwise a monitor would receive the line for its
        // own `QUIT`.
    } else if let Some(push_mode) = old_mode {
        // These messages were published before the client left the registry, so they go before the
        // reply.
        let reply_end = out.len();
        drain_pushes(executor, client, push_mode, out);
        out[reply_start..].rotate_left(reply_end - reply_start);
    } else if client.subscriptions.is_none() {
        // Either the client unsubscribed inside a transaction, whose reply must not be interrupted,
        // or the command invalidated keys that the client caches.
        drain_pushes(executor, client, client.push_mode(), out);
    }
}

/// Appends the client's pending push messages to `out`, encoded for `push_mode`.
pub(super) fn drain_pushes(
    executor: &mut Executor,
    client: &Client,
    push_mode: PushMode,
    out: &mut Vec<u8>,
) {
    let mut taken_bytes = 0;
    let mut delivered = Vec::new();
    executor.server.workers.mailboxes[executor.worker_id].take_matching(
        &mut delivered,
        |message| {
            // If the client has exceeded its output limit, leave the message. The event loop closes
            // the client when it finds the message.
            let Message::Push { to, push } = message else { return false };
            if client.info.is_over_push_limit() {
                return false;
            }
            let Ok(at) = to.binary_search(&client.id) else { return false };
            to.remove(at);
            push.write_to(push_mode, out);
            taken_bytes += push.accounted_bytes();
            to.is_empty()
        },
    );
    client.info.release_push(taken_bytes);
    executor.hold_replies_until(executor.server.offset_of_all_writes());
}
