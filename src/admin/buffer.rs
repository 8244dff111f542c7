//! Buffers that are charged to the admin port's memory limit for as long as they exist.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::task::JoinSet;

use super::service::Peer;
use crate::server::Server;

/// A charge of up to this size is always granted, so small requests work while the limit is
/// reached. The limit on connections bounds their sum.
const ALWAYS_GRANTED_BYTES: usize = 16 << 10;

/// The connection is closed if the client takes longer than this to read a response.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// A buffer would exceed its own limit or that of the admin port.
#[derive(Debug, thiserror::Error)]
#[error("the admin port's buffers are full; try again later")]
pub(super) struct BufferFull;

impl From<BufferFull> for io::Error {
    fn from(full: BufferFull) -> Self {
        Self::new(io::ErrorKind::OutOfMemory, full)
    }
}

impl From<BufferFull> for (StatusCode, String) {
    fn from(full: BufferFull) -> Self {
        (StatusCode::SERVICE_UNAVAILABLE, full.to_string())
    }
}

/// Bytes that count as admin port memory until this is dropped.
pub(super) struct MemoryCharge {
    server: Arc<Server>,
    bytes: usize,
}

impl MemoryCharge {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self { server: server.clone(), bytes: 0 }
    }

    /// Changes the amount, if the limit allows it.
    pub(super) fn try_resize(&mut self, bytes: usize) -> Result<(), BufferFull> {
        let growth = bytes.saturating_sub(self.bytes) as u64;
        if bytes > ALWAYS_GRANTED_BYTES && growth > self.server.admin_memory_available() {
            return Err(BufferFull);
        }
        self.resize(bytes);
        Ok(())
    }

    /// Changes the amount regardless of the limit.
    pub(super) fn resize(&mut self, bytes: usize) {
        self.server.clients.admin.resize_buffer(self.bytes as u64, bytes as u64);
        self.bytes = bytes;
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// A byte vector whose capacity is charged before it is allocated.
pub(super) struct Buffer {
    bytes: Vec<u8>,
    len_max: usize,
    charge: MemoryCharge,
}

impl Buffer {
    pub(super) fn new(server: &Arc<Server>, len_max: usize) -> Self {
        Self { bytes: Vec::new(), len_max, charge: MemoryCharge::new(server) }
    }

    /// Appends bytes, if the limits allow it.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<(), BufferFull> {
        let len = self.bytes.len() + bytes.len();
        if len > self.len_max {
            return Err(BufferFull);
        }
        if len > self.bytes.capacity() {
            let capacity = len.next_power_of_two().min(self.len_max);
            self.charge.try_resize(capacity)?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Appends `len` bytes regardless of the limits. The caller bounds `len` by other means.
    pub(super) fn push_unlimited<'a>(&mut self, len: usize, parts: impl Iterator<Item = &'a [u8]>) {
        self.charge.resize(self.bytes.capacity().max(self.bytes.len() + len));
        self.bytes.reserve_exact(len);
        parts.for_each(|part| self.bytes.extend_from_slice(part));
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
    }

    /// Turns the buffer into a response. It stays charged until it is sent or the connection ends.
    pub(super) fn into_response(self, content_type: &'static str, peer: &Arc<Peer>) -> Response {
        let (mut timer, peer) = (JoinSet::new(), peer.clone());
        timer.spawn(async move {
            tokio::time::sleep(SEND_TIMEOUT).await;
            peer.close.notify_one();
        });
        let body = Body::from(Bytes::from_owner(InFlightBody { buffer: self, _timer: timer }));
        ([(header::CONTENT_TYPE, content_type)], body).into_response()
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A response body in flight. Dropping it cancels its timeout.
struct InFlightBody {
    buffer: Buffer,
    _timer: JoinSet<()>,
}

impl AsRef<[u8]> for InFlightBody {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_ref()
    }
}
