//! Primaries and replicas outside a cluster.

mod data_guard;
mod faults;
pub(crate) mod full_sync;
pub(crate) mod links;
mod primary_settings;
mod sentinel;
mod unsupported_commands;
