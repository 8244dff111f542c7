//! Optimistic transactions with `WATCH`, on a dedicated connection.

use tokio::time::Instant;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::node::{ExclusiveConnection, Purpose, last_reply};
use crate::observe::{OperationHandle, batch_name};
use crate::request::wait::{Waits, split_outcome};
use crate::request::{
    Action, Body, Command, Detached, ExecResult, KeySlot, Replies, Request, RetryState, Ticket,
    classify, common_slot, read_exec, route_slot,
};
use crate::router::MISPLACED_WAIT;
use crate::table::{CommandInfo, known};
use crate::topology::Kind;
use crate::value::{Args, FromReply, Value};
use crate::view::Endpoint;

/// An optimistic transaction, created by [`Client::watch`].
///
/// Read the watched keys with [`run`](Watch::run), queue commands with [`push`](Watch::push), and
/// call [`exec`](Watch::exec). The commands are executed only if no watched key was modified in the
/// meantime.
///
/// It holds a dedicated connection. Dropping it before `exec` closes that connection, which cancels
/// the watch.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{Error, commands};
/// loop {
///     let mut watch = client.watch(["stock"]).await?;
///     let left: u64 = watch.run(commands::get("stock").as_::<Option<u64>>()).await?.unwrap_or(0);
///     if left == 0 {
///         break;
///     }
///     watch.push(commands::decr("stock"));
///     match watch.exec().await {
///         Err(Error::Aborted) => continue, // the key was modified, so retry
///         result => break drop(result?),
///     }
/// }
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Watch<'c> {
    client: &'c Client,
    connection: ExclusiveConnection,
    endpoint: Endpoint,
    slot: KeySlot,
    requests: Vec<Request>,
    deadline: Instant,
}

impl Client {
    /// Watches one or more keys (`WATCH`) and starts an optimistic transaction. The whole
    /// transaction must finish within the client's [`timeout`](crate::ClientBuilder::timeout).
    ///
    /// Returns [`Error::Config`] if `keys` is empty, and [`Error::CrossSlot`] if the keys are in
    /// different slots of a cluster.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut watch = client.watch("stock").await?;
    /// watch.push(commands::incr("stock"));
    /// watch.exec().await?;
    /// # Ok(()) });
    /// ```
    pub async fn watch<M>(&self, keys: impl Args<M>) -> Result<Watch<'_>> {
        let core = self.core();
        let mut request = Request::new(&known::WATCH);
        keys.each().for_each(|key| request.key(key));
        let deadline = Instant::now() + core.config.timeout;
        let _admission = core.admit(deadline).await?;
        let slot = match request.body.slot {
            KeySlot::None => {
                return Err(Error::Config("WATCH requires at least one key".to_owned()));
            }
            slot => slot,
        };
        let operation = OperationHandle::start(core, || "WATCH".into(), 1);
        let result = self.start_watch(request, slot, deadline, &operation).await;
        operation.end(result.as_ref().err());
        result
    }

    async fn start_watch(
        &self,
        mut request: Request,
        slot: KeySlot,
        deadline: Instant,
        operation: &OperationHandle,
    ) -> Result<Watch<'_>> {
        let core = self.core();
        let mut retry_state = RetryState::new(core, deadline);
        let mut endpoint = route_slot(core, slot)?;
        loop {
            operation.record_node(endpoint.node.addr());
            let bodies = [&request.body];
            let outcome = match endpoint.node.pool.acquire(Purpose::Watch, &bodies, deadline).await
            {
                Ok(mut connection) => {
                    let outcome = last_reply(connection.call(&bodies, Some(deadline)).await);
                    if outcome.as_ref().is_ok_and(|reply| !matches!(reply, Value::Error(_))) {
                        connection.is_reusable = false;
                        let (client, requests) = (self, Vec::new());
                        return Ok(Watch {
                            client,
                            connection,
                            endpoint,
                            slot,
                            requests,
                            deadline,
                        });
                    }
                    outcome
                }
                Err(failure) => Err(failure),
            };
            // `WATCH` is safe to repeat.
            request.idempotent = true;
            match classify(core, &request, &endpoint.node, outcome) {
                Action::Done(result) => {
                    result?;
                    return Err(Error::Protocol("unexpected reply to WATCH"));
                }
                Action::Moved(_, addr) => {
                    retry_state.redirect(&addr).await?;
                    endpoint = Endpoint::new(core.redirect_target(&addr)?);
                }
                // The slot is migrating and its keys are on two nodes, so they cannot be watched.
                // Wait and retry.
                Action::Ask(_) => {
                    let error = Error::SlotNotCovered(request.slot().unwrap_or_default());
                    retry_state.backoff(error).await?;
                    endpoint = route_slot(core, slot)?;
                }
                Action::Backoff(error) | Action::Retry { error, .. } => {
                    retry_state.backoff(error).await?;
                    endpoint = route_slot(core, slot)?;
                }
            }
        }
    }
}

