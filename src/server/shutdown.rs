//! Shutdown, requested by a signal or by `SHUTDOWN`.
//!
//! A signal only sets a flag, which the cron of worker 0 acts on. It therefore waits for a script
//! on that worker, and `SHUTDOWN ABORT` can cancel it until then. The steps are:
//!
//! 1. Pause writes and give the replicas up to `shutdown-timeout` to catch up. This can still be
//!    aborted.
//! 2. With `FAILOVER`, tell a replica to take over, using Valkey's protocol, and wait for it within
//!    the same timeout.
//! 3. Save the data and stop the workers.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use parking_lot::Mutex;
use signal_hook::consts::{SIGALRM, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;
use tsubame_base::sys::unix_ms;
use tsubame_cluster::state::Cluster;
use tsubame_config::ShutdownFlags;

use super::{PauseKind, PausePurpose, Server};
use crate::crash;
use crate::dispatch::Task;
use crate::persistence::save::remove_unfinished_save;
use crate::process;
use crate::replication::{Replica, ReplicaState};
use crate::session::Message;

/// No signal has this number.
const NO_SIGNAL: i32 = 0;

/// Called if the shutdown fails or is aborted.
type FailureCallback = Box<dyn FnOnce(&Server) + Send>;

/// The state of a requested shutdown.
#[derive(Debug, Default)]
pub struct Shutdown {
    signal: AtomicI32,
    pending: Mutex<Option<PendingShutdown>>,
}

/// A shutdown that is waiting for replicas.
struct PendingShutdown {
    flags: ShutdownFlags,
    /// The Unix time at which the wait ends.
    deadline_ms: u64,
    /// No write is running any more, so the final log offset is known.
    are_writes_paused: bool,
    /// A replica has been told to take over.
    has_successor: bool,
    on_failure: Vec<FailureCallback>,
}

impl fmt::Debug for PendingShutdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Waiting({:?}, {})", self.flags, self.deadline_ms)
    }
}

impl Shutdown {
    /// Returns `true` if a shutdown signal has arrived and has not been handled yet.
    pub fn is_signalled(&self) -> bool {
        self.signal.load(Ordering::Relaxed) != NO_SIGNAL
    }

    /// Discards a pending shutdown signal. Returns `false` if there is none.
    fn clear_signal(&self) -> bool {
        self.signal.swap(NO_SIGNAL, Ordering::Relaxed) != NO_SIGNAL
    }

    /// Returns the deadline of the wait for replicas, if a shutdown is waiting.
    pub fn deadline_ms(&self) -> Option<u64> {
        self.pending.lock().as_ref().map(|pending| pending.deadline_ms)
    }
}

/// The immediate result of a shutdown request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownStatus {
    /// The workers have been told to stop.
    Stopping,
    /// The server stops once the replicas have caught up and the data is saved. If that fails, it
    /// keeps running.
    Pending,
    Refused,
}

impl Server {
    /// Starts a shutdown if a signal is pending, and continues one whose wait for replicas is over.
    /// Called by the cron of worker 0.
    pub fn check_shutdown(&self) {
        if self.shutdown.is_signalled()
            && self.shutdown.deadline_ms().is_none()
            && let signal = self.shutdown.signal.swap(NO_SIGNAL, Ordering::Relaxed)
            // SHUTDOWN ABORT may have cleared it in the meantime.
            && signal != NO_SIGNAL
        {
            let flags = match signal {
                SIGINT => self.config.shutdown_on_sigint.get(),
                _ => self.config.shutdown_on_sigterm.get(),
            };
            self.shut_down(flags, "", |_| {});
        }
        let mut pending = self.shutdown.pending.lock();
        let is_wait_over = |pending: &mut PendingShutdown| {
            if pending.deadline_ms <= unix_ms() {
                // Some replicas are lagging, but one that has caught up can still take over.
                self.try_failover(pending);
                return true;
            }
            pending.has_successor && !self.is_voting_primary()
                || pending.are_writes_paused
                    && self.lagging_replicas() == 0
                    && !self.try_failover(pending)
        };
        if let Some(PendingShutdown { flags, on_failure, .. }) = pending.take_if(is_wait_over) {
            drop(pending);
            self.save_and_stop(flags, on_failure);
        }
    }

