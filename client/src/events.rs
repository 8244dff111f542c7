//! Delivers topology events to listeners.
//!
//! The client never waits for a listener. Each listener has a bounded queue, and a slow one
//! receives the number of events that it missed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::addr::NodeAddr;
use crate::client::Client;
use crate::slot::Slot;

/// Maximum number of events queued per listener.
const BUFFERED_MAX: usize = 256;

/// A change in the cluster that the client has observed. See [`Client::topology_events`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::TopologyEvent;
/// fn log(event: TopologyEvent) {
///     match event {
///         TopologyEvent::Down { node, cause } => println!("{node} is down: {cause}"),
///         TopologyEvent::SlotsMoved(slots) => println!("{} slots moved", slots.len()),
///         other => println!("{other:?}"),
///     }
/// }
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopologyEvent {
    /// The client adopted a new topology.
    Adopted {
        /// The [`version`](crate::Snapshot::version) of the new topology.
        version: u64,
        /// The nodes that were added.
        joined: Arc<[NodeAddr]>,
        /// The nodes that were removed.
        left: Arc<[NodeAddr]>,
    },
    /// These slots have a new owner, according to a topology refresh, a redirection or a detected
    /// failover.
    SlotsMoved(Arc<[Slot]>),
    /// A failover happened. In a cluster, a replica responded as the primary of its shard while the
    /// old primary was unreachable. With Sentinel, the sentinels named a new primary.
    Promoted {
        /// The old primary.
        from: NodeAddr,
        /// The new primary.
        to: NodeAddr,
    },
    /// At least two consecutive connection attempts to a node failed.
    Down {
        /// The address of the node.
        node: NodeAddr,
        /// Why the last attempt failed.
        cause: Arc<str>,
    },
    /// The client reconnected to a node that was down.
    Up {
        /// The address of the node.
        node: NodeAddr,
    },
    /// This many events were dropped because the listener was too slow.
    Missed(u64),
}

/// A stream of [`TopologyEvent`]s. It buffers up to 256 events and ends when the client is closed
/// or dropped.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let mut events = client.topology_events();
/// drop(client);
/// assert_eq!(events.next().await, None);
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct TopologyEvents {
    queue: mpsc::Receiver<TopologyEvent>,
}

#[derive(Debug)]
struct Listener {
    queue: mpsc::Sender<TopologyEvent>,
    missed: u64,
}

/// Broadcasts topology events to all listeners.
#[derive(Debug, Default)]
pub(crate) struct EventBus {
    /// `None` once the client is closed.
    listeners: Mutex<Option<Vec<Listener>>>,
}

impl EventBus {
    pub(crate) fn new() -> Self {
        Self { listeners: Mutex::new(Some(Vec::new())) }
    }

    pub(crate) fn subscribe(&self) -> TopologyEvents {
        let (tx, queue) = mpsc::channel(BUFFERED_MAX);
        if let Some(listeners) = &mut *self.listeners.lock() {
            listeners.push(Listener { queue: tx, missed: 0 });
        }
        TopologyEvents { queue }
    }

    pub(crate) fn emit(&self, event: &TopologyEvent) {
        if let Some(listeners) = &mut *self.listeners.lock() {
            listeners.retain_mut(|listener| listener.send(event));
        }
    }

    pub(crate) fn close(&self) {
        self.listeners.lock().take();
    }
}

impl Listener {
    /// Queues `event`, or counts it as missed. Returns `false` if the receiver was dropped.
    fn send(&mut self, event: &TopologyEvent) -> bool {
        if self.missed > 0 && self.queue.try_send(TopologyEvent::Missed(self.missed)).is_ok() {
            self.missed = 0;
        }
        if self.missed > 0 {
            self.missed += 1;
            return !self.queue.is_closed();
        }
        match self.queue.try_send(event.clone()) {
            Ok(()) => true,
            Err(TrySendError::Full(_)) => {
                self.missed = 1;
                true
            }
            Err(TrySendError::Closed(_)) => false,
        }
    }
}

impl TopologyEvents {
    /// Waits for the next event. Returns `None` after the client has been closed or dropped.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut events = client.topology_events();
    /// drop(client);
    /// assert_eq!(events.next().await, None, "the stream has ended");
    /// # Ok(()) });
    /// ```
    pub async fn next(&mut self) -> Option<TopologyEvent> {
        self.queue.recv().await
    }
}

impl Stream for TopologyEvents {
    type Item = TopologyEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<TopologyEvent>> {
        self.queue.poll_recv(cx)
    }
}

impl Client {
    /// Returns a stream of future topology events, such as slot migrations and node failures.
    /// Listening sends no requests to the servers.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut events = client.topology_events();
    /// let watching = tokio::spawn(async move {
    ///     while let Some(event) = events.next().await {
    ///         println!("{event:?}");
    ///     }
    /// });
    /// # drop(watching); Ok(()) });
    /// ```
    pub fn topology_events(&self) -> TopologyEvents {
        self.core().events.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_listener_receives_the_number_of_missed_events() {
        let events = EventBus::new();
        let mut slow = events.subscribe();
        let up = |port| TopologyEvent::Up { node: NodeAddr::new("h", port) };
        let sent = BUFFERED_MAX as u16 + 10;
        (1..=sent).for_each(|port| events.emit(&up(port)));
        for port in 1..=BUFFERED_MAX as u16 {
            assert_eq!(slow.next().await, Some(up(port)));
        }
        events.emit(&up(1));
        assert_eq!(slow.next().await, Some(TopologyEvent::Missed(10)));
        assert_eq!(slow.next().await, Some(up(1)));
        events.close();
        assert_eq!(slow.next().await, None);
        assert_eq!(events.subscribe().next().await, None, "a closed client emits no events");
    }
}
