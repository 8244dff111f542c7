//! The source side of a slot migration.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, interval, timeout, timeout_at};
use tsubame_base::shard::WakeSet;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{TemporaryMemory, allocation_bytes, kind};
use tsubame_config::ClientClass;
use tsubame_consensus::ConsensusError;
use tsubame_storage::feed::SavedRecords;
use tsubame_storage::oplog::{LogDecoder, LogFormat, Reader, RecordKind, write_command};
use tsubame_transport::peer::{PeerConnection, PeerError};
use tsubame_transport::stream::Stream;

use super::filter::{FilterError, SlotFilter};
use super::handover::{self, Handover};
use super::{feeds, syncslots_command};
use crate::dispatch::on_worker;
use crate::persistence::snapshot::slots::{BatchEvent, QUEUE_BYTES, SlotBatch, SnapshotPoints};
use crate::replication::{ClientRegistration, connect, log_in};
use crate::server::replication::TSUBAME_CAPA;
use crate::server::slot_migrations::{MigrationState, SlotMigration};
use crate::server::{PauseKind, PausePurpose, Server};
use crate::session::{ClientFlags, ClientInfo};

/// The number of log bytes that are read at a time.
const LOG_READ_BYTES: usize = 256 * 1024;

/// Writes may always be paused once no more than this many bytes remain to be sent.
const PAUSE_THRESHOLD_BYTES_MIN: u64 = 64 * 1024;

/// Memory that does not count towards `maxmemory` during an export, so that it evicts no keys. It
/// covers the small buffers, and the error of the accounting for chunks that this thread frees.
const ALLOWANCE_BYTES: usize = 3 << 20;

/// The maximum size of a command from the target.
const REQUEST_BYTES_MAX: usize = 4096;

/// The interval between keepalive messages.
const ACK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the export checks for failure conditions and for the end of a test delay.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The minimum time to wait for a change of slot ownership to propagate.
const GOSSIP_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// The delay before the handshake is retried with a target whose cluster view is out of date.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Parts of the errors from a target that has just joined or does not know about the last migration
/// yet.
const RETRYABLE_ERRORS: [&str; 3] =
    ["has no node served", "does not know the source node", "does not agree about"];

/// The reason that an export failed.
#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error("A failover or a timeout has cancelled the change of owner")]
    NotMoved,
    #[error("Unable to connect to target node: {0}")]
    Connecting(PeerError),
    #[error("Failed to AUTH to target node: -{0}")]
    Auth(String),
    #[error("Received error during handshake to target: -{0}")]
    Rejected(String),
    #[error(
        "Connection lost to target. Check CLUSTER GETSLOTMIGRATIONS on the target node for more information."
    )]
    ConnectionLost(#[from] io::Error),
    #[error(transparent)]
    Filter(#[from] FilterError),
    #[error("Timed out after too long with no interaction")]
    Timeout,
    #[error("Timed out before streaming completed")]
    PauseTimeout,
    #[error("The buffered changes exceed client-output-buffer-limit for replicas")]
    Overflow,
    #[error("Slot export {0}")]
    ColdRead(tsubame_storage::tier::ColdReadError),
    #[error("A change feed is defined, and the target is not a Tsubame server")]
    ForeignTarget,
    #[error("A change feed has not delivered a flush yet")]
    UndeliveredFlush,
    #[error("Slots are no longer owned by myself")]
    NotOwner,
    #[error("Unpaused before migration completed (migration may have succeeded with lost writes)")]
    Unconfirmed,
    #[error("The server is shutting down")]
    ShuttingDown,
}

impl From<PeerError> for ExportError {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::Io(error) => Self::ConnectionLost(error),
            PeerError::Timeout => Self::Timeout,
            PeerError::Rejected(text) => Self::Rejected(text),
            PeerError::TooLong(_) | PeerError::Unexpected(_) => Self::Connecting(error),
        }
    }
}

