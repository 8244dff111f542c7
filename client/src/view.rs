//! The routing state of a client: the topology snapshot, node handles and redirected slots, behind
//! one atomic pointer.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::addr::NodeAddr;
use crate::builder::Config;
use crate::cache::Cache;
use crate::detector::Detector;
use crate::error::Error;
use crate::events::{EventBus, TopologyEvent};
use crate::lifecycle::{Admission, Latch, Lifecycle};
use crate::node::{Mux, NodeHandle, NodeShared, Registry, SendOptions, Usage};
use crate::observe::log;
use crate::replicas::{ReadCandidate, ReadFrom, select_reader};
use crate::request::{Body, KeySlot, Request};
use crate::router::{RoutePlan, RouteQuery, route};
use crate::slot::Slot;
use crate::stats::Counters;
use crate::table::{Flags, known};
use crate::topology::actor::{LagCheck, TopologySink};
use crate::topology::hints::{Hint, Hints};
use crate::topology::rate_limiter::REFILL_INTERVAL;
use crate::topology::{Candidate, Kind, ReplicaState, ReplicationInfo, SlotOverlay, Snapshot};

/// A slot owner learned from a `MOVED` redirection.
#[derive(Debug, Clone)]
pub(crate) struct MovedOwner {
    node: Arc<NodeHandle>,
    learned_at: Instant,
}

#[derive(Debug)]
pub(crate) struct View {
    pub(crate) snapshot: Arc<Snapshot>,
    /// One handle per node of the snapshot, in the same order.
    pub(crate) handles: Vec<Arc<NodeHandle>>,
    overlay: SlotOverlay<MovedOwner>,
    /// When the snapshot was installed. A topology that was requested earlier is stale.
    updated_at: Instant,
}

/// A node, and whether to use its connection for replica reads.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) node: Arc<NodeHandle>,
    pub(crate) is_replica_read: bool,
}

impl Endpoint {
    pub(crate) fn new(node: Arc<NodeHandle>) -> Self {
        Self { node, is_replica_read: false }
    }

    pub(crate) fn mux(&self, slot: Option<Slot>) -> &Arc<Mux> {
        if self.is_replica_read { self.node.replica_mux() } else { self.node.mux(slot) }
    }

    pub(crate) fn same_as(&self, other: &Endpoint) -> bool {
        Arc::ptr_eq(&self.node, &other.node) && self.is_replica_read == other.is_replica_read
    }
}

/// The destination of a request, with node indexes resolved to handles.
pub(crate) enum Routed {
    Node(Endpoint),
    FanOut,
    Split,
}

/// The state shared by all clones and background tasks of a client.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) config: Arc<Config>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) events: Arc<EventBus>,
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    /// A counter for round-robin selection of replicas.
    read_sequence: AtomicUsize,
    /// The index of the shard whose replication lag is checked next.
    next_lag_shard: AtomicUsize,
    pub(crate) registry: Registry,
    pub(crate) detector: OnceLock<Weak<Detector>>,
    pub(crate) view: ArcSwap<View>,
    /// Serializes updates of `view`, by the topology actor and the failure detector. Readers do not
    /// take it.
    update_lock: Mutex<()>,
    /// Set when the first topology has been installed.
    pub(crate) ready: Latch,
    /// Why a lazy client has no topology yet.
    pub(crate) boot_error: Mutex<Option<Error>>,
}

impl Core {
    /// Creates the state of a client that knows no nodes yet.
    pub(crate) fn new(shared: &NodeShared, registry: Registry) -> Self {
        let snapshot = Snapshot::new(0, &Candidate { kind: Kind::Standalone, ranges: Vec::new() });
        let view = View::new(Arc::new(snapshot), &registry, SlotOverlay::default(), &shared.config);
        Self {
            config: shared.config.clone(),
            counters: shared.counters.clone(),
            hints: shared.hints.clone(),
            events: shared.events.clone(),
            cache: shared.cache.clone(),
            lifecycle: shared.lifecycle.clone(),
            read_sequence: AtomicUsize::new(0),
            next_lag_shard: AtomicUsize::new(0),
            registry,
            detector: OnceLock::new(),
            view: ArcSwap::from_pointee(view),
            update_lock: Mutex::new(()),
            ready: Latch::default(),
            boot_error: Mutex::new(None),
        }
    }

