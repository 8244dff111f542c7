//! The AOF syncer thread. It fsyncs the AOF, and it is the only thread that changes the manifest
//! and its files while the AOF is on.
//!
//! With `appendfsync always` it also writes the log, as one group commit for all waiting clients.
//! Their replies are released when the durable offset advances
//! ([`tsubame_storage::oplog::DurableOffset`]). With other policies the workers write the log
//! ([`super::writer`]), and this thread writes only what no reply waits for, and retries failures.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tsubame_base::sys::{error_text, monotonic_ms, unix_ms};
use tsubame_config::AppendFsync;
use tsubame_storage::aof::manifest::Manifest;

use super::Waker;
use super::files::{AofLocation, open_locked};
use super::rewrite::require_rewrite;
use super::writer::AofWriter;
use crate::persistence::{Persistence, journal};
use crate::server::Server;
use crate::session::Message;

/// The delay before a failed write is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The fsync interval of `appendfsync everysec`.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest fsync interval while a client waits in `WAITAOF`.
const REQUESTED_SYNC_INTERVAL: Duration = Duration::from_millis(10);

/// A group commit waits for more clients for at most the last fsync's duration divided by this.
const GROUP_COMMIT_DELAY_DIVISOR: u32 = 4;

/// A request to the syncer thread.
pub(super) enum SyncerRequest {
    /// Creates the incremental file for the next snapshot point. Responds with its sequence number.
    PrepareIncr(Sender<io::Result<u64>>),
    /// Installs the snapshot of the last snapshot point as the base file.
    InstallBase(NewBase, Sender<io::Result<()>>),
    /// Fsyncs everything logged so far.
    Sync(Sender<()>),
    /// Like [`SyncerRequest::Sync`], and then stops the thread.
    Stop,
}

#[derive(Debug)]
pub(super) struct NewBase {
    /// The location of the new base. The temporary file is already in that directory.
    pub(super) location: AofLocation,
    pub(super) temp_path: PathBuf,
    /// The file extension: `rdb` or `aof`.
    pub(super) suffix: &'static str,
    /// The sequence number of the incremental file that starts at the snapshot point.
    pub(super) first_incr_seq: u64,
}

/// The state of the syncer thread.
pub(super) struct AofSyncer {
    pub(super) server: Arc<Server>,
    pub(super) location: AofLocation,
    pub(super) manifest: Manifest,
    pub(super) requests: Receiver<SyncerRequest>,
    /// The temporary name of the incremental file while it has no base.
    pub(super) temp_incr_name: Option<OsString>,
    pub(super) waker: Waker,
    pub(super) state: SyncState,
}

#[derive(Debug, Default)]
pub(super) struct SyncState {
    /// Pending [`SyncerRequest::Sync`] requests, with the offsets that they wait for.
    waiters: Vec<(u64, Sender<()>)>,
    synced_at: Option<Instant>,
    /// The duration of the last fsync, and the number of clients that waited for it or for the next
    /// one.
    last_sync_duration: Duration,
    expected_clients: usize,
    /// The file that was being appended to when an fsync failed. Linux marks the unwritten pages as
    /// clean, so a later fsync succeeds without them.
    damaged_file: Option<Weak<File>>,
}

impl AofSyncer {
    pub(super) fn run(mut self) {
        self.waker.register_current_thread();
        loop {
            self.set_blocking(self.is_fsync_always());
            let should_stop = self.handle_requests();
            self.set_blocking(true);
            let is_written = self.write();
            if !self.is_fsync_always() {
                self.set_blocking(false);
                // A redirection may be waiting for bytes that no worker has logged.
                super::hold::wake_clients(&self.server);
            }
            if let Err(error) = self.add_guard() {
                tracing::debug!("Could not add a guard to the AOF, will retry: {error}");
            }
            if should_stop {
                self.set_blocking(false);
                return self.shutdown();
            }
            self.sync_if_due();
            self.set_blocking(false);
            if self.is_journal() {
                journal::maintain(&self.server);
                journal::size_limit::check(&self.server, self.with_writer(|writer| writer.len()));
            }
            if !is_written {
                std::thread::sleep(RETRY_INTERVAL);
            } else if !self.is_fsync_always()
                || self.with_writer(|writer| writer.prepare_to_sleep())
            {
                std::thread::park_timeout(self.park_duration());
            }
        }
    }

