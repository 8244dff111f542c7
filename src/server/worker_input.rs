//! What publishers and writers need to see of another worker's input. See
//! `net::event_loop::publish_fence` and `net::invalidation_fence`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_utils::CachePadded;
use smallvec::SmallVec;
use tsubame_base::shard::InputState;
use tsubame_base::sys::os::{ReadinessProbe, have_events};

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
    pub state: InputState,
    /// Apart from `state`, which changes in every iteration.
    pub invalidations: CachePadded<InvalidationCounts>,
}

/// Counts the batches of invalidations for the clients of one worker.
#[derive(Default)]
pub struct InvalidationCounts {
    posted: AtomicU64,
    /// The first batches that the worker is known to have passed to the sockets.
    sent: AtomicU64,
}

impl InvalidationCounts {
    /// Counts a batch that is in the mailbox already.
    pub fn record_posted(&self) {
        self.posted.fetch_add(1, Ordering::Release);
    }

    pub fn record_sent(&self, posted: u64) {
        self.sent.fetch_max(posted, Ordering::Release);
    }

    /// Returns the number of posted batches, unless all have been sent.
    pub fn unsent_until(&self) -> Option<u64> {
        Some(self.posted.load(Ordering::Acquire))
            .filter(|it| *it > self.sent.load(Ordering::Acquire))
    }
}

impl WorkerInput {
    pub fn new(selector: mio::Registry) -> Self {
        Self {
            selector,
            probe: OnceLock::new(),
            state: InputState::default(),
            invalidations: CachePadded::default(),
        }
    }

    /// See [`InputState::scans_needed`]. `has_events` is the state of the selector, which the caller
    /// has checked before.
    pub fn scans_needed(&self, has_events: bool) -> Option<u64> {
        let is_scanning = self.probe.get().is_some_and(ReadinessProbe::has_events);
        self.state.scans_needed(has_events, is_scanning)
    }
}

impl Server {
    /// Returns the workers other than `skipped` that have unexamined input, each with the number of
    /// scans that covers it.
    pub fn workers_behind(&self, skipped: Option<usize>) -> SmallVec<[(usize, u64); 8]> {
        let inputs = &self.workers.inputs;
        let others = self.workers.serving.iter().filter(|worker| Some(*worker) != skipped);
        let others: SmallVec<[usize; 64]> = others.collect();
        if others.is_empty() {
            return SmallVec::new();
        }
        let have_events = have_events(others.iter().map(|worker| &inputs[*worker].selector));
        InputState::finish_poll_check();
        let behind = |(&worker, has_events): (&usize, bool)| {
            inputs[worker].scans_needed(has_events).map(|scans| (worker, scans))
        };
        others.iter().zip(have_events).filter_map(behind).collect()
    }

    /// Returns a number that changes if a connection may have escaped [`Server::workers_behind`].
    #[inline]
    pub fn connection_moves(&self) -> u64 {
        self.workers.handovers.count() + self.workers.serving.arrivals()
    }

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
    /// connection stays visible, provided that the sending worker is marked as having input, and has
    /// added the connection to the count of `to`.
    pub fn hand_over(&self, to: usize, message: Message) {
        self.workers.serving.insert(to);
        self.workers.handovers.record(&self.workers.inputs[to].state, || self.post(to, message));
    }
}
