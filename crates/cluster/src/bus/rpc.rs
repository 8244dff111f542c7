//! Request-response connections between Tsubame nodes. They share the port, the TLS settings and
//! the authentication of the bus.
//!
//! ```text
//! connection: "TSrp" frame...
//! frame:      length (u32, big-endian), payload
//! ```
//!
//! This module does not know the contents of a payload.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;

use super::auth::AuthError;
use super::channel::{Channel, Reader, Writer};
use super::link::{Target, open_stream};
use super::{BusHost, connect_timeout};
use crate::state::{Handshake, Proof};

/// Takes the place of the signature of a bus message.
pub(super) const MAGIC: [u8; 4] = *b"TSrp";

const FORBIDDEN: &str = "authentication is now required";

/// A connection that carries frames. After an error or a cancelled call, it must be dropped.
pub struct RpcStream {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
    /// Completes when the authentication policy no longer allows this connection.
    pub(super) forbidden: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl RpcStream {
    /// Connects to the bus port of a node, from the address `source`. The caller sets the timeout.
    pub async fn connect(
        host: &dyn BusHost,
        source: Option<IpAddr>,
        (ip, port): (String, u16),
    ) -> io::Result<Self> {
        let (timeout, tls, policy) = (connect_timeout(host), host.tls(), host.auth_policy());
        let target =
            Target { ip, port, source, timeout, tls, policy, handshake: Handshake::Optional };
        let channel =
            Channel::open(|| open_stream(&target), target.policy.clone(), target.handshake);
        let channel = channel.await.map_err(|error| match error {
            // The kind tells a process that has ended from a host that is unreachable.
            AuthError::Io(error) => error,
            error => io::Error::other(error),
        })?;
        let forbidden = Box::pin(channel.wait_until_forbidden());
        let (reader, mut writer) = channel.split();
        writer.write_all(&MAGIC).await?;
        Ok(Self { reader, writer, forbidden })
    }

    /// Returns `true` if the peer has proved that it has `cluster-bus-secret` or a password.
    pub fn is_authenticated(&self) -> bool {
        self.reader.proof() != Proof::None
    }

    pub async fn send(&mut self, payload: &[u8]) -> io::Result<()> {
        let len = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let frame = [&len.to_be_bytes(), payload].concat();
        tokio::select! {
            biased;
            () = &mut self.forbidden => Err(io::Error::other(FORBIDDEN)),
            result = self.writer.write_all(&frame) => result,
        }
    }

    /// Returns the next payload. Fails if it is longer than `bytes_max`.
    pub async fn receive(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let read = async {
            let mut bytes = Vec::new();
            self.reader.fill(&mut bytes, 4).await.map_err(io::Error::other)?;
            let len = bytes.drain(..).fold(0, |len, byte| len << 8 | usize::from(byte));
            if len > bytes_max {
                let cause = format!("a frame of {len} bytes is too long");
                tsubame_transport::log_protocol_error("a cluster node", &cause);
                return Err(io::Error::other(cause));
            }
            self.reader.fill(&mut bytes, len).await.map_err(io::Error::other)?;
            Ok(bytes)
        };
        tokio::select! {
            biased;
            () = &mut self.forbidden => Err(io::Error::other(FORBIDDEN)),
            result = read => result,
        }
    }
}
