//! Limits the number of admin connections. A new connection may be a probe and must not wait, so at
//! the limit the connection that has been idle longest is closed. This module does not know about
//! HTTP.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::AbortHandle;

/// Maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 256;

/// Maximum number of pinned connections, which cannot be evicted. It is low, so that a new
/// connection survives many later arrivals.
const PINNED_MAX: usize = 64;

/// Tracks the open connections and evicts idle ones.
pub(super) struct ConnectionLimiter {
    slots: Mutex<Vec<(Arc<ConnectionSlot>, AbortHandle)>>,
    pins: Semaphore,
}

/// The time of a connection's last request, or `None` while it is pinned.
#[derive(Debug)]
pub(super) struct ConnectionSlot(Mutex<Option<Instant>>);

/// Protects a connection from eviction until it is dropped.
pub(super) struct PinGuard<'a> {
    slot: &'a ConnectionSlot,
    _permit: SemaphorePermit<'a>,
}

impl ConnectionLimiter {
    pub(super) fn new() -> Self {
        Self { slots: Mutex::default(), pins: Semaphore::new(PINNED_MAX) }
    }

    /// Registers a connection that is served by the task that `spawn` starts. At the limit, first
    /// aborts the task of the connection that has been idle longest.
    pub(super) fn admit(&self, spawn: impl FnOnce(Arc<ConnectionSlot>) -> AbortHandle) {
        let mut slots = self.slots.lock();
        slots.retain(|(_, task)| !task.is_finished());
        let idle = slots.iter().enumerate();
        let idle = idle.filter_map(|(at, (slot, _))| Some(((*slot.0.lock())?, at)));
        if slots.len() >= CONNECTIONS_MAX
            && let Some((_, at)) = idle.min()
        {
            slots.remove(at).1.abort();
        }
        let slot = Arc::new(ConnectionSlot(Mutex::new(Some(Instant::now()))));
        slots.push((slot.clone(), spawn(slot)));
    }

    /// Pins a connection, so that unauthenticated clients cannot get it evicted. Waits while too
    /// many connections are pinned.
    pub(super) async fn pin<'a>(&'a self, slot: &'a ConnectionSlot) -> PinGuard<'a> {
        let permit = self.pins.acquire().await.expect("the semaphore is never closed");
        *slot.0.lock() = None;
        PinGuard { slot, _permit: permit }
    }
}

impl ConnectionSlot {
    /// Marks the connection as the most recently used.
    pub(super) fn touch(&self) {
        *self.0.lock() = Some(Instant::now());
    }
}

impl Drop for PinGuard<'_> {
    fn drop(&mut self) {
        self.slot.touch();
    }
}
