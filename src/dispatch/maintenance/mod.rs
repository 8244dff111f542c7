//! The work of a worker between commands: expiry, eviction, demotion and defragmentation.

pub(super) mod cron;
pub(super) mod defrag;
pub(super) mod demotion;
pub(super) mod memory;
pub(super) mod watch;
