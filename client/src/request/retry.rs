//! Decides whether a request is finished, redirected, retried or delayed, and carries out that
//! decision.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Request, Route, fanout, pipeline};
use crate::addr::NodeAddr;
use crate::error::{Error, Result, ServerError};
use crate::node::{FailureReason, NodeHandle, Outcome, RequestFailure, SendOptions};
use crate::slot::Slot;
use crate::table::Flags;
use crate::topology::hints::Hint;
use crate::value::Value;
use crate::view::{Core, Endpoint, Routed};

/// What to do with a request after a reply or a failure.
pub(crate) enum Action {
    Done(Result<Value>),
    /// `MOVED`: the slot has a new owner.
    Moved(Slot, NodeAddr),
    /// `ASK`: send this request to another node, preceded by `ASKING`.
    Ask(NodeAddr),
    /// The server is temporarily unable to execute the request. Route it again after a backoff, or
    /// return this error if the deadline comes first.
    Backoff(Error),
    /// The request was not sent or is safe to repeat. Route it again. If `uses_budget` is set, the
    /// retry is charged to the node's retry budget.
    Retry {
        error: Error,
        uses_budget: bool,
    },
}

/// Returns the action for the `outcome` of `request` on `node`. Also updates the counters and the
/// cache, and raises topology hints.
pub(crate) fn classify(
    core: &Core,
    request: &Request,
    node: &NodeHandle,
    outcome: Outcome,
) -> Action {
    core.forget_written(request);
    match outcome {
        Ok(Value::Error(mut error)) => {
            request.mark_error(&mut error);
            classify_error(core, request, node, error)
        }
        Ok(value) => Action::Done(Ok(value)),
        Err(failure) => classify_failure(request, node, failure),
    }
}

fn classify_error(core: &Core, request: &Request, node: &NodeHandle, error: ServerError) -> Action {
    match error.code() {
        _ if error.may_follow_writes() => Action::Done(Err(Error::Server(error))),
        "MOVED" => match error.redirection(node.addr()) {
            Some((slot, addr)) => {
                core.counters.moved.add(1);
                core.hints.record_moved(slot, addr.clone());
                Action::Moved(slot, addr)
            }
            None => Action::Done(Err(Error::Server(error))),
        },
        // `ASK` does not change the owner of the slot, so it raises no hint.
        "ASK" => match error.redirection(node.addr()) {
            Some((_, addr)) => {
                core.counters.ask.add(1);
                Action::Ask(addr)
            }
            None => Action::Done(Err(Error::Server(error))),
        },
        // A node that has been removed from the cluster or is cut off from it cannot redirect.
        "CLUSTERDOWN" => {
            node.info.health.request_heartbeat();
            if error.is_slot_not_served() {
                core.hints.raise(Hint::Uncovered);
            }
            Action::Backoff(Error::Server(error))
        }
        "TRYAGAIN" | "LOADING" | "MASTERDOWN" => Action::Backoff(Error::Server(error)),
        // The node changed its role while the command was blocked. The command was not executed.
        "UNBLOCKED" if error.message().contains("instance state changed") => {
            Action::Backoff(Error::Server(error))
        }
        "READONLY" => {
            // A script has already started when its write is rejected, so it is not retried.
            let is_write = request.info.is_none_or(|info| info.flags.has(Flags::WRITE));
            if node.info.is_movable() {
                node.info.health.report_demotion();
            } else if is_write || core.config.uses_sentinel() {
                core.hints.raise(Hint::ReadOnly);
            }
            if is_write && core.config.uses_sentinel() {
                // A retry on this connection could be in flight at the switch, and would then fail
                // as possibly executed. A new connection verifies the role first.
                node.revoke(core.config.unresponsive_after, |it| !it.usage.is_exclusive());
            }
            let error = Error::Server(error);
            if is_write { Action::Backoff(error) } else { Action::Done(Err(error)) }
        }
        _ => Action::Done(Err(Error::Server(error))),
    }
}

