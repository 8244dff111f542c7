//! Per-node state: connections, request queues and the retry budget.

mod backoff;
mod budget;
mod coalescer;
mod exclusive;
mod failures;
mod health;
mod link;
mod mux;
mod queue;
mod registry;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use crate::addr::NodeAddr;
use crate::builder::Config;
use crate::cache::Cache;
use crate::events::{EventBus, TopologyEvent};
use crate::lifecycle::Lifecycle;
use crate::net::{ConnectOptions, Connection, dial};
use crate::protocol::{HelloReply, ServerMode};
use crate::slot::Slot;
use crate::stats::Counters;
use crate::topology::hints::{Hint, Hints};

pub(crate) use backoff::Backoff;
pub(crate) use budget::RetryBudget;
pub(crate) use exclusive::{ExclusiveConnection, Pool, Purpose};
pub(crate) use health::{Grant, Health, Standing, Usage};
pub use mux::CircuitState;
pub(crate) use mux::{
    FailureReason, MultiOutcome, Mux, Outcome, RequestFailure, SendOptions, last_reply,
};
pub(crate) use registry::Registry;

/// State shared by all nodes of a client.
#[derive(Debug)]
pub(crate) struct NodeShared {
    pub(crate) config: Arc<Config>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) events: Arc<EventBus>,
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) runtime: Handle,
}

impl NodeShared {
    /// Records that a connection to a data node failed. With Sentinel, that may be the only sign of
    /// a failover, because no node sends a redirection.
    pub(crate) fn connection_failed(&self) {
        if self.config.uses_sentinel() {
            self.hints.raise(Hint::Sentinel);
        }
    }
}

/// What the client knows about a node from handshakes, lag checks and connection attempts.
#[derive(Debug, Default)]
pub(crate) struct NodeInfo {
    availability_zone: Mutex<Option<Arc<str>>>,
    /// Whether the server is Tsubame and therefore has `CLIENT TRACE` and TTLs of set members.
    is_tsubame: AtomicBool,
    /// For a replica, the replication lag in bytes and the time when it was measured.
    lag: Mutex<Option<(u64, Instant)>>,
    /// Whether the last event emitted for this node was `Down`.
    reported_down: AtomicBool,
    /// Whether Sentinel named the node as the primary, so that new connections verify its role.
    requires_primary: AtomicBool,
    /// Set when Sentinel has replaced this primary. See [`NodeHandle::retire`].
    is_retired: AtomicBool,
    /// Whether only the server's identity can show that the address now leads to another server.
    is_movable: AtomicBool,
    pub(crate) health: Health,
}

impl NodeInfo {
    /// Emits a `Down` or `Up` event once per state change, even if several connections detect it.
    /// `down` is the cause of the failure, or `None` if the node is reachable.
    fn report_reachability(&self, node: &NodeAddr, down: Option<&Arc<str>>, events: &EventBus) {
        if self.reported_down.swap(down.is_some(), Ordering::AcqRel) == down.is_some() {
            return;
        }
        let node = node.clone();
        events.emit(&match down {
            Some(cause) => TopologyEvent::Down { node, cause: cause.clone() },
            None => TopologyEvent::Up { node },
        });
    }

    /// Makes all new connections fail if the node is a replica.
    pub(crate) fn require_primary(&self) {
        self.requires_primary.store(true, Ordering::Release);
    }

    /// Makes all new connections identify their server.
    pub(crate) fn set_movable(&self) {
        self.is_movable.store(true, Ordering::Release);
    }

    pub(crate) fn is_movable(&self) -> bool {
        self.is_movable.load(Ordering::Acquire)
    }

    fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::SeqCst)
    }

    /// Opens a connection within the connect timeout, and registers it with the failure detector.
    pub(crate) async fn connect(
        &self,
        addr: &NodeAddr,
        config: &Config,
        options: ConnectOptions,
        usage: Usage,
    ) -> Result<(Connection, Arc<Grant>), Arc<str>> {
        let requires_primary = self.requires_primary.load(Ordering::Acquire);
        let options = ConnectOptions { requires_primary, identifies: self.is_movable(), ..options };
        // The box keeps the futures of requests small.
        let result = timeout(config.connect_timeout, Box::pin(dial(addr, config, options))).await;
        let connection = result.map_err(|_| "connection timed out")??;
        let hello = &connection.hello;
        self.availability_zone.lock().clone_from(&hello.availability_zone);
        self.is_tsubame.store(hello.is_tsubame, Ordering::Relaxed);
        self.report_role(hello);
        let grant = self.health.grant(usage, connection.server.clone());
        if self.is_retired() {
            self.health.revoke(Duration::ZERO, |_| true);
        }
        Ok((connection, grant))
    }

    /// Records the role of a standalone server. A cluster node redirects when it is demoted.
    pub(crate) fn report_role(&self, hello: &HelloReply) {
        if hello.mode == ServerMode::Standalone {
            self.health.report_role(hello.is_replica);
        }
    }

    pub(crate) fn is_tsubame(&self) -> bool {
        self.is_tsubame.load(Ordering::Relaxed)
    }

    /// Records the replication lag. `None` means that the lag is unknown or the replica is
    /// disconnected from its primary.
    pub(crate) fn set_lag(&self, bytes: Option<u64>) {
        *self.lag.lock() = bytes.map(|bytes| (bytes, Instant::now()));
    }

    /// Returns the last measured lag in bytes and the time of the measurement.
    pub(crate) fn lag(&self) -> Option<(u64, Instant)> {
        *self.lag.lock()
    }

    pub(crate) fn availability_zone(&self) -> Option<Arc<str>> {
        self.availability_zone.lock().clone()
    }
}