    /// Records whether replies may wait for the I/O that follows.
    fn set_blocking(&self, is_blocking: bool) {
        let since_ms = if is_blocking { monotonic_ms() } else { 0 };
        Persistence::of(&self.server).aof.blocked_since_ms.store(since_ms, Ordering::Relaxed);
    }

    /// Runs `f` with the writer locked. Workers use the writer too, so `f` should be short.
    fn with_writer<R>(&self, f: impl FnOnce(&mut AofWriter) -> R) -> R {
        f(Persistence::of(&self.server)
            .aof
            .write_line
            .writer
            .lock()
            .as_deref_mut()
            .expect("the writer exists until the syncer stops"))
    }

    fn write(&self) -> bool {
        self.with_writer(|writer| writer.write_pending(&self.server))
    }

    fn is_journal(&self) -> bool {
        Persistence::of(&self.server).aof.is_journal()
    }

    fn policy(&self) -> AppendFsync {
        if self.is_journal() { AppendFsync::EverySec } else { self.server.config.appendfsync.get() }
    }

    fn is_fsync_always(&self) -> bool {
        self.policy() == AppendFsync::Always
    }

    /// Handles the pending requests. Returns `true` if the thread should stop.
    fn handle_requests(&mut self) -> bool {
        let requests: Vec<SyncerRequest> = self.requests.try_iter().collect();
        let mut should_stop = false;
        for request in requests {
            // A send fails only during shutdown.
            match request {
                SyncerRequest::PrepareIncr(done) => _ = done.send(self.prepare_incr_file()),
                SyncerRequest::InstallBase(base, done) => {
                    let result = match self.write() || self.is_journal() {
                        true => self.replace_base(&base),
                        false => Err(io::Error::other("failed to write the incremental file")),
                    };
                    let _ = done.send(result);
                }
                SyncerRequest::Sync(done) => {
                    let end = self.with_writer(|writer| writer.log_end());
                    self.state.waiters.push((end, done));
                }
                SyncerRequest::Stop => should_stop = true,
            }
        }
        should_stop
    }

    // Fsync

    /// Returns how long the thread can sleep if there are no new writes.
    fn park_duration(&self) -> Duration {
        match self.time_until_sync() {
            Some(_) if self.is_sync_suspended() => RETRY_INTERVAL,
            time => time.unwrap_or(SYNC_INTERVAL),
        }
    }

    /// Returns the time until the next fsync is due, or `None` if nothing needs one.
    fn time_until_sync(&self) -> Option<Duration> {
        let (has_unsynced, has_failed) = self.with_writer(|it| (it.has_unsynced(), it.sync_failed));
        let aof = &Persistence::of(&self.server).aof;
        let requested = aof.requested_sync_offset.load(Ordering::Acquire);
        let is_requested = aof.has_base()
            && (aof.is_shutting_down() || requested > self.server.engine.durable_offset.synced());
        let interval = match self.policy() {
            _ if !has_unsynced => return None,
            AppendFsync::Always => Duration::ZERO,
            // An fsync may block the other writers, so they keep half of the time.
            _ if is_requested && !has_failed => {
                (2 * self.state.last_sync_duration).clamp(REQUESTED_SYNC_INTERVAL, SYNC_INTERVAL)
            }
            AppendFsync::No if !has_failed => return None,
            AppendFsync::EverySec | AppendFsync::No => SYNC_INTERVAL,
        };
        let elapsed = self.state.synced_at.map_or(interval, |at| at.elapsed());
        Some(interval.saturating_sub(elapsed))
    }

