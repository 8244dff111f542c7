//! Replaces the snapshot and its journal together.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_base::sys::{error_text, sync_parent_dir};

use super::file::{JournalFile, journal_path, next_path};
use super::header::FileIdentity;
use super::{Journal, guest, is_wanted, seal};
use crate::dispatch::Executor;
use crate::persistence::Persistence;
use crate::persistence::aof::freshness::{self, NewerData};
use crate::persistence::aof::rewrite::{start_journal, stop_appending};
use crate::server::Server;

/// The installation of one snapshot. Its holder has `files_lock`.
pub(in crate::persistence) struct Switch<'a> {
    server: &'a Arc<Server>,
    dump: PathBuf,
    /// The journal at the destination, if this server has its lock.
    old: Option<JournalFile>,
    /// The journal that will continue the snapshot, if there is to be one.
    next: Option<JournalFile>,
    /// No writer is running, so one starts on `next` at the snapshot point.
    starts_writer: bool,
    was_base_requested: bool,
}

impl<'a> Switch<'a> {
    /// Creates the next journal for a snapshot that will be stored as `dump`.
    pub(in crate::persistence) fn prepare(
        server: &'a Arc<Server>,
        dump: &Path,
    ) -> io::Result<Self> {
        let (config, aof) = (&server.config, &Persistence::of(server).aof);
        // The journal also protects the writes until a new AOF has its base.
        let needs_journal = is_wanted(config) || aof.is_journal() && !config.save.get().is_empty();
        let old = find_or_claim(server, dump, needs_journal)?;
        let mut switch = Self {
            server,
            dump: dump.to_owned(),
            old,
            next: None,
            starts_writer: false,
            was_base_requested: false,
        };
        if needs_journal && switch.old.is_some() {
            switch.next = Some(JournalFile::create_next(dump)?);
            if aof.is_abandoned() {
                stop_appending(server);
            }
            switch.starts_writer = !aof.is_on();
            switch.was_base_requested =
                Journal::of(server).needs_new_base.swap(false, Ordering::Relaxed);
        }
        Ok(switch)
    }

    /// Returns what must run at the snapshot point, under the global barrier.
    pub(in crate::persistence) fn at_snapshot_point(
        &self,
    ) -> impl FnOnce(&mut Executor) + Send + use<> {
        let (next, starts_writer) = (self.next.clone(), self.starts_writer);
        move |executor| match next {
            None => {}
            Some(next) if starts_writer => {
                if let Err(error) = next.open_end().and_then(|it| start_journal(executor, it)) {
                    tracing::warn!("Failed to start the journal: {}", error_text(&error));
                }
            }
            Some(_) => {
                let server = executor.server.clone();
                Persistence::of(&server).aof.mark(executor);
            }
        }
    }

    /// Renames `snapshot`, a synced file, to its destination, and continues the log behind it.
    pub(in crate::persistence) fn install(mut self, snapshot: &Path) -> io::Result<()> {
        tsubame_base::sys::inherit_mode(snapshot, &self.dump)?;
        // Keeps the rename from freeing a large file while writers wait.
        let _replaced = File::open(&self.dump);
        let directory = guest::lock_directory(&self.dump);
        if let Some(next) = self.next.clone() {
            self.install_with_journal(snapshot, next)?;
            drop(directory);
            return sync_parent_dir(&self.dump);
        }
        if self.old.is_none() {
            guest::preserve_base(&self.dump, snapshot)?;
        }
        fs::rename(snapshot, &self.dump)?;
        drop(directory);
        freshness::record_newer_data(self.server, NewerData::Snapshot);
        let synced = sync_parent_dir(&self.dump);
        if self.old.take().is_some() {
            super::remove(self.server);
        }
        synced
    }

    fn install_with_journal(&mut self, snapshot: &Path, mut next: JournalFile) -> io::Result<()> {
        let (server, aof) = (self.server, &Persistence::of(self.server).aof);
        seal::apply(snapshot);
        let base = FileIdentity::of(&File::open(snapshot)?)?;
        next.bind(Some(base), &server.config)?;
        let rename = || {
            fs::rename(snapshot, &self.dump)?;
            fs::rename(next_path(&self.dump), journal_path(&self.dump))?;
            aof.continue_as_journal(server);
            freshness::record_newer_data(server, NewerData::Snapshot);
            Ok(())
        };
        let was_aof = !aof.is_journal();
        match self.starts_writer {
            true if was_aof => return Err(io::Error::other("the journal has not started")),
            true => next.file.sync_data().and_then(|()| rename())?,
            false => aof.move_to(server, next.open_end()?, |_| rename())?,
        }
        (self.old, self.next) = (None, None);
        guest::remove_files(&self.dump);
        Journal::of(server).size_limit.set_base_bytes(base.len);
        adopt(server, next);
        if was_aof {
            crate::persistence::aof::rewrite::release_replies(server);
        }
        Ok(())
    }
}

/// Undoes [`Switch::prepare`] after a failure.
impl Drop for Switch<'_> {
    fn drop(&mut self) {
        // Files that remain are removed by the next start.
        if self.next.is_some() {
            if self.starts_writer {
                stop_appending(self.server);
            }
            let _ = fs::remove_file(next_path(&self.dump));
            if self.was_base_requested {
                Journal::of(self.server).request_new_base();
            }
        }
        if let Some(old) = &self.old
            && old.file.metadata().is_ok_and(|it| it.len() == 0)
        {
            let _ = old.remove();
        }
    }
}

/// Returns the journal of `dump`, if this server has it or can get it.
fn find_or_claim(server: &Server, dump: &Path, may_claim: bool) -> io::Result<Option<JournalFile>> {
    let mut files = Journal::of(server).files.lock();
    let held = files.current.iter().chain(&files.first).find(|it| it.dump == dump);
    // The server that had the journal may have crashed, and needs it for its next start.
    let is_foreign = files.denied.as_deref() == Some(dump) && journal_path(dump).exists();
    if held.is_some() || !may_claim || is_foreign {
        return Ok(held.cloned());
    }
    match JournalFile::claim(dump) {
        Ok(claimed) => Ok(Some(claimed)),
        Err(error) if super::start::is_disk_full(&error) => Err(error),
        Err(error) => {
            if error.kind() == io::ErrorKind::WouldBlock {
                guest::record_port(dump, &server.config);
            }
            files.deny(dump, &error_text(&error));
            Ok(None)
        }
    }
}

/// Makes `next` the current journal. The writer has switched to it.
fn adopt(server: &Server, next: JournalFile) {
    let mut files = Journal::of(server).files.lock();
    let dump = next.dump.clone();
    files.denied.take_if(|denied| *denied == dump);
    files.first.take_if(|first| first.dump == dump);
    let mut previous = files.current.replace(next);
    files.is_appended = !Persistence::of(server).aof.is_abandoned();
    if let Some(mut moved) = previous.take_if(|it| it.dump != dump) {
        if moved.dump == files.first_dump {
            moved.set_boot_id(None);
            files.first = Some(moved);
        } else if moved.remove().is_ok() {
            previous = Some(moved);
        }
    }
    // Closing the last handle frees the file, which can take long.
    drop(files);
    drop(previous);
    super::maintain(server);
}
