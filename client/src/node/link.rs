//! The task behind a [`Mux`]. It connects, writes queued requests, reads replies and reconnects.
//!
//! Each connection has one task, so at most one connection attempt is in progress. Reads and writes
//! make progress independently. The task keeps reading while a write is blocked, so client and
//! server cannot deadlock when both send a lot of data.
//!
//! A connection that is silent, revoked or full of abandoned requests *drains*: it sends nothing
//! new, and closes when no caller waits for it any more. Only the expiry of its grant ends a
//! request before its deadline.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep_until};

use super::backoff::Backoff;
use super::coalescer::WriteCoalescer;
use super::mux::{FailureReason, Mux, PendingRequest, RequestFailure};
use super::queue::State;
use super::{Grant, Usage, failures};
use crate::net::{Connection, Stream};
use crate::protocol::{ReplyReader, error_text};
use crate::value::Value;

/// The resolution of deadlines for queued requests that cannot be sent yet.
const TICK: Duration = Duration::from_millis(10);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// A connection is replaced if it has more than this many abandoned requests that are older than
/// [`ORPHAN_AGE`]. Reading their replies would cost more than reconnecting.
const ORPHANS_MAX: usize = 1024;
const ORPHAN_AGE: Duration = Duration::from_secs(1);

/// Runs the connection task of `mux` until it is closed.
pub(super) async fn serve(mux: Arc<Mux>) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut failures = 0u32;
    // The cause of the last failure. Cleared when a connection is established.
    let mut last_error: Option<Arc<str>> = None;
    // Shared by all waits. Otherwise a series of short waits could postpone the sweep forever.
    let mut next_sweep_at = Instant::now();
    let usage = if mux.connect_options.tracking { Usage::Tracking } else { Usage::Shared };
    while poll_fn(|cx| wait_for_work(&mux, last_error.is_some(), cx)).await {
        mux.shared.counters.dials.add(1);
        let dialed_at = Instant::now();
        let credentials = mux.shared.config.current_credentials.borrow().clone();
        let dial = mux.node_info.connect(&mux.addr, &mux.shared.config, mux.connect_options, usage);
        let dial_result =
            with_queue_sweep(&mux, &mut next_sweep_at, last_error.as_ref(), dial).await;
        let cause = match dial_result {
            None => return, // the mux was closed
            Some(Ok((Connection { stream, reader, server, metrics_guard, .. }, grant))) => {
                (failures, last_error) = (0, None);
                // Heartbeats no longer reach the server to which the address led before.
                let grace = mux.shared.config.unresponsive_after * u32::from(!mux.is_suspect());
                mux.node_info.health.revoke(grace, |it| {
                    it.usage.is_exclusive() && it.server.differs_from(&server) == Some(true)
                });
                mux.mark_connected();
                // A rotation skips the connections that are still in their handshake.
                if credentials != *mux.shared.config.current_credentials.borrow() {
                    mux.reauthenticate();
                }
                let up_since = Instant::now();
                let mut link = Link::new(&mux, stream, reader, grant);
                let reason = poll_fn(|cx| link.poll(cx)).await;
                metrics_guard.close();
                mux.forget_cached();
                mux.mark_disconnected();
                link.fail_all(&reason);
                if matches!(reason, FailureReason::Closed | FailureReason::Rerouted) {
                    continue;
                }
                mux.shared.connection_failed();
                crate::observe::log::connection_lost(&mux.addr, &reason);
                mux.shared.counters.disconnects.add(1);
                // Skip the backoff only after a long-lived connection, so that a server that
                // accepts and immediately closes connections does not cause a reconnect loop.
                if up_since.elapsed() >= BACKOFF_MAX {
                    backoff.reset();
                    continue;
                }
                match reason {
                    FailureReason::Disconnected(cause) => cause,
                    FailureReason::Protocol(cause) => cause.into(),
                    _ => continue,
                }
            }
            Some(Err(cause)) => cause,
        };
        failures += 1;
        if failures >= 2 {
            mux.mark_down(&cause);
        }
        let pause = sleep_until(dialed_at + backoff.next_delay());
        let cause = last_error.insert(cause);
        if with_queue_sweep(&mux, &mut next_sweep_at, Some(cause), pause).await.is_none() {
            return;
        }
    }
}

