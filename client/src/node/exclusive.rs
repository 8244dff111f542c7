//! A pool of dedicated connections for blocking commands and `WATCH` transactions.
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
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::{FailureReason, NodeInfo, NodeShared, RETIRED, RequestFailure};
use crate::addr::NodeAddr;
use crate::credentials::Credentials;
use crate::net::{ConnectOptions, Connection, dial};
use crate::protocol::next_reply;
use crate::request::Body;
use crate::value::Value;

/// Maximum number of idle connections per node.
const IDLE_MAX: usize = 8;
/// A connection that has been idle for this long is not reused.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The dedicated connections of one node.
#[derive(Debug)]
pub(crate) struct Pool {
    addr: NodeAddr,
    shared: Arc<NodeShared>,
    node_info: Arc<NodeInfo>,
    /// Each idle connection, with the credentials that it authenticated with and its last use.
    idle: Mutex<Vec<(Connection, Option<Credentials>, Instant)>>,
    permits: Arc<Semaphore>,
}

/// A connection that is checked out of the pool.
#[derive(Debug)]
pub(crate) struct ExclusiveConnection {
    connection: Option<Connection>,
    credentials: Option<Credentials>,
    pool: Arc<Pool>,
    /// Whether no reply is outstanding and the connection has no server-side state, such as
    /// `WATCH`.
    is_reusable: bool,
    _permit: OwnedSemaphorePermit,
}

impl Pool {
    pub(super) fn new(addr: NodeAddr, shared: Arc<NodeShared>, node_info: Arc<NodeInfo>) -> Self {
        let permits = Arc::new(Semaphore::new(shared.config.exclusive_connections_max));
        Self { addr, shared, node_info, idle: Mutex::default(), permits }
    }

    /// Returns an idle connection or opens a new one. Connecting is limited by `deadline` and by
    /// the connect timeout. Fails with `Overloaded` if the pool is at its limit.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        deadline: Option<Instant>,
    ) -> Result<ExclusiveConnection, RequestFailure> {
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            self.shared.counters.overloaded.add(1);
            return Err(RequestFailure::unsent(FailureReason::Overloaded));
        };
        // If the credentials change during the handshake, the connection is merely not reused.
        let credentials = self.shared.config.current_credentials.borrow().clone();
        let connection = match self.take_idle(&credentials) {
            Some(connection) => connection,
            None => {
                self.shared.counters.exclusive_dials.add(1);
                let config = &self.shared.config;
                let options = self.node_info.connect_options(ConnectOptions::default());
                let limit = Instant::now() + config.connect_timeout;
                let until = deadline.map_or(limit, |deadline| deadline.min(limit));
                let result = tokio::select! {
                    biased;
                    () = self.node_info.retired.wait() => {
                        return Err(RequestFailure::unsent(FailureReason::Rerouted));
                    }
                    result = timeout_at(until, dial(&self.addr, config, options)) => result,
                };
                if !matches!(result, Ok(Ok(_))) {
                    self.shared.connection_failed();
                }
                match result {
                    Ok(Ok(connection)) => connection,
                    Ok(Err(error)) => {
                        return Err(RequestFailure::unsent(FailureReason::Unavailable(
                            error.cause,
                        )));
                    }
                    Err(_) if until < limit => {
                        return Err(RequestFailure::unsent(FailureReason::Timeout));
                    }
                    Err(_) => {
                        let cause = "connection timed out".into();
                        return Err(RequestFailure::unsent(FailureReason::Unavailable(cause)));
                    }
                }
            }
        };
        let (connection, pool) = (Some(connection), self.clone());
        Ok(ExclusiveConnection {
            connection,
            credentials,
            pool,
            is_reusable: true,
            _permit: permit,
        })
    }

    fn take_idle(&self, current: &Option<Credentials>) -> Option<Connection> {
        let mut idle = self.idle.lock();
        while let Some((mut connection, credentials, since)) = idle.pop() {
            if credentials == *current
                && since.elapsed() < IDLE_TIMEOUT
                && is_open_and_idle(&mut connection)
            {
                return Some(connection);
            }
        }
        None
    }

    /// Closes the idle connections.
    pub(crate) fn close_idle(&self) {
        self.idle.lock().clear();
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
    /// Sends `bodies` in one write and returns one reply for each. If `deadline` passes, the
    /// connection is closed.
    pub(crate) async fn call(
        &mut self,
        bodies: &[&Body],
        deadline: Option<Instant>,
    ) -> Result<Vec<Value>, RequestFailure> {
        let Some(connection) = &mut self.connection else {
            return Err(RequestFailure::unsent(FailureReason::Closed));
        };
        self.is_reusable = false;
        let retired = &self.pool.node_info.retired;
        if retired.is_set() {
            return Err(RequestFailure::unsent(FailureReason::Rerouted));
        }
        let mut out = BytesMut::new();
        bodies.iter().for_each(|body| body.write_frame(&mut out));
        let exchange = async {
            connection.stream.write_all(&out).await.map_err(crate::protocol::error_text)?;
            connection.stream.flush().await.map_err(crate::protocol::error_text)?;
            let mut replies = Vec::with_capacity(bodies.len());
            for _ in bodies {
                replies.push(next_reply(&mut connection.stream, &mut connection.reader).await?);
            }
            Ok(replies)
        };
        let exchange = async {
            tokio::select! {
                biased;
                () = retired.wait() => Err(RETIRED.into()),
                result = exchange => result,
            }
        };
        let result = match deadline {
            None => exchange.await,
            Some(deadline) => match timeout_at(deadline, exchange).await {
                Ok(result) => result,
                Err(_) => {
                    self.connection = None;
                    self.pool.shared.counters.timeouts.add(1);
                    return Err(RequestFailure { sent: true, reason: FailureReason::Timeout });
                }
            },
        };
        match result {
            Ok(replies) => {
                self.is_reusable = true;
                Ok(replies)
            }
            Err(cause) => {
                self.connection = None;
                self.pool.shared.connection_failed();
                Err(RequestFailure { sent: true, reason: FailureReason::Disconnected(cause) })
            }
        }
    }

    /// Keeps the connection out of the pool, because it has state that the next user must not
    /// inherit.
    pub(crate) fn prevent_reuse(&mut self) {
        self.is_reusable = false;
    }

    /// Allows the connection to return to the pool after its state has been cleared.
    pub(crate) fn allow_reuse(&mut self) {
        self.is_reusable = self.connection.is_some();
    }
}

impl Drop for ExclusiveConnection {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take().filter(|_| self.is_reusable) else { return };
        let mut idle = self.pool.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push((connection, self.credentials.take(), Instant::now()));
        }
    }
}
