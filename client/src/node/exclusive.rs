//! A pool of dedicated connections for blocking commands, `WATCH` and writes with `WAIT`.
//!
//! The number of connections per node is limited. A connection returns to the pool only if no reply
//! is outstanding. Cancelling a call closes its connection, which also unblocks the command on the
//! server.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::queue::{STALLED_AFTER, admission_deadline, waiting_bytes_max};
use super::{FailureReason, Grant, MultiOutcome, NodeInfo, NodeShared, RequestFailure, Usage};
use crate::addr::NodeAddr;
use crate::credentials::Credentials;
use crate::net::{ConnectOptions, Connection};
use crate::protocol::{error_text, next_reply};
use crate::request::Body;
use crate::table::{Flags, lookup};
use crate::value::Value;

/// A connection that has been idle for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Commands are encoded and written in pieces of about this size.
const WRITE_BYTES: usize = 64 << 10;

/// The number of connections for each [`Purpose`]. An idle worker keeps its connection, so workers
/// cannot take turns.
const DEFAULT_LIMITS: [usize; 3] = [1024, 64, 64];

/// Why a connection is needed. Each purpose has its own limit, so that idle workers or a stopped
/// replica cannot starve the others.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Blocking,
    Watch,
    Wait,
}

/// The dedicated connections of one node.
#[derive(Debug)]
pub(crate) struct Pool {
    addr: NodeAddr,
    shared: Arc<NodeShared>,
    node_info: Arc<NodeInfo>,
    /// Each idle connection, with its last use.
    idle: Mutex<Vec<(Pooled, Instant)>>,
    permits: [Arc<Semaphore>; 3],
    backlogs: [Mutex<Backlog>; 3],
    rerouted: Notify,
}

/// The commands that wait for a connection.
#[derive(Debug)]
struct Backlog {
    bytes: usize,
    /// When a waiter last got a connection, or the first one began to wait.
    moved_at: Instant,
}

/// One caller's share of a [`Backlog`].
struct Waiter<'a> {
    backlog: &'a Mutex<Backlog>,
    bytes: usize,
}

impl<'a> Waiter<'a> {
    fn join(backlog: &'a Mutex<Backlog>, bodies: &[&Body]) -> Option<Self> {
        let bytes = bodies.iter().map(|body| size_of::<Body>() + body.bytes().len()).sum();
        let mut all = backlog.lock();
        if all.bytes == 0 {
            all.moved_at = Instant::now();
        }
        if all.bytes >= waiting_bytes_max(all.moved_at.elapsed() >= STALLED_AFTER) {
            return None;
        }
        all.bytes += bytes;
        Some(Self { backlog, bytes })
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.backlog.lock().bytes -= self.bytes;
    }
}

#[derive(Debug)]
struct Pooled {
    connection: Connection,
    grant: Arc<Grant>,
    /// The credentials that the connection authenticated with.
    credentials: Option<Credentials>,
}

/// A connection that is checked out of the pool.
#[derive(Debug)]
pub(crate) struct ExclusiveConnection {
    /// `None` during a call, and after a call has failed or has been cancelled.
    pooled: Option<Pooled>,
    pool: Arc<Pool>,
    /// Whether the connection has no state that the next user must not inherit, such as `WATCH`.
    pub(crate) is_reusable: bool,
    _permit: OwnedSemaphorePermit,
}