/// Runs an export and records its outcome in `job`.
pub(super) async fn run(server: Arc<Server>, job: Arc<SlotMigration>) {
    let _allowance = TemporaryMemory::<kind::Migrations>::new(ALLOWANCE_BYTES);
    let mut export = Export {
        server: server.clone(),
        job: job.clone(),
        has_paused_writes: false,
        info: None,
        map_version: 0,
        behind_since: None,
        is_granted: false,
        term: None,
        has_sent_idmp: Arc::default(),
        sent_catalog_digest: None,
        sent_records: SavedRecords::default(),
    };
    let mut result = tokio::select! {
        result = export.run() => Some(result),
        () = job.cancelled.notified() => None,
    };
    // The connection is closed now, so the target can no longer start to claim the slots.
    if export.is_granted && !matches!(result, Some(Ok(()))) && export.has_target_claimed().await {
        result = Some(Ok(()));
    }
    if matches!(result, Some(Ok(()))) && export.sent_records.streams().next().is_some() {
        feeds::discard_records(&server, take(&mut export.sent_records), job.slots().collect())
            .await;
    }
    if export.has_paused_writes {
        server.pause.release(PausePurpose::SlotMigration);
        server.wake(WakeSet::ALL);
    }
    match result {
        // The cancellation may have raced with a state change.
        None if job.progress().state != MigrationState::Cancelled => {
            job.finish(MigrationState::Cancelled, String::new())
        }
        None => {}
        Some(Ok(())) => job.finish(MigrationState::Success, String::new()),
        Some(Err(error)) => {
            let mut message = error.to_string();
            // A target that rejects a command closes the connection without a reason.
            if matches!(error, ExportError::ConnectionLost(_))
                && export.has_sent_idmp.load(Ordering::Relaxed)
            {
                message += " The slots contain a stream with IDMP state, which Valkey rejects.";
            }
            tracing::warn!("Slot migration {} failed: {message}", job.name);
            job.finish(MigrationState::Failed, message);
        }
    }
    // Turns the log off if the export was its only reader.
    on_worker(&server, |executor| {
        executor.with_barrier(|executor| {
            executor.server.clone().update_log_state(&mut executor.effects.log)
        })
    })
    .await;
}

struct Export {
    server: Arc<Server>,
    job: Arc<SlotMigration>,
    /// This export has paused writes.
    has_paused_writes: bool,
    /// The target's entry in the client list.
    info: Option<Arc<ClientInfo>>,
    /// The slot map version at which ownership was last verified.
    map_version: u64,
    /// When the export started to exceed the soft output buffer limit.
    behind_since: Option<Instant>,
    /// FAILOVER-GRANTED may have been sent to the target.
    is_granted: bool,
    /// With strong consistency, the term in which the export began.
    term: Option<u64>,
    /// The snapshot contains a stream that a Valkey target may reject.
    has_sent_idmp: Arc<AtomicBool>,
    /// Identifies the search definitions that were last sent.
    sent_catalog_digest: Option<u64>,
    /// The records of change feeds that the target has been given.
    sent_records: SavedRecords,
}

/// Changes to slots whose copy has started. They are sent once that copy is complete.
struct Changes {
    filter: SlotFilter,
    bytes: Vec<u8>,
    temporary: TemporaryMemory<kind::Migrations>,
}

impl Changes {
    /// Appends the changes in these parts of the log.
    fn add(&mut self, parts: &[SharedBytes]) -> Result<(), FilterError> {
        // Exclude a larger buffer from `maxmemory` before it exists.
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if self.bytes.len() + len > self.bytes.capacity() {
            self.temporary.set(3 * self.bytes.capacity() + len);
        }
        let result = parts.iter().try_for_each(|part| self.filter.process(part, &mut self.bytes));
        self.temporary.set(allocation_bytes(self.bytes.capacity()));
        result
    }

    fn take(&mut self) -> OutboxChunk {
        let (bytes, _temporary) = (take(&mut self.bytes), take(&mut self.temporary));
        OutboxChunk { bytes, is_ack: false, _temporary }
    }
}

/// Writes the copy of the slots to the target.
struct CopySender<'a> {
    server: Arc<Server>,
    connection: &'a mut PeerConnection,
    acked_at: Instant,
    has_sent_idmp: Arc<AtomicBool>,
    /// See [`Export::has_foreign_receiver`].
    is_foreign: bool,
}

/// Bytes that are queued for the target.
struct OutboxChunk {
    bytes: Vec<u8>,
    /// A keepalive, which does not count as unsent data.
    is_ack: bool,
    _temporary: TemporaryMemory<kind::Migrations>,
}

