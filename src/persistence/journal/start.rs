//! Finds and replays the journal at startup, and continues it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use tsubame_base::sys::{error_text, os, sync_parent_dir};
use tsubame_storage::aof::tail;

use super::file::{JournalFile, journal_path, next_path};
use super::header::{FileIdentity, HEADER_BYTES, Header, JournalInode, inode_id};
use super::{Journal, guest, is_wanted, seal};
use crate::dispatch::under_barrier;
use crate::persistence::aof::freshness::{self, NewerData};
use crate::persistence::aof::load::{BadTail, replay_journal};
use crate::persistence::aof::rewrite::start_journal;
use crate::persistence::{Persistence, StartError, rdb_path};
use crate::server::Server;

/// How long a start waits for the lock. A server that was just killed may still have it.
const LOCK_WAIT: Duration = Duration::from_millis(300);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The journal at startup.
#[derive(Debug)]
pub(in crate::persistence) struct JournalStartup {
    dump: PathBuf,
    /// The journal, once it is known to continue the snapshot.
    found: Option<JournalFile>,
    /// The last run has left writes in it.
    has_writes: bool,
    bad_tail: Option<BadTail>,
}

impl JournalStartup {
    /// Locks the journal of the last run, and sets it aside unless it continues the snapshot. Called
    /// before the snapshot is opened.
    pub(in crate::persistence) fn find(server: &Server) -> Result<Self, StartError> {
        let dump = rdb_path(&server.config);
        let mut files = Journal::of(server).files.lock();
        files.first_dump = dump.clone();
        let failed = |error| StartError::Open(journal_path(&dump), error);
        let found = match lock_existing(&dump) {
            Ok(journal) => match guest::other_owner(&journal, &server.config) {
                Some(port) => {
                    let reason = format!("it has the writes of the server on port {port}");
                    if is_wanted(&server.config) {
                        files.deny(&dump, &reason);
                    }
                    None
                }
                None => check_base(journal).map_err(failed)?,
            },
            // Starting without these writes would lose them.
            Err(error) if error.kind() != ErrorKind::WouldBlock && has_writes(&dump) => {
                return Err(failed(error));
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                guest::record_port(&dump, &server.config);
                if is_wanted(&server.config) {
                    files.deny(&dump, &error_text(&error));
                }
                None
            }
            Err(_) => None,
        };
        let has_writes = found.as_ref().is_some_and(JournalFile::has_writes);
        Ok(Self { dump, found, has_writes, bad_tail: None })
    }

    /// Returns the path of the journal, if it has writes to replay.
    pub(in crate::persistence) fn path_to_replay(&self) -> Option<PathBuf> {
        self.has_writes.then(|| journal_path(&self.dump))
    }

    /// Returns the time of the last change to the snapshot or its journal, if there is one.
    pub(in crate::persistence) fn modified(&self) -> Option<SystemTime> {
        let paths = self.path_to_replay().into_iter().chain([self.dump.clone()]);
        paths.filter_map(|path| fs::metadata(path).and_then(|it| it.modified()).ok()).max()
    }

    /// Gives up the journal because the AOF is loaded instead.
    pub(in crate::persistence) fn set_aside(&mut self) -> Result<(), StartError> {
        self.has_writes = false;
        let result = self.found.take().map(|it| it.set_aside("the append-only file is loaded"));
        result.unwrap_or(Ok(())).map_err(|it| StartError::Open(journal_path(&self.dump), it))
    }

    /// Binds a new or the found journal to the snapshot, before that is loaded. Returns the Unix
    /// time by which the keys that the load leaves out have expired: `expiry_cutoff_ms`, unless the
    /// journal was written for another time.
    pub(in crate::persistence) fn open(&mut self, server: &Server, expiry_cutoff_ms: u64) -> u64 {
        let (state, found) = (Journal::of(server), self.found.take());
        let boot_id = found.as_ref().and_then(|it| it.header.boot_id.as_deref());
        state
            .had_all_writes
            .store(boot_id.is_some() && boot_id == os::boot_id(), Ordering::Relaxed);
        let stored_cutoff_ms = found.as_ref().filter(|_| self.has_writes);
        let cutoff_ms = stored_cutoff_ms.map_or(expiry_cutoff_ms, |it| it.header.expiry_cutoff_ms);
        let mut files = state.files.lock();
        files.current = found.clone();
        if !is_wanted(&server.config) || files.denied.is_some() {
            // The writes of this run will be missing.
            files.current.iter_mut().for_each(|journal| journal.set_boot_id(None));
            return cutoff_ms;
        }
        let bound = found.map_or_else(|| JournalFile::claim(&self.dump), Ok).and_then(|mut it| {
            it.header.expiry_cutoff_ms = cutoff_ms;
            // Until the header is written, a new seal looks like an overwrite. In a copied directory,
            // only the content of the base counts.
            if !self.has_writes || it.header.inode != inode_id(&it.file.metadata()?) {
                seal::apply(&self.dump);
            }
            files.current.insert(it).bind(FileIdentity::of_path(&self.dump)?, &server.config)
        });
        match bound {
            Ok(()) => self.found = files.current.clone(),
            Err(error) if is_disk_full(&error) || files.current.is_some() => {
                drop(files);
                self.report_failure(server, &error);
            }
            Err(error) => files.deny(&self.dump, &error_text(&error)),
        }
        cutoff_ms
    }

