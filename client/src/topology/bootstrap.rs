//! Fetches the initial topology from the seeds or the sentinels.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::source::{FetchResult, TopologySource};
use super::{Snapshot, Verdict, validate};
use crate::addr::NodeAddr;
use crate::net::NodeError;
use crate::seeds::Seeds;
use crate::sentinel::Group;
use crate::stats::Counters;

/// Maximum number of seeds that are queried concurrently.
const CONCURRENCY_MAX: usize = 3;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// When the attempts to fetch the initial topology end.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// No request lasts beyond this time.
    pub(crate) deadline: Instant,
    /// No further round starts after this time.
    pub(crate) retry_until: Instant,
    /// Replaces `retry_until` if all seeds refuse the connection or the credentials.
    pub(crate) refused_until: Instant,
}

/// Queries the seeds until one returns a valid topology.
///
/// Each round queries every seed at most once, three at a time, and rounds are separated by a
/// backoff with jitter. The error lists the last failure of each seed. A request that `deadline`
/// cuts short does not replace an earlier failure, because it says nothing about the seed.
pub(crate) async fn bootstrap(
    seeds: &Seeds,
    source: &dyn TopologySource,
    counters: &Counters,
    request_timeout: Duration,
    Limits { deadline, retry_until, refused_until }: Limits,
) -> Result<Snapshot, NodeError> {
    let mut backoff = BACKOFF_MIN;
    let mut earlier_errors = HashMap::new();
    loop {
        let listing = timeout_at(deadline.min(Instant::now() + request_timeout), seeds.list());
        let (list, source_error) = listing
            .await
            .unwrap_or_else(|_| (seeds.fixed.clone(), Some("request timed out".to_owned())));
        let mut errors: Vec<(NodeAddr, Option<NodeError>)> =
            list.into_iter().map(|seed| (seed.clone(), earlier_errors.remove(&seed))).collect();
        errors.shuffle(&mut rand::rng());
        for group in errors.chunks_mut(CONCURRENCY_MAX) {
            let until = deadline.min(Instant::now() + request_timeout);
            counters.topology_requests.add(group.len() as u64);
            counters.topology_in_flight_max.update_max(group.len() as u64);
            let requests = group.iter().map(|(seed, _)| {
                let requests = source.fetch(seed.clone());
                tokio::spawn(async move { timeout_at(until, requests).await })
            });
            let requests: Vec<_> = requests.collect();
            let mut best_snapshot = None;
            for (task, (_, cause)) in requests.into_iter().zip(group.iter_mut()) {
                let result: FetchResult = match task.await {
                    Ok(Ok(result)) => result,
                    Ok(Err(_)) if until == deadline && cause.is_some() => continue,
                    Ok(Err(_)) => Err("request timed out".into()),
                    Err(_) => Err("the request was aborted".into()),
                };
                match result.map(|candidate| validate(&candidate, None, 1)) {
                    Ok(Verdict::Accept(snapshot, _)) => {
                        // Prefer the topology that covers the most slots. A node that was reset or
                        // has just joined knows only a few.
                        if best_snapshot.as_deref().is_none_or(|best: &Snapshot| {
                            snapshot.slots_covered() > best.slots_covered()
                        }) {
                            best_snapshot = Some(snapshot);
                        }
                    }
                    Ok(Verdict::Reject(reason)) => *cause = Some(reason.into()),
                    Err(reason) => *cause = Some(reason),
                }
            }
            if let Some(snapshot) = best_snapshot {
                counters.topology_published.add(1);
                return Ok(*snapshot);
            }
        }
        let errors: Vec<_> =
            errors.into_iter().filter_map(|(seed, error)| Some((seed, error?))).collect();
        let next = Instant::now() + backoff.mul_f64(rand::random());
        let all_refused = !errors.is_empty() && errors.iter().all(|(_, error)| error.is_refused);
        if next >= if all_refused { refused_until } else { retry_until } {
            let source_cause = source_error.map(|reason| format!("seed source: {reason}"));
            let causes = errors.iter().map(|(seed, error)| format!("{seed}: {}", error.cause));
            let causes: Vec<_> = causes.chain(source_cause).collect();
            return Err(NodeError { cause: causes.join("; ").into(), is_refused: all_refused });
        }
        earlier_errors = errors.into_iter().collect();
        sleep_until(next).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Queries the sentinels until they name a primary that confirms its role. The backoff and the
/// deadlines are those of [`bootstrap`].
pub(crate) async fn bootstrap_sentinel(
    group: &Arc<Group>,
    counters: &Counters,
    Limits { deadline, retry_until, refused_until }: Limits,
) -> Result<Snapshot, NodeError> {
    let mut backoff = BACKOFF_MIN;
    let mut earlier_error = None;
    loop {
        counters.topology_requests.add(1);
        counters.topology_in_flight_max.update_max(1);
        let error = match timeout_at(deadline, group.discover_verified()).await {
            Ok(Ok(candidate)) => {
                counters.topology_published.add(1);
                return Ok(Snapshot::new(1, &candidate));
            }
            Ok(Err(error)) => error,
            Err(_) => earlier_error.unwrap_or_else(|| "Sentinel discovery timed out".into()),
        };
        let next = Instant::now() + backoff.mul_f64(rand::random());
        if next >= if error.is_refused { refused_until } else { retry_until } {
            return Err(error);
        }
        earlier_error = Some(error);
        sleep_until(next).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}
