//! A multiplexed connection: the request queue that callers share.
//!
//! A caller appends the bytes of its request and an entry for the reply under one short lock.
//! Entries stay in wire order and outlive the futures that wait for them. If a future is dropped,
//! its reply is read and discarded, so it can never reach another caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use super::queue::{Gate, Load, Queue, State};
use super::{NodeInfo, NodeShared, failures, link};
use crate::addr::NodeAddr;
use crate::detector::PublishCheck;
use crate::net::ConnectOptions;
use crate::observe::{OperationHandle, log};
use crate::request::Body;
use crate::table::known;
use crate::value::Value;

/// The reply to one command, or the reason why there is none.
pub(crate) type Outcome = Result<Value, RequestFailure>;
/// The replies received for a group of commands, and the failure if some are missing.
pub(crate) type MultiOutcome = (Vec<Value>, Option<RequestFailure>);

/// Returns the outcome of the last command of a group.
pub(crate) fn last_reply((mut values, failure): MultiOutcome) -> Outcome {
    failure.map_or_else(|| Ok(values.pop().unwrap_or(Value::Null)), Err)
}

/// A request ended without a reply.
#[derive(Debug, Clone)]
pub(crate) struct RequestFailure {
    /// Whether any bytes of the request may have reached the server.
    pub(crate) sent: bool,
    pub(crate) reason: FailureReason,
}

#[derive(Debug, Clone)]
pub(crate) enum FailureReason {
    Timeout,
    Disconnected(Arc<str>),
    Unavailable(Arc<str>),
    Protocol(&'static str),
    /// There was no capacity in time, or too much is waiting for it.
    Overloaded,
    /// The topology changed, or the node was replaced. The caller should route the request again.
    Rerouted,
    /// The request publishes, but a heartbeat did not show that the node is still a primary.
    Unverified,
    Closed,
}

impl RequestFailure {
    pub(crate) fn unsent(reason: FailureReason) -> Self {
        Self { sent: false, reason }
    }
}

/// The pending replies to a group of commands, or the failure to queue the group.
#[must_use = "the replies are lost unless they are awaited"]
pub(crate) struct PendingReplies(Result<oneshot::Receiver<MultiOutcome>, RequestFailure>);

impl PendingReplies {
    /// Waits for the replies. If some are missing, also returns the failure.
    pub(crate) async fn replies(self) -> MultiOutcome {
        match self.0 {
            Ok(rx) => rx.await.unwrap_or_else(|_| {
                (Vec::new(), Some(RequestFailure { sent: true, reason: FailureReason::Closed }))
            }),
            Err(failure) => (Vec::new(), Some(failure)),
        }
    }
}

#[derive(Debug)]
enum Completion {
    One(Option<oneshot::Sender<Outcome>>),
    Many { tx: Option<oneshot::Sender<MultiOutcome>>, replies: Vec<Value>, expected: u32 },
}

/// A queued or in-flight request, which consists of one or more commands.
#[derive(Debug)]
pub(super) struct PendingRequest {
    completion: Completion,
    /// The number of replies still expected, including those that are discarded.
    pub(super) replies_left: u32,
    /// Whether each command is preceded by `ASKING`, whose reply is discarded.
    pub(super) asking: bool,
    /// Whether the next reply belongs to `CLIENT TRACE` and must be discarded.
    traced: bool,
    command_count: u32,
    pub(super) bytes: usize,
    /// The offset of the request's first byte in the output stream. Set when the connection task
    /// takes the request from the queue.
    pub(super) stream_offset: u64,
    pub(super) queued_at: Instant,
    pub(super) deadline: Instant,
}

/// Options for submitting a request to a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendOptions<'a> {
    /// Sends `ASKING` immediately before each command.
    pub(crate) asking: bool,
    /// The distributed trace of the commands. It is sent only to servers that support
    /// `CLIENT TRACE`.
    pub(crate) trace: Option<&'a str>,
    /// When the request started to wait for the node.
    pub(crate) queued_at: Instant,
    pub(crate) deadline: Instant,
}