    fn is_sync_suspended(&self) -> bool {
        self.server.config.no_appendfsync_on_rewrite.get()
            && !self.is_journal()
            && Persistence::of(&self.server).is_snapshotting()
            && !Persistence::of(&self.server).aof.is_shutting_down()
    }

    fn sync_if_due(&mut self) {
        let server = self.server.clone();
        if !self.state.waiters.is_empty() {
            let synced = self.sync();
            for (_, done) in self.state.waiters.extract_if(.., |(end, _)| *end <= synced) {
                // The requester may be gone.
                let _ = done.send(());
            }
        }
        if self.is_sync_suspended() {
            if self.is_fsync_always() {
                // This setting trades durability for latency, so release the replies without an
                // fsync.
                self.advance_durable_offset(Persistence::of(&server).aof.written_offset());
            }
            return;
        }
        if self.time_until_sync() == Some(Duration::ZERO) {
            if self.is_fsync_always() {
                self.wait_for_group_commit();
            }
            self.sync();
        }
    }

    /// Delays the fsync briefly so that more clients can join it. An fsync releases all clients at
    /// once, and most of them write again. If the next one started with the first of those writes,
    /// the others would have to wait for a further fsync.
    fn wait_for_group_commit(&mut self) {
        let max_delay = self.state.last_sync_duration / GROUP_COMMIT_DELAY_DIVISOR;
        let started = Instant::now();
        while self.server.engine.durable_offset.waiting_clients() < self.state.expected_clients
            && started.elapsed() < max_delay
        {
            std::thread::sleep(max_delay / 8);
        }
        self.write();
    }

    /// Fsyncs the written data without blocking writers. Returns the log offset up to which the
    /// data is durable.
    fn sync(&mut self) -> u64 {
        let server = self.server.clone();
        let aof = &Persistence::of(&server).aof;
        let started = Instant::now();
        let waiting = server.engine.durable_offset.waiting_clients();
        let written = aof.written_offset();
        let Some(unsynced) = self.with_writer(|writer| writer.start_sync(&server)) else {
            return written;
        };
        let written = unsynced.written_offset;
        let result = unsynced.files.iter().try_for_each(|file| file.sync_data());
        self.with_writer(|writer| writer.finish_sync(&server, unsynced, result.is_ok()));
        match result {
            Ok(()) => {}
            Err(error) if self.is_journal() => {
                tracing::warn!("Failed to fsync the journal: {}", error_text(&error));
                journal::record_failure(&server);
            }
            Err(error) if self.is_fsync_always() => {
                tracing::warn!(
                    "Can't persist AOF for fsync error when the AOF fsync policy is 'always': {}. \
                     Exiting...",
                    error_text(&error)
                );
                std::process::exit(1);
            }
            Err(error) => {
                tracing::warn!("Fail to fsync the AOF file: {}", error_text(&error));
                self.state.damaged_file = Some(self.with_writer(|writer| {
                    writer.sync_failed = true;
                    writer.update_failure_state(&server, Some(error_text(&error)));
                    Arc::downgrade(writer.file())
                }));
                require_rewrite(&server);
                self.state.synced_at = Some(started);
                return server.engine.durable_offset.synced();
            }
        }
        self.state.synced_at = Some(started);
        if self.is_journal() {
            return written;
        }
        self.state.last_sync_duration = started.elapsed();
        if self.state.last_sync_duration >= SYNC_INTERVAL {
            aof.delayed_syncs.fetch_add(1, Ordering::Relaxed);
        }
        let millis = self.state.last_sync_duration.as_millis() as u64;
        server.diagnostics.record_latency(&server.config, "aof-fsync-always", millis, unix_ms());
        // Clients that arrived during this fsync wait for the next one, along with the clients
        // released now.
        self.state.expected_clients = server.engine.durable_offset.waiting_clients().max(waiting);
        self.advance_durable_offset(written);
        written
    }