impl Pool {
    pub(super) fn new(addr: NodeAddr, shared: Arc<NodeShared>, node_info: Arc<NodeInfo>) -> Self {
        let permits = DEFAULT_LIMITS.map(|default| {
            let limit = shared.config.exclusive_connections_max.unwrap_or(default);
            Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS)))
        });
        let backlogs = [(); 3].map(|()| Mutex::new(Backlog { bytes: 0, moved_at: Instant::now() }));
        let (idle, rerouted) = Default::default();
        Self { addr, shared, node_info, idle, permits, backlogs, rerouted }
    }

    /// Returns an idle connection or opens a new one. At the limit, waits for a connection in FIFO
    /// order, and fails with `Overloaded` shortly before `deadline`. `bodies` count toward the
    /// limit on waiting bytes.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        purpose: Purpose,
        bodies: &[&Body],
        deadline: Instant,
    ) -> Result<ExclusiveConnection, RequestFailure> {
        // This also covers a caller that always gives up before the attempt to connect fails.
        self.node_info.health.request_heartbeat();
        let acquire = async {
            let Some(_permit) = self.permit(purpose, bodies, deadline).await else {
                self.shared.counters.overloaded.add(1);
                return Err(FailureReason::Overloaded);
            };
            let pooled = match self.take_idle() {
                Some(pooled) => pooled,
                None => self.connect(deadline).await?,
            };
            let (pooled, pool) = (Some(pooled), self.clone());
            Ok(ExclusiveConnection { pooled, pool, is_reusable: true, _permit })
        };
        tokio::select! {
            biased;
            () = self.rerouted.notified() => Err(RequestFailure::unsent(FailureReason::Rerouted)),
            result = acquire => result.map_err(RequestFailure::unsent),
        }
    }

    /// Waits for a permit, unless too many bytes are waiting already.
    async fn permit(
        &self,
        purpose: Purpose,
        bodies: &[&Body],
        deadline: Instant,
    ) -> Option<OwnedSemaphorePermit> {
        let permits = &self.permits[purpose as usize];
        if let Ok(permit) = permits.clone().try_acquire_owned() {
            return Some(permit);
        }
        let waiter = Waiter::join(&self.backlogs[purpose as usize], bodies)?;
        let deadline = admission_deadline(Instant::now(), deadline);
        let permit = timeout_at(deadline, permits.clone().acquire_owned()).await.ok()?.ok()?;
        waiter.backlog.lock().moved_at = Instant::now();
        Some(permit)
    }

    async fn connect(&self, deadline: Instant) -> Result<Pooled, FailureReason> {
        self.shared.counters.exclusive_dials.add(1);
        let config = &self.shared.config;
        // If the credentials change during the handshake, the connection is merely not reused.
        let credentials = config.current_credentials.borrow().clone();
        let options = ConnectOptions::default();
        let connect = self.node_info.connect(&self.addr, config, options, Usage::Dedicated);
        let result = timeout_at(deadline, connect).await;
        if !matches!(result, Ok(Ok(_))) {
            self.shared.connection_failed();
        }
        let result = result.map_err(|_| FailureReason::Timeout)?;
        let (connection, grant) = result.map_err(FailureReason::Unavailable)?;
        Ok(Pooled { connection, grant, credentials })
    }

    fn take_idle(&self) -> Option<Pooled> {
        let mut idle = self.idle.lock();
        while let Some((mut pooled, since)) = idle.pop() {
            if self.is_usable(&mut pooled, since) {
                return Some(pooled);
            }
        }
        None
    }

    fn is_usable(&self, pooled: &mut Pooled, idle_since: Instant) -> bool {
        pooled.credentials == *self.shared.config.current_credentials.borrow()
            && idle_since.elapsed() < IDLE_TIMEOUT
            && !pooled.grant.is_revoked()
            && is_open_and_idle(&mut pooled.connection)
    }

    /// Closes the idle connections that can no longer be used.
    pub(crate) fn close_expired(&self) {
        self.idle.lock().retain_mut(|(pooled, since)| self.is_usable(pooled, *since));
    }

    /// Closes the idle connections.
    pub(crate) fn close_idle(&self) {
        self.idle.lock().clear();
    }

    /// Fails the callers that wait for a connection, so that they route their requests again.
    pub(super) fn reroute_waiting(&self) {
        self.rerouted.notify_waiters();
    }
}

/// Returns `true` if the connection is still open and has no unread data.
fn is_open_and_idle(connection: &mut Connection) -> bool {
    let mut byte = [0; 1];
    let mut buffer = ReadBuf::new(&mut byte);
    let mut cx = Context::from_waker(Waker::noop());
    matches!(Pin::new(&mut connection.stream).poll_read(&mut cx, &mut buffer), Poll::Pending)
}

impl ExclusiveConnection {
    /// Sends `bodies` and returns their replies, and the failure if some are missing. The
    /// connection is closed after any failure, and is never replaced by another one.
    pub(crate) async fn call(
        &mut self,
        bodies: &[&Body],
        deadline: Option<Instant>,
    ) -> MultiOutcome {
        let mut replies = Vec::with_capacity(bodies.len());
        let unsent = |reason| (Vec::new(), Some(RequestFailure::unsent(reason)));
        let Some(mut pooled) = self.pooled.take() else {
            return unsent(FailureReason::Unavailable("the connection was lost".into()));
        };
        if pooled.grant.is_expired() {
            return unsent(FailureReason::Rerouted);
        }
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return unsent(FailureReason::Timeout);
        }
        let last = bodies.last().and_then(|body| lookup(body.args().next()?, None));
        pooled.grant.set_busy(!last.is_some_and(|info| info.flags.has(Flags::BLOCKING)));
        let reason = tokio::select! {
            biased;
            () = pooled.grant.expired() => Some(FailureReason::Rerouted),
            result = exchange(&mut pooled.connection, bodies, &mut replies) => {
                result.err().map(FailureReason::Disconnected)
            }
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                self.pool.shared.counters.timeouts.add(1);
                Some(FailureReason::Timeout)
            }
        };
        pooled.grant.set_busy(false);
        match reason {
            None => self.pooled = Some(pooled),
            Some(FailureReason::Disconnected(_)) => self.pool.shared.connection_failed(),
            Some(_) => {}
        }
        (replies, reason.map(|reason| RequestFailure { sent: true, reason }))
    }
}

/// Writes and reads concurrently, because a server may stop reading until its replies are read.
async fn exchange(
    connection: &mut Connection,
    bodies: &[&Body],
    replies: &mut Vec<Value>,
) -> Result<(), Arc<str>> {
    let (mut input, mut output) = tokio::io::split(&mut connection.stream);
    let write = async {
        let mut out = BytesMut::new();
        for (index, body) in bodies.iter().enumerate() {
            body.write_frame(&mut out);
            if out.len() >= WRITE_BYTES || index + 1 == bodies.len() {
                output.write_all(&out).await.map_err(error_text)?;
                out.clear();
            }
        }
        output.flush().await.map_err(error_text)
    };
    let read = async {
        for _ in bodies {
            replies.push(next_reply(&mut input, &mut connection.reader).await?);
        }
        Ok(())
    };
    tokio::try_join!(write, read).map(drop)
}

impl Drop for ExclusiveConnection {
    fn drop(&mut self) {
        if let Some(pooled) = self.pooled.take().filter(|_| self.is_reusable) {
            self.pool.idle.lock().push((pooled, Instant::now()));
        }
    }
}
