//! Files of snapshots: SAVE, BGSAVE, save points, and the last save before the end.
//!
//! A file is written beside the old one, synced, and takes its name as a whole: whatever happens, there is one
//! that can be loaded.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use parking_lot::Mutex;

use super::Obstacle;
use super::snapshot::{self, Course, Cut, Order, SnapshotError};
use crate::config::SavePoint;
use crate::rdb::{Encoder, Format};
use crate::server::{PauseFor, PauseKind, Server};
use crate::shard::Release;
use crate::sys::{create_temp_file, error_text, unix_ms};

/// How long after a failure the save points try again, in seconds.
const RETRY_S: u64 = 5;

/// With `rdb-save-incremental-fsync` the disk is never further behind than this.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

const BUFFER_BYTES: usize = 256 * 1024;

/// Why a save is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// SAVE, whose client waits, and the end of the server.
    Awaited,
    /// BGSAVE and save points.
    Background,
    /// FLUSHALL, whose file is not to come back. Whoever wants a save does not mind it.
    Flushed,
}

/// A save is being made already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InProgress;

/// Runs a callback when dropped: at the snapshot point, or when the save fails before it.
struct OnDrop(Option<Box<dyn FnOnce() + Send>>);

impl Drop for OnDrop {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback();
        }
    }
}

/// What is known of saves.
#[derive(Debug, Default)]
pub struct Saves(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    running: Option<Running>,
    facts: Facts,
}

#[derive(Debug)]
struct Running {
    reason: Reason,
    course: Arc<Course>,
    since: Instant,
    /// How many changes there had been when it was begun.
    changes: u64,
}

/// What INFO tells.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// When the data were last saved or loaded, in Unix seconds; at first, when the server started.
    pub saved_s: u64,
    /// How many changes there had been by then.
    pub changes: u64,
    pub has_failed: bool,
    /// When a save in the background was last begun, in Unix seconds.
    tried_s: u64,
    /// How long the last one in the background took.
    pub took_s: Option<u64>,
    /// Saves that were begun.
    pub count: u64,
    /// For how long the running one has been written in the background.
    pub running_s: Option<u64>,
    /// Keys that it has written, and all.
    pub keys: (usize, usize),
}

impl Saves {
    pub fn facts(&self) -> Facts {
        let State { running, facts } = &*self.0.lock();
        let mut facts = *facts;
        if let Some(running) = running.as_ref().filter(|r| r.reason == Reason::Background) {
            facts.running_s = Some(running.since.elapsed().as_secs());
            facts.keys = running.course.progress();
        }
        // Who flushes hears at once that nothing is unsaved: in the peers FLUSHALL waits for the file.
        if let Some(running) = running.as_ref().filter(|r| r.reason == Reason::Flushed) {
            facts.changes = running.changes;
        }
        facts
    }

    /// Notes that everything there is has been saved, or was just loaded.
    pub fn note_saved(&self, changes: u64) {
        let facts = &mut self.0.lock().facts;
        (facts.saved_s, facts.changes) = (unix_ms() / 1000, changes);
    }
}

impl Server {
    /// Returns false while the data set is being loaded, or is missing after a failed full
    /// synchronization. It must not be written over the files then.
    pub fn has_complete_data(&self) -> bool {
        !self.persistence.refuses(Obstacle::Loading) && !self.needs_full_sync()
    }

    /// Changes since the last save.
    pub fn unsaved_changes(&self) -> u64 {
        let changes = self.total(|core| core.dirty.get());
        changes.saturating_sub(self.persistence.saves.facts().changes)
    }

    /// Begins a save. `at_point` is called at its snapshot point, and `then` with whether it has
    /// succeeded, both on other threads.
    pub fn begin_save(
        &self,
        reason: Reason,
        at_point: impl FnOnce(&Server) + Send + 'static,
        then: impl FnOnce(&Arc<Server>, bool) + Send + 'static,
    ) -> Result<(), InProgress> {
        let course = Arc::new(Course::default());
        let changes = self.total(|core| core.dirty.get());
        let mut state = self.persistence.saves.0.lock();
        match &state.running {
            Some(running) if running.reason == Reason::Flushed => running.course.cancel(),
            Some(_) => return Err(InProgress),
            None => {}
        }
        state.facts.count += 1;
        if reason != Reason::Awaited {
            state.facts.tried_s = unix_ms() / 1000;
        }
        let since = Instant::now();
        state.running = Some(Running { reason, course: course.clone(), since, changes });
        drop(state);
        if reason == Reason::Background {
            // Tools look for the first words.
            tracing::info!(
                "Background saving started by a thread of process {}",
                std::process::id()
            );
        }
        self.persistence.run(move |server| {
            let owned = server.clone();
            let at_point = OnDrop(Some(Box::new(move || at_point(&owned))));
            then(server, save(server, reason, &course, at_point));
        });
        Ok(())
    }

