//! Sends the replies of a round, which share one output buffer, to their connections.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;
use tsubame_base::protocol::SharedPart;
use tsubame_base::shared_bytes::LONG_BYTES;
use tsubame_base::sys::os::Transfer;

use super::{ConnOutcome, OUT_BYTES_SOFT_MAX, Request, Round};
use crate::dispatch::Executor;
use crate::net::conn::Conn;
use crate::net::conns::ConnTable;
use crate::net::invalidation_fence::InvalidationFence;
use crate::net::output_queue::DEFERRED_BYTES_MAX;
use crate::net::socket_batch::{self, Batch};
use crate::session::{ClientFlags, REPLY_BUFFER_BYTES_MAX};

/// The number of buffers after which replies with shared parts are passed to the socket.
const SLICES_MAX: usize = 31;

impl Round {
    /// Sends the replies of the pipelines before `end`, after writing their changes to the AOF.
    pub(super) fn send(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        end: usize,
        outcomes: &mut Vec<ConnOutcome>,
    ) {
        executor.write_aof();
        if InvalidationFence::may_be_needed(executor) {
            self.hold_for_invalidations(executor, conns, self.first_unsent..end);
        }
        self.unsent_since = None;
        let first_outcome = outcomes.len();
        let may_batch = socket_batch::is_worthwhile(end.saturating_sub(self.first_unsent))
            && self.shared.is_empty();
        let mut batch = Batch::new();
        for index in self.first_unsent..end {
            let range = self.replies_of(index);
            let pipeline = &self.pipelines[index];
            let conn = &mut conns[pipeline.token];
            // Publish the count first: a client may query it as soon as it has the reply.
            conn.client.info.commands.store(conn.client.commands, Ordering::Relaxed);
            let replies = ConnReplies { out: &self.out, shared: &self.shared, range };
            let mut must_close =
                !replies.admit(executor, conn, (pipeline.sent_bytes, pipeline.hold_offset));
            if must_close || replies.range.is_empty() {
                // There is nothing to send.
            } else if may_batch && conn.can_send_directly() && !conn.is_in_wait() {
                batch.push((outcomes.len(), replies.range));
            } else {
                must_close = !replies.deliver(executor, conn);
            }
            if pipeline.buffer > 0 {
                conn.recycle_query_buffer(std::mem::take(
                    &mut self.query_buffers[pipeline.buffer - 1],
                ));
                conn.publish_query_buffer_stats();
            }
            outcomes.push(ConnOutcome {
                token: pipeline.token,
                stopped: pipeline.stopped,
                must_close,
            });
        }
        if !batch.is_empty() {
            self.send_batch(executor, conns, &batch, outcomes);
        }
        if end == self.pipelines.len() {
            self.out.clear();
            self.shared.clear();
            if outcomes[first_outcome..].iter().any(|it| it.must_close) {
                // A huge reply for a closed client must not keep counting as used memory.
                self.out.shrink_to(OUT_BYTES_SOFT_MAX);
            }
        } else if end > self.first_unsent {
            self.drop_replies_before(end);
        }
        self.first_unsent = self.first_unsent.max(end);
    }

    /// Sends ranges of the output with one system call. Each has the index of its outcome.
    #[inline(never)]
    fn send_batch(
        &self,
        executor: &Executor,
        conns: &mut ConnTable,
        batch: &[(usize, Range<usize>)],
        outcomes: &mut [ConnOutcome],
    ) {
        let transfer = |(outcome, range): &(usize, Range<usize>)| {
            Transfer::send(conns[outcomes[*outcome].token].socket.as_fd(), &self.out[range.clone()])
        };
        let mut transfers: Batch<_> = batch.iter().map(transfer).collect();
        socket_batch::run(executor, &mut transfers);
        // An error recurs when the rest is sent.
        let sent: Batch<usize> = transfers.into_iter().map(|it| it.result.unwrap_or(0)).collect();
        for ((outcome, range), sent) in
            batch.iter().zip(sent).filter(|(it, sent)| *sent < it.1.len())
        {
            let outcome = &mut outcomes[*outcome];
            let rest =
                ConnReplies { out: &self.out, shared: &[], range: range.start + sent..range.end };
            outcome.must_close = !rest.deliver(executor, &mut conns[outcome.token]);
        }
    }

