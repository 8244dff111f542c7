//! Changes the channels of a running subscription.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::channel::{Channel, ChannelKind};
use crate::addr::NodeAddr;
use crate::error::{Error, Result};
use crate::observe::OperationHandle;
use crate::request::Body;
use crate::value::{Arg, ArgWriter, Args};
use crate::view::Core;

/// Maximum number of queued changes. Further callers wait.
const QUEUED_MAX: usize = 64;

/// Adds and removes the channels, patterns and shard channels of a
/// [`Subscription`](crate::Subscription). Clones are cheap, and other tasks can use them while the
/// subscription is being read.
///
/// After a reconnect, a failover or a slot move, the client restores the current set. The set may
/// be empty, and holds at most 100,000 names. A handle does not keep its subscription alive.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let mut messages = client.subscription();
/// let channels = messages.handle().clone();
/// let reading = tokio::spawn(async move { messages.next().await });
/// channels.subscribe("news").await?;
/// client.publish("news", "rain").await?;
/// assert!(reading.await.unwrap().is_some());
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct SubscriptionHandle {
    core: Weak<Core>,
    changes: mpsc::Sender<Change>,
}

/// A request to the subscription's task.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) action: Action,
    pub(super) channels: HashSet<Channel>,
    /// Receives the node that sent the last confirmation, if any.
    pub(super) reply: oneshot::Sender<Result<Option<NodeAddr>>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Add,
    Remove,
}

impl SubscriptionHandle {
    pub(super) fn new(core: &Arc<Core>) -> (Self, mpsc::Receiver<Change>) {
        let (changes, receiver) = mpsc::channel(QUEUED_MAX);
        (Self { core: Arc::downgrade(core), changes }, receiver)
    }

    /// Adds one or more channels (`SUBSCRIBE`), and waits until the server has confirmed all of
    /// them. Adding a channel twice has no effect.
    ///
    /// If the call fails or its future is dropped before that, it adds none of the channels. The
    /// subscription may have received some of their messages in the meantime.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let messages = client.subscribe("news").await?;
    /// messages.handle().subscribe(["sport", "weather"]).await?;
    /// assert_eq!(client.publish("sport", "1:0").await?, 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if `channels` is empty or the subscription would have more than
    /// 100,000 names. Returns [`Error::Server`] if the server refuses a channel, for example with
    /// `NOPERM`. Connection failures and temporary errors are retried until the client's timeout
    /// expires, and then reported as [`Error::Timeout`]. Returns [`Error::Closed`] if the
    /// subscription was dropped, or the client was closed or dropped.
    pub async fn subscribe<M>(&self, channels: impl Args<M>) -> Result<()> {
        self.change(Action::Add, ChannelKind::Plain, encode(channels)).await
    }

    /// Adds glob-style patterns (`PSUBSCRIBE`). See [`subscribe`](Self::subscribe).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let messages = client.subscribe("news").await?;
    /// messages.handle().psubscribe("weather.*").await?;
    /// # Ok(()) });
    /// ```
    pub async fn psubscribe<M>(&self, patterns: impl Args<M>) -> Result<()> {
        self.change(Action::Add, ChannelKind::Pattern, encode(patterns)).await
    }

    /// Adds shard channels (`SSUBSCRIBE`) of any slots. The subscription has one connection to each
    /// node that it needs. See [`subscribe`](Self::subscribe).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let rooms = client.ssubscribe("room:1").await?;
    /// rooms.handle().ssubscribe(["room:2", "room:3"]).await?;
    /// # Ok(()) });
    /// ```
    pub async fn ssubscribe<M>(&self, channels: impl Args<M>) -> Result<()> {
        self.change(Action::Add, ChannelKind::Shard, encode(channels)).await
    }

    /// Removes one or more channels (`UNSUBSCRIBE`), and ignores those that are not subscribed.
    ///
    /// This does not wait for the server, so it also succeeds while the server is unreachable.
    /// Afterwards, the subscription yields only those messages of the channels that it had already
    /// buffered.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let messages = client.subscribe(["news", "sport"]).await?;
    /// messages.handle().unsubscribe("sport").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if `channels` is empty. Returns [`Error::Closed`] if the
    /// subscription was dropped, or the client was closed or dropped.
    pub async fn unsubscribe<M>(&self, channels: impl Args<M>) -> Result<()> {
        self.change(Action::Remove, ChannelKind::Plain, encode(channels)).await
    }

    /// Removes patterns (`PUNSUBSCRIBE`). See [`unsubscribe`](Self::unsubscribe).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let messages = client.psubscribe(["news.*", "weather.*"]).await?;
    /// messages.handle().punsubscribe("news.*").await?;
    /// # Ok(()) });
    /// ```
    pub async fn punsubscribe<M>(&self, patterns: impl Args<M>) -> Result<()> {
        self.change(Action::Remove, ChannelKind::Pattern, encode(patterns)).await
    }

    /// Removes shard channels (`SUNSUBSCRIBE`). See [`unsubscribe`](Self::unsubscribe).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let rooms = client.ssubscribe(["room:1", "room:2"]).await?;
    /// rooms.handle().sunsubscribe("room:1").await?;
    /// # Ok(()) });
    /// ```
    pub async fn sunsubscribe<M>(&self, channels: impl Args<M>) -> Result<()> {
        self.change(Action::Remove, ChannelKind::Shard, encode(channels)).await
    }

    async fn change(&self, action: Action, kind: ChannelKind, names: Vec<Bytes>) -> Result<()> {
        if names.is_empty() {
            return Err(Error::Config("at least one channel is required".to_owned()));
        }
        let core = self.core.upgrade().ok_or(Error::Closed)?;
        let deadline = Instant::now() + core.config.timeout;
        let _admission = core.admit(deadline).await?;
        let command = match action {
            Action::Add => kind.subscribe_command(),
            Action::Remove => kind.unsubscribe_command(),
        };
        let operation = OperationHandle::start(&core, || command.name.into(), 1);
        let channels = names.into_iter().map(|name| Channel { kind, name }).collect();
        let result = self.send(action, channels, deadline).await;
        if let Ok(Some(node)) = &result {
            operation.record_node(node);
        }
        operation.end(result.as_ref().err());
        result.map(drop)
    }

    async fn send(
        &self,
        action: Action,
        channels: HashSet<Channel>,
        deadline: Instant,
    ) -> Result<Option<NodeAddr>> {
        let (reply, mut result) = oneshot::channel();
        let queued = timeout_at(deadline, self.changes.send(Change { action, channels, reply }));
        queued.await.map_err(|_| Error::Timeout { sent: false })?.map_err(|_| Error::Closed)?;
        if let Ok(received) = timeout_at(deadline, &mut result).await {
            return received.unwrap_or(Err(Error::Closed));
        }
        // After `close`, either the reply is here or the task fails to send it and rolls back.
        result.close();
        result.try_recv().unwrap_or(Err(Error::Timeout { sent: true }))
    }
}

fn encode<M>(names: impl Args<M>) -> Vec<Bytes> {
    let mut body = Body::default();
    names.each().for_each(|name| name.write(ArgWriter::new(&mut body)));
    body.args().map(Bytes::copy_from_slice).collect()
}
