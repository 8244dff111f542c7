//! TCP and Unix sockets, with optional TLS.
//!
//! This crate does not know about commands or client sessions. `ARCHITECTURE.md` describes the
//! layers.

pub mod socket;
pub mod stream;
pub mod tls;
