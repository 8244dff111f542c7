//! Applies the replication stream on a replica.
//!
//! The stream is split into batches, never within a transaction. A short batch runs under the
//! latches of its keys. Any other runs under the global barrier, and other workers help with a long
//! one. Readers therefore always see a prefix of the primary's history, across all keys.
//!
//! The link task queues batches for a worker ([`ApplyQueue`]) and keeps receiving while they are
//! applied.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::Instant;
use tsubame_acl::Account;
use tsubame_base::protocol::RespVersion;
use tsubame_base::sys::unix_ms;
use tsubame_storage::aof::reader::Block;
use tsubame_storage::oplog::{
    BatchLimits, DecodeError, LogFormat, Record, RecordBatch, RecordKind, UnitDecoder,
};
use tsubame_transport::peer::{PeerConnection, PeerError};

use super::peer::ClientRegistration;
use super::primary_link::{LinkError, record_received, repl_timeout};
use crate::dispatch::{
    Applier, ApplyFailure, ApplyProgress, Executor, FailureCause, Provenance, ReplayBatch,
    ReplaySource, ReplicatedLog, SkippedCommand, Task, TaskProgress, feed_monitors,
};
use crate::persistence::{Persistence, is_aof_behind};
use crate::replication::role::record_repl_id_in_aof;
use crate::server::command::{CommandTable, Stop};
use crate::server::replication::{Halt, LinkState};
use crate::server::{Client, PausePurpose, RejectReason, Server};
use crate::session::{ClientFlags, Message};

/// The target size of a batch, per two workers. A single transaction may exceed it.
const BATCH_BYTES: usize = 64 * 1024;

/// The upper limit of the target size.
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// The number of queued bytes at which the replica stops reading from the primary.
const QUEUED_BYTES_MAX: u64 = 2 << 20;

/// After applying batches for this many microseconds, the worker yields to its clients.
const TIME_SLICE_US: u64 = 500;

/// The interval between REPLCONF ACK messages.
const ACK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the link checks whether a pause has ended.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The queue of batches between the link task and the worker that applies them.
struct ApplyQueue {
    server: Arc<Server>,
    generation: u64,
    state: Mutex<QueueState>,
    /// Notified when `wake_at_bytes` is reached or the queue stops.
    progressed: Notify,
    /// Notified when the queue stops applying batches.
    stopped: Notify,
}

/// The reason that a queue applies no more batches.
#[derive(Debug, Clone, Copy)]
enum QueueEnd {
    /// The server has another primary now, or none.
    Replaced,
    /// A command could not be applied.
    Halted,
    /// A command could not read its value from tiered storage.
    ColdRead,
}

struct QueueState {
    batches: VecDeque<RecordBatch>,
    /// The total bytes queued, and the total bytes applied.
    queued_bytes: u64,
    applied_bytes: u64,
    /// The value of `applied_bytes` that the link task is waiting for.
    wake_at_bytes: Option<u64>,
    /// The fake client for the primary, which tracks the selected database. `None` while a worker
    /// is using it to apply batches.
    client: Option<Box<Client>>,
    end: Option<QueueEnd>,
}

impl ApplyQueue {
    /// Queues a batch, waiting while the queue is full. Returns the total number of bytes queued.
    async fn push(self: &Arc<Self>, batch: RecordBatch) -> Result<u64, LinkError> {
        let queued_bytes = self.state.lock().queued_bytes;
        self.wait_until_applied(queued_bytes.saturating_sub(QUEUED_BYTES_MAX)).await?;
        let mut state = self.state.lock();
        state.queued_bytes += batch.bytes.len() as u64;
        state.batches.push_back(batch);
        let queued_bytes = state.queued_bytes;
        let client = state.client.take();
        drop(state);
        if let Some(client) = client {
            self.schedule(client);
        }
        Ok(queued_bytes)
    }

    /// Waits until a total of `bytes` has been applied.
    async fn wait_until_applied(&self, bytes: u64) -> Result<(), LinkError> {
        loop {
            {
                let mut state = self.state.lock();
                match state.end {
                    Some(QueueEnd::Replaced) => return Err(LinkError::Replaced),
                    Some(QueueEnd::Halted) => return Err(LinkError::Halted),
                    Some(QueueEnd::ColdRead) => return Err(LinkError::ColdRead),
                    None if state.applied_bytes >= bytes => return Ok(()),
                    None => state.wake_at_bytes = Some(bytes),
                }
            }
            self.progressed.notified().await;
        }
    }

