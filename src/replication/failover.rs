//! FAILOVER: a primary hands its role to one of its replicas and then replicates it.
//!
//! Writes are paused until the replica has the whole log. The old primary then connects to it and
//! requests its promotion with PSYNC FAILOVER. No acknowledged write is lost, unless FORCE is
//! given.

use std::sync::Arc;

use tsubame_storage::oplog::PendingWrites;

use super::{Replica, ReplicaState, Replication};
use crate::server::{PauseKind, PausePurpose, Server};

/// The state of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverState {
    /// Writes are paused until a replica has caught up.
    WaitingForSync,
    /// The replica is being asked to become the primary.
    InProgress,
}

/// The arguments and state of a FAILOVER command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failover {
    /// The replica to promote. `None` selects the first one that catches up.
    pub target: Option<(String, u16)>,
    /// The `monotonic_ms` time at which the failover is aborted, or forced if `is_forced` is set.
    pub deadline_ms: Option<u64>,
    pub is_forced: bool,
    pub state: FailoverState,
}

/// The reason that a failover cannot be started or aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FailoverError {
    #[error("FAILOVER already in progress.")]
    InProgress,
    #[error("FAILOVER requires connected replicas.")]
    NoReplicas,
    #[error("FAILOVER with force option requires both a timeout and target HOST and IP.")]
    ForceNeedsTargetAndTimeout,
    #[error("FAILOVER target HOST and PORT is not a replica.")]
    NoSuchReplica,
    #[error("FAILOVER target replica is not online.")]
    NotOnline,
    #[error("FAILOVER is not valid when server is a replica.")]
    IsReplica,
    #[error("No failover in progress.")]
    NotInProgress,
}

impl Replication {
    /// Returns the failover state that INFO reports.
    pub fn failover_state(&self) -> &'static str {
        match self.failover.lock().as_ref().map(|failover| failover.state) {
            None => "no-failover",
            Some(FailoverState::WaitingForSync) => "waiting-for-sync",
            Some(FailoverState::InProgress) => "failover-in-progress",
        }
    }

    /// Returns `true` while a failover is running.
    pub fn is_failing_over(&self) -> bool {
        self.failover.lock().is_some()
    }

    /// Returns `true` if the next PSYNC must include the FAILOVER option.
    pub fn is_handing_over(&self) -> bool {
        let failover = self.failover.lock();
        failover.as_ref().is_some_and(|failover| failover.state == FailoverState::InProgress)
    }
}

impl Server {
    /// Starts a failover and pauses writes.
    pub fn start_failover(&self, failover: Failover) -> Result<(), FailoverError> {
        let replication = &self.replication;
        let mut current = replication.failover.lock();
        if current.is_some() {
            return Err(FailoverError::InProgress);
        }
        if replication.is_replica() {
            return Err(FailoverError::IsReplica);
        }
        let replicas = replication.replicas();
        if replicas.is_empty() {
            return Err(FailoverError::NoReplicas);
        }
        if failover.is_forced && (failover.target.is_none() || failover.deadline_ms.is_none()) {
            return Err(FailoverError::ForceNeedsTargetAndTimeout);
        }
        if let Some(target) = &failover.target {
            let replica = replicas.iter().find(|replica| has_address(replica, target));
            let replica = replica.ok_or(FailoverError::NoSuchReplica)?;
            if replica.state() != ReplicaState::Online {
                return Err(FailoverError::NotOnline);
            }
        }
        tracing::info!("FAILOVER requested to {}.", describe_target(failover.target.as_ref()));
        self.pause.set(PausePurpose::Failover, PauseKind::Write);
        replication.set_suppresses_pings(true);
        replication.request_acks();
        *current = Some(failover);
        Ok(())
    }

    /// Completes a running failover. Called when the new primary has accepted PSYNC.
    pub(super) fn complete_failover(&self) {
        if self.replication.failover.lock().take().is_some() {
            tracing::info!("Failover completed.");
            self.replication.set_suppresses_pings(false);
            self.unblock_clients_after_demotion();
            self.end_pause(PausePurpose::Failover);
        }
    }

    /// Decides the next step of a failover that is waiting for a replica.
    pub(super) fn failover_decision(&self, now_ms: u64) -> FailoverDecision {
        let failover = self.replication.failover.lock();
        let Some(failover) = failover.as_ref() else { return FailoverDecision::Wait };
        if failover.state == FailoverState::InProgress {
            return FailoverDecision::Wait;
        }
        let end = self.oplog.end();
        let is_candidate = |replica: &&Arc<Replica>| match &failover.target {
            Some(target) => has_address(replica, target),
            None => true,
        };
        let replicas = self.replication.replicas();
        let is_caught_up = |replica: &&Arc<Replica>| {
            replica.state() == ReplicaState::Online && replica.acked() >= end
        };
        let address = |replica: &Arc<Replica>| (replica.ip.clone(), replica.port);
        if let Some(replica) = replicas.iter().filter(is_candidate).find(is_caught_up) {
            return FailoverDecision::Ready(address(replica));
        }
        let has_timed_out = failover.deadline_ms.is_some_and(|deadline| now_ms >= deadline);
        match (has_timed_out, &failover.target) {
            (true, Some(target)) if failover.is_forced => FailoverDecision::Forced(target.clone()),
            (true, _) => FailoverDecision::TimedOut,
            (false, _) => FailoverDecision::Wait,
        }
    }
}

impl Server {
    /// Aborts the failover and resumes as primary. The caller holds the global barrier.
    pub fn abort_failover(
        &self,
        log: &mut PendingWrites,
        reason: &str,
    ) -> Result<(), FailoverError> {
        let failover =
            self.replication.failover.lock().take().ok_or(FailoverError::NotInProgress)?;
        tracing::info!(
            "FAILOVER to {} aborted: {reason}",
            describe_target(failover.target.as_ref())
        );
        if failover.state == FailoverState::InProgress {
            self.become_primary(log);
        }
        self.replication.set_suppresses_pings(false);
        self.end_pause(PausePurpose::Failover);
        Ok(())
    }

    /// Starts to replicate the failover target. The caller holds the global barrier.
    pub(super) fn fail_over_to(
        &self,
        log: &mut PendingWrites,
        (host, port): (String, u16),
        is_synced: bool,
    ) {
        match self.replication.failover.lock().as_mut() {
            Some(failover) => {
                failover.state = FailoverState::InProgress;
                failover.target = Some((host.clone(), port));
            }
            // The failover was aborted in the meantime.
            None => return,
        }
        match is_synced {
            true => tracing::info!("Failover target is synced, failing over to {host}:{port}."),
            // External tools match on the end of this line.
            false => tracing::info!("Failover to {host}:{port} time out exceeded, failing over."),
        }
        self.become_replica(log, host, port);
    }
}

/// The next step of a failover.
pub(super) enum FailoverDecision {
    Ready((String, u16)),
    /// The target has not caught up, but the timeout has expired and FORCE was given.
    Forced((String, u16)),
    Wait,
    TimedOut,
}

/// Formats the failover target for the server log.
fn describe_target(target: Option<&(String, u16)>) -> String {
    target.map_or_else(|| "any replica".to_owned(), |(host, port)| format!("{host}:{port}"))
}

fn has_address(replica: &Replica, (host, port): &(String, u16)) -> bool {
    replica.port == *port && replica.ip.eq_ignore_ascii_case(host)
}
