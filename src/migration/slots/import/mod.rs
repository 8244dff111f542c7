//! The target side of a slot migration.

mod claim;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, interval, timeout};
use tsubame_acl::Account;
use tsubame_base::protocol::RespVersion;
use tsubame_base::sys::lazy_free::LARGE_BYTES;
use tsubame_base::sys::{TemporaryMemory, allocation_bytes, kind, unix_ms};
use tsubame_cluster::SlotSet;
use tsubame_cluster::import_limit::{NO_ROOM_FOR_IMPORT, import_memory_max};
use tsubame_consensus::ConsensusError;
use tsubame_storage::oplog::{
    BatchLimits, LogFormat, RecordBatch, RecordKind, UnitDecoder, write_command,
};
use tsubame_transport::socket::Socket;
use tsubame_transport::stream::Stream;

use super::handover::{self, Handover};
use super::replicas::{ReplicaAckTimeout, ReplicaWait};
use super::{feeds, syncslots_command};
use crate::dispatch::{
    Applier, ApplyFailure, ApplyProgress, Executor, FailureCause, Provenance, ReplayBatch,
    ReplaySource, drop_slots, on_worker, under_barrier,
};
use crate::memory_policy::RECHECK_MS;
use crate::persistence::{is_aof_behind, reply_release_offset};
use crate::server::command::{Flags, Stop};
use crate::server::replication::TSUBAME_CAPA;
use crate::server::search::{Entries, MERGE_COMMAND};
use crate::server::slot_migrations::{
    DUPLICATE_IMPORT, MigrationState, SlotMigration, propagate_finish,
};
use crate::server::{Client, PausePurpose, RejectReason, Server};
use crate::session::{ClientFlags, ClientInfo};

/// The limits of one batch of commands. The worker serves its clients between batches.
const BATCH_LIMITS: BatchLimits = BatchLimits { records: 256, bytes: 32 * 1024 };

/// The buffer space that is reserved for each read.
const READ_BYTES: usize = 256 * 1024;

const ACK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the import checks for failure conditions.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout of the last read before the slots are claimed, which detects a closed connection.
const FINAL_READ_TIMEOUT: Duration = Duration::from_millis(1);

/// How long this node tries to shrink the replicas' lag before it asks the source to pause writes.
/// This only shortens the pause: the slots never move before the replicas have everything.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A lag of at most this many bytes counts as caught up.
const CAUGHT_UP_BYTES_MAX: u64 = 64 * 1024;

/// How often the replicas' acknowledgements are checked.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The reason that an import failed.
#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error(
        "Connection lost to source. Check CLUSTER GETSLOTMIGRATIONS on the source node for more information."
    )]
    ConnectionLost(#[from] io::Error),
    #[error("Timed out after too long with no interaction")]
    Timeout,
    #[error("Unexpected state machine transition")]
    UnexpectedMessage,
    #[error("Slots are no longer owned by source node")]
    SourceNotOwner,
    #[error("A failover occurred during slot import")]
    Demoted,
    #[error("Data was flushed")]
    Flushed,
    #[error("The import was cancelled on the target")]
    Cancelled,
    #[error("The target no longer expects this import")]
    Unexpected,
    #[error("Ran out of memory (OOM) during slot import")]
    OutOfMemory,
    #[error("{NO_ROOM_FOR_IMPORT}")]
    NoRoom,
    #[error(transparent)]
    ReplicaAckTimeout(#[from] ReplicaAckTimeout),
    #[error("Failed to persist the imported keys to the append-only file")]
    AofNotWritten,
    #[error("Unable to apply a command from the source: {0}")]
    Command(String),
    #[error(
        "Unable to apply a command from the source: it returned an error, see the target's log"
    )]
    CommandFailed,
    #[error("The grant of the slots has expired")]
    GrantExpired,
    #[error("The server is shutting down")]
    ShuttingDown,
}