/// Resolves to `true` when a connection is needed, or to `false` when the mux is closed. After a
/// failure, the failure detector needs one even if there are no requests.
fn wait_for_work(mux: &Mux, has_failed: bool, cx: &mut Context<'_>) -> Poll<bool> {
    let mut queue = mux.queue.lock();
    if queue.state == State::Closed {
        return Poll::Ready(false);
    }
    if queue.is_empty() && !has_failed && !mux.is_suspect() {
        queue.waker = Some(cx.waker().clone());
        return Poll::Pending;
    }
    Poll::Ready(true)
}

/// Awaits `future` while periodically failing queued requests that have waited too long. `cause` is
/// the last connection error. Returns `None` if the mux is closed.
async fn with_queue_sweep<T>(
    mux: &Mux,
    next_sweep_at: &mut Instant,
    cause: Option<&Arc<str>>,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    loop {
        tokio::select! {
            output = &mut future => return Some(output),
            () = sleep_until(*next_sweep_at) => {
                *next_sweep_at = Instant::now() + TICK;
                if mux.queue.lock().state == State::Closed {
                    return None;
                }
                let now = Instant::now();
                let wait_max = mux.shared.config.unavailable_wait;
                mux.sweep(|request| {
                    if request.deadline <= now || request.is_orphan() {
                        return Some(FailureReason::Timeout);
                    }
                    let has_waited_too_long = now - request.queued_at >= wait_max;
                    cause.filter(|_| has_waited_too_long).map(|cause| FailureReason::Unavailable(cause.clone()))
                });
            }
        }
    }
}

/// An established connection, from the end of the handshake until it closes.
struct Link<'m> {
    mux: &'m Mux,
    stream: Stream,
    reader: ReplyReader,
    grant: Arc<Grant>,
    /// Why the connection drains, unless its grant is the reason.
    stalled: Option<&'static str>,
    /// Whether requests were left in the queue, where no timer covers their deadlines.
    has_backlog: bool,
    /// The replies of one read, while the cache processes the invalidations that follow them.
    held_replies: VecDeque<Value>,
    out: BytesMut,
    /// Whether the stream may be buffering written bytes.
    needs_flush: bool,
    /// Requests whose bytes have been taken from the queue, in wire order.
    inflight: VecDeque<PendingRequest>,
    bytes_taken: u64,
    bytes_written: u64,
    /// Fires at the earliest deadline.
    timer: Pin<Box<Sleep>>,
    timer_at: Option<Instant>,
    last_read: Instant,
    coalescer: WriteCoalescer,
}

impl<'m> Link<'m> {
    fn new(mux: &'m Mux, stream: Stream, reader: ReplyReader, grant: Arc<Grant>) -> Self {
        let now = Instant::now();
        Self {
            mux,
            stream,
            reader,
            grant,
            stalled: None,
            has_backlog: false,
            held_replies: VecDeque::new(),
            out: BytesMut::new(),
            needs_flush: false,
            inflight: VecDeque::new(),
            bytes_taken: 0,
            bytes_written: 0,
            timer: Box::pin(sleep_until(now)),
            timer_at: None,
            last_read: now,
            coalescer: WriteCoalescer::default(),
        }
    }

