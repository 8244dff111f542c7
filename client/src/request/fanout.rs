//! Commands that involve several nodes or slots, and the merging of their replies.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::{KeySlot, Request, Route, route_slot, run_to_completion, send_with_retries};
use crate::error::{Error, Result};
use crate::node::{FailureReason, NodeHandle, RequestFailure, SendOptions};
use crate::router::shared_connection_error;
use crate::slot::Slot;
use crate::table::{Flags, KeySpec, RequestPolicy, ResponsePolicy};
use crate::value::Value;
use crate::view::{Core, Endpoint, Routed};

/// Sends `request` to all primaries or all nodes, according to its request policy.
pub(super) async fn broadcast(core: &Core, request: Request, deadline: Instant) -> Result<Value> {
    let nodes = broadcast_nodes(core, &request);
    merge_replies(&request, send_to_nodes(core, &request, nodes, deadline).await)
}

fn broadcast_nodes(core: &Core, request: &Request) -> Vec<Arc<NodeHandle>> {
    let include_replicas = request.info.is_some_and(|info| info.request == RequestPolicy::AllNodes);
    core.view.load().fan_out_nodes(include_replicas)
}

/// Resolves the caller's `route`. Fails if the command cannot use a shared connection.
pub(super) fn explicit_route(core: &Core, request: &mut Request, route: &Route) -> Result<Routed> {
    let query = request.query();
    if let Some(reason) = shared_connection_error(&query) {
        return Err(Error::NoRoute(reason));
    }
    resolve_route(core, route)
}

/// Resolves `route` against the current topology.
pub(crate) fn resolve_route(core: &Core, route: &Route) -> Result<Routed> {
    match route {
        Route::AllPrimaries | Route::AllNodes => Ok(Routed::FanOut),
        Route::Slot(slot) => route_slot(core, KeySlot::One(*slot)).map(Routed::Node),
        Route::Node(addr) => core
            .node_at(addr)
            .map(|node| Routed::Node(Endpoint::new(node)))
            .ok_or(Error::NoRoute("too many nodes outside the topology")),
        Route::AnyPrimary => {
            core.view.load().any_primary(None).map(Endpoint::new).map(Routed::Node)
        }
    }
}

/// Sends `request` to the destination that the caller selected.
pub(super) async fn send_on_route(
    core: &Core,
    mut request: Request,
    route: &Route,
    deadline: Instant,
) -> Result<Value> {
    match explicit_route(core, &mut request, route)? {
        Routed::Node(endpoint) => send_with_retries(core, &request, endpoint, deadline).await,
        Routed::FanOut | Routed::Split => {
            let nodes = core.view.load().fan_out_nodes(*route == Route::AllNodes);
            merge_replies(&request, send_to_nodes(core, &request, nodes, deadline).await)
        }
    }
}

/// Sends `request` to all `nodes` concurrently and returns one result per node.
pub(crate) async fn send_to_nodes(
    core: &Core,
    request: &Request,
    nodes: Vec<Arc<NodeHandle>>,
    deadline: Instant,
) -> Vec<Result<Value>> {
    if nodes.len() > 1 {
        request.operation.record_multiple_nodes();
    }
    // Queue all requests before awaiting the first.
    let sent: Vec<_> = nodes
        .into_iter()
        .map(|node| {
            let options = SendOptions::new(deadline).with_operation(&request.operation);
            (node.mux(request.slot()).submit(&request.body, options), node)
        })
        .collect();
    let mut results = Vec::with_capacity(sent.len());
    for (sent, node) in sent {
        let outcome = match sent {
            Ok(rx) => rx
                .await
                .unwrap_or(Err(RequestFailure { sent: true, reason: FailureReason::Closed })),
            Err(failure) => Err(failure),
        };
        let mut pinned = request.clone();
        pinned.route = Some(Route::Node(node.addr().clone()));
        results
            .push(run_to_completion(core, &pinned, Endpoint::new(node), outcome, deadline).await);
    }
    results
}

/// A command of a batch that is executed as one part per slot or per node.
pub(super) struct Divided {
    request: Request,
    positions: Vec<Positions>,
}

/// The positions of the keys of a part among the keys of its command.
type Positions = smallvec::SmallVec<[usize; 2]>;

impl Divided {
    /// Appends the parts of `request` to `parts`. If it needs no division or allows none, appends
    /// the request itself and returns `None`.
    pub(super) fn new(core: &Core, mut request: Request, parts: &mut Vec<Request>) -> Option<Self> {
        let is_candidate = request.slot().is_none() && request.route.is_none();
        let positions = match is_candidate.then(|| core.route(&request.query())) {
            Some(Ok(Routed::Split)) => split_by_slot(&request, parts),
            Some(Ok(Routed::FanOut)) => copy_for_nodes(core, &request, parts),
            _ => None,
        };
        let Some(positions) = positions else {
            parts.push(request);
            return None;
        };
        Some(Self { request, positions })
    }

