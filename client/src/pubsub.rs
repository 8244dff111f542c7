//! Pub/Sub subscriptions: message streams that report gaps.
//!
//! Each subscription has a dedicated connection, because messages arrive independently of requests.
//! Messages can be lost when that connection fails or a slot moves. The stream then yields a gap
//! event before the next message.
//!
//! A background task resubscribes whenever the server ends the subscription, the topology assigns
//! it to another node, or the connection is lost or unresponsive.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_core::Stream;
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::addr::NodeAddr;
use crate::client::Client;
use crate::error::{Error, Result, ServerError};
use crate::events::TopologyEvents;
use crate::net::{ConnectOptions, Connection, dial};
use crate::node::NodeHandle;
use crate::observe::OperationHandle;
use crate::protocol::{error_text, next_value};
use crate::request::{Body, KeySlot};
use crate::router::RouteQuery;
use crate::slot::Slot;
use crate::table::{CommandInfo, known};
use crate::value::{Arg, ArgWriter, Args, Value};
use crate::view::{Core, Routed};

/// Maximum number of buffered events. Further messages are dropped and reported as a gap.
const BUFFERED_MAX: usize = 1024;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The error codes after which a subscribe command is sent again.
const RETRIED_ERRORS: [&str; 7] =
    ["ASK", "BUSY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MOVED", "TRYAGAIN"];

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
    /// The subscription has moved to another node. A [`Gap`](Event::Gap) always precedes this
    /// event.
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

/// The kind of subscription, which determines the subscribe command.
#[derive(Debug, Clone, Copy)]
enum SubscriptionKind {
    Channels,
    Patterns,
    Sharded,
}

impl SubscriptionKind {
    fn command(self) -> &'static CommandInfo {
        match self {
            SubscriptionKind::Channels => &known::SUBSCRIBE,
            SubscriptionKind::Patterns => &known::PSUBSCRIBE,
            SubscriptionKind::Sharded => &known::SSUBSCRIBE,
        }
    }
}

/// A stream of [`Event`]s. It resubscribes automatically after a connection failure. Dropping it
/// unsubscribes.
///
/// It buffers up to 1,024 messages for a slow reader. Further messages are dropped, and the reader
/// receives an [`Event::Gap`] before the next message.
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
    events: mpsc::Receiver<Event>,
}

impl Subscription {
    /// Waits for the next event. Returns `None` after the client has been dropped.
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
        self.events.recv().await
    }
}

impl Stream for Subscription {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        self.events.poll_recv(cx)
    }
}

impl Client {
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
    /// Returns [`Error::Config`] if `channels` is empty. Returns [`Error::Server`] if the server
    /// refuses the subscription, for example with `NOPERM`. Connection failures and temporary
    /// errors are retried until the client's timeout expires, and then reported as
    /// [`Error::Timeout`].
    pub async fn subscribe<M>(&self, channels: impl Args<M>) -> Result<Subscription> {
        start_subscription(self, SubscriptionKind::Channels, encode_channels(channels)).await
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
        start_subscription(self, SubscriptionKind::Patterns, encode_channels(patterns)).await
    }

    /// Subscribes to shard channels (`SSUBSCRIBE`). Returns [`Error::CrossSlot`] unless all
    /// channels are in the same slot.
    ///
    /// When the slot moves, the subscription follows it. The stream yields [`Event::Gap`], because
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
        start_subscription(self, SubscriptionKind::Sharded, encode_channels(channels)).await
    }
}

fn encode_channels<M>(channels: impl Args<M>) -> Vec<Bytes> {
    let mut body = Body::default();
    channels.each().for_each(|channel| channel.write(ArgWriter::new(&mut body)));
    body.args().map(Bytes::copy_from_slice).collect()
}