impl From<Box<ApplyFailure>> for ImportError {
    fn from(failure: Box<ApplyFailure>) -> Self {
        match failure.cause {
            FailureCause::Unsupported(error) => Self::Command(error.to_string()),
            FailureCause::UnknownDatabase => {
                Self::Command("SELECT: DB index is out of range".to_owned())
            }
            FailureCause::Error(_) | FailureCause::Unreadable => Self::CommandFailed,
            FailureCause::Abandoned => Self::ShuttingDown,
        }
    }
}

/// Runs an import from the source on `socket`, and records its outcome in `job`.
pub(super) async fn run(
    server: Arc<Server>,
    job: Arc<SlotMigration>,
    socket: Socket,
    info: Arc<ClientInfo>,
    user: Option<Arc<Account>>,
) {
    let mut client = Box::new(Client::proxy(info.clone(), user, 0, RespVersion::Resp2));
    client.flags.set(ClientFlags::REPLAY, true);
    info.flags.fetch_or(ClientFlags::SLOT_IMPORT.bits(), Ordering::Relaxed);
    let import = Import {
        server: server.clone(),
        job: job.clone(),
        info: info.clone(),
        client: Some(client),
        db: 0,
        granted_at: None,
        map_version: 0,
        catch_up: None,
        input_memory: TemporaryMemory::default(),
        term: None,
        handover: None,
        source_definitions: Entries::default(),
        replicas: ReplicaWait::new(&server),
    };
    let result = match Stream::from_socket(socket) {
        Ok(socket) => import.run(socket).await,
        Err(error) => Err(error.into()),
    };
    server.clients.remove(&info);
    let Err(error) = result else { return };
    tracing::warn!("Slot migration {} failed: {error}", job.name);
    // Mark the keys for deletion before another import of the slots can start.
    mark_for_deletion(&server, &job).await;
    job.set_state(MigrationState::CleaningUp);
    clean_up(&server, &job, &error.to_string()).await;
    // Eviction may resume next, and must not count the buffers of this import.
    server.memory.accounting.correct();
    job.finish(MigrationState::Failed, error.to_string());
    server.hide_importing_slots();
}

/// Replies to an ESTABLISH command that lost the race for its slots, and closes the connection.
pub(super) async fn reject_duplicate(socket: Socket) {
    let Ok(mut socket) = Stream::from_socket(socket) else { return };
    let reply = format!("-ERR {DUPLICATE_IMPORT}\r\n");
    // The source also fails the migration if the connection closes without a reply.
    _ = timeout(ACK_INTERVAL, socket.write_all(reply.as_bytes())).await;
}

/// Marks the job's slots for deletion, except those whose keys this shard serves. Any other import
/// of a marked slot fails.
async fn mark_for_deletion(server: &Server, job: &Arc<SlotMigration>) {
    // The barrier waits for an EXEC that removes a slot and adds it again.
    let shared = job.clone();
    let mark = move |executor: &mut Executor| mark_foreign_slots(&executor.server, &shared);
    if under_barrier(server, mark).await.is_none() {
        mark_foreign_slots(server, job);
    }
}

fn mark_foreign_slots(server: &Server, job: &SlotMigration) {
    let Some(handle) = server.cluster() else { return };
    // Under the cluster lock, so that no slot changes its owner between the check and the mark.
    handle.with_deferred_save(|cluster, _| {
        let primary = Some(cluster.primary_of(cluster.my_key()));
        let is_foreign =
            |slot: &u16| cluster.owner(*slot) != primary && !cluster.importing().contains_key(slot);
        let foreign: SlotSet = job.slots().filter(is_foreign).collect();
        for other in server.slot_migrations.active_imports() {
            if !std::ptr::eq(&*other, job) && other.slots().any(|slot| foreign.contains(slot)) {
                other.is_flushed.store(true, Ordering::Relaxed);
            }
        }
        handle.add_pending_deletions(&foreign);
    });
}

/// Deletes the imported keys and propagates the failure. After a failover, the new primary does
/// this.
async fn clean_up(server: &Arc<Server>, job: &SlotMigration, message: &str) {
    delete_pending_slots(server, job).await;
    let (name, message) = (job.name, message.to_owned());
    _ = on_worker(server, move |executor| {
        executor.with_barrier(|executor| {
            propagate_finish(&mut executor.effects.log, &name, MigrationState::Failed, &message)
        })
    })
    .await;
}

