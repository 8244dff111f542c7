//! Starts the persistence thread, loads the initial data set, and implements DEBUG RELOAD.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tsubame_base::shard::WakeSet;
use tsubame_base::sys::{error_text, unix_ms};
use tsubame_storage::keyspace::may_have_field_ttls;

use super::Job;
use super::aof::freshness::{OlderDataError, StoredAof};
use super::aof::start::AofStartup;
use super::aof::{self, load::AofError};
use super::checkpoint::{self, UsableCheckpoint};
use super::journal::{self, start::JournalStartup};
use super::load::{LoadError, LoadMode, LoadOptions, load, load_and_resume_log};
use crate::persistence::Persistence;
use crate::persistence::load::{end_loading, start_loading};
use crate::persistence::save::{
    cancel_save, rdb_path, save_for_journal, save_now, update_save_error_state,
};
use crate::server::{PauseKind, PausePurpose, Server};

/// For this long after startup, clients are paused instead of receiving `-LOADING`. Many programs
/// treat a server as ready once they can connect. Loading a small data set or creating a new AOF
/// takes less time than this.
const STARTUP_PAUSE_MS: u64 = 500;

/// A data file exists but cannot be loaded. This is fatal, because it may be the only copy of the
/// data.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{}: {}", .0.display(), error_text(.1))]
    Open(PathBuf, io::Error),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Aof(#[from] AofError),
    #[error("{}. To start without the writes since the snapshot, move {} away", .1, .0.display())]
    Journal(PathBuf, AofError),
    #[error(transparent)]
    OlderData(#[from] OlderDataError),
}

/// Starts the persistence thread, and loads the AOF or the RDB file with its journal. A checkpoint
/// takes their place. Then calls `on_ready` with the result.
pub fn start(
    server: &Arc<Server>,
    checkpoint: Option<UsableCheckpoint>,
    on_ready: impl FnOnce(&Arc<Server>, Result<(), StartError>) + Send + 'static,
) -> Result<(), StartError> {
    Persistence::of(server).saves.mark_saved(0);
    watch_config(server);
    aof::watch_config(server);
    checkpoint::watch_config(server);
    journal::watch_config(server);
    let files = DataFiles::find(server)?;
    Persistence::of(server).has_started_empty.store(files.is_empty(), Ordering::Relaxed);
    let jobs = Persistence::of(server)
        .job_receiver
        .lock()
        .take()
        .expect("persistence is started only once");
    let thread_server = server.clone();
    let spawn = std::thread::Builder::new().name("persistence".into()).spawn(move || {
        let run = |job: Job| job(&thread_server);
        jobs.into_iter().for_each(run);
    });
    spawn.map_err(|error| StartError::Open("thread".into(), error))?;
    if files.rdb.is_none() && files.aof.is_none() && !files.journal.has_work() {
        on_ready(server, Ok(()));
        return Ok(());
    }
    // Set before any client is served.
    server.status.set_starting(true);
    let paths = files.paths(server);
    let bytes_total = paths.iter().filter_map(|path| path.metadata().ok()).map(|it| it.len()).sum();
    if !paths.is_empty() {
        super::stored_offset::start_scan(server, paths);
    }
    start_loading(server, bytes_total, true);
    let now_ms = unix_ms();
    let paused_until_ms = now_ms + STARTUP_PAUSE_MS;
    server.pause.start_client_pause(PauseKind::All, paused_until_ms, now_ms);
    Persistence::of(server).submit(move |server| {
        let result = files.load(server, checkpoint);
        if result.is_ok() {
            server.status.set_starting(false);
            end_loading(server);
        }
        if unix_ms() < paused_until_ms {
            // No client can have requested another pause yet.
            server.pause.end_client_pause();
            server.wake(WakeSet::ALL);
        }
        on_ready(server, result);
    });
    Ok(())
}

/// The files that a start loads, or creates.
struct DataFiles {
    /// `None` with `appendonly no`.
    aof: Option<AofStartup>,
    /// `None` if it is missing, or if the AOF is loaded.
    rdb: Option<File>,
    journal: JournalStartup,
    expiry_cutoff_ms: u64,
}

impl DataFiles {
    fn find(server: &Server) -> Result<Self, StartError> {
        let mut journal = JournalStartup::find(server)?;
        let snapshot_time = journal.modified();
        let aof = if server.config.appendonly.get() {
            Some(AofStartup::find(server, snapshot_time.is_some())?)
        } else {
            let unused = StoredAof::find(&server.config);
            unused.map_or(Ok(()), |aof| aof.check_unused(server, snapshot_time))?;
            None
        };
        let rdb = if aof.as_ref().is_some_and(AofStartup::exists) {
            journal.set_aside()?;
            None
        } else {
            open_rdb_file(server)?
        };
        let expiry_cutoff_ms = journal.open(server, expiry_cutoff_ms(server));
        Ok(Self { aof, rdb, journal, expiry_cutoff_ms })
    }

    /// Returns `true` if there is nothing to load.
    fn is_empty(&self) -> bool {
        !self.aof.as_ref().is_some_and(AofStartup::exists)
            && self.rdb.is_none()
            && self.journal.path_to_replay().is_none()
    }

    /// Returns the files that exist, in the order in which they are loaded.
    fn paths(&self, server: &Server) -> Vec<PathBuf> {
        if self.aof.as_ref().is_some_and(AofStartup::exists) {
            // The load reports an error.
            return aof::load::paths(&server.config).unwrap_or_default();
        }
        let rdb = self.rdb.as_ref().map(|_| rdb_path(&server.config));
        rdb.into_iter().chain(self.journal.path_to_replay()).collect()
    }

    /// Loads the data set, and starts to log the writes.
    fn load(
        mut self,
        server: &Arc<Server>,
        checkpoint: Option<UsableCheckpoint>,
    ) -> Result<(), StartError> {
        let needs_aof = self.aof.is_some();
        if let Some(aof) = self.aof.filter(|_| self.journal.path_to_replay().is_none()) {
            aof.run(server, self.rdb, checkpoint)?;
        } else {
            if let Some(file) = self.rdb {
                load_rdb_file_or_checkpoint(server, file, checkpoint, self.expiry_cutoff_ms)?;
            }
            self.journal.replay(server)?;
            if !needs_aof {
                self.journal.append(server);
                return Ok(());
            }
            aof::start::create_from_memory(server)?;
        }
        journal::remove(server);
        Ok(())
    }
}

/// Returns the time by which the keys that a load leaves out have expired, or 0. A replica keeps
/// them, because its primary may still extend their TTL. Change feeds report their expiry.
fn expiry_cutoff_ms(server: &Server) -> u64 {
    let keeps_expired = server.replication.is_replica() || server.config.change_feed.is_set();
    if keeps_expired { 0 } else { unix_ms() }
}

/// Opens the RDB file. Returns `None` if it does not exist.
fn open_rdb_file(server: &Server) -> Result<Option<File>, StartError> {
    let path = rdb_path(&server.config);
    match File::open(&path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StartError::Open(path, error)),
    }
}