    /// Installs the first topology and releases the requests that wait for it.
    pub(crate) fn start(&self, snapshot: Snapshot) {
        let _guard = self.update_lock.lock();
        self.install(&self.view.load_full(), snapshot, SlotOverlay::default());
        self.ready.set();
    }

    /// Admits a request that ends by `deadline`, and waits until there is a topology.
    pub(crate) async fn admit(&self, deadline: Instant) -> Result<Admission<'_>, Error> {
        let admission = self.lifecycle.admit(deadline)?;
        if !self.ready.is_set() && timeout_at(deadline, self.ready.wait()).await.is_err() {
            return Err(self.boot_error.lock().clone().unwrap_or(Error::Timeout { sent: false }));
        }
        Ok(admission)
    }

    /// Routes `query` with the current view. Takes one atomic load and never waits.
    pub(crate) fn route(&self, query: &RouteQuery) -> Result<Routed, Error> {
        let view = self.view.load();
        match route(query, &view.snapshot, &view.overlay) {
            RoutePlan::Node(index) => Ok(Routed::Node(Endpoint::new(view.handles[index].clone()))),
            RoutePlan::Redirected(moved_owner) => {
                Ok(Routed::Node(Endpoint::new(moved_owner.node.clone())))
            }
            RoutePlan::AnyPrimary => {
                view.any_primary(query.channel).map(Endpoint::new).map(Routed::Node)
            }
            RoutePlan::FanOut => Ok(Routed::FanOut),
            RoutePlan::Split => Ok(Routed::Split),
            RoutePlan::Reject(error) => {
                if matches!(error, Error::SlotNotCovered(_)) {
                    self.hints.raise(Hint::Uncovered);
                }
                Err(error)
            }
        }
    }

    /// Routes `request`. A read-only command goes to a replica if the read policy selects one.
    pub(crate) fn route_request(&self, request: &mut Request) -> Result<Routed, Error> {
        let query = request.query();
        if query.channel.is_some() {
            return self.route_publish(&query);
        }
        let from = request.read_from.as_ref().unwrap_or(&self.config.read_from);
        if *from != ReadFrom::Primary
            && !query.is_blocking
            && query.info.is_some_and(|info| info.flags.has(Flags::READONLY))
            && let Some(endpoint) = self.select_replica(from, query.slot)
        {
            self.counters.replica_reads.add(1);
            return Ok(Routed::Node(endpoint));
        }
        self.route(&query)
    }

    #[inline(never)]
    fn route_publish(&self, query: &RouteQuery) -> Result<Routed, Error> {
        let routed = self.route(query)?;
        if let Routed::Node(endpoint) = &routed {
            self.before_publish(&endpoint.node, query.slot);
        }
        Ok(routed)
    }

    /// Returns the replica for the next read of `slot`, or `None` to use the primary.
    fn select_replica(&self, from: &ReadFrom, slot: KeySlot) -> Option<Endpoint> {
        let view = self.view.load();
        let slot = match slot {
            KeySlot::One(slot) => slot,
            // One shard holds all slots.
            KeySlot::Multiple if view.snapshot.kind() == Kind::Standalone => Slot::default(),
            KeySlot::Multiple | KeySlot::None => return None,
        };
        if view.overlay.get(slot).is_some() {
            return None;
        }
        let shard = view.snapshot.shard_of(slot)?;
        let shards = view.snapshot.shards().len() as u32;
        let nodes: smallvec::SmallVec<[usize; 8]> =
            std::iter::once(shard.primary).chain(shard.replicas.iter().copied()).collect();
        let candidates: smallvec::SmallVec<[ReadCandidate; 8]> = nodes
            .iter()
            .enumerate()
            .map(|(at, index)| {
                let handle = &view.handles[*index];
                let is_usable =
                    !handle.is_suspect() && (at == 0 || self.is_lag_acceptable(handle, shards));
                ReadCandidate {
                    is_primary: at == 0,
                    is_usable,
                    zone: handle.info.availability_zone(),
                }
            })
            .collect();
        let sequence = self.read_sequence.fetch_add(1, Ordering::Relaxed);
        let chosen = select_reader(from, &candidates, sequence).filter(|at| *at != 0)?;
        Some(Endpoint { node: view.handles[nodes[chosen]].clone(), is_replica_read: true })
    }

    /// Returns `true` if no lag limit is set, or if the replica's last measured lag is recent and
    /// within the limit. Shards are checked in turn, so the allowed age grows with `shards`.
    fn is_lag_acceptable(&self, replica: &NodeHandle, shards: u32) -> bool {
        let Some(max) = self.config.replica_lag_max else { return true };
        let valid_for = REFILL_INTERVAL * (2 * shards + 2);
        let known = replica.info.lag();
        let is_acceptable = known.is_some_and(|(lag, at)| lag <= max && at.elapsed() <= valid_for);
        if !is_acceptable {
            self.counters.lagging_reads.add(1);
        }
        is_acceptable
    }

    /// Updates the routing after the replica `to` has responded as the primary in place of `from`.
    /// Returns `false` if the nodes do not have these roles.
    pub(crate) fn promote(&self, from: &NodeAddr, to: &NodeAddr) -> bool {
        let _guard = self.update_lock.lock();
        let old = self.view.load_full();
        let Some(snapshot) = old.snapshot.with_promotion(from, to) else { return false };
        self.counters.promotions.add(1);
        let (handles, mut overlay) = (old.handles.clone(), SlotOverlay::default());
        for (slot, owner) in old.overlay.iter().filter(|(_, owner)| owner.node.addr() != from) {
            overlay.set(slot, owner.clone());
        }
        let snapshot = Arc::new(snapshot);
        let event = TopologyEvent::Promoted { from: from.clone(), to: to.clone() };
        let view = View { snapshot, handles, overlay, updated_at: Instant::now() };
        let view = self.replace_view(&old, view, Some(event), Slot::all());
        self.leave_replaced_nodes(&old, &view);
        log::primary_changed(from, to);
        true
    }

    /// Installs the topology of a standalone primary, unless that primary is already in use.
    pub(crate) fn switch_primary(&self, candidate: &Candidate) {
        let _guard = self.update_lock.lock();
        let old = self.view.load_full();
        let snapshot = Snapshot::new(old.snapshot.version() + 1, candidate);
        if snapshot.slots_changed(&old.snapshot) > 0 {
            self.counters.topology_published.add(1);
            self.install(&old, snapshot, SlotOverlay::default());
        }
    }

    /// Replaces the snapshot and the node handles. The caller must hold `update_lock`.
    fn install(&self, old: &View, snapshot: Snapshot, overlay: SlotOverlay<MovedOwner>) {
        let failover = self.sentinel_failover(old, &snapshot);
        if let Some((from, to)) = &failover {
            // Both nodes get new handles: one is retired, and the other may be in a long backoff.
            self.registry.remove(from.addr());
            self.registry.remove(to);
            // Requests can complete on the new primary as soon as the view is replaced.
            self.counters.promotions.add(1);
        }
        let event = adopted_event(&old.snapshot, &snapshot);
        let view = View::new(Arc::new(snapshot), &self.registry, overlay, &self.config);
        let mut keep: HashSet<NodeAddr> =
            view.snapshot.nodes().iter().map(|node| node.addr.clone()).collect();
        keep.extend(view.overlay.iter().map(|(_, moved_owner)| moved_owner.node.addr().clone()));
        let view = self.replace_view(old, view, Some(event), Slot::all());
        self.registry.retain(&keep);
        if let Some((from, to)) = failover {
            from.retire();
            log::primary_changed(from.addr(), &to);
            self.events.emit(&TopologyEvent::Promoted { from: from.addr().clone(), to });
        }
        self.leave_replaced_nodes(old, &view);
    }

    /// Revokes the connections of nodes that have lost their role or left the topology.
    fn leave_replaced_nodes(&self, old: &View, new: &View) {
        let roles: HashMap<_, _> =
            new.roles().map(|(node, is_replica)| (node.addr(), is_replica)).collect();
        for (node, was_replica) in old.roles() {
            if roles.get(node.addr()).is_some_and(|is_replica| was_replica || !is_replica) {
                continue;
            }
            if node.is_suspect() {
                node.revoke(Duration::ZERO, |_| true);
            } else {
                // A node that still responds finishes or redirects its commands. Subscriptions move
                // by themselves if they need to.
                node.revoke(self.config.unresponsive_after, |it| it.usage != Usage::Subscription);
            }
        }
        // Requests that are waiting for a disconnected node may now have a different route.
        old.roles().for_each(|(node, _)| node.reroute_waiting());
    }

    /// Returns the old and the new primary, if the client uses Sentinel and they differ.
    fn sentinel_failover(&self, old: &View, new: &Snapshot) -> Option<(Arc<NodeHandle>, NodeAddr)> {
        let from = &old.handles[old.snapshot.primaries().next()?];
        let to = &new.nodes()[new.primaries().next()?].addr;
        (self.config.uses_sentinel() && from.addr() != to).then(|| (from.clone(), to.clone()))
    }

    /// Installs the view `new` and then emits `event`, so that a listener finds the new view. For
    /// those of `slots` whose owner changed, invalidates cached values and emits another event.
    fn replace_view(
        &self,
        old: &View,
        new: View,
        event: Option<TopologyEvent>,
        slots: impl Iterator<Item = Slot>,
    ) -> Arc<View> {
        let mut moved: Vec<Slot> =
            slots.filter(|slot| old.owner(*slot) != new.owner(*slot)).collect();
        moved.sort_unstable();
        let new = Arc::new(new);
        self.view.store(new.clone());
        if let Some(event) = event {
            self.events.emit(&event);
        }
        if !moved.is_empty() {
            if let Some(cache) = &self.cache {
                cache.slots_moved(|slot| moved.binary_search(&slot).is_ok());
            }
            self.events.emit(&TopologyEvent::SlotsMoved(moved.into()));
        }
        new
    }

    /// Returns the target node of a redirection. Fails if there are too many nodes outside the
    /// topology.
    pub(crate) fn redirect_target(&self, addr: &NodeAddr) -> Result<Arc<NodeHandle>, Error> {
        self.node_at(addr).ok_or(Error::NoRoute("redirected to too many unknown nodes"))
    }

    /// Returns the node at `addr`, or `None` if there are too many nodes outside the topology.
    pub(crate) fn node_at(&self, addr: &NodeAddr) -> Option<Arc<NodeHandle>> {
        let known = self.view.load().handles.len();
        self.registry.get_bounded(addr, known)
    }
}