    /// Drives the connection. Resolves to the reason when the connection ends.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<FailureReason> {
        loop {
            let is_idle = match self.take_queued(cx) {
                Ok(is_idle) => is_idle,
                Err(reason) => return Poll::Ready(reason),
            };
            let is_write_blocked = match self.write(cx) {
                Poll::Pending => true,
                Poll::Ready(Ok(())) => false,
                Poll::Ready(Err(reason)) => return Poll::Ready(reason),
            };
            let in_flight = self.inflight.len();
            if let Poll::Ready(reason) = self.read(cx) {
                return Poll::Ready(reason);
            }
            if self.has_backlog && self.inflight.len() < in_flight {
                cx.waker().wake_by_ref(); // the replies have made room
            }
            if let Poll::Ready(reason) = self.poll_timeouts(cx) {
                return Poll::Ready(reason);
            }
            if is_idle || is_write_blocked {
                return Poll::Pending;
            }
        }
    }

    /// Takes the queued requests, unless the previous ones are still being written. Returns `true`
    /// if there is nothing to do until the task is woken.
    fn take_queued(&mut self, cx: &mut Context<'_>) -> Result<bool, FailureReason> {
        let mut queue = self.mux.queue.lock();
        if queue.state == State::Closed {
            return Err(self.mux.closed_reason());
        }
        let is_revoked = self.grant.is_revoked();
        if is_revoked && (self.inflight.is_empty() || self.grant.is_expired()) {
            return Err(FailureReason::Rerouted);
        }
        if !self.out.is_empty() {
            self.has_backlog = true;
            return Ok(false);
        }
        let is_draining = is_revoked || self.stalled.is_some();
        if queue.has_waiting() && !is_draining {
            queue.admit_waiting(self.mux.completed(), &self.mux.shared.config);
        }
        self.has_backlog = is_draining || queue.has_waiting();
        if queue.admitted.is_empty() || is_draining {
            self.coalescer.finish_write();
            match &mut queue.waker {
                Some(waker) if waker.will_wake(cx.waker()) => {}
                waker => *waker = Some(cx.waker().clone()),
            }
            return Ok(true);
        }
        if self.coalescer.should_yield(queue.admitted.len(), self.inflight.len()) {
            drop(queue);
            let mut yield_now = pin!(tokio::task::yield_now());
            return Ok(yield_now.as_mut().poll(cx).is_pending());
        }
        self.coalescer.finish_write();
        std::mem::swap(&mut self.out, &mut queue.out);
        let mut earliest = None;
        let check_after = ORPHAN_AGE.min(self.mux.shared.config.unresponsive_after);
        for mut request in queue.admitted.drain(..) {
            request.stream_offset = self.bytes_taken;
            self.bytes_taken += request.bytes as u64;
            let check_at = request.deadline.min(request.queued_at + check_after);
            earliest = Some(earliest.map_or(check_at, |at: Instant| at.min(check_at)));
            self.inflight.push_back(request);
        }
        drop(queue);
        if let Some(at) = earliest {
            self.arm_timer(at);
        }
        Ok(false)
    }

    fn write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), FailureReason>> {
        while !self.out.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.out)) {
                Ok(0) => return Poll::Ready(Err(disconnected("the socket accepted no data"))),
                Ok(n) => {
                    self.bytes_written += n as u64;
                    self.out.advance(n);
                    self.needs_flush = self.stream.needs_flush();
                }
                Err(error) => return Poll::Ready(Err(disconnected(error))),
            }
        }
        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(cx)).map_err(disconnected)?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads until the socket would block. Resolves only when the connection ends.
    fn read(&mut self, cx: &mut Context<'_>) -> Poll<FailureReason> {
        loop {
            let read = {
                let mut read = pin!(self.stream.read_buf(self.reader.read_buffer()));
                ready!(read.as_mut().poll(cx))
            };
            match read {
                Ok(0) => return Poll::Ready(disconnected("the server closed the connection")),
                Ok(_) => {
                    if let Err(reason) = self.deliver_replies() {
                        return Poll::Ready(reason);
                    }
                }
                Err(error) => return Poll::Ready(disconnected(error)),
            }
        }
    }

    /// Delivers all complete replies to their callers.
    fn deliver_replies(&mut self) -> Result<(), FailureReason> {
        self.last_read = Instant::now();
        if self.stalled.is_some() && self.mux.is_silent() {
            self.stalled = None;
            self.mux.set_silent(false);
        }
        let (mut requests, mut bytes, mut orphans) = (0, 0, 0);
        let read_ahead = self.read_ahead();
        let outcome = loop {
            let next = match (self.held_replies.pop_front(), &read_ahead) {
                (Some(value), _) => Ok(Some(value)),
                (None, Ok(())) => self.reader.next(),
                (None, Err(reason)) => break Err(reason.clone()),
            };
            match next {
                Ok(Some(Value::Push(_))) => {}
                Ok(Some(value)) => {
                    let Some(request) = self.inflight.front_mut() else {
                        break Err(FailureReason::Protocol(
                            "received a reply with no request in flight",
                        ));
                    };
                    if request.stream_offset >= self.bytes_written {
                        break Err(FailureReason::Protocol(
                            "received a reply before its request was sent",
                        ));
                    }
                    if request.on_reply(value, &mut orphans) {
                        requests += request.command_count();
                        bytes += request.bytes;
                        self.inflight.pop_front();
                    }
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(FailureReason::Protocol(error.0)),
            }
        };
        self.mux.release(requests, bytes);
        self.mux.record_successes(requests as u64);
        if orphans > 0 {
            self.mux.shared.counters.orphans.add(orphans);
        }
        outcome
    }

    /// With a cache, applies all invalidations that have arrived and holds back the replies. The
    /// invalidation that a write causes follows its reply, and must be applied before the caller
    /// continues.
    fn read_ahead(&mut self) -> Result<(), FailureReason> {
        let Some(cache) = &self.mux.shared.cache else { return Ok(()) };
        while let Some(value) = self.reader.next().map_err(|it| FailureReason::Protocol(it.0))? {
            match value {
                Value::Push(items) => cache.handle_push(self.mux.id(), &items),
                reply => self.held_replies.push_back(reply),
            }
        }
        Ok(())
    }

    fn arm_timer(&mut self, at: Instant) {
        if self.timer_at.is_none_or(|armed| at < armed) {
            self.timer_at = Some(at);
            self.timer.as_mut().reset(at);
        }
    }

    /// Fails requests whose deadline has passed. Resolves if the connection should be closed.
    fn poll_timeouts(&mut self, cx: &mut Context<'_>) -> Poll<FailureReason> {
        loop {
            self.has_backlog |= !self.out.is_empty() || self.needs_flush;
            if self.has_backlog {
                self.arm_timer(Instant::now() + TICK);
            }
            if self.timer_at.is_none() || self.timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            self.timer_at = None;
            if let Err(reason) = self.check_timeouts() {
                return Poll::Ready(reason);
            }
            if self.has_backlog || self.stalled.is_some() {
                cx.waker().wake_by_ref(); // the state of the queue may have changed
            }
        }
    }

    fn check_timeouts(&mut self) -> Result<(), FailureReason> {
        let now = Instant::now();
        let (mut next, mut old_orphans) = (None, 0);
        for request in &mut self.inflight {
            if request.is_orphan() {
                old_orphans += usize::from(now - request.queued_at >= ORPHAN_AGE);
            } else if request.deadline <= now {
                self.mux.shared.counters.timeouts.add(1);
                // Report the request as sent even if it is still buffered, because it may yet be
                // written.
                request.fail(RequestFailure { sent: true, reason: FailureReason::Timeout });
            } else {
                next = Some(next.map_or(request.deadline, |at: Instant| at.min(request.deadline)));
            }
        }
        if self.has_backlog {
            self.mux.sweep(|request| {
                (request.deadline <= now || request.is_orphan()).then_some(FailureReason::Timeout)
            });
        }
        let silent_at = self.inflight.front().map(|request| {
            self.last_read.max(request.queued_at) + self.mux.shared.config.unresponsive_after
        });
        let is_silent = silent_at.is_some_and(|at| at <= now);
        self.mux.set_silent(is_silent);
        self.stalled = match is_silent {
            true => Some("the server is not responding"),
            false => (old_orphans > ORPHANS_MAX).then_some("too many abandoned requests"),
        };
        if let (Some(cause), None) = (self.stalled, next) {
            return Err(disconnected(cause));
        }
        if let Some(silent_at) = silent_at {
            let times = [next, Some(silent_at).filter(|_| !is_silent)];
            self.arm_timer(times.into_iter().flatten().fold(now + ORPHAN_AGE, Instant::min));
        }
        Ok(())
    }

    /// Fails all in-flight requests after the connection has ended, and reports for each one
    /// whether it was sent.
    fn fail_all(&mut self, reason: &FailureReason) {
        let to_failure = |request: PendingRequest| {
            self.mux.release(request.command_count(), request.bytes);
            let sent = request.stream_offset < self.bytes_written;
            (request, RequestFailure { sent, reason: reason.clone() })
        };
        let failures = std::mem::take(&mut self.inflight).into_iter().map(to_failure).collect();
        failures::notify(failures, &self.mux.shared.runtime);
    }
}

fn disconnected(cause: impl std::fmt::Display) -> FailureReason {
    FailureReason::Disconnected(error_text(cause))
}
