//! Persistence: snapshots, RDB files, the append-only file, and loading.
//!
//! * [`snapshot`] produces a point-in-time copy of the data set without blocking clients.
//! * [`save`] writes a snapshot to the RDB file for SAVE, BGSAVE, save points and shutdown.
//! * [`load`] loads an RDB stream, using all workers.
//! * [`full_sync`] replaces the data set and its files with a primary's snapshot.
//! * [`aof`] appends every write to a file and replays that file at startup.
//! * [`journal`] does the same on top of the RDB file, while the AOF is off.
//! * [`checkpoint`] shortens a restart with tiered storage.
//!
//! Long-running jobs execute sequentially on the `persistence` thread. This module does not depend
//! on replication links.

pub mod aof;
pub mod checkpoint;
pub mod format;
pub mod full_sync;
pub mod journal;
pub mod load;
mod load_memory;
mod reconcile;
pub mod save;
pub mod snapshot;
mod spill;
mod start;
mod stored_offset;
pub mod temp_files;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::server::{RejectReason, ReplyWait, Server};
use aof::Aof;
use journal::Journal;
use load::LoadStatus;
use load_memory::LoadMemory;
use save::SaveTracker;

pub use load_memory::sample_load_memory;
pub use reconcile::{reconcile_slots, reconcile_slots_with_keys};
pub use save::rdb_path;
pub use spill::{snapshot_size_estimate, spill_area, sync_file_area};
pub use start::{ReloadError, StartError, reload, start};

/// A job for the persistence thread.
type Job = Box<dyn FnOnce(&Arc<Server>) + Send>;

/// Persistence state that is shared between threads.
pub struct Persistence {
    /// The start has found no file to load.
    pub has_started_empty: AtomicBool,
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
    /// The replication offset of the files at startup. Only a restarted cluster primary sets it.
    pub stored_offset: OnceLock<u64>,
    load_memory: LoadMemory,
    pub aof: Aof,
    pub journal: Journal,
    /// The dump or the AOF base is a primary's snapshot that may not load with default settings,
    /// or the AOF lacks changes. The cron replaces it, and retries until that succeeds.
    needs_file_rewrite: AtomicBool,
    /// See [`snapshot::had_short_backlen`].
    has_short_backlen: AtomicBool,
    /// The RDB file that the shutdown has saved. Writes stay paused afterwards.
    final_save: Mutex<Option<PathBuf>>,
    /// The AOF was loaded with a gap, or `replica-read-only` has been off: the writes of a
    /// replica's clients are not logged. A promotion then rewrites it.
    may_have_incomplete_aof: AtomicBool,
}

impl Default for Persistence {
    fn default() -> Self {
        let (jobs, job_receiver) = channel();
        Self {
            has_started_empty: AtomicBool::default(),
            snapshot_lock: Mutex::new(()),
            waiting_snapshots: AtomicUsize::new(0),
            load_lock: Mutex::new(()),
            files_lock: Mutex::new(()),
            jobs,
            job_receiver: Mutex::new(Some(job_receiver)),
            saves: SaveTracker::default(),
            loading: LoadStatus::default(),
            stored_offset: OnceLock::new(),
            load_memory: LoadMemory::default(),
            aof: Aof::default(),
            journal: Journal::default(),
            needs_file_rewrite: AtomicBool::new(false),
            has_short_backlen: AtomicBool::new(false),
            final_save: Mutex::new(None),
            may_have_incomplete_aof: AtomicBool::new(false),
        }
    }
}

/// A replica or a slot import stops reading its stream while the AOF lags by more than this.
const AOF_LAG_BYTES_MAX: u64 = 32 << 20;

/// Returns the number of log bytes that have not been written to the AOF.
pub fn aof_lag_bytes(server: &Server) -> u64 {
    let aof = &Persistence::of(server).aof;
    if aof.is_on() { server.engine.oplog.end().saturating_sub(aof.written_offset()) } else { 0 }
}

/// Returns `true` if the AOF is failing or lagging, so that a replica or a slot import must
/// stop applying its stream.
pub fn is_aof_behind(server: &Server) -> bool {
    Persistence::of(server).aof.is_on() && server.status.is_rejecting(RejectReason::AofWriteFailed)
        || aof_lag_bytes(server) > AOF_LAG_BYTES_MAX
}

/// Returns the log offset up to which replies may be sent.
///
/// For the AOF this is the fsynced offset with `appendfsync always`. Otherwise, and for the journal,
/// it is the written offset, also while writing fails. It is at most the offset that the awaited
/// replicas have received, and the commit offset. It is `u64::MAX` if nothing limits it.
pub fn reply_release_offset(server: &Server) -> u64 {
    reply_release(server).0
}

/// Returns [`reply_release_offset`], and what limits it.
pub fn reply_release(server: &Server) -> (u64, ReplyWait) {
    let (Persistence { aof, .. }, durable) =
        (Persistence::of(server), &server.engine.durable_offset);
    let persisted = if durable.waits_for_fsync() {
        (durable.synced(), ReplyWait::Fsync)
    } else if aof.is_on() {
        (aof.written_offset(), ReplyWait::File)
    } else {
        (u64::MAX, ReplyWait::File)
    };
    let others =
        [(durable.replicated(), ReplyWait::Replicas), (durable.committed(), ReplyWait::Commit)];
    others.into_iter().fold(persisted, |lowest, it| if it.0 < lowest.0 { it } else { lowest })
}

impl Persistence {
    pub fn of(server: &Server) -> &Self {
        server.service()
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
}