    /// Posts a task to worker 0 that applies the queued batches.
    fn schedule(self: &Arc<Self>, client: Box<Client>) {
        let (this, mut client, mut next) = (self.clone(), Some(client), None);
        let task = Task::sliced(move |executor| {
            let started = executor.ticks();
            loop {
                next = next.take().or_else(|| this.start(executor, &mut client));
                let Some(primary_client) = &mut client else { return TaskProgress::Done };
                match this.advance(executor, primary_client, &mut next) {
                    Err(stop) => return TaskProgress::Stopped(stop),
                    // Without the client, no later batch can run.
                    Ok(Err(_)) => return TaskProgress::Done,
                    Ok(Ok(())) => {}
                }
                if executor.micros(executor.ticks().wrapping_sub(started)) >= TIME_SLICE_US {
                    return TaskProgress::More;
                }
            }
        });
        self.server.post(0, Message::from(task));
    }

    /// Looks up the commands of the next batch. If there is none, stores the client so that the
    /// next push schedules a task.
    fn start(
        self: &Arc<Self>,
        executor: &mut Executor,
        client: &mut Option<Box<Client>>,
    ) -> Option<Applier> {
        let mut state = self.state.lock();
        let Some(batch) = state.batches.pop_front() else {
            state.client = client.take();
            return None;
        };
        drop(state);
        Some(Applier::isolated(look_up(executor, client.as_mut()?, batch), self.clone()))
    }

    /// Takes the next step with a batch. `work` is empty after the last one.
    fn advance(
        &self,
        executor: &mut Executor,
        client: &mut Client,
        work: &mut Option<Applier>,
    ) -> Result<Result<(), QueueEnd>, Stop> {
        if executor.must_wait_for_memory() || executor.must_delay_replay() {
            return Err(Stop::Retry);
        }
        executor.yield_to_woken_requests()?;
        let Some(batch) = work.as_ref().map(|it| Arc::clone(it.batch())) else { return Ok(Ok(())) };
        let result = executor.with_batch_isolated(&batch, |executor| {
            // DEBUG RELOAD and the final save would lose what is applied after their snapshot point.
            if executor.server.pause.is_active_for(PausePurpose::SaveOrLoad, executor.now_ms) {
                return Err(Stop::Retry);
            }
            Ok(self.apply_batch(executor, client, work))
        })??;
        if work.is_none() {
            self.record_applied(batch.block().bytes().len(), result.err());
        }
        Ok(result)
    }

    /// Applies a batch up to its next task, and appends the applied part to this server's log under
    /// the same locks. Empties `work` unless a part remains to be applied.
    fn apply_batch(
        &self,
        executor: &mut Executor,
        client: &mut Client,
        work: &mut Option<Applier>,
    ) -> Result<(), QueueEnd> {
        // A change of the primary needs the barrier, which waits for latches and for a task.
        let replication = &self.server.replication;
        let applier = work.take().filter(|_| replication.is_current(self.generation));
        let mut applier = applier.ok_or(QueueEnd::Replaced)?;
        let progress = applier.run(executor, client);
        let offset = self.server.engine.oplog.end();
        replication.record_applied(offset);
        let failure = match progress {
            ApplyProgress::Interrupted | ApplyProgress::Stopped(_) => {
                *work = Some(applier);
                return Ok(());
            }
            ApplyProgress::Done => None,
            ApplyProgress::Failed(failure) => Some(failure),
        };
        replication.record_keepalive_range(offset - applier.keepalive_bytes() as u64..offset);
        let Some(failure) = failure else { return Ok(()) };
        let has_lost_value = failure.cause == FailureCause::Unreadable;
        let halt = Halt {
            command: if has_lost_value { "(tiered storage)".to_owned() } else { failure.command },
            offset,
            has_diverged: failure.has_diverged,
            // Only a full synchronization can restore a value.
            is_skippable: !matches!(
                failure.cause,
                FailureCause::Unreadable | FailureCause::UnknownDatabase
            ) && !self.server.skips_unsupported_commands(),
        };
        let has_diverged = halt.has_diverged;
        replication.record_halt(self.generation, halt);
        if has_diverged {
            // The replication ID has changed, and a rewritten AOF must not carry the old one.
            record_repl_id_in_aof(&self.server);
        }
        Err(if has_lost_value { QueueEnd::ColdRead } else { QueueEnd::Halted })
    }

