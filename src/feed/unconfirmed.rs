//! Tracks the batches that a stream on another node has, but that its replicas may still lack.

use tsubame_storage::feed::{BatchEnd, Position};

use super::protocol::AppendReply;

/// The end of a batch in the outbox, and the position of the stream after it.
pub(super) type Sent = (BatchEnd, Position);

/// All batches are of one term. Each field stands for the earlier batches too.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    /// It is confirmed once the replicas reach this offset.
    awaited: Option<(Sent, u64)>,
    /// The last batch after that one. It gets an offset from a later reply.
    newest: Option<Sent>,
}

impl Unconfirmed {
    /// Returns the last batch, if any is unconfirmed.
    pub(super) fn last(&self) -> Option<Sent> {
        self.newest.or(self.awaited.map(|(sent, _)| sent))
    }

    /// Takes the reply to a batch, or to a poll. Returns the last batch that it confirms.
    pub(super) fn record(&mut self, batch: Option<BatchEnd>, reply: &AppendReply) -> Option<Sent> {
        if self.last().is_some_and(|(_, position)| position.term != reply.end.term) {
            // The node has refused this batch, and may have lost the others.
            *self = Self::default();
            return None;
        }
        let sent = batch.map(|end| (end, reply.end));
        if reply.replicated_offset == u64::MAX {
            let last = std::mem::take(self).last();
            return sent.or(last);
        }
        let is_reached = |(_, offset): &mut (Sent, u64)| *offset <= reply.replicated_offset;
        let mut confirmed = self.awaited.take_if(is_reached);
        if self.awaited.is_none() {
            self.awaited = self.newest.take().map(|sent| (sent, reply.log_end));
            confirmed = self.awaited.take_if(is_reached).or(confirmed);
        }
        self.newest = sent.or(self.newest);
        confirmed.map(|(sent, _)| sent)
    }
}
