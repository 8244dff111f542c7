//! The requests and responses between nodes. Each is one JSON document in an RPC frame.
//!
//! Older nodes skip a new field and do not send it, so it needs a default. See
//! `docs/internals/private-formats.md`.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tsubame_cluster::NodeId;

use crate::health::Fault;
use crate::metadata::{Candidate, Change, Member, Metadata};
use crate::raft::RaftRequest;
use crate::shared::{Blob, Section};

/// A request, a response or a part of one.
pub(crate) trait Payload: DeserializeOwned {
    /// Returns `true` if it carries or requests shared configuration. A node accepts that only from
    /// an authenticated peer.
    fn needs_authentication(&self) -> bool {
        false
    }
}

/// A request. The response is a `Result` with the type that the variant names.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Returns a [`Heartbeat`].
    Heartbeat(Box<Heartbeat>),
    /// For the voter with this incarnation. Returns the response of `openraft`.
    Raft(u64, Box<RaftRequest>),
    /// For the leader. Returns the current [`Metadata`].
    Read,
    /// For the leader. Returns whether the change had an effect, and the [`Metadata`] after it.
    Propose(Change),
    /// For any node, which sends it on as `Propose` or `Read`. Returns the [`Metadata`] after it.
    Relay(Option<Change>),
    /// For the leader. Returns `()`.
    SetVoters(BTreeSet<NodeId>),
    /// For a node that is to become a voter. Returns the [`Member`] for its Raft log.
    PrepareVoter(Box<Metadata>),
    /// For the owner of slot 0. Returns the [`Metadata`] of the new or the existing group.
    CreateGroup { copies_min: usize, is_initial: bool },
    /// For a replica that is to take over. Returns `()` once it has begun.
    Failover { is_forced: bool },
    /// Returns the names of the entries that sharing the section would replace on the node.
    EntryNames(Section),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) status: Status,
    /// Included if the receiver is known to have an older revision.
    pub(crate) metadata: Option<Metadata>,
    /// In a response: the sender grants the primary a lease.
    pub(crate) has_promised: bool,
    /// The length of that promise, if it is not the lease period that the primary knows.
    pub(crate) promise_ms: Option<u64>,
}

/// What a node reports about itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) node: NodeId,
    pub(crate) shard: NodeId,
    pub(crate) run: u64,
    pub(crate) startup: Startup,
    /// The incarnation of its Raft log, if it has one.
    pub(crate) voter: Option<u64>,
    /// It leads a majority of the voters.
    pub(crate) is_leader: bool,
    /// The revision of its metadata, or 0 if it has none.
    pub(crate) revision: u64,
    pub(crate) offset: u64,
    /// Its replication ID, which names the term of its log.
    pub(crate) replication_id: String,
    pub(crate) is_electable: bool,
    /// It is building the search indexes of its loaded data.
    pub(crate) is_indexing: bool,
    pub(crate) fault: Option<Fault>,
    /// The nodes of its shard whose client ports it cannot reach.
    pub(crate) closed_ports: Vec<NodeId>,
    /// See [`crate::Host::has_long_command`].
    pub(crate) has_long_command: bool,
    /// See [`crate::Host::is_paused`].
    pub(crate) is_paused: bool,
    /// See [`crate::Host::silent_replicas`].
    pub(crate) silent_replicas: Vec<NodeId>,
    /// See [`crate::term::Term::stuck_replicas`].
    pub(crate) stuck_replicas: Vec<NodeId>,
    /// It has started without data, has received none, and would not save any.
    pub(crate) is_empty_cache: bool,
    /// It has started without metadata, and has not been ready yet.
    pub(crate) is_joining: bool,
    pub(crate) allows_failover: bool,
    pub(crate) leadership: Leadership,
    /// The Unix time in milliseconds that it uses.
    pub(crate) clock_ms: Option<u64>,
    /// That time is known to be the clock of its shard.
    pub(crate) is_clock_measured: bool,
    /// The term whose primary it considers failed.
    pub(crate) suspected_term: Option<u64>,
    /// It has been asked to take over, and has not finished.
    pub(crate) is_taking_over: bool,
    /// It takes part in no slot migration and no failover by gossip.
    pub(crate) is_settled: bool,
    /// While the strong mode is being enabled: the mode version, and a hash of the slot owners.
    pub(crate) frozen_topology: Option<(u64, u64)>,
    /// For each [`Section`], the version of the shared configuration that the node uses.
    pub(crate) shared_applied: [u64; 3],
    pub(crate) group: Option<GroupStatus>,
}

