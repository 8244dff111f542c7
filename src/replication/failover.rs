//! FAILOVER: a primary hands its role to one of its replicas and then replicates it.
//!
//! Writes are paused until the replica has the whole log. The old primary then connects to it and
//! requests its promotion with PSYNC FAILOVER. No acknowledged write is lost, unless FORCE is
//! given.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_cluster::role::{Role, Upstream};
use tsubame_storage::oplog::PendingWrites;

use crate::replication::role::{request_role, unblock_clients_after_demotion};
use crate::server::replication::{Failover, FailoverState, Replica, ReplicaState};
use crate::server::{PauseKind, PausePurpose, Server};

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

/// Starts a failover and pauses writes.
pub fn start_failover(server: &Server, failover: Failover) -> Result<(), FailoverError> {
    let replication = &server.replication;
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
    server.pause.set(PausePurpose::Failover, PauseKind::Write);
    replication.set_suppresses_pings(true);
    replication.request_acks();
    *current = Some(failover);
    Ok(())
}

/// Completes a running failover. Called when the new primary has accepted PSYNC.
pub(super) fn complete_failover(server: &Server) {
    if server.replication.failover.lock().take().is_some() {
        tracing::info!("Failover completed.");
        server.replication.set_suppresses_pings(false);
        unblock_clients_after_demotion(server);
        server.end_pause(PausePurpose::Failover);
    }
}

/// Decides the next step of a failover that is waiting for a replica.
pub(super) fn failover_decision(server: &Server, now_ms: u64) -> FailoverDecision {
    let failover = server.replication.failover.lock();
    let Some(failover) = failover.as_ref() else { return FailoverDecision::Wait };
    if failover.state == FailoverState::InProgress {
        return FailoverDecision::Wait;
    }
    let end = server.engine.oplog.end();
    let is_candidate = |replica: &&Arc<Replica>| match &failover.target {
        Some(target) => has_address(replica, target),
        None => true,
    };
    let replicas = server.replication.replicas();
    let is_caught_up = |replica: &&Arc<Replica>| replica.acked() >= end;
    let address = |replica: &Arc<Replica>| (replica.ip.clone(), replica.port);
    // With FORCE, the replica needs the whole timeout to catch up.
    let is_indexing =
        |replica: &Arc<Replica>| !failover.is_forced && replica.is_indexing.load(Ordering::Acquire);
    let has_timed_out = failover.deadline_ms.is_some_and(|deadline| now_ms >= deadline);
    let candidates =
        || replicas.iter().filter(is_candidate).filter(|it| it.state() == ReplicaState::Online);
    let waits_for_indexes =
        !has_timed_out && candidates().count() > 0 && candidates().all(is_indexing);
    if waits_for_indexes != (failover.state == FailoverState::WaitingForIndexes) {
        return FailoverDecision::SetPaused(!waits_for_indexes);
    } else if let Some(replica) =
        candidates().filter(is_caught_up).find(|it| !waits_for_indexes && !is_indexing(it))
    {
        return FailoverDecision::Ready(address(replica));
    }
    match (has_timed_out, &failover.target) {
        (true, Some(target)) if failover.is_forced => FailoverDecision::Forced(target.clone()),
        (true, _) => FailoverDecision::TimedOut,
        (false, _) => FailoverDecision::Wait,
    }
}

/// Resumes writes while the candidates build their search indexes, or pauses them again. The caller
/// holds the global barrier.
pub(super) fn set_failover_paused(server: &Server, is_paused: bool) {
    let mut failover = server.replication.failover.lock();
    let Some(failover) = failover.as_mut().filter(|it| it.state != FailoverState::InProgress)
    else {
        return;
    };
    server.replication.set_suppresses_pings(is_paused);
    if is_paused {
        failover.state = FailoverState::WaitingForSync;
        server.pause.set(PausePurpose::Failover, PauseKind::Write);
        server.replication.request_acks();
    } else {
        tracing::info!("FAILOVER waits until the replica has built its search indexes.");
        failover.state = FailoverState::WaitingForIndexes;
        server.end_pause(PausePurpose::Failover);
    }
}

/// Aborts the failover and resumes as primary. The caller holds the global barrier.
pub fn abort_failover(
    server: &Server,
    log: &mut PendingWrites,
    reason: &str,
) -> Result<(), FailoverError> {
    let failover = server.replication.failover.lock().take().ok_or(FailoverError::NotInProgress)?;
    tracing::info!("FAILOVER to {} aborted: {reason}", describe_target(failover.target.as_ref()));
    if failover.state == FailoverState::InProgress {
        request_role(server, log, Role::Primary(None));
    }
    server.replication.set_suppresses_pings(false);
    server.end_pause(PausePurpose::Failover);
    Ok(())
}

/// Starts to replicate the failover target. The caller holds the global barrier.
pub(super) fn fail_over_to(
    server: &Server,
    log: &mut PendingWrites,
    (host, port): (String, u16),
    is_synced: bool,
) {
    match server.replication.failover.lock().as_mut() {
        Some(failover) if failover.state != FailoverState::WaitingForIndexes => {
            failover.state = FailoverState::InProgress;
            failover.target = Some((host.clone(), port));
        }
        // The failover was aborted in the meantime, or writes have resumed.
        _ => return,
    }
    match is_synced {
        true => tracing::info!("Failover target is synced, failing over to {host}:{port}."),
        // External tools match on the end of this line.
        false => tracing::info!("Failover to {host}:{port} time out exceeded, failing over."),
    }
    request_role(server, log, Role::Replica(Upstream { id: None, host, port }));
}

/// The next step of a failover.
pub(super) enum FailoverDecision {
    Ready((String, u16)),
    /// The target has not caught up, but the timeout has expired and FORCE was given.
    Forced((String, u16)),
    SetPaused(bool),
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
