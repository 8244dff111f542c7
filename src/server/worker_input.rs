//! Keeps a `PUBLISH` from overtaking a `SUBSCRIBE` that a delayed worker has not read yet.
//!
//! Some clients, such as Celery's result backend, do not wait for the reply to `SUBSCRIBE` before
//! they cause the message. A single thread handles requests in about their order of arrival, so
//! that works on Redis. Here, a message without receivers waits for every worker that is behind.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use smallvec::SmallVec;
use tsubame_base::protocol::Args;
use tsubame_base::sys::os::have_events;

use super::command::Command;
use super::{Client, Server};
use crate::session::Message;

/// A worker is behind if its current loop iteration has taken this long.
const BEHIND_US: u64 = 500;

/// A client's wait for other workers. It covers all requests that the client had sent by then.
#[derive(Debug, Default)]
pub(super) struct PublishFence {
    received_bytes: u64,
    /// Each awaited worker keeps a strong reference for one whole loop iteration.
    pending: Weak<RetryOnDrop>,
}

struct RetryOnDrop {
    server: Arc<Server>,
    worker: usize,
}

impl Drop for RetryOnDrop {
    fn drop(&mut self) {
        self.server.post(self.worker, Message::Retry);
    }
}

impl Server {
    /// Returns `true` if the command publishes a message that has no receivers.
    pub fn is_unheard(&self, command: &Command, args: &Args<'_>) -> bool {
        let is_sharded = !command.spec.keys.is_empty();
        command.spec.publishes() && self.messaging.pubsub.receivers(is_sharded, args.at(1)) == 0
    }

    /// Returns `true` if the client has to wait for workers that are behind. Its worker then
    /// receives [`Message::Retry`].
    pub fn awaits_other_workers(self: &Arc<Self>, client: &mut Client) -> bool {
        let (fence, worker) = (&mut client.publish_fence, usize::from(client.conn.worker));
        let received_bytes = client.info.net_in.load(Ordering::Relaxed);
        if fence.pending.strong_count() == 0 && fence.received_bytes != received_bytes {
            fence.received_bytes = received_bytes;
            let mut pending = None;
            for other in self.delayed_workers(worker) {
                let new = || Arc::new(RetryOnDrop { server: self.clone(), worker });
                let pending = pending.get_or_insert_with(new);
                fence.pending = Arc::downgrade(pending);
                self.post(other, Message::Fence(pending.clone()));
            }
            return pending.is_some();
        }
        fence.pending.strong_count() > 0
    }

    /// Returns the workers other than `me` that are in a long iteration, or have been woken by
    /// input and are not running yet.
    fn delayed_workers(&self, me: usize) -> SmallVec<[usize; 4]> {
        if self.worker_count() == 1 {
            return SmallVec::new();
        }
        let has_input = have_events(&self.workers.selectors);
        let is_behind = |other: &usize| match self.workers.stats[*other].busy_since.get() {
            0 => has_input[*other],
            since => self.clock.delta_as_nanos(since, self.clock.raw()) >= BEHIND_US * 1000,
        };
        (0..self.worker_count()).filter(|other| *other != me).filter(is_behind).collect()
    }
}
