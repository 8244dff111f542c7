//! Shutdown, requested by a signal or by `SHUTDOWN`.
//!
//! A signal only sets a flag, which the cron of worker 0 acts on. It therefore waits for a script
//! on that worker, and `SHUTDOWN ABORT` can cancel it until then. The steps are:
//!
//! 1. Pause writes and give the replicas up to `shutdown-timeout` to catch up. This can still be
//!    aborted.
//! 2. With `FAILOVER`, tell a replica to take over, using Valkey's protocol, and wait for it within
//!    the same timeout.
//! 3. After a failover in a cluster, redirect the clients until they have left.
//! 4. Save the data and stop the workers.
//!
//! A supervisor may kill the process during any of these steps, so a slow step first makes the AOF
//! durable. With strong consistency, that also records the clean stop.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use signal_hook::consts::{SIGALRM, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tsubame_base::sys::unix_ms;
use tsubame_cluster::NodeId;
use tsubame_cluster::state::Cluster;
use tsubame_config::ShutdownFlags;

use crate::dispatch::under_barrier;
use crate::persistence::Persistence;
use crate::persistence::save::{has_complete_data, remove_unfinished_save, save_on_shutdown};
use crate::process;
use crate::server::replication::{Replica, ReplicaState};
use crate::server::{PauseKind, PausePurpose, Server};

/// How long the primary of a replication group waits for its successor, which may be stopping too.
/// If it is not, an election follows the exit.
const GROUP_HANDOVER_MS: u64 = 2000;

/// A wait for replicas is slow after this time. Recording the stop delays commits by a few fsyncs,
/// which a prompt handover should not have to wait for.
const SLOW_WAIT: Duration = Duration::from_millis(500);

/// After a failover, the server stops once it has sent no error reply, such as `MOVED`, for this
/// long, or at the latest after the maximum.
const DRAIN_QUIET_TIME: Duration = Duration::from_millis(500);
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);

/// Called if the shutdown fails or is aborted.
type FailureCallback = Box<dyn FnOnce(&Server) + Send>;

/// The state of a requested shutdown.
#[derive(Debug, Default)]
pub struct Shutdown {
    pending: Mutex<Option<PendingShutdown>>,
}

/// A shutdown that is waiting for replicas.
struct PendingShutdown {
    flags: ShutdownFlags,
    started: Instant,
    /// The Unix time at which the wait ends.
    deadline_ms: u64,
    /// No write is running any more, so the final log offset is known.
    are_writes_paused: bool,
    /// A replica has been told to take over.
    has_successor: bool,
    /// Set once that replica has taken over.
    drain: Option<Drain>,
    on_failure: Vec<FailureCallback>,
}

/// The time in which a former primary redirects its clients.
struct Drain {
    started: Instant,
    /// The number of error replies, and when it last changed.
    errors: (u64, Instant),
}

impl Drain {
    fn start(server: &Server) -> Self {
        tracing::info!("A replica has taken over. Redirecting the clients before shutting down.");
        server.end_pause(PausePurpose::Shutdown);
        Self { started: Instant::now(), errors: (0, Instant::now()) }
    }

    fn is_over(&mut self, server: &Server) -> bool {
        let errors = server.total(|stats| stats.errors.get());
        if errors != self.errors.0 {
            self.errors = (errors, Instant::now());
        }
        self.errors.1.elapsed() >= DRAIN_QUIET_TIME || self.started.elapsed() >= DRAIN_TIME_MAX
    }
}

impl fmt::Debug for PendingShutdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Waiting({:?}, {})", self.flags, self.deadline_ms)
    }
}

