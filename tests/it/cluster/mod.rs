//! Clusters of real processes: membership, slots and failover.

pub(crate) mod failover;
mod healing;
pub(crate) mod nodes;
mod redis_cli;
mod replica_wait;
mod rolling_restart;
mod scan;
mod slot_memory;
pub(crate) mod slots;
