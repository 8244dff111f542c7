//! A log of cluster and replication events as seen by this node, so that a failover can be reviewed
//! afterwards.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use tsubame_base::sys::unix_ms;
use tsubame_cluster::message::NodeFlags;
use tsubame_cluster::node::{Node, NodeKey};
use tsubame_cluster::state::Cluster;
use tsubame_cluster::{ClusterHandle, SLOTS};

use crate::server::Server;
use crate::server::replication::{LinkState, ReplicaState};

/// Number of events kept.
const EVENTS_MAX: usize = 400;

/// Slot moves between the same two nodes within this interval are merged into one event.
const SLOT_MOVE_MERGE_MS: u64 = 10_000;

/// The severity of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Good,
    Info,
    Warning,
    Bad,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Event {
    id: u64,
    /// When the event started (`at`) and was last extended (`until`), in Unix milliseconds.
    at: u64,
    until: u64,
    tone: Severity,
    text: String,
    /// For a slot move: the source, the target and the number of slots so far.
    #[serde(skip)]
    slots: Option<(Option<NodeKey>, Option<NodeKey>, usize)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Reachable,
    Suspected,
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct NodeView {
    name: String,
    health: Health,
    /// The primary that this node replicates, or `None` for a primary.
    primary: Option<NodeKey>,
    is_primary: bool,
}

impl NodeView {
    fn new(node: &Node) -> Self {
        let health = match node {
            _ if node.has_flag(NodeFlags::FAIL) => Health::Failed,
            _ if node.has_flag(NodeFlags::PFAIL) => Health::Suspected,
            _ => Health::Reachable,
        };
        let name = match node.announce.human_nodename.as_str() {
            "" if node.has_flag(NodeFlags::MYSELF) => "this node".to_owned(),
            "" if node.address.ip.contains(':') => {
                format!("[{}]:{}", node.address.ip, node.address.port)
            }
            "" => format!("{}:{}", node.address.ip, node.address.port),
            name => name.to_owned(),
        };
        Self { name, health, primary: node.replica_of, is_primary: node.is_primary() }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct ClusterView {
    is_ok: bool,
    nodes: BTreeMap<NodeKey, NodeView>,
    owners: Vec<Option<NodeKey>>,
    version: u64,
}

impl ClusterView {
    fn new(cluster: &Cluster, before: Option<&Self>) -> Self {
        let version = cluster.version();
        let nodes = cluster.nodes().filter(|(_, node)| !node.has_flag(NodeFlags::HANDSHAKE));
        Self {
            is_ok: cluster.is_ok(),
            nodes: nodes.map(|(key, node)| (key, NodeView::new(node))).collect(),
            owners: match before {
                Some(before) if before.version == version => before.owners.clone(),
                _ => (0..SLOTS).map(|slot| cluster.owner(slot)).collect(),
            },
            version,
        }
    }

    fn name(&self, key: Option<NodeKey>) -> &str {
        match key {
            Some(key) => self.nodes.get(&key).map_or("a removed node", |node| &node.name),
            None => "(unassigned)",
        }
    }
}

/// The replication links of this server.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ReplicationView {
    /// The address of its primary and the status of that link.
    primary: Option<(String, LinkStatus)>,
    replicas: Vec<(String, ReplicaState)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkStatus {
    Down,
    Syncing,
    Up,
}

impl ReplicationView {
    fn new(server: &Server) -> Self {
        let primary = server.replication.primary().map(|primary| {
            let link = match primary.link.state {
                LinkState::Connected => LinkStatus::Up,
                LinkState::Sync { .. } => LinkStatus::Syncing,
                _ => LinkStatus::Down,
            };
            (format!("{}:{}", primary.host, primary.port), link)
        });
        let replicas = server.replication.replicas();
        let replicas = replicas.iter();
        let replicas =
            replicas.map(|replica| (format!("{}:{}", replica.ip, replica.port), replica.state()));
        Self { primary, replicas: replicas.collect() }
    }
}

/// The recent events, and the last observed state from which new ones are derived.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    events: VecDeque<Event>,
    count: u64,
    /// A replication group uses the cluster bus, but its users know no slots.
    is_group: bool,
    cluster: Option<ClusterView>,
    replication: Option<ReplicationView>,
}

impl EventLog {
    /// Records events for all changes since the last call. Called several times per second.
    pub(super) fn poll(&mut self, server: &Server) {
        let now = unix_ms();
        self.is_group = server.is_group();
        if let Some(handle) = server.cluster() {
            self.poll_cluster(handle, now);
        }
        let replication = ReplicationView::new(server);
        if let Some(before) = self.replication.replace(replication.clone()) {
            self.compare_replication(&before, &replication, now);
        }
    }

    fn poll_cluster(&mut self, handle: &ClusterHandle, now: u64) {
        let current = handle
            .with_deferred_save(|cluster, _| ClusterView::new(cluster, self.cluster.as_ref()));
        if let Some(before) = self.cluster.take()
            && before != current
        {
            self.compare_clusters(&before, &current, now);
        }
        self.cluster = Some(current);
    }

    /// Returns the events that were added or extended after `since` (Unix milliseconds).
    pub(super) fn since(&self, since: u64) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(move |event| event.until > since)
    }

    fn add(&mut self, now: u64, tone: Severity, text: String) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.count += 1;
        let text = match text.strip_prefix("this ") {
            Some(rest) => format!("This {rest}"),
            None => text,
        };
        let event = Event { id: self.count, at: now, until: now, tone, text, slots: None };
        self.events.push_back(event);
    }

    fn compare_clusters(&mut self, before: &ClusterView, current: &ClusterView, now: u64) {
        let whole = if self.is_group { "group" } else { "cluster" };
        for (key, node) in &current.nodes {
            let name = &node.name;
            let Some(old) = before.nodes.get(key) else {
                self.add(now, Severity::Info, format!("{name} joined the {whole}"));
                continue;
            };
            match (old.health, node.health) {
                (old, new) if old == new => {}
                (_, Health::Suspected) => {
                    self.add(now, Severity::Warning, format!("{name} is not responding"));
                }
                (_, Health::Failed) => {
                    self.add(
                        now,
                        Severity::Bad,
                        format!("{name} was marked as failed by the majority"),
                    );
                }
                (_, Health::Reachable) => {
                    self.add(now, Severity::Good, format!("{name} is responding again"));
                }
            }
            if node.is_primary && !old.is_primary {
                let old = before.name(old.primary);
                self.add(
                    now,
                    Severity::Good,
                    format!("{name} was promoted to primary; it was a replica of {old}"),
                );
            } else if !node.is_primary && node.primary.is_some() && node.primary != old.primary {
                let new = current.name(node.primary);
                self.add(now, Severity::Info, format!("{name} is now a replica of {new}"));
            }
        }
        for (key, node) in &before.nodes {
            if !current.nodes.contains_key(key) {
                self.add(
                    now,
                    Severity::Info,
                    format!("{} was removed from the {whole}", node.name),
                );
            }
        }
        let mut moved: BTreeMap<(Option<NodeKey>, Option<NodeKey>), usize> = BTreeMap::new();
        for (from, to) in before.owners.iter().zip(&current.owners).filter(|(from, to)| from != to)
        {
            *moved.entry((*from, *to)).or_default() += 1;
        }
        if !self.is_group {
            for ((from, to), count) in moved {
                self.record_slot_move(current, (from, to), count, now);
            }
        }
        if before.is_ok != current.is_ok {
            match current.is_ok {
                true if self.is_group => self.add(now, Severity::Good, "The group is up".into()),
                true => self.add(now, Severity::Good, "The cluster serves all slots".into()),
                false => self.add(now, Severity::Bad, format!("The {whole} is down")),
            }
        }
    }

    fn record_slot_move(
        &mut self,
        current: &ClusterView,
        (from, to): (Option<NodeKey>, Option<NodeKey>),
        count: usize,
        now: u64,
    ) {
        let is_same = |event: &Event| {
            event.until + SLOT_MOVE_MERGE_MS > now
                && event.slots.is_some_and(|(old_from, old_to, _)| (old_from, old_to) == (from, to))
        };
        let known = self.events.iter().rposition(is_same);
        let count = count + known.and_then(|at| self.events[at].slots).map_or(0, |slots| slots.2);
        let slots = if count == 1 { "1 slot".to_owned() } else { format!("{count} slots") };
        let text = format!("{slots} moved from {} to {}", current.name(from), current.name(to));
        let at = known.unwrap_or_else(|| {
            self.add(now, Severity::Info, String::new());
            self.events.len() - 1
        });
        let event = &mut self.events[at];
        (event.until, event.text, event.slots) = (now, text, Some((from, to, count)));
    }

    fn compare_replication(
        &mut self,
        before: &ReplicationView,
        current: &ReplicationView,
        now: u64,
    ) {
        match (&before.primary, &current.primary) {
            (old, new) if old == new => {}
            (Some(_), None) => self.add(now, Severity::Good, "This node now accepts writes".into()),
            (old, Some((name, link))) => {
                if old.as_ref().is_none_or(|(old, _)| old != name) {
                    self.add(now, Severity::Info, format!("This node now replicates {name}"));
                }
                let previous = old.as_ref().map_or(LinkStatus::Down, |(_, link)| *link);
                match link {
                    _ if previous == *link => {}
                    LinkStatus::Down => {
                        self.add(now, Severity::Warning, format!("The link to {name} is down"));
                    }
                    LinkStatus::Syncing => {
                        self.add(now, Severity::Info, format!("Full sync from {name} started"))
                    }
                    LinkStatus::Up => self.add(now, Severity::Good, format!("In sync with {name}")),
                }
            }
            (None, None) => {}
        }
        for (name, state) in &current.replicas {
            let previous =
                before.replicas.iter().find(|(old, _)| old == name).map(|(_, state)| *state);
            if previous != Some(*state) {
                match state {
                    ReplicaState::Online => {
                        self.add(now, Severity::Good, format!("Replica {name} is in sync"));
                    }
                    ReplicaState::WaitSnapshotEnd => {
                        self.add(
                            now,
                            Severity::Info,
                            format!("Replica {name} started a full sync"),
                        );
                    }
                    ReplicaState::WaitSnapshotStart | ReplicaState::SendBulk => {}
                }
            }
        }
        for (name, _) in &before.replicas {
            if !current.replicas.iter().any(|(new, _)| new == name) {
                self.add(now, Severity::Warning, format!("Replica {name} disconnected"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, primary: Option<u32>) -> NodeView {
        NodeView {
            name: name.into(),
            health: Health::Reachable,
            primary: primary.map(NodeKey),
            is_primary: primary.is_none(),
        }
    }

    /// Two primaries, `a` and `b`, and a replica of `a`.
    fn cluster() -> ClusterView {
        let nodes = [node("a", None), node("b", None), node("this node", Some(0))];
        ClusterView {
            is_ok: true,
            nodes: (0..).map(NodeKey).zip(nodes).collect(),
            owners: (0..SLOTS).map(|slot| Some(NodeKey(u32::from(slot >= 100)))).collect(),
            version: 1,
        }
    }

    fn check(steps: &[ClusterView], expected: &[&str]) {
        let mut events = EventLog::default();
        for (pair, now) in steps.windows(2).zip(1..) {
            events.compare_clusters(&pair[0], &pair[1], now * 1000);
        }
        let texts: Vec<&str> = events.since(0).map(|event| event.text.as_str()).collect();
        assert_eq!(texts, expected);
    }

    #[test]
    fn failover_is_reported_step_by_step() {
        let (mut silent, mut failed) = (cluster(), cluster());
        silent.nodes.get_mut(&NodeKey(0)).expect("there").health = Health::Suspected;
        failed.nodes.get_mut(&NodeKey(0)).expect("there").health = Health::Failed;
        failed.is_ok = false;
        let mut healed = cluster();
        healed.nodes.get_mut(&NodeKey(0)).expect("there").health = Health::Failed;
        healed.nodes.insert(NodeKey(2), node("this node", None));
        healed.owners[..100].fill(Some(NodeKey(2)));
        let texts = [
            "a is not responding",
            "a was marked as failed by the majority",
            "The cluster is down",
            "This node was promoted to primary; it was a replica of a",
            "100 slots moved from a to this node",
            "The cluster serves all slots",
        ];
        check(&[cluster(), silent, failed, healed], &texts);
    }

    #[test]
    fn slot_moves_between_the_same_nodes_are_merged() {
        let moved = |count: usize| {
            let mut cluster = cluster();
            cluster.owners[..count].fill(Some(NodeKey(1)));
            cluster
        };
        check(&[moved(0), moved(1)], &["1 slot moved from a to b"]);
        check(&[moved(0), moved(1), moved(30), moved(40)], &["40 slots moved from a to b"]);
        let both_ways = ["20 slots moved from a to b", "20 slots moved from b to a"];
        check(&[moved(0), moved(20), moved(0)], &both_ways);
    }

    #[test]
    fn only_the_latest_events_are_kept() {
        let mut events = EventLog::default();
        for number in 0..=EVENTS_MAX as u64 {
            events.add(number, Severity::Info, number.to_string());
        }
        assert_eq!(events.since(0).count(), EVENTS_MAX);
        assert_eq!(events.events[0].text, "1");
    }
}
