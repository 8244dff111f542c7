//! Requests to the replication thread.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tsubame_cluster::NodeId;

use super::{NewReplica, Replication};
use crate::server::command::Completion;

/// When [`Replication::wait_for_replicas`] succeeds.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaGoal {
    pub offset: u64,
    /// This many replicas have applied the log up to `offset`.
    pub replicas: usize,
    /// It also suffices that the replicas which writes wait for have received it.
    pub accepts_receipts: bool,
}

/// A request to the replication thread.
#[derive(Debug)]
pub(crate) enum ServiceRequest {
    AddReplica(Box<NewReplica>),
    GetAck,
    /// Completes when enough replicas have acknowledged an offset, or after the timeout.
    WaitForReplicas(ReplicaGoal, Duration, Completion),
    /// Orders the replica with this node ID to take over. Cluster mode only.
    ForceFailover(NodeId),
    /// The primary was set, changed or removed.
    PrimaryChanged,
    Stop,
}

impl Replication {
    /// Sends REPLCONF GETACK to all replicas. Otherwise they acknowledge once per second.
    pub fn request_acks(&self) {
        self.send_request(ServiceRequest::GetAck);
    }

    /// Signals `completion` when the replicas have reached `goal`, or when the timeout expires.
    pub fn wait_for_replicas(
        &self,
        goal: ReplicaGoal,
        time_limit: Duration,
        completion: Completion,
    ) {
        self.send_request(ServiceRequest::WaitForReplicas(goal, time_limit, completion));
    }

    /// Sends a forced CLUSTER FAILOVER for the replica `node` through the replication stream.
    pub fn force_failover_to(&self, node: NodeId) {
        self.send_request(ServiceRequest::ForceFailover(node));
    }

    /// Hands a replica's connection to the replication thread.
    pub fn add_replica(&self, replica: NewReplica) {
        self.send_request(ServiceRequest::AddReplica(Box::new(replica)));
    }

    /// Allows links to start. Called when the initial data set has been loaded.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Release);
        self.send_request(ServiceRequest::PrimaryChanged);
    }

    /// Returns `true` once the initial data set has been loaded.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Acquire)
    }

    /// Stops or resumes the periodic PINGs to replicas.
    pub fn set_suppresses_pings(&self, suppresses_pings: bool) {
        self.suppresses_pings.store(suppresses_pings, Ordering::Relaxed);
    }

    pub fn stop(&self) {
        self.send_request(ServiceRequest::Stop);
    }

    pub(super) fn send_request(&self, request: ServiceRequest) {
        if let Some(requests) = self.requests.get() {
            // The thread is gone only during shutdown.
            let _ = requests.send(request);
        }
    }
}
