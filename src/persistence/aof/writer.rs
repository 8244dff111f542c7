//! The way of the log into the append-only file.
//!
//! Unless replies wait for the disk, a core writes what it has changed itself before anybody is told, as Valkey does:
//! so an end of the process loses nothing, only one of the machine. Whoever comes first writes for all; a core that
//! finds the file busy waits for a moment, and then leaves the rest to the thread ([`super::keeper`]), for which its
//! replies wait.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::append::{Appender, WriteFailure};
use crate::config::AppendFsync;
use crate::oplog::{Reader, write_command};
use crate::replication::ReplId;
use crate::server::Server;
use crate::sys::{error_text, unix_ms};
use crate::types::SharedBytes;

/// How often a failure is logged at the most.
const TELL_EVERY: Duration = Duration::from_secs(30);

/// After so much the log forgets what everybody has read.
const TRIM_BYTES: u64 = 1 << 20;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Writer {
    log: Reader,
    file: Appender<Arc<File>>,
    /// What was read and is in no file yet, and where in the log it begins.
    read: VecDeque<SharedBytes>,
    offset: u64,
    /// All before this is in the files.
    written: u64,
    /// Where the log was when it was trimmed last.
    trimmed: u64,
    /// What comes at which offset.
    turns: VecDeque<(u64, Turn)>,
    /// How the log is called, if others know it.
    name: Option<ReplId>,
    /// The increment that begins next.
    next: Option<File>,
    /// Those that are complete and maybe not on the disk.
    complete: Vec<Arc<File>>,
    /// The second that was noted last in the file.
    second: u64,
    write_failed: bool,
    pub(super) sync_failed: bool,
    told_at: Option<Instant>,
}

/// What a sync is about.
#[derive(Debug)]
pub(super) struct Unsynced {
    pub(super) files: Vec<Arc<File>>,
    /// How much of the last of them there is.
    len: u64,
    /// All before this is in the files.
    pub(super) written: u64,
}

/// A choice of a database, for the beginning of a file.
fn choice(db: u16) -> SharedBytes {
    let mut bytes = Vec::new();
    write_command(&mut bytes, [&b"SELECT"[..], db.to_string().as_bytes()].into_iter());
    bytes.into()
}

/// A line that tells where in the log comes what follows.
fn place_in_log(id: ReplId, offset: u64) -> SharedBytes {
    format!("#LOG:{id} {offset}\r\n").into_bytes().into()
}

/// What happens at an offset.
#[derive(Debug, Clone, Copy)]
enum Turn {
    /// A new increment begins. The log does not say itself which database is chosen there if that is told here.
    Increment(Option<u16>),
    /// The log has another name from there on.
    Name(ReplId),
    /// The bytes from there to this offset are not written.
    Omit(u64),
}

impl Writer {
    /// Writes to the end of `file`, which has `len` bytes, what comes in the log from the reader's place on.
    pub(super) fn new(
        log: Reader,
        file: File,
        len: u64,
        db: Option<u16>,
        name: Option<ReplId>,
    ) -> Self {
        let offset = log.position();
        let mut file = Appender::new(Arc::new(file), len);
        db.into_iter().for_each(|db| file.push(choice(db)));
        name.into_iter().for_each(|name| file.push(place_in_log(name, offset)));
        Self {
            log,
            file,
            read: VecDeque::new(),
            offset,
            written: offset,
            trimmed: offset,
            turns: VecDeque::new(),
            name,
            next: None,
            complete: Vec::new(),
            second: 0,
            write_failed: false,
            sync_failed: false,
            told_at: None,
        }
    }

    /// Has an increment ready for the next cut.
    pub(super) fn prepare(&mut self, increment: File) {
        self.next = Some(increment);
    }

    /// Goes on in another file that has the first `copied` bytes of this one; `rest` reads those behind them.
    pub(super) fn go_on_in(
        &mut self,
        mut file: File,
        copied: u64,
        rest: &mut File,
    ) -> io::Result<()> {
        io::copy(&mut rest.take(self.file.len() - copied), &mut file)?;
        file.sync_data()?;
        self.file.move_to(Arc::new(file));
        Ok(())
    }

    /// Whether [`Writer::prepare`] has to come before a cut.
    pub(super) fn lacks_increment(&self) -> bool {
        self.next.is_none()
    }

    /// From `offset` on, the log goes to the new increment. Every shard is held.
    pub(super) fn cut(&mut self, offset: u64, db: Option<u16>) {
        self.turns.push_back((offset, Turn::Increment(db)));
    }

    /// From `offset` on, the log has another name.
    pub(super) fn name(&mut self, offset: u64, name: ReplId) {
        self.turns.push_back((offset, Turn::Name(name)));
    }

    /// Leaves a range of the log out of the file.
    pub(super) fn omit(&mut self, range: Range<u64>) {
        self.turns.push_back((range.start, Turn::Omit(range.end)));
    }

