//! The thread of persistence, what it loads when the server starts, and DEBUG RELOAD.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::Job;
use super::aof::{self, load::AofError};
use super::load::{LoadError, Manner, Target, load, load_and_go_on};
use crate::server::{PauseFor, PauseKind, Server};
use crate::shard::Release;
use crate::sys::{error_text, unix_ms};

/// For so long after the start clients wait for the data instead of being told that they are loaded. Few data, or a new append-only
/// file, take less, and many programs take a server for ready as soon as they can connect.
const UNSEEN_LOADING_MS: u64 = 500;

/// The file is there but cannot be read: it may be all that somebody has.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{}: {}", .0.display(), error_text(.1))]
    Open(PathBuf, io::Error),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Aof(#[from] AofError),
}

/// Starts the thread. It loads what was saved, if anything was, and then calls `ready` with how that went.
pub fn start(
    server: &Arc<Server>,
    ready: impl FnOnce(&Arc<Server>, Result<(), StartError>) + Send + 'static,
) -> Result<(), StartError> {
    server.persistence.saves.note_saved(0);
    follow_settings(server);
    aof::follow_settings(server);
    let appended =
        server.config.appendonly.get().then(|| aof::start::Start::find(server)).transpose()?;
    let is_appended = appended.as_ref().is_some_and(|start| start.is_there());
    let saved = if is_appended { None } else { saved(server)? };
    let jobs = server.persistence.first_jobs.lock().take().expect("a server starts once");
    let work = server.clone();
    let spawn = std::thread::Builder::new().name("persistence".into()).spawn(move || {
        let run = |job: Job| job(&work);
        jobs.into_iter().for_each(run);
    });
    spawn.map_err(|error| StartError::Open("thread".into(), error))?;
    if saved.is_none() && appended.is_none() {
        ready(server, Ok(()));
        return Ok(());
    }
    // Before anybody is served.
    server.persistence.is_starting.store(true, Ordering::Relaxed);
    let saved_bytes = || saved.as_ref().map_or(0, bytes);
    let bytes_total = appended.as_ref().and_then(|start| start.bytes()).unwrap_or_else(saved_bytes);
    server.persistence.begin_loading(bytes_total, true);
    let now_ms = unix_ms();
    let waits_until_ms = now_ms + UNSEEN_LOADING_MS;
    server.pause.begin(PauseKind::All, waits_until_ms, now_ms);
    server.persistence.run(move |server| {
        let result = match (appended, saved) {
            (Some(start), saved) => start.run(server, saved).map_err(StartError::from),
            (None, Some(file)) => {
                read(server, file, Target::Beside, true).map_err(StartError::from)
            }
            (None, None) => Ok(()),
        };
        if result.is_ok() {
            server.persistence.is_starting.store(false, Ordering::Relaxed);
            server.persistence.end_loading();
        }
        if unix_ms() < waits_until_ms {
            // Nobody can have asked for another pause yet.
            server.pause.end();
            server.tell(Release::ALL);
        }
        ready(server, result);
    });
    Ok(())
}

/// The file that was saved last.
fn saved(server: &Server) -> Result<Option<File>, StartError> {
    let path = server.config.dir.get().join(server.config.dbfilename.path());
    match File::open(&path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StartError::Open(path, error)),
    }
}

fn bytes(file: &File) -> u64 {
    file.metadata().map_or(0, |facts| facts.len())
}

/// Loads the file. `is_start`: it holds what this server had when it ended, with its place in the log.
fn read(server: &Server, file: File, target: Target, is_start: bool) -> Result<(), LoadError> {
    let begin = Instant::now();
    let bytes_total = bytes(&file);
    // What has expired on a replica goes when its primary says so: until then it may get more time. Whoever reads our
    // log during DEBUG RELOAD still has what has expired, and hears of its end when it goes here.
    let is_followed = !is_start && target == Target::Beside && server.oplog.is_on();
    let drops_expired = !server.replication.is_replica() && !is_followed;
    let manner = Manner { target, bytes_total, drops_expired, link: None };
    let loaded = match is_start {
        true => load_and_go_on(server, file, manner)?,
        false => load(server, file, manner)?,
    };
    // Tools look for these lines.
    tracing::info!(
        "Done loading RDB, keys loaded: {}, keys expired: {}, {}all fields expired hashes: {}.",
        loaded.keys,
        loaded.expired,
        match loaded.empty {
            0 => String::new(),
            empty => format!("empty keys skipped: {empty}, "),
        },
        loaded.expired_hashes
    );
    tracing::info!("DB loaded from disk: {:.3} seconds", begin.elapsed().as_secs_f64());
    Ok(())
}

/// Writes are refused or not, also when it is a setting that changes.
fn follow_settings(server: &Arc<Server>) {
    let server_ref = Arc::downgrade(server);
    server.config.on_change(&["save", "stop-writes-on-bgsave-error"], move |_| {
        if let Some(server) = server_ref.upgrade() {
            server.judge_saves();
        }
        Ok(())
    });
}

/// Why DEBUG RELOAD has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReloadError {
    Save,
    Load,
}

impl Server {
    /// DEBUG RELOAD: saves, if that is asked for, and loads the file, while everybody else waits. `then` is told
    /// how it went.
    pub fn reload(
        &self,
        saves: bool,
        target: Target,
        then: impl FnOnce(&Arc<Server>, Result<(), ReloadError>) + Send + 'static,
    ) {
        self.pause.hold(PauseFor::Work, PauseKind::All);
        if saves {
            // It would have to wait for one in the background, which this one replaces.
            self.cancel_save();
        }
        self.persistence.run(move |server| {
            let result = reload(server, saves, target);
            let finish = move |server: &Arc<Server>| {
                server.pause.release(PauseFor::Work);
                then(server, result);
                server.tell(Release::ALL);
            };
            if saves {
                finish(server);
            } else {
                // The reply waits for the AOF rewrite that the load may have queued.
                server.persistence.run(finish);
            }
        });
    }
}

fn reload(server: &Arc<Server>, saves: bool, target: Target) -> Result<(), ReloadError> {
    let Some(_loading) = server.persistence.loads.try_lock() else {
        tracing::warn!("DEBUG RELOAD refused: a full synchronization is loading the data set");
        return Err(ReloadError::Load);
    };
    if saves && !server.save_now() {
        return Err(ReloadError::Save);
    }
    let result = read_again(server, target);
    // A merge that fails keeps the keys that it has loaded so far.
    let is_merge = target != Target::Beside;
    if result.is_ok() && (saves || !is_merge) {
        server.persistence.saves.note_saved(server.total(|core| core.dirty.get()));
    }
    if !saves && (result.is_ok() || is_merge) && server.config.appendonly.get() {
        // The loaded keys did not pass through the log.
        aof::rewrite::restart(server);
    }
    result
}

fn read_again(server: &Server, target: Target) -> Result<(), ReloadError> {
    let result = match saved(server) {
        Ok(Some(file)) => read(server, file, target, false).map_err(StartError::from),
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
