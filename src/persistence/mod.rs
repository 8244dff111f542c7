//! Persistence: snapshots, RDB files, the append-only file, and loading.
//!
//! * [`snapshot`] produces a point-in-time copy of the data set without blocking clients.
//! * [`save`] writes a snapshot to the RDB file for SAVE, BGSAVE, save points and shutdown.
//! * [`load`] loads an RDB stream, using all workers.
//! * [`full_sync`] replaces the data set and its files with a primary's snapshot.
//! * [`aof`] appends every write to a file and replays that file at startup.
//!
//! Long-running jobs execute sequentially on the `persistence` thread. This module does not depend
//! on replication links.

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
use load::LoadStatus;
use save::SaveTracker;

pub use start::{ReloadError, StartError, start};

/// A job for the persistence thread.
type Job = Box<dyn FnOnce(&Arc<Server>) + Send>;

/// Persistence state that is shared between threads.
pub struct Persistence {
    /// Held while a snapshot is running. Only one runs at a time.
    snapshot_lock: Mutex<()>,
    /// The number of snapshots that are waiting for the running one.
    waiting_snapshots: AtomicUsize,
    /// Held by a full synchronization, DEBUG RELOAD or DEBUG LOADAOF while it replaces the data
    /// set. Acquired before `files_lock`.
    load_lock: Mutex<()>,
    /// Held while the dump or the AOF is replaced, from the snapshot point to the rename, so that
    /// an older data set never replaces a newer one. Acquired before `snapshot_lock`.
    files_lock: Mutex<()>,
    jobs: Sender<Job>,
    /// The receiving end of `jobs`, until the persistence thread takes it.
    job_receiver: Mutex<Option<Receiver<Job>>>,
    pub saves: SaveTracker,
    pub loading: LoadStatus,
    pub aof: Aof,
    reject_reasons: AtomicU8,
    /// Set until the initial data set has been loaded.
    is_starting: AtomicBool,
    /// The dump or the AOF base is a primary's snapshot that may not load with default settings.
    /// The cron replaces it, and retries until that succeeds.
    needs_file_rewrite: AtomicBool,
    /// The message of the current AOF write or fsync error. Empty if there is none.
    aof_failure: Mutex<String>,
}

/// A persistence condition that causes commands to be rejected. Each variant is a bit of
/// `reject_reasons`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RejectReason {
    /// The data set is being loaded.
    Loading = 1,
    /// The last save failed, save points are configured, and `stop-writes-on-bgsave-error` is set.
    SaveFailed = 2,
    /// A write or fsync of the AOF failed.
    AofWriteFailed = 4,
}

impl Default for Persistence {
    fn default() -> Self {
        let (jobs, job_receiver) = channel();
        Self {
            snapshot_lock: Mutex::new(()),
            waiting_snapshots: AtomicUsize::new(0),
            load_lock: Mutex::new(()),
            files_lock: Mutex::new(()),
            jobs,
            job_receiver: Mutex::new(Some(job_receiver)),
            saves: SaveTracker::default(),
            loading: LoadStatus::default(),
            aof: Aof::default(),
            reject_reasons: AtomicU8::new(0),
            is_starting: AtomicBool::new(false),
            needs_file_rewrite: AtomicBool::new(false),
            aof_failure: Mutex::default(),
        }
    }
}

/// A replica or a slot import stops reading its stream while the AOF lags by more than this.
const AOF_LAG_BYTES_MAX: u64 = 32 << 20;

impl Server {
    /// Returns the number of log bytes that have not been written to the AOF.
    pub fn aof_lag_bytes(&self) -> u64 {
        let aof = &self.persistence.aof;
        if aof.is_on() { self.oplog.end().saturating_sub(aof.written_offset()) } else { 0 }
    }

    /// Returns `true` if the AOF is failing or lagging, so that a replica or a slot import must
    /// stop applying its stream.
    pub fn is_aof_behind(&self) -> bool {
        self.persistence.aof.is_on() && self.persistence.is_rejecting(RejectReason::AofWriteFailed)
            || self.aof_lag_bytes() > AOF_LAG_BYTES_MAX
    }

    /// Returns the log offset up to which replies may be sent.
    ///
    /// This is the fsynced offset with `appendfsync always`, and the written offset otherwise. It
    /// is `u64::MAX` if the AOF is off or failing.
    pub fn reply_release_offset(&self) -> u64 {
        let Persistence { aof, .. } = &self.persistence;
        if self.durable_offset.holds_replies() {
            self.durable_offset.synced()
        } else if aof.is_on() && !self.persistence.is_rejecting(RejectReason::AofWriteFailed) {
            aof.written_offset()
        } else {
            u64::MAX
        }
    }
}

impl Persistence {
    /// Returns `true` until the initial data set has been loaded.
    pub fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Relaxed)
    }

    /// Returns `true` while the server is starting or loading. Slot ownership in a replayed file
    /// may be older than what other nodes have announced since.
    pub fn is_replaying(&self) -> bool {
        self.is_starting() || self.is_rejecting(RejectReason::Loading)
    }

    /// Queues a job for the persistence thread. Jobs run in submission order.
    fn submit(&self, job: impl FnOnce(&Arc<Server>) + Send + 'static) {
        // The thread runs until the process exits.
        let _ = self.jobs.send(Box::new(job));
    }

    /// Returns `true` if a snapshot is running.
    fn is_snapshotting(&self) -> bool {
        self.snapshot_lock.is_locked()
    }

    /// Returns `true` if a snapshot is waiting for the running one to finish.
    pub fn has_waiting_snapshot(&self) -> bool {
        self.waiting_snapshots.load(Ordering::Relaxed) > 0
    }

    /// Returns the message of the current AOF error, or an empty string.
    pub fn aof_failure(&self) -> String {
        self.aof_failure.lock().clone()
    }

    /// Records an AOF error and rejects writes. `None` clears the error.
    fn set_aof_failure(&self, failure: Option<String>) {
        self.set_rejecting(RejectReason::AofWriteFailed, failure.is_some());
        *self.aof_failure.lock() = failure.unwrap_or_default();
    }

    /// Returns `true` if any [`RejectReason`] is active.
    #[inline]
    pub fn has_reject_reasons(&self) -> bool {
        self.reject_reasons.load(Ordering::Relaxed) != 0
    }

    pub fn is_rejecting(&self, reason: RejectReason) -> bool {
        self.reject_reasons.load(Ordering::Relaxed) & reason as u8 != 0
    }

    fn set_rejecting(&self, reason: RejectReason, is_rejecting: bool) {
        if is_rejecting {
            self.reject_reasons.fetch_or(reason as u8, Ordering::Relaxed);
        } else {
            self.reject_reasons.fetch_and(!(reason as u8), Ordering::Relaxed);
        }
    }
}