    /// Writes all that was logged. `false`: the disk does not take it now.
    pub(super) fn write_on(&mut self, server: &Server) -> bool {
        // All of it, so that it ends with a whole step.
        self.read.extend(self.log.read(usize::MAX));
        loop {
            let turn = self.turns.front().copied();
            let limit = turn.map_or(u64::MAX, |(offset, _)| offset);
            self.feed(limit, server);
            if !self.write(server) {
                return false;
            }
            if self.offset < limit {
                break;
            }
            self.turns.pop_front();
            match turn {
                Some((_, Turn::Increment(db))) => {
                    let Some(next) = self.next.take() else { continue };
                    let aof = &server.persistence.aof;
                    aof.earlier_bytes.fetch_add(self.file.len(), Ordering::Relaxed);
                    self.complete.push(self.file.disk().clone());
                    self.file = Appender::new(Arc::new(next), 0);
                    db.into_iter().for_each(|db| self.file.push(choice(db)));
                }
                Some((_, Turn::Name(name))) => self.name = Some(name),
                Some((_, Turn::Omit(end))) => {
                    while self.take_part(end).is_some() {}
                    if self.offset < end {
                        // The range is announced before it is appended to the log.
                        self.turns.push_front((self.offset, Turn::Omit(end)));
                        break;
                    }
                    // The `#LOG` line below keeps the replication offset right after a restart.
                }
                None => break,
            }
            if let Some(name) = self.name {
                self.file.push(place_in_log(name, self.offset));
            }
        }
        if self.written - self.trimmed >= TRIM_BYTES {
            self.trimmed = self.written;
            // What replicas may ask for stays, if there are any.
            server.trim_log();
        }
        self.publish(server);
        true
    }

    /// Hands the file what comes before `limit` in the log.
    fn feed(&mut self, limit: u64, server: &Server) {
        let mut is_first = true;
        while let Some(part) = self.take_part(limit) {
            if std::mem::take(&mut is_first) && server.config.aof_timestamp_enabled.get() {
                let second = unix_ms() / 1000;
                if second > self.second {
                    self.second = second;
                    self.file.push(format!("#TS:{second}\r\n").into_bytes().into());
                }
            }
            self.file.push(part);
        }
    }

    /// Takes the next bytes that were read from the log, up to the offset `limit`.
    fn take_part(&mut self, limit: u64) -> Option<SharedBytes> {
        if self.offset >= limit {
            return None;
        }
        let part = self.read.pop_front()?;
        let room = (limit - self.offset).min(part.len() as u64) as usize;
        if room < part.len() {
            self.read.push_front(part.slice(room..part.len()));
        }
        self.offset += room as u64;
        Some(part.slice(0..room))
    }

    /// Writes what the file was handed.
    fn write(&mut self, server: &Server) -> bool {
        let begin = Instant::now();
        let result = self.file.write();
        let millis = begin.elapsed().as_millis() as u64;
        if millis > 0 {
            server.journal.note_delay(&server.config, "aof-write", millis, unix_ms());
        }
        match result {
            Ok(()) => {
                self.written = self.offset;
                server.persistence.aof.written.store(self.written, Ordering::Release);
                if std::mem::take(&mut self.write_failed) {
                    tracing::warn!("AOF write error looks solved. The server can write again.");
                    self.judge(server, None);
                }
                true
            }
            Err(failure) => {
                self.tell_failure(server, &failure);
                false
            }
        }
    }

    fn tell_failure(&mut self, server: &Server, WriteFailure { error, stuck }: &WriteFailure) {
        let text = error_text(error);
        let now = Instant::now();
        if self.told_at.is_none_or(|told| now - told >= TELL_EVERY) {
            self.told_at = Some(now);
            tracing::warn!("Error writing to the AOF file: {text}");
        }
        if let Some((bytes, flaw)) = stuck {
            tracing::warn!(
                "Could not remove short write of {bytes} bytes from the append-only file. The server may \
                 refuse to load the AOF the next time it starts. ftruncate: {}",
                error_text(flaw)
            );
        }
        let is_awaited = self.offset > self.written;
        if is_awaited && server.config.appendfsync.get() == AppendFsync::Always {
            // What clients wait for will not come, and they must not be told that it has.
            tracing::warn!(
                "Can't recover from AOF write error when the AOF fsync policy is 'always'. Exiting..."
            );
            std::process::exit(1);
        }
        self.write_failed = true;
        self.judge(server, Some(text));
    }

    /// Has writes be refused as long as the disk does not take them.
    pub(super) fn judge(&self, server: &Server, failure: Option<String>) {
        if failure.is_some() || !self.write_failed && !self.sync_failed {
            server.persistence.note_aof_failure(failure);
        }
    }

    /// What the disk has not taken yet; `None`: it has everything.
    pub(super) fn unsynced(&mut self) -> Option<Unsynced> {
        if !self.has_unsynced() {
            return None;
        }
        let mut files = std::mem::take(&mut self.complete);
        files.push(self.file.disk().clone());
        Some(Unsynced { files, len: self.file.len(), written: self.written })
    }

    pub(super) fn has_unsynced(&self) -> bool {
        !self.complete.is_empty() || self.file.synced_len() < self.file.len()
    }

    /// The disk has taken that, or not.
    pub(super) fn end_sync(&mut self, server: &Server, mut unsynced: Unsynced, is_synced: bool) {
        if let Some(file) = unsynced.files.pop().filter(|file| Arc::ptr_eq(file, self.file.disk()))
            && is_synced
        {
            drop(file);
            self.file.note_synced(unsynced.len);
        }
        if !is_synced {
            self.complete.append(&mut unsynced.files);
        }
        self.publish(server);
    }

    /// Shows others how far the file is.
    fn publish(&self, server: &Server) {
        let aof = &server.persistence.aof;
        aof.increment_bytes.store(self.file.len(), Ordering::Relaxed);
        aof.synced_bytes.store(self.file.synced_len(), Ordering::Relaxed);
        aof.queued_bytes.store(self.file.queued_bytes() as u64, Ordering::Relaxed);
    }

    /// All before this offset of the log is in the files.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Where the log ends for it.
    pub(super) fn end(&self) -> u64 {
        self.log.end()
    }

    /// Bytes in the file that is written to.
    pub(super) fn len(&self) -> u64 {
        self.file.len()
    }

    /// Says that the thread goes to rest until more is logged. `false`: there is more already.
    pub(super) fn rest(&self) -> bool {
        self.log.rest()
    }
}
