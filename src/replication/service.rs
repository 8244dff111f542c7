//! The replication thread, which starts and stops links and runs the replication cron.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::{self, AbortHandle};
use tokio::time::timeout;
use tsubame_base::sys::monotonic_ms;
use tsubame_config::ClientClass;
use tsubame_storage::extension::unknown_tag;
use tsubame_transport::ticker::Ticker;

use super::failover::FailoverDecision;
use super::slow_replicas::SlowReplicas;
use super::snapshots::SnapshotScheduler;
use super::{feed, primary_link};
use crate::dispatch::under_barrier;
use crate::persistence::{Persistence, aof_lag_bytes, snapshot_size_estimate, spill_area};
use crate::replication::abort_failover;
use crate::replication::failover::{fail_over_to, failover_decision, set_failover_paused};
use crate::replication::role::free_backlog;
use crate::server::command::{CommandError, Completion};
use crate::server::replication::{
    DisconnectedReader, Replica, ReplicaGoal, ReplicaState, ServiceRequest,
};
use crate::server::{RejectReason, Server};

const CRON_INTERVAL: Duration = Duration::from_millis(100);

/// The log is spilled to disk when slow replicas make it exceed the backlog size by this much.
const SPILL_THRESHOLD_BYTES: u64 = 32 << 20;

/// The delay before a failed spill is retried.
const SPILL_RETRY_MS: u64 = 10_000;

/// While the AOF cannot be written, published messages are logged until it is this far behind.
const UNWRITTEN_BYTES_MAX: u64 = 32 << 20;

/// For that purpose, a write counts as failed after this long.
const HUNG_WRITE_MS: u64 = 2000;

/// The maximum time spent sending the rest of the log to replicas at shutdown.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Spawns the replication thread, which runs until it receives a stop request.
pub fn start(server: Arc<Server>) -> io::Result<JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let weak_server = Arc::downgrade(&server);
    server.config.on_change(&["min-replicas-max-lag", "min-replicas-to-write"], move |config| {
        if let Some(server) = weak_server.upgrade() {
            server.replication.refresh_good_replicas(config);
        }
        Ok(())
    });
    super::data_guard::record_start(&server);
    let (sender, requests) = unbounded_channel();
    let _ = server.replication.requests.set(sender);
    std::thread::Builder::new().name("replication".into()).spawn(move || {
        let service = ReplicationService {
            snapshots: Arc::new(SnapshotScheduler::new(server.clone())),
            server,
            primary_link: None,
            feeds: Vec::new(),
            slow_replicas: SlowReplicas::default(),
            spill_task: None,
            spill_retry_at_ms: 0,
            last_ping_ms: 0,
            no_replicas_since_ms: monotonic_ms(),
        };
        runtime.block_on(service.run(requests));
    })
}

/// A connected replica and its task.
struct ReplicaTask {
    replica: Arc<Replica>,
    task: task::JoinHandle<()>,
    /// When the replica started to exceed the soft output buffer limit, by [`monotonic_ms`].
    behind_since_ms: Option<u64>,
}

struct ReplicationService {
    server: Arc<Server>,
    snapshots: Arc<SnapshotScheduler>,
    /// The task of the link to the primary.
    primary_link: Option<AbortHandle>,
    feeds: Vec<ReplicaTask>,
    slow_replicas: SlowReplicas,
    /// The running task that spills a part of the log to disk.
    spill_task: Option<task::JoinHandle<io::Result<()>>>,
    /// After a failure, no spill is attempted before this time, by [`monotonic_ms`].
    spill_retry_at_ms: u64,
    last_ping_ms: u64,
    /// The last time that this server had a replica or was one.
    no_replicas_since_ms: u64,
}

/// Signals `completion` when enough replicas have acknowledged the offset, or when the timeout
/// expires.
async fn wait_for_replicas(
    server: Arc<Server>,
    goal: ReplicaGoal,
    time_limit: Duration,
    completion: Completion,
) {
    let is_reached = || {
        server.replication.count_acked(goal.offset, false) >= goal.replicas
            || goal.accepts_receipts
                && !server.replication.is_replica()
                && server.engine.durable_offset.replicated() >= goal.offset
    };
    let reached = async {
        loop {
            let acked = server.replication.ack_notify.notified();
            if is_reached() {
                return;
            }
            // No acknowledgement tells that the primary has stopped waiting for a replica.
            let _ = timeout(CRON_INTERVAL, acked).await;
        }
    };
    let result = timeout(time_limit, reached).await.map_err(|_| CommandError::NoReplicas);
    completion.complete(&server, result);
}