    /// Sends the replies of a pipeline that still has requests to run, if they are large. A short
    /// request can have a long reply, and a pipeline can have many of them.
    pub(super) fn flush_running_pipeline(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        running: usize,
    ) {
        let Some(pipeline) = self.pipelines.get(running) else { return };
        if self.can_buffer_more() || pipeline.reply_start == usize::MAX {
            return;
        }
        executor.write_aof();
        if InvalidationFence::may_be_needed(executor) {
            self.hold_for_invalidations(executor, conns, running..running + 1);
        }
        let (from, sent_bytes) =
            (pipeline.reply_start, (pipeline.sent_bytes, pipeline.hold_offset));
        let conn = &mut conns[pipeline.token];
        let replies =
            ConnReplies { out: &self.out, shared: &self.shared, range: from..self.out.len() };
        let len = replies.len();
        if conn.has_hard_limit(executor) {
            // A client with a hard limit gets either all replies of the round or none.
            if conn.is_over_hard_limit(executor, len) {
                conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
                self.out.truncate(from);
                self.shared.retain(|part| part.at < from);
                self.out.shrink_to(OUT_BYTES_SOFT_MAX);
            }
            return;
        }
        if !replies.admit(executor, conn, sent_bytes) || len > 0 && !replies.deliver(executor, conn)
        {
            conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
        }
        self.pipelines[running].sent_bytes += len;
        self.out.truncate(from);
        self.shared.clear();
    }

    /// Holds the replies of those `pipelines` that may have written, until all invalidations so far
    /// have been sent.
    #[cold]
    fn hold_for_invalidations(
        &self,
        executor: &Executor,
        conns: &mut ConnTable,
        pipelines: Range<usize>,
    ) {
        let first = self.requests.partition_point(|it| (it.pipeline as usize) < pipelines.start);
        let may_write =
            |it: &Request| it.is_transaction() || it.command.is_some_and(|it| it.is_write());
        let mut fence: Option<Option<InvalidationFence>> = None;
        for requests in self.requests[first..].chunk_by(|a, b| a.pipeline == b.pipeline) {
            let index = requests[0].pipeline as usize;
            if index >= pipelines.end {
                break;
            }
            // A command that waits has no reply yet, and must keep its place.
            if requests.iter().any(may_write) && !self.replies_of(index).is_empty() {
                let fence = fence.get_or_insert_with(|| InvalidationFence::post(executor));
                let Some(fence) = fence else { break };
                conns[self.pipelines[index].token].hold.fence = Some(fence.clone());
            }
        }
    }

    /// Returns `true` if the replies so far are small enough to wait for more.
    pub(super) fn can_buffer_more(&self) -> bool {
        let shared_bytes: usize = self.shared.iter().map(|part| part.bytes.len()).sum();
        self.out.len() <= OUT_BYTES_SOFT_MAX && shared_bytes < LONG_BYTES
    }

    /// Returns the range of a pipeline's replies in the output.
    fn replies_of(&self, pipeline: usize) -> Range<usize> {
        let to = self.replies_start(pipeline + 1);
        self.pipelines[pipeline].reply_start.min(to)..to
    }

    /// Returns the offset in the output at which the replies of `pipeline` and the later pipelines
    /// start.
    fn replies_start(&self, pipeline: usize) -> usize {
        let mut starts = self.pipelines[pipeline..].iter().map(|later| later.reply_start);
        starts.find(|from| *from != usize::MAX).unwrap_or(self.out.len())
    }