fn file_len(file: &File) -> u64 {
    file.metadata().map_or(0, |metadata| metadata.len())
}

fn load_rdb_file_or_checkpoint(
    server: &Server,
    file: File,
    checkpoint: Option<UsableCheckpoint>,
    expiry_cutoff_ms: u64,
) -> Result<(), LoadError> {
    let mode = LoadMode::Replace;
    let options = LoadOptions { mode, bytes_total: 0, expiry_cutoff_ms, link_generation: None };
    match checkpoint.map(|it| it.load(server, options, true)).transpose()?.flatten() {
        Some(_) => Ok(()),
        None => load_rdb_file(server, file, options, true),
    }
}

/// Loads an RDB file. With `is_startup`, also resumes the operation log at the position that the
/// file records.
fn load_rdb_file(
    server: &Server,
    file: File,
    options: LoadOptions,
    is_startup: bool,
) -> Result<(), LoadError> {
    let started = Instant::now();
    let options = LoadOptions { bytes_total: file_len(&file), ..options };
    let stats = match is_startup {
        true => load_and_resume_log(server, file, options)?,
        false => load(server, file, options)?,
    };
    // External tools match on these lines.
    tracing::info!(
        "Done loading RDB, keys loaded: {}, keys expired: {}, {}all fields expired hashes: {}.",
        stats.keys,
        stats.expired,
        match stats.empty {
            0 => String::new(),
            empty => format!("empty keys skipped: {empty}, "),
        },
        stats.expired_hashes
    );
    tracing::info!("DB loaded from disk: {:.3} seconds", started.elapsed().as_secs_f64());
    Ok(())
}

