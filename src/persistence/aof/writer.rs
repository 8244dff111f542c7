//! Writes the operation log to the AOF.
//!
//! Unless `appendfsync` is `always`, a worker writes its own changes before it replies, as Valkey
//! does. A process crash therefore loses no acknowledged write, although a machine crash can. The
//! first worker to lock the writer writes for all of them. If the writer stays locked, or the write
//! may block, a worker holds the replies to writes and leaves the write to [`run_write_thread`].

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{error_text, monotonic_ms, unix_ms};
use tsubame_config::AppendFsync;
use tsubame_storage::extension::{AofExtension, unknown_tag};
use tsubame_storage::oplog::{Reader, write_command};

use super::append::{Appender, WriteFailure};
use crate::persistence::{Persistence, journal};
use crate::server::Server;
use crate::server::replication::ReplId;

/// Writes up to this size are copied into one buffer with their header.
const JOINED_BYTES_MAX: u64 = 64 << 10;

/// The minimum interval between log messages about write errors.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The operation log is trimmed each time this many bytes have been written.
const TRIM_BYTES: u64 = 1 << 20;

/// After a write that took this long, the workers do not write for [`SLOW_DISK_PERIOD`].
const SLOW_WRITE_MS: u64 = 50;
const SLOW_DISK_PERIOD: Duration = Duration::from_secs(10);

/// Writes the log for the workers, once for each request, until the AOF is turned off. The syncer
/// cannot do that, because writers would then wait for every fsync.
pub(super) fn run_write_thread(server: &Server, requests: Receiver<()>) {
    let aof = &Persistence::of(server).aof;
    for () in requests {
        aof.writing_since_ms.store(monotonic_ms(), Ordering::Relaxed);
        let is_written =
            aof.write_line.writer.lock().as_mut().is_none_or(|it| it.write_pending(server));
        aof.writing_since_ms.store(0, Ordering::Relaxed);
        if !is_written {
            // The syncer retries.
            aof.wake();
        }
        super::hold::wake_clients(server);
    }
}

/// Copies the operation log to the current incremental file.
///
/// The workers take turns, so each cache line that a write changes moves between CPUs. A
/// [plain](AofWriter::is_plain) write changes only the first one.
#[derive(Debug)]
#[repr(C, align(64))]
pub(super) struct AofWriter {
    /// The log offset of `pending`.
    offset: u64,
    /// The log offset up to which all data has been written to the files.
    written_offset: u64,
    file: Appender<Arc<File>>,
    log: Reader,
    /// Bytes read from the log but not yet queued for the file.
    pending: VecDeque<SharedBytes>,
    /// The value of `written_offset` at the last trim.
    trimmed_offset: u64,
    /// Scheduled events, with the log offsets at which they apply.
    events: VecDeque<(u64, Event)>,
    /// New events. Workers send them, because the writer may be locked for a slow write.
    pub(super) event_sender: Sender<(u64, Event)>,
    event_receiver: Receiver<(u64, Event)>,
    /// The replication ID, if other servers know it.
    repl_id: Option<ReplId>,
    /// The incremental file to switch to at the next snapshot point.
    next_file: Option<File>,
    /// The log offset of the last snapshot point, and its position in the file.
    mark: Option<(u64, u64)>,
    /// The log is dropped instead of written, until the [`Event::Mark`] at this offset.
    discards_until: Option<u64>,
    /// Earlier incremental files that may not have been fsynced.
    closed_files: Vec<Arc<File>>,
    /// The time of the last `#TS` annotation, in Unix seconds.
    last_timestamp: u64,
    write_failed: bool,
    /// Set from a failed fsync until a rewrite has replaced the file.
    pub(super) sync_failed: bool,
    error_logged_at: Option<Instant>,
    /// An fsync is running. Some file systems block writes to the file meanwhile.
    is_syncing: bool,
    /// The end of the last slow write, until [`SLOW_DISK_PERIOD`] has passed.
    slow_write_at: Option<Instant>,
}

/// The data that one fsync covers.
#[derive(Debug)]
pub(super) struct PendingSync {
    pub(super) files: Vec<Arc<File>>,
    /// The length of the last of `files`.
    len: u64,
    /// The log offset that is durable once the fsync succeeds.
    pub(super) written_offset: u64,
}

/// Encodes the SELECT command that starts the file of a replica, and declares its marks.
fn select_command(db: u16) -> SharedBytes {
    let mut bytes = Vec::new();
    write_command(&mut bytes, [&b"SELECT"[..], db.to_string().as_bytes()].into_iter());
    bytes.extend(AofExtension::Skipped.line(0));
    bytes.into()
}

/// Encodes the annotation with the replication position of the following commands.
fn log_annotation(id: ReplId, offset: u64) -> SharedBytes {
    AofExtension::LogPosition.line(format_args!("{id} {offset}")).into()
}