impl ReplicationService {
    async fn run(mut self, mut requests: UnboundedReceiver<ServiceRequest>) {
        let mut ticks = Ticker::new(CRON_INTERVAL);
        self.restart_primary_link();
        loop {
            tokio::select! {
                () = ticks.tick() => self.cron().await,
                request = requests.recv() => match request {
                    Some(ServiceRequest::AddReplica(new)) => {
                        let (replica, task) = feed::spawn(&self.server, &self.snapshots, *new);
                        self.feeds.push(ReplicaTask { replica, task, behind_since_ms: None });
                        // The task has not run yet, so the stream after its snapshot includes
                        // published messages. A member of a group asks its primary for them.
                        self.update_pubsub_propagation();
                        self.server.replication.ack_request.notify_one();
                    }
                    Some(ServiceRequest::PrimaryChanged) => self.restart_primary_link(),
                    Some(ServiceRequest::ForceFailover(node)) => {
                        self.server.broadcast_to_replicas(&["CLUSTER", "FAILOVER", "FORCE", "REPLICAID", &node.to_string()]);
                    }
                    Some(ServiceRequest::GetAck) => self.server.send_getack(),
                    Some(ServiceRequest::WaitForReplicas(goal, time_limit, completion)) => {
                        self.server.send_getack();
                        tokio::spawn(wait_for_replicas(self.server.clone(), goal, time_limit, completion));
                    }
                    Some(ServiceRequest::Stop) | None => break,
                },
            }
        }
        self.flush_on_shutdown().await;
    }

    /// Sends the rest of the log to the online replicas, within a timeout.
    async fn flush_on_shutdown(self) {
        let Self { server, feeds, .. } = self;
        server.engine.oplog.wake_all_readers();
        let is_online = |feed: &ReplicaTask| feed.replica.state() == ReplicaState::Online;
        let all = async {
            for feed in feeds.into_iter().filter(is_online) {
                // The outcome does not matter.
                let _ = feed.task.await;
            }
        };
        let _ = timeout(SHUTDOWN_FLUSH_TIMEOUT, all).await;
    }

    /// Aborts the link to the old primary, and starts one to the current primary, if any.
    fn restart_primary_link(&mut self) {
        if let Some(link) = self.primary_link.take() {
            link.abort();
        }
        let (generation, target) = self.server.replication.primary_address();
        if let Some((host, port)) = target {
            let link = primary_link::run(self.server.clone(), generation, host, port);
            self.primary_link = Some(tokio::spawn(link).abort_handle());
        }
    }

    async fn cron(&mut self) {
        let now_ms = monotonic_ms();
        // A worker that is stuck in a long command has not published its earlier writes yet.
        self.server.engine.oplog.wake_readers();
        super::DirectLink::wake_task(&self.server);
        super::DirectAcks::read_all(&self.server);
        self.slow_replicas.check(&self.server);
        self.disconnect_failed_replicas(now_ms);
        self.advance_failover(now_ms);
        self.server.replication.refresh_good_replicas(&self.server.config);
        self.update_pubsub_propagation();
        self.ping(now_ms);
        self.expire_backlog(now_ms);
        self.release_disk_if_full();
        self.spill_log_if_needed().await;
    }

    /// Decides whether published messages are propagated to replicas. In cluster mode the bus
    /// delivers them. So it does in a group, except to replicas that are not members.
    fn update_pubsub_propagation(&self) {
        let Server { engine, status, .. } = &*self.server;
        let oplog = &engine.oplog;
        let persistence = Persistence::of(&self.server);
        // A failing or hung AOF stops the writers, but messages could still fill its queue.
        let is_aof_full = aof_lag_bytes(&self.server) > UNWRITTEN_BYTES_MAX
            && (status.is_rejecting(RejectReason::AofWriteFailed)
                || status.is_rejecting(RejectReason::SaveFailed)
                || persistence.aof.blocked_for_ms() > HUNG_WRITE_MS);
        if is_aof_full && oplog.logs_messages() {
            tracing::warn!("Not sending published messages to replicas until the AOF is writable");
        }
        let is_needed = match self.server.is_group() {
            true => self.server.replication.has_non_member_replica(),
            false => !self.feeds.is_empty() && !self.server.is_cluster(),
        };
        oplog.set_logs_messages(is_needed && !is_aof_full);
    }

