//! Whether the server is standalone, a node of a cluster or a member of a replication group.

use std::sync::{Arc, OnceLock};

use tsubame_cluster::ClusterHandle;
use tsubame_consensus::Consensus;

use super::Server;

/// How the server is deployed. It does not change while the process runs.
pub enum Deployment {
    Standalone,
    /// Clients see a cluster: keys belong to slots, and commands are redirected.
    Cluster(Membership),
    /// A cluster with one shard, which clients see as a standalone server with Sentinel.
    Group(Membership),
}

/// The services of a server that has a cluster bus.
pub struct Membership {
    cluster: Arc<ClusterHandle>,
    /// The service refers to the server, so it starts later, but before the first worker.
    consensus: OnceLock<Arc<Consensus>>,
}

impl Deployment {
    /// `cluster` is the state of a server that has a cluster bus.
    pub fn new(cluster: Option<Arc<ClusterHandle>>, is_group: bool) -> Self {
        let Some(cluster) = cluster else { return Self::Standalone };
        let membership = Membership { cluster, consensus: OnceLock::new() };
        if is_group { Self::Group(membership) } else { Self::Cluster(membership) }
    }

    /// Attaches the consensus service at startup.
    pub fn set_consensus(&self, consensus: Arc<Consensus>) {
        let membership = self.membership().expect("the service needs a cluster bus");
        assert!(membership.consensus.set(consensus).is_ok(), "the service starts once");
    }

    #[inline]
    fn membership(&self) -> Option<&Membership> {
        match self {
            Self::Standalone => None,
            Self::Cluster(membership) | Self::Group(membership) => Some(membership),
        }
    }
}

impl Server {
    #[inline]
    pub fn is_cluster(&self) -> bool {
        matches!(self.deployment, Deployment::Cluster(_))
    }

    #[inline]
    pub fn is_group(&self) -> bool {
        matches!(self.deployment, Deployment::Group(_))
    }

    /// Returns the cluster state of a node of a cluster or of a replication group.
    #[inline]
    pub fn cluster(&self) -> Option<&Arc<ClusterHandle>> {
        Some(&self.deployment.membership()?.cluster)
    }

    /// Returns the cluster state if commands are routed by slot.
    #[inline]
    pub fn sharding(&self) -> Option<&ClusterHandle> {
        match &self.deployment {
            Deployment::Cluster(membership) => Some(&membership.cluster),
            Deployment::Standalone | Deployment::Group(_) => None,
        }
    }

    /// Returns the consensus service of a node of a cluster or of a replication group.
    #[inline]
    pub fn consensus(&self) -> Option<&Arc<Consensus>> {
        self.deployment.membership()?.consensus.get()
    }
}
