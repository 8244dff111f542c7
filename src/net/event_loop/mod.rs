//! The event loop of a worker.
//!
//! Each iteration reads the ready connections ([`input`]), runs their requests in rounds and sends
//! the replies. Between rounds it handles:
//!
//! - messages from other threads, including push messages for clients ([`pushes`]),
//! - the order of subscriptions and published messages ([`publish_fence`]),
//! - new connections ([`accept`], [`over_limit`]) and TLS handshakes ([`handshake`]),
//! - blocked clients ([`blocked`], [`read_ahead`]) and clients that wait for a log offset
//!   ([`log_waiters`]),
//! - reads from tiered storage ([`cold_reads`]),
//! - periodic maintenance ([`cron`]) and background tasks ([`background`]),
//! - the migration of connections to other workers ([`rebalance`], [`migrate`], [`parking`]),
//! - suspended scripts and transactions ([`scheduler`]).

mod accept;
mod background;
mod blocked;
mod cold_reads;
mod cron;
mod handshake;
mod input;
mod log_waiters;
mod migrate;
mod over_limit;
mod parking;
mod publish_fence;
mod pushes;
mod read_ahead;
mod rebalance;
mod scheduler;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::{Poll, Token};
use tsubame_base::sys::os::{self, Readiness};
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_storage::keyspace::WatchFlag;
use tsubame_transport::socket::Listener;

use self::background::BackgroundTasks;
use self::cold_reads::{ColdReader, READS};
use self::input::Received;
use self::parking::Parking;
use self::publish_fence::Fences;
use self::pushes::Pushes;
use self::rebalance::Rebalancer;
use self::scheduler::Scheduler;
use super::conn::ConnState;
use super::conns::ConnTable;
use super::round::{ConnOutcome, Round};
use super::socket_batch;
use crate::dispatch::{Executor, Task};
use crate::pubsub::{defer_wakeups, wake_deferred};
use crate::replication::{DirectAcks, FIRST_ACK_TOKEN, LINK, poll_link};
use crate::server::command::WaitReason;
use crate::server::{BlockedState, Server, WatchedKey};
use crate::session::{ClientFlags, ConnId, Message};

const WAKE: Token = Token(usize::MAX);
/// The token of the first listener. Lower tokens belong to connections.
const FIRST_LISTENER_TOKEN: usize = usize::MAX / 2;

/// The workers divide this many slots for readiness events among themselves, within these limits.
const ALL_EVENTS: usize = 2048;
const EVENTS_MIN: usize = 48;
const EVENTS_MAX: usize = 512;

/// How soon a background task, or eviction, is retried after it made no progress.
const TASK_RETRY_MS: u64 = 1;

const PARKED_TIMEOUT: Duration = Duration::from_secs(3600);

/// The event loop of one worker, with the connections that it owns.
pub struct EventLoop {
    executor: Box<Executor>,
    poll: Poll,
    conns: ConnTable,
    /// Connections that have input to process, by their token in `conns`.
    ready: VecDeque<usize>,
    /// Connections that reached the limit for one send and may accept more output.
    sending: Vec<usize>,
    /// Connections whose TLS handshake has a pending event.
    handshakes: VecDeque<usize>,
    candidates: over_limit::Candidates,
    /// Connections whose command waits for a latch, for another thread or for backpressure to end.
    parked: Vec<usize>,
    /// Connections whose command is delayed by a pause.
    paused: Vec<usize>,
    /// Blocked and paused connections whose sockets may have input.
    waiting_with_input: Vec<usize>,
    /// Connections that wait for the log to reach an offset.
    log_waiters: Vec<usize>,
    /// The number of log waiters last reported to other threads.
    reported_log_waiters: usize,
    /// Timeouts and retry times of blocked clients, as (Unix time in ms, token, client ID).
    timers: BinaryHeap<Reverse<(u64, usize, u64)>>,
    /// Finished waits that are still registered in their shards.
    ended_waits: Vec<BlockedState>,
    /// Short tasks from other threads.
    tasks: Vec<Task>,
    background_tasks: BackgroundTasks,
    /// Dropped watches that are still registered in their shards.
    stale_watches: Vec<(Vec<WatchedKey>, WatchFlag)>,
    round: Round,
    /// `None` unless tiered storage is enabled.
    cold_reader: Option<Box<ColdReader>>,
    inbox: Vec<Message>,
    fences: Fences,
    pushes: Pushes,
    listeners: Vec<Arc<Listener>>,
    /// The listeners are registered with the poll.
    is_listening: bool,
    /// Listeners that may have more connections to accept.
    pending_listeners: Vec<usize>,
    /// Listeners whose last `accept` failed. The next cron tick retries them.
    failed_listeners: Vec<usize>,
    next_accept_warning_ms: u64,
    scheduler: Scheduler,
    rebalancer: Rebalancer,
    parking: Parking,
    next_tick_ms: u64,
    /// The token at which the client cron continues.
    client_cron_cursor: usize,
    /// When the once-per-second maintenance, such as closing idle clients, is next due.
    next_second_ms: u64,
    /// The version of the slot map that blocked clients were last checked against.
    slot_map_version: Option<u64>,
    /// The barrier has prevented background work in this iteration. Its owner wakes this worker,
    /// and polling meanwhile would take the CPU from it.
    awaits_barrier: bool,
    is_stopping: bool,
    to_close: Vec<usize>,
    /// Input that was read in this round and has not been parsed. Like `outcomes`, it is a field
    /// only to reuse its allocation.
    received: Vec<Received>,
    outcomes: Vec<ConnOutcome>,
    /// Accounts for the unused capacity of the event loop's own buffers.
    spare_capacity: TemporaryMemory<kind::Buffers>,
}

