//! Keeping the data beyond the process: snapshots, the files they are written to, and loading.
//!
//! * [`snapshot`] copies all data of one moment, and encodes them, while everything goes on;
//! * [`save`] puts that into a file: SAVE, BGSAVE, save points, the end of the server;
//! * [`load`] reads such a stream back, on all cores;
//! * [`full_sync`] replaces the data set and its files with a primary's snapshot;
//! * [`aof`] writes down every change, and does them again.
//!
//! What takes long runs on a thread of its own, one job after the other. Knows no links to other servers.

pub mod aof;
pub mod full_sync;
pub mod load;
pub mod save;
pub mod snapshot;
mod spill;
mod start;
pub mod temp_files;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use parking_lot::Mutex;

use crate::server::Server;
use aof::Aof;
use load::Loading;
use save::Saves;

pub use start::{ReloadError, StartError, start};

/// What the thread is to do.
type Job = Box<dyn FnOnce(&Arc<Server>) + Send>;

/// What all threads share about persistence.
pub struct Persistence {
    /// Held while a snapshot is taken: one at a time.
    snapshots: Mutex<()>,
    /// The number of snapshots that wait for the running one.
    waiting_snapshots: AtomicUsize,
    /// Held by a full synchronization, DEBUG RELOAD or DEBUG LOADAOF while it replaces the data
    /// set. Taken before `files`.
    loads: Mutex<()>,
    /// Held while the dump or the AOF is replaced, from the snapshot point to the rename, so that
    /// an older data set never replaces a newer one. Taken before `snapshots`.
    files: Mutex<()>,
    jobs: Sender<Job>,
    /// Until the thread takes them.
    first_jobs: Mutex<Option<Receiver<Job>>>,
    pub saves: Saves,
    pub loading: Loading,
    pub aof: Aof,
    refusals: AtomicU8,
    /// Nobody is served before the data are there that the server starts with.
    is_starting: AtomicBool,
    /// The dump or the AOF base is a primary's snapshot that may not load with default settings.
    /// The cron replaces it, and retries until that succeeds.
    has_foreign_file: AtomicBool,
    /// Why the append-only file does not take what is written.
    aof_failure: Mutex<String>,
}

/// Why clients are refused commands, as bits of `refusals`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Obstacle {
    /// The data are not there yet.
    Loading = 1,
    /// The last save has failed, and somebody relies on saves.
    Unsaved = 2,
    /// The append-only file does not take what is written.
    Unwritten = 4,
}

impl Default for Persistence {
    fn default() -> Self {
        let (jobs, first_jobs) = channel();
        Self {
            snapshots: Mutex::new(()),
            waiting_snapshots: AtomicUsize::new(0),
            loads: Mutex::new(()),
            files: Mutex::new(()),
            jobs,
            first_jobs: Mutex::new(Some(first_jobs)),
            saves: Saves::default(),
            loading: Loading::default(),
            aof: Aof::default(),
            refusals: AtomicU8::new(0),
            is_starting: AtomicBool::new(false),
            has_foreign_file: AtomicBool::new(false),
            aof_failure: Mutex::default(),
        }
    }
}

/// A replica or a slot import stops reading its stream while the AOF lags by more than this.
const AOF_LAG_BYTES_MAX: u64 = 32 << 20;

impl Server {
    /// Bytes of the log that the AOF has yet to write.
    pub fn aof_lag_bytes(&self) -> u64 {
        let aof = &self.persistence.aof;
        if aof.is_on() { self.oplog.end().saturating_sub(aof.written()) } else { 0 }
    }

    /// Whether applying more of the stream would only add to what the AOF cannot write.
    pub fn is_aof_behind(&self) -> bool {
        self.persistence.aof.is_on() && self.persistence.refuses(Obstacle::Unwritten)
            || self.aof_lag_bytes() > AOF_LAG_BYTES_MAX
    }

    /// How far the log has come for replies to leave: on the disk, or in the file, if that takes anything.
    pub fn log_reach(&self) -> u64 {
        let Persistence { aof, .. } = &self.persistence;
        if self.reach.holds_replies() {
            self.reach.synced()
        } else if aof.is_on() && !self.persistence.refuses(Obstacle::Unwritten) {
            aof.written()
        } else {
            u64::MAX
        }
    }
}

impl Persistence {
    /// Whether the data that the server starts with are still to come.
    pub fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Relaxed)
    }

    /// Whether what is in a file happens again. Who serves which slot has been told by others since.
    pub fn repeats_the_past(&self) -> bool {
        self.is_starting() || self.refuses(Obstacle::Loading)
    }

    /// Has the thread do something, after what it was told before.
    fn run(&self, job: impl FnOnce(&Arc<Server>) + Send + 'static) {
        // The thread ends with the process.
        let _ = self.jobs.send(Box::new(job));
    }

    /// Whether a snapshot is being taken.
    fn is_snapshotting(&self) -> bool {
        self.snapshots.is_locked()
    }

    /// Whether a snapshot waits for the running one to end.
    pub fn has_waiting_snapshot(&self) -> bool {
        self.waiting_snapshots.load(Ordering::Relaxed) > 0
    }

    /// Why the append-only file takes nothing.
    pub fn aof_failure(&self) -> String {
        self.aof_failure.lock().clone()
    }

    /// Notes why the append-only file takes nothing; `None`: it does again.
    fn note_aof_failure(&self, failure: Option<String>) {
        self.refuse(Obstacle::Unwritten, failure.is_some());
        *self.aof_failure.lock() = failure.unwrap_or_default();
    }

    /// Whether any command may be refused now.
    #[inline]
    pub fn has_obstacles(&self) -> bool {
        self.refusals.load(Ordering::Relaxed) != 0
    }

    pub fn refuses(&self, why: Obstacle) -> bool {
        self.refusals.load(Ordering::Relaxed) & why as u8 != 0
    }

    fn refuse(&self, why: Obstacle, on: bool) {
        if on {
            self.refusals.fetch_or(why as u8, Ordering::Relaxed);
        } else {
            self.refusals.fetch_and(!(why as u8), Ordering::Relaxed);
        }
    }
}
