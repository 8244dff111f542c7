//! Tsubame: a multi-threaded, Redis-compatible, clustered in-memory key-value server.

pub mod admin;
pub mod app;
pub mod archive;
pub mod backup;
pub mod cli;
pub mod commands;
pub mod crash;
pub mod dispatch;
pub mod feed;
pub mod logging;
pub mod memory_policy;
pub mod migration;
pub mod net;
pub mod node;
pub mod persistence;
pub mod process;
pub mod pubsub;
pub mod replication;
pub mod sentinel;
pub mod server;
pub mod session;
pub mod tiering;
