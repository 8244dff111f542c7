//! Atomicity, isolation and ordering of commands on several workers.

mod active_workers;
mod batched_io;
pub(crate) mod blocked_clients;
mod connection_migration;
mod fairness;
mod fast_paths;
mod invalidation_order;
mod isolation;
mod offloading;
mod pubsub_delivery;
mod pubsub_order;
mod safety;
mod transactions;