    /// Removes the replies of the pipelines before `end` from the output. Those of the running
    /// pipeline, if any, move to the front.
    fn drop_replies_before(&mut self, end: usize) {
        let from = self.replies_start(end);
        self.out.drain(..from);
        self.shared.retain_mut(|part| {
            let is_kept = part.at >= from;
            part.at = part.at.wrapping_sub(from);
            is_kept
        });
        for pipeline in &mut self.pipelines[end..] {
            if pipeline.reply_start != usize::MAX {
                pipeline.reply_start -= from;
            }
        }
    }
}

/// The replies of one connection in the round's output.
struct ConnReplies<'a> {
    out: &'a [u8],
    /// Large strings to be sent between the bytes of `out`.
    shared: &'a [SharedPart],
    range: Range<usize>,
}

impl ConnReplies<'_> {
    fn parts(&self) -> impl Iterator<Item = &SharedPart> {
        self.shared.iter().filter(|part| self.range.contains(&part.at))
    }

    fn len(&self) -> usize {
        self.range.len() + self.parts().map(|part| part.bytes.len()).sum::<usize>()
    }

    /// Checks and counts the replies before they are sent. Returns `false` if the connection must
    /// be closed instead.
    ///
    /// `sent_bytes` were already sent in this round, and count towards the output limit. The
    /// replies are held until the log is durable up to `hold_offset`.
    fn admit(
        &self,
        executor: &Executor,
        conn: &mut Conn,
        (sent_bytes, hold_offset): (usize, u64),
    ) -> bool {
        if conn.client.flags.intersects(ClientFlags::CLOSE_ASAP) {
            return false;
        }
        if self.range.is_empty() {
            if conn.client.flags.intersects(ClientFlags::REPLY_OFF) {
                // Backpressure: the log would otherwise grow without limit behind a slow disk.
                conn.hold_until(hold_offset, &executor.server);
            }
            return true;
        }
        let len = self.len();
        let all = sent_bytes + len;
        if all > REPLY_BUFFER_BYTES_MAX as usize && conn.is_over_hard_limit(executor, all) {
            return false;
        }
        if hold_offset > 0 {
            conn.hold_until(hold_offset, &executor.server);
        }
        executor.stats.writes.add(1);
        executor.stats.net_output_bytes.add(len as u64);
        conn.client.info.record_reply_bytes(len);
        true
    }

    /// Sends the replies, and queues what the socket does not accept. Returns `false` if the
    /// connection is lost.
    fn deliver(&self, executor: &Executor, conn: &mut Conn) -> bool {
        let is_connected = self.send(conn).is_ok();
        conn.update_memory_usage(&executor.server.clients);
        if conn.pending_bytes() > 0 {
            executor.server.check_reply_budget();
        }
        is_connected
    }

    fn send(&self, conn: &mut Conn) -> io::Result<()> {
        match self.shared {
            // These replies leave with that of the `WAIT`, or at the next cron tick.
            [] if conn.is_in_wait() && self.range.len() <= DEFERRED_BYTES_MAX => {
                conn.queue(&self.out[self.range.clone()]);
                Ok(())
            }
            [] => conn.send(&self.out[self.range.clone()]),
            _ => self.send_parts(conn),
        }
    }

    #[inline(never)]
    fn send_parts(&self, conn: &mut Conn) -> io::Result<()> {
        let (mut from, mut slices) = (self.range.start, SmallVec::<[_; SLICES_MAX + 1]>::new());
        for part in self.parts() {
            slices.push(IoSlice::new(&self.out[from..part.at]));
            // In the output queue, the bytes between two shared parts take a whole chunk.
            let is_queued = part.bytes.len() >= LONG_BYTES || from == part.at;
            slices.extend((!is_queued).then(|| IoSlice::new(&part.bytes)));
            if is_queued || slices.len() >= SLICES_MAX {
                conn.send_vectored(&mut slices)?;
                slices.clear();
            }
            if is_queued {
                conn.send_shared(&part.bytes)?;
            }
            from = part.at;
        }
        slices.push(IoSlice::new(&self.out[from..self.range.end]));
        conn.send_vectored(&mut slices)
    }
}
