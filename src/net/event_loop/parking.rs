//! Lets a worker that is not active sleep without a timeout. See
//! `docs/internals/connection-migration.md`.

use tsubame_base::sys::allocator;
use tsubame_types::codec;

use super::EventLoop;

/// An unused worker runs its cron for this long, which shrinks its buffers twice.
const UNUSED_MS: u64 = 1100;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Parking {
    #[default]
    Used,
    /// Since this Unix time.
    Unused(u64),
    /// Until the next event or message.
    Parked,
}

impl EventLoop {
    pub(super) fn is_active(&self) -> bool {
        self.executor.worker_id < self.executor.server.workers.active_count()
    }

    /// Called at the end of the cron.
    pub(super) fn park_if_unused(&mut self) {
        let now_ms = self.executor.now_ms;
        self.parking = match self.parking {
            _ if self.is_active() || self.needs_cron() => Parking::Used,
            Parking::Unused(since_ms) if since_ms.abs_diff(now_ms) < UNUSED_MS => return,
            Parking::Unused(_) => {
                self.executor.server.scripting.release(self.executor.worker_id);
                codec::release_thread_caches();
                allocator::flush_thread_cache();
                Parking::Parked
            }
            Parking::Used | Parking::Parked => Parking::Unused(now_ms),
        };
    }

    fn needs_cron(&self) -> bool {
        self.conns.len() > 0
            || !self.scheduler.is_empty()
            || !self.background_tasks.is_empty()
            || !self.tasks.is_empty()
            || !self.ended_waits.is_empty()
            || !self.stale_watches.is_empty()
            || !self.executor.effects.ready.is_empty()
            || !self.failed_listeners.is_empty()
            || self.executor.worker.eviction.must_poll()
    }
}
