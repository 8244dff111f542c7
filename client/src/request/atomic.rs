//! Transactions: `MULTI`, the commands and `EXEC`, sent contiguously on a shared connection.
//!
//! No other request is written between them, so other callers never see the connection in the
//! `MULTI` state. A redirection or retry applies to the whole transaction. A transaction that ends
//! with `WAIT` uses a dedicated connection instead.

use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::batch::{Replies, Ticket};
use super::retry::{Action, RetryState, classify};
use super::wait::{Waits, split_outcome};
use super::{Body, Command, KeySlot, Request};
use crate::builder::FOREVER;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::node::{Purpose, SendOptions};
use crate::observe::{OperationHandle, batch_name};
use crate::router::RouteQuery;
use crate::table::{Flags, known};
use crate::topology::Kind;
use crate::value::Value;
use crate::view::{Core, Endpoint, Routed};

/// A `MULTI`/`EXEC` transaction, created by [`Client::atomic`]. No command of another client runs
/// between its commands.
///
/// In a cluster, all keys must be in the same slot. The client checks this before it sends
/// anything.
///
/// If a command fails during execution, its error is among the replies and the other commands still
/// run. If the server rejects a command while queueing it, the whole transaction fails and nothing
/// is executed.
///
/// A [`wait`](crate::commands::wait) at the end is sent after `EXEC`, and confirms the transaction.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::commands;
/// let mut transfer = client.atomic();
/// let left = transfer.push(commands::decrby("{acct}:a", 10));
/// transfer.push(commands::incrby("{acct}:b", 10));
/// let left = transfer.run().await?.take(left)?;
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a transaction does nothing until it is run"]
pub struct Atomic<'c> {
    client: &'c Client,
    requests: Vec<Request>,
    timeout: Option<Duration>,
}

impl<'c> Atomic<'c> {
    pub(crate) fn new(client: &'c Client) -> Self {
        Self { client, requests: Vec::new(), timeout: None }
    }

    /// Appends a command and returns the ticket for its reply.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut atomic = client.atomic();
    /// let n = atomic.push(commands::incr("n"));
    /// let mut replies = atomic.run().await?;
    /// assert_eq!(replies.take(n)?, 1);
    /// # Ok(()) });
    /// ```
    pub fn push<T, K, E>(&mut self, command: impl Into<Command<T, K, E>>) -> Ticket<T> {
        self.requests.push(command.into().detach());
        Ticket::new(self.requests.len() - 1)
    }

    /// Returns the number of commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut atomic = client.atomic();
    /// atomic.push(client.ping());
    /// assert_eq!(atomic.len(), 1);
    /// # Ok(()) });
    /// ```
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns `true` if the transaction has no commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.atomic().is_empty());
    /// # Ok(()) });
    /// ```
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Sets the timeout for the whole transaction, overriding the client's default.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use std::time::Duration;
    /// let mut atomic = client.atomic().timeout(Duration::from_secs(1));
    /// atomic.push(client.incr("n"));
    /// atomic.run().await?;
    /// # Ok(()) });
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout.min(FOREVER));
        self
    }

    /// Executes the transaction and returns one result per command.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut both = client.atomic();
    /// both.push(commands::incr("{x}a"));
    /// both.push(commands::incr("{x}b"));
    /// assert_eq!(both.run().await?.all::<i64>()?, [1, 1]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::CrossSlot`] if the keys are in different slots of a cluster, and
    /// [`Error::NoRoute`] if a command changes connection state or has an explicit route. If the
    /// server rejects a command while queueing it, returns that command's error. Timeouts and
    /// connection errors apply to the whole transaction.
    pub async fn run(self) -> Result<Replies> {
        execute_transaction(self.client.core(), self.requests, self.timeout).await.map(Replies::new)
    }
}

/// Executes `requests` as one transaction.
pub(crate) async fn execute_transaction(
    core: &Core,
    mut requests: Vec<Request>,
    timeout: Option<Duration>,
) -> Result<Vec<Result<Value>>> {
    let waits = Waits::split_off(&mut requests)?;
    let deadline = waits.deadline(core, timeout);
    let _admission = core.admit(deadline).await?;
    if requests.is_empty() {
        return Ok(Vec::new());
    }
    let size = requests.len();
    let operation = OperationHandle::start(core, || batch_name("MULTI", &mut requests), size);
    let result = match common_slot(core, &mut requests) {
        Ok(slot) => execute(core, &requests, waits, slot, deadline, &operation).await,
        Err(error) => Err(error),
    };
    operation.end(result.as_ref().err());
    result
}