impl View {
    fn new(
        snapshot: Arc<Snapshot>,
        registry: &Registry,
        overlay: SlotOverlay<MovedOwner>,
        config: &Config,
    ) -> Self {
        let handles: Vec<_> =
            snapshot.nodes().iter().map(|node| registry.get(&node.addr)).collect();
        if config.uses_sentinel() {
            snapshot.primaries().for_each(|at| handles[at].info.require_primary());
        } else if snapshot.kind() == Kind::Standalone {
            handles.iter().for_each(|handle| handle.info.set_movable());
            if config.seeds.fixed.len() > 1 {
                // The seeds are a primary and its replicas, and any one may have answered first.
                handles.iter().for_each(|handle| handle.info.health.expect_primary());
            }
        }
        Self { snapshot, handles, overlay, updated_at: Instant::now() }
    }

    /// Iterates over the nodes, each with whether it is a replica. The targets of redirections
    /// follow as primaries.
    fn roles(&self) -> impl Iterator<Item = (&Arc<NodeHandle>, bool)> {
        let known = self.handles.iter().zip(self.snapshot.nodes().iter().map(|node| node.replica));
        let mut seen = HashSet::new();
        let targets = self.overlay.iter().map(|(_, owner)| (&owner.node, false));
        known.chain(targets.filter(move |(node, _)| seen.insert(Arc::as_ptr(node))))
    }

