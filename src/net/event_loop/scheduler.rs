//! Schedules long scripts and transactions alongside the other clients of a worker.
//!
//! A transaction that exceeds its time slice is suspended ([`Fiber`]). It keeps its connection, its
//! executor and its round; the other connections leave that round. The event loop continues with a
//! new executor. After each iteration, the suspended transactions get as much time as that
//! iteration took. A [`LongTask`] is scheduled in the same way, but has no connection.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use smallvec::{SmallVec, smallvec};
use tsubame_base::shard::EXECUTORS_PER_WORKER;
use tsubame_base::sys::CapacityCheck;
use tsubame_base::sys::os::Ready;

use super::{ConnState, EventLoop};
use crate::dispatch::{
    BUSY_SLICE_US_MAX, Context, Executor, Fiber, LongTask, ResumePolicy, SliceOutcome, StackPool,
    Suspension, TimeSlice,
};
use crate::net::round::{REPLY_DELAY_US_MAX, Round, TransactionRequest};
use crate::server::command::WaitReason;
use crate::session::{ClientFlags, ConnId, Message};

/// Length of the first time slice, during which a transaction keeps its latches.
const FIRST_SLICE_US: u64 = 500;

/// Maximum number of suspended transactions per worker. The event loop needs one more executor.
const SUSPENDED_MAX: usize = EXECUTORS_PER_WORKER - 1;

/// The run queue of a worker's suspended transactions.
#[derive(Default)]
pub(super) struct Scheduler {
    /// Oldest first.
    suspended: Vec<SuspendedTransaction>,
    /// Counts the calls of [`EventLoop::resume_transactions`].
    turn: usize,
    /// Connections whose command is long and needs a place in `suspended`, oldest first.
    waiters: VecDeque<usize>,
    /// Tasks that need a place in `suspended`. They own keys, and therefore precede `waiters`.
    tasks: VecDeque<LongTask>,
    /// A placeholder for the event loop's executor while a transaction is using it.
    spare_executor: Option<Box<Executor>>,
    stacks: StackPool,
    /// Unused rounds, kept for their buffers.
    spare_rounds: Vec<Round>,
}

/// The request that a fiber has run, and its result. `None` for a long task.
type FiberResult = Option<(TransactionRequest, Result<(), WaitReason>)>;

/// A transaction between two time slices.
struct SuspendedTransaction {
    fiber: Fiber<FiberResult>,
    suspension: Suspension,
    executor_id: usize,
    /// `None` for a long task.
    client: Option<Box<SuspendedConn>>,
}

/// The state kept for the connection of a suspended transaction.
struct SuspendedConn {
    conn: ConnId,
    token: usize,
    /// Holds the connection's remaining requests.
    round: Round,
    /// The socket events received during the suspension, merged into one.
    missed_events: Option<Ready>,
    deferred: Vec<Message>,
}

impl Scheduler {
    pub(super) fn new(spare: Executor) -> io::Result<Self> {
        let mut scheduler = Self { spare_executor: Some(Box::new(spare)), ..Self::default() };
        scheduler.stacks.reserve().map(|()| scheduler)
    }

    /// Returns `true` if another transaction can be suspended.
    fn has_room(&mut self) -> bool {
        self.suspended.len() < SUSPENDED_MAX && self.stacks.reserve().is_ok()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.suspended.is_empty()
    }

    /// Abandons the suspended scripts and transactions at shutdown.
    ///
    /// They are leaked on purpose. They never commit and never release their keys or locks, so no
    /// client, snapshot, replica or AOF sees their partial writes before the process exits.
    pub(super) fn abandon_all(&mut self) {
        if !self.suspended.is_empty() {
            let count = self.suspended.len();
            tracing::warn!("Discarding {count} unfinished script(s) or transaction(s) at shutdown");
        }
        std::mem::forget(std::mem::take(&mut self.suspended));
    }

    /// Returns `true` if no transaction is runnable and none can start.
    pub(super) fn is_idle(&self) -> bool {
        self.suspended.iter().all(|it| it.suspension.resume == ResumePolicy::OnWake)
            && (self.waiters.is_empty() && self.tasks.is_empty()
                || self.suspended.len() == SUSPENDED_MAX)
    }