    /// Saves on the thread that calls, which is that of persistence.
    pub(super) fn save_now(&self) -> bool {
        let (reason, course) = (Reason::Awaited, Arc::new(Course::default()));
        let changes = self.total(|core| core.dirty.get());
        let mut state = self.persistence.saves.0.lock();
        state.facts.count += 1;
        // One may have been asked for that comes after this.
        let since = Instant::now();
        state.running.get_or_insert(Running { reason, course: course.clone(), since, changes });
        drop(state);
        save(self, reason, &course, OnDrop(None))
    }

    /// Saves for the last time, while nothing is written any more. `then` is told whether it has succeeded; if
    /// not, the server goes on.
    pub fn save_at_end(&self, then: impl FnOnce(&Arc<Server>, bool) + Send + 'static) {
        tracing::info!("Saving the final RDB snapshot before exiting.");
        self.pause.hold(PauseFor::Work, PauseKind::Write);
        self.cancel_save();
        self.persistence.run(move |server| {
            // A full synchronization may have emptied the server since; its files stay as they are.
            let is_saved = server.save_now() || server.needs_full_sync();
            if !is_saved {
                server.pause.release(PauseFor::Work);
                server.tell(Release::ALL);
            }
            then(server, is_saved);
        });
    }

    /// Ends the save that is being made, if it is one in the background. Whether there was one.
    pub fn cancel_save(&self) -> bool {
        let mut state = self.persistence.saves.0.lock();
        let Some(running) = state.running.take_if(|r| r.reason != Reason::Awaited) else {
            return false;
        };
        running.course.cancel();
        state.facts.took_s = Some(running.since.elapsed().as_secs());
        running.reason == Reason::Background
    }

    /// After FLUSHALL the data are not to come back from a file: neither from one that is being written nor,
    /// if somebody relies on files, from the last.
    pub fn save_flushed(&self) {
        self.cancel_save();
        if !self.config.save.get().is_empty() {
            // SAVE, which may be under way, has its own client.
            let _ = self.begin_save(Reason::Flushed, |_| {}, |_, _| {});
        }
    }

    /// Saves if a save point asks for it: for the cron of the first core.
    pub fn heed_save_points(&self) {
        let points = self.config.save.get();
        let has_foreign_dump = self.persistence.has_foreign_file.load(Ordering::Relaxed)
            && !self.config.appendonly.get();
        if points.is_empty() && !has_foreign_dump || !self.has_complete_data() {
            return;
        }
        let (facts, now_s) = (self.persistence.saves.facts(), unix_ms() / 1000);
        if facts.has_failed && now_s.saturating_sub(facts.tried_s) <= RETRY_S {
            return;
        }
        if has_foreign_dump {
            let _ = self.begin_save(Reason::Background, |_| {}, |_, _| {});
            return;
        }
        let (changes, age_s) = (self.unsaved_changes(), now_s.saturating_sub(facts.saved_s));
        let is_due = |point: &&SavePoint| changes >= point.changes.into() && age_s > point.seconds;
        if let Some(point) = points.iter().find(is_due)
            && self.begin_save(Reason::Background, |_| {}, |_, _| {}).is_ok()
        {
            tracing::info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
        }
    }

    /// Looks again whether writes are to be refused, when a save has ended or a setting changed.
    pub(super) fn judge_saves(&self) {
        let relies =
            self.config.stop_writes_on_bgsave_error.get() && !self.config.save.get().is_empty();
        let has_failed = self.persistence.saves.0.lock().facts.has_failed;
        self.persistence.refuse(Obstacle::Unsaved, relies && has_failed);
    }
}

/// Saves, and notes how that went. Whether there is a new file.
fn save(server: &Server, reason: Reason, course: &Arc<Course>, at_point: OnDrop) -> bool {
    let _files = server.persistence.files.lock();
    let result = write_file(server, course, at_point);
    let is_saved = result.is_ok();
    let is_background = reason != Reason::Awaited;
    let mut state = server.persistence.saves.0.lock();
    let was_running = state.running.take_if(|running| Arc::ptr_eq(&running.course, course));
    let facts = &mut state.facts;
    if let Some(running) = was_running.filter(|_| is_background) {
        facts.took_s = Some(running.since.elapsed().as_secs());
    }
    match result {
        Ok(cut) => {
            (facts.saved_s, facts.changes) = (unix_ms() / 1000, cut.changes);
            facts.has_failed = false;
            if !server.config.appendonly.get() {
                server.persistence.has_foreign_file.store(false, Ordering::Relaxed);
            }
            tracing::info!("DB saved on disk");
            if is_background {
                tracing::info!("Background saving terminated with success");
            }
        }
        Err(SaveError::Snapshot(SnapshotError::Cancelled)) => {
            tracing::info!("Saving was cancelled");
        }
        Err(error) => {
            tracing::warn!("{error}");
            if is_background {
                facts.has_failed = true;
                tracing::warn!("Background saving error");
            }
        }
    }
    drop(state);
    server.judge_saves();
    is_saved
}