    pub(crate) fn is_redirected_to(&self, node: &NodeHandle) -> bool {
        self.overlay.iter().any(|(_, owner)| owner.node.addr() == node.addr())
    }

    /// Returns the address of the primary for `slot`, taking redirections into account.
    pub(crate) fn owner(&self, slot: Slot) -> Option<&NodeAddr> {
        match self.overlay.get(slot) {
            Some(moved_owner) => Some(moved_owner.node.addr()),
            None => self.snapshot.primary_addr(slot),
        }
    }

    /// Returns a random primary, preferring those that are not suspect.
    ///
    /// With a `channel`, the choice is deterministic and prefers the owner of that slot. Messages
    /// published through different nodes could arrive out of order.
    pub(crate) fn any_primary(&self, channel: Option<Slot>) -> Result<Arc<NodeHandle>, Error> {
        let primaries: Vec<usize> = self.snapshot.primaries().collect();
        if primaries.is_empty() {
            return Err(Error::NoRoute("no primary is known"));
        }
        let owner =
            |slot| primaries.iter().position(|at| self.snapshot.primary_of(slot) == Some(*at));
        let start = match channel {
            Some(slot) => owner(slot).unwrap_or(0),
            None => rand::random_range(0..primaries.len()),
        };
        let rotated = primaries[start..].iter().chain(&primaries[..start]);
        let is_usable = |node: &&Arc<NodeHandle>| {
            !node.is_suspect() && (channel.is_none() || !node.mux(None).refuses_publish())
        };
        let pick = rotated.map(|at| &self.handles[*at]).find(is_usable);
        Ok(pick.unwrap_or(&self.handles[primaries[start]]).clone())
    }

