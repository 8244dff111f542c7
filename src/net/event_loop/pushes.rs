//! Sends push messages: published messages, invalidations and `MONITOR` lines.
//!
//! Consecutive messages with the same recipients form a *run*. A run is encoded once for each
//! protocol version in use, and the output queues of its recipients share those bytes. Each
//! recipient then waits for its turn to send. Sending is divided into time slices, so other clients
//! are not delayed, and later messages join those that still wait.

use std::collections::VecDeque;
use std::sync::Arc;

use tsubame_base::protocol::Reply;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::CapacityCheck;
use tsubame_config::ClientClass;

use super::EventLoop;
use crate::net::output_queue::BATCH_BYTES_MAX;
use crate::session::{ClientFlags, ConnId, PushMessage, PushMode, Recipients};

/// Minimum length of a time slice for sending.
const SLICE_US_MIN: u64 = 250;

/// The push messages that a worker has taken from its mailbox and not yet sent.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    run: Run,
    /// The connections that wait for their turn to send, oldest first.
    unsent: VecDeque<usize>,
}

#[derive(Debug, Default)]
struct Run {
    to: Recipients,
    messages: Vec<PushMessage>,
    accounted_bytes: usize,
    /// The messages in each [`PushMode`] that a recipient has needed.
    encoded: [Option<SharedBytes>; 3],
}

impl Pushes {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.unsent.is_empty()
    }

    pub(super) fn check_capacity(&mut self, check: &mut CapacityCheck) {
        check.visit(&mut self.run.messages);
        check.visit(&mut self.unsent);
    }
}

impl Run {
    fn encoded_for(&mut self, mode: PushMode) -> &SharedBytes {
        self.encoded[mode as usize].get_or_insert_with(|| {
            let mut bytes = Vec::with_capacity(self.accounted_bytes);
            self.messages.iter().for_each(|message| message.write_to(mode, &mut bytes));
            SharedBytes::temporary(bytes)
        })
    }
}

impl EventLoop {
    /// Adds a message to the current run, or starts another run.
    pub(super) fn add_push(&mut self, to: Recipients, push: PushMessage) {
        if self.pushes.run.to != to || self.pushes.run.accounted_bytes >= BATCH_BYTES_MAX {
            self.end_push_run();
            self.pushes.run.to = to;
        }
        self.pushes.run.accounted_bytes += push.accounted_bytes();
        self.pushes.run.messages.push(push);
    }

    /// Appends the current run to the output of its recipients. Must precede anything else that
    /// happens to one of them.
    #[inline]
    pub(super) fn end_push_run(&mut self) {
        if !self.pushes.run.messages.is_empty() {
            self.queue_run();
        }
    }

    fn queue_run(&mut self) {
        for id in std::mem::take(&mut self.pushes.run.to) {
            if let Some(token) = self.conns.find(id)
                && !self.queue_run_for(token)
            {
                self.close(token);
            }
        }
        let run = &mut self.pushes.run;
        run.messages.clear();
        (run.accounted_bytes, run.encoded) = Default::default();
    }

    /// Returns `false` if the connection must be closed.
    fn queue_run_for(&mut self, token: usize) -> bool {
        let (conn, accounted_bytes) = (&self.conns[token], self.pushes.run.accounted_bytes);
        if conn.client.info.is_over_push_limit() {
            conn.report_over_limit(&self.executor);
            return false;
        }
        let mode = conn.client.push_mode();
        // Nothing may follow the client's final reply.
        if conn.client.flags.intersects(ClientFlags::CLOSE_AFTER_REPLY)
            || self.pushes.run.encoded_for(mode).is_empty()
        {
            conn.client.info.release_push(accounted_bytes);
            return true;
        }
        if !self.hold_for_all_writes(token) {
            return false;
        }
        let (conn, bytes) = (&mut self.conns[token], self.pushes.run.encoded_for(mode));
        self.executor.stats.net_output_bytes.add(bytes.len() as u64);
        conn.client.info.record_reply_bytes(bytes.len());
        // Count the bytes as output before subtracting them from the pending pushes, so that a
        // concurrent publisher never underestimates the total.
        let is_connected = conn.queue_pushes(bytes).is_ok();
        conn.client.info.release_push(accounted_bytes);
        self.schedule_send(token);
        is_connected
    }

    /// Sends the queued output of a connection with its next replies, or after the next rounds.
    #[inline]
    pub(super) fn schedule_send(&mut self, token: usize) {
        if !std::mem::replace(&mut self.conns[token].is_send_scheduled, true) {
            self.pushes.unsent.push_back(token);
        }
    }

    /// Sends queued messages, for as long as this loop iteration has taken since the tick `start`.
    pub(super) fn send_pushes(&mut self, start: u64) {
        let slice_start = self.executor.ticks();
        let slice_us = self.executor.micros(slice_start.saturating_sub(start)).max(SLICE_US_MIN);
        while let Some(token) = self.pushes.unsent.pop_front() {
            self.send_pushes_of(token);
            if self.executor.micros(self.executor.ticks().saturating_sub(slice_start)) > slice_us {
                break;
            }
        }
    }

    fn send_pushes_of(&mut self, token: usize) {
        let Some(conn) = self.conns.get_mut(token).filter(|it| it.is_send_scheduled) else {
            return;
        };
        conn.is_send_scheduled = false;
        self.executor.stats.writes.add(u64::from(conn.pending_bytes() > 0));
        let is_lost = conn.send_pending().is_err();
        conn.update_memory_usage(&self.executor.server.clients);
        if is_lost || conn.is_ready_to_close() || conn.is_over_limits(&self.executor) {
            self.close(token);
        } else if conn.can_send_more {
            // The socket is still writable, so no further event would resume the output.
            self.sending.push(token);
        }
    }

    /// Unsubscribes a client from a shard channel whose slot has moved, and notifies it.
    pub(super) fn force_sunsubscribe(&mut self, conn: ConnId, channel: &[u8]) {
        let Some(token) = self.find(conn) else { return };
        let (server, client) = (&self.executor.server, &mut self.conns[token].client);
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, client.resp);
        if crate::commands::pubsub::drop_shard_subscription(server, client, channel, &mut reply) {
            // Go through the mailbox, so that the confirmation follows the channel's pending
            // messages.
            let mut batch = server.push_batch(ClientClass::Pubsub);
            batch.add(&[Arc::clone(&client.info)], &PushMessage::verbatim(out.into()));
            batch.post();
        }
    }
}
