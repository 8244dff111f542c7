//! Batches (pipelines). The commands are grouped by connection, each group is sent contiguously,
//! and the results are returned in command order.
//!
//! Commands for the same slot execute in order, even across redirections: when a slot moves, all
//! its unfinished commands are resent together. A command that succeeded is never sent again.

use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::fanout::explicit_route;
use super::retry::{Action, RetryState, classify};
use super::{Command, Request};
use crate::addr::NodeAddr;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::node::{FailureReason, Mux, Outcome, RequestFailure, SendOptions};
use crate::observe::{OperationHandle, batch_name};
use crate::slot::Slot;
use crate::topology::Kind;
use crate::value::{FromReply, Value};
use crate::view::{Core, Endpoint, Routed};

/// A pipeline of commands that are sent together, created by [`Client::batch`].
///
/// A batch is not a transaction. Commands of other clients may run between its commands, and each
/// command has its own result. Different commands may use different slots, and those for the same
/// slot execute in order.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::commands;
/// let mut batch = client.batch();
/// batch.push(commands::set("a", 1));
/// let b = batch.push(commands::incr("b"));
/// let mut replies = batch.run().await;
/// let b: i64 = replies.take(b)?;
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a batch does nothing until it is run"]
pub struct Batch<'c> {
    client: &'c Client,
    requests: Vec<Request>,
    timeout: Option<Duration>,
}

/// A typed handle for retrieving a command's result from [`Replies`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{Ticket, commands};
/// let mut batch = client.batch();
/// let n: Ticket<i64> = batch.push(commands::incr("n"));
/// assert_eq!(batch.run().await.take(n)?, 1);
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Ticket<T> {
    index: usize,
    reply: PhantomData<fn() -> T>,
}

/// The results of a batch or transaction, in command order.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let mut batch = client.batch();
/// let good = batch.push(client.incr("n"));
/// let bad = batch.push(client.lpush("n", ["x"]));
/// let mut replies = batch.run().await;
/// assert_eq!(replies.take(good)?, 1);
/// assert_eq!(replies.take(bad).unwrap_err().code(), Some("WRONGTYPE"));
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Replies {
    results: Vec<Result<Value>>,
}

impl<'c> Batch<'c> {
    pub(crate) fn new(client: &'c Client) -> Self {
        Self { client, requests: Vec::new(), timeout: None }
    }

    /// Appends a command and returns the ticket for its reply.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut batch = client.batch();
    /// let n = batch.push(commands::incr("n"));
    /// let mut replies = batch.run().await;
    /// assert_eq!(replies.take(n)?, 1);
    /// # Ok(()) });
    /// ```
    pub fn push<T, K, E>(&mut self, command: Command<T, K, E>) -> Ticket<T> {
        self.requests.push(command.detach());
        Ticket::new(self.requests.len() - 1)
    }

    /// Returns the number of commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// batch.push(client.ping());
    /// assert_eq!(batch.len(), 1);
    /// # Ok(()) });
    /// ```
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns `true` if the batch has no commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.batch().is_empty());
    /// # Ok(()) });
    /// ```
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Sets the timeout for the whole batch, overriding the client's default.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use std::time::Duration;
    /// let mut batch = client.batch().timeout(Duration::from_secs(1));
    /// batch.push(client.incr("n"));
    /// batch.run().await;
    /// # Ok(()) });
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sends all commands and waits for all replies. Errors are reported per command.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// (0..3).for_each(|_| drop(batch.push(client.incr("n"))));
    /// assert_eq!(batch.run().await.all::<i64>()?, [1, 2, 3]);
    /// # Ok(()) });
    /// ```
    pub async fn run(self) -> Replies {
        let core = self.client.core();
        let deadline = Instant::now() + self.timeout.unwrap_or(core.config.timeout);
        Replies { results: pipeline(core, self.requests, deadline).await }
    }
}

impl<T> Ticket<T> {
    pub(crate) fn new(index: usize) -> Self {
        Self { index, reply: PhantomData }
    }
}

impl Replies {
    pub(crate) fn new(results: Vec<Result<Value>>) -> Self {
        Self { results }
    }

    /// Removes the result of one command and converts it to `T`. Returns [`Error::Closed`] if that
    /// result was already taken or does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// let n = batch.push(client.incr("n"));
    /// assert_eq!(batch.run().await.take(n)?, 1);
    /// # Ok(()) });
    /// ```
    pub fn take<T: FromReply>(&mut self, ticket: Ticket<T>) -> Result<T> {
        let result = self.results.get_mut(ticket.index);
        let result = result.map(|result| std::mem::replace(result, Err(Error::Closed)));
        result.unwrap_or(Err(Error::Closed)).and_then(T::from_reply)
    }

    /// Returns all results without converting them.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// batch.push(client.incr("n"));
    /// for result in batch.run().await.into_results() {
    ///     println!("{:?}", result?);
    /// }
    /// # Ok(()) });
    /// ```
    pub fn into_results(self) -> Vec<Result<Value>> {
        self.results
    }