    fn record_applied(&self, bytes: usize, end: Option<QueueEnd>) {
        let mut state = self.state.lock();
        state.applied_bytes += bytes as u64;
        if end.is_some() {
            state.end = end;
            state.batches.clear();
            self.stopped.notify_one();
        }
        // With `appendfsync always`, the syncer requests the acknowledgement.
        if self.server.strong().is_some() && !self.server.engine.durable_offset.waits_for_fsync() {
            self.server.replication.ack_request.notify_one();
        }
        let done = state.applied_bytes;
        if state
            .wake_at_bytes
            .take_if(|wake_at_bytes| *wake_at_bytes <= done || end.is_some())
            .is_some()
        {
            self.progressed.notify_one();
        }
    }
}

impl ReplicatedLog for ApplyQueue {
    /// Appends the units to this server's log, and with it to the acknowledged offset, the AOF and
    /// the stream to its replicas. Their messages for the outboxes take effect at the same time.
    fn applied(&self, executor: &mut Executor, batch: &ReplayBatch, bytes: Range<usize>, db: u16) {
        let server = &*self.server;
        let messages = batch.feed_messages(bytes.clone());
        if messages.len() > 0 {
            server.engine.store.outboxes.replay(messages);
        }
        let offset = |byte: usize| server.engine.oplog.end() + (byte - bytes.start) as u64;
        let time_ms = server.status.replay_time_ms.lock().take();
        if let Some(time_ms) = time_ms {
            Persistence::of(server).aof.record_replay_time(offset(bytes.start), time_ms);
        }
        // Skipped commands stay in the log, because offsets must agree with the primary's.
        for SkippedCommand { bytes, has_run } in batch.take_skipped(bytes.end) {
            let aof = &Persistence::of(server).aof;
            match has_run {
                true => aof.mark_skipped(offset(bytes.start)),
                false => aof.omit(offset(bytes.start)..offset(bytes.end)),
            }
        }
        executor.append_replicated_log(&batch.block().bytes()[bytes]);
        server.replication.set_selected_db(db);
    }

    fn diverged(&self, failure: &ApplyFailure) {
        let (command, offset) = (failure.command.clone(), self.server.engine.oplog.end());
        let halt = Halt { command, offset, has_diverged: true, is_skippable: false };
        self.server.replication.record_halt(self.generation, halt);
    }
}

/// Looks up the commands of a batch, and feeds them to MONITOR.
fn look_up(executor: &mut Executor, client: &mut Client, batch: RecordBatch) -> Arc<ReplayBatch> {
    let (server, db) = (executor.server.clone(), client.db);
    let visit = |block: &Block, record: Record, db| {
        let args = block.args(record);
        if !args.is_empty()
            && !matches!(record.kind, RecordKind::ReplConf { .. } | RecordKind::Feed)
        {
            client.db = db;
            feed_monitors(executor, client, &args);
        }
        Provenance::default()
    };
    let batch = ReplayBatch::new(&server, ReplaySource::Primary, batch.into(), db, visit);
    if let Some(command) = batch.commands().next_back() {
        client.set_last_command(Some(command));
    }
    Arc::new(batch)
}

/// Returns `true` if the primary waits for this replica to acknowledge what it has received.
pub(super) fn sends_receipts(server: &Server) -> bool {
    server.cluster().is_some_and(|cluster| cluster.must_send_receipts())
}

/// How much of the stream a replica has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Receipt {
    /// The end of the commands in the queue.
    queued: u64,
    /// This also includes the start of a command or transaction. No reply waits for such an offset,
    /// but it shows that a large value is arriving.
    received: u64,
}

/// The REPLCONF GETACK commands that have been decoded.
#[derive(Default)]
struct AckRequests {
    wants_ack: bool,
    /// An unanswered GETACK has the argument FSYNC.
    wants_fsync: bool,
}