    /// Takes the results of the parts from `results` and merges them, in key order.
    pub(super) fn merge(self, results: impl Iterator<Item = Result<Value>>) -> Result<Value> {
        let results = results.take(self.positions.len()).collect();
        let keys = self.positions.iter().map(Positions::len).sum();
        if keys == 0 || self.request.info.is_some_and(|it| it.response != ResponsePolicy::Default) {
            return merge_replies(&self.request, results);
        }
        let mut merged = vec![Value::Null; keys];
        for (values, positions) in collect_values(results)?.into_iter().zip(self.positions) {
            let Value::Array(values) = values else {
                return Err(Error::Convert { expected: "an array", got: values.kind().to_owned() });
            };
            values.into_iter().zip(positions).for_each(|(value, index)| merged[index] = value);
        }
        Ok(Value::Array(merged))
    }
}

/// Appends a copy of `request` for each of its nodes. A command that reads or writes data has none,
/// because a redirection would reorder it with the other commands of its batch.
fn copy_for_nodes(
    core: &Core,
    request: &Request,
    parts: &mut Vec<Request>,
) -> Option<Vec<Positions>> {
    request.info.filter(|info| !info.flags.has(Flags::READONLY.or(Flags::WRITE)))?;
    let copy = |node: Arc<NodeHandle>| {
        parts.push(Request { route: Some(Route::Node(node.addr().clone())), ..request.clone() });
        Positions::new()
    };
    Some(broadcast_nodes(core, request).into_iter().map(copy).collect())
}

/// Appends one command per slot.
fn split_by_slot(request: &Request, parts: &mut Vec<Request>) -> Option<Vec<Positions>> {
    let info = request.info?;
    let KeySpec::Range { first, last: -1, step } = info.keys else { return None };
    if info.response == ResponsePolicy::AllSucceeded && !request.non_atomic {
        return None;
    }
    let args: Vec<&[u8]> = request.body.args().skip(usize::from(first)).collect();
    let (start, mut by_slot, mut positions) = (parts.len(), BTreeMap::new(), Vec::new());
    for (position, key_args) in args.chunks(usize::from(step.max(1))).enumerate() {
        let index = *by_slot.entry(Slot::of(key_args[0])).or_insert_with(|| {
            let mut part = Request::new(info);
            part.idempotent = request.idempotent;
            part.read_from = request.read_from.clone();
            part.no_retry = request.no_retry;
            part.operation = request.operation.clone();
            parts.push(part);
            positions.push(Positions::new());
            positions.len() - 1
        });
        let part = &mut parts[start + index];
        part.key(key_args[0]);
        key_args[1..].iter().for_each(|arg| part.arg(*arg));
        positions[index].push(position);
    }
    Some(positions)
}

/// Returns all values, or [`Error::Partial`] if any part failed. The error of a single-part command
/// is returned unchanged.
fn collect_values(results: Vec<Result<Value>>) -> Result<Vec<Value>> {
    let total = results.len();
    let (mut values, mut errors) = (Vec::with_capacity(total), Vec::new());
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(error) => errors.push(error),
        }
    }
    let failed = errors.len();
    match errors.into_iter().next() {
        None => Ok(values),
        Some(error) if total == 1 => Err(error),
        Some(first) => Err(Error::Partial { failed, total, first: Box::new(first) }),
    }
}

fn merge_replies(request: &Request, results: Vec<Result<Value>>) -> Result<Value> {
    let policy = request.info.map_or(ResponsePolicy::Default, |info| info.response);
    if policy == ResponsePolicy::OneSucceeded {
        let mut last = Error::NoRoute("no primary is known");
        for result in results {
            match result {
                Ok(value) => return Ok(value),
                Err(error) => last = error,
            }
        }
        return Err(last);
    }
    let values = collect_values(results)?;
    let integers = || values.iter().filter_map(Value::as_int);
    Ok(match policy {
        ResponsePolicy::Sum => Value::Int(integers().sum()),
        ResponsePolicy::Min => integers().min().map_or(Value::Null, Value::Int),
        ResponsePolicy::LogicalAnd => logical_and(&values),
        ResponsePolicy::Default
            if values.iter().all(|v| matches!(v, Value::Array(_) | Value::Set(_))) =>
        {
            let mut all = Vec::new();
            for value in values {
                if let Value::Array(items) | Value::Set(items) = value {
                    all.extend(items);
                }
            }
            Value::Array(all)
        }
        _ => values.into_iter().next().unwrap_or(Value::Null),
    })
}

fn logical_and(values: &[Value]) -> Value {
    let rows: Vec<&[Value]> = values.iter().filter_map(Value::as_slice).collect();
    let len = rows.first().map_or(0, |row| row.len());
    let all =
        |index: usize| rows.iter().all(|row| row.get(index).and_then(Value::as_int) == Some(1));
    Value::Array((0..len).map(|index| Value::Int(i64::from(all(index)))).collect())
}
