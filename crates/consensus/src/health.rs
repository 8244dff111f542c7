//! Decides which running nodes are *sick*: unable to commit as a primary.
//!
//! Each node diagnoses itself, and reports the result in its heartbeats. Only a node that is healthy
//! acts on such a report, so no role changes while all nodes are equally sick.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tsubame_cluster::NodeId;

use crate::election::Answers;

/// Why a node could not commit as a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Fault {
    #[error("its disk is failing or does not respond")]
    Disk,
    #[error("a worker is stalled")]
    Stalled,
    #[error("it cannot save a snapshot, and therefore refuses writes")]
    Snapshot,
    #[error("it reaches too few working nodes of its shard")]
    Peers,
    #[error("too few nodes of its shard reach its client port")]
    ClientPort,
}

/// What a node knows about its own health and that of the nodes to which it sends heartbeats.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub(crate) fault: Option<Fault>,
    pub(crate) heartbeats: Failures,
    /// Connections to the client ports in this shard.
    pub(crate) probes: Failures,
    /// The term and offset at which the last probe has found the stream overdue, and its time.
    pub(crate) overdue: Option<((u64, u64), u64)>,
    /// This node's announced client address accepts its connections, but does not answer.
    pub(crate) is_own_port_silent: bool,
    /// The nodes that report a fault while this one has none.
    reports: Failures,
    now_ms: u64,
    timeout_ms: u64,
}

/// For each node, the monotonic time since which something has failed without interruption.
#[derive(Debug, Default)]
pub(crate) struct Failures(BTreeMap<NodeId, u64>);

impl Fault {
    /// Returns the value of `cluster_node_fault` in `CLUSTER INFO`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Stalled => "stalled",
            Self::Snapshot => "snapshot",
            Self::Peers => "peers",
            Self::ClientPort => "client-port",
        }
    }

    /// Returns `true` if the node is of no use as a replica or a voter either.
    pub fn is_disabling(self) -> bool {
        matches!(self, Self::Disk | Self::Stalled)
    }
}

impl Failures {
    /// Records the result of an attempt that began at `started_ms`.
    pub(crate) fn record(&mut self, node: NodeId, has_failed: bool, started_ms: u64) {
        match has_failed {
            true => _ = self.0.entry(node).or_insert(started_ms),
            false => _ = self.0.remove(&node),
        }
    }

    pub(crate) fn contains(&self, node: &NodeId) -> bool {
        self.0.contains_key(node)
    }
}

impl Health {
    /// Records this node's fault, and compares it with those of the others. Called at every tick.
    pub(crate) fn update(
        &mut self,
        fault: Option<Fault>,
        answers: &Answers,
        now_ms: u64,
        timeout_ms: u64,
    ) {
        (self.fault, self.now_ms, self.timeout_ms) = (fault, now_ms, timeout_ms);
        for (node, (status, _)) in answers {
            self.reports.record(*node, fault.is_none() && status.fault.is_some(), self.now_ms);
        }
    }

    /// Forgets the nodes that `is_kept` rejects.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        for failures in [&mut self.heartbeats, &mut self.probes, &mut self.reports] {
            failures.0.retain(|node, _| is_kept(node));
        }
    }

    /// Returns a fault unless enough of its `peers` could replicate `me` for `copies` copies. Even a
    /// primary that needs no replica must be reachable by one, which stands for its clients.
    pub(crate) fn network_fault(
        &self,
        me: &NodeId,
        peers: &BTreeSet<NodeId>,
        copies: usize,
        answers: &Answers,
    ) -> Option<Fault> {
        let answering =
            peers.iter().filter(|it| !self.is_silent(it)).filter_map(|it| answers.get(it));
        let usable =
            answering.filter(|it| copies < 2 || !it.0.fault.is_some_and(Fault::is_disabling));
        let needed = copies.saturating_sub(1).max(peers.len().min(1));
        if usable.clone().count() < needed {
            return Some(Fault::Peers);
        }
        // A node whose heartbeats fail discards its probes, so it cannot contradict the others.
        let is_disputed = usable.clone().any(|it| it.0.closed_ports.contains(me));
        let witnesses = usable.filter(|it| !is_disputed || it.0.fault != Some(Fault::Peers));
        let reaching = witnesses.filter(|it| !it.0.closed_ports.contains(me)).count();
        (reaching < needed || self.is_own_port_silent).then_some(Fault::ClientPort)
    }

    /// Returns `true` if the node has been sick for half the node timeout, and this one has not. A
    /// common fault does not begin or end on all nodes at the same instant.
    pub(crate) fn is_sicker(&self, node: &NodeId) -> bool {
        self.has_lasted(&self.reports, node, self.timeout_ms / 2)
    }

    pub(crate) fn is_silent(&self, node: &NodeId) -> bool {
        self.has_lasted(&self.heartbeats, node, self.timeout_ms / 2)
    }

    /// Returns `true` if the node has not answered for the whole node timeout.
    pub(crate) fn is_down(&self, node: &NodeId) -> bool {
        self.has_lasted(&self.heartbeats, node, self.timeout_ms)
    }

    /// Returns the nodes whose client ports this node cannot reach.
    pub(crate) fn closed_ports(&self) -> Vec<NodeId> {
        let failing = self.probes.0.keys().copied();
        failing.filter(|node| self.has_lasted(&self.probes, node, self.timeout_ms / 2)).collect()
    }

    fn has_lasted(&self, failures: &Failures, node: &NodeId, duration_ms: u64) -> bool {
        failures.0.get(node).is_some_and(|since_ms| since_ms + duration_ms <= self.now_ms)
    }
}
