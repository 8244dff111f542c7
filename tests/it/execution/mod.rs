//! Atomicity, isolation and ordering of commands on several workers.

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
