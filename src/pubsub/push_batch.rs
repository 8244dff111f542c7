//! Collects push messages and posts them to the workers' mailboxes.

use std::sync::Arc;

use tsubame_base::shard::Mailbox;

use crate::session::{ClientInfo, Message, PushMessage, WorkerMailbox};

/// Push messages that are posted to all their mailboxes atomically.
pub struct PushBatch<'a> {
    mailboxes: &'a [WorkerMailbox],
    /// The hard limit for a client's pending pushes plus its output buffer. 0 means no limit.
    client_bytes_max: u64,
    messages: Vec<(usize, Message)>,
}

impl<'a> PushBatch<'a> {
    pub fn new(mailboxes: &'a [WorkerMailbox], client_bytes_max: u64) -> Self {
        Self { mailboxes, client_bytes_max, messages: Vec::new() }
    }

    /// Adds a message for the clients in `to`, which must be pinned and sorted by address.
    pub fn add(&mut self, to: &[Arc<ClientInfo>], push: &PushMessage) {
        for same_worker in to.chunk_by(|a, b| a.conn().worker == b.conn().worker) {
            let accepts_push = |client: &&Arc<ClientInfo>| {
                client.reserve_push(push.accounted_bytes(), self.client_bytes_max)
            };
            let to: Vec<_> =
                same_worker.iter().filter(accepts_push).map(|client| client.conn()).collect();
            if !to.is_empty() {
                let message = Message::Push { to, push: push.clone() };
                self.messages.push((usize::from(same_worker[0].conn().worker), message));
            }
        }
    }

    /// Posts all added messages.
    pub fn post(mut self) {
        if !self.messages.is_empty() {
            self.messages.sort_by_key(|(worker, _)| *worker);
            Mailbox::post_all(self.mailboxes, self.messages);
        }
    }
}