fn classify_failure(request: &Request, node: &NodeHandle, failure: RequestFailure) -> Action {
    let addr = || node.addr().clone();
    // The retries of a replaced node go to its successor, so they add no load to a failing node.
    let uses_budget = !node.is_retired() && !matches!(failure.reason, FailureReason::Rerouted);
    let (cause, is_unsent) = match failure.reason {
        FailureReason::Timeout => return Action::Done(Err(Error::Timeout { sent: failure.sent })),
        FailureReason::Overloaded => return Action::Done(Err(Error::Overloaded { node: addr() })),
        FailureReason::Closed if failure.sent => {
            return Action::Done(Err(Error::Timeout { sent: true }));
        }
        FailureReason::Closed => return Action::Done(Err(Error::Closed)),
        FailureReason::Unverified => {
            let cause = "the node did not confirm that it is still a primary".into();
            return Action::Backoff(Error::Unavailable { node: addr(), cause });
        }
        FailureReason::Rerouted => ("the node was replaced".into(), !failure.sent),
        FailureReason::Unavailable(cause) => {
            let error = Error::Unavailable { node: addr(), cause };
            return Action::Retry { error, uses_budget };
        }
        FailureReason::Disconnected(cause) => (cause, !failure.sent),
        FailureReason::Protocol(message) => (message.into(), !failure.sent),
    };
    if is_unsent {
        return Action::Retry { error: Error::Unavailable { node: addr(), cause }, uses_budget };
    }
    let error = Error::MaybeExecuted { node: addr(), cause };
    if request.is_repeatable() {
        Action::Retry { error, uses_budget }
    } else {
        Action::Done(Err(error))
    }
}

/// The redirection count, backoff and deadline of one request or batch.
pub(crate) struct RetryState<'a> {
    core: &'a Core,
    pub(crate) deadline: Instant,
    redirects: u32,
    delay: Duration,
}

const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

impl<'a> RetryState<'a> {
    pub(crate) fn new(core: &'a Core, deadline: Instant) -> Self {
        Self { core, deadline, redirects: 0, delay: BACKOFF_MIN }
    }

    /// Replaces the deadline.
    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    /// Sleeps with exponential backoff and jitter. Returns `error` immediately if the sleep would
    /// reach the deadline.
    pub(crate) async fn backoff(&mut self, error: Error) -> Result<()> {
        let delay = self.delay.mul_f64(0.5 + rand::random::<f64>() / 2.0);
        self.delay = (self.delay * 2).min(BACKOFF_MAX);
        if Instant::now() + delay >= self.deadline {
            return Err(error);
        }
        self.core.counters.backoffs.add(1);
        sleep(delay).await;
        Ok(())
    }

    /// Counts a redirection to `target`, and fails if the limit is exceeded. The first redirection
    /// is followed immediately. Later ones back off, because nodes that disagree need time to
    /// converge.
    pub(crate) async fn redirect(&mut self, target: &NodeAddr) -> Result<()> {
        self.redirects += 1;
        let error = Error::TooManyRedirects { hops: self.redirects, target: target.clone() };
        if self.redirects > self.core.config.redirects_max {
            return Err(error);
        }
        if self.redirects > 1 { self.backoff(error).await } else { Ok(()) }
    }

    /// Charges a retry to the node's budget and backs off. Returns `error` if the budget or the
    /// time is exhausted.
    pub(crate) async fn retry(
        &mut self,
        endpoint: &Endpoint,
        request: &Request,
        error: Error,
    ) -> Result<()> {
        if !endpoint.node.retry_budget.try_acquire(endpoint.mux(request.slot()).successes()) {
            return Err(error);
        }
        self.core.counters.retries.add(1);
        self.backoff(error).await
    }
}

/// Sends `request` to `endpoint` once and waits for the outcome.
async fn send(endpoint: &Endpoint, request: &Request, options: SendOptions<'_>) -> Outcome {
    if options.deadline <= Instant::now() {
        return Err(RequestFailure::unsent(FailureReason::Timeout));
    }
    request.operation.record_node(endpoint.node.addr());
    match endpoint
        .mux(request.slot())
        .submit(&request.body, options.with_operation(&request.operation))
    {
        Ok(rx) => rx
            .await
            .unwrap_or_else(|_| Err(RequestFailure { sent: true, reason: FailureReason::Closed })),
        Err(failure) => Err(failure),
    }
}

