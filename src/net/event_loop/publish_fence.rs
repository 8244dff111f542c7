//! Keeps a message from overtaking a subscription that has arrived before its request.
//!
//! Many clients do not wait for the reply to `SUBSCRIBE` before they cause a message on another
//! connection. That works on a single thread, which handles requests in their order of arrival.
//! Here, a round that may publish first checks which workers have unexamined input. Its publishing
//! connections wait until those workers have read it and have executed its subscriptions. No worker
//! waits for a connection that is itself waiting. See `docs/internals/pubsub.md`.

use std::any::Any;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use tsubame_base::shard::InputState;
use tsubame_base::sys::os::{Readiness, have_events};
use tsubame_storage::keyspace::NotifyClass;

use super::EventLoop;
use crate::net::conn::Conn;
use crate::server::Server;
use crate::server::command::{Command, Flags, Run, WaitReason};
use crate::session::{ConnId, Message};

/// For how long an observation of the input stays valid, where that is good enough. Two such
/// periods can add up, and the guarantee is one millisecond.
const VALID_US: u64 = 500;

/// Maximum number of further iterations for which a fence waits for the rest of a long `SUBSCRIBE`,
/// or for new connections to be accepted.
const CONTINUATIONS_MAX: usize = 16;

/// The publish fences of one worker.
#[derive(Default)]
pub(super) struct Fences {
    /// Those that connections of this worker wait for.
    pending: Vec<PendingFence>,
    /// Those that wait for this worker.
    held: Vec<HeldFence>,
    /// The tick at which the last passed fence started.
    passed_at: u64,
    /// Number of further waits that return the events which the last one may have left in the poll.
    remaining_scans: usize,
}

struct PendingFence {
    /// The connections that are parked for it.
    conns: Vec<ConnId>,
    /// A tick, which also identifies the fence.
    started_at: u64,
    /// The number of handovers at that time. `None` once the workers have been checked twice.
    handovers: Option<u64>,
    /// Each awaited worker has a strong reference.
    guard: Weak<NotifyOnDrop>,
}

struct HeldFence {
    scans: u64,
    /// Number of iterations that have finished their input since it arrived.
    iterations: usize,
    _guard: Arc<dyn Any + Send + Sync>,
}

struct NotifyOnDrop {
    server: Arc<Server>,
    worker: usize,
}

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.server.post(self.worker, Message::FencePassed);
    }
}

impl Fences {
    /// Returns `true` if another fence waits for this worker, which therefore must not sleep.
    #[inline]
    pub(super) fn is_awaited(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn hold(&mut self, scans: u64, guard: Arc<dyn Any + Send + Sync>) {
        self.held.push(HeldFence { scans, iterations: 0, _guard: guard });
    }
}

/// Decides which requests need a fence.
#[derive(Clone, Copy)]
struct Publishers {
    /// The flags of the commands that cause keyspace events.
    notifying: Flags,
    has_scripts: bool,
}

impl Publishers {
    fn includes(self, conn: &Conn, command: &Command) -> bool {
        match command.spec.run {
            Run::Script { .. } => self.has_scripts,
            // The commands that this round is going to queue are checked themselves.
            Run::Exec => {
                let mut queued = conn.client.multi.iter().flat_map(|multi| &multi.queue);
                queued.any(|it| self.includes(conn, it.command))
            }
            _ => command.spec.publishes() || command.flags.intersects(self.notifying),
        }
    }
}

impl EventLoop {
    #[inline]
    pub(super) fn input(&self) -> &InputState {
        &self.executor.server.workers.inputs[self.executor.worker_id].state
    }

    /// Discards the events of a wait, whose connections are now in the queue of ready ones.
    #[inline]
    pub(super) fn finish_scan(&mut self, readiness: &mut Readiness) {
        // The poll returns events in their order of arrival.
        self.fences.remaining_scans = match readiness.is_full() {
            true => self.conns.len().div_ceil(readiness.count()),
            false => 0,
        };
        if readiness.count() > 0 {
            self.input().record_scan();
            readiness.clear();
        }
    }

