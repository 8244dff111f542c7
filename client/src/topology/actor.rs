//! The background task that sends all topology requests after startup.
//!
//! At most one request is in flight, and all hints that arrive in the meantime are merged into one
//! pending refresh. Application requests never wait for this task.

use std::collections::{HashMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep_until, timeout};

use super::hints::Hints;
use super::rate_limiter::{REFILL_INTERVAL, RateLimiter, Readiness};
use super::source::{FetchFuture, FetchResult, TopologySource};
use super::{Change, Kind, Node, Snapshot, Verdict, validate};
use crate::addr::NodeAddr;
use crate::observe::log;
use crate::seeds::Seeds;
use crate::slot::Slot;
use crate::stats::Counters;

/// The routing state that the actor reads and updates. Tests provide their own implementation.
pub(crate) trait TopologySink: Send + Sync + 'static {
    /// Returns the current snapshot.
    fn current(&self) -> Arc<Snapshot>;
    /// Installs a snapshot from a request that started at `requested_at`.
    fn publish(&self, snapshot: Snapshot, requested_at: Instant);
    /// Applies the slot owners learned from `MOVED` redirections.
    fn apply_moved(&self, moved: HashMap<Slot, NodeAddr>);
    /// Returns `true` if a redirection received before `requested_at` contradicts the current
    /// snapshot.
    fn is_contradicted(&self, requested_at: Instant) -> bool;
    /// Returns `true` if `addr` is known to be unreachable.
    fn is_down(&self, addr: &NodeAddr) -> bool;
    /// Requests the replication lag from the next primary in round-robin order. Returns `None` if
    /// no request could be sent.
    fn start_lag_check(&self) -> Option<LagCheck>;
}

/// A future that completes a lag request for one shard and records the result.
pub(crate) type LagCheck = Pin<Box<dyn Future<Output = ()> + Send>>;

pub(crate) struct TopologyActor {
    pub(crate) hints: Arc<Hints>,
    pub(crate) source: Arc<dyn TopologySource>,
    pub(crate) sink: Arc<dyn TopologySink>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) seeds: Seeds,
    pub(crate) request_timeout: Duration,
    /// The interval between periodic refreshes, with ±25% jitter. `None` disables them.
    pub(crate) refresh_interval: Option<Duration>,
    /// Whether the replication lag must be monitored.
    pub(crate) monitors_lag: bool,
}

/// A topology change that one node reported and another must confirm.
struct Confirmation {
    reports: Vec<(Snapshot, Instant)>,
    queried: HashSet<NodeAddr>,
}

/// Maximum number of nodes to query before a destructive change is adopted or discarded.
const CONFIRMATION_NODES_MAX: usize = 3;

/// The initial and the maximum delay before a failed request is retried, if no hint arrives
/// earlier.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// For this long after a failed request, a node is queried only if all other nodes have failed too.
const FAILURE_TTL: Duration = Duration::from_secs(60);

struct InFlightRequest {
    future: FetchFuture,
    addr: NodeAddr,
    started_at: Instant,
}