/// How far a node has come since its start. The number is the incarnation of its data.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Startup {
    Loading,
    /// It has restarted, and no other node has confirmed yet that its log is complete.
    Unconfirmed(u64),
    Complete(u64),
}

/// How far a node has come as the primary of its shard. The number is its term.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Leadership {
    None,
    /// It has won the election.
    Claimed(u64),
    /// It acts as the primary.
    Active(u64),
    /// It has also committed the log of its election.
    Committed(u64),
}

/// What a member of a replication group also reports.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct GroupStatus {
    pub(crate) name: String,
    pub(crate) sentinel_port: u16,
    /// The number of nodes that it knows, including itself.
    pub(crate) known_nodes: usize,
    /// It does not have `replica-priority 0`.
    pub(crate) has_priority: bool,
    /// It knows a node that owns the slots.
    pub(crate) is_founded: bool,
    /// `None` while the data is being loaded at startup.
    pub(crate) origin: Option<Origin>,
}

/// The data with which a server has started, before it joined a replication group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Origin {
    /// It has keys or function libraries.
    pub has_data: bool,
    /// The replication ID and offset in its files, if they have any.
    pub source: Option<(String, u64)>,
}

impl Origin {
    /// Returns `true` if replacing the data of `other` with this data loses no write.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        let sources = self.source.as_ref().zip(other.source.as_ref());
        !other.has_data || sources.is_some_and(|(own, other)| own.0 == other.0 && own.1 >= other.1)
    }
}

impl Status {
    pub(crate) fn incarnation(&self) -> Option<u64> {
        match self.startup {
            Startup::Loading => None,
            Startup::Unconfirmed(incarnation) | Startup::Complete(incarnation) => Some(incarnation),
        }
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        matches!(self.startup, Startup::Unconfirmed(_))
    }

    /// Returns the term in which the node is the primary, or is about to be.
    pub(crate) fn claimed_term(&self) -> Option<u64> {
        match self.leadership {
            Leadership::Claimed(term) => Some(term),
            _ => self.active_term(),
        }
    }

    /// Returns the term in which the node acts as the primary.
    pub(crate) fn active_term(&self) -> Option<u64> {
        match self.leadership {
            Leadership::None | Leadership::Claimed(_) => None,
            Leadership::Active(term) | Leadership::Committed(term) => Some(term),
        }
    }

    pub(crate) fn has_committed(&self) -> bool {
        matches!(self.leadership, Leadership::Committed(_))
    }

    pub(crate) fn member(&self) -> Option<Member> {
        Some(Member { node: self.node, incarnation: self.incarnation()? })
    }

    pub(crate) fn candidate(&self) -> Option<Candidate> {
        Some(Candidate { member: self.member()?, run: self.run })
    }

    /// Returns `true` if the node of `member` has another incarnation.
    pub(crate) fn has_replaced(&self, member: &Member) -> bool {
        self.incarnation().is_some_and(|incarnation| incarnation != member.incarnation)
    }
}

impl Payload for Request {
    fn needs_authentication(&self) -> bool {
        match self {
            Self::Heartbeat(heartbeat) => heartbeat.needs_authentication(),
            Self::Raft(_, request) => request.needs_authentication(),
            Self::Propose(change) | Self::Relay(Some(change)) => change.needs_authentication(),
            Self::PrepareVoter(metadata) => metadata.needs_authentication(),
            Self::EntryNames(_) => true,
            Self::Read
            | Self::Relay(None)
            | Self::SetVoters(_)
            | Self::CreateGroup { .. }
            | Self::Failover { .. } => false,
        }
    }
}

impl Payload for Heartbeat {
    fn needs_authentication(&self) -> bool {
        self.metadata.iter().any(Metadata::needs_authentication)
    }
}

impl Payload for Change {
    fn needs_authentication(&self) -> bool {
        match self {
            Self::Create(metadata) => metadata.needs_authentication(),
            _ => matches!(self, Self::Share(_)),
        }
    }
}

impl Payload for Metadata {
    fn needs_authentication(&self) -> bool {
        self.shared != Default::default()
    }
}

impl Payload for (bool, Metadata) {
    fn needs_authentication(&self) -> bool {
        self.1.needs_authentication()
    }
}

impl Payload for () {}
impl Payload for Member {}
impl Payload for Vec<Blob> {}
