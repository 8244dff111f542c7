//! Executes a batch. The commands are grouped by connection, the groups are sent concurrently, and
//! the results are returned in command order.
//!
//! Commands for the same slot execute in order, even across redirections: when a slot moves, all
//! its unfinished commands are resent together. A command that succeeded is never sent again, and
//! neither is one that a later command for the same key has overtaken.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::fanout::{Divided, explicit_route};
use super::retry::{Action, RetryState, classify};
use super::wait::{Waits, split_outcome};
use super::{Body, KeySlot, Request, Route};
use crate::addr::NodeAddr;
use crate::error::{Error, Executed, Result};
use crate::node::{FailureReason, MultiOutcome, Mux, Purpose, RequestFailure, SendOptions};
use crate::observe::{OperationHandle, batch_name};
use crate::replicas::ReadFrom;
use crate::slot::Slot;
use crate::table::known;
use crate::topology::Kind;
use crate::value::Value;
use crate::view::{Core, Endpoint, Routed};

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

/// Executes `requests` as one operation, and returns their results in the same order. `timeout`
/// overrides the client's default.
pub(crate) async fn pipeline(
    core: &Core,
    mut requests: Vec<Request>,
    timeout: Option<Duration>,
) -> Vec<Result<Value>> {
    let size = requests.len();
    let operation = OperationHandle::start(core, || batch_name("PIPELINE", &mut requests), size);
    let execute = async {
        let mut waits = Waits::split_off(&mut requests)?;
        let deadline = waits.deadline(core, timeout);
        let _admission = core.admit(deadline).await?;
        requests.iter_mut().for_each(|request| request.operation = operation.clone());
        let mut results = divide_and_execute(core, requests, &mut waits, deadline).await;
        waits.append_to(&mut results);
        Ok(results)
    };
    let results = execute.await.unwrap_or_else(|error| vec![Err(error); size]);
    operation.end(results.iter().find_map(|result| result.as_ref().err()));
    results
}

/// Executes one command whose keys are in several slots.
pub(super) async fn execute_split(
    core: &Core,
    request: Request,
    deadline: Instant,
) -> Result<Value> {
    divide_and_execute(core, vec![request], &mut Waits::default(), deadline).await.remove(0)
}

async fn divide_and_execute(
    core: &Core,
    requests: Vec<Request>,
    waits: &mut Waits,
    deadline: Instant,
) -> Vec<Result<Value>> {
    if requests.iter().all(|request| request.slot().is_some()) {
        return execute(core, requests, waits, deadline).await;
    }
    let mut parts = Vec::with_capacity(requests.len());
    let commands: Vec<_> =
        requests.into_iter().map(|it| Divided::new(core, it, &mut parts)).collect();
    let mut results = execute(core, parts, waits, deadline).await.into_iter();
    let result = |command: Option<Divided>| match command {
        Some(divided) => Some(divided.merge(&mut results)),
        None => results.next(),
    };
    commands.into_iter().filter_map(result).collect()
}

/// Executes commands that each go to one node, in rounds until all have finished.
async fn execute(
    core: &Core,
    mut requests: Vec<Request>,
    waits: &mut Waits,
    deadline: Instant,
) -> Vec<Result<Value>> {
    keep_reads_with_writes(core, &mut requests);
    // A command without a single slot is ordered only with the commands of its own connection.
    let spreads = core.config.connections_per_node > 1
        && waits.is_empty()
        && requests.iter().all(|request| request.slot().is_some());
    let mut results: Vec<Option<Result<Value>>> = vec![None; requests.len()];
    let mut todo: Vec<(usize, Target)> =
        (0..requests.len()).map(|index| (index, Target::ByTopology)).collect();
    let mut retry_state = RetryState::new(core, deadline);
    while !todo.is_empty() {
        let groups = group_by_connection(core, &mut requests, &todo, spreads, &mut results);
        record_nodes(&requests, &groups);
        let outcomes =
            join_all(groups.iter().map(|it| it.send(core, &requests, waits, deadline))).await;
        let is_standalone = core.view.load().snapshot.kind() == Kind::Standalone;
        let mut round = Round { is_standalone, ..Round::default() };
        for (Group { endpoint, indexes, .. }, (outcome, submitted)) in groups.iter().zip(outcomes) {
            let ((values, failure), wait_outcome) = split_outcome(outcome, indexes.len());
            let is_lost_write = |index: &usize| requests[*index].may_write();
            let has_lost_write = failure.as_ref().is_some_and(|it| it.sent)
                && indexes.iter().take(submitted).skip(values.len()).any(is_lost_write);
            let mut values = values.into_iter();
            for (position, index) in indexes.iter().enumerate() {
                let request = &requests[*index];
                let outcome = match values.next() {
                    Some(value) if !matches!(value, Value::Error(_)) => {
                        core.forget_written(request);
                        results[*index] = Some(Ok(value));
                        continue;
                    }
                    error => error.ok_or_else(|| {
                        let failure = failure.clone().expect("a reply is missing");
                        RequestFailure { sent: failure.sent && position < submitted, ..failure }
                    }),
                };
                let action = match classify(core, request, &endpoint.node, outcome) {
                    // A later piece must not run without that write, or before it.
                    Action::Retry { error, .. } | Action::Backoff(error)
                        if has_lost_write && position >= submitted =>
                    {
                        Action::Done(Err(error))
                    }
                    action => action,
                };
                results[*index] = round.record(*index, request, endpoint, action);
            }
            let has_written = |at: &usize| results[*at].is_some() && requests[*at].may_write();
            if !waits.is_empty() && indexes.iter().any(has_written) {
                waits.record(&endpoint.node, wait_outcome);
            }
        }
        todo = round.into_next_round(&requests, &mut retry_state, &mut results).await;
    }
    results.into_iter().map(|result| result.unwrap_or(Err(Error::Closed))).collect()
}