/// Removes the batch for one locked section from the input.
fn next_batch(
    decoder: &mut UnitDecoder,
    acks: &mut AckRequests,
) -> Result<Option<RecordBatch>, LinkError> {
    let batch = decoder.next_batch(|record, args| {
        if let RecordKind::ReplConf { wants_ack: true } = record.kind {
            acks.wants_ack = true;
            acks.wants_fsync |= args.is(2, "fsync");
        }
        // The log offset of a CLUSTER command orders it relative to slot information from the bus.
        record.kind == RecordKind::Command && CommandTable::get().is_cluster(args.at(0))
    });
    batch.map_err(|error| match error {
        DecodeError::Extension(error) => LinkError::Extension(error),
        error => LinkError::InvalidStream(error.to_string()),
    })
}

/// Receives the replication stream and sends acknowledgements.
pub(super) struct StreamReceiver {
    server: Arc<Server>,
    generation: u64,
    registration: ClientRegistration,
    queue: Arc<ApplyQueue>,
}

impl StreamReceiver {
    /// Creates a receiver. `db` is the database that is selected where the stream continues.
    pub(super) fn new(
        server: Arc<Server>,
        generation: u64,
        connection: &PeerConnection,
        db: u16,
    ) -> Self {
        let registration = ClientRegistration::new(&server, connection, ClientFlags::REPLAY);
        let info = registration.info.clone();
        let mut client = Box::new(Client::proxy(info, None, db, RespVersion::Resp2));
        client.set_user(Arc::new(Account::superuser()));
        client.flags.set(ClientFlags::REPLAY, true);
        let state = QueueState {
            batches: VecDeque::new(),
            queued_bytes: 0,
            applied_bytes: 0,
            wake_at_bytes: None,
            client: Some(client),
            end: None,
        };
        let (state, progressed, stopped) = (Mutex::new(state), Notify::new(), Notify::new());
        let queue =
            Arc::new(ApplyQueue { server: server.clone(), generation, state, progressed, stopped });
        Self { server, generation, registration, queue }
    }

    /// Applies the primary's stream until the link fails. `is_tsubame` describes the primary.
    pub(super) async fn run(
        self,
        mut connection: PeerConnection<impl AsyncRead + AsyncWrite + Unpin>,
        is_tsubame: bool,
    ) -> Result<(), LinkError> {
        self.registration.info.is_tsubame.store(is_tsubame, Ordering::Relaxed);
        let result = self.receive(&mut connection).await;
        // Drain the queue, because the next link resumes at the end of this server's log.
        let queued_bytes = self.queue.state.lock().queued_bytes;
        let drained = self.queue.wait_until_applied(queued_bytes).await;
        self.server.replication.end_promises(self.generation);
        drained.and(result)
    }