/// A bounded queue of commands for the target, which applies backpressure.
struct Outbox {
    server: Arc<Server>,
    parts: Sender<OutboxChunk>,
    unsent: Arc<AtomicU64>,
}

impl Outbox {
    fn new(server: &Arc<Server>) -> (Self, Receiver<OutboxChunk>) {
        let (parts, written) = channel(1);
        (Self { server: server.clone(), parts, unsent: Arc::default() }, written)
    }

    /// Returns the number of bytes that have not been written to the socket.
    fn len(&self) -> u64 {
        self.unsent.load(Ordering::Relaxed)
    }

    /// Waits for space in the queue, then moves the changes into it.
    async fn push(&self, changes: &mut Changes) -> Result<(), ExportError> {
        let closed = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        let permit = self.parts.reserve().await.map_err(closed)?;
        let chunk = changes.take();
        self.unsent.fetch_add(chunk.bytes.len() as u64, Ordering::Relaxed);
        self.server.slot_migrations.add_sent_bytes(chunk.bytes.len());
        permit.send(chunk);
        Ok(())
    }

    /// Queues a keepalive. It is skipped if the queue is full, since the queued data has the same
    /// effect.
    fn ack(&self) {
        let (bytes, _temporary) = (syncslots_command("ACK"), TemporaryMemory::default());
        _ = self.parts.try_send(OutboxChunk { bytes, is_ack: true, _temporary });
    }
}

/// Writes the contents of an [`Outbox`] to the socket. Returns only on an error.
async fn write_parts(
    mut write_half: PeerConnection<WriteHalf<Stream>>,
    mut parts: Receiver<OutboxChunk>,
    unsent: &AtomicU64,
) -> PeerError {
    while let Some(chunk) = parts.recv().await {
        if let Err(error) = write_half.write(&chunk.bytes).await {
            return error;
        }
        if !chunk.is_ack {
            unsent.fetch_sub(chunk.bytes.len() as u64, Ordering::Relaxed);
        }
    }
    // The sending side has finished and reports the result.
    std::future::pending().await
}

/// A request from the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TargetRequest {
    Pause,
    Failover,
}

impl Export {
    async fn run(&mut self) -> Result<(), ExportError> {
        self.check_feed_target()?;
        self.term = handover::current_term(&self.server).await?;
        let mut connection = self.connect_with_retry().await?;
        let registration =
            ClientRegistration::new(&self.server, &connection, ClientFlags::SLOT_EXPORT);
        self.info = Some(registration.info.clone());
        connection.write(&self.unsent_definitions()).await?;
        let log_notify = Arc::new(Notify::new());
        let mut reader = self.open_log_reader(&log_notify).await?;
        self.job.set_state(MigrationState::Snapshotting);
        let (points, queued) = (Arc::new(SnapshotPoints::default()), Arc::default());
        let filter = SlotFilter::new(points.clone(), reader.position());
        let changes = Mutex::new(Changes {
            filter,
            bytes: Vec::new(),
            temporary: TemporaryMemory::default(),
        });
        let (server, slots) = (self.server.clone(), self.job.slots().collect());
        let (acked_at, has_sent_idmp) = (Instant::now(), self.has_sent_idmp.clone());
        let is_foreign = self.has_foreign_receiver();
        let sender =
            CopySender { server, connection: &mut connection, acked_at, has_sent_idmp, is_foreign };
        tokio::select! {
            result = sender.run(slots, &points, &queued, &changes) => result?,
            result = self.collect_changes(&mut reader, &changes, &queued) => match result? {},
        }
        let changes = changes.into_inner();
        self.job.progress.lock().read_offset = changes.filter.offset();
        self.job.set_state(MigrationState::Replicating);
        // `send_log` has its own deadlines.
        connection.set_timeout(Duration::MAX);
        let (read_half, write_half) = connection.into_split();
        let (outbox, parts) = Outbox::new(&self.server);
        let unsent = outbox.unsent.clone();
        tokio::select! {
            error = write_parts(write_half, parts, &unsent) => Err(error.into()),
            result = self.send_log(read_half, outbox, &mut reader, changes, &log_notify) => result,
        }
    }

