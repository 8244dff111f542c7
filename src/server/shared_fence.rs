//! Lets one publish fence serve all workers that need one. See `net::event_loop::publish_fence`.
//!
//! A fence checks every worker that has connections. If each of N workers posted its own, they would
//! exchange N² messages. Instead, one fence runs at a time. A worker that finds it running waits for
//! the next one, which starts after its requests have arrived and is therefore as good as its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;

use super::Server;
use crate::session::Message;

/// The state of the shared fence.
#[derive(Default)]
pub struct SharedFence {
    /// The guards of the workers that wait for the next fence. `None` while no fence is running.
    waiting: CachePadded<Mutex<Option<Vec<Arc<NotifyOnDrop>>>>>,
    /// The tick at which a recent fence of any worker started, if it has passed.
    passed_at: CachePadded<AtomicU64>,
}

/// A worker's reference to the server. Cloning it does not write the count that all workers share.
pub struct WorkerHandle {
    pub server: Arc<Server>,
    pub worker: usize,
}

/// Posts a message to a worker when it is dropped.
pub struct NotifyOnDrop {
    pub to: Arc<WorkerHandle>,
    pub message: fn() -> Message,
}

/// The running fence. Each worker that it waits for has a reference.
struct RunningFence {
    handle: Arc<WorkerHandle>,
    served: Vec<Arc<NotifyOnDrop>>,
}

impl SharedFence {
    #[inline]
    pub fn passed_at(&self) -> u64 {
        self.passed_at.load(Ordering::Acquire)
    }

    pub fn record_passed(&self, started_at: u64) {
        self.passed_at.fetch_max(started_at, Ordering::Release);
    }

    /// Keeps the result of `guard` until all workers other than `me` have executed the subscriptions
    /// that have arrived by now. Does not call it if they have done so already.
    pub fn join(&self, server: &Server, me: usize, guard: impl FnOnce() -> Arc<NotifyOnDrop>) {
        let mut waiting = self.waiting.lock();
        if let Some(waiting) = &mut *waiting {
            return waiting.push(guard());
        }
        *waiting = Some(Vec::new());
        drop(waiting);
        match &server.workers_behind(Some(me))[..] {
            [] => self.start_next(server),
            behind => post(server, behind, vec![guard()]),
        }
    }

    /// Follows a fence that has passed with one for the workers that have joined meanwhile.
    fn start_next(&self, server: &Server) {
        while let Some(served) = self.take_waiting() {
            let behind = server.workers_behind(None);
            if !behind.is_empty() {
                return post(server, &behind, served);
            }
        }
    }

    /// Returns `None`, and lets the next worker start a fence itself, if none is waiting.
    fn take_waiting(&self) -> Option<Vec<Arc<NotifyOnDrop>>> {
        let mut waiting = self.waiting.lock();
        let served = waiting.take().filter(|it| !it.is_empty())?;
        *waiting = Some(Vec::new());
        Some(served)
    }
}

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.to.server.post(self.to.worker, (self.message)());
    }
}

impl Drop for RunningFence {
    fn drop(&mut self) {
        self.served.clear();
        let server = &self.handle.server;
        server.workers.fence.start_next(server);
    }
}

/// Posts a fence to the workers that are `behind`. Neither list may be empty.
fn post(server: &Server, behind: &[(usize, u64)], served: Vec<Arc<NotifyOnDrop>>) {
    let fence = Arc::new(RunningFence { handle: served[0].to.clone(), served });
    // The last message gets the original, so that this call never ends the fence and recurses.
    for (&(worker, scans), guard) in behind.iter().zip(std::iter::repeat_n(fence, behind.len())) {
        server.post(worker, Message::Fence { scans, guard });
    }
}