/// Returns `true` if a load must be able to tell the commands of Tsubame from those of Redis. Each
/// reason takes effect before the first such command is logged.
fn needs_own_header(server: &Server) -> bool {
    server.status.has_diverging_writes.load(Ordering::Relaxed)
        || server.engine.store.outboxes.is_any_capturing()
}

/// An action that the writer performs when it reaches a log offset.
#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    /// Switches to the next incremental file. On a replica, holds the database to select, because
    /// the primary's stream does not repeat SELECT.
    NextFile(Option<u16>),
    /// Notes the position of a snapshot point, from which the file can be read on its own. Holds
    /// the database as above.
    Mark(Option<u16>),
    /// Changes the replication ID.
    ReplId(ReplId),
    /// Skips the log up to this offset.
    Omit(u64),
    /// Writes a `#tsubame-time` annotation.
    ReplayTime(u64),
    /// Marks the next command as one that has failed on this replica.
    Skipped,
}

impl AofWriter {
    /// Creates a writer that appends the log, from the reader's position, to `file`, which is `len`
    /// bytes long.
    pub(super) fn new(
        log: Reader,
        file: File,
        len: u64,
        db: Option<u16>,
        repl_id: Option<ReplId>,
    ) -> Self {
        log.stop_following();
        let offset = log.position();
        let mut file = Appender::new(Arc::new(file), len);
        db.into_iter().for_each(|db| file.push(select_command(db)));
        repl_id.into_iter().for_each(|repl_id| file.push(log_annotation(repl_id, offset)));
        let (event_sender, event_receiver) = channel();
        Self {
            log,
            file,
            pending: VecDeque::new(),
            offset,
            written_offset: offset,
            trimmed_offset: offset,
            events: VecDeque::new(),
            event_sender,
            event_receiver,
            repl_id,
            next_file: None,
            mark: None,
            discards_until: None,
            closed_files: Vec::new(),
            last_timestamp: 0,
            write_failed: false,
            sync_failed: false,
            error_logged_at: None,
            is_syncing: false,
            slow_write_at: None,
        }
    }

    /// Sets the incremental file for the next snapshot point.
    pub(super) fn set_next_file(&mut self, incr_file: File) {
        self.next_file = Some(incr_file);
    }

    pub(super) fn file(&self) -> &Arc<File> {
        self.file.file()
    }

    /// Returns the part of the file that follows the snapshot point at the log offset `offset`, or
    /// `None` if a write error has kept the writer from reaching it.
    pub(super) fn written_since(&self, offset: u64) -> Option<Range<u64>> {
        self.mark.filter(|(at, _)| *at == offset).map(|(_, position)| position..self.file.len())
    }

    /// Switches to `file`, which has `len` bytes and ends with [`AofWriter::written_since`] for
    /// `offset`. A snapshot has replaced the log before that offset.
    pub(super) fn switch_file(&mut self, server: &Server, file: File, len: u64, offset: u64) {
        if self.written_since(offset).is_none() {
            self.discards_until.get_or_insert(offset);
        }
        self.mark = None;
        self.file.switch_file(Arc::new(file), len);
        self.publish_state(server);
    }

    /// Returns `true` if [`AofWriter::set_next_file`] must be called before the next snapshot
    /// point.
    pub(super) fn needs_next_file(&self) -> bool {
        self.next_file.is_none()
    }

    /// Writes everything logged so far. Returns `false` on a write error.
    pub(super) fn write_pending(&mut self, server: &Server) -> bool {
        // Read all of it, so that the data ends at a transaction boundary.
        let parts = self.log.read(usize::MAX);
        // An event is sent before the log grows past its offset, so this must come second.
        while let Ok(event) = self.event_receiver.try_recv() {
            self.events.push_back(event);
        }
        let is_written = if self.is_plain(server) {
            self.offset += parts.iter().map(|part| part.len() as u64).sum::<u64>();
            self.write_queued(server, parts)
        } else {
            self.pending.extend(parts);
            self.write_with_annotations(server)
        };
        if !is_written {
            return false;
        }
        if self.written_offset - self.trimmed_offset >= TRIM_BYTES {
            self.trimmed_offset = self.written_offset;
            // Trimming preserves the replication backlog, if there is one.
            server.trim_log();
            if Persistence::of(server).aof.is_journal() {
                journal::size_limit::check(server, self.file.len());
            }
        }
        self.publish_state(server);
        true
    }

    /// Returns `true` if what has just been read from the log goes to the file unchanged.
    fn is_plain(&self, server: &Server) -> bool {
        self.pending.is_empty()
            && self.events.is_empty()
            && !server.config.aof_timestamp_enabled.get()
            && unknown_tag(server.config.send_unknown_extension.get()).is_none()
            && !needs_own_header(server)
    }

