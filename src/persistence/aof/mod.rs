//! The append-only file (AOF): a durable log of all writes, which is replayed at startup.
//!
//! An AOF consists of a base file with a snapshot and of incremental files with the later writes
//! ([`manifest`]). The workers append the operation log to the last incremental file ([`writer`]),
//! and a background thread fsyncs it ([`syncer`]). A rewrite takes a snapshot for a new base and
//! starts a new incremental file at the snapshot point ([`rewrite`]). [`load`] replays the files,
//! and [`check`] validates them offline.
//!
//! The same writer and threads serve the [journal](super::journal) while `appendonly` is off.

mod append;
mod files;
pub(super) mod freshness;
mod hold;
pub(super) mod load;
mod move_log;
mod replay;
pub mod rewrite;
pub(super) mod start;
mod syncer;
mod tail;
mod writer;

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;

use crate::server::Server;
use crate::server::replication::ReplId;
use files::AofLocation;
use rewrite::RewriteTracker;
pub(super) use rewrite::watch_config;
pub use start::{ReloadAofError, reload_aof};
use syncer::{AofSyncer, SyncerRequest};
use tsubame_storage::oplog::DurableOffset;
use writer::{AofWriter, Event, run_write_thread};

/// The ID of the client that replays the AOF. No connection has this ID.
pub const LOADER_CLIENT_ID: u64 = 0;

/// How often a worker yields the CPU while the writer is locked before it leaves the write to the
/// write thread. Each attempt takes a few microseconds.
const LOCK_ATTEMPTS_MAX: u32 = 200;

/// The AOF state that is shared between threads. "The log" in this module is the operation log
/// ([`tsubame_storage::oplog`]), and log offsets are replication offsets.
#[derive(Debug, Default)]
pub struct Aof {
    /// The syncer thread. `None` while the AOF is off.
    syncer: Mutex<Option<SyncerHandle>>,
    write_line: CachePadded<WriteLine>,
    /// Schedules events for the latest writer.
    events: Mutex<Option<Sender<(u64, Event)>>>,
    /// The highest log offset that a `WAITAOF` has waited for, here or on the primary.
    requested_sync_offset: AtomicU64,
    is_on: AtomicBool,
    /// The file is a journal. Changed only while the writer is locked or absent.
    is_journal: AtomicBool,
    /// The journal has failed, and the writer drops the log.
    is_abandoned: AtomicBool,
    /// The log offset of the last snapshot point that was announced to the writer.
    mark_offset: AtomicU64,
    /// The data set continues an AOF that is closed, and that a start would still prefer.
    needs_outdated_marker: AtomicBool,
    /// See [`Aof::set_shutting_down`].
    is_shutting_down: AtomicBool,
    /// Whether a base file exists. Without one, the incremental files are not loaded at startup.
    has_base: AtomicBool,
    pub rewrites: RewriteTracker,
    /// The size of all files except the current incremental file.
    closed_files_bytes: AtomicU64,
    /// The size of all files after the last rewrite.
    base_bytes: AtomicU64,
    /// The number of fsyncs that took long enough to delay the next one.
    delayed_syncs: AtomicU64,
    /// The monotonic time at which the syncer began I/O that replies may wait for, or 0.
    blocked_since_ms: AtomicU64,
    /// The same for the write thread.
    writing_since_ms: AtomicU64,
}

/// The lock of the writer, and all that a write publishes. They fit into one cache line.
#[derive(Debug, Default)]
struct WriteLine {
    /// The writer of the current incremental file. Locked only for the duration of a write.
    writer: Mutex<Option<Box<AofWriter>>>,
    /// Whether a write may wait for the disk. Changed only while the writer is locked.
    may_block: AtomicBool,
    /// The log offset up to which all data has been written to the files.
    written_offset: AtomicU64,
    /// The size of the current incremental file, and how much of it has been fsynced.
    incr_bytes: AtomicU64,
    synced_bytes: AtomicU64,
    /// The bytes that are queued but not yet written.
    queued_bytes: AtomicU64,
}

const _: () = assert!(size_of::<WriteLine>() <= 64);

#[derive(Debug)]
struct SyncerHandle {
    requests: Sender<SyncerRequest>,
    thread: JoinHandle<()>,
    /// Wakes the write thread, which ends when this is dropped.
    write_requests: SyncSender<()>,
    location: AofLocation,
}

/// The AOF sizes that INFO reports, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AofSizes {
    pub current: u64,
    /// The size after the last rewrite.
    pub base: u64,
    pub queued: u64,
    /// The fsynced and the not yet fsynced bytes of the current incremental file.
    pub synced: u64,
    pub unsynced: u64,
    pub delayed_syncs: u64,
}

