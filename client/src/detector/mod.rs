//! The failure detector: one monitor per node, which serves every kind of connection.
//!
//! The shared connection of a node is the sensor. A node is *suspect* while that connection is
//! silent or cannot be opened. Blocked commands, subscriptions and cached values produce no
//! traffic, so the monitor sends a heartbeat on their behalf. While a node is suspect, the monitor
//! looks for its successor. Finding one revokes all connections to the old server.
//!
//! All rates depend only on time, never on the number of requests. The detector does not request
//! the topology: it raises hints, like any request.

mod anonymous;
mod publish;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use rand::seq::IteratorRandom;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::addr::NodeAddr;
use crate::error::ServerError;
use crate::net::{ConnectOptions, dial};
use crate::node::{Mux, NodeHandle, SendOptions, Standing, Usage};
use crate::protocol::HelloReply;
use crate::request::Body;
use crate::slot::Slot;
use crate::table::known;
use crate::topology::hints::Hint;
use crate::topology::rate_limiter::REFILL_INTERVAL;
use crate::topology::{Candidate, Kind, Node, Snapshot};
use crate::value::Value;
use crate::view::{Core, View};

pub(crate) use publish::PublishCheck;

/// The minimum time between two checks of a node.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// During a long outage, the time between checks is this fraction of its duration, up to
/// [`REFILL_INTERVAL`].
const OUTAGE_FRACTION: u32 = 60;
/// The minimum time between two connections that look for the primary behind an address.
const DIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The time between hints if only a topology request can find the successor.
const HINT_INTERVAL: Duration = Duration::from_secs(1);
/// The number of heartbeats per `unresponsive_after`.
const HEARTBEATS: u32 = 3;

/// Starts a monitor for each node that the registry creates.
pub(crate) fn start(core: &Arc<Core>, mut nodes: mpsc::UnboundedReceiver<Weak<NodeHandle>>) {
    let detector = Arc::new(Detector { core: core.clone(), is_key_probe_denied: false.into() });
    core.detector.get_or_init(|| Arc::downgrade(&detector));
    core.lifecycle.spawn(async move {
        while let Some(node) = nodes.recv().await {
            detector.core.lifecycle.spawn(Monitor::new(detector.clone()).run(node));
        }
    });
}

pub(crate) struct Detector {
    core: Arc<Core>,
    /// Whether the servers reject the probe with a key, as for a user with key patterns.
    is_key_probe_denied: AtomicBool,
}

/// Whether a node is asked about itself, or about a suspect primary.
#[derive(PartialEq)]
enum Probe {
    Heartbeat,
    Witness,
}

struct Monitor {
    detector: Arc<Detector>,
    /// A key of the node's shard. It need not exist.
    key: Option<String>,
    heartbeat_at: Option<Instant>,
    /// The number of replies that the node will have sent if only heartbeats follow.
    idle_replies: u64,
    suspect_since: Option<Instant>,
    hinted_at: Option<Instant>,
    /// Held while [`anonymous`] watches the node.
    watch_permit: Arc<Semaphore>,
}

impl Monitor {
    fn new(detector: Arc<Detector>) -> Self {
        let (key, heartbeat_at, idle_replies, suspect_since, hinted_at) = Default::default();
        let watch_permit = Arc::new(Semaphore::new(1));
        Self { detector, key, heartbeat_at, idle_replies, suspect_since, hinted_at, watch_permit }
    }