impl Shutdown {
    pub fn of(server: &Server) -> &Self {
        server.service()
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

/// Starts a shutdown if a signal is pending, and continues one whose wait for replicas is over.
/// Called by the cron of worker 0.
pub fn check_shutdown(server: &Server) {
    if server.status.has_shutdown_signal()
        && Shutdown::of(server).deadline_ms().is_none()
        // SHUTDOWN ABORT may have cleared it in the meantime.
        && let Some(signal) = server.status.take_shutdown_signal()
    {
        let flags = match signal {
            SIGINT => server.config.shutdown_on_sigint.get(),
            // The members of a replication group exist to take over.
            _ if server.is_group() => {
                ShutdownFlags(server.config.shutdown_on_sigterm.get().0 | ShutdownFlags::FAILOVER)
            }
            _ => server.config.shutdown_on_sigterm.get(),
        };
        shut_down(server, flags, "", |_| {});
    }
    let mut pending = Shutdown::of(server).pending.lock();
    let is_wait_over = |pending: &mut PendingShutdown| {
        if pending.deadline_ms <= unix_ms() {
            // Some replicas are lagging, but one that has caught up can still take over.
            try_failover(server, pending);
            return true;
        }
        if !pending.has_successor || is_voting_primary(server) {
            return pending.are_writes_paused
                && lagging_replicas(server, pending.flags) == 0
                && !try_failover(server, pending);
        }
        // The clients of a replication group are disconnected, and then look for the new primary.
        server.is_group()
            || server.replication.is_replica()
                && pending.drain.get_or_insert_with(|| Drain::start(server)).is_over(server)
    };
    if let Some(PendingShutdown { flags, on_failure, .. }) = pending.take_if(is_wait_over) {
        drop(pending);
        save_and_stop(server, flags, on_failure);
    } else if pending.as_ref().is_some_and(|it| it.started.elapsed() >= SLOW_WAIT) {
        Persistence::of(server).aof.set_shutting_down(true);
    }
}

/// Starts a shutdown. `requester` describes the client for the log, and is empty for a signal.
/// `on_failure` is called if the server keeps running because the save fails or the shutdown is
/// aborted.
pub fn shut_down(
    server: &Server,
    flags: ShutdownFlags,
    requester: &str,
    on_failure: impl FnOnce(&Server) + Send + 'static,
) -> ShutdownStatus {
    let mut pending = Shutdown::of(server).pending.lock();
    if let Some(pending) = &mut *pending {
        // Join the shutdown that is already in progress.
        pending.on_failure.push(Box::new(on_failure));
        return ShutdownStatus::Pending;
    }
    tracing::info!("User requested shutdown...{requester}");
    let is_forced = flags.has(ShutdownFlags::FORCE);
    if flags.has(ShutdownFlags::SAFE) && is_voting_primary(server) {
        let outcome = if is_forced { "Exit anyway." } else { "Can't exit." };
        tracing::warn!(
            "This is a voting primary. Shutting down may cause the cluster to go down. {outcome}"
        );
        if !is_forced {
            log_shutdown_failure();
            return ShutdownStatus::Refused;
        }
    }
    let timeout_ms = server.config.shutdown_timeout.get_ms();
    let has_replicas = !server.replication.replicas().is_empty();
    if flags.has(ShutdownFlags::NOW) || timeout_ms == 0 || !has_replicas {
        drop(pending);
        if flags.has(ShutdownFlags::FAILOVER) && is_voting_primary(server) {
            request_shutdown_failover(server);
        }
        return save_and_stop(server, flags, vec![Box::new(on_failure)]);
    }
    let deadline_ms = unix_ms() + timeout_ms;
    let on_failure: Vec<FailureCallback> = vec![Box::new(on_failure)];
    *pending = Some(PendingShutdown {
        flags,
        started: Instant::now(),
        deadline_ms,
        are_writes_paused: false,
        has_successor: false,
        drain: None,
        on_failure,
    });
    drop(pending);
    server.pause.set(PausePurpose::Shutdown, PauseKind::Write);
    // Once the barrier is acquired, all writes that started before the pause have finished.
    under_barrier(server, |executor| await_replicas(&executor.server));
    ShutdownStatus::Pending
}

/// Records that writes have stopped, and requests acknowledgements from lagging replicas.
fn await_replicas(server: &Server) {
    if let Some(pending) = &mut *Shutdown::of(server).pending.lock() {
        pending.are_writes_paused = true;
        if lagging_replicas(server, pending.flags) > 0 {
            tracing::info!("Waiting for replicas before shutting down.");
            server.replication.request_acks();
        }
    }
}

/// Starts the failover if one was requested and has not been started. Returns `true` while this
/// node is waiting for a replica to take over.
fn try_failover(server: &Server, pending: &mut PendingShutdown) -> bool {
    if !pending.flags.has(ShutdownFlags::FAILOVER) || !is_voting_primary(server) {
        return false;
    }
    if !pending.has_successor && request_shutdown_failover(server) {
        pending.has_successor = true;
        if server.is_group() {
            pending.deadline_ms = pending.deadline_ms.min(unix_ms() + GROUP_HANDOVER_MS);
        }
    }
    pending.has_successor
}

/// Tells a replica that has caught up to take over. Returns `false` if there is none.
fn request_shutdown_failover(server: &Server) -> bool {
    let end = server.engine.oplog.end();
    let replicas = server.replication.replicas();
    // A replica that has not reported its node ID does not understand the failover request, and
    // would fail on it.
    let has_legacy_replica = replicas.iter().any(|replica| replica.node.is_none());
    let is_caught_up =
        |replica: &&Arc<Replica>| replica.state() == ReplicaState::Online && replica.acked() == end;
    let group = server.consensus().filter(|_| server.is_group()).and_then(|it| it.group_view());
    let is_fit = |id: &NodeId| {
        let mut members = group.iter().flat_map(|group| &group.nodes);
        members.all(|member| member.id != *id || member.is_usable) && may_succeed(server, id)
    };
    let candidates =
        replicas.iter().filter(is_caught_up).filter(|it| it.node.as_ref().is_some_and(is_fit));
    let successor =
        candidates.min_by_key(|it| it.is_indexing.load(Ordering::Relaxed)).and_then(|it| it.node);
    let Some(successor) = successor.filter(|_| !has_legacy_replica) else {
        let reason = match has_legacy_replica {
            true => "Unable to perform auto failover on shutdown since there are legacy replicas.",
            false => "Unable to find a replica to perform the auto failover on shutdown.",
        };
        tracing::warn!("{reason}");
        return false;
    };
    tracing::info!("Perform auto failover to replica {successor} on shutdown.");
    server.replication.force_failover_to(successor);
    true
}

fn may_succeed(server: &Server, replica: &NodeId) -> bool {
    let may_succeed =
        |it: &Cluster| it.find(replica).is_some_and(|key| it.failover_blocker(key).is_none());
    server.cluster().is_some_and(|cluster| cluster.read(may_succeed))
}

/// Returns the number of replicas that have not acknowledged the whole log, and still could.
fn lagging_replicas(server: &Server, flags: ShutdownFlags) -> usize {
    let (end, report) = (server.engine.oplog.end(), server.strong().and_then(|it| it.report()));
    let is_disabled = |replica: &Replica| {
        let mut peers = report.iter().flat_map(|it| &it.peers);
        peers.any(|(node, fault)| {
            replica.node == Some(*node) && fault.is_some_and(|it| it.is_disabling())
        })
    };
    let replicas = server.replication.replicas();
    let nodes = || replicas.iter().filter_map(|it| it.node);
    // Writes are paused until the failover, and the standby site gets the rest from the successor.
    let has_successor =
        flags.has(ShutdownFlags::FAILOVER) && nodes().any(|id| may_succeed(server, &id));
    let is_standby =
        |it: &Replica| has_successor && it.node.is_some_and(|id| server.is_in_standby_site(&id));
    let is_lagging = |it: &Replica| it.acked() != end && !is_disabled(it) && !is_standby(it);
    replicas.iter().filter(|it| is_lagging(it)).count()
}

/// Implements `SHUTDOWN ABORT`. Returns `false` if no shutdown is pending or it is too late to
/// abort.
pub fn abort_shutdown(server: &Server) -> bool {
    let pending = Shutdown::of(server).pending.lock().take();
    let Some(PendingShutdown { on_failure, .. }) = pending else {
        return server.status.take_shutdown_signal().is_some();
    };
    cancel_shutdown(server, on_failure);
    true
}

/// Resumes writes and runs the failure callbacks.
fn cancel_shutdown(server: &Server, on_failure: Vec<FailureCallback>) {
    Persistence::of(server).aof.set_shutting_down(false);
    server.end_pause(PausePurpose::Shutdown);
    on_failure.into_iter().for_each(|on_failure| on_failure(server));
}

/// Saves the data if required and stops the server, whether or not the replicas have caught up.
fn save_and_stop(
    server: &Server,
    flags: ShutdownFlags,
    on_failure: Vec<FailureCallback>,
) -> ShutdownStatus {
    log_replica_lag(server);
    let is_forced = flags.has(ShutdownFlags::FORCE);
    let is_loading = !has_complete_data(server);
    let aof = &Persistence::of(server).aof;
    if server.config.appendonly.get() && !is_loading && aof.is_writing_first_base() {
        // The incomplete AOF could not be loaded.
        let outcome = if is_forced { ". Exit anyway." } else { ", can't exit." };
        tracing::warn!("Writing initial AOF{outcome}");
        if !is_forced {
            log_shutdown_failure();
            cancel_shutdown(server, on_failure);
            return ShutdownStatus::Refused;
        }
    }
    let wants_save = flags.has(ShutdownFlags::SAVE)
        || !flags.has(ShutdownFlags::NOSAVE) && !server.config.save.get().is_empty();
    // Never save an incomplete data set: the file that is being loaded has the complete one.
    if !wants_save || is_loading {
        if flags.has(ShutdownFlags::NOSAVE) && !is_loading {
            Persistence::of(server).journal.discard_at_exit();
        }
        notify_and_stop(server);
        return ShutdownStatus::Stopping;
    }
    aof.set_shutting_down(true);
    // The final snapshot must not wait for the copy of a slot.
    server.slot_migrations.cancel_exports();
    save_on_shutdown(server, move |server, is_saved| {
        if is_saved || is_forced {
            notify_and_stop(server);
            return;
        }
        tracing::warn!("Error trying to save the DB, can't exit.");
        log_shutdown_failure();
        cancel_shutdown(server, on_failure);
    });
    ShutdownStatus::Pending
}

/// Logs the replicas that are lagging, and how many are in sync.
fn log_replica_lag(server: &Server) {
    let end = server.engine.oplog.end();
    let replicas = server.replication.replicas();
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
        let count = replicas.len().saturating_sub(lagging_replicas(server, ShutdownFlags(0)));
        tracing::info!("{count} of {} replicas are in sync when shutting down.", replicas.len());
    }
}

fn notify_and_stop(server: &Server) {
    process::notify_stopping(&server.config);
    server.stop();
}

/// Returns `true` if this node is a voting primary, without which the cluster may go down.
fn is_voting_primary(server: &Server) -> bool {
    let me = |cluster: &mut Cluster, _| cluster.node(cluster.my_key()).is_voting();
    server.cluster().is_some_and(|cluster| cluster.with(me))
}

fn log_shutdown_failure() {
    tracing::warn!("Errors trying to shut down the server. Check the logs for more information.");
}

/// Catches the signals for [`spawn_signal_thread`]. They stay pending until that thread runs.
pub fn catch_signals() -> io::Result<Signals> {
    Signals::new([SIGTERM, SIGINT, SIGALRM])
}

/// Starts the thread that turns SIGTERM and SIGINT into shutdown requests. SIGINT during a shutdown
/// exits immediately. SIGALRM logs the state of all threads.
pub fn spawn_signal_thread(server: Arc<Server>, mut signals: Signals) -> io::Result<()> {
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        for signal in signals.forever() {
            if signal == SIGALRM {
                let threads = tsubame_base::sys::os::thread_report();
                let threads = threads.unwrap_or_else(|error| error.to_string());
                tracing::warn!("Received SIGALRM. The threads:");
                threads.lines().for_each(|line| tracing::warn!("{line}"));
                continue;
            }
            let name = if signal == SIGINT { "SIGINT" } else { "SIGTERM" };
            let is_in_progress = server.status.has_shutdown_signal()
                || Shutdown::of(&server).deadline_ms().is_some()
                || server.pause.purpose() == Some(PausePurpose::SaveOrLoad)
                || server.is_stopping();
            if signal == SIGINT && is_in_progress {
                tracing::warn!("You insist... exiting now.");
                remove_unfinished_save(&server);
                std::process::exit(1);
            }
            tracing::warn!("Received {name} scheduling shutdown...");
            server.status.set_shutdown_signal(signal);
        }
    })?;
    Ok(())
}