    /// Returns all primaries, and also the replicas if `include_replicas` is set.
    pub(crate) fn fan_out_nodes(&self, include_replicas: bool) -> Vec<Arc<NodeHandle>> {
        let nodes = self.snapshot.nodes().iter().zip(&self.handles);
        nodes
            .filter(|(node, _)| include_replicas || !node.replica)
            .map(|(_, h)| h.clone())
            .collect()
    }
}

/// A replica counts as disconnected after more than this many seconds without an acknowledgement.
/// Replicas acknowledge once per second.
const ACK_AGE_S_MAX: u64 = 5;

/// Returns the lag in bytes of the replica at `addr`, or `None` if it is unknown or the replica is
/// disconnected.
fn replica_lag(info: &ReplicationInfo, addr: &NodeAddr) -> Option<u64> {
    let same_port = || info.replicas.iter().filter(|replica| replica.port == addr.port());
    // The primary may know the replica under a different host. In that case, match by port if the
    // port is unique.
    let found = same_port().find(|replica| replica.host == addr.host());
    let found: &ReplicaState = found.or_else(|| {
        let mut others = same_port();
        others.next().filter(|_| others.next().is_none())
    })?;
    (found.is_online && found.ack_age_s <= ACK_AGE_S_MAX).then(|| info.lag_bytes(found))
}

