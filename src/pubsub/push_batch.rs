//! Collects push messages and posts them to the workers' mailboxes.

use std::cell::Cell;
use std::sync::Arc;

use smallvec::SmallVec;
use tsubame_base::shard::Mailbox;

use crate::session::{ClientInfo, Message, PushMessage, Recipients, WorkerMailbox};

thread_local! {
    /// While wake-ups are deferred, the workers to wake: a bit for each ID modulo 64.
    static DEFERRED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Push messages that are posted to all their mailboxes atomically.
pub struct PushBatch<'a> {
    mailboxes: &'a [WorkerMailbox],
    /// The hard limit for a client's pending pushes plus its output buffer. 0 means no limit.
    client_bytes_max: u64,
    messages: SmallVec<[(usize, Recipients, PushMessage); 2]>,
}

impl<'a> PushBatch<'a> {
    pub fn new(mailboxes: &'a [WorkerMailbox], client_bytes_max: u64) -> Self {
        Self { mailboxes, client_bytes_max, messages: SmallVec::new() }
    }

    /// Adds a message for the clients in `to`, which must be pinned and sorted by address.
    pub fn add(&mut self, to: &[Arc<ClientInfo>], push: &PushMessage) {
        let (mut rest, bytes) = (to, push.accounted_bytes());
        while let Some(worker) = rest.first().map(|client| client.conn().worker) {
            let same_worker;
            (same_worker, rest) =
                rest.split_at(rest.partition_point(|client| client.conn().worker == worker));
            let mut to = Recipients::with_capacity(same_worker.len());
            let accepting =
                same_worker.iter().filter(|it| it.reserve_push(bytes, self.client_bytes_max));
            to.extend(accepting.map(|client| client.id));
            if !to.is_empty() {
                self.messages.push((usize::from(worker), to, push.clone()));
            }
        }
    }

    /// Posts all added messages. Returns the workers that get any: a bit for each ID modulo 64.
    pub fn post(mut self) -> u64 {
        if self.messages.is_empty() {
            return 0;
        }
        self.messages.sort_by_key(|(worker, ..)| *worker);
        let workers = self.messages.iter().fold(0, |set, (worker, ..)| set | 1 << (worker % 64));
        let messages = self.messages.drain(..);
        Mailbox::post_all(
            self.mailboxes,
            messages.map(|(worker, to, push)| (worker, Message::Push { to, push })),
        );
        match DEFERRED.get() {
            Some(earlier) => DEFERRED.set(Some(earlier | workers)),
            None => wake(self.mailboxes, workers),
        }
        workers
    }
}

/// Makes the messages that this thread posts wake no worker until [`wake_deferred`]. A worker that
/// is woken for the first message of a pipeline would send the messages one at a time.
#[inline]
pub fn defer_wakeups() {
    DEFERRED.set(Some(0));
}

/// Ends [`defer_wakeups`]. Returns `true` if this thread has posted messages since.
#[inline]
pub fn wake_deferred(mailboxes: &[WorkerMailbox]) -> bool {
    let workers = DEFERRED.take().filter(|workers| *workers != 0);
    workers.inspect(|workers| wake(mailboxes, *workers)).is_some()
}

fn wake(mailboxes: &[WorkerMailbox], workers: u64) {
    for (worker, mailbox) in mailboxes.iter().enumerate() {
        if workers >> (worker % 64) & 1 != 0 {
            mailbox.wake_for_messages();
        }
    }
}