impl EventLoop {
    /// Creates the event loop of a worker. The waker of its mailbox must have been created from
    /// `poll`.
    pub fn new(worker_id: usize, server: Arc<Server>, poll: Poll) -> io::Result<Self> {
        socket_batch::start(worker_id);
        let scheduler = Scheduler::new(Executor::new(worker_id, server.clone()))?;
        let cold_reader = cold_reads::new_reader(&server, &poll)?.map(Box::new);
        let mut this = Self {
            executor: Box::new(Executor::new(worker_id, server)),
            poll,
            conns: ConnTable::default(),
            ready: VecDeque::new(),
            sending: Vec::new(),
            handshakes: VecDeque::new(),
            candidates: over_limit::Candidates::default(),
            parked: Vec::new(),
            paused: Vec::new(),
            waiting_with_input: Vec::new(),
            log_waiters: Vec::new(),
            reported_log_waiters: 0,
            timers: BinaryHeap::new(),
            ended_waits: Vec::new(),
            tasks: Vec::new(),
            background_tasks: BackgroundTasks::default(),
            stale_watches: Vec::new(),
            round: Round::with_buffers(),
            cold_reader,
            inbox: Vec::new(),
            fences: Fences::default(),
            pushes: Pushes::default(),
            listeners: Vec::new(),
            is_listening: false,
            pending_listeners: Vec::new(),
            failed_listeners: Vec::new(),
            next_accept_warning_ms: 0,
            scheduler,
            rebalancer: Rebalancer::default(),
            parking: Parking::default(),
            next_tick_ms: 0,
            client_cron_cursor: 0,
            next_second_ms: 0,
            slot_map_version: None,
            awaits_barrier: false,
            is_stopping: false,
            to_close: Vec::new(),
            received: Vec::new(),
            outcomes: Vec::new(),
            spare_capacity: TemporaryMemory::default(),
        };
        this.listen()?;
        Ok(this)
    }

    /// Returns the token with which the mailbox's waker must be registered.
    pub fn wake_token() -> Token {
        WAKE
    }

    /// Runs until the server stops.
    pub fn run(mut self) -> io::Result<()> {
        let result = self.serve();
        // A task that has not started may own the keys of a partly applied transaction.
        if !self.scheduler.is_empty() || self.executor.store().lock_table.has_owners() {
            self.executor.server.status.record_abandoned_transactions();
        }
        self.scheduler.abandon_all();
        self.close_all();
        result
    }

