//! TCP and Unix sockets, with optional TLS, and RESP connections to other servers.
//!
//! This crate does not know about commands or client sessions. `ARCHITECTURE.md` describes the
//! layers.

pub mod peer;
pub mod socket;
pub mod stream;
pub mod ticker;
pub mod tls;

use std::fmt::Display;

/// The start of the warning that [`log_protocol_error`] writes.
pub const PROTOCOL_ERROR_PREFIX: &str = "Protocol error on the link";

/// Logs that this server and `peer`, another server, have not understood each other.
///
/// A link usually recovers by reconnecting, which hides the fault. The test harnesses therefore
/// fail on this warning, and every kind of link must use it.
pub fn log_protocol_error(peer: impl Display, cause: impl Display) {
    tracing::warn!("{PROTOCOL_ERROR_PREFIX} with {peer}: {cause}");
}
