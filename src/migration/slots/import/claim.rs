//! The last steps of an import, in which the slots change their owner.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::AsyncRead;
use tokio::time::{Instant, timeout};
use tsubame_storage::oplog::PendingWrites;

use super::{Import, ImportError, POLL_INTERVAL, check_job, must_wait_for_pause};
use crate::dispatch::{Executor, on_worker};
use crate::migration::slots::feeds;
use crate::migration::slots::handover::{self, Handover, WritePause};
use crate::server::Server;
use crate::server::command::Stop;
use crate::server::slot_migrations::{
    MigrationState, SlotMigration, propagate_claim, propagate_finish,
};

impl Import {
    /// Makes a replica that replaces this node keep the keys until the source's decision is known.
    pub(super) async fn log_claim(&self) -> Result<(), ImportError> {
        if !waits_for_replicas(&self.server) {
            return Ok(());
        }
        let name = self.job.name;
        let logged = on_worker(&self.server, move |executor| {
            if must_wait_for_pause(&executor.server) {
                return Err(Stop::Retry);
            }
            executor.with_barrier(|executor| {
                log_as_primary(executor, |log| propagate_claim(log, &name))
            })
        });
        logged.await.ok_or(ImportError::ShuttingDown)
    }

    /// Waits until the consensus group has moved the slots or cancelled the import. The keys must
    /// stay until then, whatever else fails.
    pub(super) async fn finish_handover(
        &self,
        handover: &Handover,
        mut source: impl AsyncRead + Unpin,
    ) -> Result<(), ImportError> {
        let mut sink = tokio::io::sink();
        let closed =
            timeout(handover::time_limit(&self.server), tokio::io::copy(&mut source, &mut sink));
        tokio::select! {
            () = handover.fence.wait_for_import() => {}
            _ = closed => handover.fence.cancel_import(),
        }
        handover.fence.wait_for_import().await;
        let job = self.job.clone();
        let finished = on_worker(&self.server, move |executor| {
            executor.with_barrier(|executor| {
                if !owns_slots(&executor.server, &job) {
                    return Err(ImportError::GrantExpired);
                }
                log_finish(executor, &job, MigrationState::Success);
                show_keys(&executor.server, &job);
                Ok(())
            })
        });
        finished.await.ok_or(ImportError::ShuttingDown)?
    }

    /// Takes ownership of the slots and announces it to the cluster.
    pub(super) async fn claim_slots(&self) -> Result<(), ImportError> {
        let (job, is_tsubame) = (self.job.clone(), self.info.is_tsubame.load(Ordering::Relaxed));
        let timeout_ms = self.server.config.cluster_manual_failover_timeout.get_ms();
        let deadline = self.granted_at.map(|at| at + Duration::from_millis(timeout_ms / 2));
        let pause = waits_for_replicas(&self.server).then(|| WritePause::begin(&self.server));
        let is_paused = pause.is_some();
        let claimed = on_worker(&self.server, move |executor| {
            // An unsuccessful manual failover may have delayed this node.
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Ok(Err(ImportError::GrantExpired));
            }
            if must_wait_for_pause(&executor.server) {
                return Err(Stop::Retry);
            }
            executor.with_barrier(|executor| {
                let claimed_at = claim_slots(&executor.server, &job)?;
                if !is_paused {
                    log_finish(executor, &job, MigrationState::Success);
                }
                if !is_tsubame {
                    feeds::capture_gaps(executor);
                }
                Ok(claimed_at)
            })
        });
        let claimed_at = claimed.await.ok_or(ImportError::ShuttingDown)??;
        if is_paused {
            self.finish_when_confirmed(claimed_at).await;
        }
        Ok(())
    }

    /// Waits until a majority knows of the claim, and then logs the end of the import. A restart or
    /// a successor logs it otherwise.
    async fn finish_when_confirmed(&self, claimed_at: u64) {
        let Some(cluster) = self.server.cluster() else { return };
        while !self.server.is_stopping()
            && cluster.with_deferred_save(|it, now| it.awaits_claim_confirmation(now, claimed_at))
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let job = self.job.clone();
        _ = on_worker(&self.server, move |executor| {
            if must_wait_for_pause(&executor.server) {
                return Err(Stop::Retry);
            }
            executor.with_barrier(|executor| {
                // The source may have revoked its grant.
                let state = match owns_slots(&executor.server, &job) {
                    true => MigrationState::Success,
                    false => MigrationState::Failed,
                };
                log_finish(executor, &job, state);
            })
        })
        .await;
    }
}

fn waits_for_replicas(server: &Server) -> bool {
    server.cluster().is_some_and(|cluster| cluster.read(|it| it.waits_for_replicas()))
}

/// Claims the slots, and returns the time on the cluster's clock. The caller holds the global barrier,
/// and logs the end of the import before any new write to them.
fn claim_slots(server: &Server, job: &SlotMigration) -> Result<u64, ImportError> {
    check_job(job)?;
    let cluster = server.cluster().ok_or(ImportError::SourceNotOwner)?;
    let claimed_at = cluster.with_deferred_save(|cluster, now| {
        let source = cluster.find(&job.source);
        let is_owned_by_source = job.slots().all(|slot| cluster.owner(slot) == source);
        let may_claim = source.is_some()
            && is_owned_by_source
            && !cluster.myself().is_replica()
            && !cluster.is_managed()
            && cluster.is_view_current(now)
            && cluster.may_take_epoch();
        if may_claim {
            cluster.claim_slots(job.slots());
        }
        may_claim.then_some(now)
    });
    claimed_at.inspect(|_| show_keys(server, job)).ok_or(ImportError::SourceNotOwner)
}

fn show_keys(server: &Server, job: &SlotMigration) {
    job.set_state(MigrationState::Success);
    server.hide_importing_slots();
}

fn owns_slots(server: &Server, job: &SlotMigration) -> bool {
    let map = server.cluster().map(|cluster| cluster.map());
    map.is_some_and(|map| job.slots().all(|slot| map.is_owned_by_my_shard(slot)))
}

/// Ends the import on the replicas. The caller holds the global barrier.
fn log_finish(executor: &mut Executor, job: &SlotMigration, state: MigrationState) {
    log_as_primary(executor, |log| propagate_finish(log, &job.name, state, ""));
}

/// The log of a node that has been demoted meanwhile belongs to its new primary.
fn log_as_primary(executor: &mut Executor, write: impl FnOnce(&mut PendingWrites)) {
    if !executor.server.replication.is_replica() {
        write(&mut executor.effects.log);
    }
}
