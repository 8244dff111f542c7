//! Replicates the metadata between the voters with `openraft`.
//!
//! A Raft node is identified by its node ID and the incarnation of its log file. A node that has
//! lost the file is therefore a new Raft node, and cannot vote twice in a term.

mod network;
mod store;
mod timing;
mod voter;

pub(crate) use network::RaftRequest;
pub(crate) use store::Store;
#[cfg(test)]
pub(crate) use timing::Observation;
pub(crate) use timing::base_election_ms;
pub(crate) use voter::Voter;

use crate::metadata::{Change, Member};

openraft::declare_raft_types!(
    pub(crate) Types: D = Change, R = bool, NodeId = Member, Node = openraft::EmptyNode,
    AsyncRuntime = crate::env::RaftRuntime
);
