//! Decides which node is the primary of a group, from the reports of its sentinels.
//!
//! The report with the highest configuration epoch wins. If that epoch is higher than the adopted
//! one, the client switches even if it cannot reach the new primary, because writes to the old one
//! would be lost. Every connection to a primary verifies its role.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::report::Report;
use crate::addr::NodeAddr;
use crate::builder::Config;
use crate::net::{ConnectOptions, NodeError, dial};
use crate::topology::Candidate;
use crate::topology::source::{FetchFuture, FetchResult, TopologySource};
use crate::view::Core;

/// After the first report, how long discovery waits for the other sentinels.
const GRACE_PERIOD: Duration = Duration::from_millis(100);
/// Maximum number of sentinels in addition to the configured ones.
const LEARNED_MAX: usize = 16;

/// A primary with its replicas, and the sentinels that monitor them.
#[derive(Debug)]
pub(crate) struct Group {
    pub(super) name: String,
    node_config: Arc<Config>,
    pub(super) sentinel_config: Config,
    /// The configured sentinels, followed by the learned ones.
    pub(super) sentinels: watch::Sender<Vec<NodeAddr>>,
    adopted: Mutex<Option<Adopted>>,
}

/// The configuration that the client follows.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Adopted {
    epoch: u64,
    primary: NodeAddr,
}

