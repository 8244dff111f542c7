//! The journal: the writes since the last snapshot, in a file beside it. See
//! `docs/internals/journal.md`.
//!
//! This module manages that file. The [AOF's](super::aof) threads write it, and its loader replays
//! it.

mod file;
mod guest;
mod header;
mod seal;
pub(super) mod size_limit;
pub(super) mod start;
pub(super) mod switch;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tsubame_base::sys::{error_text, os, unix_ms};
use tsubame_config::Config;

use self::file::JournalFile;
use self::size_limit::SizeLimit;
use super::Persistence;
use super::aof::freshness;
use super::aof::rewrite::{stop_appending, stop_if_disabled};
use super::save::{self, SaveKind, has_complete_data, rdb_path};
use crate::server::{PauseKind, PausePurpose, Server};

pub(super) use self::header::{HEADER_BYTES, inode_id};

/// After `CONFIG SET save`, writes wait this long for the first base. A small data set is then
/// protected from the first write on.
const FIRST_SAVE_PAUSE_MS: u64 = 500;

/// The state of the journal that is shared between threads.
#[derive(Debug, Default)]
pub struct Journal {
    /// May be locked while the AOF writer is locked, but not the other way round.
    files: Mutex<Files>,
    size_limit: SizeLimit,
    /// Replaying the journal might not give the present data set.
    needs_new_base: AtomicBool,
    /// The journal that was loaded at startup had every write that the last run acknowledged.
    had_all_writes: AtomicBool,
    is_discarded_at_exit: AtomicBool,
}

/// The journals that this server has locked.
#[derive(Debug, Default)]
struct Files {
    /// The journal of the last snapshot that was loaded or saved.
    current: Option<JournalFile>,
    /// Every write since the base of `current` is being appended to it.
    is_appended: bool,
    /// The path of the snapshot at startup.
    first_dump: PathBuf,
    /// The journal of `first_dump`, while saves go elsewhere. A restart would still load it.
    first: Option<JournalFile>,
    /// The path of a snapshot whose journal belongs to another server, or cannot be created.
    denied: Option<PathBuf>,
}

impl Journal {
    fn of(server: &Server) -> &Self {
        &Persistence::of(server).journal
    }

    /// Returns `true` if the data that was loaded at startup has every acknowledged write.
    pub fn had_all_writes(&self) -> bool {
        self.had_all_writes.load(Ordering::Relaxed)
    }

    /// Makes the exit remove the journal, so that the next start loads only the snapshot.
    pub fn discard_at_exit(&self) {
        self.is_discarded_at_exit.store(true, Ordering::Relaxed);
    }

    /// Makes the cron save soon, because the journal does not describe the data set.
    pub(super) fn request_new_base(&self) {
        self.needs_new_base.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if the writes of this server are in a journal.
    pub(super) fn is_appended(&self) -> bool {
        self.files.lock().is_appended
    }
}

impl Files {
    /// Records that this server runs without a journal for `dump`, and warns once.
    fn deny(&mut self, dump: &Path, reason: &str) {
        if self.denied.replace(dump.to_owned()).is_none_or(|earlier| earlier != dump) {
            tracing::warn!(
                "Cannot use the journal {}: {reason}. A crash loses the writes since the last \
                 snapshot. Each server needs its own writable dir or dbfilename",
                file::journal_path(dump).display()
            );
        }
    }

