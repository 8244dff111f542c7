//! Reports commands that have run to statistics, logs and monitors. Nothing here affects a reply.

pub(super) mod command_log;
pub(super) mod hot_keys;
pub(super) mod monitor;
pub(super) mod reply_check;
pub(super) mod slot_stats;
