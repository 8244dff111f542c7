//! Clients that wait for the log to reach an offset: those in `WAIT` or `WAITAOF`, and those whose
//! replies are held for `appendfsync always`, for a busy AOF, for replicas, for a commit or for an
//! invalidation fence.

use std::sync::atomic::Ordering;

use super::EventLoop;
use crate::net::conn::Conn;
use crate::net::invalidation_fence::InvalidationFence;
use crate::net::socket_batch::{self, Batch};
use crate::persistence::reply_release;
use crate::replication::DirectAcks;
use crate::server::command::WaitReason;
use crate::server::{ReplyWait, UnblockReason};

/// A reply waits for replicas or for a commit for the node timeout plus this.
const COMMIT_MARGIN_SECONDS: u64 = 10;

impl EventLoop {
    /// Holds the following output of a connection until the log is durable up to `offset`.
    pub(super) fn hold_until(&mut self, token: usize, offset: u64) {
        let conn = &mut self.conns[token];
        let was_held = conn.is_held();
        conn.hold_until(offset, &self.executor.server);
        if conn.is_held() && !was_held {
            self.log_waiters.push(token);
        }
    }

    /// Holds the following output of a connection until all invalidations so far have been sent.
    pub(super) fn hold_for_invalidations(&mut self, token: usize) {
        if InvalidationFence::may_be_needed(&self.executor)
            && let Some(fence) = InvalidationFence::post(&self.executor)
        {
            self.conns[token].hold.fence = Some(fence);
            self.log_waiters.push(token);
        }
    }

    /// Holds output that may reveal any write. Returns `false` if it must never be sent, because
    /// the end of a term has killed the client.
    pub(super) fn hold_for_all_writes(&mut self, token: usize) -> bool {
        self.hold_until(token, self.executor.server.offset_of_all_writes());
        self.executor.server.strong().is_none()
            || !self.conns[token].client.info.killed.load(Ordering::Acquire)
    }

    /// Closes the connections that have waited too long for replicas, or whose client has left.
    /// Otherwise they could use up `maxclients`. Called once a second.
    pub(super) fn close_uncommitted(&mut self) {
        let server = &self.executor.server;
        let durable = &server.engine.durable_offset;
        if !durable.waits_for_commit() && !durable.waits_for_replicas() {
            return;
        }
        // A primary that is cut off has probably been replaced.
        let is_cut_off = server.sharding().is_some_and(|it| !it.is_writable(self.executor.ticks()));
        let limit = match is_cut_off {
            true => 1,
            false => server.config.node_timeout_ms() / 1000 + COMMIT_MARGIN_SECONDS,
        };
        let is_waiting = |conn: &Conn| {
            conn.is_held_for_log()
                && (durable.waits_for_commit() || conn.hold.kind == ReplyWait::Replicas)
        };
        let held = self.conns.iter().filter(|(_, conn)| is_waiting(conn));
        for token in held.map(|(token, _)| token).collect::<Vec<_>>() {
            let conn = &mut self.conns[token];
            conn.hold.seconds += 1;
            if u64::from(conn.hold.seconds) > if conn.read_closed { 1 } else { limit } {
                self.close(token);
            }
        }
    }

    /// Sends the replies that precede a `WAIT` which is still blocked.
    pub(super) fn send_replies_before_waits(&mut self) {
        for token in self.log_waiters.clone() {
            if self.conns.get(token).is_some_and(|it| it.is_in_wait() && it.pending_bytes() > 0) {
                self.send_more(token);
            }
        }
    }

    /// Resumes the clients whose log offset has been reached.
    pub(super) fn check_log_waiters(&mut self) {
        let server = self.executor.server.clone();
        if !self.log_waiters.is_empty() || server.engine.durable_offset.holds_replies() {
            server.engine.durable_offset.register_waiter(self.executor.worker_id);
        }
        let release = reply_release(&server);
        server.send_committed_messages();
        let mut waiters = std::mem::take(&mut self.log_waiters);
        let previous_count = std::mem::take(&mut self.reported_log_waiters);
        // A connection that is read while it is held is added again.
        waiters.sort_unstable();
        waiters.dedup();
        let is_released = |token: &usize| self.release_output(*token, release);
        let released: Batch<usize> = waiters.iter().copied().filter(is_released).collect();
        socket_batch::send_queued(&self.executor, &mut self.conns, &released);
        for token in released {
            if self.send_more(token) {
                self.resume(token, WaitReason::Durability);
            }
        }
        waiters.retain(|&token| self.check_log_waiter(token));
        // Resuming a client may have added new waiters, so append instead of assigning.
        self.log_waiters.append(&mut waiters);
        self.reported_log_waiters = self.log_waiters.len();
        server
            .engine
            .durable_offset
            .update_waiting_clients(previous_count, self.reported_log_waiters);
        if !self.log_waiters.is_empty()
            && server.replication.replica_count.load(Ordering::Relaxed) > 0
        {
            DirectAcks::claim(&server, self.executor.worker_id, self.executor.now_ms);
        }
    }

    /// Stops holding a client's replies if `durable_offset` covers them. Returns `true` if they must
    /// be sent now.
    fn release_output(&mut self, token: usize, (durable_offset, kind): (u64, ReplyWait)) -> bool {
        let Some(conn) = self.conns.get_mut(token).filter(|it| it.is_held()) else { return false };
        let (since, last_kind) = (conn.hold.since, conn.hold.kind);
        let has_waited_for_log = conn.is_held_for_log();
        if !conn.release_if_durable(durable_offset) {
            conn.hold.kind = kind;
            if conn.hold.has_released_prefix {
                self.resume(token, WaitReason::Durability);
            }
            return false;
        }
        if has_waited_for_log {
            let executor = &self.executor;
            let micros = executor.micros(executor.ticks().saturating_sub(since));
            executor.server.record_reply_wait(
                executor.worker_id,
                last_kind,
                micros,
                executor.now_ms,
            );
        }
        true
    }

    /// Ends a client's `WAIT` or `WAITAOF` if that is satisfied. Returns `true` if it must keep
    /// waiting, or its replies are still held.
    fn check_log_waiter(&mut self, token: usize) -> bool {
        let Some(conn) = self.conns.get(token) else { return false };
        if conn.is_held() {
            return true;
        }
        let target = conn.client.blocked.as_ref().and_then(|blocked| blocked.wait_target());
        match target.map(|target| target.is_reached(&self.executor.server)) {
            Some(Ok(true)) => self.cancel_wait(token, UnblockReason::OffsetReached),
            Some(Ok(false)) => return true,
            Some(Err(error)) => self.cancel_wait(token, UnblockReason::CannotServe(error)),
            None => {}
        }
        false
    }
}