impl TopologyActor {
    /// Runs until the hints are closed.
    pub(crate) async fn run(self) {
        let origin = Instant::now();
        let mut limiter = RateLimiter::new(Duration::ZERO);
        let mut request: Option<InFlightRequest> = None;
        let mut lag_check: Option<LagCheck> = None;
        let mut next_lag_check = Instant::now();
        let mut confirmation: Option<Confirmation> = None;
        let mut next_check = self.next_check();
        let mut seeds = self.seeds.fixed.clone();
        let mut failed: HashMap<NodeAddr, Instant> = HashMap::new();
        // Failed requests are retried with exponential backoff.
        let (mut failures, mut retry_at) = (0u32, None::<Instant>);
        while !self.hints.is_closed() {
            let now = Instant::now();
            let clock = now - origin;
            let (bits, moved) = self.hints.take();
            if !moved.is_empty() {
                self.sink.apply_moved(moved);
            }
            let check = next_check.is_some_and(|at| at <= now);
            if check {
                next_check = self.next_check();
            }
            let retry = retry_at.is_some_and(|at| at <= now);
            if retry {
                retry_at = None;
            }
            if bits != 0 || check || retry {
                let nodes = self.sink.current().nodes().len();
                limiter.schedule(clock, nodes, rand::rng().random());
            }
            let mut wake_at = [next_check, retry_at].into_iter().flatten().min();
            if request.is_none() {
                let readiness = match &confirmation {
                    Some(_) => match limiter.next_token_at(clock) {
                        at if at <= clock => Readiness::Now,
                        at => Readiness::At(at),
                    },
                    None => limiter.readiness(clock),
                };
                match readiness {
                    Readiness::Now => {
                        if self.needs_seeds(&failed) {
                            // The rate limiter allows a request, so it also limits queries to the
                            // seed source.
                            match timeout(self.request_timeout, self.seeds.list()).await {
                                Ok((found, _)) if !found.is_empty() => seeds = found,
                                _ => {}
                            }
                        }
                        match self.pick_node(confirmation.as_ref(), &seeds, &failed) {
                            Some(addr) if limiter.try_acquire(clock) => {
                                request = Some(self.start_request(addr, now))
                            }
                            _ => {
                                if let Some(confirmation) = confirmation.take() {
                                    self.finish_confirmation(confirmation);
                                    self.mark_settled();
                                }
                            }
                        }
                    }
                    Readiness::At(at) => {
                        let at = origin + at;
                        wake_at = Some(wake_at.map_or(at, |other| other.min(at)));
                    }
                    Readiness::Idle => {}
                }
            }
            if self.monitors_lag && lag_check.is_none() {
                // Lag checks use only spare tokens, so both kinds of request share one limit.
                let at = next_lag_check.max(origin + limiter.next_spare_at(clock));
                if at <= now {
                    lag_check = self.sink.start_lag_check();
                    match lag_check {
                        Some(_) if limiter.try_acquire_spare(clock) => {
                            self.counters.lag_requests.add(1)
                        }
                        _ => next_lag_check = now + REFILL_INTERVAL,
                    }
                }
                let at = at.max(next_lag_check);
                wake_at = Some(wake_at.map_or(at, |other| other.min(at)));
            }
            let result = tokio::select! {
                () = self.hints.wait() => continue,
                result = wait_for_request(&mut request) => result,
                () = wait_for_lag_check(&mut lag_check) => {
                    lag_check = None;
                    continue;
                }
                () = sleep_until_some(wake_at) => continue,
            };
            let Some(done) = request.take() else { continue };
            // A node that has left the cluster reports no slots, so another one must be asked.
            let succeeded = result.as_ref().is_ok_and(|reported| !reported.ranges.is_empty());
            failed.retain(|_, at| at.elapsed() < FAILURE_TTL);
            if succeeded {
                (failures, retry_at) = (0, None);
            } else {
                failed.insert(done.addr.clone(), Instant::now());
                let delay = RETRY_MAX.min(RETRY_MIN * 2u32.pow(failures.min(6)));
                failures += 1;
                let jitter = rand::rng().random_range(0.75..=1.25);
                retry_at = Some(Instant::now() + delay.mul_f64(jitter));
            }
            confirmation = self.handle_result(done, result, confirmation);
            if succeeded && confirmation.is_none() {
                self.mark_settled();
            }
        }
    }

    /// Marks all topology requests so far as processed. This holds because they run one at a time.
    fn mark_settled(&self) {
        let requests = self.counters.topology_requests.get();
        self.counters.topology_settled.update_max(requests);
    }

    fn start_request(&self, addr: NodeAddr, now: Instant) -> InFlightRequest {
        self.counters.topology_requests.add(1);
        self.counters.topology_in_flight_max.update_max(1);
        let future = self.source.fetch(addr.clone());
        let limit = self.request_timeout;
        let future: FetchFuture = Box::pin(async move {
            match timeout(limit, future).await {
                Ok(result) => result,
                Err(_) => Err("request timed out".into()),
            }
        });
        InFlightRequest { future, addr, started_at: now }
    }

