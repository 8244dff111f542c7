//! The periodic work of a worker: expiry, defragmentation and the schedule of its scans.

pub(super) mod defrag;
pub(super) mod expiry;
pub(super) mod lost_slots;
pub(super) mod scans;
pub(super) mod watch;