    /// Returns `true` if [`JournalStartup::replay`] or [`JournalStartup::append`] has work to do.
    pub(in crate::persistence) fn has_work(&self) -> bool {
        self.has_writes || self.found.is_some()
    }

    /// Applies the writes of the journal to the loaded snapshot.
    pub(in crate::persistence) fn replay(&mut self, server: &Server) -> Result<(), StartError> {
        let Some(path) = self.path_to_replay() else { return Ok(()) };
        let started = Instant::now();
        self.bad_tail =
            replay_journal(server, &path).map_err(|it| StartError::Journal(path.clone(), it))?;
        if let Some(BadTail { invalid_at, damage: Some(damage), .. }) = &self.bad_tail {
            let path = path.display();
            tracing::warn!("The journal {path} is damaged at offset {invalid_at}: {damage}");
            Journal::of(server).had_all_writes.store(false, Ordering::Relaxed);
        }
        let seconds = started.elapsed().as_secs_f64();
        tracing::info!("DB loaded from the journal {}: {seconds:.3} seconds", path.display());
        Ok(())
    }

    /// Starts appending to the journal, if the settings ask for one. A failure does not stop the
    /// server.
    pub(in crate::persistence) fn append(mut self, server: &Arc<Server>) {
        let Some(journal) = self.found.take() else { return };
        if let Err(error) = self.try_append(server, journal)
            && !server.is_stopping()
        {
            self.report_failure(server, &error);
        }
    }

    fn try_append(&self, server: &Arc<Server>, mut journal: JournalFile) -> io::Result<()> {
        let (state, path) = (Journal::of(server), journal.path());
        if !state.had_all_writes() {
            journal.set_boot_id(None);
        }
        if let Some(BadTail { start, .. }) = self.bad_tail {
            let copy = tail::cut(&path, start)?;
            tracing::warn!(
                "Removed the end of the journal {} from offset {start}, and saved it as {}",
                path.display(),
                copy.display()
            );
        }
        let end = journal.open_end()?;
        state.size_limit.set_base_bytes(journal.header.base.map_or(0, |base| base.len));
        let started = under_barrier(server, move |executor| start_journal(executor, end));
        started.wait(server).ok_or(ErrorKind::Interrupted)??;
        let file = journal.file.clone();
        let mut files = state.files.lock();
        files.current = Some(journal);
        files.is_appended = !Persistence::of(server).aof.is_abandoned();
        drop(files);
        freshness::record_newer_data(server, NewerData::Journal);
        super::maintain(server);
        // The start does not wait for the disk.
        Persistence::of(server).submit(move |server| {
            if let Err(error) = file.sync_data().and_then(|()| sync_parent_dir(&path)) {
                tracing::warn!("Failed to fsync the journal: {}", error_text(&error));
                super::record_failure(server);
            }
        });
        Ok(())
    }

    fn report_failure(&self, server: &Server, error: &io::Error) {
        let (path, error) = (journal_path(&self.dump), error_text(error));
        tracing::warn!("Failed to open the journal {} for writing: {error}", path.display());
        super::record_failure(server);
    }
}

pub(super) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn has_writes(dump: &Path) -> bool {
    fs::metadata(journal_path(dump)).is_ok_and(|it| it.is_file() && it.len() > HEADER_BYTES)
}

fn lock_existing(dump: &Path) -> io::Result<JournalFile> {
    let deadline = Instant::now() + LOCK_WAIT;
    loop {
        match JournalFile::lock(dump, &journal_path(dump), false) {
            Err(error) if error.kind() == ErrorKind::WouldBlock && Instant::now() < deadline => {
                std::thread::sleep(LOCK_POLL_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Returns the journal that continues the snapshot, if there is one.
fn check_base(mut journal: JournalFile) -> io::Result<Option<JournalFile>> {
    let snapshot = FileIdentity::of_path(&journal.dump)?;
    if let Some(next) = finish_switch(&journal.dump, snapshot.as_ref())? {
        return Ok(Some(next));
    }
    let Some(header) = Header::read(&journal.file)? else {
        return journal.set_aside("its header is damaged").map(|()| None);
    };
    journal.header = header;
    if journal.header.continues(inode(&journal.file)?, snapshot.as_ref())
        || snapshot.map_or(Ok(false), |snapshot| guest::restore_base(&journal, &snapshot))?
    {
        return Ok(Some(journal));
    }
    let change = if snapshot.is_some() { "replaced or modified" } else { "deleted" };
    let reason = format!("{} has been {change}", journal.dump.display());
    journal.set_aside(&reason).map(|()| None)
}

/// Completes a save that has renamed its snapshot but not its journal, and returns that journal.
/// Deletes the journal of any other unfinished save.
fn finish_switch(dump: &Path, snapshot: Option<&FileIdentity>) -> io::Result<Option<JournalFile>> {
    let mut next = match JournalFile::lock(dump, &next_path(dump), false) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        next => next?,
    };
    let inode = inode(&next.file)?.without_times();
    match Header::read(&next.file)?.filter(|header| header.continues(inode, snapshot)) {
        Some(header) => {
            next.header = header;
            fs::rename(next_path(dump), next.path()).map(|()| Some(next))
        }
        None => fs::remove_file(next_path(dump)).map(|()| None),
    }
}

fn inode(journal: &File) -> io::Result<JournalInode> {
    journal.metadata().map(|it| JournalInode::of(&it))
}