/// Sends the reads of slots that the batch writes to the primary, which keeps their order.
fn keep_reads_with_writes(core: &Core, requests: &mut [Request]) {
    if core.config.read_from == ReadFrom::Primary
        && requests.iter().all(|it| it.read_from.is_none())
    {
        return;
    }
    // `None` stands for any slot. Outside a cluster, a script can write keys of any slot.
    let is_cluster = core.view.load().snapshot.kind() == Kind::Cluster;
    let scope = |request: &Request| request.slot().filter(|_| is_cluster);
    let written: HashSet<_> = requests.iter().filter(|it| it.may_write()).map(scope).collect();
    for request in requests {
        if written.contains(&None) || written.contains(&scope(request)) {
            request.read_from = Some(ReadFrom::Primary);
        }
    }
}

impl Group {
    /// Sends the commands and returns their replies, followed by those of `waits` if it writes.
    /// Also returns how many commands were submitted. The others have certainly not been sent.
    ///
    /// A large group goes out in pieces of half the connection's capacity, so that the requests of
    /// other tasks are served in between.
    async fn send(
        &self,
        core: &Core,
        requests: &[Request],
        waits: &Waits,
        deadline: Instant,
    ) -> (MultiOutcome, usize) {
        if !waits.is_empty() && self.indexes.iter().any(|index| requests[*index].may_write()) {
            let outcome = Box::pin(self.send_and_wait(core, requests, waits, deadline)).await;
            return (outcome.unwrap_or_else(|it| (Vec::new(), Some(it))), self.indexes.len());
        }
        let commands_max = core.config.requests_per_connection_max / 2;
        let bytes_max = core.config.bytes_per_connection_max / 2;
        let mut replies = Vec::new();
        loop {
            let rest = self.indexes[replies.len()..].iter().map(|index| &requests[*index].body);
            let mut bytes = 0;
            let fitting = rest.clone().take(commands_max).take_while(|body| {
                bytes += body.bytes().len();
                bytes <= bytes_max
            });
            let piece = rest.take(fitting.count().max(1));
            let (start, end) = (replies.len(), replies.len() + piece.len());
            let options = SendOptions { asking: self.asking, ..SendOptions::new(deadline) };
            if options.queued_at >= deadline {
                return ((replies, Some(RequestFailure::unsent(FailureReason::Timeout))), start);
            }
            let options = options.with_operation(&requests[self.indexes[0]].operation);
            let (values, failure) = self.mux.submit_many(piece, options).replies().await;
            match replies.is_empty() {
                true => replies = values,
                false => replies.extend(values),
            }
            if failure.is_some() || replies.len() == self.indexes.len() {
                return ((replies, failure), end);
            }
            // The next piece must not overtake a command that will be sent again.
            if replies[start..].iter().any(|it| matches!(it, Value::Error(it) if it.is_temporary()))
            {
                return ((replies, Some(RequestFailure::unsent(FailureReason::Rerouted))), end);
            }
        }
    }

