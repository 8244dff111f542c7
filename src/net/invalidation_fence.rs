//! Keeps the reply to a write from overtaking the invalidations of client-side caches.
//!
//! Before a worker sends such a reply, it posts a fence to each worker that may have unsent
//! invalidations, and holds the reply until all of them have dropped it. They do so after one
//! attempt to send, so a client that does not read delays no writer. See
//! `docs/internals/pubsub.md`.

use std::sync::{Arc, Weak};

use crate::dispatch::Executor;
use crate::server::NotifyOnDrop;
use crate::session::Message;

/// A wait for other workers to send their invalidations.
#[derive(Debug, Clone)]
pub(super) struct InvalidationFence(Weak<NotifyOnDrop>);

impl InvalidationFence {
    /// Returns `false` if no client has a cache.
    #[inline(always)]
    pub(super) fn may_be_needed(executor: &Executor) -> bool {
        executor.server.engine.store.tracking.has_clients()
    }

    /// Posts a fence behind all invalidations so far, or returns `None` if all have been sent.
    /// Those of other writers count too: only the first write to a cached key causes one.
    pub(super) fn post(executor: &Executor) -> Option<Self> {
        let (server, mut guard) = (&executor.server, None);
        for worker in server.workers.serving.iter() {
            let counts = &server.workers.inputs[worker].invalidations;
            let Some(posted) = counts.unsent_until() else { continue };
            let new = || executor.notify_on_drop(|| Message::LogAdvanced);
            let guard: Arc<NotifyOnDrop> = guard.get_or_insert_with(new).clone();
            server.post(worker, Message::InvalidationFence { posted, guard });
        }
        guard.as_ref().map(|guard| Self(Arc::downgrade(guard)))
    }

    pub(super) fn has_passed(&self) -> bool {
        self.0.strong_count() == 0
    }
}