    fn serve(&mut self) -> io::Result<()> {
        let events_max =
            (ALL_EVENTS / self.executor.server.worker_count()).clamp(EVENTS_MIN, EVENTS_MAX);
        let mut readiness = Readiness::with_capacity(events_max);
        self.executor.server.workers.inputs[self.executor.worker_id]
            .probe
            .get_or_init(|| readiness.probe());
        let mut elapsed = Duration::ZERO;
        self.executor.stats.thread.set(os::thread_id().into());
        while !self.is_stopping {
            self.executor.publish_memory();
            self.publish_input_state();
            let idle = self.ready.is_empty()
                && !self.fences.is_awaited()
                && self.pushes.is_empty()
                && self.waiting_with_input.is_empty()
                && self.pending_listeners.is_empty()
                && self.sending.is_empty()
                && self.handshakes.is_empty()
                && self.scheduler.is_idle()
                && (!self.has_background_work() || self.awaits_barrier);
            let timeout = if !idle
                || !self.executor.server.workers.mailboxes[self.executor.worker_id]
                    .prepare_to_sleep()
            {
                Duration::ZERO
            } else {
                self.poll_timeout(elapsed)
            };
            self.wait(&mut readiness, timeout)?;
            self.awaits_barrier = false;
            if self.parking == Parking::Parked {
                self.parking = Parking::Used;
            }
            self.executor.server.workers.mailboxes[self.executor.worker_id].mark_awake();
            self.executor.stats.loops.add(1);
            let (start, commands) =
                (self.executor.ticks(), self.executor.stats.commands_processed.get());
            self.executor.stats.busy_since.set(start);
            self.handle_input(&mut readiness, start);
            self.start_long_tasks();
            self.wake_fiber_waiters();
            let is_idle = self.ready.is_empty();
            self.run_rounds(start);
            if !self.pushes.is_empty() {
                self.send_pushes(start);
            }
            let now = self.executor.ticks();
            self.rebalancer.round_ticks += now.saturating_sub(start);
            self.rebalance(now);
            if self.pushes.has_fences() {
                self.pass_invalidation_fences();
            }
            self.run_maintenance();
            self.run_background_task(is_idle);
            if !self.scheduler.is_empty() {
                self.resume_transactions(start);
                self.poll_reads();
            }
            if self.log_waiters.len() != self.reported_log_waiters {
                self.check_log_waiters();
            }
            self.release_large_buffers();
            self.executor.stats.busy_since.set(0);
            elapsed = self.record_iteration(start, commands);
        }
        Ok(())
    }

    /// Serves the connections that are ready now. Those with more input are requeued and continue
    /// in the next iteration. This one started at the tick `start`.
    #[inline]
    fn run_rounds(&mut self, start: u64) {
        let (mut conns_left, mut is_input_finished) = (self.ready.len(), false);
        let mut has_pushed = false;
        while conns_left > 0 && !self.ready.is_empty() {
            conns_left -= self.read_ready_conns(conns_left);
            is_input_finished = self.fence_round(start, conns_left == 0);
            defer_wakeups();
            self.run_round();
            has_pushed |= wake_deferred(&self.executor.server.workers.mailboxes);
            self.poll_reads();
        }
        if !is_input_finished {
            self.finish_input();
        }
        if has_pushed {
            // Send this worker's own messages together with those of the others.
            self.drain_mailbox();
        }
    }

    /// Waits for events. Before it actually sleeps, it publishes the worker's writes to log
    /// readers.
    fn wait(&mut self, readiness: &mut Readiness, timeout: Duration) -> io::Result<()> {
        if self.executor.has_unpublished_writes() && !timeout.is_zero() {
            readiness.wait(&mut self.poll, Duration::ZERO)?;
            if readiness.count() > 0 {
                return Ok(());
            }
            self.executor.publish_writes();
        }
        readiness.wait(&mut self.poll, timeout)
    }

    /// Handles new connections, socket events, pending output and messages. `now` is the current
    /// tick.
    fn handle_input(&mut self, readiness: &mut Readiness, now: u64) {
        self.executor.refresh_clock(now);
        self.start_serving();
        for listener in std::mem::take(&mut self.pending_listeners) {
            self.accept(listener);
        }
        self.handle_events(readiness);
        self.finish_scan(readiness);
        if !self.waiting_with_input.is_empty() {
            self.read_from_waiting_conns();
        }
        self.poll_reads();
        if !self.handshakes.is_empty() {
            self.run_handshakes();
        }
        for token in std::mem::take(&mut self.sending) {
            self.send_more(token);
        }
        self.drain_mailbox();
        if !self.executor.effects.ready.is_empty() {
            // Serve blocked clients of deferred keys before new commands can take the data.
            self.run_deferred_work();
        }
    }