/// Sends `request` to `endpoint`, and follows redirections and retries until it finishes.
pub(crate) async fn send_with_retries(
    core: &Core,
    request: &Request,
    endpoint: Endpoint,
    deadline: Instant,
) -> Result<Value> {
    let outcome = send(&endpoint, request, SendOptions::new(deadline)).await;
    run_to_completion(core, request, endpoint, outcome, deadline).await
}

/// Handles the first `outcome` of `request`, and follows redirections and retries until it
/// finishes.
pub(crate) async fn run_to_completion(
    core: &Core,
    request: &Request,
    mut endpoint: Endpoint,
    mut outcome: Outcome,
    deadline: Instant,
) -> Result<Value> {
    let mut retry_state = RetryState::new(core, deadline);
    loop {
        let mut asking = false;
        match classify(core, request, &endpoint.node, outcome) {
            Action::Done(result) => return result,
            Action::Moved(_, addr) => {
                retry_state.redirect(&addr).await?;
                endpoint = redirect_endpoint(core, &addr)?;
            }
            Action::Ask(addr) => {
                retry_state.redirect(&addr).await?;
                endpoint = redirect_endpoint(core, &addr)?;
                asking = true;
            }
            Action::Backoff(error) => {
                retry_state.backoff(error).await?;
                endpoint = reroute(core, request, &endpoint)?;
            }
            Action::Retry { error, uses_budget } => {
                let next = reroute(core, request, &endpoint)?;
                if next.node.is_retired() && next.same_as(&endpoint) {
                    return Err(error);
                }
                if uses_budget {
                    // The request has already waited long enough for an unreachable node. It fails,
                    // unless it now routes to another node.
                    let is_unreachable = endpoint.mux(request.slot()).is_down()
                        && matches!(error, Error::Unavailable { .. });
                    if is_unreachable && next.same_as(&endpoint) {
                        return Err(error);
                    }
                    if !is_unreachable {
                        retry_state.retry(&endpoint, request, error).await?;
                    }
                }
                endpoint = next;
            }
        }
        let options = SendOptions { asking, ..SendOptions::new(deadline) };
        outcome = send(&endpoint, request, options).await;
    }
}

fn redirect_endpoint(core: &Core, addr: &NodeAddr) -> Result<Endpoint> {
    core.redirect_target(addr).map(Endpoint::new)
}

/// Routes `request` again with the current topology. A request for a specific node stays on
/// `endpoint`.
fn reroute(core: &Core, request: &Request, endpoint: &Endpoint) -> Result<Endpoint> {
    let routed = match &request.route {
        None => core.route_request(&mut request.clone())?,
        Some(route @ (Route::Slot(_) | Route::AnyPrimary)) => fanout::resolve_route(core, route)?,
        _ => return Ok(endpoint.clone()),
    };
    match routed {
        Routed::Node(endpoint) => Ok(endpoint),
        Routed::FanOut | Routed::Split => Ok(endpoint.clone()),
    }
}

impl Core {
    /// Executes `request` as one operation for tracing and metrics.
    pub(crate) async fn run(&self, mut request: Request, deadline: Instant) -> Result<Value> {
        let _admission = self.admit(deadline).await?;
        request.start_operation(self);
        let operation = request.operation.clone();
        let result = self.execute(request, deadline).await;
        operation.end(result.as_ref().err());
        result
    }

    /// Routes and executes `request`.
    pub(crate) async fn execute(&self, mut request: Request, deadline: Instant) -> Result<Value> {
        if let Some(route) = request.route.clone() {
            return fanout::send_on_route(self, request, &route, deadline).await;
        }
        match self.route_request(&mut request)? {
            Routed::Node(endpoint) => send_with_retries(self, &request, endpoint, deadline).await,
            Routed::FanOut => fanout::broadcast(self, request, deadline).await,
            Routed::Split => pipeline::execute_split(self, request, deadline).await,
        }
    }
}