/// Returns the slot that all keys share. Fails if a command is not allowed in a transaction, or if
/// the keys span several slots of a cluster.
pub(crate) fn common_slot(core: &Core, requests: &mut [Request]) -> Result<KeySlot> {
    let is_standalone = core.view.load().snapshot.kind() == Kind::Standalone;
    let mut slot = KeySlot::None;
    for request in requests {
        request.resolve();
        if request.info.is_some_and(|info| info.flags.has(Flags::CONNECTION)) {
            return Err(Error::NoRoute(
                "commands that change connection state are not allowed in a transaction",
            ));
        }
        if request.route.is_some() {
            return Err(Error::NoRoute("a transaction is routed by its keys: remove on()"));
        }
        match request.body.slot {
            KeySlot::None => {}
            KeySlot::One(one) => slot.add(one),
            KeySlot::Multiple => slot = KeySlot::Multiple,
        }
    }
    match slot {
        KeySlot::Multiple if !is_standalone => Err(Error::CrossSlot),
        slot => Ok(slot),
    }
}

/// Returns the primary for `slot`, or any primary if there are no keys.
pub(crate) fn route(core: &Core, slot: KeySlot) -> Result<Endpoint> {
    if slot == KeySlot::None {
        return core.view.load().any_primary(None).map(Endpoint::new);
    }
    match core.route(&RouteQuery {
        info: Some(&known::SET),
        slot,
        is_blocking: false,
        channel: None,
    })? {
        Routed::Node(endpoint) => Ok(endpoint),
        Routed::FanOut | Routed::Split => Err(Error::CrossSlot),
    }
}

/// The outcome of a transaction, derived from its replies.
pub(crate) enum ExecResult {
    /// The transaction was executed. Contains one result per command.
    Executed(Vec<Result<Value>>),
    /// The transaction was not executed. Contains the first error and the index of its command.
    Rejected(Value, usize),
    /// A watched key was modified.
    Aborted,
}

/// Interprets the replies to `MULTI`, `count` commands and `EXEC`.
pub(crate) fn read(mut values: Vec<Value>, count: usize) -> ExecResult {
    let exec = values.pop().unwrap_or(Value::Null);
    match exec {
        Value::Array(items) => {
            let result = |value| match value {
                Value::Error(error) => Err(Error::Server(error)),
                value => Ok(value),
            };
            ExecResult::Executed(items.into_iter().map(result).collect())
        }
        Value::Null => ExecResult::Aborted,
        exec => {
            // Report the first error. `EXECABORT` is only its consequence.
            let first = values.iter().position(|value| matches!(value, Value::Error(_)));
            let index = first.unwrap_or(0).saturating_sub(1).min(count.saturating_sub(1));
            ExecResult::Rejected(first.map_or(exec, |first| values.swap_remove(first)), index)
        }
    }
}

