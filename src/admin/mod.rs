//! The admin port: HTTP for probes, metrics and the dashboard.
//!
//! It has a thread of its own and reads what threads share, so probes and metrics are answered however busy the event
//! loops are. What the dashboard wants of keys it gets as any client does, by commands over a connection ([`link`]),
//! with the rights of the user who has logged in ([`login`]).
//!
//! Knows nothing of shards, and of commands only how they are called.

mod answer;
mod batch;
mod buffer;
mod commands;
mod events;
mod history;
mod link;
mod login;
mod metrics;
mod page;
mod probes;
mod room;
mod service;

pub use service::{Running, StartError, start};

use std::sync::Arc;

use parking_lot::Mutex;

use crate::server::{Pulse, Server};

/// What answers are made from.
struct Admin {
    server: Arc<Server>,
    pulse: Pulse,
    keys: metrics::Keys,
    past: Mutex<page::Past>,
    room: room::Room,
    /// The thread that turns JSON into commands and replies into JSON, which may take longer than a probe can wait.
    commands: tokio::runtime::Handle,
}
