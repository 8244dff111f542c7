//! The stream that a subscriber reads, and the methods that create it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;

use super::SubscriptionHandle;
use super::outbox::{Inbox, Outbox};
use super::task::SubscriptionTask;
use crate::addr::NodeAddr;
use crate::client::Client;
use crate::error::Result;
use crate::value::Args;

/// An item of a [`Subscription`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::Event;
/// fn show(event: Event) {
///     match event {
///         Event::Message(message) => println!("{:?}", message.payload),
///         Event::Gap { reason } => println!("messages may have been lost: {reason}"),
///         Event::Moved { to } => println!("resubscribed on {to}"),
///         _ => {}
///     }
/// }
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A published message.
    Message(Message),
    /// Messages may have been lost at this point in the stream.
    Gap {
        /// A description of the cause.
        reason: Arc<str>,
    },
    /// Some or all channels of the subscription have moved to another node. A [`Gap`](Event::Gap)
    /// always precedes this event.
    Moved {
        /// The new node.
        to: NodeAddr,
    },
}

/// A published message.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::Event;
/// let mut news = client.subscribe(["news"]).await?;
/// client.publish("news", "rain").await?;
/// let Some(Event::Message(message)) = news.next().await else { panic!() };
/// assert_eq!((message.channel, message.payload), ("news".into(), "rain".into()));
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The channel that the message was published to.
    pub channel: Bytes,
    /// The matching pattern for [`Client::psubscribe`], and otherwise `None`.
    pub pattern: Option<Bytes>,
    /// The content of the message.
    pub payload: Bytes,
}

/// A stream of [`Event`]s. It resubscribes automatically after a connection failure. Dropping it
/// unsubscribes. Use its [`handle`](Subscription::handle) to add and remove channels.
///
/// The client drops no message. When the unread messages reach
/// [`subscription_bytes_max`](crate::ClientBuilder::subscription_bytes_max), it stops reading from
/// the server. If the server's own buffer then fills up, the server closes the connection and the
/// reader receives an [`Event::Gap`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let mut news = client.subscribe(["news"]).await?;
/// let reading = tokio::spawn(async move {
///     while let Some(event) = news.next().await {
///         println!("{event:?}");
///     }
/// });
/// # drop(reading);
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Subscription {
    events: Inbox,
    handle: SubscriptionHandle,
}

impl Subscription {
    /// Waits for the next event. Returns `None` after the client has been closed or dropped.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::Event;
    /// let mut news = client.subscribe(["news"]).await?;
    /// client.publish("news", "it rains").await?;
    /// match news.next().await {
    ///     Some(Event::Message(message)) => assert_eq!(message.payload, "it rains"),
    ///     Some(Event::Gap { reason }) => println!("messages may be missing: {reason}"),
    ///     other => println!("{other:?}"),
    /// }
    /// # Ok(()) });
    /// ```
    pub async fn next(&mut self) -> Option<Event> {
        std::future::poll_fn(|cx| self.events.poll_recv(cx)).await
    }

    /// Returns the handle that adds and removes channels. Clone it to use it in another task.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let news = client.subscribe("news").await?;
    /// news.handle().subscribe("sport").await?;
    /// news.handle().unsubscribe("news").await?;
    /// # Ok(()) });
    /// ```
    pub fn handle(&self) -> &SubscriptionHandle {
        &self.handle
    }
}

impl Stream for Subscription {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        self.events.poll_recv(cx)
    }
}

impl Client {
    /// Creates a subscription without channels. Add them with its [`handle`](Subscription::handle).
    /// Performs no I/O.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut rooms = client.subscription();
    /// rooms.handle().ssubscribe("room:1").await?;
    /// client.spublish("room:1", "hello").await?;
    /// assert!(rooms.next().await.is_some());
    /// # Ok(()) });
    /// ```
    pub fn subscription(&self) -> Subscription {
        let core = self.core_arc();
        let (outbox, events) = Outbox::new(core.config.subscription_bytes_max);
        let (handle, changes) = SubscriptionHandle::new(&core);
        core.lifecycle.spawn(SubscriptionTask::new(core.clone(), outbox).run(changes));
        Subscription { events, handle }
    }

    /// Subscribes to one or more channels (`SUBSCRIBE`), and waits until the server has confirmed
    /// all of them.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut messages = client.subscribe(["news", "sport"]).await?;
    /// assert_eq!(client.publish("sport", "1:0").await?, 1);
    /// assert!(messages.next().await.is_some());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    ///
    /// The errors are those of [`SubscriptionHandle::subscribe`].
    pub async fn subscribe<M>(&self, channels: impl Args<M>) -> Result<Subscription> {
        let subscription = self.subscription();
        subscription.handle.subscribe(channels).await?;
        Ok(subscription)
    }

    /// Subscribes to all channels that match one of the glob-style patterns (`PSUBSCRIBE`). The
    /// errors are the same as for [`Client::subscribe`].
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::Event;
    /// let mut messages = client.psubscribe(["weather.*"]).await?;
    /// client.publish("weather.oslo", "snow").await?;
    /// let Some(Event::Message(message)) = messages.next().await else { panic!() };
    /// assert_eq!((message.channel, message.pattern.unwrap()), ("weather.oslo".into(), "weather.*".into()));
    /// # Ok(()) });
    /// ```
    pub async fn psubscribe<M>(&self, patterns: impl Args<M>) -> Result<Subscription> {
        let subscription = self.subscription();
        subscription.handle.psubscribe(patterns).await?;
        Ok(subscription)
    }

    /// Subscribes to shard channels (`SSUBSCRIBE`). They may be in different slots. The errors are
    /// the same as for [`Client::subscribe`].
    ///
    /// When a slot moves, the subscription follows it. The stream yields [`Event::Gap`], because
    /// messages may have been lost, and then [`Event::Moved`] once the new owner has confirmed the
    /// subscription.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut orders = client.ssubscribe(["{shop:7}orders"]).await?;
    /// client.spublish("{shop:7}orders", "one tea").await?;
    /// assert!(orders.next().await.is_some());
    /// # Ok(()) });
    /// ```
    pub async fn ssubscribe<M>(&self, channels: impl Args<M>) -> Result<Subscription> {
        let subscription = self.subscription();
        subscription.handle.ssubscribe(channels).await?;
        Ok(subscription)
    }
}
