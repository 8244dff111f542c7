//! Schedules long scripts and transactions alongside the other clients of a worker.
//!
//! A transaction that exceeds its time slice is suspended ([`Fiber`]). It keeps its connection, its
//! executor and its round; the other connections leave that round. The event loop continues with a
//! new executor, and gives one time slice to a suspended transaction after each iteration. Commands
//! that need a transaction's locks are parked as usual, and all others run.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_base::shard::EXECUTORS_PER_WORKER;
use tsubame_base::sys::CapacityCheck;

use super::{ConnState, EventLoop};
use crate::dispatch::{
    Executor, Fiber, NextAction, ResumePolicy, SliceOutcome, StackPool, Suspension, TimeSlice,
};
use crate::net::readiness::Ready;
use crate::net::round::{REPLY_DELAY_US_MAX, Round, TransactionRequest};
use crate::session::{ClientFlags, ConnId, Message};

/// Maximum length of a time slice. Below it, a transaction gets as much time as the preceding loop
/// iteration took.
const TIME_SLICE_US_MAX: u64 = 2_000;

/// The run queue of a worker's suspended transactions.
pub(super) struct Scheduler {
    /// In round-robin order.
    suspended: VecDeque<SuspendedTransaction>,
    /// A placeholder for the event loop's executor while a transaction is using it. It becomes the
    /// loop's executor if the transaction is suspended.
    spare_executor: Option<Box<Executor>>,
    stacks: StackPool,
    /// Unused rounds, kept for their buffers.
    spare_rounds: Vec<Round>,
}

/// A transaction between two time slices.
struct SuspendedTransaction {
    fiber: Fiber<(TransactionRequest, NextAction)>,
    suspension: Suspension,
    executor_id: usize,
    other_fiber_ticks: u64,
    suspended_conn: Box<SuspendedConn>,
}

/// The state kept for the connection of a suspended transaction.
struct SuspendedConn {
    conn: ConnId,
    /// Holds the connection's remaining requests.
    round: Round,
    /// The socket events received during the suspension, merged into one.
    missed_events: Option<Ready>,
    deferred_messages: Vec<Message>,
}