    /// Records in the current journal that later writes are missing from it.
    fn end_appending(&mut self) {
        if std::mem::take(&mut self.is_appended)
            && let Some(current) = &mut self.current
        {
            current.set_boot_id(None);
        }
    }
}

/// Returns `true` if the operation log would be off without the journal.
pub fn is_only_log_reader(server: &Server) -> bool {
    Persistence::of(server).aof.is_journal()
        && server.known_repl_id().is_none()
        && server.engine.oplog.reader_count() == 1
}

/// Returns `true` if the settings ask for a journal.
fn is_wanted(config: &Config) -> bool {
    !config.save.get().is_empty() && !config.appendonly.get()
}

/// Returns `true` if a save must start, renew or move the journal. Never blocks, and returns `false`
/// while another thread updates the file.
pub(super) fn needs_save(server: &Server) -> bool {
    Journal::of(server).files.try_lock().is_some_and(|files| is_save_needed(server, &files))
}

/// Returns `true` if a save is going to move the writes of the running AOF to a journal.
pub(super) fn will_take_over(server: &Server) -> bool {
    is_save_needed(server, &Journal::of(server).files.lock())
        && !Persistence::of(server).saves.stats().has_failed
}

fn is_save_needed(server: &Server, files: &Files) -> bool {
    if !is_wanted(&server.config) || !has_complete_data(server) {
        return false;
    }
    let dump = rdb_path(&server.config);
    match &files.current {
        _ if files.denied.as_ref() == Some(&dump) => false,
        _ if !files.is_appended => true,
        // The operator may have changed the name in order to load the file that has it.
        Some(current) if current.dump != dump => dump == files.first_dump || !dump.exists(),
        _ => Journal::of(server).needs_new_base.load(Ordering::Relaxed),
    }
}

/// Starts the save that the journal needs, unless one is running.
pub(super) fn start_save(server: &Server) {
    if !Persistence::of(server).saves.is_running() {
        let _ = save::start_save(server, SaveKind::Implicit, |_| {}, |_, _| {});
    }
}

/// Returns `true` if replies wait for a journal that cannot be written. Otherwise it is abandoned.
pub(super) fn holds_replies_on_failure(server: &Server) -> bool {
    save::stops_writes_on_failure(&server.config) && !server.replication.is_replica()
}

/// Treats a failed write or fsync of the journal as a failed save, which the cron retries.
pub(super) fn record_failure(server: &Server) {
    Journal::of(server).request_new_base();
    save::record_failure(server);
}

/// Records that the writer has stopped or has abandoned the journal.
pub(super) fn record_gap(server: &Server) {
    Journal::of(server).files.lock().end_appending();
}

/// Keeps the header up to date, and notices what the user does to the files. The `aof` thread calls
/// this about once a second.
pub(super) fn maintain(server: &Server) {
    // A restarted primary may lack writes until it has heard from its replicas.
    let is_recovering = server.sharding().is_some_and(|it| it.read(|it| it.is_recovering()));
    let Files { current: Some(current), is_appended: true, .. } =
        &mut *Journal::of(server).files.lock()
    else {
        return;
    };
    if !is_recovering {
        current.set_boot_id(os::boot_id());
    }
    current.watch_base();
    if current.needs_replacement() {
        Journal::of(server).request_new_base();
    }
}

/// Stops appending to the journal, and deletes it. The caller holds `files_lock`.
pub(super) fn remove(server: &Arc<Server>) {
    if Persistence::of(server).aof.is_journal() {
        stop_appending(server);
    }
    remove_files(server, |_| true);
}

/// Unlocks the journals, and deletes those that `is_obsolete` selects.
fn remove_files(server: &Server, is_obsolete: impl Fn(&JournalFile) -> bool) {
    let mut files = Journal::of(server).files.lock();
    let journals = [files.current.take(), files.first.take()];
    files.is_appended = false;
    drop(files);
    for journal in journals.into_iter().flatten().filter(is_obsolete) {
        if let Err(error) = journal.remove() {
            let (path, error) = (journal.path(), error_text(&error));
            tracing::warn!("Failed to remove the journal {}: {error}", path.display());
        }
    }
    freshness::record_journal_removed(&server.config);
}

/// Removes the journal at exit, unless it has writes that the snapshot lacks. The writer has stopped.
pub(super) fn close(server: &Server) {
    let is_saved = Persistence::of(server).final_save.lock().is_some();
    let is_discarded = Journal::of(server).is_discarded_at_exit.load(Ordering::Relaxed);
    if is_saved || is_discarded {
        return remove_files(server, |_| true);
    }
    if let Some(unused) = Journal::of(server).files.lock().current.take_if(|it| !it.has_writes()) {
        // An empty journal that remains is harmless.
        let _ = unused.remove();
    }
}

/// Removes the next journal at exit, once the snapshot of its save has been removed.
pub(super) fn remove_unfinished(server: &Server) {
    if Journal::of(server).files.lock().current.is_some() {
        // The save may not have created it.
        let _ = std::fs::remove_file(file::next_path(&rdb_path(&server.config)));
    }
}

/// Starts or removes the journal when the save points or `appendonly` change.
pub(super) fn watch_config(server: &Arc<Server>) {
    let weak_server = Arc::downgrade(server);
    server.config.on_change(&["save", "appendonly"], move |_| {
        let Some(server) = weak_server.upgrade() else { return Ok(()) };
        if needs_save(&server) {
            if !Persistence::of(&server).aof.is_on() {
                let until_ms = unix_ms() + FIRST_SAVE_PAUSE_MS;
                server.pause.set_until(PausePurpose::Journal, PauseKind::Write, until_ms);
            }
            start_save(&server);
        }
        Ok(())
    });
    let weak_server = Arc::downgrade(server);
    server.config.on_change(&["save"], move |_| {
        let Some(server) = weak_server.upgrade() else { return Ok(()) };
        Persistence::of(&server).submit(|server| {
            let _files = Persistence::of(server).files_lock.lock();
            if server.config.save.get().is_empty() {
                if Journal::of(server).files.lock().current.is_some() {
                    tracing::info!("Removing the journal, because there are no save points");
                }
                remove(server);
                stop_if_disabled(server);
            }
        });
        Ok(())
    });
}
