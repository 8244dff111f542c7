//! The part of a client's state that all threads can read, the registry of all clients, and the
//! messages between threads.
//!
//! This module performs no socket I/O and does not know commands. The state that only the worker of
//! a connection uses is `server::Client`.

mod info;
mod message;
mod port_memory;
mod registry;

pub use info::{ClientFlags, ClientInfo, ClientNames, Pin, REPLY_BUFFER_BYTES_MAX, Trace};
pub use message::{
    ConnId, Message, PushMessage, PushMode, Recipients, RelayedClient, WorkerMailbox,
};
pub use port_memory::{ADMIN_REPLY_BYTES_MAX, Relay};
pub use registry::ClientRegistry;