    /// Runs the timers, the cron and the deferred work that are due.
    fn run_maintenance(&mut self) {
        self.run_timers();
        if cron::is_due(self.next_tick_ms, self.executor.now_ms) {
            let start = self.executor.ticks();
            self.cron();
            self.executor.stats.cron_ticks.add(self.executor.ticks().wrapping_sub(start));
        }
        self.run_deferred_work();
        if self.executor.worker.eviction.pressure.is_behind()
            || self.executor.worker.eviction.pressure.is_blocked()
        {
            self.evict_if_needed();
        }
        if self.executor.take_resumable() {
            self.retry_parked();
        }
    }

    /// Records the statistics of a loop iteration and returns its duration. `start` and `commands`
    /// are the tick and the command count at its start.
    fn record_iteration(&self, start: u64, commands: u64) -> Duration {
        let stats = &self.executor.stats;
        let ticks = self.executor.ticks().wrapping_sub(start);
        stats.loop_ticks.add(ticks);
        stats.loop_ticks_max.update_max(ticks);
        stats.loop_commands_max.update_max(stats.commands_processed.get().saturating_sub(commands));
        Duration::from_nanos(self.executor.nanos(ticks))
    }

    /// Returns how long the worker may sleep after an iteration that took `elapsed`.
    fn poll_timeout(&self, elapsed: Duration) -> Duration {
        if self.parking == Parking::Parked {
            return PARKED_TIMEOUT;
        }
        let timer = self.timers.peek().map_or(u64::MAX, |Reverse((at, ..))| *at);
        let now = self.executor.now_ms + elapsed.as_millis() as u64;
        let must_poll =
            !self.background_tasks.is_empty() || self.executor.worker.eviction.must_poll();
        let max_ms = if must_poll && !self.awaits_barrier { TASK_RETRY_MS } else { 1000 };
        Duration::from_millis(self.next_tick_ms.min(timer).saturating_sub(now).min(max_ms))
    }

    fn handle_events(&mut self, readiness: &Readiness) {
        for ready in readiness.iter() {
            let token = ready.token.0;
            if ready.token == WAKE || ready.token == READS {
                continue;
            }
            if ready.token == LINK {
                poll_link(&self.executor.server, ready.read_closed);
                continue;
            }
            if token >= FIRST_ACK_TOKEN {
                DirectAcks::read(&self.executor.server, ready.token, ready.read_closed);
                continue;
            }
            if token >= FIRST_LISTENER_TOKEN {
                self.accept(token - FIRST_LISTENER_TOKEN);
                continue;
            }
            let Some(conn) = self.conns.get_mut(token) else {
                self.scheduler.record_missed_event(token, ready);
                continue;
            };
            if let ConnState::Handshaking { is_queued } = conn.state {
                self.handle_handshake_event(token, ready, is_queued);
                continue;
            }
            if ready.writable && conn.pending_bytes() > 0 && !self.send_more(token) {
                continue;
            }
            if ready.readable {
                let conn = &mut self.conns[token];
                conn.readable = true;
                conn.read_closed |= ready.read_closed;
                match conn.state {
                    ConnState::Idle => self.enqueue(token),
                    ConnState::Waiting(WaitReason::Blocked | WaitReason::Pause) => {
                        self.check_waiting_conn(token)
                    }
                    ConnState::Waiting(WaitReason::Output) => self.waiting_with_input.push(token),
                    _ => {}
                }
            }
        }
    }

    /// Sends queued output. Returns `false` if the connection is closed.
    fn send_more(&mut self, token: usize) -> bool {
        let Some(conn) = self.conns.get_mut(token) else { return false };
        if conn.send_pending().is_err() || conn.is_ready_to_close() {
            self.close(token);
            return false;
        }
        if conn.can_send_more {
            self.sending.push(token);
        }
        if self.executor.server.is_over_reply_budget() {
            if conn.pending_bytes() == 0 && !conn.client.awaits_reply_budget {
                self.resume(token, WaitReason::Output);
            }
            self.executor.server.check_reply_budget();
        }
        true
    }

