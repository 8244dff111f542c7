//! The thread that looks after the append-only file: it has the disk take what is written, and it alone changes the
//! manifest and the files that this names.
//!
//! With `appendfsync always` it writes as well, as soon as there is something, for all clients who wait by then, and
//! replies leave behind that ([`crate::oplog::Reach`]). Otherwise the cores write ([`super::writer`]), and it only
//! sees to what they had to leave.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use super::Waker;
use super::files::{Place, open_locked};
use super::manifest::Manifest;
use super::writer::Writer;
use crate::config::AppendFsync;
use crate::server::Server;
use crate::session::Message;
use crate::sys::{error_text, unix_ms};

/// How soon a write that has failed is tried again.
const RETRY_EVERY: Duration = Duration::from_millis(100);

/// How often `everysec` syncs.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// A sync waits for those clients who are expected to join, for so much of the time that it takes itself.
const PATIENCE_SHARE: u32 = 4;

/// What the thread is told.
pub(super) enum Order {
    /// The log is to go to a new increment from the next cut on. Answers its number.
    Prepare(Sender<io::Result<u64>>),
    /// Data of the moment of the last cut are in this file, which becomes the base.
    Base(NewBase, Sender<io::Result<()>>),
    /// Everything that was logged up to now is to be on the disk.
    Sync(Sender<()>),
    /// As [`Order::Sync`], and that is the end.
    End,
}

#[derive(Debug)]
pub(super) struct NewBase {
    /// Where it belongs, and lies already.
    pub(super) place: Place,
    pub(super) temporary: PathBuf,
    /// How its name is to end.
    pub(super) suffix: &'static str,
    /// The increment that begins with it.
    pub(super) first_kept: u64,
}

/// See the module documentation.
pub(super) struct Keeper {
    pub(super) server: Arc<Server>,
    pub(super) place: Place,
    pub(super) manifest: Manifest,
    pub(super) orders: Receiver<Order>,
    /// The name of the file that is written to, while there is no base to which it belongs.
    pub(super) provisional: Option<OsString>,
    pub(super) waker: Waker,
    pub(super) state: State,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// Who wants to know when all before an offset is on the disk.
    syncs: Vec<(u64, Sender<()>)>,
    synced_at: Option<Instant>,
    /// How long the last sync took, and how many clients waited for it or for the next.
    sync_took: Duration,
    expected_clients: usize,
}

impl Keeper {
    pub(super) fn run(mut self) {
        self.waker.take();
        loop {
            let is_over = self.take_orders();
            let is_written = self.write();
            if !self.is_strict() {
                // Replies may wait for what their core had to leave.
                let server = &self.server;
                server.post_to(server.reach.look_again(), || Message::Reached);
            }
            if is_over {
                return self.end();
            }
            self.sync_if_due();
            if !is_written {
                std::thread::sleep(RETRY_EVERY);
            } else if !self.is_strict() || self.writer(|writer| writer.rest()) {
                std::thread::park_timeout(self.until_next());
            }
        }
    }

    /// The file, for a moment: cores write to it, too.
    fn writer<R>(&self, f: impl FnOnce(&mut Writer) -> R) -> R {
        f(self.server.persistence.aof.writer.lock().as_mut().expect("there is one up to the end"))
    }

    fn write(&self) -> bool {
        self.writer(|writer| writer.write_on(&self.server))
    }

    fn is_strict(&self) -> bool {
        self.server.config.appendfsync.get() == AppendFsync::Always
    }

    /// Whether that was the last.
    fn take_orders(&mut self) -> bool {
        let orders: Vec<Order> = self.orders.try_iter().collect();
        let mut is_over = false;
        for order in orders {
            // If nobody listens, the server ends.
            match order {
                Order::Prepare(done) => _ = done.send(self.prepare()),
                Order::Base(base, done) => {
                    let result = match self.write() {
                        true => self.replace_base(&base),
                        false => Err(io::Error::other("what comes behind it cannot be written")),
                    };
                    let _ = done.send(result);
                }
                Order::Sync(done) => {
                    let end = self.writer(|writer| writer.end());
                    self.state.syncs.push((end, done));
                }
                Order::End => is_over = true,
            }
        }
        is_over
    }

    // The disk ------------------------------------------------------------------------------------

    /// How long there will be nothing to do if nobody changes anything.
    fn until_next(&self) -> Duration {
        let has_unsynced = self.writer(|writer| writer.has_unsynced());
        if has_unsynced && self.server.config.appendfsync.get() == AppendFsync::EverySec {
            let since = self.state.synced_at.map_or(SYNC_EVERY, |at| at.elapsed());
            return SYNC_EVERY.saturating_sub(since).max(Duration::from_millis(1));
        }
        SYNC_EVERY
    }

