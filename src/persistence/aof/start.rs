//! The append-only file when the server starts, and DEBUG LOADAOF.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;

use super::files::{Place, open_locked};
use super::load::{AofError, Files, find};
use super::manifest::{Manifest, Part};
use super::rewrite;
use crate::persistence::load::{LogPlace, Manner, Target, behind_gate, load_part};
use crate::server::{PauseFor, PauseKind, Server};
use crate::shard::Release;

/// What the server starts from.
#[derive(Debug)]
pub(in crate::persistence) struct Start(Option<Files>);

impl Start {
    /// Looks for the files, before anybody is served.
    pub(in crate::persistence) fn find(server: &Server) -> Result<Self, AofError> {
        find(&server.config, true).map(Self)
    }

    /// Whether there is an append-only file; else what was saved otherwise is all there is.
    pub(in crate::persistence) fn is_there(&self) -> bool {
        self.0.is_some()
    }

    /// How long the append-only file is, if there is one.
    pub(in crate::persistence) fn bytes(&self) -> Option<u64> {
        self.0.as_ref().map(Files::bytes)
    }

    /// Loads the files, and writes to them from then on. Where there are none yet, what was saved becomes the base.
    pub(in crate::persistence) fn run(
        self,
        server: &Arc<Server>,
        saved: Option<File>,
    ) -> Result<(), AofError> {
        let result = match self.0 {
            Some(files) => files.load(server).and_then(|log| {
                resume(server, log)?;
                server.persistence.aof.note_loaded(files.base_bytes());
                go_on(server, files).map_err(|error| AofError::Begin { error })
            }),
            None => begin(server, saved),
        };
        server.persistence.saves.note_saved(server.total(|core| core.dirty.get()));
        result
    }
}

/// Goes on with the log that the file was written from.
fn resume(server: &Server, log: LogPlace) -> Result<(), AofError> {
    let LogPlace { id: Some(id), offset: Some(offset), db } = log else { return Ok(()) };
    let resumed = behind_gate(server, move |core| {
        core.server.clone().resume_log(&mut core.effects.log, id, offset, db);
    });
    resumed.map_err(AofError::Ended)
}

/// Goes on with the last increment. That takes no room on the disk, which may be full: then there is somebody at
/// least who answers reads.
fn go_on(server: &Arc<Server>, files: Files) -> io::Result<()> {
    let Files { place, mut manifest, last, .. } = files;
    let file = match last {
        Some(file) => {
            let name = manifest.increments.last().map(|part| part.name.display().to_string());
            tracing::info!("Opening AOF incr file {} on server start", name.unwrap_or_default());
            file
        }
        None => {
            let file = first_increment(&place, &mut manifest, true)?;
            manifest.write(&place.manifest())?;
            file
        }
    };
    place.forget_history(&mut manifest, &server.config);
    write_on(server, place, manifest, file)
}

/// Begins an append-only file, with the data that were saved otherwise.
fn begin(server: &Arc<Server>, saved: Option<File>) -> Result<(), AofError> {
    if let Some(file) = &saved {
        // What expires is deleted as if it had expired now, since the base has it.
        let manner =
            Manner { target: Target::Beside, bytes_total: 0, drops_expired: false, link: None };
        let name = || server.config.dbfilename.string();
        load_part(server, file, manner).map_err(|error| AofError::Base { file: name(), error })?;
    }
    begin_files(server, saved).map_err(|error| AofError::Begin { error })
}

fn begin_files(server: &Arc<Server>, saved: Option<File>) -> io::Result<()> {
    let place = Place::of(&server.config);
    fs::create_dir_all(&place.folder)?;
    let manifest = Manifest::default();
    let is_rdb = saved.is_some() || server.config.aof_use_rdb_preamble.get();
    let base = manifest.next_base(&place.stem, if is_rdb { "rdb" } else { "aof" });
    tracing::info!("Creating AOF base file {} on server start", base.name.display());
    let path = place.folder.join(&base.name);
    match saved {
        // A copy: who restores a backup may write over the file as it lies there.
        Some(mut saved) => {
            saved.rewind()?;
            let mut copy = File::create(&path)?;
            io::copy(&mut saved, &mut copy)?;
            copy.sync_all()?;
        }
        None => rewrite::write_first_base(server, &path)?,
    }
    commit_base(server, place, manifest, base)
}

