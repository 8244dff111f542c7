//! The work of a worker between commands: expiry, compaction, eviction and defragmentation.

pub(super) mod compaction;
pub(super) mod cron;
pub(super) mod defrag;
pub(super) mod memory;
pub(super) mod pressure;
pub(super) mod quotas;
pub(super) mod scans;
pub(super) mod watch;