    /// Runs until the node is dropped.
    async fn run(mut self, node: Weak<NodeHandle>) {
        let Some(info) = node.upgrade().map(|node| node.info.clone()) else { return };
        loop {
            match (self.suspect_since, self.heartbeat_at) {
                (Some(since), _) => {
                    let interval = (since.elapsed() / OUTAGE_FRACTION).min(REFILL_INTERVAL);
                    sleep(interval.saturating_sub(CHECK_INTERVAL)).await;
                }
                (None, Some(at)) => drop(timeout_at(at, info.health.changed()).await),
                (None, None) => info.health.changed().await,
            }
            let Some(node) = node.upgrade().filter(|node| !node.is_retired()) else { return };
            self.check(node).await;
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check(&mut self, node: Arc<NodeHandle>) {
        let core = self.detector.core.clone();
        let view = core.view.load_full();
        let entry = view.snapshot.nodes().iter().find(|entry| entry.addr == *node.addr());
        node.pool.close_expired();
        self.key = select_key(&view.snapshot, entry, self.key.take());
        self.send_heartbeat(&node);
        anonymous::watch_if_needed(&core, &node, &self.watch_permit);
        let is_demoted = node.info.health.take_demotion() && entry.is_some_and(|it| !it.replica);
        let is_suspect = node.is_suspect();
        if is_suspect {
            self.suspect_since.get_or_insert_with(Instant::now);
        } else {
            (self.suspect_since, self.hinted_at) = (None, None);
        }
        if !is_suspect && !is_demoted {
            return;
        }
        match (entry, view.snapshot.kind()) {
            // Nothing routes to the node. Dropping its handle ends the attempts to reconnect.
            (None, _) if !view.is_redirected_to(&node) && !node.info.health.is_held() => {
                core.registry.remove_if_unused(&node);
            }
            (Some(Node { replica: true, .. }), _) => self.hint(REFILL_INTERVAL),
            (Some(entry), Kind::Cluster) if is_suspect && self.ask_witnesses(&view, entry) => {
                // This leaves tokens for the moment at which a witness names another owner.
                self.hint(2 * REFILL_INTERVAL);
            }
            (Some(_), Kind::Standalone) if !core.config.uses_sentinel() => {
                if core.config.seeds.source.is_some() || node.mux(None).is_down() {
                    self.hint(HINT_INTERVAL);
                }
                drop(view);
                tokio::join!(find_primary(&core, node, is_demoted), sleep(DIAL_INTERVAL));
            }
            _ => self.hint(HINT_INTERVAL),
        }
    }

    /// Sends a heartbeat if one is due, and schedules the next one.
    fn send_heartbeat(&mut self, node: &Arc<NodeHandle>) {
        let health = &node.info.health;
        let is_needed = health.has_listeners() || health.needs_heartbeat() || !health.is_serving();
        // A demoted standalone server still serves reads, so only its role shows that a client
        // which sends nothing else has to move.
        let checks_role = node.info.is_movable() && node.muxes().any(|mux| mux.is_connected());
        let replies = node.muxes().map(|mux| mux.successes()).sum();
        let is_in_use = checks_role && replies > self.idle_replies;
        let now = Instant::now();
        // The first heartbeat goes out at once, so that it reaches the same server as its listener.
        let is_first = is_needed && self.heartbeat_at.is_none();
        let is_due = self.heartbeat_at.take_if(|at| *at <= now).is_some();
        if is_first || (is_due && (is_needed || is_in_use)) {
            health.clear_heartbeat_request();
            self.idle_replies = replies;
            for mux in node.heartbeat_muxes() {
                let is_sent = self.detector.probe(node, mux, self.key.as_deref(), Probe::Heartbeat);
                self.idle_replies += u64::from(is_sent);
            }
        }
        if is_needed || checks_role {
            let interval = self.detector.core.config.unresponsive_after / HEARTBEATS;
            self.heartbeat_at.get_or_insert(now + interval);
        }
    }

    /// Asks the replicas of a suspect primary who owns its slots. Without a usable replica, asks
    /// any other node. Returns `false` if there is no node to ask.
    fn ask_witnesses(&self, view: &View, primary: &Node) -> bool {
        let replicas = view.snapshot.shards()[primary.shard].replicas.iter();
        let mut witnesses: Vec<_> =
            replicas.map(|at| &view.handles[*at]).filter(|node| !node.is_suspect()).collect();
        if witnesses.is_empty() && !self.detector.is_key_probe_denied.load(Ordering::Relaxed) {
            let others = || view.handles.iter().filter(|node| !node.is_suspect());
            let connected = others().filter(|node| node.mux(None).is_connected());
            let rng = &mut rand::rng();
            witnesses.extend(connected.choose(rng).or_else(|| others().choose(rng)));
        }
        for witness in &witnesses {
            let is_sent = self.detector.probe(
                witness,
                witness.mux(None),
                self.key.as_deref(),
                Probe::Witness,
            );
            self.detector.core.counters.probes.add(is_sent.into());
        }
        !witnesses.is_empty()
    }

    /// Requests a topology refresh, at most once per `interval` of an outage.
    fn hint(&mut self, interval: Duration) {
        if self.hinted_at.is_none_or(|at| at.elapsed() >= interval) {
            self.hinted_at = Some(Instant::now());
            self.detector.core.hints.raise(Hint::Unreachable);
        }
    }
}

impl Detector {
    /// Asks `node` who owns `key`, or without a key for its role, and handles the reply in the
    /// background. Returns `false` if `mux` is suspect or still awaits the reply to another probe.
    fn probe(
        self: &Arc<Self>,
        node: &Arc<NodeHandle>,
        mux: &Arc<Mux>,
        key: Option<&str>,
        kind: Probe,
    ) -> bool {
        let permit = mux.probe_permit.clone().try_acquire_owned();
        let Some(permit) = permit.ok().filter(|_| !mux.is_suspect()) else { return false };
        let slot = key.map(|key| Slot::of(key.as_bytes()));
        let key = key.filter(|_| !self.is_key_probe_denied.load(Ordering::Relaxed));
        let mut bodies = vec![probe_command(key)];
        if kind == Probe::Heartbeat && slot.is_some() && key.is_none() {
            // The role does not show whether the node still belongs to its cluster.
            bodies.push(Body::new(&known::CLUSTER_INFO));
        }
        let pending = mux.submit_many(bodies.iter(), self.probe_options());
        let (detector, node) = (self.clone(), Arc::downgrade(node));
        self.core.lifecycle.spawn(async move {
            if let ((replies, None), Some(node)) = (pending.replies().await, node.upgrade()) {
                let refusal = replies.get(1).and_then(refusal_from_info);
                detector.handle_reply(&node, slot, refusal.as_ref().unwrap_or(&replies[0]));
            }
            drop(permit);
        });
        true
    }

    /// A probe outlasts `unresponsive_after`, so that the silence lasts for several checks.
    fn probe_options(&self) -> SendOptions<'static> {
        let patience = self.core.config.unresponsive_after;
        SendOptions::new(Instant::now() + patience + patience / HEARTBEATS)
    }

    fn handle_reply(&self, node: &NodeHandle, slot: Option<Slot>, reply: &Value) {
        let hello = matches!(reply, Value::Map(_)).then(|| HelloReply::parse(reply));
        let Some(slot) = slot else {
            return hello.iter().for_each(|hello| node.info.report_role(hello));
        };
        let view = self.core.view.load_full();
        let Some(shard) = view.snapshot.shard_of(slot) else { return };
        let expected = &view.handles[shard.primary];
        let is_primary = expected.addr() == node.addr();
        let is_replica = shard.replicas.iter().any(|at| view.handles[*at].addr() == node.addr());
        let owner = match reply {
            Value::Error(error) if error.is_slot_not_served() => match is_primary || is_replica {
                true => return self.set_standing(node, Standing::Removed),
                false => None,
            },
            Value::Error(error) => match error.code() {
                "CLUSTERDOWN" if is_primary => return self.set_standing(node, Standing::Down),
                "MOVED" => error.redirection(node.addr()).map(|(_, owner)| owner),
                "ASK" => Some(node.addr().clone()),
                "NOPERM" | "ERR" => return self.is_key_probe_denied.store(true, Ordering::Relaxed),
                _ => return,
            },
            _ if hello.is_some_and(|hello| hello.is_replica) => {
                Some(expected.addr().clone()).filter(|owner| owner != node.addr())
            }
            _ => Some(node.addr().clone()),
        };
        self.set_standing(node, Standing::Serving);
        // Only a replica's own claim promotes it, because a third node may be out of date.
        let is_known = owner.as_ref() == Some(expected.addr())
            || (owner.as_ref() == Some(node.addr())
                && expected.is_suspect()
                && self.core.promote(expected.addr(), node.addr()));
        if !is_known {
            self.core.hints.raise(Hint::Moved);
        }
    }

    /// Records a change of standing. The cache and the subscribers of a removed node would wait for
    /// messages that it no longer receives.
    fn set_standing(&self, node: &NodeHandle, standing: Standing) {
        if !node.info.health.set_standing(standing) {
            return;
        }
        node.info.health.wake();
        if matches!(standing, Standing::Removed) {
            let grace = self.core.config.unresponsive_after;
            node.revoke(grace, |it| matches!(it.usage, Usage::Subscription | Usage::Tracking));
        }
    }
}

/// Returns a key in the shard of a node, preferably `previous`. Outside a cluster, there is none.
fn select_key(
    snapshot: &Snapshot,
    entry: Option<&Node>,
    previous: Option<String>,
) -> Option<String> {
    let entry = entry.filter(|_| snapshot.kind() == Kind::Cluster)?;
    let primary = Some(snapshot.shards()[entry.shard].primary);
    let new_keys = (0..u32::MAX).map(|n| format!("tsubame-client:probe:{n}"));
    let mut keys = previous.into_iter().chain(new_keys);
    keys.find(|key| snapshot.primary_of(Slot::of(key.as_bytes())) == primary)
}

/// Returns the command that asks who owns `key`, or without a key for the role.
fn probe_command(key: Option<&str>) -> Body {
    // Unlike other reads, `MEMORY USAGE` does not count as a miss in the server's statistics.
    let mut body = Body::new(if key.is_some() { &known::MEMORY_USAGE } else { &known::HELLO });
    body.push(key.unwrap_or("3").as_bytes());
    body
}

/// Returns the error with which a node that reports this `CLUSTER INFO` would answer a key.
fn refusal_from_info(info: &Value) -> Option<Value> {
    let causes = [
        ("cluster_slots_assigned:0", "CLUSTERDOWN Hash slot not served"),
        ("cluster_state:fail", "CLUSTERDOWN The cluster is down"),
    ];
    let info = info.as_str()?;
    let (_, error) = causes.iter().find(|(cause, _)| info.lines().any(|line| line == *cause))?;
    Some(Value::Error(ServerError::new(error.as_bytes())))
}

/// Looks for the primary of a standalone deployment with new connections: behind the node's own
/// address, which may be a proxy or a name that has moved, and behind the other seeds.
async fn find_primary(core: &Core, node: Arc<NodeHandle>, is_demoted: bool) {
    let config = &core.config;
    let options = ConnectOptions { requires_primary: true, identifies: true, ..Default::default() };
    let connect = |addr: NodeAddr| async move {
        let connection = timeout(config.connect_timeout, dial(&addr, config, options)).await;
        Some((connection.ok()?.ok()?.server, addr))
    };
    // A connection that is down makes its own attempts. A server that is merely silent may be slow,
    // and another seed may be an unrelated primary.
    let is_down = node.mux(None).is_down();
    let own = Some(node.addr()).filter(|_| !is_down);
    let seeds = config.seeds.fixed.iter().filter(|seed| *seed != node.addr());
    if let Some(addr) = own
        && let Some((server, _)) = connect(addr.clone()).await
    {
        // Without an identity, only a demotion proves that the connections lead to another server.
        let grace = if node.is_suspect() { Duration::ZERO } else { config.unresponsive_after };
        return node.revoke(grace, |it| it.server.differs_from(&server).unwrap_or(is_demoted));
    }
    let mut attempts: FuturesUnordered<_> =
        seeds.filter(|_| is_down || is_demoted).cloned().map(connect).collect();
    while let Some(attempt) = attempts.next().await {
        if let Some((_, addr)) = attempt {
            return core.switch_primary(&Candidate::standalone(addr));
        }
    }
}