    /// Shows other workers whether connections have input that is not parsed yet.
    #[inline]
    pub(super) fn publish_input_state(&self) {
        self.input().set_has_input(!self.ready.is_empty() || !self.pending_listeners.is_empty());
    }

    /// Called once per iteration, when the connections that were ready at its start have been read
    /// and their subscriptions have been executed.
    #[inline]
    pub(super) fn finish_input(&mut self) {
        self.publish_input_state();
        if self.fences.is_awaited() {
            self.release_fences();
        }
    }

    fn release_fences(&mut self) {
        let continuations = if self.needs_continuation() { CONTINUATIONS_MAX } else { 0 };
        let extra = continuations + self.fences.remaining_scans;
        let scans = self.input().scans();
        self.fences.held.retain_mut(|fence| {
            fence.iterations += 1;
            // The wait of the first iteration may have preceded the fence.
            let needed = 1 + usize::from(fence.scans > scans);
            fence.iterations < needed + extra
        });
    }

    /// Returns `true` if a subscription may be among the input that is left for the next iteration.
    fn needs_continuation(&self) -> bool {
        let mut ready = self.ready.iter().filter_map(|token| self.conns.get(*token));
        !self.pending_listeners.is_empty() || ready.any(is_subscribing)
    }

    /// Prepares a round that has just been parsed. Its publishing requests are made to wait if
    /// necessary. The iteration started at the tick `start`, and `is_last` is set for its last
    /// round. Returns `true` if this has called [`Self::finish_input`].
    #[inline]
    pub(super) fn fence_round(&mut self, start: u64, is_last: bool) -> bool {
        let server = &self.executor.server;
        let pubsub = &server.messaging.pubsub;
        (self.round.has_pubsub_commands()
            || pubsub.was_used()
            || pubsub.has_script_published()
            || server.config.notify_keyspace_events.get() != 0)
            && self.fence_publishers(start, is_last)
    }

    #[inline(never)]
    fn fence_publishers(&mut self, start: u64, is_last: bool) -> bool {
        let is_finished = is_last && !self.round.has_subscriptions();
        if is_finished {
            // Other workers need not wait for this round.
            self.finish_input();
        }
        let now = self.executor.ticks();
        let age_us = |tick: u64| self.executor.micros(now.saturating_sub(tick));
        let is_recent = age_us(self.fences.passed_at) < VALID_US;
        let Some(publishers) = self.publishers(is_recent) else { return is_finished };
        let needs_fence = |conn: &Conn, command: &Command| {
            publishers.includes(conn, command) && conn.fenced_bytes != received_bytes(conn)
        };
        let requests = self.round.first_requests(&self.conns, needs_fence);
        if requests.is_empty() {
            return is_finished;
        }
        let mut fence = PendingFence {
            conns: Vec::new(),
            started_at: now,
            handovers: Some(self.executor.server.workers.handovers.count()),
            guard: Weak::new(),
        };
        // The poll orders this worker's own connections, as on a single thread.
        let is_behind = !is_finished
            || age_us(start) >= VALID_US
            || self.needs_continuation()
            || self.input().has_incoming();
        fence.guard = self.post_fence(is_behind);
        let has_passed = self.advance_fence(&mut fence);
        for (token, request) in requests {
            if has_passed {
                self.conns[token].fenced_bytes = received_bytes(&self.conns[token]);
            } else {
                self.round.stop_at_fence(request);
                self.conns[token].fence_started_at = now;
            }
        }
        self.fences.pending.extend((!has_passed).then_some(fence));
        is_finished
    }

