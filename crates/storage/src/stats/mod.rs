//! Statistics, command logs and memory accounting. Each worker writes its own counters, and readers
//! sum them.

mod accounting;
mod commandlog;
mod counter;
mod diagnostics;
mod errors;
mod histogram;
mod hot_keys;
mod latency;
mod memory;
mod rates;
mod slots;
mod striped;

pub use accounting::{MemoryAccounting, OverLimitTimer, ScratchThread};
pub use commandlog::{CommandLog, CommandLogEntry, CommandLogKind, truncate_args};
pub use counter::{
    CommandCounts, CommandStats, CommandStatsTable, Counter, KeyspaceCounts, WorkerStats,
};
pub use diagnostics::Diagnostics;
pub use errors::ErrorStats;
pub use histogram::{CoarseHistogram, Distribution, Histogram, LocalHistogram};
pub use hot_keys::{HotKeyOptions, HotKeySample, HotKeySampler, HotKeys, KeyCost};
pub use latency::{LatencyEvents, LatencySample, LatencySeries};
pub use memory::{MemoryUsage, human_bytes};
pub use rates::{RateMetric, Rates};
pub use slots::{SlotCounter, SlotCounters};
pub use striped::{FEW_WORKERS_MAX, StripedCounter, set_stripe, stripe};
