//! Connections as commands see them: the state of a client, and the registry of all of them.
//!
//! A [`Client`] belongs to the core of its connection, which alone changes it. What others may
//! look at (CLIENT LIST, CLIENT KILL) is in its [`ClientInfo`]. Knows no sockets.

mod admin_memory;
mod client;
mod info;
mod message;
mod registry;

pub use admin_memory::{ADMIN_REPLY_BYTES_MAX, Relay};
pub use client::{
    Blocked, Client, Multi, Prefixes, QueuedCommand, ReplyMode, Subscriptions, WaitEnd, Watched,
};
pub use info::{ClientFlags, ClientInfo, ClientNames, REPLY_ROOM_MAX, Trace};
pub use message::{Caller, ConnId, Ear, Letter, Message};
pub use registry::Registry;