    /// Disconnects replicas that were killed, timed out or exceeded their output buffer limit.
    fn disconnect_failed_replicas(&mut self, now_ms: u64) {
        let server = &self.server;
        let timeout_ms = server.config.repl_timeout.get_ms();
        let limit = server.config.client_output_buffer_limit.get(ClientClass::Replica);
        // A lag within the backlog needs no additional memory.
        let limit_min = server.config.repl_backlog_size.get();
        let (end, (in_memory, _)) = (server.engine.oplog.end(), server.engine.oplog.sizes());
        let data_bytes = snapshot_size_estimate(server);
        self.feeds.retain_mut(|ReplicaTask { replica, task, behind_since_ms }| {
            if task.is_finished() {
                return false;
            }
            let is_online = replica.state() == ReplicaState::Online;
            let is_overdue = |since_ms: u64| now_ms.saturating_sub(since_ms) > timeout_ms;
            let is_silent = is_overdue(replica.last_input_ms.load(Ordering::Relaxed));
            let write_started_ms = replica.write_started_ms.load(Ordering::Relaxed);
            let is_stalled = write_started_ms > 0 && is_overdue(write_started_ms);
            // A replica that keeps acknowledging may stop reading for as long as the buffer limits
            // allow.
            let sends_acks = is_online && replica.sends_acks;
            let retains_log = replica.retains_log.load(Ordering::Acquire);
            let behind = if retains_log { end.saturating_sub(replica.sent()) } else { 0 };
            // Spilled data does not count against the limit.
            let memory_bytes = behind.min(in_memory);
            let exceeds = |limit: u64| limit > 0 && memory_bytes > limit.max(limit_min);
            match exceeds(limit.soft) {
                true => _ = behind_since_ms.get_or_insert(now_ms),
                false => *behind_since_ms = None,
            }
            let is_soft_limit_expired =
                behind_since_ms.is_some_and(|since| now_ms - since >= limit.soft_seconds * 1000);
            let is_full_sync_cheaper =
                limit.hard > 0 && behind > data_bytes.max(limit.hard).max(limit_min);
            let reason = if replica.info.killed.load(Ordering::Relaxed) {
                "the client was killed"
            } else if exceeds(limit.hard) || is_soft_limit_expired || is_full_sync_cheaper {
                server.workers.stats[0].client_output_buffer_limit_disconnections.add(1);
                replica.exceeded_buffer_limit.store(true, Ordering::Relaxed);
                "it is further behind than client-output-buffer-limit allows"
            } else if is_silent && (sends_acks || replica.is_loading.load(Ordering::Relaxed)) {
                "it has not answered for repl-timeout"
            } else if is_stalled && !sends_acks {
                "it has not read anything for repl-timeout"
            } else {
                return true;
            };
            replica.log_disconnect(reason);
            task.abort();
            false
        });
    }

    fn advance_failover(&self, now_ms: u64) {
        match failover_decision(&self.server, now_ms) {
            FailoverDecision::Wait => {}
            FailoverDecision::SetPaused(is_paused) => {
                under_barrier(&self.server, move |it| set_failover_paused(&it.server, is_paused));
            }
            FailoverDecision::Ready(address) => self.fail_over_to(address, true),
            FailoverDecision::Forced(address) => self.fail_over_to(address, false),
            FailoverDecision::TimedOut => {
                under_barrier(&self.server, |executor| {
                    let reason = "Replica never caught up before timeout";
                    // The failover may already have been aborted.
                    let _ = abort_failover(&executor.server, &mut executor.effects.log, reason);
                });
            }
        }
    }

    fn fail_over_to(&self, address: (String, u16), is_synced: bool) {
        under_barrier(&self.server, move |executor| {
            fail_over_to(&executor.server, &mut executor.effects.log, address, is_synced);
        });
    }

