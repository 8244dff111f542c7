//! Starts the persistence thread, loads the initial data set, and implements DEBUG RELOAD.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use tsubame_base::shard::WakeSet;
use tsubame_base::sys::{error_text, unix_ms};

use super::Job;
use super::aof::{self, load::AofError};
use super::checkpoint::{self, UsableCheckpoint};
use super::load::{LoadError, LoadMode, LoadOptions, load, load_and_resume_log};
use crate::persistence::Persistence;
use crate::persistence::load::{end_loading, start_loading};
use crate::persistence::save::{cancel_save, rdb_path, save_now, update_save_error_state};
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
}

/// Starts the persistence thread and loads the AOF or the RDB file, if one exists. A checkpoint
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
    let aof_startup =
        server.config.appendonly.get().then(|| aof::start::AofStartup::find(server)).transpose()?;
    let has_aof = aof_startup.as_ref().is_some_and(|start| start.exists());
    let rdb_file = if has_aof { None } else { open_rdb_file(server)? };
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
    if rdb_file.is_none() && aof_startup.is_none() {
        on_ready(server, Ok(()));
        return Ok(());
    }
    // Set before any client is served.
    server.status.set_starting(true);
    if has_aof || rdb_file.is_some() {
        super::stored_offset::start_scan(server, has_aof);
    }
    let rdb_bytes = || rdb_file.as_ref().map_or(0, file_len);
    let bytes_total =
        aof_startup.as_ref().and_then(|start| start.bytes()).unwrap_or_else(rdb_bytes);
    start_loading(server, bytes_total, true);
    let now_ms = unix_ms();
    let paused_until_ms = now_ms + STARTUP_PAUSE_MS;
    server.pause.start_client_pause(PauseKind::All, paused_until_ms, now_ms);
    Persistence::of(server).submit(move |server| {
        let result = match (aof_startup, rdb_file) {
            (Some(start), rdb_file) => {
                start.run(server, rdb_file, checkpoint).map_err(StartError::from)
            }
            (None, Some(file)) => {
                load_rdb_file_or_checkpoint(server, file, checkpoint).map_err(StartError::from)
            }
            (None, None) => Ok(()),
        };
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
) -> Result<(), LoadError> {
    let (mode, drop_expired) = (LoadMode::Replace, !server.replication.is_replica());
    let options = LoadOptions { mode, bytes_total: 0, drop_expired, link_generation: None };
    match checkpoint.map(|it| it.load(server, options, true)).transpose()?.flatten() {
        Some(_) => Ok(()),
        None => load_rdb_file(server, file, mode, true),
    }
}

/// Loads an RDB file. With `is_startup`, also resumes the operation log at the position that the
/// file records.
fn load_rdb_file(
    server: &Server,
    file: File,
    mode: LoadMode,
    is_startup: bool,
) -> Result<(), LoadError> {
    let started = Instant::now();
    let bytes_total = file_len(&file);
    // A replica keeps expired keys, because its primary may still extend their TTL. During DEBUG
    // RELOAD, log readers still have the expired keys, so those are loaded and their deletion is
    // propagated later.
    let has_log_readers =
        !is_startup && mode == LoadMode::Replace && server.engine.oplog.is_enabled();
    let drop_expired = !server.replication.is_replica() && !has_log_readers;
    let options = LoadOptions { mode, bytes_total, drop_expired, link_generation: None };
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
    if !save_first && (result.is_ok() || is_merge) && server.config.appendonly.get() {
        // The loaded keys did not pass through the log.
        aof::rewrite::restart(server);
    }
    result
}

fn reload_rdb_file(server: &Server, mode: LoadMode) -> Result<(), ReloadError> {
    let result = match open_rdb_file(server) {
        Ok(Some(file)) => load_rdb_file(server, file, mode, false).map_err(StartError::from),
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
