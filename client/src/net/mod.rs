//! Opens connections: name resolution, TCP, Unix sockets, TLS and the handshake.
//!
//! All connections to servers are opened here, so that the settings apply to all of them. This
//! module does not know about routing or requests.

mod dial;
mod error;
mod resolve;
mod stream;
#[cfg(feature = "tls")]
mod tls;
#[cfg(feature = "tls")]
mod verifier;

pub(crate) use dial::{ConnectOptions, Connection, ServerId, dial};
pub(crate) use error::NodeError;
pub use resolve::Resolver;
pub(crate) use resolve::SharedResolver;
pub(crate) use stream::Stream;
#[cfg(feature = "tls")]
pub use tls::Tls;