    /// Writes `pending`, and performs the events in it. Returns `false` on a write error.
    fn write_with_annotations(&mut self, server: &Server) -> bool {
        loop {
            let event = self.events.front().copied();
            let limit = event.map_or(u64::MAX, |(offset, _)| offset);
            self.enqueue_until(limit, server);
            if !self.write_queued(server, Vec::new()) {
                return false;
            }
            if self.offset < limit {
                break;
            }
            self.events.pop_front();
            match event {
                Some((_, Event::NextFile(db))) => {
                    let Some(next) = self.next_file.take() else { continue };
                    let aof = &Persistence::of(server).aof;
                    aof.closed_files_bytes.fetch_add(self.file.len(), Ordering::Relaxed);
                    self.closed_files.push(self.file.file().clone());
                    self.file = Appender::new(Arc::new(next), 0);
                    self.set_mark(db);
                }
                Some((_, Event::Mark(db))) => self.set_mark(db),
                Some((_, Event::ReplId(repl_id))) => self.repl_id = Some(repl_id),
                Some((_, Event::Omit(end))) => {
                    while self.take_part(end).is_some() {}
                    if self.offset < end {
                        // The range is announced before it is appended to the log.
                        self.events.push_front((self.offset, Event::Omit(end)));
                        break;
                    }
                    // The annotation below keeps the replication offset correct after a restart.
                }
                Some((_, Event::ReplayTime(time_ms))) => {
                    self.file.push(AofExtension::ReplayTime.line(time_ms).into());
                }
                Some((_, Event::Skipped)) => self.file.push(AofExtension::Skipped.line(1).into()),
                None => break,
            }
            if let Some(repl_id) = self.repl_id {
                self.file.push(log_annotation(repl_id, self.offset));
            }
        }
        true
    }

    /// Performs [`Event::Mark`]. Nothing is queued.
    fn set_mark(&mut self, db: Option<u16>) {
        self.discards_until.take_if(|until| *until == self.offset);
        if self.discards_until.is_none() {
            self.mark = Some((self.offset, self.file.len()));
            db.into_iter().for_each(|db| self.file.push(select_command(db)));
        }
    }

    /// Queues the log up to offset `limit` for writing.
    fn enqueue_until(&mut self, limit: u64, server: &Server) {
        let pending_bytes: u64 = self.pending.iter().map(|part| part.len() as u64).sum();
        let len = pending_bytes.min(limit.saturating_sub(self.offset));
        if len > 0 && server.config.aof_timestamp_enabled.get() {
            let timestamp = unix_ms() / 1000;
            if timestamp > self.last_timestamp {
                self.last_timestamp = timestamp;
                self.file.push(format!("#TS:{timestamp}\r\n").into_bytes().into());
            }
        }
        if len > 0
            && let Some(tag) = unknown_tag(server.config.send_unknown_extension.get())
        {
            self.file.push(format!("#{tag}:\r\n").into_bytes().into());
        }
        if len > 0 && needs_own_header(server) {
            let mut bytes = AofExtension::OwnBytes.line(len);
            // Each buffer takes a system call.
            while len <= JOINED_BYTES_MAX
                && let Some(part) = self.take_part(limit)
            {
                bytes.extend_from_slice(&part);
            }
            self.file.push(bytes.into());
        }
        while let Some(part) = self.take_part(limit) {
            self.file.push(part);
        }
    }

    /// Takes the next bytes that were read from the log, up to the offset `limit`.
    fn take_part(&mut self, limit: u64) -> Option<SharedBytes> {
        if self.offset >= limit {
            return None;
        }
        let part = self.pending.pop_front()?;
        let len = (limit - self.offset).min(part.len() as u64) as usize;
        if len < part.len() {
            self.pending.push_front(part.slice(len..part.len()));
        }
        self.offset += len as u64;
        Some(part.slice(0..len))
    }

    /// Writes the queued bytes, and then `more`. Returns `false` on an error.
    fn write_queued(&mut self, server: &Server, mut more: Vec<SharedBytes>) -> bool {
        if self.discards_until.is_some() {
            more.clear();
            self.file.clear_queue();
        }
        let started = Instant::now();
        let result = self.file.write(more);
        let millis = started.elapsed().as_millis() as u64;
        if millis >= SLOW_WRITE_MS {
            self.slow_write_at = Some(Instant::now());
        } else if self.slow_write_at.is_some_and(|at| started - at >= SLOW_DISK_PERIOD) {
            self.slow_write_at = None;
        }
        if millis > 0 {
            server.diagnostics.record_latency(&server.config, "aof-write", millis, unix_ms());
        }
        match result {
            Ok(()) => {
                self.written_offset = self.offset;
                let line = &Persistence::of(server).aof.write_line;
                line.written_offset.store(self.written_offset, Ordering::Release);
                if self.write_failed {
                    self.write_failed = false;
                    tracing::warn!("AOF write error looks solved. The server can write again.");
                    self.update_failure_state(server, None);
                }
                true
            }
            Err(failure) if Persistence::of(server).aof.is_journal() => {
                self.handle_journal_failure(server, &failure.error)
            }
            Err(failure) => {
                self.handle_write_failure(server, &failure);
                false
            }
        }
    }

