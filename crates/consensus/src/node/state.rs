//! The mutable state of the service, and the decisions that depend only on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tsubame_cluster::NodeId;
use tsubame_cluster::message::NodeFlags;
use tsubame_cluster::state::{Cluster, ReplState};

use super::Admission;
use super::incarnation::{Mark, NodeFile};
use crate::clock::ShardClock;
use crate::election::{Answers, Confirmation, Election};
use crate::env;
use crate::env::{set_clock_offset, system_ms, unix_ms};
use crate::health::{Fault, Health};
use crate::message::{Leadership, Origin, Startup, Status};
use crate::metadata::{Candidate, Member, Metadata, Mode, Shard};
use crate::shared::SharedConfig;
use crate::term::{Term, VOTER_LEASE_MS};

pub(super) struct State {
    pub(super) view: View,
    pub(super) run: u64,
    /// `None` while the data is being loaded at startup.
    pub(super) incarnation: Option<u64>,
    /// Set while an incarnation that has survived a restart may not be elected.
    pub(super) unconfirmed: Option<Confirmation>,
    /// `None` while the data is being loaded at startup.
    pub(super) origin: Option<Origin>,
    pub(super) mark: Mark,
    /// The highest offset that this incarnation has acknowledged since the process started.
    pub(super) acked: u64,
    /// The newest metadata that this node knows.
    pub(super) metadata: Option<Arc<Metadata>>,
    /// The metadata that the slot map and the role of the server reflect.
    pub(super) applied: Option<Arc<Metadata>>,
    /// `false` if an earlier run of this node may have acted on newer metadata.
    pub(super) is_current: bool,
    pub(super) frozen_topology: Option<(u64, u64)>,
    /// Set from the start of a term until the server has left it.
    pub(super) term: Option<Term>,
    /// The last term that this process has started. It never starts a term twice.
    pub(super) started_term: u64,
    /// When this node learned of the current term of its shard.
    pub(super) term_learned_ms: u64,
    pub(super) promise: Option<Promise>,
    /// The longest promise that this node would keep after a restart.
    pub(super) promise_ms_max: u64,
    pub(super) clock: ShardClock,
    pub(super) election: Election,
    pub(super) candidacy: Candidacy,
    /// This node last ran for election only because no node that allows a failover could.
    pub(super) is_interim: bool,
    pub(super) answers: Answers,
    pub(super) health: Health,
    /// Since when this node has been trying to save its state file.
    pub(super) unsaved_ms: Option<u64>,
    /// Since when this primary has wanted to remove the last replica that could take over.
    pub(super) last_removal_ms: Option<u64>,
    /// When the shard last had a usable primary, as far as this node knows.
    pub(super) served_ms: u64,
    /// No copy of the shard has all committed writes.
    pub(super) is_data_lost: bool,
    /// The process has started without metadata.
    pub(super) is_new: bool,
    pub(super) has_been_ready: bool,
    /// The nodes that refused the connection for the last heartbeat.
    pub(super) not_running: BTreeSet<NodeId>,
    /// The slot migrations for which commands are suspended, and whether each is still wanted.
    pub(super) fences: BTreeMap<NodeId, bool>,
    /// The last result that was published for clients, and when they last needed no wait.
    pub(super) admission: Admission,
    pub(super) admitted_ms: u64,
    /// For each section, the version of the shared configuration that the server uses.
    pub(super) shared_applied: [u64; 3],
}

/// This node's last proposal to elect itself. It can commit for as long as the record of the shard
/// has the given version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Candidacy {
    None,
    Proposed(u64),
    /// The node waits to discard its data.
    Withdrawn(u64),
}

/// This node does not act as a primary before `until_ms`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Promise {
    pub(super) until_ms: u64,
    /// The only node that can rely on the promise, if that is known.
    pub(super) to: Option<NodeId>,
}

/// A copy of the state of gossip and replication, which is refreshed at each tick.
pub(super) struct View {
    pub(super) me: NodeId,
    pub(super) shard: NodeId,
    pub(super) is_primary: bool,
    pub(super) timeout_ms: u64,
    pub(super) allows_failover: bool,
    pub(super) is_failover_requested: bool,
    pub(super) is_taking_over: bool,
    pub(super) is_primary_leaving: bool,
    pub(super) is_settled: bool,
    /// The owner of slot 0.
    pub(super) owner: Option<NodeId>,
    pub(super) repl: ReplState,
    /// All nodes with a known address, including this one.
    pub(super) nodes: BTreeMap<NodeId, NodeView>,
    /// Also counts the nodes that are joining, or whose address another node has taken.
    pub(super) node_count: usize,
}

pub(super) struct NodeView {
    pub(super) shard: NodeId,
    pub(super) ip: String,
    pub(super) zone: String,
    pub(super) has_failed: bool,
    pub(super) is_foreign: bool,
    pub(super) is_in_standby_site: bool,
}