impl<'a> SendOptions<'a> {
    pub(crate) fn new(deadline: Instant) -> Self {
        Self { asking: false, trace: None, queued_at: Instant::now(), deadline }
    }

    /// Attaches the trace of `operation`.
    pub(crate) fn with_operation(self, operation: &'a OperationHandle) -> Self {
        Self { trace: operation.trace(), ..self }
    }
}

impl PendingRequest {
    /// Handles the next reply. Returns `true` if it was the last one of this request.
    pub(super) fn on_reply(&mut self, value: Value, orphans: &mut u64) -> bool {
        self.replies_left -= 1;
        if std::mem::take(&mut self.traced) {
            return false;
        }
        let is_asking_reply = self.asking && self.replies_left % 2 == 1;
        if !is_asking_reply {
            match &mut self.completion {
                Completion::One(tx) => {
                    if tx.take().is_none_or(|tx| tx.send(Ok(value)).is_err()) {
                        *orphans += 1;
                    }
                }
                Completion::Many { tx, replies, expected } => {
                    replies.push(value);
                    if replies.len() == *expected as usize {
                        let replies = std::mem::take(replies);
                        if tx.take().is_none_or(|tx| tx.send((replies, None)).is_err()) {
                            *orphans += u64::from(*expected);
                        }
                    }
                }
            }
        }
        self.replies_left == 0
    }

    /// Reports a failure to the caller. If the request was sent, the entry must stay in the
    /// in-flight queue to consume its replies.
    pub(super) fn fail(&mut self, failure: RequestFailure) {
        match &mut self.completion {
            Completion::One(tx) => {
                tx.take().map(|tx| tx.send(Err(failure)));
            }
            Completion::Many { tx, replies, .. } => {
                tx.take().map(|tx| tx.send((std::mem::take(replies), Some(failure))));
            }
        }
    }

    /// Moves the request out, and leaves an orphan in its place.
    pub(super) fn take(&mut self) -> Self {
        Self { completion: std::mem::replace(&mut self.completion, Completion::One(None)), ..*self }
    }

    /// Returns `true` if the caller is no longer waiting for the reply.
    pub(super) fn is_orphan(&self) -> bool {
        match &self.completion {
            Completion::One(tx) => tx.as_ref().is_none_or(oneshot::Sender::is_closed),
            Completion::Many { tx, .. } => tx.as_ref().is_none_or(oneshot::Sender::is_closed),
        }
    }

    pub(super) fn command_count(&self) -> usize {
        self.command_count as usize
    }
}

/// A multiplexed connection to one node.
#[derive(Debug)]
pub(crate) struct Mux {
    id: u64,
    pub(super) addr: NodeAddr,
    pub(super) shared: Arc<NodeShared>,
    pub(super) connect_options: ConnectOptions,
    pub(super) node_info: Arc<NodeInfo>,
    pub(super) queue: Mutex<Queue>,
    /// The number of commands that completed or failed after they had left the queue.
    completed: AtomicUsize,
    completed_bytes: AtomicUsize,
    down: AtomicBool,
    /// Whether a reply is overdue. It stays set until data arrives, on this or a new connection.
    silent: AtomicBool,
    /// Held while a probe of the failure detector is outstanding.
    pub(crate) probe_permit: Arc<Semaphore>,
    /// Locked before `queue`.
    pub(crate) publish_check: Mutex<PublishCheck>,
    circuit: Mutex<Circuit>,
    pub(super) connected: AtomicBool,
    successes: AtomicU64,
}

/// The pause between the trial requests that an open circuit breaker lets through.
const TRIAL_PAUSE: Duration = Duration::from_millis(100);