    async fn send_and_wait(
        &self,
        core: &Core,
        requests: &[Request],
        waits: &Waits,
        deadline: Instant,
    ) -> Result<MultiOutcome, RequestFailure> {
        let node = &self.endpoint.node;
        let requests: Vec<_> = self.indexes.iter().map(|at| &requests[*at]).collect();
        if requests.iter().any(|request| request.channel().is_some()) {
            core.before_publish(node, KeySlot::None);
            node.mux(None).pass_gate(deadline).await?;
        }
        let asking = self.asking.then(|| Body::new(&known::ASKING));
        let bodies: Vec<_> =
            requests.iter().flat_map(|it| asking.iter().chain([&it.body])).collect();
        let mut connection = node.pool.acquire(Purpose::Wait, &bodies, deadline).await?;
        let mut outcome = connection.call(&bodies, Some(deadline)).await;
        if self.asking {
            outcome.0 = outcome.0.into_iter().skip(1).step_by(2).collect();
        }
        let confirmation = waits.after(core, node, requests.into_iter(), &outcome.0, self.asking);
        confirmation.send(&mut connection, &mut outcome, deadline).await;
        Ok(outcome)
    }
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
/// `results` immediately. Unless `spreads` is set, only one connection of each node is used.
fn group_by_connection(
    core: &Core,
    requests: &mut [Request],
    todo: &[(usize, Target)],
    spreads: bool,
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
        let mux = endpoint.mux(request.slot().filter(|_| spreads));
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
    /// The errors of the commands that were refused or lost, by index.
    errors: HashMap<usize, Error>,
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
        // A command for a specific node stays on its node, unless that node redirects it. A
        // standalone server sends no redirections, so its route is resolved again.
        let is_pinned = matches!(request.route, Some(Route::Node(_))) && !self.is_standalone;
        let retry_target = || match is_pinned {
            true => Target::Node { addr: endpoint.node.addr().clone(), asking: false },
            false => Target::ByTopology,
        };
        if let Action::Backoff(error) | Action::Retry { error, .. } = &action {
            self.errors.insert(index, error.clone());
        }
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
        };
        self.todo.push((index, target));
        None
    }

    /// Finishes a command with its error if a later one for the same key may have been executed,
    /// and either of them writes. A retry would reverse their order.
    fn fail_overtaken(&mut self, requests: &[Request], results: &mut [Option<Result<Value>>]) {
        let Some(first) = self.errors.keys().min().copied() else { return };
        // The keys of the later commands, each with whether it was written.
        let mut used = HashMap::new();
        for (index, request) in requests.iter().enumerate().skip(first).rev() {
            let (keys, writes) = (request.keys(), request.may_write());
            if keys.iter().any(|key| used.get(key).is_some_and(|written| *written || writes))
                && let Some(error) = self.errors.remove(&index)
            {
                results[index] = Some(Err(error));
            }
            let Some(result) = &results[index] else { continue };
            if result.as_ref().err().is_none_or(|error| error.executed() != Executed::No) {
                keys.into_iter().for_each(|key| *used.entry(key).or_insert(false) |= writes);
            }
        }
        self.todo.retain(|(index, _)| results[*index].is_none());
        self.retries.retain(|(index, ..)| results[*index].is_none());
    }

    /// Applies the backoff that this round requires and returns the commands for the next round.
    /// Commands that cannot be retried get their error in `results`.
    async fn into_next_round(
        mut self,
        requests: &[Request],
        retry_state: &mut RetryState<'_>,
        results: &mut [Option<Result<Value>>],
    ) -> Vec<(usize, Target)> {
        self.fail_overtaken(requests, results);
        let mut failed: HashMap<usize, Error> = HashMap::new();
        // A node's part of the batch is one write, so it costs one retry from the budget.
        let mut charged: Vec<(Endpoint, bool)> = Vec::new();
        for (index, endpoint, error) in self.retries.drain(..) {
            let granted = match charged.iter().find(|(other, _)| other.same_as(&endpoint)) {
                Some((_, granted)) => *granted,
                None => {
                    let is_unreachable =
                        endpoint.node.is_suspect() && matches!(error, Error::Unavailable { .. });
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
            let asks_another = |owner: &NodeAddr| {
                matches!(&*target, Target::Node { addr, asking: true } if addr != owner)
            };
            let moved = request.slot().and_then(|slot| self.moved.get(&slot));
            if let Some(addr) = moved.filter(|it| !asks_another(it) && request.route.is_none()) {
                *target = Target::Node { addr: addr.clone(), asking: false };
            }
            true
        });
        self.todo
    }
}