    /// Selects the node to query: a random node that is not known to be down and was not yet
    /// queried for this confirmation. Falls back to the seeds.
    fn pick_node(
        &self,
        confirmation: Option<&Confirmation>,
        seeds: &[NodeAddr],
        failed: &HashMap<NodeAddr, Instant>,
    ) -> Option<NodeAddr> {
        let snapshot = self.sink.current();
        let is_unqueried =
            |addr: &&NodeAddr| confirmation.is_none_or(|c| !c.queried.contains(addr));
        let known: Vec<&NodeAddr> =
            snapshot.nodes().iter().map(|node| &node.addr).filter(is_unqueried).collect();
        let up: Vec<&NodeAddr> =
            known.iter().copied().filter(|addr| !self.is_unreachable(addr, failed)).collect();
        let seeds: Vec<&NodeAddr> = seeds.iter().filter(is_unqueried).collect();
        let untried: Vec<&NodeAddr> =
            seeds.iter().copied().filter(|addr| !failed.contains_key(*addr)).collect();
        let pick = |from: &[&NodeAddr]| from.choose(&mut rand::rng()).map(|addr| (*addr).clone());
        // If all nodes are down, the host names of the seeds may resolve to new addresses.
        if self.follows_source() {
            return pick(&seeds).or_else(|| pick(&known));
        }
        pick(&up).or_else(|| pick(&untried)).or_else(|| pick(&seeds)).or_else(|| pick(&known))
    }

    /// Returns `true` if a recent topology request or connection attempt to `addr` failed.
    fn is_unreachable(&self, addr: &NodeAddr, failed: &HashMap<NodeAddr, Instant>) -> bool {
        failed.contains_key(addr) || self.sink.is_down(addr)
    }

    /// Returns `true` for a standalone server with a seed source. In that case only the source
    /// knows which server is current.
    fn follows_source(&self) -> bool {
        self.seeds.source.is_some() && self.sink.current().kind() == Kind::Standalone
    }

    fn needs_seeds(&self, failed: &HashMap<NodeAddr, Instant>) -> bool {
        let is_unreachable = |node: &Node| self.is_unreachable(&node.addr, failed);
        self.follows_source() || self.sink.current().nodes().iter().all(is_unreachable)
    }

    /// Validates and applies the result of a request. Returns the confirmation that is still in
    /// progress, if any.
    fn handle_result(
        &self,
        request: InFlightRequest,
        result: FetchResult,
        confirmation: Option<Confirmation>,
    ) -> Option<Confirmation> {
        let current = self.sink.current();
        if result.is_ok() {
            self.counters.topology_answers.add(1);
        }
        let verdict =
            result.map(|reported| validate(&reported, Some(&current), current.version() + 1));
        let mut confirmation = match (confirmation, verdict) {
            // An unchanged topology needs confirmation if it contradicts a redirection. Either the
            // slot has moved back, or this node has not yet learned that it moved.
            (None, Ok(Verdict::Accept(_, Change::Same)))
                if !self.sink.is_contradicted(request.started_at) =>
            {
                return None;
            }
            (None, Ok(Verdict::Accept(snapshot, change)))
                if change == Change::Benign || self.source.is_authoritative() =>
            {
                self.publish(*snapshot, request.started_at);
                return None;
            }
            (pending, Ok(Verdict::Accept(snapshot, _))) => {
                let mut confirmation = pending.unwrap_or_else(|| Confirmation {
                    reports: Vec::new(),
                    queried: HashSet::new(),
                });
                confirmation.reports.push((*snapshot, request.started_at));
                confirmation
            }
            (pending, Ok(Verdict::Reject(reason))) => {
                log::topology_refused(&request.addr, reason);
                self.counters.topology_rejected.add(1);
                pending?
            }
            (pending, Err(reason)) => {
                log::topology_failed(&request.addr, &reason.cause);
                pending?
            }
        };
        confirmation.queried.insert(request.addr);
        if self.find_agreement(&confirmation).is_some()
            || confirmation.queried.len() >= CONFIRMATION_NODES_MAX
        {
            self.finish_confirmation(confirmation);
            return None;
        }
        Some(confirmation)
    }