    fn sync_if_due(&mut self) {
        let server = self.server.clone();
        if !self.state.syncs.is_empty() {
            let synced = self.sync();
            for (_, done) in self.state.syncs.extract_if(.., |(end, _)| *end <= synced) {
                // Whoever waited may have gone.
                let _ = done.send(());
            }
        }
        if server.config.no_appendfsync_on_rewrite.get() && server.persistence.is_snapshotting() {
            if self.is_strict() {
                // Whoever sets this would rather lose changes than wait.
                self.tell_reached(server.persistence.aof.written());
            }
            return;
        }
        let is_due = match server.config.appendfsync.get() {
            AppendFsync::No => false,
            AppendFsync::EverySec => {
                self.state.synced_at.is_none_or(|at| at.elapsed() >= SYNC_EVERY)
            }
            AppendFsync::Always => true,
        };
        if is_due && self.writer(|writer| writer.has_unsynced()) {
            if self.is_strict() {
                self.await_others();
            }
            self.sync();
        }
    }

    /// After a sync all clients are answered at once, and most of them write again: a sync that began with the
    /// first of these would have the others wait for the next one.
    fn await_others(&mut self) {
        let patience = self.state.sync_took / PATIENCE_SHARE;
        let begin = Instant::now();
        while self.server.reach.clients() < self.state.expected_clients
            && begin.elapsed() < patience
        {
            std::thread::sleep(patience / 8);
        }
        self.write();
    }

    /// Has the disk take what is written, while others write on. Answers up to which offset of the log it has
    /// everything.
    fn sync(&mut self) -> u64 {
        let server = self.server.clone();
        let aof = &server.persistence.aof;
        let begin = Instant::now();
        let waiting = server.reach.clients();
        let written = aof.written();
        let Some(unsynced) = self.writer(|writer| writer.unsynced()) else { return written };
        let written = unsynced.written;
        let result = unsynced.files.iter().try_for_each(|file| file.sync_data());
        let is_synced = result.is_ok();
        let had_failed = self.writer(|writer| {
            writer.end_sync(&server, unsynced, is_synced);
            std::mem::replace(&mut writer.sync_failed, !is_synced)
        });
        match result {
            Ok(()) if had_failed => self.writer(|writer| writer.judge(&server, None)),
            Ok(()) => {}
            Err(error) if self.is_strict() => {
                tracing::warn!(
                    "Can't persist AOF for fsync error when the AOF fsync policy is 'always': {}. \
                     Exiting...",
                    error_text(&error)
                );
                std::process::exit(1);
            }
            Err(error) => {
                tracing::warn!("Fail to fsync the AOF file: {}", error_text(&error));
                self.writer(|writer| writer.judge(&server, Some(error_text(&error))));
                self.state.synced_at = Some(begin);
                return server.reach.synced();
            }
        }
        self.state.synced_at = Some(begin);
        self.state.sync_took = begin.elapsed();
        if self.state.sync_took >= SYNC_EVERY {
            aof.delayed_syncs.fetch_add(1, Ordering::Relaxed);
        }
        let millis = self.state.sync_took.as_millis() as u64;
        server.journal.note_delay(&server.config, "aof-fsync-always", millis, unix_ms());
        // Those who came meanwhile wait for the next one, together with those who are answered now.
        self.state.expected_clients = server.reach.clients().max(waiting);
        self.tell_reached(written);
        written
    }

    /// Has those go on who waited for what comes before an offset.
    fn tell_reached(&self, offset: u64) {
        if self.provisional.is_some() {
            // An increment without a base is not loaded, however well it is synced.
            return;
        }
        let cores = self.server.reach.advance(offset);
        self.server.post_to(cores, || Message::Reached);
    }

    // Files ---------------------------------------------------------------------------------------

    /// Makes a new increment, which the manifest has before anything is in it; answers its number.
    fn prepare(&mut self) -> io::Result<u64> {
        let number = |manifest: &Manifest| manifest.increments.last().map_or(0, |last| last.seq);
        if !self.writer(|writer| writer.lacks_increment()) {
            return Ok(number(&self.manifest));
        }
        let mut manifest = self.manifest.clone();
        let name = manifest.add_increment(&self.place.stem);
        tracing::info!("Creating AOF incr file {} on background rewrite", name.display());
        let file = open_locked(&self.place.folder.join(&name), true)?;
        manifest.write(&self.place.manifest())?;
        self.manifest = manifest;
        self.writer(|writer| writer.prepare(file));
        Ok(number(&self.manifest))
    }