impl Scheduler {
    pub(super) fn new(spare: Executor) -> Self {
        let spare = Some(Box::new(spare));
        Self {
            suspended: VecDeque::new(),
            spare_executor: spare,
            stacks: StackPool::default(),
            spare_rounds: Vec::new(),
        }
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

    /// Returns `true` if no transaction is runnable.
    pub(super) fn is_idle(&self) -> bool {
        self.suspended
            .iter()
            .all(|transaction| transaction.suspension.resume == ResumePolicy::OnWake)
    }

    /// Makes all waiting transactions runnable.
    pub(super) fn wake(&mut self) {
        self.suspended
            .iter_mut()
            .for_each(|transaction| transaction.suspension.resume = ResumePolicy::Soon);
    }

    /// Frees all spare rounds but one, and accounts for the capacity of that one.
    pub(super) fn check_capacity(&mut self, check: &mut CapacityCheck) {
        self.spare_rounds.truncate(1);
        self.spare_rounds.iter_mut().for_each(|round| round.check_capacity(check));
    }

    /// Saves a socket event if its connection belongs to a suspended transaction.
    pub(super) fn record_missed_event(&mut self, slot: usize, ready: Ready) {
        let owns_slot = |transaction: &&mut SuspendedTransaction| {
            transaction.suspended_conn.conn.slot as usize == slot
        };
        if let Some(transaction) = self.suspended.iter_mut().find(owns_slot) {
            let missed = transaction.suspended_conn.missed_events.get_or_insert(ready);
            missed.readable |= ready.readable;
            missed.writable |= ready.writable;
            missed.read_closed |= ready.read_closed;
        }
    }

    /// Defers a message for the client of a suspended transaction until the transaction ends.
    /// Returns the message if it must still be handled now, possibly with fewer recipients.
    pub(super) fn defer_message(&mut self, message: Message) -> Option<Message> {
        self.suspended.iter_mut().try_fold(message, |message, transaction| {
            transaction.suspended_conn.defer_message(message)
        })
    }

    fn is_full(&self) -> bool {
        self.suspended.len() == EXECUTORS_PER_WORKER - 1
    }

    fn is_any_reattaching(&self) -> bool {
        self.suspended.iter().any(|transaction| {
            transaction.suspension.is_reattaching
                && transaction.suspension.resume == ResumePolicy::Soon
        })
    }

    fn is_any_in_batch(&self) -> bool {
        self.suspended.iter().any(|transaction| transaction.suspension.is_in_batch)
    }
}

impl SuspendedConn {
    fn defer_message(&mut self, mut message: Message) -> Option<Message> {
        match &mut message {
            Message::Push { to, push } => {
                let recipient_count = to.len();
                to.retain(|conn| *conn != self.conn);
                if to.len() < recipient_count {
                    let push = push.clone();
                    self.deferred_messages.push(Message::Push { to: vec![self.conn], push });
                }
            }
            Message::ServeResult { conn, .. }
            | Message::Unblock { conn, .. }
            | Message::Kill { conn, .. }
            | Message::ShardChannelRemoved { conn, .. }
                if *conn == self.conn =>
            {
                self.deferred_messages.push(message);
                return None;
            }
            _ => {}
        }
        Some(message)
    }
}

impl EventLoop {
    /// Runs a request on a fiber until it finishes or is suspended for the first time. If the
    /// worker is stopping or the run queue is full, runs it without a fiber, and scripts are
    /// parked.
    pub(super) fn start_transaction(&mut self, mut request: TransactionRequest) {
        if self.is_stopping || self.scheduler.is_full() {
            self.executor.defers_scripts = true;
            let next = request.run(&mut self.executor);
            return self.round.finish_transaction(&self.executor, &mut self.conns, request, next);
        }
        let spare = self
            .scheduler
            .spare_executor
            .take()
            .expect("transactions do not start inside each other");
        let executor = std::mem::replace(&mut self.executor, spare);
        let (conn, executor_id, started_at) =
            (request.conn.client.conn, executor.executor_id(), request.started_at);
        let has_suspended_batch = executor.has_suspended_batch;
        let time_slice = TimeSlice {
            started_at,
            duration_us: REPLY_DELAY_US_MAX,
            other_fiber_ticks: 0,
            has_suspended_batch,
        };
        let body = move |executor: &mut Executor| {
            let next = request.run(executor);
            (request, next)
        };
        match self.scheduler.stacks.spawn(executor, time_slice, body) {
            SliceOutcome::Done(executor, (request, next)) => {
                self.scheduler.spare_executor =
                    Some(std::mem::replace(&mut self.executor, executor));
                self.round.finish_transaction(&self.executor, &mut self.conns, request, next);
            }
            SliceOutcome::Suspended(fiber, suspension) => {
                self.executor.stats.busy_ticks.add(self.executor.ticks().wrapping_sub(started_at));
                let round = self.scheduler.spare_rounds.pop().unwrap_or_default();
                let suspended_conn = Box::new(SuspendedConn {
                    conn,
                    round,
                    missed_events: None,
                    deferred_messages: Vec::new(),
                });
                self.add_suspended(SuspendedTransaction {
                    fiber,
                    suspension,
                    executor_id,
                    other_fiber_ticks: 0,
                    suspended_conn,
                });
            }
        }
    }

    /// Adds a newly suspended transaction to the run queue, and gives the event loop a new executor
    /// and round. From now on the transaction delays other clients only through its locks.
    #[cold]
    fn add_suspended(&mut self, mut transaction: SuspendedTransaction) {
        let Self { round, executor, conns, outcomes, scheduler, .. } = self;
        let ids = || {
            scheduler
                .suspended
                .iter()
                .chain([&transaction])
                .map(|transaction| transaction.executor_id)
        };
        executor.assign_executor_id(|executor_id| ids().all(|taken| taken != executor_id));
        executor.set_loop_state(
            *transaction
                .suspension
                .loop_state
                .take()
                .expect("the first suspension carries the event loop state"),
        );
        scheduler.spare_executor =
            Some(Box::new(Executor::new(executor.worker_id, Arc::clone(&executor.server))));
        let mut requeued = Vec::new();
        round.release_other_conns(executor, conns, outcomes, |slot| requeued.push(slot));
        std::mem::swap(round, &mut transaction.suspended_conn.round);
        scheduler.suspended.push_back(transaction);
        self.update_scheduler_flags();
        self.apply_outcomes();
        // Requeue them at the front. Otherwise a client that keeps sending long transactions could
        // starve them.
        for slot in requeued.into_iter().rev() {
            if let Some(conn) = self.conns.get_mut(slot)
                && conn.state != ConnState::Queued
            {
                conn.state = ConnState::Queued;
                self.ready.push_front(slot);
            }
        }
    }