/// A node of the cluster. It connects on first use. Dropping the last handle closes its
/// connections.
#[derive(Debug)]
pub(crate) struct NodeHandle {
    addr: NodeAddr,
    muxes: Box<[Arc<Mux>]>,
    /// The connection for replica reads. It is separate from the others, because a connection in
    /// `READONLY` mode would serve stale data instead of redirecting if its node were demoted.
    replica_mux: Arc<Mux>,
    pub(crate) pool: Arc<Pool>,
    pub(crate) info: Arc<NodeInfo>,
    pub(crate) retry_budget: RetryBudget,
}

impl NodeHandle {
    pub(crate) fn new(addr: NodeAddr, shared: &Arc<NodeShared>) -> Self {
        let info = Arc::new(NodeInfo::default());
        let mux = |options| Arc::new(Mux::new(addr.clone(), shared.clone(), options, info.clone()));
        let primary_options =
            ConnectOptions { tracking: shared.cache.is_some(), ..ConnectOptions::default() };
        let replica_options = ConnectOptions { replica_reads: true, ..ConnectOptions::default() };
        let count = shared.config.connections_per_node.max(1);
        Self {
            muxes: (0..count).map(|_| mux(primary_options)).collect(),
            replica_mux: mux(replica_options),
            pool: Arc::new(Pool::new(addr.clone(), shared.clone(), info.clone())),
            info,
            retry_budget: RetryBudget::default(),
            addr,
        }
    }

    pub(crate) fn addr(&self) -> &NodeAddr {
        &self.addr
    }

    /// Returns the connection for `slot`. A slot always uses the same connection, which keeps its
    /// requests in order.
    pub(crate) fn mux(&self, slot: Option<Slot>) -> &Arc<Mux> {
        let slot = slot.map_or(0, |slot| usize::from(slot.get()));
        &self.muxes[if self.muxes.len() == 1 { 0 } else { slot % self.muxes.len() }]
    }

    /// Returns the connection for replica reads.
    pub(crate) fn replica_mux(&self) -> &Arc<Mux> {
        &self.replica_mux
    }

    /// Iterates over all shared connections.
    pub(crate) fn muxes(&self) -> impl Iterator<Item = &Arc<Mux>> {
        self.muxes.iter().chain([&self.replica_mux])
    }

    /// Iterates over the first shared connection, and the other regular ones that are open.
    pub(crate) fn heartbeat_muxes(&self) -> impl Iterator<Item = &Arc<Mux>> {
        self.muxes[..1].iter().chain(self.muxes[1..].iter().filter(|mux| mux.is_connected()))
    }

    /// Fails the requests that are waiting for a connection, so that their callers route them
    /// again.
    pub(crate) fn reroute_waiting(&self) {
        self.muxes().for_each(|mux| mux.reroute_waiting());
        if self.is_suspect() || self.is_retired() {
            self.pool.reroute_waiting();
        }
    }

    /// Withdraws the selected connections from use. Their commands in flight get `grace` to finish.
    pub(crate) fn revoke(&self, grace: Duration, is_selected: impl Fn(&Grant) -> bool) {
        self.info.health.revoke(grace, is_selected);
        self.muxes().for_each(|mux| mux.wake());
    }

    /// Closes the shared connections permanently, and the idle dedicated connections.
    pub(crate) fn close(&self) {
        self.muxes().for_each(|mux| mux.close());
        self.pool.close_idle();
        self.info.health.wake();
    }

    /// Stops all use of a former primary, which may still acknowledge writes that will be lost.
    ///
    /// Requests that were not sent are routed again. Those that were sent fail as if the connection
    /// had been lost. The handle must already have been removed from the view and the registry.
    pub(crate) fn retire(&self) {
        self.info.is_retired.store(true, Ordering::SeqCst);
        self.revoke(Duration::ZERO, |_| true);
        self.close();
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.info.is_retired()
    }

    /// Returns `true` if a shared connection is down or silent, or the node refuses its slots.
    pub(crate) fn is_suspect(&self) -> bool {
        self.muxes().any(|mux| mux.is_suspect()) || !self.info.health.is_serving()
    }
}

impl Drop for NodeHandle {
    fn drop(&mut self) {
        self.close();
    }
}