    /// Advances the durable offset and wakes the workers whose clients wait for it.
    fn advance_durable_offset(&self, offset: u64) {
        if self.temp_incr_name.is_some() {
            // An incremental file without a base is not loaded, even if it has been fsynced.
            return;
        }
        if self.is_journal() || self.state.damaged_file.is_some() {
            return;
        }
        self.server.strong().inspect(|consensus| consensus.record_fsync(offset));
        let workers = self.server.engine.durable_offset.advance(offset);
        self.server.try_commit();
        // On a replica, a commit or a `WAITAOF` of the primary may be waiting for this offset.
        self.server.replication.ack_request.notify_one();
        self.server.post_to(workers, || Message::LogAdvanced);
    }

    // Files

    /// With strong consistency, makes later changes to the files detectable. See [`Manifest`].
    fn add_guard(&mut self) -> io::Result<()> {
        let has_base = self.temp_incr_name.is_none() && !self.is_journal();
        if has_base && !self.manifest.has_guard() && self.server.strong().is_some() {
            let mut manifest = self.manifest.clone();
            manifest.add_guard(&self.location.prefix);
            manifest.write(&self.location.manifest_path())?;
            self.manifest = manifest;
        }
        Ok(())
    }

    /// Creates the next incremental file and adds it to the manifest while it is still empty.
    /// Returns its sequence number.
    fn prepare_incr_file(&mut self) -> io::Result<u64> {
        let last_seq = |manifest: &Manifest| manifest.incr_files.last().map_or(0, |last| last.seq);
        // The switch of an earlier rewrite must not take the file of this one.
        if !self.write() {
            return Err(io::Error::other("failed to write the incremental file"));
        }
        if !self.with_writer(|writer| writer.needs_next_file()) {
            return Ok(last_seq(&self.manifest));
        }
        let mut manifest = self.manifest.clone();
        let name = manifest.add_incr_file(&self.location.prefix);
        tracing::info!("Creating AOF incr file {} on background rewrite", name.display());
        let file = open_locked(&self.location.dir.join(&name), true)?;
        manifest.write(&self.location.manifest_path())?;
        self.manifest = manifest;
        self.with_writer(|writer| writer.set_next_file(file));
        Ok(last_seq(&self.manifest))
    }

    /// Replaces the old base and the incremental files before the snapshot point with a new base.
    fn replace_base(&mut self, new_base: &NewBase) -> io::Result<()> {
        let is_first = self.temp_incr_name.is_some();
        let has_moved = new_base.location != self.location || self.is_journal();
        let name = match has_moved {
            true => self.relocate(new_base)?,
            false => self.replace_base_in_place(new_base)?,
        };
        let current = self.with_writer(|writer| Arc::downgrade(writer.file()));
        let is_repaired = self.state.damaged_file.take_if(|it| !it.ptr_eq(&current)).is_some();
        if is_repaired {
            self.with_writer(|writer| writer.sync_failed = false);
        }
        if is_first || has_moved || is_repaired {
            let synced = self.sync();
            self.advance_durable_offset(synced);
            // A write error of a previous AOF no longer applies.
            self.with_writer(|writer| writer.update_failure_state(&self.server, None));
        }
        let aof = &Persistence::of(&self.server).aof;
        let base_bytes =
            fs::metadata(self.location.dir.join(&name)).map_or(0, |metadata| metadata.len());
        aof.closed_files_bytes.store(base_bytes, Ordering::Relaxed);
        let incr_bytes = self.with_writer(|writer| writer.len());
        aof.base_bytes.store(base_bytes + incr_bytes, Ordering::Relaxed);
        aof.has_base.store(true, Ordering::Release);
        // WAITAOF also waits for the base.
        self.advance_durable_offset(self.server.engine.durable_offset.synced());
        self.location.remove_history_files(&mut self.manifest, &self.server.config);
        Ok(())
    }