    /// Converts all replies to `T`, or returns the first error.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// (0..2).for_each(|_| drop(batch.push(client.incr("n"))));
    /// assert_eq!(batch.run().await.all::<u8>()?, [1, 2]);
    /// # Ok(()) });
    /// ```
    pub fn all<T: FromReply>(self) -> Result<Vec<T>> {
        self.results.into_iter().map(|result| result.and_then(T::from_reply)).collect()
    }
}

/// The destination of a command in the next round.
#[derive(Clone)]
enum Target {
    /// Route by the current topology.
    ByTopology,
    /// Send to this node, preceded by `ASKING` if `asking` is set.
    Node { addr: NodeAddr, asking: bool },
}

/// The commands of a round that are sent together on one connection.
struct Group {
    endpoint: Endpoint,
    mux: Arc<Mux>,
    asking: bool,
    indexes: Vec<usize>,
}

/// Executes `requests` and returns their results in the same order.
pub(crate) async fn execute_all(
    core: &Core,
    mut requests: Vec<Request>,
    deadline: Instant,
) -> Vec<Result<Value>> {
    let mut results: Vec<Option<Result<Value>>> = vec![None; requests.len()];
    let mut todo: Vec<(usize, Target)> =
        (0..requests.len()).map(|index| (index, Target::ByTopology)).collect();
    let mut retry_state = RetryState::new(core, deadline);
    while !todo.is_empty() {
        let groups = group_by_connection(core, &mut requests, &todo, &mut results);
        record_nodes(&requests, &groups);
        let mut sent = Vec::with_capacity(groups.len());
        for group in groups {
            let bodies = group.indexes.iter().map(|index| &requests[*index].body);
            // Only single requests are used to probe for a promoted replica.
            let options =
                SendOptions::new(deadline).with_operation(&requests[group.indexes[0]].operation);
            let options = SendOptions { asking: group.asking, may_probe: false, ..options };
            let pending = group.mux.submit_many(bodies, options);
            sent.push((group, pending));
        }
        let is_standalone = core.view.load().snapshot.kind() == Kind::Standalone;
        let mut round = Round { is_standalone, ..Round::default() };
        for (group, pending) in sent {
            let (values, failure) = pending.replies().await;
            let failure =
                failure.unwrap_or(RequestFailure { sent: true, reason: FailureReason::Closed });
            let rest = std::iter::repeat_with(|| Outcome::Err(failure.clone()));
            for (index, outcome) in group.indexes.iter().zip(values.into_iter().map(Ok).chain(rest))
            {
                let action = classify(core, &requests[*index], &group.endpoint.node, outcome);
                if let Some(result) =
                    round.record(*index, &requests[*index], &group.endpoint, action)
                {
                    results[*index] = Some(result);
                }
            }
        }
        todo = round.into_next_round(&requests, &mut retry_state, &mut results).await;
    }
    results.into_iter().map(|result| result.unwrap_or(Err(Error::Closed))).collect()
}

/// Executes `requests` as one operation for tracing and metrics.
pub(crate) async fn pipeline(
    core: &Core,
    mut requests: Vec<Request>,
    deadline: Instant,
) -> Vec<Result<Value>> {
    let size = requests.len();
    let Ok(_admission) = core.lifecycle.admit(deadline) else {
        return vec![Err(Error::Closed); size];
    };
    let operation = OperationHandle::start(core, || batch_name("PIPELINE", &mut requests), size);
    requests.iter_mut().for_each(|request| request.operation = operation.clone());
    let results = execute_all(core, requests, deadline).await;
    operation.end(results.iter().find_map(|result| result.as_ref().err()));
    results
}

/// Records the destination nodes of a round in the operation.
fn record_nodes(requests: &[Request], groups: &[Group]) {
    let first = |group: &Group| group.indexes.first().map(|index| &requests[*index].operation);
    match groups {
        [] => {}
        [one] => {
            first(one).inspect(|operation| operation.record_node(one.endpoint.node.addr()));
        }
        [one, ..] => {
            first(one).inspect(|operation| operation.record_multiple_nodes());
        }
    }
}