/// Makes the workers delete the slots that are pending deletion, in time slices, and waits for it.
async fn delete_pending_slots(server: &Server, job: &SlotMigration) {
    drop_slots(server, &job.slots().collect());
    while job.slots().any(|slot| server.engine.store.pending_deletion.contains(slot))
        && !server.replication.is_replica()
        && !server.is_stopping()
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Propagates the start of the import to the replicas.
fn propagate_establish(executor: &mut Executor, job: &SlotMigration) {
    for slot in job.slots() {
        executor.keyspace(0).propagate_empty_slot(slot);
        executor.effects.log.end_transaction();
    }
    let log = &mut executor.effects.log;
    if log.is_enabled {
        let ranges = job.ranges.iter().flat_map(|(first, last)| [*first, *last]);
        log.push_with(0, |args| {
            let args = args.arg("CLUSTER").arg("SYNCSLOTS").arg("ESTABLISH");
            let args = args.arg("SOURCE").arg(job.source.as_str());
            let args = args.arg("NAME").arg(job.name.as_str()).arg("SLOTSRANGE");
            ranges.fold(args, |args, slot| args.number(slot))
        });
    }
}

/// Returns `true` if the import must wait before it changes anything: a replica is catching up for
/// a failover, or the final snapshot of a shutdown is being written, which would lack the imported
/// keys.
pub(super) fn must_wait_for_pause(server: &Server) -> bool {
    let now_ms = unix_ms();
    let pauses = [PausePurpose::Failover, PausePurpose::Shutdown, PausePurpose::SaveOrLoad];
    server.is_stopping() || pauses.iter().any(|reason| server.pause.is_active_for(*reason, now_ms))
}

/// Checks that a `NOEVICT` import may use another `bytes` of memory. Blocks while the answer
/// depends on memory that is being freed.
fn check_room(
    executor: &mut Executor,
    job: &SlotMigration,
    bytes: u64,
) -> Result<Result<(), ImportError>, Stop> {
    let maxmemory = executor.server.config.maxmemory.get();
    let has_room = !job.forbids_eviction || maxmemory == 0 || {
        // The accounting misses a batch until its next correction: another thread has allocated it.
        executor.server.memory.accounting.correct_if_older(RECHECK_MS);
        let max = import_memory_max(maxmemory).saturating_sub(bytes);
        executor.has_room_for_import(max)
    };
    let has_room = has_room && (!job.forbids_eviction || executor.has_quota_for_import());
    match job.lacks_memory.load(Ordering::Relaxed) {
        true => Ok(Err(ImportError::NoRoom)),
        false if has_room => Ok(Ok(())),
        false => Err(Stop::Retry),
    }
}

struct Import {
    server: Arc<Server>,
    job: Arc<SlotMigration>,
    info: Arc<ClientInfo>,
    /// The fake client that executes the source's commands.
    client: Option<Box<Client>>,
    /// The database that the source has selected.
    db: u16,
    /// When the source granted the slots. It revokes the grant if they are not claimed in time.
    granted_at: Option<Instant>,
    /// The slot map version at which ownership was last verified.
    map_version: u64,
    /// Set after the snapshot, while this node and its replicas catch up with the changes.
    catch_up: Option<CatchUp>,
    replicas: ReplicaWait,
    /// The input buffer, and the large batch that is being applied.
    input_memory: TemporaryMemory<kind::Migrations>,
    /// With strong consistency, the term in which the import began.
    term: Option<u64>,
    /// Set once the consensus group knows that this shard has the keys.
    handover: Option<Handover>,
    /// The search definitions that the source has sent last.
    source_definitions: Entries,
}

/// The progress of the replicas while they catch up.
struct CatchUp {
    /// The offset that the replicas must acknowledge next.
    offset: u64,
    /// After this time, no later offset is chosen.
    deadline: Instant,
}

impl Import {
    async fn run(mut self, socket: Stream) -> Result<(), ImportError> {
        let (mut read_half, mut write_half) = tokio::io::split(socket);
        match handover::current_term(&self.server).await {
            Ok(term) => self.term = term,
            Err(error) => {
                write_half.write_all(format!("-ERR {error}\r\n").as_bytes()).await?;
                return Err(error.into());
            }
        }
        self.prepare().await?;
        write_half.write_all(b"+OK\r\n").await?;
        let idle_timeout = self.server.config.repl_timeout.get();
        let (mut decoder, mut last_received_at) =
            (UnitDecoder::new(LogFormat::Migration, BATCH_LIMITS), Instant::now());
        let (mut ticks, mut checks) = (interval(ACK_INTERVAL), interval(CHECK_INTERVAL));
        loop {
            self.check()?;
            let bytes = decoder.input();
            bytes.reserve(READ_BYTES);
            self.exempt_input(allocation_bytes(bytes.capacity()));
            if self.granted_at.is_some()
                && !self.server.debug.prevents_migration_failover.load(Ordering::Relaxed)
            {
                // This process may have stalled for so long that the source has revoked the grant
                // and disconnected.
                match timeout(FINAL_READ_TIMEOUT, read_half.read_buf(bytes)).await {
                    Ok(Ok(0)) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                    Ok(Err(error)) => return Err(error.into()),
                    _ => return self.claim_slots().await,
                }
            }
            let received_len;
            // Backpressure: nothing is read while the AOF is too far behind.
            let reads = !is_aof_behind(&self.server);
            let is_catching_up = reads && self.catch_up.is_some();
            tokio::select! {
                received = read_half.read_buf(bytes), if reads => match received? {
                    0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                    len => {
                        (last_received_at, received_len) = (Instant::now(), len as u64);
                        let slots = &self.server.slot_migrations;
                        slots.received_bytes.fetch_add(len as u64, Ordering::Relaxed);
                    }
                },
                _ = checks.tick() => continue,
                _ = ticks.tick() => {
                    if self.job.progress().state != MigrationState::WaitingForAck {
                        write_half.write_all(&syncslots_command("ACK")).await?;
                    }
                    if last_received_at.elapsed() > idle_timeout {
                        return Err(ImportError::Timeout);
                    }
                    continue;
                }
                () = tokio::time::sleep(POLL_INTERVAL), if is_catching_up => received_len = 0,
            }
            while let Some(subcommand) = self.apply(&mut decoder).await? {
                if let Some(reply) = self.handle_control(&subcommand).await? {
                    let sent = write_half.write_all(&syncslots_command(reply)).await;
                    if let Some(handover) = self.handover.take() {
                        return self.finish_handover(&handover, read_half).await;
                    }
                    sent?;
                }
            }
            // The input does not count towards `maxmemory`, so nothing else would limit it.
            if decoder.buffered_bytes() >= LARGE_BYTES {
                self.check_size(decoder.buffered_bytes()).await?;
            }
            if self.catch_up.is_some()
                && self.make_room().await?
                && self.has_caught_up(received_len)?
            {
                self.catch_up = None;
                self.job.set_state(MigrationState::WaitingForPaused);
                write_half.write_all(&syncslots_command("REQUEST-PAUSE")).await?;
            }
        }
    }

    /// Sets the bytes of input that do not count towards `maxmemory`.
    fn exempt_input(&self, bytes: usize) {
        // A correction ignores a smaller allocation, so its exemption would hide as much data.
        let bytes = if bytes >= LARGE_BYTES { bytes } else { 0 };
        let is_large_change = bytes.abs_diff(self.input_memory.get()) >= LARGE_BYTES;
        self.input_memory.set(bytes);
        // The accounting sees the exemption at once, but the allocation only in a correction.
        if is_large_change {
            self.server.memory.accounting.correct();
        }
    }

    /// Fails if the import can no longer succeed.
    fn check(&mut self) -> Result<(), ImportError> {
        if self.server.replication.is_replica() {
            return Err(ImportError::Demoted);
        }
        let user = self.client.as_ref().and_then(|client| client.user.as_ref());
        if self.info.killed.load(Ordering::Relaxed) || user.is_some_and(|user| user.is_deleted()) {
            return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
        }
        check_job(&self.job)?;
        if self.server.status.is_rejecting(RejectReason::AofWriteFailed) {
            return Err(ImportError::AofNotWritten);
        }
        let map = self.server.cluster().ok_or(ImportError::SourceNotOwner)?.map();
        let has_map_changed = std::mem::replace(&mut self.map_version, map.version) != map.version;
        let is_reassigned = |slot| map.owner(slot) != Some(&self.job.source) || map.is_open(slot);
        if has_map_changed && self.job.slots().any(is_reassigned) {
            return Err(ImportError::SourceNotOwner);
        }
        Ok(())
    }

    /// Returns `true` if this node and its replicas are close enough to the source to pause writes
    /// there. `received` is the size of the last read from the source.
    fn has_caught_up(&mut self, received: u64) -> Result<bool, ImportError> {
        let Some(catch_up) = &mut self.catch_up else { return Ok(true) };
        if !self.replicas.have_acked(&self.server, catch_up.offset)? {
            return Ok(false);
        }
        let end = self.server.engine.oplog.end();
        let has_more = end.saturating_sub(catch_up.offset) > CAUGHT_UP_BYTES_MAX;
        if Instant::now() >= catch_up.deadline || !has_more && received < CAUGHT_UP_BYTES_MAX {
            return Ok(true);
        }
        if has_more {
            catch_up.offset = end;
            self.server.replication.request_acks();
        }
        Ok(false)
    }

    /// Deletes any old keys of the slots, which would mix with the imported ones.
    async fn prepare(&mut self) -> Result<(), ImportError> {
        self.check()?;
        let job = self.job.clone();
        // The operator may have been told that the request for this import has ended.
        let request = self.server.slot_migrations.find_request(&job.name);
        let is_expected = request.is_some_and(|it| it.end_request(MigrationState::Success, ""));
        if job.is_requested && !is_expected {
            return Err(ImportError::Unexpected);
        }
        mark_for_deletion(&self.server, &job).await;
        delete_pending_slots(&self.server, &job).await;
        let prepared = on_worker(&self.server, move |executor| {
            executor.with_barrier(|executor| {
                // The slots are still pending deletion if this node was briefly a replica.
                if job
                    .slots()
                    .any(|slot| executor.server.engine.store.pending_deletion.contains(slot))
                {
                    return Err(ImportError::Demoted);
                }
                propagate_establish(executor, &job);
                Ok(())
            })
        });
        prepared.await.ok_or(ImportError::ShuttingDown)?
    }

    /// Applies the received commands up to the next SYNCSLOTS message. Returns the subcommand of
    /// that message, if there is one.
    async fn apply(&mut self, decoder: &mut UnitDecoder) -> Result<Option<String>, ImportError> {
        let mut control = None;
        while control.is_none() {
            let mut definitions = None;
            let batch = decoder.next_batch(|record, args| {
                if record.kind == RecordKind::SyncSlots {
                    if args.is(2, "capa") && args.is(3, TSUBAME_CAPA) {
                        self.info.is_tsubame.store(true, Ordering::Relaxed);
                    }
                    control = Some(String::from_utf8_lossy(args.at(2)).to_ascii_lowercase());
                } else if args.len() > 1 && args.is(0, "ft._merge") {
                    definitions = Some(Entries::decode(args.at(1)));
                }
                control.is_some()
            });
            let Some(batch) = batch.map_err(super::protocol_error)? else { break };
            if let Some(entries) = definitions {
                self.source_definitions =
                    entries.map_err(|it| ImportError::Command(it.to_string()))?;
            }
            let buffer_bytes = allocation_bytes(decoder.capacity());
            let is_large = batch.bytes.capacity() >= LARGE_BYTES;
            if is_large {
                self.exempt_input(buffer_bytes + allocation_bytes(batch.bytes.capacity()));
            }
            self.apply_batch(batch).await?;
            if is_large {
                self.exempt_input(buffer_bytes);
            }
        }
        Ok(control)
    }

    /// Transactions need no isolation, because the slots are hidden.
    async fn apply_batch(&mut self, batch: RecordBatch) -> Result<(), ImportError> {
        let (source, visit) = (ReplaySource::Node, |_: &_, _, _| Provenance::default());
        let batch = Arc::new(ReplayBatch::new(&self.server, source, batch.into(), self.db, visit));
        self.db = batch.end_db();
        batch.rejection().map_or(Ok(()), Err)?;
        let indexes = (0..batch.len()).collect();
        let mut next = Some(Applier::with_latches(batch.clone(), indexes));
        while let Some(mut applier) = next {
            applier.wait_for_task().await;
            if applier.position() == batch.len() {
                break;
            }
            next = self.run_applier(applier).await?;
        }
        let has_records = batch.feed_messages(0..usize::MAX).len() > 0;
        if has_records && !feeds::import_records(&self.server, batch).await {
            return Err(ImportError::Demoted);
        }
        Ok(())
    }

    /// Runs `applier` on a worker, if the node can take its commands. Returns it if it has left a
    /// command to a task.
    async fn run_applier(&mut self, applier: Applier) -> Result<Option<Applier>, ImportError> {
        let (first, job) = (applier.position(), self.job.clone());
        let bytes = applier.batch().block().bytes().len() as u64;
        let mut state = self.client.take().map(|client| (client, applier));
        // Role changes require the barrier, so the role is stable while this runs.
        let done = on_worker(&self.server, move |executor| {
            let (client, applier) = state.as_mut().expect("only a failed import has no client");
            if executor.server.replication.is_replica() {
                return Ok(Err(ImportError::Demoted));
            }
            if must_wait_for_pause(&executor.server) {
                return Err(Stop::Retry);
            }
            // The backlog would keep its copy of the batch even after the import has failed.
            if let Err(error) = check_room(executor, &job, bytes)? {
                return Ok(Err(error));
            }
            if executor.check_oom()
                && applier.batch().commands().any(|it| it.flags.intersects(Flags::DENYOOM))
            {
                return Ok(Err(ImportError::OutOfMemory));
            }
            if applier.position() == first
                && (executor.must_wait_for_memory()
                    || executor.worker.eviction.pressure.delays_writes())
            {
                return Err(Stop::Retry);
            }
            if let Err(denial) = applier.authorize(executor, client) {
                return Ok(Err(ImportError::Command(denial.to_string())));
            }
            match applier.run(executor, client) {
                ApplyProgress::Stopped(stop) => Err(stop),
                ApplyProgress::Failed(failure) => Ok(Err(failure.into())),
                ApplyProgress::Done => Ok(Ok(state.take().map(|(client, _)| (client, None)))),
                ApplyProgress::Interrupted => {
                    Ok(Ok(state.take().map(|(client, applier)| (client, Some(applier)))))
                }
            }
        });
        let (client, applier) = done.await.ok_or(ImportError::ShuttingDown)??.unzip();
        self.client = client;
        Ok(applier.flatten())
    }

    /// Handles a SYNCSLOTS message. Returns the subcommand to respond with, if any.
    async fn handle_control(
        &mut self,
        subcommand: &str,
    ) -> Result<Option<&'static str>, ImportError> {
        let (job, state) = (self.job.clone(), self.job.progress().state);
        job.record_ack();
        match (subcommand, state) {
            ("ack", MigrationState::WaitingForAck) => {
                job.set_state(MigrationState::ReceivingSnapshot)
            }
            ("ack" | "capa", _) => {}
            ("snapshot-eof", MigrationState::ReceivingSnapshot) if self.catch_up.is_none() => {
                let offset = self.server.engine.oplog.end();
                self.server.replication.request_acks();
                self.catch_up =
                    Some(CatchUp { offset, deadline: Instant::now() + CATCH_UP_TIMEOUT });
            }
            ("paused", MigrationState::WaitingForPaused) => {
                self.resolve_definitions().await?;
                self.log_claim().await?;
                self.wait_for_durability().await?;
                self.check_size(0).await?;
                self.handover = Handover::begin(&self.server, &job, self.term).await?;
                if let Some(handover) = &self.handover {
                    check_job(&job)?;
                    handover.fence.prepare_import(handover::time_limit(&self.server)).await?;
                }
                job.set_state(MigrationState::FailoverRequested);
                return Ok(Some("REQUEST-FAILOVER"));
            }
            ("failover-granted", MigrationState::FailoverRequested) => {
                self.granted_at = Some(Instant::now())
            }
            _ => {
                super::protocol_error(format_args!("unexpected message in the state {state:?}"));
                return Err(ImportError::UnexpectedMessage);
            }
        }
        Ok(None)
    }

    /// Keeps search definitions of another cluster from replacing those of the source. The source has paused
    /// writes, so it has sent every definition of its own cluster that was acknowledged.
    async fn resolve_definitions(&mut self) -> Result<(), ImportError> {
        let entries = self.server.search.catalog().resolve_conflicts_for(&self.source_definitions);
        let Some(entries) = entries else { return Ok(()) };
        let (mut command, mut decoder) =
            (Vec::new(), UnitDecoder::new(LogFormat::Migration, BATCH_LIMITS));
        write_command(&mut command, [MERGE_COMMAND.as_bytes(), &entries.encode()].into_iter());
        decoder.input().extend_from_slice(&command);
        self.apply(&mut decoder).await.map(drop)
    }

    /// Waits until the replicas and the AOF have everything that was imported. The source has
    /// paused writes and deletes its copy after the handover.
    async fn wait_for_durability(&mut self) -> Result<(), ImportError> {
        let server = self.server.clone();
        let end = server.engine.oplog.end();
        let timeout_ms = server.config.cluster_manual_failover_timeout.get_ms();
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        self.replicas.is_source_paused = true;
        server.replication.request_acks();
        loop {
            self.check()?;
            let error = match self.replicas.have_acked(&server, end)? {
                true if reply_release_offset(&server) >= end => return Ok(()),
                true => ImportError::AofNotWritten,
                false => ReplicaAckTimeout.into(),
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that a `NOEVICT` import fits, with `pending` bytes that have not been applied yet.
    async fn check_size(&self, pending: usize) -> Result<(), ImportError> {
        if !self.job.forbids_eviction {
            return Ok(());
        }
        self.server.memory.accounting.correct();
        let (job, bytes) = (self.job.clone(), pending as u64);
        let checked = on_worker(&self.server, move |it| check_room(it, &job, bytes));
        checked.await.ok_or(ImportError::ShuttingDown)?
    }

    /// Lets the caches give way to a `NOEVICT` import for one time slice. Returns `true` once they
    /// have made enough room. That can take seconds, so it precedes the pause of the source.
    async fn make_room(&self) -> Result<bool, ImportError> {
        if !self.job.forbids_eviction {
            return Ok(true);
        }
        let job = self.job.clone();
        let checked = on_worker(&self.server, move |executor| {
            // One attempt only: the connection must be served meanwhile.
            let Ok(verdict) = check_room(executor, &job, 0) else { return Ok(Ok(false)) };
            Ok(verdict.map(|()| executor.shrink_caches_for_import()))
        });
        checked.await.ok_or(ImportError::ShuttingDown)?
    }
}

/// Fails if another thread has ended the import.
fn check_job(job: &SlotMigration) -> Result<(), ImportError> {
    match () {
        () if job.is_flushed.load(Ordering::Relaxed) => Err(ImportError::Flushed),
        () if job.lacks_memory.load(Ordering::Relaxed) => Err(ImportError::NoRoom),
        () if job.is_cancelled.load(Ordering::Relaxed) => Err(ImportError::Cancelled),
        () => Ok(()),
    }
}
