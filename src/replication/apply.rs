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
use tokio::sync::Notify;
use tokio::time::Instant;
use tsubame_acl::Account;
use tsubame_base::protocol::{
    Args, ParseStatus, PartialRequest, RequestLimits, RespVersion, Span, parse_i64, parse_request,
};
use tsubame_base::sys::unix_ms;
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

/// Commands that are applied under one acquisition of the barrier.
pub(super) struct Batch {
    pub(super) bytes: Vec<u8>,
    pub(super) spans: Vec<Span>,
    /// The number of spans of each command.
    pub(super) lens: Vec<u32>,
}

/// A batch that is being applied.
enum Work {
    Received(Batch),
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

/// Splits the replication stream into batches.
#[derive(Default)]
struct BatchSplitter {
    /// The parsed commands that are not in a batch yet, and their end offset.
    spans: Vec<Span>,
    lens: Vec<u32>,
    end: usize,
    /// The last position outside a transaction, at which a batch may end: commands, spans, bytes.
    boundary: (usize, usize, usize),
    in_transaction: bool,
    resume: Option<Box<PartialRequest>>,
    /// The primary has sent REPLCONF GETACK.
    wants_ack: bool,
    /// The batch must end after a CLUSTER command. Its log offset orders it relative to slot
    /// information from the cluster bus.
    must_end_batch: bool,
    /// The number of databases.
    databases: u16,
    /// The target size of a batch.
    batch_bytes: usize,
}

impl BatchSplitter {
    /// Removes a batch from the start of `bytes`. Returns `None` if no complete command or
    /// transaction is available.
    fn next_batch(&mut self, bytes: &mut Vec<u8>) -> Result<Option<Batch>, LinkError> {
        while self.boundary.2 < self.batch_bytes && (!self.must_end_batch || self.in_transaction) {
            let (first, start) = (self.spans.len(), self.end);
            match self.parse(bytes) {
                Ok(true) => {}
                Ok(false) => break,
                // Apply the valid commands before the error first.
                Err(_) if self.boundary.2 > 0 => {
                    self.spans.truncate(first);
                    (self.end, self.resume) = (start, None);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        let (commands, spans, len) = std::mem::take(&mut self.boundary);
        if len == 0 {
            return Ok(None);
        }
        self.must_end_batch &= self.in_transaction;
        // The queue limits the length of its batches, so a short one must not take a large buffer.
        let batch_bytes = if len < bytes.capacity() / 2 {
            let copy = bytes[..len].to_vec();
            bytes.drain(..len);
            bytes.shrink_to(BATCH_BYTES_MAX);
            copy
        } else {
            let rest = bytes.split_off(len);
            std::mem::replace(bytes, rest)
        };
        let batch = Batch {
            bytes: batch_bytes,
            spans: self.spans.drain(..spans).collect(),
            lens: self.lens.drain(..commands).collect(),
        };
        for span in &mut self.spans {
            *span = Span::new(span.start as usize - len, span.end as usize - len);
        }
        self.end -= len;
        Ok(Some(batch))
    }

    /// Parses the next command. Returns `false` if it is incomplete.
    fn parse(&mut self, bytes: &mut [u8]) -> Result<bool, LinkError> {
        let limits = RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true };
        let (first, start) = (self.spans.len(), self.end);
        if bytes.get(start).is_some_and(|byte| *byte != b'*') {
            let preview = &bytes[start..bytes.len().min(start + 32)];
            return Err(LinkError::InvalidStream(format!(
                "expected a command, got '{}'",
                preview.escape_ascii()
            )));
        }
        // The parser state of an incomplete command is relative to the start of that command.
        let mut at = 0;
        let rest = &mut bytes[start..];
        let progress = parse_request(rest, &mut at, &mut self.spans, limits, &mut self.resume)
            .map_err(|error| LinkError::InvalidStream(error.to_string()))?;
        if progress == ParseStatus::Incomplete {
            return Ok(false);
        }
        if start + at > Span::OFFSET_MAX {
            return Err(LinkError::InvalidStream("a transaction exceeds 4 GiB".to_owned()));
        }
        for span in &mut self.spans[first..] {
            *span = Span::new(span.start as usize + start, span.end as usize + start);
        }
        let args = Args::new(bytes, &self.spans[first..]);
        if !args.is_empty() {
            if args.is(0, "select") {
                let db = args.get(1).and_then(parse_i64).unwrap_or(-1);
                if !(0..i64::from(self.databases)).contains(&db) {
                    return Err(LinkError::UnknownDatabase(db));
                }
            }
            self.in_transaction =
                (self.in_transaction || args.is(0, "multi")) && !args.is(0, "exec");
            self.must_end_batch |= CommandTable::get().is_cluster(args.at(0));
            self.wants_ack |= args.is(0, "replconf") && args.len() > 1 && args.is(1, "getack");
        }
        self.end += at;
        self.lens.push((self.spans.len() - first) as u32);
        if !self.in_transaction {
            self.boundary = (self.lens.len(), self.spans.len(), self.end);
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
    batches: VecDeque<Batch>,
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
    async fn push(self: &Arc<Self>, batch: Batch) -> Result<u64, LinkError> {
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
    fn pop(&self, client: &mut Option<Box<Client>>) -> Option<Batch> {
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
        if executor.must_wait_for_demotion() || executor.must_delay_replay() {
            return Err(Stop::Retry);
        }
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
        let read_errors = self.server.cold_read_errors();
        let progress = plan.run(executor, client);
        replication.set_selected_db(client.db);
        replication.record_applied(self.server.engine.oplog.end());
        let has_lost_value = matches!(progress, PlanProgress::Unreadable)
            || self.server.cold_read_errors() != read_errors;
        let halt = match progress {
            PlanProgress::Interrupted if !has_lost_value => {
                *work = Some(Work::Started(plan));
                return Ok(());
            }
            PlanProgress::Ended(None) if !has_lost_value => return Ok(()),
            PlanProgress::Ended(Some(halt)) if !has_lost_value => halt,
            _ => {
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

    /// Applies the primary's stream until the link fails.
    pub(super) async fn run(self, connection: &mut PeerConnection) -> Result<(), LinkError> {
        let result = self.receive(connection).await;
        // Drain the queue, because the next link resumes at the end of this server's log.
        let queued_bytes = self.queue.state.lock().queued_bytes;
        self.queue.wait_until_applied(queued_bytes).await?;
        result
    }

    async fn receive(&self, connection: &mut PeerConnection) -> Result<(), LinkError> {
        self.server.replication.set_link_state(self.generation, LinkState::Connected);
        let start_offset = self.server.engine.oplog.end();
        let databases = self.server.engine.store.databases();
        let batch_bytes =
            (BATCH_BYTES * self.server.worker_count().div_ceil(2)).min(BATCH_BYTES_MAX);
        let mut splitter = BatchSplitter { databases, batch_bytes, ..BatchSplitter::default() };
        let (mut next_ack, mut last_received_at) = (Instant::now(), Instant::now());
        // The total bytes queued, and that total at the first and the last unanswered GETACK.
        let (mut queued_bytes, mut pending_getack) = (0, None);
        let mut input = Vec::new();
        loop {
            if self.registration.info.killed.load(Ordering::Relaxed) {
                return Err(PeerError::Io(io::ErrorKind::ConnectionAborted.into()).into());
            }
            // CLIENT PAUSE also applies to the primary's writes.
            let is_paused = self.server.pause.client_pause_until(unix_ms()).is_some()
                || is_aof_behind(&self.server);
            while !is_paused && let Some(batch) = splitter.next_batch(&mut input)? {
                queued_bytes = self.queue.push(batch).await?;
            }
            let received = start_offset + queued_bytes + input.len() as u64;
            self.server.replication.received.store(received, Ordering::Relaxed);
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
            let is_full = is_paused && input.len() as u64 >= QUEUED_BYTES_MAX;
            tokio::select! {
                received = connection.read_raw(&mut input), if !is_full => {
                    record_received(&self.server, self.generation, received?);
                    last_received_at = Instant::now();
                }
                () = tokio::time::sleep_until(next_poll) => {}
                () = self.server.replication.ack_request.notified() => next_ack = Instant::now(),
                () = self.queue.stopped.notified() => self.queue.wait_until_applied(0).await?,
                done = self.queue.wait_until_applied(pending_getack.map_or(0, |(first, _)| first)), if pending_getack.is_some() => {
                    done?;
                    pending_getack = pending_getack.filter(|(first, last)| first < last).map(|(_, last)| (last, last));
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

    async fn acknowledge(&self, connection: &mut PeerConnection) -> Result<(), LinkError> {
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
        if let Some([offset, term, incarnation]) = &ack {
            args.extend(["COMMIT", offset, term, incarnation]);
        }
        Ok(connection.send(&args).await?)
    }
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.server.replication.received.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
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
        let mut splitter = BatchSplitter { batch_bytes: BATCH_BYTES, ..BatchSplitter::default() };
        let mut bytes = commands(&["INCR a"]);
        bytes.reserve(BATCH_BYTES);
        let batch = splitter.next_batch(&mut bytes).expect("a valid stream").expect("a batch");
        assert!(batch.bytes.capacity() <= 2 * batch.bytes.len());
    }

    /// Batches contain whole transactions and preserve the stream, however the input is split.
    #[test]
    fn transactions_are_never_split() {
        let lines =
            ["SET a 1", "MULTI", "SET b 1", "SET c 1", "EXEC", "PING", "MULTI", "DEL a", "EXEC"];
        let stream = commands(&lines);
        for piece in 1..stream.len() {
            let mut splitter = BatchSplitter {
                databases: 16,
                batch_bytes: BATCH_BYTES,
                ..BatchSplitter::default()
            };
            let mut bytes = Vec::new();
            let (mut seen, mut raw) = (Vec::new(), Vec::new());
            for part in stream.chunks(piece) {
                bytes.extend_from_slice(part);
                while let Some(batch) =
                    splitter.next_batch(&mut bytes).expect("the log is well formed")
                {
                    let words = |args: Args<'_>| {
                        let words: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
                        words.join(" ")
                    };
                    let mut spans = batch.spans.as_slice();
                    let mut next = |len: &u32| {
                        let (command, rest) = spans.split_at(*len as usize);
                        spans = rest;
                        Args::new(&batch.bytes, command)
                    };
                    let batch_lines: Vec<_> =
                        batch.lens.iter().map(|len| words(next(len))).collect();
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
        let mut splitter =
            BatchSplitter { databases: 16, batch_bytes: BATCH_BYTES, ..BatchSplitter::default() };
        let mut bytes = commands(&lines);
        let next_len = || {
            splitter
                .next_batch(&mut bytes)
                .expect("the stream is valid")
                .map(|batch| batch.lens.len())
        };
        assert_eq!(std::iter::from_fn(next_len).collect::<Vec<_>>(), [2, 5, 1]);
    }

    /// A protocol error or an unknown database ends the link, after the preceding commands are
    /// applied.
    #[test]
    fn invalid_stream_is_rejected() {
        let error_of = |text: &[u8]| {
            let mut splitter = BatchSplitter {
                databases: 16,
                batch_bytes: BATCH_BYTES,
                ..BatchSplitter::default()
            };
            let mut bytes = [&commands(&["SET a 1"]), text].concat();
            let before = splitter.next_batch(&mut bytes).expect("the first command is valid");
            assert_eq!(before.expect("a complete command").lens, [3], "{text:?}");
            splitter.next_batch(&mut bytes).err()
        };
        for text in [&b"hello\r\n"[..], b"\0\0", b"*1\r\n+OK\r\n", b"\r\n"] {
            assert!(matches!(error_of(text), Some(LinkError::InvalidStream(_))), "{text:?}");
        }
        let text = commands(&["SELECT 16", "SET a 2"]);
        assert!(matches!(error_of(&text), Some(LinkError::UnknownDatabase(16))));
    }
}