    /// Returns the address of the target node.
    fn address(&self) -> Result<(String, u16), ExportError> {
        let cluster = self.server.cluster().ok_or(ExportError::NotOwner)?;
        let found = cluster.with(|cluster, _| {
            let node = cluster.node(cluster.find(&self.job.target)?);
            let port = node.address.data_port(cluster.settings().tls_replication);
            Some((node.address.ip.clone(), port))
        });
        let unknown = io::Error::other("target node not found");
        found.ok_or(ExportError::Connecting(unknown.into()))
    }

    /// Returns `true` if the target, or one of its replicas, is not a Tsubame server.
    fn has_foreign_receiver(&self) -> bool {
        let Some(cluster) = self.server.cluster() else { return false };
        cluster.with(|cluster, _| {
            let Some(target) = cluster.find(&self.job.target) else { return false };
            let target = cluster.node(target);
            target.is_foreign || target.replicas.iter().any(|it| cluster.node(*it).is_foreign)
        })
    }

    /// Fails if the target would ignore change feeds, or could deliver a flush before the earlier
    /// changes of other slots.
    fn check_feed_target(&self) -> Result<(), ExportError> {
        if self.sent_records.has_flush() {
            return Err(ExportError::UndeliveredFlush);
        }
        let has_feeds =
            self.server.config.change_feed.is_set() || self.sent_records.streams().next().is_some();
        let is_tsubame = self.server.cluster().is_none_or(|it| it.is_tsubame(&self.job.target));
        if has_feeds && !is_tsubame { Err(ExportError::ForeignTarget) } else { Ok(()) }
    }

    /// Returns the command that gives the target the search definitions, or nothing if they have been
    /// sent. This node may have the only copy, which it loses with its last slot.
    fn unsent_definitions(&mut self) -> Vec<u8> {
        let (catalog, mut out) = (self.server.search.catalog(), Vec::new());
        let digest = catalog.digest();
        if catalog.has_entries()
            && self.server.cluster().is_some_and(|it| it.is_tsubame(&self.job.target))
            && self.sent_catalog_digest.replace(digest) != Some(digest)
        {
            write_command(&mut out, catalog.merge_command(&self.job.source).view().iter());
        }
        out
    }