    /// Starts a shutdown. `requester` describes the client for the log, and is empty for a signal.
    /// `on_failure` is called if the server keeps running because the save fails or the shutdown is
    /// aborted.
    pub fn shut_down(
        &self,
        flags: ShutdownFlags,
        requester: &str,
        on_failure: impl FnOnce(&Server) + Send + 'static,
    ) -> ShutdownStatus {
        let mut pending = self.shutdown.pending.lock();
        if let Some(pending) = &mut *pending {
            // Join the shutdown that is already in progress.
            pending.on_failure.push(Box::new(on_failure));
            return ShutdownStatus::Pending;
        }
        tracing::info!("User requested shutdown...{requester}");
        let is_forced = flags.has(ShutdownFlags::FORCE);
        if flags.has(ShutdownFlags::SAFE) && self.is_voting_primary() {
            let outcome = if is_forced { "Exit anyway." } else { "Can't exit." };
            tracing::warn!(
                "This is a voting primary. Shutting down may cause the cluster to go down. {outcome}"
            );
            if !is_forced {
                log_shutdown_failure();
                return ShutdownStatus::Refused;
            }
        }
        let timeout_ms = self.config.shutdown_timeout.get() as u64 * 1000;
        let has_replicas = !self.replication.replicas().is_empty();
        if flags.has(ShutdownFlags::NOW) || timeout_ms == 0 || !has_replicas {
            drop(pending);
            if flags.has(ShutdownFlags::FAILOVER) && self.is_voting_primary() {
                self.request_shutdown_failover();
            }
            return self.save_and_stop(flags, vec![Box::new(on_failure)]);
        }
        let deadline_ms = unix_ms() + timeout_ms;
        let on_failure: Vec<FailureCallback> = vec![Box::new(on_failure)];
        *pending = Some(PendingShutdown {
            flags,
            deadline_ms,
            are_writes_paused: false,
            has_successor: false,
            on_failure,
        });
        drop(pending);
        self.pause.set(PausePurpose::Shutdown, PauseKind::Write);
        // Once the barrier is acquired, all writes that started before the pause have finished.
        let task = Task::new(|executor| {
            executor.with_barrier(|executor| executor.server.await_replicas())
        });
        self.post(0, Message::Task(task));
        ShutdownStatus::Pending
    }

    /// Records that writes have stopped, and requests acknowledgements from lagging replicas.
    fn await_replicas(&self) {
        if let Some(pending) = &mut *self.shutdown.pending.lock() {
            pending.are_writes_paused = true;
            if self.lagging_replicas() > 0 {
                tracing::info!("Waiting for replicas before shutting down.");
                self.replication.request_acks();
            }
        }
    }

    /// Starts the failover if one was requested and has not been started. Returns `true` while this
    /// node is waiting for a replica to take over.
    fn try_failover(&self, pending: &mut PendingShutdown) -> bool {
        if !pending.flags.has(ShutdownFlags::FAILOVER) || !self.is_voting_primary() {
            return false;
        }
        pending.has_successor = pending.has_successor || self.request_shutdown_failover();
        pending.has_successor
    }

    /// Tells a replica that has caught up to take over. Returns `false` if there is none.
    fn request_shutdown_failover(&self) -> bool {
        let end = self.oplog.end();
        let replicas = self.replication.replicas();
        // A replica that has not reported its node ID does not understand the failover request, and
        // would fail on it.
        let has_legacy_replica = replicas.iter().any(|replica| replica.node.is_none());
        let is_caught_up = |replica: &&Arc<Replica>| {
            replica.state() == ReplicaState::Online && replica.acked() == end
        };
        let successor = replicas.iter().find(is_caught_up).and_then(|replica| replica.node);
        let Some(successor) = successor.filter(|_| !has_legacy_replica) else {
            let reason = match has_legacy_replica {
                true => {
                    "Unable to perform auto failover on shutdown since there are legacy replicas."
                }
                false => "Unable to find a replica to perform the auto failover on shutdown.",
            };
            tracing::warn!("{reason}");
            return false;
        };
        tracing::info!("Perform auto failover to replica {successor} on shutdown.");
        self.replication.force_failover_to(successor);
        true
    }

    /// Returns the number of replicas that have not acknowledged the whole log.
    fn lagging_replicas(&self) -> usize {
        let end = self.oplog.end();
        self.replication.replicas().iter().filter(|replica| replica.acked() != end).count()
    }

    /// Implements `SHUTDOWN ABORT`. Returns `false` if no shutdown is pending or it is too late to
    /// abort.
    pub fn abort_shutdown(&self) -> bool {
        let pending = self.shutdown.pending.lock().take();
        let Some(PendingShutdown { on_failure, .. }) = pending else {
            return self.shutdown.clear_signal();
        };
        self.cancel_shutdown(on_failure);
        true
    }

    /// Resumes writes and runs the failure callbacks.
    fn cancel_shutdown(&self, on_failure: Vec<FailureCallback>) {
        self.end_pause(PausePurpose::Shutdown);
        on_failure.into_iter().for_each(|on_failure| on_failure(self));
    }