async fn start_subscription(
    client: &Client,
    subscription_kind: SubscriptionKind,
    channels: Vec<Bytes>,
) -> Result<Subscription> {
    if channels.is_empty() {
        return Err(Error::Config("a subscription requires at least one channel".to_owned()));
    }
    let mut slot = KeySlot::None;
    if matches!(subscription_kind, SubscriptionKind::Sharded) {
        channels.iter().for_each(|channel| slot.add(Slot::of(channel)));
        if slot == KeySlot::Multiple {
            return Err(Error::CrossSlot);
        }
    }
    let core = client.core_arc();
    let _admission = core.lifecycle.admit(Instant::now() + core.config.timeout)?;
    let operation = OperationHandle::start(&core, || subscription_kind.command().name.into(), 1);
    let (events, receiver) = mpsc::channel(BUFFERED_MAX);
    let (ready, confirmed) = oneshot::channel();
    let task =
        SubscriptionTask { core: core.clone(), kind: subscription_kind, channels, slot, events };
    core.lifecycle.spawn(task.run(ready));
    let result = match timeout(core.config.timeout, confirmed).await {
        Ok(Ok(Err(error))) => Err(Error::Server(error)),
        Ok(Ok(Ok(node))) => {
            operation.record_node(&node);
            Ok(Subscription { events: receiver })
        }
        Ok(Err(_)) => Err(Error::Closed),
        Err(_) => Err(Error::Timeout { sent: true }),
    };
    operation.end(result.as_ref().err());
    result
}

struct SubscriptionTask {
    core: Arc<Core>,
    kind: SubscriptionKind,
    channels: Vec<Bytes>,
    slot: KeySlot,
    events: mpsc::Sender<Event>,
}

/// Events that must be delivered before the next message, as soon as the buffer has capacity.
#[derive(Default)]
struct PendingEvents {
    gap: Option<Arc<str>>,
    moved: Option<NodeAddr>,
}

impl PendingEvents {
    /// Delivers the pending events. Returns `true` if none remain.
    fn flush(&mut self, events: &mpsc::Sender<Event>) -> bool {
        if let Some(reason) = &self.gap
            && events.try_send(Event::Gap { reason: reason.clone() }).is_ok()
        {
            self.gap = None;
        }
        if self.gap.is_none()
            && let Some(to) = &self.moved
            && events.try_send(Event::Moved { to: to.clone() }).is_ok()
        {
            self.moved = None;
        }
        self.gap.is_none() && self.moved.is_none()
    }
}

/// A subscription that the server has confirmed.
struct ActiveSubscription {
    connection: Connection,
    node: Arc<NodeHandle>,
    /// The owner according to the topology when it was last checked. It differs from `node` after a
    /// redirection.
    routed_addr: NodeAddr,
}

/// Why a subscribe attempt failed.
enum SubscribeError {
    /// The node replied with `MOVED`.
    Moved(NodeAddr),
    /// The node replied with an error that a retry is unlikely to resolve.
    Refused(ServerError),
    Failed(Arc<str>),
}

/// Why a confirmed subscription ended.
enum EndReason {
    /// The slot moved, or the node left the topology.
    Moved(Arc<str>),
    Disconnected(Arc<str>),
    /// The subscription or the client was dropped.
    Closed,
}

