//! Decides whether a replica may be promoted without being named by an operator.
//!
//! [`Cluster::failover_blocker`] is the single source for elections, votes, failovers at shutdown
//! and `replica_failover_blocker` in INFO, which the tools read.

use super::Cluster;
use crate::message::NodeFlags;
use crate::node::NodeKey;

/// Why a replica is not chosen as the successor of its primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverBlocker {
    /// It has `cluster-replica-no-failover yes`.
    NoFailover,
    /// Its data set is incomplete. Another node gives this reason for all that concern its data.
    Incomplete,
    NeverSynchronized,
    /// It has been disconnected for longer than `cluster-replica-validity-factor` allows.
    DataAge,
    /// A standby replica may have taken over its shard. See [`Cluster::adopt_epoch`].
    UnheardStandby,
    Unreachable,
}

impl FailoverBlocker {
    /// Returns the value of `replica_failover_blocker` in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoFailover => "no_failover",
            Self::Incomplete => "incomplete",
            Self::NeverSynchronized => "never_synchronized",
            Self::DataAge => "data_age",
            Self::UnheardStandby => "unheard_standby",
            Self::Unreachable => "unreachable",
        }
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::NoFailover => "'cluster-replica-no-failover' is set.",
            Self::Incomplete => {
                "The data set is incomplete: see replica_promotion_blocker in INFO."
            }
            Self::NeverSynchronized => {
                "This replica has not synchronized with its primary. To promote it without the \
                 data of the primary, use CLUSTER FAILOVER FORCE."
            }
            Self::DataAge => {
                "Disconnected from primary for longer than allowed. Please check the \
                 'cluster-replica-validity-factor' configuration option."
            }
            Self::UnheardStandby => {
                "An unreachable standby replica may have taken over this shard. Restore the link, \
                 or remove that node."
            }
            Self::Unreachable => "The node is unreachable.",
        }
    }
}

impl Cluster {
    /// Returns why the replica `key`, which may be this node, must not succeed its primary.
    pub fn failover_blocker(&self, key: NodeKey) -> Option<FailoverBlocker> {
        let node = self.node(key);
        match () {
            () if node.has_flag(NodeFlags::NOFAILOVER) => Some(FailoverBlocker::NoFailover),
            () if self.is_myself(key) => self.own_data_blocker(),
            () if node.is_failing() => Some(FailoverBlocker::Unreachable),
            () => node.is_unfit.then_some(FailoverBlocker::Incomplete),
        }
    }

    /// Returns `true` if this node is a replica whose data rules out its election.
    pub(super) fn is_unfit(&self) -> bool {
        self.myself().is_replica() && self.own_data_blocker().is_some()
    }

    fn own_data_blocker(&self) -> Option<FailoverBlocker> {
        if !self.repl.is_promotable {
            return Some(FailoverBlocker::Incomplete);
        }
        if self.unheard_standbys().next().is_some() {
            return Some(FailoverBlocker::UnheardStandby);
        }
        // The in-sync set of the consensus group replaces the age of the data.
        if self.is_managed() || self.replaces_restarted_primary() {
            return None;
        }
        if self.last_data_contact().is_none() && !self.data.has_shard_data {
            return Some(FailoverBlocker::NeverSynchronized);
        }
        self.is_data_too_old().then_some(FailoverBlocker::DataAge)
    }
}
