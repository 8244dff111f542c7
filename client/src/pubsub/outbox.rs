//! The buffer between a subscription's task and its reader.
//!
//! It accepts every message. The task bounds it by not reading from the servers while it is full.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::sync::{Notify, mpsc};

use super::{Event, Message};
use crate::addr::NodeAddr;

/// The task's end of the buffer.
pub(super) struct Outbox {
    events: mpsc::UnboundedSender<Event>,
    level: Arc<Level>,
    /// The last gap or move, unless a message has followed it. When many channels are affected at
    /// once, this suppresses the repetitions.
    last_notice: Option<Event>,
    ends_with_gap: bool,
}

/// The reader's end of the buffer.
#[derive(Debug)]
pub(super) struct Inbox {
    events: mpsc::UnboundedReceiver<Event>,
    level: Arc<Level>,
}

#[derive(Debug)]
struct Level {
    bytes: AtomicUsize,
    bytes_max: usize,
    /// Notified when an event leaves the full buffer.
    drained: Notify,
}

impl Outbox {
    pub(super) fn new(bytes_max: usize) -> (Self, Inbox) {
        let (sender, events) = mpsc::unbounded_channel();
        let level = Arc::new(Level { bytes: 0.into(), bytes_max, drained: Notify::new() });
        let inbox = Inbox { events, level: level.clone() };
        (Self { events: sender, level, last_notice: None, ends_with_gap: false }, inbox)
    }

    /// Returns `true` if the task may read another message. The limit is doubled while a call
    /// `awaits_confirmation`, because the confirmation follows the unread messages, and the caller
    /// may be the reader.
    pub(super) fn has_room(&self, awaits_confirmation: bool) -> bool {
        let bytes_max = self.level.bytes_max.saturating_mul(1 + usize::from(awaits_confirmation));
        self.level.bytes.load(Ordering::Acquire) <= bytes_max
    }

    /// Waits until the reader has taken an event from the full buffer.
    pub(super) async fn drained(&self) {
        self.level.drained.notified().await;
    }

    /// Waits until the reader is dropped.
    pub(super) async fn closed(&self) {
        self.events.closed().await;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.events.is_closed()
    }

    pub(super) fn message(&mut self, message: Message) {
        self.last_notice = None;
        self.send(Event::Message(message));
    }

    pub(super) fn gap(&mut self, reason: &Arc<str>) {
        if self.has_room(false) || !self.ends_with_gap {
            self.notice(Event::Gap { reason: reason.clone() });
        }
    }

    pub(super) fn moved(&mut self, to: &NodeAddr) {
        self.notice(Event::Moved { to: to.clone() });
    }

    /// Makes the next gap appear even if it repeats the last one, because it is a new failure.
    pub(super) fn allow_repetition(&mut self) {
        self.last_notice = None;
    }

    fn notice(&mut self, notice: Event) {
        if self.last_notice.replace(notice.clone()).as_ref() != Some(&notice) {
            self.send(notice);
        }
    }

    fn send(&mut self, event: Event) {
        self.ends_with_gap = matches!(event, Event::Gap { .. });
        self.level.bytes.fetch_add(size_bytes(&event), Ordering::AcqRel);
        let _ = self.events.send(event);
    }
}

impl Inbox {
    pub(super) fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        let event = ready!(self.events.poll_recv(cx));
        let bytes = event.as_ref().map_or(0, size_bytes);
        if self.level.bytes.fetch_sub(bytes, Ordering::AcqRel) > self.level.bytes_max {
            self.level.drained.notify_one();
        }
        Poll::Ready(event)
    }
}

fn size_bytes(event: &Event) -> usize {
    let content = match event {
        Event::Message(Message { channel, pattern, payload }) => {
            channel.len() + pattern.as_ref().map_or(0, |it| it.len()) + payload.len()
        }
        _ => 0,
    };
    size_of::<Event>() + content
}