/// Routes the commands of a round and groups them by connection. A routing error is stored in
/// `results` immediately.
fn group_by_connection(
    core: &Core,
    requests: &mut [Request],
    todo: &[(usize, Target)],
    results: &mut [Option<Result<Value>>],
) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (index, target) in todo {
        let request = &mut requests[*index];
        let (endpoint, asking) = match target {
            Target::ByTopology => match route_request(core, request) {
                Ok(Routed::Node(endpoint)) => (Ok(endpoint), false),
                Ok(Routed::Split) => (Err(Error::CrossSlot), false),
                Ok(Routed::FanOut) => (
                    Err(Error::NoRoute(
                        "a multi-node command is not allowed in a batch: send it separately",
                    )),
                    false,
                ),
                Err(error) => (Err(error), false),
            },
            Target::Node { addr, asking } => {
                let unknown = Error::NoRoute("redirected to too many unknown nodes");
                (core.node_at(addr).map(Endpoint::new).ok_or(unknown), *asking)
            }
        };
        let endpoint = match endpoint {
            Ok(endpoint) => endpoint,
            Err(error) => {
                results[*index] = Some(Err(error));
                continue;
            }
        };
        let mux = endpoint.mux(request.slot());
        match groups.iter_mut().find(|g| Arc::ptr_eq(&g.mux, mux) && g.asking == asking) {
            Some(group) => group.indexes.push(*index),
            None => {
                let mux = mux.clone();
                groups.push(Group { endpoint, mux, asking, indexes: vec![*index] });
            }
        }
    }
    groups
}

/// Routes a command by its explicit route if it has one, and otherwise by its keys.
fn route_request(core: &Core, request: &mut Request) -> Result<Routed> {
    match request.route.clone() {
        Some(route) => explicit_route(core, request, &route),
        None => core.route_request(request),
    }
}

/// The unfinished commands of a round.
#[derive(Default)]
struct Round {
    is_standalone: bool,
    todo: Vec<(usize, Target)>,
    moved: HashMap<Slot, NodeAddr>,
    redirected: Option<NodeAddr>,
    backoff_error: Option<Error>,
    retries: Vec<(usize, Endpoint, Error)>,
}

impl Round {
    /// Records the next action for one command. Returns its result if it has finished.
    fn record(
        &mut self,
        index: usize,
        request: &Request,
        endpoint: &Endpoint,
        action: Action,
    ) -> Option<Result<Value>> {
        // A command with an explicit route stays on its node, unless that node redirects it. A
        // standalone server sends no redirections, so its route is resolved again.
        let is_pinned = request.route.is_some() && !self.is_standalone;
        let retry_target = || match is_pinned {
            true => Target::Node { addr: endpoint.node.addr().clone(), asking: false },
            false => Target::ByTopology,
        };
        let target = match action {
            Action::Done(result) => return Some(result),
            Action::Moved(slot, addr) => {
                self.redirected = Some(addr.clone());
                if !is_pinned {
                    self.moved.entry(request.slot().unwrap_or(slot)).or_insert(addr.clone());
                }
                Target::Node { addr, asking: false }
            }
            Action::Ask(addr) => {
                self.redirected = Some(addr.clone());
                Target::Node { addr, asking: true }
            }
            Action::Backoff(error) => {
                self.backoff_error = Some(error);
                retry_target()
            }
            Action::Retry { error, uses_budget } => {
                if uses_budget {
                    self.retries.push((index, endpoint.clone(), error));
                }
                retry_target()
            }
            Action::Probe => retry_target(),
        };
        self.todo.push((index, target));
        None
    }

    /// Applies the backoff that this round requires and returns the commands for the next round.
    /// Commands that cannot be retried get their error in `results`.
    async fn into_next_round(
        mut self,
        requests: &[Request],
        retry_state: &mut RetryState<'_>,
        results: &mut [Option<Result<Value>>],
    ) -> Vec<(usize, Target)> {
        let mut failed: HashMap<usize, Error> = HashMap::new();
        // A node's part of the batch is one write, so it costs one retry from the budget.
        let mut charged: Vec<(Endpoint, bool)> = Vec::new();
        for (index, endpoint, error) in self.retries.drain(..) {
            let granted = match charged.iter().find(|(other, _)| other.same_as(&endpoint)) {
                Some((_, granted)) => *granted,
                None => {
                    let is_unreachable =
                        endpoint.node.is_down() && matches!(error, Error::Unavailable { .. });
                    let granted = !is_unreachable
                        && retry_state
                            .retry(&endpoint, &requests[index], error.clone())
                            .await
                            .is_ok();
                    charged.push((endpoint, granted));
                    granted
                }
            };
            if !granted {
                failed.insert(index, error);
            }
        }
        let mut round_error = None;
        if let Some(addr) = &self.redirected {
            round_error = retry_state.redirect(addr).await.err();
        } else if let Some(error) = self.backoff_error.take() {
            round_error = retry_state.backoff(error).await.err();
        }
        self.todo.sort_unstable_by_key(|(index, _)| *index);
        self.todo.retain_mut(|(index, target)| {
            if let Some(error) = failed.remove(index).or_else(|| round_error.clone()) {
                results[*index] = Some(Err(error));
                return false;
            }
            // Keep the commands of a moved slot together, even if they received different errors.
            let request = &requests[*index];
            let is_asking = matches!(target, Target::Node { asking: true, .. });
            let moved = request.slot().and_then(|slot| self.moved.get(&slot));
            if let Some(addr) = moved.filter(|_| !is_asking && request.route.is_none()) {
                *target = Target::Node { addr: addr.clone(), asking: false };
            }
            true
        });
        self.todo
    }
}