    fn enqueue(&mut self, token: usize) {
        self.conns[token].state = ConnState::Queued;
        self.ready.push_back(token);
    }

    fn drain_mailbox(&mut self) {
        let mut inbox = std::mem::take(&mut self.inbox);
        self.executor.server.workers.mailboxes[self.executor.worker_id].take(&mut inbox);
        for message in inbox.drain(..) {
            self.handle_message(message);
        }
        self.inbox = inbox;
        self.end_push_run();
    }

    fn handle_message(&mut self, message: Message) {
        let Some(message) = self.scheduler.defer_message(message) else { return };
        if !matches!(message, Message::Push { .. } | Message::Fence { .. } | Message::FencePassed) {
            self.end_push_run();
        }
        match message {
            Message::Accepted(socket) => {
                self.input().finish_handover();
                self.register_conn(socket, None);
            }
            Message::Relayed(socket, relayed) => self.register_conn(socket, Some(*relayed)),
            Message::Migrated(conn) => {
                self.input().finish_handover();
                self.adopt(conn.downcast().expect("a connection"));
            }
            Message::Retry => self.retry_all(),
            Message::Wake(conn) => {
                self.find(conn)
                    .into_iter()
                    .for_each(|token| _ = self.resume(token, WaitReason::Lock));
            }
            Message::HelpReplay(replay) => {
                self.executor.help_replay(replay.downcast_ref().expect("the message has a replay"))
            }
            Message::ServeResult { conn, handle, served } => {
                self.handle_serve_result(conn, &handle, served);
            }
            Message::Unblock { conn, error } => self.handle_client_unblock(conn, error),
            Message::Push { to, push } => self.add_push(to, push),
            Message::Kill { conn, after_reply } => {
                let Some(token) = self.find(conn) else { return };
                if after_reply && self.conns[token].pending_bytes() > 0 {
                    self.conns[token].client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
                } else {
                    self.close(token);
                }
            }
            Message::LogAdvanced => self.check_log_waiters(),
            Message::Task(task) => {
                match *task.downcast::<Task>().expect("the message has a task") {
                    task if task.is_background => self.background_tasks.add(task),
                    task => self.tasks.push(task),
                }
            }
            Message::LongTask(task) => {
                self.scheduler.add_task(*task.downcast().expect("the message has a long task"));
            }
            Message::ShardChannelRemoved { conn, channel } => {
                self.force_sunsubscribe(conn, &channel)
            }
            Message::Fence { scans, guard } => self.fences.hold(scans, guard),
            Message::InvalidationFence { posted, guard } => {
                self.add_invalidation_fence(posted, guard)
            }
            Message::FencePassed => self.resume_publishers(),
            Message::Demoted => self.unblock_after_demotion(),
            Message::DeliverChanges => self.tasks.push(crate::feed::delivery_task()),
            Message::Rebind => {
                if let Err(error) = self.listen() {
                    tracing::warn!("Failed to listen on the new addresses: {error}");
                }
            }
            Message::Stop => self.is_stopping = true,
        }
    }

    pub(super) fn find(&self, conn: ConnId) -> Option<usize> {
        self.conns.find(conn.client)
    }

    fn retry_all(&mut self) {
        self.scheduler.wake();
        self.retry_parked();
    }

    fn retry_parked(&mut self) {
        let mut parked = std::mem::take(&mut self.parked);
        // Otherwise one long pipeline could take all the room that the reply budget gets.
        parked.sort_by_key(|token| self.conns.get(*token).map_or(0, |conn| conn.output_turn.1));
        for token in parked {
            use WaitReason::{Backpressure, Completion, Latch, Output};
            for reason in [Latch, Completion, Backpressure, Output] {
                self.resume(token, reason);
            }
        }
        let server = &self.executor.server;
        if server.pause.until(self.executor.now_ms).is_none() || server.scripting.running.is_busy()
        {
            for token in std::mem::take(&mut self.paused) {
                self.resume(token, WaitReason::Pause);
            }
        }
    }

    /// Queues a connection if it is waiting for `reason`. Returns `false` if it is not.
    fn resume(&mut self, token: usize, reason: WaitReason) -> bool {
        let conn =
            self.conns.get_mut(token).filter(|conn| conn.state == ConnState::Waiting(reason));
        let Some(conn) = conn else { return false };
        conn.client.set_flag(ClientFlags::POSTPONED, false);
        self.enqueue(token);
        true
    }