    /// Puts new data in the place of the old base and of what was written before their moment.
    fn replace_base(&mut self, new: &NewBase) -> io::Result<()> {
        let is_first = self.provisional.is_some();
        let name = if new.place == self.place { self.replace(new)? } else { self.move_to(new)? };
        if is_first {
            let synced = self.sync();
            self.tell_reached(synced);
            // A write error of a previous AOF no longer applies.
            self.writer(|writer| writer.judge(&self.server, None));
        }
        let aof = &self.server.persistence.aof;
        let base_bytes = fs::metadata(self.place.folder.join(&name)).map_or(0, |facts| facts.len());
        aof.earlier_bytes.store(base_bytes, Ordering::Relaxed);
        let increment_bytes = self.writer(|writer| writer.len());
        aof.base_bytes.store(base_bytes + increment_bytes, Ordering::Relaxed);
        aof.has_base.store(true, Ordering::Release);
        // WAITAOF waits for the base, too.
        self.tell_reached(self.server.reach.synced());
        self.place.forget_history(&mut self.manifest, &self.server.config);
        Ok(())
    }

    /// Does it where the files are. Answers the name of the base.
    fn replace(&mut self, new: &NewBase) -> io::Result<OsString> {
        let mut manifest = self.manifest.clone();
        let base = manifest.next_base(&self.place.stem, new.suffix);
        let name = base.name.clone();
        manifest.replace_base(base, new.first_kept);
        self.rename(&new.temporary, &name, "base")?;
        if let Some(provisional) = self.provisional.clone() {
            // What it holds counts only now, and has to be there before the manifest says so.
            self.sync();
            let name = manifest.add_increment(&self.place.stem);
            self.rename(&self.place.folder.join(provisional), &name, "incr")?;
            self.provisional = Some(name);
        }
        manifest.write(&self.place.manifest())?;
        self.provisional = None;
        self.manifest = manifest;
        Ok(name)
    }

    /// Begins anew in another folder, with what has come since the cut. Up to the last moment the old files have
    /// everything; then they stay as they are. Answers the name of the base.
    fn move_to(&mut self, new: &NewBase) -> io::Result<OsString> {
        let place = &new.place;
        let mut manifest =
            Manifest::read(&place.manifest()).map_err(io::Error::other)?.unwrap_or_default();
        if let Some(last) = manifest.increments.last() {
            // If somebody else writes there, the folder is his.
            open_locked(&place.folder.join(&last.name), false)?;
        }
        let base = manifest.next_base(&place.stem, new.suffix);
        let name = base.name.clone();
        rename(&new.temporary, &place.folder.join(&name), "base")?;
        manifest.replace_base(base, u64::MAX);
        let increment = place.folder.join(manifest.add_increment(&place.stem));
        let mut increment = open_locked(&increment, true)?;
        let last = self.manifest.increments.last().expect("the cut has begun one");
        let mut old = File::open(self.place.folder.join(&last.name))?;
        // Most of it while others write on.
        let copied = io::copy(&mut (&mut old).take(self.writer(|w| w.len())), &mut increment)?;
        increment.sync_all()?;
        manifest.write(&place.manifest())?;
        self.writer(|writer| writer.go_on_in(increment, copied, &mut old))?;
        tracing::info!(
            "The append-only file is in {} now; what is in {} stays as it is",
            place.folder.display(),
            self.place.folder.display()
        );
        self.server.persistence.aof.note_place(place);
        (self.place, self.manifest) = (place.clone(), manifest);
        Ok(name)
    }

    fn rename(&self, from: &Path, to: &OsString, what: &str) -> io::Result<()> {
        rename(from, &self.place.folder.join(to), what)
    }

    /// Nothing comes any more.
    fn end(&mut self) {
        tracing::info!("Calling fsync() on the AOF file.");
        self.sync();
        *self.server.persistence.aof.writer.lock() = None;
        // The next writer knows nothing of this one's failure and would never clear it.
        self.server.persistence.note_aof_failure(None);
        if let Some(provisional) = &self.provisional {
            // Nobody could load it.
            let _ = fs::remove_file(self.place.folder.join(provisional));
        }
    }
}

fn rename(from: &Path, to: &Path, what: &str) -> io::Result<()> {
    fs::rename(from, to).inspect(|()| {
        tracing::info!(
            "Successfully renamed the temporary AOF {what} file {} into {}",
            from.file_name().unwrap_or_default().display(),
            to.file_name().unwrap_or_default().display()
        );
    })
}
