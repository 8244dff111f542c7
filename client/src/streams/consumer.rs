//! The public interface of a consumer. `reader` decides which commands to send.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use parking_lot::Mutex;

use super::reader::{Membership, Reader, Settings};
use super::{Entry, StreamId};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::replicas::ReadFrom;

impl Client {
    /// Returns a builder for the consumer `name` in the consumer group `group` of the stream `key`.
    /// See the [streams guide](crate::guide::streams) for an example.
    ///
    /// Each running consumer needs its own name. Reuse the name after a restart, so that the
    /// consumer receives its pending entries immediately.
    pub fn consumer(
        &self,
        key: impl AsRef<[u8]>,
        group: impl AsRef<[u8]>,
        name: impl AsRef<[u8]>,
    ) -> ConsumerBuilder {
        let membership = Membership {
            client: self.clone(),
            key: Bytes::copy_from_slice(key.as_ref()),
            group: Bytes::copy_from_slice(group.as_ref()),
            name: Bytes::copy_from_slice(name.as_ref()),
        };
        ConsumerBuilder { membership, start: Some(StreamId::ZERO), settings: Settings::default() }
    }
}

/// Configures and starts a [`Consumer`]. Created by [`Client::consumer`].
#[derive(Debug, Clone)]
#[must_use = "call start() to create the consumer"]
pub struct ConsumerBuilder {
    membership: Membership,
    /// The ID after which a new group starts. `None` is the end of the stream.
    start: Option<StreamId>,
    settings: Settings,
}

impl ConsumerBuilder {
    /// Makes a new group start after `id`. By default, it starts at the beginning of the stream. An
    /// existing group keeps its position.
    pub fn start_after(mut self, id: StreamId) -> Self {
        self.start = Some(id);
        self
    }

    /// Makes a new group skip the entries that exist when [`start`](Self::start) is called. An
    /// existing group keeps its position.
    pub fn start_at_end(mut self) -> Self {
        self.start = None;
        self
    }

    /// Sets the maximum number of entries that the consumer requests at once and buffers. It must
    /// not be 0. Default: 10.
    pub fn batch_size(mut self, entries: u32) -> Self {
        self.settings.batch_size = entries;
        self
    }

    /// Sets how long an entry must have been pending since its last delivery before the consumer
    /// claims it. The precision is one millisecond. Default: 60 seconds.
    ///
    /// Choose a time longer than a whole batch takes to process. Otherwise, consumers claim entries
    /// that are still being processed.
    pub fn claim_idle(mut self, idle: Duration) -> Self {
        self.settings.claim_idle = idle;
        self
    }

    /// Sets the time between two scans for entries to claim. It must not be zero. Default: 5
    /// seconds.
    pub fn claim_interval(mut self, interval: Duration) -> Self {
        self.settings.claim_interval = interval;
        self
    }

    /// Sets how long [`Consumer::next`] keeps retrying after a transient error before it returns an
    /// error. The limit is checked after each failed attempt. Default: 60 seconds.
    pub fn retry_timeout(mut self, timeout: Duration) -> Self {
        self.settings.retry_timeout = timeout;
        self
    }

    /// Creates the stream and the group if they do not exist, and returns the consumer.
    ///
    /// Returns [`Error::Config`] if the batch size or the claim interval is zero. Otherwise, it
    /// fails like any command within the client's timeout, for example with `WRONGTYPE`.
    pub async fn start(self) -> Result<Consumer> {
        if self.settings.batch_size == 0 {
            return Err(Error::Config("the batch size of a consumer must not be 0".into()));
        }
        if self.settings.claim_interval.is_zero() {
            return Err(Error::Config("the claim interval of a consumer must not be 0".into()));
        }
        let membership = Arc::new(self.membership);
        let start = match self.start {
            Some(id) => id,
            // With `$`, a group that has to be created again would skip the entries added since.
            None => {
                let newest = membership.client.xrevrange(&membership.key, "+", "-").count(1);
                let newest = newest.read_from(ReadFrom::Primary).await?;
                newest.first().map_or(StreamId::ZERO, |entry| entry.id)
            }
        };
        membership.create_group(start).await?;
        let reader = Reader::new(membership.clone(), self.settings, start);
        let buffer = Vec::new().into_iter();
        Ok(Consumer { membership, buffer, fetch: Mutex::new(fetch(reader)) })
    }
}