    /// Runs the requests of the current round and applies the outcomes.
    fn run_round(&mut self) {
        while let Some(request) =
            self.round.run(&mut self.executor, &mut self.conns, &mut self.outcomes)
        {
            self.start_transaction(request);
        }
        self.executor.leave_batch();
        self.apply_outcomes();
        for token in std::mem::take(&mut self.to_close) {
            self.close(token);
        }
        self.evict_clients();
    }

    /// Applies the outcomes of the round to their connections.
    fn apply_outcomes(&mut self) {
        let mut outcomes = std::mem::take(&mut self.outcomes);
        for outcome in outcomes.drain(..) {
            self.apply_outcome(outcome);
        }
        self.outcomes = outcomes;
    }

    /// Moves a connection to its next state after a round, or closes it.
    fn apply_outcome(&mut self, outcome: ConnOutcome) {
        let token = outcome.token;
        let Some(conn) = self.conns.get_mut(token) else { return };
        let drained = conn.pending_bytes() == 0;
        if conn.client.flags.intersects(ClientFlags::REPLICA) {
            return self.hand_off_link(token);
        }
        let close = outcome.must_close
            || conn.client.info.killed.load(Ordering::Relaxed)
            || conn.is_ready_to_close();
        if close {
            return self.close(token);
        }
        conn.update_memory_usage(&self.executor.server.clients);
        if conn.exempt_input(0) {
            self.executor.publish_memory();
        }
        if !drained && conn.is_over_limits(&self.executor) {
            return self.close(token);
        }
        if conn.can_send_more {
            self.sending.push(token);
        }
        if conn.waits_for_log() {
            self.log_waiters.push(token);
        }
        let had_fiber_turn = std::mem::take(&mut conn.has_fiber_turn);
        if outcome.stopped.is_none_or(|it| matches!(it, WaitReason::Blocked | WaitReason::Pause)) {
            // Unused records would keep their blocks pinned.
            conn.client.cold_reads = None;
        } else if matches!(
            outcome.stopped,
            Some(
                WaitReason::Lock | WaitReason::Backpressure | WaitReason::Output | WaitReason::Rate
            )
        ) {
            self.executor.release_records(&mut conn.client);
        }
        let Some(reason) = outcome.stopped else {
            if std::mem::take(&mut conn.awaits_auth) && conn.state == ConnState::Idle {
                self.enqueue(token);
            }
            return;
        };
        conn.state = ConnState::Waiting(reason);
        conn.has_backpressure = matches!(
            reason,
            WaitReason::Backpressure | WaitReason::Output | WaitReason::Fence | WaitReason::Rate
        );
        if matches!(reason, WaitReason::Pause | WaitReason::Completion) {
            // Other clients see it as blocked.
            conn.client.set_flag(ClientFlags::POSTPONED, true);
        }
        if !matches!(
            reason,
            WaitReason::Pause | WaitReason::Blocked | WaitReason::Fence | WaitReason::Rate
        ) {
            self.executor.stats.parked.add(1);
        }
        match reason {
            WaitReason::Latch | WaitReason::Completion | WaitReason::Backpressure => {
                self.parked.push(token);
            }
            WaitReason::Output => {
                if conn.output_turn.0 != conn.client.commands {
                    conn.output_turn = (conn.client.commands, self.executor.ticks());
                }
                self.parked.push(token);
                self.waiting_with_input.push(token);
            }
            WaitReason::Lock | WaitReason::Durability => {}
            WaitReason::Rate => self.wait_for_turn(token),
            WaitReason::Fence => self.wait_for_fence(token),
            WaitReason::Read => self.queue_reads(token),
            WaitReason::Fiber => self.scheduler.add_waiter(token, had_fiber_turn),
            WaitReason::Pause => {
                self.paused.push(token);
                self.check_waiting_conn(token);
            }
            WaitReason::Blocked => {
                let at = conn.client.blocked.as_ref().and_then(|blocked| blocked.next_timer_ms());
                if let Some(at) = at {
                    self.timers.push(Reverse((at, token, conn.client.id)));
                }
                self.check_waiting_conn(token);
            }
        }
    }
}