    /// Connects to the target, retrying while its cluster view is out of date. An operator
    /// therefore need not wait after adding a node.
    async fn connect_with_retry(&self) -> Result<PeerConnection, ExportError> {
        let time_limit = self.server.config.node_timeout_ms();
        let deadline = Instant::now() + Duration::from_millis(time_limit).max(GOSSIP_TIMEOUT_MIN);
        loop {
            match self.connect().await {
                Err(ExportError::Rejected(reply))
                    if Instant::now() < deadline
                        && RETRYABLE_ERRORS.iter().any(|it| reply.contains(it)) =>
                {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    async fn connect(&self) -> Result<PeerConnection, ExportError> {
        let (host, port) = self.address()?;
        let connecting = connect(&self.server, (&host, port), self.repl_timeout());
        let mut connection = connecting.await.map_err(ExportError::Connecting)?;
        self.job.set_state(MigrationState::Establishing);
        log_in(&self.server, &mut connection, (&host, port)).await.map_err(
            |error| match error {
                PeerError::Rejected(text) => ExportError::Auth(text),
                error => error.into(),
            },
        )?;
        let SlotMigration { name, source, ranges, .. } = &*self.job;
        let mut args = vec!["CLUSTER", "SYNCSLOTS", "ESTABLISH", "SOURCE", source.as_str()];
        args.extend(["NAME", name.as_str(), "SLOTSRANGE"]);
        let numbers: Vec<String> =
            ranges.iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]).collect();
        args.extend(numbers.iter().map(String::as_str));
        args.extend(self.job.forbids_eviction.then_some("NOEVICT"));
        args.extend(self.job.is_requested.then_some("REQUESTED"));
        let feeds =
            Vec::from_iter(self.server.config.change_feed.all().iter().map(|it| it.selection()));
        args.extend(feeds.iter().flat_map(|feed| ["FEED", feed]));
        connection.request(&args).await?.into_status()?;
        connection.write(&syncslots_command(&format!("CAPA {TSUBAME_CAPA}"))).await?;
        connection.write(&syncslots_command("ACK")).await?;
        Ok(connection)
    }

    /// Enables the operation log and returns a reader at its end.
    async fn open_log_reader(&self, log_notify: &Arc<Notify>) -> Result<Reader, ExportError> {
        let log_notify = log_notify.clone();
        let reader = on_worker(&self.server, move |executor| {
            let log_notify = log_notify.clone();
            executor.with_barrier(|executor| {
                let server = executor.server.clone();
                // Unlike a replica, the target needs no backlog.
                server.set_log_enabled(&mut executor.effects.log, true);
                server
                    .engine
                    .oplog
                    .read_from(server.engine.oplog.end(), move || log_notify.notify_one())
            })
        });
        let reader = reader.await.ok_or(ExportError::ShuttingDown)?;
        reader.map_err(|_| ExportError::Filter(FilterError::Unreadable))
    }

    /// Reads the log while the slots are copied, so that only changes to these slots are retained.
    /// Runs until the export must fail.
    async fn collect_changes(
        &mut self,
        reader: &mut Reader,
        changes: &Mutex<Changes>,
        queued: &AtomicU64,
    ) -> Result<Infallible, ExportError> {
        loop {
            let parts = reader.read(LOG_READ_BYTES);
            {
                let changes = &mut *changes.lock();
                changes.add(&parts)?;
                let Changes { filter, bytes, .. } = changes;
                let unread = self.server.engine.oplog.end().saturating_sub(filter.offset());
                self.check(unread, bytes.len() as u64 + queued.load(Ordering::Relaxed))?;
            }
            match parts.iter().map(|part| part.len()).sum::<usize>() {
                LOG_READ_BYTES.. => tokio::task::yield_now().await,
                _ if reader.is_cut_off() => return Err(FilterError::Unreadable.into()),
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns how long the target may be silent.
    fn repl_timeout(&self) -> Duration {
        self.server.config.repl_timeout.get()
    }

    /// Fails if the export cannot succeed or exceeds its limits. `unread` bytes of the log are yet
    /// to be filtered, and `buffered` bytes wait for the target.
    fn check(&mut self, unread: u64, buffered: u64) -> Result<(), ExportError> {
        let server = &self.server;
        if server.replication.is_replica() {
            return Err(ExportError::NotOwner);
        }
        if self.info.as_ref().is_some_and(|info| info.killed.load(Ordering::Relaxed)) {
            return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
        }
        let map = server.cluster().ok_or(ExportError::NotOwner)?.map();
        let has_map_changed = std::mem::replace(&mut self.map_version, map.version) != map.version;
        if has_map_changed && self.job.slots().any(|slot| !map.is_owned_by_my_shard(slot)) {
            return Err(ExportError::NotOwner);
        }
        // As for replicas, the backlog is retained anyway, and spilled data uses no memory.
        let limit = server.config.client_output_buffer_limit.get(ClientClass::Replica);
        let limit_min = buffer_bytes_min(server);
        let memory_bytes = unread.min(server.engine.oplog.sizes().0) + buffered;
        let exceeds = |limit: u64| limit > 0 && memory_bytes > limit.max(limit_min);
        let is_behind = exceeds(limit.soft);
        let since = self.behind_since.filter(|_| is_behind);
        self.behind_since = since.or_else(|| is_behind.then(Instant::now));
        let is_soft_limit_expired =
            since.is_some_and(|since| since.elapsed().as_secs() >= limit.soft_seconds);
        if exceeds(limit.hard) || is_soft_limit_expired {
            server.workers.stats[0].client_output_buffer_limit_disconnections.add(1);
            return Err(ExportError::Overflow);
        }
        Ok(())
    }

    /// Streams the changes and performs the handover. Returns when the target owns the slots.
    async fn send_log(
        &mut self,
        mut read_half: PeerConnection<ReadHalf<Stream>>,
        outbox: Outbox,
        reader: &mut Reader,
        mut changes: Changes,
        log_notify: &Notify,
    ) -> Result<(), ExportError> {
        let config = self.server.config.clone();
        let (mut requests, mut last_received_at) =
            (LogDecoder::new(LogFormat::Migration), Instant::now());
        let (mut ticks, mut checks) = (interval(ACK_INTERVAL), interval(POLL_INTERVAL));
        // Once writes are paused: the final log offset and the deadline for the handover.
        let mut pause: Option<(u64, Instant)> = None;
        let (mut wants_pause, mut has_sent_paused) = (false, false);
        loop {
            // Backpressure: read more only after the previous output has been queued.
            if changes.bytes.is_empty() {
                changes.add(&reader.read(LOG_READ_BYTES))?;
            }
            if reader.is_cut_off() {
                return Err(io::Error::other("the unsent part of the log was discarded").into());
            }
            // The log restarts if this node becomes a replica.
            let end = self.server.engine.oplog.end();
            let unread = end.checked_sub(changes.filter.offset()).ok_or(ExportError::NotOwner)?;
            let unsent = changes.bytes.len() as u64 + outbox.len();
            {
                let mut progress = self.job.progress.lock();
                (progress.read_offset, progress.unsent_bytes) = (changes.filter.offset(), unsent);
            }
            let left = unread + unsent;
            self.check(unread, unsent)?;
            let is_pause_blocked =
                self.server.debug.prevents_migration_pause.load(Ordering::Relaxed);
            if wants_pause && pause.is_none() && !is_pause_blocked {
                let threshold = config.slot_migration_max_failover_repl_bytes.get();
                if threshold < 0 || left <= (threshold as u64).max(PAUSE_THRESHOLD_BYTES_MIN) {
                    tracing::info!(
                        "Pausing writes (remaining_repl_size is {left}) to allow slot migration {} to finalize failover.",
                        self.job.name
                    );
                    pause = Some(self.pause_writes().await?);
                    continue;
                }
            }
            if let Some((end, deadline)) = pause
                && changes.filter.offset() >= end
                && !std::mem::replace(&mut has_sent_paused, true)
            {
                let records = feeds::committed_records(&self.server, self.job.slots().collect());
                let records = timeout_at(deadline, records).await;
                let records = records.map_err(|_| ExportError::PauseTimeout)?;
                self.sent_records = records.ok_or(ExportError::NotOwner)?;
                self.check_feed_target()?;
                feeds::write_records(&self.sent_records, &mut changes.bytes);
                changes.temporary.set(allocation_bytes(changes.bytes.capacity()));
                changes.bytes.extend(self.unsent_definitions());
                changes.bytes.extend(syncslots_command("PAUSED"));
            }
            let deadline =
                pause.map_or(last_received_at + self.repl_timeout(), |(_, deadline)| deadline);
            let is_idle = changes.bytes.is_empty() && reader.try_sleep();
            tokio::select! {
                sent = outbox.push(&mut changes), if !changes.bytes.is_empty() => sent?,
                () = log_notify.notified(), if is_idle => {}
                () = std::future::ready(()), if changes.bytes.is_empty() && !is_idle => {}
                received = read_half.read_raw(requests.input()) => {
                    received?;
                    last_received_at = Instant::now();
                    self.job.record_ack();
                    match parse_requests(&mut requests)? {
                        Some(TargetRequest::Pause) => {
                            wants_pause = true;
                            self.job.set_state(MigrationState::WaitingToPause);
                        }
                        Some(TargetRequest::Failover) if has_sent_paused => {
                            let handover = Handover::begin(&self.server, &self.job, self.term).await?;
                            self.grant().await?;
                            if let Some(handover) = handover {
                                handover.fence.move_slots(self.job.slots().collect()).await;
                                return self.have_slots_moved().then_some(()).ok_or(ExportError::NotMoved);
                            }
                            self.is_granted = true;
                            changes.bytes.extend(syncslots_command("FAILOVER-GRANTED"));
                            outbox.push(&mut changes).await?;
                            return self.wait_for_new_owner().await;
                        }
                        Some(TargetRequest::Failover) | None => {}
                    }
                }
                _ = ticks.tick() => outbox.ack(),
                _ = checks.tick() => {}
                () = tokio::time::sleep_until(deadline) => {
                    return Err(if pause.is_some() { ExportError::PauseTimeout } else { ExportError::Timeout });
                }
            }
        }
    }

    /// Pauses writes. Returns the final log offset and the deadline of the pause.
    async fn pause_writes(&mut self) -> Result<(u64, Instant), ExportError> {
        self.has_paused_writes = true;
        self.server.pause.acquire(PausePurpose::SlotMigration, PauseKind::Write);
        // Acquiring the barrier waits for the writes that were already running.
        let end = on_worker(&self.server, |executor| {
            executor.with_barrier(|executor| executor.server.engine.oplog.end())
        });
        let end = end.await.ok_or(ExportError::ShuttingDown)?;
        self.job.set_state(MigrationState::FailoverPaused);
        let time_limit = self.server.config.cluster_manual_failover_timeout.get();
        Ok((end, Instant::now() + time_limit))
    }

    /// Grants the slots to the target. Manual failovers are refused from now until the slots have
    /// moved, because the promoted replica would serve them too.
    async fn grant(&self) -> Result<(), ExportError> {
        let job = self.job.clone();
        let granted = on_worker(&self.server, move |executor| {
            executor.with_barrier(|executor| {
                let server = &executor.server;
                let is_failing_over =
                    server.pause.is_active_for(PausePurpose::Failover, executor.now_ms);
                if is_failing_over || server.replication.is_replica() {
                    return Err(ExportError::NotOwner);
                }
                if job.progress().state.is_finished() {
                    return Err(ExportError::NotOwner);
                }
                job.set_state(MigrationState::FailoverGranted);
                let cluster = server.cluster().ok_or(ExportError::NotOwner)?;
                cluster.with_deferred_save(|cluster, _| cluster.grant_slots(job.slots()));
                Ok(())
            })
        });
        granted.await.ok_or(ExportError::ShuttingDown)?
    }

    /// Waits until this node learns that the target owns the slots.
    async fn wait_for_new_owner(&self) -> Result<(), ExportError> {
        let time_limit = self.server.config.cluster_manual_failover_timeout.get();
        let deadline = Instant::now() + time_limit.max(GOSSIP_TIMEOUT_MIN);
        let is_target_replaced = || {
            let cluster = self.server.cluster();
            cluster.is_some_and(|it| it.read(|it| it.is_target_replaced(&self.job.target)))
        };
        while !self.have_slots_moved() {
            if Instant::now() > deadline || is_target_replaced() {
                return Err(ExportError::Unconfirmed);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }

    fn have_slots_moved(&self) -> bool {
        let Some(cluster) = self.server.cluster() else { return false };
        // The slots may have moved back before this check.
        !self.job.slots().any(|slot| cluster.map().is_owned_by_my_shard(slot))
            || cluster.with_deferred_save(|cluster, _| cluster.grants_completed(self.job.slots()))
    }

    /// Finds out whether an unconfirmed handover took place. Writes stay paused meanwhile: if the
    /// target owns the slots, writes accepted here would be lost.
    async fn has_target_claimed(&self) -> bool {
        let Some(cluster) = self.server.cluster() else { return false };
        let closed_at = cluster.with_deferred_save(|_, now| now);
        while !self.have_slots_moved() {
            let (target, slots) = (&self.job.target, self.job.slots());
            if cluster.with_deferred_save(|cluster, now| {
                cluster.revoke_grant(now, target, slots, closed_at)
            }) {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }
}

impl CopySender<'_> {
    /// Sends the slots batch by batch. Each batch is followed by the changes that were logged while
    /// it was copied.
    async fn run(
        mut self,
        mut slots: VecDeque<u16>,
        points: &Arc<SnapshotPoints>,
        queued: &Arc<AtomicU64>,
        changes: &Mutex<Changes>,
    ) -> Result<(), ExportError> {
        while !slots.is_empty() {
            let server = self.server.clone();
            let limit = server.config.client_output_buffer_limit.get(ClientClass::Replica);
            let bytes_max = match limit.hard {
                0 => u64::MAX,
                hard => hard.max(buffer_bytes_min(&server)),
            };
            let (points, is_foreign) = (points.clone(), self.is_foreign);
            let batch =
                SlotBatch::start(server, slots, points, queued.clone(), bytes_max, is_foreign);
            slots = self.send_batch(batch).await?;
            let chunk = {
                let mut changes = changes.lock();
                changes.filter.forget_selected_db();
                changes.take()
            };
            let bytes = &chunk.bytes;
            queued.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            self.send(bytes).await?;
            queued.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
        }
        self.send(&syncslots_command("SNAPSHOT-EOF")).await
    }

    /// Returns the slots that are left for later batches.
    async fn send_batch(&mut self, mut batch: SlotBatch) -> Result<VecDeque<u16>, ExportError> {
        let mut selected = None;
        loop {
            self.keep_alive().await?;
            // The batch may have to wait for another snapshot.
            let Ok(event) = timeout(ACK_INTERVAL, batch.next()).await else { continue };
            let chunk = match event.ok_or(ExportError::ShuttingDown)? {
                BatchEvent::Chunk(chunk) => chunk,
                BatchEvent::IdmpStream => {
                    self.has_sent_idmp.store(true, Ordering::Relaxed);
                    continue;
                }
                BatchEvent::End(slots) => return Ok(slots),
                BatchEvent::Overflow => return Err(ExportError::Overflow),
                BatchEvent::ReadError(error) => return Err(ExportError::ColdRead(error)),
            };
            if selected.replace(chunk.db) != Some(chunk.db) {
                let (mut select, db) = (Vec::new(), chunk.db.to_string());
                write_command(&mut select, [&b"SELECT"[..], db.as_bytes()].into_iter());
                self.send(&select).await?;
            }
            for bytes in chunk.slices() {
                self.send(bytes).await?;
            }
            self.delay(chunk.keys).await?;
        }
    }

    async fn keep_alive(&mut self) -> Result<(), ExportError> {
        if self.acked_at.elapsed() >= ACK_INTERVAL {
            self.acked_at = Instant::now();
            self.send(&syncslots_command("ACK")).await?;
        }
        Ok(())
    }

    /// Applies `rdb-key-save-delay`, which slows the copy for tests.
    async fn delay(&mut self, keys: usize) -> Result<(), ExportError> {
        let started = Instant::now();
        loop {
            // The setting may change meanwhile.
            let micros = u64::try_from(self.server.config.rdb_key_save_delay.get()).unwrap_or(0);
            let wanted = Duration::from_micros(micros.saturating_mul(keys as u64));
            let left = wanted.saturating_sub(started.elapsed());
            if left.is_zero() {
                return Ok(());
            }
            self.keep_alive().await?;
            tokio::time::sleep(left.min(POLL_INTERVAL)).await;
        }
    }

    /// Writes `bytes`. Fails if the target accepts nothing for `repl-timeout`.
    async fn send(&mut self, bytes: &[u8]) -> Result<(), ExportError> {
        self.server.slot_migrations.add_sent_bytes(bytes.len());
        let limit = self.server.config.repl_timeout.get();
        self.connection.set_timeout(limit);
        Ok(self.connection.write(bytes).await?)
    }
}

/// Returns the lower bound of the output buffer limits. The snapshot queue and the backlog use this
/// much memory anyway.
fn buffer_bytes_min(server: &Server) -> u64 {
    server.config.repl_backlog_size.get().max(2 * QUEUE_BYTES)
}

/// Consumes the complete commands of the target, and returns the last request among them.
fn parse_requests(decoder: &mut LogDecoder) -> Result<Option<TargetRequest>, ExportError> {
    let mut request = None;
    while let Some(record) = decoder.decode().map_err(super::protocol_error)? {
        let args = decoder.args(record);
        match record.kind {
            RecordKind::SyncSlots if args.is(2, "request-pause") => {
                request = Some(TargetRequest::Pause);
            }
            RecordKind::SyncSlots if args.is(2, "request-failover") => {
                request = Some(TargetRequest::Failover);
            }
            _ => {}
        }
    }
    decoder.discard();
    if decoder.bytes().len() > REQUEST_BYTES_MAX {
        return Err(super::protocol_error("a command of the target is too long").into());
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_command_of_the_target_has_a_limit() {
        let mut input = LogDecoder::new(LogFormat::Migration);
        input.input().extend([&syncslots_command("REQUEST-PAUSE")[..], b"*1000\r\n"].concat());
        assert!(matches!(parse_requests(&mut input), Ok(Some(TargetRequest::Pause))));
        input.input().extend(b"$1\r\na\r\n".repeat(999));
        assert!(parse_requests(&mut input).is_err());
    }
}