    /// Queues a connection that needs a fiber. One that has already had its turn stays in front.
    pub(super) fn add_waiter(&mut self, token: usize, had_turn: bool) {
        if had_turn { self.waiters.push_front(token) } else { self.waiters.push_back(token) }
    }

    pub(super) fn add_task(&mut self, task: LongTask) {
        self.tasks.push_back(task);
    }

    /// Makes all waiting transactions runnable.
    pub(super) fn wake(&mut self) {
        self.suspended.iter_mut().for_each(|it| it.suspension.resume = ResumePolicy::Soon);
    }

    /// Frees all spare rounds but one, and accounts for the capacity of that one.
    pub(super) fn check_capacity(&mut self, check: &mut CapacityCheck) {
        self.spare_rounds.truncate(1);
        self.spare_rounds.iter_mut().for_each(|round| round.check_capacity(check));
    }

    /// Saves a socket event if its connection belongs to a suspended transaction.
    pub(super) fn record_missed_event(&mut self, token: usize, ready: Ready) {
        let mut conns = self.suspended.iter_mut().flat_map(|it| &mut it.client);
        if let Some(suspended) = conns.find(|it| it.token == token) {
            let missed = suspended.missed_events.get_or_insert(ready);
            missed.readable |= ready.readable;
            missed.writable |= ready.writable;
            missed.read_closed |= ready.read_closed;
        }
    }

    /// Defers a message for the client of a suspended transaction until the transaction ends.
    /// Returns the message if it must still be handled now, possibly with fewer recipients.
    pub(super) fn defer_message(&mut self, message: Message) -> Option<Message> {
        let mut conns = self.suspended.iter_mut().flat_map(|it| &mut it.client);
        conns.try_fold(message, |message, conn| conn.defer_message(message))
    }
}

impl SuspendedConn {
    fn defer_message(&mut self, mut message: Message) -> Option<Message> {
        match &mut message {
            Message::Push { to, push } => {
                let recipient_count = to.len();
                to.retain(|id| *id != self.conn.client);
                if to.len() < recipient_count {
                    let push = push.clone();
                    self.deferred.push(Message::Push { to: smallvec![self.conn.client], push });
                }
            }
            Message::ServeResult { conn, .. }
            | Message::Unblock { conn, .. }
            | Message::Kill { conn, .. }
            | Message::ShardChannelRemoved { conn, .. }
                if *conn == self.conn =>
            {
                self.deferred.push(message);
                return None;
            }
            _ => {}
        }
        Some(message)
    }
}

impl EventLoop {
    /// Starts as many long tasks as there is room for.
    #[inline]
    pub(super) fn start_long_tasks(&mut self) {
        while !self.scheduler.tasks.is_empty() && self.scheduler.has_room() {
            self.start_next_long_task();
        }
    }

    #[cold]
    fn start_next_long_task(&mut self) {
        let Scheduler { tasks, suspended, stacks, .. } = &mut self.scheduler;
        let Some(task) = tasks.pop_front() else { return };
        let server = Arc::clone(&self.executor.server);
        let mut executor = Box::new(Executor::new(self.executor.worker_id, server));
        executor.assign_executor_id(|id| {
            id != self.executor.executor_id() && suspended.iter().all(|it| it.executor_id != id)
        });
        let executor_id = executor.executor_id();
        let time_slice = TimeSlice { started_at: executor.ticks(), duration_us: FIRST_SLICE_US };
        let body = move |executor: &mut Executor| {
            task.run(executor);
            None
        };
        match stacks.spawn(executor, Context::Suspended, time_slice, body) {
            SliceOutcome::Done(executor, _) => {
                self.executor.absorb(*executor);
                self.run_deferred_work();
            }
            SliceOutcome::Suspended(fiber, suspension) => {
                suspended.push(SuspendedTransaction {
                    fiber,
                    suspension,
                    executor_id,
                    client: None,
                });
            }
        }
    }

