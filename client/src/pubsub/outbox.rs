//! The bounded buffer between a subscription's task and its reader.
//!
//! The task never waits for the reader. A message that does not fit is replaced by a gap event.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::{Event, Message};
use crate::addr::NodeAddr;

/// Maximum number of buffered events.
const BUFFERED_MAX: usize = 1024;

pub(super) struct Outbox {
    events: mpsc::Sender<Event>,
    /// These two must be delivered, in this order, before the next message.
    gap: Option<Arc<str>>,
    moved: Option<NodeAddr>,
    /// The last gap or move, unless a message has followed it. When many channels are affected at
    /// once, this suppresses the repetitions.
    last_notice: Option<Event>,
}

impl Outbox {
    pub(super) fn new() -> (Self, mpsc::Receiver<Event>) {
        let (events, receiver) = mpsc::channel(BUFFERED_MAX);
        (Self { events, gap: None, moved: None, last_notice: None }, receiver)
    }

    pub(super) fn message(&mut self, message: Message) {
        self.last_notice = None;
        if !self.flush() || self.events.try_send(Event::Message(message)).is_err() {
            self.gap = Some("the reader is too slow".into());
        }
    }

    pub(super) fn gap(&mut self, reason: &Arc<str>) {
        if self.is_new(Event::Gap { reason: reason.clone() }) {
            self.gap = Some(reason.clone());
            self.flush();
        }
    }

    pub(super) fn moved(&mut self, to: &NodeAddr) {
        if self.is_new(Event::Moved { to: to.clone() }) {
            self.moved = Some(to.clone());
            self.flush();
        }
    }

    /// Makes the next gap appear even if it repeats the last one, because it is a new failure.
    pub(super) fn allow_repetition(&mut self) {
        self.last_notice = None;
    }

    /// Delivers the pending events as the reader makes room. Returns when the reader is dropped.
    pub(super) async fn closed(&mut self) {
        while !self.flush() && self.events.reserve().await.is_ok() {}
        self.events.closed().await;
    }

    fn is_new(&mut self, notice: Event) -> bool {
        self.last_notice.replace(notice.clone()) != Some(notice)
    }

    /// Delivers the pending events. Returns `true` if none remain.
    fn flush(&mut self) -> bool {
        if let Some(reason) = &self.gap
            && self.events.try_send(Event::Gap { reason: reason.clone() }).is_ok()
        {
            self.gap = None;
        }
        if self.gap.is_none()
            && let Some(to) = &self.moved
            && self.events.try_send(Event::Moved { to: to.clone() }).is_ok()
        {
            self.moved = None;
        }
        self.gap.is_none() && self.moved.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_reader_receives_a_gap_without_a_further_message() {
        let (mut outbox, mut events) = Outbox::new();
        let message = Message { channel: "c".into(), pattern: None, payload: "p".into() };
        (0..=BUFFERED_MAX).for_each(|_| outbox.message(message.clone()));
        let read = async move {
            for _ in 0..BUFFERED_MAX {
                assert_eq!(events.recv().await, Some(Event::Message(message.clone())));
            }
            let last = tokio::time::timeout(std::time::Duration::from_secs(60), events.recv());
            assert!(matches!(last.await, Ok(Some(Event::Gap { .. }))));
        };
        tokio::join!(outbox.closed(), read);
    }
}
