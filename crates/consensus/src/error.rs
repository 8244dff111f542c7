//! The errors of operations on the metadata.

use serde::{Deserialize, Serialize};
use tsubame_cluster::NodeId;

/// Why an operation failed. The message is shown to the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ConsensusError {
    #[error("No majority of the voters answered. A requested change may still take effect.")]
    NoQuorum,
    #[error("Node {0} did not answer: {1}")]
    Unreachable(NodeId, String),
    #[error("Node {0} refuses connections")]
    NotRunning(NodeId),
    #[error("Node {0} is not a Tsubame server that supports consensus")]
    Foreign(NodeId),
    #[error("Consensus message version {1} requires a newer version of Tsubame on node {0}")]
    UnknownVersion(NodeId, u8),
    #[error("The cluster does not use strong consistency")]
    NotStrong,
    #[error("The cluster metadata has changed meanwhile. Try again.")]
    Conflict,
    #[error("This node is no longer the primary of its shard")]
    NotPrimary,
    #[error("The shard has fewer in-sync nodes than cluster-copies-min")]
    TooFewCopies,
    #[error(
        "Shared configuration requires cluster-bus-secret and cluster-bus-auth-required yes on \
         node {0}"
    )]
    Unauthenticated(NodeId),
    #[error("The shared users, functions and settings are limited to 1 MiB each")]
    SharedTooLarge,
    #[error("Other changes of the shared configuration are in progress. Nothing was changed.")]
    SharedBusy,
    #[error("The change is committed, but this node has not applied it yet")]
    SharedNotApplied,
    #[error("No suitable replica to promote")]
    NoReplica,
    #[error("Failover already in progress")]
    FailoverInProgress,
    #[error("Could not save the consensus state: {0}")]
    Storage(String),
    #[error("{0}")]
    Refused(String),
}

impl ConsensusError {
    pub(crate) fn refused(reason: impl ToString) -> Self {
        Self::Refused(reason.to_string())
    }
}

impl From<std::io::Error> for ConsensusError {
    fn from(error: std::io::Error) -> Self {
        Self::Storage(error.to_string())
    }
}