impl Aof {
    /// Returns for how long replies have been waiting for one disk operation, or 0.
    pub fn blocked_for_ms(&self) -> u64 {
        let elapsed_ms = |since_ms: &AtomicU64| match since_ms.load(Ordering::Relaxed) {
            0 => 0,
            since_ms => tsubame_base::sys::monotonic_ms().saturating_sub(since_ms),
        };
        elapsed_ms(&self.blocked_since_ms).max(elapsed_ms(&self.writing_since_ms))
    }

    /// Returns `true` if writes are being appended to the AOF or to a journal.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Returns `true` if writes are being appended to a journal.
    pub fn is_journal(&self) -> bool {
        self.is_journal.load(Ordering::Acquire)
    }

    /// Returns `true` if writes are being appended to the AOF.
    pub fn is_aof_on(&self) -> bool {
        self.is_on() && !self.is_journal()
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::SeqCst)
    }

    /// Records that the data set continues an AOF that is not appended to.
    fn record_closed(&self) {
        self.needs_outdated_marker.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if the log up to `offset` has been fsynced and would be loaded after a
    /// restart.
    pub fn is_durable(&self, durable: &DurableOffset, offset: u64) -> bool {
        self.has_base() && durable.synced() >= offset
    }

    /// Returns `true` if the incremental files have a base file.
    pub fn has_base(&self) -> bool {
        self.has_base.load(Ordering::Acquire)
    }

    /// Returns `true` while the rewrite that produces the first base is running or scheduled.
    pub fn is_writing_first_base(&self) -> bool {
        let rewrites = self.rewrites.stats();
        !self.has_base()
            && (self.is_aof_on() || rewrites.is_scheduled || rewrites.running_s.is_some())
    }

    pub fn sizes(&self) -> AofSizes {
        let get = |size: &AtomicU64| size.load(Ordering::Relaxed);
        let (incr, synced) = (get(&self.write_line.incr_bytes), get(&self.write_line.synced_bytes));
        AofSizes {
            current: get(&self.closed_files_bytes) + incr,
            base: get(&self.base_bytes),
            queued: get(&self.write_line.queued_bytes),
            synced,
            unsynced: incr.saturating_sub(synced),
            delayed_syncs: get(&self.delayed_syncs),
        }
    }

    /// Returns the location of the files, or `None` if the AOF is off.
    fn location(&self) -> Option<AofLocation> {
        let syncer = self.syncer.lock();
        syncer.as_ref().filter(|_| !self.is_journal()).map(|syncer| syncer.location.clone())
    }

    /// Returns `true` if the AOF is on, and a start with `config` would load its files.
    pub(super) fn is_at(&self, config: &tsubame_config::Config) -> bool {
        let manifest = self.location().map(|location| location.manifest_path());
        manifest == Some(AofLocation::from_config(config).manifest_path())
    }

    /// Records that the AOF has moved to another directory.
    fn set_location(&self, location: &AofLocation) {
        if let Some(syncer) = &mut *self.syncer.lock() {
            syncer.location = location.clone();
        }
    }

    /// Records the size of the loaded base file, which stands in for the size after the last
    /// rewrite.
    fn set_base_bytes(&self, base_bytes: u64) {
        self.base_bytes.store(base_bytes, Ordering::Relaxed);
    }

    fn set_closed_files_bytes(&self, bytes: u64) {
        self.closed_files_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Records that the replication ID changes at `offset`. The caller holds the global barrier.
    pub fn record_repl_id(&self, offset: u64, repl_id: ReplId) {
        self.schedule(offset, Event::ReplId(repl_id));
    }

    /// Leaves a range of the log out of the file: a command that a replica skipped, which would
    /// keep the file from loading. Called before the range is appended to the log.
    pub fn omit(&self, range: Range<u64>) {
        self.schedule(range.start, Event::Omit(range.end));
    }

    /// Marks the command at `offset` as failed on this replica, so that a load accepts its failure.
    /// Called before the command is appended to the log.
    pub fn mark_skipped(&self, offset: u64) {
        self.schedule(offset, Event::Skipped);
    }

    /// Writes a `#tsubame-time` line at `offset`. Called before the following commands are logged.
    pub fn record_replay_time(&self, offset: u64, time_ms: u64) {
        self.schedule(offset, Event::ReplayTime(time_ms));
    }

    /// Makes the writer perform `event` at `offset`. The log must not have grown past it yet.
    fn schedule(&self, offset: u64, event: Event) {
        if let Some(events) = &*self.events.lock() {
            // This fails if the AOF is off.
            let _ = events.send((offset, event));
        }
    }

    /// Sends a request to the syncer thread. Returns `false` if the thread is not running.
    fn send_request(&self, request: SyncerRequest) -> bool {
        let syncer = self.syncer.lock();
        let Some(SyncerHandle { requests, thread, .. }) = &*syncer else { return false };
        let is_sent = requests.send(request).is_ok();
        thread.thread().unpark();
        is_sent
    }

    /// Sends a request to the syncer thread and blocks until it responds.
    fn request_and_wait<T>(
        &self,
        request: impl FnOnce(Sender<io::Result<T>>) -> SyncerRequest,
    ) -> io::Result<T> {
        let (sender, receiver) = channel();
        self.send_request(request(sender));
        receiver.recv().unwrap_or_else(|_| Err(io::Error::other("the AOF was turned off")))
    }

    /// Turns the AOF on and spawns its threads.
    fn start(
        &self,
        location: AofLocation,
        writer: AofWriter,
        syncer: impl FnOnce(Receiver<SyncerRequest>) -> AofSyncer,
    ) -> io::Result<()> {
        let (requests, receiver) = channel();
        let syncer = syncer(receiver);
        let (server, (write_requests, receiver)) = (syncer.server.clone(), sync_channel(1));
        let write_thread = std::thread::Builder::new().name("aof-write".into());
        write_thread.spawn(move || run_write_thread(&server, receiver))?;
        let has_base = syncer.temp_incr_name.is_none() && !self.is_journal();
        self.write_line.written_offset.store(writer.written_offset(), Ordering::Release);
        self.requested_sync_offset.store(0, Ordering::Release);
        *self.events.lock() = Some(writer.event_sender.clone());
        *self.write_line.writer.lock() = Some(Box::new(writer));
        let thread = std::thread::Builder::new().name("aof".into()).spawn(|| syncer.run())?;
        *self.syncer.lock() = Some(SyncerHandle { requests, thread, write_requests, location });
        self.has_base.store(has_base, Ordering::Release);
        self.is_on.store(true, Ordering::Release);
        Ok(())
    }

    /// Flushes the remaining data and turns the AOF off. Returns `false` if it was already off.
    fn stop(&self) -> bool {
        self.send_request(SyncerRequest::Stop);
        let Some(SyncerHandle { thread, .. }) = self.syncer.lock().take() else { return false };
        if thread.join().is_err() {
            tracing::error!("The AOF syncer thread panicked");
        }
        if self.has_base() {
            self.record_closed();
        }
        for flag in [&self.is_on, &self.has_base, &self.is_journal, &self.is_abandoned] {
            flag.store(false, Ordering::Release);
        }
        true
    }

    /// Writes the log up to offset `end` to the file. Returns `false` if the caller might have had
    /// to wait for the disk. The write thread then performs the write.
    pub fn write_through(&self, server: &Server, end: u64) -> bool {
        for _ in 0..LOCK_ATTEMPTS_MAX {
            if !self.is_on() || self.written_offset() >= end {
                return true;
            }
            let writer = self.write_line.writer.try_lock();
            // Checked after locking, because an fsync cannot start while the writer is locked.
            if self.write_line.may_block.load(Ordering::Relaxed) {
                break;
            }
            if let Some(mut writer) = writer {
                if writer.as_mut().is_some_and(|writer| !writer.write_pending(server)) {
                    // The syncer retries, and then releases the replies.
                    self.wake();
                }
                return true;
            }
            std::thread::yield_now();
        }
        if let Some(syncer) = &*self.syncer.lock() {
            // If the queue is full, the pending request covers this write.
            let _ = syncer.write_requests.try_send(());
        }
        false
    }

    /// Returns the log offset up to which all data has been written to the files.
    pub fn written_offset(&self) -> u64 {
        self.write_line.written_offset.load(Ordering::Acquire)
    }

    /// Requests an early fsync of the log up to `offset`, under any `appendfsync` policy.
    pub fn request_sync(&self, offset: u64) {
        if self.requested_sync_offset.fetch_max(offset, Ordering::AcqRel) < offset {
            self.wake();
        }
    }

    /// Records that a shutdown is taking time, or was cancelled. The process may be killed
    /// meanwhile, so the file is fsynced promptly under any policy.
    pub fn set_shutting_down(&self, is_shutting_down: bool) {
        self.is_shutting_down.store(is_shutting_down, Ordering::Release);
        self.wake();
    }

    pub fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(Ordering::Acquire)
    }

    /// Wakes the syncer thread.
    pub fn wake(&self) {
        if let Some(SyncerHandle { thread, .. }) = &*self.syncer.lock() {
            thread.thread().unpark();
        }
    }

    /// Flushes and fsyncs the AOF at shutdown, after all writes have stopped.
    pub fn shutdown(&self) {
        self.stop();
    }

    /// Blocks until everything logged so far has been fsynced.
    fn sync(&self) {
        let (sender, receiver) = channel();
        if self.send_request(SyncerRequest::Sync(sender)) {
            // The thread may exit without responding.
            let _ = receiver.recv();
        }
    }
}

/// Wakes the syncer thread. Does nothing until that thread has registered itself.
#[derive(Debug, Clone, Default)]
struct Waker(Arc<OnceLock<Thread>>);

impl Waker {
    fn wake(&self) {
        if let Some(thread) = self.0.get() {
            thread.unpark();
        }
    }

    fn register_current_thread(&self) {
        // Only one thread ever registers.
        let _ = self.0.set(std::thread::current());
    }
}