async fn execute(
    core: &Core,
    requests: &[Request],
    mut waits: Waits,
    slot: KeySlot,
    deadline: Instant,
    operation: &OperationHandle,
) -> Result<Vec<Result<Value>>> {
    let (multi, exec) = (Body::new(&known::MULTI), Body::new(&known::EXEC));
    let mut retry_state = RetryState::new(core, deadline);
    let channel = requests.iter().find_map(Request::channel);
    let route = || match slot {
        KeySlot::None => core.view.load().any_primary(channel).map(Endpoint::new),
        slot => route(core, slot),
    };
    let mut endpoint = route()?;
    let mut is_asking = false;
    let is_repeatable = requests.iter().all(Request::is_repeatable);
    let mux_slot = match slot {
        KeySlot::One(slot) => Some(slot),
        _ => None,
    };
    loop {
        // The server keeps the `ASKING` flag until `EXEC`.
        let asking = is_asking.then(|| Body::new(&known::ASKING));
        let mut bodies = SmallVec::<[&Body; 16]>::new();
        bodies.extend(&asking);
        bodies.push(&multi);
        bodies.extend(requests.iter().map(|request| &request.body));
        bodies.push(&exec);
        let count = bodies.len();
        operation.record_node(endpoint.node.addr());
        let outcome = if waits.is_empty() {
            if channel.is_some() {
                core.before_publish(&endpoint.node, slot);
            }
            let options = SendOptions::new(deadline).with_operation(operation);
            endpoint.mux(mux_slot).submit_many(bodies.iter().copied(), options).replies().await
        } else {
            let node = &endpoint.node;
            Box::pin(async {
                let mut connection = match node.pool.acquire(Purpose::Wait, &bodies, deadline).await
                {
                    Ok(connection) => connection,
                    Err(failure) => return (Vec::new(), Some(failure)),
                };
                let mut outcome = connection.call(&bodies, Some(deadline)).await;
                let replies = outcome.0.last().and_then(Value::as_slice).unwrap_or_default();
                let confirmation = waits.after(core, node, requests.iter(), replies, is_asking);
                confirmation.send(&mut connection, &mut outcome, deadline).await;
                outcome
            })
            .await
        };
        drop(bodies);
        requests.iter().for_each(|request| core.forget_written(request));
        let ((mut values, failure), wait_outcome) = split_outcome(outcome, count);
        let (outcome, failed_command) = match failure {
            // Ignore partial replies: only the reply to `EXEC` determines the outcome.
            Some(failure) => (Err(failure), 0),
            None => {
                if is_asking {
                    values.remove(0);
                }
                match read(values, requests.len()) {
                    ExecResult::Executed(mut results) => {
                        Request::mark_errors(requests, &mut results);
                        waits.record(&endpoint.node, wait_outcome);
                        waits.append_to(&mut results);
                        return Ok(results);
                    }
                    ExecResult::Aborted => return Err(Error::Aborted),
                    ExecResult::Rejected(error, failed_command) => (Ok(error), failed_command),
                }
            }
        };
        let mut failed_command = requests[failed_command].clone();
        failed_command.no_retry |= !is_repeatable;
        is_asking = false;
        match classify(core, &failed_command, &endpoint.node, outcome) {
            Action::Done(Ok(_)) => {
                return Err(Error::Protocol("the reply to EXEC is not an array"));
            }
            Action::Done(Err(error)) => return Err(error),
            Action::Moved(_, addr) => {
                retry_state.redirect(&addr).await?;
                endpoint = Endpoint::new(core.redirect_target(&addr)?);
            }
            Action::Ask(addr) => {
                retry_state.redirect(&addr).await?;
                endpoint = Endpoint::new(core.redirect_target(&addr)?);
                is_asking = true;
            }
            Action::Backoff(error) => {
                retry_state.backoff(error).await?;
                endpoint = route()?;
            }
            Action::Retry { error, uses_budget } => {
                if uses_budget {
                    retry_state.retry(&endpoint, &failed_command, error).await?;
                }
                endpoint = route()?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ServerError;

    fn error(text: &str) -> Value {
        Value::Error(ServerError::new(text.as_bytes()))
    }

    fn ok() -> Value {
        Value::Simple("OK".into())
    }

    #[test]
    fn first_error_is_reported_as_the_cause() {
        let values = vec![ok(), ok(), error("MOVED 1 h:1"), error("ERR x"), error("EXECABORT")];
        match read(values, 3) {
            ExecResult::Rejected(Value::Error(error), 1) => assert_eq!(error.code(), "MOVED"),
            _ => panic!("expected the second command to be rejected"),
        }
        match read(vec![ok(), ok(), error("MOVED 1 h:1")], 1) {
            ExecResult::Rejected(Value::Error(error), 0) => assert_eq!(error.code(), "MOVED"),
            _ => panic!("EXEC itself was redirected"),
        }
    }

    #[test]
    fn executed_and_aborted_transactions_are_distinguished() {
        let executed = Value::Array(vec![Value::Int(1), error("WRONGTYPE x")]);
        match read(vec![ok(), ok(), ok(), executed], 2) {
            ExecResult::Executed(results) => {
                assert!(results[0].is_ok());
                assert_eq!(results[1].as_ref().unwrap_err().code(), Some("WRONGTYPE"));
            }
            _ => panic!("expected the transaction to be executed"),
        }
        assert!(matches!(read(vec![ok(), ok(), Value::Null], 1), ExecResult::Aborted));
    }
}