    /// Returns the index of a snapshot that two nodes reported.
    fn find_agreement(&self, confirmation: &Confirmation) -> Option<usize> {
        let reported = &confirmation.reports;
        (0..reported.len())
            .find(|a| reported[..*a].iter().any(|(other, _)| other.same_as(&reported[*a].0)))
    }

    /// Adopts the snapshot that two nodes agree on, or that the only node reported. Otherwise the
    /// current topology stays in place until the next refresh.
    fn finish_confirmation(&self, mut confirmation: Confirmation) {
        let is_single_node =
            self.sink.current().nodes().len() == 1 && confirmation.reports.len() == 1;
        match self.find_agreement(&confirmation).or(is_single_node.then_some(0)) {
            Some(index) => {
                let (snapshot, started_at) = confirmation.reports.swap_remove(index);
                if !snapshot.same_as(&self.sink.current()) || self.sink.is_contradicted(started_at)
                {
                    self.publish(snapshot, started_at);
                }
            }
            None => {
                log::topology_unconfirmed();
                self.counters.topology_rejected.add(1);
            }
        }
    }

    fn publish(&self, snapshot: Snapshot, requested_at: Instant) {
        log::topology_adopted(snapshot.version());
        self.counters.topology_published.add(1);
        self.sink.publish(snapshot, requested_at);
    }

    fn next_check(&self) -> Option<Instant> {
        let interval = self.refresh_interval?;
        Some(Instant::now() + interval.mul_f64(rand::rng().random_range(0.75..=1.25)))
    }
}

async fn wait_for_request(request: &mut Option<InFlightRequest>) -> FetchResult {
    match request {
        Some(request) => request.future.as_mut().await,
        None => std::future::pending().await,
    }
}

async fn wait_for_lag_check(lag_check: &mut Option<LagCheck>) {
    match lag_check {
        Some(lag_check) => lag_check.as_mut().await,
        None => std::future::pending().await,
    }
}