    /// Installs the base in the current directory. Returns its file name.
    fn replace_base_in_place(&mut self, new_base: &NewBase) -> io::Result<OsString> {
        let mut manifest = self.manifest.clone();
        let base = manifest.next_base(&self.location.prefix, new_base.suffix);
        let name = base.name.clone();
        manifest.replace_base(base, new_base.first_incr_seq);
        self.rename(&new_base.temp_path, &name, "base")?;
        if let Some(temp_incr_name) = self.temp_incr_name.clone() {
            // The file becomes part of the AOF now, so it must be durable before the manifest lists
            // it.
            self.sync();
            let name = manifest.add_incr_file(&self.location.prefix);
            self.rename(&self.location.dir.join(temp_incr_name), &name, "incr")?;
            self.temp_incr_name = Some(name);
        }
        manifest.write(&self.location.manifest_path())?;
        self.temp_incr_name = None;
        self.manifest = manifest;
        Ok(name)
    }

    /// Moves the log to another directory or out of the journal, copying the writes since the
    /// snapshot point. The old files stay complete until the switch and are then left in place.
    /// Returns the file name of the base.
    fn relocate(&mut self, new_base: &NewBase) -> io::Result<OsString> {
        let location = &new_base.location;
        let mut manifest = Manifest::read(&location.manifest_path())
            .map_err(io::Error::other)?
            .unwrap_or_default();
        if let Some(last) = manifest.incr_files.last() {
            // Fails if another server is writing to these files.
            open_locked(&location.dir.join(&last.name), false)?;
        }
        let base = manifest.next_base(&location.prefix, new_base.suffix);
        let name = base.name.clone();
        rename(&new_base.temp_path, &location.dir.join(&name), "base")?;
        manifest.replace_base(base, u64::MAX);
        let incr_file = location.dir.join(manifest.add_incr_file(&location.prefix));
        let (aof, was_journal) = (&Persistence::of(&self.server).aof, self.is_journal());
        aof.move_to(&self.server, open_locked(&incr_file, true)?, |incr_file| {
            if aof.is_abandoned() {
                return Err(io::Error::other("failed to write the journal"));
            }
            // The manifest must not name the file before it has every acknowledged write.
            incr_file.sync_data()?;
            manifest.write(&location.manifest_path())?;
            aof.is_journal.store(false, Ordering::Release);
            Ok(())
        })?;
        if !was_journal {
            tracing::info!(
                "Moved the AOF to {}; the files in {} were left in place",
                location.dir.display(),
                self.location.dir.display()
            );
        }
        aof.set_location(location);
        (self.location, self.manifest) = (location.clone(), manifest);
        Ok(name)
    }

    fn rename(&self, from: &Path, to: &OsString, kind: &str) -> io::Result<()> {
        rename(from, &self.location.dir.join(to), kind)
    }

    /// Performs the final fsync and closes the AOF.
    fn shutdown(&mut self) {
        if !self.is_journal() {
            tracing::info!("Calling fsync() on the AOF file.");
            self.sync();
        }
        *Persistence::of(&self.server).aof.write_line.writer.lock() = None;
        // The next writer does not know about this failure and would never clear it.
        self.server.status.set_aof_failure(None);
        if let Some(temp_incr_name) = &self.temp_incr_name {
            // The file cannot be loaded without a base.
            let _ = fs::remove_file(self.location.dir.join(temp_incr_name));
        }
    }
}

fn rename(from: &Path, to: &Path, kind: &str) -> io::Result<()> {
    fs::rename(from, to).inspect(|()| {
        tracing::info!(
            "Successfully renamed the temporary AOF {kind} file {} into {}",
            from.file_name().unwrap_or_default().display(),
            to.file_name().unwrap_or_default().display()
        );
    })
}
