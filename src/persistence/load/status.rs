//! The state of a running load, for INFO and for rejecting commands.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tsubame_base::sys::unix_ms;

use super::LoadStats;
use crate::persistence::Persistence;
use crate::server::{RejectReason, Server};

/// The loading state that INFO reports.
#[derive(Debug, Default)]
pub struct LoadStatus {
    /// The start time of the running load in Unix milliseconds, and its total size in bytes.
    running: Mutex<Option<(u64, u64)>>,
    pub(super) bytes: AtomicU64,
    pub(super) last: Mutex<LoadStats>,
    generation: AtomicU64,
}

/// The progress of a running load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadProgress {
    /// The start time in Unix milliseconds.
    pub started_ms: u64,
    pub bytes: u64,
    pub bytes_total: u64,
}

impl LoadStatus {
    pub fn progress(&self) -> Option<LoadProgress> {
        let (started_ms, bytes_total) = (*self.running.lock())?;
        Some(LoadProgress { started_ms, bytes: self.bytes.load(Ordering::Relaxed), bytes_total })
    }

    /// Returns a number that increases before keys change without a record in the log.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    pub fn record_unlogged_change(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    pub(in crate::persistence) fn add_loaded_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the statistics of the last successful load.
    pub fn last(&self) -> LoadStats {
        *self.last.lock()
    }
}

/// Marks the start of a load for INFO. With `reject_clients`, commands fail with `-LOADING`.
pub(in crate::persistence) fn start_loading(
    server: &Server,
    bytes_total: u64,
    reject_clients: bool,
) {
    let loading = &Persistence::of(server).loading;
    loading.bytes.store(0, Ordering::Relaxed);
    *loading.running.lock() = Some((unix_ms(), bytes_total));
    // After `running`: a thread that sees the new generation also sees that the load is running.
    loading.record_unlogged_change();
    server.status.set_rejecting(RejectReason::Loading, reject_clients);
}

/// Marks the end of a load. Commands are accepted again before the status is cleared, so that
/// INFO reports loading for as long as they are rejected.
pub(in crate::persistence) fn end_loading(server: &Server) {
    // The scan cannot see a value while it is decoded, and may have counted as exhausted.
    server.restart_demotion_scan();
    server.status.set_rejecting(RejectReason::Loading, false);
    *Persistence::of(server).loading.running.lock() = None;
}
