//! The requests and responses between nodes. Each is one JSON document in an RPC frame.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tsubame_cluster::NodeId;

use crate::metadata::{Candidate, Change, Member, Metadata};
use crate::raft::RaftRequest;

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
    /// For the leader. Returns `()`.
    SetVoters(BTreeSet<NodeId>),
    /// For a node that is to become a voter. Returns the [`Member`] for its Raft log.
    PrepareVoter(Box<Metadata>),
    /// For the owner of slot 0. Returns the [`Metadata`] of the new or the existing group.
    CreateGroup { copies_min: usize, is_initial: bool },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) status: Status,
    /// Included if the receiver is known to have an older revision.
    pub(crate) metadata: Option<Metadata>,
    /// In a response: the sender grants the primary a lease.
    pub(crate) has_promised: bool,
}

/// What a node reports about itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) node: NodeId,
    pub(crate) shard: NodeId,
    pub(crate) run: u64,
    /// `None` while the data is being loaded at startup.
    pub(crate) incarnation: Option<u64>,
    /// The incarnation of its Raft log, if it has one.
    pub(crate) voter: Option<u64>,
    /// The revision of its metadata, or 0 if it has none.
    pub(crate) revision: u64,
    pub(crate) offset: u64,
    pub(crate) is_electable: bool,
    pub(crate) allows_failover: bool,
    /// The term in which it is the primary, or is about to be.
    pub(crate) claimed_term: Option<u64>,
    /// The same, once it acts as the primary.
    pub(crate) active_term: Option<u64>,
    /// The term whose primary it considers failed.
    pub(crate) suspected_term: Option<u64>,
    /// It takes part in no slot migration and no failover by gossip.
    pub(crate) is_settled: bool,
    /// While the strong mode is being enabled: the mode version, and a hash of the slot owners.
    pub(crate) frozen_topology: Option<(u64, u64)>,
}

impl Status {
    pub(crate) fn member(&self) -> Option<Member> {
        Some(Member { node: self.node, incarnation: self.incarnation? })
    }

    pub(crate) fn candidate(&self) -> Option<Candidate> {
        Some(Candidate { member: self.member()?, run: self.run })
    }

    /// Returns `true` if the node of `member` has another incarnation.
    pub(crate) fn has_replaced(&self, member: &Member) -> bool {
        self.incarnation.is_some_and(|incarnation| incarnation != member.incarnation)
    }
}