    fn handle_write_failure(
        &mut self,
        server: &Server,
        WriteFailure { error, truncate_error }: &WriteFailure,
    ) {
        let text = error_text(error);
        self.log_write_error("AOF file", &text);
        if let Some((bytes, cause)) = truncate_error {
            tracing::warn!(
                "Could not remove short write of {bytes} bytes from the append-only file. The server may \
                 refuse to load the AOF the next time it starts. ftruncate: {}",
                error_text(cause)
            );
        }
        let has_unwritten = self.offset > self.written_offset;
        if has_unwritten && server.config.appendfsync.get() == AppendFsync::Always {
            // The writes that clients are waiting for cannot be made durable, so they must not be
            // acknowledged.
            tracing::warn!(
                "Can't recover from AOF write error when the AOF fsync policy is 'always'. Exiting..."
            );
            std::process::exit(1);
        }
        self.write_failed = true;
        self.update_failure_state(server, Some(text));
    }

    /// Returns `true` if the journal is abandoned, and `false` if the write must be retried.
    fn handle_journal_failure(&mut self, server: &Server, error: &io::Error) -> bool {
        self.log_write_error("journal", &error_text(error));
        journal::record_failure(server);
        if journal::holds_replies_on_failure(server) {
            return false;
        }
        self.discards_until = Some(u64::MAX);
        Persistence::of(server).aof.is_abandoned.store(true, Ordering::SeqCst);
        journal::record_gap(server);
        self.write_queued(server, Vec::new())
    }

    fn log_write_error(&mut self, file: &str, error: &str) {
        let now = Instant::now();
        if self.error_logged_at.is_none_or(|logged_at| now - logged_at >= ERROR_LOG_INTERVAL) {
            self.error_logged_at = Some(now);
            tracing::warn!("Error writing to the {file}: {error}");
        }
    }

    /// Rejects writes after a failure. `None` accepts them again, provided that neither writing nor
    /// fsync is still failing.
    pub(super) fn update_failure_state(&self, server: &Server, failure: Option<String>) {
        if failure.is_some() || !self.write_failed && !self.sync_failed {
            server.status.set_aof_failure(failure);
        }
    }

    /// Returns the files to fsync, or `None` if everything has been fsynced.
    pub(super) fn start_sync(&mut self, server: &Server) -> Option<PendingSync> {
        if !self.has_unsynced() {
            return None;
        }
        self.is_syncing = true;
        self.publish_state(server);
        let mut files = std::mem::take(&mut self.closed_files);
        files.push(self.file.file().clone());
        Some(PendingSync { files, len: self.file.len(), written_offset: self.written_offset })
    }

    pub(super) fn has_unsynced(&self) -> bool {
        !self.closed_files.is_empty() || self.file.synced_len() < self.file.len()
    }

    /// Records the outcome of an fsync.
    pub(super) fn finish_sync(
        &mut self,
        server: &Server,
        mut unsynced: PendingSync,
        is_synced: bool,
    ) {
        if let Some(file) = unsynced.files.pop().filter(|file| Arc::ptr_eq(file, self.file.file()))
            && is_synced
        {
            drop(file);
            self.file.set_synced_len(unsynced.len);
        }
        self.is_syncing = false;
        if !is_synced {
            self.closed_files.append(&mut unsynced.files);
        }
        self.publish_state(server);
    }

    /// Publishes what other threads read without locking the writer.
    fn publish_state(&self, server: &Server) {
        let aof = &Persistence::of(server).aof;
        let line = &aof.write_line;
        line.may_block.store(self.is_syncing || self.slow_write_at.is_some(), Ordering::Relaxed);
        line.incr_bytes.store(self.file.len(), Ordering::Relaxed);
        line.synced_bytes.store(self.file.synced_len(), Ordering::Relaxed);
        line.queued_bytes.store(self.file.queued_bytes() as u64, Ordering::Relaxed);
    }

    /// Returns the log offset up to which all data has been written to the files.
    pub(super) fn written_offset(&self) -> u64 {
        self.written_offset
    }

    /// Returns the end offset of the log, as seen by this reader.
    pub(super) fn log_end(&self) -> u64 {
        self.log.end()
    }

    /// Returns the length of the current incremental file.
    pub(super) fn len(&self) -> u64 {
        self.file.len()
    }

    /// Requests a wakeup when more data is logged. Returns `false` if data is already available.
    pub(super) fn prepare_to_sleep(&self) -> bool {
        self.log.try_sleep()
    }
}