    /// Gives the next runnable transaction a time slice, between two rounds. `start` is the tick at
    /// which this loop iteration started.
    pub(super) fn resume_next_transaction(&mut self, start: u64) {
        let suspended = &mut self.scheduler.suspended;
        let next = suspended
            .iter()
            .position(|transaction| transaction.suspension.resume == ResumePolicy::Soon);
        let Some(transaction) = next.and_then(|at| suspended.remove(at)) else { return };
        let started_at = self.executor.ticks();
        let time_slice = TimeSlice {
            started_at,
            duration_us: self
                .executor
                .micros(started_at.wrapping_sub(start))
                .clamp(REPLY_DELAY_US_MAX, TIME_SLICE_US_MAX),
            other_fiber_ticks: transaction.other_fiber_ticks,
            has_suspended_batch: self.scheduler.is_any_in_batch(),
        };
        let outcome = self.scheduler.stacks.resume(transaction.fiber, time_slice);
        let now = self.executor.ticks();
        let elapsed = now.wrapping_sub(started_at);
        self.executor.stats.busy_ticks.add(elapsed);
        self.scheduler.suspended.iter_mut().for_each(|other| other.other_fiber_ticks += elapsed);
        match outcome {
            SliceOutcome::Suspended(fiber, suspension) => {
                if transaction.suspension.is_in_batch && !suspension.is_in_batch {
                    self.retry_all();
                }
                self.scheduler.suspended.push_back(SuspendedTransaction {
                    fiber,
                    suspension,
                    ..transaction
                });
                self.update_scheduler_flags();
            }
            SliceOutcome::Done(executor, (mut request, next)) => {
                self.executor.absorb(*executor);
                self.executor.refresh_clock(now);
                request.started_at = now;
                self.finish_suspended(*transaction.suspended_conn, request, next);
            }
        }
    }

    /// Resumes the connection of a finished transaction, and the clients that were waiting for it.
    fn finish_suspended(
        &mut self,
        suspended_conn: SuspendedConn,
        mut request: TransactionRequest,
        next: NextAction,
    ) {
        self.retry_all();
        self.update_scheduler_flags();
        // Serve the clients blocked on its keys before any other command runs.
        self.run_deferred_work();
        self.scheduler.spare_rounds.push(std::mem::replace(&mut self.round, suspended_conn.round));
        let conn = &mut request.conn;
        if let Some(missed) = suspended_conn.missed_events {
            conn.readable |= missed.readable;
            conn.read_closed |= missed.read_closed;
        }
        if conn.pending_bytes() > 0 && conn.send_pending().is_err() {
            conn.client.set_flag(ClientFlags::CLOSE_ASAP, true);
        }
        // If it was queued, its entry may have been skipped while it was out of the table.
        if conn.readable || conn.state == ConnState::Queued {
            conn.state = ConnState::Queued;
            self.ready.push_back(request.slot);
        }
        if conn.client.info.killed.load(Ordering::Relaxed) {
            conn.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
        self.executor.server.mailboxes[self.executor.worker_id]
            .requeue_front(suspended_conn.deferred_messages);
        self.round.finish_transaction(&self.executor, &mut self.conns, request, next);
        self.run_round();
    }

    /// Updates the flags that tell the event loop's executor about the suspended transactions.
    fn update_scheduler_flags(&mut self) {
        let Self { executor, scheduler, .. } = self;
        executor.has_suspended_batch = scheduler.is_any_in_batch();
        // Scripts that keep their latches run one at a time. Otherwise a command that needs several
        // of their shards could starve.
        let defers_scripts =
            executor.has_suspended_batch || scheduler.is_full() || scheduler.is_any_reattaching();
        if std::mem::replace(&mut executor.defers_scripts, defers_scripts) && !defers_scripts {
            self.retry_parked();
        }
    }
}
