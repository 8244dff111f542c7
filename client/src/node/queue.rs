//! The requests of a shared connection that have not been sent yet, in order.
//!
//! A request is *admitted* if the connection has capacity for it, and its bytes are then in the
//! output buffer. Otherwise it *waits*, and shares its large arguments with its caller. The
//! connection task admits waiting requests, so a caller that is not polled delays no other caller.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::time::Instant;

use super::failures::FailedRequests;
use super::mux::{FailureReason, PendingRequest, RequestFailure};
use crate::builder::Config;
use crate::request::Body;
use crate::table::known;

/// The average number of waiting requests that a sweep examines. Without this limit, a long queue
/// for one node would take the time of the others.
const SWEEP_LEN: usize = 4096;
/// The limit for the size of the waiting requests. Beyond it, a request fails at once.
const WAITING_BYTES_MAX: usize = 1 << 30;
/// That limit if no waiting request has been admitted for [`STALLED_AFTER`].
const STALLED_BYTES_MAX: usize = 64 << 20;
pub(super) const STALLED_AFTER: Duration = Duration::from_millis(500);
/// The same in sweeps, which excludes the time in which the connection task did not run.
const STALLED_SWEEPS: usize = 50;

pub(super) fn waiting_bytes_max(is_stalled: bool) -> usize {
    if is_stalled { STALLED_BYTES_MAX } else { WAITING_BYTES_MAX }
}

/// Returns when a request stops waiting for capacity. It keeps a fifth of its time for the reply.
/// Otherwise, under lasting overload, the server would receive only requests that then time out.
pub(super) fn admission_deadline(now: Instant, deadline: Instant) -> Instant {
    deadline - (deadline - now) / 5
}

#[derive(Debug, Default, PartialEq, Eq, Clone, Copy)]
pub(super) enum State {
    /// The connection task has not been started.
    #[default]
    Idle,
    Running,
    Closed,
}

/// Whether messages may be published on the connection. See `crate::detector::publish`.
#[derive(Debug, Default, PartialEq, Eq, Clone, Copy)]
pub(super) enum Gate {
    #[default]
    Open,
    /// All new requests wait for the reply to a heartbeat, which keeps them in order.
    Holding,
    /// Requests that publish are refused until this time.
    Closed(Instant),
}

/// A number of commands and their size. Totals wrap around.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Load {
    pub(super) commands: usize,
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) out: BytesMut,
    pub(super) admitted: VecDeque<PendingRequest>,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// The number of sweeps since a waiting request was admitted, or the first one began to wait.
    idle_sweeps: usize,
    /// Set while the connection task is waiting for new requests.
    pub(super) waker: Option<Waker>,
    pub(super) state: State,
    pub(super) gate: Gate,
    /// The total of all admitted requests, except those that failed in this queue.
    submitted: Load,
    /// The number of sweeps since the last one that examined all waiting requests.
    partial_sweeps: usize,
}

#[derive(Debug)]
struct Waiting {
    /// Its deadline is the [`admission_deadline`], and its size includes this entry.
    request: PendingRequest,
    deadline: Instant,
    trace: Option<Box<str>>,
    bodies: Vec<Body>,
    /// Whether it waits for the gate instead of capacity. It then has its whole deadline.
    is_held: bool,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.admitted.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns what is admitted or in flight, given the total that has `completed`.
    pub(super) fn outstanding(&self, completed: Load) -> Load {
        Load {
            commands: self.submitted.commands.wrapping_sub(completed.commands),
            bytes: self.submitted.bytes.wrapping_sub(completed.bytes),
        }
    }

    /// A single request may exceed the limit on commands, but only if nothing else is outstanding.
    pub(super) fn has_room(&self, commands: usize, completed: Load, config: &Config) -> bool {
        let load = self.outstanding(completed);
        (load.commands + commands <= config.requests_per_connection_max || load.commands == 0)
            && load.bytes <= config.bytes_per_connection_max
    }