    /// Sends a PING to the replicas every `repl-ping-replica-period`.
    fn ping(&mut self, now_ms: u64) {
        let period_ms = self.server.config.repl_ping_replica_period.get_ms();
        let is_silent = self.server.replication.suppresses_pings.load(Ordering::Relaxed)
            || self.server.pause.purpose().is_some();
        if !is_silent && now_ms.saturating_sub(self.last_ping_ms) >= period_ms {
            self.last_ping_ms = now_ms;
            self.server.broadcast_to_replicas(&["PING"]);
        }
        if !is_silent
            && let Some(tag) = unknown_tag(self.server.config.send_unknown_extension.get())
        {
            self.server.broadcast_to_replicas(&["PING", tag]);
        }
    }

    /// Releases the log retained for disconnected replicas, and frees the backlog after
    /// `repl-backlog-ttl`.
    fn expire_backlog(&mut self, now_ms: u64) {
        let (server, replication) = (&self.server, &self.server.replication);
        let timeout_ms = server.config.repl_timeout.get_ms();
        let (end, (in_memory, _)) = (server.engine.oplog.end(), server.engine.oplog.sizes());
        // Beyond these sizes a full sync is cheaper, or a connected replica would be disconnected.
        let bytes_max = snapshot_size_estimate(server).max(SPILL_THRESHOLD_BYTES);
        let limit = server.config.client_output_buffer_limit.get(ClientClass::Replica).hard;
        replication.disconnected_readers.lock().retain(
            |DisconnectedReader { reader, since_ms, .. }| {
                let is_recent = now_ms.saturating_sub(*since_ms) <= timeout_ms;
                let behind = end.saturating_sub(reader.position());
                let is_over_limit = limit > 0 && behind.min(in_memory) > limit;
                is_recent && !reader.is_cut_off() && behind <= bytes_max && !is_over_limit
            },
        );
        if !self.feeds.is_empty() || replication.is_replica() || server.strong().is_some() {
            self.no_replicas_since_ms = now_ms;
        }
        let ttl_ms = server.config.repl_backlog_ttl.get_ms();
        let is_backlog_expired =
            ttl_ms > 0 && now_ms.saturating_sub(self.no_replicas_since_ms) > ttl_ms;
        if is_backlog_expired && replication.keeps_backlog() {
            self.no_replicas_since_ms = now_ms;
            under_barrier(&self.server, |executor| {
                free_backlog(&executor.server, &mut executor.effects.log)
            });
        }
        server.trim_log();
    }

    /// Frees the spill files before the AOF or a save runs out of disk space.
    fn release_disk_if_full(&self) {
        let server = &self.server;
        if server.engine.oplog.sizes().1 > 0 && spill_area(server).must_release() {
            tracing::warn!("The disk is nearly full: discarding the spilled replication log");
            server.engine.oplog.discard_spilled();
        }
        self.snapshots.release_disk_if_full();
    }

    /// Spills the log to disk if slow replicas make it use too much memory.
    async fn spill_log_if_needed(&mut self) {
        if let Some(spill_task) = self.spill_task.take_if(|spill_task| spill_task.is_finished()) {
            match spill_task.await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::warn!(
                        "Failed to spill the replication buffer to disk, will retry: {error}"
                    );
                    self.spill_retry_at_ms = monotonic_ms() + SPILL_RETRY_MS;
                }
                Err(error) => tracing::error!("{error}"),
            }
        }
        let memory_max = self.server.config.repl_backlog_size.get() + SPILL_THRESHOLD_BYTES;
        let may_spill = self.spill_task.is_none() && monotonic_ms() >= self.spill_retry_at_ms;
        if may_spill && self.server.engine.oplog.sizes().0 > memory_max {
            let server = self.server.clone();
            self.spill_task = Some(task::spawn_blocking(move || {
                // Spill files can be discarded, so the AOF must never have to read from one.
                let (end, aof) = (server.engine.oplog.end(), &Persistence::of(&server).aof);
                let offset_max = if aof.is_on() { aof.written_offset() } else { end };
                let area = spill_area(&server);
                server.engine.oplog.spill_and_account(memory_max, offset_max, &area, |free| {
                    server.memory.accounting.account_free(free)
                })
            }));
        }
    }
}