impl View {
    pub(super) fn new(cluster: &Cluster, repl: ReplState) -> Self {
        let unknown = NodeFlags::HANDSHAKE.union(NodeFlags::NOADDR);
        let nodes = cluster.nodes().filter(|(_, node)| !node.has_flag(unknown)).map(|(_, node)| {
            let view = NodeView {
                shard: node.shard,
                ip: node.address.ip.clone(),
                zone: node.announce.availability_zone.clone(),
                has_failed: node.has_flag(NodeFlags::FAIL),
                is_foreign: node.is_foreign,
                is_in_standby_site: cluster.is_in_standby_site(node),
            };
            (node.id, view)
        });
        let (me, settings) = (cluster.myself(), cluster.settings());
        Self {
            me: me.id,
            shard: me.shard,
            is_primary: me.is_primary(),
            timeout_ms: settings.node_timeout,
            allows_failover: !settings.replica_no_failover,
            is_failover_requested: cluster.is_manual_failover_ready(),
            is_taking_over: cluster.is_taking_over(),
            is_primary_leaving: cluster.is_primary_leaving(),
            is_settled: cluster.is_settled(),
            owner: cluster.owner(0).map(|owner| cluster.node(owner).id),
            repl,
            nodes: nodes.collect(),
            node_count: cluster.nodes().count(),
        }
    }

    pub(super) fn is_in_standby_site(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|it| it.is_in_standby_site)
    }
}

impl State {
    pub(super) fn new(view: View, file: &NodeFile, now_ms: u64) -> Self {
        let (metadata, local) = (file.metadata().cloned(), file.local());
        let promise_ms = local.promise_ms_max.max(metadata.as_ref().map_or(0, |it| it.lease_ms));
        Self {
            view,
            run: env::random(),
            incarnation: None,
            unconfirmed: None,
            origin: None,
            mark: file.mark(),
            acked: 0,
            is_current: metadata.as_ref().is_none_or(|it| it.mode != Mode::Strong),
            is_new: metadata.is_none(),
            metadata: metadata.map(Arc::new),
            applied: None,
            frozen_topology: None,
            term: None,
            started_term: 0,
            // An earlier run may have made a promise just before it ended.
            promise: Some(Promise { until_ms: now_ms.saturating_add(promise_ms), to: None }),
            promise_ms_max: local.promise_ms_max,
            term_learned_ms: now_ms,
            clock: ShardClock::new(local.clock_offset_ms, system_ms(), now_ms),
            election: Election::default(),
            candidacy: Candidacy::None,
            is_interim: false,
            answers: Answers::new(),
            health: Health::default(),
            unsaved_ms: None,
            last_removal_ms: None,
            served_ms: now_ms,
            is_data_lost: false,
            has_been_ready: false,
            not_running: BTreeSet::new(),
            fences: BTreeMap::new(),
            admission: Admission::Run,
            admitted_ms: now_ms,
            shared_applied: [0; 3],
        }
    }

    pub(super) fn revision(&self) -> u64 {
        self.metadata.as_ref().map_or(0, |metadata| metadata.revision)
    }

    pub(super) fn shared(&self) -> Arc<SharedConfig> {
        self.metadata.as_ref().map(|metadata| metadata.shared.clone()).unwrap_or_default()
    }

    pub(super) fn mode(&self) -> Mode {
        self.metadata.as_ref().map_or(Mode::Async, |metadata| metadata.mode)
    }

    pub(super) fn applied_mode(&self) -> Mode {
        self.applied.as_ref().map_or(Mode::Async, |metadata| metadata.mode)
    }

    pub(super) fn lease_ms(&self) -> u64 {
        self.metadata.as_ref().map_or(0, |metadata| metadata.lease_ms)
    }

    /// Returns the record of this node's shard, if this node may act on it.
    pub(super) fn record(&self) -> Option<&Shard> {
        self.metadata.as_ref().filter(|_| self.is_current)?.shard(&self.view.shard)
    }

    pub(super) fn member(&self) -> Option<Member> {
        Some(Member { node: self.view.me, incarnation: self.incarnation? })
    }

    pub(super) fn candidate(&self) -> Option<Candidate> {
        Some(Candidate { member: self.member()?, run: self.run })
    }

    pub(super) fn is_joining(&self) -> bool {
        self.is_new && !self.has_been_ready
    }

    pub(super) fn is_member(&self) -> bool {
        self.record().zip(self.member()).is_some_and(|(record, me)| record.members.contains(&me))
    }

    /// Returns the term of this primary, unless it has learned of a later one.
    pub(super) fn active_term(&self) -> Option<&Term> {
        let number = self.record()?.term;
        self.term.as_ref().filter(|term| term.record().term == number)
    }