    async fn receive(
        &self,
        connection: &mut PeerConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), LinkError> {
        self.server.replication.set_link_state(self.generation, LinkState::Connected);
        if let Some(cluster) = self.server.cluster() {
            cluster.report_replication_change();
        }
        let start_offset = self.server.engine.oplog.end();
        let bytes = (BATCH_BYTES * self.server.worker_count().div_ceil(2)).min(BATCH_BYTES_MAX);
        let mut decoder =
            UnitDecoder::new(LogFormat::Stream, BatchLimits { records: usize::MAX, bytes });
        let mut acks = AckRequests::default();
        let (mut next_ack, mut last_received_at) = (Instant::now(), Instant::now());
        // The total bytes queued, and that total at the first and the last unanswered GETACK.
        let (mut queued_bytes, mut pending_getack) = (0, None);
        let mut last_receipt = None;
        loop {
            if self.registration.info.killed.load(Ordering::Relaxed) {
                return Err(PeerError::Io(io::ErrorKind::ConnectionAborted.into()).into());
            }
            // CLIENT PAUSE also applies to the primary's writes.
            let is_paused = self.server.pause.client_pause_until(unix_ms()).is_some()
                || is_aof_behind(&self.server);
            let received = start_offset + queued_bytes + decoder.buffered_bytes() as u64;
            self.server.replication.received.store(received, Ordering::Relaxed);
            while !is_paused && let Some(batch) = next_batch(&mut decoder, &mut acks)? {
                self.server.replication.is_reading.store(false, Ordering::Relaxed);
                queued_bytes = self.queue.push(batch).await?;
            }
            let buffered_bytes = decoder.buffered_bytes() as u64;
            if std::mem::take(&mut acks.wants_ack) {
                pending_getack =
                    Some((pending_getack.map_or(queued_bytes, |(first, _)| first), queued_bytes));
            }
            // While paused, the decoder can hold whole commands, which are lost if the link ends.
            let queued = start_offset + queued_bytes;
            let received = if is_paused { queued } else { queued + buffered_bytes };
            let receipt = sends_receipts(&self.server).then_some(Receipt { queued, received });
            let has_news = std::mem::replace(&mut last_receipt, receipt) != receipt;
            if next_ack <= Instant::now() {
                next_ack = Instant::now() + ACK_INTERVAL;
                self.acknowledge(connection, receipt).await?;
            } else if has_news {
                self.acknowledge(connection, receipt).await?;
            }
            let next_poll = if is_paused {
                next_ack.min(Instant::now() + PAUSE_POLL_INTERVAL)
            } else {
                next_ack
            };
            // Backpressure: the rest stays with the primary, whose output buffer limit bounds it.
            let is_full = is_paused && buffered_bytes >= QUEUED_BYTES_MAX;
            self.server.replication.is_reading.store(!is_full, Ordering::Relaxed);
            tokio::select! {
                received = connection.read_raw(decoder.input()), if !is_full => {
                    record_received(&self.server, self.generation, received?);
                    last_received_at = Instant::now();
                    self.registration.info.last_active_ms.store(unix_ms(), Ordering::Relaxed);
                }
                () = tokio::time::sleep_until(next_poll) => {}
                () = self.server.replication.ack_request.notified() => next_ack = Instant::now(),
                () = self.queue.stopped.notified() => self.queue.wait_until_applied(0).await?,
                done = self.queue.wait_until_applied(pending_getack.map_or(0, |(first, _)| first)), if pending_getack.is_some() => {
                    done?;
                    pending_getack = pending_getack.filter(|(first, last)| first < last).map(|(_, last)| (last, last));
                    if acks.wants_fsync {
                        acks.wants_fsync = pending_getack.is_some();
                        let applied = self.server.engine.oplog.end();
                        Persistence::of(&self.server).aof.request_sync(applied);
                    }
                    next_ack = Instant::now();
                }
            }
            // A healthy primary sends PINGs even when there are no writes.
            if is_full {
                last_received_at = Instant::now();
            } else if last_received_at.elapsed() > repl_timeout(&self.server) {
                return Err(LinkError::Idle);
            }
        }
    }

    async fn acknowledge(
        &self,
        connection: &mut PeerConnection<impl AsyncRead + AsyncWrite + Unpin>,
        receipt: Option<Receipt>,
    ) -> Result<(), LinkError> {
        if self.server.status.is_rejecting(RejectReason::AofWriteFailed) {
            // The stream is not applied, so `min-replicas-to-write` must not count this replica.
            return Ok(());
        }
        let server = &self.server;
        let offset = server.engine.oplog.end().to_string();
        let synced = server.engine.durable_offset.synced().to_string();
        let ack = server.strong().and_then(|consensus| consensus.ack());
        let ack = ack.map(|it| [it.offset, it.term, it.incarnation].map(|it| it.to_string()));
        // The final save of a shutdown would lack what is in the queue.
        let is_saving = server.pause.purpose() == Some(PausePurpose::SaveOrLoad);
        let received = receipt
            .filter(|it| {
                !is_saving && server.replication.promise_to_apply(self.generation, it.queued)
            })
            .map(|it| it.received.to_string());
        // Checked last: after a change of the primary, the offsets describe another log.
        if !server.replication.is_current(self.generation) {
            return Err(LinkError::Replaced);
        }
        let mut args = vec!["REPLCONF", "ACK", &offset];
        // Without a base, nothing in the AOF would be loaded after a crash.
        if Persistence::of(server).aof.has_base() {
            args.extend(["FACK", &synced]);
        }
        if server.search.is_rebuilding() {
            args.extend(["INDEXING", "1"]);
        }
        if server.is_group() && server.replication.has_non_member_replica() {
            args.extend(["MESSAGES", "1"]);
        }
        if let Some(received) = &received {
            args.extend(["RECEIVED", received]);
        }
        if let Some([offset, term, incarnation]) = &ack {
            args.extend(["COMMIT", offset, term, incarnation]);
        }
        Ok(connection.send(&args).await?)
    }
}

impl Drop for StreamReceiver {
    fn drop(&mut self) {
        self.server.replication.is_reading.store(false, Ordering::Relaxed);
        self.server.replication.received.store(0, Ordering::Relaxed);
    }
}
