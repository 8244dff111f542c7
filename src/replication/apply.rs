//! Applies the replication stream on a replica.
//!
//! The stream is split into batches, never within a transaction. Each batch runs under the global
//! barrier, and other workers help with a long one. Readers therefore always see a prefix of the
//! primary's history, across all keys.
//!
//! The link task queues batches for a worker ([`ApplyQueue`]) and keeps receiving while they are
//! applied.

use std::collections::VecDeque;
use std::io;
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
use tsubame_storage::oplog::{DecodeError, LogDecoder, LogFormat, RecordBatch, RecordKind};
use tsubame_transport::peer::{PeerConnection, PeerError};

use super::peer::ClientRegistration;
use super::plan::{BatchPlan, PlanProgress};
use super::primary_link::{LinkError, record_received, repl_timeout};
use crate::dispatch::{Executor, Task, TaskProgress};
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

/// A batch that is being applied.
enum Work {
    Received(RecordBatch),
    /// The plan has been interrupted, usually for a task.
    Started(Box<BatchPlan>),
}

impl Work {
    fn bytes(&self) -> usize {
        match self {
            Self::Received(batch) => batch.bytes.len(),
            Self::Started(plan) => plan.bytes(),
        }
    }
}

/// Splits the replication stream into batches, each for one acquisition of the barrier.
struct BatchSplitter {
    decoder: LogDecoder,
    /// The last position outside a transaction, at which a batch may end: records and bytes.
    boundary: (usize, usize),
    in_transaction: bool,
    /// The stream has selected this database, which does not exist.
    unknown_db: Option<i32>,
    /// The primary has sent REPLCONF GETACK.
    wants_ack: bool,
    /// An unanswered GETACK has the argument FSYNC.
    wants_fsync: bool,
    /// The batch must end after a CLUSTER command. Its log offset orders it relative to slot
    /// information from the cluster bus.
    must_end_batch: bool,
    /// The number of databases.
    databases: u16,
    /// The target size of a batch.
    batch_bytes: usize,
}

impl BatchSplitter {
    fn new(databases: u16, batch_bytes: usize) -> Self {
        Self {
            decoder: LogDecoder::new(LogFormat::Stream),
            boundary: (0, 0),
            in_transaction: false,
            unknown_db: None,
            wants_ack: false,
            wants_fsync: false,
            must_end_batch: false,
            databases,
            batch_bytes,
        }
    }

    /// Removes a batch from the input of the decoder. Returns `None` if no complete command or
    /// transaction is available.
    fn next_batch(&mut self) -> Result<Option<RecordBatch>, LinkError> {
        while self.boundary.1 < self.batch_bytes && (!self.must_end_batch || self.in_transaction) {
            match self.decode() {
                Ok(true) => {}
                // The valid commands before an error are applied first.
                Err(error) if self.boundary.0 == 0 => return Err(error),
                Ok(false) | Err(_) => break,
            }
        }
        let (count, _) = std::mem::take(&mut self.boundary);
        self.must_end_batch &= self.in_transaction;
        Ok((count > 0).then(|| self.decoder.take(count)))
    }