async fn sleep_until_some(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::super::hints::Hint;
    use super::super::{Candidate, CandidateNode, SlotRange};
    use super::*;

    const THIRDS: &[(u16, u16, &str)] = &[(0, 5460, "a"), (5461, 10922, "b"), (10923, 16383, "c")];

    fn candidate(ranges: &[(u16, u16, &str)]) -> Candidate {
        let node = |id: &str| CandidateNode { id: id.into(), addr: NodeAddr::new(id, 1) };
        let ranges = ranges
            .iter()
            .map(|(first, last, id)| SlotRange {
                first: *first,
                last: *last,
                nodes: vec![node(id)],
            })
            .collect();
        Candidate { kind: Kind::Cluster, ranges }
    }

    type Script = Box<dyn FnMut(&NodeAddr) -> (Duration, FetchResult) + Send>;

    /// A source that returns scripted results and records the time of each request.
    struct ScriptedSource {
        script: Mutex<Script>,
        request_times: Mutex<Vec<Instant>>,
        in_flight: Arc<AtomicUsize>,
        in_flight_max: AtomicUsize,
    }

    impl TopologySource for ScriptedSource {
        fn fetch(&self, addr: NodeAddr) -> FetchFuture {
            self.request_times.lock().unwrap().push(Instant::now());
            let now = self.in_flight.fetch_add(1, Ordering::SeqCst) + 1;
            self.in_flight_max.fetch_max(now, Ordering::SeqCst);
            let (delay, result) = (self.script.lock().unwrap())(&addr);
            /// Decrements the in-flight count, even if the request is cancelled.
            struct Guard(Arc<AtomicUsize>);
            impl Drop for Guard {
                fn drop(&mut self) {
                    self.0.fetch_sub(1, Ordering::SeqCst);
                }
            }
            let guard = Guard(self.in_flight.clone());
            Box::pin(async move {
                let _guard = guard;
                tokio::time::sleep(delay).await;
                result
            })
        }
    }

    struct RecordingSink {
        snapshot: Mutex<Arc<Snapshot>>,
        lag_check_times: Mutex<Vec<Instant>>,
    }

    impl TopologySink for RecordingSink {
        fn current(&self) -> Arc<Snapshot> {
            self.snapshot.lock().unwrap().clone()
        }
        fn publish(&self, snapshot: Snapshot, _: Instant) {
            *self.snapshot.lock().unwrap() = Arc::new(snapshot);
        }
        fn apply_moved(&self, _: HashMap<Slot, NodeAddr>) {}
        fn is_contradicted(&self, _: Instant) -> bool {
            false
        }
        fn is_down(&self, _: &NodeAddr) -> bool {
            false
        }
        fn start_lag_check(&self) -> Option<LagCheck> {
            self.lag_check_times.lock().unwrap().push(Instant::now());
            Some(Box::pin(tokio::time::sleep(Duration::from_millis(rand::random_range(0..900)))))
        }
    }

    struct Harness {
        hints: Arc<Hints>,
        source: Arc<ScriptedSource>,
        sink: Arc<RecordingSink>,
    }

    fn start_actor(
        script: impl FnMut(&NodeAddr) -> (Duration, FetchResult) + Send + 'static,
    ) -> Harness {
        start_actor_with(false, script)
    }

    fn start_actor_with(
        monitors_lag: bool,
        script: impl FnMut(&NodeAddr) -> (Duration, FetchResult) + Send + 'static,
    ) -> Harness {
        let hints = Arc::new(Hints::default());
        let source = Arc::new(ScriptedSource {
            script: Mutex::new(Box::new(script)),
            request_times: Mutex::default(),
            in_flight: Arc::default(),
            in_flight_max: AtomicUsize::new(0),
        });
        let current = Arc::new(Snapshot::new(1, &candidate(THIRDS)));
        let sink = Arc::new(RecordingSink {
            snapshot: Mutex::new(current),
            lag_check_times: Mutex::default(),
        });
        let actor = TopologyActor {
            hints: hints.clone(),
            source: source.clone(),
            sink: sink.clone(),
            counters: Arc::default(),
            seeds: Seeds { fixed: vec![NodeAddr::new("a", 1)], ..Seeds::default() },
            request_timeout: Duration::from_secs(1),
            refresh_interval: Some(Duration::from_secs(60)),
            monitors_lag,
        };
        tokio::spawn(actor.run());
        Harness { hints, source, sink }
    }

    /// Invariants I1, I2 and I5 in virtual time. 100 tasks raise hints for an hour, and requests
    /// return valid, destructive or invalid topologies, fail, or time out.
    #[tokio::test(start_paused = true)]
    async fn hint_storm_sends_at_most_15_requests_a_minute_one_at_a_time() {
        let seed: u64 = rand::random();
        eprintln!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let harness = start_actor_with(true, move |_| {
            let delay = Duration::from_millis(rng.random_range(0..2000));
            let result = match rng.random_range(0..5) {
                0 => Ok(candidate(THIRDS)),
                1 => Err("NOPERM".into()),
                2 => Ok(candidate(&[])),
                3 => Ok(candidate(&[(0, 16383, "a")])),
                _ => Ok(candidate(&[(0, 5000, "a"), (5001, 10922, "b"), (10923, 16383, "c")])),
            };
            (delay, result)
        });
        let mut tasks = Vec::new();
        for task in 0..100u64 {
            let hints = harness.hints.clone();
            tasks.push(tokio::spawn(async move {
                let mut rng = StdRng::seed_from_u64(seed ^ task);
                let end = Instant::now() + Duration::from_secs(3600);
                while Instant::now() < end {
                    match rng.random_range(0..3) {
                        0 => hints.raise(Hint::Unreachable),
                        1 => hints.raise(Hint::User),
                        _ => hints.record_moved(Slot::of(&[task as u8]), NodeAddr::new("b", 1)),
                    }
                    tokio::time::sleep(Duration::from_millis(rng.random_range(1..5000))).await;
                }
            }));
        }
        for task in tasks {
            task.await.unwrap();
        }
        let mut requests = harness.source.request_times.lock().unwrap().clone();
        assert!(requests.len() > 300, "too few requests: {}", requests.len());
        // Lag checks count against the same limit.
        requests.extend(harness.sink.lag_check_times.lock().unwrap().iter());
        requests.sort_unstable();
        for (index, start) in requests.iter().enumerate() {
            let end = *start + Duration::from_secs(60);
            let within = requests[index..].iter().take_while(|at| **at < end).count();
            assert!(within <= 15, "{within} requests within a minute");
        }
        assert_eq!(harness.source.in_flight_max.load(Ordering::SeqCst), 1);
    }

    async fn settle(harness: &Harness) {
        harness.hints.raise(Hint::User);
        // This is shorter than the time to the first periodic refresh.
        tokio::time::sleep(Duration::from_secs(40)).await;
    }

    /// Invariant I7: a destructive change that only one of three nodes reports is not adopted.
    #[tokio::test(start_paused = true)]
    async fn single_faulty_node_is_outvoted() {
        let harness = start_actor(|addr| {
            let wrong: &[_] = &[(0, 16383, "a")];
            let reported = if addr.host() == "a" { wrong } else { THIRDS };
            (Duration::from_millis(10), Ok(candidate(reported)))
        });
        for _ in 0..20 {
            settle(&harness).await;
        }
        assert_eq!(harness.sink.current().shards().len(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn only_destructive_changes_need_a_second_node() {
        let all_on_a = start_actor(|_| (Duration::ZERO, Ok(candidate(&[(0, 16383, "a")]))));
        settle(&all_on_a).await;
        assert_eq!(all_on_a.sink.current().shards().len(), 1);
        assert_eq!(all_on_a.source.request_times.lock().unwrap().len(), 2);
        let benign: &[_] = &[(0, 5000, "a"), (5001, 10922, "b"), (10923, 16383, "c")];
        let harness = start_actor(move |_| (Duration::ZERO, Ok(candidate(benign))));
        harness.hints.raise(Hint::User);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(harness.sink.current().version(), 2);
        assert_eq!(harness.source.request_times.lock().unwrap().len(), 1);
    }

    /// Lag checks always leave one token for a topology request.
    #[tokio::test(start_paused = true)]
    async fn lag_checks_use_only_spare_tokens() {
        let harness = start_actor_with(true, |_| (Duration::ZERO, Ok(candidate(THIRDS))));
        let start = Instant::now();
        tokio::time::sleep(Duration::from_secs(600)).await;
        let lag_checks = harness.sink.lag_check_times.lock().unwrap().clone();
        assert!((100..=125).contains(&lag_checks.len()), "{}", lag_checks.len());
        harness.hints.raise(Hint::User);
        let requests = || {
            harness
                .source
                .request_times
                .lock()
                .unwrap()
                .iter()
                .filter(|at| **at > start + Duration::from_secs(600))
                .count()
        };
        tokio::time::sleep(Duration::from_millis(60)).await;
        assert_eq!(requests(), 1, "lag checks must not delay a refresh");
    }

    /// A failed refresh is retried without a new hint, at increasing intervals.
    #[tokio::test(start_paused = true)]
    async fn failed_requests_are_retried_with_backoff() {
        let harness = start_actor(|_| (Duration::ZERO, Err("NOPERM".into())));
        harness.hints.raise(Hint::User);
        let requests = || harness.source.request_times.lock().unwrap().len();
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert!(requests() >= 2, "{}", requests());
        tokio::time::sleep(Duration::from_secs(596)).await;
        let early = requests();
        tokio::time::sleep(Duration::from_secs(3600)).await;
        assert!(requests() - early <= 60 * 2 + 10, "{} requests in an hour", requests() - early);
    }

    /// Without hints, the actor sends about one request per minute.
    #[tokio::test(start_paused = true)]
    async fn idle_client_refreshes_once_a_minute() {
        let harness = start_actor(|_| (Duration::ZERO, Ok(candidate(THIRDS))));
        tokio::time::sleep(Duration::from_secs(3600)).await;
        let requests = harness.source.request_times.lock().unwrap().len();
        assert!((48..=80).contains(&requests), "{requests}");
    }
}