/// Updates the rejection of writes when the relevant settings change.
fn watch_config(server: &Arc<Server>) {
    let weak_server = Arc::downgrade(server);
    server.config.on_change(&["save", "stop-writes-on-bgsave-error"], move |_| {
        if let Some(server) = weak_server.upgrade() {
            update_save_error_state(&server);
        }
        Ok(())
    });
}

/// The step at which DEBUG RELOAD failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReloadError {
    Save,
    Load,
}

/// Implements DEBUG RELOAD: optionally saves, then loads the RDB file while all clients are
/// paused. `on_done` receives the result.
pub fn reload(
    server: &Server,
    save_first: bool,
    mode: LoadMode,
    on_done: impl FnOnce(&Arc<Server>, Result<(), ReloadError>) + Send + 'static,
) {
    server.pause.acquire(PausePurpose::SaveOrLoad, PauseKind::All);
    if save_first {
        // This save supersedes a background save and would otherwise wait for it.
        cancel_save(server);
    }
    Persistence::of(server).submit(move |server| {
        let result = save_and_load(server, save_first, mode);
        let finish = move |server: &Arc<Server>| {
            server.pause.release(PausePurpose::SaveOrLoad);
            on_done(server, result);
            server.wake(WakeSet::ALL);
        };
        if save_first {
            finish(server);
        } else {
            // The reply waits for the AOF rewrite that the load may have queued.
            Persistence::of(server).submit(finish);
        }
    });
}

fn save_and_load(
    server: &Arc<Server>,
    save_first: bool,
    mode: LoadMode,
) -> Result<(), ReloadError> {
    let Some(_loading) = Persistence::of(server).load_lock.try_lock() else {
        tracing::warn!("DEBUG RELOAD refused: a full synchronization is loading the data set");
        return Err(ReloadError::Load);
    };
    if save_first && !save_now(server) {
        return Err(ReloadError::Save);
    }
    let result = reload_rdb_file(server, mode);
    // A merge that fails keeps the keys that it has loaded so far.
    let is_merge = mode != LoadMode::Replace;
    if result.is_ok() && (save_first || !is_merge) {
        Persistence::of(server).saves.mark_saved(server.total(|worker| worker.dirty.get()));
    }
    // These changes did not pass through the log.
    let has_loaded_other_keys = !save_first && (result.is_ok() || is_merge);
    let may_have_dropped_expired =
        Persistence::of(server).loading.last().expired > 0 || may_have_field_ttls();
    if has_loaded_other_keys || may_have_dropped_expired {
        save_for_journal(server);
    }
    if has_loaded_other_keys && server.config.appendonly.get() {
        aof::rewrite::restart(server);
    }
    result
}

fn reload_rdb_file(server: &Server, mode: LoadMode) -> Result<(), ReloadError> {
    // The readers of the log still have the expired keys, so those are loaded and their deletion is
    // propagated later.
    let has_log_readers = mode == LoadMode::Replace
        && server.engine.oplog.is_enabled()
        && !journal::is_only_log_reader(server);
    let expiry_cutoff_ms = if has_log_readers { 0 } else { expiry_cutoff_ms(server) };
    let options = LoadOptions { mode, bytes_total: 0, expiry_cutoff_ms, link_generation: None };
    let result = match open_rdb_file(server) {
        Ok(Some(file)) => load_rdb_file(server, file, options, false).map_err(StartError::from),
        Ok(None) => return Err(ReloadError::Load),
        Err(error) => Err(error),
    };
    if let Err(error) = result {
        tracing::warn!("{error}");
        return Err(ReloadError::Load);
    }
    tracing::info!("DB reloaded by DEBUG RELOAD");
    Ok(())
}
