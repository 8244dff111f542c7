//! TCP and Unix sockets, with optional TLS, and RESP connections to other servers.
//!
//! This crate does not know about commands or client sessions. `ARCHITECTURE.md` describes the
//! layers.

pub mod peer;
pub mod socket;
pub mod stream;
pub mod tls;
