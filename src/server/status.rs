//! The conditions of the process that decide whether commands may run. Services publish them here,
//! so that the dispatcher does not depend on those services.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU64, Ordering};

use parking_lot::Mutex;
use tsubame_base::sys::unix_ms;

/// No signal has this number.
const NO_SIGNAL: i32 = 0;

/// The identity of this run of the server, and its phase between startup and shutdown.
#[derive(Debug)]
pub struct NodeStatus {
    /// The monotonic time at which a transaction last kept the barrier beyond a time slice.
    pub long_barrier_ms: AtomicU64,
    /// The Unix time at which the server started.
    pub started_ms: u64,
    /// 40 random hexadecimal digits.
    pub run_id: String,
    /// Set until the initial data set has been loaded.
    is_starting: AtomicBool,
    /// The workers have been told to stop.
    pub(super) is_stopping: AtomicBool,
    shutdown_signal: AtomicI32,
    reject_reasons: AtomicU8,
    /// A stopping worker has left uncommitted changes in the keyspace.
    has_abandoned_transactions: AtomicBool,
    /// The message of the current AOF write or fsync error. Empty if there is none.
    aof_failure: Mutex<String>,
    /// A write has had a result that Redis would not have, so the AOF must name its writer.
    pub(crate) has_diverging_writes: AtomicBool,
    /// This server has taken over data from a file or from a primary.
    pub(crate) has_inherited_data: AtomicBool,
    /// This replica has used `replay_time_ms`, so other replicas can have other timestamps.
    pub(crate) has_used_replay_time: AtomicBool,
    /// The Unix time for the commands of the replayed batch that were logged without their time.
    pub(crate) replay_time_ms: Mutex<Option<u64>>,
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

impl Default for NodeStatus {
    fn default() -> Self {
        Self {
            started_ms: unix_ms(),
            long_barrier_ms: AtomicU64::new(0),
            run_id: hex::encode(rand::random::<[u8; 20]>()),
            is_starting: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            has_abandoned_transactions: AtomicBool::new(false),
            shutdown_signal: AtomicI32::new(NO_SIGNAL),
            reject_reasons: AtomicU8::new(0),
            has_diverging_writes: AtomicBool::new(false),
            has_inherited_data: AtomicBool::new(false),
            has_used_replay_time: AtomicBool::new(false),
            replay_time_ms: Mutex::default(),
            aof_failure: Mutex::default(),
        }
    }
}

impl NodeStatus {
    #[cold]
    pub fn record_long_barrier(&self) {
        self.long_barrier_ms.store(tsubame_base::sys::monotonic_ms(), Ordering::Relaxed);
    }

    pub fn set_starting(&self, is_starting: bool) {
        self.is_starting.store(is_starting, Ordering::Relaxed);
    }

    /// Returns `true` until the initial data set has been loaded.
    pub fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Relaxed)
    }

    /// Returns `true` while the server is starting or loading. Slot ownership in a replayed file
    /// may be older than what other nodes have announced since.
    pub fn is_replaying(&self) -> bool {
        self.is_starting() || self.is_rejecting(RejectReason::Loading)
    }

    /// Records that a stopping worker has left uncommitted changes in the keyspace.
    pub fn record_abandoned_transactions(&self) {
        self.has_abandoned_transactions.store(true, Ordering::Relaxed);
    }

    pub fn has_abandoned_transactions(&self) -> bool {
        self.has_abandoned_transactions.load(Ordering::Relaxed)
    }

    /// Returns the message of the current AOF error, or an empty string.
    pub fn aof_failure(&self) -> String {
        self.aof_failure.lock().clone()
    }

    /// Records an AOF error and rejects writes. `None` clears the error.
    pub fn set_aof_failure(&self, failure: Option<String>) {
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

    pub fn set_rejecting(&self, reason: RejectReason, is_rejecting: bool) {
        if is_rejecting {
            self.reject_reasons.fetch_or(reason as u8, Ordering::Relaxed);
        } else {
            self.reject_reasons.fetch_and(!(reason as u8), Ordering::Relaxed);
        }
    }

    /// Returns `true` if a shutdown signal has arrived and has not been handled yet.
    pub fn has_shutdown_signal(&self) -> bool {
        self.shutdown_signal.load(Ordering::Relaxed) != NO_SIGNAL
    }

    pub fn set_shutdown_signal(&self, signal: i32) {
        self.shutdown_signal.store(signal, Ordering::Relaxed);
    }

    /// Removes and returns the pending shutdown signal.
    pub fn take_shutdown_signal(&self) -> Option<i32> {
        Some(self.shutdown_signal.swap(NO_SIGNAL, Ordering::Relaxed)).filter(|it| *it != NO_SIGNAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shutdown_signal_is_taken_once() {
        let status = NodeStatus::default();
        assert_eq!(status.take_shutdown_signal(), None);
        status.set_shutdown_signal(15);
        assert!(status.has_shutdown_signal());
        assert_eq!([(); 2].map(|()| status.take_shutdown_signal()), [Some(15), None]);
        assert!(!status.has_shutdown_signal());
    }
}
