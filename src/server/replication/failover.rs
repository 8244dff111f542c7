//! The state of a running `FAILOVER`.

use super::Replication;

/// The state of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverState {
    /// Writes continue until a replica has built its search indexes.
    WaitingForIndexes,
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

impl Replication {
    /// Returns the failover state that INFO reports.
    pub fn failover_state(&self) -> &'static str {
        match self.failover.lock().as_ref().map(|failover| failover.state) {
            None => "no-failover",
            Some(FailoverState::WaitingForIndexes | FailoverState::WaitingForSync) => {
                "waiting-for-sync"
            }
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