    /// Saves the data if required and stops the server, whether or not the replicas have caught up.
    fn save_and_stop(
        &self,
        flags: ShutdownFlags,
        on_failure: Vec<FailureCallback>,
    ) -> ShutdownStatus {
        self.log_replica_lag();
        let is_forced = flags.has(ShutdownFlags::FORCE);
        let is_loading = !self.has_complete_data();
        let aof = &self.persistence.aof;
        if self.config.appendonly.get() && !is_loading && aof.is_writing_first_base() {
            // The incomplete AOF could not be loaded.
            let outcome = if is_forced { ". Exit anyway." } else { ", can't exit." };
            tracing::warn!("Writing initial AOF{outcome}");
            if !is_forced {
                log_shutdown_failure();
                self.cancel_shutdown(on_failure);
                return ShutdownStatus::Refused;
            }
        }
        let wants_save = flags.has(ShutdownFlags::SAVE)
            || !flags.has(ShutdownFlags::NOSAVE) && !self.config.save.get().is_empty();
        // Never save an incomplete data set: the file that is being loaded has the complete one.
        if !wants_save || is_loading {
            self.notify_and_stop();
            return ShutdownStatus::Stopping;
        }
        // The final snapshot must not wait for the copy of a slot.
        self.migration.slots.cancel_exports();
        self.save_on_shutdown(move |server, is_saved| {
            if is_saved || is_forced {
                server.notify_and_stop();
                return;
            }
            tracing::warn!("Error trying to save the DB, can't exit.");
            log_shutdown_failure();
            server.cancel_shutdown(on_failure);
        });
        ShutdownStatus::Pending
    }

    /// Logs the replicas that are lagging, and how many are in sync.
    fn log_replica_lag(&self) {
        let end = self.oplog.end();
        let replicas = self.replication.replicas();
        for replica in replicas.iter().filter(|replica| replica.acked() != end) {
            tracing::info!(
                "Lagging replica {}:{} reported offset {} behind master, lag={}, state={}.",
                replica.ip,
                replica.port,
                end.saturating_sub(replica.acked()),
                replica.lag_s(),
                replica.state().name()
            );
        }
        if !replicas.is_empty() {
            let count = replicas.len() - self.lagging_replicas().min(replicas.len());
            tracing::info!(
                "{count} of {} replicas are in sync when shutting down.",
                replicas.len()
            );
        }
    }

    fn notify_and_stop(&self) {
        process::notify_stopping(&self.config);
        self.stop();
    }

    /// Returns `true` if this node is a voting primary, without which the cluster may go down.
    fn is_voting_primary(&self) -> bool {
        let me = |cluster: &mut Cluster, _| cluster.node(cluster.my_key()).is_voting();
        self.cluster.as_ref().is_some_and(|cluster| cluster.with(me))
    }
}

fn log_shutdown_failure() {
    tracing::warn!("Errors trying to shut down the server. Check the logs for more information.");
}

/// Starts the thread that turns SIGTERM and SIGINT into shutdown requests. SIGINT during a shutdown
/// exits immediately. SIGALRM logs the state of all threads.
pub(super) fn spawn_signal_thread(server: Arc<Server>) -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGALRM])?;
    // Exceeding the file size limit must be a write error, like a full disk, and must not kill the
    // process.
    signal_hook::flag::register(SIGXFSZ, Arc::default())?;
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        for signal in signals.forever() {
            if signal == SIGALRM {
                let threads = crash::thread_report().unwrap_or_default();
                tracing::warn!("Received SIGALRM. The threads:\n{}", threads.trim_end());
                continue;
            }
            let name = if signal == SIGINT { "SIGINT" } else { "SIGTERM" };
            let is_in_progress = server.shutdown.is_signalled()
                || server.shutdown.deadline_ms().is_some()
                || server.pause.purpose() == Some(PausePurpose::SaveOrLoad)
                || server.is_stopping();
            if signal == SIGINT && is_in_progress {
                tracing::warn!("You insist... exiting now.");
                remove_unfinished_save(&server);
                std::process::exit(1);
            }
            tracing::warn!("Received {name} scheduling shutdown...");
            server.shutdown.signal.store(signal, Ordering::Relaxed);
        }
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_signal_succeeds_only_if_a_signal_is_pending() {
        let shutdown = Shutdown::default();
        assert!(!shutdown.clear_signal());
        shutdown.signal.store(SIGTERM, Ordering::Relaxed);
        assert!(shutdown.is_signalled());
        assert!(shutdown.clear_signal());
        assert!(!shutdown.is_signalled());
        assert!(!shutdown.clear_signal());
    }
}