    /// Returns the requests that need a fence now. `is_recent` is set if one has just passed. That
    /// suffices while no client has ever subscribed, and for scripts while none has ever published.
    fn publishers(&self, is_recent: bool) -> Option<Publishers> {
        let server = &self.executor.server;
        let (pubsub, classes) =
            (&server.messaging.pubsub, server.config.notify_keyspace_events.get());
        let notifying = match classes {
            0 => Flags::empty(),
            _ if classes & NotifyClass::KEY_MISS.0 == 0 => Flags::WRITE,
            _ => Flags::WRITE | Flags::READONLY,
        };
        let has_scripts =
            classes != 0 || pubsub.has_script_published() || pubsub.was_used() && !is_recent;
        (pubsub.was_used() || !is_recent).then_some(Publishers { notifying, has_scripts })
    }

    /// Posts a fence to the workers that have unexamined input, which `is_behind` says of this one.
    fn post_fence(&self, is_behind: bool) -> Weak<NotifyOnDrop> {
        let (server, me) = (&self.executor.server, self.executor.worker_id);
        let mut guard = None;
        let mut post = |worker, scans| {
            let new = || Arc::new(NotifyOnDrop { server: Arc::clone(server), worker: me });
            let guard: Arc<NotifyOnDrop> = guard.get_or_insert_with(new).clone();
            server.post(worker, Message::Fence { scans, guard });
        };
        if is_behind {
            // This worker takes the message after its next wait.
            post(me, 0);
        }
        if server.worker_count() > 1 {
            let others = || server.workers.inputs.iter().enumerate().filter(|(id, _)| *id != me);
            let have_events = have_events(others().map(|(_, input)| &input.selector));
            InputState::finish_poll_check();
            for ((worker, input), has_events) in others().zip(have_events) {
                input.scans_needed(has_events).into_iter().for_each(|scans| post(worker, scans));
            }
        }
        guard.as_ref().map_or_else(Weak::new, Arc::downgrade)
    }

    /// Returns `true` if the fence has passed. If a connection has moved in the meantime, its input
    /// may have escaped, so the workers are checked once more.
    fn advance_fence(&mut self, fence: &mut PendingFence) -> bool {
        let handovers = &self.executor.server.workers.handovers;
        if fence.guard.strong_count() > 0 {
            return false;
        }
        std::sync::atomic::fence(Ordering::Acquire);
        if fence.handovers.take().is_some_and(|it| it != handovers.count()) {
            fence.guard = self.post_fence(true);
            return false;
        }
        self.fences.passed_at = self.fences.passed_at.max(fence.started_at);
        true
    }

    /// Parks a connection that has reached its fenced request. If an earlier request was suspended,
    /// the fence may have passed already.
    pub(super) fn wait_for_fence(&mut self, token: usize) {
        let conn = &self.conns[token];
        match self.fences.pending.iter_mut().rfind(|it| it.started_at == conn.fence_started_at) {
            Some(fence) => fence.conns.push(conn.client.conn),
            None => self.resume_publisher(token),
        }
    }

    fn resume_publisher(&mut self, token: usize) {
        let conn = &mut self.conns[token];
        (conn.fenced_bytes, conn.has_passed_fence) = (received_bytes(conn), true);
        self.resume(token, WaitReason::Fence);
    }

    /// Resumes the connections whose fence has passed.
    pub(super) fn resume_publishers(&mut self) {
        let mut pending = std::mem::take(&mut self.fences.pending);
        pending.retain_mut(|fence| {
            let has_passed = self.advance_fence(fence);
            for conn in fence.conns.iter().filter(|_| has_passed) {
                self.find(*conn).into_iter().for_each(|token| self.resume_publisher(token));
            }
            !has_passed
        });
        self.fences.pending = pending;
    }
}

fn received_bytes(conn: &Conn) -> u64 {
    conn.client.info.net_in.load(Ordering::Relaxed)
}

/// Returns `true` if the buffered input of a connection starts with a subscription.
fn is_subscribing(conn: &Conn) -> bool {
    let head = &conn.query_buffer[..conn.query_buffer.len().min(32)];
    head.windows("subscribe".len()).any(|word| word.eq_ignore_ascii_case(b"subscribe"))
}