    /// Retries as many of the connections that wait for a fiber as there is room for. While a
    /// script is busy, retries all of them, so that they get `BUSY`.
    #[inline]
    pub(super) fn wake_fiber_waiters(&mut self) {
        let mut room = SUSPENDED_MAX - self.scheduler.suspended.len();
        while (room > 0 || self.executor.server.scripting.running.is_busy())
            && let Some(token) = self.scheduler.waiters.pop_front()
        {
            if self.resume(token, WaitReason::Fiber) {
                self.conns[token].has_fiber_turn = true;
                room = room.saturating_sub(1);
            }
        }
    }

    /// Runs a request on a fiber until it finishes or is suspended for the first time.
    pub(super) fn start_transaction(&mut self, mut request: TransactionRequest) {
        let has_room = self.scheduler.has_room()
            && self.scheduler.tasks.is_empty()
            && (request.conn.has_fiber_turn || self.scheduler.waiters.is_empty());
        let context = if has_room { Context::Fiber } else { Context::FiberWithoutRoom };
        let spare = self.scheduler.spare_executor.take().expect("transactions do not nest");
        let executor = std::mem::replace(&mut self.executor, spare);
        let (conn, token) = (request.conn.client.conn, request.token);
        let (executor_id, started_at) = (executor.executor_id(), request.started_at);
        let time_slice = TimeSlice { started_at, duration_us: FIRST_SLICE_US };
        let body = move |executor: &mut Executor| {
            let result = request.run(executor);
            Some((request, result))
        };
        match self.scheduler.stacks.spawn(executor, context, time_slice, body) {
            SliceOutcome::Done(executor, finished) => {
                let (request, result) = finished.expect("the fiber returns its request");
                self.scheduler.spare_executor =
                    Some(std::mem::replace(&mut self.executor, executor));
                self.round.finish_transaction(&mut self.executor, &mut self.conns, request, result);
            }
            SliceOutcome::Suspended(fiber, suspension) => {
                self.executor.stats.busy_ticks.add(self.executor.ticks().wrapping_sub(started_at));
                let round = self.scheduler.spare_rounds.pop().unwrap_or_else(Round::with_buffers);
                let client = Box::new(SuspendedConn {
                    conn,
                    token,
                    round,
                    missed_events: None,
                    deferred: Vec::new(),
                });
                let transaction =
                    SuspendedTransaction { fiber, suspension, executor_id, client: None };
                self.add_suspended(transaction, client);
            }
        }
    }

    /// Adds a newly suspended transaction to the run queue, and gives the event loop a new executor
    /// and round. From now on the transaction delays other clients only through its locks.
    #[cold]
    fn add_suspended(
        &mut self,
        mut transaction: SuspendedTransaction,
        mut client: Box<SuspendedConn>,
    ) {
        let Self { round, executor, conns, outcomes, scheduler, .. } = self;
        let next = transaction.suspension.next_executor.take().expect("the first suspension");
        scheduler.spare_executor = Some(std::mem::replace(executor, next));
        let all = || scheduler.suspended.iter().chain([&transaction]);
        executor.assign_executor_id(|id| all().all(|other| other.executor_id != id));
        let mut requeued = Vec::new();
        round.release_other_conns(executor, conns, outcomes, |token| requeued.push(token));
        std::mem::swap(round, &mut client.round);
        transaction.client = Some(client);
        scheduler.suspended.push(transaction);
        self.apply_outcomes();
        // Requeue them at the front. Otherwise a client that keeps sending long transactions could
        // starve them.
        for token in requeued.into_iter().rev() {
            if let Some(conn) = self.conns.get_mut(token)
                && conn.state != ConnState::Queued
            {
                conn.state = ConnState::Queued;
                self.ready.push_front(token);
            }
        }
    }