    #[inline]
    pub(super) fn admit<'a>(
        &mut self,
        mut request: PendingRequest,
        trace: Option<&str>,
        bodies: impl Iterator<Item = &'a Body>,
    ) {
        let before = self.out.len();
        if let Some(trace) = trace {
            write_trace(trace, request.replies_left - 1, &mut self.out);
        }
        for body in bodies {
            debug_assert!(body.argc() > 0);
            if request.asking {
                Body::new(&known::ASKING).write_frame(&mut self.out);
            }
            body.write_frame(&mut self.out);
        }
        request.bytes = self.out.len() - before;
        self.submitted.commands = self.submitted.commands.wrapping_add(request.command_count());
        self.submitted.bytes = self.submitted.bytes.wrapping_add(request.bytes);
        self.admitted.push_back(request);
    }

    pub(super) fn may_wait(&self) -> bool {
        self.waiting_bytes < waiting_bytes_max(self.idle_sweeps >= STALLED_SWEEPS)
    }

    /// Ends [`Gate::Holding`]. Unless `gate` is open, removes the held requests that publish.
    pub(super) fn release_held(&mut self, gate: Gate) -> FailedRequests {
        self.gate = gate;
        let mut failed = FailedRequests::new();
        self.waiting.retain_mut(|Waiting { request, deadline, bodies, is_held, .. }| {
            if !std::mem::take(is_held) {
                return true;
            }
            if gate != Gate::Open && bodies.iter().any(Body::publishes) {
                self.waiting_bytes -= request.bytes;
                let failure = RequestFailure::unsent(FailureReason::Unverified);
                failed.push_back((request.take(), failure));
                return false;
            }
            request.deadline = admission_deadline(request.queued_at, *deadline);
            true
        });
        failed
    }

    #[cold]
    pub(super) fn wait(
        &mut self,
        mut request: PendingRequest,
        trace: Option<&str>,
        bodies: Vec<Body>,
    ) {
        if self.waiting.is_empty() {
            self.idle_sweeps = 0;
        }
        let sizes = bodies.iter().map(|body| size_of::<Body>() + body.bytes().len());
        request.bytes = size_of::<Waiting>() + sizes.sum::<usize>();
        self.waiting_bytes += request.bytes;
        let deadline = request.deadline;
        let (trace, is_held) = (trace.map(Box::from), self.gate == Gate::Holding);
        if !is_held {
            request.deadline = admission_deadline(request.queued_at, deadline);
        }
        self.waiting.push_back(Waiting { request, deadline, trace, bodies, is_held });
    }

    /// Admits waiting requests while there is room. Discards those that have been dropped.
    #[cold]
    pub(super) fn admit_waiting(&mut self, completed: Load, config: &Config) {
        let now = Instant::now();
        while let Some(mut next) = self.waiting.pop_front() {
            // The next sweep fails a request that has timed out.
            if next.is_held
                || next.deadline <= now
                || !self.has_room(next.request.command_count(), completed, config)
            {
                return self.waiting.push_front(next);
            }
            self.waiting_bytes -= next.request.bytes;
            self.idle_sweeps = 0;
            if !next.request.is_orphan() {
                next.request.deadline = next.deadline;
                self.admit(next.request, next.trace.as_deref(), next.bodies.iter());
            }
        }
        self.waiting.shrink_to(config.requests_per_connection_max);
    }

    /// Removes each request for which `reason` returns `Some`. A waiting request that times out
    /// fails with [`FailureReason::Overloaded`]. A sweep may skip requests of a long queue.
    pub(super) fn remove_where(
        &mut self,
        is_sweep: bool,
        reason: impl Fn(&PendingRequest) -> Option<FailureReason>,
    ) -> FailedRequests {
        let mut failed = FailedRequests::new();
        // Usually no request matches, so search before modifying the queue.
        if let Some(first) = self.admitted.iter().position(|request| reason(request).is_some()) {
            let mut to: usize = self.admitted.range(..first).map(|request| request.bytes).sum();
            let mut from = to;
            for request in self.admitted.split_off(first) {
                let bytes = request.bytes;
                if let Some(reason) = reason(&request) {
                    let commands = request.command_count();
                    self.submitted = self.outstanding(Load { commands, bytes });
                    failed.push_back((request, RequestFailure::unsent(reason)));
                } else {
                    // Requests usually expire in order, which needs no copy.
                    if to == 0 {
                        self.out.advance(std::mem::take(&mut from));
                    } else if from != to {
                        self.out.copy_within(from..from + bytes, to);
                    }
                    to += bytes;
                    self.admitted.push_back(request);
                }
                from += bytes;
            }
            self.out.truncate(to);
        }
        let mut keep = |Waiting { request, deadline, is_held, .. }: &mut Waiting| {
            let reason = match reason(request) {
                None => return true,
                Some(FailureReason::Timeout) if !*is_held => FailureReason::Overloaded,
                Some(reason) => reason,
            };
            request.deadline = *deadline;
            self.waiting_bytes -= request.bytes;
            failed.push_back((request.take(), RequestFailure::unsent(reason)));
            false
        };
        while self.waiting.front_mut().is_some_and(|first| !keep(first)) {
            self.waiting.pop_front();
        }
        self.idle_sweeps += 1;
        self.partial_sweeps += 1;
        if !is_sweep || self.partial_sweeps * SWEEP_LEN >= self.waiting.len() {
            self.partial_sweeps = 0;
            self.waiting.retain_mut(keep);
        }
        failed
    }
}

/// Appends a `CLIENT TRACE` that applies to the next `commands` commands.
#[cold]
fn write_trace(trace: &str, commands: u32, out: &mut BytesMut) {
    let mut body = Body::new(&known::CLIENT_TRACE);
    body.push(trace.as_bytes());
    body.push(itoa::Buffer::new().format(commands).as_bytes());
    body.write_frame(out);
}
