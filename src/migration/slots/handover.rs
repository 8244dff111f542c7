//! The change of owner with strong consistency, which the consensus group decides.

use std::sync::Arc;
use std::time::Duration;

use tsubame_base::shard::WakeSet;
use tsubame_consensus::{ConsensusError, Fence};

use crate::dispatch::under_barrier;
use crate::server::slot_migrations::SlotMigration;
use crate::server::{PauseKind, PausePurpose, Server};

/// Suspends commands, expiry and eviction until it is dropped.
pub(super) struct Handover {
    pub(super) fence: Fence,
    _pause: WritePause,
}

/// Suspends writes until it is dropped.
pub(super) struct WritePause(Arc<Server>);

/// Returns the term in which a migration begins, or `None` without strong consistency.
pub(super) async fn current_term(server: &Server) -> Result<Option<u64>, ConsensusError> {
    match server.strong() {
        Some(consensus) => consensus.migration_term().await,
        None => Ok(None),
    }
}

/// Returns how long each step of a handover may take.
pub(super) fn time_limit(server: &Server) -> Duration {
    server.config.cluster_manual_failover_timeout.get()
}

impl Handover {
    /// Stops all changes and waits until the log has committed. Returns `None` if gossip decides
    /// the migration. `term` is the result of [`current_term`] at its start.
    pub(super) async fn begin(
        server: &Arc<Server>,
        job: &SlotMigration,
        term: Option<u64>,
    ) -> Result<Option<Self>, ConsensusError> {
        let Some((consensus, term)) = server.consensus().zip(term) else {
            return server.strong().map_or(Ok(None), |_| Err(ConsensusError::Conflict));
        };
        let _pause = WritePause::begin(server);
        // Waits for the writes that are already running.
        under_barrier(server, |_| {}).await.ok_or(ConsensusError::NotPrimary)?;
        Ok(Some(Self { fence: consensus.fence(job.name, term, time_limit(server)).await?, _pause }))
    }
}

impl WritePause {
    pub(super) fn begin(server: &Arc<Server>) -> Self {
        server.pause.acquire(PausePurpose::SlotMigration, PauseKind::Write);
        Self(server.clone())
    }
}

impl Drop for WritePause {
    fn drop(&mut self) {
        self.0.pause.release(PausePurpose::SlotMigration);
        self.0.wake(WakeSet::ALL);
    }
}