    /// Resumes the runnable transactions, between two rounds, for as long as this loop iteration
    /// has taken since the tick `start`.
    ///
    /// Every second time, the oldest one comes first. It thus finishes, or becomes busy, at a pace
    /// that does not depend on the number of the others.
    pub(super) fn resume_transactions(&mut self, start: u64) {
        let started_at = self.executor.ticks();
        let elapsed_us = self.executor.micros(started_at.wrapping_sub(start));
        let budget_us = elapsed_us.clamp(REPLY_DELAY_US_MAX, self.budget_us_max());
        let Scheduler { suspended, turn, .. } = &mut self.scheduler;
        *turn = turn.wrapping_add(1);
        let runnable = suspended.iter().filter(|it| it.suspension.resume == ResumePolicy::Soon);
        let mut ids: SmallVec<[usize; SUSPENDED_MAX]> = runnable.map(|it| it.executor_id).collect();
        let first = if turn.is_multiple_of(2) { 0 } else { *turn / 2 % ids.len().max(1) };
        ids.rotate_left(first);
        for id in ids {
            let now = self.executor.ticks();
            let used_us = self.executor.micros(now.wrapping_sub(started_at));
            let Some(duration_us) = budget_us.checked_sub(used_us) else { break };
            self.resume_transaction(id, TimeSlice { started_at: now, duration_us });
        }
        self.rebalancer.long_ticks += self.executor.ticks().saturating_sub(started_at);
    }

    /// Returns the longest time for which suspended transactions may delay the event loop. This is
    /// `busy-reply-threshold`, the time for which a script delays all clients in Valkey.
    fn budget_us_max(&self) -> u64 {
        let threshold_ms = self.executor.server.config.busy_reply_threshold.get().max(0) as u64;
        threshold_ms.saturating_mul(1000).max(BUSY_SLICE_US_MAX)
    }

    fn resume_transaction(&mut self, executor_id: usize, time_slice: TimeSlice) {
        let suspended = &mut self.scheduler.suspended;
        let at = suspended.iter().position(|it| it.executor_id == executor_id);
        let at = at.expect("a transaction ends only when it is resumed");
        let mut transaction = suspended.remove(at);
        if transaction.suspension.is_committing
            && let Some(client) = &mut transaction.client
        {
            self.executor.server.workers.mailboxes[self.executor.worker_id]
                .requeue_front(std::mem::take(&mut client.deferred));
        }
        let outcome = self.scheduler.stacks.resume(transaction.fiber, time_slice);
        let now = self.executor.ticks();
        self.executor.stats.busy_ticks.add(now.wrapping_sub(time_slice.started_at));
        match outcome {
            SliceOutcome::Suspended(fiber, suspension) => {
                let transaction = SuspendedTransaction { fiber, suspension, ..transaction };
                self.scheduler.suspended.insert(at, transaction);
            }
            SliceOutcome::Done(executor, finished) => {
                self.executor.absorb(*executor);
                self.executor.refresh_clock(now);
                // Serve the clients blocked on its keys before any other command runs.
                self.run_deferred_work();
                if let Some((client, (mut request, result))) = transaction.client.zip(finished) {
                    request.started_at = now;
                    self.finish_suspended(*client, request, result);
                }
            }
        }
    }

    /// Resumes the connection of a finished transaction.
    fn finish_suspended(
        &mut self,
        suspended: SuspendedConn,
        mut request: TransactionRequest,
        result: Result<(), WaitReason>,
    ) {
        if result == Err(WaitReason::Blocked) {
            // Its slot may have moved while the connection was out of the table.
            self.slot_map_version = None;
        }
        self.scheduler.spare_rounds.push(std::mem::replace(&mut self.round, suspended.round));
        let conn = &mut request.conn;
        // It may have missed its turn to send push messages. They are sent below.
        (conn.has_fiber_turn, conn.is_send_scheduled) = (false, false);
        // An interval may have ended while the connection was out of the table.
        conn.usage.take();
        if let Some(missed) = suspended.missed_events {
            conn.readable |= missed.readable;
            conn.read_closed |= missed.read_closed;
        }
        if conn.pending_bytes() > 0 && conn.send_pending().is_err() {
            conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
        }
        // If it was queued, its entry may have been skipped while it was out of the table.
        if conn.readable || conn.state == ConnState::Queued {
            conn.state = ConnState::Queued;
            self.ready.push_back(request.token);
        }
        if conn.client.info.killed.load(Ordering::Relaxed) {
            conn.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
        self.executor.server.workers.mailboxes[self.executor.worker_id]
            .requeue_front(suspended.deferred);
        self.round.finish_transaction(&mut self.executor, &mut self.conns, request, result);
        self.run_round();
    }
}