/// A member of a consumer group, with at-least-once delivery. Created by [`Client::consumer`].
/// Requires Redis 6.2 or later.
///
/// The consumer first delivers its own pending entries. It then waits for new entries, and
/// periodically claims entries that have been pending for too long. An entry is delivered again
/// until the application acknowledges it. See the [streams guide](crate::guide::streams).
///
/// The consumer has no background task. It requests a batch only when it is polled and its buffer
/// is empty. Dropping it leaves its buffered and unacknowledged entries pending.
///
/// As a [`Stream`], it yields the results of [`next`](Self::next) and never ends.
pub struct Consumer {
    membership: Arc<Membership>,
    buffer: std::vec::IntoIter<ConsumerEvent>,
    /// The request for the next batch. It is stored here so that it survives a cancelled `next`.
    /// The mutex is never locked; it only makes the consumer `Sync`.
    fetch: Mutex<Fetch>,
}

type Fetch = Pin<Box<dyn Future<Output = (Reader, Result<Vec<ConsumerEvent>>)> + Send>>;

fn fetch(mut reader: Reader) -> Fetch {
    Box::pin(async move {
        let batch = reader.next_batch().await;
        (reader, batch)
    })
}

impl Consumer {
    /// Waits for the next event.
    ///
    /// # Errors
    ///
    /// Transient errors, such as a lost connection or a failover, are retried with backoff for the
    /// [`retry_timeout`](ConsumerBuilder::retry_timeout). Other errors, such as `WRONGTYPE` and
    /// `NOPERM`, are returned immediately. The consumer remains usable after any error.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If its future is dropped, the next call continues the same
    /// request, and no entry is lost or repeated. That request can receive one batch meanwhile.
    /// If it times out before the next call, the consumer recovers as from a lost connection.
    pub async fn next(&mut self) -> Result<ConsumerEvent> {
        std::future::poll_fn(|cx| self.poll_event(cx)).await
    }

    /// Acknowledges several entries with one `XACK`. See [`Delivery::ack`] for the errors.
    pub async fn ack(&self, ids: &[StreamId]) -> Result<()> {
        self.membership.ack(ids).await
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<ConsumerEvent>> {
        loop {
            if let Some(event) = self.buffer.next() {
                return Poll::Ready(Ok(event));
            }
            let (reader, batch) = ready!(self.fetch.get_mut().as_mut().poll(cx));
            *self.fetch.get_mut() = fetch(reader);
            self.buffer = batch?.into_iter();
        }
    }
}

impl Stream for Consumer {
    type Item = Result<ConsumerEvent>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_event(cx).map(Some)
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("membership", &self.membership)
            .field("buffered", &self.buffer.len())
            .finish_non_exhaustive()
    }
}

/// An event that a [`Consumer`] yields.
#[derive(Debug)]
pub enum ConsumerEvent {
    /// An entry to process and then acknowledge.
    Entry(Delivery),
    /// The ID of an entry that was deleted or trimmed while it was pending, so that it may never
    /// have been processed. It is no longer pending and needs no acknowledgement.
    ///
    /// This event is not repeated, so a connection failure can lose it. Redis 6.2 does not report
    /// the deleted entries of other consumers.
    Deleted(StreamId),
}

/// An entry that a [`Consumer`] received. It can be moved to another task and acknowledged there.
/// Dropping it leaves the entry pending.
#[derive(Debug)]
pub struct Delivery {
    /// The entry, which has at least one field.
    pub entry: Entry,
    /// How the consumer received the entry.
    pub origin: Origin,
    pub(super) membership: Arc<Membership>,
}

impl Delivery {
    /// Acknowledges the entry with `XACK`. Succeeds also if the entry is no longer pending.
    ///
    /// The command is retried after a lost connection, within the client's timeout. After an error,
    /// the entry may still be pending. Call this method again, or let the entry be delivered again.
    pub async fn ack(&self) -> Result<()> {
        self.membership.ack(&[self.entry.id]).await
    }
}

/// How a [`Consumer`] received an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The server had no record of an earlier delivery to the group. After a failover, the entry
    /// may still be a duplicate.
    New,
    /// The entry was pending for this consumer when it started or recovered from an error.
    Pending,
    /// The entry was pending for this or another consumer for at least
    /// [`claim_idle`](ConsumerBuilder::claim_idle).
    Claimed,
}