impl Watch<'_> {
    fn check_slot(&self, request: &mut Request) -> Result<()> {
        let slot = common_slot(self.client.core(), std::slice::from_mut(request))?;
        let is_cluster = || self.client.topology().kind() == Kind::Cluster;
        match (slot, self.slot) {
            (KeySlot::One(a), KeySlot::One(b)) if a != b && is_cluster() => Err(Error::CrossSlot),
            _ => Ok(()),
        }
    }

    /// Executes a command immediately on the watching connection. The command is never retried.
    ///
    /// In a cluster, returns [`Error::CrossSlot`] if its keys are not in the slot of the watched
    /// keys, and [`Error::Aborted`] if that slot has moved.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut watch = client.watch(["stock"]).await?;
    /// assert_eq!(watch.run(commands::get("stock")).await?, None);
    /// # Ok(()) });
    /// ```
    pub async fn run<T: FromReply, K>(&mut self, command: Command<T, K, Detached>) -> Result<T> {
        let mut request = command.detach();
        request.start_operation(self.client.core());
        let operation = request.operation.clone();
        operation.record_node(self.endpoint.node.addr());
        let result = self.call(request).await.and_then(T::from_reply);
        operation.end(result.as_ref().err());
        result
    }

    async fn call(&mut self, mut request: Request) -> Result<Value> {
        let _admission = self.client.core().lifecycle.admit(self.deadline)?;
        self.check_slot(&mut request)?;
        if request.info.is_some_and(CommandInfo::is_wait) {
            return Err(Error::NoRoute(MISPLACED_WAIT));
        }
        let outcome = last_reply(self.connection.call(&[&request.body], Some(self.deadline)).await);
        request.no_retry = true;
        match classify(self.client.core(), &request, &self.endpoint.node, outcome) {
            Action::Done(result) => result,
            Action::Backoff(error) | Action::Retry { error, .. } => Err(error),
            // The slot has moved, so the watch on this node no longer protects the keys.
            Action::Moved(..) | Action::Ask(_) => Err(Error::Aborted),
        }
    }

    /// Appends a command to the transaction and returns the ticket for its reply. A
    /// [`wait`](crate::commands::wait) at the end is sent after `EXEC`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut watch = client.watch(["stock"]).await?;
    /// let left = watch.push(commands::incrby("stock", 5));
    /// assert_eq!(watch.exec().await?.take(left)?, 5);
    /// # Ok(()) });
    /// ```
    pub fn push<T, K, E>(&mut self, command: impl Into<Command<T, K, E>>) -> Ticket<T> {
        self.requests.push(command.into().detach());
        Ticket::new(self.requests.len() - 1)
    }

    /// Executes the transaction. Returns [`Error::Aborted`], without executing anything, if a
    /// watched key was modified or its slot has moved.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::{Error, commands};
    /// let mut watch = client.watch(["stock"]).await?;
    /// client.incr("stock").await?; // a concurrent write
    /// watch.push(commands::decr("stock"));
    /// assert!(matches!(watch.exec().await, Err(Error::Aborted)));
    /// # Ok(()) });
    /// ```
    pub async fn exec(mut self) -> Result<Replies> {
        let mut requests = std::mem::take(&mut self.requests);
        let waits = Waits::split_off(&mut requests)?;
        self.deadline += waits.duration();
        let client = self.client;
        let _admission = client.core().lifecycle.admit(self.deadline)?;
        let size = requests.len();
        let name = || batch_name("MULTI", &mut requests);
        let operation = OperationHandle::start(self.client.core(), name, size);
        operation.record_node(self.endpoint.node.addr());
        let result = self.execute(requests, waits).await;
        operation.end(result.as_ref().err());
        result
    }

    async fn execute(mut self, mut requests: Vec<Request>, mut waits: Waits) -> Result<Replies> {
        for request in &mut requests {
            self.check_slot(request)?;
        }
        let (multi, exec) = (Body::new(&known::MULTI), Body::new(&known::EXEC));
        let bodies: Vec<&Body> = std::iter::once(&multi)
            .chain(requests.iter().map(|request| &request.body))
            .chain([&exec])
            .collect();
        let core = self.client.core();
        let mut outcome = self.connection.call(&bodies, Some(self.deadline)).await;
        let replies = outcome.0.last().and_then(Value::as_slice).unwrap_or_default();
        let confirmation = waits.after(core, &self.endpoint.node, requests.iter(), replies, false);
        confirmation.send(&mut self.connection, &mut outcome, self.deadline).await;
        requests.iter().for_each(|request| core.forget_written(request));
        let ((values, failure), wait_outcome) = split_outcome(outcome, requests.len() + 2);
        let outcome = match failure {
            Some(failure) => Err(failure),
            None => match read_exec(values, requests.len()) {
                ExecResult::Executed(mut results) => {
                    Request::mark_errors(&requests, &mut results);
                    // `EXEC` clears the watch, so the connection can be reused.
                    self.connection.is_reusable = true;
                    waits.record(&self.endpoint.node, wait_outcome);
                    waits.append_to(&mut results);
                    return Ok(Replies::new(results));
                }
                ExecResult::Aborted => {
                    self.connection.is_reusable = true;
                    return Err(Error::Aborted);
                }
                ExecResult::Rejected(error, _) => Ok(error),
            },
        };
        let mut exec_request = Request::new(&known::EXEC);
        exec_request.no_retry = true;
        match classify(core, &exec_request, &self.endpoint.node, outcome) {
            Action::Done(result) => match result {
                Ok(_) => Err(Error::Protocol("the reply to EXEC is not an array")),
                Err(error) => Err(error),
            },
            Action::Backoff(error) | Action::Retry { error, .. } => Err(error),
            Action::Moved(..) | Action::Ask(_) => Err(Error::Aborted),
        }
    }
}
