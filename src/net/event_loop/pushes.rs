//! Sends push messages: published messages, invalidations and `MONITOR` lines.
//!
//! Consecutive messages with the same recipients form a *run*. A run is encoded once for each
//! protocol version in use, and the output queues of its recipients share those bytes. Each
//! recipient then waits for its turn to send. Sending is divided into time slices, so other clients
//! are not delayed, and later messages join those that still wait.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;

use tsubame_base::protocol::Reply;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::CapacityCheck;
use tsubame_config::ClientClass;

use super::EventLoop;
use crate::net::conn::Conn;
use crate::net::output_queue::BATCH_BYTES_MAX;
use crate::net::socket_batch::{self, Batch};
use crate::persistence::reply_release;
use crate::session::{ClientFlags, ConnId, PushMessage, PushMode, Recipients};

/// Minimum length of a time slice for sending.
const SLICE_US_MIN: u64 = 250;

/// The number of connections whose messages are sent together, which fits into that slice.
const CONNS_PER_SEND_MAX: usize = 32;

/// The push messages that a worker has taken from its mailbox and not yet sent.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    run: Run,
    /// The connections that wait for their turn to send, oldest first.
    unsent: VecDeque<usize>,
    /// The number of connections that have left `unsent`.
    turns: u64,
    fences: Vec<HeldFence>,
}

/// An invalidation fence that waits for this worker.
#[derive(Debug)]
struct HeldFence {
    posted: u64,
    /// The value of [`Pushes::turns`] at which all earlier messages have had their turn.
    turns: u64,
    /// The log offset for which those messages may be held.
    offset: u64,
    /// `offset` also covers the later output with which those messages are released.
    is_extended: bool,
    _guard: Arc<dyn Any + Send + Sync>,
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

    #[inline]
    pub(super) fn has_fences(&self) -> bool {
        !self.fences.is_empty()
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
        while !self.pushes.unsent.is_empty() {
            let count = self.pushes.unsent.len().min(CONNS_PER_SEND_MAX);
            let tokens: Batch<usize> = self.pushes.unsent.drain(..count).collect();
            self.pushes.turns += count as u64;
            let conns = || tokens.iter().filter_map(|token| self.conns.get(*token));
            let writes =
                conns().filter(|it| it.is_send_scheduled && it.pending_bytes() > 0).count();
            self.executor.stats.writes.add(writes as u64);
            socket_batch::send_queued(&self.executor, &mut self.conns, &tokens);
            tokens.into_iter().for_each(|token| self.send_pushes_of(token));
            if self.executor.micros(self.executor.ticks().saturating_sub(slice_start)) > slice_us {
                break;
            }
        }
    }

    /// Keeps a fence until the messages that precede it have been sent.
    pub(super) fn add_invalidation_fence(
        &mut self,
        posted: u64,
        guard: Arc<dyn Any + Send + Sync>,
    ) {
        let turns = self.pushes.turns + self.pushes.unsent.len() as u64;
        let offset = self.executor.server.offset_of_all_writes();
        self.pushes.fences.push(HeldFence {
            posted,
            turns,
            offset,
            is_extended: false,
            _guard: guard,
        });
    }

    /// Drops the fences whose messages have been sent, as far as the sockets have accepted them.
    pub(super) fn pass_invalidation_fences(&mut self) {
        let (server, me) = (self.executor.server.clone(), self.executor.worker_id);
        let mut released = u64::MAX;
        if self.pushes.fences.iter().any(|fence| fence.offset > 0) {
            // This offset is read first, so that the check sends all that it covers. The check also
            // arranges for a message when it advances.
            released = reply_release(&server).0;
            self.check_log_waiters();
        }
        let held = self.log_waiters.iter().filter_map(|token| self.conns.get(*token));
        let held_until = held.map(Conn::held_offset).max().unwrap_or(0);
        let turns = self.pushes.turns;
        self.pushes.fences.retain_mut(|fence| {
            // A connection releases its output in at most two parts, so a message that is due may
            // still wait with a later one.
            if (1..=released).contains(&fence.offset) && !fence.is_extended {
                fence.offset = fence.offset.max(held_until);
                fence.is_extended = true;
            }
            let has_passed = fence.turns <= turns && (fence.offset <= released || held_until == 0);
            if has_passed {
                server.workers.inputs[me].invalidations.record_sent(fence.posted);
            }
            !has_passed
        });
    }

    pub(super) fn send_pushes_of(&mut self, token: usize) {
        let Some(conn) = self.conns.get_mut(token).filter(|it| it.is_send_scheduled) else {
            return;
        };
        conn.is_send_scheduled = false;
        self.rebalancer.record_round(token, &mut conn.usage);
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