/// Circuit breaker state: since when a node has been unreachable, and why.
#[derive(Debug, Default)]
struct Circuit {
    down_since: Option<Instant>,
    tried_at: Option<Instant>,
    cause: Option<Arc<str>>,
}

/// The state of a node's circuit breaker.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::CircuitState;
/// client.ping().await?;
/// assert_eq!(client.nodes()[0].circuit, CircuitState::Closed);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CircuitState {
    /// Commands are sent to the node normally.
    Closed,
    /// The node has been unreachable for longer than
    /// [`unavailable_wait`](crate::ClientBuilder::unavailable_wait), so commands fail immediately.
    /// One request at a time still waits, and the client keeps trying to connect.
    Open,
}

impl Mux {
    pub(super) fn new(
        addr: NodeAddr,
        shared: Arc<NodeShared>,
        connect_options: ConnectOptions,
        node_info: Arc<NodeInfo>,
    ) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            addr,
            shared,
            connect_options,
            node_info,
            publish_check: Mutex::default(),
            circuit: Mutex::default(),
            queue: Mutex::default(),
            completed: AtomicUsize::new(0),
            completed_bytes: AtomicUsize::new(0),
            down: AtomicBool::new(false),
            silent: AtomicBool::new(false),
            probe_permit: Arc::new(Semaphore::new(1)),
            connected: AtomicBool::new(false),
            successes: AtomicU64::new(0),
        }
    }

    /// Queues one command and returns the receiver of its outcome.
    pub(crate) fn submit(
        self: &Arc<Self>,
        body: &Body,
        options: SendOptions<'_>,
    ) -> Result<oneshot::Receiver<Outcome>, RequestFailure> {
        let (tx, rx) = oneshot::channel();
        self.enqueue(std::iter::once(body), 1, options, Completion::One(Some(tx)))?;
        Ok(rx)
    }

    /// Queues several commands contiguously, with no other request between them.
    pub(crate) fn submit_many<'a>(
        self: &Arc<Self>,
        bodies: impl ExactSizeIterator<Item = &'a Body>,
        options: SendOptions<'_>,
    ) -> PendingReplies {
        let (tx, rx) = oneshot::channel();
        let expected = bodies.len() as u32;
        let replies = Vec::with_capacity(bodies.len());
        let completion = Completion::Many { tx: Some(tx), replies, expected };
        PendingReplies(self.enqueue(bodies, expected, options, completion).map(|()| rx))
    }

    fn enqueue<'a>(
        self: &Arc<Self>,
        bodies: impl Iterator<Item = &'a Body>,
        count: u32,
        options: SendOptions<'_>,
        completion: Completion,
    ) -> Result<(), RequestFailure> {
        let SendOptions { asking, trace, queued_at, deadline } = options;
        let reply_count = if asking { 2 * count } else { count };
        let trace = trace.filter(|_| self.node_info.is_tsubame());
        let config = &self.shared.config;
        if self.is_down() {
            self.check_circuit()?;
        }
        let mut guard = self.queue.lock();
        let queue = &mut *guard;
        if queue.state == State::Closed {
            return Err(RequestFailure::unsent(self.closed_reason()));
        }
        let request = PendingRequest {
            completion,
            replies_left: reply_count + u32::from(trace.is_some()),
            asking,
            traced: trace.is_some(),
            command_count: count,
            bytes: 0,
            stream_offset: 0,
            queued_at,
            deadline,
        };
        if queue.gate == Gate::Open
            && !queue.has_waiting()
            && queue.has_room(count as usize, self.completed(), config)
        {
            queue.admit(request, trace, bodies);
        } else if queue.may_wait() {
            let bodies: Vec<_> = bodies.cloned().collect();
            match queue.gate {
                Gate::Closed(until) if until <= queued_at => queue.gate = Gate::Open,
                Gate::Closed(_) if bodies.iter().any(Body::publishes) => {
                    return Err(RequestFailure::unsent(FailureReason::Unverified));
                }
                _ => {}
            }
            queue.wait(request, trace, bodies);
        } else {
            self.shared.counters.overloaded.add(count.into());
            return Err(RequestFailure::unsent(FailureReason::Overloaded));
        }
        let waker = queue.waker.take();
        let needs_task = queue.state == State::Idle;
        if needs_task {
            queue.state = State::Running;
        }
        drop(guard);
        if let Some(waker) = waker {
            waker.wake();
        }
        if needs_task {
            self.shared.lifecycle.spawn_uncancelled(link::serve(self.clone()));
        }
        Ok(())
    }

    /// Makes new requests wait until [`release_held`](Self::release_held).
    pub(crate) fn hold(&self) {
        self.queue.lock().gate = Gate::Holding;
    }

    /// Lets requests continue. With `refuse_until`, those that publish fail until then.
    pub(crate) fn release_held(&self, refuse_until: Option<Instant>) {
        let failed = self.queue.lock().release_held(refuse_until.map_or(Gate::Open, Gate::Closed));
        failures::notify(failed, &self.shared.runtime);
        self.wake();
    }

    pub(crate) fn refuses_publish(&self) -> bool {
        matches!(self.queue.lock().gate, Gate::Closed(until) if Instant::now() < until)
    }

    /// Waits and fails like a request that publishes, on behalf of a dedicated connection.
    pub(crate) async fn pass_gate(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<(), RequestFailure> {
        while self.queue.lock().gate == Gate::Holding {
            let ping = [Body::new(&known::PING)];
            let pending = self.submit_many(ping.iter(), SendOptions::new(deadline));
            last_reply(pending.replies().await).map_err(|it| RequestFailure::unsent(it.reason))?;
        }
        match self.refuses_publish() {
            true => Err(RequestFailure::unsent(FailureReason::Unverified)),
            false => Ok(()),
        }
    }

    /// Queues `AUTH`, so that all later commands use the current credentials.
    pub(crate) fn reauthenticate(self: &Arc<Self>) {
        let config = &self.shared.config;
        // The borrow keeps newer credentials from being queued first.
        let credentials = config.current_credentials.borrow();
        let Some(credentials) = &*credentials else { return };
        let options = SendOptions::new(Instant::now() + config.timeout);
        let Ok(rx) = self.submit(&credentials.auth_command(), options) else { return };
        let mux = self.clone();
        self.shared.lifecycle.spawn(async move {
            match rx.await {
                Ok(Ok(Value::Error(error))) => {
                    log::authentication_refused(&mux.addr, &error.without_arguments());
                }
                Ok(Ok(_)) => mux.shared.counters.reauthentications.add(1),
                // The next connection uses the new credentials in its handshake.
                Ok(Err(_)) | Err(_) => {}
            }
        });
    }

    /// Releases the queue capacity of finished requests.
    pub(super) fn release(&self, requests: usize, bytes: usize) {
        self.completed.fetch_add(requests, Ordering::Relaxed);
        self.completed_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn completed(&self) -> Load {
        let commands = self.completed.load(Ordering::Relaxed);
        Load { commands, bytes: self.completed_bytes.load(Ordering::Relaxed) }
    }

    pub(super) fn record_successes(&self, count: u64) {
        self.successes.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the total number of commands that received a reply.
    pub(crate) fn successes(&self) -> u64 {
        self.successes.load(Ordering::Relaxed)
    }

    /// Fails the queued requests for which `reason` returns `Some`. Call it periodically.
    pub(super) fn sweep(&self, reason: impl Fn(&PendingRequest) -> Option<FailureReason>) {
        let failed = self.queue.lock().remove_where(true, reason);
        for (request, failure) in &failed {
            if matches!(failure.reason, FailureReason::Overloaded) {
                self.shared.counters.overloaded.add(request.command_count.into());
            }
        }
        failures::notify(failed, &self.shared.runtime);
    }

    /// Fails all requests that have not been sent.
    fn fail_queued(&self, reason: &FailureReason) {
        let failed = self.queue.lock().remove_where(false, |_| Some(reason.clone()));
        failures::notify(failed, &self.shared.runtime);
    }

    pub(super) fn reroute_waiting(&self) {
        if !self.is_connected() || self.is_silent() {
            self.fail_queued(&FailureReason::Rerouted);
        }
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.is_down() || self.is_silent()
    }

    pub(super) fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Acquire)
    }

    pub(super) fn set_silent(&self, is_silent: bool) {
        if !self.silent.swap(is_silent, Ordering::AcqRel) && is_silent {
            self.forget_cached();
            self.node_info.health.wake();
        }
    }

    /// Removes the values that were read on this connection, whose invalidations may not arrive.
    pub(super) fn forget_cached(&self) {
        if let Some(cache) = &self.shared.cache {
            cache.connection_lost(self.id);
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        self.down.load(Ordering::Acquire)
    }

    /// Marks the node as unreachable.
    pub(super) fn mark_down(&self, cause: &Arc<str>) {
        let mut circuit = self.circuit.lock();
        circuit.down_since.get_or_insert_with(Instant::now);
        circuit.cause = Some(cause.clone());
        self.down.store(true, Ordering::Release);
        self.node_info.report_reachability(&self.addr, Some(cause), &self.shared.events);
        self.node_info.health.wake();
    }

    /// Records a new connection and resets the circuit breaker.
    pub(super) fn mark_connected(&self) {
        *self.circuit.lock() = Circuit::default();
        self.down.store(false, Ordering::Release);
        self.set_silent(false);
        self.connected.store(true, Ordering::Release);
        self.node_info.report_reachability(&self.addr, None, &self.shared.events);
    }

    pub(super) fn mark_disconnected(&self) {
        self.connected.store(false, Ordering::Release);
    }

    /// Returns an ID that is unique within the process.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    fn is_circuit_open(&self, circuit: &Circuit, now: Instant) -> bool {
        let wait = self.shared.config.unavailable_wait;
        circuit.down_since.is_some_and(|down_since| now - down_since >= wait)
    }

    pub(crate) fn circuit(&self) -> CircuitState {
        let open = self.is_down() && self.is_circuit_open(&self.circuit.lock(), Instant::now());
        if open { CircuitState::Open } else { CircuitState::Closed }
    }

    /// Rejects a request while the circuit is open, except for one trial at a time.
    fn check_circuit(&self) -> Result<(), RequestFailure> {
        let mut circuit = self.circuit.lock();
        let now = Instant::now();
        if !self.is_circuit_open(&circuit, now) {
            return Ok(());
        }
        if circuit.tried_at.is_none_or(|tried_at| {
            now - tried_at >= self.shared.config.unavailable_wait + TRIAL_PAUSE
        }) {
            circuit.tried_at = Some(now);
            return Ok(());
        }
        self.shared.counters.circuit_rejected.add(1);
        let cause = circuit.cause.clone().unwrap_or_else(|| "the node is unreachable".into());
        Err(RequestFailure::unsent(FailureReason::Unavailable(cause)))
    }

    /// Returns the number of commands that are queued or in flight, and their size in bytes.
    pub(crate) fn outstanding(&self) -> (usize, usize) {
        let Load { commands, bytes } = self.queue.lock().outstanding(self.completed());
        (commands, bytes)
    }

    /// Makes the connection task look at its state again.
    pub(super) fn wake(&self) {
        let waker = self.queue.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(super) fn close(&self) {
        self.queue.lock().state = State::Closed;
        self.wake();
        self.fail_queued(&self.closed_reason());
    }

    /// Returns why a closed connection does not send a request.
    pub(super) fn closed_reason(&self) -> FailureReason {
        match self.node_info.is_retired() {
            true => FailureReason::Rerouted,
            false => FailureReason::Closed,
        }
    }
}
