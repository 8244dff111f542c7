//! Reports how much memory loading the data needs. It limits and frees nothing.
//!
//! Loading evicts no keys, and replaying an AOF passes through every size that the data set has had
//! since the base was written.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::Persistence;
use crate::memory_policy::RECHECK_MS;
use crate::server::Server;

#[derive(Debug, Default)]
pub(super) struct LoadMemory {
    /// The highest sample in bytes between the start of the present base and that of the last
    /// rewrite, or 0 if that rewrite has succeeded.
    earlier_peak: AtomicU64,
    /// The highest sample since then.
    recent_peak: AtomicU64,
    has_warned: AtomicBool,
}

impl LoadMemory {
    /// Called before the snapshot point of a new AOF base.
    pub(super) fn start_base(&self) {
        self.earlier_peak.fetch_max(self.recent_peak.load(Relaxed), Relaxed);
        self.recent_peak.store(0, Relaxed);
    }

    /// Called when that base has replaced the earlier files.
    pub(super) fn finish_base(&self) {
        self.earlier_peak.store(0, Relaxed);
    }
}

/// Samples the memory of the data, and returns its peak in bytes since the base of the AOF. Warns
/// once if the data that is being loaded at startup is about to outgrow the cgroup.
pub fn sample_load_memory(server: &Server) -> u64 {
    let state = &Persistence::of(server).load_memory;
    if server.status.is_starting() {
        // Workers free the buffers of the loading thread, which hides the growth of the data.
        server.memory.accounting.correct_if_older(RECHECK_MS);
    }
    let used = server.memory.accounting.counted();
    let used = used.saturating_sub(server.log_memory().beyond_backlog);
    let usable = server.engine.store.compaction.cgroup_bytes.load(Relaxed);
    if server.status.is_starting()
        && (1..used).contains(&usable)
        && !state.has_warned.swap(true, Relaxed)
    {
        tracing::warn!(
            "Loading has used {} MB and is close to the memory limit of this cgroup. If the kernel \
             kills the server, raise that limit: maxmemory does not apply while loading. Before you \
             lower the limit again, reduce the data, and run BGREWRITEAOF or SAVE",
            used >> 20
        );
    }
    state.recent_peak.fetch_max(used, Relaxed).max(used).max(state.earlier_peak.load(Relaxed))
}
