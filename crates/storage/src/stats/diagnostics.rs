//! Server-wide diagnostics: command logs, error counts, latency events, rates and peak memory.

use std::sync::atomic::{AtomicU64, Ordering};

use tsubame_config::Config;

use super::commandlog::CommandLog;
use super::errors::ErrorStats;
use super::latency::LatencyEvents;
use super::rates::Rates;

/// Diagnostics shared by all threads. Each part has its own lock, and an ordinary command takes
/// none of them.
#[derive(Debug, Default)]
pub struct Diagnostics {
    pub commands: CommandLog,
    pub errors: ErrorStats,
    pub events: LatencyEvents,
    pub rates: Rates,
    /// The highest memory usage observed.
    memory_peak: AtomicU64,
    memory_at_start: AtomicU64,
}

impl Diagnostics {
    /// Updates the peak with the current memory usage, and returns the peak.
    pub fn update_memory_peak(&self, used: u64) -> u64 {
        self.memory_peak.fetch_max(used, Ordering::Relaxed).max(used)
    }

    /// Records the memory usage before any data is loaded.
    pub fn record_startup_memory(&self, used: u64) {
        self.memory_at_start.store(used, Ordering::Relaxed);
        self.update_memory_peak(used);
    }

    pub fn memory_at_start(&self) -> u64 {
        self.memory_at_start.load(Ordering::Relaxed)
    }

    /// Resets the statistics for `CONFIG RESETSTAT`.
    pub fn reset(&self, memory_used: u64) {
        self.errors.reset();
        self.rates.reset();
        self.memory_peak.store(memory_used, Ordering::Relaxed);
    }

    /// Adds a sample to the latency monitor if `millis` reaches `latency-monitor-threshold`.
    /// Returns `true` if it did.
    #[inline]
    pub fn record_latency(
        &self,
        config: &Config,
        event: &'static str,
        millis: u64,
        now_ms: u64,
    ) -> bool {
        let threshold = config.latency_monitor_threshold.get();
        let is_slow = threshold > 0 && millis as i64 >= threshold;
        if is_slow {
            self.events.add(event, millis, now_ms / 1000);
        }
        is_slow
    }
}
