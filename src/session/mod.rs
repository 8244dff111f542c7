//! Client state, and the registry of all clients.
//!
//! A [`Client`] belongs to the worker of its connection, and only that worker changes it. The state
//! that other threads can read, for example for `CLIENT LIST` and `CLIENT KILL`, is in its
//! [`ClientInfo`]. This module performs no socket I/O.

mod admin_memory;
mod client;
mod info;
mod message;
mod registry;

pub use admin_memory::{ADMIN_REPLY_BYTES_MAX, Relay};
pub use client::{
    BlockedState, Client, Multi, Prefixes, QueuedCommand, ReplyMode, RetryState, Subscriptions,
    UnblockReason, WatchedKey,
};
pub use info::{ClientFlags, ClientInfo, ClientNames, REPLY_BUFFER_BYTES_MAX, Trace};
pub use message::{ConnId, Message, PushMessage, PushMode, RelayedClient};
pub use registry::ClientRegistry;