/// Why there is no new file.
#[derive(Debug, thiserror::Error)]
enum SaveError {
    #[error("Failed opening the temp RDB file {} for saving: {}", .0.display(), error_text(.1))]
    Open(PathBuf, io::Error),
    #[error("Write error while saving the DB: {0}")]
    Snapshot(#[from] SnapshotError),
    #[error("Error moving temp DB file {} to {}: {}", .0.display(), .1.display(), error_text(.2))]
    Rename(PathBuf, PathBuf, io::Error),
}

/// Where a file is written before it takes its name.
fn temporary(folder: &Path) -> PathBuf {
    folder.join(format!("temp-{}.rdb", std::process::id()))
}

/// Writes a snapshot to the file that `dir` and `dbfilename` name.
fn write_file(server: &Server, course: &Arc<Course>, at_point: OnDrop) -> Result<Cut, SaveError> {
    let config = &server.config;
    // The folder may be another one before the file is complete.
    let folder = config.dir.get();
    let (temporary, path) = (temporary(&folder), folder.join(config.dbfilename.path()));
    let file =
        create_temp_file(&temporary).map_err(|error| SaveError::Open(temporary.clone(), error))?;
    let order = Order {
        encoder: server.rdb_encoder(),
        has_checksum: config.rdbchecksum.get(),
        at_cut: Box::new(move |core| {
            // The gate is closed, so any write that follows the callback follows the snapshot point.
            drop(at_point);
            let mut facts = core.server.place_in_log();
            facts.push(("aof-base", "0".to_owned()));
            facts
        }),
        course: course.clone(),
    };
    let steady = config.rdb_save_incremental_fsync.get();
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, Synced::new(file, steady));
    let result = snapshot::take(server, order, &mut out)
        .and_then(|cut| Ok(out.get_ref().file.sync_all().map(|()| cut)?))
        .map_err(SaveError::Snapshot)
        .and_then(|cut| match std::fs::rename(&temporary, &path) {
            Ok(()) => Ok(cut),
            Err(error) => Err(SaveError::Rename(temporary.clone(), path, error)),
        });
    match &result {
        // The file is there, and loaded by whoever looks for it; the folder's entry is yet to be on the disk.
        Ok(_) => {
            if let Err(error) = File::open(&folder).and_then(|folder| folder.sync_all()) {
                tracing::warn!("Cannot sync the folder of the DB: {}", error_text(&error));
            }
        }
        // If it is not there, so much the better.
        Err(_) => _ = std::fs::remove_file(&temporary),
    }
    result
}

/// A file that is synced every now and then, lest the end finds the disk far behind.
pub(super) struct Synced {
    file: File,
    unsynced: usize,
    steady: bool,
}

impl Synced {
    /// `steady`: whether it is synced before the end at all.
    pub(super) fn new(file: File, steady: bool) -> Self {
        Self { file, unsynced: 0, steady }
    }

    pub(super) fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

impl Write for Synced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.unsynced += written;
        if self.steady && self.unsynced >= UNSYNCED_BYTES_MAX {
            self.unsynced = 0;
            self.file.sync_data()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Server {
    /// What snapshots are written with.
    pub fn rdb_encoder(&self) -> Encoder {
        let format = match self.config.rdb_format.get() {
            crate::config::RdbFormat::Valkey80 => Format::Valkey80,
            crate::config::RdbFormat::Redis12 => Format::Redis12,
            crate::config::RdbFormat::Redis11 => Format::Redis11,
            crate::config::RdbFormat::Redis10 => Format::Redis10,
        };
        Encoder { format, compress: self.config.rdbcompression.get() }
    }

    /// Whether snapshots and values are read that are of a version which is not known yet.
    pub fn takes_newer_rdb(&self) -> bool {
        self.config.rdb_version_check.get() == crate::config::RdbVersionCheck::Relaxed
    }
}

/// Leaves nothing half written behind when the process ends.
pub fn clear_away(server: &Server) {
    if server.persistence.saves.0.lock().running.is_some() {
        tracing::info!("A save is left unfinished.");
        // It may be gone already.
        let _ = std::fs::remove_file(temporary(&server.config.dir.get()));
    }
}
