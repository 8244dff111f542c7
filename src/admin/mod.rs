//! The admin port: an HTTP server for probes, metrics and the dashboard.
//!
//! It runs on its own thread and reads shared state, so probes and metrics work while the workers
//! are busy. The dashboard accesses keys like any other client: it sends commands over an internal
//! connection ([`loopback`]) with the permissions of the authenticated user ([`auth`]). Commands
//! for another node of the cluster go to that node's client port ([`forward`]).
//!
//! This module does not access shards or command handlers directly.

mod auth;
mod batch;
mod buffer;
mod commands;
mod dashboard;
mod events;
mod forward;
mod history;
mod limiter;
mod loopback;
mod metrics;
mod probes;
mod reply_json;
mod service;

pub use service::{AdminThreads, StartError, start};

use std::sync::Arc;

use parking_lot::Mutex;

use crate::server::{Server, Watchdog};

/// State shared by all HTTP handlers.
struct AdminServer {
    server: Arc<Server>,
    watchdog: Watchdog,
    key_counts: metrics::KeyCountCache,
    recorder: Mutex<dashboard::Recorder>,
    limiter: limiter::ConnectionLimiter,
    /// One permit for each connection to another node.
    forward_permits: tokio::sync::Semaphore,
    /// The thread that translates between JSON and RESP. It is separate so that large requests do
    /// not delay probes.
    command_runtime: tokio::runtime::Handle,
}
