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
use tsubame_base::sys::os::Readiness;
use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::stats::FEW_WORKERS_MAX;

use super::EventLoop;
use crate::net::conn::Conn;
use crate::server::NotifyOnDrop;
use crate::server::command::{Command, Flags, Group, Run, WaitReason};
use crate::session::{ConnId, Message};

/// For how long an observation of the input stays valid, where that is good enough. Two such
/// periods can add up, and the guarantee is one millisecond.
const VALID_US: u64 = 500;

/// Maximum number of further iterations for which a fence waits for the rest of a long `SUBSCRIBE`,
/// or for new connections to be accepted.
const CONTINUATIONS_MAX: usize = 16;

/// The event classes that a command of any type can cause directly.
const COMMON_CLASSES: u32 = NotifyClass::GENERIC.0
    | NotifyClass::KEY_MISS.0
    | NotifyClass::NEW.0
    | NotifyClass::OVERWRITTEN.0
    | NotifyClass::TYPE_CHANGED.0;

/// The bits of `notify-keyspace-events` that select channels, or events that follow a request only
/// after some time or by chance.
const INDIRECT_CLASSES: u32 = NotifyClass::KEYSPACE.0
    | NotifyClass::KEYEVENT.0
    | NotifyClass::ANY_SUBKEY_CHANNEL.0
    | NotifyClass::EXPIRED.0
    | NotifyClass::EVICTED.0;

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
    /// The count of connection moves at that time. `None` once the workers have been checked twice.
    moves: Option<u64>,
    /// Each awaited worker has a strong reference.
    guard: Weak<NotifyOnDrop>,
}

struct HeldFence {
    scans: u64,
    /// Number of iterations that have finished their input since it arrived.
    iterations: usize,
    _guard: Arc<dyn Any + Send + Sync>,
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
    /// Those commands need a fence only if they can cause one of these classes.
    classes: u32,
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
            _ if command.spec.publishes() => true,
            _ => {
                command.flags.intersects(self.notifying)
                    && self.classes & direct_classes(command.spec.group) != 0
            }
        }
    }
}

/// Returns the event classes that the commands of a group can cause directly.
fn direct_classes(group: Group) -> u32 {
    let class = match group {
        Group::String | Group::Bitmap | Group::Hyperloglog => NotifyClass::STRING,
        Group::Hash => NotifyClass::HASH,
        Group::List => NotifyClass::LIST,
        Group::Set => NotifyClass::SET,
        Group::SortedSet | Group::Geo => NotifyClass::ZSET,
        Group::Stream => NotifyClass::STREAM,
        _ => return u32::MAX,
    };
    class.0 | COMMON_CLASSES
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

    /// Makes fences check this worker. Must precede anything that can give it a connection.
    #[inline]
    pub(super) fn start_serving(&self) {
        let (serving, me) = (&self.executor.server.workers.serving, self.executor.worker_id);
        if !serving.contains(me) {
            serving.insert(me);
        }
    }

    /// Shows other workers whether this one has connections and unparsed input. Called before each
    /// wait.
    #[inline]
    pub(super) fn publish_input_state(&self) {
        self.publish_has_input();
        if self.conns.len() == 0 && !self.may_accept() {
            let (workers, me) = (&self.executor.server.workers, self.executor.worker_id);
            workers.serving.remove_if(me, || workers.conn_counts[me].load(Ordering::Relaxed) == 0);
        }
    }

    /// Returns `true` if a new connection may be visible only in the poll of this worker.
    #[inline]
    fn may_accept(&self) -> bool {
        self.is_listening || !self.pending_listeners.is_empty()
    }

    #[inline]
    fn publish_has_input(&self) {
        self.input().set_has_input(!self.ready.is_empty() || !self.pending_listeners.is_empty());
    }

    /// Called once per iteration, when the connections that were ready at its start have been read
    /// and their subscriptions have been executed.
    #[inline]
    pub(super) fn finish_input(&mut self) {
        self.publish_has_input();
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
        let shared = &self.executor.server.workers.fence;
        let is_recent = age_us(self.fences.passed_at.max(shared.passed_at())) < VALID_US;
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
            moves: Some(self.executor.server.connection_moves()),
            guard: Weak::new(),
        };
        // The poll orders this worker's own connections, as on a single thread.
        let is_behind = !is_finished
            || age_us(start) >= VALID_US
            || self.fences.remaining_scans > 0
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
    /// suffices while no client has ever subscribed, for scripts while none has ever published, and
    /// for commands that cause no enabled event directly.
    fn publishers(&self, is_recent: bool) -> Option<Publishers> {
        let server = &self.executor.server;
        let (pubsub, classes) =
            (&server.messaging.pubsub, server.config.notify_keyspace_events.get());
        let notifying = match classes {
            0 => Flags::empty(),
            _ if classes & NotifyClass::KEY_MISS.0 == 0 => Flags::WRITE,
            _ => Flags::WRITE | Flags::READONLY,
        };
        let has_scripts = classes & !INDIRECT_CLASSES != 0
            || pubsub.has_script_published()
            || !is_recent && (classes != 0 || pubsub.was_used());
        let classes = if is_recent { classes } else { u32::MAX };
        (pubsub.was_used() || !is_recent).then_some(Publishers { notifying, classes, has_scripts })
    }

    /// Posts a fence to the workers that have unexamined input, which `is_behind` says of this one.
    fn post_fence(&self, is_behind: bool) -> Weak<NotifyOnDrop> {
        let (server, me) = (&self.executor.server, self.executor.worker_id);
        let mut first = None;
        let mut guard = || -> Arc<NotifyOnDrop> {
            let new = || self.executor.notify_on_drop(|| Message::FencePassed);
            first.get_or_insert_with(new).clone()
        };
        if is_behind {
            // This worker takes the message after its next wait.
            server.post(me, Message::Fence { scans: 0, guard: guard() });
        }
        if server.workers.serving.iter().nth(FEW_WORKERS_MAX).is_some() {
            server.workers.fence.join(server, me, guard);
        } else {
            for (worker, scans) in server.workers_behind(Some(me)) {
                server.post(worker, Message::Fence { scans, guard: guard() });
            }
        }
        first.as_ref().map_or_else(Weak::new, Arc::downgrade)
    }

    /// Returns `true` if the fence has passed. If a connection has moved in the meantime, its input
    /// may have escaped, so the workers are checked once more.
    fn advance_fence(&mut self, fence: &mut PendingFence) -> bool {
        let server = &self.executor.server;
        if fence.guard.strong_count() > 0 {
            return false;
        }
        std::sync::atomic::fence(Ordering::Acquire);
        if fence.moves.take().is_some_and(|it| it != server.connection_moves()) {
            fence.guard = self.post_fence(true);
            return false;
        }
        self.fences.passed_at = self.fences.passed_at.max(fence.started_at);
        let shared = &server.workers.fence;
        // All workers read this time, so it advances in steps.
        if self.executor.micros(fence.started_at.saturating_sub(shared.passed_at())) >= VALID_US / 4
        {
            shared.record_passed(fence.started_at);
        }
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
