//! Tracks the requests and background tasks of a client, so that it can shut down gracefully.
//!
//! This module does not know about connections or routing.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::error::{Error, Result};

/// The time that a request gets to finish after its deadline has passed.
const DEADLINE_SLACK: Duration = Duration::from_millis(100);

/// The admission of requests and the ownership of background tasks.
///
/// `closing` and `in_flight` use sequentially consistent operations. Therefore either a request
/// sees that the client is closing, or [`Lifecycle::drain`] sees the request.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    runtime: Handle,
    closing: Latch,
    in_flight: AtomicUsize,
    /// Notified when the last request ends after `closing` was set.
    drained: Notify,
    origin: Instant,
    /// The latest deadline of any admitted request, in milliseconds after `origin`.
    deadline_max_ms: AtomicU64,
    /// Whether the tasks must stop. Each task holds a receiver until it has ended.
    stopped: watch::Sender<bool>,
}

/// Counts a request as in flight until it is dropped.
#[derive(Debug)]
#[must_use = "the request counts as finished when this is dropped"]
pub(crate) struct Admission<'a>(&'a Lifecycle);

/// A flag that is set once and that tasks can wait for.
#[derive(Debug, Default)]
pub(crate) struct Latch {
    is_set: AtomicBool,
    waiters: Notify,
}

impl Lifecycle {
    /// Creates the lifecycle of a client whose tasks run on the current runtime.
    pub(crate) fn new() -> Self {
        Self {
            runtime: Handle::current(),
            closing: Latch::default(),
            in_flight: AtomicUsize::new(0),
            drained: Notify::new(),
            origin: Instant::now(),
            deadline_max_ms: AtomicU64::new(0),
            stopped: watch::Sender::new(false),
        }
    }

    /// Admits a request that ends by `deadline`. Returns [`Error::Closed`] once the client closes.
    pub(crate) fn admit(&self, deadline: Instant) -> Result<Admission<'_>> {
        if self.closing.is_set() {
            return Err(Error::Closed);
        }
        let deadline_ms = (deadline - self.origin).as_millis().try_into().unwrap_or(u64::MAX);
        // The load avoids a contended write for most requests.
        if deadline_ms > self.deadline_max_ms.load(Ordering::Relaxed) {
            self.deadline_max_ms.fetch_max(deadline_ms, Ordering::Relaxed);
        }
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        let admission = Admission(self);
        if self.closing.is_set() { Err(Error::Closed) } else { Ok(admission) }
    }

    /// Waits until the client starts to close.
    pub(crate) async fn closing(&self) {
        self.closing.wait().await;
    }

    /// Refuses new requests and waits for those in flight.
    ///
    /// A future that is no longer polled never finishes. The wait therefore ends at the latest
    /// deadline of any request, or after `wait_min` if that is later.
    pub(crate) async fn drain(&self, wait_min: Duration) {
        self.closing.set();
        let drained = self.drained.notified();
        if self.in_flight.load(Ordering::SeqCst) > 0 {
            let latest = Duration::from_millis(self.deadline_max_ms.load(Ordering::Relaxed));
            let limit = (self.origin + latest).max(Instant::now() + wait_min);
            let _ = timeout_at(limit + DEADLINE_SLACK, drained).await;
        }
    }

    /// Spawns a task that [`Lifecycle::stop`] cancels.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut stopped = self.stopped.subscribe();
        self.runtime.spawn(async move {
            tokio::select! {
                biased;
                _ = stopped.wait_for(|is_stopped| *is_stopped) => {}
                () = task => {}
            }
        });
    }

    /// Spawns a task that has its own way to stop. [`Lifecycle::join`] waits for it.
    pub(crate) fn spawn_uncancelled(&self, task: impl Future<Output = ()> + Send + 'static) {
        let running = self.stopped.subscribe();
        self.runtime.spawn(async move {
            task.await;
            drop(running);
        });
    }

    /// Cancels the background tasks.
    pub(crate) fn stop(&self) {
        self.stopped.send_replace(true);
    }

    /// Waits until all background tasks have ended.
    pub(crate) async fn join(&self) {
        self.stopped.closed().await;
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        if self.0.in_flight.fetch_sub(1, Ordering::SeqCst) == 1 && self.0.closing.is_set() {
            self.0.drained.notify_waiters();
        }
    }
}

impl Latch {
    pub(crate) fn set(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        self.waiters.notify_waiters();
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    pub(crate) async fn wait(&self) {
        // This future receives `notify_waiters` from the moment that it is created.
        let notified = self.waiters.notified();
        if !self.is_set() {
            notified.await;
        }
    }
}