impl SubscriptionTask {
    async fn run(self, ready: oneshot::Sender<Result<NodeAddr, ServerError>>) {
        let mut ready = Some(ready);
        let mut backoff = BACKOFF_MIN;
        let mut pending = PendingEvents::default();
        let mut changes = self.core.events.subscribe();
        let mut current_addr: Option<NodeAddr> = None;
        while !self.events.is_closed() && !self.core.hints.is_closed() {
            let (reason, should_wait) = match self.connect().await {
                Ok(mut subscribed) => {
                    let since = Instant::now();
                    let to = subscribed.node.addr();
                    if current_addr.as_ref().is_some_and(|previous| previous != to) {
                        pending.moved = Some(to.clone());
                        pending.flush(&self.events);
                    }
                    current_addr = Some(to.clone());
                    if let Some(ready) = ready.take() {
                        let _ = ready.send(Ok(to.clone()));
                    }
                    let end = tokio::select! {
                        end = self.receive(&mut subscribed, &mut changes, &mut pending) => end,
                        () = self.events.closed() => EndReason::Closed,
                    };
                    // Reset the backoff only after a long-lived subscription, to avoid a reconnect
                    // loop.
                    let was_stable = since.elapsed() >= BACKOFF_MAX;
                    if was_stable {
                        backoff = BACKOFF_MIN;
                    }
                    match end {
                        EndReason::Closed => return,
                        EndReason::Moved(reason) => (reason, !was_stable && backoff > BACKOFF_MIN),
                        EndReason::Disconnected(reason) => (reason, true),
                    }
                }
                Err(SubscribeError::Refused(error)) => match ready.take() {
                    Some(ready) => {
                        let _ = ready.send(Err(error));
                        return;
                    }
                    // An established subscription reports a gap and keeps trying.
                    None => (error_text(error), true),
                },
                Err(SubscribeError::Moved(_)) => ("too many redirections".into(), true),
                Err(SubscribeError::Failed(reason)) => (reason, true),
            };
            if ready.is_none() {
                pending.gap = Some(reason);
                pending.flush(&self.events);
            }
            if should_wait {
                sleep(backoff.mul_f64(0.5 + rand::random::<f64>() / 2.0)).await;
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Returns the node to subscribe on, according to the current topology.
    fn owner(&self) -> Result<Arc<NodeHandle>> {
        match self.slot {
            KeySlot::None => self.core.view.load().any_primary(None),
            slot => {
                let query = RouteQuery {
                    info: Some(&known::SPUBLISH),
                    slot,
                    is_blocking: false,
                    channel: None,
                };
                match self.core.route(&query)? {
                    Routed::Node(endpoint) => Ok(endpoint.node),
                    Routed::FanOut | Routed::Split => Err(Error::CrossSlot),
                }
            }
        }
    }

    /// Returns `true` if a topology change requires the subscription to move to another node.
    fn has_moved(&self, active: &mut ActiveSubscription) -> bool {
        if self.slot == KeySlot::None {
            // Every node receives the messages of unsharded channels, so move only if this node has
            // left.
            let view = self.core.view.load();
            return view.snapshot.nodes().iter().all(|known| known.addr != *active.node.addr());
        }
        let Ok(owner) = self.owner() else { return false };
        let is_new = *owner.addr() != active.routed_addr;
        active.routed_addr = owner.addr().clone();
        is_new && owner.addr() != active.node.addr()
    }

    /// Subscribes on the owner of the channels, following redirections.
    async fn connect(&self) -> Result<ActiveSubscription, SubscribeError> {
        let failed = |error: Error| SubscribeError::Failed(error_text(error));
        let mut node = self.owner().map_err(failed)?;
        let routed_addr = node.addr().clone();
        for _ in 0..=self.core.config.redirects_max {
            let limit = self.core.config.connect_timeout;
            let timed_out = || Err(SubscribeError::Failed("connection timed out".into()));
            match timeout(limit, self.subscribe_on(&node)).await.unwrap_or_else(|_| timed_out()) {
                Ok(connection) => return Ok(ActiveSubscription { connection, node, routed_addr }),
                Err(SubscribeError::Moved(addr)) => {
                    node = self.core.redirect_target(&addr).map_err(failed)?
                }
                Err(error) => return Err(error),
            }
        }
        Err(SubscribeError::Moved(node.addr().clone()))
    }

    async fn subscribe_on(&self, node: &NodeHandle) -> Result<Connection, SubscribeError> {
        let failed = |error: &dyn std::fmt::Display| SubscribeError::Failed(error_text(error));
        let mut connection = dial(node.addr(), &self.core.config, ConnectOptions::default())
            .await
            .map_err(|dial_error| SubscribeError::Failed(dial_error.cause))?;
        let Connection { stream, reader, .. } = &mut connection;
        let mut body = Body::new(self.kind.command());
        self.channels.iter().for_each(|channel| body.push(channel));
        let mut out = BytesMut::new();
        body.write_frame(&mut out);
        stream.write_all(&out).await.map_err(|error| failed(&error))?;
        stream.flush().await.map_err(|error| failed(&error))?;
        let mut confirmed = 0;
        while confirmed < self.channels.len() {
            match next_value(stream, reader).await.map_err(SubscribeError::Failed)? {
                Value::Error(error) if !RETRIED_ERRORS.contains(&error.code()) => {
                    return Err(SubscribeError::Refused(error));
                }
                Value::Error(error) => {
                    let redirect =
                        error.redirection(node.addr()).filter(|_| error.code() == "MOVED");
                    let Some((slot, addr)) = redirect else { return Err(failed(&error)) };
                    self.core.hints.record_moved(slot, addr.clone());
                    return Err(SubscribeError::Moved(addr));
                }
                Value::Push(items) if push_kind(&items).ends_with("subscribe") => confirmed += 1,
                _ => {}
            }
        }
        Ok(connection)
    }

    /// Forwards messages until the subscription ends.
    async fn receive(
        &self,
        active: &mut ActiveSubscription,
        changes: &mut TopologyEvents,
        pending: &mut PendingEvents,
    ) -> EndReason {
        let idle_timeout = self.core.config.unresponsive_after;
        let mut is_ping_pending = false;
        // The topology may have changed while the subscription was being set up.
        if self.has_moved(active) {
            return EndReason::Moved("the slot moved".into());
        }
        loop {
            let Connection { stream, reader, .. } = &mut active.connection;
            let items = tokio::select! {
                value = next_value(stream, reader) => match value {
                    Ok(Value::Push(items)) => items,
                    // Any reply to `PING`, even an error, shows that the server is alive.
                    Ok(_) => {
                        is_ping_pending = false;
                        continue;
                    }
                    Err(reason) => return EndReason::Disconnected(reason),
                },
                change = changes.next() => match change {
                    None => return EndReason::Closed,
                    Some(_) if self.has_moved(active) => {
                        return EndReason::Moved("the slot moved".into());
                    }
                    Some(_) => continue,
                },
                // No reply is outstanding, so only a `PING` can detect a dead connection.
                () = sleep(idle_timeout) => {
                    if std::mem::replace(&mut is_ping_pending, true) {
                        return EndReason::Disconnected("the server is not responding".into());
                    }
                    let mut out = BytesMut::new();
                    Body::new(&known::PING).write_frame(&mut out);
                    let written = async {
                        stream.write_all(&out).await?;
                        stream.flush().await
                    };
                    match timeout(idle_timeout, written).await {
                        Ok(Ok(())) => continue,
                        Ok(Err(error)) => return EndReason::Disconnected(error_text(error)),
                        Err(_) => return EndReason::Disconnected("timed out writing to the server".into()),
                    }
                }
            };
            is_ping_pending = false;
            // The server ends a sharded subscription when its slot moves.
            if push_kind(&items) == "sunsubscribe" {
                return EndReason::Moved("the slot moved".into());
            }
            let Some(message) = parse_message(items) else { continue };
            if !pending.flush(&self.events)
                || self.events.try_send(Event::Message(message)).is_err()
            {
                pending.gap = Some("the reader is too slow".into());
            }
        }
    }
}

fn push_kind(items: &[Value]) -> &str {
    items.first().and_then(Value::as_str).unwrap_or_default()
}

fn parse_message(items: Vec<Value>) -> Option<Message> {
    let by_pattern = match push_kind(&items) {
        "message" | "smessage" => false,
        "pmessage" => true,
        _ => return None,
    };
    let mut fields = items.into_iter().skip(1).filter_map(|value| value.as_bytes().cloned());
    let pattern = if by_pattern { Some(fields.next()?) } else { None };
    Some(Message { pattern, channel: fields.next()?, payload: fields.next()? })
}