    /// Returns the record if this process has won its term and has not started it yet.
    pub(super) fn won_term(&self) -> Option<&Shard> {
        self.record().filter(|record| {
            Some(record.primary) == self.candidate()
                && record.term > self.started_term
                && self.view.repl.is_promotable
        })
    }

    /// Returns `true` if this process has won a term, and no earlier primary can have a lease.
    pub(super) fn may_start_term(&self, now_ms: u64) -> bool {
        self.won_term().is_some_and(|record| {
            // The server is a primary already only in the first term of its shard.
            self.view.repl.is_primary
                || record.slots.is_empty()
                || self.promise.is_none_or(|promise| now_ms > promise.until_ms)
                    && (!record.follows_voter_lease
                        || now_ms > self.term_learned_ms + VOTER_LEASE_MS)
        })
    }

    /// Returns the other nodes of this shard, according to gossip or the record.
    pub(super) fn shard_peers(&self) -> BTreeSet<NodeId> {
        let by_gossip = self.view.nodes.iter().filter(|(_, node)| node.shard == self.view.shard);
        let recorded = self.record().into_iter().flat_map(Shard::holders);
        let all = by_gossip.map(|(id, _)| *id).chain(recorded.map(|member| member.node));
        all.filter(|id| *id != self.view.me).collect()
    }

    /// Returns `true` if the node reports that it can act neither as a replica nor as a voter.
    pub(super) fn is_disabled(&self, node: &NodeId) -> bool {
        let reported = || self.answers.get(node)?.0.fault;
        (if *node == self.view.me { self.health.fault } else { reported() })
            .is_some_and(Fault::is_disabling)
    }

    /// Returns `true` if the node has answered the last heartbeat, and is not disabled.
    pub(super) fn is_working(&self, node: &NodeId) -> bool {
        let has_answered =
            self.answers.contains_key(node) && !self.health.heartbeats.contains(node);
        (has_answered || *node == self.view.me) && !self.is_disabled(node)
    }

    /// Changes what this node knows about the clock of its shard, and the server's time with it.
    pub(super) fn update_clock(&mut self, update: impl FnOnce(&mut ShardClock)) {
        let old_ms = self.clock.applied_ms();
        update(&mut self.clock);
        if self.mode() != Mode::Strong {
            self.clock.reset();
        }
        let offset_ms = self.clock.applied_ms();
        set_clock_offset(offset_ms);
        if offset_ms.abs_diff(old_ms) >= 1000 {
            tracing::warn!(
                "Following the clock of the shard, which is {offset_ms:+} ms from the system clock"
            );
        }
    }

    /// Returns `true` if all other nodes of the shard are running as empty caches.
    pub(super) fn are_peers_empty_caches(&self) -> bool {
        self.shard_peers().iter().all(|node| {
            self.is_working(node) && self.answers.get(node).is_some_and(|it| it.0.is_empty_cache)
        })
    }

    fn startup(&self) -> Startup {
        match self.incarnation {
            None => Startup::Loading,
            Some(incarnation) if self.unconfirmed.is_some() => Startup::Unconfirmed(incarnation),
            Some(incarnation) => Startup::Complete(incarnation),
        }
    }

    fn leadership(&self) -> Leadership {
        match self.active_term() {
            Some(term) if term.has_committed() => Leadership::Committed(term.record().term),
            Some(term) => Leadership::Active(term.record().term),
            None => self.won_term().map_or(Leadership::None, |it| Leadership::Claimed(it.term)),
        }
    }

    pub(super) fn status(&self, offset: u64, voter: Option<u64>) -> Status {
        let repl = &self.view.repl;
        Status {
            node: self.view.me,
            shard: self.view.shard,
            run: self.run,
            startup: self.startup(),
            voter,
            revision: self.revision(),
            offset,
            replication_id: String::new(),
            is_electable: repl.is_promotable && self.incarnation.is_some(),
            is_indexing: repl.is_indexing,
            fault: self.health.fault,
            closed_ports: self.health.closed_ports(),
            has_long_command: false,
            is_paused: false,
            silent_replicas: Vec::new(),
            stuck_replicas: (self.active_term())
                .map_or_else(Vec::new, |term| term.stuck_replicas(self.view.timeout_ms)),
            is_empty_cache: false,
            is_leader: false,
            is_joining: self.is_joining(),
            allows_failover: self.view.allows_failover || self.view.is_primary,
            leadership: self.leadership(),
            clock_ms: Some(unix_ms()),
            is_clock_measured: self.clock.is_measured(),
            suspected_term: self.election.suspected_term(),
            is_taking_over: self.view.is_taking_over,
            is_settled: self.view.is_settled,
            frozen_topology: self.frozen_topology,
            shared_applied: self.shared_applied,
            group: None,
        }
    }
}