impl Group {
    /// Returns the group that `config` names, or `None` if it does not use Sentinel.
    pub(crate) fn new(config: &Arc<Config>) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            name: config.sentinel.group.clone()?,
            node_config: config.clone(),
            sentinel_config: config.for_sentinels(),
            sentinels: watch::Sender::new(config.sentinel.addrs.clone()),
            adopted: Mutex::new(None),
        }))
    }

    /// Returns an upper bound for the duration of a discovery. Its two steps, the queries and the
    /// role checks, each have the topology timeout.
    pub(crate) fn discovery_timeout(&self) -> Duration {
        self.node_config.topology_timeout.saturating_mul(2).saturating_add(GRACE_PERIOD)
    }

    /// Discovers the initial topology. Fails unless its primary confirms its role.
    pub(crate) async fn discover_verified(self: &Arc<Self>) -> FetchResult {
        let report = self.discover().await?;
        self.verify_role(&report.primary).await?;
        Ok(Candidate::replicated(report.primary, report.replicas))
    }

    /// Asks `sentinel` for the primary, and routes to it unless the sentinel is out of date.
    pub(super) async fn follow(&self, sentinel: &NodeAddr, core: &Core) -> Result<(), NodeError> {
        let Report { primary, epoch, replicas, .. } =
            Report::fetch(sentinel, &self.name, &self.sentinel_config).await?;
        // The lock orders the updates of the view by epoch.
        let mut adopted = self.adopted.lock();
        let reported = Adopted { epoch, primary: primary.clone() };
        if adopted.as_ref().is_none_or(|adopted| epoch > adopted.epoch || *adopted == reported) {
            *adopted = Some(reported);
            core.switch_primary(&Candidate::replicated(primary, replicas));
        }
        Ok(())
    }

    /// Queries all sentinels, and adopts and returns the best report.
    async fn discover(self: &Arc<Self>) -> Result<Report, NodeError> {
        let before = self.adopted.lock().clone();
        let reports = self.query_all(before.as_ref().map(|adopted| adopted.epoch)).await?;
        self.learn_sentinels(&reports);
        let best = reports
            .into_iter()
            .map(|(_, report)| report)
            .min_by_key(|report| {
                let is_current = before.as_ref().is_some_and(|it| it.primary == report.primary);
                Reverse((report.epoch, is_current, report.has_majority()))
            })
            .ok_or("no sentinel replied")?;
        if let Some(before) = &before {
            self.check_succession(before, &best).await?;
        }
        let mut adopted = self.adopted.lock();
        if *adopted != before && adopted.as_ref().is_some_and(|now| now.epoch > best.epoch) {
            return Err("a failover happened during discovery".into());
        }
        *adopted = Some(Adopted { epoch: best.epoch, primary: best.primary.clone() });
        Ok(best)
    }

    /// Fails if `report` must not replace `current`.
    ///
    /// A report without a higher epoch usually comes from a sentinel that missed a failover.
    /// However, epochs also start again at 0 when the sentinels lose their configuration.
    async fn check_succession(&self, current: &Adopted, report: &Report) -> Result<(), NodeError> {
        let is_same_primary = report.primary == current.primary;
        if report.epoch > current.epoch || (report.epoch == current.epoch && is_same_primary) {
            return Ok(());
        }
        let has_replaced_current = async || {
            let (new, old) =
                tokio::join!(self.verify_role(&report.primary), self.verify_role(&current.primary));
            new.is_ok() && old.is_err()
        };
        if report.has_majority() && (is_same_primary || has_replaced_current().await) {
            return Ok(());
        }
        Err(format!("the sentinels that replied are out of date (epoch {})", report.epoch).into())
    }

    /// Queries the sentinels concurrently, and returns at least one report, in the order of
    /// `sentinels`. Returns as soon as a report has an epoch above `epoch`.
    async fn query_all(
        self: &Arc<Self>,
        epoch: Option<u64>,
    ) -> Result<Vec<(NodeAddr, Report)>, NodeError> {
        let sentinels = self.sentinels.borrow().clone();
        let mut queries = JoinSet::new();
        for sentinel in sentinels.iter().cloned() {
            let group = self.clone();
            queries.spawn(async move {
                let result = Report::fetch(&sentinel, &group.name, &group.sentinel_config).await;
                (sentinel, result)
            });
        }
        let (mut reports, mut errors) = (Vec::new(), Vec::new());
        let mut until = Instant::now() + self.discovery_timeout();
        while let Ok(Some(joined)) = timeout_at(until, queries.join_next()).await {
            match joined {
                Ok((sentinel, Ok(report))) => {
                    let is_newer = epoch.is_some_and(|epoch| report.epoch > epoch);
                    reports.push((sentinel, report));
                    if is_newer {
                        break;
                    }
                    until = until.min(Instant::now() + GRACE_PERIOD);
                }
                Ok((sentinel, Err(error))) => errors.push((sentinel, error)),
                Err(_) => {} // the runtime is shutting down
            }
        }
        if reports.is_empty() {
            let causes: Vec<_> =
                errors.iter().map(|(addr, error)| format!("{addr}: {}", error.cause)).collect();
            let is_refused = errors.iter().all(|(_, error)| error.is_refused);
            return Err(NodeError { cause: causes.join("; ").into(), is_refused });
        }
        reports.sort_by_key(|(addr, _)| sentinels.iter().position(|known| known == addr));
        Ok(reports)
    }

    /// Replaces the learned sentinels with those that sent `reports` or that the reports list.
    fn learn_sentinels(&self, reports: &[(NodeAddr, Report)]) {
        let mut peers: Vec<_> = reports.iter().flat_map(|(_, report)| &report.peers).collect();
        // A sentinel never forgets a peer, so prefer those that are up.
        peers.sort_by_key(|peer| (!peer.is_up, &peer.addr));
        let mut sentinels = self.node_config.sentinel.addrs.clone();
        let len_max = sentinels.len() + LEARNED_MAX;
        for addr in reports.iter().map(|(addr, _)| addr).chain(peers.iter().map(|it| &it.addr)) {
            if sentinels.len() < len_max && !sentinels.contains(addr) {
                sentinels.push(addr.clone());
            }
        }
        self.sentinels.send_replace(sentinels);
    }

    /// Fails unless the node at `addr` reports that it is a primary.
    async fn verify_role(&self, addr: &NodeAddr) -> Result<(), NodeError> {
        let options = ConnectOptions { requires_primary: true, ..ConnectOptions::default() };
        let config = &self.node_config;
        let result = timeout(config.topology_timeout, dial(addr, config, options)).await;
        result.unwrap_or_else(|_| Err("request timed out".into())).map(drop).map_err(|error| {
            // The sentinels will replace a primary that refuses connections, so keep trying.
            let is_refused = ["NOAUTH", "WRONGPASS"].iter().any(|it| error.cause.starts_with(it));
            NodeError { cause: format!("primary {addr}: {}", error.cause).into(), is_refused }
        })
    }
}

impl TopologySource for Arc<Group> {
    fn fetch(&self, _: NodeAddr) -> FetchFuture {
        let group = self.clone();
        Box::pin(async move {
            let report = group.discover().await?;
            Ok(Candidate::replicated(report.primary, report.replicas))
        })
    }

    fn is_authoritative(&self) -> bool {
        true
    }
}
