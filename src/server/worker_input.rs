//! Shows other threads whether a worker has input that it has not looked at.
//!
//! Input is first visible in the worker's poll, then in its buffer of events, and then through a
//! flag. Each stage is set before the previous one is cleared, and readers check them in that
//! order. See `net::event_loop::publish_fence`.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tsubame_base::sys::os::ReadinessProbe;

use super::Server;
use crate::session::Message;

/// Limits [`Server::wait_for_subscriptions`], because a worker may be waiting for its caller.
const BLOCKING_FENCE_MAX: Duration = Duration::from_millis(50);

/// The input state of one worker.
#[repr(align(128))]
pub struct WorkerInput {
    /// The worker's poll. It is readable while it has events.
    pub selector: mio::Registry,
    /// Set when the worker starts.
    pub probe: OnceLock<ReadinessProbe>,
    /// Number of connections that other workers are passing to this one.
    pub incoming: AtomicUsize,
    /// Connections have input that is not parsed, or that includes a subscription.
    has_input: AtomicBool,
    /// Number of *scans*: waits of the worker that have returned events.
    scans: AtomicU64,
}

impl WorkerInput {
    pub fn new(selector: mio::Registry) -> Self {
        let (probe, incoming, has_input, scans) = Default::default();
        Self { selector, probe, incoming, has_input, scans }
    }

    /// Only the worker itself may call this.
    #[inline]
    pub fn set_has_input(&self, has_input: bool) {
        self.has_input.store(has_input, Ordering::Release);
    }

    /// Counts a scan. The worker calls this before it clears the events.
    #[inline]
    pub fn record_scan(&self) {
        self.scans.store(self.scans() + 1, Ordering::Release);
    }

    #[inline]
    pub fn scans(&self) -> u64 {
        self.scans.load(Ordering::Acquire)
    }

    /// Returns `None` if the worker has no unexamined input. Otherwise returns a number of scans
    /// that covers it, which may be too high. `has_events` is the state of the selector, which the
    /// caller has checked before.
    pub fn scans_needed(&self, has_events: bool) -> Option<u64> {
        let is_scanning = self.probe.get().is_some_and(ReadinessProbe::has_events);
        let is_behind = has_events
            || is_scanning
            || self.incoming.load(Ordering::SeqCst) > 0
            || self.has_input.load(Ordering::SeqCst);
        is_behind.then(|| self.scans() + u64::from(is_scanning) + u64::from(has_events))
    }
}

impl Server {
    /// Blocks the worker `me` until the others have executed the subscriptions that have arrived.
    /// For a message whose request has passed no publish fence.
    #[cold]
    pub fn wait_for_subscriptions(&self, me: usize) {
        let (guard, start) = (Arc::new(()), Instant::now());
        for (worker, input) in self.workers.inputs.iter().enumerate().filter(|(id, _)| *id != me) {
            let scans = input.scans_needed(true).unwrap_or(0);
            self.post(worker, Message::Fence { scans, guard: guard.clone() });
        }
        while Arc::strong_count(&guard) > 1 && start.elapsed() < BLOCKING_FENCE_MAX {
            std::thread::sleep(Duration::from_micros(50));
        }
    }

    /// Posts [`Message::Accepted`] or [`Message::Migrated`] to the worker `to`. The input of the
    /// connection stays visible, provided that the sending worker is marked as having input.
    pub fn hand_over(&self, to: usize, message: Message) {
        self.workers.inputs[to].incoming.fetch_add(1, Ordering::SeqCst);
        self.post(to, message);
        self.workers.handovers.fetch_add(1, Ordering::SeqCst);
    }
}