fn adopted_event(old: &Snapshot, new: &Snapshot) -> TopologyEvent {
    let only_in = |one: &Snapshot, other: &Snapshot| -> Arc<[NodeAddr]> {
        let known: HashSet<&NodeAddr> = other.nodes().iter().map(|node| &node.addr).collect();
        let new = one.nodes().iter().filter(|node| !known.contains(&node.addr));
        new.map(|node| node.addr.clone()).collect()
    };
    let (joined, left) = (only_in(new, old), only_in(old, new));
    TopologyEvent::Adopted { version: new.version(), joined, left }
}

impl TopologySink for Core {
    fn current(&self) -> Arc<Snapshot> {
        self.view.load().snapshot.clone()
    }

    fn publish(&self, snapshot: Snapshot, requested_at: Instant) {
        let _guard = self.update_lock.lock();
        let old = self.view.load_full();
        if requested_at < old.updated_at {
            return; // the request predates the current view
        }
        // Keep redirections received after the request started, because they are newer than its
        // result.
        let mut overlay = SlotOverlay::default();
        for (slot, moved_owner) in old.overlay.iter() {
            let agrees = snapshot
                .primary_of(slot)
                .is_some_and(|node| snapshot.nodes()[node].addr == *moved_owner.node.addr());
            if moved_owner.learned_at > requested_at && !agrees {
                overlay.set(slot, moved_owner.clone());
            }
        }
        self.install(&old, snapshot, overlay);
    }

    fn apply_moved(&self, moved: HashMap<Slot, NodeAddr>) {
        let _guard = self.update_lock.lock();
        let old = self.view.load_full();
        let mut overlay = old.overlay.clone();
        let learned_at = Instant::now();
        for (slot, addr) in &moved {
            if let Some(node) = self.registry.get_bounded(addr, old.handles.len()) {
                overlay.set(*slot, MovedOwner { node, learned_at });
            }
        }
        let (snapshot, handles, updated_at) =
            (old.snapshot.clone(), old.handles.clone(), old.updated_at);
        self.replace_view(
            &old,
            View { snapshot, handles, overlay, updated_at },
            None,
            moved.into_keys(),
        );
    }

    fn is_contradicted(&self, requested_at: Instant) -> bool {
        let view = self.view.load();
        view.overlay.iter().any(|(slot, moved_owner)| {
            moved_owner.learned_at <= requested_at
                && view.snapshot.primary_addr(slot) != Some(moved_owner.node.addr())
        })
    }

    fn is_down(&self, addr: &NodeAddr) -> bool {
        let view = self.view.load();
        view.handles.iter().any(|handle| handle.addr() == addr && handle.is_suspect())
    }

    fn start_lag_check(&self) -> Option<LagCheck> {
        let view = self.view.load_full();
        let shards = view.snapshot.shards();
        let first = self.next_lag_shard.load(Ordering::Relaxed);
        let is_eligible = |at: &usize| {
            let shard = &shards[*at];
            !shard.replicas.is_empty() && !view.handles[shard.primary].is_suspect()
        };
        let at = (0..shards.len()).map(|n| (first + n) % shards.len()).find(is_eligible)?;
        self.next_lag_shard.store(at + 1, Ordering::Relaxed);
        let primary = view.handles[shards[at].primary].clone();
        let replicas: Vec<Arc<NodeHandle>> =
            shards[at].replicas.iter().map(|at| view.handles[*at].clone()).collect();
        let deadline = Instant::now() + self.config.topology_timeout;
        let mut body = Body::new(&known::INFO);
        body.push(b"replication");
        let options = SendOptions::new(deadline);
        let rx = primary.mux(None).submit(&body, options).ok()?;
        Some(Box::pin(async move {
            let Ok(Ok(reply)) = rx.await else { return };
            let info = reply.as_str().and_then(ReplicationInfo::parse);
            for replica in replicas {
                let info = info.as_ref();
                replica.info.set_lag(info.and_then(|info| replica_lag(info, replica.addr())));
            }
        }))
    }
}