/// Replaces the AOF with one whose base is `snapshot`, a synced RDB file of the current data set.
/// The AOF is off, and the caller keeps the data set from changing.
pub(in crate::persistence) fn begin_with_base(
    server: &Arc<Server>,
    snapshot: &Path,
) -> io::Result<()> {
    let place = Place::of(&server.config);
    fs::create_dir_all(&place.folder)?;
    let manifest = Manifest::read(&place.manifest()).map_err(io::Error::other)?.unwrap_or_default();
    if let Some(last) = manifest.increments.last() {
        // Fails if another server is writing to these files.
        open_locked(&place.folder.join(&last.name), false)?;
    }
    let base = manifest.next_base(&place.stem, "rdb");
    tracing::info!("Using the primary's RDB as the AOF base file {}", base.name.display());
    fs::rename(snapshot, place.folder.join(&base.name))?;
    commit_base(server, place, manifest, base)?;
    // A write error of the previous AOF no longer applies.
    server.persistence.note_aof_failure(None);
    Ok(())
}

/// Switches the manifest to `base` and a new increment in one step, and starts appending.
fn commit_base(
    server: &Arc<Server>,
    place: Place,
    mut manifest: Manifest,
    base: Part,
) -> io::Result<()> {
    let base_bytes = fs::metadata(place.folder.join(&base.name))?.len();
    manifest.replace_base(base, u64::MAX);
    let file = first_increment(&place, &mut manifest, server.persistence.is_starting())?;
    manifest.write(&place.manifest())?;
    place.forget_history(&mut manifest, &server.config);
    server.persistence.aof.note_loaded(base_bytes);
    write_on(server, place, manifest, file)
}

fn first_increment(place: &Place, manifest: &mut Manifest, is_start: bool) -> io::Result<File> {
    let name = manifest.add_increment(&place.stem);
    let when = if is_start { "on server start" } else { "after the full synchronization" };
    tracing::info!("Creating AOF incr file {} {when}", name.display());
    open_locked(&place.folder.join(&name), true)
}

/// Has everything be logged from now on, and written to `file`.
fn write_on(server: &Arc<Server>, place: Place, manifest: Manifest, file: File) -> io::Result<()> {
    let len = file.metadata()?.len();
    let earlier: u64 = manifest
        .parts()
        .filter_map(|part| fs::metadata(place.folder.join(&part.name)).ok())
        .map(|facts| facts.len())
        .sum();
    server.persistence.aof.note_earlier(earlier - len);
    let (begun, result) = channel();
    let writing = server.clone();
    let is_done = behind_gate(server, move |core| {
        // It is waited for below.
        let _ = begun.send(rewrite::begin(core, &writing, place, manifest, file, len, None));
    });
    is_done.map_err(io::Error::other)?;
    result.recv().map_err(io::Error::other)?
}

/// Why DEBUG LOADAOF has failed; the log tells more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unloaded;

impl Server {
    /// DEBUG LOADAOF: loads what is written in the place of the data, while everybody else waits. `then` is told how
    /// it went.
    pub fn reload_aof(
        &self,
        then: impl FnOnce(&Arc<Server>, Result<(), Unloaded>) + Send + 'static,
    ) {
        self.pause.hold(PauseFor::Work, PauseKind::All);
        self.persistence.run(move |server| {
            let result = reload(server);
            server.settle_slots(move |server| {
                server.pause.release(PauseFor::Work);
                then(server, result);
                server.tell(Release::ALL);
            });
        });
    }
}

fn reload(server: &Server) -> Result<(), Unloaded> {
    let persistence = &server.persistence;
    let Some(_loading) = persistence.loads.try_lock() else {
        tracing::warn!("DEBUG LOADAOF refused: a full synchronization is loading the data set");
        return Err(Unloaded);
    };
    if server.config.appendonly.get() && !persistence.aof.has_base() {
        tracing::warn!("DEBUG LOADAOF refused: the AOF on disk is older than the data set");
        return Err(Unloaded);
    }
    persistence.aof.sync();
    let result = match find(&server.config, false) {
        Ok(Some(files)) => {
            persistence.begin_loading(files.bytes(), false);
            let result = files.load(server);
            persistence.end_loading();
            result.map(|_| ())
        }
        Ok(None) => Ok(()),
        Err(error) => Err(error),
    };
    match &result {
        Ok(()) => tracing::info!("Append Only File loaded by DEBUG LOADAOF"),
        Err(error) => tracing::warn!("{error}"),
    }
    result.map_err(|_| Unloaded)
}