    /// Decodes the next record. Returns `false` if it is incomplete. An error is permanent.
    fn decode(&mut self) -> Result<bool, LinkError> {
        if let Some(db) = self.unknown_db {
            return Err(LinkError::UnknownDatabase(db.into()));
        }
        let decoded = self.decoder.decode().map_err(|error| match error {
            DecodeError::Extension(error) => LinkError::Extension(error),
            error => LinkError::InvalidStream(error.to_string()),
        })?;
        let Some(record) = decoded else { return Ok(false) };
        match record.kind {
            RecordKind::Select(db) if !(0..i32::from(self.databases)).contains(&db) => {
                self.unknown_db = Some(db);
                return Err(LinkError::UnknownDatabase(db.into()));
            }
            RecordKind::Multi => self.in_transaction = true,
            RecordKind::Exec => self.in_transaction = false,
            RecordKind::ReplConf { wants_ack: true } => {
                self.wants_ack = true;
                self.wants_fsync |= self.decoder.args(record).is(2, "fsync");
            }
            RecordKind::Command => {
                let name = self.decoder.args(record).at(0);
                self.must_end_batch |= CommandTable::get().is_cluster(name);
            }
            _ => {}
        }
        if !self.in_transaction {
            self.boundary = (self.decoder.records().len(), record.bytes().end);
        }
        Ok(true)
    }
}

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
                next = next.take().or_else(|| this.pop(&mut client).map(Work::Received));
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

    /// Returns the next batch. If there is none, stores the client so that the next push schedules
    /// a task.
    fn pop(&self, client: &mut Option<Box<Client>>) -> Option<RecordBatch> {
        let mut state = self.state.lock();
        let batch = state.batches.pop_front();
        if batch.is_none() {
            state.client = client.take();
        }
        batch
    }

    /// Takes the next step with a batch. `work` is empty after the last one.
    fn advance(
        &self,
        executor: &mut Executor,
        client: &mut Client,
        work: &mut Option<Work>,
    ) -> Result<Result<(), QueueEnd>, Stop> {
        if executor.must_wait_for_memory() || executor.must_delay_replay() {
            return Err(Stop::Retry);
        }
        executor.yield_to_woken_requests()?;
        let bytes = work.as_ref().map_or(0, Work::bytes);
        let result = executor.with_barrier(|executor| {
            // DEBUG RELOAD and the final save would lose what is applied after their snapshot point.
            if executor.server.pause.is_active_for(PausePurpose::SaveOrLoad, executor.now_ms) {
                return Err(Stop::Retry);
            }
            Ok(self.apply_batch(executor, client, work))
        })??;
        if work.is_none() {
            self.record_applied(bytes, result.err());
        }
        Ok(result)
    }

    /// Applies a batch up to its next task, and appends the applied part to this server's log under
    /// the same barrier. Empties `work` unless a part remains to be applied.
    fn apply_batch(
        &self,
        executor: &mut Executor,
        client: &mut Client,
        work: &mut Option<Work>,
    ) -> Result<(), QueueEnd> {
        // A change of the primary needs the barrier, which waits for a task too.
        let replication = &self.server.replication;
        let mut plan = match work.take().filter(|_| replication.is_current(self.generation)) {
            None => return Err(QueueEnd::Replaced),
            Some(Work::Received(batch)) => {
                Box::new(BatchPlan::new(executor, client, batch, self.generation))
            }
            Some(Work::Started(plan)) => plan,
        };
        let progress = plan.run(executor, client);
        replication.set_selected_db(client.db);
        replication.record_applied(self.server.engine.oplog.end());
        let has_lost_value = matches!(progress, PlanProgress::Unreadable);
        let halt = match progress {
            PlanProgress::Interrupted => {
                *work = Some(Work::Started(plan));
                return Ok(());
            }
            PlanProgress::Ended(None) => return Ok(()),
            PlanProgress::Ended(Some(halt)) => halt,
            PlanProgress::Unreadable => {
                // Only a full synchronization can restore the value.
                let command = "(tiered storage)".to_owned();
                let offset = self.server.engine.oplog.end();
                Halt { command, offset, has_diverged: true, is_skippable: false }
            }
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

/// Receives the replication stream and sends acknowledgements.
pub(super) struct Applier {
    server: Arc<Server>,
    generation: u64,
    registration: ClientRegistration,
    queue: Arc<ApplyQueue>,
}

impl Applier {
    /// Creates an applier. `db` is the database that is selected where the stream continues.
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
        self.queue.wait_until_applied(queued_bytes).await?;
        result
    }

    async fn receive(
        &self,
        connection: &mut PeerConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), LinkError> {
        self.server.replication.set_link_state(self.generation, LinkState::Connected);
        let start_offset = self.server.engine.oplog.end();
        let databases = self.server.engine.store.databases();
        let batch_bytes =
            (BATCH_BYTES * self.server.worker_count().div_ceil(2)).min(BATCH_BYTES_MAX);
        let mut splitter = BatchSplitter::new(databases, batch_bytes);
        let (mut next_ack, mut last_received_at) = (Instant::now(), Instant::now());
        // The total bytes queued, and that total at the first and the last unanswered GETACK.
        let (mut queued_bytes, mut pending_getack) = (0, None);
        loop {
            if self.registration.info.killed.load(Ordering::Relaxed) {
                return Err(PeerError::Io(io::ErrorKind::ConnectionAborted.into()).into());
            }
            // CLIENT PAUSE also applies to the primary's writes.
            let is_paused = self.server.pause.client_pause_until(unix_ms()).is_some()
                || is_aof_behind(&self.server);
            let received = start_offset + queued_bytes + splitter.decoder.bytes().len() as u64;
            self.server.replication.received.store(received, Ordering::Relaxed);
            while !is_paused && let Some(batch) = splitter.next_batch()? {
                self.server.replication.is_reading.store(false, Ordering::Relaxed);
                queued_bytes = self.queue.push(batch).await?;
            }
            let buffered_bytes = splitter.decoder.bytes().len() as u64;
            if std::mem::take(&mut splitter.wants_ack) {
                pending_getack =
                    Some((pending_getack.map_or(queued_bytes, |(first, _)| first), queued_bytes));
            }
            if next_ack <= Instant::now() {
                next_ack = Instant::now() + ACK_INTERVAL;
                self.acknowledge(connection).await?;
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
                received = connection.read_raw(splitter.decoder.input()), if !is_full => {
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
                    if splitter.wants_fsync {
                        splitter.wants_fsync = pending_getack.is_some();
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
        if let Some([offset, term, incarnation]) = &ack {
            args.extend(["COMMIT", offset, term, incarnation]);
        }
        Ok(connection.send(&args).await?)
    }
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.server.replication.is_reading.store(false, Ordering::Relaxed);
        self.server.replication.received.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tsubame_base::protocol::Args;
    use tsubame_storage::oplog::write_command;

    use super::*;

    fn commands(lines: &[&str]) -> Vec<u8> {
        // The splitter looks up each command.
        crate::commands::table();
        let mut out = Vec::new();
        for line in lines {
            let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            write_command(&mut out, args.into_iter());
        }
        out
    }

    /// Regression test: each queued command of a lagging replica kept a whole receive buffer.
    #[test]
    fn short_batch_has_a_short_buffer() {
        let mut splitter = BatchSplitter::new(16, BATCH_BYTES);
        splitter.decoder.input().extend(commands(&["INCR a"]));
        splitter.decoder.input().reserve(BATCH_BYTES);
        let batch = splitter.next_batch().expect("a valid stream").expect("a batch");
        assert!(batch.bytes.capacity() <= 2 * batch.bytes.len());
    }

    /// Batches contain whole transactions and preserve the stream, however the input is split.
    #[test]
    fn transactions_are_never_split() {
        let lines =
            ["SET a 1", "MULTI", "SET b 1", "SET c 1", "EXEC", "PING", "MULTI", "DEL a", "EXEC"];
        let stream = commands(&lines);
        for piece in 1..stream.len() {
            let mut splitter = BatchSplitter::new(16, BATCH_BYTES);
            let (mut seen, mut raw) = (Vec::new(), Vec::new());
            for part in stream.chunks(piece) {
                splitter.decoder.input().extend_from_slice(part);
                while let Some(batch) = splitter.next_batch().expect("the log is well formed") {
                    let words = |args: Args<'_>| {
                        let words: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
                        words.join(" ")
                    };
                    let spans = batch.records.iter().map(|it| &batch.spans[it.spans()]);
                    let batch_lines: Vec<_> =
                        spans.map(|spans| words(Args::new(&batch.bytes, spans))).collect();
                    let count = |arg: &str| batch_lines.iter().filter(|l| *l == arg).count();
                    assert_eq!(count("MULTI"), count("EXEC"), "{batch_lines:?}");
                    seen.extend(batch_lines);
                    raw.extend_from_slice(&batch.bytes);
                }
            }
            assert_eq!(seen, lines);
            assert_eq!(raw, stream);
        }
    }

    /// A CLUSTER command takes its offset from the end of the log, so nothing may follow it in its
    /// batch.
    #[test]
    fn cluster_command_ends_its_batch() {
        let lines = [
            "SET a 1",
            "CLUSTER SETSLOT 1 STABLE",
            "SET b 1",
            "MULTI",
            "CLUSTER SYNCSLOTS FINISH",
            "SET c 1",
            "EXEC",
            "SET d 1",
        ];
        let mut splitter = BatchSplitter::new(16, BATCH_BYTES);
        splitter.decoder.input().extend(commands(&lines));
        let next_len =
            || splitter.next_batch().expect("the stream is valid").map(|batch| batch.records.len());
        assert_eq!(std::iter::from_fn(next_len).collect::<Vec<_>>(), [2, 5, 1]);
    }

    /// A protocol error or an unknown database ends the link, after the preceding commands are
    /// applied.
    #[test]
    fn invalid_stream_is_rejected() {
        let error_of = |text: &[u8]| {
            let mut splitter = BatchSplitter::new(16, BATCH_BYTES);
            splitter.decoder.input().extend([&commands(&["SET a 1"]), text].concat());
            let before = splitter.next_batch().expect("the first command is valid");
            assert_eq!(before.expect("a complete command").records.len(), 1, "{text:?}");
            splitter.next_batch().err()
        };
        for text in [&b"hello\r\n"[..], b"\0\0", b"*1\r\n+OK\r\n", b"\r\n"] {
            assert!(matches!(error_of(text), Some(LinkError::InvalidStream(_))), "{text:?}");
        }
        let text = commands(&["SELECT 16", "SET a 2"]);
        assert!(matches!(error_of(&text), Some(LinkError::UnknownDatabase(16))));
    }
}
